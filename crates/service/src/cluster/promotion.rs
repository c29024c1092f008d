//! CLUSTER FAILOVER on a follower: asks the leader to transfer the leadership to this member.
//!
//! The follower sends `CLUSTER FAILOVER TO` with its own number, as a forwarded client with the session of the real one. So
//! the leader checks that user's permissions, and leaders of every release understand the request.
//!
//! Deliberately not here: the transfer itself (`view`).
//!
//! Invariant: the client's own connection is not forwarded, so its next command still reaches this node.

use super::address::Address;
use super::forwarding::ForwardedClient;
use super::handshake::{self, Credentials, Purpose};
use crate::Server;
use crate::executor::NO_LEADER;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

/// Longest wait for the leader's reply. The leader itself gives up after 5 seconds.
const REPLY_TIME_MAX: Duration = Duration::from_secs(10);
/// Longest wait, after that reply, until this node serves commands.
const TAKEOVER_TIME_MAX: Duration = Duration::from_secs(5);
const REPLY_BYTES_MAX: u64 = 4096;

/// Returns when this node leads. The input of `client` is the request for the leader.
///
/// # Errors
/// An error reply: the leader refused or did not reply, or another member leads afterwards.
pub(crate) async fn promote(server: &Server, client: ForwardedClient) -> Result<(), String> {
    let (Some(cluster), Some(credentials)) = (&server.node.cluster, server.cluster_credentials()) else {
        return Err("ERR this node does not belong to a cluster".to_owned());
    };
    let leader = cluster.leader().ok_or(NO_LEADER)?;
    let address = cluster.members().get(leader).and_then(|member| member.address.parse::<Address>().ok());
    let reply = timeout(REPLY_TIME_MAX, ask(&address.ok_or(NO_LEADER)?, credentials, client)).await;
    let reply = reply.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let reply =
        reply.map_err(|error| format!("ERR the leader did not reply to the request for a transfer: {error}"))?;
    if let Some(error) = reply.strip_prefix('-') {
        return Err(error.trim_end().to_owned());
    }
    let successor = async {
        cluster.await_new_leader(leader).await;
        cluster.await_leader().await
    };
    match timeout(TAKEOVER_TIME_MAX, successor).await {
        Ok(successor) if successor == cluster.me() => Ok(()),
        Ok(successor) => Err(format!("ERR member {successor} became the leader instead of this one")),
        Err(_) => Err("ERR this member has not taken over in time; see CLUSTER MEMBERS".to_owned()),
    }
}

/// Sends the request and returns the reply, which is one line.
async fn ask(leader: &Address, credentials: &Credentials, client: ForwardedClient) -> io::Result<String> {
    let mut stream = handshake::dial(&leader.host, leader.port, credentials, Purpose::Client).await?;
    stream.write_all(&client.encode_with_replies()).await?;
    stream.flush().await?;
    let mut reply = String::new();
    match BufReader::new(stream.take(REPLY_BYTES_MAX)).read_line(&mut reply).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(reply),
    }
}
