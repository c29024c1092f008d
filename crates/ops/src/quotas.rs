//! Measures the usage of quotas, for QUOTA LIST, the metrics, and the shards of a spread database. Reports refused writes to the
//! health checks.
//!
//! Each node measures the shards that it leads. The other nodes receive the result with its health report.
//!
//! ```text
//! usage    count shard…
//! shard    number count (row:bytes used)…      `row` is the quota's row in the catalog; a usage of 0 is left out
//! ```
//! The overdraft of a database is a further row, whose name ends with " loan". The row "share" has the share that was measured.
//! A row whose name ends with " unevictable" has the bytes that a quota with EVICT could not evict.
//!
//! Deliberately not here: enforcing quotas (`engine::quotas`). Only the shards of a spread cache also evict after each measurement, because
//! the writes may all go to other shards.
//!
//! Invariant: a shard without a leader keeps its last known usage.

use crate::metrics::Readings;
use crate::overdrafts::OverdraftKeeper;
use base::codec::{put_bytes, put_varint};
use base::{DbId, Reader, Truncated};
use clients::failures::Failure;
use engine::quotas::{Quota, QuotaKind};
use keyspace::eviction::ShardBytes;
use keyspace::{Begin, Needs, Share, Tx};
use parking_lot::Mutex;
use service::Server;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The shortest pause between two measurements.
const INTERVAL: Duration = Duration::from_millis(250);
/// The pause is at least this many times as long as the last measurement, up to [`INTERVAL_MAX`].
const PAUSE_FACTOR: u32 = 20;
const INTERVAL_MAX: Duration = Duration::from_secs(5);

const OVERDRAFT_SUFFIX: &[u8] = b" loan";
const UNEVICTABLE_SUFFIX: &[u8] = b" unevictable";
/// The row with the bits of the share that was measured. Earlier releases do not report it.
const SHARE_ROW: &[u8] = b"share";

/// The usage in one shard, by the catalog row of the quota.
type ShardUsage = BTreeMap<Vec<u8>, u64>;

/// The usage in some shards, by their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage(BTreeMap<u32, ShardUsage>);

impl Usage {
    /// Appends its encoding. At the end of a report, that is empty if it has no shards.
    pub(crate) fn put(&self, is_last: bool, out: &mut Vec<u8>) {
        if !(is_last && self.0.is_empty()) {
            put_varint(out, self.0.len() as u64);
        }
        for (shard, rows) in &self.0 {
            put_varint(out, (*shard).into());
            put_varint(out, rows.len() as u64);
            for (row, used) in rows {
                put_bytes(out, row);
                put_varint(out, *used);
            }
        }
    }

    /// Reads what [`Usage::put`] has appended.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Usage, Truncated> {
        let (mut usage, count) = (Usage::default(), if reader.is_empty() { 0 } else { reader.varint()? });
        for _ in 0..count {
            let rows = usage.0.entry(u32::try_from(reader.varint()?).map_err(|_| Truncated)?).or_default();
            for _ in 0..reader.varint()? {
                rows.insert(reader.bytes()?.to_vec(), reader.varint()?);
            }
        }
        Ok(usage)
    }

    /// The usage of a quota in all shards.
    fn sum(&self, quota: &Quota) -> u64 {
        let doubled = if quota.database().is_some() { self.doubled_shards(None) } else { Vec::new() };
        self.sum_row(&quota.kind.row(&quota.name), |shard| !doubled.contains(&shard))
    }

    /// The usage of a database's quota in each shard other than `own`, which has this share.
    fn others(&self, quota: &Quota, own: u32, share: Share) -> Vec<ShardBytes> {
        let doubled = self.doubled_shards(Some((own, share)));
        let row = quota.kind.row(&quota.name);
        let unevictable = unevictable_row(quota);
        let bytes_in = |rows: &ShardUsage| {
            Some(ShardBytes { used: *rows.get(&row)?, unevictable: rows.get(&unevictable).copied().unwrap_or(0) })
        };
        let shards = self.0.iter().filter(|(shard, _)| **shard != own && !doubled.contains(shard));
        shards.filter_map(|(_, rows)| bytes_in(rows)).collect()
    }

    /// The shards whose keys another report, or the shard `beside`, may count as well. A parent's report from before a split
    /// includes the keys of the child.
    fn doubled_shards(&self, beside: Option<(u32, Share)>) -> Vec<u32> {
        let shares = self.0.iter().filter_map(|(shard, rows)| Some((*shard, Share::from_bits(*rows.get(SHARE_ROW)?))));
        let shares: Vec<(u32, Share)> = shares.collect();
        let is_child_of =
            |(child, part): (u32, Share), (parent, whole)| child != parent && part.may_be_copied_from(whole);
        let is_doubled = |one: &(u32, Share)| {
            beside.is_some_and(|own| is_child_of(own, *one)) || shares.iter().any(|other| is_child_of(*one, *other))
        };
        shares.iter().copied().filter(is_doubled).map(|(shard, _)| shard).collect()
    }

    fn sum_row(&self, row: &[u8], counts: impl Fn(u32) -> bool) -> u64 {
        let shards = self.0.iter().filter(|(shard, _)| counts(**shard));
        shards.filter_map(|(_, rows)| rows.get(row).copied()).fold(0, u64::saturating_add)
    }
}

