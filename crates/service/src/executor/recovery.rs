//! Keeps the clients of a leader that is deposed while their replies wait at the gate (ADR 0072).
//!
//! ```text
//! gate: deposed ─► the log shows which writes survive ─► the later commands run on the new leader ─► their replies are replaced
//! ```
//! Replies that use no data, such as that of SELECT, keep their places.
//!
//! Invariant: a command runs again only if its first run can never take effect.

use super::calls::ranges_of;
use super::redo::{Effect, Entry, RedoList, Source};
use super::waits::GRACE;
use super::{CommitError, Executor, Origin, Progress, Transport};
use crate::shards::LEADER_WAIT_MAX;
use crate::socket::End;
use engine::level::Level;
use engine::run::{Resolved, resolve_internal};
use engine::session::ReplyMode;
use engine::transaction::Transaction;
use engine::waiting::Waiter;
use engine::{Flags, Flow, Scope, Session, table};
use journal::Position;
use net::future::BoxFuture;
use node::cluster::LeaderEpoch;
use std::sync::Arc;
use std::task::{Context, Poll};
use wire::args::{Args, Ranges};
use wire::reply::Reply;
use wire::value::Value;

/// Watches a connection for a disconnect, and sends it nothing.
struct Watching<'t>(&'t mut dyn Transport);

impl Transport for Watching<'_> {
    fn poll_disconnect(&mut self, ctx: &mut Context<'_>) -> Poll<End> {
        self.0.poll_disconnect(ctx)
    }

    fn has_closed(&mut self, ctx: &mut Context<'_>) -> bool {
        self.0.has_closed(ctx)
    }
}

/// The arguments with which a blocking command waits.
pub(super) fn request_of(waiter: &Waiter) -> Ranges {
    let request = Value::of_reply(waiter.request());
    ranges_of(&request.elements().iter().filter_map(Value::as_bytes).collect::<Vec<_>>())
}

/// Whether a transaction has left nothing on this node that would be wrong if it ran again, or failed for its watched keys.
fn can_repeat(transaction: &Transaction) -> bool {
    transaction.ensure_movable().is_ok() && (transaction.watched_count() == 0 || transaction.selected().is_none())
}

/// A command that has run on this node.
#[derive(Clone, Copy)]
pub(super) struct LocalRun<'r> {
    pub(super) resolved: &'r Resolved,
    pub(super) args: &'r Args<'r>,
    pub(super) flow: &'r Flow,
    /// Where its reply begins.
    pub(super) start: usize,
    pub(super) revealed: Position,
    pub(super) wrote: bool,
}

impl Executor {
    /// Remembers a command until its reply has passed the gate.
    #[inline]
    pub(super) fn remember_run(&mut self, run: LocalRun<'_>) {
        let (spec, session) = (run.resolved.spec, &self.session);
        let is_plain = spec.scope == Scope::Keys
            && matches!(run.flow, Flow::Done)
            && session.transaction.is_none()
            && session.is_authenticated
            && session.subscription_count == 0
            && !session.has_unsent_messages
            && session.level == Level::Quorum
            && self.can_redo();
        if !is_plain {
            return self.remember_other_run(run);
        }
        let effect = if run.wrote { Effect::Write(session.written) } else { Effect::Read };
        let source = self.request.redo.keep(run.resolved, run.args, self.scratch.source.as_ref());
        self.add_entry(source, effect, run.start, self.session.db);
    }

    /// Whether a reply can be replaced, and the log tells all that it promises.
    #[inline]
    fn can_redo(&self) -> bool {
        matches!(self.session.level, Level::Quorum | Level::Strong)
            && self.session.is_replied_to()
            && !self.session.monitors
            && !self.request.defers_gate
    }

