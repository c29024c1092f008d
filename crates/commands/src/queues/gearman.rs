//! The GEARMAN command: what gearman's workers and clients need and no other command offers.
//!
//! A function of gearman is a queue of the same name, and the unique id of a job is its KEY. Jobs are added by ADDJOB and
//! end by ACKJOB, as everywhere.
//!
//! Deliberately not here: packets, and what a connection remembers (`api/gearman/src`).
//!
//! Source: gearmand's PROTOCOL.

use super::take::{Take, take_from};
use super::{EXPIRED_MAX, OVERDUE_MAX, ROW, is_current};
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::help::{HELP, help};
use engine::route::{Data, Route};
use engine::spec::{Arity, Flags, Keys, Scope, Spec};
use engine::touches::{KeyUse, Touches};
use engine::waiting::Wait;
use keyspace::partition::waiting::WakeWhen;
use keyspace::{Kind, Stop};

/// How long a worker has a job unless its connection asks for more time. A server that was killed gives the job out again
/// after this.
const LEASE_MS: u64 = 60_000;

const SUBCOMMAND: Spec =
    Spec { since: "larder 0.1", arity: Arity::AtLeast(4), route: Route::data(Data::Broker), ..ROW };

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[Spec {
    name: "gearman",
    flags: Flags::NONE,
    keys: Keys::None,
    scope: Scope::Nothing,
    summary: "Internal commands of the gearman listener.",
    touches: Touches::BY_FLAGS,
    handler: help,
    subcommands: &[
        Spec {
            name: "find",
            touches: Touches::keys(&[KeyUse::RO_ACCESS]),
            flags: Flags::READONLY,
            keys: Keys::Range { first: 3, last: -1, step: 1 },
            complexity: "O(N) for N queues",
            summary: "Returns the ID of the job with a unique key, from the first queue that has such a job.",
            syntax: "key queue [queue ...]",
            handler: find,
            ..SUBCOMMAND
        },
        Spec {
            name: "grab",
            touches: Touches::keys(&[KeyUse::RW_ACCESS_UPDATE]),
            arity: Arity::AtLeast(5),
            flags: Flags::WRITE.and(Flags::BLOCKING),
            keys: Keys::Range { first: 4, last: -1, step: 1 },
            summary: "Delivers the highest-priority job of the queues, and its key, to a worker. With 1, it blocks until there is one.",
            syntax: "worker <0 | 1> queue [queue ...]",
            handler: grab,
            ..SUBCOMMAND
        },
        HELP,
    ],
    ..SUBCOMMAND
}];

fn find(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (unique, now) = (call.arg(2), call.now());
    for index in 3..call.arg_count() {
        let key = call.arg(index);
        let queue = match call.tx.queue(key) {
            Ok(Some(queue)) => queue,
            Ok(None) | Err(Stop::WrongType) => continue,
            Err(stop) => return Err(stop.into()),
        };
        // A key may still be taken when its job is done.
        let number = queue.holder(unique, now).filter(|number| queue.job(*number).is_some());
        if let Some(number) = number {
            call.reply.bulk(&number.id(key));
            return Ok(Flow::Done);
        }
    }
    call.reply.null();
    Ok(Flow::Done)
}

/// A queue whose next job no other queue's next job precedes.
struct Best<'a> {
    key: &'a [u8],
    priority: u8,
    /// The key of that job.
    unique: Vec<u8>,
}

fn grab(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (worker, now) = (super::worker_at(call, 2)?, call.now());
    let mut best: Option<Best<'_>> = None;
    for index in 4..call.arg_count() {
        let key = call.arg(index);
        let queue = match call.tx.queue(key) {
            Ok(Some(_)) => {
                // As in GETJOB: a blocked command must change nothing when it runs again.
                if !call.has_waited() {
                    call.tx.queue_catch_up(key, OVERDUE_MAX)?;
                }
                call.tx.queue(key)?
            }
            Ok(None) | Err(Stop::WrongType) => None,
            Err(stop) => return Err(stop.into()),
        };
        let Some(queue) = queue.filter(|queue| !queue.settings().is_delivery_paused()) else { continue };
        let line = queue.waiting_jobs().take(EXPIRED_MAX).filter_map(|number| queue.job(number));
        let Some(next) = line.into_iter().find(|job| is_current(job.options.expires, now)) else { continue };
        if best.as_ref().is_none_or(|best| best.priority < next.priority) {
            let unique = next.options.key.unwrap_or_default().to_vec();
            best = Some(Best { key, priority: next.priority, unique });
        }
    }
    if let Some(Best { key, unique, .. }) = best {
        call.reply.array(2);
        call.reply.bulk(&unique);
        let is_taken = take_from(call, key, &Take::one(worker, Some(LEASE_MS)))?;
        assert!(is_taken, "the job is still there, under the same locks");
        return Ok(Flow::Done);
    }
    if call.arg(3) != b"1" {
        call.reply.null_array();
        return Ok(Flow::Done);
    }
    let wait = Wait { wanted: WakeWhen::has(Kind::Queue), timeout_ms: 0, replaced: &[] };
    Ok(call.wait_for_keys(4..call.arg_count(), &wait))
}
