//! `larder export`: writes all keys to an RDB file for Redis or Valkey, or to JSON Lines.
//!
//! ```text
//! running server ─┐
//!                 ├─► SCAN, DUMPPART, PEXPIRETIME ─► RDB file, or a line of JSON for each key ─► summary
//! data directory ─┘ served by a child process (`offline.rs`)
//! ```
//! An export of a running server is not a consistent snapshot, because keys are read one by one. An export of a backup
//! is.
//!
//! Invariants: every key that exists throughout the export is in the file once, or in the summary. The summary also
//! lists every attribute that `output.rs` omits. The file gets its final name only when it is complete.

mod args;
mod jobs;
mod lines;
mod offline;
mod output;
mod report;
mod scratch;
mod value;

pub use args::ExportRequest;

use crate::remote::{Connection, Failure};
use base::number::parse_u64;
use commands::keys::scan;
use config::Loaded;
use config::exit::Exit;
use offline::ChildServer;
use output::Output;
use report::{Loss, Report};
use std::collections::{HashSet, VecDeque};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use value::Dumped;
use wire::value::Value;

/// Key names requested per SCAN.
const NAMES_COUNT: &[u8] = b"1000";
/// The number of values per request grows while their total size stays below this.
const VALUES_BYTES: usize = 4 << 20;
const VALUES_COUNT_MAX: usize = 500;
const BUFFER_BYTES: usize = 1 << 20;
/// The first byte of the payload of a string.
const TYPE_STRING: u8 = 0;

