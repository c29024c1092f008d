//! Whether this node can serve commands, for the health checks, INFO and forwarding.

use crate::Server;
use config::{SettingId, Settings};
use node::cluster::{Cluster, ELECTION};
use parking_lot::Mutex;
use replication::Role;
use std::time::Duration;

/// Whether the server can serve commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    /// Commands are served.
    Ready,
    /// It cannot, or not fully. The sentence says why, for example "opening the data directory".
    NotReady(String),
    /// The node itself is ready, but it is not in contact with a working leader of its cluster.
    NoQuorum,
    /// The node itself is ready, but it does not vote yet. A rolling restart must not go on to the next node.
    Joining,
    /// The node itself is ready, but it lacks log from before its start, or its search indexes. A rolling restart must wait, too.
    CatchingUp,
}

/// What a server does before its data directory is open.
#[derive(Clone, Copy, Debug, Default)]
pub enum Stage {
    /// It reads the directory.
    #[default]
    Opening,
    /// It forms or joins a cluster.
    Enrolling,
    /// It loads the backup of `restore-from` or `standby-of`.
    Loading,
}

/// The present [`Stage`], for the readiness probe.
#[derive(Default)]
pub struct StageReport(Mutex<Stage>);

impl StageReport {
    /// Reports `stage` while `work` runs.
    pub fn during<T>(&self, stage: Stage, work: impl FnOnce() -> T) -> T {
        let earlier = std::mem::replace(&mut *self.0.lock(), stage);
        let result = work();
        *self.0.lock() = earlier;
        result
    }

    /// Why the server is not ready. The probe needs no password, so only the log names nodes and places.
    pub fn health(&self) -> Health {
        Health::NotReady(String::from(match *self.0.lock() {
            Stage::Opening => "opening the data directory",
            Stage::Enrolling => "waiting for the cluster; see the log",
            Stage::Loading => "loading a backup, or waiting for one; see the log",
        }))
    }
}

/// After this much silence, a member counts as suspect. A leader hears from each member several times a second.
pub const SUSPECT_AFTER: Duration = ELECTION.saturating_mul(2);
const CLUSTER_ENABLED: SettingId = SettingId::of("cluster-enabled");

/// Whether this node speaks the protocol of Redis Cluster.
pub fn has_cluster_mode(settings: &Settings) -> bool {
    settings.number(CLUSTER_ENABLED) == 1
}

/// Whether this node serves as the leader, or hears from one. A leader without a quorum steps down. Does not wait.
pub fn has_quorum(cluster: &Cluster) -> bool {
    let Some(leader) = cluster.leader() else { return false };
    if leader == cluster.me() {
        return cluster.serves();
    }
    // A learner never starts an election, so it remembers a leader that is gone.
    let view = cluster.cached_view();
    let silent_ns = view.members.iter().find(|status| status.member.id == leader).and_then(|status| status.silent_ns);
    silent_ns
        .is_none_or(|silent_ns| Duration::from_nanos(silent_ns) < SUSPECT_AFTER.max(2 * cluster.election_timeout()))
}

/// Whether this node is a new member that will vote once it has caught up. Does not wait.
pub fn is_joining(cluster: &Cluster) -> bool {
    let members = cluster.members();
    let voter_count = members.list().iter().filter(|member| member.role == Role::Voter).count();
    voter_count < VOTERS_MAX && members.get(cluster.me()).is_some_and(|me| me.role == Role::Learner)
}

/// With more voters, each write would wait for more disks without any gain.
pub const VOTERS_MAX: usize = 7;

impl Server {
    /// Whether commands are served now. A node of a sharded cluster serves some while it knows the leader of any shard.
    ///
    /// A full disk does not count. The node still serves reads, and the deletions that end the fault.
    pub fn readiness(&self) -> Health {
        match self.membership() {
            Health::NoQuorum if self.shards().is_sharded() && self.reaches_any_shard() => {
                // Without a leader, shard 0 cannot catch up.
                let awaits_replicas = self.node.cluster.as_ref().is_some_and(Cluster::awaits_replicas);
                let is_awaited = self.node.is_catching_up() && (awaits_replicas || !self.router().is_down(0));
                if is_awaited { Health::CatchingUp } else { Health::Ready }
            }
            health => health,
        }
    }

    fn reaches_any_shard(&self) -> bool {
        let is_led = |shard| self.try_hooks().is_some_and(|hooks| hooks.router.leader_of(shard).is_some());
        self.has_quorum() || self.shards().map().active().any(|(shard, _)| shard != 0 && is_led(shard))
    }

    /// Whether shard 0, which has the blobs, serves commands here and can write.
    pub fn main_readiness(&self) -> Health {
        let refusal = self.node.journal.refusal();
        refusal.map_or_else(|| self.membership(), |fault| Health::NotReady(format!("{fault}: writes are refused")))
    }

    fn membership(&self) -> Health {
        match &self.node.cluster {
            _ if self.process.is_stopping() => Health::NotReady("the server is stopping".to_owned()),
            Some(member) if !has_quorum(member) => Health::NoQuorum,
            Some(member) if is_joining(member) => Health::Joining,
            Some(_) if self.node.is_catching_up() => Health::CatchingUp,
            _ => Health::Ready,
        }
    }
}
