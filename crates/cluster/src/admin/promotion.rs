//! CLUSTER FAILOVER on a follower: asks the leader to transfer the leadership to this member.
//!
//! The follower sends `CLUSTER FAILOVER TO` with its own number, as a forwarded client with the session of the real one. So
//! the leader checks that user's permissions, and leaders of every release understand the request.
//!
//! Deliberately not here: the transfer itself (`view`).

use crate::forwarding::RETRY_INTERVAL;
use crate::member::coordinator::dial_member;
use net::handshake::{Credentials, Purpose};
use node::cluster::Cluster;
use replication::MemberId;
use service::Server;
use service::executor::NO_LEADER;
use service::server::forwarded_client::ForwardedClient;
use std::fmt;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

/// Longest wait for the leader's reply. The leader itself gives up after 5 seconds.
const REPLY_TIME_MAX: Duration = Duration::from_secs(10);
/// Longest wait, after that reply, until this node serves commands.
const TAKEOVER_TIME_MAX: Duration = Duration::from_secs(5);
/// Longest wait for an election and the reply of its winner.
const FORCED_TIME_MAX: Duration = Duration::from_secs(15);
const REPLY_BYTES_MAX: u64 = 4096;

/// Why this member has not become the leader. `Display` is the error reply.
#[derive(Debug)]
pub(crate) enum PromotionError {
    NoCluster,
    NoLeader,
    /// A forced promotion has waited in vain for a leader.
    NoElection,
    Unanswered(io::Error),
    /// The leader has sent this reply.
    RefusedByLeader(String),
    OtherLeader(MemberId),
    TimedOut,
}

impl fmt::Display for PromotionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PromotionError::NoCluster => f.write_str("ERR this node does not belong to a cluster"),
            PromotionError::NoLeader => f.write_str(NO_LEADER),
            PromotionError::NoElection => {
                write!(f, "{NO_LEADER}. If the majority is lost, see `larder cluster rescue`")
            }
            PromotionError::Unanswered(source) => {
                write!(f, "ERR the leader did not reply to the request for a transfer: {source}")
            }
            PromotionError::RefusedByLeader(reply) => f.write_str(reply),
            PromotionError::OtherLeader(member) => {
                write!(f, "ERR member {member} became the leader instead of this one")
            }
            PromotionError::TimedOut => f.write_str("ERR this member has not taken over in time; see CLUSTER MEMBERS"),
        }
    }
}

impl std::error::Error for PromotionError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            PromotionError::Unanswered(source) => Some(source),
            _ => None,
        }
    }
}

/// Returns when this node leads. The input of `client` is the request for the leader.
///
/// If `is_forced` and the leader has failed, the other members first elect one. Unless this node wins, it asks the winner.
pub(crate) async fn promote(server: &Server, client: &ForwardedClient, is_forced: bool) -> Result<(), PromotionError> {
    let (Some(cluster), Some(credentials)) = (&server.node.cluster, server.cluster_credentials()) else {
        return Err(PromotionError::NoCluster);
    };
    let (leader, reply) = if is_forced {
        let asked = timeout(FORCED_TIME_MAX, ask_any_leader(cluster, credentials, client)).await;
        match asked.map_err(|_| PromotionError::NoElection)? {
            Some(asked) => asked,
            None => return Ok(()),
        }
    } else {
        let leader = cluster.leader().ok_or(PromotionError::NoLeader)?;
        let reply = timeout(REPLY_TIME_MAX, ask(cluster, leader, credentials, client)).await;
        let reply = reply.unwrap_or_else(|elapsed| Err(elapsed.into()));
        (leader, reply.map_err(PromotionError::Unanswered)?)
    };
    if let Some(error) = reply.strip_prefix('-') {
        return Err(PromotionError::RefusedByLeader(error.trim_end().to_owned()));
    }
    let successor = async {
        cluster.await_new_leader(leader).await;
        cluster.await_leader().await
    };
    match timeout(TAKEOVER_TIME_MAX, successor).await {
        Ok(successor) if successor == cluster.me() => Ok(()),
        Ok(successor) => Err(PromotionError::OtherLeader(successor)),
        Err(_) => Err(PromotionError::TimedOut),
    }
}

/// Sends the request to each leader in turn. Returns the first that replies, and its reply; `None` if this node is elected.
async fn ask_any_leader(
    cluster: &Cluster,
    credentials: &Credentials,
    client: &ForwardedClient,
) -> Option<(MemberId, String)> {
    loop {
        let leader = cluster.await_leader().await;
        if leader == cluster.me() {
            return None;
        }
        tokio::select! {
            reply = ask(cluster, leader, credentials, client) => match reply {
                // The others can know the winner of an election before its own commands do.
                Ok(reply) if !reply.starts_with("-CLUSTERDOWN") => return Some((leader, reply)),
                _ => tokio::time::sleep(RETRY_INTERVAL).await,
            },
            _ = cluster.await_new_leader(leader) => {}
        }
    }
}

/// Sends the request and returns the reply, which is one line.
async fn ask(
    cluster: &Cluster,
    leader: MemberId,
    credentials: &Credentials,
    client: &ForwardedClient,
) -> io::Result<String> {
    let mut stream = dial_member(cluster, leader, credentials, Purpose::Client).await?;
    stream.write_all(&client.encode_with_replies()).await?;
    stream.flush().await?;
    let mut reply = String::new();
    match BufReader::new(stream.take(REPLY_BYTES_MAX)).read_line(&mut reply).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(reply),
    }
}
