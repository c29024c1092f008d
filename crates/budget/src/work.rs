//! Keeps a long computation from delaying the other connections of its thread.
//!
//! Deliberately not here: locks. A command keeps those of its partitions, because it is atomic.

use std::sync::OnceLock;

/// Handing the thread's tasks over takes a millisecond, so shorter work stays where it is.
const WORK_NS_MAX: usize = 20_000_000;

static STEP_ASIDE: OnceLock<fn()> = OnceLock::new();

/// Sets the function that lets another thread take over the tasks of the calling one. Only the first call counts.
pub fn set_step_aside(step_aside: fn()) {
    STEP_ASIDE.get_or_init(|| step_aside);
}

/// Announces `count` steps of about `step_ns` each. If that is long, another thread takes over this one's connections.
#[inline]
pub fn expect_work(count: usize, step_ns: usize) {
    if WORK_NS_MAX <= count.saturating_mul(step_ns)
        && let Some(step_aside) = STEP_ASIDE.get()
    {
        step_aside();
    }
}
