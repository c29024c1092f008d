//! Writes the checkpoint of one partition while commands change it: its new key files, and its root under a temporary name.
//!
//! ```text
//! take version and position ─► for each database: buckets, a few per lock ─► root, synced
//!                                 or a writeback: its changes ─► a key file ─► merges ─► its files, synced
//! ```
//! Deliberately not here: when a checkpoint is written, and its installation (`checkpointer.rs`).

use crate::directory::open::{draft_path, live_segments};
use crate::node::Node;
use crate::state::checkpoints::CheckpointError;
use base::PartitionId;
use env::{Clock, File};
use keyspace::checkpoint::{BlockWriter, Header};
use keyspace::database::Writeback;
use keyspace::key_file::HeldFile;
use keyspace::{PHYSICAL_DB_COUNT, Partition};
use std::sync::Arc;

/// Buckets written under one lock: about two hundred entries, which take tens of microseconds.
const BUCKETS_PER_LOCK: usize = 32;
/// Bytes that are appended to the journal under one lock, for values that are not there yet. A bucket is never
/// split.
const JOURNALED_BYTES_PER_LOCK: u64 = 64 << 10;
/// Size of a block, and of a write. Between checkpoints, the allocator keeps this much memory.
const BLOCK_BYTES: usize = 64 << 10;
const WRITE_BYTES: usize = 64 << 10;

/// Among cold keys, changes are written soon in any case, and their replay reads the disk. So cycles follow this much earlier.
const COLD_SCAN_DIVISOR: u64 = 4;

/// What the checkpoints of one cycle may do.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    /// The size from which a database of a partition gets key files. `None` if the root must have everything.
    pub filed_bytes_min: Option<usize>,
    /// Whether key files are merged and rewritten. That needs room on the disk.
    pub may_merge: bool,
}

/// A checkpoint that is complete and durable, but not installed.
pub(crate) struct Draft {
    pub header: Header,
    /// The segments that it may point into.
    pub pinned: Vec<u32>,
    pub key_files: Vec<Arc<HeldFile>>,
    /// The part of these that has the keys in memory.
    pub scanned_bytes: u64,
    /// The size of the root.
    pub root_bytes: u64,
    /// Bytes of values appended to the journal.
    pub journaled_bytes: u64,
}

struct DraftWriter<'w> {
    node: &'w Node,
    plan: Plan,
    draft: Draft,
    root: BlockWriter,
    sink: Sink,
    between_locks: &'w mut dyn FnMut(),
}

impl Node {
    /// Writes the checkpoint of a partition. Calls `between_locks` whenever commands could run.
    pub(crate) fn write_draft(
        &self,
        id: PartitionId,
        plan: Plan,
        between_locks: &mut dyn FnMut(),
    ) -> Result<Draft, CheckpointError> {
        let path = draft_path(id);
        match self.disk.remove(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        let buffer = Vec::with_capacity(WRITE_BYTES + BLOCK_BYTES);
        let mut sink = Sink { file: self.disk.create_new(&path)?, offset: 0, buffer };
        let draft = self.begin_draft(id);
        draft.header.encode(&mut sink.buffer);
        let root = BlockWriter::new(self.checkpoints.pieces);
        let mut writer = DraftWriter { node: self, plan, draft, root, sink, between_locks };
        (0..PHYSICAL_DB_COUNT).try_for_each(|db| writer.add_db(db))?;
        let DraftWriter { draft, root, mut sink, .. } = writer;
        root.finish(self.journal.content_end(), &mut sink.buffer);
        sink.flush()?;
        sink.file.sync_data().map_err(|error| self.sync_failed(&path, error))?;
        Ok(Draft { root_bytes: sink.offset, ..draft })
    }

    /// Records where the checkpoint begins.
    fn begin_draft(&self, id: PartitionId) -> Draft {
        let partition = self.keyspace.lock(id);
        // The position is read under the lock, so every batch up to this version is before it. It is not
        // `Journal::tail`: a mark there may never become durable, and a restart could then find that the journal
        // ends before the checkpoint starts.
        let (start_version, start) = (partition.version(), self.checkpoint_start());
        let header = Header { partition: id, start_version, start, db_map: partition.db_map() };
        let mut pinned = live_segments(&partition);
        // Values that are journaled while the files are written are at or after the start.
        pinned.retain(|segment| *segment < start.segment.0);
        Draft { header, pinned, key_files: Vec::new(), scanned_bytes: 0, root_bytes: 0, journaled_bytes: 0 }
    }
}

impl<'w> DraftWriter<'w> {
    fn lock(&self) -> parking_lot::MutexGuard<'w, Partition> {
        self.node.keyspace.lock(self.draft.header.partition)
    }

    fn add_db(&mut self, db: u8) -> Result<(), CheckpointError> {
        let node = self.node;
        let _turn = node.key_store().lock_writebacks(self.draft.header.partition);
        self.choose_whole(db);
        let (writeback, is_empty) = {
            let (mut partition, pieces) = (self.lock(), node.checkpoints.pieces);
            let writeback =
                partition.begin_checkpoint_writeback(db, self.plan.filed_bytes_min, pieces, node.clock.wall_ms());
            (writeback, partition.index(db).is_empty())
        };
        // A flush during the writeback leaves few keys, and no files.
        let is_done = writeback.map_or(Ok(is_empty), |writeback| self.add_writeback(db, writeback))?;
        if is_done { Ok(()) } else { self.add_buckets(db) }
    }

    /// If no key of `db` is cold, writing all of them again replaces a damaged file, and costs less than a merge of all files.
    fn choose_whole(&self, db: u8) {
        let (files, is_wasteful) = {
            let partition = self.lock();
            let Some(files) = partition.db(db).optional_key_files() else { return };
            let files: Vec<_> = files.iter().map(|file| Arc::clone(&file.held)).collect();
            (files, self.plan.may_merge && partition.db(db).would_be_wasteful())
        };
        if is_wasteful || !self.node.verify_key_files(&files) {
            self.lock().db_mut(db).forget_changes();
        }
    }

