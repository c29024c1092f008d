//! Fetches the chunks of one shard, in order, and keeps them on the standby's disk until they are applied.
//!
//! ```text
//! read the tip ─► the next chunk ─► its blob files ─► store the chunk ─► … ─► at the tip: take its time
//! ```
//! The next chunk is named after the end of the last one, so nothing is listed.
//!
//! Invariants: no chunk is skipped. A stored chunk has all its blob files, or they are in their places.

use super::SPOOL_DIR;
use super::state::Place;
use crate::backup::blob_archive::{self, Named};
use crate::backup::error::{At, Error};
use crate::backup::inventory::entries_of;
use crate::backup::log::chunk::{Batch, Chunk};
use crate::backup::log::splits::{self, Origin};
use crate::backup::log::{Chain, read_chunk};
use crate::backup::storage::Storage;
use base::TimeMs;
use env::RealDisk;
use node::OpenError;
use node::manifest::Features;
use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::path::Path;

/// A shard that is ahead of the others fetches no more than this.
const AHEAD_BYTES_MAX: usize = 64 << 20;
const AHEAD_COUNT_MAX: usize = 1_000;

/// A step of a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The catalog lists a shard, and says whether it serves.
    Listed(u32, bool),
    /// This shard is split off.
    Decided(u32),
}

/// A chunk on the standby's disk.
#[derive(Clone, Copy)]
struct Stored {
    start: u64,
    end: u64,
    bytes: usize,
    batch_count: usize,
    /// The chain was complete up to this time without the chunk. So no cut up to then has its batches, whatever their times.
    after_ms: i64,
}

/// The chain of one shard, as far as a standby has fetched it.
pub struct Feed {
    /// How far it is applied.
    pub place: Place,
    /// The stored chunks have all writes that were acknowledged up to this time.
    pub covered_ms: i64,
    /// The earliest cut that has all fetched batches.
    pub latest_ms: i64,
    /// Whether the last [`Feed::fetch`] has stopped early.
    pub is_behind: bool,
    /// The features of the primary, as far as they were seen.
    pub features: Features,
    /// The steps that were fetched, each with the earliest cut that has it.
    pub steps: Vec<(TimeMs, Step)>,
    chain: Chain,
    spool: Storage,
    stored: VecDeque<Stored>,
    /// The chunks that are applied, but still stored.
    applied: Vec<u64>,
}

fn chunk_name(start: u64) -> String {
    format!("{start:016x}.log")
}

fn blobs_name(start: u64) -> String {
    format!("{start:016x}")
}

impl Feed {
    /// Continues at `place`, with the chunks that `data_dir` has.
    pub fn open(data_dir: &Path, place: Place) -> Result<Feed, Error> {
        let mut feed = Feed {
            place,
            covered_ms: i64::MIN,
            latest_ms: i64::MIN,
            is_behind: false,
            features: Features::NONE,
            steps: Vec::new(),
            chain: Chain::new(place.shard, place.stream, place.begun),
            spool: Storage::Dir(data_dir.join(format!("{SPOOL_DIR}/{:04}", place.shard))),
            stored: VecDeque::new(),
            applied: Vec::new(),
        };
        while feed.spool.exists(&chunk_name(feed.end()))? {
            feed.note(&read_chunk(&feed.spool, &chunk_name(feed.end()))?);
        }
        for name in feed.spool.list("")? {
            let start = name.split('.').next().and_then(|digits| u64::from_str_radix(digits, 16).ok());
            let is_needed = feed.stored.iter().any(|stored| Some(stored.start) == start)
                && Path::new(&*name).extension().is_none_or(|ending| ending != "tmp");
            match feed.spool.locate(&name) {
                _ if is_needed => {}
                path if path.is_dir() => feed.spool.remove_all(&name)?,
                _ => feed.spool.remove(&name)?,
            }
        }
        Ok(feed)
    }

    /// The first place of a shard that is split off in `history`. `None` unless a chain begins with its activation.
    pub fn find_origin(storage: &Storage, shard: u32, history: u128) -> Result<Option<Place>, Error> {
        let Some(chain) = splits::chain_with_origin(storage, shard, history)? else { return Ok(None) };
        let (stream, begun) = (chain.stream, chain.begun);
        let place = |Origin { start, share, .. }| Place {
            shard,
            stream,
            begun,
            after: start,
            next: start,
            done_count: 0,
            share,
        };
        Ok(chain.origin.map(place))
    }

    /// Where the next chunk to fetch starts.
    pub fn end(&self) -> u64 {
        self.stored.back().map_or(self.place.next, |stored| stored.end)
    }

    /// The batches that are fetched, but not applied.
    pub fn waiting_count(&self) -> usize {
        self.stored.iter().map(|stored| stored.batch_count).sum::<usize>().saturating_sub(self.place.done_count)
    }

    /// Whether a cut at `time_ms` opens a chunk.
    pub fn has_work(&self, time_ms: i64) -> bool {
        self.stored.front().is_some_and(|stored| stored.after_ms < time_ms)
    }

    fn note(&mut self, chunk: &Chunk) {
        let (head, after_ms, mut batch_count) = (chunk.head, self.covered_ms, 0);
        for batch in chunk.batches() {
            batch_count += 1;
            if batch.position <= self.place.after {
                continue;
            }
            self.latest_ms = self.latest_ms.max(batch.head.time.0).max(after_ms.saturating_add(1));
            let listed = splits::listed_shards(&batch.head, batch.body).into_iter();
            let decided = splits::decided_child(&batch.head, batch.body).map(Step::Decided);
            let steps = listed.map(|(shard, serves)| Step::Listed(shard, serves)).chain(decided);
            self.steps.extend(steps.map(|step| (TimeMs(self.latest_ms), step)));
        }
        self.features = self.features.with(head.features);
        self.covered_ms = self.covered_ms.max(head.until_ms);
        self.stored.push_back(Stored {
            start: head.start,
            end: head.end.position,
            bytes: chunk.bytes(),
            batch_count,
            after_ms,
        });
    }

