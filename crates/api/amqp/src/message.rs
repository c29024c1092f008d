//! The envelope that is stored with a message body: `exchange:bytes key:bytes properties`.
//!
//! The header `BCC` is stored, because dead-lettering routes by it. Clients and headers exchanges never see it.

use base::Reader;
use base::codec::put_bytes;
use engine::acl::split_vhost;
use std::borrow::Cow;
use wire::amqp::fields::put_entry;
use wire::amqp::{FieldValue, Properties, Table};

/// The exchange, routing key and properties of a stored message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope<'k> {
    /// The exchange that it was published to.
    pub exchange: &'k [u8],
    /// Its routing key.
    pub key: &'k [u8],
    /// Its properties, as `wire::amqp::Properties` writes them.
    pub properties: &'k [u8],
}

/// A message without properties.
const NO_PROPERTIES: &[u8] = &[0; 2];

impl<'k> Envelope<'k> {
    /// Appends the bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.exchange);
        put_bytes(out, self.key);
        out.extend_from_slice(self.properties);
    }

    /// Decodes an envelope. A job from another protocol has none, and appears as published to its queue through the
    /// default exchange.
    pub fn decode(bytes: &'k [u8], queue: &'k [u8]) -> Envelope<'k> {
        let mut reader = Reader::new(bytes);
        match (reader.bytes(), reader.bytes(), reader.rest()) {
            (Ok(exchange), Ok(key), properties) if 2 <= properties.len() => Envelope { exchange, key, properties },
            _ => Envelope { exchange: b"", key: queue, properties: NO_PROPERTIES },
        }
    }
}

/// The additional routing keys in the header `name`, which is `CC` or `BCC`.
pub fn cc_keys<'p>(properties: &Properties<'p>, name: &[u8]) -> impl Iterator<Item = &'p [u8]> + use<'p> {
    let keys = properties.headers.and_then(|headers| headers.find(name));
    keys.into_iter().flat_map(|keys| keys.elements()).filter_map(|key| key.as_text())
}

/// The properties as a client receives them: without `BCC`, and with `x-delivery-count` if there is a count.
pub fn visible_properties(stored: &[u8], delivery_count: Option<u64>) -> Cow<'_, [u8]> {
    const DELIVERY_COUNT: &[u8] = b"x-delivery-count";
    // Most messages need not be decoded. A header's name is preceded by its length.
    if delivery_count.is_none() && memchr::memmem::find(stored, b"\x03BCC").is_none() {
        return Cow::Borrowed(stored);
    }
    let Ok(properties) = Properties::decode(stored) else { return Cow::Borrowed(stored) };
    if delivery_count.is_none() && properties.headers.is_none() {
        return Cow::Borrowed(stored);
    }
    let mut headers = Vec::new();
    for (name, value) in properties.headers.unwrap_or_default().iter() {
        if name != b"BCC" && (name != DELIVERY_COUNT || delivery_count.is_none()) {
            put_entry(&mut headers, name, &value);
        }
    }
    if let Some(count) = delivery_count {
        put_entry(&mut headers, DELIVERY_COUNT, &FieldValue::Int(b'l', count as i64));
    }
    let mut visible = Vec::new();
    Properties { headers: Some(Table::of(&headers).expect("it was written here")), ..properties }.encode(&mut visible);
    Cow::Owned(visible)
}

/// A message that was read from a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueuedMessage<'g> {
    /// The id of its job.
    pub id: &'g [u8],
    /// The number of earlier deliveries.
    pub attempts: u64,
    /// Its envelope.
    pub envelope: Envelope<'g>,
    /// Its body.
    pub body: &'g [u8],
}

/// Reads the replies of AMQP TAKE, READ and CUT without copying them.
pub struct MessageReader<'r> {
    rest: &'r [u8],
    /// The name of the queue in its virtual host.
    pub queue: &'r [u8],
    /// The first element of the reply: a count or a time, depending on the command.
    pub first: i64,
}

impl<'r> MessageReader<'r> {
    /// `None` if the reply has no messages.
    pub fn read(reply: &'r [u8]) -> Option<MessageReader<'r>> {
        if reply.first() != Some(&b'*') {
            return None;
        }
        let mut reader = MessageReader { rest: reply, queue: b"", first: 0 };
        if reader.line()? < 2 {
            return None;
        }
        reader.first = reader.line()?;
        reader.queue = split_vhost(reader.bulk()?).1;
        Some(reader)
    }

    /// The number in the next line, after its type marker.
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

impl<'r> Iterator for MessageReader<'r> {
    type Item = QueuedMessage<'r>;

    fn next(&mut self) -> Option<QueuedMessage<'r>> {
        if self.rest.is_empty() {
            return None;
        }
        let (id, attempts) = (self.bulk()?, self.line()?);
        let (envelope, body) = (self.bulk()?, self.bulk()?);
        Some(QueuedMessage { id, attempts: attempts as u64, envelope: Envelope::decode(envelope, self.queue), body })
    }
}

/// How a client settles a delivered message. The numbers are sent between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// Acknowledged.
    Ack = 0,
    /// Rejected with `requeue`.
    Requeue = 1,
    /// Rejected without `requeue`.
    Reject = 2,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_read_in_place() {
        let mut envelope = Vec::new();
        Envelope { exchange: b"e", key: b"k", properties: &[0, 0] }.encode(&mut envelope);
        let mut reply = b"*10\r\n:7\r\n$1\r\nq\r\n$2\r\nid\r\n:1\r\n$6\r\n".to_vec();
        reply.extend_from_slice(&envelope);
        reply.extend_from_slice(b"\r\n$4\r\nb\r\ny\r\n$2\r\nid\r\n:0\r\n$0\r\n\r\n$0\r\n\r\n");
        let reader = MessageReader::read(&reply).expect("messages");
        assert_eq!((reader.first, reader.queue), (7, &b"q"[..]));
        let messages: Vec<QueuedMessage<'_>> = reader.collect();
        let envelope = [
            Envelope { exchange: b"e", key: b"k", properties: &[0, 0] },
            Envelope { exchange: b"", key: b"q", properties: &[0, 0] },
        ];
        assert_eq!(messages[0], QueuedMessage { id: b"id", attempts: 1, envelope: envelope[0], body: b"b\r\ny" });
        assert_eq!(messages[1], QueuedMessage { id: b"id", attempts: 0, envelope: envelope[1], body: b"" });
        assert_eq!(messages.len(), 2);
        for nothing in [&b"*-1\r\n"[..], b"_\r\n", b"-ERR no\r\n", b""] {
            assert!(MessageReader::read(nothing).is_none());
        }
    }
}
