//! Gets good copies of damaged batches, values and pages from the other replicas (ADR 0069).
//!
//! A copy is used only with one of these proofs:
//!
//! | proof | for |
//! |---|---|
//! | It has the checksum that the damaged record's head states. | batches and pages, which are then restored in place |
//! | The other replica's key has the same version, and versions are never reused. | values and pages |
//! | Its key has a later version, and the page has not changed when this replica reaches that. | pages that are found by keys |
//!
//! | file | contents |
//! |---|---|
//! | `message` | the requests and their answers |
//! | `source` | answers the requests |
//! | `allocation` | the request for journal space, which travels in the same way |
//!
//! Deliberately not here: sockets ([`crate::node::member::ClusterHooks::ask`]).

mod allocation;
pub(crate) mod message;
mod source;

use crate::maintenance::copies::message::Moment;
use crate::node::Node;
use crate::node::member::Cluster;
use crate::state::repairs::NoCopy;
use base::Version;
use env::Clock;
use journal::Position;
use keyspace::record::batch::Image;
use keyspace::{Location, Partition, Spilled};
use message::{BatchId, Copied, Part, Request, decode_answer};
use replication::{MemberId, VERSION_GAP};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Longest wait of a replica for the writes that another one has applied, and how often it checks.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How often a part is asked for in one round while its key changes.
const ATTEMPTS_MAX: usize = 3;

/// The other replicas, during one round of repairs.
pub(crate) struct Peers<'n> {
    node: &'n Node,
    moment: Moment,
    /// These are not asked again, because each request would wait for its timeout.
    unreachable: BTreeSet<MemberId>,
}

