//! A queue of jobs.
//!
//! ```text
//! added ─► waiting ─► leased ─► done
//!    └► delayed ┘ ▲      ├─► waiting or delayed again, in the old place     a worker failed or was too slow
//!                 └──────┴─► dead, maybe in another queue                   it failed for the last time
//! ```
//!
//! Most jobs are only waiting: `lane.rs` packs them densely, in the order of their numbers. A job that was ever delayed
//! or delivered also has a [`Record`]. The next job is the waiting one with the highest priority and the lowest number,
//! so a requeued job regains its old place.
//!
//! | file | what it holds |
//! |---|---|
//! | `lane.rs` | the jobs of one priority |
//! | `bodies.rs` | bodies that are not in the queue itself |
//! | `options.rs` | job options, queue settings, counters |
//! | `overdue.rs` | timed changes: ends of delays and leases, expiry |
//! | `repeat.rs` | cron jobs |
//! | `id.rs` | ids of jobs |
//! | `cursor.rs` | writing a queue into a checkpoint |
//! | `added.rs` | the journal positions of recently added jobs |
//! | `undo.rs` | restoring a queue when a transaction aborts |
//!
//! Deliberately not here: the decisions of commands. Every change records a result, such as a job's new number of
//! attempts, so that a replay gives the same queue (`effect/queue.rs`).
//!
//! Invariants: a job is in exactly one state; `times` holds every pending timer of the queue, but the lanes have the expiries
//! of the jobs.

mod added;
mod bodies;
mod cursor;
mod id;
mod image;
mod lane;
mod options;
mod overdue;
mod repeat;
#[cfg(test)]
mod tests;
mod undo;

pub use added::Added;
pub use bodies::{encode_bodies, find_body};
pub use cursor::QueueCursor;
pub use id::parse_id;
pub use options::{Counters, JobOptions, Settings, SharedBodyId};
pub use repeat::{Repeat, next_run};
pub use undo::SavedQueue;

use self::lane::{Lane, Packed};
use base::{TimeMs, Version};
use std::collections::{BTreeMap, BTreeSet};

/// A job's number: the version of the batch that added it, and its index in that batch. Numbers are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobNumber(pub u64);

/// Maximum jobs that one batch may add, because the index in a batch has 16 bits.
pub const BATCH_JOBS_MAX: u64 = 1 << 16;

impl JobNumber {
    /// The version of the batch that added the job.
    pub(crate) fn version(self) -> Version {
        Version(self.0 >> BATCH_JOBS_MAX.trailing_zeros())
    }

    /// The next number for the batch with this version, which has added `count` jobs; `None` if it may add no more.
    pub fn next_of(version: Version, count: &mut u64) -> Option<JobNumber> {
        let place = *count;
        (place < BATCH_JOBS_MAX).then(|| {
            *count += 1;
            JobNumber(version.0 << BATCH_JOBS_MAX.trailing_zeros() | place)
        })
    }
}

/// A job to be added.
#[derive(Clone, Copy, Debug)]
pub struct NewJob<'a> {
    /// Its number, above all others.
    pub number: JobNumber,
    /// Jobs with a higher priority go first.
    pub priority: u8,
    /// When it was added.
    pub added_at: TimeMs,
    /// Its options.
    pub options: JobOptions<'a>,
    /// The payload for the worker.
    pub body: &'a [u8],
}

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// Ready for delivery.
    Waiting,
    /// It becomes `Waiting` at this time.
    Delayed(TimeMs),
    /// Leased to a worker, until this time if the lease expires.
    Leased(Option<TimeMs>),
    /// It has used up its attempts. The last one failed at this time.
    Dead(TimeMs),
    /// As `Dead`, and the node is about to move it to its dead-letter queue.
    Leaving(TimeMs),
}

/// The delivery state of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    priority: u8,
    /// Its effective priority when it is requeued.
    line: u8,
    state: JobState,
    /// How often it was delivered to a worker.
    pub attempts: u64,
    /// How often a worker returned it.
    pub nacks: u64,
    /// The last worker that received it; empty if that worker gave no name.
    pub worker: Box<[u8]>,
    /// The error of its last failure; empty if none was given.
    pub error: Box<[u8]>,
}

