//! One partition: its databases of keys, its version, and the functions that change them.
//!
//! Commands and replay change a partition through [`Partition::apply`], which takes one effect. So a restarted node or
//! a follower reaches the same state as the node that ran the command. SET has a fast path: it directly calls the
//! function that `apply` would call (`put_at`), and encodes the effect only for the journal.
//!
//! Effects and entries name *physical* databases (`values::databases`). The numbers that clients SELECT are mapped through
//! `db_map`. So SWAPDB only exchanges two numbers and moves no key, even while a checkpoint is being written.
//!
//! | file | what it holds |
//! |---|---|
//! | `string`, `hash`, `list` … | how changes to values of one type are applied |
//! | `collection` | the code that all collection types share |
//! | `expiry` | the deadlines of all databases |
//! | `blobs`, `job_bodies` | the order of blob names; the files and job bodies that a batch needs or frees |
//! | `locations`, `loads`, `writebacks`, `conversion` | have a [`Database`] spill, load, write and page its keys, and count the memory |
//! | `resident_pages` | how pages leave memory |
//! | `waiting`, `watching` | blocked commands, and watched keys |
//! | `release` | how the holder of the lock frees memory |
//! | `transfer` | how a key gets the pages of another one |
//! | `indexes` | the definitions of the search indexes |
//! | `facts` | what a tracer must know beside the effects |
//! | `repair` | how damaged values and pages are replaced |
//! | `undo`, `inverse` | how the changes of a transaction are undone |
//!
//! Deliberately not here: locks and clocks. The caller holds the lock, journals the batch, and passes its time.
//!
//! Invariants:
//! - A key that expired at or before a batch's time is absent for that batch.
//! - A collection without elements does not exist; a stream may be empty.
//! - The key of an effect is not cold: the caller has [loaded](Partition::load) it.

mod blobs;
mod bloom_filter;
mod collection;
mod conversion;
mod expiry;
mod facts;
mod hash;
mod indexes;
mod inverse;
mod job_bodies;
mod list;
mod loads;
mod locations;
mod name_block;
mod queue;
mod release;
mod repair;
mod resident_pages;
mod set;
mod sorted_set;
mod stream;
mod string;
mod transfer;
mod undo;
pub mod waiting;
pub mod watching;
mod writebacks;

pub use blobs::Blobs;
pub use expiry::ExpiredCounts;
pub use facts::Fact;
pub use indexes::{IndexRow, is_index_row};
pub use repair::PagingStep;
pub use resident_pages::{PageCursor, PageStep};
pub(crate) use undo::UndoMark;
pub use writebacks::FILED_BYTES_MIN;

use crate::database::{Database, Put, Stamp, has_expired};
use crate::index::Index;
use crate::index::entry::{Meta, Payload, Stored};
use crate::index::size::Sizes;
use crate::partition::waiting::Waiting;
use base::{DB_COUNT, PartitionId, SharedBytes, TimeMs, Truncated, Version};
use job_bodies::BodyChanges;
use journal::Position;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use string::payload_of;
use undo::UndoLog;
use values::databases::{BODIES_DB, NAMES_DB, PHYSICAL_DB_COUNT, annotations_db};
use values::effect::{Applied, Effect};
use values::hasher::hash_bytes;
use values::location::Location;
use values::pages::{Pager, SegmentPin};
use values::queue::Added;
use values::table::Place;
use values::value::{Kind, Value};

/// Values with more elements than this are freed by another thread.
const GARBAGE_ELEMENTS_MIN: usize = 64;

fn is_garbage(value: &Value) -> bool {
    GARBAGE_ELEMENTS_MIN < value.element_count()
}

/// Something that another thread should free.
#[derive(Debug)]
pub enum Garbage {
    /// A large value.
    Value(Box<Value>),
    /// A flushed database.
    Flushed(Box<Flushed>),
    /// A part of a search index.
    Index(Box<search::Index>),
}

