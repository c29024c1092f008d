//! Writes keys and function libraries in the chosen format, and reports what that format cannot hold.

use super::lines;
use super::report::{Loss, Report};
use super::value::Spool;
use base::TimeMs;
use env::{Clock, RealClock};
use memchr::memmem;
use rdb::{Attribute, Joined, Object, Part, ReaderVersion};
use std::fs::File;
use std::io::{self, BufWriter, Write};

/// The first byte of the payload of a module's value.
const TYPE_MODULE: u8 = 7;

/// What an RDB file has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contents {
    pub(super) version: ReaderVersion,
    /// Also the keys and fields that have expired, but are not removed yet.
    pub(super) has_expired: bool,
    pub(super) omits_json: bool,
    pub(super) omits_bloom: bool,
}

impl Contents {
    fn omits(self, payload: &[u8]) -> io::Result<bool> {
        if payload.first() != Some(&TYPE_MODULE) || self.omits_json == self.omits_bloom {
            return Ok(payload.first() == Some(&TYPE_MODULE) && self.omits_json);
        }
        let is_json = matches!(rdb::decode_dump(payload).map_err(io::Error::other)?, Object::Json(_));
        Ok(is_json == self.omits_json)
    }
}

/// The file that is being written.
pub(super) enum Output {
    Rdb {
        writer: Box<rdb::FileWriter<BufWriter<File>>>,
        contents: Contents,
    },
    /// `has_jobs` is `--jobs`.
    Json {
        out: Box<dyn Write>,
        has_jobs: bool,
    },
}

impl Output {
    /// Writes the libraries in a payload of FUNCTION DUMP.
    pub fn libraries(&mut self, payload: &[u8], report: &mut Report) -> io::Result<()> {
        let mut codes = rdb::decode_functions(payload, usize::MAX).map_err(io::Error::other)?;
        let Output::Rdb { writer, contents } = self else {
            for code in &codes {
                report.add(Loss::Note, "function libraries are not part of JSON", library_name(code));
            }
            return Ok(());
        };
        // Redis runs each library while it loads the file, and refuses the whole file if one fails.
        let is_for_redis = matches!(contents.version.max, Some(10 | 12..=79));
        codes.retain(|code| {
            // The snapshot of a replica must omit the same libraries as its stream.
            let needs_valkey = if contents.has_expired {
                !contents.version.loads_library(code)
            } else {
                memmem::find(code, b"server.register_function").is_some()
            };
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
            Output::Rdb { writer, contents } => {
                if contents.omits(&payload)? {
                    report.add(Loss::Whole, "a type that --without names", name);
                    return Ok(false);
                }
                let mut target = Target::new(contents);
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
            Output::Rdb { writer, contents } => {
                let (mut target, mut joined) = (Target::new(contents), Joined::default());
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
    version: ReaderVersion,
    /// One time for all parts, so that a part has the same fields when it is measured and when it is written.
    now: TimeMs,
    lost: Option<(Loss, &'static str)>,
}

impl Target {
    fn new(contents: &Contents) -> Target {
        let now = if contents.has_expired { TimeMs(i64::MIN) } else { RealClock::new().wall_ms() };
        Target { version: contents.version, now, lost: None }
    }

    /// Returns `None` if all of the payload has expired.
    fn convert(&mut self, payload: Vec<u8>) -> io::Result<Option<Vec<u8>>> {
        let Some(converted) = self.version.convert(payload, self.now).map_err(io::Error::other)? else {
            return Ok(None);
        };
        self.lost = converted.dropped.map(|attribute| describe(attribute, self.version)).or(self.lost);
        Ok(Some(converted.payload))
    }

    fn report(&self, name: &[u8], report: &mut Report) {
        if let Some((loss, reason)) = self.lost {
            report.add(loss, reason, name);
        }
    }
}

fn describe(attribute: Attribute, version: ReaderVersion) -> (Loss, &'static str) {
    match (attribute, version.holds_field_expiry(TimeMs(0))) {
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
        (Attribute::FieldExpiry, false) => {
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
