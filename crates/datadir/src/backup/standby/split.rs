//! Repeats a split on a running standby, as a restore does (`log/splits.rs`).
//!
//! Invariant: the directory of the child is complete before the parent applies the deciding batch. A start removes an incomplete one.

use super::state::Place;
use crate::backup::error::{At, Error};
use crate::backup::inventory::entries_of;
use crate::backup::log::chunk::Batch;
use crate::backup::log::splits::Child;
use crate::backup::{read_manifest, remove_dir_if_exists, write_manifest_of_new_node};
use crate::files::link_snapshot;
use crate::layout::{SHARDS_DIR, dir_of};
use crate::{data_dir, offline};
use env::RealDisk;
use node::Node;
use node::cluster::files::COPIED_DIRS;
use node::manifest::{Features, Manifest};
use replication::VOTE_PATH;
use std::fs::{self, File};
use std::path::Path;

/// Creates the directory of a shard from the node of `parent`, which has committed all batches before `deciding`.
pub fn create_child(
    data_dir: &Path,
    (parent, node): (u32, &Node),
    Place { shard, share, .. }: Place,
    deciding: &Batch<'_>,
) -> Result<(), Error> {
    let source = if parent == 0 { data_dir.to_owned() } else { dir_of(data_dir, parent) };
    let (target, shards) = (dir_of(data_dir, shard), data_dir.join(SHARDS_DIR));
    let dir = target.with_extension("tmp");
    remove_dir_if_exists(&dir)?;
    COPIED_DIRS.iter().try_for_each(|name| RealDisk::open(dir.join(name)).map(drop).at(&dir))?;
    node.copy_files().and_then(|files| link_snapshot(&files, &source, &dir)).at(&dir)?;
    fs::copy(source.join(VOTE_PATH), dir.join(VOTE_PATH)).at(&dir)?;
    for inner in COPIED_DIRS.iter().map(|name| dir.join(name)).chain([dir.clone()]) {
        let mut paths = entries_of(&inner)?.into_iter().chain([inner]);
        paths.try_for_each(|path| File::open(&path).and_then(|file| file.sync_all()).at(&path))?;
    }
    let manifest = read_manifest(&source)?;
    let log_end = node::blob_files::log_end(&data_dir::existing(&dir)?, manifest.partition_count)?;
    Child::split_copy(&dir, (log_end, manifest.partition_count), (shard, share), (&deciding.head, deciding.body))?;
    write_manifest_of_new_node(Manifest { features: manifest.features.without(Features::BLOBS), ..manifest }, &dir)?;
    let own = offline::node_in(data_dir).ok_or_else(|| Error::missing(&data_dir.join(VOTE_PATH)))?;
    offline::rescue(&dir, shard, own)?;
    fs::rename(&dir, &target).and_then(|()| env::sync_dir(&shards)).map(drop).at(&target)
}
