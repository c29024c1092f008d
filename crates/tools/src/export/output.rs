//! Writes keys and function libraries in the chosen format, and reports what that format cannot hold.

use super::lines;
use super::report::{Loss, Report};
use super::value::Spool;
use base::TimeMs;
use env::{Clock, RealClock};
use memchr::memmem;
use rdb::{Attribute, Joined, Part};
use std::fs::File;
use std::io::{self, BufWriter, Write};

/// The file that is being written.
pub(super) enum Output {
    /// `version_max` is the argument of `--rdb-version`.
    Rdb { writer: Box<rdb::FileWriter<BufWriter<File>>>, version_max: Option<u16>, prefers_lowest: bool },
    /// `has_jobs` is `--jobs`.
    Json { out: Box<dyn Write>, has_jobs: bool },
}

impl Output {
    /// Writes the libraries in a payload of FUNCTION DUMP.
    pub fn libraries(&mut self, payload: &[u8], report: &mut Report) -> io::Result<()> {
        let mut codes = rdb::decode_functions(payload, usize::MAX).map_err(io::Error::other)?;
        let Output::Rdb { writer, version_max, .. } = self else {
            for code in &codes {
                report.add(Loss::Note, "function libraries are not part of JSON", library_name(code));
            }
            return Ok(());
        };
        // Redis runs each library while it loads the file, and refuses the whole file if one fails.
        let is_for_redis = matches!(version_max, Some(10 | 12..=79));
        codes.retain(|code| {
            let needs_valkey = memmem::find(code, b"server.register_function").is_some();
            if needs_valkey {
                let loss = if is_for_redis { Loss::Whole } else { Loss::Note };
                let reason = "libraries that call server.register_function, which only Valkey loads";
                report.add(loss, reason, library_name(code));
            }
            !(needs_valkey && is_for_redis)
        });
        let mut kept = Vec::new();
        rdb::dump_functions(&mut kept, codes.iter().map(Vec::as_slice));
        writer.libraries(&kept)
    }

    /// Begins a database. The counts are hints.
    pub fn database(&mut self, db: u64, key_count: u64, expiring_count: u64) -> io::Result<()> {
        match self {
            Output::Rdb { writer, .. } => writer.database(db, key_count, expiring_count),
            Output::Json { .. } => Ok(()),
        }
    }

    /// Writes a key whose value is a payload of DUMP. Returns false if all of the value has expired.
    pub fn key(
        &mut self,
        db: u64,
        name: &[u8],
        payload: Vec<u8>,
        expires: Option<TimeMs>,
        report: &mut Report,
    ) -> io::Result<bool> {
        match self {
            Output::Rdb { writer, version_max, prefers_lowest } => {
                let mut target = Target::new(*version_max, *prefers_lowest);
                let Some(payload) = target.convert(payload)? else { return Ok(false) };
                target.report(name, report);
                writer.key(name, &payload, expires)?;
            }
            Output::Json { out, .. } => {
                let object = rdb::decode_dump(&payload).map_err(io::Error::other)?;
                out.write_all(lines::line(db, name, &object, Part::WHOLE, expires).as_bytes())?;
            }
        }
        Ok(true)
    }

    /// As [`Output::key`], for a collection in parts.
    pub fn key_in_parts(
        &mut self,
        db: u64,
        name: &[u8],
        parts: &Spool,
        expires: Option<TimeMs>,
        report: &mut Report,
    ) -> io::Result<bool> {
        match self {
            Output::Rdb { writer, version_max, prefers_lowest } => {
                let (mut target, mut joined) = (Target::new(*version_max, *prefers_lowest), Joined::default());
                let mut convert =
                    |payload: io::Result<Vec<u8>>| payload.and_then(|payload| target.convert(payload)).transpose();
                for payload in parts.payloads().filter_map(&mut convert) {
                    joined.measure(&payload?).map_err(io::Error::other)?;
                }
                let is_written = writer.key_in_parts(name, &joined, parts.payloads().filter_map(convert), expires)?;
                target.report(name, report);
                Ok(is_written)
            }
            Output::Json { out, .. } => {
                let count = parts.payloads().len();
                for (index, payload) in parts.payloads().enumerate() {
                    let object = rdb::decode_dump(&payload?).map_err(io::Error::other)?;
                    let part = Part { is_first: index == 0, is_last: index + 1 == count };
                    out.write_all(lines::line(db, name, &object, part, expires).as_bytes())?;
                }
                Ok(0 < count)
            }
        }
    }

