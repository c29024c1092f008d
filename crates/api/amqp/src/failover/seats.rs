//! Keeps the messages and exclusive queues of a relayed connection while it has no session.
//!
//! ```text
//! a new leader finds its leases or queues ─► vacant ── a session begins ─► taken
//!                                            │   ▲────── the session ends ───┘
//!                                            └── GRACE passes ─► messages requeued, queues deleted ─► removed
//! ```
//!
//! A lease names its connection in the worker, and an exclusive queue in its row. The grace period ends early if a *roll call* of
//! all members shows that the relay is gone.
//!
//! Leases are read in pages, because a new leader may have no memory for a copy of all of them.
//!
//! Invariant: only the task that has locked a connection's [`Holdings`] changes its leases.

use crate::broker::{Broker, Vhost};
use crate::changes;
use crate::dead_letters::{self, IDS_MAX, RETRY, Reason};
use crate::refusal::logged;
use crate::topology::{Name, Queue};
use crate::version::RabbitmqVersion;
use budget::Promise;
use parking_lot::Mutex;
use service::executor::{CallError, Executor};
use service::protocol::LeaderEpoch;
use service::proxied_session::await_epoch_end;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedMutexGuard, TryLockError, watch};
use tokio::time::sleep;

/// How long a leader waits for a connection to continue.
pub const GRACE: Duration = Duration::from_secs(7);
/// How long a queue waits for its consumers. It is longer, so that the next consumer gets the requeued messages first.
pub const CONSUMER_GRACE: Duration = GRACE.saturating_add(Duration::from_millis(250));
/// The pause before each roll call. Most connections return within it.
const ROLL_CALL_INTERVAL: Duration = Duration::from_millis(200);
/// This bit distinguishes the id of a relayed connection from a client id.
pub const RELAYED_ID: u64 = 1 << 63;
/// Precedes that id in the worker of a lease. SHOW leaves both out.
const CONNECTION_MARK: &str = "\0amqp#";
/// How often a request checks whether the owner or the consumers of its queue have returned.
const OWNER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// About the memory that a session needs for each lease: the copy of its id and the delivery, without the id itself.
const LEASE_BYTES: usize = 256;
/// Copies of leases are measured from this size on.
const UNMEASURED_BYTES_MAX: usize = 64 << 10;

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

/// The worker in the leases of a relayed connection.
pub fn worker_of(address: &str, id: u64) -> String {
    format!("{address}{CONNECTION_MARK}{id}")
}

/// About the memory for copies of these leases.
fn bytes_of(leases: &Leases) -> usize {
    leases.keys().map(|id| LEASE_BYTES + 2 * id.len()).sum()
}

/// Whether the process has memory for `bytes` of copied leases.
fn has_room(bytes: usize) -> bool {
    bytes <= UNMEASURED_BYTES_MAX || Promise::ask(budget::UNMEASURED_BYTES_MAX + bytes).is_some()
}

/// Some leases of a queue, by the relayed connection that has them.
type LeasePage = BTreeMap<Option<u64>, Leases>;

/// Reads the leases of a queue in pages. The caller may end those that it has read.
struct LeasePages<'p> {
    broker: &'p Broker,
    vhost: &'p Vhost,
    queue: &'p [u8],
    /// The last id of the previous page.
    after: Option<Vec<u8>>,
    is_done: bool,
}

impl<'p> LeasePages<'p> {
    fn new(broker: &'p Broker, vhost: &'p Vhost, queue: &'p [u8]) -> Self {
        LeasePages { broker, vhost, queue, after: None, is_done: false }
    }

    async fn next(&mut self) -> Result<Option<LeasePage>, CallError> {
        if self.is_done {
            return Ok(None);
        }
        if self.after.is_some() {
            tokio::task::yield_now().await;
        }
        let (key, count) = (self.vhost.key(self.queue), IDS_MAX.to_string());
        let mut args = vec![&b"AMQP"[..], b"LEASES", &key, count.as_bytes()];
        args.extend(self.after.as_deref());
        let reply = Executor::maintenance(&self.broker.server, self.vhost.db).pinned().query(&args).await?;
        let listed = reply.elements().as_chunks::<3>().0;
        self.is_done = listed.len() < IDS_MAX;
        self.after = listed.last().and_then(|[id, ..]| id.as_bytes()).map(<[u8]>::to_vec);
        let mut page = LeasePage::new();
        for [id, attempts, worker] in listed {
            let parts = worker.as_bytes().and_then(|worker| str::from_utf8(worker).ok()?.rsplit_once(CONNECTION_MARK));
            let own = page.entry(parts.and_then(|(_, connection)| connection.parse().ok())).or_default();
            own.insert(id.as_bytes().unwrap_or_default().to_vec(), attempts.integer() as u64);
        }
        Ok(Some(page))
    }
}

