//! Copies keys for a transaction over several slots, and runs its commands on the copies.
//!
//! Invariant: nothing that happens in the scratch keyspace is journaled or published. Only its changes are returned.

use super::Executor;
use super::observe::NestedObserver;
use super::participant::{Stop, check_commands};
use base::codec::put_bytes;
use commands::engine::across::measure_copies;
use commands::engine::nested::{Inner, Observer, Origin};
use commands::engine::transaction::Transaction;
use commands::groups::table;
use commands::{Call, Error};
use keyspace::{Begin, CATALOG_PARTITION, Keyspace, Share, Tx};
use routing::step::{Changes, Receipt, intern, read_strings};
use sharding::transactions::Status;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use wire::args::Ranges;
use wire::reply::Reply;

/// A script sees a missing key as absent, and might then never end. It runs on for so many ticks, to find further ones.
const BLIND_TICKS_MAX: u32 = 5;

/// Returns the bytes that the transaction has copied with these keys, and `refusal names copies`.
pub(super) fn copy_keys(call: &mut Call<'_>, keys: &[&[u8]], earlier_bytes: u64) -> Result<(u64, Vec<u8>), Error> {
    if keys.is_empty() {
        return Ok((earlier_bytes, Vec::new()));
    }
    // This node may not know yet that the cluster is upgraded.
    let bytes_max = call.host.copy_bytes_max().unwrap_or(u64::MAX);
    let bytes = measure_copies(&call.tx, keys.iter().copied(), earlier_bytes, bytes_max)?;
    let (mut names, mut copies, mut out) = (Vec::new(), Vec::new(), Vec::new());
    call.tx.read_in_place();
    for key in keys {
        put_bytes(&mut names, key);
        call.tx.put_copy(key, &mut copies)?;
    }
    for part in [call.refuse_growth.unwrap_or_default().as_bytes(), &names, &copies] {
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
        if !inner.reply.starts_with(b"-CROSS") {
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
    let (moment, server, session) = (executor.moment(), &*executor.server, &mut executor.session);
    server.scripts().busy_error().map_or(Ok(()), Err)?;
    let (keyspace, mut spare) = (Keyspace::new(1), Vec::new());
    keyspace.set_interests(server.node.keyspace.interests());
    keyspace.set_stream_limits(server.node.keyspace.stream_limits());
    let begin = Begin { db: session.db, now: moment.now, clock: moment.clock, no_touch: true };
    let mut tx = Tx::begin(&keyspace, &server.node.journal, &[CATALOG_PARTITION], begin, &mut spare);
    tx.restrict_share(Share::of_database(session.db, true));
    let (mut copied, mut refuse_growth) = (BTreeSet::new(), None);
    for [refusal, names, copies] in read_strings(payload)?.as_chunks().0 {
        refuse_growth = Some(intern(refusal)?).filter(|text| !text.is_empty()).or(refuse_growth);
        copied.extend(read_strings(names)?);
        tx.load_copies(copies)?;
    }
    tx.adopt_usage(&server.node.keyspace);
    let inner = NestedObserver { server, client: &executor.client, timer: Cell::new(server.statistics.timer()) };
    let (observer, no_args) = (
        KeyObserver {
            inner,
            copied,
            missing: RefCell::default(),
            blind_ticks: Cell::new(0),
            is_deposed: Cell::new(false),
        },
        Ranges::new(),
    );
    let mut call = Call {
        args: no_args.args(&[]),
        reply: Reply::new(&mut executor.out, session.protocol).limited(&mut executor.scratch.memory, false),
        tx,
        session,
        table: table(),
        host: server.host(),
        observer: &observer,
        may_wait: false,
        refuse_growth,
        reveals: None,
    };
    check_commands(&call, queued)?;
    let start = call.reply.mark();
    for (resolved, args) in queued.commands() {
        let mark = call.reply.mark();
        call.step(resolved, args, Origin::Queue);
        // Its locks have expired by now, and another attempt would run it again.
        let reply = call.reply.since(mark);
        if reply.starts_with(b"-ERR Script killed") && !observer.has_stopped() {
            let error = commands::refuse!("{}", String::from_utf8_lossy(&reply[1..]).trim_end());
            call.reply.rewind(mark);
            return Err(error.into());
        }
        ends.push(call.reply.since(start).len());
    }
    // The end of the leadership stops scripts halfway.
    if observer.is_deposed.get() || server.must_forward() {
        return Err(Stop::Elsewhere);
    }
    let ((effects, notices), missing) = (call.tx.into_changes(), observer.missing.take());
    if missing.is_empty() {
        return Ok(Receipt { payload: Changes::encode(moment.now, &effects, &notices), ..Receipt::new(Status::Done) });
    }
    let mut receipt = Receipt::new(Status::Pending);
    for key in missing {
        put_bytes(&mut receipt.payload, &key);
    }
    Ok(receipt)
}
