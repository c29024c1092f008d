//! AMQP 0-9-1, on `amqp-port`: applications written for RabbitMQ.
//!
//! ```text
//! basic.publish ─► exchange ─► queues ─► consumers ─► basic.ack
//!                  topology    jobs      leases       FASTACK
//! ```
//!
//! A queue of AMQP is a queue of the same name, and a message is a job, so workers of all protocols share them. Exchanges
//! and bindings are rows of a hash.
//!
//! | file | what it does |
//! |---|---|
//! | `connection.rs` | one connection: reads, answers, listens |
//! | `opening.rs` | its beginning and its end |
//! | `frames.rs` | the frames of channels |
//! | `methods.rs` | what clients ask for on a channel |
//! | `login.rs` | who a client is |
//! | `access.rs` | what its user may do |
//! | `channel.rs` | what a connection remembers of a channel |
//! | `declare.rs`, `declared.rs` | exchanges, queues and bindings, as clients change them; what is refused |
//! | `publish.rs` | messages that come, and confirms |
//! | `consume.rs` | messages that go, and acknowledgements |
//! | `dead_letters.rs` | messages that a queue gives up |
//! | `topology.rs`, `policy.rs`, `rules.rs` | what was declared, where messages go, and what holds for queues |
//! | `changes.rs`, `rows.rs` | how that changes, and how it is kept |
//! | `broker.rs` | what connections share: virtual hosts, mailboxes, the clock |
//! | `message.rs`, `names.rs`, `refusal.rs` | bytes kept with a message; names; errors |
//!
//! Only the node that leads a cluster serves these clients; the others pass them on (`cluster/forwarding.rs`). If another node
//! leads later, their connections are closed, and they connect again.
//!
//! Different from RabbitMQ on purpose: `docs/compatibility.md`.
//!
//! Source: the AMQP 0-9-1 specification, and answers of RabbitMQ 3.10.8 where that says something else.

pub mod access;
pub mod broker;
pub mod changes;
mod channel;
pub mod connection;
mod consume;
mod dead_letters;
mod declare;
pub mod declared;
mod frames;
pub mod login;
mod message;
mod methods;
mod names;
mod opening;
pub mod policy;
mod publish;
pub mod refusal;
mod rows;
pub mod rules;
pub mod topology;

pub use self::broker::Broker;
