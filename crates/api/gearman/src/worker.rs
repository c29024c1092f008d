//! Worker packets, and the leases of their jobs.
//!
//! ```text
//! PRE_SLEEP ─► GEARMAN GRAB waits ─► it got a job ─► NOOP ─► GRAB_JOB ─► the worker has the job
//!                                              │      └ no GRAB_JOB in time ─► the job is requeued
//!                                              └ for each job, one worker wakes
//! ```
//!
//! The leases of a worker's jobs are renewed while it is connected. When it disconnects, the jobs are requeued.
//!
//! Invariant: a job that was taken for a connection ends up in `assigned`, or is requeued.

use crate::connection::GearmanConnection;
use crate::handle;
use crate::hub::Worker;
use base::number::parse_u64;
use config::redact::UserData;
use engine::bounds::NOTE_BYTES_MAX;
use service::executor::{Completed, Pending, Started};
use service::socket::End;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;
use tokio::time::Instant;
use wire::gearman::{Kind, arguments};
use wire::value::Value;

/// How long a worker that was woken may take to ask for the job.
const OFFER_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest job timeout, as in gearmand.
const JOB_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// How often leases are renewed, and for how long. GEARMAN GRAB gives the same time.
const RENEW_EVERY: Duration = Duration::from_secs(20);
const LEASE_SECONDS: &[u8] = b"60";
/// Maximum length of a function name, as in gearmand.
const FUNCTION_BYTES_MAX: usize = 512;
/// Maximum functions of one worker.
const FUNCTIONS_MAX: usize = 1000;

/// The functions and jobs of a connection that acts as a worker.
#[derive(Default)]
pub(super) struct WorkerState {
    name: Vec<u8>,
    /// Its functions, each with an optional job timeout.
    functions: BTreeMap<Vec<u8>, Option<Duration>>,
    /// The blocked GEARMAN GRAB of a sleeping worker.
    pub sleep: Option<Pending>,
    /// The job for which it was woken, and the deadline for grabbing it.
    offer: Option<(Offer, Instant)>,
    /// Its running jobs, by handle.
    assigned: HashMap<Vec<u8>, AssignedJob>,
    renew_at: Option<Instant>,
}

/// A job that was taken for a worker.
pub(super) struct Offer {
    unique: Vec<u8>,
    function: Vec<u8>,
    id: Vec<u8>,
    data: Vec<u8>,
}

struct AssignedJob {
    id: Vec<u8>,
    /// When the job times out.
    deadline: Option<Instant>,
}

impl Offer {
    /// Reads the reply of GEARMAN GRAB: `[unique, [[queue, id, body]]]`. Returns `None` if there is no job.
    fn read(reply: &[u8]) -> Option<Offer> {
        let reply = Value::of_reply(reply);
        if let Value::Array(parts) = &reply
            && let [Value::Bulk(unique), Value::Array(jobs)] = &parts[..]
            && let [Value::Array(job)] = &jobs[..]
            && let [Value::Bulk(function), Value::Bulk(id), Value::Bulk(data)] = &job[..]
        {
            let (unique, function, id, data) = (unique.clone(), function.clone(), id.clone(), data.clone());
            return Some(Offer { unique, function, id, data });
        }
        None
    }
}

impl WorkerState {
    /// Whether the worker sleeps, or has an offered or running job.
    pub fn is_active(&self) -> bool {
        self.sleep.is_some() || self.offer.is_some() || !self.assigned.is_empty()
    }

    /// Whether it is working on a job.
    pub fn has_jobs(&self) -> bool {
        !self.assigned.is_empty()
    }

    /// The earliest deadline of an offer, a job or a lease renewal.
    pub fn next_deadline(&self) -> Option<Instant> {
        let offer = self.offer.as_ref().map(|(_, until)| *until);
        self.assigned.values().filter_map(|job| job.deadline).chain(offer).chain(self.renew_at).min()
    }
}

