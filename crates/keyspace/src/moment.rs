//! The moment at which a command runs: the time, and whether there is room for more data.
//!
//! Deliberately not here: the clock, and measuring memory. The node fills this in; commands only read it.

use crate::access::AccessClock;
use base::TimeMs;
use journal::{Journal, WriteFault};

/// The reply to writes that are refused because the journal's device is full.
pub const NO_SPACE: &str = "MISCONF Larder's journal has no space left on its device: commands that may write are refused until there is, reads and deletes go on.";

/// The reply to a write for which `journal` has no room. It names the cause.
#[cold]
pub fn no_room(journal: &Journal) -> &'static str {
    match journal.write_fault() {
        None | Some(WriteFault::Space) => NO_SPACE,
        Some(WriteFault::Inodes) => {
            "MISCONF Larder's journal has no space left on its device, which has no free inodes: commands that may write are refused until it has, reads and deletes go on."
        }
        Some(WriteFault::Descriptors) => {
            "MISCONF Larder has no file descriptors left for its journal: commands that may write are refused until it has, reads and deletes go on."
        }
        Some(WriteFault::Unwritable { .. }) => {
            "MISCONF Larder's data directory is not writable: commands that may write are refused until it is, reads and deletes go on."
        }
    }
}

/// The moment at which a command runs.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// Wall time.
    pub now: TimeMs,
    /// The access clock.
    pub clock: AccessClock,
    /// The error for commands that may add data, if memory or disk is full.
    pub refuse_growth: Option<&'static str>,
    /// Whether a command must report its change in memory use.
    pub accounts_memory: bool,
}
