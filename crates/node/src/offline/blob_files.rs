//! The part of `larder check` that is about blobs: every blob must have its files, and no file may be orphaned.
//!
//! ```text
//! checkpoints, end of the journal ─► blobs and their files ─► read every file ─► list all files to find orphans
//! ```
//! A file is *named* while a blob refers to it. A checkpoint may contain some batches of the journal's tail and not
//! others. That is harmless here, because a file is named once and dropped once. So a file is named if a checkpoint or
//! a batch names it, and no batch drops it.
//!
//! Deliberately not here: decoding a blob's record (the caller passes a function for that), checking the journal, which
//! must be intact (`inspect.rs`), and removing anything.

use crate::directory::manifest::{Features, MANIFEST_PATH, Manifest};
use crate::directory::open::{OpenError, checkpoint_path, corrupt_log, io_error, load_checkpoint_into, read_file};
use crate::offline::inspect;
use base::{BlobFileId, PartitionId, Reader};
use blobs::{ReadError, Store};
use env::{Disk, ReadMode};
use journal::{Offline, Position, Record, RecordKind, SegmentId};
use keyspace::index::entry::{EntryRef, Stored};
use keyspace::record::names::{body_key, bucket_of_block, name_in_block};
use keyspace::record::{batch, fetch};
use keyspace::{BODIES_DB, NAMES_DB, Partition, Spilled, Value, checkpoint};
use replication::{Entries, LogEnd};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use values::effect::Effect;
use values::effect::name_block::NameBlockChange;
use values::name_block::NameBlock;

/// The result of reading all blobs.
#[derive(Debug, Default)]
pub struct Report {
    /// What the directory contains, one line per item.
    pub facts: Vec<String>,
    /// Blobs with missing or damaged files, and orphaned files, one line each. They do not prevent a server from
    /// starting.
    pub problems: Vec<String>,
    /// How many of the problems are orphaned files. These come last.
    pub orphan_count: usize,
}

/// Decodes a blob's record into its files, each with its length. Returns `None` for any other record. If the record has
/// only the number of a separately stored file list, the second argument reads that list.
pub type FilesOf = fn(&[u8], &mut dyn FnMut(u64) -> Option<Vec<u8>>) -> Option<Vec<(BlobFileId, u64)>>;

/// The blob file changes in the journal after the checkpoints.
#[derive(Default)]
struct Tail {
    /// The files that were named, each with its blob if that is known.
    kept: BTreeMap<BlobFileId, Named>,
    dropped: BTreeSet<BlobFileId>,
    /// The records whose list of files an earlier batch has stored, by the key of that list. Each has its run's key and its entry. A
    /// checkpoint may lack such a record, because versions move between runs.
    listed: BTreeMap<Vec<u8>, [Vec<u8>; 3]>,
}

/// The blob that a file belongs to.
#[derive(Clone, Default)]
struct Named {
    name: String,
    /// The length of the file, if the blob states it.
    bytes: Option<u64>,
}

/// Reads all blob files in a directory whose journal and checkpoints are intact.
///
/// # Cost
/// Reads every file. Keeps 16 bytes for each in memory.
///
/// # Errors
/// As [`inspect::check`].
pub fn check(disk: &Arc<dyn Disk>, files_of: FilesOf) -> Result<Report, OpenError> {
    let _lock = inspect::lock(disk)?;
    let Some(mut found) = scan(disk, files_of, true)? else { return Ok(Report::default()) };
    found.find_orphans()?;
    Ok(found.report)
}

/// The files that the blobs in a directory need, sorted. No server may be using the directory.
///
/// # Errors
/// As [`inspect::check`].
pub fn needed(disk: &Arc<dyn Disk>, files_of: FilesOf) -> Result<Vec<BlobFileId>, OpenError> {
    let mut ids = scan(disk, files_of, false)?.map_or_else(Vec::new, |found| found.named);
    ids.sort_unstable();
    ids.dedup();
    Ok(ids)
}

