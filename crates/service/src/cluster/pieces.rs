//! The files of blobs on their way between members. `blobs::members` has the rules.
//!
//! ```text
//! all        cluster:16, then requests                 numbers are big-endian
//! PUT 1      leader:u64 id:16 source:16                ─► 0: it is there    ─► 2: send it; data ─► 0
//! GET 2      id:16                                     ─► 0 bytes:u64 data  ─► 3 entry:u64: it is not here
//! UNNAMED 3  count:u32 (id:16)*                        ─► 0 count:u32 (id:16)*     asks the leader
//! NAMED 4    first:u8 entry:u64                        ─► 0 count:u32 (id:16)*     once that entry is applied
//! refused                                              ─► 1
//! data       (count:u32 bytes)* 0:u32 crc64:u64
//! ```
//! An `entry` is the last one in the sender's log. `source` is a file with the same bytes, or the file itself. A leader sends a file while it writes it. A member takes files only
//! from the leader that it follows: it asks that one, or a later one, whether they may be removed.
//!
//! Connections are used again, because many files are small.
//!
//! Not done: a budget for fetching, except that few files are fetched at a time.

use super::address::Address;
use super::comparison;
use super::copy::step;
use super::handshake::{self, Purpose};
use super::steward::Steward;
use crate::blob_io::receiving::aside;
use crate::socket::Stream;
use base::PieceId;
use blobs::{BLOCK_BYTES, Copying, Piece, ReadError, Spread, Writer};
use env::{File, ReadMode};
use node::cluster::Cluster;
use parking_lot::Mutex;
use replication::{ClusterId, Member, MemberId, Members, Role};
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
pub(super) const NAMED: u8 = 4;
pub(super) const DONE: u8 = 0;
const REFUSED: u8 = 1;
const SEND: u8 = 2;
const ABSENT: u8 = 3;
/// Files that are sent to a member at a time. A slow one may still receive some that the others have long stored.
const SENT_AT_ONCE_MAX: usize = 1024;
/// How often a file is sent to a member that does not take it, and the pause between. It may just have begun to follow this leader.
const TRIES_MAX: u32 = 20;
const RETRY: Duration = Duration::from_millis(250);
/// How often a member looks whether it lacks files, and whether it has files without a name.
const LOOK_EVERY: Duration = Duration::from_millis(200);
const CLEAN_EVERY: Duration = Duration::from_secs(5);
/// Files that are fetched at a time, beside those that clients wait for.
const FETCHED_AT_ONCE_MAX: usize = 8;
/// How often the log says that files cannot be fetched.
const COMPLAIN_EVERY: Duration = Duration::from_mins(1);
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
pub(super) struct PieceLines(Mutex<BTreeMap<MemberId, Line>>);

#[derive(Default)]
struct Line {
    /// Nothing is sent over these now.
    idle: Vec<Stream>,
    /// Files that are being sent.
    sent_count: usize,
}

impl PieceLines {
    fn take(&self, member: MemberId) -> Option<Stream> {
        self.0.lock().entry(member).or_default().idle.pop()
    }

    fn keep(&self, member: MemberId, stream: Stream) {
        let mut lines = self.0.lock();
        let idle = &mut lines.entry(member).or_default().idle;
        if idle.len() < IDLE_MAX {
            idle.push(stream);
        }
    }

    /// The other side does not answer any more.
    fn forget(&self, member: MemberId) {
        self.0.lock().entry(member).or_default().idle.clear();
    }

    /// Counts a file that is sent, until the result is dropped. `None`: there are too many.
    fn turn(&self, member: MemberId) -> Option<Turn<'_>> {
        let mut lines = self.0.lock();
        let sent_count = &mut lines.entry(member).or_default().sent_count;
        if SENT_AT_ONCE_MAX <= *sent_count {
            return None;
        }
        *sent_count += 1;
        Some(Turn { lines: self, member })
    }
}

struct Turn<'l> {
    lines: &'l PieceLines,
    member: MemberId,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.lines.0.lock().entry(self.member).or_default().sent_count -= 1;
    }
}

/// Sends files to the other members before they get a name.
pub(super) struct Spreading(pub(super) Arc<Steward>);

