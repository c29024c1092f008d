//! Packets of workers, and what becomes of their jobs.
//!
//! ```text
//! PRE_SLEEP ─► GEARMAN GRAB waits ─► it got a job ─► NOOP ─► GRAB_JOB ─► the worker has the job
//!                                              │      └ no GRAB_JOB in time ─► the job is back in line
//!                                              └ for each job, one worker wakes
//! ```
//!
//! A worker has its jobs as long as it is connected: their leases are renewed. When it disconnects, the next worker gets
//! them.
//!
//! Invariant: a job that was taken for a connection ends in `held`, or is put back.

use crate::connection::GearmanConnection;
use crate::handle;
use crate::hub::Worker;
use base::number::parse_u64;
use commands::queues::NOTE_BYTES_MAX;
use service::executor::{Completed, Pending, Started};
use service::socket::End;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;
use tokio::time::Instant;
use wire::gearman::{Kind, arguments};
use wire::value::Value;

/// How long a worker that was woken may take to ask for the job.
const OFFER_TIME: Duration = Duration::from_secs(5);
/// How often leases are renewed, and for how long. GEARMAN GRAB gives the same time.
const RENEW_EVERY: Duration = Duration::from_secs(20);
const LEASE_SECONDS: &[u8] = b"60";
/// Longest name of a function, as gearmand has it.
const FUNCTION_BYTES_MAX: usize = 512;
/// Functions that a worker can do.
const FUNCTIONS_MAX: usize = 1000;

/// What a connection has to do with jobs as a worker.
#[derive(Default)]
pub(super) struct Duties {
    name: Vec<u8>,
    /// What it can do, and how long a job may take.
    functions: BTreeMap<Vec<u8>, Option<Duration>>,
    /// It sleeps until there is a job.
    pub sleep: Option<Pending>,
    /// The job for which it was woken, and until when it may ask for it.
    offer: Option<(Offer, Instant)>,
    /// Its jobs by their handles.
    held: HashMap<Vec<u8>, Held>,
    renew_at: Option<Instant>,
}

/// A job that was taken for a worker.
pub(super) struct Offer {
    unique: Vec<u8>,
    function: Vec<u8>,
    id: Vec<u8>,
    data: Vec<u8>,
}

struct Held {
    id: Vec<u8>,
    /// When the worker has taken too long.
    ends: Option<Instant>,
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

impl Duties {
    /// Whether anything depends on the connection being there.
    pub fn has_any(&self) -> bool {
        self.sleep.is_some() || self.offer.is_some() || !self.held.is_empty()
    }

    /// When something must be done though nothing happens.
    pub fn next_time(&self) -> Option<Instant> {
        let offer = self.offer.as_ref().map(|(_, until)| *until);
        self.held.values().filter_map(|held| held.ends).chain(offer).chain(self.renew_at).min()
    }
}

impl GearmanConnection {
    /// Answers a packet of a worker. Returns false if it is none.
    pub(super) async fn answer_worker(&mut self, kind: Kind, data: &[u8]) -> Result<bool, End> {
        match kind {
            Kind::SetClientId if data.len() <= NOTE_BYTES_MAX => {
                self.duties.name = data.to_vec();
                self.show(|worker| worker.name = data.to_vec());
            }
            Kind::SetClientId => self.refuse("INVALID_ARGUMENTS", "The name is too long"),
            Kind::CanDo => self.add_function(data, None),
            Kind::CanDoTimeout => match arguments(data).map(|[name, limit]| (name, parse_u64(limit))) {
                Some((function, Some(ms))) => {
                    self.add_function(function, (ms != 0).then(|| Duration::from_millis(ms)));
                }
                _ => self.refuse("INVALID_ARGUMENTS", "CAN_DO_TIMEOUT has a function and milliseconds"),
            },
            Kind::CantDo => {
                self.duties.functions.remove(data);
                self.show(|worker| _ = worker.functions.remove(data));
            }
            Kind::ResetAbilities => {
                self.duties.functions.clear();
                self.show(|worker| worker.functions.clear());
            }
            Kind::PreSleep => self.sleep().await?,
            Kind::GrabJob | Kind::GrabJobUniq | Kind::GrabJobAll => self.grab(kind != Kind::GrabJob).await?,
            Kind::WorkData | Kind::WorkWarning | Kind::WorkStatus => self.tell_clients(kind, data),
            Kind::WorkComplete | Kind::WorkFail | Kind::WorkException => self.end_job(kind, data).await?,
            _ => return Ok(false),
        }
        let changes = matches!(kind, Kind::CanDo | Kind::CanDoTimeout | Kind::CantDo | Kind::ResetAbilities);
        if changes && self.duties.sleep.is_some() {
            self.sleep().await?;
        }
        Ok(true)
    }

