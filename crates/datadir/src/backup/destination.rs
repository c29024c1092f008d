//! The data directory that a restore fills.
//!
//! Invariant: unless the restore completes, everything that it created is removed again, and nothing else. If the process
//! is killed while it copies, the directory has no manifest, so no server opens it.

use super::LOCK_PATH;
use super::error::{At, Error};
use crate::data_dir;
use config::shell_word;
use env::{DirLock, Disk, RealDisk};
use node::cluster::files::COPIED_DIRS;
use node::{OpenError, inspect};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A data directory that is being restored. Dropping it without [`Destination::keep`] undoes the restore.
pub struct Destination {
    /// The directory.
    pub dir: PathBuf,
    /// The same directory, for the crates that read it.
    pub disk: Arc<dyn Disk>,
    lock: Option<DirLock>,
    files: Vec<PathBuf>,
    created_dirs: BTreeSet<PathBuf>,
}

impl Destination {
    /// Creates the directory if necessary, and locks it.
    ///
    /// # Errors
    /// It holds data or backups already, is in use, or cannot be written.
    pub fn create(dir: &Path) -> Result<Destination, Error> {
        super::ensure_no_backups_in(dir)?;
        let created_dirs = missing_dirs(dir).collect();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(dir).at(dir)?);
        if inspect::holds_data(&*disk)? || super::file_list::FileList::exists(dir) {
            let dir = shell_word(dir);
            return Err(Error::Refused(format!("{dir} holds data already; name a new directory with --data-dir")));
        }
        if let Some(held) = data_dir::lock_holder(dir) {
            return Err(OpenError::Lock(held).into());
        }
        let mut destination = Destination { dir: dir.to_owned(), disk, lock: None, files: Vec::new(), created_dirs };
        if !dir.join(LOCK_PATH).exists() {
            destination.add_file(LOCK_PATH)?;
        }
        destination.lock = Some(destination.disk.lock(LOCK_PATH).map_err(OpenError::Lock)?);
        COPIED_DIRS.iter().try_for_each(|name| destination.create_dir(&dir.join(name)))?;
        Ok(destination)
    }

    /// Registers a file that the caller is about to write, and creates its directory. Returns its full path.
    pub fn add_file(&mut self, path: impl AsRef<Path>) -> Result<PathBuf, Error> {
        let path = self.dir.join(path);
        path.parent().map_or(Ok(()), |dir| self.create_dir(dir))?;
        self.files.push(path.clone());
        Ok(path)
    }

    /// Registers the segments of the shard in `relative` after something was appended, which may have created new ones.
    pub fn add_segments(&mut self, relative: &Path) -> Result<(), Error> {
        self.files.extend(super::inventory::entries_of(&self.dir.join(relative).join(journal::JOURNAL_DIR))?);
        Ok(())
    }

    fn create_dir(&mut self, dir: &Path) -> Result<(), Error> {
        self.created_dirs.extend(missing_dirs(dir));
        fs::create_dir_all(dir).at(dir)
    }

    /// Makes the names of all files durable.
    pub fn sync(&self) -> Result<(), Error> {
        let dirs: BTreeSet<&Path> =
            self.files.iter().chain(&self.created_dirs).filter_map(|path| path.parent()).collect();
        let mut inside = dirs.into_iter().filter(|dir| dir.starts_with(&self.dir));
        inside.try_for_each(|dir| env::sync_dir(dir).map(drop).at(dir))
    }

    /// Releases the lock, for checks that take it themselves.
    pub fn unlock(&mut self) {
        self.lock = None;
    }

    /// Completes the restore.
    pub fn keep(mut self) {
        self.files.clear();
        self.created_dirs.clear();
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        // The manifest was added last and goes first, so that no server opens the rest. Errors are ignored: the restore
        // reports the error that made it fail.
        for file in self.files.iter().rev() {
            let _ = fs::remove_file(file);
        }
        for dir in self.created_dirs.iter().rev() {
            let _ = fs::remove_dir(dir);
        }
    }
}

/// `dir` and its ancestors, as far as they do not exist.
fn missing_dirs(dir: &Path) -> impl Iterator<Item = PathBuf> {
    dir.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists()).map(Path::to_owned)
}
