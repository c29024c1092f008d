//! The disk of this machine, through `rustix` and the standard library.
//!
//! It uses buffered I/O: the page cache is what lets an acknowledged write survive `kill -9` without a sync. No direct
//! I/O, no io_uring.

use std::fs;
use std::io::{self, IoSliceMut, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Access, Advice, AtFlags, FallocateFlags, FlockOperation, IFlags, Mode, OFlags, StatxFlags};
use rustix::io::{Errno, ReadWriteFlags};

use crate::disk::{DirLock, Disk, File, LockError, ReadMode};
use crate::pace::Pace;

/// Bytes written at once on a file system that cannot allocate, where zeros are written instead.
const ZEROS_BYTES: usize = 16 << 10;
/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;
/// `FS_NOCOMP_FL`, the attribute of `chattr +m`.
const NO_COMPRESSION: IFlags = IFlags::from_bits_retain(0x400);
/// A disk that has no room for a file of this size is full.
const PROBE_BYTES: u64 = 64 << 10;
/// On a file system without `O_TMPFILE`, an unnamed file has this name for a moment.
const UNNAMED_PATH: &str = "UNNAMED.tmp";

/// A directory of the operating system.
pub struct RealDisk {
    root: PathBuf,
    pace: Option<Arc<Pace>>,
}

/// Creates `path` and the directories above it, unless they exist, and makes their names durable.
fn create_dirs(path: &Path) -> io::Result<()> {
    let parents = parents_of_missing(path);
    fs::create_dir_all(path)?;
    parents.into_iter().try_for_each(|parent| sync_dir(&parent).map(drop))
}

/// Makes the names in a directory survive power loss. Returns false where the file system cannot, as with folders that a
/// virtual machine shares with its host: then names are as safe as that host keeps them.
pub fn sync_dir(path: &Path) -> io::Result<bool> {
    match fs::File::open(path)?.sync_all() {
        Ok(()) => Ok(true),
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::INVAL | Errno::BADF | Errno::OPNOTSUPP) => Ok(false),
            _ => Err(error),
        },
    }
}

/// The directories that get a new name in them when `path` and all missing directories above it are created. The lowest
/// comes first.
fn parents_of_missing(path: &Path) -> Vec<PathBuf> {
    let missing = path.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists());
    let parent = |dir: &Path| match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        _ => PathBuf::from("."),
    };
    missing.map(parent).collect()
}

impl RealDisk {
    /// Opens `root`. Creates it, and the directories above it, if they do not exist.
    ///
    /// # Durability
    /// The names of the directories created survive power loss.
    pub fn open(root: impl Into<PathBuf>) -> io::Result<RealDisk> {
        let root = root.into();
        create_dirs(&root)?;
        Ok(RealDisk { root, pace: None })
    }

    /// Reads of this disk's files rest in between. See [`Pace`].
    #[must_use]
    pub fn unhurried(self) -> RealDisk {
        RealDisk { pace: Some(Arc::default()), ..self }
    }

    fn file(&self, file: fs::File) -> Arc<dyn File> {
        Arc::new(RealFile { file, pace: self.pace.clone() })
    }

    fn path(&self, path: &str) -> PathBuf {
        assert!(!path.starts_with('/'), "paths are relative to the root");
        self.root.join(path)
    }
}

impl Disk for RealDisk {
    fn root(&self) -> &Path {
        &self.root
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        create_dirs(&self.path(path))
    }

    fn create_new(&self, path: &str) -> io::Result<Arc<dyn File>> {
        Ok(self.file(fs::File::options().read(true).write(true).create_new(true).open(self.path(path))?))
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        Ok(self.file(fs::File::options().read(true).write(true).open(self.path(path))?))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.path(dir))? {
            let entry = entry?;
            // All our names are UTF-8, so this is not one of them.
            if let (false, Ok(name)) = (entry.file_type()?.is_dir(), entry.file_name().into_string()) {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.path(path))
    }

    fn rename(&self, source: &str, target: &str) -> io::Result<()> {
        fs::rename(self.path(source), self.path(target))
    }