/// The end of the log in a member's directory. No server may be using the directory.
///
/// # Errors
/// As [`inspect::check`].
pub fn log_end(disk: &Arc<dyn Disk>, partition_count: u16) -> Result<LogEnd, OpenError> {
    Ok(read_log(&Offline::new(Arc::clone(disk)), replay_start(&**disk, partition_count)?)?.end())
}

/// Where the earliest checkpoint begins. `None` if a partition has none, and so needs the whole journal.
pub(crate) fn replay_start(disk: &dyn Disk, partition_count: u16) -> Result<Option<Position>, OpenError> {
    let mut starts = Vec::new();
    for id in (0..partition_count).map(PartitionId) {
        let bytes = read_file(disk, &checkpoint_path(id))?;
        starts.push(bytes.and_then(|bytes| checkpoint::read_header(&bytes).ok()).map(|header| header.start));
    }
    Ok(starts.into_iter().min().flatten().filter(|start| *start != Position::ZERO))
}

pub(crate) fn read_log(offline: &Offline, start: Option<Position>) -> Result<Entries, OpenError> {
    let (mut entries, mut recorded) = (Entries::new(), Ok(()));
    offline.records(start, |record| recorded = recorded.and_then(|()| entries.add_record(record)))?;
    recorded.map(|()| entries).map_err(|disorder| corrupt_log(&disorder))
}

/// Finds all files that blobs refer to. Returns `None` if the directory cannot have any.
fn scan(disk: &Arc<dyn Disk>, files_of: FilesOf, reads_files: bool) -> Result<Option<Check>, OpenError> {
    let manifest = read_file(&**disk, MANIFEST_PATH)?.and_then(|bytes| Manifest::decode(&bytes).ok());
    // The feature is added to the manifest shortly after the first file is created.
    let has_blobs = |manifest: &Manifest| !reads_files || manifest.features.has(Features::BLOBS) || has_files(disk);
    let Some(manifest) = manifest.filter(has_blobs) else {
        return Ok(None);
    };
    crate::directory::open::adopt_hash_seed(&**disk);
    let mut found = Check {
        disk: Arc::clone(disk),
        offline: Offline::new(Arc::clone(disk)),
        store: Store::new(Arc::clone(disk)),
        files_of,
        is_member: manifest.features.has(Features::CLUSTER),
        is_placed: disk.open(blobs::PLACED_PATH).is_ok(),
        reads_files,
        missing_count: 0,
        tail: Tail::default(),
        named: Vec::new(),
        bytes: 0,
        report: Report::default(),
    };
    let partitions: Vec<PartitionId> = (0..manifest.partition_count).map(PartitionId).collect();
    found.read_tail(&partitions)?;
    partitions.into_iter().try_for_each(|id| found.partition(id))?;
    Ok(Some(found))
}

fn has_files(disk: &Arc<dyn Disk>) -> bool {
    let mut count = 0;
    let listed = Store::new(Arc::clone(disk)).each_settled(|_, _| count += 1);
    0 < count || listed.is_err()
}

struct Check {
    disk: Arc<dyn Disk>,
    offline: Offline,
    store: Arc<Store>,
    files_of: FilesOf,
    /// The directory is that of a member of a cluster.
    is_member: bool,
    /// The member stores only the files placed on it, and the leader tells it which to delete.
    is_placed: bool,
    reads_files: bool,
    /// The number of named files that are only on other members.
    missing_count: u64,
    tail: Tail,
    /// All files that blobs refer to.
    named: Vec<BlobFileId>,
    bytes: u64,
    report: Report,
}

impl Check {
    fn checkpoint(&self, id: PartitionId) -> Result<Option<Partition>, OpenError> {
        let mut partition = Partition::new(id);
        partition.loaded_dbs = 1 << NAMES_DB | 1 << BODIES_DB;
        match load_checkpoint_into(&self.disk, &mut partition) {
            Err(error @ OpenError::Io { .. }) => Err(error),
            loaded => Ok(loaded.ok().flatten().map(|_| partition)),
        }
    }

