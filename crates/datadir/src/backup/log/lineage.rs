//! Finds out whether a backup and a chain have the same writes. Their positions do not tell: a volume snapshot has the stream of
//! its original, and counts on from the same position.
//!
//! ```text
//! chain    … 7 8 │ 9 10 11 12      the last batch up to the position of the backup must be the same in both
//! backup   … 7 8 │ 9'10'
//! ```
//! A batch has the millisecond in which it ran. So two servers that have the same batch also have the same earlier ones.
//!
//! Invariant: only intact files prove a difference. The restore itself reports the damage that matters to it.

use super::{Backup, Chain};
use crate::backup::checksum::{Checksum, Extent};
use crate::backup::destination::Destination;
use crate::backup::error::Error;
use crate::backup::file_list::{FileList, LIST_PATH};
use crate::backup::storage::Storage;
use crate::files::segment_number;
use crate::layout::dir_of;
use journal::{HEADER_BYTES, Offline, Position, Record, RecordHead, RecordKind, SegmentId, segment_path};
use node::OpenError;
use replication::{Entry, EntryRecord, MEMBERS_PATH};
use std::path::Path;
use std::sync::Arc;

/// So many chunks are searched for the last batch. Each election in an idle cluster adds one without batches.
pub(super) const CHUNKS_MAX: usize = 64;
/// The same for the segments of a backup.
const SEGMENTS_MAX: usize = 4;

/// The result of a comparison. The greatest one of all shards counts for a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lineage {
    /// The backup agrees with all that the intact files of the chain have.
    Same,
    /// One of them lacks the records to compare, as after a compaction.
    Unknown,
    /// They have different writes.
    Different,
}

/// What identifies a batch in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// The index of its entry, or where it ends in the journal.
    pub position: u64,
    time_ms: i64,
    body: Checksum,
}

impl Fingerprint {
    /// That of the record with `head` and `body`.
    pub fn of(position: u64, head: &RecordHead, body: &[u8]) -> Fingerprint {
        Fingerprint { position, time_ms: head.time.0, body: Checksum::of(body) }
    }
}

/// What a chain or a backup knows about its last batch up to some position.
#[derive(Clone, Copy, Debug)]
enum Last {
    /// It is this one.
    Batch(Fingerprint),
    /// There is none after this position.
    NoneAfter(u64),
}

impl Last {
    /// The earliest position about which it says something.
    fn first_known(self) -> u64 {
        match self {
            Last::Batch(batch) => batch.position,
            Last::NoneAfter(position) => position + 1,
        }
    }
}

fn compare(in_chain: Last, in_backup: Last) -> Lineage {
    match (in_chain, in_backup) {
        (Last::Batch(one), Last::Batch(other)) if one != other => Lineage::Different,
        (Last::NoneAfter(position), Last::Batch(batch)) if position < batch.position => Lineage::Different,
        (Last::NoneAfter(_), Last::Batch(_)) => Lineage::Unknown,
        (_, Last::NoneAfter(position)) if in_chain.first_known() <= position => Lineage::Unknown,
        (Last::Batch(_), Last::NoneAfter(_)) => Lineage::Different,
        _ => Lineage::Same,
    }
}

/// Compares the backups of one shard with one of its chains.
pub(super) struct Comparison<'c> {
    pub storage: &'c Storage,
    pub shard: u32,
    pub chain: &'c Chain,
    /// The backups, with their positions in this shard.
    pub backups: &'c [Backup],
    /// The directory of the restore, which holds some segments meanwhile.
    pub data_dir: &'c Path,
}

impl Comparison<'_> {
    /// Compares `backup` with the chain, which was written up to its time at least.
    pub fn run(&self, backup: &Backup) -> Result<Lineage, Error> {
        match self.compare_intact(backup) {
            Err(Error::Damaged(_)) => Ok(Lineage::Same),
            compared => compared,
        }
    }

    fn compare_intact(&self, backup: &Backup) -> Result<Lineage, Error> {
        let tip = self.chain.tip;
        let Some(position) = backup.position().filter(|_| backup.taken != self.chain.begun) else {
            return Ok(Lineage::Same);
        };
        if tip.end.position < position
            && backup.first_ms() < tip.until_ms
            && let Last::Batch(last) = self.last_in_backup(backup, position, tip.end.position + 1)?
            && tip.end.position < last.position
            && last.time_ms < tip.until_ms
        {
            // The chain has gone on for a while without this write.
            return Ok(Lineage::Different);
        }
        let limit = position.min(tip.end.position);
        let in_chain = self.last_in_chain(limit)?;
        Ok(compare(in_chain, self.last_in_backup(backup, limit, in_chain.first_known())?))
    }

    /// The last batch up to `limit` in the chain, or else in the backup that it began with.
    fn last_in_chain(&self, limit: u64) -> Result<Last, Error> {
        let mut unread_end = limit;
        for start in self.chain.starts.iter().rev().filter(|start| **start < limit).take(CHUNKS_MAX) {
            let chunk = match self.chain.chunk(self.storage, *start) {
                Ok(chunk) if unread_end <= chunk.head.end.position => chunk,
                Ok(_) | Err(Error::Damaged(_)) => break,
                Err(error) => return Err(error),
            };
            if let Some(batch) = chunk.batches().take_while(|batch| batch.position <= limit).last() {
                return Ok(Last::Batch(Fingerprint::of(batch.position, &batch.head, batch.body)));
            }
            unread_end = *start;
        }
        let is_first = |backup: &&Backup| {
            backup.taken == self.chain.begun && self.chain.position_of(backup).is_some_and(|end| unread_end <= end)
        };
        match self.backups.iter().find(is_first) {
            Some(first) => self.last_in_backup(first, unread_end, 0),
            None => Ok(Last::NoneAfter(unread_end)),
        }
    }

    /// The last batch up to `limit` in the journal of `backup`. The search need not go back beyond the position `oldest`.
    fn last_in_backup(&self, backup: &Backup, limit: u64, oldest: u64) -> Result<Last, Error> {
        search_segments(self.storage, backup, self.shard, limit, oldest, self.data_dir)
    }
}

