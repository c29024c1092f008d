//! Replicates blob files between members. `blobs::members` has the rules.
//!
//! ```text
//! all        cluster:16, then requests                 numbers are big-endian
//! PUT 1      leader:u64 id:16 source:16                ─► 0: it is there    ─► 2: send it; data ─► 0
//! GET 2      id:16                                     ─► 0 bytes:u64 data  ─► 3 entry:u64: it is not here
//! UNNAMED 3  count:u32 (id:16)*                        ─► 0 count:u32 (id:16)*     asks the leader
//! NAMED 4    first:u8 entry:u64                        ─► 0 count:u32 (id:16)*     once that entry is applied
//! PLACED 5    see `message`
//! DIRECT 6   see `direct`
//! refused                                              ─► 1
//! data       (count:u32 bytes)* 0:u32 crc64:u64
//! ```
//! An `entry` is the last one in the sender's log. `source` is a file with the same bytes, or the file itself.
//! A leader sends a file while it writes it. So does a member for which `leader` has reserved the file (`lease`). A
//! member accepts files only if that is its current leader, and asks that leader or a later one whether they may be removed.
//!
//! Connections are reused, because many files are small.
//!
//! Not done: a budget for fetching while every member stores every file, except that few files are fetched at a time.

use super::Placer;
use super::holder;
use super::lease::Lease;
use super::upload::PlacedCopies;
use super::{check, direct};
use crate::member::coordinator::Coordinator;
use crate::member::copy::with_stall_timeout;
use base::BlobFileId;
use blobs::{BLOCK_BYTES, BlobFile, Copying, ReadError, ReplicationHook, Store, Writer};
use env::{File, ReadMode};
use net::handshake::{self, Purpose};
use net::stream::Stream;
use net::tasks::run_blocking;
use node::cluster::Cluster;
use parking_lot::Mutex;
use replication::{ClusterId, Member, MemberId, Members, Role};
use service::Server;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::{JoinSet, block_in_place};

const PUT: u8 = 1;
const GET: u8 = 2;
const UNNAMED: u8 = 3;
pub(crate) const NAMED: u8 = 4;
pub(crate) const PLACED: u8 = 5;
pub(crate) const DIRECT: u8 = 6;
pub(crate) const DONE: u8 = 0;
const REFUSED: u8 = 1;
const SEND: u8 = 2;
const ABSENT: u8 = 3;
/// Files that are sent to a member at a time. A slow one may still receive some that the others have long stored.
const SENT_AT_ONCE_MAX: usize = 1024;
/// How often a file is sent to a member that does not take it, and the pause between. It may just have begun to follow this leader.
const TRIES_MAX: u32 = 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How often a member looks whether it lacks files, and whether it has files without a name.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);
/// Files that are fetched at a time, beside those that clients wait for.
const FETCHED_AT_ONCE_MAX: usize = 8;
/// How often the log says that files cannot be fetched.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// Most files in a list: a directory of a store with a hundred million files has fewer.
const IDS_MAX: u32 = 1 << 20;
/// Longest time until a member begins to send a file that it is asked for. Another one may have it on a disk that works.
const FIRST_BYTE_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a member that is behind may take to apply what another one has.
const APPLY_TIME_MAX: Duration = Duration::from_secs(5);
/// Connections to a member that are kept for later.
const IDLE_MAX: usize = 32;

/// The connections to each member.
#[derive(Default)]
pub(crate) struct FilePools(Mutex<BTreeMap<MemberId, Pool>>);

#[derive(Default)]
struct Pool {
    /// Nothing is sent over these now.
    idle: Vec<Stream>,
    /// Files that are being sent.
    sent_count: usize,
}

impl FilePools {
    /// The one of this process.
    pub(crate) fn of(server: &Server) -> &Arc<FilePools> {
        server.process.extension(FilePools::default)
    }

    fn take(&self, member: MemberId) -> Option<Stream> {
        self.0.lock().entry(member).or_default().idle.pop()
    }

