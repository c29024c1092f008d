//! Builds a node, and starts and stops its tasks.
//!
//! | file | what it does |
//! |---|---|
//! | `assemble.rs` | builds a node from its options and its data directory |
//! | `running.rs` | starts and stops the tasks |
//! | `timer.rs` | schedules expiry and the checks of the memory limit, and follows the system clock |
//! | `disk_watch.rs` | finds out whether the data directory can be written |

pub(crate) mod assemble;
mod disk_watch;
pub(crate) mod running;
mod timer;
