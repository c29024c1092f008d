//! `--archive` on a single node, into a directory: copies the journal while the server runs.
//!
//! ```text
//! DIR/2026-12-23T16-20-07Z/       a backup, from which recovery starts; the server writes one if there is none
//! DIR/archive/NODE/               every segment since the oldest backup, and their file list
//! DIR/archive/NODE/blobs/N/ID     the blob files that segment N names
//! DIR/archive/NODE.TIME/          a closed archive, for the backups before TIME
//! ```
//! Complete segments are linked where the file system allows it, and copied otherwise. The synced part of the open one is
//! copied after `archive-interval`, whenever one was completed, and at shutdown.
//!
//! An archive cannot be continued if it is damaged, or if the journal has a gap or another history, as after a repair.
//! Then it is closed, not overwritten: it may have the only copy of some writes. A new backup starts a new archive.
//!
//! Deliberately not here: cluster members and buckets (`log`).
//!
//! Invariants:
//! - Replacing the file list commits a round. Listed bytes never change, and a restore reads no others. So the archive is
//!   valid while it is written, and after a crash.
//! - Only the process that holds the archive's lock writes to it. A snapshot of the volume has the same node ID.
//! - The node removes no segment before it is listed here.

use super::archived_blobs::{Retained, store_all};
use super::jobs::Archiving;
use super::status::Status;
use super::write;
use datadir::backup::blob_archive::{BLOBS_DIR, Named};
use datadir::backup::checksum::{Checksum, Extent};
use datadir::backup::error::{At, Error};
use datadir::backup::file_list::{FileList, Kind, STANDALONE_PATH};
use datadir::backup::inventory::{self, ARCHIVES_DIR, Source, UNTIL_PATH, archive_name, segments_in};
use datadir::backup::origin::archive_lock_path;
use datadir::backup::storage::Storage;
use datadir::backup::time::{end_of, name_of};
use datadir::backup::{node_of, read_manifest, remove_dir_if_exists, remove_if_exists, sync_journal, write_atomically};
use datadir::files::segment_number;
use env::{DirLock, Disk, LockError};
use journal::{HEADER_BYTES, JOURNAL_DIR, Position, SegmentId, segment_path};
use node::manifest::MANIFEST_PATH;
use node::{Node, OpenError};
use service::Server;
use std::fs;
use std::io::{Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The writer of a single node's archive.
pub struct Archive<'s> {
    server: &'s Server,
    node: &'s Node,
    node_id: u128,
    data_dir: PathBuf,
    /// The directory with the backups.
    target: PathBuf,
    dir: PathBuf,
    /// Whether the last round was committed. If not, the next one verifies more.
    has_succeeded: bool,
    retained: Retained,
    lock: Option<DirLock>,
}

impl Archiving for Archive<'_> {
    fn round(&mut self, is_last: bool) -> Result<Option<i64>, Error> {
        let is_first = !std::mem::take(&mut self.has_succeeded);
        self.hold_lock(is_first)?;
        let mut list = self.prepare(is_first)?;
        let (backups, status) = (self.backups()?, Status::of(self.server));
        status.note_backup(backups.last().map_or(0, |(taken, _)| *taken));
        status.note_archive_start(backups.first().map(|(taken, _)| *taken));
        let start = backups.first().map_or(Ok(None), |(_, oldest)| end_of_journal(oldest))?;
        let start = start.unwrap_or(Position::ZERO);
        let first = start.segment.0;
        let until = self.node.moment().now.0.div_euclid(1000) - i64::from(!is_last);
        let durable = sync_journal(self.node)?;
        for segment in self.node.journal.segments().into_iter().filter(|segment| first <= segment.id.0) {
            let (id, is_sealed) = (segment.id, segment.id < durable.segment);
            let bytes = if is_sealed { segment.bytes } else { u64::from(durable.offset) };
            let listed_bytes = list.files.get(&segment_path(id)).map_or(0, |listed| listed.bytes);
            if id <= durable.segment && listed_bytes < bytes {
                let from = Position { segment: id, offset: HEADER_BYTES.max(listed_bytes as u32) }.max(start);
                let to = if is_sealed { Position { segment: id.next(), offset: HEADER_BYTES } } else { durable };
                if u64::from(from.offset) < bytes {
                    self.add_blobs(&mut list, from..to)?;
                }
                self.add_segment(&mut list, id, bytes, is_sealed)?;
            }
        }
        let (journal, blobs) = (self.dir.join(JOURNAL_DIR), self.dir.join(BLOBS_DIR));
        env::sync_dir(&journal).at(&journal)?;
        env::RealDisk::open(&blobs).at(&blobs)?;
        write_atomically(&self.dir, MANIFEST_PATH, &read_manifest(&self.data_dir)?.encode())?;
        let is_needed =
            |path: &str| segment_number(path).or(naming_segment(path)).is_some_and(|number| first <= number);
        list.files.retain(|path, _| is_needed(path));
        list.kind = Kind::Archive(Some(until));
        list.write(&self.dir)?;
        write_atomically(&self.dir, UNTIL_PATH, name_of(until).as_bytes())?;
        self.node.keep_segments_from(durable.segment);
        self.retained.release(self.node, end_of(until)).at(&self.data_dir)?;
        self.remove_unneeded(first)?;
        self.has_succeeded = true;
        Ok(Some(until))
    }
}

