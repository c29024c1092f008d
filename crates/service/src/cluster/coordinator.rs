//! Implements the node's [`ClusterHooks`], sends snapshots to lagging members, and starts the other tasks of a member.

use super::address::Address;
use super::copy;
use super::enrollment::Seeds;
use super::fencing;
use super::handshake::{self, Credentials};
use super::identity::Identity;
use super::isolation;
use super::own_address;
use super::peers::{Dial, Peers};
use super::pieces::{self, PiecePools, PieceReplicator};
use super::port;
use super::removal;
use super::repeats::RepeatFilter;
use super::replacement;
use super::runtime::PeerRuntime;
use super::startup::Membership;
use crate::Server;
use crate::listener::{self, Unavailable};
use commands::engine::cluster::{MemberState, MemberView};
use node::Node;
use node::cluster::ClusterHooks;
use replication::{Change, Frame, LogFault, Member, MemberId, Members};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// Pause between two checks of the members.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A removed member forwards replies for this long before it stops. One may be the reply to its removal.
const SHUTDOWN_DELAY: Duration = Duration::from_secs(1);
/// How long a removed member keeps voting if the others do not acknowledge its removal.
const REMOVAL_ACK_TIME_MAX: Duration = Duration::from_mins(1);

/// The state that the cluster tasks of a server share. Implements [`ClusterHooks`] for the node.
pub(super) struct Coordinator {
    pub(super) server: Arc<Server>,
    pub(super) node: Arc<Node>,
    pub(super) credentials: Credentials,
    pub(super) data_dir: PathBuf,
    /// Locked while the leader changes the replicas, and while another member receives a snapshot.
    pub(super) join_lock: Arc<tokio::sync::Mutex<()>>,
    pub(super) identity: Arc<Identity>,
    pub(super) seeds: Seeds,
    /// This node formed its cluster from an empty directory.
    pub(super) is_founded: bool,
    /// Reports damaged files to [`replacement::watch`].
    pub(super) damage: mpsc::Sender<String>,
    peers: Peers,
    pub(super) piece_pools: PiecePools,
    lagging: mpsc::UnboundedSender<MemberId>,
    /// The runtime that serves clients.
    pub(super) runtime: Handle,
    /// The runtime for frames.
    pub(super) peer_runtime: Handle,
    /// This member is about to stop for good: it was removed, retired or fenced.
    is_leaving: AtomicBool,
}

/// Starts taking part in the cluster. This ends when the returned value is dropped.
///
/// # Errors
/// The address for other nodes cannot be used.
pub fn start(server: &Arc<Server>, membership: Membership) -> Result<PeerRuntime, Unavailable> {
    let Membership { credentials, identity, sockets, seeds, peer_runtime } = membership;
    let Some(cluster) = &server.node.cluster else { return Ok(peer_runtime) };
    let (lagging, requests) = mpsc::unbounded_channel();
    let (damage, damage_reports) = mpsc::channel(1);
    let coordinator = Arc::new(Coordinator {
        server: Arc::clone(server),
        node: Arc::clone(&server.node),
        peers: Peers::new(
            cluster.me(),
            dialer(credentials.clone()),
            Arc::clone(&server.node),
            peer_runtime.handle().clone(),
        ),
        piece_pools: PiecePools::default(),
        credentials,
        data_dir: server.settings.data_dir(),
        join_lock: Arc::default(),
        is_founded: fencing::is_founded(&server.settings.data_dir(), identity.cluster),
        identity,
        seeds,
        damage,
        lagging,
        runtime: Handle::current(),
        peer_runtime: peer_runtime.handle().clone(),
        is_leaving: AtomicBool::new(false),
    });
    for (address, socket) in sockets {
        let _between_nodes = peer_runtime.handle().enter();
        let refused = |error| Unavailable { setting: "cluster-port", address, error };
        let listener = listener::listen_on(socket).map_err(refused)?;
        tracing::info!(%address, "listening for other nodes");
        let (credentials, coordinator) = (coordinator.credentials.clone(), Arc::clone(&coordinator));
        let admit = move |stream, source, incoming| port::admit(&coordinator, stream, source, incoming);
        tokio::spawn(port::accept(listener, credentials, admit));
    }
    server.node.blobs.store.set_replication_hook(Arc::new(PieceReplicator(Arc::clone(&coordinator))));
    server.node.start_cluster(Arc::clone(&coordinator) as Arc<dyn ClusterHooks>);
    peer_runtime.handle().spawn(super::gossip::run(Arc::clone(&coordinator)));
    tokio::spawn(super::verify::maintain(Arc::clone(server)));
    tokio::spawn(super::catalog::maintain(Arc::clone(server)));
    tokio::spawn(super::clock::maintain(Arc::clone(&coordinator)));
    tokio::spawn(pieces::maintain(Arc::clone(&coordinator)));
    super::placed::start(&coordinator);
    super::shards::start(&coordinator);
    tokio::spawn(own_address::maintain(Arc::clone(&coordinator)));
    tokio::spawn(isolation::watch(Arc::clone(&coordinator)));
    tokio::spawn(replacement::watch(Arc::clone(&coordinator), damage_reports));
    tokio::spawn(send_snapshots(Arc::clone(&coordinator), requests));
    tokio::spawn(super::replicas::maintain(Arc::clone(&coordinator)));
    tokio::spawn(async move { coordinator.watch_members().await });
    Ok(peer_runtime)
}

fn dialer(credentials: Credentials) -> Dial {
    Arc::new(move |member, purpose| {
        let credentials = credentials.clone();
        Box::pin(async move { handshake::dial_member(&member, &credentials, purpose).await })
    })
}

impl ClusterHooks for Coordinator {
    fn send(&self, frame: Frame) {
        self.peers.send(frame);
    }

