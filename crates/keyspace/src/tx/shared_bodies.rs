//! Bodies that several jobs share, even across partitions (ADR 0034).
//!
//! ```text
//! shared:body:ID    the body
//! shared:refs:ID    the number of jobs that refer to it, as an integer string, which is never spilled
//! ```
//!
//! ID has 8 bytes, big-endian, and is also stored in the jobs' options. Both strings are in the last partition, among
//! the job bodies of the queues' database. Partitions are locked in ascending order, so any transaction can wait for
//! the last one without deadlock.
//!
//! Invariant: the record that adds or removes jobs also sets their reference counts, and deletes a body whose count is 0.

use super::parts::Part;
use super::{Stop, Tx};
use crate::index::entry::Stored;
use crate::partition::Partition;
use base::DbId;
use base::number::format_i64;
use std::collections::BTreeMap;
use values::databases::bodies_db;
use values::effect;
use values::queue::{JobNumber, SharedBodyId};
use values::value::Value;

const BODY_PREFIX: &[u8] = b"shared:body:";
const COUNT_PREFIX: &[u8] = b"shared:refs:";

fn name_of(prefix: &[u8], id: SharedBodyId) -> Vec<u8> {
    [prefix, &id.0.to_be_bytes()].concat()
}

/// The key of a shared body.
pub(super) fn body_name(id: SharedBodyId) -> Vec<u8> {
    name_of(BODY_PREFIX, id)
}

/// Whether an entry of a database of job bodies is a shared body or its reference count.
pub(super) fn is_shared_entry(name: &[u8]) -> bool {
    name.starts_with(BODY_PREFIX) || name.starts_with(COUNT_PREFIX)
}

/// Whether jobs of `db` share bodies. `last` is the last partition.
pub fn has_shared_bodies(last: &Partition, db: DbId) -> bool {
    let mut has_any = false;
    last.index(bodies_db(last.physical(db))).each(|entry| has_any |= entry.key().starts_with(BODY_PREFIX));
    has_any
}

/// Returns a shared body if it is in memory. `db` is a database of job bodies.
pub(super) fn find_shared_body(last: &Partition, db: u8, id: SharedBodyId) -> Option<&[u8]> {
    match last.index(db).entry(last.find(db, &body_name(id))?).stored() {
        Stored::Inline(bytes) => Some(bytes),
        Stored::Boxed(Value::Bytes(bytes)) => Some(bytes),
        _ => None,
    }
}

impl Tx<'_> {
    /// Stores a body for jobs of the selected database, which refer to it with
    /// [`JobOptions::shared_body`](values::queue::JobOptions::shared_body). If no job does, the commit deletes it again.
    /// Returns `None` if this transaction has used up its IDs.
    pub fn share_body(&mut self, body: &[u8]) -> Option<SharedBodyId> {
        let part = self.lock_last_partition();
        let partition = &self.parts[part].guard;
        let (db, version) = (partition.physical(self.db), partition.version().next());
        let id = SharedBodyId(JobNumber::next_of(version, &mut self.rare().shared_body_count)?.0);
        self.change_unannotated(part, |out| {
            effect::put_string(out, bodies_db(db), &body_name(id), None, body);
        });
        self.parts[part].guard.job_bodies.note_references(db, id, 0);
        Some(id)
    }

    /// Reads a shared body into memory if it is spilled, or stops so that the caller can fetch it.
    pub(super) fn ensure_shared_resident(&mut self, db: u8, id: SharedBodyId) -> Result<(), Stop> {
        let (part, name) = (self.lock_last_partition(), body_name(id));
        let (found, _) = self.peek_at(part, db, &name).ok_or(Stop::Unreadable)?;
        if !self.no_touch {
            self.touch(found);
        }
        self.ensure_resident(&name, found)
    }

    /// Sets the reference counts that this transaction has changed, and deletes the bodies without references.
    #[cold]
    pub(super) fn update_reference_counts(&mut self) {
        let mut changes = BTreeMap::<(u8, SharedBodyId), i64>::new();
        for (db, id, change) in self.parts.used_mut().flat_map(|part| part.guard.job_bodies.take_references()) {
            *changes.entry((db, id)).or_default() += change;
        }
        let part = self.lock_last_partition();
        for ((db, id), change) in changes {
            let name = name_of(COUNT_PREFIX, id);
            let before = match self.peek_at(part, db, &name).map(|(_, entry)| entry.stored()) {
                Some(Stored::Int(count)) => count,
                _ => 0,
            };
            let count = before.saturating_add(change);
            if count <= 0 {
                self.change_unannotated(part, |out| effect::put_delete(out, db, &name));
                self.change_unannotated(part, |out| effect::put_delete(out, db, &body_name(id)));
            } else if count != before {
                self.change_unannotated(part, |out| {
                    effect::put_string(out, db, &name, None, format_i64(count).as_bytes());
                });
            }
        }
    }

    /// Locks the last partition unless it is locked. Returns its index among the locked ones.
    ///
    /// It does not matter whether that partition is closed. Partitions are closed in ascending order, each under its lock,
    /// so a node cannot finish stepping down while this transaction holds an open one.
    pub(super) fn lock_last_partition(&mut self) -> usize {
        let id = self.keyspace.ids().next_back().expect("a keyspace has partitions");
        self.position_of(id).unwrap_or_else(|index| {
            self.parts.insert(index, Part::new(self.keyspace.lock(id)));
            self.interests = self.keyspace.refresh_interests(self.interests);
            index
        })
    }
}
