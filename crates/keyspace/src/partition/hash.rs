//! How changes to a hash are applied.

use super::{Applied, Partition, Stamp};
use base::Truncated;
use values::effect::HashChange;
use values::value::{Kind, Value};

impl Partition {
    /// # Errors
    /// The change sets no field, so it would leave an empty hash.
    pub(super) fn hash_change(
        &mut self,
        db: u8,
        key: &[u8],
        change: &HashChange<'_>,
        stamp: &Stamp,
    ) -> Result<Applied, Truncated> {
        let creates = match change {
            HashChange::Set(fields) if fields.count() == 0 => return Err(Truncated),
            HashChange::Set(_) => true,
            HashChange::Delete(_) | HashChange::Expire(_) => false,
        };
        let (applied, expired_count) = self.with_collection(db, key, Kind::Hash, creates, stamp, |value| match value {
            Value::Hash(hash) => change.apply(hash, stamp.time),
            _ => Default::default(),
        });
        self.expired.field_count += expired_count;
        Ok(applied)
    }
}
