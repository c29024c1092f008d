//! The formats of backups and archives, restore and point-in-time recovery. `ops::backup` writes them.
//!
//! ```text
//! TARGET/2026-12-23T16-20-07Z/     a consistent snapshot of the data directory, and its file list
//! TARGET/2026-12-24T02-00-00Z/     the next one; it shares old segments and blob files with the first
//! TARGET/archive/NODE/             with `--archive`: the journal and the blob files since the oldest backup
//! TARGET/log/                      the same for a cluster, and in a bucket
//! ```
//! A backup is what a crash would leave, so opening one needs no code of its own. But after a crash a short journal is
//! normal, while in a backup it is data loss. The file list tells the two apart.
//!
//! | file | what it does |
//! |---|---|
//! | `shards.rs` | restores the shards other than 0 |
//! | `log/` | the archive of a cluster, or in a bucket: its committed batches |
//! | `standby/` | loads an empty server, and reads the archive for a standby |
//! | `blob_archive.rs` | the blob files of an archive |
//! | `origin.rs` | tells the backups of this data directory from those of a copy |
//! | `storage.rs`, `s3/`, `staging.rs` | a directory or a bucket as the target |
//! | `file_list.rs`, `checksum.rs` | the lengths and checksums of the files |
//! | `inventory.rs` | finds backups and archives, and the times that they can recover |
//! | `histories.rs` | compares the histories of several servers in one place |
//! | `continuity.rs` | leaves out those that have the writes of a snapshot |
//! | `restore.rs` | `larder restore` |
//! | `destination.rs` | the data directory that a restore fills, or removes if it fails |
//! | `appender.rs` | appends to its journal |
//! | `versions.rs` | raises its versions above those of the lost writes |
//! | `verify.rs` | the checks that `larder restore` and `larder check` share |
//! | `adopt.rs` | turns a backup into a data directory in place |
//! | `time.rs` | names of backups, and `--until` |
//! | `error.rs` | errors and their exit statuses |
//!
//! Invariants: a directory gets the name of a backup only when it is complete, synced and verified. Removing one backup
//! harms no other.

mod adopt;
mod appender;
pub mod blob_archive;
pub mod checksum;
mod continuity;
mod destination;
pub mod error;
pub mod file_list;
pub mod histories;
pub mod inventory;
pub mod log;
pub mod origin;
mod restore;
pub mod s3;
pub mod shards;
pub mod staging;
pub mod standby;
pub mod storage;
pub mod time;
pub mod verify;
mod versions;

pub use self::adopt::{adopt, adopt_unverified};
pub use self::error::Error;
pub use self::restore::restore;
pub use self::storage::as_url;
pub use self::time::Until;
pub use self::versions::{raise_versions, raised as raised_version};

use self::error::At;
use self::file_list::FileList;
use self::time::second_of;
use env::{Entropy, RealDisk, RealEntropy};
use node::OpenError;
use node::manifest::{MANIFEST_PATH, Manifest, Refusal};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Ends the name of a directory that is still being written.
pub const DRAFT: &str = ".part";
/// The lock file of a data directory, and of a directory with backups.
pub const LOCK_PATH: &str = "LOCK";

/// Whether `dir` is a backup or an archive. Backups of earlier releases are recognized only by their name.
fn is_backup(dir: &Path) -> bool {
    let has_name = |dir: PathBuf| second_in_name(&dir).is_some();
    FileList::exists(dir) || inventory::is_archive(dir) || dir.canonicalize().is_ok_and(has_name)
}

/// Refuses to create a database in a directory that contains backups.
///
/// # Errors
/// `Refused`: `dir` has backups or archives, and no database yet.
pub fn ensure_no_backups_in(dir: &Path) -> Result<(), Error> {
    if dir.join(MANIFEST_PATH).exists() || !inventory::is_catalog(dir) {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "{} contains backups and is not a data directory; `larder restore` makes one of them, with a new --data-dir",
        dir.display()
    )))
}

fn second_in_name(dir: &Path) -> Option<i64> {
    second_of(dir.file_name()?.to_str()?)
}

/// The backups in `target` with their seconds, oldest first.
pub fn all(target: &Path) -> Result<Vec<(i64, PathBuf)>, Error> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(target).at(target)? {
        let path = entry.at(target)?.path();
        found.extend(second_in_name(&path).map(|second| (second, path)));
    }
    found.sort();
    Ok(found)
}

