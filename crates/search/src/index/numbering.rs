//! A hash table from keys or terms to their numbers. The texts themselves are elsewhere, in the order of the numbers.

use super::containers::{Renumbering, Slices};
use hashbrown::HashTable;
use std::hash::BuildHasher;
use std::sync::LazyLock;

/// With its hash, a slot can move to a larger table without a cache miss for its text.
#[derive(Clone, Copy)]
struct Slot {
    number: u32,
    hash: u32,
}

impl Slot {
    /// The table uses the lowest and the highest bits.
    #[inline]
    fn wide_hash(self) -> u64 {
        u64::from(self.hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    #[inline]
    fn of(text: &[u8], number: u32) -> Slot {
        static STATE: LazyLock<foldhash::fast::RandomState> = LazyLock::new(Default::default);
        Slot { number, hash: STATE.hash_one(text) as u32 }
    }

    /// The test for the slot of `text`, whose hash this one has.
    #[inline]
    fn test(self, text: &[u8], texts: &Slices<u8>) -> impl Fn(&Slot) -> bool {
        move |slot| slot.hash == self.hash && texts.get(slot.number as usize) == text
    }
}

/// The number of each text. Its methods get the `texts`, by number.
#[derive(Default)]
pub(super) struct Numbering(HashTable<Slot>);

impl Numbering {
    #[inline]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub fn find(&self, text: &[u8], texts: &Slices<u8>) -> Option<u32> {
        let wanted = Slot::of(text, 0);
        self.0.find(wanted.wide_hash(), wanted.test(text, texts)).map(|slot| slot.number)
    }

    /// The number of a text. If that is new, it gets `number`, and the caller must add it to `texts`.
    #[inline]
    pub fn find_or_insert(&mut self, text: &[u8], texts: &Slices<u8>, number: u32) -> &mut u32 {
        let new = Slot::of(text, number);
        let entry = self.0.entry(new.wide_hash(), new.test(text, texts), |slot| slot.wide_hash());
        &mut entry.or_insert(new).into_mut().number
    }

    pub fn remove(&mut self, text: &[u8], texts: &Slices<u8>) -> Option<u32> {
        let wanted = Slot::of(text, 0);
        Some(self.0.find_entry(wanted.wide_hash(), wanted.test(text, texts)).ok()?.remove().0.number)
    }

    /// Changes the numbers, and removes those that are gone.
    pub fn compact(&mut self, renumbering: &Renumbering) {
        self.0.retain(|slot| renumbering.of(slot.number).map(|number| slot.number = number).is_some());
        self.0.shrink_to_fit(|slot| slot.wide_hash());
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.0.allocation_size()
    }
}
