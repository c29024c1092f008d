//! One open replica of a shard other than 0: its node, its server, and its connections to the other replicas.
//!
//! ```text
//! frames ─► shard:u32 member:u64, then as between the members of shard 0       big-endian
//! ```
//! With the feature `batching`, these connections are channels of two connections to each node.

use super::ShardManager;
use super::damage::Damage;
use super::events;
use super::snapshot;
use crate::member::coordinator::{Coordinator, dial_member};
use crate::member::repair;
use datadir::incoming;
use datadir::layout::{RETIRED_PATH, replica_dirs};
use datadir::open::options;
use datadir::retirement::{self, MemberFiles};
use env::{RealClock, RealEntropy};
use keyspace::shard::share::Selection;
use net::handshake::Purpose;
use net::multiplex::Multiplexer;
use net::peers::{Dial, Peers};
use net::port;
use net::stream::Stream;
use node::cluster::{Cluster, ClusterHooks, Turns};
use node::manifest::Features;
use node::{Node, Options, Running, ShardOptions};
use parking_lot::Mutex;
use replication::{Frame, LogEnd, LogFault, Member, MemberId, Members};
use service::Server;
use service::memory_limit::memory_limit;
use sharding::node_of;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;

/// An open replica.
pub struct Replica {
    pub(crate) shard: u32,
    pub(crate) server: Arc<Server>,
    pub(crate) dir: PathBuf,
    running: Mutex<Option<Running>>,
    peers: Peers,
    /// Whether `peers` were connected with the feature `batching`.
    shares_connections: AtomicBool,
    pub(super) relay: Arc<events::Relay>,
    pub(super) damage: Mutex<Option<Damage>>,
    is_retired: AtomicBool,
    is_closed: AtomicBool,
}

