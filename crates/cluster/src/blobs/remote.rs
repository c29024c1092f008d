//! Reads and copies files that are on other members.
//!
//! A reader first tries a member that the ring suggests, and otherwise asks all members. If a holder fails, it continues
//! with another one. The holder verifies the blocks that it sends, and a checksum protects them on the way.

use super::Placer;
use super::holder::READ_BLOCKS_MAX;
use super::message::{Request, call, call_each, read_numbers};
use crate::member::coordinator::Coordinator;
use base::checksum::crc32c;
use base::{BlobFileId, Reader, Truncated};
use blobs::{BLOCK_BYTES, ReadError, Unnamed};
use net::tasks::Results;
use net::tasks::run_blocking;
use placement::NodeId;
use service::blob_io::random_id;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// How long members keep deleted files for a backup, and how often the backup renews that.
const HOLD_SECONDS: u64 = 30;
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// How long a backup waits for this member's log to catch up.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(10);

/// The length and the CRC-64 of a file's data.
type Summary = (u64, u64);

/// A file on other members.
pub struct RemoteBlobFile {
    coordinator: Arc<Coordinator>,
    id: BlobFileId,
    /// The member to ask first.
    holder: Option<NodeId>,
    /// Known once something has been read.
    summary: Summary,
}

fn decode_read(reader: &mut Reader<'_>) -> Result<Option<(Summary, Vec<u8>)>, Truncated> {
    if reader.is_empty() {
        return Ok(None);
    }
    let (summary, sum) = ((reader.varint()?, reader.varint()?), reader.varint()?);
    if u64::from(crc32c(reader.rest())) == sum { Ok(Some((summary, reader.rest().to_vec()))) } else { Err(Truncated) }
}

fn all_members(coordinator: &Coordinator) -> Vec<NodeId> {
    coordinator.cluster().members().list().iter().map(|member| member.id.0).collect()
}

impl Placer {
    /// Prepares to read a file from other members.
    ///
    /// # Errors
    /// This node is not taking part in a cluster.
    pub fn remote(&self, id: BlobFileId) -> io::Result<RemoteBlobFile> {
        let coordinator = self.coordinator()?;
        let mut likely = self.known_layout().map_or_else(Vec::new, |layout| layout.likely_holders(id));
        likely.retain(|node| *node != coordinator.cluster().me().0);
        // The leader has enough other work.
        if let (Some(leader), 2..) = (coordinator.cluster().leader(), likely.len()) {
            likely.retain(|node| *node != leader.0);
        }
        let holder = likely.get(coordinator.node.random() as usize % likely.len().max(1)).copied();
        Ok(RemoteBlobFile { coordinator, id, holder, summary: (0, 0) })
    }

    /// Copies a file without moving its bytes: each of its holders links it.
    ///
    /// # Errors
    /// `Absent` if the file has been deleted. `NotConnected` if too few members could store the copy.
    pub(crate) async fn link(&self, source: BlobFileId) -> Result<Unnamed, ReadError> {
        let coordinator = self.coordinator()?;
        let topology = self.await_placed(&coordinator).await?;
        let (layout, me) = (&topology.layout, coordinator.cluster().me().0);
        let mut remote = self.remote(source)?;
        remote.read(0..0).await?;
        // The same position on the ring.
        let mut id = random_id(&coordinator.server);
        id.0[..4].copy_from_slice(&source.0[..4]);
        let (store, summary) = (Arc::clone(&coordinator.node.blobs.store), remote.summary);
        let (copy, is_here) = run_blocking(move || store.begin_copy(source, id, summary)).await?;
        let others = layout.reachable().filter(|node| *node != me);
        let linked = call_each(&coordinator, others, &Request::Link { source, id }, read_numbers).results().await;
        let has_all_replies = linked.iter().all(|(_, reply)| reply.is_ok());
        let linked = linked.into_iter().filter(|(_, reply)| reply.as_ref().is_ok_and(|reply| *reply == [1]));
        let mut holders: Vec<NodeId> = linked.map(|(node, _)| node).chain(is_here.then_some(me)).collect();
        if holders.is_empty() {
            // A holder that must copy the bytes can be too slow, although it has the file.
            let unreachable = || io::Error::from(io::ErrorKind::NotConnected).into();
            return Err(if has_all_replies { ReadError::Absent(source) } else { unreachable() });
        }
        let has_quorum =
            |holders: &[NodeId]| layout.quorum() <= holders.iter().filter(|node| layout.is_up(**node)).count();
        for target in layout.upload_targets(id, summary.0, &[&holders[..], &[me]].concat(), 0) {
            if has_quorum(&holders) {
                break;
            }
            let fetch = Request::Fetch { id, sources: holders.clone() };
            tokio::select! {
                fetched = call(&coordinator, target, fetch, |_| Ok(())) => holders.extend(fetched.ok().map(|()| target)),
                () = self.await_change(topology.generation) => break,
            }
        }
        if !super::moves::is_in_place(layout, id, summary.0, &holders) {
            self.suspect([id]);
        }
        if has_quorum(&holders) { Ok(copy) } else { Err(io::Error::from(io::ErrorKind::NotConnected).into()) }
    }
}

