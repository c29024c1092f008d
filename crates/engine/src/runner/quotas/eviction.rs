//! Evicts keys of the databases whose quota has the option EVICT. As with `maxmemory` in Redis, that happens before each write.
//!
//! Invariant: no partition is locked when it begins, and the evictions are transactions of their own.
//!
//! Deliberately not here: which keys go, and how many in each shard ([`keyspace::eviction`]).

use crate::catalog::quotas::Quotas;
use crate::context::engine::{Engine, Scratch};
use crate::run::Moment;
use crate::views::role::Role;
use base::{DB_COUNT, DbId};

/// About the time of one eviction.
const EVICTION_NS: usize = 2_000;

impl Quotas {
    /// The databases whose quota has the option EVICT, each with the size above which it evicts.
    pub fn evicting_limits(&self) -> impl Iterator<Item = (DbId, u64)> {
        let bits = self.evicting_bits();
        let dbs = (0..DB_COUNT as u8).filter(move |db| bits >> db & 1 == 1).map(DbId);
        dbs.filter_map(|db| Some((db, self.evicting_limit(db)?)))
    }

    /// The size above which a database evicts, if its quota has the option EVICT.
    pub fn evicting_limit(&self, db: DbId) -> Option<u64> {
        self.of_database(db).filter(|quota| quota.evicts).map(|quota| quota.limit)
    }
}

/// Evicts until each such database is within its quota. Records those that have nothing left to evict in the command's state.
#[cold]
#[inline(never)]
pub(crate) fn make_room(engine: Engine<'_>, moment: &Moment, scratch: &mut Scratch) {
    let Engine { keyspace, journal, host, .. } = engine;
    // On a full disk or a replica, the write is refused anyway.
    if !moment.refuse_growth.is_none_or(keyspace::Shortage::is_of_memory)
        || host.role() != Role::Primary
        || host.site_role().refusal().is_some()
    {
        return;
    }
    let quotas = host.users().quotas();
    for (db, _) in quotas.evicting_limits().filter(|(db, _)| keyspace.share().has_db(*db)) {
        // The commands of a pipeline can share a moment, and must not repeat each other's samples.
        let moment = Moment { clock: keyspace::AccessClock { random: host.random(), ..moment.clock }, ..*moment };
        let mut announced_count = 0;
        let evicted = keyspace.evict_for_quota(
            journal,
            db,
            || quotas.evicting_limit(db),
            &moment,
            &mut scratch.effects,
            |mut tx, key_count| {
                if moment.accounts_memory {
                    scratch.grown_bytes += tx.account_memory();
                }
                scratch.ready.extend(tx.commit(&mut scratch.garbage).ready);
                if 2 * announced_count < key_count {
                    announced_count = key_count;
                    budget::expect_work(key_count as usize, EVICTION_NS);
                }
            },
        );
        if 0 < evicted.key_count {
            host.count_evictions(evicted.key_count);
        }
        if evicted.is_full {
            scratch.resumed.get_or_insert_default().full_dbs |= 1 << db.0;
        }
    }
}
