//! Runs one command, from its arguments to its reply and its batch in the journal's buffer.
//!
//! ```text
//! name → row → arity, login → partitions of its keys locked → handler → one journal record → unlocked
//! ```
//!
//! This path has no task switch, no channel and no system call. Deliberately not here: waiting. If a value must be read
//! or a disk synced first, that is returned to the connection, which waits.

pub mod exec;
pub mod waiting;

use crate::acl;
use crate::context::call::{Await, Call, Flow};
use crate::context::footprint::Footprint;
use crate::context::observer::Origin;
use crate::context::session::Session;
use crate::context::spec::Spec;
use crate::context::state::Locking;
use crate::runner::locking::{busy, has_yielded, partitions};

use crate::runner::reserve::{self, LARGE_BYTES};
use crate::runner::room::ensure_copies_fit;
use crate::runner::{Runner, Work, record_size};
use crate::scripts::run::locks;
use crate::types::attributes::{Flags, Scope};
use crate::types::error::{Error, NO_MEMORY, refuse};
use crate::types::mode::Mode;
use base::PartitionId;
use keyspace::BeginError;
use keyspace::index::hashed::HashedKeys;
use smallvec::SmallVec;
use std::fmt::Display;
use std::sync::Arc;
use wire::args::Args;
use wire::reply::Reply;
use wire::reply_memory::ReplyMemory;

pub use crate::context::engine::{Engine, Ran, Scratch};
pub use crate::context::resolve::{resolve, resolve_internal, unknown_command};
pub use crate::context::table::Resolved;
pub use crate::runner::nested::remember;
pub use crate::types::outcome::{Retry, Verdict};
pub use keyspace::tx::moment::{Moment, Shortage};

/// Runs a command that `resolve` found. The reply, error replies included, is appended to `out`.
///
/// # Cost
/// A lock per partition it touches, the handler, and at most one append to the journal's buffer.
#[inline]
pub fn run(
    engine: Engine<'_>,
    resolved: Resolved,
    session: &mut Session,
    args: Args<'_>,
    moment: &Moment,
    out: &mut Vec<u8>,
    scratch: &mut Scratch,
) -> Ran {
    run_hashed(engine, resolved, session, args, HashedKeys::default(), moment, out, scratch)
}

/// As [`run`], for a command whose keys the connection has hashed already.
#[expect(clippy::too_many_arguments, reason = "`hashed` borrows the input, so it cannot be a part of `scratch`")]
pub fn run_hashed(
    engine: Engine<'_>,
    resolved: Resolved,
    session: &mut Session,
    args: Args<'_>,
    hashed: HashedKeys<'_>,
    moment: &Moment,
    out: &mut Vec<u8>,
    scratch: &mut Scratch,
) -> Ran {
    let spec = resolved.spec;
    if !session.is_authenticated {
        acl::log_in_by_config_set(engine.host, session, resolved, &args);
    }
    if let Err(error) = acl::permit(engine.host, session, resolved, &args) {
        scratch.resumed = None;
        return not_permitted(session, spec, error, out);
    }
    if session.transaction.is_some()
        && let Some(ran) = exec::in_transaction(engine, resolved, session, &args, moment, out, scratch)
    {
        return ran;
    }
    let (protocol, is_large) = (session.protocol, LARGE_BYTES < args.source_bytes());
    if let Err(error) = admit(engine, resolved, session, &args, moment, is_large.then_some(&scratch.memory)) {
        return refused(session, &error, out, scratch);
    }
    let ids = match partitions(engine.keyspace, spec, &args, &hashed.cursor()) {
        Some(ids) => match scratch.resumed.as_ref().map(|state| state.locking) {
            Some(Locking::All) => engine.keyspace.ids().collect(),
            Some(Locking::None) => SmallVec::new(),
            _ => ids,
        },
        None if spec.scope == Scope::Script => locks(engine, session, spec, &args, scratch),
        // The receipt of a message needs a partition.
        None if session.receipts.is_some() && spec.flags.has(Flags::PUBSUB) => SmallVec::from([PartitionId(0)]),
        None => SmallVec::new(),
    };
    let source = if is_large { scratch.source.clone() } else { None };
    let work = Work { mode: Mode::Client, partitions: &ids, flags: spec.flags, args, has_steps: false };
    let failed = match &mut Runner::begin_hashed(engine, session, work, hashed, moment, out, scratch) {
        Ok(runner) => return run_locked(runner, resolved, ids.is_empty(), source),
        Err(error) => *error,
    };
    if failed == BeginError::NotLeader {
        return Ran::Retry(Retry::NotLeader, None);
    }
    if has_yielded(engine, scratch) {
        return Ran::Retry(Retry::Yielded, None);
    }
    Reply::new(out, protocol).error(busy(engine).reply());
    Ran::refused()
}

