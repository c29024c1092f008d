//! The summary of an import, for the operator.
//!
//! It counts the contents of the data directory; everything else is counted during the import.

use super::walk::SourceFacts;
use base::{DB_COUNT, DbId};
use config::one_line::one_line;
use keyspace::Kind;
use keyspace::database::has_expired;
use node::Node;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

/// Longest list of things that were not imported. Further ones are only counted.
const LISTED_COUNT_MAX: usize = 1000;
/// Bytes of a key or text that are shown.
const SHOWN_BYTES_MAX: usize = 200;

/// What was read from the source.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Read {
    /// Keys imported from an RDB file.
    pub keys: u64,
    /// Keys left out because they had expired.
    pub ended: u64,
    /// Keys whose use counter was not kept, because the policy needs none.
    pub uncounted: u64,
    /// Commands run.
    pub commands: u64,
}

/// What was not imported.
#[derive(Debug, Default)]
pub(super) struct Missing {
    listed: Vec<String>,
    count: u64,
    /// Number of keys and commands for databases that do not exist here.
    databases: BTreeMap<u64, u64>,
}

impl Missing {
    /// Adds one item to the list.
    pub(super) fn add(&mut self, what: String) {
        self.count += 1;
        if self.listed.len() < LISTED_COUNT_MAX {
            self.listed.push(one_line(&what).into_owned());
        }
    }

    /// Counts a key or command for a database that does not exist here.
    pub(super) fn add_of_database(&mut self, number: u64) {
        self.count += 1;
        *self.databases.entry(number).or_default() += 1;
    }

    /// Whether everything was imported.
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        writeln!(out, "not imported ({}):", self.count)?;
        for (number, count) in &self.databases {
            writeln!(out, "  database {number}: keys or commands {count}; there are databases 0 to {}", DB_COUNT - 1)?;
        }
        for line in &self.listed {
            writeln!(out, "  {line}")?;
        }
        match self.count - self.listed.len() as u64 - self.databases.values().sum::<u64>() {
            0 => Ok(()),
            more => writeln!(out, "  and {more} more"),
        }
    }
}

/// Makes `bytes` readable on a terminal, in quotes if necessary.
pub(super) fn printable(bytes: &[u8]) -> String {
    let mut out = Vec::new();
    wire::inline::put_quoted(&bytes[..bytes.len().min(SHOWN_BYTES_MAX)], &mut out);
    if SHOWN_BYTES_MAX < bytes.len() {
        out.extend_from_slice(b"...");
    }
    String::from_utf8_lossy(&out).into_owned()
}

/// The number of keys of each type in each database.
#[derive(Debug, Default)]
pub(super) struct KeyCounts([[u64; KINDS.len()]; DB_COUNT]);

const KINDS: [&str; 9] =
    ["strings", "lists", "sets", "sorted sets", "hashes", "streams", "queues", "JSON documents", "Bloom filters"];

/// The position in [`KINDS`].
fn kind_index(kind: Kind) -> usize {
    match kind {
        Kind::String => 0,
        Kind::List => 1,
        Kind::Set => 2,
        Kind::SortedSet => 3,
        Kind::Hash => 4,
        Kind::Stream => 5,
        Kind::Queue => 6,
        Kind::Json => 7,
        Kind::Bloom => 8,
        Kind::NameBlock => unreachable!("it is in no database of keys"),
    }
}

impl KeyCounts {
    /// Counts the keys of `node` that have not expired. Cost: looks at every key.
    pub(super) fn of(node: &Node) -> Result<Self, values::error::ReadError> {
        let now = node.moment().now;
        let mut key_counts = KeyCounts::default();
        for id in node.keyspace.ids() {
            let partition = node.keyspace.lock(id);
            for (number, counts) in key_counts.0.iter_mut().enumerate() {
                partition.db(partition.physical(DbId(number as u8))).each_entry(|entry| {
                    counts[kind_index(entry.kind())] += u64::from(!has_expired(entry.expires(), now));
                })?;
            }
        }
        Ok(key_counts)
    }

    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.0.iter().flatten().all(|count| *count == 0) {
            return writeln!(out, "  no keys");
        }
        for (number, counts) in self.0.iter().enumerate().filter(|(_, counts)| counts.iter().any(|count| 0 < *count)) {
            let kinds = KINDS.iter().zip(counts).filter(|(_, count)| 0 < **count);
            let kinds: Vec<String> = kinds.map(|(name, count)| format!("{name} {count}")).collect();
            writeln!(out, "  database {number}: keys {} ({})", counts.iter().sum::<u64>(), kinds.join(", "))?;
        }
        Ok(())
    }
}

/// The number of keys in all databases of `node`, without expired ones.
pub(super) fn key_count(node: &Node) -> u64 {
    node.keyspace.stats(node.moment().now).key_count()
}

/// The result of an import: what was read, what was skipped, and what the data directory now contains.
pub(super) struct Summary {
    /// The source.
    pub source: PathBuf,
    /// The data directory.
    pub data_dir: PathBuf,
    /// What the first pass found.
    pub found: SourceFacts,
    /// What was read.
    pub read: Read,
    /// What was not imported.
    pub missing: Missing,
    /// What the directory holds now.
    pub key_counts: KeyCounts,
    /// How long everything took.
    pub duration: Duration,
}

impl Summary {
    /// Prints the summary.
    pub(super) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}: {}", self.source.display(), one_line(&self.found.describe()))?;
        let Read { keys, ended, uncounted, commands } = self.read;
        let seconds = self.duration.as_secs_f64();
        writeln!(out, "imported in {seconds:.1} s: keys {keys}, commands {commands}")?;
        if 0 < ended {
            writeln!(out, "skipped because they had expired: keys {ended}")?;
        }
        if 0 < uncounted {
            let hint = "they are kept under --maxmemory-policy allkeys-lfu or volatile-lfu";
            writeln!(out, "access frequencies (LFU) not kept: keys {uncounted}; {hint}")?;
        }
        if 0 < self.found.unfinished_bytes {
            let bytes = self.found.unfinished_bytes;
            writeln!(out, "skipped an incomplete command or transaction at the end: bytes {bytes}")?;
        }
        self.missing.write(out)?;
        writeln!(out, "{} now contains, on disk and checkpointed:", self.data_dir.display())?;
        self.key_counts.write(out)
    }
}

impl SourceFacts {
    fn describe(&self) -> String {
        let mut words = Vec::new();
        if let Some(version) = self.rdb_version {
            words.push(format!("RDB version {version}"));
            words.extend(self.written_by.as_ref().map(|who| format!("written by {who}")));
            words.push(if self.is_summed { "checksum verified" } else { "no checksum" }.to_owned());
        }
        if self.is_json {
            words.push(format!("{} keys in JSON Lines", self.key_count));
        }
        if 0 < self.job_count {
            words.push(format!("{} jobs", self.job_count));
        }
        if 0 < self.command_count {
            words.push(format!("{} commands of an append-only file", self.command_count));
        }
        if words.is_empty() { "no commands".to_owned() } else { words.join(", ") }
    }
}
