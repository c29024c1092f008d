//! Starts and stops the background tasks of a node.
//!
//! ```text
//! flusher      the journal's group commit
//! housekeeper  checkpoints, merges, the scrub and repairs
//! timer        expiry, the memory limit, and steps of the system clock
//! reaper       frees large values
//! disk-watch   finds out whether the data directory can be written
//! ```
//!
//! The tasks run in the pools of the process (`pool.rs`), except for the flusher of shard 0, which times a group commit.
//!
//! Invariants: at most one checkpoint or merge runs at a time; after `stop` nothing is appended.

use crate::lifecycle::disk_watch::DiskWatch;
use crate::lifecycle::timer::Timer;
use crate::maintenance::checkpointer::Housekeeper;
use crate::node::{Node, Tasks, needed};
use crate::pool::{Next, Task};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// A node whose tasks run.
pub struct Running {
    /// The node.
    pub node: Arc<Node>,
    flusher: Option<JoinHandle<()>>,
}

impl Node {
    /// Starts the node's threads.
    ///
    /// # Panics
    /// When called twice, or when the system cannot start a thread.
    pub fn start(self: Arc<Self>) -> Running {
        let garbage_queue = self.garbage_queue.lock().take().expect("a node is started once");
        // A member may load its checkpoints again, so its applier does this.
        if self.cluster.is_none() {
            self.restore_access();
        }
        // The disk watch reports a failure, and tries again.
        drop(self.disk_reserve.fill());
        let flusher = self.start_flusher();
        let (mut housekeeper, mut timer, mut watch) = (Housekeeper::default(), Timer::default(), DiskWatch::default());
        self.start_until_stop(&self.tasks.housekeeper, move |node| housekeeper.turn(node));
        self.start_until_stop(&self.tasks.timer, move |node| timer.turn(node));
        self.start_until_stop(&self.tasks.disk_watch, move |node| watch.turn(node));
        self.start_until_stop(&self.tasks.reaper, move |node| node.reaper_turn(&garbage_queue));
        Running { node: self, flusher }
    }

    /// The flusher ends when the journal is closed or has stopped.
    fn start_flusher(self: &Arc<Self>) -> Option<JoinHandle<()>> {
        let (journal, task) = (Arc::clone(&self.journal), self.tasks.flusher.clone());
        if self.is_main {
            let thread = std::thread::Builder::new().name(task.name().to_owned());
            return Some(thread.spawn(move || journal.run_flusher()).expect("a thread for each duty"));
        }
        journal.set_flusher(move || task.wake());
        self.tasks.flusher.start(move || match journal.flusher_turn() {
            Ok(pause) => Next::tick(pause.min(Duration::from_millis(journal::RETRY_MS))),
            Err(journal::Error::Stopped) => Next::Never,
            Err(_) => Next::after(Duration::from_millis(journal::RETRY_MS)),
        });
        None
    }

    fn start_until_stop(self: &Arc<Self>, task: &Task, mut turn: impl FnMut(&Arc<Node>) -> Next + Send + 'static) {
        let turn = move |node: &Arc<Node>| if node.is_stopping() { Next::Never } else { turn(node) };
        task.start(needed(self, task.name(), Node::is_stopping, turn));
    }
}

impl Running {
    fn end_tasks(&mut self) {
        let node = &self.node;
        node.housekeeping.state.lock().stopping = true;
        node.housekeeping.changed.notify_all();
        let Tasks { housekeeper, timer, reaper, disk_watch, .. } = &node.tasks;
        Task::join_all(&[housekeeper, timer, reaper, disk_watch]);
    }

    /// Ends the background work and writes a checkpoint. A member keeps taking part in its cluster until [`Running::stop`].
    ///
    /// # Errors
    /// As [`Node::checkpoint_all`].
    pub fn final_checkpoint(&mut self) -> Result<(), crate::state::checkpoints::CheckpointError> {
        self.end_tasks();
        self.node.checkpoint_all(true)?;
        self.node.save_access();
        Ok(())
    }

    /// Stops the threads and closes the journal, after a final checkpoint if `checkpoint` is set. No command may run
    /// any more.
    ///
    /// # Durability
    /// Everything written is durable on return.
    ///
    /// # Errors
    /// The last checkpoint could not be written (nothing is lost, but the next start takes longer), or the journal
    /// could not be closed.
    pub fn stop(mut self, checkpoint: bool) -> Result<(), crate::state::checkpoints::CheckpointError> {
        self.end_tasks();
        let written = if checkpoint { self.final_checkpoint() } else { Ok(()) };
        let node = &self.node;
        if let Some(cluster) = &node.cluster {
            cluster.stop();
        }
        let closed = node.journal.close();
        node.leave_shared_log();
        match self.flusher {
            Some(thread) => thread.join().expect("the flusher does not panic"),
            None => Task::join_all(&[&node.tasks.flusher]),
        }
        written.and(closed.map_err(Into::into))
    }
}
