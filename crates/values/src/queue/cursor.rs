//! Writes a queue in pieces. `keyspace/src/database/pieces.rs` explains why this is correct although the queue changes meanwhile.
//!
//! ```text
//! settings and cron jobs ─► jobs, each with its state ─► deduplication keys ─► results ─► counters
//! ```

use super::{Body, Counters, Failure, Holder, Job, JobNumber, JobState, Queue};
use crate::effect::{NAMELESS, queue as effects};
use std::ops::Bound;

/// Where the next piece of a queue starts.
pub struct QueueCursor {
    /// The last job when the first piece was written. Later ones are left to replay.
    last: JobNumber,
    counters: Counters,
    next: Next,
}

enum Next {
    Settings,
    Jobs(Option<(u8, JobNumber)>),
    Keys(Option<Box<[u8]>>),
    Results(Option<JobNumber>),
}

impl QueueCursor {
    /// The start of a queue.
    pub fn new(queue: &Queue) -> QueueCursor {
        let last = queue.lanes.values().filter_map(|lane| lane.jobs(JobNumber(0)).next_back());
        let last = last.map(|job| job.number).chain(queue.results.keys().next_back().copied()).max();
        let last = last.unwrap_or_default();
        QueueCursor { last, counters: *queue.counters(), next: Next::Settings }
    }

    /// Appends the next piece. Returns whether it is the last one.
    pub fn put_piece(&mut self, queue: &Queue, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        let is_full = |out: &Vec<u8>| bytes_max <= out.len() - start;
        if matches!(self.next, Next::Settings) {
            effects::put_settings(out, 0, NAMELESS, queue.settings());
            if !queue.dead_to.is_empty() {
                effects::put_dead_to(out, 0, NAMELESS, &queue.dead_to);
            }
            for (name, repeat) in queue.repeats() {
                effects::put_repeat(out, 0, NAMELESS, name, Some(repeat));
            }
            self.next = Next::Jobs(None);
        }
        while let Next::Jobs(after) = self.next {
            let mut next = Next::Keys(None);
            let mut moved = Moved::default();
            for job in queue.jobs(after) {
                if self.last < job.number {
                    // The remaining jobs of this priority are also newer than the first piece. Skip them.
                    next = Next::Jobs(Some((job.priority, JobNumber(u64::MAX))));
                    break;
                }
                if is_full(out) {
                    moved.put(out);
                    return false;
                }
                moved.see(&job, out);
                put_job(&job, out);
                self.next = Next::Jobs(Some((job.priority, job.number)));
            }
            moved.put(out);
            self.next = next;
        }
        if let Next::Keys(after) = &self.next {
            let mut last = after.clone();
            let from = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            for (name, Holder { number, until }) in queue.keys.range::<[u8], _>((from, Bound::Unbounded)) {
                if is_full(out) {
                    self.next = Next::Keys(last);
                    return false;
                }
                effects::put_key(out, 0, NAMELESS, name, Some((*number, *until)));
                last = Some(name.clone());
            }
            self.next = Next::Results(None);
        }
        if let Next::Results(after) = self.next {
            let from = after.map_or(Bound::Unbounded, Bound::Excluded);
            for (number, result) in queue.results.range((from, Bound::Included(self.last))) {
                if is_full(out) {
                    return false;
                }
                effects::put_result(out, 0, NAMELESS, *number, result.outcome, result.until, &result.bytes);
                self.next = Next::Results(Some(*number));
            }
        }
        effects::put_counters(out, 0, NAMELESS, &self.counters);
        true
    }
}

/// Consecutive jobs whose bodies are in one string. They are written without bodies, followed by a `Bodies` effect.
#[derive(Default)]
struct Moved(Option<MovedRow>);

#[derive(Clone, Copy)]
struct MovedRow {
    priority: u8,
    string: JobNumber,
    first: JobNumber,
    last: JobNumber,
}

impl Moved {
    /// Notes the next job, which is about to be written.
    fn see(&mut self, job: &Job<'_>, out: &mut Vec<u8>) {
        let string = if let Body::In(string) = job.body { Some(string) } else { None };
        match &mut self.0 {
            Some(row) if Some(row.string) == string && row.priority == job.priority => row.last = job.number,
            _ => {
                self.put(out);
                let row = |string| MovedRow { priority: job.priority, string, first: job.number, last: job.number };
                self.0 = string.map(row);
            }
        }
    }

    fn put(&mut self, out: &mut Vec<u8>) {
        if let Some(MovedRow { priority, string, first, last }) = self.0.take() {
            effects::put_bodies(out, 0, NAMELESS, priority, string, first, last);
        }
    }
}

/// Writes a job and its delivery state.
fn put_job(job: &Job<'_>, out: &mut Vec<u8>) {
    let Job { number, priority, added_at, options, body, state, record } = *job;
    let body = if let Body::Here(body) = body { body } else { b"" };
    effects::put_add(out, 0, NAMELESS, &super::NewJob { number, priority, added_at, options, body });
    let Some(record) = record else { return };
    // A lease effect sets the worker, and a move effect sets everything else. So a job with a record needs both.
    let failure = Failure { attempts: record.attempts, nacks: record.nacks, error: &record.error };
    let until = if let JobState::Leased(until) = state { until } else { None };
    let attempts = [(number, record.attempts)];
    if let JobState::Leased(_) = state {
        effects::put_move(out, 0, NAMELESS, &[(number, JobState::Waiting, failure)]);
        effects::put_lease(out, 0, NAMELESS, false, &record.worker, until, &attempts);
    } else {
        effects::put_lease(out, 0, NAMELESS, false, &record.worker, until, &attempts);
        effects::put_move(out, 0, NAMELESS, &[(number, state, failure)]);
    }
}