    pub(crate) fn put_back(&self, member: MemberId, stream: Stream) {
        let mut pools = self.0.lock();
        let idle = &mut pools.entry(member).or_default().idle;
        if idle.len() < IDLE_MAX {
            idle.push(stream);
        }
    }

    /// The other side does not answer any more.
    pub(crate) fn forget(&self, member: MemberId) {
        self.0.lock().entry(member).or_default().idle.clear();
    }

    /// Counts a file that is sent, until the result is dropped. `None`: there are too many.
    fn try_acquire(&self, member: MemberId) -> Option<SendPermit<'_>> {
        let mut pools = self.0.lock();
        let sent_count = &mut pools.entry(member).or_default().sent_count;
        if SENT_AT_ONCE_MAX <= *sent_count {
            return None;
        }
        *sent_count += 1;
        Some(SendPermit { pools: self, member })
    }
}

struct SendPermit<'l> {
    pools: &'l FilePools,
    member: MemberId,
}

impl Drop for SendPermit<'_> {
    fn drop(&mut self) {
        self.pools.0.lock().entry(self.member).or_default().sent_count -= 1;
    }
}

/// Sends files to the other members before they get a name.
pub(crate) struct BlobFileReplicator(pub(crate) Arc<Coordinator>);

impl ReplicationHook for BlobFileReplicator {
    fn begin(&self, id: BlobFileId, source: BlobFileId, file: Arc<dyn File>) -> Box<dyn Copying> {
        let (coordinator, written) = (Arc::clone(&self.0), watch::Sender::default());
        let (lease, is_settled) = (Placer::of(&self.0.server).lease_of(id), AtomicBool::new(false));
        let outgoing = OutgoingPiece { coordinator, id, source, file, written, is_settled, lease };
        if self.0.node.blobs.store.is_placed() {
            return Box::new(PlacedCopies::begin(Arc::new(outgoing)));
        }
        let mut copies = Copies { outgoing: Arc::new(outgoing), asked: BTreeSet::new(), sent: JoinSet::new() };
        if let Some(cluster) = &self.0.node.cluster {
            copies.send(&cluster.members());
        }
        Box::new(copies)
    }
}

/// How much of a file is there: bytes of data, and once it is complete, their checksum.
type Written = (u64, Option<u64>);

/// A file that this node writes.
pub(crate) struct OutgoingPiece {
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) id: BlobFileId,
    source: BlobFileId,
    file: Arc<dyn File>,
    pub(crate) written: watch::Sender<Written>,
    /// A majority has it. Members that do not take it now will fetch it.
    pub(crate) is_settled: AtomicBool,
    /// `None` if this node writes it as the leader.
    pub(crate) lease: Option<Arc<Lease>>,
}

/// Its copies.
struct Copies {
    outgoing: Arc<OutgoingPiece>,
    /// The members that it is sent to. Each task ends with the number of one that has it.
    asked: BTreeSet<MemberId>,
    sent: JoinSet<io::Result<MemberId>>,
}

impl Copying for Copies {
    fn written(&self, bytes: u64, crc64: Option<u64>) {
        self.outgoing.written.send_replace((bytes, crc64));
    }

    fn settle(self: Box<Self>) -> io::Result<()> {
        Arc::clone(&self.outgoing).wait_for(self.settled())
    }
}

impl Copies {
    /// Begins to send it to those that it was not sent to yet.
    fn send(&mut self, members: &Members) {
        let me = self.outgoing.coordinator.node.cluster.as_ref().map(Cluster::me);
        let runtime = self.outgoing.coordinator.runtime.clone();
        for member in members.list().iter().filter(|member| Some(member.id) != me) {
            if self.asked.insert(member.id) {
                let (outgoing, member) = (Arc::clone(&self.outgoing), member.clone());
                self.sent.spawn_on(async move { outgoing.send(&member).await }, &runtime);
            }
        }
    }