    #[inline(never)]
    fn remember_other_run(&mut self, LocalRun { resolved, args, flow, start, revealed, wrote }: LocalRun<'_>) {
        let spec = resolved.spec;
        let executed = self.scratch.executed.take();
        let has_published = std::mem::take(&mut self.session.has_unsent_messages);
        self.request.redo.has_unsent_messages |= has_published;
        if !self.session.is_replied_to() && !self.request.redo.is_clean() {
            return self.request.redo.abandon();
        }
        let uses_data =
            (spec.flags.is_held() || spec.flags.has(Flags::READONLY)) && !spec.flags.has(Flags::OF_CONNECTION);
        let is_refused = self.session.queues(spec) || !self.session.is_authenticated || self.session.only_listens();
        let blocks = matches!(flow, Flow::Await(engine::Await::Keys(_)));
        if executed.is_none() && (!(uses_data || wrote) || is_refused || blocks) {
            return;
        }
        // One that locks a partition at a time has several records.
        if !self.can_redo() || !matches!(flow, Flow::Done) || (spec.scope == Scope::Each && spec.flags.is_held()) {
            return self.request.redo.abandon();
        }
        let effect = match spec.scope {
            _ if wrote => Effect::Write(self.session.written),
            Scope::Nothing if has_published => Effect::Message(revealed),
            _ if has_published => Effect::ReadAndMessage(revealed),
            _ => Effect::Read,
        };
        let (source, db) = match executed {
            Some((transaction, db)) if can_repeat(&transaction) => (Source::Transaction(transaction), db),
            Some((_, db)) => (Source::Missing, db),
            None => (self.request.redo.keep(resolved, args, self.scratch.source.as_ref()), self.session.db),
        };
        self.request.redo.is_strong |= self.session.level == Level::Strong;
        self.add_entry(source, effect, start, db);
    }

    /// As [`Executor::remember_run`], for a blocking command that another client has served.
    pub(super) fn remember_served(
        &mut self,
        waiter: &Arc<Waiter>,
        (epoch, begun_ns): (LeaderEpoch, u64),
        start: usize,
        written: Position,
    ) {
        self.request.epoch = epoch;
        if !self.can_redo() || self.server.leader_epoch().last_led() != epoch {
            return self.request.redo.abandon();
        }
        let effect = if self.session.written < written { Effect::Write(written) } else { Effect::Read };
        self.request.redo.is_strong |= self.session.level == Level::Strong;
        self.add_entry(Source::Waiter(Arc::clone(waiter), begun_ns), effect, start, self.session.db);
    }

    #[inline]
    fn add_entry(&mut self, source: Source, effect: Effect, start: usize, db: base::DbId) {
        let entry = Entry { source, effect, reply: start..self.out.len(), db, protocol: self.session.protocol };
        self.request.redo.add(entry, &self.session, || self.server.node.leader_epoch());
    }

    /// As [`Executor::wait_committed`]. If this node is deposed meanwhile, the replies may change.
    pub(crate) async fn settle(&mut self, transport: &mut dyn Transport) -> Result<(), CommitError> {
        if let Err(error) = self.pass_gate().await {
            self.recover(error, transport).await?;
        }
        self.note_gate_wait(transport).await;
        Ok(())
    }

