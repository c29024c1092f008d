//! Changing a collection in place, whatever its type: the first element creates the key, removing the last one deletes
//! it.

use super::{Partition, Stamp};
use crate::index::entry::{Meta, Payload, Stored};
use base::{TimeMs, Version};
use values::hasher::hash_bytes;
use values::location::Location;
use values::value::{Kind, Value};

impl Partition {
    /// Calls `change` with the collection of this kind at `key`. If the key is absent and `create` is true, creates it
    /// first. Then updates the deadlines and the version, and deletes the key if the collection is empty.
    pub(super) fn with_collection<R: Default>(
        &mut self,
        db: u8,
        key: &[u8],
        kind: Kind,
        create: bool,
        stamp: &Stamp,
        change: impl FnOnce(&mut Value) -> R,
    ) -> R {
        let found = self.find_current(db, key, stamp).map(|place| {
            let entry = self.index(db).entry(place);
            (place, entry.is_boxed() && entry.kind() == kind)
        });
        let (place, new) = match found {
            Some((place, true)) => (place, false),
            _ if create => {
                // Only a replay can find another type here: the checkpoint holds a value that a later record replaces.
                if found.is_some() {
                    self.delete(db, key, stamp);
                }
                let payload = Payload::Boxed { value: Box::new(Value::empty(kind)), image_bytes: 0 };
                let unlocated = Stamp { location: Location::NONE, ..*stamp };
                (self.put_at(db, key, payload, None, &unlocated), true)
            }
            _ => return R::default(),
        };
        let (result, emptied) = self.db_mut(db).change_collection(key, place, change);
        if !new {
            self.db_mut(db).mark(place, stamp);
        }
        if emptied && !self.is_settling(db, key, stamp.version) {
            self.delete(db, key, stamp);
        }
        result
    }

    /// Whether the key must be kept even if it is empty, because it was loaded from pieces and replay has not passed
    /// the version at which it becomes exact.
    pub(super) fn is_settling(&self, db: u8, key: &[u8], version: Version) -> bool {
        !self.settling.is_empty() && self.settling.get(&(db, key.to_vec())).is_some_and(|until| version <= *until)
    }

    /// Keeps a key even if it is empty, for the lifetime of this partition.
    pub(crate) fn keep_empty(&mut self, db: u8, key: &[u8]) {
        self.settling.insert((db, key.to_vec()), Version(u64::MAX));
    }

    /// As [`Partition::restore`], for a value that was loaded from pieces and is exact from version `until` on.
    pub(crate) fn restore_pieces(&mut self, db: u8, key: &[u8], value: Value, meta: &Meta, until: Version) {
        let is_newer = |place| self.index(db).entry(place).version() < meta.version;
        if self.find(db, key).is_none_or(is_newer) {
            self.restore(db, key, Payload::Boxed { value: Box::new(value), image_bytes: 0 }, meta);
            self.settling.insert((db, key.to_vec()), until);
        }
    }

    /// Ends a replay. Returns the version at which the last value loaded from pieces becomes exact. Replay has reached
    /// that version, unless a repair discarded records. In that case collections may be left empty, and are deleted
    /// here.
    pub fn settle(&mut self) -> Version {
        let mut latest = Version(0);
        for ((db, key), until) in std::mem::take(&mut self.settling) {
            latest = latest.max(until);
            let is_empty = |place| match self.index(db).entry(place).stored() {
                Stored::Boxed(value) => value.is_empty_collection(),
                _ => false,
            };
            if self.find_resident(db, &key).is_some_and(is_empty) {
                let stamp =
                    Stamp { version: self.version, time: TimeMs(i64::MIN), location: Location::NONE, access: 0 };
                self.delete(db, &key, &stamp);
            }
        }
        latest
    }

    /// Sets the key to this value.
    pub(crate) fn put_value(&mut self, db: u8, key: &[u8], value: Value, stamp: &Stamp) {
        self.put_at(db, key, Payload::Boxed { value: Box::new(value), image_bytes: 0 }, None, stamp);
    }

    /// Removes a key and returns its value, which must be a collection.
    pub(crate) fn take_value(&mut self, db: u8, key: &[u8]) -> Option<Box<Value>> {
        let place = self.find(db, key)?;
        self.db_mut(db).take(hash_bytes(key), place)
    }
}
