//! One replica of a shard, as connections see it: its node, its scripts and its protocols.
//!
//! A single node has one server. Clients connect to the server of shard 0, which routes their commands to the others.
//!
//! | file | contents |
//! |---|---|
//! | `server/process.rs` | what exists once in a process |
//! | `server/shards/` | the shard map, and what a leader keeps for the calls of other nodes |
//! | `server/hooks.rs`, `blobs/`, `catalog_error.rs` | what this crate needs from `cluster` and `ops` |
//! | `server/protocol.rs` | what it needs from a protocol |
//! | `server/forwarded_client.rs` | the state of a client, as nodes send it |
//! | `server/site.rs` | whether this is a primary or a standby |
//! | `server/readiness.rs` | whether commands can be served |
//! | `server/scripts.rs`, `job_status.rs`, `node_counts.rs` | fields of a server |
//!
//! Deliberately not here: running commands (`executor.rs`).

pub mod blobs;
pub(crate) mod catalog_error;
pub mod forwarded_client;
pub mod hooks;
pub mod job_status;
pub(crate) mod node_counts;
pub(crate) mod process;
pub mod protocol;
pub mod readiness;
mod scripts;
pub mod shards;
pub mod site;

use self::blobs::remote::RemoteBlobs;
use self::hooks::{ClusterAdmin, Hooks, Operations, Router};
use self::job_status::JobStatus;
use self::node_counts::NodeCounts;
use self::process::Process;
use self::protocol::Protocol;
use self::shards::Shards;
use self::shards::tickets::Tickets;
use self::shards::transactions::Transactions;
use base::TimeMs;
use clients::ClientRegistry;
use clients::statistics::Statistics;
use config::redact::UserData;
use config::{Port, Settings};
use engine::nested::Observer;
use engine::role::SiteRole;
use engine::run::{Engine, Moment, Scratch};
use engine::table;
use engine::waiting;
use engine::{Host, Scripts};
use keyspace::Share;
use net::handshake::Credentials;
use node::Node;
use node::cluster::LeaderEpoch;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use std::time::Duration;
use tokio::sync::watch;

/// How often blocked commands that a freeze has delayed look for the end of CLIENT PAUSE.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A script that has been running for this long may run on for much longer.
const LONG_SCRIPT_MS: u64 = 100;
/// After a tracking client has read from a shard, the shard reports changes for this long, until a report asks for them.
const TRACKED_NS: u64 = 10_000_000_000;

/// One replica of a shard.
pub struct Server {
    /// What all replicas share.
    pub process: Arc<Process>,
    /// The data. Protocols reach it only through an executor.
    pub node: Arc<Node>,
    /// The configuration of the process. Each command reads it, and the next two fields.
    pub settings: Arc<Settings>,
    /// The open connections of the process.
    pub clients: Arc<ClientRegistry>,
    /// The counters of the process.
    pub statistics: Arc<Statistics>,
    /// The archiving of this replica's journal. Its time is the last second that can be recovered.
    pub archiving: Arc<Mutex<JobStatus>>,
    pub(crate) scripts: Arc<Scripts>,
    pub(crate) transactions: Transactions,
    pub(crate) tickets: Tickets,
    /// The node's counters at the last CONFIG RESETSTAT.
    pub(crate) baseline: Mutex<NodeCounts>,
    shard: u32,
    /// The server of shard 0, unless this is that server.
    main: Option<Arc<Server>>,
    protocols: Mutex<Vec<Arc<dyn Protocol>>>,
    /// Changes with the share. True once the replica is closed.
    share_changes: watch::Sender<bool>,
    /// When a tracking client last read from this shard, by [`env::monotonic_ns`].
    tracked_ns: Mutex<Option<u64>>,
}

impl Server {
    /// The server of a single node, or of shard 0.
    pub fn new(process: Arc<Process>, node: Arc<Node>) -> Arc<Server> {
        if let Some(cluster) = &node.cluster {
            process.clients.number_as_member(cluster.me());
        }
        let server = Server::of_replica(process, node, 0, None);
        server.shards().set_main(&server);
        if server.node.keyspace.is_standby() {
            server.change_site_role(&[SiteRole::Primary], SiteRole::Standby);
        }
        server
    }

