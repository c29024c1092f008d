//! Lets scripts, and threads that wait for their locks or for the disk, block without stopping the runtime.

use commands::{Scripts, Surroundings};
use config::Settings;
use node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::RuntimeFlavor;

/// Creates the scripts of a node.
pub(crate) fn for_node(node: &Arc<Node>, settings: &Arc<Settings>) -> Arc<Scripts> {
    let scripts = Arc::new(Scripts::default());
    scripts.surround(Box::new(Environment { node: Arc::clone(node), settings: Arc::clone(settings) }));
    node.keyspace.set_long_wait(wait_aside);
    budget::set_step_aside(step_aside);
    node.journal.set_long_wait(wait_aside);
    scripts
}

fn is_in_multi_thread_runtime() -> bool {
    tokio::runtime::Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Blocks while another thread takes over this one's tasks. One blocked thread can otherwise stop the whole runtime: an idle
/// thread does not notice that sockets and timers are no longer polled.
fn wait_aside(wait: &mut dyn FnMut()) {
    if is_in_multi_thread_runtime() { tokio::task::block_in_place(wait) } else { wait() }
}

/// Lets another thread of the runtime take over this thread's tasks. If none has done so when the sleep is over,
/// because the machine is busy, nothing is different. After that it is only a sleep.
fn step_aside() {
    const TAKE_OVER: Duration = Duration::from_millis(1);
    if is_in_multi_thread_runtime() {
        tokio::task::block_in_place(|| std::thread::sleep(TAKE_OVER));
    }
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
