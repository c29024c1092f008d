//! Publishes the driver's state to other threads: the state of the members, and how many of them have a write on disk.
//!
//! Deliberately not here: the timeouts after which a member counts as suspect or dead (the crate `cluster`).
//!
//! Invariant: a member's silence is measured only while this node expects messages from it. A follower receives messages
//! only from the leader. The measurement restarts when the leader changes.

use super::{Cluster, ELECTION, Message, View};
use crate::node::Node;
use journal::Position;
use replication::{Driver, MemberId, MemberStatus, Recent, Role};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

/// A client that waits until `wanted` members have a write.
pub(crate) struct CopiesRequest {
    end: Position,
    wanted: usize,
    reply: oneshot::Sender<usize>,
}

/// Publishes the driver's state. It is behind the driver's lock.
pub(super) struct StatusPublisher {
    leader: Option<MemberId>,
    since_ns: u64,
    published_ns: u64,
    /// The commit index when the log from before the start was complete on disk.
    earlier_index: Option<u64>,
    requests: Vec<CopiesRequest>,
}

impl StatusPublisher {
    pub(super) fn new(now_ns: u64) -> StatusPublisher {
        StatusPublisher { leader: None, since_ns: now_ns, published_ns: 0, earlier_index: None, requests: Vec::new() }
    }

    /// To be called after each event.
    pub(super) fn update(&mut self, cluster: &Cluster, driver: &Driver, now_ns: u64) {
        cluster.commit_index.store(driver.commit_index(), Ordering::Release);
        if !cluster.has_earlier_log.load(Ordering::Relaxed) && driver.has_caught_up() {
            // The definitions of the indexes, and their documents, are known only when that log is applied.
            let index = *self.earlier_index.get_or_insert_with(|| driver.commit_index());
            let applies = driver.has_log() && !cluster.is_stalled() && driver.leader() != Some(cluster.me());
            cluster.has_earlier_log.store(!applies || index <= cluster.applied_index(driver), Ordering::Release);
        }
        let leader = driver.leader();
        if leader == Some(cluster.me()) && cluster.awaits_indexes() {
            cluster.end_wait_for_indexes();
        }
        let is_changed = leader != self.leader;
        if is_changed {
            (self.leader, self.since_ns) = (leader, now_ns);
            if leader.is_some() && cluster.first_term() == 0 {
                cluster.first_term.store(driver.term(), Ordering::Release);
            }
        }
        if is_changed || self.published_ns + driver.tick_ns() * 3 / 4 <= now_ns {
            self.published_ns = now_ns;
            let members =
                driver.status().into_iter().map(|status| self.with_silence(cluster.me, status, now_ns)).collect();
            *cluster.cached_view.lock() =
                Arc::new(View { leader, members, last: driver.last(), applied: cluster.applied_index(driver) });
        }
        if !self.requests.is_empty() {
            self.reply_to_requests(cluster.me, driver);
        }
    }

    fn with_silence(&self, me: MemberId, status: MemberStatus, now_ns: u64) -> MemberStatus {
        let id = status.member.id;
        let is_reachable = id == me || self.leader.is_none_or(|leader| leader == me || leader == id);
        let listened_ns = now_ns - self.since_ns;
        let silent_ns = match status.silent_ns {
            Some(silent_ns) if silent_ns <= listened_ns => Some(silent_ns),
            // It was last heard before the leader changed. It may be dead, or about to answer.
            _ => Some(listened_ns).filter(|listened_ns| ELECTION.as_nanos() as u64 <= *listened_ns),
        };
        MemberStatus { silent_ns: silent_ns.filter(|_| is_reachable), ..status }
    }

    pub(super) fn add_request(&mut self, request: CopiesRequest, effects_end: Position) {
        // The client may remember a position in a journal that a snapshot has replaced.
        self.requests.push(CopiesRequest { end: request.end.min(effects_end), ..request });
    }

