//! The log archive: committed batches in immutable files. Clusters use it, and so does every server that archives in a bucket.
//!
//! ```text
//! TARGET/2026-12-23T16-20-07Z/BACKUP_POSITION     where this backup ends; recovery from it goes on there
//! TARGET/log/STREAM.TIME/START.log                a chunk: the batches after the position START
//! TARGET/log/STREAM.TIME/blobs/START/ID           the blob files that these batches name
//! TARGET/log/STREAM.TIME/TIP                      where the last chunk ends, and up to which time nothing follows
//! ```
//! The journals of members differ, so their segments cannot continue one another. Their committed entries are the same, so
//! any member can continue the archive, and a backup of any member is a base for it (ADR 0040).
//!
//! | file | what it does |
//! |---|---|
//! | `chunk.rs` | the format of the files |
//! | `restore.rs` | chooses a backup, and replays the archive into it |
//! | `replay.rs` | appends the batches of one chain |
//! | `lineage.rs` | whether a backup has the writes of a chain, or those of a snapshot |
//! | `shards.rs` | what differs for the shards other than 0 |
//! | `splits.rs` | recovery across a split |
//! | `forks.rs` | where a cluster and its snapshot may both have written |
//! | `fences.rs` | where a standby has taken over |
//! | `markers.rs` | the members that do not share the archive |
//! | `verify.rs` | `larder check` |
//!
//! Invariants:
//! - A chunk is named after the end of the previous one, and is created only if it does not exist. So a *chain* of chunks has
//!   no gap and no duplicate, even if two members write at once.
//! - The directory of a chain appears together with its tip. So a missing tip is damage, also while a server writes.
//! - A chain that cannot be continued is left as it is. A new backup starts a new one.

pub mod chunk;
pub mod fences;
pub mod forks;
pub mod lineage;
pub mod markers;
mod replay;
pub mod restore;
pub mod shards;
pub mod splits;
pub mod verify;

use self::chunk::{Chunk, Head, Mark};
use self::forks::Backlog;
use self::splits::Origin;
use super::blob_archive::BLOBS_DIR;
use super::error::{At, Error};
use super::file_list::{INCOMPLETE_PATH, KEEP_PATH, LIST_PATH, STANDALONE_PATH};
use super::storage::Storage;
use super::time::{end_of, name_of, second_of};
use super::{node_of, second_in_name};
use node::Node;
use std::collections::BTreeMap;
use std::path::Path;

/// The file in a backup that says where it ends. Backups of a single node in a directory do not have it.
pub const POSITION_PATH: &str = "BACKUP_POSITION";
const LOG_DIR: &str = "log";
const TIP_PATH: &str = "TIP";

/// The ID of a node's cluster, or else its own. It is also the stream of its first history ([`super::origin`]).
pub fn server_id(node: &Node) -> u128 {
    u128::from_be_bytes(node.cluster.as_ref().map_or(node.manifest.node_id, |cluster| cluster.members().cluster.0))
}

/// Reads and verifies one file of a log archive.
pub fn read_chunk(storage: &Storage, path: &str) -> Result<Chunk, Error> {
    Chunk::decode(&storage.read(path)?, &storage.locate(path))
}

/// The head of a file, or `None` if the file is missing or damaged.
fn read_head(storage: &Storage, path: &str) -> Result<Option<Head>, Error> {
    match read_chunk(storage, path) {
        Err(Error::Damaged(_)) => Ok(None),
        read => read.map(|chunk| Some(chunk.head)),
    }
}

/// A complete backup.
#[derive(Clone, Debug)]
pub struct Backup {
    /// The name of its directory.
    pub name: String,
    /// The second in that name.
    pub taken: i64,
    /// The content of its position file, if it has a valid one.
    pub head: Option<Head>,
    /// The positions of the shards other than 0.
    pub shards: BTreeMap<u32, Head>,
    /// No archive continues it any more.
    pub is_standalone: bool,
}

impl Backup {
    /// The backups in `storage`, oldest first.
    pub fn all(storage: &Storage) -> Result<Vec<Backup>, Error> {
        let mut backups = Vec::new();
        for name in storage.list("")? {
            let Some(taken) = second_of(&name) else { continue };
            let is_complete = match storage {
                Storage::Dir(dir) => dir.join(&name).is_dir(),
                Storage::Bucket(_) => storage.exists(&format!("{name}/{LIST_PATH}"))?,
            };
            if is_complete {
                let head = read_head(storage, &format!("{name}/{POSITION_PATH}"))?;
                let is_standalone = storage.exists(&format!("{name}/{STANDALONE_PATH}"))?;
                backups.push(Backup {
                    head,
                    shards: shards::read_positions(storage, &name)?,
                    name,
                    taken,
                    is_standalone,
                });
            }
        }
        backups.sort_by_key(|backup| backup.taken);
        Ok(backups)
    }

