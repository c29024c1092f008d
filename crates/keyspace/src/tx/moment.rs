//! The moment at which a command runs: the time, and whether there is room for more data.
//!
//! Deliberately not here: the clock, and measuring memory. The node fills this in; commands only read it.

use crate::index::access::AccessClock;
use base::TimeMs;
use journal::{Journal, WriteFault};

/// Why there is no room for more data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// The data exceeds `maxmemory`, and its policy frees nothing more. Redis has this limit, too.
    MaxMemory,
    /// The keys take nearly all the memory of the process.
    KeyMemory,
    /// The journal's device has no free space.
    Space,
    /// It has no free inodes.
    Inodes,
    /// The process has no file descriptors left.
    Descriptors,
    /// The data directory is not writable.
    Unwritable,
}

impl Shortage {
    /// Why `journal` has no room for a write.
    #[cold]
    pub fn of_journal(journal: &Journal) -> Shortage {
        match journal.write_fault() {
            None | Some(WriteFault::Space) => Shortage::Space,
            Some(WriteFault::Inodes) => Shortage::Inodes,
            Some(WriteFault::Descriptors) => Shortage::Descriptors,
            Some(WriteFault::Unwritable { .. }) => Shortage::Unwritable,
        }
    }

    /// The shortage with this [`Shortage::reply`], which is how nodes send it. `None` for an empty one.
    pub fn of_reply(reply: &[u8]) -> Option<Shortage> {
        use Shortage::{Descriptors, Inodes, KeyMemory, MaxMemory, Space, Unwritable};
        let known = [MaxMemory, KeyMemory, Space, Inodes, Descriptors, Unwritable];
        // Releases differ in what follows the cause.
        let has_cause = |one: &Shortage| {
            one.reply().split_inclusive(": ").next().is_some_and(|cause| reply.starts_with(cause.as_bytes()))
        };
        (!reply.is_empty()).then(|| known.into_iter().find(has_cause).unwrap_or(Space))
    }

    /// Whether memory is short. Otherwise the journal cannot be written.
    pub fn is_of_memory(self) -> bool {
        matches!(self, Shortage::MaxMemory | Shortage::KeyMemory)
    }

    /// The error reply to a write.
    pub fn reply(self) -> &'static str {
        match self {
            Shortage::MaxMemory => "OOM command not allowed when used memory > 'maxmemory'.",
            Shortage::KeyMemory => {
                "OOM command not allowed: the keys, which cannot spill to disk, take nearly all the memory that the process may use."
            }
            Shortage::Space => {
                "MISCONF Larder's journal has no space left on its device: commands that may write are refused until there is. Reads go on. Deletes succeed only while they fit the journal's reserve."
            }
            Shortage::Inodes => {
                "MISCONF Larder's journal has no space left on its device, which has no free inodes: commands that may write are refused until it has. Reads go on. Deletes succeed only while they fit the journal's reserve."
            }
            Shortage::Descriptors => {
                "MISCONF Larder has no file descriptors left for its journal: commands that may write are refused until it has. Reads go on. Deletes succeed only while they fit the journal's reserve."
            }
            Shortage::Unwritable => {
                "MISCONF Larder's data directory is not writable: commands that may write are refused until it is. Reads go on. Deletes succeed only while they fit the journal's reserve."
            }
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
    /// Set if commands that may add data are refused.
    pub refuse_growth: Option<Shortage>,
    /// Whether a command must report its change in memory use.
    pub accounts_memory: bool,
}