    /// Changes what `workers` and `status` show of this connection.
    fn show(&mut self, change: impl FnOnce(&mut Worker)) {
        self.hub.change_worker(self.executor.client().id(), change);
    }

    fn add_function(&mut self, function: &[u8], limit: Option<Duration>) {
        // Otherwise this function would make GEARMAN GRAB fail for the worker's other functions, too.
        if !self.may(&[b"GEARMAN", b"GRAB", b"", b"0", function]) {
            self.refuse("SERVER_ERROR", "NOPERM No permissions to take jobs of this function");
            return;
        }
        let functions = &mut self.duties.functions;
        if FUNCTION_BYTES_MAX < function.len() {
            self.refuse("INVALID_ARGUMENTS", "The function's name is too long");
        } else if functions.len() < FUNCTIONS_MAX || functions.contains_key(function) {
            functions.insert(function.to_vec(), limit);
            self.show(|worker| _ = worker.functions.insert(function.to_vec()));
        } else {
            self.refuse("INVALID_ARGUMENTS", "The worker can do too many functions");
        }
    }

    /// Ends the sleep. A job that came at this moment is offered.
    async fn wake(&mut self) {
        let Some(sleep) = self.duties.sleep.take() else { return };
        if let Some(outcome) = sleep.cancel().await
            && let Some(offer) = outcome.reply.as_deref().ok().and_then(Offer::read)
        {
            self.executor.depend_on(outcome.token);
            self.duties.offer = Some((offer, Instant::now() + OFFER_TIME));
        }
    }

    /// PRE_SLEEP.
    async fn sleep(&mut self) -> Result<(), End> {
        self.wake().await;
        if self.duties.offer.is_some() {
            self.say(Kind::Noop, &[]);
            return Ok(());
        }
        if self.duties.functions.is_empty() {
            return Ok(());
        }
        let started = self.executor.detached().start_blocking(&self.grab_words(b"1")).await?;
        match started {
            Started::Waiting(pending) => self.duties.sleep = Some(pending),
            Started::Done(completed) => self.wake_worker(completed),
        }
        Ok(())
    }

    fn grab_words(&self, waits: &'static [u8]) -> Vec<&[u8]> {
        let mut words: Vec<&[u8]> = vec![b"GEARMAN", b"GRAB", &self.duties.name[..], waits];
        words.extend(self.duties.functions.keys().map(Vec::as_slice));
        words
    }

    /// Wakes the worker for a job that was taken for it.
    pub(super) fn wake_worker(&mut self, taken: Completed) {
        self.executor.depend_on(taken.token);
        match taken.reply.map(|reply| Offer::read(&reply)) {
            Ok(Some(offer)) => {
                self.duties.offer = Some((offer, Instant::now() + OFFER_TIME));
                self.say(Kind::Noop, &[]);
            }
            Ok(None) => self.refuse("SERVER_ERROR", "the server gave no answer"),
            Err(error) => self.refuse_error(&error),
        }
    }

