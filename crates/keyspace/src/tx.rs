//! A transaction: how a command, a MULTI or a script reads and changes keys. There is no other way to change them.
//!
//! ```text
//! begin: partitions locked ─► read … change (effect encoded, then applied) … ─► commit: one journal record ─► unlock
//! ```
//!
//! Each change is encoded as an effect, and `Partition::apply` applies the decoded effect, as in a replay. (SET has a
//! fast path, see `partition.rs`.) A command validates first and changes last. Changes can be undone only after a
//! [`Tx::savepoint`].
//!
//! If a value is spilled and the command has changed nothing yet, the transaction stops with [`Stop::Spilled`]. The
//! caller then fetches the value without holding a lock, and runs the command again. After a change, and in a
//! transaction of several commands (`several.rs`), the value is read synchronously, under the locks.
//!
//! | file | what it holds |
//! |---|---|
//! | `string`, `hash`, `list` … | reading and changing values of one type |
//! | `commit`, `abort` | turning the changes into one journal record, or undoing them |
//! | `flush`, `amqp` | flushing a database; the AMQP topology, which survives a flush |
//! | `queue_copy` | the bodies of a queue that goes to another database |
//! | `shared_bodies` | bodies that several jobs share, and their reference counts |
//! | `share` | the databases and slots that a shard serves |
//! | `copies` | running commands on copies of the keys of several shards |
//! | `cold` | loading keys that are only in key files |
//! | `pages` | reading the pages of a collection ahead |
//! | `room` | freeing memory under the locks |
//! | `taken` | counting the elements that were removed, leased or delivered |
//! | `transfer` | giving a key the pages of another one |
//! | `catalog`, `library` | rows and function libraries, in hidden databases |
//! | `search` | the definitions and the contents of search indexes |
//! | `moment`, `reserve`, `usage` | the time, and the room that is left in memory, on disk and in a quota |
//! | `excerpt` | a range of a paged value, for a reply that is sent while it is read |
//! | `several` | what MULTI and scripts need beyond one command |
//! | `waiting`, `events`, `annotations`, `expired` | blocked commands, notifications, key metadata, expiry |
//!
//! Deliberately not here: which partitions to lock, replies, waiting.
//!
//! Invariants: a transaction reads and changes only partitions that it locked; all its changes in one partition have
//! one version; `commit` journals all that was applied, in one record.

mod abort;
mod amqp;
mod annotations;
mod bloom_filter;
pub mod catalog;
mod cold;
mod commit;
mod copies;
mod document;
mod events;
pub mod excerpt;
mod expired;
mod flush;
mod hash;
pub mod library;
mod list;
pub mod moment;
mod names;
mod pages;
mod parts;
mod queue;
mod queue_copy;
pub mod reserve;
mod room;
pub mod search;
mod set;
mod several;
mod share;
mod shared_bodies;
mod sorted_set;
mod stream;
mod string;
mod taken;
mod transfer;
mod usage;
mod waiting;

pub use abort::{Savepoint, UndoMemory};
pub use amqp::is_legacy_topology_row;
pub use copies::{ChangeMark, KeyChanges, read_keyed_effect};
pub use names::Walk;
pub use parts::LockedPartitions;
pub use queue::Bodies;
pub use queue_copy::SeparateBodies;
pub use several::KeyState;
pub use shared_bodies::has_shared_bodies;
pub use string::ReplyString;

use self::parts::{Part, Parts};
use crate::database::{Stamp, has_expired};
use crate::index::Purpose;
use crate::index::access::AccessClock;
use crate::index::entry::{EntryRef, Stored};
use crate::index::hashed::KeyCursor;
use crate::partition::Partition;
use crate::partition::waiting::Ready;
use crate::record::fetch::{self, Spilled};
use crate::shard::Keyspace;
use crate::shard::events::{Event, Interests, Notice};
use base::{DbId, PartitionId, Reader, TimeMs, Version};
use journal::{Journal, Position, ReadMode};
use std::ops::ControlFlow;
use std::sync::Arc;
use values::databases::{LIBRARY_PARTITION, annotations_db};
use values::effect;
use values::effect::{Applied, Effect};
use values::error::{Stop, read_patiently};
use values::location::Location;
use values::table::Place;
use values::value::{Kind, Value};

