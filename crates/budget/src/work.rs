//! Keeps a long computation from delaying the other connections of its thread.
//!
//! Deliberately not here: locks. A command keeps those of its partitions, because it is atomic.

use std::sync::OnceLock;

/// Shorter work delays no other connection noticeably.
const WORK_NS_MIN: usize = 200_000;

static LISTENER: OnceLock<fn(usize)> = OnceLock::new();

/// Sets the function that is told the nanoseconds of long work, on the thread that will do it. Only the first call counts.
pub fn on_long_work(listener: fn(usize)) {
    LISTENER.get_or_init(|| listener);
}

/// Announces `count` steps of about `step_ns` each. If that is long, another thread serves this one's connections.
#[inline]
pub fn expect_work(count: usize, step_ns: usize) {
    if let work_ns @ WORK_NS_MIN.. = count.saturating_mul(step_ns)
        && let Some(listener) = LISTENER.get()
    {
        listener(work_ns);
    }
}
