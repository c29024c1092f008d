//! `larder restore`: makes a data directory of a backup, optionally with point-in-time recovery.
//!
//! ```text
//! copy the backup ─► add later segments ─► cut the journal at the target ─► write the manifest ─► read everything back
//!                    └─────────────── only with --until ───────────────┘
//! ```
//! Every file is compared with its checksum while it is copied. The sources are only read. At last, the versions are
//! raised (`versions.rs`).
//!
//! Invariant: the restore is complete, or it fails, names the file and leaves nothing behind. If the rest is worth
//! having, it is restored with the status `Incomplete`: a blob was damaged before the backup was taken, `--until latest`
//! finds no archive, or a directory that may be a crashed data directory has a torn end.

use super::blob_archive::Named;
use super::checksum::{Checksum, Extent};
use super::destination::Destination;
use super::error::{At, Error};
use super::file_list::{FileList, LABEL_PATH, LIST_PATH, NOTES};
use super::histories::Histories;
use super::inventory::{self, Inventory, Plan, Segment, Source, entries_of};
use super::log::{self, POSITION_PATH, markers};
use super::storage::Storage;
use super::time::{Until, name_of};
use super::verify::{self, no_list_notice};
use super::{LOCK_PATH, origin, read_manifest, shards, versions, write_manifest_of_new_node};
use crate::data_dir;
use crate::layout::{SHARDS_DIR, dir_of, replica_dirs};
use base::{BlobFileId, TimeMs};
use config::Settings;
use config::exit::Exit;
use config::shell_word;
use env::{RealDisk, RealEntropy};
use journal::{Offline, Position, SegmentId, segment_path};
use node::OpenError;
use node::inspect::SALVAGED_PATH;
use node::manifest::{Features, MANIFEST_PATH, Manifest};
use std::fmt::Write as _;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A data directory that was restored. Dropping it undoes the restore, unless its `destination` is kept.
#[derive(Default)]
pub struct Restored {
    /// The state that it has, to complete "Restored the directory …".
    pub state: String,
    pub was_member: bool,
    /// The shards other than 0.
    pub shard_count: usize,
    /// What the operator should know about the result.
    pub notices: Vec<String>,
    /// Blobs that were damaged before the backup was taken.
    pub lost_blobs: Vec<String>,
    /// Why later writes may be missing.
    pub gaps: Vec<String>,
    /// The history that was chosen. `None` for a named backup.
    pub history: Option<u128>,
    /// Why that may be the wrong one.
    pub warning: Option<String>,
    pub destination: Option<Destination>,
}

impl Restored {
    /// Notes that the recovery has started from an earlier backup than `backup`.
    pub(super) fn note_foreign(&mut self, backup: &Path) {
        self.notices.push(format!(
            "{} was not used: it has other writes than the archive, as if a snapshot of the server had written it",
            backup.display()
        ));
    }
}

/// Restores into the data directory of `settings`, which must not hold data, and reports the result. `source` is a backup, or a
/// directory with several, of which the newest is restored. With `until`, it must be such a directory. It may be an `s3://` URL.
/// With `history`, the backups and archives of other servers in that directory are ignored.
pub fn restore(
    source: &Path,
    until: Option<Until>,
    history: Option<u128>,
    settings: &Settings,
    out: &mut dyn Write,
) -> Exit {
    let data_dir = &settings.data_dir();
    let done = Storage::open_for_tool(source, settings).and_then(|storage| {
        let mut restored = restore_into(&storage, until, history, data_dir)?;
        if let Some(destination) = restored.destination.take() {
            destination.keep();
        }
        Ok(restored)
    });
    let done = done.and_then(|restored| match until {
        Some(Until::Millisecond(_)) => mark_recovered(data_dir).map(|()| restored),
        Some(Until::Latest) | None => Ok(restored),
    });
    let restored = match done {
        Ok(restored) => restored,
        Err(error) => {
            eprintln!("larder: nothing was restored: {error}");
            return error.exit();
        }
    };
    let (dir, mut text) = (shell_word(data_dir), String::new());
    // Writing to a string cannot fail.
    for problem in restored.gaps.iter().chain(&restored.lost_blobs) {
        let _ = writeln!(text, "PROBLEM {problem}");
    }
    let except =
        if restored.lost_blobs.is_empty() { "" } else { ", except for these blobs, which were damaged before" };
    let _ = writeln!(text, "Restored {dir} {}{except}.", restored.state);
    if restored.was_member {
        text.push_str("It was a member of a cluster, and is now the only one of a new cluster.\n");
    }
    if 0 < restored.shard_count {
        let _ = writeln!(text, "It has all {} shards. Nodes that join receive replicas.", restored.shard_count + 1);
    }
    let written = writeln!(out, "{text}Serve it with `larder --data-dir {dir}`.");
    for notice in &restored.notices {
        eprintln!("larder: notice: {notice}");
    }
    if let Some(warning) = &restored.warning {
        eprintln!("larder: warning: {warning}");
    }
    match written {
        Ok(()) if restored.lost_blobs.is_empty() && restored.gaps.is_empty() => Exit::Success,
        Ok(()) => Exit::Incomplete,
        Err(_) => Exit::Failed,
    }
}

