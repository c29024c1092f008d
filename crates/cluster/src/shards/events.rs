//! Relays what a shard publishes. With the feature `failover`, [`messages`](super::messages) does that.
//!
//! Without it, messages of shard channels go to the nodes that have subscribers. Other messages, keyspace events and
//! invalidations go to the leader of shard 0, which has their clients. Without the feature `messages`, everything goes there.
//! A request consists of [items](super::messages::packet).
//!
//! Invariants: nothing is relayed before it is committed. The messages of one shard for one target keep their order. If an
//! invalidation is lost, all keys are invalidated. Each target has its own queue, so a slow node delays no other.

use super::ShardManager;
use super::messages::inbox::deliver;
use super::messages::outbox::Outbox;
use super::messages::packet::{ALL_CHANGED, put_changes, put_message};
use super::subscriptions::REPLY_DELAY_MAX;
use base::{DbId, Truncated};
use engine::messages::channels::{ChannelKind, each_message};
use futures_util::future::join_all;
use journal::Position;
use keyspace::shard::events::{CommitReport, Interests, Listener, Notice, RecordId};
use net::rpc::Kind;
use node::cluster::LeaderEpoch;
use parking_lot::Mutex;
use placement::NodeId;
use service::Server;
use service::readiness::has_cluster_mode;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// With more waiting, further messages are dropped, as for a subscriber that does not read.
const WAITING_BYTES_MAX: usize = 64 << 20;
const SEND_TIME_MAX: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// What waits to be relayed.
#[derive(Default)]
struct Waiting {
    bytes: Vec<u8>,
    epoch: LeaderEpoch,
    revealed: Option<Position>,
    has_lost: bool,
}

/// The receiver of a queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    MainLeader,
    Node(NodeId),
}

/// How far a queue has come, in published messages. Replies do not wait for events and invalidations.
#[derive(Default)]
struct Counts {
    added: u64,
    /// Sent or lost.
    done: u64,
    /// The target has not answered in time, so replies do not wait for it.
    is_stalled: bool,
}

#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    added: Notify,
    counts: watch::Sender<Counts>,
}

impl Queue {
    /// Has `put` append an item that depends on the journal up to `revealed`.
    fn add(&self, epoch: LeaderEpoch, revealed: Position, put: impl FnOnce(&mut Vec<u8>)) {
        let mut waiting = self.waiting.lock();
        if waiting.epoch != epoch {
            *waiting = Waiting { epoch, ..Waiting::default() };
        }
        waiting.revealed = waiting.revealed.max(Some(revealed));
        self.added.notify_one();
        if WAITING_BYTES_MAX < waiting.bytes.len() {
            waiting.has_lost = true;
        } else {
            put(&mut waiting.bytes);
        }
    }

    async fn await_sent(&self) {
        let (wanted, mut counts) = (self.counts.borrow().added, self.counts.subscribe());
        let sent = counts.wait_for(|counts| counts.is_stalled || wanted <= counts.done);
        if timeout(REPLY_DELAY_MAX, sent).await.is_err() {
            self.counts.send_modify(|counts| counts.is_stalled = counts.done < wanted);
        }
    }

    /// Sends what is added. Never returns.
    async fn run(&self, server: &Server, target: Target) {
        let (mut has_failed, has_trackers) = (false, target == Target::MainLeader);
        loop {
            if has_failed && has_trackers {
                tokio::time::sleep(RETRY_AFTER).await;
            } else {
                self.added.notified().await;
            }
            let (Waiting { mut bytes, epoch, revealed, has_lost }, done) = {
                let mut waiting = self.waiting.lock();
                (std::mem::take(&mut *waiting), self.counts.borrow().added)
            };
            if let Some(revealed) = revealed
                && server.node.settle(epoch, revealed).await.is_err()
            {
                bytes.clear();
            }
            if has_lost {
                tracing::warn!(
                    shard = server.shard(),
                    "messages for subscribers were dropped: they came faster than they could be sent"
                );
            }
            bytes.extend((has_trackers && (has_lost || has_failed)).then_some(ALL_CHANGED));
            has_failed = !bytes.is_empty() && !send(server, target, bytes).await;
            self.counts.send_modify(|counts| (counts.done, counts.is_stalled) = (done, has_failed));
        }
    }
}

/// Relays what one replica commits, until the replica is closed.
pub(crate) struct Relay {
    server: Weak<Server>,
    runtime: Handle,
    queues: Mutex<BTreeMap<Target, Arc<Queue>>>,
    pub(super) outbox: Arc<Outbox>,
}

