//! Runs a handler whose keys may be cold, or whose values may be in pages: reads those that its row names, and fails it at damage
//! (ADR 0066).
//!
//! Pages leave memory while a handler runs. What it makes of them does not, so a result that must be held whole is checked here. That
//! is the record of a write, or the work for a reply. Replies themselves have their own limit (`wire::reply_memory`).

use crate::context::call::{Call, Flow};
use crate::context::elements::{self, Elements};
use crate::context::host::Host;
use crate::context::observer::Origin;
use crate::context::spec::Spec;
use crate::runner::room::{ELEMENT_NS, UNCHECKED_BYTES_MAX};
use crate::types::attributes::{Flags, Group, Scope};
use crate::types::error::{EXHAUSTED, Error};
use budget::Growth;
use values::pages::catch_unreadable;

/// A result is held as elements, as an image or an effect, in the record, and in the reply or the new value.
const COPY_COUNT: u64 = 4;
/// Pages can be evicted as fast as they are read. After this many attempts, a command reads the rest under its locks.
const READ_AHEAD_ATTEMPTS_MAX: u8 = 16;
/// A write with at most this many arguments names too few pages to exhaust the memory.
const FEW_ARGS_MAX: usize = 64;
/// The keys of a command with more may leave memory again before its handler looks them up.
pub const KEPT_KEYS_MAX: usize = 64;

/// The methods for strings read their own pages, and so do the commands of a transaction or a script.
#[inline(always)]
fn reads_own_pages(spec: &Spec) -> bool {
    spec.group == Group::String || spec.flags.has(Flags::RUNS_OTHERS)
}

/// How sets are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetOperation {
    /// The members of any set.
    Union,
    /// The members of all sets.
    Inter,
    /// The members that only the first set has.
    Diff,
}

