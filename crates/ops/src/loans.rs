//! Keeps the room that workers have lent to full databases through failovers and restarts. Without that room, a worker
//! could not register, and so would never take another job.
//!
//! ```text
//! DB LIMIT BYTES     a line of the file `LOANS`, for each database with a loan
//! ```
//! The file is only a hint, and is not synced.
//!
//! Deliberately not here: how a loan grows and ends (`engine::quotas`).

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
/// Other nodes may report a loan for this long after it has ended. Meanwhile none is kept.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(8);

/// The lent bytes, by the database and its limit.
type Loans = BTreeMap<(u8, u64), u64>;

/// Keeps the loans that one node knows of.
pub(crate) struct LoanKeeper {
    dir: PathBuf,
    /// What the file has.
    stored: Loans,
    /// The result of the last update.
    kept: Option<Loans>,
    /// When the last loan of each database has ended.
    ends: [Option<Instant>; DB_COUNT],
}

impl LoanKeeper {
    /// Reads the file. One that is missing or damaged has no loans.
    pub(crate) fn open(dir: PathBuf) -> LoanKeeper {
        LoanKeeper { stored: read(&dir).unwrap_or_default(), dir, kept: None, ends: [None; DB_COUNT] }
    }

    /// Keeps the present loans. The first call also continues the stored ones, so the usage of all shards must be known by then.
    pub(crate) fn update(&mut self, quotas: &Quotas) {
        let mut loans = Loans::new();
        for (db, limit) in quotas.all().iter().filter_map(|quota| Some((quota.database()?, quota.limit()))) {
            let former_bytes = quotas.kept_loan(db);
            if former_bytes == 0 && self.kept.iter().flat_map(Loans::keys).any(|(number, _)| *number == db.0) {
                self.ends[db.index()] = Some(Instant::now());
            }
            if self.ends[db.index()].is_some_and(|end| end.elapsed() < REPORT_DELAY_MAX) {
                continue;
            }
            let stored_bytes = self.stored.get(&(db.0, limit)).copied().filter(|_| self.kept.is_none());
            if let bytes @ 1.. = quotas.loan(db).max(stored_bytes.unwrap_or(0)) {
                quotas.keep_loan(db, former_bytes, bytes);
                loans.insert((db.0, limit), bytes);
            }
        }
        if loans != self.stored {
            match write(&self.dir, &loans) {
                Ok(()) => self.stored.clone_from(&loans),
                Err(error) => tracing::debug!(%error, "cannot write the loans; will retry"),
            }
        }
        self.kept = Some(loans);
    }
}

fn read(dir: &Path) -> Option<Loans> {
    let mut text = [0; FILE_BYTES_MAX];
    let count = data_dir::existing(dir).ok()?.open(PATH).ok()?.read_at(0, &mut text, ReadMode::Wait).ok()?;
    let loan = |line: &str| {
        let mut words = line.split(' ');
        Some(((words.next()?.parse().ok()?, words.next()?.parse().ok()?), words.next()?.parse().ok()?))
    };
    str::from_utf8(&text[..count]).ok()?.lines().map(loan).collect()
}

fn write(dir: &Path, loans: &Loans) -> io::Result<()> {
    let disk = data_dir::existing(dir).map_err(io::Error::other)?;
    let lines: Vec<String> = loans.iter().map(|((db, limit), bytes)| format!("{db} {limit} {bytes}\n")).collect();
    // A crash may have left one.
    _ = disk.remove(DRAFT_PATH);
    disk.create_new(DRAFT_PATH)?.write_at(0, lines.concat().as_bytes())?;
    disk.rename(DRAFT_PATH, PATH)
}
