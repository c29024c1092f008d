//! What a process knows about its own backups, for the health checks and for retention.

use datadir::backup::origin::Origin;
use datadir::backup::s3::retry::Observer;
use parking_lot::Mutex;
use service::Server;
use service::server::job_status::{JobStatus, RecoveryTimes};
use std::sync::Arc;

/// Begins the error of an attempt that has not ended yet.
const RETRYING: &str = "retrying: ";

/// What a process knows about its own backups.
#[derive(Default)]
pub struct Status {
    /// `None` unless this node writes the scheduled backups and has listed the existing ones.
    pub(crate) backup_age: Mutex<Option<BackupAge>>,
    /// What this node has written or listed.
    pub(crate) recovery: Mutex<RecoveryTimes>,
    /// Describes a history with data that has ended before this server began.
    pub(crate) earlier_history: Mutex<Option<String>>,
    /// `None` until it is needed.
    pub(super) origin: Mutex<Option<Origin>>,
    /// What this member reports about `origin`; `None` until that is read. Unlike `origin`, it is never locked during I/O.
    pub(super) history_mark: Mutex<Option<String>>,
    /// The history in whose archive a shard of this node has found other writes, and the last millisecond in which both agreed.
    pub(super) divergence: Mutex<Option<(u128, i64)>>,
}

impl Status {
    /// The one of this process.
    pub(crate) fn of(server: &Server) -> &Arc<Status> {
        server.process.extension(Status::default)
    }

    /// Records that there is a backup of this second.
    pub(super) fn note_backup(&self, second: i64) {
        let mut recovery = self.recovery.lock();
        recovery.newest_backup = recovery.newest_backup.max(second);
    }

    /// Records the first second that the archive can recover, or that this node does not know it.
    pub(super) fn note_archive_start(&self, second: Option<i64>) {
        self.recovery.lock().archive_from = second.unwrap_or(0);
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
