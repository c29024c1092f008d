//! The state of archiving and of scheduled backups, for INFO, the metrics and the health checks.

use super::error::Error;
use super::origin::Origin;
use super::s3::Observer;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};

/// Begins the error of an attempt that has not ended yet.
const RETRYING: &str = "retrying: ";

/// The state of both background jobs.
#[derive(Default)]
pub struct Status {
    /// Archiving. Its time is the last second that can be recovered.
    pub archive: Mutex<JobStatus>,
    /// Scheduled backups. Their time is that of the newest backup.
    pub backup: Mutex<JobStatus>,
    /// `None` unless this node writes the scheduled backups and has listed the existing ones.
    pub(crate) backup_age: Mutex<Option<BackupAge>>,
    /// `None` until it is needed.
    pub(super) origin: Mutex<Option<Origin>>,
    /// What this member marks its backups with, if its directory is a copy or was moved. It is set with `origin`.
    pub(crate) copy_mark: OnceLock<String>,
}

impl Status {
    /// Shows the outages of a bucket as failures of `job`, while its requests are still repeated.
    pub(super) fn observer(self: &Arc<Self>, job: fn(&Status) -> &Mutex<JobStatus>) -> Observer {
        let status = Arc::clone(self);
        Box::new(move |outage| {
            let mut job = job(&status).lock();
            if let Some(error) = outage {
                job.failure_count += 1;
                job.error.get_or_insert_with(|| format!("{RETRYING}{error}").replace(char::is_control, " "));
            } else {
                job.error.take_if(|error| error.starts_with(RETRYING));
            }
        })
    }
}

/// The age of the scheduled backups. Times are Unix times in seconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BackupAge {
    pub(crate) has_backup: bool,
    /// The time of the newest complete backup, or else the time at which this node noticed that there is none.
    pub(crate) time: i64,
    /// When that is too long ago for the schedule.
    pub(crate) overdue_time: i64,
}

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
    pub(super) fn note(&mut self, result: &Result<Option<i64>, Error>) -> bool {
        match result {
            Ok(time) => self.time = time.unwrap_or(self.time),
            Err(_) => self.failure_count += 1,
        }
        let error = result.as_ref().err().map(|error| error.to_string().replace(char::is_control, " "));
        std::mem::replace(&mut self.error, error).is_some()
    }
}
