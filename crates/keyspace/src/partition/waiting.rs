//! Blocked commands: a queue of waiters for each key, served in the order of their arrival.
//!
//! ```text
//! nothing found ─► Tx::wait, under the same locks ─► queue of each key
//! a change of a key with a queue ─► Ready ─► Committed::ready ─► the committing thread serves the queue, unlocked
//! ```
//!
//! A command is queued under the same locks under which it found nothing, so it misses no change. While no command is
//! blocked, a change only checks one flag of its partition.
//!
//! Deliberately not here: what a waiter is, and serving it (`engine::waiting`). Queues use logical database
//! numbers, so after SWAPDB a waiter waits for the keys that its number now maps to.
//!
//! Invariants: within a queue, the first waiter is served first; one thread at a time serves a queue; there is no queue
//! without waiters.

use crate::index::entry::{EntryRef, Stored};
use crate::partition::watching::Watching;
use base::{DbId, PartitionId};
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use values::queue::{JobNumber, Queue};
use values::value::{Kind, Value};

/// A changed key on which commands are blocked.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ready {
    /// Its partition.
    pub partition: PartitionId,
    /// Its logical database number.
    pub db: DbId,
    /// Its name.
    pub key: Vec<u8>,
}

/// Which change of its key wakes a waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WakeWhen {
    /// The key has this type.
    pub kind: Kind,
    /// Also wake it when the key is deleted or gets another type.
    pub or_gone: bool,
    /// Wake it only when this job, which exists now, is no longer in the queue at the key.
    pub without_job: Option<JobNumber>,
}

impl WakeWhen {
    /// A key of this type.
    pub fn has(kind: Kind) -> WakeWhen {
        WakeWhen { kind, or_gone: false, without_job: None }
    }

    /// Whether a key in the state `offer` wakes the waiter.
    pub fn is_met_by(self, offer: &Offer<'_>) -> bool {
        match self.without_job {
            Some(number) => offer.queue.is_none_or(|queue| queue.job(number).is_none()),
            None => self.or_gone || offer.kind == Some(self.kind),
        }
    }
}

/// The state of a key, as far as waiters care. The default stands for an absent key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Offer<'k> {
    /// Its type. `None` also for a queue that has no job to deliver.
    kind: Option<Kind>,
    queue: Option<&'k Queue>,
}

impl<'k> Offer<'k> {
    /// The state of the key with this entry.
    pub fn of(entry: &EntryRef<'k>) -> Offer<'k> {
        if let Stored::Boxed(Value::Queue(queue)) = entry.stored() {
            let gives = !queue.is_empty() && !queue.settings().is_delivery_paused();
            return Offer { kind: gives.then_some(Kind::Queue), queue: Some(queue) };
        }
        Offer { kind: Some(entry.kind()), queue: None }
    }
}

/// A blocked command. Only `engine::waiting` knows what is inside.
pub type Waiter = Arc<dyn Any + Send + Sync>;

#[derive(Default)]
struct WaitersOfKey {
    /// By the order of their arrival.
    waiters: BTreeMap<u64, (WakeWhen, Waiter)>,
    /// Waiters for the end of a job, indexed by job. When the job ends, they move to `waiters`. So the cost of changing
    /// a queue does not depend on how many commands wait for its jobs.
    of_jobs: BTreeMap<(JobNumber, u64), (WakeWhen, Waiter)>,
    is_served: bool,
    /// The key changed while its queue was being served.
    is_ready_again: bool,
}

impl WaitersOfKey {
    fn is_empty(&self) -> bool {
        self.waiters.is_empty() && self.of_jobs.is_empty()
    }

    fn free_job(&mut self, job: JobNumber) {
        while let Some((&(number, order), _)) = self.of_jobs.range((job, 0)..=(job, u64::MAX)).next() {
            let waiter = self.of_jobs.remove(&(number, order)).expect("it was just found");
            self.waiters.insert(order, waiter);
        }
    }
}

/// The blocked commands of one partition, queued by database and key.
#[derive(Default)]
pub struct Waiting {
    queues: BTreeMap<DbId, BTreeMap<Vec<u8>, WaitersOfKey>>,
    /// Watched keys that do not exist. They are notified of the same changes.
    pub watching: Watching,
}

impl Waiting {
    /// Whether no command is blocked, and no absent key is watched.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.watching.is_empty()
    }

