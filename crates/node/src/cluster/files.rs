//! The data directories of a cluster: forming a cluster from a single node, snapshots for other members, and the rescue of
//! the last surviving member.
//!
//! A snapshot is what a crash would leave: the checkpoints, and the journal as far as it is written. The receiver opens
//! it with crash recovery. Sealed segments and key files never change, and open files stay readable after they are unlinked, so
//! sending a snapshot blocks nothing.
//!
//! Deliberately not here: sending it.

use crate::directory::manifest::{Features, MANIFEST_PATH, Manifest};
use crate::directory::open::{
    CHECKPOINT_DIR, OpenError, OpenedMember, checkpoint_path, corrupt, io_error, read_enabled, read_file, read_member,
};
use crate::node::Node;
use crate::node::member::Cluster;
use crate::offline::inspect;
use crate::state::checkpoints::CheckpointError;
use base::BlobFileId;
use blobs::Held;
use env::{Clock, Disk, Entropy, File};
use keyspace::shard::tracer::Tracer;
use replication::{Append, ClusterId, FEATURES_PATH, MEMBERS_PATH, Member, MemberId, Members, Role, VOTE_PATH, Vote};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often, and how many times, a backup checks for the blob files that this member lacks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The longest wait for a commit while all partitions are locked.
const COMMIT_TIME_MAX: Duration = Duration::from_millis(500);
const COMMIT_POLL_INTERVAL: Duration = Duration::from_micros(200);
const POLLS_MAX: u32 = 1_500;

/// One file of a snapshot.
pub struct CopiedFile {
    /// Its path in the data directory.
    pub path: String,
    /// The number of its bytes that belong to the snapshot.
    pub bytes: u64,
    /// The file, which stays readable.
    pub file: Arc<dyn File>,
}

impl Node {
    /// The files of a snapshot of this directory. [`VOTE_PATH`] and [`MANIFEST_PATH`] are left out, because each node
    /// has its own.
    ///
    /// # Cost
    /// Writes the journal's buffer, and opens every file.
    /// # Errors
    /// A file cannot be opened, or the journal cannot be written.
    pub fn copy_files(&self) -> io::Result<Vec<CopiedFile>> {
        // No checkpoint is installed and no segment is removed meanwhile.
        let _files = self.files_lock.lock();
        self.snapshot_files()
    }

    /// As [`Node::copy_files`]. `tracer` gets exactly the records that the files lack, and `begin` is called before the first one.
    ///
    /// # Cost
    /// All partitions are locked while the journal's buffer is written, and in a cluster until its writes are committed.
    ///
    /// # Errors
    /// As [`Node::copy_files`].
    pub fn copy_files_and_trace<R>(
        &self,
        tracer: &Arc<dyn Tracer>,
        begin: impl FnOnce() -> R,
    ) -> io::Result<(Vec<CopiedFile>, R)> {
        let _files = self.files_lock.lock();
        let mut files = self.checkpoint_files()?;
        let traced = self.keyspace.begin_trace(tracer, || {
            self.await_commit()?;
            self.write_journal().map(|written| (written, begin()))
        });
        let (written, begun) = traced.ok_or_else(|| io::Error::other("a slow command holds a partition"))??;
        self.add_segments(&mut files, written).map(|()| (files, begun))
    }

    /// Waits until a leader has committed its writes. A copy of the journal loses those that are in no entry yet.
    fn await_commit(&self) -> io::Result<()> {
        let Some(cluster) = &self.cluster else { return Ok(()) };
        let (end, begun) = (self.journal.effects_end(), Instant::now());
        cluster.request_proposal();
        while cluster.committed_end() < end {
            if COMMIT_TIME_MAX < begun.elapsed() {
                return Err(io::Error::other("the cluster does not commit"));
            }
            std::thread::sleep(COMMIT_POLL_INTERVAL);
        }
        Ok(())
    }

    /// As [`Node::copy_files`], and the blob files of the same moment. A member of a cluster waits for those that it lacks.
    ///
    /// # Errors
    /// As [`Node::copy_files`], or the missing files do not arrive in time.
    pub fn copy_with_blobs(&self) -> io::Result<(Vec<CopiedFile>, Held)> {
        let pinned = self.pin_with_blobs()?;
        self.await_pinned_blobs().map(|()| pinned)
    }

