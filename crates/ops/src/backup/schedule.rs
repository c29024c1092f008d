//! Scheduled backups, and their retention.
//!
//! The next backup is due at the first time of the schedule after the newest backup. So the schedule has no state besides the
//! backups: a run that was missed is made up for, and a new leader neither repeats nor skips one.
//!
//! A backup that lacks data is neither the newest nor one of those to keep. It stays until it is older than all that are kept.
//!
//! A backup with the file `BACKUP_KEEP` expires like any other, but stays as a standalone backup. So it does not make the archive
//! grow without limit.
//!
//! A cluster cannot tell its restart or failover from the start of its snapshot, and the original may still run. So a new leader
//! removes the backups that it has inherited only after it has held the claim for `OBJECTION_TIME`. The original looks for another
//! claim more often than that, and then keeps them all.
//!
//! Invariants: backups are removed only after a complete new one was written, and only this server's own (`own_backups.rs`,
//! `claims.rs`). An archive is shortened only after the backups that needed it are gone.

use super::claims::Claims;
use super::history;
use super::jobs::POLL_INTERVAL;
use super::own_backups;
use super::status::{BackupAge, Status};
use super::write::{self, Purpose};
use config::{SettingId, Settings};
use croner::Cron;
use croner::parser::{CronParser, Seconds};
use datadir::backup::DRAFT;
use datadir::backup::error::{At, Error};
use datadir::backup::file_list::{LABEL_PATH, LIST_PATH};
use datadir::backup::log::{self, Backup, server_id};
use datadir::backup::storage::Storage;
use datadir::backup::time::{end_of, name_of, second_of};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use service::Server;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// The longest time until the next attempt after a backup has failed. It doubles with each incomplete backup in a row,
/// because those use space.
const RETRY_SECONDS: i64 = 60;
const DOUBLINGS_MAX: u32 = 20;
/// The backups are overdue this long after the second missing one was due. A backup takes time, and the schedule may be dense.
const OVERDUE_SECONDS: i64 = 3600;
const SECONDS_PER_DAY: i64 = 86_400;
/// How often the leader of a cluster looks for the claim of a snapshot.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new leader lets the original look for that, in case this cluster is a snapshot.
const OBJECTION_TIME: Duration = Duration::from_secs(10);

/// When and where backups are written.
pub struct Schedule {
    cron: Cron,
    storage: Storage,
    /// The journal is archived in the same place. The archiver writes the first backup then.
    has_archive: bool,
    /// `None` until this member has made a claim as the leader.
    tenure: Option<Tenure>,
}

/// The time since the first claim of a leader.
#[derive(Clone, Copy)]
struct Tenure {
    begun: Instant,
    /// The same as a Unix time. No backup that this leader writes is older.
    second: i64,
    /// Inherited backups have expired, and wait for the end of `OBJECTION_TIME`.
    has_deferred: bool,
}

impl Tenure {
    fn is_undisputed(self) -> bool {
        OBJECTION_TIME <= self.begun.elapsed()
    }
}

/// The place of the scheduled backups, if there is a schedule. It is empty if the settings name none.
pub(super) fn location(settings: &Settings) -> Option<PathBuf> {
    let dir = settings.text(const { SettingId::of("backup-dir") });
    let has_schedule = !settings.text(const { SettingId::of("backup-schedule") }).is_empty();
    has_schedule.then(|| if dir.is_empty() { settings.archive() } else { PathBuf::from(dir) })
}

impl Schedule {
    /// Reads the settings. Returns `None` if there is no schedule.
    pub fn new(settings: &Settings) -> Result<Option<Schedule>, Error> {
        let line = settings.text(const { SettingId::of("backup-schedule") });
        let Some(location) = location(settings) else {
            let dir = settings.text(const { SettingId::of("backup-dir") });
            let refused = Error::Refused("`backup-dir` needs `backup-schedule`".to_owned());
            return if dir.is_empty() { Ok(None) } else { Err(refused) };
        };
        let invalid = |why: String| Error::Refused(format!("`backup-schedule` must be a cron expression: {why}"));
        let parser = CronParser::builder().seconds(Seconds::Optional).build();
        let cron = parser.parse(&line).map_err(|error| invalid(error.to_string()))?;
        if location.as_os_str().is_empty() {
            return Err(Error::Refused("`backup-schedule` needs `backup-dir` or `archive`".to_owned()));
        }
        write::ensure_outside(&settings.data_dir(), &location)?;
        let has_archive = location == settings.archive();
        let schedule = Schedule { cron, storage: Storage::open(&location, settings)?, has_archive, tenure: None };
        if schedule.next_after(Timestamp::now().as_second()) == i64::MAX {
            return Err(invalid("this one matches no future time".to_owned()));
        }
        Ok(Some(schedule))
    }

