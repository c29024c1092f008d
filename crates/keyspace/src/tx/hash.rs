//! Hashes in a transaction.

use super::{Stop, Tx};
use crate::index::entry::Stored;
use base::TimeMs;
use values::effect;
use values::hash::Hash;
use values::value::{Kind, Value};

impl Tx<'_> {
    /// The hash at `key`. Some of its fields may have expired.
    ///
    /// # Errors
    /// As [`Tx::string`].
    pub fn hash(&mut self, key: &[u8]) -> Result<Option<&Hash>, Stop> {
        let Some(found) = self.find(key) else { return Ok(None) };
        if found.kind != Kind::Hash {
            return Err(Stop::WrongType);
        }
        self.ensure_resident(key, found)?;
        match self.entry(found).stored() {
            Stored::Boxed(Value::Hash(hash)) => Ok(Some(hash)),
            _ => unreachable!("a resident hash is boxed"),
        }
    }

    /// The hash at `key`, after [`Tx::hash`] found it in this transaction. Counts no access.
    pub fn hash_loaded(&self, key: &[u8]) -> Option<&Hash> {
        match self.entry(self.peek_resident(key)?).stored() {
            Stored::Boxed(Value::Hash(hash)) => Some(hash),
            _ => None,
        }
    }

    /// Sets fields of the hash at `key`, which is created if absent. Returns how many fields are new.
    ///
    /// # Errors
    /// As [`Tx::string`]; nothing was changed.
    pub fn hash_set<'f>(
        &mut self,
        key: &[u8],
        fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8], Option<TimeMs>)>,
    ) -> Result<u64, Stop> {
        self.ensure_kind(key, Kind::Hash)?;
        Ok(self.change(key, |out, db| effect::put_hash_set(out, db, key, fields)).added)
    }

    /// Removes fields of the hash at `key`, and the key with its last field. Returns how many existed. Pass only
    /// existing fields, or an empty batch may be written.
    ///
    /// # Errors
    /// As [`Tx::string`]; nothing was changed.
    pub fn hash_delete<'f>(
        &mut self,
        key: &[u8],
        fields: impl ExactSizeIterator<Item = &'f [u8]>,
    ) -> Result<u64, Stop> {
        if !self.ensure_kind(key, Kind::Hash)? || fields.len() == 0 {
            return Ok(0);
        }
        Ok(self.change(key, |out, db| effect::put_hash_delete(out, db, key, fields)).removed)
    }

    /// Sets the expiry of fields of the hash at `key`. Returns how many of the fields exist.
    ///
    /// # Errors
    /// As [`Tx::string`]; nothing was changed.
    pub fn hash_expire<'f>(
        &mut self,
        key: &[u8],
        fields: impl ExactSizeIterator<Item = (&'f [u8], Option<TimeMs>)>,
    ) -> Result<u64, Stop> {
        if !self.ensure_kind(key, Kind::Hash)? || fields.len() == 0 {
            return Ok(0);
        }
        Ok(self.change(key, |out, db| effect::put_hash_expire(out, db, key, fields)).added)
    }
}
