//! State that all gearman connections share: the clients that wait for each job, job progress, and the workers'
//! functions. It exists only in the leader's memory.
//!
//! ```text
//! worker ─► notify, end ─► hub ─► mailbox of each waiting client ─► gate ─► socket
//! ```
//!
//! A job can also end without a gearman worker: another protocol acknowledges it, or it is deleted or expires. So a
//! task runs AWAITJOB for each job that a client waits for.
//!
//! Invariants: each waiting client receives exactly one final packet for its job. A mailbox that grows beyond
//! [`FEED_BYTES_MAX`] closes its connection.

use crate::connection::{DB, GearmanConnection};
use crate::handle;
use base::DbId;
use clients::Client;
use clients::feed::FEED_BYTES_MAX;
use config::Port;
use engine::shards::Goal;
use parking_lot::Mutex;
use service::executor::{BoxFuture, CallError, CommitToken, ErrorReply, Executor};
use service::protocol::{Accepted, Protocol};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use wire::gearman::{Kind, write};
use wire::value::Value;

/// Packets that other connections have queued for one connection.
pub struct Mailbox {
    client: Arc<Client>,
    /// The packets, and what must be committed before they are sent.
    content: Mutex<(Vec<u8>, CommitToken)>,
    filled: Notify,
    awaited_count: AtomicUsize,
}

impl Mailbox {
    /// The mailbox of a new connection.
    pub fn new(client: &Arc<Client>) -> Arc<Mailbox> {
        let (content, filled, awaited_count) =
            (Mutex::new((Vec::new(), CommitToken::default())), Notify::new(), AtomicUsize::new(0));
        Arc::new(Mailbox { client: Arc::clone(client), content, filled, awaited_count })
    }

    /// Waits until there are packets.
    pub async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Moves the packets to `out`. Returns what must be committed before they are sent.
    pub fn drain_into(&self, out: &mut Vec<u8>) -> CommitToken {
        let (packets, token) = std::mem::take(&mut *self.content.lock());
        out.extend_from_slice(&packets);
        token
    }

    /// Whether the connection waits for jobs.
    pub fn awaits_jobs(&self) -> bool {
        self.awaited_count.load(Ordering::Relaxed) != 0
    }

    fn put(&self, token: CommitToken, kind: Kind, arguments: &[&[u8]]) {
        let mut content = self.content.lock();
        if FEED_BYTES_MAX < content.0.len() {
            self.client.kill();
            return;
        }
        write(&mut content.0, kind, arguments);
        content.1 = content.1.and(token);
        drop(content);
        self.filled.notify_one();
    }
}

/// A client that waits for a job.
pub struct Listener {
    /// The client's mailbox.
    pub mailbox: Arc<Mailbox>,
    /// It wants WORK_EXCEPTION.
    pub wants_exceptions: bool,
}

/// A job for which clients wait.
pub struct AwaitedJob {
    listeners: Vec<Listener>,
    /// Waits for the end of the job.
    watch: AbortHandle,
    /// The job has no unique id, so it is deleted if its client disconnects.
    is_private: bool,
}

impl AwaitedJob {
    /// Sends the job's final packet to the waiting clients.
    pub fn end(self, token: CommitToken, kind: Kind, arguments: &[&[u8]]) {
        for Listener { mailbox, wants_exceptions } in &self.listeners {
            mailbox.awaited_count.fetch_sub(1, Ordering::Relaxed);
            match kind {
                Kind::WorkException if !wants_exceptions => mailbox.put(token, Kind::WorkFail, &arguments[..1]),
                kind => mailbox.put(token, kind, arguments),
            }
        }
        self.watch.abort();
    }
}

/// What `workers` shows of a connection.
#[derive(Clone, Debug, Default)]
pub struct Worker {
    /// Its address.
    pub address: String,
    /// The name from `SET_CLIENT_ID`.
    pub name: Vec<u8>,
    /// Its registered functions.
    pub functions: BTreeSet<Vec<u8>>,
    /// This node has accepted a request of it.
    pub is_admitted: bool,
}

/// A job's progress: numerator and denominator, as the worker sent them.
type Progress = (Vec<u8>, Vec<u8>);

/// The state that all gearman connections share.
#[derive(Default)]
pub struct Gearman {
    awaited: Mutex<HashMap<Vec<u8>, AwaitedJob>>,
    progress: Mutex<HashMap<Vec<u8>, Progress>>,
    workers: Mutex<BTreeMap<u64, Worker>>,
}

impl Protocol for Gearman {
    fn serves(&self, port: Port) -> bool {
        port == Port::Gearman
    }

