//! A disk in memory that records every operation and simulates faults.
//!
//! It keeps the content that a process sees. What would be left after a crash is computed from the trace (see `crash`).
//! A file takes the space that was allocated or written, or its length.
//!
//! # Invariants
//! - The same calls give the same trace and the same content.
//! - A failed operation is not in the trace, except a sync, which may have done anything.
//!
//! Not simulated: the latency of a device, and failed reads other than by [`Fault`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::{DirLock, Disk, File, LockError, ReadMode};
use parking_lot::Mutex;

/// A device writes this many bytes completely or not at all.
pub const SECTOR_BYTES: usize = 512;

/// One operation that reached the disk. Files are numbered as they are created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// A new, empty file.
    Create {
        /// Its number.
        file: usize,
        /// Its name.
        path: String,
    },
    /// Bytes written.
    Write {
        /// In which file.
        file: usize,
        /// From this offset on.
        offset: u64,
        /// The bytes.
        bytes: Vec<u8>,
    },
    /// The file was made at least this long.
    Allocate {
        /// The file.
        file: usize,
        /// The length.
        bytes: u64,
    },
    /// The file was cut, or grown with zeros, to this length.
    Truncate {
        /// The file.
        file: usize,
        /// The length.
        bytes: u64,
    },
    /// The file's bytes and length were made durable.
    SyncData {
        /// The file.
        file: usize,
    },
    /// A name was removed.
    Remove {
        /// The name.
        path: String,
    },
    /// A file was renamed.
    Rename {
        /// The old name.
        source: String,
        /// The new name.
        target: String,
    },
    /// A file got a second name.
    Link {
        /// The file.
        file: usize,
        /// That name.
        path: String,
    },
    /// A bit was flipped by a fault of the device.
    Flip {
        /// In which file.
        file: usize,
        /// The bit.
        bit: usize,
    },
    /// A directory's names were made durable.
    SyncDir {
        /// The directory.
        dir: String,
    },
}

/// A fault to simulate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Every sync of a file from now on fails.
    Sync,
    /// Every sync of a directory from now on fails.
    SyncDir,
    /// Every write from now on fails with an input/output error.
    Write,
    /// Every write into a file from now on finds no space, as on a copy-on-write file system.
    WriteSpace,
    /// Every read from now on fails with an input/output error.
    Read,
    /// No file can be created or opened, and no directory synced, because there are no file descriptors left.
    Descriptors,
    /// Nothing is cached: every read that may not wait answers `WouldBlock`.
    Cold,
}

const EMFILE: i32 = 24;

/// A disk in memory. Clones share its content, like two handles of one device.
#[derive(Clone)]
pub struct SimDisk {
    shared: Arc<Mutex<Inner>>,
    root: PathBuf,
}

pub(crate) struct Inner {
    pub(crate) files: Vec<Vec<u8>>,
    pub(crate) names: BTreeMap<String, usize>,
    dirs: BTreeSet<String>,
    /// The content before the first operation of the trace.
    pub(crate) base_files: Vec<Vec<u8>>,
    pub(crate) base_names: BTreeMap<String, usize>,
    pub(crate) trace: Vec<Op>,
    capacity_bytes: u64,
    faults: BTreeSet<Fault>,
    refused_open_count: u32,
    /// The files and offsets that were read ahead.
    read_ahead: BTreeSet<(usize, u64)>,
    unannounced_count: usize,
    /// The files and offsets that `Fault::Read` spares, and how many it may.
    spared_reads: BTreeSet<(usize, u64)>,
    spared_count_max: usize,
    /// It also spares what was written from this operation of the trace on.
    spared_from: Option<usize>,
    locks: BTreeSet<String>,
}

impl SimDisk {
    /// An empty disk without limits.
    pub fn new() -> SimDisk {
        SimDisk::holding(BTreeMap::new())
    }

    /// A disk with these files, all durable.
    pub fn holding(content: BTreeMap<String, Vec<u8>>) -> SimDisk {
        let dirs = content.keys().filter_map(|path| path.rsplit_once('/')).map(|(dir, _)| dir.to_owned()).collect();
        let names: BTreeMap<String, usize> = content.keys().cloned().zip(0..).collect();
        let files: Vec<Vec<u8>> = content.into_values().collect();
        let inner = Inner {
            base_files: files.clone(),
            base_names: names.clone(),
            files,
            names,
            dirs,
            trace: Vec::new(),
            capacity_bytes: u64::MAX,
            faults: BTreeSet::new(),
            refused_open_count: 0,
            read_ahead: BTreeSet::new(),
            unannounced_count: 0,
            spared_reads: BTreeSet::new(),
            spared_count_max: 0,
            spared_from: None,
            locks: BTreeSet::new(),
        };
        SimDisk { shared: Arc::new(Mutex::new(inner)), root: PathBuf::from("sim") }
    }

