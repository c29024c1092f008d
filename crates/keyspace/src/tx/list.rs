//! Lists in a transaction.

use super::{Stop, Tx};
use crate::index::entry::Stored;
use values::effect;
use values::list::{End, List};
use values::pages::has_met_unreadable;
use values::value::{Kind, Value};

impl Tx<'_> {
    /// The list at `key`.
    ///
    /// # Errors
    /// As [`Tx::string`].
    #[inline]
    pub fn list(&mut self, key: &[u8]) -> Result<Option<&List>, Stop> {
        let Some(found) = self.find_again(key) else { return Ok(None) };
        if found.kind != Kind::List {
            return Err(Stop::WrongType);
        }
        self.ensure_resident(key, found)?;
        match self.entry(found).stored() {
            Stored::Boxed(Value::List(list)) => Ok(Some(list)),
            _ => unreachable!("a resident list is boxed"),
        }
    }

    /// Adds one or more elements at an end of the list at `key`, one after the other. Creates the list if absent.
    /// Returns its new length.
    ///
    /// # Errors
    /// As [`Tx::string`]; nothing was changed.
    pub fn list_push<'e>(
        &mut self,
        key: &[u8],
        end: End,
        elements: impl ExactSizeIterator<Item = &'e [u8]>,
    ) -> Result<usize, Stop> {
        assert!(0 < elements.len(), "an empty list does not exist");
        let count = self.list(key)?.map_or(0, List::len) + elements.len();
        self.change(key, |out, db| effect::put_list_push(out, db, key, end, elements));
        Ok(count)
    }

    /// Removes elements at the front and at the back of the list at `key`, and the key with its last element. `count`
    /// is the list's length from [`Tx::list`].
    pub fn list_trim(&mut self, key: &[u8], count: usize, front: usize, back: usize) {
        debug_assert!(self.list_len(key) == count || has_met_unreadable(), "who trims a list has looked at it");
        if count <= front.saturating_add(back) {
            self.take_all(key, count);
        } else if 0 < front + back {
            self.count_taken((front + back) as u64);
            let applied = self.change(key, |out, db| effect::put_list_trim(out, db, key, front, back));
            assert!(
                applied.removed == (front + back) as u64 || has_met_unreadable(),
                "who trims a list has looked at it"
            );
        }
    }

    /// The length of the list at `key`, which must not be spilled. Leaves the access clock alone.
    fn list_len(&self, key: &[u8]) -> usize {
        match self.peek_resident(key).map(|found| self.entry(found).stored()) {
            None => 0,
            Some(Stored::Boxed(Value::List(list))) => list.len(),
            Some(_) => unreachable!("who asks has looked at it as a list"),
        }
    }

    /// Replaces element `index` of the list at `key`. Returns whether it existed.
    ///
    /// # Errors
    /// As [`Tx::string`]; nothing was changed.
    pub fn list_set(&mut self, key: &[u8], index: usize, element: &[u8]) -> Result<bool, Stop> {
        let is_there = index < self.list(key)?.map_or(0, List::len);
        if is_there {
            self.change(key, |out, db| effect::put_list_set(out, db, key, index, element));
        }
        Ok(is_there)
    }

    /// Inserts an element before element `index` of the list at `key`, or at its end. Returns false if the list is too
    /// short.
    ///
    /// # Errors
    /// As [`Tx::string`]; nothing was changed.
    pub fn list_insert(&mut self, key: &[u8], index: usize, element: &[u8]) -> Result<bool, Stop> {
        let has_place = self.list(key)?.is_some_and(|list| index <= list.len());
        if has_place {
            self.change(key, |out, db| effect::put_list_insert(out, db, key, index, element));
        }
        Ok(has_place)
    }

    /// Removes the elements with these ascending indexes from the list at `key`, and the key with its last element.
    ///
    /// # Errors
    /// As [`Tx::string`]; nothing was changed.
    pub fn list_remove(&mut self, key: &[u8], indexes: &[usize]) -> Result<(), Stop> {
        if self.list(key)?.is_some() && !indexes.is_empty() {
            self.count_taken(indexes.len() as u64);
            self.change(key, |out, db| effect::put_list_remove(out, db, key, indexes));
        }
        Ok(())
    }
}
