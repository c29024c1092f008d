//! What AMQP and gearman need from the shards. Both keep state in the memory of one node, so the leader of a database's shard
//! serves all their clients, and a spread database has none.
//!
//! ```text
//! question   db:u8 topic:u8 body
//! answer     1 body        empty if the node does not lead the whole database
//! ```
//!
//! Deliberately not here: forwarding a connection to that leader (`forwarding/to_shard.rs`).

use super::super::coordinator::Coordinator;
use super::link::Kind;
use crate::Server;
use crate::clients::Client;
use base::{DB_COUNT, DbId};
use commands::engine::footprint::Kinds;
use commands::engine::shards::Goal;
use config::Port;
use keyspace::CATALOG_PARTITION;
use placement::NodeId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

/// The wait for the leader of a shard. It is shorter if the shard has been without one for a while.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(10);
const DOWN_WAIT_MAX: Duration = Duration::from_millis(500);
/// Longest pause between two attempts. A new map or leader ends it earlier.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// Longest attempt to reach a node.
pub(in crate::cluster) const DIAL_TIME_MAX: Duration = Duration::from_secs(2);
/// A question is given up if its node has not reported for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// What the leader of a database is asked about. The numbers are sent between nodes: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Topic {
    /// Why the database cannot be spread. The answer is empty if it can.
    Spread = 1,
    /// A question for the protocol of `amqp-port`.
    Amqp = 2,
    /// A question for the protocol of `amqp-http-port`.
    Management = 3,
}

/// Closes a connection when its database leaves the shard. Dropping it ends that.
#[must_use]
pub struct DepartureGuard(Option<AbortHandle>);

impl Drop for DepartureGuard {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}

/// The attempts to reach the leader of a database.
pub(in crate::cluster) struct Search<'s> {
    server: &'s Server,
    db: DbId,
    begun: Instant,
    changes: watch::Receiver<()>,
}

impl<'s> Search<'s> {
    pub(in crate::cluster) fn new(server: &'s Server, db: DbId) -> Search<'s> {
        Search { server, db, begun: Instant::now(), changes: server.shards().subscribe() }
    }

    pub(in crate::cluster) fn shard(&self) -> u32 {
        self.server.shards().map().locate(self.db, 0)
    }

    /// The leader, if it is known and another node.
    pub(in crate::cluster) fn remote_leader(&self) -> Option<NodeId> {
        let shards = self.server.shards();
        let me = shards.coordinator().ok()?.cluster().me().0;
        shards.leader_of(self.shard()).filter(|leader| *leader != me)
    }

    /// Waits before the next attempt. The error says why none follows.
    pub(in crate::cluster) async fn pause(&mut self) -> Result<(), String> {
        let (shards, shard, db) = (self.server.shards(), self.shard(), self.db.0);
        if shards.kinds().is_spread(self.db) {
            return Err(spread_refusal(self.db));
        }
        if (if shards.is_down(shard) { DOWN_WAIT_MAX } else { LEADER_WAIT_MAX }) < self.begun.elapsed() {
            return Err(format!("shard {shard} (database {db}) has no leader"));
        }
        let _ = timeout(RETRY_AFTER, self.changes.changed()).await; // Either ends the pause.
        Ok(())
    }
}

fn spread_refusal(db: DbId) -> String {
    format!("database {} is spread, so AMQP and gearman cannot use it", db.0)
}

/// The databases whose bits are set.
pub fn databases_in(bits: u16) -> impl Iterator<Item = DbId> {
    (0..DB_COUNT as u8).filter(move |db| bits >> db & 1 == 1).map(DbId)
}

impl Server {
    /// One bit for each database of which this shard has all keys, and which is not spread. A split changes the result only once
    /// it is decided.
    pub fn whole_databases(&self) -> u16 {
        let (mut share, kinds) = (self.share(), self.database_kinds());
        let may_be_held = if share.is_main {
            share.dbs | kinds.detached != u16::MAX
        } else {
            share.is_spread && share.dbs & kinds.spread == 0
        };
        if may_be_held {
            share = self.node.keyspace.lock(CATALOG_PARTITION).stored_share();
        }
        if share.is_spread { 0 } else { share.dbs }
    }

    /// Whether [`Server::whole_databases`] has this one.
    pub fn has_whole(&self, db: DbId) -> bool {
        self.whole_databases() >> db.0 & 1 == 1
    }

    /// Which databases are detached or spread, as far as this node knows.
    pub fn database_kinds(&self) -> Kinds {
        self.shards().kinds()
    }

