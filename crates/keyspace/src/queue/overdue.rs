//! What changes in a queue because time has passed, and what becomes of a job that failed.
//!
//! The node's timer, and each command that takes jobs, journals these changes as ordinary effects. Nothing happens by
//! itself: until then, a lease that has ended still counts.

use super::{Ends, Failure, Job, JobNumber, JobState, NewJob, Queue, next_run};
use crate::effect::queue::{self as effects, Moved};
use base::TimeMs;

/// Why a job came back without a worker's word.
const LEASE_ENDED: &[u8] = b"the worker did not answer in time";

impl Queue {
    /// What becomes of `job` if it has failed at `now`, after `attempts`: it waits, at once or later, or it is dead.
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

    /// The queue that gets `job` when it is dead; empty for none.
    pub fn dead_to<'q>(&'q self, job: &Job<'q>) -> &'q [u8] {
        job.options.dead_to.unwrap_or(&self.dead_to)
    }

    /// Dead jobs that are to be moved to another queue, at most `limit`.
    pub fn leaving(&self, now: TimeMs, limit: usize) -> impl Iterator<Item = Job<'_>> {
        let due = self.times.iter().take_while(move |(at, _)| *at <= now);
        let jobs = due.filter_map(|(_, ends)| if let Ends::Turn(number) = ends { self.job(*number) } else { None });
        jobs.filter(|job| matches!(job.state, JobState::Leaving(_))).take(limit)
    }

    /// Writes the changes that are due at `now`, at most `limit` of them, as effects on the queue `key`. Returns how many
    /// there are. Jobs that the clock adds get the numbers that `next_number` gives. Jobs that are leaving stay: they need
    /// another queue ([`Tx::queue_forward`](crate::Tx::queue_forward)).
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
        let (mut moved, mut gone): (Vec<Moved<'_>>, Vec<JobNumber>) = Default::default();
        for (_, ends) in due() {
            match ends {
                Ends::Job(number) | Ends::Result(number) => gone.push(*number),
                Ends::Key(taken) => effects::put_key(out, db, key, taken, None),
                Ends::Repeat(name) => self.put_repeated(now, name, next_number, db, key, out),
                Ends::Turn(number) => {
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
        // Removals come last, for a job may be due and expire at once.
        if !moved.is_empty() {
            effects::put_move(out, db, key, &moved);
        }
        if !gone.is_empty() {
            effects::put_remove(out, db, key, effects::RemovalReason::Expired, &gone);
        }
        due().count()
    }
    /// Adds the job that the clock adds under this name, and sets when it does so next: once, however often it was missed.
    /// Adds nothing while the queue refuses jobs, or while the last such job still has their key.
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
        let options = repeat.terms_at(now);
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
