//! The totals and rates of the jobs in queues that are declared over AMQP.
//!
//! The key of an empty queue is deleted with its counters, so these are kept here for as long as a [`FlowWatch`] exists. They count
//! the commands of every protocol.
//!
//! Deliberately not here: metrics, which have a limited number of queues (`queues.rs`).

use base::DbId;
use engine::host::JobEvent;
use parking_lot::{Mutex, RwLock};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A rate is the mean of this many whole seconds, which is RabbitMQ's sampling interval.
const RATE_SECONDS: usize = 5;
const EVENT_COUNT: usize = JobEvent::Failed as usize + 1;
const NS_PER_SECOND: u64 = 1_000_000_000;

type Name = (DbId, Box<[u8]>);
type Registry = RwLock<HashMap<Name, Arc<Mutex<Flow>>>>;

/// What has happened to the jobs of one queue, by [`JobEvent`].
#[derive(Clone, Debug, Default)]
pub struct Flow {
    totals: [u64; EVENT_COUNT],
    /// The counts of the second `second`, followed by those of the seconds before it.
    recent: [[u32; EVENT_COUNT]; RATE_SECONDS + 1],
    second: u64,
}

impl Flow {
    /// How often the event has happened.
    pub fn total(&self, event: JobEvent) -> u64 {
        self.totals[event as usize]
    }

    /// How often the event has happened in a second, lately.
    pub fn rate(&self, event: JobEvent) -> f64 {
        self.recent[1..].iter().map(|counts| f64::from(counts[event as usize])).sum::<f64>() / RATE_SECONDS as f64
    }

    fn advance(&mut self, now_ns: u64) {
        let second = self.second.max(now_ns / NS_PER_SECOND);
        let passed = (second - self.second).min(self.recent.len() as u64) as usize;
        self.recent.rotate_right(passed);
        self.recent[..passed].fill([0; EVENT_COUNT]);
        self.second = second;
    }

    fn add(&mut self, event: JobEvent, count: u64, now_ns: u64) {
        self.advance(now_ns);
        self.totals[event as usize] += count;
        let recent = &mut self.recent[0][event as usize];
        *recent = recent.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
    }
}

/// The flows of all watched queues.
#[derive(Default)]
pub struct QueueFlows {
    registry: Arc<Registry>,
    /// Without AMQP, counting takes no lock.
    is_used: AtomicBool,
}

/// Keeps the flow of a queue counted until it is dropped.
pub struct FlowWatch {
    registry: Arc<Registry>,
    name: Name,
    flow: Arc<Mutex<Flow>>,
}

impl QueueFlows {
    /// Counts the jobs of a queue from zero. An earlier watch of that queue stops counting.
    pub fn watch(&self, db: DbId, key: &[u8]) -> FlowWatch {
        let watch = FlowWatch { registry: Arc::clone(&self.registry), name: (db, key.into()), flow: Arc::default() };
        self.is_used.store(true, Ordering::Relaxed);
        self.registry.write().insert(watch.name.clone(), Arc::clone(&watch.flow));
        watch
    }

    pub(super) fn count(&self, name: &Name, event: JobEvent, count: u64) {
        if self.is_used.load(Ordering::Relaxed)
            && let Some(flow) = self.registry.read().get(name)
        {
            flow.lock().add(event, count, env::monotonic_ns());
        }
    }
}

impl FlowWatch {
    /// Counts a job that was sent to the queue, but refused because the queue is full.
    pub fn count_refused(&self) {
        self.flow.lock().add(JobEvent::Added, 1, env::monotonic_ns());
    }

    /// The flow as of now.
    pub fn read(&self) -> Flow {
        let mut flow = self.flow.lock().clone();
        flow.advance(env::monotonic_ns());
        flow
    }
}

impl Drop for FlowWatch {
    fn drop(&mut self) {
        let mut registry = self.registry.write();
        if registry.get(&self.name).is_some_and(|flow| Arc::ptr_eq(flow, &self.flow)) {
            registry.remove(&self.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_covers_the_last_five_whole_seconds() {
        let mut flow = Flow::default();
        flow.add(JobEvent::Added, 10, 100 * NS_PER_SECOND);
        flow.add(JobEvent::Added, 5, 102 * NS_PER_SECOND);
        let rates = [102, 103, 105, 106, 108, 9999].map(|second| {
            flow.advance(second * NS_PER_SECOND);
            flow.rate(JobEvent::Added).to_string()
        });
        assert_eq!(rates, ["2", "3", "3", "1", "0", "0"]);
        assert_eq!((flow.total(JobEvent::Added), flow.total(JobEvent::Done)), (15, 0));
    }

    #[test]
    fn dropping_an_earlier_watch_keeps_the_later_one() {
        let flows = QueueFlows::default();
        let earlier = flows.watch(DbId(0), b"q");
        let later = flows.watch(DbId(0), b"q");
        drop(earlier);
        flows.count(&later.name, JobEvent::Done, 2);
        assert_eq!(later.read().total(JobEvent::Done), 2);
        drop(later);
        assert!(flows.registry.read().is_empty());
    }
}
