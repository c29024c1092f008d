//! Stores the settings and jobs of a JSON export.
//!
//! Deliberately not by ADDJOB: a queue may be paused or longer than its limit, and no command adds a dead job, a second job
//! with the same key, or the properties of a message as they were.

use crate::import::json_lines::queues::{JsonJob, JsonQueue, QueueItem};
use keyspace::{Stop, Tx};
use values::queue::{Failure, JobNumber, JobOptions, JobState, NewJob, Queue, Settings};

/// Stores a line, and the expiry time of its queue. The caller has added a cron job already.
///
/// # Errors
/// The key has another type, or cannot be read. Nothing was changed.
pub(super) fn store(tx: &mut Tx<'_>, line: &JsonQueue) -> Result<(), Stop> {
    let name = &line.name[..];
    tx.read_in_place();
    tx.load_key(name)?;
    let existing = tx.queue(name)?.map(|queue| *queue.settings());
    let had_jobs = tx.queue(name)?.is_some_and(|queue| queue.jobs(None).next().is_some());
    match &line.item {
        QueueItem::Settings(settings, dead_to) => {
            // The order of requeued jobs is fixed when a queue is created.
            let is_late_first = existing.unwrap_or(*settings).is_late_first;
            tx.queue_set(name, &Settings { is_late_first, ..*settings });
            tx.queue_set_dead_to(name, dead_to);
        }
        QueueItem::Job(job) => add(tx, name, job)?,
        QueueItem::CronJob(_) | QueueItem::RefusedJob(_) => {}
    }
    // In a merge, the expiry time would also delete the jobs that are not from the file.
    if line.expires.is_some() && !had_jobs && !tx.belongs_to_amqp(name) {
        tx.expire(name, line.expires);
    }
    Ok(())
}

fn add(tx: &mut Tx<'_>, name: &[u8], job: &JsonJob) -> Result<(), Stop> {
    let (now, blank) = (tx.now(), Queue::default());
    let queue = tx.queue(name)?.unwrap_or(&blank);
    let mut options = JobOptions {
        due: job.due.filter(|at| now < *at && job.death.is_none()),
        expires: job.expires,
        key: job.key.as_deref(),
        hold_ms: job.hold_ms,
        headers: job.headers.as_deref(),
        body_bytes: job.counts_bytes.then_some(job.body.len() as u64),
        ..own_options(job, queue)
    };
    let holder = options.key.and_then(|key| queue.holder(key, now));
    if let Some(holder) = holder {
        if job.holds_key && job.death.is_none() && keeps_out(queue, holder, job) {
            return Ok(());
        }
        if queue.job(holder).is_none() {
            // The reservation of a finished job could not be given back with its end.
            options.key = None;
        }
    }
    let number = tx.next_job(name).expect("this transaction adds one job");
    tx.queue_add(name, &NewJob { number, priority: job.priority, added_at: now, options, body: &job.body });
    let failure = Failure { attempts: job.death.unwrap_or(0), nacks: 0, error: &job.error };
    if job.death.is_some() {
        let moves = job.is_moving && job.options.dead_to.as_ref().is_some_and(|target| !target.is_empty());
        tx.queue_move(name, &[(number, if moves { JobState::Leaving(now) } else { JobState::Dead(now) }, failure)]);
    } else if !job.error.is_empty() {
        tx.queue_move(name, &[(number, options.due.map_or(JobState::Waiting, JobState::Delayed), failure)]);
    }
    // Adding a job has given it its key.
    match (options.key, holder) {
        (Some(key), Some(holder)) if !job.holds_key || job.death.is_some() => {
            tx.queue_hold_key(name, key, holder, None);
        }
        (Some(key), None) if !job.holds_key => tx.queue_hold_key(name, key, number, Some(now)),
        _ => {}
    }
    Ok(())
}

/// Whether ADDJOB would drop `job` as a duplicate of the job that holds its key.
fn keeps_out(queue: &Queue, holder: JobNumber, job: &JsonJob) -> bool {
    match queue.job(holder).map(|holder| holder.state) {
        None | Some(JobState::Waiting | JobState::Delayed(_)) => true,
        Some(JobState::Leased(_)) => job.hold_ms.is_some(),
        Some(JobState::Dead(_) | JobState::Leaving(_)) => false,
    }
}

/// The options that the job does not inherit. It inherits one again only if the queue has the value of its line.
fn own_options<'j>(job: &'j JsonJob, queue: &Queue) -> JobOptions<'j> {
    let (given, settings) = (&job.options, queue.settings());
    let is_own = |member: &str, is_same: bool| !(is_same && job.inherited.contains(&member));
    let backoff_ms = (settings.backoff_ms, settings.backoff_max_ms);
    JobOptions {
        retry_ms: given.retry_ms.filter(|ms| is_own("retry", *ms == settings.retry_ms)),
        attempts_max: given.attempts_max.filter(|count| is_own("max_attempts", *count == settings.attempts_max)),
        backoff_ms: given.backoff_ms.filter(|ms| is_own("backoff", *ms == backoff_ms)),
        result_ms: given.result_ms.filter(|ms| is_own("result", *ms == settings.result_ms)),
        dead_to: given.dead_to.as_deref().filter(|name| is_own("deadto", *name == queue.default_dead_to())),
        ..JobOptions::default()
    }
}
