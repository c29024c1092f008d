//! Keys that a command touches although its arguments do not name them, such as the queues that receive a bucket's events.
//!
//! They are known only once the named keys are locked. If one of their partitions is in use, waiting for it could deadlock,
//! so the command or EXEC starts again with all partitions. A script locks all of them before such a command.

use crate::context::table::Resolved;
use keyspace::Tx;
use wire::args::Args;

/// The further keys of a command. Empty if its named keys are not locked.
fn further_keys(tx: &mut Tx<'_>, resolved: Resolved, args: &Args<'_>) -> Vec<Vec<u8>> {
    resolved.row.spec.touches.further_keys.map_or_else(Vec::new, |find| find(tx, resolved.spec, args))
}

/// Locks the partition of a key if it is free. A slow script may hold it, and only a command that is beginning can give up
/// waiting for that.
pub fn lock_if_free(tx: &mut Tx<'_>, key: &[u8]) -> bool {
    tx.lock_partition_if_free(tx.keyspace().partition_of(key))
}

/// Locks the further keys of a command. Returns false if one is in use.
pub(crate) fn lock_further_keys(tx: &mut Tx<'_>, resolved: Resolved, args: &Args<'_>) -> bool {
    further_keys(tx, resolved, args).iter().all(|key| lock_if_free(tx, key))
}
