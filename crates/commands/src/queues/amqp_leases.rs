//! AMQP LEASES and AMQP RECOVER: list the messages that consumers have, and return them to their queue.

use super::amqp::{JOB_BYTES, TOO_MANY, job_numbers};
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::room::EXHAUSTED;
use keyspace::Stop;
use std::collections::BTreeSet;
use values::effect::queue::{Moved, RemovalReason};
use values::queue::{Failure, Job, JobNumber, JobOptions, JobState, NewJob};

/// Jobs that RECOVER requeues with one effect.
const RECOVERED_BATCH_MAX: usize = 10_000;
/// About the memory for an ID in a reply, and for the broker's copies of it.
const LISTED_ID_BYTES: usize = 256;
/// A body that is written again is in the handler, in the record and in the queue.
const COPY_COUNT: usize = 3;

pub(super) fn leases(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(2);
    if 5 < call.arg_count() {
        return Err(Error::Syntax);
    }
    let count_max = if call.arg_count() == 3 { u64::MAX } else { call.count_of(3, "count")? };
    let after = job_numbers(call, key, 4)?.pop();
    let queue = match call.tx.queue(key) {
        Err(Stop::WrongType) => None,
        queue => queue?,
    };
    let leased = queue.into_iter().flat_map(|queue| queue.leased(after));
    let (start, mut count) = (call.reply.mark(), 0);
    for job in leased.filter(|job| job.state == JobState::Leased(None)).take(count_max as usize) {
        count += 3;
        call.reply.bulk(&job.number.id(key));
        call.reply.integer(job.attempts() as i64);
        call.reply.bulk(job.record.map_or_default(|record| &*record.worker));
    }
    call.reply.array_since(start, count);
    Ok(Flow::Done)
}

/// Undoes the leases of messages that have not reached their consumer.
fn recover_unsent(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(2);
    let numbers: BTreeSet<JobNumber> = job_numbers(call, key, 4)?.into_iter().collect();
    let queue = call.tx.queue(key)?;
    let jobs = numbers.into_iter().filter_map(|number| queue?.job(number));
    let mut moved: Vec<Moved<'_>> = Vec::new();
    for job in jobs.filter(|job| job.state == JobState::Leased(None)) {
        let failure = Failure { attempts: job.attempts().saturating_sub(1), nacks: job.nacks(), error: b"" };
        moved.push((job.number, JobState::Waiting, failure));
    }
    if !moved.is_empty() {
        call.tx.queue_move(key, &moved);
    }
    call.reply.count(moved.len());
    Ok(Flow::Done)
}

/// Requeues a message at the back. The numbers of jobs are their order, so a copy replaces it.
fn recover_last(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(2);
    let old = job_numbers(call, key, 4)?[0];
    let found = call.tx.queue_with_bodies(key, &[old])?;
    let leased = found.as_ref().and_then(|(queue, bodies)| Some((queue.job(old)?, bodies)));
    let Some((job, bodies)) = leased.filter(|(job, _)| job.state == JobState::Leased(None)) else {
        call.reply.count(0);
        return Ok(Flow::Done);
    };
    // The client of another protocol knows its job by the ID.
    let headers = job.options.headers.ok_or(Error::text("ERR only an AMQP message can change its place"))?.to_vec();
    if !budget::has_room(COPY_COUNT * bodies.of(&job).len()) {
        return Err(EXHAUSTED);
    }
    let body = bodies.of(&job).to_vec();
    let JobOptions { expires, body_bytes, shared_body, .. } = job.options;
    let options = JobOptions { expires, headers: Some(&headers), body_bytes, shared_body, ..JobOptions::default() };
    let failure = Failure { attempts: job.attempts(), nacks: job.nacks(), error: b"" };
    let (priority, added_at) = (job.priority, job.added_at);
    call.ensure_room(headers.len() + body.len() + 4 * key.len() + JOB_BYTES)?;
    let number = call.tx.next_job(key).ok_or(TOO_MANY)?;
    call.tx.queue_add(key, &NewJob { number, priority, added_at, options, body: &body });
    call.tx.queue_move(key, &[(number, JobState::Waiting, failure)]);
    call.tx.queue_remove(key, RemovalReason::Forwarded, &[old]);
    call.reply.count(1);
    Ok(Flow::Done)
}

/// The jobs that AMQP consumers have, in the order of [`values::queue::Queue::jobs`]. A key of another type has none.
fn consumer_leases<'c>(
    call: &'c mut Call<'_>,
    key: &[u8],
    after: Option<(u8, JobNumber)>,
) -> Result<impl Iterator<Item = Job<'c>>, Error> {
    let queue = match call.tx.queue(key) {
        Err(Stop::WrongType) => None,
        queue => queue?,
    };
    Ok(queue.into_iter().flat_map(move |queue| queue.jobs(after)).filter(|job| job.state == JobState::Leased(None)))
}

pub(super) fn recover(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(2);
    let delivery_limit = match call.arg_count() {
        3 => None,
        4 => Some(call.count_of(3, "delivery-limit")?),
        5 if call.is_word(3, "LAST") => return recover_last(call),
        _ if call.is_word(3, "UNSENT") => return recover_unsent(call),
        _ => return Err(Error::Syntax),
    };
    let is_over_limit = |job: &Job<'_>| delivery_limit.is_some_and(|limit| limit < job.attempts());
    let mut over_limit = Vec::new();
    if delivery_limit.is_some() {
        over_limit.extend(consumer_leases(call, key, None)?.filter(is_over_limit).map(|job| job.number));
        call.ensure_memory(over_limit.len() * LISTED_ID_BYTES)?;
    }
    // In batches, because the leases may have most of the memory, and every start of the server runs this.
    let mut after = None;
    let mut moved_count = 0;
    loop {
        let mut moved: Vec<Moved<'_>> = Vec::new();
        for job in consumer_leases(call, key, after)?.filter(|job| !is_over_limit(job)).take(RECOVERED_BATCH_MAX) {
            let failure = Failure { attempts: job.attempts(), nacks: job.nacks(), error: b"" };
            moved.push((job.number, JobState::Waiting, failure));
            after = Some((job.priority, job.number));
        }
        if moved.is_empty() {
            break;
        }
        call.tx.queue_move(key, &moved);
        moved_count += moved.len();
    }
    if delivery_limit.is_some() {
        call.reply.array(over_limit.len());
        for number in over_limit {
            call.reply.bulk(&number.id(key));
        }
    } else {
        call.reply.count(moved_count);
    }
    Ok(Flow::Done)
}
