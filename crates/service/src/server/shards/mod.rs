//! The shard map and the replicas of this node, as plain data, so that routing a command makes no dynamic call.
//!
//! | file | contents |
//! |---|---|
//! | `contacts.rs` | when each other node was last heard from |
//! | `databases.rs` | what protocols know about the shards of databases |
//! | `figures.rs` | memory and counters over all replicas of this node |
//! | `remote_clients.rs` | the clients of other nodes that the leader lists |
//! | `leader_settings.rs` | the leader's values of the node settings that admit requests |
//! | `meter.rs` | counts their requests towards the quotas of users |
//! | `receipts.rs` | finds out what a call has done whose answer was lost |
//! | `tickets.rs` | the state for that |
//! | `transactions.rs` | the state of transactions over several shards |
//!
//! Deliberately not here: leaders, splits and moves (`cluster::shards`). [`Router`](crate::hooks::Router) reaches them.

pub mod contacts;
pub mod databases;
mod figures;
mod leader_settings;
pub mod meter;
mod receipts;
pub mod remote_clients;
pub mod tickets;
pub(crate) mod transactions;

use self::contacts::Contacts;
use crate::Server;
use engine::acl::catalog::Rows;
use engine::footprint::Kinds;
use engine::messages::channels::Receiver;
use engine::transaction::Transaction;
use engine::waiting::ClientNode;
use node::cluster::LeaderEpoch;
use parking_lot::{Mutex, RwLock};
use sharding::ShardMap;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// How long a command or a forwarded connection waits for a leader. An election usually takes 1 to 3 seconds.
pub const LEADER_WAIT_MAX: Duration = Duration::from_secs(10);

/// The keys that a client of any node watches in a shard that this node leads.
pub struct Watched {
    pub(crate) transaction: Box<Transaction>,
    /// Changes are seen only by this replica, and only in this epoch.
    pub(crate) server: Weak<Server>,
    pub(crate) epoch: LeaderEpoch,
    /// The number of the connection on which the watch began. It ends with that connection.
    pub link: u64,
}

impl Server {
    /// Removes the keys that a client watches under `token`. Returns `None` if this replica may have missed a change of them.
    pub(crate) fn take_watched(&self, token: u64, epoch: LeaderEpoch) -> Option<Box<Transaction>> {
        let is_current = |watched: &Watched| watched.epoch == epoch && std::ptr::eq(watched.server.as_ptr(), self);
        self.shards().watches.lock().remove(&token).filter(is_current).map(|watched| watched.transaction)
    }
}

