//! Reads the committed batches of a running node from its journal.
//!
//! A member's index of the log forgets old entries, and all before the last checkpoint at a restart. So this reads the records
//! that state the entries, in the segments that the node keeps for the archive.
//!
//! Invariant: an entry is returned only if it is committed, and follows the previous one by index and term.

use base::TimeMs;
use cluster::member::view::await_applied;
use datadir::backup::blob_archive::Named;
use datadir::backup::checksum::Checksum;
use datadir::backup::error::{At, Error};
use datadir::backup::log::chunk::{Chunk, Head, Mark};
use datadir::backup::log::lineage::Fingerprint;
use datadir::backup::log::{server_id, splits};
use env::{Disk, RealDisk};
use journal::{HEADER_BYTES, Journal, Position, Record, SegmentId, segment_path};
use keyspace::Share;
use node::manifest::Features;
use node::{Node, blob_files};
use replication::{Entry, EntryRecord, LogEnd};
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// A chunk of a cluster ends after so many bytes or blob files. That of a single node has at most one segment.
const CHUNK_BYTES_MAX: usize = 32 << 20;
const CHUNK_FILES_MAX: usize = 1_000;
/// The mark of a single node has the checksum of so many bytes.
const CHECKED_BYTES_MAX: u32 = 4 << 10;

fn first_in(segment: SegmentId) -> Position {
    Position { segment, offset: HEADER_BYTES }
}

fn gap() -> Error {
    Error::Damaged("the journal no longer has the writes that follow the archive".to_owned())
}

fn journal_error(error: journal::Error) -> Error {
    match error {
        journal::Error::SegmentUnknown { .. } => gap(),
        error => Error::Open(error.into()),
    }
}

fn scan(journal: &Journal, range: Range<Position>, mut visit: impl FnMut(Position, &Record<'_>)) -> Result<(), Error> {
    let scanned = journal.scan_range(range, &mut |at, record| {
        visit(at, record);
        Ok(())
    });
    scanned.map_err(journal_error)
}

/// The mark of a position in the journal of the single node in `dir`.
fn mark_at(dir: &Path, at: Position) -> Result<Mark, Error> {
    let (path, start) = (dir.join(segment_path(at.segment)), at.offset.saturating_sub(CHECKED_BYTES_MAX));
    let mut bytes = vec![0; (at.offset - start) as usize];
    match File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, u64::from(start))) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(gap()),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(Error::Diverged),
        read => read.at(&path).map(|()| Mark { position: at.to_raw(), check: Checksum::of(&bytes).crc }),
    }
}

/// The features that the node's batches may use.
pub fn features_of(node: &Node, data_dir: &Path) -> Result<Features, Error> {
    // A member may have accepted features that its cluster has not enabled.
    let used = datadir::backup::read_manifest(data_dir)?.features.without(Features::NEGOTIATED);
    Ok(used.with(node.features.all()))
}

/// The position file for the backup in `draft`, whose journal was copied before `copied_ms` and ends at `end`.
///
/// On a member, the position is the last entry in the backup. It is left unknown if that entry is not committed soon.
pub fn position_of_backup(
    node: &Node,
    history: u128,
    draft: &Path,
    end: Position,
    copied_ms: i64,
) -> Result<Vec<u8>, Error> {
    let end = match &node.cluster {
        None => mark_at(draft, end)?,
        Some(cluster) => {
            let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(draft).at(draft)?);
            let LogEnd { index, term } = blob_files::log_end(&disk, node.manifest.partition_count)?;
            // After an election, another entry may have taken its place. For a storage member, the leader has checked that.
            let is_committed = !node.has_keys() || await_applied(cluster, index).is_some_and(|last| last.term == term);
            if is_committed { Mark { position: index, check: term } } else { Mark::default() }
        }
    };
    Ok(Head { stream: server_id(node) ^ history, end, until_ms: copied_ms, ..Head::default() }.encode_end())
}

