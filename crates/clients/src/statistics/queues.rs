//! Job counters for each queue, and the list of queues, for metrics.
//!
//! ```text
//! ADDJOB, GETJOB, ACKJOB, NACK ─► counts by queue        each scrape ─► the scan of all keys continues
//! ```
//!
//! A queue that becomes empty is deleted, and its own counters with it. So these are kept here, for as long as the process
//! runs. After a restart, the scan finds the queues that no command has used yet.
//!
//! Deliberately not here: the names of metrics (`ops::metrics`).
//!
//! Invariant: no partition is locked while `counts` is, because commands count while they hold partitions.
//!
//! Limits: [`QUEUES_MAX`] queues have metrics of their own. When there are more, queues that are gone make room; else the
//! counts of further ones are added up under [`OTHERS`].

use super::flows::QueueFlows;
use base::{DB_COUNT, DbId, PartitionId, TimeMs};
use engine::host::JobEvent;
use keyspace::index::entry::Stored;
use keyspace::{Keyspace, Value};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// Queues with metrics of their own.
pub const QUEUES_MAX: usize = 100;
/// The name under which further queues are counted.
pub const OTHERS: &str = "(others)";
/// Keys that the walk looks at each time.
const KEYS_MAX: usize = 100_000;
const EVENT_COUNT: usize = 4;

/// Counts by [`JobEvent`].
type Counts = [AtomicU64; EVENT_COUNT];
type Name = (DbId, Box<[u8]>);

/// The job counters of each queue, for metrics.
#[derive(Default)]
pub struct QueueCounts {
    /// The totals and rates of the queues that are declared over AMQP.
    pub flows: QueueFlows,
    counts: RwLock<BTreeMap<Name, Counts>>,
    others: Counts,
    /// One for each replica.
    walks: Mutex<Vec<ScanCursor>>,
}

/// Where the walk goes on.
#[derive(Clone, Copy, Default)]
struct ScanCursor {
    partition: u16,
    db: u8,
    cursor: u64,
}

/// What a queue holds now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueView {
    /// Jobs in line.
    pub waiting: u64,
    /// Jobs that workers have.
    pub leased: u64,
    /// Dead jobs.
    pub dead: u64,
    /// Seconds since the oldest job was added.
    pub oldest_seconds: u64,
}

/// How a queue is called in metrics. Those of other databases than 0 have its number in front.
fn label((db, name): &Name) -> String {
    let name = String::from_utf8_lossy(name);
    if db.0 == 0 { name.into_owned() } else { format!("{}:{name}", db.0) }
}

impl QueueCounts {
    /// Counts what happened to jobs.
    ///
    /// # Cost
    /// A shared lock and a look-up.
    pub fn count(&self, db: DbId, queue: &[u8], event: JobEvent, count: u64) {
        let name: Name = (db, queue.into());
        self.flows.count(&name, event, count);
        let counts = self.counts.read();
        if let Some(counts) = counts.get(&name) {
            counts[event as usize].fetch_add(count, Ordering::Relaxed);
            return;
        }
        let has_room = counts.len() < QUEUES_MAX;
        drop(counts);
        if has_room {
            self.counts.write().entry(name).or_default()[event as usize].fetch_add(count, Ordering::Relaxed);
        } else {
            self.others[event as usize].fetch_add(count, Ordering::Relaxed);
        }
    }

    /// How often something happened, by queue.
    pub fn counted(&self, event: JobEvent) -> Vec<(String, u64)> {
        let read = |counts: &Counts| counts[event as usize].load(Ordering::Relaxed);
        let mut counted: Vec<(String, u64)> =
            self.counts.read().iter().map(|(name, counts)| (label(name), read(counts))).collect();
        let others = read(&self.others);
        if others != 0 {
            counted.push((OTHERS.to_owned(), others));
        }
        counted
    }

    /// Looks for queues in the replicas of this node, and forgets those that are gone if there are too many.
    pub fn refresh(&self, keyspaces: &[&Keyspace]) {
        let found: Vec<Name> = {
            let mut walks = self.walks.lock();
            walks.resize(keyspaces.len(), ScanCursor::default());
            let keys_max = KEYS_MAX / keyspaces.len();
            keyspaces
                .iter()
                .zip(&mut *walks)
                .flat_map(|(one, cursor)| Self::continue_scan(one, cursor, keys_max))
                .collect()
        };
        let mut gone = self.names();
        if gone.len() < QUEUES_MAX {
            gone.clear();
        }
        gone.retain(|(db, name)| view(keyspaces, *db, name, TimeMs(0)).is_none());
        let mut counts = self.counts.write();
        for name in &gone {
            counts.remove(name);
        }
        for name in found {
            if counts.len() < QUEUES_MAX {
                counts.entry(name).or_default();
            }
        }
    }