#[derive(Default)]
struct Measured {
    /// The shards that this node leads.
    own: Usage,
    all: Usage,
    /// Whether this node has measured since it last had no quota.
    has_quotas: bool,
}

fn measured(server: &Server) -> &Mutex<Measured> {
    server.process.extension(Mutex::<Measured>::default)
}

/// The usage in the shards that this node leads.
pub(crate) fn own_usage(server: &Server) -> Usage {
    measured(server).lock().own.clone()
}

/// Takes the usage that another node has reported.
pub(crate) fn accept(server: &Server, usage: &Usage) {
    measured(server).lock().all.0.extend(usage.0.clone());
}

/// The active shards of which this node has no replica.
fn other_shards(main: &Server) -> Vec<u32> {
    let mut local: Vec<u32> = main.shards().other_servers().iter().map(|server| server.shard()).collect();
    local.extend(main.node.has_keys().then_some(0));
    main.shards().map().active().map(|(shard, _)| shard).filter(|shard| !local.contains(shard)).collect()
}

/// Whether [`bytes_in_other_shards`] has the reports that it needs.
pub(crate) fn knows_other_shards(main: &Server) -> bool {
    main.process.users.quotas().database_bits() == 0
        || other_shards(main).iter().all(|shard| measured(main).lock().all.0.contains_key(shard))
}

/// The reported usage of a database in the shards of which this node has no replica.
pub(crate) fn bytes_in_other_shards(main: &Server, db: DbId) -> u64 {
    let shards = other_shards(main);
    let row = QuotaKind::DatabaseBytes.row(db.0.to_string().as_bytes());
    measured(main).lock().all.sum_row(&row, |shard| shards.contains(&shard))
}

/// Measures as long as the server runs.
pub async fn follow(server: Weak<Server>) {
    let mut refused_counts = BTreeMap::new();
    let mut eviction = None;
    while let Some(server) = server.upgrade() {
        let begun = Instant::now();
        refused_counts = report_refusals(&server, &refused_counts);
        if server.process.users.quotas().count() == 0 {
            let former = std::mem::take(&mut *measured(&server).lock());
            if former.has_quotas {
                net::tasks::spawn_blocking(move || keep_overdrafts(&server));
            } else {
                drop(server);
            }
        } else {
            let measured = Arc::clone(&server);
            if net::tasks::spawn_blocking(move || measure(&measured)).await.is_err() {
                return;
            }
            // An eviction can wait for a script, which must not delay the next measurement.
            if server.shards().is_sharded() && eviction.as_ref().is_none_or(tokio::task::JoinHandle::is_finished) {
                eviction = Some(net::tasks::spawn_blocking(move || evict_in_spread_databases(&server)));
            } else {
                drop(server);
            }
        }
        tokio::time::sleep((begun.elapsed() * PAUSE_FACTOR).clamp(INTERVAL, INTERVAL_MAX)).await;
    }
}

/// Notes a failure for each quota on stored data that has refused more than in `earlier`. Returns the present counts, by catalog row.
fn report_refusals(server: &Server, earlier: &BTreeMap<Vec<u8>, u64>) -> BTreeMap<Vec<u8>, u64> {
    let mut counts = BTreeMap::new();
    for quota in server.process.users.quotas().all() {
        let count = quota.refused_count();
        if count == 0 || QuotaKind::OF_USER.contains(&quota.kind) {
            continue;
        }
        let row = quota.kind.row(&quota.name);
        if earlier.get(&row) != Some(&count) {
            // The name of a bucket or a virtual host is left out, because other tenants can read the report.
            let of_database = quota.database().map_or_default(|db| format!(" of database {}", db.0));
            server.statistics.failures.note(Failure::Quota, format!("{}{of_database}", quota.kind.name()));
        }
        counts.insert(row, count);
    }
    counts
}