    /// Whether any database is in another shard than this server's.
    pub fn has_other_shards(&self) -> bool {
        self.shards().is_sharded() || self.whole_databases() != u16::MAX
    }

    /// Why a database accepts no AMQP or gearman clients: it is spread, or is about to be.
    pub fn broker_refusal(&self, db: DbId) -> Option<String> {
        let map = self.shards().map();
        (map.kinds().is_spread(db) || matches!(map.goals.get(&db), Some(Goal::Spread(_)))).then(|| spread_refusal(db))
    }

    /// Ties a connection to a database of this shard. It is closed when the database leaves, or if it waits when this node stops
    /// leading the shard.
    pub fn tie_client(self: &Arc<Self>, client: &Arc<Client>, db: DbId) -> DepartureGuard {
        client.set_shard(self.shard());
        DepartureGuard(self.is_cluster_member().then(|| {
            let (server, client) = (Arc::clone(self), Arc::clone(client));
            let closing = async move {
                server.await_departure(|_| server.has_whole(db)).await;
                client.drain();
            };
            tokio::spawn(closing).abort_handle()
        }))
    }

    /// The server on this node that leads the whole of a database.
    pub(in crate::cluster) fn leading_server(&self, db: DbId) -> Option<Arc<Server>> {
        let shards = self.shards();
        shards.server_of(shards.map().locate(db, 0)).filter(|server| !server.must_forward() && server.has_whole(db))
    }

    /// Has the leader of a database's shard answer a question, on this node or another. The question is answered at most once.
    ///
    /// # Errors
    /// A text that says why there is no answer.
    pub async fn ask_leader(&self, db: DbId, topic: Topic, body: &[u8]) -> Result<Vec<u8>, String> {
        let (shards, mut search) = (self.shards(), Search::new(self, db));
        let lost = || format!("the leader of database {} did not answer; the outcome is unknown", db.0);
        loop {
            if let Some(server) = self.leading_server(db) {
                // On its own task, so that it is completed if the caller is dropped.
                let answered = tokio::spawn(answer_here(server, db, topic, body.to_vec()));
                return answered.await.ok().flatten().ok_or_else(lost);
            }
            if let Some(node) = search.remote_leader()
                && let question = [&[db.0, topic as u8], body].concat()
                && let Ok(Ok(mut request)) = timeout(DIAL_TIME_MAX, shards.send(node, Kind::Broker, question)).await
            {
                let answer = loop {
                    match timeout(DIAL_TIME_MAX, request.answer()).await {
                        Ok(answer) => break answer.map_err(|_| lost())?,
                        Err(_) if SILENCE_MAX < shards.silence_of(node) => return Err(lost()),
                        Err(_) => {}
                    }
                };
                match answer.split_first() {
                    Some((1, body)) => return Ok(body.to_vec()),
                    Some(_) => return Err(lost()),
                    None => {}
                }
            }
            search.pause().await?;
        }
    }

    /// Refuses to spread a database of this shard that AMQP or gearman uses. The error is a reply.
    pub(super) async fn check_brokers(&self, db: DbId) -> Result<(), String> {
        for protocol in [Port::Amqp, Port::Gearman].into_iter().filter_map(|port| self.protocol_of(port)) {
            protocol.check_goal(db, Goal::Spread(0)).await?;
        }
        Ok(())
    }
}

async fn answer_here(server: Arc<Server>, db: DbId, topic: Topic, body: Vec<u8>) -> Option<Vec<u8>> {
    match topic {
        Topic::Spread => Some(server.check_brokers(db).await.err().unwrap_or_default().into_bytes()),
        Topic::Amqp => server.protocol_of(Port::Amqp)?.answer(body).await,
        Topic::Management => server.protocol_of(Port::AmqpHttp)?.answer(body).await,
    }
}

/// Answers a question of another node.
pub(super) async fn answer(coordinator: &Coordinator, question: &[u8]) -> Vec<u8> {
    let [db, topic, body @ ..] = question else { return Vec::new() };
    let topic = [Topic::Spread, Topic::Amqp, Topic::Management].into_iter().find(|known| *known as u8 == *topic);
    let (Some(db), Some(topic)) = ((usize::from(*db) < DB_COUNT).then_some(DbId(*db)), topic) else {
        return Vec::new();
    };
    let Some(server) = coordinator.server.leading_server(db) else { return Vec::new() };
    answer_here(server, db, topic, body.to_vec()).await.map_or_else(|| vec![0], |body| [&[1], &body[..]].concat())
}
