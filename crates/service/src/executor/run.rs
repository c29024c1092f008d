//! Runs one command to completion.
//!
//! ```text
//! may it run now? ─► run_once ─► finished ─► count, log, wake blocked clients ─► reply in `out`
//!                       ▲  └─► a value must be read from disk, another node leads, or more of the reply follows
//!                       └────────── finish_after_waiting
//! ```
//!
//! `try_execute` is the fast path: it completes a command that needs no waiting and no follow-up work, which is true of
//! nearly all commands. `finish` completes the others.
//!
//! Deliberately not here: what commands mean (`commands`), and how the connection waits (`waits.rs`).

use super::Origin;
use super::fetch::Fetches;
use super::observe::{NestedObserver, record_keys};
use super::quotas::Throttled;
use super::recovery::{LocalRun, request_of};
use super::waits::NoSocket;
use super::{Executor, Mode, Transport};
use crate::socket::End;
use base::{DbId, Wait, Waits};
use clients::failures::Failure;
use clients::statistics::{Counter, Finished, Timer};
use clients::workers::run_aside;
use engine::hot_keys::Cost;
use engine::level::Level;
use engine::placement::Placement;
use engine::route::{Dispatch, State};
use engine::run::{self, Engine, Moment, Ran, Resolved, Retry, Scratch, Verdict};
use engine::session::ReplyMode;
use engine::slices::{Begun, Slice};
use engine::table;
use engine::waiting::Waiter;
use engine::{Await, Flags, Flow, Scope, Session};
use journal::{LONG_WAIT_AFTER, Position};
use keyspace::Lookups;
use keyspace::index::hashed::HashedKeys;
use net::future::BoxFuture;
use routing::site::removes_member;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use wire::args::Args;
use wire::reply::Reply;

/// A reply from pages is held up to this size. The rest is read twice: to find damage, and then to be sent in smaller parts.
const HELD_REPLY_BYTES_MAX: usize = 4 << 20;
const SENT_REPLY_BYTES: usize = 128 << 10;
/// How often a detached executor checks whether a slow script has ended.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How far a command has come without waiting.
pub(crate) enum Progress {
    /// To its end.
    Finished,
    /// It has not begun: it may have to wait first, or is refused.
    NotBegun,
    /// It has not begun, and is an administrative change (`audit.rs`).
    Audited,
    /// It has run, and must wait, or something is to be done after it.
    Stopped {
        /// Where its reply begins.
        start: usize,
        /// What earlier replies have revealed.
        revealed: Position,
        /// `Err` if it must run again.
        ran: Result<Flow, Ran>,
    },
}

impl Progress {
    /// Whether the command waits for a spilled value or a page.
    pub(crate) fn needs_disk(&self) -> bool {
        matches!(self, Progress::Stopped { ran: Err(Ran::Retry(Retry::Fetch(_), _)), .. })
    }
}

impl Executor {
    /// Runs a command as far as it goes without waiting, which nearly always is to its end: then nothing else has to be
    /// done, and no future is made. [`Executor::finish`] does the rest.
    #[inline]
    pub(crate) fn try_execute(
        &mut self,
        args: &Args<'_>,
        resolved: &Result<Resolved, engine::Error>,
        moment: &mut Moment,
    ) -> Progress {
        self.try_execute_hashed(args, HashedKeys::default(), resolved, moment)
    }

    /// As [`Executor::try_execute`], for a command whose keys are hashed already.
    #[inline]
    pub(crate) fn try_execute_hashed(
        &mut self,
        args: &Args<'_>,
        hashed: HashedKeys<'_>,
        resolved: &Result<Resolved, engine::Error>,
        moment: &mut Moment,
    ) -> Progress {
        match resolved {
            Ok(resolved) if self.is_audited(resolved, args) => Progress::Audited,
            Ok(resolved) => self.try_execute_known(args, hashed, resolved, moment),
            Err(_) => Progress::NotBegun,
        }
    }

