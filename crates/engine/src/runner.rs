//! The one way to run commands: alone, from MULTI, in a script, for another shard or from a primary (ADR 0064).
//!
//! ```text
//! begin: make room, lock ─► step: check, handler ─► … ─► check disk and quotas ─► finish: account, commit
//!                               └─► a limit ───────────────────┴─► roll back ─┘
//! ```
//! Only this file constructs a [`Call`]. The files of its folder add the steps and the checks as methods of `Call`:
//!
//! | file | what it does |
//! |---|---|
//! | `locking.rs`, `further_keys.rs` | which partitions to lock; keys that are known only under the locks |
//! | `late_locks.rs` | the partitions that a script locks while it runs |
//! | `admission.rs`, `script_slots.rs` | whether this shard may run a command, or a command of a script |
//! | `across.rs` | commands whose keys are in several slots |
//! | `nested.rs` | runs one command inside another one's transaction |
//! | `abort.rs`, `catching.rs` | undoes a transaction or a script; which limits a script may catch |
//! | `loadable.rs`, `repair.rs`, `staging.rs` | commands that need cold keys, a repair, or files for large bodies |
//! | `room.rs`, `undo_memory.rs` | the memory for a command's work and for its undo log |
//! | `record_size.rs`, `reserve.rs` | the size of a record; which writes a full disk still takes |
//! | `quotas/` | the quotas of databases |
//! | `role_check.rs`, `declared.rs` | what a replica of Redis refuses; protects the queues that AMQP has declared |
//! | `bucket_events.rs` | sends the events of buckets at the commit |

pub mod abort;
pub mod across;
mod admission;
pub mod bucket_events;
mod catching;
mod declared;
pub mod further_keys;
pub(crate) mod late_locks;
pub mod loadable;
pub(crate) mod locking;
pub mod nested;
pub mod quotas;
pub mod record_size;
pub(crate) mod repair;
pub(crate) mod reserve;
pub(crate) mod role_check;
pub mod room;
mod script_slots;
pub mod staging;
mod undo_memory;

use crate::acl::{self, Context};
use crate::catalog::quotas::has_database_quotas;
use crate::context::call::{Call, Flow};
use crate::context::engine::{Engine, Ran, Scratch};
use crate::context::footprint::Footprint;
use crate::context::observer::Origin;
use crate::context::session::Session;
use crate::context::table::Resolved;
use crate::context::transaction::Transaction;
use crate::run::Moment;
use crate::runner::record_size::ensure_args_fit;
use crate::types::attributes::Flags;
use crate::types::error::Error;
use crate::types::outcome::Retry;
use base::PartitionId;
use keyspace::index::Purpose;
use keyspace::index::hashed::HashedKeys;
use keyspace::partition::waiting::Ready;
use keyspace::tx::{Expected, LockedPartitions};
use keyspace::{Begin, BeginError, Committed, Garbage, Lookups, Tx};
use std::cell::Cell;
use wire::args::Args;
use wire::reply::Reply;

pub use crate::types::mode::Mode;

/// What is about to run.
#[derive(Clone, Copy)]
pub struct Work<'w, 'e> {
    /// For whom.
    pub mode: Mode,
    /// The partitions to lock, in ascending order.
    pub partitions: &'w [PartitionId],
    /// The flags of all its commands together.
    pub flags: Flags,
    /// The command, or none if it only has steps.
    pub args: Args<'e>,
    /// Whether it consists of steps. These may not wait, and their replies are written whole.
    pub has_steps: bool,
}

/// Commands that run under one set of locks, and have one record in the journal. Dropping it unlocks.
pub struct Runner<'e> {
    /// What the handlers receive.
    pub call: Call<'e>,
    accounts_memory: bool,
    garbage: &'e mut Vec<Garbage>,
    grown_bytes: &'e mut isize,
    ready: &'e mut Vec<Ready>,
    lookups: &'e mut Lookups,
    _promise: budget::PromiseScope,
}

/// What [`Runner::try_out`] has learned.
#[derive(Default)]
pub struct Trial {
    /// For [`Call::repeat_choices`].
    pub choices: Vec<u8>,
    /// The size of the changes.
    pub changed_bytes: usize,
    /// The size of the replies.
    pub reply_bytes: usize,
}

