//! A worker's jobs as server-sent events.
//!
//! ```text
//! id: 2000,4000
//! data: {"queue":"mail","id":"D-0000000004000-mail","body":"welcome:8"}
//! ```
//!
//! The worker has at most `prefetch` jobs at a time: the next one comes when one of them is acknowledged, or returned. After a
//! disconnect it keeps its jobs until their leases end. The id of an event lists the jobs that the worker has by then. If a
//! worker with a name connects again with the last id that it has seen (`Last-Event-ID`, which browsers send), the others
//! that it has are sent again. The last job alone would not tell which those are: jobs come by priority, or come back.
//!
//! Deliberately not here: acknowledging, which is a request of its own.
//!
//! Invariant: a job is sent only after its lease is committed.

use super::body::BadRequest;
use super::jobs::{put_object, put_seconds};
use super::routing::RouteMatch;
use super::run::{integer, parameter, put_path, time};
use crate::context::RequestContext;
use crate::event_stream::{Events, HEARTBEAT_SECONDS, JobStream};
use crate::problem::refuse;
use crate::request::Method;
use base::number::parse_i64;
use config::redact::UserData;
use engine::bounds::NOTE_BYTES_MAX;
use service::executor::{CallError, Executor, OrEnded, may};
use service::socket::{End, MinRate, Socket};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::{AbortHandle, JoinSet};
use values::queue::JobNumber;
use wire::value::Value;

/// Jobs that a worker may have at a time. Each event lists them.
const PREFETCH_MAX: i64 = 100;
/// How often to look for jobs that were returned, while the worker has as many as it may. Acknowledged ones are noticed at
/// once.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const HEARTBEAT: Duration = Duration::from_secs(HEARTBEAT_SECONDS);

/// GET /v1/queues/{queue}/stream
pub async fn open(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let stream = match read(found, ctx) {
        Ok(stream) => stream,
        Err(message) => {
            refuse(ctx.response, 400, &message);
            return Ok(());
        }
    };
    // An error must be known before the response begins. Otherwise the client would connect again and again.
    let (queue, id) = (&stream.queue, JobNumber(0).id(&stream.queue));
    let needed: [&[&[u8]]; 4] =
        [&[b"GETJOB", b"FROM", queue], &[b"AWAITJOB", &id], &[b"SHOW", &id], &[b"JSCAN", b"0", b"QUEUE", queue]];
    if let Some(args) = needed.into_iter().find(|args| !may(ctx.executor.session(), args)) {
        let command = String::from_utf8_lossy(args[0]);
        refuse(ctx.response, 403, &format!("the user may not run {command} on this queue"));
        return Ok(());
    }
    ctx.arguments.begin(b"QLEN").add(&stream.queue);
    ctx.execute().await?;
    let response = ctx.response.header("content-type", "text/event-stream").header("cache-control", "no-store");
    if ctx.request.method != Method::Head {
        response.stream(Events::Jobs(Arc::new(stream)));
    }
    Ok(())
}

