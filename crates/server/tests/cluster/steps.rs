//! Records the steps that the requests of some clients take, and holds a request at one of them.

use net::faults::Step;
use net::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::HashMap;
use tokio::sync::oneshot;

/// One step of a request. It is the same whichever nodes lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub shard: u32,
    pub step: Step,
    /// How often the client has taken this step in this shard before.
    pub earlier_count: usize,
}

/// The clients that are being traced, by their IDs.
#[derive(Default)]
pub struct Steps(Mutex<HashMap<u64, Trace>>);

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
        self.0.lock().insert(client, Trace { stop, ..Trace::default() });
    }

    /// Ends the trace of a client. Returns its places, each with its node.
    pub fn finish(&self, client: u64) -> Vec<(Place, usize)> {
        self.0.lock().remove(&client).expect("the client is traced").reached
    }

    /// Ends all traces. A node that restarts uses its IDs again.
    pub fn clear(&self) {
        self.0.lock().clear();
    }

    pub fn is_held(&self, client: u64) -> bool {
        self.0.lock()[&client].held.is_some()
    }

    /// The number of steps that the traced clients have taken.
    pub fn count(&self) -> usize {
        self.0.lock().values().map(|trace| trace.reached.len()).sum()
    }

    /// Whether a request is held, or has last taken a step after which it may wait: for a lock, or for a commit.
    pub fn may_wait(&self, client: u64) -> bool {
        let traces = self.0.lock();
        let Trace { reached, held, .. } = &traces[&client];
        held.is_some()
            || reached.last().is_some_and(|(last, _)| matches!(last.step, Step::Receive(_) | Step::EnterGate))
    }

    /// Lets the requests continue that are held on other nodes than `paused`, and holds no further ones.
    pub fn release(&self, paused: Option<usize>) {
        for trace in self.0.lock().values_mut() {
            trace.stop = None;
            trace.held.take_if(|(node, _)| Some(*node) != paused);
        }
    }

    /// Lets all requests continue, and holds each again if its repetition reaches the same step.
    pub fn release_until_repeated(&self) {
        for trace in self.0.lock().values_mut() {
            trace.stop.iter_mut().for_each(|stop| stop.earlier_count += 1);
            trace.held = None;
        }
    }

    /// Implements [`net::faults::Injector::reach`].
    pub fn reach(&self, node: usize, client: u64, shard: u32, step: Step) -> BoxFuture<'static, ()> {
        let (sender, released) = oneshot::channel();
        if let Some(trace) = self.0.lock().get_mut(&client) {
            let earlier = trace.reached.iter().filter(|(place, _)| place.shard == shard && place.step == step);
            let place = Place { earlier_count: earlier.count(), shard, step };
            if trace.stop.as_ref() == Some(&place) {
                trace.held = Some((node, sender));
            }
            trace.reached.push((place, node));
        }
        Box::pin(async { _ = released.await })
    }
}
