//! Writes the checkpoint of one partition while commands change it: its new key files, and its root under a temporary name.
//!
//! ```text
//! note version and position ─► for each database: buckets, a few per lock ─► its removed keys ─► root, synced
//!                                 changed entries ─► key file, synced ─► merges
//! ```
//! Deliberately not here: when a checkpoint is written, and its installation (`checkpointer.rs`).

use crate::checkpointer::CheckpointError;
use crate::node::Node;
use crate::open::{draft_path, live_segments};
use base::{PartitionId, Reader};
use env::{Clock, File};
use keyspace::checkpoint::{BlockWriter, Header};
use keyspace::key_file::{Filing, KeyFiles, Pending};
use keyspace::{PHYSICAL_DB_COUNT, Partition};
use std::sync::Arc;

/// Buckets written under one lock: about two hundred entries, which take tens of microseconds.
const BUCKETS_PER_LOCK: usize = 32;
/// The same for removed keys.
const KEYS_PER_LOCK: usize = 128;
/// Bytes that are appended to the journal under one lock, for values that have no home there yet. A bucket is never
/// split.
const HOME_BYTES_PER_LOCK: u64 = 64 << 10;
/// Size of a block, and of a write. Between checkpoints, the allocator keeps this much memory.
const BLOCK_BYTES: usize = 64 << 10;
const WRITE_BYTES: usize = 64 << 10;
/// Changed entries are sorted in memory, and written as a key file when they reach this size.
const PENDING_BYTES_MAX: usize = 4 << 20;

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
    pub key_files: KeyFiles,
    pub filings: Vec<Filing>,
    /// The size of the root.
    pub root_bytes: u64,
    /// Bytes of values appended to the journal.
    pub home_bytes: u64,
}

struct DraftWriter<'w> {
    node: &'w Node,
    plan: Plan,
    draft: Draft,
    root: BlockWriter,
    sink: Sink,
    pending: Pending,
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
        let draft = self.begin_draft(id, plan);
        draft.header.encode(&mut sink.buffer);
        let (root, pending) = (BlockWriter::new(self.checkpoints.pieces), Pending::default());
        let mut writer = DraftWriter { node: self, plan, draft, root, sink, pending, between_locks };
        (0..PHYSICAL_DB_COUNT).try_for_each(|db| writer.add_db(db))?;
        writer.write_pending()?;
        let DraftWriter { draft, mut root, mut sink, .. } = writer;
        root.add_key_files(&draft.key_files);
        root.finish(self.journal.content_end(), &mut sink.buffer);
        sink.flush()?;
        sink.file.sync_data().map_err(|error| self.sync_failed(&path, error))?;
        Ok(Draft { root_bytes: sink.offset, ..draft })
    }

    /// Notes where the checkpoint begins, and which key files it continues.
    fn begin_draft(&self, id: PartitionId, plan: Plan) -> Draft {
        let mut key_files = self.key_files_of(id);
        let is_wasteful = {
            let partition = self.keyspace.lock(id);
            key_files.retain_dbs(partition.filed_dbs());
            plan.may_merge && key_files.would_be_wasteful(&partition)
        };
        // All keys are in memory, so writing them again replaces a damaged file, and costs less than a merge of all files.
        let is_whole = plan.filed_bytes_min.is_none() || is_wasteful || !self.verify_key_files(id, &key_files);
        let mut partition = self.keyspace.lock(id);
        if is_whole {
            partition.forget_changes();
            key_files.files.clear();
        }
        if key_files.files.is_empty() {
            key_files.seed = self.hash_seed;
        }
        // The position is read under the lock, so every batch up to this version is before it. It is not
        // `Journal::tail`: a mark there may never become durable, and a restart could then find that the journal
        // ends before the checkpoint starts.
        let (start_version, start) = (partition.version(), self.checkpoint_start());
        let header = Header { partition: id, start_version, start, db_map: partition.db_map() };
        let mut pinned = live_segments(&partition);
        // Homes set while the files are written are at or after the start.
        pinned.retain(|segment| *segment < start.segment.0);
        Draft { header, pinned, key_files, filings: Vec::new(), root_bytes: 0, home_bytes: 0 }
    }
}

