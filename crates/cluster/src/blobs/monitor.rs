//! The leader polls the members for their disk space, weight and zone, and publishes the [`Topology`].
//!
//! It also starts placement: once there are more members than copies or a member without keys, or if any member already stores only its share.

use super::Placer;
use super::Topology;
use super::message::{NodeStat, Request, call};
use crate::member::coordinator::Coordinator;
use crate::member::copies::Copies;
use crate::member::view::is_heard;
use config::SettingId;
use gossip::DEAD_AFTER;
use net::tasks::run_blocking;
use node::cluster::LeaderEpoch;
use node::manifest::Features;
use placement::{Layout, NodeId, NodeState, Ring, RingNode};
use replication::{MemberId, MemberStatus, Role};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The number of copies unless CLUSTER BLOBCOPIES has set it.
const COPIES_DEFAULT: usize = 3;
/// Pause between two looks at the members and at the leadership.
const TURN_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this much silence, a member is away.
const AWAY_AFTER: Duration = Duration::from_secs(4);
/// A member that stores no entry for less time may only be slow.
const STALL_TIME_MIN: Duration = Duration::from_secs(20);
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(2);
const TRANSFER_INTERVAL: Duration = Duration::from_secs(10);

/// What the leader knows about a member.
struct Observed {
    stat: Option<NodeStat>,
    /// The time of its last answer, or else the time when this leader first asked.
    heard: Instant,
    /// The last time at which no frames arrived from it.
    disconnected: Instant,
    /// The last entry that it has stored, and the last time at which it stored one or needed none.
    stored: (u64, Instant),
    /// `None` while a poll is in progress.
    next_poll: Option<Instant>,
    /// It has answered or failed to since this leader was elected.
    is_known: bool,
    /// It has been asked to store only its share.
    is_told: bool,
}

pub(super) async fn run(coordinator: Arc<Coordinator>) {
    let (node, placer) = (&coordinator.node, Placer::of(&coordinator.server));
    let mut generation = 0;
    coordinator.server.process.site.await_promotion().await;
    loop {
        let epoch = node.leader_epoch();
        if coordinator.cluster().serves() && node.features.is_enabled(Features::BLOB_PLACEMENT) {
            lead(&coordinator, epoch, &mut generation).await;
            placer.topology.send_replace(None);
            placer.leaving.lock().clear();
        }
        tokio::time::sleep(TURN_INTERVAL).await;
    }
}

/// Returns when the epoch has ended.
async fn lead(coordinator: &Arc<Coordinator>, epoch: LeaderEpoch, generation: &mut u64) {
    let (node, cluster) = (&coordinator.node, coordinator.cluster());
    let mut observed: BTreeMap<NodeId, Observed> = BTreeMap::new();
    let (mut polls, (sender, mut answers)) = (JoinSet::new(), mpsc::channel(16));
    let (mut copies, mut next_read) = (COPIES_DEFAULT, Instant::now());
    let mut next_transfer = Instant::now();
    while node.leader_epoch() == epoch {
        let (members, now) = (cluster.members(), Instant::now());
        if next_read <= now {
            (copies, next_read) = (configured_copies(coordinator).await, now + POLL_INTERVAL);
        }
        observed.retain(|id, _| members.list().iter().any(|member| member.id.0 == *id));
        for member in members.list() {
            observed.entry(member.id.0).or_insert(Observed {
                stat: None,
                heard: now,
                disconnected: now,
                stored: (0, now),
                next_poll: Some(now),
                is_known: false,
                is_told: false,
            });
        }
        note_stored(coordinator, &mut observed, now);
        let is_placed = node.blobs.store.is_placed();
        let has_placed = observed.values().any(|member| member.stat.as_ref().is_some_and(|stat| stat.seed.is_some()));
        for (id, member) in &mut observed {
            if !is_heard(cluster, MemberId(*id)) {
                member.disconnected = now;
            }
            // This node first, so that it never relies on another member having every file.
            let enters =
                is_placed || (*id == cluster.me().0 && (has_placed || super::needs_placement(copies, &members)));
            if member.next_poll.take_if(|at| *at <= now || (enters && !member.is_told)).is_some() {
                member.is_told = enters;
                let (coordinator, sender, id) = (Arc::clone(coordinator), sender.clone(), *id);
                polls.spawn(async move {
                    let stat = poll(&coordinator, id, enters).await;
                    let _ = sender.send((id, stat.ok())).await; // Fails if the epoch has ended.
                });
            }
        }
        publish(coordinator, epoch, &observed, copies, generation);
        if next_transfer <= now
            && let Some(to) = successor_with_room(coordinator)
        {
            tracing::warn!(
                member = to.0,
                "there is no room for uploads; transferring leadership to a member that has some"
            );
            next_transfer = now + TRANSFER_INTERVAL;
            let _ = cluster.transfer_leadership(Some(to), TRANSFER_TIME_MAX).await; // It is tried again.
        }
        while polls.try_join_next().is_some() {}
        if let Ok(Some((id, stat))) = tokio::time::timeout(TURN_INTERVAL, answers.recv()).await
            && let Some(member) = observed.get_mut(&id)
        {
            member.next_poll = Some(Instant::now() + POLL_INTERVAL);
            member.is_known = true;
            // A member whose disk hangs still answers polls.
            if stat.is_some() && coordinator.dead_for(MemberId(id)).is_none() {
                (member.stat, member.heard) = (stat, Instant::now());
            }
        }
    }
}

