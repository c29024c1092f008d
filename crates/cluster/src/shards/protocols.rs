//! The messages that a protocol sends to itself on the leader of shard 0.
//!
//! ```text
//! message   protocol:u8 bytes        0 is HTTP, 1 is S3
//! ```

use super::ShardManager;
use config::Port;
use net::rpc::Kind;
use service::Server;

/// The numbers are sent between nodes: only append.
const PORTS: [Port; 2] = [Port::Http, Port::S3];

/// Passes a message of another node to its protocol.
pub(crate) async fn deliver(server: &Server, body: &[u8]) -> Vec<u8> {
    if let Some((number, message)) = body.split_first()
        && let Some(protocol) = PORTS.get(usize::from(*number)).and_then(|port| server.protocol_of(*port))
    {
        protocol.on_message(message.to_vec()).await;
    }
    Vec::new()
}

/// Sends a message to the leader of shard 0, if there is one, and waits until its protocol has it.
pub(super) async fn send(shards: &ShardManager, port: Port, message: &[u8]) {
    if let Some((leader, protocol)) = shards.leader_of(0).zip(PORTS.iter().position(|known| *known == port)) {
        drop(shards.ask(leader, Kind::Message, [&[protocol as u8][..], message].concat()).await);
    }
}
