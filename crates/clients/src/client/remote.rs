//! The entry in a leader's list of clients for a connection of another node (ADR 0072).
//!
//! Deliberately not here: when such an entry is added and removed (`service::shards::remote_clients`).

use super::Client;
use engine::messages::channels::SubscriptionCounts;

#[derive(Default)]
pub(super) struct RemoteState {
    subscriptions: SubscriptionCounts,
    on_kill: Option<Box<dyn FnOnce() + Send>>,
}

impl Client {
    /// Makes it stand for a connection of another node, which has these subscriptions. `on_kill` must not block.
    pub fn set_remote(&self, subscriptions: SubscriptionCounts, on_kill: impl FnOnce() + Send + 'static) {
        self.set_outlives_leader(true);
        *self.remote.get_or_init(Default::default).lock() =
            RemoteState { subscriptions, on_kill: Some(Box::new(on_kill)) };
        if self.was_killed() {
            self.report_kill();
        }
    }

    pub(super) fn is_remote(&self) -> bool {
        self.remote.get().is_some()
    }

    pub(super) fn remote_subscriptions(&self) -> Option<SubscriptionCounts> {
        self.remote.get().map(|remote| remote.lock().subscriptions)
    }

    pub(super) fn report_kill(&self) {
        if let Some(on_kill) = self.remote.get().and_then(|remote| remote.lock().on_kill.take()) {
            on_kill();
        }
    }
}
