//! The state of each master pair in the HA table, and which master leads.
//!
//! Two masters store each item. The *leader* runs all writes, serialized per item, and replicates them to the other
//! master. `leader.rs` has the write path, and `resync.rs` the recovery after an outage.
//!
//! Terms decide leadership. A master that takes over starts a new term: an even one for the first master, an odd one for
//! the second. Each term therefore has one leader. A master that sees a later term becomes the follower.
//!
//! ```text
//! follower ── the peer is unreachable, or transfers leadership ──► leader      a new term
//!     ▲                                                              │
//!     └───────────── sees a later term, or transfers leadership ◄────┘
//! ```
//!
//! In database 2, the hash `hustdb:binlog:<masters>` has a record for each write that the peer may lack. `hustdb:pair`
//! stores this server's random name, the name of each peer that was fully synchronized, and the terms.

use super::leader::{PendingWrite, deliver};
use super::peer_client::Peer;
use super::placement::Placement;
use super::{leader, resync};
use crate::hust_context::HustState;
use base::base64;
use base::number::parse_u64;
use base::{DbId, TimeMs};
use commands::hustdb::logged::{LOG_DB, PAIR_KEY};
use config::SettingId;
use config::redact::UserData;
use parking_lot::{Mutex, RwLock};
use service::Server;
use service::executor::Executor;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use tokio::sync::{Mutex as TaskMutex, MutexGuard, Notify, RwLock as TaskRwLock, mpsc, watch};
use tokio::task::AbortHandle;
use wire::value::Value;

/// Locks for items. Two items may share one.
const KEY_LOCKS: usize = 4096;
/// Writes that wait to be sent to the other master.
const PENDING_WRITES_MAX: usize = 1024;
/// A master that is alive looks at the other one more often. One that is silent for longer may be replaced.
const CHECK_INTERVAL_MAX_NS: u64 = 900_000_000;

/// The other servers of the table; `None` without a table.
#[derive(Default)]
pub struct CurrentPairing(RwLock<Option<Arc<Pairing>>>);

impl CurrentPairing {
    /// The current pairing.
    #[inline]
    pub fn get(&self) -> Option<Arc<Pairing>> {
        self.0.read().clone()
    }

    /// The servers of the table.
    pub fn hosts(&self) -> Vec<SocketAddr> {
        self.get().map_or_else(Vec::new, |pairing| pairing.placement.hosts.clone())
    }

    pub(super) fn replace(&self, pairing: Pairing) {
        *self.0.write() = Some(Arc::new(pairing));
    }
}

/// The runtime state for one HA table: its master pairs, peer connections and background tasks.
pub struct Pairing {
    pub(super) placement: Arc<Placement>,
    /// For each masters of the placement.
    pub(super) pairs: Vec<Arc<Pair>>,
    /// For each host of the placement.
    pub(crate) peers: Vec<Arc<Peer>>,
    /// One message of a stream at a time goes to all of them.
    pub(crate) publishing: TaskMutex<()>,
    /// This server's address in the table, if it is there.
    pub(super) me: Option<SocketAddr>,
    tasks: Vec<AbortHandle>,
}

impl Drop for Pairing {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}

