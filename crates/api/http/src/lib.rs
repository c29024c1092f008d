//! HTTP/1.1 connections, the native API, the console and RabbitMQ's management API. They run the same commands as RESP
//! connections. The APIs of hustdb, kalavara and the other stores are in `api/compat`, which depends on this crate.
//!
//! The files form three layers. No file imports one of a layer above it.
//!
//! | file                 | what it does                                                        |
//! |----------------------|---------------------------------------------------------------------|
//! | **dispatch**         |                                                                     |
//! | `connection.rs`      | one connection: receives requests, sends responses, enforces limits |
//! | `request_buffers.rs` | a per-thread pool of buffers for requests and responses             |
//! | `placement.rs`       | which node of a cluster serves a request                            |
//! | `dispatch.rs`        | chooses the API for a port and a path                               |
//! | `cross_site.rs`      | protection against cross-site requests and DNS rebinding            |
//! | **APIs**             |                                                                     |
//! | `console/`           | the web console                                                     |
//! | `v1/`                | the native API                                                      |
//! | `rabbitmq/`          | RabbitMQ's management API, on its own port                          |
//! | `reset.rs`           | deletes all data of `larder dev`                                    |
//! | `extension.rs`       | the traits that `api/compat` implements                             |
//! | `blobs.rs`           | the blob handlers that `api/compat` uses                            |
//! | **request context**  |                                                                     |
//! | `context.rs`         | what an API receives for a request                                  |
//! | `request.rs`         | a parsed request                                                    |
//! | `arguments.rs`       | the body of a request, and the arguments of its commands            |
//! | `incoming.rs`        | a body that is received in parts, of any size                       |
//! | `bulk_limit.rs`      | the value of `proto-max-bulk-len` that applies to a request         |
//! | `options.rs`         | headers that change the meaning of a request                        |
//! | `auth.rs`            | the user of a request                                               |
//! | `response.rs`        | the response to a request                                           |
//! | `event_stream.rs`    | the kinds of event streams that can follow a response               |
//! | `media_type.rs`      | content types of values, and protection against scripts in them     |
//! | `problem.rs`         | error responses, and the status of each error                       |
//!
//! # How to add an API
//!
//! 1. Create a folder in `api/compat/src`. Write `async fn admit` and `async fn handle`, which receive a
//!    [`context::RequestContext`]. `admit` runs before the body is received. It checks path, method and headers, and
//!    authenticates the request if necessary. It either refuses the request (fills `ctx.response` and returns
//!    [`context::Admission::No`]) or returns the endpoint that it has found and the largest body that it accepts.
//!    `handle` receives that endpoint when the body has arrived.
//! 2. In `api/compat/src/dispatch.rs`, add a variant to `Api`, and an arm to `choose` and to `handle`. The `Extension` in
//!    `lib.rs` there says whether the API writes by GET, and which nodes of a cluster may serve it.
//! 3. To run a command, call `ctx.arguments.begin(b"SET").add(key).add_body()` and then
//!    `ctx.execute().await?`. It returns where the reply is in `ctx.executor.replies()`, in
//!    RESP3; an error reply is an `Err`, which the dispatcher turns into a response. Decode the reply with
//!    `Value::of_reply`, or call `ctx.response.body_is_reply(part)` to send a part of it without copying.
//!    `execute_atomic` runs several commands as one transaction. Set database and protocol in
//!    `ctx.executor.session()` for every request.
//! 4. Fill `ctx.response` with status, headers and body. The connection adds date and length, and handles HEAD,
//!    keep-alive and the wait for the commit.
//!
//! The futures are `Send`: do not hold a lock across an `await`.
//!
//! Deliberately not here: HTTP/2, which a proxy can provide; TLS, which the listener handles.

pub mod arguments;
pub mod auth;
pub mod blobs;
pub mod bulk_limit;
mod connection;
pub mod console;
pub mod context;
mod cross_site;
mod dispatch;
pub mod event_stream;
pub mod extension;
pub mod incoming;
pub mod media_type;
pub mod options;
mod placement;
pub mod problem;
mod quotas;
pub mod rabbitmq;
pub mod request;
mod request_buffers;
mod reset;
pub mod response;
pub mod v1;

use self::connection::HttpConnection;
use self::dispatch::Dispatcher;
use self::extension::Extension;
use self::rabbitmq::{StartupDefinitions, UnusableDefinitions};
use api_amqp::Broker;
use base::DbId;
use config::Port;
use engine::shards::Goal;
use service::executor::{BoxFuture, ErrorReply};
use service::protocol::{Accepted, Protocol};
use std::sync::Arc;

/// The state that all HTTP connections share.
pub struct Http {
    /// For RabbitMQ's management API.
    broker: Arc<Broker>,
    extension: Arc<dyn Extension>,
    definitions: StartupDefinitions,
}

impl Http {
    /// Creates the protocol, which serves the APIs of this crate and those of `extension`.
    pub fn new(broker: Arc<Broker>, extension: Arc<dyn Extension>) -> Result<Arc<Http>, UnusableDefinitions> {
        Ok(Arc::new(Http { definitions: StartupDefinitions::read(&broker)?, broker, extension }))
    }

    /// Makes one attempt to import `amqp-definitions`. A single node does so before it accepts clients.
    pub async fn import_definitions(&self) {
        self.definitions.ensure().await;
    }
}

impl Protocol for Http {
    fn serves(&self, port: Port) -> bool {
        port.is_http()
    }

    fn serve(self: Arc<Self>, accepted: Accepted) -> BoxFuture<'static, ()> {
        let dispatcher = Dispatcher::new(Arc::clone(&self.extension));
        Box::pin(HttpConnection::new(dispatcher, Arc::clone(&self.broker), accepted).serve())
    }

    fn on_leader(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { self.definitions.ensure_while_leading().await })
    }

    fn on_reset(self: Arc<Self>) -> BoxFuture<'static, bool> {
        Box::pin(async move { self.definitions.import_again().await })
    }

    fn on_message(self: Arc<Self>, message: Vec<u8>) -> BoxFuture<'static, ()> {
        self.extension.on_message(&message);
        Box::pin(std::future::ready(()))
    }

    fn check_goal(self: Arc<Self>, db: DbId, _: Goal) -> BoxFuture<'static, Result<(), ErrorReply>> {
        Box::pin(async move { self.extension.check_goal(db).await.map_err(ErrorReply::new) })
    }
}

#[cfg(test)]
commands::install_table_at_start!();
