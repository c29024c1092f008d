//! Evicts the keys of a database that exceeds its quota.
//!
//! In a spread database, the largest shards evict. Each shard assumes that the larger ones shrink to its own size, as far as they
//! can. With 5, 4 and 1 MB under a quota of 6 MB, the first two stop at 2.5 MB. That result is the same before and after the others
//! have evicted, so a late report costs no key. A proportional share of the excess would be evicted again until the report arrives.
//!
//! Deliberately not here: the limits (`engine::quotas`), and the exchange of the sizes (`ops::quotas`).

use super::{Order, Rule, Scope, Search, SearchEnd, ShardBytes};
use crate::{Begin, Keyspace, Moment, Needs, Tx};
use base::DbId;
use journal::Journal;
use std::sync::atomic::Ordering::Relaxed;

/// The keys that are sampled for one victim.
const SAMPLE_COUNT: usize = 10;

/// The result of [`Keyspace::evict_for_quota`].
#[derive(Clone, Copy, Debug)]
pub struct QuotaEviction {
    /// The keys that were evicted.
    pub key_count: u64,
    /// Whether this shard still has more than its part of the quota.
    pub is_full: bool,
}

/// The bytes that a shard with `own_bytes` must evict at least; 0 if it has no more than its part of `limit`.
fn excess_among(own_bytes: u64, others: &[ShardBytes], limit: u64) -> u64 {
    let kept = others.iter().map(|other| other.used.min(own_bytes.max(other.unevictable)));
    kept.fold(own_bytes, u64::saturating_add).saturating_sub(limit).div_ceil(others.len() as u64 + 1)
}

impl Keyspace {
    /// Records the sizes of a database in the other shards.
    pub fn set_other_shards(&self, db: DbId, others: Vec<ShardBytes>) {
        self.usage.set_other_bytes(db, others.iter().map(|other| other.used).fold(0, u64::saturating_add));
        *self.victims.quotas[db.index()].others.write() = others;
    }

    /// The bytes of a database in this shard that its quota could not evict.
    pub fn unevictable_bytes(&self, db: DbId) -> u64 {
        let own_bytes = self.usage.own_bytes(db);
        self.victims.quotas[db.index()].unevictable_bytes.fetch_min(own_bytes, Relaxed).min(own_bytes)
    }

    /// The same in all shards.
    pub fn total_unevictable_bytes(&self, db: DbId) -> u64 {
        let others = self.victims.quotas[db.index()].others.read();
        others.iter().map(|other| other.unevictable).fold(self.unevictable_bytes(db), u64::saturating_add)
    }

    fn quota_excess(&self, db: DbId, limit: u64) -> u64 {
        let own_bytes = self.usage.own_bytes(db);
        match self.usage.total_bytes(db) {
            total_bytes if total_bytes <= limit => 0,
            total_bytes if total_bytes == own_bytes => own_bytes - limit,
            _ => excess_among(own_bytes, &self.victims.quotas[db.index()].others.read(), limit),
        }
    }

    /// Evicts keys of a database until this shard is within its part of the quota. No partition may be locked.
    ///
    /// `limit` returns the present quota, or `None` to end the eviction. It is also called for each victim, under its lock. `commit` gets
    /// each transaction with the number of keys so far.
    ///
    /// # Cost
    /// If nothing can be evicted, a search for each second and for each change of the database's size.
    pub fn evict_for_quota(
        &self,
        journal: &Journal,
        db: DbId,
        limit: impl Fn() -> Option<u64>,
        moment: &Moment,
        spare: &mut Vec<u8>,
        mut commit: impl FnMut(Tx<'_>, u64),
    ) -> QuotaEviction {
        let state = &self.victims.quotas[db.index()];
        let wanted_bytes = || limit().map_or(0, |limit| self.quota_excess(db, limit));
        let exceeds = || 0 < wanted_bytes();
        let is_full = exceeds();
        let searched_bytes = self.usage.own_bytes(db);
        if !is_full
            || state.exhausted_seconds.load(Relaxed) == moment.clock.seconds
                && state.exhausted_bytes.load(Relaxed) == searched_bytes
        {
            return QuotaEviction { key_count: 0, is_full };
        }
        let search = Search {
            keyspace: self,
            rule: Rule { scope: Scope::Database(db), order: Order::LeastUsed },
            sample_count: SAMPLE_COUNT,
            clock: moment.clock,
            skips_locked: false,
            accepts: &|_, _, _| true,
        };
        let mut key_count = 0;
        let end = search.run(wanted_bytes, |id, victims| {
            let begin = Begin { db, now: moment.now, clock: moment.clock, no_touch: true };
            let Ok(mut tx) = Tx::begin_command(self, journal, &[id], || Needs::Leader, begin, spare) else {
                return false;
            };
            let before = key_count;
            for victim in victims.iter().take_while(|_| exceeds()) {
                key_count += u64::from(search.evict(&mut tx, victim));
                self.count_partition(tx.partition(id).expect("it was just locked"), 1 << db.0);
            }
            commit(tx, key_count);
            before < key_count
        });
        if end == SearchEnd::Done {
            return QuotaEviction { key_count, is_full: false };
        }
        // Expiry does not count what it frees, and no write may be refused for that.
        self.count_usage(1 << db.0);
        if end == SearchEnd::Exhausted {
            let own_bytes = self.usage.own_bytes(db);
            state.unevictable_bytes.store(own_bytes, Relaxed);
            // A write during the search may have added a candidate.
            state.exhausted_bytes.store(if own_bytes == searched_bytes { own_bytes } else { u64::MAX }, Relaxed);
            state.exhausted_seconds.store(moment.clock.seconds, Relaxed);
        }
        QuotaEviction { key_count, is_full: exceeds() }
    }
}