/// The work of [`restore`], without its report.
pub(super) fn restore_into(
    storage: &Storage,
    until: Option<Until>,
    history: Option<u128>,
    data_dir: &Path,
) -> Result<Restored, Error> {
    let mut restored = match (storage, until) {
        (Storage::Bucket(_), _) => restore_from_bucket(storage, until, history, data_dir),
        (Storage::Dir(_), Some(until)) => recover(storage, until, history, data_dir),
        (Storage::Dir(source), None) => restore_backup(source, history, data_dir),
    }?;
    match note_other_histories(storage, until, history, data_dir, &mut restored) {
        Ok(()) => {}
        Err(refused @ Error::Refused(_)) => return Err(refused),
        Err(error) => restored.notices.push(format!("the other backups cannot be read: {error}")),
    }
    Ok(restored)
}

/// Notes that `storage` has the backups of several histories, or that other disks may have a part of this one.
///
/// # Errors
/// `Refused`: the result is empty, and the operator must choose a history.
fn note_other_histories(
    storage: &Storage,
    until: Option<Until>,
    history: Option<u128>,
    data_dir: &Path,
    restored: &mut Restored,
) -> Result<(), Error> {
    let mut backups = log::Backup::all(storage)?;
    backups.retain(|backup| history.is_none() || backup.head.map(|head| head.stream) == history);
    let unshared = backups.last().map(|newest| markers::problem(storage, newest)).transpose()?.flatten();
    match until {
        Some(Until::Latest) => restored.gaps.extend(unshared),
        None => restored.notices.extend(unshared),
        // The archive has every write up to a time that it can recover.
        Some(Until::Millisecond(_)) => {}
    }
    restored.notices.extend(origin::notice(storage, &backups)?);
    if let Some(chosen) = restored.history.filter(|_| history.is_none()) {
        let histories = Histories::read(storage)?;
        restored.notices.extend(histories.notice(Some(chosen)));
        restored.warning = histories.check_choice(chosen, data_dir)?;
    }
    Ok(())
}

fn mark_recovered(data_dir: &Path) -> Result<(), Error> {
    env::write_whole(&RealDisk::open(data_dir).at(data_dir)?, crate::replicaof::RECOVERED_PATH, b"").at(data_dir)
}

fn restore_from_bucket(
    storage: &Storage,
    until: Option<Until>,
    history: Option<u128>,
    data_dir: &Path,
) -> Result<Restored, Error> {
    if storage.list("")?.iter().any(|name| name == LIST_PATH || name == LABEL_PATH) {
        let refused = until.map(|_| not_a_catalog(storage.root()));
        return refused.map_or_else(|| log::restore::restore_alone(storage, "", data_dir), Err);
    }
    let inventory = log::restore::LogInventory::read(storage)?.only(history);
    let newest = inventory.backups.last().ok_or_else(|| no_backup(storage.root(), history))?;
    if let Some(until) = until {
        return inventory.recover(until, data_dir)?.ok_or_else(|| inventory.refusal(until, Vec::new()));
    }
    let mut restored = log::restore::restore_alone(storage, &newest.name, data_dir)?;
    restored.history = newest.head.map(|head| head.stream);
    restored.notices.extend(inventory.reach_beyond(newest).map(|until| newer_notice(until, storage.root())));
    Ok(restored)
}

