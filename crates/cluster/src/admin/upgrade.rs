//! `larder cluster upgrade`: the members accept the features of a new release, and the leader commits them.
//!
//! Deliberately not here: asking the members (`member::features`), and the table of features ([`node::features`]).
//!
//! Invariant: a feature is enabled only if every member, voting or not, has accepted it. The driver refuses the commit if a
//! node has joined meanwhile, and `join` refuses later nodes that lack the feature.

use crate::compat::first_catalog::{self, FirstCatalogError};
use crate::member::copy::{self, MembersError};
use crate::member::features::{Refusal, Step, accept, ask_others};
use base::DbId;
use net::handshake::Credentials;
use node::cluster::Cluster;
use node::manifest::Features;
use replication::{Change, MemberId};
use service::Server;
use service::catalog::CatalogError;
use service::executor::Executor;
use service::hooks::Changed;
use std::fmt;
use std::sync::Arc;
use wire::reply::Reply;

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

/// Why an upgrade has failed. `Display` is the error reply.
#[derive(Debug)]
pub(crate) enum UpgradeError {
    /// A sentence for each other member that blocks it.
    Blocked(Vec<String>),
    /// This member cannot accept the features.
    NotAccepted(MemberId, Refusal),
    FirstCatalog(FirstCatalogError),
    BlobCopies,
    Members(MembersError),
    /// The features are enabled, but a member may not enforce the catalog yet.
    Activation(CatalogError),
}

impl fmt::Display for UpgradeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UpgradeError::Blocked(blockers) => write!(f, "ERR cannot upgrade: {}", blockers.join("; ")),
            UpgradeError::NotAccepted(member, source) => write!(f, "ERR cannot upgrade: member {member} {source}"),
            UpgradeError::FirstCatalog(source) => write!(f, "ERR cannot upgrade: {source}"),
            UpgradeError::BlobCopies => {
                f.write_str("ERR cannot upgrade: the number of copies of blob files cannot be stored")
            }
            UpgradeError::Members(source) => write!(f, "ERR cannot upgrade: {source}"),
            UpgradeError::Activation(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for UpgradeError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            UpgradeError::NotAccepted(_, source) => Some(source),
            UpgradeError::FirstCatalog(source) => Some(source),
            UpgradeError::Members(source) => Some(source),
            _ => None,
        }
    }
}

/// Enables all features of this release. A follower only checks the members.
pub(crate) async fn upgrade(
    server: &Arc<Server>,
    cluster: &Cluster,
    credentials: &Credentials,
    from: Option<u64>,
) -> Result<Changed, UpgradeError> {
    let node = &server.node;
    let (members, features) = (cluster.members(), node.features.pending());
    let ask = async |step| match ask_others(cluster, &members, credentials, step, features).await {
        blockers if blockers.is_empty() => Ok(()),
        blockers => Err(UpgradeError::Blocked(blockers)),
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
            users = Some(first_catalog::initial_rows(server, cluster, from).await.map_err(UpgradeError::FirstCatalog)?);
        }
        accept(node, features).map_err(|reason| UpgradeError::NotAccepted(cluster.me(), reason))?;
        ask(Step::Accept).await?;
        if features.has(Features::BLOB_PLACEMENT) {
            // Five members survive more failures than three copies do, so only the operator lowers the number.
            let mut executor = Executor::maintenance(server, DbId(0)).ignoring_memory_limit();
            let kept = executor.query(&[b"CLUSTER", b"BLOBCOPIES", b"ALL"]).await;
            kept.map_err(|_| UpgradeError::BlobCopies)?;
        }
        if let Some(users) = &users {
            first_catalog::store_initial_rows(server, users).await.map_err(UpgradeError::FirstCatalog)?;
        }
        let enable = Change::Enable { features: features.bits(), next_id: members.next_id() };
        copy::change_members(node, enable).await.map_err(UpgradeError::Members)?;
        if users.is_some() {
            first_catalog::activate(server).await.map_err(UpgradeError::Activation)?;
        }
    }
    Ok(Changed::Done)
}
