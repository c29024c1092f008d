//! Checks one command against the space that is left on the disk ([`keyspace::tx::reserve`]), before it changes anything.
//!
//! Deliberately not here: transactions and scripts, which are judged by their record (`abort.rs`).

use crate::error::Error;
use crate::spec::{Flags, Spec};
use crate::staging::large_body;
use journal::Journal;
use keyspace::Shortage;
use keyspace::tx::reserve::{Claim, RECORD_FRAME_BYTES};
use wire::args::Args;

/// The journal is asked for room for a record of this size, even if the disk is not known to be full.
pub(crate) const LARGE_BYTES: usize = 16 << 10;

fn args_bytes(args: &Args<'_>) -> usize {
    args.iter().map(<[u8]>::len).sum()
}

/// Checks a command with large arguments. Otherwise a value that does not fit would be refused only after it is in memory.
#[cold]
pub(crate) fn ensure_growth_fits(journal: &Journal, spec: &Spec, args: &Args<'_>) -> Result<(), Error> {
    let staged_bytes = large_body(spec, args).map_or(0, <[u8]>::len);
    let bytes = u32::try_from(args_bytes(args) - staged_bytes + RECORD_FRAME_BYTES);
    let has_room = || bytes.is_ok_and(|bytes| journal.ensure_room(bytes).is_ok());
    if spec.flags.has(Flags::DENYOOM) && !has_room() { Err(Shortage::of_journal(journal).into()) } else { Ok(()) }
}

/// Checks a command that adds no data. Otherwise deletes would pile up in memory once the reserve is used up, and reads would
/// wait for writes that cannot happen.
#[cold]
pub(crate) fn ensure_deletion_fits(journal: &Journal, spec: &Spec, args: &Args<'_>) -> Result<(), Error> {
    let claim = if matches!(spec.name, "flushall" | "flushdb") { Claim::Flush } else { Claim::Deletion };
    claim.refusal(journal, args_bytes(args)).map_or(Ok(()), |shortage| Err(shortage.into()))
}
