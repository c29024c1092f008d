//! Separately allocated values: collections, large strings, and strings that are changed in place.
//!
//! This file also encodes their images, the serialized form of a value in the journal and in checkpoints.

mod paged;

use crate::bloom_filter::BloomFilter;
use crate::hash::Hash;
use crate::list::List;
use crate::name_block::NameBlock;
use crate::queue::Queue;
use crate::set::Set;
use crate::sorted_set::SortedSet;
use crate::stream::Stream;
use crate::string::PagedBytes;
use crate::table::Within;
use base::{Reader, SharedBytes, Truncated};

/// Of a larger document, an undo log saves only the ranges that change.
const COPIED_JSON_BYTES_MAX: usize = 4 << 10;

/// The type of a value, as TYPE names it. The number is written to disk: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// Bytes, counters, bitmaps.
    String = 0,
    /// Fields with values.
    Hash = 1,
    /// A sequence of elements.
    List = 2,
    /// Unique members.
    Set = 3,
    /// Unique members, ordered by score.
    SortedSet = 4,
    /// A log of entries, with consumer groups.
    Stream = 5,
    /// Jobs for workers.
    Queue = 6,
    /// Names of blobs. Clients never see a key of this type.
    NameBlock = 7,
    /// A JSON document.
    Json = 8,
    /// A Bloom filter.
    Bloom = 9,
}

impl Kind {
    /// The type's name, as TYPE and `SCAN … TYPE` spell it.
    pub fn name(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::Hash => "hash",
            Kind::List => "list",
            Kind::Set => "set",
            Kind::SortedSet => "zset",
            Kind::Stream => "stream",
            Kind::Queue => "queue",
            Kind::NameBlock => "run",
            Kind::Json => "ReJSON-RL",
            Kind::Bloom => "MBbloom--",
        }
    }

    /// The kind with this number; `None` if this release does not know it.
    pub fn decode(number: u8) -> Option<Kind> {
        match number {
            0 => Some(Kind::String),
            1 => Some(Kind::Hash),
            2 => Some(Kind::List),
            3 => Some(Kind::Set),
            4 => Some(Kind::SortedSet),
            5 => Some(Kind::Stream),
            6 => Some(Kind::Queue),
            7 => Some(Kind::NameBlock),
            8 => Some(Kind::Json),
            9 => Some(Kind::Bloom),
            _ => None,
        }
    }

    /// As [`Kind::decode`], for a number that this process has stored.
    #[inline]
    pub fn from_bits(bits: u8) -> Kind {
        Kind::decode(bits).expect("an entry's kind was written by us")
    }
}

/// A boxed value.
#[derive(Debug, PartialEq)]
pub enum Value {
    /// A string that is changed in place, or a large one.
    Bytes(SharedBytes),
    /// A string in pages.
    PagedBytes(Box<PagedBytes>),
    /// A hash.
    Hash(Hash),
    /// A list.
    List(List),
    /// A set.
    Set(Set),
    /// A sorted set.
    SortedSet(SortedSet),
    /// A stream.
    Stream(Box<Stream>),
    /// A queue.
    Queue(Box<Queue>),
    /// Names of blobs.
    NameBlock(Box<NameBlock>),
    /// The text of a JSON document.
    Json(Box<[u8]>),
    /// A Bloom filter.
    Bloom(Box<BloomFilter>),
}

const _: () = assert!(size_of::<Value>() <= 32, "every key of a collection pays for the largest type");

