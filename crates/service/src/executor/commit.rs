//! Commit tokens, and the wait that precedes every response.
//!
//! A reply reveals writes, its own or those of other clients. It may be sent only when these are as durable as the sync
//! mode and the consistency level promise. Protocols see only an opaque token for that, never a journal position.

use super::waits::GRACE;
use super::{Executor, Origin, Transport};
use crate::shards::databases::Topic;
use crate::socket::End;
use base::Wait;
use clients::failures::Failure;
use engine::level::Level;
use engine::{Spec, table};
use journal::Position;
use routing::site::unsubscribes;
use std::sync::Arc;
use std::time::Duration;

pub use node::gate::GateError as CommitError;

/// Longest wait for messages before a subscription ends.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(1);

/// What must be durable before a reply is sent. A protocol that passes a reply from one executor to the client of another
/// passes the token along, with [`Executor::depend_on`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitToken {
    /// The end of what must be committed.
    pub revealed: Position,
    /// The end of what must be in the page cache.
    written: Position,
}

impl Default for CommitToken {
    fn default() -> CommitToken {
        CommitToken::new(Position::ZERO, Position::ZERO)
    }
}

impl CommitToken {
    pub(super) fn new(revealed: Position, written: Position) -> CommitToken {
        CommitToken { revealed, written: if revealed < written { written } else { Position::ZERO } }
    }

    /// A token that waits for both.
    #[must_use]
    pub fn and(self, other: CommitToken) -> CommitToken {
        CommitToken::new(self.revealed.max(other.revealed), self.written.max(other.written))
    }

    /// A token that does not wait for job leases. Use it for leases that end with the server anyway.
    #[must_use]
    pub fn without_leases(self) -> CommitToken {
        CommitToken::new(self.revealed, Position::ZERO)
    }
}

impl Executor {
    /// Begins a new group of requests. Call it only if no response waits for [`Executor::wait_committed`].
    #[inline]
    pub fn begin_turn(&mut self) {
        self.request.redo.clear();
        let epoch = self.server.node.leader_epoch();
        if std::mem::replace(&mut self.request.epoch, epoch) != epoch {
            // A snapshot may have replaced the journal with a shorter one.
            let (session, end) = (&mut self.session, self.server.node.journal.effects_end());
            (session.written, session.revealed) = (session.written.min(end), session.revealed.min(end));
        }
    }

    /// What the replies so far depend on.
    pub fn commit_token(&self) -> CommitToken {
        CommitToken::new(self.session.revealed, self.request.written_first)
    }

    /// Makes [`Executor::wait_committed`] wait for `token`, too.
    pub fn depend_on(&mut self, token: CommitToken) {
        self.request.is_settled = false;
        self.request.redo.abandon();
        self.session.revealed = self.session.revealed.max(token.revealed);
        self.request.written_first = self.request.written_first.max(token.written);
    }

    /// Makes [`Executor::wait_committed`] wait for every write of this node so far.
    pub fn depend_on_all_writes(&mut self) {
        self.depend_on(CommitToken::new(self.server.node.journal.effects_end(), Position::ZERO));
    }

    /// Waits until the replies so far may be sent.
    ///
    /// # Errors
    /// The journal cannot be written, or another node leads by now. No reply may be sent, and the outcome of the writes is
    /// unknown.
    pub async fn wait_committed(&mut self) -> Result<(), CommitError> {
        self.pass_gate().await.inspect_err(|error| self.note_interrupted(error))
    }

