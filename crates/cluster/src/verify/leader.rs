//! The leader's side of a comparison. It walks through the partitions in ranges of keys, while commands keep running.
//!
//! ```text
//! leader   checksums of a range ─► committed ─► digest ─┐             ┌─► checks again the keys that differ
//! member                                                └─► catches up ─► same digest, or its own checksums
//! ```
//! Nodes never look at a range at the same version, but a member's look lies between the leader's two. So a difference
//! proves divergence in two cases:
//! - The leader's key is unchanged at its second look. Then the member must have the same.
//! - The leader did not have the key, and the member's key is not newer than the leader's first look.
//!
//! Any other key that differs was written meanwhile, and is skipped.
//!
//! Invariant: a difference counts only after a majority has confirmed that this node still leads. Otherwise a member may
//! have been ahead of the second look.

use super::follower::CATCH_UP_TIME_MAX;
use super::message::{self, Answer, Request, Summary};
use super::report::Report;
use super::tally::{Difference, Tally, differences};
use base::PartitionId;
use keyspace::checksums::{KeyChecksum, KeyId, POSITION_END, scheme};
use net::handshake::{self, Credentials, Purpose};
use net::stream::Stream;
use net::tasks::Results;
use node::Node;
use node::cluster::checksums::RangeChecksums;
use node::cluster::{Cluster, LeaderEpoch};
use node::manifest::Features;
use replication::{ClusterId, Member, MemberId, Members};
use service::Server;
use sharding::node_of;
use std::fmt;
use std::io;
use std::time::Duration;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{Instant, timeout};
use values::error::ReadError;

/// The keys of a range are listed under one lock.
pub(super) const RANGE_KEYS_MAX: usize = 1024;
/// A range ends after values of this size.
const RANGE_BYTES_MAX: usize = 16 << 20;
/// In the background, each range is followed by a pause that is this many times as long.
const PAUSE_FACTOR: u32 = 9;
const PAUSE_MAX: Duration = Duration::from_mins(1);
/// Longest wait for an answer, besides the time for large values.
const ANSWER_TIME_MAX: Duration = CATCH_UP_TIME_MAX.saturating_mul(2);
/// A member may take this many times as long for a range as the leader.
const SLOWNESS_MAX: u32 = 10;
/// Longest time to connect to a member, or to send it a report.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);

/// Why a comparison has no result.
#[derive(Debug)]
pub(crate) enum CompareError {
    NoCluster,
    NeedsFeature,
    OneReplica,
    Stopping,
    /// This node has not led from the start to the end.
    Deposed,
    Unreadable(ReadError),
}

impl fmt::Display for CompareError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CompareError::NoCluster => f.write_str("this node does not belong to a cluster"),
            CompareError::NeedsFeature => {
                f.write_str("the feature replica-digests is not enabled; run `larder cluster upgrade`")
            }
            CompareError::OneReplica => f.write_str("the cluster has only one member with keys"),
            CompareError::Stopping => f.write_str("the node is stopping"),
            CompareError::Deposed => f.write_str("the leader has changed; try again"),
            CompareError::Unreadable(source) => write!(f, "the leader cannot read a value: {source}"),
        }
    }
}

impl std::error::Error for CompareError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            CompareError::Unreadable(source) => Some(source),
            _ => None,
        }
    }
}

/// How fast a comparison runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// A tenth of the time.
    Background,
    /// Without pauses.
    Full,
}

/// One comparison of all keys.
pub(super) struct Comparison<'s> {
    node: &'s Node,
    cluster: &'s Cluster,
    credentials: &'s Credentials,
    members: Members,
    /// For a shard other than 0: the members of the cluster, which have the addresses.
    nodes: Option<Members>,
    epoch: LeaderEpoch,
    /// The members that have answered every request so far.
    peers: Vec<(MemberId, Stream)>,
    tally: Tally,
}

