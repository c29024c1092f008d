//! Grants the [allowances](service::allowance) after an upgrade, and takes them back as the data shrinks (ADR 0076).
//!
//! | when | the allowance of a limit |
//! |---|---|
//! | the directory has data, but no file `ALLOWANCE` | is unlimited until the data is loaded and measured |
//! | the leaders of all replicas here run an earlier release | follows the data, because they admit it by their count |
//! | another member has a larger one for the same limit | grows to that, so that a new leader evicts nothing |
//! | always | is at most the excess, and some room for writes |
//!
//! Invariant: an allowance shrinks only by a measurement of all data, never while a replica loads.

use base::DbId;
use config::Settings;
use datadir::layout::replica_dirs;
use node::Node;
use node::cluster::stored_sizes::DataSizes;
use service::Server;
use service::allowance::{Allowance, Allowances, Subject};
use service::memory_limit::{memory_limit, set_memory_limit};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(250);
/// A replica that has just found its leader gets this long to apply the end of its log.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// A shard that stays unavailable suspends the limits for at most this long after shard 0 is loaded.
const UNMEASURED_TIME_MAX: Duration = Duration::from_mins(10);

/// The largest allowance for `used_bytes` of data. The earlier release may have had room left, so writes get some, too.
fn needed_bytes(limit: u64, used_bytes: u64) -> u64 {
    match used_bytes.saturating_sub(limit) {
        0 => 0,
        excess => excess + excess.clamp(limit / 100, limit / 8),
    }
}

fn memory_subject(settings: &Settings) -> Option<(Subject, u64)> {
    Some((Subject::Memory, memory_limit(settings).data_bytes_max())).filter(|(_, limit)| *limit != 0)
}

/// The limits that are set.
fn limits(server: &Server) -> impl Iterator<Item = (Subject, u64)> + use<> {
    let quotas = server.process.users.quotas().all().into_iter();
    let databases = quotas.filter_map(|quota| Some((Subject::Database(quota.database()?.0), quota.limit())));
    databases.chain(memory_subject(&server.settings))
}

/// Reviews the allowances of a node.
pub struct Reviewer {
    /// What the file has.
    stored: Option<Allowances>,
    /// Whether the data was admitted by another way of counting.
    is_upgrade: bool,
    /// Since when shard 0 is loaded, and since when all data can be measured.
    loaded_since: Option<Instant>,
    complete_since: Option<Instant>,
}

impl Reviewer {
    /// Reads the allowances, and applies that of `maxmemory`. Call it before the node starts, because it evicts from then on.
    /// `had_data` says whether the directory had data before it was opened.
    pub fn open(node: &Node, settings: &Settings, had_data: bool) -> Reviewer {
        let stored = had_data.then(|| Allowances::read(&settings.data_dir())).flatten();
        let is_upgrade = had_data && stored.is_none();
        let mut reviewer = Reviewer { stored, is_upgrade, loaded_since: None, complete_since: None };
        if !had_data {
            reviewer.store(settings, Allowances::default());
        }
        node.set_memory_limit(reviewer.initial(memory_subject(settings).into_iter()).raise(memory_limit(settings)));
        reviewer
    }

    fn initial(&self, limits: impl Iterator<Item = (Subject, u64)>) -> Allowances {
        let unmeasured = limits.map(|(subject, limit)| (subject, Allowance { limit, bytes: Allowance::UNMEASURED }));
        if self.is_upgrade { Allowances(unmeasured.collect()) } else { self.stored.clone().unwrap_or_default() }
    }

    /// Applies the initial allowances to the limits that a starting server knows so far.
    pub fn prepare(&self, server: &Server) {
        apply(server, &self.initial(limits(server)));
    }

    /// Reviews as long as the server runs. A single node has measured its data on return.
    pub fn start(mut self, server: &Arc<Server>) {
        self.prepare(server);
        self.review(server);
        net::tasks::spawn(self.follow(Arc::downgrade(server)));
    }

