//! The state of archiving or of scheduled backups, for INFO, the metrics and the health checks.

use std::fmt::Display;

/// The state of one background job.
#[derive(Clone, Debug, Default)]
pub struct JobStatus {
    /// Whether the settings ask for it.
    pub is_enabled: bool,
    /// A Unix time in seconds, or 0 if it is not known.
    pub time: i64,
    /// Why the last attempt failed, on one line. `None` if it succeeded.
    pub error: Option<String>,
    /// Failed attempts since the start.
    pub failure_count: u64,
}

impl JobStatus {
    /// `off`, `ok` or `err`.
    pub fn state(&self) -> &'static str {
        match self.error {
            Some(_) => "err",
            None if self.is_enabled => "ok",
            None => "off",
        }
    }

    /// Records the result of an attempt. Returns whether the previous one had failed.
    pub fn note(&mut self, result: &Result<Option<i64>, impl Display>) -> bool {
        match result {
            Ok(time) => self.time = time.unwrap_or(self.time),
            Err(_) => self.failure_count += 1,
        }
        let error = result.as_ref().err().map(|error| error.to_string().replace(char::is_control, " "));
        std::mem::replace(&mut self.error, error).is_some()
    }
}

/// What can be restored. The times are Unix times in seconds, or 0 if they are not known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryTimes {
    /// The newest backup, scheduled or not.
    pub newest_backup: i64,
    /// The start of the range that the current archive can recover.
    pub archive_from: i64,
}
