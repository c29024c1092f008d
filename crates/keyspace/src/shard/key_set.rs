//! The keys that a transaction over several shards locks, or that a command waits for.
//!
//! A key is named by its slot and its CRC-32C. Two keys with the same of both only wait for each other needlessly.

use base::checksum::crc32c;
use base::slot::slot_of;
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// Further keys of one slot would make comparisons slow, so the whole slot takes their place.
const SLOT_KEYS_MAX: usize = 64;

/// Some keys of one slot. The default is all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotKeys(SmallVec<u32, 4>);

impl SlotKeys {
    /// The checksums of the keys, ascending. Empty for the whole slot.
    pub fn checksums(&self) -> &[u32] {
        &self.0
    }

    pub(crate) fn has(&self, checksum: u32) -> bool {
        self.0.is_empty() || self.0.binary_search(&checksum).is_ok()
    }

    pub(crate) fn overlaps(&self, other: &SlotKeys) -> bool {
        self.0.is_empty() || self.0.iter().any(|checksum| other.has(*checksum))
    }
}

/// Single keys and whole slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySet(BTreeMap<u16, SlotKeys>);

impl KeySet {
    /// Adds a key.
    pub fn add_key(&mut self, key: &[u8]) {
        self.add_in(slot_of(key), key);
    }

    /// Adds a key whose slot is known.
    pub fn add_in(&mut self, slot: u16, key: &[u8]) {
        self.add_checksum(slot, crc32c(key));
    }

    /// Adds the keys of a slot that have this checksum.
    pub fn add_checksum(&mut self, slot: u16, checksum: u32) {
        let SlotKeys(known) = self.0.entry(slot).or_insert_with(|| SlotKeys(SmallVec::from([checksum])));
        match known.binary_search(&checksum) {
            Err(_) if known.len() == SLOT_KEYS_MAX => *known = SmallVec::new(),
            Err(index) if !known.is_empty() => known.insert(index, checksum),
            _ => {}
        }
    }

    /// Adds all keys of a slot.
    pub fn add_slot(&mut self, slot: u16) {
        self.0.insert(slot, SlotKeys::default());
    }

    /// Adds the keys of another set.
    pub fn add_all(&mut self, other: &KeySet) {
        for (slot, keys) in other.iter() {
            match keys.checksums() {
                [] => self.add_slot(slot),
                checksums => checksums.iter().for_each(|checksum| self.add_checksum(slot, *checksum)),
            }
        }
    }

    /// Whether it has no key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The slots in which it has keys, ascending.
    pub fn slots(&self) -> impl DoubleEndedIterator<Item = u16> + ExactSizeIterator {
        self.0.keys().copied()
    }

    /// Those slots, each with its keys.
    pub fn iter(&self) -> impl Iterator<Item = (u16, &SlotKeys)> {
        self.0.iter().map(|(slot, keys)| (*slot, keys))
    }
}

/// Collects whole slots.
impl FromIterator<u16> for KeySet {
    fn from_iter<T: IntoIterator<Item = u16>>(slots: T) -> KeySet {
        KeySet(slots.into_iter().map(|slot| (slot, SlotKeys::default())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_keys_of_a_slot_become_the_whole_slot_for_good() {
        let mut set = KeySet::default();
        let checksums = |set: &KeySet| set.iter().next().unwrap().1.checksums().to_vec();
        for checksum in [9, 3, 9] {
            set.add_checksum(7, checksum);
        }
        assert_eq!(checksums(&set), [3, 9]);
        (0..2 * SLOT_KEYS_MAX as u32).for_each(|checksum| set.add_checksum(7, checksum));
        assert_eq!(set, KeySet::from_iter([7]));
    }
}