impl Pairing {
    /// Begins to work with a table.
    pub(super) fn begin(
        server: &Arc<Server>,
        shared: &Arc<HustState>,
        placement: Placement,
        me: Option<SocketAddr>,
    ) -> Pairing {
        let placement = Arc::new(placement);
        let peers: Vec<Arc<Peer>> = placement.hosts.iter().map(|host| Arc::new(Peer::new(*host))).collect();
        let peer = |address: SocketAddr| {
            let index = placement.hosts.iter().position(|host| *host == address);
            Arc::clone(&peers[index.expect("the table's masters are its hosts")])
        };
        let (mut pairs, mut tasks) = (Vec::new(), Vec::new());
        let locks = Arc::new(KeyLocks::default());
        for masters in &placement.masters {
            let (sender, pending_writes) = mpsc::channel(PENDING_WRITES_MAX);
            let pair = Arc::new(Pair {
                index: pairs.len(),
                placement: Arc::clone(&placement),
                name: masters.name(),
                log: format!("hustdb:binlog:{}", masters.name()).into_bytes(),
                masters: masters.0.map(peer),
                place: masters.0.iter().position(|host| Some(*host) == me),
                locks: Arc::clone(&locks),
                local: LocalExecutor { server: Arc::clone(server), shared: Arc::clone(shared) },
                leads: AtomicBool::new(false),
                role: TaskRwLock::new(Role { term: 0, connection_id: 0 }),
                writing: TaskRwLock::new(()),
                is_in_sync: AtomicBool::new(false),
                pending_writes: sender,
                sent: Mutex::default(),
                has_sent: Notify::new(),
                is_pulling: AtomicBool::new(false),
                is_listing: AtomicBool::new(false),
                listed_for: Mutex::default(),
                checked_ns: AtomicU64::new(0),
                heard_ns: AtomicU64::new(0),
                is_silent: watch::Sender::new(false),
                check_now: Notify::new(),
                hint: AtomicUsize::new(0),
            });
            if pair.place.is_some() {
                tasks.push(service::tasks::spawn(deliver(Arc::clone(&pair), pending_writes)).abort_handle());
                tasks.push(service::tasks::spawn(leader::remove_sent_records_task(Arc::clone(&pair))).abort_handle());
                tasks.push(service::tasks::spawn(resync::monitor_peer(Arc::clone(&pair))).abort_handle());
            }
            pairs.push(pair);
        }
        Pairing { placement, pairs, peers, publishing: TaskMutex::new(()), me, tasks }
    }

    /// The masters with this name.
    pub(super) fn pair_named(&self, name: &[u8]) -> Option<&Arc<Pair>> {
        self.pairs.iter().find(|pair| pair.name.as_bytes() == name && pair.place.is_some())
    }
}

/// The value of `Authorization` for the other servers, if they have a password.
pub(super) fn login(server: &Server) -> Option<Vec<u8>> {
    let login = server.settings.text(const { SettingId::of("hustdb-binlog-auth") });
    (!login.is_empty()).then(|| {
        let mut header = b"Basic ".to_vec();
        base64::encode_into(login.as_bytes(), &mut header);
        header
    })
}

struct KeyLocks(Vec<TaskMutex<()>>);

impl Default for KeyLocks {
    fn default() -> Self {
        KeyLocks((0..KEY_LOCKS).map(|_| TaskMutex::new(())).collect())
    }
}

/// What is agreed between two masters.
pub(super) struct Role {
    /// The latest term that this server has heard of.
    pub(super) term: u64,
    /// The connection from which the leader of that term last sent writes. Writes from earlier ones come too late.
    pub(super) connection_id: u64,
}

/// Two masters that keep items together.
pub(super) struct Pair {
    placement: Arc<Placement>,
    /// Its place in the table.
    index: usize,
    pub(super) name: String,
    /// The key of the records for the other master.
    pub(super) log: Vec<u8>,
    pub(super) masters: [Arc<Peer>; 2],
    /// Which of them this server is.
    pub(super) place: Option<usize>,
    locks: Arc<KeyLocks>,
    pub(super) local: LocalExecutor,
    leads: AtomicBool,
    /// Held while a write of the other master is applied, so that the role does not change meanwhile.
    pub(super) role: TaskRwLock<Role>,
    /// Held by every write that this server makes as the leader. A handover waits for them.
    pub(super) writing: TaskRwLock<()>,
    /// The other master gets each write at once. Otherwise, records wait for it.
    pub(super) is_in_sync: AtomicBool,
    pub(super) pending_writes: mpsc::Sender<PendingWrite>,
    /// Records that the other master no longer needs, and their stamps.
    pub(super) sent: Mutex<Vec<(Vec<u8>, Vec<u8>)>>,
    pub(super) has_sent: Notify,
    /// What the other master wrote alone is being fetched. A write fetches its item first.
    pub(super) is_pulling: AtomicBool,
    /// Records are being left for all items.
    pub(super) is_listing: AtomicBool,
    /// The other master for which that was done last, by its random name.
    pub(super) listed_for: Mutex<String>,
    /// When this server last requested the other master's status, in nanoseconds.
    pub(super) checked_ns: AtomicU64,
    /// When the other master last reported its status, in nanoseconds.
    pub(super) heard_ns: AtomicU64,
    /// Whether the other master has failed to report its status.
    pub(super) is_silent: watch::Sender<bool>,
    /// Wakes the task that looks after the other master.
    pub(super) check_now: Notify,
    /// For a server that is neither of them: who led last.
    pub(super) hint: AtomicUsize,
}

