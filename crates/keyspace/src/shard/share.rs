//! The share of a shard: the databases and slots that it serves (ADR 0041).
//!
//! A share is stored as an integer in the row [`SHARE_ROW`] of the shard's own catalog database. Without that row, a keyspace
//! serves everything.
//!
//! Deliberately not here: what a command needs (`engine::footprint`), and the steps of a split (`node::split`).
//!
//! Invariant: a share loses keys only while all partitions are locked. So a command that checks it under its own locks never
//! uses a key that belongs to another shard.

use crate::index::entry::{Meta, Payload, Stored};
use crate::index::size::KeptSize;
use crate::partition::Partition;
use crate::record::batch::{self, Batch};
use crate::shard::Keyspace;
use base::slot::SLOT_COUNT;
use base::{DB_COUNT, DbId, PartitionId, Reader, Truncated, Version};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use values::databases::{CATALOG_DB, CATALOG_PARTITION, LIBRARY_DB, annotations_db, bodies_db};
use values::effect::Effect;
use values::location::Location;

/// The row with the share.
pub const SHARE_ROW: &[u8] = b"shard:share";
/// The row with the outcome of the last split: the number of the new shard, negated if the split was canceled.
pub const SPLIT_ROW: &[u8] = b"shard:split";

/// The databases and slots of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// One bit for each database.
    pub dbs: u16,
    /// The first slot.
    pub first: u16,
    /// The slot after the last one.
    pub end: u16,
    /// The database is spread over shards by slot.
    pub is_spread: bool,
    /// This is shard 0, which also has the blobs and the catalog.
    pub is_main: bool,
}

impl Share {
    /// The share of a single node, and of a cluster with one shard.
    pub const WHOLE: Share = Share { dbs: u16::MAX, first: 0, end: SLOT_COUNT, is_spread: false, is_main: true };
    /// The share of a shard that is still being filled by its parent.
    pub const NONE: Share = Share { dbs: 0, first: 0, end: 0, is_spread: false, is_main: false };

    /// All of one database.
    pub fn of_database(db: DbId, is_spread: bool) -> Share {
        Share { dbs: 1 << db.0, is_spread, is_main: false, ..Share::WHOLE }
    }

    /// The stored form.
    pub fn bits(self) -> u64 {
        u64::from(self.dbs)
            | u64::from(self.first) << 16
            | u64::from(self.end) << 32
            | u64::from(self.is_spread) << 48
            | u64::from(self.is_main) << 49
    }

    /// The inverse of [`Share::bits`].
    pub fn from_bits(bits: u64) -> Share {
        let (dbs, first, end) = (bits as u16, (bits >> 16) as u16, (bits >> 32) as u16);
        Share { dbs, first, end, is_spread: bits >> 48 & 1 == 1, is_main: bits >> 49 & 1 == 1 }
    }

    /// The lowest of its databases. Only shard 0 has several.
    pub fn db(self) -> DbId {
        DbId(self.dbs.trailing_zeros() as u8 % DB_COUNT as u8)
    }

    /// Whether it has a part of this database.
    pub fn has_db(self, db: DbId) -> bool {
        self.dbs >> db.0 & 1 == 1
    }

    /// Whether it has this slot of its databases.
    pub fn has_slot(self, slot: u16) -> bool {
        (self.first..self.end).contains(&slot)
    }

    /// Whether it has everything that `other` has.
    pub fn contains(self, other: Share) -> bool {
        other.dbs & !self.dbs == 0
            && self.first <= other.first
            && other.end <= self.end
            && (self.is_main || !other.is_main)
    }

    /// Whether the shard with this share may be a child whose keys the shard with `other` still has. They must then count only once.
    pub fn may_be_copied_from(self, other: Share) -> bool {
        self == Share::NONE || other.contains(self)
    }

    /// The upper half of its slots, as a part of a spread database.
    #[must_use]
    pub fn upper_half(self) -> Share {
        Share { first: self.first.midpoint(self.end), is_spread: true, ..self }
    }

