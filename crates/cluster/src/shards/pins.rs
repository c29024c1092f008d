//! The leader's side of a backup: it holds back new replies, pins its files, and lets another node read them.
//!
//! ```text
//! request   kind token shard file offset        varints
//! answer    1 result | 2 error
//! ```
//! `cut.rs` has the order of the requests, and why the result is consistent.
//!
//! Invariant: a hold ends after [`HOLD_TIME_MAX`], and a pin after [`IDLE_TIME_MAX`], whatever becomes of the other node.

use super::ShardManager;
use crate::member::coordinator::Coordinator;
use crate::member::view::await_applied;
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use datadir::layout::dir_of;
use env::{Disk, ReadMode, RealDisk};
use journal::Position;
use keyspace::shard::locks::Ticket;
use net::tasks::run_blocking;
use node::Node;
use node::cluster::LeaderEpoch;
use node::cluster::files::CopiedFile;
use parking_lot::Mutex;
use replication::Members;
use sharding::reports::put_numbers;
use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Longest time for which a backup delays a reply.
const HOLD_TIME_MAX: Duration = Duration::from_secs(1);
/// Longest time for which a backup delays a transaction over several shards.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(3);
/// A pin that was not renewed for this long is dropped.
pub(super) const IDLE_TIME_MAX: Duration = Duration::from_mins(1);
/// No split begins for this long after a survey.
const PAUSE_TIME: Duration = Duration::from_secs(2);
/// Most bytes in the answer to one read.
const READ_BYTES_MAX: u64 = 1 << 20;

/// What a request asks for. The numbers are sent between nodes: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Ask {
    /// Pauses splits. The leader of shard 0 answers with the end of its log, and the shards.
    Survey = 1,
    /// Begins the hold and pins the files. The answer has the share, and the name and length of each file. If `file` is
    /// 1, the shard must still be drained.
    Pin = 2,
    /// Ends the hold. Succeeds if it was not broken, once the pinned log is committed.
    Release = 3,
    /// Reads from a pinned file.
    Read = 4,
    /// Keeps a pin.
    Renew = 5,
    /// Drops a pin.
    Unpin = 6,
    /// Waits until the transactions over several shards have ended, and keeps new ones out until the files are pinned.
    Drain = 7,
}

/// The pins of this node, by token and shard.
#[derive(Default)]
pub(super) struct Pins {
    held: Mutex<HashMap<(u64, u32), Arc<Pin>>>,
    drains: Mutex<HashMap<(u64, u32), (LeaderEpoch, Ticket)>>,
    paused_until: Mutex<Option<Instant>>,
}

impl Pins {
    /// Whether a backup waits for the running splits, so that no further one may begin.
    pub(super) fn pauses_splits(&self) -> bool {
        self.paused_until.lock().is_some_and(|until| Instant::now() < until)
    }
}

/// Replies that reveal the journal after this position wait until it is dropped.
struct Hold(Arc<Node>, Position);

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.cluster.iter().for_each(|cluster| cluster.release_replies(self.1));
    }
}

struct Pin {
    node: Arc<Node>,
    epoch: LeaderEpoch,
    members: Members,
    files: Vec<CopiedFile>,
    hold: Arc<Mutex<Option<Hold>>>,
    renewed: Mutex<Instant>,
}

fn deposed() -> io::Error {
    io::Error::other("its leader has changed")
}

/// Answers a request.
pub(crate) async fn answer(coordinator: &Arc<Coordinator>, body: &[u8]) -> Result<Vec<u8>, Truncated> {
    let mut reader = Reader::new(body);
    let (kind, key) = (reader.varint()?, (reader.varint()?, reader.varint()? as u32));
    let (file, offset) = (reader.varint()? as usize, reader.varint()?);
    let asks = [Ask::Survey, Ask::Pin, Ask::Release, Ask::Read, Ask::Renew, Ask::Unpin, Ask::Drain];
    let pins = &ShardManager::of(&coordinator.server).pins.held;
    let found = pins.lock().get(&key).cloned();
    let ask = asks.into_iter().find(|ask| *ask as u64 == kind).ok_or(Truncated)?;
    let drains = &ShardManager::of(&coordinator.server).pins.drains;
    let drained = matches!(ask, Ask::Pin | Ask::Unpin).then(|| drains.lock().remove(&key)).flatten();
    let result = match (ask, found) {
        (Ask::Survey, _) => survey(coordinator).await,
        (Ask::Drain, _) => drain(coordinator, key).await.map(|()| Vec::new()),
        (Ask::Pin, _) if file == 1 && drained.is_none() => {
            Err(io::Error::other("the other shards took too long to end their transactions"))
        }
        (Ask::Pin, _) => pin(coordinator, key, drained.as_ref().map(|(epoch, _)| *epoch)).await,
        (_, None) => Err(io::Error::other("its files are no longer pinned")),
        (Ask::Release, Some(pin)) => pin.release().await.map(|()| Vec::new()),
        (Ask::Read, Some(pin)) => run_blocking(move || pin.read(file, offset)).await,
        (Ask::Renew, Some(pin)) => {
            *pin.renewed.lock() = Instant::now();
            Ok(Vec::new())
        }
        (Ask::Unpin, Some(pin)) => {
            pins.lock().remove(&key);
            pin.hold.lock().take();
            Ok(Vec::new())
        }
    };
    Ok(result.map_or_else(|error| [&[2], error.to_string().as_bytes()].concat(), |bytes| [&[1], &bytes[..]].concat()))
}

