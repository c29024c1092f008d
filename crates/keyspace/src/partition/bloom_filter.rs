//! How changes to a Bloom filter are applied.

use super::{Applied, Partition, Stamp};
use base::Truncated;
use bloom::Shape;
use values::effect::FilterChange;
use values::value::{Kind, Value};

impl Partition {
    pub(super) fn change_filter(
        &mut self,
        db: u8,
        key: &[u8],
        change: FilterChange<'_>,
        stamp: &Stamp,
    ) -> Result<Applied, Truncated> {
        let shape = if let FilterChange::Shape(header) = change { Some(Shape::decode(header)?) } else { None };
        self.with_collection(db, key, Kind::Bloom, shape.is_some(), stamp, |value| {
            let Value::Bloom(filter) = value else { return };
            match change {
                FilterChange::Shape(_) => filter.reshape(shape.expect("it was decoded above")),
                FilterChange::Add(item) => filter.add(item),
                FilterChange::Write(offset, bytes) => filter.write(offset as usize, bytes),
            }
        });
        Ok(Applied::default())
    }
}
