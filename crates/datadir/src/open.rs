//! Opening the data directory: options from settings, progress in the log, and the exit status if it fails.

use crate::backup::{self, origin};
use crate::exit_status::{exit_of, exit_of_journal};
use crate::{data_dir, sizes};
use config::exit::{self, Exit};
use config::{SettingId, Settings, Source};
use env::{RealClock, RealEntropy};
use node::{MemoryLimit, Node, OpenError, Options, Progress};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Once the journal has grown by this much, checkpoints are written, unless the last ones were larger. This limits how
/// much a restart replays.
const CHECKPOINT_BYTES: u64 = 256 << 20;

/// The options of a node that stops the process if its journal fails.
pub fn options(settings: &Settings, memory: MemoryLimit) -> Options {
    Options {
        partition_count: settings.partition_count(),
        segment_bytes: sizes::segment_bytes(settings),
        sync: settings.sync(),
        memory,
        checkpoint_bytes: CHECKPOINT_BYTES,
        pieces: keyspace::database::PieceLimits::STANDARD,
        fatal: Box::new(stop_for),
    }
}

/// Stops the process, because its journal has failed.
pub fn stop_for(error: &journal::Error) {
    exit::stop(exit_of_journal(error), &error.to_string());
}

/// Opens the data directory that `settings` name.
pub fn open_node(settings: &Settings, memory: MemoryLimit) -> Result<Node, OpenError> {
    let data_dir = settings.data_dir();
    data_dir::ensure_segments_fit(&data_dir, settings.segment_bytes())?;
    let disk = data_dir::create(&data_dir)?;
    if backup::adopt(&data_dir)? {
        tracing::warn!(
            dir = %data_dir.display(),
            "this backup was verified and is now a data directory, no longer a backup; `larder restore` would have kept it"
        );
    }
    origin::separate_copy(settings);
    if let Ok(false) = env::sync_dir(&data_dir) {
        tracing::warn!(
            dir = %data_dir.display(),
            "the file system cannot sync directories: a power failure may lose new files, including \
             acknowledged writes"
        );
    }
    let fatal = Box::new({
        let data_dir = data_dir.clone();
        move |error: &journal::Error| {
            crate::retirement::restart_if_replaceable(&data_dir, error);
            stop_for(error);
        }
    });
    let limit_mib = memory.spill_bytes() >> 20;
    if settings.memory_bytes_max() == 0 && memory.spill_bytes() != 0 {
        tracing::info!(limit_mib, "`maxmemory` is not set; values spill to disk above this limit");
    } else if (1..memory.bytes_max).contains(&memory.spill_bytes()) {
        tracing::info!(
            limit_mib,
            "`maxmemory` does not fit the process's memory; values spill to disk above this limit"
        );
    }
    let options = Options { fatal, ..options(settings, memory) };
    let started = Instant::now();
    let log = ProgressLog { last: Mutex::new(started) };
    let (is_new, is_standby) = (!data_dir::holds_data(&data_dir), backup::standby::state::is_standby(&data_dir)?);
    let mut node = Node::open(disk, Arc::new(RealClock::new()), &RealEntropy, options, &log)?;
    if is_standby {
        node.begin_standby();
    }
    node.set_compression(settings.compression());
    if let Err(error) = node.upgrade_at_start() {
        tracing::warn!(%error, "cannot upgrade the data directory; the next start tries again");
    }
    // After the upgrade, because an earlier release would take the raise for damage.
    if !is_new {
        node.raise_after_unclean_stop()?;
    }
    node.limit_disk_reserve(sizes::reserve_bytes_max(settings));
    if let Some(torn) = &node.recovered.torn {
        tracing::warn!("the journal ends with a torn write, as after a crash: {torn} were truncated");
    }
    let (asked, found) = (settings.partition_count(), node.keyspace.partition_count());
    if asked != found && settings.entry(SettingId::of("partitions")).source != Source::Default {
        tracing::warn!(
            "the data directory has {found} partitions; --partitions {asked} applies only to a new directory"
        );
    }
    let milliseconds = started.elapsed().as_millis() as u64;
    tracing::info!(dir = %data_dir.display(), replayed = node.recovered.records, milliseconds, "data directory open");
    Ok(node)
}

/// Logs once a second how far opening the data directory has come.
struct ProgressLog {
    last: Mutex<Instant>,
}

impl ProgressLog {
    fn log(&self, what: &str, done: u64, total: u64) {
        const INTERVAL: Duration = Duration::from_secs(1);
        let mut last = self.last.lock();
        if last.elapsed() >= INTERVAL {
            *last = Instant::now();
            tracing::info!("opening: {what} {}%", 100 * done.min(total) / total.max(1));
        }
    }
}

impl Progress for ProgressLog {
    fn checkpoints(&self, done: u64, total: u64) {
        self.log("loading checkpoints", done, total);
    }

    fn journal(&self, done_bytes: u64, total_bytes: u64) {
        self.log("replaying the journal", done_bytes, total_bytes);
    }
}

/// Logs why the data directory cannot be opened, and returns the exit status for that.
pub fn directory_refused(error: &OpenError, settings: &Settings) -> Exit {
    tracing::error!("{}", data_dir::describe_error(error, &settings.data_dir()));
    exit_of(error)
}
