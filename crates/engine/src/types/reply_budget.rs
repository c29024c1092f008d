//! The limits MAXCOUNT and MAXSIZE, which a client sets for a reply with the entries of several streams.
//!
//! Deliberately not here: the server's own limits for replies (`wire::reply_memory`).
//!
//! Invariant: a budget is never spent before the first entry, so a reader always makes progress.

/// What a reply may still take. The entry that passes the size is the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyBudget {
    /// The number of entries left.
    pub count: usize,
    /// The bytes left for keys and entries, as they are encoded in the reply.
    pub bytes: usize,
    has_entries: bool,
}

impl Default for ReplyBudget {
    fn default() -> ReplyBudget {
        ReplyBudget { count: usize::MAX, bytes: usize::MAX, has_entries: false }
    }
}

impl ReplyBudget {
    /// Whether the client has set a limit.
    pub fn is_limited(&self) -> bool {
        self.count != usize::MAX || self.bytes != usize::MAX
    }

    /// Whether the reply takes no further entry or stream.
    pub fn is_spent(&self) -> bool {
        self.has_entries && (self.count == 0 || self.bytes == 0)
    }

    /// Counts the key of a stream. The stream's first entry follows even if the key has spent the budget.
    pub fn add_key(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Counts an entry, and returns whether another one may follow.
    pub fn add_entry(&mut self, bytes: usize) -> bool {
        *self = ReplyBudget {
            count: self.count.saturating_sub(1),
            bytes: self.bytes.saturating_sub(bytes),
            has_entries: true,
        };
        !self.is_spent()
    }
}