impl Spread for Spreading {
    fn begin(&self, id: PieceId, source: PieceId, file: Arc<dyn File>) -> Box<dyn Copying> {
        let (steward, written) = (Arc::clone(&self.0), watch::Sender::default());
        let sending = Sending { steward, id, source, file, written, is_settled: AtomicBool::new(false) };
        let mut copies = Copies { sending: Arc::new(sending), asked: BTreeSet::new(), sent: JoinSet::new() };
        if let Some(cluster) = &self.0.node.cluster {
            copies.send(&cluster.members());
        }
        Box::new(copies)
    }
}

/// How much of a file is there: bytes of data, and once it is complete, their checksum.
type Written = (u64, Option<u64>);

/// A file that this node writes.
struct Sending {
    steward: Arc<Steward>,
    id: PieceId,
    source: PieceId,
    file: Arc<dyn File>,
    written: watch::Sender<Written>,
    /// A majority has it. Members that do not take it now will fetch it.
    is_settled: AtomicBool,
}

/// Its copies.
struct Copies {
    sending: Arc<Sending>,
    /// The members that it is sent to. Each task ends with the number of one that has it.
    asked: BTreeSet<MemberId>,
    sent: JoinSet<io::Result<MemberId>>,
}

impl Copying for Copies {
    fn written(&self, bytes: u64, crc64: Option<u64>) {
        self.sending.written.send_replace((bytes, crc64));
    }

    fn settle(self: Box<Self>) -> io::Result<()> {
        let runtime = self.sending.steward.runtime.clone();
        runtime.block_on(self.settled())
    }
}

impl Copies {
    /// Begins to send it to those that it was not sent to yet.
    fn send(&mut self, members: &Members) {
        let me = self.sending.steward.node.cluster.as_ref().map(Cluster::me);
        let runtime = self.sending.steward.runtime.clone();
        for member in members.list().iter().filter(|member| Some(member.id) != me) {
            if self.asked.insert(member.id) {
                let (sending, member) = (Arc::clone(&self.sending), member.clone());
                self.sent.spawn_on(async move { sending.send(&member).await }, &runtime);
            }
        }
    }

    async fn settled(mut self) -> io::Result<()> {
        let steward = Arc::clone(&self.sending.steward);
        let Some(cluster) = &steward.node.cluster else { return Ok(()) };
        let mut holders = BTreeSet::from([cluster.me()]);
        loop {
            // They may have changed since the upload began.
            let members = cluster.members();
            self.send(&members);
            let voters: Vec<&Member> = members.list().iter().filter(|member| member.role == Role::Voter).collect();
            if voters.len() / 2 < voters.iter().filter(|voter| holders.contains(&voter.id)).count() {
                self.sending.is_settled.store(true, Ordering::Release);
                self.sent.detach_all();
                return Ok(());
            }
            match self.sent.join_next().await {
                Some(Ok(Ok(holder))) => _ = holders.insert(holder),
                Some(Ok(Err(error))) => {
                    tracing::debug!(id = %self.sending.id, %error, "a member has not taken a file of a blob");
                }
                Some(Err(_)) => {}
                None => return Err(io::ErrorKind::NotConnected.into()),
            }
        }
    }
}

