//! A transaction: how a command, a MULTI or a script reads and changes keys. There is no other way to change them.
//!
//! ```text
//! begin: partitions locked ─► read … change (effect encoded, then applied) … ─► commit: one journal record ─► unlock
//! ```
//!
//! Each change is encoded as an effect, and `Partition::apply` gets what was encoded, as in a replay. (SET takes a
//! shortcut, see `partition.rs`.) There is no rollback: a command checks first and changes last. What it changed before
//! it failed stays, as in Redis.
//!
//! If a value is spilled and the command has changed nothing yet, the transaction stops with [`Stop::Spilled`]. The
//! caller then fetches the value without holding a lock, and runs the command again. After a change, and in a
//! transaction of several commands (`several.rs`), the value is read at once, under the locks.
//!
//! | file | what it holds |
//! |---|---|
//! | `string`, `hash`, `list` … | reading and changing values of one type |
//! | `commit` | from the changes to one record of the journal |
//! | `flush`, `amqp` | emptying a database; the AMQP topology, which stays |
//! | `shared_bodies` | bodies that several jobs share, and their reference counts |
//! | `share` | the part of the keys that a shard serves |
//! | `several` | what MULTI and scripts need beyond one command |
//! | `waiting`, `events`, `annotations`, `expired` | what follows from changes |
//!
//! Deliberately not here: which partitions to lock, replies, waiting.
//!
//! Invariants: a transaction reads and changes only partitions that it locked; all its changes in one partition have
//! one version; `commit` journals all that was applied, in one record.

mod amqp;
mod annotations;
mod commit;
mod events;
mod expired;
mod flush;
mod hash;
mod list;
mod names;
mod parts;
mod queue;
mod set;
mod several;
mod share;
mod shared_bodies;
mod sorted_set;
mod stream;
mod string;
mod waiting;

pub use names::Walk;
pub use queue::Bodies;
pub use several::KeyState;
pub use shared_bodies::has_shared_bodies;
pub use string::ReplyString;

use self::parts::{Part, Parts};
use crate::access::AccessClock;
use crate::databases::LIBRARY_PARTITION;
use crate::effect;
use crate::effect::Effect;
use crate::entry::{EntryRef, Home, Stored};
use crate::events::{Event, Interests, Notice};
use crate::fetch::{self, Spilled};
use crate::hasher::hash_bytes;
use crate::keyspace::Keyspace;
use crate::partition::{Applied, Partition, Stamp, has_expired};
use crate::table::Place;
use crate::value::Kind;
use crate::waiting::Ready;
use base::number::format_i64;
use base::{DbId, PartitionId, Reader, TimeMs, Version};
use journal::{Journal, Position, ReadMode};
use parking_lot::MutexGuard;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Why a value cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The key holds another type.
    WrongType,
    /// The value is spilled. Fetch it and run the command again; see [`Tx::into_spilled`].
    Spilled,
    /// The value is spilled and cannot be read back. Nothing was changed.
    Unreadable,
}

/// Where a key is. Valid until the next change.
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

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The journal's position after everything that the reply reveals: the transaction's own batch, or an earlier one
    /// that it read.
    pub revealed: Position,
    /// Whether it wrote a batch.
    pub wrote: bool,
    /// The version of the last locked partition. If the transaction wrote there, that is the version of its batch.
    pub version: Version,
    /// How many keys were found.
    pub lookups: Lookups,
    /// Changed keys for which commands are blocked. The caller must serve their queues.
    pub ready: Vec<Ready>,
}

/// How many lookups of keys found one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lookups {
    /// The key existed.
    pub hits: u64,
    /// It did not.
    pub misses: u64,
}

/// See the module's text.
pub struct Tx<'a> {
    keyspace: &'a Keyspace,
    journal: &'a Journal,
    parts: Parts<'a>,
    db: DbId,
    now: TimeMs,
    /// What expires then or earlier is absent. This is `now`, unless [`Tx::see_expired`] was called.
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
    /// The key found last, until something changes: a command looks up its key and then changes it.
    last: Option<FoundKey>,
    /// What the listener wants to be called for.
    interests: Interests,
    /// Whether the lookup of an absent key is an event.
    reports_misses: bool,
    /// Whether a database was flushed, which is reported even if it was empty.
    flushes: bool,
    /// The connection it works for; 0 is the node itself.
    origin: u64,
    /// How many jobs it has added to queues.
    job_count: u64,
    /// How many bodies of small blobs it has stored.
    body_count: u64,
    /// What only few transactions need.
    rare: Option<Box<Rare>>,
}

/// What only few transactions need. It is apart, so that others neither create nor check it.
#[derive(Default)]
struct Rare {
    /// Values to be fetched.
    missing: Vec<Spilled>,
    /// Events and messages for the listener.
    notices: Vec<Notice>,
    /// Changed keys for which commands are blocked.
    ready: Vec<Ready>,
    /// The buffer with the command's large arguments, to be shared; see [`Tx::lend`].
    source: Option<Arc<Vec<u8>>>,
    /// How many shared bodies it has stored.
    shared_body_count: u64,
}

