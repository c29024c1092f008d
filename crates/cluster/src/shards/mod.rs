//! Shards: Raft groups beside that of the cluster itself, which is shard 0 (ADR 0041).
//!
//! A node has at most one replica of each shard, in `shards/NNNN`. Each replica has its own [`Server`]. All of them share one
//! process and its cluster port. The map is in `service::shards`, and the controller's decisions are in `sharding`.
//!
//! The crate `sharding` has the map, the formats of reports and steps, and the controller's decisions.
//!
//! | file | contents |
//! |---|---|
//! | `router` | offers the leaders of all shards to `service` |
//! | `caller` | sends commands to the leader of a shard (`service::executor::route` decides which) |
//! | `tickets` | recovers the answers of calls from their receipts |
//! | `reports` | each node tells all others about its replicas |
//! | `replica` | one open replica |
//! | `damage` | a damaged replica stays until the others can spare it |
//! | `supervisor` | opens, configures and deletes the replicas of this node |
//! | `budgets` | divides the memory limits among them |
//! | `shutdown` | a stopping node transfers its leaderships, and closes its replicas |
//! | `snapshot` | creates a replica on another node, or replaces its files |
//! | `rescue` | makes a replica a group of one, after its majority was lost |
//! | `steps` | the leader of a shard carries out what the controller asks for |
//! | `split` | the leader of a shard creates a new one |
//! | `controller` | the leader of shard 0 runs the controller, and carries out its tasks |
//! | `requests` | CLUSTER DETACH and CLUSTER SPREAD |
//! | `notifications` | bucket notifications keep their database in shard 0 |
//! | `brokers`, `to_shard` | find the leader of a database for AMQP and gearman, and forward their connections to it |
//! | `remote_clients` | has the leader of shard 0 list the clients of this node |
//! | `client_nodes` | checks that the nodes answer whose clients wait on this one |
//! | `messages`, `events` | relay messages and invalidations to the subscribers |
//! | `proxies` | links the proxy of an AMQP connection to that leader |
//! | `poll` | asks all members for their proxies, and whether they have restarted |
//! | `subscriptions` | each node sends its subscription counts to all others |
//! | `figures` | keys over several shards, for INFO and the metrics |
//! | `cut`, `pins` | the files of all shards at one moment, for a backup |
//! | `rows` | a thread of any member changes the catalog, for a backup |
//! | `protocols` | the messages of protocols to the leader |
//! | `unblock` | CLIENT UNBLOCK for a client of another node |
//! | `view` | CLUSTER GROUPS |
//!
//! # Invariants
//! - The share that a shard has stored decides what it serves. The map and the reports only say where to ask.
//! - A replica is deleted only after its group has removed it, or its split was canceled.

pub(crate) mod brokers;
mod budgets;
pub(crate) mod caller;
mod client_nodes;
pub(crate) mod controller;
pub mod cut;
mod damage;
pub(crate) mod events;
mod figures;
pub(crate) mod messages;
mod notifications;
pub(crate) mod pins;
mod poll;
pub(crate) mod protocols;
mod proxies;
mod remote_clients;
pub(crate) mod replica;
pub(crate) mod reports;
pub mod requests;
pub(crate) mod rescue;
pub(crate) mod router;
pub mod rows;
pub mod shutdown;
pub(crate) mod snapshot;
mod split;
pub(crate) mod steps;
pub(crate) mod subscriptions;
mod supervisor;
pub(crate) mod tickets;
pub(crate) mod to_shard;
pub(crate) mod unblock;
mod view;

use self::replica::Replica;
use crate::member::coordinator::Coordinator;
use crate::member::shared_connection::SharedConnection;
use net::rpc::Kind;
use parking_lot::{Mutex, RwLock};
use placement::NodeId;
use replication::MemberId;
use service::Server;
use service::shards::Shards as ShardTable;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, OnceLock, Weak};

/// Registers the protocols that the server of a replica serves to forwarded clients.
pub type RegisterProtocols = fn(&Arc<Server>);

/// Opens the replicas of this node, and knows the leaders of all shards. It dereferences to the map, which `service` keeps.
#[derive(Default)]
pub struct ShardManager {
    table: Arc<ShardTable>,
    coordinator: OnceLock<Weak<Coordinator>>,
    register: OnceLock<RegisterProtocols>,
    /// The open replicas, without that of shard 0.
    replicas: RwLock<BTreeMap<u32, Arc<Replica>>>,
    /// The directories that a task is creating, opening, closing or deleting, and the member that is in each, if any.
    claimed: Mutex<BTreeMap<u32, Option<MemberId>>>,
    reports: RwLock<reports::ReceivedReports>,
    deliveries: reports::Deliveries,
    /// The nodes whose clients may wait on this one.
    client_nodes: Mutex<BTreeMap<placement::NodeId, Arc<engine::waiting::ClientNode>>>,
    /// The shards and members to which a snapshot is being sent.
    receivers: Mutex<BTreeSet<(u32, MemberId)>>,
    turns: OnceLock<Arc<node::cluster::Turns>>,
    /// The connections for the frames of all replicas, by node and by whether the frames are urgent.
    frame_connections: Mutex<BTreeMap<(MemberId, bool), Arc<SharedConnection>>>,
    splits: split::Splits,
    /// The new shards that this process has activated. Their first leader follows no restart.
    activated: Mutex<BTreeSet<u32>>,
    horizons: tickets::Horizons,
    pins: pins::Pins,
    trials: requests::TrialCounts,
    /// The databases of the setting `spread` that were empty when this node began to lead.
    initial_dbs: AtomicU16,
    /// The controller's last result, while this node leads shard 0.
    plan: Mutex<Option<sharding::reports::Plan>>,
    subscriptions: subscriptions::Progress,
    /// The relay of shard 0.
    main_relay: OnceLock<Arc<events::Relay>>,
    is_stopping: AtomicBool,
}