/// Restores the backup `source`, or the newest in that directory, without later writes from an archive.
///
/// # Errors
/// `data_dir` is as it was before then.
fn restore_backup(source: &Path, history: Option<u128>, data_dir: &Path) -> Result<Restored, Error> {
    if inventory::is_archive(source) {
        return Err(not_a_catalog(source));
    }
    if inventory::is_single(source) {
        return restore_named(source, data_dir);
    }
    let inventory = Inventory::read(source)?.only(history);
    let newest = inventory.backups.last().ok_or_else(|| no_backup(source, history))?;
    let mut restored = restore_named(&newest.dir, data_dir)?;
    restored.history = newest.server();
    Ok(restored)
}

fn restore_named(backup: &Path, data_dir: &Path) -> Result<Restored, Error> {
    let mut restored = restore_alone(backup, data_dir)?;
    match newer_writes_notice(backup) {
        Ok(notice) => restored.notices.extend(notice),
        Err(error) => restored.notices.push(format!("the archive may have newer writes, but cannot be read: {error}")),
    }
    Ok(restored)
}

fn no_backup(source: &Path, history: Option<u128>) -> Error {
    let writer = history.map_or_else(|| "Larder".to_owned(), |history| format!("the server {history:032x}"));
    Error::Refused(format!("{} has no backup of {writer}", source.display()))
}

fn not_a_catalog(source: &Path) -> Error {
    Error::Refused(format!(
        "point-in-time recovery needs --until and the directory that contains the backups and `archive`, not {}",
        source.display()
    ))
}

fn restore_alone(backup: &Path, data_dir: &Path) -> Result<Restored, Error> {
    let mut restored = Restored { state: format!("from the backup {}", backup.display()), ..Restored::default() };
    let (destination, has_list) = copy_backup(backup, data_dir, &mut restored)?;
    let expected = Expected { may_be_torn: verify::may_be_torn(backup, has_list), may_lack_blobs: has_list };
    finish(destination, read_manifest(backup)?, backup, expected, restored)
}

/// Point-in-time recovery.
fn recover(storage: &Storage, until: Until, history: Option<u128>, data_dir: &Path) -> Result<Restored, Error> {
    let source = storage.root();
    if inventory::is_single(source) {
        return Err(not_a_catalog(source));
    }
    let inventory = Inventory::read(source)?.only(history);
    if history.is_some() && inventory.backups.is_empty() {
        return Err(no_backup(source, history));
    }
    let logs = log::restore::LogInventory::read(storage)?.only(history);
    if let Some(restored) = logs.recover(until, data_dir)? {
        return Ok(restored);
    }
    let plan = match inventory.plan(until) {
        Err(Error::Refused(_)) if !logs.ranges().is_empty() => return Err(logs.refusal(until, inventory.ranges())),
        planned => planned?,
    };
    if until == Until::Latest {
        inventory.ensure_latest(&plan)?;
    }
    let mut restored = recover_by(&plan, until, source, data_dir)?;
    for backup in &plan.foreign {
        restored.note_foreign(&backup.dir);
    }
    if until == Until::Latest && plan.later.iter().all(|archive| archive.segments.is_empty()) {
        restored.gaps.push(format!("no archive continues {}, so later writes are missing", plan.base.dir.display()));
    }
    restored.history = plan.base.server();
    Ok(restored)
}

