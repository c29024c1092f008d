//! A running member finds that its data cannot be trusted, and the leader removes it so that it can rejoin.
//!
//! ```text
//! rolled back   stops voting at once ─► RETIRED ─► restart
//! damaged       RETIRED ─► transfers leadership ─► asks for its removal ─► restart
//! ```
//! A damaged member still knows what it has acknowledged, so it helps to commit its own removal. With two voters, the other
//! could not do that alone. After the restart, `enrollment` completes the replacement.
//!
//! Invariant: a member is never removed at the request of another process while it is connected to the leader.

use super::coordinator::Coordinator;
use super::copy;
use super::discovery;
use super::handshake::{self, Purpose};
use super::identity::InstanceId;
use super::retirement::MemberFiles;
use super::view::view;
use commands::engine::cluster::MemberState;
use node::OpenError;
use replication::{Change, ClusterId, MemberId};
use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::block_in_place;

/// Pause between two looks for damage, and between two requests for removal.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a damaged member tries to hand over and to be removed before it restarts.
const LEAVE_TIME_MAX: Duration = Duration::from_secs(15);
const HANDOVER_TIME_MAX: Duration = Duration::from_secs(5);

/// Marks the directory as retired. Returns false, and changes nothing, if no other member could replace its data.
fn mark(data_dir: &Path, reason: &str) -> io::Result<bool> {
    let Some(files) = MemberFiles::read(data_dir).filter(|files| !files.is_sole_voter()) else { return Ok(false) };
    tracing::error!("{reason}; this member will be replaced, and the node will rejoin under a new number");
    files.retirement(reason).write(data_dir).map(|()| true)
}

/// Marks the directory as retired, and restarts the node. The member must have stopped taking part.
pub(super) fn retire(coordinator: &Coordinator, reason: &str) {
    coordinator.begin_leaving();
    match mark(&coordinator.data_dir, reason) {
        Ok(true) => coordinator.server.restart(),
        Ok(false) => tracing::error!("{reason}; this node no longer takes part in its cluster"),
        // A restart would let it vote again.
        Err(error) => {
            tracing::error!(%error, "cannot mark the data directory; empty it before this node is started again")
        }
    }
}

/// Has this member replaced because one of its files is damaged. A sole voter only logs the damage.
pub(super) fn report_damage(coordinator: &Coordinator, damage: &str) {
    let _ = coordinator.damage.try_send(damage.to_owned()); // An earlier report has the same effect.
}

/// Watches for damage for as long as the server runs.
pub(super) async fn watch(coordinator: Arc<Coordinator>, mut reports: tokio::sync::mpsc::Receiver<String>) {
    let logged = super::repeats::RepeatFilter::default();
    loop {
        let reported = tokio::time::timeout(POLL_INTERVAL, reports.recv()).await.ok().flatten();
        let Some(damage) = reported.or_else(|| block_in_place(|| coordinator.node.take_damage())) else { continue };
        match block_in_place(|| mark(&coordinator.data_dir, &damage)) {
            Ok(true) => break,
            _ if !logged.is_new(&damage) => {}
            Ok(false) => tracing::error!("{damage}; no other member votes, so stop this node and run `larder check`"),
            Err(error) => tracing::error!(%error, "{damage}, and the data directory cannot be marked"),
        }
    }
    coordinator.begin_leaving();
    let leave = async {
        while let Err(error) = ask_for_removal(&coordinator).await {
            tracing::debug!(%error, "this damaged member is not removed yet");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(LEAVE_TIME_MAX, leave).await; // It asks again after the restart.
    coordinator.server.restart();
}

async fn ask_for_removal(coordinator: &Coordinator) -> io::Result<()> {
    let Some(cluster) = &coordinator.node.cluster else { return Ok(()) };
    let _ = cluster.hand_over(None, HANDOVER_TIME_MAX).await; // The next line sees whether it has worked.
    let (me, members) = (cluster.me(), cluster.members());
    let leader = cluster.leader().filter(|leader| *leader != me).and_then(|leader| members.get(leader));
    let leader = leader.ok_or_else(|| io::Error::other("no other member leads"))?;
    let stream = handshake::dial_member(leader, &coordinator.credentials, Purpose::Discovery).await?;
    discovery::remove(stream, &coordinator.credentials, members.cluster, me).await
}

/// Removes a member because the process `requester` replaces it. Returns when that is committed. The error is the reason.
pub(super) async fn remove(
    coordinator: &Coordinator,
    cluster_id: ClusterId,
    member: MemberId,
    requester: InstanceId,
) -> Result<(), String> {
    let view = view(&coordinator.node, &coordinator.server.settings).filter(|view| view.id == cluster_id.0);
    let view = view.ok_or("the peer belongs to another cluster")?;
    let serves = coordinator.node.cluster.as_ref().is_some_and(node::cluster::Cluster::serves);
    if !serves {
        return Err("the peer is no longer the leader".to_owned());
    }
    let Some(state) = view.member(member.0).map(|known| known.state) else { return Ok(()) };
    let is_running = match coordinator.identity.book.connected(member) {
        Some(instance) => instance != requester,
        // Until the upgrade, connections do not name their member.
        None => {
            member.0 == view.me || coordinator.credentials.enabled_identity().is_none() && state == MemberState::Alive
        }
    };
    if is_running {
        return Err("it is still running".to_owned());
    }
    copy::change(coordinator, Change::Remove(member)).await?;
    tracing::warn!(
        member = member.0,
        "removed a member whose data was lost or damaged; its node rejoins under a new number"
    );
    Ok(())
}

/// Whether an error, or one of its causes, is a wrong checksum or a missing file. Other members do not share such a fault.
pub(super) fn is_damage(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| (*error).source()).any(|error| {
        let is_in_journal = |error: &journal::Error| matches!(error, journal::Error::Corrupt { damage, .. } if *damage != journal::Damage::Unknown);
        error.downcast_ref().is_some_and(is_in_journal) || matches!(error.downcast_ref(), Some(OpenError::Corrupt { .. }))
    })
}

/// Call this before the process stops for a fatal error of the journal. If the error is damage that other members can make up
/// for, this restarts the process and does not return.
pub(crate) fn restart_if_replaceable(data_dir: &Path, error: &journal::Error) {
    if is_damage(error) && mark(data_dir, &error.to_string()).unwrap_or(false) {
        crate::program::restart();
    }
}