impl Garbage {
    /// About its memory. Resident pages are left out, because they count as data until they are freed.
    pub fn bytes(&self) -> usize {
        match self {
            Garbage::Value(value) => value.bytes(),
            Garbage::Index(index) => index.bytes(),
            Garbage::Flushed(flushed) => flushed.0.index().value_bytes() + flushed.0.index().table_bytes(),
        }
    }
}

/// A flushed database: its keys, values and deadlines.
pub struct Flushed(Database);

impl std::fmt::Debug for Flushed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Flushed({} keys)", self.0.index().len())
    }
}

/// One range of slots with its keys in all databases. It is the unit of locking, versioning and checkpointing.
#[repr(C)] // The fields that every write changes come first, in the cache line of the lock.
pub struct Partition {
    version: Version,
    /// End of the last batch in the journal. A reply that read this partition must wait for it.
    pub revealed: Position,
    dbs: Vec<Database>,
    /// Whether changes go to `undo`.
    is_undoable: bool,
    /// Whether the keyspace's tracer gets its records.
    pub(crate) is_traced: bool,
    /// One bit for each physical database that has ever had a search index.
    indexed_dbs: u16,
    db_map: [u8; DB_COUNT],
    id: PartitionId,
    garbage: Vec<Garbage>,
    expired: ExpiredCounts,
    /// During recovery: the keys that were loaded from pieces, each with the version up to which it is kept even if it
    /// is empty. See `database/pieces.rs`.
    settling: BTreeMap<(u8, Vec<u8>), Version>,
    /// Blocked commands, and watched keys that do not exist.
    pub waiting: Waiting,
    /// What it contributes to [`Keyspace::accounted`](crate::Keyspace::accounted).
    pub(crate) accounted: Sizes,
    /// Whether this node is not the leader, so that commands must run elsewhere. It is set under the partition's lock,
    /// so every transaction that began earlier has finished by then.
    pub is_closed: bool,
    /// Whether it is being loaded again, so that not even a follower may read it.
    pub(crate) is_reloading: bool,
    /// One bit for each physical database that checkpoint loading and replay populate. Only a shard split clears bits.
    pub loaded_dbs: u64,
    /// Whether this partition has ever held a queue.
    pub has_queues: bool,
    /// Whether it has ever had a cold key.
    pub(crate) may_have_cold_keys: bool,
    /// One bit for each physical database that has ever had an entry or a key file. Most never do, and the timer reads the others often.
    used_dbs: u64,
    /// One bit for each physical database that has loaded keys since [`Partition::settle_loads`].
    unsettled_dbs: u64,
    /// The journal positions of recently added jobs.
    pub(crate) added: Added,
    pub(crate) job_bodies: BodyChanges,
    /// What it keeps beside the keys of blobs.
    pub blobs: Blobs,
    pub(crate) pager: Arc<Pager>,
    /// The paged collections, by database and key.
    paged_keys: BTreeSet<(u8, Box<[u8]>)>,
    undo: UndoLog,
    /// Those of the current batch, while it is traced.
    pub(crate) facts: Vec<Fact>,
    /// The content for the next `Effect::TransferIn`.
    pub(crate) incoming: Option<SharedBytes>,
    /// The segments that the transfers of each version need.
    transfer_pins: Vec<(Version, SegmentPin)>,
    /// Whether its checkpoint was loaded without some values, for lack of memory. It must be loaded again once the journal is open.
    pub is_partial: bool,
}

impl Partition {
    /// An empty partition.
    pub fn new(id: PartitionId) -> Self {
        Partition {
            id,
            version: Version(0),
            dbs: (0..PHYSICAL_DB_COUNT).map(|_| Database::default()).collect(),
            db_map: std::array::from_fn(|db| db as u8),
            garbage: Vec::new(),
            expired: ExpiredCounts::default(),
            settling: BTreeMap::new(),
            revealed: Position::ZERO,
            waiting: Waiting::default(),
            accounted: Sizes::default(),
            is_closed: false,
            is_reloading: false,
            loaded_dbs: u64::MAX,
            has_queues: false,
            may_have_cold_keys: false,
            used_dbs: 0,
            unsettled_dbs: 0,
            added: Added::default(),
            job_bodies: BodyChanges::default(),
            blobs: Blobs::default(),
            pager: Pager::new(id),
            paged_keys: BTreeSet::new(),
            is_undoable: false,
            undo: UndoLog::default(),
            is_traced: false,
            indexed_dbs: 0,
            facts: Vec::new(),
            incoming: None,
            transfer_pins: Vec::new(),
            is_partial: false,
        }
    }

