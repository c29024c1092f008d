//! The AMQP state of a database: the topology, and a marker for each declared queue.
//!
//! ```text
//! amqp:topology     a hash, in the partition of that name
//! amqp:queue:NAME   an empty string, in the partition of NAME
//! ```
//!
//! Both are stored in the hidden database of job bodies, whose own keys are shorter and cannot collide. Earlier
//! releases stored the hash as an ordinary key, which stays in use until it is migrated. A client's own hash of that
//! name is recognized by having no topology rows.

use super::parts::{Part, Parts};
use super::{Stop, Tx};
use crate::index::entry::Stored;
use values::databases::{TOPOLOGY_KEY, TOPOLOGY_SLOT, bodies_db};
use values::effect;
use values::hash::{Field, Hash};
use values::value::{Kind, Value};

/// The key prefix of a queue's marker.
const MARK_PREFIX: &[u8] = b"amqp:queue:";
/// For a queue name up to this length, looking up the marker needs no allocation.
const SHORT_NAME_BYTES_MAX: usize = 288;

/// Whether an entry of a database of job bodies is AMQP's.
pub(super) fn is_amqp_entry(name: &[u8]) -> bool {
    name == TOPOLOGY_KEY || name.starts_with(MARK_PREFIX)
}

/// Whether this is a row of the topology as earlier releases stored it in the ordinary key (`api/amqp/src/topology/rows.rs`).
pub fn is_legacy_topology_row(field: &Field<'_>) -> bool {
    const PREFIXES: [&[u8]; 4] = [b"exchange:", b"queue:", b"binding:", b"rule:"];
    field.value.first() == Some(&1) && PREFIXES.iter().any(|prefix| field.name.starts_with(prefix))
}

impl Tx<'_> {
    /// The locked partition and the physical database of the hidden hash.
    fn topology_location(&self) -> (usize, u8) {
        let part = self.part_of(TOPOLOGY_KEY);
        (part, bodies_db(self.parts[part].guard.physical(self.db)))
    }

    /// Whether the selected database has a hidden topology. The partition of [`TOPOLOGY_KEY`] must be locked.
    pub fn has_hidden_topology(&self) -> bool {
        let (part, db) = self.topology_location();
        self.resident_at(part, db, TOPOLOGY_KEY).is_some()
    }

    /// Whether the topology of the selected database is still an ordinary key. Its partition must be locked. Any spilled
    /// hash of that name counts, so call [`Tx::topology`] first.
    pub fn has_legacy_topology(&mut self) -> bool {
        let found = self.peek(TOPOLOGY_KEY);
        let has_rows = |found| match self.entry(found).stored() {
            Stored::Boxed(Value::Hash(hash)) => hash.iter().any(|field| is_legacy_topology_row(&field)),
            _ => true,
        };
        found.is_some_and(|found| found.kind == Kind::Hash && !self.has_hidden_topology() && has_rows(found))
    }

    /// The topology of the selected database, wherever it is stored.
    ///
    /// # Errors
    /// `Spilled` or `Unreadable`.
    pub fn topology(&mut self) -> Result<Option<&Hash>, Stop> {
        // Once a spilled hash has been read, it may turn out to be a client's.
        if self.has_legacy_topology() && self.hash(TOPOLOGY_KEY)?.is_some() && self.has_legacy_topology() {
            return self.hash(TOPOLOGY_KEY);
        }
        let (part, db) = self.topology_location();
        let Some((found, _)) = self.peek_at(part, db, TOPOLOGY_KEY) else { return Ok(None) };
        self.ensure_resident(TOPOLOGY_KEY, found)?;
        match self.entry(found).stored() {
            Stored::Boxed(Value::Hash(hash)) => Ok(Some(hash)),
            _ => Err(Stop::Unreadable),
        }
    }

    /// Sets fields of the hidden hash. Call [`Tx::topology`] first.
    pub fn hidden_topology_set(&mut self, fields: &[(&[u8], &[u8])]) {
        let (part, db) = self.topology_location();
        let fields = fields.iter().map(|(name, value)| (*name, *value, None));
        self.change_physical(part, db, |out, db| effect::put_hash_set(out, db, TOPOLOGY_KEY, fields));
    }

    /// Removes fields of the hidden hash. Call [`Tx::topology`] first.
    pub fn hidden_topology_delete(&mut self, fields: &[&[u8]]) {
        let (part, db) = self.topology_location();
        let fields = fields.iter().copied();
        self.change_physical(part, db, |out, db| effect::put_hash_delete(out, db, TOPOLOGY_KEY, fields));
    }

    /// Marks the queue `key` as declared, or removes the marker. Writes nothing if it is already in that state.
    pub fn set_declared(&mut self, key: &[u8], is_declared: bool) {
        let (part, mark) = (self.part_of(key), [MARK_PREFIX, key].concat());
        let db = bodies_db(self.parts[part].guard.physical(self.db));
        match (self.peek_at(part, db, &mark).is_some(), is_declared) {
            (false, true) => {
                _ = self.change_physical(part, db, |out, db| effect::put_string(out, db, &mark, None, b""));
            }
            (true, false) => _ = self.change_physical(part, db, |out, db| effect::put_delete(out, db, &mark)),
            _ => {}
        }
    }

    /// Returns false if [`Tx::belongs_to_amqp`] is certainly false for every key of this transaction. This reads no key.
    #[inline]
    pub fn may_have_amqp_keys(&self) -> bool {
        let topology = self.keyspace.partition_of_slot(TOPOLOGY_SLOT);
        let has_bodies = |part: &Part<'_>| !part.guard.index(bodies_db(part.guard.physical(self.db))).is_empty();
        match &self.parts {
            Parts::One(part) => part.id == topology || has_bodies(part),
            // A script asks for each of its commands, and may have locked every partition.
            Parts::Several(_) => {
                self.has_locked_all() || self.parts.iter().any(|part| part.id == topology || has_bodies(part))
            }
        }
    }

    /// Whether `key` is the name of a declared queue, or the topology before its migration. A key that had another type
    /// before the queue was marked does not count, so that it can be deleted.
    ///
    /// # Cost
    /// No lookup unless the partition has markers or job bodies.
    #[inline]
    pub fn belongs_to_amqp(&mut self, key: &[u8]) -> bool {
        if key == TOPOLOGY_KEY {
            return self.has_legacy_topology();
        }
        let part = self.part_of(key);
        let partition = &self.parts[part].guard;
        let db = bodies_db(partition.physical(self.db));
        !partition.index(db).is_empty() && self.is_declared(part, db, key)
    }

    fn is_declared(&mut self, part: usize, db: u8, key: &[u8]) -> bool {
        let (mut short, mut long) = ([0; MARK_PREFIX.len() + SHORT_NAME_BYTES_MAX], Vec::new());
        let mark_bytes = MARK_PREFIX.len() + key.len();
        let mark = short.get_mut(..mark_bytes).unwrap_or_else(|| {
            long.resize(mark_bytes, 0);
            &mut long
        });
        mark[..MARK_PREFIX.len()].copy_from_slice(MARK_PREFIX);
        mark[MARK_PREFIX.len()..].copy_from_slice(key);
        self.resident_at(part, db, mark).is_some()
            && self.peek_in(part, key).is_none_or(|(found, _)| found.kind == Kind::Queue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slot_of_the_topology_is_that_of_its_key() {
        assert_eq!(base::slot::slot_of(TOPOLOGY_KEY), TOPOLOGY_SLOT);
    }
}