impl GearmanConnection {
    /// Handles a worker packet. Returns false for any other packet.
    pub(super) async fn handle_worker_packet(&mut self, kind: Kind, data: &[u8]) -> Result<bool, End> {
        match kind {
            Kind::SetClientId if data.len() <= NOTE_BYTES_MAX => {
                self.worker.name = data.to_vec();
                self.update_worker_list(|worker| worker.name = data.to_vec());
            }
            Kind::SetClientId => self.refuse("INVALID_ARGUMENTS", "The name is too long"),
            Kind::CanDo => self.add_function(data, None),
            Kind::CanDoTimeout => match arguments(data).map(|[name, limit]| (name, parse_u64(limit))) {
                Some((function, Some(ms))) => {
                    self.add_function(function, (ms != 0).then(|| Duration::from_millis(ms).max(JOB_TIMEOUT_MIN)));
                }
                _ => self.refuse("INVALID_ARGUMENTS", "CAN_DO_TIMEOUT has a function and milliseconds"),
            },
            Kind::CantDo => {
                self.worker.functions.remove(data);
                self.update_worker_list(|worker| _ = worker.functions.remove(data));
            }
            Kind::ResetAbilities => {
                self.worker.functions.clear();
                self.update_worker_list(|worker| worker.functions.clear());
            }
            Kind::PreSleep => self.sleep().await?,
            Kind::GrabJob | Kind::GrabJobUniq | Kind::GrabJobAll => self.grab(kind != Kind::GrabJob).await?,
            Kind::WorkData | Kind::WorkWarning | Kind::WorkStatus => self.forward_to_clients(kind, data),
            Kind::WorkComplete | Kind::WorkFail | Kind::WorkException => self.end_job(kind, data).await?,
            _ => return Ok(false),
        }
        let changes = matches!(kind, Kind::CanDo | Kind::CanDoTimeout | Kind::CantDo | Kind::ResetAbilities);
        if changes && self.worker.sleep.is_some() {
            self.sleep().await?;
        }
        Ok(true)
    }

    /// Changes what `workers` and `status` show of this connection.
    fn update_worker_list(&mut self, change: impl FnOnce(&mut Worker)) {
        self.hub.update_worker(self.executor.client().id(), change);
    }

    fn add_function(&mut self, function: &[u8], limit: Option<Duration>) {
        // Otherwise this function would make GEARMAN GRAB fail for the worker's other functions, too.
        if !self.may(&[b"GEARMAN", b"GRAB", b"", b"0", function]) {
            self.refuse("SERVER_ERROR", "NOPERM No permissions to take jobs of this function");
            return;
        }
        let functions = &mut self.worker.functions;
        if FUNCTION_BYTES_MAX < function.len() {
            self.refuse("INVALID_ARGUMENTS", "The function's name is too long");
        } else if functions.len() < FUNCTIONS_MAX || functions.contains_key(function) {
            functions.insert(function.to_vec(), limit);
            self.update_worker_list(|worker| _ = worker.functions.insert(function.to_vec()));
        } else {
            self.refuse("INVALID_ARGUMENTS", "The worker can do too many functions");
        }
    }

    /// Cancels the blocked GEARMAN GRAB. If it has already taken a job, that job is offered.
    async fn wake(&mut self) {
        let Some(sleep) = self.worker.sleep.take() else { return };
        if let Some(outcome) = sleep.cancel().await
            && let Some(offer) = outcome.reply.as_deref().ok().and_then(Offer::read)
        {
            self.executor.depend_on(outcome.token);
            self.worker.offer = Some((offer, Instant::now() + OFFER_TIMEOUT));
        }
    }

    /// PRE_SLEEP.
    async fn sleep(&mut self) -> Result<(), End> {
        self.wake().await;
        if self.worker.offer.is_some() {
            self.write_frame(Kind::Noop, &[]);
            return Ok(());
        }
        if self.worker.functions.is_empty() {
            return Ok(());
        }
        let started = self.executor.detached().start_blocking(&self.grab_args(b"1")).await?;
        match started {
            Started::Waiting(pending) => self.worker.sleep = Some(pending),
            Started::Done(completed) => self.wake_worker(completed),
        }
        Ok(())
    }

    fn grab_args(&self, waits: &'static [u8]) -> Vec<&[u8]> {
        let mut args: Vec<&[u8]> = vec![b"GEARMAN", b"GRAB", &self.worker.name[..], waits];
        args.extend(self.worker.functions.keys().map(Vec::as_slice));
        args
    }

