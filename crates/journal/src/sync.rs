//! What `insertion.rs` needs from threads. Its test replaces this file with the equivalents of `loom`.

pub(crate) use std::sync::atomic::{AtomicPtr, AtomicU32, AtomicU64};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// More counters are shared by fewer threads, but each write to the page cache reads all of them.
pub(crate) const COUNTER_COUNT: usize = 16;

/// A copy takes less time than this many attempts, unless its thread was preempted.
const SPINS_MAX: u32 = 100;
const YIELDS_MAX: u32 = 10;
const PAUSE: Duration = Duration::from_micros(50);

/// The counter that this thread uses. Threads get them in turn.
#[inline]
pub(crate) fn counter_of_thread() -> usize {
    static THREAD_COUNT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static NUMBER: usize = THREAD_COUNT.fetch_add(1, Ordering::Relaxed);
    }
    NUMBER.with(|number| *number) % COUNTER_COUNT
}

/// Waits a little for another thread's copy, and longer with each attempt.
#[cold]
pub(crate) fn back_off(attempt_count: &mut u32) {
    *attempt_count = attempt_count.saturating_add(1);
    if *attempt_count <= SPINS_MAX {
        std::hint::spin_loop();
    } else if *attempt_count <= SPINS_MAX + YIELDS_MAX {
        std::thread::yield_now();
    } else {
        // Yielding does not run a thread that waits for another processor.
        std::thread::sleep(PAUSE);
    }
}
