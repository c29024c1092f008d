//! Recovery across a split (ADR 0078).
//!
//! ```text
//! parent's chain   … ─► the deciding batch ─► …
//!                    └► a copy of the parent ─► without what stays there ─► child's chain, from its activation on
//! CHAIN/STREAM.SHARE.START.origin            empty; the chain begins with the activation of its shard
//! ```
//! The deciding batch flushes exactly the tables that move. So the copy flushes all others, but keeps the function libraries.
//!
//! Invariant: every batch of the child has a later version than that flush. A replay would otherwise skip it.

use super::Chain;
use crate::backup::appender::Appender;
use crate::backup::blob_archive::Named;
use crate::backup::destination::Destination;
use crate::backup::error::{At, Error};
use crate::backup::inventory::{entries_of, segments_in};
use crate::backup::storage::Storage;
use crate::backup::time::Until;
use crate::backup::versions;
use crate::layout::dir_of;
use base::number::{format_i64, parse_i64, parse_u64};
use base::{BlobFileId, PartitionId, Reader, TimeMs, Version};
use journal::{Offline, RecordHead, RecordKind, SegmentId, segment_path};
use keyspace::record::batch::{self, Batch};
use keyspace::shard::share::{SHARE_ROW, SPLIT_ROW};
use keyspace::{CATALOG_PARTITION, PHYSICAL_DB_COUNT, Share};
use node::OpenError;
use node::cluster::files::COPIED_DIRS;
use node::key_files::is_key_file;
use node::stored_share::each_catalog_row;
use replication::{FEATURES_PATH, LogEnd, MEMBERS_PATH, VOTE_PATH};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use values::databases::{CATALOG_DB, LIBRARY_DB};
use values::effect::{self, Effect};

/// A record drops at most so many blob files.
const DROPPED_FILES_MAX: usize = 10_000;

/// How the shard of a chain has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The stream of shard 0.
    pub stream: u128,
    /// The share with which the shard was activated.
    pub share: Share,
    /// The position before its activation.
    pub start: u64,
}

impl Origin {
    /// Writes the note.
    pub fn write(self, storage: &Storage, chain: &Chain) -> Result<(), Error> {
        let Origin { stream, share, start } = self;
        storage.replace(&format!("{}/{stream:032x}.{:x}.{start:016x}.origin", chain.dir, share.bits()), Vec::new())
    }

    /// Parses the name of a file in the directory of a chain.
    pub(super) fn parse(name: &str) -> Option<Origin> {
        let (stream, rest) = name.strip_suffix(".origin")?.split_once('.')?;
        let (share, start) = rest.split_once('.')?;
        Some(Origin {
            stream: u128::from_str_radix(stream, 16).ok()?,
            share: Share::from_bits(u64::from_str_radix(share, 16).ok()?),
            start: u64::from_str_radix(start, 16).ok()?,
        })
    }
}

/// Whether a chain of `shard` begins with its activation, in the history whose shard 0 has `stream`.
pub fn has_origin(storage: &Storage, shard: u32, stream: u128) -> Result<bool, Error> {
    Ok(chain_with_origin(storage, shard, stream)?.is_some())
}

/// That chain.
pub(in crate::backup) fn chain_with_origin(
    storage: &Storage,
    shard: u32,
    stream: u128,
) -> Result<Option<Chain>, Error> {
    let mut chains = Chain::all(storage, shard)?.into_iter();
    Ok(chains.find(|chain| chain.origin.is_some_and(|origin| origin.stream == stream)))
}

/// The steps of splits that a recovery has come across.
#[derive(Default)]
pub(in crate::backup) struct Steps {
    /// The new shards in the catalog, each with the time from which it is named as serving.
    pub(in crate::backup) planned: BTreeMap<u32, Option<TimeMs>>,
    /// When each new shard was split off.
    pub(in crate::backup) decided: BTreeMap<u32, TimeMs>,
}

impl Steps {
    /// Notes that the catalog has a row for `shard` at `time`.
    pub(in crate::backup) fn note_row(&mut self, (shard, is_complete): (u32, bool), time: TimeMs) {
        let published = self.planned.entry(shard).or_default();
        *published = published.or(is_complete.then_some(time));
    }

