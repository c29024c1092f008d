//! Tells all other nodes the subscription counts of this one (ADR 0059), and whether its clients track keys (ADR 0073).
//!
//! That needs the feature `failover`, or several shards and the feature `messages`.
//!
//! Deliberately not here: the format of updates (`engine::messages::remote`), and the messages themselves (`messages`).
//!
//! # Invariants
//! - A subscription is confirmed to its client only after the leader of shard 0 and every responsive node have counted it.
//! - A node that is cut off closes its subscribers' connections before the others forget its subscriptions.

use super::ShardManager;
use super::messages::inbox::invalidate_all;
use super::messages::sentinel::Master;
use base::{Reader, Truncated};
use net::rpc::Kind;
use parking_lot::Mutex;
use placement::NodeId;
use service::Server;
use service::shards::LEADER_WAIT_MAX;
use sharding::reports::AGE_MAX;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

/// Pause between two updates without changes. They keep the counts from expiring, and reveal a restart of the receiver.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_millis(200);
const TICK: Duration = Duration::from_millis(100);
/// A node without a leader for this long closes its subscribers' connections.
const CUT_OFF_AFTER: Duration = LEADER_WAIT_MAX;
/// For this long, messages wait for a silent node.
const KEPT_TIME: Duration = CUT_OFF_AFTER.saturating_mul(2);
/// After a clean stop, a node's log begins at its last checkpoint. The horizons of subscribers and AMQP sessions pass that within this time.
const WARM_UP_TIME: Duration = Duration::from_secs(3);
/// How long a reply waits for another node. Later replies do not wait for that node until it has answered.
pub(super) const REPLY_DELAY_MAX: Duration = Duration::from_secs(1);

/// How much the other nodes know of this node's subscriptions.
#[derive(Default)]
pub(super) struct Progress {
    /// Grows with each change.
    version: watch::Sender<u64>,
    /// The version that each responsive node has.
    confirmed: watch::Sender<BTreeMap<NodeId, u64>>,
    /// Whether clients of this node track keys, as of `version`.
    is_tracking: AtomicBool,
    /// The other nodes on which they do.
    tracking_nodes: Mutex<BTreeSet<NodeId>>,
    /// When each node may have restarted. `None` after its first update.
    restarted_at: Mutex<BTreeMap<NodeId, Option<Instant>>>,
}

impl Progress {
    /// The other nodes that need invalidations.
    pub(super) fn tracking_nodes(&self) -> Vec<NodeId> {
        self.tracking_nodes.lock().iter().copied().collect()
    }

    /// How long it takes until a node that has restarted has the part of the log that a new leader must read.
    pub(super) fn warm_up_time(&self, is_meant: impl Fn(NodeId) -> bool) -> Duration {
        let restarted_at = self.restarted_at.lock();
        let last = restarted_at.iter().filter(|(node, _)| is_meant(**node)).filter_map(|(_, at)| *at).max();
        last.map_or(Duration::ZERO, |at| WARM_UP_TIME.saturating_sub(at.elapsed()))
    }

    fn follow_tracking(&self, server: &Server) {
        self.version.send_if_modified(|version| {
            let is_tracking = server.clients.tracking().totals().client_count != 0;
            let has_changed = self.is_tracking.swap(is_tracking, Ordering::Relaxed) != is_tracking;
            *version += u64::from(has_changed);
            has_changed
        });
    }

    /// Waits until the other nodes know all changes so far.
    pub(super) async fn await_confirmed(&self, server: &Server) {
        self.follow_tracking(server);
        let (wanted, mut confirmed) = (*self.version.borrow(), self.confirmed.subscribe());
        let all = confirmed.wait_for(|nodes| nodes.values().all(|version| wanted <= *version));
        if timeout(REPLY_DELAY_MAX, all).await.is_err() {
            self.confirmed.send_modify(|nodes| nodes.retain(|_, version| wanted <= *version));
        }
        let is_missing =
            |leader| Some(leader) != server.member() && self.confirmed.borrow().get(&leader) < Some(&wanted);
        let begun = Instant::now();
        while server.has_failover() && server.leader().is_some_and(is_missing) && begun.elapsed() < LEADER_WAIT_MAX {
            let _ = timeout(TICK, confirmed.changed()).await; // The leader may change, too.
        }
    }
}

/// Whether this node has a leader, and for how long that has been so.
struct Contact {
    has_quorum: bool,
    since: Instant,
    checked_at: Instant,
}

impl Contact {
    /// Closes the connections that may be missing messages or invalidations.
    fn check(&mut self, server: &Server) {
        let has_hung = CUT_OFF_AFTER < std::mem::replace(&mut self.checked_at, Instant::now()).elapsed();
        if std::mem::replace(&mut self.has_quorum, server.has_quorum()) != self.has_quorum || has_hung {
            self.since = Instant::now();
        }
        if has_hung {
            server.clients.close_subscribers();
        }
        if has_hung || (!self.has_quorum && CUT_OFF_AFTER < self.since.elapsed()) {
            server.clients.close_listeners_of_main_shard();
            if !server.shards().is_sharded() {
                server.clients.close_subscribers();
            }
        }
    }
}

