//! What is kept with a message beside its body: `exchange:bytes key:bytes properties`.

use base::Reader;
use base::codec::put_bytes;

/// See the module's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept<'k> {
    /// The exchange that it was published to.
    pub exchange: &'k [u8],
    /// Its routing key.
    pub key: &'k [u8],
    /// Its properties, as `wire::amqp::Properties` writes them.
    pub properties: &'k [u8],
}

/// A message without properties.
const NO_PROPERTIES: &[u8] = &[0; 2];

impl<'k> Kept<'k> {
    /// Appends the bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.exchange);
        put_bytes(out, self.key);
        out.extend_from_slice(self.properties);
    }

    /// Reads them. Another protocol's job has none: it looks as if it had been sent to its queue.
    pub fn decode(bytes: &'k [u8], queue: &'k [u8]) -> Kept<'k> {
        let mut reader = Reader::new(bytes);
        match (reader.bytes(), reader.bytes(), reader.rest()) {
            (Ok(exchange), Ok(key), properties) if 2 <= properties.len() => Kept { exchange, key, properties },
            _ => Kept { exchange: b"", key: queue, properties: NO_PROPERTIES },
        }
    }
}

/// A message that a queue gave out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Given<'g> {
    /// The id of its job.
    pub id: &'g [u8],
    /// How often it was given out before.
    pub attempts: u64,
    /// What is kept with it.
    pub kept: Kept<'g>,
    /// Its body.
    pub body: &'g [u8],
}

/// Reads the replies of AMQP TAKE, READ and CUT without copying them.
pub struct Replied<'r> {
    rest: &'r [u8],
    /// The queue.
    pub queue: &'r [u8],
    /// What the reply begins with: the number of messages that are left, or a time.
    pub first: i64,
}

impl<'r> Replied<'r> {
    /// `None` if the reply has no messages.
    pub fn read(reply: &'r [u8]) -> Option<Replied<'r>> {
        if reply.first() != Some(&b'*') {
            return None;
        }
        let mut replied = Replied { rest: reply, queue: b"", first: 0 };
        if replied.line()? < 2 {
            return None;
        }
        replied.first = replied.line()?;
        replied.queue = replied.bulk()?;
        Some(replied)
    }

    /// The number in the next line, behind its marker.
    fn line(&mut self) -> Option<i64> {
        let end = memchr::memchr(b'\n', self.rest)?;
        let number = base::number::parse_i64(self.rest.get(1..end.checked_sub(1)?)?)?;
        self.rest = &self.rest[end + 1..];
        Some(number)
    }

    fn bulk(&mut self) -> Option<&'r [u8]> {
        let bytes = usize::try_from(self.line()?).ok()?;
        let (bulk, rest) = self.rest.split_at_checked(bytes)?;
        self.rest = rest.get(2..)?;
        Some(bulk)
    }
}

impl<'r> Iterator for Replied<'r> {
    type Item = Given<'r>;

    fn next(&mut self) -> Option<Given<'r>> {
        if self.rest.is_empty() {
            return None;
        }
        let (id, attempts) = (self.bulk()?, self.line()?);
        let (kept, body) = (self.bulk()?, self.bulk()?);
        Some(Given { id, attempts: attempts as u64, kept: Kept::decode(kept, self.queue), body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_read_in_place() {
        let mut kept = Vec::new();
        Kept { exchange: b"e", key: b"k", properties: &[0, 0] }.encode(&mut kept);
        let mut reply = b"*10\r\n:7\r\n$1\r\nq\r\n$2\r\nid\r\n:1\r\n$6\r\n".to_vec();
        reply.extend_from_slice(&kept);
        reply.extend_from_slice(b"\r\n$4\r\nb\r\ny\r\n$2\r\nid\r\n:0\r\n$0\r\n\r\n$0\r\n\r\n");
        let replied = Replied::read(&reply).expect("messages");
        assert_eq!((replied.first, replied.queue), (7, &b"q"[..]));
        let messages: Vec<Given<'_>> = replied.collect();
        let kept = [
            Kept { exchange: b"e", key: b"k", properties: &[0, 0] },
            Kept { exchange: b"", key: b"q", properties: &[0, 0] },
        ];
        assert_eq!(messages[0], Given { id: b"id", attempts: 1, kept: kept[0], body: b"b\r\ny" });
        assert_eq!(messages[1], Given { id: b"id", attempts: 0, kept: kept[1], body: b"" });
        assert_eq!(messages.len(), 2);
        for nothing in [&b"*-1\r\n"[..], b"_\r\n", b"-ERR no\r\n", b""] {
            assert!(Replied::read(nothing).is_none());
        }
    }
}