    /// The earliest step whose previous step is missing. The archives of the parent and of shard 0 may end at different times, and
    /// the clocks of their leaders may differ. `existed` tells the shards that need no decision.
    pub(in crate::backup) fn first_partial(&self, existed: impl Fn(u32) -> bool) -> Option<TimeMs> {
        let unplanned = self.decided.iter().filter(|(shard, _)| !self.planned.contains_key(shard));
        let is_known = |shard: &u32| self.decided.contains_key(shard) || existed(*shard);
        let undecided = self.planned.iter().filter(|(shard, _)| !is_known(shard)).filter_map(|(_, at)| *at);
        unplanned.map(|(_, at)| *at).chain(undecided).min()
    }
}

/// The shards that a record of shard 0 lists in the catalog, and whether each serves.
pub(in crate::backup) fn listed_shards(head: &RecordHead, body: &[u8]) -> Vec<(u32, bool)> {
    let mut listed = Vec::new();
    each_catalog_row(head, body, |name, value| listed.extend(sharding::shard_in_row(name, value)));
    listed
}

/// The share and the child that a record stores.
fn stored_in(head: &RecordHead, body: &[u8]) -> (Option<Share>, Option<u32>) {
    let (mut share, mut child) = (None, None);
    each_catalog_row(head, body, |name, value| match name {
        SHARE_ROW => share = parse_u64(value).map(Share::from_bits),
        SPLIT_ROW => child = parse_i64(value).and_then(|number| u32::try_from(number).ok()),
        _ => {}
    });
    (share, child)
}

/// The share that a record of a child activates.
pub fn activated_share(head: &RecordHead, body: &[u8]) -> Option<Share> {
    let (share, child) = stored_in(head, body);
    share.filter(|_| child.is_none())
}

/// The child whose split a record of its parent decides.
pub fn decided_child(head: &RecordHead, body: &[u8]) -> Option<u32> {
    stored_in(head, body).1
}

/// The error for a split at `time` that a recovery cannot repeat.
pub(super) fn refusal(time: TimeMs) -> Error {
    let [at, before] = [0, 1].map(|earlier_ms| Until::Millisecond(time.0 - earlier_ms));
    Error::Refused(format!(
        "a shard was split at {at}, and the archive lacks a part of that split. Use `--until {before}`, or a time after the \
         next backup, which the cluster writes after each split"
    ))
}

/// A shard that a recovery has split off.
pub(in crate::backup) struct Child {
    pub(super) shard: u32,
    pub(super) time: TimeMs,
    pub(super) log_end: LogEnd,
    /// The version of each partition.
    versions: Vec<Version>,
}

/// The directory of a parent, whose journal is closed right before the deciding batch.
pub(super) struct Parent<'p> {
    pub(super) relative: &'p Path,
    pub(super) log_end: LogEnd,
    pub(super) partition_count: u16,
}

impl Child {
    /// Creates the directory of `shard`, without its manifest. `head` and `body` are the deciding batch.
    pub(super) fn create(
        destination: &mut Destination,
        parent: &Parent<'_>,
        (shard, share): (u32, Share),
        (head, body): (&RecordHead, &[u8]),
    ) -> Result<Child, Error> {
        let relative = dir_of(Path::new(""), shard);
        copy_files(destination, parent.relative, &relative)?;
        let dir = destination.dir.join(&relative);
        let child = Child::split_copy(&dir, (parent.log_end, parent.partition_count), (shard, share), (head, body));
        destination.add_segments(&relative).and(child)
    }

    /// Turns `dir`, which is a copy of the parent with this end of the log, into the directory of `shard`.
    pub(in crate::backup) fn split_copy(
        dir: &Path,
        (log_end, partition_count): (LogEnd, u16),
        (shard, share): (u32, Share),
        (head, body): (&RecordHead, &[u8]),
    ) -> Result<Child, Error> {
        let (versions, blob_files) = read_tail(dir, partition_count)?;
        let mut child = Child { shard, time: head.time, log_end, versions };
        let mut out = Appender::open(dir, Some(log_end))?;
        let written = child.write_split(&mut out, share, &moved_tables(head, body), &blob_files);
        child.log_end = written.and_then(|()| out.close()).map_err(OpenError::from)?.unwrap_or(log_end);
        Ok(child)
    }