/// The checks of a command that need no lock. `large` has the connection's memory if the arguments are large.
#[inline]
fn admit(
    engine: Engine<'_>,
    resolved: Resolved,
    session: &Session,
    args: &Args<'_>,
    moment: &Moment,
    large: Option<&ReplyMemory>,
) -> Result<(), Error> {
    let spec = resolved.spec;
    allowed(spec.flags, session, moment)?;
    ensure_heard(resolved, session)?;
    if let Some(memory) = large {
        record_size::ensure_args_fit(spec, args, 0)?;
        ensure_copies_fit(memory, spec, args)?;
        reserve::ensure_growth_fits(engine.journal, spec, args)?;
    }
    if moment.refuse_growth.is_some() && spec.flags.has(Flags::WRITE) {
        reserve::ensure_change_fits(engine.journal, spec, args)?;
    }
    Ok(())
}

/// Replies with an error to a command that has not begun.
#[cold]
pub(crate) fn refused(session: &Session, error: &Error, out: &mut Vec<u8>, scratch: &mut Scratch) -> Ran {
    scratch.resumed = None;
    Reply::new(out, session.protocol).error(error.reply());
    Ran::refused()
}

#[inline(always)]
fn run_locked(runner: &mut Runner<'_>, resolved: Resolved, is_unlocked: bool, source: Option<Arc<Vec<u8>>>) -> Ran {
    let (call, spec) = (&mut runner.call, resolved.spec);
    if call.tx.keyspace().checks_share()
        && let Err(retry) = call.admit_command(&resolved)
    {
        return Ran::Retry(retry, None);
    }
    let start = call.reply.mark();
    call.follow_session();
    if call.state.as_ref().is_some_and(|state| state.reads_in_place) {
        call.tx.read_in_place();
    }
    call.tx.report_misses(spec.flags.has(Flags::READONLY));
    if let Some(waiter) = call.session.waiter.as_ref().filter(|waiter| !waiter.is_met(&mut call.tx)) {
        let flow = Flow::Await(Await::Keys(Arc::clone(waiter)));
        return Ran::Done { flow, revealed: runner.finish(false).revealed, wrote: false, verdict: Verdict::Answered };
    }
    if let Some(source) = source {
        call.tx.lend(source);
    }
    let mut outcome = call.check_and_handle(resolved, Origin::Client);
    if is_unlocked && has_lost_keys(call, resolved) {
        call.reply.rewind(start);
        return Ran::Retry(Retry::OtherShard, None);
    }
    if call.is_undoable() {
        outcome = conclude(call, outcome);
    }
    if call.session.caching.is_some() {
        remember(call.host, call.session, spec, &call.args);
    }
    let (flow, verdict) = match outcome {
        Ok(flow) if !call.reply.is_refused() => (flow, Verdict::Answered),
        Err(Error::Spilled) if !call.tx.has_changes() => {
            call.reply.rewind(start);
            return runner.retry();
        }
        failed => {
            let error = failed.err().unwrap_or(NO_MEMORY);
            call.reply.rewind(start);
            if call.ensure_no_conflict().is_err() || call.retries_with_room(spec, &error) {
                call.state().locking = Locking::All;
                return runner.retry();
            }
            call.track_damage(&error);
            if call.has_strayed() || call.awaits_repair(|| true) {
                return runner.retry();
            }
            call.reply.error(error.reply());
            (Flow::Done, Verdict::of(&error))
        }
    };
    if call.session.caching.is_some() && resolved.row.spec.name != "client" && !matches!(flow, Flow::Begun(_)) {
        call.session.forget_caching();
    }
    call.leave_receipt(&flow);
    let committed = runner.finish(spec.flags.0 & (Flags::READONLY | Flags::RUNS_OTHERS).0 != 0);
    let revealed = runner.call.reveals.unwrap_or(committed.revealed);
    Ran::Done { flow, revealed, wrote: committed.wrote, verdict }
}

