//! The state of the blob files and of the replicas, as CLUSTER BLOBS and the metrics show it.
//!
//! Except for the total, the counts of files are those of the last scan. Only the leader has them.

use crate::blobs::monitor::configured_copies;
use crate::blobs::progress::{Move, Phase, Progress};
use crate::blobs::{Placer, Topology};
use crate::member::copies::{Copies, CopyProgress};
use crate::member::view::{is_heard, view};
use crate::replicas::{self, ReplicaState};
use engine::cluster::MemberState;
use node::manifest::Features;
use placement::NodeState;
use replication::MemberId;
use service::Server;
use std::sync::Arc;
use wire::reply::Reply;

/// The reply to CLUSTER BLOBS.
pub(crate) struct Report {
    state: &'static str,
    copies: usize,
    topology: Option<Arc<Topology>>,
    /// `None` if every member stores every file, or before the first scan.
    progress: Option<Progress>,
    replicas: ReplicaState,
    /// A member that has started, and still lacks log of any shard.
    catching_up: Option<MemberId>,
    snapshot: Option<(MemberId, CopyProgress)>,
}

impl Placer {
    /// Whether the keys must move to or from a member, if this node leads.
    pub fn has_replica_move(&self) -> Option<bool> {
        self.topology.borrow().as_ref()?;
        Some(matches!(replicas::state(&*self.coordinator().ok()?), ReplicaState::Changing(_)))
    }

    pub(crate) async fn report(&self, server: &Server) -> Report {
        self.recount().await;
        let is_enabled = server.node.features.is_enabled(Features::BLOB_PLACEMENT);
        let copies = match self.coordinator() {
            Ok(coordinator) if is_enabled => configured_copies(&coordinator).await,
            _ => usize::MAX,
        };
        let members = view(&server.node, &server.settings).map_or_else(Vec::new, |view| view.members);
        // Two statements, because `progress` takes the same read lock. With a writer in between, that would deadlock.
        let topology = self.topology.borrow().clone();
        let progress = self.progress();
        let is_whole = members.iter().all(|member| member.state == MemberState::Alive);
        let current = topology.as_ref().filter(|topology| {
            topology.layout.copies == copies
                && topology.layout.states.keys().eq(members.iter().map(|member| &member.id))
        });
        let is_placed = server.node.blobs.store.is_placed()
            || copies < members.len()
            || members.iter().any(|member| member.is_storage);
        let state = match (current, &progress) {
            _ if !is_placed && !is_whole => "degraded",
            _ if !is_placed && members.iter().any(|member| member.lacks_blobs) => "moving",
            _ if !is_placed => "balanced",
            (Some(topology), Some(progress)) if topology.generation == progress.generation => {
                let is_whole = is_whole && members.iter().all(|member| topology.layout.is_up(member.id));
                let has_suspects =
                    !server.node.blobs.store.not_uploaded(self.suspects.lock().iter().copied().collect()).is_empty();
                match progress.phase {
                    Phase::Scanning => "scanning",
                    Phase::Moving | Phase::Retrying => "moving",
                    Phase::Done if !is_whole || 0 < progress.under_replicated_count + progress.unavailable_count => {
                        "degraded"
                    }
                    Phase::Done if progress.is_outdated || has_suspects => "moving",
                    Phase::Done => "balanced",
                }
            }
            _ => "scanning",
        };
        let replicas = self.coordinator().map_or(ReplicaState::Settled, |coordinator| replicas::state(&coordinator));
        let (catching_up, snapshot) = (catching_up(server), Copies::of(server).copy());
        Report { state, copies, topology, progress, replicas, catching_up, snapshot }
    }
}

fn catching_up(server: &Server) -> Option<MemberId> {
    let cluster = server.node.cluster.as_ref()?;
    let view = cluster.cached_view();
    let reported = view.members.iter().filter(|status| status.is_catching_up && !status.is_full);
    reported.map(|status| status.member.id).find(|id| is_heard(cluster, *id))
}

fn put_text(reply: &mut Reply<'_>, name: &str, text: Option<&str>) {
    reply.bulk(name.as_bytes());
    match text {
        Some(text) => reply.bulk(text.as_bytes()),
        None => reply.null(),
    }
}