    /// Empties the partition before it is reloaded. Keeps its waiters, its counters, its journal, `loaded_dbs` and `is_closed`.
    pub fn reset(&mut self) {
        self.replace(Partition {
            pager: Arc::clone(&self.pager),
            loaded_dbs: self.loaded_dbs,
            ..Partition::new(self.id)
        });
    }

    /// As [`Partition::reset`], with the keys of `other`. Returns the former keys.
    pub(crate) fn replace(&mut self, other: Partition) -> Partition {
        let waiting = std::mem::take(&mut self.waiting);
        let Partition { expired, accounted, is_closed, is_traced, .. } = *self;
        std::mem::replace(
            self,
            Partition { expired, waiting, accounted, is_closed, is_traced, is_reloading: true, ..other },
        )
    }

    /// Its number.
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// Version of the last batch.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Sets the version, after all effects of the batch were applied.
    pub fn set_version(&mut self, version: Version) {
        assert!(self.version <= version, "versions only grow");
        self.version = version;
    }

    /// The physical database for the number that a client selected.
    #[inline]
    pub fn physical(&self, db: base::DbId) -> u8 {
        self.db_map[db.index()]
    }

    /// The number with which clients SELECT a physical database, which must not be a hidden one.
    pub fn logical(&self, db: u8) -> base::DbId {
        let number = self.db_map.iter().position(|physical| *physical == db);
        base::DbId(number.expect("each physical database has a number") as u8)
    }

    /// The physical database for each number.
    pub fn db_map(&self) -> [u8; DB_COUNT] {
        self.db_map
    }

    /// Sets the physical database for each number, from a checkpoint.
    pub fn set_db_map(&mut self, db_map: [u8; DB_COUNT]) {
        self.db_map = db_map;
    }

    /// Physical database `db`.
    #[inline]
    pub fn db(&self, db: u8) -> &Database {
        &self.dbs[usize::from(db)]
    }

    /// As [`Partition::db`]. Outside this module, use it only for changes that no command can see.
    #[inline]
    pub fn db_mut(&mut self, db: u8) -> &mut Database {
        &mut self.dbs[usize::from(db)]
    }

    /// The keys of physical database `db` that are in memory. [`Database::scan`] also sees the cold ones.
    #[inline]
    #[expect(clippy::should_implement_trait, reason = "an index of keys, not an element of a sequence")]
    pub fn index(&self, db: u8) -> &Index {
        self.db(db).index()
    }

    /// As [`Database::find`].
    #[inline]
    pub fn find(&self, db: u8, key: &[u8]) -> Option<Place> {
        self.db(db).find(key)
    }

    /// As [`Database::find_resident`].
    #[inline]
    pub fn find_resident(&self, db: u8, key: &[u8]) -> Option<Place> {
        self.db(db).find_resident(key)
    }

    /// Bytes of all keys, values and tables, and of the partition itself. Never 0, so even a limit of one byte is
    /// exceeded.
    pub fn used_bytes(&self) -> usize {
        self.sizes().used_bytes
    }

    /// The [sizes](crate::index::size) of the keys of `db`, in memory or not.
    pub(crate) fn counted_bytes(&self, db: u8) -> u64 {
        self.db(db).counted_bytes(db)
    }

