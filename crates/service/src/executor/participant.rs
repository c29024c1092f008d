//! Carries out one step of a transaction over several shards, at the leader of a shard.
//!
//! ```text
//! lock the keys ─► lock the partitions ─► check ─► participant ─► its rows and the work, in one batch ─► unlock ─► gate
//! ```
//! Deliberately not here: the protocol (`sharding::transactions`), and commands on copies (`scratch.rs`).
//!
//! # Invariants
//! - `Prepare` tries the commands out and undoes them, and `Run` undoes them if they fail. So a limit aborts the transaction before
//!   the decision.
//! - `Prepare` succeeds only if a majority has the disk space for `Apply`. If that is gone nevertheless, `Apply` waits for it.
//! - `Apply` checks nothing else. Its changes depend only on the locked keys and on the intent, which has the choices of the trial.
//! - The memory for the replies and the record of `Apply` stays promised from `Prepare` on. A later leader has no such promise, and
//!   leaves out a reply that does not fit.
//! - Only `Run` and `Read` get commands without keys. So no intent has a script.
//! - Shard 0 gets its commands with `Lock`, and runs them at `Run`. It locks no blob, because the other shards keep their keys
//!   locked until after that.
//! - Every answer that depends on keys passes the gate, also a refusal. Other shards commit work that is based on it.

use super::observe::NestedObserver;
use super::scratch::compute;
use super::staging::{KeptBodies, KeptWork};
use super::{Executor, Transport, root};
use crate::Server;
use crate::shards::transactions::{KeptReplies, SMALL_RECORD_BYTES};
use base::codec::put_varint;
use base::slot::slot_of;
use base::{DbId, PartitionId, Reader, TimeMs, Truncated};
use budget::Promise;
use engine::acl::Account;
use engine::exec;
use engine::footprint::{key_set_of, keys_of};
use engine::level::Level;
use engine::nested::Origin;
use engine::role::Role;
use engine::route::{Data, Dispatch};
use engine::run::{Resolved, resolve_internal};
use engine::runner::{self, Runner, Trial};
use engine::table;
use engine::transaction::Transaction;
use engine::{Error, Flags, Flow, Limit, refuse};
use env::Clock;
use futures_util::FutureExt;
use keyspace::index::hashed::KeyHash;
use keyspace::prefetch::{Depth, LookAhead};
use keyspace::shard::events::Notice;
use keyspace::shard::key_set::KeySet;
use keyspace::shard::locks::{Mode, Ticket};
use keyspace::tx::reserve::Claim;
use keyspace::{BeginError, CATALOG_PARTITION, Keyspace, STRING_BYTES_MAX, Share, Shortage, Spilled, Tx};
use placement::NodeId;
use routing::call::{Call, Outcome};
use routing::remote::{Fetch, serve_fetch};
use routing::step::{AS_WORKER, Changes, IF_WORKER, Receipt, Step, Work};
use sharding::transactions::{Kind, Status};
use std::sync::Arc;
use wire::args::Ranges;
use wire::reply::Protocol;

/// A row that is set only in order to write a batch.
const MARK_ROW: &[u8] = b"tx:mark";
/// Space in the journal is checked for work of this size, and for all while memory or disk is short.
const LARGE_WORK_BYTES: usize = 16 << 10;
/// Bytes of the records of a transaction, besides its work.
const FRAME_BYTES: usize = 1 << 10;
/// Bytes that MSET or DEL adds to a record for an argument, besides the argument.
const ARG_FRAME_BYTES: usize = 4;

const REPLY_TOO_LARGE: &str = "UNCERTAIN the transaction is committed, but the new leader of its shard has no memory for the reply to this command";

/// What `Prepare` has found out.
#[derive(Default)]
struct Prepared {
    intent: Vec<u8>,
    /// About the size of the record that will apply the intent.
    record_bytes: usize,
    reply_bytes: usize,
}

/// Why a step has changed nothing.
pub(super) enum Stop {
    /// This node does not lead, the shard does not have the slots, or the coordinator no longer waits.
    Elsewhere,
    /// A watched key has changed.
    Changed,
    Error(Error),
    /// These values must be read first.
    Spilled(Vec<Spilled>),
    /// A read must wait for these keys.
    Locked(KeySet),
    /// It needs all partitions, for the queues that get the events of a bucket.
    LockAll,
    /// A script without keys has used one.
    Strayed,
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Error(error)
    }
}

impl From<Truncated> for Stop {
    fn from(_: Truncated) -> Stop {
        Stop::Error(Error::text("ERR a step of a transaction is malformed"))
    }
}

/// A step with its decoded work.
struct Task<'t> {
    step: &'t Step,
    work: Work<'t>,
    commands: &'t Transaction,
    /// The work of shard 0.
    kept: Option<&'t Arc<KeptWork>>,
    changes: Changes<'t>,
    fetch: Fetch<'t>,
    watched: Option<&'t Transaction>,
    /// Whether the coordinator waits for the replies.
    is_awaited: bool,
    /// Whether it adds up the sizes of the replies before it decides.
    counts_replies: bool,
}