    /// The first second of the schedule after `second`, or `i64::MAX`.
    fn next_after(&self, second: i64) -> i64 {
        let Ok(after) = Timestamp::from_second(second) else { return i64::MAX };
        let next = self.cron.find_next_occurrence(&after.to_zoned_datetime(TimeZone::UTC), false);
        next.map_or(i64::MAX, |next| next.timestamp().as_second())
    }

    /// Writes backups until `stop` disconnects. In a cluster, only the leader does.
    pub fn run(mut self, server: &Server, runtime: &Handle, stop: &Receiver<()>) {
        self.storage.observe_outages(super::status::observer(&server.process.scheduled_backups));
        let (status, mut due) = (&server.process.scheduled_backups, i64::MIN);
        let mut watched = Instant::now();
        let mut incomplete_count: u32 = 0;
        let mut stream = history::stream_of(server);
        let (now, mut shards) = (|| server.now().0.div_euclid(1000), Vec::new());
        while stop.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if let Some(split) = server.shards().stable_numbers().filter(|numbers| *numbers != shards) {
                (shards, due) = (split, i64::MIN);
            }
            if std::mem::replace(&mut stream, history::stream_of(server)) != stream {
                due = i64::MIN;
                self.tenure = None;
            }
            if server.must_forward() || server.process.site.role() == engine::role::SiteRole::Fenced {
                // The leader reports on the backups.
                status.lock().error = None;
                *Status::of(server).backup_age.lock() = None;
                due = i64::MIN;
                self.tenure = None;
                continue;
            }
            let is_watch_due = WATCH_INTERVAL <= watched.elapsed();
            if now() < due && is_watch_due {
                if let Err(error) = self.watch(server, runtime) {
                    // The next scheduled time repeats this work, and reports its failure.
                    tracing::debug!(%error, "cannot check the claim to the backups");
                }
                watched = Instant::now();
            } else if due <= now() && !history::is_undecided(server) {
                let done = self.write_if_due(server, runtime, now(), &mut incomplete_count);
                status.lock().note(&done);
                due = match done {
                    Ok(newest) => newest.map_or(now() + 1, |newest| self.next_after(newest)),
                    Err(error) => {
                        tracing::error!(%error, "the scheduled backup has failed");
                        let delay = RETRY_SECONDS << incomplete_count.saturating_sub(1).min(DOUBLINGS_MAX);
                        self.next_after(now()).min(now() + delay)
                    }
                };
            }
        }
    }

    /// Between two backups of a cluster: leaves the history if a snapshot has claimed it, or else removes what was deferred.
    fn watch(&mut self, server: &Server, runtime: &Handle) -> Result<(), Error> {
        let Some(claims) = Claims::of(server, &self.storage) else { return Ok(()) };
        if claims.has_successor()? && !claims.is_held()? {
            return leave_history(server, runtime, claims.stream);
        }
        if let Some(tenure) = self.tenure.as_mut().filter(|tenure| tenure.has_deferred && tenure.is_undisputed()) {
            tenure.has_deferred = false;
            self.expire(server, runtime)?;
        }
        Ok(())
    }

    /// Publishes the time of the newest complete backup for the health checks.
    fn note_age(&self, server: &Server, newest: Option<i64>, now: i64) {
        Status::of(server).note_backup(newest.unwrap_or(0));
        let mut age = Status::of(server).backup_age.lock();
        let time = newest.or(age.filter(|age| !age.has_backup).map(|age| age.time)).unwrap_or(now);
        let overdue_time = self.next_after(self.next_after(time)).saturating_add(OVERDUE_SECONDS);
        *age = Some(BackupAge { has_backup: newest.is_some(), time, overdue_time });
    }

    /// Those of `backups` that lack no data.
    fn complete(&self, backups: &[Backup]) -> Result<Vec<Backup>, Error> {
        let mut complete = Vec::new();
        for backup in backups {
            if !backup.lacks_data(&self.storage)? {
                complete.push(backup.clone());
            }
        }
        Ok(complete)
    }

    /// Returns the second of the newest complete backup. `incomplete_count` counts the incomplete backups in a row.
    fn write_if_due(
        &mut self,
        server: &Server,
        runtime: &Handle,
        now: i64,
        incomplete_count: &mut u32,
    ) -> Result<Option<i64>, Error> {
        let (backups, foreign) = own_backups::split(server, &self.storage)?;
        // After the list, whose newest backup may be that of a snapshot.
        let claims = Claims::of(server, &self.storage);
        let checked = claims.as_ref().map_or(Ok(true), Claims::is_held);
        if let (Some(claims), Ok(false)) = (&claims, &checked) {
            return leave_history(server, runtime, claims.stream).map(|()| None);
        }
        let newest = self.complete(&backups)?.pop().map(|backup| backup.taken);
        self.note_age(server, newest, now);
        // With an archive, the archiver writes the backup after a split.
        let is_split = !self.has_archive
            && backups.last().is_some_and(|backup| backup.lacks_shards(server.shards().stable_numbers()));
        let is_early = |newest| now < self.next_after(newest);
        if !is_split && newest.map_or(self.has_archive && backups.is_empty() && foreign.is_empty(), is_early) {
            *incomplete_count = 0;
            return checked.map(|_| newest);
        }
        write::ensure_loaded(server)?;
        // A backup must not fail because the catalog cannot be written. Only the retention does then.
        let claimed = checked.and_then(|_| claims.as_ref().map_or(Ok(true), Claims::renew));
        if let (Some(claims), Ok(false)) = (&claims, &claimed) {
            return leave_history(server, runtime, claims.stream).map(|()| None);
        }
        if claims.is_some() && claimed.is_ok() {
            self.tenure.get_or_insert(Tenure { begun: Instant::now(), second: now, has_deferred: false });
        }
        let written = write::write_to(server, &self.storage, Purpose::Scheduled)?;
        if written.lacks_data() {
            *incomplete_count = incomplete_count.saturating_add(1);
            let (dir, count) = (written.dir.display(), written.missing_count + written.damaged_count);
            let what =
                if written.was_loading { "keys of the primary".to_owned() } else { format!("{count} blob files") };
            return Err(Error::Refused(format!("{dir} lacks {what}, so no older backup was removed")));
        }
        *incomplete_count = 0;
        self.note_age(server, Some(written.second), now);
        tracing::info!(backup = %written.dir.display(), "wrote a scheduled backup");
        claimed?;
        self.expire(server, runtime)?;
        Ok(Some(written.second))
    }

    /// Removes the expired backups, unless another cluster has claimed them.
    fn expire(&mut self, server: &Server, runtime: &Handle) -> Result<(), Error> {
        let disputed = self.tenure.filter(|tenure| !tenure.is_undisputed());
        if let Some(claims) = Claims::of(server, &self.storage) {
            if !claims.is_held()? {
                return leave_history(server, runtime, claims.stream);
            }
            if server.must_forward() || self.tenure.is_none() {
                return Ok(());
            }
            // The original looks for the first claim after its own.
            if disputed.is_none()
                && let Err(error) = claims.remove_earlier()
            {
                // Without retention, the server needs no permission to delete.
                tracing::debug!(%error, "cannot remove the earlier claims");
            }
        }
        let may_remove = |backup: &Backup| {
            disputed.is_none_or(|tenure| tenure.second <= backup.taken && own_backups::has(server, backup.taken))
        };
        let has_deferred = self.remove_expired(server, server.now().0.div_euclid(1000), may_remove)?;
        self.tenure = self.tenure.map(|tenure| Tenure { has_deferred, ..tenure });
        Ok(())
    }

    /// Returns whether expired backups are left because of `may_remove`.
    fn remove_expired(&self, server: &Server, now: i64, may_remove: impl Fn(&Backup) -> bool) -> Result<bool, Error> {
        let (storage, settings) = (&self.storage, &server.settings);
        let _lock = if let Storage::Dir(dir) = storage { Some(write::lock(dir)?) } else { None };
        let (backups, foreign) = own_backups::split(server, storage)?;
        let count = settings.number(const { SettingId::of("backup-keep") }) as usize;
        let days = settings.number(const { SettingId::of("backup-keep-days") });
        let complete = self.complete(&backups)?;
        let oldest = complete.get(expired_count(&complete, count, now - days * SECONDS_PER_DAY));
        // With too few complete backups, an incomplete one may be the base of the recovery window.
        let oldest = oldest.filter(|oldest| complete.first().is_some_and(|first| first.taken < oldest.taken));
        let is_expired = |backup: &Backup| oldest.is_some_and(|oldest| backup.taken < oldest.taken);
        let (expired, kept) = backups.split_at(backups.partition_point(is_expired));
        let (expired, deferred): (Vec<Backup>, Vec<Backup>) = expired.iter().cloned().partition(may_remove);
        for backup in &expired {
            if backup.is_kept(storage)? {
                backup.mark_standalone(storage)?;
                continue;
            }
            self.remove(&backup.name)?;
            own_backups::remove(server, backup.taken);
            tracing::info!(backup = %storage.locate(&backup.name).display(), "removed an expired backup");
        }
        if let (Storage::Bucket(_), Some(oldest)) = (storage, kept.first()) {
            // Interrupted uploads, and backups whose removal was interrupted. A recent upload of another server may still run.
            for name in storage.list("")? {
                let second = second_of(&name).filter(|second| *second < oldest.taken && name_of(*second) == name);
                if let Some(second) =
                    second.filter(|second| *second < now - SECONDS_PER_DAY || own_backups::has(server, *second))
                    && !storage.exists(&format!("{name}/{LIST_PATH}"))?
                    && storage.exists(&format!("{name}/{LABEL_PATH}"))?
                {
                    // The label is among the first to go. Without it, an upload that still runs does not complete.
                    storage.remove_all(&name)?;
                    own_backups::remove(server, second);
                }
            }
        }
        let mut remaining = [kept, &foreign, &deferred].concat();
        remaining.sort_by_key(|backup| backup.taken);
        log::remove_unneeded(storage, history::stream_of(server), &remaining)?;
        Ok(!deferred.is_empty())
    }

    /// Removes a backup. Its first step makes it no backup, so that an interruption leaves no damaged one.
    fn remove(&self, name: &str) -> Result<(), Error> {
        let storage = &self.storage;
        match storage {
            Storage::Dir(dir) => {
                let (path, draft) = (dir.join(name), format!("{name}{DRAFT}"));
                std::fs::rename(&path, dir.join(&draft)).and_then(|()| env::sync_dir(dir)).at(&path)?;
                storage.remove_all(&draft)
            }
            Storage::Bucket(bucket) => bucket.remove_backup(name).at(&storage.locate(name)),
        }
    }
}