    fn link(&self, source: &str, target: &str) -> io::Result<()> {
        fs::hard_link(self.path(source), self.path(target))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let space = rustix::fs::statvfs(&self.root)?;
        Ok(space.f_bavail.saturating_mul(space.f_frsize))
    }

    fn lacks_inodes(&self) -> bool {
        rustix::fs::statvfs(&self.root).is_ok_and(|space| 0 < space.f_files && space.f_favail == 0)
    }

    fn probe(&self, dir: &str) -> io::Result<()> {
        let path = self.path(dir);
        drop(fs::File::open(&path)?);
        // These are only hints: a privileged process may write more, and some file systems report no space at all.
        if let Err(errno) = rustix::fs::access(&path, Access::WRITE_OK) {
            create_unnamed_in(&path).map_err(|_| errno)?;
        }
        if self.lacks_inodes() || self.free_bytes().is_ok_and(|bytes| bytes < PROBE_BYTES) {
            self.file(create_unnamed_in(&path)?).allocate(PROBE_BYTES)?;
        }
        Ok(())
    }

    fn create_unnamed(&self) -> io::Result<Option<Arc<dyn File>>> {
        Ok(Some(self.file(create_unnamed_in(&self.root)?)))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        sync_dir(&self.path(dir)).map(drop)
    }

    fn lock(&self, path: &str) -> Result<DirLock, LockError> {
        let refused = |source| LockError::Io { dir: self.root.clone(), source };
        let mut options = fs::File::options();
        let mut file =
            options.read(true).write(true).create(true).truncate(false).open(self.path(path)).map_err(refused)?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => {
                let mut holder = String::new();
                file.read_to_string(&mut holder).map_err(refused)?;
                return Err(LockError::Held { dir: self.root.clone(), holder: holder.trim().to_owned() });
            }
            Err(errno) => return Err(refused(errno.into())),
        }
        file.set_len(0).map_err(refused)?;
        // The process ID only serves messages, and a node must start on a full disk.
        _ = writeln!(file, "{}", std::process::id());
        Ok(DirLock::new(Box::new(file)))
    }
}

fn create_unnamed_in(dir: &Path) -> io::Result<fs::File> {
    let (flags, mode) = (OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR);
    match rustix::fs::open(dir, flags | OFlags::TMPFILE, mode) {
        Err(Errno::OPNOTSUPP | Errno::ISDIR | Errno::INVAL) => {
            let path = dir.join(UNNAMED_PATH);
            let file = rustix::fs::open(&path, flags | OFlags::CREATE, mode)?;
            match fs::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(file.into()),
            }
        }
        file => Ok(file?.into()),
    }
}

/// Whether an optional system call is unavailable: the file system or the kernel lacks it, or a seccomp filter denies it.
/// If the file itself is the cause of `EPERM`, the ordinary call that follows reports that.
fn is_unsupported(errno: Errno) -> bool {
    matches!(errno, Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM)
}

struct RealFile {
    file: fs::File,
    pace: Option<Arc<Pace>>,
}

