//! Leases: the leader protects blob files for another member, which exchanges their bytes with a client (ADR 0044).
//!
//! ```text
//! download   HOLD ─► read from the holders ─► RELEASE
//! upload     RESERVE ─► send to the holders ─► OFFER ─► BLOB COMMIT or BLOB PART ─► RELEASE
//! copy       LINK ─► OFFER ─► BLOB COMMIT ─► RELEASE
//!
//! request    kind:u8 token:16 fields        reply    status:u8 fields
//! ```
//! This file is the member's side; `lessor` answers. A lease is renewed with HOLD until it is dropped.
//!
//! # Invariants
//! - A file is reserved before any member has a byte of it. So the leader never takes it for an orphan.
//! - Only the leader that has reserved a file names it, and only if it has led ever since.

use super::Placer;
use super::lessor::{self, Kind, Status};
use super::message::{numbers, put_ids};
use crate::member::coordinator::Coordinator;
use base::codec::put_bytes;
use base::{BlobFileId, Reader, Truncated};
use blobs::{ReadError, Unnamed};
use net::rpc;
use net::tasks::run_blocking;
use node::manifest::Features;
use parking_lot::Mutex;
use placement::{Layout, NodeId};
use service::Server;
use service::blob_io::random_id;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

const RENEW_INTERVAL: Duration = Duration::from_secs(4);
/// Longest wait for a reply. A new leader may need five seconds to learn the layout.
const REPLY_TIME_MAX: Duration = Duration::from_secs(8);
/// The members may have to copy a file before they can link it.
const LINK_TIME_MAX: Duration = Duration::from_mins(10);
/// A layout from the leader is used for this long.
const LAYOUT_AGE_MAX: Duration = Duration::from_millis(100);
/// Longest wait until this member has the leader's users.
const CATALOG_TIME_MAX: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The leases of this member.
#[derive(Default)]
pub(super) struct Leases {
    /// Those of the files that are being written.
    writing: Mutex<BTreeMap<BlobFileId, Weak<Lease>>>,
    /// Those of the files that wait for a command, by the ID of their offer.
    offered: Mutex<BTreeMap<Vec<u8>, Vec<Arc<Lease>>>>,
    /// The last layout from the leader, and when it arrived.
    layout: Mutex<Option<(Layout, Instant)>>,
    /// Whether clients of the leader listened to bucket events at its last answer.
    pub(super) has_listeners: AtomicBool,
}

/// Files that the leader protects until this is dropped.
pub(crate) struct Lease {
    coordinator: Arc<Coordinator>,
    pub(crate) leader: NodeId,
    token: BlobFileId,
    /// Its file has all its copies, so the leader need not check that.
    is_in_place: Arc<AtomicBool>,
    _end: oneshot::Sender<()>,
}

fn not_connected() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

/// Sends a request, and returns the fields of its reply.
async fn ask(server: &Server, node: NodeId, kind: Kind, token: BlobFileId, fields: &[u8]) -> io::Result<Vec<u8>> {
    let time_max = if kind == Kind::Link { LINK_TIME_MAX } else { REPLY_TIME_MAX };
    let cluster = server.node.cluster.as_ref().ok_or_else(not_connected)?;
    let coordinator = Placer::of(server).coordinator()?;
    let asked =
        timeout(time_max, coordinator.ask(node, rpc::Kind::Lease, [&[kind as u8][..], &token.0, fields].concat()));
    let reply = tokio::select! {
        biased;
        reply = asked => reply.ok().and_then(Result::ok).ok_or_else(not_connected)?,
        _ = cluster.await_new_leader(replication::MemberId(node)), if kind != Kind::Release => return Err(not_connected()),
    };
    match reply.split_first() {
        Some((&status, fields)) if status == Status::Done as u8 => Ok(fields.to_vec()),
        Some((&status, reason)) if status == Status::Full as u8 => {
            Err(io::Error::new(io::ErrorKind::StorageFull, String::from_utf8_lossy(reason).into_owned()))
        }
        Some((&status, _)) if status == Status::Absent as u8 => Err(io::ErrorKind::NotFound.into()),
        _ => Err(not_connected()),
    }
}

