//! Gives values their locations in the journal, spills them and reads them back, within the headroom of the partition.
//!
//! Deliberately not here: what that does to an entry (`database/locations.rs`).

use super::Partition;
use super::string::shared_payload;
use crate::database::ImageWriter;
use crate::index::entry::{Entry, Payload, Stored};
use crate::index::size::KeptSize;
use crate::key_file::INLINE_BYTES_MAX;
use crate::record::batch::{Image, location_in};
use base::{Reader, SharedBytes, TimeMs, Truncated, Version};
use journal::Journal;
use values::databases::BODIES_DB;
use values::effect::Effect;
use values::hasher::hash_bytes;
use values::limits::SHARED_BYTES_MIN;
use values::location::Location;
use values::table::Place;
use values::value::{Kind, Value};

impl Partition {
    /// Keys whose value is only on disk, including expired ones that are not removed yet.
    pub fn spilled_count(&self) -> usize {
        self.dbs.iter().map(|db| db.index().spilled_count()).sum::<usize>() + self.sizes().cold_count
    }

    /// Live bytes per journal segment, summed over the databases: `each(segment, bytes)`.
    pub fn each_live(&self, mut each: impl FnMut(u32, u64)) {
        for db in &self.dbs {
            db.each_live(&mut each);
        }
        self.pager.live.lock().each(&mut each);
    }

    /// After the batch `body` was appended at `location`, in a record of `record_bytes`, sets the location of each entry whose value it holds.
    pub fn set_locations(&mut self, body: &[u8], location: Location, record_bytes: usize) {
        let mut reader = Reader::new(body);
        while !reader.is_empty() {
            let Ok((db, effect)) = Effect::decode(&mut reader) else {
                unreachable!("a batch made here is made of effects")
            };
            let (Effect::PutString { key, .. } | Effect::PutImage { key, .. }) = effect else { continue };
            let Some(place) = self.find_resident(db, key) else { continue };
            let entry = self.index(db).entry(place);
            if entry.location() == Location::PENDING {
                let location = location_in(location, record_bytes, entry.value_bytes());
                self.db_mut(db).set_location(place, location);
            }
        }
    }

    /// Removes the value of an entry from memory if its location is known. Returns the heap bytes freed, 0 if it cannot be
    /// spilled.
    pub fn spill(&mut self, db: u8, place: Place) -> usize {
        let entry = self.index(db).entry(place);
        if !self.is_spillable(&entry) || !entry.location().is_known() {
            return 0;
        }
        let spilled = self.db_mut(db).spill(place);
        self.discard(spilled.value);
        self.pager.headroom().give(spilled.bytes);
        spilled.bytes
    }

    /// Whether the value may be spilled, and spilling it would free memory.
    pub fn is_spillable(&self, entry: &Entry) -> bool {
        match entry.stored() {
            Stored::Inline(bytes) => bytes.len() > 8,
            // Workers may need a queue at any time, and spilling it would write all of it.
            Stored::Boxed(Value::Queue(_)) | Stored::Int(_) | Stored::Spilled => false,
            Stored::Boxed(value) if value.is_paged() => false,
            Stored::Boxed(Value::Hash(hash)) if hash.has_expiries() => self.pager.headroom().formats().has_large_values,
            Stored::Boxed(_) => true,
        }
    }

    /// Appends the value at `place`, which must be in memory, to the journal, so that it has a location. Changes nothing
    /// that a command can see. Returns the bytes appended, or `None` if the journal has no room.
    ///
    /// # Cost
    /// Proportional to the value. Everything but a string is copied in memory.
    pub fn write_location(&mut self, db: u8, place: Place, journal: &Journal, time: TimeMs) -> Option<u64> {
        let version = self.index(db).entry(place).version();
        let writer = ImageWriter { journal, partition: self.id, db, time };
        self.db_mut(db).write_image(place, version, &writer)
    }

    /// Appends a copy of `image` as the new location of its key, if `old` still is the key's location. Returns the bytes
    /// copied, 0 if the copy is not needed, or `None` if the journal has no room. Call [`Partition::load_if_at`] first.
    ///
    /// A small value among cold keys gets no new location. It waits in memory for the next key file.
    pub fn move_location(&mut self, image: &Image<'_>, old: Location, journal: &Journal, time: TimeMs) -> Option<u64> {
        let Some(place) = self.find_resident(image.db, image.key) else { return Some(0) };
        let entry = self.index(image.db).entry(place);
        if entry.location() != old {
            return Some(0);
        }
        if self.db(image.db).has_cold_keys() && image.image.len() <= INLINE_BYTES_MAX && journal.refusal().is_none() {
            let is_spilled = matches!(entry.stored(), Stored::Spilled);
            if !is_spilled
                || self.promote(image.db, image.key, entry.version(), image.image.to_vec().into()) == Ok(true)
            {
                self.db_mut(image.db).leave_location(place, image.key);
                return Some(image.image.len() as u64);
            }
        }
        let writer = ImageWriter { journal, partition: self.id, db: image.db, time };
        self.db_mut(image.db).copy_location(place, image, &writer)
    }

    /// Puts a value that was read from its location back into its entry, unless the key has changed since. Returns whether
    /// it did.
    ///
    /// # Errors
    /// The image does not parse.
    pub fn promote(&mut self, db: u8, key: &[u8], version: Version, image: SharedBytes) -> Result<bool, Truncated> {
        let hash = hash_bytes(key);
        let Some(place) = self.index(db).find(hash, key) else { return Ok(false) };
        let entry = self.index(db).entry(place);
        if entry.version() != version || !matches!(entry.stored(), Stored::Spilled) {
            return Ok(false);
        }
        let (kind, image_bytes) = (entry.kind(), image.len());
        let size = entry.size_to_keep();
        let paged = if self.is_undoable { None } else { self.page_image(db, kind, &image)? };
        let is_paged = paged.is_some();
        let payload = match kind {
            Kind::String if SHARED_BYTES_MIN <= image.len() => shared_payload(image),
            Kind::String if size == KeptSize::NONE => Payload::Inline(&image),
            Kind::String => size.string_payload(&image),
            kind => Payload::Boxed {
                value: Box::new(paged.map_or_else(|| Value::decode_image(kind, &image), Ok)?),
                image_bytes: u32::try_from(image.len()).map_err(|_| Truncated)?,
            },
        };
        if is_paged {
            self.paged_keys.insert((db, key.into()));
        }
        let bytes = self.db_mut(db).promote(hash, place, payload);
        self.pager.headroom().take(bytes);
        if db == BODIES_DB {
            self.blobs.note_body(key, image_bytes);
        }
        Ok(true)
    }
}
