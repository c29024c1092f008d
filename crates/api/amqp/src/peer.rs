//! Where a connection gets its frames from: the client's socket, or the link to the client's relay.

use crate::failover::link::Farewell;
use crate::failover::uplink::Uplink;
use service::executor::Transport;
use service::socket::{End, Socket, Unsent};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for each step of the opening and closing handshakes.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Read size for input that is discarded.
const DISCARDED_BYTES: usize = 64 << 10;

/// The other end of a connection.
pub enum Peer {
    /// The client's socket, and the output that is committed but not sent yet.
    Client(Box<Socket>, Unsent),
    /// The client's relay.
    Relay(Box<Uplink>),
}

impl Peer {
    /// The link, if the connection is the session of a relay.
    #[inline]
    pub fn uplink(&mut self) -> Option<&mut Uplink> {
        match self {
            Peer::Client(..) => None,
            Peer::Relay(uplink) => Some(uplink),
        }
    }

    /// The committed output that the client has not accepted yet.
    #[inline]
    pub fn unread_bytes(&self) -> usize {
        match self {
            Peer::Client(_, unsent) => unsent.len(),
            Peer::Relay(uplink) => uplink.unread_bytes(),
        }
    }

    /// What notices a disconnect while a command waits.
    pub fn transport(&mut self) -> &mut dyn Transport {
        match self {
            Peer::Client(socket, _) => &mut **socket,
            Peer::Relay(uplink) => &mut **uplink,
        }
    }

    /// As [`Socket::exchange`].
    pub async fn exchange(&mut self, input: &mut Vec<u8>, bytes_wanted: usize) -> Result<usize, End> {
        match self {
            Peer::Client(socket, unsent) => socket.exchange(unsent, input, bytes_wanted).await,
            Peer::Relay(uplink) => Box::pin(uplink.exchange(input)).await,
        }
    }
}

/// Sends the remaining output, then discards input until the client disconnects, for at most [`HANDSHAKE_TIMEOUT`].
///
/// Some clients keep sending messages after connection.close. If the socket closed at once, the kernel would reset
/// the connection, and the client would see an error instead of connection.close-ok.
pub async fn linger(socket: &mut Socket, unsent: &mut Unsent, farewell: Farewell) -> Result<(), End> {
    let closing = async {
        while !unsent.is_empty() {
            socket.exchange(unsent, &mut Vec::new(), 0).await?;
        }
        if farewell != Farewell::ByClient {
            // The client did not initiate the close, so it waits for the end of the stream.
            socket.shut().await?;
        }
        let mut dropped = Vec::new();
        let client = Arc::clone(socket.client());
        while let Some(Ok(_)) = client.unless_quiet(socket.exchange(unsent, &mut dropped, DISCARDED_BYTES)).await {
            dropped.clear();
        }
        Ok(())
    };
    timeout(HANDSHAKE_TIMEOUT, closing).await.unwrap_or(Err(End::TooSlow))
}