impl Pair {
    /// Whether this server leads.
    #[inline]
    pub(super) fn leads(&self) -> bool {
        self.leads.load(Ordering::Acquire)
    }

    /// The other master, for a server that is one of them.
    pub(super) fn other(&self) -> &Arc<Peer> {
        &self.masters[1 - self.place.expect("this server is one of the masters")]
    }

    /// Whether these masters keep items with this name: their key, or the table of a sorted set.
    pub(super) fn keeps(&self, route: &[u8]) -> bool {
        self.placement.place(route) == self.index
    }

    /// Whether this server has not looked at the other master for so long that it may have taken over.
    pub(super) fn is_out_of_date(&self) -> bool {
        CHECK_INTERVAL_MAX_NS < env::monotonic_ns().saturating_sub(self.checked_ns.load(Ordering::Relaxed))
    }

    fn is_own(&self, term: u64) -> bool {
        term != 0 && Some((term % 2) as usize) == self.place
    }

    /// Begins a term in which this server leads.
    pub(super) async fn take_over(&self) {
        let mut role = self.role.write().await;
        if !self.leads() {
            self.lead_after(&mut role).await;
        }
    }

    /// Goes on leading in a term that is later than `heard`, which the other master has heard of.
    pub(super) async fn advance_term_past(&self, heard: u64) {
        let mut role = self.role.write().await;
        if self.leads() && role.term < heard {
            role.term = heard;
            self.lead_after(&mut role).await;
        }
    }

    async fn lead_after(&self, role: &mut Role) {
        let next = role.term.saturating_add(1);
        let term = if self.is_own(next) { next } else { next.saturating_add(1) };
        *role = Role { term, connection_id: 0 };
        self.store_field("term", &term.to_string()).await;
        self.is_in_sync.store(false, Ordering::Release);
        self.leads.store(true, Ordering::Release);
        tracing::info!(masters = self.name, term, "this server became the hustdb HA leader");
        self.check_now.notify_one();
    }

    /// Follows from now on, if `term` is later than the present one. Returns the latest term.
    pub(super) async fn observe_term(&self, term: u64) -> u64 {
        if self.role.read().await.term < term {
            let mut role = self.role.write().await;
            if role.term < term {
                *role = Role { term, connection_id: 0 };
                if self.leads.swap(false, Ordering::AcqRel) {
                    tracing::info!(masters = self.name, term, "the peer became the hustdb HA leader");
                }
            }
        }
        self.role.read().await.term
    }

    /// Stops leading. Only if no write is under way.
    pub(super) fn step_down(&self) {
        self.leads.store(false, Ordering::Release);
    }