    /// The next `count` attempts to open a file fail for lack of descriptors.
    pub fn refuse_opens(&self, count: u32) {
        self.shared.lock().refused_open_count = count;
    }

    /// The number of waiting reads so far that no [`File::read_ahead`] had announced.
    pub fn unannounced_read_count(&self) -> usize {
        self.shared.lock().unannounced_count
    }

    /// Every named file and its content, as a running process sees it.
    pub fn content(&self) -> BTreeMap<String, Vec<u8>> {
        let inner = self.shared.lock();
        inner.names.iter().map(|(path, file)| (path.clone(), inner.files[*file].clone())).collect()
    }

    /// Flips one bit, as a faulty device does.
    ///
    /// # Panics
    /// When there is no such bit.
    pub fn flip_bit(&self, path: &str, bit: usize) {
        let mut inner = self.shared.lock();
        let file = inner.names[path];
        inner.files[file][bit / 8] ^= 1 << (bit % 8);
        inner.trace.push(Op::Flip { file, bit });
    }

    /// Limits how many bytes the files may have together. Raise the limit to simulate freed space.
    pub fn set_capacity_bytes(&self, bytes: u64) {
        self.shared.lock().capacity_bytes = bytes;
    }

    /// Bytes the files have together.
    pub fn used_bytes(&self) -> u64 {
        self.shared.lock().used_bytes()
    }

    /// Simulates a fault from now on.
    pub fn inject(&self, fault: Fault) {
        self.shared.lock().faults.insert(fault);
    }

    /// Simulates [`Fault::Read`] for all but the next `count` places that are read, and for all but what is written from now on.
    pub fn fail_reads_after(&self, count: usize) {
        let mut inner = self.shared.lock();
        inner.spared_reads.clear();
        inner.spared_count_max = count;
        inner.spared_from = Some(inner.trace.len());
        inner.faults.insert(Fault::Read);
    }

    /// Ends a fault.
    pub fn heal(&self, fault: Fault) {
        self.shared.lock().faults.remove(&fault);
    }

    /// All operations so far.
    pub fn trace(&self) -> Vec<Op> {
        self.shared.lock().trace.clone()
    }

    /// Number of operations so far: a moment at which to cut.
    pub fn trace_count(&self) -> usize {
        self.shared.lock().trace.len()
    }

    pub(crate) fn with<R>(&self, look: impl FnOnce(&Inner) -> R) -> R {
        look(&self.shared.lock())
    }
}

impl Default for SimDisk {
    fn default() -> SimDisk {
        SimDisk::new()
    }
}

impl Inner {
    fn used_bytes(&self) -> u64 {
        let named: BTreeSet<usize> = self.names.values().copied().collect();
        named.into_iter().map(|file| self.files[file].len() as u64).sum()
    }

    fn fail_on(&self, fault: Fault) -> io::Result<()> {
        if self.faults.contains(&fault) {
            return Err(io::Error::other(format!("injected fault: {fault:?}")));
        }
        Ok(())
    }

    fn spares(&self, read_file: usize, at: u64) -> bool {
        let has_it = |op: &Op| match op {
            Op::Write { file, offset, bytes } => {
                *file == read_file && (*offset..offset + bytes.len() as u64).contains(&at)
            }
            _ => false,
        };
        self.spared_reads.contains(&(read_file, at))
            || self.spared_from.is_some_and(|from| self.trace[from..].iter().any(has_it))
    }

    fn fail_without_descriptors(&self) -> io::Result<()> {
        if self.faults.contains(&Fault::Descriptors) { Err(io::Error::from_raw_os_error(EMFILE)) } else { Ok(()) }
    }

