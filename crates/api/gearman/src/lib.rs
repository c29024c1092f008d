//! gearman's protocol, on `gearman-port`.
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
//! | `connection.rs` | one connection: reads, answers, listens |
//! | `client.rs` | what clients ask for |
//! | `worker.rs` | what workers ask for, and what becomes of their jobs |
//! | `text.rs` | lines: `status`, `workers` and others |
//! | `hub.rs` | which clients wait for which jobs, and what workers can do |
//! | `handle.rs` | handles of jobs |
//!
//! Only the node that leads a cluster serves these clients; the others pass them on (`cluster/forwarding.rs`). If another node
//! leads later, their connections are closed, and they connect again.
//!
//! Not done: SUBMIT_JOB_SCHED and reducers, which are refused. The protocol has no passwords, so a server whose default
//! user needs one refuses these clients.
//!
//! Different from gearmand on purpose:
//! - A job for which a client waits is in the journal, too. After a restart it is done, though nobody waits for it.
//! - If a client disconnects, a job with a unique id stays, because others may have added it, too.
//! - WORK_FAIL removes a job, but a job whose worker disconnected or took too long is subject to the queue's ATTEMPTS.
//!
//! Source: gearmand's PROTOCOL, and answers of gearmand 1.1.20 where that says nothing.

mod client;
pub mod connection;
mod handle;
pub mod hub;
mod text;
mod worker;

pub use self::hub::Gearman;