    /// Number of keys that commands are blocked for, and how many of them have a waiter that a deletion wakes.
    pub fn key_counts(&self) -> (usize, usize) {
        let queues = || self.queues.values().flat_map(BTreeMap::values);
        let has_or_gone = |queue: &&WaitersOfKey| queue.waiters.values().any(|(wanted, _)| wanted.or_gone);
        (queues().count(), queues().filter(has_or_gone).count())
    }

    /// Whether a command is blocked for this key.
    pub fn has(&self, db: DbId, key: &[u8]) -> bool {
        self.queue(db, key).is_some()
    }

    /// The keys of a database that commands are blocked for.
    pub fn keys(&self, db: DbId) -> impl Iterator<Item = &[u8]> {
        self.queues.get(&db).into_iter().flat_map(BTreeMap::keys).map(Vec::as_slice)
    }

    fn queue(&self, db: DbId, key: &[u8]) -> Option<&WaitersOfKey> {
        self.queues.get(&db)?.get(key)
    }

    fn queue_mut(&mut self, db: DbId, key: &[u8]) -> Option<&mut WaitersOfKey> {
        self.queues.get_mut(&db)?.get_mut(key)
    }

    /// Number of commands that are blocked for this key.
    pub fn count(&self, db: DbId, key: &[u8]) -> usize {
        self.queue(db, key).map_or(0, |queue| queue.waiters.len() + queue.of_jobs.len())
    }

    /// Queues a waiter after those with a lower `order`.
    pub fn add(&mut self, db: DbId, key: &[u8], order: u64, wanted: WakeWhen, waiter: Waiter) {
        let queue = self.queues.entry(db).or_default().entry(key.to_vec()).or_default();
        match wanted.without_job {
            Some(job) => _ = queue.of_jobs.insert((job, order), (wanted, waiter)),
            None => _ = queue.waiters.insert(order, (wanted, waiter)),
        }
    }

    /// Makes the waiters for these jobs eligible to wake, because the jobs have left the queue at `key`.
    pub fn free_jobs(&mut self, db: DbId, key: &[u8], jobs: impl Iterator<Item = JobNumber>) {
        if let Some(queue) = self.queue_mut(db, key).filter(|queue| !queue.of_jobs.is_empty()) {
            jobs.for_each(|job| queue.free_job(job));
        }
    }

    /// As [`Waiting::free_jobs`], for all jobs: the queue at `key` was deleted, replaced or moved.
    pub fn free_all_jobs(&mut self, db: DbId, key: &[u8]) {
        if let Some(queue) = self.queue_mut(db, key) {
            let of_jobs = std::mem::take(&mut queue.of_jobs);
            queue.waiters.extend(of_jobs.into_iter().map(|((_, order), waiter)| (order, waiter)));
        }
    }

    /// Removes a waiter from a queue, if it is there.
    pub fn remove(&mut self, db: DbId, key: &[u8], order: u64, wanted: &WakeWhen) {
        let Some(queues) = self.queues.get_mut(&db) else { return };
        if let Some(queue) = queues.get_mut(key) {
            queue.waiters.remove(&order);
            if let Some(job) = wanted.without_job {
                queue.of_jobs.remove(&(job, order));
            }
            if queue.is_empty() {
                queues.remove(key);
            }
        }
        if queues.is_empty() {
            self.queues.remove(&db);
        }
    }

    /// The first waiter after `order` that `offer` wakes.
    pub fn next(&self, db: DbId, key: &[u8], order: u64, offer: &Offer<'_>) -> Option<(u64, Waiter)> {
        let behind = self.queue(db, key)?.waiters.range(order + 1..);
        let mut met = behind.filter(|(_, (wanted, _))| wanted.is_met_by(offer));
        met.next().map(|(order, (_, waiter))| (*order, Arc::clone(waiter)))
    }