    /// The free space on the data disk, if it is known.
    pub fn disk_free_bytes(&self) -> Option<u64> {
        self.node.disk_free_bytes()
    }

    /// The server for a replica of another shard, in the process of `main`.
    pub fn for_shard(main: &Arc<Server>, node: Arc<Node>, shard: u32) -> Arc<Server> {
        Server::of_replica(Arc::clone(&main.process), node, shard, Some(Arc::clone(main)))
    }

    fn of_replica(process: Arc<Process>, node: Arc<Node>, shard: u32, main: Option<Arc<Server>>) -> Arc<Server> {
        Arc::new(Server {
            settings: Arc::clone(&process.settings),
            clients: Arc::clone(&process.clients),
            statistics: Arc::clone(&process.statistics),
            archiving: Arc::default(),
            transactions: Transactions::default(),
            tickets: Tickets::default(),
            scripts: scripts::for_node(&node, &process.settings),
            // Opening the data directory counts keys that expired during the replay. They do not belong to this run.
            baseline: Mutex::new(NodeCounts::of(&node, &node.keyspace.stats(node.moment().now))),
            process,
            node,
            shard,
            main,
            protocols: Mutex::default(),
            share_changes: watch::Sender::new(false),
            tracked_ns: Mutex::default(),
        })
    }

    /// The server of shard 0. Its node stores the catalog, and is the member of the cluster.
    pub fn main(&self) -> &Server {
        self.main.as_deref().unwrap_or(self)
    }

    /// As [`Server::main`], for a task that must own it.
    pub fn shared_main(self: &Arc<Self>) -> Arc<Server> {
        Arc::clone(self.main.as_ref().unwrap_or(self))
    }

    fn hooks(&self) -> &Hooks {
        self.process.hooks.get().expect("a process that serves clients has hooks")
    }

    /// Reaches the leaders of shards.
    pub fn router(&self) -> &Arc<dyn Router> {
        &self.hooks().router
    }

    pub(crate) fn remote_blobs(&self) -> &Arc<dyn RemoteBlobs> {
        &self.hooks().remote_blobs
    }

    pub(crate) fn admin(&self) -> &dyn ClusterAdmin {
        &*self.hooks().admin
    }

    /// Backups, REPLICAOF and the health checks.
    pub fn operations(&self) -> &dyn Operations {
        &*self.hooks().operations
    }

    /// Adds a protocol. Call it before the ports are opened.
    pub fn register(&self, protocol: Arc<dyn Protocol>) {
        self.protocols.lock().push(protocol);
    }

    /// Removes all protocols. They refer to the server, so neither would be dropped otherwise.
    pub fn unregister_protocols(&self) {
        self.protocols.lock().clear();
    }

    /// The registered protocols.
    pub fn protocols(&self) -> Vec<Arc<dyn Protocol>> {
        self.protocols.lock().clone()
    }

    /// The shard whose replica this server has. Clients connect to the server of shard 0.
    #[inline]
    pub fn shard(&self) -> u32 {
        self.shard
    }

    /// The shard map, and the replicas of this node.
    #[inline]
    pub fn shards(&self) -> &Arc<Shards> {
        &self.process.shards
    }

    /// The databases and slots that this server's shard has.
    pub fn share(&self) -> Share {
        self.node.keyspace.share()
    }

    /// Wakes those who wait in [`Server::await_departure`].
    pub fn note_share_change(&self, is_closed: bool) {
        self.share_changes.send_modify(|was_closed| *was_closed |= is_closed);
    }

    /// Waits until a split has left a share for which `is_needed` fails, or until this replica is closed.
    pub async fn await_departure(&self, is_needed: impl Fn(Share) -> bool) {
        let mut changes = self.share_changes.subscribe();
        // The sender lives as long as `self`.
        drop(changes.wait_for(|is_closed| *is_closed || !is_needed(self.share())).await);
    }

    /// Waits until this replica is closed. For shard 0, it waits forever.
    pub async fn await_closed(&self) {
        self.await_departure(|_| true).await;
    }

    /// Has this shard relay the names of changed keys, because a tracking client is about to read.
    pub fn note_tracked(&self) {
        *self.tracked_ns.lock() = Some(env::monotonic_ns());
        self.node.keyspace.report_changes(true);
    }

