//! Copies the elements of one page from another replica, whose pages have other bounds.
//!
//! ```text
//! range   map:varint seed:u64 group:bytes through:bytes is_keyed:u8 low:bytes high:bytes rank:varint count:varint
//!         data_bytes:varint
//! ```
//! At one version of a collection, a map has the same elements in the same order on every replica, as far as they are in pages.
//! The exception are a group's pending entries, of which each replica pages those up to an ID of its own.
//!
//! Deliberately not here: versions. The caller decides whether the other replica's collection is the same.

use super::directory::{At, Slot};
use super::map::PageMap;
use super::page::Page;
use crate::location::Location;
use crate::value::{Kind, Value};
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use journal::Position;
use std::ops::ControlFlow;

/// Which elements of a collection are in one page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRange {
    /// The index in [`Value::maps`], unless the map is a group's.
    map: usize,
    /// What the order of the map depends on.
    seed: u64,
    /// For pending entries: their group, and the highest ID in pages, as their keys end with it.
    group: Vec<u8>,
    through: Vec<u8>,
    is_keyed: bool,
    low: Vec<u8>,
    /// Empty for the last page.
    high: Vec<u8>,
    rank: usize,
    count: usize,
    data_bytes: usize,
}

fn seed_of(value: &Value) -> u64 {
    let seed = match value {
        Value::Hash(hash) => hash.paged().map(|hash| hash.fields.seed),
        Value::Set(set) => set.paged().map(|members| members.seed),
        Value::SortedSet(set) => set.paged().map(|set| set.scores.seed),
        _ => None,
    };
    seed.unwrap_or(0)
}

impl PageRange {
    /// The range of the page at `at` in the map with the index `map`. Both must exist.
    pub fn of(value: &Value, map: usize, at: At) -> PageRange {
        let pages = value.maps()[map];
        let slot = pages.slot(at);
        let (group, through) = match value {
            Value::Stream(stream) if 0 < map => {
                let (name, _, through) = stream.paged_groups().nth(map - 1).expect("the other maps are of groups");
                (name.to_vec(), through.to_vec())
            }
            _ => (Vec::new(), Vec::new()),
        };
        PageRange {
            map,
            seed: seed_of(value),
            group,
            through,
            is_keyed: matches!(value.kind(), Kind::String | Kind::Hash | Kind::Set | Kind::SortedSet | Kind::Stream),
            low: slot.low.to_vec(),
            high: pages.next(at).map_or_default(|next| pages.slot(next).low.to_vec()),
            rank: pages.rank_of(at),
            count: slot.count as usize,
            data_bytes: slot.data_bytes as usize,
        }
    }

    /// Whether it names the same elements after others have changed. A range of ranks does not.
    pub fn is_keyed(&self) -> bool {
        self.is_keyed
    }

    /// Appends its encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.map as u64);
        out.extend_from_slice(&self.seed.to_le_bytes());
        put_bytes(out, &self.group);
        put_bytes(out, &self.through);
        out.push(u8::from(self.is_keyed));
        put_bytes(out, &self.low);
        put_bytes(out, &self.high);
        for number in [self.rank, self.count, self.data_bytes] {
            put_varint(out, number as u64);
        }
    }

    /// # Errors
    /// The bytes are not a range.
    pub fn decode(reader: &mut Reader<'_>) -> Result<PageRange, Truncated> {
        Ok(PageRange {
            map: reader.varint()? as usize,
            seed: reader.u64()?,
            group: reader.bytes()?.to_vec(),
            through: reader.bytes()?.to_vec(),
            is_keyed: reader.u8()? == 1,
            low: reader.bytes()?.to_vec(),
            high: reader.bytes()?.to_vec(),
            rank: reader.varint()? as usize,
            count: reader.varint()? as usize,
            data_bytes: reader.varint()? as usize,
        })
    }

    /// The body of a page with these elements of a paged collection. `None` if it has others. Call it inside
    /// [`super::catch_unreadable`].
    pub fn copy_from(&self, value: &Value) -> Option<Vec<u8>> {
        let pages = match value {
            Value::Stream(stream) if 0 < self.map => stream.paged_groups().find(|(name, ..)| **name == *self.group)?.1,
            _ => *value.maps().get(self.map).filter(|_| seed_of(value) == self.seed)?,
        };
        let first = if self.is_keyed { pages.partition_point(|key| key < &self.low[..]) } else { self.rank };
        let mut page = Page::default();
        _ = pages.visit(first.min(pages.len())..pages.len(), false, |(key, stored)| {
            if self.is_keyed && !self.high.is_empty() && &self.high[..] <= key {
                return ControlFlow::Break(());
            }
            if key[key.len().saturating_sub(self.through.len())..] <= *self.through {
                page.insert(page.len(), key, [stored, &[]]);
            }
            let is_full = self.count <= page.len() || self.data_bytes <= page.data_bytes();
            if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        ((page.len(), page.data_bytes()) == (self.count, self.data_bytes)).then(|| page.encode())
    }
}

impl PageMap {
    /// Has the changed pages whose base is at a selected position written whole.
    pub fn forget_bases(&mut self, is_selected: impl Fn(Position) -> bool) {
        let needs_it = |slot: &Slot| {
            !slot.location.is_known() && slot.base.is_known() && is_selected(Position::unpack(slot.base.0))
        };
        let all = std::iter::successors((!self.is_empty()).then(At::default), |at| self.next(*at));
        for at in all.filter(|at| needs_it(self.slot(*at))).collect::<Vec<_>>() {
            self.count_out(at);
            self.slot_mut(at).base = Location::NONE;
            self.count_in(at);
        }
    }

    /// Replaces a page with `body`, or without one with its resident copy. It then has no location. Returns false if there is no
    /// such copy, or if the body has another size.
    pub fn replace_page(&mut self, at: At, body: Option<&[u8]>) -> bool {
        let slot = self.slot(at);
        let page = match body {
            Some(body) => Page::decode(body).ok(),
            None => slot.page.get().map(|page| Page::clone(page)),
        };
        let size = (slot.count as usize, slot.data_bytes as usize);
        let Some(page) = page.filter(|page| (page.len(), page.data_bytes()) == size) else { return false };
        let new = Slot::of(slot.low.clone(), page);
        self.count_out(at);
        if let Some(old) = std::mem::replace(self.slot_mut(at), new).page.into_inner() {
            old.release(&self.pager.resident_bytes);
        }
        self.count_in(at);
        true
    }
}
