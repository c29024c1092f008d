//! The timed changes of a queue, and the next state of a job that failed.
//!
//! The node's timer, and each command that takes jobs, journals these changes as ordinary effects. Nothing changes
//! implicitly: an expired lease stays in force until such an effect ends it.

use super::{Failure, Job, JobNumber, JobState, NewJob, Queue, Timer, next_run};
use crate::effect::queue::{self as effects, Moved};
use base::TimeMs;

/// The error of a job whose lease expired.
const LEASE_ENDED: &[u8] = b"the worker did not answer in time";

impl Queue {
    /// The next state of `job` if it fails at `now` after `attempts` attempts: waiting, delayed by its backoff, or
    /// dead.
    pub fn after_failure(&self, job: &Job<'_>, attempts: u64, now: TimeMs) -> JobState {
        let attempts_max = job.options.attempts_max.unwrap_or(self.settings.attempts_max);
        if attempts_max != 0 && attempts_max <= attempts {
            return if self.dead_to(job).is_empty() { JobState::Dead(now) } else { JobState::Leaving(now) };
        }
        let settings = (self.settings.backoff_ms, self.settings.backoff_max_ms);
        let (first_ms, max_ms) = job.options.backoff_ms.unwrap_or(settings);
        if first_ms == 0 {
            return JobState::Waiting;
        }
        let doublings = u32::try_from(attempts.saturating_sub(1)).unwrap_or(u32::MAX).min(62);
        let pause_ms = first_ms.saturating_mul(1 << doublings);
        let pause_ms = if max_ms == 0 { pause_ms } else { pause_ms.min(max_ms) };
        JobState::Delayed(TimeMs(now.0.saturating_add_unsigned(pause_ms)))
    }

    /// The dead-letter queue of `job`; empty for none.
    pub fn dead_to<'q>(&'q self, job: &Job<'q>) -> &'q [u8] {
        job.options.dead_to.unwrap_or(&self.dead_to)
    }

    /// The dead jobs that are due to move to their dead-letter queue, among the first `limit` timers. Those are the ones that
    /// [`Queue::put_overdue`] skips. A search of all due timers for each batch would take quadratic time.
    pub fn leaving(&self, now: TimeMs, limit: usize) -> impl Iterator<Item = Job<'_>> {
        let due = self.times.iter().take_while(move |(at, _)| *at <= now).take(limit);
        let jobs =
            due.filter_map(|(_, timer)| if let Timer::StateChange(number) = timer { self.job(*number) } else { None });
        jobs.filter(|job| matches!(job.state, JobState::Leaving(_)))
    }

    /// Writes at most `limit` expiries of jobs and as many other changes that are due at `now`, as effects on the queue `key`. Returns how many are due.
    /// New runs of cron jobs get their numbers from `next_number`. Jobs in the state `Leaving` are skipped, because
    /// moving them needs the other queue (`Tx::queue_forward`).
    pub fn put_overdue(
        &self,
        now: TimeMs,
        limit: usize,
        next_number: &mut dyn FnMut() -> Option<JobNumber>,
        db: u8,
        key: &[u8],
        out: &mut Vec<u8>,
    ) -> usize {
        let due = || self.times.iter().take_while(|(at, _)| *at <= now).take(limit);
        let mut gone: Vec<JobNumber> = self.lanes.values().flat_map(|lane| lane.expired(now)).take(limit).collect();
        let (expired_count, mut moved) = (gone.len(), Vec::<Moved<'_>>::new());
        for (_, timer) in due() {
            match timer {
                Timer::Result(number) => gone.push(*number),
                Timer::Key(taken) => effects::put_key(out, db, key, taken, None),
                Timer::Repeat(name) => self.put_repeated(now, name, next_number, db, key, out),
                Timer::StateChange(number) => {
                    let job = self.job(*number).expect("a job with a record is there");
                    if let JobState::Leaving(_) = job.state {
                        continue;
                    }
                    let record = job.record.expect("only a job with a record has a turn");
                    let (attempts, nacks) = (record.attempts, record.nacks);
                    let (state, error) = if let JobState::Delayed(_) = job.state {
                        (JobState::Waiting, &*record.error)
                    } else {
                        (self.after_failure(&job, attempts, now), LEASE_ENDED)
                    };
                    moved.push((*number, state, Failure { attempts, nacks, error }));
                }
            }
        }
        // Removals come last, because a job may become due and expire at the same time.
        if !moved.is_empty() {
            effects::put_move(out, db, key, &moved);
        }
        if !gone.is_empty() {
            effects::put_remove(out, db, key, effects::RemovalReason::Expired, &gone);
        }
        expired_count + due().count()
    }

    /// Adds one run of the cron job `name`, however many were missed, and sets its next run. Adds no job while the
    /// queue is full or paused, or while the previous run still holds the deduplication key.
    fn put_repeated(
        &self,
        now: TimeMs,
        name: &[u8],
        next_number: &mut dyn FnMut() -> Option<JobNumber>,
        db: u8,
        key: &[u8],
        out: &mut Vec<u8>,
    ) {
        let Some(repeat) = self.repeats.get(name) else { return };
        let options = repeat.options_at(now);
        let is_full = self.settings.length_max != 0 && self.settings.length_max <= self.len() as u64;
        let holder = options.key.and_then(|key| self.holder(key, now));
        let is_dead = |job: Job<'_>| matches!(job.state, JobState::Dead(_) | JobState::Leaving(_));
        let is_taken = holder.is_some_and(|number| !self.job(number).is_some_and(is_dead));
        if !is_full && !is_taken && !self.settings.refuses_jobs() {
            let Some(number) = next_number() else { return };
            let job = NewJob { number, priority: repeat.priority, added_at: now, options, body: &repeat.body };
            effects::put_add(out, db, key, &job);
            if let Some(taken) = options.key {
                effects::put_key(out, db, key, taken, Some((number, None)));
            }
        }
        match next_run(&repeat.line, &repeat.zone, now) {
            Ok(Some(next)) => effects::put_next_run(out, db, key, name, next),
            _ => effects::put_repeat(out, db, key, name, None),
        }
    }
}
