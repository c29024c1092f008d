//! Lets another node serve a client's connection. `cluster::forwarding` describes how.

use crate::executor::{Executor, NO_LEADER};
use crate::hooks::ReachError;
use crate::socket::Socket;
use base::DbId;
use clients::failures::Failure;
use config::Port;
use net::future::BoxFuture;
use std::sync::OnceLock;

/// The result of forwarding a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForwardResult {
    /// This node is done with the connection.
    Served,
    /// This node leads by now and must continue itself.
    BecameLeader,
    /// The other node has handed a RESP or HTTP connection back. This node must continue with the new input.
    HandedBack,
    /// No leader could be reached in time.
    NoLeader,
}

/// Carries connections to other nodes. `cluster` implements it.
pub trait Forwarder: Sync {
    /// Implements [`forward`].
    fn forward<'f>(
        &self,
        executor: &'f mut Executor,
        socket: &'f mut Socket,
        port: Port,
        input: &'f mut Vec<u8>,
    ) -> BoxFuture<'f, ForwardResult>;

    /// Implements [`forward_to_shard`].
    fn forward_to_shard<'f>(
        &self,
        executor: &'f mut Executor,
        socket: Socket,
        target: (Port, DbId),
        input: Vec<u8>,
    ) -> BoxFuture<'f, Result<(), Box<(Socket, ReachError)>>>;
}

/// There is one implementation, and it has no state.
static FORWARDER: OnceLock<&dyn Forwarder> = OnceLock::new();

/// Connects this crate to `cluster`. Call it before anything is served.
pub fn set_forwarder(forwarder: &'static dyn Forwarder) {
    FORWARDER.get_or_init(|| forwarder);
}

fn forwarder() -> &'static dyn Forwarder {
    *FORWARDER.get().expect("a process that serves clients has a forwarder")
}

/// Forwards a client to the leader, or hands it back to its first node. `input` is what the client has sent and has no response
/// to yet.
pub async fn forward(executor: &mut Executor, socket: &mut Socket, port: Port, input: &mut Vec<u8>) -> ForwardResult {
    executor.free_slot_on_leader(socket).await;
    let result = forwarder().forward(executor, socket, port, input).await;
    if result == ForwardResult::NoLeader {
        executor.server.statistics.failures.note(Failure::Unavailable, NO_LEADER);
    }
    result
}

/// Has the leader of a database serve a connection to its end. `input` is what that leader must read first.
///
/// # Errors
/// No leader was reached. The connection is returned, with the reason.
pub async fn forward_to_shard(
    executor: &mut Executor,
    socket: Socket,
    target: (Port, DbId),
    input: Vec<u8>,
) -> Result<(), Box<(Socket, ReachError)>> {
    let result = forwarder().forward_to_shard(executor, socket, target, input).await;
    // Using a spread database for queues is the client's mistake.
    if let Err(refused) = &result
        && !executor.server.database_kinds().is_spread(target.1)
    {
        executor.server.statistics.failures.note(Failure::Unavailable, refused.1);
    }
    result
}
