//! The state that all cluster tasks of a member share, and its requests to other nodes.

use super::copy;
use super::turn::Turn;
use datadir::exclusion;
use datadir::rescue::History;
use net::address::{Address, Seeds};
use net::future::BoxFuture;
use net::handshake::{self, Credentials, Purpose};
use net::identity::Identity;
use net::rpc::{Body, Connections, Kind, Request};
use net::stream::Stream;
use node::Node;
use node::cluster::Cluster;
use parking_lot::Mutex;
use placement::NodeId;
use replication::{Change, Member, MemberId};
use service::Server;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;

/// A removed member forwards replies for this long before it stops. One may be the reply to its removal.
const SHUTDOWN_DELAY: Duration = Duration::from_secs(1);

/// Answers a request.
type Answerer = fn(Arc<Coordinator>, Kind, Vec<u8>) -> BoxFuture<'static, io::Result<Vec<u8>>>;

/// The state that the cluster tasks of a server share.
pub(crate) struct Coordinator {
    pub(crate) server: Arc<Server>,
    pub(crate) node: Arc<Node>,
    pub(crate) credentials: Credentials,
    pub(crate) data_dir: PathBuf,
    /// Locked while the leader changes the replicas, and while another member receives a snapshot.
    pub(crate) join_lock: Arc<tokio::sync::Mutex<()>>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) seeds: Seeds,
    /// This node formed its cluster from an empty directory.
    pub(crate) is_founded: bool,
    /// The clusters that rescues have ended.
    pub(crate) history: History,
    /// This node's cluster was rescued without it. Its replicas receive no frames.
    pub(crate) is_superseded: AtomicBool,
    /// On the leader, the damaged member whose turn it is to be replaced.
    pub(crate) replacement: Mutex<Option<Turn>>,
    pub(crate) connections: Connections,
    /// Answers the requests of this node to itself.
    pub(crate) answer: Answerer,
    /// The runtime that serves clients.
    pub(crate) runtime: Handle,
    /// The runtime for frames.
    pub(crate) peer_runtime: Handle,
    /// This member is about to stop for good: it was removed, retired or fenced.
    pub(crate) is_leaving: AtomicBool,
}

impl Coordinator {
    pub(crate) fn cluster(&self) -> &node::cluster::Cluster {
        self.node.cluster.as_ref().expect("only a member has a coordinator")
    }

    /// Sends a request to another node.
    ///
    /// # Errors
    /// It was not sent.
    pub(crate) async fn send(&self, node: NodeId, kind: Kind, body: impl Into<Body>) -> io::Result<Request> {
        let dial = || dial_member(self.cluster(), MemberId(node), &self.credentials, Purpose::Requests);
        self.connections.send(node, kind, body.into(), dial).await
    }

    /// Has any node, which may be this one, answer a request other than a call.
    pub(crate) async fn ask(self: &Arc<Self>, node: NodeId, kind: Kind, body: Vec<u8>) -> io::Result<Vec<u8>> {
        if node == self.cluster().me().0 {
            return (self.answer)(Arc::clone(self), kind, body).await;
        }
        self.send(node, kind, body).await?.answer().await
    }

    /// Whether the replicas of this node may receive frames.
    pub(crate) fn takes_frames(&self) -> bool {
        !self.is_superseded.load(Ordering::Relaxed)
    }

    /// Notes that this member is about to stop for good. Returns false if that was already so.
    pub(crate) fn begin_leaving(&self) -> bool {
        !self.is_leaving.swap(true, Ordering::AcqRel)
    }

    /// This member was removed: it stops after `first` and [`SHUTDOWN_DELAY`].
    pub(crate) fn leave(&self, first: impl Future<Output = ()> + Send + 'static) {
        if !self.begin_leaving() {
            return;
        }
        tracing::error!("{}; this node stops", exclusion::ADVICE);
        let (server, data_dir) = (Arc::clone(&self.server), self.data_dir.clone());
        net::tasks::spawn_on(&self.runtime, async move {
            first.await;
            tokio::time::sleep(SHUTDOWN_DELAY).await;
            if let Err(error) = exclusion::write_marker(&data_dir) {
                tracing::error!(%error, "cannot mark the data directory as removed from the cluster");
            }
            server.process.stop(false);
        });
    }

    /// Learns this machine's host name from the first node that joins, if the settings do not have it.
    pub(crate) async fn learn_host(&self, dialed: &str) {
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

/// Connects to the member with this number.
pub(crate) async fn dial_member(
    cluster: &Cluster,
    member: MemberId,
    credentials: &Credentials,
    purpose: Purpose,
) -> io::Result<Stream> {
    let members = cluster.members();
    let member = members.get(member).ok_or_else(|| io::Error::other("its address is unknown"))?;
    handshake::dial_member(member, credentials, purpose).await
}