fn id_list(ids: &[BlobFileId]) -> Vec<u8> {
    let mut out = Vec::new();
    put_ids(&mut out, ids);
    out
}

impl Lease {
    /// Begins a lease, which is still empty. If the leader changes, the new one is asked to keep the files in `read`.
    fn begin(placer: &Placer, read: Vec<BlobFileId>) -> io::Result<Arc<Lease>> {
        let coordinator = placer.coordinator()?;
        let leader = coordinator.cluster().leader().ok_or_else(not_connected)?.0;
        let (token, (end, mut ended)) = (random_id(&coordinator.server), oneshot::channel::<()>());
        let is_in_place = Arc::<AtomicBool>::default();
        let (own, flag) = (Arc::clone(&coordinator), Arc::clone(&is_in_place));
        net::tasks::spawn(async move {
            let mut node = leader;
            while timeout(RENEW_INTERVAL, &mut ended).await.is_err() {
                node = own.cluster().leader().filter(|_| !read.is_empty()).map_or(node, |leader| leader.0);
                drop(ask(&own.server, node, Kind::Hold, token, &id_list(&read)).await); // The next one follows.
            }
            // If this fails, the lease expires.
            drop(ask(&own.server, node, Kind::Release, token, &[u8::from(flag.load(Ordering::Acquire))]).await);
        });
        Ok(Arc::new(Lease { coordinator, leader, token, is_in_place, _end: end }))
    }

    async fn ask(&self, kind: Kind, fields: &[u8]) -> io::Result<Vec<u8>> {
        ask(&self.coordinator.server, self.leader, kind, self.token, fields).await
    }

    /// Sends a request whose reply is the layout, if the members store only their share.
    async fn ask_for_layout(&self, kind: Kind, fields: &[u8]) -> io::Result<Option<Layout>> {
        let reply = self.ask(kind, fields).await?;
        if reply.is_empty() {
            return Ok(None);
        }
        let mut known = Placer::of(&self.coordinator.server).leases.layout.lock();
        let last = known.as_ref().map(|(layout, _)| layout);
        let layout = lessor::read_layout(&mut Reader::new(&reply), last).map_err(|_| not_connected())?;
        Ok(Some(known.insert((layout, Instant::now())).0.clone()))
    }

    /// The layout as the leader sees it now.
    pub(super) async fn layout(&self) -> io::Result<Layout> {
        let known = Placer::of(&self.coordinator.server).leases.layout.lock().clone();
        match known.filter(|(_, at)| at.elapsed() < LAYOUT_AGE_MAX) {
            Some((layout, _)) => Ok(layout),
            None => self.ask_for_layout(Kind::Hold, &id_list(&[])).await?.ok_or_else(not_connected),
        }
    }

    pub(super) fn note_in_place(&self) {
        self.is_in_place.store(true, Ordering::Release);
    }

    fn of(file: &Unnamed) -> Option<Arc<Lease>> {
        Arc::clone(file.lease.as_ref()?).downcast().ok()
    }
}

impl Placer {
    /// The layout: this leader's own, or else the last one that came with a lease.
    pub(super) fn known_layout(&self) -> Option<Layout> {
        let own = self.placed().map(|topology| topology.layout.clone());
        own.or_else(|| self.leases.layout.lock().as_ref().map(|(layout, _)| layout.clone()))
    }

    /// Has the leader keep these files, even if their blob is deleted.
    pub(crate) async fn lease_files(&self, ids: Vec<BlobFileId>) -> io::Result<Arc<Lease>> {
        let (fields, lease) = (id_list(&ids), Lease::begin(self, ids)?);
        lease.ask_for_layout(Kind::Hold, &fields).await.map(|_| lease)
    }

    /// Has the leader reserve the ID of a file that this member is about to write.
    ///
    /// # Errors
    /// `StorageFull` if too few members have room for `bytes`. `NotConnected` if no leader agrees.
    pub(crate) async fn reserve(&self, id: BlobFileId, bytes: u64) -> io::Result<Arc<Lease>> {
        let lease = Lease::begin(self, Vec::new())?;
        lease.ask_for_layout(Kind::Reserve, &[&id.0[..], &numbers([bytes])].concat()).await?;
        let mut writing = self.leases.writing.lock();
        writing.retain(|_, lease| 0 < lease.strong_count());
        writing.insert(id, Arc::downgrade(&lease));
        Ok(lease)
    }