/// Marks a directory as retired if `error` is damage that other replicas can make up for. Returns whether it did.
pub(super) fn retire_if_replaceable(dir: &Path, error: &(dyn std::error::Error + 'static)) -> bool {
    MemberFiles::read(dir).map_or_else(|| retirement::is_damage(error), |files| files.retires_for(error))
        && std::fs::write(dir.join(RETIRED_PATH), error.to_string()).is_ok()
}

/// Opens the directory of a replica, or with `selection` the copy of its parent. Blocks.
pub(super) fn open_node(coordinator: &Coordinator, dir: &Path, selection: Option<&Selection>) -> io::Result<Node> {
    let (settings, own_dir) = (&coordinator.server.settings, dir.to_owned());
    let fatal = Box::new(move |error: &journal::Error| {
        if retirement::note_damage(&own_dir, error) {
            tracing::error!("{}: {error}; restarting in order to repair it", own_dir.display());
            datadir::program::restart(None);
        }
        if retire_if_replaceable(&own_dir, error) {
            tracing::error!("{}: {error}; restarting without this replica", own_dir.display());
            datadir::program::restart(None);
        }
        datadir::open::stop_for(error);
    });
    let partition_count = coordinator.node.manifest.partition_count;
    let mut memory = coordinator.server.process.allowances.lock().raise(memory_limit(settings));
    // All replicas may load at once, before the supervisor gives them their budgets.
    let replica_count = replica_dirs(&coordinator.data_dir).len() as u64 + 1;
    memory.resident_bytes_max = memory.spill_bytes().div_ceil(replica_count);
    let options = Options { partition_count, fatal, ..options(settings, memory) };
    let (disk, shard) = (
        datadir::data_dir::existing(dir).map_err(io::Error::other)?,
        ShardOptions { main: &coordinator.node, selection },
    );
    Node::open_as(disk, Arc::new(RealClock::new()), &RealEntropy, options, &(), Some(shard)).map_err(io::Error::other)
}

fn dialer(coordinator: &Arc<Coordinator>, shard: u32) -> Dial {
    let coordinator = Arc::clone(coordinator);
    Arc::new(move |member: Member, purpose| {
        let coordinator = Arc::clone(&coordinator);
        Box::pin(async move {
            if !coordinator.node.features.is_enabled(Features::BATCHING) {
                return dial_replica(&coordinator, shard, member.id, Purpose::ShardFrames).await;
            }
            let (node, connections) =
                (MemberId(node_of(member.id)), &ShardManager::of(&coordinator.server).frame_connections);
            let connection = Arc::clone(connections.lock().entry((node, purpose == Purpose::Urgent)).or_default());
            let channel = connection.open(coordinator.cluster(), node, &coordinator.credentials, Purpose::SharedFrames);
            #[cfg(debug_assertions)]
            let channel = net::faults::carrying(purpose, channel);
            name_replica(channel.await?, shard, member.id).await
        })
    })
}

/// Connects to the node of a replica, and names the replica.
pub(super) async fn dial_replica(
    coordinator: &Coordinator,
    shard: u32,
    member: MemberId,
    purpose: Purpose,
) -> io::Result<Stream> {
    let node = MemberId(node_of(member));
    name_replica(dial_member(coordinator.cluster(), node, &coordinator.credentials, purpose).await?, shard, member)
        .await
}

async fn name_replica(mut stream: Stream, shard: u32, member: MemberId) -> io::Result<Stream> {
    stream.write_all(&[&shard.to_be_bytes()[..], &member.0.to_be_bytes()].concat()).await?;
    stream.flush().await?;
    Ok(stream)
}

/// Passes frames to a replica, until the other node disconnects or the replica is closed.
pub(crate) async fn receive_frames(coordinator: &Coordinator, mut stream: Stream) -> io::Result<()> {
    let (shard, member) = (stream.read_u32().await?, MemberId(stream.read_u64().await?));
    let replica = ShardManager::of(&coordinator.server).replica(shard).filter(|replica| replica.member() == member);
    let Some(replica) = replica.as_ref().map(Arc::downgrade) else { return Ok(()) };
    port::receive_frames(stream, |frame| {
        let open = replica.upgrade().filter(|replica| !replica.is_closed.load(Ordering::Acquire));
        if let Some(replica) = open.as_ref().filter(|_| coordinator.takes_frames()) {
            replica.cluster().receive(frame);
        }
        open.is_some()
    })
    .await
}

/// As [`receive_frames`], for each channel of a connection.
pub(crate) async fn receive_shared_frames(coordinator: &Arc<Coordinator>, stream: Stream) -> io::Result<()> {
    let accept = |channel| {
        let coordinator = Arc::clone(coordinator);
        net::tasks::spawn(async move { receive_frames(&coordinator, Stream::Channel(channel)).await });
    };
    Arc::<Multiplexer>::default().run(stream, accept).await
}

impl Replica {
    /// Opens a replica and starts its threads. Installs a snapshot first, if one is waiting. Blocks.
    pub(super) fn open(coordinator: &Arc<Coordinator>, shard: u32, dir: PathBuf) -> io::Result<Arc<Replica>> {
        let _span = tracing::info_span!("shard", shard).entered();
        let _runtime = coordinator.runtime.enter();
        incoming::install(&dir)?;
        // The marker says that blob files may be missing, but only shard 0 has any.
        datadir::backup::remove_if_exists(&dir.join(blobs::LACKS_ANY_PATH)).map_err(io::Error::other)?;
        let node = Arc::new(open_node(coordinator, &dir, None)?);
        let me = node.cluster.as_ref().ok_or_else(|| io::Error::other("the directory is not a member's"))?.me();
        let main = &coordinator.server;
        if !main.settings.archive().as_os_str().is_empty() && !node.keyspace.is_standby() {
            // Until its archiver knows what the archive has.
            node.keep_segments_from(journal::SegmentId::FIRST);
        }
        let server = Server::for_shard(main, Arc::clone(&node), shard);
        server.serve_removed_keys();
        if let Some(register) = ShardManager::of(main).register.get() {
            register(&server);
        }
        let replica = Arc::new(Replica {
            shard,
            peers: Peers::new(me, dialer(coordinator, shard), Arc::clone(&node), coordinator.peer_runtime.clone()),
            shares_connections: node.features.is_enabled(Features::BATCHING).into(),
            relay: events::start_relay(&server),
            server,
            dir,
            running: Mutex::new(Some(Arc::clone(&node).start())),
            damage: Mutex::default(),
            is_retired: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
        });
        service::live_settings::configure_replica(&replica.server, main);
        ShardManager::of(main)
            .turns
            .get_or_init(|| Turns::start(&main.node, coordinator.peer_runtime.clone()))
            .add(&node);
        node.start_cluster(Arc::new(Hooks { replica: Arc::downgrade(&replica), runtime: coordinator.runtime.clone() }));
        Ok(replica)
    }

    pub fn node(&self) -> &Arc<Node> {
        &self.server.node
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        self.server.node.cluster.as_ref().expect("a replica is a member")
    }

    /// Moves to the shared connections once the cluster is upgraded.
    pub(super) fn follow_upgrade(&self) {
        if self.node().features.is_enabled(Features::BATCHING) && !self.shares_connections.swap(true, Ordering::Relaxed)
        {
            self.peers.reconnect();
        }
    }

    /// Its number in its group.
    pub(super) fn member(&self) -> MemberId {
        self.cluster().me()
    }

    /// Marks this replica as one that must not vote again. The supervisor closes it, and the controller replaces it.
    pub(super) fn retire(&self, reason: &str) {
        if !self.is_retired.swap(true, Ordering::AcqRel) {
            tracing::error!(shard = self.shard, "{reason}; this replica will be replaced");
            let path = self.dir.join(RETIRED_PATH);
            if let Err(error) = std::fs::write(&path, reason).and_then(|()| env::sync_dir(&self.dir)) {
                tracing::error!(%error, "cannot write {}; delete the directory before this node is started again", path.display());
            }
        }
    }

    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    /// Stops serving and voting, ends the threads, and releases the directory. Returns the end of its log. Blocks.
    pub(super) fn close(&self, checkpoint: bool) -> Option<LogEnd> {
        let (_span, mut running) =
            (tracing::info_span!("shard", shard = self.shard).entered(), self.running.lock().take()?);
        // A checkpoint needs the driver, which therefore ends last.
        if checkpoint && let Err(error) = running.final_checkpoint() {
            tracing::warn!(%error, "cannot write the final checkpoint; no data is lost, but the next startup will take longer");
        }
        let end = self.cluster().close();
        self.is_closed.store(true, Ordering::Release);
        self.server.unregister_protocols();
        self.server.note_share_change(true);
        self.peers.disconnect();
        if let Err(error) = running.stop(false) {
            tracing::warn!(%error, "cannot close a replica");
        }
        self.node().unlock_directory();
        end
    }
}

/// The hooks refer to the replica weakly, because its node owns them.
struct Hooks {
    replica: Weak<Replica>,
    runtime: Handle,
}

impl Hooks {
    fn with(&self, work: impl FnOnce(Arc<Replica>)) {
        self.replica.upgrade().map_or_default(work);
    }
}

impl ClusterHooks for Hooks {
    fn send(&self, frame: Frame) {
        self.with(|replica| replica.peers.send(frame));
    }

    fn members_changed(&self, members: &Members) {
        self.with(|replica| {
            replica.peers.follow(members);
            replica.server.shards().wake.notify_one();
        });
    }

    fn offer_snapshot(&self, to: MemberId) {
        self.with(|replica| snapshot::offer(&replica.server, to));
    }

    fn begin_serving(&self) {
        self.with(|replica| {
            assert!(replica.node().leader_epoch().leads(), "intents are locked in the epoch that will serve");
            assert!(!replica.cluster().serves(), "no command runs before the intents are locked");
            replica.server.read_libraries();
            replica.server.follow_leadership();
            let server = Arc::clone(&replica.server);
            net::tasks::spawn_on(&self.runtime, async move {
                let Some(cluster) = &server.node.cluster else { return };
                let leader = tokio::select! {
                    leader = cluster.await_leader() => leader,
                    () = server.await_closed() => return,
                };
                server.shards().wake.notify_one();
                if leader == cluster.me() && !server.node.is_being_filled() {
                    server.notify_leader();
                }
            });
        });
    }

    fn has_long_script(&self) -> bool {
        self.replica.upgrade().is_some_and(|replica| replica.server.has_long_script())
    }

    fn end_scripts(&self, must_end: bool) {
        self.with(|replica| replica.server.scripts().set_deposed(must_end));
    }

    fn end_serving(&self) {
        self.with(|replica| {
            assert!(!replica.node().leader_epoch().leads(), "locks are dropped only after their epoch has ended");
            assert!(!replica.cluster().serves(), "no command runs after the locks are dropped");
            replica.server.follow_leadership();
            replica.server.clients.close_waiting(replica.shard);
            replica.server.shards().wake.notify_one();
        });
    }

    /// The supervisor deletes the replica when the leader reports its removal.
    fn removed(&self) {}

    fn retired(&self, fault: LogFault) {
        self.with(|replica| replica.retire(&fault.to_string()));
    }

    fn ask(&self, member: MemberId, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let replica = self.replica.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        let coordinator = ShardManager::of(&replica.server).coordinator()?;
        repair::ask(&coordinator, replica.cluster(), member, request)
    }

    fn delete_log(&self, _: Members) {
        self.with(|replica| replica.retire("the leader lists this replica as a storage member"));
    }
}