    #[inline(always)]
    pub(super) fn try_execute_known(
        &mut self,
        args: &Args<'_>,
        hashed: HashedKeys<'_>,
        resolved: &Resolved,
        moment: &mut Moment,
    ) -> Progress {
        if self.connection.is_abandoned || self.must_catch_up(resolved.spec) {
            return Progress::NotBegun;
        }
        self.locate_leader();
        if self.session.user.meter().has_quota() && self.throttles(resolved.spec) {
            return Progress::NotBegun;
        }
        if resolved.spec.route.state == State::Tracking && self.is_resident() {
            // It is routed on the leader, too, because it may name a client of another node.
            self.routing.get_or_insert_default();
        }
        if self.routes()
            && let Some(progress) = self.dispatcher(&mut NoSocket).try_route(resolved, args)
        {
            return progress;
        }
        if self.may_have_to_wait() || self.server.scripts().is_busy() || !self.session.is_replied_to() {
            return Progress::NotBegun;
        }
        if self.session.has_first_node
            && (Placement::of(resolved) != Placement::Leader || matches!(self.mode, Mode::Handoff(_)))
        {
            return Progress::NotBegun;
        }
        self.recheck_memory(moment);
        let (start, revealed) = (self.out.len(), self.session.revealed);
        match self.try_run_or_yield(resolved, args, hashed, moment) {
            Ok(Flow::Done) if !self.has_more_to_do() => Progress::Finished,
            ran => Progress::Stopped { start, revealed, ran },
        }
    }

    /// Whether [`Executor::finish`] has anything to do after a command that is done.
    #[inline(always)]
    fn has_more_to_do(&self) -> bool {
        !self.scratch.ready.is_empty()
            || self.scratch.grown_bytes != 0
            || self.session.level != Level::Quorum
            || !self.session.is_replied_to()
            || self.client.feed.is_waiting()
            || self.is_over_output_limit()
    }

    /// Earlier commands may have taken or freed memory since the moment began.
    #[inline]
    fn recheck_memory(&self, moment: &mut Moment) {
        if moment.accounts_memory || moment.refuse_growth.is_some() {
            moment.refuse_growth = self.server.node.refuse_growth();
        }
    }

