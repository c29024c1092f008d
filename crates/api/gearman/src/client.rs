//! Client packets: submitting jobs and querying their status.

use crate::connection::GearmanConnection;
use crate::handle::{self, ParsedHandle};
use crate::hub::Listener;
use base::number::parse_u64;
use config::redact::UserData;
use service::executor::{ErrorCode, ErrorReply};
use service::socket::End;
use std::sync::Arc;
use values::queue::JobNumber;
use wire::gearman::{Kind, arguments};
use wire::value::Value;

/// A job that a client submits.
struct Submission<'a> {
    function: &'a [u8],
    unique: &'a [u8],
    data: &'a [u8],
    priority: &'static [u8],
    /// The client waits for the job.
    is_awaited: bool,
    /// When it may run, in milliseconds since 1970.
    at: Option<String>,
}

const LOW: &[u8] = b"0";
const NORMAL: &[u8] = b"1";
const HIGH: &[u8] = b"2";
/// How long the result of a foreground job is kept. The waiting client receives it at once.
const RESULT_SECONDS: &[u8] = b"1";

impl GearmanConnection {
    /// Handles a client packet. Returns false for any other packet.
    pub(super) async fn handle_client_packet(&mut self, kind: Kind, data: &[u8]) -> Result<bool, End> {
        let (priority, is_awaited) = match kind {
            Kind::SubmitJob => (NORMAL, true),
            Kind::SubmitJobHigh => (HIGH, true),
            Kind::SubmitJobLow => (LOW, true),
            Kind::SubmitJobBg | Kind::SubmitJobEpoch => (NORMAL, false),
            Kind::SubmitJobHighBg => (HIGH, false),
            Kind::SubmitJobLowBg => (LOW, false),
            Kind::GetStatus => {
                self.write_status(data).await?;
                return Ok(true);
            }
            Kind::GetStatusUnique => {
                self.write_status_of_unique(data).await?;
                return Ok(true);
            }
            _ => return Ok(false),
        };
        let read = if kind == Kind::SubmitJobEpoch {
            arguments(data).and_then(|[function, unique, epoch, data]| {
                let at = format!("{}", parse_u64(epoch)?.saturating_mul(1000));
                Some(Submission { function, unique, data, priority, is_awaited, at: Some(at) })
            })
        } else {
            arguments(data).map(|[function, unique, data]| Submission {
                function,
                unique,
                data,
                priority,
                is_awaited,
                at: None,
            })
        };
        match read {
            Some(job) => self.submit(&job).await?,
            None => self.refuse("INVALID_ARGUMENTS", "A job has a function, a unique id and data"),
        }
        Ok(true)
    }

    async fn submit(&mut self, job: &Submission<'_>) -> Result<(), End> {
        // Checked first: the client would be told that its job failed while the job still runs.
        if job.is_awaited && !self.may(&[b"AWAITJOB", &JobNumber(0).id(job.function)]) {
            self.refuse("SERVER_ERROR", "NOPERM No permissions to read results of this function");
            return Ok(());
        }
        // `-` stands for the data itself.
        let key = match job.unique {
            b"-" if job.data.is_empty() => Vec::new(),
            b"-" => [b"-", job.data].concat(),
            unique => unique.to_vec(),
        };
        let mut args = vec![b"ADDJOB", job.function, job.data, b"0", b"PRIORITY", job.priority];
        if !key.is_empty() {
            args.extend([b"KEY", &key[..], b"RUNNING"]);
        }
        if job.is_awaited {
            args.extend([&b"RESULT"[..], RESULT_SECONDS]);
        }
        if let Some(at) = &job.at {
            args.extend([b"AT", at.as_bytes()]);
        }
        let user = Arc::clone(&self.executor.session().user);
        if let Err(error) = self.executor.admit_request(&user) {
            self.refuse_error(&error);
            return Ok(());
        }
        let id = match self.execute(&args).await? {
            Ok(id) => id.to_bytes(),
            Err(error) => {
                self.refuse_error(&error);
                return Ok(());
            }
        };
        if job.is_awaited {
            let (mailbox, wants_exceptions) = (Arc::clone(&self.mailbox), self.wants_exceptions);
            let listener = Listener { mailbox, wants_exceptions };
            // Other clients may submit the same unique id, and then share the job.
            self.hub.listen(&self.executor, &id, key.is_empty(), listener);
        }
        self.write_frame(Kind::JobCreated, &[&handle::of_id(&id)]);
        Ok(())
    }

