//! Files as the journal and checkpoints need them: reads and writes at a position, allocation ahead of use, and
//! separate syncs for data and for names.
//!
//! This is not a file system: there are no cursors, permissions or symbolic links. Paths are relative to the directory that the
//! [`Disk`] was opened on, with `/` between names.
//!
//! # What a disk promises, and nothing more
//! 1. A write that returned is seen by every later read of this machine, and survives the end of the process.
//! 2. It survives a power loss only after [`File::sync_data`]. Until then any part of it, down to a sector, may be
//!    lost, in any order.
//! 3. A new, renamed or removed name survives a power loss only after [`Disk::sync_dir`] of its directory.
//! 4. After a failed sync, the state of every unsynced byte is unknown for good (Rebello et al., ATC '20).
//!
//! A device that reports a sync and has not done it breaks rule 2. Nothing above can make up for that.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Whether a read may wait for the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// Wait for the device.
    Wait,
    /// Answer [`io::ErrorKind::WouldBlock`] unless all bytes are in memory.
    NoWait,
}

/// One open file. It stays readable after its name has been removed.
pub trait File: Send + Sync {
    /// Reads into `buf` from `offset` and returns the number of bytes. It is less than `buf` only at the end of the
    /// file.
    ///
    /// # Errors
    /// `WouldBlock` only in [`ReadMode::NoWait`]. The content of `buf` is then undefined.
    fn read_at(&self, offset: u64, buf: &mut [u8], mode: ReadMode) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`, growing the file when needed.
    ///
    /// # Errors
    /// Some of `bytes` may have been written. Writing the same again is safe.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes the file at least `bytes` long and reserves its space, so that no later write below `bytes` can run out of
    /// space. New bytes read as zero.
    ///
    /// Under copy-on-write, that holds only if the file system can turn it off for the file, which must be empty for that, and until a
    /// snapshot shares the file's space.
    ///
    /// # Errors
    /// `StorageFull` leaves what was there untouched; the file may have grown.
    fn allocate(&self, bytes: u64) -> io::Result<()>;

    /// Makes an empty file take `bytes` of the disk, even where [`File::allocate`] reserves nothing. Its content is undefined.
    fn occupy(&self, bytes: u64) -> io::Result<()> {
        self.allocate(bytes)
    }

    /// Cuts the file to `bytes` and frees the rest. If the file grows again, new bytes read as zero.
    fn truncate(&self, bytes: u64) -> io::Result<()>;

    /// Makes all written bytes, and the length needed to read them, survive power loss.
    ///
    /// # Errors
    /// Never call it again after an error: the next call may report success for bytes that are gone.
    fn sync_data(&self) -> io::Result<()>;

    /// The file's length.
    fn size_bytes(&self) -> io::Result<u64>;

    /// Tells the system to start writing these bytes to the device, and that nobody will read them soon. A hint: nothing
    /// waits, and nothing is durable.
    fn start_writeback(&self, _offset: u64, _bytes: u64) {}

    /// Tells the system to start reading these bytes into its cache. A hint: it does not wait for them.
    fn read_ahead(&self, _offset: u64, _bytes: u64) {}

    /// Whether the file is known to have lost its last name.
    fn is_deleted(&self) -> bool {
        false
    }
}

/// One directory tree that this process owns.
pub trait Disk: Send + Sync {
    /// The directory every path is relative to, for messages.
    fn root(&self) -> &Path;

    /// Creates a directory, and those above it, unless they exist.
    ///
    /// # Durability
    /// The names of the new directories survive power loss.
    fn create_dir(&self, path: &str) -> io::Result<()>;

    /// Creates an empty file; `AlreadyExists` when the name is taken.
    fn create_new(&self, path: &str) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &str) -> io::Result<Arc<dyn File>>;

    /// Names of the files in `dir`, sorted; directories are left out.
    fn list(&self, dir: &str) -> io::Result<Vec<String>>;

    /// Removes a file's name.
    fn remove(&self, path: &str) -> io::Result<()>;

    /// Renames `source` to `target` and replaces a file of that name. Every observer sees either the old file or the
    /// new one.
    fn rename(&self, source: &str, target: &str) -> io::Result<()>;

    /// Gives the file `source` a second name. `AlreadyExists` when `target` is taken. The file is removed with its last
    /// name.
    fn link(&self, source: &str, target: &str) -> io::Result<()>;

    /// Bytes that this process may still write.
    fn free_bytes(&self) -> io::Result<u64>;

    /// Whether the file system is known to have no inode for another file.
    fn lacks_inodes(&self) -> bool {
        false
    }

    /// Fails as the creation of a small file in `dir` would, as far as that can be predicted. Writes nothing to a disk
    /// that has room.
    fn probe(&self, _dir: &str) -> io::Result<()> {
        Ok(())
    }

    /// Creates a file without a name, whose space is freed when it is dropped. `None` if this disk has no such files.
    fn create_unnamed(&self) -> io::Result<Option<Arc<dyn File>>> {
        Ok(None)
    }

    /// Makes the names in `dir` (empty for the root) survive power loss.
    ///
    /// # Errors
    /// As [`File::sync_data`]. After an error for which [`crate::is_out_of_descriptors`] holds, nothing was tried and
    /// the call may be repeated.
    fn sync_dir(&self, dir: &str) -> io::Result<()>;

    /// Locks the directory for this process, until the lock is dropped or the process ends in any way. `path` names the
    /// file that carries the lock.
    fn lock(&self, path: &str) -> Result<DirLock, LockError>;
}

/// The lock of a directory. Dropping it unlocks the directory.
pub struct DirLock {
    _held: Box<dyn Send + Sync>,
}

impl DirLock {
    /// Wraps what keeps the directory locked while it exists.
    pub fn new(held: Box<dyn Send + Sync>) -> DirLock {
        DirLock { _held: held }
    }
}

impl fmt::Debug for DirLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DirLock")
    }
}

/// Why a directory could not be locked.
#[derive(Debug)]
pub enum LockError {
    /// Another process has it.
    Held {
        /// The directory.
        dir: PathBuf,
        /// The process id of the other process, as it wrote it into the file. Empty if it wrote none.
        holder: String,
    },
    /// The operating system refused.
    Io {
        /// The directory.
        dir: PathBuf,
        /// Its error.
        source: io::Error,
    },
}

impl fmt::Display for LockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LockError::Held { dir, holder } if holder.is_empty() => {
                write!(f, "the directory {} is in use by another process", dir.display())
            }
            LockError::Held { dir, holder } => {
                write!(f, "the directory {} is in use by another process, pid {holder}", dir.display())
            }
            LockError::Io { dir, source } => write!(f, "cannot lock the directory {}: {source}", dir.display()),
        }
    }
}

impl std::error::Error for LockError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            LockError::Held { .. } => None,
            LockError::Io { source, .. } => Some(source),
        }
    }
}

/// Replaces the file `path` by one with `bytes`, completely or not at all.
///
/// # Durability
/// On return the new content survives power loss. A crash before that leaves the old file or none, and perhaps a file
/// `<path>.tmp`, which the next call replaces.
/// # Cost
/// Two syncs, one of the file and one of its directory.
pub fn write_whole(disk: &dyn Disk, path: &str, bytes: &[u8]) -> io::Result<()> {
    replace(disk, path, bytes)?;
    disk.sync_dir(path.rsplit_once('/').map_or("", |(dir, _)| dir))
}

/// As [`write_whole`], without the sync of the directory. Returns the new file. After an error, `path` is unchanged.
pub fn replace(disk: &dyn Disk, path: &str, bytes: &[u8]) -> io::Result<Arc<dyn File>> {
    let draft = format!("{path}.tmp");
    match disk.remove(&draft) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = disk.create_new(&draft)?;
    file.write_at(0, bytes)?;
    file.sync_data()?;
    disk.rename(&draft, path)?;
    Ok(file)
}