    fn write_split(
        &mut self,
        out: &mut Appender,
        share: Share,
        moved: &BTreeSet<(PartitionId, u8)>,
        blob_files: &[BlobFileId],
    ) -> Result<(), journal::Error> {
        for dropped in blob_files.chunks(DROPPED_FILES_MAX) {
            let mut effects = Vec::new();
            effect::name_block::put_blob_files(&mut effects, &[], dropped);
            self.write(out, CATALOG_PARTITION, &effects)?;
        }
        for id in (0..self.versions.len() as u16).map(PartitionId) {
            let mut effects = Vec::new();
            for db in (0..PHYSICAL_DB_COUNT).filter(|db| *db != LIBRARY_DB && !moved.contains(&(id, *db))) {
                effect::put_flush(&mut effects, db);
            }
            self.write(out, id, &effects)?;
        }
        let mut effects = Vec::new();
        effect::put_string(&mut effects, CATALOG_DB, SHARE_ROW, None, format_i64(share.bits() as i64).as_bytes());
        self.write(out, CATALOG_PARTITION, &effects)
    }

    fn write(&mut self, out: &mut Appender, partition: PartitionId, effects: &[u8]) -> Result<(), journal::Error> {
        let version = &mut self.versions[partition.index()];
        *version = version.next();
        out.push(
            RecordHead { kind: RecordKind::Batch, partition, version: *version, time: self.time, term: 0 },
            effects,
        )
    }

    /// Refuses a record of its chain that a replay would skip. The parent must have written many millions of batches during the split.
    pub(super) fn ensure_later(&self, head: &RecordHead, body: &[u8]) -> Result<(), Error> {
        let is_later = |batch: &Batch<'_>| self.versions.get(batch.partition.index()) < Some(&batch.version);
        if batch::batches(head, body).iter().flatten().all(is_later) { Ok(()) } else { Err(refusal(self.time)) }
    }
}

/// The tables that a deciding batch flushes.
fn moved_tables(head: &RecordHead, body: &[u8]) -> BTreeSet<(PartitionId, u8)> {
    let mut moved = BTreeSet::new();
    for batch in batch::batches(head, body).iter().flatten() {
        let mut reader = Reader::new(batch.effects);
        while let Ok((db, effect)) = Effect::decode(&mut reader) {
            moved.extend(matches!(effect, Effect::FlushDb).then_some((batch.partition, db)));
        }
    }
    moved
}

/// Copies the files of a replica. Those that no longer change are linked.
fn copy_files(destination: &mut Destination, from: &Path, to: &Path) -> Result<(), Error> {
    let source = destination.dir.join(from);
    // The last segment may be an unused one.
    let open: Vec<String> = segments_in(&source)?.into_iter().rev().take(2).map(SegmentId).map(segment_path).collect();
    let mut paths = Vec::from([MEMBERS_PATH, VOTE_PATH, FEATURES_PATH].map(str::to_owned));
    paths.retain(|path| source.join(path).exists());
    for dir in COPIED_DIRS {
        let names = entries_of(&source.join(dir))?;
        paths.extend(names.iter().filter_map(|path| Some(format!("{dir}/{}", path.file_name()?.to_str()?))));
    }
    for path in paths {
        let (original, copy) = (source.join(&path), destination.add_file(to.join(&path))?);
        if is_key_file(&path) || (path.starts_with(journal::JOURNAL_DIR) && !open.contains(&path)) {
            crate::files::link_or_copy(&original, &copy).at(&copy)?;
        } else {
            fs::copy(&original, &copy).at(&copy)?;
        }
        fs::File::open(&copy).and_then(|file| file.sync_all()).at(&copy)?;
    }
    Ok(())
}

/// The version of each partition, and the blob files that a replay would ask for.
fn read_tail(dir: &Path, partition_count: u16) -> Result<(Vec<Version>, Vec<BlobFileId>), Error> {
    let (mut versions, start) = versions::read_checkpoints(dir, partition_count)?;
    let mut named = Named::default();
    let read = Offline::new(crate::data_dir::existing(dir)?).records(start, |record| {
        named.note_record(record);
        for batch in batch::batches(&record.head, record.body).iter().flatten() {
            versions.get_mut(batch.partition.index()).into_iter().for_each(|last| *last = batch.version.max(*last));
        }
    });
    read.map_err(OpenError::from)?;
    Ok((versions, named.kept.difference(&named.dropped).copied().collect()))
}
