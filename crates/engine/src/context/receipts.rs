//! Receipts: each record that a call writes also has the call's ID and its replies (ADR 0071). So a caller that has lost its answer
//! can read it from the log of any later leader.
//!
//! ```text
//! receipt   run:u64 number:varint db:u8 reply*        `reply` has its length in front; bit 7 of `db`: the replies are left out
//! ```
//! Deliberately not here: which calls have receipts (`routing::ticket`), and finding them (`service::shards::receipts`).
//!
//! # Invariants
//! - The receipts of a call, in the order of the log, have each of its replies up to that of the last write, or up to a
//!   receipt that lacks them.
//! - A call writes only in the term of its ticket, and only while its fence is open. Both are checked under the partitions' locks.

use crate::context::call::{Await, Call, Flow};
use crate::context::spec::Spec;
use crate::types::attributes::{Flags, Scope};
use crate::types::level::Level;
use base::codec::{put_bytes, put_varint};
use base::{DB_COUNT, DbId, Reader, Truncated};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Larger replies are left out.
const REPLIES_BYTES_MAX: usize = 1 << 20;
/// The same while the disk is full, so that pops do not use up the room that is kept for deletions.
const FULL_DISK_REPLIES_BYTES_MAX: usize = 256;
/// Once the replies since the last receipt have this many bytes, the next write is left for another call.
const CARRIED_BYTES_MAX: usize = 16 << 10;
const LACKS_REPLIES: u8 = 1 << 7;

const _: () = assert!(DB_COUNT <= LACKS_REPLIES as usize, "the flag shares a byte with the database");
const _: () = assert!(CARRIED_BYTES_MAX < REPLIES_BYTES_MAX, "earlier replies leave room for that of the write");

/// Identifies a call in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId {
    /// A random number that the caller's process has chosen at its start.
    pub run: u64,
    /// Counts the calls of that process.
    pub number: u64,
}

impl CallId {
    /// No call has this ID. A receipt with it has the messages and keyspace events of its record instead of replies (ADR 0073).
    pub const NOTICES: CallId = CallId { run: 0, number: 0 };

    /// Appends it.
    pub fn put(self, out: &mut Vec<u8>) {
        out.extend(self.run.to_le_bytes());
        put_varint(out, self.number);
    }

    /// Reads what [`CallId::put`] has written.
    ///
    /// # Errors
    /// The bytes end before it does.
    pub fn read(reader: &mut Reader<'_>) -> Result<CallId, Truncated> {
        Ok(CallId { run: reader.u64()?, number: reader.varint()? })
    }
}

/// What other tasks know about a running call, and how they keep it from writing.
#[derive(Debug, Default)]
pub struct Fence {
    is_closed: AtomicBool,
    has_receipt: AtomicBool,
}

impl Fence {
    /// Lets no further command of the call begin. One that has its locks still commits.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }

    /// Whether the call may have a receipt in the journal.
    pub fn has_receipt(&self) -> bool {
        self.has_receipt.load(Ordering::SeqCst)
    }
}

/// The state of a call that leaves receipts.
#[derive(Clone, Debug)]
pub struct Receipts {
    call: CallId,
    term: u64,
    fence: Arc<Fence>,
    /// Where the replies begin that no receipt has yet, and where each of them ends.
    start: usize,
    ends: Vec<usize>,
    /// The last receipt. Its memory is reused.
    encoded: Vec<u8>,
}

impl Receipts {
    /// The state of a call that has no replies yet, and may write in `term`.
    pub fn new(call: CallId, term: u64, fence: Arc<Fence>) -> Receipts {
        Receipts { call, term, fence, start: 0, ends: Vec::new(), encoded: Vec::with_capacity(64) }
    }

    /// Whether a command of the call may run in this term.
    pub(crate) fn admits(&self, term: u64) -> bool {
        self.term == term && !self.fence.is_closed.load(Ordering::SeqCst)
    }

    /// Records that a reply ends here.
    pub fn add_reply(&mut self, end: usize) {
        if self.start < end {
            self.ends.push(end);
        }
    }

    /// Leaves the replies up to `end` out of the next receipt, because the caller does not need them.
    pub fn skip_replies(&mut self, end: usize) {
        self.start = end;
        self.ends.clear();
    }