fn put_number(reply: &mut Reply<'_>, name: &str, number: Option<u64>) {
    reply.bulk(name.as_bytes());
    match number {
        Some(number) => reply.integer(i64::try_from(number).unwrap_or(i64::MAX)),
        None => reply.null(),
    }
}

impl Report {
    pub(crate) fn write(&self, reply: &mut Reply<'_>) {
        let progress = self.progress.as_ref();
        reply.map(10);
        put_text(reply, "state", Some(self.state));
        put_text(
            reply,
            "copies",
            Some(&if self.copies == usize::MAX { "all".to_owned() } else { self.copies.to_string() }),
        );
        put_number(reply, "files", progress.map(|progress| progress.file_count));
        put_number(reply, "under-replicated", progress.map(|progress| progress.under_replicated_count));
        put_number(reply, "unavailable", progress.map(|progress| progress.unavailable_count));
        put_number(reply, "misplaced", progress.map(|progress| progress.misplaced_count));
        put_text(reply, "error", progress.and_then(|progress| progress.error.as_deref()));
        reply.bulk(b"members");
        self.write_members(reply);
        reply.bulk(b"moves");
        self.write_moves(reply);
        reply.bulk(b"replica-move");
        self.write_replica_move(reply);
    }

    fn write_replica_move(&self, reply: &mut Reply<'_>) {
        let description = match self.replicas {
            ReplicaState::Settled => match self.catching_up {
                Some(member) => format!("member {member} is catching up after its start"),
                None => return reply.null(),
            },
            ReplicaState::Unplanned => "the leader is checking where they belong".to_owned(),
            ReplicaState::Changing(decision) => decision.to_string(),
        };
        let copy = self.snapshot.map(|(_, copy)| copy);
        let seconds = copy.filter(|copy| 0 < copy.done_bytes).map(|CopyProgress { begun, bytes, done_bytes }| {
            begun.elapsed().as_secs_f64() * (bytes - done_bytes) as f64 / done_bytes as f64
        });
        reply.map(5);
        put_text(reply, "description", Some(&description));
        put_number(reply, "to", self.snapshot.map(|(to, _)| to.0));
        put_number(reply, "bytes", copy.map(|copy| copy.bytes));
        put_number(reply, "bytes-done", copy.map(|copy| copy.done_bytes));
        put_number(reply, "seconds-left", seconds.map(|seconds| seconds.ceil() as u64));
    }

    fn write_members(&self, reply: &mut Reply<'_>) {
        let Some(topology) = &self.topology else { return reply.array(0) };
        reply.array(topology.layout.states.len());
        for (id, state) in &topology.layout.states {
            let stat = topology.stats.get(id);
            let state = match state {
                NodeState::Up { .. } if topology.layout.has_room(*id, 0) => "up",
                NodeState::Up { .. } => "full",
                NodeState::Leaving => "leaving",
                NodeState::Away => "away",
                NodeState::Down => "down",
            };
            reply.map(6);
            put_number(reply, "member", Some(*id));
            put_text(reply, "state", Some(state));
            put_text(reply, "zone", stat.map(|stat| stat.zone.as_str()).filter(|zone| !zone.is_empty()));
            put_number(reply, "weight", stat.map(|stat| u64::from(stat.weight)));
            put_number(reply, "capacity-bytes", stat.map(|stat| stat.capacity_bytes));
            put_number(reply, "used-bytes", stat.map(|stat| stat.capacity_bytes.saturating_sub(stat.free_bytes)));
        }
    }

    fn write_moves(&self, reply: &mut Reply<'_>) {
        let Some(progress) = &self.progress else { return reply.array(0) };
        let elapsed = progress.moving_since.map_or(0.0, |since| since.elapsed().as_secs_f64());
        let open: Vec<_> = progress.moves.iter().filter(|(_, task)| task.done_count < task.file_count).collect();
        reply.array(open.len());
        for (id, Move { file_count, done_count, done_bytes }) in open {
            let seconds = (0 < *done_count).then(|| elapsed * (file_count - done_count) as f64 / *done_count as f64);
            reply.map(5);
            put_number(reply, "to", Some(*id));
            put_number(reply, "files", Some(*file_count));
            put_number(reply, "files-done", Some(*done_count));
            put_number(reply, "bytes-done", Some(*done_bytes));
            put_number(reply, "seconds-left", seconds.map(|seconds| seconds.ceil() as u64));
        }
    }
}