fn note_stored(coordinator: &Coordinator, observed: &mut BTreeMap<NodeId, Observed>, now: Instant) {
    let view = coordinator.cluster().cached_view();
    for (id, member) in observed {
        let status = view.members.iter().find(|status| status.member.id.0 == *id);
        let stored = status.map_or(0, |status| status.stored);
        let is_waiting = |status: &MemberStatus| {
            status.member.role != Role::Storage
                && stored < view.last.index
                && is_heard(coordinator.cluster(), status.member.id)
                && !Copies::of(&coordinator.server).is_copying_to(status.member.id)
        };
        if stored != member.stored.0 || !status.is_some_and(is_waiting) {
            member.stored = (stored, now);
        }
    }
}

async fn poll(coordinator: &Arc<Coordinator>, node: NodeId, enters: bool) -> io::Result<NodeStat> {
    let stat = call(coordinator, node, Request::Stat { enters }, NodeStat::decode).await?;
    let unlistable = &Placer::of(&coordinator.server).unlistable;
    let first = unlistable.lock().get(&node).copied();
    if let Some(first) = first {
        call(coordinator, node, Request::List { first }, |_| Ok(())).await?;
        unlistable.lock().remove(&node);
    }
    Ok(stat)
}

/// A voter to take over, if this leader has no room for the uploads that pass through its disk, but the cluster has.
fn successor_with_room(coordinator: &Coordinator) -> Option<MemberId> {
    let (cluster, topology) = (coordinator.cluster(), Placer::of(&coordinator.server).placed()?);
    let (layout, me) = (&topology.layout, cluster.me());
    if !layout.is_up(me.0) || layout.has_room(me.0, 0) || !layout.accepts(0) {
        return None;
    }
    let view = cluster.cached_view();
    let voters = view.reachable_voters(me).map(|voter| voter.member.id).filter(|id| layout.has_room(id.0, 0));
    voters.max_by_key(|id| topology.stats.get(&id.0).map(|stat| stat.room_bytes))
}

/// `usize::MAX` means a copy on every member.
pub(crate) async fn configured_copies(coordinator: &Coordinator) -> usize {
    let node = Arc::clone(&coordinator.node);
    match run_blocking(move || node.keyspace.blob_copies()).await {
        None => COPIES_DEFAULT,
        Some(0) => usize::MAX,
        Some(count) => usize::try_from(count).unwrap_or(usize::MAX),
    }
}

fn repair_delay(coordinator: &Coordinator) -> Duration {
    Duration::from_secs(
        coordinator.server.settings.number(const { SettingId::of("cluster-repair-delay") }).unsigned_abs(),
    )
}