impl<'e> Runner<'e> {
    /// Locks the partitions of `work`. Replies are appended to `out`.
    ///
    /// # Errors
    /// Nothing was locked.
    #[inline(always)] // So the transaction is constructed in place. Moving it is slow.
    pub fn begin(
        engine: Engine<'e>,
        session: &'e mut Session,
        work: Work<'_, 'e>,
        moment: &Moment,
        out: &'e mut Vec<u8>,
        scratch: &'e mut Scratch,
    ) -> Result<Runner<'e>, BeginError> {
        Self::begin_hashed(engine, session, work, HashedKeys::default(), moment, out, scratch)
    }

    /// As [`Runner::begin`], with keys that are hashed already.
    #[inline(always)]
    pub(crate) fn begin_hashed(
        engine: Engine<'e>,
        session: &'e mut Session,
        work: Work<'_, 'e>,
        hashed: HashedKeys<'e>,
        moment: &Moment,
        out: &'e mut Vec<u8>,
        scratch: &'e mut Scratch,
    ) -> Result<Runner<'e>, BeginError> {
        let Work { mode, partitions, flags, args, has_steps } = work;
        if mode == Mode::Client && flags.is_held() && has_database_quotas() {
            quotas::eviction::make_room(engine, moment, scratch);
        }
        let Engine { keyspace, journal, table, host, observer } = engine;
        let Scratch { effects, garbage, lookups, grown_bytes, ready, apart, memory, resumed, may_yield, .. } = scratch;
        let state = resumed.take();
        let moment = &Cell::new(*moment);
        let locks = if mode.checks().is_turned_away {
            let may_yield = *may_yield;
            let yields =
                move || may_yield && observer.resume_after_wait().inspect(|later| moment.set(*later)).is_none();
            LockedPartitions::take_or_yield(keyspace, partitions, || session.needs_in(keyspace, flags), yields)?
        } else {
            LockedPartitions::take(keyspace, partitions)
        };
        // Under the locks, so that no command after CLIENT KILL or CLIENT PAUSE sees a key that this one changes later.
        if *may_yield && flags.is_held() && !partitions.is_empty() && observer.holds_back() {
            return Err(BeginError::Busy);
        }
        let moment = moment.get();
        if session.receipts.as_ref().is_some_and(|receipts| !receipts.admits(journal.term())) {
            return Err(BeginError::NotLeader);
        }
        let is_alone = !has_steps;
        let reply =
            if is_alone { Reply::with_apart(out, session.protocol, apart) } else { Reply::new(out, session.protocol) };
        let only_reads = is_alone && flags.has(Flags::READONLY);
        let reply = reply.limited(memory, only_reads);
        session.begun_count = session.begun_count.wrapping_add(1);
        let clock = moment.clock.drawn(session.begun_count);
        let begin = Begin { db: session.db, now: moment.now, clock, no_touch: session.no_touch };
        let expected =
            Expected { hashed: hashed.cursor(), purpose: if only_reads { Purpose::Read } else { Purpose::Change } };
        let call = Call {
            args,
            reply,
            tx: Tx::over(locks, keyspace, journal, begin, expected, effects),
            session,
            table,
            host,
            observer,
            may_wait: is_alone,
            refuse_growth: moment.refuse_growth,
            reveals: None,
            mode,
            footprint: Footprint::default(),
            state,
        };
        let accounts_memory = moment.accounts_memory;
        Ok(Runner { call, accounts_memory, garbage, grown_bytes, ready, lookups, _promise: budget::PromiseScope })
    }

    /// Runs the commands of a transaction, and appends to `ends` where each reply ends. A limit aborts it if `is_undoable`.
    ///
    /// # Errors
    /// It has aborted, and has neither changes nor replies.
    pub fn run_all(
        &mut self,
        transaction: &'e Transaction,
        is_undoable: bool,
        mut ends: Option<&mut Vec<usize>>,
    ) -> Result<Flow, Error> {
        let (call, mut last) = (&mut self.call, Flow::Done);
        let start = call.reply.mark();
        let end_count = ends.as_ref().map_or(0, |ends| ends.len());
        if is_undoable || transaction.is_atomic() {
            call.begin_undo(transaction.is_atomic());
        }
        for (resolved, args) in transaction.commands() {
            if let Flow::Close = call.step(resolved, args, Origin::Queue).flow {
                last = Flow::Close;
            }
            if call.is_aborting() {
                break;
            }
            if let Some(ends) = &mut ends {
                ends.push(call.reply.since(start).len());
            }
        }
        if call.restarts_for_quota() {
            call.reply.rewind(start);
            if let Some(ends) = &mut ends {
                ends.truncate(end_count);
            }
            return self.run_all(transaction, is_undoable, ends);
        }
        call.check_or_abort().inspect_err(|_| call.reply.rewind(start))?;
        Ok(last)
    }

    /// Runs the commands of a transaction and undoes them, unobserved, to learn whether a limit would abort it.
    ///
    /// # Errors
    /// It would.
    pub fn try_out(&mut self, transaction: &'e Transaction) -> Result<Trial, Error> {
        let (start, lookups) = (self.call.reply.mark(), self.call.tx.lookups());
        let observer = std::mem::replace(&mut self.call.observer, &());
        self.call.begin_trial(transaction.is_atomic());
        self.call.record_choices();
        let ran = self.run_all(transaction, true, None);
        let tried = Trial {
            choices: self.call.take_recorded_choices(),
            changed_bytes: self.call.tx.changed_bytes(),
            reply_bytes: self.call.reply.since(start).len(),
        };
        self.call.abort();
        self.call.observer = observer;
        self.call.reply.rewind(start);
        self.call.tx.set_lookups(lookups);
        ran.map(|_| tried)
    }

    /// Ends an attempt that has changed nothing, and needs spilled values or more locks.
    #[cold]
    pub fn retry(&mut self) -> Ran {
        self.call.abort();
        if self.accounts_memory && self.call.tx.has_pages() {
            *self.grown_bytes += self.call.tx.account_memory();
        }
        let (wanted, mut state) = (self.call.tx.take_spilled(), self.call.state.take());
        let asked = state.as_mut().and_then(|state| state.retry.take());
        Ran::Retry(asked.unwrap_or(if wanted.is_empty() { Retry::LockAll } else { Retry::Fetch(wanted) }), state)
    }

    /// Lets no limit refuse the following steps, because the other shards apply theirs in any case.
    pub fn decide(&mut self) {
        (self.call.mode, self.call.refuse_growth) = (Mode::Prepared, None);
        self.call.tx.limit_reads(false);
    }

    /// Journals the changes. With `counts_lookups`, its hits and misses go to the statistics.
    #[inline(always)]
    pub fn finish(&mut self, counts_lookups: bool) -> Committed {
        let call = &mut self.call;
        if call.state.is_some() {
            call.end_undo();
        }
        if has_database_quotas() {
            call.tx.count_usage(call.host.users().quotas().database_bits());
        }
        if self.accounts_memory && (call.tx.has_changes() || call.tx.has_pages()) {
            *self.grown_bytes += call.tx.account_memory();
        }
        let mut committed = call.tx.commit_in_place(self.garbage);
        if !committed.ready.is_empty() {
            self.ready.append(&mut committed.ready);
        }
        if counts_lookups {
            self.lookups.hits += committed.lookups.hits;
            self.lookups.misses += committed.lookups.misses;
        }
        if committed.wrote {
            (call.session.written, call.session.written_version) = (committed.revealed, committed.version);
        }
        committed
    }
}

