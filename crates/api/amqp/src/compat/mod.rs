//! Forwards a client to the leader in a cluster without the feature `failover`.
//!
//! The leader replays the handshake, and checks the login again. The connection closes when that leader changes.
//!
//! Deliberately not here: carrying the bytes (the crate `cluster`).

use crate::refusal::Refusal;
use base::DbId;
use config::Port;
use service::executor::Executor;
use service::forwarding::{ForwardResult, forward, forward_to_shard};
use service::socket::{CLIENT_MIN_RATE, Socket};
use wire::amqp::{self, Method, MethodKind};

/// Forwards a client to the leader of the only shard. `input` begins with its connection.start-ok.
pub async fn forward_to_leader(executor: &mut Executor, socket: &mut Socket, input: &mut Vec<u8>) -> ForwardResult {
    if !input.starts_with(amqp::PROTOCOL_HEADER) {
        input.splice(..0, amqp::PROTOCOL_HEADER.iter().copied());
    }
    let outcome = forward(executor, socket, Port::Amqp, input).await;
    // Otherwise the leader may have taken the input.
    if outcome == ForwardResult::BecameLeader {
        input.drain(..amqp::PROTOCOL_HEADER.len());
    }
    outcome
}

/// Forwards a client to the leader of a database. `input` is all that it has sent after the protocol header.
pub async fn forward_to_database(executor: &mut Executor, socket: Socket, db: DbId, mut input: Vec<u8>) {
    input.splice(..0, amqp::PROTOCOL_HEADER.iter().copied());
    if let Err(refused) = forward_to_shard(executor, socket, (Port::Amqp, db), input).await {
        let ((mut socket, reason), mut out) = (*refused, Vec::new());
        let Refusal { code, text } = Refusal::connection_forced(reason.to_string());
        let (class, method) = MethodKind::Open.id();
        amqp::write_method(&mut out, 0, &Method::Close { code, text: text.as_bytes(), class, method });
        // The connection ends in either case.
        _ = socket.send(&out, CLIENT_MIN_RATE).await;
        socket.close().await;
    }
}