/// Leaves the history with `stream` to the other cluster that has claimed it.
fn leave_history(server: &Server, runtime: &Handle, stream: u128) -> Result<(), Error> {
    const REASON: &str = "another copy of this cluster writes its backups into the same place";
    history::keep_backups(server, stream)?;
    if !server.settings.archive().as_os_str().is_empty() {
        // The archiver knows which backups its chains must not continue.
        history::report_divergence(server, server_id(&server.node) ^ stream, server.now().0);
        return Err(Error::Refused(format!("{REASON}; the next round of archiving starts a new history")));
    }
    history::fork(server, runtime, REASON)?;
    // A backup may have been completed meanwhile.
    history::keep_backups(server, stream)
}

/// How many of the `backups`, oldest first, may go. The last `count` stay, and those that recover the times from `since` on.
fn expired_count(backups: &[Backup], count: usize, since: i64) -> usize {
    if count == 0 {
        return 0;
    }
    // Point-in-time recovery cannot start from a backup whose position is not known.
    let is_base = |backup: &Backup| backup.head.is_none() && !backup.is_standalone || backup.position().is_some();
    let needed = backups.iter().rposition(|backup| is_base(backup) && backup.first_ms() <= end_of(since));
    backups.len().saturating_sub(count).min(needed.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_keeps_the_count_and_the_base_of_the_window() {
        let backups = [10, 20, 30, 40].map(|taken| Backup {
            name: name_of(taken),
            taken,
            head: None,
            shards: std::collections::BTreeMap::new(),
            is_standalone: false,
        });
        assert_eq!(expired_count(&backups, 0, 50), 0);
        assert_eq!(expired_count(&backups, 1, 50), 3);
        assert_eq!(expired_count(&backups, 3, 50), 1);
        assert_eq!(expired_count(&backups, 9, 50), 0);
        assert_eq!(expired_count(&backups, 1, 29), 1);
        assert_eq!(expired_count(&backups, 1, 30), 2);
        assert_eq!(expired_count(&backups, 1, 5), 0);
    }
}