fn read(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<JobStream, BadRequest> {
    ctx.arguments.begin(b"");
    put_path(found, ctx, 0)?;
    let queue = ctx.arguments.args().at(1).to_vec();
    let prefetch = integer(ctx, "prefetch")?.as_deref().and_then(parse_i64).unwrap_or(1);
    if !(1..=PREFETCH_MAX).contains(&prefetch) {
        return Err(format!("prefetch is an integer from 1 to {PREFETCH_MAX}"));
    }
    let lease_ms = time(ctx, "lease")?;
    if lease_ms == Some(0) {
        return Err("lease is longer than 0".to_owned());
    }
    let lease = lease_ms.map(|ms| {
        ctx.arguments.begin(b"");
        put_seconds(ctx, "LEASE", ms);
        ctx.arguments.args().at(2).to_vec()
    });
    let worker = parameter(ctx, "worker")?.unwrap_or_default();
    if NOTE_BYTES_MAX < worker.len() {
        return Err(format!("worker has at most {NOTE_BYTES_MAX} bytes"));
    }
    let last = ctx.request.header("last-event-id").map(<[u8]>::to_vec);
    Ok(JobStream { queue, worker, prefetch: prefetch as usize, lease, last })
}

/// Sends jobs until the connection ends. The head of the response has been sent.
pub async fn serve(executor: &mut Executor, socket: &mut Socket, stream: &JobStream, min_rate: MinRate) -> End {
    let mut leased = LeasedJobs { jobs: Vec::new(), ended: JoinSet::new(), polled_at: Instant::now() };
    match send_jobs(executor, socket, stream, &mut leased, min_rate).await {
        Ok(never) => match never {},
        Err(end) => end,
    }
}

/// Jobs that the worker has.
struct LeasedJobs {
    /// Their ids, and the tasks that wait for their ends.
    jobs: Vec<(Vec<u8>, AbortHandle)>,
    /// Each task returns the id of its job.
    ended: JoinSet<Option<Vec<u8>>>,
    /// The time of the last check for returned jobs.
    polled_at: Instant,
}

async fn send_jobs(
    executor: &mut Executor,
    socket: &mut Socket,
    stream: &JobStream,
    leased: &mut LeasedJobs,
    min_rate: MinRate,
) -> Result<Infallible, End> {
    let mut jobs = leased.resume(executor, socket, stream).await?;
    let mut sent_at = Instant::now();
    loop {
        let mut out = Vec::new();
        for job in &jobs {
            leased.watch(executor, job.get(1).and_then(Value::as_bytes).unwrap_or_default());
            out.extend_from_slice(b"id: ");
            out.extend_from_slice(&leased.list());
            out.extend_from_slice(b"\ndata: ");
            put_object(&mut out, &["queue", "id", "body"], job);
            out.extend_from_slice(b"\n\n");
        }
        if out.is_empty() && HEARTBEAT <= sent_at.elapsed() {
            out.extend_from_slice(b":\n\n");
        }
        if !out.is_empty() {
            executor.wait_committed().await.map_err(|_| End::Io)?;
            socket.send(&out, min_rate).await?;
            sent_at = Instant::now();
        }
        if executor.client().is_stopping() {
            return Err(End::Killed);
        }
        executor.begin_turn();
        leased.forget_ended();
        jobs = match stream.prefetch.saturating_sub(leased.jobs.len()) {
            0 => {
                leased.wait_for_room(executor, socket, stream).await?;
                Vec::new()
            }
            count => take(executor, socket, stream, count).await?,
        };
    }
}

/// The number in a job's id, without zeros in front.
fn job_number(id: &[u8]) -> &[u8] {
    let digits = id.split(|byte| *byte == b'-').nth(1).unwrap_or_default();
    &digits[digits.iter().take_while(|digit| **digit == b'0').count()..]
}

impl LeasedJobs {
    /// Notes the jobs that a worker still has which connects again. Returns those that it may not have seen.
    async fn resume(
        &mut self,
        executor: &mut Executor,
        socket: &mut Socket,
        stream: &JobStream,
    ) -> Result<Vec<Vec<Value>>, End> {
        // All workers without a name would have the same jobs.
        let Some(last) = stream.last.as_ref().filter(|_| !stream.worker.is_empty()) else { return Ok(Vec::new()) };
        let seen: BTreeSet<&[u8]> = last.split(|byte| *byte == b',').collect();
        let id_of = |job: &[Value]| job[1].to_bytes();
        let (known, mut missed): (Vec<_>, Vec<_>) =
            held(executor, socket, stream).await?.into_iter().partition(|job| seen.contains(job_number(&id_of(job))));
        for job in &known {
            self.watch(executor, &id_of(job));
        }
        // It may have taken any number by other requests.
        missed.truncate(PREFETCH_MAX as usize);
        Ok(missed)
    }

    fn watch(&mut self, executor: &Executor, id: &[u8]) {
        // It was returned, and the same worker has it again.
        if self.jobs.iter().any(|(held, _)| held == id) {
            return;
        }
        let (mut watcher, awaited) = (executor.detached_with_leader(), id.to_vec());
        let task = self.ended.spawn(async move {
            let has_ended = watcher.call(&[b"AWAITJOB", &awaited]).await.is_ok();
            has_ended.then_some(awaited)
        });
        self.jobs.push((id.to_vec(), task));
    }

    /// The id of an event after which the worker has these jobs.
    fn list(&self) -> Vec<u8> {
        let numbers: Vec<&[u8]> = self.jobs.iter().map(|(id, _)| job_number(id)).collect();
        numbers.join(&b","[..])
    }

    fn forget_ended(&mut self) {
        while let Some(ended) = self.ended.try_join_next() {
            if let Ok(Some(id)) = ended {
                self.jobs.retain(|(held, _)| *held != id);
            }
        }
    }

    /// Waits until a job has ended, or looks for jobs that were returned.
    async fn wait_for_room(
        &mut self,
        executor: &mut Executor,
        socket: &mut Socket,
        stream: &JobStream,
    ) -> Result<(), End> {
        let left = POLL_INTERVAL.saturating_sub(self.polled_at.elapsed());
        if !left.is_zero() {
            let ended = async {
                match self.ended.join_next().await {
                    Some(ended) => ended.ok().flatten(),
                    None => pending().await,
                }
            };
            if let Some(Some(id)) = executor.wait_for(socket, left, ended).await? {
                self.jobs.retain(|(held, _)| *held != id);
            }
            return Ok(());
        }
        for (id, task) in std::mem::take(&mut self.jobs) {
            if has(&execute(executor, socket, &[b"SHOW", &id]).await?, stream) {
                self.jobs.push((id, task));
            } else {
                task.abort();
            }
        }
        self.polled_at = Instant::now();
        Ok(())
    }
}

async fn execute(executor: &mut Executor, socket: &mut Socket, args: &[&[u8]]) -> Result<Value, End> {
    executor.begin();
    match executor.execute_own(args, socket).await.or_ended()? {
        Ok(reply) => Ok(Value::of_reply(&executor.replies()[reply])),
        Err(error) => {
            tracing::debug!(error = %UserData(&error), "job stream closed after a command error");
            Err(End::Closed)
        }
    }
}

/// Whether the worker has this job, as SHOW has it.
fn has(job: &Value, stream: &JobStream) -> bool {
    let is = |name: &str, wanted: &[u8]| job.field(name).and_then(Value::as_bytes) == Some(wanted);
    is("state", b"active") && is("worker", &stream.worker)
}

/// Takes the next jobs, and waits for one. Each is `[queue, id, body]`.
async fn take(
    executor: &mut Executor,
    socket: &mut Socket,
    stream: &JobStream,
    count: usize,
) -> Result<Vec<Vec<Value>>, End> {
    let (timeout, count) = (HEARTBEAT.as_millis().to_string(), count.to_string());
    let mut args: Vec<&[u8]> = vec![b"GETJOB", b"TIMEOUT", timeout.as_bytes(), b"COUNT", count.as_bytes()];
    args.extend([b"WORKER", &stream.worker[..]]);
    if let Some(lease) = &stream.lease {
        args.extend([b"LEASE", &lease[..]]);
    }
    args.extend([b"FROM", &stream.queue[..]]);
    let Value::Array(jobs) = execute(executor, socket, &args).await? else { return Ok(Vec::new()) };
    Ok(jobs.into_iter().filter_map(|job| if let Value::Array(job) = job { Some(job) } else { None }).collect())
}

/// The jobs that the worker has.
async fn held(executor: &mut Executor, socket: &mut Socket, stream: &JobStream) -> Result<Vec<Vec<Value>>, End> {
    let (mut jobs, mut cursor) = (Vec::new(), b"0".to_vec());
    loop {
        let args =
            [b"JSCAN", &cursor[..], b"COUNT", b"1000", b"QUEUE", &stream.queue, b"STATE", b"active", b"REPLY", b"all"];
        let Value::Array(parts) = execute(executor, socket, &args).await? else { break };
        let [Value::Bulk(next), Value::Array(page)] = &parts[..] else { break };
        for job in page.iter().filter(|job| has(job, stream)) {
            let text = |name: &str| Value::Bulk(job.field(name).map_or_default(Value::to_bytes));
            jobs.push(vec![text("queue"), text("id"), text("body")]);
        }
        cursor.clone_from(next);
        if cursor == b"0" {
            break;
        }
    }
    // Ids sort as their jobs were added.
    jobs.sort_by(|one, other| one[1].as_bytes().cmp(&other[1].as_bytes()));
    Ok(jobs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_names_jobs_by_their_numbers() {
        assert_eq!(job_number(&JobNumber(1 << 16).id(b"a-b\n")), b"2000");
    }
}