    /// GRAB_JOB and its relatives.
    async fn grab(&mut self, wants_unique: bool) -> Result<(), End> {
        self.wake().await;
        let offer = match self.duties.offer.take() {
            Some((offer, _)) if self.duties.functions.contains_key(&offer.function) => Some(offer),
            Some((offer, _)) => {
                self.put_back(&offer.id).await;
                None
            }
            None => None,
        };
        let offer = match offer {
            Some(offer) => offer,
            None if self.duties.functions.is_empty() => {
                self.say(Kind::NoJob, &[]);
                return Ok(());
            }
            None => {
                let words: Vec<Vec<u8>> = self.grab_words(b"0").into_iter().map(<[u8]>::to_vec).collect();
                let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
                match self.execute_unless_disconnected(&words).await?.map(Offer::read) {
                    Ok(Some(offer)) => offer,
                    Err(error) => {
                        self.refuse_error(&error);
                        return Ok(());
                    }
                    Ok(None) => {
                        self.say(Kind::NoJob, &[]);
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
            // Where the data stood for the unique id, the key has both.
            let is_data = unique.strip_prefix(b"-").is_some_and(|rest| !rest.is_empty() && rest == data);
            let unique = if is_data { b"-" } else { &unique[..] };
            self.say(Kind::JobAssignUniq, &[&handle, &function, unique, &data]);
        } else {
            self.say(Kind::JobAssign, &[&handle, &function, &data]);
        }
        let limit = self.duties.functions.get(&function).copied().flatten();
        self.duties.held.insert(handle, Held { id, ends: limit.map(|limit| Instant::now() + limit) });
        self.duties.renew_at.get_or_insert_with(|| Instant::now() + RENEW_EVERY);
    }

    /// A job that was offered and not taken: it gets its old place in line.
    async fn put_back(&mut self, id: &[u8]) {
        if let Err(error) = self.system_executor().call(&[b"ENQUEUE", id]).await {
            tracing::debug!(%error, "a job was not requeued; that happens when its lease expires");
        }
    }

    /// The id of a job that the worker has. If another one has it by now, what this one says would mix with that.
    fn held_id(&mut self, handle: &[u8]) -> Option<Vec<u8>> {
        let id = self.duties.held.get(handle).map(|held| held.id.clone());
        if id.is_none() {
            self.refuse("JOB_NOT_FOUND", "Job given in work result not found");
        }
        id
    }

    fn tell_clients(&mut self, kind: Kind, data: &[u8]) {
        let handle = data.split(|byte| *byte == 0).next().unwrap_or_default();
        let Some(id) = self.held_id(handle) else { return };
        let token = self.executor.commit_token();
        let hub = &self.hub;
        if kind == Kind::WorkStatus
            && let Some([_, done, whole]) = arguments(data)
        {
            hub.set_progress(&id, Some((done, whole)));
        }
        hub.tell(&id, token, kind, &[data]);
    }

    /// WORK_COMPLETE removes the job as done, the others as failed.
    async fn end_job(&mut self, kind: Kind, data: &[u8]) -> Result<(), End> {
        let (handle, result) = match arguments(data) {
            Some([handle, result]) => (handle, result),
            None => (data, &b""[..]),
        };
        let Some(id) = self.held_id(handle) else { return Ok(()) };
        // Waiting clients are told from here. Without this, a result that is not kept would be lost.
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
            self.duties.held.remove(handle);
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

    /// Does what is due: renews leases, and takes jobs from a worker that is too slow.
    pub(super) async fn keep_time(&mut self) -> Result<(), End> {
        let now = Instant::now();
        if let Some((offer, _)) = self.duties.offer.take_if(|(_, until)| *until <= now) {
            self.put_back(&offer.id).await;
        }
        let is_late = |held: &Held| held.ends.is_some_and(|ends| ends <= now);
        let late: Vec<Vec<u8>> =
            self.duties.held.extract_if(|_, held| is_late(held)).map(|(_, held)| held.id).collect();
        self.return_jobs(&late, b"the worker took too long").await;
        if self.duties.renew_at.is_some_and(|at| at <= now) {
            let ids: Vec<Vec<u8>> = self.duties.held.values().map(|held| held.id.clone()).collect();
            for id in &ids {
                // A job that has ended meanwhile needs no lease.
                _ = self.execute_after_script(&[b"WORKING", id, b"LEASE", LEASE_SECONDS]).await?;
            }
            self.duties.renew_at = (!ids.is_empty()).then(|| now + RENEW_EVERY);
        }
        Ok(())
    }

    /// Gives jobs to the next worker. If one is dead now, those who wait for it are told that it failed.
    async fn return_jobs(&mut self, ids: &[Vec<u8>], why: &[u8]) {
        if ids.is_empty() {
            return;
        }
        let mut executor = self.system_executor();
        let mut words: Vec<&[u8]> = vec![b"NACK"];
        words.extend(ids.iter().map(Vec::as_slice));
        words.extend([b"ERROR", why]);
        if let Err(error) = executor.call(&words).await {
            tracing::debug!(%error, "jobs were not requeued; that happens when their leases expire");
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

    /// The worker has gone.
    pub(super) async fn give_up_jobs(&mut self) {
        self.wake().await;
        if let Some((offer, _)) = self.duties.offer.take() {
            self.put_back(&offer.id).await;
        }
        let ids: Vec<Vec<u8>> = self.duties.held.drain().map(|(_, held)| held.id).collect();
        self.return_jobs(&ids, b"the worker disconnected").await;
    }
}
