//! Compares the histories in a directory or a bucket. `origin.rs` defines them.
//!
//! After the loss of all disks, a supervisor starts the same configuration on new ones. That empty server writes the newest backup.
//! So the server reports the earlier history, and `larder restore` does not silently choose the empty one.
//!
//! The *size* of a history is that of its newest backup, and of the archive after that backup.
//!
//! Invariant: a history that cannot be read counts as one with data.

use super::blob_archive::BLOBS_DIR;
use super::error::{At, Error};
use super::file_list::{FileList, LIST_PATH};
use super::inventory::{Inventory, Source, describe_ranges};
use super::log::read_chunk;
use super::log::restore::LogInventory;
use super::staging::Staging;
use super::storage::Storage;
use super::time::second_of;
use super::{decode_manifest, read_manifest};
use crate::data_dir;
use crate::files::segment_number;
use crate::layout::replica_dirs;
use base::TimeMs;
use node::manifest::MANIFEST_PATH;
use node::stored_keys::StoredKeys;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// A larger history has data. It is not downloaded to find that out.
const READ_BYTES_MAX: u64 = 32 << 20;
/// A history is much smaller than one with this many times its size.
const SMALLER_FACTOR: u64 = 4;

/// The backups and archives of one server or cluster.
#[derive(Default)]
pub struct History {
    /// Its stream, as `--history` takes it.
    pub id: u128,
    /// The name of its newest backup. Without one, it cannot be restored.
    pub backup: Option<String>,
    /// The first and the last second that each backup can recover.
    ranges: Vec<(i64, i64)>,
    bytes: u64,
    /// The checkpoints and the journal of its last state: each path in a data directory, and that in the storage. Empty if the backup has
    /// no valid file list.
    files: BTreeMap<String, String>,
    /// The chunks that follow these files, each with its shard and the position of the backup.
    chunks: Vec<(u32, u64, String)>,
}

impl History {
    fn read(
        storage: &Storage,
        id: u128,
        sources: Option<&Inventory>,
        logs: &LogInventory<'_>,
    ) -> Result<History, Error> {
        let (sources, logs) = (sources.map(|sources| sources.clone().only(Some(id))), logs.clone().only(Some(id)));
        let mut history = History { id, ranges: logs.ranges(), ..History::default() };
        history.ranges.extend(sources.iter().flat_map(Inventory::ranges));
        let base = sources.as_ref().and_then(|sources| sources.backups.last());
        let name = base.and_then(|base| base.dir.file_name()?.to_str());
        let Some(name) = name.or(logs.backups.last().map(|backup| backup.name.as_str())) else { return Ok(history) };
        history.backup = Some(name.to_owned());
        let path = format!("{name}/{LIST_PATH}");
        let list = match storage.read(&path).and_then(|bytes| FileList::decode(&bytes, &storage.locate(&path))) {
            Err(Error::Damaged(_)) => {
                history.bytes = storage.sizes(name)?.values().sum();
                return Ok(history);
            }
            list => list?,
        };
        history.add_files(name, &list, |_| true);
        if let Some((sources, base)) = sources.as_ref().zip(base)
            && let Some(archive) = sources.archive_after(base)
        {
            history.add_segments(storage, (base, &list), archive)?;
        }
        for (shard, chain, position) in logs.backups.last().iter().flat_map(|backup| logs.chains_after(backup)) {
            history.bytes += chain.bytes_after(storage, position)?;
            history
                .chunks
                .extend(chain.starts_after(position).iter().map(|start| (shard, position, chain.chunk_path(*start))));
        }
        Ok(history)
    }

    fn add_files(&mut self, dir: &str, list: &FileList, is_wanted: impl Fn(&str) -> bool) {
        for (path, checksum) in list.files.iter().filter(|(path, _)| is_wanted(path)) {
            self.bytes += checksum.bytes;
            if !path.starts_with(BLOBS_DIR) {
                self.files.insert(path.clone(), format!("{dir}/{path}"));
            }
        }
    }

