//! Relays messages, keyspace events and invalidations from other shards to the leader of shard 0, where all subscribers and
//! tracking clients are.
//!
//! ```text
//! 1 channel message | 2 shard-channel message | 3 client key | 4       4 invalidates all keys
//! ```
//!
//! Invariants: nothing is relayed before it is committed. The messages of one shard keep their order. If one is lost, all keys
//! are invalidated.

use super::ShardManager;
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use commands::messages::channels::{ChannelKind, each_message};
use journal::Position;
use keyspace::events::{Changed, CommitReport, Interests, Listener};
use net::rpc::Kind;
use node::Node;
use node::cluster::LeaderEpoch;
use parking_lot::Mutex;
use service::Server;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::timeout;

// The numbers are sent between nodes: never reuse one.
const MESSAGE: u8 = 1;
const SHARD_MESSAGE: u8 = 2;
const CHANGED: u8 = 3;
const ALL_CHANGED: u8 = 4;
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

struct Relay {
    node: Weak<Node>,
    waiting: Mutex<Waiting>,
    added: Notify,
}

impl Listener for Relay {
    fn on_commit(&self, report: &CommitReport<'_>) {
        let Some(epoch) = self.node.upgrade().map(|node| node.leader_epoch()) else { return };
        let mut waiting = self.waiting.lock();
        if waiting.epoch != epoch {
            *waiting = Waiting { epoch, ..Waiting::default() };
        }
        waiting.revealed = waiting.revealed.max(Some(report.revealed));
        self.added.notify_one();
        if WAITING_BYTES_MAX < waiting.bytes.len() {
            waiting.has_lost = true;
            return;
        }
        let out = &mut waiting.bytes;
        each_message(report, |kind, channel, message| {
            out.push(if kind == ChannelKind::Shard { SHARD_MESSAGE } else { MESSAGE });
            put_bytes(out, channel);
            put_bytes(out, message);
        });
        report.each_changed(|changed| match changed {
            Changed::All if report.interests.wants_changes() => out.push(ALL_CHANGED),
            Changed::All => {}
            Changed::Key(key) => {
                out.push(CHANGED);
                put_varint(out, report.origin);
                put_bytes(out, key);
            }
        });
    }
}

/// Relays what a replica commits, until the task is aborted.
pub(super) fn start_relay(server: &Arc<Server>) -> AbortHandle {
    let relay = Arc::new(Relay { node: Arc::downgrade(&server.node), waiting: Mutex::default(), added: Notify::new() });
    server.node.keyspace.set_listener(Arc::clone(&relay) as Arc<dyn Listener>);
    let server = Arc::clone(server);
    let relayed = async move {
        let mut has_failed = false;
        loop {
            if has_failed {
                tokio::time::sleep(RETRY_AFTER).await;
            } else {
                relay.added.notified().await;
            }
            let Waiting { mut bytes, epoch, revealed, has_lost } = std::mem::take(&mut *relay.waiting.lock());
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
            bytes.extend((has_lost || has_failed).then_some(ALL_CHANGED));
            has_failed = !bytes.is_empty() && !send(&server, bytes).await;
        }
    };
    tokio::spawn(relayed).abort_handle()
}

/// Returns whether the leader of shard 0 has received the messages.
async fn send(server: &Server, bytes: Vec<u8>) -> bool {
    let shards = ShardManager::of(server);
    let Some(leader) = shards.leader_of(0) else { return false };
    matches!(timeout(SEND_TIME_MAX, shards.ask(leader, Kind::Events, bytes)).await, Ok(Ok(answer)) if answer == [1])
}

fn invalidate(server: &Server, changes: &[&[u8]], flushes: bool, origin: u64) {
    let report =
        CommitReport { interests: Interests::NONE, notices: &[], changes, flushes, origin, revealed: Position::ZERO };
    server.clients.tracking().invalidate(&report);
}

/// Tells the tracking clients of this node that any key may have changed.
pub(super) fn invalidate_all(server: &Server) {
    invalidate(server, &[], true, 0);
}

/// Takes relayed messages. The answer says whether this node still leads shard 0; if not, the new leader's clients have missed them.
pub(crate) fn receive(server: &Server, bytes: &[u8]) -> Result<Vec<u8>, Truncated> {
    deliver(server, bytes).map(|()| vec![u8::from(!server.must_forward())])
}

/// Passes relayed messages to the clients of this node.
fn deliver(server: &Server, bytes: &[u8]) -> Result<(), Truncated> {
    let (mut reader, channels, mut effect) = (Reader::new(bytes), server.clients.channels(), Vec::new());
    while !reader.is_empty() {
        match reader.u8()? {
            MESSAGE => channels.publish(ChannelKind::Channel, reader.bytes()?, reader.bytes()?, Position::ZERO),
            SHARD_MESSAGE => channels.publish(ChannelKind::Shard, reader.bytes()?, reader.bytes()?, Position::ZERO),
            CHANGED => {
                let origin = reader.varint()?;
                effect.clear();
                keyspace::effect::put_delete(&mut effect, 0, reader.bytes()?);
                invalidate(server, &[&effect], false, origin);
            }
            ALL_CHANGED => invalidate_all(server),
            _ => return Err(Truncated),
        }
    }
    Ok(())
}