impl RealFile {
    fn read_at_no_wait(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let read = loop {
            match rustix::io::preadv2(&self.file, &mut [IoSliceMut::new(buf)], offset, ReadWriteFlags::NOWAIT) {
                Err(Errno::INTR) => {}
                // Without the call or its flag, nothing tells whether the read would wait.
                Err(errno) if is_unsupported(errno) => return Err(io::ErrorKind::WouldBlock.into()),
                other => break other?,
            }
        };
        // A short read means the end of the file or the end of what is cached. Only the file's length tells which.
        let short = read < buf.len();
        if short && offset + (read as u64) < self.size_bytes()? {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(read)
    }

    fn read_at_wait(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buf.len() {
            match self.file.read_at(&mut buf[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    /// As `chattr +C`. Without it, btrfs needs free space for a write into allocated space.
    fn disable_copy_on_write(&self) -> io::Result<()> {
        let inherited = rustix::fs::ioctl_getflags(&self.file)?;
        let flags = inherited.difference(IFlags::COMPRESSED | NO_COMPRESSION);
        // btrfs refuses the attribute while the file has either of these.
        if flags != inherited {
            rustix::fs::ioctl_setflags(&self.file, flags)?;
        }
        Ok(rustix::fs::ioctl_setflags(&self.file, flags | IFlags::NOCOW)?)
    }

    /// Overwrites a file that takes less space than its length with random bytes, which no file system can compress or share.
    fn fill_if_sparse(&self) -> io::Result<()> {
        let metadata = self.file.metadata()?;
        if metadata.len() <= metadata.blocks() * STAT_BLOCK_BYTES {
            return Ok(());
        }
        let mut noise = vec![0; metadata.len() as usize];
        fs::File::open("/dev/urandom")?.read_exact(&mut noise)?;
        self.file.write_all_at(&noise, 0)
    }

    fn allocate_by_writing(&self, bytes: u64) -> io::Result<()> {
        let zeros = [0; ZEROS_BYTES];
        let mut offset = self.size_bytes()?;
        while offset < bytes {
            let chunk = ((bytes - offset) as usize).min(ZEROS_BYTES);
            self.file.write_all_at(&zeros[..chunk], offset)?;
            offset += chunk as u64;
        }
        Ok(())
    }
}

impl File for RealFile {
    fn read_at(&self, offset: u64, buf: &mut [u8], mode: ReadMode) -> io::Result<usize> {
        match mode {
            ReadMode::Wait => match &self.pace {
                None => self.read_at_wait(offset, buf),
                Some(pace) => pace.read_chunks(buf, |at, chunk| self.read_at_wait(offset + at as u64, chunk)),
            },
            ReadMode::NoWait => self.read_at_no_wait(offset, buf),
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        if self.size_bytes()? == 0 {
            // Most file systems lack this attribute, and do not need it.
            _ = self.disable_copy_on_write();
        }
        loop {
            match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), 0, bytes) {
                Ok(()) => return Ok(()),
                Err(Errno::INTR) => {}
                Err(errno) if is_unsupported(errno) => return self.allocate_by_writing(bytes),
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    fn occupy(&self, bytes: u64) -> io::Result<()> {
        self.allocate(bytes)?;
        self.fill_if_sparse()
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn is_deleted(&self) -> bool {
        // Not `fstat`: after a query of the timestamps, Linux updates them at the next write.
        let found =
            rustix::fs::statx(&self.file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::NLINK);
        found.is_ok_and(|found| found.stx_nlink == 0)
    }

    fn read_ahead(&self, offset: u64, bytes: u64) {
        // Without a length, the advice would apply to the rest of the file.
        let _ = rustix::fs::fadvise(&self.file, offset, std::num::NonZeroU64::new(bytes.max(1)), Advice::WillNeed);
    }

    fn start_writeback(&self, offset: u64, bytes: u64) {
        // Linux starts writing dirty pages here, and drops clean ones. Where it does not, more stays in memory.
        let _ = rustix::fs::fadvise(&self.file, offset, std::num::NonZeroU64::new(bytes), Advice::DontNeed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::write_whole;

    fn disk() -> (tempfile::TempDir, RealDisk) {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(dir.path().join("data")).unwrap();
        (dir, disk)
    }

    #[test]
    fn a_read_is_short_only_at_the_end_of_the_file() {
        let (_dir, disk) = disk();
        let file = disk.create_new("a").unwrap();
        file.write_at(4, b"tail").unwrap();
        for mode in [ReadMode::Wait, ReadMode::NoWait] {
            let mut buf = [0xff; 16];
            assert_eq!(file.read_at(2, &mut buf, mode).unwrap(), 6);
            assert_eq!(&buf[..6], b"\0\0tail");
            assert_eq!(file.read_at(8, &mut buf, mode).unwrap(), 0);
        }
    }

    #[test]
    fn allocated_bytes_read_as_zero_and_truncated_ones_stay_gone() {
        let (_dir, disk) = disk();
        let file = disk.create_new("a").unwrap();
        file.write_at(0, &[7; 100]).unwrap();
        file.allocate(5000).unwrap();
        assert_eq!(file.size_bytes().unwrap(), 5000);
        file.truncate(50).unwrap();
        file.allocate(100).unwrap();
        let mut buf = [1; 100];
        assert_eq!(file.read_at(0, &mut buf, ReadMode::Wait).unwrap(), 100);
        assert_eq!(buf[..50], [7; 50]);
        assert_eq!(buf[50..], [0; 50]);
    }

    #[test]
    fn allocation_without_the_system_call_writes_zeros_over_nothing() {
        let (_dir, disk) = disk();
        let file = fs::File::options().read(true).write(true).create_new(true).open(disk.path("a")).unwrap();
        let file = RealFile { file, pace: None };
        file.write_at(0, b"kept").unwrap();
        file.allocate_by_writing(ZEROS_BYTES as u64 + 10).unwrap();
        assert_eq!(file.size_bytes().unwrap(), ZEROS_BYTES as u64 + 10);
        let mut buf = [1; 8];
        assert_eq!(file.read_at(0, &mut buf, ReadMode::Wait).unwrap(), 8);
        assert_eq!(&buf, b"kept\0\0\0\0");
    }

    #[test]
    fn a_file_whose_allocation_has_reserved_nothing_is_filled() {
        let (_dir, disk) = disk();
        let file = RealFile { file: create_unnamed_in(disk.root()).unwrap(), pace: None };
        let stored_bytes = || file.file.metadata().unwrap().blocks() * STAT_BLOCK_BYTES;
        file.truncate(1 << 20).unwrap();
        assert!(stored_bytes() < 1 << 20);
        file.fill_if_sparse().unwrap();
        file.sync_data().unwrap();
        assert!(1 << 20 <= stored_bytes());
    }

    #[test]
    fn the_second_to_lock_is_told_which_directory_and_who_has_it() {
        let (_dir, disk) = disk();
        let held = disk.lock("LOCK").unwrap();
        let refused = disk.lock("LOCK").unwrap_err().to_string();
        assert!(refused.contains(&disk.root().display().to_string()), "{refused}");
        assert!(refused.contains(&std::process::id().to_string()), "{refused}");
        drop(held);
        disk.lock("LOCK").unwrap();
    }

    #[test]
    fn write_whole_replaces_and_leaves_no_draft() {
        let (_dir, disk) = disk();
        disk.create_dir("sub").unwrap();
        disk.create_new("sub/x.tmp").unwrap().write_at(0, &[1; 99]).unwrap();
        for content in [&b"first"[..], b"2nd"] {
            write_whole(&disk, "sub/x", content).unwrap();
            assert_eq!(fs::read(disk.path("sub/x")).unwrap(), content);
        }
        assert_eq!(disk.list("sub").unwrap(), ["x"]);
        assert_eq!(disk.list("").unwrap(), Vec::<String>::new());
    }

    #[test]
    fn every_directory_that_gains_a_name_is_synced_when_directories_are_created() {
        let dir = tempfile::tempdir().unwrap();
        let wanted = dir.path().join("a/b");
        assert_eq!(parents_of_missing(&wanted), [dir.path().join("a"), dir.path().to_owned()]);
        create_dirs(&wanted).unwrap();
        assert!(wanted.is_dir());
        assert_eq!(parents_of_missing(&wanted), Vec::<PathBuf>::new());
        assert_eq!(parents_of_missing(Path::new("no-such-dir/b")), [Path::new("no-such-dir"), Path::new(".")]);
    }

    /// The kernel answers EINVAL for /proc, as it does for the folders that VirtualBox shares.
    #[test]
    fn a_file_system_that_cannot_sync_directories_is_no_failure() {
        let proc = RealDisk { root: PathBuf::from("/proc"), pace: None };
        proc.sync_dir("").unwrap();
        assert!(!sync_dir(Path::new("/proc")).unwrap());
        let dir = tempfile::tempdir().unwrap();
        assert!(sync_dir(dir.path()).unwrap());
        assert_eq!(sync_dir(&dir.path().join("none")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn names_are_created_once_and_errors_keep_their_kind() {
        let (_dir, disk) = disk();
        disk.create_new("a").unwrap();
        assert_eq!(disk.create_new("a").err().unwrap().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(disk.open("b").err().unwrap().kind(), io::ErrorKind::NotFound);
        let open = disk.open("a").unwrap();
        open.write_at(0, b"x").unwrap();
        disk.rename("a", "b").unwrap();
        disk.remove("b").unwrap();
        assert_eq!(open.size_bytes().unwrap(), 1);
    }
}
