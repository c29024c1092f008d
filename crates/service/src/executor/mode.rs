//! Where the commands of an executor run.
//!
//! | mode | for shard 0, if another node leads it | for another shard | used by |
//! |---|---|---|---|
//! | `Local` | [`End::NotLeader`]: the protocol forwards the connection | a call | single nodes, forwarded connections |
//! | `Calling` | a call | a call | HTTP and S3, until the cluster has the feature `failover` |
//! | `Resident` | a call, which is repeated on the next leader | a call | RESP, HTTP and S3 |
//! | `Pinned` | [`End::NotLeader`] | [`End::NotLeader`] | AMQP, its management API, gearman |
//! | `Handoff` | [`End::NotLeader`] | a call | the leader, while it has the connection of a resident session |
//!
//! The protocol chooses the mode. Before each command, [`Executor::locate_leader`] completes it.
//!
//! Deliberately not here: which shard has the keys of a command (`route.rs`).
//!
//! Invariant: a pinned executor remains so.
//!
//! [`End::NotLeader`]: crate::socket::End::NotLeader

use super::{Executor, Origin};

/// Where the commands of an executor run.
pub(crate) enum Mode {
    /// Commands for shard 0 run only on this node.
    Local,
    /// Commands for shard 0 are sent to its leader. If that fails, so does the command.
    Calling(Leader),
    /// The session stays on this node whichever node leads, and a failover does not interrupt its commands (ADR 0072).
    Resident(Leader),
    /// Commands run only in this server's shard, because the protocol has state in memory that belongs to it.
    Pinned,
    /// As `Local`, for one command or transaction of a session that is resident on another node.
    Handoff(Box<Handoff>),
}

/// Where the current command finds the leader of shard 0. This does not change while the command is routed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leader {
    ThisNode,
    OtherNode,
}

/// What the leader remembers of a connection that was handed off to it (`resp/handoff.rs`).
#[derive(Default)]
pub(crate) struct Handoff {
    /// The first node must run the command or the transaction in any case.
    pub(crate) only_receives: bool,
    /// The queued commands that the first node has, too.
    pub(crate) command_count: usize,
    /// The token of the watched keys. They remain under it unless EXEC runs here.
    pub(crate) watch: Option<u64>,
    /// The current command must run on the first node.
    pub(crate) must_return: bool,
}

impl Mode {
    #[inline]
    pub(super) fn is_resident(&self) -> bool {
        matches!(self, Mode::Resident(_))
    }

    #[inline]
    pub(super) fn is_pinned(&self) -> bool {
        matches!(self, Mode::Pinned)
    }

    /// Whether commands for shard 0 can reach a leader on another node.
    #[inline]
    pub(super) fn may_call_main(&self) -> bool {
        matches!(self, Mode::Calling(_) | Mode::Resident(_))
    }

    /// Whether the current command is sent as a call if it is for shard 0.
    #[inline]
    pub(crate) fn calls_main(&self) -> bool {
        matches!(self, Mode::Calling(Leader::OtherNode) | Mode::Resident(Leader::OtherNode))
    }
}

impl Executor {
    /// Keeps all commands in this server's shard, for a protocol whose state in memory belongs to it. Once the selected database
    /// has left, they end with `NotLeader`, as after a change of leader.
    pub fn pin_to_shard(&mut self) {
        self.set_resident(false);
        self.mode = Mode::Pinned;
    }

    /// This executor after [`Executor::pin_to_shard`].
    #[must_use]
    pub fn pinned(mut self) -> Executor {
        self.pin_to_shard();
        self
    }

    /// Sets whether commands for shard 0 are sent to its leader as calls, so that the connection is never forwarded. A resident
    /// session sends them in any case.
    #[inline]
    pub fn set_calls_leader(&mut self, calls: bool) {
        match &mut self.mode {
            Mode::Local | Mode::Calling(_) if calls => self.mode = Mode::Calling(Leader::ThisNode),
            Mode::Calling(_) => self.mode = Mode::Local,
            Mode::Resident(leader) => *leader = Leader::ThisNode,
            Mode::Local | Mode::Pinned | Mode::Handoff(_) => {}
        }
    }

    /// Sets whether the session stays on this node whichever node leads (ADR 0072). It can do so only on the node to which the
    /// client has connected, and if the cluster has the feature `failover`.
    #[inline]
    pub fn set_resident(&mut self, wants: bool) {
        self.mode = match self.mode {
            Mode::Local | Mode::Calling(_) if wants && self.session.hops == 0 && self.server.has_failover() => {
                Mode::Resident(Leader::ThisNode)
            }
            Mode::Resident(_) if !wants => Mode::Local,
            _ => return,
        };
        self.scratch.keeps_executed = wants;
        self.client.set_outlives_leader(wants);
    }

    /// See [`Executor::set_resident`].
    #[inline]
    pub fn is_resident(&self) -> bool {
        self.mode.is_resident()
    }

    /// Decides whether the next command is sent as a call if it is for shard 0.
    #[inline]
    pub(super) fn locate_leader(&mut self) {
        let (Mode::Calling(leader) | Mode::Resident(leader)) = &mut self.mode else { return };
        // No command overtakes the collected ones, even if this node leads by now.
        let has_collected = || self.routing.as_ref().is_some_and(|routing| routing.pipeline.waits_for_main());
        let calls = (self.server.must_forward() || has_collected()) && !self.session.monitors;
        *leader = if calls { Leader::OtherNode } else { Leader::ThisNode };
    }

    /// Whether the current command may have to be sent to another shard or node.
    #[inline]
    pub(super) fn routes(&self) -> bool {
        let may_call = match self.mode {
            Mode::Pinned => false,
            Mode::Calling(Leader::OtherNode) | Mode::Resident(Leader::OtherNode) => true,
            Mode::Resident(Leader::ThisNode) if self.routing.is_some() => true,
            _ => self.server.shards().is_sharded(),
        };
        may_call && self.origin != Origin::Call && self.server.shard() == 0
    }

    /// Whether commands may run on other nodes.
    pub fn makes_calls(&self) -> bool {
        self.routes() || (self.mode.may_call_main() && self.server.must_forward())
    }

    /// Whether the session is resident, and its database is in shard 0.
    #[inline]
    pub(super) fn uses_whole_database(&self) -> bool {
        self.is_resident() && !self.server.shards().kinds().is_detached(self.session.db)
    }

    /// Whether the session is resident, and its commands reach whichever node leads.
    pub(super) fn follows_leader(&self) -> bool {
        self.is_resident() && !self.session.monitors
    }

    /// Whether the next command would be sent in a call, although the leader could also take the connection over.
    pub(crate) fn may_forward_instead(&self) -> bool {
        self.follows_leader() && self.uses_whole_database() && self.server.must_forward()
    }
}