    async fn settled(mut self) -> io::Result<()> {
        let coordinator = Arc::clone(&self.outgoing.coordinator);
        let Some(cluster) = &coordinator.node.cluster else { return Ok(()) };
        let mut holders = BTreeSet::from([cluster.me()]);
        loop {
            // They may have changed since the upload began.
            let members = cluster.members();
            self.send(&members);
            let voters: Vec<&Member> = members.list().iter().filter(|member| member.role == Role::Voter).collect();
            if voters.len() / 2 < voters.iter().filter(|voter| holders.contains(&voter.id)).count() {
                self.outgoing.is_settled.store(true, Ordering::Release);
                self.sent.detach_all();
                // Placement may have begun during the upload.
                Placer::of(&coordinator.server)
                    .suspect(coordinator.node.blobs.store.is_placed().then_some(self.outgoing.id));
                return Ok(());
            }
            match self.sent.join_next().await {
                Some(Ok(Ok(holder))) => _ = holders.insert(holder),
                Some(Ok(Err(error))) => {
                    tracing::debug!(id = %self.outgoing.id, %error, "cannot replicate a blob file to a member");
                }
                Some(Err(_)) => {}
                None => return Err(io::ErrorKind::NotConnected.into()),
            }
        }
    }
}

impl OutgoingPiece {
    /// The only leader that may name it.
    fn leader(&self) -> MemberId {
        self.lease.as_ref().map_or_else(|| self.coordinator.cluster().me(), |lease| MemberId(lease.leader))
    }

