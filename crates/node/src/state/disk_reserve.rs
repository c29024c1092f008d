//! The disk reserve: space and inodes that are held back, because freeing space needs some first.
//!
//! Segments are removed only after a checkpoint, and a deleted blob file may need a new directory. The reserve consists
//! of open files without names, so it never outlives the process or appears in a copy. All replicas of a node share it.
//!
//! Deliberately not here: the journal's reserve for records that delete keys.

use env::{Disk, File};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Most files in the reserve. Each takes a file descriptor.
pub const FILE_COUNT_MAX: u64 = 128;
/// The reserve takes at most one of this many file descriptors.
pub const DESCRIPTORS_DIVISOR: u64 = 128;
/// Files in addition to one for each partition's checkpoint.
const SPARE_FILE_COUNT: u64 = 8;
const RESERVE_BYTES_MAX: u64 = 8 << 20;
/// A file takes at least one block.
const FILE_BYTES_MIN: u64 = 4 << 10;
/// The file size limit (`ulimit -f`) allows this much, because it allows a segment.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The disk reserve of a node.
pub(crate) struct DiskReserve {
    disk: Arc<dyn Disk>,
    file_count: u64,
    pub(crate) bytes: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    files: Vec<Arc<dyn File>>,
    borrower_count: usize,
}

/// Keeps the reserve free. Dropping the last one fills the reserve again.
pub(crate) struct Released(Arc<DiskReserve>);

impl Drop for Released {
    fn drop(&mut self) {
        self.0.state.lock().borrower_count -= 1;
        // The disk watch reports a failure, and tries again.
        drop(self.0.fill());
    }
}

impl DiskReserve {
    /// An empty reserve.
    pub(crate) fn new(disk: Arc<dyn Disk>, partition_count: u16) -> DiskReserve {
        let allowed_count = (env::take_descriptors(0) / DESCRIPTORS_DIVISOR).clamp(1, FILE_COUNT_MAX);
        let file_count = (u64::from(partition_count) + SPARE_FILE_COUNT).min(allowed_count);
        DiskReserve { disk, file_count, bytes: AtomicU64::new(RESERVE_BYTES_MAX), state: Mutex::default() }
    }

    /// Takes from the disk what the reserve lacks. Returns false, and does nothing, while it is released.
    ///
    /// # Errors
    /// The reserve is incomplete.
    pub(crate) fn fill(&self) -> io::Result<bool> {
        let mut state = self.state.lock();
        while state.borrower_count == 0 && (state.files.len() as u64) < self.file_count {
            let Some(file) = self.disk.create_unnamed()? else { break };
            file.occupy((self.bytes.load(Ordering::Relaxed) / self.file_count).clamp(FILE_BYTES_MIN, FILE_BYTES_MAX))?;
            state.files.push(file);
        }
        Ok(state.borrower_count == 0)
    }

    /// The size of the complete reserve.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Frees the reserve until the result is dropped.
    pub(crate) fn release(self: &Arc<Self>) -> Released {
        let mut state = self.state.lock();
        state.borrower_count += 1;
        state.files.clear();
        Released(Arc::clone(self))
    }

    /// Frees the reserve while `work` runs.
    pub(crate) fn release_for<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        let _released = self.release();
        work()
    }

    /// Runs `work`. If the disk is full, runs it again with the reserve.
    pub(crate) fn release_if_full(self: &Arc<Self>, work: impl Fn() -> io::Result<()>) -> io::Result<()> {
        match work() {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => self.release_for(work),
            done => done,
        }
    }
}
