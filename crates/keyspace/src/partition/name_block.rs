//! How changes to a block of blob names are applied.

use super::{Applied, Partition, Stamp};
use values::effect::name_block::NameBlockChange;
use values::value::{Kind, Value};

impl Partition {
    pub(super) fn change_block(&mut self, db: u8, key: &[u8], change: &NameBlockChange<'_>, stamp: &Stamp) -> Applied {
        let creates = matches!(change, NameBlockChange::Put { .. });
        self.with_collection(db, key, Kind::NameBlock, creates, stamp, |value| {
            let Value::NameBlock(block) = value else { return Applied::default() };
            match change {
                NameBlockChange::Put { name, record } => {
                    Applied { added: u64::from(block.put(name, record)), removed: 0 }
                }
                NameBlockChange::Remove { name } => Applied { added: 0, removed: u64::from(block.remove(name)) },
                NameBlockChange::Cut { from } => Applied { added: 0, removed: block.cut(from) as u64 },
            }
        })
    }
}