/// Runs until the server stops.
pub(super) async fn run(server: Arc<Server>) {
    let shards = ShardManager::of(&server);
    let progress = &shards.subscriptions;
    let version = progress.version.clone();
    server.clients.channels().set_on_change(move || version.send_modify(|version| *version += 1));
    let cluster = server.node.cluster.as_ref().expect("only members exchange subscriptions");
    let mut senders = BTreeMap::<NodeId, AbortHandle>::new();
    let mut master = Master::default();
    let mut contact = Contact { has_quorum: false, since: Instant::now(), checked_at: Instant::now() };
    loop {
        let members: Vec<NodeId> = cluster.members().list().iter().map(|member| member.id.0).collect();
        senders.extract_if(.., |node, _| !members.contains(node)).for_each(|(_, task)| task.abort());
        if server.has_failover() || (server.shares_subscriptions() && !shards.map().is_empty()) {
            for node in members.iter().filter(|node| **node != cluster.me().0) {
                senders
                    .entry(*node)
                    .or_insert_with(|| net::tasks::spawn(send_to(Arc::clone(&server), *node)).abort_handle());
            }
        }
        let leader = cluster.leader();
        progress.follow_tracking(&server);
        server.follow_trackers(progress.is_tracking.load(Ordering::Relaxed) || !progress.tracking_nodes().is_empty());
        if server.has_failover() {
            contact.check(&server);
            master.follow(&server);
            shards.relays().iter().for_each(|relay| relay.outbox.follow(&members));
        }
        contact.checked_at = Instant::now();
        expire(&server, &contact);
        // Sentinel clients may have been given a leader that lasts less than a tick. No member has the ID 0.
        let changed = cluster.await_new_leader(leader.unwrap_or(replication::MemberId(0)));
        let _ = tokio::time::timeout(TICK, changed).await; // Either ends the pause.
    }
}

/// Stops recording changes for a node, and waiting for it. Its next update is complete.
fn forget(server: &Server, node: NodeId) {
    server.clients.channels().forget_node(node);
    ShardManager::of(server).subscriptions.confirmed.send_if_modified(|nodes| nodes.remove(&node).is_some());
}

/// Calls [`forget`] when the task that sends to a node is aborted.
struct Sending<'s>(&'s Server, NodeId);

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        forget(self.0, self.1);
    }
}

/// Sends updates to another node, one at a time, until the task is aborted.
async fn send_to(server: Arc<Server>, node: NodeId) {
    let (shards, _sending) = (ShardManager::of(&server), Sending(&server, node));
    if server.has_failover() {
        server.clients.channels().remote().expect_node(node, env::monotonic_ns());
    }
    let (mut versions, mut seq) = (shards.subscriptions.version.subscribe(), server.node.random());
    loop {
        let version = *versions.borrow_and_update();
        seq = seq.wrapping_add(1);
        let update = server.clients.channels().take_update(node).encode(server.member().unwrap_or(0), seq);
        let is_tracking = shards.subscriptions.is_tracking.load(Ordering::Relaxed) && server.has_failover();
        let kind = if is_tracking { Kind::TrackingSubscriptions } else { Kind::Subscriptions };
        let answer = timeout(AGE_MAX, shards.ask(node, kind, update)).await;
        if matches!(answer, Ok(Ok(answer)) if answer == [1]) {
            let may_lead = server.leader() == Some(node) || shards.is_sharded();
            if is_tracking && may_lead && !shards.subscriptions.confirmed.borrow().contains_key(&node) {
                // That node may not have reported its changes so far.
                invalidate_all(&server);
            }
            shards.subscriptions.confirmed.send_modify(|nodes| _ = nodes.insert(node, version));
            let _ = timeout(UPDATE_INTERVAL, versions.changed()).await; // Either ends the pause.
        } else {
            forget(&server, node);
            sleep(RETRY_AFTER).await;
        }
    }
}

/// Takes an update of another node. The answer says whether it was applied.
pub(crate) fn receive(server: &Server, update: &[u8], is_tracking: bool) -> Result<Vec<u8>, Truncated> {
    let shards = ShardManager::of(server);
    let mut head = Reader::new(update);
    let (node, _, is_complete) = (head.varint()?, head.varint()?, head.u8()? == 1);
    if is_tracking {
        shards.subscriptions.tracking_nodes.lock().insert(node);
        server.note_tracked();
        shards.other_servers().iter().for_each(|replica| replica.note_tracked());
    } else {
        shards.subscriptions.tracking_nodes.lock().remove(&node);
    }
    if is_complete {
        shards.subscriptions.restarted_at.lock().entry(node).and_modify(|at| *at = Some(Instant::now())).or_default();
        // The node may have restarted, and needs a horizon then.
        shards.relays().iter().for_each(|relay| relay.outbox.touch(|other| other == node, false));
        if let Some(relay) = shards.main_relay.get().filter(|_| server.has_failover()) {
            relay.outbox.add_scripts_for(node);
        }
    }
    server.clients.channels().remote().apply(update, env::monotonic_ns()).map(|is_applied| vec![is_applied.into()])
}

/// Stops counting the subscribers of silent nodes, and later forgets them.
fn expire(server: &Server, contact: &Contact) {
    let remote = server.clients.channels().remote();
    let cutoff_ns = |age: Duration| env::monotonic_ns().saturating_sub(age.as_nanos() as u64);
    if !server.has_failover() {
        return drop(remote.expire(cutoff_ns(AGE_MAX)));
    }
    remote.stop_counting(|_, received_ns| received_ns < cutoff_ns(AGE_MAX));
    // Otherwise the silence may be this node's fault.
    if contact.has_quorum && KEPT_TIME < contact.since.elapsed() {
        let shards = ShardManager::of(server);
        for node in remote.expire(cutoff_ns(KEPT_TIME)) {
            shards.subscriptions.tracking_nodes.lock().remove(&node);
            shards.relays().iter().for_each(|relay| relay.outbox.touch(|other| other == node, true));
        }
    }
}
