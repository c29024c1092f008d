//! Effects on a queue, and their encoding after the tag, database and key.
//!
//! ```text
//! 50 add        number priority:u8 added_at options body:bytes
//! 51 lease      is_new:u8 worker:bytes until:time? count (number attempts)*
//! 52 move       count (number state:u8 at:time? attempts nacks error:bytes)*
//!               state: 0 waiting, 1 delayed, 2 dead, 3 dead and about to move to the dead-letter queue
//! 53 remove     why:u8 count number*
//! 54 standing   kind:u8     0 name:bytes │ 1 name:bytes next:time │ 3 dead_to:bytes
//!                           2 name:bytes next:time line:bytes zone:bytes priority:u8 options body:bytes
//! 55 key        name:bytes held:u8 (number until:time?)?           held = 0: the key is free
//! 56 settings   see queue/options.rs
//! 57 result     number outcome:u8 until result:bytes
//! 58 bodies     priority:u8 string first last                      the bodies of these jobs are in this string
//! 59 counters   see queue/options.rs
//! ```
//!
//! Numbers, times and counts are varints; `time?` is 0 for none, else the time + 1. An effect identifies each job by
//! its number and records its resulting state. An effect on an absent job changes only counters.
//!
//! Deliberately not here: what the states mean. See `queue/mod.rs`.

use super::{Items, put_expires, put_head_of, read_expires, read_items};
use crate::queue::{Counters, Failure, JobNumber, JobOptions, JobState, NewJob, Outcome, Repeat, Settings};
use base::codec::{put_bytes, put_varint};
use base::{Reader, TimeMs, Truncated};

const ADD: u8 = 50;
const LEASE: u8 = 51;
const MOVE: u8 = 52;
const REMOVE: u8 = 53;
/// State that outlives all jobs: cron jobs, and the default dead-letter queue.
const STANDING: u8 = 54;
const KEY: u8 = 55;
const SETTINGS: u8 = 56;
const RESULT: u8 = 57;
const BODIES: u8 = 58;
const COUNTERS: u8 = 59;

/// The tags of effects on queues.
pub(super) const TAGS: std::ops::RangeInclusive<u8> = ADD..=COUNTERS;

/// Why jobs are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RemovalReason {
    /// A command deleted them.
    Deleted = 0,
    /// Workers completed them.
    Done = 1,
    /// They, or their results, have expired.
    Expired = 2,
    /// They were moved to a dead-letter queue.
    Forwarded = 3,
}

/// One change to a queue.
#[derive(Clone, Debug)]
pub enum QueueChange<'a> {
    /// A job is added. The queue is created if absent.
    Add(NewJob<'a>),
    /// Jobs are leased to a worker.
    Lease {
        /// Whether this is a delivery, not just a renewal of the lease.
        is_new: bool,
        /// The worker's name; may be empty.
        worker: &'a [u8],
        /// When the lease ends, if it does.
        until: Option<TimeMs>,
        /// `(number attempts)*`.
        jobs: Items<'a>,
    },
    /// Leased or waiting jobs get another state: waiting, delayed or dead.
    Move {
        /// `(number state failure)*`.
        jobs: Items<'a>,
    },
    /// Jobs and results are removed.
    Remove {
        /// Why.
        why: RemovalReason,
        /// `number*`.
        jobs: Items<'a>,
    },
    /// A cron job is set or removed.
    Repeat {
        /// Its name.
        name: &'a [u8],
        /// What is added, and when.
        repeat: Option<Repeat>,
    },
    /// The default dead-letter queue is set; empty for none. The queue is created if absent.
    DeadTo(&'a [u8]),
    /// The next run of a cron job is set.
    NextRun {
        /// Its name.
        name: &'a [u8],
        /// When.
        next: TimeMs,
    },
    /// A deduplication key is reserved or released.
    Key {
        /// The key.
        name: &'a [u8],
        /// For which job, and until when.
        holder: Option<(JobNumber, Option<TimeMs>)>,
    },
    /// The settings change. The queue is created if absent.
    Settings(Settings),
    /// A job is removed, and its result is stored.
    Result {
        /// The job.
        number: JobNumber,
        /// How it ended.
        outcome: Outcome,
        /// Until when the result is kept.
        until: TimeMs,
        /// The worker's result.
        bytes: &'a [u8],
    },
    /// The bodies of jobs are in a string from now on.
    Bodies {
        /// The jobs' priority.
        priority: u8,
        /// The string; see `queue/bodies.rs`.
        string: JobNumber,
        /// The first job.
        first: JobNumber,
        /// The last one.
        last: JobNumber,
    },
    /// The counters are set.
    Counters(Counters),
}

/// A job that is moved: its number, its new state, which is not a lease, and its counts.
pub type Moved<'a> = (JobNumber, JobState, Failure<'a>);