    fn reply_to_requests(&mut self, me: MemberId, driver: &Driver) {
        let members = driver.status();
        for request in std::mem::take(&mut self.requests) {
            let count = copies(&members, me, driver.covering(request.end));
            if request.wanted <= count {
                // The client may have disconnected.
                let _ = request.reply.send(count);
            } else if !request.reply.is_closed() {
                self.requests.push(request);
            }
        }
    }
}

/// The number of other voters that have the log up to the entry `index`.
fn copies(members: &[MemberStatus], me: MemberId, index: Option<u64>) -> usize {
    let Some(index) = index else { return 0 };
    let has_it = |one: &&MemberStatus| {
        one.member.id != me && one.member.role == Role::Voter && 0 < one.stored && index <= one.stored
    };
    members.iter().filter(has_it).count()
}

impl Node {
    /// Whether this member, or another replica of its node, has not [caught up](Cluster::has_caught_up) since the start. With a full
    /// disk it cannot, so that does not count.
    pub fn is_catching_up(&self) -> bool {
        let is_behind = |cluster: &Cluster| !cluster.has_caught_up() || cluster.awaits_replicas();
        self.cluster.as_ref().is_some_and(is_behind) && !self.journal.is_full()
    }
}

impl Cluster {
    /// Whether this member has applied the log that was committed before it was opened, and has then built its search indexes. A leader
    /// needs only the log.
    pub fn has_caught_up(&self) -> bool {
        self.has_earlier_log.load(Ordering::Acquire) && !self.awaits_indexes()
    }

    /// Whether only its search indexes keep this member from having caught up.
    pub(crate) fn awaits_indexes(&self) -> bool {
        self.has_earlier_log.load(Ordering::Acquire) && !self.has_indexes.load(Ordering::Acquire)
    }

    /// Ends [`Cluster::awaits_indexes`] for good. Later builds do not count, because all members have them at the same time.
    pub(crate) fn end_wait_for_indexes(&self) {
        self.has_indexes.store(true, Ordering::Release);
    }

    /// Whether this node's replicas of other shards have yet to catch up.
    pub fn awaits_replicas(&self) -> bool {
        self.awaits_replicas.load(Ordering::Acquire)
    }

    /// Sets [`Cluster::awaits_replicas`], in shard 0.
    pub fn set_awaits_replicas(&self, awaits: bool) {
        self.awaits_replicas.store(awaits, Ordering::Release);
    }

    /// The state of the cluster as last published, at most about one tick ago. Does not wait. `silent_ns` is `None` for
    /// members that this node does not hear from.
    pub fn cached_view(&self) -> Arc<View> {
        Arc::clone(&self.cached_view.lock())
    }

    /// Whether the driver has started and has not been withdrawn, so that [`Cluster::cached_view`] should keep changing.
    pub fn takes_part(&self) -> bool {
        self.hooks.get().is_some() && self.inputs.lock().is_some()
    }

    /// The end of the committed part of the journal, while this node leads.
    pub fn committed_end(&self) -> Position {
        self.gate.committed()
    }

    /// The first term in which this process has known a leader; 0 if there is none yet.
    pub fn first_term(&self) -> u64 {
        self.first_term.load(Ordering::Acquire)
    }

    /// The index of a recently committed entry. Every write that begins from now on gets a later one.
    pub fn commit_index(&self) -> u64 {
        self.commit_index.load(Ordering::Acquire)
    }

    /// As [`Driver::recent`]. `None` while this member is withdrawn, or the node is stopping.
    pub async fn recent(&self, after: u64, terms: RangeInclusive<u64>) -> Option<Recent> {
        let (reply, listed) = oneshot::channel();
        self.send(Message::Recent(after, terms, reply));
        listed.await.ok()
    }

    /// Waits until `wanted` other voters have everything before `end` on disk. Returns how many have it. On a node that
    /// is not the leader, it waits forever.
    pub async fn copies(&self, end: Position, wanted: usize) -> usize {
        let (reply, counted) = oneshot::channel();
        self.propose();
        self.send(Message::AwaitCopies(CopiesRequest { end, wanted, reply }));
        counted.await.unwrap_or(0)
    }
}