fn recover_by(plan: &Plan<'_>, until: Until, source: &Path, data_dir: &Path) -> Result<Restored, Error> {
    let base = plan.base;
    let Some(furthest) = plan.furthest() else { return restore_alone(&base.dir, data_dir) };
    let manifest = read_manifest(&furthest.dir)?;
    let is_sharded = |source: &Source| source.dir.join(SHARDS_DIR).exists();
    let has_shards = is_sharded(base) || plan.later.iter().any(|source| is_sharded(source));
    if has_shards || base.is_member && manifest.features.has(Features::BLOBS) {
        // Without an archive, it is not known which of the records in a member's journal were committed.
        let is_backup = matches!(until, Until::Millisecond(time_ms) if Some(time_ms.div_euclid(1000)) == base.taken);
        let needs_archive =
            "with several shards, point-in-time recovery needs `archive`; restore a backup without --until";
        let refusal = if has_shards { Error::Refused(needs_archive.to_owned()) } else { not_archived() };
        return if is_backup { restore_named(&base.dir, data_dir) } else { Err(refusal) };
    }
    let (time, state) = match until {
        Until::Millisecond(time_ms) => (TimeMs(time_ms), format!("to the state at {until}")),
        Until::Latest => {
            let second = base.taken.map_or(plan.until, |taken| taken.max(plan.until));
            (TimeMs(i64::MAX), format!("to the end of the archive, {}", name_of(second)))
        }
    };
    let mut restored = Restored { state, ..Restored::default() };
    let (mut destination, _) = copy_backup(&base.dir, data_dir, &mut restored)?;
    replay(plan, time, &mut destination, &mut restored)?;
    add_blobs(plan, &mut destination)?;
    finish(destination, manifest, source, Expected { may_be_torn: false, may_lack_blobs: base.has_list }, restored)
}

fn not_archived() -> Error {
    Error::Refused(
        "point-in-time recovery is not possible for that time, because its blob files were not archived; restore a backup \
         without --until"
            .to_owned(),
    )
}

/// Adds the blob files that the records after the backup name, from the archive or from later backups.
fn add_blobs(plan: &Plan<'_>, destination: &mut Destination) -> Result<(), Error> {
    let start = plan.base.end().map(|(number, bytes)| Position { segment: SegmentId(number), offset: bytes as u32 });
    let mut named = Named::default();
    let read = Offline::new(Arc::clone(&destination.disk)).records(start, |record| named.note_record(record));
    read.map_err(OpenError::from)?;
    let (mut missing, mut lost) = (named.missing_in(&destination.dir), Vec::new());
    for source in plan.later.iter().rev().filter(|source| source.damage.is_none()) {
        if missing.is_empty() {
            break;
        }
        let files: Vec<(String, Option<Checksum>)> = if let Some(list) = FileList::read(&source.dir)? {
            list.files.into_iter().map(|(path, checksum)| (path, Some(checksum))).collect()
        } else {
            let places = missing.iter().flat_map(|id| blobs::places(*id));
            places.filter(|path| source.dir.join(path).exists()).map(|path| (path, None)).collect()
        };
        for (path, checksum) in files {
            let Some(id) = path.rsplit('/').next().and_then(|name| BlobFileId::parse(name.as_bytes())) else {
                continue;
            };
            if checksum.is_some_and(|checksum| checksum.bytes == 0) {
                lost.push(id);
            } else if missing.remove(&id) {
                let [home, ..] = blobs::places(id);
                copy_file(&source.dir.join(path), checksum, Extent::Whole, &destination.add_file(home)?)?;
            }
        }
    }
    // The final check names the blobs that were lost before they could be archived.
    if missing.iter().all(|id| lost.contains(id)) {
        return Ok(());
    }
    plan.later.iter().try_for_each(|source| source.ensure_usable())?;
    Err(not_archived())
}

/// Copies all files of a backup but its manifest. Also returns whether it has a file list.
pub(super) fn copy_backup(
    backup: &Path,
    data_dir: &Path,
    restored: &mut Restored,
) -> Result<(Destination, bool), Error> {
    if let Some(held) = data_dir::lock_holder(backup) {
        return Err(Error::Refused(format!("{held}: `larder backup` makes a consistent copy")));
    }
    let list = FileList::read(backup)?;
    read_manifest(backup)?;
    let mut files = Vec::new();
    if let Some(list) = &list {
        // This finds most damage before anything is copied.
        list.verify_lengths(backup)?;
        files.extend(list.files.iter().map(|(path, checksum)| (PathBuf::from(path), Some(*checksum))));
    } else {
        restored.notices.push(no_list_notice(backup));
        add_unlisted(backup, Path::new(""), &mut files)?;
    }
    let mut destination = Destination::create(data_dir)?;
    // The journal goes first: it keeps a server from taking an interrupted restore for a new directory.
    for (path, checksum) in files.into_iter().rev() {
        let from = backup.join(&path);
        if NOTES.iter().chain(&[MANIFEST_PATH]).any(|name| path == Path::new(name)) {
            checksum.map_or(Ok(()), |checksum| checksum.verify(&from, Extent::Whole, None))?;
        } else if [LOCK_PATH, LIST_PATH, LABEL_PATH].iter().all(|name| path != Path::new(name)) {
            copy_file(&from, checksum, Extent::Whole, &destination.add_file(path)?)?;
        }
    }
    Ok((destination, list.is_some()))
}

