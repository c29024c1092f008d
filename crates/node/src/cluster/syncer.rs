//! The syncer thread: syncs the journal before entries are acknowledged, whatever the sync mode.

use crate::node::Node;
use journal::Position;
use parking_lot::{Condvar, Mutex};
use replication::Event;
use std::time::Duration;

/// The pending request to the syncer thread.
#[derive(Default)]
pub(super) struct Syncer {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    end: Option<Position>,
    is_stopped: bool,
}

impl Syncer {
    /// Asks for a sync of everything before `end`, and returns at once.
    pub(super) fn request(&self, end: Position) {
        self.change(|state| state.end = state.end.max(Some(end)));
    }

    pub(super) fn stop(&self) {
        self.change(|state| state.is_stopped = true);
    }

    /// Prepares for a new thread.
    pub(super) fn reset(&self) {
        self.change(|state| *state = State::default());
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changed.notify_one();
    }

    /// Waits for a request. Returns `None` after [`Syncer::stop`].
    fn next(&self) -> Option<Position> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.end.is_none() && !state.is_stopped);
        state.end.take()
    }
}

/// Runs the syncer's thread until the driver thread ends.
pub(super) fn run(node: &Node) {
    let cluster = node.cluster.as_ref().expect("only members sync for others");
    while let Some(end) = cluster.syncer.next() {
        while node.journal.durable() < end {
            if node.journal.sync().is_err() {
                if node.is_stopping() || cluster.syncer.state.lock().is_stopped {
                    return;
                }
                // The disk is full. The records wait in memory, and are not acknowledged until there is space.
                std::thread::sleep(Duration::from_millis(journal::RETRY_MS));
            }
        }
        cluster.notify(Event::Synced { end: node.journal.durable() });
    }
}
