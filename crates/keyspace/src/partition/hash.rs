//! How changes to a hash are applied.

use super::{Applied, Partition, Stamp, has_expired};
use crate::effect::{HashChange, Items};
use crate::hash::Hash;
use crate::value::{Kind, Value};
use base::{TimeMs, Truncated};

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
        match change {
            HashChange::Set(fields) if fields.count() == 0 => Err(Truncated),
            HashChange::Set(fields) => Ok(self.hash_set(db, key, fields, stamp)),
            HashChange::Delete(fields) => Ok(self.hash_delete(db, key, fields, stamp)),
            HashChange::Expire(fields) => Ok(self.hash_expire(db, key, fields, stamp)),
        }
    }

    /// Calls `change` with the hash at `key`; see [`Partition::with_collection`].
    fn with_hash<R: Default>(
        &mut self,
        db: u8,
        key: &[u8],
        create: bool,
        stamp: &Stamp,
        change: impl FnOnce(&mut Hash) -> R,
    ) -> R {
        self.with_collection(db, key, Kind::Hash, create, stamp, |value| match value {
            Value::Hash(hash) => change(hash),
            _ => R::default(),
        })
    }

    fn hash_set(&mut self, db: u8, key: &[u8], fields: &Items<'_>, stamp: &Stamp) -> Applied {
        let mut ended_count = 0;
        let applied = self.with_hash(db, key, true, stamp, |hash| {
            let mut applied = Applied::default();
            hash.name_order().each(
                fields.triples(),
                |field| field.0,
                |(field, value, expires)| {
                    ended_count += u64::from(drop_expired(hash, field, stamp.time));
                    applied.added += u64::from(hash.set(field, value, expires));
                },
            );
            applied
        });
        self.expired.field_count += ended_count;
        applied
    }

    fn hash_delete(&mut self, db: u8, key: &[u8], fields: &Items<'_>, stamp: &Stamp) -> Applied {
        let mut ended_count = 0;
        let applied = self.with_hash(db, key, false, stamp, |hash| {
            let mut applied = Applied::default();
            hash.name_order().each(
                fields.names(),
                |field| field,
                |field| {
                    ended_count += u64::from(drop_expired(hash, field, stamp.time));
                    applied.removed += u64::from(hash.remove(field));
                },
            );
            applied
        });
        self.expired.field_count += ended_count;
        applied
    }

    fn hash_expire(&mut self, db: u8, key: &[u8], fields: &Items<'_>, stamp: &Stamp) -> Applied {
        let mut ended_count = 0;
        let applied = self.with_hash(db, key, false, stamp, |hash| {
            let mut applied = Applied::default();
            hash.name_order().each(
                fields.deadlines(),
                |field| field.0,
                |(field, expires)| {
                    ended_count += u64::from(drop_expired(hash, field, stamp.time));
                    applied.added += u64::from(hash.set_expiry(field, expires));
                },
            );
            applied
        });
        self.expired.field_count += ended_count;
        applied
    }
}

/// Removes `field` if it has expired. Returns whether it had.
fn drop_expired(hash: &mut Hash, field: &[u8], now: TimeMs) -> bool {
    let expired = hash.has_expiries() && hash.get(field).is_some_and(|field| has_expired(field.expires, now));
    if expired {
        hash.remove(field);
    }
    expired
}