/// Adds the files below `root/dir`, with paths relative to `root`.
fn add_unlisted(root: &Path, dir: &Path, files: &mut Vec<(PathBuf, Option<Checksum>)>) -> Result<(), Error> {
    for entry in entries_of(&root.join(dir))? {
        let path = dir.join(entry.file_name().unwrap_or_default());
        if entry.is_dir() {
            add_unlisted(root, &path, files)?;
        } else {
            files.push((path, None));
        }
    }
    Ok(())
}

fn copy_file(from: &Path, checksum: Option<Checksum>, extent: Extent, to: &Path) -> Result<(), Error> {
    if let Some(checksum) = checksum {
        return checksum.copy(from, extent, to);
    }
    // Not `fs::copy`, which would make the copy of a read-only backup read-only.
    let (source, mut copy) = (fs::File::open(from).required_at(from)?, fs::File::create(to).at(to)?);
    Checksum::of_reader(source, from, None, |chunk| copy.write_all(chunk).at(to))?;
    copy.sync_all().at(to)
}

/// Continues the backup's journal with later segments, and cuts it after `time`.
fn replay(plan: &Plan<'_>, time: TimeMs, destination: &mut Destination, restored: &mut Restored) -> Result<(), Error> {
    let first = plan.base.end().map_or(SegmentId::FIRST.0, |(first, _)| first);
    let mut add = |number| {
        let Some((source, segment)) = plan.source_of(number) else { return Ok(()) };
        let notice = no_list_notice(&source.dir);
        if !source.has_list && !restored.notices.contains(&notice) {
            restored.notices.push(notice);
        }
        add_segment(source, number, segment, destination)
    };
    let added = (first..=plan.last_segment).try_for_each(&mut add);
    let rewound = journal::rewind::rewind(&*destination.disk, SegmentId(first), time).map_err(OpenError::from)?;
    if rewound.is_whole {
        // The journal went on beyond the target, so later damage does not matter.
        return Ok(());
    }
    added?;
    // Segments after one that does not end with a seal were removed.
    let last = inventory::segments_in(&destination.dir)?.pop().unwrap_or(first);
    if last < plan.last_segment {
        let source = plan.source_of(last).map_or(plan.base, |(source, _)| source);
        return Err(Error::damaged(&source.segment_path(last), "the segment is truncated or damaged"));
    }
    Ok(())
}

/// Copies a segment, unless the backup has as much of it. After an error, the destination's journal is unchanged.
fn add_segment(source: &Source, number: u32, segment: Segment, destination: &mut Destination) -> Result<(), Error> {
    let (from, to) = (source.segment_path(number), destination.add_file(segment_path(SegmentId(number)))?);
    if to.exists() {
        let known = Checksum::of_file(&to, None)?;
        if segment.bytes <= known.bytes {
            return Ok(());
        }
        known.verify(&from, Extent::Prefix, None).map_err(|error| match error {
            Error::Damaged(what) => Error::Damaged(format!("{what}, so it does not continue the backup's journal")),
            other => other,
        })?;
    }
    let draft = destination.add_file("segment.tmp")?;
    let copied =
        copy_file(&from, segment.checksum, Extent::Prefix, &draft).and_then(|()| fs::rename(&draft, &to).at(&to));
    copied.and(super::remove_if_exists(&draft))
}

/// Which findings in the restored directory are no reason to fail.
#[derive(Clone, Copy)]
pub(super) struct Expected {
    /// The source is a data directory, whose server may have crashed.
    pub may_be_torn: bool,
    /// All files match the file list, so a damaged blob was damaged in the original too.
    pub may_lack_blobs: bool,
}

