//! How changes to a list are applied.

use super::{Applied, Fact, Partition, Stamp};
use values::effect::ListChange;
use values::value::{Kind, Value};

impl Partition {
    /// Applies a change to the list at `key`.
    pub(super) fn list_change(&mut self, db: u8, key: &[u8], change: &ListChange<'_>, stamp: &Stamp) -> Applied {
        self.db_mut(db).note_list_change(key, change);
        let creates = matches!(change, ListChange::Push { .. });
        let (is_traced, mut fact) = (self.keeps_facts(), None);
        let applied = self.with_collection(db, key, Kind::List, creates, stamp, |value| {
            let Value::List(list) = value else { return Applied::default() };
            if is_traced && let ListChange::Insert { index, .. } = change {
                fact = Some(Fact::Displaced(list.get(*index as usize, |element| element.bytes()[..].into())));
            }
            change.apply(list)
        });
        if let Some(fact) = fact {
            self.facts.push(fact);
        }
        applied
    }
}
