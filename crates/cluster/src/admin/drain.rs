//! Waits until the other members have the blob files and the keys of a member that is about to be removed.

use crate::blobs::Placer;
use crate::blobs::drain::WAIT_TIME_MAX;
use crate::blobs::progress::Phase;
use crate::replicas;
use placement::{NodeId, NodeState};
use service::Server;
use std::fmt;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why the cluster still needs a member. `Display` is the error reply.
#[derive(Debug)]
pub(crate) enum DrainError {
    /// The member is down, and may have the last copies of files.
    Unavailable {
        member: NodeId,
        file_count: u64,
    },
    CopyingKeys(NodeId),
    CopyingFiles(NodeId, Backlog),
}

impl fmt::Display for DrainError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DrainError::Unavailable { member, file_count } => write!(
                f,
                "ERR {file_count} blob files are on no member that answers, and member {member} may have them. If it is lost \
                 permanently, `larder cluster remove {member} --lose-blobs` (CLUSTER FORGET {member} LOSEBLOBS) gives them up"
            ),
            DrainError::CopyingKeys(member) => {
                write!(f, "TRYAGAIN the keys are being copied to the successor of member {member}")
            }
            DrainError::CopyingFiles(member, backlog) => {
                write!(f, "TRYAGAIN the blob files of member {member} are being copied to other members: {backlog}")
            }
        }
    }
}

impl std::error::Error for DrainError {}

/// What remains to be done for the blob files of a leaving member.
#[derive(Debug)]
pub(crate) enum Backlog {
    /// The last error that the members have reported.
    Failed(String),
    Counting,
    Misplaced(u64),
    Undrained(u64),
}

impl fmt::Display for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Backlog::Failed(error) => error.fmt(f),
            Backlog::Counting => f.write_str("the files are being counted"),
            Backlog::Misplaced(count) => write!(f, "{count} files are left"),
            Backlog::Undrained(count) => {
                write!(f, "{count} files belong to unfinished uploads, or the other members have no room for them")
            }
        }
    }
}

/// Returns when the cluster no longer needs this member. Returns false if this node has stopped leading.
///
/// # Errors
/// After `TRYAGAIN`, the request must be repeated within a minute for the files to keep moving.
pub(crate) async fn drain(server: &Server, member: NodeId) -> Result<bool, DrainError> {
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
                return Err(DrainError::Unavailable { member, file_count: progress.unavailable_count });
            }
            _ if begun.elapsed() < WAIT_TIME_MAX => tokio::time::sleep(POLL_INTERVAL).await,
            Some(NodeState::Leaving) if progress.phase == Phase::Done => {
                return Err(DrainError::CopyingKeys(member));
            }
            _ => {
                let backlog = match progress.error {
                    Some(error) => Backlog::Failed(error),
                    None if !matches!(state, Some(NodeState::Leaving | NodeState::Down))
                        || progress.phase == Phase::Scanning =>
                    {
                        Backlog::Counting
                    }
                    None if 0 < progress.misplaced_count => Backlog::Misplaced(progress.misplaced_count),
                    None => Backlog::Undrained(progress.undrained_count),
                };
                return Err(DrainError::CopyingFiles(member, backlog));
            }
        }
    }
    Ok(false)
}
