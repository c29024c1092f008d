//! Writes a consistent snapshot of all keys to a temporary RDB file, for SYNC and PSYNC.
//!
//! ```text
//! checkpoints and journal ─► copy in DATA/snapshot.tmp ─► `larder export` in another process ─► dump.rdb
//! ```
//! The copy is what a crash would leave, so it is consistent, and clients are never paused. The other process keeps
//! only few keys and values in memory. It shares the server's limit, but no measurement of the server shows it. So its memory is
//! reserved while it runs.
//!
//! Deliberately not here: sending the file (`service::executor`), and its format (`rdb`).
//!
//! Invariant: one snapshot exists at a time, and its files and processes end with it.

use crate::backup::write;
use budget::{Charge, Part, Promise};
use config::redact::UserData;
use config::{SettingId, Settings};
use engine::role::ReplicaProfile;
use keyspace::Kind;
use node::cluster::files::CopiedFile;
use rdb::ReaderVersion;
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
/// The `maxmemory` of the export, beyond which it reads values from disk, is at most this, and at most a part of the server's limit.
const EXPORT_DATA_BYTES_MAX: u64 = 64 << 20;
const EXPORT_DATA_DIVISOR: u64 = 16;
/// What the export needs beside that: for its two processes, and for the values that it loads faster than they spill.
const EXPORT_PROCESSES_BYTES: u64 = 16 << 20;
const EXPORT_EXCESS_BYTES: u64 = 40 << 20;
/// That of Redis 7.4, the first with expiring fields.
const VERSION_DEFAULT: u16 = 12;
/// That of Redis 7.0.
const VERSION_MIN: u16 = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Parts of the reasons that `larder export` gives for data that no RDB file can hold.
const UNREPRESENTABLE: [&str; 4] = ["(a queue cannot", "(a type that", "(buckets of blobs", "(libraries that call"];

static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// What the reader of a snapshot can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dialect {
    pub(crate) version: ReaderVersion,
    has_json: bool,
    has_bloom: bool,
    /// It removes a key only when it is told to, because a later command may extend its life.
    is_replica: bool,
}

fn configured_version(settings: &Settings) -> Option<u16> {
    settings.text(const { SettingId::of("dump-rdb-version") }).parse().ok()
}

impl Dialect {
    /// That of `redis-cli --rdb`.
    pub(crate) fn of_download(settings: &Settings) -> Dialect {
        let max = configured_version(settings);
        let version = ReaderVersion { max: max.or(Some(VERSION_DEFAULT)), prefers_lowest: max.is_none() };
        Dialect { version, has_json: true, has_bloom: true, is_replica: false }
    }

    /// That of a replica. One that may be Redis 7.0 gets no later command, because it would discard the whole transaction.
    pub(crate) fn of_replica(settings: &Settings, profile: ReplicaProfile) -> Dialect {
        // Valkey announces its version. For Redis, 11 adds only a statistic, and the export takes it for Valkey.
        let configured = configured_version(settings).map(|max| if max == 11 { VERSION_MIN } else { max });
        let assumed = if profile.is_redis_8 { VERSION_DEFAULT } else { VERSION_MIN };
        let version =
            ReaderVersion { max: profile.rdb_version.or(configured).or(Some(assumed)), prefers_lowest: false };
        let modules = settings.text(const { SettingId::of("replica-modules") });
        let has = |module: &str| modules == module || modules == "all";
        Dialect { version, has_json: has("json"), has_bloom: has("bloom"), is_replica: true }
    }

    /// Whether it has keys of this type.
    pub(crate) fn holds(self, kind: Kind) -> bool {
        match kind {
            Kind::String | Kind::Hash | Kind::List | Kind::Set | Kind::SortedSet | Kind::Stream => true,
            Kind::Json => self.has_json,
            Kind::Bloom => self.has_bloom,
            Kind::Queue | Kind::NameBlock => false,
        }
    }

    fn export_flags(self) -> impl Iterator<Item = String> {
        let switches = [
            ("--lowest-version", self.version.prefers_lowest),
            ("--without=json", !self.has_json),
            ("--without=bloom", !self.has_bloom),
            ("--expired", self.is_replica),
        ];
        let version = self.version.max.map(|max| format!("--rdb-version={max}"));
        switches.into_iter().filter(|(_, is_on)| *is_on).map(|(flag, _)| flag.to_owned()).chain(version)
    }
}

/// A snapshot. Dropping it stops the export and removes its files.
pub(crate) struct Snapshot {
    dir: PathBuf,
    export: Option<Child>,
    memory: Option<(Promise, Charge)>,
    turn: Option<MutexGuard<'static, ()>>,
    is_partial: bool,
}

/// Removes what a crash has left of a snapshot in `data_dir`.
pub fn remove_leftover(data_dir: &Path) {
    // There is usually none. If it cannot be removed, the next snapshot reports that.
    let _ = fs::remove_dir_all(data_dir.join(DIR_NAME));
}

