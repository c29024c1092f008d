//! Writes a backup of a running node.
//!
//! Complete segments, key files and blob files never change. They are linked where the file system allows it, from the previous
//! backup or else from the data directory, and copied otherwise. A file of the previous backup is linked only if it still
//! matches its checksum, so damage does not spread to new backups.
//!
//! A backup for a bucket is written and verified in the data directory, where it consists mostly of links. Each blob file
//! leaves that draft as soon as it is uploaded.

use super::claims::Claims;
use super::status::Status;
use super::{blob_files, history, log_reader};
use super::{own_backups, shard_files};
use cluster::blobs::Placer;
use cluster::blobs::remote::RemoteFiles;
use cluster::shards::cut::{self, PinnedShard, pin_main_remotely};
use datadir::backup::blob_archive::BLOBS_DIR;
use datadir::backup::checksum::{Checksum, Extent};
use datadir::backup::error::{At, Error};
use datadir::backup::file_list::{
    COPY_PATH, FORKED_PATH, FileList, INCOMPLETE_PATH, KEEP_PATH, Kind, LIST_PATH, STANDALONE_PATH,
};
use datadir::backup::log::{self, Backup, POSITION_PATH};
use datadir::backup::s3::Bucket;
use datadir::backup::s3::upload::Upload;
use datadir::backup::staging::Staging;
use datadir::backup::storage::{Storage, as_url};
use datadir::backup::time::{name_of, second_of};
use datadir::backup::{DRAFT, LOCK_PATH, node_of, shards};
use datadir::files::segment_number;
use datadir::files::{copy_prefix, has_bytes, link_snapshot};
use datadir::layout::dir_of;
use engine::role::SiteRole;
use env::{DirLock, Disk, LockError, Pace, RealDisk};
use journal::{Position, SegmentId};
use node::cluster::files::CopiedFile;
use node::key_files::is_key_file;
use node::{Node, inspect};
use service::Server;
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use wire::reply::Reply;

/// How the refusal begins if the target is locked.
pub(super) const BUSY: &str = "another backup is being written to";
/// Files that [`node::Node::pin_with_blobs`] leaves out because they are each node's own, besides the manifest.
const OWN_FILES: [&str; 2] = [replication::VOTE_PATH, inspect::SALVAGED_PATH];

/// What a backup is written for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The schedule, which has made its claim.
    Scheduled,
    /// A client or an archiver needs it.
    Unscheduled,
    /// A client has asked for it, and retention never removes it.
    Kept,
}

/// A backup that was written.
#[derive(Debug)]
pub struct Written {
    /// Its directory.
    pub dir: PathBuf,
    /// The second in its name.
    pub second: i64,
    /// Bytes that were copied.
    pub copied_bytes: u64,
    /// Bytes that it shares with an earlier backup or with the data directory.
    pub linked_bytes: u64,
    /// Blob files that are lost, or that no reachable member had.
    pub missing_count: usize,
    /// Blob files that it has only in a damaged state.
    pub damaged_count: usize,
    /// The server was a replica with only a part of its primary's keys.
    pub was_loading: bool,
}

impl Written {
    /// Whether it lacks data.
    pub(super) fn lacks_data(&self) -> bool {
        self.was_loading || 0 < self.missing_count + self.damaged_count
    }

    /// Writes it as a reply.
    pub fn write_reply(&self, reply: &mut Reply<'_>) {
        reply.map(3 + usize::from(0 < self.missing_count));
        reply.bulk(b"folder");
        reply.bulk(self.dir.as_os_str().as_encoded_bytes());
        for (name, bytes) in [("bytes-copied", self.copied_bytes), ("bytes-shared", self.linked_bytes)] {
            reply.bulk(name.as_bytes());
            reply.integer(bytes as i64);
        }
        if 0 < self.missing_count {
            reply.bulk(b"blob-files-missing");
            reply.count(self.missing_count);
        }
    }
}

