//! Tells the backups of this data directory from those of a copy of it, which has the same node ID and cluster ID.
//!
//! The file `BACKUPS` identifies the directory, and lists the backups that it has written.
//!
//! | directory | its own backups |
//! |---|---|
//! | a single node | those in the list, and those of releases without a list |
//! | a copy of one | the same. It gets a new node ID, and so an archive of its own |
//! | a member | all of its cluster, because the leader changes, except those that an unknown copy has marked |
//! | a copy of one | those in the list, which starts empty, and those that a known copy has marked |
//!
//! The copy of a member marks its backups. It also reports its mark to the other members, so they know a member that was only
//! moved, and share the retention with it.
//!
//! A snapshot of a volume is not recognized as a copy, but the list still separates what two single nodes write after it. A
//! directory that was moved to another file system cannot be told from a copy.
//!
//! Invariants: retention removes only own backups. A backup that is written next to foreign ones says so, for the restore.

use super::error::Error;
use super::file_list::FORKED_PATH;
use super::log::Backup;
use super::storage::Storage;
use super::time::{name_of, second_of};
use super::{read_manifest, write_manifest_of_new_node};
use crate::data_dir;
use config::{SettingId, Settings};
use node::manifest::Features;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// The file in the data directory.
pub const ORIGIN_PATH: &str = "BACKUPS";

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The ID of the single node or of the cluster.
    stream: u128,
    /// What a copy of the directory does not inherit: its creation time, or else its inode.
    pub directory: String,
    /// Whether this directory is a copy of the one that wrote the file first.
    pub is_copy: bool,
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
        let head = [format!("{:032x}", self.stream), self.directory.clone(), kind.to_owned()];
        head.into_iter().chain(self.backups.iter().copied().map(name_of)).collect::<Vec<_>>().join("\n") + "\n"
    }

    fn decode(text: &str) -> Option<Origin> {
        let mut lines = text.lines();
        let (stream, directory) = (u128::from_str_radix(lines.next()?, 16).ok()?, lines.next()?.to_owned());
        let is_copy = lines.next()? == "copy";
        Some(Origin { stream, directory, is_copy, backups: lines.filter_map(second_of).collect() })
    }

    /// Reads the file, as far as it applies to this directory and `stream`.
    pub fn read(dir: &Path, stream: u128) -> Origin {
        let new = Origin { stream, directory: identity_of(dir), ..Origin::default() };
        let stored = std::fs::read_to_string(dir.join(ORIGIN_PATH)).ok().and_then(|text| Origin::decode(&text));
        match stored.filter(|stored| stored.stream == stream) {
            Some(stored) if stored.directory == new.directory => stored,
            Some(_) => Origin { is_copy: true, ..new },
            None => new,
        }
    }
}

/// Gives the copy of a single node a new node ID, if it is to archive or to write scheduled backups. Call it before the directory
/// is opened.
pub fn separate_copy(settings: &Settings) {
    let (dir, schedule) = (settings.data_dir(), settings.text(const { SettingId::of("backup-schedule") }));
    if schedule.is_empty() && settings.archive().as_os_str().is_empty() {
        return;
    }
    // Opening the directory reports these errors.
    let Ok(manifest) = read_manifest(&dir) else { return };
    if manifest.features.has(Features::CLUSTER) || !Origin::read(&dir, u128::from_be_bytes(manifest.node_id)).is_copy {
        return;
    }
    let Ok(_lock) = data_dir::lock(&dir) else { return };
    match write_manifest_of_new_node(manifest, &dir) {
        Ok(()) => tracing::warn!(
            "this data directory is a copy, or was moved, so it starts its own backups and archive; it never removes those of \
             the original"
        ),
        Err(error) => tracing::warn!(%error, "cannot give this copy of a data directory its own node ID"),
    }
}

/// The notices that `backups`, which are all in `storage`, are not of one history.
pub(super) fn notices(storage: &Storage, backups: &[Backup]) -> Result<Vec<String>, Error> {
    let (root, mut notices) = (storage.root().display(), Vec::new());
    let mut forked = Vec::new();
    for backup in backups {
        if storage.exists(&format!("{}/{FORKED_PATH}", backup.name))? {
            forked.push(backup.name.as_str());
        }
    }
    if !forked.is_empty() {
        notices.push(format!(
            "{root} has the histories of several copies of one data directory. To choose one, name its backup. These were \
             written next to the backups of another copy: {}",
            forked.join(", ")
        ));
    }
    // In a directory, the inventory lists the servers.
    let streams: BTreeSet<u128> = backups.iter().filter_map(|backup| Some(backup.head?.stream)).collect();
    if matches!(storage, Storage::Bucket(_)) && 1 < streams.len() {
        let line = |stream: &u128| {
            let own = backups.iter().filter(|backup| backup.head.is_some_and(|head| head.stream == *stream));
            let names: Vec<&str> = own.map(|backup| backup.name.as_str()).collect();
            format!("\n  server {stream:032x}: {}", names.join(", "))
        };
        notices.push(format!(
            "{root} has the histories of several servers. To choose one, name its backup:{}",
            streams.iter().map(line).collect::<String>()
        ));
    }
    Ok(notices)
}
