//! The installed checkpoints, and the count of the cycles that write new ones.
//!
//! Deliberately not here: writing them (`checkpointer.rs`).

use crate::directory::open::Installed;
use base::TimeMs;
use journal::Position;
use keyspace::checkpoint::Header;
use keyspace::database::PieceLimits;
use keyspace::key_file::HeldFile;
use keyspace::partition::FILED_BYTES_MIN;
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize};

/// An idle node leaves a tail of this size alone, because a restart replays it in about a second.
pub(crate) const QUIET_TAIL_BYTES: u64 = 64 << 20;

/// The state of the checkpoints on disk, and when the next cycle is due.
pub(crate) struct Checkpoints {
    pub(crate) state: Mutex<State>,
    /// The size of the tail at which the next cycle starts: normally, and while the node is idle.
    pub(crate) tail_bytes_due: AtomicU64,
    pub(crate) tail_bytes_due_quiet: AtomicU64,
    pub(crate) tail_bytes_min: u64,
    pub(crate) pieces: PieceLimits,
    /// See [`Node::set_filed_bytes_min`](crate::node::Node::set_filed_bytes_min).
    pub(crate) filed_bytes_min: AtomicUsize,
    /// The key files of each partition's installed checkpoint. They change only under `Node::files_lock`.
    pub(crate) key_files: Mutex<Vec<Vec<Arc<HeldFile>>>>,
    pub(crate) finished: AtomicI64,
    /// When the running cycle began, and how long the last one took; or [`NONE_NS`].
    pub(crate) begun_ns: AtomicU64,
    pub(crate) took_ns: AtomicU64,
}

/// Means that there is no such cycle.
pub(crate) const NONE_NS: u64 = u64::MAX;

pub(crate) struct State {
    pub(crate) headers: Vec<Option<Header>>,
    /// Segments that each partition's checkpoint may point into.
    pub(crate) pinned: Vec<Vec<u32>>,
    /// The end of the journal when the last cycle began.
    pub(crate) tail: Position,
}

impl State {
    fn opened(headers: Vec<Option<Header>>, pinned: Vec<Vec<u32>>, tail: Position) -> State {
        let started = headers.iter().map(|header| header.map_or(Position::ZERO, |header| header.start)).min();
        State { headers, pinned, tail: started.unwrap_or(tail) }
    }
}

/// Why a checkpoint could not be written. The previous checkpoints stay valid.
#[derive(Debug)]
pub enum CheckpointError {
    /// A system call failed.
    Io(std::io::Error),
    /// The journal returned an error.
    Journal(journal::Error),
    /// The node is stopping.
    Stopping,
    /// The live state was reloaded meanwhile, or the cluster has not committed the checkpoint's contents.
    Aborted,
}

impl fmt::Display for CheckpointError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CheckpointError::Io(error) => write!(f, "cannot write a checkpoint: {error}"),
            CheckpointError::Journal(error) => error.fmt(f),
            CheckpointError::Stopping => f.write_str("the node is stopping"),
            CheckpointError::Aborted => f.write_str("the cluster has not committed what the checkpoint shows"),
        }
    }
}

impl std::error::Error for CheckpointError {}

impl From<std::io::Error> for CheckpointError {
    fn from(error: std::io::Error) -> Self {
        CheckpointError::Io(error)
    }
}

impl From<journal::Error> for CheckpointError {
    fn from(error: journal::Error) -> Self {
        CheckpointError::Journal(error)
    }
}

impl Checkpoints {
    pub(crate) fn new(
        Installed { headers, pinned, key_files, entry_count }: Installed,
        tail_bytes_min: u64,
        pieces: PieceLimits,
        tail: Position,
        opened: TimeMs,
    ) -> Self {
        const ENTRY_BYTES_TYPICAL: u64 = 48;
        Checkpoints {
            state: Mutex::new(State::opened(headers, pinned, tail)),
            tail_bytes_due: AtomicU64::new(tail_bytes_min.max(entry_count * ENTRY_BYTES_TYPICAL)),
            tail_bytes_due_quiet: AtomicU64::new(QUIET_TAIL_BYTES),
            tail_bytes_min,
            pieces,
            filed_bytes_min: AtomicUsize::new(FILED_BYTES_MIN),
            key_files: Mutex::new(key_files),
            finished: AtomicI64::new(opened.0),
            begun_ns: AtomicU64::new(NONE_NS),
            took_ns: AtomicU64::new(NONE_NS),
        }
    }

    /// Records that the files were replaced with these.
    pub(crate) fn replace(&self, installed: Installed, tail: Position) {
        *self.state.lock() = State::opened(installed.headers, installed.pinned, tail);
        *self.key_files.lock() = installed.key_files;
    }
}

/// Counts the cycles, and records whether another is requested. One lock protects both, so that a caller knows which
/// cycle serves its request.
#[derive(Debug, Default)]
pub(crate) struct Cycles {
    pub(crate) wanted: bool,
    begun: u64,
    pub(crate) ended: u64,
    /// The last cycle that was completed.
    pub(crate) succeeded: u64,
    /// The last cycle that ended with an error. An aborted cycle neither succeeds nor fails.
    failed: u64,
}

impl Cycles {
    /// Requests a cycle that starts after this call. Returns its number; the cycle is over when `ended` reaches that.
    pub(crate) fn schedule(&mut self) -> u64 {
        self.wanted = true;
        self.begun + 1
    }

    pub(crate) fn is_running(&self) -> bool {
        self.ended < self.begun
    }

    /// Whether a cycle has failed, and none was completed since.
    pub(crate) fn failed(&self) -> bool {
        self.succeeded < self.failed
    }

    pub(crate) fn begin(&mut self) {
        assert!(!self.is_running(), "one cycle at a time");
        self.begun += 1;
        self.wanted = false;
    }

    pub(crate) fn end(&mut self, result: &Result<(), CheckpointError>) {
        assert!(self.is_running(), "what ends has begun");
        self.ended = self.begun;
        match result {
            Ok(()) => self.succeeded = self.ended,
            Err(CheckpointError::Stopping | CheckpointError::Aborted) => {}
            Err(CheckpointError::Io(_) | CheckpointError::Journal(_)) => self.failed = self.ended,
        }
    }
}
