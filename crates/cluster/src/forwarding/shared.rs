//! The connection to the leader that the forwarded RESP clients of a node share. Each has a channel of it (ADR 0046).

use super::{Upstream, serve_client};
use crate::member::coordinator::{Coordinator, dial_member};
use config::Port;
use net::forwarded::ForwardedStream;
use net::handshake::{Credentials, Purpose};
use net::multiplex::Multiplexer;
use net::stream::Stream;
use node::cluster::Cluster;
use replication::MemberId;
use service::forwarding::client::ForwardedClient;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// If the leader has not accepted a channel after this time, new clients use a new connection. After a network partition, that
/// works sooner than the old one.
const OPEN_TIME_MAX: Duration = Duration::from_secs(2);

/// The connection that new clients use, and the member that it leads to.
#[derive(Default)]
pub(crate) struct SharedConnection(tokio::sync::Mutex<Option<(MemberId, Arc<Multiplexer>)>>);

impl SharedConnection {
    /// Opens a channel to `leader`.
    pub(super) async fn open(
        &self,
        cluster: &Cluster,
        leader: MemberId,
        credentials: &Credentials,
    ) -> io::Result<Stream> {
        let multiplexer = self.connect(cluster, leader, credentials).await?;
        let opened = tokio::time::timeout(OPEN_TIME_MAX, multiplexer.open()).await;
        opened.inspect_err(|_| multiplexer.retire())?.map(Stream::Channel)
    }

    async fn connect(
        &self,
        cluster: &Cluster,
        leader: MemberId,
        credentials: &Credentials,
    ) -> io::Result<Arc<Multiplexer>> {
        let mut current = self.0.lock().await;
        if let Some((member, multiplexer)) = &*current {
            if *member == leader && multiplexer.is_usable() {
                return Ok(Arc::clone(multiplexer));
            }
            multiplexer.retire();
        }
        let stream = Box::pin(dial_member(cluster, leader, credentials, Purpose::SharedClients)).await?;
        let multiplexer = Arc::<Multiplexer>::default();
        *current = Some((leader, Arc::clone(&multiplexer)));
        let own = Arc::clone(&multiplexer);
        tokio::spawn(async move { own.run(stream, drop).await });
        Ok(multiplexer)
    }
}

/// Serves the clients of a connection that another node has opened.
pub(crate) async fn serve(coordinator: &Coordinator, stream: Stream) -> io::Result<()> {
    let upstream = Upstream::of(&stream)?;
    let accept = |mut channel| {
        let server = Arc::clone(&coordinator.server);
        tokio::spawn(async move {
            if let Ok((forwarded, Port::Resp)) = ForwardedClient::read_framed(&mut channel).await {
                let stream = Stream::Forwarded(Box::new(ForwardedStream::new(Stream::Channel(channel))));
                serve_client(server, stream, upstream, forwarded, Port::Resp, false).await;
            }
        });
    };
    Arc::<Multiplexer>::default().run(stream, accept).await
}
