//! Locks on keys, which transactions over several shards hold between their steps (ADR 0058).
//!
//! ```text
//! slot 7   lock a (held) ◄ lock b (held) ◄ share a ◄ lock a, b         each slot has a queue of tickets
//! ```
//! A command runs unless one of its keys is locked. If one is, it queues for a *shared lock*, which keeps later transactions out but
//! lets other commands in. So neither commands nor transactions starve. A command that may use any key needs a shared lock on all keys.
//!
//! Deliberately not here: the transactions (`sharding::transactions`). Only a leader has locks, and only in memory.
//!
//! Invariants: a ticket joins all its queues at once, so tickets of one shard never wait for each other in a cycle. A lock that
//! is held never waits for further keys.

use crate::partition::waiting::Ready;
use crate::shard::key_set::{KeySet, SlotKeys};
use base::checksum::crc32c;
use base::slot::slot_of;
use foldhash::fast::RandomState;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};

/// A spread database has at least two shards, so each slot of a shard has a counter of its own.
const COUNTER_COUNT: usize = base::slot::SLOT_COUNT as usize / 2;
/// The queues for which an empty table keeps memory.
const IDLE_QUEUES_MAX: usize = 1024;

/// What a ticket is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Excludes commands and transactions.
    Lock,
    /// Excludes only transactions.
    Shared,
    /// The same for all keys, whichever it names.
    SharedAll,
}

/// The locks of one replica.
#[derive(Default)]
pub struct KeyLocks {
    is_used: AtomicBool,
    table: Mutex<Table>,
    /// The writes of each slot, counted from the first read over several shards on.
    write_counts: OnceLock<Box<[AtomicU32]>>,
}

/// Tickets have ascending numbers.
#[derive(Default)]
struct Table {
    queues: HashMap<u16, Queue, RandomState>,
    /// The locks, whether held or not.
    locks: BTreeSet<u64>,
    held_locks: BTreeSet<u64>,
    /// The shared locks that wait no longer.
    held_shared: BTreeSet<u64>,
    shared_all: BTreeSet<u64>,
    wakers: BTreeMap<u64, Waker>,
    /// See [`KeyLocks::defer`].
    deferred: BTreeSet<Ready>,
    last_number: u64,
}

type Queue = SmallVec<Place, 1>;

/// A ticket in the queue of one slot.
struct Place {
    number: u64,
    is_lock: bool,
    keys: SlotKeys,
}

/// A place in the queues of some slots, until it is dropped.
pub struct Ticket {
    locks: Arc<KeyLocks>,
    number: u64,
    keys: KeySet,
}

fn index_of(queue: &Queue, number: u64) -> usize {
    queue.iter().position(|place| place.number == number).expect("a ticket is in the queues of its slots")
}

/// Whether no earlier ticket of a queue excludes the one at `index`.
fn is_leading(queue: &Queue, index: usize) -> bool {
    let own = &queue[index];
    !queue[..index].iter().any(|earlier| (earlier.is_lock || own.is_lock) && earlier.keys.overlaps(&own.keys))
}

impl Table {
    /// Whether a lock that is held has keys of a slot for which `is_meant` holds.
    fn has_lock(&self, slot: u16, is_meant: impl Fn(&SlotKeys) -> bool) -> bool {
        let is_held = |place: &Place| place.is_lock && is_meant(&place.keys) && self.held_locks.contains(&place.number);
        self.queues.get(&slot).is_some_and(|queue| queue.iter().any(is_held))
    }

    fn has_any(&self, keys: &KeySet) -> bool {
        keys.iter().any(|(slot, keys)| self.has_lock(slot, |locked| locked.overlaps(keys)))
    }

    fn is_turn_of(&self, Ticket { number, keys, .. }: &Ticket, mode: Mode) -> bool {
        let leads = |slot| is_leading(&self.queues[&slot], index_of(&self.queues[&slot], *number));
        match mode {
            Mode::Lock => self.shared_all.range(..number).next().is_none() && keys.slots().all(leads),
            Mode::Shared => keys.slots().all(leads),
            Mode::SharedAll => self.locks.range(..number).next().is_none(),
        }
    }