    /// Its size, with and without what has left memory.
    pub(crate) fn sizes(&self) -> Sizes {
        let own_bytes = size_of::<Partition>() + self.dbs.len() * size_of::<Database>();
        let mut sizes = Sizes { used_bytes: own_bytes + self.page_bytes(), data_bytes: own_bytes, ..Sizes::default() };
        for db in self.used_dbs() {
            self.db(db).add_sizes(db, &mut sizes);
        }
        sizes
    }

    /// Compacts the slabs of one database in which more than an eighth of the space is unused; see [`Index::compact`].
    /// Returns whether it did.
    pub fn compact(&mut self) -> bool {
        self.used_dbs().any(|db| self.db_mut(db).compact())
    }

    /// The physical databases that may have an entry or a key file, ascending.
    pub fn used_dbs(&self) -> impl Iterator<Item = u8> + use<> {
        let bits = self.used_dbs;
        debug_assert!(self.dbs.iter().enumerate().all(|(number, db)| bits >> number & 1 == 1 || db.is_unused()));
        (0..bits.bit_width() as u8).filter(move |db| bits >> db & 1 == 1)
    }

    /// Removed values that another thread should free.
    pub fn take_garbage(&mut self) -> Vec<Garbage> {
        std::mem::take(&mut self.garbage)
    }

    /// Whether [`Partition::take_garbage`] would return anything.
    pub fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    /// Whether any key here has an annotation (`record/annotations.rs`).
    pub fn has_annotations(&self) -> bool {
        (0..DB_COUNT as u8).any(|db| 0 < self.db(annotations_db(db)).entry_count())
    }

    fn discard(&mut self, value: Option<Box<Value>>) {
        let value = if self.is_undoable { self.undo.keep(value) } else { value };
        if let Some(value) = value.filter(|value| is_garbage(value)) {
            self.garbage.push(Garbage::Value(value));
        }
    }

    /// Applies one effect.
    ///
    /// # Errors
    /// An image inside the effect does not parse, and nothing was changed. This cannot happen with effects made by this
    /// process.
    #[inline]
    pub fn apply(&mut self, db: u8, effect: &Effect<'_>, stamp: &Stamp) -> Result<Applied, Truncated> {
        if self.is_undoable { self.apply_undoably(db, effect, stamp) } else { self.apply_final(db, effect, stamp) }
    }

    /// As [`Partition::apply`], but saves only the entries that it replaces or removes.
    fn apply_final(&mut self, db: u8, effect: &Effect<'_>, stamp: &Stamp) -> Result<Applied, Truncated> {
        Ok(match effect {
            Effect::PutString { key, expires, value } => self.put(db, key, payload_of(value), *expires, stamp),
            Effect::Delete { key } => self.delete(db, key, stamp),
            Effect::Expire { key, expires } => self.expire(db, key, *expires, stamp),
            Effect::Revise { key, revision } => self.revise(db, key, *revision, stamp),
            Effect::PatchString { key, offset, bytes } => {
                self.patch(db, key, usize::try_from(*offset).map_err(|_| Truncated)?, bytes, stamp)?
            }
            Effect::PutImage { key, kind, expires, image } => self.put_image(db, key, *kind, image, *expires, stamp)?,
            Effect::TransferOut { key, source_db, source } => self.transfer_out(key, *source_db, source, stamp),
            Effect::TransferIn { key, expires, .. } => self.transfer_in(db, key, *expires, stamp)?,
            Effect::Hash { key, change } => {
                let applied = self.hash_change(db, key, change, stamp)?;
                self.follow_in_draft(db, effect, applied)
            }
            Effect::List { key, change } => self.list_change(db, key, change, stamp),
            Effect::Set { key, change } => {
                let applied = self.set_change(db, key, change, stamp)?;
                self.follow_in_draft(db, effect, applied)
            }
            Effect::SortedSet { key, change } => {
                let applied = self.change_sorted_set(db, key, change, stamp)?;
                self.follow_in_draft(db, effect, applied)
            }
            Effect::Stream { key, change } => self.change_stream(db, key, change, stamp)?,
            Effect::Queue { key, change } => self.change_queue(db, key, change, stamp),
            Effect::Json { key, splices } => self.with_collection(db, key, Kind::Json, false, stamp, |value| {
                if let Value::Json(text) = value {
                    splices.apply(text);
                }
                Applied::default()
            }),
            Effect::Bloom { key, change } => self.change_filter(db, key, *change, stamp)?,
            Effect::NameBlock { key, change } => self.change_block(db, key, change, stamp),
            Effect::BlobFiles { kept, dropped } => {
                self.blobs.file_changes.kept.extend(kept.file_ids());
                self.blobs.file_changes.dropped.extend(dropped.file_ids());
                Applied::default()
            }
            Effect::Receipt(_) => Applied::default(),
            Effect::FlushDb => self.flush(db, stamp),
            Effect::SwapDbs { other } => {
                self.db_map.swap(usize::from(db), usize::from(*other));
                Applied::default()
            }
        })
    }

