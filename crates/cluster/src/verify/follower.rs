//! Answers the leader during a comparison.
//!
//! Invariant: an answer shows only committed data, which is at least as recent as the leader's summary.

use super::Verifier;
use super::leader::RANGE_KEYS_MAX;
use super::message::{self, Answer, Request, Summary};
use crate::shards::ShardManager;
use keyspace::checksums::scheme;
use net::stream::Stream;
use node::Node;
use node::cluster::Cluster;
use service::Server;
use std::io;
use std::time::Duration;
use tokio::task::block_in_place;

/// Longest wait for the writes that the leader's summary shows.
pub(super) const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A leader that is silent for this long is gone.
const IDLE_TIME_MAX: Duration = Duration::from_mins(30);
/// Most keys in an answer. A member that has more in a range answers for a part of it.
const ANSWER_KEYS_MAX: usize = 4 * RANGE_KEYS_MAX;

/// Answers requests until the leader disconnects.
pub(crate) async fn serve(server: &Server, mut stream: Stream) -> io::Result<()> {
    loop {
        let request = tokio::time::timeout(IDLE_TIME_MAX, message::receive(&mut stream, Request::decode));
        let (cluster_id, member, request) = request.await??;
        let replica =
            ShardManager::of(server).replicas().into_iter().find(|one| one.cluster().members().cluster == cluster_id);
        let server = replica.as_ref().map_or(server, |replica| &*replica.server);
        let Some(cluster) = &server.node.cluster else { return Ok(()) };
        let answer = match request {
            _ if (cluster_id, member) != (cluster.members().cluster, cluster.me()) => {
                Answer::Refused("another node has its address".to_owned())
            }
            Request::Compare(summary) => compare(&server.node, cluster, summary).await.unwrap_or_else(Answer::Refused),
            Request::Store(_) if server.shard() != 0 => Answer::Agreed,
            Request::Store(report) => {
                Verifier::of(server).store(report);
                Answer::Agreed
            }
        };
        message::send(&mut stream, &answer.encode()).await?;
    }
}

async fn compare(node: &Node, cluster: &Cluster, summary: Summary) -> Result<Answer, String> {
    if summary.scheme != scheme() {
        return Err("its release or platform computes other checksums".to_owned());
    }
    if node.keyspace.partition_count() <= summary.partition.0 {
        return Err("it has fewer partitions".to_owned());
    }
    let caught_up = tokio::time::timeout(CATCH_UP_TIME_MAX, catch_up(node, cluster, &summary));
    let generation = caught_up.await.map_err(|_| "it is too far behind")?;
    let own =
        block_in_place(|| node.range_checksums(summary.partition, summary.range.clone(), ANSWER_KEYS_MAX, usize::MAX));
    if cluster.follower_generation() != Some(generation) {
        return Err("it was reloading its data".to_owned());
    }
    let own = own.map_err(|error| format!("it cannot read a value: {error}"))?;
    let is_equal = own.end == summary.range.end && message::digest(&own.keys) == summary.digest;
    Ok(if is_equal { Answer::Agreed } else { Answer::Keys { end: own.end, keys: own.keys } })
}

/// Waits until the partition shows all writes that the summary shows. Returns the generation of the live state.
async fn catch_up(node: &Node, cluster: &Cluster, summary: &Summary) -> u64 {
    loop {
        if let Some(generation) = cluster.follower_generation() {
            // Under load, `applied` is rarely known. A member that has lost a write may never reach the version.
            let version = node.keyspace.try_lock(summary.partition).map(|partition| partition.version());
            if Some(summary.version) <= version || summary.entry <= cluster.cached_view().applied {
                return generation;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
