//! Homes: where the journal holds the values of a partition's keys.
//!
//! ```text
//! put                   the batch's record is the value's home
//! changed in place      the value has no home until it is written: an image is appended, which is the new home
//! spilled               the value leaves memory, its home stays; `promote` puts the value back
//! segment is merged     a copy is appended, which is the new home
//! ```
//!
//! This file appends images, which change no value. A paged collection has no home: each of its pages has one.
//!
//! Invariant: `Db::live` counts a home exactly while an entry points to it.

use super::string::shared_payload;
use super::{Db, Expiring, Partition, fields_deadline};
use crate::index::entry::{Entry, Payload, Stored};
use crate::index::size::{KeptSize, home_bytes};
use crate::key_file::INLINE_BYTES_MAX;
use crate::record::batch::{Image, home_in};
use base::{Reader, SharedBytes, TimeMs, Truncated, Version};
use journal::{Journal, RecordHead, RecordKind, Reserve};
use std::borrow::Cow;
use values::databases::BODIES_DB;
use values::effect::Effect;
use values::hasher::hash_bytes;
use values::home::Home;
use values::limits::SHARED_BYTES_MIN;
use values::table::Place;
use values::value::{Kind, Value};

impl Db {
    /// The value has changed in place, so its home is out of date.
    #[inline]
    pub(super) fn forget_home(&mut self, place: Place) {
        let entry = self.index.entry(place);
        let home = entry.home();
        if home != Home::NONE {
            self.live.remove(home, home_bytes(&entry));
            self.index.stamp(place, |entry| entry.set_home(Home::NONE));
        }
    }

    #[inline]
    pub(super) fn set_home(&mut self, place: Place, home: Home) {
        let (old, bytes) = self.index.stamp(place, |entry| {
            let old = entry.home();
            entry.set_home(home);
            (old, home_bytes(entry))
        });
        self.live.remove(old, bytes);
        self.live.add(home, bytes);
    }
}

impl Partition {
    /// Keys whose value is only on disk, including expired ones that are not removed yet.
    pub fn spilled_count(&self) -> usize {
        self.dbs.iter().map(|db| db.index.spilled_count()).sum::<usize>() + self.sizes().cold_count
    }

    /// Live bytes per journal segment, summed over the databases: `each(segment, bytes)`.
    pub fn each_live(&self, mut each: impl FnMut(u32, u64)) {
        for db in &self.dbs {
            db.live.each(&mut each);
            db.filed.iter().for_each(|filed| filed.cold.live.each(&mut each));
        }
        self.pager.live.lock().each(&mut each);
    }

    /// After the batch `body` was appended at `home`, in a record of `record_bytes`, sets the home of each entry whose value it holds.
    pub fn set_homes(&mut self, body: &[u8], home: Home, record_bytes: usize) {
        let mut reader = Reader::new(body);
        while !reader.is_empty() {
            let Ok((db, effect)) = Effect::decode(&mut reader) else {
                unreachable!("a batch made here is made of effects")
            };
            let (Effect::PutString { key, .. } | Effect::PutImage { key, .. }) = effect else { continue };
            let Some(place) = self.find_resident(db, key) else { continue };
            let entry = self.index(db).entry(place);
            if entry.home() == Home::PENDING {
                let home = home_in(home, record_bytes, entry.value_bytes());
                self.dbs[usize::from(db)].set_home(place, home);
            }
        }
    }

    /// As [`Partition::set_homes`], for a batch of one put whose place is still known.
    #[inline]
    pub fn set_home(&mut self, db: u8, place: Place, home: Home) {
        self.dbs[usize::from(db)].set_home(place, home);
    }

    /// Removes the value of an entry from memory if its home is known. Returns the heap bytes freed, 0 if it cannot be
    /// spilled.
    pub fn spill(&mut self, db: u8, place: Place) -> usize {
        let entry = self.index(db).entry(place);
        let meta = entry.meta_to_keep();
        if !self.is_spillable(&entry) || !meta.home.is_known() {
            return 0;
        }
        let payload = Payload::Spilled { kind: entry.kind(), value_bytes: entry.value_bytes() as u32 };
        let (hash, deadline) = (hash_bytes(entry.key()), fields_deadline(entry.stored()));
        let this = &mut self.dbs[usize::from(db)];
        this.abort_pieces(hash);
        this.keep_spilled_deadline(hash, deadline);
        let before = this.index.value_bytes();
        let old = this.index.replace(place, payload, &meta);
        let won = before - this.index.value_bytes();
        self.discard(old);
        self.pager.headroom().give(won);
        won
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

    /// Appends the value at `place`, which must be in memory, to the journal, so that it has a home. Changes nothing
    /// that a command can see. Returns the bytes appended, or `None` if the journal has no room.
    ///
    /// # Cost
    /// Proportional to the value. Everything but a string is copied in memory.
    pub fn write_home(&mut self, db: u8, place: Place, journal: &Journal, time: TimeMs) -> Option<u64> {
        self.write_image(db, place, self.index(db).entry(place).version(), journal, time)
    }

    /// As [`Partition::write_home`]. A replay adopts the image only for a key that has this version.
    pub(super) fn write_image(
        &mut self,
        db: u8,
        place: Place,
        version: Version,
        journal: &Journal,
        time: TimeMs,
    ) -> Option<u64> {
        let entry = self.index(db).entry(place);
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
            Stored::Spilled => unreachable!("a spilled value already has a home"),
        };
        let image = Image { db, key: entry.key(), version, kind: entry.kind(), image: &image };
        let image_bytes = image.image.len();
        let home = self.append_image(&image, journal, time)?;
        self.set_new_home(db, place, home, image_bytes);
        Some(image_bytes as u64)
    }