    /// Wakes the worker for a job that was taken for it.
    pub(super) fn wake_worker(&mut self, taken: Completed) {
        self.executor.depend_on(taken.token);
        match taken.reply.map(|reply| Offer::read(&reply)) {
            Ok(Some(offer)) => {
                self.worker.offer = Some((offer, Instant::now() + OFFER_TIMEOUT));
                self.write_frame(Kind::Noop, &[]);
            }
            Ok(None) => self.refuse("SERVER_ERROR", "the server gave no answer"),
            Err(error) => self.refuse_error(&error),
        }
    }

    /// GRAB_JOB, GRAB_JOB_UNIQ and GRAB_JOB_ALL.
    async fn grab(&mut self, wants_unique: bool) -> Result<(), End> {
        self.wake().await;
        let offer = match self.worker.offer.take() {
            Some((offer, _)) if self.worker.functions.contains_key(&offer.function) => Some(offer),
            Some((offer, _)) => {
                self.requeue(&offer.id).await;
                None
            }
            None => None,
        };
        let offer = match offer {
            Some(offer) => offer,
            None if self.worker.functions.is_empty() => {
                self.write_frame(Kind::NoJob, &[]);
                return Ok(());
            }
            None => {
                let args: Vec<Vec<u8>> = self.grab_args(b"0").into_iter().map(<[u8]>::to_vec).collect();
                let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
                match self.execute_unless_disconnected(&args).await?.map(Offer::read) {
                    Ok(Some(offer)) => offer,
                    Err(error) => {
                        self.refuse_error(&error);
                        return Ok(());
                    }
                    Ok(None) => {
                        self.write_frame(Kind::NoJob, &[]);
                        return Ok(());
                    }
                }
            }
        };
        self.assign(offer, wants_unique);
        Ok(())
    }

    fn assign(&mut self, offer: Offer, wants_unique: bool) {
        let Offer { unique, function, id, data } = offer;
        let handle = handle::of_id(&id);
        if wants_unique {
            // If the unique id was `-`, the key is `-` followed by the data.
            let is_data = unique.strip_prefix(b"-").is_some_and(|rest| !rest.is_empty() && rest == data);
            let unique = if is_data { b"-" } else { &unique[..] };
            self.write_frame(Kind::JobAssignUniq, &[&handle, &function, unique, &data]);
        } else {
            self.write_frame(Kind::JobAssign, &[&handle, &function, &data]);
        }
        let limit = self.worker.functions.get(&function).copied().flatten();
        self.worker.assigned.insert(handle, AssignedJob { id, deadline: limit.map(|limit| Instant::now() + limit) });
        self.worker.renew_at.get_or_insert_with(|| Instant::now() + RENEW_EVERY);
    }

    /// Requeues an offered job at its old position.
    async fn requeue(&mut self, id: &[u8]) {
        if let Err(error) = self.system_executor().call(&[b"ENQUEUE", id]).await {
            tracing::debug!(error = %UserData(&error), "a job was not requeued; that happens when its lease expires");
        }
    }

    /// The id of a job that is assigned to this worker. Refuses other handles, because another worker may have the job.
    fn assigned_id(&mut self, handle: &[u8]) -> Option<Vec<u8>> {
        let id = self.worker.assigned.get(handle).map(|job| job.id.clone());
        if id.is_none() {
            self.refuse("JOB_NOT_FOUND", "Job given in work result not found");
        }
        id
    }

    fn forward_to_clients(&mut self, kind: Kind, data: &[u8]) {
        let handle = data.split(|byte| *byte == 0).next().unwrap_or_default();
        let Some(id) = self.assigned_id(handle) else { return };
        let token = self.executor.commit_token();
        let hub = &self.hub;
        if kind == Kind::WorkStatus
            && let Some([_, done, whole]) = arguments(data)
        {
            hub.set_progress(&id, Some((done, whole)));
        }
        hub.notify(&id, token, kind, &[data]);
    }