impl<'s> Archive<'s> {
    /// A writer that archives in `target`, an absolute path. It has done nothing yet.
    pub fn new(server: &'s Server, target: PathBuf) -> Archive<'s> {
        let (node, data_dir) = (&*server.node, server.settings.data_dir());
        let node_id = u128::from_be_bytes(node.manifest.node_id);
        let dir = target.join(ARCHIVES_DIR).join(archive_name(node_id, None));
        let retained = Retained::default();
        let archive =
            Archive { server, node, node_id, data_dir, target, dir, has_succeeded: false, retained, lock: None };
        archive.warn_of_other_servers();
        archive
    }

    fn warn_of_other_servers(&self) {
        if inventory::nodes_in(&self.target).is_ok_and(|nodes| nodes.iter().any(|node| *node != self.node_id)) {
            tracing::warn!(
                dir = %self.target.display(),
                "the archive directory has the history of another server, and `larder restore` starts from the newest \
                 backup of any server; give each server its own directory"
            );
        }
    }

    /// Takes the lock of the archive. It is taken again after a failure, because the file system may have been mounted anew.
    fn hold_lock(&mut self, is_first: bool) -> Result<(), Error> {
        let path = archive_lock_path(self.node_id);
        if is_first || !self.target.join(&path).exists() {
            self.lock = None;
            let lock = env::RealDisk::open(&self.target).at(&self.target)?.lock(&path);
            self.lock = Some(lock.map_err(|error| match error {
                LockError::Held { .. } => Error::Refused(format!(
                    "another copy of this data directory archives in {}; restart this server to give it its own archive",
                    self.target.display()
                )),
                LockError::Io { dir, source } => Error::Io { path: dir, source },
            })?);
        }
        Ok(())
    }

    /// Makes sure that there is a backup and an archive that the journal continues. Returns the archive's file list.
    fn prepare(&self, is_first: bool) -> Result<FileList, Error> {
        let list = match self.read_list(is_first) {
            Err(Error::Damaged(problem)) => {
                tracing::warn!(
                    %problem,
                    "the archive cannot be continued, so point-in-time recovery has a gap; starting a new archive"
                );
                let closed = self.dir.with_file_name(archive_name(self.node_id, Some(self.write_backup()?)));
                if self.dir.exists() {
                    fs::rename(&self.dir, &closed).at(&closed)?;
                }
                FileList::new(Kind::Archive(None), self.node_id)
            }
            read => read?,
        };
        match self.verify_backup(&list, is_first) {
            Err(Error::Damaged(problem)) => {
                if !list.files.is_empty() {
                    tracing::warn!(%problem, "point-in-time recovery has no backup to start from; writing one");
                }
                self.write_backup()?;
            }
            verified => verified?,
        }
        if !FileList::exists(&self.dir) {
            let journal = self.dir.join(JOURNAL_DIR);
            env::RealDisk::open(&journal).at(&journal)?;
            list.write(&self.dir)?;
        }
        Ok(list)
    }

    fn write_backup(&self) -> Result<i64, Error> {
        let written = write::write_to(self.server, &Storage::Dir(self.target.clone()), write::Purpose::Unscheduled)?;
        tracing::info!(backup = %written.dir.display(), "wrote a backup to start the archive from");
        Ok(written.second)
    }

    /// Reads the file list, or computes one for an archive of an earlier release.
    ///
    /// # Errors
    /// `Damaged` if the archive cannot be continued.
    fn read_list(&self, is_first: bool) -> Result<FileList, Error> {
        let list = match FileList::read(&self.dir)? {
            Some(list) => list,
            None if is_first => {
                let archive = Source::archive(self.dir.clone());
                archive.ensure_usable()?;
                let mut list = FileList::new(Kind::Archive(archive.until), self.node_id);
                for number in archive.segments.keys() {
                    let checksum = Checksum::of_file(&archive.segment_path(*number), None)?;
                    list.files.insert(segment_path(SegmentId(*number)), checksum);
                }
                list
            }
            None => return Err(Error::damaged(&self.dir, "the archive was removed")),
        };
        Self::verify_lengths(&list, &self.dir, is_first)?;
        let last = list.files.iter().max_by_key(|(path, _)| segment_number(path));
        if let Some((path, checksum)) = last.filter(|_| is_first) {
            self.verify_history(path, *checksum)?;
        }
        Ok(list)
    }

    /// Verifies the lengths of the files in `dir`. There can be very many blob files, so only the first round looks at them.
    fn verify_lengths(list: &FileList, dir: &Path, is_first: bool) -> Result<(), Error> {
        let mut files = list.files.iter().filter(|(path, _)| is_first || !path.starts_with(BLOBS_DIR));
        files.try_for_each(|(path, checksum)| checksum.verify_length(&dir.join(path), list.extent()))
    }

    /// Verifies that the node still has a segment, and that it starts with the bytes that were copied earlier.
    fn verify_history(&self, path: &str, checksum: Checksum) -> Result<(), Error> {
        checksum.verify(&self.data_dir.join(path), Extent::Prefix, None).map_err(|error| match error {
            Error::Damaged(what) => Error::Damaged(format!("the journal does not continue its earlier copy: {what}")),
            other => other,
        })
    }

    /// Verifies that the newest backup has all its files, and that the journal continues it without a gap.
    fn verify_backup(&self, list: &FileList, is_first: bool) -> Result<(), Error> {
        let none = || Error::damaged(&self.target, "there is no backup of this server");
        let (_, backup) = self.backups()?.pop().ok_or_else(none)?;
        let start = end_of_journal(&backup)?.ok_or_else(none)?.segment.0;
        // A node creates this directory for its first blob file.
        let has_had_blobs = self.data_dir.join(BLOBS_DIR).join("new").exists();
        if has_had_blobs && !list.files.is_empty() && !self.dir.join(BLOBS_DIR).exists() {
            return Err(Error::damaged(&self.dir, "an earlier release has archived no blob files"));
        }
        let in_node: Vec<u32> = self.node.journal.segments().iter().map(|segment| segment.id.0).collect();
        if let Some(backup_list) = FileList::read(&backup)? {
            Self::verify_lengths(&backup_list, &backup, is_first)?;
            let path = segment_path(SegmentId(start));
            if let Some(checksum) = backup_list.files.get(&path).filter(|_| is_first && in_node.contains(&start)) {
                self.verify_history(&path, *checksum)?;
            }
        }
        let is_missing = |id: &SegmentId| !in_node.contains(&id.0) && !list.files.contains_key(&segment_path(*id));
        let last = in_node.last().map_or(start, |last| start.max(*last));
        let missing = (start..=last).map(SegmentId).find(is_missing);
        missing.map_or(Ok(()), |id| Err(Error::missing(&self.dir.join(segment_path(id)))))
    }

    /// The backups that this archive continues, oldest first.
    fn backups(&self) -> Result<Vec<(i64, PathBuf)>, Error> {
        let since = self.closed_archives()?.pop().map_or(i64::MIN, |(closed, _)| closed);
        let mut backups = datadir::backup::all(&self.target)?;
        backups.retain(|(taken, dir)| since <= *taken && !is_standalone(dir) && node_of(dir) == Some(self.node_id));
        Ok(backups)
    }

    /// The closed archives of this node with the seconds of their closing, oldest first.
    fn closed_archives(&self) -> Result<Vec<(i64, PathBuf)>, Error> {
        let closed = |dir: PathBuf| match inventory::parse_archive_name(&dir)? {
            (node, Some(closed)) if node == self.node_id => Some((closed, dir)),
            _ => None,
        };
        Ok(inventory::entries_of(&self.target.join(ARCHIVES_DIR))?.into_iter().filter_map(closed).collect())
    }

    /// Archives the blob files that the records in `range` name, and adds them to the list. The records are in one segment.
    fn add_blobs(&self, list: &mut FileList, range: Range<Position>) -> Result<(), Error> {
        let (mut named, dir) = (Named::default(), format!("{BLOBS_DIR}/{:08}", range.start.segment.0));
        let mut scan = |range| {
            self.node.journal.scan_range(range, &mut |_, record| {
                named.note_record(record);
                Ok(())
            })
        };
        // After a crash, the archive of an earlier release may end in the middle of a record.
        let whole = Position { offset: HEADER_BYTES, ..range.start }..range.end;
        scan(range).or_else(|_| scan(whole)).map_err(OpenError::from)?;
        store_all(self.server, &named.kept, &Storage::Dir(self.dir.clone()), &dir)?;
        for path in named.kept.iter().map(|id| format!("{dir}/{id}")) {
            let checksum = Checksum::of_file(&self.dir.join(&path), None)?;
            list.files.insert(path, checksum);
        }
        Ok(())
    }

    /// Archives the first `bytes` of a segment, and adds it to the list.
    fn add_segment(&self, list: &mut FileList, id: SegmentId, bytes: u64, is_sealed: bool) -> Result<(), Error> {
        let path = segment_path(id);
        let (from, to) = (self.data_dir.join(&path), self.dir.join(&path));
        let listed = list.files.get(&path).copied();
        let draft = to.with_extension("part");
        remove_if_exists(&draft)?;
        let is_trimmed = is_sealed && fs::metadata(&from).at(&from)?.len() == bytes;
        let checksum = if is_trimmed && fs::hard_link(&from, &draft).is_ok() {
            fs::rename(&draft, &to).at(&to)?;
            // If both names were links to the same file, the rename did nothing.
            remove_if_exists(&draft)?;
            Checksum::of_file(&to, None)?
        } else if let Some(listed) = listed {
            listed.followed_by(copy_range(&from, &to, listed.bytes, bytes)?)
        } else {
            // An unlisted file that a crash left may be linked to the node's own.
            remove_if_exists(&to)?;
            copy_range(&from, &to, 0, bytes)?
        };
        list.files.insert(path, checksum);
        Ok(())
    }

    /// Removes the segments before `first` with their blob files, and closed archives whose backups are gone: no restore reads them.
    fn remove_unneeded(&self, first: u32) -> Result<(), Error> {
        for number in segments_in(&self.dir)?.into_iter().filter(|number| *number < first) {
            remove_if_exists(&self.dir.join(segment_path(SegmentId(number))))?;
        }
        for dir in inventory::entries_of(&self.dir.join(BLOBS_DIR))? {
            let number = dir.file_name().and_then(|name| name.to_str()?.parse::<u32>().ok());
            if number.is_some_and(|number| number < first) {
                remove_dir_if_exists(&dir)?;
            }
        }
        // A backup with a damaged manifest may be of this node, too.
        let may_be_own =
            |(_, dir): &(i64, PathBuf)| !is_standalone(dir) && node_of(dir).is_none_or(|node| node == self.node_id);
        let oldest =
            datadir::backup::all(&self.target)?.into_iter().find(may_be_own).map_or(i64::MIN, |(taken, _)| taken);
        let mut unneeded = self.closed_archives()?.into_iter().filter(|(closed, _)| *closed <= oldest);
        unneeded.try_for_each(|(_, dir)| fs::remove_dir_all(&dir).at(&dir))
    }
}

fn is_standalone(backup: &Path) -> bool {
    backup.join(STANDALONE_PATH).exists()
}

/// Where the journal of a backup ends, and recovery from it goes on.
fn end_of_journal(backup: &Path) -> Result<Option<Position>, Error> {
    let Some(segment) = segments_in(backup)?.pop().map(SegmentId) else { return Ok(None) };
    // The file may have been truncated since, but the list has the end of a record.
    let listed = FileList::read(backup).ok().flatten().and_then(|list| list.files.get(&segment_path(segment)).copied());
    Ok(Some(Position { segment, offset: listed.map_or(HEADER_BYTES, |listed| listed.bytes as u32) }))
}

/// The number of the segment that names the blob file at `path` in an archive. `None` for other files.
fn naming_segment(path: &str) -> Option<u32> {
    path.strip_prefix(BLOBS_DIR)?.strip_prefix('/')?.split_once('/')?.0.parse().ok()
}

/// Copies the bytes `start..end` of one file to the same place in another, durably. Returns their checksum.
fn copy_range(from: &Path, to: &Path, start: u64, end: u64) -> Result<Checksum, Error> {
    let mut source = fs::File::open(from).at(from)?;
    let mut target = fs::File::options().create(true).truncate(false).write(true).open(to).at(to)?;
    // An earlier release has created the file for all users. Some file systems have no permissions.
    _ = target.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600));
    source.seek(SeekFrom::Start(start)).at(from)?;
    target.seek(SeekFrom::Start(start)).at(to)?;
    let checksum = Checksum::of_reader(source.take(end - start), from, None, |chunk| target.write_all(chunk).at(to))?;
    if checksum.bytes < end - start {
        return Err(Error::damaged(from, "the segment is truncated"));
    }
    target.sync_all().at(to)?;
    Ok(checksum)
}
