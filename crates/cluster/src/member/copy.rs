//! Sends a snapshot, a copy of the data directory, to a new member (`join`), to a storage member that has become a
//! learner, or to a member that is so far behind that the log no longer has what it needs.
//!
//! ```text
//! files ─► (path_bytes:u16 path bytes:u64 content)* 0:u16   numbers are big-endian
//! ```
//! The receiver writes all files below `incoming`, and a last file marks the copy as complete. Then it installs the copy
//! ([`datadir::incoming::install`]), or its next start does. So an interrupted copy changes nothing.
//!
//! Invariants: only file names that belong to a copy are written. A member never accepts files from a node that has
//! less data than itself.

use super::coordinator::Coordinator;
use crate::member::copies::Copies;
use base::BlobFileId;
use datadir::incoming::{self, begin_copy, mark_complete, received_members};
use env::{Entropy, ReadMode, RealEntropy};
use net::stream::Stream;
use net::tasks::run_blocking;
use node::Node;
use node::cluster::files::{COPIED_DIRS, CopiedFile};
use node::manifest::Features;
use replication::{Change, FEATURES_PATH, LogEnd, MEMBERS_PATH, MemberId, Members, Refused, Role};
use std::fmt;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub(crate) const ACCEPTED: u8 = 0;
pub(crate) const REFUSED: u8 = 2;
const TEXT_BYTES_MAX: u16 = 4096;
/// Bytes read and sent at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// Longest time for a change of members.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(10);
/// Longest time without progress while a copy is sent. The receiver syncs each file before it reads on.
const STALL_TIME_MAX: Duration = if cfg!(test) { Duration::from_millis(100) } else { Duration::from_mins(2) };

/// Waits for a step of a copy. If the other machine has vanished, it never ends, and no other copy could begin.
pub(crate) async fn with_stall_timeout<T>(what: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(STALL_TIME_MAX, what).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

pub(crate) async fn write_text(stream: &mut Stream, text: &str) -> io::Result<()> {
    let bytes = u16::try_from(text.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    stream.write_u16(bytes).await?;
    stream.write_all(text.as_bytes()).await
}

pub(crate) async fn read_text(stream: &mut Stream) -> io::Result<String> {
    let bytes = stream.read_u16().await?;
    if TEXT_BYTES_MAX < bytes {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut text = vec![0; usize::from(bytes)];
    stream.read_exact(&mut text).await?;
    String::from_utf8(text).map_err(|_| io::ErrorKind::InvalidData.into())
}

/// Sends this node's files, and waits until the receiver has them on disk. Fails at the first damaged file.
pub(crate) async fn send_files(coordinator: &Coordinator, stream: &mut Stream, to: MemberId) -> io::Result<()> {
    let files = tokio::task::block_in_place(|| coordinator.node.copy_files())?;
    let progress = Copies::of(&coordinator.server).track_copy(to, files.iter().map(|file| file.bytes).sum());
    send_copied(&coordinator.node, files, stream, &|bytes| progress.add(bytes)).await
}

/// Sends these files of `node`. Calls `count` for the bytes that were sent.
pub(crate) async fn send_copied(
    node: &Node,
    files: Vec<CopiedFile>,
    stream: &mut Stream,
    count: &(dyn Fn(u64) + Sync),
) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    for copied in files {
        if let Some(damage) = tokio::task::block_in_place(|| node.damage_in(&copied)) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, damage));
        }
        let CopiedFile { path, bytes, file } = copied;
        with_stall_timeout(write_text(stream, &path)).await?;
        with_stall_timeout(stream.write_u64(bytes)).await?;
        let mut offset = 0;
        while offset < bytes {
            let wanted = usize::try_from(bytes - offset).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
            let read = tokio::task::block_in_place(|| file.read_at(offset, &mut chunk[..wanted], ReadMode::Wait))?;
            if read == 0 {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    format!("{path} was truncated while it was being sent"),
                ));
            }
            with_stall_timeout(stream.write_all(&chunk[..read])).await?;
            offset += read as u64;
            count(read as u64);
        }
    }
    end_files(stream).await
}

/// As [`send_files`], for a new storage member. It gets no keys.
pub(crate) async fn send_member_files(coordinator: &Coordinator, stream: &mut Stream, to: MemberId) -> io::Result<()> {
    let members = coordinator.cluster().members().with_role(to, Role::Storage).encode();
    let features = replication::encode_features(coordinator.node.features.all().bits());
    for (path, bytes) in [(MEMBERS_PATH, members), (FEATURES_PATH, features)] {
        with_stall_timeout(write_text(stream, path)).await?;
        with_stall_timeout(stream.write_u64(bytes.len() as u64)).await?;
        with_stall_timeout(stream.write_all(&bytes)).await?;
    }
    end_files(stream).await
}

