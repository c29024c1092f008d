//! Entries that belong to no table: the copies of cold keys that a scan reads.

#![expect(unsafe_code, reason = "slots are owning pointers packed with an access clock")]

use super::Index;
use crate::index::entry::{EntryRef, Meta, Payload, Slot};

/// Some entries, in the order in which they were added.
#[derive(Default)]
pub(crate) struct Copies {
    /// It has their blocks. Its table stays empty: consecutive keys would all fall into one bucket.
    index: Index,
    slots: Vec<Slot>,
}

impl Copies {
    pub fn push(&mut self, key: &[u8], payload: Payload<'_>, meta: &Meta) {
        self.slots.push(self.index.build(key, payload, meta));
    }

    /// Replaces the only entry. Unlike a new set of copies, that takes no slab from the pool if the sizes are alike.
    pub fn replace(&mut self, key: &[u8], payload: Payload<'_>, meta: &Meta) {
        let former = self.slots.pop();
        self.push(key, payload, meta);
        if let Some(slot) = former {
            // SAFETY: the slot was built here, and is no longer listed.
            drop(unsafe { self.index.free(slot.into_entry()) });
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = EntryRef<'_>> {
        // SAFETY: the slots are live until `self` is dropped.
        self.slots.iter().map(|slot| unsafe { slot.entry() })
    }
}

impl Drop for Copies {
    fn drop(&mut self) {
        for slot in self.slots.drain(..) {
            // SAFETY: each slot was built here, and is freed once.
            drop(unsafe { self.index.free(slot.into_entry()) });
        }
    }
}
