//! Sends one node what a replica has for it: in order, after the commit, and again until it has arrived.
//!
//! Each node has its own stream, so a slow node delays the messages of no other.

use super::journaled;
use super::packet::{Group, Head, PacketAnswer};
use crate::shards::ShardManager;
use crate::shards::subscriptions::REPLY_DELAY_MAX;
use journal::Position;
use net::rpc::Kind;
use node::cluster::LeaderEpoch;
use parking_lot::Mutex;
use placement::NodeId;
use service::Server;
use service::shards::LEADER_WAIT_MAX;
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// With more waiting, further messages are dropped, and the node closes its subscribers' connections.
const WAITING_BYTES_MAX: usize = 64 << 20;
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// A former leader drops what it could not send for this long. Later, the node might not recognize a duplicate.
const FORMER_AGE_MAX: Duration = Duration::from_secs(20);

/// A period in which this node has led.
#[derive(Clone, Copy, Default)]
pub(super) struct Tenure {
    pub(super) epoch: LeaderEpoch,
    pub(super) term: u64,
    /// The messages of the entries up to this index were added to the streams.
    pub(super) horizon: u64,
}

/// The contents of one packet.
struct Batch {
    tenure: Tenure,
    begun: Instant,
    groups: Vec<u8>,
    /// The end of each group, and of the writes that it reveals.
    ends: Vec<(usize, Position)>,
    has_gap: bool,
    /// [`Progress::added`] after its last group.
    added: u64,
}

impl Batch {
    /// Removes the groups that reveal writes after `end`.
    fn retain_before(&mut self, end: Position) {
        let all = std::mem::take(&mut self.groups);
        let mut start = 0;
        for (group_end, revealed) in &self.ends {
            if *revealed <= end {
                self.groups.extend_from_slice(&all[start..*group_end]);
            }
            start = *group_end;
        }
    }
}

/// How far a stream has come, in the groups that replies wait for.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    pub(super) added: u64,
    pub(super) done: u64,
    /// The last attempt has failed.
    pub(super) is_failing: bool,
    /// Replies have left before the groups up to this one had arrived.
    pub(super) excused: u64,
    /// The last packet has arrived within [`REPLY_DELAY_MAX`] of its first group, and no reply has given up since.
    pub(super) is_prompt: bool,
}

impl Progress {
    pub(super) fn is_stalled(&self) -> bool {
        self.done < self.excused
    }

    /// Whether replies leave without waiting for the node.
    ///
    /// They wait for a stalled node that is prompt again. Otherwise each of them would excuse it anew, and it would stay stalled as
    /// long as more than one message is published in a round trip.
    pub(super) fn is_skipped(&self) -> bool {
        self.is_failing || (self.is_stalled() && !self.is_prompt)
    }
}

/// What a stream needs to know about the others of its replica.
pub(super) trait Siblings: Sync {
    /// See [`Head::stalled`].
    fn stalled(&self) -> Vec<NodeId>;
    /// Has all nodes learn the present [`Siblings::stalled`].
    fn announce(&self);
    /// Messages for these nodes are lost.
    fn note_gaps(&self, nodes: &[NodeId]);
}

#[derive(Default)]
pub(super) struct Stream {
    batches: Mutex<VecDeque<Batch>>,
    ready: Notify,
    pub(super) progress: watch::Sender<Progress>,
}

impl Stream {
    fn change(&self, tenure: Tenure, change: impl FnOnce(&mut Batch)) {
        let mut batches = self.batches.lock();
        if batches.back().is_none_or(|batch| batch.tenure.epoch != tenure.epoch) {
            batches.retain(|batch| batch.begun.elapsed() < FORMER_AGE_MAX);
            let added = self.progress.borrow().added;
            let begun = Instant::now();
            batches.push_back(Batch { tenure, begun, groups: Vec::new(), ends: Vec::new(), has_gap: false, added });
            self.ready.notify_one();
        }
        let batch = batches.back_mut().expect("there is one now");
        batch.tenure = tenure;
        change(batch);
    }

