//! Writes a backup of a running node.
//!
//! Complete segments and blob files never change. They are linked where the file system allows it, from the previous
//! backup or else from the data directory, and copied otherwise. A file of the previous backup is linked only if it still
//! matches its checksum, so damage does not spread to new backups.

use super::catalog::segment_number;
use super::checksum::{Checksum, Extent};
use super::error::{At, Error};
use super::file_list::{FileList, Kind};
use super::time::{name_of, second_of};
use super::{DRAFT, LOCK_PATH, all, node_of, pieces};
use crate::Server;
use crate::cluster::placed::RemoteFiles;
use env::{Disk, File, LockError, Pace, ReadMode, RealDisk};
use node::{Node, inspect};
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use wire::reply::Reply;

const COPIED_BYTES: usize = 64 << 10;
/// Files that [`node::Node::copy_with_blobs`] leaves out because they are each node's own, besides the manifest.
const OWN_FILES: [&str; 2] = [replication::VOTE_PATH, inspect::SALVAGED_PATH];

/// A backup that was written.
#[derive(Debug)]
pub struct Written {
    /// Its directory.
    pub dir: PathBuf,
    /// The second in its name.
    pub second: i64,
    /// Bytes that were copied.
    pub copied_bytes: u64,
    /// Bytes that it shares with an earlier backup or with the data directory.
    pub linked_bytes: u64,
    /// Blob files that no reachable member had.
    pub missing_count: usize,
}

impl Written {
    /// Writes it as a reply.
    pub fn write_reply(&self, reply: &mut Reply<'_>) {
        reply.map(3 + usize::from(0 < self.missing_count));
        reply.bulk(b"folder");
        reply.bulk(self.dir.as_os_str().as_encoded_bytes());
        for (name, bytes) in [("bytes-copied", self.copied_bytes), ("bytes-shared", self.linked_bytes)] {
            reply.bulk(name.as_bytes());
            reply.integer(bytes as i64);
        }
        if 0 < self.missing_count {
            reply.bulk(b"blob-files-missing");
            reply.count(self.missing_count);
        }
    }
}

/// Writes a backup into a new directory in `target`, which is created if it does not exist.
///
/// # Durability
/// The backup is on disk on return, and has been read back.
///
/// # Cost
/// Reads every file of the backup, and new files twice. Blocks this thread; others go on.
///
/// # Errors
/// The text says what is wrong. No directory with the name of a backup is left then.
pub fn write(server: &Server, target: &Path) -> Result<Written, String> {
    let data_dir = std::path::absolute(server.settings.data_dir()).map_err(|error| error.to_string())?;
    if !target.is_absolute() {
        return Err("the directory must be a path from the root, since the server resolves it".to_owned());
    }
    let remote = server.node.blobs.store.is_placed().then(|| RemoteFiles::hold(&server.placer));
    let remote = remote.transpose().map_err(|error| error.to_string())?;
    write_node(&server.node, remote.as_ref(), &data_dir, target).map_err(|error| error.to_string())
}

/// As [`write()`]. Both paths are absolute. A member that stores only its share of the blob files needs `remote`.
pub(super) fn write_node(
    node: &Node,
    remote: Option<&RemoteFiles>,
    data_dir: &Path,
    target: &Path,
) -> Result<Written, Error> {
    ensure_outside(data_dir, target)?;
    let _lock = RealDisk::open(target).at(target)?.lock(LOCK_PATH).map_err(|error| match error {
        LockError::Held { .. } => Error::Refused(format!("another backup is being written to {}", target.display())),
        LockError::Io { .. } => Error::Refused(error.to_string()),
    })?;
    remove_drafts(target).at(target)?;
    let second = unused_second(node, target)?;
    let name = name_of(second);
    let (dir, draft_dir) = (target.join(&name), target.join(name + DRAFT));
    let node_id = u128::from_be_bytes(node.manifest.node_id);
    let mut draft = Draft {
        dir: &draft_dir,
        data_dir,
        previous: previous(target, node_id)?,
        list: FileList::new(Kind::Backup, node_id),
        pace: Pace::default(),
        written: Written { dir, second, copied_bytes: 0, linked_bytes: 0, missing_count: 0 },
    };
    draft.fill(node, remote).inspect_err(|_| {
        // What is left is removed before the next backup.
        let _ = fs::remove_dir_all(&draft_dir);
    })?;
    fs::rename(&draft_dir, &draft.written.dir).at(&draft_dir)?;
    env::sync_dir(target).at(target)?;
    Ok(draft.written)
}

