//! A map from names to values, in the order of a stored hash of the names.
//!
//! ```text
//! key      point:5 name          the top 40 bits of XXH3-64 with the map's seed, big-endian
//! cursor   1 << 40 | point
//! head     seed:u64 text_bytes:varint          in a checkpoint
//! ```
//! A table in memory has another order, because its hash function must not be stored. So the cursors of the two forms differ in
//! bit 40, and a scan that meets the other form starts again. It then repeats elements, but misses none.

use super::directory::At;
use super::map::PageMap;
use super::page::Element;
use super::pager::Pager;
use super::reach::{Load, Reach, ranks_between};
use crate::hasher::hash_bytes;
use crate::table::CURSOR_BITS;
use base::codec::put_varint;
use base::{Reader, Truncated};
use smallvec::SmallVec;
use std::ops::ControlFlow;
use std::sync::Arc;
use twox_hash::XxHash3_64;

const POINT_BYTES: usize = CURSOR_BITS as usize / 8;
/// One step of a scan reads about this much at most, whatever its count.
const SCAN_BYTES_MAX: usize = 4 << 20;
/// Fewer names are not worth sorting.
const SORTED_COUNT_MIN: usize = 16;
const PAGED_CURSOR: u64 = 1 << CURSOR_BITS;

/// Whether a scan of a paged collection has returned this cursor.
pub fn is_paged_cursor(cursor: u64) -> bool {
    cursor >> CURSOR_BITS == 1
}

/// Names with values, in pages.
#[derive(Clone)]
pub struct NameMap {
    /// The elements.
    pub pages: PageMap,
    pub(super) seed: u64,
    /// The lengths of all names and values.
    text_bytes: usize,
}

/// The order of the names in a map's pages, if it is paged.
#[derive(Clone, Copy)]
pub struct NameOrder(Option<u64>);

impl NameOrder {
    pub(crate) fn of(names: Option<&NameMap>) -> NameOrder {
        NameOrder(names.map(|names| names.seed))
    }

    /// Calls `each` with the items. Many are sorted first, so that each page is read and written once. Equal names keep their order.
    #[inline]
    pub(crate) fn each<T>(self, items: impl Iterator<Item = T>, name_of: impl Fn(&T) -> &[u8], each: impl FnMut(T)) {
        let Some(seed) = self.0.filter(|_| SORTED_COUNT_MIN <= items.size_hint().0) else {
            return items.for_each(each);
        };
        let mut items: Vec<T> = items.collect();
        items.sort_by_cached_key(|item| (XxHash3_64::oneshot_with_seed(seed, name_of(item)) >> u32::BITS) as u32);
        items.into_iter().for_each(each);
    }
}

fn point_bytes(point: u64) -> [u8; POINT_BYTES] {
    let [_, _, _, bytes @ ..] = point.to_be_bytes();
    bytes
}

fn start_of(cursor: u64) -> [u8; POINT_BYTES] {
    point_bytes(if is_paged_cursor(cursor) { cursor } else { 0 })
}

