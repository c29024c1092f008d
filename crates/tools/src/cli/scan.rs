//! Visits the keys of a database with SCAN, for `--scan` and `--bigkeys`.
//!
//! As SCAN does, it may visit a key twice, and may miss one that is created or deleted meanwhile.

use super::print::Format;
use super::session::{Error, Outcome, Session};
use crate::remote::{Connection, Failure};
use std::io::Write;
use std::time::Duration;
use wire::value::Value;

/// Which keys are visited, and how fast.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Scan {
    pub pattern: Option<Vec<u8>>,
    /// The COUNT of each call.
    pub count: Option<u32>,
    pub pause: Duration,
}

impl Scan {
    /// Calls `visit` with the keys of each reply. It pauses after every `calls_per_pause` calls.
    pub fn each_page(
        &self,
        server: &mut Connection,
        calls_per_pause: u64,
        mut visit: impl FnMut(&mut Connection, &[Value]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let count = self.count.map(|count| count.to_string().into_bytes());
        let options = [(&b"MATCH"[..], self.pattern.as_deref()), (b"COUNT", count.as_deref())];
        let (mut cursor, mut call_count) = (b"0".to_vec(), 0u64);
        loop {
            let mut words: Vec<&[u8]> = vec![b"SCAN", &cursor];
            words.extend(options.iter().filter_map(|(name, value)| Some([*name, (*value)?])).flatten());
            let reply = server.execute(&words).map_err(Error::Server)?;
            let [next, keys] = reply.elements() else {
                return Err(Error::Server(Failure::Refused("the reply to SCAN has no cursor".to_owned())));
            };
            visit(server, keys.elements())?;
            cursor = next.to_bytes();
            if cursor == b"0" {
                return Ok(());
            }
            call_count += 1;
            if call_count.is_multiple_of(calls_per_pause) {
                std::thread::sleep(self.pause);
            }
        }
    }
}

/// Prints one key on each line.
pub(super) fn run(
    session: &mut Session<'_>,
    scan: &Scan,
    format: Format,
    out: &mut dyn Write,
) -> Result<Outcome, Error> {
    scan.each_page(session.open(), 1, |_, keys| {
        out.write_all(&keys.iter().flat_map(|key| format.of(key)).collect::<Vec<u8>>())?;
        Ok(out.flush()?)
    })?;
    Ok(Outcome::Done)
}
