//! What workers say about jobs that they have, and what an operator does with single jobs.

use super::{JobsOf, NOTE_BYTES_MAX, ROW, jobs_by_queue};
use base::TimeMs;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::host::JobEvent;
use engine::route::{Dispatch, Route};
use engine::spec::{Flags, Keys, Spec};
use engine::touches::{KeyUse, Touches};
use values::effect::queue::{Moved, RemovalReason};
use values::queue::{Failure, Job, JobNumber, JobState, Outcome, Queue, parse_id};

const BY_ID: Spec = Spec {
    touches: Touches::keys(&[KeyUse::RW_UPDATE]),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::MOVABLEKEYS),
    keys: Keys::InIds,
    syntax: "id [id ...]",
    ..ROW
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "ackjob",
        summary: "Acknowledges jobs and removes them; returns the number of jobs removed.",
        syntax: "id [id ...] [RESULT result]",
        handler: acknowledge,
        route: Route::dispatch(Dispatch::Divided { option: Some("RESULT") }),
        ..BY_ID
    },
    Spec {
        name: "deljob",
        summary: "Deletes jobs in any state; returns the number of jobs deleted.",
        handler: delete,
        ..BY_ID
    },
    Spec {
        name: "dequeue",
        summary: "Removes jobs from the queue for their visibility timeout; returns the number of jobs that were queued.",
        handler: dequeue,
        ..BY_ID
    },
    Spec {
        name: "enqueue",
        summary: "Requeues jobs, including dead jobs; returns the number of jobs that were not already queued.",
        handler: enqueue,
        ..BY_ID
    },
    Spec {
        name: "fastack",
        summary: "Acknowledges jobs and removes them; returns the number of jobs removed.",
        handler: acknowledge,
        route: Route::DIVIDED,
        ..BY_ID
    },
    Spec {
        name: "nack",
        summary: "Negatively acknowledges jobs, which are requeued or dead-lettered; returns their number.",
        syntax: "id [id ...] [DELAY seconds] [ERROR error]",
        handler: fail,
        ..BY_ID
    },
    Spec {
        name: "working",
        summary: "Extends the visibility timeout of a job; returns the number of seconds that the worker has.",
        syntax: "id [LEASE seconds]",
        handler: work_on,
        ..BY_ID
    },
];

/// The arguments up to the first of these options, which is where ids end.
fn ids_end(call: &Call<'_>, options: &[&str]) -> usize {
    let is_option = |index: &usize| options.iter().any(|option| call.is_word(*index, option));
    (1..call.arg_count()).find(is_option).unwrap_or(call.arg_count())
}

fn reply_count(call: &mut Call<'_>, count: u64) -> Flow {
    call.reply.integer(count as i64);
    Flow::Done
}

/// Keeps a key taken after its job is done, unless another job has it by now.
pub(super) fn hold_key(
    call: &mut Call<'_>,
    key: &[u8],
    name: &[u8],
    number: JobNumber,
    hold_ms: u64,
) -> Result<(), Error> {
    let (now, until) = (call.now(), call.after(hold_ms));
    if call.tx.queue(key)?.and_then(|queue| queue.holder(name, now)) == Some(number) {
        call.tx.queue_hold_key(key, name, number, Some(until));
    }
    Ok(())
}

fn acknowledge(call: &mut Call<'_>) -> Result<Flow, Error> {
    let end = ids_end(call, &["RESULT"]);
    let result = match call.arg_count() - end {
        0 => &b""[..],
        2 => call.arg(end + 1),
        _ => return Err(Error::Syntax),
    };
    let queues = jobs_by_queue(call, end)?;
    let count = complete(call, queues, result)?;
    Ok(reply_count(call, count))
}

