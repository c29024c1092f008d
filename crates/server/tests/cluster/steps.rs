//! Records the steps that the requests of some clients take, and holds a request at one of them.

use net::faults::{NO_CLIENT, Step};
use net::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// One step of a request. It is the same whichever nodes lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub shard: u32,
    pub step: Step,
    /// How often the client has taken this step in this shard before.
    pub earlier_count: usize,
}

#[derive(Default)]
pub struct Steps {
    /// The clients that are being traced, by their IDs.
    traces: Mutex<HashMap<u64, Trace>>,
    barrier: Mutex<Option<Barrier>>,
    /// Each task at a step has a clone, until it runs again.
    waiting: Arc<()>,
}

/// Holds all tasks at a step that has no client.
struct Barrier {
    node: usize,
    step: Step,
    held: Vec<oneshot::Sender<()>>,
}

#[derive(Default)]
struct Trace {
    /// Each place, and the node on which it was reached.
    reached: Vec<(Place, usize)>,
    stop: Option<Place>,
    /// The node on which the request is held. It continues when the sender is dropped.
    held: Option<(usize, oneshot::Sender<()>)>,
}

impl Steps {
    /// Records the steps of a client from now on, and holds its request at `stop`.
    pub fn trace(&self, client: u64, stop: Option<Place>) {
        self.traces.lock().insert(client, Trace { stop, ..Trace::default() });
    }

    /// Ends the trace of a client. Returns its places, each with its node.
    pub fn finish(&self, client: u64) -> Vec<(Place, usize)> {
        self.traces.lock().remove(&client).expect("the client is traced").reached
    }

    /// Ends all traces. A node that restarts uses its IDs again.
    pub fn clear(&self) {
        self.traces.lock().clear();
    }

    pub fn is_held(&self, client: u64) -> bool {
        self.traces.lock()[&client].held.is_some()
    }

    /// The number of steps that the traced clients have taken.
    pub fn count(&self) -> usize {
        self.traces.lock().values().map(|trace| trace.reached.len()).sum()
    }

    /// Whether a request is held, or has last taken a step after which it may wait: for a lock, or for a commit.
    pub fn may_wait(&self, client: u64) -> bool {
        let traces = self.traces.lock();
        let Trace { reached, held, .. } = &traces[&client];
        held.is_some()
            || reached.last().is_some_and(|(last, _)| matches!(last.step, Step::Receive(_) | Step::EnterGate))
    }

    /// Lets the requests continue that are held on other nodes than `paused`, and holds no further ones.
    pub fn release(&self, paused: Option<usize>) {
        for trace in self.traces.lock().values_mut() {
            trace.stop = None;
            trace.held.take_if(|(node, _)| Some(*node) != paused);
        }
    }

    /// Lets all requests continue, and holds each again if its repetition reaches the same step.
    pub fn release_until_repeated(&self) {
        for trace in self.traces.lock().values_mut() {
            trace.stop.iter_mut().for_each(|stop| stop.earlier_count += 1);
            trace.held = None;
        }
    }

    /// Whether all tasks that were held run again.
    pub fn have_all_continued(&self) -> bool {
        Arc::strong_count(&self.waiting) == 1
    }

    /// Holds the tasks of a node at a step that has no client.
    pub fn close_barrier(&self, node: usize, step: Step) {
        *self.barrier.lock() = Some(Barrier { node, step, held: Vec::new() });
    }

    pub fn is_barrier_reached(&self) -> bool {
        self.barrier.lock().as_ref().is_some_and(|barrier| !barrier.held.is_empty())
    }

    pub fn open_barrier(&self) {
        *self.barrier.lock() = None;
    }

    /// Implements [`net::faults::Injector::reach`].
    pub fn reach(&self, node: usize, client: u64, shard: u32, step: Step) -> BoxFuture<'static, ()> {
        let (sender, released) = oneshot::channel();
        if client == NO_CLIENT {
            if let Some(barrier) = self.barrier.lock().as_mut().filter(|at| at.node == node && at.step == step) {
                barrier.held.push(sender);
            }
        } else if let Some(trace) = self.traces.lock().get_mut(&client) {
            let earlier = trace.reached.iter().filter(|(place, _)| place.shard == shard && place.step == step);
            let place = Place { earlier_count: earlier.count(), shard, step };
            if trace.stop.as_ref() == Some(&place) {
                trace.held = Some((node, sender));
            }
            trace.reached.push((place, node));
        }
        let waiting = Arc::clone(&self.waiting);
        Box::pin(async move {
            _ = released.await;
            drop(waiting);
        })
    }
}
