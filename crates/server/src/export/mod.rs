//! `larder export`: writes all keys to a file that Redis or Valkey loads, or to lines of JSON.
//!
//! ```text
//! running server ─┐
//!                 ├─► SCAN, DUMP, PEXPIRETIME ─► RDB file, or a line of JSON for each key ─► summary
//! data directory ─┘ served meanwhile, for nobody else (`offline.rs`)
//! ```
//! Deliberately not here: one moment for all keys. Each is written as it was when its turn came. Who needs one moment exports a
//! backup.
//!
//! Invariants: every key that existed all the time is in the file once, or in the summary. A file that is not complete
//! has no name that another program would load.

mod args;
mod lines;
mod offline;

pub use args::ExportRequest;

use crate::config::Loaded;
use crate::exit::Exit;
use crate::one_line::one_line;
use crate::remote::{Connection, Failure};
use base::TimeMs;
use base::number::parse_u64;
use commands::keys::scan;
use offline::Served;
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use wire::value::Value;

/// Names asked for at once.
const NAMES_COUNT: &[u8] = b"1000";
/// Values asked for at once: more while together they are smaller than this.
const VALUES_BYTES: usize = 4 << 20;
const VALUES_COUNT_MAX: usize = 500;
/// Keys that the summary names for each reason.
const NAMED_COUNT_MAX: usize = 10;
const BUFFER_BYTES: usize = 1 << 20;
/// The reply of PEXPIRETIME for a key that does not expire.
const NEVER: i64 = -1;

/// What a file is written to.
enum Output {
    Rdb { writer: Box<rdb::FileWriter<BufWriter<File>>>, version_max: Option<u16> },
    Json(Box<dyn Write>),
}

/// Keys that were not written, by reason.
#[derive(Default)]
struct Missing(BTreeMap<String, (u64, Vec<String>)>);

impl Missing {
    fn add(&mut self, reason: &str, name: &[u8]) {
        let (count, names) = self.0.entry(reason.to_owned()).or_default();
        *count += 1;
        if names.len() < NAMED_COUNT_MAX {
            names.push(one_line(&String::from_utf8_lossy(name)).into_owned());
        }
    }
}

/// Writes the file and a summary.
pub fn export(request: &ExportRequest, loaded: &Loaded, out: &mut dyn Write) -> Exit {
    match run(request, loaded) {
        // Standard output may be the export.
        Ok((told, is_whole)) => {
            let is_told = if is_standard(&request.file) {
                eprint!("{told}");
                true
            } else {
                out.write_all(told.as_bytes()).is_ok()
            };
            match (is_told, is_whole) {
                (false, _) => Exit::Failed,
                (true, true) => Exit::Success,
                (true, false) => Exit::Incomplete,
            }
        }
        Err(why) => {
            eprintln!("larder: {why}");
            Exit::Failed
        }
    }
}

fn is_standard(path: &Path) -> bool {
    path.as_os_str() == "-"
}

fn run(request: &ExportRequest, loaded: &Loaded) -> Result<(String, bool), String> {
    let file = &request.file;
    let told = |error: io::Error| format!("{}: {error}", file.display());
    if file.exists() {
        return Err(format!("{} exists already; name a new file", file.display()));
    }
    let served = request.is_offline.then(|| Served::start(&loaded.settings)).transpose()?;
    let mut connection = if let Some(served) = &served {
        served.connect()
    } else {
        let (port, password) = (loaded.settings.port(), loaded.settings.password());
        Connection::open(&request.host, port, password.as_deref(), None)
    }
    .map_err(|failure| failure.told(&crate::cluster::address::joined(&request.host, loaded.settings.port())))?;

    let draft = PathBuf::from(format!("{}.part", file.display()));
    let create = || File::create(&draft).map(|file| BufWriter::with_capacity(BUFFER_BYTES, file)).map_err(told);
    let mut output = match (request.is_json, is_standard(file)) {
        (true, true) => Output::Json(Box::new(BufWriter::with_capacity(BUFFER_BYTES, io::stdout()))),
        (true, false) => Output::Json(Box::new(create()?)),
        (false, true) => return Err("only `--format json` can be written to standard output".to_owned()),
        (false, false) => {
            let writer = Box::new(rdb::FileWriter::new(create()?).map_err(told)?);
            Output::Rdb { writer, version_max: request.version_max }
        }
    };
    let mut missing = Missing::default();
    let done = write_all(&mut connection, &mut output, &mut missing).and_then(|count| Ok((count, finish(output)?)));
    let (count, version) = done.map_err(|failure| {
        // What is left of the draft is no export.
        let _ = std::fs::remove_file(&draft);
        match failure {
            Failure::Io(error) => told(error),
            Failure::Refused(why) => why,
        }
    })?;
    if !is_standard(file) {
        File::open(&draft).and_then(|draft| draft.sync_all()).map_err(told)?;
        std::fs::rename(&draft, file).map_err(told)?;
    }
    Ok((summary(file, count, version, &missing), missing.0.is_empty()))
}