    /// The backups of `stream`, and those of the single node `node` that name no stream, oldest first.
    pub fn of_stream(storage: &Storage, node: &Node, stream: u128) -> Result<Vec<Backup>, Error> {
        let mut backups = Backup::all(storage)?;
        backups.retain(|backup| match (backup.head, storage) {
            (Some(head), _) => head.stream == stream,
            (None, Storage::Dir(dir)) => node_of(&dir.join(&backup.name)) == Some(server_id(node)),
            (None, Storage::Bucket(_)) => false,
        });
        Ok(backups)
    }

    /// Whether the cluster, which has these shards other than 0, has completed a split since. They are `None` during a split.
    pub fn lacks_shards(&self, stable_numbers: Option<Vec<u32>>) -> bool {
        stable_numbers.is_some_and(|numbers| numbers.iter().any(|one| !self.shards.contains_key(one)))
    }

    /// Whether it was known to lack data when it was written.
    pub fn lacks_data(&self, storage: &Storage) -> Result<bool, Error> {
        storage.exists(&format!("{}/{INCOMPLETE_PATH}", self.name))
    }

    /// Whether it is exempt from retention.
    pub fn is_kept(&self, storage: &Storage) -> Result<bool, Error> {
        storage.exists(&format!("{}/{KEEP_PATH}", self.name))
    }

    /// Exempts it from retention, unless another server has just removed it.
    pub fn keep(&self, storage: &Storage) -> Result<(), Error> {
        let path = format!("{}/{KEEP_PATH}", self.name);
        match storage {
            _ if self.is_kept(storage)? => Ok(()),
            Storage::Bucket(_) => storage.replace(&path, Vec::new()),
            // `Storage::replace` would create the directory of a removed backup again.
            Storage::Dir(dir) => {
                match std::fs::write(dir.join(&path), b"").and_then(|()| env::sync_dir(&dir.join(&self.name))) {
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
                    written => written.map(drop).at(&dir.join(&path)),
                }
            }
        }
    }

    /// Records that no archive continues it from now on.
    pub fn mark_standalone(&self, storage: &Storage) -> Result<(), Error> {
        if self.is_standalone {
            Ok(())
        } else {
            storage.replace(&format!("{}/{STANDALONE_PATH}", self.name), Vec::new())
        }
    }

    /// Where it ends, if a log archive can continue it.
    pub fn position(&self) -> Option<u64> {
        self.head.map(|head| head.end.position).filter(|position| *position != 0 && !self.is_standalone)
    }

    /// The earliest time that it can recover: the end of the second in which its journal was copied.
    pub fn first_ms(&self) -> i64 {
        end_of(self.head.map_or(self.taken, |head| self.taken.max(head.until_ms.div_euclid(1000))))
    }
}

/// A log archive without gaps.
#[derive(Clone, Debug)]
pub struct Chain {
    /// Its directory, relative to the storage.
    dir: String,
    /// The history that it belongs to.
    pub stream: u128,
    /// The second of the backup that it began with.
    pub begun: i64,
    /// Where its chunks start, ascending.
    pub starts: Vec<u64>,
    /// False if `starts` lacks the last chunks, which [`Chain::refresh`] does not look for.
    is_listed: bool,
    /// The chunks that were archived long after their writes.
    backlogs: Vec<Backlog>,
    /// `None` unless it begins with the activation of its shard.
    pub origin: Option<Origin>,
    /// Where and when it ends.
    pub tip: Head,
    /// Why its end is not known. `tip` is an earlier position then.
    pub damage: Option<String>,
}

impl Chain {
    /// An empty chain that starts at the backup of the second `begun`.
    pub(super) fn new(shard: u32, stream: u128, begun: i64) -> Chain {
        let dir = format!("{}/{stream:032x}.{}", shards::log_dir(shard), name_of(begun));
        let (starts, backlogs) = Default::default();
        Chain {
            dir,
            stream,
            begun,
            starts,
            is_listed: true,
            backlogs,
            origin: None,
            tip: Head::default(),
            damage: None,
        }
    }

    /// Stores an empty chain that starts at the backup of the second `begun`, and ends at `tip`.
    pub fn create(storage: &Storage, shard: u32, begun: i64, tip: Head) -> Result<Chain, Error> {
        let chain = Chain { tip, ..Chain::new(shard, tip.stream, begun) };
        storage.replace_with_dir(&chain.tip_path(), tip.encode_end()).map(|()| chain)
    }

