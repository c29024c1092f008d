//! The connection to the leader that the forwarded RESP clients of a node share. Each has a channel of it (ADR 0046).

use crate::member::coordinator::Coordinator;
use crate::member::forwarded::{Upstream, monitor_source, serve_client};
use crate::member::shared_connection::SharedConnection;
use config::Port;
use net::forwarded::ForwardedStream;
use net::handshake::{Credentials, Purpose};
use net::multiplex::Multiplexer;
use net::stream::Stream;
use node::cluster::Cluster;
use replication::MemberId;
use service::Server;
use service::server::forwarded_client::ForwardedClient;
use std::io;
use std::sync::Arc;

/// Opens a channel for a client. Returns `None` if the leader does not know shared connections.
pub(crate) async fn open(
    server: &Server,
    cluster: &Cluster,
    leader: MemberId,
    credentials: &Credentials,
) -> io::Result<Option<Stream>> {
    let shared = server.process.extension(SharedConnection::default);
    match shared.open(cluster, leader, credentials, Purpose::SharedClients).await {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
        opened => opened.map(Some),
    }
}

/// Serves the clients of a connection that another node has opened.
pub(crate) async fn serve(coordinator: &Coordinator, stream: Stream, source: Option<MemberId>) -> io::Result<()> {
    let upstream = Upstream::of(&stream, source)?;
    let accept = |mut channel| {
        let server = Arc::clone(&coordinator.server);
        net::tasks::spawn(async move {
            if let Ok((mut forwarded, Port::Resp)) = ForwardedClient::read_framed(&mut channel).await {
                forwarded.node = monitor_source(&server, source);
                let stream = Stream::Forwarded(Box::new(ForwardedStream::new(Stream::Channel(channel))));
                serve_client(server, stream, upstream, forwarded, (Port::Resp, false), std::future::pending()).await;
            }
        });
    };
    Arc::<Multiplexer>::default().run(stream, accept).await
}
