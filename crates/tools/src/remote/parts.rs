//! Reads large values with bounded memory: from Larder with DUMPPART, and from other servers as a reply arrives.

use super::{Connection, Failure};
use base::number::parse_u64;
use std::io::{self, Read};
use wire::value::Value;

/// Whether the error of DUMPPART says that the key has changed between two parts.
pub fn has_changed(why: &str) -> bool {
    why.starts_with("CHANGED")
}

impl Connection {
    /// Sends two commands for each key: one for its value or its first part, and `expiry`. The first is DUMP if the server lacks
    /// DUMPPART, or the user may not run it.
    pub(crate) fn request_values(&mut self, keys: &[impl AsRef<[u8]>], expiry: &[u8]) -> Result<(), Failure> {
        if let (None, Some(key)) = (self.dumps_parts, keys.first()) {
            self.dumps_parts = Some(match self.execute(&[b"DUMPPART", key.as_ref(), b"0"]) {
                Ok(_) => true,
                Err(Failure::Refused(why)) => !why.to_lowercase().contains("dumppart"),
                Err(failure) => return Err(failure),
            });
        }
        let mut commands: Vec<Vec<&[u8]>> = Vec::new();
        for key in keys.iter().map(AsRef::as_ref) {
            commands.push(if self.dumps_parts == Some(true) {
                vec![b"DUMPPART", key, b"0"]
            } else {
                vec![b"DUMP", key]
            });
            commands.push(vec![expiry, key]);
        }
        Ok(self.send(&commands.iter().map(Vec::as_slice).collect::<Vec<_>>())?)
    }

    /// Calls `each` with the payload in a `reply` to DUMPPART, and with those of all further parts. After an error, they must
    /// be discarded.
    pub(crate) fn each_part(
        &mut self,
        key: &[u8],
        mut reply: Value,
        mut each: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        loop {
            let [Value::Bulk(cursor), payload] = reply.elements() else {
                return Err(Failure::Refused("invalid reply to DUMPPART".to_owned()));
            };
            payload.as_bytes().map_or(Ok(()), &mut each)?;
            if cursor == b"0" {
                return Ok(());
            }
            reply = self.execute(&[b"DUMPPART", key, cursor])?;
        }
    }

    /// If the next reply is a string of at least `bytes_min`, passes it to `consume` as it arrives. Otherwise leaves it unread.
    pub(crate) fn read_long<T>(
        &mut self,
        bytes_min: u64,
        consume: impl FnOnce(&mut dyn Read) -> T,
    ) -> io::Result<Option<T>> {
        let line_bytes = loop {
            match memchr::memchr(b'\n', &self.received[self.read_bytes..]) {
                Some(index) => break index + 1,
                None => self.receive(1)?,
            }
        };
        let (line, mut ahead) = self.received[self.read_bytes..].split_at(line_bytes);
        let bytes = line.trim_ascii_end().strip_prefix(b"$").and_then(parse_u64);
        let Some(bytes) = bytes.filter(|bytes| bytes_min <= *bytes) else { return Ok(None) };
        let mut string = (&mut ahead).chain(&mut self.stream).take(bytes);
        let consumed = consume(&mut string);
        io::copy(&mut string, &mut io::sink())?;
        string.into_inner().read_exact(&mut [0; 2])?;
        self.read_bytes = self.received.len() - ahead.len();
        Ok(Some(consumed))
    }
}
