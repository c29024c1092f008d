//! Puts, changes and deletes the entries of a database, together with their deadlines, their locations and the dirty keys for the key files.
//!
//! Deliberately not here: what an effect means, and the undo log (`partition`).

use super::deadlines::{fields_deadline, next_field_expiry};
use super::{Database, Expiring, has_expired};
use crate::index::entry::{Meta, Payload, Stored};
use crate::index::size::{KeptSize, location_bytes};
use base::{TimeMs, Version};
use values::hasher::hash_bytes;
use values::location::Location;
use values::table::Place;
use values::value::Value;

/// What all effects of a batch have in common.
#[derive(Clone, Copy, Debug)]
pub struct Stamp {
    /// Version of the batch.
    pub version: Version,
    /// Its timestamp, which decides what has expired.
    pub time: TimeMs,
    /// The position of the batch's record in a replay; `Location::PENDING` in a transaction, which has not appended it yet.
    pub location: Location,
    /// Access clock of the keys it creates or overwrites.
    pub access: u32,
}

/// What a put has done.
pub(crate) enum Put {
    /// It has added the key.
    Inserted,
    /// It has overwritten a string in place.
    Rewritten,
    /// It has replaced the entry. `value` is the former one, if that was boxed.
    Replaced { value: Option<Box<Value>>, had_expired: bool },
}

impl Database {
    /// Sets `key`, which must not be cold, to a value.
    #[inline(always)]
    pub(crate) fn put(
        &mut self,
        key: &[u8],
        payload: Payload<'_>,
        expires: Option<TimeMs>,
        stamp: &Stamp,
    ) -> (Place, Put) {
        self.note_written(key);
        let hash = hash_bytes(key);
        let meta = Meta {
            version: stamp.version,
            location: Location::NONE,
            expires,
            revision: 1,
            access: stamp.access,
            size: KeptSize::NONE,
        };
        let (place, put) = match self.index.find(hash, key) {
            None => {
                self.assert_absent(key);
                (self.index.insert(hash, key, payload, &meta), Put::Inserted)
            }
            Some(place) if self.rewrite(hash, place, &payload, expires, stamp) => return (place, Put::Rewritten),
            Some(place) => {
                self.forget(hash, place);
                let old = self.index.entry(place);
                let had_expired = has_expired(old.expires(), stamp.time);
                let revision = if had_expired {
                    1
                } else {
                    old.revision().wrapping_add(u32::from(old.version() != stamp.version)).max(1)
                };
                let value = self.index.replace(place, payload, &Meta { revision, ..meta });
                (place, Put::Replaced { value, had_expired })
            }
        };
        if expires.is_some() {
            self.set_deadline(hash, Expiring::Key, None, expires);
        }
        let fields = fields_deadline(self.index.entry(place).stored());
        if fields.is_some() {
            self.set_deadline(hash, Expiring::Fields, None, fields);
        }
        self.set_location(place, stamp.location);
        (place, put)
    }

    /// Deletes the key at `place`, also from the key files: the next writeback writes a marker. Returns its value if that was boxed.
    pub(crate) fn delete(&mut self, hash: u64, key: &[u8], place: Place) -> Option<Box<Value>> {
        self.note_written(key);
        self.note_stale(hash, key);
        self.take(hash, place)
    }

    /// Removes an entry from memory alone. An entry that a key file has for the key would count again.
    pub(crate) fn take(&mut self, hash: u64, place: Place) -> Option<Box<Value>> {
        self.forget(hash, place);
        self.index.remove(place)
    }

    /// Changes the boxed value at `place`, which loses its location. The deadline of its fields must stay as it is.
    #[inline]
    pub(crate) fn change_value<R>(&mut self, place: Place, change: impl FnOnce(&mut Value) -> R) -> R {
        self.forget_location(place);
        self.index.change_value(place, change)
    }

    /// As [`Database::change_value`], and follows that deadline. Also returns whether the collection is empty now.
    #[inline]
    pub(crate) fn change_collection<R>(
        &mut self,
        key: &[u8],
        place: Place,
        change: impl FnOnce(&mut Value) -> R,
    ) -> (R, bool) {
        let (result, before, after, is_empty) = self.change_value(place, |value| {
            let before = next_field_expiry(value);
            let result = change(value);
            (result, before, next_field_expiry(value), value.is_empty_collection())
        });
        if before != after {
            self.set_deadline(hash_bytes(key), Expiring::Fields, before, after);
        }
        (result, is_empty)
    }

    /// Moves the elements of the boxed value at `place` into or out of pages. It keeps its size.
    pub(crate) fn rearrange_value<R>(&mut self, place: Place, change: impl FnOnce(&mut Value) -> R) -> R {
        self.index.rearrange_value(place, change)
    }

