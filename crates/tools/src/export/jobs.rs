//! Writes a queue as lines of JSON: its settings, each job, and each cron job. `import/json_lines/queues.rs` reads this format.
//!
//! ```json
//! {"db":0,"key":"mail","type":"queue","value":{"retry":0.5,"maxlen":1000}}
//! {"db":0,"key":"mail","type":"job","value":{"body":"order:7","id":"D-0000000002000-mail","state":"queued","retry":0.5,"inherited":["retry"]}}
//! {"db":0,"key":"mail","type":"cron","value":{"name":"daily","body":"digest","cron":"0 6 * * *","zone":"UTC"}}
//! ```
//! A job has the options that apply to it, and `inherited` names those that come from its queue. The jobs of one priority
//! are in the order in which they were added. Cron jobs come last, so that none runs before an import has added the jobs.

use super::lines::put_text;
use super::report::{Loss, Report};
use super::unexpected;
use crate::remote::{Connection, Failure};
use std::collections::{BTreeSet, HashSet};
use std::fmt::{Display, Write as _};
use std::io::{self, Write};
use values::queue::Settings;
use wire::value::Value;

/// The error of DUMP for a queue.
pub(super) const NOT_DUMPED: &str = "a queue cannot be dumped";
const PAGE_COUNT: &[u8] = b"100";

/// The name of a field in a reply, and of its member in the file. A field that ends in `-ms` is written in seconds,
/// a point in time as it is.
type Names = (&'static str, &'static str);

/// The options that a job can inherit from its queue.
const INHERITABLE: [Names; 6] = [
    ("retry-ms", "retry"),
    ("max-attempts", "max_attempts"),
    ("backoff-ms", "backoff"),
    ("max-backoff-ms", "max_backoff"),
    ("result-ms", "result"),
    ("deadto", "deadto"),
];
const ONLY_OWN: [Names; 3] = [("key", "key"), ("key-for-ms", "key_for"), ("properties", "properties")];
const OF_JOB: [Names; 7] = [
    ("id", "id"),
    ("state", "state"),
    ("error", "error"),
    ("priority", "priority"),
    ("at", "at_ms"),
    ("expires", "expires_ms"),
    ("attempts", "attempts"),
];

/// A field of a map in RESP2.
fn field<'j>(map: &'j Value, name: &str) -> &'j Value {
    let found = map.elements().as_chunks::<2>().0.iter().find(|pair| pair[0].as_bytes() == Some(name.as_bytes()));
    found.map_or(&Value::Null, |pair| &pair[1])
}

/// Whether a field is absent, 0 or empty.
fn is_blank(value: &Value) -> bool {
    value.integer() == 0 && value.as_bytes().is_none_or(<[u8]>::is_empty)
}

/// The members of a line's `value`, each after a comma.
#[derive(Default)]
struct Members(String);

impl Members {
    fn put_json(&mut self, member: &str, json: impl Display) {
        let _ = write!(self.0, ",\"{member}\":{json}");
    }

    /// Writes a field of `map`, unless it is absent.
    fn put(&mut self, map: &Value, (name, member): Names) {
        match field(map, name) {
            Value::Integer(ms) if name.ends_with("-ms") => {
                let seconds = format!("{}.{:03}", ms / 1000, ms % 1000);
                self.put_json(member, seconds.trim_end_matches('0').trim_end_matches('.'));
            }
            Value::Integer(number) => self.put_json(member, number),
            Value::Bulk(text) => {
                self.put_json(member, "");
                put_text(&mut self.0, text);
            }
            _ => {}
        }
    }

    /// As [`Members::put`] for each field that is not blank. `retry` is always written, because its default is not 0.
    fn put_filled(&mut self, map: &Value, names: &[Names]) {
        for names in names.iter().filter(|(name, member)| *member == "retry" || !is_blank(field(map, name))) {
            self.put(map, *names);
        }
    }

    /// Writes the options that a job or cron job has itself, also those that are 0.
    fn put_own(&mut self, own: &Value) {
        INHERITABLE.into_iter().chain(ONLY_OWN).for_each(|names| self.put(own, names));
    }
}

