//! A paged collection of any type: its maps, its head in a checkpoint, and the pages that a command needs.
//!
//! The *head* is what a collection has apart from its pages: `page_bytes_max:varint`, followed by the head of its type. A set
//! has that of its map, and a list nothing. A stream has that of its entries, then `image:bytes` without what is in pages, then
//! that of each group. A Bloom filter has its header, and a string its length.

use crate::bloom_filter::BloomFilter;
use crate::error::ReadError;
use crate::hash::{self, Hash};
use crate::list::{self, List};
use crate::pages::{Load, Lost, NameMap, PageMap, Reach, Rebuild, ranks_between};
use crate::set::Set;
use crate::sorted_set::{self, SortedSet};
use crate::stream::Stream;
use crate::string::PagedBytes;
use crate::value::{Kind, Value};
use base::codec::put_varint;
use base::{Reader, Truncated};
use smallvec::SmallVec;

impl Value {
    /// Whether it is a collection in pages.
    pub fn is_paged(&self) -> bool {
        if let Value::Stream(stream) = self { stream.paged().is_some() } else { !self.maps().is_empty() }
    }

    /// Heap bytes of its resident pages, which [`Value::bytes`] leaves out.
    pub fn page_bytes(&self) -> usize {
        self.maps().iter().map(|map| map.resident_bytes()).sum()
    }

    /// The bytes of the elements in its pages, resident or not.
    #[inline]
    pub fn paged_bytes(&self) -> usize {
        match self {
            _ if !crate::pages::are_in_use() => 0,
            // Collecting the maps would allocate for each group.
            Value::Stream(stream) => stream.maps().map(PageMap::data_bytes).sum(),
            _ => self.maps().iter().map(|map| map.data_bytes()).sum(),
        }
    }

    /// For a paged hash, set or sorted set: the number of its elements, and the lengths of their names and values. Reads no page.
    pub fn paged_size(&self) -> Option<(usize, usize)> {
        match self {
            Value::Hash(hash) => hash.paged().map(|hash| (hash.len(), hash.text_bytes())),
            Value::Set(set) => set.paged().map(|members| (members.pages.len(), members.text_bytes())),
            Value::SortedSet(set) => set.paged().map(|set| (set.len(), set.text_bytes())),
            _ => None,
        }
    }

    /// For a paged hash, set or sorted set: the rank of the first element after `name` in the order of names. `name` need not exist.
    pub fn paged_rank_after(&self, name: &[u8]) -> Option<usize> {
        match self {
            Value::Hash(hash) => hash.paged().map(|hash| hash.fields.rank_after(name)),
            Value::Set(set) => set.paged().map(|members| members.rank_after(name)),
            Value::SortedSet(set) => set.paged().map(|set| set.scores.rank_after(name)),
            _ => None,
        }
    }

    /// Its maps. There are none unless it is paged.
    pub fn maps(&self) -> SmallVec<&PageMap, 2> {
        let maps = match self {
            Value::Hash(hash) => hash.paged().map(|hash| SmallVec::from([&hash.fields.pages, &hash.expiries])),
            Value::Set(set) => set.paged().map(|members| SmallVec::from([&members.pages])),
            Value::SortedSet(set) => set.paged().map(|set| SmallVec::from([&set.scores.pages, &set.order])),
            Value::List(list) => list.paged().map(|list| SmallVec::from([&list.pages])),
            Value::Stream(stream) => Some(stream.maps().collect()),
            Value::PagedBytes(string) => Some(SmallVec::from([&string.pages])),
            Value::Bytes(_) | Value::Queue(_) | Value::NameBlock(_) | Value::Json(_) => None,
            Value::Bloom(filter) => filter.pages.as_deref().map(|pages| SmallVec::from([pages])),
        };
        maps.unwrap_or_default()
    }

    /// The map with this index in [`Value::maps`].
    pub fn map_mut(&mut self, index: usize) -> Option<&mut PageMap> {
        match (self, index) {
            (Value::Hash(hash), 0) => Some(&mut hash.paged_mut()?.fields.pages),
            (Value::Hash(hash), 1) => Some(&mut hash.paged_mut()?.expiries),
            (Value::Set(set), 0) => Some(&mut set.paged_mut()?.pages),
            (Value::SortedSet(set), 0) => Some(&mut set.paged_mut()?.scores.pages),
            (Value::SortedSet(set), 1) => Some(&mut set.paged_mut()?.order),
            (Value::List(list), 0) => Some(&mut list.paged_mut()?.pages),
            (Value::Stream(stream), _) => stream.map_mut(index),
            (Value::PagedBytes(string), 0) => Some(&mut string.pages),
            (Value::Bloom(filter), 0) => filter.pages.as_deref_mut(),
            _ => None,
        }
    }

