//! Direct reads: a member sends a blob from its own disk, and the leader only says which files the blob has.
//!
//! ```text
//! master (leader) ── Volume ─► a likely holder        does it have the files, and what are its volume ports?
//! volume (holder) ── Open ───► the leader             BLOB OPEN, as the client's user
//!
//! request   6 length:u32 kind:u8 fields   ─► 0 length:u32 fields        no fields if the member declines
//! ```
//! The requests use the connections of `transfer`. Fields are encoded as in `message`.
//!
//! Deliberately not here: error responses. If a direct read is not possible, the leader serves the request.
//!
//! # Invariants
//! - The leader authenticates the user, checks the permissions and looks up the name for every request. Nothing is cached.
//! - A member serves a blob only if it has all of its files, because a pin protects only the files of its own member.

use super::Placer;
use super::message::{numbers, put_ids, read_ids, read_message, read_numbers};
use super::transfer::{DIRECT, DONE, FilePools, send_request};
use crate::member::coordinator::Coordinator;
use crate::member::copy::with_stall_timeout;
use base::codec::put_bytes;
use base::{BlobFileId, Reader, Truncated};
use blobs::Pins;
use config::SettingId;
use engine::Session;
use net::address::Address;
use net::stream::Stream;
use net::tasks::run_blocking;
use replication::MemberId;
use service::Server;
use service::blob_io::blob_info::BlobInfo;
use service::blob_io::volume::{MemberVolume, VolumeApi};
use service::executor::{Executor, may};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use wire::reply::Protocol;
use wire::value::{Decoded, Value};

/// The kinds of requests. The numbers are sent between nodes: never reuse one.
const VOLUME: u8 = 1;
const OPEN: u8 = 2;
/// As `OPEN`, with the client's address in front. It needs the feature `user-policies`, and a policy can then test the address.
const OPEN_FROM: u8 = 3;
/// Longest wait for a member's reply.
const REPLY_TIME_MAX: Duration = Duration::from_secs(2);

/// Chooses a random member that has all files of a blob, and a volume port. Only the leader finds one.
pub(super) async fn find_volume(placer: &Placer, api: VolumeApi, blob: &BlobInfo) -> Option<MemberVolume> {
    let (coordinator, ids) = (placer.coordinator().ok()?, ids_of(blob));
    let mut likely = placer.placed()?.layout.likely_holders(*ids.first()?);
    let first = coordinator.node.random() as usize % likely.len().max(1);
    likely.rotate_left(first);
    let mut request = vec![VOLUME, api as u8];
    put_ids(&mut request, &ids);
    for member in likely.into_iter().map(MemberId) {
        let Some(reply) = call(&coordinator, member, &request).await else { continue };
        let ports = read_numbers(&mut Reader::new(&reply)).ok()?;
        let ports = ports.into_iter().map(|port| u16::try_from(port).ok()).collect::<Option<_>>()?;
        let Address { host, .. } = coordinator.cluster().members().get(member)?.address.parse().ok()?;
        if !host.is_empty() {
            return Some(MemberVolume { host: if host.contains(':') { format!("[{host}]") } else { host }, ports });
        }
    }
    None
}

/// Has the leader run BLOB OPEN as the user with this name and password, or as an anonymous client, and pins the files.
///
/// Returns `None` if the leader refuses or does not answer, if the blob is small, or if this member lacks a file.
pub(super) async fn open(
    placer: &Placer,
    address: &str,
    credentials: Option<[&[u8]; 2]>,
    bucket: &[u8],
    name: &[u8],
) -> Option<(BlobInfo, Pins)> {
    let coordinator = placer.coordinator().ok()?;
    let address = coordinator.server.host().has_user_policies().then_some(address.as_bytes());
    let mut request = vec![if address.is_some() { OPEN_FROM } else { OPEN }];
    for field in address.into_iter().chain([bucket, name]).chain(credentials.into_iter().flatten()) {
        put_bytes(&mut request, field);
    }
    let reply = call(&coordinator, coordinator.cluster().leader()?, &request).await?;
    let Ok(Decoded::Value { value, .. }) = Value::decode(&reply) else { return None };
    let blob = (7 <= value.elements().len()).then(|| BlobInfo::of(&value))?;
    let pins = coordinator.node.blobs.store.pin(ids_of(&blob));
    has_all(&coordinator.server, ids_of(&blob)).await.then_some((blob, pins))
}

fn ids_of(blob: &BlobInfo) -> Vec<BlobFileId> {
    blob.blob_files.iter().map(|(id, _)| *id).collect()
}

