//! The cursor of a listing, which names its last item, and the order in which the listing continues after that item.
//!
//! Keys and elements are ordered by a hash of their names. That order does not depend on the other items. So writes between two
//! pages neither repeat nor hide an item. The exception is a sorted set in [`Order::Scores`], whose members move with their scores.
//!
//! Pages have another hash function than memory. If a table is paged between two calls, its listing begins again, and leaves out
//! the elements that it has passed in memory. If the table is then in memory again, as on another member of a cluster, the listing
//! continues after those. It repeats what it has read from pages, but misses nothing.
//!
//! A cursor becomes stale if its shard splits, or the hash function differs.

use crate::keys::dump_part::order_tag;
use base::codec::put_bytes;
use base::{Reader, Truncated};
use keyspace::Share;
use std::ops::{ControlFlow, Range};
use values::hasher::hash_bytes;
use values::sorted_set::SortedSet;
use values::table::CURSOR_BITS;

/// The argument that begins a listing in the order of names. An empty one begins it in the order of scores.
pub const FIRST_BY_NAME: &[u8] = b"*";

/// The order in which a listing has the members of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Scores,
    /// That of fields, and of the members of sets.
    Names,
}

impl Order {
    /// To a release that knows only one order, a cursor of the other is stale.
    fn tag(self) -> u16 {
        match self {
            Order::Scores => order_tag(),
            Order::Names => !order_tag(),
        }
    }
}

/// An item of a listing.
#[derive(Clone, Debug, Default)]
pub(super) struct Cursor {
    /// The index of its database in `DBS`.
    pub db: u8,
    pub key: Vec<u8>,
    /// `None` for a pair.
    pub element: Option<Element>,
}

/// An element of a table.
#[derive(Clone, Debug)]
pub(super) struct Element {
    pub is_paged: bool,
    /// In the order of scores, the bits of its score. Otherwise the [`Element::passed_place`] of the cursor before it, or 0.
    pub mark: u64,
    pub name: Vec<u8>,
}

impl Element {
    /// In the order of names: the listing has passed all elements up to this [`place_of`].
    pub fn passed_place(&self) -> u64 {
        if self.is_paged { self.mark } else { place_of(&self.name) }
    }
}

/// Where a listing begins in a shard.
pub(super) enum Start {
    First,
    After(Cursor),
    /// The cursor belongs to a later shard.
    End,
    Stale,
}

impl Cursor {
    pub fn encode(&self, share: Share, order: Order) -> Vec<u8> {
        let mut out = [share.first, share.end, order.tag()].map(u16::to_le_bytes).concat();
        out.push(self.db);
        put_bytes(&mut out, &self.key);
        if let Some(Element { is_paged, mark, name }) = &self.element {
            out.push(u8::from(*is_paged));
            out.extend_from_slice(&mark.to_le_bytes());
            out.extend_from_slice(name);
        }
        out
    }

    /// Decodes a cursor in the shard with `share`.
    pub fn decode(bytes: &[u8], share: Share) -> Result<(Start, Order), Truncated> {
        match bytes {
            b"" => return Ok((Start::First, Order::Scores)),
            FIRST_BY_NAME => return Ok((Start::First, Order::Names)),
            _ => {}
        }
        let mut reader = Reader::new(bytes);
        let (first, end, tag) = (reader.u16()?, reader.u16()?, reader.u16()?);
        let mut cursor = Cursor { db: reader.u8()?, key: reader.bytes()?.to_vec(), element: None };
        if !reader.is_empty() {
            let (is_paged, mark) = (reader.u8()? == 1, reader.u64()?);
            cursor.element = Some(Element { is_paged, mark, name: reader.rest().to_vec() });
        }
        let order = if tag == Order::Names.tag() { Order::Names } else { Order::Scores };
        let start = if end <= share.first {
            Start::First
        } else if share.end <= first {
            Start::End
        } else if (first, end, tag) == (share.first, share.end, order.tag()) {
            Start::After(cursor)
        } else {
            Start::Stale
        };
        Ok((start, order))
    }
}

/// The place of a name in a hash table in memory. The seed is secret, so a client cannot choose two names with the same place.
pub(super) fn place_of(name: &[u8]) -> u64 {
    hash_bytes(name).reverse_bits()
}

/// The cursor with which the scan of a hash table reaches `place`.
pub(super) fn scan_cursor_at(place: u64) -> u64 {
    place >> (u64::BITS - CURSOR_BITS)
}

/// The order of keys. The number is a cursor of their scan.
pub(super) fn order_of(name: &[u8]) -> (u64, &[u8]) {
    (scan_cursor_at(place_of(name)), name)
}

/// The rank of the first member after `element`, which may have been removed.
pub(super) fn rank_after(set: &SortedSet, element: &Element) -> usize {
    let last = f64::from_bits(element.mark);
    let mut ties: Range<usize> =
        set.partition_by_score(|score| score < last)..set.partition_by_score(|score| score <= last);
    while !ties.is_empty() {
        let middle = ties.start.midpoint(ties.end);
        match set.visit(middle..middle + 1, |scored| ControlFlow::Break(scored.member <= &element.name[..])) {
            ControlFlow::Break(true) => ties.start = middle + 1,
            _ => ties.end = middle,
        }
    }
    ties.start
}