    /// What is left after `child` was split off: a database of shard 0, or else the upper half.
    #[must_use]
    pub fn without(self, child: Share) -> Share {
        if self.is_main {
            Share { dbs: self.dbs & !child.dbs, ..self }
        } else {
            Share { end: child.first, is_spread: true, ..self }
        }
    }
}

/// Dry runs of a detach or a spread: in these databases, the commands that would then be rejected are counted. One bit
/// for each database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trials {
    /// As if they were detached.
    pub detached: u16,
    /// As if they were spread.
    pub spread: u16,
}

/// The share in force.
pub(crate) struct ShareState {
    /// The share is not whole, or there are trials.
    is_checked: AtomicBool,
    bits: AtomicU64,
    trials: AtomicU32,
}

impl Default for ShareState {
    fn default() -> ShareState {
        let bits = AtomicU64::new(Share::WHOLE.bits());
        ShareState { is_checked: AtomicBool::new(false), bits, trials: AtomicU32::new(0) }
    }
}

impl Keyspace {
    /// Whether commands must be checked against [`Keyspace::share`] and [`Keyspace::trials`]. One relaxed load.
    #[inline]
    pub fn checks_share(&self) -> bool {
        self.share.is_checked.load(Ordering::Relaxed)
    }

    /// The share in force. During the last step of a split, it is smaller than the stored one.
    pub fn share(&self) -> Share {
        Share::from_bits(self.share.bits.load(Ordering::Acquire))
    }

    /// The partitions that can have keys. A child that is being filled has no share yet, so that is all of them.
    pub fn held_ids(&self) -> impl Iterator<Item = PartitionId> {
        self.ids().filter(|id| self.holds(*id))
    }

    /// Whether a partition is among [`Keyspace::held_ids`].
    pub(crate) fn holds(&self, id: PartitionId) -> bool {
        let share = self.share();
        share == Share::NONE || share.has_slot(self.first_slot(id))
    }

    /// One bit for each physical database of a locked partition that is outside the share in force. Expiry and eviction leave these
    /// alone during the hold of a split, because the child would not get the change, while a recovery would.
    pub fn unserved(&self, partition: &Partition) -> u64 {
        let share = self.share();
        if !self.holds(partition.id()) {
            return u64::MAX;
        }
        let moved = (0..DB_COUNT as u8).map(DbId).filter(|db| share.is_main && !share.has_db(*db));
        moved.map(|db| 1 << partition.physical(db)).sum()
    }

    /// The trials.
    pub fn trials(&self) -> Trials {
        let bits = self.share.trials.load(Ordering::Relaxed);
        Trials { detached: bits as u16, spread: (bits >> 16) as u16 }
    }

    /// Sets the trials, unless the partition of the catalog is locked. Returns whether it did.
    pub fn try_set_trials(&self, trials: Trials) -> bool {
        let Some(catalog) = self.try_lock(CATALOG_PARTITION) else { return false };
        self.share.trials.store(u32::from(trials.detached) | u32::from(trials.spread) << 16, Ordering::Relaxed);
        self.set_share(&catalog, self.share());
        true
    }

    /// Puts a share in force. The caller holds the lock of `_catalog`, the partition of the catalog.
    pub(crate) fn set_share(&self, _catalog: &Partition, share: Share) {
        self.share.bits.store(share.bits(), Ordering::Release);
        self.share.is_checked.store(share != Share::WHOLE || self.trials() != Trials::default(), Ordering::Relaxed);
    }

    /// Puts the stored share in force.
    pub fn restore_share(&self, catalog: &Partition) {
        self.set_share(catalog, catalog.stored_share());
    }

    /// The slots of a partition begin here.
    pub fn first_slot(&self, id: PartitionId) -> u16 {
        id.0 * (SLOT_COUNT / self.partition_count())
    }
}

impl Partition {
    /// The value of an integer row of the catalog. Integers are never spilled.
    pub fn integer_row(&self, name: &[u8]) -> Option<i64> {
        match self.index(CATALOG_DB).entry(self.find(CATALOG_DB, name)?).stored() {
            Stored::Int(number) => Some(number),
            _ => None,
        }
    }

    /// The stored share. This must be the partition of the catalog.
    pub fn stored_share(&self) -> Share {
        self.integer_row(SHARE_ROW).map_or(Share::WHOLE, |bits| Share::from_bits(bits as u64))
    }