    /// Fetches new chunks. It stops early if it has enough beyond `time_ms`, up to which all shards are applied.
    ///
    /// # Errors
    /// `Damaged`: the archive lacks the next chunk or one of its blob files. `Open`: it is of a later release.
    pub fn fetch(&mut self, storage: &Storage, time_ms: i64) -> Result<(), Error> {
        self.is_behind = false;
        let tip = self.chain.read_tip(storage)?;
        let tip_end = tip.map_or(0, |tip| tip.end.position);
        // A writer may have stopped between a chunk and the tip.
        while self.end() < tip_end || self.chain.has_chunk(storage, self.end())? {
            let bytes: usize = self.stored.iter().map(|stored| stored.bytes).sum();
            if time_ms < self.covered_ms && (AHEAD_BYTES_MAX <= bytes || AHEAD_COUNT_MAX <= self.stored.len()) {
                self.is_behind = true;
                return Ok(());
            }
            let chunk = self.chain.chunk(storage, self.end())?;
            if let Some(features) = chunk.head.features.unknown() {
                return Err(OpenError::Features { features }.into());
            }
            self.fetch_blob_files(storage, &chunk)?;
            self.spool.replace(&chunk_name(chunk.head.start), chunk.encode())?;
            self.note(&chunk);
        }
        let tip = tip.ok_or_else(|| Error::damaged(&storage.locate(&self.chain.tip_path()), "missing or damaged"))?;
        self.covered_ms = self.covered_ms.max(tip.until_ms);
        self.features = self.features.with(tip.features);
        Ok(())
    }

    fn fetch_blob_files(&self, storage: &Storage, chunk: &Chunk) -> Result<(), Error> {
        let mut named = Named::default();
        let is_new = |batch: &Batch<'_>| self.place.shard == 0 && self.place.after < batch.position;
        chunk.batches().filter(is_new).for_each(|batch| named.note(&batch.head, batch.body));
        if named.kept.is_empty() {
            return Ok(());
        }
        let dir = self.spool.locate(&blobs_name(chunk.head.start));
        RealDisk::open(&dir).at(&dir)?;
        for id in named.kept {
            let (from, to) = (format!("{}/{id}", self.chain.blobs_dir(chunk.head.start)), dir.join(id.to_string()));
            storage.download(&from, &to)?;
            if 0 < fs::metadata(&to).at(&to)?.len() {
                blob_archive::verify(id, &to, &storage.locate(&from))?;
            } else {
                tracing::error!("{}", blob_archive::lost_notice(&storage.locate(&from)));
                fs::remove_file(&to).at(&to)?;
            }
        }
        env::sync_dir(&dir).map(drop).at(&dir)
    }

    /// Has `apply` take the batches up to the first that is later than `time_ms`, each after its blob files are in `data_dir`.
    /// `apply` also gets the features that the batch may use. If it fails, the next call begins with the same batch.
    pub fn apply(
        &mut self,
        time_ms: i64,
        data_dir: &Path,
        mut apply: impl FnMut(&Batch<'_>, Features) -> Result<(), Error>,
    ) -> Result<(), Error> {
        while let Some(stored) = self.stored.front().copied().filter(|_| self.has_work(time_ms)) {
            let (chunk, after) = (read_chunk(&self.spool, &chunk_name(stored.start))?, self.place.after);
            let is_due = |batch: &Batch<'_>| batch.position <= after || batch.head.time.0 <= time_ms;
            let due = |done_count| chunk.batches().skip(done_count).take_while(is_due);
            self.place_blob_files(stored.start, due(self.place.done_count), data_dir)?;
            for batch in due(self.place.done_count) {
                if after < batch.position {
                    apply(&batch, chunk.head.features)?;
                }
                self.place.done_count += 1;
            }
            if self.place.done_count < stored.batch_count {
                break;
            }
            (self.place.next, self.place.done_count) = (stored.end, 0);
            self.applied.push(stored.start);
            self.stored.pop_front();
        }
        Ok(())
    }

    /// Moves the blob files that `batches` name to their places, durably. Before a crash, they may have been moved already.
    fn place_blob_files<'c>(
        &self,
        start: u64,
        batches: impl Iterator<Item = Batch<'c>>,
        data_dir: &Path,
    ) -> Result<(), Error> {
        let (dir, mut named, mut changed) = (self.spool.locate(&blobs_name(start)), Named::default(), BTreeSet::new());
        if entries_of(&dir)?.is_empty() {
            return Ok(());
        }
        batches.for_each(|batch| named.note(&batch.head, batch.body));
        for id in named.kept.into_iter().filter(|id| dir.join(id.to_string()).exists()) {
            let [home, ..] = blobs::places(id);
            let to = data_dir.join(home);
            let parent = to.parent().expect("a file is in a directory").to_owned();
            RealDisk::open(&parent).and_then(|_| fs::rename(dir.join(id.to_string()), &to)).at(&to)?;
            changed.insert(parent);
        }
        changed.iter().try_for_each(|dir| env::sync_dir(dir).map(drop).at(dir))
    }

    /// Removes the chunks before its place, which must be durable.
    pub fn remove_applied(&mut self) -> Result<(), Error> {
        while let Some(start) = self.applied.last() {
            self.spool.remove(&chunk_name(*start))?;
            self.spool.remove_all(&blobs_name(*start))?;
            self.applied.pop();
        }
        Ok(())
    }
}
