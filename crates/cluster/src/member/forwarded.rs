//! Serves a client that another node has forwarded, like any other connection.
//!
//! Deliberately not here: how it is forwarded (`forwarding`, `shards::to_shard`, `compat::shared_clients`).

use config::Port;
use engine::host::Clients;
use engine::waiting::ClientNode;
use net::stream::Stream;
use replication::MemberId;
use service::Server;
use service::protocol::Accepted;
use service::server::forwarded_client::ForwardedClient;
use service::socket::Socket;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

/// Checks that the node answers which has forwarded a client, if it has named itself.
pub(crate) fn monitor_source(server: &Server, source: Option<MemberId>) -> Option<Arc<ClientNode>> {
    source.map(|member| server.router().monitor_node(member.0))
}

/// The TCP connection on which a client is forwarded.
#[derive(Clone, Copy)]
pub(crate) struct Upstream {
    peer: SocketAddr,
    local: SocketAddr,
    descriptor: RawFd,
    /// The member that has opened it, if it is known.
    source: Option<MemberId>,
}

impl Upstream {
    pub(crate) fn of(stream: &Stream, source: Option<MemberId>) -> io::Result<Upstream> {
        let tcp = stream.tcp();
        Ok(Upstream { peer: tcp.peer_addr()?, local: tcp.local_addr()?, descriptor: tcp.as_raw_fd(), source })
    }
}

/// Serves a forwarded client until its connection ends, or `gone` is ready.
pub(crate) async fn serve_client(
    server: Arc<Server>,
    stream: Stream,
    upstream: Upstream,
    mut forwarded: ForwardedClient,
    (port, is_replayed): (Port, bool),
    gone: impl Future<Output = ()>,
) {
    let peer = forwarded.address().unwrap_or(upstream.peer);
    // HTTP APIs build URLs of this node from the local address.
    let (id, local) = forwarded.origin().filter(|_| port == Port::Resp).unzip();
    let local = local.flatten().unwrap_or(upstream.local);
    let Some(client) = server.register_client(port, id, (peer, local), &upstream.descriptor) else {
        return;
    };
    if let Some(source) = upstream.source {
        client.set_first_node(source);
    }
    let (clients, id) = (Arc::clone(&server.clients), client.id());
    let mut socket = Socket::new(stream, client);
    socket.read_ahead = forwarded.take_input().into();
    let mut served = Accepted { server, port, socket, forwarded: Some(forwarded), is_replayed }.serve();
    tokio::select! {
        biased;
        () = &mut served => {}
        () = gone => {
            clients.kill(id);
            served.await;
        }
    }
    clients.unregister(id);
}