/// What a step has got so far.
struct Progress<'p> {
    /// The lock, before the participant has taken it and after it has released it.
    ticket: Option<Ticket>,
    is_fetched: bool,
    locks_all: bool,
    /// The node that has sent the step, unless it is this one.
    sender: Option<NodeId>,
    /// Where each reply ends.
    ends: &'p mut Vec<usize>,
}

fn parse(commands: &[u8]) -> Result<Transaction, Stop> {
    let (mut reader, mut ranges, mut parsed) = (Reader::new(commands), Ranges::new(), Transaction::empty());
    while !reader.is_empty() {
        let command = Call::read_command(&mut reader, &mut ranges)?;
        let args = ranges.args(command);
        let resolved = resolve_internal(table(), &args)?;
        parsed.queue(resolved, &args, resolved.spec.flags);
    }
    Ok(parsed)
}

/// Refuses commands that the user may not run, or for which there is no memory.
pub(super) fn check_commands(call: &engine::Call<'_>, queued: &Transaction) -> Result<(), Error> {
    if let Some((resolved, _)) = queued.commands().find(|(one, args)| !engine::acl::may_run(call.session, *one, args)) {
        let name = resolved.full_name();
        return Err(refuse!(
            "NOPERM ACLs rules changed, and this user may no longer run '{name}' with these arguments"
        ));
    }
    call.refuse_growth.filter(|_| queued.flags().has(Flags::DENYOOM)).map_or(Ok(()), |shortage| Err(shortage.into()))
}

/// Refuses the writes of a Redis primary until this node knows its role, and has room for them.
async fn admit_replicated(server: &Server, may_grow: bool) -> Result<(), Error> {
    let node = &server.node;
    if !node.keyspace.keeps_expired() || server.process.role.get() == Role::Primary {
        return Err(Error::text("TRYAGAIN this shard does not know yet that the cluster follows a primary"));
    }
    if may_grow {
        // A load can outrun the periodic check.
        let node = Arc::clone(node);
        drop(net::tasks::spawn_blocking(move || node.spill_excess()).await); // It is canceled only when the server stops.
    }
    if node.throttles_loads() && node.has_stopped_spilling() {
        node.restart_spill_sweep();
    }
    let shortage = node.refuse_growth().or(node.throttles_loads().then_some(Shortage::MaxMemory));
    shortage.filter(|_| may_grow).map_or(Ok(()), |shortage| Err(shortage.into()))
}

impl Executor {
    /// Carries out a step, and appends the replies to its commands and then its receipt.
    pub(super) async fn serve_step(
        &mut self,
        (step, commands): (&Step, &[u8]),
        sender: Option<NodeId>,
        ends: &mut Vec<usize>,
        transport: &mut dyn Transport,
    ) -> Outcome {
        let (server, watched) = (Arc::clone(&self.server), self.session.transaction.take());
        server.node.clock.raise(step.time);
        sender.inspect(|node| server.shards().contacts.note(*node));
        let mut progress = Progress { ticket: None, is_fetched: false, locks_all: false, sender, ends };
        let taken = self.take_step(step, commands, watched.as_deref(), &mut progress, transport).await;
        self.session.transaction = watched;
        // Blocked commands could not run while their keys were locked, so they go before the next transaction.
        self.scratch.ready.extend(progress.ticket.iter().flat_map(Ticket::downgrade));
        if !self.scratch.ready.is_empty() {
            server.serve_waiters(&server.node.moment(), &mut self.scratch).await;
        }
        drop(progress.ticket);
        if !self.scratch.garbage.is_empty() {
            server.node.discard(std::mem::take(&mut self.scratch.garbage));
        }
        if self.scratch.grown_bytes != 0 {
            server.node.note_growth(std::mem::take(&mut self.scratch.grown_bytes));
        }
        match taken {
            Ok(mut receipt) => {
                if self.confirm_step(step.request.kind, &mut receipt).await.is_none() {
                    return Outcome::Unknown;
                }
                let is_prepared = step.request.kind == Kind::Prepare && receipt.statuses == [Status::Done];
                if is_prepared && !server.has_space_to_decide(step.request.id()).await {
                    // The coordinator aborts, which deletes the intent.
                    self.reply_error(Shortage::Space.reply());
                } else {
                    receipt.time = server.node.clock.wall_ms();
                    receipt.put(&mut self.out);
                }
            }
            Err(stop) => match self.confirm_stop(stop).await {
                Stop::Error(error) => self.reply_error(error.reply()),
                Stop::Changed => return Outcome::WatchLost,
                stop @ (Stop::Elsewhere | Stop::Spilled(_) | Stop::Locked(_) | Stop::LockAll | Stop::Strayed) => {
                    ends.clear();
                    return if matches!(stop, Stop::Strayed) { Outcome::Strayed } else { Outcome::Refused };
                }
            },
        }
        self.request.is_settled = true;
        ends.push(self.out.len());
        Outcome::Ran
    }