impl<'a> Items<'a> {
    /// The jobs of a `Lease`, each with its number of attempts.
    pub fn leased(&self) -> impl Iterator<Item = (JobNumber, u64)> + use<'a> {
        self.each(|reader| Ok((read_number(reader)?, reader.varint()?)))
    }

    /// The jobs of a `Move`.
    pub fn moved(&self) -> impl Iterator<Item = Moved<'a>> + use<'a> {
        self.each(read_moved)
    }

    /// The jobs of a `Remove`.
    pub fn numbers(&self) -> impl Iterator<Item = JobNumber> + use<'a> {
        self.each(read_number)
    }
}

fn read_number(reader: &mut Reader<'_>) -> Result<JobNumber, Truncated> {
    reader.varint().map(JobNumber)
}

fn read_time(reader: &mut Reader<'_>) -> Result<TimeMs, Truncated> {
    i64::try_from(reader.varint()?).map(TimeMs).map_err(|_| Truncated)
}

fn read_failure<'a>(reader: &mut Reader<'a>) -> Result<Failure<'a>, Truncated> {
    Ok(Failure { attempts: reader.varint()?, nacks: reader.varint()?, error: reader.bytes()? })
}

fn read_moved<'a>(reader: &mut Reader<'a>) -> Result<Moved<'a>, Truncated> {
    let number = read_number(reader)?;
    let state = match (reader.u8()?, read_expires(reader)?) {
        (0, None) => JobState::Waiting,
        (1, Some(at)) => JobState::Delayed(at),
        (2, Some(at)) => JobState::Dead(at),
        (3, Some(at)) => JobState::Leaving(at),
        _ => return Err(Truncated),
    };
    Ok((number, state, read_failure(reader)?))
}

fn read_flag(reader: &mut Reader<'_>) -> Result<bool, Truncated> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Truncated),
    }
}

fn read_why(reader: &mut Reader<'_>) -> Result<RemovalReason, Truncated> {
    match reader.u8()? {
        0 => Ok(RemovalReason::Deleted),
        1 => Ok(RemovalReason::Done),
        2 => Ok(RemovalReason::Expired),
        3 => Ok(RemovalReason::Forwarded),
        _ => Err(Truncated),
    }
}

fn read_standing<'a>(reader: &mut Reader<'a>) -> Result<QueueChange<'a>, Truncated> {
    let (kind, name) = (reader.u8()?, reader.bytes()?);
    Ok(match kind {
        0 => QueueChange::Repeat { name, repeat: None },
        1 => QueueChange::NextRun { name, next: read_time(reader)? },
        2 => {
            let (next, line, zone) = (read_time(reader)?, reader.bytes()?.into(), reader.bytes()?.into());
            let (priority, mut options) = (reader.u8()?, Vec::new());
            JobOptions::decode(reader)?.encode(&mut options);
            let (options, body) = (options.into(), reader.bytes()?.into());
            QueueChange::Repeat { name, repeat: Some(Repeat { next, line, zone, priority, options, body }) }
        }
        3 => QueueChange::DeadTo(name),
        _ => return Err(Truncated),
    })
}

fn read_outcome(reader: &mut Reader<'_>) -> Result<Outcome, Truncated> {
    Ok(if read_flag(reader)? { Outcome::Done } else { Outcome::Deleted })
}

impl<'a> QueueChange<'a> {
    /// Whether the change creates a queue that is absent.
    pub fn creates(&self) -> bool {
        match self {
            QueueChange::Add(_) | QueueChange::Settings(_) | QueueChange::DeadTo(_) => true,
            QueueChange::Repeat { repeat, .. } => repeat.is_some(),
            _ => false,
        }
    }