impl RemoteBlobFile {
    /// Reads whole blocks, from the first of `blocks` on. It may return fewer than that, and returns none behind the end.
    ///
    /// # Errors
    /// `Absent` if every member says that it lacks the file. `NotConnected` if one that may have it does not answer.
    pub(crate) async fn read(&mut self, blocks: Range<u64>) -> Result<Vec<u8>, ReadError> {
        let block_count = (blocks.end - blocks.start).min(READ_BLOCKS_MAX);
        let request = Request::Read { id: self.id, first_block: blocks.start, block_count };
        if let Some(holder) = self.holder.take()
            && let Ok(Some(read)) = self.read_from(holder, &request).await
        {
            return Ok(read);
        }
        let mut failure = None;
        // A file that is being moved can escape one round.
        for _ in 0..2 {
            let probe = Request::Read { id: self.id, first_block: 0, block_count: 0 };
            let mut probes = call_each(&self.coordinator, all_members(&self.coordinator), &probe, decode_read);
            while let Some(Ok((node, found))) = probes.join_next().await {
                let read = match found {
                    Ok(Some(_)) => self.read_from(node, &request).await,
                    other => other.map(|_| None),
                };
                match read {
                    Ok(Some(read)) => {
                        // Their connections can then be used again.
                        probes.detach_all();
                        return Ok(read);
                    }
                    Ok(None) => {}
                    Err(error) => failure = Some(error),
                }
            }
        }
        Err(match failure {
            None => {
                // Unless the blob has just been deleted, the file is lost.
                Placer::of(&self.coordinator.server).rescan.notify_one();
                ReadError::Absent(self.id)
            }
            Some(error) => io::Error::new(io::ErrorKind::NotConnected, error).into(),
        })
    }

    async fn read_from(&mut self, node: NodeId, request: &Request) -> io::Result<Option<Vec<u8>>> {
        let Some((summary, blocks)) = call(&self.coordinator, node, request.clone(), decode_read).await? else {
            return Ok(None);
        };
        (self.holder, self.summary) = (Some(node), summary);
        Ok(Some(blocks))
    }

    /// Passes all data to `each`, and returns their CRC-64. Blocks this thread.
    ///
    /// # Errors
    /// As `read`, or `each` has failed.
    pub fn read_all(mut self, mut each: impl FnMut(&[u8]) -> io::Result<()>) -> Result<u64, ReadError> {
        let (runtime, mut offset) = (self.coordinator.runtime.clone(), 0);
        loop {
            // In a task, which the shutdown cancels. A timer on this thread would panic then.
            let read = runtime.spawn(async move { (self.read(offset / BLOCK_BYTES as u64..u64::MAX).await, self) });
            let (blocks, blob_file) = runtime.block_on(read).map_err(io::Error::other)?;
            let blocks = blocks?;
            self = blob_file;
            each(&blocks)?;
            offset += blocks.len() as u64;
            if self.summary.0 <= offset || blocks.is_empty() {
                return Ok(self.summary.1);
            }
        }
    }
}

/// Keeps all members from removing files, for a backup. That ends when this is dropped.
pub struct RemoteFiles {
    coordinator: Arc<Coordinator>,
    token: u64,
    renewal: JoinHandle<()>,
}

/// Returns the end of the longest log among the members that answer.
async fn hold(coordinator: Arc<Coordinator>, token: u64, seconds: u64) -> u64 {
    let request = Request::Hold { token, seconds };
    let replies = call_each(&coordinator, all_members(&coordinator), &request, read_numbers).results().await;
    replies.into_iter().filter_map(|(_, reply)| reply.ok()?.first().copied()).max().unwrap_or_default()
}

impl RemoteFiles {
    /// Returns when this member's log has every deletion that others may already have carried out. Blocks this thread.
    ///
    /// # Errors
    /// This member is too far behind.
    pub fn hold(placer: &Placer) -> io::Result<RemoteFiles> {
        let coordinator = placer.coordinator()?;
        let (token, renewer) = (coordinator.node.random(), Arc::clone(&coordinator));
        let held = coordinator.runtime.spawn(hold(Arc::clone(&coordinator), token, HOLD_SECONDS));
        let last = coordinator.runtime.block_on(held).map_err(io::Error::other)?;
        let renewal = net::tasks::spawn_on(&coordinator.runtime, async move {
            loop {
                tokio::time::sleep(RENEW_INTERVAL).await;
                hold(Arc::clone(&renewer), token, HOLD_SECONDS).await;
            }
        });
        let (files, begun) = (RemoteFiles { coordinator, token, renewal }, Instant::now());
        // A storage member copies the leader's log.
        let has_log = files.coordinator.node.has_keys();
        while has_log && files.coordinator.cluster().view().ok_or(io::ErrorKind::Interrupted)?.last.index < last {
            if CATCH_UP_TIME_MAX < begun.elapsed() {
                return Err(io::Error::other(
                    "this member is behind the others; try again later, or ask another member",
                ));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(files)
    }

    /// Prepares to read a file.
    pub fn open(&self, id: BlobFileId) -> io::Result<RemoteBlobFile> {
        Placer::of(&self.coordinator.server).remote(id)
    }
}

impl Drop for RemoteFiles {
    fn drop(&mut self) {
        self.renewal.abort();
        net::tasks::spawn_on(&self.coordinator.runtime, hold(Arc::clone(&self.coordinator), self.token, 0));
    }
}