    /// The chains of a shard, oldest first. They are not loaded yet.
    pub fn list(storage: &Storage, shard: u32) -> Result<Vec<Chain>, Error> {
        let parse = |name: &String| {
            let (stream, time) = name.split_once('.')?;
            Some(Chain::new(shard, u128::from_str_radix(stream, 16).ok()?, second_of(time)?))
        };
        let mut chains: Vec<Chain> = storage.list(&shards::log_dir(shard))?.iter().filter_map(parse).collect();
        chains.sort_by_key(|chain| chain.begun);
        Ok(chains)
    }

    /// The chains of a shard, oldest first.
    fn all(storage: &Storage, shard: u32) -> Result<Vec<Chain>, Error> {
        Chain::list(storage, shard)?.into_iter().map(|chain| chain.load(storage)).collect()
    }

    /// Finds its chunks and its end.
    pub fn load(mut self, storage: &Storage) -> Result<Chain, Error> {
        // Before the list, so that the list has every chunk up to the tip.
        let tip = read_head(storage, &self.tip_path())?;
        let start = |name: &String| u64::from_str_radix(name.strip_suffix(".log")?, 16).ok();
        let names = storage.list(&self.dir)?;
        self.starts = names.iter().filter_map(start).collect();
        self.backlogs = names.iter().filter_map(|name| Backlog::parse(name)).collect();
        self.origin = names.iter().find_map(|name| Origin::parse(name));
        (self.tip, self.damage, self.is_listed) = (tip.unwrap_or_default(), None, true);
        // A writer may have stopped between a chunk and the tip, or a slow one may have written an old tip.
        let unconfirmed = self.starts.partition_point(|start| *start < self.tip.end.position);
        for index in (unconfirmed..self.starts.len()).rev() {
            match read_chunk(storage, &self.chunk_path(self.starts[index])) {
                Err(Error::Damaged(problem)) => self.damage = Some(problem),
                read => {
                    let tip = read?.head;
                    return Ok(Chain { tip, ..self });
                }
            }
        }
        if tip.is_none() && self.damage.is_none() {
            self.damage = Some(Error::damaged(&storage.locate(&self.tip_path()), "missing or damaged").to_string());
        }
        Ok(self)
    }

    /// As [`Chain::load`], but if `known` is this chain as it was loaded earlier, it reads only the end. So the cost of a round does
    /// not grow with the archive.
    pub fn refresh(self, storage: &Storage, known: Option<Chain>) -> Result<Chain, Error> {
        let is_usable = |known: &Chain| known.dir == self.dir && known.damage.is_none() && !known.starts.is_empty();
        let Some(mut known) = known.filter(is_usable) else { return self.load(storage) };
        match self.read_tip(storage)? {
            Some(tip)
                if known.tip.end.position <= tip.end.position && !self.has_chunk(storage, tip.end.position)? =>
            {
                known.is_listed &= known.tip.end == tip.end;
                Ok(Chain { tip, ..known })
            }
            _ => self.load(storage),
        }
    }

    /// Finds the chunks that other members have added since it was loaded.
    pub fn ensure_listed(&mut self, storage: &Storage) -> Result<(), Error> {
        if !self.is_listed {
            self.starts = self.clone().load(storage)?.starts;
            self.starts.retain(|start| *start < self.tip.end.position);
            self.is_listed = true;
        }
        Ok(())
    }

    /// What its file `TIP` says, if that is intact. There may be a later chunk.
    pub(super) fn read_tip(&self, storage: &Storage) -> Result<Option<Head>, Error> {
        read_head(storage, &self.tip_path())
    }

    /// Whether a chunk starts at `start`.
    pub(super) fn has_chunk(&self, storage: &Storage, start: u64) -> Result<bool, Error> {
        storage.exists(&self.chunk_path(start))
    }

    /// The file that says where it ends.
    pub fn tip_path(&self) -> String {
        format!("{}/{TIP_PATH}", self.dir)
    }

    /// The chunk with the batches after the position `start`.
    pub fn chunk_path(&self, start: u64) -> String {
        format!("{}/{start:016x}.log", self.dir)
    }

    /// The directory with the blob files that this chunk names.
    pub fn blobs_dir(&self, start: u64) -> String {
        format!("{}/{BLOBS_DIR}/{start:016x}", self.dir)
    }

    /// Reads the chunk that starts at `start`.
    pub fn chunk(&self, storage: &Storage, start: u64) -> Result<Chunk, Error> {
        let path = self.chunk_path(start);
        let chunk = read_chunk(storage, &path)?;
        if chunk.head.stream != self.stream || chunk.head.start != start || chunk.head.end.position <= start {
            return Err(Error::damaged(&storage.locate(&path), "the file belongs elsewhere"));
        }
        Ok(chunk)
    }

