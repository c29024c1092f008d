//! `larder cluster upgrade`: the members accept the features of a new release, and the leader commits them.
//!
//! ```text
//! a node asks     ─► step:u8 cluster:16 member:u64 features:u16     the member that it expects, and a feature word
//! another answers ─► a text: empty for yes, else the reason
//! ```
//! Numbers are big-endian. Step 1 only asks, so an upgrade that is blocked changes nothing. In step 2 the member syncs the
//! features to its manifest before it answers. Step 3 is no part of an upgrade: it asks whether the member keeps ACL rules
//! about commands that it lacks. Release 2f690ea closes the connection during the handshake.
//!
//! Deliberately not here: the table of features and their files ([`node::features`]).
//!
//! Invariant: a feature is enabled only if every member, voting or not, has accepted it. The driver refuses the commit if a
//! node has joined meanwhile, and `join` refuses later nodes that lack the feature.

use crate::member::catalog;
use crate::member::copy::{self, read_text, write_text};
use base::DbId;
use net::address::{Address, joined};
use net::handshake::{self, Credentials, Purpose};
use net::stream::Stream;
use net::tasks::Results;
use node::Node;
use node::cluster::Cluster;
use node::manifest::Features;
use replication::{Change, ClusterId, Member, MemberId, Members};
use service::Server;
use service::catalog::new_rules::NewRule;
use service::executor::Executor;
use service::hooks::Changed;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use wire::reply::Reply;

/// Longest wait for a member's answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(4);
const OLD_RELEASE: &str = "runs an old release";

/// The numbers are sent between nodes: never reuse one.
#[derive(Clone, Copy)]
#[repr(u8)]
enum Step {
    /// Do you support these features?
    Check = 1,
    /// Accept them.
    Accept = 2,
    /// Do you keep ACL rules about commands that you lack?
    KeepsRules = 3,
}

#[derive(Clone, Copy)]
struct Request {
    step: Step,
    cluster: ClusterId,
    member: MemberId,
    features: Features,
}

/// The reply to CLUSTER FEATURES.
pub(crate) struct Status {
    enabled: Features,
    pending: Features,
    blockers: Vec<String>,
}

impl Status {
    pub(crate) fn write(&self, reply: &mut Reply<'_>) {
        let blockers = self.blockers.iter().map(String::as_str).collect();
        reply.map(3);
        for (name, items) in
            [("enabled", self.enabled.names()), ("pending", self.pending.names()), ("blockers", blockers)]
        {
            reply.bulk(name.as_bytes());
            reply.array(items.len());
            for item in items {
                reply.bulk(item.as_bytes());
            }
        }
    }
}

/// The features of this node. If some are pending, it asks the other members whether they support them.
pub(crate) async fn status(server: &Server) -> Status {
    let features = &server.node.features;
    let mut status = Status { enabled: features.all(), pending: features.pending(), blockers: Vec::new() };
    if let (Some(cluster), Some(credentials)) = (&server.node.cluster, server.cluster_credentials())
        && status.pending != Features::NONE
    {
        status.blockers = ask_others(cluster, &cluster.members(), credentials, Step::Check, status.pending).await;
    }
    status
}

/// Enables all features of this release. A follower only checks the members.
///
/// # Errors
/// An error reply that names the members that block the upgrade.
pub(crate) async fn upgrade(
    server: &Arc<Server>,
    cluster: &Cluster,
    credentials: &Credentials,
    from: Option<u64>,
) -> Result<Changed, String> {
    let node = &server.node;
    let (members, features) = (cluster.members(), node.features.pending());
    let refused = |reason: String| format!("ERR cannot upgrade: {reason}");
    let ask = async |step| match ask_others(cluster, &members, credentials, step, features).await {
        blockers if blockers.is_empty() => Ok(()),
        blockers => Err(refused(blockers.join("; "))),
    };
    if features != Features::NONE {
        ask(Step::Check).await?;
    }
    if !cluster.serves() {
        return Ok(Changed::Elsewhere);
    }
    if features != Features::NONE {
        let mut users = None;
        if features.has(Features::CATALOG) {
            users = Some(catalog::initial_rows(server, cluster, from).await.map_err(refused)?);
        }
        accept(node, features).map_err(|reason| refused(format!("member {} {reason}", cluster.me())))?;
        ask(Step::Accept).await?;
        if features.has(Features::BLOB_PLACEMENT) {
            // Five members survive more failures than three copies do, so only the operator lowers the number.
            let mut executor = Executor::maintenance(server, DbId(0)).ignoring_memory_limit();
            let kept = executor.query(&[b"CLUSTER", b"BLOBCOPIES", b"ALL"]).await;
            kept.map_err(|_| refused("the number of copies of blob files cannot be stored".to_owned()))?;
        }
        if let Some(users) = &users {
            catalog::store_initial_rows(server, users).await.map_err(refused)?;
        }
        let enable = Change::Enable { features: features.bits(), next_id: members.next_id() };
        copy::change_members(node, enable).await.map_err(refused)?;
        if users.is_some() {
            catalog::activate(server).await?;
        }
    }
    Ok(Changed::Done)
}

