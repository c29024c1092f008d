//! The keys that may differ from the primary's, because a command on them was not repeated exactly (ADR 0082).
//!
//! Invariants:
//! - A key is marked in the journal before the stored offset passes the command that has made it stale, unless the marks are
//!   known to be partial.
//! - A command that uses a stale key makes the keys stale that it writes.
//! - A mark is removed only after the key's value has been installed. So a crash leaves too many marks, but never too few.

use super::batch::printable;
use super::link::{PrimaryConnection, Stop, Write};
use base::{DB_COUNT, DbId};
use datadir::replicaof::{STALE_PREFIX, StaleCount};
use engine::footprint::Footprint;
use engine::run::Resolved;
use engine::touches::KeyUse;
use keyspace::{CATALOG_PARTITION, Tx};
use service::Server;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use wire::args::Args;

/// The memory of all marks.
const BYTES_MAX: usize = 256 << 20;
/// The same while they cannot be fetched. Further keys then get no mark.
const UNFETCHED_BYTES_MAX: usize = 32 << 20;
/// What a mark takes beside its name, here and in the catalog.
const MARK_BYTES: usize = 160;
/// The marks of one record.
const RECORD_COUNT_MAX: usize = 1024;
/// The keys that a message names.
const SHOWN_COUNT_MAX: usize = 5;

/// A key with its database: `db:u8 key`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name(Arc<[u8]>);

impl Name {
    pub(super) fn new(db: DbId, key: &[u8]) -> Name {
        Name([&[db.0], key].concat().into())
    }

    pub(super) fn db(&self) -> DbId {
        DbId(self.0[0])
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.0[1..]
    }

    fn row(&self) -> Vec<u8> {
        [STALE_PREFIX, &self.0].concat()
    }

    fn bytes(&self) -> usize {
        2 * self.0.len() + MARK_BYTES
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} in database {}", printable(self.key()), self.db().0)
    }
}

/// The stale keys.
#[derive(Default)]
pub(super) struct Marks {
    names: BTreeSet<Name>,
    /// The same, oldest first, each with an offset at which it was still exact.
    queue: VecDeque<(u64, Name)>,
    /// The newest ones, which are not in the journal yet.
    unstored_count: usize,
    bytes: usize,
    /// See [`StaleCount::is_partial`].
    is_partial: bool,
}

/// The keys of a command in each database that it uses, and whether it writes them.
fn keys_of(resolved: &Resolved, args: &Args<'_>, dbs: u16) -> Vec<(Name, bool)> {
    let (mut keys, mut ordinal) = (Vec::new(), 0);
    resolved.spec.keys.each_name(args, |key| {
        let writes = resolved.spec.touches.keys.of_key(ordinal, args, KeyUse::RW_ACCESS_UPDATE).writes();
        keys.extend(each_db(dbs).map(|db| (Name::new(db, key), writes)));
        ordinal += 1;
    });
    keys
}

fn each_db(dbs: u16) -> impl Iterator<Item = DbId> + Clone {
    (0..DB_COUNT as u8).filter(move |db| dbs >> db & 1 == 1).map(DbId)
}

impl Marks {
    /// Reads them from the catalog.
    pub(super) fn read(server: &Server) -> Result<Marks, Stop> {
        let (node, mut marks) = (&server.node, Marks::default());
        let is_mark = |name: &[u8]| name.len() > STALE_PREFIX.len() && name.starts_with(STALE_PREFIX);
        let rows = keyspace::tx::catalog::rows(&node.keyspace.lock(CATALOG_PARTITION), &node.journal, is_mark);
        let rows = rows.map_err(|error| Stop::Broken(format!("cannot read the marks of stale keys: {error}")))?;
        let mark = |(row, offset): (Vec<u8>, Vec<u8>)| {
            (base::number::parse_u64(&offset).unwrap_or(0), Name(row[STALE_PREFIX.len()..].into()))
        };
        for (offset, name) in rows.into_iter().map(mark).collect::<BTreeSet<_>>() {
            marks.add(name, offset);
        }
        marks.unstored_count = 0;
        Ok(marks)
    }

    pub(super) fn count(&self) -> usize {
        self.queue.len()
    }

    /// The keys, oldest first.
    pub(super) fn names(&self) -> impl Iterator<Item = &Name> {
        self.queue.iter().map(|(_, name)| name)
    }

    /// An offset at which all keys were exact, if any is stale.
    pub(super) fn exact_offset(&self) -> Option<u64> {
        self.queue.front().map(|(offset, _)| *offset)
    }

    /// The oldest keys, for a message.
    pub(super) fn sample(&self) -> String {
        let more = (SHOWN_COUNT_MAX < self.count()).then(|| format!("{} more", self.count() - SHOWN_COUNT_MAX));
        self.names().take(SHOWN_COUNT_MAX).map(Name::to_string).chain(more).collect::<Vec<_>>().join(", ")
    }

    fn add(&mut self, name: Name, offset: u64) {
        if self.names.insert(name.clone()) {
            (self.bytes, self.unstored_count) = (self.bytes + name.bytes(), self.unstored_count + 1);
            self.queue.push_back((offset, name));
        }
    }

    fn of_database(&self, db: DbId) -> impl Iterator<Item = &Name> {
        self.names.range(Name::new(db, b"")..).take_while(move |name| name.db() == db)
    }