/// A database, a command, and its keys in ascending order.
type BlockedOn = (base::DbId, &'static str, Vec<Vec<u8>>);

/// Which shard has which keys, and the server of each replica on this node.
#[derive(Default)]
pub struct Shards {
    /// [`ShardMap::kinds`], for the check before each command.
    kinds: AtomicU32,
    map: RwLock<Arc<ShardMap>>,
    main: OnceLock<Weak<Server>>,
    /// The servers of the open replicas, without that of shard 0.
    others: RwLock<BTreeMap<u32, Arc<Server>>>,
    /// Changes with the map, with the leader of any shard, and with the silence of a [`ClientNode`].
    pub changes: watch::Sender<()>,
    /// Wakes the task that opens the replicas of this node and reports on them.
    pub wake: Notify,
    /// The keys that clients of any node watch here, by their tokens.
    pub watches: Mutex<HashMap<u64, Watched>>,
    /// The AMQP connections of this node that a new leader would continue, by their ids.
    pub amqp_proxies: Mutex<BTreeMap<u64, base::DbId>>,
    /// The clients of other nodes that call this one.
    pub remote_clients: Arc<remote_clients::RemoteClients>,
    /// The clients of other nodes to which clients of this one redirect their invalidations.
    pub(crate) redirect_targets: Mutex<BTreeMap<u64, Weak<dyn Receiver>>>,
    /// Which nodes may still continue their transactions.
    pub contacts: Contacts,
    /// The subscribers that only the master of a slot may serve, with the slots of their channels.
    pub(crate) master_bound: Mutex<BTreeMap<u64, BTreeSet<u16>>>,
    /// The queues of this node's clients that are blocked on keys of several slots.
    pub(crate) blocked: Mutex<HashMap<BlockedOn, Arc<tokio::sync::Mutex<()>>>>,
    /// The committed transactions of which another shard was found to have lost its part.
    pub(crate) partial_count: AtomicU64,
    last_token: AtomicU64,
    message_count: AtomicU64,
    /// The most memory that all replicas of this node were seen to use together.
    peak_bytes: AtomicU64,
    /// The keys and the fields that have expired in this node's replicas of other shards than 0.
    expired_counts: Mutex<(u64, u64)>,
}

impl Shards {
    /// Whether any database has left shard 0. One relaxed load.
    #[inline]
    pub fn is_sharded(&self) -> bool {
        self.kinds.load(Ordering::Relaxed) != 0
    }

    /// Whether a database has left shard 0, is leaving it, or is meant to.
    pub fn is_or_becomes_sharded(&self) -> bool {
        let map = self.map();
        self.is_sharded() || !map.goals.is_empty() || !map.pending.is_empty()
    }

    /// Which databases have left shard 0.
    #[inline]
    pub fn kinds(&self) -> Kinds {
        let bits = self.kinds.load(Ordering::Acquire);
        Kinds { detached: bits as u16, spread: (bits >> 16) as u16 }
    }

    /// The newest map that this node knows to be committed.
    pub fn map(&self) -> Arc<ShardMap> {
        Arc::clone(&self.map.read())
    }

    /// Takes the map from the committed rows of the catalog.
    pub(crate) fn follow_catalog(&self, rows: &Rows) {
        let (new, mut map) = (ShardMap::of_rows(rows), self.map.write());
        if **map != new {
            let Kinds { detached, spread } = new.kinds();
            *map = Arc::new(new);
            self.kinds.store(u32::from(detached) | u32::from(spread) << 16, Ordering::Release);
            self.changes.send_replace(());
            self.wake.notify_one();
        }
    }

    /// A receiver that is notified when the map or the leader of a shard changes.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Waits until [`ClientNode::is_silent`] has this value. `None` stands for this node, which is never silent.
    pub async fn await_silent(&self, node: Option<&ClientNode>, is_silent: bool) {
        let has_value = |(): &()| node.is_some_and(ClientNode::is_silent) == is_silent;
        self.subscribe().wait_for(has_value).await.map(drop).expect("the sender lives as long as the map");
    }

    /// Records the server of shard 0.
    pub(crate) fn set_main(&self, main: &Arc<Server>) {
        self.main.get_or_init(|| Arc::downgrade(main));
        self.last_token.store(main.node.random(), Ordering::Relaxed);
    }

    /// The server of shard 0.
    pub fn main(&self) -> Option<Arc<Server>> {
        self.main.get()?.upgrade()
    }

    /// The server for a shard on this node, if it has one.
    pub fn server_of(&self, shard: u32) -> Option<Arc<Server>> {
        if shard == 0 { self.main() } else { self.others.read().get(&shard).cloned() }
    }

    /// The servers of this node's open replicas, without that of shard 0.
    pub fn other_servers(&self) -> Vec<Arc<Server>> {
        self.others.read().values().cloned().collect()
    }

    /// As `Waiting::key_counts`, for the replicas other than 0 and `own`. A command must not wait for their partitions, so busy ones
    /// are left out.
    pub(crate) fn waited_key_counts(&self, own: u32) -> (usize, usize) {
        let servers = self.other_servers();
        let keyspaces = servers.iter().filter(|server| server.shard() != own).map(|server| &server.node.keyspace);
        let partitions = keyspaces.flat_map(|keyspace| keyspace.held_ids().filter_map(|id| keyspace.try_lock(id)));
        partitions
            .map(|partition| partition.waiting.key_counts())
            .fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    }

    /// Adds the server of a replica that was opened.
    pub fn insert_server(&self, server: Arc<Server>) {
        self.others.write().insert(server.shard(), server);
    }

    /// Removes the server of a replica that is about to be closed.
    pub fn remove_server(&self, shard: u32) {
        self.others.write().remove(&shard);
    }

    /// The shards that serve, other than 0, ascending. `None` while one is being split.
    pub fn stable_numbers(&self) -> Option<Vec<u32>> {
        let map = self.map();
        let mut numbers: Vec<u32> = map.active().skip(1).map(|(number, _)| number).collect();
        numbers.sort_unstable();
        map.pending.is_empty().then_some(numbers)
    }

    /// The first of `count` new [numbers for messages](routing::call::Call::first_message).
    pub(crate) fn number_messages(&self, count: usize) -> u64 {
        self.message_count.fetch_add(count as u64, Ordering::Relaxed) + 1
    }

    /// A number that no other watch in the cluster has.
    pub fn next_token(&self) -> u64 {
        self.last_token.fetch_add(1, Ordering::Relaxed).wrapping_add(1)
    }
}