/// The location of a key in a locked partition. Valid until the next change.
#[derive(Clone, Copy, Debug)]
pub struct FoundKey {
    /// Index of its partition among the locked ones.
    part: u16,
    db: u8,
    place: Place,
    /// The type when the key was found.
    kind: Kind,
    is_spilled: bool,
}

impl FoundKey {
    #[inline(always)]
    fn new(part: usize, db: u8, place: Place, entry: &EntryRef<'_>) -> FoundKey {
        FoundKey {
            part: part as u16,
            db,
            place,
            kind: entry.kind(),
            is_spilled: matches!(entry.stored(), Stored::Spilled),
        }
    }
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The journal position that the reply must wait for: the end of the transaction's own batch, or of the latest
    /// batch in a partition that it read.
    pub revealed: Position,
    /// Whether it wrote a batch.
    pub wrote: bool,
    /// The version of the last locked partition. If the transaction wrote there, that is the version of its batch.
    pub version: Version,
    /// Hits and misses of its key lookups.
    pub lookups: Lookups,
    /// Changed keys on which commands are blocked. The caller must serve those commands.
    pub ready: Vec<Ready>,
}

/// Hits and misses of key lookups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lookups {
    /// Lookups that found the key.
    pub hits: u64,
    /// Lookups that did not.
    pub misses: u64,
}

/// A transaction: holds the locks of some partitions, and collects its effects for one journal record.
pub struct Tx<'a> {
    keyspace: &'a Keyspace,
    journal: &'a Journal,
    parts: Parts<'a>,
    db: DbId,
    now: TimeMs,
    /// Keys that expire at or before this time count as absent. This is `now`, unless [`Tx::see_expired`] was called.
    expiry_cutoff: TimeMs,
    clock: AccessClock,
    /// Whether reads leave the access clock alone (CLIENT NO-TOUCH).
    no_touch: bool,
    spare: &'a mut Vec<u8>,
    /// Whether spilled values are read under the locks; see [`Tx::read_in_place`].
    reads_in_place: bool,
    /// The latest `revealed` of partitions that were read without staying locked.
    seen: Position,
    lookups: Lookups,
    /// The most recently found key, cleared by any change. It saves a second lookup when a command then changes that
    /// key.
    last: Option<FoundKey>,
    /// The keys that the connection has hashed already.
    hashed: KeyCursor<'a>,
    purpose: Purpose,
    /// The notifications that the listener has subscribed to.
    interests: Interests,
    /// Whether the lookup of an absent key is an event.
    reports_misses: bool,
    /// Whether a database was flushed, which is reported even if it was empty.
    flushes: bool,
    /// Whether there is a savepoint.
    is_undoable: bool,
    /// See [`Tx::limit_undo`].
    undo_memory: Option<&'a dyn UndoMemory>,
    /// See [`Tx::limit_reads`].
    limits_reads: bool,
    /// See [`Tx::measure_growth`].
    pub(crate) counted_dbs: u16,
    /// See [`Tx::taken_count`].
    taken_count: u64,
    /// The id of the connection that runs it; 0 for the node itself.
    origin: u64,
    /// How many jobs it has added to queues.
    job_count: u64,
    /// Rarely needed state.
    rare: Option<Box<Rare>>,
}

