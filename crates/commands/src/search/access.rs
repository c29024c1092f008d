//! Finds an index for a command, and has it brought up to date.
//!
//! ```text
//! all locks ─ much work? ─► no locks: one partition at a time ─► all locks ─► reply
//! ```
//! A command of a transaction or a script cannot give up its locks, and does all work under them.

use engine::touches::KeyUse;
use engine::{Call, Error, Limit, refuse};
use keyspace::tx::search::Readiness;
use search::Definition;
use std::sync::Arc;

/// The microseconds of indexing under one lock, or under all of them.
pub(super) const STEP_WORK: usize = 500;
/// The same for a command that cannot give up its locks.
const LOCKED_WORK: usize = 100_000;
/// Tells the server that other connections should not wait for this thread.
pub(super) const LONG_WORK_NS: usize = 1_000_000;

/// The arguments from `first` on.
pub(super) fn arguments_from<'c>(call: &Call<'c>, first: usize) -> Vec<&'c [u8]> {
    call.args.iter().skip(first).collect()
}

pub(super) fn shown(name: &[u8]) -> impl std::fmt::Display {
    name[..name.len().min(64)].escape_ascii()
}

/// Clients look for different parts of this text.
pub(super) fn not_found(name: &[u8]) -> Error {
    refuse!("ERR Unknown index name: no such index '{}' (index not found)", shown(name))
}

pub(super) fn may_use(call: &Call<'_>, definition: &Definition, key_use: KeyUse) -> bool {
    definition.prefixes().all(|prefix| call.may_use_prefix(prefix, key_use))
}

/// An index reveals all its keys, so a user needs the permission for every key with its prefixes.
pub(super) fn ensure_permitted(call: &Call<'_>, definition: &Definition, key_use: KeyUse) -> Result<(), Error> {
    if may_use(call, definition, key_use) {
        return Ok(());
    }
    Err(refuse!(
        "NOPERM User does not have the required permissions for all keys of the index '{}'",
        shown(definition.name())
    ))
}

/// The index with this name or alias, if the user may read it. All partitions must be locked.
pub(super) fn find(call: &mut Call<'_>, name: &[u8]) -> Result<Option<Arc<Definition>>, Error> {
    let definition = call.tx.definition(name)?;
    definition.as_ref().map_or(Ok(()), |definition| ensure_permitted(call, definition, KeyUse::RO_ACCESS))?;
    Ok(definition)
}

/// When a command began, and how long it may take.
#[derive(Clone, Copy)]
pub(super) struct Deadline {
    pub started_us: i64,
    /// 0 is no limit.
    pub timeout_ms: u64,
}

impl Deadline {
    pub fn has_passed(self, host: &dyn engine::Host) -> bool {
        self.timeout_ms != 0 && self.timeout_ms < host.wall_us().abs_diff(self.started_us) / 1000
    }
}

/// Brings an index up to date. With all locks, returns false if the command should continue without them. Without locks, it works
/// until the index is current.
pub(super) fn catch_up(call: &mut Call<'_>, definition: &Arc<Definition>, deadline: Deadline) -> Result<bool, Error> {
    let name = || shown(definition.name());
    loop {
        match call.tx.index_parts(definition).catch_up(if call.may_wait { STEP_WORK } else { LOCKED_WORK })? {
            Readiness::Current => return Ok(true),
            Readiness::Discarded => {
                return Err(refuse!(Memory: "OOM the index '{}' does not fit into the memory of this node", name()));
            }
            Readiness::Behind if !call.may_wait || deadline.has_passed(call.host) => {
                return Err(Error::Limit(
                    Limit::Stopped,
                    format!("LOADING the index '{}' is being built", name()).into(),
                ));
            }
            Readiness::Behind if call.tx.has_locked_all() => return Ok(false),
            Readiness::Behind => budget::expect_work(1, LONG_WORK_NS),
        }
    }
}
