//! How changes to a stream are applied.
//!
//! A change to a group, consumer or entry that does not exist does nothing. That happens only in a replay, when the
//! checkpoint holds an older value of a key that a later record replaces.

use super::{Applied, Fact, Partition, Stamp};
use crate::index::entry::{Payload, Stored};
use base::Truncated;
use values::effect::stream::StreamChange;
use values::location::Location;
use values::table::Place;
use values::value::Value;

impl Partition {
    pub(super) fn change_stream(
        &mut self,
        db: u8,
        key: &[u8],
        change: &StreamChange<'_>,
        stamp: &Stamp,
    ) -> Result<Applied, Truncated> {
        if matches!(change, StreamChange::Add { fields, .. } if fields.count() == 0) {
            return Err(Truncated);
        }
        let Some((place, is_new)) = self.find_stream(db, key, change.creates(), stamp) else {
            return Ok(Applied::default());
        };
        let this = self.db_mut(db);
        let applied = this.change_value(place, |value| match value {
            Value::Stream(stream) => change.apply(stream),
            _ => Applied::default(),
        });
        if !is_new {
            self.db_mut(db).mark(place, stamp);
        }
        if matches!(change, StreamChange::PutGroup { .. } | StreamChange::See { .. }) {
            self.keep_fact(|| Fact::Created(0 < applied.added));
        }
        Ok(applied)
    }

    /// Finds the stream, and whether it was created just now.
    fn find_stream(&mut self, db: u8, key: &[u8], create: bool, stamp: &Stamp) -> Option<(Place, bool)> {
        if let Some(place) = self.find_current(db, key, stamp) {
            if matches!(self.index(db).entry(place).stored(), Stored::Boxed(Value::Stream(_))) {
                return Some((place, false));
            }
            if !create {
                return None;
            }
            self.delete(db, key, stamp);
        }
        let payload = Payload::Boxed { value: Box::new(Value::Stream(Box::default())), image_bytes: 0 };
        let unlocated = Stamp { location: Location::NONE, ..*stamp };
        create.then(|| (self.put_at(db, key, payload, None, &unlocated), true))
    }
}