/// Writes a backup into a new directory in `target`, which is created if it does not exist. It may be an `s3://` URL.
/// If `is_kept`, retention never removes the backup.
///
/// # Durability
/// The backup is on disk on return, and has been read back.
///
/// # Cost
/// Reads every file of the backup, and new files twice. Blocks this thread; others go on.
///
/// # Errors
/// The text says what is wrong. No directory with the name of a backup is left then.
pub fn write(server: &Server, target: &Path, is_kept: bool) -> Result<Written, String> {
    if !target.is_absolute() && as_url(target).is_none() {
        return Err("the directory must be a path from the root, since the server resolves it".to_owned());
    }
    let storage = ensure_loaded(server).and_then(|()| Storage::open(target, &server.settings));
    let purpose = if is_kept { Purpose::Kept } else { Purpose::Unscheduled };
    let write = |storage: Storage| {
        // It would be the newest backup there, so a restore or a new standby would choose this history.
        if server.process.site.role() == SiteRole::Fenced
            && !Backup::all(&storage)?
                .iter()
                .all(|backup| backup.head.is_some_and(|head| head.stream == history::stream_of(server)))
        {
            return Err(Error::Refused(
                "a standby was promoted; write this server's backup into another place".to_owned(),
            ));
        }
        write_to(server, &storage, purpose)
    };
    storage.and_then(write).map_err(|error| error.to_string())
}

/// Refuses a backup of a standby, and of a replica that has only a part of its primary's keys.
pub(super) fn ensure_loaded(server: &Server) -> Result<(), Error> {
    if server.process.site.is_standby() {
        return Err(Error::Refused(
            "a standby writes no backups; the archive that it follows has those of its primary".to_owned(),
        ));
    }
    if server.process.role.is_loading() { Err(Error::Refused(service::role::NOT_LOADED.to_owned())) } else { Ok(()) }
}

/// As [`write()`], but also while a replica loads, because an archive needs a base. The path of a directory is absolute.
pub(super) fn write_to(server: &Server, storage: &Storage, purpose: Purpose) -> Result<Written, Error> {
    let (node, data_dir) = (&*server.node, server.settings.data_dir());
    let data_dir = std::path::absolute(&data_dir).at(&data_dir)?;
    if !node.has_keys() && !node.blobs.store.is_placed() {
        return Err(Error::Refused(node::OpenError::NoKeys.to_string()));
    }
    // A member that stores only its share of the blob files reads the rest from the others.
    let remote = node.blobs.store.is_placed().then(|| RemoteFiles::hold(Placer::of(server)));
    let remote = remote.transpose().map_err(|error| Error::Refused(error.to_string()))?;
    let written = match storage {
        Storage::Dir(_) => write_dir(server, remote.as_ref(), &data_dir, storage, purpose),
        Storage::Bucket(bucket) => write_bucket(server, remote.as_ref(), &data_dir, storage, bucket, purpose),
    }?;
    Status::of(server).note_backup(written.second);
    Ok(written)
}

/// Locks a directory with backups, and creates it if it does not exist.
pub(super) fn lock(target: &Path) -> Result<DirLock, Error> {
    RealDisk::open(target).at(target)?.lock(LOCK_PATH).map_err(|error| match error {
        LockError::Held { .. } => Error::Refused(format!("{BUSY} {}", target.display())),
        LockError::Io { .. } => Error::Refused(error.to_string()),
    })
}

fn write_dir(
    server: &Server,
    remote: Option<&RemoteFiles>,
    data_dir: &Path,
    storage: &Storage,
    purpose: Purpose,
) -> Result<Written, Error> {
    let (node, target) = (&*server.node, storage.root());
    ensure_outside(data_dir, target)?;
    let _lock = lock(target)?;
    remove_drafts(target).at(target)?;
    let foreign = foreign_backups(server, storage)?;
    let previous = previous(storage, server, &foreign).map(|(name, list)| (target.join(name), list));
    let (second, ()) = reserve_second(node, target, |name| Ok((!target.join(name).exists()).then_some(())))?;
    let draft_dir = target.join(name_of(second) + DRAFT);
    own_backups::add(server, second);
    let mut draft =
        Draft { previous, is_forked: !foreign.is_empty(), ..Draft::new(server, &draft_dir, data_dir, target, second) };
    draft.fill(server, remote, storage, purpose).and_then(|()| draft.list.write(&draft_dir)).inspect_err(|_| {
        // What is left is removed before the next backup.
        let _ = fs::remove_dir_all(&draft_dir);
        own_backups::remove(server, second);
    })?;
    fs::rename(&draft_dir, &draft.written.dir).at(&draft_dir)?;
    env::sync_dir(target).at(target)?;
    Ok(draft.written)
}