    /// Stores [`Share::NONE`] without a batch, which would use up a version. A checkpoint must follow.
    pub fn store_empty_share(&mut self) {
        let meta = Meta {
            version: Version(0),
            location: Location::NONE,
            expires: None,
            revision: 1,
            access: 0,
            size: KeptSize::NONE,
        };
        self.restore(CATALOG_DB, SHARE_ROW, Payload::Int(Share::NONE.bits() as i64), &meta);
    }
}

/// The physical databases of each partition that a split copies to the new shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection(Vec<u64>);

impl Selection {
    /// What `child` takes from a keyspace whose share is `parent`. `catalog` is the partition of the catalog.
    ///
    /// A shard other than 0 copies all numbered databases, because HUSTDB stores some keys of database 0 in database 1.
    pub fn new(keyspace: &Keyspace, catalog: &Partition, parent: Share, child: Share) -> Selection {
        let with_hidden = |db: u8| 1_u64 << db | 1 << annotations_db(db) | 1 << bodies_db(db);
        let moved = if parent.is_main {
            with_hidden(catalog.physical(child.db()))
        } else {
            (0..DB_COUNT as u8).map(with_hidden).sum()
        };
        let of = |id| (if child.has_slot(keyspace.first_slot(id)) { moved } else { 0 }) | 1 << LIBRARY_DB;
        Selection(keyspace.ids().map(of).collect())
    }

    /// One bit for each physical database that is copied.
    pub fn copied(&self, id: PartitionId) -> u64 {
        self.0.get(id.index()).copied().unwrap_or(0)
    }

    /// The physical databases that the parent deletes. Every shard has the function libraries.
    pub(crate) fn moved(&self, id: PartitionId) -> impl Iterator<Item = u8> + use<> {
        let bits = self.copied(id) & !(1 << LIBRARY_DB);
        (0..u64::BITS as u8).filter(move |db| bits >> db & 1 == 1)
    }

    /// The body of a `MultiBatch` with the selected effects of these batches. `None` if there are none.
    ///
    /// # Errors
    /// The bytes are not effects.
    pub fn filter(&self, batches: &[Batch<'_>]) -> Result<Option<Vec<u8>>, Truncated> {
        let mut kept = Vec::new();
        for batch in batches {
            let (copied, mut reader, mut effects) =
                (self.copied(batch.partition), Reader::new(batch.effects), Vec::new());
            while !reader.is_empty() {
                let rest = reader.rest();
                let (db, effect) = Effect::decode(&mut reader)?;
                if is_selected(copied, db, &effect) {
                    effects.extend_from_slice(&rest[..rest.len() - reader.rest().len()]);
                }
            }
            if !effects.is_empty() {
                kept.push((batch, effects));
            }
        }
        let batches = kept.iter().map(|(batch, effects)| Batch { effects, ..**batch });
        Ok((!kept.is_empty()).then(|| batch::encode_several(batches)))
    }
}

/// Whether an effect on `db` concerns the physical databases in `copied`. SWAPDB always does, because parent and child
/// must agree on the database numbers.
#[inline]
pub(crate) fn is_selected(copied: u64, db: u8, effect: &Effect<'_>) -> bool {
    copied >> db & 1 == 1 || matches!(effect, Effect::SwapDbs { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_divides_a_share_without_gap_or_overlap() {
        let detached = Share::of_database(DbId(3), false);
        let main = Share::WHOLE.without(detached);
        assert!(!main.has_db(DbId(3)) && main.has_db(DbId(2)) && main.is_main && Share::WHOLE.contains(detached));
        let upper = detached.upper_half();
        let lower = detached.without(upper);
        assert!(lower.is_spread && upper.is_spread && detached.contains(upper) && !lower.contains(upper));
        assert!((0..SLOT_COUNT).all(|slot| lower.has_slot(slot) != upper.has_slot(slot)));
        for share in [Share::WHOLE, Share::NONE, main, detached, lower, upper] {
            assert_eq!(Share::from_bits(share.bits()), share);
        }
    }
}
