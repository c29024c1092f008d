//! Locks on hash slots, which transactions over several shards hold between their steps (ADR 0058).
//!
//! ```text
//! slot 7   lock (held) ◄ pass ◄ pass ◄ lock         each slot has a queue of tickets
//! ```
//! A command runs unless one of its slots is locked. If one is, it queues for a *pass*, which keeps later transactions out but
//! lets other commands in. So neither commands nor transactions starve.
//!
//! Deliberately not here: the transactions (`sharding::transactions`). Only a leader has locks, and only in memory.
//!
//! Invariants: a ticket joins all its queues at once, so tickets of one shard never wait for each other in a cycle. A lock that
//! is held is the first of each of its queues.

use base::slot::slot_of;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};

/// A spread database has at least two shards, so each slot of a shard has a counter of its own.
const COUNTER_COUNT: usize = base::slot::SLOT_COUNT as usize / 2;

/// What a ticket is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Excludes commands and transactions.
    Lock,
    /// Excludes only transactions.
    Pass,
}

/// The locks of one replica.
#[derive(Default)]
pub struct SlotLocks {
    is_used: AtomicBool,
    table: Mutex<Table>,
    /// The writes of each slot, counted from the first read over several shards on.
    write_counts: OnceLock<Box<[AtomicU32]>>,
}

#[derive(Default)]
struct Table {
    queues: BTreeMap<u16, VecDeque<(u64, Mode)>>,
    held_locks: BTreeSet<u64>,
    wakers: BTreeMap<u64, Waker>,
    last_number: u64,
}

/// A place in the queues of some slots, until it is dropped.
pub struct Ticket {
    locks: Arc<SlotLocks>,
    number: u64,
    slots: BTreeSet<u16>,
}

/// The tickets of a queue that wait for no other one in it.
fn leading(queue: &VecDeque<(u64, Mode)>) -> impl Iterator<Item = u64> {
    let pass_count = queue.iter().take_while(|(_, mode)| *mode == Mode::Pass).count();
    queue.iter().take(pass_count.max(1)).map(|(number, _)| *number)
}

impl SlotLocks {
    /// Whether any slot is locked. One relaxed load; the locks of the partitions order it.
    #[inline]
    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Whether one of these slots is locked.
    pub fn has_any(&self, slots: impl IntoIterator<Item = u16>) -> bool {
        let table = self.table.lock();
        let mut firsts = slots.into_iter().filter_map(|slot| table.queues.get(&slot)?.front());
        firsts.any(|(number, _)| table.held_locks.contains(number))
    }

    /// Whether the slot of a key is locked.
    #[inline]
    pub fn has_key(&self, key: &[u8]) -> bool {
        self.is_used() && self.has_any([slot_of(key)])
    }

    /// Waits until all earlier tickets that exclude this one are gone.
    pub async fn acquire(self: &Arc<Self>, slots: BTreeSet<u16>, mode: Mode) -> Ticket {
        let ticket = self.enqueue(&mut self.table.lock(), slots, |queue, number| queue.push_back((number, mode)));
        std::future::poll_fn(|ctx| {
            let mut table = self.table.lock();
            if !ticket.slots.iter().all(|slot| leading(&table.queues[slot]).any(|number| number == ticket.number)) {
                table.wakers.insert(ticket.number, ctx.waker().clone());
                return Poll::Pending;
            }
            if mode == Mode::Lock {
                self.hold(&mut table, &ticket);
            }
            Poll::Ready(())
        })
        .await;
        ticket
    }

    /// Locks slots ahead of all other tickets. A new leader does that for its intents, before any command runs.
    pub fn seize(self: &Arc<Self>, slots: BTreeSet<u16>) -> Ticket {
        let mut table = self.table.lock();
        let ticket = self.enqueue(&mut table, slots, |queue, number| queue.push_front((number, Mode::Lock)));
        self.hold(&mut table, &ticket);
        ticket
    }

    fn hold(&self, table: &mut Table, ticket: &Ticket) {
        table.held_locks.insert(ticket.number);
        self.is_used.store(true, Ordering::Relaxed);
    }

    fn enqueue(
        self: &Arc<Self>,
        table: &mut Table,
        slots: BTreeSet<u16>,
        push: impl Fn(&mut VecDeque<(u64, Mode)>, u64),
    ) -> Ticket {
        table.last_number += 1;
        for slot in &slots {
            push(table.queues.entry(*slot).or_default(), table.last_number);
        }
        Ticket { locks: Arc::clone(self), number: table.last_number, slots }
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
    /// Its slots.
    pub fn slots(&self) -> &BTreeSet<u16> {
        &self.slots
    }

    /// Turns a lock into a pass.
    pub fn downgrade(&self) {
        self.change(|queue, index| queue[index].1 = Mode::Pass);
    }

    fn change(&self, change: impl Fn(&mut VecDeque<(u64, Mode)>, usize)) {
        let Table { queues, held_locks, wakers, .. } = &mut *self.locks.table.lock();
        wakers.remove(&self.number);
        held_locks.remove(&self.number);
        self.locks.is_used.store(!held_locks.is_empty(), Ordering::Relaxed);
        for slot in &self.slots {
            let queue = queues.get_mut(slot).expect("a ticket is in the queues of its slots");
            let index = queue.iter().position(|(number, _)| *number == self.number);
            change(queue, index.expect("a ticket is in the queues of its slots"));
            leading(queue).filter_map(|number| wakers.remove(&number)).for_each(Waker::wake);
            if queue.is_empty() {
                queues.remove(slot);
            }
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.change(|queue, index| _ = queue.remove(index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::Pin;
    use std::task::Context;

    fn poll(waiting: &mut Pin<Box<impl Future<Output = Ticket>>>) -> Option<Ticket> {
        match waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(ticket) => Some(ticket),
            Poll::Pending => None,
        }
    }

    #[test]
    fn tickets_are_served_in_order_and_passes_together() {
        let locks = Arc::<SlotLocks>::default();
        let first = locks.seize([1, 2].into());
        let mut waiting =
            [Mode::Pass, Mode::Pass, Mode::Lock, Mode::Pass].map(|mode| Box::pin(locks.acquire([2, 3].into(), mode)));
        assert!(waiting.iter_mut().all(|one| poll(one).is_none()));
        assert!(locks.has_any([2]) && !locks.has_any([3]));
        first.downgrade();
        let granted = waiting.each_mut().map(poll);
        assert_eq!(granted.each_ref().map(Option::is_some), [true, true, false, false]);
        assert!(!locks.is_used());
        drop((first, granted));
        let second = poll(&mut waiting[2]).unwrap();
        assert!(locks.has_any([3]) && poll(&mut waiting[3]).is_none());
        drop((second, waiting));
        assert!(locks.table.lock().queues.is_empty() && !locks.is_used());
    }
}
