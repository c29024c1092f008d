//! Waits until the other members have the blob files and the keys of a member that is about to be removed.

use crate::blobs::Placer;
use crate::blobs::drain::WAIT_TIME_MAX;
use crate::blobs::progress::Phase;
use crate::replicas;
use placement::{NodeId, NodeState};
use service::Server;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns when the cluster no longer needs this member. Returns false if this node has stopped leading.
///
/// # Errors
/// An error reply. After `TRYAGAIN`, the request must be repeated within a minute for the files to keep moving.
pub(crate) async fn drain(server: &Server, member: NodeId) -> Result<bool, String> {
    let (placer, begun, epoch) = (Placer::of(server), Instant::now(), server.node.leader_epoch());
    placer.mark_leaving(member);
    while server.node.leader_epoch() == epoch {
        let (topology, progress) = (placer.placed(), placer.progress.lock().clone());
        let topology = topology.filter(|topology| topology.generation == progress.generation);
        let state = topology.and_then(|topology| topology.layout.states.get(&member).copied());
        let awaits_successor =
            placer.coordinator().is_ok_and(|coordinator| replicas::awaits_successor(&coordinator, member));
        match state {
            Some(NodeState::Leaving) if progress.phase == Phase::Done && !awaits_successor => return Ok(true),
            Some(NodeState::Down) if progress.phase == Phase::Done && progress.unavailable_count == 0 => {
                return Ok(true);
            }
            Some(NodeState::Down) if progress.phase == Phase::Done => {
                placer.leaving.lock().remove(&member);
                return Err(format!(
                    "ERR {} blob files are on no member that answers, and member {member} may have them. If it is lost \
                     permanently, `larder cluster remove {member} --lose-blobs` (CLUSTER FORGET {member} LOSEBLOBS) gives them up",
                    progress.unavailable_count
                ));
            }
            _ if begun.elapsed() < WAIT_TIME_MAX => tokio::time::sleep(POLL_INTERVAL).await,
            Some(NodeState::Leaving) if progress.phase == Phase::Done => {
                return Err(format!("TRYAGAIN the keys are being copied to the successor of member {member}"));
            }
            _ => {
                let reason = match progress.error {
                    Some(error) => error,
                    None if !matches!(state, Some(NodeState::Leaving | NodeState::Down))
                        || progress.phase == Phase::Scanning =>
                    {
                        "the files are being counted".to_owned()
                    }
                    None if 0 < progress.misplaced_count => format!("{} files are left", progress.misplaced_count),
                    None => format!(
                        "{} files belong to unfinished uploads, or the other members have no room for them",
                        progress.undrained_count
                    ),
                };
                return Err(format!(
                    "TRYAGAIN the blob files of member {member} are being copied to other members: {reason}"
                ));
            }
        }
    }
    Ok(false)
}
