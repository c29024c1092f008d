//! What protocols know about shards, and the messages that a protocol sends to itself on the leader of shard 0.
//!
//! ```text
//! message   protocol:u8 bytes        0 is HTTP, 1 is S3
//! ```

use super::link::Kind;
use crate::Server;
use base::DbId;
use config::Port;
use node::manifest::Features;
use placement::NodeId;
use std::io;
use std::time::Duration;

/// The numbers are sent between nodes: only append.
const PORTS: [Port; 2] = [Port::Http, Port::S3];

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
        let (shards, protocol) = (self.shards(), PORTS.iter().position(|known| *known == port));
        if let Some((leader, protocol)) = shards.leader_of(0).zip(protocol) {
            let sent = shards.ask(leader, Kind::Message, [&[protocol as u8][..], message].concat());
            drop(tokio::time::timeout(time_max, sent).await);
        }
    }
}

/// Passes a message of another node to its protocol.
pub(super) async fn deliver(server: &Server, body: &[u8]) -> Vec<u8> {
    if let Some((number, message)) = body.split_first()
        && let Some(protocol) = PORTS.get(usize::from(*number)).and_then(|port| server.protocol_of(*port))
    {
        protocol.on_message(message.to_vec()).await;
    }
    Vec::new()
}

impl super::Shards {
    /// Sends a request about a lease of blob files (`placed::lease`).
    pub(in crate::cluster) async fn ask_lessor(&self, node: NodeId, request: Vec<u8>) -> io::Result<Vec<u8>> {
        self.ask(node, Kind::Lease, request).await
    }
}