    async fn follow(mut self, server: Weak<Server>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Some(server) = server.upgrade() else { return };
            if self.stored.as_ref().is_some_and(|stored| stored.0.is_empty())
                && server.process.allowances.lock().0.is_empty()
                && candidates(&server, &Allowances::default()).0.is_empty()
            {
                self.complete_since = None;
                continue;
            }
            let review = move || {
                self.review(&server);
                self
            };
            let Ok(reviewer) = net::tasks::spawn_blocking(review).await else { return };
            self = reviewer;
        }
    }

    fn review(&mut self, server: &Arc<Server>) {
        let before = server.process.allowances.lock().clone();
        let mut after = candidates(server, &before);
        if !after.0.is_empty() {
            if !self.can_measure(server, &before) {
                return;
            }
            let mut own = before.clone();
            for (subject, allowance) in own.0.iter_mut().filter(|(_, one)| one.bytes == Allowance::UNMEASURED) {
                allowance.bytes = needed_bytes(allowance.limit, used_bytes(server, *subject, stored_sizes));
            }
            after = candidates(server, &own);
            after.0.retain(|subject, allowance| {
                allowance.bytes =
                    allowance.bytes.min(needed_bytes(allowance.limit, used_bytes(server, *subject, present_sizes)));
                allowance.bytes != 0
            });
            // A replica may have begun to load again meanwhile.
            if !self.can_measure(server, &before) {
                return;
            }
        }
        if after != before {
            apply(server, &after);
        }
        self.store(&server.settings, after);
    }

    fn can_measure(&mut self, server: &Server, allowances: &Allowances) -> bool {
        if server.node.cluster.is_none() {
            return true;
        }
        let has_lasted = |since: &mut Option<Instant>, is_true: bool, time: Duration| {
            *since = is_true.then(|| since.unwrap_or_else(Instant::now));
            since.is_some_and(|since| time <= since.elapsed())
        };
        let is_overdue = has_lasted(&mut self.loaded_since, is_loaded(&server.node), UNMEASURED_TIME_MAX);
        has_lasted(&mut self.complete_since, is_complete(server), SETTLE_TIME)
            || is_overdue && !allowances.are_measured()
    }

    fn store(&mut self, settings: &Settings, allowances: Allowances) {
        if self.stored.as_ref() != Some(&allowances) {
            match allowances.write(&settings.data_dir()) {
                Ok(()) => self.stored = Some(allowances),
                Err(error) => tracing::debug!(%error, "cannot write the allowances; will retry"),
            }
        }
    }
}

fn apply(server: &Server, allowances: &Allowances) {
    server.process.allowances.lock().clone_from(allowances);
    set_memory_limit(&server.node, &server.settings, &server.process.allowances);
    for db in 0..base::DB_COUNT as u8 {
        let allowance = allowances.0.get(&Subject::Database(db)).unwrap_or(&Allowance { limit: 0, bytes: 0 });
        server.process.users.quotas().allow(DbId(db), allowance.limit, allowance.bytes);
    }
}

/// The allowances that the node may have, if its data needs them.
fn candidates(server: &Arc<Server>, own: &Allowances) -> Allowances {
    let reported = crate::health::reported_allowances(server);
    let follows_earlier_release = server.shards().local_nodes(&server.node).iter().all(|node| {
        let leader = node.cluster.as_ref().and_then(node::cluster::Cluster::leader);
        leader.is_some_and(|leader| reported.get(&sharding::node_of(leader)) == Some(&None))
    });
    let candidate = |(subject, limit)| {
        let largest = reported.values().flatten().chain([own]).map(|one| one.bytes(subject, limit)).max()?;
        let bytes = if follows_earlier_release { Allowance::UNMEASURED } else { largest };
        (bytes != 0).then_some((subject, Allowance { limit, bytes }))
    };
    Allowances(limits(server).filter_map(candidate).collect())
}

fn is_loaded(node: &Node) -> bool {
    let Some(cluster) = node.cluster.as_ref().filter(|_| node.has_keys()) else { return true };
    // A leader serves once it has applied its whole log. A follower that measures too little takes the leader's allowance.
    cluster.is_loaded() && cluster.leader().is_some_and(|leader| leader != cluster.me() || cluster.serves())
}

/// Whether all replicas of a member are loaded, and it knows the usage of the other shards.
fn is_complete(server: &Server) -> bool {
    let others = server.shards().other_servers();
    is_loaded(&server.node)
        && replica_dirs(&server.settings.data_dir()).len() <= others.len()
        && others.iter().all(|other| is_loaded(&other.node))
        && crate::quotas::knows_other_shards(server)
}

fn present_sizes(node: &Node) -> DataSizes {
    DataSizes::of(&node.keyspace)
}

/// A member already serves before its first review. Those writes get no allowance.
fn stored_sizes(node: &Node) -> DataSizes {
    node.cluster.as_ref().and_then(node::cluster::Cluster::stored_sizes).unwrap_or_else(|| present_sizes(node))
}

/// The limit that the data needs, if the replicas have these sizes.
fn used_bytes(server: &Server, subject: Subject, sizes_of: fn(&Node) -> DataSizes) -> u64 {
    let nodes = server.shards().local_nodes(&server.node);
    let sizes = nodes.iter().map(|node| sizes_of(node));
    let Subject::Database(db) = subject else { return sizes.map(|sizes| sizes.total_bytes).sum() };
    let own_bytes: u64 = sizes.map(|sizes| sizes.db_bytes[usize::from(db)]).sum();
    let bytes = own_bytes + crate::quotas::bytes_in_other_shards(server, DbId(db));
    let evicts = server.process.users.quotas().evicting_limit(DbId(db)).is_some();
    // Pushes may fill only nine tenths of a quota that refuses.
    if evicts { bytes } else { bytes + bytes / 9 }
}
