//! Verifies backups and archives. `larder restore` and `larder check` share these checks, so that they agree.
//!
//! Two checks complement each other. The file list proves that the files are those that were written. Reading them as a
//! data directory proves that they were valid then, and is the only check for directories without a list.

use super::blob_archive::lost_notice;
use super::error::{At, Error};
use super::file_list::{FileList, LIST_PATH};
use super::histories::Histories;
use super::inventory::{self, Inventory, Source, describe_ranges, segments_in};
use super::storage::Storage;
use super::time::{Until, name_of};
use super::{log, origin, read_manifest, s3};
use crate::data_dir;
use config::Settings;
use engine::blob_record::files_of;
use env::Disk;
use journal::{JOURNAL_DIR, SegmentId, segment_path};
use node::manifest::{Features, MANIFEST_PATH};
use node::{blob_files, inspect};
use replication::{MEMBERS_PATH, Members, VOTE_PATH, Vote};
use std::fs;
use std::path::Path;
use std::sync::Arc;

/// The result of verifying backups and archives, as lines of text.
#[derive(Debug, Default)]
pub struct Report {
    /// What they contain.
    pub facts: Vec<String>,
    /// What cannot be verified or restored, although nothing is known to be damaged.
    pub notices: Vec<String>,
    /// Damage. Each line names a file.
    pub problems: Vec<String>,
}

impl Report {
    /// Records damage, and passes other errors on.
    pub(super) fn note<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Err(Error::Damaged(problem)) if !self.problems.contains(&problem) => self.problems.push(problem),
            Err(Error::Damaged(_)) => {}
            other => return other.map(Some),
        }
        Ok(None)
    }
}

/// The result of reading a directory as a data directory. Paths are relative to it.
#[derive(Default)]
pub(super) struct Content {
    facts: Vec<String>,
    /// Damage to the manifest, the journal, the checkpoints or the cluster's files.
    pub problems: Vec<String>,
    /// The torn end of the journal, if a crash can explain it.
    pub torn: Option<String>,
    /// Blobs whose files are missing or damaged.
    pub lost_blobs: Vec<String>,
    /// Blob files that belong to no blob. They do no harm.
    pub orphans: Vec<String>,
}

/// Reads every record, checkpoint and blob. `may_be_torn` is whether the journal may end in the middle of a record, as it
/// does after a crash. A backup never does, unless it was truncated.
pub(super) fn read_content(disk: &Arc<dyn Disk>, may_be_torn: bool) -> Result<Content, Error> {
    let mut content = read_records(disk, may_be_torn)?;
    // The names of blobs are in the journal, so that must be sound first.
    if content.problems.is_empty() {
        let mut blobs = blob_files::check(disk, files_of)?;
        content.orphans = blobs.problems.split_off(blobs.problems.len() - blobs.orphan_count);
        content.lost_blobs = blobs.problems;
        content.facts.extend(blobs.facts);
    }
    Ok(content)
}

/// As [`read_content`], without the blobs.
fn read_records(disk: &Arc<dyn Disk>, may_be_torn: bool) -> Result<Content, Error> {
    let inspect::Report { facts, mut problems, torn, .. } = inspect::check(disk)?;
    let mut torn = torn.map(|at| format!("{}: truncated or damaged at byte {}", segment_path(at.segment), at.offset));
    problems.extend(torn.take_if(|_| !may_be_torn));
    problems.extend(missing_journal(disk.root()));
    if read_manifest(disk.root()).is_ok_and(|manifest| manifest.features.has(Features::CLUSTER)) {
        let read = |name| fs::read(disk.root().join(name)).unwrap_or_default();
        let valid = [
            (MEMBERS_PATH, Members::decode(&read(MEMBERS_PATH)).is_ok()),
            (VOTE_PATH, Vote::decode(&read(VOTE_PATH)).is_ok()),
        ];
        problems.extend(
            valid.iter().filter(|(_, is_valid)| !is_valid).map(|(name, _)| format!("{name}: missing or damaged")),
        );
    }
    let torn = torn.map(|torn| format!("{torn}. That is normal after a crash, but in a backup it means lost writes"));
    Ok(Content { facts, problems, torn, ..Content::default() })
}

