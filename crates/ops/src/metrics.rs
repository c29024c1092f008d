//! The table of all metrics, and their output for Prometheus.
//!
//! Deliberately not here: counting. Each part of the server counts for itself. `MetricsSource` reads the numbers when
//! Prometheus asks, so metrics cost nothing in between.
//!
//! To add a metric, add a variant and a row. The compiler then requires each source to provide it. Then regenerate
//! `docs/metrics.md`.
//!
//! Source: the OpenMetrics text format and the naming practices of Prometheus (base units, `_total` by the encoder).

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use service::readiness::{Health, StageReport};
use std::fmt;
use std::sync::{Arc, OnceLock};

/// Media type of `render`'s text.
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Prefix of every name.
const PREFIX: &str = "larder";

/// Every metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is described by its row in `FAMILIES`")]
pub enum Metric {
    UptimeSeconds,
    HealthFindings,
    LogLinesDropped,
    Connections,
    ConnectionsBlocked,
    ConnectionsAccepted,
    ConnectionsRejected,
    NetworkInputBytes,
    NetworkOutputBytes,
    Commands,
    CommandErrors,
    CommandSeconds,
    Keys,
    KeysWithExpiry,
    KeysSpilled,
    KeysCold,
    ColdKeyLoads,
    KeyFiles,
    KeyFileBytes,
    KeyFileBacklogBytes,
    KeyFileReads,
    KeyFileWrittenBytes,
    KeysExpired,
    KeysEvicted,
    KeyspaceHits,
    KeyspaceMisses,
    MemoryUsedBytes,
    MemoryLimitBytes,
    MemoryProcessBytes,
    MemoryPartBytes,
    MemoryPartLimitBytes,
    MemoryRefusals,
    ConnectionsEvicted,
    JournalBytes,
    JournalLiveBytes,
    JournalSegments,
    JournalSyncs,
    JournalSyncSeconds,
    Checkpoints,
    BlobFilesDamaged,
    CheckpointTimestampSeconds,
    MergedBytes,
    ScrubbedBytes,
    DamageFound,
    DamageRepaired,
    DamagedValues,
    ArchiveFailing,
    ArchiveFailures,
    ArchiveTimestampSeconds,
    StandbyLagSeconds,
    CertificateExpiryTimestampSeconds,
    BackupFailing,
    BackupFailures,
    BackupTimestampSeconds,
    ClockSkewSeconds,
    ClusterMembers,
    ClusterLeads,
    ClusterMemberLagSeconds,
    ClusterMemberDiverged,
    ClusterVerifyTimestampSeconds,
    BlobFilesWanted,
    BlobFilesUnderReplicated,
    BlobFilesUnavailable,
    BlobFilesMisplaced,
    ClusterReplicaMoves,
    ClusterDiskBytes,
    ClusterDiskFreeBytes,
    ShardsSettled,
    ShardLeader,
    ShardReplicas,
    ShardReplicasRunning,
    ShardKeys,
    ShardMemoryBytes,
    QuotaLimit,
    QuotaUsed,
    QuotaRefusals,
    QueueJobs,
    QueueJobsLeased,
    QueueJobsDead,
    QueueOldestSeconds,
    QueueAdded,
    QueueDelivered,
    QueueDone,
    QueueFailed,
}

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// It only grows while the process runs.
    Counter,
    /// It grows and shrinks.
    Gauge,
    /// A distribution.
    Histogram,
}

/// One row: a metric as Prometheus sees it.
#[derive(Debug)]
pub struct Family {
    /// Which metric.
    pub metric: Metric,
    /// Its name without prefix and without `_total`. The base unit comes last.
    pub name: &'static str,
    /// Its type.
    pub shape: MetricKind,
    /// Name of its label, if it has one.
    pub label: Option<&'static str>,
    /// One sentence without a final dot.
    pub help: &'static str,
}

const fn counter(metric: Metric, name: &'static str, help: &'static str) -> Family {
    Family { metric, name, shape: MetricKind::Counter, label: None, help }
}

const fn gauge(metric: Metric, name: &'static str, help: &'static str) -> Family {
    Family { metric, name, shape: MetricKind::Gauge, label: None, help }
}

const fn histogram(metric: Metric, name: &'static str, help: &'static str) -> Family {
    Family { metric, name, shape: MetricKind::Histogram, label: None, help }
}

