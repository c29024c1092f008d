//! Adds the shards other than 0 to a backup.
//!
//! Deliberately not here: how they are pinned at one moment (`cluster::shards::cut`).

use cluster::shards::cut::PinnedShard;
use datadir::backup::error::{At, Error};
use datadir::layout::dir_of;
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