/// Writes everything, and returns the number of keys.
fn write_all(connection: &mut Connection, output: &mut Output, missing: &mut Missing) -> Result<u64, Failure> {
    if let Output::Rdb { writer, .. } = output {
        let libraries = connection.ask(&[b"FUNCTION", b"DUMP"])?;
        writer.libraries(libraries.as_bytes().unwrap_or_default())?;
    }
    // Members of a cluster have none, and say so.
    if let Ok(Value::Array(buckets)) = connection.ask(&[b"BLOB", b"BUCKETS"]) {
        for bucket in buckets.iter().filter_map(Value::as_bytes) {
            missing.add("buckets of blobs; read them over HTTP", bucket);
        }
    }
    let info = connection.ask(&[b"INFO", b"keyspace"])?;
    let mut total = 0;
    for (db, keys, expiring) in databases(&String::from_utf8_lossy(info.as_bytes().unwrap_or_default())) {
        connection.ask(&[b"SELECT", db.to_string().as_bytes()])?;
        if let Output::Rdb { writer, .. } = output {
            writer.database(db, keys, expiring)?;
        }
        total += write_database(connection, db, output, missing)?;
    }
    Ok(total)
}

/// The databases that INFO lists: number, keys, and keys that expire.
fn databases(info: &str) -> Vec<(u64, u64, u64)> {
    let line = |line: &str| {
        let (db, figures) = line.strip_prefix("db")?.split_once(':')?;
        let figure = |name: &str| {
            let found = figures.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))?;
            found.trim().parse().ok()
        };
        Some((db.parse().ok()?, figure("keys")?, figure("expires")?))
    };
    info.lines().filter_map(line).collect()
}

fn write_database(
    connection: &mut Connection,
    db: u64,
    output: &mut Output,
    missing: &mut Missing,
) -> Result<u64, Failure> {
    let (mut cursor, mut total) = (0, 0);
    // A name may come twice, and a file with two keys of one name is refused.
    let mut seen = HashSet::new();
    let mut values_count = 10;
    loop {
        let part = scan::part_of(cursor);
        let page = connection.ask(&[b"SCAN", cursor.to_string().as_bytes(), b"COUNT", NAMES_COUNT])?;
        let Value::Array(page) = page else { return Err(unexpected()) };
        let [next, Value::Array(names)] = &page[..] else { return Err(unexpected()) };
        cursor = next.as_bytes().and_then(parse_u64).ok_or_else(unexpected)?;
        let mut names: VecDeque<&[u8]> =
            names.iter().filter_map(Value::as_bytes).filter(|name| seen.insert(name.to_vec())).collect();
        while !names.is_empty() {
            let some: Vec<&[u8]> = names.drain(..values_count.min(names.len())).collect();
            let (count, bytes) = write_keys(connection, db, &some, output, missing)?;
            total += count;
            values_count = match bytes {
                ..VALUES_BYTES => VALUES_COUNT_MAX.min(values_count * 2),
                _ => (values_count / 4).max(1),
            };
        }
        if scan::part_of(cursor) != part {
            seen.clear();
        }
        if cursor == 0 {
            return Ok(total);
        }
    }
}

fn unexpected() -> Failure {
    Failure::Refused("the server gave an answer that is none of Larder's".to_owned())
}

