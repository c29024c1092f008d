//! The interface to HTTP APIs in another crate. The server passes one [`Extension`] at startup: that of `api/compat`.
//!
//! Invariant: a request for `/v1` calls no method of these traits, so it pays for no dynamic call or allocation here.

use crate::context::{Admission, RequestContext};
use crate::incoming::Incoming;
use crate::request::Request;
use base::DbId;
use config::Port;
use service::Server;
use service::executor::{BoxFuture, CallError};

/// Why the node that a client connected to can serve a request with calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Calls {
    /// It only runs commands.
    Routed,
    /// It reads or writes the bytes of a blob. The leader must agree.
    Blob,
    /// It runs one data command in shard 0, without the feature `failover`. Forwarding is then cheaper, unless the connection would
    /// soon come back.
    Optional,
}

/// A set of HTTP APIs that this crate does not name, and the state that their connections share.
pub trait Extension: Send + Sync {
    /// Creates the handler of one connection, at the first request that needs it.
    fn handler(&self) -> Box<dyn Handler>;

    /// Whether GET of this path may change data. Such a request is checked as a write.
    fn changes_by_get(&self, port: Port, path: &str) -> bool;

    /// Whether this write never replaces a value, and so satisfies `If-None-Match: *`.
    fn only_creates(&self, port: Port, request: &Request<'_>) -> bool;

    /// Whether any node can serve a request with calls, because it needs nothing that the leader of shard 0 keeps in memory.
    fn calls_for(&self, server: &Server, port: Port, request: &Request<'_>) -> Option<Calls>;

    /// Whether this follower tries to serve a read itself instead of forwarding it. Not called for a port that has `/v1`.
    fn reads_on_follower(&self, server: &Server, port: Port, request: &Request<'_>) -> bool;

    /// Receives a message that one of these APIs has sent to the leader from another node.
    fn on_message(&self, message: &[u8]);

    /// Checks that a database may be detached or spread. The error is the reply that refuses it.
    fn check_goal(&self, db: DbId) -> BoxFuture<'_, Result<(), String>>;
}

/// Serves the requests of one connection for an [`Extension`], one at a time.
///
/// If a method returns an error reply, the caller responds with a problem document.
pub trait Handler: Send {
    /// Decides whether to accept a request, and remembers its endpoint. Returns `None` if no API has its port or path.
    fn admit<'f>(
        &'f mut self,
        ctx: &'f mut RequestContext<'_>,
    ) -> BoxFuture<'f, Result<Option<Admission<()>>, CallError>>;

    /// Handles the request for which [`Handler::admit`] has just returned [`Admission::Yes`]. Its body has arrived.
    fn handle<'f>(&'f mut self, ctx: &'f mut RequestContext<'_>) -> BoxFuture<'f, Result<(), CallError>>;

    /// Handles the request for which [`Handler::admit`] has just returned [`Admission::Streams`].
    fn receive<'f>(
        &'f mut self,
        ctx: &'f mut RequestContext<'_>,
        incoming: &'f mut Incoming,
    ) -> BoxFuture<'f, Result<(), CallError>>;
}