    /// Ends the file. Returns its version if it is an RDB file.
    pub fn finish(self) -> io::Result<Option<u16>> {
        match self {
            Output::Rdb { writer, .. } => Ok(Some(writer.finish()?.0)),
            Output::Json { mut out, .. } => out.flush().map(|()| None),
        }
    }
}

/// Converts the payloads of one key to the RDB version that was asked for.
struct Target {
    version_max: Option<u16>,
    prefers_lowest: bool,
    /// One time for all parts, so that a part has the same fields when it is measured and when it is written.
    now: Option<TimeMs>,
    lost: Option<(Loss, &'static str)>,
}

impl Target {
    fn new(version_max: Option<u16>, prefers_lowest: bool) -> Target {
        Target { version_max, prefers_lowest, now: None, lost: None }
    }

    /// Returns `None` if all of the payload has expired.
    fn convert(&mut self, payload: Vec<u8>) -> io::Result<Option<Vec<u8>>> {
        let version = rdb::payload_version(&payload).map_err(io::Error::other)?;
        // Version 11 adds only a statistic. Unless it was asked for, that must not exclude Redis 7.0.
        // Versions 13 and 14 must be asked for, too, because a file cannot have them together with Valkey's.
        let is_of_redis_8 = matches!(version, 13 | 14);
        let target = match self.version_max {
            Some(max @ 13..80) if is_of_redis_8 => max,
            _ if self.prefers_lowest && (version == 11 || is_of_redis_8) => 10,
            Some(max) if is_of_redis_8 => max.min(11),
            max => max.unwrap_or(version),
        };
        if version <= target {
            return Ok(Some(payload));
        }
        let now = *self.now.get_or_insert_with(|| RealClock::new().wall_ms());
        let Some(older) = rdb::downgrade(&payload, target, now).map_err(io::Error::other)? else { return Ok(None) };
        self.lost = older.dropped.map(|attribute| describe(attribute, target)).or(self.lost);
        Ok(Some(older.payload))
    }

    fn report(&self, name: &[u8], report: &mut Report) {
        if let Some((loss, reason)) = self.lost {
            report.add(loss, reason, name);
        }
    }
}

fn describe(attribute: Attribute, target: u16) -> (Loss, &'static str) {
    match (attribute, target) {
        (Attribute::ConsumerActiveTime, _) => {
            (Loss::Note, "streams without the active time of consumers, which needs --rdb-version 11, 12 or 80")
        }
        (Attribute::Producers, _) => (
            Loss::Note,
            "streams without the recent messages of idempotent producers, which need --rdb-version 13 or 14",
        ),
        (Attribute::Release, _) => {
            (Loss::Note, "streams whose released entries belong to a consumer `xnack`; --rdb-version 14 avoids that")
        }
        (Attribute::ProducersAndRelease, _) => (
            Loss::Note,
            "streams without the recent messages of idempotent producers, whose released entries belong to a consumer \
             `xnack`; --rdb-version 14 avoids both",
        ),
        (Attribute::FieldExpiry, ..12) => {
            (Loss::Attribute, "hashes without the expiry times of fields, which need --rdb-version 12 or 80")
        }
        (Attribute::FieldExpiry, _) => {
            (Loss::Attribute, "hashes without expiry times that are too far in the future for Redis")
        }
    }
}

/// The name in a library's first line, `#!lua name=NAME`.
fn library_name(code: &[u8]) -> &[u8] {
    let line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
    line.split(u8::is_ascii_whitespace).find_map(|word| word.strip_prefix(b"name=")).unwrap_or(line)
}
