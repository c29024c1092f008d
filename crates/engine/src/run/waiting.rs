//! Blocking commands: they wait for keys, and the client that changes such a key serves them.
//!
//! ```text
//! BLPOP k ─► nothing there ─► Call::wait_for_keys ─► queued, Flow::Await(Await::Keys) ─► the connection sleeps
//! LPUSH k ─► committed, k is Ready ─► serve(): the first in k's queue is claimed, its command run anew
//!                                     ├─ it replies: handed over, the connection wakes and writes it
//!                                     └─ it still finds nothing: it keeps its place, the next one is tried
//! ```
//!
//! The thread whose command made a key ready serves that key's queue before it runs its next command. So that command
//! sees the state after the waiting clients were served. Serving them (BLMOVE) may make further keys ready, which are
//! then served as well.
//!
//! A waiter is claimed before its command runs. If its client times out, is unblocked or disconnects at that moment, it
//! still counts as served. So an element is removed only for a client that was waiting. A waiter whose [`ClientNode`] is
//! silent keeps its place, and is skipped.
//!
//! Deliberately not here: sleeping, time limits, sockets (the server).
//!
//! Invariants: queues are served in order of arrival. No lock is held when a waiter's command begins.

use crate::context::call::Flow;
use crate::context::engine::{Engine, Ran, Scratch};
use crate::context::resolve::resolve_internal;
use crate::context::session::Session;
use crate::run::{Moment, run};
use crate::types::outcome::Retry;
use base::TimeMs;
use keyspace::database::has_expired;
use keyspace::partition::waiting::{Offer, Ready};
use keyspace::shard::key_set::KeySet;
use keyspace::shard::locks::Mode;
use keyspace::{Keyspace, Spilled};
use std::sync::Arc;
use wire::args::Ranges;
use wire::request::{Limits, Login, RequestParser};

pub use crate::context::waiter::{ClientNode, Outcome, Wait, Waiter};

/// Serves the queues of all keys in `scratch.ready`, and of further keys that become ready by that. Returns `Some` if
/// these spilled values must be read first; call it again afterwards.
///
/// # Cost
/// A lock for each key, and for each waiter that is tried the cost of its command.
pub fn serve(engine: Engine<'_>, moment: &Moment, scratch: &mut Scratch) -> Option<Vec<Spilled>> {
    while !scratch.ready.is_empty() {
        let ready = scratch.ready.remove(0);
        if let Some(wanted) = serve_key(engine, &ready, moment, scratch) {
            scratch.ready.insert(0, ready);
            return Some(wanted);
        }
    }
    None
}

fn serve_key(engine: Engine<'_>, ready: &Ready, moment: &Moment, scratch: &mut Scratch) -> Option<Vec<Spilled>> {
    let lock = || engine.keyspace.lock(ready.partition);
    if !lock().waiting.begin_serving(ready.db, &ready.key) {
        return None;
    }
    loop {
        let spilled = serve_queue(engine, ready, moment, scratch);
        if spilled.is_some() {
            // The queue is served again after the fetch, which covers the changes that other threads have reported.
            while !lock().waiting.end_serving(ready.db, &ready.key) {}
            return spilled;
        }
        // If another thread has changed the key meanwhile, this thread remains the one that serves the queue.
        if lock().waiting.end_serving(ready.db, &ready.key) {
            return None;
        }
    }
}

/// Tries each waiter of a queue while the key has what it waits for.
fn serve_queue(engine: Engine<'_>, ready: &Ready, moment: &Moment, scratch: &mut Scratch) -> Option<Vec<Spilled>> {
    let mut order = 0;
    while let Some((next, waiter)) = next_waiter(engine.keyspace, ready, order, moment.now) {
        order = next;
        if !waiter.claim() {
            continue;
        }
        loop {
            match rerun(engine, &waiter, moment, scratch) {
                Rerun::Served(outcome) => {
                    waiter.serve(outcome);
                    waiter.unqueue(engine.keyspace);
                    break;
                }
                Rerun::Spilled(wanted) => {
                    while !waiter.unclaim() {} // The queue is served again after the fetch.
                    return Some(wanted);
                }
                Rerun::Locked(keys) if !engine.keyspace.key_locks.defer(ready, &keys) => {}
                Rerun::Nothing | Rerun::Locked(_) => {
                    if waiter.unclaim() {
                        break;
                    }
                }
            }
        }
    }
    None
}

fn next_waiter(keyspace: &Keyspace, ready: &Ready, order: u64, now: TimeMs) -> Option<(u64, Arc<Waiter>)> {
    let mut partition = keyspace.lock(ready.partition);
    let db = partition.physical(ready.db);
    // A key that cannot be read has nothing to offer.
    _ = partition.load(db, &ready.key, journal::ReadMode::Wait);
    let entry = partition.find_resident(db, &ready.key).map(|place| partition.index(db).entry(place));
    let entry = entry.filter(|entry| !has_expired(entry.expires(), now));
    let offer = entry.map_or_else(Offer::default, |entry| Offer::of(&entry));
    let (order, waiter) = partition.waiting.next(ready.db, &ready.key, order, &offer)?;
    Some((order, waiter.downcast().expect("only waiters of this module are queued")))
}

enum Rerun {
    Served(Outcome),
    Nothing,
    /// A transaction over several shards has locked some of these keys.
    Locked(KeySet),
    Spilled(Vec<Spilled>),
}

fn rerun(engine: Engine<'_>, waiter: &Arc<Waiter>, moment: &Moment, scratch: &mut Scratch) -> Rerun {
    let mut ranges = Ranges::new();
    let limits = Limits { bulk_bytes_max: usize::MAX, ..Limits::standard(Login::Done) };
    RequestParser::new().parse(&waiter.request, &limits, &mut ranges).expect("it was written here");
    let args = ranges.args(&waiter.request);
    let resolved = resolve_internal(engine.table, &args).expect("it was resolved before");
    let mut session = Session { waiter: Some(Arc::clone(waiter)), ..waiter.session.clone() };
    let mut reply = Vec::new();
    // The reply goes to another connection, so it is written whole, and that connection counts it.
    let wants_apart = scratch.apart.is_wanted();
    scratch.apart.want(false);
    let memory = std::mem::take(&mut scratch.memory);
    let ran = run(engine, resolved, &mut session, args, moment, &mut reply, scratch);
    scratch.memory = memory;
    scratch.apart.want(wants_apart);
    match ran {
        Ran::Retry(Retry::Fetch(wanted), _) => Rerun::Spilled(wanted),
        Ran::Retry(Retry::AwaitLocks(keys, Mode::Shared), _) => Rerun::Locked(keys),
        Ran::Done { flow: Flow::Await(_), .. } | Ran::Retry(..) => Rerun::Nothing,
        Ran::Queued => unreachable!("who waits is in no transaction"),
        Ran::Done { revealed, verdict, .. } => {
            let refused_by = verdict.is_error().then(|| resolved.number());
            Rerun::Served(Outcome { reply, revealed, written: session.written, refused_by })
        }
    }
}