    /// Adds what the archive of a single node has beyond its backup.
    fn add_segments(
        &mut self,
        storage: &Storage,
        (base, known): (&Source, &FileList),
        archive: &Source,
    ) -> Result<(), Error> {
        let Some((last, last_bytes)) = base.end().filter(|_| base.end() < archive.end()) else { return Ok(()) };
        let Some(list) = FileList::read(&archive.dir)? else { return Ok(()) };
        let file_name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
        let known: BTreeSet<String> = known.files.keys().map(|path| file_name(path)).collect();
        let is_later = |path: &str| {
            segment_number(path).map_or_else(|| !known.contains(&file_name(path)), |number| last <= number)
        };
        let dir = archive.dir.strip_prefix(storage.root()).unwrap_or(&archive.dir);
        self.bytes = self.bytes.saturating_sub(last_bytes);
        self.add_files(&dir.to_string_lossy(), &list, is_later);
        Ok(())
    }

    /// Whether its last state has a key, a job or a blob. `stage` creates a directory for a copy of its files.
    fn has_data(&self, storage: &Storage, stage: impl FnOnce() -> Result<Staging, Error>) -> bool {
        let is_empty = || {
            let staging = stage()?;
            for (path, from) in &self.files {
                let to = staging.0.join(path);
                to.parent().map(std::fs::create_dir_all).transpose().at(&to)?;
                storage.download(from, &to)?;
            }
            let mut shards = stored_keys(&staging.0)?;
            for (shard, position, path) in &self.chunks {
                let (keys, chunk) = (shards.entry(*shard).or_default(), read_chunk(storage, path)?);
                for batch in chunk.batches().filter(|batch| *position < batch.position) {
                    keys.note(&batch.head, batch.body);
                }
            }
            Ok::<_, Error>(shards.values().all(StoredKeys::is_empty))
        };
        self.backup.is_some() && (self.files.is_empty() || READ_BYTES_MAX < self.bytes || !is_empty().unwrap_or(false))
    }

    /// Whether it has ended before a data directory was created at `created`. A copy and a restore keep that time.
    fn precedes(&self, storage: &Storage, created: TimeMs) -> bool {
        let Some(name) = &self.backup else { return false };
        let path = format!("{name}/{MANIFEST_PATH}");
        let is_source = || {
            let manifest = storage.read(&path).and_then(|bytes| decode_manifest(&bytes, &storage.locate(&path)));
            manifest.is_ok_and(|manifest| created <= manifest.created)
        };
        self.ranges.iter().all(|(_, last)| *last <= created.0.div_euclid(1000)) && !is_source()
    }

    /// Its size, its newest backup and its times.
    pub fn describe(&self) -> String {
        let backup = self.backup.as_ref().map_or_else(String::new, |name| format!(", newest backup {name}"));
        format!("{}{backup}; {}", describe_bytes(self.bytes), describe_ranges(self.ranges.clone()))
    }
}

/// A size as the console shows it. A kilobyte has 1,024 bytes.
pub fn describe_bytes(bytes: u64) -> String {
    let units = [(40_u32, "TB"), (30, "GB"), (20, "MB")];
    let (shift, unit) = units.into_iter().find(|(shift, _)| 1u64 << *shift <= bytes).unwrap_or((10, "KB"));
    format!("{:.1} {unit}", bytes as f64 / (1u64 << shift) as f64)
}

/// The keys of each shard in a data directory.
fn stored_keys(dir: &Path) -> Result<BTreeMap<u32, StoredKeys>, Error> {
    let read = |dir: &Path| Ok::<_, Error>(StoredKeys::read(&data_dir::existing(dir)?, &read_manifest(dir)?)?);
    let dirs = [(0, dir.to_owned())].into_iter().chain(replica_dirs(dir));
    dirs.map(|(shard, dir)| Ok((shard, read(&dir)?))).collect()
}

/// The histories in a storage.
pub struct Histories<'s> {
    storage: &'s Storage,
    /// The oldest first.
    list: Vec<History>,
}