/// Writes the file and a summary.
pub fn export(request: &ExportRequest, loaded: &Loaded, out: &mut dyn Write) -> Exit {
    if request.has_jobs && !request.is_json {
        eprintln!("larder: --jobs needs --format json, because an RDB file cannot hold queues");
        return Exit::Usage;
    }
    if request.is_json && (request.contents.omits_json || request.contents.omits_bloom) {
        eprintln!("larder: --without applies only to an RDB file");
        return Exit::Usage;
    }
    if request.is_misnamed {
        eprintln!("larder: warning: {} will be an RDB file; --format json writes JSON", request.file.display());
    }
    match run(request, loaded) {
        // Standard output may be the export.
        Ok((summary, is_complete)) => {
            let is_told = if is_stdout(&request.file) {
                eprint!("{summary}");
                true
            } else {
                out.write_all(summary.as_bytes()).is_ok()
            };
            match (is_told, is_complete) {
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

fn is_stdout(path: &Path) -> bool {
    path.as_os_str() == "-"
}

fn run(request: &ExportRequest, loaded: &Loaded) -> Result<(String, bool), String> {
    let file = &request.file;
    let file_error = |error: io::Error| format!("{}: {error}", file.display());
    if file.exists() {
        return Err(format!("{} exists already; specify a new file", file.display()));
    }
    let work_dir = match file.parent() {
        Some(parent) if !is_stdout(file) => Path::new(".").join(parent),
        _ => std::env::temp_dir(),
    };
    let child_server = request.is_offline.then(|| ChildServer::start(&loaded.settings, &work_dir)).transpose()?;
    let connected =
        child_server.as_ref().map_or_else(|| request.server.connect(&loaded.settings, None), ChildServer::connect);
    let gaps = child_server.as_ref().map_or(&[][..], |child_server| &child_server.gaps);
    let skipped: Vec<u8> = gaps.iter().map(|gap| gap.db.0).collect();
    // The first command shows whether the server accepts the client's certificate and credentials.
    let (info, mut connection) = connected
        .and_then(|mut connection| {
            if request.contents.has_expired {
                connection.execute(&[b"CLIENT", b"IMPORT-SOURCE", b"ON"])?;
            }
            Ok((connection.keyspace_info(&skipped)?, connection))
        })
        .map_err(|failure| failure.message(&request.server.address(&loaded.settings)))?;
    let info = String::from_utf8_lossy(info.as_bytes().unwrap_or_default());

    let draft = PathBuf::from(format!("{}.part", file.display()));
    let create = || File::create(&draft).map(|file| BufWriter::with_capacity(BUFFER_BYTES, file)).map_err(file_error);
    let json = |out: Box<dyn Write>| Output::Json { out, has_jobs: request.has_jobs };
    let mut output = match (request.is_json, is_stdout(file)) {
        (true, true) => json(Box::new(BufWriter::with_capacity(BUFFER_BYTES, io::stdout()))),
        (true, false) => json(Box::new(create()?)),
        (false, true) => return Err("only `--format json` can be written to standard output".to_owned()),
        (false, false) => {
            let writer = Box::new(rdb::FileWriter::new(create()?).map_err(file_error)?);
            Output::Rdb { writer, contents: request.contents }
        }
    };
    let mut report = Report::default();
    for db in skipped.iter().collect::<std::collections::BTreeSet<_>>() {
        let reason = "other nodes have shards of it; export a backup or the running cluster";
        report.add(Loss::Whole, reason, format!("database {db}").as_bytes());
    }
    let done = write_all(&mut connection, &info, &mut output, &mut report, &work_dir)
        .and_then(|count| Ok((count, output.finish()?)));
    let (count, version) = done.map_err(|failure| {
        // Remove the incomplete temporary file.
        let _ = std::fs::remove_file(&draft);
        match failure {
            Failure::Io(error) => file_error(error),
            Failure::Refused(why) => why,
        }
    })?;
    if !is_stdout(file) {
        File::open(&draft).and_then(|draft| draft.sync_all()).map_err(file_error)?;
        std::fs::rename(&draft, file).map_err(file_error)?;
    }
    Ok((report.summary(file, count, version), report.is_complete()))
}

/// Writes everything, and returns the number of keys. `info` is the reply to INFO KEYSPACE.
fn write_all(
    connection: &mut Connection,
    info: &str,
    output: &mut Output,
    report: &mut Report,
    work_dir: &Path,
) -> Result<u64, Failure> {
    match connection.execute(&[b"FUNCTION", b"DUMP"]) {
        Ok(libraries) => output.libraries(libraries.as_bytes().unwrap_or_default(), report)?,
        Err(Failure::Refused(why)) => {
            let loss = if matches!(output, Output::Json { .. }) { Loss::Note } else { Loss::Whole };
            report.add(loss, &why, b"function libraries, if there are any");
        }
        Err(failure) => return Err(failure),
    }
    match connection.execute(&[b"BLOB", b"BUCKETS"]) {
        Ok(Value::Array(buckets)) => {
            for bucket in buckets.iter().filter_map(Value::as_bytes) {
                report.add(Loss::Whole, "buckets of blobs; read them over HTTP", bucket);
            }
        }
        Ok(_) => return Err(unexpected()),
        Err(Failure::Refused(why)) => report.add(Loss::Note, &why, b"buckets of blobs are neither written nor listed"),
        Err(failure) => return Err(failure),
    }
    let mut total = 0;
    for (db, keys, expiring) in databases(info) {
        connection.execute(&[b"SELECT", db.to_string().as_bytes()])?;
        note_indexes(connection, report)?;
        output.database(db, keys, expiring)?;
        total += write_database(connection, db, output, report, work_dir)?;
    }
    Ok(total)
}

/// Reports the search indexes of the selected database. Neither format holds their definitions.
fn note_indexes(connection: &mut Connection, report: &mut Report) -> Result<(), Failure> {
    match connection.execute(&[b"FT._LIST"]) {
        Ok(names) => {
            for name in names.elements().iter().filter_map(Value::as_bytes) {
                report.add(Loss::Note, "search indexes are not written; create them again with FT.CREATE", name);
            }
            Ok(())
        }
        // An earlier release lacks the command, and a user may lack the permission.
        Err(Failure::Refused(_)) => Ok(()),
        Err(failure) => Err(failure),
    }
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
    report: &mut Report,
    work_dir: &Path,
) -> Result<u64, Failure> {
    let (mut cursor, mut total) = (0, 0);
    // A name may come twice, and a file with two keys of one name is refused.
    let mut seen = HashSet::new();
    let mut values_count = 10;
    loop {
        let part = scan::part_of(cursor);
        let page = connection.execute(&[b"SCAN", cursor.to_string().as_bytes(), b"COUNT", NAMES_COUNT])?;
        let Value::Array(page) = page else { return Err(unexpected()) };
        let [next, Value::Array(names)] = &page[..] else { return Err(unexpected()) };
        cursor = next.as_bytes().and_then(parse_u64).ok_or_else(unexpected)?;
        let mut names: VecDeque<&[u8]> =
            names.iter().filter_map(Value::as_bytes).filter(|name| seen.insert(name.to_vec())).collect();
        while !names.is_empty() {
            let some: Vec<&[u8]> = names.drain(..values_count.min(names.len())).collect();
            let (count, bytes) = write_keys(connection, db, &some, output, report, work_dir)?;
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
    Failure::Refused("the server sent an unexpected reply".to_owned())
}

/// Writes these keys. Returns how many still existed, and the bytes of their values.
fn write_keys(
    connection: &mut Connection,
    db: u64,
    names: &[&[u8]],
    output: &mut Output,
    report: &mut Report,
    work_dir: &Path,
) -> Result<(u64, usize), Failure> {
    connection.request_values(names, b"PEXPIRETIME")?;
    let replies = names.iter().map(|_| Ok([connection.read()?, connection.read()?]));
    let replies = replies.collect::<Result<Vec<_>, Failure>>()?;
    let (mut count, mut bytes, mut strings) = (0, 0, Vec::new());
    for (name, replies) in names.iter().zip(replies) {
        match value::read(connection, name, replies, work_dir)? {
            Dumped::Absent => {}
            Dumped::Refused(why) if why == jobs::NOT_DUMPED => {
                if let Output::Json { out, has_jobs: true } = output {
                    match jobs::write(connection, db, name, out, report) {
                        Ok(()) => count += 1,
                        Err(Failure::Refused(why)) => report.add(Loss::Whole, &why, name),
                        Err(failure) => return Err(failure),
                    }
                } else {
                    report.add(Loss::Whole, &why, name);
                    report.add(Loss::Note, "`--format json --jobs` writes their jobs", name);
                }
            }
            Dumped::Refused(why) => report.add(Loss::Whole, &why, name),
            Dumped::Whole(payload, expires) => {
                bytes += payload.len();
                if payload.first() == Some(&TYPE_STRING) {
                    strings.push(*name);
                }
                count += u64::from(output.key(db, name, payload, expires, report)?);
            }
            Dumped::Parts(parts, expires) => {
                bytes += rdb::PART_BYTES;
                count += u64::from(output.key_in_parts(db, name, &parts, expires, report)?);
            }
        }
    }
    note_media_types(connection, &strings, report)?;
    Ok((count, bytes))
}

/// Reports the strings that have a media type, which DUMP does not return.
fn note_media_types(connection: &mut Connection, names: &[&[u8]], report: &mut Report) -> Result<(), Failure> {
    let commands: Vec<[&[u8]; 3]> = names.iter().map(|name| [&b"GETVER"[..], name, &b"MEDIATYPE"[..]]).collect();
    let commands: Vec<&[&[u8]]> = commands.iter().map(|words| &words[..]).collect();
    for (name, reply) in names.iter().zip(connection.execute_pipeline(&commands)?) {
        if let Value::Array(parts) = reply
            && parts.get(2).and_then(Value::as_bytes).is_some_and(|media_type| !media_type.is_empty())
        {
            report.add(Loss::Note, "strings without their media type", name);
        }
    }
    Ok(())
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
}