/// Adds the batches of a single node to `chunk`, up to `durable` or the end of a segment.
pub fn read_journal(
    node: &Node,
    data_dir: &Path,
    durable: Position,
    chunk: &mut Chunk,
    named: &mut Named,
) -> Result<(), Error> {
    let start = Position::from_raw(chunk.head.end.position);
    if durable < start || mark_at(data_dir, start)? != chunk.head.end {
        return Err(Error::Diverged);
    }
    let end = durable.min(first_in(start.segment.next()));
    scan(&node.journal, start..end, |at, record| {
        if record.head.kind.has_effects() {
            chunk.push(at.to_raw() + u64::from(record.stored_bytes), record);
            named.note_record(record);
        }
    })?;
    chunk.head.end = mark_at(data_dir, end)?;
    Ok(())
}

/// Fails with `Diverged` unless `last` is the last batch in a member's `entries`, or they have none if it is `None`. It fails
/// with `Damaged` if the journal no longer has these entries.
///
/// The index and term of an entry do not prove that: two copies of a cluster elect leaders for the same terms. But a batch has
/// the millisecond in which it ran.
pub fn ensure_ends_with(
    journal: &Journal,
    entries: RangeInclusive<u64>,
    last: Option<Fingerprint>,
) -> Result<(), Error> {
    let mut reader = EntryReader::after(journal, Mark { position: entries.start().saturating_sub(1), check: 0 })?;
    reader.is_term_known = false;
    let mut is_same = last.is_none();
    while reader.last.position < *entries.end() {
        let entry = reader.next(journal, *entries.end())?.ok_or_else(gap)?;
        let read = entry.each_record(journal, Position::ZERO, &mut |_, record| {
            is_same = last == Some(Fingerprint::of(entry.index, &record.head, record.body));
            Ok(())
        });
        read.map_err(journal_error)?;
    }
    reader.check_generation(journal)?;
    if is_same { Ok(()) } else { Err(Error::Diverged) }
}

/// The batch with which a shard began to serve.
pub struct Activation {
    /// The entry before it.
    pub after: Mark,
    pub time: TimeMs,
    pub share: Share,
}

/// Finds the activation of a shard among its entries up to `applied`. `None` if the journal no longer has it.
pub fn find_activation(journal: &Journal, applied: u64) -> Result<Option<Activation>, Error> {
    // Entry 1 has no such record. The segments before entry 2 may be the parent's, with the entries of another log.
    let mut reader = EntryReader::after(journal, Mark { position: 1, check: 0 })?;
    reader.scan_to(journal, journal.tail().min(first_in(reader.scanned.segment.next())))?;
    // The records of the first entry may be in a segment that is gone.
    let Some(first) = reader.pending.pop_front() else { return Ok(None) };
    reader.last = Mark { position: first.entry.index, check: first.entry.term };
    let mut found = None;
    while found.is_none() && reader.last.position < applied {
        let after = reader.last;
        let Some(entry) = reader.next(journal, applied)? else { break };
        let read = entry.each_record(journal, Position::ZERO, &mut |_, record| {
            let share = splits::activated_share(&record.head, record.body);
            found = found.take().or(share.map(|share| Activation { after, time: record.head.time, share }));
            Ok(())
        });
        read.map_err(journal_error)?;
    }
    reader.check_generation(journal).map(|()| found)
}

/// Reads the committed entries of a member, in order.
#[derive(Clone, Debug)]
pub struct EntryReader {
    /// The last entry that was read.
    pub last: Mark,
    /// If not, the next entry may follow one of any term.
    is_term_known: bool,
    /// The following entries need no segment before this one. `None` until an entry was read.
    pub needed: Option<SegmentId>,
    /// The journal was scanned up to here.
    scanned: Position,
    /// The entries after `last` that the scan has found. The last ones may still be superseded.
    pending: VecDeque<EntryRecord>,
    /// The greatest index that a scanned record states as committed.
    commit: u64,
    /// The [`Journal::generation`] to which the positions refer.
    generation: u64,
}

