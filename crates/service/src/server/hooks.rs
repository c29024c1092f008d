//! What this crate needs from the crates above it: `cluster` and `ops` implement these traits, and the program passes them to
//! [`Process::set_hooks`](crate::Process::set_hooks).
//!
//! Invariant: a command that runs in a replica of the client's own node calls none of them, unless it is about the server or
//! uploads a blob.

use crate::Server;
use crate::error::ErrorReply;
use crate::protocol::Leader;
use crate::server::blobs::remote::RemoteBlobs;
use crate::server::catalog_error::CatalogError;
use crate::server::forwarded_client::ForwardedClient;
use crate::server::job_status::RecoveryTimes;
use crate::shards::databases::{Topic, spread_refusal};
use base::{DB_COUNT, DbId};
use clients::Client;
use config::Port;
use engine::acl::Account;
use engine::acl::catalog::{Edit, Edited};
use engine::cluster::{ClusterChange, ClusterView};
use engine::health::{Finding, QueueFilter};
use engine::host::Unblock;
use engine::messages::channels::Receiver;
use engine::role::{LinkView, ReplicaRequest, RoleChange};
use engine::shards::ShardsView;
use engine::waiting::ClientNode;
use keyspace::Tx;
use keyspace::shard::stats::{DbStats, KeyspaceStats};
use net::future::BoxFuture;
use node::manifest::Features;
use placement::NodeId;
use routing::call::{Answer, Call, Failure};
use routing::ticket::Question;
use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::task::AbortHandle;
use wire::reply::{Protocol, Reply};

/// The implementations of the four traits.
pub struct Hooks {
    /// Reaches the leaders of shards.
    pub router: Arc<dyn Router>,
    /// Reaches the blob files of other members.
    pub remote_blobs: Arc<dyn RemoteBlobs>,
    /// Shows and changes the cluster.
    pub admin: Arc<dyn ClusterAdmin>,
    /// Backups, REPLICAOF and the health checks.
    pub operations: Arc<dyn Operations>,
}

/// Why the leader of a database has not answered a question, or has not accepted a client. `Display` is a sentence for the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReachError {
    /// The database is spread, so it has no single leader.
    Spread(DbId),
    /// The shard with this number, which has the database, has had no leader for too long.
    NoLeader(u32, DbId),
    /// The question was sent, and the leader may have acted on it.
    Unanswered(DbId),
    /// The client has been forwarded too many times.
    TooManyHops(DbId),
    /// The leader's `maxclients` refuses the client.
    TooManyClients,
}

impl fmt::Display for ReachError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReachError::Spread(db) => f.write_str(&spread_refusal(*db)),
            ReachError::NoLeader(shard, db) => write!(f, "shard {shard} (database {}) has no leader", db.0),
            ReachError::Unanswered(db) => {
                write!(f, "the leader of database {} did not answer; the outcome is unknown", db.0)
            }
            ReachError::TooManyHops(db) => write!(f, "the leader of database {} keeps changing", db.0),
            ReachError::TooManyClients => f.write_str("max number of clients reached"),
        }
    }
}

impl std::error::Error for ReachError {}

