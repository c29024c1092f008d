//! Effects on a stream, and their encoding after the tag, database and key.
//!
//! ```text
//! 30 add              id opens:u8 count:varint (name value)*
//! 31 trim             through:id
//! 32 delete           ids
//! 33 set counters     last_id max_deleted_id entries_added:varint
//! 34 put group        group last_id entries_read:varint, 0 = unknown, else + 1
//! 35 remove group     group
//! 36 see consumer     group consumer seen_at:time active_at:time?
//! 37 remove consumer  group consumer
//! 38 deliver          group consumer at:time last_id entries_read ids
//! 39 claim            group consumer count:varint (id delivered_at:time delivery_count:varint)*
//! 40 release          group ids
//! 41 set producers    state                                 these two need the feature `redis-8`; see `stream/producers.rs`
//! 42 set message      producer message (0:u8 | 1:u8 entry:id)
//! ids                 count:varint, then each id as its difference to the one before
//! ```
//!
//! `id`, `time` and optional fields are written as in a stream's image (`stream/image.rs`). Ids in a list ascend. An
//! effect states results, not requests: the id that an entry got, the last id that was trimmed, the new times and
//! counts.

use super::{Items, read_items};
use crate::stream::{Counters, MessageName, ProducerState, Progress, StreamId};
use crate::stream::{put_count_known, put_id, put_id_after, put_time_known};
use crate::stream::{read_count_known, read_id, read_id_after, read_time_known};
use base::codec::{put_bytes, put_varint, put_varint_signed};
use base::{Reader, TimeMs, Truncated};

const ADD: u8 = 30;
const TRIM: u8 = 31;
const DELETE: u8 = 32;
const SET_COUNTERS: u8 = 33;
const PUT_GROUP: u8 = 34;
const REMOVE_GROUP: u8 = 35;
const SEE: u8 = 36;
const REMOVE_CONSUMER: u8 = 37;
const DELIVER: u8 = 38;
const CLAIM: u8 = 39;
const RELEASE: u8 = 40;
const SET_PRODUCERS: u8 = 41;
const SET_MESSAGE: u8 = 42;

/// The tags of effects on streams.
pub(super) const TAGS: std::ops::RangeInclusive<u8> = ADD..=SET_MESSAGE;

/// A consumer of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerName<'a> {
    /// Name of the group.
    pub group: &'a [u8],
    /// Name of the consumer.
    pub consumer: &'a [u8],
}

/// One change to a stream.
#[derive(Clone, Debug)]
pub enum StreamChange<'a> {
    /// An entry is added. The stream is created if absent.
    Add {
        /// Its id, above all others.
        id: StreamId,
        /// Whether it opens a new block.
        opens: bool,
        /// `(name value)*`.
        fields: Items<'a>,
    },
    /// All entries up to an id are removed.
    Trim {
        /// The last id that is removed.
        through: StreamId,
    },
    /// Single entries are deleted.
    Delete {
        /// Their ids.
        ids: Items<'a>,
    },
    /// The stream's counters are set.
    SetCounters(Counters),
    /// A group is created, or its progress is set. The stream is created if absent.
    PutGroup {
        /// Name of the group.
        group: &'a [u8],
        /// How far it has read.
        progress: Progress,
    },
    /// A group is removed.
    RemoveGroup {
        /// Name of the group.
        group: &'a [u8],
    },
    /// A consumer is created, or was active.
    See {
        /// The consumer.
        who: ConsumerName<'a>,
        /// When.
        seen_at: TimeMs,
        /// When it last received entries. `None` leaves that unchanged.
        active_at: Option<TimeMs>,
    },
    /// A consumer is removed, with its pending entries.
    RemoveConsumer {
        /// The consumer.
        who: ConsumerName<'a>,
    },
    /// Entries are delivered for the first time.
    Deliver {
        /// The consumer.
        who: ConsumerName<'a>,
        /// When.
        at: TimeMs,
        /// How far the group has read now.
        progress: Progress,
        /// The entries.
        ids: Items<'a>,
    },
    /// Entries become pending with an existing consumer, whichever consumer had them before.
    Claim {
        /// The consumer.
        who: ConsumerName<'a>,
        /// `(id delivered_at delivery_count)*`.
        pending: Items<'a>,
    },
    /// Entries are pending no longer.
    Release {
        /// Name of the group.
        group: &'a [u8],
        /// The entries.
        ids: Items<'a>,
    },
    /// The state of the idempotent producers is set. If their window changes, their messages are forgotten.
    SetProducers(ProducerState),
    /// The message of an idempotent producer is remembered, or forgotten.
    SetMessage {
        /// The message.
        name: MessageName<'a>,
        /// The entry that it became.
        entry: Option<StreamId>,
    },
}