/// Copies the keys of a running node, without blob files, into the new directory `dir`. The copy is consistent, but is
/// neither synced nor verified.
pub(crate) fn copy_keys(node: &Node, data_dir: &Path, dir: &Path) -> io::Result<()> {
    node::cluster::files::COPIED_DIRS.iter().try_for_each(|name| fs::create_dir_all(dir.join(name)))?;
    let files = node.copy_files()?;
    // After the journal, so that they know every term and feature in there.
    for path in OWN_FILES.into_iter().chain([node::manifest::MANIFEST_PATH]).filter(|path| data_dir.join(path).exists())
    {
        fs::copy(data_dir.join(path), dir.join(path))?;
    }
    let active = files.iter().filter_map(|file| segment_number(&file.path)).max();
    for file in files {
        let (from, to) = (data_dir.join(&file.path), dir.join(&file.path));
        let is_sealed = segment_number(&file.path).is_some_and(|number| Some(number) != active);
        if !(is_sealed && has_bytes(&from, file.bytes) && fs::hard_link(&from, &to).is_ok()) {
            copy(&*file.file, file.bytes, &mut fs::File::create_new(&to)?)?;
        }
    }
    Ok(())
}

/// Refuses a directory for backups that is inside the data directory.
pub(super) fn ensure_outside(data_dir: &Path, target: &Path) -> Result<(), Error> {
    if target.starts_with(data_dir) {
        return Err(Error::Refused("the directory must not be in the data directory".to_owned()));
    }
    Ok(())
}

/// The current second. If a backup has its name already, waits for the next one.
fn unused_second(node: &Node, target: &Path) -> Result<i64, Error> {
    for _ in 0..3 {
        let now_ms = node.clock.report().estimate().0;
        if !target.join(name_of(now_ms.div_euclid(1000))).exists() {
            return Ok(now_ms.div_euclid(1000));
        }
        // The server time may run a tenth slower.
        std::thread::sleep(Duration::from_millis(1000 - now_ms.rem_euclid(1000) as u64) * 9 / 8);
    }
    Err(Error::Refused(format!("{} has a backup of this second already", target.display())))
}

/// The node's newest backup in `target`, if it has a valid file list.
fn previous(target: &Path, node_id: u128) -> Result<Option<(PathBuf, FileList)>, Error> {
    let newest = all(target)?.into_iter().rfind(|(_, dir)| node_of(dir) == Some(node_id));
    Ok(newest.and_then(|(_, dir)| FileList::read(&dir).ok().flatten().map(|list| (dir, list))))
}

