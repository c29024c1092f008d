//! How changes to a list are applied.

use super::{Applied, Partition, Stamp};
use values::effect::ListChange;
use values::value::{Kind, Value};

impl Partition {
    /// Applies a change to the list at `key`.
    pub(super) fn list_change(&mut self, db: u8, key: &[u8], change: &ListChange<'_>, stamp: &Stamp) -> Applied {
        self.db_mut(db).note_list_change(key, change);
        let creates = matches!(change, ListChange::Push { .. });
        self.with_collection(db, key, Kind::List, creates, stamp, |value| {
            let Value::List(list) = value else { return Applied::default() };
            change.apply(list)
        })
    }
}