/// The problem that `dir` has no segment. Even an empty database has one.
pub fn missing_journal(dir: &Path) -> Option<String> {
    let is_missing = segments_in(dir).is_ok_and(|segments| segments.is_empty());
    is_missing.then(|| format!("{JOURNAL_DIR}: all segments are missing, such as {}", segment_path(SegmentId::FIRST)))
}

/// If `dir` has no file list, verifies its records as a restore does, and returns the notices. It reads them in `copy`,
/// because `dir` may be read-only.
///
/// # Errors
/// A file is damaged, cannot be read, or is of a later release.
pub fn check_unlisted(dir: &Path, copy: &Path) -> Result<Vec<String>, Error> {
    if FileList::read(dir)?.is_some() {
        return Ok(Vec::new());
    }
    let may_be_torn = may_be_torn(dir, false);
    let content = read_records(&data_dir::existing(copy)?, may_be_torn)?;
    if let Some(problem) = content.problems.first() {
        return Err(Error::damaged(dir, problem));
    }
    let torn = content.torn.map(|torn| format!("{}: {torn}", dir.display()));
    Ok(torn.into_iter().chain((!may_be_torn).then(|| no_list_notice(dir))).collect())
}

/// The notice for a backup or an archive that has no file list.
pub(super) fn no_list_notice(dir: &Path) -> String {
    format!(
        "{} has no file list with checksums ({LIST_PATH}), as with earlier releases. Its records were verified, but a \
         missing end of its journal cannot be detected",
        dir.display()
    )
}

/// Verifies a backup, an archive, or a directory or a bucket with several. Returns `None` if `dir` is none of these.
/// Writes only locks.
///
/// # Errors
/// A file cannot be read or is of a later release, or a server uses the directory.
pub fn check(dir: &Path, settings: &Settings) -> Result<Option<Report>, Error> {
    let storage = Storage::open_for_tool(dir, settings)?;
    if let Storage::Bucket(bucket) = &storage {
        return s3::check::check(&storage, bucket).map(Some);
    }
    let mut report = Report::default();
    if !dir.is_dir() {
        return Ok(None);
    }
    if inventory::is_archive(dir) {
        check_archive(&Source::archive(dir.to_owned()), &mut report)?;
    } else if super::is_backup(dir) && !inventory::is_catalog(dir) {
        check_backup(dir, &mut report)?;
    } else if inventory::is_single(dir) || !check_all(dir, &mut report)? {
        return Ok(None);
    }
    Ok(Some(report))
}

/// Returns whether `dir` has any backup or archive.
fn check_all(dir: &Path, report: &mut Report) -> Result<bool, Error> {
    let (inventory, storage) = (Inventory::read(dir)?, Storage::Dir(dir.to_owned()));
    let logs = log::restore::LogInventory::read(&storage)?;
    logs.check(report)?;
    if inventory.backups.is_empty() && inventory.archives.is_empty() && report.facts.is_empty() {
        return Ok(false);
    }
    for backup in &inventory.backups {
        let facts_count = report.facts.len();
        check_backup(&backup.dir, report)?;
        // One line for each backup is enough here.
        report.facts.truncate(facts_count);
        report.facts.push(format!("{}: backup with {} segments", backup.dir.display(), backup.segments.len()));
    }
    inventory.archives.iter().try_for_each(|archive| check_archive(archive, report))?;
    // The server removes a closed archive after its last backup.
    for archive in inventory.archives.iter().filter(|archive| archive.closed.is_none() && !inventory.has_base(archive))
    {
        let dir = archive.dir.display();
        report.problems.push(format!("{dir}: the archive has no base backup; put that back, or remove the archive"));
    }
    if dir.join(MANIFEST_PATH).exists() {
        report.notices.push(format!("{} also contains a database, which check and restore ignore", dir.display()));
    }
    report.notices.extend(Histories::read(&storage)?.notice(None));
    report.notices.extend(origin::notice(&storage, &logs.backups)?);
    match inventory.plan(Until::Latest) {
        Err(Error::Refused(no_backup)) => report.problems.push(no_backup),
        planned => drop(report.note(planned)?),
    }
    report.facts.push(describe_ranges([inventory.ranges(), logs.ranges()].concat()));
    Ok(true)
}