/// Writes the manifest, without which no server opens the directory, and reads everything back.
pub(super) fn finish(
    mut destination: Destination,
    manifest: Manifest,
    source: &Path,
    expected: Expected,
    mut restored: Restored,
) -> Result<Restored, Error> {
    destination.sync()?;
    shards::finish(&mut destination, source, expected, &mut restored)?;
    destination.add_file(MANIFEST_PATH)?;
    write_manifest_of_new_node(manifest, &destination.dir)?;
    destination.unlock();
    let content = verify::read_content(&destination.disk, expected.may_be_torn)?;
    let lost_blob = content.lost_blobs.first().filter(|_| !expected.may_lack_blobs);
    if let Some(problem) = content.problems.first().or(lost_blob) {
        return Err(Error::damaged(source, problem));
    }
    if let Some(lacked) = shards::lacked(&destination.dir)? {
        return Err(Error::Refused(format!(
            "{} lacks the shards with {lacked}; `larder backup` copies all shards of a cluster",
            source.display()
        )));
    }
    restored.was_member = node::cluster::files::rescue(&destination.disk, &RealEntropy)?.is_some();
    raise_versions(&mut destination)?;
    restored.lost_blobs.extend(content.lost_blobs);
    restored.gaps.extend(content.torn.map(|torn| format!("{}: {torn}", source.display())));
    restored.notices.extend(content.orphans);
    restored.destination = Some(destination);
    Ok(restored)
}

/// Raises the versions of every shard.
fn raise_versions(destination: &mut Destination) -> Result<(), Error> {
    destination.add_file(SALVAGED_PATH)?;
    let others = replica_dirs(&destination.dir).into_keys().map(|shard| dir_of(Path::new(""), shard));
    for relative in [PathBuf::new()].into_iter().chain(others) {
        let raised = versions::raise(&destination.dir.join(&relative));
        destination.add_segments(&relative).and(raised)?;
    }
    Ok(())
}

/// The notice that an archive next to `backup` has writes that the backup lacks.
fn newer_writes_notice(backup: &Path) -> Result<Option<String>, Error> {
    if backup.join(POSITION_PATH).exists() {
        let backup = backup.canonicalize().at(backup)?;
        let Some(dir) = backup.parent().filter(|_| super::second_in_name(&backup).is_some()) else { return Ok(None) };
        let storage = Storage::Dir(dir.to_owned());
        let logs = log::restore::LogInventory::read(&storage)?;
        let found = logs.backups.iter().find(|found| backup.ends_with(&found.name));
        return Ok(found.and_then(|found| logs.reach_beyond(found)).map(|until| newer_notice(until, dir)));
    }
    let Some((base, archive)) = inventory::with_archive(backup)? else { return Ok(None) };
    let (Some(taken), Some(dir)) = (base.taken, base.dir.parent()) else { return Ok(None) };
    if !has_newer_writes(&archive, &base)? {
        return Ok(None);
    }
    Ok(Some(newer_notice(archive.until.unwrap_or(taken).max(taken), dir)))
}

fn newer_notice(until: i64, source: &Path) -> String {
    format!(
        "the archive has newer writes, up to {}, which were not restored. To restore them too, run `larder restore {} \
         --until latest` with a new --data-dir",
        name_of(until),
        shell_word(source)
    )
}

/// Whether `archive` has writes after the end of `base`. An idle server appends records too, but they change nothing.
fn has_newer_writes(archive: &Source, base: &Source) -> Result<bool, Error> {
    archive.ensure_usable()?;
    let (Some((first, offset)), Some((last, _))) = (base.end(), archive.end()) else { return Ok(false) };
    if archive.end() <= base.end() {
        return Ok(false);
    }
    if first + 1 < last {
        // Reading would take long, and an idle server does not fill a whole segment.
        return Ok(true);
    }
    for number in first..=last {
        let path = archive.segment_path(number);
        let segment = archive.segments.get(&number).ok_or_else(|| Error::missing(&path))?;
        segment.checksum.map_or(Ok(()), |checksum| checksum.verify(&path, Extent::Prefix, None))?;
    }
    let journal = Offline::new(Arc::new(RealDisk::open(&archive.dir).at(&archive.dir)?));
    let (start, mut has_writes) = (Position { segment: SegmentId(first), offset: offset as u32 }, false);
    let read = journal.records(Some(start), |record| has_writes |= record.head.kind.has_effects());
    // `Offline` cannot open a read-only archive. Its journal is longer, so assume writes.
    Ok(has_writes || read.is_err())
}
