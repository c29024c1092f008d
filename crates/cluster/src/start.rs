//! Starts the tasks of a member.

use crate::admin::Admin;
use crate::blobs::Placer;
use crate::blobs::transfer::{self, BlobFileReplicator};
use crate::dispatch;
use crate::member::coordinator::Coordinator;
use crate::membership::startup::Membership;
use crate::membership::{fencing, isolation, own_address, replacement, split_brain};
use crate::node_hooks::NodeHooks;
use crate::shards::ShardManager;
use datadir::rescue::History;
use net::handshake::{self, Credentials};
use net::peers::{Dial, Peers};
use net::port;
use net::rpc::Connections;
use net::runtime::PeerRuntime;
use service::Server;
use service::hooks::{Hooks, Operations};
use service::listener::{self, Unavailable};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::runtime::Handle;

/// Gives a process its hooks. A single node needs them, too.
pub fn set_hooks(server: &Server, operations: Arc<dyn Operations>) {
    let (router, remote_blobs) = (Arc::clone(ShardManager::of(server)), Arc::clone(Placer::of(server)));
    server.process.set_hooks(Hooks { router, remote_blobs, admin: Arc::new(Admin), operations });
    service::forwarding::set_forwarder(&crate::shards::router::ToLeader);
}

/// Starts taking part in the cluster. This ends when the returned value is dropped.
///
/// # Errors
/// The address for other nodes cannot be used.
pub fn start(server: &Arc<Server>, membership: Membership) -> Result<PeerRuntime, Unavailable> {
    let Membership { credentials, identity, sockets, seeds, peer_runtime } = membership;
    let Some(cluster) = &server.node.cluster else { return Ok(peer_runtime) };
    let coordinator = Arc::new(Coordinator {
        server: Arc::clone(server),
        node: Arc::clone(&server.node),
        connections: Connections::new(server.settings.data_dir()),
        answer: dispatch::answer,
        credentials,
        data_dir: server.settings.data_dir(),
        join_lock: Arc::default(),
        is_founded: fencing::is_founded(&server.settings.data_dir(), identity.cluster),
        history: History::read(&server.settings.data_dir(), identity.cluster),
        is_superseded: split_brain::stored_successor(&server.settings.data_dir(), identity.cluster).is_some().into(),
        identity,
        seeds,
        replacement: parking_lot::Mutex::default(),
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
        let admit = move |stream, source, incoming| dispatch::admit(&coordinator, stream, source, incoming);
        net::tasks::spawn_needed(port::accept(listener, credentials, admit));
    }
    server.node.blobs.store.set_replication_hook(Arc::new(BlobFileReplicator(Arc::clone(&coordinator))));
    let dial = dialer(coordinator.credentials.clone());
    let peers = Peers::new(cluster.me(), dial, Arc::clone(&server.node), peer_runtime.handle().clone());
    // Until the supervisor of the shards has listed them.
    cluster.set_awaits_replicas(true);
    server.node.start_cluster(Arc::new(NodeHooks { coordinator: Arc::clone(&coordinator), peers }));
    let timely = peer_runtime.handle();
    net::tasks::spawn_on(timely, net::tasks::needed(crate::member::gossip::run(Arc::clone(&coordinator))));
    net::tasks::spawn_on(timely, net::tasks::needed(crate::member::links::maintain(Arc::clone(&coordinator))));
    net::tasks::spawn_needed(crate::verify::maintain(Arc::clone(server)));
    net::tasks::spawn_needed(crate::member::catalog::maintain(Arc::clone(server)));
    net::tasks::spawn_needed(crate::membership::clock::maintain(Arc::clone(&coordinator)));
    net::tasks::spawn_needed(transfer::maintain(Arc::clone(&coordinator)));
    crate::blobs::start(&coordinator);
    crate::shards::start(&coordinator);
    net::tasks::spawn_needed(own_address::maintain(Arc::clone(&coordinator)));
    net::tasks::spawn_needed(split_brain::watch(Arc::clone(&coordinator)));
    net::tasks::spawn(isolation::watch(Arc::clone(&coordinator)));
    net::tasks::spawn(replacement::watch(Arc::clone(&coordinator)));
    net::tasks::spawn_needed(crate::replicas::maintain(Arc::clone(&coordinator)));
    net::tasks::spawn_needed(crate::member::gossip::log_states(Arc::clone(server)));
    Ok(peer_runtime)
}

fn dialer(credentials: Credentials) -> Dial {
    Arc::new(move |member, purpose| {
        let credentials = credentials.clone();
        Box::pin(async move { handshake::dial_member(&member, &credentials, purpose).await })
    })
}
