//! Sends a new file to the members that the ring chooses, while this member writes it.
//!
//! The file may get its name once a majority of its copies is on disk. This member's own file counts only if the ring chose
//! it. A member that fails or is slow is replaced by the next one on the ring.

use super::transfer::OutgoingPiece;
use super::{Placer, Topology};
use crate::member::coordinator::Coordinator;
use blobs::Copying;
use net::tasks::Results;
use placement::{Layout, NodeId};
use replication::MemberId;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

/// Longest wait for the topology after an election, and for enough members to be up.
const TOPOLOGY_TIME_MAX: Duration = Duration::from_secs(5);
const TOPOLOGY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// If a complete file has no majority after this time, one more member gets it.
const HEDGE_AFTER: Duration = Duration::from_secs(5);

/// The copies of a file that this node writes.
pub(crate) struct PlacedCopies {
    outgoing: Arc<OutgoingPiece>,
    asked: BTreeSet<NodeId>,
    sent: JoinSet<(NodeId, bool)>,
}

impl Placer {
    /// Refuses an upload for which too few members have room.
    ///
    /// # Errors
    /// `StorageFull`, with the reason.
    pub(crate) fn ensure_room(&self, bytes: u64) -> io::Result<()> {
        self.placed().map_or(Ok(()), |topology| ensure_room(&topology.layout, bytes))
    }

    /// As [`Placer::placed`], but waits for a new leader to learn it.
    pub(super) async fn await_placed(&self, coordinator: &Coordinator) -> io::Result<Arc<Topology>> {
        let mut topologies = self.topology.subscribe();
        let is_current = |topology: &Option<Arc<Topology>>| {
            topology
                .as_ref()
                .is_some_and(|topology| topology.is_placed && topology.epoch == coordinator.node.leader_epoch())
        };
        let found = timeout(TOPOLOGY_TIME_MAX, topologies.wait_for(is_current)).await;
        found.ok().and_then(|found| found.ok()?.clone()).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

fn ensure_room(layout: &Layout, bytes: u64) -> io::Result<()> {
    if layout.accepts(bytes) {
        return Ok(());
    }
    let (copies, full_count, count) = (layout.wanted_copies(), layout.full_count(bytes), layout.states.len());
    let reason =
        format!("it needs {copies} copies, but {full_count} of the {count} members have too little disk space");
    Err(io::Error::new(io::ErrorKind::StorageFull, reason))
}

impl PlacedCopies {
    pub(crate) fn begin(outgoing: Arc<OutgoingPiece>) -> PlacedCopies {
        let layout = Placer::of(&outgoing.coordinator.server).known_layout();
        let mut copies = PlacedCopies { outgoing, asked: BTreeSet::new(), sent: JoinSet::new() };
        if let Some(layout) = layout {
            copies.send(&layout.upload_targets(copies.outgoing.id, 0, &[], 0));
        }
        copies
    }

    /// Begins to send the file to those of these members that have not been asked yet.
    fn send(&mut self, targets: &[NodeId]) {
        let coordinator = &self.outgoing.coordinator;
        let (members, me) = (coordinator.cluster().members(), coordinator.cluster().me().0);
        for &target in targets.iter().filter(|target| **target != me) {
            if self.asked.insert(target) {
                let (outgoing, member) = (Arc::clone(&self.outgoing), members.get(MemberId(target)).cloned());
                let send = async move {
                    let Some(member) = member else { return (target, false) };
                    (target, outgoing.send(&member).await.is_ok())
                };
                self.sent.spawn_on(send, &coordinator.runtime);
            }
        }
    }

    async fn settled(mut self) -> io::Result<()> {
        let coordinator = Arc::clone(&self.outgoing.coordinator);
        let (placer, me) = (Placer::of(&coordinator.server), coordinator.cluster().me().0);
        let (id, bytes) = (self.outgoing.id, self.outgoing.written.borrow().0);
        let (mut holders, mut failed, mut extra_count) = (Vec::new(), Vec::new(), 0);
        let (begun, mut next_hedge) = (Instant::now(), Instant::now() + HEDGE_AFTER);
        loop {
            let layout = &match &self.outgoing.lease {
                Some(lease) => lease.layout().await?,
                None => placer.await_placed(&coordinator).await?.layout.clone(),
            };
            ensure_room(layout, bytes)?;
            let targets = layout.upload_targets(id, bytes, &failed, extra_count);
            self.send(&targets);
            let keeps = targets.contains(&me);
            if layout.quorum() <= usize::from(keeps) + holders.iter().filter(|node| layout.is_up(**node)).count() {
                if keeps {
                    holders.push(me);
                } else {
                    coordinator.node.blobs.store.mark_staged(id);
                }
                self.finish_in_background(holders, bytes);
                return Ok(());
            }
            match timeout_at(next_hedge, self.sent.join_next()).await {
                Ok(Some(Ok((node, true)))) => holders.push(node),
                Ok(Some(Ok((node, false)))) => failed.push(node),
                Ok(None) if begun.elapsed() < TOPOLOGY_TIME_MAX => tokio::time::sleep(TOPOLOGY_POLL_INTERVAL).await,
                Ok(None | Some(Err(_))) => return Err(io::ErrorKind::NotConnected.into()),
                Err(_) => (extra_count, next_hedge) = (extra_count + 1, Instant::now() + HEDGE_AFTER),
            }
        }
    }

    /// Waits for the remaining copies, and has the file checked if it is not where it belongs.
    fn finish_in_background(self, mut holders: Vec<NodeId>, bytes: u64) {
        let PlacedCopies { outgoing, sent, .. } = self;
        outgoing.is_settled.store(true, Ordering::Release);
        // A copy that arrived after the file's deletion would stay.
        let pins = outgoing.coordinator.node.blobs.store.pin(vec![outgoing.id]);
        net::tasks::spawn(async move {
            holders.extend(sent.results().await.into_iter().filter(|(_, is_stored)| *is_stored).map(|(node, _)| node));
            let placer = Placer::of(&outgoing.coordinator.server);
            let is_in_place =
                placer.known_layout().map(|layout| super::moves::is_in_place(&layout, outgoing.id, bytes, &holders));
            match (&outgoing.lease, is_in_place) {
                (Some(lease), Some(true)) => lease.note_in_place(),
                (None, Some(false)) => placer.suspect([outgoing.id]),
                _ => {}
            }
            drop(pins);
        });
    }
}

impl Copying for PlacedCopies {
    fn written(&self, bytes: u64, crc64: Option<u64>) {
        self.outgoing.written.send_replace((bytes, crc64));
    }

    fn settle(self: Box<Self>) -> io::Result<()> {
        Arc::clone(&self.outgoing).wait_for(self.settled())
    }
}
