//! A dedicated thread for the connections between nodes.
//!
//! Commands run on the threads that serve clients. A long script, and clients that wait for its keys, can keep all of these
//! threads busy. If heartbeats had to wait for them, the other members would elect a new leader.
//!
//! Deliberately not here: forwarded clients and snapshots. The server's threads serve these.

use std::io;
use tokio::runtime::{Builder, Handle, Runtime};

/// The single-threaded runtime for connections between nodes. The connections end when this is dropped.
pub struct PeerRuntime(Option<Runtime>);

impl PeerRuntime {
    /// Starts the thread.
    ///
    /// # Errors
    /// The system has no thread or no file descriptor left.
    pub fn start() -> io::Result<PeerRuntime> {
        Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("between-nodes")
            .enable_all()
            .on_thread_start(|| env::take_slices(env::Slices::Short))
            .build()
            .map(Some)
            .map(PeerRuntime)
    }

    /// Spawns tasks on the thread.
    pub fn handle(&self) -> &Handle {
        self.0.as_ref().expect("it is there until the drop").handle()
    }
}

impl Drop for PeerRuntime {
    fn drop(&mut self) {
        // A runtime that is dropped waits for its tasks, which an asynchronous task must not do.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