/// Requeues the messages of a connection that has ended, and dead-letters those that exceed the delivery limit.
async fn requeue(broker: &Arc<Broker>, vhost: &Vhost, queue: &Name, leases: Leases) -> Result<(), CallError> {
    let Some(policy) = vhost.topology.lock().queues.get(queue).map(|queue| Arc::clone(&queue.policy)) else {
        return Ok(());
    };
    let delivery_limit = RabbitmqVersion::of(&broker.server).delivery_limit(&policy);
    let is_over_limit = |id: &Vec<u8>| delivery_limit.is_some_and(|limit| limit < leases[id]);
    let (over_limit, mut returned): (Vec<_>, Vec<_>) = leases.keys().cloned().partition(is_over_limit);
    returned.extend_from_slice(
        dead_letters::discard(broker, vhost, queue, &policy, &over_limit, Reason::DeliveryLimit).await?,
    );
    run_for_ids(broker, vhost, &[b"ENQUEUE"], &returned).await?;
    broker.schedule(vhost, queue, Instant::now());
    Ok(())
}

/// Runs a command with `ids` as its last arguments, in batches.
pub async fn run_for_ids(broker: &Broker, vhost: &Vhost, command: &[&[u8]], ids: &[Vec<u8>]) -> Result<(), CallError> {
    for ids in ids.chunks(IDS_MAX) {
        let mut args = command.to_vec();
        args.extend(ids.iter().map(Vec::as_slice));
        Executor::maintenance(&broker.server, vhost.db).pinned().call(&args).await?;
    }
    Ok(())
}

/// Gives a vacant seat to each relayed connection that has leases or queues, and requeues all other leases. Call it as the last
/// step of loading the topology.
pub async fn load(broker: &Arc<Broker>, epoch: LeaderEpoch) -> Result<(), CallError> {
    let mut found = BTreeMap::<u64, Holdings>::new();
    let mut known_bytes = 0;
    let vhosts = broker.vhosts();
    for vhost in &vhosts {
        let intact = || Holdings { vhost: Some(Arc::clone(vhost)), queues: BTreeMap::new(), is_intact: true };
        let queues: Vec<_> =
            vhost.topology.lock().queues.iter().map(|(name, one)| (Arc::clone(name), one.owner)).collect();
        for (queue, owner) in queues {
            if let Some(owner) = owner {
                found.entry(owner).or_insert_with(intact);
            }
            let mut pages = LeasePages::new(broker, vhost, &queue);
            while let Some(Some(mut page)) = logged(pages.next().await, "list unacknowledged messages")? {
                if let Some(leases) = page.remove(&None) {
                    logged(requeue(broker, vhost, &queue, leases).await, "requeue unacknowledged messages")?;
                }
                // The copies save each session a search. They leave at least as much memory free as they take.
                let page_bytes: usize = page.values().map(bytes_of).sum();
                let keeps_page = !page.is_empty() && has_room(known_bytes + page_bytes);
                known_bytes += if keeps_page { page_bytes } else { 0 };
                for (id, leases) in page.into_iter().filter_map(|(id, leases)| Some((id?, leases))) {
                    let queues = &mut found.entry(id).or_insert_with(intact).queues;
                    match queues.entry(Arc::clone(&queue)).or_insert_with(|| Some(Leases::new())) {
                        Some(known) if keeps_page => known.extend(leases),
                        known => *known = None,
                    }
                }
            }
        }
    }
    let now = Instant::now();
    for vhost in &vhosts {
        for queue in vhost.topology.lock().queues.values_mut() {
            queue.await_consumers(now + CONSUMER_GRACE, true);
        }
    }
    let ids: Vec<u64> = found.keys().copied().collect();
    broker.seats.reset(found, now + GRACE);
    for id in ids {
        release_later(broker, epoch, id, 0);
    }
    if vhosts.iter().any(|vhost| !vhost.topology.lock().queues.is_empty()) {
        broker.seats.vacated.notify_one();
    }
    Ok(())
}

/// Runs `work` in a task that ends with the leader's epoch.
pub fn spawn_in_epoch(broker: Arc<Broker>, epoch: LeaderEpoch, work: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = await_epoch_end(&broker.server, epoch) => {}
            () = broker.server.await_closed() => {}
            () = work => {}
        }
    });
}

