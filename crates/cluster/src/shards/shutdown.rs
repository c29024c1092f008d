//! A stopping node transfers the leadership of its shards, and closes their replicas.
//!
//! ```text
//! report "stopping" ─► transfer ─► report "leads nothing" ─► (clients are drained) ─► transfer again if needed ─► close
//! ```
//! The first report keeps the controller from giving the leaderships back, which would end in an election. After the second one, no
//! node sends calls here, whose answers the exit could cut off.

use super::ShardManager;
use super::replica::Replica;
use futures_util::future::join_all;
use net::tasks::run_blocking;
use node::cluster::{Cluster, View};
use replication::MemberStatus;
use service::Server;
use sharding::node_of;
use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a stopping node looks for successors of its leaders, and then for the commit of its logs.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(5);
const COMMITS_TIME_MAX: Duration = Duration::from_millis(500);
/// How often it checks during a transfer that another voter still answers.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl ShardManager {
    /// The voters to which this node could transfer its leadership of a shard: they answer, and are not stopping.
    pub(super) fn successors(&self, cluster: &Cluster) -> Vec<MemberStatus> {
        let leads = cluster.leader() == Some(cluster.me());
        let Some(view) = leads.then(|| cluster.view()).flatten() else { return Vec::new() };
        let reports = self.reports.read();
        let stays =
            |voter: &&MemberStatus| reports.of(node_of(voter.member.id)).is_none_or(|report| !report.is_stopping);
        view.reachable_voters(cluster.me()).filter(stays).cloned().collect()
    }

    /// Transfers the leadership of one shard, if this node has it and another one can take it.
    async fn resign(&self, cluster: &Cluster) {
        let warm_up_time =
            |voter: &MemberStatus| self.subscriptions.warm_up_time(|node| node == node_of(voter.member.id));
        let rank = |voter: &MemberStatus| {
            let is_able = !voter.is_full && !voter.lacks_blob_files;
            (is_able, !voter.is_catching_up, Reverse(warm_up_time(voter)), View::fitness(voter))
        };
        let best = || self.successors(cluster).into_iter().max_by_key(rank);
        if let Some(successor) = best() {
            let transfer = async {
                // A node that has just restarted lacks the receipts of recent writes, so their connections could not continue.
                let time = warm_up_time(&successor);
                if !time.is_zero() {
                    tokio::time::sleep(time).await;
                }
                let successor = best().unwrap_or(successor);
                cluster.transfer_leadership(Some(successor.member.id), TRANSFER_TIME_MAX).await
            };
            tokio::select! {
                // If it does not take over, the others elect a leader later.
                _ = transfer => {}
                () = self.await_no_successor(cluster) => tracing::info!("no other voter is left to take the leadership"),
            }
        }
    }

    /// Returns when this node leads without a possible successor. A voter that has just stopped still counts for a second.
    async fn await_no_successor(&self, cluster: &Cluster) {
        let mut was_alone = false;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let is_alone = self.successors(cluster).is_empty() && cluster.leader() == Some(cluster.me());
            // It also looks so for the moment in which a successful transfer deposes this node.
            if std::mem::replace(&mut was_alone, is_alone) && is_alone {
                return;
            }
        }
    }
}

/// Transfers the leadership of all shards, so that their clients continue elsewhere. No replica is opened afterwards.
pub async fn transfer_leadership(server: &Server) {
    let shards = ShardManager::of(server);
    shards.is_stopping.store(true, Ordering::Release);
    shards.deliver_report().await;
    let replicas = shards.replicas();
    for replica in &replicas {
        replica.server.scripts().stop();
    }
    let relays = shards.relays();
    join_all(relays.iter().map(|relay| relay.outbox.await_caught_up()).collect::<Vec<_>>()).await;
    let clusters = server.node.cluster.iter().chain(replicas.iter().map(|replica| replica.cluster()));
    join_all(clusters.map(|cluster| shards.resign(cluster)).collect::<Vec<_>>()).await;
    shards.deliver_report().await;
}

/// Has the other members end the connections that they serve for this one. Does not return.
pub async fn stop_forwarded_clients(server: &Server) {
    if let Ok(coordinator) = ShardManager::of(server).coordinator() {
        crate::forwarding::stop::ask_members(&coordinator).await;
    }
    std::future::pending::<()>().await;
}

/// Closes all replicas other than that of shard 0.
pub async fn close_replicas(server: &Server, checkpoint: bool) {
    let shards = ShardManager::of(server);
    shards.is_stopping.store(true, Ordering::Release);
    shards.splits.await_cutovers().await;
    // The last checkpoints may take long. Replicas that the node does not report meanwhile would be replaced as lost.
    let members = shards.replicas().iter().map(|replica| (replica.shard, Some(replica.member()))).collect::<Vec<_>>();
    shards.claimed.lock().extend(members);
    let open: Vec<u32> = shards.replicas.read().keys().copied().collect();
    let close = |replica: Arc<Replica>| async move {
        let cluster = replica.cluster();
        // A transfer to this node may have been on its way, and the controller of an earlier release begins new ones.
        shards.resign(cluster).await;
        cluster.await_commits(COMMITS_TIME_MAX).await;
        run_blocking(move || replica.close(checkpoint)).await
    };
    join_all(open.into_iter().filter_map(|shard| shards.remove_replica(shard)).map(close)).await;
}
