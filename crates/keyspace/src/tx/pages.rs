//! Reads the pages that a command will need before it runs, so that it does not wait for the disk under its locks.

use super::{FoundKey, Stop, Tx};
use crate::index::entry::Stored;
use crate::record::fetch::load_pages_now;
use values::pages::Reach;
use values::value::Value;

/// The most pages that one transaction asks to be fetched.
const MISSING_PAGES_MAX: usize = 128;

impl Tx<'_> {
    /// Whether a locked partition may have a paged value. If none is locked, whether any partition may.
    #[inline]
    pub fn has_pages(&self) -> bool {
        match &*self.parts {
            [one] => one.guard.has_pages(),
            // A script may have locked all partitions, and asks for each of its commands.
            parts => {
                values::pages::are_in_use() && (parts.is_empty() || parts.iter().any(|part| part.guard.has_pages()))
            }
        }
    }

    /// Whether `key` has a paged value.
    pub fn is_paged(&self, key: &[u8]) -> bool {
        self.boxed(key).is_some_and(Value::is_paged)
    }

    fn boxed(&self, key: &[u8]) -> Option<&Value> {
        if let Stored::Boxed(value) = self.entry(self.peek_resident(key)?).stored() { Some(value) } else { None }
    }

    /// Whether `key` has a paged hash with fields that expire. Changing a field may then need any page of their deadlines.
    pub fn has_paged_deadlines(&self, key: &[u8]) -> bool {
        matches!(self.boxed(key), Some(Value::Hash(hash)) if hash.is_paged() && hash.has_expiries())
    }

    /// Stops the process after a page could not be read for changes that cannot be undone.
    ///
    /// # Panics
    /// If the journal's fatal hook returns.
    pub fn stop_for_damage(&self) -> ! {
        let source = "a page or a key file became unreadable while a command was changing it".into();
        let stopped = self.journal.stop(journal::Error::Visitor { at: self.journal.tail(), source });
        panic!("a batch must not be left half done: {stopped}");
    }

    /// About the bytes that `count` elements of the value at `key` take in pages.
    pub fn paged_bytes(&self, key: &[u8], count: usize) -> usize {
        if let Some(Value::SortedSet(set)) = self.boxed(key) {
            return set.paged_bytes(count);
        }
        let maps = self.boxed(key).into_iter().flat_map(Value::maps);
        maps.map(|map| map.bytes_of(count)).sum()
    }

    /// The number of elements of the value at `key`, and at most the bytes of their copies. A value without elements counts as one.
    /// `None` if it is absent, inline, spilled or paged.
    pub fn resident_size(&self, key: &[u8]) -> Option<(usize, usize)> {
        Some(match self.boxed(key).filter(|value| !value.is_paged())? {
            Value::Hash(hash) => (hash.len(), hash.bytes()),
            Value::Set(set) => (set.len(), set.bytes()),
            Value::SortedSet(set) => (set.len(), set.bytes()),
            Value::List(list) => (list.len(), list.expanded_bytes()),
            value => (1, value.bytes()),
        })
    }

    /// As the bytes of [`Tx::resident_size`], without the table of a hash, set or sorted set.
    ///
    /// # Cost
    /// A walk over the elements.
    pub fn resident_text_bytes(&self, key: &[u8]) -> usize {
        /// The length of an element, and its score or the length of its value.
        const FRAME_BYTES: usize = 10;
        match self.boxed(key).filter(|value| !value.is_paged()) {
            Some(Value::Hash(hash)) => {
                hash.iter().map(|field| field.name.len() + field.value.len() + FRAME_BYTES).sum()
            }
            Some(Value::Set(set)) => set.iter().map(|member| member.len() + FRAME_BYTES).sum(),
            Some(Value::SortedSet(set)) => set.iter().map(|scored| scored.member.len() + FRAME_BYTES).sum(),
            _ => self.resident_size(key).map_or(0, |(_, bytes)| bytes),
        }
    }

    /// The size of the set or sorted set at `key`, if it is not spilled; otherwise 0.
    pub fn member_count(&self, key: &[u8]) -> usize {
        match self.boxed(key) {
            Some(Value::Set(set)) => set.len(),
            Some(Value::SortedSet(set)) => set.len(),
            _ => 0,
        }
    }

    /// Makes the pages for `reach` resident if they are in the page cache, and requests a fetch of the others; see
    /// [`Tx::take_spilled`].
    pub fn read_ahead(&mut self, key: &[u8], reach: Reach<'_>) {
        let Some(found) = self.peek_resident(key).filter(|_| self.missing_count() < MISSING_PAGES_MAX) else { return };
        self.read_ahead_in(found, reach);
        if let (true, Reach::Name(name) | Reach::Ranked(name)) = (self.interests.follows_annotations(), reach) {
            let (part, db) = self.annotations_of(key);
            if let Some((annotation, _)) = self.resident_at(part, db, key) {
                self.read_ahead_in(annotation, Reach::Name(name));
            }
        }
    }

    /// Reads the pages for `reach`, waiting for the disk. They stay resident if there is headroom.
    ///
    /// # Errors
    /// `Unreadable`.
    pub fn read_pages(&self, key: &[u8], reach: Reach<'_>) -> Result<(), Stop> {
        let mut is_readable = true;
        if let Some(value) = self.boxed(key) {
            value.load(reach, &mut |pages, at| {
                is_readable = is_readable && pages.try_load(at);
                is_readable
            });
        }
        if is_readable { Ok(()) } else { Err(Stop::Unreadable) }
    }

    pub(super) fn read_ahead_in(&mut self, found: FoundKey, reach: Reach<'_>) {
        let Stored::Boxed(value) = self.entry(found).stored() else { return };
        for wanted in load_pages_now(value, reach, self.journal, || self.spilled_at(found)) {
            let requested = &mut self.rare().missing;
            if !requested.contains(&wanted) {
                requested.push(wanted);
            }
        }
    }
}
