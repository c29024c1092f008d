//! Tracks the workers that recently requested messages. The list is in memory, so it is empty after a restart.

use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};

/// A worker is forgotten after so long.
const SEEN_SECONDS: i64 = 512;
/// Workers that are kept for a queue, and queues.
const WORKERS_MAX: usize = 1025;
const QUEUES_MAX: usize = 8192;

/// When each worker asked last, by queue.
type Seen = HashMap<Vec<u8>, BTreeMap<Vec<u8>, i64>>;

/// The time of the last request of each worker, by queue.
#[derive(Default)]
pub struct Workers(Mutex<Seen>);

/// Tells another node about a worker.
pub fn message(queue: &[u8], worker: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    base::codec::put_bytes(&mut out, queue);
    out.extend_from_slice(worker);
    out
}

impl Workers {
    /// Notes that a worker asked at this second. Returns whether that is new.
    pub fn note(&self, queue: &[u8], worker: &[u8], now: i64) -> bool {
        let mut queues = self.0.lock();
        if let Some(workers) = queues.get_mut(queue) {
            if let Some(at) = workers.get_mut(worker) {
                return std::mem::replace(at, now) != now;
            }
            if WORKERS_MAX <= workers.len() {
                workers.retain(|_, at| now - *at < SEEN_SECONDS);
            }
            if workers.len() < WORKERS_MAX {
                workers.insert(worker.to_vec(), now);
            }
            return true;
        }
        if QUEUES_MAX <= queues.len() {
            queues.retain(|_, workers| workers.values().any(|at| now - *at < SEEN_SECONDS));
        }
        if queues.len() < QUEUES_MAX {
            queues.insert(queue.to_vec(), BTreeMap::from([(worker.to_vec(), now)]));
        }
        true
    }

    /// Notes the worker in a [`message`] of another node.
    pub fn note_message(&self, message: &[u8], now: i64) {
        let mut reader = base::Reader::new(message);
        if let Ok(queue) = reader.bytes() {
            self.note(queue, reader.rest(), now);
        }
    }

    /// The workers of a queue that have asked lately, and when.
    pub fn seen(&self, queue: &[u8], now: i64) -> Vec<(Vec<u8>, i64)> {
        let queues = self.0.lock();
        let workers = queues.get(queue).into_iter().flatten();
        workers.filter(|(_, at)| now - **at < SEEN_SECONDS).map(|(worker, at)| (worker.clone(), *at)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_are_forgotten_and_memory_is_bounded() {
        let workers = Workers::default();
        workers.note(b"q", b"early", 0);
        workers.note(b"q", b"late", 100);
        assert_eq!(workers.seen(b"q", 511).len(), 2);
        assert_eq!(workers.seen(b"q", 512), [(b"late".to_vec(), 100)]);
        for number in 0..2 * WORKERS_MAX {
            workers.note(b"q", number.to_string().as_bytes(), 1000);
        }
        assert_eq!(workers.seen(b"q", 1000).len(), WORKERS_MAX);
        for number in 0..2 * QUEUES_MAX {
            workers.note(number.to_string().as_bytes(), b"w", 1000);
        }
        assert_eq!(workers.0.lock().len(), QUEUES_MAX);
    }
}