/// Removes jobs that are done. Returns how many there were.
///
/// # Errors
/// The result does not fit into a batch, or a queue cannot be read. Nothing was changed then.
pub(super) fn complete(call: &mut Call<'_>, queues: Vec<JobsOf<'_>>, result: &[u8]) -> Result<u64, Error> {
    let mut result_count = 0;
    for (key, numbers) in queues.iter().filter(|_| !result.is_empty()) {
        let Some(queue) = call.tx.queue(key)? else { continue };
        let jobs = numbers.iter().filter_map(|number| queue.job(*number));
        result_count += jobs.filter(|job| job.options.result_ms.unwrap_or(queue.settings().result_ms) != 0).count();
    }
    call.ensure_room(result.len().saturating_mul(result_count))?;
    let (mut count, now) = (0, call.now());
    for (key, numbers) in queues {
        let Some(queue) = call.tx.queue(key)? else { continue };
        let settings = *queue.settings();
        let (mut plain, mut with_result, mut held) = (Vec::new(), Vec::new(), Vec::new());
        for job in numbers.into_iter().filter_map(|number| queue.job(number)) {
            count += 1;
            if let (Some(name), Some(hold_ms)) = (job.options.key, job.options.hold_ms) {
                held.push((job.number, name.to_vec(), hold_ms));
            }
            match job.options.result_ms.unwrap_or(settings.result_ms) {
                0 => plain.push(job.number),
                result_ms => with_result.push((job.number, result_ms)),
            }
        }
        call.count_jobs(key, JobEvent::Done, plain.len() + with_result.len());
        // Whatever outlives a job is there before the job goes: an empty queue would be deleted.
        for (number, name, hold_ms) in held {
            hold_key(call, key, &name, number, hold_ms)?;
        }
        for (number, result_ms) in with_result {
            let until = TimeMs(now.0.saturating_add_unsigned(result_ms));
            call.tx.queue_result(key, number, Outcome::Done, until, result);
        }
        if !plain.is_empty() {
            call.tx.queue_remove(key, RemovalReason::Done, &plain);
        }
    }
    Ok(count)
}

fn delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (mut count, now) = (0, call.now());
    for (key, numbers) in jobs_by_queue(call, call.arg_count())? {
        let Some(queue) = call.tx.queue(key)? else { continue };
        let result_ms = queue.settings().result_ms;
        let jobs = numbers.into_iter().filter_map(|number| queue.job(number));
        let (with_result, plain): (Vec<_>, Vec<_>) = jobs
            .map(|job| (job.number, job.options.result_ms.unwrap_or(result_ms)))
            .partition(|(_, result_ms)| *result_ms != 0);
        count += (with_result.len() + plain.len()) as u64;
        for (number, result_ms) in with_result {
            let until = TimeMs(now.0.saturating_add_unsigned(result_ms));
            call.tx.queue_result(key, number, Outcome::Deleted, until, b"");
        }
        if !plain.is_empty() {
            let numbers: Vec<JobNumber> = plain.into_iter().map(|(number, _)| number).collect();
            call.tx.queue_remove(key, RemovalReason::Deleted, &numbers);
        }
    }
    Ok(reply_count(call, count))
}