/// The counts and the error that a job's record gets after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure<'a> {
    /// See [`Record::attempts`].
    pub attempts: u64,
    /// See [`Record::nacks`].
    pub nacks: u64,
    /// See [`Record::error`].
    pub error: &'a [u8],
}

/// Where a job's body is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Body<'a> {
    /// In the queue.
    Here(&'a [u8]),
    /// In the string with this name; see `Tx::queue_with_bodies`.
    In(JobNumber),
}

/// A job in the queue.
#[derive(Clone, Copy, Debug)]
pub struct Job<'a> {
    /// Its number.
    pub number: JobNumber,
    /// Its priority.
    pub priority: u8,
    /// When it was added.
    pub added_at: TimeMs,
    /// Its options.
    pub options: JobOptions<'a>,
    /// The payload for the worker, unless the job has a [`JobOptions::shared_body`].
    pub body: Body<'a>,
    /// Its state.
    pub state: JobState,
    /// Its delivery state; `None` for a job that has only ever waited.
    pub record: Option<&'a Record>,
}

impl Job<'_> {
    /// How often it was delivered to a worker.
    pub fn attempts(&self) -> u64 {
        self.record.map_or(0, |record| record.attempts)
    }

    /// How often a worker returned it.
    pub fn nacks(&self) -> u64 {
        self.record.map_or(0, |record| record.nacks)
    }
}

/// How a job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Outcome {
    /// It was deleted, or it expired.
    Deleted = 0,
    /// A worker completed it.
    Done = 1,
}

/// The result of a finished job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobResult {
    /// How it ended.
    pub outcome: Outcome,
    /// The worker's result.
    pub bytes: Box<[u8]>,
    until: TimeMs,
}

/// The job that holds a deduplication key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Holder {
    number: JobNumber,
    /// `None`: for as long as the job exists.
    until: Option<TimeMs>,
}

/// What a timer of the queue is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// The end of a job's delay or lease, or its move to a dead-letter queue.
    StateChange(JobNumber),
    /// The expiry of a result.
    Result(JobNumber),
    /// The release of a deduplication key.
    Key(Box<[u8]>),
    /// The next run of a cron job.
    Repeat(Box<[u8]>),
}

/// A job queue with priorities, delays, leases, results and cron jobs.
#[derive(Debug, Default)]
pub struct Queue {
    lanes: BTreeMap<u8, Lane>,
    records: BTreeMap<JobNumber, Record>,
    /// Waiting jobs that have a record, by effective priority.
    requeued: BTreeSet<(u8, JobNumber)>,
    keys: BTreeMap<Box<[u8]>, Holder>,
    results: BTreeMap<JobNumber, JobResult>,
    repeats: BTreeMap<Box<[u8]>, Repeat>,
    /// The default dead-letter queue; empty for none.
    dead_to: Box<[u8]>,
    times: BTreeSet<(TimeMs, Timer)>,
    settings: Settings,
    counters: Counters,
    leased_count: usize,
    dead_count: usize,
    /// The sum of [`JobOptions::body_bytes`] over the waiting jobs. `has_sizes` says whether any job ever had that
    /// option.
    waiting_bytes: u64,
    has_sizes: bool,
    /// The number of jobs in any state that have that option, and its sum over them.
    sized_count: usize,
    sized_bytes: u64,
    /// Heap bytes of everything but the lanes, roughly.
    other_bytes: usize,
    /// Strings of bodies that no job needs any more. The transaction that changes the queue removes them.
    unneeded: Vec<JobNumber>,
    /// Number of jobs with a shared body.
    shared_count: usize,
    /// The shared body of each job that was removed. The transaction that changes the queue lowers their reference counts.
    released: Vec<SharedBodyId>,
}

/// The estimated overhead of a record, a key, a result or a timer, allowing for partly filled tree nodes.
const ROW_BYTES: usize = 96;

