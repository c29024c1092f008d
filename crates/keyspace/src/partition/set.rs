//! How changes to a set are applied.

use super::{Applied, Partition, Stamp};
use base::Truncated;
use values::effect::SetChange;
use values::value::{Kind, Value};

impl Partition {
    /// # Errors
    /// The change adds nothing, so it would leave an empty set.
    pub(super) fn set_change(
        &mut self,
        db: u8,
        key: &[u8],
        change: &SetChange<'_>,
        stamp: &Stamp,
    ) -> Result<Applied, Truncated> {
        let creates = match change {
            SetChange::Add(members) if members.count() == 0 => return Err(Truncated),
            SetChange::Add(_) => true,
            SetChange::Remove(_) => false,
        };
        Ok(self.with_collection(db, key, Kind::Set, creates, stamp, |value| {
            let Value::Set(set) = value else { return Applied::default() };
            change.apply(set)
        }))
    }
}