    /// Where the chunks start that have batches after `position`.
    pub(super) fn starts_after(&self, position: u64) -> &[u64] {
        if self.tip.end.position <= position {
            return &[];
        }
        &self.starts[self.starts.partition_point(|start| *start <= position).saturating_sub(1)..]
    }

    /// The size of these chunks, and of their blob files.
    pub(super) fn bytes_after(&self, storage: &Storage, position: u64) -> Result<u64, Error> {
        let Some(first) = self.starts_after(position).first() else { return Ok(0) };
        let start = |path: &str| {
            let of_blob = || path.strip_prefix(BLOBS_DIR)?.split('/').nth(1);
            u64::from_str_radix(path.strip_suffix(".log").or_else(of_blob)?, 16).ok()
        };
        let sizes = storage.sizes(&self.dir)?;
        Ok(sizes.iter().filter(|(path, _)| Some(*first) <= start(path)).map(|(_, bytes)| bytes).sum())
    }

    /// The position of `backup`, if this chain continues it, or will when it has grown.
    pub fn position_of(&self, backup: &Backup) -> Option<u64> {
        self.related_position(backup).filter(|position| self.first() <= *position)
    }

    /// The position of `backup`, if it was taken while or after this chain was written.
    fn related_position(&self, backup: &Backup) -> Option<u64> {
        let is_related = backup.head?.stream == self.stream && self.begun <= backup.taken;
        backup.position().filter(|_| is_related)
    }

    /// Where a recovery up to `time_ms` ends at the latest. Another cluster may have written into the archive after `mixed_after`.
    fn end_position(&self, time_ms: i64, mixed_after: Option<i64>) -> u64 {
        // If the chain was complete without a backlog, its writes were either not acknowledged by then, or are of a snapshot.
        let is_doubtful = |backlog: &&Backlog| {
            time_ms <= backlog.covered_ms || mixed_after.is_some_and(|after| after <= backlog.archived_ms)
        };
        self.backlogs.iter().filter(is_doubtful).map(|backlog| backlog.start).fold(self.tip.end.position, u64::min)
    }

    /// Whether its last writes are after `time_ms`, and of another term than those up to then. It is read back to `base`.
    fn has_new_term_after(&self, storage: &Storage, base: Mark, time_ms: i64) -> bool {
        let chunks = self.starts.iter().rev().map_while(|start| self.chunk(storage, *start).ok());
        let mut has_later = false;
        for chunk in chunks.take_while(|chunk| base.position < chunk.head.end.position) {
            has_later |= chunk.batches().any(|batch| time_ms < batch.head.time.0);
            if chunk.batches().next().is_some_and(|first| first.head.time.0 <= time_ms) {
                return has_later && chunk.head.end.check != self.tip.end.check;
            }
        }
        has_later && base.check != self.tip.end.check
    }