    /// Continues [`Executor::settle`] after the gate has failed.
    #[cold]
    pub(crate) fn recover<'f>(
        &'f mut self,
        error: CommitError,
        transport: &'f mut dyn Transport,
    ) -> BoxFuture<'f, Result<(), CommitError>> {
        Box::pin(async move {
            let list = std::mem::take(&mut self.request.redo);
            let may_recover = self.is_resident() && matches!(error, CommitError::Deposed) && !list.is_abandoned();
            if !may_recover || self.replace_replies(&list, transport).await.is_none() {
                self.request.redo.abandon();
                self.note_interrupted(&error);
                return Err(error);
            }
            self.begin_turn();
            Ok(())
        })
    }

    async fn replace_replies(&mut self, list: &RedoList, transport: &mut dyn Transport) -> Option<()> {
        let surviving = self.server.node.surviving_end(list.epoch.unwrap_or_default(), list.end());
        let end = self.client.unless_aborted(tokio::time::timeout(LEADER_WAIT_MAX, surviving)).await?.ok()??;
        let undone = list.undone(end)?;
        #[cfg(debug_assertions)]
        let undone = list.undone_with_bug(self.server.planted_bug()).unwrap_or(undone);
        tracing::debug!(client = self.client.id(), count = undone.len(), "repeating the commands of a former leader");
        self.session.written = self.session.written.min(end);
        self.session.revealed = Position::ZERO;
        self.request.written_first = Position::ZERO;
        // The repeated commands must not overtake these messages.
        self.session.has_unsent_messages |= list.has_unsent_messages;
        self.wait_for_messages().await.ok()?;
        // If this node has hung, the commands have waited in the socket for an unknown time.
        self.note_wait_of(GRACE, transport).await;
        self.repeat_all(&undone, list, transport).await.ok()
    }

    /// Runs commands again, and puts their replies in place of the former ones.
    async fn repeat_all(
        &mut self,
        undone: &[&Entry],
        list: &RedoList,
        transport: &mut dyn Transport,
    ) -> Result<(), End> {
        let Some(mut done) = undone.first().map(|entry| entry.reply.start) else { return Ok(()) };
        assert!(undone.is_sorted_by_key(|entry| entry.reply.start), "commands are repeated in their order");
        let replies = std::mem::take(&mut self.out);
        self.out.extend_from_slice(&replies[..done]);
        self.scratch.apart.truncate(done);
        // The timeouts of further blocking commands begin when the first one has ended.
        let mut first_begun_ns = Some(self.clock_ns());
        let mut substitute = Substitute::of(self, transport);
        for entry in undone {
            substitute.append(&replies[done..entry.reply.start]).await?;
            if entry.source.may_block() {
                if self.origin == Origin::Resp {
                    substitute.finish(self).await?;
                    self.begin_turn();
                    transport.flush(self).await?;
                    substitute = Substitute::of(self, transport);
                }
                if let Some(ran_ns) = first_begun_ns.take() {
                    let begun_ns = if let Source::Waiter(_, begun_ns) = entry.source { begun_ns } else { ran_ns };
                    substitute.executor.command.waited_ms = env::monotonic_ns().saturating_sub(begun_ns) / 1_000_000;
                }
            }
            substitute.repeat(entry, list).await?;
            substitute.executor.command.waited_ms = 0;
            done = entry.reply.end;
        }
        substitute.append(&replies[done..]).await?;
        substitute.finish(self).await
    }
}

/// Runs commands for a client apart from its session, which may have moved on, for example into another transaction.
pub(super) struct Substitute<'t> {
    executor: Box<Executor>,
    transport: Watching<'t>,
}