    /// Calls `change` with each of its maps.
    pub fn each_map(&mut self, change: impl Fn(&mut PageMap)) {
        let count = self.maps().len();
        for index in 0..count {
            change(self.map_mut(index).expect("it was just counted"));
        }
    }

    /// Moves about `bytes_max` of a paged list, stream or Bloom filter into its pages. Returns whether more is left.
    pub fn move_to_pages(&mut self, bytes_max: usize) -> bool {
        match self {
            Value::List(list) => list.paged_mut().is_some_and(|list| {
                list.convert(bytes_max);
                !list.rest.is_empty()
            }),
            Value::Stream(stream) => stream.move_to_pages(bytes_max),
            Value::Bloom(filter) => filter.move_to_pages(bytes_max),
            _ => false,
        }
    }

    /// Removes the pages whose records a repair has discarded. Returns how many.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub fn salvage(&mut self) -> Result<usize, ReadError> {
        let mut lost = Vec::new();
        while let Some(map) = self.map_mut(lost.len()) {
            lost.push(map.remove_lost()?);
        }
        let count = lost.iter().map(Lost::page_count).sum();
        match self {
            _ if count == 0 => {}
            Value::Hash(hash) => hash.paged_mut().into_iter().for_each(|hash| hash.salvage(&lost)),
            Value::Set(set) => set.paged_mut().into_iter().for_each(NameMap::salvage),
            Value::SortedSet(set) => set.paged_mut().into_iter().for_each(|set| set.salvage(&lost)),
            Value::Stream(stream) => stream.salvage(&lost),
            Value::Bloom(filter) => filter.salvage(),
            _ => {}
        }
        Ok(count)
    }

    /// Appends the head of a paged collection. [`Value::move_to_pages`] must have nothing left.
    pub fn put_head(&self, out: &mut Vec<u8>) {
        put_varint(out, self.maps()[0].page_bytes_max().into());
        match self {
            Value::Hash(hash) => hash.paged().iter().for_each(|hash| hash.put_head(out)),
            Value::Set(set) => set.paged().iter().for_each(|members| members.put_head(out)),
            Value::SortedSet(set) => set.paged().iter().for_each(|set| set.scores.put_head(out)),
            Value::Stream(stream) => stream.put_head(out),
            Value::PagedBytes(string) => put_varint(out, string.length() as u64),
            Value::Bloom(filter) => out.extend(filter.shape().encode()),
            _ => {}
        }
    }

    /// Rebuilds a paged collection.
    ///
    /// # Errors
    /// The bytes are not the head of such a collection.
    pub fn from_head(kind: Kind, head: &[u8], pages: Rebuild) -> Result<Value, Truncated> {
        let head = &mut Reader::new(head);
        let mut next_map = pages.finish(u32::try_from(head.varint()?).map_err(|_| Truncated)?);
        Ok(match kind {
            Kind::Hash => Value::Hash(Hash::of_pages(hash::Paged::from_head(head, [next_map(), next_map()])?)),
            Kind::Set => Value::Set(Set::of_pages(NameMap::from_head(head, next_map())?)),
            Kind::SortedSet => {
                Value::SortedSet(SortedSet::of_pages(sorted_set::Paged::from_head(head, [next_map(), next_map()])?))
            }
            Kind::List => Value::List(List::of_pages(list::Paged { pages: next_map(), rest: List::new() })),
            Kind::Stream => Value::Stream(Box::new(Stream::from_head(head, next_map)?)),
            Kind::Bloom => Value::Bloom(Box::new(BloomFilter::from_head(head.rest(), next_map())?)),
            Kind::String => {
                let length = Some(head.varint()? as usize).filter(|length| *length <= crate::limits::STRING_BYTES_MAX);
                Value::PagedBytes(Box::new(PagedBytes { pages: next_map(), length: length.ok_or(Truncated)? }))
            }
            Kind::Queue | Kind::NameBlock | Kind::Json => return Err(Truncated),
        })
    }

    /// Requests the pages that `reach` needs. Does nothing if it does not apply to the type.
    pub fn load(&self, reach: Reach<'_>, load: &mut Load<'_>) {
        match (self, reach) {
            (Value::Hash(hash), _) => hash.paged().iter().for_each(|hash| hash.fields.load(reach, load)),
            (Value::Set(set), _) => set.paged().iter().for_each(|members| members.load(reach, load)),
            (Value::SortedSet(set), _) => set.paged().iter().for_each(|set| set.load(reach, load)),
            (Value::List(list), Reach::Indexes(first, last)) => {
                list.paged()
                    .iter()
                    .for_each(|list| list.pages.load_ranks(ranks_between(first, last, list.len()), load));
            }
            (Value::Stream(stream), _) => stream.load(reach, load),
            (Value::PagedBytes(string), Reach::Indexes(first, last)) => string.load(first, last, load),
            (Value::Bloom(filter), _) => filter.load(reach, load),
            _ => {}
        }
    }
}
