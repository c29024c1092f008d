//! Commands on queues of jobs, under the names that Disque gave them.
//!
//! | file           | what it does                                              |
//! |----------------|-----------------------------------------------------------|
//! | `add.rs`       | ADDJOB                                                    |
//! | `take.rs`      | GETJOB, QPEEK                                             |
//! | `finish.rs`    | ACKJOB, FASTACK, DELJOB, NACK, ENQUEUE, DEQUEUE, WORKING  |
//! | `manage.rs`    | QSET, PAUSE, QPURGE, QREVIVE                              |
//! | `look.rs`      | SHOW, QLEN, QSTAT, QSCAN, JSCAN, AWAITJOB                 |
//! | `options.rs`   | the exact options of jobs and queues, in replies          |
//! | `repeat.rs`    | QREPEAT                                                   |
//! | `hustmq.rs`    | HUSTMQ, for clients of hustmq                             |
//! | `gearman.rs`   | GEARMAN, for clients and workers of gearman               |
//! | `amqp.rs`      | AMQP, for clients of AMQP 0-9-1                           |
//! | `amqp_leases.rs` | AMQP LEASES and RECOVER                                 |
//! | `topology.rs`  | AMQP's declarations, and the protection of its queues      |
//!
//! Source: Disque's README for names, arguments and replies. Different on purpose: jobs have no time to live unless asked
//! for, and ACKJOB of an unknown job counts 0.

pub(crate) mod add;
pub(crate) mod amqp;
mod amqp_leases;
mod amqp_stat;
pub(crate) mod finish;
pub(crate) mod gearman;
pub(crate) mod hustmq;
pub(crate) mod look;
pub(crate) mod manage;
mod options;
pub(crate) mod repeat;
pub(crate) mod take;
pub(crate) mod topology;

use base::TimeMs;
use engine::bounds::NOTE_BYTES_MAX;
use engine::call::Call;
use engine::elements::Elements;
use engine::error::Error;
use engine::refuse;
use engine::route::Route;
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::Touches;
use std::collections::BTreeMap;
use values::queue::{JobNumber, parse_id};

/// The rows of this folder, file by file.
pub(crate) static ROWS: &[&[Spec]] = &[
    add::COMMANDS,
    take::COMMANDS,
    finish::COMMANDS,
    manage::COMMANDS,
    look::COMMANDS,
    repeat::COMMANDS,
    hustmq::COMMANDS,
    gearman::COMMANDS,
    amqp::COMMANDS,
];

/// Default values for the rows of this folder.
const ROW: Spec = Spec {
    name: "",
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.and(Flags::FAST),
    keys: Keys::ONE,
    scope: Scope::Keys,
    group: Group::Queue,
    since: "larder 0.1",
    complexity: "O(log(N)) for a queue with N jobs that were taken or delayed",
    summary: "",
    syntax: "",
    handler: add::add,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::DEFAULT,
    elements: Elements::Unknown,
};

const BAD_ID: Error = Error::text("BADID Invalid Job ID format.");

/// Changes that time has brought, of which a command makes at most so many before it looks at a queue.
const OVERDUE_MAX: usize = 64;

/// Expired jobs that GETJOB and QPEEK pass over before they give up. The timer removes them, and wakes who waits.
const EXPIRED_MAX: usize = 1000;

/// Whether a worker may have `job` at `now`: its time is not over, though nobody has removed it yet.
fn is_current(expires: Option<TimeMs>, now: TimeMs) -> bool {
    expires.is_none_or(|at| now < at)
}

/// Argument `index` as the name of a worker.
fn worker_at<'a>(call: &Call<'a>, index: usize) -> Result<&'a [u8], Error> {
    let name = call.arg(index);
    if NOTE_BYTES_MAX < name.len() {
        return Err(refuse!("ERR a worker's name may have at most {NOTE_BYTES_MAX} bytes"));
    }
    Ok(name)
}

/// A queue's name, and some of its jobs.
type JobsOf<'a> = (&'a [u8], Vec<JobNumber>);

/// The jobs whose ids are the arguments from 1 up to `end`, by queue, each once.
///
/// # Errors
/// `BADID` if one of them is no id.
fn jobs_by_queue<'a>(call: &Call<'a>, end: usize) -> Result<Vec<JobsOf<'a>>, Error> {
    let mut queues: BTreeMap<&[u8], Vec<JobNumber>> = BTreeMap::new();
    for index in 1..end {
        let (number, queue) = parse_id(call.arg(index)).ok_or(BAD_ID)?;
        queues.entry(queue).or_default().push(number);
    }
    for numbers in queues.values_mut() {
        numbers.sort_unstable();
        numbers.dedup();
    }
    Ok(queues.into_iter().collect())
}
