//! Copies the bodies that a queue's image lacks, for a copy of the queue under the same name in another database.
//!
//! Those are its body strings (`values/src/queue/bodies.rs`) and its shared bodies (`shared_bodies.rs`). Both keep their names, because
//! a partition never uses a job number twice.

use super::shared_bodies::body_name;
use super::{Stop, Tx};
use crate::index::entry::Stored;
use base::DbId;
use std::collections::{BTreeMap, BTreeSet};
use values::databases::bodies_db;
use values::effect;
use values::queue::{JobNumber, SharedBodyId};
use values::value::Value;

/// The bodies that a queue stores outside itself.
#[derive(Default)]
pub struct SeparateBodies {
    strings: Vec<(JobNumber, Vec<u8>)>,
    /// Each with the number of jobs that refer to it.
    shared: Vec<(SharedBodyId, i64, Vec<u8>)>,
}

impl SeparateBodies {
    /// At most what a copy adds to the record.
    pub fn record_bytes(&self) -> usize {
        const FRAME_BYTES: usize = 128;
        let values = self.strings.iter().map(|(_, value)| value).chain(self.shared.iter().map(|(_, _, value)| value));
        values.map(|value| value.len() + FRAME_BYTES).sum()
    }
}

/// Where the separate bodies of a queue are.
#[derive(Default)]
struct Names {
    strings: BTreeSet<JobNumber>,
    /// Each with the number of jobs that refer to it.
    shared: BTreeMap<SharedBodyId, i64>,
    /// The locked partition and the key of each string, and then of each shared body.
    entries: Vec<(usize, Vec<u8>)>,
    db: u8,
}

impl Tx<'_> {
    fn body_names(&mut self, key: &[u8]) -> Result<Names, Stop> {
        let Some(queue) = self.queue(key)? else { return Ok(Names::default()) };
        let (strings, mut shared): (BTreeSet<_>, BTreeMap<_, i64>) = (queue.strings().collect(), BTreeMap::new());
        queue.shared_bodies().for_each(|id| *shared.entry(id).or_default() += 1);
        let last = if shared.is_empty() { 0 } else { self.lock_last_partition() };
        let part = self.part_of(key);
        let entries = strings.iter().map(|string| (part, string.string_name().to_vec()));
        let entries = entries.chain(shared.keys().map(|id| (last, body_name(*id)))).collect();
        Ok(Names { strings, shared, entries, db: bodies_db(self.parts[part].guard.physical(self.db)) })
    }

    /// About how large the separate bodies of the queue at `key` are. It does not read the spilled ones.
    ///
    /// # Errors
    /// As [`Tx::queue_with_bodies`].
    pub fn separate_body_bytes(&mut self, key: &[u8]) -> Result<usize, Stop> {
        let Names { entries, db, .. } = self.body_names(key)?;
        let mut bytes = 0;
        for (part, name) in &entries {
            let (found, entry) = self.peek_at(*part, db, name).ok_or(Stop::Unreadable)?;
            bytes += match entry.stored() {
                Stored::Spilled => self.spilled_at(found).record_bytes,
                Stored::Boxed(value) => value.bytes(),
                _ => entry.text_bytes(),
            };
        }
        Ok(bytes)
    }

    /// Reads the separate bodies of the queue at `key`.
    ///
    /// # Errors
    /// As [`Tx::queue_with_bodies`].
    pub fn separate_bodies(&mut self, key: &[u8]) -> Result<SeparateBodies, Stop> {
        let Names { strings, shared, entries, db } = self.body_names(key)?;
        let mut values = Vec::new();
        for (part, name) in &entries {
            let (found, _) = self.peek_at(*part, db, name).ok_or(Stop::Unreadable)?;
            match self.ensure_resident(name, found) {
                // All missing bodies are requested together, so that one restart of the command is enough.
                Err(Stop::Spilled) => continue,
                other => other?,
            }
            values.push(match self.entry(found).stored() {
                Stored::Inline(bytes) => bytes.to_vec(),
                Stored::Boxed(Value::Bytes(bytes)) => bytes.to_vec(),
                _ => return Err(Stop::Unreadable),
            });
        }
        if values.len() < entries.len() {
            return Err(Stop::Spilled);
        }
        let mut values = values.into_iter();
        let strings = strings.into_iter().zip(values.by_ref()).collect();
        let shared = shared.into_iter().zip(values).map(|((id, count), value)| (id, count, value)).collect();
        Ok(SeparateBodies { strings, shared })
    }

    /// Stores the bodies of the queue whose image was just put at `key` in `db`.
    pub fn put_separate_bodies(&mut self, key: &[u8], db: DbId, bodies: SeparateBodies) {
        let part = self.part_of(key);
        let db = self.parts[part].guard.physical(db);
        for (string, value) in bodies.strings {
            let name = string.string_name();
            self.change_unannotated(part, |out| effect::put_string(out, bodies_db(db), &name, None, &value));
            self.parts[part].guard.job_bodies.note_needed(db, string);
        }
        for (id, count, value) in bodies.shared {
            let (last, name) = (self.lock_last_partition(), body_name(id));
            self.change_unannotated(last, |out| effect::put_string(out, bodies_db(db), &name, None, &value));
            self.parts[last].guard.job_bodies.note_references(db, id, count);
        }
    }
}