/// Releases what a connection holds, unless a session after `attempt` arrives within [`GRACE`].
pub fn release_later(broker: &Arc<Broker>, epoch: LeaderEpoch, id: u64, attempt: u64) {
    let broker = Arc::clone(broker);
    spawn_in_epoch(Arc::clone(&broker), epoch, async move {
        sleep(GRACE).await;
        // The disk may be full, or a transfer of the leadership may be aborted.
        while broker.server.leader_epoch() == epoch && !release(&broker, id, attempt).await.unwrap_or(false) {
            sleep(RETRY).await;
        }
        broker.seats.remove(id, attempt);
    });
}

/// Calls the roll while connections are absent.
pub fn watch_absences(broker: &Arc<Broker>, epoch: LeaderEpoch) {
    let broker = Arc::clone(broker);
    spawn_in_epoch(Arc::clone(&broker), epoch, async move {
        loop {
            broker.seats.vacated.notified().await;
            let begun = Instant::now();
            while begun.elapsed() < GRACE {
                sleep(ROLL_CALL_INTERVAL).await;
                if call_roll(&broker).await {
                    break;
                }
            }
        }
    });
}

/// Releases what the connections hold whose relays are gone. If no other is absent, the queues stop waiting, and it returns true.
async fn call_roll(broker: &Arc<Broker>) -> bool {
    // The answers say nothing about a connection that leaves after the question.
    let asked_at = Instant::now();
    let absent = broker.seats.absent();
    let Some(open) = broker.server.router().open_relays(&broker.server).await else { return false };
    let mut is_settled = open.iter().all(|id| broker.seats.client_of(*id).is_some());
    for (id, attempt) in absent {
        is_settled &= open.contains(&id) || release(broker, id, attempt).await.unwrap_or(false);
    }
    if is_settled {
        for vhost in broker.vhosts() {
            for (name, queue) in &mut vhost.topology.lock().queues {
                if queue.stop_awaiting(asked_at + CONSUMER_GRACE) {
                    broker.schedule(&vhost, name, Instant::now());
                }
            }
        }
    }
    is_settled
}

/// Returns false if it must be tried again, because another task has the holdings.
async fn release(broker: &Arc<Broker>, id: u64, attempt: u64) -> Result<bool, CallError> {
    let Some(locked) = broker.seats.try_lock(id, attempt) else { return Ok(true) };
    let Ok(mut holdings) = locked else { return Ok(false) };
    holdings.is_intact = false;
    if let Some(vhost) = holdings.vhost.clone().filter(|vhost| !vhost.is_deleted() && broker.server.has_whole(vhost.db))
    {
        for (queue, known) in &mut holdings.queues {
            requeue_all(broker, &vhost, queue, id, known.take()).await?;
        }
        let mut changes = changes::begin(broker, &vhost).await;
        let own = vhost.topology.lock().owned_by(id);
        for queue in own {
            changes.delete_queue(&queue).await?;
        }
    }
    holdings.vhost = None;
    Ok(true)
}

/// Requeues the messages that a connection has in a queue, in batches.
async fn requeue_all(
    broker: &Arc<Broker>,
    vhost: &Vhost,
    queue: &Name,
    id: u64,
    known: Option<Leases>,
) -> Result<(), CallError> {
    if let Some(leases) = known {
        let mut leases = leases.into_iter();
        while leases.len() != 0 {
            requeue(broker, vhost, queue, leases.by_ref().take(IDS_MAX).collect()).await?;
        }
        return Ok(());
    }
    let mut pages = LeasePages::new(broker, vhost, queue);
    while let Some(mut page) = pages.next().await? {
        if let Some(leases) = page.remove(&Some(id)) {
            requeue(broker, vhost, queue, leases).await?;
        }
    }
    broker.schedule(vhost, queue, Instant::now());
    Ok(())
}

/// The leases of a connection, or `None` if the process has no memory to restore them. They are no longer known afterwards,
/// because the caller changes them.
pub async fn take_leases(
    broker: &Broker,
    vhost: &Vhost,
    id: u64,
    holdings: &mut Holdings,
) -> Result<Option<Leases>, CallError> {
    let (mut all, mut bytes) = (Leases::new(), 0);
    let mut add = |leases: Leases| {
        bytes += bytes_of(&leases);
        all.extend(leases);
        has_room(bytes)
    };
    for (queue, known) in &mut holdings.queues {
        if let Some(leases) = known.take() {
            if !add(leases) {
                return Ok(None);
            }
            continue;
        }
        let mut pages = LeasePages::new(broker, vhost, queue);
        while let Some(mut page) = pages.next().await? {
            if page.remove(&Some(id)).is_some_and(|leases| !add(leases)) {
                return Ok(None);
            }
        }
    }
    Ok(Some(all))
}
