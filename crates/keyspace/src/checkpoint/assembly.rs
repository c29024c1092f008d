//! Rebuilds a value from the pieces in which a checkpoint has it.

use crate::database::Stamp;
use crate::partition::Partition;
use base::{PartitionId, Reader, TimeMs, Truncated, Version};
use values::effect::{Effect, HashChange, NAMELESS};
use values::location::Location;
use values::value::{Kind, Value};

/// A value that is built from its pieces.
pub(super) struct Assembly {
    kind: Kind,
    /// A scratch partition that holds only this value.
    scratch: Box<Partition>,
    counted_bytes: usize,
}

impl Assembly {
    /// An empty collection of this kind.
    ///
    /// # Errors
    /// Values of this kind are not written in pieces.
    pub(super) fn new(kind: Kind) -> Result<Assembly, Truncated> {
        if matches!(kind, Kind::String | Kind::Json | Kind::NameBlock) {
            return Err(Truncated);
        }
        let mut assembly = Assembly { kind, scratch: Box::new(Partition::new(PartitionId(0))), counted_bytes: 0 };
        assembly.scratch.put_value(0, NAMELESS, Value::empty(kind), &Assembly::stamp());
        // Keep the key while it is empty: a queue without jobs still has counters, and they come last.
        assembly.scratch.keep_empty(0, NAMELESS);
        Ok(assembly)
    }

    /// Pages the value once the headroom of `pager` is used up.
    pub(super) fn with_pager(mut self, pager: &std::sync::Arc<values::pages::Pager>) -> Assembly {
        self.scratch.pager = std::sync::Arc::clone(pager);
        self
    }

    /// Counts the last piece against the headroom, and pages the value if that is used up.
    pub(super) fn limit_memory(&mut self) {
        let bytes = self.scratch.index(0).value_bytes();
        self.scratch.pager.headroom().take(bytes.saturating_sub(std::mem::replace(&mut self.counted_bytes, bytes)));
        if self.scratch.pager.headroom().is_used_up() && self.scratch.page_now(0, NAMELESS) {
            self.counted_bytes = self.scratch.index(0).value_bytes();
            self.scratch.pager.headroom().give(bytes.saturating_sub(self.counted_bytes));
        }
    }

    fn stamp() -> Stamp {
        Stamp { version: Version(1), time: TimeMs(i64::MIN), location: Location::NONE, access: 0 }
    }

    /// Adds the next piece.
    ///
    /// # Errors
    /// The bytes are not a piece of such a value.
    pub(super) fn add(&mut self, piece: &[u8]) -> Result<(), Truncated> {
        let mut reader = Reader::new(piece);
        while !reader.is_empty() {
            let (db, effect) = Effect::decode(&mut reader)?;
            let is_of_kind = match &effect {
                Effect::Hash { change: HashChange::Set(_), .. } => self.kind == Kind::Hash,
                Effect::Set { .. } => self.kind == Kind::Set,
                Effect::SortedSet { .. } => self.kind == Kind::SortedSet,
                Effect::List { .. } => self.kind == Kind::List,
                Effect::Stream { .. } => self.kind == Kind::Stream,
                Effect::Bloom { .. } => self.kind == Kind::Bloom,
                Effect::Queue { .. } => self.kind == Kind::Queue,
                _ => false,
            };
            if !is_of_kind || db != 0 || effect.key() != Some(NAMELESS) {
                return Err(Truncated);
            }
            self.scratch.apply(0, &effect, &Assembly::stamp())?;
            drop(self.scratch.take_garbage());
        }
        Ok(())
    }

    /// The value.
    pub(super) fn finish(mut self) -> Value {
        self.scratch.take_value(0, NAMELESS).map_or_else(|| Value::empty(self.kind), |value| *value)
    }
}