    /// The first half of [`Node::copy_with_blobs`], which waits for no other node.
    ///
    /// # Errors
    /// As [`Node::copy_files`].
    pub fn pin_with_blobs(&self) -> io::Result<(Vec<CopiedFile>, Held)> {
        let _files = self.files_lock.lock();
        let held = self.blobs.store.hold();
        Ok((self.snapshot_files()?, held))
    }

    /// The second half of [`Node::copy_with_blobs`].
    ///
    /// # Errors
    /// The missing files do not arrive in time.
    pub fn await_pinned_blobs(&self) -> io::Result<()> {
        // After the sync, files that only the copied journal names can be moved to their final paths, where `Held`
        // finds them.
        self.journal.sync().map_err(io::Error::other)?;
        if let Some(cluster) = &self.cluster {
            self.await_blobs(cluster)?;
        }
        self.settle_blobs()
    }

    /// Waits until this member has all blob files that its journal refers to.
    fn await_blobs(&self, cluster: &Cluster) -> io::Result<()> {
        let view = || cluster.view().ok_or_else(|| io::Error::other("the node is stopping"));
        let last = view()?.last.index;
        let mut wanted = None;
        for _ in 0..POLLS_MAX {
            // Unapplied entries may refer to further files.
            if last <= view()?.applied {
                self.settle_blobs()?;
                if let Some(lacked) = self.blobs.store.lacked() {
                    // Waits only for the files that were missing first, because new blobs may keep arriving.
                    let wanted: &BTreeSet<BlobFileId> = wanted.get_or_insert_with(|| lacked.iter().copied().collect());
                    if lacked.iter().all(|id| !wanted.contains(id)) {
                        return Ok(());
                    }
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(io::Error::other("this member still fetches files of blobs; try again later, or ask another member"))
    }

    pub(crate) fn snapshot_files(&self) -> io::Result<Vec<CopiedFile>> {
        let mut files = self.checkpoint_files()?;
        self.add_segments(&mut files, self.write_journal()?).map(|()| files)
    }

    /// The files of a snapshot, other than the journal.
    fn checkpoint_files(&self) -> io::Result<Vec<CopiedFile>> {
        if !self.has_keys() {
            return Err(io::Error::other(OpenError::NoKeys));
        }
        let mut files = Vec::new();
        for id in self.keyspace.ids() {
            files.extend(self.copied(checkpoint_path(id), None)?);
            let key_files = self.key_files_of(id).into_iter();
            files.extend(key_files.map(|file| CopiedFile { path: file.path(), bytes: file.listed.bytes, file }));
        }
        files.extend(self.copied(MEMBERS_PATH.to_owned(), None)?);
        // After `MEMBERS`, so that it has the features of all changes up to there.
        files.extend(self.copied(FEATURES_PATH.to_owned(), None)?);
        Ok(files)
    }

    /// Writes the journal's buffer. Returns where its files end.
    fn write_journal(&self) -> io::Result<journal::Position> {
        self.journal.write_through(self.journal.tail()).map_err(io::Error::other)?;
        Ok(self.journal.written())
    }

    fn add_segments(&self, files: &mut Vec<CopiedFile>, written: journal::Position) -> io::Result<()> {
        for segment in self.journal.segments() {
            let is_active = segment.id == written.segment;
            if segment.id <= written.segment {
                // A sealed segment's file may still have preallocated space after its records, until it is truncated.
                let bytes = if is_active { u64::from(written.offset) } else { segment.bytes };
                files.extend(self.copied(journal::segment_path(segment.id), Some(bytes))?);
            }
        }
        Ok(())
    }

    /// Opens one file of a snapshot; `None` if it does not exist. `bytes` defaults to the size of the file.
    fn copied(&self, path: String, bytes: Option<u64>) -> io::Result<Option<CopiedFile>> {
        match self.disk.open(&path) {
            Ok(file) => Ok(Some(CopiedFile { bytes: bytes.map_or_else(|| file.size_bytes(), Ok)?, path, file })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Makes this single node the first member of a new cluster. `address` is where the others will reach it. The
    /// change takes effect when the directory is opened again, and no command may run until then.
    ///
    /// # Errors
    /// As [`Node::checkpoint_all`]. The node then remains a single node.
    pub fn form_cluster(&self, address: &str, entropy: &dyn Entropy) -> Result<(), CheckpointError> {
        let mut cluster = [0; 16];
        entropy.fill(&mut cluster)?;
        let me = Member { id: MemberId(1), role: Role::Voter, address: address.to_owned() };
        self.become_first_member(&Members::new(ClusterId(cluster), self.hash_seed, vec![me]), MemberId(1))
    }

    /// As [`Node::form_cluster`], for one of several first members. All of them must be empty, so that their logs are equal.
    ///
    /// # Errors
    /// As [`Node::form_cluster`].
    pub fn become_first_member(&self, members: &Members, me: MemberId) -> Result<(), CheckpointError> {
        // The existing records are in no log entry, so the checkpoints must contain all of them.
        if members.role(me) != Some(Role::Storage) {
            self.checkpoint_all(true)?;
            Append::bootstrap().write(&self.journal, self.clock.wall_ms())?;
            self.journal.sync()?;
        }
        env::write_whole(&*self.disk, MEMBERS_PATH, &members.encode())?;
        env::write_whole(&*self.disk, VOTE_PATH, &Vote::new(members.cluster, me).encode())?;
        let features = self.founding_features();
        self.accept_features(features)?;
        env::write_whole(&*self.disk, FEATURES_PATH, &replication::encode_features(features.bits()))?;
        // Writing the manifest makes this a member's directory.
        let manifest = self.manifest_now();
        let manifest = Manifest { features: manifest.features.with(Features::CLUSTER), ..manifest };
        env::write_whole(&*self.disk, MANIFEST_PATH, &manifest.encode())?;
        self.journal.close()?;
        Ok(())
    }
}

/// Makes a stopped member the only member of a new cluster, after a majority was lost permanently: see
/// [`Members::rescue`]. Returns its ID and the previous configuration; `None` if the directory is a single node's.
/// The configuration changes in its log are ignored from now on.
///
/// # Errors
/// The directory is in use, has no data, cannot be read or written, or is damaged. After a crash in the middle, call
/// this again.
pub fn rescue(disk: &Arc<dyn Disk>, entropy: &dyn Entropy) -> Result<Option<(MemberId, Members)>, OpenError> {
    let _lock = inspect::lock(disk)?;
    if read_file(&**disk, MEMBERS_PATH)?.is_none() {
        return Ok(None);
    }
    let member = read_member(&**disk)?;
    if member.is_storage() && read_file(&**disk, &checkpoint_path(base::PartitionId(0)))?.is_none() {
        return Err(OpenError::NoKeys);
    }
    let OpenedMember { vote, members, .. } = member;
    let mut cluster = [0; 16];
    entropy.fill(&mut cluster).map_err(|error| io_error("read", "/dev/urandom", error))?;
    let cluster = ClusterId(cluster);
    let rescued = members.rescue(vote.member, cluster).map_err(|damaged| corrupt(MEMBERS_PATH, 0, damaged.0))?;
    // A damaged log is repaired after the rescue.
    let manifest = read_file(&**disk, MANIFEST_PATH)?.and_then(|bytes| Manifest::decode(&bytes).ok());
    let end = manifest.and_then(|manifest| crate::offline::blob_files::log_end(disk, manifest.partition_count).ok());
    let rescued = rescued.ignoring_changes_through(end.map_or(0, |end| end.index));
    for (path, bytes) in [(MEMBERS_PATH, rescued.encode()), (VOTE_PATH, vote.rescue(cluster).encode())] {
        env::write_whole(&**disk, path, &bytes).map_err(|error| io_error("write", path, error))?;
    }
    Ok(Some((vote.member, members)))
}

/// Writes a new member's `VOTE` and `MANIFEST` into `dir`, which contains the snapshot that it has received.
///
/// # Errors
/// A file cannot be written.
pub fn write_member_identity(
    disk: &dyn Disk,
    dir: &str,
    me: MemberId,
    members: &Members,
    partition_count: u16,
    created: base::TimeMs,
    entropy: &dyn Entropy,
) -> io::Result<()> {
    let mut node_id = [0; 16];
    entropy.fill(&mut node_id)?;
    let enabled = read_enabled(disk, &format!("{dir}/{FEATURES_PATH}")).map_err(io::Error::other)?;
    let manifest = Manifest { partition_count, features: Features::CLUSTER.with(enabled), node_id, created };
    env::write_whole(disk, &format!("{dir}/{VOTE_PATH}"), &Vote::new(members.cluster, me).encode())?;
    env::write_whole(disk, &format!("{dir}/{MANIFEST_PATH}"), &manifest.encode())
}

/// The directories in a snapshot.
pub const COPIED_DIRS: [&str; 2] = [CHECKPOINT_DIR, journal::JOURNAL_DIR];
