//! The leader of a shard asks all members what they have kept from before: their AMQP proxies, and an earlier leader (ADR 0074).
//!
//! ```text
//! question   0 topic:u8 shard:u32 databases:u16        framed as in `brokers.rs`
//! answer     member:u64 first_term:u64 id:u64*         the ids are of its proxies to those databases
//! ```
//! Numbers are little-endian. It needs the feature `failover`.
//!
//! Invariant: silence proves nothing. Only a member that answers, or whose host refuses the connection, is accounted for.

use super::ShardManager;
use base::{Reader, Truncated};
use net::rpc::Kind;
use replication::{MemberId, Role};
use service::Server;
use service::shards::databases::Topic;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The longest wait for a member.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

struct Answer {
    /// The id of its replica in the shard; 0 if it has none.
    member: MemberId,
    /// The first term in which its process has known a leader of the shard; 0 if there is none.
    first_term: u64,
    proxies: Vec<u64>,
}

/// Answers the body of a question.
pub(super) fn answer(main: &Server, body: &[u8]) -> Result<Vec<u8>, Truncated> {
    let mut reader = Reader::new(body);
    let replica = main.shards().server_of(u32::from_le_bytes(reader.array()?));
    let dbs = u16::from_le_bytes(reader.array()?);
    let cluster = replica.as_ref().and_then(|replica| replica.node.cluster.as_ref());
    let head = cluster.map_or([0, 0], |cluster| [cluster.me().0, cluster.first_term()]);
    let proxies = main.shards().amqp_proxies.lock();
    let ids = proxies.iter().filter(|(_, db)| dbs >> db.0 & 1 == 1).map(|(id, _)| *id);
    Ok(head.into_iter().chain(ids).flat_map(u64::to_le_bytes).collect())
}

/// Asks all members, including this one.
fn ask_all(server: &Server) -> Option<JoinSet<io::Result<Answer>>> {
    let coordinator = ShardManager::of(server).coordinator().ok()?;
    let mut question = vec![0, Topic::Poll as u8];
    question.extend(server.shard().to_le_bytes());
    question.extend(server.whole_databases().to_le_bytes());
    let mut asked = JoinSet::new();
    for node in coordinator.cluster().members().list().iter().map(|member| member.id.0) {
        let coordinator = Arc::clone(&coordinator);
        let question = question.clone();
        asked.spawn(async move {
            let bytes = timeout(ANSWER_TIME_MAX, coordinator.ask(node, Kind::Broker, question)).await??;
            let mut numbers = bytes.as_chunks::<8>().0.iter().copied().map(u64::from_le_bytes);
            let member = MemberId(numbers.next().ok_or(io::ErrorKind::InvalidData)?);
            let first_term = numbers.next().ok_or(io::ErrorKind::InvalidData)?;
            Ok(Answer { member, first_term, proxies: numbers.collect() })
        });
    }
    Some(asked)
}

/// Implements [`Router::open_proxies`](service::hooks::Router::open_proxies).
pub(super) async fn open_proxies(server: &Server) -> Option<BTreeSet<u64>> {
    let mut asked = ask_all(server)?;
    let mut ids = BTreeSet::new();
    while let Some(joined) = asked.join_next().await {
        match joined.ok()? {
            Ok(answer) => ids.extend(answer.proxies),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
            Err(_) => return None,
        }
    }
    Some(ids)
}

/// Implements [`Router::has_restarted`](service::hooks::Router::has_restarted).
pub(super) async fn has_restarted(server: &Server) -> bool {
    if ShardManager::of(server).activated.lock().contains(&server.shard()) {
        return false;
    }
    let earlier_terms = 1..server.node.journal.term();
    let cluster = server.node.cluster.as_ref().filter(|cluster| !earlier_terms.contains(&cluster.first_term()));
    let Some(members) = cluster.map(node::cluster::Cluster::members) else { return false };
    let Some(mut asked) = ask_all(server) else { return members.list().len() == 1 };
    let mut restarted_count = 0;
    while let Some(joined) = asked.join_next().await {
        let answer = match joined {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => continue,
            _ => return false,
        };
        if earlier_terms.contains(&answer.first_term) || !answer.proxies.is_empty() {
            return false;
        }
        restarted_count += usize::from(members.role(answer.member) == Some(Role::Voter));
    }
    members.list().iter().filter(|member| member.role == Role::Voter).count() < 2 * restarted_count
}