/// A pending entry: its id, when it was last delivered, and how often.
pub type PendingEntry = (StreamId, TimeMs, u64);

impl<'a> Items<'a> {
    /// The `(name value)` pairs of an `Add`.
    pub fn pairs(&self) -> Pairs<'a> {
        Pairs { left: self.count as usize, reader: self.reader.clone() }
    }

    /// The ids of a list of ids.
    pub fn ids(&self) -> impl Iterator<Item = StreamId> + use<'a> {
        let (mut reader, mut previous) = (self.reader.clone(), StreamId::MIN);
        (0..self.count).map(move |_| {
            previous = read_id_after(&mut reader, previous).expect("decode walked this list before");
            previous
        })
    }

    /// The entries of a `Claim`.
    pub fn held(&self) -> impl Iterator<Item = PendingEntry> + use<'a> {
        self.each(read_held)
    }
}

/// See [`Items::pairs`].
#[derive(Clone, Debug)]
pub struct Pairs<'a> {
    left: usize,
    reader: Reader<'a>,
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let mut part = || self.reader.bytes().expect("decode walked this list before");
        Some((part(), part()))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Pairs<'_> {}

fn read_time(reader: &mut Reader<'_>) -> Result<TimeMs, Truncated> {
    reader.varint_signed().map(TimeMs)
}

fn read_held(reader: &mut Reader<'_>) -> Result<PendingEntry, Truncated> {
    Ok((read_id(reader)?, read_time(reader)?, reader.varint()?))
}

fn read_progress(reader: &mut Reader<'_>) -> Result<Progress, Truncated> {
    Ok(Progress { last_id: read_id(reader)?, entries_read: read_count_known(reader)? })
}

fn read_reading<'a>(reader: &mut Reader<'a>) -> Result<ConsumerName<'a>, Truncated> {
    Ok(ConsumerName { group: reader.bytes()?, consumer: reader.bytes()? })
}

/// Reads a list of ids, which must ascend.
fn read_ids<'a>(reader: &mut Reader<'a>) -> Result<Items<'a>, Truncated> {
    let previous = std::cell::Cell::new(StreamId::MIN);
    read_items(reader, |reader| {
        previous.set(read_id_after(reader, previous.get())?);
        Ok(())
    })
}

impl<'a> StreamChange<'a> {
    /// Whether the change creates a stream that is absent.
    pub fn creates(&self) -> bool {
        matches!(self, StreamChange::Add { .. } | StreamChange::PutGroup { .. })
    }