impl<'w> DraftWriter<'w> {
    fn lock(&self) -> parking_lot::MutexGuard<'w, Partition> {
        self.node.keyspace.lock(self.draft.header.partition)
    }

    fn add_db(&mut self, db: u8) -> Result<(), CheckpointError> {
        let (filing, is_empty) = {
            let mut partition = self.lock();
            let filing = self.plan.filed_bytes_min.and_then(|bytes_min| Filing::begin(&mut partition, db, bytes_min));
            (filing, partition.index(db).is_empty())
        };
        let Some(mut filing) = filing else {
            self.draft.key_files.retain_dbs(!(1 << db));
            return if is_empty { Ok(()) } else { self.add_buckets(db, None) };
        };
        let keys = loop {
            if filing.is_whole() {
                self.draft.key_files.retain_dbs(!(1 << db));
                self.pending.discard(db);
            }
            self.add_buckets(db, Some(&mut filing))?;
            let mut partition = self.lock();
            match filing.end_scan(&partition) {
                Some(keys) => break keys,
                None => filing = filing.restart(&mut partition),
            }
        };
        self.add_keys(db, &mut filing, &keys)?;
        self.draft.filings.push(filing);
        Ok(())
    }

    /// Writes the entries of one database: with a `filing` the changed ones, and otherwise all.
    fn add_buckets(&mut self, db: u8, mut filing: Option<&mut Filing>) -> Result<(), CheckpointError> {
        let mut cursor = 0;
        loop {
            let (mut partition, before) = (self.lock(), self.progress());
            partition.prefetch_buckets(db, cursor, BUCKETS_PER_LOCK);
            for _ in 0..BUCKETS_PER_LOCK {
                let mut homeless: Vec<Vec<u8>> = Vec::new();
                partition.index(db).scan(cursor, |entry| {
                    homeless.extend(self.root.needs_home(&entry).then(|| entry.key().to_vec()));
                });
                for key in homeless {
                    self.write_home(&mut partition, db, &key);
                }
                cursor = match &mut filing {
                    Some(filing) => filing.add_bucket(&partition, cursor, &mut self.root, &mut self.pending),
                    None => self.root.add_bucket(&partition, db, cursor),
                };
                if cursor == 0 || self.is_enough_since(before) {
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

    /// Writes the `keys` of [`Filing::end_scan`].
    fn add_keys(&mut self, db: u8, filing: &mut Filing, keys: &[u8]) -> Result<(), CheckpointError> {
        let mut reader = Reader::new(keys);
        while !reader.is_empty() {
            let (mut partition, before) = (self.lock(), self.progress());
            for key in std::iter::from_fn(|| reader.bytes().ok()).take(KEYS_PER_LOCK) {
                self.write_home(&mut partition, db, key);
                filing.add_key(&partition, key, &mut self.root, &mut self.pending);
                if self.is_enough_since(before) {
                    break;
                }
            }
            drop(partition);
            self.write_added(db)?;
        }
        Ok(())
    }

    /// The bytes that were appended to the journal, and those that wait for a key file.
    fn progress(&self) -> (u64, usize) {
        (self.draft.home_bytes, self.pending.bytes())
    }

    /// Whether the partition should be unlocked.
    fn is_enough_since(&self, (home_bytes, pending_bytes): (u64, usize)) -> bool {
        home_bytes + HOME_BYTES_PER_LOCK <= self.draft.home_bytes
            || pending_bytes + BLOCK_BYTES <= self.pending.bytes()
            || BLOCK_BYTES <= self.root.pending_bytes()
            || self.root.has_large()
    }

    /// Appends a larger value to the journal, if it has no home there yet. If the journal is full, the value is written into
    /// the checkpoint instead.
    fn write_home(&mut self, partition: &mut Partition, db: u8, key: &[u8]) {
        let place = partition.find(db, key).filter(|place| self.root.needs_home(&partition.index(db).entry(*place)));
        let write = |place| partition.write_home(db, place, &self.node.journal, self.node.clock.wall_ms());
        self.draft.home_bytes += place.and_then(write).unwrap_or(0);
    }

    /// Writes the large values that were postponed under the last lock, and the buffers that are full.
    fn write_added(&mut self, db: u8) -> Result<(), CheckpointError> {
        (self.between_locks)();
        while self.root.has_large() {
            if !self.root.add_pages() {
                let (writer, mut partition) = (self.node.page_writer(), self.lock());
                if !(partition.is_moving_to_pages(db) && partition.continue_paging(db, &writer)) {
                    self.root.add_piece(&mut partition);
                }
            }
            // Lets a waiting thread lock the partition between two pieces of a large value. The unlock is not a
            // fair one, because then no other thread could lock the partition until the waiting one has woken up.
            std::thread::yield_now();
            (self.between_locks)();
            self.sink.take(&mut self.root)?;
        }
        self.sink.take(&mut self.root)?;
        if PENDING_BYTES_MAX <= self.pending.bytes() { self.write_pending() } else { Ok(()) }
    }

    /// Writes the changed entries as a key file, and merges the files as far as that is due.
    fn write_pending(&mut self) -> Result<(), CheckpointError> {
        let (id, key_files) = (self.draft.header.partition, &mut self.draft.key_files);
        if 0 < self.pending.bytes() {
            let file = self.node.write_key_file(id, |writer| Ok(self.pending.write(key_files.seed, writer)?))?;
            key_files.files.push(file);
        }
        while let Some(first) = key_files.due_merge().filter(|_| self.plan.may_merge) {
            self.node.merge_key_files(id, key_files, first)?;
        }
        Ok(())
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
        if BLOCK_BYTES <= blocks.pending_bytes() {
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