/// Writes these keys. Returns how many still existed, and the bytes of their values.
fn write_keys(
    connection: &mut Connection,
    db: u64,
    names: &[&[u8]],
    output: &mut Output,
    missing: &mut Missing,
) -> Result<(u64, usize), Failure> {
    let commands: Vec<[&[u8]; 2]> =
        names.iter().flat_map(|name| [[&b"DUMP"[..], name], [&b"PEXPIRETIME"[..], name]]).collect();
    let commands: Vec<&[&[u8]]> = commands.iter().map(|words| &words[..]).collect();
    let mut replies = connection.ask_all(&commands)?.into_iter();
    let (mut count, mut bytes) = (0, 0);
    for name in names {
        let (payload, expires) = match (replies.next(), replies.next()) {
            (Some(Value::Bulk(payload)), Some(Value::Integer(NEVER))) => (payload, None),
            (Some(Value::Bulk(payload)), Some(Value::Integer(at))) if 0 <= at => (payload, Some(TimeMs(at))),
            (Some(Value::Error(why)), _) => {
                missing.add(String::from_utf8_lossy(&why).trim_start_matches("ERR "), name);
                continue;
            }
            // The key has gone meanwhile, perhaps between the two commands.
            _ => continue,
        };
        bytes += payload.len();
        count += u64::from(write_key(db, name, &payload, expires, output, missing)?);
    }
    Ok((count, bytes))
}

fn write_key(
    db: u64,
    name: &[u8],
    payload: &[u8],
    expires: Option<TimeMs>,
    output: &mut Output,
    missing: &mut Missing,
) -> Result<bool, Failure> {
    match output {
        Output::Rdb { writer, version_max } => {
            let version = rdb::payload_version(payload).map_err(io::Error::other)?;
            if version_max.is_some_and(|max| max < version) {
                missing.add(&format!("needs {}", readers_of(version)), name);
                return Ok(false);
            }
            writer.key(name, payload, expires)?;
        }
        Output::Json(out) => {
            let object = rdb::decode_dump(payload).map_err(io::Error::other)?;
            out.write_all(lines::line(db, name, &object, expires).as_bytes())?;
        }
    }
    Ok(true)
}

/// Ends the file. Returns its version if it is an RDB file.
fn finish(output: Output) -> Result<Option<u16>, Failure> {
    match output {
        Output::Rdb { writer, .. } => Ok(Some(writer.finish()?.0)),
        Output::Json(mut out) => {
            out.flush()?;
            Ok(None)
        }
    }
}

/// Which servers read this version of RDB files.
fn readers_of(version: u16) -> &'static str {
    match version {
        ..=10 => "Redis 7.0 or later, or Valkey",
        11 => "Redis 7.2 or later, or Valkey",
        12..=79 => "Redis 7.4 or later",
        _ => "Valkey 9 or later",
    }
}

fn summary(file: &Path, count: u64, version: Option<u16>, missing: &Missing) -> String {
    let readers = version.map(|version| format!(", for {}", readers_of(version))).unwrap_or_default();
    let hint = match version {
        Some(11..) => "; `--rdb-version 10` leaves out what Redis 7.0 does not read",
        _ => "",
    };
    let mut text = format!("{}: {count} keys{readers}{hint}\n", file.display());
    for (reason, (count, names)) in &missing.0 {
        let more = if names.len() < *count as usize { ", …" } else { "" };
        // Writing to a string cannot fail.
        let _ = writeln!(text, "NOT WRITTEN: {count} ({reason}): {}{more}", names.join(", "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_are_read_from_info() {
        let info = "# Keyspace\r\ndb0:keys=12,expires=3,avg_ttl=0\r\ndb15:keys=1,expires=0,avg_ttl=0\r\n";
        assert_eq!(databases(info), [(0, 12, 3), (15, 1, 0)]);
        assert_eq!(databases(""), []);
    }

    #[test]
    fn the_summary_counts_and_names_what_is_missing() {
        let mut missing = Missing::default();
        (0..12).for_each(|number| missing.add("a queue cannot be dumped", format!("q{number}\n").as_bytes()));
        let text = summary(Path::new("a.rdb"), 7, Some(80), &missing);
        assert!(text.starts_with("a.rdb: 7 keys, for Valkey 9 or later; `--rdb-version 10`"), "{text}");
        assert!(text.contains("NOT WRITTEN: 12 (a queue cannot be dumped): q0\\n, q1\\n"), "{text}");
        assert!(text.ends_with("q9\\n, …\n"), "{text}");
    }
}
