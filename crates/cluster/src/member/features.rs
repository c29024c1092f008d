//! Asks the other members which features they support, and answers their questions.
//!
//! ```text
//! a node asks     ─► step:u8 cluster:16 member:u64 features:u16     the member that it expects, and a feature word
//! another answers ─► a text: empty for yes, else the reason
//! ```
//! Numbers are big-endian. Step 1 only asks, so an upgrade that is blocked changes nothing. In step 2 the member syncs the
//! features to its manifest before it answers. Release 2f690ea closes the connection during the handshake.
//!
//! Deliberately not here: the order of an upgrade (`admin::upgrade`).

use super::copy::{read_text, write_text};
use net::address::{Address, joined};
use net::handshake::{self, Credentials, Purpose};
use net::stream::Stream;
use net::tasks::Results;
use node::Node;
use node::cluster::Cluster;
use node::manifest::Features;
use replication::{ClusterId, Member, MemberId, Members};
use service::Server;
use std::fmt;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;

/// Longest wait for a member's answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(4);
const OLD_RELEASE: &str = "runs an old release";

/// The numbers are sent between nodes: never reuse one. 3 is retired.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(crate) enum Step {
    /// Do you support these features?
    Check = 1,
    /// Accept them.
    Accept = 2,
}

/// Why a member does not accept features. `Display` completes a sentence that begins with "member 2".
#[derive(Debug)]
pub(crate) enum Refusal {
    /// The request was meant for another member or cluster.
    OtherNode,
    /// It does not know a feature or the step.
    OldRelease,
    Manifest(io::Error),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::OtherNode => f.write_str("cannot be reached: another node has its address"),
            Refusal::OldRelease => f.write_str(OLD_RELEASE),
            Refusal::Manifest(source) => write!(f, "cannot write its manifest: {source}"),
        }
    }
}

impl std::error::Error for Refusal {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Refusal::Manifest(source) => Some(source),
            _ => None,
        }
    }
}

#[derive(Clone, Copy)]
struct Request {
    step: Step,
    cluster: ClusterId,
    member: MemberId,
    features: Features,
}

/// A sentence for each member that may be unable to read an ACL rule of the release with `feature`.
pub(crate) async fn unable_to_read(server: &Server, feature: Features) -> Vec<String> {
    let (Some(cluster), Some(credentials)) = (&server.node.cluster, server.cluster_credentials()) else {
        return Vec::new();
    };
    let mut blockers = ask_others(cluster, &cluster.members(), credentials, Step::Check, feature).await;
    if feature == Features::FAILOVER {
        // Nothing suggests that a silent member is old, and users must stay changeable while one is down.
        blockers.retain(|blocker| blocker.ends_with(OLD_RELEASE));
    }
    blockers
}

/// Syncs these features to the node's manifest.
pub(crate) fn accept(node: &Node, features: Features) -> Result<(), Refusal> {
    let accepted = tokio::task::block_in_place(|| node.accept_features(features));
    accepted.map_err(Refusal::Manifest)
}

/// Asks all other members at once. Returns a sentence for each that does not say yes.
pub(crate) async fn ask_others(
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
        Err(Refusal::OtherNode)
    } else if !Features::NEGOTIATED.has(features) {
        Err(Refusal::OldRelease)
    } else if step == Step::Check as u8 {
        Ok(())
    } else if step == Step::Accept as u8 {
        accept(node, features)
    } else {
        Err(Refusal::OldRelease)
    };
    write_text(&mut stream, &answer.err().map_or_default(|refusal| refusal.to_string())).await?;
    stream.flush().await
}
