//! The cursor of a listing, which names its last item, and the order in which the listing continues after that item.
//!
//! Keys, fields and members of sets are ordered by a hash of their names, and sorted sets by score. That order does not depend
//! on the other items. So writes between two pages neither repeat nor hide an item that they leave alone.
//!
//! A cursor becomes stale if the order changes: its table is paged, its shard splits, or the hash function differs.

use crate::keys::dump_part::order_tag;
use base::codec::put_bytes;
use base::{Reader, Truncated};
use keyspace::Share;
use std::ops::{ControlFlow, Range};
use values::hasher::hash_bytes;
use values::sorted_set::SortedSet;
use values::table::CURSOR_BITS;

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
    pub score: f64,
    pub name: Vec<u8>,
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
    pub fn encode(&self, share: Share) -> Vec<u8> {
        let mut out = [share.first, share.end, order_tag()].map(u16::to_le_bytes).concat();
        out.push(self.db);
        put_bytes(&mut out, &self.key);
        if let Some(Element { is_paged, score, name }) = &self.element {
            out.push(u8::from(*is_paged));
            out.extend_from_slice(&score.to_le_bytes());
            out.extend_from_slice(name);
        }
        out
    }

    /// Decodes a cursor in the shard with `share`. An empty one begins a listing.
    pub fn decode(bytes: &[u8], share: Share) -> Result<Start, Truncated> {
        if bytes.is_empty() {
            return Ok(Start::First);
        }
        let mut reader = Reader::new(bytes);
        let (first, end, tag) = (reader.u16()?, reader.u16()?, reader.u16()?);
        let mut cursor = Cursor { db: reader.u8()?, key: reader.bytes()?.to_vec(), element: None };
        if !reader.is_empty() {
            let (is_paged, score) = (reader.u8()? == 1, f64::from_le_bytes(reader.array()?));
            cursor.element = Some(Element { is_paged, score, name: reader.rest().to_vec() });
        }
        Ok(if end <= share.first {
            Start::First
        } else if share.end <= first {
            Start::End
        } else if (first, end, tag) == (share.first, share.end, order_tag()) {
            Start::After(cursor)
        } else {
            Start::Stale
        })
    }
}

/// The place of a name in a hash table in memory. The number is a cursor of the table's scan.
pub(super) fn order_of(name: &[u8]) -> (u64, &[u8]) {
    (hash_bytes(name).reverse_bits() >> (u64::BITS - CURSOR_BITS), name)
}

/// The rank of the first member after `element`, which may have been removed.
pub(super) fn rank_after(set: &SortedSet, element: &Element) -> usize {
    let mut ties: Range<usize> =
        set.partition_by_score(|score| score < element.score)..set.partition_by_score(|score| score <= element.score);
    while !ties.is_empty() {
        let middle = ties.start.midpoint(ties.end);
        match set.visit(middle..middle + 1, |scored| ControlFlow::Break(scored.member <= &element.name[..])) {
            ControlFlow::Break(true) => ties.start = middle + 1,
            _ => ties.end = middle,
        }
    }
    ties.start
}
