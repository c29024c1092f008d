//! Detects the creation of keys that were absent when a client watched them (WATCH).
//!
//! ```text
//! WATCH, the key exists   ─► its version tells whether it changed
//! WATCH, it does not      ─► Tx::witness ─► first change of the key ─► Witness::has_seen, even if deleted again
//! ```
//!
//! To stop watching a key, drop its `Witness`. Keys without a witness are swept after half as many calls as there are
//! keys. So the amortized cost is two steps per call, and at least half of the keys have a witness.
//!
//! Deliberately not here: keys that exist, comparing, transactions.
//!
//! Invariant: a key stays listed for as long as it has a witness and has not been created.

use base::DbId;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

/// Notices when an absent key is created. All clients that watch the same absent key share it.
#[derive(Clone, Debug)]
pub struct Witness(Arc<AtomicBool>);

impl Witness {
    /// Whether the key was created. Call it while the key's partition is locked.
    pub fn has_seen(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The watched keys of one partition that do not exist, each with a weak reference to its witness.
#[derive(Default)]
pub struct Watching {
    keys: BTreeMap<DbId, BTreeMap<Vec<u8>, Weak<AtomicBool>>>,
    /// Calls since keys without a witness were removed.
    look_count: usize,
}

impl Watching {
    /// Whether no absent key is watched.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// A witness for a key that is not there.
    pub fn witness(&mut self, db: DbId, key: &[u8]) -> Witness {
        self.forget();
        let listed = self.keys.entry(db).or_default().entry(key.to_vec()).or_default();
        Witness(listed.upgrade().unwrap_or_else(|| {
            let seen = Arc::new(AtomicBool::new(false));
            *listed = Arc::downgrade(&seen);
            seen
        }))
    }

    /// Whether an absent key is watched.
    pub fn has(&self, db: DbId, key: &[u8]) -> bool {
        self.keys.get(&db).is_some_and(|keys| keys.contains_key(key))
    }

    /// Notes that a key was created or changed.
    pub fn see(&mut self, db: DbId, key: &[u8]) {
        self.forget();
        let Some(keys) = self.keys.get_mut(&db) else { return };
        if let Some(seen) = keys.remove(key).and_then(|seen| seen.upgrade()) {
            seen.store(true, Ordering::Relaxed);
        }
        if keys.is_empty() {
            self.keys.remove(&db);
        }
    }

    /// Notes that any key may have been created.
    pub fn see_all(&mut self) {
        let witnesses = std::mem::take(&mut self.keys).into_values().flat_map(BTreeMap::into_values);
        for seen in witnesses.filter_map(|seen| seen.upgrade()) {
            seen.store(true, Ordering::Relaxed);
        }
    }

    /// The absent keys of a database that are watched.
    pub fn keys(&self, db: DbId) -> impl Iterator<Item = &[u8]> {
        self.keys.get(&db).into_iter().flat_map(BTreeMap::keys).map(Vec::as_slice)
    }

    fn forget(&mut self) {
        self.look_count += 1;
        if self.keys.values().map(BTreeMap::len).sum::<usize>() <= 2 * self.look_count {
            self.look_count = 0;
            self.keys.retain(|_, keys| {
                keys.retain(|_, seen| 0 < seen.strong_count());
                !keys.is_empty()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DB: DbId = DbId(0);

    #[test]
    fn a_witness_sees_its_key_and_no_other() {
        let mut watching = Watching::default();
        let (one, same, other) =
            (watching.witness(DB, b"k"), watching.witness(DB, b"k"), watching.witness(DbId(1), b"k"));
        watching.see(DB, b"another");
        assert!(!one.has_seen());
        watching.see(DB, b"k");
        assert!(one.has_seen() && same.has_seen() && !other.has_seen());
        let later = watching.witness(DB, b"k");
        assert!(!later.has_seen());
    }

    #[test]
    fn what_nobody_holds_is_forgotten() {
        let mut watching = Watching::default();
        let held = watching.witness(DB, b"held");
        for number in 0..1000 {
            drop(watching.witness(DB, format!("{number}").as_bytes()));
            assert!(watching.keys(DB).count() < 5);
        }
        watching.see(DB, b"held");
        assert!(held.has_seen());
        watching.see(DB, b"held");
        watching.see(DB, b"held");
        assert!(watching.is_empty());
    }
}