const fn by(label: &'static str, family: Family) -> Family {
    Family { label: Some(label), ..family }
}

/// Every metric once, in the order of `Metric`.
pub static FAMILIES: &[Family] = &[
    gauge(Metric::UptimeSeconds, "uptime_seconds", "Seconds since the process started"),
    by("code", gauge(Metric::HealthFindings, "health_findings", "Problems that this node's health checks have found")),
    counter(Metric::LogLinesDropped, "log_lines_dropped", "Log lines dropped because stderr did not accept them"),
    gauge(Metric::Connections, "connections", "Open client connections"),
    gauge(Metric::ConnectionsBlocked, "connections_blocked", "Clients waiting in a blocking command"),
    counter(Metric::ConnectionsAccepted, "connections_accepted", "Client connections accepted"),
    counter(Metric::ConnectionsRejected, "connections_rejected", "Client connections rejected because of maxclients"),
    counter(Metric::NetworkInputBytes, "network_input_bytes", "Bytes received from clients"),
    counter(Metric::NetworkOutputBytes, "network_output_bytes", "Bytes sent to clients"),
    by("command", counter(Metric::Commands, "commands", "Commands executed")),
    by("command", counter(Metric::CommandErrors, "command_errors", "Commands answered with an error")),
    by("command", histogram(Metric::CommandSeconds, "command_seconds", "Time to execute a command")),
    by("db", gauge(Metric::Keys, "keys", "Keys held")),
    by("db", gauge(Metric::KeysWithExpiry, "keys_with_expiry", "Keys with an expiry time")),
    gauge(Metric::KeysSpilled, "keys_spilled", "Keys whose value is on disk only"),
    gauge(Metric::KeysCold, "keys_cold", "Keys that are on disk only, with their names"),
    counter(Metric::ColdKeyLoads, "cold_key_loads", "Lookups that found their key on disk only"),
    gauge(Metric::KeyFiles, "key_files", "Key files in use"),
    gauge(Metric::KeyFileBytes, "key_file_bytes", "Size of the key files in use"),
    gauge(Metric::KeyFileBacklogBytes, "key_file_backlog_bytes", "Size of the key files that wait for a merge"),
    counter(Metric::KeyFileReads, "key_file_reads", "Blocks of key files that lookups have read"),
    counter(Metric::KeyFileWrittenBytes, "key_file_written_bytes", "Bytes written to key files, also by merges"),
    counter(Metric::KeysExpired, "keys_expired", "Keys removed because they expired"),
    counter(Metric::KeysEvicted, "keys_evicted", "Keys evicted because of the memory limit"),
    counter(Metric::KeyspaceHits, "keyspace_hits", "Lookups of keys that exist"),
    counter(Metric::KeyspaceMisses, "keyspace_misses", "Lookups of keys that do not exist"),
    gauge(Metric::MemoryUsedBytes, "memory_used_bytes", "Memory used by keys and values"),
    gauge(Metric::MemoryLimitBytes, "memory_limit_bytes", "Limit of memory_used_bytes; 0 means no limit"),
    gauge(Metric::MemoryProcessBytes, "memory_process_bytes", "Resident memory of the process"),
    by("part", gauge(Metric::MemoryPartBytes, "memory_part_bytes", "Anonymous memory of the process, by its use")),
    by("part", gauge(Metric::MemoryPartLimitBytes, "memory_part_limit_bytes", "Limit of memory_part_bytes")),
    by("part", counter(Metric::MemoryRefusals, "memory_refusals", "Requests refused at memory_part_limit_bytes")),
    counter(
        Metric::ConnectionsEvicted,
        "connections_evicted",
        "Client connections closed because of maxmemory-clients",
    ),
    gauge(Metric::JournalBytes, "journal_bytes", "Size of all journal segments"),
    gauge(
        Metric::JournalLiveBytes,
        "journal_live_bytes",
        "Bytes of journal_bytes that are still needed, before compression",
    ),
    gauge(Metric::JournalSegments, "journal_segments", "Journal segment files"),
    counter(Metric::JournalSyncs, "journal_syncs", "Journal fsync calls"),
    histogram(Metric::JournalSyncSeconds, "journal_sync_seconds", "Duration of a journal fsync"),
    counter(Metric::Checkpoints, "checkpoints", "Partition checkpoints written"),
    counter(Metric::BlobFilesDamaged, "blob_files_damaged", "Damaged blob files found and quarantined"),
    gauge(
        Metric::CheckpointTimestampSeconds,
        "checkpoint_timestamp_seconds",
        "Unix time of the oldest partition's last checkpoint",
    ),
    counter(Metric::MergedBytes, "merged_bytes", "Bytes of live values rewritten by compaction"),
    counter(
        Metric::ScrubbedBytes,
        "scrubbed_bytes",
        "Bytes of segments, checkpoints and blob files verified by the scrub",
    ),
    counter(Metric::DamageFound, "damage_found", "Damaged ranges of the journal and damaged checkpoints found"),
    counter(Metric::DamageRepaired, "damage_repaired", "Damaged values, pages and log records repaired"),
    gauge(Metric::DamagedValues, "damaged_values", "Damaged values and pages that could not be repaired"),
    gauge(Metric::ArchiveFailing, "archive_failing", "1 if the last attempt to archive has failed"),
    counter(Metric::ArchiveFailures, "archive_failures", "Failed attempts to archive"),
    gauge(
        Metric::ArchiveTimestampSeconds,
        "archive_timestamp_seconds",
        "Unix time up to which the archive is complete",
    ),
    gauge(
        Metric::StandbyLagSeconds,
        "standby_lag_seconds",
        "How far a standby is behind its primary; absent on other servers",
    ),
    by(
        "setting",
        gauge(
            Metric::CertificateExpiryTimestampSeconds,
            "certificate_expiry_timestamp_seconds",
            "Unix time at which the certificate in this setting expires",
        ),
    ),
    gauge(Metric::BackupFailing, "backup_failing", "1 if the last scheduled backup has failed"),
    counter(Metric::BackupFailures, "backup_failures", "Failed scheduled backups"),
    gauge(
        Metric::BackupTimestampSeconds,
        "backup_timestamp_seconds",
        "Unix time of the newest backup, if backups are scheduled",
    ),
    gauge(Metric::ClockSkewSeconds, "clock_skew_seconds", "System clock minus the server time, by which keys expire"),
    by("state", gauge(Metric::ClusterMembers, "cluster_members", "Cluster members by state, as seen by this node")),
    gauge(Metric::ClusterLeads, "cluster_leads", "1 on the cluster leader, 0 on other members"),
    by(
        "member",
        gauge(
            Metric::ClusterMemberLagSeconds,
            "cluster_member_lag_seconds",
            "Replication lag: age of the oldest write that a member lacks, in the shards that this node leads",
        ),
    ),
    by(
        "member",
        gauge(
            Metric::ClusterMemberDiverged,
            "cluster_member_diverged",
            "1 if the last comparison found that this member's data differs, otherwise 0",
        ),
    ),
    gauge(
        Metric::ClusterVerifyTimestampSeconds,
        "cluster_verify_timestamp_seconds",
        "Unix time of the last comparison of the members' data",
    ),
    gauge(
        Metric::BlobFilesWanted,
        "blob_files_wanted",
        "Blob files that this member has yet to fetch from other members",
    ),
    gauge(Metric::BlobFilesUnderReplicated, "blob_files_under_replicated", "Blob files with too few reachable copies"),
    gauge(Metric::BlobFilesUnavailable, "blob_files_unavailable", "Blob files without a reachable copy"),
    gauge(Metric::BlobFilesMisplaced, "blob_files_misplaced", "Blob files that are yet to be moved between members"),
    gauge(
        Metric::ClusterReplicaMoves,
        "cluster_replica_moves",
        "Copies of the keys that must move to or from a member",
    ),
    by("member", gauge(Metric::ClusterDiskBytes, "cluster_disk_bytes", "Size of a member's data file system")),
    by(
        "member",
        gauge(Metric::ClusterDiskFreeBytes, "cluster_disk_free_bytes", "Free space on a member's data file system"),
    ),
    gauge(Metric::ShardsSettled, "shards_settled", "1 if every shard has a leader and no split or move is due"),
    by("shard", gauge(Metric::ShardLeader, "shard_leader", "The member that leads a shard, or 0 if none does")),
    by("shard", gauge(Metric::ShardReplicas, "shard_replicas", "Voting replicas of a shard")),
    by(
        "shard",
        gauge(Metric::ShardReplicasRunning, "shard_replicas_running", "Voting replicas of a shard that are running"),
    ),
    by("shard", gauge(Metric::ShardKeys, "shard_keys", "Keys of a shard")),
    by("shard", gauge(Metric::ShardMemoryBytes, "shard_memory_bytes", "Memory used by one replica of a shard")),
    by("quota", gauge(Metric::QuotaLimit, "quota_limit", "The limit of a quota")),
    by("quota", gauge(Metric::QuotaUsed, "quota_used", "The usage of a quota, in the unit of its limit")),
    by("quota", counter(Metric::QuotaRefusals, "quota_refusals", "Requests that a quota has refused on this node")),
    by("queue", gauge(Metric::QueueJobs, "queue_jobs", "Jobs ready for delivery")),
    by("queue", gauge(Metric::QueueJobsLeased, "queue_jobs_leased", "Jobs leased to workers")),
    by("queue", gauge(Metric::QueueJobsDead, "queue_jobs_dead", "Dead jobs, which have exceeded their retry limit")),
    by("queue", gauge(Metric::QueueOldestSeconds, "queue_oldest_seconds", "Time since the oldest job was added")),
    by("queue", counter(Metric::QueueAdded, "queue_jobs_added", "Jobs added by producers")),
    by("queue", counter(Metric::QueueDelivered, "queue_jobs_delivered", "Job deliveries, including redeliveries")),
    by("queue", counter(Metric::QueueDone, "queue_jobs_done", "Jobs acknowledged by workers")),
    by("queue", counter(Metric::QueueFailed, "queue_jobs_failed", "Jobs returned by workers (NACK)")),
];

