//! Temporary directories in the data directory, in which files are collected and verified before they are sent.

use super::error::{At, Error};
use env::{Entropy, RealEntropy};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const STAGING_DIR: &str = "staging";

/// A temporary directory. Dropping it removes it.
pub struct Staging(pub PathBuf);

impl Staging {
    /// Creates a directory with a random name.
    pub fn new(data_dir: &Path) -> Result<Staging, Error> {
        let dir = data_dir.join(STAGING_DIR).join(format!("{:016x}", RealEntropy.random_u64().at(data_dir)?));
        std::fs::create_dir_all(&dir).at(&dir)?;
        Ok(Staging(dir))
    }

    /// Creates one in the system's directory for temporary files, for a tool that has no data directory.
    pub fn outside() -> Result<Staging, Error> {
        let parent = std::env::temp_dir();
        let dir = parent.join(format!("larder-{:016x}", RealEntropy.random_u64().at(&parent)?));
        std::fs::DirBuilder::new().mode(0o700).create(&dir).at(&dir)?;
        Ok(Staging(dir))
    }

    /// Removes what an earlier process has left.
    pub fn clear(data_dir: &Path) -> Result<(), Error> {
        super::remove_dir_if_exists(&data_dir.join(STAGING_DIR))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // The next start tries again.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
