//! Exit statuses: numbers that tell a supervisor why the process ended.
//!
//! Deliberately not an error type: each crate's errors are mapped to a status where the process ends. The numbers are
//! part of the product: never reuse or change one.
//!
//! Source: 2 for usage errors follows the convention of Unix tools.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

static IS_IMMINENT: AtomicBool = AtomicBool::new(false);

/// The exit statuses of `larder`, each with its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// The work is done, or the server stopped cleanly as requested.
    Success = 0,
    /// A failure that no other status describes.
    Failed = 1,
    /// The command line, the environment or the configuration file is wrong. Nothing was opened.
    Usage = 2,
    /// fsync failed: the page cache may hold pages the disk lost, so nothing was retried.
    SyncFailed = 3,
    /// A committed effect could not be applied. No release uses it so far; the number is reserved.
    ApplyDiverged = 4,
    /// Another process holds the data directory.
    DataDirLocked = 5,
    /// A checksum is wrong, and a crash cannot explain it.
    DataCorrupt = 6,
    /// Another process uses an address to listen on, or no interface of this machine has it.
    AddressUnavailable = 7,
    /// The data directory cannot be created, read or written: permissions, or a disk that is full or gone.
    DataDirUnusable = 8,
    /// The data directory was written by a release this one cannot read.
    DataDirVersion = 9,
    /// An import, export or restore finished without parts of its source. The summary lists them.
    Incomplete = 10,
    /// `larder verify` or `larder cluster verify` found data that differs.
    ReplicasDiffer = 11,
    /// `larder doctor` found warnings, but nothing critical.
    HealthWarning = 12,
    /// `larder doctor` found a critical problem.
    HealthCritical = 13,
}

impl Exit {
    /// Every status, ordered by number. Help, documentation and tests use this list.
    pub const ALL: [Exit; 14] = [
        Exit::Success,
        Exit::Failed,
        Exit::Usage,
        Exit::SyncFailed,
        Exit::ApplyDiverged,
        Exit::DataDirLocked,
        Exit::DataCorrupt,
        Exit::AddressUnavailable,
        Exit::DataDirUnusable,
        Exit::DataDirVersion,
        Exit::Incomplete,
        Exit::ReplicasDiffer,
        Exit::HealthWarning,
        Exit::HealthCritical,
    ];

    /// The number the process ends with.
    pub fn status(self) -> u8 {
        self as u8
    }

    /// What happened and what to do, for `larder --help` and the documentation.
    pub fn meaning(self) -> &'static str {
        match self {
            Exit::Success => "success, or a clean shutdown",
            Exit::Failed => "general error; see the last line on stderr",
            Exit::Usage => "invalid flag, environment variable or configuration file; nothing was opened",
            Exit::SyncFailed => "fsync failed; check the disk, then restart to recover",
            Exit::ApplyDiverged => "reserved for a committed change that cannot be applied",
            Exit::DataDirLocked => "the data directory is locked by another process",
            Exit::DataCorrupt => {
                "data is corrupt; run `larder check` for details and `larder repair` to salvage the rest"
            }
            Exit::AddressUnavailable => "a listen address is in use or does not belong to this machine",
            Exit::DataDirUnusable => "the data directory cannot be created, read or written",
            Exit::DataDirVersion => "the data directory requires another release of larder",
            Exit::Incomplete => "incomplete import, export, backup or restore; the output lists what is missing",
            Exit::ReplicasDiffer => {
                "`larder verify` or `larder cluster verify` found data that differs; the output lists it"
            }
            Exit::HealthWarning => "`larder doctor` found warnings; the output says what to do",
            Exit::HealthCritical => "`larder doctor` found a critical problem; the output says what to do",
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit.status())
    }
}

/// Withholds all further replies. Call it before an abrupt exit, which a blocked stderr can delay.
pub fn stop_replying() {
    IS_IMMINENT.store(true, Ordering::Relaxed);
}

/// Whether [`stop_replying`] was called.
#[inline]
pub fn is_imminent() -> bool {
    IS_IMMINENT.load(Ordering::Relaxed)
}

/// Ends the process with `reason` and explains it on stderr. A blocked stderr delays that by two seconds.
///
/// It exits instead of panicking: no destructor runs, so nothing more can be written or acknowledged.
pub fn stop(reason: Exit, detail: &str) -> ! {
    stop_replying();
    crate::stderr::write_last(format!("larder: fatal: {detail} ({})\n", reason.meaning()));
    std::process::exit(i32::from(reason.status()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_distinct_and_in_order() {
        assert!(Exit::ALL.is_sorted_by(|a, b| a.status() < b.status()));
        assert_eq!((Exit::Usage.status(), Exit::SyncFailed.status(), Exit::ApplyDiverged.status()), (2, 3, 4));
    }
}