    fn append_image(&self, image: &Image<'_>, journal: &Journal, time: TimeMs) -> Option<Home> {
        let mut front = Vec::with_capacity(image.key.len() + 32);
        image.encode_head(&mut front);
        let head = RecordHead { kind: RecordKind::Image, partition: self.id, version: image.version, time, term: 0 };
        let appended = journal.append_parts(&head, [&front, image.image], Reserve::Keep);
        appended.ok().map(|appended| Home(appended.start.pack()))
    }

    fn set_new_home(&mut self, db: u8, place: Place, home: Home, image_bytes: usize) {
        let this = &mut self.dbs[usize::from(db)];
        this.forget_home(place);
        if matches!(this.index.entry(place).stored(), Stored::Boxed(_)) {
            this.index.reimage(place, image_bytes as u32);
        }
        this.set_home(place, home);
    }

    /// Appends a copy of `image` as the new home of its key, if `old` still is the key's home. Returns the bytes
    /// copied, 0 if the copy is not needed, or `None` if the journal has no room. Call [`Partition::load_if_at`] first.
    ///
    /// A small value among cold keys gets no new home. It waits in memory for the next key file.
    pub fn move_home(&mut self, image: &Image<'_>, old: Home, journal: &Journal, time: TimeMs) -> Option<u64> {
        let Some(place) = self.find_resident(image.db, image.key) else { return Some(0) };
        let entry = self.index(image.db).entry(place);
        if entry.home() != old {
            return Some(0);
        }
        if self.has_cold_keys(image.db) && image.image.len() <= INLINE_BYTES_MAX && journal.refusal().is_none() {
            let is_spilled = matches!(entry.stored(), Stored::Spilled);
            if !is_spilled
                || self.promote(image.db, image.key, entry.version(), image.image.to_vec().into()) == Ok(true)
            {
                let this = &mut self.dbs[usize::from(image.db)];
                this.forget_home(place);
                this.note_stale(hash_bytes(image.key), image.key);
                return Some(image.image.len() as u64);
            }
        }
        let entry = self.index(image.db).entry(place);
        let current = Image { version: entry.version(), kind: entry.kind(), ..*image };
        let home = self.append_image(&current, journal, time)?;
        self.set_new_home(image.db, place, home, image.image.len());
        Some(image.image.len() as u64)
    }

    /// Replays an image: it becomes the home of its key, unless the key has changed since. A cold key keeps what its file has.
    pub fn rehome(&mut self, image: &Image<'_>, home: Home) {
        let Some(place) = self.find_resident(image.db, image.key) else { return };
        let entry = self.index(image.db).entry(place);
        // A conversion into pages changes no version.
        if entry.version() == image.version && !matches!(entry.stored(), Stored::Boxed(value) if value.is_paged()) {
            if entry.home() != home {
                self.dbs[usize::from(image.db)].note_rehomed(image.key, home);
            }
            self.set_new_home(image.db, place, home, image.image.len());
        }
    }

    /// Puts a value that was read from its home back into its entry, unless the key has changed since. Returns whether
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
        let this = &mut self.dbs[usize::from(db)];
        if is_paged {
            this.forget_home(place);
            self.paged_keys.insert((db, key.into()));
        }
        let (meta, deadline) = (this.index.entry(place).meta_to_keep(), this.take_spilled_deadline(hash));
        this.index.replace(place, payload, &meta);
        let entry = this.index.entry(place);
        self.pager.headroom().take(entry.heap_bytes());
        if kind == Kind::Hash {
            this.set_deadline(hash, Expiring::Fields, deadline, fields_deadline(entry.stored()));
        }
        if db == BODIES_DB {
            self.bodies.note(key, image_bytes);
        }
        Ok(true)
    }
}