fn write_bucket(
    server: &Server,
    remote: Option<&RemoteFiles>,
    data_dir: &Path,
    storage: &Storage,
    bucket: &Bucket,
    purpose: Purpose,
) -> Result<Written, Error> {
    let node = &*server.node;
    let foreign = foreign_backups(server, storage)?;
    let (staging, previous) = (Staging::new(data_dir)?, previous(storage, server, &foreign));
    let (second, upload) = reserve_second(node, &bucket.url, |name| Upload::begin(bucket, name, previous.clone()))?;
    own_backups::add(server, second);
    let mut draft = Draft {
        upload: Some(upload),
        is_forked: !foreign.is_empty(),
        ..Draft::new(server, &staging.0, data_dir, &bucket.url, second)
    };
    draft.fill(server, remote, storage, purpose).inspect_err(|_| own_backups::remove(server, second))?;
    let Draft { list, written, upload, .. } = draft;
    let mut upload = upload.expect("the draft keeps its upload");
    upload.finish(&staging.0, &list)?;
    Ok(Written { copied_bytes: upload.sent_bytes, linked_bytes: upload.reused_bytes, ..written })
}

/// Copies the keys of a running node, without blob files, into the new directory `dir`. The copy is consistent, but is
/// neither synced nor verified. `pin` returns the files of shard 0.
pub(crate) fn copy_keys(
    server: &Server,
    data_dir: &Path,
    dir: &Path,
    pin: impl Fn() -> io::Result<Vec<CopiedFile>>,
) -> io::Result<()> {
    node::cluster::files::COPIED_DIRS.iter().try_for_each(|name| fs::create_dir_all(dir.join(name)))?;
    // Before the checkpoints are pinned, because the next ones remove it.
    let salvaged = fs::read(data_dir.join(inspect::SALVAGED_PATH)).ok();
    salvaged.map(|text| fs::write(dir.join(inspect::SALVAGED_PATH), text)).transpose()?;
    let (files, pinned) = cut::cut(server, pin)?;
    // After the journal, so that they know every term and feature in there.
    for path in
        [replication::VOTE_PATH, node::manifest::MANIFEST_PATH].into_iter().filter(|path| data_dir.join(path).exists())
    {
        fs::copy(data_dir.join(path), dir.join(path))?;
    }
    link_snapshot(&files, data_dir, dir)?;
    pinned.iter().try_for_each(|shard| shard_files::download(shard, dir).map(drop)).map_err(io::Error::other)
}

/// Refuses a directory for backups that is inside the data directory.
pub(super) fn ensure_outside(data_dir: &Path, target: &Path) -> Result<(), Error> {
    if target.starts_with(data_dir) {
        return Err(Error::Refused("the directory must not be in the data directory".to_owned()));
    }
    Ok(())
}

/// The current second, and what `reserve` returns for its name. If a backup has that name already, waits for the next second.
fn reserve_second<T>(
    node: &Node,
    target: &Path,
    mut reserve: impl FnMut(String) -> Result<Option<T>, Error>,
) -> Result<(i64, T), Error> {
    for _ in 0..3 {
        let now_ms = node.clock.report().estimate().0;
        if let Some(reserved) = reserve(name_of(now_ms.div_euclid(1000)))? {
            return Ok((now_ms.div_euclid(1000), reserved));
        }
        // The server time may run a tenth slower.
        std::thread::sleep(Duration::from_millis(1000 - now_ms.rem_euclid(1000) as u64) * 9 / 8);
    }
    Err(Error::Refused(format!("{} has a backup of this second already", target.display())))
}

