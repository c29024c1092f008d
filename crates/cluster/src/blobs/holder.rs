//! Answers the requests about this member's files (`message`).

use super::Placer;
use super::message::{NodeStat, Request, call_each, numbers, put_ids, read_message, read_numbers};
use super::transfer::{self, DONE};
use crate::member::coordinator::Coordinator;
use crate::member::copy::with_stall_timeout;
use base::BlobFileId;
use base::checksum::crc32c;
use blobs::{ReadError, Store};
use config::SettingId;
use env::ReadMode;
use net::stream::Stream;
use net::tasks::Results;
use net::tasks::run_blocking;
use placement::{NodeId, WEIGHT_MAX};
use replication::MemberId;
use service::blob_io::random_id;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

/// Most blocks in a reply to `Read`.
pub(super) const READ_BLOCKS_MAX: u64 = 8;
/// Without `cluster-weight`, a disk of this size has the weight 1.
const BYTES_PER_WEIGHT: u64 = 500_000_000_000;
/// Longest time for which a fetch waits for the previous one.
const TURN_WAIT_MAX: Duration = Duration::from_secs(1);
const HOLD_SECONDS_MAX: u64 = 600;

/// Reads one request from a connection, and answers it.
pub(crate) async fn serve(coordinator: &Arc<Coordinator>, stream: &mut Stream) -> io::Result<()> {
    let request = with_stall_timeout(read_message(stream)).await?;
    let request = Request::decode(&request).map_err(|_| io::ErrorKind::InvalidData)?;
    let mut out = vec![DONE];
    if matches!(request, Request::Fetch { .. }) {
        stream.write_all(&std::mem::take(&mut out)).await?;
        stream.flush().await?;
    }
    let answer = answer(Arc::clone(coordinator), request).await;
    out.push(u8::from(answer.is_err()));
    let reply = answer.unwrap_or_else(|error| error.to_string().into_bytes());
    out.extend_from_slice(&(reply.len() as u32).to_be_bytes());
    out.extend_from_slice(&reply);
    with_stall_timeout(stream.write_all(&out)).await
}

/// Carries out a request. The future is boxed because `Trim` sends requests itself.
pub(super) fn answer(
    coordinator: Arc<Coordinator>,
    request: Request,
) -> Pin<Box<dyn Future<Output = io::Result<Vec<u8>>> + Send>> {
    Box::pin(async move {
        match request {
            Request::Fetch { id, sources } => fetch(&coordinator, id, &sources).await.map(|()| Vec::new()),
            Request::Trim { id, keepers } => Ok(numbers([trim(&coordinator, id, keepers).await? as u64])),
            request => run_blocking(move || answer_locally(&coordinator, request)).await,
        }
    })
}

fn answer_locally(coordinator: &Coordinator, request: Request) -> io::Result<Vec<u8>> {
    let store = &coordinator.node.blobs.store;
    let lengths = |ids: Vec<BlobFileId>, length: fn(&Store, BlobFileId) -> io::Result<Option<u64>>| {
        let found = ids.into_iter().map(|id| Ok(length(store, id)?.map_or(0, |bytes| bytes + 1)));
        found.collect::<io::Result<Vec<u64>>>().map(numbers)
    };
    match request {
        Request::Stat { enters } => {
            if enters && !store.is_placed() {
                store.enter_placement(random_id(&coordinator.server))?;
                tracing::info!("this member stores only its share of the blob files from now on");
            }
            Ok(stat(coordinator)?.encode())
        }
        Request::List { .. } | Request::Delete(_) if !store.is_placed() => {
            Err(io::Error::other("it stores every file"))
        }
        Request::List { first } => {
            let mut out = Vec::new();
            put_ids(&mut out, &store.list(first)?);
            Ok(out)
        }
        Request::Probe(ids) => lengths(ids, Store::length),
        Request::Confirm(ids) => lengths(ids, Store::confirm),
        Request::Delete(ids) => store.delete(&ids).map(|()| Vec::new()),
        Request::Link { source, id } => match store.receive_copy(source, id) {
            Ok(()) => Ok(numbers([1])),
            Err(ReadError::Absent(_)) => Ok(numbers([0])),
            Err(error) => Err(io::Error::other(error)),
        },
        Request::Read { id, first_block, block_count } => match read(store, id, first_block, block_count) {
            Ok(reply) => Ok(reply),
            Err(ReadError::Absent(_)) => Ok(Vec::new()),
            Err(error) => Err(transfer::quarantine(store, id, error)),
        },
        Request::Hold { token, seconds } => {
            let until = Instant::now() + Duration::from_secs(seconds.min(HOLD_SECONDS_MAX));
            Placer::of(&coordinator.server).holds.lock().entry(token).or_insert_with(|| (store.hold(), until)).1 =
                until;
            Ok(numbers([coordinator.cluster().view().ok_or(io::ErrorKind::Interrupted)?.last.index]))
        }
        Request::Fetch { .. } | Request::Trim { .. } => unreachable!("`answer` handles these"),
    }
}