/// Sends commands to the leader of a shard, and knows what the leaders have reported.
pub trait Router: Send + Sync {
    /// Has a shard run commands: on this node if it can, or else on its leader. Returns that node, too. A blocking command stops
    /// waiting when `cancel` is ready.
    fn call<'f>(
        &'f self,
        call: &'f Call,
        cancel: BoxFuture<'f, ()>,
    ) -> BoxFuture<'f, Result<(NodeId, Answer), Failure>>;

    /// Has `node` forget the keys that a client watches there.
    fn unwatch(&self, node: NodeId, token: u64);

    /// Checks that `node` answers, for as long as the result is kept.
    fn monitor_node(&self, node: NodeId) -> Arc<ClientNode>;

    /// Has the node that has accepted a client end its wait. Returns whether it was waiting there.
    fn unblock(&self, client: u64, how: Unblock) -> BoxFuture<'_, bool>;

    /// Waits until the responsive nodes have this node's subscriptions, and the messages that its replica of `shard` has published.
    /// Returns false if they may be lost, because this node is cut off.
    fn await_messages(&self, shard: u32) -> BoxFuture<'_, bool>;

    /// Has `node` list a client of this node, and closes the client if that node kills it. The returned task ends with the
    /// listing, and aborting it ends the listing. A change of leader ends it, too, but not while `in_use` is locked.
    fn list_client(
        &self,
        node: NodeId,
        client: u64,
        profile: Vec<u8>,
        in_use: Arc<tokio::sync::Mutex<()>>,
    ) -> BoxFuture<'_, Option<AbortHandle>>;

    /// Has the leader of shard 0 count an encoded [`Usage`](crate::shards::meter::Usage). `None` if no leader answers.
    fn meter(&self, usage: Vec<u8>) -> BoxFuture<'_, Option<Vec<u8>>>;

    /// Asks `node` for the next part of its reply to a client.
    fn next_part(&self, node: NodeId, client: u64) -> BoxFuture<'_, Option<Answer>>;

    /// A receiver that passes invalidations to a client of another node. `None` if there is no such client.
    fn remote_receiver(&self, client: u64) -> BoxFuture<'_, Option<Arc<dyn Receiver>>>;

    /// See [`engine::Host::share_script`].
    fn share_script(&self, text: Option<&[u8]>);

    /// The node that leads a shard, as far as this one knows.
    fn leader_of(&self, shard: u32) -> Option<NodeId>;

    /// Asks a member for its latest sample (`stats/nodes.rs`). `None` if it cannot be reached.
    fn ask_for_sample(&self, node: NodeId) -> BoxFuture<'_, Option<Vec<u8>>>;

    /// Whether a shard's leader and any `follower_count` other replicas include a majority of its voters.
    fn is_majority(&self, shard: u32, follower_count: usize) -> bool;

    /// Whether a shard has had no leader for so long that commands should fail at once.
    fn is_down(&self, shard: u32) -> bool;

    /// Finds the leader of a database for the proxy of an AMQP client.
    fn reach_leader<'f>(
        &self,
        main: &'f Arc<Server>,
        db: DbId,
        login: &'f ForwardedClient,
    ) -> BoxFuture<'f, Result<Leader, ReachError>>;

    /// Asks all members for their AMQP proxies to the shard of `server`. `None` if one may be running, but has not answered.
    fn open_proxies<'f>(&self, server: &'f Server) -> BoxFuture<'f, Option<BTreeSet<u64>>>;

    /// Whether `server` is its shard's first leader since a restart of the cluster: a majority of its voters answers, and no member
    /// that answers has known an earlier leader, or has a proxy.
    fn has_restarted<'f>(&self, server: &'f Server) -> BoxFuture<'f, bool>;

    /// Asks the leader of a shard about a ticket, once. `None` if none answers.
    fn ask_about_ticket(&self, shard: u32, question: Question) -> BoxFuture<'_, Option<Vec<u8>>>;

    /// Implements [`Server::ask_leader`].
    fn ask_leader<'f>(&'f self, db: DbId, topic: Topic, body: &'f [u8]) -> BoxFuture<'f, Result<Vec<u8>, ReachError>>;

    /// Implements [`Server::tell_leader`], without its time limit.
    fn tell_leader<'f>(&'f self, port: Port, message: &'f [u8]) -> BoxFuture<'f, ()>;

    /// All shards as this node knows them; `None` on a single node. Does not wait.
    fn view(&self) -> Option<ShardsView>;

    /// What the replicas of this node hold of each database. `figures` are those of the shard `own`.
    fn held_databases(&self, own: u32, figures: &KeyspaceStats) -> [DbStats; DB_COUNT];

    /// Each database over all its shards, and those of them that have no leader. `figures` are those of the shard `own`.
    fn whole_databases(&self, own: Option<u32>, figures: &KeyspaceStats) -> [(DbStats, Vec<u32>); DB_COUNT];

    /// Counts a command that would be refused if the trial of `db` were real.
    fn count_refusal(&self, db: DbId, error: &engine::Error);

    /// Counts a pipeline whose writes would lose their order after a trial.
    fn count_reordered(&self, db: DbId);
}

