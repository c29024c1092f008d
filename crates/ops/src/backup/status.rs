//! What a process knows about its own backups, for the health checks and for retention.

use datadir::backup::origin::Origin;
use datadir::backup::s3::retry::Observer;
use parking_lot::Mutex;
use service::Server;
use service::stats::job::JobStatus;
use std::sync::{Arc, OnceLock};

/// Begins the error of an attempt that has not ended yet.
const RETRYING: &str = "retrying: ";

/// What a process knows about its own backups.
#[derive(Default)]
pub struct Status {
    /// `None` unless this node writes the scheduled backups and has listed the existing ones.
    pub(crate) backup_age: Mutex<Option<BackupAge>>,
    /// `None` until it is needed.
    pub(super) origin: Mutex<Option<Origin>>,
    /// What this member marks its backups with, if its directory is a copy or was moved. It is set with `origin`.
    pub(crate) copy_mark: OnceLock<String>,
}

impl Status {
    /// The one of this process.
    pub(crate) fn of(server: &Server) -> &Arc<Status> {
        server.process.extension(Status::default)
    }
}

/// Shows the outages of a bucket as failures of `job`, while its requests are still repeated.
pub(super) fn observer(job: &Arc<Mutex<JobStatus>>) -> Observer {
    let job = Arc::clone(job);
    Box::new(move |outage| {
        let mut job = job.lock();
        if let Some(error) = outage {
            job.failure_count += 1;
            job.error.get_or_insert_with(|| format!("{RETRYING}{error}").replace(char::is_control, " "));
        } else {
            job.error.take_if(|error| error.starts_with(RETRYING));
        }
    })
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
