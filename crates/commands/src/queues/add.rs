//! ADDJOB.

use super::{OVERDUE_MAX, ROW};
use base::TimeMs;
use engine::call::{Call, Flow};
use engine::error::{Error, Limit};
use engine::host::JobEvent;
use engine::job_properties::job_headers;
use engine::refuse;
use engine::spec::{Arity, Flags, Keys, Spec};
use engine::touches::{KeyUse, Touches};
use values::effect::queue::RemovalReason;
use values::queue::{JobNumber, JobOptions, JobState, NewJob, Queue, Settings};

const TOO_LONG: &str = "MAXLEN Queue is already longer than the specified MAXLEN count";

/// Options with an operand.
const OPTIONS: &[(&str, u8)] = &[
    ("REPLICATE", 1),
    ("DELAY", 1),
    ("AT", 1),
    ("RETRY", 1),
    ("TTL", 1),
    ("MAXLEN", 1),
    ("PRIORITY", 1),
    ("KEY", 1),
    ("FOR", 1),
    ("ATTEMPTS", 1),
    ("BACKOFF", 1),
    ("RESULT", 1),
    ("PROPERTIES", 1),
];

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[Spec {
    name: "addjob",
    touches: Touches::keys(&[KeyUse::RW_INSERT]),
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST).and(Flags::MOVABLEKEYS),
    keys: Keys::OneAndBehind { words: &["DEADTO"], from: 4, options: OPTIONS },
    summary: "Adds a job to a queue, creating the queue if needed; returns the job's ID.",
    syntax: "queue job timeout [REPLICATE count] [DELAY seconds | AT unix-time-milliseconds] [RETRY seconds] \
             [TTL seconds] [MAXLEN count [DROP]] [ASYNC] [PRIORITY priority] [KEY name [REPLACE] [RUNNING] [FOR seconds]] \
             [ATTEMPTS count] [BACKOFF seconds [max-seconds]] [DEADTO dead-queue] [RESULT seconds] [PROPERTIES json]",
    handler: add,
    ..ROW
}];

/// What the options say.
#[derive(Default)]
pub(super) struct Options<'a> {
    pub priority: u8,
    pub per_job: JobOptions<'a>,
    pub ttl_ms: Option<u64>,
    length_max: Option<u64>,
    /// MAXLEN makes room instead of refusing.
    drops: bool,
    /// A waiting job with the same key makes way.
    replaces: bool,
    /// A job with the same key that a worker has counts, too.
    counts_running: bool,
    /// The properties for AMQP consumers, in JSON.
    pub properties: Option<&'a [u8]>,
}

