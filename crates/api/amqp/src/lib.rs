//! AMQP 0-9-1 on `amqp-port`, for applications written for RabbitMQ.
//!
//! ```text
//! basic.publish ─► exchange ─► queues ─► consumers ─► basic.ack
//!                  topology    jobs      leases       FASTACK
//! ```
//!
//! An AMQP queue is the job queue of the same name, and a message is a job, so workers of all protocols share them.
//! Exchanges and bindings are rows of a hash.
//!
//! | file | what it does |
//! |---|---|
//! | `connection.rs` | the event loop of one connection |
//! | `peer.rs` | its other end: a socket, or a relay |
//! | `failover/` | relays and sessions, by which a connection survives a change of leader |
//! | `handshake.rs` | the opening and closing handshakes |
//! | `stop.rs` | closing a connection whose node stops |
//! | `frames.rs` | frame dispatch and message assembly |
//! | `methods.rs` | the basic, confirm and tx methods |
//! | `login.rs` | authentication |
//! | `access.rs`, `grants.rs` | permissions; matching RabbitMQ's regular expressions |
//! | `channel.rs` | the state of a channel |
//! | `declare.rs`, `validation.rs` | declaring, binding and deleting; validation of declarations |
//! | `publish.rs`, `store.rs` | publishing and publisher confirms; storing a message in its queues |
//! | `consume.rs`, `dispatch.rs` | consumers and acknowledgements; deliveries |
//! | `ack_timeout.rs` | the time limit for acknowledgements |
//! | `management.rs` | publishing and getting messages for the management API |
//! | `dead_letters.rs` | dead-lettering |
//! | `topology.rs`, `bindings.rs`, `topics.rs` | routing |
//! | `consistent_hash.rs`, `delayed.rs` | the exchange types of RabbitMQ's plugins |
//! | `policy.rs`, `named_policies.rs`, `pattern.rs` | queue arguments, and policies of the management API |
//! | `changes.rs`, `rows.rs` | topology changes, and their stored format |
//! | `broker.rs` | shared state: mailboxes and timers; loading the topology |
//! | `vhosts.rs` | virtual hosts, and the keys of their queues |
//! | `quotas.rs` | the quotas of users and virtual hosts |
//! | `shards.rs` | finds the shard of a virtual host |
//! | `message.rs`, `names.rs`, `refusal.rs` | the message envelope; generated names; errors |
//!
//! In a cluster, only the leader of a virtual host's database serves its clients. Without the feature `failover`, other nodes
//! forward them (`cluster/forwarding`), and their connections close when that leader changes.
//!
//! `docs/compatibility-rabbitmq.md` lists the deliberate differences from RabbitMQ.
//!
//! Source: the AMQP 0-9-1 specification, and the behaviour of RabbitMQ 3.10.8 where it differs.

pub mod access;
mod ack_timeout;
pub mod bindings;
pub mod broker;
pub mod changes;
mod channel;
mod compat;
pub mod connection;
mod consistent_hash;
mod consume;
mod dead_letters;
mod declare;
mod delayed;
mod dispatch;
mod failover;
mod frames;
pub mod grants;
mod handshake;
pub mod login;
pub mod management;
mod memory;
mod message;
mod methods;
mod migration;
pub mod named_policies;
mod names;
pub mod pattern;
mod pcre;
mod peer;
pub mod policy;
mod publish;
mod quotas;
pub mod refusal;
mod rows;
mod shards;
mod stop;
mod store;
mod topics;
pub mod topology;
pub mod validation;
pub mod version;
pub mod vhosts;

pub use self::broker::Broker;
pub use self::failover::seats::await_consumers;