    /// [`Executor::finish`] behind a pointer, which keeps the futures of protocols small.
    pub(super) fn finish_boxed<'f>(
        &'f mut self,
        progress: Progress,
        args: Args<'f>,
        resolved: &'f Result<Resolved, engine::Error>,
        moment: &'f mut Moment,
        transport: &'f mut dyn Transport,
    ) -> BoxFuture<'f, Result<Option<End>, End>> {
        Box::pin(self.finish(progress, args, resolved, moment, transport))
    }

    /// Continues a command until its handler has returned, and serves the clients that waited for its keys. Returns where
    /// its reply begins, what earlier replies have revealed, and what the handler asks for; `None` if it had finished.
    #[inline]
    pub(super) async fn run_to_flow(
        &mut self,
        progress: Progress,
        args: &Args<'_>,
        resolved: &Result<Resolved, engine::Error>,
        moment: &mut Moment,
        transport: &mut dyn Transport,
    ) -> Result<Option<(usize, Position, Flow)>, End> {
        let ran = match progress {
            Progress::Finished => return Ok(None),
            Progress::NotBegun | Progress::Audited => {
                Box::pin(self.execute_and_await_revoked(args, resolved, moment, transport)).await?
            }
            Progress::Stopped { start, revealed, ran: Ok(flow) } => (start, revealed, flow),
            Progress::Stopped { mut start, revealed, ran: Err(ran) } => {
                let resolved = resolved.as_ref().expect("only a known command has run");
                let flow =
                    Box::pin(self.finish_after_waiting(ran, &mut start, resolved, args, moment, transport)).await?;
                (start, revealed, flow)
            }
        };
        if !self.scratch.ready.is_empty() {
            Box::pin(self.serve_waiters(moment)).await;
        }
        // After blocked clients were served: what they removed needs no memory any more.
        if self.scratch.grown_bytes != 0 {
            self.server.node.note_growth(std::mem::take(&mut self.scratch.grown_bytes));
        }
        Ok(Some(ran))
    }

    /// Completes a command that [`Executor::try_execute`] did not finish, and waits if it must. Returns `Some` if the
    /// connection ends after the reply.
    pub(crate) async fn finish(
        &mut self,
        progress: Progress,
        args: Args<'_>,
        resolved: &Result<Resolved, engine::Error>,
        moment: &mut Moment,
        transport: &mut dyn Transport,
    ) -> Result<Option<End>, End> {
        if matches!(progress, Progress::Audited) {
            return self.finish_audited(args, resolved, moment, transport).await;
        }
        let Some((mut start, revealed, flow)) = self.run_to_flow(progress, &args, resolved, moment, transport).await?
        else {
            return Ok(None);
        };
        let mut is_push = false;
        let end = match flow {
            Flow::Done => None,
            Flow::Close => {
                self.client.close();
                Some(End::Closed)
            }
            Flow::Subscribed => {
                is_push = true;
                let is_served = self.is_resident()
                    || self.server.can_serve_waiters()
                    || resolved.as_ref().is_ok_and(|resolved| self.serves_shard_channels(resolved));
                // Otherwise the messages are published elsewhere.
                (!is_served).then_some(End::Killed)
            }
            Flow::Unsubscribed => {
                is_push = true;
                self.take_feed_before(start);
                None
            }
            Flow::Await(Await::AtLevel(level)) => return self.execute_at(level, args.skip(2), moment, transport).await,
            Flow::Await(what) => {
                let waiter = if let Await::Keys(waiter) = &what { Some(Arc::clone(waiter)) } else { None };
                let (waited, needs_connection) = (waiter.is_some(), what.needs_connection());
                let begun_ns = env::monotonic_ns();
                let end = match (Box::pin(self.perform_await(what, transport)).await, waiter, resolved) {
                    (Err(End::NotLeader), Some(waiter), _)
                        if self.is_resident() || self.follows_stream(resolved, &waiter) =>
                    {
                        let ranges = request_of(&waiter);
                        self.command.waited_ms += (env::monotonic_ns().saturating_sub(begun_ns) / 1_000_000).max(1);
                        self.refresh_clock(moment);
                        let ended =
                            self.finish_boxed(Progress::NotBegun, ranges.args(&[]), resolved, moment, transport).await;
                        self.command.waited_ms = 0;
                        return ended;
                    }
                    (Err(End::NotLeader), None, Ok(resolved))
                        if self.follows_leader()
                            && !needs_connection
                            && (!removes_member(resolved.spec) || self.has_local_state()) =>
                    {
                        Box::pin(self.dispatcher(transport).run_on_leader(resolved, &args, moment, begun_ns)).await?;
                        None
                    }
                    (ended, ..) => ended?,
                };
                // A RESP connection has sent the replies that were in `out` before the wait.
                if self.origin == Origin::Resp {
                    start = 0;
                }
                if let Ok(resolved) = resolved
                    && waited
                    && self.origin != Origin::Maintenance
                {
                    let (client, reply) = (&*self.client, &self.out[start..]);
                    let verdict = Verdict::of_reply(reply);
                    let finished =
                        Finished { resolved, args: &args, client, reply, apart_bytes: 0, verdict, waits: false };
                    self.server.statistics.finish_waiting(self.command.ran_ns, &finished);
                }
                self.refresh_clock(moment);

                end
            }
            Flow::Begun(_) => unreachable!("a reply in slices was completed above"),
        };
        self.note_audited_reply(start);
        if self.must_reach_level(start) {
            let since_ns = env::monotonic_ns();
            Box::pin(self.reach_level(start, revealed, transport)).await?;
            self.note_wait(since_ns, transport).await;
        }
        if !self.session.end_reply() && !is_push {
            self.out.truncate(start);
            self.scratch.apart.truncate(start);
        }
        if self.client.feed.is_waiting() {
            self.take_feed();
        }
        self.check_output_limit()?;
        Ok(end)
    }

    /// Whether this is an XREAD whose streams a split has moved out of shard 0. It continues after the IDs that it has resolved.
    fn follows_stream(&self, resolved: &Result<Resolved, engine::Error>, waiter: &Waiter) -> bool {
        resolved.as_ref().is_ok_and(|resolved| resolved.spec.route.dispatch == Dispatch::StreamRead)
            && self.origin != Origin::Call
            && !self.mode.is_pinned()
            && !waiter.is_within(self.server.node.keyspace.share())
    }

    /// Runs a command, after it has waited until it may run, or refuses it. Returns where its reply begins, and what earlier
    /// replies have revealed.
    #[cold]
    pub(super) async fn execute_when_admitted(
        &mut self,
        args: &Args<'_>,
        resolved: &Result<Resolved, engine::Error>,
        moment: &mut Moment,
        transport: &mut dyn Transport,
    ) -> Result<(usize, Position, Flow), End> {
        let throttled = self.command.throttled.take();
        if self.has_pipelined() {
            self.run_pipelined(transport).await?;
            self.refresh_clock(moment);
        }
        match throttled.map(|throttled| *throttled) {
            Some(Throttled::Delayed(delay)) => {
                transport.flush(self).await?;
                // A client that has closed its sending side still gets its replies.
                tokio::time::sleep(delay).await;
                if self.client.was_aborted() {
                    return Err(End::Killed);
                }
                if let Some(resolved) = resolved.as_ref().ok().filter(|_| self.routes()) {
                    self.dispatcher(transport).note_script(resolved, args);
                }
                self.refresh_clock(moment);
            }
            Some(Throttled::Refused(error, flow)) => {
                let start = self.out.len();
                self.session.begin_reply();
                self.refuse(args, error.reply());
                return Ok((start, self.session.revealed, flow));
            }
            None => {}
        }
        if let Ok(resolved) = resolved
            && self.must_hand_back(resolved)
        {
            return Err(End::HandBack);
        }
        if let Ok(resolved) = resolved
            && !self.connection.is_abandoned
            && self.session.has_first_node
            && let Some(ran) = self.try_on_first_node(resolved, args, moment, transport).await?
        {
            return Ok(ran);
        }
        let since_ns = env::monotonic_ns();
        if resolved.as_ref().is_ok_and(|resolved| self.must_catch_up(resolved.spec)) {
            Box::pin(self.catch_up_on_messages()).await;
        }
        let refused = loop {
            if self.connection.is_abandoned {
                break None;
            }
            self.locate_leader();
            if let Ok(resolved) = resolved
                && self.routes()
            {
                let (mode, start, revealed) = (self.session.reply_mode, self.out.len(), self.session.revealed);
                self.session.begin_reply();
                if let Some(flow) = Box::pin(self.dispatcher(transport).route(resolved, args, moment)).await? {
                    // Earlier replies may have been sent meanwhile.
                    return Ok((start.min(self.out.len()), revealed, flow));
                }
                self.session.reply_mode = mode;
            }
            // No client could retry after BUSY, so the command waits for the script.
            while self.waits_for_scripts() && self.server.scripts().is_busy() {
                tokio::time::sleep(BUSY_POLL_INTERVAL).await;
                self.refresh_clock(moment);
            }
            match resolved {
                Ok(resolved) if self.may_have_to_wait() => {
                    let refused = self.wait_for_admission(resolved, args, moment, transport).await?;
                    let is_deposed = self.follows_leader() && !self.mode.calls_main() && self.server.must_forward();
                    if refused.is_some() || !is_deposed {
                        break refused;
                    }
                }
                Err(_) if is_http(args.at(0)) => {
                    tracing::warn!(client = self.client.id(), "an HTTP request on the RESP port: connection closed");
                    return Err(End::Protocol);
                }
                _ => break None,
            }
        };
        self.note_wait(since_ns, transport).await;
        let refused = refused.or_else(|| self.connection.is_abandoned.then(|| self.abandonment_error()));
        self.recheck_memory(moment);
        self.session.begin_reply();
        let (mut start, revealed) = (self.out.len(), self.session.revealed);
        let flow = match resolved {
            Ok(resolved) => match refused.or_else(|| self.busy_error(resolved)) {
                None => match self.try_run_or_yield(resolved, args, HashedKeys::default(), moment) {
                    Ok(flow) => flow,
                    Err(ran) => self.finish_after_waiting(ran, &mut start, resolved, args, moment, transport).await?,
                },
                Some(error) => {
                    // NOREPLICAS must not replace this error, because it says that the command has run.
                    self.command.has_reached_level = true;
                    let error = self.session.turn_away(resolved.spec, error);
                    self.refuse(args, error.reply())
                }
            },
            Err(error) => self.refuse(args, error.reply()),
        };
        Ok((start, revealed, flow))
    }

    /// Appends waiting pushes to the replies.
    #[cold]
    pub(crate) fn take_feed(&mut self) {
        let revealed = self.client.feed.take_into(&mut self.out);
        self.request.is_settled = false;
        self.session.revealed = self.session.revealed.max(revealed);
        // Pushes have limits of their own.
        (self.request.has_pushes, self.scratch.memory.has_output_limit) = (true, false);
    }

    /// As [`Executor::take_feed`], but in front of the replies from `start` on.
    #[cold]
    fn take_feed_before(&mut self, start: usize) {
        let replies = self.out.split_off(start);
        self.take_feed();
        self.out.extend_from_slice(&replies);
    }

    fn waits_for_scripts(&self) -> bool {
        matches!(self.origin, Origin::Detached | Origin::Maintenance)
    }

    /// The error reply while a slow script blocks other commands.
    fn busy_error(&self, resolved: &Resolved) -> Option<engine::Error> {
        let scripts = self.server.scripts();
        if !scripts.is_busy() || self.waits_for_scripts() || resolved.spec.flags.has(Flags::RUNS_WHEN_BUSY) {
            return None;
        }
        scripts.busy_error()
    }

    /// Replies with an error to a command that cannot run. Before AUTH, a client does not learn which commands exist.
    #[cold]
    pub(super) fn refuse(&mut self, args: &Args<'_>, error: &str) -> Flow {
        let is_open = |row: engine::table::Row| row.spec.flags.has(Flags::NO_AUTH);
        let may_know = self.session.is_authenticated || table().find(args.at(0)).is_some_and(is_open);
        let error = if may_know { error } else { "NOAUTH Authentication required." };
        self.server.statistics.refused(args, error);
        self.session.refused();
        self.reply_error(error);
        Flow::Done
    }

    /// Runs a command. Returns `Err` if the connection must wait before the command can finish.
    #[inline(always)]
    pub(super) fn try_run(&mut self, resolved: &Resolved, args: &Args<'_>, moment: &Moment) -> Result<Flow, Ran> {
        self.try_run_hashed(resolved, args, HashedKeys::default(), moment)
    }

    #[inline(always)]
    fn try_run_hashed(
        &mut self,
        resolved: &Resolved,
        args: &Args<'_>,
        hashed: HashedKeys<'_>,
        moment: &Moment,
    ) -> Result<Flow, Ran> {
        if self.is_watched() {
            return self.try_run_watched(resolved, args, moment);
        }
        let (start, ran) = self.run_once(*resolved, *args, hashed, moment);
        self.record_completion(ran, start, resolved, args)
    }

    /// As [`Executor::try_run`], and also returns `Err` before a long wait for a partition (`abandonment.rs`).
    #[inline]
    fn try_run_or_yield(
        &mut self,
        resolved: &Resolved,
        args: &Args<'_>,
        hashed: HashedKeys<'_>,
        moment: &Moment,
    ) -> Result<Flow, Ran> {
        self.scratch.may_yield = true;
        let ran = self.try_run_hashed(resolved, args, hashed, moment);
        self.scratch.may_yield = false;
        ran
    }

    /// Whether MONITOR, HOTKEYS or OBJECT FREQ wants to see this executor's commands.
    #[inline]
    fn is_watched(&self) -> bool {
        self.server.clients.monitors().is_watched() && self.origin != Origin::Maintenance
    }

    /// As [`Executor::try_run`], for MONITOR, HOTKEYS and OBJECT FREQ.
    #[cold]
    fn try_run_watched(&mut self, resolved: &Resolved, args: &Args<'_>, moment: &Moment) -> Result<Flow, Ran> {
        // Commands that EXEC runs are shown before EXEC itself.
        if resolved.spec.scope != Scope::Queued {
            self.show(*resolved, args);
        }
        let (db, begun) = (self.session.db, self.command.timer);
        let (start, ran) = self.run_once(*resolved, *args, HashedKeys::default(), moment);
        let is_queued = matches!(ran, Ran::Queued);
        let flow = self.record_completion(ran, start, resolved, args)?;
        if !is_queued {
            self.record_key_usage(resolved, args, db, begun, start);
        }
        Ok(flow)
    }

    /// Notes the keys of a command that has run since `begun`, and whose reply begins at `start`.
    #[cold]
    fn record_key_usage(&self, resolved: &Resolved, args: &Args<'_>, db: DbId, begun: Timer, start: usize) {
        let reply_bytes = self.out.len() - start + self.scratch.apart.bytes();
        let net_bytes = (args.iter().map(<[u8]>::len).sum::<usize>() + reply_bytes) as u64;
        record_keys(&self.server, resolved, args, db, Cost { run_ns: begun.until(self.command.timer), net_bytes });
    }

    /// Continues where [`Executor::try_run`] stopped: waits, and runs the command again, until it has finished.
    #[cold]
    async fn finish_after_waiting(
        &mut self,
        mut ran: Ran,
        start: &mut usize,
        resolved: &Resolved,
        args: &Args<'_>,
        moment: &mut Moment,
        transport: &mut dyn Transport,
    ) -> Result<Flow, End> {
        let (mut waits, mut held_since, mut pass) = (Waits::default(), None, None);
        let mut fetches = Fetches::default();
        loop {
            let begun_ns = env::monotonic_ns();
            let mut state = if let Ran::Retry(_, state) = &mut ran { state.take() } else { None };
            // One that locks a partition at a time may have changed some.
            let may_drop = matches!(ran, Ran::Retry(..))
                && self.session.flags_of(resolved.spec).is_held()
                && resolved.spec.scope != Scope::Each;
            let has_yielded = matches!(ran, Ran::Retry(Retry::Yielded, _));
            let again = match ran {
                Ran::Done { flow: Flow::Begun(begun), .. } => {
                    self.finish_slices(begun, start, moment, transport).await?
                }
                Ran::Retry(Retry::LockAll, _) => {
                    *moment = self.moment();
                    None
                }
                Ran::Retry(Retry::Yielded, _) if self.connection.admission.is_revoked(&self.server, &self.client) => {
                    if self.connection.admission.ends_with_kill && self.client.was_aborted() {
                        return Err(End::Killed);
                    }
                    drop(pass.take());
                    fetches.release();
                    if let Some(error) = self.wait_out_pause(resolved, args, moment, transport).await? {
                        let error = self.session.turn_away(resolved.spec, error);
                        return Ok(self.fail(&error));
                    }
                    None
                }
                Ran::Retry(Retry::Yielded, _) => {
                    self.request.lock_wait += LONG_WAIT_AFTER;
                    self.note_wait_of(self.request.lock_wait, transport).await;
                    *moment = self.moment();
                    None
                }
                Ran::Retry(Retry::Stage, _) => {
                    match Box::pin(self.stage(*resolved, args)).await {
                        Ok(files) => state.get_or_insert_default().staged = Some(Box::new(files)),
                        Err(error) => {
                            let error = self.session.turn_away(resolved.spec, error);
                            return Ok(self.fail(&error));
                        }
                    }
                    waits += Waits::of(Wait::Disk, env::monotonic_ns().saturating_sub(begun_ns));
                    *moment = self.moment();
                    None
                }
                Ran::Retry(Retry::Fetch(mut wanted), _) => {
                    if !fetches.plan(&mut wanted, resolved.spec, &self.scratch.memory).await {
                        let error = self.session.turn_away(resolved.spec, engine::room::NO_MEMORY);
                        return Ok(self.fail(&error));
                    }
                    let node = Arc::clone(&self.server.node);
                    if let Err(error) = node.fetch(wanted).await {
                        tracing::error!(%error, "cannot read a spilled value from disk");
                        self.server.statistics.failures.note(Failure::Unavailable, "a spilled value cannot be read");
                        let error = run::unfetched(&mut self.session, *resolved, &error);
                        return Ok(self.fail(&error));
                    }
                    waits += Waits::of(Wait::Disk, env::monotonic_ns().saturating_sub(begun_ns));
                    *moment = self.moment();
                    None
                }
                Ran::Retry(Retry::Repair, _) => {
                    let node = Arc::clone(&self.server.node);
                    // The command runs again in any case, so it also gets a repair that has just ended.
                    let is_repaired = Box::pin(node.await_repair(node.repaired_count())).await;
                    state.get_or_insert_default().is_unrepairable = !is_repaired;
                    waits += Waits::of(Wait::Disk, env::monotonic_ns().saturating_sub(begun_ns));
                    *moment = self.moment();
                    None
                }
                Ran::Retry(Retry::AwaitLocks(keys, mode), _) => {
                    let server = Arc::clone(&self.server);
                    drop(pass.take());
                    let acquired = self.unless_killed(transport, server.acquire_keys(keys, mode)).await;
                    match acquired.or_else(|end| self.refusal_after(end).map(Err))? {
                        Ok(ticket) => pass = Some(ticket),
                        Err(error) => {
                            let error = self.session.turn_away(resolved.spec, error);
                            return Ok(self.fail(&error));
                        }
                    }
                    waits += Waits::of(Wait::Lock, env::monotonic_ns().saturating_sub(begun_ns));
                    *moment = self.moment();
                    None
                }
                Ran::Retry(Retry::Strayed, _) => return Err(End::Strayed),
                Ran::Retry(Retry::NotLeader | Retry::OtherShard, _) => {
                    self.locate_leader();
                    if self.routes()
                        && let Some(flow) = Box::pin(self.dispatcher(transport).route(resolved, args, moment)).await?
                    {
                        return Ok(flow);
                    }
                    if let Some(error) = self.wait_for_split(*held_since.get_or_insert(begun_ns)).await? {
                        let error = self.session.turn_away(resolved.spec, error);
                        return Ok(self.fail(&error));
                    }
                    if !self.follows_leader() {
                        if let Some(error) = self.wait_for_leader(resolved, args, transport).await? {
                            return Ok(self.fail(&error));
                        }
                    } else if self.mode.calls_main() {
                        return Box::pin(self.dispatcher(transport).run_on_leader(resolved, args, moment, begun_ns))
                            .await;
                    }
                    waits += Waits::of(Wait::Network, env::monotonic_ns().saturating_sub(begun_ns));
                    *moment = self.moment();
                    None
                }
                Ran::Done { .. } | Ran::Queued => unreachable!("nothing waits for what has ended"),
            };
            if may_drop {
                self.note_wait(held_since.unwrap_or(begun_ns), transport).await;
                if self.connection.is_abandoned {
                    self.command.has_reached_level = true;
                    let error = self.session.turn_away(resolved.spec, self.abandonment_error());
                    return Ok(self.fail(&error));
                }
            }
            // The task may go on another thread, where the slow log looks for them.
            env::carry_waits(waits);
            if let Some(last) = again {
                ran = last;
            } else {
                fetches.release();
                if fetches.reads_in_place {
                    state.get_or_insert_default().reads_in_place = true;
                }
                self.scratch.resumed = state;
                *start = self.out.len();
                let mut rerun = || self.run_unless_abandoned(*resolved, *args, moment, may_drop, transport);
                ran = if has_yielded { run_aside(rerun) } else { rerun() };
            }
            let begun = self.command.timer;
            match self.record_completion(ran, *start, resolved, args) {
                Ok(flow) => {
                    if self.is_watched() {
                        self.record_key_usage(resolved, args, self.session.db, begun, *start);
                    }
                    return Ok(flow);
                }
                Err(unfinished) => ran = unfinished,
            }
        }
    }

    /// Replies with an error to a command that had begun.
    fn fail(&mut self, error: &engine::Error) -> Flow {
        self.server.statistics.failures.note_reply(error.reply().as_bytes());
        self.reply_error(error.reply());
        self.session.takes_slices = true;
        Flow::Done
    }

    /// Counts a finished command and passes its leftovers on. Returns `Err` if the command has not finished.
    #[inline]
    fn record_completion(&mut self, ran: Ran, start: usize, resolved: &Resolved, args: &Args<'_>) -> Result<Flow, Ran> {
        if self.session.transaction.is_some() || self.client.has_transaction() {
            self.client.set_transaction(self.session.transaction.as_deref());
        }
        let (flow, revealed, verdict) = match ran {
            Ran::Done { flow: Flow::Begun(_), .. } | Ran::Retry(..) => return Err(ran),
            Ran::Done { flow, revealed, wrote, verdict } => {
                self.command.has_written = wrote;
                if wrote && revealed < self.session.written {
                    self.request.written_first = self.request.written_first.max(self.session.written);
                }
                if self.is_resident() {
                    self.remember_run(LocalRun { resolved, args, flow: &flow, start, revealed, wrote });
                }
                (flow, revealed, verdict)
            }
            Ran::Queued => {
                self.client.end_command(env::monotonic_ns());
                return Ok(Flow::Done);
            }
        };
        self.session.revealed = self.session.revealed.max(revealed);
        let server = &self.server;
        if resolved.spec.scope == Scope::Queued && server.clients.monitors().is_watched() {
            self.show(*resolved, args);
        }
        let lookups = std::mem::take(&mut self.scratch.lookups);
        if self.origin != Origin::Maintenance {
            let (client, reply) = (&*self.client, &self.out[start..]);
            let waits = matches!(flow, Flow::Await(Await::Keys(_)));
            let apart_bytes = self.scratch.apart.bytes();
            let finished = Finished { resolved, args, client, reply, apart_bytes, verdict, waits };
            let ended = server.statistics.finish(self.command.timer, &finished);
            if waits {
                self.command.ran_ns = self.command.timer.until(ended);
            }
            self.command.timer = ended;
            server.statistics.count_lookups(lookups);
        }
        if !self.scratch.garbage.is_empty() {
            server.node.discard(std::mem::take(&mut self.scratch.garbage));
        }
        self.session.takes_slices = true;
        Ok(flow)
    }

    /// Writes the rest of a reply slice by slice. Other tasks run before each slice, and that time does not count as
    /// the command's. Returns `None` if the key changed: then the command must run again, and takes no slices until it
    /// has finished. It also runs again after a damaged page was repaired. A long reply from pages is sent meanwhile, and `start` is then 0.
    #[cold]
    async fn finish_slices(
        &mut self,
        mut begun: Box<Begun>,
        start: &mut usize,
        moment: &mut Moment,
        transport: &mut dyn Transport,
    ) -> Result<Option<Ran>, End> {
        let session = &self.session;
        let sends =
            session.takes_string_slices && session.reply_mode == ReplyMode::On && session.level == Level::Quorum;
        let mut held_bytes_max = HELD_REPLY_BYTES_MAX.min(self.server.clients.memory().bytes_max() / 4);
        loop {
            let stopped = self.server.statistics.timer();
            let held_bytes = self.out.len() + self.scratch.apart.bytes();
            if sends
                && held_bytes_max <= held_bytes
                && let Some(revealed) = begun.ask_to_send()
            {
                self.session.revealed = self.session.revealed.max(revealed);
                // A reply that has partly left cannot be replaced.
                self.request.redo.abandon();
                transport.send_part(self).await?;
                self.request.redo.abandon();
                if self.out.is_empty() {
                    begun.note_sent();
                    (*start, held_bytes_max) = (0, held_bytes_max.min(SENT_REPLY_BYTES));
                }
            }
            tokio::task::yield_now().await;
            if self.client.was_aborted() {
                return Err(End::Killed);
            }
            *moment = self.moment();
            self.command.timer = self.command.timer.without(stopped, self.server.statistics.timer());
            let repaired_count = self.server.node.repaired_count();
            match self.with_engine(|engine, _, out, scratch| begun.next_slice(engine, moment, out, scratch)) {
                Slice::More => self.check_output_limit()?,
                Slice::Last { revealed } => {
                    self.session.forget_caching();
                    let (flow, verdict) = (Flow::Done, Verdict::Answered);
                    return Ok(Some(Ran::Done { flow, revealed, wrote: false, verdict }));
                }
                Slice::Unreadable(error) => {
                    self.scratch.lookups = Lookups::default();
                    if Box::pin(Arc::clone(&self.server.node).await_repair(repaired_count)).await {
                        *moment = self.moment();
                        return Ok(None);
                    }
                    tracing::error!(%error, "cannot read a page from disk");
                    self.session.forget_caching();
                    self.reply_error(engine::Error::Unreadable.reply());
                    let (flow, revealed) = (Flow::Done, self.session.revealed);
                    return Ok(Some(Ran::Done { flow, revealed, wrote: false, verdict: Verdict::Refused }));
                }
                Slice::Broken(error) => {
                    tracing::error!(%error, "cannot read a page for a reply that is being sent; connection closed");
                    self.server.statistics.failures.note(Failure::Unavailable, "a spilled value cannot be read");
                    return Err(End::Io);
                }
                Slice::Changed => {
                    self.scratch.lookups = Lookups::default();
                    self.session.takes_slices = false;
                    return Ok(None);
                }
            }
        }
    }

    /// Serves clients that wait for keys which the last command made ready.
    #[cold]
    async fn serve_waiters(&mut self, moment: &Moment) {
        self.server.serve_waiters(moment, &mut self.scratch).await;
    }

    /// Runs a command until it finishes or must wait. Returns where its reply begins.
    #[inline(always)]
    fn run_once(
        &mut self,
        resolved: Resolved,
        args: Args<'_>,
        hashed: HashedKeys<'_>,
        moment: &Moment,
    ) -> (usize, Ran) {
        self.client.begin_command(resolved.number());
        self.request.is_settled = false;
        let start = self.out.len();
        let ran = self.with_engine(|engine, session, out, scratch| {
            run::run_hashed(engine, resolved, session, args, hashed, moment, out, scratch)
        });
        (start, ran)
    }

    #[inline]
    fn with_engine<R>(&mut self, work: impl FnOnce(Engine<'_>, &mut Session, &mut Vec<u8>, &mut Scratch) -> R) -> R {
        let server = &*self.server;
        let observer = NestedObserver {
            server,
            client: &self.client,
            timer: Cell::new(self.command.timer),
            admission: self.connection.admission,
        };
        work(server.engine(&observer), &mut self.session, &mut self.out, &mut self.scratch)
    }

    pub(super) fn check_output_limit(&self) -> Result<(), End> {
        if !self.is_over_output_limit() {
            return Ok(());
        }
        self.server.statistics.count(Counter::OutputLimitReached, 1);
        Err(End::OverLimit)
    }

    /// Whether replies that were not sent yet are more than client-output-buffer-limit allows.
    #[inline]
    fn is_over_output_limit(&self) -> bool {
        self.scratch.memory.is_over_output_limit(|| self.out.len() + self.scratch.apart.bytes())
    }

    /// Appends an error to the replies.
    pub(crate) fn reply_error(&mut self, message: &str) {
        self.command.changes.iter_mut().for_each(|pending| pending.note_error(message));
        Reply::new(&mut self.out, self.session.protocol).error(message);
    }
}

/// Whether an unknown command is the start of an HTTP request or one of its headers. An attacker can make a browser
/// send requests to this port, and none of their lines may run as commands (as Redis's `securityWarningCommand`).
fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}