impl EntryReader {
    /// A reader for the entries after `last`.
    ///
    /// # Cost
    /// Reads the journal backwards until it finds that entry.
    pub fn after(journal: &Journal, last: Mark) -> Result<EntryReader, Error> {
        let (generation, end, segments) = (journal.generation(), journal.written(), journal.segments());
        let mut segment = end.segment;
        loop {
            // The record of the next entry comes after all records with a lower index.
            let mut is_found = false;
            scan(journal, first_in(segment)..end.min(first_in(segment.next())), |_, record| {
                is_found |= EntryRecord::of(record).is_some_and(|stated| stated.entry.index <= last.position + 1);
            })?;
            match segments.iter().find(|earlier| earlier.id.next() == segment) {
                Some(earlier) if !is_found => segment = earlier.id,
                _ => break,
            }
        }
        Ok(EntryReader {
            last,
            is_term_known: true,
            needed: None,
            scanned: first_in(segment),
            pending: VecDeque::new(),
            commit: 0,
            generation,
        })
    }

    /// Fails if a snapshot has replaced the journal, so that what was read may be other records.
    fn check_generation(&self, journal: &Journal) -> Result<(), Error> {
        if journal.generation() == self.generation { Ok(()) } else { Err(gap()) }
    }

    /// The next committed entry. The member has applied the entries up to `applied`.
    fn next(&mut self, journal: &Journal, applied: u64) -> Result<Option<Entry>, Error> {
        let index = self.last.position + 1;
        if self.commit < index {
            let end = journal.tail();
            while self.commit < index && self.scanned < end {
                self.scan_to(journal, end.min(first_in(self.scanned.segment.next())))?;
            }
            if self.commit < index {
                // The scan has seen every record that the member wrote before it applied these entries.
                self.commit = self.commit.max(applied);
            }
        }
        if self.commit < index {
            return Ok(None);
        }
        let stated = self.pending.pop_front().filter(|stated| stated.entry.index == index).ok_or_else(gap)?;
        if std::mem::replace(&mut self.is_term_known, true) && stated.previous_term != self.last.check {
            return Err(Error::Diverged);
        }
        self.last = Mark { position: index, check: stated.entry.term };
        self.needed = Some(stated.entry.end.segment);
        Ok(Some(stated.entry))
    }

    fn scan_to(&mut self, journal: &Journal, end: Position) -> Result<(), Error> {
        scan(journal, self.scanned..end, |_, record| {
            let Some(stated) = EntryRecord::of(record) else { return };
            self.pending.truncate(self.pending.partition_point(|earlier| earlier.entry.index < stated.entry.index));
            self.pending.extend((self.last.position < stated.entry.index).then_some(stated));
            self.commit = self.commit.max(stated.commit);
        })?;
        self.scanned = end;
        Ok(())
    }

    /// Skips the entries up to `mark`, as far as they are committed here. Returns whether it has reached `mark`.
    pub fn skip_to(&mut self, journal: &Journal, applied: u64, mark: Mark) -> Result<bool, Error> {
        while self.last.position < mark.position {
            if self.next(journal, applied)?.is_none() {
                return self.check_generation(journal).map(|()| false);
            }
        }
        self.check_generation(journal)?;
        if self.last == mark { Ok(true) } else { Err(Error::Diverged) }
    }

    /// Adds entries to `chunk` until it is full, or has those up to `applied`.
    pub fn read(&mut self, journal: &Journal, applied: u64, chunk: &mut Chunk, named: &mut Named) -> Result<(), Error> {
        while self.last.position < applied && chunk.bytes() < CHUNK_BYTES_MAX && named.kept.len() < CHUNK_FILES_MAX {
            let Some(entry) = self.next(journal, applied)? else { break };
            let read = entry.each_record(journal, Position::ZERO, &mut |_, record| {
                chunk.push(entry.index, record);
                named.note_record(record);
                Ok(())
            });
            read.map_err(journal_error)?;
            chunk.head.end = self.last;
        }
        self.check_generation(journal)
    }
}
