//! The oldest pending entries of a consumer group, in pages.
//!
//! ```text
//! 0:u8 id                  ─► delivered_at:time delivery_count:varint consumer
//! 1:u8 consumer:bytes id   ─► nothing
//! id                       ms:u64 seq:u64, big-endian
//! ```
//! Invariant: each entry has both elements, so the first half of the map is in the order of the IDs.

use super::group::Pending;
use super::id::StreamId;
use crate::pages::{Load, PageMap, has_met_unreadable};
use base::codec::{put_bytes, put_varint, put_varint_signed};
use base::{Reader, TimeMs, Truncated};
use std::ops::ControlFlow;

/// Pending entries in pages.
#[derive(Clone)]
pub(super) struct PagedPending {
    pub pages: PageMap,
    /// All pending entries up to this ID are here, and no others.
    pub through: StreamId,
}

/// The key of an entry among those of the group, or of one consumer.
fn key_of(consumer: Option<&[u8]>, id: StreamId) -> Vec<u8> {
    let mut key = Vec::with_capacity(64);
    key.push(u8::from(consumer.is_some()));
    if let Some(name) = consumer {
        put_bytes(&mut key, name);
    }
    key.extend((u128::from(id.ms) << 64 | u128::from(id.seq)).to_be_bytes());
    key
}

fn id_of(key: &[u8]) -> StreamId {
    let number = u128::from_be_bytes(*key.last_chunk().expect("a page is read as it was written"));
    StreamId { ms: (number >> 64) as u64, seq: number as u64 }
}

fn pending_of<'p>((key, value): (&'p [u8], &'p [u8])) -> Pending<'p> {
    let read = |mut value: Reader<'p>| -> Result<_, Truncated> {
        let (delivered_at, delivery_count) = (TimeMs(value.varint_signed()?), value.varint()?);
        Ok(Pending { id: id_of(key), consumer: value.rest(), delivered_at, delivery_count })
    };
    read(Reader::new(value)).expect("a page is read as it was written")
}

impl PagedPending {
    pub fn len(&self) -> usize {
        self.pages.len() / 2
    }

    pub fn get(&self, id: StreamId) -> Option<Pending<'_>> {
        self.pages.find(&key_of(None, id)).map(pending_of)
    }

    pub fn last(&self) -> Option<StreamId> {
        self.pages.at(self.len().checked_sub(1)?).map(|(key, _)| id_of(key))
    }

    /// The entries from `start` to `end` of the group, or of one consumer.
    pub fn range(
        &self,
        consumer: Option<&[u8]>,
        start: StreamId,
        end: StreamId,
    ) -> Box<dyn Iterator<Item = Pending<'_>> + '_> {
        let last = key_of(consumer, end);
        let elements = self.pages.walk_from(&key_of(consumer, start), false).take_while(move |(key, _)| **key <= *last);
        match consumer {
            None => Box::new(elements.map(pending_of)),
            Some(_) => Box::new(elements.filter_map(|(key, _)| self.get(id_of(key)))),
        }
    }

    /// As [`PagedPending::range`], until `visit` breaks. It keeps only a few pages.
    pub fn visit<B>(
        &self,
        consumer: Option<&[u8]>,
        (start, end): (StreamId, StreamId),
        mut visit: impl FnMut(Pending<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let last = key_of(consumer, end);
        let flow = self.pages.visit_from(&key_of(consumer, start), false, |(key, value)| {
            let mut show = |value: &[u8]| visit(pending_of((key, value))).map_break(Some);
            match consumer {
                _ if last[..] < *key => ControlFlow::Break(None),
                None => show(value),
                Some(_) => self.pages.with_value(&key_of(None, id_of(key)), show).unwrap_or(ControlFlow::Continue(())),
            }
        });
        flow.break_value().flatten().map_or(ControlFlow::Continue(()), ControlFlow::Break)
    }

    /// Calls `read` with the name of an entry's consumer. Unlike [`PagedPending::get`], this keeps nothing in memory.
    pub fn with_consumer<R>(&self, id: StreamId, read: impl FnOnce(&[u8]) -> R) -> Option<R> {
        let key = key_of(None, id);
        self.pages.with_value(&key, |value| read(pending_of((&key, value)).consumer))
    }

    pub fn contains(&self, id: StreamId) -> bool {
        self.pages.with_value(&key_of(None, id), |_| {}).is_some()
    }

    /// Adds an entry that is not here.
    pub fn insert(&mut self, pending: Pending<'_>) {
        let mut head = Vec::with_capacity(20);
        put_varint_signed(&mut head, pending.delivered_at.0);
        put_varint(&mut head, pending.delivery_count);
        self.pages.set(&key_of(None, pending.id), [&head, pending.consumer]);
        self.pages.set(&key_of(Some(pending.consumer), pending.id), [&[], &[]]);
        self.through = self.through.max(pending.id);
    }

    /// Removes an entry. Returns the name of its consumer.
    pub fn remove(&mut self, id: StreamId) -> Option<Vec<u8>> {
        let consumer = self.get(id)?.consumer.to_vec();
        self.pages.remove(&key_of(None, id));
        self.pages.remove(&key_of(Some(&consumer), id));
        Some(consumer)
    }

    /// What `copy` returns for each entry. This does not rely on the invariant.
    pub fn copies<T>(&self, copy: impl Fn(Pending<'_>) -> T) -> Vec<T> {
        self.pages.select(|element| (element.0[0] == 0).then(|| copy(pending_of(element))))
    }

    /// Removes the entries of a consumer.
    pub fn remove_all(&mut self, consumer: &[u8]) {
        let first = |this: &Self| this.range(Some(consumer), StreamId::MIN, StreamId::MAX).next().map(|first| first.id);
        while let Some(id) = first(self).filter(|_| !has_met_unreadable()) {
            self.remove(id);
        }
    }

    /// Requests the pages of an entry.
    pub fn load(&self, id: StreamId, load: &mut Load<'_>) {
        if self.pages.load(self.pages.page_of(&key_of(None, id)), load)
            && let Some(pending) = self.get(id)
        {
            self.pages.load(self.pages.page_of(&key_of(Some(pending.consumer), id)), load);
        }
    }
}