async fn survey(coordinator: &Arc<Coordinator>) -> io::Result<Vec<u8>> {
    let (shards, cluster) = (ShardManager::of(&coordinator.server), coordinator.cluster());
    *shards.pins.paused_until.lock() = Some(Instant::now() + PAUSE_TIME);
    if !cluster.serves() || cluster.confirm_leadership().await.is_err() {
        return Err(deposed());
    }
    let own = Arc::clone(coordinator);
    let last = run_blocking(move || own.cluster().view().map(|view| view.last)).await.ok_or_else(deposed)?;
    let (map, mut out) = (shards.map(), Vec::new());
    put_numbers(&mut out, [last.index, map.pending.len() as u64]);
    map.active().skip(1).for_each(|(shard, share)| put_numbers(&mut out, [shard.into(), share.bits()]));
    Ok(out)
}

/// The files of a replica, including those that are each node's own. Blocks.
fn open_files(node: &Node, dir: &Path) -> io::Result<Vec<CopiedFile>> {
    let (mut files, disk) = (node.copy_files()?, RealDisk::open(dir)?);
    // After the journal, so that they know every term and feature in there.
    for path in [replication::VOTE_PATH, node::inspect::SALVAGED_PATH, node::manifest::MANIFEST_PATH] {
        if dir.join(path).exists() {
            let file = disk.open(path)?;
            files.push(CopiedFile { path: path.to_owned(), bytes: file.size_bytes()?, file });
        }
    }
    Ok(files)
}

async fn drain(coordinator: &Coordinator, key: (u64, u32)) -> io::Result<()> {
    let shards = Arc::clone(ShardManager::of(&coordinator.server));
    let server = shards.server_of(key.1).ok_or_else(deposed)?;
    let epoch = server.node.leader_epoch();
    if server.must_forward() {
        return Err(deposed());
    }
    let ticket = server.drain_transactions(server.share(), DRAIN_TIME_MAX).await;
    let ticket = ticket.ok_or_else(|| io::Error::other("a transaction over several shards does not end"))?;
    server.node.settle(epoch, server.node.journal.effects_end()).await.map_err(|_| deposed())?;
    shards.pins.drains.lock().insert(key, (epoch, ticket));
    net::tasks::spawn(async move {
        sleep(DRAIN_TIME_MAX).await;
        shards.pins.drains.lock().remove(&key);
    });
    Ok(())
}

async fn pin(coordinator: &Coordinator, key: (u64, u32), drained: Option<LeaderEpoch>) -> io::Result<Vec<u8>> {
    let shards = Arc::clone(ShardManager::of(&coordinator.server));
    let node = Arc::clone(&shards.server_of(key.1).ok_or_else(deposed)?.node);
    let cluster = node.cluster.as_ref().ok_or_else(deposed)?;
    let dir = if key.1 == 0 { coordinator.data_dir.clone() } else { dir_of(&coordinator.data_dir, key.1) };
    let members = cluster.members();
    let epoch = node.leader_epoch();
    if !epoch.leads() || !cluster.serves() || drained.is_some_and(|drained| drained != epoch) {
        return Err(deposed());
    }
    let hold = Arc::new(Mutex::new(Some(Hold(Arc::clone(&node), cluster.hold_replies()))));
    let expiring = Arc::clone(&hold);
    net::tasks::spawn(async move {
        sleep(HOLD_TIME_MAX).await;
        expiring.lock().take();
    });
    let own = Arc::clone(&node);
    let files = run_blocking(move || open_files(&own, &dir)).await?;
    let mut out = Vec::new();
    put_varint(&mut out, node.keyspace.share().bits());
    for file in &files {
        put_bytes(&mut out, file.path.as_bytes());
        put_varint(&mut out, file.bytes);
    }
    let pin = Pin { node, epoch, members, files, hold, renewed: Mutex::new(Instant::now()) };
    shards.pins.held.lock().insert(key, Arc::new(pin));
    net::tasks::spawn(async move {
        let is_used =
            || shards.pins.held.lock().get(&key).is_some_and(|pin| pin.renewed.lock().elapsed() < IDLE_TIME_MAX);
        while is_used() {
            sleep(HOLD_TIME_MAX).await;
        }
        shards.pins.held.lock().remove(&key);
    });
    Ok(out)
}

impl Pin {
    async fn release(&self) -> io::Result<()> {
        if self.hold.lock().take().is_none() {
            return Err(io::Error::other("the other shards took too long to pin their files"));
        }
        let cluster = self.node.cluster.as_ref().ok_or_else(deposed)?;
        // Another leader would not have held its replies.
        cluster.confirm_leadership().await.map_err(|_| deposed())?;
        let node = Arc::clone(&self.node);
        let committed = run_blocking(move || {
            let cluster = node.cluster.as_ref()?;
            await_applied(cluster, cluster.view()?.last.index)
        });
        if committed.await.is_none() || self.node.leader_epoch() != self.epoch {
            return Err(deposed());
        }
        // A restore would apply the change again, to a group that has other members.
        if cluster.members() == self.members { Ok(()) } else { Err(io::Error::other("its replicas have changed")) }
    }

    fn read(&self, file: usize, offset: u64) -> io::Result<Vec<u8>> {
        let CopiedFile { bytes, file, .. } = self.files.get(file).ok_or(io::ErrorKind::InvalidInput)?;
        let mut out = vec![0; bytes.saturating_sub(offset).min(READ_BYTES_MAX) as usize];
        let count = file.read_at(offset, &mut out, ReadMode::Wait)?;
        out.truncate(count);
        Ok(out)
    }
}