    /// Waits until the result may be revealed.
    async fn confirm_step(&mut self, kind: Kind, receipt: &mut Receipt) -> Option<()> {
        assert!(!self.request.is_settled, "no step skips the gate");
        match kind {
            Kind::Ask | Kind::Abort => self.server.node.cluster.as_ref()?.confirm_leadership().await.ok()?,
            Kind::Run | Kind::Apply | Kind::Read if matches!(self.session.level, Level::All | Level::Strong) => {
                let start = self.out.len();
                self.reach_level(start, self.session.revealed, &mut super::waits::NoSocket).await.ok()?;
                receipt.payload = self.out.split_off(start);
            }
            _ => {}
        }
        self.wait_committed().await.ok()
    }

    /// Waits until a refusal may be revealed. If this node stops leading first, the next leader decides again.
    async fn confirm_stop(&mut self, stop: Stop) -> Stop {
        let reveals = matches!(stop, Stop::Error(_) | Stop::Changed);
        if reveals && self.wait_committed().await.is_err() { Stop::Elsewhere } else { stop }
    }

    async fn take_step(
        &mut self,
        step: &Step,
        commands: &[u8],
        watched: Option<&Transaction>,
        progress: &mut Progress<'_>,
        transport: &mut dyn Transport,
    ) -> Result<Receipt, Stop> {
        let (server, request, is_awaited) = (Arc::clone(&self.server), &step.request, self.session.id != 0);
        if server.must_forward() || server.share() == Share::NONE {
            return Err(Stop::Elsewhere);
        }
        // A standby reads its intents and records only when it is promoted. A shard that is promoted earlier must wait for that.
        if request.kind == Kind::Ask && server.node.keyspace.is_standby() {
            return Err(Stop::Elsewhere);
        }
        let is_main = server.shard() == 0;
        if is_main && request.kind != Kind::Lock && !(commands.is_empty() && request.keys.is_empty()) {
            return Err(Truncated.into());
        }
        if request.kind == Kind::Apply && !server.has_space_to_apply(request.id()).await {
            return Err(Stop::Elsewhere);
        }
        let intent =
            (request.kind == Kind::Apply).then(|| server.transactions.participant.lock().work_of(request.id()));
        let mut work = match (intent.as_ref().and_then(Option::as_ref), request.kind) {
            (Some(intent), _) => self.resume(Work::decode(intent)?)?,
            (None, Kind::Prepare | Kind::Run) => Work { commands, changes: &step.payload, ..Work::default() },
            (None, _) => Work { commands, ..Work::default() },
        };
        let (mut commands, changes) = (parse(work.commands)?, Changes::decode(work.changes, self.session.db)?);
        if self.may_have_to_wait() && intent.is_none() {
            let first = commands.commands().max_by_key(|(resolved, _)| resolved.spec.flags.is_held());
            if let Some((resolved, args)) = first {
                let admitted = self.wait_for_admission(&resolved, &args, &mut self.moment(), transport).await;
                admitted.map_err(|_| Stop::Elsewhere)?.map_or(Ok(()), Err)?;
            }
        }
        if self.session.is_primary && request.kind == Kind::Prepare {
            admit_replicated(&server, commands.flags().has(Flags::DENYOOM) || !changes.effects.is_empty()).await?;
        }
        if request.kind == Kind::Compute {
            return compute(self, &commands, &step.payload, progress.ends);
        }
        let kept = match request.kind {
            Kind::Lock if is_main => {
                work.commands = &[];
                Some(self.keep_work(std::mem::replace(&mut commands, Transaction::empty())).await?)
            }
            Kind::Run if is_main => server.transactions.participant.lock().attached::<KeptWork>(request.id()),
            _ => None,
        };
        let kept = kept.as_ref();
        let commands = kept.filter(|_| request.kind == Kind::Run).map_or(&commands, |kept| &kept.commands);
        if obeys_pause(request.kind, commands, &work) {
            // The changes of a script or of RENAME arrive without a command.
            self.wait_for_unpause(true, transport).await.map_err(|_| Stop::Elsewhere)?;
        }
        if !request.keys.is_empty() && request.waits {
            progress.ticket =
                Some(self.await_keys(request.keys.clone(), Mode::Lock, progress.sender, transport).await?);
        } else if !request.keys.is_empty() && !request.extends {
            progress.ticket = server.node.keyspace.key_locks.acquire(request.keys.clone(), Mode::Lock).now_or_never();
            if progress.ticket.is_none() {
                return Ok(Receipt::new(Status::Pending));
            }
        }
        let fetch =
            Fetch::decode(if request.kind == Kind::Lock { &step.payload } else { &[] }, self.session.may_stray)?;
        let counts_replies = self.scratch.memory.receiver_bytes_max.is_some();
        let task = Task { step, work, commands, kept, changes, fetch, watched, is_awaited, counts_replies };
        let mut pass = None;
        loop {
            match self.run_task(&task, progress) {
                Err(Stop::Spilled(wanted)) => match server.node.fetch(wanted).await {
                    Err(error) if request.kind != Kind::Apply => {
                        return Err(
                            refuse!(Damage: "ERR a value could not be read back from the journal: {error}").into()
                        );
                    }
                    _ => {}
                },
                Err(Stop::Locked(keys)) => {
                    drop(pass.take());
                    pass = Some(self.await_keys(keys, Mode::Shared, progress.sender, transport).await?);
                }
                Err(Stop::LockAll) => progress.locks_all = true,
                done => return done,
            }
        }
    }

