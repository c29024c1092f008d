//! Provides the numbers of every metric on the admin port.
//!
//! Deliberately not here: names and types (`metrics.rs`), counting.

use crate::health::Monitor;
use crate::metrics::{Histogram, Metric, MetricsSource, Readings};
use crate::quotas;
use clients::distribution::bucket_end_ns;
use clients::statistics::queues::QueueView;
use clients::statistics::{CommandTotals, Counter};
use cluster::blobs::Placer;
use cluster::blobs::progress::Progress;
use cluster::member::gossip::GossipState;
use cluster::shards::ShardManager;
use cluster::verify::Verifier;
use commands::groups::table;
use engine::cluster::MemberState;
use engine::host::JobEvent;
use engine::quotas::Quota;
use engine::shards::ShardView;
use env::process;
use journal::{SYNC_OCTAVES, SyncTimes};
use keyspace::Partition;
use keyspace::shard::stats::DbStats;
use node::Node;
use service::Server;
use service::readiness::Health;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Histogram buckets for Prometheus: one for each power of two, from 1 microsecond to 1 second.
const OCTAVES: std::ops::RangeInclusive<usize> = 0..=20;

/// The source of all metrics of a running server.
pub struct NodeMetrics {
    server: Arc<Server>,
}

impl NodeMetrics {
    /// The metrics of this server.
    pub fn new(server: &Arc<Server>) -> Self {
        NodeMetrics { server: Arc::clone(server) }
    }

    /// Adds up a figure of all partitions. Costs a lock for each.
    fn sum(&self, figure: impl Fn(&Partition) -> u64) -> f64 {
        self.sum_nodes(|node| node.keyspace.ids().map(|id| figure(&node.keyspace.lock(id))).sum())
    }

    fn sum_nodes(&self, figure: impl Fn(&Node) -> u64) -> f64 {
        self.server.shards().local_nodes(&self.server.node).iter().map(|node| figure(node)).sum::<u64>() as f64
    }

    fn sum_key_counters(&self, counter: fn(&keyspace::key_file::Counters) -> &AtomicU64) -> f64 {
        self.sum_nodes(|node| counter(&node.key_store().counters).load(Ordering::Relaxed))
    }

    fn read_memory(&self, readings: &mut Readings, metric: Metric) {
        for part in service::memory::parts(&self.server) {
            let number = match metric {
                Metric::MemoryPartBytes => Some(part.bytes),
                Metric::MemoryPartLimitBytes => part.bytes_max,
                _ => part.refused_count,
            };
            if let Some(number) = number {
                readings.labelled(part.name, number as f64);
            }
        }
    }

    /// Every member describes all shards that serve.
    fn read_shards(&self, readings: &mut Readings, metric: Metric) {
        let Some(mut view) = ShardManager::of(&self.server).view() else { return };
        if metric == Metric::ShardKeys && !view.has_reports {
            view.count_locally(&self.server.node.keyspace.stats(self.server.node.moment().now));
        }
        let value = |shard: &ShardView| {
            let voters = shard.replicas.iter().filter(|replica| replica.votes);
            match metric {
                Metric::ShardLeader => Some(shard.leader.unwrap_or(0)),
                Metric::ShardReplicas => Some(voters.count() as u64),
                Metric::ShardReplicasRunning => Some(voters.filter(|replica| replica.is_running).count() as u64),
                Metric::ShardKeys => shard.key_count,
                _ => Some(shard.used_bytes),
            }
        };
        for shard in view.shards.iter().filter(|shard| shard.parent.is_none()) {
            if let Some(value) = value(shard) {
                readings.labelled(&shard.number.to_string(), value as f64);
            }
        }
    }

    fn read_commands(&self, readings: &mut Readings, value: impl Fn(&CommandTotals) -> u64) {
        for (number, totals) in self.server.statistics.ever().called() {
            readings.labelled(&table().full_name(number), value(totals) as f64);
        }
    }

    fn read_durations(&self, readings: &mut Readings) {
        for (number, totals) in self.server.statistics.ever().called().filter(|(_, totals)| 0 < totals.calls()) {
            readings.histogram(Some(&table().full_name(number)), histogram(totals));
        }
    }

    /// A single node has no members.
    fn read_members(&self, readings: &mut Readings) {
        let Some(view) = GossipState::of(&self.server).view(&self.server.node, &self.server.settings) else { return };
        for state in [MemberState::Alive, MemberState::Suspect, MemberState::Dead, MemberState::Unknown] {
            let count = view.members.iter().filter(|member| member.state == state).count();
            readings.labelled(state.name(), count as f64);
        }
    }

