//! A temporary copy of a data directory, which a server can open and change without changing the original.
//!
//! A server never writes into a checkpoint or a complete journal segment, so these are symbolic links. The end of the
//! journal and the small files are copied. Files of blobs are left out, because an export does not read them.

use datadir::layout::{SHARDS_DIR, replica_dirs};
use datadir::offline;
use env::{DirLock, Disk, Entropy, RealEntropy};
use journal::shared;
use node::cluster::files::COPIED_DIRS;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

const LOCK_PATH: &str = "LOCK";
const SMALL_FILES: [&str; 5] = [
    node::manifest::MANIFEST_PATH,
    replication::MEMBERS_PATH,
    replication::FEATURES_PATH,
    replication::VOTE_PATH,
    node::inspect::SALVAGED_PATH,
];
/// Segments that recovery may write to: the last one and, after a crash while that was created, the one before it.
const OPEN_SEGMENTS_COUNT: usize = 2;

/// The copy. Dropping this value removes it.
pub(super) struct Scratch {
    path: PathBuf,
    /// Keeps servers out of the original, where they could remove linked files.
    _lock: Option<DirLock>,
}

impl Scratch {
    /// Copies `source` into a new directory in `parent`, which only its owner can read.
    pub fn copy(source: &dyn Disk, parent: &Path) -> io::Result<Scratch> {
        // A backup need not have a lock file, and may be read-only.
        let lock = source.open(LOCK_PATH).is_ok().then(|| source.lock(LOCK_PATH));
        let lock = lock.transpose().map_err(|error| io::Error::other(error.to_string()))?;
        let root = std::path::absolute(source.root())?;
        let path = parent.join(format!(".larder-export-{:016x}", RealEntropy.random_u64()?));
        fs::DirBuilder::new().mode(0o700).create(&path)?;
        let scratch = Scratch { path, _lock: lock };
        copy_shard(&root, &scratch.path)?;
        for dir in replica_dirs(&root).values().filter(|dir| offline::is_usable(dir)) {
            copy_shard(dir, &scratch.path.join(SHARDS_DIR).join(dir.file_name().unwrap_or_default()))?;
        }
        Ok(scratch)
    }

    /// The directory of the copy.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // A leftover takes little space, and the export has its own result.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Copies the files of one shard.
fn copy_shard(root: &Path, copy: &Path) -> io::Result<()> {
    fs::create_dir_all(copy)?;
    for name in SMALL_FILES.into_iter().filter(|name| root.join(name).exists()) {
        copy_file(&root.join(name), &copy.join(name))?;
    }
    for dir in COPIED_DIRS.into_iter().filter(|dir| root.join(dir).exists()) {
        fs::create_dir(copy.join(dir))?;
        // The server recreates temporary files under the same names.
        let mut names = env::RealDisk::open(root)?.list(dir)?;
        names.retain(|name| {
            Path::new(name).extension().is_some_and(|kind| kind == "seg" || kind == "ckpt" || kind == "keys")
        });
        let copied_count = if dir == journal::JOURNAL_DIR { OPEN_SEGMENTS_COUNT } else { 0 };
        for (index, name) in names.iter().rev().enumerate() {
            let (from, to) = (root.join(dir).join(name), copy.join(dir).join(name));
            if index < copied_count || !can_link(&from) || symlink(&from, &to).is_err() {
                copy_file(&from, &to)?;
            }
        }
    }
    for name in [shared::LOG_PATH, shared::MARKER_PATH].into_iter().filter(|name| root.join(name).exists()) {
        copy_file(&root.join(name), &copy.join(name))?;
    }
    // Now, so that only one copy of the log exists at a time.
    shared::replay(&env::RealDisk::open(copy)?).map_err(io::Error::other)
}

/// The server opens every file for writing, so it needs its own copy of a read-only file.
fn can_link(path: &Path) -> bool {
    fs::File::options().write(true).open(path).is_ok()
}

/// Copies the contents of a file, but not its permissions.
fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    io::copy(&mut fs::File::open(from)?, &mut fs::File::create_new(to)?).map(drop)
}
