//! The shards other than 0 in a backup.
//!
//! ```text
//! BACKUP/shards/0001/ …     the files of each shard's leader; the backup's file list covers them
//! BACKUP/shards/POSITIONS   where the log of each ends
//! ```
//!
//! Deliberately not here: how they are pinned at one moment (`cluster/shards/cut.rs`), and their archives (`log/shards.rs`).
//!
//! Invariant: a backup is written or restored only if its shards have every slot of every database.

use super::destination::Destination;
use super::error::{At, Error};
use super::log::shards::POSITIONS_PATH;
use super::restore::{Expected, Restored};
use super::{LOCK_PATH, read_manifest, remove_if_exists, verify, write_manifest_of_new_node};
use crate::cluster::shards::{PinnedShard, dir_of, offline, replica_dirs};
use crate::data_dir;
use node::cluster::files::COPIED_DIRS;
use std::fs;
use std::path::{Path, PathBuf};

/// Copies the files of a shard into the backup or the copy in `dir`. Returns their paths, relative to `dir`.
pub(super) fn download(pinned: &PinnedShard, dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let (relative, mut paths) =
        (if pinned.shard() == 0 { PathBuf::new() } else { dir_of(Path::new(""), pinned.shard()) }, Vec::new());
    let dirs = COPIED_DIRS.map(|name| dir.join(&relative).join(name));
    dirs.iter().try_for_each(|dir| fs::create_dir_all(dir).at(dir))?;
    for (index, (name, _)) in pinned.files.iter().enumerate() {
        let to = dir.join(&relative).join(name);
        let mut file = fs::File::create_new(&to).at(&to)?;
        pinned.copy(index, &mut file).and_then(|()| file.sync_all()).at(&to)?;
        paths.push(relative.join(name));
    }
    let parents = dirs[0].ancestors().skip(1).take(2).filter(|parent| parent.starts_with(dir));
    let mut changed = dirs.iter().map(PathBuf::as_path).chain(parents);
    changed.try_for_each(|dir| env::sync_dir(dir).map(drop).at(dir))?;
    Ok(paths)
}

/// The keys that the shards in `dir` lack, in words.
pub(super) fn lacked(dir: &Path) -> Result<Option<String>, Error> {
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
