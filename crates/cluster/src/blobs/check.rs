//! Finds the blob files that a member lacks after it has installed a snapshot.
//!
//! ```text
//! leader   local files ─► BLOB FILES of all buckets ─► once that is committed: fetch missing files, remove orphans
//! others   local files ─► the list of a member that has finished its own check ─► the same
//! ```
//! The leader compares with its own keyspace, because no member may have a complete list: each may have received a snapshot
//! from another one, and the last one with a list may have lost its disk.
//!
//! Files are compared in ranges of the first byte of their IDs, so that all IDs need not fit into memory at once.

use super::transfer::{DONE, NAMED, dial, others, read_ids};
use crate::member::coordinator::Coordinator;
use crate::member::copy::with_stall_timeout;
use base::{BlobFileId, DbId};
use journal::Position;
use node::cluster::Cluster;
use replication::{Member, MemberId};
use service::executor::{CallError, ErrorCode, Executor};
use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::block_in_place;
use wire::value::Value;

/// Most ids that the leader compares at once, unless more begin with the same byte.
const IDS_MAX: usize = 4_000_000;
/// About as many ids are asked of another member at once, unless more begin with the same byte.
const ASKED_IDS: usize = 10_000;
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(2);

/// Compares once. If this fails, some files without a name may be gone already. Call it again.
///
/// # Errors
/// No member knows its files yet, or another one leads.
pub(crate) async fn compare(coordinator: &Coordinator) -> io::Result<()> {
    let Some(cluster) = &coordinator.node.cluster else { return Ok(()) };
    let store = &coordinator.node.blobs.store;
    store.begin_comparison();
    if cluster.serves() {
        compare_with_names(coordinator).await?;
        return block_in_place(|| store.end_comparison());
    }
    let mut last = io::Error::from(io::ErrorKind::NotConnected);
    for member in others(cluster) {
        match compare_with(coordinator, cluster, &member).await {
            Ok(()) => return block_in_place(|| store.end_comparison()),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Whether a member has applied the log as far as this node has, so that it has noted the files that it must fetch.
pub(crate) async fn knows_its_files(coordinator: &Coordinator, member: MemberId) -> bool {
    let cluster = coordinator.cluster();
    if member == cluster.me() || coordinator.node.blobs.store.is_placed() {
        return true;
    }
    let ask = async {
        let mut stream = dial(coordinator, cluster.members().get(member).ok_or(io::ErrorKind::NotFound)?).await?;
        stream.write_all(&[&[NAMED, 0][..], &cluster.cached_view().last.index.to_be_bytes()].concat()).await?;
        stream.flush().await?;
        stream.read_u8().await
    };
    matches!(tokio::time::timeout(CATCH_UP_TIME_MAX, ask).await, Ok(Ok(DONE)))
}

async fn compare_with(coordinator: &Coordinator, cluster: &Cluster, member: &Member) -> io::Result<()> {
    let store = &coordinator.node.blobs.store;
    let mut stream = dial(coordinator, member).await?;
    let mut next = Some(0..=0);
    while let Some(firsts) = next {
        let (mine, entry) = block_in_place(|| {
            let mine = firsts.clone().map(|first| store.named(first)).collect::<io::Result<Vec<_>>>()?;
            // What is in the lists above is in the log by now. So the other member knows at least as much.
            io::Result::Ok((mine.concat(), cluster.view().ok_or(io::ErrorKind::Interrupted)?.last.index))
        })?;
        let request = |first| [NAMED, first].into_iter().chain(entry.to_be_bytes());
        let requests: Vec<u8> = firsts.clone().flat_map(request).collect();
        with_stall_timeout(stream.write_all(&requests)).await?;
        with_stall_timeout(stream.flush()).await?;
        let mut theirs = Vec::new();
        for _ in firsts.clone() {
            if with_stall_timeout(stream.read_u8()).await? != DONE {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            theirs.extend(read_ids(&mut stream).await?);
        }
        block_in_place(|| store.compare(&mine, &theirs))?;
        next = range_after(&firsts, mine.len().max(theirs.len()));
    }
    Ok(())
}

/// The first bytes to ask for in the next round trip, if `ids_count` IDs began with those of the last one. IDs are random.
fn range_after(firsts: &RangeInclusive<u8>, ids_count: usize) -> Option<RangeInclusive<u8>> {
    let first = firsts.end().checked_add(1)?;
    let more_count = (ASKED_IDS * firsts.len() / ids_count.max(1)).saturating_sub(1);
    Some(first..=first.saturating_add(u8::try_from(more_count).unwrap_or(u8::MAX)))
}

async fn compare_with_names(coordinator: &Coordinator) -> io::Result<()> {
    let (node, store) = (&coordinator.node, &coordinator.node.blobs.store);
    let epoch = node.leader_epoch();
    let mut next = Some(0);
    while let Some(first) = next {
        // A file that gets its name from now on is not among these, and keeps it.
        let (mut mine, mut last) = (block_in_place(|| store.named(first))?, first);
        while mine.len() < IDS_MAX && last < u8::MAX {
            last += 1;
            mine.extend(block_in_place(|| store.named(last))?);
        }
        let named = named_files(coordinator, first..=last).await.ok_or(io::ErrorKind::Interrupted)?;
        node.settle(epoch, named.revealed).await.map_err(io::Error::other)?;
        mine.retain(|id| id.0[0] <= named.last);
        block_in_place(|| store.compare(&mine, &named.files))?;
        next = named.last.checked_add(1);
    }
    Ok(())
}

/// Files that blobs and uploads need.
pub(crate) struct NamedFiles {
    pub(crate) files: Vec<BlobFileId>,
    /// The ids of all others begin with a higher byte.
    pub(crate) last: u8,
    /// The files are committed once this is.
    pub(crate) revealed: Position,
}

/// The files whose ids begin with one of these bytes. If those are too many, only the lower bytes count.
pub(crate) async fn named_files(coordinator: &Coordinator, firsts: RangeInclusive<u8>) -> Option<NamedFiles> {
    let mut executor = Executor::maintenance(&coordinator.server, DbId(0));
    // After an error, here or below, files would seem to have no name.
    let buckets = executor.query(&[b"BLOB", b"BUCKETS"]).await.ok()?;
    let (first, mut last) = firsts.into_inner();
    let mut files = Vec::new();
    for bucket in buckets.elements() {
        let (bucket, mut after) = (bucket.to_bytes(), Some(Vec::new()));
        while let Some(from) = after {
            let page = match executor.query(&[b"BLOB", b"FILES", &bucket, &from]).await {
                // It was removed meanwhile.
                Err(CallError::Reply(error)) if error.code() == ErrorCode::NoBucket => break,
                page => page.ok()?,
            };
            let [ids, next] = page.elements() else { return None };
            let ids = ids.to_bytes();
            let ids = ids.as_chunks::<16>().0.iter().copied().map(BlobFileId);
            files.extend(ids.filter(|id| (first..=last).contains(&id.0[0])));
            while IDS_MAX < files.len() && first < last {
                last -= 1;
                files.retain(|id| id.0[0] <= last);
            }
            after = (*next != Value::Null).then(|| next.to_bytes());
        }
    }
    Some(NamedFiles { files, last, revealed: executor.commit_token().revealed })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_byte_is_asked_for_once_and_few_files_need_few_round_trips() {
        for (ids_per_byte, trips_count) in [(0, 2), (30, 2), (1000, 27), (ASKED_IDS, 256), (1 << 20, 256)] {
            let after = |firsts: &RangeInclusive<u8>| range_after(firsts, firsts.len() * ids_per_byte);
            let ranges: Vec<_> = std::iter::successors(Some(0..=0), after).collect();
            assert_eq!(ranges.len(), trips_count);
            assert!(ranges.iter().all(|firsts| firsts.len() * ids_per_byte <= ASKED_IDS.max(ids_per_byte)));
            assert!(ranges.into_iter().flatten().eq(0..=u8::MAX));
        }
    }
}