    /// Waits until no other task works on an item. Items are named as in their record, without the host.
    pub(super) async fn lock(&self, item: &[u8]) -> MutexGuard<'_, ()> {
        self.locks.0[lock_number(item)].lock().await
    }

    /// As [`Pair::lock`], for several items.
    pub(super) async fn lock_all(&self, items: impl Iterator<Item = &[u8]>) -> Vec<MutexGuard<'_, ()>> {
        let mut numbers: Vec<usize> = items.map(lock_number).collect();
        // In one order everywhere, or two tasks could wait for each other.
        numbers.sort_unstable();
        numbers.dedup();
        let mut guards = Vec::with_capacity(numbers.len());
        for number in numbers {
            guards.push(self.locks.0[number].lock().await);
        }
        guards
    }

    /// Stores a fact about these masters.
    pub(super) async fn store_field(&self, fact: &str, value: &str) {
        let field = format!("{fact} {}", self.name);
        self.local.run(LOG_DB, &[b"HSET", PAIR_KEY, field.as_bytes(), value.as_bytes()]).await;
    }

    /// What [`Pair::store_field`] has stored.
    pub(super) async fn load_field(&self, fact: &str) -> Option<String> {
        let field = format!("{fact} {}", self.name);
        self.local.text(&[b"HGET", PAIR_KEY, field.as_bytes()]).await
    }

    /// When an operator last asked for HUSTDB RESYNC with the other master, if that was not done yet.
    pub(super) async fn resync_requested(&self) -> Option<String> {
        let field = format!("resync {}", self.other().address);
        let requested = self.local.text(&[b"HGET", PAIR_KEY, field.as_bytes()]).await?;
        (self.load_field("resynced").await.as_deref() != Some(&requested)).then_some(requested)
    }

    /// The term from before the start.
    pub(super) async fn load_term(&self) {
        let term = self.load_field("term").await.and_then(|term| parse_u64(term.as_bytes())).unwrap_or(0);
        self.observe_term(term).await;
    }

    /// Whether this server led last, as far as it knows.
    pub(super) async fn led_last(&self) -> bool {
        self.is_own(self.role.read().await.term)
    }

    /// How many records there are for the other master.
    pub(super) async fn record_count(&self) -> u64 {
        match self.local.run(LOG_DB, &[b"HLEN", &self.log]).await {
            Some(Value::Integer(count)) => count as u64,
            // Unknown, so the other master may lack something.
            _ => u64::MAX,
        }
    }
}

fn lock_number(item: &[u8]) -> usize {
    let hash = item.iter().fold(0_u64, |hash, byte| hash.wrapping_mul(31).wrapping_add(u64::from(*byte)));
    // The lower bits alone choose the bucket, and so the pair.
    (hash ^ hash >> 20) as usize % KEY_LOCKS
}

/// Runs commands for the server itself, with all permissions.
pub(super) struct LocalExecutor {
    pub(super) server: Arc<Server>,
    pub(super) shared: Arc<HustState>,
}

impl LocalExecutor {
    /// Runs a command in this database. Returns `None` if it fails.
    pub(super) async fn run(&self, db: DbId, args: &[&[u8]]) -> Option<Value> {
        let reply = Executor::maintenance(&self.server, db).query(args).await;
        reply
            .inspect_err(|error| tracing::debug!(error = %UserData(&error), "a command of hustdb's HA module failed"))
            .ok()
    }

    async fn text(&self, args: &[&[u8]]) -> Option<String> {
        match self.run(LOG_DB, args).await? {
            Value::Bulk(text) => String::from_utf8(text).ok(),
            _ => None,
        }
    }

    /// This server's name. It is made with the first call, and lives as long as the data.
    pub(super) async fn name(&self) -> String {
        let random = format!("{:016x}{:016x}", self.server.host().random(), self.server.host().random());
        self.run(LOG_DB, &[b"HSETNX", PAIR_KEY, b"name", random.as_bytes()]).await;
        self.text(&[b"HGET", PAIR_KEY, b"name"]).await.unwrap_or(random)
    }

    /// Waits until all commands that have run survive a crash of this process.
    pub(super) async fn wait_committed(&self) -> bool {
        let mut executor = Executor::maintenance(&self.server, LOG_DB);
        executor.depend_on_all_writes();
        executor.wait_committed().await.is_ok()
    }

    pub(super) fn now(&self) -> TimeMs {
        self.server.now()
    }
}

/// What each field of a hash holds.
pub(super) fn fields(value: Option<Value>) -> HashMap<Vec<u8>, Vec<u8>> {
    let Some(Value::Array(parts)) = value else { return HashMap::new() };
    let mut parts = parts.into_iter();
    let mut found = HashMap::new();
    while let (Some(Value::Bulk(name)), Some(Value::Bulk(value))) = (parts.next(), parts.next()) {
        found.insert(name, value);
    }
    found
}
