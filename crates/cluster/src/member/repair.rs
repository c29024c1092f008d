//! Carries a replica's requests for good copies of damaged data.
//!
//! ```text
//! request  ─► 4:u8 cluster:16 member:u64 bytes:u32 body          on a connection for `Discovery`; big-endian
//! answer   ─► bytes:u32 body                                     empty if that replica is not open
//! ```
//! An earlier release closes the connection without an answer, and changes nothing. So this needs no feature.
//!
//! Deliberately not here: the bodies (`node::cluster`).

use super::coordinator::{Coordinator, dial_member};
use net::handshake::Purpose;
use net::stream::Stream;
use net::tasks::run_blocking;
use node::Node;
use node::cluster::Cluster;
use replication::{ClusterId, MemberId};
use sharding::node_of;
use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

pub(crate) const REQUEST_TAG: u8 = 4;
/// A body has at most a record, or two keys.
const BODY_BYTES_MAX: u32 = journal::BODY_BYTES_MAX + 1024;
/// Longest time for a request. The other replica may have to search its journal, or to convert a collection.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);

async fn write_body(stream: &mut Stream, body: &[u8]) -> io::Result<()> {
    stream.write_u32(u32::try_from(body.len()).map_err(|_| io::ErrorKind::InvalidInput)?).await?;
    stream.write_all(body).await?;
    stream.flush().await
}

async fn read_body(stream: &mut Stream, bytes: u32) -> io::Result<Vec<u8>> {
    if BODY_BYTES_MAX < bytes {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut body = vec![0; bytes as usize];
    stream.read_exact(&mut body).await.map(|_| body)
}

/// Implements [`node::cluster::ClusterHooks::ask`] for the replica with this `cluster`. Blocks.
pub(crate) fn ask(
    coordinator: &Arc<Coordinator>,
    cluster: &Cluster,
    member: MemberId,
    request: Vec<u8>,
) -> io::Result<Vec<u8>> {
    let head = [&[REQUEST_TAG][..], &cluster.members().cluster.0, &member.0.to_be_bytes()].concat();
    let ((sender, answer), own) = (mpsc::sync_channel(1), Arc::clone(coordinator));
    let exchange = async move {
        let node = MemberId(node_of(member));
        let mut stream = dial_member(own.cluster(), node, &own.credentials, Purpose::Discovery).await?;
        let asked = async {
            stream.write_all(&head).await?;
            write_body(&mut stream, &request).await?;
            stream.read_u32().await
        };
        match asked.await {
            Ok(0) => Err(io::ErrorKind::NotFound.into()),
            Ok(bytes) => read_body(&mut stream, bytes).await,
            Err(error) if is_closed(&error) => Err(io::ErrorKind::Unsupported.into()),
            Err(error) => Err(error),
        }
    };
    // The caller may hold a partition for which the threads of the clients wait.
    net::tasks::spawn_on(&coordinator.peer_runtime, async move {
        drop(sender.send(timeout(REQUEST_TIME_MAX, exchange).await));
    });
    answer.recv_timeout(REQUEST_TIME_MAX).map_err(|_| io::ErrorKind::TimedOut)??
}

fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
}

/// Answers a request whose tag was read.
pub(crate) async fn serve(coordinator: &Coordinator, mut stream: Stream) -> io::Result<()> {
    let received = async {
        let mut cluster = [0; 16];
        stream.read_exact(&mut cluster).await?;
        let member = MemberId(stream.read_u64().await?);
        let bytes = stream.read_u32().await?;
        io::Result::Ok((ClusterId(cluster), member, read_body(&mut stream, bytes).await?))
    };
    let (cluster, member, request) = timeout(REQUEST_TIME_MAX, received).await??;
    let is_meant = |node: &Arc<Node>| {
        node.cluster.as_ref().is_some_and(|own| (own.members().cluster, own.me()) == (cluster, member))
    };
    let node = coordinator.server.shards().local_nodes(&coordinator.node).into_iter().find(is_meant);
    let answer = run_blocking(move || node.map_or_else(Vec::new, |node| node.answer_replica(&request))).await;
    timeout(REQUEST_TIME_MAX, write_body(&mut stream, &answer)).await?
}
