//! How changes to a sorted set are applied.

use super::{Applied, Partition, Stamp};
use base::Truncated;
use values::effect::sorted_set::SortedSetChange;
use values::value::{Kind, Value};

impl Partition {
    pub(super) fn change_sorted_set(
        &mut self,
        db: u8,
        key: &[u8],
        change: &SortedSetChange<'_>,
        stamp: &Stamp,
    ) -> Result<Applied, Truncated> {
        let creates = match change {
            SortedSetChange::Put(members) if members.count() == 0 => return Err(Truncated),
            SortedSetChange::Put(_) => true,
            SortedSetChange::Remove(_) => false,
        };
        Ok(self.with_collection(db, key, Kind::SortedSet, creates, stamp, |value| match value {
            Value::SortedSet(set) => change.apply(set),
            _ => Applied::default(),
        }))
    }
}