    /// Gives the string at `place` the form that can be paged, if it is inline.
    pub(crate) fn box_string(&mut self, place: Place) {
        let entry = self.index.entry(place);
        if let Stored::Inline(bytes) = entry.stored() {
            let value = Box::new(Value::Bytes(bytes.to_vec().into()));
            self.index.replace(place, Payload::Boxed { value, image_bytes: bytes.len() as u32 }, &entry.meta());
        }
    }

    /// Sets or removes the expiry of `key`, which is at `place`.
    pub(crate) fn set_expires(&mut self, key: &[u8], place: Place, expires: Option<TimeMs>) {
        let meta = self.index.entry(place).meta();
        self.set_deadline(hash_bytes(key), Expiring::Key, meta.expires, expires);
        let in_place = expires.is_some_and(|at| self.index.stamp(place, |entry| entry.overwrite_expires(at)));
        if !in_place && expires != meta.expires {
            self.index.reshape(place, &Meta { expires, ..meta });
        }
    }

    /// Gives an entry that was just put the rest of its saved metadata: the revision and the kept size.
    pub(crate) fn complete_meta(&mut self, place: Place, meta: &Meta) {
        self.set_revision(place, meta.revision);
        self.index.set_kept_size(place, meta.size);
    }

    /// Gives `key` the metadata that it had before a change in place, after that was undone.
    pub(crate) fn restore_meta(&mut self, key: &[u8], meta: &Meta, image_bytes: u32) {
        self.note_written(key);
        let hash = hash_bytes(key);
        let place = self.index.find(hash, key).expect("the later steps were undone");
        self.forget_location(place);
        self.set_deadline(hash, Expiring::Key, self.index.entry(place).expires(), meta.expires);
        self.index.reshape(place, &Meta { location: Location::NONE, ..*meta });
        if self.index.entry(place).is_boxed() {
            self.index.reimage(place, image_bytes);
        }
        self.set_location(place, meta.location);
    }

    /// Sets the entry's version to the batch's, and increments its revision once for each batch.
    pub(crate) fn mark(&mut self, place: Place, stamp: &Stamp) {
        self.note_written_at(place);
        let index = &mut self.index;
        let marked = index.stamp(place, |entry| {
            if entry.version() == stamp.version {
                return true;
            }
            entry.set_version(stamp.version);
            // The size of a spilled string depends on its revision, so the index must count it again.
            (entry.is_boxed() || entry.is_inline()) && entry.bump_revision()
        });
        if !marked {
            let meta = index.entry(place).meta();
            index.reshape(place, &Meta { revision: meta.revision.wrapping_add(1).max(1), ..meta });
        }
    }

    /// Removes the bookkeeping for an entry: its deadlines, its live bytes, and any checkpoint of it in pieces.
    fn forget(&mut self, hash: u64, place: Place) {
        self.abort_pieces(hash);
        let spilled = self.take_spilled_deadline(hash);
        let entry = self.index.entry(place);
        let (expires, fields) = (entry.expires(), fields_deadline(entry.stored()).or(spilled));
        let (location, bytes) = (entry.location(), location_bytes(&entry));
        self.set_deadline(hash, Expiring::Key, expires, None);
        self.set_deadline(hash, Expiring::Fields, fields, None);
        self.live.remove(location, bytes);
        self.index.stamp(place, |entry| entry.set_location(Location::NONE));
    }

    /// Aborts writing the key with this hash in pieces, and converting it, because its value is about to be replaced or removed.
    #[inline]
    pub(crate) fn abort_pieces(&mut self, hash: u64) {
        if self.in_pieces.as_ref().is_some_and(|row| row.is_of_hash(hash)) {
            self.in_pieces = None;
        }
        if self.conversion.as_ref().is_some_and(|conversion| conversion.is_of_hash(hash)) {
            self.conversion = None;
        }
    }

    pub(crate) fn set_revision(&mut self, place: Place, revision: u32) {
        let meta = self.index.entry(place).meta();
        if meta.revision != revision {
            self.index.reshape(place, &Meta { revision, ..meta });
        }
    }

    /// Overwrites a string in place, if the key has not expired and its block keeps its shape. Most writes to
    /// existing keys qualify. Returns whether it did.
    #[inline]
    fn rewrite(
        &mut self,
        hash: u64,
        place: Place,
        payload: &Payload<'_>,
        expires: Option<TimeMs>,
        stamp: &Stamp,
    ) -> bool {
        if self.in_pieces.is_some() {
            return false;
        }
        let rewritten = self.index.rewrite(place, stamp.access, |entry| {
            let old = (entry.location(), location_bytes(entry), entry.expires());
            let is_current = !has_expired(entry.expires(), stamp.time);
            (is_current && entry.rewrite(payload, expires, stamp.version, stamp.location))
                .then(|| (old, location_bytes(entry)))
        });
        let Some(((old, old_bytes, old_expires), bytes)) = rewritten else { return false };
        if expires.is_some() {
            self.set_deadline(hash, Expiring::Key, old_expires, expires);
        }
        self.live.remove(old, old_bytes);
        self.live.add(stamp.location, bytes);
        true
    }
}