/// How a change ended that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed {
    /// It is committed.
    Done,
    /// Another member leads now, and must make the change.
    Elsewhere,
}

/// A report that a command asks the cluster for.
#[derive(Clone, Copy, Debug)]
pub enum ClusterReport {
    /// CLUSTER BLOBS.
    Blobs,
    /// CLUSTER FEATURES.
    Features,
    /// CLUSTER VERIFY.
    Verify {
        /// Compare the members now, instead of returning the last result.
        runs_now: bool,
    },
}

/// Why this node cannot invite a new member.
#[derive(Debug)]
pub enum InvitationError {
    /// It is a single node.
    NoCluster,
    /// The file with the secret cannot be read.
    SecretUnreadable(io::Error),
    /// It is no longer a member.
    Removed,
}

impl fmt::Display for InvitationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            InvitationError::NoCluster => f.write_str("this node does not belong to a cluster"),
            InvitationError::SecretUnreadable(source) => write!(f, "the cluster's secret cannot be read: {source}"),
            InvitationError::Removed => f.write_str("this node was removed from its cluster"),
        }
    }
}

impl std::error::Error for InvitationError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            InvitationError::SecretUnreadable(source) => Some(source),
            _ => None,
        }
    }
}

/// The client that asks for an edit of the catalog.
pub struct Caller {
    /// The ID of its connection.
    pub id: u64,
    pub(crate) account: Arc<Account>,
    pub(crate) client: Arc<Client>,
}

/// The commands about the cluster. `server` is that of shard 0.
pub trait ClusterAdmin: Send + Sync {
    /// The members as operators and clients see them; `None` for a single node. Does not wait.
    fn view(&self, server: &Server) -> Option<ClusterView>;

    /// The command line that starts a new member.
    fn invitation(&self, server: &Server) -> Result<String, InvitationError>;

    /// Changes the members, the leader, the features or the shards.
    fn change<'f>(&self, server: &'f Arc<Server>, change: ClusterChange) -> BoxFuture<'f, Result<Changed, ErrorReply>>;

    /// Returns when this node leads. The input of `client` is the request for the present leader.
    fn promote<'f>(
        &self,
        server: &'f Server,
        client: &'f ForwardedClient,
        is_forced: bool,
    ) -> BoxFuture<'f, Result<(), ErrorReply>>;

    /// Returns a report as a reply in `protocol`.
    fn report<'f>(
        &self,
        server: &'f Arc<Server>,
        report: ClusterReport,
        protocol: Protocol,
    ) -> BoxFuture<'f, Result<Vec<u8>, ErrorReply>>;

    /// Asks the other members, and returns a sentence for each that may be unable to read an ACL rule of the release with `feature`.
    fn unable_to_read<'f>(&self, server: &'f Server, feature: Features) -> BoxFuture<'f, Vec<String>>;

    /// Has the leader commit an edit of the catalog, and returns when all ALIVE members enforce it.
    fn submit_catalog<'f>(
        &self,
        server: &'f Arc<Server>,
        caller: Option<&'f Caller>,
        edit: &'f Edit,
    ) -> BoxFuture<'f, Result<Edited, CatalogError>>;
}

/// An RDB file, after a guard that removes it when it is dropped.
pub type RdbFile = (Box<dyn Send>, File);

