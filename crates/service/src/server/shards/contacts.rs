//! Records when each other node was last heard from, so that a node that fails does not keep keys locked here.
//!
//! A node that is frozen or cut off closes no connection. But every node sends a report at least every two seconds, so its
//! silence shows the failure.
//!
//! Deliberately not here: whether a member counts as alive (`cluster::member::gossip`). That takes longer, because a wrong
//! verdict moves data. Here it only makes a transaction begin again.

use parking_lot::Mutex;
use placement::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A node that has sent neither a report nor a step for this long loses its locks, and its place in their queues.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// When each node counts as silent, unless it is heard from before.
#[derive(Default)]
pub struct Contacts(Mutex<BTreeMap<NodeId, Instant>>);

impl Contacts {
    /// Records that a message of `node` has arrived.
    pub fn note(&self, node: NodeId) {
        self.0.lock().insert(node, Instant::now() + SILENCE_MAX);
    }

    /// When `node` will count as silent. `None` if it does already.
    fn deadline(&self, node: NodeId) -> Option<Instant> {
        self.0.lock().get(&node).copied().filter(|deadline| Instant::now() < *deadline)
    }

    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        self.deadline(node).is_none()
    }

    /// Returns when `node` is silent. Without a node, it never returns.
    pub(crate) async fn await_silence(&self, node: Option<NodeId>) {
        let Some(node) = node else { return std::future::pending().await };
        while let Some(deadline) = self.deadline(node) {
            sleep_until(deadline).await;
        }
    }
}