    /// Blocks until enough members have it. Fails once that is of no use, because another member leads.
    pub(super) fn wait_for(&self, settled: impl Future<Output = io::Result<()>>) -> io::Result<()> {
        self.coordinator.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = self.coordinator.cluster().await_new_leader(self.leader()) => Err(io::ErrorKind::NotConnected.into()),
                settled = settled => settled,
            }
        })
    }

    /// Sends it to a member, if need be several times.
    pub(crate) async fn send(&self, member: &Member) -> io::Result<MemberId> {
        let _permit =
            FilePools::of(&self.coordinator.server).try_acquire(member.id).ok_or(io::ErrorKind::ResourceBusy)?;
        let mut tries = 1;
        loop {
            match self.send_once(member).await {
                Ok(()) => return Ok(member.id),
                Err(error) if tries == TRIES_MAX || self.is_settled.load(Ordering::Acquire) => return Err(error),
                Err(_) => tries += 1,
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn send_once(&self, member: &Member) -> io::Result<()> {
        let request = [&[PUT][..], &self.leader().0.to_be_bytes(), &self.id.0, &self.source.0].concat();
        let (mut stream, mut reply) = send_request(&self.coordinator, member, &request).await?;
        if reply == SEND {
            self.send_data(&mut stream).await?;
            reply = with_stall_timeout(stream.read_u8()).await?;
        }
        if reply != DONE {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        FilePools::of(&self.coordinator.server).put_back(member.id, stream);
        Ok(())
    }

    /// The checksum of everything guards these bytes, which were just written.
    async fn send_data(&self, stream: &mut Stream) -> io::Result<()> {
        let (mut written, mut sent, mut part) = (self.written.subscribe(), 0, Vec::new());
        loop {
            let (bytes, crc64) = *written
                .wait_for(|(bytes, crc64)| sent < *bytes || crc64.is_some())
                .await
                .map_err(|_| io::ErrorKind::ConnectionAborted)?;
            while sent < bytes {
                part.resize(BLOCK_BYTES.min(usize::try_from(bytes - sent).unwrap_or(BLOCK_BYTES)), 0);
                read(&*self.file, sent, &mut part)?;
                send_part(stream, &part).await?;
                sent += part.len() as u64;
            }
            if let Some(crc64) = crc64 {
                return send_end(stream, crc64).await;
            }
        }
    }
}

/// Fills `part`. Nearly always, the bytes are still in memory.
fn read(file: &dyn File, offset: u64, part: &mut [u8]) -> io::Result<()> {
    let count = match file.read_at(offset, part, ReadMode::NoWait) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            block_in_place(|| file.read_at(offset, part, ReadMode::Wait))?
        }
        read => read?,
    };
    if count < part.len() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
}

async fn send_part(stream: &mut Stream, part: &[u8]) -> io::Result<()> {
    with_stall_timeout(stream.write_all(&(part.len() as u32).to_be_bytes())).await?;
    with_stall_timeout(stream.write_all(part)).await
}

async fn send_end(stream: &mut Stream, crc64: u64) -> io::Result<()> {
    with_stall_timeout(stream.write_all(&[&[0; 4][..], &crc64.to_be_bytes()].concat())).await?;
    with_stall_timeout(stream.flush()).await
}

pub(crate) async fn dial(coordinator: &Coordinator, member: &Member) -> io::Result<Stream> {
    let cluster = coordinator.node.cluster.as_ref().ok_or(io::ErrorKind::NotConnected)?;
    let mut stream = handshake::dial_member(member, &coordinator.credentials, Purpose::BlobFiles).await?;
    stream.write_all(&cluster.members().cluster.0).await?;
    Ok(stream)
}

/// Sends a request. Returns the connection, and the first byte of the answer.
pub(crate) async fn send_request(
    coordinator: &Coordinator,
    member: &Member,
    request: &[u8],
) -> io::Result<(Stream, u8)> {
    async fn reply(stream: &mut Stream, request: &[u8]) -> io::Result<u8> {
        with_stall_timeout(stream.write_all(request)).await?;
        with_stall_timeout(stream.flush()).await?;
        with_stall_timeout(stream.read_u8()).await
    }
    if let Some(mut stream) = FilePools::of(&coordinator.server).take(member.id) {
        // The other side may have closed it long ago.
        match reply(&mut stream, request).await {
            Ok(reply) => return Ok((stream, reply)),
            Err(_) => FilePools::of(&coordinator.server).forget(member.id),
        }
    }
    let mut stream = dial(coordinator, member).await?;
    let reply = reply(&mut stream, request).await?;
    Ok((stream, reply))
}

/// Quarantines a file that another member has asked for, if its checksum is wrong. Returns the error.
///
/// A file that the disk cannot read stays. The other member lacks it, so this may be the only copy, and that member would give up.
pub(crate) fn quarantine(store: &Store, id: BlobFileId, error: ReadError) -> io::Error {
    if error.is_damage(false)
        && let Ok(Some(path)) = store.quarantine(id)
    {
        tracing::error!(%error, path, "a blob file is damaged; it will be restored from another member");
    }
    io::Error::other(error)
}

async fn send_blob_file(store: &Store, stream: &mut Stream, blob_file: &BlobFile) -> io::Result<()> {
    let mut block = Vec::new();
    for index in 0..blob_file.block_count() {
        let read = match blob_file.read_block(index, &mut block, ReadMode::NoWait) {
            Err(ReadError::WouldWait) => block_in_place(|| blob_file.read_block(index, &mut block, ReadMode::Wait)),
            read => read,
        };
        read.map_err(|error| block_in_place(|| quarantine(store, blob_file.id(), error)))?;
        send_part(stream, &block).await?;
    }
    send_end(stream, blob_file.crc64()).await
}

/// Receives a file, and keeps it. `bytes` is known unless it is a new upload.
async fn receive(coordinator: &Coordinator, stream: &mut Stream, id: BlobFileId, bytes: Option<u64>) -> io::Result<()> {
    let (store, mut part) = (&coordinator.node.blobs.store, Vec::new());
    let mut writer = block_in_place(|| store.receive(id, bytes))?;
    loop {
        let count = with_stall_timeout(stream.read_u32()).await? as usize;
        if count == 0 {
            break;
        }
        if BLOCK_BYTES < count {
            return Err(io::ErrorKind::InvalidData.into());
        }
        part.resize(count, 0);
        with_stall_timeout(stream.read_exact(&mut part)).await?;
        if bytes.is_some() && store.is_placed() {
            Placer::of(&coordinator.server).throttle(count, &coordinator.server.settings).await;
        }
        let mut rest = &part[..];
        while !rest.is_empty() {
            if writer.is_full() {
                return Err(io::ErrorKind::InvalidData.into());
            }
            rest = &rest[writer.take(rest)..];
            if writer.must_flush() {
                writer = flush(coordinator, writer).await?;
            }
        }
    }
    let crc64 = with_stall_timeout(stream.read_u64()).await?;
    let store = Arc::clone(store);
    run_blocking(move || store.accept_received(writer.finish_received(crc64)?)).await
}

async fn flush(coordinator: &Coordinator, mut writer: Writer) -> io::Result<Writer> {
    coordinator.node.blobs.writers.run(move || writer.flush().map(|()| writer)).await
}

async fn write_ids(stream: &mut Stream, ids: &[BlobFileId]) -> io::Result<()> {
    let mut bytes = (ids.len() as u32).to_be_bytes().to_vec();
    bytes.extend(ids.iter().flat_map(|id| id.0));
    with_stall_timeout(stream.write_all(&bytes)).await?;
    with_stall_timeout(stream.flush()).await
}

pub(crate) async fn read_ids(stream: &mut Stream) -> io::Result<Vec<BlobFileId>> {
    let count = with_stall_timeout(stream.read_u32()).await?;
    if IDS_MAX < count {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut ids = Vec::new();
    for _ in 0..count {
        ids.push(read_id(stream).await?);
    }
    Ok(ids)
}

async fn read_id(stream: &mut Stream) -> io::Result<BlobFileId> {
    let mut id = [0; 16];
    with_stall_timeout(stream.read_exact(&mut id)).await?;
    Ok(BlobFileId(id))
}

/// Answers another member until it disconnects.
pub(crate) async fn serve(coordinator: &Arc<Coordinator>, mut stream: Stream) -> io::Result<()> {
    let Some(cluster) = &coordinator.node.cluster else { return Ok(()) };
    let mut id = [0; 16];
    stream.read_exact(&mut id).await?;
    if cluster.members().cluster != ClusterId(id) {
        return Ok(());
    }
    loop {
        let request = match stream.read_u8().await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            request => request?,
        };
        match request {
            PUT => serve_put(coordinator, cluster, &mut stream).await?,
            GET => serve_get(coordinator, cluster, &mut stream).await?,
            UNNAMED => {
                let ids = read_ids(&mut stream).await?;
                let unnamed = block_in_place(|| coordinator.node.unnamed_blobs(ids))?;
                reply_with_ids(&mut stream, unnamed).await?;
            }
            NAMED => {
                let (first, entry) =
                    (with_stall_timeout(stream.read_u8()).await?, with_stall_timeout(stream.read_u64()).await?);
                let named = named(coordinator, cluster, first, entry).await?;
                reply_with_ids(&mut stream, named).await?;
            }
            PLACED => holder::serve(coordinator, &mut stream).await?,
            DIRECT => direct::serve(coordinator, &mut stream).await?,
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }
        stream.flush().await?;
    }
}

async fn reply_with_ids(stream: &mut Stream, ids: Option<Vec<BlobFileId>>) -> io::Result<()> {
    match ids {
        None => with_stall_timeout(stream.write_u8(REFUSED)).await,
        Some(ids) => {
            with_stall_timeout(stream.write_u8(DONE)).await?;
            write_ids(stream, &ids).await
        }
    }
}

async fn serve_put(coordinator: &Coordinator, cluster: &Cluster, stream: &mut Stream) -> io::Result<()> {
    let sender = MemberId(with_stall_timeout(stream.read_u64()).await?);
    let (id, source) = (read_id(stream).await?, read_id(stream).await?);
    if cluster.leader() != Some(sender) {
        return with_stall_timeout(stream.write_u8(REFUSED)).await;
    }
    let store = &coordinator.node.blobs.store;
    let is_copied = || source != id && store.receive_copy(source, id).is_ok();
    if block_in_place(|| store.has(id).map(|is_there| is_there || is_copied()))? {
        return with_stall_timeout(stream.write_u8(DONE)).await;
    }
    with_stall_timeout(stream.write_u8(SEND)).await?;
    with_stall_timeout(stream.flush()).await?;
    receive(coordinator, stream, id, None).await?;
    with_stall_timeout(stream.write_u8(DONE)).await
}

async fn serve_get(coordinator: &Coordinator, cluster: &Cluster, stream: &mut Stream) -> io::Result<()> {
    let (id, store) = (read_id(stream).await?, &coordinator.node.blobs.store);
    match block_in_place(|| store.open_here(id)) {
        Ok(blob_file) => {
            with_stall_timeout(stream.write_u8(DONE)).await?;
            with_stall_timeout(stream.write_u64(blob_file.data_bytes())).await?;
            send_blob_file(store, stream, &blob_file).await
        }
        Err(ReadError::Absent(_)) => {
            // Read after the search: if it was removed, the log says why.
            let last = block_in_place(|| cluster.view()).ok_or(io::ErrorKind::Interrupted)?.last;
            with_stall_timeout(stream.write_u8(ABSENT)).await?;
            with_stall_timeout(stream.write_u64(last.index)).await
        }
        Err(_) => with_stall_timeout(stream.write_u8(REFUSED)).await,
    }
}

/// The files with a name, once this member shows what the other one does. `None`: it does not, or may lack files itself.
async fn named(
    coordinator: &Coordinator,
    cluster: &Cluster,
    first: u8,
    entry: u64,
) -> io::Result<Option<Vec<BlobFileId>>> {
    let begun = Instant::now();
    while coordinator.node.blobs.store.wanted_count().is_some() && begun.elapsed() < APPLY_TIME_MAX {
        let found = block_in_place(|| match cluster.view() {
            Some(view) if entry <= view.applied => coordinator.node.named_blobs(first),
            _ => Ok(None),
        })?;
        if found.is_some() {
            return Ok(found);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(None)
}

/// Fetches what this member lacks, and removes what has no name, for as long as the server runs.
pub(crate) async fn maintain(coordinator: Arc<Coordinator>) {
    net::tasks::spawn_needed(fetch_wanted(Arc::clone(&coordinator)));
    let mut cleaned = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if coordinator.node.blobs.store.wanted_count().is_none()
            && let Err(error) = check::compare(&coordinator).await
        {
            tracing::debug!(%error, "cannot compare blob files with another member; will retry");
        }
        if CLEANUP_INTERVAL <= cleaned.elapsed() {
            cleaned = Instant::now();
            if let Err(error) = remove_orphans(&coordinator).await {
                tracing::debug!(%error, "cannot remove orphaned blob files; will retry");
            }
        }
    }
}

async fn fetch_wanted(coordinator: Arc<Coordinator>) {
    let store = &coordinator.node.blobs.store;
    let (mut fetched, mut in_flight, mut warned) = (JoinSet::new(), BTreeSet::new(), None);
    loop {
        let room = FETCHED_AT_ONCE_MAX.saturating_sub(in_flight.len());
        // Those under way may come first again.
        let next = if 0 < room { store.wanted(room) } else { Vec::new() };
        for id in store.urgent().into_iter().chain(next) {
            if in_flight.insert(id) {
                let coordinator = Arc::clone(&coordinator);
                fetched.spawn(async move {
                    let done = fetch(&coordinator, id).await;
                    if done.is_err() {
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                    (id, done)
                });
            }
        }
        tokio::select! {
            Some(Ok((id, done))) = fetched.join_next() => {
                in_flight.remove(&id);
                let is_silent = warned.is_none_or(|warned: Instant| WARNING_INTERVAL <= warned.elapsed());
                if let Err(error) = done
                    && error.kind() != io::ErrorKind::WouldBlock
                    && is_silent
                {
                    warned = Some(Instant::now());
                    let count = store.wanted_count().unwrap_or_default();
                    tracing::warn!(%id, %error, count, "cannot fetch blob files from other members; will retry");
                }
            }
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

/// The other members, the leader first.
pub(crate) fn others(cluster: &Cluster) -> Vec<Member> {
    let (members, leader) = (cluster.members(), cluster.leader());
    let mut others: Vec<Member> = members.list().iter().filter(|member| member.id != cluster.me()).cloned().collect();
    others.sort_by_key(|member| Some(member.id) != leader);
    others
}

/// Fetches a file, from a member that has it.
///
/// # Errors
/// `WouldBlock`: nobody has it, but its blob may have been removed since. Or the leader will place it.
async fn fetch(coordinator: &Coordinator, id: BlobFileId) -> io::Result<()> {
    let Some(cluster) = &coordinator.node.cluster else { return Ok(()) };
    let store = &coordinator.node.blobs.store;
    if block_in_place(|| store.place(id))? {
        return Ok(());
    }
    if super::is_imminent(coordinator).await {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    let (mut refused, mut last) = (None, 0);
    for member in others(cluster) {
        match fetch_from(coordinator, &member, id).await {
            Ok(None) => return Ok(()),
            Ok(Some(entry)) => last = last.max(entry),
            Err(error) => refused = Some(error),
        }
    }
    if let Some(error) = refused {
        return Err(error);
    }
    if block_in_place(|| cluster.view()).is_none_or(|view| view.applied < last) {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    if block_in_place(|| coordinator.node.abort_blob_fetch(id))? {
        tracing::error!(%id, "a blob file is lost: no member has it; `larder check` names the blob");
    }
    Ok(())
}

/// `Some` if that member does not have it: the last entry of its log then.
pub(crate) async fn fetch_from(coordinator: &Coordinator, member: &Member, id: BlobFileId) -> io::Result<Option<u64>> {
    let request = [&[GET][..], &id.0].concat();
    let asked = tokio::time::timeout(FIRST_BYTE_TIME_MAX, send_request(coordinator, member, &request)).await;
    let (mut stream, reply) = asked.unwrap_or_else(|_| {
        FilePools::of(&coordinator.server).forget(member.id);
        Err(io::ErrorKind::TimedOut.into())
    })?;
    let absent_at = match reply {
        DONE => {
            let bytes = with_stall_timeout(stream.read_u64()).await?;
            receive(coordinator, &mut stream, id, Some(bytes)).await?;
            None
        }
        ABSENT => Some(with_stall_timeout(stream.read_u64()).await?),
        _ => return Err(io::ErrorKind::ConnectionRefused.into()),
    };
    FilePools::of(&coordinator.server).put_back(member.id, stream);
    Ok(absent_at)
}

async fn remove_orphans(coordinator: &Coordinator) -> io::Result<()> {
    let (node, store) = (&coordinator.node, &coordinator.node.blobs.store);
    let Some(cluster) = &node.cluster else { return Ok(()) };
    let ids = block_in_place(|| store.unnamed())?;
    if ids.is_empty() || store.is_placed() {
        return Ok(());
    }
    // Asked for after the list was made: the sender of these files led then or before.
    let (leader, members) = (cluster.leader(), cluster.members());
    let unnamed = match leader.and_then(|leader| members.get(leader)) {
        None => None,
        Some(leader) if leader.id == cluster.me() => block_in_place(|| node.unnamed_blobs(ids))?,
        Some(leader) => {
            let mut stream = dial(coordinator, leader).await?;
            with_stall_timeout(stream.write_u8(UNNAMED)).await?;
            write_ids(&mut stream, &ids).await?;
            if with_stall_timeout(stream.read_u8()).await? == DONE { Some(read_ids(&mut stream).await?) } else { None }
        }
    };
    block_in_place(|| store.remove_unnamed(&unnamed.unwrap_or_default()))
}
