//! A proxy's copy of its session's state: a map whose values only sessions understand (`connection/state.rs`).
//!
//! ```text
//! entry   channel kind number value:bytes      kind 0: the channel, or the connection in channel 0; 1: a consumer;
//!                                              2: a delivery; 3: a route
//! ```
//!
//! An empty value removes the item. Removing a channel also removes its other items.

use crate::failover::link::{put_numbers, read_number};
use base::codec::put_bytes;
use base::{Reader, Truncated};
use std::collections::BTreeMap;

/// A part of a channel's state. The parts are restored in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    /// The consumer with this number.
    Consumer(u64),
    /// The unsettled delivery with this tag.
    Delivery(u64),
    /// The settings and counters.
    Modes,
    /// The route with this index in the open transaction.
    Route(u64),
}

/// Appends an entry.
pub fn put_entry(out: &mut Vec<u8>, channel: u16, item: Item, value: &[u8]) {
    let (kind, number) = match item {
        Item::Modes => (0, 0),
        Item::Consumer(number) => (1, number),
        Item::Delivery(tag) => (2, tag),
        Item::Route(index) => (3, index),
    };
    put_numbers(out, [channel.into(), kind, number]);
    put_bytes(out, value);
}

/// Reads what [`put_entry`] has written.
pub fn read_entry<'e>(reader: &mut Reader<'e>) -> Result<(u16, Item, &'e [u8]), Truncated> {
    let channel = read_number(reader)?;
    let item = match (reader.varint()?, reader.varint()?) {
        (0, _) => Item::Modes,
        (1, number) => Item::Consumer(number),
        (2, tag) => Item::Delivery(tag),
        (3, index) => Item::Route(index),
        _ => return Err(Truncated),
    };
    Ok((channel, item, reader.bytes()?))
}

/// The items of each channel.
#[derive(Default)]
pub struct Mirror {
    channels: BTreeMap<u16, BTreeMap<Item, Vec<u8>>>,
    bytes: usize,
}

/// The memory of an item with this value. The nodes of a map are at least half full.
fn item_bytes(value: &[u8]) -> usize {
    2 * size_of::<(Item, Vec<u8>)>() + value.len()
}

impl Mirror {
    /// Whether no session has reported yet.
    pub fn is_empty(&self) -> bool {
        self.channels.is_empty()
    }

    /// Whether a channel has a consumer or an unsettled delivery.
    pub fn is_consuming(&self) -> bool {
        self.channels.values().any(|items| items.range(..Item::Modes).next().is_some())
    }

    /// Its memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Applies the entries of a report.
    pub fn apply(&mut self, entries: &[u8]) -> Result<(), Truncated> {
        let mut reader = Reader::new(entries);
        while !reader.is_empty() {
            let replaced = match read_entry(&mut reader)? {
                (channel, Item::Modes, []) => {
                    let items = self.channels.remove(&channel).unwrap_or_default();
                    self.bytes -= items.values().map(|value| item_bytes(value)).sum::<usize>();
                    None
                }
                (channel, item, []) => self.channels.entry(channel).or_default().remove(&item),
                (channel, item, value) => {
                    self.bytes += item_bytes(value);
                    self.channels.entry(channel).or_default().insert(item, value.to_vec())
                }
            };
            self.bytes -= replaced.map_or(0, |value| item_bytes(&value));
        }
        Ok(())
    }

    /// An entry for each item, in order.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (channel, items) in &self.channels {
            for (item, value) in items {
                put_entry(&mut out, *channel, *item, value);
            }
        }
        out
    }
}

/// What the mirror has of a channel, and what has changed since.
#[derive(Default)]
pub struct Mirrored {
    /// The value of [`Item::Modes`].
    pub modes: Vec<u8>,
    /// The mirror lacks the deliveries after this tag.
    pub tag_last: u64,
    /// The tags of the deliveries that were settled.
    pub settled: Vec<u64>,
    /// The numbers of the consumers that were added, changed or removed.
    pub consumers: Vec<u64>,
    /// The number of its routes.
    pub route_count: usize,
}

/// The encoded routes of the messages in an open transaction. A new session gets the messages again, and must not route them anew.
#[derive(Default)]
pub struct KeptRoutes {
    all: Vec<Vec<u8>>,
    bytes: usize,
    /// How many of their messages have arrived in the present AMQP session, and how many of them the mirror has.
    arrived_count: usize,
    mirrored_count: usize,
}

impl KeptRoutes {
    /// Their memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends a route.
    pub fn push(&mut self, route: Vec<u8>) {
        self.bytes += size_of_val(&route) + route.len();
        self.all.push(route);
    }

    /// The route of the next message, if it is known.
    pub fn upcoming(&self) -> Option<&[u8]> {
        self.all.get(self.arrived_count).map(Vec::as_slice)
    }

    /// Records that the next message has arrived.
    pub fn advance(&mut self) {
        self.arrived_count += 1;
    }

    /// Appends the entries that bring the mirror up to date. It may have the routes of an earlier transaction.
    pub fn put_changes(&mut self, out: &mut Vec<u8>, channel: u16, mirrored: &mut Mirrored) {
        for index in self.mirrored_count..self.all.len().max(mirrored.route_count) {
            put_entry(out, channel, Item::Route(index as u64), self.all.get(index).map_or(&[], Vec::as_slice));
        }
        self.mirrored_count = self.all.len();
        mirrored.route_count = self.all.len();
    }
}
