//! Turns a backup into a data directory in place, for a server that is started on it or on a copy of it.
//!
//! The server will change the files, so this is the last chance to compare them with the file list. Afterwards the list is
//! removed, and the directory gets a node ID of its own and higher versions, as after a restore. No archive continues it then, so a backup that
//! an archive continues is refused.
//!
//! Invariant: the new node ID comes first and invalidates the list, which is removed last. So an invalid list marks an
//! interrupted conversion, and the next start finishes it.

use super::blob_archive::BLOBS_DIR;
use super::checksum::{Checksum, Extent};
use super::error::Error;
use super::file_list::{FileList, Kind, NOTES};
use super::inventory;
use super::{ensure_no_backups_in, read_manifest, versions, write_manifest_of_new_node};
use crate::data_dir;
use crate::layout::replica_dirs;
use node::OpenError;
use node::manifest::Features;
use std::path::Path;

/// If `dir` is a backup with a file list, verifies it and makes it a data directory. Returns whether it was one.
///
/// # Errors
/// The backup is damaged or in use, or an archive continues it. Or `dir` is an archive, or a directory with backups.
/// Nothing was changed then.
pub fn adopt(dir: &Path) -> Result<bool, OpenError> {
    ensure_no_backups_in(dir)
        .and_then(|()| ensure_no_archive_needs(dir))
        .map_err(|error| error.into_open_error(dir))?;
    if !FileList::exists(dir) {
        return Ok(false);
    }
    let _lock = data_dir::lock(dir)?;
    let adopted = FileList::read(dir).and_then(|list| match list {
        None => finish(dir).map(|()| false),
        Some(list) if list.kind == Kind::Backup => match list.mismatches(dir).next() {
            Some(mismatch) => Err(mismatch),
            None => renew_node_id(dir).and_then(|()| finish(dir)).map(|()| true),
        },
        Some(_) => Err(Error::Refused("it is an archive; recover from it with `larder restore --until`".to_owned())),
    });
    adopted.map_err(|error| error.into_open_error(dir))
}

/// Refuses a backup from which point-in-time recovery starts.
fn ensure_no_archive_needs(dir: &Path) -> Result<(), Error> {
    if !dir.is_dir() {
        return Ok(());
    }
    if super::log::continues(dir)? {
        return Err(needed_by("the archive next to it", dir));
    }
    let Some((base, archive)) = inventory::with_archive(dir)? else { return Ok(()) };
    // Earlier releases archived no blob files, so point-in-time recovery is impossible anyway.
    let has_blobs = read_manifest(&archive.dir).is_ok_and(|manifest| manifest.features.has(Features::BLOBS));
    if has_blobs && !archive.dir.join(BLOBS_DIR).exists() {
        return Ok(());
    }
    if !FileList::exists(dir) {
        // Earlier releases served a backup under its node ID. Then its journal is ahead of the archive, or has diverged.
        let Some((last, _)) = base.end().filter(|end| Some(*end) < archive.end()) else { return Ok(()) };
        let checksum = Checksum::of_file(&base.segment_path(last), None)?;
        if checksum.verify(&archive.segment_path(last), Extent::Prefix, None).is_err() {
            return Ok(());
        }
    }
    Err(needed_by(&format!("the archive {}", archive.dir.display()), dir))
}

fn needed_by(archive: &str, dir: &Path) -> Error {
    Error::Refused(format!(
        "{archive} needs this backup unchanged for point-in-time recovery; make a data directory of it with `larder \
         restore {} --data-dir NEW`",
        config::shell_word(dir)
    ))
}

/// Makes a damaged backup a data directory, after the operator has accepted the loss.
///
/// # Errors
/// The directory is in use or cannot be changed, or its manifest is damaged.
pub fn adopt_unverified(dir: &Path) -> Result<(), OpenError> {
    let locked = |step: fn(&Path) -> Result<(), Error>| {
        let _lock = data_dir::lock(dir)?;
        step(dir).map_err(|error| error.into_open_error(dir))
    };
    locked(renew_node_id)?;
    versions::raise_versions(dir)?;
    replica_dirs(dir).values().try_for_each(|replica| versions::raise_versions(replica))?;
    locked(remove_list)
}

fn renew_node_id(dir: &Path) -> Result<(), Error> {
    write_manifest_of_new_node(read_manifest(dir)?, dir)
}

/// The steps after the new node ID. They can be repeated.
fn finish(dir: &Path) -> Result<(), Error> {
    versions::raise(dir)?;
    replica_dirs(dir).values().try_for_each(|replica| versions::raise(replica))?;
    remove_list(dir)
}

fn remove_list(dir: &Path) -> Result<(), Error> {
    NOTES.iter().try_for_each(|name| super::remove_if_exists(&dir.join(name)))?;
    FileList::remove(dir)
}
