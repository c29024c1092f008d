//! Raises the versions of a single node whose machine has restarted, so that no version and no job ID is used twice.
//!
//! A power failure can lose acknowledged writes, whose versions clients still know. A worker could then acknowledge another job than
//! its own. The journal cannot show that loss, so every restart of the machine counts as one.
//!
//! Deliberately not here: clusters, whose elections raise the versions.

use crate::node::Node;
use base::{TimeMs, Version};
use keyspace::Spilled;
use keyspace::batch::{self, Batch};
use keyspace::replay::import_batches;
use replication::VERSION_GAP;

/// More than the writes to one partition that the page cache can hold back.
const RAISE: u64 = 2 * VERSION_GAP;

impl Node {
    /// Raises the versions durably if nothing was journaled since `boot`. Call it before the first command.
    ///
    /// # Errors
    /// The journal cannot be synced.
    pub fn raise_versions_after(&self, boot: TimeMs) -> Result<(), journal::Error> {
        let (keyspace, written) = (&self.keyspace, self.recovered.time_last);
        // A node without writes must stay empty, so that it can join a cluster.
        let has_writes = || keyspace.ids().any(|id| Version(0) < keyspace.lock(id).version());
        if self.cluster.is_some() || boot <= written || !has_writes() || self.journal.refusal().is_some() {
            return Ok(());
        }
        let raised = |partition| Batch {
            partition,
            version: Version(keyspace.lock(partition).version().0 + RAISE),
            effects: b"",
        };
        let body = batch::encode_several(keyspace.ids().map(raised).collect::<Vec<_>>().into_iter());
        let mut fetch = |_: &Spilled| unreachable!("nothing is changed in place");
        import_batches(keyspace, &self.journal, (written, &body), &mut fetch, &mut Vec::new())
            .expect("these batches were just made");
        self.journal.sync()
    }
}