impl<'c> Call<'c> {
    /// The limit for a result. It can be used while a value is borrowed.
    #[inline]
    pub fn result_limit(&self) -> ResultLimit<'c> {
        let host = (self.mode.checks().memory && self.tx.has_pages()).then_some(self.host);
        ResultLimit {
            host,
            checked_bytes: UNCHECKED_BYTES_MAX,
            growth: self.mode.checks().process.then(Growth::default),
        }
    }

    /// Calls the handler, once the keys and the pages that its row names are read.
    #[inline(always)]
    pub(crate) fn handle(&mut self, spec: &Spec, origin: Origin) -> Result<Flow, Error> {
        if self.tx.keyspace().has_cold_keys() {
            return self.handle_cold(spec, origin);
        }
        if reads_own_pages(spec) || !self.tx.has_pages() {
            return (spec.handler)(self);
        }
        self.handle_paged(spec, origin)
    }

    #[inline(never)]
    fn handle_cold(&mut self, spec: &Spec, origin: Origin) -> Result<Flow, Error> {
        let may_read_late = origin != Origin::Client || spec.flags.has(Flags::BLIND);
        self.tx.expect_changes(spec.flags.has(Flags::WRITE) && may_read_late);
        if spec.scope == Scope::Keys {
            self.load_keys(spec, origin)?;
        }
        let outcome = if reads_own_pages(spec) { (spec.handler)(self) } else { self.handle_paged(spec, origin) };
        // Only writers are throttled, and readers can load keys faster than the node evicts them.
        if spec.flags.has(Flags::READONLY) && self.tx.is_short_of_memory() && matches!(outcome, Ok(Flow::Done)) {
            self.tx.evict_loaded_keys();
        }
        if !self.is_undoable() && !self.tx.has_changes() && self.tx.take_damage() {
            Err(Error::Unreadable)
        } else {
            outcome
        }
    }

    /// Loads the keys that the row names. A client's own command stops once for those that are not in the page cache.
    fn load_keys(&mut self, spec: &Spec, origin: Origin) -> Result<(), Error> {
        let has_stopped = self.state.as_ref().is_some_and(|state| state.is_fetched);
        let (may_stop, tx) = (origin == Origin::Client && !has_stopped && !self.has_waited(), &mut self.tx);
        let (mut loaded, mut key_count) = (Ok(()), 0);
        spec.keys.each_name(&self.args, |_| key_count += 1);
        if may_stop {
            spec.keys.each_name(&self.args, |key| tx.load_ahead(key));
        }
        if 0 < tx.missing_count() {
            self.state().is_fetched = true;
            return Err(Error::Spilled);
        }
        // EXISTS and TOUCH would read most of so many keys twice. They change nothing, so they can fail halfway.
        if KEPT_KEYS_MAX < key_count && spec.flags.has(Flags::READONLY) && spec.flags.has(Flags::BLIND) {
            return Ok(());
        }
        spec.keys.each_name(&self.args, |key| {
            if KEPT_KEYS_MAX < key_count {
                tx.make_room();
            }
            loaded = loaded.and_then(|()| tx.load_key(key));
        });
        Ok(loaded?)
    }

    #[cold]
    fn handle_paged(&mut self, spec: &Spec, origin: Origin) -> Result<Flow, Error> {
        let _scope = budget::ClaimScope::begin(spec.flags.has(Flags::READONLY));
        if spec.flags.has(Flags::WRITE) && FEW_ARGS_MAX < self.args.count() {
            self.make_room_for_changed_pages(spec);
        }
        if origin == Origin::Client && spec.elements != Elements::Unknown {
            self.await_pages(spec)?;
        }
        if !spec.flags.has(Flags::WRITE) || self.is_undoable() {
            return catch_unreadable(|| (spec.handler)(self))?;
        }
        let savepoint = self.needs_savepoint(spec)?.then(|| self.tx.savepoint());
        let changed_bytes = self.tx.changed_bytes();
        let outcome = catch_unreadable(|| (spec.handler)(self)).ok();
        let outcome = outcome.filter(|outcome| !self.tx.take_damage() && !matches!(outcome, Err(Error::Unreadable)));
        match &savepoint {
            Some(savepoint) if outcome.is_none() => self.tx.roll_back(savepoint),
            None if outcome.is_none() && changed_bytes != self.tx.changed_bytes() => self.tx.stop_for_damage(),
            _ => {}
        }
        if savepoint.is_some() {
            self.tx.release_savepoints();
        }
        outcome.unwrap_or(Err(Error::Unreadable))
    }

    /// A savepoint keeps the resident pages that a write changes, beside the changed ones. If both may not fit, few pages stay resident.
    fn make_room_for_changed_pages(&mut self, spec: &Spec) {
        let (tx, count, mut named_bytes) = (&self.tx, self.args.count(), 0);
        spec.keys.each_name(&self.args, |key| {
            let bytes = tx.paged_bytes(key, count) + count * values::pages::PAGE_BYTES_MAX as usize;
            named_bytes += bytes.min(tx.paged_bytes(key, usize::MAX));
        });
        let added_bytes = named_bytes.min(tx.keyspace().headroom.bytes());
        if !budget::has_room(added_bytes + named_bytes.min(tx.page_bytes() + added_bytes)) {
            self.tx.give_up_pages();
        }
    }

    /// Stops the command until the pages that its row names are read.
    fn await_pages(&mut self, spec: &Spec) -> Result<(), Error> {
        let attempt = self.state.as_mut().map_or(0, |state| std::mem::take(&mut state.read_ahead_count));
        // A command that has waited starts afresh each time, so it could not count its attempts.
        if attempt < READ_AHEAD_ATTEMPTS_MAX && !self.has_waited() {
            elements::read_ahead(&mut self.tx, spec, &self.args);
        }
        if self.tx.missing_count() == 0 {
            return Ok(());
        }
        self.state().read_ahead_count = attempt + 1;
        Err(Error::Spilled)
    }

    /// Whether a write may meet a damaged page after its first change. A write of one element cannot, because this reads its page.
    /// With more, a page can be evicted before its turn. A savepoint copies a part of the directory.
    fn needs_savepoint(&self, spec: &Spec) -> Result<bool, Error> {
        let (tx, mut is_paged, mut has_deadlines) = (&self.tx, false, false);
        spec.keys.each_name(&self.args, |key| {
            is_paged |= tx.is_paged(key);
            has_deadlines |= tx.has_paged_deadlines(key);
        });
        // SORT, MOVE, HUSTDB and annotations use keys that are not named, or are in another database.
        let reaches_further =
            spec.flags.has(Flags::MOVABLEKEYS) || (spec.group == Group::Generic && !spec.flags.has(Flags::BLIND));
        // FLUSHDB, and the commands on jobs, blobs and indexes, look up further keys, which may be cold.
        let finds_keys = matches!(spec.group, Group::Server | Group::Queue | Group::Blob | Group::Search)
            && tx.keyspace().has_cold_keys();
        if has_deadlines || reaches_further || finds_keys || tx.keyspace().interests().follows_annotations() {
            return Ok(true);
        }
        // A removal can empty a page, after which the next element belongs to a neighbour. A new score removes the old one.
        let is_simple = matches!(spec.group, Group::Hash | Group::Set | Group::List | Group::Stream | Group::Bloom);
        if !is_paged || !is_simple || !elements::are_all_named(spec, &self.args) {
            return Ok(is_paged && !spec.flags.has(Flags::BLIND));
        }
        let (mut read, mut count) = (Ok(()), 0);
        elements::each_reach(spec, &self.args, |key, reach| {
            read = read.and_then(|()| tx.read_pages(key, reach));
            count += 1;
        });
        Ok(read.map(|()| 1 < count)?)
    }

    /// Whether the command may hold `count` elements of the value at `key`.
    ///
    /// # Errors
    /// It may not; the text says why.
    pub fn ensure_loadable(&self, key: &[u8], count: usize) -> Result<(), Error> {
        if self.tx.has_pages() { self.result_limit().ensure(self.tx.paged_bytes(key, count)) } else { Ok(()) }
    }

    /// Whether the command may hold `bytes` of spilled values.
    ///
    /// # Errors
    /// It may not; the text says why.
    pub fn ensure_holdable(&self, bytes: usize) -> Result<(), Error> {
        let host = self.mode.checks().memory.then_some(self.host);
        ResultLimit { host, ..self.result_limit() }.ensure(bytes)
    }

    /// Announces the work of combining the sets or sorted sets at `keys`.
    pub fn expect_combination<'k>(&self, keys: impl Iterator<Item = &'k [u8]> + Clone, operation: SetOperation) {
        let mut counts = keys.clone().map(|key| self.tx.member_count(key));
        let count = match operation {
            SetOperation::Union => counts.max(),
            SetOperation::Inter => counts.min(),
            SetOperation::Diff => counts.next(),
        };
        budget::expect_work(count.unwrap_or(0), keys.count() * ELEMENT_NS);
    }
}