/// Starts the tasks of a member.
pub(crate) fn start(coordinator: &Arc<Coordinator>) {
    let shards = ShardManager::of(&coordinator.server);
    let _ = shards.coordinator.set(Arc::downgrade(coordinator)); // A server joins one cluster.
    shards.main_relay.get_or_init(|| events::start_relay(&coordinator.server));
    net::tasks::spawn_needed(subscriptions::run(Arc::clone(&coordinator.server)));
    net::tasks::spawn_needed(supervisor::run(Arc::clone(coordinator)));
    net::tasks::spawn_needed(controller::run(Arc::clone(coordinator)));
}

/// Sets the protocols of replicas. Call it before the cluster is started.
pub fn set_protocols(server: &Server, register: RegisterProtocols) {
    ShardManager::of(server).register.get_or_init(|| register);
}

impl Deref for ShardManager {
    type Target = ShardTable;

    fn deref(&self) -> &ShardTable {
        &self.table
    }
}

impl ShardManager {
    /// The one of this process.
    pub fn of(server: &Server) -> &Arc<ShardManager> {
        server
            .process
            .extension(|| ShardManager { table: Arc::clone(&server.process.shards), ..ShardManager::default() })
    }

    pub(crate) fn coordinator(&self) -> io::Result<Arc<Coordinator>> {
        self.coordinator.get().and_then(Weak::upgrade).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// This node's open replica of a shard other than 0.
    pub(crate) fn replica(&self, shard: u32) -> Option<Arc<Replica>> {
        self.replicas.read().get(&shard).cloned()
    }

    /// This node's open replicas, without that of shard 0.
    pub fn replicas(&self) -> Vec<Arc<Replica>> {
        self.replicas.read().values().cloned().collect()
    }

    /// The relays of all replicas of this node.
    fn relays(&self) -> Vec<Arc<events::Relay>> {
        self.replicas.read().values().map(|replica| &replica.relay).chain(self.main_relay.get()).cloned().collect()
    }

    /// Call this before a planned change of leader. It waits for nodes that have just restarted or been slow, so that no client is
    /// disconnected.
    pub(crate) async fn prepare_transfer(&self, shard: u32) {
        tokio::time::sleep(self.subscriptions.warm_up_time(|_| true)).await;
        let relay = match self.replica(shard) {
            Some(replica) => Some(Arc::clone(&replica.relay)),
            None => self.main_relay.get().filter(|_| shard == 0).cloned(),
        };
        if let Some(relay) = relay {
            relay.outbox.await_caught_up().await;
        }
    }

    /// Makes an open replica known. Returns false if the node is stopping.
    fn add_replica(&self, replica: &Arc<Replica>) -> bool {
        let mut replicas = self.replicas.write();
        if self.is_stopping.load(Ordering::Acquire) {
            return false;
        }
        assert!(self.claimed.lock().contains_key(&replica.shard), "a replica is opened under its claim");
        let earlier = replicas.insert(replica.shard, Arc::clone(replica));
        assert!(earlier.is_none(), "a node has one open replica of a shard, so one set of its locks");
        self.table.insert_server(Arc::clone(&replica.server));
        true
    }

    /// Forgets a replica that is about to be closed.
    fn remove_replica(&self, shard: u32) -> Option<Arc<Replica>> {
        let mut replicas = self.replicas.write();
        self.table.remove_server(shard);
        replicas.remove(&shard)
    }

    /// Has any node, which may be this one, answer a request other than a call.
    async fn ask(&self, node: NodeId, kind: Kind, body: Vec<u8>) -> io::Result<Vec<u8>> {
        self.coordinator()?.ask(node, kind, body).await
    }

    /// Has the leader of a shard compare its replicas (`cluster::verify`).
    pub(crate) async fn ask_to_compare(&self, shard: u32, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let leader = self.leader_of(shard).ok_or_else(|| io::Error::other("it has no leader"))?;
        self.ask(leader, Kind::Compare, request).await
    }

    /// Fetches the health report of another node (`health::exchange`).
    pub async fn ask_for_health(&self, node: NodeId) -> io::Result<Vec<u8>> {
        self.ask(node, Kind::Health, Vec::new()).await
    }
}