impl Sending {
    /// Sends it to a member, if need be several times.
    async fn send(&self, member: &Member) -> io::Result<MemberId> {
        let _turn = self.steward.piece_lines.turn(member.id).ok_or(io::ErrorKind::ResourceBusy)?;
        let mut tries = 1;
        loop {
            match self.send_once(member).await {
                Ok(()) => return Ok(member.id),
                Err(error) if tries == TRIES_MAX || self.is_settled.load(Ordering::Acquire) => return Err(error),
                Err(_) => tries += 1,
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn send_once(&self, member: &Member) -> io::Result<()> {
        let me = self.steward.node.cluster.as_ref().map_or(0, |cluster| cluster.me().0);
        let request = [&[PUT][..], &me.to_be_bytes(), &self.id.0, &self.source.0].concat();
        let (mut stream, mut answer) = ask(&self.steward, member, &request).await?;
        if answer == SEND {
            self.send_data(&mut stream).await?;
            answer = step(stream.read_u8()).await?;
        }
        if answer != DONE {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        self.steward.piece_lines.keep(member.id, stream);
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
    step(stream.write_all(&(part.len() as u32).to_be_bytes())).await?;
    step(stream.write_all(part)).await
}

async fn send_end(stream: &mut Stream, crc64: u64) -> io::Result<()> {
    step(stream.write_all(&[&[0; 4][..], &crc64.to_be_bytes()].concat())).await?;
    step(stream.flush()).await
}

pub(super) async fn dial(steward: &Steward, member: &Member) -> io::Result<Stream> {
    let cluster = steward.node.cluster.as_ref().ok_or(io::ErrorKind::NotConnected)?;
    let address: Address = member.address.parse().map_err(io::Error::other)?;
    let mut stream = handshake::dial(&address.host, address.port, &steward.credentials, Purpose::Pieces).await?;
    stream.write_all(&cluster.members().cluster.0).await?;
    Ok(stream)
}

/// Sends a request. Returns the connection, and the first byte of the answer.
async fn ask(steward: &Steward, member: &Member, request: &[u8]) -> io::Result<(Stream, u8)> {
    async fn answer(stream: &mut Stream, request: &[u8]) -> io::Result<u8> {
        step(stream.write_all(request)).await?;
        step(stream.flush()).await?;
        step(stream.read_u8()).await
    }
    if let Some(mut stream) = steward.piece_lines.take(member.id) {
        // The other side may have closed it long ago.
        match answer(&mut stream, request).await {
            Ok(answer) => return Ok((stream, answer)),
            Err(_) => steward.piece_lines.forget(member.id),
        }
    }
    let mut stream = dial(steward, member).await?;
    let answer = answer(&mut stream, request).await?;
    Ok((stream, answer))
}

async fn send_piece(stream: &mut Stream, piece: &Piece) -> io::Result<()> {
    let mut block = Vec::new();
    for index in 0..piece.block_count() {
        let read = match piece.read_block(index, &mut block, ReadMode::NoWait) {
            Err(ReadError::WouldWait) => block_in_place(|| piece.read_block(index, &mut block, ReadMode::Wait)),
            read => read,
        };
        read.map_err(io::Error::other)?;
        send_part(stream, &block).await?;
    }
    send_end(stream, piece.crc64()).await
}

/// Receives a file, and keeps it.
async fn receive(steward: &Steward, stream: &mut Stream, id: PieceId, bytes: Option<u64>) -> io::Result<()> {
    let (store, mut part) = (&steward.node.blobs.store, Vec::new());
    let mut writer = block_in_place(|| store.receive(id, bytes))?;
    loop {
        let count = step(stream.read_u32()).await? as usize;
        if count == 0 {
            break;
        }
        if BLOCK_BYTES < count {
            return Err(io::ErrorKind::InvalidData.into());
        }
        part.resize(count, 0);
        step(stream.read_exact(&mut part)).await?;
        let mut rest = &part[..];
        while !rest.is_empty() {
            if writer.is_full() {
                return Err(io::ErrorKind::InvalidData.into());
            }
            rest = &rest[writer.take(rest)..];
            if writer.must_flush() {
                writer = flush(steward, writer).await?;
            }
        }
    }
    let crc64 = step(stream.read_u64()).await?;
    let store = Arc::clone(store);
    aside(move || store.take_in(writer.finish_received(crc64)?)).await
}

async fn flush(steward: &Steward, mut writer: Writer) -> io::Result<Writer> {
    steward.node.blobs.writers.run(move || writer.flush().map(|()| writer)).await
}

async fn put_ids(stream: &mut Stream, ids: &[PieceId]) -> io::Result<()> {
    let mut bytes = (ids.len() as u32).to_be_bytes().to_vec();
    bytes.extend(ids.iter().flat_map(|id| id.0));
    step(stream.write_all(&bytes)).await?;
    step(stream.flush()).await
}

pub(super) async fn read_ids(stream: &mut Stream) -> io::Result<Vec<PieceId>> {
    let count = step(stream.read_u32()).await?;
    if IDS_MAX < count {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut ids = Vec::new();
    for _ in 0..count {
        ids.push(read_id(stream).await?);
    }
    Ok(ids)
}

async fn read_id(stream: &mut Stream) -> io::Result<PieceId> {
    let mut id = [0; 16];
    step(stream.read_exact(&mut id)).await?;
    Ok(PieceId(id))
}

/// Answers another member until it disconnects.
pub(super) async fn serve(steward: &Steward, mut stream: Stream) -> io::Result<()> {
    let Some(cluster) = &steward.node.cluster else { return Ok(()) };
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
            PUT => serve_put(steward, cluster, &mut stream).await?,
            GET => serve_get(steward, cluster, &mut stream).await?,
            UNNAMED => {
                let ids = read_ids(&mut stream).await?;
                let unnamed = block_in_place(|| steward.node.unnamed_blobs(ids))?;
                answer_ids(&mut stream, unnamed).await?;
            }
            NAMED => {
                let (first, entry) = (step(stream.read_u8()).await?, step(stream.read_u64()).await?);
                let named = named(steward, cluster, first, entry).await?;
                answer_ids(&mut stream, named).await?;
            }
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }
        stream.flush().await?;
    }
}

async fn answer_ids(stream: &mut Stream, ids: Option<Vec<PieceId>>) -> io::Result<()> {
    match ids {
        None => step(stream.write_u8(REFUSED)).await,
        Some(ids) => {
            step(stream.write_u8(DONE)).await?;
            put_ids(stream, &ids).await
        }
    }
}

async fn serve_put(steward: &Steward, cluster: &Cluster, stream: &mut Stream) -> io::Result<()> {
    let sender = MemberId(step(stream.read_u64()).await?);
    let (id, source) = (read_id(stream).await?, read_id(stream).await?);
    if cluster.leader() != Some(sender) {
        return step(stream.write_u8(REFUSED)).await;
    }
    let store = &steward.node.blobs.store;
    let is_copied = || source != id && store.receive_copy(source, id).is_ok();
    if block_in_place(|| store.has(id).map(|is_there| is_there || is_copied()))? {
        return step(stream.write_u8(DONE)).await;
    }
    step(stream.write_u8(SEND)).await?;
    step(stream.flush()).await?;
    receive(steward, stream, id, None).await?;
    step(stream.write_u8(DONE)).await
}

async fn serve_get(steward: &Steward, cluster: &Cluster, stream: &mut Stream) -> io::Result<()> {
    let (id, store) = (read_id(stream).await?, &steward.node.blobs.store);
    match block_in_place(|| store.open_here(id)) {
        Ok(piece) => {
            step(stream.write_u8(DONE)).await?;
            step(stream.write_u64(piece.data_bytes())).await?;
            send_piece(stream, &piece).await
        }
        Err(ReadError::Absent(_)) => {
            // Read after the search: if it was removed, the log says why.
            let last = block_in_place(|| cluster.view()).ok_or(io::ErrorKind::Interrupted)?.last;
            step(stream.write_u8(ABSENT)).await?;
            step(stream.write_u64(last.index)).await
        }
        Err(_) => step(stream.write_u8(REFUSED)).await,
    }
}

/// The files with a name, once this member shows what the other one does. `None`: it does not, or may lack files itself.
async fn named(steward: &Steward, cluster: &Cluster, first: u8, entry: u64) -> io::Result<Option<Vec<PieceId>>> {
    let begun = Instant::now();
    while steward.node.blobs.store.wanted_count().is_some() && begun.elapsed() < APPLY_TIME_MAX {
        let found = block_in_place(|| match cluster.view() {
            Some(view) if entry <= view.applied => steward.node.named_blobs(first),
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
pub(super) async fn keep(steward: Arc<Steward>) {
    tokio::spawn(fetch_wanted(Arc::clone(&steward)));
    let mut cleaned = Instant::now();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        if steward.node.blobs.store.wanted_count().is_none()
            && let Err(error) = comparison::compare(&steward).await
        {
            tracing::debug!(%error, "the files of blobs are not compared with those of another member yet");
        }
        if CLEAN_EVERY <= cleaned.elapsed() {
            cleaned = Instant::now();
            if let Err(error) = clean(&steward).await {
                tracing::debug!(%error, "files without a name cannot be removed yet");
            }
        }
    }
}

async fn fetch_wanted(steward: Arc<Steward>) {
    let store = &steward.node.blobs.store;
    let (mut fetched, mut under_way, mut complained) = (JoinSet::new(), BTreeSet::new(), None);
    loop {
        let room = FETCHED_AT_ONCE_MAX.saturating_sub(under_way.len());
        // Those under way may come first again.
        let next = if 0 < room { store.wanted(room) } else { Vec::new() };
        for id in store.urgent().into_iter().chain(next) {
            if under_way.insert(id) {
                let steward = Arc::clone(&steward);
                fetched.spawn(async move {
                    let done = fetch(&steward, id).await;
                    if done.is_err() {
                        tokio::time::sleep(RETRY).await;
                    }
                    (id, done)
                });
            }
        }
        tokio::select! {
            Some(Ok((id, done))) = fetched.join_next() => {
                under_way.remove(&id);
                let is_silent = complained.is_none_or(|complained: Instant| COMPLAIN_EVERY <= complained.elapsed());
                if let Err(error) = done
                    && error.kind() != io::ErrorKind::WouldBlock
                    && is_silent
                {
                    complained = Some(Instant::now());
                    let count = store.wanted_count().unwrap_or_default();
                    tracing::warn!(%id, %error, count, "files of blobs cannot be fetched from other members yet");
                }
            }
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
    }
}

/// The other members, the leader first.
pub(super) fn others(cluster: &Cluster) -> Vec<Member> {
    let (members, leader) = (cluster.members(), cluster.leader());
    let mut others: Vec<Member> = members.list().iter().filter(|member| member.id != cluster.me()).cloned().collect();
    others.sort_by_key(|member| Some(member.id) != leader);
    others
}

/// Fetches a file, from a member that has it.
///
/// # Errors
/// `WouldBlock`: nobody has it, but its blob may have been removed since.
async fn fetch(steward: &Steward, id: PieceId) -> io::Result<()> {
    let Some(cluster) = &steward.node.cluster else { return Ok(()) };
    let store = &steward.node.blobs.store;
    if block_in_place(|| store.place(id))? {
        return Ok(());
    }
    let (mut refused, mut last) = (None, 0);
    for member in others(cluster) {
        match fetch_from(steward, &member, id).await {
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
    if block_in_place(|| steward.node.give_up_blob(id))? {
        tracing::error!(%id, "a file of a blob is lost: no member has it; `larder check` names the blob");
    }
    Ok(())
}

/// `Some` if that member does not have it: the last entry of its log then.
async fn fetch_from(steward: &Steward, member: &Member, id: PieceId) -> io::Result<Option<u64>> {
    let request = [&[GET][..], &id.0].concat();
    let asked = tokio::time::timeout(FIRST_BYTE_TIME_MAX, ask(steward, member, &request)).await;
    let (mut stream, answer) = asked.unwrap_or_else(|_| {
        steward.piece_lines.forget(member.id);
        Err(io::ErrorKind::TimedOut.into())
    })?;
    let absent_at = match answer {
        DONE => {
            let bytes = step(stream.read_u64()).await?;
            receive(steward, &mut stream, id, Some(bytes)).await?;
            None
        }
        ABSENT => Some(step(stream.read_u64()).await?),
        _ => return Err(io::ErrorKind::ConnectionRefused.into()),
    };
    steward.piece_lines.keep(member.id, stream);
    Ok(absent_at)
}

async fn clean(steward: &Steward) -> io::Result<()> {
    let (node, store) = (&steward.node, &steward.node.blobs.store);
    let Some(cluster) = &node.cluster else { return Ok(()) };
    let ids = block_in_place(|| store.unnamed())?;
    if ids.is_empty() {
        return Ok(());
    }
    // Asked for after the list was made: the sender of these files led then or before.
    let (leader, members) = (cluster.leader(), cluster.members());
    let unnamed = match leader.and_then(|leader| members.get(leader)) {
        None => None,
        Some(leader) if leader.id == cluster.me() => block_in_place(|| node.unnamed_blobs(ids))?,
        Some(leader) => {
            let mut stream = dial(steward, leader).await?;
            step(stream.write_u8(UNNAMED)).await?;
            put_ids(&mut stream, &ids).await?;
            if step(stream.read_u8()).await? == DONE { Some(read_ids(&mut stream).await?) } else { None }
        }
    };
    block_in_place(|| store.remove_unnamed(&unnamed.unwrap_or_default()))
}