impl Call<'_> {
    /// Lets the transaction act as the session's. Call it before the first change.
    #[inline(always)]
    pub fn follow_session(&mut self) {
        self.tx.set_origin(self.session.id);
        self.tx.limit_reads(self.mode.checks().process);
        if (self.session.imports || self.session.is_primary) && self.tx.keeps_expired() {
            self.tx.see_expired();
        }
    }

    /// Checks the command in `args`, and calls its handler. Every command takes this way.
    #[inline(always)]
    pub(crate) fn check_and_handle(&mut self, resolved: Resolved, origin: Origin) -> Result<Flow, Error> {
        let spec = resolved.spec;
        // A client's own command has passed these before it took its locks.
        if origin != Origin::Client {
            let changed_bytes = if spec.flags.has(Flags::WRITE) { self.tx.changed_bytes() } else { 0 };
            ensure_args_fit(spec, &self.args, changed_bytes)?;
            if changed_bytes != 0 {
                self.ensure_undo_fits(changed_bytes)?;
            }
            if origin == Origin::Queue {
                acl::permit_step(self, resolved, &self.args, Context::Multi)?;
            }
            self.check_share(&resolved, origin)?;
            self.prepare_undo(resolved)?;
        }
        self.check_role(spec)?;
        self.protect_declared(resolved)?;
        if has_database_quotas() {
            self.handle_under_quota(resolved, origin)
        } else {
            self.relay_or_handle(resolved, origin)
        }
    }

    /// Calls the handler, unless the command is for a key that is not among the copies.
    #[inline(always)]
    pub(crate) fn relay_or_handle(&mut self, resolved: Resolved, origin: Origin) -> Result<Flow, Error> {
        let observer = self.observer;
        if origin != Origin::Client
            && self.mode == Mode::OnCopies
            && let Some(outcome) = observer.relay(self, resolved)
        {
            return outcome;
        }
        self.handle(resolved.spec, origin)
    }
}
