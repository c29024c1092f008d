//! Rescues a replica of a shard other than 0, while the node serves its other shards.

use super::ShardManager;
use super::supervisor::Claim;
use crate::member::coordinator::Coordinator;
use datadir::layout::dir_of;
use std::io;
use std::time::{Duration, Instant};

/// How long a rescue waits for a replica that is being opened or closed, as all are just after a start.
const CLAIM_TIME_MAX: Duration = Duration::from_secs(20);
const CLAIM_INTERVAL: Duration = Duration::from_millis(20);

/// Makes this node's replica a group of one. The supervisor opens it again. Blocks.
pub(crate) fn rescue(coordinator: &Coordinator, shard: u32) -> io::Result<()> {
    let (shards, dir) = (ShardManager::of(&coordinator.server), dir_of(&coordinator.data_dir, shard));
    let deadline = Instant::now() + CLAIM_TIME_MAX;
    let _claim = loop {
        match Claim::new(shards, shard, None) {
            Some(claim) => break claim,
            None if Instant::now() < deadline => std::thread::sleep(CLAIM_INTERVAL),
            None => return Err(io::Error::other(format!("its replica of shard {shard} is being opened or closed"))),
        }
    };
    if let Some(replica) = shards.remove_replica(shard) {
        replica.close(false);
    }
    let rescued = datadir::offline::rescue(&dir, shard, coordinator.identity.member.0);
    rescued.and_then(|()| datadir::backup::raise_versions(&dir)).map_err(io::Error::other)?;
    tracing::warn!(shard, "rescued this replica; writes that only lost replicas had are discarded");
    Ok(())
}
