//! AMQP STAT: the sizes of a queue's messages, and the headers of its first ones, for the management API.
//!
//! A queue keeps the sum of the sizes that its jobs have recorded. If some job has recorded none, the command measures the bodies,
//! provided that they are few and in memory. Otherwise the sizes are null: it reads no body from disk, and estimates nothing.
//!
//! Deliberately not here: the numbers of messages (QSTAT).

use super::ROW;
use super::amqp::split_headers;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::route::{Data, Route};
use engine::spec::{Arity, Flags, Keys, Spec};
use engine::touches::{KeyUse, Touches};
use values::queue::{Body, Job, JobState};

/// Jobs that one call examines at most.
const EXAMINED_MAX: usize = 10_000;

/// Its row among the subcommands of AMQP.
pub(super) const SUBCOMMAND: Spec = Spec {
    name: "stat",
    since: "larder 0.5",
    touches: Touches::keys(&[KeyUse::RO_ACCESS]),
    arity: Arity::Exactly(3),
    flags: Flags::READONLY,
    keys: Keys::Range { first: 2, last: 2, step: 1 },
    route: Route::data(Data::Broker),
    complexity: "O(N) for at most 10,000 messages",
    summary: "Returns the memory of a queue, the bytes of its ready and unacknowledged messages, and the headers of the first of each.",
    syntax: "queue",
    handler: statistics,
    ..ROW
};

/// The bytes of the bodies of a queue.
#[derive(Clone, Copy, Default)]
struct BodyBytes {
    waiting: u64,
    leased: u64,
}

impl BodyBytes {
    fn add(&mut self, job: &Job<'_>, bytes: u64) {
        match job.state {
            JobState::Waiting => self.waiting += bytes,
            JobState::Leased(_) => self.leased += bytes,
            JobState::Delayed(_) | JobState::Dead(_) | JobState::Leaving(_) => {}
        }
    }
}

/// Returns `None` if measuring would take too long.
fn measure(call: &mut Call<'_>, key: &[u8]) -> Result<Option<BodyBytes>, Error> {
    let Some(queue) = call.tx.queue(key)? else { return Ok(Some(BodyBytes::default())) };
    let other_count = queue.delayed_count() + queue.dead_count();
    let job_count = queue.len() + queue.leased_count() + other_count;
    if queue.sized_count() == job_count && (other_count == 0 || queue.leased_count() == 0) {
        let waiting = queue.waiting_bytes();
        let leased = if other_count == 0 { queue.sized_bytes() - waiting } else { 0 };
        return Ok(Some(BodyBytes { waiting, leased }));
    }
    if EXAMINED_MAX < job_count {
        return Ok(None);
    }
    let (mut bytes, mut apart) = (BodyBytes::default(), Vec::new());
    for job in queue.jobs(None) {
        match (job.options.body_bytes, job.options.shared_body, job.body) {
            (Some(size), ..) => bytes.add(&job, size),
            (None, None, Body::Here(body)) => bytes.add(&job, body.len() as u64),
            (None, ..) => apart.push(job.number),
        }
    }
    let (_, spilled_bytes) = call.tx.queue_body_bytes(key, &apart)?;
    if spilled_bytes != 0 {
        return Ok(None);
    }
    // A body that a repair has discarded must not hide the other statistics.
    let found = match call.tx.queue_with_bodies(key, &apart) {
        Err(keyspace::Stop::Unreadable) => None,
        found => found?,
    };
    let Some((queue, bodies)) = found else { return Ok(None) };
    for job in apart.iter().filter_map(|number| queue.job(*number)) {
        bytes.add(&job, bodies.of(&job).len() as u64);
    }
    Ok(Some(bytes))
}

fn statistics(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(2);
    let bytes = measure(call, key)?;
    let queue = call.tx.queue(key)?;
    call.reply.map(5);
    call.reply.bulk(b"memory");
    call.reply.count(queue.map_or(0, values::queue::Queue::heap_bytes));
    for (name, size) in [("bytes", bytes.map(|all| all.waiting)), ("leased-bytes", bytes.map(|all| all.leased))] {
        call.reply.bulk(name.as_bytes());
        match size {
            Some(size) => call.reply.integer(size as i64),
            None => call.reply.null(),
        }
    }
    let first = queue.and_then(|queue| queue.job(queue.waiting_jobs().next()?));
    let first_leased = queue.and_then(|queue| queue.job(queue.first_leased(EXAMINED_MAX)?));
    for (name, job) in [("headers", first), ("leased-headers", first_leased)] {
        call.reply.bulk(name.as_bytes());
        match job {
            Some(job) => call.reply.bulk(split_headers(&job).1),
            None => call.reply.null(),
        }
    }
    Ok(Flow::Done)
}