    /// The next receipt. It has the replies that no receipt has yet, of which the last one ends `written`, unless they exceed
    /// `bytes_max`.
    fn encode_next(&mut self, db: DbId, written: Option<&[u8]>, bytes_max: usize) -> &[u8] {
        assert!(db.index() < DB_COUNT, "a reader refuses any other database");
        let fitting = written.filter(|written| written.len() <= self.start + bytes_max);
        self.encoded.clear();
        self.call.put(&mut self.encoded);
        self.encoded.push(db.0 | if fitting.is_none() { LACKS_REPLIES } else { 0 });
        if let Some(written) = fitting {
            assert!(self.ends.is_sorted(), "a receipt has each reply once, and in order");
            let mut start = self.start;
            for end in self.ends.iter().copied().chain([written.len()]) {
                if start < end {
                    put_bytes(&mut self.encoded, &written[start..end]);
                }
                start = end;
            }
        }
        if let Some(written) = written {
            self.skip_replies(written.len());
        }
        debug_assert!(Receipt::decode(&self.encoded).is_ok_and(|read| read.call == self.call && read.db == db));
        &self.encoded
    }

    /// Whether the next receipt would have too many bytes of earlier replies.
    pub fn is_crowded(&self) -> bool {
        self.ends.last().is_some_and(|end| CARRIED_BYTES_MAX < end - self.start)
    }
}

/// A receipt that was read from the journal.
#[derive(Debug, PartialEq, Eq)]
pub struct Receipt<'r> {
    /// The call that has written it.
    pub call: CallId,
    /// The database that was selected afterwards.
    pub db: DbId,
    /// The replies since the call's previous receipt; `None` if they were left out.
    pub replies: Option<Vec<&'r [u8]>>,
}

impl<'r> Receipt<'r> {
    /// Decodes a receipt.
    ///
    /// # Errors
    /// The bytes are no receipt.
    pub fn decode(bytes: &'r [u8]) -> Result<Receipt<'r>, Truncated> {
        let mut reader = Reader::new(bytes);
        let (call, flagged_db, mut replies) = (CallId::read(&mut reader)?, reader.u8()?, Vec::new());
        let db = Some(flagged_db & !LACKS_REPLIES).filter(|db| usize::from(*db) < DB_COUNT).ok_or(Truncated)?;
        while !reader.is_empty() {
            replies.push(reader.bytes()?);
        }
        Ok(Receipt { call, db: DbId(db), replies: (flagged_db & LACKS_REPLIES == 0).then_some(replies) })
    }
}

/// Whether a command may write, and has had no effect unless it has left a receipt. That is false for PUBLISH and MIGRATE.
pub fn leaves_receipt(spec: &Spec) -> bool {
    spec.flags.is_held() && !spec.flags.has(Flags::NO_MULTI) && spec.scope != Scope::Nothing
}

impl Call<'_> {
    /// Adds a receipt to the changes, if there are any and the session wants one. Call it last before the commit.
    #[inline(always)]
    pub fn leave_receipt(&mut self, flow: &Flow) {
        if self.session.receipts.is_some() {
            self.add_receipt(flow);
        }
    }

    #[cold]
    fn add_receipt(&mut self, flow: &Flow) {
        let has_messages = self.tx.has_messages();
        // What a command changes before it blocks, it would also change if it ran again.
        let is_needed = (self.tx.has_changes() || has_messages) && !matches!(flow, Flow::Await(Await::Keys(_)));
        let Some(receipts) = self.session.receipts.as_mut().filter(|_| is_needed) else { return };
        // The log cannot tell whether a write has reached all members.
        let is_final = matches!(flow, Flow::Done)
            && self.session.level != Level::All
            && (!has_messages || self.tx.journals_notices());
        let bytes_max = if self.tx.is_disk_full() { FULL_DISK_REPLIES_BYTES_MAX } else { REPLIES_BYTES_MAX };
        let written = self.reply.written().filter(|_| is_final);
        receipts.fence.has_receipt.store(true, Ordering::SeqCst);
        self.tx.add_receipt(receipts.encode_next(self.session.db, written, bytes_max));
    }
}
