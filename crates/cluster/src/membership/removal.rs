//! Checks which members know that a member was removed.
//!
//! ```text
//! request  ─► cluster:16 number:u64
//! reply    ─► 1 if the receiver knows that the cluster removed this member, else 0
//! ```
//! A member that is stopped while it is removed does not learn of that. So a member without a leader asks the others.
//!
//! Other members may still count a removed member as a voter. If the leader is lost, they cannot elect a new one without it.
//! So it keeps voting until a majority knows of its removal; at least one of that majority survives and informs the rest
//! during the election. The reply to the removal waits for that, too. Finally, the file `MARKER_FILE` in the data directory
//! prevents the member from starting again and from being rescued.
//!
//! Invariant: only a member of the same cluster can report a removal. `larder cluster rescue` creates a new cluster, so a
//! node that was rescued by mistake cannot stop the others.

use crate::member::coordinator::Coordinator;
use net::address::Endpoint;
use net::handshake::{self, Credentials, Purpose};
use net::stream::Stream;
use node::cluster::Cluster;
use replication::{ClusterId, Member, MemberId, Role};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;

/// Pause before the others are asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Longest wait for an answer.
const REPLY_TIME_MAX: Duration = Duration::from_secs(5);

/// What a node asks others: have you heard that this member of this cluster was removed?
#[derive(Clone, Copy)]
struct RemovalQuery {
    cluster: ClusterId,
    gone: MemberId,
}

async fn ask(other: Member, credentials: Credentials, query: RemovalQuery) -> io::Result<bool> {
    ask_on(handshake::dial_member(&other, &credentials, Purpose::Removal).await?, query).await
}

/// Whether the node at `endpoint` has heard that `cluster` removed the member `gone`. Every release answers this.
pub(crate) async fn is_known_at(
    endpoint: &Endpoint,
    credentials: &Credentials,
    cluster: ClusterId,
    gone: MemberId,
) -> bool {
    let Ok(stream) = handshake::dial(&endpoint.host, endpoint.port, credentials, Purpose::Removal).await else {
        return false;
    };
    ask_on(stream, RemovalQuery { cluster, gone }).await.unwrap_or(false)
}

async fn ask_on(mut stream: Stream, query: RemovalQuery) -> io::Result<bool> {
    stream.write_all(&query.cluster.0).await?;
    stream.write_u64(query.gone.0).await?;
    Ok(tokio::time::timeout(REPLY_TIME_MAX, stream.read_u8()).await?? == 1)
}

/// Whether another member has heard that the cluster removed this one.
pub(crate) async fn is_known(cluster: &Cluster, credentials: &Credentials) -> bool {
    let (members, me) = (cluster.members(), cluster.me());
    let query = RemovalQuery { cluster: members.cluster, gone: me };
    let others = members.list().iter().filter(|member| member.id != me).cloned();
    let mut asked: JoinSet<_> = others.map(|other| ask(other, credentials.clone(), query)).collect();
    while let Some(answer) = asked.join_next().await {
        if matches!(answer, Ok(Ok(true))) {
            return true;
        }
    }
    false
}

/// Waits until a majority of the voters has heard that the cluster removed the member `gone`.
pub(crate) async fn await_majority_ack(cluster: &Cluster, credentials: &Credentials, gone: MemberId) {
    let (members, me) = (cluster.members(), cluster.me());
    let query = RemovalQuery { cluster: members.cluster, gone };
    let mut others: Vec<Member> =
        members.list().iter().filter(|one| one.role == Role::Voter && one.id != gone).cloned().collect();
    let majority = others.len() / 2 + 1;
    others.retain(|one| one.id != me);
    // Each by itself: one that has vanished must not keep the others from being asked again.
    let until_heard = |other: Member| {
        let credentials = credentials.clone();
        async move {
            while !ask(other.clone(), credentials.clone(), query).await.is_ok_and(|has_heard| has_heard) {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    };
    let mut hearing: JoinSet<()> = others.into_iter().map(until_heard).collect();
    // A leader that removes another member has heard of it itself.
    for _ in usize::from(me != gone)..majority {
        hearing.join_next().await;
    }
}

/// Answers a member that asks.
pub(crate) async fn serve(coordinator: &Coordinator, mut stream: Stream) -> io::Result<()> {
    let Some(cluster) = &coordinator.node.cluster else { return Ok(()) };
    let mut asked = [0; 16];
    stream.read_exact(&mut asked).await?;
    let id = MemberId(stream.read_u64().await?);
    let members = cluster.members();
    let is_removed = members.cluster == ClusterId(asked) && members.was_removed(id);
    stream.write_u8(u8::from(is_removed)).await?;
    stream.flush().await
}
