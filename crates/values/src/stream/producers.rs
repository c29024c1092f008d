//! What a stream remembers of its idempotent producers: for each of their recent messages, the entry that it became.
//!
//! ```text
//! image   state count:varint (producer:bytes message:bytes entry:id)*
//! state   seconds:varint count_max:varint added:varint duplicates:varint
//! ```
//! Deliberately not here: when a message is forgotten. The command decides that, and the effects name each message.
//!
//! Invariants: no producer is without messages, and `by_age` has the oldest entry of each.

use super::id::{StreamId, put_id, read_id};
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Heap bytes of a message beside its name, in two trees whose nodes are two thirds full.
const MESSAGE_BYTES: usize = 16 + 3 * size_of::<(StreamId, Name)>();
/// The same for a producer, with the first nodes of its own trees.
const PRODUCER_BYTES: usize = 1024;

type Name = Arc<[u8]>;

/// How long a stream remembers a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// Counted from the time in the entry's ID.
    pub seconds: u64,
    /// The messages of one producer.
    pub count_max: u64,
}

/// The settings and counters of a stream's producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerState {
    /// If it changes, all messages are forgotten.
    pub window: Window,
    /// The messages that were ever remembered.
    pub added_count: u64,
    /// The messages that were ever recognized.
    pub duplicate_count: u64,
}

impl ProducerState {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        for number in [self.window.seconds, self.window.count_max, self.added_count, self.duplicate_count] {
            put_varint(out, number);
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<ProducerState, Truncated> {
        let window = Window { seconds: reader.varint()?, count_max: reader.varint()? };
        Ok(ProducerState { window, added_count: reader.varint()?, duplicate_count: reader.varint()? })
    }
}

/// Identifies a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageName<'a> {
    /// The name of its producer.
    pub producer: &'a [u8],
    /// The ID that the producer gave it.
    pub message: &'a [u8],
}

impl<'a> MessageName<'a> {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.producer);
        put_bytes(out, self.message);
    }

    pub(crate) fn read(reader: &mut Reader<'a>) -> Result<MessageName<'a>, Truncated> {
        Ok(MessageName { producer: reader.bytes()?, message: reader.bytes()? })
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Producer {
    entries: BTreeMap<Name, StreamId>,
    by_age: BTreeSet<(StreamId, Name)>,
}

/// The remembered messages of a stream.
#[derive(Clone, Debug, PartialEq)]
pub struct Producers {
    pub(super) state: ProducerState,
    by_name: BTreeMap<Name, Producer>,
    by_age: BTreeSet<(StreamId, Name)>,
    heap_bytes: usize,
}

impl Producers {
    pub(super) fn new(state: ProducerState) -> Producers {
        Producers { state, by_name: BTreeMap::new(), by_age: BTreeSet::new(), heap_bytes: 0 }
    }

    /// The settings and counters.
    pub fn state(&self) -> ProducerState {
        self.state
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Producers>() + self.heap_bytes
    }

    /// The entry that a message became.
    pub fn entry_of(&self, name: MessageName<'_>) -> Option<StreamId> {
        self.by_name.get(name.producer)?.entries.get(name.message).copied()
    }

    /// The number of a producer's messages.
    pub fn count_of(&self, producer: &[u8]) -> usize {
        self.by_name.get(producer).map_or(0, |found| found.entries.len())
    }

    /// A producer's messages with their entries, oldest first.
    pub fn messages_of<'p>(&'p self, producer: &'p [u8]) -> impl Iterator<Item = (MessageName<'p>, StreamId)> {
        let messages = self.by_name.get(producer).into_iter().flat_map(|found| &found.by_age);
        messages.map(move |(entry, message)| (MessageName { producer, message }, *entry))
    }

    /// The producers, each with its oldest entry, and in the order of those.
    pub fn oldest(&self) -> impl Iterator<Item = (&[u8], StreamId)> {
        self.by_age.iter().map(|(entry, producer)| (&**producer, *entry))
    }

    /// All messages with their entries, by producer.
    pub fn messages(&self) -> impl Iterator<Item = (MessageName<'_>, StreamId)> {
        self.by_name.keys().flat_map(|producer| self.messages_of(producer))
    }

    /// Remembers the entry of a message, or forgets the message.
    pub(super) fn set(&mut self, name: MessageName<'_>, entry: Option<StreamId>) {
        let (key, mut producer) = self.by_name.remove_entry(name.producer).unwrap_or_else(|| {
            self.heap_bytes += PRODUCER_BYTES + name.producer.len();
            (name.producer.into(), Producer::default())
        });
        if let Some((oldest, _)) = producer.by_age.first() {
            self.by_age.remove(&(*oldest, Arc::clone(&key)));
        }
        if let Some((message, old)) = producer.entries.remove_entry(name.message) {
            producer.by_age.remove(&(old, message));
            self.heap_bytes -= MESSAGE_BYTES + name.message.len();
        }
        if let Some(entry) = entry {
            let message = Name::from(name.message);
            producer.by_age.insert((entry, Arc::clone(&message)));
            producer.entries.insert(message, entry);
            self.heap_bytes += MESSAGE_BYTES + name.message.len();
        }
        if let Some((oldest, _)) = producer.by_age.first() {
            self.by_age.insert((*oldest, Arc::clone(&key)));
            self.by_name.insert(key, producer);
        } else {
            self.heap_bytes -= PRODUCER_BYTES + name.producer.len();
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.state.put(out);
        put_varint(out, self.by_name.values().map(|producer| producer.entries.len() as u64).sum());
        for (name, entry) in self.messages() {
            name.put(out);
            put_id(out, entry);
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Producers, Truncated> {
        let mut producers = Producers::new(ProducerState::read(reader)?);
        for _ in 0..reader.varint()? {
            producers.set(MessageName::read(reader)?, Some(read_id(reader)?));
        }
        Ok(producers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_entries_and_the_size_follow_each_change() {
        let window = Window { seconds: 1, count_max: 2 };
        let empty = Producers::new(ProducerState { window, added_count: 3, duplicate_count: 4 });
        let (mut producers, id) = (empty.clone(), |ms| StreamId { ms, seq: 0 });
        let names =
            [(b"p", b"a"), (b"q", b"a"), (b"p", b"b")].map(|(producer, message)| MessageName { producer, message });
        names.iter().zip(1..).for_each(|(name, ms)| producers.set(*name, Some(id(ms))));
        assert!(producers.oldest().eq([(&b"p"[..], id(1)), (b"q", id(2))]));
        producers.set(names[0], Some(id(9)));
        assert!(producers.oldest().eq([(&b"q"[..], id(2)), (b"p", id(3))]));
        let mut image = Vec::new();
        producers.encode(&mut image);
        assert_eq!(image, b"\x01\x02\x03\x04\x03\x01p\x01b\x03\0\x01p\x01a\x09\0\x01q\x01a\x02\0");
        assert_eq!(Producers::decode(&mut Reader::new(&image)).as_ref(), Ok(&producers));
        for name in names {
            producers.set(name, None);
        }
        assert_eq!(producers, empty);
    }
}
