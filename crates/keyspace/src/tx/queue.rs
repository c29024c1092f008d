//! Queues in a transaction.
//!
//! Before calling a function that changes a queue, the same transaction must have called [`Tx::queue`] for the key and
//! found a queue or nothing.

use super::shared_bodies::{body_name, find_shared_body};
use super::{Stop, Tx};
use crate::index::entry::Stored;
use crate::partition::Partition;
use base::TimeMs;
use journal::Position;
use values::databases::bodies_db;
use values::effect;
use values::effect::queue as effects;
use values::effect::queue::{Moved, RemovalReason};
use values::queue::{Body, Failure, Job, JobNumber, JobOptions, JobState, NewJob, Outcome, Queue, Repeat, Settings};
use values::queue::{encode_bodies, find_body};
use values::value::{Kind, Value};

/// A larger body is stored in a separate string from the start, so it can be spilled without being written again.
const BODY_HERE_BYTES_MAX: usize = 4 << 10;

/// Reads the bodies of jobs, wherever they are.
#[derive(Clone, Copy)]
pub struct Bodies<'t> {
    partition: &'t Partition,
    /// The last locked partition. It holds the shared bodies, if any were requested.
    last: &'t Partition,
    /// The database of their strings.
    db: u8,
}

impl<'t> Bodies<'t> {
    /// The body of a requested job.
    ///
    /// # Panics
    /// When the job was not among those given to [`Tx::queue_with_bodies`].
    pub fn of(&self, job: &Job<'t>) -> &'t [u8] {
        if let Some(id) = job.options.shared_body {
            return find_shared_body(self.last, self.db, id).expect("the job was asked for");
        }
        let string = match job.body {
            Body::Here(body) => return body,
            Body::In(string) => string,
        };
        self.find(string, job.number).expect("the job was asked for")
    }

    fn find(&self, string: JobNumber, number: JobNumber) -> Option<&'t [u8]> {
        let place = self.partition.find(self.db, &string.string_name())?;
        match self.partition.index(self.db).entry(place).stored() {
            Stored::Inline(bytes) => find_body(bytes, number),
            Stored::Boxed(Value::Bytes(bytes)) => find_body(bytes, number),
            _ => None,
        }
    }
}

