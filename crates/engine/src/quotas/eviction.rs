//! Evicts keys of the databases whose quota has the option EVICT. As with `maxmemory` in Redis, that happens before each write.
//!
//! Invariant: no partition is locked when it begins, and each eviction is a transaction of its own.

use crate::random::Random;
use crate::role::Role;
use crate::run::{Engine, Moment, Scratch};
use base::{DB_COUNT, DbId, PartitionId};
use keyspace::databases::TOPOLOGY_KEY;
use keyspace::{Begin, Kind, Needs, Tx};

/// The victim is the longest unused one of so many random keys of a partition.
const SAMPLE_COUNT: usize = 10;
/// About the time of one eviction.
const EVICTION_NS: usize = 2_000;

/// Evicts until each such database is within its quota. Notes those that have nothing left to evict in the command's state.
#[cold]
#[inline(never)]
pub(crate) fn make_room(engine: Engine<'_>, moment: &Moment, scratch: &mut Scratch) {
    let (quotas, keyspace) = (engine.host.users().quotas(), engine.keyspace);
    // On a full disk or a replica, the write is refused anyway.
    let may_write =
        moment.refuse_growth.is_none_or(keyspace::Shortage::is_of_memory) && engine.host.role() == Role::Primary;
    let dbs = if may_write { quotas.evicting_bits() } else { 0 };
    for db in (0..DB_COUNT as u8).filter(|db| dbs >> db & 1 == 1).map(DbId).filter(|db| keyspace.share().has_db(*db)) {
        let Some(quota) = quotas.of_database(db) else { continue };
        let (mut random, mut evicted_count, mut idle_count) = (Random::new(engine.host.random()), 0, 0);
        let mut ids = keyspace.ids().cycle().skip(random.below(keyspace.partition_count().into()));
        while quota.limit < keyspace.usage.total_bytes(db) && idle_count < keyspace.partition_count() {
            let id = ids.next().expect("a keyspace has partitions");
            let has_evicted = evict_one(engine, moment, (db, id), &mut random, scratch);
            evicted_count += usize::from(has_evicted);
            idle_count = if has_evicted { 0 } else { idle_count + 1 };
            if has_evicted && evicted_count.is_power_of_two() {
                budget::expect_work(evicted_count, EVICTION_NS);
            }
        }
        engine.host.count_evictions(evicted_count as u64);
        if quota.limit < keyspace.usage.total_bytes(db) && idle_count != 0 {
            scratch.resumed.get_or_insert_default().full_dbs |= 1 << db.0;
        }
    }
}

/// Evicts one key of a partition, unless it has only queues. Returns whether it did.
fn evict_one(
    Engine { keyspace, journal, .. }: Engine<'_>,
    moment: &Moment,
    (db, id): (DbId, PartitionId),
    random: &mut Random,
    scratch: &mut Scratch,
) -> bool {
    let begin = Begin { db, now: moment.now, clock: moment.clock, no_touch: true };
    let Ok(mut tx) = Tx::begin_command(keyspace, journal, &[id], || Needs::Leader, begin, &mut scratch.effects) else {
        return false;
    };
    let partition = tx.partition(id).expect("it was just locked");
    let physical = partition.physical(db);
    let mut victim: Option<(u64, Vec<u8>)> = None;
    // The keys of a file that cannot be read cannot be deleted either.
    _ = partition.each_sample(
        physical,
        SAMPLE_COUNT,
        || random.draw(),
        |entry| {
            let (idle_seconds, key) = (moment.clock.idle_seconds(entry.access()), entry.key());
            let may_go = entry.kind() != Kind::Queue && key != TOPOLOGY_KEY && !keyspace.slot_locks.has_key(key);
            if may_go && victim.as_ref().is_none_or(|(longest, _)| *longest <= idle_seconds) {
                victim = Some((idle_seconds, key.to_vec()));
            }
        },
    );
    if let Some((_, key)) = &victim {
        tx.delete_physical(physical, key);
    }
    let has_evicted = tx.has_changes();
    keyspace.count_partition(tx.partition(id).expect("it is still locked"), 1 << db.0);
    if moment.accounts_memory {
        scratch.grown_bytes += tx.account_memory();
    }
    scratch.ready.extend(tx.commit(&mut scratch.garbage).ready);
    has_evicted
}
