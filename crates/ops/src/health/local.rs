//! The checks of a node's own state: disk, memory, connections, passwords, replication from Redis, backups, clock and certificates.

use super::code::Code;
use super::report::Report;
use super::text::{counted, duration, size};
use super::{Monitor, local_servers};
use crate::backup::status::Status;
use crate::replicaof::ReplicaOf;
use clients::failures::Failure;
use config::SettingId;
use engine::role::SiteRole;
use journal::WriteFault;
use service::Server;
use service::allowance::{Allowance, Subject};
use service::memory_limit::memory_limit;
use service::server::site::StandbyProblem;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A larger difference between the system clock and the server time is reported, as in `contrib/alerts.yml`.
const SKEW_MS_MAX: u64 = 2000;
/// The used share of `maxmemory` and of `maxclients` above which they are reported.
const MEMORY_PERCENT_MAX: u128 = 95;
const CLIENTS_PERCENT_MAX: u128 = 90;
/// With less room for blobs, nearly all uploads fail.
const BLOB_ROOM_BYTES_MIN: u64 = 1 << 20;
/// A standby lags if it is behind by more than so many times `archive-interval`, and the time of a failover.
const STANDBY_INTERVALS_MAX: u32 = 3;
const STANDBY_SLACK: Duration = Duration::from_secs(10);
const SECONDS_PER_DAY: i64 = 86_400;

/// What cannot be read without waiting for the disk.
#[derive(Clone, Copy, Default)]
pub(super) struct StorageSample {
    /// The free bytes and the size of the data directory's file system, if it reports them.
    space: Option<(u64, u64)>,
    /// How many blob files this member has yet to fetch, and since when it has lacked some.
    lacking: Option<(usize, Instant)>,
    lacks_blob_room: bool,
    /// The size to which journal segments grow on this volume.
    segment_bytes: u64,
}

pub(super) fn sample_storage(server: &Arc<Server>, monitor: &Monitor) {
    let space = rustix::fs::statvfs(server.settings.data_dir()).ok().filter(|space| 0 < space.f_blocks);
    let space = space.map(|space| {
        // As in `df`, blocks that are reserved for others do not count.
        let usable_count = space.f_blocks.saturating_sub(space.f_bfree).saturating_add(space.f_bavail);
        (space.f_bavail.saturating_mul(space.f_frsize), usable_count.saturating_mul(space.f_frsize))
    });
    let wanted_count = server.node.blobs.store.wanted_count().filter(|count| 0 < *count && server.is_cluster_member());
    // A server that gets no uploads needs no room for them.
    let lacks_blob_room =
        server.statistics.failures.has_happened(Failure::Upload) && server.blob_io().lacks_room(BLOB_ROOM_BYTES_MIN);
    let segment_bytes = datadir::sizes::segment_bytes(&server.settings).into();
    let mut sample = monitor.storage.lock();
    let since = sample.lacking.map_or_else(Instant::now, |(_, since)| since);
    *sample =
        StorageSample { space, lacking: wanted_count.map(|count| (count, since)), lacks_blob_room, segment_bytes };
}

/// The node under check.
struct Checks<'c> {
    server: &'c Server,
    /// The servers of all its replicas.
    replicas: Vec<Arc<Server>>,
    member: Option<u64>,
    /// " of node 2", or empty on a single node.
    of_node: String,
    report: &'c mut Report,
}

pub(super) fn check(server: &Arc<Server>, storage: StorageSample, report: &mut Report) {
    let member = server.node.cluster.as_ref().map(|cluster| cluster.me().0);
    let of_node = member.map_or_else(String::new, |member| format!(" of node {member}"));
    let mut checks = Checks { server, replicas: local_servers(server), member, of_node, report };
    checks.disk(storage);
    checks.damage();
    checks.memory();
    checks.evicting_quotas();
    checks.clients();
    checks.passwords();
    checks.replication();
    checks.site();
    checks.archive();
    checks.backups();
    checks.clock();
    checks.certificates();
}

fn exceeds(used: u64, limit: u64, percent: u128) -> bool {
    0 < limit && u128::from(limit) * percent < u128::from(used) * 100
}

