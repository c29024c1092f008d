//! The seats of relayed connections on the leader: which session each has, and what it has left behind.
//!
//! Deliberately not here: releasing that (`leader/grace.rs`).
//!
//! Invariant: only the task that has locked a connection's [`Holdings`] changes its leases.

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
/// This bit distinguishes the id of a relayed connection from a client id.
pub const RELAYED_ID: u64 = 1 << 63;
/// How often a request checks whether the owner or the consumers of its queue have returned.
const OWNER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often each leased message has been delivered, by its id.
pub type Leases = BTreeMap<Vec<u8>, u64>;

/// What a connection has left behind.
#[derive(Default)]
pub struct Holdings {
    /// Its virtual host, if it may have anything there.
    pub vhost: Option<Arc<Vhost>>,
    /// The queues in which it may have leases, with those leases if they are known.
    pub queues: BTreeMap<Name, Option<Leases>>,
    /// This leader has released nothing of it.
    pub is_intact: bool,
}

/// The place of one connection on the leader.
struct Seat {
    /// The number of its latest link. The session has the receiver.
    attempt: watch::Sender<u64>,
    holdings: Arc<tokio::sync::Mutex<Holdings>>,
    /// The client id of its session, once that has restored the connection. `None` while the connection is *absent*.
    client: Option<u64>,
}

impl Seat {
    fn new(holdings: Holdings) -> Seat {
        Seat { attempt: watch::Sender::new(0), holdings: Arc::new(holdings.into()), client: None }
    }
}

/// The seats of one leader epoch, by the id of their connection.
#[derive(Default)]
pub struct Seats {
    all: Mutex<HashMap<u64, Seat>>,
    /// Until then, a connection without a seat has had nothing to release.
    awaited_until: Mutex<Option<Instant>>,
    /// Starts the roll calls.
    pub vacated: Notify,
}

impl Seats {
    /// Forgets the seats of an earlier epoch.
    pub fn clear(&self) {
        self.all.lock().clear();
        *self.awaited_until.lock() = None;
    }

    /// Stops the earlier session of a connection, and returns what it has left. The receiver changes when a later one arrives.
    /// `None` if that has happened already.
    pub async fn take(&self, id: u64, attempt: u64) -> Option<(OwnedMutexGuard<Holdings>, watch::Receiver<u64>)> {
        let is_intact = self.awaited_until.lock().is_some_and(|until| Instant::now() < until);
        let (holdings, successor) = {
            let mut all = self.all.lock();
            let seat = all.entry(id).or_insert_with(|| Seat::new(Holdings { is_intact, ..Holdings::default() }));
            if attempt <= *seat.attempt.borrow() {
                return None;
            }
            seat.attempt.send_replace(attempt);
            (Arc::clone(&seat.holdings), seat.attempt.subscribe())
        };
        let holdings = holdings.lock_owned().await;
        let is_latest = *successor.borrow() == attempt;
        is_latest.then_some((holdings, successor))
    }

    /// Notes that a session has restored a connection, or with `None`, that it leaves the connection to another.
    pub fn set_client(&self, id: u64, client: Option<u64>) {
        if let Some(seat) = self.all.lock().get_mut(&id) {
            seat.client = client;
        }
        if client.is_none() {
            self.vacated.notify_one();
        }
    }

    /// The client id that a connection has on this node. `None` if it is absent.
    pub fn client_of(&self, id: u64) -> Option<u64> {
        if id & RELAYED_ID == 0 { Some(id) } else { self.all.lock().get(&id)?.client }
    }

    /// Removes a seat, unless a later session has arrived.
    pub fn remove(&self, id: u64, attempt: u64) {
        let mut all = self.all.lock();
        if all.get(&id).is_some_and(|seat| *seat.attempt.borrow() == attempt) {
            all.remove(&id);
        }
    }

    /// Replaces all seats with vacant ones for these connections. Other connections are awaited `until` then.
    pub fn reset(&self, found: BTreeMap<u64, Holdings>, until: Instant) {
        *self.awaited_until.lock() = Some(until);
        *self.all.lock() = found.into_iter().map(|(id, holdings)| (id, Seat::new(holdings))).collect();
    }

    /// The absent connections, each with the number of its latest link.
    pub fn absent(&self) -> Vec<(u64, u64)> {
        let if_absent = |(id, seat): (&u64, &Seat)| seat.client.is_none().then(|| (*id, *seat.attempt.borrow()));
        self.all.lock().iter().filter_map(if_absent).collect()
    }

    /// Tries to lock what a connection has left. `None` if it has no seat, or a session after `attempt` has arrived.
    pub fn try_lock(&self, id: u64, attempt: u64) -> Option<Result<OwnedMutexGuard<Holdings>, TryLockError>> {
        // Under the lock of all seats, so that no later session comes in between.
        let all = self.all.lock();
        let seat = all.get(&id).filter(|seat| *seat.attempt.borrow() == attempt)?;
        Some(Arc::clone(&seat.holdings).try_lock_owned())
    }

    /// Waits while it is open whether an exclusive or auto-delete queue stays. A client whose node has failed declares its queues
    /// again at once. It must neither find them locked, nor lose them when the grace period ends.
    pub async fn await_owner(&self, vhost: &Vhost, queue: &[u8]) {
        let is_absent = |id| self.all.lock().get(&id).is_some_and(|seat| seat.attempt.is_closed());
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