async fn has_all(server: &Server, ids: Vec<BlobFileId>) -> bool {
    let store = Arc::clone(&server.node.blobs.store);
    run_blocking(move || ids.into_iter().all(|id| matches!(store.length(id), Ok(Some(_))))).await
}

fn framed(first: u8, fields: &[u8]) -> Vec<u8> {
    [&[first][..], &(fields.len() as u32).to_be_bytes(), fields].concat()
}

/// Returns `None` if the member declines or does not answer.
async fn call(coordinator: &Coordinator, id: MemberId, request: &[u8]) -> Option<Vec<u8>> {
    let exchange = async {
        if id == coordinator.cluster().me() {
            return answer(&coordinator.server, request).await.ok();
        }
        let member = coordinator.cluster().members().get(id).cloned()?;
        let sent = send_request(coordinator, &member, &framed(DIRECT, request)).await;
        let (mut stream, _) = sent.ok().filter(|(_, status)| *status == DONE)?;
        let reply = read_message(&mut stream).await.ok()?;
        FilePools::of(&coordinator.server).put_back(id, stream);
        Some(reply)
    };
    tokio::time::timeout(REPLY_TIME_MAX, exchange).await.ok().flatten().filter(|reply| !reply.is_empty())
}

/// Reads one request from a connection, and answers it.
pub(crate) async fn serve(coordinator: &Coordinator, stream: &mut Stream) -> io::Result<()> {
    let request = with_stall_timeout(read_message(stream)).await?;
    let reply = answer(&coordinator.server, &request).await.map_err(|_| io::ErrorKind::InvalidData)?;
    with_stall_timeout(stream.write_all(&framed(DONE, &reply))).await
}

async fn answer(server: &Arc<Server>, request: &[u8]) -> Result<Vec<u8>, Truncated> {
    let reader = &mut Reader::new(request);
    match reader.u8()? {
        VOLUME => {
            let (ports, ids) = (volume_ports(server, reader.u8()?), read_ids(reader)?);
            Ok(if !ports.is_empty() && has_all(server, ids).await { numbers(ports) } else { Vec::new() })
        }
        // A member that does not know of the upgrade yet has sent no address.
        OPEN if server.host().has_user_policies() => Ok(Vec::new()),
        kind @ (OPEN | OPEN_FROM) => {
            let address = if kind == OPEN_FROM { reader.bytes()? } else { b"" };
            let (bucket, name) = (reader.bytes()?, reader.bytes()?);
            let credentials = if reader.is_empty() { None } else { Some([reader.bytes()?, reader.bytes()?]) };
            Ok(open_as_client(server, address, credentials, bucket, name).await.unwrap_or_default())
        }
        _ => Ok(Vec::new()),
    }
}

fn volume_ports(server: &Server, api: u8) -> Vec<u64> {
    let mut ports = Vec::new();
    if api == VolumeApi::Kalavara as u8 {
        ports.push(server.settings.number(const { SettingId::of("kalavara-volume-port") }).unsigned_abs());
    } else if api == VolumeApi::Minikeyvalue as u8 {
        ports.extend(server.settings.minikeyvalue_volume_ports().into_iter().map(u64::from));
    }
    ports.retain(|port| *port != 0);
    ports
}

/// Returns the reply to BLOB OPEN, once it is committed, if the blob has files.
async fn open_as_client(
    server: &Arc<Server>,
    address: &[u8],
    credentials: Option<[&[u8]; 2]>,
    bucket: &[u8],
    name: &[u8],
) -> Option<Vec<u8>> {
    let mut session = Session::new(0, server.host().users());
    session.address = Some(String::from_utf8_lossy(address).into());
    let mut executor = Executor::for_session(server, &session);
    executor.session().protocol = Protocol::Resp3;
    executor.log_out();
    executor.begin_turn();
    if let Some([user, password]) = credentials {
        executor.call(&[b"AUTH", user, password]).await.ok()?;
    }
    // kalavara's volume needs both. The refusal is logged when the leader serves the request.
    let session = executor.session();
    if !session.is_authenticated || ![b"HEAD", b"OPEN"].iter().all(|&read| may(session, &[b"BLOB", read, bucket, name]))
    {
        return None;
    }
    let reply = executor.call(&[b"BLOB", b"OPEN", bucket, name]).await.ok()?.to_vec();
    executor.wait_committed().await.ok()?;
    (!BlobInfo::of(&Value::of_reply(&reply)).blob_files.is_empty()).then_some(reply)
}
