//! SYNC: writes a consistent snapshot of all keys to a temporary RDB file, for `redis-cli --rdb`.
//!
//! ```text
//! checkpoints and journal ─► copy in DATA/snapshot.tmp ─► `larder export` in another process ─► dump.rdb
//! ```
//! The copy is what a crash would leave, so it is consistent, and clients are never paused. The other process keeps
//! only few keys and values in memory.
//!
//! Deliberately not here: sending the file (`service::executor`), and its format (`rdb`).
//!
//! Invariant: one snapshot exists at a time, and its files and processes end with it.

use crate::backup::write;
use config::redact::UserData;
use rustix::process::{Pid, Signal, kill_process_group};
use service::Server;
use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};

/// The temporary directory, inside the data directory.
const DIR_NAME: &str = "snapshot.tmp";
/// The memory limit of the exporting process, beyond which it reads values from disk.
const EXPORT_MEMORY: &str = "64mb";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Parts of the reasons that `larder export` gives for data that no RDB file can hold.
const UNREPRESENTABLE: [&str; 3] = ["(a queue cannot", "(buckets of blobs", "(libraries that call"];

static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// A snapshot. Dropping it stops the export and removes its files.
pub(crate) struct Snapshot {
    dir: PathBuf,
    export: Option<Child>,
    turn: Option<MutexGuard<'static, ()>>,
}

/// Removes what a crash has left of a snapshot in `data_dir`.
pub fn remove_leftover(data_dir: &Path) {
    // There is usually none. If it cannot be removed, the next snapshot reports that.
    let _ = fs::remove_dir_all(data_dir.join(DIR_NAME));
}

impl Snapshot {
    /// Writes a snapshot. Returns it with its RDB file.
    pub async fn write(server: Arc<Server>) -> io::Result<(Snapshot, File)> {
        let turn = Some(ONE_AT_A_TIME.lock().await);
        let begin = move || {
            let data_dir = server.settings.data_dir();
            remove_leftover(&data_dir);
            let mut snapshot = Snapshot { dir: data_dir.join(DIR_NAME), export: None, turn };
            write::copy_keys(&server, &data_dir, &snapshot.dir.join("data"))?;
            snapshot.export = Some(snapshot.start_export()?);
            io::Result::Ok(snapshot)
        };
        let mut snapshot = net::tasks::spawn_blocking(begin).await??;
        while snapshot.export.as_mut().map(Child::try_wait).transpose()?.flatten().is_none() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        snapshot.export = None;
        let file = snapshot.exported_file()?;
        Ok((snapshot, file))
    }

    fn start_export(&self) -> io::Result<Child> {
        let summary = File::create(self.dir.join("summary"))?;
        let mut command = datadir::program::command();
        command.arg0("larder").arg("export").arg(self.dir.join("dump.rdb"));
        command.args(["--rdb-version", "12", "--lowest-version", "--data-dir"]).arg(self.dir.join("data"));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"LARDER_")) {
            command.env_remove(name);
        }
        command.env("LARDER_MAXMEMORY", EXPORT_MEMORY);
        // The export starts a process of its own, which must be stopped with it.
        command.stdin(Stdio::null()).stderr(summary.try_clone()?).stdout(summary).process_group(0).spawn()
    }

    /// Opens the RDB file, unless it lacks something that it could have held.
    fn exported_file(&self) -> io::Result<File> {
        let summary = String::from_utf8_lossy(&fs::read(self.dir.join("summary"))?).into_owned();
        let failed = |line: Option<&str>| io::Error::other(line.unwrap_or("the export was stopped").to_owned());
        for line in
            summary.lines().filter(|line| line.starts_with("NOT WRITTEN") || line.starts_with("WRITTEN IN PART"))
        {
            if line.starts_with("NOT WRITTEN") && !UNREPRESENTABLE.iter().any(|reason| line.contains(reason)) {
                return Err(failed(Some(line)));
            }
            tracing::warn!("the RDB file for SYNC is incomplete: {}", UserData(line));
        }
        // The file gets its name only when it is complete.
        File::open(self.dir.join("dump.rdb")).map_err(|_| failed(summary.lines().last()))
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        let (dir, export, turn) = (std::mem::take(&mut self.dir), self.export.take(), self.turn.take());
        if let Some(export) = &export {
            // It may have ended already.
            let _ = kill_process_group(Pid::from_child(export), Signal::KILL);
        }
        // Removing large files takes too long for a thread of the runtime. Whatever stays is removed before the next one.
        let _ = std::thread::Builder::new().spawn(move || {
            drop(export.map(|mut export| export.wait()));
            drop(fs::remove_dir_all(dir));
            drop(turn);
        });
    }
}
