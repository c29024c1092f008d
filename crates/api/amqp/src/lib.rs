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
//! A layer imports only those below it, which `cargo xtask tidy` checks. The `mod.rs` of a folder lists its files.
//!
//! | layer | what it does |
//! |---|---|
//! | `protocol` | what the server calls |
//! | `connection` | one connection: its handshake, channels, publishers and consumers |
//! | `management` | publishes and gets messages for the management API |
//! | `leader` | loads the topology, maintains the queues, and cleans up after connections that do not return |
//! | `queues` | stores messages in queues; dead letters and delayed messages |
//! | `validation`, `vhosts` | validate declarations; create and delete virtual hosts |
//! | `changes` | writes a change of the topology |
//! | `quotas`, `access` | the limits and the permissions of users and virtual hosts |
//! | `broker` | the state that all connections share |
//! | `topology` | exchanges, queues, bindings and policies; routing; their stored format |
//! | `failover` | the proxy on the client's node, by which a connection survives a change of leader |
//! | `compat` | forwards a client in a cluster without the feature `failover` |
//! | `closing` | closes a client's socket |
//! | `mailbox` | the notifications for a connection |
//! | `pattern`, `pcre` | regular expressions |
//! | `message`, `names`, `refusal` | the message envelope; names; errors |
//!
//! In a cluster, only the leader of a virtual host's database serves its clients.
//!
//! `docs/compatibility-rabbitmq.md` lists the deliberate differences from RabbitMQ.
//!
//! Source: the AMQP 0-9-1 specification, and the behaviour of RabbitMQ 3.10.8 where it differs.

pub mod access;
pub mod broker;
pub mod changes;
mod closing;
mod compat;
pub mod connection;
mod failover;
mod leader;
mod mailbox;
pub mod management;
mod message;
mod names;
pub mod pattern;
mod pcre;
mod protocol;
mod queues;
mod quotas;
pub mod refusal;
pub mod topology;
pub mod validation;
pub mod vhosts;

pub use self::broker::Broker;
pub use self::broker::sessions::await_consumers;