impl Queue {
    /// Whether the queue holds no state at all, so that its key can be deleted.
    pub fn is_blank(&self) -> bool {
        let is_empty = self.lanes.is_empty() && self.results.is_empty() && self.keys.is_empty();
        is_empty && self.repeats.is_empty() && self.dead_to.is_empty() && self.settings == Settings::default()
    }

    /// Number of waiting jobs.
    pub fn len(&self) -> usize {
        self.requeued.len() + self.lanes.values().map(Lane::untouched_count).sum::<usize>()
    }

    /// Bytes of the bodies of waiting jobs. Only jobs with [`JobOptions::body_bytes`] count.
    pub fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes
    }

    /// Number of jobs in any state that have [`JobOptions::body_bytes`].
    pub fn sized_count(&self) -> usize {
        self.sized_count
    }

    /// Bytes of the bodies of those jobs.
    pub fn sized_bytes(&self) -> u64 {
        self.sized_bytes
    }

    /// The oldest leased job, if it is among the first `examined_max` jobs that have a record.
    pub fn first_leased(&self, examined_max: usize) -> Option<JobNumber> {
        let mut records = self.records.iter().take(if self.leased_count == 0 { 0 } else { examined_max });
        records.find(|(_, record)| matches!(record.state, JobState::Leased(_))).map(|(number, _)| *number)
    }

    /// Whether no job is waiting.
    pub fn is_empty(&self) -> bool {
        self.requeued.is_empty() && self.lanes.values().all(|lane| lane.untouched_count() == 0)
    }

    /// Number of leased jobs.
    pub fn leased_count(&self) -> usize {
        self.leased_count
    }

    /// Number of dead jobs.
    pub fn dead_count(&self) -> usize {
        self.dead_count
    }

    /// Number of delayed jobs.
    pub fn delayed_count(&self) -> usize {
        self.records.len() - self.requeued.len() - self.leased_count - self.dead_count
    }

    /// Its settings, which are the defaults for its jobs.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Its lifetime counters.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Heap bytes.
    pub fn heap_bytes(&self) -> usize {
        size_of::<Queue>() + self.other_bytes + self.lanes.values().map(Lane::heap_bytes).sum::<usize>()
    }

    /// The bytes with which its body strings repeat what it has about their jobs.
    pub(crate) fn repeated_bytes(&self) -> usize {
        self.lanes.values().map(Lane::moved_count).sum::<usize>() * bodies::ROW_BYTES
    }

    /// Number of parts that are freed one by one.
    pub fn part_count(&self) -> usize {
        self.records.len() + self.times.len() + self.lanes.values().map(Lane::block_count).sum::<usize>()
    }

    /// When its next timer is due.
    pub fn next_time(&self) -> Option<TimeMs> {
        self.lanes.values().filter_map(Lane::next_expiry).chain(self.times.first().map(|(at, _)| *at)).min()
    }

    /// The waiting jobs, in delivery order.
    pub fn waiting_jobs(&self) -> impl Iterator<Item = JobNumber> {
        self.priorities().flat_map(|priority| self.waiting_of(priority))
    }

    /// As [`Queue::waiting_jobs`], but in every third delivery, a job of priority 0 goes first if it is the older one. So
    /// urgent jobs cannot starve the others.
    pub fn alternating_jobs(&self) -> impl Iterator<Item = JobNumber> {
        let urgent = self.priorities().filter(|priority| *priority != 0).flat_map(|priority| self.waiting_of(priority));
        let mut urgent = urgent.peekable();
        let mut normal = self.waiting_of(0).peekable();
        (self.counters.delivered % 3..).map_while(move |turn| match (urgent.peek(), normal.peek()) {
            (Some(one), Some(other)) if turn % 3 == 2 && other < one => normal.next(),
            _ => urgent.next().or_else(|| normal.next()),
        })
    }

    /// The priorities that may have waiting jobs, descending.
    fn priorities(&self) -> impl Iterator<Item = u8> {
        // Requeued jobs may have an effective priority for which there is no lane.
        let highest = self.lanes.last_key_value().map(|(priority, _)| *priority);
        let highest = highest.max(self.requeued.last().map(|(line, _)| *line));
        std::iter::successors(highest, |priority| {
            let lane = self.lanes.range(..*priority).next_back().map(|(priority, _)| *priority);
            lane.max(self.requeued.range(..(*priority, JobNumber(0))).next_back().map(|(line, _)| *line))
        })
    }

    /// The waiting jobs with this effective priority, by number.
    fn waiting_of(&self, priority: u8) -> impl Iterator<Item = JobNumber> {
        let requeued = self.requeued.range((priority, JobNumber(0))..=(priority, JobNumber(u64::MAX)));
        let untouched = self.lanes.get(&priority).into_iter().flat_map(Lane::untouched);
        let (mut requeued, mut untouched) = (requeued.map(|(_, number)| *number).peekable(), untouched.peekable());
        std::iter::from_fn(move || match (requeued.peek(), untouched.peek()) {
            (Some(one), Some(other)) if one < other => requeued.next(),
            (Some(_), None) => requeued.next(),
            _ => untouched.next(),
        })
    }

    /// Counts of waiting jobs by priority. A priority may appear several times.
    pub fn waiting_counts(&self) -> impl Iterator<Item = (u8, usize)> {
        let untouched = self.lanes.iter().map(|(priority, lane)| (*priority, lane.untouched_count()));
        let requeued = self.requeued.iter().filter_map(|(_, number)| Some((self.records.get(number)?.priority, 1)));
        untouched.chain(requeued)
    }

    /// The job with this number.
    pub fn job(&self, number: JobNumber) -> Option<Job<'_>> {
        let record = self.records.get(&number);
        let (priority, packed) = match record {
            Some(record) => (record.priority, self.lanes.get(&record.priority)?.get(number)?),
            None => self.lanes.iter().find_map(|(priority, lane)| Some((*priority, lane.get(number)?)))?,
        };
        Some(self.unpacked(priority, packed))
    }

    fn unpacked<'q>(&'q self, priority: u8, packed: Packed<'q>) -> Job<'q> {
        let Packed { number, added_at, is_touched, options, body } = packed;
        let record = if is_touched { self.records.get(&number) } else { None };
        let state = record.map_or(JobState::Waiting, |record| record.state);
        Job { number, priority, added_at, options, body, state, record }
    }

    /// All jobs of a priority from `start` on, by number.
    pub fn jobs_of(&self, priority: u8, start: JobNumber) -> impl DoubleEndedIterator<Item = Job<'_>> {
        let packed = self.lanes.get(&priority).into_iter().flat_map(move |lane| lane.jobs(start));
        packed.map(move |packed| self.unpacked(priority, packed))
    }

    /// All jobs in any state, by descending priority and then by number. With `after`, only the jobs after that one.
    pub fn jobs(&self, after: Option<(u8, JobNumber)>) -> impl Iterator<Item = Job<'_>> {
        let highest = after.map_or(u8::MAX, |(priority, _)| priority);
        self.lanes.range(..=highest).rev().flat_map(move |(priority, _)| {
            let start =
                after.filter(|(first, _)| first == priority).map_or(0, |(_, number)| number.0.saturating_add(1));
            self.jobs_of(*priority, JobNumber(start))
        })
    }

    /// The leased jobs, the oldest first. With `after`, only those with a greater number.
    pub fn leased(&self, after: Option<JobNumber>) -> impl Iterator<Item = Job<'_>> {
        let records = self.records.range(JobNumber(after.map_or(0, |number| number.0.saturating_add(1)))..);
        let leased = records.filter(|(_, record)| matches!(record.state, JobState::Leased(_)));
        leased.take(self.leased_count).filter_map(|(number, _)| self.job(*number))
    }

    /// The dead jobs, the oldest first.
    pub fn dead(&self) -> impl Iterator<Item = JobNumber> {
        let dead = self.records.iter().filter(|(_, record)| matches!(record.state, JobState::Dead(_)));
        dead.map(|(number, _)| *number)
    }

    /// When the oldest job was added, whatever its state.
    pub fn oldest(&self) -> Option<TimeMs> {
        self.lanes.values().filter_map(|lane| lane.jobs(JobNumber(0)).next()).map(|job| job.added_at).min()
    }

    /// The job that holds a deduplication key at `now`. That job may already be finished.
    pub fn holder(&self, key: &[u8], now: TimeMs) -> Option<JobNumber> {
        let holder = self.keys.get(key)?;
        holder.until.is_none_or(|until| now < until).then_some(holder.number)
    }

    /// The result of a finished job, unless it has expired at `now`.
    pub fn result(&self, number: JobNumber, now: TimeMs) -> Option<&JobResult> {
        self.results.get(&number).filter(|result| now < result.until)
    }

    /// Adds a job. Returns false if its number is not above all others of its priority.
    pub fn add(&mut self, job: &NewJob<'_>) -> bool {
        self.counters.added += 1;
        let lane = self.lanes.entry(job.priority).or_default();
        if !lane.push(job, job.options.due.is_some()) {
            return false;
        }
        self.has_sizes |= job.options.body_bytes.is_some();
        self.sized_count += usize::from(job.options.body_bytes.is_some());
        self.sized_bytes += job.options.body_bytes.unwrap_or(0);
        self.shared_count += usize::from(job.options.shared_body.is_some());
        if job.options.due.is_none() {
            self.waiting_bytes += job.options.body_bytes.unwrap_or(0);
        }
        if let Some(due) = job.options.due {
            let (worker, error) = (Box::default(), Box::default());
            let (priority, state) = (job.priority, JobState::Delayed(due));
            let record = Record { priority, line: priority, state, attempts: 0, nacks: 0, worker, error };
            self.put_record(job.number, record);
        }
        true
    }

    /// Leases a job to a worker, or changes when its lease ends.
    pub fn lease(&mut self, number: JobNumber, worker: &[u8], until: Option<TimeMs>, attempts: u64) {
        self.change_record(number, |record| {
            record.state = JobState::Leased(until);
            record.attempts = attempts;
            record.worker = worker.into();
        });
    }

    /// Sets a leased or waiting job to another state: waiting, delayed or dead.
    pub fn settle(&mut self, number: JobNumber, state: JobState, failure: &Failure<'_>) {
        self.counters.buried += u64::from(matches!(state, JobState::Dead(_)));
        self.change_record(number, |record| {
            record.state = state;
            record.attempts = failure.attempts;
            record.nacks = failure.nacks;
            record.error = failure.error.into();
        });
    }

    /// Removes a job, and the result of an earlier one. Returns whether the job was there.
    pub fn remove(&mut self, number: JobNumber) -> bool {
        self.remove_result(number);
        let Some((priority, shared_body)) = self.count_out(number) else { return false };
        let lane = self.lanes.get_mut(&priority).expect("the job was found there");
        self.unneeded.extend(lane.remove(number));
        self.released.extend(shared_body);
        if lane.is_empty() {
            self.lanes.remove(&priority);
        }
        true
    }

    /// Removes all that refers to a job, except its slot. Returns its priority and its shared body, if the job exists.
    fn count_out(&mut self, number: JobNumber) -> Option<(u8, Option<SharedBodyId>)> {
        let job = self.job(number)?;
        let (priority, shared_body) = (job.priority, job.options.shared_body);
        let body_bytes = job.options.body_bytes;
        let key = job.options.key.filter(|key| self.keys.get(*key) == Some(&Holder { number, until: None }));
        if let Some(key) = key.map(<[u8]>::to_vec) {
            self.free_key(&key);
        }
        if self.take_record(number).is_none() {
            self.waiting_bytes -= self.size_of(priority, number);
        }
        self.sized_count -= usize::from(body_bytes.is_some());
        self.sized_bytes -= body_bytes.unwrap_or(0);
        self.shared_count -= usize::from(shared_body.is_some());
        Some((priority, shared_body))
    }

    /// Records that the bodies of the jobs from `first` to `last` of a priority are now in `string`.
    pub fn move_bodies(&mut self, priority: u8, string: JobNumber, first: JobNumber, last: JobNumber) {
        if let Some(lane) = self.lanes.get_mut(&priority) {
            lane.move_bodies(string, first, last);
        }
    }

    /// The priority and the first and last number of the jobs whose bodies should be spilled next, if any are worth it.
    pub fn spillable(&self) -> Option<(u8, JobNumber, JobNumber)> {
        self.lanes.iter().find_map(|(priority, lane)| lane.spillable().map(|jobs| (*priority, jobs.first, jobs.last)))
    }

    /// The strings with bodies of its jobs.
    pub fn strings(&self) -> impl Iterator<Item = JobNumber> {
        self.lanes.values().flat_map(Lane::strings)
    }

    /// Takes the body strings whose last job was removed since the last call.
    pub fn take_unneeded(&mut self) -> Vec<JobNumber> {
        std::mem::take(&mut self.unneeded)
    }

    /// The shared body of each job that has one.
    pub fn shared_bodies(&self) -> impl Iterator<Item = SharedBodyId> {
        self.jobs(None).filter_map(|job| job.options.shared_body).take(self.shared_count)
    }

    /// The shared body of each job that was removed since the last call.
    pub fn take_released(&mut self) -> Vec<SharedBodyId> {
        std::mem::take(&mut self.released)
    }

    /// Removes a job and stores its result.
    pub fn put_result(&mut self, number: JobNumber, outcome: Outcome, bytes: &[u8], until: TimeMs) {
        self.remove(number);
        self.insert_result(number, JobResult { outcome, bytes: bytes.into(), until });
    }

    fn insert_result(&mut self, number: JobNumber, result: JobResult) {
        self.other_bytes += ROW_BYTES + result.bytes.len();
        self.put_time(result.until, Timer::Result(number));
        self.results.insert(number, result);
    }

    fn remove_result(&mut self, number: JobNumber) {
        if let Some(result) = self.results.remove(&number) {
            self.other_bytes -= ROW_BYTES + result.bytes.len();
            self.drop_time(result.until, Timer::Result(number));
        }
    }

    /// Reserves a deduplication key for a job: until `until`, or else for as long as the job exists.
    pub fn hold_key(&mut self, key: &[u8], number: JobNumber, until: Option<TimeMs>) {
        self.free_key(key);
        self.other_bytes += ROW_BYTES + key.len();
        if let Some(until) = until {
            self.put_time(until, Timer::Key(key.into()));
        }
        self.keys.insert(key.into(), Holder { number, until });
    }

    /// Releases a deduplication key.
    pub fn free_key(&mut self, key: &[u8]) {
        let Some(holder) = self.keys.remove(key) else { return };
        self.other_bytes -= ROW_BYTES + key.len();
        if let Some(until) = holder.until {
            self.drop_time(until, Timer::Key(key.into()));
        }
    }

    /// The default dead-letter queue; empty for none.
    pub fn default_dead_to(&self) -> &[u8] {
        &self.dead_to
    }

    /// Sets the default dead-letter queue; empty for none.
    pub fn set_dead_to(&mut self, target: &[u8]) {
        self.dead_to = target.into();
    }

    /// The cron jobs, by name.
    pub fn repeats(&self) -> impl ExactSizeIterator<Item = (&[u8], &Repeat)> {
        self.repeats.iter().map(|(name, repeat)| (&**name, repeat))
    }

    /// Sets or removes the cron job with this name.
    pub fn set_repeat(&mut self, name: &[u8], repeat: Option<Repeat>) {
        if let Some(old) = self.repeats.remove(name) {
            self.other_bytes -= ROW_BYTES + name.len() + old.heap_bytes();
            self.drop_time(old.next, Timer::Repeat(name.into()));
        }
        if let Some(repeat) = repeat {
            self.other_bytes += ROW_BYTES + name.len() + repeat.heap_bytes();
            self.put_time(repeat.next, Timer::Repeat(name.into()));
            self.repeats.insert(name.into(), repeat);
        }
    }

    /// Sets the next run of a cron job.
    pub fn set_next_run(&mut self, name: &[u8], next: TimeMs) {
        if let Some(repeat) = self.repeats.get(name).cloned() {
            self.set_repeat(name, Some(Repeat { next, ..repeat }));
        }
    }

    /// Sets the settings.
    pub fn set_settings(&mut self, settings: Settings) {
        self.settings = settings;
    }

    /// Sets the counters.
    pub fn set_counters(&mut self, counters: Counters) {
        self.counters = counters;
    }

    /// The counters, for incrementing.
    pub fn counters_mut(&mut self) -> &mut Counters {
        &mut self.counters
    }

    fn change_record(&mut self, number: JobNumber, change: impl FnOnce(&mut Record)) {
        let mut record = if let Some(record) = self.take_record(number) {
            record
        } else {
            let Some(job) = self.job(number) else { return };
            let (priority, worker, error) = (job.priority, Box::default(), Box::default());
            self.waiting_bytes -= self.size_of(priority, number);
            self.lanes.get_mut(&priority).expect("the job was found there").touch(number);
            let line = if self.settings.is_late_first == 1 { u8::MAX } else { priority };
            Record { priority, line, state: JobState::Waiting, attempts: 0, nacks: 0, worker, error }
        };
        change(&mut record);
        self.put_record(number, record);
    }

    /// The bytes that a job contributes to [`Queue::waiting_bytes`].
    fn size_of(&self, priority: u8, number: JobNumber) -> u64 {
        if !self.has_sizes {
            return 0;
        }
        self.lanes.get(&priority).and_then(|lane| lane.get(number)?.options.body_bytes).unwrap_or(0)
    }

    fn put_record(&mut self, number: JobNumber, record: Record) {
        match record.state {
            JobState::Waiting => {
                self.waiting_bytes += self.size_of(record.priority, number);
                self.requeued.insert((record.line, number));
            }
            JobState::Delayed(due) => self.put_time(due, Timer::StateChange(number)),
            JobState::Leased(until) => {
                self.leased_count += 1;
                if let Some(until) = until {
                    self.put_time(until, Timer::StateChange(number));
                }
            }
            JobState::Dead(_) => self.dead_count += 1,
            JobState::Leaving(at) => {
                self.dead_count += 1;
                self.put_time(at, Timer::StateChange(number));
            }
        }
        self.other_bytes += ROW_BYTES + record.worker.len() + record.error.len();
        self.records.insert(number, record);
    }

    fn take_record(&mut self, number: JobNumber) -> Option<Record> {
        let record = self.records.remove(&number)?;
        match record.state {
            JobState::Waiting => {
                self.waiting_bytes -= self.size_of(record.priority, number);
                self.requeued.remove(&(record.line, number));
            }
            JobState::Delayed(due) => self.drop_time(due, Timer::StateChange(number)),
            JobState::Leased(until) => {
                self.leased_count -= 1;
                if let Some(until) = until {
                    self.drop_time(until, Timer::StateChange(number));
                }
            }
            JobState::Dead(_) => self.dead_count -= 1,
            JobState::Leaving(at) => {
                self.dead_count -= 1;
                self.drop_time(at, Timer::StateChange(number));
            }
        }
        self.other_bytes -= ROW_BYTES + record.worker.len() + record.error.len();
        Some(record)
    }

    fn put_time(&mut self, at: TimeMs, timer: Timer) {
        self.other_bytes += ROW_BYTES;
        self.times.insert((at, timer));
    }

    fn drop_time(&mut self, at: TimeMs, timer: Timer) {
        self.other_bytes -= ROW_BYTES;
        assert!(self.times.remove(&(at, timer)), "what ends has its time in the queue");
    }

    /// The queue's content as text, independent of how its jobs are packed. Equal queues have equal texts.
    pub fn describe(&self) -> String {
        let jobs: Vec<Job<'_>> = self.jobs(None).collect();
        let line: Vec<u64> = self.waiting_jobs().map(|number| number.0).collect();
        let Queue { keys, results, repeats, dead_to, settings, counters, .. } = self;
        format!("{jobs:?} in line {line:?} {keys:?} {results:?} {repeats:?} {dead_to:?} {settings:?} {counters:?}")
    }
}

/// Two queues are equal if they have the same content, however it is packed.
impl PartialEq for Queue {
    fn eq(&self, other: &Queue) -> bool {
        self.describe() == other.describe()
    }
}
