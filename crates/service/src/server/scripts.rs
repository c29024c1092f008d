//! Lets scripts, and threads that wait for their locks or for the disk, block without stopping the runtime.

use clients::workers::{before_work, step_aside, wait_aside};
use config::Settings;
use engine::{Scripts, Surroundings};
use node::Node;
use std::sync::Arc;

/// Creates the scripts of a node.
pub(crate) fn for_node(node: &Arc<Node>, settings: &Arc<Settings>) -> Arc<Scripts> {
    let scripts = Arc::new(Scripts::default());
    scripts.surround(Box::new(Environment { node: Arc::clone(node), settings: Arc::clone(settings) }));
    node.keyspace.set_long_wait(wait_aside);
    budget::on_long_work(before_work);
    node.journal.set_long_wait(wait_aside);
    scripts
}

/// What scripts need from the process.
struct Environment {
    node: Arc<Node>,
    settings: Arc<Settings>,
}

impl Surroundings for Environment {
    fn monotonic_ms(&self) -> u64 {
        env::monotonic_ns() / 1_000_000
    }

    fn slow_after_ms(&self) -> u64 {
        self.settings.script_slow_after_ms()
    }

    fn step_aside(&self) {
        step_aside();
    }

    fn turn_away(&self, turns_away: bool) {
        self.node.keyspace.set_rejects_when_busy(turns_away);
    }
}