    /// WORK_COMPLETE removes the job as done, the others as failed.
    async fn end_job(&mut self, kind: Kind, data: &[u8]) -> Result<(), End> {
        let (handle, result) = match arguments(data) {
            Some([handle, result]) => (handle, result),
            None => (data, &b""[..]),
        };
        let Some(id) = self.assigned_id(handle) else { return Ok(()) };
        // Waiting clients are notified from here, because the result is not stored.
        let awaited = self.hub.take(&id);
        let reply = match kind {
            Kind::WorkComplete if awaited.is_none() => {
                self.execute_after_script(&[b"ACKJOB", &id, b"RESULT", result]).await
            }
            Kind::WorkComplete => self.execute_after_script(&[b"ACKJOB", &id]).await,
            _ => self.execute_after_script(&[b"DELJOB", &id]).await,
        };
        let has_ended = matches!(reply, Ok(Ok(_)));
        let hub = &self.hub;
        if has_ended {
            self.worker.assigned.remove(handle);
            hub.set_progress(&id, None);
        }
        match awaited {
            Some(awaited) if has_ended => {
                let token = self.executor.commit_token();
                let arguments: &[&[u8]] = if kind == Kind::WorkFail { &[handle] } else { &[handle, result] };
                awaited.end(token, kind, arguments);
            }
            Some(awaited) => hub.put_back(&id, awaited),
            None => {}
        }
        if let Err(error) = reply? {
            self.refuse_error(&error);
        }
        Ok(())
    }

    /// Expires offers, times out jobs, and renews leases.
    pub(super) async fn check_timers(&mut self) -> Result<(), End> {
        let now = Instant::now();
        if let Some((offer, _)) = self.worker.offer.take_if(|(_, until)| *until <= now) {
            self.requeue(&offer.id).await;
        }
        let is_late = |job: &AssignedJob| job.deadline.is_some_and(|deadline| deadline <= now);
        let late: Vec<Vec<u8>> =
            self.worker.assigned.extract_if(|_, job| is_late(job)).map(|(_, job)| job.id).collect();
        self.nack_jobs(&late, b"the worker took too long").await;
        if self.worker.renew_at.is_some_and(|at| at <= now) {
            let ids: Vec<Vec<u8>> = self.worker.assigned.values().map(|job| job.id.clone()).collect();
            for id in &ids {
                // A job that has ended meanwhile needs no lease.
                _ = self.execute_after_script(&[b"WORKING", id, b"LEASE", LEASE_SECONDS]).await?;
            }
            self.worker.renew_at = (!ids.is_empty()).then(|| now + RENEW_EVERY);
        }
        Ok(())
    }

    /// Requeues jobs as failed attempts. If a job has no attempts left, its waiting clients receive WORK_FAIL.
    async fn nack_jobs(&mut self, ids: &[Vec<u8>], why: &[u8]) {
        if ids.is_empty() {
            return;
        }
        let mut executor = self.system_executor();
        let mut args: Vec<&[u8]> = vec![b"NACK"];
        args.extend(ids.iter().map(Vec::as_slice));
        args.extend([b"ERROR", why]);
        if let Err(error) = executor.call(&args).await {
            tracing::debug!(error = %UserData(&error), "jobs were not requeued; that happens when their leases expire");
        }
        for id in ids {
            self.hub.set_progress(id, None);
            if self.hub.listener_count(id) == 0 {
                continue;
            }
            let Ok(job) = executor.query(&[b"SHOW", id]).await else { continue };
            if job.field("state").and_then(Value::as_bytes) == Some(b"dead")
                && let Some(awaited) = self.hub.take(id)
            {
                awaited.end(executor.commit_token(), Kind::WorkFail, &[&handle::of_id(id)]);
            }
        }
    }

    /// Requeues the jobs of a disconnected worker.
    pub(super) async fn release_jobs(&mut self) {
        self.wake().await;
        if let Some((offer, _)) = self.worker.offer.take() {
            self.requeue(&offer.id).await;
        }
        let ids: Vec<Vec<u8>> = self.worker.assigned.drain().map(|(_, job)| job.id).collect();
        self.nack_jobs(&ids, b"the worker disconnected").await;
    }
}
