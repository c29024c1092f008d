//! Checks that the connection has memory for a command's work, before the command begins it.
//!
//! Deliberately not here: replies (`wire::reply_memory`), and results that are made of pages (`loadable.rs`).

use crate::error::{Error, Limit};
use crate::spec::{Flags, Group, Spec};
use budget::expect_work;
use keyspace::Tx;
use wire::args::Args;
use wire::reply::Reply;
use wire::reply_memory::ReplyMemory;

/// The error of a command for which `maxmemory-clients` leaves no room.
pub const NO_MEMORY: Error = Error::at(Limit::Memory, budget::NO_MEMORY);

/// Every process has memory for this much.
pub const UNCHECKED_BYTES_MAX: usize = 1 << 20;
/// About the time for one argument, or one element of a collection.
pub(crate) const ELEMENT_NS: usize = 300;

/// Checks a command with large arguments. A write copies them into its key and into the journal; only SET shares them.
#[cold]
pub(super) fn ensure_copies_fit(memory: &ReplyMemory, spec: &Spec, args: &Args<'_>) -> Result<(), Error> {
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