impl<'s> Histories<'s> {
    /// Reads all histories, unless `own` is the only one. `None` stands for any one.
    fn read_unless_only(storage: &'s Storage, own: Option<u128>) -> Result<Histories<'s>, Error> {
        let sources = if let Storage::Dir(dir) = storage { Some(Inventory::read(dir)?) } else { None };
        let logs = LogInventory::read(storage)?;
        let mut ids: BTreeSet<u128> = logs.backups.iter().filter_map(|backup| Some(backup.head?.stream)).collect();
        ids.extend(sources.iter().flat_map(Inventory::servers));
        let own = own.or(ids.first().copied());
        if ids.iter().all(|id| Some(*id) == own) {
            ids.clear();
        }
        let read = |id| History::read(storage, id, sources.as_ref(), &logs);
        let mut list = ids.into_iter().map(read).collect::<Result<Vec<_>, _>>()?;
        list.sort_by(|one, other| one.backup.cmp(&other.backup));
        Ok(Histories { storage, list })
    }

    /// Reads the histories, if there are several.
    pub(super) fn read(storage: &'s Storage) -> Result<Histories<'s>, Error> {
        Histories::read_unless_only(storage, None)
    }

    /// The last history with data that has ended before the directory `data_dir` was created at `created`. Its server has the history `own`.
    pub fn earlier(
        storage: &'s Storage,
        own: u128,
        data_dir: &Path,
        created: TimeMs,
    ) -> Result<Option<History>, Error> {
        // For most servers, this listing is all the work.
        let names = storage.list("")?;
        if !names.iter().filter_map(|name| second_of(name)).any(|taken| taken <= created.0.div_euclid(1000)) {
            return Ok(None);
        }
        let is_earlier = |history: &History| {
            history.id != own
                && history.precedes(storage, created)
                && history.has_data(storage, || Staging::new(data_dir))
        };
        Ok(Histories::read_unless_only(storage, Some(own))?.list.into_iter().rfind(is_earlier))
    }

    /// A line for each history. That of `marked` has the word `mark`.
    fn lines(&self, marked: Option<u128>, mark: &str) -> String {
        let line = |history: &History| {
            let mark = if marked == Some(history.id) { format!(" ({mark})") } else { String::new() };
            format!("\n  server {:032x}{mark}: {}", history.id, history.describe())
        };
        self.list.iter().map(line).collect()
    }

    /// The notice that there are several histories, if there are.
    pub(super) fn notice(&self, restored: Option<u128>) -> Option<String> {
        (!self.list.is_empty()).then(|| {
            format!(
                "{} has the histories of several servers. To choose one, name its backup, or give its ID to --history:{}",
                self.storage.root().display(),
                self.lines(restored, "restored")
            )
        })
    }

    /// Compares the history `chosen`, which was restored into `data_dir`, with the others. Returns a warning if it is much smaller.
    ///
    /// # Errors
    /// `Refused`: the directory is empty, and another history has data.
    pub(super) fn check_choice(&self, chosen: u128, data_dir: &Path) -> Result<Option<String>, Error> {
        let Some(own) = self.list.iter().find(|history| history.id == chosen) else { return Ok(None) };
        let is_empty = stored_keys(data_dir)?.values().all(StoredKeys::is_empty);
        let is_better = |other: &&History| {
            other.id != chosen
                && (is_empty || own.bytes.saturating_mul(SMALLER_FACTOR) < other.bytes)
                && other.has_data(self.storage, Staging::outside)
        };
        let Some(other) = self.list.iter().rfind(is_better) else { return Ok(None) };
        if is_empty {
            return Err(Error::Refused(format!(
                "the result would be empty, but another history in {} has data. To restore that one, add `--history {:032x}`:{}",
                self.storage.root().display(),
                other.id,
                self.lines(Some(chosen), "empty")
            )));
        }
        Ok(Some(format!(
            "the restored history has {}, but another one has {}. If the server has lost its disks, restore again with `--history \
             {:032x}` and a new --data-dir",
            describe_bytes(own.bytes),
            describe_bytes(other.bytes),
            other.id
        )))
    }
}
