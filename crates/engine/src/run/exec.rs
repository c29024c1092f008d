//! Commands that arrive between MULTI and EXEC, and EXEC itself.
//!
//! ```text
//! refused, or a watched key has changed? ─► read spilled values ─► run the commands in order ─► one journal record, or none
//! ```
//!
//! EXEC locks the partitions of all queued commands until it is done. If one command needs all partitions, it locks
//! all.
//!
//! Deliberately not here: how one command runs inside the transaction (`nested.rs`).

use crate::context::call::Flow;
use crate::context::elements::{self, Elements};
use crate::context::engine::{Engine, Ran, Scratch};
use crate::context::session::Session;
use crate::context::state::Locking;
use crate::context::table::Resolved;
use crate::context::transaction::{Transaction, selected_by};
use crate::run::{Moment, allowed, refused};
use crate::runner::abort::{irreversible, is_reversible};
use crate::runner::further_keys::lock_further_keys;
use crate::runner::locking::{PartitionIds, busy, has_yielded, partitions};
use crate::runner::role_check::ensure_role_allows;
use crate::runner::room::spill_for_writes;
use crate::runner::{Runner, Work};
use crate::scripts::run::flags_of;
use crate::types::attributes::{Flags, Scope};
use crate::types::error::{Error, refuse};
use crate::types::mode::Mode;
use crate::types::outcome::{Retry, Verdict};
use crate::types::route::Placement;
use base::{DbId, PartitionId};
use keyspace::index::hashed::KeyCursor;
use keyspace::{BeginError, Keyspace, Tx};
use smallvec::SmallVec;
use wire::args::Args;
use wire::reply::Reply;

pub use crate::types::error::discarded;

/// Spilled values that EXEC reads before it takes its locks. Any further ones are read while the commands run.
const FETCHED_AHEAD_MAX: usize = 1000;

const ABORTED: Error = Error::text("EXECABORT Transaction discarded because of previous errors.");

/// Handles a command while the connection has a transaction: queues it, refuses it, or runs EXEC. Returns `None` if the
/// command runs as it would without a transaction.
#[cold]
pub(crate) fn in_transaction(
    engine: Engine<'_>,
    resolved: Resolved,
    session: &mut Session,
    args: &Args<'_>,
    moment: &Moment,
    out: &mut Vec<u8>,
    scratch: &mut Scratch,
) -> Option<Ran> {
    let spec = resolved.spec;
    if !session.transaction.as_ref().is_some_and(|transaction| transaction.is_open()) {
        return None;
    }
    if spec.scope == Scope::Queued {
        return Some(exec(engine, session, *args, moment, out, scratch));
    }
    if spec.flags.has(Flags::UNQUEUED) {
        return None;
    }
    let outcome = if spec.flags.has(Flags::NO_MULTI) {
        Err(Error::text("ERR Command not allowed inside a transaction"))
    } else if session.has_first_node && Placement::of(&resolved) == Placement::NodeChange {
        Err(changes_first_node(&resolved))
    } else {
        allowed(spec.flags, session, moment).and_then(|()| ensure_role_allows(engine.host, session, spec))
    };
    let mut reply = Reply::new(out, session.protocol);
    let transaction = session.transaction.as_mut()?;
    Some(match outcome {
        Ok(()) => {
            let flags = flags_of(engine.host.scripts(), engine.keyspace, spec, args);
            transaction.queue(resolved, args, flags);
            reply.simple("QUEUED");
            Ran::Queued
        }
        Err(error) => {
            transaction.abort();
            reply.error(error.reply());
            Ran::refused()
        }
    })
}

/// The error for a [change of a node](Placement::NodeChange) in a transaction that runs on another node.
pub fn changes_first_node(resolved: &Resolved) -> Error {
    let name = resolved.full_name();
    refuse!(
        "ERR '{name}' acts on the node that you connected to, but transactions run on the leader. Send it outside MULTI"
    )
}

/// Whether EXEC may run what is queued.
fn check(transaction: &Transaction, session: &Session, moment: &Moment) -> Result<(), Error> {
    if transaction.is_aborted() {
        return Err(transaction.abort_cause().map_or(ABORTED, discarded));
    }
    allowed(transaction.flags(), session, moment)
        .and_then(|()| ensure_reversible(transaction))
        .map_err(|error| discarded(&error))
}

/// Checks an atomic transaction before any of its commands runs.
///
/// # Errors
/// One of them cannot be undone.
pub fn ensure_reversible(transaction: &Transaction) -> Result<(), Error> {
    let mut commands = transaction.commands().take_while(|_| transaction.is_atomic()).map(|(resolved, _)| resolved);
    commands.find(|resolved| !is_reversible(*resolved)).map_or(Ok(()), |resolved| Err(irreversible(resolved)))
}