    /// The first chunk that a recovery from `position` reads. It compares the last batch up to there with its backup.
    fn first_needed(&self, storage: &Storage, position: u64) -> Result<Option<u64>, Error> {
        let mut first = None;
        for start in self.starts.iter().rev().filter(|start| **start <= position).take(lineage::CHUNKS_MAX) {
            first = Some(*start);
            match self.chunk(storage, *start) {
                Ok(chunk) if chunk.batches().next().is_some_and(|batch| batch.position <= position) => break,
                Ok(_) | Err(Error::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(first)
    }

    /// Where its first chunk starts.
    fn first(&self) -> u64 {
        self.starts.first().copied().unwrap_or(self.tip.end.position)
    }

    /// Fails if the chunks that follow `backup` are missing at the start of this chain.
    fn ensure_reaches_back(&self, storage: &Storage, backup: &Backup) -> Result<(), Error> {
        let lost = self.related_position(backup).filter(|position| *position < self.first());
        lost.map_or(Ok(()), |position| Err(Error::missing(&storage.locate(&self.chunk_path(position)))))
    }

    /// Whether it has the batches after `backup`.
    fn continues(&self, backup: &Backup) -> bool {
        self.outlasts(backup) && self.position_of(backup).is_some_and(|position| position <= self.tip.end.position)
    }

    /// Whether it was still written when `backup` was taken. A later backup may belong to another history, as after a repair.
    fn outlasts(&self, backup: &Backup) -> bool {
        backup.taken * 1000 - 1 <= self.tip.until_ms
    }
}

/// Whether a log archive next to the backup in `dir` continues it.
pub fn continues(dir: &Path) -> Result<bool, Error> {
    if !dir.join(POSITION_PATH).exists() {
        return Ok(false);
    }
    let dir = dir.canonicalize().at(dir)?;
    let Some(parent) = dir.parent().filter(|_| second_in_name(&dir).is_some()) else { return Ok(false) };
    let storage = Storage::Dir(parent.to_owned());
    let inventory = restore::LogInventory::read(&storage)?;
    Ok(inventory.backups.iter().any(|backup| dir.ends_with(&backup.name) && inventory.needs(backup)))
}

/// Removes the chunks and chains of `stream` that no recovery from the `kept` backups reads.
pub fn remove_unneeded(storage: &Storage, stream: u128, kept: &[Backup]) -> Result<(), Error> {
    let newest = kept.last().into_iter().flat_map(|backup| &backup.shards);
    // A recovery from an earlier backup repeats the split, and needs all that follows.
    for (shard, head) in newest.filter(|(shard, _)| kept.iter().all(|backup| backup.shards.contains_key(shard))) {
        let parts: Vec<Backup> = kept.iter().filter_map(|backup| backup.of_shard(*shard)).collect();
        remove_unneeded_of(storage, *shard, head.stream, &parts)?;
    }
    remove_unneeded_of(storage, 0, stream, kept)
}

fn remove_unneeded_of(storage: &Storage, shard: u32, stream: u128, kept: &[Backup]) -> Result<(), Error> {
    let mut chains = Chain::list(storage, shard)?;
    chains.retain(|chain| chain.stream == stream);
    // A backup whose position file is damaged is not among `kept`, and cannot be restored.
    let Some(oldest) = kept.first() else { return Ok(()) };
    for (index, chain) in chains.iter().enumerate() {
        if chains.get(index + 1).is_some_and(|next| next.begun <= oldest.taken) {
            storage.remove_all(&chain.dir)?;
            continue;
        }
        let chain = chain.clone().load(storage)?;
        let Some(needed) = kept.iter().filter_map(|backup| chain.position_of(backup)).min() else { continue };
        let Some(first) = chain.first_needed(storage, needed)? else { continue };
        // The chunks go first, so that an interruption leaves none without its blob files.
        for start in chain.starts.iter().take_while(|start| **start < first) {
            storage.remove(&chain.chunk_path(*start))?;
        }
        for backlog in chain.backlogs.iter().filter(|backlog| backlog.start < first) {
            storage.remove(&backlog.path_in(&chain))?;
        }
        let names = storage.list(&format!("{}/{BLOBS_DIR}", chain.dir))?;
        for start in names.iter().filter_map(|name| u64::from_str_radix(name, 16).ok()).filter(|start| *start < first) {
            storage.remove_all(&chain.blobs_dir(start))?;
        }
        // A writer that was killed has left these.
        let start = |name: &String| u64::from_str_radix(name.strip_suffix(".tmp")?.split_once('.')?.0, 16).ok();
        for name in storage.list(&chain.dir)?.iter().filter(|name| start(name).is_some_and(|start| start < needed)) {
            storage.remove(&format!("{}/{name}", chain.dir))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tip_at(position: u64) -> Head {
        Head { stream: 7, end: Mark { position, check: 0 }, ..Head::default() }
    }

    #[test]
    fn a_reader_never_finds_a_new_chain_without_its_tip() {
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::Dir(dir.path().to_owned());
        for shard in 0..50 {
            let found = std::thread::scope(|scope| {
                let writer = scope.spawn(|| Chain::create(&storage, shard, 1, tip_at(5)).unwrap());
                loop {
                    let has_ended = writer.is_finished();
                    let found = Chain::all(&storage, shard).unwrap().pop();
                    if found.is_some() || has_ended {
                        return found.unwrap();
                    }
                }
            });
            assert_eq!((found.damage, found.tip.end.position), (None, 5));
        }
    }

    #[test]
    fn a_chain_that_is_created_again_keeps_its_other_files() {
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::Dir(dir.path().to_owned());
        let first = Chain::create(&storage, 0, 1, tip_at(5)).unwrap();
        let origin = Origin { stream: 7, share: keyspace::Share::WHOLE, start: 5 };
        origin.write(&storage, &first).unwrap();

        Chain::create(&storage, 0, 1, tip_at(6)).unwrap();
        let found = Chain::all(&storage, 0).unwrap().pop().unwrap();
        assert_eq!((found.origin, found.tip.end.position), (Some(origin), 6));
        assert_eq!(storage.list(LOG_DIR).unwrap().len(), 1);
    }
}
