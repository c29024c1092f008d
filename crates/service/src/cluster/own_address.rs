//! Finds this member's current address, and has the leader record it.
//!
//! ```text
//! member ─► member:u64 address         leader ─► 0: it is committed   2: refused
//! ```
//! The host is, in this order: `cluster-host`; the entry of `cluster-peers` that reaches this process; the address in `bind`;
//! the recorded host, unless it is an IP address that no longer reaches this process; the host that other members connect to.

use super::address::{Address, Endpoint};
use super::coordinator::Coordinator;
use super::copy::{self, ACCEPTED, REFUSED, read_text, write_text};
use super::discovery;
use super::handshake::{self, Purpose};
use crate::socket::Stream;
use config::SettingId;
use node::cluster::Cluster;
use replication::{Change, Member, MemberId};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Pause between two comparisons with the recorded address.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between two attempts to find this node's host.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for the leader.
const ANNOUNCE_TIME_MAX: Duration = Duration::from_secs(20);

/// Runs until the server stops.
pub(super) async fn maintain(coordinator: Arc<Coordinator>) {
    let Some(cluster) = &coordinator.node.cluster else { return };
    let search = async {
        let is_configured = !coordinator.server.settings.text(SettingId::of("cluster-host")).is_empty();
        while !is_configured && !find_host(&coordinator, cluster).await {
            tokio::time::sleep(SEARCH_INTERVAL).await;
        }
    };
    let announce = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Ok(Err(error)) = tokio::time::timeout(ANNOUNCE_TIME_MAX, announce(&coordinator, cluster)).await {
                tracing::debug!(%error, "cannot announce this node's address to the cluster");
            }
        }
    };
    tokio::join!(search, announce);
}

/// Updates the host in this node's identity. Returns whether the result is final.
async fn find_host(coordinator: &Coordinator, cluster: &Cluster) -> bool {
    let (identity, anonymous) = (&coordinator.identity, coordinator.credentials.with_identity(None));
    if coordinator.credentials.enabled_identity().is_none() {
        return false;
    }
    let own = identity.address.lock().endpoint();
    let entries = coordinator.seeds.peers.iter().filter(|entry| entry.port == own.port).cloned();
    let answers = discovery::survey(entries, &anonymous).await;
    if let Some((entry, _)) = answers.iter().find(|(_, answer)| discovery::is_own(answer, &anonymous)) {
        identity.address.lock().host.clone_from(&entry.host);
        return true;
    }
    // An entry that does not answer may be this node's, with an outdated DNS record.
    let is_unlisted = answers.values().all(Result::is_ok);
    if !own.host.is_empty() {
        return is_unlisted;
    }
    let recorded = cluster.members().get(cluster.me()).and_then(Endpoint::of);
    let (Some(recorded), Some(dialed)) = (recorded, identity.book.dialed_as()) else { return false };
    if recorded.host != dialed && !recorded.is_named() {
        let answer = discovery::status(&Endpoint { port: own.port, ..recorded }, &anonymous).await;
        if !discovery::is_own(&answer, &anonymous) {
            identity.address.lock().host = dialed;
        }
    }
    is_unlisted
}

/// Sends this node's address to the leader if it differs from the recorded one.
async fn announce(coordinator: &Coordinator, cluster: &Cluster) -> io::Result<()> {
    let members = cluster.members();
    let Some(me) = members.get(cluster.me()) else { return Ok(()) };
    let (recorded, mut own) = (me.address.parse::<Address>().ok(), coordinator.identity.address.lock().clone());
    if let Some(recorded) = recorded.as_ref().filter(|_| own.host.is_empty()) {
        own.host.clone_from(&recorded.host);
    }
    if recorded.as_ref() == Some(&own) {
        return Ok(());
    }
    if cluster.serves() {
        return record(coordinator, cluster, me.id, own.to_string()).await.map_err(io::Error::other);
    }
    let Some(leader) = cluster.leader().and_then(|leader| members.get(leader)) else { return Ok(()) };
    let mut stream = handshake::dial_member(leader, &coordinator.credentials, Purpose::Address).await?;
    stream.write_u64(me.id.0).await?;
    write_text(&mut stream, &own.to_string()).await?;
    match stream.read_u8().await? {
        ACCEPTED => Ok(()),
        _ => Err(io::Error::other(format!("member {} is no longer the leader", leader.id))),
    }
}

/// Records the address that a member reports.
pub(super) async fn serve(coordinator: &Coordinator, mut stream: Stream) -> io::Result<()> {
    let Some(cluster) = &coordinator.node.cluster else { return Ok(()) };
    let (id, address) = (MemberId(stream.read_u64().await?), read_text(&mut stream).await?);
    let is_recorded = cluster.serves() && record(coordinator, cluster, id, address).await.is_ok();
    stream.write_u8(if is_recorded { ACCEPTED } else { REFUSED }).await
}

async fn record(coordinator: &Coordinator, cluster: &Cluster, id: MemberId, address: String) -> Result<(), String> {
    let member = cluster.members().get(id).cloned().ok_or("there is no such member")?;
    if member.address != address {
        copy::change(coordinator, Change::Set(Member { address: address.clone(), ..member })).await?;
        tracing::info!(member = id.0, address, "a member has a new address");
    }
    Ok(())
}
