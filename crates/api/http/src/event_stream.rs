//! Describes the stream of server-sent events that follows the head of a response.
//!
//! Deliberately not here: sending the events (`v1/events.rs`, `v1/job_stream.rs`).

use std::sync::Arc;

/// After this time without an event, a comment is sent.
pub const HEARTBEAT_SECONDS: u64 = 15;

/// The format of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Events {
    /// Messages.
    Messages,
    /// Messages and subscriptions, in the format that clients of hosted Redis services expect.
    Hosted,
    /// Changes of keys. The channel has the key, the message has the event.
    Changes,
    /// Jobs for a worker.
    Jobs(Arc<JobStream>),
}

/// What a worker asked for.
#[derive(Debug, PartialEq, Eq)]
pub struct JobStream {
    pub(crate) queue: Vec<u8>,
    pub(crate) worker: Vec<u8>,
    pub(crate) prefetch: usize,
    /// In seconds.
    pub(crate) lease: Option<Vec<u8>>,
    /// The last id that it has seen.
    pub(crate) last: Option<Vec<u8>>,
}
