//! Replaces the journal and the checkpoints of a running member: with a snapshot, or with nothing if it becomes a storage member.
//!
//! ```text
//! withdraw ─► end the replication tasks ─► empty the partitions ─► replace the files ─► read them ─► start the tasks
//! ```
//! To the other members, this is a restart. But the [`Node`] stays the same, so its clients, its blob files and the other
//! replicas of the process are not affected. Meanwhile it has no keys, and clients are forwarded to the last known leader.
//!
//! # Invariants
//! - The partitions are empty while the files change, so no value is read from or written to the wrong journal.
//! - No checkpoint is written from the withdrawal until the applier has loaded the new state.

use super::applier::unloadable;
use crate::directory::open::{self, Data, Loading, OpenError};
use crate::node::Node;
use crate::node::member::{Cluster, open_driver};
use journal::{Position, SegmentId, Suspended};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const RETRY_AFTER: Duration = Duration::from_millis(journal::RETRY_MS);

impl Node {
    /// Takes part in the cluster again after [`Cluster::withdraw`], with the files that `replace` leaves in the directory.
    /// Blocks. Returns false if the node is stopping.
    ///
    /// While the disk refuses writes, `replace` is called again. Other errors stop the journal.
    pub fn reopen(self: &Arc<Self>, replace: &dyn Fn() -> io::Result<()>) -> bool {
        let cluster = self.cluster.as_ref().expect("only a member receives a snapshot");
        let mut is_running = cluster.is_running.lock();
        if !*is_running || self.is_stopping() {
            return false;
        }
        cluster.has_log.store(false, Ordering::Release);
        cluster.loads_outdated.store(u64::MAX, Ordering::Release);
        cluster.update_drafts(|drafts| drafts.loads += 1);
        cluster.join(&mut is_running);
        cluster.gate.forget_positions();
        // A split that this node began as the leader reads the journal until it notices that it has failed.
        while self.split_from.load(Ordering::Relaxed) != u32::MAX && !self.is_stopping() {
            std::thread::sleep(RETRY_AFTER);
        }
        let (_state, _files) = (cluster.lock_state(), self.files_lock.lock());
        self.keyspace.take_partitions_of(&keyspace::Keyspace::new(self.manifest.partition_count));
        self.blobs.forget_unsettled(&self.keyspace);
        let (mut journal, mut is_logged) = (self.journal.suspend(), false);
        let data = loop {
            match self.read_replaced(&mut journal, replace).map_err(unloadable) {
                Ok(data) => break data,
                Err(_) if self.is_stopping() => return false,
                Err(error) if !error.is_temporary() => return self.stop_for(error),
                Err(error) if !std::mem::replace(&mut is_logged, true) => {
                    tracing::error!(%error, "cannot replace the data of this member; will retry");
                    // The leader may change meanwhile, so this node is not ready.
                    cluster.follow(None);
                }
                Err(_) => std::thread::sleep(RETRY_AFTER),
            }
        };
        journal.resume();
        if let Err(error) = self.continue_with(cluster, data).map_err(unloadable) {
            return self.stop_for(error);
        }
        self.start_cluster_tasks(cluster, &mut is_running);
        true
    }

    fn stop_for(&self, error: journal::Error) -> bool {
        self.journal.stop(error);
        false
    }

    fn read_replaced(
        &self,
        journal: &mut Suspended<'_>,
        replace: &dyn Fn() -> io::Result<()>,
    ) -> Result<Data, OpenError> {
        replace().map_err(|error| open::io_error("replace", journal::JOURNAL_DIR, error))?;
        let loading = Loading { memory: self.memory_limit(), pieces: self.checkpoints.pieces, selection: None };
        let data = open::read_data(&self.disk, self.key_store(), &self.manifest, loading, &(), |start, replay| {
            Ok((Arc::clone(&self.journal), journal.recover(start, replay)?))
        })?;
        if let Some(member) = data.member.as_ref().filter(|member| !self.features.is_enabled(member.features)) {
            let enabled = self.enable_features(member.features);
            enabled.map_err(|error| open::io_error("write", replication::FEATURES_PATH, error))?;
        }
        Ok(data)
    }

    /// Sets everything that refers to the files as opening the directory would.
    fn continue_with(&self, cluster: &Cluster, data: Data) -> Result<(), OpenError> {
        let (member, tail) = (data.member.expect("the manifest is a member's"), data.recovered.tail);
        let mut driver = open_driver(member, self.random(), tail)?;
        driver.continue_lease(cluster.lease.clone());
        self.clock.raise(open::time_floor(&data.recovered));
        self.checkpoints.replace(data.installed, tail);
        self.unmergeable.lock().clear();
        if self.kept_from.load(Ordering::Relaxed) != u32::MAX {
            self.keep_segments_from(SegmentId::FIRST);
        }
        self.keyspace.take_partitions_of(&data.keyspace);
        self.keyspace.restore_share(&self.keyspace.lock(keyspace::CATALOG_PARTITION));
        cluster.uncommitted_tail.begin(Position::ZERO, Position::ZERO);
        for position in [&cluster.applied_end, &cluster.log_start] {
            position.store(Position::ZERO.to_raw(), Ordering::Release);
        }
        cluster.applied_index.store(0, Ordering::Release);
        cluster.loads_outdated.store(cluster.loads_done.load(Ordering::Acquire), Ordering::Release);
        cluster.follow(None);
        cluster.prepare(driver);
        Ok(())
    }
}
