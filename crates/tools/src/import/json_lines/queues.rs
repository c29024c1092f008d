//! Reads the lines of a JSON export that belong to a queue (`export/jobs.rs`): its settings, jobs and cron jobs.
//!
//! Deliberately not here: storing them (`load/queues.rs`).

use super::{Problem, count, items, member, optional, text, time};
use base::TimeMs;
use serde_json::Value;
use values::queue::{Settings, next_run};

/// The longest duration that commands accept.
const SECONDS_MAX: f64 = 1e12;
/// The options that jobs, cron jobs and queues have in common.
const INHERITABLE: [&str; 6] = ["retry", "max_attempts", "backoff", "max_backoff", "result", "deadto"];

const DURATION_TOO_LONG: &str = "a duration that is too long";
const NUMBER_TOO_LARGE: &str = "a number that is too large";
const OWN_DEAD_TO: &str = "a queue that is its own `deadto`";
const PRIORITY_TOO_HIGH: &str = "a priority above 255";

/// One line of a queue.
pub(crate) struct JsonQueue {
    pub db: u64,
    pub name: Vec<u8>,
    /// The expiry time of the whole queue.
    pub expires: Option<TimeMs>,
    pub item: QueueItem,
}

/// What a line of a queue holds.
pub(crate) enum QueueItem {
    /// The settings, and the name of the dead-letter queue.
    Settings(Settings, Vec<u8>),
    Job(Box<JsonJob>),
    /// A job with an option that ADDJOB would refuse. It is listed, and the other lines are imported.
    RefusedJob(&'static str),
    /// The arguments of QREPEAT after the queue.
    CronJob(Vec<Vec<u8>>),
}

/// One job of a queue.
pub(crate) struct JsonJob {
    pub body: Vec<u8>,
    pub priority: u8,
    pub due: Option<TimeMs>,
    pub expires: Option<TimeMs>,
    pub options: Inheritable,
    /// The members that came from the settings of its queue.
    pub inherited: Vec<&'static str>,
    pub key: Option<Vec<u8>>,
    pub hold_ms: Option<u64>,
    /// False if a later job has taken its key.
    pub holds_key: bool,
    pub headers: Option<Vec<u8>>,
    /// Its body counts towards the byte limit of an AMQP queue.
    pub counts_bytes: bool,
    /// The attempts of a dead job. `None` for other jobs.
    pub death: Option<u64>,
    /// It is dead, and has yet to move to its dead-letter queue.
    pub is_moving: bool,
    /// Its last error. In a dead-letter queue, this is why it was moved there.
    pub error: Vec<u8>,
}

impl JsonJob {
    /// The size of its byte strings.
    pub fn bytes(&self) -> usize {
        let optional = [&self.key, &self.headers, &self.options.dead_to].into_iter().flatten();
        self.body.len() + self.error.len() + optional.map(Vec::len).sum::<usize>()
    }
}

/// The members in [`INHERITABLE`].
pub(crate) struct Inheritable {
    pub retry_ms: Option<u64>,
    pub attempts_max: Option<u64>,
    pub backoff_ms: Option<(u64, u64)>,
    pub result_ms: Option<u64>,
    pub dead_to: Option<Vec<u8>>,
}

impl QueueItem {
    /// Reads the `value` of a line of the type `queue`, `job` or `cron`.
    pub(super) fn parse(kind: &str, queue: &[u8], value: &Value) -> Result<QueueItem, Problem> {
        let options = inheritable(queue, value);
        match kind {
            "queue" => settings(value, options?),
            "job" => match options.and_then(|options| job(value, options)) {
                Err(Problem {
                    what: what @ (DURATION_TOO_LONG | NUMBER_TOO_LARGE | OWN_DEAD_TO | PRIORITY_TOO_HIGH),
                    ..
                }) => Ok(QueueItem::RefusedJob(what)),
                parsed => parsed,
            },
            _ => cron_job(value, options?),
        }
    }
}

fn ensure_members(value: &Value, others: &[&str]) -> Result<(), Problem> {
    let is_known = |name: &String| INHERITABLE.contains(&name.as_str()) || others.contains(&name.as_str());
    if value.as_object().ok_or("a `value` that is not an object")?.keys().all(is_known) {
        Ok(())
    } else {
        Err("a job or queue with a JSON member that `larder export` does not write".into())
    }
}

/// A number of seconds, in milliseconds. A tiny duration does not become 0, which has another meaning.
fn duration_ms(value: &Value) -> Result<u64, Problem> {
    let seconds = value.as_f64().filter(|seconds| 0.0 <= *seconds).ok_or("an invalid number of seconds")?;
    if SECONDS_MAX < seconds {
        return Err(DURATION_TOO_LONG.into());
    }
    Ok(((seconds * 1000.0).round() as u64).max(u64::from(0.0 < seconds)))
}

/// A count that a reply can hold.
fn limit(value: &Value) -> Result<u64, Problem> {
    count(value).and_then(|count| i64::try_from(count).and(Ok(count)).or(Err(NUMBER_TOO_LARGE.into())))
}

fn switch(value: &Value) -> Result<bool, Problem> {
    value.as_bool().ok_or("a value other than true and false".into())
}

fn priority(value: &Value) -> Result<u8, Problem> {
    u8::try_from(count(value)?).map_err(|_| PRIORITY_TOO_HIGH.into())
}

fn inheritable(queue: &[u8], value: &Value) -> Result<Inheritable, Problem> {
    let backoff_max_ms = optional(value, "max_backoff", duration_ms)?.unwrap_or(0);
    let dead_to = optional(value, "deadto", text)?;
    if dead_to.as_deref() == Some(queue) {
        return Err(OWN_DEAD_TO.into());
    }
    Ok(Inheritable {
        retry_ms: optional(value, "retry", duration_ms)?,
        attempts_max: optional(value, "max_attempts", limit)?,
        backoff_ms: optional(value, "backoff", duration_ms)?.map(|first_ms| (first_ms, backoff_max_ms)),
        result_ms: optional(value, "result", duration_ms)?,
        dead_to,
    })
}

fn settings(value: &Value, options: Inheritable) -> Result<QueueItem, Problem> {
    ensure_members(value, &["ttl", "maxlen", "pause", "requeue_first"])?;
    let paused = match optional(value, "pause", text)?.as_deref() {
        None | Some(b"none") => 0,
        Some(b"in") => Settings::PAUSED_IN,
        Some(b"out") => Settings::PAUSED_OUT,
        Some(b"all") => Settings::PAUSED_IN | Settings::PAUSED_OUT,
        Some(_) => return Err("a `pause` other than in, out, all and none".into()),
    };
    let settings = Settings {
        retry_ms: options.retry_ms.unwrap_or(Settings::default().retry_ms),
        ttl_ms: optional(value, "ttl", duration_ms)?.unwrap_or(0),
        length_max: optional(value, "maxlen", limit)?.unwrap_or(0),
        attempts_max: options.attempts_max.unwrap_or(0),
        backoff_ms: options.backoff_ms.map_or(0, |(first_ms, _)| first_ms),
        // A queue can have a maximum without a backoff.
        backoff_max_ms: optional(value, "max_backoff", duration_ms)?.unwrap_or(0),
        result_ms: options.result_ms.unwrap_or(0),
        paused,
        is_late_first: optional(value, "requeue_first", switch)?.map_or(0, u64::from),
    };
    Ok(QueueItem::Settings(settings, options.dead_to.unwrap_or_default()))
}

fn job(value: &Value, options: Inheritable) -> Result<QueueItem, Problem> {
    const STATE: [&str; 8] = ["body", "id", "state", "moving", "error", "attempts", "holds_key", "inherited"];
    const OPTIONS: [&str; 7] = ["priority", "at_ms", "expires_ms", "key", "key_for", "properties", "counts_bytes"];
    ensure_members(value, &[&STATE[..], &OPTIONS].concat())?;
    let names = if value["inherited"].is_null() { &[] } else { member(value, "inherited", items)? };
    let known = |name: &Value| INHERITABLE.into_iter().find(|known| name.as_str() == Some(*known));
    let inherited = names.iter().map(known).collect::<Option<_>>().ok_or("an unknown option in `inherited`")?;
    let death = if value["state"] == "dead" { Some(optional(value, "attempts", limit)?.unwrap_or(0)) } else { None };
    Ok(QueueItem::Job(Box::new(JsonJob {
        body: member(value, "body", text)?,
        priority: optional(value, "priority", priority)?.unwrap_or(0),
        due: optional(value, "at_ms", time)?,
        expires: optional(value, "expires_ms", time)?,
        options,
        inherited,
        key: optional(value, "key", text)?,
        hold_ms: optional(value, "key_for", duration_ms)?,
        holds_key: optional(value, "holds_key", switch)?.unwrap_or(true),
        headers: optional(value, "properties", text)?,
        counts_bytes: optional(value, "counts_bytes", switch)?.unwrap_or(false),
        death,
        is_moving: optional(value, "moving", switch)?.unwrap_or(false),
        error: optional(value, "error", text)?.unwrap_or_default(),
    })))
}

fn cron_job(value: &Value, options: Inheritable) -> Result<QueueItem, Problem> {
    ensure_members(value, &["name", "body", "cron", "zone", "priority", "ttl", "key"])?;
    let line = member(value, "cron", text)?;
    let zone = optional(value, "zone", text)?.unwrap_or_else(|| b"UTC".to_vec());
    next_run(&line, &zone, TimeMs(0)).map_err(|_| "an invalid `cron` or an unknown `zone`")?;
    let seconds = |ms: u64| format!("{}.{:03}", ms / 1000, ms % 1000).into_bytes();
    let digits = |number: u64| number.to_string().into_bytes();
    let operands = [
        ("CRON", Some(line)),
        ("ZONE", Some(zone)),
        ("PRIORITY", Some(digits(optional(value, "priority", priority)?.unwrap_or(0).into()))),
        ("TTL", optional(value, "ttl", duration_ms)?.map(seconds)),
        ("KEY", optional(value, "key", text)?),
        ("RETRY", options.retry_ms.map(seconds)),
        ("ATTEMPTS", options.attempts_max.map(digits)),
        ("RESULT", options.result_ms.map(seconds)),
        ("DEADTO", options.dead_to),
    ];
    let mut args = vec![member(value, "name", text)?, member(value, "body", text)?];
    for (word, operand) in operands {
        args.extend(operand.into_iter().flat_map(|operand| [word.into(), operand]));
    }
    if let Some((first_ms, max_ms)) = options.backoff_ms {
        args.extend([b"BACKOFF".to_vec(), seconds(first_ms), seconds(max_ms)]);
    }
    Ok(QueueItem::CronJob(args))
}
