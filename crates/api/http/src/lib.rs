//! HTTP/1.1 APIs. They run the same commands as RESP connections.
//!
//! | file                 | what it does                                                        |
//! |----------------------|---------------------------------------------------------------------|
//! | `connection.rs`      | one connection: receives requests, sends responses, enforces limits |
//! | `client.rs`          | the client for requests to other servers                            |
//! | `request.rs`         | a parsed request                                                    |
//! | `arguments.rs`       | the body of a request, and the arguments of its commands            |
//! | `response.rs`        | the response to a request                                           |
//! | `incoming.rs`        | a body that is received in parts, of any size                       |
//! | `request_buffers.rs` | a per-thread pool of buffers for these                              |
//! | `media_type.rs`      | content types of values, and protection against scripts in them     |
//! | `options.rs`         | headers that change the meaning of a request                        |
//! | `auth.rs`            | the user of a request                                               |
//! | `events.rs`          | server-sent events                                                  |
//! | `problem.rs`         | error responses, and the status of each error                       |
//! | `cross_site.rs`      | protection against cross-site requests and DNS rebinding            |
//! | `placement.rs`       | which node of a cluster serves a request                            |
//! | `apis.rs`            | chooses the API for a path                                          |
//! | `console/`           | the web console                                                     |
//! | `v1/`                | the native API                                                      |
//! | `compat/`            | the APIs of hustdb, hustmq, kalavara and others                     |
//! | `rabbitmq/`          | RabbitMQ's management API, on its own port                          |
//!
//! # How to add an API
//!
//! 1. Write `async fn admit` and `async fn handle`, which receive an [`apis::RequestContext`], in a folder of their own. `admit`
//!    runs before the body is received. It checks path, method and headers, and authenticates the request if necessary. It
//!    either refuses the request (fills `ctx.response` and returns [`apis::Admission::No`]) or returns the largest body
//!    that it accepts. `handle` runs when the body has arrived.
//! 2. Add a variant to [`apis::Api`], and an arm to [`apis::admit`] and [`apis::handle`]. The variant carries what
//!    `admit` has found out about the path.
//! 3. To run a command, call `ctx.arguments.begin(b"SET").add(key).add_body()` and then
//!    `ctx.execute().await?`. It returns where the reply is in `ctx.executor.replies()`, in
//!    RESP3; an error reply is an `Err`, which `apis.rs` turns into a response. Decode the reply with
//!    `Value::of_reply`, or call `ctx.response.body_is_reply(part)` to send a part of it without copying.
//!    `execute_atomic` runs several commands as one transaction. Set database and protocol in
//!    `ctx.executor.session()` for every request.
//! 4. Fill `ctx.response` with status, headers and body. The connection adds date and length, and handles HEAD,
//!    keep-alive and the wait for the commit.
//!
//! The futures are `Send`: do not hold a lock across an `await`.
//!
//! Deliberately not here: HTTP/2, which a proxy can provide; TLS, which the listener handles.

pub mod apis;
pub mod arguments;
pub mod auth;
mod client;
pub mod compat;
pub mod connection;
pub mod console;
pub mod cross_site;
pub mod events;
pub mod incoming;
pub mod media_type;
pub mod options;
pub mod placement;
mod problem;
pub mod rabbitmq;
pub mod request;
pub mod request_buffers;
pub mod response;
pub mod v1;

use self::compat::{CompatState, hustdb, kalavara};
use self::connection::HttpConnection;
use api_amqp::Broker;
use base::DbId;
use commands::engine::shards::Goal;
use config::Port;
use service::Server;
use service::executor::BoxFuture;
use service::protocol::{Accepted, Protocol};
use std::sync::Arc;

/// The state that all HTTP connections share.
pub struct Http {
    server: Arc<Server>,
    compat: Arc<CompatState>,
    /// For RabbitMQ's management API.
    broker: Arc<Broker>,
}

impl Http {
    /// Creates the state and starts the background tasks of the compatibility APIs.
    ///
    /// # Errors
    /// `hustdb-ha-table` is invalid.
    pub fn start(server: &Arc<Server>, broker: Arc<Broker>) -> Result<Arc<Http>, String> {
        let compat = Arc::new(CompatState::default());
        hustdb::ha::begin(server, &compat)?;
        tokio::spawn(hustdb::binlog::replay(Arc::clone(server), Arc::clone(&compat)));
        tokio::spawn(kalavara::volume::register(Arc::clone(server)));
        Ok(Arc::new(Http { server: Arc::clone(server), compat, broker }))
    }
}

impl Protocol for Http {
    fn serves(&self, port: Port) -> bool {
        port.is_http()
    }

    fn serve(self: Arc<Self>, accepted: Accepted) -> BoxFuture<'static, ()> {
        Box::pin(HttpConnection::new(self, accepted).serve())
    }

    fn on_message(self: Arc<Self>, message: Vec<u8>) -> BoxFuture<'static, ()> {
        self.compat.workers.note_message(&message, self.server.now().0 / 1_000);
        Box::pin(std::future::ready(()))
    }

    fn check_goal(self: Arc<Self>, db: DbId, _: Goal) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async move { hustdb::shards::check_goal(&self.server, db).await })
    }
}