impl<'a> Options<'a> {
    /// Reads the options from `at` on.
    pub fn parse(call: &Call<'a>, mut at: usize) -> Result<Options<'a>, Error> {
        let mut options = Options::default();
        while at < call.arg_count() {
            at = options.parse_one(call, at)?;
        }
        Ok(options)
    }

    /// Whether the clock can add such jobs again and again.
    pub fn is_for_repeats(&self) -> bool {
        let Options { per_job, length_max, drops, replaces, counts_running, .. } = self;
        per_job.due.is_none()
            && per_job.hold_ms.is_none()
            && length_max.is_none()
            && !(*drops || *replaces || *counts_running)
    }

    /// Reads the option at `at`. Returns where the next one begins.
    fn parse_one(&mut self, call: &Call<'a>, at: usize) -> Result<usize, Error> {
        if call.is_word(at, "ASYNC") {
            return Ok(at + 1);
        }
        let unknown = || {
            let [name, option] = [0, at].map(|at| String::from_utf8_lossy(call.arg(at)));
            refuse!("ERR {} has no option {option}, or it needs a value", name.to_uppercase())
        };
        if call.arg_count() <= at + 1 {
            return Err(unknown());
        }
        let (value, per_job) = (at + 1, &mut self.per_job);
        if call.is_word(at, "REPLICATE") {
            if 1 < call.count_of(value, "REPLICATE")? {
                return Err(Error::text("NOREPL Not enough reachable nodes for the requested replication level"));
            }
        } else if call.is_word(at, "DELAY") {
            let delay_ms = call.seconds_ms(value, "DELAY")?;
            per_job.due = (delay_ms != 0).then(|| call.after(delay_ms));
        } else if call.is_word(at, "AT") {
            let due = i64::try_from(call.count_of(value, "AT")?).map_err(|_| Error::OutOfRange)?;
            per_job.due = (call.now().0 < due).then_some(TimeMs(due));
        } else if call.is_word(at, "RETRY") {
            per_job.retry_ms = Some(call.seconds_ms(value, "RETRY")?);
        } else if call.is_word(at, "TTL") {
            self.ttl_ms = Some(call.seconds_ms(value, "TTL")?);
        } else if call.is_word(at, "PRIORITY") {
            let priority = call.count_of(value, "PRIORITY")?;
            self.priority = u8::try_from(priority).map_err(|_| refuse!("ERR a priority is a number from 0 to 255"))?;
        } else if call.is_word(at, "ATTEMPTS") {
            per_job.attempts_max = Some(call.count_of(value, "ATTEMPTS")?);
        } else if call.is_word(at, "RESULT") {
            per_job.result_ms = Some(call.seconds_ms(value, "RESULT")?);
        } else if call.is_word(at, "MAXLEN") {
            self.length_max = Some(call.count_of(value, "MAXLEN")?);
            self.drops = at + 2 < call.arg_count() && call.is_word(at + 2, "DROP");
            return Ok(at + 2 + usize::from(self.drops));
        } else if call.is_word(at, "BACKOFF") {
            let first_ms = call.seconds_ms(value, "BACKOFF")?;
            let max_ms = if at + 2 < call.arg_count() { call.seconds_ms(at + 2, "BACKOFF").ok() } else { None };
            per_job.backoff_ms = Some((first_ms, max_ms.unwrap_or(0)));
            return Ok(at + 2 + usize::from(max_ms.is_some()));
        } else if call.is_word(at, "DEADTO") {
            per_job.dead_to = Some(other_queue(call, value)?);
        } else if call.is_word(at, "PROPERTIES") {
            self.properties = Some(call.arg(value));
        } else if call.is_word(at, "KEY") {
            per_job.key = Some(call.arg(value));
            return self.parse_key_options(call, at + 2);
        } else {
            return Err(unknown());
        }
        Ok(at + 2)
    }

    fn parse_key_options(&mut self, call: &Call<'_>, mut at: usize) -> Result<usize, Error> {
        while at < call.arg_count() {
            if call.is_word(at, "REPLACE") {
                self.replaces = true;
            } else if call.is_word(at, "RUNNING") {
                self.counts_running = true;
            } else if call.is_word(at, "FOR") && at + 1 < call.arg_count() {
                self.per_job.hold_ms = Some(call.seconds_ms(at + 1, "FOR")?);
                // The key would be free while the job runs, and taken again afterwards.
                self.counts_running = true;
                at += 1;
            } else {
                break;
            }
            at += 1;
        }
        Ok(at)
    }

    /// The job that has the key already, if it keeps this one out.
    fn same(&self, queue: &Queue, now: TimeMs) -> Option<JobNumber> {
        let number = queue.holder(self.per_job.key?, now)?;
        let counts = match queue.job(number).map(|job| job.state) {
            // Done, but its key is still held.
            None => true,
            Some(JobState::Waiting | JobState::Delayed(_)) => true,
            Some(JobState::Leased(_)) => self.counts_running,
            Some(JobState::Dead(_) | JobState::Leaving(_)) => false,
        };
        counts.then_some(number)
    }
}

pub(super) fn add(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, body) = (call.arg(1), call.arg(2));
    call.block_ms(3)?;
    let mut options = Options::parse(call, 4)?;
    let headers = options.properties.map(|text| job_headers(text, key, call.session.user.name())).transpose()?;
    let now = call.now();
    call.tx.queue_catch_up(key, OVERDUE_MAX)?;
    let (mut settings, mut gone) = (Settings::default(), Vec::new());
    let queue = call.tx.queue(key)?;
    if let Some(queue) = queue {
        settings = *queue.settings();
        if settings.refuses_jobs() {
            return Err(Error::at(Limit::Queue, "PAUSED Queue paused in input, try later"));
        }
        if let Some(same) = options.same(queue, now) {
            let state = queue.job(same).map(|job| job.state);
            if !options.replaces || !matches!(state, Some(JobState::Waiting | JobState::Delayed(_))) {
                call.reply.bulk(&same.id(key));
                return Ok(Flow::Done);
            }
            gone.push(same);
        }
    }
    make_room(queue, &options, &settings, &mut gone)?;
    let ttl_ms = options.ttl_ms.unwrap_or(settings.ttl_ms);
    options.per_job.expires = (ttl_ms != 0).then(|| call.after(ttl_ms));
    let number = call.tx.next_job(key);
    let number = number.ok_or(Error::at(Limit::Size, "ERR a transaction may add at most 65536 jobs"))?;
    // Nothing is refused from here on.
    let per_job = JobOptions { headers: headers.as_deref(), ..options.per_job };
    let job = NewJob { number, priority: options.priority, added_at: now, options: per_job, body };
    call.tx.queue_add(key, &job);
    if !gone.is_empty() {
        call.tx.queue_remove(key, RemovalReason::Deleted, &gone);
    }
    call.count_jobs(key, JobEvent::Added, 1);
    call.reply.bulk(&number.id(key));
    Ok(Flow::Done)
}

/// The name of a queue for dead jobs, which is another one.
pub(super) fn other_queue<'a>(call: &Call<'a>, at: usize) -> Result<&'a [u8], Error> {
    let name = call.arg(at);
    if name == call.arg(1) { Err(refuse!("ERR DEADTO needs the name of another queue")) } else { Ok(name) }
}

/// Refuses the job if the queue is full, or adds the next jobs in line to those that are to go.
fn make_room(
    queue: Option<&Queue>,
    options: &Options<'_>,
    settings: &Settings,
    gone: &mut Vec<JobNumber>,
) -> Result<(), Error> {
    let Some(limit) = options.length_max.or((settings.length_max != 0).then_some(settings.length_max)) else {
        return Ok(());
    };
    let is_in_line = |number: &JobNumber| {
        let job = queue.and_then(|queue| queue.job(*number));
        job.is_some_and(|job| job.state == JobState::Waiting)
    };
    let length = queue.map_or(0, Queue::len) - gone.iter().filter(|number| is_in_line(number)).count();
    let excess = (length as u64 + 1).saturating_sub(limit) as usize;
    if excess == 0 {
        return Ok(());
    }
    if !options.drops || limit == 0 {
        // A limit that the command states is a condition, like NX.
        return Err(if options.length_max.is_some() {
            Error::text(TOO_LONG)
        } else {
            Error::at(Limit::Queue, TOO_LONG)
        });
    }
    let others = queue.into_iter().flat_map(Queue::waiting_jobs).filter(|number| !gone.contains(number));
    let dropped: Vec<JobNumber> = others.take(excess).collect();
    gone.extend(dropped);
    Ok(())
}
