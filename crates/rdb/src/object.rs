//! Decoded values: owned, complete and checked.
//!
//! Deliberately not the form in which the keyspace stores values. That one is compact and shared; this one is only for
//! passing values on.

use base::TimeMs;
use std::sync::Arc;

/// A field of a hash: name, value, and when it expires if it does (0 or later).
pub type HashField = (Vec<u8>, Vec<u8>, Option<TimeMs>);

/// One value. Collections are never empty; a stream may be.
#[derive(Clone, Debug, PartialEq)]
pub enum Object {
    /// Bytes.
    String(Vec<u8>),
    /// Elements from head to tail.
    List(Vec<Vec<u8>>),
    /// Members without duplicates, in any order.
    Set(Vec<Vec<u8>>),
    /// Fields without duplicate names, in any order.
    Hash(Vec<HashField>),
    /// Members without duplicates, sorted by score and then by member. No score is NaN.
    SortedSet(Vec<(Vec<u8>, f64)>),
    /// A stream with its consumer groups.
    Stream(Stream),
    /// The text of a JSON document, which is not validated.
    Json(Vec<u8>),
    /// A Bloom filter.
    Bloom(bloom::Filter),
}

impl Object {
    /// Whether it is a list, set, hash or sorted set without elements. Only a part of a value may be.
    pub fn is_empty_collection(&self) -> bool {
        match self {
            Object::String(_) | Object::Stream(_) | Object::Json(_) | Object::Bloom(_) => false,
            Object::List(items) | Object::Set(items) => items.is_empty(),
            Object::Hash(fields) => fields.is_empty(),
            Object::SortedSet(members) => members.is_empty(),
        }
    }
}

/// Data of a value that an [`Object`] cannot hold.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Extras {
    /// Members of a set that expire, and when.
    pub member_expiries: Vec<(Vec<u8>, TimeMs)>,
}

/// The id of a stream entry, ordered by time first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    /// Milliseconds since the Unix epoch, or whatever the producer chose.
    pub ms: u64,
    /// Counter within the millisecond.
    pub seq: u64,
}

/// The count of some stream entries, and the ids at their ends; these are 0-0 if there are none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Span {
    pub count: u64,
    pub first_id: StreamId,
    pub last_id: StreamId,
}

impl Span {
    pub(crate) fn push(&mut self, id: StreamId) {
        let first_id = if self.count == 0 { id } else { self.first_id };
        *self = Span { count: self.count + 1, first_id, last_id: id };
    }
}

/// A stream: the entries, and what is remembered beyond them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Stream {
    /// Ascending by id; deleted entries are not among them.
    pub entries: Vec<StreamEntry>,
    /// Counters and consumer groups.
    pub state: StreamState,
}

/// One entry of a stream.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamEntry {
    /// Its id.
    pub id: StreamId,
    /// Field names, shared by neighbouring entries that have the same ones. A payload has them only once for all of
    /// these, and with copies a small payload could take unlimited memory.
    pub names: Arc<[Vec<u8>]>,
    /// The value of each name, as many as there are names.
    pub values: Vec<Vec<u8>>,
}

/// The state of a stream beside its entries.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StreamState {
    /// Id of the newest entry ever added; no entry is newer.
    pub last_id: StreamId,
    /// Largest id ever deleted; 0-0 if none was.
    pub max_deleted_id: StreamId,
    /// Entries ever added, deleted ones included.
    pub entries_added: u64,
    /// Consumer groups, each name once.
    pub groups: Vec<StreamGroup>,
    /// `None` if the stream has the default window, and has never had an idempotent producer.
    pub producers: Option<StreamProducers>,
}

/// By default, a stream recognizes this many messages of each producer, for as many seconds.
pub const WINDOW_DEFAULT: u64 = 100;

/// The name of the consumer that holds the pending entries which belong to no consumer, after XNACK. Part of the disk format.
pub const NO_CONSUMER: &[u8] = b"\xff\0no consumer";

/// What a stream remembers of its idempotent producers.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamProducers {
    /// How long a message is recognized.
    pub seconds: u64,
    /// How many messages of each producer are recognized.
    pub count_max: u64,
    /// The messages that were ever remembered.
    pub added_count: u64,
    /// The messages that were ever recognized.
    pub duplicate_count: u64,
    /// The name of each producer, and its messages from the oldest on.
    pub messages: Vec<(Vec<u8>, Vec<StreamMessage>)>,
}

/// The ID that a producer gave a message, and the entry that it became.
pub type StreamMessage = (Vec<u8>, StreamId);

/// A consumer group.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamGroup {
    /// Its name.
    pub name: Vec<u8>,
    /// Id of the last entry delivered.
    pub last_id: StreamId,
    /// Logical number of entries read; `None` if it is unknown.
    pub entries_read: Option<u64>,
    /// Consumers, each name once. An entry is pending for at most one of them.
    pub consumers: Vec<StreamConsumer>,
}

/// A consumer of a group.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamConsumer {
    /// Its name.
    pub name: Vec<u8>,
    /// When it last sent a command.
    pub seen_at: TimeMs,
    /// When it last received an entry; `None` if it never did.
    pub active_at: Option<TimeMs>,
    /// Delivered to it and not acknowledged, ascending by id.
    pub pending: Vec<StreamPending>,
}

/// One delivery that was not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamPending {
    /// The entry, which may have been deleted since.
    pub id: StreamId,
    /// When it was last delivered.
    pub delivered_at: TimeMs,
    /// How many times it was delivered.
    pub delivery_count: u64,
}