fn measure(main: &Arc<Server>) {
    let (users, mut servers, mut own) = (&main.process.users, main.shards().other_servers(), Usage::default());
    let quotas = users.quotas().all();
    servers.push(Arc::clone(main));
    for server in &servers {
        let share = server.node.measured_share();
        // A follower counts, too, because it may lead at any moment.
        server.node.keyspace.count_usage(users.quotas().database_bits());
        if !server.must_forward()
            && let Some(mut rows) = measure_shard(server, &quotas)
        {
            rows.insert(SHARE_ROW.to_vec(), share.bits());
            own.0.insert(server.shard(), rows);
        }
    }
    // A node has one overdraft for all its shards, so only the first of them reports it.
    if let Some(rows) = own.0.values_mut().next() {
        let overdrafts = quotas
            .iter()
            .filter_map(|quota| Some((overdraft_row(quota), users.quotas().own_overdraft(quota.database()?))));
        rows.extend(overdrafts.filter(|(_, bytes)| *bytes != 0));
    }
    let (map, mut measured) = (main.shards().map(), measured(main).lock());
    measured.all.0.extend(own.0.clone());
    measured.all.0.retain(|shard, _| map.active().any(|(active, _)| active == *shard));
    measured.own = own;
    measured.has_quotas = true;
    for quota in &quotas {
        if let Some(db) = quota.database() {
            for server in &servers {
                let others = measured.all.others(quota, server.shard(), server.node.measured_share());
                server.node.keyspace.set_other_shards(db, others);
            }
            let overdraft_bytes =
                measured.all.sum_row(&overdraft_row(quota), |shard| !measured.own.0.contains_key(&shard));
            users.quotas().review_overdrafts(db, measured.all.sum(quota), overdraft_bytes);
        }
        quota.set_used(match (quota.kind, users.find(&quota.name)) {
            (QuotaKind::UserConnections, Some(user)) => user.meter().connection_count(),
            (QuotaKind::UserRequests, Some(user)) => user.meter().requests_per_second(env::monotonic_ns()),
            _ => measured.all.sum(quota),
        });
    }
    let knows_all = map.active().all(|(shard, _)| measured.all.0.contains_key(&shard));
    drop(measured);
    if knows_all {
        keep_overdrafts(main);
    }
}

fn keep_overdrafts(main: &Server) {
    let keeper = main.process.extension(|| Mutex::new(OverdraftKeeper::open(main.settings.data_dir())));
    keeper.lock().update(main.process.users.quotas());
}

fn evict_in_spread_databases(main: &Server) {
    let quotas = main.process.users.quotas();
    for server in main.shards().other_servers().iter().filter(|server| !server.must_forward()) {
        let usage = &server.node.keyspace.usage;
        for (db, _) in quotas.evicting_limits() {
            if server.share().has_db(db) && usage.own_bytes(db) < usage.total_bytes(db) {
                server.node.evict_for_quota(db, || quotas.evicting_limit(db));
            }
        }
    }
}

fn unevictable_row(quota: &Quota) -> Vec<u8> {
    [&quota.kind.row(&quota.name), UNEVICTABLE_SUFFIX].concat()
}

fn overdraft_row(quota: &Quota) -> Vec<u8> {
    [&quota.kind.row(&quota.name), OVERDRAFT_SUFFIX].concat()
}

/// Returns `None` if a bucket cannot be read now.
fn measure_shard(server: &Server, quotas: &[Arc<Quota>]) -> Option<ShardUsage> {
    let (share, protocols, mut rows) = (server.share(), server.protocols(), ShardUsage::new());
    for quota in quotas {
        let used = match (quota.kind, quota.database()) {
            (_, Some(db)) if share.has_db(db) => server.node.keyspace.usage.own_bytes(db),
            (QuotaKind::BucketBytes, _) if share.is_main => measure_bucket(server, &quota.name)?,
            (QuotaKind::VhostQueues, _) => protocols.iter().map(|protocol| protocol.queue_count(&quota.name)).sum(),
            _ => 0,
        };
        rows.extend((used != 0).then(|| (quota.kind.row(&quota.name), used)));
        let unevictable = quota.database().map_or(0, |db| server.node.keyspace.unevictable_bytes(db)).min(used);
        rows.extend((unevictable != 0).then(|| (unevictable_row(quota), unevictable)));
    }
    Some(rows)
}

fn measure_bucket(server: &Server, bucket: &[u8]) -> Option<u64> {
    let (node, moment, mut spare) = (&server.node, server.node.moment(), Vec::new());
    let begin = Begin { db: DbId(0), now: moment.now, clock: moment.clock, no_touch: true };
    let ids = [node.keyspace.partition_of(bucket)];
    let mut tx = Tx::begin_command(&node.keyspace, &node.journal, &ids, || Needs::Leader, begin, &mut spare).ok()?;
    commands::blobs::quota::used_bytes(&mut tx, bucket).ok()
}

/// Provides a metric with one number for each quota.
pub(crate) fn read_metric(server: &Server, readings: &mut Readings, number: fn(&Quota) -> u64) {
    for quota in server.process.users.quotas().all() {
        let name = str::from_utf8(&quota.name).map_or_else(|_| quota.name.escape_ascii().to_string(), str::to_owned);
        readings.labelled(&format!("{}:{name}", quota.kind.name()), number(&quota) as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reports(shares: &[Share]) -> Usage {
        let rows = |share: &Share| ShardUsage::from([(SHARE_ROW.to_vec(), share.bits())]);
        Usage((0..).zip(shares.iter().map(rows)).collect())
    }

    #[test]
    fn a_report_from_before_a_split_is_not_added_to_the_child() {
        let parent = Share::of_database(DbId(1), true);
        let (main, child) = (Share::WHOLE.without(parent), parent.upper_half());
        assert_eq!(reports(&[main, parent, child]).doubled_shards(None), [2]);
        assert_eq!(reports(&[main, parent]).doubled_shards(Some((2, child))), [1]);
        assert_eq!(reports(&[main, parent]).doubled_shards(Some((2, Share::NONE))), [0, 1]);
        assert!(reports(&[main, parent.without(child), child]).doubled_shards(Some((2, child))).is_empty());
    }
}