    /// Whether the replies so far may be sent now, in a cluster.
    pub(super) fn passes_gate(&self) -> bool {
        self.server
            .node
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.passes(self.request.epoch, self.session.revealed))
    }

    /// As [`Executor::wait_committed`], but a failure is not counted.
    pub(crate) async fn pass_gate(&mut self) -> Result<(), CommitError> {
        if self.request.is_settled {
            return Ok(());
        }
        #[cfg(debug_assertions)]
        self.reach(net::faults::Step::EnterGate).await;
        let held = self.client.hold();
        // Clients of other nodes share a connection, whose task gathers their replies.
        let is_ready = (self.origin == Origin::Call || self.session.has_first_node) && self.passes_gate();
        let settled =
            if is_ready { Ok(0) } else { self.server.node.settle(self.request.epoch, self.session.revealed).await };
        let held_ns = match settled {
            Err(CommitError::Deposed) if self.is_resident() && self.request.redo.is_clean() => {
                self.request.was_held_long |=
                    GRACE < Duration::from_nanos(env::monotonic_ns().saturating_sub(self.clock_ns()));
                0
            }
            settled => settled?,
        };
        if held_ns != 0 {
            let wait = if self.server.node.cluster.is_some() { Wait::Network } else { Wait::Sync };
            self.server.statistics.record_commit_wait(wait, held_ns, &self.client);
            self.request.was_held_long |= GRACE < Duration::from_nanos(held_ns);
        }
        if self.request.written_first != Position::ZERO {
            let (journal, end) =
                (&self.server.node.journal, std::mem::replace(&mut self.request.written_first, Position::ZERO));
            // If another node leads by now, the journal may have been truncated.
            journal.write_through(end.min(journal.tail()))?;
        }
        if config::exit::is_imminent() {
            return std::future::pending().await;
        }
        drop(held);
        self.forget_lock_waits();
        #[cfg(debug_assertions)]
        self.reach(net::faults::Step::LeaveGate).await;
        if self.is_resident() {
            self.request.redo.has_unsent_messages |= self.request.redo.epoch.is_some() && self.awaits_notifications();
            self.begin_turn();
        }
        if self.session.has_unsent_messages || self.request.redo.has_unsent_messages {
            Box::pin(self.wait_for_messages()).await?;
        }
        Ok(())
    }

    /// Whether the reply to a write waits until all nodes have its keyspace events and invalidations.
    #[inline]
    pub(super) fn awaits_notifications(&self) -> bool {
        let interests = self.server.node.keyspace.interests();
        (interests.wants_events() || interests.wants_changes())
            && self.server.shard() == 0
            && self.session.level != Level::One
    }

    /// Waits until other nodes have the subscriptions and the messages of the commands so far.
    #[cold]
    pub(super) async fn wait_for_messages(&mut self) -> Result<(), CommitError> {
        let has_unsent = std::mem::take(&mut self.session.has_unsent_messages)
            | std::mem::take(&mut self.request.redo.has_unsent_messages);
        let are_relayed = self.server.shards().is_sharded() || self.server.has_failover();
        let since_ns = env::monotonic_ns();
        if has_unsent && are_relayed && !self.server.router().await_messages(self.server.shard()).await {
            self.request.redo.abandon();
            return Err(CommitError::Deposed);
        }
        self.note_hold(since_ns);
        Ok(())
    }

    /// Whether a command needs [`Executor::catch_up_on_messages`] first.
    #[inline]
    pub(super) fn must_catch_up(&self, spec: &Spec) -> bool {
        self.session.subscription_count != 0
            && self.is_resident()
            && unsubscribes(spec)
            && !self.session.queues(spec)
            && !self.follows_unsubscribing()
    }

    /// Whether the previous command has caught up already, because it was one of the same pipeline that unsubscribed.
    #[cold]
    fn follows_unsubscribing(&self) -> bool {
        !self.out.is_empty() && self.client.command().is_some_and(|last| unsubscribes(table().by_number(last)))
    }

    /// Waits until this node has the messages that the leader of the selected database has published so far. The client may know of
    /// them, for example from a job that was added in the same transaction, so its subscriptions must not end before.
    pub(super) async fn catch_up_on_messages(&mut self) {
        if self.server.has_quorum() && !self.server.shards().kinds().is_spread(self.session.db) {
            let asked = self.server.ask_leader(self.session.db, Topic::Messages, &[]);
            drop(tokio::time::timeout(CATCH_UP_TIME_MAX, asked).await); // A client can unsubscribe without a leader.
        }
    }

    /// Lets a test hold a command at a step.
    #[cfg(debug_assertions)]
    async fn reach(&mut self, step: net::faults::Step) {
        if self.origin == Origin::Call || self.session.has_first_node || !self.request.redo.entries.is_empty() {
            self.server.reach(self.session.id, self.server.shard(), || step).await;
        }
    }

    /// Records that the outcome of a request is unknown. For a call, the client's own executor does that.
    #[cold]
    pub(super) fn note_interrupted(&self, error: &dyn std::fmt::Display) {
        if !matches!(self.origin, Origin::Maintenance | Origin::Call) {
            self.server.statistics.failures.note(Failure::Interrupted, error);
        }
    }

    /// Lets the replies so far leave without the gate. They must reveal no data.
    pub(crate) fn skip_gate(&mut self) {
        self.request.is_settled = !self.request.has_pushes;
    }

    /// Identifies this executor's last write. It changes with every write.
    #[inline]
    pub fn last_write(&self) -> impl PartialEq + use<> {
        self.writes()
    }

    /// The end of the last write in this shard, and the number of calls that have written.
    #[inline]
    pub(super) fn writes(&self) -> (Position, u64) {
        (self.session.written, self.routing.as_ref().map_or(0, |routing| routing.write_count))
    }

    /// Waits until everything that this executor wrote is on disk, whatever the sync mode.
    ///
    /// # Errors
    /// The connection must end. If the disk fails, the process stops.
    pub async fn wait_durable(&mut self, transport: &mut dyn Transport) -> Result<(), End> {
        let (node, written) = (Arc::clone(&self.server.node), self.session.written);
        let client = Arc::clone(&self.client);
        let _held = client.hold();
        let synced = match self.unless_killed(transport, node.durable(written)).await {
            // The write has run, so its client needs the reply.
            Err(End::Killed) => client.unless_aborted(node.durable(written)).await.ok_or(End::Killed)?,
            synced => synced?,
        };
        synced.inspect_err(|error| self.note_interrupted(error)).map_err(|_| End::Io)
    }

    /// On a single node, waits until everything that this executor wrote is on disk. Concurrent callers share a sync. A cluster
    /// has synced what it commits, so there this returns at once.
    ///
    /// # Errors
    /// As [`Executor::wait_committed`].
    pub async fn wait_synced(&mut self) -> Result<(), CommitError> {
        if self.server.is_cluster_member() {
            return Ok(());
        }
        let _held = self.client.hold();
        let begun_ns = env::monotonic_ns();
        self.server.node.durable(self.session.written).await.inspect_err(|error| self.note_interrupted(error))?;
        let held_ns = env::monotonic_ns().saturating_sub(begun_ns);
        self.server.statistics.record_commit_wait(Wait::Sync, held_ns, &self.client);
        Ok(())
    }

    /// Whether everything that this executor wrote is on disk, or will be when [`Executor::wait_committed`] returns.
    pub fn is_durable(&self) -> bool {
        let journal = &self.server.node.journal;
        let waits =
            || journal.sync_mode() == journal::SyncMode::Always && self.session.written <= self.session.revealed;
        let has_called = self.routing.as_ref().is_some_and(|routing| routing.write_count != 0);
        !has_called && (self.session.written <= journal.acknowledged() || waits())
    }
}