    fn members_changed(&self, members: &Members) {
        self.peers.follow(members);
    }

    fn offer_snapshot(&self, to: MemberId) {
        let _ = self.lagging.send(to); // Fails only while the server stops.
    }

    fn begin_serving(&self) {
        self.server.read_libraries();
        self.server.server_host().enforce_stored_rows();
        self.server.note_empty_databases();
        if let Err(error) = self.server.server_host().replica.refresh(&self.server.node) {
            tracing::error!("{error}");
        }
        let server = Arc::clone(&self.server);
        self.runtime.spawn(async move {
            if let Some(cluster) = &server.node.cluster
                && cluster.await_leader().await == cluster.me()
            {
                server.notify_leader();
            }
        });
    }

    fn has_long_script(&self) -> bool {
        self.server.has_long_script()
    }

    fn end_scripts(&self, must_end: bool) {
        self.server.scripts().set_deposed(must_end);
    }

    fn end_serving(&self) {
        self.server.clients.close_waiting(0);
    }

    fn removed(&self) {
        let (node, credentials) = (Arc::clone(&self.node), self.credentials.clone());
        self.leave(async move {
            let Some(cluster) = &node.cluster else { return };
            let acknowledged = removal::await_majority_ack(cluster, &credentials, cluster.me());
            // If they are away for longer, they may have been replaced.
            let _ = tokio::time::timeout(REMOVAL_ACK_TIME_MAX, acknowledged).await;
        });
    }

    fn retired(&self, fault: LogFault) {
        replacement::retire(self, &fault.to_string());
    }

    fn delete_log(&self, members: Members) {
        let (server, data_dir, join_lock) =
            (Arc::clone(&self.server), self.data_dir.clone(), Arc::clone(&self.join_lock));
        self.runtime.spawn(async move {
            // No snapshot may take the place of the empty one before the restart.
            std::mem::forget(join_lock.lock().await);
            let logged = RepeatFilter::default();
            while let Err(error) = tokio::task::block_in_place(|| copy::stage_empty(&data_dir, &members)) {
                if logged.is_new(&error.to_string()) {
                    tracing::error!(%error, "cannot prepare to delete the keys of this storage member; will retry");
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            tracing::info!("this member no longer stores keys; restarting to delete them");
            server.restart();
        });
    }
}

/// Sends snapshots to members that are too far behind for the log, one after the other.
async fn send_snapshots(coordinator: Arc<Coordinator>, mut requests: mpsc::UnboundedReceiver<MemberId>) {
    let mut lagging = BTreeSet::new();
    loop {
        let next = match lagging.pop_first() {
            Some(next) => next,
            None => match requests.recv().await {
                Some(next) => next,
                None => return,
            },
        };
        let Some(members) = coordinator.node.cluster.as_ref().map(node::cluster::Cluster::members) else { return };
        if let Some(member) = members.get(next)
            && let Err(error) = copy::send_snapshot(&coordinator, member).await
        {
            tracing::debug!(member = next.0, %error, "cannot send a snapshot to a member");
        }
        // This member was asked for again and again while its copy was on its way. If it still needs one, it will be again.
        lagging.extend(std::iter::from_fn(|| requests.try_recv().ok()).filter(|id| *id != next));
    }
}

impl Coordinator {
    pub(super) fn cluster(&self) -> &node::cluster::Cluster {
        self.node.cluster.as_ref().expect("only a member has a coordinator")
    }

    /// Notes that this member is about to stop for good. Returns false if that was already so.
    pub(super) fn begin_leaving(&self) -> bool {
        !self.is_leaving.swap(true, Ordering::AcqRel)
    }

    /// This member was removed: it stops after `first` and [`SHUTDOWN_DELAY`].
    pub(super) fn leave(&self, first: impl Future<Output = ()> + Send + 'static) {
        if !self.begin_leaving() {
            return;
        }
        tracing::error!("{}; this node stops", removal::ADVICE);
        let (server, data_dir) = (Arc::clone(&self.server), self.data_dir.clone());
        self.runtime.spawn(async move {
            first.await;
            tokio::time::sleep(SHUTDOWN_DELAY).await;
            if let Err(error) = removal::write_marker(&data_dir) {
                tracing::error!(%error, "cannot mark the data directory as removed from the cluster");
            }
            server.stop(false);
        });
    }

    async fn watch_members(&self) {
        let mut states = BTreeMap::new();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.log_states(&mut states);
        }
    }

    /// Logs members that fall silent or return. `states` has their last known states.
    fn log_states(&self, states: &mut BTreeMap<u64, MemberState>) {
        let Some(view) = self.server.server_host().gossip.view(&self.node, &self.server.settings) else { return };
        for MemberView { id, host, state, .. } in view.members {
            if state == MemberState::Unknown {
                continue;
            }
            match (states.insert(id, state), state) {
                (Some(before), now) if before == now => {}
                (None, MemberState::Alive) => {}
                (_, MemberState::Alive) => tracing::info!(member = id, host, "a member is ALIVE again"),
                (_, now) => tracing::warn!(member = id, host, "a member is not responding: it is {}", now.name()),
            }
        }
    }

    /// Learns this machine's host name from the first node that joins, if the settings do not have it.
    pub(super) async fn learn_host(&self, dialed: &str) {
        let Some(cluster) = &self.node.cluster else { return };
        let members = cluster.members();
        let Some(me) = members.get(cluster.me()) else { return };
        let Ok(known) = me.address.parse::<Address>() else { return };
        if known.host.is_empty() {
            let address = Address { host: dialed.to_owned(), ..known }.to_string();
            if let Err(error) = copy::change(self, Change::Set(Member { address, ..me.clone() })).await {
                tracing::warn!(%error, "cannot record this node's host name");
            }
        }
    }
}
