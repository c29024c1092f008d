//! HTTP/1.1 APIs. They run the same commands as RESP connections.
//!
//! | file                 | what it does                                                            |
//! |----------------------|-------------------------------------------------------------------------|
//! | `connection.rs`      | one connection: receives requests, sends answers, enforces limits       |
//! | `request.rs`         | a parsed request                                                        |
//! | `arguments.rs`       | the body of a request, and the arguments of its commands                |
//! | `answer.rs`          | the answer to a request                                                 |
//! | `incoming.rs`        | a body that is received in parts, of any size                           |
//! | `outgoing.rs`        | a body that is read from files while it is sent                         |
//! | `turns.rs`           | keeps the bytes of many transfers from holding up commands              |
//! | `request_buffers.rs` | memory for these, which connections borrow in turn                      |
//! | `media_type.rs`      | content types of values, and protection against scripts in them         |
//! | `options.rs`         | headers that change the meaning of a request                            |
//! | `auth.rs`            | the user of a request                                                   |
//! | `events.rs`          | server-sent events                                                      |
//! | `problem.rs`         | error answers, and the status of each error                             |
//! | `foreign_pages.rs`   | refuses requests of foreign web pages                                   |
//! | `apis.rs`            | chooses the API for a path                                              |
//! | `console/`           | the console, a page for people                                          |
//! | `v1/`                | the native API                                                          |
//! | `hustdb/`            | hustdb's API, over the command HUSTDB                                   |
//! | `hustcache/`         | hustcache's API, over a store of its own in memory                      |
//! | `hustmq/`            | hustmq's API                                                            |
//! | `kalavara/`          | kalavara's API, on ports of its own                                     |
//! | `minikeyvalue/`      | minikeyvalue's API, on ports of its own                                 |
//! | `endpoints.rs`       | finds the endpoints of these three                                      |
//! | `json_store.rs`      | the API of the JSON store, on its own port                              |
//! | `rabbitmq.rs`        | RabbitMQ's management API, on its own port                              |
//!
//! # How to add an API
//!
//! 1. Write `async fn admit` and `async fn answer`, which receive an [`apis::Visit`], in a folder of their own. `admit`
//!    runs before the body is received. It checks path, method and headers, and authenticates the request if necessary. It
//!    either refuses the request (fills `visit.answer` and returns [`apis::Admitted::No`]) or returns the largest body
//!    that it accepts. `answer` runs when the body has arrived.
//! 2. Add a variant to [`apis::Api`], and an arm to [`apis::admit`] and [`apis::answer`]. The variant carries what
//!    `admit` has found out about the path.
//! 3. To run a command, call `visit.arguments.begin(b"SET").add(key).add_body()` and then
//!    `visit.caller.call(visit.arguments.args()).await?`. It returns where the reply is in `visit.caller.replies()`, in
//!    RESP3. Decode it with `wire::Value::decode`, or call `visit.answer.body_is_reply(part)` to send a part of it without
//!    copying. `call_atomically` runs several commands as one transaction. Set database and protocol in
//!    `visit.caller.session()` for every request.
//! 4. Fill `visit.answer` with status, headers and body. The connection adds date and length, and handles HEAD,
//!    keep-alive and the gate.
//!
//! The futures are `Send`: do not hold a lock across an `await`.
//!
//! Deliberately not here: HTTP/2, which a proxy can provide; TLS, which the listener handles.

pub mod answer;
pub mod apis;
pub mod arguments;
pub mod auth;
pub mod connection;
pub mod console;
pub mod endpoints;
pub mod events;
pub mod foreign_pages;
pub mod hustcache;
pub mod hustdb;
pub mod hustmq;
pub mod incoming;
pub mod json;
pub mod json_store;
pub mod kalavara;
pub mod media_type;
pub mod minikeyvalue;
pub mod opened;
pub mod options;
pub mod outgoing;
pub mod problem;
pub mod rabbitmq;
pub mod receiving;
pub mod request;
pub mod request_buffers;
pub mod turns;
pub mod v1;
