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

/// The total and the rate of one kind of event.
#[derive(Clone, Copy, Debug, Default)]
pub struct Meter {
    total: u64,
    /// The count of the second `second`, followed by those of the seconds before it.
    recent: [u32; RATE_SECONDS + 1],
    second: u64,
}

impl Meter {
    /// How often the event has happened.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// How often the event has happened in a second, shortly before the monotonic time `now_ns`.
    pub fn rate(mut self, now_ns: u64) -> f64 {
        self.advance(now_ns);
        self.recent[1..].iter().copied().map(f64::from).sum::<f64>() / RATE_SECONDS as f64
    }

    /// Counts events at the monotonic time `now_ns`.
    pub fn add(&mut self, count: u64, now_ns: u64) {
        self.advance(now_ns);
        self.total += count;
        self.recent[0] = self.recent[0].saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
    }

    fn advance(&mut self, now_ns: u64) {
        let second = now_ns / NS_PER_SECOND;
        if self.second < second {
            let passed = (second - self.second).min(self.recent.len() as u64) as usize;
            self.recent.rotate_right(passed);
            self.recent[..passed].fill(0);
            self.second = second;
        }
    }
}

/// How an AMQP client has received a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryKind {
    /// As a consumer that acknowledges it.
    Deliver,
    /// As a consumer that does not.
    DeliverNoAck,
    /// With basic.get, and it acknowledges it.
    Get,
    /// With basic.get, and it does not.
    GetNoAck,
}

/// What has happened to the jobs of one queue.
#[derive(Clone, Debug, Default)]
pub struct Flow {
    /// The jobs of all protocols, by [`JobEvent`].
    pub jobs: [Meter; EVENT_COUNT],
    /// The deliveries to AMQP clients, by [`DeliveryKind`].
    pub deliveries: [Meter; DeliveryKind::GetNoAck as usize + 1],
    /// Those of them that were not the first of their message.
    pub redeliveries: Meter,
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
            flow.lock().jobs[event as usize].add(count, env::monotonic_ns());
        }
    }
}

impl FlowWatch {
    /// Counts a job that was sent to the queue, but refused because the queue is full.
    pub fn count_refused(&self) {
        self.flow.lock().jobs[JobEvent::Added as usize].add(1, env::monotonic_ns());
    }

    /// Counts `count` deliveries to an AMQP client, of which `redelivered_count` are redeliveries.
    pub fn count_deliveries(&self, kind: DeliveryKind, count: u64, redelivered_count: u64) {
        let now_ns = env::monotonic_ns();
        let mut flow = self.flow.lock();
        flow.deliveries[kind as usize].add(count, now_ns);
        flow.redeliveries.add(redelivered_count, now_ns);
    }

    /// The flow as of now.
    pub fn read(&self) -> Flow {
        self.flow.lock().clone()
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
        let mut meter = Meter::default();
        meter.add(10, 100 * NS_PER_SECOND);
        meter.add(5, 102 * NS_PER_SECOND);
        let rates = [102, 103, 105, 106, 108, 9999].map(|second| meter.rate(second * NS_PER_SECOND).to_string());
        assert_eq!(rates, ["2", "3", "3", "1", "0", "0"]);
        assert_eq!(meter.total(), 15);
    }

    #[test]
    fn dropping_an_earlier_watch_keeps_the_later_one() {
        let flows = QueueFlows::default();
        let earlier = flows.watch(DbId(0), b"q");
        let later = flows.watch(DbId(0), b"q");
        drop(earlier);
        flows.count(&later.name, JobEvent::Done, 2);
        assert_eq!(later.read().jobs[JobEvent::Done as usize].total(), 2);
        drop(later);
        assert!(flows.registry.read().is_empty());
    }
}
