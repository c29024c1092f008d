//! `--bigkeys`: finds the key with the most elements of each type, and prints the report of `redis-cli`.
//!
//! Deliberately not here: memory. A size is a number of elements, or the length of a string.

use super::scan::Scan;
use super::session::{Error, Outcome, Session};
use crate::remote::{Connection, Failure};
use std::collections::BTreeMap;
use std::io::{self, Write};
use wire::value::Value;

/// The types that have a size: the name, the command that returns the size, and its unit.
const TYPES: [(&str, &str, &str); 7] = [
    ("string", "STRLEN", "bytes"),
    ("list", "LLEN", "items"),
    ("set", "SCARD", "members"),
    ("hash", "HLEN", "fields"),
    ("zset", "ZCARD", "members"),
    ("stream", "XLEN", "entries"),
    ("queue", "QLEN", "jobs"),
];
const CALLS_PER_PAUSE: u64 = 100;
const PIPELINE_COMMANDS_MAX: usize = 256;

/// The keys of one type.
#[derive(Default)]
struct Tally {
    key_count: u64,
    total_size: u64,
    biggest_size: u64,
    /// In quotes.
    biggest_key: String,
}

/// The keys that were visited so far.
#[derive(Default)]
struct Report {
    types: BTreeMap<String, Tally>,
    key_count: u64,
    key_bytes: u64,
}

pub(super) fn run(session: &mut Session<'_>, scan: &Scan, out: &mut dyn Write) -> Result<Outcome, Error> {
    let expected_count = session.open().execute(&[b"DBSIZE"]).map_err(Error::Server)?.integer() as u64;
    let mut report = Report::default();
    report.types.extend(TYPES.map(|(name, ..)| (name.to_owned(), Tally::default())));
    writeln!(out, "\n# Scanning the database for the biggest key and the average size of each type.\n")?;
    scan.each_page(session.open(), CALLS_PER_PAUSE, |server, keys| {
        let percent = (100.0 * ratio(report.key_count, expected_count)).min(100.0);
        for keys in keys.chunks(PIPELINE_COMMANDS_MAX) {
            let keys: Vec<&[u8]> = keys.iter().filter_map(Value::as_bytes).collect();
            for (key, (kind, size)) in keys.iter().zip(measure(server, &keys).map_err(Error::Server)?) {
                if let Some(quoted) = report.add(key, &kind, size) {
                    let unit = unit_of(&kind);
                    writeln!(out, "[{percent:05.2}%] Biggest {kind:<6} found so far '{quoted}' with {size} {unit}")?;
                }
            }
        }
        Ok(())
    })?;
    report.print(out)?;
    Ok(Outcome::Done)
}

fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

fn unit_of(kind: &str) -> &'static str {
    TYPES.iter().find(|(name, ..)| *name == kind).map_or("?", |(.., unit)| unit)
}

/// The type and the size of each key.
fn measure(server: &mut Connection, keys: &[&[u8]]) -> Result<Vec<(String, u64)>, Failure> {
    let kinds = ask(server, keys.iter().map(|key| ("TYPE", *key)))?;
    let kinds: Vec<String> = kinds.iter().map(|kind| kind.to_bytes().escape_ascii().to_string()).collect();
    let command_of = |kind: &str| TYPES.iter().find(|(name, ..)| *name == kind).map(|(_, command, _)| *command);
    let sized = kinds.iter().zip(keys).filter_map(|(kind, key)| Some((command_of(kind)?, *key)));
    let mut sizes = ask(server, sized)?.into_iter();
    let with_size = |kind: String| {
        let size = command_of(&kind).and_then(|_| sizes.next()).map_or(0, |size| size.integer() as u64);
        (kind, size)
    };
    Ok(kinds.into_iter().map(with_size).collect())
}

/// Runs a command for each key. If a key has changed its type meanwhile, the reply is null.
fn ask<'k>(
    server: &mut Connection,
    commands: impl Iterator<Item = (&'static str, &'k [u8])>,
) -> Result<Vec<Value>, Failure> {
    let commands: Vec<[&[u8]; 2]> = commands.map(|(name, key)| [name.as_bytes(), key]).collect();
    let replies = server.execute_pipeline(&commands.iter().map(|words| &words[..]).collect::<Vec<_>>())?;
    let checked = |reply: Value| match reply {
        Value::Error(text) if text.starts_with(b"WRONGTYPE") => Ok(Value::Null),
        Value::Error(text) => Err(Failure::Refused(String::from_utf8_lossy(&text).into_owned())),
        reply => Ok(reply),
    };
    replies.into_iter().map(checked).collect()
}

impl Report {
    /// Counts a key, unless it was deleted meanwhile. If it is the biggest of its type so far, returns its name in quotes.
    fn add(&mut self, key: &[u8], kind: &str, size: u64) -> Option<&str> {
        if kind == "none" {
            return None;
        }
        self.key_count += 1;
        self.key_bytes += key.len() as u64;
        let tally = self.types.entry(kind.to_owned()).or_default();
        tally.key_count += 1;
        tally.total_size += size;
        if size <= tally.biggest_size {
            return None;
        }
        let mut quoted = Vec::new();
        wire::inline::put_quoted(key, &mut quoted);
        tally.biggest_size = size;
        tally.biggest_key = String::from_utf8_lossy(&quoted).into_owned();
        Some(&tally.biggest_key)
    }

    fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        let average = ratio(self.key_bytes, self.key_count);
        writeln!(out, "\n-------- summary -------\n\nSampled {} keys in the keyspace!", self.key_count)?;
        writeln!(out, "Total key length in bytes is {} (avg len {average:.2})\n", self.key_bytes)?;
        for (kind, tally) in self.types.iter().filter(|(_, tally)| 0 < tally.biggest_size) {
            writeln!(
                out,
                "Biggest {kind:>6} found '{}' has {} {}",
                tally.biggest_key,
                tally.biggest_size,
                unit_of(kind)
            )?;
        }
        writeln!(out)?;
        for (kind, Tally { key_count, total_size, .. }) in &self.types {
            let (percent, average) = (100.0 * ratio(*key_count, self.key_count), ratio(*total_size, *key_count));
            let unit = unit_of(kind);
            writeln!(
                out,
                "{key_count} {kind}s with {total_size} {unit} ({percent:05.2}% of keys, avg size {average:.2})"
            )?;
        }
        Ok(())
    }
}