/// Writes the lines of one queue.
struct Lines<'l> {
    out: &'l mut dyn Write,
    db: u64,
    queue: &'l [u8],
    /// The reply of PEXPIRETIME.
    expires_ms: i64,
}

impl Lines<'_> {
    fn write(&mut self, kind: &str, members: &Members) -> io::Result<()> {
        let mut line = format!("{{\"db\":{},\"key\":", self.db);
        put_text(&mut line, self.queue);
        let _ = write!(line, ",\"type\":\"{kind}\",\"value\":{{{}}}", members.0.trim_start_matches(','));
        if 0 <= self.expires_ms {
            let _ = write!(line, ",\"expires_ms\":{}", self.expires_ms);
        }
        line.push_str("}\n");
        self.out.write_all(line.as_bytes())
    }
}

/// Writes a queue, and reports what the lines lack.
pub(super) fn write(
    connection: &mut Connection,
    db: u64,
    queue: &[u8],
    out: &mut dyn Write,
    report: &mut Report,
) -> Result<(), Failure> {
    let expires_ms = connection.execute(&[b"PEXPIRETIME", queue])?.integer();
    let mut lines = Lines { out, db, queue, expires_ms };
    let statistics = if_available(connection.execute(&[b"QSTAT", queue, b"OPTIONS"]))?;
    let is_exact = statistics.is_some();
    let statistics = statistics.unwrap_or(Value::Null);
    let settings = field(&statistics, "options");
    if let Some(members) = settings_members(settings, &statistics) {
        lines.write("queue", &members)?;
    }
    let has_own = is_exact || if_available(scan(connection, queue, b"0", b"own"))?.is_some();
    let detail: &[u8] = if has_own { b"own" } else { b"options" };
    let (mut cursor, mut keys, mut losses) = (b"0".to_vec(), HashSet::new(), BTreeSet::new());
    loop {
        let page = scan(connection, queue, &cursor, detail)?;
        let [next, jobs] = page.elements() else { return Err(unexpected()) };
        for job in jobs.elements() {
            let rounded = (!is_exact).then(|| rounded_options(job, &mut losses));
            let own = rounded.as_ref().unwrap_or_else(|| field(job, "own"));
            let is_waiting = matches!(field(job, "state").as_bytes(), Some(b"queued" | b"delayed"));
            let is_holder = if has_own { field(job, "holds-key").integer() == 1 } else { is_waiting };
            // A key may pass to another job during the scan, and an import would drop the second holder.
            let holds_key = field(own, "key").as_bytes().map(|key| is_holder && keys.insert(key.to_vec()));
            lines.write("job", &job_members(job, own, settings, holds_key))?;
        }
        cursor = next.to_bytes();
        if cursor == b"0" {
            break;
        }
    }
    for cron_job in field(settings, "cron-jobs").elements() {
        lines.write("cron", &cron_members(cron_job))?;
    }
    report.add(Loss::Note, "queues without the results and keys of finished jobs, and AMQP declarations", queue);
    for reason in losses {
        report.add(Loss::Attribute, reason, queue);
    }
    if is_exact { Ok(()) } else { report_without_settings(connection, queue, report) }
}

fn scan(connection: &mut Connection, queue: &[u8], cursor: &[u8], detail: &[u8]) -> Result<Value, Failure> {
    connection.execute(&[b"JSCAN", cursor, b"COUNT", PAGE_COUNT, b"QUEUE", queue, b"REPLY", detail])
}

/// Returns `None` if the user may not run a command, or the server lacks it or one of its options. A temporary refusal stays
/// an error.
fn if_available(reply: Result<Value, Failure>) -> Result<Option<Value>, Failure> {
    const LASTING: [&str; 4] = ["NOPERM", "syntax error", "unknown command", "wrong number of arguments"];
    match reply {
        Err(Failure::Refused(why)) if LASTING.iter().any(|start| why.starts_with(start)) => Ok(None),
        reply => reply.map(Some),
    }
}