    fn read_tail(&mut self, partitions: &[PartitionId]) -> Result<(), OpenError> {
        let start = replay_start(&*self.disk, partitions.len() as u16)?;
        let entries = self.is_member.then(|| read_log(&self.offline, start)).transpose()?;
        let (tail, files_of) = (&mut self.tail, self.files_of);
        let first_in = |segment| Position { segment, offset: journal::HEADER_BYTES };
        let mut at = start.unwrap_or(first_in(SegmentId::FIRST));
        self.offline.records(start, |record| {
            // A former leader may have journaled batches that never took effect.
            if entries.as_ref().is_none_or(|entries| entries.owns(at, record.head.term)) {
                tail.apply(record, files_of);
            }
            at.offset += record.stored_bytes;
            if record.head.kind == RecordKind::Seal {
                at = first_in(at.segment.next());
            }
        })?;
        for (id, named) in std::mem::take(&mut self.tail.kept) {
            // A member may lack these files: it fetches them only when it applies its log, and their batches may never
            // be committed.
            self.file(id, &named, self.is_member);
            self.tail.kept.insert(id, named);
        }
        Ok(())
    }

    fn partition(&mut self, id: PartitionId) -> Result<(), OpenError> {
        let Some(partition) = self.checkpoint(id)? else { return Ok(()) };
        let mut files = Vec::new();
        partition.index(NAMES_DB).each(|entry| {
            let Some(bucket) = bucket_of_block(entry.key()) else { return };
            let image = match entry.stored() {
                Stored::Boxed(Value::NameBlock(block)) => block.image().to_vec(),
                // `inspect::check` reports one that cannot be read.
                Stored::Spilled => match self.spilled(id, NAMES_DB, &entry) {
                    Some(image) => image,
                    None => return,
                },
                _ => return,
            };
            let Ok(run) = NameBlock::decode(&image) else { return };
            for (name, record) in (0..run.count()).map(|index| run.at(index)) {
                let mut list = |number| self.body(&partition, &body_key(bucket, number));
                put_files(&mut files, entry.key(), name, (self.files_of)(record, &mut list));
            }
        });
        for (list_key, [key, name, record]) in &self.tail.listed {
            put_files(&mut files, key, name, (self.files_of)(record, &mut |_| self.body(&partition, list_key)));
        }
        files.sort_unstable_by_key(|(id, _)| *id);
        files.dedup_by_key(|(id, _)| *id);
        for (id, named) in files {
            if !self.tail.kept.contains_key(&id) {
                self.file(id, &named, false);
            }
        }
        Ok(())
    }

    /// Reads the body of a small blob, or the file list of a blob with many files.
    fn body(&self, partition: &Partition, key: &[u8]) -> Option<Vec<u8>> {
        let entry = partition.index(BODIES_DB).entry(partition.find(BODIES_DB, key)?);
        match entry.stored() {
            Stored::Inline(bytes) => Some(bytes.to_vec()),
            Stored::Boxed(Value::Bytes(bytes)) => Some(bytes.to_vec()),
            Stored::Spilled => self.spilled(partition.id(), BODIES_DB, &entry),
            _ => None,
        }
    }

    fn spilled(&self, partition: PartitionId, db: u8, entry: &EntryRef<'_>) -> Option<Vec<u8>> {
        let wanted = Spilled::of(partition, db, entry);
        fetch::read_offline(&self.offline, &wanted).ok().map(|image| image.to_vec())
    }

    /// Verifies a named file. With `may_have`, the file may be absent, because its batch may not be committed or
    /// applied.
    fn file(&mut self, id: BlobFileId, named: &Named, may_have: bool) {
        if self.tail.dropped.contains(&id) {
            return;
        }
        self.named.push(id);
        if !self.reads_files {
            return;
        }
        match read(&self.store, id, named.bytes) {
            Ok(bytes) => self.bytes += bytes,
            Err(ReadError::Absent(_)) if may_have || self.is_placed || self.store.will_fetch(id) => {
                self.missing_count += 1;
            }
            Err(what) if named.name.is_empty() => self.report.problems.push(format!("blobs: {what}")),
            Err(what) => self.report.problems.push(format!("the blob {}: {what}", named.name)),
        }
    }

