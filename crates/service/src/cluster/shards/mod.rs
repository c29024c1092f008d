//! Shards: Raft groups beside that of the cluster itself, which is shard 0 (ADR 0041).
//!
//! A node has at most one replica of each shard, in `shards/NNNN`. Each replica has its own [`Server`]. All of them share the
//! settings, the users, the clients and the cluster port of shard 0.
//!
//! The crate `sharding` has the map, the formats of reports and steps, and the controller's decisions.
//!
//! | file | contents |
//! |---|---|
//! | `link` | requests between two nodes, over one connection |
//! | `call` | commands for the leader of a shard (`executor::route` decides which) |
//! | `reports` | each node tells all others about its replicas |
//! | `replica` | one open replica |
//! | `damage` | a damaged replica stays until the others can spare it |
//! | `supervisor` | opens, configures and deletes the replicas of this node |
//! | `snapshot` | creates a replica on another node, or replaces its files |
//! | `steps` | the leader of a shard carries out what the controller asks for |
//! | `split` | the leader of a shard creates a new one |
//! | `controller` | the leader of shard 0 runs the controller, and carries out its tasks |
//! | `requests` | CLUSTER DETACH and CLUSTER SPREAD |
//! | `notifications` | bucket notifications keep their database in shard 0 |
//! | `brokers` | finds the leader of a database for AMQP and gearman |
//! | `events` | relays messages and invalidations to the subscribers |
//! | `figures` | keys and memory over several shards, for INFO and the metrics |
//! | `cut`, `pins` | the files of all shards at one moment, for a backup |
//! | `offline` | the replicas in a directory that no server uses, and their rescue |
//! | `protocols` | what protocols know about shards, and their messages to the leader |
//! | `view` | CLUSTER GROUPS |
//!
//! # Invariants
//! - The share that a shard has stored decides what it serves. The map and the reports only say where to ask.
//! - A replica is deleted only after its group has removed it, or its split was canceled.

mod brokers;
mod call;
mod controller;
mod cut;
mod damage;
mod events;
mod figures;
mod link;
mod notifications;
pub mod offline;
mod pins;
mod protocols;
mod replica;
mod reports;
mod requests;
mod snapshot;
mod split;
mod steps;
mod supervisor;
mod view;

pub(super) use brokers::{DIAL_TIME_MAX, Search};
pub use brokers::{DepartureGuard, Topic, databases_in};
pub(crate) use call::{Answer, Call, Failure, Outcome, S3Context, Watch, Watched};
pub(super) use controller::drain;
pub(crate) use cut::{PinnedShard, cut, pin_main_remotely};
pub(super) use link::serve as serve_link;
pub(crate) use replica::Replica;
pub(super) use replica::receive_frames;
pub use requests::check_settings;
pub(super) use requests::request;
pub(crate) use sharding::{ShardMap, activates, is_own_row, node_of};
pub(super) use snapshot::receive as receive_snapshot;
pub(crate) use supervisor::dir_of;
pub use supervisor::{SHARDS_DIR, hand_over, replica_dirs, stop};

use super::coordinator::Coordinator;
use crate::Server;
use base::DbId;
use commands::acl::catalog::Rows;
use commands::engine::footprint::Kinds;
use parking_lot::{Mutex, RwLock};
use placement::NodeId;
use replication::MemberId;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::{Notify, watch};

/// Registers the protocols that the server of a replica serves to forwarded clients.
pub type RegisterProtocols = fn(&Arc<Server>);

/// What a node knows about all shards, and its own replicas.
#[derive(Default)]
pub(crate) struct Shards {
    /// [`ShardMap::kinds`], for the check before each command.
    kinds: AtomicU32,
    map: RwLock<Arc<ShardMap>>,
    coordinator: OnceLock<Weak<Coordinator>>,
    register: OnceLock<RegisterProtocols>,
    /// The open replicas, without that of shard 0.
    replicas: RwLock<BTreeMap<u32, Arc<Replica>>>,
    /// The directories that a task is creating, opening, closing or deleting, and the member that is in each, if any.
    claimed: Mutex<BTreeMap<u32, Option<MemberId>>>,
    reports: RwLock<reports::ReceivedReports>,
    /// Changes with the map, and with the leader of any shard.
    changes: watch::Sender<()>,
    /// Wakes the supervisor, so that it reports at once.
    wake: Notify,
    links: link::Links,
    /// The keys that clients of any node watch here.
    pub(crate) watches: Mutex<HashMap<u64, Watched>>,
    last_token: AtomicU64,
    splits: split::Splits,
    pins: pins::Pins,
    trials: requests::TrialCounts,
    /// The databases of the setting `spread` that were empty when this node began to lead.
    initial_dbs: AtomicU16,
    /// The controller's last result, while this node leads shard 0.
    plan: Mutex<Option<sharding::reports::Plan>>,
    /// The most memory that all replicas of this node were seen to use together.
    peak_bytes: AtomicU64,
    /// The keys that have expired in this node's replicas of other shards than 0.
    expired_count: AtomicU64,
    is_stopping: AtomicBool,
}