/// A distribution at one moment.
#[derive(Clone, Debug, PartialEq)]
pub struct Histogram {
    /// Sum of all observations.
    pub sum: f64,
    /// (upper bound, observations in this bucket alone), ascending; the last bound is infinity.
    pub buckets: Vec<(f64, u64)>,
}

/// One number of a metric.
#[derive(Clone, Debug, PartialEq)]
enum Reading {
    Number(f64),
    Histogram(Histogram),
}

/// Collects the numbers of one metric.
#[derive(Debug, Default)]
pub struct Readings {
    list: Vec<(Option<String>, Reading)>,
}

impl Readings {
    /// Adds the value of a metric without a label.
    pub fn number(&mut self, number: f64) {
        self.list.push((None, Reading::Number(number)));
    }

    /// Adds the value for one value of the label.
    pub fn labelled(&mut self, label: &str, number: f64) {
        self.list.push((Some(label.to_owned()), Reading::Number(number)));
    }

    /// Adds a distribution, for one value of the label if the metric has one.
    pub fn histogram(&mut self, label: Option<&str>, histogram: Histogram) {
        self.list.push((label.map(str::to_owned), Reading::Histogram(histogram)));
    }
}

/// Provides the numbers.
pub trait MetricsSource: Send + Sync {
    /// Adds the current numbers of `metric`, or none if this source does not have it.
    fn read(&self, metric: Metric, readings: &mut Readings);