    /// Starts to serve a queue. Returns false if there is none, or if another thread serves it; that thread will then
    /// check it once more.
    pub fn begin_serving(&mut self, db: DbId, key: &[u8]) -> bool {
        let Some(queue) = self.queue_mut(db, key) else { return false };
        queue.is_ready_again = queue.is_served;
        !std::mem::replace(&mut queue.is_served, true)
    }

    /// Ends serving a queue. Returns false if the key changed meanwhile, and the queue must be served once more.
    pub fn end_serving(&mut self, db: DbId, key: &[u8]) -> bool {
        let Some(queue) = self.queue_mut(db, key) else { return true };
        queue.is_served = std::mem::take(&mut queue.is_ready_again);
        !queue.is_served
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DB: DbId = DbId(0);

    fn waiter(number: u64) -> Waiter {
        Arc::new(number)
    }

    fn list(or_gone: bool) -> WakeWhen {
        WakeWhen { or_gone, ..WakeWhen::has(Kind::List) }
    }

    #[test]
    fn who_came_first_is_next_and_an_empty_queue_is_none() {
        let mut waiting = Waiting::default();
        for order in [5, 3, 9] {
            waiting.add(DB, b"k", order, list(order == 9), waiter(order));
        }
        let next = |waiting: &Waiting, after, kind| {
            waiting.next(DB, b"k", after, &Offer { kind, queue: None }).map(|(order, _)| order)
        };
        assert_eq!(next(&waiting, 0, Some(Kind::List)), Some(3));
        assert_eq!(next(&waiting, 3, Some(Kind::List)), Some(5));
        assert_eq!(next(&waiting, 0, Some(Kind::Hash)), Some(9));
        assert_eq!(next(&waiting, 9, None), None);
        assert_eq!(waiting.key_counts(), (1, 1));
        for order in [3, 5, 9] {
            assert!(!waiting.is_empty());
            waiting.remove(DB, b"k", order, &list(false));
            waiting.remove(DbId(1), b"k", order, &list(false));
        }
        waiting.remove(DB, b"k", 9, &list(false));
        assert!(waiting.is_empty());
    }

    #[test]
    fn who_waits_for_a_job_is_looked_at_only_when_that_job_is_gone() {
        let until_gone = |job| WakeWhen { without_job: Some(JobNumber(job)), ..WakeWhen::has(Kind::Queue) };
        let mut waiting = Waiting::default();
        for (order, job) in [(1, 10), (2, 20), (3, 10), (4, 30)] {
            waiting.add(DB, b"q", order, until_gone(job), waiter(order));
        }
        assert_eq!(waiting.count(DB, b"q"), 4);
        let gone = Offer::default();
        let next = |waiting: &Waiting, after| waiting.next(DB, b"q", after, &gone).map(|(order, _)| order);
        assert_eq!(next(&waiting, 0), None);
        waiting.free_jobs(DB, b"q", [JobNumber(10), JobNumber(11)].into_iter());
        assert_eq!((next(&waiting, 0), next(&waiting, 1), next(&waiting, 3)), (Some(1), Some(3), None));
        waiting.free_all_jobs(DB, b"q");
        assert_eq!((next(&waiting, 1), next(&waiting, 3)), (Some(2), Some(4)));
        waiting.add(DB, b"q", 5, until_gone(50), waiter(5));
        for (order, job) in [(1, 10), (2, 20), (3, 10), (4, 30), (5, 50)] {
            assert!(!waiting.is_empty());
            waiting.remove(DB, b"q", order, &until_gone(job));
        }
        assert!(waiting.is_empty());
    }

    #[test]
    fn a_queue_that_gets_ready_while_it_is_served_is_served_once_more() {
        let mut waiting = Waiting::default();
        assert!(!waiting.begin_serving(DB, b"k"));
        waiting.add(DB, b"k", 1, list(false), waiter(1));
        assert!(waiting.begin_serving(DB, b"k"));
        assert!(!waiting.begin_serving(DB, b"k"), "one at a time");
        assert!(!waiting.end_serving(DB, b"k"), "once more");
        assert!(waiting.end_serving(DB, b"k"));
        assert!(waiting.begin_serving(DB, b"k"));
    }
}
