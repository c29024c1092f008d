//! Checks that the connection and the process have memory for a command's work, before the command begins it.
//!
//! A handler that writes, and whose reply can have stored data, follows this order:
//!
//! ```text
//! draft_reply ─► write the reply ─► confirm_reply ─► change the keys
//! ```
//!
//! Deliberately not here: replies (`wire::reply_memory`), and results that are made of pages (`loadable.rs`).

use crate::context::call::Call;
use crate::context::spec::Spec;
use crate::types::attributes::{Flags, Group, Scope};
use crate::types::error::{Error, Limit};
use crate::types::mode::Mode;
use budget::expect_work;
use keyspace::Tx;
use wire::args::Args;
use wire::reply::Reply;
use wire::reply_memory::ReplyMemory;

pub use crate::types::error::{EXHAUSTED, NO_MEMORY};

/// An element of a new set or sorted set takes at least this much memory beside its text.
pub const MEMBER_BYTES: usize = 32;

/// Every process has memory for this much.
pub const UNCHECKED_BYTES_MAX: usize = 1 << 20;
/// A transaction copies an argument into its key, into the changes of its partition, and into the record.
const WRITTEN_COPY_COUNT: usize = 3;
/// About the time for one argument, or one element of a collection.
pub(crate) const ELEMENT_NS: usize = 300;

impl Call<'_> {
    /// Whether the process has memory for `bytes` that the handler is about to allocate.
    ///
    /// # Errors
    /// It has not.
    #[inline]
    pub fn ensure_memory(&self, bytes: usize) -> Result<(), Error> {
        if !self.mode.checks().process || budget::has_room(bytes) { Ok(()) } else { Err(EXHAUSTED) }
    }

    /// As [`Call::ensure_memory`], for copies of `count` elements of the value at `key`, each `copy_count` times. A paged value is
    /// left to [`Call::ensure_loadable`].
    pub fn ensure_copyable(&self, key: &[u8], count: usize, copy_count: usize) -> Result<(), Error> {
        let Some((all_count, bytes)) = self.tx.resident_size(key) else { return Ok(()) };
        let part = |bytes: usize| (bytes as u128 * count.min(all_count) as u128 / all_count.max(1) as u128) as usize;
        // The table of small elements is larger than they are, but only a walk shows that.
        self.ensure_memory(part(bytes) * copy_count)
            .or_else(|_| self.ensure_memory(part(self.tx.resident_text_bytes(key)) * copy_count))
    }

    /// As [`Call::ensure_memory`], for a list of the elements of the value at `key`, from which `count` are drawn.
    pub fn ensure_drawable(&self, key: &[u8], count: usize) -> Result<(), Error> {
        let listed_count = count.saturating_mul(crate::types::random::LISTED_RATIO_MAX);
        if listed_count <= UNCHECKED_BYTES_MAX / MEMBER_BYTES {
            return Ok(());
        }
        let all_count = self.tx.resident_size(key).map_or(0, |(count, _)| count);
        self.ensure_memory(listed_count.min(all_count) * MEMBER_BYTES)
    }

    /// Whether a script that has failed with `error` runs again after values have spilled. They cannot while it has all locks.
    #[cold]
    pub(crate) fn retries_with_room(&mut self, spec: &Spec, error: &Error) -> bool {
        let may_help = spec.scope == Scope::Script
            && error.limit() == Some(Limit::Memory)
            && self.tx.has_locked_all()
            && budget::can_make_room();
        let is_safe = !self.tx.has_changes() && self.observer.allows_second_attempt();
        may_help && is_safe && !self.state().is_unrepeatable && !std::mem::replace(&mut self.state().needs_room, true)
    }

    /// Whether the command may be refused for the memory of the process.
    pub fn checks_process_memory(&self) -> bool {
        self.mode.checks().process
    }

    /// Whether a write may do less than it was asked to for lack of memory. It may not if another attempt must have the same result.
    pub fn may_do_less(&self) -> bool {
        self.mode == Mode::Client && self.state.as_ref().is_none_or(|state| state.choices.is_none())
    }

    /// Lets the reply of a write be refused if it would exhaust the process. [`Call::confirm_reply`] must precede the next change.
    #[inline]
    pub fn draft_reply(&mut self) {
        if self.mode.checks().process {
            self.reply.begin_draft();
        }
    }

    /// Whether the reply since [`Call::draft_reply`] is complete.
    ///
    /// # Errors
    /// It is not, so the handler must not change anything.
    #[inline]
    pub fn confirm_reply(&mut self) -> Result<(), Error> {
        if !self.is_undoable() {
            self.reply.end_draft();
        }
        if self.reply.is_refused() { Err(EXHAUSTED) } else { Ok(()) }
    }
}

/// Checks a command with large arguments. A write copies them into its key and into the journal; only SET shares them.
#[cold]
pub(crate) fn ensure_copies_fit(memory: &ReplyMemory, spec: &Spec, args: &Args<'_>) -> Result<(), Error> {
    let bytes: usize = args.iter().map(<[u8]>::len).sum();
    let is_shared = spec.group == Group::String && matches!(spec.name, "set" | "setex" | "psetex" | "setnx");
    if UNCHECKED_BYTES_MAX < bytes
        && spec.flags.has(Flags::DENYOOM)
        && !is_shared
        && !memory.reservation().resize(2 * bytes)
    {
        return Err(NO_MEMORY);
    }
    expect_work(args.count() * ELEMENT_NS + if is_shared { bytes / 4 } else { bytes * 4 }, 1);
    Ok(())
}

/// Spills values for a transaction whose writes have `queued_bytes` of arguments. Call it before taking the locks, because the values of a
/// locked partition cannot spill.
///
/// It refuses nothing. The transaction measures what it really takes while it runs.
pub(crate) fn spill_for_writes(queued_bytes: usize) {
    let bytes = queued_bytes.saturating_mul(WRITTEN_COPY_COUNT);
    if budget::UNMEASURED_BYTES_MAX < bytes && budget::can_make_room() {
        drop(budget::Promise::ask_now(bytes));
    }
}

/// Checks a computation on `count` elements that takes `element_bytes` for each.
#[inline]
pub fn ensure_elements_fit(reply: &Reply<'_>, count: usize, element_bytes: usize) -> Result<(), Error> {
    let bytes = count.saturating_mul(element_bytes);
    if UNCHECKED_BYTES_MAX < bytes && !reply.has_room(bytes) {
        return Err(NO_MEMORY);
    }
    expect_work(count, ELEMENT_NS);
    Ok(())
}

/// Checks a write at `offset` of a string, which fills the gap before it with zeros.
#[inline]
pub fn ensure_gap_fits(reply: &Reply<'_>, tx: &mut Tx<'_>, key: &[u8], offset: usize) -> Result<(), Error> {
    if offset <= UNCHECKED_BYTES_MAX || tx.is_paged(key) {
        return Ok(());
    }
    let bytes = offset.saturating_sub(tx.string_length(key)?.unwrap_or(0));
    ensure_elements_fit(reply, bytes >> 8, 1 << 8)
}
