//! The disk watch: a task that finds out whether the data directory can be written, and logs when that changes.
//!
//! The journal writes into space that it allocated earlier, so it notices a fault late. Uploads and checkpoints fail at
//! once. The watch reports the fault through [`journal::Journal::is_full`], so that a leader hands over and the health
//! report names the cause.
//!
//! Deleting cold keys frees space only through a merge, which needs room. So while the disk lacks that room, the watch reports it as
//! full, and commands that add data are refused.
//!
//! Under copy-on-write, a full disk can refuse records whose space is allocated. Their changes are in memory, so the reads of their
//! partitions fail until they are written. The watch frees the disk reserve for them, and the journal takes no further record until
//! the reserve is complete again.
//!
//! Invariant: a reported fault ends only after [`CLEAR_PROBES`] good probes in a row, so leaderships do not move back
//! and forth.

use crate::node::Node;
use crate::pool::Next;
use crate::state::disk_reserve::Released;
use env::WriteFault;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// A replica that has written nothing, and has no fault, probes in one of so many turns. Shard 0 watches the same disk.
const IDLE_TURNS: u32 = 8;
/// Failed probes in a row that begin a fault, and good ones that end it.
const RAISE_PROBES: u32 = 2;
const CLEAR_PROBES: u32 = 4;

/// The result of probing the disk.
enum Probe {
    /// New files can be written, and the reserve is complete.
    Writable,
    /// Free space proves nothing now.
    ReserveIsReleased,
    Refused(WriteFault),
}

/// The state of a replica's disk watch.
#[derive(Default)]
pub(crate) struct DiskWatch {
    reported: Option<WriteFault>,
    /// Probes in a row with another result.
    differing_count: u32,
    /// The end of the journal at the last turn.
    end: Option<journal::Position>,
    skipped_count: u32,
    /// Set while the disk reserve is free for records that the journal could not write.
    released: Option<Released>,
}

impl DiskWatch {
    fn skips_turn(&mut self, node: &Node) -> bool {
        let end = node.journal.content_end();
        let is_idle = self.end.replace(end) == Some(end) && !node.is_main && !node.journal.is_full();
        self.skipped_count =
            if is_idle && self.differing_count == 0 { (self.skipped_count + 1) % IDLE_TURNS } else { 0 };
        self.skipped_count != 0
    }

    fn free_reserve_for_stalled_records(&mut self, node: &Node) {
        if !node.journal.has_stalled_write() {
            self.released = None;
            return;
        }
        // Larger records would only use up the reserve.
        let fit = |bytes| bytes <= node.disk_reserve.bytes();
        if self.released.is_none() && node.journal.bytes_refused_despite_allocation().is_some_and(fit) {
            node.journal.distrust_allocation(true);
            self.released = Some(node.disk_reserve.release());
        }
    }

    pub(crate) fn turn(&mut self, node: &Node) -> Next {
        if self.skips_turn(node) {
            return Next::tick(PROBE_INTERVAL);
        }
        node.stop_if_files_are_lost();
        if let Some(cluster) = node.cluster.as_ref().filter(|_| node.journal.has_lost_shared_log()) {
            cluster.syncer.wake();
        }
        self.free_reserve_for_stalled_records(node);
        let refusal = node.journal.refusal();
        let probed = match node.probe_disk() {
            Probe::Writable => {
                node.journal.distrust_allocation(false);
                None
            }
            Probe::ReserveIsReleased => self.reported,
            Probe::Refused(fault) => Some(fault),
        };
        let lacks_room = node.watch_merge_room();
        let fault = refusal.or(probed).or(lacks_room.then_some(WriteFault::Space));
        self.differing_count = if fault == self.reported { 0 } else { self.differing_count + 1 };
        if fault.map_or(CLEAR_PROBES, |_| RAISE_PROBES) <= self.differing_count {
            (self.reported, self.differing_count) = (fault, 0);
            node.journal.report_fault(fault);
            if let Some(fault) = fault {
                tracing::error!("cannot write new files: {fault}; the node resumes by itself when that ends");
            } else {
                tracing::info!("the data directory can be written again");
                if node.checkpoint_failed() {
                    node.schedule_checkpoint();
                }
            }
        }
        if node.is_main || fault.is_some() { Next::after(PROBE_INTERVAL) } else { Next::tick(PROBE_INTERVAL) }
    }
}

impl Node {
    /// Records and returns whether the disk lacks the room for a merge of key files, also after the next checkpoint.
    fn watch_merge_room(&self) -> bool {
        let replaced_bytes = self.key_store().counters.replaced_bytes.load(Ordering::Relaxed);
        let lacking_bytes = self.lacking_disk_bytes().saturating_sub(replaced_bytes);
        let lacks_room = 0 < lacking_bytes;
        if !self.cold_keys.lacks_disk.swap(lacks_room, Ordering::Relaxed) && lacks_room {
            let free_bytes = self.disk.free_bytes().unwrap_or(0);
            tracing::warn!(
                free_bytes,
                lacking_bytes,
                "the disk counts as full: its free space is kept for merging key files"
            );
        }
        lacks_room
    }

    /// Finds out whether new files can be written now.
    fn probe_disk(&self) -> Probe {
        let probe = || {
            self.disk.probe(journal::JOURNAL_DIR)?;
            self.disk.probe("")?;
            if self.is_main {
                self.blobs.store.probe()?;
            }
            self.disk_reserve.fill()
        };
        match probe() {
            Ok(true) => Probe::Writable,
            Ok(false) => Probe::ReserveIsReleased,
            Err(error) => Probe::Refused(WriteFault::of_allocation(&*self.disk, &error)),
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