    fn find_orphans(&mut self) -> Result<(), OpenError> {
        self.named.sort_unstable();
        let lost_count = self.report.problems.len();
        let (named, dropped, problems) = (&self.named, &self.tail.dropped, &mut self.report.problems);
        let lacks_any = self.store.lacks_any().map_err(|error| io_error("open", blobs::LACKS_ANY_PATH, error))?;
        let may_have_orphans = lacks_any || self.is_placed;
        let listed = self.store.each_settled(|id, path| {
            // The next start removes the files that the journal's tail has dropped.
            if !may_have_orphans && named.binary_search(&id).is_err() && !dropped.contains(&id) {
                problems.push(format!("{path}: orphaned file, no blob refers to it"));
            }
        });
        listed.map_err(|error| io_error("list", "blobs", error))?;
        self.report.orphan_count = self.report.problems.len() - lost_count;
        let read_count = self.named.len() as u64 - self.missing_count;
        self.report.facts.push(format!("blobs: {read_count} files, {} bytes read back", self.bytes));
        if 0 < self.missing_count {
            let state =
                if self.is_placed { "are on other members" } else { "have not been fetched from other members yet" };
            self.report.facts.push(format!("blobs: {} files {state}", self.missing_count));
        }
        Ok(())
    }
}

impl Tail {
    fn apply(&mut self, record: &Record<'_>, files_of: FilesOf) {
        if !record.head.kind.has_effects() {
            return;
        }
        for batch in batch::batches(&record.head, record.body).iter().flatten() {
            let (mut reader, mut files, mut bodies) = (Reader::new(batch.effects), Vec::new(), BTreeMap::new());
            while !reader.is_empty() {
                match Effect::decode(&mut reader) {
                    Ok((BODIES_DB, Effect::PutString { key, value, .. })) => _ = bodies.insert(key, value),
                    Ok((_, Effect::NameBlock { key, change: NameBlockChange::Put { name, record } })) => {
                        let Some(bucket) = bucket_of_block(key) else { continue };
                        let mut list = |number| {
                            let list_key = body_key(bucket, number);
                            let found = bodies.get(&list_key[..]).map(|list| list.to_vec());
                            if found.is_none() {
                                self.listed.insert(list_key, [key, name, record].map(<[u8]>::to_vec));
                            }
                            found
                        };
                        put_files(&mut files, key, name, files_of(record, &mut list));
                    }
                    Ok((_, Effect::BlobFiles { kept, dropped })) => {
                        self.kept.extend(kept.file_ids().map(|id| (id, Named::default())));
                        self.dropped.extend(dropped.file_ids());
                    }
                    Ok(_) => {}
                    // `inspect::check` does not decode effects. Opening the directory reports this error.
                    Err(_) => return,
                }
            }
            self.kept.extend(files);
        }
    }
}

fn put_files(out: &mut Vec<(BlobFileId, Named)>, key: &[u8], name: &[u8], files: Option<Vec<(BlobFileId, u64)>>) {
    let bucket = bucket_of_block(key).unwrap_or_default();
    for (id, bytes) in files.unwrap_or_default() {
        let name = format!("{}/{}", String::from_utf8_lossy(bucket), name_in_block(key, name));
        out.push((id, Named { name, bytes: Some(bytes) }));
    }
}

/// Reads a whole blob file, and returns the length of its data. `bytes` is the expected length, if it is known.
///
/// # Errors
/// The file is missing, damaged, or cannot be read.
pub fn read(store: &Store, id: BlobFileId, bytes: Option<u64>) -> Result<u64, ReadError> {
    let file = store.open(id)?;
    if bytes.is_some_and(|bytes| bytes != file.data_bytes()) {
        return Err(ReadError::Damaged { id, offset: file.data_bytes(), what: "the length does not match the blob's" });
    }
    let mut block = Vec::new();
    (0..file.block_count()).try_for_each(|index| file.read_block(index, &mut block, ReadMode::Wait))?;
    Ok(file.data_bytes())
}