    /// Waits for a lock or a pass, but only while the sender waits for the answer. Otherwise each step that a dead node has left in
    /// the queue would keep the keys for a whole lease.
    async fn await_keys(
        &mut self,
        keys: KeySet,
        mode: Mode,
        sender: Option<NodeId>,
        transport: &mut dyn Transport,
    ) -> Result<Ticket, Stop> {
        let server = Arc::clone(&self.server);
        let acquired = async {
            tokio::select! {
                biased;
                ticket = server.acquire_keys(keys, mode) => Ok(ticket?),
                () = server.shards().contacts.await_silence(sender) => Err(Stop::Elsewhere),
            }
        };
        self.unless_killed(transport, acquired).await.map_err(|_| Stop::Elsewhere)?
    }

    /// Restores the session that prepared an intent.
    fn resume<'w>(&mut self, work: Work<'w>) -> Result<Work<'w>, Truncated> {
        let (session, [is_resp3, no_touch, imports]) = (&mut self.session, work.flags);
        (session.id, session.db, session.no_touch, session.imports) = (work.client, work.db, no_touch, imports);
        session.is_primary = work.is_primary;
        session.protocol = if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        session.user = match work.rules {
            [] => Arc::clone(root()),
            rules => Account::with_rules(work.user, rules, table()).ok_or(Truncated)?,
        };
        Ok(work)
    }

    /// The part of a step that runs under the locks of the partitions.
    fn run_task(&mut self, task: &Task<'_>, progress: &mut Progress<'_>) -> Result<Receipt, Stop> {
        let (moment, kind, server) = (self.moment(), task.step.request.kind, &*self.server);
        let observer = NestedObserver::new(server, &self.client);
        let engine = server.engine(if kind == Kind::Lock || self.session.is_primary { &() } else { &observer });
        let ids = if progress.locks_all { server.node.keyspace.ids().collect() } else { task.partitions(server) };
        if matches!(kind, Kind::Apply | Kind::Run | Kind::Read) {
            task.prefetch(&server.node.keyspace, self.session.db);
        }
        let no_args = Ranges::new();
        let work = runner::Work {
            mode: if kind == Kind::Apply { runner::Mode::Prepared } else { runner::Mode::Client },
            partitions: &ids,
            flags: Flags::RUNS_OTHERS | if task.writes() { Flags::WRITE } else { Flags::NONE },
            args: no_args.args(&[]),
            has_steps: true,
        };
        let mut runner = match Runner::begin(engine, &mut self.session, work, &moment, &mut self.out, &mut self.scratch)
        {
            Ok(runner) if server.node.leader_epoch() == self.request.epoch => runner,
            Err(BeginError::Busy) => return Err(server.scripts().busy_error().map_or(Stop::Elsewhere, Stop::Error)),
            Ok(_) | Err(BeginError::NotLeader) => return Err(Stop::Elsewhere),
        };
        // Under the locks, as for any write. The next attempt waits for the end of the pause, without a lock.
        if obeys_pause(kind, task.commands, &task.work) && server.clients.is_paused(true) {
            return Err(Stop::Elsewhere);
        }
        let call = &mut runner.call;
        // No command that has used these keys has seen a later time.
        call.tx.set_time(server.node.clock.wall_ms());
        call.tx.set_origin(call.session.id);
        call.span_slots();
        if !std::mem::replace(&mut progress.is_fetched, true) && kind != Kind::Validate {
            exec::fetch_ahead(task.commands, call.session.db, &mut call.tx);
            if 0 < call.tx.missing_count() {
                return Err(Stop::Spilled(call.tx.take_spilled()));
            }
        }
        if let Some(kept) = task.kept {
            call.state().staged = Some(Box::new(KeptBodies(Arc::clone(kept))));
            if call.lacks_staged(task.commands) {
                return Err(Stop::Elsewhere);
            }
            if !exec::lock_all_further_keys(task.commands, &mut call.tx) {
                return Err(Stop::LockAll);
            }
        }
        let receipt = match kind {
            Kind::Read | Kind::Validate => task.read(server, &mut runner, progress.ends),
            _ => task.take_part(server, &mut runner, progress),
        };
        let receipt = if runner.call.has_strayed() { Err(Stop::Strayed) } else { receipt };
        if receipt.as_ref().is_ok_and(|receipt| receipt.statuses == [Status::Done]) {
            if let Some(receipts) = &mut runner.call.session.receipts {
                progress.ends.iter().for_each(|end| receipts.add_reply(*end));
            }
            runner.call.leave_receipt(&Flow::Done);
        }
        let committed = runner.finish(false);
        if matches!(kind, Kind::Apply | Kind::Abort) {
            let participant = server.transactions.participant.lock();
            server.node.journal.set_promised_bytes(participant.promised_bytes());
        }
        drop(runner);
        if task.uses_keys() {
            self.session.revealed = self.session.revealed.max(committed.revealed);
        }
        if kind != Kind::Lock {
            server.statistics.count_lookups(committed.lookups);
        }
        receipt
    }
}

