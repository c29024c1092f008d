//! What AMQP and gearman need from the shards. Both keep state in the memory of one node, so the leader of a database's shard
//! serves all their clients, and a spread database has none.
//!
//! ```text
//! question   db:u8 topic:u8 body
//! answer     1 body        empty if the node does not lead the whole database
//! ```
//!
//! Deliberately not here: forwarding a connection to that leader (`to_shard.rs`).

use super::ShardManager;
use crate::member::coordinator::Coordinator;
use base::{DB_COUNT, DbId};
use config::Port;
use engine::shards::Goal;
use net::rpc::Kind;
use placement::NodeId;
use service::Server;
use service::executor::ErrorReply;
use service::hooks::ReachError;
use service::shards::LEADER_WAIT_MAX;
use service::shards::databases::Topic;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The wait for the leader of a shard that has been without one for a while.
const DOWN_WAIT_MAX: Duration = Duration::from_millis(500);
/// Longest pause between two attempts. A new map or leader ends it earlier.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// Longest attempt to reach a node.
pub(crate) const DIAL_TIME_MAX: Duration = Duration::from_secs(2);
/// A question is given up if its node has not reported for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The attempts to reach the leader of a database.
pub(crate) struct Search<'s> {
    shards: &'s ShardManager,
    db: DbId,
    begun: Instant,
    changes: watch::Receiver<()>,
}

impl<'s> Search<'s> {
    pub(crate) fn new(shards: &'s ShardManager, db: DbId) -> Search<'s> {
        Search { shards, db, begun: Instant::now(), changes: shards.subscribe() }
    }

    pub(crate) fn shard(&self) -> u32 {
        self.shards.map().locate(self.db, 0)
    }

    /// The leader, if it is known and another node.
    pub(crate) fn remote_leader(&self) -> Option<NodeId> {
        let shards = self.shards;
        let me = shards.coordinator().ok()?.cluster().me().0;
        shards.leader_of(self.shard()).filter(|leader| *leader != me)
    }

    /// Waits before the next attempt. The error says why none follows.
    pub(crate) async fn pause(&mut self) -> Result<(), ReachError> {
        let shards = self.shards;
        let shard = self.shard();
        if shards.kinds().is_spread(self.db) {
            return Err(ReachError::Spread(self.db));
        }
        if (if shards.is_down(shard) { DOWN_WAIT_MAX } else { LEADER_WAIT_MAX }) < self.begun.elapsed() {
            return Err(ReachError::NoLeader(shard, self.db));
        }
        let _ = timeout(RETRY_AFTER, self.changes.changed()).await; // Either ends the pause.
        Ok(())
    }
}

impl ShardManager {
    /// The server on this node that leads the whole of a database.
    pub(crate) fn leading_server(&self, db: DbId) -> Option<Arc<Server>> {
        self.server_of(self.map().locate(db, 0)).filter(|server| !server.must_forward() && server.has_whole(db))
    }

    /// Has the leader of a database's shard answer a question, at most once.
    pub(super) async fn ask_leader(&self, db: DbId, topic: Topic, body: &[u8]) -> Result<Vec<u8>, ReachError> {
        let mut search = Search::new(self, db);
        let lost = ReachError::Unanswered(db);
        loop {
            if let Some(server) = self.leading_server(db) {
                // On its own task, so that it is completed if the caller is dropped.
                let answered = net::tasks::spawn(answer_here(server, db, topic, body.to_vec()));
                return answered.await.ok().flatten().ok_or(lost);
            }
            if let Some(node) = search.remote_leader()
                && let Ok(coordinator) = self.coordinator()
                && let question = [&[db.0, topic as u8], body].concat()
                && let Ok(Ok(mut request)) =
                    timeout(DIAL_TIME_MAX, coordinator.send(node, Kind::Broker, question)).await
            {
                let answer = loop {
                    match timeout(DIAL_TIME_MAX, request.answer()).await {
                        Ok(answer) => break answer.map_err(|_| lost)?,
                        Err(_) if SILENCE_MAX < self.silence_of(node) => return Err(lost),
                        Err(_) => {}
                    }
                };
                match answer.split_first() {
                    Some((1, body)) => return Ok(body.to_vec()),
                    Some(_) => return Err(lost),
                    None => {}
                }
            }
            search.pause().await?;
        }
    }
}

/// Refuses to spread a database of this shard that AMQP or gearman uses.
pub(super) async fn check_brokers(server: &Server, db: DbId) -> Result<(), ErrorReply> {
    for protocol in [Port::Amqp, Port::Gearman].into_iter().filter_map(|port| server.protocol_of(port)) {
        protocol.check_goal(db, Goal::Spread(0)).await?;
    }
    Ok(())
}

async fn answer_here(server: Arc<Server>, db: DbId, topic: Topic, body: Vec<u8>) -> Option<Vec<u8>> {
    match topic {
        Topic::Spread => {
            Some(check_brokers(&server, db).await.map_or_else(|refusal| refusal.message().to_vec(), |()| Vec::new()))
        }
        Topic::Amqp => server.protocol_of(Port::Amqp)?.answer(body).await,
        Topic::Management => server.protocol_of(Port::AmqpHttp)?.answer(body).await,
        Topic::Setting => server.answer_setting(&body),
        Topic::Messages => server.router().await_messages(server.shard()).await.then(Vec::new),
        Topic::Poll => None,
    }
}

/// Answers a question of another node.
pub(crate) async fn answer(coordinator: &Coordinator, question: &[u8]) -> Vec<u8> {
    let [db, topic, body @ ..] = question else { return Vec::new() };
    let topic = Topic::decode(*topic);
    if topic == Some(Topic::Poll) {
        return super::poll::answer(&coordinator.server, body).unwrap_or_default();
    }
    let (Some(db), Some(topic)) = ((usize::from(*db) < DB_COUNT).then_some(DbId(*db)), topic) else {
        return Vec::new();
    };
    let Some(server) = ShardManager::of(&coordinator.server).leading_server(db) else { return Vec::new() };
    answer_here(server, db, topic, body.to_vec()).await.map_or_else(|| vec![0], |body| [&[1], &body[..]].concat())
}