    fn names(&self) -> Vec<Name> {
        self.counts.read().keys().cloned().collect()
    }

    fn continue_scan(keyspace: &Keyspace, cursor: &mut ScanCursor, keys_max: usize) -> Vec<Name> {
        let (mut found, mut seen) = (Vec::new(), 0);
        let partitions: Vec<PartitionId> = keyspace.ids().collect();
        let mut steps_left = partitions.len() * DB_COUNT;
        while 0 < steps_left && seen < keys_max {
            let db = DbId(cursor.db);
            let partition = keyspace.lock(partitions[usize::from(cursor.partition) % partitions.len()]);
            let index = partition.index(partition.physical(db));
            // One chain at a time would take the lock too often, and a whole table would keep it too long.
            for _ in 0..1000 {
                cursor.cursor = index.scan(cursor.cursor, |entry| {
                    seen += 1;
                    if matches!(entry.stored(), Stored::Boxed(Value::Queue(_))) && found.len() < QUEUES_MAX {
                        found.push((db, entry.key().into()));
                    }
                });
                if cursor.cursor == 0 {
                    break;
                }
            }
            drop(partition);
            if cursor.cursor == 0 {
                steps_left -= 1;
                cursor.db = (cursor.db + 1) % DB_COUNT as u8;
                if cursor.db == 0 {
                    cursor.partition = (cursor.partition + 1) % partitions.len() as u16;
                }
            }
        }
        found
    }

    /// What each queue holds at `now`.
    pub fn views(&self, keyspaces: &[&Keyspace], now: TimeMs) -> Vec<(String, QueueView)> {
        // A queue without jobs may not exist, but its line is as short as that of one that does.
        let view = |name: &Name| (label(name), view(keyspaces, name.0, &name.1, now).unwrap_or_default());
        self.names().iter().map(view).collect()
    }
}

fn view(keyspaces: &[&Keyspace], db: DbId, name: &[u8], now: TimeMs) -> Option<QueueView> {
    let keyspace =
        keyspaces.iter().find(|one| one.share().has_db(db) && one.share().has_slot(base::slot::slot_of(name)))?;
    let partition = keyspace.lock(keyspace.partition_of(name));
    let physical = partition.physical(db);
    let entry = partition.index(physical).entry(partition.find_resident(physical, name)?);
    let Stored::Boxed(Value::Queue(queue)) = entry.stored() else { return None };
    let oldest_ms = queue.oldest().map_or(0, |at| (now.0 - at.0).max(0) as u64);
    Some(QueueView {
        waiting: queue.len() as u64,
        leased: queue.leased_count() as u64,
        dead: queue.dead_count() as u64,
        oldest_seconds: oldest_ms / 1000,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_count_jobs_while_metrics_wait_for_their_partition() {
        let (keyspace, counts) = (Keyspace::new(1), QueueCounts::default());
        counts.count(DbId(0), b"first", JobEvent::Added, 1);
        std::thread::scope(|scope| {
            let partition = keyspace.lock(keyspace.partition_of(b"first"));
            scope.spawn(|| counts.views(&[&keyspace], TimeMs(0)));
            for number in 1..QUEUES_MAX {
                counts.count(DbId(0), number.to_string().as_bytes(), JobEvent::Added, 1);
                std::thread::yield_now();
            }
            drop(partition);
        });
        assert_eq!(counts.counted(JobEvent::Added).len(), QUEUES_MAX);
        counts.refresh(&[&keyspace]);
        assert!(counts.counted(JobEvent::Added).is_empty(), "queues that are gone make room");
    }

    #[test]
    fn further_queues_are_counted_together() {
        let counts = QueueCounts::default();
        for number in 0..QUEUES_MAX + 3 {
            counts.count(DbId(0), format!("q{number}").as_bytes(), JobEvent::Added, 2);
        }
        counts.count(DbId(0), b"q0", JobEvent::Done, 1);
        let added = counts.counted(JobEvent::Added);
        assert_eq!((added.len(), added.last()), (QUEUES_MAX + 1, Some(&(OTHERS.to_owned(), 6))));
        assert_eq!(counts.counted(JobEvent::Done)[0], ("q0".to_owned(), 1));
        assert_eq!(label(&(DbId(3), (*b"q").into())), "3:q");
    }
}