    fn grow(&mut self, file: usize, bytes: u64) -> io::Result<()> {
        let more = bytes.saturating_sub(self.files[file].len() as u64);
        if more == 0 {
            return Ok(());
        }
        if self.capacity_bytes < self.used_bytes() + more {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.files[file].resize(bytes as usize, 0);
        Ok(())
    }

    fn file(&self, path: &str) -> io::Result<usize> {
        self.names.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Disk for SimDisk {
    fn root(&self) -> &Path {
        &self.root
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.shared.lock().dirs.insert(path.to_owned());
        Ok(())
    }

    fn create_new(&self, path: &str) -> io::Result<Arc<dyn File>> {
        let mut inner = self.shared.lock();
        inner.fail_without_descriptors()?;
        if inner.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let file = inner.files.len();
        inner.files.push(Vec::new());
        inner.names.insert(path.to_owned(), file);
        inner.trace.push(Op::Create { file, path: path.to_owned() });
        Ok(Arc::new(SimFile { shared: Arc::clone(&self.shared), file }))
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        let mut inner = self.shared.lock();
        if let Some(count) = inner.refused_open_count.checked_sub(1) {
            inner.refused_open_count = count;
            return Err(io::Error::from_raw_os_error(EMFILE));
        }
        inner.fail_without_descriptors()?;
        let file = inner.file(path)?;
        Ok(Arc::new(SimFile { shared: Arc::clone(&self.shared), file }))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let inner = self.shared.lock();
        if !dir.is_empty() && !inner.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inside = |path: &String| {
            let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
            (parent == dir).then(|| name.to_owned())
        };
        Ok(inner.names.keys().filter_map(inside).collect())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let mut inner = self.shared.lock();
        inner.file(path)?;
        inner.names.remove(path);
        inner.trace.push(Op::Remove { path: path.to_owned() });
        Ok(())
    }

    fn rename(&self, source: &str, target: &str) -> io::Result<()> {
        let mut inner = self.shared.lock();
        let file = inner.file(source)?;
        inner.names.remove(source);
        inner.names.insert(target.to_owned(), file);
        inner.trace.push(Op::Rename { source: source.to_owned(), target: target.to_owned() });
        Ok(())
    }

    fn link(&self, source: &str, target: &str) -> io::Result<()> {
        let mut inner = self.shared.lock();
        let file = inner.file(source)?;
        if inner.names.contains_key(target) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        inner.names.insert(target.to_owned(), file);
        inner.trace.push(Op::Link { file, path: target.to_owned() });
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let inner = self.shared.lock();
        Ok(inner.capacity_bytes.saturating_sub(inner.used_bytes()))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let mut inner = self.shared.lock();
        inner.fail_without_descriptors()?;
        inner.fail_on(Fault::Sync)?;
        inner.fail_on(Fault::SyncDir)?;
        inner.trace.push(Op::SyncDir { dir: dir.to_owned() });
        Ok(())
    }

    fn lock(&self, path: &str) -> Result<DirLock, LockError> {
        if !self.shared.lock().locks.insert(path.to_owned()) {
            return Err(LockError::Held { dir: self.root.clone(), holder: String::new() });
        }
        Ok(DirLock::new(Box::new(SimLock { shared: Arc::clone(&self.shared), path: path.to_owned() })))
    }
}

struct SimLock {
    shared: Arc<Mutex<Inner>>,
    path: String,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.shared.lock().locks.remove(&self.path);
    }
}

struct SimFile {
    shared: Arc<Mutex<Inner>>,
    file: usize,
}

impl File for SimFile {
    fn read_at(&self, offset: u64, buf: &mut [u8], mode: ReadMode) -> io::Result<usize> {
        let mut inner = self.shared.lock();
        if inner.spared_reads.len() < inner.spared_count_max {
            inner.spared_reads.insert((self.file, offset));
        }
        if inner.faults.contains(&Fault::Read) && !inner.spares(self.file, offset) {
            inner.fail_on(Fault::Read)?;
        }
        inner.unannounced_count +=
            usize::from(mode == ReadMode::Wait && !inner.read_ahead.remove(&(self.file, offset)));
        if mode == ReadMode::NoWait && inner.faults.contains(&Fault::Cold) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let bytes = inner.files[self.file].get(offset as usize..).unwrap_or_default();
        let count = bytes.len().min(buf.len());
        buf[..count].copy_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn read_ahead(&self, offset: u64, _bytes: u64) {
        self.shared.lock().read_ahead.insert((self.file, offset));
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut inner = self.shared.lock();
        inner.fail_on(Fault::Write)?;
        if inner.faults.contains(&Fault::WriteSpace) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let end = offset + bytes.len() as u64;
        inner.grow(self.file, end)?;
        inner.files[self.file][offset as usize..end as usize].copy_from_slice(bytes);
        inner.trace.push(Op::Write { file: self.file, offset, bytes: bytes.to_vec() });
        Ok(())
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        let mut inner = self.shared.lock();
        inner.grow(self.file, bytes)?;
        inner.trace.push(Op::Allocate { file: self.file, bytes });
        Ok(())
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        let mut inner = self.shared.lock();
        inner.grow(self.file, bytes)?;
        inner.files[self.file].truncate(bytes as usize);
        inner.trace.push(Op::Truncate { file: self.file, bytes });
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut inner = self.shared.lock();
        inner.fail_on(Fault::Sync)?;
        inner.trace.push(Op::SyncData { file: self.file });
        Ok(())
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.shared.lock().files[self.file].len() as u64)
    }
}
