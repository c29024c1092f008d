//! Sorted sets in a transaction.

use super::{Stop, Tx};
use crate::index::entry::Stored;
use values::effect::sorted_set::{put_sorted_set_put, put_sorted_set_remove};
use values::sorted_set::SortedSet;
use values::value::{Kind, Value};

impl Tx<'_> {
    /// The sorted set at `key`.
    ///
    /// # Errors
    /// As [`Tx::string`].
    pub fn sorted_set(&mut self, key: &[u8]) -> Result<Option<&SortedSet>, Stop> {
        let Some(found) = self.find(key) else { return Ok(None) };
        if found.kind != Kind::SortedSet {
            return Err(Stop::WrongType);
        }
        self.ensure_resident(key, found)?;
        match self.entry(found).stored() {
            Stored::Boxed(Value::SortedSet(set)) => Ok(Some(set)),
            _ => unreachable!("a resident sorted set is boxed"),
        }
    }

    /// The sorted set at `key`, after [`Tx::sorted_set`] found it in this transaction. Several can be borrowed at once.
    pub fn sorted_set_loaded(&self, key: &[u8]) -> Option<&SortedSet> {
        match self.entry(self.peek_resident(key)?).stored() {
            Stored::Boxed(Value::SortedSet(set)) => Some(set),
            _ => None,
        }
    }

    /// Sets scores of one or more members of the sorted set at `key`, which is created if absent. Returns how many
    /// members are new. No score may be NaN.
    ///
    /// # Errors
    /// As [`Tx::string`]; nothing was changed.
    pub fn sorted_set_put<'m>(
        &mut self,
        key: &[u8],
        members: impl ExactSizeIterator<Item = (&'m [u8], f64)>,
    ) -> Result<u64, Stop> {
        self.ensure_kind(key, Kind::SortedSet)?;
        Ok(self.change(key, |out, db| put_sorted_set_put(out, db, key, members)).added)
    }

    /// Removes members of the sorted set at `key`, and the key with its last member. Returns how many existed. Pass
    /// only existing members, or an empty batch may be written.
    ///
    /// # Errors
    /// As [`Tx::string`]; nothing was changed.
    pub fn sorted_set_remove<'m>(
        &mut self,
        key: &[u8],
        members: impl ExactSizeIterator<Item = &'m [u8]>,
    ) -> Result<u64, Stop> {
        if !self.ensure_kind(key, Kind::SortedSet)? || members.len() == 0 {
            return Ok(0);
        }
        let count = self.change(key, |out, db| put_sorted_set_remove(out, db, key, members)).removed;
        Ok(self.count_taken(count))
    }
}