    /// Repeats an effect if its collection is being converted. Returns `applied`.
    #[inline]
    fn follow_in_draft(&mut self, db: u8, effect: &Effect<'_>, applied: Applied) -> Applied {
        let this = self.db_mut(db);
        if this.has_conversion() {
            this.follow_in_draft(effect);
        }
        applied
    }

    fn put_image(
        &mut self,
        db: u8,
        key: &[u8],
        kind: Kind,
        image: &[u8],
        expires: Option<TimeMs>,
        stamp: &Stamp,
    ) -> Result<Applied, Truncated> {
        if kind == Kind::String {
            return Ok(self.put(db, key, payload_of(image), expires, stamp));
        }
        if let Some(value) = self.page_image(db, kind, image)? {
            return Ok(self.put_paged(db, key, value, expires, stamp));
        }
        let value = Box::new(Value::decode_image(kind, image)?);
        let image_bytes = u32::try_from(image.len()).map_err(|_| Truncated)?;
        self.pager.headroom().take(value.bytes());
        Ok(self.put(db, key, Payload::Boxed { value, image_bytes }, expires, stamp))
    }

    fn put(&mut self, db: u8, key: &[u8], payload: Payload<'_>, expires: Option<TimeMs>, stamp: &Stamp) -> Applied {
        let before = self.index(db).len();
        self.put_at(db, key, payload, expires, stamp);
        Applied { added: (self.index(db).len() - before) as u64, removed: 0 }
    }

    fn put_at(&mut self, db: u8, key: &[u8], payload: Payload<'_>, expires: Option<TimeMs>, stamp: &Stamp) -> Place {
        if self.is_undoable {
            self.save_entry(db, key);
        }
        let (place, put) = self.db_mut(db).put(key, payload, expires, stamp);
        match put {
            Put::Rewritten => {}
            Put::Inserted => {
                self.used_dbs |= 1 << db;
                if db == NAMES_DB {
                    self.blobs.add_name_key(key);
                }
                if db == BODIES_DB && !matches!(self.index(db).entry(place).stored(), Stored::Spilled) {
                    self.blobs.note_body(key, self.index(db).entry(place).value_bytes());
                }
            }
            Put::Replaced { value, had_expired } => {
                self.expired.key_count += u64::from(had_expired);
                self.note_gone(db, key, value.as_deref());
                self.discard(value);
            }
        }
        place
    }

    fn delete(&mut self, db: u8, key: &[u8], stamp: &Stamp) -> Applied {
        let hash = hash_bytes(key);
        let Some((place, entry)) = self.db(db).find_entry(hash, key) else { return Applied::default() };
        let expired = has_expired(entry.expires(), stamp.time);
        if self.is_undoable {
            self.save_entry(db, key);
        }
        let value = self.db_mut(db).delete(hash, key, place);
        self.note_gone(db, key, value.as_deref());
        if db == NAMES_DB {
            self.blobs.remove_name_key(key);
        }
        self.discard(value);
        self.expired.key_count += u64::from(expired);
        Applied { added: 0, removed: u64::from(!expired) }
    }

