//! Rescues a replica of a shard other than 0, while the node serves its other shards.

use super::ShardManager;
use super::supervisor::Claim;
use crate::member::coordinator::Coordinator;
use datadir::layout::dir_of;
use std::io;

/// Makes this node's replica a group of one. The supervisor opens it again. Blocks.
pub(crate) fn rescue(coordinator: &Coordinator, shard: u32) -> io::Result<()> {
    let (shards, dir) = (ShardManager::of(&coordinator.server), dir_of(&coordinator.data_dir, shard));
    let busy = || io::Error::other(format!("its replica of shard {shard} is being opened or closed"));
    let _claim = Claim::new(shards, shard, None).ok_or_else(busy)?;
    if let Some(replica) = shards.remove_replica(shard) {
        replica.close(false);
    }
    let rescued = datadir::offline::rescue(&dir, shard, coordinator.identity.member.0);
    rescued.and_then(|()| datadir::backup::raise_versions(&dir)).map_err(io::Error::other)?;
    tracing::warn!(shard, "rescued this replica; writes that only lost replicas had are discarded");
    Ok(())
}