async fn end_files(stream: &mut Stream) -> io::Result<()> {
    with_stall_timeout(stream.write_u16(0)).await?;
    with_stall_timeout(stream.flush()).await?;
    // The receiver has everything on disk.
    with_stall_timeout(stream.read_u8()).await.map(drop)
}

/// Whether a file of this name belongs to a copy. Nothing else is written, whatever the other node sends.
fn is_copied(path: &str) -> bool {
    let is_plain = |name: &str| {
        let mut chars = name.chars();
        chars.next().is_some_and(|first| first.is_ascii_alphanumeric())
            && chars.all(|char| char.is_ascii_alphanumeric() || char == '.')
    };
    match path.split_once('/') {
        Some((dir, name)) => COPIED_DIRS.contains(&dir) && is_plain(name),
        None => path == MEMBERS_PATH || path == FEATURES_PATH,
    }
}

/// Writes received files below `incoming`, which is emptied first.
pub(crate) async fn receive_files(stream: &mut Stream, data_dir: &Path) -> io::Result<()> {
    let incoming = begin_copy(data_dir)?;
    let (mut chunk, mut total_bytes) = (vec![0; CHUNK_BYTES], 0u64);
    loop {
        let path = with_stall_timeout(read_text(stream)).await?;
        if path.is_empty() {
            break;
        }
        if !is_copied(&path) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("unexpected file in a snapshot: {path}")));
        }
        let mut left = with_stall_timeout(stream.read_u64()).await?;
        let mut file = fs::File::create(incoming.join(&path))?;
        while 0 < left {
            let wanted = usize::try_from(left).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
            let read = with_stall_timeout(stream.read(&mut chunk[..wanted])).await?;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            tokio::task::block_in_place(|| io::Write::write_all(&mut file, &chunk[..read]))?;
            left -= read as u64;
            total_bytes += read as u64;
        }
        tokio::task::block_in_place(|| file.sync_data())?;
    }
    for dir in COPIED_DIRS {
        fs::File::open(incoming.join(dir))?.sync_all()?;
    }
    tracing::info!(bytes = total_bytes, "received a snapshot");
    Ok(())
}

/// Why the members or the leader of a group were not changed.
#[derive(Debug)]
pub(crate) enum MembersError {
    NoCluster,
    NoSuchMember,
    /// The Raft driver has refused the change.
    Refused(Refused),
    /// It has refused a transfer of the leadership, or is stopping.
    NotTransferred(Option<Refused>),
    Stopping,
    /// The change may still be committed.
    TimedOut,
}

impl fmt::Display for MembersError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MembersError::NoCluster => f.write_str("this node does not belong to a cluster"),
            MembersError::NoSuchMember => f.write_str("there is no such member"),
            MembersError::Refused(error) => error.fmt(f),
            MembersError::NotTransferred(refused) => refused.as_ref().map_or(Ok(()), |refused| refused.fmt(f)),
            MembersError::Stopping => f.write_str("the node is stopping"),
            MembersError::TimedOut => f.write_str("the members could not be changed in time: there may be no majority"),
        }
    }
}

impl std::error::Error for MembersError {}

/// Changes the members, and waits until the change is committed.
pub(crate) async fn change(coordinator: &Coordinator, change: Change) -> Result<(), MembersError> {
    change_members(&coordinator.node, change).await
}

