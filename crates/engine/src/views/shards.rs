//! The shards of a cluster as commands see them, and the changes that operators ask for.
//!
//! Deliberately not here: replies (`server/shards.rs`), and splits and moves (`cluster::shards`).

use base::DbId;
use keyspace::Share;
use keyspace::shard::stats::KeyspaceStats;
use std::collections::BTreeSet;

/// One replica of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaView {
    /// The member of the cluster that stores it.
    pub node: u64,
    /// Whether it counts for majorities.
    pub votes: bool,
    /// Whether its node has reported it in the last seconds.
    pub is_running: bool,
}

/// One shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardView {
    /// Its number.
    pub number: u32,
    /// What it serves, or will serve.
    pub share: Share,
    /// The shard from which it is being split off.
    pub parent: Option<u32>,
    /// The member that leads it, if one does.
    pub leader: Option<u64>,
    /// The term of that leader.
    pub term: u64,
    /// Its replicas, ascending by node.
    pub replicas: Vec<ReplicaView>,
    /// Its keys, as of its leader's last report. `None` if this node does not know.
    pub key_count: Option<u64>,
    /// The memory of its leader's replica.
    pub used_bytes: u64,
    /// The move in progress, or why it waits.
    pub activity: Option<String>,
}

/// What an operator wants for a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// A shard of its own.
    Detached,
    /// At least so many shards. With 0, the number follows the nodes.
    Spread(u16),
}

/// The commands that would have been refused during a trial.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrialCount {
    /// For how long the present leader has counted.
    pub seconds: u64,
    /// Their number.
    pub refused_count: u64,
    /// The error that the last one would have got.
    pub last_error: String,
    /// The pipelines that have written to several slots. They would run, but not in order.
    pub reordered_count: u64,
}

/// A database that has a goal or a trial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseView {
    /// Its number.
    pub db: DbId,
    /// What it is to become.
    pub goal: Option<Goal>,
    /// What is being tried, and the count if its leader has reported one.
    pub trial: Option<(Goal, Option<TrialCount>)>,
}

/// All shards, as one node knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardsView {
    /// The number of this node.
    pub me: u64,
    /// Shard 0 first, then ascending by database and slot.
    pub shards: Vec<ShardView>,
    /// Ascending by number.
    pub databases: Vec<DatabaseView>,
    /// Every shard has a leader and its replicas, and no split or move is due.
    pub is_settled: bool,
    /// Whether the nodes report their sizes. A cluster with one shard does not; see [`ShardsView::count_locally`].
    pub has_reports: bool,
}

impl ShardsView {
    /// Takes the keys of shard 0 from this node's own figures, if it has a replica and no leader reports them.
    pub fn count_locally(&mut self, stats: &KeyspaceStats) {
        let is_local = |main: &&mut ShardView| main.replicas.iter().any(|replica| replica.node == self.me);
        if let Some(main) = self.shards.first_mut().filter(is_local).filter(|_| !self.has_reports) {
            main.key_count = Some(stats.key_count());
        }
    }

    /// The voters of each shard that serves.
    fn voters(&self) -> impl Iterator<Item = Vec<&ReplicaView>> {
        let active = self.shards.iter().filter(|shard| shard.parent.is_none());
        active.map(|shard| shard.replicas.iter().filter(|replica| replica.votes).collect())
    }

    /// How many more nodes may fail, whichever they are, before a shard loses its majority.
    pub fn tolerated_failure_count(&self) -> usize {
        let spare_count = |voters: Vec<&ReplicaView>| {
            voters.iter().filter(|voter| voter.is_running).count().saturating_sub(voters.len() / 2 + 1)
        };
        self.voters().map(spare_count).min().unwrap_or(0)
    }

    /// The number of distinct sets of nodes that vote in a shard. With fewer, further failures are less likely to matter.
    pub fn replica_set_count(&self) -> usize {
        let sets = self.voters().map(|voters| voters.iter().map(|voter| voter.node).collect::<Vec<_>>());
        sets.filter(|set| !set.is_empty()).collect::<BTreeSet<_>>().len()
    }

    /// The shards that serve a database, by slot.
    pub fn of_database(&self, db: DbId) -> impl Iterator<Item = &ShardView> {
        self.shards.iter().filter(move |shard| shard.parent.is_none() && shard.share.has_db(db))
    }
}

/// How CLUSTER DETACH or CLUSTER SPREAD acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Only if the database is empty, or a trial has counted no refusal.
    Checked,
    /// Without that condition.
    Forced,
    /// Begins a trial.
    Trial,
    /// Ends a trial, and withdraws what is not done yet.
    Cancel,
}

/// CLUSTER DETACH or CLUSTER SPREAD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardRequest {
    /// The database.
    pub db: DbId,
    /// What it is to become.
    pub goal: Goal,
    /// How.
    pub mode: Mode,
}