    /// Has this shard relay the names of changed keys if the cluster has tracking clients, or if one has called it lately.
    pub fn follow_trackers(&self, has_trackers: bool) {
        // The lock keeps this from undoing a concurrent `note_tracked`.
        let tracked_ns = self.tracked_ns.lock();
        let was_tracked = tracked_ns.is_some_and(|tracked_ns| env::monotonic_ns() < tracked_ns + TRACKED_NS);
        self.node.keyspace.report_changes(has_trackers || was_tracked);
    }

    /// Whether a script holds partitions, and has done so for a while.
    pub fn has_long_script(&self) -> bool {
        self.scripts().running().iter().any(|running| LONG_SCRIPT_MS <= running.duration_ms())
    }

    /// The protocol that serves a port.
    pub fn protocol_of(&self, port: Port) -> Option<Arc<dyn Protocol>> {
        self.protocols.lock().iter().find(|protocol| protocol.serves(port)).cloned()
    }

    /// Tells all protocols that this node serves writes from now on. A standby does not.
    pub fn notify_leader(&self) {
        if self.process.site.is_standby() {
            return;
        }
        for protocol in self.protocols.lock().iter() {
            net::tasks::spawn(Arc::clone(protocol).on_leader());
        }
    }

    /// The time by which keys expire.
    pub fn now(&self) -> TimeMs {
        self.node.moment().now
    }

    /// Whether the AMQP topology may use the feature `amqp-extensions`.
    pub fn has_amqp_extensions(&self) -> bool {
        self.node.features.is_enabled(node::manifest::Features::AMQP_EXTENSIONS)
    }

    /// Whether this node is in a cluster that has the feature `failover`.
    #[inline]
    pub fn has_failover(&self) -> bool {
        self.is_cluster_member() && self.main().node.features.is_enabled(node::manifest::Features::FAILOVER)
    }

    /// Whether the feature `amqp-storage` is enabled.
    pub fn has_amqp_storage(&self) -> bool {
        self.node.features.is_enabled(node::manifest::Features::AMQP_STORAGE)
    }

    /// Whether the feature `amqp-vhosts` is enabled.
    pub fn has_amqp_vhosts(&self) -> bool {
        self.node.features.is_enabled(node::manifest::Features::AMQP_VHOSTS)
    }

    /// Whether the feature `amqp-permissions` is enabled.
    pub fn has_amqp_permissions(&self) -> bool {
        self.main().node.features.is_enabled(node::manifest::Features::AMQP_PERMISSIONS)
    }

    /// Where this server's commands run.
    #[inline]
    pub fn engine<'e>(&'e self, observer: &'e dyn Observer) -> Engine<'e> {
        let (keyspace, journal) = (&self.node.keyspace, &self.node.journal);
        Engine { table: table(), keyspace, journal, host: self.host(), observer }
    }

