//! The leader's side of leases (`lease`): it pins files, and reserves the IDs of uploads, for other members.
//!
//! Invariant: when a lease ends or expires, its files that have no name never get one.

use super::Placer;
use super::message::{numbers, read_ids};
use crate::member::coordinator::Coordinator;
use base::codec::put_bytes;
use base::{BlobFileId, Reader, Truncated};
use blobs::{Pins, ReadError, Unnamed};
use config::SettingId;
use net::tasks::run_blocking;
use parking_lot::Mutex;
use placement::{Layout, NodeState, Ring, RingNode};
use service::Server;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A lease expires this long after its last request.
const LEASE_TIME: Duration = Duration::from_secs(20);
/// The settings that decide who may use S3, and how it is addressed.
const S3_SETTINGS: [SettingId; 4] = [
    SettingId::of("s3-root-user"),
    SettingId::of("s3-root-password"),
    SettingId::of("s3-domain"),
    SettingId::of("s3-cors-origins"),
];

net::tags! {
    /// The kinds of requests. The numbers are sent between nodes: never reuse one.
    pub(super) enum Kind {
        /// Returns the version of the catalog and the [`fingerprint`].
        Describe = 1,
        /// `ids`. Renews the lease and pins these files. Returns the layout.
        Hold = 2,
        /// `id bytes`. Reserves the ID of an upload. Returns the layout.
        Reserve = 3,
        /// `source`. Copies a file. Returns `id bytes crc64`.
        Link = 4,
        /// `offer (token id bytes crc64)*`. Makes reserved or copied files available to a command.
        Offer = 5,
        /// `is_in_place`. Ends the lease.
        Release = 6,
        /// Returns whether clients listen to bucket events, and then what `Describe` does. It needs the feature `failover`.
        Survey = 7,
        /// Returns the bytes that uploads may still take on the leader's disk. It needs that feature, too.
        Room = 8,
    }
}

/// The first byte of a reply. The numbers are sent between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Status {
    Done = 0,
    Refused = 1,
    /// The reason follows.
    Full = 2,
    Absent = 3,
}

/// What this leader keeps for one lease.
struct Granted {
    until: Instant,
    pins: Option<Pins>,
    /// Files that have not been offered.
    files: BTreeMap<BlobFileId, Unnamed>,
    /// The file that the member writes.
    reserved: Option<BlobFileId>,
    offer: Option<Vec<u8>>,
}

/// The leases that this node has granted, by token.
#[derive(Default)]
pub(super) struct Grants(Mutex<BTreeMap<BlobFileId, Granted>>);

impl Grants {
    fn renew<R>(&self, token: BlobFileId, change: impl FnOnce(&mut Granted) -> R) -> R {
        let (mut all, until) = (self.0.lock(), Instant::now() + LEASE_TIME);
        let empty = || Granted { until, pins: None, files: BTreeMap::new(), reserved: None, offer: None };
        let granted = all.entry(token).or_insert_with(empty);
        granted.until = until;
        change(granted)
    }
}

pub(super) fn catalog_version(server: &Server) -> u64 {
    engine::acl::catalog::version(&server.committed_rows())
}

/// A digest of what must be the same on two members, so that they treat a blob request in the same way.
pub(super) fn fingerprint(server: &Server) -> Vec<u8> {
    let mut facts =
        [server.node.blobs.store.is_placed(), server.host().users().default_is_open()].map(u8::from).to_vec();
    for id in S3_SETTINGS {
        put_bytes(&mut facts, server.settings.text(id).as_bytes());
    }
    ring::digest::digest(&ring::digest::SHA256, &facts).as_ref().to_vec()
}

fn encode_layout(layout: &Layout) -> Vec<u8> {
    let mut out = numbers([layout.copies as u64, layout.balances.into(), layout.states.len() as u64]);
    for (id, state) in &layout.states {
        out.extend(numbers(match state {
            NodeState::Up { room_bytes } => [*id, 0, *room_bytes],
            NodeState::Leaving => [*id, 1, 0],
            NodeState::Away => [*id, 2, 0],
            NodeState::Down => [*id, 3, 0],
        }));
    }
    for node in layout.ring.nodes() {
        out.extend(numbers([node.id, node.seed, node.weight.into()]));
        put_bytes(&mut out, node.zone.as_bytes());
    }
    out
}