    /// Writes the error reply of a command as an ERROR packet.
    pub(super) fn refuse_error(&mut self, error: &ErrorReply) {
        match error.code() {
            ErrorCode::MaxLen => self.refuse("JOB_QUEUE_FULL", "Job queue is full"),
            ErrorCode::Quota | ErrorCode::Throttled => self.refuse("QUEUE_ERROR", &error.to_string()),
            _ => self.refuse("SERVER_ERROR", &error.to_string()),
        }
    }

    /// The id of the job with this handle.
    pub(super) async fn id_of(&mut self, handle: &[u8]) -> Result<Option<Vec<u8>>, End> {
        match handle::read(handle) {
            None => Ok(None),
            Some(ParsedHandle::Id(id)) => Ok(Some(id)),
            Some(ParsedHandle::Hashed(head, hash)) => {
                let queues = self.queues().await?;
                let queue = queues.into_iter().find(|queue| handle::hash(queue) == hash);
                Ok(queue.map(|queue| [head, queue].concat()))
            }
        }
    }

    /// Whether a job exists, and whether it is running.
    async fn state_of(&mut self, id: &[u8]) -> Result<(bool, bool), End> {
        let job = self.look_up(&[b"SHOW", id]).await?;
        let state = job.field("state").and_then(Value::as_bytes);
        Ok((state.is_some_and(|state| state != b"dead"), state == Some(b"active")))
    }

    async fn write_status(&mut self, handle: &[u8]) -> Result<(), End> {
        let id = self.id_of(handle).await?.unwrap_or_default();
        let (is_known, is_running) = if id.is_empty() { (false, false) } else { self.state_of(&id).await? };
        // A job that the user may not read is unknown, and so is its progress.
        let (done, whole) = self.hub.progress(if is_known { &id } else { b"" });
        self.write_frame(Kind::StatusRes, &[handle, digit(is_known), digit(is_running), &done, &whole]);
        Ok(())
    }

    async fn write_status_of_unique(&mut self, unique: &[u8]) -> Result<(), End> {
        let mut queues = self.queues().await?;
        queues.retain(|queue| self.may(&[b"GEARMAN", b"FIND", unique, queue]));
        let mut id = Vec::new();
        if !queues.is_empty() {
            let mut args: Vec<&[u8]> = vec![b"GEARMAN", b"FIND", unique];
            args.extend(queues.iter().map(Vec::as_slice));
            if let Value::Bulk(found) = self.look_up(&args).await? {
                id = found;
            }
        }
        let (is_known, is_running) = if id.is_empty() { (false, false) } else { self.state_of(&id).await? };
        if !is_known {
            id.clear();
        }
        let hub = &self.hub;
        let ((done, whole), listeners) = (hub.progress(&id), hub.listener_count(&id).to_string());
        let fields = [unique, digit(is_known), digit(is_running), &done, &whole, listeners.as_bytes()];
        self.write_frame(Kind::StatusResUnique, &fields);
        Ok(())
    }

    /// Stops waiting for jobs after the connection has ended. If the client disconnected, deletes the queued jobs that
    /// only it waited for.
    pub(super) async fn stop_waiting(&mut self, end: &End) {
        let unwanted = self.hub.leave(&self.mailbox);
        if matches!(end, End::Killed | End::NotLeader | End::Forwarded) {
            return;
        }
        let mut executor = self.executor.detached();
        for id in unwanted {
            // Once the job is dequeued, no worker can take it.
            if executor.query(&[b"DEQUEUE", &id]).await.is_ok_and(|count| count.integer() == 1)
                && let Err(error) = executor.call(&[b"DELJOB", &id]).await
            {
                tracing::debug!(error = %UserData(&error), "the job of a disconnected client was not deleted");
            }
        }
    }
}

fn digit(is_so: bool) -> &'static [u8] {
    if is_so { b"1" } else { b"0" }
}