/// Reports what a queue lacks if QSTAT has not given its settings and cron jobs.
fn report_without_settings(connection: &mut Connection, queue: &[u8], report: &mut Report) -> Result<(), Failure> {
    let reason = "queues without settings, and perhaps without FOR and fractions of seconds; these need a server of \
                  release 0.4 or later, and permission for QSTAT";
    report.add(Loss::Note, reason, queue);
    match connection.execute(&[b"QREPEAT", queue]) {
        Ok(repeats) if repeats.elements().is_empty() => {}
        Ok(_) => report.add(Loss::Attribute, "queues without their cron jobs", queue),
        Err(Failure::Refused(_)) => {
            report.add(Loss::Note, "queues whose cron jobs are neither written nor listed", queue);
        }
        Err(failure) => return Err(failure),
    }
    Ok(())
}

/// The field `own` of a job, if it has one, and its other options in whole seconds. `losses` gets the reasons for which that
/// makes the export incomplete.
fn rounded_options(job: &Value, losses: &mut BTreeSet<&'static str>) -> Value {
    let exact = field(job, "own");
    let lacks = |name: &str| *field(exact, name) == Value::Null;
    if lacks("properties") && field(job, "has-properties").integer() != 0 {
        losses.insert("queues without the AMQP or gearman properties of their jobs");
    }
    if lacks("retry-ms") && field(job, "retry").integer() == 0 {
        losses.insert("queues with a RETRY below one second, written as 0, which delivers a job at most once");
    }
    let mut own = exact.elements().to_vec();
    for (name, _) in INHERITABLE.into_iter().chain(ONLY_OWN).filter(|(name, _)| lacks(name)) {
        let value = match name.strip_suffix("-ms") {
            Some(seconds) => Value::Integer(field(job, seconds).integer().saturating_mul(1000)),
            None => field(job, name).clone(),
        };
        if name == "retry-ms" || !is_blank(&value) {
            own.extend([Value::Bulk(name.into()), value]);
        }
    }
    Value::Array(own)
}

/// Returns `None` if the queue has the default settings.
fn settings_members(settings: &Value, statistics: &Value) -> Option<Members> {
    let mut members = Members::default();
    if u64::try_from(field(settings, "retry-ms").integer()) != Ok(Settings::default().retry_ms) {
        members.put(settings, INHERITABLE[0]);
    }
    members.put_filled(settings, &INHERITABLE[1..]);
    members.put_filled(settings, &[("ttl-ms", "ttl"), ("maxlen", "maxlen")]);
    if field(statistics, "pause").as_bytes() != Some(b"none") {
        members.put(statistics, ("pause", "pause"));
    }
    if !is_blank(field(settings, "requeue-first")) {
        members.put_json("requeue_first", true);
    }
    (!members.0.is_empty()).then_some(members)
}

/// `holds_key` is `None` for a job without a key.
fn job_members(job: &Value, own: &Value, settings: &Value, holds_key: Option<bool>) -> Members {
    let mut members = Members::default();
    members.put(job, ("body", "body"));
    members.put_filled(job, &OF_JOB);
    members.put_own(own);
    if holds_key == Some(false) {
        members.put_json("holds_key", false);
    }
    if field(job, "moving").integer() == 1 {
        members.put_json("moving", true);
    }
    if *field(own, "body-bytes") != Value::Null {
        members.put_json("counts_bytes", true);
    }
    let mut inherited = Vec::new();
    for names in INHERITABLE.into_iter().filter(|(name, _)| *field(own, name) == Value::Null) {
        let length = members.0.len();
        members.put_filled(settings, &[names]);
        if length < members.0.len() {
            inherited.push(names.1);
        }
    }
    if !inherited.is_empty() {
        members.put_json("inherited", format_args!("[\"{}\"]", inherited.join("\",\"")));
    }
    members
}

fn cron_members(cron_job: &Value) -> Members {
    let mut members = Members::default();
    for names in [("name", "name"), ("job", "body"), ("cron", "cron"), ("zone", "zone")] {
        members.put(cron_job, names);
    }
    members.put_filled(cron_job, &[("priority", "priority"), ("ttl-ms", "ttl")]);
    members.put_own(field(cron_job, "own"));
    members
}
