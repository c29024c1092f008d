//! What an API receives for a request, and how it accepts or refuses one.
//!
//! Deliberately not here: the list of APIs (`dispatch.rs`). Every API imports this file, so it imports none of them.

use crate::arguments::Arguments;
use crate::auth::Login;
use crate::request::Request;
use crate::response::Response;
use api_amqp::Broker;
use config::Port;
use service::executor::{CallError, Executor};
use service::socket::Socket;
use std::ops::Range;
use std::sync::Arc;

/// A request and everything that a handler needs to serve it.
pub struct RequestContext<'v> {
    /// The request.
    pub request: &'v Request<'v>,
    /// Runs commands.
    pub executor: &'v mut Executor,
    /// The connection.
    pub socket: &'v mut Socket,
    /// The state of AMQP, for the management API.
    pub broker: &'v Arc<Broker>,
    /// The body, and the arguments of commands.
    pub arguments: &'v mut Arguments,
    /// The response, for the API to fill.
    pub response: &'v mut Response,
    /// The port at which the request arrived.
    pub port: Port,
    /// The login that this connection has checked last.
    pub login: &'v mut Login,
}

impl RequestContext<'_> {
    /// Runs the command in `arguments`. Returns where its reply is in the executor's replies.
    #[inline]
    pub fn execute(&mut self) -> impl Future<Output = Result<Range<usize>, CallError>> {
        self.executor.execute(self.arguments.args(), self.socket)
    }
}

/// Whether an API accepts a request. It decides before the body is received.
#[derive(Clone, Copy, Debug)]
pub enum Admission<E> {
    /// It is accepted.
    Yes {
        /// What the API has found in the method and the path. Its handler receives this.
        endpoint: E,
        /// Largest body that it may have.
        body_bytes_max: usize,
        /// It may block. Responses to earlier requests are sent first.
        may_wait: bool,
    },
    /// It is accepted, and the API receives its body in parts.
    Streams,
    /// It is refused, or has been served already. The response is set.
    No,
}

impl<E> Admission<E> {
    /// Converts the endpoint of an accepted request.
    #[inline]
    pub fn map<T>(self, convert: impl FnOnce(E) -> T) -> Admission<T> {
        match self {
            Admission::Yes { endpoint, body_bytes_max, may_wait } => {
                Admission::Yes { endpoint: convert(endpoint), body_bytes_max, may_wait }
            }
            Admission::Streams => Admission::Streams,
            Admission::No => Admission::No,
        }
    }
}

/// Whether a port serves the native API and the console.
#[inline]
pub(crate) fn has_v1(port: Port) -> bool {
    matches!(port, Port::Http | Port::HttpTls)
}

/// Whether a request is for the native API.
#[inline]
pub(crate) fn is_v1(port: Port, path: &str) -> bool {
    (path.starts_with("/v1/") || path == "/v1") && has_v1(port)
}