    /// Reads what follows the key.
    pub(super) fn decode(tag: u8, reader: &mut Reader<'a>) -> Result<QueueChange<'a>, Truncated> {
        Ok(match tag {
            ADD => QueueChange::Add(NewJob {
                number: read_number(reader)?,
                priority: reader.u8()?,
                added_at: read_time(reader)?,
                options: JobOptions::decode(reader)?,
                body: reader.bytes()?,
            }),
            LEASE => QueueChange::Lease {
                is_new: read_flag(reader)?,
                worker: reader.bytes()?,
                until: read_expires(reader)?,
                jobs: read_items(reader, |reader| {
                    reader.varint()?;
                    reader.varint().map(drop)
                })?,
            },
            MOVE => QueueChange::Move { jobs: read_items(reader, |reader| read_moved(reader).map(drop))? },
            REMOVE => QueueChange::Remove {
                why: read_why(reader)?,
                jobs: read_items(reader, |reader| reader.varint().map(drop))?,
            },
            STANDING => read_standing(reader)?,
            KEY => QueueChange::Key {
                name: reader.bytes()?,
                holder: if read_flag(reader)? { Some((read_number(reader)?, read_expires(reader)?)) } else { None },
            },
            SETTINGS => QueueChange::Settings(Settings::decode(reader)?),
            RESULT => QueueChange::Result {
                number: read_number(reader)?,
                outcome: read_outcome(reader)?,
                until: read_time(reader)?,
                bytes: reader.bytes()?,
            },
            BODIES => QueueChange::Bodies {
                priority: reader.u8()?,
                string: read_number(reader)?,
                first: read_number(reader)?,
                last: read_number(reader)?,
            },
            COUNTERS => QueueChange::Counters(Counters::decode(reader)?),
            _ => return Err(Truncated),
        })
    }
}

fn put_time(out: &mut Vec<u8>, at: TimeMs) {
    put_varint(out, at.0.max(0) as u64);
}

/// Writes an `Add`.
pub fn put_add(out: &mut Vec<u8>, db: u8, key: &[u8], job: &NewJob<'_>) {
    out.reserve(key.len() + job.body.len() + 40);
    put_head_of(out, ADD, db, key);
    put_varint(out, job.number.0);
    out.push(job.priority);
    put_time(out, job.added_at);
    job.options.encode(out);
    put_bytes(out, job.body);
}

/// Writes a `Lease`.
pub fn put_lease(
    out: &mut Vec<u8>,
    db: u8,
    key: &[u8],
    is_new: bool,
    worker: &[u8],
    until: Option<TimeMs>,
    jobs: &[(JobNumber, u64)],
) {
    put_head_of(out, LEASE, db, key);
    out.push(u8::from(is_new));
    put_bytes(out, worker);
    put_expires(out, until);
    put_varint(out, jobs.len() as u64);
    for (number, attempts) in jobs {
        put_varint(out, number.0);
        put_varint(out, *attempts);
    }
}

/// Writes a `Move`.
///
/// # Panics
/// When a state is a lease.
pub fn put_move(out: &mut Vec<u8>, db: u8, key: &[u8], jobs: &[Moved<'_>]) {
    put_head_of(out, MOVE, db, key);
    put_varint(out, jobs.len() as u64);
    for (number, state, failure) in jobs {
        put_varint(out, number.0);
        let (state, at) = match state {
            JobState::Waiting => (0, None),
            JobState::Delayed(at) => (1, Some(*at)),
            JobState::Dead(at) => (2, Some(*at)),
            JobState::Leaving(at) => (3, Some(*at)),
            JobState::Leased(_) => panic!("a lease names its worker"),
        };
        out.push(state);
        put_expires(out, at);
        put_varint(out, failure.attempts);
        put_varint(out, failure.nacks);
        put_bytes(out, failure.error);
    }
}

/// Writes a `Remove`.
pub fn put_remove(out: &mut Vec<u8>, db: u8, key: &[u8], why: RemovalReason, numbers: &[JobNumber]) {
    put_head_of(out, REMOVE, db, key);
    out.push(why as u8);
    put_varint(out, numbers.len() as u64);
    for number in numbers {
        put_varint(out, number.0);
    }
}

/// Writes a `Repeat`.
pub fn put_repeat(out: &mut Vec<u8>, db: u8, key: &[u8], name: &[u8], repeat: Option<&Repeat>) {
    put_standing(out, db, key, if repeat.is_some() { 2 } else { 0 }, name);
    let Some(Repeat { next, line, zone, priority, options, body }) = repeat else { return };
    put_time(out, *next);
    put_bytes(out, line);
    put_bytes(out, zone);
    out.push(*priority);
    out.extend_from_slice(options);
    put_bytes(out, body);
}

/// Writes a `NextRun`.
pub fn put_next_run(out: &mut Vec<u8>, db: u8, key: &[u8], name: &[u8], next: TimeMs) {
    put_standing(out, db, key, 1, name);
    put_time(out, next);
}

/// Writes a `DeadTo`.
pub fn put_dead_to(out: &mut Vec<u8>, db: u8, key: &[u8], target: &[u8]) {
    put_standing(out, db, key, 3, target);
}

fn put_standing(out: &mut Vec<u8>, db: u8, key: &[u8], kind: u8, name: &[u8]) {
    put_head_of(out, STANDING, db, key);
    out.push(kind);
    put_bytes(out, name);
}

/// Writes a `Key`.
pub fn put_key(out: &mut Vec<u8>, db: u8, key: &[u8], name: &[u8], holder: Option<(JobNumber, Option<TimeMs>)>) {
    put_head_of(out, KEY, db, key);
    put_bytes(out, name);
    out.push(u8::from(holder.is_some()));
    if let Some((number, until)) = holder {
        put_varint(out, number.0);
        put_expires(out, until);
    }
}

/// Writes a `Settings`.
pub fn put_settings(out: &mut Vec<u8>, db: u8, key: &[u8], settings: &Settings) {
    put_head_of(out, SETTINGS, db, key);
    settings.encode(out);
}

/// Writes a `Result`.
pub fn put_result(
    out: &mut Vec<u8>,
    db: u8,
    key: &[u8],
    number: JobNumber,
    outcome: Outcome,
    until: TimeMs,
    bytes: &[u8],
) {
    put_head_of(out, RESULT, db, key);
    put_varint(out, number.0);
    out.push(outcome as u8);
    put_time(out, until);
    put_bytes(out, bytes);
}

/// Writes a `Bodies`.
pub fn put_bodies(
    out: &mut Vec<u8>,
    db: u8,
    key: &[u8],
    priority: u8,
    string: JobNumber,
    first: JobNumber,
    last: JobNumber,
) {
    put_head_of(out, BODIES, db, key);
    out.push(priority);
    for number in [string, first, last] {
        put_varint(out, number.0);
    }
}

/// Writes a `Counters`.
pub fn put_counters(out: &mut Vec<u8>, db: u8, key: &[u8], counters: &Counters) {
    put_head_of(out, COUNTERS, db, key);
    counters.encode(out);
}

/// One effect of each tag, for tests.
#[cfg(test)]
pub(super) fn one_of_each() -> Vec<Vec<u8>> {
    let mut all = vec![Vec::new(); 12];
    let (one, other) = (JobNumber(1 << 16), JobNumber(9 << 16 | 1));
    let options = JobOptions { due: Some(TimeMs(9)), key: Some(b"k"), ..JobOptions::default() };
    let failure = Failure { attempts: 300, nacks: 1, error: b"no" };
    put_add(&mut all[0], 0, b"q", &NewJob { number: one, priority: 3, added_at: TimeMs(5), options, body: b"body" });
    put_lease(&mut all[1], 0, b"q", true, b"w", Some(TimeMs(7)), &[(one, 1), (other, 300)]);
    let (later, dead) = (JobState::Delayed(TimeMs(8)), JobState::Dead(TimeMs(9)));
    put_move(
        &mut all[2],
        0,
        b"q",
        &[(one, JobState::Waiting, failure), (other, later, failure), (other, dead, failure)],
    );
    put_remove(&mut all[3], 0, b"q", RemovalReason::Done, &[one, other]);
    put_key(&mut all[4], 0, b"q", b"k", Some((one, Some(TimeMs(9)))));
    put_settings(&mut all[5], 0, b"q", &Settings::default());
    put_result(&mut all[6], 0, b"q", one, Outcome::Done, TimeMs(9), b"ok");
    put_counters(&mut all[7], 0, b"q", &Counters { added: 5, ..Counters::default() });
    put_bodies(&mut all[8], 0, b"q", 3, one, one, other);
    put_dead_to(&mut all[11], 0, b"q", b"dead");
    put_next_run(&mut all[9], 0, b"q", b"daily", TimeMs(9));
    let (line, zone, mut encoded) = (b"* * * * *".as_slice().into(), b"UTC".as_slice().into(), Vec::new());
    options.encode(&mut encoded);
    let (options, body) = (encoded.into(), b"body".as_slice().into());
    put_repeat(
        &mut all[10],
        0,
        b"q",
        b"daily",
        Some(&Repeat { next: TimeMs(9), line, zone, priority: 3, options, body }),
    );
    all
}