    /// Writes the changes of `db` into a key file, and lists its files in the root. Returns false if the database was flushed meanwhile.
    fn add_writeback(&mut self, db: u8, mut writeback: Writeback) -> Result<bool, CheckpointError> {
        let written = self.run_writeback(db, &mut writeback);
        self.draft.journaled_bytes += writeback.location_bytes;
        let (list, has_cold_keys) = {
            let mut partition = self.lock();
            (partition.end_writeback(writeback, written.is_ok()), partition.db(db).has_cold_keys())
        };
        let Some(mut list) = written.map(|()| list)? else { return Ok(false) };
        // The housekeeper merges the files of cold keys between the cycles, because that can take long.
        while self.plan.may_merge && !has_cold_keys && self.node.merge_key_files(self.draft.header.partition, db)? {}
        let (files, resident_bytes) = {
            let partition = self.lock();
            (partition.db(db).key_files().cloned(), partition.index(db).value_bytes() as u64)
        };
        let Some(files) = files else { return Ok(false) };
        for file in files.iter().map(|file| &file.held) {
            file.sync()?.map_err(|error| self.node.sync_failed(&file.path(), error))?;
            list.files.push(file.listed);
            self.draft.key_files.push(Arc::clone(file));
        }
        let bytes = list.files.iter().map(|file| file.bytes).sum();
        self.draft.scanned_bytes += if has_cold_keys { resident_bytes.min(bytes) / COLD_SCAN_DIVISOR } else { bytes };
        self.root.add_key_files(&list);
        Ok(true)
    }

    fn run_writeback(&mut self, db: u8, writeback: &mut Writeback) -> Result<(), CheckpointError> {
        loop {
            let is_left = self.lock().continue_writeback(writeback, Some(&mut self.root));
            writeback.write(self.node.key_store(), is_left)?;
            self.write_added(db)?;
            if !is_left {
                return Ok(());
            }
        }
    }

    /// Writes all entries of a database without key files into the root.
    fn add_buckets(&mut self, db: u8) -> Result<(), CheckpointError> {
        let mut cursor = 0;
        loop {
            let (mut partition, journaled_bytes) = (self.lock(), self.draft.journaled_bytes);
            // Only a reload can have brought them, and that aborts the cycle.
            if partition.db(db).has_cold_keys() {
                return Err(CheckpointError::Aborted);
            }
            partition.index(db).prefetch_buckets(cursor, BUCKETS_PER_LOCK);
            for _ in 0..BUCKETS_PER_LOCK {
                let mut unjournaled: Vec<Vec<u8>> = Vec::new();
                partition.index(db).scan(cursor, |entry| {
                    unjournaled.extend(self.root.needs_location(&entry).then(|| entry.key().to_vec()));
                });
                for key in unjournaled {
                    self.write_location(&mut partition, db, &key);
                }
                cursor = self.root.add_bucket(&partition, db, cursor);
                let is_full = BLOCK_BYTES <= self.root.pending_bytes() || self.root.has_large();
                if cursor == 0 || is_full || journaled_bytes + JOURNALED_BYTES_PER_LOCK <= self.draft.journaled_bytes {
                    break;
                }
            }
            drop(partition);
            self.write_added(db)?;
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    /// Appends a larger value to the journal, if it is not there yet. If the journal is full, the value is written into
    /// the checkpoint instead.
    fn write_location(&mut self, partition: &mut Partition, db: u8, key: &[u8]) {
        let place = partition
            .find_resident(db, key)
            .filter(|place| self.root.needs_location(&partition.index(db).entry(*place)));
        let write = |place| partition.write_location(db, place, &self.node.journal, self.node.clock.wall_ms());
        self.draft.journaled_bytes += place.and_then(write).unwrap_or(0);
    }

    /// Writes the large values that were postponed under the last lock, and the buffers that are full.
    fn write_added(&mut self, db: u8) -> Result<(), CheckpointError> {
        (self.between_locks)();
        while self.root.has_large() {
            if !self.root.add_pages() {
                let (writer, mut partition) = (self.node.page_writer(), self.lock());
                if !(partition.db(db).is_moving_to_pages() && partition.continue_paging(db, &writer)) {
                    self.root.add_piece(&mut partition);
                }
            }
            // Lets a waiting thread lock the partition between two pieces of a large value. The unlock is not a
            // fair one, because then no other thread could lock the partition until the waiting one has woken up.
            std::thread::yield_now();
            (self.between_locks)();
            self.sink.take(&mut self.root)?;
        }
        Ok(self.sink.take(&mut self.root)?)
    }
}

/// A buffered file that is written sequentially.
struct Sink {
    file: Arc<dyn File>,
    offset: u64,
    buffer: Vec<u8>,
}

impl Sink {
    /// Writes the finished part of `blocks` once it fills a block.
    fn take(&mut self, blocks: &mut BlockWriter) -> std::io::Result<()> {
        if budget::UNMEASURED_BYTES_MAX < blocks.pending_bytes() {
            // It has one large element, for which the process may not have room a third time.
            let entries = blocks.seal_apart(&mut self.buffer);
            self.flush()?;
            self.file.write_at(self.offset, &entries)?;
            self.offset += entries.len() as u64;
        } else if BLOCK_BYTES <= blocks.pending_bytes() {
            blocks.seal(&mut self.buffer);
        }
        if WRITE_BYTES <= self.buffer.len() { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.file.write_at(self.offset, &self.buffer)?;
        self.offset += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}
