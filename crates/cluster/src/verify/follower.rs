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
use std::fmt;
use std::io;
use std::time::Duration;
use tokio::task::block_in_place;
use values::error::ReadError;

/// Longest wait for the writes that the leader's summary shows.
pub(super) const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A leader that is silent for this long is gone.
const IDLE_TIME_MAX: Duration = Duration::from_mins(30);
/// Most keys in an answer. A member that has more in a range answers for a part of it.
const ANSWER_KEYS_MAX: usize = 4 * RANGE_KEYS_MAX;

/// Why this member takes no part in a comparison. `Display` is sent to the leader, for its report.
#[derive(Debug)]
enum Exclusion {
    OtherNode,
    OtherScheme,
    FewerPartitions,
    Behind,
    Reloading,
    Unreadable(ReadError),
}

impl fmt::Display for Exclusion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Exclusion::OtherNode => f.write_str("another node has its address"),
            Exclusion::OtherScheme => f.write_str("its release or platform computes other checksums"),
            Exclusion::FewerPartitions => f.write_str("it has fewer partitions"),
            Exclusion::Behind => f.write_str("it is too far behind"),
            Exclusion::Reloading => f.write_str("it was reloading its data"),
            Exclusion::Unreadable(source) => write!(f, "it cannot read a value: {source}"),
        }
    }
}

impl std::error::Error for Exclusion {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Exclusion::Unreadable(source) => Some(source),
            _ => None,
        }
    }
}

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
            _ if (cluster_id, member) != (cluster.members().cluster, cluster.me()) => Err(Exclusion::OtherNode),
            Request::Compare(summary) => compare(&server.node, cluster, summary).await,
            Request::Store(_) if server.shard() != 0 => Ok(Answer::Agreed),
            Request::Store(report) => {
                Verifier::of(server).store(report);
                Ok(Answer::Agreed)
            }
        };
        let answer = answer.unwrap_or_else(|exclusion| Answer::Refused(exclusion.to_string()));
        message::send(&mut stream, &answer.encode()).await?;
    }
}

async fn compare(node: &Node, cluster: &Cluster, summary: Summary) -> Result<Answer, Exclusion> {
    if summary.scheme != scheme() {
        return Err(Exclusion::OtherScheme);
    }
    if node.keyspace.partition_count() <= summary.partition.0 {
        return Err(Exclusion::FewerPartitions);
    }
    let caught_up = tokio::time::timeout(CATCH_UP_TIME_MAX, catch_up(node, cluster, &summary));
    let generation = caught_up.await.map_err(|_| Exclusion::Behind)?;
    let own =
        block_in_place(|| node.range_checksums(summary.partition, summary.range.clone(), ANSWER_KEYS_MAX, usize::MAX));
    if cluster.follower_generation() != Some(generation) {
        return Err(Exclusion::Reloading);
    }
    let own = own.map_err(Exclusion::Unreadable)?;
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