    /// Whether commands are served now.
    fn health(&self) -> Health;
}

/// Used while the data directory is being opened: has no numbers and is not ready, until [`Opening::done`] sets another
/// source.
#[derive(Default)]
pub struct Opening {
    /// What the server does meanwhile.
    pub stage: StageReport,
    source: OnceLock<Arc<dyn MetricsSource>>,
}

impl Opening {
    /// Uses `source` from here on.
    ///
    /// # Panics
    /// If a source was set before.
    pub fn done(&self, source: Arc<dyn MetricsSource>) {
        assert!(self.source.set(source).is_ok(), "a directory is opened once");
    }
}

impl MetricsSource for Opening {
    fn read(&self, metric: Metric, readings: &mut Readings) {
        if let Some(source) = self.source.get() {
            source.read(metric, readings);
        }
    }

    fn health(&self) -> Health {
        match self.source.get() {
            Some(source) => source.health(),
            None => self.stage.health(),
        }
    }
}

/// All metrics of a source in OpenMetrics text.
pub fn render(source: &Arc<dyn MetricsSource>) -> Result<String, fmt::Error> {
    let mut registry = Registry::with_prefix(PREFIX);
    registry.register_collector(Box::new(TableCollector(Arc::clone(source))));
    let mut text = String::new();
    text::encode(&mut text, &registry)?;
    Ok(text)
}