/// The name and the value of an element of the pages.
pub fn named((key, value): Element<'_>) -> Element<'_> {
    (&key[POINT_BYTES..], value)
}

impl NameMap {
    /// An empty map. Its seed is secret, and the same on all members of a cluster, so a cursor stays valid after a failover.
    pub fn new(pager: &Arc<Pager>, page_bytes_max: u32) -> NameMap {
        NameMap { pages: PageMap::new(pager, page_bytes_max), seed: hash_bytes(b"the seed of pages"), text_bytes: 0 }
    }

    pub(crate) fn put_head(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.seed.to_le_bytes());
        put_varint(out, self.text_bytes as u64);
    }

    pub(crate) fn from_head(head: &mut Reader<'_>, pages: PageMap) -> Result<NameMap, Truncated> {
        Ok(NameMap { pages, seed: head.u64()?, text_bytes: head.varint()? as usize })
    }

    /// The lengths of all names and values.
    pub(crate) fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    fn point_of(&self, name: &[u8]) -> u64 {
        XxHash3_64::oneshot_with_seed(self.seed, name) >> (u64::BITS - CURSOR_BITS)
    }

    /// Which of `count` equal parts of the map has `name`.
    pub fn part_of(&self, name: &[u8], count: u64) -> u64 {
        (self.point_of(name) * count) >> CURSOR_BITS
    }

    /// The key of `name` in the pages.
    pub(crate) fn key_of(&self, name: &[u8]) -> SmallVec<u8, 64> {
        let mut key = SmallVec::from(point_bytes(self.point_of(name)));
        key.extend_from_slice_copy(name);
        key
    }

    /// The page to which `name` belongs.
    pub(crate) fn page_of(&self, name: &[u8]) -> Option<At> {
        self.pages.page_of(&self.key_of(name))
    }

    /// Requests the pages that `reach` needs.
    pub(crate) fn load(&self, reach: Reach<'_>, load: &mut Load<'_>) {
        match reach {
            Reach::Name(name) => _ = self.pages.load(self.page_of(name), load),
            Reach::Cursor(cursor) => _ = self.pages.load(self.pages.page_of(&start_of(cursor)), load),
            Reach::Indexes(first, last) => self.pages.load_ranks(ranks_between(first, last, self.pages.len()), load),
            _ => {}
        }
    }

    /// The rank of the first name after `name`, which need not exist.
    pub(crate) fn rank_after(&self, name: &[u8]) -> usize {
        let key = self.key_of(name);
        self.pages.partition_point(|other| other <= &key[..])
    }

    /// A name with its value.
    pub(crate) fn find(&self, name: &[u8]) -> Option<Element<'_>> {
        self.pages.find(&self.key_of(name)).map(named)
    }

    /// Calls `read` with the value of `name`.
    pub(crate) fn with_value<R>(&self, name: &[u8], read: impl FnOnce(&[u8]) -> R) -> Option<R> {
        self.pages.with_value(&self.key_of(name), read)
    }

    /// Returns whether the name is new.
    pub(crate) fn set(&mut self, name: &[u8], value: [&[u8]; 2]) -> bool {
        let former_bytes = self.pages.set(&self.key_of(name), value);
        self.text_bytes += name.len() + value[0].len() + value[1].len();
        former_bytes.map(|bytes| self.text_bytes -= name.len() + bytes).is_none()
    }

    /// Returns whether the name existed.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        self.pages.remove(&self.key_of(name)).map(|bytes| self.text_bytes -= name.len() + bytes).is_some()
    }

    /// The names from the rank `first` on, with their values, as [`PageMap::visit`].
    pub(crate) fn visit<B>(
        &self,
        first: usize,
        mut visit: impl FnMut(Element<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        self.pages.visit(first..self.pages.len(), false, |element| visit(named(element)))
    }

    /// As [`PageMap::select`], with names instead of keys.
    pub(crate) fn select<T>(&self, mut select: impl FnMut(Element<'_>) -> Option<T>) -> Vec<T> {
        self.pages.select(|element| select(named(element)))
    }

    /// Counts the names and values again, after pages were lost.
    pub(crate) fn salvage(&mut self) {
        let mut bytes = 0;
        self.select(|(name, value)| -> Option<()> {
            bytes += name.len() + value.len();
            None
        });
        self.text_bytes = bytes;
    }

    /// All names with their values.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Element<'_>> {
        self.pages.walk(0..self.pages.len(), false).map(named)
    }

    /// A random name with its value, each equally likely.
    pub(crate) fn sample(&self, random: u64) -> Option<Element<'_>> {
        self.at((random >> 8).checked_rem(self.pages.len() as u64)? as usize)
    }

    /// The name with this rank, and its value.
    pub(crate) fn at(&self, rank: usize) -> Option<Element<'_>> {
        self.pages.at(rank).map(named)
    }

    /// One step of a scan, as [`crate::hash::Hash::scan`].
    pub(crate) fn scan<'m>(&'m self, cursor: u64, count: usize, mut each: impl FnMut(Element<'m>)) -> u64 {
        let count = count.min(SCAN_BYTES_MAX / self.pages.bytes_of(1).max(1));
        let mut last_point: &[u8] = &[];
        for (index, element) in self.pages.walk_from(&start_of(cursor), false).enumerate() {
            let point = &element.0[..POINT_BYTES];
            // A cursor cannot separate two names with the same point.
            if count.max(1) <= index && point != last_point {
                return PAGED_CURSOR | point.iter().fold(0, |point, byte| point << 8 | u64::from(*byte));
            }
            each(named(element));
            last_point = point;
        }
        0
    }
}
