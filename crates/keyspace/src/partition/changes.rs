//! What has changed in a database since a checkpoint wrote its [key files](crate::key_file).
//!
//! A write costs nothing here: an entry has changed if its version or its home is newer than the start of that checkpoint. Only the
//! names of removed keys are noted. If they become too many, or the database is flushed, the next checkpoint writes all of it.
//!
//! A key's access clock is not a change, so a restart finds that of its last checkpointed write.
//!
//! Invariant: an entry that is neither newer than the mark, nor noted, nor in the root, is in the files as it is in memory.

use super::{Db, Partition};
use crate::checkpoint::Header;
use crate::entry::{Entry, Home};
use base::Version;
use base::codec::put_bytes;
use journal::Position;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The noted keys may take this much for each key of the database, and `REMOVED_BYTES_MIN` more.
const REMOVED_BYTES_PER_KEY: usize = 4;
const REMOVED_BYTES_MIN: usize = 256;
/// So many entries of a database are read to estimate how many have changed.
const SAMPLE_COUNT: u64 = 256;

pub(crate) type Keys = BTreeSet<Box<[u8]>>;

/// The start of a checkpoint.
#[derive(Clone, Copy)]
pub(crate) struct Mark {
    version: Version,
    start: Position,
}

impl Mark {
    pub fn of(header: &Header) -> Mark {
        Mark { version: header.start_version, start: header.start }
    }

    /// Whether the entry was written or moved since.
    #[inline]
    pub fn precedes(self, entry: &Entry) -> bool {
        self.version < entry.version() || self.precedes_home(entry.home())
    }

    #[inline]
    fn precedes_home(self, home: Home) -> bool {
        home.is_known() && self.start <= Position::unpack(home.0)
    }
}

/// The changes of one database.
#[derive(Default)]
pub(super) struct Changes {
    /// `None` until the first checkpoint with key files is installed.
    since: Option<Mark>,
    /// The keys that the root has.
    root_keys: Arc<Keys>,
    /// The keys that were removed, each after its length. They may exist again.
    removed: Vec<u8>,
}

impl Changes {
    pub fn bytes(&self) -> usize {
        self.removed.capacity()
    }
}

impl Db {
    /// Has the next checkpoint look at `key`, which is about to be removed.
    #[inline]
    pub(super) fn note_removed(&mut self, key: &[u8]) {
        let Some(changes) = &mut self.changes else { return };
        if changes.removed.len() + key.len() < REMOVED_BYTES_MIN + self.index.len() * REMOVED_BYTES_PER_KEY {
            put_bytes(&mut changes.removed, key);
        } else {
            self.changes = None;
        }
    }

    /// The same for a key that gets another home in a replay. That can be an earlier one than the files have.
    pub(super) fn note_rehomed(&mut self, key: &[u8], home: Home) {
        if self.changes.as_ref().and_then(|changes| changes.since).is_some_and(|since| !since.precedes_home(home)) {
            self.note_removed(key);
        }
    }
}

impl Partition {
    /// Up to where the key files have `db`, and its keys in the root. `None` if it must be written whole.
    pub(crate) fn filed(&self, db: u8) -> Option<(Mark, Arc<Keys>)> {
        let changes = self.dbs[usize::from(db)].changes.as_ref()?;
        Some((changes.since?, Arc::clone(&changes.root_keys)))
    }

    /// One bit for each physical database of which the next checkpoint can write only the changes.
    pub fn filed_dbs(&self) -> u64 {
        (0..self.dbs.len() as u8).filter(|db| self.filed(*db).is_some()).fold(0, |dbs, db| dbs | 1 << db)
    }

    /// The keys that were removed from `db`, each after its length. `None` if they are not known.
    pub(crate) fn removed_keys(&self, db: u8) -> Option<&[u8]> {
        self.dbs[usize::from(db)].changes.as_ref().map(|changes| &changes.removed[..])
    }

    /// Call it before all of `db` is written into key files.
    pub(crate) fn begin_noting_changes(&mut self, db: u8) {
        self.dbs[usize::from(db)].changes = Some(Box::default());
    }

    /// Call it when `db` has only the keys of the root, before its key files are loaded.
    pub(crate) fn note_root_loaded(&mut self, db: u8, since: Mark) {
        let mut root_keys = Keys::new();
        self.index(db).each(|entry| _ = root_keys.insert(entry.key().into()));
        self.begin_noting_changes(db);
        self.note_filed(db, since, root_keys, 0);
    }

    /// Call it when a checkpoint is installed that accounts for the first `removed_bytes` of the removed keys.
    pub(crate) fn note_filed(&mut self, db: u8, since: Mark, root_keys: Keys, removed_bytes: usize) {
        if let Some(changes) = &mut self.dbs[usize::from(db)].changes {
            let removed = changes.removed[removed_bytes..].to_vec();
            **changes = Changes { since: Some(since), root_keys: Arc::new(root_keys), removed };
        }
    }

    /// Has the next checkpoint write the whole partition.
    pub fn forget_changes(&mut self) {
        self.dbs.iter_mut().for_each(|db| db.changes = None);
    }

    /// The number of keys in the [filed](Partition::filed_dbs) databases, and about how many of them have changed.
    pub(crate) fn estimate_changes(&self) -> (u64, u64) {
        let (mut key_count, mut change_count) = (0, 0);
        for db in &self.dbs {
            let Some(since) = db.changes.as_ref().and_then(|changes| changes.since) else { continue };
            let (mut cursor, mut seen_count, mut changed_count) = (0, 0, 0);
            loop {
                cursor = db.index.scan(cursor, |entry| {
                    seen_count += 1;
                    changed_count += u64::from(since.precedes(&entry));
                });
                if cursor == 0 || SAMPLE_COUNT <= seen_count {
                    break;
                }
            }
            key_count += db.index.len() as u64;
            change_count += db.index.len() as u64 * changed_count / seen_count.max(1);
        }
        (key_count, change_count)
    }
}
