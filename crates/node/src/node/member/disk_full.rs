//! A full disk in a cluster: the node reports it to the other members, and a leader transfers leadership to a member with
//! free space. Every [`env::WriteFault`] counts as a full disk.
//!
//! The transfer starts as soon as no new file can be written. Meanwhile, writes may fill most of the active segment. If a
//! transfer would not help, the leader refuses writes at once, as a single node does.
//!
//! Deliberately not here: a leader whose majority needs a full follower (`follower_room.rs`).

use super::{ELECTION, View};
use crate::node::Node;
use replication::{Event, MemberId, MemberStatus, Role};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The number of transfer attempts that follow each other without a pause. On a busy machine, a slow command or a slow
/// target can make one fail.
const PROMPT_ATTEMPTS_MAX: u32 = 3;
/// The pause between later attempts, because clients wait during each attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// After this long without an attempt, the next one counts as the first.
const FORGET_AFTER: Duration = Duration::from_mins(1);
/// Writes that add data stop when the journal has this many times its reserve left. One is too few, because the commands of a
/// pipeline are admitted together.
const KEPT_RESERVES: u32 = 4;

/// Watches for a full disk in the driver task.
#[derive(Default)]
pub(super) struct DiskFullWatch {
    is_full: bool,
    attempts: Attempts,
}

/// The recent attempts to transfer leadership.
#[derive(Default)]
struct Attempts {
    count: u32,
    last: Option<Instant>,
}

impl Attempts {
    fn is_due(&self, now: Instant) -> bool {
        self.count < PROMPT_ATTEMPTS_MAX || self.last.is_none_or(|last| last + RETRY_INTERVAL <= now)
    }

    /// Whether another attempt follows at once if the last one fails.
    fn will_repeat(&self) -> bool {
        (1..PROMPT_ATTEMPTS_MAX).contains(&self.count)
    }

    fn record(&mut self, now: Instant) {
        let is_recent = self.last.is_some_and(|last| now < last + FORGET_AFTER);
        self.count = if is_recent { self.count.saturating_add(1) } else { 1 };
        self.last = Some(now);
    }
}

impl DiskFullWatch {
    /// Returns the next event for the driver, if any. Call it at every tick. `view` is called only on a leader.
    pub(super) fn poll(&mut self, node: &Node, view: impl FnOnce() -> View) -> Option<Event> {
        let fault = node.journal.write_fault();
        let is_full = fault.is_some();
        if is_full != self.is_full {
            self.is_full = is_full;
            return Some(Event::DiskSpace { is_full });
        }
        let cluster = node.cluster.as_ref()?;
        let (serves, now) = (cluster.serves(), Instant::now());
        let may_try = serves && is_full && self.attempts.is_due(now) && !cluster.hooks().has_long_script();
        let to = may_try.then(view).and_then(|view| view.successor_with_space(cluster.me()));
        // If a transfer fails, the writes that have waited for it run before the next tick.
        let is_transferring = !serves && cluster.leader() == Some(cluster.me()) && self.attempts.will_repeat();
        cluster.refuses_growth.store(is_full && to.is_none() && !is_transferring, Ordering::Relaxed);
        let (to, fault) = to.zip(fault)?;
        self.attempts.record(now);
        tracing::warn!(member = to.0, "{fault}; transferring leadership to a member that can write");
        Some(Event::Transfer { to })
    }
}

impl Node {
    /// Whether commands may add data although the disk is full, because leadership may still be transferred.
    #[cold]
    pub(crate) fn may_grow_until_transfer(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| !cluster.refuses_growth.load(Ordering::Relaxed))
            && self.journal.has_own_reserve(KEPT_RESERVES * self.journal.reserve_bytes())
    }
}

impl View {
    /// Ranks the targets of a transfer: first those with free disk space, then those with all blob files, then those that have caught
    /// up, and then by their entries.
    pub fn fitness(voter: &MemberStatus) -> impl Ord + use<> {
        (!voter.is_full, !voter.lacks_blob_files, !voter.is_catching_up, voter.stored)
    }

    /// The best target for a transfer from `me`, among the reachable voters.
    pub(super) fn successor(&self, me: MemberId) -> Option<&MemberStatus> {
        self.reachable_voters(me).max_by_key(|voter| View::fitness(voter))
    }

    /// The target for a transfer from `me`, whose disk is full. `None` if a transfer would not help, because writes
    /// need free space on a majority.
    fn successor_with_space(&self, me: MemberId) -> Option<MemberId> {
        let voter_count = self.members.iter().filter(|one| one.member.role == Role::Voter).count();
        let is_enough = voter_count / 2 < self.reachable_voters(me).filter(|one| !one.is_full).count();
        self.successor(me).filter(|_| is_enough).map(|successor| successor.member.id)
    }

    /// The voters other than `me` that the leader has heard from lately.
    pub fn reachable_voters(&self, me: MemberId) -> impl Iterator<Item = &MemberStatus> {
        let is_reachable =
            |one: &&MemberStatus| one.silent_ns.is_some_and(|silent| silent < ELECTION.as_nanos() as u64);
        let others = self.members.iter().filter(move |one| one.member.id != me && one.member.role == Role::Voter);
        others.filter(is_reachable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use replication::{LogEnd, Member};

    #[test]
    fn a_failed_transfer_is_repeated_at_once_and_then_after_pauses() {
        let (mut attempts, now) = (Attempts::default(), Instant::now());
        assert!(!attempts.will_repeat());
        for will_repeat in [true, true, false] {
            assert!(attempts.is_due(now));
            attempts.record(now);
            assert_eq!(attempts.will_repeat(), will_repeat);
        }
        assert!(!attempts.is_due(now + RETRY_INTERVAL / 2));
        assert!(attempts.is_due(now + RETRY_INTERVAL));
        attempts.record(now + RETRY_INTERVAL);
        assert!(!attempts.is_due(now + RETRY_INTERVAL));
        attempts.record(now + RETRY_INTERVAL + FORGET_AFTER);
        assert!(attempts.will_repeat());
    }

    #[test]
    fn a_member_with_room_leads_rather_than_one_that_has_more_entries() {
        let member = |id, role, stored, silent_ns, is_full| MemberStatus {
            member: Member { id: MemberId(id), role, address: String::new() },
            stored,
            silent_ns,
            is_full,
            lacks_blob_files: false,
            is_catching_up: false,
        };
        let members = vec![
            member(1, Role::Voter, 9, Some(0), false),
            member(2, Role::Voter, 9, Some(5), true),
            member(3, Role::Voter, 8, Some(5), false),
            member(4, Role::Learner, 9, Some(5), false),
            member(5, Role::Voter, 9, None, false),
        ];
        let mut view = View { leader: Some(MemberId(1)), members, last: LogEnd { term: 1, index: 9 }, applied: 9 };
        assert_eq!(view.successor(MemberId(1)).map(|successor| successor.member.id), Some(MemberId(3)));
        assert_eq!(view.successor_with_space(MemberId(1)), None, "one of four voters has room");
        view.members.pop();
        assert_eq!(view.successor_with_space(MemberId(1)), None, "one of three voters has room");
        view.members[1].is_full = false;
        assert_eq!(view.successor_with_space(MemberId(1)), Some(MemberId(2)));
        view.members[1].is_catching_up = true;
        assert_eq!(view.successor_with_space(MemberId(1)), Some(MemberId(3)));
        view.members.remove(2);
        assert_eq!(view.successor(MemberId(1)).map(|successor| successor.member.id), Some(MemberId(2)));
    }
}
