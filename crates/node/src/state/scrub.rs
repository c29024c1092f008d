//! The progress of the scrubs: that of the blob files, and that of segments and checkpoints.

use crate::state::rounds::{Round, Rounds};
use crate::state::scrub_quarantine::QuarantineCheck;
use base::BlobFileId;
use blobs::BlobFile;
use parking_lot::Mutex;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The state of the scrubber, which verifies the checksums of all blob files periodically.
#[derive(Default)]
pub struct Scrub {
    pub(crate) state: Mutex<State>,
    pub(crate) rounds: Rounds,
    /// Bytes that were read since the start.
    pub read_bytes: AtomicU64,
}

#[derive(Default)]
pub(crate) struct State {
    /// The next directory to read, as a count of `DIR_MS` periods since 1970. 0 before the first turn.
    pub(crate) due_next: u64,
    /// The requested round, and its directories that are left.
    pub(crate) round: Option<(Round, RangeInclusive<u8>)>,
    /// The unread files of the current directory, and the open file with its next block.
    pub(crate) ids: Vec<BlobFileId>,
    pub(crate) open: Option<(BlobFile, u64)>,
    pub(crate) block: Vec<u8>,
    pub(crate) turned_ns: u64,
    pub(crate) quarantine: QuarantineCheck,
}

/// What the scrub of the journal shares with other threads.
#[derive(Default)]
pub(crate) struct JournalScrub {
    pub(crate) rounds: Rounds,
    /// No replica of the process reads before this time.
    pub(crate) paused_until_ns: Arc<AtomicU64>,
}

impl JournalScrub {
    /// The scrub of another replica of the same process.
    pub(crate) fn sibling(&self) -> JournalScrub {
        JournalScrub { rounds: Rounds::default(), paused_until_ns: Arc::clone(&self.paused_until_ns) }
    }
}
