//! JSON documents in a transaction. Here, a document is only bytes.

use super::{Stop, Tx};
use std::ops::Range;
use values::effect;
use values::value::{Kind, Value};

impl Tx<'_> {
    /// The text of the document at `key`.
    ///
    /// # Errors
    /// As [`Tx::string`].
    pub fn document(&mut self, key: &[u8]) -> Result<Option<&[u8]>, Stop> {
        Ok(self.boxed_of_kind(key, Kind::Json)?.map(|value| match value {
            Value::Json(document) => &**document,
            _ => unreachable!("an entry has the type of its value"),
        }))
    }

    /// Replaces ascending, disjoint ranges of the text that [`Tx::document`] has returned, which has `old_bytes`.
    pub fn splice_document(&mut self, key: &[u8], old_bytes: usize, splices: &[(Range<usize>, Vec<u8>)]) {
        self.change(key, |out, db| effect::put_splices(out, db, key, old_bytes, splices));
    }
}