/// The backups that another copy of this data directory has written.
fn foreign_backups(server: &Server, storage: &Storage) -> Result<Vec<Backup>, Error> {
    let foreign = match own_backups::split(server, storage) {
        Ok((_, foreign)) => foreign,
        Err(Error::Io { path, source }) if source.kind() == io::ErrorKind::TimedOut => {
            return Err(Error::Io { path, source });
        }
        // The server may have only the permission to write.
        Err(_) => Vec::new(),
    };
    if let Some(newest) = foreign.last() {
        tracing::warn!(
            backup = %storage.locate(&newest.name).display(),
            count = foreign.len(),
            "another copy of this data directory has backups in the same place, which this server never removes; give each \
             copy its own place, or remove them if the directory was moved"
        );
    }
    Ok(foreign)
}

/// The name of the newest backup of this node or its cluster, if it has a valid file list. Backups that lack data do not
/// count: their damaged files match their checksums.
fn previous(storage: &Storage, server: &Server, foreign: &[Backup]) -> Option<(String, FileList)> {
    let (stream, node_id) = (history::stream_of(server), u128::from_be_bytes(server.node.manifest.node_id));
    let is_own = |backup: &Backup| match (backup.head, storage) {
        (None, Storage::Dir(dir)) => node_of(&dir.join(&backup.name)) == Some(node_id),
        (head, _) => head.is_some_and(|head| head.stream == stream),
    };
    let is_usable = |backup: &Backup| is_own(backup) && backup.lacks_data(storage).is_ok_and(|lacks| !lacks);
    let is_foreign = |backup: &Backup| foreign.iter().any(|other| other.name == backup.name);
    let name = Backup::all(storage).ok()?.into_iter().rfind(|backup| !is_foreign(backup) && is_usable(backup))?.name;
    let path = format!("{name}/{LIST_PATH}");
    let list = storage.read(&path).and_then(|bytes| FileList::decode(&bytes, &storage.locate(&path)));
    Some((name, list.ok()?))
}

