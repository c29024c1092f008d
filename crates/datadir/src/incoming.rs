//! A snapshot that waits in a data directory until it replaces the data.
//!
//! The receiver writes all files below `incoming`, and a last file marks the snapshot as complete. Only a complete one is
//! installed ([`install`]), at the latest by the next start. So an interrupted transfer changes nothing.

use crate::retirement::Retirement;
use env::RealDisk;
use node::OpenError;
use node::cluster::files::COPIED_DIRS;
use replication::{MEMBERS_PATH, Members, VOTE_PATH};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The directory of a snapshot that has not been installed.
pub const INCOMING: &str = "incoming";
const WHOLE: &str = "WHOLE";

/// Removes a copy. First its mark: if this is interrupted, what is left must not be taken for a whole copy.
fn discard(incoming: &Path) -> io::Result<()> {
    let found = |removed: io::Result<()>| match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        removed => removed.map(|()| true),
    };
    if found(fs::remove_file(incoming.join(WHOLE)))? {
        fs::File::open(incoming)?.sync_all()?;
    }
    found(fs::remove_dir_all(incoming)).map(drop)
}

/// Begins a copy without any files, and returns its directory.
pub fn begin_copy(data_dir: &Path) -> io::Result<PathBuf> {
    let incoming = data_dir.join(INCOMING);
    discard(&incoming)?;
    for dir in COPIED_DIRS {
        fs::create_dir_all(incoming.join(dir))?;
    }
    Ok(incoming)
}

/// Prepares a copy without keys. Installing it makes the directory that of a storage member.
pub fn stage_empty(data_dir: &Path, members: &Members) -> io::Result<()> {
    env::write_whole(&RealDisk::open(&begin_copy(data_dir)?)?, MEMBERS_PATH, &members.encode())?;
    mark_complete(data_dir)
}

/// The members of the copy that was received.
pub fn received_members(data_dir: &Path) -> io::Result<Members> {
    Members::decode(&fs::read(data_dir.join(INCOMING).join(MEMBERS_PATH))?).map_err(io::Error::other)
}

/// Whether a complete copy waits to be installed.
pub fn is_complete(data_dir: &Path) -> bool {
    data_dir.join(INCOMING).join(WHOLE).exists()
}

/// Marks the received files as a complete snapshot, durably.
pub fn mark_complete(data_dir: &Path) -> io::Result<()> {
    let incoming = data_dir.join(INCOMING);
    fs::File::create(incoming.join(WHOLE))?.sync_all()?;
    fs::File::open(&incoming)?.sync_all()?;
    fs::File::open(data_dir)?.sync_all()
}

/// Replaces the directory's contents with a complete copy. Its journal must be closed or suspended. If this is interrupted by
/// a crash, the next call completes it. Removes a copy that is not complete. Returns whether there was a complete one.
pub fn install(data_dir: &Path) -> io::Result<bool> {
    let incoming = data_dir.join(INCOMING);
    if !incoming.join(WHOLE).exists() {
        return discard(&incoming).map(|()| false);
    }
    // Only the copy for a new member has this file.
    if incoming.join(VOTE_PATH).exists() {
        Retirement::remove(data_dir)?;
    }
    for entry in fs::read_dir(&incoming)? {
        let (name, is_dir) = entry.and_then(|entry| Ok((entry.file_name(), entry.file_type()?.is_dir())))?;
        if name == WHOLE {
            continue;
        }
        let target = data_dir.join(&name);
        if is_dir && target.exists() {
            fs::remove_dir_all(&target)?;
        }
        fs::rename(incoming.join(&name), target)?;
    }
    // Blob files are not part of a copy: the member fetches those that it lacks.
    let note = data_dir.join(blobs::LACKS_ANY_PATH);
    if let Some(dir) = note.parent() {
        fs::create_dir_all(dir)?;
        fs::File::create(&note)?.sync_all()?;
        fs::File::open(dir)?.sync_all()?;
    }
    fs::File::open(data_dir)?.sync_all()?;
    fs::remove_dir_all(&incoming)?;
    Ok(true)
}

/// Call this before a directory is rescued, because the next start would replace it with a copy that is waiting. A snapshot is
/// installed now. The deletion of the keys is canceled, unless it has begun.
///
/// # Errors
/// The directory is in use, or cannot be written.
pub fn settle_incoming(data_dir: &Path) -> Result<(), OpenError> {
    let incoming = data_dir.join(INCOMING);
    if !incoming.exists() {
        return Ok(());
    }
    let _lock = crate::data_dir::lock(data_dir)?;
    let is_empty = |dir| fs::read_dir(incoming.join(dir)).is_ok_and(|mut entries| entries.next().is_none());
    let settled = if COPIED_DIRS.into_iter().all(is_empty) { discard(&incoming) } else { install(data_dir).map(drop) };
    settled.map_err(|source| OpenError::Io { op: "install", file: INCOMING.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_complete_copy_is_installed_even_after_a_crash() {
        let home = tempfile::tempdir().unwrap();
        let (dir, incoming) = (home.path(), home.path().join(INCOMING));
        let write = |path: &Path, text: &str| {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write(&dir.join("journal/1"), "old");
        write(&dir.join("journal/2"), "old");
        write(&dir.join("VOTE"), "mine");
        write(&incoming.join("journal/3"), "a part");
        assert!(!install(dir).unwrap() && !incoming.exists(), "what is not whole is removed");
        write(&incoming.join("journal/1"), "new");
        write(&incoming.join("MEMBERS"), "new");
        mark_complete(dir).unwrap();
        // As after a crash that happened when one of two files was moved.
        fs::rename(incoming.join("MEMBERS"), dir.join("MEMBERS")).unwrap();
        assert!(install(dir).unwrap());
        let read = |path: &str| fs::read_to_string(dir.join(path)).unwrap_or_default();
        assert_eq!(["journal/1", "journal/2", "MEMBERS", "VOTE"].map(read), ["new", "", "new", "mine"]);
        assert!(!incoming.exists() && !install(dir).unwrap());
    }
}
