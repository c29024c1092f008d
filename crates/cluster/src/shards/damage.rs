//! A running replica with damage that cannot be repaired keeps serving and voting until its group has removed it.
//!
//! ```text
//! wait until the group can spare it ─► transfer leadership ─► leave the reports ─► the controller replaces it as lost
//! ```
//! It has forgotten nothing, so its vote counts. The others may need that vote, even to remove it.
//!
//! Invariant: a replica is left out of the reports only while all other voters are in them. If two leave at once, both return
//! long before the controller acts, and try again after random pauses.
//!
//! Deliberately not here: repairs (`node::repair`), and replicas that cannot run any more ([`Replica::retire`]).

use super::ShardManager;
use super::replica::Replica;
use crate::member::turn::can_spare;
use sharding::reports::Membership;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Longest transfer of the leadership, and the pause between two.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(5);
/// Longest pause after the group could not spare a replica.
const PAUSE_MS_MAX: u64 = 3000;

/// The progress of a damaged replica's replacement.
pub(super) struct Damage {
    next_attempt: Instant,
}

impl Replica {
    /// Takes the next step if this replica has to be replaced. Returns whether its node leaves it out of the reports.
    pub(super) fn give_way(self: &Arc<Self>) -> bool {
        let mut damage = self.damage.lock();
        let Some(reason) = self.node().unrepairable_damage() else {
            *damage = None;
            return false;
        };
        let damage = damage.get_or_insert_with(|| {
            tracing::error!(shard = self.shard, "{reason}; this replica will be replaced when the others can spare it");
            Damage { next_attempt: Instant::now() }
        });
        if Instant::now() < damage.next_attempt {
            return false;
        }
        if can_spare(&self.cluster().members(), self.member()).is_err() || !self.other_voters_run() {
            damage.next_attempt = Instant::now() + Duration::from_millis(self.node().random() % PAUSE_MS_MAX);
            return false;
        }
        if self.cluster().leader() != Some(self.member()) {
            return true;
        }
        damage.next_attempt = Instant::now() + TRANSFER_TIME_MAX;
        let replica = Arc::clone(self);
        // If it fails, it is repeated.
        net::tasks::spawn(async move { drop(replica.cluster().transfer_leadership(None, TRANSFER_TIME_MAX).await) });
        false
    }

    /// Whether there are other voters, and all of them are reported.
    fn other_voters_run(&self) -> bool {
        let members = Membership::of(&self.cluster().members());
        let reports = ShardManager::of(&self.server).reports.read();
        let mut others = members.list.iter().filter(|(member, votes)| *votes && *member != self.member()).peekable();
        others.peek().is_some() && others.all(|(member, _)| reports.replica(self.shard, *member).is_some())
    }
}