impl Relay {
    /// The queue for a target. Its first use starts its task.
    fn queue(&self, server: &Arc<Server>, target: Target) -> Arc<Queue> {
        let start = || {
            let queue = Arc::new(Queue::default());
            let (own, server) = (Arc::clone(&queue), Arc::clone(server));
            net::tasks::spawn_on(&self.runtime, async move {
                tokio::select! {
                    () = own.run(&server, target) => {}
                    () = server.await_closed() => {}
                }
            });
            queue
        };
        Arc::clone(self.queues.lock().entry(target).or_insert_with(start))
    }

    /// Waits until the responsive nodes have delivered the messages so far, so that no later message overtakes them.
    /// Returns false if this node is cut off.
    pub(super) async fn await_sent(&self) -> bool {
        let queues: Vec<Arc<Queue>> = self.queues.lock().values().cloned().collect();
        join_all(queues.iter().map(|queue| queue.await_sent())).await;
        self.outbox.await_sent().await
    }
}

/// Calls `each` with the targets of a message. Shard 0 has already delivered it to the clients of this node.
fn each_target(server: &Server, kind: ChannelKind, channel: &[u8], each: impl FnMut(Target)) {
    let (channels, is_main) = (server.clients.channels(), server.shard() == 0);
    if kind != ChannelKind::Shard || !server.shares_subscriptions() {
        return (!is_main).then_some(Target::MainLeader).into_iter().for_each(each);
    }
    // Just after the upgrade, the leader of shard 0 has subscribers that it has not announced yet.
    let leader = ShardManager::of(server).leader_of(0);
    let unknown = leader.filter(|leader| Some(*leader) != server.main().member() && !channels.remote().knows(*leader));
    let own = server.main().member().filter(|_| !is_main && channels.receiver_count(kind, channel) != 0);
    let known = channels.remote().nodes_of(kind, channel).into_iter().filter(|node| Some(*node) != unknown);
    known.chain(unknown).chain(own).map(Target::Node).for_each(each);
}

impl Listener for Relay {
    fn journals_notices(&self) -> bool {
        self.server.upgrade().is_some_and(|server| server.has_failover())
    }

    fn to_journal(&self, record: RecordId, interests: Interests, notices: &[Notice]) -> Option<Vec<u8>> {
        let server = self.server.upgrade().filter(|server| server.has_failover())?;
        self.outbox.to_journal(&server, record, interests, notices)
    }

    fn on_commit(&self, report: &CommitReport<'_>) {
        let Some(server) = self.server.upgrade() else { return };
        if server.has_failover() {
            return self.outbox.add(&server, report);
        }
        let epoch = server.leader_epoch();
        let master =
            server.main().member().filter(|_| has_cluster_mode(&server.settings) && server.shares_subscriptions());
        each_message(report.interests, report.notices, |kind, channel, message, event_db| {
            each_target(&server, kind, channel, |target| {
                let queue = self.queue(&server, target);
                queue.add(epoch, report.revealed, |out| {
                    put_message(out, kind, master.filter(|_| event_db == Some(DbId(0))), channel, message);
                    // No waiter is woken, because none waits for this count.
                    queue.counts.send_if_modified(|counts| {
                        counts.added += u64::from(event_db.is_none());
                        false
                    });
                });
            });
        });
        if server.shard() == 0 || !report.interests.wants_changes() {
            return;
        }
        self.queue(&server, Target::MainLeader).add(epoch, report.revealed, |out| put_changes(out, report));
    }
}

/// Creates the relay of a replica.
pub(super) fn start_relay(server: &Arc<Server>) -> Arc<Relay> {
    let relay = Arc::new(Relay {
        server: Arc::downgrade(server),
        runtime: Handle::current(),
        queues: Mutex::default(),
        outbox: Outbox::new(server),
    });
    let listener = Arc::clone(&relay) as Arc<dyn Listener>;
    match server.shard() {
        0 => server.clients.channels().set_relay(listener),
        _ => server.node.keyspace.set_listener(listener),
    }
    relay
}

/// Returns whether the target has received the messages.
async fn send(server: &Server, target: Target, bytes: Vec<u8>) -> bool {
    let shards = ShardManager::of(server);
    let node = match target {
        Target::MainLeader => shards.leader_of(0),
        Target::Node(node) => Some(node),
    };
    let Some(node) = node else { return false };
    let answer = timeout(SEND_TIME_MAX, shards.ask(node, Kind::Events, bytes)).await;
    matches!(answer, Ok(Ok(answer)) if answer == [1] || target != Target::MainLeader)
}

/// Takes relayed messages. The answer says whether this node still leads shard 0; if not, the new leader's clients have missed them.
pub(crate) fn receive(server: &Server, bytes: &[u8]) -> Result<Vec<u8>, Truncated> {
    deliver(server, bytes).map(|()| vec![u8::from(!server.must_forward())])
}
