//! Jobs whose requests have options: adding, taking, failing, and waiting for a result. What needs none is in the table of
//! routes.
//!
//! ```text
//! POST /v1/queues/mail/jobs          ─► 201 {"id": …}
//! POST /v1/queues/mail/take?wait=30s ─► 200 {"id": …, "queue": …, "body": …}, or 404 when nothing came in time
//!                  …&count=10        ─► 200 a list of them, which may be empty
//! ```

use super::body::Wrong;
use super::reply::{Bytes, put_json};
use super::routing::RouteMatch;
use super::run::{integer, parameter, put_path, time};
use crate::apis::Visit;
use crate::problem::refuse;
use base::number::parse_i64;
use service::executor::CallError;
use wire::value::Value;

/// Options of ADDJOB that are times.
const TIMES: [(&str, &str); 4] = [("delay", "DELAY"), ("retry", "RETRY"), ("ttl", "TTL"), ("result", "RESULT")];

/// A time as commands on jobs take it.
fn seconds(ms: u64) -> Vec<u8> {
    format!("{}.{:03}", ms / 1_000, ms % 1_000).into_bytes()
}

pub(super) fn put_seconds(visit: &mut Visit<'_>, word: &str, ms: u64) {
    visit.arguments.add(word.as_bytes()).add(&seconds(ms));
}

/// POST /v1/queues/{queue}/jobs
pub async fn add(found: RouteMatch, visit: &mut Visit<'_>) -> Result<(), CallError> {
    if let Err(wrong) = put_add(found, visit) {
        refuse(visit.answer, 400, &wrong);
        return Ok(());
    }
    let reply = visit.execute().await?;
    let id = Value::of_reply(&visit.executor.replies()[reply]);
    let body = visit.answer.status(201).header("content-type", "application/json").body();
    put_object(body, &["id"], &[id]);
    Ok(())
}

fn put_add(found: RouteMatch, visit: &mut Visit<'_>) -> Result<(), Wrong> {
    visit.arguments.begin(b"ADDJOB");
    put_path(found, visit, 0)?;
    visit.arguments.add_body().add(b"0");
    for (name, word) in TIMES {
        if let Some(ms) = time(visit, name)? {
            put_seconds(visit, word, ms);
        }
    }
    for (name, word) in [("priority", "PRIORITY"), ("attempts", "ATTEMPTS")] {
        if let Some(number) = integer(visit, name)? {
            visit.arguments.add(word.as_bytes()).add(&number);
        }
    }
    if let Some(ms) = time(visit, "backoff")? {
        put_seconds(visit, "BACKOFF", ms);
        if let Some(ms) = time(visit, "backoff-max")? {
            visit.arguments.add(&seconds(ms));
        }
    } else if parameter(visit, "backoff-max")?.is_some() {
        return Err("backoff-max needs backoff".to_owned());
    }
    if let Some(queue) = parameter(visit, "deadto")? {
        visit.arguments.add(b"DEADTO").add(&queue);
    }
    if let Some(key) = parameter(visit, "key")? {
        visit.arguments.add(b"KEY").add(&key);
        if let Some(ms) = time(visit, "for")? {
            put_seconds(visit, "FOR", ms);
        }
    }
    Ok(())
}

/// POST /v1/queues/{queue}/take
pub async fn take(found: RouteMatch, visit: &mut Visit<'_>) -> Result<(), CallError> {
    let is_list = match put_take(found, visit) {
        Ok(is_list) => is_list,
        Err(wrong) => {
            refuse(visit.answer, 400, &wrong);
            return Ok(());
        }
    };
    let reply = visit.execute().await?;
    let jobs = match Value::of_reply(&visit.executor.replies()[reply]) {
        Value::Array(jobs) => jobs,
        _ => Vec::new(),
    };
    if jobs.is_empty() && !is_list {
        refuse(visit.answer, 404, "no job came in time");
        return Ok(());
    }
    let body = visit.answer.header("content-type", "application/json").body();
    if is_list {
        body.push(b'[');
    }
    for (index, job) in jobs.iter().enumerate() {
        if index != 0 {
            body.push(b',');
        }
        if let Value::Array(parts) = job {
            put_object(body, &["queue", "id", "body"], parts);
        }
    }
    if is_list {
        body.push(b']');
    }
    Ok(())
}

