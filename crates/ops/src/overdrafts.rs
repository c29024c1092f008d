//! Keeps the overdrafts of full databases through failovers and restarts. Without one, a worker
//! could not register, and so would never take another job.
//!
//! ```text
//! DB LIMIT BYTES     a line of the file `LOANS`, for each database with an overdraft
//! ```
//! The file is only a hint, and is not synced.
//!
//! Deliberately not here: how an overdraft grows and ends (`engine::quotas`).

use base::DB_COUNT;
use datadir::data_dir;
use engine::quotas::Quotas;
use env::ReadMode;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const PATH: &str = "LOANS";
const DRAFT_PATH: &str = "LOANS.tmp";
const FILE_BYTES_MAX: usize = 1 << 10;
/// Other nodes may report an overdraft for this long after it has ended. Meanwhile none is kept.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(8);

/// The bytes of the overdraft, by the database and its limit.
type Overdrafts = BTreeMap<(u8, u64), u64>;

/// Keeps the overdrafts that one node knows of.
pub(crate) struct OverdraftKeeper {
    dir: PathBuf,
    /// What the file has.
    stored: Overdrafts,
    /// The result of the last update.
    kept: Option<Overdrafts>,
    /// When the last overdraft of each database has ended.
    ends: [Option<Instant>; DB_COUNT],
}

impl OverdraftKeeper {
    /// Reads the file. One that is missing or damaged has no overdrafts.
    pub(crate) fn open(dir: PathBuf) -> OverdraftKeeper {
        OverdraftKeeper { stored: read(&dir).unwrap_or_default(), dir, kept: None, ends: [None; DB_COUNT] }
    }

    /// Keeps the present overdrafts. The first call also continues the stored ones, so the usage of all shards must be known by then.
    pub(crate) fn update(&mut self, quotas: &Quotas) {
        let mut overdrafts = Overdrafts::new();
        for (db, limit) in quotas.all().iter().filter_map(|quota| Some((quota.database()?, quota.limit()))) {
            let former_bytes = quotas.kept_overdraft(db);
            if former_bytes == 0 && self.kept.iter().flat_map(Overdrafts::keys).any(|(number, _)| *number == db.0) {
                self.ends[db.index()] = Some(Instant::now());
            }
            if self.ends[db.index()].is_some_and(|end| end.elapsed() < REPORT_DELAY_MAX) {
                continue;
            }
            let stored_bytes = self.stored.get(&(db.0, limit)).copied().filter(|_| self.kept.is_none());
            if let bytes @ 1.. = quotas.overdraft(db).max(stored_bytes.unwrap_or(0)) {
                quotas.keep_overdraft(db, former_bytes, bytes);
                overdrafts.insert((db.0, limit), bytes);
            }
        }
        if overdrafts != self.stored {
            match write(&self.dir, &overdrafts) {
                Ok(()) => self.stored.clone_from(&overdrafts),
                Err(error) => tracing::debug!(%error, "cannot write the loans; will retry"),
            }
        }
        self.kept = Some(overdrafts);
    }
}

fn read(dir: &Path) -> Option<Overdrafts> {
    let mut text = [0; FILE_BYTES_MAX];
    let count = data_dir::existing(dir).ok()?.open(PATH).ok()?.read_at(0, &mut text, ReadMode::Wait).ok()?;
    let overdraft = |line: &str| {
        let mut words = line.split(' ');
        Some(((words.next()?.parse().ok()?, words.next()?.parse().ok()?), words.next()?.parse().ok()?))
    };
    str::from_utf8(&text[..count]).ok()?.lines().map(overdraft).collect()
}

fn write(dir: &Path, overdrafts: &Overdrafts) -> io::Result<()> {
    let disk = data_dir::existing(dir).map_err(io::Error::other)?;
    let lines: Vec<String> = overdrafts.iter().map(|((db, limit), bytes)| format!("{db} {limit} {bytes}\n")).collect();
    // A crash may have left one.
    _ = disk.remove(DRAFT_PATH);
    disk.create_new(DRAFT_PATH)?.write_at(0, lines.concat().as_bytes())?;
    disk.rename(DRAFT_PATH, PATH)
}