/// Starts the tasks of a member.
pub(super) fn start(coordinator: &Arc<Coordinator>) {
    let shards = coordinator.server.shards();
    let _ = shards.coordinator.set(Arc::downgrade(coordinator)); // A server joins one cluster.
    shards.last_token.store(coordinator.node.random(), Ordering::Relaxed);
    tokio::spawn(supervisor::run(Arc::clone(coordinator)));
    tokio::spawn(controller::run(Arc::clone(coordinator)));
}

/// Sets the protocols of replicas. Call it before the cluster is started.
pub fn set_protocols(server: &Server, register: RegisterProtocols) {
    server.shards().register.get_or_init(|| register);
}

impl Shards {
    /// Whether any database has left shard 0. One relaxed load.
    #[inline]
    pub(crate) fn is_sharded(&self) -> bool {
        self.kinds.load(Ordering::Relaxed) != 0
    }

    /// Which databases have left shard 0.
    #[inline]
    pub(crate) fn kinds(&self) -> Kinds {
        let bits = self.kinds.load(Ordering::Acquire);
        Kinds { detached: bits as u16, spread: (bits >> 16) as u16 }
    }

    /// The newest map that this node knows to be committed.
    pub(crate) fn map(&self) -> Arc<ShardMap> {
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
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn coordinator(&self) -> io::Result<Arc<Coordinator>> {
        self.coordinator.get().and_then(Weak::upgrade).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// The server of shard 0.
    pub(crate) fn main(&self) -> Option<Arc<Server>> {
        self.coordinator().ok().map(|coordinator| Arc::clone(&coordinator.server))
    }

    /// This node's open replica of a shard other than 0.
    pub(crate) fn replica(&self, shard: u32) -> Option<Arc<Replica>> {
        self.replicas.read().get(&shard).cloned()
    }

    /// This node's open replicas, without that of shard 0.
    pub(crate) fn replicas(&self) -> Vec<Arc<Replica>> {
        self.replicas.read().values().cloned().collect()
    }

    /// The server for a shard on this node, if it has one.
    pub(crate) fn server_of(&self, shard: u32) -> Option<Arc<Server>> {
        if shard == 0 {
            self.main()
        } else {
            self.replicas.read().get(&shard).map(|replica| Arc::clone(&replica.server))
        }
    }

    /// The shards that serve, other than 0, ascending. `None` while one is being split.
    pub(crate) fn stable_numbers(&self) -> Option<Vec<u32>> {
        let map = self.map();
        let mut numbers: Vec<u32> = map.active().skip(1).map(|(number, _)| number).collect();
        numbers.sort_unstable();
        map.pending.is_empty().then_some(numbers)
    }

    /// Has the leader of a shard compare its replicas (`cluster::verify`).
    pub(super) async fn ask_to_compare(&self, shard: u32, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let leader = self.leader_of(shard).ok_or_else(|| io::Error::other("it has no leader"))?;
        self.ask(leader, link::Kind::Compare, request).await
    }

    /// Fetches the health report of another node (`health::exchange`).
    pub(crate) async fn ask_for_health(&self, node: NodeId) -> io::Result<Vec<u8>> {
        self.ask(node, link::Kind::Health, Vec::new()).await
    }

    /// A number that no other watch in the cluster has.
    pub(crate) fn next_token(&self) -> u64 {
        self.last_token.fetch_add(1, Ordering::Relaxed).wrapping_add(1)
    }

    /// Counts a command that would be refused if the trial of `db` were real.
    pub(crate) fn count_refusal(&self, db: DbId, error: &commands::Error) {
        self.trials.count(db, error);
    }
}
