//! Waiting for keys, watching absent ones, and noting which of them have changed: see [`crate::partition::waiting`] and
//! [`crate::partition::watching`].

use super::Tx;
use crate::partition::waiting::{Ready, Waiter, WakeWhen};
use crate::partition::watching::Witness;
use base::{DbId, Reader};
use values::databases::LIBRARY_DB;
use values::effect::Effect;

impl Tx<'_> {
    /// The next arrival number. It is higher than that of any command that is blocked on a locked key.
    pub fn next_arrival(&self) -> u64 {
        self.keyspace.next_arrival()
    }

    /// Queues a waiter for `key` in the selected database, after all with a lower `order`.
    pub fn wait(&mut self, key: &[u8], order: u64, wanted: WakeWhen, waiter: Waiter) {
        let part = self.part_of(key);
        self.parts[part].guard.waiting.add(self.db, key, order, wanted, waiter);
    }

    /// Number of commands that are blocked for `key`.
    pub fn waiter_count(&self, key: &[u8]) -> usize {
        self.parts[self.part_of(key)].guard.waiting.count(self.db, key)
    }

    /// A witness for `key` in the selected database, which must be absent or expired.
    pub fn witness(&mut self, key: &[u8]) -> Witness {
        debug_assert!(self.peek_resident(key).is_none(), "versions tell of a key that is there");
        let part = self.part_of(key);
        self.parts[part].guard.waiting.watching.witness(self.db, key)
    }

    /// Notes that `key` was changed, if a command waits for it or a client watches it.
    #[inline]
    pub(super) fn signal(&mut self, part: usize, key: &[u8]) {
        if !self.parts[part].guard.waiting.is_empty() {
            self.signal_watched(part, self.db, key);
            self.signal_waited(part, self.db, key);
        }
    }

    #[cold]
    fn signal_watched(&mut self, part: usize, db: DbId, key: &[u8]) {
        let watching = &mut self.parts[part].guard.waiting.watching;
        if !self.is_undoable || !watching.has(db, key) {
            return watching.see(db, key);
        }
        let created = &mut self.rare().created;
        if !created.iter().any(|(other_db, other)| *other_db == db && other == key) {
            created.push((db, key.to_vec()));
        }
    }

    #[cold]
    fn signal_waited(&mut self, part: usize, db: DbId, key: &[u8]) {
        let guard = &self.parts[part].guard;
        let noted = self.rare.as_ref().map_or(&[][..], |rare| &rare.ready);
        let is_noted = || noted.iter().any(|ready| ready.db == db && ready.key == key);
        if guard.waiting.has(db, key) && !is_noted() {
            let ready = Ready { partition: guard.id(), db, key: key.to_vec() };
            self.rare().ready.push(ready);
        }
    }

    /// Notes that every key of a database may have changed.
    pub(super) fn signal_all(&mut self, part: usize, db: DbId) {
        let keys: Vec<Vec<u8>> = self.parts[part].guard.waiting.keys(db).map(<[u8]>::to_vec).collect();
        for key in keys {
            self.parts[part].guard.waiting.free_all_jobs(db, &key);
            self.signal_waited(part, db, &key);
        }
        let physical = self.parts[part].guard.physical(db);
        let watched: Vec<Vec<u8>> = self.parts[part].guard.waiting.watching.keys(db).map(<[u8]>::to_vec).collect();
        for key in watched {
            // A key that cannot be read may exist.
            let is_unknown = self.parts[part].guard.load(physical, &key, env::ReadMode::Wait).is_err();
            if is_unknown || self.resident_at(part, physical, &key).is_some() {
                self.signal_watched(part, db, &key);
            }
        }
    }

    /// Notes that the node itself deleted or changed a key of a physical database.
    pub(super) fn signal_gone(&mut self, part: usize, physical: u8, key: &[u8]) {
        if !self.parts[part].guard.waiting.is_empty() {
            self.signal_waited(part, self.parts[part].guard.logical(physical), key);
        }
    }

    /// Notes which keys and queues the timer changed in the one locked partition by the effects in `body`.
    pub(super) fn signal_expired(&mut self, body: &[u8]) {
        let mut reader = Reader::new(body);
        while !self.parts[0].guard.waiting.is_empty() && !reader.is_empty() {
            let (physical, effect) = Effect::decode(&mut reader).expect("an effect made here decodes");
            if let Effect::Delete { key } | Effect::Queue { key, .. } = effect
                && physical < LIBRARY_DB
            {
                self.signal_gone(0, physical, key);
            }
        }
    }
}
