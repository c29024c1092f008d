//! Bloom filters in a transaction.

use super::{Stop, Tx};
use values::bloom_filter::BloomFilter;
use values::effect::FilterChange;
use values::value::{Kind, Value};

impl Tx<'_> {
    /// The Bloom filter at `key`.
    ///
    /// # Errors
    /// As [`Tx::string`].
    pub fn filter(&mut self, key: &[u8]) -> Result<Option<&BloomFilter>, Stop> {
        Ok(self.boxed_of_kind(key, Kind::Bloom)?.map(|value| match value {
            Value::Bloom(filter) => &**filter,
            _ => unreachable!("an entry has the type of its value"),
        }))
    }

    /// Changes or creates the filter at `key`, after [`Tx::filter`] has succeeded. A header must be valid.
    pub fn change_filter(&mut self, key: &[u8], change: FilterChange<'_>) {
        self.change(key, |out, db| change.put(out, db, key));
    }
}