fn exec(
    engine: Engine<'_>,
    session: &mut Session,
    args: Args<'_>,
    moment: &Moment,
    out: &mut Vec<u8>,
    scratch: &mut Scratch,
) -> Ran {
    let Some(transaction) = session.transaction.take() else { return Ran::refused() };
    if let Err(error) = check(&transaction, session, moment) {
        return refused(session, &error, out, scratch);
    }
    budget::expect_work(transaction.queued_bytes(), 8);
    if transaction.flags().has(Flags::DENYOOM) {
        spill_for_writes(transaction.queued_bytes());
    }
    let locks_all = scratch.resumed.as_ref().is_some_and(|state| state.locking == Locking::All);
    let mut ids = if locks_all { engine.keyspace.ids().collect() } else { locks(engine.keyspace, &transaction) };
    if ids.is_empty() && session.receipts.is_some() {
        // It may publish, and the receipt of that needs a partition.
        ids.push(PartitionId(0));
    }
    let selected = session.db;
    let work = Work { mode: Mode::Client, partitions: &ids, flags: transaction.flags(), args, has_steps: true };
    let begun = match &mut Runner::begin(engine, session, work, moment, out, scratch) {
        Ok(runner) => Ok(exec_locked(runner, &transaction)),
        Err(error) => Err(*error),
    };
    let ran = match begun {
        Ok(ran) => ran,
        Err(BeginError::NotLeader) => Ran::Retry(Retry::NotLeader, None),
        Err(BeginError::Busy) if has_yielded(engine, scratch) => Ran::Retry(Retry::Yielded, None),
        Err(BeginError::Busy) => refused(session, &discarded(&busy(engine)), out, scratch),
    };
    if let Ran::Retry(..) = ran {
        session.transaction = Some(transaction);
    } else if scratch.keeps_executed {
        scratch.executed = Some((transaction, selected));
    }
    ran
}

fn exec_locked<'e>(runner: &mut Runner<'e>, transaction: &'e Transaction) -> Ran {
    let call = &mut runner.call;
    if call.tx.keyspace().checks_share()
        && let Err(retry) = call.admit_transaction(transaction)
    {
        return Ran::Retry(retry, None);
    }
    call.follow_session();
    if has_changed(transaction, &mut call.tx) {
        call.reply.null_array();
        let revealed = runner.finish(false).revealed;
        return Ran::Done { flow: Flow::Done, revealed, wrote: false, verdict: Verdict::Answered };
    }
    if call.lacks_staged(transaction) {
        return Ran::Retry(Retry::Stage, call.state.take());
    }
    if !std::mem::replace(&mut call.state().is_fetched, true) {
        fetch_ahead(transaction, call.session.db, &mut call.tx);
        if 0 < call.tx.missing_count() {
            return runner.retry();
        }
    }
    if !lock_all_further_keys(transaction, &mut call.tx) {
        call.state().locking = Locking::All;
        return runner.retry();
    }
    let (start, selected) = (call.reply.mark(), call.session.db);
    call.reply.array(transaction.commands().len());
    call.observer.begins();
    let ran = runner.run_all(transaction, transaction.flags().is_held(), None);
    let is_repeatable = || transaction.commands().all(|(resolved, _)| is_reversible(resolved));
    if runner.call.has_strayed() || runner.call.awaits_repair(is_repeatable) {
        runner.call.reply.rewind(start);
        runner.call.session.db = selected;
        return runner.retry();
    }
    let (flow, verdict) = match ran {
        Ok(flow) => (flow, Verdict::Answered),
        Err(cause) => {
            runner.call.reply.rewind(start);
            runner.call.reply.error(discarded(&cause).reply());
            (Flow::Done, Verdict::Refused)
        }
    };
    runner.call.session.forget_caching();
    runner.call.leave_receipt(&flow);
    let committed = runner.finish(true);
    Ran::Done { flow, revealed: committed.revealed, wrote: committed.wrote, verdict }
}

/// The partitions of all queued commands and watched keys, ascending.
pub fn locks(keyspace: &Keyspace, transaction: &Transaction) -> PartitionIds {
    let mut ids: PartitionIds = SmallVec::new();
    for (resolved, args) in transaction.commands() {
        match resolved.spec.scope {
            Scope::Each | Scope::Whole | Scope::Script => return keyspace.ids().collect(),
            _ => ids.extend(partitions(keyspace, resolved.spec, &args, &KeyCursor::default()).into_iter().flatten()),
        }
    }
    ids.extend(transaction.watched().map(|(_, key, _)| keyspace.partition_of(key)));
    ids.sort_unstable();
    ids.dedup();
    ids
}

/// Locks the [further keys](crate::runner::further_keys) of all queued commands. Returns false if one is in use.
pub fn lock_all_further_keys(transaction: &Transaction, tx: &mut Tx<'_>) -> bool {
    transaction.commands().all(|(resolved, args)| lock_further_keys(tx, resolved, &args))
}

/// Whether a watched key has changed.
pub fn has_changed(transaction: &Transaction, tx: &mut Tx<'_>) -> bool {
    let selected = tx.db();
    let has_changed = transaction.watched().any(|(db, key, watched)| {
        tx.set_db(db);
        watched.has_changed(tx, key)
    });
    tx.set_db(selected);
    has_changed || transaction.has_lost_watch
}

/// Asks for the values that the queued commands will probably need.
pub fn fetch_ahead(transaction: &Transaction, selected: DbId, tx: &mut Tx<'_>) {
    for (resolved, args) in transaction.commands() {
        let spec = resolved.spec;
        if spec.name == "select"
            && let Some(db) = selected_by(&args)
        {
            tx.set_db(db);
        }
        if spec.scope == Scope::Keys && spec.flags.has(Flags::BLIND) {
            spec.keys.each_name(&args, |key| tx.load_ahead(key));
        } else if spec.scope == Scope::Keys && tx.missing_count() < FETCHED_AHEAD_MAX {
            spec.keys.each_name(&args, |key| tx.fetch_ahead(key));
            if spec.elements != Elements::Unknown && tx.has_pages() {
                elements::read_ahead(tx, spec, &args);
            }
        }
    }
    tx.set_db(selected);
}
