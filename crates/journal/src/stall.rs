//! A disk that hangs: how threads wait for it, and how an observer can tell.
//!
//! Deliberately not here: timeouts. A write that hangs cannot be canceled.

use crate::journal::Journal;
use parking_lot::{Mutex, MutexGuard};
use std::sync::OnceLock;
use std::time::Duration;

/// After this time, a wait for a lock continues inside the [`LongWait`] hook.
pub const LONG_WAIT_AFTER: Duration = Duration::from_millis(50);

/// Runs a wait that may last long, so that the thread's other tasks can move elsewhere.
pub type LongWait = fn(&mut dyn FnMut());

/// A lock that is held during disk I/O.
pub(crate) struct DiskLock<T> {
    mutex: Mutex<T>,
    long_wait: OnceLock<LongWait>,
}

impl<T> DiskLock<T> {
    pub(crate) fn new(value: T) -> DiskLock<T> {
        DiskLock { mutex: Mutex::new(value), long_wait: OnceLock::new() }
    }

    #[inline]
    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.mutex.try_lock()
    }

    pub(crate) fn try_lock_for(&self, timeout: Duration) -> Option<MutexGuard<'_, T>> {
        self.mutex.try_lock_for(timeout)
    }

    #[inline]
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.mutex.try_lock_for(LONG_WAIT_AFTER).unwrap_or_else(|| self.wait_long())
    }

    #[cold]
    fn wait_long(&self) -> MutexGuard<'_, T> {
        let mut guard = None;
        if let Some(long_wait) = self.long_wait.get() {
            long_wait(&mut || guard = Some(self.mutex.lock()));
        }
        guard.unwrap_or_else(|| self.mutex.lock())
    }
}

impl Journal {
    /// Sets how a thread waits while another one is stuck in a write. Only the first call has an effect.
    pub fn set_long_wait(&self, long_wait: LongWait) {
        self.writer.long_wait.get_or_init(|| long_wait);
        self.prepare.long_wait.get_or_init(|| long_wait);
    }

    /// Identifies the write and the sync in progress, if any. If a number stays the same, the disk hangs. Does not wait.
    pub fn pending_io(&self) -> [Option<u64>; 2] {
        let is_suspended = self.generation() % 2 == 1;
        if is_suspended {
            return [None; 2];
        }
        [
            self.writer.mutex.is_locked().then(|| self.written().to_raw()),
            self.syncing.is_locked().then(|| self.sync_times().count()),
        ]
    }
}