fn remove_drafts(target: &Path) -> io::Result<()> {
    for entry in fs::read_dir(target)? {
        let entry = entry?;
        if entry
            .file_name()
            .to_str()
            .and_then(|name| name.strip_suffix(DRAFT))
            .is_some_and(|name| second_of(name).is_some())
        {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// A backup that is being written.
pub(super) struct Draft<'d> {
    /// Its temporary directory.
    pub dir: &'d Path,
    /// The node's data directory.
    pub data_dir: &'d Path,
    /// Leaves the disk to clients between reads.
    pub pace: Pace,
    previous: Option<(PathBuf, FileList)>,
    list: FileList,
    written: Written,
}

impl Draft<'_> {
    fn fill(&mut self, node: &Node, remote: Option<&RemoteFiles>) -> Result<(), Error> {
        let dirs = node::cluster::files::COPIED_DIRS.map(|dir| self.dir.join(dir));
        dirs.iter().try_for_each(|dir| fs::create_dir_all(dir).at(dir))?;
        OWN_FILES.iter().try_for_each(|path| self.add_own_file(path))?;
        let (files, blobs) = node.copy_with_blobs().at(self.data_dir)?;
        // After the journal, so that it names every feature in there, even during an upgrade.
        self.add_own_file(node::manifest::MANIFEST_PATH)?;
        let active = files.iter().filter_map(|file| segment_number(&file.path)).max();
        let mut verified = BTreeSet::new();
        for file in files {
            let (from, to) = (self.data_dir.join(&file.path), self.dir.join(&file.path));
            let sealed = segment_number(&file.path).filter(|number| Some(*number) != active);
            if sealed.is_some() && self.link_previous(&file.path, &file.path, Some(file.bytes)) {
                verified.extend(sealed);
                continue;
            }
            let is_linked = sealed.is_some() && has_bytes(&from, file.bytes) && fs::hard_link(&from, &to).is_ok();
            if !is_linked {
                write_file(&to, |out| copy(&*file.file, file.bytes, out)).at(&to)?;
            }
            self.add(&file.path, is_linked)?;
        }
        match remote {
            Some(remote) => pieces::collect(remote, self)?,
            None if node.blobs.store.is_placed() => {
                return Err(Error::Refused("the cluster has begun to distribute its blob files; try again".to_owned()));
            }
            None => pieces::copy(&blobs, self)?,
        }
        drop(blobs);
        dirs.iter().try_for_each(|dir| env::sync_dir(dir).map(drop).at(dir))?;
        env::in_background(|| read_back(self.dir, &verified)).at(self.dir)??;
        self.list.write(self.dir)
    }

    /// Notes a blob file that the backup lacks.
    pub fn note_missing(&mut self, id: base::PieceId) {
        tracing::error!(%id, "a blob file is on no member that answers, so the backup lacks it");
        self.written.missing_count += 1;
    }

    /// Copies a small file of the data directory, if it exists.
    fn add_own_file(&mut self, path: &str) -> Result<(), Error> {
        let (from, to) = (self.data_dir.join(path), self.dir.join(path));
        let bytes = match fs::read(&from) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            read => read.at(&from)?,
        };
        write_file(&to, |file| file.write_all(&bytes)).at(&to)?;
        self.list.files.insert(path.to_owned(), Checksum::of(&bytes));
        Ok(())
    }

    /// Links the file `from` of the previous backup to `to`, if it is intact and has the expected length. Returns whether
    /// it did.
    pub fn link_previous(&mut self, from: &str, to: &str, expected_bytes: Option<u64>) -> bool {
        let Some((dir, list)) = &self.previous else { return false };
        let has_length = |checksum: &Checksum| expected_bytes.is_none_or(|bytes| bytes == checksum.bytes);
        let Some(checksum) = list.files.get(from).copied().filter(has_length) else { return false };
        let from = dir.join(from);
        if let Err(error) = checksum.verify(&from, Extent::Whole, Some(&self.pace)) {
            tracing::warn!(%error, "the previous backup is damaged; the new one takes this file from the data directory");
            return false;
        }
        if fs::hard_link(from, self.dir.join(to)).is_err() {
            return false;
        }
        self.list.files.insert(to.to_owned(), checksum);
        self.written.linked_bytes += checksum.bytes;
        true
    }

    /// Adds a file that was linked or copied from the data directory to the file list.
    pub fn add(&mut self, path: &str, is_linked: bool) -> Result<(), Error> {
        let checksum = Checksum::of_file(&self.dir.join(path), Some(&self.pace))?;
        self.list.files.insert(path.to_owned(), checksum);
        *(if is_linked { &mut self.written.linked_bytes } else { &mut self.written.copied_bytes }) += checksum.bytes;
        Ok(())
    }
}

fn has_bytes(path: &Path, bytes: u64) -> bool {
    fs::metadata(path).is_ok_and(|found| found.len() == bytes)
}

fn write_file(path: &Path, fill: impl FnOnce(&mut fs::File) -> io::Result<()>) -> io::Result<()> {
    let mut file = fs::File::create_new(path)?;
    fill(&mut file)?;
    file.sync_all()
}

fn copy(from: &dyn File, bytes: u64, to: &mut fs::File) -> io::Result<()> {
    let (mut buffer, pace) = (vec![0; COPIED_BYTES], Pace::default());
    let mut offset = 0;
    while offset < bytes {
        let wanted = buffer.len().min((bytes - offset) as usize);
        offset += pace.read(|| {
            let count = from.read_at(offset, &mut buffer[..wanted], ReadMode::Wait)?;
            if count == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
            }
            to.write_all(&buffer[..count])?;
            Ok(count as u64)
        })?;
    }
    Ok(())
}

/// Reads every record, and every value that a key points to, except in the `verified` segments: they match the checksums
/// of the previous backup, which was read back itself.
fn read_back(draft: &Path, verified: &BTreeSet<u32>) -> Result<(), Error> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(draft).at(draft)?.unhurried());
    let report = inspect::check_new(&disk, &|id| verified.contains(&id.0))?;
    match report.problems.first() {
        Some(problem) => Err(Error::Damaged(format!("the backup would be damaged: {problem}"))),
        None => Ok(()),
    }
}