/// Builds the command. Returns whether a number of jobs was asked for, so that the answer is a list.
fn put_take(found: RouteMatch, visit: &mut Visit<'_>) -> Result<bool, Wrong> {
    let (wait_ms, count) = (time(visit, "wait")?.filter(|ms| *ms != 0), integer(visit, "count")?);
    if count.as_deref().and_then(parse_i64).is_some_and(|count| count < 1) {
        return Err("count is an integer from 1 on".to_owned());
    }
    visit.arguments.begin(b"GETJOB");
    match wait_ms {
        Some(ms) => _ = visit.arguments.add(b"TIMEOUT").add_number(ms),
        None => _ = visit.arguments.add(b"NOHANG"),
    }
    if let Some(count) = &count {
        visit.arguments.add(b"COUNT").add(count);
    }
    if let Some(worker) = parameter(visit, "worker")? {
        visit.arguments.add(b"WORKER").add(&worker);
    }
    if let Some(ms) = time(visit, "lease")? {
        put_seconds(visit, "LEASE", ms);
    }
    visit.arguments.add(b"FROM");
    put_path(found, visit, 0)?;
    Ok(count.is_some())
}

/// POST /v1/jobs/{id}/nack
pub async fn fail(found: RouteMatch, visit: &mut Visit<'_>) -> Result<(), CallError> {
    if let Err(wrong) = put_fail(found, visit) {
        refuse(visit.answer, 400, &wrong);
        return Ok(());
    }
    let reply = visit.execute().await?;
    if visit.executor.replies()[reply.clone()] == *b":1\r\n" {
        visit.answer.status(204);
    } else {
        refuse(visit.answer, 404, "no worker has such a job");
    }
    Ok(())
}

fn put_fail(found: RouteMatch, visit: &mut Visit<'_>) -> Result<(), Wrong> {
    visit.arguments.begin(b"NACK");
    put_path(found, visit, 0)?;
    if let Some(ms) = time(visit, "delay")? {
        put_seconds(visit, "DELAY", ms);
    }
    visit.arguments.add(b"ERROR").add_body();
    Ok(())
}

/// GET /v1/jobs/{id}/result
pub async fn result(found: RouteMatch, visit: &mut Visit<'_>) -> Result<(), CallError> {
    // For the command, a time of 0 would mean "for ever".
    let wait_ms = match time(visit, "wait") {
        Ok(wait_ms) => wait_ms.unwrap_or(0).max(1),
        Err(wrong) => {
            refuse(visit.answer, 400, &wrong);
            return Ok(());
        }
    };
    visit.arguments.begin(b"AWAITJOB");
    if let Err(wrong) = put_path(found, visit, 0) {
        refuse(visit.answer, 400, &wrong);
        return Ok(());
    }
    visit.arguments.add(b"TIMEOUT").add_number(wait_ms);
    let reply = visit.execute().await?;
    match Value::of_reply(&visit.executor.replies()[reply]) {
        Value::Array(parts) => {
            let body = visit.answer.header("content-type", "application/json").body();
            put_object(body, &["outcome", "result"], &parts);
        }
        _ => _ = refuse(visit.answer, 404, "the job has no result, or not yet"),
    }
    Ok(())
}

/// Writes an object of these names and values.
pub(super) fn put_object(out: &mut Vec<u8>, names: &[&str], values: &[Value]) {
    for (index, (name, value)) in names.iter().zip(values).enumerate() {
        out.push(if index == 0 { b'{' } else { b',' });
        out.extend_from_slice(format!("\"{name}\":").as_bytes());
        put_json(out, value, Bytes::Marked);
    }
    out.push(b'}');
}