/// Whether a member that fails its polls is to be replaced: it has been dead for the repair delay, or has been connected for
/// that long, so the fault is in its disk. A member that only this leader cannot reach is neither.
fn is_lost(coordinator: &Coordinator, id: NodeId, member: &Observed) -> bool {
    let delay = repair_delay(coordinator);
    let is_dead = coordinator.dead_for(MemberId(id)).is_some_and(|time| delay <= time + DEAD_AFTER);
    delay <= member.heard.elapsed() && (is_dead || delay.max(DEAD_AFTER) <= member.disconnected.elapsed())
}

fn publish(
    coordinator: &Coordinator,
    epoch: LeaderEpoch,
    observed: &BTreeMap<NodeId, Observed>,
    copies: usize,
    generation: &mut u64,
) {
    let (placer, is_placed) = (Placer::of(&coordinator.server), coordinator.node.blobs.store.is_placed());
    let last = placer.topology.borrow().clone();
    let is_ready = |member: &Observed| {
        member.is_known && member.stat.as_ref().is_none_or(|stat| stat.seed.is_some() || !is_placed)
    };
    let is_first = last.as_ref().is_none_or(|last| last.is_placed != is_placed);
    // Uploads wait for the first topology, so a silent member must not delay it for long.
    if is_first && observed.values().any(|member| !is_ready(member) && member.heard.elapsed() < POLL_INTERVAL) {
        return;
    }
    let mut leaving = placer.leaving.lock();
    leaving.retain(|id, until| Instant::now() < *until && observed.contains_key(id));
    let state = |id: &NodeId, member: &Observed| {
        let silence = member.heard.elapsed();
        match member.stat.as_ref().filter(|stat| silence < AWAY_AFTER && (stat.seed.is_some() || !is_placed)) {
            Some(_) if leaving.contains_key(id) => NodeState::Leaving,
            // It answers, but its disk hangs or is full.
            Some(_) if repair_delay(coordinator).max(STALL_TIME_MIN) <= member.stored.1.elapsed() => NodeState::Down,
            Some(stat) => NodeState::Up { room_bytes: stat.room_bytes },
            None if silence < AWAY_AFTER => NodeState::Away,
            None if leaving.contains_key(id) || is_lost(coordinator, *id, member) => NodeState::Down,
            None => NodeState::Away,
        }
    };
    let states = observed.iter().map(|(id, member)| (*id, state(id, member))).collect();
    drop(leaving);
    let stats: BTreeMap<NodeId, NodeStat> =
        observed.iter().filter_map(|(id, member)| Some((*id, member.stat.clone()?))).collect();
    let ring_node = |(id, stat): (&NodeId, &NodeStat)| {
        Some(RingNode { id: *id, seed: stat.seed?, weight: stat.weight, zone: stat.zone.clone() })
    };
    let nodes: Vec<RingNode> = stats.iter().filter_map(ring_node).collect();
    let ring = match &last {
        Some(last) if last.layout.ring.nodes() == nodes => Arc::clone(&last.layout.ring),
        _ => Arc::new(Ring::new(nodes)),
    };
    let balances = coordinator.server.settings.number(const { SettingId::of("cluster-balance") }) == 1;
    let layout = Layout { ring, states, copies, balances };
    let mut topology = Topology { generation: 0, epoch, layout, stats, is_placed };
    *generation += u64::from(last.is_none_or(|last| !last.places_like(&topology)));
    topology.generation = *generation;
    placer.topology.send_replace(Some(Arc::new(topology)));
}

impl Topology {
    /// Whether files that were in the right place in one topology still are in the other.
    fn places_like(&self, other: &Topology) -> bool {
        let summary = |topology: &Topology| -> Vec<_> {
            let node = |(id, state): (&NodeId, &NodeState)| {
                let incarnation = topology.stats.get(id).map(|stat| stat.incarnation);
                (*id, std::mem::discriminant(state), topology.layout.has_room(*id, 0), incarnation)
            };
            topology.layout.states.iter().map(node).collect()
        };
        (self.is_placed, self.layout.copies, self.layout.balances)
            == (other.is_placed, other.layout.copies, other.layout.balances)
            && Arc::ptr_eq(&self.layout.ring, &other.layout.ring)
            && summary(self) == summary(other)
    }
}
