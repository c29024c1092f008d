//! Copies keys for a transaction over several slots, and runs its commands on the copies.
//!
//! Invariant: nothing that happens in the scratch keyspace is journaled or published. Only its changes are returned.

use super::Executor;
use super::observe::NestedObserver;
use super::participant::{Stop, check_commands};
use base::codec::put_bytes;
use engine::across::measure_copies;
use engine::nested::{Inner, Observer};
use engine::run::{Engine, Moment};
use engine::runner::{Mode, Runner, Work};
use engine::transaction::Transaction;
use engine::{Call, Error, Limit};
use keyspace::{CATALOG_PARTITION, Keyspace, Share, Shortage};
use routing::step::{Changes, Receipt, read_strings};
use sharding::transactions::Status;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use wire::args::Ranges;

/// A script sees a missing key as absent, and might then never end. It runs on for so many ticks, to find further ones.
const BLIND_TICKS_MAX: u32 = 5;

/// Returns the bytes that the transaction has copied with these keys, and `refusal names copies`.
pub(super) fn copy_keys(call: &mut Call<'_>, keys: &[&[u8]], earlier_bytes: u64) -> Result<(u64, Vec<u8>), Error> {
    if keys.is_empty() {
        return Ok((earlier_bytes, Vec::new()));
    }
    // This node may not know yet that the cluster is upgraded.
    let bytes_max = call.host.copy_bytes_max().unwrap_or(u64::MAX);
    let bytes = measure_copies(&mut call.tx, keys.iter().copied(), earlier_bytes, bytes_max)?;
    let (mut names, mut copies, mut out) = (Vec::new(), Vec::new(), Vec::new());
    call.tx.read_in_place();
    for key in keys {
        put_bytes(&mut names, key);
        call.tx.put_copy(key, &mut copies)?;
    }
    for part in [call.refuse_growth.map_or("", Shortage::reply).as_bytes(), &names, &copies] {
        put_bytes(&mut out, part);
    }
    Ok((bytes, out))
}

/// Notes the keys that a script has used although they were not copied.
struct KeyObserver<'k> {
    inner: NestedObserver<'k>,
    copied: BTreeSet<&'k [u8]>,
    missing: RefCell<BTreeSet<Vec<u8>>>,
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
        self.blind_ticks.update(|ticks| ticks + u32::from(!self.missing.borrow().is_empty()));
        self.is_deposed.update(|was_deposed| was_deposed || self.inner.server.must_forward());
        self.has_stopped()
    }

    fn ran(&self, inner: &Inner<'_>) {
        let mut missing = self.missing.borrow_mut();
        if inner.limit != Some(Limit::Slot) {
            inner
                .resolved
                .spec
                .keys
                .each_name(&inner.args, |key| missing.extend((!self.copied.contains(key)).then(|| key.to_vec())));
        }
        if missing.is_empty() {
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
    let (parts, mut copied, mut refuse_growth) = (read_strings(payload)?, BTreeSet::new(), None);
    for [refusal, names, _] in parts.as_chunks().0 {
        refuse_growth = Shortage::of_reply(refusal).or(refuse_growth);
        copied.extend(read_strings(names)?);
    }
    let observer = KeyObserver {
        inner: NestedObserver { server, client: &executor.client, timer: Cell::new(server.statistics.timer()) },
        copied,
        missing: RefCell::default(),
        blind_ticks: Cell::new(0),
        is_deposed: Cell::new(false),
    };
    let (engine, no_args) = (Engine { keyspace: &keyspace, ..server.engine(&observer) }, Ranges::new());
    let (partitions, args) = (&[CATALOG_PARTITION], no_args.args(&[]));
    let work = Work { mode: Mode::OnCopies, partitions, flags: queued.flags(), args, has_steps: true };
    let moment = Moment { refuse_growth, ..moment };
    let begun = Runner::begin(engine, &mut executor.session, work, &moment, &mut executor.out, &mut executor.scratch);
    let mut runner = begun.map_err(|_| Stop::Elsewhere)?;
    let call = &mut runner.call;
    call.span_slots();
    if call.session.is_primary {
        call.tx.see_expired();
    }
    call.tx.restrict_share(Share::of_database(db, true));
    for [_, _, copies] in parts.as_chunks().0 {
        call.tx.load_copies(copies)?;
    }
    call.tx.adopt_usage(&server.node.keyspace);
    check_commands(call, queued)?;
    let ran = runner.run_all(queued, true, Some(ends)).inspect_err(|_| ends.clear());
    runner.call.end_undo();
    // The end of the leadership stops scripts halfway.
    if observer.is_deposed.get() || server.must_forward() {
        return Err(Stop::Elsewhere);
    }
    let ((effects, notices), missing) = (runner.call.tx.take_changes(), observer.missing.take());
    // An error counts only if it does not come from a key that seemed to be absent.
    if missing.is_empty() {
        ran?;
        return Ok(Receipt { payload: Changes::encode(moment.now, &effects, &notices), ..Receipt::new(Status::Done) });
    }
    let mut receipt = Receipt::new(Status::Pending);
    for key in missing {
        put_bytes(&mut receipt.payload, &key);
    }
    Ok(receipt)
}
