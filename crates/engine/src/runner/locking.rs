//! Which partitions a command locks, and what it answers if a script holds them for too long.

use crate::context::engine::{Engine, Scratch};
use crate::context::spec::Spec;
use crate::types::attributes::{Keys, Scope};
use crate::types::error::Error;
use base::PartitionId;
use base::ids::PARTITION_COUNT_MAX;
use keyspace::Keyspace;
use keyspace::index::hashed::KeyCursor;
use smallvec::SmallVec;
use wire::args::Args;

/// Whether a command that has met [`BeginError::Busy`](keyspace::BeginError::Busy) runs again, because no slow script is in its way now.
#[cold]
pub(crate) fn has_yielded(engine: Engine<'_>, scratch: &Scratch) -> bool {
    scratch.may_yield && !engine.host.scripts().is_busy()
}

/// The error reply when a command would have to wait for a slow script.
#[cold]
pub(crate) fn busy(engine: Engine<'_>) -> Error {
    engine.host.scripts().busy_error().unwrap_or(Error::text("BUSY A script was running. Try again."))
}

/// Partitions, in ascending order. Those of most commands need no allocation.
pub type PartitionIds = SmallVec<PartitionId, 12>;

/// The partitions to lock; `None` if there are none.
#[inline(always)]
pub(crate) fn partitions(
    keyspace: &Keyspace,
    spec: &Spec,
    args: &Args<'_>,
    hashed: &KeyCursor<'_>,
) -> Option<PartitionIds> {
    match (spec.scope, &spec.keys) {
        (Scope::Keys, Keys::Range { first: 1, last: 1, .. }) => {
            Some(SmallVec::from([keyspace.partition_of_slot(hashed.slot_of(args.at(1)))]))
        }
        (Scope::Keys, keys) => Some(partitions_of_keys(keyspace, keys, args, hashed)),
        (Scope::Whole, _) => Some(keyspace.ids().collect()),
        (Scope::Nothing | Scope::Each | Scope::Queued | Scope::Script, _) => None,
    }
}

/// The partitions of the keys that a command names.
pub(crate) fn partitions_of_keys(
    keyspace: &Keyspace,
    keys: &Keys,
    args: &Args<'_>,
    hashed: &KeyCursor<'_>,
) -> PartitionIds {
    // A bit for each partition sorts them, and removes duplicates.
    let mut words = [0u64; PARTITION_COUNT_MAX as usize / 64];
    keys.each_name(args, |key| {
        let index = keyspace.partition_of_slot(hashed.slot_of(key)).index();
        words[index / 64] |= 1 << (index % 64);
    });
    let mut ids = SmallVec::new();
    for (first, mut word) in (0..keyspace.partition_count()).step_by(64).zip(words) {
        while word != 0 {
            ids.push(PartitionId(first + word.trailing_zeros() as u16));
            word &= word - 1;
        }
    }
    ids
}