/// As [`change`].
pub(crate) async fn change_members(node: &Node, change: Change) -> Result<(), MembersError> {
    let cluster = node.cluster.as_ref().ok_or(MembersError::NoCluster)?;
    let is_done = |members: &Members| match &change {
        Change::Set(member) => members.get(member.id) == Some(member),
        Change::Remove(id) => members.get(*id).is_none(),
        Change::Enable { features, .. } => node.features.is_enabled(Features::from_bits(*features)),
    };
    let begun = tokio::time::Instant::now();
    let mut is_asked = false;
    while begun.elapsed() < CHANGE_TIME_MAX {
        if is_done(&cluster.members()) {
            return Ok(());
        }
        if !is_asked {
            match cluster.change(change.clone()) {
                Ok(()) => is_asked = true,
                Err(Some(Refused::ChangePending)) => {}
                Err(Some(refused)) => return Err(MembersError::Refused(refused)),
                Err(None) => return Err(MembersError::Stopping),
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Err(MembersError::TimedOut)
}

/// Receives a snapshot of shard 0 from its leader, and installs it.
///
/// Meanwhile this node goes on taking part. If it then has more than the snapshot, it continues without it: another leader may
/// have committed entries with this node's vote.
pub(crate) async fn receive_snapshot(coordinator: &Coordinator, mut stream: Stream) -> io::Result<()> {
    let Some(cluster) = &coordinator.node.cluster else { return Ok(()) };
    let theirs = LogEnd { term: stream.read_u64().await?, index: stream.read_u64().await? };
    let own = cluster.view().ok_or(io::ErrorKind::Interrupted)?.last;
    if theirs < own {
        return stream.write_u8(REFUSED).await;
    }
    let Ok(_one) = coordinator.join_lock.try_lock() else { return stream.write_u8(REFUSED).await };
    stream.write_u8(ACCEPTED).await?;
    receive_files(&mut stream, &coordinator.data_dir).await?;
    let own = tokio::task::block_in_place(|| cluster.withdraw()).ok_or(io::ErrorKind::Interrupted)?;
    // A member that is being replaced or removed must not take part again.
    if coordinator.is_leaving.load(std::sync::atomic::Ordering::Acquire) {
        return stream.write_u8(REFUSED).await;
    }
    let marked = received_members(&coordinator.data_dir).and_then(|members| {
        // A storage member may have had a log. Its member list shows how far that went.
        if own <= theirs && (coordinator.node.has_keys() || cluster.members().accepts_snapshot(cluster.me(), &members))
        {
            mark_complete(&coordinator.data_dir)
        } else {
            Err(io::Error::other("this node's log is ahead of the snapshot"))
        }
    });
    let told = stream.write_u8(if marked.is_ok() { ACCEPTED } else { REFUSED }).await;
    if reopen(coordinator, None).await {
        match marked {
            Ok(()) => tracing::info!("installed the snapshot"),
            Err(error) => tracing::warn!(%error, "discarded the snapshot"),
        }
    }
    told
}

/// Deletes the keys of a member that `members` lists as a storage member, if they are still those of the journal's `generation`.
pub(crate) async fn delete_keys(coordinator: &Coordinator, members: Members, generation: u64) {
    let _one = coordinator.join_lock.lock().await;
    // If a snapshot was installed meanwhile, the next member list decides again.
    if coordinator.node.journal.generation() == generation {
        tracing::info!("this member no longer stores keys; deleting them");
        if tokio::task::block_in_place(|| coordinator.cluster().withdraw()).is_some() {
            reopen(coordinator, Some(members)).await;
        }
    }
}

/// Has the withdrawn member of shard 0 continue: as a storage member if `storage` has its member list, or else with the snapshot,
/// if that is complete. Returns false if the node is stopping.
async fn reopen(coordinator: &Coordinator, storage: Option<Members>) -> bool {
    let (node, data_dir) = (Arc::clone(&coordinator.node), coordinator.data_dir.clone());
    run_blocking(move || {
        node.reopen(&|| {
            if let Some(members) = &storage {
                enter_placement(&node)?;
                if !incoming::is_complete(&data_dir) {
                    incoming::stage_empty(&data_dir, members)?;
                }
            }
            // Before, so that no comparison removes the marker that `install` writes. A placed member removes it afterwards.
            let note = || node.blobs.store.note_snapshot();
            incoming::is_complete(&data_dir).then(note).transpose()?;
            incoming::install(&data_dir)?.then(note).transpose().map(drop)
        })
    })
    .await
}

/// Makes a member without keys a placed one, because it cannot learn from a journal which blob files exist.
pub(crate) fn enter_placement(node: &Node) -> io::Result<()> {
    let mut random = [0; 16];
    RealEntropy.fill(&mut random)?;
    node.blobs.store.enter_placement(BlobFileId(random))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpStream};

    #[test]
    fn only_files_of_a_copy_are_written() {
        for path in ["MEMBERS", "FEATURES", "journal/00000001.seg", "checkpoints/0000.ckpt"] {
            assert!(is_copied(path), "{path}");
        }
        for path in ["", "VOTE", "MANIFEST", "journal/../VOTE", "journal/", "/etc/passwd", "journal/a/b", "other/a"] {
            assert!(!is_copied(path), "{path}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_copy_whose_sender_falls_silent_ends_and_is_not_installed() {
        let home = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut sender = Stream::Plain(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        let mut receiver = Stream::Plain(listener.accept().await.unwrap().0);
        write_text(&mut sender, MEMBERS_PATH).await.unwrap();
        sender.write_u64(100).await.unwrap();
        sender.write_all(b"a part").await.unwrap();
        let received = receive_files(&mut receiver, home.path()).await;
        assert_eq!(received.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(!datadir::incoming::install(home.path()).unwrap());
    }
}