    fn read_divergence(&self, readings: &mut Readings) {
        let (Some(cluster), report) = (&self.server.node.cluster, Verifier::of(&self.server).report()) else { return };
        for member in cluster.members().list() {
            let differs = report.as_ref().is_some_and(|report| report.differs(member.id));
            readings.labelled(&member.id.to_string(), f64::from(u8::from(differs)));
        }
    }

    /// Only a leader whose members store their share of the blob files has these numbers.
    fn read_placement(&self, readings: &mut Readings, count: impl Fn(&Progress) -> u64) {
        if let Some(progress) = Placer::of(&self.server).progress() {
            readings.number(count(&progress) as f64);
        }
    }

    fn read_disks(&self, readings: &mut Readings, bytes: impl Fn(u64, u64) -> u64) {
        for (member, capacity_bytes, free_bytes) in Placer::of(&self.server).disks() {
            readings.labelled(&member.to_string(), bytes(capacity_bytes, free_bytes) as f64);
        }
    }

    /// Calls `work` with the keyspaces of all replicas on this node.
    fn with_keyspaces<T>(&self, work: impl FnOnce(&[&keyspace::Keyspace]) -> T) -> T {
        let replicas = ShardManager::of(&self.server).replicas();
        let others = replicas.iter().map(|replica| &replica.node().keyspace);
        // Shard 0 comes last: on a storage member its keyspace is empty, but its share has every database.
        work(&others.chain([&self.server.node.keyspace]).collect::<Vec<_>>())
    }

    fn read_queues(&self, readings: &mut Readings, value: impl Fn(&QueueView) -> u64) {
        for (queue, view) in
            self.with_keyspaces(|all| self.server.statistics.queues.views(all, self.server.node.moment().now))
        {
            readings.labelled(&queue, value(&view) as f64);
        }
    }

    fn read_jobs(&self, readings: &mut Readings, event: JobEvent) {
        for (queue, count) in self.server.statistics.queues.counted(event) {
            readings.labelled(&queue, count as f64);
        }
    }

    fn read_dbs(&self, readings: &mut Readings, value: impl Fn(&DbStats) -> u64) {
        let dbs = ShardManager::of(&self.server)
            .held_databases(0, &self.server.node.keyspace.stats(self.server.node.moment().now));
        for (number, figures) in dbs.iter().enumerate().filter(|(_, db)| 0 < db.key_count) {
            readings.labelled(&number.to_string(), value(figures) as f64);
        }
    }
}

fn live_bytes(partition: &Partition) -> u64 {
    let mut live = 0;
    partition.each_live(|_, bytes| live += bytes);
    live
}

/// Durations of syncs. The last bucket has no upper limit.
fn sync_histogram(times: &SyncTimes) -> Histogram {
    let end = |octave: usize| if octave < SYNC_OCTAVES - 1 { (1u64 << octave) as f64 / 1e6 } else { f64::INFINITY };
    let buckets = times.octaves.iter().enumerate().map(|(octave, count)| (end(octave), *count)).collect();
    Histogram { sum: times.total_ns as f64 / 1e9, buckets }
}

/// A command's durations in powers of two.
fn histogram(totals: &CommandTotals) -> Histogram {
    let mut buckets: Vec<(f64, u64)> = Vec::new();
    let mut waiting = 0;
    for (bucket, count) in totals.buckets.iter().enumerate() {
        waiting += count;
        let end_ns = bucket_end_ns(bucket);
        if end_ns.is_power_of_two() && OCTAVES.contains(&buckets.len()) {
            buckets.push((end_ns as f64 / 1e9, std::mem::take(&mut waiting)));
        }
    }
    buckets.push((f64::INFINITY, waiting));
    Histogram { sum: totals.duration_ns as f64 / 1e9, buckets }
}

