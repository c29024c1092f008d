//! Where a connection gets its frames from: the client's socket, or the link to the client's relay.

use crate::failover::uplink::Uplink;
use service::executor::Transport;
use service::socket::{End, Socket, Unsent};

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