/// Reads the manifest of a data directory or a backup.
pub fn read_manifest(dir: &Path) -> Result<Manifest, Error> {
    let path = dir.join(MANIFEST_PATH);
    decode_manifest(&std::fs::read(&path).required_at(&path)?, &path)
}

fn decode_manifest(bytes: &[u8], path: &Path) -> Result<Manifest, Error> {
    Manifest::decode(bytes).map_err(|refusal| match refusal {
        Refusal::Damaged => Error::damaged(path, "checksum mismatch"),
        Refusal::Format(format) => OpenError::Format { file: path.display().to_string(), format }.into(),
        Refusal::Features(features) => OpenError::Features { features }.into(),
    })
}

/// The ID of the node that wrote `dir`, if its manifest is readable.
pub fn node_of(dir: &Path) -> Option<u128> {
    read_manifest(dir).ok().map(|manifest| u128::from_be_bytes(manifest.node_id))
}

/// Writes `manifest` into `dir` with a new node ID. The journals of the original and the copy diverge from here, and
/// point-in-time recovery must never mix them.
fn write_manifest_of_new_node(mut manifest: Manifest, dir: &Path) -> Result<(), Error> {
    RealEntropy.fill(&mut manifest.node_id).at(dir)?;
    write_atomically(dir, MANIFEST_PATH, &manifest.encode())
}

/// Replaces the file `name` in `dir`, atomically and durably.
pub fn write_atomically(dir: &Path, name: &str, bytes: &[u8]) -> Result<(), Error> {
    RealDisk::open(dir).and_then(|disk| env::write_whole(&disk, name, bytes)).at(&dir.join(name))
}

/// Removes a file. It is no error if there is none.
pub fn remove_if_exists(path: &Path) -> Result<(), Error> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.at(path),
    }
}

/// Removes a directory with its contents. It is no error if there is none.
pub fn remove_dir_if_exists(dir: &Path) -> Result<(), Error> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.at(dir),
    }
}

/// Syncs the journal, and returns the position up to which it has every acknowledged write.
pub fn sync_journal(node: &node::Node) -> Result<journal::Position, Error> {
    match node.journal.sync() {
        // Records that found no space were never acknowledged, and all before them are durable.
        Ok(()) | Err(journal::Error::Full(_)) => Ok(node.journal.durable()),
        Err(error) => Err(Error::Open(error.into())),
    }
}

/// Gives a data directory its own copy of each journal file that it shares with a backup, because a repair writes into them.
/// No server may use the directory.
pub fn unshare(data_dir: &Path) -> io::Result<()> {
    let journal = data_dir.join(journal::JOURNAL_DIR);
    for entry in std::fs::read_dir(&journal)? {
        let entry = entry?;
        if 1 < entry.metadata()?.nlink() {
            let copy = entry.path().with_extension("own");
            std::fs::copy(entry.path(), &copy)?;
            std::fs::File::open(&copy)?.sync_all()?;
            std::fs::rename(&copy, entry.path())?;
        }
    }
    env::sync_dir(&journal).map(drop)
}

#[cfg(test)]
mod tests {
    use super::time::name_of;
    use super::*;

    #[test]
    fn a_repair_does_not_write_into_files_of_backups() {
        let home = tempfile::tempdir().unwrap();
        let (journal, backup) = (home.path().join("journal"), home.path().join("backup"));
        std::fs::create_dir(&journal).unwrap();
        std::fs::write(journal.join("1.seg"), "bytes").unwrap();
        std::fs::hard_link(journal.join("1.seg"), &backup).unwrap();
        unshare(home.path()).unwrap();
        std::fs::write(journal.join("1.seg"), "other").unwrap();
        assert_eq!(std::fs::read(&backup).unwrap(), b"bytes");
        assert_eq!(std::fs::read_dir(&journal).unwrap().count(), 1);
    }

    #[test]
    fn the_newest_backup_is_the_last_by_name() {
        let home = tempfile::tempdir().unwrap();
        let newest = || all(home.path()).unwrap().pop().map(|(_, path)| path);
        assert_eq!(newest(), None);
        for name in [name_of(1_000_000_000), name_of(999_999_999), format!("{}{DRAFT}", name_of(2_000_000_000))] {
            std::fs::create_dir(home.path().join(name)).unwrap();
        }
        assert_eq!(newest(), Some(home.path().join("2001-09-09T01-46-40Z")));
    }
}