/// Whether CLIENT PAUSE WRITE holds back a step. `Apply` goes on, because its transaction is decided.
fn obeys_pause(kind: Kind, commands: &Transaction, work: &Work<'_>) -> bool {
    matches!(kind, Kind::Prepare | Kind::Run) && (commands.flags().is_held() || !work.changes.is_empty())
}

fn ensure_served(tx: &Tx<'_>, keys: &KeySet) -> Result<(), Stop> {
    let share = tx.keyspace().share();
    let mut ends = keys.slots().take(1).chain(keys.slots().next_back());
    if share.is_main || ends.all(|slot| share.has_db(tx.db()) && share.has_slot(slot)) {
        Ok(())
    } else {
        Err(Stop::Elsewhere)
    }
}

impl<'t> Task<'t> {
    /// False for a `Lock` without work. It reveals nothing, so it need not wait for the commits of other clients.
    fn uses_keys(&self) -> bool {
        self.step.request.kind != Kind::Lock || !self.work.commands.is_empty() || self.fetch.keys().next().is_some()
    }

    fn writes(&self) -> bool {
        self.commands.flags().is_held() || !self.work.changes.is_empty()
    }

    /// Lets the cache misses of its keys overlap. No partition may be locked yet.
    fn prefetch(&self, keyspace: &Keyspace, db: DbId) {
        let mut ahead = LookAhead::default();
        for (resolved, args) in self.commands.commands() {
            resolved.spec.keys.each_name(&args, |key| ahead.note(keyspace, KeyHash::of(key), Depth::Entry));
        }
        ahead.fetch(keyspace, db);
    }