    /// The error that writes get while memory or disk is full.
    pub fn growth_refusal(&self) -> Option<&'static str> {
        self.node.refuse_growth().map(keyspace::Shortage::reply)
    }

    /// Whether this node is a member of a cluster.
    pub fn is_cluster_member(&self) -> bool {
        self.node.cluster.is_some()
    }

    /// The number of this node in its cluster; `None` for a single node.
    pub fn member(&self) -> Option<u64> {
        self.node.cluster.as_ref().map(|cluster| cluster.me().0)
    }

    /// Whether commands must run on another node, or wait until there is a leader.
    #[inline]
    pub fn must_forward(&self) -> bool {
        self.node.must_forward()
    }

    /// Whether this node leads, or hears from a leader. A single node is its own leader.
    pub fn has_quorum(&self) -> bool {
        self.node.cluster.as_ref().is_none_or(crate::readiness::has_quorum)
    }

    /// Whether this node knows the leader of its cluster. A single node is its own leader.
    pub fn has_leader(&self) -> bool {
        self.node.cluster.as_ref().is_none_or(|cluster| cluster.leader().is_some())
    }

    /// The member that leads this shard, as far as this node knows.
    pub fn leader(&self) -> Option<u64> {
        self.node.cluster.as_ref()?.leader().map(|leader| leader.0)
    }

    /// Whether this node can serve reads at level ONE.
    pub fn is_readable(&self) -> bool {
        self.node.cluster.as_ref().is_none_or(node::cluster::Cluster::is_readable)
    }

    /// A value that changes whenever this node begins or ceases to lead.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.node.leader_epoch()
    }

    /// Waits until another node leads. On a single node, it waits forever.
    pub async fn await_leadership_loss(&self) {
        match &self.node.cluster {
            Some(cluster) => _ = cluster.await_new_leader(cluster.me()).await,
            None => std::future::pending().await,
        }
    }

    /// Whether the events that clients wait for happen on this node. Call it after the client is marked as waiting: if
    /// the node stops leading later, [`ClientRegistry::close_waiting`] finds the client.
    pub fn can_serve_waiters(&self) -> bool {
        fence(Ordering::SeqCst);
        self.node.cluster.is_none() || self.node.leader_epoch().leads()
    }

    /// The scripts.
    #[inline]
    pub fn scripts(&self) -> &Arc<Scripts> {
        &self.scripts
    }

    /// Lets a test hold the request of a client at a step in a shard.
    #[cfg(debug_assertions)]
    pub async fn reach(&self, client: u64, shard: u32, step: impl FnOnce() -> net::faults::Step) {
        if let Some(injector) = net::faults::injector() {
            injector.reach(&self.settings.data_dir(), client, shard, step()).await;
        }
    }

    /// The bug that a test has planted in this node, if any.
    #[cfg(debug_assertions)]
    pub(crate) fn planted_bug(&self) -> Option<net::faults::Bug> {
        net::faults::injector()?.bug(&self.settings.data_dir())
    }

    /// The node as commands see it.
    pub fn host(&self) -> &dyn Host {
        self
    }

    /// Serves the clients that wait for the keys in `scratch.ready`.
    pub async fn serve_waiters(&self, moment: &Moment, scratch: &mut Scratch) {
        let has_waited = net::freeze::await_recovery().await;
        // CLIENT PAUSE may have replied meanwhile.
        while has_waited && self.clients.is_paused(true) {
            tokio::time::sleep(PAUSE_POLL_INTERVAL).await;
        }
        let moment = &if has_waited { self.node.moment() } else { *moment };
        loop {
            let (keyspace, journal) = (&self.node.keyspace, &self.node.journal);
            let engine = Engine { table: table(), keyspace, journal, host: self.host(), observer: &() };
            let wanted = waiting::serve(engine, moment, scratch);
            self.node.discard(std::mem::take(&mut scratch.garbage));
            let Some(wanted) = wanted else { break };
            if let Err(error) = self.node.fetch(wanted).await {
                tracing::error!(%error, "cannot read a spilled value for a blocked client");
                scratch.ready.remove(0);
            }
        }
    }

    /// Serves clients that wait for a key which the node itself removes, for example because it expired. Also keeps the
    /// node from removing keys while clients are paused.
    pub fn serve_removed_keys(self: &Arc<Self>) {
        let clients = Arc::downgrade(&self.clients);
        self.node.set_pause_check(move || clients.upgrade().is_some_and(|clients| clients.keeps_keys()));
        let (weak, runtime) = (Arc::downgrade(self), tokio::runtime::Handle::current());
        self.node.set_serve_blocked(move |ready| {
            if let Some(server) = weak.upgrade() {
                runtime.spawn(async move {
                    let mut scratch = Scratch::default();
                    scratch.ready.extend(ready);
                    server.serve_waiters(&server.node.moment(), &mut scratch).await;
                });
            }
        });
    }

    /// What this node needs to talk to the others of its cluster; `None` for a single node.
    pub fn cluster_credentials(&self) -> Option<&Credentials> {
        self.process.credentials.as_ref()
    }

    /// Loads the function libraries from the data. Another node may have changed them. Returns whether they could be
    /// read.
    pub fn read_libraries(&self) -> bool {
        let refused = |name: &[u8], error: &engine::Error| {
            let (library, error) = (String::from_utf8_lossy(name), error.reply());
            tracing::warn!(library = %UserData(&library), error = %UserData(&error), "cannot load a function library; it remains stored");
        };
        let read = engine::scripts::libraries::open(&self.node.keyspace, &self.node.journal, self, refused);
        if let Err(error) = &read {
            tracing::error!(%error, "cannot read the function libraries");
        }
        read.is_ok()
    }
}