impl<'s> Comparison<'s> {
    /// Prepares a comparison.
    pub(super) fn new(server: &'s Server) -> Result<Comparison<'s>, CompareError> {
        let node = &*server.node;
        let (Some(cluster), Some(credentials)) = (&node.cluster, server.cluster_credentials()) else {
            return Err(CompareError::NoCluster);
        };
        let (members, epoch) = (cluster.members(), node.leader_epoch());
        if !node.features.is_enabled(Features::REPLICA_DIGESTS) {
            return Err(CompareError::NeedsFeature);
        }
        if members.replicas().count() < 2 {
            return Err(CompareError::OneReplica);
        }
        if !epoch.leads() {
            return Err(CompareError::Deposed);
        }
        let tally = Tally::new(&members);
        let main = (server.shard() != 0).then(|| server.main());
        let nodes = main.and_then(|main| main.node.cluster.as_ref().map(Cluster::members));
        Ok(Comparison { node, cluster, credentials, members, nodes, epoch, peers: Vec::new(), tally })
    }

    pub(super) async fn run(mut self, pace: Pace) -> Result<Report, CompareError> {
        for member in self.members.replicas().filter(|member| member.id != self.cluster.me()) {
            let node = self.nodes.as_ref().and_then(|nodes| nodes.get(MemberId(node_of(member.id))));
            match connect(node.unwrap_or(member), self.credentials).await {
                Ok(stream) => self.peers.push((member.id, stream)),
                Err(error) => self.tally.exclude(member.id, unreachable(&error)),
            }
        }
        for partition in self.node.keyspace.ids() {
            let mut start = 0;
            while start < POSITION_END && !self.peers.is_empty() {
                let begun = Instant::now();
                start = self.compare_range(partition, start).await?;
                if pace == Pace::Background {
                    tokio::time::sleep((begun.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX)).await;
                }
            }
        }
        if self.peers.is_empty() {
            self.tally.exclude(self.cluster.me(), "no other member is available".to_owned());
        }
        Ok(self.tally.into_report(self.node.moment().now))
    }

    /// Compares the range that begins at `start`. Returns its end.
    async fn compare_range(&mut self, partition: PartitionId, start: u64) -> Result<u64, CompareError> {
        let (node, begun) = (self.node, Instant::now());
        let own =
            block_in_place(|| node.range_checksums(partition, start..POSITION_END, RANGE_KEYS_MAX, RANGE_BYTES_MAX));
        let (own, time_max) =
            (own.map_err(CompareError::Unreadable)?, ANSWER_TIME_MAX + begun.elapsed() * SLOWNESS_MAX);
        self.cluster.settle(self.epoch, own.revealed).await.map_err(|_| CompareError::Deposed)?;
        let entry = block_in_place(|| self.cluster.view()).ok_or(CompareError::Stopping)?.last.index;
        let (range, digest) = (start..own.end, message::digest(&own.keys));
        let summary = Summary { scheme: scheme(), partition, range, version: own.finished_at, entry, digest };
        let (answers, end) = self.ask_all(summary, time_max).await;

        let mut lists = vec![(self.cluster.me(), &own.keys[..])];
        lists.extend(answers.iter().map(|(member, keys)| (*member, keys.as_deref().unwrap_or(&own.keys))));
        let (mut proven, mut skipped_count) = (Vec::new(), 0);
        for difference in differences(&lists, end) {
            if self.is_proven(partition, &own, &difference).map_err(CompareError::Unreadable)? {
                proven.push(difference);
            } else if difference.id != KeyId::PARTITION && difference.states[0].1.is_some() {
                skipped_count += 1;
            }
        }
        let is_confirmed = proven.is_empty() || self.cluster.confirm_leadership().await.is_ok();
        if !is_confirmed || node.leader_epoch() != self.epoch {
            return Err(CompareError::Deposed);
        }
        let key_count = own.keys.iter().filter(|key| key.id != KeyId::PARTITION && key.id.position() < end).count();
        self.tally.count_keys((key_count as u64).saturating_sub(skipped_count), skipped_count);
        for difference in &proven {
            self.tally.judge(difference);
        }
        Ok(end)
    }

    /// Whether the difference cannot result from concurrent writes. Its first state is the leader's.
    fn is_proven(
        &self,
        partition: PartitionId,
        own: &RangeChecksums,
        difference: &Difference,
    ) -> Result<bool, ReadError> {
        match difference.states[0].1 {
            Some(key) => block_in_place(|| self.node.is_unchanged(partition, key)),
            None => Ok(difference.states.iter().filter_map(|(_, key)| *key).all(|key| key.version <= own.listed_at)),
        }
    }

    /// Sends the summary to all members, and excludes those that do not answer. Returns the keys of the others (`None` if
    /// they are the leader's), and the end of the part of the range that all answers cover.
    async fn ask_all(
        &mut self,
        summary: Summary,
        time_max: Duration,
    ) -> (Vec<(MemberId, Option<Vec<KeyChecksum>>)>, u64) {
        let (range, request) = (summary.range.clone(), Request::Compare(summary));
        let mut exchanges = JoinSet::new();
        for (member, mut stream) in self.peers.drain(..) {
            let request = request.encode(self.members.cluster, member);
            exchanges.spawn(async move { (member, exchange(&mut stream, &request, time_max).await, stream) });
        }
        let (mut answers, mut covered_end) = (Vec::new(), range.end);
        for (member, answer, stream) in exchanges.results().await {
            let keys = match answer {
                Ok(Answer::Agreed) => Ok(None),
                Ok(Answer::Keys { end, keys }) if range.start < end => {
                    covered_end = covered_end.min(end);
                    Ok(Some(keys))
                }
                Ok(Answer::Keys { .. }) => Err("its answer is malformed".to_owned()),
                Ok(Answer::Refused(reason)) => Err(reason),
                Err(error) => Err(unreachable(&error)),
            };
            match keys {
                Ok(keys) => {
                    answers.push((member, keys));
                    self.peers.push((member, stream));
                }
                Err(reason) => self.tally.exclude(member, reason),
            }
        }
        (answers, covered_end)
    }
}

/// Sends a report to all other members that can be reached.
pub(super) async fn publish(server: &Server, report: &Report) {
    let (Some(cluster), Some(credentials)) = (&server.node.cluster, server.cluster_credentials()) else { return };
    let (members, mut deliveries) = (cluster.members(), JoinSet::new());
    for member in members.list().iter().filter(|member| member.id != cluster.me()) {
        deliveries.spawn(deliver(members.cluster, member.clone(), credentials.clone(), report.clone()));
    }
    for error in deliveries.results().await.into_iter().filter_map(Result::err) {
        tracing::debug!(%error, "cannot send the result of a comparison to a member");
    }
}

async fn deliver(cluster: ClusterId, member: Member, credentials: Credentials, report: Report) -> io::Result<Answer> {
    let mut stream = connect(&member, &credentials).await?;
    exchange(&mut stream, &Request::Store(report).encode(cluster, member.id), CONNECT_TIME_MAX).await
}

async fn connect(member: &Member, credentials: &Credentials) -> io::Result<Stream> {
    timeout(CONNECT_TIME_MAX, handshake::dial_member(member, credentials, Purpose::Digests)).await?
}

async fn exchange(stream: &mut Stream, request: &[u8], time_max: Duration) -> io::Result<Answer> {
    let answer = async {
        message::send(stream, request).await?;
        message::receive(stream, Answer::decode).await
    };
    timeout(time_max, answer).await?
}

fn unreachable(error: &io::Error) -> String {
    format!("it cannot be reached: {error}")
}