impl Value {
    /// Where its elements are, for prefetching.
    #[inline]
    pub fn within(&self) -> Within<'_> {
        match self {
            Value::Hash(hash) => hash.within(),
            Value::Set(set) => set.within(),
            Value::SortedSet(set) => set.within(),
            Value::Bytes(_)
            | Value::PagedBytes(_)
            | Value::List(_)
            | Value::Stream(_)
            | Value::Queue(_)
            | Value::NameBlock(_)
            | Value::Json(_)
            | Value::Bloom(_) => Within::Elsewhere,
        }
    }

    /// An empty value of this type, to which a new collection's first element is added.
    pub fn empty(kind: Kind) -> Value {
        match kind {
            Kind::String => Value::Bytes(SharedBytes::from(Vec::new())),
            Kind::Hash => Value::Hash(Hash::new()),
            Kind::List => Value::List(List::new()),
            Kind::Set => Value::Set(Set::new()),
            Kind::SortedSet => Value::SortedSet(SortedSet::new()),
            Kind::Stream => Value::Stream(Box::default()),
            Kind::Queue => Value::Queue(Box::default()),
            Kind::NameBlock => Value::NameBlock(Box::default()),
            Kind::Json => Value::Json(Box::default()),
            Kind::Bloom => Value::Bloom(Box::default()),
        }
    }

    /// A copy for an undo log, unless its type has an inverse that is cheaper. A paged collection must have moved all its elements
    /// into pages, which the copy shares; see `PageMap::clone`.
    pub fn cheap_copy(&self) -> Option<Value> {
        match self {
            Value::Hash(hash) => hash.cheap_copy().map(Value::Hash),
            Value::Set(set) => set.cheap_copy().map(Value::Set),
            Value::SortedSet(set) => set.cheap_copy().map(Value::SortedSet),
            Value::List(list) => list.cheap_copy().map(Value::List),
            Value::Bloom(filter) => self.is_paged().then(|| Value::Bloom(filter.clone())),
            Value::PagedBytes(string) => Some(Value::PagedBytes(string.clone())),
            Value::NameBlock(block) => Some(Value::NameBlock(block.clone())),
            Value::Json(text) => (text.len() <= COPIED_JSON_BYTES_MAX).then(|| Value::Json(text.clone())),
            Value::Bytes(_) | Value::Stream(_) | Value::Queue(_) => None,
        }
    }

    /// The value's type.
    pub fn kind(&self) -> Kind {
        match self {
            Value::Bytes(_) | Value::PagedBytes(_) => Kind::String,
            Value::Hash(_) => Kind::Hash,
            Value::List(_) => Kind::List,
            Value::Set(_) => Kind::Set,
            Value::SortedSet(_) => Kind::SortedSet,
            Value::Stream(_) => Kind::Stream,
            Value::Queue(_) => Kind::Queue,
            Value::NameBlock(_) => Kind::NameBlock,
            Value::Json(_) => Kind::Json,
            Value::Bloom(_) => Kind::Bloom,
        }
    }

    /// Heap bytes, the box included.
    #[inline]
    pub fn bytes(&self) -> usize {
        size_of::<Value>()
            + match self {
                Value::Bytes(bytes) => bytes.heap_bytes(),
                Value::PagedBytes(string) => size_of::<PagedBytes>() + string.pages.bytes(),
                Value::Hash(hash) => hash.bytes(),
                Value::List(list) => list.bytes(),
                Value::Set(set) => set.bytes(),
                Value::SortedSet(set) => set.bytes(),
                Value::Stream(stream) => stream.bytes(),
                Value::Queue(queue) => queue.heap_bytes(),
                Value::NameBlock(block) => block.heap_bytes(),
                Value::Json(text) => text.len(),
                Value::Bloom(filter) => filter.heap_bytes(),
            }
    }

    /// The part of its memory that another entry counts. Otherwise a queue would grow when the bodies of its jobs spill.
    #[inline]
    pub fn uncounted_bytes(&self) -> usize {
        if let Value::Queue(queue) = self { queue.repeated_bytes() } else { 0 }
    }

    /// Number of parts that are freed one by one; 1 for a string.
    pub fn element_count(&self) -> usize {
        match self {
            Value::Bytes(_) | Value::NameBlock(_) | Value::Json(_) => 1,
            Value::PagedBytes(string) => string.pages.page_count(),
            Value::Bloom(filter) => filter.block_count(),
            Value::Hash(hash) => hash.len(),
            Value::List(list) => list.chunk_count(),
            Value::Set(set) => set.len(),
            Value::SortedSet(set) => set.len(),
            Value::Stream(stream) => stream.part_count(),
            Value::Queue(queue) => queue.part_count(),
        }
    }

    /// Whether a collection has no elements. Such a key is deleted. A stream may be empty.
    pub fn is_empty_collection(&self) -> bool {
        match self {
            Value::Bytes(_) | Value::PagedBytes(_) | Value::Stream(_) | Value::Json(_) => false,
            Value::Bloom(filter) => filter.block_count() == 0,
            Value::Queue(queue) => queue.is_blank(),
            Value::NameBlock(block) => block.is_empty(),
            Value::Hash(hash) => hash.is_empty(),
            Value::List(list) => list.is_empty(),
            Value::Set(set) => set.is_empty(),
            Value::SortedSet(set) => set.is_empty(),
        }
    }

    /// Appends the value's image: the bytes of a string, or the encoding of a collection.
    pub fn encode_image(&self, out: &mut Vec<u8>) {
        match self {
            Value::Bytes(bytes) => out.extend_from_slice(bytes),
            Value::PagedBytes(string) => string.append_to(0..string.length(), out),
            Value::Hash(hash) => hash.encode(out),
            Value::List(list) => list.encode(out),
            Value::Set(set) => set.encode(out),
            Value::SortedSet(set) => set.encode(out),
            Value::Stream(stream) => stream.encode(out),
            Value::Queue(queue) => queue.encode(out),
            Value::NameBlock(block) => out.extend_from_slice(block.image()),
            Value::Json(text) => out.extend_from_slice(text),
            Value::Bloom(filter) => filter.encode(out),
        }
    }

    /// Rebuilds a value from its image.
    ///
    /// # Errors
    /// The image does not parse.
    pub fn decode_image(kind: Kind, image: &[u8]) -> Result<Value, Truncated> {
        Ok(match kind {
            Kind::String => Value::Bytes(SharedBytes::from(image.to_vec())),
            Kind::Hash => Value::Hash(Hash::decode(image).map_err(|_| Truncated)?),
            Kind::List => Value::List(List::decode(image)?),
            Kind::Set => Value::Set(Set::decode(image)?),
            Kind::SortedSet => Value::SortedSet(SortedSet::decode(image).map_err(|_| Truncated)?),
            Kind::Stream => Value::Stream(Box::new(Stream::decode(image)?)),
            Kind::Queue => Value::Queue(Box::new(Queue::decode(image)?)),
            Kind::NameBlock => Value::NameBlock(Box::new(NameBlock::decode(image)?)),
            Kind::Json => Value::Json(image.into()),
            Kind::Bloom => Value::Bloom(Box::new(BloomFilter::decode(image)?)),
        })
    }
}

/// Reads a kind byte from untrusted input.
pub fn read_kind(reader: &mut Reader<'_>) -> Result<Kind, Truncated> {
    Kind::decode(reader.u8()?).ok_or(Truncated)
}