    /// Finds a key. If it has expired at the batch's time, deletes it and returns `None`.
    fn find_current(&mut self, db: u8, key: &[u8], stamp: &Stamp) -> Option<Place> {
        let (place, entry) = self.db(db).find_entry(hash_bytes(key), key)?;
        if has_expired(entry.expires(), stamp.time) {
            let is_own = entry.version() == stamp.version;
            self.delete(db, key, stamp);
            self.keep_fact(|| Fact::Expired { db, key: key.into(), is_own });
            return None;
        }
        Some(place)
    }

    fn expire(&mut self, db: u8, key: &[u8], expires: Option<TimeMs>, stamp: &Stamp) -> Applied {
        let Some(place) = self.find_current(db, key, stamp) else { return Applied::default() };
        self.db_mut(db).set_expires(key, place, expires);
        self.db_mut(db).mark(place, stamp);
        Applied { added: 1, removed: 0 }
    }

    fn revise(&mut self, db: u8, key: &[u8], revision: u32, stamp: &Stamp) -> Applied {
        let Some(place) = self.find_current(db, key, stamp) else { return Applied::default() };
        self.db_mut(db).mark(place, stamp);
        self.db_mut(db).set_revision(place, revision);
        Applied { added: 1, removed: 0 }
    }

    /// Empties a database, normally in O(1). In a replay the checkpoint may already contain keys from later batches, so
    /// the version of each key is checked.
    fn flush(&mut self, db: u8, stamp: &Stamp) -> Applied {
        if db == NAMES_DB || (stamp.location != Location::PENDING && self.has_newer(db, stamp)) {
            return self.flush_older(db, stamp);
        }
        self.note_flushed(db);
        let removed = self.db(db).entry_count() as u64;
        let flushed = std::mem::take(&mut self.dbs[usize::from(db)]);
        if self.is_undoable {
            self.undo.keep_flushed(db, flushed);
        } else {
            self.discard_db(flushed);
        }
        Applied { added: 0, removed }
    }

    fn has_newer(&self, db: u8, stamp: &Stamp) -> bool {
        let mut has_newer = self.db(db).has_cold_keys_after(stamp.version);
        self.index(db).each(|entry| has_newer |= entry.version() > stamp.version);
        has_newer
    }

    /// If the files have later keys, the replay has loaded the earlier ones.
    fn flush_older(&mut self, db: u8, stamp: &Stamp) -> Applied {
        if !self.db(db).has_cold_keys_after(stamp.version) {
            self.db_mut(db).drop_key_files();
        }
        let mut older: Vec<Vec<u8>> = Vec::new();
        self.index(db).each(|entry| {
            if entry.version() <= stamp.version {
                older.push(entry.key().to_vec());
            }
        });
        for key in &older {
            self.delete(db, key, stamp);
        }
        Applied { added: 0, removed: older.len() as u64 }
    }

    /// Adds an entry from a checkpoint. If the key exists, the newer one is kept. Returns whether it was added.
    pub fn restore(&mut self, db: u8, key: &[u8], payload: Payload<'_>, meta: &Meta) -> bool {
        if let Some(place) = self.find(db, key)
            && self.index(db).entry(place).version() >= meta.version
        {
            return false;
        }
        self.insert_entry(db, key, payload, meta);
        self.job_bodies.clear();
        true
    }

    /// Sets a key to an entry with exactly this metadata.
    fn insert_entry(&mut self, db: u8, key: &[u8], payload: Payload<'_>, meta: &Meta) {
        let stamp =
            Stamp { version: meta.version, time: TimeMs(i64::MIN), location: meta.location, access: meta.access };
        self.has_queues |= matches!(&payload, Payload::Boxed { value, .. } if value.kind() == Kind::Queue);
        if matches!(&payload, Payload::Boxed { value, .. } if value.is_paged()) {
            self.paged_keys.insert((db, key.into()));
        }
        let place = self.put_at(db, key, payload, meta.expires, &stamp);
        self.db_mut(db).complete_meta(place, meta);
    }
}
