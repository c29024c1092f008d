//! What an executor remembers besides its session, by how long that lasts.
//!
//! ```text
//! connection   ├──────────────────────────────────────────────────────────────┤
//! request      ├──────────────── gate ─ send ┤  ├──────────── gate ─ send ┤
//! command      ├─────┤├─────┤├──┤               ├───────┤├──┤
//! ```
//! A request is the commands whose replies are sent together: one request of HTTP, or as much of a RESP pipeline as has arrived.
//!
//! Deliberately not here: where commands run (`mode.rs`), and what commands can see and change ([`engine::Session`]).

use super::audit::PendingChanges;
use super::observe::Admission;
use super::quotas::Throttled;
use super::redo::RedoList;
use crate::audit::AuditedRequest;
use crate::shards::remote_clients::RemoteClient;
use clients::statistics::Timer;
use journal::Position;
use node::cluster::LeaderEpoch;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// What a command does that CLIENT PAUSE holds back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DuringPause {
    Waits,
    /// It gets TRYAGAIN.
    Fails,
    /// Its executor works for the one that has paused all clients.
    Runs,
}

/// What lasts as long as the executor.
pub(crate) struct PerConnection {
    pub(super) ignores_memory_limit: bool,
    pub(crate) during_pause: DuringPause,
    pub(super) admission: Admission,
    /// The session may have changed since the client's first node last heard of it.
    pub(super) has_unreported_modes: bool,
    /// The leader of shard 0 lists this client while it calls there.
    pub(super) is_listed: bool,
    /// The client of a call, if this node lists it.
    pub(super) remote: Option<Arc<RemoteClient>>,
    /// The client has closed its connection during a long wait. No further command runs.
    pub(super) is_abandoned: bool,
    /// The administrative request for which it runs commands, while there is one.
    pub(super) audited_request: Weak<AuditedRequest>,
}

/// What concerns the replies that are not sent yet.
pub(crate) struct PerRequest {
    /// The epoch in which their commands began.
    pub(super) epoch: LeaderEpoch,
    /// What must be in the page cache before they are sent, but need not be committed: what replies at level ONE reveal, and
    /// job leases.
    pub(super) written_first: Position,
    /// [`Executor::writes`](super::Executor::writes) when the client last had all its replies.
    pub(super) earlier_writes: (Position, u64),
    pub(super) redo: RedoList,
    /// There are pushes among them.
    pub(crate) has_pushes: bool,
    /// All of them have passed a gate already.
    pub(super) is_settled: bool,
    /// The gate has held them for so long that the client may have given up.
    pub(super) was_held_long: bool,
    /// The sum of their long waits for partitions.
    pub(super) lock_wait: Duration,
    /// The caller runs [`Executor::run_pipelined`](super::Executor::run_pipelined) before it uses them.
    pub(super) collects: bool,
    /// See [`Executor::set_defers_gate`](super::Executor::set_defers_gate).
    pub(super) defers_gate: bool,
    /// The user and password of the request, for the client's first node to check.
    pub(super) credentials: Option<Box<[Vec<u8>; 2]>>,
    /// The leader of shard 0 has counted the request towards the quotas of its user.
    pub(super) is_metered_by_leader: bool,
}

impl PerRequest {
    pub(super) fn new(epoch: LeaderEpoch) -> PerRequest {
        PerRequest {
            epoch,
            written_first: Position::ZERO,
            earlier_writes: (Position::ZERO, 0),
            redo: RedoList::default(),
            has_pushes: false,
            is_settled: false,
            was_held_long: false,
            lock_wait: Duration::ZERO,
            collects: false,
            defers_gate: false,
            credentials: None,
            is_metered_by_leader: false,
        }
    }
}

/// What concerns the current command.
#[derive(Default)]
pub(crate) struct PerCommand {
    /// Started when it could begin.
    pub(crate) timer: Timer,
    /// How long it ran before it began to block, in nanoseconds.
    pub(super) ran_ns: u64,
    /// How long it has blocked before, in earlier calls or on this node. At least 1 if it has.
    pub(super) waited_ms: u64,
    /// Another shard has kept the promise of its level, or it was refused before it ran.
    pub(super) has_reached_level: bool,
    /// It has run on this node, and has written.
    pub(super) has_written: bool,
    /// Set if a quota of the user delays or refuses it.
    pub(super) throttled: Option<Box<Throttled>>,
    /// Set if it is logged with its author.
    pub(super) changes: Option<Box<PendingChanges>>,
}
