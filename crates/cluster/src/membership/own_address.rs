//! Finds this member's current address, and has the leader record it.
//!
//! ```text
//! member ─► member:u64 address         leader ─► 0: it is committed   2: refused
//! ```
//! The host is, in this order: `cluster-host`; the entry of `cluster-peers` that reaches this process; the address in `bind`;
//! the recorded host, unless it is an IP address that no longer reaches this process; the host that other members connect to.

use super::discovery::{self, Answers, Status};
use super::startup::announced_ports;
use crate::member::coordinator::Coordinator;
use crate::member::copy::{self, ACCEPTED, MembersError, REFUSED, read_text, write_text};
use config::SettingId;
use net::address::{Address, Endpoint};
use net::handshake::{self, Purpose};
use net::identity::Identity;
use net::repeats::RepeatFilter;
use net::stream::Stream;
use node::cluster::Cluster;
use replication::{Change, Member, MemberId};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Pause between two comparisons with the recorded address.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between two attempts to find this node's host.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two checks of a host that was found.
const RECHECK_INTERVAL: Duration = Duration::from_secs(20);
/// A member keeps its name for this long after that has stopped reaching it.
const DNS_LAG_MAX: Duration = Duration::from_mins(5);
/// Longest wait for the leader.
const ANNOUNCE_TIME_MAX: Duration = Duration::from_secs(20);

/// Runs until the server stops.
pub(crate) async fn maintain(coordinator: Arc<Coordinator>) {
    let Some(cluster) = &coordinator.node.cluster else { return };
    let search = async {
        let is_configured = !coordinator.server.settings.text(SettingId::of("cluster-host")).is_empty();
        let (anonymous, logged) = (coordinator.credentials.with_identity(None), RepeatFilter::default());
        let mut confirmed = Instant::now();
        loop {
            let mut is_settled = false;
            if coordinator.credentials.enabled_identity().is_some() {
                let answers = discovery::survey(coordinator.seeds.peers.clone(), &anonymous).await;
                report_other_clusters(&coordinator.identity, &answers, &logged);
                is_settled = is_configured
                    || adopt_entry(&coordinator, &answers, &mut confirmed)
                    // An entry that does not answer may be this node's, with an outdated DNS record.
                    || adopt_dialed_host(&coordinator, cluster).await && answers.values().all(Result::is_ok);
            }
            tokio::time::sleep(if is_settled { RECHECK_INTERVAL } else { SEARCH_INTERVAL }).await;
        }
    };
    let announce = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            // A container may learn its mapped port only after it has started.
            refresh_ports(&coordinator);
            if let Ok(Err(error)) = tokio::time::timeout(ANNOUNCE_TIME_MAX, announce(&coordinator, cluster)).await {
                tracing::debug!(%error, "cannot announce this node's address to the cluster");
            }
        }
    };
    tokio::join!(search, announce);
}

fn refresh_ports(coordinator: &Coordinator) {
    let ports = announced_ports(&coordinator.server.settings);
    let mut own = coordinator.identity.address.lock();
    (own.resp, own.tls) = ports;
}

/// Logs the entries of `cluster-peers` that are members of another cluster, as after a restore on more than one node.
fn report_other_clusters(identity: &Identity, answers: &Answers, logged: &RepeatFilter) {
    for (entry, answer) in answers {
        let info = answer.as_ref().ok().and_then(Status::member);
        if let Some(other) = info.map(|info| info.members.cluster).filter(|other| *other != identity.cluster)
            && logged.is_new(&entry.to_string())
        {
            tracing::error!(
                "{entry} is in `cluster-peers`, but serves another cluster with separate data; do not empty \
                 either node, which may have the only copies of shards and blob files. After a rescue, `larder cluster rescue \
                 --dry-run` shows how they can be joined. Otherwise start the nodes of the unwanted cluster with `keep-blobs` \
                 and the ID of the other: this node has {}, and that one {}",
                base::hex::encode(&identity.cluster.0),
                base::hex::encode(&other.0)
            );
        }
    }
}

/// Takes the host from the entry of `cluster-peers` that reaches this process. Returns whether this node has such a host now.
/// `confirmed` is when that was last so.
fn adopt_entry(coordinator: &Coordinator, answers: &Answers, confirmed: &mut Instant) -> bool {
    let mut own = coordinator.identity.address.lock();
    let reaching: Vec<_> = answers
        .iter()
        .filter(|(entry, answer)| entry.port == own.port && discovery::is_own(answer, &coordinator.credentials))
        .map(|(entry, _)| entry)
        .collect();
    if !reaching.contains(&&own.endpoint()) {
        // While DNS lags, another member's name can reach this node. If it took that name, it would be taken for that member.
        let keeps_name =
            own.endpoint().is_named() && answers.contains_key(&own.endpoint()) && confirmed.elapsed() < DNS_LAG_MAX;
        let Some(entry) = reaching.first().filter(|_| !keeps_name) else { return false };
        own.host.clone_from(&entry.host);
    }
    *confirmed = Instant::now();
    true
}

/// Takes the host that other members connect to, if this node has none and its recorded IP address is outdated. Returns false
/// if no member has connected yet.
async fn adopt_dialed_host(coordinator: &Coordinator, cluster: &Cluster) -> bool {
    let (identity, anonymous) = (&coordinator.identity, coordinator.credentials.with_identity(None));
    let own = identity.address.lock().endpoint();
    if !own.host.is_empty() {
        return true;
    }
    let recorded = cluster.members().get(cluster.me()).and_then(Endpoint::of);
    let (Some(recorded), Some(dialed)) = (recorded, identity.book.dialed_as()) else { return false };
    if recorded.host != dialed && !recorded.is_named() {
        let answer = discovery::status(&Endpoint { port: own.port, ..recorded }, &anonymous).await;
        if !discovery::is_own(&answer, &anonymous) {
            identity.address.lock().host = dialed;
        }
    }
    true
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
pub(crate) async fn serve(coordinator: &Coordinator, mut stream: Stream) -> io::Result<()> {
    let Some(cluster) = &coordinator.node.cluster else { return Ok(()) };
    let (id, address) = (MemberId(stream.read_u64().await?), read_text(&mut stream).await?);
    let is_recorded = cluster.serves() && record(coordinator, cluster, id, address).await.is_ok();
    stream.write_u8(if is_recorded { ACCEPTED } else { REFUSED }).await
}

async fn record(
    coordinator: &Coordinator,
    cluster: &Cluster,
    id: MemberId,
    address: String,
) -> Result<(), MembersError> {
    let member = cluster.members().get(id).cloned().ok_or(MembersError::NoSuchMember)?;
    if member.address != address {
        copy::change(coordinator, Change::Set(Member { address: address.clone(), ..member })).await?;
        tracing::info!(member = id.0, address, "a member has a new address");
    }
    Ok(())
}
