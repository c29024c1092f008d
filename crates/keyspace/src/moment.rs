//! The moment at which a command runs: the time, and whether there is room for more data.
//!
//! Deliberately not here: the clock, and measuring memory. The node fills this in; commands only read it.

use crate::access::AccessClock;
use base::TimeMs;

/// The reply to writes that are refused because the journal's device is full.
pub const NO_SPACE: &str = "MISCONF Larder's journal has no space left on its device: commands that may write are refused until there is, reads and deletes go on.";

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