/// State that few transactions need. It is boxed separately, so that the others neither initialize nor check it.
#[derive(Default)]
struct Rare {
    /// Values to be fetched.
    missing: Vec<Spilled>,
    /// The values that were read under the locks, oldest first, and their size.
    read: Vec<Spilled>,
    read_bytes: usize,
    /// The memory that reads have taken since the process was last measured.
    unmeasured_bytes: usize,
    /// Events and messages for the listener.
    notices: Vec<Notice>,
    /// Changed keys on which commands are blocked.
    ready: Vec<Ready>,
    /// Watched keys that were created after a savepoint. Their witnesses learn of it at the commit.
    created: Vec<(DbId, Vec<u8>)>,
    /// See [`Tx::take_damage`].
    has_met_damage: bool,
    /// The same for a key that may be cold. The transaction has taken it for absent.
    has_failed_lookup: bool,
    /// See [`Tx::end_undo_limit`].
    has_skipped_change: bool,
    /// The cold keys that were read under the locks.
    loaded: Vec<Spilled>,
    /// How many were read since the tables last grew.
    unsettled_count: usize,
    /// See [`Tx::expect_changes`].
    expects_changes: bool,
    /// See [`Partition::spill_loaded`].
    kept_bytes: usize,
    /// The buffer with the command's large arguments, to be shared; see [`Tx::lend`].
    source: Option<Arc<Vec<u8>>>,
    /// How many bodies of small blobs it has stored.
    body_count: u64,
    /// How many shared bodies it has stored.
    shared_body_count: u64,
    /// See [`Tx::add_remote_changes`].
    remote_grown_bytes: i64,
    eviction: room::Eviction,
    /// The last paged string that was read whole.
    assembled: Option<base::SharedBytes>,
}

/// Earlier than any expiry time.
const BEGINNING: TimeMs = TimeMs(0);

/// Where a command may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Only on the leader, or on a standalone node.
    Leader,
    /// On any member: the command only reads, and its client accepts stale data.
    AnyNode,
}

/// Why a transaction did not begin. Nothing happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BeginError {
    /// It would have to wait for a slow script, or has yielded ([`LockedPartitions::take_or_yield`]).
    Busy,
    /// This node is not the leader.
    NotLeader,
}

/// The parameters of a new transaction.
#[derive(Clone, Copy, Debug)]
pub struct Begin {
    /// The database the connection has selected.
    pub db: DbId,
    /// The time that all its commands see.
    pub now: TimeMs,
    /// The access clock.
    pub clock: AccessClock,
    /// Whether reads leave the access clock alone.
    pub no_touch: bool,
}

/// What is known of a transaction's lookups in advance. It affects only their cost.
#[derive(Default)]
pub struct Expected<'a> {
    /// The keys that it will probably look up, in that order.
    pub hashed: KeyCursor<'a>,
    /// Whether it only reads them.
    pub purpose: Purpose,
}

