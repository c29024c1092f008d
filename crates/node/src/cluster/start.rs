//! Starts the tasks of a member: the driver, the applier and the syncer.

use crate::cluster::applier;
use crate::node::member::syncer::Syncer;
use crate::node::member::vote_file::VoteFile;
use crate::node::member::{Cluster, ClusterHooks, Start, driver};
use crate::node::{Node, needed};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Node {
    /// Begins to take part in the cluster, if this node belongs to one.
    ///
    /// # Panics
    /// When called twice, or when the system cannot start a thread.
    pub fn start_cluster(self: &Arc<Self>, hooks: Arc<dyn ClusterHooks>) {
        let Some(cluster) = &self.cluster else { return };
        assert!(cluster.hooks.set(hooks).is_ok(), "a member begins once");
        self.start_cluster_tasks(cluster, &mut cluster.is_running.lock());
    }

    pub(crate) fn start_cluster_tasks(self: &Arc<Self>, cluster: &Cluster, is_running: &mut bool) {
        let Start { driver, messages, jobs } = cluster.start.lock().take().expect("each driver starts once");
        cluster.hooks().members_changed(driver.members());
        *cluster.vote_file.lock() = VoteFile::open(&*self.disk);
        let may_end = |node: &Node| {
            node.is_stopping() || node.cluster.as_ref().is_some_and(|cluster| cluster.is_ending.load(Ordering::Acquire))
        };
        let mut syncer = Syncer::default();
        cluster.driver.start(needed(self, "driver", may_end, driver::task(driver, messages)));
        cluster.applier.start(needed(self, "applier", may_end, applier::task(jobs)));
        cluster.syncer.start(needed(self, "syncer", may_end, move |node| syncer.turn(node)));
        *is_running = true;
    }
}
