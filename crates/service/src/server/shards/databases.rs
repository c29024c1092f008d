//! What protocols know about the shards of databases.
//!
//! AMQP and gearman keep state in the memory of one node. So the leader of a database's shard serves all their clients, and a
//! spread database has none.

use crate::Server;
use crate::hooks::ReachError;
use base::{DB_COUNT, DbId};
use clients::Client;
use config::Port;
use engine::footprint::Kinds;
use engine::shards::Goal;
use keyspace::CATALOG_PARTITION;
use node::manifest::Features;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::AbortHandle;

impl Server {
    /// Whether the cluster has the feature `shards`, so that its nodes answer calls.
    pub fn has_calls(&self) -> bool {
        self.node.cluster.is_some() && self.node.features.is_enabled(Features::SHARDS)
    }

    /// Whether a database is detached or spread.
    #[inline]
    pub fn is_routed(&self, db: DbId) -> bool {
        self.shards().kinds().is_detached(db)
    }

    /// Whether a database is detached or spread, or will be.
    pub fn has_goal(&self, db: DbId) -> bool {
        self.is_routed(db) || self.shards().map().goals.contains_key(&db)
    }

    /// How many shards have a part of a database.
    pub fn shard_count(&self, db: DbId) -> usize {
        self.shards().map().of_database(db).count()
    }

    /// Passes a message to [`Protocol::on_message`](crate::protocol::Protocol::on_message) on the leader of shard 0, and waits
    /// up to `time_max` for that. Without a leader, the message is lost. `port` is `Http` or `S3`.
    pub async fn tell_leader(&self, port: Port, message: &[u8], time_max: Duration) {
        let _ = tokio::time::timeout(time_max, self.router().tell_leader(port, message)).await; // The message may be lost.
    }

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
        if self.process.site.role().refusal().is_some() {
            return Some(format!("this site is not the primary; its role is `{}`", self.process.site.role().name()));
        }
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
            net::tasks::spawn(closing).abort_handle()
        }))
    }

    /// Has the leader of a database's shard answer a question, on this node or another. The question is answered at most once.
    pub async fn ask_leader(&self, db: DbId, topic: Topic, body: &[u8]) -> Result<Vec<u8>, ReachError> {
        self.router().ask_leader(db, topic, body).await
    }
}

net::tags! {
    /// What the leader of a database is asked about. The numbers are sent between nodes: never reuse one.
    pub enum Topic {
        /// Why the database cannot be spread. The answer is empty if it can.
        Spread = 1,
        /// A question for the protocol of `amqp-port`.
        Amqp = 2,
        /// A question for the protocol of `amqp-http-port`.
        Management = 3,
        /// What a member has kept from before an election. Any member answers it.
        Poll = 4,
        /// The value of a node setting. It needs the feature `failover`.
        Setting = 5,
        /// The answer is empty, and follows the messages that the shard has published so far. It needs the feature `failover`.
        Messages = 6,
    }
}

/// Closes a connection when its database leaves the shard. Dropping it ends that.
#[must_use]
pub struct DepartureGuard(Option<AbortHandle>);

impl Drop for DepartureGuard {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}

/// Why AMQP and gearman cannot use a spread database.
pub fn spread_refusal(db: DbId) -> String {
    format!("database {} is spread, so AMQP and gearman cannot use it", db.0)
}

/// The databases whose bits are set.
pub fn databases_in(bits: u16) -> impl Iterator<Item = DbId> {
    (0..DB_COUNT as u8).filter(move |db| bits >> db & 1 == 1).map(DbId)
}
