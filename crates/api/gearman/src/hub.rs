//! What connections of gearman's protocol know of each other: which clients wait for which jobs, and which workers can do what. Only in the
//! memory of the node that serves them.
//!
//! ```text
//! worker ─► tell, end ─► hub ─► mailbox of each waiting client ─► gate ─► socket
//! ```
//!
//! A job may also end without a worker of this protocol: another protocol acknowledged it, it was deleted, it expired. So a
//! task waits for the end of each job for which a client waits (AWAITJOB).
//!
//! Invariants: each waiting client hears exactly once how its job ended. A mailbox that grows beyond
//! [`FEED_BYTES_MAX`] closes its connection.

use crate::connection::GearmanConnection;
use crate::handle;
use config::Port;
use parking_lot::Mutex;
use service::clients::Client;
use service::executor::{BoxFuture, CallError, CommitToken, Executor};
use service::feed::FEED_BYTES_MAX;
use service::protocol::{Accepted, Protocol};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use wire::gearman::{Kind, write};
use wire::value::Value;

/// Packets from others for one connection.
pub struct Mailbox {
    client: Arc<Client>,
    /// Packets, and up to where the journal must be safe before they are sent.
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

    /// Moves the packets to `out`. Returns up to where the journal must be safe before they are sent.
    pub fn empty_into(&self, out: &mut Vec<u8>) -> CommitToken {
        let (packets, token) = std::mem::replace(&mut *self.content.lock(), (Vec::new(), CommitToken::default()));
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
    /// Where it gets its packets.
    pub mailbox: Arc<Mailbox>,
    /// It wants WORK_EXCEPTION.
    pub wants_exceptions: bool,
}

/// A job for which clients wait.
pub struct Awaited {
    listeners: Vec<Listener>,
    /// Waits for the end of the job.
    watch: AbortHandle,
    /// Nobody else can have added it, so it goes with its client.
    is_theirs: bool,
}

impl Awaited {
    /// Tells the clients how the job ended.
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
    /// The name that it gave itself.
    pub name: Vec<u8>,
    /// What it can do.
    pub functions: BTreeSet<Vec<u8>>,
}

/// How far a job is: numerator and denominator, as the worker wrote them.
type Progress = (Vec<u8>, Vec<u8>);

/// The state that all gearman connections share.
#[derive(Default)]
pub struct Gearman {
    awaited: Mutex<HashMap<Vec<u8>, Awaited>>,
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
}

impl Gearman {
    /// Lets a client wait for a job. `is_theirs` if nobody else can have added it.
    pub fn listen(self: &Arc<Self>, executor: &Executor, id: &[u8], is_theirs: bool, listener: Listener) {
        let mut awaited = self.awaited.lock();
        listener.mailbox.awaited_count.fetch_add(1, Ordering::Relaxed);
        if let Some(job) = awaited.get_mut(id) {
            job.listeners.push(listener);
        } else {
            let watch = watch(Arc::clone(self), executor.detached(), id.to_vec());
            awaited.insert(id.to_vec(), Awaited { listeners: vec![listener], watch, is_theirs });
        }
    }

    /// Takes the clients that wait for a job out, to tell them how it ended.
    pub fn take(&self, id: &[u8]) -> Option<Awaited> {
        self.awaited.lock().remove(id)
    }

    /// Puts back what [`Gearman::take`] returned, because the job has not ended.
    pub fn put_back(&self, id: &[u8], job: Awaited) {
        self.awaited.lock().insert(id.to_vec(), job);
    }

    /// Tells waiting clients something about a job.
    pub fn tell(&self, id: &[u8], token: CommitToken, kind: Kind, arguments: &[&[u8]]) {
        if let Some(job) = self.awaited.lock().get(id) {
            job.listeners.iter().for_each(|listener| listener.mailbox.put(token, kind, arguments));
        }
    }

    /// How many clients wait for a job.
    pub fn listener_count(&self, id: &[u8]) -> usize {
        self.awaited.lock().get(id).map_or(0, |job| job.listeners.len())
    }

    /// A client has gone. Returns the jobs that nobody wants any more.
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
            if job.is_theirs {
                unwanted.push(id.clone());
            }
            false
        });
        unwanted
    }

    /// Notes how far a job is: numerator and denominator.
    pub fn set_progress(&self, id: &[u8], progress: Option<(&[u8], &[u8])>) {
        let mut all = self.progress.lock();
        match progress {
            Some((done, whole)) => _ = all.insert(id.to_vec(), (done.to_vec(), whole.to_vec())),
            None => _ = all.remove(id),
        }
    }

    /// How far a job is.
    pub fn progress(&self, id: &[u8]) -> Progress {
        self.progress.lock().get(id).cloned().unwrap_or_else(|| (b"0".to_vec(), b"0".to_vec()))
    }

    /// Changes what is known of a connection.
    pub fn change_worker(&self, client: u64, change: impl FnOnce(&mut Worker)) {
        change(self.workers.lock().entry(client).or_default());
    }

    /// The connection has gone.
    pub fn forget_worker(&self, client: u64) {
        self.workers.lock().remove(&client);
    }

    /// All connections by their number.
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
    tokio::spawn(watching).abort_handle()
}
