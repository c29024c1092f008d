//! A dictionary of terms, each with a list of items, such as the documents that have a tag.
//!
//! In one partition most terms have a single item, so that needs no allocation.

use super::containers::{LazyOrder, Renumbering, Slices, append, bytes_of};
use super::numbering::Numbering;
use crate::error::Error;
use crate::guard::Guard;
use crate::text::Pattern;
use std::cmp::Ordering;

#[derive(Clone, Copy)]
enum Head<T> {
    One(T),
    /// An index of `lists`.
    Several(u32),
}

/// Terms and their items. Each term has an ID, and IDs only grow.
pub(crate) struct Terms<T> {
    texts: Slices<u8>,
    ids: Numbering,
    order: LazyOrder,
    heads: Vec<Head<T>>,
    lists: Vec<Vec<T>>,
    list_bytes: usize,
    item_count: usize,
}

impl<T> Default for Terms<T> {
    fn default() -> Self {
        let (texts, ids, order, heads, lists) = Default::default();
        Terms { texts, ids, order, heads, lists, list_bytes: 0, item_count: 0 }
    }
}

impl<T: Copy> Terms<T> {
    #[inline]
    pub fn count(&self) -> u32 {
        self.heads.len() as u32
    }

    pub fn item_count(&self) -> usize {
        self.item_count
    }

    #[inline]
    pub fn term(&self, id: u32) -> &[u8] {
        self.texts.get(id as usize)
    }

    #[inline]
    pub fn items(&self, id: u32) -> &[T] {
        match &self.heads[id as usize] {
            Head::One(item) => std::slice::from_ref(item),
            Head::Several(list) => &self.lists[*list as usize],
        }
    }

    #[inline]
    pub fn find(&self, term: &[u8]) -> Option<u32> {
        self.ids.find(term, &self.texts)
    }

    /// Appends an item to a term, unless `merge` takes it into the last one and returns true. Returns the ID of the term.
    #[inline]
    pub(super) fn add(&mut self, term: &[u8], item: T, merge: impl FnOnce(&mut T) -> bool) -> u32 {
        let next_id = self.count();
        let id = *self.ids.find_or_insert(term, &self.texts, next_id);
        if id == next_id {
            self.push_term(term, item);
            return id;
        }
        let last = match &mut self.heads[id as usize] {
            Head::One(only) => only,
            Head::Several(list) => self.lists[*list as usize].last_mut().expect("no list is empty"),
        };
        if !merge(last) {
            self.push(id, &[item]);
        }
        id
    }

    #[inline]
    fn push_term(&mut self, term: &[u8], first: T) {
        self.texts.push(term);
        append(&mut self.heads, &[Head::One(first)]);
        self.item_count += 1;
    }

    #[inline]
    fn push(&mut self, id: u32, items: &[T]) {
        let list = match self.heads[id as usize] {
            Head::Several(list) => &mut self.lists[list as usize],
            Head::One(first) => {
                self.heads[id as usize] = Head::Several(self.lists.len() as u32);
                let mut list = Vec::with_capacity(1 + items.len());
                list.push(first);
                self.list_bytes += bytes_of(&list);
                self.lists.push_mut(list)
            }
        };
        self.list_bytes -= bytes_of(list);
        append(list, items);
        self.list_bytes += bytes_of(list);
        self.item_count += items.len();
    }

    /// Calls `each` with the IDs of the terms that match a pattern, from `first_id` on.
    pub fn each_match(
        &mut self,
        pattern: &Pattern,
        first_id: u32,
        guard: &Guard<'_>,
        each: &mut dyn FnMut(u32),
    ) -> Result<(), Error> {
        let count = self.texts.count();
        let mut scanned = first_id as usize..count;
        match pattern {
            Pattern::Exact(term) => {
                self.find(term).filter(|id| first_id <= *id).into_iter().for_each(each);
                return guard.spend(pattern.step_count());
            }
            Pattern::Prefix(prefix) if first_id == 0 => {
                let terms = &self.texts;
                self.order.refresh(count, &|one, other| terms.get(one).cmp(terms.get(other)));
                let place =
                    |id| if terms.get(id).starts_with(prefix) { Ordering::Equal } else { terms.get(id).cmp(prefix) };
                let ids = self.order.within(place);
                ids.iter().copied().for_each(&mut *each);
                guard.spend(ids.len())?;
                scanned = self.order.unsorted(count);
            }
            _ => {}
        }
        guard.spend(scanned.len() * pattern.step_count())?;
        scanned.filter(|id| pattern.matches(self.texts.get(*id))).for_each(|id| each(id as u32));
        Ok(())
    }

    /// Replaces each item, and removes the terms that have none left. Returns the new IDs.
    pub(super) fn compact(&mut self, renumber: impl Fn(T) -> Option<T>) -> Renumbering {
        let mut old = std::mem::take(self);
        let mut items = Vec::new();
        let mut copy = |id| {
            items.clear();
            items.extend(old.items(id).iter().copied().filter_map(&renumber));
            let Some((first, others)) = items.split_first() else { return Renumbering::GONE };
            let new_id = self.count();
            self.push_term(old.term(id), *first);
            if !others.is_empty() {
                self.push(new_id, others);
            }
            new_id
        };
        let renumbering = Renumbering((0..old.count()).map(&mut copy).collect());
        old.ids.compact(&renumbering);
        self.ids = old.ids;
        renumbering
    }

    pub fn bytes(&self) -> usize {
        let lists_bytes = bytes_of(&self.heads) + bytes_of(&self.lists) + self.list_bytes;
        self.texts.bytes() + self.ids.bytes() + self.order.bytes() + lists_bytes
    }
}