struct TableCollector(Arc<dyn MetricsSource>);

impl fmt::Debug for TableCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TableCollector")
    }
}

impl Collector for TableCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for family in FAMILIES {
            let mut readings = Readings::default();
            self.0.read(family.metric, &mut readings);
            if !readings.list.is_empty() {
                let described = encoder.encode_descriptor(family.name, family.help, None, kind_of(family.shape))?;
                encode_readings(family, &readings, described)?;
            }
        }
        Ok(())
    }
}

fn kind_of(shape: MetricKind) -> MetricType {
    match shape {
        MetricKind::Counter => MetricType::Counter,
        MetricKind::Gauge => MetricType::Gauge,
        MetricKind::Histogram => MetricType::Histogram,
    }
}

fn encode_readings(family: &Family, readings: &Readings, mut encoder: MetricEncoder<'_>) -> fmt::Result {
    for (label, reading) in &readings.list {
        assert_eq!(label.is_some(), family.label.is_some(), "{} has a label or has none", family.name);
        match family.label.zip(label.as_deref()) {
            Some(pair) => encode_reading(family, reading, &mut encoder.encode_family(&[pair])?)?,
            None => encode_reading(family, reading, &mut encoder)?,
        }
    }
    Ok(())
}

fn encode_reading(family: &Family, reading: &Reading, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
    match (family.shape, reading) {
        (MetricKind::Counter, Reading::Number(number)) => encoder.encode_counter::<NoLabelSet, _, f64>(number, None),
        (MetricKind::Gauge, Reading::Number(number)) => encoder.encode_gauge(number),
        (MetricKind::Histogram, Reading::Histogram(histogram)) => {
            let count = histogram.buckets.iter().map(|(_, count)| count).sum();
            encoder.encode_histogram::<NoLabelSet>(histogram.sum, count, &histogram.buckets, None)
        }
        (MetricKind::Counter | MetricKind::Gauge, Reading::Histogram(_))
        | (MetricKind::Histogram, Reading::Number(_)) => {
            panic!("a reading of {} must have the shape its row states", family.name)
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A source with one metric of each type.
    pub struct Sample(pub Health);

    impl MetricsSource for Sample {
        fn read(&self, metric: Metric, readings: &mut Readings) {
            let buckets = vec![(0.001, 3), (0.01, 1), (f64::INFINITY, 0)];
            match metric {
                Metric::Connections => readings.number(2.0),
                Metric::Commands => {
                    readings.labelled("get", 5.0);
                    readings.labelled("set", 7.0);
                }
                Metric::JournalSyncSeconds => readings.histogram(None, Histogram { sum: 0.5, buckets }),
                _ => {}
            }
        }

        fn health(&self) -> Health {
            self.0.clone()
        }
    }

    #[test]
    fn the_text_has_a_family_for_what_was_read_and_nothing_else() {
        let source: Arc<dyn MetricsSource> = Arc::new(Sample(Health::Ready));
        let expected = "\
# HELP larder_connections Open client connections
# TYPE larder_connections gauge
larder_connections 2.0
# HELP larder_commands Commands executed
# TYPE larder_commands counter
larder_commands_total{command=\"get\"} 5.0
larder_commands_total{command=\"set\"} 7.0
# HELP larder_journal_sync_seconds Duration of a journal fsync
# TYPE larder_journal_sync_seconds histogram
larder_journal_sync_seconds_sum 0.5
larder_journal_sync_seconds_count 4
larder_journal_sync_seconds_bucket{le=\"0.001\"} 3
larder_journal_sync_seconds_bucket{le=\"0.01\"} 4
larder_journal_sync_seconds_bucket{le=\"+Inf\"} 4
# EOF
";
        assert_eq!(render(&source).unwrap(), expected);
    }

    #[test]
    fn rows_are_in_the_order_of_metrics_and_well_named() {
        for (index, family) in FAMILIES.iter().enumerate() {
            assert_eq!(family.metric as usize, index);
            assert!(!family.name.ends_with("_total") && !family.help.ends_with('.'));
        }
        assert_eq!(FAMILIES.len(), Metric::QueueFailed as usize + 1, "every metric has a row");
    }
}