    /// Adds a group that depends on the journal up to `revealed`. With `is_awaited`, replies wait until it has arrived.
    pub(super) fn add(&self, tenure: Tenure, (group, bytes): (Group, &[u8]), revealed: Position, is_awaited: bool) {
        self.change(tenure, |batch| {
            if WAITING_BYTES_MAX < batch.groups.len() {
                batch.has_gap = true;
                // The gap invalidates all keys, which must follow this write.
                batch.ends.last_mut().into_iter().for_each(|(_, last)| *last = revealed.max(*last));
            } else {
                group.put(&mut batch.groups, bytes);
                batch.ends.push((batch.groups.len(), revealed));
            }
            // No waiter is woken, because none waits for this count.
            self.progress.send_if_modified(|progress| {
                progress.added += u64::from(is_awaited);
                batch.added = progress.added;
                false
            });
        });
    }

    /// Has a packet sent, even if it has no groups.
    pub(super) fn touch(&self, tenure: Tenure, has_gap: bool) {
        self.change(tenure, |batch| {
            if has_gap {
                // The node is stalled until it knows of the gap, so that the next leader inherits it.
                batch.has_gap = true;
                batch.added += 1;
                self.progress.send_modify(|progress| {
                    *progress = Progress { added: batch.added, excused: batch.added, is_prompt: false, ..*progress };
                });
            }
        });
    }

    /// Sends what is added. Never returns.
    pub(super) async fn run(&self, server: &Server, node: NodeId, siblings: &dyn Siblings) {
        let mut seq = server.node.random();
        loop {
            let Some(mut batch) = self.batches.lock().pop_front() else {
                self.ready.notified().await;
                continue;
            };
            if settle(server, &mut batch).await {
                seq = seq.wrapping_add(1);
                self.send(server, (node, seq), &batch, siblings).await;
            }
            let was_stalled = self.progress.borrow().is_stalled();
            let is_prompt = batch.begun.elapsed() < REPLY_DELAY_MAX;
            self.progress.send_modify(|progress| {
                *progress = Progress { done: batch.added, is_failing: false, is_prompt, ..*progress };
            });
            if was_stalled {
                siblings.announce();
            }
        }
    }

    async fn send(&self, server: &Server, (node, seq): (NodeId, u64), batch: &Batch, siblings: &dyn Siblings) {
        let Tenure { epoch, term, horizon } = batch.tenure;
        let sender = server.main().member().unwrap_or(0);
        let mut head =
            Head { shard: server.shard(), sender, term, seq, horizon, has_gap: batch.has_gap, ..Head::default() };
        let mut missed = Vec::new();
        while server.leader_epoch() == epoch || batch.begun.elapsed() < FORMER_AGE_MAX {
            head.stalled = siblings.stalled();
            let packet = [&head.encode()[..], &missed, &batch.groups].concat();
            let answer = ShardManager::of(server).ask(node, Kind::Messages, packet).await;
            match answer.ok().and_then(|answer| PacketAnswer::decode(&answer).ok()) {
                Some(PacketAnswer::Taken(stalled)) => return siblings.note_gaps(&stalled),
                Some(PacketAnswer::Behind(horizon)) => {
                    let found = journaled::missed(server, node, horizon, term).await;
                    head.catches_up = true;
                    head.has_gap |= found.is_none();
                    missed = found.unwrap_or_default();
                }
                None => {
                    self.progress.send_if_modified(|progress| !std::mem::replace(&mut progress.is_failing, true));
                    sleep(RETRY_AFTER).await;
                }
            }
        }
    }
}

/// Waits for the commit, and removes what will never be committed. Returns false if nothing is left to send.
async fn settle(server: &Server, batch: &mut Batch) -> bool {
    let epoch = batch.tenure.epoch;
    let revealed = batch.ends.iter().map(|(_, revealed)| *revealed).max().unwrap_or(Position::ZERO);
    if server.node.settle(epoch, revealed).await.is_ok() {
        return true;
    }
    let surviving = timeout(LEADER_WAIT_MAX, server.node.surviving_end(epoch, revealed)).await;
    // If this node cannot tell, it has acknowledged none of these writes. The next leader sends the messages of those that survive.
    let committed = server.node.cluster.as_ref().filter(|_| server.leader_epoch().last_led() == epoch);
    let known = committed.map_or(Position::ZERO, node::cluster::Cluster::committed_end);
    batch.retain_before(surviving.ok().flatten().unwrap_or(known));
    batch.tenure.horizon = 0;
    !batch.groups.is_empty() || batch.has_gap
}
