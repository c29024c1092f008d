//! Tells this data directory from a copy of it, which has the same node ID and cluster ID.
//!
//! Backups and archives belong to a *stream*: the ID of the single node, the cluster or the shard, XOR the number of its
//! *history*. That number is 0 until `ops::backup::history` draws another. A server continues and removes only its own stream.
//!
//! The file `BACKUPS` identifies the directory, and lists the backups that it has written. A directory that was moved to another
//! file system cannot be told from a copy. A snapshot of a volume is not recognized here, unless the original holds the lock of
//! its archive. A lock that a file server still holds for a crashed machine looks the same.
//!
//! Invariant: a single node that is known to be a copy gets a new node ID before it is opened.

use super::error::Error;
use super::file_list::{FORKED_PATH, KEEP_PATH};
use super::log::Backup;
use super::storage::{Storage, as_url};
use super::time::{name_of, second_of};
use super::{LOCK_PATH, read_manifest, write_atomically, write_manifest_of_new_node};
use crate::data_dir;
use config::{SettingId, Settings};
use env::{Disk, LockError, RealDisk};
use node::manifest::Features;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The file in the data directory.
pub const ORIGIN_PATH: &str = "BACKUPS";
/// Begins the line with the number of the history.
const HISTORY: &str = "history ";
/// The line of a copy that has yet to find out which history it has.
const UNDECIDED: &str = "undecided";

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The ID of the single node or of the cluster.
    pub server: u128,
    /// The number of its history.
    pub history: u128,
    /// What a copy of the directory does not inherit: its creation time, or else its inode.
    pub directory: String,
    /// Whether this directory is a copy, and may still have the history of the original.
    pub is_copy: bool,
    /// Whether this copy has yet to find out which history it has. One that release 0.2.0 has recorded keeps its history.
    pub is_undecided: bool,
    /// The seconds of the backups, in all locations.
    pub backups: Vec<i64>,
}

/// What a copy of a directory does not inherit: its creation time, or else its inode.
fn identity_of(dir: &Path) -> String {
    let Ok(metadata) = std::fs::metadata(dir) else { return String::new() };
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let created = created.filter(|since| !since.is_zero());
    created.map_or_else(|| format!("inode {}", metadata.ino()), |since| format!("created {}", since.as_nanos()))
}

impl Origin {
    /// The text of the file.
    pub fn encode(&self) -> String {
        let kind = if self.is_copy { "copy" } else { "original" };
        let head = [format!("{:032x}", self.server), self.directory.clone(), kind.to_owned()];
        let history = (self.history != 0).then(|| format!("{HISTORY}{:032x}", self.history));
        let undecided = self.is_undecided.then(|| UNDECIDED.to_owned());
        let backups = self.backups.iter().copied().map(name_of);
        head.into_iter().chain(history).chain(undecided).chain(backups).collect::<Vec<_>>().join("\n") + "\n"
    }

    fn decode(text: &str) -> Option<Origin> {
        let mut lines = text.lines();
        let (server, directory) = (u128::from_str_radix(lines.next()?, 16).ok()?, lines.next()?.to_owned());
        let is_copy = lines.next()? == "copy";
        let history = lines.clone().find_map(|line| u128::from_str_radix(line.strip_prefix(HISTORY)?, 16).ok());
        Some(Origin {
            server,
            history: history.unwrap_or(0),
            directory,
            is_copy,
            is_undecided: lines.clone().any(|line| line == UNDECIDED),
            backups: lines.filter_map(second_of).collect(),
        })
    }

    /// Reads the file, as far as it applies to this directory and `server`.
    pub fn read(dir: &Path, server: u128) -> Origin {
        let new = Origin { server, directory: identity_of(dir), ..Origin::default() };
        let stored = std::fs::read_to_string(dir.join(ORIGIN_PATH)).ok().and_then(|text| Origin::decode(&text));
        match stored.filter(|stored| stored.server == server) {
            Some(stored) if stored.directory == new.directory => stored,
            Some(stored) => Origin { is_copy: true, is_undecided: true, history: stored.history, ..new },
            None => new,
        }
    }
}

/// The file in a directory with backups that the single node `node` keeps locked while it archives there.
pub fn archive_lock_path(node: u128) -> String {
    format!("{LOCK_PATH}.{node:032x}")
}

/// Whether a running process with the node ID `node` archives in `archive`.
fn is_archived_by_another(archive: &Path, node: u128) -> bool {
    let path = archive_lock_path(node);
    let is_directory = !archive.as_os_str().is_empty() && as_url(archive).is_none();
    is_directory
        && archive.join(&path).exists()
        && RealDisk::open(archive).is_ok_and(|disk| matches!(disk.lock(&path), Err(LockError::Held { .. })))
}

/// The places of a server's archive and of its scheduled backups, as far as it has them.
pub fn locations(settings: &Settings) -> BTreeSet<PathBuf> {
    let scheduled = PathBuf::from(settings.text(const { SettingId::of("backup-dir") }));
    [settings.archive(), scheduled].into_iter().filter(|location| !location.as_os_str().is_empty()).collect()
}

/// Gives the copy of a single node a new node ID. Call it before the directory is opened.
pub fn separate_copy(settings: &Settings) {
    let dir = settings.data_dir();
    // Opening the directory reports these errors.
    let Ok(manifest) = read_manifest(&dir) else { return };
    let node = u128::from_be_bytes(manifest.node_id);
    if manifest.features.has(Features::CLUSTER) {
        return;
    }
    let (origin, locations) = (Origin::read(&dir, node), locations(settings));
    let is_copy = origin.is_undecided || origin.is_copy && !locations.is_empty();
    if !is_copy && !is_archived_by_another(&settings.archive(), node) {
        return;
    }
    let Ok(_lock) = data_dir::lock(&dir) else { return };
    if !is_copy {
        // This may be the original, and the holder of the lock a snapshot that lists the same backups.
        let names = || origin.backups.iter().copied().map(name_of);
        let backups = locations.iter().flat_map(|location| names().map(move |name| location.join(name)));
        for backup in backups.filter(|backup| backup.is_dir()) {
            if let Err(error) = write_atomically(&backup, KEEP_PATH, b"") {
                tracing::warn!(%error, "cannot protect a backup from the retention of another copy");
            }
        }
    }
    match write_manifest_of_new_node(manifest, &dir) {
        Ok(()) => tracing::warn!(
            "this data directory is a copy, or was moved, so it starts its own backups and archive; it never removes those of \
             the original"
        ),
        Err(error) => tracing::warn!(%error, "cannot give this copy of a data directory its own node ID"),
    }
}

/// The notice that several copies of one data directory have written `backups`, which are all in `storage`.
pub(super) fn notice(storage: &Storage, backups: &[Backup]) -> Result<Option<String>, Error> {
    let root = storage.root().display();
    let mut forked = Vec::new();
    for backup in backups {
        if storage.exists(&format!("{}/{FORKED_PATH}", backup.name))? {
            forked.push(backup.name.as_str());
        }
    }
    Ok((!forked.is_empty()).then(|| {
        format!(
            "{root} has the histories of several copies of one data directory. To choose one, name its backup. These were \
             written next to the backups of another copy: {}",
            forked.join(", ")
        )
    }))
}