/// Checks the size of a result, also while it grows.
#[derive(Clone, Copy)]
pub struct ResultLimit<'h> {
    /// `None` if there is no limit for paged elements.
    host: Option<&'h dyn Host>,
    checked_bytes: usize,
    /// `None` if the memory of the process is not checked.
    growth: Option<Growth>,
}

impl ResultLimit<'_> {
    /// See [`Call::ensure_memory`].
    #[inline]
    pub fn ensure_memory(&self, bytes: usize) -> Result<(), Error> {
        if self.growth.is_none() || budget::has_room(bytes) { Ok(()) } else { Err(EXHAUSTED) }
    }

    /// As [`Call::ensure_memory`], for something that grows to `bytes` in all.
    #[inline]
    pub fn ensure_growth(&mut self, bytes: usize) -> Result<(), Error> {
        if self.growth.as_mut().is_none_or(|growth| growth.allows(bytes)) { Ok(()) } else { Err(EXHAUSTED) }
    }

    /// Whether the command may hold a result of `bytes`. If it has paged elements and exceeds the spare memory, other values spill.
    ///
    /// # Errors
    /// It may not; the text says why.
    #[inline]
    pub fn ensure(&mut self, bytes: usize) -> Result<(), Error> {
        self.ensure_growth(bytes)?;
        let Some(host) = self.host.filter(|_| self.checked_bytes < bytes) else { return Ok(()) };
        let held_bytes = bytes as u64 * COPY_COUNT;
        if host.spare_memory_bytes() < held_bytes && !budget::claim_pages(held_bytes as usize) {
            return Err(EXHAUSTED);
        }
        self.checked_bytes = bytes + UNCHECKED_BYTES_MAX / 4;
        Ok(())
    }
}
