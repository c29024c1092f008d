//! `--archive`: copies the journal while the server runs, for point-in-time recovery.
//!
//! ```text
//! DIR/2026-12-23T16-20-07Z/       a backup, from which recovery starts; the server writes one if there is none
//! DIR/archive/NODE/               every segment since the oldest backup, and their file list
//! DIR/archive/NODE.TIME/          a closed archive, for the backups before TIME
//! ```
//! Complete segments are linked where the file system allows it, and copied otherwise. The synced part of the open one is
//! copied every minute, whenever one was completed, and at shutdown.
//!
//! An archive cannot be continued if it is damaged, or if the journal has a gap or another history, as after a repair.
//! Then it is closed, not overwritten: it may have the only copy of some writes. A new backup starts a new archive.
//!
//! Deliberately not here: cluster members, which may discard uncommitted records, and blob files, which are not in the
//! journal. The server logs a warning for both.
//!
//! Invariants:
//! - Replacing the file list commits a round. Listed bytes never change, and a restore reads no others. So the archive is
//!   valid while it is written, and after a crash.
//! - The node removes no segment before it is listed here.

use super::catalog::{self, ARCHIVES_DIR, Source, UNTIL_PATH, archive_name, segment_number, segments_in};
use super::checksum::{Checksum, Extent};
use super::error::{At, Error};
use super::file_list::{FileList, Kind};
use super::time::name_of;
use super::{node_of, read_manifest, remove_if_exists, write, write_atomically};
use config::Settings;
use journal::{JOURNAL_DIR, SegmentId, segment_path};
use node::Node;
use node::manifest::{Features, MANIFEST_PATH};
use std::fs;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

/// Why a server with blobs has no point-in-time recovery.
pub(super) const HAS_BLOBS: &str =
    "point-in-time recovery is not possible, because the server has had blobs, whose files are not archived";

/// How often the archiver looks for complete segments.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time until the next attempt after one has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How often the open segment is copied, if none was completed meanwhile.
const ROUND_INTERVAL: Duration = Duration::from_mins(1);

/// The thread that archives the journal.
pub struct Archiver {
    stop: Sender<()>,
    /// Disconnects when the thread has ended.
    ended: Receiver<()>,
}

impl Archiver {
    /// Starts archiving, if the settings ask for it. Call it before the node starts, which may remove segments.
    pub fn start(node: &Arc<Node>, settings: &Settings) -> Option<Archiver> {
        if settings.archive().as_os_str().is_empty() {
            return None;
        }
        if node.cluster.is_some() {
            tracing::error!(
                "`archive` has no effect: members of a cluster do not archive their journal, so there is no point-in-time \
                 recovery; use `larder backup`"
            );
            return None;
        }
        let ((stop, stopped), (running, ended)) = (mpsc::channel(), mpsc::channel());
        let started = Archive::new(node, settings).and_then(|archive| {
            node.keep_segments_from(SegmentId::FIRST);
            std::thread::Builder::new().name("archiver".to_owned()).spawn(move || {
                archive.run(&stopped);
                drop(running);
            })
        });
        if let Err(error) = started {
            tracing::error!(%error, "the journal cannot be archived, so there is no point-in-time recovery");
            return None;
        }
        Some(Archiver { stop, ended })
    }

    /// Archives the rest of the journal, and waits for that, at most for `timeout`. Call it after the last write, and before
    /// the node stops.
    pub fn finish(self, timeout: Duration) {
        drop(self.stop);
        if self.ended.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
            tracing::error!("the archive was not finished: point-in-time recovery lacks the last writes");
        }
    }
}

struct Archive {
    node: Arc<Node>,
    node_id: u128,
    data_dir: PathBuf,
    /// The directory with the backups.
    target: PathBuf,
    dir: PathBuf,
    /// When the last round was committed, and the segment that was open then. `None` at first and after an error.
    last_round: Option<(Instant, SegmentId)>,
    has_blobs: bool,
}

impl Archive {
    fn new(node: &Arc<Node>, settings: &Settings) -> io::Result<Archive> {
        let (target, data_dir) = (std::path::absolute(settings.archive())?, std::path::absolute(settings.data_dir())?);
        let node_id = u128::from_be_bytes(node.manifest.node_id);
        let dir = target.join(ARCHIVES_DIR).join(archive_name(node_id, None));
        Ok(Archive { node: Arc::clone(node), node_id, data_dir, target, dir, last_round: None, has_blobs: false })
    }