fn remove_drafts(target: &Path) -> io::Result<()> {
    for entry in fs::read_dir(target)? {
        let entry = entry?;
        if entry
            .file_name()
            .to_str()
            .and_then(|name| name.strip_suffix(DRAFT))
            .is_some_and(|name| second_of(name).is_some())
        {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// The result of copying shard 0 into a draft.
struct MainCopy {
    /// The other shards, at the same moment.
    pinned: Vec<PinnedShard>,
    copied_ms: i64,
    /// The blob files of that moment. `None` on a storage member.
    blobs: Option<blobs::Held>,
    /// The segments that match the checksums of the previous backup.
    verified: BTreeSet<u32>,
}

/// A backup that is being written.
pub(super) struct Draft<'d> {
    /// Its temporary directory.
    pub dir: &'d Path,
    /// The node's data directory.
    pub data_dir: &'d Path,
    /// Leaves the disk to clients between reads.
    pub pace: Pace,
    previous: Option<(PathBuf, FileList)>,
    /// Only for a bucket.
    upload: Option<Upload<'d>>,
    /// Another copy of the data directory has backups in the same place.
    is_forked: bool,
    /// The number of the server's history when the backup began.
    history: u128,
    list: FileList,
    written: Written,
}

impl<'d> Draft<'d> {
    fn new(server: &Server, dir: &'d Path, data_dir: &'d Path, target: &Path, second: i64) -> Draft<'d> {
        let list = FileList::new(Kind::Backup, u128::from_be_bytes(server.node.manifest.node_id));
        let written = Written {
            dir: target.join(name_of(second)),
            second,
            copied_bytes: 0,
            linked_bytes: 0,
            missing_count: 0,
            damaged_count: 0,
            was_loading: false,
        };
        let history = history::number(server);
        Draft {
            dir,
            data_dir,
            history,
            pace: Pace::default(),
            previous: None,
            upload: None,
            is_forked: false,
            list,
            written,
        }
    }

    fn fill(
        &mut self,
        server: &Server,
        remote: Option<&RemoteFiles>,
        storage: &Storage,
        purpose: Purpose,
    ) -> Result<(), Error> {
        let node = &*server.node;
        let dirs = node::cluster::files::COPIED_DIRS.map(|dir| self.dir.join(dir));
        dirs.iter().try_for_each(|dir| fs::create_dir_all(dir).at(dir))?;
        let MainCopy { pinned, copied_ms, blobs, verified } =
            if node.has_keys() { self.copy_main(server)? } else { self.download_main(server)? };
        self.add_shards(pinned, copied_ms)?;
        match remote {
            Some(remote) => blob_files::collect(remote, self)?,
            None if node.blobs.store.is_placed() => {
                return Err(Error::Refused("the cluster has begun to distribute its blob files; try again".to_owned()));
            }
            None => blobs.iter().try_for_each(|blobs| blob_files::copy(blobs, self))?,
        }
        drop(blobs);
        dirs.iter().try_for_each(|dir| env::sync_dir(dir).map(drop).at(dir))?;
        env::in_background(|| read_back(self.dir, &verified)).at(self.dir)??;
        // The first split may have ended before this node knew of it.
        if let Some(lacked) = shards::lacked(self.dir)? {
            return Err(Error::Refused(format!("a split has moved {lacked} during the backup; try again")));
        }
        if remote.is_none() {
            blob_files::add_lost(self)?;
        }
        if let Some(mark) = history::copy_mark(server) {
            self.add_bytes(COPY_PATH, mark.as_bytes())?;
        }
        if self.is_forked {
            self.add_bytes(FORKED_PATH, b"")?;
        }
        if self.written.lacks_data() {
            self.add_bytes(INCOMPLETE_PATH, b"")?;
        }
        let is_kept = match purpose {
            Purpose::Scheduled => false,
            Purpose::Unscheduled => {
                Claims::of(server, storage).is_some_and(|claims| !claims.cover_unscheduled_backup())
            }
            Purpose::Kept => true,
        };
        // The archive of the former history may go on with other writes, and its retention with another server.
        let has_left = history::number(server) != self.history;
        if has_left {
            self.add_marker(STANDALONE_PATH)?;
        }
        if is_kept || has_left {
            self.add_marker(KEEP_PATH)?;
        }
        Ok(())
    }

    /// Adds an empty file that the file list does not name.
    fn add_marker(&self, path: &str) -> Result<(), Error> {
        match &self.upload {
            Some(upload) => upload.add_marker(path),
            None => datadir::backup::write_atomically(self.dir, path, b""),
        }
    }

    /// Copies shard 0 from this node's directory.
    fn copy_main(&mut self, server: &Server) -> Result<MainCopy, Error> {
        let (node, was_loading) = (&*server.node, server.process.role.is_loading());
        let generation = node.journal.generation();
        OWN_FILES.iter().try_for_each(|path| self.add_own_file(path))?;
        let ((files, blobs), pinned) = cut::cut(server, || node.pin_with_blobs()).at(self.data_dir)?;
        node.await_pinned_blobs().at(self.data_dir)?;
        self.written.was_loading = was_loading || server.process.role.is_loading();
        let copied_ms = node.clock.report().estimate().0;
        // After the journal, so that it names every feature in there, even during an upgrade.
        self.add_own_file(node::manifest::MANIFEST_PATH)?;
        let active = files.iter().filter_map(|file| segment_number(&file.path)).max();
        let (mut verified, mut end) = (BTreeSet::new(), Position::ZERO);
        for file in files {
            if let Some(number) = segment_number(&file.path) {
                end = end.max(Position { segment: SegmentId(number), offset: file.bytes as u32 });
            }
            let (from, to) = (self.data_dir.join(&file.path), self.dir.join(&file.path));
            let sealed = segment_number(&file.path).filter(|number| Some(*number) != active);
            let is_immutable = sealed.is_some() || is_key_file(&file.path);
            if is_immutable && self.link_previous(&file.path, &file.path, Some(file.bytes)) {
                verified.extend(sealed);
                continue;
            }
            let is_linked = is_immutable && has_bytes(&from, file.bytes) && fs::hard_link(&from, &to).is_ok();
            if !is_linked {
                write_file(&to, |out| copy_prefix(&*file.file, file.bytes, out)).at(&to)?;
            }
            self.add(&file.path, is_linked)?;
        }
        if node.cluster.is_some() || self.upload.is_some() || server.settings.archives_log() {
            self.add_bytes(
                POSITION_PATH,
                &log_reader::position_of_backup(node, self.history, self.dir, end, copied_ms)?,
            )?;
        }
        // Segments are linked by their paths.
        if node.journal.generation() != generation {
            return Err(Error::Refused("this member's data was replaced during the backup; try again".to_owned()));
        }
        Ok(MainCopy { pinned, copied_ms, blobs: Some(blobs), verified })
    }

    /// Copies shard 0 from its leader, for a storage member. The backup is then one of that node.
    fn download_main(&mut self, server: &Server) -> Result<MainCopy, Error> {
        let (main, pinned) = cut::cut(server, || pin_main_remotely(server)).at(self.data_dir)?;
        let copied_ms = server.node.clock.report().estimate().0;
        for path in shard_files::download(&main, self.dir)? {
            self.add_downloaded(&path.to_string_lossy())?;
        }
        self.list.node = u128::from_be_bytes(datadir::backup::read_manifest(self.dir)?.node_id);
        self.add_bytes(
            POSITION_PATH,
            &log_reader::position_of_backup(&server.node, self.history, self.dir, Position::ZERO, copied_ms)?,
        )?;
        Ok(MainCopy { pinned, copied_ms, blobs: None, verified: BTreeSet::new() })
    }

    /// Copies the shards other than 0 from their leaders, and reads them back.
    fn add_shards(&mut self, pinned: Vec<PinnedShard>, copied_ms: i64) -> Result<(), Error> {
        let mut positions = Vec::new();
        for shard in pinned {
            for path in shard_files::download(&shard, self.dir)? {
                self.add_downloaded(&path.to_string_lossy())?;
            }
            let dir = dir_of(self.dir, shard.shard());
            env::in_background(|| read_back(&dir, &BTreeSet::new()))
                .at(&dir)?
                .map_err(|error| Error::damaged(&dir, error))?;
            log::shards::put_position(&mut positions, shard.shard(), &dir, self.history, copied_ms)?;
        }
        if !positions.is_empty() {
            self.add_bytes(log::shards::POSITIONS_PATH, &positions)?;
            env::sync_dir(&self.dir.join(datadir::layout::SHARDS_DIR)).at(self.dir)?;
        }
        Ok(())
    }

    /// Adds a file of another shard to the file list. A segment or key file that the previous backup has intact becomes a link
    /// to that.
    fn add_downloaded(&mut self, path: &str) -> Result<(), Error> {
        self.add(path, false)?;
        let (checksum, to) = (self.list.files[path], self.dir.join(path));
        let Some((dir, list)) = &self.previous else { return Ok(()) };
        let is_segment = |other: &str| Path::new(other).extension().is_some_and(|extension| extension == "seg");
        // A server that is started on a backup appends to the last segment.
        let is_sealed = |list: &FileList| {
            let next = list.files.keys().find(|other| path < other.as_str());
            is_segment(path) && next.is_some_and(|next| Path::new(next).parent() == Path::new(path).parent())
        };
        let (from, link) = (dir.join(path), to.with_extension("link"));
        if list.files.get(path) == Some(&checksum)
            && (is_sealed(list) || is_key_file(path))
            && checksum.verify(&from, Extent::Whole, Some(&self.pace)).is_ok()
            && fs::hard_link(from, &link).is_ok()
        {
            fs::rename(&link, &to).and_then(|()| to.parent().map(env::sync_dir).transpose()).at(&to)?;
            self.written.copied_bytes -= checksum.bytes;
            self.written.linked_bytes += checksum.bytes;
        }
        Ok(())
    }

    /// Whether it has this file already.
    pub fn has(&self, path: &str) -> bool {
        self.list.files.contains_key(path)
    }

    /// Notes that a blob file of the backup is damaged.
    pub fn note_damaged(&mut self) {
        self.written.damaged_count += 1;
    }

    /// Notes a blob file that the backup lacks.
    pub fn note_missing(&mut self, id: base::BlobFileId) {
        tracing::error!(%id, "a blob file is lost or on no member that answers, so the backup lacks it");
        self.written.missing_count += 1;
    }

    /// Copies a small file of the data directory, if it exists.
    fn add_own_file(&mut self, path: &str) -> Result<(), Error> {
        let from = self.data_dir.join(path);
        match fs::read(&from) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            read => self.add_bytes(path, &read.at(&from)?),
        }
    }

    fn add_bytes(&mut self, path: &str, bytes: &[u8]) -> Result<(), Error> {
        let to = self.dir.join(path);
        write_file(&to, |file| file.write_all(bytes)).at(&to)?;
        self.list.files.insert(path.to_owned(), Checksum::of(bytes));
        Ok(())
    }

    /// Links the file `from` of the previous backup to `to`, if it is intact and has the expected length. Copies it if it
    /// cannot have more links. Returns whether `to` exists now.
    pub fn link_previous(&mut self, from: &str, to: &str, expected_bytes: Option<u64>) -> bool {
        let is_blob = to.starts_with(BLOBS_DIR);
        if let Some(upload) = self.upload.as_mut().filter(|_| is_blob) {
            let reused = upload.reuse(from, to, None);
            self.list.files.extend(reused.map(|checksum| (to.to_owned(), checksum)));
            return reused.is_some();
        }
        // The members of a cluster have the same blob files, but different segments.
        let previous = self.previous.as_ref().filter(|(_, list)| is_blob || list.node == self.list.node);
        let Some((dir, list)) = previous else { return false };
        let has_length = |checksum: &Checksum| expected_bytes.is_none_or(|bytes| bytes == checksum.bytes);
        let Some(checksum) = list.files.get(from).copied().filter(has_length) else { return false };
        let from = dir.join(from);
        if let Err(error) = checksum.verify(&from, Extent::Whole, Some(&self.pace)) {
            tracing::warn!(%error, "the previous backup is damaged; the new one takes this file from the data directory");
            return false;
        }
        let target = self.dir.join(to);
        match fs::hard_link(&from, &target) {
            Ok(()) => self.written.linked_bytes += checksum.bytes,
            // The data directory may have lost the file.
            Err(error) if error.kind() == io::ErrorKind::TooManyLinks => {
                if let Err(error) = self.pace.read(|| checksum.copy(&from, Extent::Whole, &target)) {
                    tracing::warn!(%error, "cannot copy a file of the previous backup");
                    drop(fs::remove_file(&target));
                    return false;
                }
                self.written.copied_bytes += checksum.bytes;
            }
            Err(_) => return false,
        }
        self.list.files.insert(to.to_owned(), checksum);
        true
    }

    /// Adds a file that was linked or copied from the data directory to the file list.
    pub fn add(&mut self, path: &str, is_linked: bool) -> Result<(), Error> {
        let checksum = Checksum::of_file(&self.dir.join(path), Some(&self.pace))?;
        self.list.files.insert(path.to_owned(), checksum);
        *(if is_linked { &mut self.written.linked_bytes } else { &mut self.written.copied_bytes }) += checksum.bytes;
        if let Some(upload) = self.upload.as_mut().filter(|_| path.starts_with(BLOBS_DIR)) {
            upload.add(self.dir, path, checksum)?;
            datadir::backup::remove_if_exists(&self.dir.join(path))?;
        }
        Ok(())
    }
}

fn write_file(path: &Path, fill: impl FnOnce(&mut fs::File) -> io::Result<()>) -> io::Result<()> {
    let mut file = fs::File::create_new(path)?;
    fill(&mut file)?;
    file.sync_all()
}

/// Reads every record, and every value that a key points to, except in the `verified` segments: they match the checksums
/// of the previous backup, which was read back itself.
fn read_back(draft: &Path, verified: &BTreeSet<u32>) -> Result<(), Error> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(draft).at(draft)?.unhurried());
    let report = inspect::check_new(&disk, &|id| verified.contains(&id.0))?;
    match report.problems.first() {
        Some(problem) => Err(Error::Damaged(format!("the backup would be damaged: {problem}"))),
        None => Ok(()),
    }
}
