//! Reads the blob files in quarantine again, and puts those back that have become readable.
//!
//! An I/O error quarantines a file, so that another member's copy replaces it. But the disk may recover, and the file may have been the
//! only copy. So a member checks each such file that is still not replaced, with growing pauses, and in each requested scrub.
//!
//! Invariant: a file leaves the quarantine only after all its blocks have passed their checksums. If its blob was deleted meanwhile, it
//! becomes an orphan, which takes the same space.

use base::BlobFileId;
use blobs::{BlobFile, Store};
use env::ReadMode;
use std::io;

/// The pause after a file was quarantined. It doubles after each check.
const PAUSE_NS_MIN: u64 = 5_000_000_000;
const PAUSE_NS_MAX: u64 = 3_600_000_000_000;

/// The progress of the checks.
#[derive(Default)]
pub(crate) struct QuarantineCheck {
    /// The store's count of quarantined files when the pause was last reset. `None` before the first step.
    quarantined_count: Option<u64>,
    pause_ns: u64,
    due_ns: u64,
    /// The files that are left, and the open one with its next block.
    ids: Vec<BlobFileId>,
    open: Option<(BlobFile, u64)>,
}

impl QuarantineCheck {
    /// Makes the next check due at once.
    pub(crate) fn request(&mut self) {
        self.due_ns = 0;
    }

    /// Reads at most one block into `block`. Returns false if nothing is due.
    pub(crate) fn step(&mut self, store: &Store, now_ns: u64, block: &mut Vec<u8>) -> io::Result<bool> {
        let count = store.quarantined_count();
        if self.quarantined_count.replace(count) != Some(count) {
            self.pause_ns = PAUSE_NS_MIN;
            self.due_ns = now_ns + PAUSE_NS_MIN;
        }
        if let Some((file, index)) = self.open.take() {
            if index < file.block_count() {
                self.open = file.read_block(index, block, ReadMode::Wait).is_ok().then_some((file, index + 1));
            } else if store.reinstate(file.id())? {
                tracing::info!(id = %file.id(), "a quarantined blob file can be read again, and is back in its place");
            }
        } else if let Some(id) = self.ids.pop() {
            self.open = store.open_quarantined(id).ok().flatten().map(|file| (file, 0));
        } else if self.due_ns <= now_ns && store.is_member() {
            self.pause_ns = (2 * self.pause_ns).min(PAUSE_NS_MAX);
            self.due_ns = now_ns + self.pause_ns;
            self.ids = store.quarantined()?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}
