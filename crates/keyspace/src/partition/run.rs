//! How changes to a run of blob names are applied.

use super::{Applied, Partition, Stamp};
use values::effect::run::RunChange;
use values::value::{Kind, Value};

impl Partition {
    pub(super) fn change_run(&mut self, db: u8, key: &[u8], change: &RunChange<'_>, stamp: &Stamp) -> Applied {
        let creates = matches!(change, RunChange::Put { .. });
        self.with_collection(db, key, Kind::Run, creates, stamp, |value| {
            let Value::Run(run) = value else { return Applied::default() };
            match change {
                RunChange::Put { name, record } => Applied { added: u64::from(run.put(name, record)), removed: 0 },
                RunChange::Remove { name } => Applied { added: 0, removed: u64::from(run.remove(name)) },
                RunChange::Cut { from } => Applied { added: 0, removed: run.cut(from) as u64 },
            }
        })
    }
}
