//! A directory of a simulated disk as a disk of its own, so that one power loss hits several journals.

use crate::SimDisk;
use env::{DirLock, Disk, File, LockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

struct Subdirectory {
    disk: SimDisk,
    name: String,
    root: PathBuf,
}

impl SimDisk {
    /// The files below the directory `name`.
    pub fn subdirectory(&self, name: &str) -> Arc<dyn Disk> {
        Arc::new(Subdirectory { disk: self.clone(), name: name.to_owned(), root: self.root().join(name) })
    }
}

impl Subdirectory {
    fn path(&self, path: &str) -> String {
        if path.is_empty() { self.name.clone() } else { format!("{}/{path}", self.name) }
    }
}

impl Disk for Subdirectory {
    fn root(&self) -> &Path {
        &self.root
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.disk.create_dir(&self.path(path))
    }

    fn create_new(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.disk.create_new(&self.path(path))
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.disk.open(&self.path(path))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.disk.list(&self.path(dir))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.disk.remove(&self.path(path))
    }

    fn rename(&self, source: &str, target: &str) -> io::Result<()> {
        self.disk.rename(&self.path(source), &self.path(target))
    }

    fn link(&self, source: &str, target: &str) -> io::Result<()> {
        self.disk.link(&self.path(source), &self.path(target))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.disk.sync_dir(&self.path(dir))
    }

    fn lock(&self, path: &str) -> Result<DirLock, LockError> {
        self.disk.lock(&self.path(path))
    }
}