fn stat(coordinator: &Coordinator) -> io::Result<NodeStat> {
    let (store, settings) = (&coordinator.node.blobs.store, &coordinator.server.settings);
    let space = rustix::fs::statvfs(&coordinator.data_dir)?;
    let capacity_bytes = space.f_blocks.saturating_mul(space.f_frsize);
    let weight = match settings.number(const { SettingId::of("cluster-weight") }) {
        0 => (capacity_bytes + BYTES_PER_WEIGHT / 2) / BYTES_PER_WEIGHT,
        weight => weight.unsigned_abs(),
    };
    let process = u64::from_le_bytes(coordinator.credentials.instance.0.as_chunks::<8>().0[0]);
    Ok(NodeStat {
        seed: store.seed(),
        weight: weight.clamp(1, u64::from(WEIGHT_MAX)) as u32,
        zone: settings.text(const { SettingId::of("cluster-zone") }),
        capacity_bytes,
        free_bytes: space.f_bavail.saturating_mul(space.f_frsize),
        room_bytes: store.room_bytes()?,
        incarnation: process.wrapping_add(store.quarantined_count()),
    })
}

fn read(store: &Store, id: BlobFileId, first_block: u64, block_count: u64) -> Result<Vec<u8>, ReadError> {
    let (blob_file, mut blocks) = (store.open_retained(id)?, Vec::new());
    let end = first_block.saturating_add(block_count.min(READ_BLOCKS_MAX)).min(blob_file.block_count());
    if first_block < end {
        blob_file.read_blocks(first_block..end, &mut blocks, ReadMode::Wait)?;
    }
    Ok([numbers([blob_file.data_bytes(), blob_file.crc64(), u64::from(crc32c(&blocks))]), blocks].concat())
}

async fn fetch(coordinator: &Arc<Coordinator>, id: BlobFileId, sources: &[NodeId]) -> io::Result<()> {
    let (store, members) = (Arc::clone(&coordinator.node.blobs.store), coordinator.cluster().members());
    if run_blocking(move || store.length(id)).await?.is_some() {
        return Ok(());
    }
    // Concurrent syncs of small files delay those of the journal. A large file or a slow source must not block the others.
    let _turn = tokio::time::timeout(TURN_WAIT_MAX, Placer::of(&coordinator.server).fetching.lock()).await;
    let mut last = io::Error::other("no member has the file");
    for source in sources.iter().filter_map(|source| members.get(MemberId(*source))) {
        match transfer::fetch_from(coordinator, source, id).await {
            Ok(None) => return Ok(()),
            Ok(Some(_)) => {}
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Returns how many files were removed.
async fn trim(coordinator: &Arc<Coordinator>, id: BlobFileId, keepers: Vec<NodeId>) -> io::Result<usize> {
    if keepers.is_empty() || keepers.contains(&coordinator.cluster().me().0) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let trim = coordinator.node.blobs.store.begin_trim(&[id]);
    for (_, lengths) in call_each(coordinator, keepers, &Request::Confirm(vec![id]), read_numbers).results().await {
        if lengths?.first().is_none_or(|length| *length == 0) {
            return Ok(0);
        }
    }
    run_blocking(move || trim.finish(&[id])).await
}