/// Ends a command whose changes can be undone: a script, or a write under a quota.
#[inline(never)]
fn conclude(call: &mut Call<'_>, outcome: Result<Flow, Error>) -> Result<Flow, Error> {
    let has_failed_step = call.is_aborting();
    match &outcome {
        _ if call.tx.take_damage() => call.track_failure(None, &Error::Unreadable, Origin::Client),
        Err(error) => call.track_failure(None, error, Origin::Client),
        Ok(_) => {}
    }
    let relay = |cause: Error| if has_failed_step { Error::Relayed(cause.reply().into()) } else { cause };
    call.check_or_abort().map_err(relay).and(outcome)
}

/// Whether a command that locks one partition after another has missed keys, because a split took them meanwhile.
fn has_lost_keys(call: &Call<'_>, resolved: Resolved) -> bool {
    let keyspace = call.tx.keyspace();
    keyspace.checks_share()
        && resolved.spec.scope == Scope::Each
        && !Footprint::of(&resolved, &call.args, call.session.db)
            .is_within(keyspace.share(), call.session.expected_share)
}

/// Refuses a command that the session's user may not run. EXEC will then run nothing of an open transaction.
#[cold]
fn not_permitted(session: &mut Session, spec: &Spec, error: Error, out: &mut Vec<u8>) -> Ran {
    let is_open = session.transaction.as_ref().is_some_and(|transaction| transaction.is_open());
    let error = if is_open && spec.scope == Scope::Queued {
        session.transaction = None;
        refuse!("EXECABORT Transaction discarded because of: {}", error.reply())
    } else {
        session.refused();
        error
    };
    Reply::new(out, session.protocol).error(error.reply());
    Ran::refused()
}

/// The error reply when spilled values cannot be read from disk, because of `reason`. The command has changed nothing,
/// and an open transaction is aborted.
#[cold]
pub fn unfetched(session: &mut Session, resolved: Resolved, reason: &dyn Display) -> Error {
    session.turn_away(resolved.spec, refuse!(Damage: "ERR a value could not be read back from the journal: {reason}"))
}

#[inline]
pub(crate) fn allowed(flags: Flags, session: &Session, moment: &Moment) -> Result<(), Error> {
    if !session.is_authenticated && !flags.has(Flags::NO_AUTH) {
        return Err(Error::text("NOAUTH Authentication required."));
    }
    if session.monitors && (flags.has(Flags::READONLY) || flags.has(Flags::WRITE)) {
        return Err(Error::text("ERR Replica can't interact with the keyspace"));
    }
    match moment.refuse_growth {
        Some(shortage) if flags.has(Flags::DENYOOM) => Err(shortage.into()),
        _ => Ok(()),
    }
}

/// Refuses commands whose replies a RESP2 subscriber could not tell from messages.
#[inline]
fn ensure_heard(resolved: Resolved, session: &Session) -> Result<(), Error> {
    if session.only_listens() && !resolved.spec.flags.has(Flags::SUBSCRIBER) {
        return Err(only_listens(resolved));
    }
    Ok(())
}

#[cold]
fn only_listens(resolved: Resolved) -> Error {
    refuse!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        resolved.full_name()
    )
}
