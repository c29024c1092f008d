//! Stops a node that must not serve: a clone of a running member, or an accidental second cluster.
//!
//! The reason is written to the text file `FENCED`. The node then exits with status 2 at every start, so that a supervisor
//! cannot bring it back. Only an operator can decide what happens to its data.
//!
//! A second cluster arises if a first node is wiped, and started with `cluster-port` while the other members are away. The file
//! `FOUNDED` has the ID of a cluster that was formed from an empty directory. A rescue or a restore changes the ID.

use crate::member::coordinator::Coordinator;
use config::exit::Exit;
use datadir::exclusion::FENCE_FILE;
use env::RealDisk;
use net::identity::Peer;
use replication::{ClusterId, MemberId};
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

const FOUNDED_FILE: &str = "FOUNDED";

/// Records that `cluster` was formed from this directory while it was empty.
pub(crate) fn mark_founded(data_dir: &Path, cluster: ClusterId) -> io::Result<()> {
    env::write_whole(&RealDisk::open(data_dir)?, FOUNDED_FILE, base::hex::encode(&cluster.0).as_bytes())
}

/// Whether [`mark_founded`] was called for `cluster`.
pub(crate) fn is_founded(data_dir: &Path, cluster: ClusterId) -> bool {
    fs::read_to_string(data_dir.join(FOUNDED_FILE)).is_ok_and(|text| text == base::hex::encode(&cluster.0))
}

/// What to tell the operator of a node that is contacted as a member of an existing cluster, at `contact`.
pub(crate) fn second_cluster_advice(contact: &str) -> String {
    format!(
        "an older cluster has a member at this node's address, so this node does not serve a second cluster. To rejoin, \
         start it with an empty data directory and `--join {contact}`"
    )
}

/// Call this for each frame connection. Fences this node if it is an accidental second cluster.
pub(crate) fn check_contact(coordinator: &Arc<Coordinator>, peer: Option<&Peer>, source_host: &str) {
    let identity = &coordinator.identity;
    // A new cluster starts upgraded, so a peer without an identity belongs to an older one.
    let is_older = peer.is_none_or(|peer| peer.cluster != identity.cluster && identity.age_ms() < peer.age_ms);
    let has_been_alone = || coordinator.node.cluster.as_ref().is_some_and(|own| own.members().next_id() == MemberId(2));
    if coordinator.is_founded && is_older && has_been_alone() {
        let contact = peer.map_or_else(|| source_host.to_owned(), |peer| peer.endpoints(source_host)[0].to_string());
        let reason = format!(
            "{}. To keep the new cluster instead, stop the older one and delete the file {FENCE_FILE}",
            second_cluster_advice(&contact)
        );
        let (coordinator, runtime) = (Arc::clone(coordinator), coordinator.runtime.clone());
        runtime.spawn_blocking(move || fence(&coordinator, &reason));
    }
}

/// Fences this node because the process at `original` has run as the same member for longer.
pub(crate) fn fence_clone(coordinator: &Coordinator, original: &str) {
    let member = coordinator.identity.member;
    let reason = format!(
        "this data directory is a clone of member {member}, which runs at {original}. To add a node, start it with an \
         empty data directory"
    );
    fence(coordinator, &reason);
}

fn fence(coordinator: &Coordinator, reason: &str) {
    if !coordinator.begin_leaving() {
        return;
    }
    config::exit::stop_replying();
    let write = |disk: RealDisk| env::write_whole(&disk, FENCE_FILE, format!("{reason}\n").as_bytes());
    if let Err(error) = RealDisk::open(&coordinator.data_dir).and_then(write) {
        tracing::error!(%error, "cannot mark the data directory");
    }
    tracing::error!("{reason}");
    config::stderr::flush();
    // At once: a clean shutdown would go on acknowledging writes. Those acknowledged so far are on disk.
    std::process::exit(i32::from(Exit::Usage.status()));
}
