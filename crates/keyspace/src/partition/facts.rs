//! What the effects of a batch do not say, but a [tracer](crate::shard::tracer) needs to repeat them on another kind of server.
//!
//! Invariant: the facts are in the order of their effects, and a rollback removes them with these.

use super::Partition;
use values::value::Kind;

/// Something about the state before an effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fact {
    /// The key of an effect had expired, so it was deleted first. No effect says so.
    Expired {
        /// Its physical database.
        db: u8,
        /// Its name.
        key: Box<[u8]>,
        /// An earlier effect of the same batch has written it.
        is_own: bool,
    },
    /// For each insertion into a list: the element that had the index. `None` at the end of the list.
    Displaced(Option<Box<[u8]>>),
    /// For each `PutGroup` and `See` of a stream: whether it has created the group or the consumer.
    Created(bool),
    /// For each `TransferOut`: the type of the value.
    Transferred(Kind),
}

impl Partition {
    /// Whether a tracer will take the facts of this batch. A closed partition only replays.
    #[inline]
    pub(super) fn keeps_facts(&self) -> bool {
        self.is_traced && !self.is_closed
    }

    /// Keeps a fact, if it is wanted.
    #[inline]
    pub(super) fn keep_fact(&mut self, fact: impl FnOnce() -> Fact) {
        if self.keeps_facts() {
            self.facts.push(fact());
        }
    }
}