    /// The lease of a file that this member writes, unless it writes it as the leader.
    pub(crate) fn lease_of(&self, id: BlobFileId) -> Option<Arc<Lease>> {
        self.leases.writing.lock().get(&id)?.upgrade()
    }

    /// Has the leader copy files.
    pub(crate) async fn link_on_leader(&self, sources: &[(BlobFileId, u64)]) -> Result<Vec<Unnamed>, ReadError> {
        let (lease, mut copies) = (Lease::begin(self, Vec::new())?, Vec::new());
        let decode = |reader: &mut Reader<'_>| -> Result<_, Truncated> {
            Ok((BlobFileId(reader.array()?), reader.varint()?, reader.varint()?))
        };
        for (source, _) in sources {
            let reply = match lease.ask(Kind::Link, &source.0).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(ReadError::Absent(*source)),
                reply => reply?,
            };
            let (id, bytes, crc64) = decode(&mut Reader::new(&reply)).map_err(|_| not_connected())?;
            let mut copy = lease.coordinator.node.blobs.store.placeholder(id).with_summary(bytes, crc64);
            copy.lease = Some(Arc::clone(&lease) as _);
            copies.push(copy);
        }
        Ok(copies)
    }

    /// Makes leased files available to a command on the leader. Returns false if it no longer protects all of them.
    pub(crate) async fn offer_to_leader(&self, offer: &[u8], files: Vec<Unnamed>) -> bool {
        let leases: Option<Vec<Arc<Lease>>> = files.iter().map(Lease::of).collect();
        let Some(leases) = leases.filter(|leases| !leases.is_empty()) else {
            run_blocking(move || drop(files)).await;
            return false;
        };
        let mut fields = Vec::new();
        put_bytes(&mut fields, offer);
        for (file, lease) in files.iter().zip(&leases) {
            fields.extend([&lease.token.0[..], &file.id().0, &numbers([file.bytes(), file.crc64()])].concat());
        }
        // From here on, the leader alone decides whether the files are deleted.
        let handed_over = run_blocking(move || files.into_iter().try_for_each(Unnamed::transfer_to_leader)).await;
        let is_offered = handed_over.is_ok() && leases[0].ask(Kind::Offer, &fields).await.is_ok();
        if is_offered {
            self.leases.offered.lock().insert(offer.to_vec(), leases);
        }
        is_offered
    }

    /// Ends the leases of an offer. The leader then deletes its files, unless a command has taken them.
    pub(crate) fn end_offer(&self, offer: &[u8]) {
        self.leases.offered.lock().remove(offer);
    }
}

/// The bytes that uploads may still take on the leader's disk.
pub(crate) async fn room_of_leader(server: &Server) -> Option<u64> {
    let reply = ask(server, server.leader()?, Kind::Room, BlobFileId([0; 16]), &[]).await.ok()?;
    Reader::new(&reply).varint().ok()
}

/// Whether this member may serve a blob request itself. It waits up to `patience` for a leader that answers.
pub(crate) async fn may_serve(server: &Server, patience: Duration) -> bool {
    let Some(cluster) = server.node.cluster.as_ref().filter(|_| server.node.features.is_enabled(Features::SHARDS))
    else {
        return false;
    };
    let (kind, begun) = (if server.has_failover() { Kind::Survey } else { Kind::Describe }, Instant::now());
    let reply = loop {
        if let Some(leader) = cluster.leader()
            && let Ok(reply) = ask(server, leader.0, kind, BlobFileId([0; 16]), &[]).await
        {
            break reply;
        }
        if patience <= begun.elapsed() {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    };
    let (mut reader, answered) = (Reader::new(&reply), Instant::now());
    if kind == Kind::Survey {
        Placer::of(server).leases.has_listeners.store(matches!(reader.u8(), Ok(1)), Ordering::Relaxed);
    }
    let Ok(version) = reader.varint() else { return false };
    while lessor::catalog_version(server) < version {
        if CATALOG_TIME_MAX < answered.elapsed() {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    reader.rest() == lessor::fingerprint(server)
}