impl<'t> Substitute<'t> {
    pub(super) fn of(original: &Executor, transport: &'t mut dyn Transport) -> Substitute<'t> {
        let session = Session {
            transaction: None,
            reply_mode: ReplyMode::On,
            subscription_count: 0,
            monitors: false,
            // The commands ran on a leader, and must see the writes before them.
            readonly: false,
            is_authenticated: true,
            // CLIENT CACHING may have applied to any of the commands.
            caching: original.session.caching.map(|_| engine::session::Caching::All),
            ..original.session.clone()
        };
        let mut executor =
            Executor::with(Arc::clone(&original.server), Arc::clone(&original.client), session, Origin::Protocol);
        executor.session.protocol = original.session.protocol;
        executor.request.collects = true;
        executor.connection.is_abandoned = original.connection.is_abandoned;
        executor.set_resident(true);
        Substitute { executor: Box::new(executor), transport: Watching(transport) }
    }

    /// Runs a command. Its reply may be appended later, but in its place.
    pub(super) async fn run(&mut self, resolved: Resolved, args: Args<'_>) -> Result<(), End> {
        let resolved = Ok(resolved);
        let mut moment = self.executor.moment();
        self.executor.refresh_clock(&mut moment);
        let progress = self.executor.try_execute(&args, &resolved, &mut moment);
        if matches!(progress, Progress::Finished) {
            return Ok(());
        }
        self.executor
            .finish_boxed(progress, args, &resolved, &mut moment, &mut self.transport)
            .await?
            .map_or(Ok(()), Err)
    }

    /// Has shard 0 publish a message that it may have published before, with the same number.
    pub(super) async fn publish_again(&mut self, resolved: &Resolved, args: &Args<'_>, number: u64) -> Result<(), End> {
        self.executor.run_pipelined(&mut self.transport).await?;
        if self.executor.connection.is_abandoned {
            return self.run(*resolved, *args).await;
        }
        let mut moment = self.executor.moment();
        self.executor.session.message_number = number;
        self.executor
            .dispatcher(&mut self.transport)
            .run_on_leader(resolved, args, &mut moment, env::monotonic_ns())
            .await?;
        self.executor.session.message_number = 0;
        self.executor.command.has_reached_level = false;
        Ok(())
    }

    /// Appends replies that need no repetition.
    pub(super) async fn append(&mut self, replies: &[u8]) -> Result<(), End> {
        if !replies.is_empty() {
            self.executor.run_pipelined(&mut self.transport).await?;
            self.executor.out.extend_from_slice(replies);
        }
        Ok(())
    }

    async fn repeat(&mut self, entry: &Entry, list: &RedoList) -> Result<(), End> {
        let (session, user) = (&self.executor.session, list.user_of(entry));
        if (session.db, session.protocol) != (entry.db, entry.protocol) || !Arc::ptr_eq(&session.user, user) {
            self.executor.run_pipelined(&mut self.transport).await?;
        }
        self.executor.session.db = entry.db;
        self.executor.session.protocol = entry.protocol;
        self.executor.session.user = Arc::clone(user);
        self.executor.session.level = if list.is_strong { Level::Strong } else { Level::Quorum };
        match &entry.source {
            Source::Copied(resolved, index) => self.run(*resolved, list.copies.args(*index)).await,
            Source::Shared(large) => {
                self.executor.lend(Some(&large.buffer));
                self.run(large.resolved, large.args()).await
            }
            Source::Waiter(waiter, _) => {
                let ranges = request_of(waiter);
                let args = ranges.args(&[]);
                self.run(resolve_internal(table(), &args).map_err(|_| End::Io)?, args).await
            }
            Source::Transaction(transaction) => self.repeat_exec(transaction).await,
            Source::Missing => Err(End::Io),
        }
    }

    async fn repeat_exec(&mut self, transaction: &Transaction) -> Result<(), End> {
        self.executor.run_pipelined(&mut self.transport).await?;
        if transaction.watched_count() != 0 {
            // The new leader has not watched the keys.
            Reply::new(&mut self.executor.out, self.executor.session.protocol).null_array();
            return Ok(());
        }
        self.executor.session.transaction = Some(Box::new(transaction.clone()));
        self.run(Resolved::of(table(), "exec"), ranges_of(&[b"EXEC"]).args(&[])).await
    }

    /// Waits for the commit, and appends the replies to those of `original`.
    pub(super) async fn finish(mut self, original: &mut Executor) -> Result<(), End> {
        self.executor.run_pipelined(&mut self.transport).await?;
        self.executor.settle(&mut self.transport).await.map_err(|_| End::Io)?;
        original.out.append(&mut self.executor.out);
        original.request.has_pushes |= self.executor.request.has_pushes;
        original.connection.is_abandoned |= self.executor.connection.is_abandoned;
        original.session.written_version = self.executor.session.written_version;
        // WAIT must cover the shards in which the substitute has written.
        original.session.has_moved = true;
        original.routing.get_or_insert_default().write_count += 1;
        original.client.set_transaction(original.session.transaction.as_deref());
        Ok(())
    }
}
