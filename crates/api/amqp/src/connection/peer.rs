//! Where a connection gets its frames from: the client's socket, or the link to the client's proxy.

use crate::failover::uplink::Uplink;
use service::executor::Transport;
use service::socket::{End, Socket, Unsent};

/// The other end of a connection.
pub enum Peer {
    /// The client's socket, and the output that is committed but not sent yet.
    Client(Box<Socket>, Unsent),
    /// The client's proxy.
    Proxy(Box<Uplink>),
}

impl Peer {
    /// The link, if the connection is the session of a proxy.
    #[inline]
    pub fn uplink(&mut self) -> Option<&mut Uplink> {
        match self {
            Peer::Client(..) => None,
            Peer::Proxy(uplink) => Some(uplink),
        }
    }

    /// The committed output that the client has not accepted yet.
    #[inline]
    pub fn unread_bytes(&self) -> usize {
        match self {
            Peer::Client(_, unsent) => unsent.len(),
            Peer::Proxy(uplink) => uplink.unread_bytes(),
        }
    }

    /// What notices a disconnect while a command waits.
    pub fn transport(&mut self) -> &mut dyn Transport {
        match self {
            Peer::Client(socket, _) => &mut **socket,
            Peer::Proxy(uplink) => &mut **uplink,
        }
    }

    /// As [`Socket::exchange`].
    pub async fn exchange(&mut self, input: &mut Vec<u8>, bytes_wanted: usize) -> Result<usize, End> {
        match self {
            Peer::Client(socket, unsent) => socket.exchange(unsent, input, bytes_wanted).await,
            Peer::Proxy(uplink) => Box::pin(uplink.exchange(input)).await,
        }
    }
}
