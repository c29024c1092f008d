//! Reads the value and the expiry time of one key.
//!
//! The parts of a large collection go to a temporary file first, because the key may change before the last one, and the
//! output cannot be taken back. If the parts cannot be read, DUMP reads the value at once, provided that the server has the
//! memory.

use crate::remote::parts::has_changed;
use crate::remote::{Connection, Failure};
use base::TimeMs;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use wire::value::Value;

/// How often a key that changes is read in parts.
const ATTEMPTS_MAX: usize = 3;
/// The reply of PEXPIRETIME for a key that does not expire.
const NEVER: i64 = -1;

/// What was read of a key.
pub(super) enum Dumped {
    Absent,
    /// The error reply.
    Refused(String),
    Whole(Vec<u8>, Option<TimeMs>),
    Parts(Spool, Option<TimeMs>),
}

/// The payloads of a collection's parts, in a file without a name.
pub(super) struct Spool {
    file: File,
    lengths: Vec<usize>,
}

impl Spool {
    fn fill(connection: &mut Connection, name: &[u8], first: Value, dir: &Path) -> Result<Spool, Failure> {
        let unusable = |error| Failure::Refused(format!("cannot write a temporary file in {}: {error}", dir.display()));
        let mut spool = Spool { file: tempfile::tempfile_in(dir).map_err(unusable)?, lengths: Vec::new() };
        connection.each_part(name, first, |payload| {
            spool.lengths.push(payload.len());
            spool.file.write_all(payload).map_err(unusable)
        })?;
        Ok(spool)
    }

    pub fn payloads(&self) -> impl ExactSizeIterator<Item = io::Result<Vec<u8>>> {
        let mut offset = 0;
        self.lengths.iter().map(move |length| {
            let mut payload = vec![0; *length];
            self.file.read_exact_at(&mut payload, offset)?;
            offset += *length as u64;
            Ok(payload)
        })
    }
}

/// Completes the read of a key. `replies` are those to [`Connection::request_values`].
pub(super) fn read(
    connection: &mut Connection,
    name: &[u8],
    replies: [Value; 2],
    dir: &Path,
) -> Result<Dumped, Failure> {
    let again = |connection: &mut Connection, dump: &[&[u8]]| {
        connection.send(&[dump, &[b"PEXPIRETIME", name]])?;
        let replies = [connection.read()?, connection.read()?];
        attempt(connection, name, replies, dir)
    };
    let mut dumped = attempt(connection, name, replies, dir)?;
    for _ in 1..ATTEMPTS_MAX {
        if matches!(&dumped, Dumped::Refused(why) if has_changed(why)) {
            dumped = again(connection, &[b"DUMPPART", name, b"0"])?;
        }
    }
    let Dumped::Refused(why) = dumped else { return Ok(dumped) };
    Ok(match again(connection, &[b"DUMP", name])? {
        Dumped::Refused(last) if last.starts_with("OOM") && has_changed(&why) => Dumped::Refused(
            "collections that keep changing and are too large to read at once; export a backup".to_owned(),
        ),
        Dumped::Refused(last) if last.starts_with("OOM") => Dumped::Refused(why),
        dumped => dumped,
    })
}

fn attempt(connection: &mut Connection, name: &[u8], replies: [Value; 2], dir: &Path) -> Result<Dumped, Failure> {
    let (dump, expires) = match replies {
        [Value::Error(why), _] | [_, Value::Error(why)] => {
            return Ok(Dumped::Refused(String::from_utf8_lossy(&why).trim_start_matches("ERR ").to_owned()));
        }
        [dump, Value::Integer(NEVER)] => (dump, None),
        [dump, Value::Integer(at @ 0..)] => (dump, Some(TimeMs(at))),
        // The key was deleted meanwhile, perhaps between the two commands.
        _ => return Ok(Dumped::Absent),
    };
    let whole = match dump {
        Value::Array(mut reply) if reply.first().and_then(Value::as_bytes) == Some(b"0") => reply.pop(),
        Value::Array(_) => {
            return match Spool::fill(connection, name, dump, dir) {
                Err(Failure::Refused(why)) => Ok(Dumped::Refused(why)),
                spool => Ok(Dumped::Parts(spool?, expires)),
            };
        }
        _ => Some(dump),
    };
    Ok(if let Some(Value::Bulk(payload)) = whole { Dumped::Whole(payload, expires) } else { Dumped::Absent })
}
