//! Checks one command against the space that is left on the disk ([`keyspace::tx::reserve`]), before it changes anything.
//!
//! Deliberately not here: transactions and scripts, which are judged by their record (`abort.rs`).

use crate::context::spec::Spec;
use crate::context::users::quotas::only_deletes;
use crate::runner::staging::large_body;
use crate::types::attributes::Flags;
use crate::types::error::Error;
use journal::Journal;
use keyspace::Shortage;
use keyspace::tx::reserve::{Claim, RECORD_FRAME_BYTES};
use wire::args::Args;

/// The journal is asked for room for a record of this size, even if the disk is not known to be full.
pub(crate) const LARGE_BYTES: usize = 16 << 10;

/// The commands and subcommands that write only if they remove data, beside those of [`only_deletes`].
const REMOVALS: &str = "ack blmpop blpop brpop bypass bzmpop bzpopmax bzpopmin cut delconfig delconsumer delete delversion destroy \
                        flush ft.drop ft.dropindex getdel hgetdel json.arrpop json.arrtrim json.clear lmpop lpop migrate purge rpop spop undeclare \
                        zmpop zpopmax zpopmin";

/// The right of a command that writes to the reserve of a full disk.
///
/// The second half of the reserve is only for commands that remove data. Any other one could be repeated until it is used up, and
/// would free nothing.
#[cold]
pub(crate) fn claim_of(spec: &Spec) -> Claim {
    match spec.name {
        _ if spec.flags.has(Flags::DENYOOM) => Claim::Growth,
        "flushall" | "flushdb" => Claim::Flush,
        name if only_deletes(spec) || REMOVALS.split(' ').any(|removal| removal == name) => Claim::Deletion,
        _ => Claim::Batch,
    }
}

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
pub(crate) fn ensure_change_fits(journal: &Journal, spec: &Spec, args: &Args<'_>) -> Result<(), Error> {
    claim_of(spec).refusal(journal, args_bytes(args)).map_or(Ok(()), |shortage| Err(shortage.into()))
}
