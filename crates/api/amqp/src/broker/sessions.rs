//! The leader's table of proxied connections: which session each has, and what it has left behind.
//!
//! Deliberately not here: releasing that (`leader/grace.rs`).
//!
//! Invariant: only the task that has locked a connection's [`Resources`] changes its leases.

use crate::broker::Vhost;
use crate::names::Name;
use crate::topology::Queue;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedMutexGuard, TryLockError, watch};
use tokio::time::sleep;

/// How long a leader waits for a connection to continue.
pub const GRACE: Duration = Duration::from_secs(7);
/// How long a queue waits for its consumers. It is longer, so that the next consumer gets the requeued messages first.
pub const CONSUMER_GRACE: Duration = GRACE.saturating_add(Duration::from_millis(250));
/// This bit distinguishes the id of a proxied connection from a client id.
pub const PROXIED_ID: u64 = 1 << 63;
/// How often a request checks whether the owner or the consumers of its queue have returned.
const OWNER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often each leased message has been delivered, by its id.
pub type Leases = BTreeMap<Vec<u8>, u64>;

/// What a connection has left behind.
#[derive(Default)]
pub struct Resources {
    /// Its virtual host, if it may have anything there.
    pub vhost: Option<Arc<Vhost>>,
    /// The queues in which it may have leases, with those leases if they are known.
    pub queues: BTreeMap<Name, Option<Leases>>,
    /// This leader has released nothing of it.
    pub is_intact: bool,
}

/// The entry of one connection.
struct SessionEntry {
    /// The number of its latest link. The session has the receiver.
    attempt: watch::Sender<u64>,
    resources: Arc<tokio::sync::Mutex<Resources>>,
    /// The client id of its session, once that has restored the connection. `None` while the connection is *absent*.
    client: Option<u64>,
}

impl SessionEntry {
    fn new(resources: Resources) -> SessionEntry {
        SessionEntry { attempt: watch::Sender::new(0), resources: Arc::new(resources.into()), client: None }
    }
}

/// The proxied connections of one leader epoch, by their id.
#[derive(Default)]
pub struct SessionTable {
    all: Mutex<HashMap<u64, SessionEntry>>,
    /// Until then, a connection without an entry has had nothing to release.
    awaited_until: Mutex<Option<Instant>>,
    /// Starts the polls of all members.
    pub absence: Notify,
}

impl SessionTable {
    /// Forgets the entries of an earlier epoch.
    pub fn clear(&self) {
        self.all.lock().clear();
        *self.awaited_until.lock() = None;
    }

    /// Stops the earlier session of a connection, and returns what it has left. The receiver changes when a later one arrives.
    /// `None` if that has happened already.
    pub async fn take(&self, id: u64, attempt: u64) -> Option<(OwnedMutexGuard<Resources>, watch::Receiver<u64>)> {
        let is_intact = self.awaited_until.lock().is_some_and(|until| Instant::now() < until);
        let (resources, successor) = {
            let mut all = self.all.lock();
            let entry =
                all.entry(id).or_insert_with(|| SessionEntry::new(Resources { is_intact, ..Resources::default() }));
            if attempt <= *entry.attempt.borrow() {
                return None;
            }
            entry.attempt.send_replace(attempt);
            (Arc::clone(&entry.resources), entry.attempt.subscribe())
        };
        let resources = resources.lock_owned().await;
        let is_latest = *successor.borrow() == attempt;
        is_latest.then_some((resources, successor))
    }

    /// Records that a session has restored a connection, or with `None`, that it leaves the connection to another.
    pub fn set_client(&self, id: u64, client: Option<u64>) {
        if let Some(entry) = self.all.lock().get_mut(&id) {
            entry.client = client;
        }
        if client.is_none() {
            self.absence.notify_one();
        }
    }

    /// The client id that a connection has on this node. `None` if it is absent.
    pub fn client_of(&self, id: u64) -> Option<u64> {
        if id & PROXIED_ID == 0 { Some(id) } else { self.all.lock().get(&id)?.client }
    }

    /// Removes an entry, unless a later session has arrived.
    pub fn remove(&self, id: u64, attempt: u64) {
        let mut all = self.all.lock();
        if all.get(&id).is_some_and(|entry| *entry.attempt.borrow() == attempt) {
            all.remove(&id);
        }
    }

    /// Replaces all entries with these absent connections. Other connections are awaited `until` then.
    pub fn reset(&self, found: BTreeMap<u64, Resources>, until: Instant) {
        *self.awaited_until.lock() = Some(until);
        *self.all.lock() = found.into_iter().map(|(id, resources)| (id, SessionEntry::new(resources))).collect();
    }

    /// The absent connections, each with the number of its latest link.
    pub fn absent(&self) -> Vec<(u64, u64)> {
        let if_absent =
            |(id, entry): (&u64, &SessionEntry)| entry.client.is_none().then(|| (*id, *entry.attempt.borrow()));
        self.all.lock().iter().filter_map(if_absent).collect()
    }

    /// Tries to lock what a connection has left. `None` if it has no entry, or a session after `attempt` has arrived.
    pub fn try_lock(&self, id: u64, attempt: u64) -> Option<Result<OwnedMutexGuard<Resources>, TryLockError>> {
        // Under the lock of the table, so that no later session comes in between.
        let all = self.all.lock();
        let entry = all.get(&id).filter(|entry| *entry.attempt.borrow() == attempt)?;
        Some(Arc::clone(&entry.resources).try_lock_owned())
    }

    /// Waits while it is open whether an exclusive or auto-delete queue stays. A client whose node has failed declares its queues
    /// again at once. It must neither find them locked, nor lose them when the grace period ends.
    pub async fn await_owner(&self, vhost: &Vhost, queue: &[u8]) {
        let is_absent = |id| self.all.lock().get(&id).is_some_and(|entry| entry.attempt.is_closed());
        wait_while(vhost, queue, |queue| queue.is_abandoned() || queue.owner.is_some_and(is_absent)).await;
    }
}

/// Waits while a queue has no consumers, but some may return. Until then, it is open whether the queue is in use.
pub async fn await_consumers(vhost: &Vhost, queue: &[u8]) {
    wait_while(vhost, queue, |queue| queue.consumers.is_empty() && queue.awaits_consumers()).await;
}

async fn wait_while(vhost: &Vhost, queue: &[u8], condition: impl Fn(&Queue) -> bool) {
    let begun = Instant::now();
    while vhost.topology.lock().queues.get(queue).is_some_and(&condition) && begun.elapsed() < 2 * GRACE {
        sleep(OWNER_POLL_INTERVAL).await;
    }
}
