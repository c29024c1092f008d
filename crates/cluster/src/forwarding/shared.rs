//! The connection to the leader that the forwarded RESP clients of a node share. Each has a channel of it (ADR 0046).

use super::{Upstream, serve_client};
use crate::member::coordinator::Coordinator;
use config::Port;
use net::forwarded::ForwardedStream;
use net::multiplex::Multiplexer;
use net::stream::Stream;
use service::forwarding::client::ForwardedClient;
use std::io;
use std::sync::Arc;

/// Serves the clients of a connection that another node has opened.
pub(crate) async fn serve(coordinator: &Coordinator, stream: Stream) -> io::Result<()> {
    let upstream = Upstream::of(&stream)?;
    let accept = |mut channel| {
        let server = Arc::clone(&coordinator.server);
        net::tasks::spawn(async move {
            if let Ok((forwarded, Port::Resp)) = ForwardedClient::read_framed(&mut channel).await {
                let stream = Stream::Forwarded(Box::new(ForwardedStream::new(Stream::Channel(channel))));
                serve_client(server, stream, upstream, forwarded, (Port::Resp, false), std::future::pending()).await;
            }
        });
    };
    Arc::<Multiplexer>::default().run(stream, accept).await
}