    /// Puts a lock in front of the queues of `keys`.
    fn put_first(&mut self, number: u64, keys: &KeySet) {
        for (slot, keys) in keys.iter() {
            let queue = self.queues.entry(slot).or_default();
            queue.retain(|place| place.number != number);
            queue.insert(0, Place { number, is_lock: true, keys: keys.clone() });
        }
    }
}

impl KeyLocks {
    /// Whether any key is locked. One relaxed load; the locks of the partitions order it.
    #[inline]
    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Whether a key of this slot is locked.
    pub fn has_slot(&self, slot: u16) -> bool {
        self.table.lock().has_lock(slot, |_| true)
    }

    /// Whether one of these keys is locked.
    pub fn has_any(&self, keys: &KeySet) -> bool {
        self.table.lock().has_any(keys)
    }

    /// Whether a key is locked.
    #[inline]
    pub fn has_key(&self, key: &[u8]) -> bool {
        self.is_used() && self.table.lock().has_lock(slot_of(key), |locked| locked.has(crc32c(key)))
    }

    /// Waits until all earlier tickets that exclude this one are gone.
    pub async fn acquire(self: &Arc<Self>, keys: KeySet, mode: Mode) -> Ticket {
        let ticket = self.enqueue(keys, mode);
        std::future::poll_fn(|ctx| {
            let mut table = self.table.lock();
            if !table.is_turn_of(&ticket, mode) {
                table.wakers.insert(ticket.number, ctx.waker().clone());
                return Poll::Pending;
            }
            if mode == Mode::Lock {
                self.hold(&mut table, ticket.number);
            } else {
                table.held_shared.insert(ticket.number);
            }
            Poll::Ready(())
        })
        .await;
        ticket
    }

    fn enqueue(self: &Arc<Self>, keys: KeySet, mode: Mode) -> Ticket {
        let mut table = self.table.lock();
        table.last_number += 1;
        let (number, is_lock) = (table.last_number, mode == Mode::Lock);
        for (slot, keys) in keys.iter() {
            table.queues.entry(slot).or_default().push(Place { number, is_lock, keys: keys.clone() });
        }
        match mode {
            Mode::Lock => _ = table.locks.insert(number),
            Mode::SharedAll => _ = table.shared_all.insert(number),
            Mode::Shared => {}
        }
        Ticket { locks: Arc::clone(self), number, keys }
    }

    /// Locks keys ahead of all other tickets. A new leader does that for its intents, before any command runs.
    pub fn seize(self: &Arc<Self>, keys: KeySet) -> Ticket {
        let mut table = self.table.lock();
        table.last_number += 1;
        let number = table.last_number;
        table.put_first(number, &keys);
        table.locks.insert(number);
        self.hold(&mut table, number);
        Ticket { locks: Arc::clone(self), number, keys }
    }