/// Earlier than any expiry time.
const BEGINNING: TimeMs = TimeMs(0);

/// Where a command may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// On the node that leads, or is alone.
    Leader,
    /// On any member: it only reads, and its client accepts what this node has applied so far.
    AnyNode,
}

/// Why a transaction did not begin. Nothing happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BeginError {
    /// It would have to wait for a slow script.
    Busy,
    /// Another node leads, or none.
    NotLeader,
}

/// How a transaction begins.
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

impl<'a> Tx<'a> {
    /// Locks the partitions `ids`, which must ascend without repetition, and begins. `spare` is a buffer that
    /// transactions reuse one after the other.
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
        let parts = Self::lock(ids, |id| Ok(keyspace.lock(id))).expect("a lock is taken sooner or later");
        Self::over(parts, keyspace, journal, begin, spare)
    }

    /// As [`Tx::begin`] for commands of clients: not where it would have to wait for a slow script, and not on a node where
    /// the command may not run.
    #[inline(always)]
    pub fn begin_command(
        keyspace: &'a Keyspace,
        journal: &'a Journal,
        ids: &[PartitionId],
        needs: impl Fn() -> Needs,
        begin: Begin,
        spare: &'a mut Vec<u8>,
    ) -> Result<Tx<'a>, BeginError> {
        let lock = |id| {
            let guard = keyspace.lock_or_give_up(id).ok_or(BeginError::Busy)?;
            if guard.is_closed && needs() == Needs::Leader { Err(BeginError::NotLeader) } else { Ok(guard) }
        };
        let parts = Self::lock(ids, lock)?;
        Ok(Self::over(parts, keyspace, journal, begin, spare))
    }

    #[inline(always)]
    fn lock(
        ids: &[PartitionId],
        lock: impl Fn(PartitionId) -> Result<MutexGuard<'a, Partition>, BeginError>,
    ) -> Result<Parts<'a>, BeginError> {
        debug_assert!(ids.is_sorted_by(|a, b| a < b), "partitions are locked in ascending order");
        if let [id] = ids {
            return Ok(Parts::One(Part::new(lock(*id)?)));
        }
        let parts: Result<Vec<Part<'a>>, BeginError> = ids.iter().map(|id| lock(*id).map(Part::new)).collect();
        parts.map(Parts::Several)
    }

    #[inline(always)]
    fn over(
        parts: Parts<'a>,
        keyspace: &'a Keyspace,
        journal: &'a Journal,
        begin: Begin,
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
            interests: keyspace.interests(),
            reports_misses: false,
            flushes: false,
            origin: 0,
            job_count: 0,
            body_count: 0,
            rare: None,
        }
    }

    /// The time that all its commands see.
    pub fn now(&self) -> TimeMs {
        self.now
    }

    /// What expires then or earlier is absent.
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

    /// Calls `look` for every partition in turn. Partitions that are not locked are locked for this call only. Stops
    /// when `look` breaks.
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
        self.position_of(self.keyspace.partition_of(key)).expect("a command touches only keys it named")
    }

    /// Finds `key`, unless it is absent or has expired. Leaves its access clock alone.
    #[inline]
    pub fn peek(&self, key: &[u8]) -> Option<FoundKey> {
        let part = self.part_of(key);
        self.peek_in(part, key).map(|(found, _)| found)
    }

    /// As [`Tx::peek`], with the entry.
    #[inline(always)]
    fn peek_in(&self, part: usize, key: &[u8]) -> Option<(FoundKey, EntryRef<'_>)> {
        self.peek_at(part, self.parts[part].guard.physical(self.db), key)
    }

    /// As [`Tx::peek_in`], in a physical database.
    #[inline(always)]
    fn peek_at(&self, part: usize, db: u8, key: &[u8]) -> Option<(FoundKey, EntryRef<'_>)> {
        let (place, entry) = self.parts[part].guard.index(db).find_entry(hash_bytes(key), key)?;
        if has_expired(entry.expires(), self.expiry_cutoff) {
            return None;
        }
        let (kind, is_spilled) = (entry.kind(), matches!(entry.stored(), Stored::Spilled));
        Some((FoundKey { part: part as u16, db, place, kind, is_spilled }, entry))
    }

    /// Finds `key`, unless it is absent or has expired. Updates its access clock.
    #[inline]
    pub fn find(&mut self, key: &[u8]) -> Option<FoundKey> {
        let Some((found, entry)) = self.peek_in(self.part_of(key), key) else {
            self.lookups.misses += 1;
            if self.reports_misses {
                self.report(Event::Miss, "keymiss", self.db, key);
            }
            return None;
        };
        let access = entry.access();
        self.lookups.hits += 1;
        if !self.no_touch {
            self.touch_from(found, access);
        }
        self.last = Some(found);
        Some(found)
    }

    /// As [`Tx::find`], for a key that the same command has most likely found before. Its use is noted already.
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
        self.touch_from(found, self.entry(found).access());
    }

    #[inline]
    fn touch_from(&mut self, found: FoundKey, access: u32) {
        let touched = self.clock.touched(access);
        if touched != access {
            self.parts[usize::from(found.part)].guard.touch(found.db, found.place, touched);
        }
    }

    /// Sets a key's access clock (RESTORE … IDLETIME, FREQ).
    pub fn set_access(&mut self, found: FoundKey, access: u32) {
        self.parts[usize::from(found.part)].guard.touch(found.db, found.place, access);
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
        let wanted = self.spilled_at(key, found);
        if !self.reads_in_place && !self.has_changes() {
            self.rare().missing.push(wanted);
            return Err(Stop::Spilled);
        }
        let image = if self.has_changes() {
            fetch::read_or_stop(self.journal, &wanted)
        } else {
            let read = fetch::read(self.journal, &wanted, ReadMode::Wait);
            read.ok().flatten().ok_or(Stop::Unreadable)?
        };
        let partition = &mut self.parts[usize::from(found.part)].guard;
        partition.promote(found.db, key, wanted.version, image).expect("its record's checksums held");
        Ok(())
    }

    fn spilled_at(&self, key: &[u8], found: FoundKey) -> Spilled {
        let entry = self.entry(found);
        let partition = self.parts[usize::from(found.part)].guard.id();
        let (version, position) = (entry.version(), Position::unpack(entry.home().0));
        Spilled { partition, db: found.db, key: key.to_vec(), version, position }
    }

    /// The values that stopped this transaction with [`Stop::Spilled`]. Fetch them and run the command again.
    pub fn into_spilled(mut self) -> Vec<Spilled> {
        assert!(
            self.parts.iter().all(|part| part.effect_count == 0),
            "a command is run anew only if it changed nothing"
        );
        self.rare.take().map(|rare| rare.missing).unwrap_or_default()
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
        match entry.stored() {
            Stored::Inline(bytes) => image.extend_from_slice(bytes),
            Stored::Int(number) => image.extend_from_slice(format_i64(number).as_bytes()),
            Stored::Boxed(value) => value.encode_image(&mut image),
            Stored::Spilled => unreachable!("the value was just made resident"),
        }
        Ok(Some((entry.kind(), image)))
    }

    /// The stamp of the next effect. Forgets where keys were found, because the change may move them.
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
        let version = self.parts[part].guard.version().next();
        Stamp { version, time: self.expiry_cutoff, home: Home::PENDING, access }
    }

    /// The access clock of a changed key under LFU policies: a write is a use, and does not begin the count anew.
    #[cold]
    fn access_counted(&self, part: usize, key: Option<&[u8]>) -> u32 {
        // The use of a key that was looked up is counted already.
        if let Some(found) = self.last.filter(|found| usize::from(found.part) == part) {
            return self.entry(found).access();
        }
        match key.and_then(|key| self.peek(key)) {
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

    /// As [`Tx::change`], without serving commands that are blocked for the key.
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
        self.parts[part].join_apart();
        let start = self.parts[part].effects.len();
        let applied = self.change_alone(part, |out| encode(out, db));
        if self.interests.follows_annotations() {
            self.follow(part, db, start);
        }
        applied
    }

    /// As [`Tx::change_in`], for changes that no annotation follows.
    fn change_alone(&mut self, part: usize, encode: impl FnOnce(&mut Vec<u8>)) -> Applied {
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
        guard.apply(*db, effect, &stamp).expect("an effect made here applies")
    }

    /// Applies effects that were encoded together, without telling anybody.
    fn change_encoded(&mut self, part: usize, body: &[u8]) {
        let stamp = self.stamp(part);
        let part = &mut self.parts[part];
        let mut reader = Reader::new(body);
        while !reader.is_empty() {
            part.begin_effect(self.spare);
            let (db, effect) = Effect::decode(&mut reader).expect("an effect made here decodes");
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

    /// Puts a value given by its image at `key`, whatever was there.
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

    /// Evicts a key of a physical database.
    pub fn delete_physical(&mut self, db: u8, key: &[u8]) {
        let part = self.part_of(key);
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

    /// Changes libraries or the catalog. Nothing is reported about that.
    pub(crate) fn change_library(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let part = self.position_of(LIBRARY_PARTITION).expect("who changes libraries has locked them");
        self.change_alone(part, encode);
    }

    fn ensure_all(&self) {
        assert_eq!(self.parts.len(), usize::from(self.keyspace.partition_count()), "this needs the whole keyspace");
    }

    /// Whether anything was changed.
    #[inline]
    pub fn has_changes(&self) -> bool {
        self.parts.iter().any(|part| part.effect_count > 0)
    }

    #[cold]
    fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }
}