impl<'n> Peers<'n> {
    pub(crate) fn new(node: &'n Node, moment: Moment) -> Peers<'n> {
        Peers { node, moment, unreachable: BTreeSet::new() }
    }

    /// Asks one replica after the other, until `accept` takes a copy. The leader is last, because it has the most work.
    fn ask<T>(&mut self, request: &Request, mut accept: impl FnMut(Copied) -> Result<T, NoCopy>) -> Result<T, NoCopy> {
        let Some(cluster) = &self.node.cluster else { return Err(NoCopy::Damaged) };
        let mut others = cluster.other_replicas();
        others.sort_by_key(|member| Some(*member) == cluster.leader());
        let mut reason = NoCopy::Damaged;
        for member in others {
            let is_asked = !self.unreachable.contains(&member) && !self.node.is_stopping();
            let answer = if is_asked { cluster.ask(member, request) } else { Err(NoCopy::Unreachable) };
            if answer == Err(NoCopy::Unreachable) {
                self.unreachable.insert(member);
            }
            match answer.and_then(&mut accept) {
                Ok(accepted) => return Ok(accepted),
                Err(other) => reason = reason.max(other),
            }
        }
        Err(reason)
    }

    fn request(&self, wanted: &Spilled, version: Version, page: Option<values::pages::PageRange>) -> Request {
        let Spilled { partition, db, .. } = *wanted;
        Request::Part(Box::new(Part { partition, db, key: wanted.key.clone(), version, moment: self.moment, page }))
    }

    /// Restores the batch at `at` in place. Takes no lock of a partition.
    pub(crate) fn restore_batch(&mut self, at: Position) -> Result<(), NoCopy> {
        let node = self.node;
        let head = node.journal.head_at(at).filter(|head| head.kind.has_effects()).ok_or(NoCopy::Damaged)?;
        self.ask(&Request::Batch(BatchId::of(&head)), |copied| restore(node, at, &copied.body))?;
        tracing::warn!(%at, "restored a damaged record from another replica");
        node.count_repair();
        Ok(())
    }

    /// The image of a spilled value. Takes no lock of a partition.
    pub(crate) fn copy_value(&mut self, wanted: &Spilled) -> Result<Vec<u8>, NoCopy> {
        let accept = |copied: Copied| (copied.version == wanted.version).then_some(copied.body).ok_or(NoCopy::Changed);
        self.ask(&self.request(wanted, wanted.version, None), accept)
    }

    /// Gives a spilled value a new record.
    pub(crate) fn repair_value(&mut self, wanted: &Spilled) -> Result<(), NoCopy> {
        let node = self.node;
        let mut wanted = wanted.clone();
        retry_while_changed(|_| {
            let location = Location(wanted.position.pack());
            let (version, kind) = {
                let partition = node.lock_with_key(&wanted)?;
                let entry = partition.find(wanted.db, &wanted.key).map(|place| partition.index(wanted.db).entry(place));
                let Some(entry) = entry.filter(|entry| entry.location() == location) else { return Ok(()) };
                (entry.version(), entry.kind())
            };
            // A new expiry gives the same value another version.
            wanted.version = version;
            let body = self.copy_value(&wanted)?;
            let image = Image { db: wanted.db, key: &wanted.key, version, kind, image: &body };
            let mut partition = node.lock_with_key(&wanted)?;
            if !partition.is_still_at(&wanted) {
                return Err(NoCopy::Changed);
            }
            partition
                .move_location(&image, location, &node.journal, node.clock.wall_ms())
                .map(drop)
                .ok_or(NoCopy::DiskFull)
        })
    }

    /// Restores a page in place, or makes it independent of its record.
    pub(crate) fn repair_page(&mut self, wanted: &Spilled) -> Result<(), NoCopy> {
        let node = self.node;
        retry_while_changed(|attempt| {
            let partition = node.keyspace.lock(wanted.partition);
            let Some(range) = locate(&partition, wanted).and_then(|page| partition.page_range(&page)) else {
                return Ok(());
            };
            let version = partition.exact_version(wanted.db, &wanted.key).ok_or(NoCopy::Changed)?;
            let is_keyed = range.is_keyed();
            // Ranks shift with every write. So the leader lets none in, until a follower has reached its version.
            let holds = 0 < attempt && !is_keyed && node.cluster.as_ref().is_some_and(Cluster::serves);
            let mut held = holds.then_some(partition);
            let may_catch_up = is_keyed && self.moment == Moment::Present;
            self.ask(&self.request(wanted, version, Some(range)), |copied| {
                if restore(node, wanted.position, &copied.body).is_ok() {
                    return Ok(());
                }
                let is_later = may_catch_up && version < copied.version;
                if copied.version != version && !(is_later && has_reached(node, wanted, copied.version)) {
                    return Err(NoCopy::Changed);
                }
                let mut partition = held.take().unwrap_or_else(|| node.keyspace.lock(wanted.partition));
                // A page that still has its record has not changed since the request.
                let Some(page) = locate(&partition, wanted) else { return Ok(()) };
                partition.replace_page(&page, Some(&copied.body)).then_some(()).ok_or(NoCopy::Unable)
            })
        })
    }
}

/// Calls `attempt` with its number, until it has another result than `Changed`.
fn retry_while_changed(attempt: impl FnMut(usize) -> Result<(), NoCopy>) -> Result<(), NoCopy> {
    (0..ATTEMPTS_MAX).map(attempt).find(|result| *result != Err(NoCopy::Changed)).unwrap_or(Err(NoCopy::Changed))
}

fn restore(node: &Node, at: Position, body: &[u8]) -> Result<(), NoCopy> {
    node.journal.restore(at, body).map_err(|_| NoCopy::DiskFull)?.then_some(()).ok_or(NoCopy::Unable)
}

/// The page with the record of `wanted`. Its place in the directory may have shifted.
fn locate(partition: &Partition, wanted: &Spilled) -> Option<Spilled> {
    if partition.is_still_at(wanted) {
        return Some(wanted.clone());
    }
    let is_same_key = |page: &Spilled| (page.db, &page.key) == (wanted.db, &wanted.key);
    let pages = partition.pages_at(|at| at == wanted.position).into_iter();
    pages.map(|(page, _)| page).find(|page| is_same_key(page) && page.position == wanted.position)
}

/// Waits until a key has had `version` here.
fn has_reached(node: &Node, wanted: &Spilled, version: Version) -> bool {
    let own = || node.keyspace.lock(wanted.partition).exact_version(wanted.db, &wanted.key);
    // A new leader skips a gap, and with it versions that were never committed.
    poll(|| Some(version) <= own()) && own().is_some_and(|own| own.0.abs_diff(version.0) < VERSION_GAP / 2)
}

/// Waits up to [`CATCH_UP_TIME_MAX`] for a condition.
fn poll(is_met: impl Fn() -> bool) -> bool {
    let begun = Instant::now();
    while !is_met() {
        if CATCH_UP_TIME_MAX <= begun.elapsed() {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}

impl Cluster {
    /// Whether no other replica is down or behind. One that is may still need an old value from this node's checkpoint. Blocks.
    pub(crate) fn have_others_applied(&self) -> bool {
        let has_applied = |member| matches!(self.ask(member, &Request::HasApplied), Ok(_) | Err(NoCopy::Unable));
        self.other_replicas().into_iter().all(has_applied)
    }

    /// Whether another member answers that it cannot apply its log because of damage. Blocks.
    pub fn is_member_stalled(&self, member: MemberId) -> bool {
        self.ask(member, &Request::IsStalled).is_ok()
    }

    fn other_replicas(&self) -> Vec<MemberId> {
        self.members.lock().replicas().map(|member| member.id).filter(|id| *id != self.me).collect()
    }

    fn ask(&self, member: MemberId, request: &Request) -> Result<Copied, NoCopy> {
        let hooks = self.hooks.get().ok_or(NoCopy::Unreachable)?;
        match hooks.ask(member, request.encode()) {
            Ok(answer) => decode_answer(answer),
            Err(error) if error.kind() == std::io::ErrorKind::Unsupported => Err(NoCopy::Unable),
            Err(_) => Err(NoCopy::Unreachable),
        }
    }
}

impl Node {
    /// Whether other members have copies of this node's keys.
    pub fn has_replicas(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| !cluster.other_replicas().is_empty())
    }

    /// Whether the cluster has other members, which can have copies of this node's blob files.
    pub fn has_other_members(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| 1 < cluster.members.lock().list().len())
    }

    /// Has the log continue in the active segment, and waits for that. A member keeps its last entry, and a follower's checkpoint
    /// begins there. So without writes, the segments from that entry on could never be removed.
    pub(crate) fn advance_log(&self) {
        /// Followers learn within this time which entries all members have.
        const BROADCAST_TIME: Duration = Duration::from_millis(200);
        let Some(cluster) = &self.cluster else { return };
        let active = self.journal.tail().segment;
        if active <= cluster.log_start().segment {
            return;
        }
        let has_advanced = match cluster.leader() {
            _ if cluster.serves() => self.append_empty_entries(cluster),
            Some(leader) if leader != cluster.me => {
                cluster.ask(leader, &Request::AdvanceLog).is_ok() && poll(|| active <= cluster.applied_end().segment)
            }
            _ => false,
        };
        if has_advanced {
            std::thread::sleep(BROADCAST_TIME);
        }
    }
}