fn check_backup(dir: &Path, report: &mut Report) -> Result<(), Error> {
    let problems_count = report.problems.len();
    let Some(list) = report.note(FileList::read(dir))? else { return Ok(()) };
    match &list {
        Some(list) => check_list(list, dir, report)?,
        None => report.notices.push(no_list_notice(dir)),
    }
    report.note(read_manifest(dir))?;
    if problems_count < report.problems.len() {
        return Ok(());
    }
    let content = read_content(&data_dir::existing(dir)?, may_be_torn(dir, list.is_some()))?;
    let in_dir = |line: &String| format!("{}: {line}", dir.display());
    report.problems.extend(content.problems.iter().chain(&content.lost_blobs).map(in_dir));
    report.notices.extend(content.orphans.iter().map(in_dir));
    report.facts.extend(content.facts);
    for (shard, dir) in crate::layout::replica_dirs(dir) {
        let content = read_content(&data_dir::existing(&dir)?, false)?;
        report.problems.extend(content.problems.iter().map(|line| format!("{}: {line}", dir.display())));
        report.facts.extend(content.facts.iter().map(|line| format!("shard {shard}: {line}")));
    }
    if problems_count == report.problems.len() {
        report.problems.extend(super::shards::lacked(dir)?.map(|lacked| in_dir(&format!("no shard has {lacked}"))));
    }
    Ok(())
}

/// Whether a torn end of the journal in `dir` can be the result of a crash, which is so only in a data directory.
pub(super) fn may_be_torn(dir: &Path, has_list: bool) -> bool {
    !has_list && dir.canonicalize().is_ok_and(|dir| super::second_in_name(&dir).is_none())
}

fn check_archive(archive: &Source, report: &mut Report) -> Result<(), Error> {
    let dir = &archive.dir;
    if report.note(archive.ensure_usable())?.is_none() {
        return Ok(());
    }
    match FileList::read(dir)? {
        Some(list) => {
            check_list(&list, dir, report)?;
            let lost = list.files.iter().filter(|(_, checksum)| checksum.bytes == 0);
            report.notices.extend(lost.map(|(path, _)| lost_notice(&dir.join(path))));
        }
        None if archive.segments.is_empty() => {}
        None => {
            report.notices.push(no_list_notice(dir));
            report.note(check_records(dir))?;
        }
    }
    if let Some(until) = archive.until {
        report.facts.push(format!("{}: archive until {}", dir.display(), name_of(until)));
    }
    Ok(())
}

/// Verifies the records of an archive that has no file list.
fn check_records(dir: &Path) -> Result<(), Error> {
    let disk = env::RealDisk::open(dir).at(dir)?;
    let found = journal::repair::report_new(&disk, None, &|_| false).map_err(node::OpenError::from)?;
    let first = found.losses.first().map(|loss| loss.discard.from()).or(found.torn.map(|torn| torn.at));
    first.map_or(Ok(()), |at| {
        let what = format!("missing, truncated or damaged at byte {}", at.offset);
        Err(Error::damaged(&dir.join(segment_path(at.segment)), what))
    })
}

fn check_list(list: &FileList, dir: &Path, report: &mut Report) -> Result<(), Error> {
    for mismatch in list.mismatches(dir) {
        report.note::<()>(Err(mismatch))?;
    }
    report.facts.push(format!("{}: {} files listed", dir.join(LIST_PATH).display(), list.files.len()));
    Ok(())
}

/// Compares `dir` with its file list, and returns a line for each mismatch. A directory without a list has none.
///
/// # Errors
/// A file cannot be read, the list is of a later release, or `dir` is an archive, which is no data directory.
pub fn mismatches(dir: &Path) -> Result<Vec<String>, Error> {
    if !dir.is_dir() {
        return Ok(Vec::new());
    }
    if inventory::is_archive(dir) {
        return Err(Error::Refused(format!("{} is an archive; `larder check` verifies it", dir.display())));
    }
    let mut report = Report::default();
    if let Some(Some(list)) = report.note(FileList::read(dir))? {
        check_list(&list, dir, &mut report)?;
    }
    Ok(report.problems)
}
