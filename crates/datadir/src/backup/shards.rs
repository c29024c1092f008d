//! The shards other than 0 in a backup.
//!
//! ```text
//! BACKUP/shards/0001/ …     the files of each shard's leader; the backup's file list covers them
//! BACKUP/shards/POSITIONS   where the log of each ends
//! ```
//!
//! Deliberately not here: how they are pinned at one moment (`cluster::shards::cut`), and their archives (`log/shards.rs`).
//!
//! Invariant: a backup is written or restored only if its shards have every slot of every database.

use super::destination::Destination;
use super::error::Error;
use super::log::shards::POSITIONS_PATH;
use super::restore::{Expected, Restored};
use super::{LOCK_PATH, read_manifest, remove_if_exists, verify, write_manifest_of_new_node};
use crate::data_dir;
use crate::layout::{dir_of, replica_dirs};
use crate::offline;
use std::path::Path;

/// The keys that the shards in `dir` lack, in words.
pub fn lacked(dir: &Path) -> Result<Option<String>, Error> {
    let gaps = offline::gaps(dir)?;
    Ok((!gaps.is_empty()).then(|| offline::describe_gaps(&gaps)))
}

/// Verifies the restored replicas, and makes each the only member of a new group on the restored node.
pub(super) fn finish(
    destination: &mut Destination,
    source: &Path,
    expected: Expected,
    restored: &mut Restored,
) -> Result<(), Error> {
    remove_if_exists(&destination.dir.join(POSITIONS_PATH))?;
    for (shard, dir) in replica_dirs(&destination.dir) {
        let relative = dir_of(Path::new(""), shard);
        destination.add_file(relative.join(LOCK_PATH))?;
        let content = verify::read_content(&data_dir::existing(&dir)?, expected.may_be_torn)?;
        let retired = (!offline::is_usable(&dir)).then(|| "the replica was retired".to_owned());
        if let Some(problem) = content.problems.first().or(retired.as_ref()) {
            return Err(Error::damaged(&source.join(relative), problem));
        }
        let node =
            offline::node_in(&destination.dir).ok_or_else(|| Error::missing(&source.join(replication::VOTE_PATH)))?;
        write_manifest_of_new_node(read_manifest(&dir)?, &dir)?;
        offline::rescue(&dir, shard, node)?;
        restored.gaps.extend(content.torn.map(|torn| format!("{}: {torn}", source.join(relative).display())));
        restored.shard_count += 1;
    }
    Ok(())
}
