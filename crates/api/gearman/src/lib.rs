//! The gearman protocol, on `gearman-port`.
//!
//! ```text
//! client  SUBMIT_JOB ─► ADDJOB ─► JOB_CREATED … WORK_COMPLETE ◄─┐
//!                         ▼                                     │ in memory, or the job's result
//! worker  PRE_SLEEP ─► NOOP ─► GRAB_JOB ─► the job ─► WORK_COMPLETE ─► ACKJOB
//! ```
//!
//! A function is a queue of the same name in database 0, so producers and workers of all protocols share its jobs.
//!
//! | file | what it does |
//! |---|---|
//! | `connection.rs` | the event loop of one connection |
//! | `client.rs` | client packets |
//! | `worker.rs` | worker packets and job leases |
//! | `text.rs` | the administrative text protocol |
//! | `hub.rs` | shared state: waiting clients, job progress, workers |
//! | `handle.rs` | job handles |
//!
//! In a cluster, only the leader of database 0 serves gearman clients; other nodes forward them (`cluster/src/forwarding`).
//! When that leader changes, connections are closed and clients reconnect.
//!
//! Not supported: SUBMIT_JOB_SCHED and reducers, which are refused. The protocol has no passwords, so a server whose
//! default user needs one refuses these clients.
//!
//! Deliberate differences from gearmand:
//! - Foreground jobs are durable, too. After a restart they run, although no client waits for them.
//! - If a client disconnects, a job with a unique id stays, because others may have added it, too.
//! - WORK_FAIL removes a job, but a job whose worker disconnected or took too long is subject to the queue's ATTEMPTS.
//!
//! Source: gearmand's PROTOCOL file, and the behaviour of gearmand 1.1.20 where that file is silent.

mod client;
pub mod connection;
mod handle;
pub mod hub;
mod text;
mod worker;

pub use self::hub::Gearman;