impl Checks<'_> {
    fn disk(&mut self, StorageSample { space, lacking, lacks_blob_room, segment_bytes }: StorageSample) {
        let (settings, of_node) = (&self.server.settings, &self.of_node);
        let threshold = settings.number(const { SettingId::of("health-disk-free") });
        // A negative number is a percentage.
        let free_bytes_min = |bytes: u64| u64::try_from(threshold).unwrap_or(bytes / 100 * threshold.unsigned_abs());
        if let Some(fault) = self.replicas.iter().find_map(|replica| replica.node.journal.write_fault()) {
            let (code, summary) = match fault {
                WriteFault::Space => (Code::DiskFull, format!("The disk{of_node} is full.")),
                WriteFault::Inodes => (Code::DiskFull, format!("The disk{of_node} is full: it has no free inodes.")),
                WriteFault::Descriptors => {
                    (Code::DescriptorsExhausted, format!("The process{of_node} has no file descriptors left."))
                }
                WriteFault::Unwritable { .. } => {
                    (Code::DiskUnwritable, format!("The data directory{of_node} is not writable."))
                }
            };
            self.report.add(code, self.member, summary).detail = match (fault, space) {
                (WriteFault::Unwritable { .. }, _) => Some(fault.to_string()),
                (WriteFault::Space, Some((free, _))) => {
                    let segment = size(segment_bytes);
                    Some(format!("{} are free; each replica takes up to {segment} at a time", size(free)))
                }
                _ => None,
            };
        } else if let Some((free, bytes)) = space.filter(|(free, bytes)| *free < free_bytes_min(*bytes)) {
            let summary = format!("The disk{of_node} is nearly full: {} of {} are free.", size(free), size(bytes));
            self.report.add(Code::DiskLow, self.member, summary);
        }
        if self.replicas.iter().any(|replica| replica.node.checkpoint_failed()) {
            self.report.add(Code::CheckpointFailing, self.member, format!("The last checkpoint{of_node} failed."));
        }
        if lacks_blob_room {
            let summary = format!("There is no disk space for the uploads{of_node}.");
            self.report.add(Code::BlobSpaceFull, self.member, summary);
        }
        let lag_seconds_max = settings.number(const { SettingId::of("health-member-lag") }).unsigned_abs();
        if let Some((count, _)) = lacking.filter(|(_, since)| lag_seconds_max <= since.elapsed().as_secs()) {
            let summary = format!("The disk{of_node} lacks {}.", counted(count as u64, "blob file"));
            self.report.add(Code::BlobsUnderReplicated, self.member, summary);
        }
    }

    fn damage(&mut self) {
        let reports: Vec<_> = self.replicas.iter().map(|replica| replica.node.damage()).collect();
        let Some(error) = reports.iter().find_map(|report| report.error.clone()) else { return };
        let of_node = &self.of_node;
        let summary = if reports.iter().any(|report| report.is_stalled) {
            format!("A replica{of_node} cannot apply its log, because its data is damaged.")
        } else {
            let count = reports.iter().map(|report| report.lost_count as u64).sum();
            format!("The journal{of_node} has {} that could not be repaired.", counted(count, "damaged value"))
        };
        self.report.add(Code::DataDamaged, self.member, summary).detail = Some(error);
    }

    fn memory(&mut self) {
        let allowances = self.server.process.allowances.lock().clone();
        let of_node = &self.of_node;
        for (subject, Allowance { limit, bytes }) in allowances.measured() {
            let name = match subject {
                Subject::Memory => "`maxmemory`".to_owned(),
                Subject::Database(db) => format!("the quota of database {db}"),
            };
            let summary = format!(
                "The data{of_node} has exceeded {name} since an upgrade or a restore. It may take {} instead of {}.",
                size(limit.saturating_add(*bytes)),
                size(*limit)
            );
            self.report.add(Code::UpgradeAllowance, self.member, summary);
        }
        let limit = allowances.raise(memory_limit(&self.server.settings));
        let data_bytes = self.replicas.iter().map(|replica| replica.node.data_bytes()).sum();
        let is_data_near = exceeds(data_bytes, limit.data_bytes_max(), MEMORY_PERCENT_MAX);
        let used_bytes = self.replicas.iter().map(|replica| replica.node.memory_used_bytes().0).sum();
        let is_refusing =
            |replica: &Arc<Server>| replica.node.refuse_growth().is_some_and(keyspace::Shortage::is_of_memory);
        if !self.replicas.iter().any(is_refusing) && self.lacks_victims(data_bytes, limit.data_bytes_max()) {
            let summary = format!("The data{of_node} exceeds `maxmemory`, and no key can be evicted.");
            self.report.add(Code::NothingToEvict, self.member, summary);
        }
        if self.replicas.iter().any(is_refusing) {
            let summary = format!("The memory{of_node} is full, so commands that need more are refused.");
            self.report.add(Code::MemoryFull, self.member, summary);
        } else if is_data_near || exceeds(used_bytes, limit.spill_bytes(), MEMORY_PERCENT_MAX) {
            let effect = match limit.policy {
                _ if !is_data_near => "values spill to disk, and reading them takes longer",
                node::MemoryPolicy::NoEviction => "commands that need more are refused",
                _ => "keys are evicted",
            };
            let summary = format!("The memory{of_node} is near its limit. At the limit, {effect}.");
            self.report.add(Code::MemoryLimit, self.member, summary);
        }
    }

    /// Whether eviction cannot bring the node's `data_bytes` down to `bytes_max`.
    fn lacks_victims(&self, data_bytes: u64, bytes_max: u64) -> bool {
        let nodes = self.replicas.iter().map(|replica| &replica.node).filter(|node| node.may_evict());
        let unevictable_bytes: u64 = nodes.map(|node| node.unevictable_bytes()).sum();
        // If only some replicas have nothing to evict, the others normally make room for them.
        exceeds(unevictable_bytes, bytes_max, 100) || 0 < unevictable_bytes && exceeds(data_bytes, bytes_max, 125)
    }

    fn evicting_quotas(&mut self) {
        for (db, limit) in self.server.process.users.quotas().evicting_limits() {
            let mut leaders =
                self.replicas.iter().filter(|replica| replica.share().has_db(db) && !replica.must_forward());
            if leaders.any(|replica| limit < replica.node.keyspace.total_unevictable_bytes(db)) {
                let summary = format!("Database {} exceeds its quota, and no key can be evicted.", db.0);
                self.report.add(Code::NothingToEvict, self.member, summary);
            }
        }
    }

    fn clients(&mut self) {
        let (clients, of_node) = (&self.server.clients, &self.of_node);
        let (count, limit) = (clients.count() as u64, clients.count_max(self.server.settings.clients_max()) as u64);
        if exceeds(count, limit, CLIENTS_PERCENT_MAX) {
            let summary = format!("The connection limit{of_node} is almost reached: {count} of {limit} are in use.");
            self.report.add(Code::ConnectionsHigh, self.member, summary);
        }
        if self.replicas.iter().any(|replica| replica.scripts().is_busy()) {
            let summary = format!("A slow script blocks the clients{of_node}, so their commands fail with BUSY.");
            self.report.add(Code::ScriptBusy, self.member, summary);
        }
        if clients.is_pausing() && clients.pause_now().is_some() {
            self.report.add(Code::ClientsPaused, self.member, format!("The clients{of_node} are paused."));
        }
    }

    fn passwords(&mut self) {
        // Otherwise a server without a password listens only on loopback, where a login for one protocol is usual.
        let may_be_exposed = self.server.settings.number(const { SettingId::of("allow-unprotected") }) == 1;
        let problems = service::users::ineffective_passwords(self.server, may_be_exposed);
        if !problems.is_empty() {
            let summary = format!("Redis and HTTP clients{} need no password: {}.", self.of_node, problems.join("; "));
            self.report.add(Code::PasswordIneffective, self.member, summary);
        }
    }

    fn replication(&mut self) {
        let (replica, node) = (ReplicaOf::of(self.server), &self.server.node);
        if let Some((count, detail)) = replica.lasting_stale_keys(node) {
            let summary = format!("Keys may differ from those of the primary: {count}.");
            self.report.add(Code::ReplicatedKeysStale, self.member, summary).detail = Some(detail);
        }
        if crate::psync::Feeds::of(self.server).has_partial_replica() {
            let summary = "A Redis replica lacks data that it cannot hold.".to_owned();
            self.report.add(Code::ReplicaIncomplete, self.member, summary);
        }
        if replica.has_skipped_index(node) {
            let summary = "A search definition of the primary has not been copied.".to_owned();
            self.report.add(Code::SearchIndexSkipped, self.member, summary);
        }
        let Some((error, has_failed)) = replica.problem(node) else { return };
        let (code, state) = if has_failed {
            (Code::ReplicationFailed, "has stopped, and does not continue by itself")
        } else {
            (Code::ReplicationInterrupted, "is interrupted")
        };
        self.report.add(code, self.member, format!("Replication from the primary {state}.")).detail = Some(error);
    }

    /// Each replica has an archiver of its own.
    fn site(&mut self) {
        let (server, site) = (self.server, &self.server.process.site);
        match site.role() {
            SiteRole::Primary => {}
            SiteRole::Fenced => {
                self.report.add(Code::Fenced, None, "A standby was promoted, so writes are refused.".to_owned());
            }
            SiteRole::Demoted => {
                self.report.add(Code::Demoted, None, "The server is demoted, so writes are refused.".to_owned());
            }
            SiteRole::Standby => {
                let (lag_ms, problem) = (server.standby_lag_ms().unwrap_or(0), site.progress.lock().problem.clone());
                let (lag, detail) =
                    (duration(lag_ms / 1000), problem.as_ref().map(|problem| problem.text().to_owned()));
                let lag_max = server.settings.archive_interval() * STANDBY_INTERVALS_MAX + STANDBY_SLACK;
                if matches!(problem, Some(StandbyProblem::Stopped(_))) {
                    self.report
                        .add(Code::StandbyStopped, None, format!("The standby has stopped, and is {lag} behind."))
                        .detail = detail;
                } else if lag_max.as_millis() < lag_ms.into() {
                    self.report.add(Code::StandbyLagging, None, format!("The standby is {lag} behind.")).detail =
                        detail;
                }
            }
        }
    }

    fn archive(&mut self) {
        if let Some(error) = self.replicas.iter().find_map(|replica| replica.archiving.lock().error.clone()) {
            let summary = format!("The journal{} cannot be archived.", self.of_node);
            self.report.add(Code::ArchiveFailing, self.member, summary).detail = Some(error);
        }
    }

    fn backups(&mut self) {
        let status = Status::of(self.server);
        let error = self.server.process.scheduled_backups.lock().error.clone();
        if let Some(error) = error {
            let summary = format!("The last scheduled backup{} failed.", self.of_node);
            self.report.add(Code::BackupFailing, self.member, summary).detail = Some(error);
        }
        if let Some(detail) = status.earlier_history.lock().clone() {
            let summary =
                "The place of the backups has an earlier history with data, which this server does not continue.";
            self.report.add(Code::EarlierHistory, None, summary.to_owned()).detail = Some(detail);
        }
        let Some(age) = *status.backup_age.lock() else { return };
        let overdue_time = match self.server.settings.number(const { SettingId::of("health-backup-age") }) {
            0 => age.overdue_time,
            seconds => age.time.saturating_add(seconds),
        };
        let now = self.server.now().0.div_euclid(1000);
        if overdue_time < now {
            let time = duration(now.abs_diff(age.time));
            let summary = if age.has_backup {
                format!("The newest backup is {time} old.")
            } else {
                format!("There is still no backup after {time}.")
            };
            self.report.add(Code::BackupOld, None, summary);
        }
    }

    fn clock(&mut self) {
        let skew_ms = self.server.node.clock.report().skew_ms();
        if let Some(skew_ms) = skew_ms.filter(|skew_ms| SKEW_MS_MAX < skew_ms.unsigned_abs()) {
            let (time, side) =
                (duration(skew_ms.unsigned_abs() / 1000), if 0 < skew_ms { "ahead of" } else { "behind" });
            let summary = format!("The system clock{} is {time} {side} the server time.", self.of_node);
            self.report.add(Code::ClockSkew, self.member, summary);
        }
    }

    /// TLS uses the system clock, not the server time.
    fn certificates(&mut self) {
        if self.server.process.tls.is_untrusted() {
            let summary = format!(
                "The certificate{} is not from a CA in `tls-ca-cert-file`, so new TLS connections fail.",
                self.of_node
            );
            self.report.add(Code::CertificateUntrusted, self.member, summary);
        }
        let now = self.server.node.clock.report().system.0.div_euclid(1000);
        let days = self.server.settings.number(const { SettingId::of("health-certificate-days") });
        for (setting, expiry) in self.server.process.tls.expiries() {
            let (subject, time) =
                (format!("The certificate in `{setting}`{}", self.of_node), duration(expiry.abs_diff(now)));
            if expiry < now {
                self.report.add(Code::CertificateExpired, self.member, format!("{subject} expired {time} ago."));
            } else if expiry - now < days * SECONDS_PER_DAY {
                self.report.add(Code::CertificateExpiring, self.member, format!("{subject} expires in {time}."));
            }
        }
    }
}
