//! Runs the commands of a transaction over several slots on copies of their keys.
//!
//! Invariant: nothing that happens in the scratch keyspace is journaled or published. Only its changes are returned.

use super::Executor;
use super::observe::NestedObserver;
use super::participant::{Stop, check_commands};
use base::TimeMs;
use engine::nested::{Inner, Observer, ScriptChange};
use engine::run::{Engine, Moment, Resolved};
use engine::runner::{Mode, Runner, Work};
use engine::transaction::Transaction;
use engine::{Call, Error, Flow};
use keyspace::{CATALOG_PARTITION, Keyspace, Share, Shortage};
use routing::remote::{Provisional, Rerun, Speculation};
use routing::step::{Changes, Receipt, read_strings};
use sharding::transactions::Status;
use std::cell::Cell;
use std::collections::BTreeSet;
use wire::args::Ranges;

/// A script sees a missing key as absent, and might then never end. It runs on for so many ticks, to find further ones.
const BLIND_TICKS_MAX: u32 = 5;

/// Answers the commands on keys that were not copied.
struct KeyObserver<'k> {
    inner: NestedObserver<'k>,
    speculation: Speculation<'k>,
    /// The commands that have run before the first guess, and how many of them an earlier run has shown.
    ran_count: Cell<u64>,
    shown_count: u64,
    /// How often the script was asked to go on since a key was missing.
    blind_ticks: Cell<u32>,
    is_deposed: Cell<bool>,
}

impl KeyObserver<'_> {
    fn has_stopped(&self) -> bool {
        BLIND_TICKS_MAX < self.blind_ticks.get() || self.is_deposed.get()
    }
}

impl Observer for KeyObserver<'_> {
    fn discards_script(&self) -> bool {
        self.blind_ticks.update(|ticks| ticks + u32::from(self.speculation.has_guessed()));
        self.is_deposed.update(|was_deposed| was_deposed || self.inner.server.must_forward());
        self.has_stopped()
    }

    fn relay(&self, call: &mut Call<'_>, resolved: Resolved) -> Option<Result<Flow, Error>> {
        self.speculation.run(call, resolved)
    }

    fn audited(&self, change: &ScriptChange) {
        // After a guess, the script runs again.
        if !self.speculation.has_guessed() {
            self.inner.audited(change);
        }
    }

    fn ran(&self, inner: &Inner<'_>) {
        if self.speculation.has_guessed() {
            return;
        }
        if self.ran_count.replace(self.ran_count.get() + 1) < self.shown_count {
            self.inner.begins();
        } else {
            self.inner.ran(inner);
        }
    }
}

/// Runs commands on the copies in `payload`, and appends their replies.
pub(super) fn compute(
    executor: &mut Executor,
    queued: &Transaction,
    payload: &[u8],
    ends: &mut Vec<usize>,
) -> Result<Receipt, Stop> {
    let (moment, server, db) = (executor.moment(), &*executor.server, executor.session.db);
    server.scripts().busy_error().map_or(Ok(()), Err)?;
    let keyspace = Keyspace::new(1);
    keyspace.set_interests(server.node.keyspace.interests());
    keyspace.set_stream_limits(server.node.keyspace.stream_limits());
    keyspace.set_keeps_expired(executor.session.is_primary);
    let rerun @ Rerun { draws, shown_count, .. } = Rerun::decode(payload, executor.session.may_stray)?;
    let (parts, mut copied, mut refuse_growth) = (read_strings(rerun.known.copies)?, BTreeSet::new(), None);
    for [refusal, names, _] in parts.as_chunks().0 {
        refuse_growth = Shortage::of_reply(refusal).or(refuse_growth);
        copied.extend(read_strings(names)?);
    }
    let observer = KeyObserver {
        inner: NestedObserver::new(server, &executor.client),
        speculation: Speculation::new(copied, &rerun),
        ran_count: Cell::new(0),
        shown_count,
        blind_ticks: Cell::new(0),
        is_deposed: Cell::new(false),
    };
    let (engine, no_args) = (Engine { keyspace: &keyspace, ..server.engine(&observer) }, Ranges::new());
    let (partitions, args) = (&[CATALOG_PARTITION], no_args.args(&[]));
    let work = Work { mode: Mode::OnCopies, partitions, flags: queued.flags(), args, has_steps: true };
    let now = draws.map_or(moment.now, |draws| TimeMs(draws.time_us / 1000));
    let moment = Moment { now, refuse_growth, ..moment };
    let replies_start = executor.out.len();
    let begun = Runner::begin(engine, &mut executor.session, work, &moment, &mut executor.out, &mut executor.scratch);
    let mut runner = begun.map_err(|_| Stop::Elsewhere)?;
    let call = &mut runner.call;
    call.span_slots();
    call.state().draws = draws;
    if call.session.is_primary {
        call.tx.see_expired();
    }
    call.tx.restrict_share(Share::of_database(db, true));
    for [_, _, copies] in parts.as_chunks().0 {
        call.tx.load_copies(copies)?;
    }
    Provisional::begin(&mut call.tx);
    call.tx.adopt_usage(&server.node.keyspace);
    check_commands(call, queued)?;
    let ran = runner.run_all(queued, true, Some(ends)).inspect_err(|_| ends.clear());
    if observer.speculation.has_guessed() {
        runner.call.abort();
    }
    runner.call.end_undo();
    // The end of the leadership stops scripts halfway.
    if observer.is_deposed.get() || server.must_forward() {
        return Err(Stop::Elsewhere);
    }
    let (effects, notices) = runner.call.tx.take_changes();
    // An error counts only if it does not come from a key that seemed to be absent.
    if observer.speculation.has_guessed() {
        let (number, payload) = (observer.ran_count.get(), observer.speculation.encode_fetch());
        return Ok(Receipt { number, payload, ..Receipt::new(Status::Pending) });
    }
    ran?;
    drop(runner);
    if let Err(error) = observer.speculation.provisional.ensure_contained(&executor.out[replies_start..]) {
        executor.out.truncate(replies_start);
        ends.clear();
        return Err(error.into());
    }
    Ok(Receipt { payload: Changes::encode(now, &effects, &notices), ..Receipt::new(Status::Done) })
}