impl<'a> Tx<'a> {
    /// Locks the partitions `ids`, which must be strictly ascending, and begins a transaction. `spare` is an effect
    /// buffer that successive transactions reuse.
    ///
    /// # Cost
    /// One uncontended lock per partition; no allocation for a single one.
    #[inline]
    pub fn begin(
        keyspace: &'a Keyspace,
        journal: &'a Journal,
        ids: &[PartitionId],
        begin: Begin,
        spare: &'a mut Vec<u8>,
    ) -> Tx<'a> {
        Self::over(LockedPartitions::take(keyspace, ids), keyspace, journal, begin, Expected::default(), spare)
    }

    /// As [`Tx::begin`], for client commands. Fails if it would have to wait for a slow script, or if the command needs
    /// the leader and this node is not the leader.
    #[inline(always)]
    pub fn begin_command(
        keyspace: &'a Keyspace,
        journal: &'a Journal,
        ids: &[PartitionId],
        needs: impl Fn() -> Needs,
        begin: Begin,
        spare: &'a mut Vec<u8>,
    ) -> Result<Tx<'a>, BeginError> {
        let locks = LockedPartitions::take_or_yield(keyspace, ids, needs, || false)?;
        Ok(Self::over(locks, keyspace, journal, begin, Expected::default(), spare))
    }

    /// Begins a transaction in partitions of `keyspace` that are locked already.
    #[inline(always)]
    pub fn over(
        LockedPartitions(parts): LockedPartitions<'a>,
        keyspace: &'a Keyspace,
        journal: &'a Journal,
        begin: Begin,
        Expected { hashed, purpose }: Expected<'a>,
        spare: &'a mut Vec<u8>,
    ) -> Tx<'a> {
        let Begin { db, now, clock, no_touch } = begin;
        Tx {
            keyspace,
            journal,
            parts,
            db,
            now,
            expiry_cutoff: now,
            clock,
            no_touch,
            spare,
            reads_in_place: false,
            seen: Position::ZERO,
            lookups: Lookups::default(),
            last: None,
            hashed,
            purpose,
            interests: keyspace.interests(),
            reports_misses: false,
            flushes: false,
            is_undoable: false,
            undo_memory: None,
            limits_reads: false,
            counted_dbs: 0,
            taken_count: 0,
            origin: 0,
            job_count: 0,
            rare: None,
        }
    }

    /// The time that all its commands see.
    pub fn now(&self) -> TimeMs {
        self.now
    }

    /// Keys and fields that expire at or before this time count as absent.
    pub fn expiry_cutoff(&self) -> TimeMs {
        self.expiry_cutoff
    }

    /// Makes expired keys visible, for imports of data that may have expired. The batch gets the earliest possible
    /// time, so that a replay finds the same keys.
    pub fn see_expired(&mut self) {
        assert!(!self.has_changes(), "a transaction sees everything at one time");
        self.expiry_cutoff = BEGINNING;
    }

    /// Whether expired keys are kept (`import-mode`).
    #[inline]
    pub fn keeps_expired(&self) -> bool {
        self.keyspace.keeps_expired()
    }

    /// The database that keys are looked up in.
    pub fn db(&self) -> DbId {
        self.db
    }

    /// Looks up keys in another database from now on (SELECT inside MULTI, COPY … DB).
    pub fn set_db(&mut self, db: DbId) {
        self.db = db;
    }

    /// The access clock.
    pub fn clock(&self) -> &AccessClock {
        &self.clock
    }

    /// The locked partitions, ascending, for commands that walk keys.
    pub fn partitions(&self) -> impl Iterator<Item = &Partition> {
        self.parts.iter().map(|part| &*part.guard)
    }

    /// The partitions that have changes.
    pub(crate) fn changed_partitions(&self) -> impl Iterator<Item = &Partition> {
        self.parts.changed().map(|part| &*part.guard)
    }

    /// The locked partition `id`.
    pub fn partition(&self, id: PartitionId) -> Option<&Partition> {
        self.parts.iter().map(|part| &*part.guard).find(|partition| partition.id() == id)
    }

    /// All partitions if they are locked, or `None` if none is.
    pub(crate) fn all_locked(&self) -> Option<impl Iterator<Item = &Partition>> {
        let locked_all = self.parts.len() == usize::from(self.keyspace.partition_count());
        assert!(locked_all || self.parts.is_empty(), "all or none are locked, or this could lock one twice");
        locked_all.then(|| self.parts.iter().map(|part| &*part.guard))
    }

    /// Calls `look` for each partition from `start` on, until it breaks. If the transaction holds no locks, each
    /// partition is locked only during its call.
    pub fn each_partition<B>(
        &mut self,
        start: PartitionId,
        mut look: impl FnMut(&Partition, u8) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let locked_all = self.all_locked().is_some();
        for id in self.keyspace.ids().skip(start.index()) {
            if locked_all {
                let partition = &self.parts[id.index()].guard;
                look(partition, partition.physical(self.db))?;
            } else {
                let partition = self.keyspace.lock(id);
                self.seen = self.seen.max(partition.revealed);
                look(&partition, partition.physical(self.db))?;
            }
        }
        ControlFlow::Continue(())
    }

    #[inline]
    fn part_of(&self, key: &[u8]) -> usize {
        if let Parts::One(part) = &self.parts {
            debug_assert_eq!(self.keyspace.partition_of(key), part.guard.id(), "a command names its keys");
            return 0;
        }
        self.part_among(key)
    }

    fn part_among(&self, key: &[u8]) -> usize {
        let id = self.keyspace.partition_of_slot(self.hashed.slot_of(key));
        self.position_of(id).expect("a command touches only keys it named")
    }

    /// Finds `key`, unless it is absent or has expired. Leaves its access clock alone.
    #[inline]
    pub fn peek(&mut self, key: &[u8]) -> Option<FoundKey> {
        let part = self.part_of(key);
        self.peek_in(part, key).map(|(found, _)| found)
    }

    /// As [`Tx::peek`], but does not find a cold key. A paged value or a queue is never cold, and neither is a key that was looked up since
    /// the last [`Tx::make_room`].
    #[inline]
    pub fn peek_resident(&self, key: &[u8]) -> Option<FoundKey> {
        let part = self.part_of(key);
        self.resident_at(part, self.parts[part].guard.physical(self.db), key).map(|(found, _)| found)
    }

    /// As [`Tx::peek`], with the entry.
    #[inline(always)]
    fn peek_in(&mut self, part: usize, key: &[u8]) -> Option<(FoundKey, EntryRef<'_>)> {
        self.peek_at(part, self.parts[part].guard.physical(self.db), key)
    }

    /// As [`Tx::peek_in`], in a physical database.
    #[inline(always)]
    fn peek_at(&mut self, part: usize, db: u8, key: &[u8]) -> Option<(FoundKey, EntryRef<'_>)> {
        self.load(part, db, key);
        self.resident_at(part, db, key)
    }

    /// As [`Tx::peek_at`], but does not find a cold key.
    #[inline(always)]
    fn resident_at(&self, part: usize, db: u8, key: &[u8]) -> Option<(FoundKey, EntryRef<'_>)> {
        let (index, hash) = (self.parts[part].guard.index(db), self.hashed.hash_of(key));
        let (place, entry) = index.peek(hash, key, self.purpose)?;
        (!has_expired(entry.expires(), self.expiry_cutoff)).then(|| (FoundKey::new(part, db, place, &entry), entry))
    }

    /// Finds `key`, unless it is absent or has expired. Updates its access clock.
    pub fn find(&mut self, key: &[u8]) -> Option<FoundKey> {
        let found = self.find_entry(key).map(|(found, _)| found);
        if found.is_none() {
            self.note_miss(key);
        }
        found
    }

    /// As [`Tx::find`], with the entry. If there is none, the caller calls [`Tx::note_miss`].
    #[inline(always)]
    fn find_entry(&mut self, key: &[u8]) -> Option<(FoundKey, EntryRef<'_>)> {
        let part = self.part_of(key);
        let db = self.parts[part].guard.physical(self.db);
        self.load(part, db, key);
        let touched = |entry: &EntryRef<'_>| {
            let is_current = !has_expired(entry.expires(), self.expiry_cutoff);
            is_current.then(|| if self.no_touch { entry.access() } else { self.clock.touched(entry.access()) })
        };
        let database = self.parts[part].guard.db_mut(db);
        let (place, entry) = database.touch_resident(self.hashed.hash_of(key), key, self.purpose, touched)?;
        let found = FoundKey::new(part, db, place, &entry);
        self.lookups.hits += 1;
        self.last = Some(found);
        Some((found, entry))
    }

    #[inline]
    fn note_miss(&mut self, key: &[u8]) {
        self.lookups.misses += 1;
        if self.reports_misses {
            self.report(Event::Miss, "keymiss", self.db, key);
        }
    }

    /// As [`Tx::find`], but reuses the previous lookup if it found the same key. That access is then not counted again.
    #[inline]
    fn find_again(&mut self, key: &[u8]) -> Option<FoundKey> {
        match self.last {
            Some(found) if found.part == self.part_of(key) as u16 && self.is_at(found, key) => Some(found),
            _ => self.find(key),
        }
    }

    #[inline]
    fn is_at(&self, found: FoundKey, key: &[u8]) -> bool {
        let part = &self.parts[usize::from(found.part)];
        found.db == part.guard.physical(self.db) && part.guard.index(found.db).entry(found.place).key() == key
    }

    /// Updates the access clock of a key.
    #[inline]
    pub fn touch(&mut self, found: FoundKey) {
        self.set_access(found, self.clock.touched(self.entry(found).access()));
    }

    /// Draws another random number for the access clocks. Call it before each command of a transaction.
    #[inline]
    pub fn draw_again(&mut self) {
        self.clock = self.clock.drawn(1);
    }

    /// Sets a key's access clock (RESTORE … IDLETIME, FREQ).
    pub fn set_access(&mut self, found: FoundKey, access: u32) {
        self.parts[usize::from(found.part)].guard.db_mut(found.db).touch(found.place, access);
    }

    /// The entry of a key that was found.
    #[inline]
    pub fn entry(&self, found: FoundKey) -> EntryRef<'_> {
        self.parts[usize::from(found.part)].guard.index(found.db).entry(found.place)
    }

    /// If the value of a found key is spilled, reads it, or stops so that the caller can fetch it.
    #[inline]
    fn ensure_resident(&mut self, key: &[u8], found: FoundKey) -> Result<(), Stop> {
        if found.is_spilled { self.unspill(key, found) } else { Ok(()) }
    }

    #[cold]
    fn unspill(&mut self, key: &[u8], found: FoundKey) -> Result<(), Stop> {
        self.last = None;
        let wanted = self.spilled_at(found);
        if !self.reads_in_place && !self.has_changes() {
            self.rare().missing.push(wanted);
            return Err(Stop::Spilled);
        }
        // The value is decoded from a copy of its record.
        self.ensure_room_to_read(2 * wanted.record_bytes)?;
        let image = if self.has_changes() && !self.is_undoable {
            fetch::read_or_stop(self.journal, &wanted)
        } else {
            let read = read_patiently(|| fetch::read(self.journal, &wanted, ReadMode::Wait)).ok().flatten();
            if read.is_none() && self.is_undoable {
                self.rare().has_met_damage = true;
            }
            read.ok_or(Stop::Unreadable)?
        };
        let partition = &mut self.parts[usize::from(found.part)].guard;
        partition.promote(found.db, key, wanted.version, image).expect("its record's checksums held");
        let rare = self.rare();
        rare.read_bytes += wanted.record_bytes;
        rare.read.push(wanted);
        Ok(())
    }

    fn spilled_at(&self, found: FoundKey) -> Spilled {
        Spilled::of(self.parts[usize::from(found.part)].guard.id(), found.db, &self.entry(found))
    }

    /// The values that stopped this transaction with [`Stop::Spilled`]. Fetch them and run the command again.
    pub fn take_spilled(&mut self) -> Vec<Spilled> {
        assert!(!self.has_changes(), "a command is run anew only if it changed nothing");
        self.rare.take().map_or_default(|rare| rare.missing)
    }

    /// The value at `key`, whatever its type. Leaves the access clock alone.
    ///
    /// # Errors
    /// `Spilled`. A returned value is never [`Stored::Spilled`].
    pub fn peek_value(&mut self, key: &[u8]) -> Result<Option<Stored<'_>>, Stop> {
        let Some(found) = self.peek(key) else { return Ok(None) };
        self.ensure_resident(key, found)?;
        let stored = self.entry(found).stored();
        assert!(!matches!(stored, Stored::Spilled), "the value was just made resident");
        Ok(Some(stored))
    }

    /// The image of the value at `key`, whatever its type: for COPY and RENAME.
    ///
    /// # Errors
    /// `Spilled`.
    pub fn image(&mut self, key: &[u8]) -> Result<Option<(Kind, Vec<u8>)>, Stop> {
        let Some(found) = self.peek(key) else { return Ok(None) };
        self.ensure_resident(key, found)?;
        let entry = self.entry(found);
        let mut image = Vec::new();
        values::pages::catch_unreadable(|| entry.stored().encode_image(&mut image))?;
        Ok(Some((entry.kind(), image)))
    }

    /// The stamp for the next effect. Clears the cached lookup, because the change may move entries.
    #[inline]
    fn stamp(&mut self, part: usize) -> Stamp {
        let access = if self.clock.frequency.is_some() { self.access_counted(part, None) } else { self.clock.fresh() };
        self.stamp_with(part, access)
    }

    /// As [`Tx::stamp`], for a change of `key` that may not have looked it up.
    #[inline]
    fn stamp_of(&mut self, part: usize, key: &[u8]) -> Stamp {
        let is_counted = self.clock.frequency.is_some();
        let access = if is_counted { self.access_counted(part, Some(key)) } else { self.clock.fresh() };
        self.stamp_with(part, access)
    }

    #[inline]
    fn stamp_with(&mut self, part: usize, access: u32) -> Stamp {
        self.last = None;
        if self.is_undoable {
            self.begin_undo(part);
        }
        let version = self.parts[part].guard.version().next();
        Stamp { version, time: self.expiry_cutoff, location: Location::PENDING, access }
    }

    /// The access clock of a changed key under LFU policies: a write counts as an access, and does not reset the
    /// counter.
    #[cold]
    fn access_counted(&self, part: usize, key: Option<&[u8]>) -> u32 {
        // If the key was looked up, that access is already counted.
        if let Some(found) = self.last.filter(|found| usize::from(found.part) == part) {
            return self.entry(found).access();
        }
        match key.and_then(|key| self.peek_resident(key)) {
            Some(found) => self.clock.touched(self.entry(found).access()),
            None => self.clock.fresh(),
        }
    }

    /// Encodes one effect and applies what was encoded.
    fn change(&mut self, key: &[u8], encode: impl FnOnce(&mut Vec<u8>, u8)) -> Applied {
        let part = self.part_of(key);
        let applied = self.change_silently(part, key, encode);
        self.signal(part, key);
        applied
    }

    /// As [`Tx::change`], without waking commands that are blocked on the key.
    #[inline]
    fn change_silently(&mut self, part: usize, key: &[u8], encode: impl FnOnce(&mut Vec<u8>, u8)) -> Applied {
        if self.interests.wants_events() {
            self.change_reporting(part, key, encode)
        } else {
            self.change_in(part, encode)
        }
    }

    fn change_in(&mut self, part: usize, encode: impl FnOnce(&mut Vec<u8>, u8)) -> Applied {
        let physical = self.parts[part].guard.physical(self.db);
        self.change_physical(part, physical, encode)
    }

    fn change_physical(&mut self, part: usize, db: u8, encode: impl FnOnce(&mut Vec<u8>, u8)) -> Applied {
        self.parts[part].attach_value();
        let start = self.parts[part].effects.len();
        let applied = self.change_unannotated(part, |out| encode(out, db));
        if self.interests.follows_annotations() {
            self.follow(part, db, start);
        }
        applied
    }

    /// As [`Tx::change_in`], but does not update annotations.
    fn change_unannotated(&mut self, part: usize, encode: impl FnOnce(&mut Vec<u8>)) -> Applied {
        let stamp = self.stamp(part);
        let part = &mut self.parts[part];
        part.begin_effect(self.spare);
        let Part { guard, effects, single_put, has_puts, .. } = part;
        let start = effects.len();
        encode(effects);
        *single_put = None;
        let decoded = Effect::decode(&mut Reader::new(&effects[start..]));
        let (db, effect) = decoded.as_ref().expect("an effect made here decodes");
        *has_puts |= effect.is_put();
        if guard.db(*db).has_cold_keys()
            && effect.key().is_some_and(|key| guard.load(*db, key, ReadMode::Wait).is_err())
        {
            self.rare.get_or_insert_default().has_failed_lookup = true;
            return Applied::default();
        }
        if let Some(memory) = self.undo_memory
            && guard.large_undo_bytes(*db, effect).is_some_and(|bytes| !memory.has_room_for_undo(bytes, bytes))
        {
            self.rare.get_or_insert_default().has_skipped_change = true;
            return Applied::default();
        }
        guard.apply(*db, effect, &stamp).expect("an effect made here applies")
    }

    /// Applies a sequence of encoded effects, without notifications.
    fn change_encoded(&mut self, part: usize, body: &[u8]) {
        if body.is_empty() {
            return;
        }
        let stamp = self.stamp(part);
        let part = &mut self.parts[part];
        let mut reader = Reader::new(body);
        while !reader.is_empty() {
            part.begin_effect(self.spare);
            let (db, effect) = Effect::decode(&mut reader).expect("an effect made here decodes");
            part.has_puts |= effect.is_put();
            part.guard.apply(db, &effect, &stamp).expect("an effect made here applies");
        }
        part.effects.extend_from_slice(body);
        part.single_put = None;
    }

    /// Deletes `key`. Returns whether it existed.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        self.peek(key).is_some() && self.change(key, |out, db| effect::put_delete(out, db, key)).removed > 0
    }

    /// Sets the expiry of `key`. Returns whether the key exists.
    pub fn expire(&mut self, key: &[u8], expires: Option<TimeMs>) -> bool {
        self.peek(key).is_some() && self.change(key, |out, db| effect::put_expire(out, db, key, expires)).added > 0
    }

    /// Sets the revision of `key`, which must not be 0. Returns whether the key exists.
    pub fn revise(&mut self, key: &[u8], revision: u32) -> bool {
        debug_assert_ne!(revision, 0, "the first revision is 1");
        self.peek(key).is_some() && self.change(key, |out, db| effect::put_revise(out, db, key, revision)).added > 0
    }

    /// Checks the type of `key` and reads its value if it is spilled. Returns whether the key exists.
    fn ensure_kind(&mut self, key: &[u8], kind: Kind) -> Result<bool, Stop> {
        let Some(found) = self.find_again(key) else { return Ok(false) };
        if found.kind != kind {
            return Err(Stop::WrongType);
        }
        self.ensure_resident(key, found)?;
        Ok(true)
    }

    /// The value at `key`, for a type that is always boxed.
    fn boxed_of_kind(&mut self, key: &[u8], kind: Kind) -> Result<Option<&Value>, Stop> {
        let Some(found) = self.find_again(key) else { return Ok(None) };
        if found.kind != kind {
            return Err(Stop::WrongType);
        }
        self.ensure_resident(key, found)?;
        let Stored::Boxed(value) = self.entry(found).stored() else { unreachable!("only strings are inline") };
        Ok(Some(value))
    }

    /// Replaces the value at `key` with the value that `image` encodes.
    pub fn put_image(&mut self, key: &[u8], kind: Kind, image: &[u8], expires: Option<TimeMs>) {
        self.change(key, |out, db| effect::put_image(out, db, key, kind, expires, image));
    }

    /// Exchanges two databases that clients can SELECT. Every partition must be locked.
    pub fn swap_dbs(&mut self, one: DbId, other: DbId) {
        self.ensure_all();
        for part in 0..self.parts.len() {
            self.change_in(part, |out, _| effect::put_swap(out, one.0, other.0));
            self.signal_all(part, one);
            self.signal_all(part, other);
        }
    }

    /// Evicts a key of a physical database, unless it or its annotation cannot be read.
    pub fn delete_physical(&mut self, db: u8, key: &[u8]) {
        let part = self.part_of(key);
        let partition = &mut self.parts[part].guard;
        if [db, annotations_db(db)].into_iter().any(|db| partition.load(db, key, ReadMode::Wait).is_err()) {
            return;
        }
        self.change_physical(part, db, |out, db| effect::put_delete(out, db, key));
        if self.interests.wants(Event::Evicted) {
            self.report(Event::Evicted, "evicted", self.parts[part].guard.logical(db), key);
        }
        self.signal_gone(part, db, key);
    }

    /// The partition of the libraries and the catalog.
    pub(crate) fn library_partition(&self) -> &Partition {
        &self.parts[self.position_of(LIBRARY_PARTITION).expect("the caller has locked it")].guard
    }

    /// Changes libraries or the catalog, without notifications.
    pub(crate) fn change_library(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let part = self.position_of(LIBRARY_PARTITION).expect("who changes libraries has locked them");
        self.change_unannotated(part, encode);
    }

    fn ensure_all(&self) {
        assert_eq!(self.parts.len(), usize::from(self.keyspace.partition_count()), "this needs the whole keyspace");
    }

    /// Whether anything was changed.
    #[inline]
    pub fn has_changes(&self) -> bool {
        self.parts.changed().next().is_some()
    }

    #[cold]
    fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }
}
