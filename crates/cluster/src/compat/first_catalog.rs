//! Creates the catalog during the upgrade of a cluster whose members each have their own users and settings.
//!
//! Deliberately not here: the messages (`member::catalog`), and the order of an upgrade (`admin::upgrade`).

use crate::member::catalog::{DESCRIBE, ask_for_rows, spread};
use engine::acl::catalog::{Changes, Rows, SETTING, USER, VERSION, difference};
use node::cluster::Cluster;
use replication::MemberId;
use service::Server;
use service::catalog::CatalogError;
use service::catalog::settings::{self, SHARD_COPIES};
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::Arc;

/// Most differences that a refused upgrade lists.
const LISTED_MAX: usize = 10;

/// Why an upgrade cannot create the catalog.
#[derive(Debug)]
pub(crate) enum FirstCatalogError {
    Unreachable(MemberId, io::Error),
    /// `--from` names no member.
    NoSuchMember(MemberId),
    /// A sentence for each user or setting in which the members differ.
    Differences(Vec<String>),
    NotLeader,
    NotStored(CatalogError),
}

impl fmt::Display for FirstCatalogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FirstCatalogError::Unreachable(member, source) => write!(f, "member {member} cannot be reached: {source}"),
            FirstCatalogError::NoSuchMember(member) => write!(f, "there is no member {member}"),
            FirstCatalogError::Differences(differences) => write!(
                f,
                "{}. Make the users and cluster settings equal, or keep those of one member with `larder cluster upgrade --from \
                 MEMBER`",
                differences.join("; ")
            ),
            FirstCatalogError::NotLeader => f.write_str("another member leads now; try again"),
            FirstCatalogError::NotStored(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for FirstCatalogError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            FirstCatalogError::Unreachable(_, source) => Some(source),
            _ => None,
        }
    }
}

/// The users and settings with which the catalog of an upgraded cluster begins: those of the member `from`, or else those
/// that all members have.
pub(crate) async fn initial_rows(
    server: &Server,
    cluster: &Cluster,
    from: Option<u64>,
) -> Result<Rows, FirstCatalogError> {
    let (me, members) = (cluster.me(), cluster.members());
    let mut described = BTreeMap::from([(me, server.own_rows())]);
    for id in members.list().iter().map(|member| member.id).filter(|id| *id != me) {
        let rows = ask_for_rows(server, id, &[DESCRIBE]).await;
        described.insert(id, rows.map_err(|error| FirstCatalogError::Unreachable(id, error))?);
    }
    // An even number tolerates no more failures than one less. It usually means that a dead voter was removed for the
    // upgrade, so its place is kept for the next node.
    let voter_count = members.replicas().count() | 1;
    // A setting that any member has set gets a row. Otherwise that member would set it at its next start.
    for id in settings::all() {
        let row = settings::row_name(id);
        let default = match id {
            SHARD_COPIES => voter_count.clamp(3, 7).to_string(),
            _ if described.values().any(|rows| rows.contains_key(&row)) => id.row().default.to_owned(),
            _ => continue,
        };
        for rows in described.values_mut() {
            rows.entry(row.clone()).or_insert_with(|| default.clone().into_bytes());
        }
    }
    let source = from.map_or(me, MemberId);
    let chosen = described.remove(&source).ok_or(FirstCatalogError::NoSuchMember(source))?;
    let mut differences: Vec<_> =
        described.iter().flat_map(|(id, rows)| describe_differences((source, &chosen), (*id, rows))).collect();
    if from.is_some() || differences.is_empty() {
        return Ok(chosen);
    }
    if LISTED_MAX < differences.len() {
        let more = differences.split_off(LISTED_MAX).len();
        differences.push(format!("{more} more differences"));
    }
    Err(FirstCatalogError::Differences(differences))
}

/// A sentence for each user or setting in which two members differ.
fn describe_differences((me, own): (MemberId, &Rows), (id, other): (MemberId, &Rows)) -> Vec<String> {
    let describe = |(row, value): (Vec<u8>, Option<Vec<u8>>)| {
        if let Some(name) = row.strip_prefix(SETTING).map(<[u8]>::escape_ascii) {
            let [here, there] = [own.get(&row)?, &value?].map(|value| value.escape_ascii().to_string());
            return Some(format!("setting '{name}' is '{here}' on member {me} but '{there}' on member {id}"));
        }
        let name = row.strip_prefix(USER)?.escape_ascii();
        Some(match (value, own.contains_key(&row)) {
            (None, _) => format!("user '{name}' is on member {me} but not on member {id}"),
            (_, false) => format!("user '{name}' is on member {id} but not on member {me}"),
            (_, true) => format!("user '{name}' differs between members {me} and {id}"),
        })
    };
    difference(own, other).into_iter().filter_map(describe).collect()
}

/// Stores the first catalog. It takes effect when the feature is enabled.
pub(crate) async fn store_initial_rows(server: &Server, rows: &Rows) -> Result<(), FirstCatalogError> {
    let replace = |present: &Rows| {
        let mut changes = difference(present, rows);
        changes.remove(VERSION);
        Ok(changes)
    };
    match server.commit_rows(replace).await {
        Ok(_) => Ok(()),
        Err(CatalogError::NotLeader) => Err(FirstCatalogError::NotLeader),
        Err(error) => Err(FirstCatalogError::NotStored(error)),
    }
}

/// Enforces the first catalog on all members.
pub(crate) async fn activate(server: &Arc<Server>) -> Result<(), CatalogError> {
    match server.commit_rows(|_| Ok(Changes::new())).await {
        Ok((rows, _)) => spread(server, &rows).await,
        // The next leader does it.
        Err(_) => Ok(()),
    }
}