/// Why the link to a Redis replica ends, or cannot begin. `Display` is a sentence for the client and the log.
#[derive(Debug)]
pub struct LinkEnd(std::borrow::Cow<'static, str>);

impl LinkEnd {
    /// One with this reason.
    pub fn new(why: impl Into<std::borrow::Cow<'static, str>>) -> LinkEnd {
        LinkEnd(why.into())
    }
}

impl fmt::Display for LinkEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The bytes for one Redis replica, from the reply to its PSYNC on.
pub trait ReplicaLink: Send {
    /// Puts the next ones into `out`, which must be empty. They may be sent at once. If there are none, it returns within a second.
    fn next<'f>(&'f mut self, out: &'f mut Vec<u8>) -> BoxFuture<'f, Result<(), LinkEnd>>;

    /// Whether [`ReplicaLink::next`] has returned the reply.
    fn has_begun(&self) -> bool;

    /// Returns when the replica must be disconnected, although it may not have read all bytes.
    fn cut_off(&self) -> BoxFuture<'static, LinkEnd>;

    /// The replica has applied the stream up to `offset`.
    fn acknowledge(&self, offset: u64);
}

/// What INFO REPLICATION shows of the link to a primary, at one instant.
#[derive(Default)]
pub struct LinkInfo {
    /// The replication ID and offset, if this node runs a link.
    pub position: Option<(String, u64)>,
    /// The lines of a Redis replica, which then begin the section.
    pub role_fields: String,
    /// The lines that Redis does not have.
    pub own_fields: String,
}

/// Backups, REPLICAOF and the health checks. `server` is that of shard 0.
pub trait Operations: Send + Sync {
    /// Writes a backup into `target`, and then the reply of BACKUP. Blocks. The error is a sentence for the client.
    fn write_backup(&self, server: &Server, target: &Path, is_kept: bool, reply: &mut Reply<'_>) -> Result<(), String>;

    /// Runs PROMOTE or DEMOTE, and then writes its reply. Blocks.
    fn change_site(
        &self,
        server: &Arc<Server>,
        change: engine::role::SiteChange,
        reply: &mut Reply<'_>,
    ) -> Result<(), engine::Error>;

    /// Writes all keys into an RDB file, for SYNC.
    fn write_rdb_file(&self, server: Arc<Server>) -> BoxFuture<'static, io::Result<RdbFile>>;

    /// Begins to serve PSYNC. `client` is the ID of the connection, and the replica's address as INFO shows it.
    fn link_replica(
        &self,
        server: Arc<Server>,
        request: &ReplicaRequest,
        client: (u64, String),
    ) -> Result<Box<dyn ReplicaLink>, LinkEnd>;

    /// Runs REPLICAOF in a transaction that has locked all partitions. Returns the text of the reply.
    fn change_role(
        &self,
        server: &Server,
        tx: &mut Tx<'_>,
        change: RoleChange<'_>,
    ) -> Result<&'static str, engine::Error>;

    /// Runs REPLICAOF on the leader of a cluster with several shards. Returns when all ALIVE members have the new role.
    fn change_role_everywhere<'f>(
        &self,
        server: &'f Arc<Server>,
        change: RoleChange<'f>,
    ) -> BoxFuture<'f, Result<&'static str, engine::Error>>;

    /// Whether the current link to a primary is writing to other shards. The partition of the catalog must be locked.
    fn has_announced_write(&self, server: &Server) -> bool;

    /// Stores the position in the primary's stream that this write reaches, if it has one.
    fn store_position(&self, server: &Server, tx: &mut Tx<'_>);

    /// The databases to which the notifications of buckets add jobs, with those buckets. All partitions must be locked.
    fn notified_databases(&self, tx: &mut Tx<'_>) -> Result<Vec<(base::DbId, Vec<u8>)>, engine::Error>;

    /// Takes the role from the data, which another leader may have changed. The error says why it cannot be read.
    fn refresh_role(&self, server: &Server) -> Result<(), String>;

    /// The primary that the data follows, as the setting `replicaof` spells it. Empty if there is none.
    fn primary(&self, server: &Server) -> String;

    /// The state of the connection to that primary, for ROLE.
    fn replication_link(&self, server: &Server) -> Option<LinkView>;

    /// The link to a primary, for INFO REPLICATION.
    fn link_info(&self, server: &Server) -> LinkInfo;

    /// What can be restored, according to all members that this node reaches.
    fn recovery_times(&self, server: &Server) -> RecoveryTimes;

    /// The findings of all members that this node reaches, each cause before its symptoms.
    fn findings(&self, server: &Server, is_visible: QueueFilter<'_>) -> Vec<Finding>;

    /// The encoded health report of this node, for another member.
    fn health_report(&self, server: &Arc<Server>) -> Vec<u8>;
}