    fn hold(&self, table: &mut Table, number: u64) {
        table.held_locks.insert(number);
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// Remembers a changed key whose blocked command cannot run, because some of its `keys` are locked. Returns false if they no
    /// longer are.
    pub fn defer(&self, ready: &Ready, keys: &KeySet) -> bool {
        let mut table = self.table.lock();
        let is_locked = table.has_any(keys);
        if is_locked {
            table.deferred.insert(ready.clone());
        }
        is_locked
    }

    /// Counts a write to a slot, whose partition must be locked.
    #[inline]
    pub fn note_write(&self, slot: u16) {
        if let Some(counts) = self.write_counts.get() {
            counts[usize::from(slot) % COUNTER_COUNT].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// A number that changes with every later write to a slot, whose partition must be locked.
    pub fn write_count(&self, slot: u16) -> u32 {
        let counts = self.write_counts.get_or_init(|| (0..COUNTER_COUNT).map(|_| AtomicU32::new(0)).collect());
        counts[usize::from(slot) % COUNTER_COUNT].load(Ordering::Relaxed)
    }
}

impl Ticket {
    /// Its keys.
    pub fn keys(&self) -> &KeySet {
        &self.keys
    }

    /// Adds whole slots to a lock, ahead of the tickets that wait. Returns false, and adds none, if another one holds any.
    pub fn try_extend(&mut self, slots: &KeySet) -> bool {
        let mut table = self.locks.table.lock();
        let is_held = |Place { number, .. }: &Place| {
            *number != self.number && (table.held_locks.contains(number) || table.held_shared.contains(number))
        };
        if slots.slots().filter_map(|slot| table.queues.get(&slot)).flatten().any(is_held) {
            return false;
        }
        let slots: KeySet = slots.slots().collect();
        table.put_first(self.number, &slots);
        self.keys.add_all(&slots);
        true
    }

    /// Turns a lock into a shared one. Returns the [deferred](KeyLocks::defer) keys, whose commands must be tried again.
    pub fn downgrade(&self) -> BTreeSet<Ready> {
        let mut table = self.locks.table.lock();
        self.change(&mut table, |queue, index| queue[index].is_lock = false);
        table.held_shared.insert(self.number);
        std::mem::take(&mut table.deferred)
    }

    fn change(&self, table: &mut Table, change: impl Fn(&mut Queue, usize)) {
        let Table { queues, locks, held_locks, held_shared, shared_all, wakers, .. } = table;
        wakers.remove(&self.number);
        held_locks.remove(&self.number);
        held_shared.remove(&self.number);
        self.locks.is_used.store(!held_locks.is_empty(), Ordering::Relaxed);
        let mut woken: Vec<u64> = Vec::new();
        if locks.remove(&self.number) {
            woken.extend(shared_all.range(..locks.first().copied().unwrap_or(u64::MAX)));
        } else if shared_all.remove(&self.number) {
            woken.extend(locks.range(..shared_all.first().copied().unwrap_or(u64::MAX)));
        }
        for slot in self.keys.slots() {
            let queue = queues.get_mut(&slot).expect("a ticket is in the queues of its slots");
            let index = index_of(queue, self.number);
            change(queue, index);
            let is_due = |index: &usize| wakers.contains_key(&queue[*index].number) && is_leading(queue, *index);
            woken.extend((index..queue.len()).filter(is_due).map(|index| queue[index].number));
            if queue.is_empty() {
                queues.remove(&slot);
            }
        }
        if queues.is_empty() {
            queues.shrink_to(IDLE_QUEUES_MAX);
        }
        woken.iter().filter_map(|number| wakers.remove(number)).for_each(Waker::wake);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.change(&mut self.locks.table.lock(), |queue, index| _ = queue.remove(index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::{DbId, PartitionId};
    use std::pin::Pin;
    use std::task::{Context, Wake};

    /// A task that asks for a ticket. It is polled only after it was woken.
    struct Task {
        acquired: Pin<Box<dyn Future<Output = Ticket>>>,
        is_woken: Arc<Flag>,
    }

    struct Flag(AtomicBool);

    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    impl Task {
        fn new(locks: &Arc<KeyLocks>, keys: KeySet, mode: Mode) -> Task {
            let locks = Arc::clone(locks);
            let acquired = Box::pin(async move { locks.acquire(keys, mode).await });
            Task { acquired, is_woken: Arc::new(Flag(AtomicBool::new(true))) }
        }

        fn poll(&mut self) -> Option<Ticket> {
            let waker = self.is_woken.0.swap(false, Ordering::Relaxed).then(|| Arc::clone(&self.is_woken).into())?;
            match self.acquired.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(ticket) => Some(ticket),
                Poll::Pending => None,
            }
        }
    }

    fn slots<const N: usize>(slots: [u16; N]) -> KeySet {
        slots.into_iter().collect()
    }

    fn keys(names: &str) -> KeySet {
        let mut set = KeySet::default();
        names.split(' ').for_each(|name| set.add_key(name.as_bytes()));
        set
    }

    #[test]
    fn tickets_are_served_in_order_and_shared_ones_together() {
        let locks = Arc::<KeyLocks>::default();
        let first = locks.seize(slots([1, 2]));
        let mut waiting =
            [Mode::Shared, Mode::Shared, Mode::Lock, Mode::Shared].map(|mode| Task::new(&locks, slots([2, 3]), mode));
        assert!(waiting.iter_mut().all(|one| one.poll().is_none()));
        assert!(locks.has_slot(2) && !locks.has_slot(3));
        first.downgrade();
        let granted = waiting.each_mut().map(Task::poll);
        assert_eq!(granted.each_ref().map(Option::is_some), [true, true, false, false]);
        assert!(!locks.is_used());
        drop((first, granted));
        let second = waiting[2].poll().unwrap();
        assert!(locks.has_slot(3) && waiting[3].poll().is_none());
        drop((second, waiting));
        assert!(locks.table.lock().queues.is_empty() && !locks.is_used());
    }

    #[test]
    fn other_keys_of_a_slot_do_not_wait_but_the_whole_slot_does() {
        let locks = Arc::<KeyLocks>::default();
        let first = locks.seize(keys("{t}a {t}b"));
        let second = Task::new(&locks, keys("{t}c"), Mode::Lock).poll().unwrap();
        assert!(locks.has_key(b"{t}b") && locks.has_key(b"{t}c") && !locks.has_key(b"{t}d"));
        let mut whole = Task::new(&locks, slots([slot_of(b"t")]), Mode::Lock);
        assert!(whole.poll().is_none());
        drop(first);
        assert!(whole.poll().is_none() && !locks.has_any(&keys("{t}a {t}d")));
        drop(second);
        let _whole = whole.poll().unwrap();
        assert!(locks.has_key(b"{t}d"));
    }

    #[test]
    fn a_shared_lock_on_all_keys_waits_for_all_earlier_locks_and_delays_all_later_ones() {
        let locks = Arc::<KeyLocks>::default();
        let first = locks.seize(keys("a"));
        let (mut wide, mut later) =
            (Task::new(&locks, KeySet::default(), Mode::SharedAll), Task::new(&locks, keys("b"), Mode::Lock));
        assert!(wide.poll().is_none() && later.poll().is_none());
        drop(first);
        let wide = wide.poll().unwrap();
        assert!(later.poll().is_none());
        drop(wide);
        assert!(later.poll().is_some());
    }

    #[test]
    fn a_lock_grows_past_the_tickets_that_wait_but_not_past_those_that_are_held() {
        let locks = Arc::<KeyLocks>::default();
        let (mut own, other) = (locks.seize(slots([1])), locks.seize(slots([2])));
        let _shared = Task::new(&locks, slots([3]), Mode::Shared).poll().unwrap();
        let mut waiting = Task::new(&locks, slots([2, 4]), Mode::Lock);
        assert!(waiting.poll().is_none());
        assert!(!own.try_extend(&slots([2, 5])) && !own.try_extend(&slots([3])) && !locks.has_slot(5));
        assert!(own.try_extend(&slots([4])) && locks.has_slot(4));
        drop(other);
        assert!(waiting.poll().is_none());
        drop(own);
        assert!(waiting.poll().is_some());
    }

    #[test]
    fn the_end_of_a_lock_returns_the_deferred_keys() {
        let locks = Arc::<KeyLocks>::default();
        let (lock, ready) =
            (locks.seize(keys("target")), Ready { partition: PartitionId(0), db: DbId(0), key: "a".into() });
        assert!(locks.defer(&ready, &keys("a target")) && !locks.defer(&ready, &keys("a")));
        assert_eq!(lock.downgrade(), [ready].into());
    }
}