    fn serve(self: Arc<Self>, accepted: Accepted) -> BoxFuture<'static, ()> {
        Box::pin(GearmanConnection::new(self, accepted).serve())
    }

    fn check_goal(self: Arc<Self>, db: DbId, goal: Goal) -> BoxFuture<'static, Result<(), ErrorReply>> {
        let is_refused =
            db == DB && goal != Goal::Detached && self.workers.lock().values().any(|worker| worker.is_admitted);
        let refusal =
            "ERR gearman clients are connected, and they cannot use database 0 once it is spread. Detach it instead";
        Box::pin(std::future::ready(if is_refused { Err(ErrorReply::new(refusal)) } else { Ok(()) }))
    }
}

impl Gearman {
    /// Registers a client that waits for a job. `is_private` means that no other client can share the job.
    pub fn listen(self: &Arc<Self>, executor: &Executor, id: &[u8], is_private: bool, listener: Listener) {
        let mut awaited = self.awaited.lock();
        listener.mailbox.awaited_count.fetch_add(1, Ordering::Relaxed);
        if let Some(job) = awaited.get_mut(id) {
            job.listeners.push(listener);
        } else {
            let watch = watch(Arc::clone(self), executor.detached(), id.to_vec());
            awaited.insert(id.to_vec(), AwaitedJob { listeners: vec![listener], watch, is_private });
        }
    }

    /// Removes and returns the clients that wait for a job.
    pub fn take(&self, id: &[u8]) -> Option<AwaitedJob> {
        self.awaited.lock().remove(id)
    }

    /// Puts back what [`Gearman::take`] returned, because the job has not ended.
    pub fn put_back(&self, id: &[u8], job: AwaitedJob) {
        self.awaited.lock().insert(id.to_vec(), job);
    }

    /// Sends a packet to the clients that wait for a job.
    pub fn notify(&self, id: &[u8], token: CommitToken, kind: Kind, arguments: &[&[u8]]) {
        if let Some(job) = self.awaited.lock().get(id) {
            job.listeners.iter().for_each(|listener| listener.mailbox.put(token, kind, arguments));
        }
    }

    /// How many clients wait for a job.
    pub fn listener_count(&self, id: &[u8]) -> usize {
        self.awaited.lock().get(id).map_or(0, |job| job.listeners.len())
    }

    /// Unregisters a disconnected client. Returns the private jobs that it waited for.
    pub fn leave(&self, mailbox: &Arc<Mailbox>) -> Vec<Vec<u8>> {
        if !mailbox.awaits_jobs() {
            return Vec::new();
        }
        let (mut awaited, mut unwanted) = (self.awaited.lock(), Vec::new());
        awaited.retain(|id, job| {
            job.listeners.retain(|listener| !Arc::ptr_eq(&listener.mailbox, mailbox));
            if !job.listeners.is_empty() {
                return true;
            }
            job.watch.abort();
            if job.is_private {
                unwanted.push(id.clone());
            }
            false
        });
        unwanted
    }

    /// Sets or clears a job's progress.
    pub fn set_progress(&self, id: &[u8], progress: Option<(&[u8], &[u8])>) {
        let mut all = self.progress.lock();
        match progress {
            Some((done, whole)) => _ = all.insert(id.to_vec(), (done.to_vec(), whole.to_vec())),
            None => _ = all.remove(id),
        }
    }

    /// A job's progress, or 0 of 0.
    pub fn progress(&self, id: &[u8]) -> Progress {
        self.progress.lock().get(id).cloned().unwrap_or_else(|| (b"0".to_vec(), b"0".to_vec()))
    }

    /// Updates a connection's entry in the worker list.
    pub fn update_worker(&self, client: u64, change: impl FnOnce(&mut Worker)) {
        change(self.workers.lock().entry(client).or_default());
    }

    /// Removes a connection from the worker list.
    pub fn remove_worker(&self, client: u64) {
        self.workers.lock().remove(&client);
    }

    /// All connections, by client id.
    pub fn workers(&self) -> BTreeMap<u64, Worker> {
        self.workers.lock().clone()
    }
}

/// Waits for the end of a job, and tells the clients that wait for it.
fn watch(hub: Arc<Gearman>, mut executor: Executor, id: Vec<u8>) -> AbortHandle {
    let watching = async move {
        let reply = executor.query(&[b"AWAITJOB", &id]).await;
        if matches!(reply, Err(CallError::Ended(_))) {
            return;
        }
        let Some(job) = hub.take(&id) else { return };
        let (handle, token) = (handle::of_id(&id), executor.commit_token());
        match reply.as_ref().map(Value::elements) {
            Ok([outcome, result]) if outcome.as_bytes() == Some(b"done") => {
                job.end(token, Kind::WorkComplete, &[&handle, result.as_bytes().unwrap_or_default()]);
            }
            // It was deleted, or it has no result. The client may add it again.
            _ => job.end(token, Kind::WorkFail, &[&handle]),
        }
    };
    service::tasks::spawn(watching).abort_handle()
}