/// Decodes a layout. It shares the ring of `last` if that has the same nodes.
pub(super) fn read_layout(reader: &mut Reader<'_>, last: Option<&Layout>) -> Result<Layout, Truncated> {
    let (copies, balances) = (usize::try_from(reader.varint()?).unwrap_or(usize::MAX), reader.varint()? == 1);
    let (mut states, mut nodes) = (BTreeMap::new(), Vec::new());
    for _ in 0..reader.varint()? {
        let (id, state, room_bytes) = (reader.varint()?, reader.varint()?, reader.varint()?);
        let all = [NodeState::Up { room_bytes }, NodeState::Leaving, NodeState::Away, NodeState::Down];
        states.insert(id, *all.get(state as usize).ok_or(Truncated)?);
    }
    while !reader.is_empty() {
        let (id, seed) = (reader.varint()?, reader.varint()?);
        let weight = u32::try_from(reader.varint()?).ok().filter(|weight| *weight <= placement::WEIGHT_MAX);
        let zone = String::from_utf8_lossy(reader.bytes()?).into_owned();
        nodes.push(RingNode { id, seed, weight: weight.ok_or(Truncated)?, zone });
    }
    let same = last.filter(|last| last.ring.nodes() == nodes).map(|last| Arc::clone(&last.ring));
    Ok(Layout { ring: same.unwrap_or_else(|| Arc::new(Ring::new(nodes))), states, copies, balances })
}

fn refusal() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