    /// The partitions to lock, ascending.
    fn partitions(&self, server: &Server) -> Vec<PartitionId> {
        let (keyspace, request) = (&server.node.keyspace, &self.step.request);
        let mut ids = exec::locks(keyspace, self.commands).to_vec();
        if matches!(request.kind, Kind::Read | Kind::Validate) {
            return ids;
        }
        let keys = self.changes.effects.iter().map(|(key, _)| *key).chain(self.fetch.keys());
        let slots = keys.map(slot_of).chain(request.keys.slots());
        ids.extend(slots.map(|slot| keyspace.partition_of_slot(slot)).chain([CATALOG_PARTITION]));
        ids.extend(self.watched.into_iter().flat_map(|watched| exec::locks(keyspace, watched)));
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// Returns a number that changes whenever one of the keys does. A `Read` also runs the commands.
    fn read(&'t self, server: &Server, runner: &mut Runner<'t>, ends: &mut Vec<usize>) -> Result<Receipt, Stop> {
        let call = &mut runner.call;
        let (locks, commands) = (&server.node.keyspace.key_locks, self.commands.commands().collect::<Vec<_>>());
        let keys = key_set_of(&commands);
        ensure_served(&call.tx, &keys)?;
        if locks.is_used() && locks.has_any(&keys) {
            return Err(Stop::Locked(keys));
        }
        // Keys expire and are evicted without a write. A write counts for more than all of that together.
        let (mut absent_count, mut key_count) = (0, 0);
        for (resolved, args) in &commands {
            resolved.spec.keys.each_name(args, |key| {
                absent_count += u64::from(call.tx.peek(key).is_none());
                key_count += 1;
            });
        }
        let write_count = keys.slots().fold(0_u32, |sum, slot| sum.wrapping_add(locks.write_count(slot)));
        let number = u64::from(write_count).wrapping_mul(key_count + 1).wrapping_add(absent_count);
        if self.step.request.kind == Kind::Read {
            check_commands(call, self.commands)?;
            runner.run_all(self.commands, false, Some(ends)).inspect_err(|_| ends.clear())?;
        }
        Ok(Receipt { number: number ^ server.node.journal.term().reverse_bits(), ..Receipt::new(Status::Done) })
    }

    fn take_part(
        &'t self,
        server: &Server,
        runner: &mut Runner<'t>,
        progress: &mut Progress<'_>,
    ) -> Result<Receipt, Stop> {
        let (request, now, start) = (&self.step.request, runner.call.tx.now(), runner.call.reply.mark());
        ensure_served(&runner.call.tx, &request.keys)?;
        if request.extends
            && let Err(status) = server.transactions.participant.lock().extend(request, now)
        {
            return Ok(Receipt::new(status));
        }
        let mut prepared = Prepared::default();
        if matches!(request.kind, Kind::Prepare | Kind::Run) {
            let locked_at = server.transactions.participant.lock().lock_of(request.id()).map(|(_, time)| time);
            let time = self.time_of_work(locked_at.filter(|_| self.kept.is_none()).unwrap_or(now));
            runner.call.tx.set_time(time);
            self.check(&mut runner.call)?;
            if matches!(self.step.number, AS_WORKER | IF_WORKER) {
                runner.call.judge_as_worker();
            }
            if request.kind == Kind::Prepare {
                prepared = self.prepare(server, runner)?;
            }
            runner.call.tx.set_time(now);
            if request.kind == Kind::Run && (locked_at.is_some() || progress.ticket.is_some()) {
                let is_of_link = runner.call.session.is_primary && server.shard() == 0;
                if is_of_link && (progress.sender.is_some() || !server.operations().has_announced_write(server)) {
                    return Err(Error::text("TRYAGAIN this link to the primary has ended").into());
                }
                let is_overtaken = locked_at.is_some_and(|locked_at| time < locked_at);
                self.go_back(&mut runner.call, time, !request.shards.is_empty() || is_overtaken);
                self.run_or_abort(runner, progress.ends)?;
                if is_of_link {
                    server.operations().store_position(server, &mut runner.call.tx);
                }
            }
        }
        if request.kind == Kind::Apply {
            runner.decide();
        }
        let (call, mut participant) = (&mut runner.call, server.transactions.participant.lock());
        if let Some(ticket) = progress.ticket.take() {
            participant.hold(request, ticket, now, progress.sender);
            self.kept.into_iter().for_each(|kept| participant.attach(request.id(), Arc::<KeptWork>::clone(kept)));
        }
        // It lasts until the work is done, although the participant releases the lock before.
        let promise = participant.attached::<Promise>(request.id());
        if request.kind == Kind::Apply && promise.is_none() {
            call.reply.allow_loss();
        }
        let step = participant.handle(request, &prepared.intent, self.first_key());
        if request.kind == Kind::Prepare && step.statuses == [Status::Done] {
            let bytes = prepared.reply_bytes * call.reply.copy_count() + prepared.record_bytes;
            if budget::UNMEASURED_BYTES_MAX < bytes {
                participant.attach(request.id(), Arc::new(Promise::keep(bytes)));
            }
            participant.promise(request.id(), prepared.record_bytes);
            server.node.journal.set_promised_bytes(participant.promised_bytes());
        }
        drop(participant);
        progress.ticket = step.released;
        assert!(step.runs_at.is_some() || !call.tx.has_changes(), "only work that has its lock has run");
        let runs_at = step.runs_at.filter(|_| request.kind != Kind::Run).map(|time| self.time_of_work(time));
        if let Some(time) = runs_at {
            self.go_back(call, time, !step.rows.is_empty());
        }
        for (name, value) in &step.rows {
            call.tx.set_catalog_row(name, value.as_deref());
        }
        let mut receipt =
            Receipt { statuses: step.statuses, number: call.has_taken().into(), ..Receipt::new(Status::Done) };
        if request.kind == Kind::Prepare && self.counts_replies {
            put_varint(&mut receipt.payload, prepared.reply_bytes as u64);
        }
        if runs_at.is_some() {
            self.run(server, call, progress.ends)?;
            if !self.set_fetch_time(call) {
                return Ok(Receipt::new(Status::Pending));
            }
            // The run that has made the commands of a fetch has checked its permissions, and may have replaced commands.
            let user = std::mem::replace(&mut call.session.user, Arc::clone(root()));
            let fetched = serve_fetch(call, &self.fetch, self.step.number);
            call.session.user = user;
            (receipt.number, receipt.payload) = fetched?;
        }
        if let Some(ticket) = progress.ticket.as_ref().filter(|_| call.tx.has_changes()) {
            ticket.keys().slots().for_each(|slot| server.node.keyspace.key_locks.note_write(slot));
        }
        if request.kind == Kind::Apply {
            let mut kept = server.transactions.kept_replies.lock();
            if !self.is_awaited && step.runs_at.is_some() {
                let (replies, ends) = (call.reply.since(start).to_vec(), progress.ends.clone());
                kept.insert(request.id(), KeptReplies { time: now, replies, ends });
            } else if let Some(KeptReplies { replies, ends, .. }) = kept.get(&request.id()) {
                call.reply.raw(replies);
                progress.ends.clone_from(ends);
            }
        }
        Ok(receipt)
    }

    /// Changes are applied at the time at which they were made. A script may have locked their keys after that.
    fn time_of_work(&self, locked_at: TimeMs) -> TimeMs {
        if self.changes.time == TimeMs(0) { locked_at } else { self.changes.time }
    }

    /// Lets a fetch see the time of its script instead of that of the last lock. Returns false if a key or a field has expired
    /// between the two, because another client may then have found it absent.
    fn set_fetch_time(&self, call: &mut engine::Call<'_>) -> bool {
        let (Some(time), locked_at) = (self.fetch.time, call.tx.now()) else { return true };
        call.tx.set_time(time);
        if call.session.is_primary {
            call.tx.see_expired();
            return true;
        }
        call.tx.read_in_place();
        locked_at <= time || !self.fetch.keys().any(|key| call.tx.expires_by(key, locked_at))
    }

    /// Lets the work see an earlier time, which is also that of its batch.
    fn go_back(&self, call: &mut engine::Call<'_>, time: TimeMs, is_recorded: bool) {
        let imports = call.session.imports && call.tx.keeps_expired() && self.work.changes.is_empty();
        let sees_expired = imports || call.session.is_primary;
        // A restore ends before the first batch that is too late. This one keeps the work behind the steps that led to it.
        if is_recorded && (time < self.step.time || sees_expired) && !call.tx.keyspace().is_standby() {
            call.tx.set_catalog_row(MARK_ROW, Some(b"0"));
            call.tx.commit_in_place(&mut Vec::new());
        }
        call.tx.set_time(time);
        if sees_expired {
            call.tx.see_expired();
        }
    }

    /// Checks everything that could keep the work from being done.
    fn check(&self, call: &mut engine::Call<'_>) -> Result<(), Stop> {
        // Once the work is prepared, the role of the site no longer matters. A standby cannot even store an intent or a decision.
        let request = &self.step.request;
        let is_recorded = request.kind == Kind::Prepare || !request.shards.is_empty() || self.kept.is_some();
        let is_refused = self.commands.flags().has(Flags::WRITE)
            || !self.changes.effects.is_empty()
            || is_recorded && call.tx.keyspace().is_standby();
        if let Some(refusal) = call.host.site_role().refusal().filter(|_| is_refused) {
            return Err(Error::at(Limit::Site, refusal).into());
        }
        check_commands(call, self.commands)?;
        if self.watched.is_some_and(|watched| exec::has_changed(watched, &mut call.tx)) {
            return Err(Stop::Changed);
        }
        self.check_room(call, 0)
    }

    /// Checks the size of the work with its choices.
    fn check_room(&self, call: &engine::Call<'_>, choices_bytes: usize) -> Result<(), Stop> {
        let bytes = self.work.commands.len() + self.work.changes.len() + choices_bytes;
        if STRING_BYTES_MAX < bytes {
            return Err(
                refuse!(Size: "ERR a transaction over several slots may write {STRING_BYTES_MAX} bytes at most").into(),
            );
        }
        // Shard 0 writes a record even if its commands only read.
        if (self.writes() || self.kept.is_some()) && (LARGE_WORK_BYTES < bytes || call.refuse_growth.is_some()) {
            let refusal = call.tx.refuse_changes(Claim::Batch, bytes + FRAME_BYTES);
            return refusal.map_or(Ok(()), |shortage| Err(Error::from(shortage).into()));
        }
        Ok(())
    }

    /// False for the parts of MSET and DEL, which only a quota can refuse once [`Task::check`] has passed. Also false for a Redis
    /// primary's changes of functions, which cannot be undone.
    fn may_abort(&self) -> bool {
        let is_plain = |Resolved { spec, .. }| {
            spec.flags.has(Flags::BLIND)
                && spec.flags.has(Flags::WRITE)
                && matches!(spec.route.dispatch, Dispatch::Divided { .. })
        };
        let mut undoable =
            self.commands.commands().filter(|(resolved, _)| resolved.spec.route.data != Data::Everywhere);
        undoable.any(|(resolved, _)| engine::quotas::has_database_quotas() || !is_plain(resolved))
    }

    /// Tries the commands out.
    fn prepare(&'t self, server: &Server, runner: &mut Runner<'t>) -> Result<Prepared, Stop> {
        let Trial { choices, changed_bytes, reply_bytes } = if self.may_abort() {
            runner.call.follow_session();
            let trial = runner.try_out(self.commands)?;
            self.check_room(&runner.call, trial.choices.len())?;
            trial
        } else {
            let arg_count: usize = self.commands.commands().map(|(_, args)| args.count()).sum();
            Trial { changed_bytes: self.work.commands.len() + arg_count * ARG_FRAME_BYTES, ..Trial::default() }
        };
        let record_bytes = changed_bytes + self.work.changes.len() + FRAME_BYTES;
        let intent = self.intent(&runner.call, &choices, record_bytes);
        let refusal = |_| Claim::Batch.refusal(&server.node.journal, intent.len() + record_bytes);
        match runner.call.refuse_growth.and_then(refusal) {
            Some(shortage) => Err(Error::from(shortage).into()),
            None => Ok(Prepared { intent, record_bytes, reply_bytes }),
        }
    }

    fn intent(&self, call: &engine::Call<'_>, choices: &[u8], record_bytes: usize) -> Vec<u8> {
        let (session, mut atomic) = (&*call.session, Vec::new());
        // ATOMIC comes last and matters only to the trial. The next leader may be of a release that lacks it.
        if self.commands.is_atomic() {
            Call::put_command(&mut atomic, "atomic", [].into_iter());
        }
        Work {
            commands: self.work.commands.strip_suffix(&atomic[..]).unwrap_or(self.work.commands),
            db: session.db,
            flags: [session.protocol == Protocol::Resp3, session.no_touch, session.imports],
            is_primary: session.is_primary,
            client: session.id,
            user: session.user.name(),
            rules: &session.user.encode_rules(),
            choices,
            record_bytes: u32::try_from(record_bytes).ok().filter(|bytes| SMALL_RECORD_BYTES < *bytes),
            ..self.work
        }
        .encode()
    }

    fn first_key(&self) -> &[u8] {
        let named = self.commands.commands().find_map(|(resolved, args)| keys_of(&resolved, &args).first().copied());
        named.or(self.changes.effects.first().map(|(key, _)| *key)).unwrap_or_default()
    }

    /// Does the work of a `Run`, which nothing has decided yet. So it needs no trial.
    fn run_or_abort(&'t self, runner: &mut Runner<'t>, ends: &mut Vec<usize>) -> Result<(), Error> {
        let (start, must_take) = (runner.call.reply.mark(), self.step.number == IF_WORKER);
        if self.may_abort() || must_take {
            runner.call.begin_undo(self.commands.is_atomic());
        }
        self.apply_changes(&mut runner.call).inspect_err(|_| runner.call.abort())?;
        runner.run_all(self.commands, false, Some(ends)).inspect_err(|_| ends.clear())?;
        if must_take && !runner.call.has_taken() {
            runner.call.abort();
            runner.call.reply.rewind(start);
            ends.clear();
            return Err(refuse!(Quota: "QUOTA the transaction takes no element"));
        }
        runner.call.end_undo();
        Ok(())
    }

    /// Does the work of a `Lock` or an `Apply`, which is never undone.
    fn run(&'t self, server: &Server, call: &mut engine::Call<'t>, ends: &mut Vec<usize>) -> Result<(), Error> {
        self.apply_changes(call)?;
        call.repeat_choices(self.work.choices);
        let start = call.reply.mark();
        for (resolved, args) in self.commands.commands() {
            let reply_start = call.reply.mark();
            let is_damaged = call.step(resolved, args, Origin::Queue).limit == Some(Limit::Damage);
            if is_damaged && self.step.request.kind == Kind::Apply && resolved.spec.flags.has(Flags::WRITE) {
                // The intent stays, so a member with intact pages applies all of it.
                let source = "a decided transaction needs a page that cannot be read".into();
                let stopped = server.node.journal.stop(journal::Error::Visitor { at: journal::Position::ZERO, source });
                panic!("a decided transaction cannot be applied: {stopped}");
            }
            if call.reply.take_loss() {
                call.reply.rewind(reply_start);
                call.reply.error(REPLY_TOO_LARGE);
            }
            ends.push(call.reply.since(start).len());
        }
        Ok(())
    }

    fn apply_changes(&self, call: &mut engine::Call<'_>) -> Result<(), Error> {
        assert!(call.tx.keyspace().key_locks.is_used(), "work runs while its keys are locked");
        if !self.changes.effects.is_empty() && !call.tx.has_changes() {
            call.tx.set_catalog_row(MARK_ROW, Some(b"0"));
        }
        for (key, effect) in &self.changes.effects {
            call.tx.apply_copied(key, effect)?;
        }
        for notice in &self.changes.notices {
            match notice {
                Notice::Event(event) => call.tx.notify(event.event, event.name, &event.key),
                Notice::Unsubscribed { .. } => {}
                Notice::Message(message) => {
                    call.tx.publish(message.clone());
                    call.session.has_unsent_messages = true;
                }
            }
        }
        Ok(())
    }
}