/// Moves the jobs for which `decide` gives a new state, new attempts and new nacks. Returns how many.
fn move_jobs(
    call: &mut Call<'_>,
    end: usize,
    error: &[u8],
    event: Option<JobEvent>,
    decide: impl Fn(&Queue, &Job<'_>) -> Option<(JobState, u64, u64)>,
) -> Result<u64, Error> {
    let mut count = 0;
    call.ensure_room(error.len().saturating_mul(end))?;
    for (key, numbers) in jobs_by_queue(call, end)? {
        let Some(queue) = call.tx.queue(key)? else { continue };
        let jobs = numbers.into_iter().filter_map(|number| queue.job(number));
        let moved = jobs.filter_map(|job| {
            let (state, attempts, nacks) = decide(queue, &job)?;
            Some((job.number, state, Failure { attempts, nacks, error }))
        });
        let moved: Vec<Moved<'_>> = moved.collect();
        if let Some(event) = event {
            call.count_jobs(key, event, moved.len());
        }
        if !moved.is_empty() {
            call.tx.queue_move(key, &moved);
        }
        count += moved.len() as u64;
    }
    Ok(count)
}

fn fail(call: &mut Call<'_>) -> Result<Flow, Error> {
    let end = ids_end(call, &["DELAY", "ERROR"]);
    let (mut delay, mut error) = (None, &b""[..]);
    let mut at = end;
    while at < call.arg_count() {
        if call.arg_count() == at + 1 {
            return Err(Error::Syntax);
        } else if call.is_word(at, "DELAY") {
            delay = Some(call.seconds_ms(at + 1, "DELAY")?);
        } else if call.is_word(at, "ERROR") {
            error = call.arg(at + 1);
            error = &error[..error.len().min(NOTE_BYTES_MAX)];
        } else {
            return Err(Error::Syntax);
        }
        at += 2;
    }
    let (now, later) = (call.now(), delay.filter(|ms| *ms != 0).map(|ms| call.after(ms)));
    let count = move_jobs(call, end, error, Some(JobEvent::Failed), |queue, job| {
        let JobState::Leased(_) = job.state else { return None };
        let state = match queue.after_failure(job, job.attempts(), now) {
            dead @ (JobState::Dead(_) | JobState::Leaving(_)) => dead,
            _ if delay == Some(0) => JobState::Waiting,
            by_backoff => later.map_or(by_backoff, JobState::Delayed),
        };
        Some((state, job.attempts(), job.nacks() + 1))
    })?;
    Ok(reply_count(call, count))
}

fn enqueue(call: &mut Call<'_>) -> Result<Flow, Error> {
    let count = move_jobs(call, call.arg_count(), b"", None, |_, job| match job.state {
        JobState::Waiting => None,
        // Its attempts count anew, or it would die at the next failure.
        JobState::Dead(_) | JobState::Leaving(_) => Some((JobState::Waiting, 0, 0)),
        _ => Some((JobState::Waiting, job.attempts(), job.nacks())),
    })?;
    Ok(reply_count(call, count))
}

fn dequeue(call: &mut Call<'_>) -> Result<Flow, Error> {
    let mut count = 0;
    for (key, numbers) in jobs_by_queue(call, call.arg_count())? {
        let Some(queue) = call.tx.queue(key)? else { continue };
        let retry_ms = queue.settings().retry_ms;
        let jobs = numbers.into_iter().filter_map(|number| queue.job(number));
        let jobs: Vec<(JobNumber, u64, u64)> = jobs
            .filter(|job| job.state == JobState::Waiting)
            .map(|job| (job.number, job.attempts(), job.options.retry_ms.unwrap_or(retry_ms)))
            .collect();
        for (number, attempts, retry_ms) in &jobs {
            let until = call.after(*retry_ms);
            call.tx.queue_lease(key, false, b"", Some(until), &[(*number, *attempts)]);
        }
        count += jobs.len() as u64;
    }
    Ok(reply_count(call, count))
}

fn work_on(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (number, key) = parse_id(call.arg(1)).ok_or(super::BAD_ID)?;
    let lease_ms = match call.arg_count() {
        2 => None,
        4 if call.is_word(2, "LEASE") => Some(call.seconds_ms(3, "LEASE")?),
        _ => return Err(Error::Syntax),
    };
    let now = call.now();
    const NO_JOB: Error = Error::text("NOJOB Job not known in the context of this node.");
    let queue = call.tx.queue(key)?.ok_or(NO_JOB)?;
    let job = queue.job(number).filter(|job| matches!(job.state, JobState::Leased(_))).ok_or(NO_JOB)?;
    let is_too_late = job.options.expires.is_some_and(|at| at.0 - now.0 < (at.0 - job.added_at.0) / 2);
    // A worker may always have the time that it names. The job is removed when it expires, even while a worker has it.
    if is_too_late && lease_ms.is_none() {
        return Err(Error::text(
            "TOOLATE Half of job TTL already elapsed, you are no longer allowed to postpone the next delivery.",
        ));
    }
    let retry_ms = lease_ms.or(job.options.retry_ms).unwrap_or(queue.settings().retry_ms);
    let (attempts, worker) = (job.attempts(), job.record.map_or_default(|record| record.worker.clone()));
    let JobState::Leased(before) = job.state else { unreachable!("it was looked at above") };
    // A lease that was longer from the beginning stays.
    let until = before.map(|before| before.max(TimeMs(now.0.saturating_add_unsigned(retry_ms))));
    call.tx.queue_lease(key, false, &worker, until, &[(number, attempts)]);
    let left_ms = until.map_or(retry_ms, |until| (until.0 - now.0).max(0) as u64);
    Ok(reply_count(call, left_ms / 1000))
}