    /// Marks the keys that a command writes. They were exact at `offset`.
    pub(super) fn mark(&mut self, (resolved, args, db): (&Resolved, &Args<'_>, DbId), offset: u64) {
        let keys = keys_of(resolved, args, Footprint::of(resolved, args, db).dbs);
        keys.into_iter().filter(|(_, writes)| *writes).for_each(|(name, _)| self.add(name, offset));
    }

    /// Whether the result of a command depends on a stale key. If the command swaps databases, the marks are copied instead.
    pub(super) fn affect(&mut self, (resolved, args, db): (&Resolved, &Args<'_>, DbId), offset: u64) -> bool {
        if self.names.is_empty() || matches!(resolved.spec.name, "del" | "unlink" | "mset") {
            return false;
        }
        let footprint = Footprint::of(resolved, args, db);
        let dbs = each_db(footprint.dbs);
        if resolved.spec.name == "swapdb" {
            let names: Vec<Name> = dbs.clone().flat_map(|db| self.of_database(db)).cloned().collect();
            for name in names {
                dbs.clone().for_each(|db| self.add(Name::new(db, name.key()), offset));
            }
            return false;
        }
        let keys = keys_of(resolved, args, footprint.dbs);
        // SORT may read any key.
        let reads_any = footprint.is_whole_db && !keys.is_empty() && self.of_database(db).next().is_some();
        reads_any || keys.iter().any(|(name, _)| self.names.contains(name))
    }

    /// Journals the new marks. `holds_offset` is whether the replica reports only the offset at which all keys were exact.
    pub(super) fn store(&mut self, link: &PrimaryConnection<'_>, holds_offset: bool) -> Result<(), Stop> {
        if holds_offset && BYTES_MAX < self.bytes {
            return Err(Stop::Failed(format!(
                "{} keys are stale, and more cannot be marked. Send the primary fewer of the commands that Larder cannot \
                 repeat, and run REPLICAOF with REPLACE",
                self.count()
            )));
        }
        if 0 < self.count() && self.unstored_count == self.count() {
            link.report(|progress| progress.repaired_at = Some(std::time::Instant::now()));
        }
        while 0 < self.unstored_count {
            let first = self.count() - self.unstored_count;
            let new = self.queue.range(first..).take(RECORD_COUNT_MAX);
            link.wait_for_capacity(new.clone().map(|(_, name)| name.bytes()).sum())?;
            self.commit(link, holds_offset, |tx| {
                new.for_each(|(offset, name)| tx.set_catalog_row(&name.row(), Some(offset.to_string().as_bytes())));
            })?;
            self.unstored_count = self.unstored_count.saturating_sub(RECORD_COUNT_MAX);
        }
        Ok(())
    }

    /// Whether there are so many marks that cannot be fetched that no more are added. That is journaled first.
    pub(super) fn give_up(&mut self, link: &PrimaryConnection<'_>) -> Result<bool, Stop> {
        let is_full = UNFETCHED_BYTES_MAX < self.bytes;
        if is_full && !std::mem::replace(&mut self.is_partial, true) {
            self.commit(link, false, |_| ())?;
        }
        Ok(is_full)
    }

    fn pop(&mut self, count: usize) -> Vec<Name> {
        let names: Vec<Name> = self.queue.drain(..count.min(self.queue.len())).map(|(_, name)| name).collect();
        for name in &names {
            self.names.remove(name);
            self.bytes -= name.bytes();
        }
        names
    }

    /// Removes the oldest marks, of which there may be none, and journals the number of the others.
    pub(super) fn remove(
        &mut self,
        link: &PrimaryConnection<'_>,
        count: usize,
        holds_offset: bool,
    ) -> Result<(), Stop> {
        assert!(self.unstored_count == 0, "marks are stored before their commands are passed");
        let names = self.pop(count);
        self.commit(link, holds_offset, |tx| names.iter().for_each(|name| tx.set_catalog_row(&name.row(), None)))
    }

    fn commit(
        &self,
        link: &PrimaryConnection<'_>,
        holds_offset: bool,
        change: impl FnOnce(&mut Tx<'_>),
    ) -> Result<(), Stop> {
        let mut spare = Vec::new();
        let mut write = link.write(Some(CATALOG_PARTITION), &mut spare)?;
        change(&mut write.tx);
        let exact_offset = self.exact_offset().filter(|_| holds_offset);
        link.store(&mut write.tx, |upstream| {
            let is_partial = self.is_partial || upstream.stale.is_partial;
            upstream.stale = StaleCount { count: self.count() as u64, exact_offset, is_partial };
        });
        write.commit();
        link.report(|progress| progress.stale_keys = self.sample());
        Ok(())
    }

    /// Removes all marks from the journal, after a promotion or at a full sync.
    pub(super) fn discard(mut self, link: &PrimaryConnection<'_>) -> Result<(), Stop> {
        let mut spare = Vec::new();
        while 0 < self.count() {
            let mut write = Write::begin(link.server, Some(CATALOG_PARTITION), &mut spare).ok_or(Stop::Canceled)?;
            link.ensure_wanted()?;
            self.pop(RECORD_COUNT_MAX).iter().for_each(|name| write.tx.set_catalog_row(&name.row(), None));
            write.commit();
        }
        Ok(())
    }
}