impl Tx<'_> {
    /// The queue at `key`.
    ///
    /// # Errors
    /// As [`Tx::string`].
    pub fn queue(&mut self, key: &[u8]) -> Result<Option<&Queue>, Stop> {
        let Some(found) = self.find(key) else { return Ok(None) };
        if found.kind != Kind::Queue {
            return Err(Stop::WrongType);
        }
        self.ensure_resident(key, found)?;
        match self.entry(found).stored() {
            Stored::Boxed(Value::Queue(queue)) => Ok(Some(queue)),
            _ => unreachable!("a resident queue is boxed"),
        }
    }

    /// The number of the next job that this transaction adds to `key`; `None` if it has added as many as it may.
    pub fn next_job(&mut self, key: &[u8]) -> Option<JobNumber> {
        let part = self.part_of(key);
        let version = self.parts[part].guard.version().next();
        JobNumber::next_of(version, &mut self.job_count)
    }

    /// A journal position that covers the records that added these jobs. Later changes to the jobs may be after it.
    pub fn jobs_end(&self, key: &[u8], jobs: &[JobNumber]) -> Position {
        let partition = &self.parts[self.part_of(key)].guard;
        let last = jobs.iter().max().and_then(|last| partition.added.end_of(*last));
        last.unwrap_or(partition.revealed)
    }

    /// The queue at `key`, with the bodies of some of its jobs. Unknown jobs are ignored.
    ///
    /// # Errors
    /// As [`Tx::string`]. `Unreadable` also if a repair has discarded a body.
    pub fn queue_with_bodies(
        &mut self,
        key: &[u8],
        wanted: &[JobNumber],
    ) -> Result<Option<(&Queue, Bodies<'_>)>, Stop> {
        let Some(queue) = self.queue(key)? else { return Ok(None) };
        let (mut apart, mut shared) = (Vec::new(), Vec::new());
        for job in wanted.iter().filter_map(|number| queue.job(*number)) {
            match (job.options.shared_body, job.body) {
                (Some(id), _) => shared.push(id),
                (None, Body::In(string)) => apart.push((string, job.number)),
                (None, Body::Here(_)) => {}
            }
        }
        shared.sort_unstable();
        shared.dedup();
        let part = self.part_of(key);
        let db = bodies_db(self.parts[part].guard.physical(self.db));
        // Request all missing bodies together, so that one restart of the command is enough.
        let mut is_missing = false;
        for strings in apart.chunk_by(|one, other| one.0 == other.0) {
            let name = strings[0].0.string_name();
            let (found, _) = self.peek_at(part, db, &name).ok_or(Stop::Unreadable)?;
            if !self.no_touch {
                self.touch(found);
            }
            match self.ensure_resident(&name, found) {
                Err(Stop::Spilled) => is_missing = true,
                other => other?,
            }
        }
        for id in &shared {
            match self.ensure_shared_resident(db, *id) {
                Err(Stop::Spilled) => is_missing = true,
                other => other?,
            }
        }
        if is_missing {
            return Err(Stop::Spilled);
        }
        let bodies = Bodies { partition: &self.parts[part].guard, last: &self.parts[self.parts.len() - 1].guard, db };
        if apart.iter().any(|(string, number)| bodies.find(*string, *number).is_none())
            || shared.iter().any(|id| find_shared_body(bodies.last, db, *id).is_none())
        {
            return Err(Stop::Unreadable);
        }
        let place = bodies.partition.find(bodies.partition.physical(self.db), key);
        let stored =
            place.map(|place| bodies.partition.index(bodies.partition.physical(self.db)).entry(place).stored());
        match stored {
            Some(Stored::Boxed(Value::Queue(queue))) => Ok(Some((queue, bodies))),
            _ => unreachable!("the queue was just found"),
        }
    }

    /// At most the size of the bodies of these jobs, and the part of it that is spilled. Reads no body.
    ///
    /// # Errors
    /// As [`Tx::queue`].
    pub fn queue_body_bytes(&mut self, key: &[u8], wanted: &[JobNumber]) -> Result<(usize, usize), Stop> {
        let Some(queue) = self.queue(key)? else { return Ok((0, 0)) };
        let (mut bytes, mut apart, mut shared) = (0, Vec::new(), Vec::new());
        for job in wanted.iter().filter_map(|number| queue.job(*number)) {
            match (job.options.shared_body, job.body) {
                (Some(id), _) => shared.push(id),
                (None, Body::In(string)) if apart.last() == Some(&string) => {}
                (None, Body::In(string)) => apart.push(string),
                (None, Body::Here(body)) => bytes += body.len(),
            }
        }
        let last = if shared.is_empty() { 0 } else { self.lock_last_partition() };
        let part = self.part_of(key);
        let db = bodies_db(self.parts[part].guard.physical(self.db));
        let mut spilled_bytes = 0;
        let mut add = |part, name: &[u8]| {
            let Some((found, entry)) = self.peek_at(part, db, name) else { return };
            let string_bytes =
                if let Stored::Boxed(value) = entry.stored() { value.bytes() } else { entry.value_bytes() };
            bytes += string_bytes;
            spilled_bytes += if found.is_spilled { string_bytes } else { 0 };
        };
        for string in apart {
            add(part, &string.string_name());
        }
        for id in shared {
            add(last, &body_name(id));
        }
        Ok((bytes, spilled_bytes))
    }

    /// Adds a job with a number from [`Tx::next_job`]. Creates the queue if absent. If the job has a
    /// [`JobOptions::shared_body`], its own body is ignored.
    pub fn queue_add(&mut self, key: &[u8], job: &NewJob<'_>) {
        let body = if job.options.shared_body.is_some() { b"" } else { job.body };
        let (number, priority, is_large) = (job.number, job.priority, BODY_HERE_BYTES_MAX < body.len());
        let body = if is_large { b"" } else { body };
        let applied = self.change(key, |out, db| effects::put_add(out, db, key, &NewJob { body, ..*job }));
        assert!(applied.added == 1, "numbers of jobs grow");
        if let Some(id) = job.options.shared_body {
            let part = self.part_of(key);
            let db = self.parts[part].guard.physical(self.db);
            self.parts[part].guard.job_bodies.note_references(db, id, 1);
        } else if is_large {
            let part = self.part_of(key);
            let db = self.parts[part].guard.physical(self.db);
            self.put_bodies(part, db, key, priority, &encode_bodies(&[(number, job.body)]), (number, number));
        }
        if let Some(name) = job.options.key {
            self.queue_hold_key(key, name, job.number, None);
        }
    }

    /// Puts a string with the bodies of the jobs from `first` to `last`.
    fn put_bodies(
        &mut self,
        part: usize,
        db: u8,
        key: &[u8],
        priority: u8,
        string: &[u8],
        (first, last): (JobNumber, JobNumber),
    ) {
        self.change_unannotated(part, |out| effect::put_string(out, bodies_db(db), &first.string_name(), None, string));
        self.change_unannotated(part, |out| effects::put_bodies(out, db, key, priority, first, first, last));
    }

    /// Moves job bodies of a queue in the one locked partition into at most `limit` strings, and spills those. Each
    /// string is journaled immediately, as its own batch. Returns the number of strings and the bytes freed.
    pub fn queue_spill_bodies(&mut self, db: u8, key: &[u8], limit: usize) -> (usize, usize) {
        assert!(!self.has_changes(), "this is no part of another batch");
        let (mut count, before) = (0, self.parts[0].guard.used_bytes());
        while count < limit
            && let Some(string) = self.queue_move_bodies(db, key)
        {
            self.commit_changes();
            let part = &mut self.parts[0];
            *self.spare = part.take_changes();
            self.spare.clear();
            let place = part.guard.find(bodies_db(db), &string).expect("it was just put there");
            part.guard.spill(bodies_db(db), place);
            count += 1;
        }
        (count, before.saturating_sub(self.parts[0].guard.used_bytes()))
    }

    /// Moves the oldest bodies that are worth spilling into a string. Returns its key.
    fn queue_move_bodies(&mut self, db: u8, key: &[u8]) -> Option<[u8; 8]> {
        let (_, entry) = self.peek_at(0, db, key)?;
        let Stored::Boxed(Value::Queue(queue)) = entry.stored() else { return None };
        let (priority, first, last) = queue.spillable()?;
        let jobs = queue.jobs_of(priority, first).take_while(|job| job.number <= last);
        let bodies =
            jobs.filter_map(|job| if let Body::Here(body) = job.body { Some((job.number, body)) } else { None });
        let string = encode_bodies(&bodies.collect::<Vec<_>>());
        self.put_bodies(0, db, key, priority, &string, (first, last));
        Some(first.string_name())
    }

    /// Leases jobs to a worker, and sets each job's number of attempts. If `is_new` is false, this is a renewal, not a
    /// delivery.
    pub fn queue_lease(
        &mut self,
        key: &[u8],
        is_new: bool,
        worker: &[u8],
        until: Option<TimeMs>,
        jobs: &[(JobNumber, u64)],
    ) {
        let part = self.part_of(key);
        if is_new {
            self.count_taken(jobs.len() as u64);
        }
        self.change_silently(part, key, |out, db| effects::put_lease(out, db, key, is_new, worker, until, jobs));
    }

    /// Sets leased or waiting jobs to another state: waiting, delayed or dead.
    pub fn queue_move(&mut self, key: &[u8], jobs: &[Moved<'_>]) {
        self.change(key, |out, db| effects::put_move(out, db, key, jobs));
    }

    /// Removes jobs, and results of earlier ones. Returns how many jobs were there.
    pub fn queue_remove(&mut self, key: &[u8], why: RemovalReason, numbers: &[JobNumber]) -> u64 {
        if matches!(why, RemovalReason::Done | RemovalReason::Deleted) {
            self.count_taken(numbers.len() as u64);
        }
        // This wakes waiters for the sake of AWAITJOB. GETJOB gains nothing from a removal.
        self.change(key, |out, db| effects::put_remove(out, db, key, why, numbers)).removed
    }

    /// Stores the result of a finished job.
    pub fn queue_result(&mut self, key: &[u8], number: JobNumber, outcome: Outcome, until: TimeMs, bytes: &[u8]) {
        self.count_taken(1);
        self.change(key, |out, db| effects::put_result(out, db, key, number, outcome, until, bytes));
    }

    /// Reserves a deduplication key for a job: until `until`, or else for as long as the job exists.
    pub fn queue_hold_key(&mut self, key: &[u8], name: &[u8], number: JobNumber, until: Option<TimeMs>) {
        let part = self.part_of(key);
        self.change_silently(part, key, |out, db| effects::put_key(out, db, key, name, Some((number, until))));
    }

    /// Sets the default dead-letter queue; empty for none. Creates the queue if absent.
    pub fn queue_set_dead_to(&mut self, key: &[u8], target: &[u8]) {
        self.change(key, |out, db| effects::put_dead_to(out, db, key, target));
    }

    /// Sets or removes the cron job with this name. Setting one creates the queue if absent.
    pub fn queue_repeat(&mut self, key: &[u8], name: &[u8], repeat: Option<&Repeat>) {
        self.change(key, |out, db| effects::put_repeat(out, db, key, name, repeat));
    }

    /// Leaves a dead job where it is, because it cannot be moved to `target`.
    pub fn queue_keep_dead(&mut self, key: &[u8], number: JobNumber, target: &[u8], reason: &str) {
        let now = self.now;
        let Ok(Some(queue)) = self.queue(key) else { return };
        let Some(job) = queue.job(number).filter(|job| matches!(job.state, JobState::Leaving(_))) else { return };
        let error = job.record.map_or(&b""[..], |record| &record.error);
        let error = [error, b" (not moved to ", target, b": ", reason.as_bytes(), b")"].concat();
        let (attempts, nacks) = (job.attempts(), job.nacks());
        self.queue_move(key, &[(number, JobState::Dead(now), Failure { attempts, nacks, error: &error })]);
    }

    /// Moves a dead job to its dead-letter queue. If that queue rejects it, the job stays dead, and its error says why.
    /// Both queues must be locked.
    ///
    /// # Errors
    /// As [`Tx::queue_with_bodies`].
    pub fn queue_forward(&mut self, key: &[u8], number: JobNumber) -> Result<(), Stop> {
        let now = self.now;
        let Some((queue, bodies)) = self.queue_with_bodies(key, &[number])? else { return Ok(()) };
        let is_leaving = |job: &Job<'_>| matches!(job.state, JobState::Leaving(_));
        let Some(job) = queue.job(number).filter(is_leaving) else { return Ok(()) };
        let (priority, shared_body, body) = (job.priority, job.options.shared_body, bodies.of(&job).to_vec());
        let error = job.record.map_or_default(|record| record.error.to_vec());
        let target = queue.dead_to(&job).to_vec();
        let mut ttl_ms = 0;
        self.load_key(&target)?;
        let refusal = match self.queue(&target) {
            _ if target == key => Some("it is this queue"),
            Err(Stop::WrongType) => Some("the key has another type"),
            Err(stop) => return Err(stop),
            Ok(Some(other)) if other.settings().refuses_jobs() => Some("it is paused"),
            Ok(Some(other)) if other.settings().length_max.wrapping_sub(1) < other.len() as u64 => Some("it is full"),
            Ok(other) => {
                ttl_ms = other.map_or(0, |other| other.settings().ttl_ms);
                None
            }
        };
        if let Some(refusal) = refusal {
            self.queue_keep_dead(key, number, &target, refusal);
            return Ok(());
        }
        let moved = self.next_job(&target).expect("this transaction adds one job");
        let expires = (ttl_ms != 0).then(|| TimeMs(now.0.saturating_add_unsigned(ttl_ms)));
        let options = JobOptions { expires, shared_body, ..JobOptions::default() };
        self.queue_add(&target, &NewJob { number: moved, priority, added_at: now, options, body: &body });
        if !error.is_empty() {
            self.queue_move(&target, &[(moved, JobState::Waiting, Failure { attempts: 0, nacks: 0, error: &error })]);
        }
        self.queue_remove(key, RemovalReason::Forwarded, &[number]);
        Ok(())
    }

    /// Sets the queue's settings. Creates the queue if absent.
    pub fn queue_set(&mut self, key: &[u8], settings: &Settings) {
        self.change(key, |out, db| effects::put_settings(out, db, key, settings));
    }

    /// Applies at most `limit` timed changes of a queue that are due. The timer may not have reached them yet.
    ///
    /// # Errors
    /// As [`Tx::queue`].
    pub fn queue_catch_up(&mut self, key: &[u8], limit: usize) -> Result<(), Stop> {
        let now = self.expiry_cutoff();
        let Some(queue) = self.queue(key)? else { return Ok(()) };
        if queue.next_time().is_none_or(|at| now < at) {
            return Ok(());
        }
        let part = self.part_of(key);
        let db = self.parts[part].guard.physical(self.db);
        let (version, mut job_count) = (self.parts[part].guard.version().next(), self.job_count);
        let Some(queue) = self.queue(key)? else { return Ok(()) };
        let mut changes = Vec::new();
        queue.put_overdue(now, limit, &mut || JobNumber::next_of(version, &mut job_count), db, key, &mut changes);
        self.job_count = job_count;
        self.change_encoded(part, &changes);
        self.signal(part, key);
        Ok(())
    }
}