impl MetricsSource for NodeMetrics {
    fn read(&self, metric: Metric, readings: &mut Readings) {
        let counter = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
        let counted = |counter: Counter| self.server.statistics.ever().counter(counter) as f64;
        let (node, counters) = (&self.server.node, &self.server.node.counters);
        let journal_bytes = || self.server.shards().segment_sizes(node).iter().sum::<u64>() as f64;
        match metric {
            Metric::UptimeSeconds => readings.number(self.server.statistics.uptime_seconds()),
            Metric::HealthFindings => {
                for (code, count) in Monitor::of(&self.server).counts() {
                    readings.labelled(code, count as f64);
                }
            }
            Metric::LogLinesDropped => readings.number(config::stderr::dropped_count() as f64),
            Metric::Connections => readings.number(self.server.clients.totals().connected as f64),
            Metric::ConnectionsBlocked => readings.number(self.server.clients.totals().blocked as f64),
            Metric::ConnectionsAccepted => readings.number(counted(Counter::Connections)),
            Metric::ConnectionsRejected => readings.number(counted(Counter::ConnectionsRejected)),
            Metric::NetworkInputBytes => readings.number(self.server.clients.totals().received_bytes as f64),
            Metric::NetworkOutputBytes => readings.number(self.server.clients.totals().sent_bytes as f64),
            Metric::Commands => self.read_commands(readings, CommandTotals::calls),
            Metric::CommandErrors => self.read_commands(readings, |totals| totals.rejected + totals.failed),
            Metric::CommandSeconds => self.read_durations(readings),
            Metric::Keys => self.read_dbs(readings, |figures| figures.key_count),
            Metric::KeysWithExpiry => self.read_dbs(readings, |figures| figures.expiring_count),
            Metric::KeysExpired => readings.number(counter(&counters.expired)),
            Metric::KeysEvicted => readings.number(counter(&counters.evicted)),
            Metric::KeyspaceHits => readings.number(counted(Counter::Hits)),
            Metric::KeyspaceMisses => readings.number(counted(Counter::Misses)),
            Metric::MemoryUsedBytes => {
                readings.number(self.server.shards().memory_bytes(node, node.memory_used_bytes().0).0 as f64);
            }
            Metric::MemoryLimitBytes => readings.number(self.server.settings.memory_bytes_max() as f64),
            Metric::MemoryProcessBytes => readings.number(process::resident_bytes() as f64),
            Metric::MemoryPartBytes | Metric::MemoryPartLimitBytes | Metric::MemoryRefusals => {
                self.read_memory(readings, metric);
            }
            Metric::ConnectionsEvicted => readings.number(self.server.clients.memory().evicted_count() as f64),
            Metric::JournalBytes => readings.number(journal_bytes()),
            Metric::JournalSegments => readings.number(self.server.shards().segment_sizes(node).len() as f64),
            Metric::Checkpoints => readings.number(counter(&counters.checkpoints)),
            Metric::BlobFilesDamaged => readings.number(self.server.node.blobs.store.quarantined_count() as f64),
            Metric::CheckpointTimestampSeconds => {
                readings.number(self.server.shards().checkpoint_finished(node).0 as f64 / 1000.0);
            }
            Metric::MergedBytes => readings.number(counter(&counters.merged_bytes)),
            Metric::ScrubbedBytes => {
                readings.number(counter(&counters.scrubbed_bytes) + counter(&node.blobs.scrub.read_bytes));
            }
            Metric::DamageFound => readings.number(counter(&counters.damaged)),
            Metric::DamageRepaired => readings.number(counter(&counters.repaired)),
            Metric::DamagedValues => {
                let nodes = self.server.shards().local_nodes(node);
                readings.number(nodes.iter().map(|node| node.damage().lost_count).sum::<usize>() as f64);
            }
            Metric::ArchiveFailing => {
                readings.number(f64::from(u8::from(self.server.archive_status().error.is_some())));
            }
            Metric::ArchiveFailures => readings.number(self.server.archive_status().failure_count as f64),
            Metric::ArchiveTimestampSeconds => readings.number(self.server.archiving.lock().time as f64),
            Metric::StandbyLagSeconds => {
                if let Some(lag_ms) = self.server.standby_lag_ms() {
                    readings.number(lag_ms as f64 / 1000.0);
                }
            }
            Metric::CertificateExpiryTimestampSeconds => {
                for (setting, expiry) in self.server.process.tls.expiries() {
                    readings.labelled(setting, expiry as f64);
                }
            }
            Metric::BackupFailing => {
                readings.number(f64::from(u8::from(self.server.process.scheduled_backups.lock().error.is_some())));
            }
            Metric::BackupFailures => {
                readings.number(self.server.process.scheduled_backups.lock().failure_count as f64);
            }
            Metric::BackupTimestampSeconds => readings.number(self.server.process.scheduled_backups.lock().time as f64),
            Metric::KeysSpilled => readings.number(self.sum(|partition| partition.spilled_count() as u64)),
            Metric::KeysCold => readings.number(self.sum_nodes(|node| node.keyspace.accounted().cold_count as u64)),
            Metric::ColdKeyLoads => readings.number(self.sum_key_counters(|counters| &counters.loaded)),
            Metric::KeyFiles => readings.number(self.sum_nodes(|node| node.key_file_stats().file_count)),
            Metric::KeyFileBytes => readings.number(self.sum_nodes(|node| node.key_file_stats().bytes)),
            Metric::KeyFileBacklogBytes => readings.number(self.sum_nodes(|node| node.key_file_stats().backlog_bytes)),
            Metric::KeyFileReads => readings.number(self.sum_key_counters(|counters| &counters.block_reads)),
            Metric::KeyFileWrittenBytes => readings.number(self.sum_key_counters(|counters| &counters.written_bytes)),
            Metric::JournalLiveBytes => readings.number(self.sum(live_bytes)),
            Metric::JournalSyncs => readings.number(node.journal.sync_times().count() as f64),
            Metric::JournalSyncSeconds => readings.histogram(None, sync_histogram(&node.journal.sync_times())),
            Metric::ClockSkewSeconds => {
                if let Some(skew_ms) = node.clock.report().skew_ms() {
                    readings.number(skew_ms as f64 / 1000.0);
                }
            }
            Metric::ClusterMembers => self.read_members(readings),
            Metric::ClusterMemberLagSeconds => {
                for (member, seconds) in Monitor::of(&self.server).lag_seconds() {
                    readings.labelled(&member.to_string(), seconds as f64);
                }
            }
            Metric::ClusterMemberDiverged => self.read_divergence(readings),
            Metric::ClusterVerifyTimestampSeconds => {
                if let Some(report) = Verifier::of(&self.server).report() {
                    readings.number(report.finished.0 as f64 / 1000.0);
                }
            }
            Metric::QueueJobs => {
                // The first of these metrics looks for all.
                self.with_keyspaces(|all| self.server.statistics.queues.refresh(all));
                self.read_queues(readings, |queue| queue.waiting);
            }
            Metric::QueueJobsLeased => self.read_queues(readings, |queue| queue.leased),
            Metric::QueueJobsDead => self.read_queues(readings, |queue| queue.dead),
            Metric::QueueOldestSeconds => self.read_queues(readings, |queue| queue.oldest_seconds),
            Metric::QueueAdded => self.read_jobs(readings, JobEvent::Added),
            Metric::QueueDelivered => self.read_jobs(readings, JobEvent::Delivered),
            Metric::QueueDone => self.read_jobs(readings, JobEvent::Done),
            Metric::QueueFailed => self.read_jobs(readings, JobEvent::Failed),
            Metric::QuotaLimit => quotas::read_metric(&self.server, readings, Quota::limit),
            Metric::QuotaUsed => quotas::read_metric(&self.server, readings, Quota::used),
            Metric::QuotaRefusals => quotas::read_metric(&self.server, readings, Quota::refused_count),
            Metric::BlobFilesWanted => {
                // Without a number, it does not know yet.
                if let Some(count) = node.blobs.store.wanted_count().filter(|_| node.cluster.is_some()) {
                    readings.number(count as f64);
                }
            }
            Metric::BlobFilesUnderReplicated => self.read_placement(readings, |scan| scan.under_replicated_count),
            Metric::BlobFilesUnavailable => self.read_placement(readings, |scan| scan.unavailable_count),
            Metric::ClusterReplicaMoves => {
                if let Some(has_move) = Placer::of(&self.server).has_replica_move() {
                    readings.number(f64::from(u8::from(has_move)));
                }
            }
            Metric::BlobFilesMisplaced => self.read_placement(readings, |scan| scan.misplaced_count),
            Metric::ClusterDiskBytes => self.read_disks(readings, |capacity_bytes, _| capacity_bytes),
            Metric::ClusterDiskFreeBytes => self.read_disks(readings, |_, free_bytes| free_bytes),
            Metric::ShardsSettled => {
                if let Some(view) = ShardManager::of(&self.server).view() {
                    readings.number(f64::from(u8::from(view.is_settled)));
                }
            }
            Metric::ShardLeader
            | Metric::ShardReplicas
            | Metric::ShardReplicasRunning
            | Metric::ShardKeys
            | Metric::ShardMemoryBytes => self.read_shards(readings, metric),
            Metric::ClusterLeads => {
                if let Some(cluster) = &node.cluster {
                    readings.number(f64::from(u8::from(cluster.serves())));
                }
            }
        }
    }

    fn health(&self) -> Health {
        self.server.readiness()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clients::distribution::bucket_of;

    #[test]
    fn a_histogram_keeps_every_call() {
        let mut totals = CommandTotals {
            rejected: 0,
            failed: 0,
            duration_ns: 5_000_000_000,
            buckets: vec![0; clients::distribution::BUCKET_COUNT],
        };
        for duration_ns in [10, 1500, 1_000_000, 4_000_000_000] {
            totals.buckets[bucket_of(duration_ns)] += 1;
        }
        let histogram = histogram(&totals);
        assert_eq!(histogram.buckets.iter().map(|(_, count)| count).sum::<u64>(), 4);
        assert!(histogram.buckets.is_sorted_by(|a, b| a.0 < b.0));
        assert_eq!((histogram.sum, histogram.buckets.last()), (5.0, Some(&(f64::INFINITY, 1))));
    }
}