/// A sentence for each member that may be unable to read `rule`.
pub(crate) async fn unable_to_read(server: &Server, rule: &NewRule) -> Vec<String> {
    let (Some(cluster), Some(credentials)) = (&server.node.cluster, server.cluster_credentials()) else {
        return Vec::new();
    };
    if rule.feature != Features::FAILOVER {
        return ask_others(cluster, &cluster.members(), credentials, Step::Check, rule.feature).await;
    }
    let mut blockers = ask_others(cluster, &cluster.members(), credentials, Step::KeepsRules, Features::NONE).await;
    // Nothing suggests that a silent member is old, and users must stay changeable while one is down.
    blockers.retain(|blocker| blocker.ends_with(OLD_RELEASE));
    blockers
}

fn accept(node: &Node, features: Features) -> Result<(), String> {
    let accepted = tokio::task::block_in_place(|| node.accept_features(features));
    accepted.map_err(|error| format!("cannot write its manifest: {error}"))
}

/// Asks all other members at once. Returns a sentence for each that does not say yes.
async fn ask_others(
    cluster: &Cluster,
    members: &Members,
    credentials: &Credentials,
    step: Step,
    features: Features,
) -> Vec<String> {
    let mut answers = JoinSet::new();
    for member in members.list().iter().filter(|member| member.id != cluster.me()) {
        let request = Request { step, cluster: members.cluster, member: member.id, features };
        answers.spawn(blocker(member.clone(), credentials.clone(), request));
    }
    let mut blockers: Vec<_> = answers.results().await.into_iter().flatten().collect();
    blockers.sort();
    blockers
}

/// Why a member blocks the upgrade, if it does.
async fn blocker(member: Member, credentials: Credentials, request: Request) -> Option<String> {
    let Ok(address) = member.address.parse::<Address>() else {
        return Some(format!("member {} has no valid address", member.id));
    };
    let reason = match tokio::time::timeout(ANSWER_TIME_MAX, ask(&address, &credentials, request)).await {
        Ok(Ok(reason)) if reason.is_empty() => return None,
        Ok(Ok(reason)) => reason,
        Ok(Err(error)) => format!("cannot be reached: {error}"),
        Err(_) => "cannot be reached: no answer in time".to_owned(),
    };
    Some(format!("member {} ({}) {reason}", member.id, joined(&address.host, address.port)))
}

async fn ask(address: &Address, credentials: &Credentials, request: Request) -> io::Result<String> {
    let mut stream = match handshake::dial(&address.host, address.port, credentials, Purpose::Features).await {
        // An old release refuses this purpose like a wrong secret. It accepts a purpose that it knows.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            handshake::dial(&address.host, address.port, credentials, Purpose::Removal).await?;
            return Ok(OLD_RELEASE.to_owned());
        }
        dialed => dialed?,
    };
    let Request { step, cluster, member, features } = request;
    let bytes = [&[step as u8][..], &cluster.0, &member.0.to_be_bytes(), &features.word().to_be_bytes()].concat();
    stream.write_all(&bytes).await?;
    stream.flush().await?;
    read_text(&mut stream).await
}

/// Answers a member that asks.
pub(crate) async fn serve(node: &Node, mut stream: Stream) -> io::Result<()> {
    let Some(cluster) = &node.cluster else { return Ok(()) };
    let (step, mut cluster_id) = (stream.read_u8().await?, [0; 16]);
    stream.read_exact(&mut cluster_id).await?;
    let (member, features) = (MemberId(stream.read_u64().await?), Features::from_word(stream.read_u16().await?));
    let answer = if (ClusterId(cluster_id), member) != (cluster.members().cluster, cluster.me()) {
        Err("cannot be reached: another node has its address".to_owned())
    } else if !Features::negotiated().has(features) {
        Err(OLD_RELEASE.to_owned())
    } else if step == Step::Check as u8 || step == Step::KeepsRules as u8 {
        Ok(())
    } else if step == Step::Accept as u8 {
        accept(node, features)
    } else {
        Err(OLD_RELEASE.to_owned())
    };
    write_text(&mut stream, &answer.err().unwrap_or_default()).await?;
    stream.flush().await
}
