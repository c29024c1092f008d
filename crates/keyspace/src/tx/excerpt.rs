//! A range of a paged value as it was at one moment, for a reply that is sent while it is read (ADR 0066).

use crate::index::entry::Stored;
use crate::tx::Tx;
use std::ops::Range;
use values::error::ReadError;
use values::hash::{Field, field_of};
use values::pages::{MapExcerpt, named};
use values::sorted_set::{Scored, scored_of};
use values::stream::{StreamEntry, entry_of};
use values::string::ByteCursor;
use values::value::{Kind, Value};

/// An element of a collection of any type.
pub enum Item<'p> {
    /// Of a hash. It may have expired.
    Field(Field<'p>),
    /// Of a set or a list; or the next bytes of a string.
    Bytes(&'p [u8]),
    /// Of a sorted set.
    Scored(Scored<'p>),
    /// Of a stream.
    Entry(StreamEntry<'p>),
}

/// Elements that later changes do not affect. They are read without a lock.
pub struct Excerpt {
    kind: Kind,
    pages: MapExcerpt,
    /// Only for a string.
    bytes: Option<ByteCursor>,
}

impl std::fmt::Debug for Excerpt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Excerpt").field("kind", &self.kind).finish_non_exhaustive()
    }
}

impl Excerpt {
    /// Whether all elements have been read.
    pub fn is_empty(&self) -> bool {
        self.bytes.as_ref().map_or(self.pages.is_empty(), ByteCursor::is_empty)
    }

    /// Whether [`Excerpt::check_some`] has read all remaining pages.
    pub fn is_checked(&self) -> bool {
        self.pages.is_checked()
    }

    /// Reads some of the remaining pages, only to find damage. Waits for the disk.
    ///
    /// # Errors
    /// A page cannot be read.
    pub fn check_some(&mut self) -> Result<(), ReadError> {
        self.pages.check_some()
    }

    /// Calls `each` with the elements of the next page. Waits for the disk.
    ///
    /// # Errors
    /// The page cannot be read.
    pub fn read_next(&mut self, mut each: impl FnMut(Item<'_>)) -> Result<(), ReadError> {
        if let Some(cursor) = &mut self.bytes {
            return cursor.read_next(&mut self.pages, |bytes| each(Item::Bytes(bytes)));
        }
        let kind = self.kind;
        self.pages.read_next(|element| {
            each(match kind {
                Kind::Hash => Item::Field(field_of(named(element))),
                Kind::Set => Item::Bytes(named(element).0),
                Kind::SortedSet => Item::Scored(scored_of(element)),
                Kind::Stream => Item::Entry(entry_of(element).1),
                _ => Item::Bytes(element.1),
            });
        })
    }
}

impl Tx<'_> {
    /// The elements with these ranks of the collection at `key`, or `None` unless it is paged. Ranks beyond the end are left out. The
    /// ranks of a stream are those of [`Stream::divide`](values::stream::Stream::divide). Those of a string are offsets, and must exist.
    ///
    /// # Cost
    /// Proportional to the directory of their pages.
    pub fn excerpt(&self, key: &[u8], ranks: Range<usize>, is_reverse: bool) -> Option<Excerpt> {
        let Stored::Boxed(value) = self.entry(self.peek_resident(key)?).stored() else { return None };
        let map = match value {
            Value::Hash(hash) => &hash.paged()?.fields.pages,
            Value::Set(set) => &set.paged()?.pages,
            Value::SortedSet(set) => &set.paged()?.order,
            Value::List(list) => &list.paged().filter(|paged| paged.rest.is_empty())?.pages,
            Value::Stream(stream) => &stream.paged()?.pages,
            Value::PagedBytes(string) => {
                let (pages, cursor) = string.excerpt(ranks);
                return Some(Excerpt { kind: Kind::String, pages, bytes: Some(cursor) });
            }
            _ => return None,
        };
        let ranks = ranks.start.min(map.len())..ranks.end.min(map.len());
        Some(Excerpt { kind: value.kind(), pages: MapExcerpt::of(map, ranks, is_reverse), bytes: None })
    }
}
