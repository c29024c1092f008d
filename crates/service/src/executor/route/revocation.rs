//! Makes CLIENT PAUSE and CLIENT KILL cover the writes that are on their way to a shard.
//!
//! Both commands *revoke* those writes: the calls are canceled, and the command replies when each has run or was refused. Waiting
//! alone would not do, because the shard's node may be paused, too. After a pause, a refused write is sent again.
//!
//! A transaction over several shards counts as sent from the call that decides it until all shards have applied it.
//!
//! Deliberately not here: forwarded connections, whose commands this node does not see.
//!
//! Invariant: no write is sent while this node's pause holds it back, or after its client was killed.

use super::Dispatcher;
use crate::executor::{DuringPause, Executor, Transport};
use crate::shards::LEADER_WAIT_MAX;
use crate::socket::End;
use clients::sent_writes::SentWrite;
use engine::placement::Placement;
use engine::run::{Moment, Resolved};
use engine::{Error, Flow, Scope};
use journal::Position;
use routing::call::Call;
use sharding::transactions::Kind;
use std::sync::Arc;
use tokio::time::timeout;
use wire::args::Args;

/// Whether a call may change keys, and is not the rest of a transaction that is decided.
fn begins_write(call: &Call) -> bool {
    call.leaves_receipts && call.step.as_ref().is_none_or(|step| step.request.kind != Kind::Apply)
}

impl Executor {
    /// Whether this node's pause delays the calls of this client. Only the leader's pause delays those of a whole database.
    pub(super) fn obeys_pause(&self) -> bool {
        let is_left_to_leader =
            self.uses_whole_database() && (self.mode.calls_main() || !self.server.shards().is_sharded());
        !is_left_to_leader && self.connection.during_pause != DuringPause::Runs
    }

    /// Whether a command may pause or kill clients.
    pub(super) fn may_revoke(&self, resolved: &Resolved) -> bool {
        let changes_node = |resolved: &Resolved| Placement::of(resolved) == Placement::NodeChange;
        match self.session.transaction.as_deref().filter(|_| resolved.spec.scope == Scope::Queued) {
            Some(transaction) => transaction.commands().any(|(resolved, _)| changes_node(&resolved)),
            None => changes_node(resolved),
        }
    }

    /// Runs a command that has not begun, and then waits for the writes that it has revoked.
    pub(in crate::executor) async fn execute_and_await_revoked(
        &mut self,
        args: &Args<'_>,
        resolved: &Result<Resolved, Error>,
        moment: &mut Moment,
        transport: &mut dyn Transport,
    ) -> Result<(usize, Position, Flow), End> {
        let may_revoke = resolved.as_ref().is_ok_and(|resolved| self.may_revoke(resolved));
        let count_before = self.server.clients.sent_writes().revoked_count();
        let ran = self.execute_when_admitted(args, resolved, moment, transport).await?;
        let sent = self.server.clients.sent_writes();
        if may_revoke && sent.revoked_count() != count_before {
            // No push is sent meanwhile, because the reply would leave with it.
            let ended = self.client.unless_aborted(timeout(LEADER_WAIT_MAX, sent.await_revoked())).await;
            if ended.ok_or(End::Killed)?.is_err() {
                tracing::warn!(
                    "a write of a paused or killed client may still run, because its shard has not answered"
                );
            }
            self.refresh_clock(moment);
        }
        Ok(ran)
    }
}

impl Dispatcher<'_> {
    fn is_paused(&self) -> bool {
        self.executor.server.clients.is_paused(true) && self.executor.obeys_pause()
    }

    /// Waits while this node's pause holds back the writes of this client.
    pub(super) async fn wait_out_pause(&mut self) -> Result<(), End> {
        if !self.is_paused() {
            return Ok(());
        }
        // The pause counts as a wait for the calls.
        self.waiting_since_ns();
        self.flush().await?;
        let (server, client) = (Arc::clone(&self.executor.server), Arc::clone(&self.executor.client));
        let unpaused = self.executor.unless_killed(self.transport, server.clients.unpaused(&client, true));
        // The pause may outlast a stopping node. Other commands of the pipeline may have run, and need their replies.
        Box::pin(client.unless_quiet(unpaused)).await.unwrap_or_else(|| {
            self.executor.refuse_further_commands();
            Ok(())
        })
    }

    /// Whether calls must wait for the end of a pause. A step of a transaction is refused instead, because it has locks.
    pub(super) fn must_wait_out_pause(&self, calls: &[Call]) -> bool {
        self.is_paused() && calls.iter().any(|call| begins_write(call) && call.step.is_none())
    }

    /// Lists the calls if they may write. If a pause is in force, they are revoked at once.
    pub(super) fn begin_write(&self, calls: &[Call]) -> Result<Option<SentWrite>, End> {
        if !calls.iter().any(begins_write) {
            return Ok(None);
        }
        let Executor { server, client, .. } = &*self.executor;
        let sent = server.clients.sent_writes().begin(client.id(), self.executor.obeys_pause());
        if client.was_aborted() {
            return Err(End::Killed);
        }
        if self.is_paused() {
            sent.revoke();
        }
        Ok(Some(sent))
    }

    /// Notes that calls have been answered.
    pub(super) fn end_write(&mut self, sent: Option<SentWrite>, calls: &[Call]) {
        self.was_revoked = sent.as_ref().is_some_and(SentWrite::is_revoked);
        if sent.is_some() && calls.iter().any(|call| call.step.is_some()) {
            self.decision = sent;
        }
    }
}