/// The last batch of a shard other than 0 in `backup`, if it still has that record. `scratch_dir` is an empty directory.
pub fn last_batch(
    storage: &Storage,
    backup: &Backup,
    shard: u32,
    scratch_dir: &Path,
) -> Result<Option<Fingerprint>, Error> {
    let Some(head) = backup.shards.get(&shard) else { return Ok(None) };
    Ok(match search_segments(storage, backup, shard, head.end.position, 0, scratch_dir)? {
        Last::Batch(batch) => Some(batch),
        Last::NoneAfter(_) => None,
    })
}

/// As [`Comparison::last_in_backup`]. `data_dir` has no data, and holds some segments meanwhile.
fn search_segments(
    storage: &Storage,
    backup: &Backup,
    shard: u32,
    limit: u64,
    oldest: u64,
    data_dir: &Path,
) -> Result<Last, Error> {
    let list_path = format!("{}/{LIST_PATH}", backup.name);
    let list = FileList::decode(&storage.read(&list_path)?, &storage.locate(&list_path))?;
    let is_member = list.files.contains_key(MEMBERS_PATH);
    let prefix = if shard == 0 { String::new() } else { format!("{}/", dir_of(Path::new(""), shard).display()) };
    let number_of = |path: &String| segment_number(path.strip_prefix(&prefix)?);
    let newest = list.files.keys().filter_map(number_of).max().unwrap_or(0);
    let mut scratch = Destination::create(data_dir)?;
    let mut last = Last::NoneAfter(limit);
    for segment in (0..=newest).rev().take(SEGMENTS_MAX).map(SegmentId) {
        let path = format!("{prefix}{}", segment_path(segment));
        let Some(checksum) = list.files.get(&path) else { break };
        let copy = scratch.add_file(segment_path(segment))?;
        storage.download(&format!("{}/{path}", backup.name), &copy)?;
        checksum.verify(&copy, Extent::Whole, None)?;
        let mut scan = Scan::new(segment, is_member);
        let journal = Offline::new(Arc::clone(&scratch.disk));
        journal.records(None, |record| scan.note(record)).map_err(OpenError::from)?;
        last = scan.last(limit);
        if matches!(last, Last::Batch(_)) || last.first_known() <= oldest {
            break;
        }
    }
    Ok(last)
}

/// Reads consecutive segments up to the end of a backup.
struct Scan {
    is_member: bool,
    /// No record from here on is missing.
    begin: Position,
    /// Where the next record starts.
    at: Position,
    /// Each batch with its start and its term. Its position is that of a single node.
    batches: Vec<(Position, u64, Fingerprint)>,
    /// The entries of a member, without gaps.
    entries: Vec<Entry>,
}

impl Scan {
    fn new(segment: SegmentId, is_member: bool) -> Scan {
        let begin = Position { segment, offset: HEADER_BYTES };
        Scan { is_member, begin, at: begin, batches: Vec::new(), entries: Vec::new() }
    }

    fn note(&mut self, record: &Record<'_>) {
        let start = self.at;
        self.at.offset += record.stored_bytes;
        if record.head.kind.has_effects() {
            self.batches.push((start, record.head.term, Fingerprint::of(self.at.to_raw(), &record.head, record.body)));
        } else if let Some(EntryRecord { entry, .. }) = EntryRecord::of(record) {
            self.entries.truncate(self.entries.partition_point(|earlier| earlier.index < entry.index));
            if self.entries.last().is_some_and(|previous| previous.index + 1 != entry.index) {
                self.entries.clear();
            }
            self.entries.push(entry);
        } else if record.head.kind == RecordKind::Gap {
            self.begin = self.at;
            self.batches.clear();
        } else if record.head.kind == RecordKind::Seal {
            self.at = Position { segment: start.segment.next(), offset: HEADER_BYTES };
        }
    }

    /// The last batch up to `limit`.
    fn last(&self, limit: u64) -> Last {
        if !self.is_member {
            let found = self.batches.iter().map(|(.., batch)| *batch).rfind(|batch| batch.position <= limit);
            return found.map_or(Last::NoneAfter(self.begin.to_raw().min(limit)), Last::Batch);
        }
        let mut unread_end = limit;
        for entry in self.entries.iter().rev().skip_while(|entry| limit < entry.index) {
            if entry.index != unread_end {
                break;
            }
            let index_of = |at: Position| self.batches.partition_point(|(start, ..)| *start < at);
            let mut in_range = self.batches.get(index_of(entry.start)..index_of(entry.end)).into_iter().flatten();
            if let Some((.., batch)) = in_range.rfind(|(_, term, _)| *term == entry.term) {
                return Last::Batch(Fingerprint { position: entry.index, ..*batch });
            }
            if entry.start < entry.end && entry.start < self.begin {
                break;
            }
            unread_end = entry.index.saturating_sub(1);
        }
        Last::NoneAfter(unread_end)
    }
}
