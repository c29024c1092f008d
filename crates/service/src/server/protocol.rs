//! The interface between the server and a protocol such as HTTP or AMQP.
//!
//! Each protocol owns its state and is registered at startup. The listener calls it once for each connection.
//!
//! Deliberately not here: RESP, which is always present (`resp.rs`).

use crate::Server;
use crate::error::ErrorReply;
use crate::server::forwarded_client::ForwardedClient;
use crate::socket::Socket;
use base::DbId;
use clients::Client;
use config::Port;
use engine::shards::Goal;
use net::future::BoxFuture;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

pub use node::cluster::LeaderEpoch;

/// A protocol that serves connections on some ports.
pub trait Protocol: Send + Sync {
    /// Whether this protocol is spoken on `port`.
    fn serves(&self, port: Port) -> bool;

    /// Serves a client until its connection ends.
    fn serve(self: Arc<Self>, accepted: Accepted) -> BoxFuture<'static, ()>;

    /// Serves the session of a connection whose socket stays with a proxy on the client's node.
    fn serve_proxied(self: Arc<Self>, _proxied: Proxied) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Called when this node begins to serve writes: at startup on a single node, and after each election that it wins.
    fn on_leader(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Called when `larder dev` has deleted all data: creates again what the settings create at startup. Returns whether that
    /// has succeeded.
    fn on_reset(self: Arc<Self>) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(true))
    }

    /// Answers a question of [`Server::ask_leader`]. `None` if it is malformed, or this node no longer leads.
    fn answer(self: Arc<Self>, _question: Vec<u8>) -> BoxFuture<'static, Option<Vec<u8>>> {
        Box::pin(std::future::ready(None))
    }

    /// The number of queues that are declared in a virtual host of this shard.
    fn queue_count(&self, _vhost: &[u8]) -> u64 {
        0
    }

    /// Called with a message that this protocol has sent from another node, with [`Server::tell_leader`].
    fn on_message(self: Arc<Self>, _message: Vec<u8>) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Called on the leader of shard 0 before a database is detached or spread. AMQP and gearman are also asked on the leader
    /// of a detached database. The error is the reply that refuses it.
    fn check_goal(self: Arc<Self>, _db: DbId, _goal: Goal) -> BoxFuture<'static, Result<(), ErrorReply>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

/// The stream between a proxy and its session.
pub trait LinkStream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> LinkStream for S {}

/// The leader of a database, as a proxy has reached it.
pub enum Leader {
    /// A replica on this node.
    Local(Arc<Server>),
    /// Another node.
    Remote {
        /// The stream to [`Protocol::serve_proxied`] there.
        link: Box<dyn LinkStream>,
        /// Ready when that node has a successor.
        replaced: BoxFuture<'static, ()>,
    },
}

/// A new link from a proxy.
pub struct Proxied {
    /// The replica that leads the client's database.
    pub server: Arc<Server>,
    /// Its epoch before the proxy could send anything. In a later one, the proxy's state may be out of date.
    pub epoch: LeaderEpoch,
    /// The client's entry in this node's list of connections.
    pub client: Arc<Client>,
    /// The proxy is on another node. Otherwise it shares that entry.
    pub is_remote: bool,
    /// The client's user.
    pub login: ForwardedClient,
    /// The stream to the proxy.
    pub link: Box<dyn LinkStream>,
}

/// A new connection, after its TLS handshake.
pub struct Accepted {
    /// The state that all connections share.
    pub server: Arc<Server>,
    /// The port that the client connected to, on this node or on the one that forwarded it.
    pub port: Port,
    /// The socket. Its first read returns what the client had sent to another node.
    pub socket: Socket,
    /// The client's state, if another node forwarded the connection.
    pub forwarded: Option<ForwardedClient>,
    /// The client was forwarded to this shard. The input repeats its handshake, which has been answered up to the last step.
    pub is_replayed: bool,
}