    /// Reads what follows the key.
    pub(super) fn decode(tag: u8, reader: &mut Reader<'a>) -> Result<StreamChange<'a>, Truncated> {
        Ok(match tag {
            ADD => StreamChange::Add {
                id: read_id(reader)?,
                opens: reader.u8()? != 0,
                fields: read_items(reader, |reader| {
                    reader.bytes()?;
                    reader.bytes().map(drop)
                })?,
            },
            TRIM => StreamChange::Trim { through: read_id(reader)? },
            DELETE => StreamChange::Delete { ids: read_ids(reader)? },
            SET_COUNTERS => StreamChange::SetCounters(Counters {
                last_id: read_id(reader)?,
                max_deleted_id: read_id(reader)?,
                entries_added: reader.varint()?,
            }),
            PUT_GROUP => StreamChange::PutGroup { group: reader.bytes()?, progress: read_progress(reader)? },
            REMOVE_GROUP => StreamChange::RemoveGroup { group: reader.bytes()? },
            SEE => StreamChange::See {
                who: read_reading(reader)?,
                seen_at: read_time(reader)?,
                active_at: read_time_known(reader)?,
            },
            REMOVE_CONSUMER => StreamChange::RemoveConsumer { who: read_reading(reader)? },
            DELIVER => StreamChange::Deliver {
                who: read_reading(reader)?,
                at: read_time(reader)?,
                progress: read_progress(reader)?,
                ids: read_ids(reader)?,
            },
            CLAIM => StreamChange::Claim {
                who: read_reading(reader)?,
                pending: read_items(reader, |reader| read_held(reader).map(drop))?,
            },
            RELEASE => StreamChange::Release { group: reader.bytes()?, ids: read_ids(reader)? },
            SET_PRODUCERS => StreamChange::SetProducers(ProducerState::read(reader)?),
            SET_MESSAGE => StreamChange::SetMessage {
                name: MessageName::read(reader)?,
                entry: (reader.u8()? != 0).then(|| read_id(reader)).transpose()?,
            },
            _ => return Err(Truncated),
        })
    }
}

fn put_head(out: &mut Vec<u8>, tag: u8, db: u8, key: &[u8]) {
    out.extend_from_slice(&[tag, db]);
    put_bytes(out, key);
}

fn put_progress(out: &mut Vec<u8>, progress: Progress) {
    put_id(out, progress.last_id);
    put_count_known(out, progress.entries_read);
}

fn put_reading(out: &mut Vec<u8>, who: ConsumerName<'_>) {
    put_bytes(out, who.group);
    put_bytes(out, who.consumer);
}

fn put_ids(out: &mut Vec<u8>, ids: &[StreamId]) {
    assert!(ids.is_sorted_by(|one, next| one < next), "ids in an effect ascend");
    put_varint(out, ids.len() as u64);
    let mut previous = StreamId::MIN;
    for id in ids {
        put_id_after(out, previous, *id);
        previous = *id;
    }
}

/// Writes an `Add`.
pub fn put_stream_add<'f>(
    out: &mut Vec<u8>,
    db: u8,
    key: &[u8],
    id: StreamId,
    opens: bool,
    fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])>,
) {
    put_head(out, ADD, db, key);
    put_id(out, id);
    out.push(u8::from(opens));
    put_varint(out, fields.len() as u64);
    for (name, value) in fields {
        put_bytes(out, name);
        put_bytes(out, value);
    }
}

/// Writes a `Trim`.
pub fn put_stream_trim(out: &mut Vec<u8>, db: u8, key: &[u8], through: StreamId) {
    put_head(out, TRIM, db, key);
    put_id(out, through);
}

/// Writes a `Delete`; `ids` ascend.
pub fn put_stream_delete(out: &mut Vec<u8>, db: u8, key: &[u8], ids: &[StreamId]) {
    put_head(out, DELETE, db, key);
    put_ids(out, ids);
}

/// Writes a `SetCounters`.
pub fn put_stream_counters(out: &mut Vec<u8>, db: u8, key: &[u8], counters: Counters) {
    put_head(out, SET_COUNTERS, db, key);
    put_id(out, counters.last_id);
    put_id(out, counters.max_deleted_id);
    put_varint(out, counters.entries_added);
}

/// Writes a `PutGroup`.
pub fn put_stream_group(out: &mut Vec<u8>, db: u8, key: &[u8], group: &[u8], progress: Progress) {
    put_head(out, PUT_GROUP, db, key);
    put_bytes(out, group);
    put_progress(out, progress);
}

/// Writes a `RemoveGroup`.
pub fn put_stream_group_remove(out: &mut Vec<u8>, db: u8, key: &[u8], group: &[u8]) {
    put_head(out, REMOVE_GROUP, db, key);
    put_bytes(out, group);
}

/// Writes a `See`.
pub fn put_stream_see(
    out: &mut Vec<u8>,
    db: u8,
    key: &[u8],
    who: ConsumerName<'_>,
    seen_at: TimeMs,
    active_at: Option<TimeMs>,
) {
    put_head(out, SEE, db, key);
    put_reading(out, who);
    put_varint_signed(out, seen_at.0);
    put_time_known(out, active_at);
}

/// Writes a `RemoveConsumer`.
pub fn put_stream_consumer_remove(out: &mut Vec<u8>, db: u8, key: &[u8], who: ConsumerName<'_>) {
    put_head(out, REMOVE_CONSUMER, db, key);
    put_reading(out, who);
}

/// Writes a `Deliver`; `ids` ascend.
pub fn put_stream_deliver(
    out: &mut Vec<u8>,
    db: u8,
    key: &[u8],
    who: ConsumerName<'_>,
    at: TimeMs,
    progress: Progress,
    ids: &[StreamId],
) {
    put_head(out, DELIVER, db, key);
    put_reading(out, who);
    put_varint_signed(out, at.0);
    put_progress(out, progress);
    put_ids(out, ids);
}