fn export_maxmemory() -> u64 {
    match env::cgroup::memory_bytes_max() {
        0 => EXPORT_DATA_BYTES_MAX,
        limit_bytes => EXPORT_DATA_BYTES_MAX.min(limit_bytes / EXPORT_DATA_DIVISOR),
    }
}

/// Reserves the memory of the export, if need be after spilling values. The promise keeps large commands out of it, and the charge the data.
fn reserve_memory(server: &Server) -> io::Result<Option<(Promise, Charge)>> {
    // Under `ulimit -d`, each process has a limit of its own.
    if env::cgroup::mapped_bytes_max().is_some() {
        return Ok(None);
    }
    let data_bytes: u64 = server.shards().local_nodes(&server.node).iter().map(|node| node.data_bytes()).sum();
    let loaded_bytes = export_maxmemory() + EXPORT_EXCESS_BYTES;
    // A value is in memory twice while it is sent from one process to the other.
    let bytes = (EXPORT_PROCESSES_BYTES + loaded_bytes.min(2 * data_bytes)) as usize;
    Part::Pages.make_room(bytes);
    let Some(promise) = Promise::ask(bytes) else {
        let why = format!("the server lacks the {} MiB of memory that the export needs", bytes.div_ceil(1 << 20));
        return Err(io::Error::new(io::ErrorKind::OutOfMemory, why));
    };
    Ok(Some((promise, Charge::new(Part::Pages, bytes))))
}

impl Snapshot {
    /// Writes a snapshot. Returns it with its RDB file. `pin` returns the files of shard 0, and is not called again if that is the only one.
    pub async fn write(
        server: Arc<Server>,
        dialect: Dialect,
        pin: impl Fn() -> io::Result<Vec<CopiedFile>> + Send + 'static,
    ) -> io::Result<(Snapshot, File)> {
        let turn = Some(ONE_AT_A_TIME.lock().await);
        let begin = move || {
            let data_dir = server.settings.data_dir();
            remove_leftover(&data_dir);
            let memory = reserve_memory(&server)?;
            let mut snapshot = Snapshot { dir: data_dir.join(DIR_NAME), export: None, memory, turn, is_partial: false };
            write::copy_keys(&server, &data_dir, &snapshot.dir.join("data"), pin)?;
            snapshot.export = Some(snapshot.start_export(dialect)?);
            io::Result::Ok(snapshot)
        };
        let mut snapshot = net::tasks::spawn_blocking(begin).await??;
        while snapshot.export.as_mut().map(Child::try_wait).transpose()?.flatten().is_none() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        snapshot.export = None;
        snapshot.memory = None;
        let file = snapshot.exported_file()?;
        Ok((snapshot, file))
    }

    /// Whether it lacks data that its reader cannot hold.
    pub(crate) fn is_partial(&self) -> bool {
        self.is_partial
    }

    fn start_export(&self, dialect: Dialect) -> io::Result<Child> {
        let summary = File::create(self.dir.join("summary"))?;
        let mut command = datadir::program::command();
        command.arg0("larder").arg("export").arg(self.dir.join("dump.rdb"));
        command.args(dialect.export_flags()).arg("--data-dir").arg(self.dir.join("data"));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"LARDER_")) {
            command.env_remove(name);
        }
        command.env("LARDER_MAXMEMORY", export_maxmemory().to_string());
        // The export starts a process of its own, which must be stopped with it.
        command.stdin(Stdio::null()).stderr(summary.try_clone()?).stdout(summary).process_group(0).spawn()
    }

    /// Opens the RDB file, unless it lacks something that it could have held.
    fn exported_file(&mut self) -> io::Result<File> {
        let summary = String::from_utf8_lossy(&fs::read(self.dir.join("summary"))?).into_owned();
        let failed = |line: Option<&str>| io::Error::other(line.unwrap_or("the export was stopped").to_owned());
        for line in
            summary.lines().filter(|line| line.starts_with("NOT WRITTEN") || line.starts_with("WRITTEN IN PART"))
        {
            if line.starts_with("NOT WRITTEN") && !UNREPRESENTABLE.iter().any(|reason| line.contains(reason)) {
                return Err(failed(Some(line)));
            }
            self.is_partial = true;
            tracing::warn!("the RDB file for SYNC is incomplete: {}", UserData(line));
        }
        // The file gets its name only when it is complete.
        File::open(self.dir.join("dump.rdb")).map_err(|_| failed(summary.lines().last()))
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        let (dir, export, turn) = (std::mem::take(&mut self.dir), self.export.take(), self.turn.take());
        let memory = self.memory.take();
        if let Some(export) = &export {
            // It may have ended already.
            let _ = kill_process_group(Pid::from_child(export), Signal::KILL);
        }
        // Removing large files takes too long for a thread of the runtime. Whatever stays is removed before the next one.
        let _ = std::thread::Builder::new().spawn(move || {
            drop(export.map(|mut export| export.wait()));
            drop(memory);
            drop(fs::remove_dir_all(dir));
            drop(turn);
        });
    }
}
