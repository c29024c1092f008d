//! The allowances of a node: by how much its data may exceed `maxmemory` and the quotas of databases, because an earlier release
//! counted it as smaller (ADR 0076).
//!
//! ```text
//! counting 1                    the file `ALLOWANCE`, and a part of the health report
//! maxmemory LIMIT BYTES         at most once
//! DB LIMIT BYTES                at most once for each database
//! ```
//!
//! Deliberately not here: when an allowance is granted, and how it shrinks (`ops::allowance`).
//!
//! Invariant: an allowance applies only while its limit has the value for which it was granted.

use base::DB_COUNT;
use datadir::data_dir;
use env::ReadMode;
use node::MemoryLimit;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

const PATH: &str = "ALLOWANCE";
const FILE_BYTES_MAX: usize = 4 << 10;
/// A release that counts any stored data as larger must increase this number. Its first start then grants the allowances anew.
const FIRST_LINE: &str = "counting 1";

/// A limit that can have an allowance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// `maxmemory`, under a policy that evicts or refuses.
    Memory,
    /// The quota of the database with this number.
    Database(u8),
}

/// The room above one limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// The limit as it is configured.
    pub limit: u64,
    /// By how much the data may exceed it.
    pub bytes: u64,
}

impl Allowance {
    /// The `bytes` until the data is measured: more than any node stores.
    pub const UNMEASURED: u64 = 1 << 56;
}

/// Some allowances.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Allowances(pub BTreeMap<Subject, Allowance>);

impl Allowances {
    /// The allowance for a limit with this value; 0 if there is none.
    pub fn bytes(&self, subject: Subject, limit: u64) -> u64 {
        self.0.get(&subject).filter(|allowance| allowance.limit == limit).map_or(0, |allowance| allowance.bytes)
    }

    /// Those whose data has been measured.
    pub fn measured(&self) -> impl Iterator<Item = (&Subject, &Allowance)> {
        self.0.iter().filter(|(_, allowance)| allowance.bytes != Allowance::UNMEASURED)
    }

    /// Whether the data of all has been measured.
    pub fn are_measured(&self) -> bool {
        self.measured().count() == self.0.len()
    }

    /// Adds the allowance of `maxmemory` to the limit of the whole node.
    pub fn raise(&self, limit: MemoryLimit) -> MemoryLimit {
        let bytes = self.bytes(Subject::Memory, limit.data_bytes_max());
        MemoryLimit { bytes_max: limit.bytes_max.saturating_add(bytes), ..limit }
    }

    /// The text of the measured ones.
    pub fn encode(&self) -> String {
        let lines = self.measured().map(|(subject, Allowance { limit, bytes })| match subject {
            Subject::Memory => format!("maxmemory {limit} {bytes}\n"),
            Subject::Database(db) => format!("{db} {limit} {bytes}\n"),
        });
        [format!("{FIRST_LINE}\n")].into_iter().chain(lines).collect()
    }

    /// Returns `None` if the text is damaged, or from a release that counts differently.
    pub fn decode(text: &[u8]) -> Option<Allowances> {
        let mut lines = str::from_utf8(text).ok()?.strip_suffix('\n')?.lines();
        lines.next().filter(|line| *line == FIRST_LINE)?;
        let read = |line: &str| {
            let (name, numbers) = line.split_once(' ')?;
            let (limit, bytes) = numbers.split_once(' ')?;
            let subject = match name {
                "maxmemory" => Subject::Memory,
                db => Subject::Database(db.parse().ok().filter(|db: &u8| usize::from(*db) < DB_COUNT)?),
            };
            Some((subject, Allowance { limit: limit.parse().ok()?, bytes: bytes.parse().ok()? }))
        };
        lines.map(read).collect::<Option<_>>().map(Allowances)
    }

    /// Reads those of a data directory. Returns `None` if the file is missing or of no use.
    pub fn read(dir: &Path) -> Option<Allowances> {
        let mut text = vec![0; FILE_BYTES_MAX];
        let count = data_dir::existing(dir).ok()?.open(PATH).ok()?.read_at(0, &mut text, ReadMode::Wait).ok()?;
        Allowances::decode(&text[..count])
    }

    /// Writes them into a data directory, durably.
    ///
    /// # Errors
    /// The file cannot be written. It is unchanged then.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        env::write_whole(&*data_dir::existing(dir).map_err(io::Error::other)?, PATH, self.encode().as_bytes())
    }
}
