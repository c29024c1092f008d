//! Keeps a server's data out of the page cache: with a memory cgroup, or else with `posix_fadvise`.
//!
//! Existing cgroups are never changed. So with version 2, the benchmark's own group must already pass the memory
//! controller to its children. Of the groups that contain processes, only the root can do that.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use rustix::fs::{Advice, fadvise};

use crate::error::Error;

/// The pause between two drops of the page cache.
pub const DROP_INTERVAL: Duration = Duration::from_millis(100);

/// A child of this process's memory cgroup. Dropping it removes it.
pub struct Cgroup {
    /// Its directory.
    pub dir: PathBuf,
}

impl Cgroup {
    /// Creates a group that may use `limit_bytes` of memory, and no swap space.
    pub fn create(name: &str, limit_bytes: u64) -> Result<Self, Error> {
        let groups = fs::read_to_string("/proc/self/cgroup").map_err(Error::io("read /proc/self/cgroup"))?;
        let (parent, [limit, swap]) = own_group(&groups)
            .ok_or_else(|| Error::Io { op: "find the memory cgroup", source: ErrorKind::NotFound.into() })?;
        let dir = Path::new(&parent).join(format!("larder-bench-{}-{name}", std::process::id()));
        fs::create_dir(&dir).map_err(Error::io("create a cgroup"))?;
        let group = Self { dir };
        fs::metadata(group.dir.join(limit)).map_err(Error::io("use the memory controller in a new cgroup"))?;
        fs::write(group.dir.join(limit), limit_bytes.to_string()).map_err(Error::io("limit a cgroup"))?;
        if group.dir.join(swap).exists() {
            fs::write(group.dir.join(swap), "0").map_err(Error::io("disable swapping in a cgroup"))?;
        }
        Ok(group)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.dir) {
            eprintln!("cannot remove {}: {error}", self.dir.display());
        }
    }
}

/// Parses `/proc/self/cgroup`. Returns the memory cgroup's directory, and the files that limit memory and swapping.
fn own_group(groups: &str) -> Option<(String, [&'static str; 2])> {
    if let Some((_, path)) = groups.lines().find_map(|line| line.split_once(":memory:")) {
        return Some((format!("/sys/fs/cgroup/memory{path}"), ["memory.limit_in_bytes", "memory.swappiness"]));
    }
    let path = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    Some((format!("/sys/fs/cgroup{path}"), ["memory.max", "memory.swap.max"]))
}

/// Runs `work`, and keeps dropping the cached pages of the files under `dir` meanwhile.
pub fn drop_during<T>(dir: &Path, work: impl FnOnce() -> T) -> T {
    drop_pages(dir);
    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(DROP_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                drop_pages(dir);
            }
        });
        work()
    })
}

/// Ignores errors, because compaction deletes files at any time.
fn drop_pages(dir: &Path) {
    for path in fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            drop_pages(&path);
        } else if let Ok(file) = File::open(&path) {
            let _ = fadvise(&file, 0, None, Advice::DontNeed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hierarchy_with_the_memory_controller_is_chosen() {
        assert_eq!(own_group("4:memory:/a\n0::/b\n").unwrap().0, "/sys/fs/cgroup/memory/a");
        assert_eq!(own_group("0::/b\n").unwrap().0, "/sys/fs/cgroup/b");
        assert_eq!(own_group("1:cpu:/\n"), None);
    }
}
