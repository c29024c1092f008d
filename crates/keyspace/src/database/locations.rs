//! Locations: where the journal holds the values of a database's keys.
//!
//! ```text
//! put                   the batch's record is the value's location
//! changed in place      the value has no location until it is written: an image is appended, which is the new location
//! spilled               the value leaves memory, its location stays; `promote` puts the value back
//! segment is merged     a copy is appended, which is the new location
//! ```
//!
//! This file appends images, which change no value. A paged collection has no location: each of its pages has one.
//!
//! Invariant: `Database::live` counts a location exactly while an entry points to it.

use super::deadlines::fields_deadline;
use super::{Database, Expiring, Removed};
use crate::index::entry::{Payload, Stored};
use crate::index::size::location_bytes;
use crate::record::batch::Image;
use base::PartitionId;
use base::{TimeMs, Version};
use journal::{Journal, RecordHead, RecordKind, Reserve};
use std::borrow::Cow;
use values::hasher::hash_bytes;
use values::location::Location;
use values::table::Place;
use values::value::{Kind, Value};

/// Appends the images of the values of one database.
pub(crate) struct ImageWriter<'w> {
    pub journal: &'w Journal,
    pub partition: PartitionId,
    pub db: u8,
    pub time: TimeMs,
}

impl ImageWriter<'_> {
    fn append(&self, image: &Image<'_>) -> Option<Location> {
        let mut front = Vec::with_capacity(image.key.len() + 32);
        image.encode_head(&mut front);
        let head = RecordHead {
            kind: RecordKind::Image,
            partition: self.partition,
            version: image.version,
            time: self.time,
            term: 0,
        };
        let appended = self.journal.append_parts(&head, [&front, image.image], Reserve::Keep);
        appended.ok().map(|appended| Location(appended.start.pack()))
    }
}

impl Database {
    /// The value has changed in place, so its location is out of date.
    #[inline]
    pub(super) fn forget_location(&mut self, place: Place) {
        let entry = self.index.entry(place);
        let location = entry.location();
        if location != Location::NONE {
            self.live.remove(location, location_bytes(&entry));
            self.index.stamp(place, |entry| entry.set_location(Location::NONE));
        }
    }

    /// Records where the journal holds the value at `place`.
    #[inline]
    pub fn set_location(&mut self, place: Place, location: Location) {
        let (old, bytes) = self.index.stamp(place, |entry| {
            let old = entry.location();
            entry.set_location(location);
            (old, location_bytes(entry))
        });
        self.live.remove(old, bytes);
        self.live.add(location, bytes);
    }

    fn set_new_location(&mut self, place: Place, location: Location, image_bytes: usize) {
        self.forget_location(place);
        if matches!(self.index.entry(place).stored(), Stored::Boxed(_)) {
            self.index.reimage(place, image_bytes as u32);
        }
        self.set_location(place, location);
    }

    /// Calls `each(segment, bytes)` for the locations of its keys, cold or not. A segment may come twice.
    pub(crate) fn each_live(&self, each: &mut impl FnMut(u32, u64)) {
        self.live.each(each);
        if let Some(filed) = &self.filed {
            filed.cold.live.each(each);
        }
    }

    /// Appends the value at `place`, which must be in memory, as its new location. A replay adopts the image only for a key that has
    /// this version. Returns the bytes appended, or `None` if the journal has no room.
    pub(crate) fn write_image(&mut self, place: Place, version: Version, writer: &ImageWriter<'_>) -> Option<u64> {
        let entry = self.index.entry(place);
        let image = match entry.stored() {
            Stored::Inline(bytes) => Cow::Borrowed(bytes),
            Stored::Boxed(Value::Bytes(bytes)) => Cow::Borrowed(&**bytes),
            Stored::Boxed(Value::Json(text)) => Cow::Borrowed(&**text),
            Stored::Int(number) => Cow::Owned(base::number::format_i64(number).as_bytes().to_vec()),
            Stored::Boxed(value) => {
                let mut image = Vec::new();
                value.encode_image(&mut image);
                Cow::Owned(image)
            }
            Stored::Spilled => unreachable!("a spilled value already has a location"),
        };
        let image = Image { db: writer.db, key: entry.key(), version, kind: entry.kind(), image: &image };
        let image_bytes = image.image.len();
        let location = writer.append(&image)?;
        self.set_new_location(place, location, image_bytes);
        Some(image_bytes as u64)
    }

    /// Appends a copy of `image`, which is the value at `place`, as its new location. Returns as [`Database::write_image`].
    pub(crate) fn copy_location(&mut self, place: Place, image: &Image<'_>, writer: &ImageWriter<'_>) -> Option<u64> {
        let entry = self.index.entry(place);
        let location = writer.append(&Image { version: entry.version(), kind: entry.kind(), ..*image })?;
        self.set_new_location(place, location, image.image.len());
        Some(image.image.len() as u64)
    }

    /// Gives up the location of a value that is in memory. The next key file gets the value itself.
    pub(crate) fn leave_location(&mut self, place: Place, key: &[u8]) {
        self.forget_location(place);
        self.note_stale(hash_bytes(key), key);
    }

    /// Replays an image: it becomes the location of its key, unless the key has changed since. A cold key keeps what its file has.
    pub(crate) fn relocate(&mut self, image: &Image<'_>, location: Location) {
        let Some(place) = self.find_resident(image.key) else { return };
        let entry = self.index.entry(place);
        // A conversion into pages changes no version.
        if entry.version() == image.version && !matches!(entry.stored(), Stored::Boxed(value) if value.is_paged()) {
            if entry.location() != location {
                self.note_relocated(image.key, location);
            }
            self.set_new_location(place, location, image.image.len());
        }
    }

    /// Takes the value at `place` out of memory.
    pub(crate) fn spill(&mut self, place: Place) -> Removed {
        let entry = self.index.entry(place);
        let meta = entry.meta_to_keep();
        assert!(meta.location.is_known(), "only a value that the journal has can spill");
        let payload = Payload::Spilled { kind: entry.kind(), value_bytes: entry.value_bytes() as u32 };
        let hash = hash_bytes(entry.key());
        self.keep_spilled_deadline(hash, fields_deadline(entry.stored()));
        self.abort_pieces(hash);
        let before = self.index.value_bytes();
        let value = self.index.replace(place, payload, &meta);
        Removed { value, bytes: before - self.index.value_bytes() }
    }

    /// Puts a spilled value back into its entry. Returns the memory that the entry takes then.
    pub(crate) fn promote(&mut self, hash: u64, place: Place, payload: Payload<'_>) -> usize {
        if matches!(&payload, Payload::Boxed { value, .. } if value.is_paged()) {
            self.forget_location(place);
        }
        let meta = self.index.entry(place).meta_to_keep();
        let deadline = self.take_spilled_deadline(hash);
        self.index.replace(place, payload, &meta);
        let entry = self.index.entry(place);
        let bytes = entry.heap_bytes();
        if entry.kind() == Kind::Hash {
            self.set_deadline(hash, Expiring::Fields, deadline, fields_deadline(entry.stored()));
        }
        bytes
    }
}