/// Answers a request of another member.
pub(crate) async fn answer(coordinator: &Arc<Coordinator>, request: &[u8]) -> Result<Vec<u8>, Truncated> {
    use Kind::{Describe, Hold, Link, Offer, Release, Reserve, Room, Survey};
    let reader = &mut Reader::new(request);
    let (number, token) = (reader.u8()?, BlobFileId(reader.array()?));
    let kind = Kind::decode(number);
    let (server, store) = (&coordinator.server, &coordinator.node.blobs.store);
    let grants = &Placer::of(server).grants;
    let result = match kind.ok_or(Truncated)? {
        Release => {
            let (granted, is_in_place) = (grants.0.lock().remove(&token), reader.u8()? == 1);
            end(coordinator, Vec::from_iter(granted), is_in_place).await;
            Ok(Vec::new())
        }
        _ if server.must_forward() => Err(refusal()),
        Describe => Ok([numbers([catalog_version(server)]), fingerprint(server)].concat()),
        Survey => {
            let has_listeners = server.host().bucket_listeners().is_some_and(|all| all.wants_any_reads());
            Ok([numbers([has_listeners.into(), catalog_version(server)]), fingerprint(server)].concat())
        }
        Room => {
            let store = Arc::clone(store);
            run_blocking(move || store.room_bytes()).await.map(|bytes| numbers([bytes]))
        }
        Hold => {
            let ids = read_ids(reader)?;
            grants.renew(token, |granted| _ = granted.pins.get_or_insert_with(|| store.pin(ids)));
            layout(coordinator).await
        }
        Reserve => reserve(coordinator, token, BlobFileId(reader.array()?), reader.varint()?).await,
        Link => link(server, token, BlobFileId(reader.array()?)).await,
        Offer => {
            let (id, mut files) = (reader.bytes()?, Vec::new());
            while !reader.is_empty() {
                files.push((
                    BlobFileId(reader.array()?),
                    BlobFileId(reader.array()?),
                    reader.varint()?,
                    reader.varint()?,
                ));
            }
            offer(server, id, &files).await
        }
    };
    let (status, fields) = match result {
        Ok(fields) => (Status::Done, fields),
        Err(error) if error.kind() == io::ErrorKind::StorageFull => (Status::Full, error.to_string().into_bytes()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => (Status::Absent, Vec::new()),
        Err(_) => (Status::Refused, Vec::new()),
    };
    Ok([vec![status as u8], fields].concat())
}

/// Empty if every member stores every file.
async fn layout(coordinator: &Coordinator) -> io::Result<Vec<u8>> {
    if !coordinator.node.blobs.store.is_placed() {
        return Ok(Vec::new());
    }
    Ok(encode_layout(&Placer::of(&coordinator.server).await_placed(coordinator).await?.layout))
}

async fn reserve(coordinator: &Coordinator, token: BlobFileId, id: BlobFileId, bytes: u64) -> io::Result<Vec<u8>> {
    let (server, store, layout) = (&coordinator.server, &coordinator.node.blobs.store, layout(coordinator).await?);
    Placer::of(server).ensure_room(bytes)?;
    let file = store.reserve(id);
    // After the era was read: a node stops serving before its era ends.
    if server.must_forward() {
        return Err(refusal());
    }
    Placer::of(server).grants.renew(token, |granted| {
        // A copy that arrived after the file's deletion would stay.
        (granted.reserved, granted.pins) = (Some(id), Some(store.pin(vec![id])));
        granted.files.insert(id, file);
    });
    Ok(layout)
}

async fn link(server: &Arc<Server>, token: BlobFileId, source: BlobFileId) -> io::Result<Vec<u8>> {
    let copy = match server.blob_io().link_here(&[(source, 0)]).await {
        Ok(mut copies) => copies.pop().ok_or_else(refusal)?,
        Err(ReadError::Absent(_)) => return Err(io::ErrorKind::NotFound.into()),
        Err(ReadError::Io(error)) => return Err(error),
        Err(error) => return Err(io::Error::other(error)),
    };
    let reply = [&copy.id().0[..], &numbers([copy.bytes(), copy.crc64()])].concat();
    // If this node did not lead all the time, the members may have removed the copy.
    if server.must_forward() {
        return Err(refusal());
    }
    Placer::of(server).grants.renew(token, |granted| drop(granted.files.insert(copy.id(), copy)));
    Ok(reply)
}

async fn offer(server: &Server, id: &[u8], listed: &[(BlobFileId, BlobFileId, u64, u64)]) -> io::Result<Vec<u8>> {
    let offered = {
        // Locked until the files are offered, so that the end of their lease finds them.
        let mut all = Placer::of(server).grants.0.lock();
        let take = |(token, file, bytes, crc64): &(BlobFileId, BlobFileId, u64, u64)| {
            let granted = all.get_mut(token)?;
            granted.offer = Some(id.to_vec());
            Some(granted.files.remove(file)?.with_summary(*bytes, *crc64))
        };
        let files: Vec<Unnamed> = listed.iter().map_while(take).collect();
        if files.len() == listed.len() {
            server.node.blobs.uploads.offer(id, files, env::monotonic_ns())
        } else {
            Err(files)
        }
    };
    let Err(files) = offered else { return Ok(Vec::new()) };
    run_blocking(move || drop(files)).await;
    Err(refusal())
}

async fn end(coordinator: &Coordinator, leases: Vec<Granted>, is_in_place: bool) {
    let (node, placer): (_, &Placer) = (&coordinator.node, Placer::of(&coordinator.server));
    for Granted { pins, files, reserved, offer, .. } in leases {
        let unused = offer.as_ref().and_then(|offer| node.blobs.uploads.take(offer));
        if offer.is_some() && unused.is_none() && !is_in_place && node.blobs.store.is_placed() {
            placer.suspect(reserved);
        }
        if unused.is_some() || !files.is_empty() {
            run_blocking(move || drop((unused, files))).await;
        }
        drop(pins);
    }
}

/// Ends the leases that have not been renewed.
pub(super) async fn expire(coordinator: &Coordinator) {
    let now = Instant::now();
    let expired: Vec<Granted> = {
        let mut all = Placer::of(&coordinator.server).grants.0.lock();
        all.extract_if(.., |_, granted| granted.until < now).map(|(_, granted)| granted).collect()
    };
    end(coordinator, expired, false).await;
}
