//! The disk watch: a thread that finds out whether the data directory can be written, and logs when that changes.
//!
//! The journal writes into space that it allocated earlier, so it notices a fault late. Uploads and checkpoints fail at
//! once. The watch reports the fault through [`journal::Journal::is_full`], so that a leader hands over and the health
//! report names the cause. It refuses no write itself.
//!
//! Invariant: a reported fault ends only after [`CLEAR_PROBES`] good probes in a row, so leaderships do not move back
//! and forth.

use crate::node::Node;
use env::WriteFault;
use std::io;
use std::time::Duration;

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Failed probes in a row that begin a fault, and good ones that end it.
const RAISE_PROBES: u32 = 2;
const CLEAR_PROBES: u32 = 4;

impl Node {
    /// Runs the disk watch until the node stops.
    pub(crate) fn run_disk_watch(&self) {
        let (mut reported, mut differing_count) = (None, 0);
        while self.sleep(PROBE_INTERVAL) {
            self.stop_if_files_are_lost();
            let (refusal, probed) = (self.journal.refusal(), self.probe_disk(reported));
            let fault = refusal.or(probed);
            differing_count = if fault == reported { 0 } else { differing_count + 1 };
            if differing_count < fault.map_or(CLEAR_PROBES, |_| RAISE_PROBES) {
                continue;
            }
            (reported, differing_count) = (fault, 0);
            self.journal.report_fault(fault);
            if let Some(fault) = fault {
                tracing::error!("cannot write new files: {fault}; the node resumes by itself when that ends");
            } else {
                tracing::info!("the data directory can be written again");
                if self.checkpoint_failed() {
                    self.schedule_checkpoint();
                }
            }
        }
    }

    /// Waits for `pause`. Returns false as soon as the node is stopping.
    fn sleep(&self, pause: Duration) -> bool {
        let mut state = self.housekeeping.state.lock();
        self.housekeeping.changed.wait_while_for(&mut state, |state| !state.stopping, pause);
        !state.stopping
    }

    /// What prevents new files now. While the reserve is lent, free space proves nothing, so the answer is `previous`.
    fn probe_disk(&self, previous: Option<WriteFault>) -> Option<WriteFault> {
        let probe = || {
            self.disk.probe(journal::JOURNAL_DIR)?;
            self.disk.probe("")?;
            self.blobs.store.probe()?;
            self.disk_reserve.fill()
        };
        match probe() {
            Ok(true) => None,
            Ok(false) => previous,
            Err(error) => Some(WriteFault::of_allocation(&*self.disk, &error)),
        }
    }

    /// Stops the node after a fault that only a restart ends.
    fn stop_if_files_are_lost(&self) {
        self.journal.stop_if_deleted();
        if self.blobs.store.has_failed_sync() {
            let source = io::Error::other("the names of new blob files may be lost");
            self.journal.stop(journal::Error::SyncFailed { file: "blobs".to_owned(), source });
        }
    }
}