/// Writes a `Claim`.
pub fn put_stream_claim(out: &mut Vec<u8>, db: u8, key: &[u8], who: ConsumerName<'_>, pending: &[PendingEntry]) {
    put_head(out, CLAIM, db, key);
    put_reading(out, who);
    put_varint(out, pending.len() as u64);
    for (id, delivered_at, delivery_count) in pending {
        put_id(out, *id);
        put_varint_signed(out, delivered_at.0);
        put_varint(out, *delivery_count);
    }
}

/// Writes a `Release`; `ids` ascend.
pub fn put_stream_release(out: &mut Vec<u8>, db: u8, key: &[u8], group: &[u8], ids: &[StreamId]) {
    put_head(out, RELEASE, db, key);
    put_bytes(out, group);
    put_ids(out, ids);
}

/// Writes a `SetProducers`.
pub fn put_stream_producers(out: &mut Vec<u8>, db: u8, key: &[u8], state: ProducerState) {
    put_head(out, SET_PRODUCERS, db, key);
    state.put(out);
}

/// Writes a `SetMessage`.
pub fn put_stream_message(out: &mut Vec<u8>, db: u8, key: &[u8], name: MessageName<'_>, entry: Option<StreamId>) {
    put_head(out, SET_MESSAGE, db, key);
    name.put(out);
    out.push(u8::from(entry.is_some()));
    if let Some(entry) = entry {
        put_id(out, entry);
    }
}

/// One of each, for the tests of all effects.
#[cfg(test)]
pub(super) fn one_of_each() -> Vec<Vec<u8>> {
    let (id, ids) = (StreamId { ms: 5, seq: 1 }, [StreamId { ms: 5, seq: 1 }, StreamId { ms: 5, seq: 9 }]);
    let (who, at) = (ConsumerName { group: b"g", consumer: b"c" }, TimeMs(7));
    let progress = Progress { last_id: id, entries_read: Some(3) };
    let mut all = vec![Vec::new(); 13];
    put_stream_add(&mut all[0], 1, b"key", id, true, [(&b"f"[..], &b"v"[..])].into_iter());
    put_stream_trim(&mut all[1], 0, b"key", id);
    put_stream_delete(&mut all[2], 0, b"key", &ids);
    put_stream_counters(&mut all[3], 0, b"key", Counters { last_id: id, max_deleted_id: id, entries_added: 300 });
    put_stream_group(&mut all[4], 0, b"key", b"g", progress);
    put_stream_group_remove(&mut all[5], 0, b"key", b"g");
    put_stream_see(&mut all[6], 0, b"key", who, at, Some(at));
    put_stream_consumer_remove(&mut all[7], 0, b"key", who);
    put_stream_deliver(&mut all[8], 0, b"key", who, at, progress, &ids);
    put_stream_claim(&mut all[9], 0, b"key", who, &[(id, at, 2)]);
    put_stream_release(&mut all[10], 0, b"key", b"g", &ids);
    let window = crate::stream::Window { seconds: 300, count_max: 1 };
    put_stream_producers(&mut all[11], 0, b"key", ProducerState { window, added_count: 2, duplicate_count: 3 });
    put_stream_message(&mut all[12], 0, b"key", MessageName { producer: b"p", message: b"m" }, Some(id));
    all
}

#[cfg(test)]
mod tests {
    use super::super::Effect;
    use super::*;

    #[test]
    fn lists_of_ids_give_back_what_was_put() {
        let ids = [StreamId { ms: 0, seq: 4 }, StreamId { ms: 9, seq: 4 }, StreamId { ms: 9, seq: 5 }, StreamId::MAX];
        let mut bytes = Vec::new();
        put_stream_delete(&mut bytes, 3, b"key", &ids);
        let Ok((3, Effect::Stream { key: b"key", change: StreamChange::Delete { ids: read } })) =
            Effect::decode(&mut Reader::new(&bytes))
        else {
            panic!("not what was put")
        };
        assert_eq!(read.ids().collect::<Vec<_>>(), ids);
    }

    #[test]
    fn an_id_past_the_last_is_refused() {
        let mut bytes = Vec::new();
        put_head(&mut bytes, DELETE, 0, b"key");
        put_varint(&mut bytes, 2);
        put_id_after(&mut bytes, StreamId::MIN, StreamId::MAX);
        bytes.extend_from_slice(&[0, 1]);
        assert!(Effect::decode(&mut Reader::new(&bytes)).is_err());
    }
}