    /// Archives until `stop` disconnects, and once more after that.
    fn run(mut self, stop: &Receiver<()>) {
        self.warn_of_other_servers();
        let mut is_failing = false;
        loop {
            self.warn_of_blobs();
            let done = if self.is_due() { self.round(false) } else { Ok(()) };
            match &done {
                Ok(()) if is_failing => tracing::info!("the journal is archived again"),
                Err(error) if !is_failing => tracing::error!(
                    %error,
                    "the journal cannot be archived: until it can, its files stay in the data directory, and point-in-time \
                     recovery lacks new writes"
                ),
                _ => {}
            }
            is_failing = done.is_err();
            let pause = if is_failing { RETRY_INTERVAL } else { POLL_INTERVAL };
            if stop.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                break;
            }
        }
        self.warn_of_blobs();
        if let Err(error) = self.round(true) {
            tracing::error!(%error, "the archive was not finished: point-in-time recovery lacks the last writes");
        }
    }

    fn warn_of_other_servers(&self) {
        if catalog::nodes_in(&self.target).is_ok_and(|nodes| nodes.iter().any(|node| *node != self.node_id)) {
            tracing::warn!(
                dir = %self.target.display(),
                "the archive directory has the history of another server, and `larder restore` starts from the newest \
                 backup of any server; give each server its own directory"
            );
        }
    }

    fn warn_of_blobs(&mut self) {
        if !self.has_blobs && read_manifest(&self.data_dir).is_ok_and(|found| found.features.has(Features::BLOBS)) {
            self.has_blobs = true;
            tracing::warn!("{HAS_BLOBS}; only backups can be restored, so run `larder backup` regularly");
        }
    }

    fn is_due(&self) -> bool {
        let open = self.node.journal.written().segment;
        self.last_round.is_none_or(|(time, segment)| ROUND_INTERVAL <= time.elapsed() || segment < open)
    }

    /// Archives everything that is in the journal now. `is_last` means that no more writes will follow.
    fn round(&mut self, is_last: bool) -> Result<(), Error> {
        let is_first = self.last_round.take().is_none();
        let mut list = self.prepare(is_first)?;
        let first = self.backups()?.first().map_or(Ok(None), |(_, oldest)| last_segment_in(oldest))?.unwrap_or(0);
        let until = self.node.moment().now.0.div_euclid(1000) - i64::from(!is_last);
        match self.node.journal.sync() {
            // Records that found no space were never acknowledged, and all before them are durable.
            Ok(()) | Err(journal::Error::Full) => {}
            Err(error) => return Err(Error::Open(error.into())),
        }
        let durable = self.node.journal.durable();
        for segment in self.node.journal.segments().into_iter().filter(|segment| first <= segment.id.0) {
            if segment.id < durable.segment {
                self.add_segment(&mut list, segment.id, segment.bytes, true)?;
            } else if segment.id == durable.segment {
                self.add_segment(&mut list, segment.id, u64::from(durable.offset), false)?;
            }
        }
        let journal = self.dir.join(JOURNAL_DIR);
        env::sync_dir(&journal).at(&journal)?;
        write_atomically(&self.dir, MANIFEST_PATH, &read_manifest(&self.data_dir)?.encode())?;
        list.files.retain(|path, _| segment_number(path).is_some_and(|number| first <= number));
        list.kind = Kind::Archive(Some(until));
        list.write(&self.dir)?;
        write_atomically(&self.dir, UNTIL_PATH, name_of(until).as_bytes())?;
        self.node.keep_segments_from(durable.segment);
        self.remove_unneeded(first)?;
        self.last_round = Some((Instant::now(), durable.segment));
        Ok(())
    }

    /// Makes sure that there is a backup and an archive that the journal continues. Returns the archive's file list.
    fn prepare(&self, is_first: bool) -> Result<FileList, Error> {
        write::ensure_outside(&self.data_dir, &self.target)?;
        fs::create_dir_all(&self.target).at(&self.target)?;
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
        let written = write::write_node(&self.node, None, &self.data_dir, &self.target)?;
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
        list.verify_lengths(&self.dir)?;
        let last = list.files.iter().max_by_key(|(path, _)| segment_number(path));
        if let Some((path, checksum)) = last.filter(|_| is_first) {
            self.verify_history(path, *checksum)?;
        }
        Ok(list)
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
        let start = last_segment_in(&backup)?.ok_or_else(none)?;
        let in_node: Vec<u32> = self.node.journal.segments().iter().map(|segment| segment.id.0).collect();
        // With blobs, the list can be very long, and recovery is impossible anyway.
        if !self.has_blobs
            && let Some(backup_list) = FileList::read(&backup)?
        {
            backup_list.verify_lengths(&backup)?;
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
        let mut backups = super::all(&self.target)?;
        backups.retain(|(taken, dir)| since <= *taken && node_of(dir) == Some(self.node_id));
        Ok(backups)
    }

    /// The closed archives of this node with the seconds of their closing, oldest first.
    fn closed_archives(&self) -> Result<Vec<(i64, PathBuf)>, Error> {
        let closed = |dir: PathBuf| match catalog::parse_archive_name(&dir)? {
            (node, Some(closed)) if node == self.node_id => Some((closed, dir)),
            _ => None,
        };
        Ok(catalog::entries_of(&self.target.join(ARCHIVES_DIR))?.into_iter().filter_map(closed).collect())
    }

    /// Archives the first `bytes` of a segment, and adds it to the list.
    fn add_segment(&self, list: &mut FileList, id: SegmentId, bytes: u64, is_sealed: bool) -> Result<(), Error> {
        let path = segment_path(id);
        let (from, to) = (self.data_dir.join(&path), self.dir.join(&path));
        let listed = list.files.get(&path).copied();
        if listed.is_some_and(|listed| bytes <= listed.bytes) {
            return Ok(());
        }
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

    /// Removes the segments before `first`, and closed archives whose backups are gone: no restore reads them.
    fn remove_unneeded(&self, first: u32) -> Result<(), Error> {
        for number in segments_in(&self.dir)?.into_iter().filter(|number| *number < first) {
            remove_if_exists(&self.dir.join(segment_path(SegmentId(number))))?;
        }
        // A backup with a damaged manifest may be of this node, too.
        let may_be_own = |(_, dir): &(i64, PathBuf)| node_of(dir).is_none_or(|node| node == self.node_id);
        let oldest = super::all(&self.target)?.into_iter().find(may_be_own).map_or(i64::MIN, |(taken, _)| taken);
        let mut unneeded = self.closed_archives()?.into_iter().filter(|(closed, _)| *closed <= oldest);
        unneeded.try_for_each(|(_, dir)| fs::remove_dir_all(&dir).at(&dir))
    }
}

/// The segment in which the journal of a backup ends, and recovery from it goes on.
fn last_segment_in(backup: &Path) -> Result<Option<u32>, Error> {
    Ok(segments_in(backup)?.pop())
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
