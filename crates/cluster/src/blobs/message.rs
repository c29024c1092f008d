//! The requests about placed files, and how they are sent. They use the connections of `transfer`.
//!
//! ```text
//! request   5 length:u32 kind:u8 fields        ─► 0, at once
//! reply     failed:u8 length:u32 fields        if it has failed, the fields are a text
//! ```
//! The two lengths are big-endian. Fields are encoded as in the journal: numbers are varints, and a list begins with its
//! count. A request to this node itself is answered without a connection.

use super::holder;
use super::transfer::{DONE, FilePools, PLACED, send_request};
use crate::member::coordinator::Coordinator;
use base::codec::{put_bytes, put_varint};
use base::{BlobFileId, Reader, Truncated};
use net::stream::Stream;
use placement::NodeId;
use replication::MemberId;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;

/// Longest message: a list of four million files.
const MESSAGE_BYTES_MAX: u32 = 64 << 20;

/// A request. The numbers of the kinds are sent between nodes: never reuse one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// 1. Returns a [`NodeStat`]. With `enters`, the member stores only its share from now on.
    Stat { enters: bool },
    /// 2. Returns the IDs of the files that begin with this byte.
    List { first: u8 },
    /// 3. Returns the length of each file plus one, or 0 if the member lacks it.
    Probe(Vec<BlobFileId>),
    /// 4. As `Probe`, and cancels the member's own removal of these files.
    Confirm(Vec<BlobFileId>),
    /// 5. Copies a file from one of `sources`.
    Fetch { id: BlobFileId, sources: Vec<NodeId> },
    /// 6. Removes a file if all `keepers` confirm theirs. Returns 1 if it did.
    Trim { id: BlobFileId, keepers: Vec<NodeId> },
    /// 7. Deletes files that will never have a name again.
    Delete(Vec<BlobFileId>),
    /// 8. Links `source` under a second ID. Returns 1, or 0 if the member lacks it.
    Link { source: BlobFileId, id: BlobFileId },
    /// 9. Returns the length and CRC-64 of a file, the CRC-32C of some blocks, and these. Nothing if the member lacks it.
    Read { id: BlobFileId, first_block: u64, block_count: u64 },
    /// 10. Keeps deleted files readable for so long, or renews that. Returns the last entry of the member's log.
    Hold { token: u64, seconds: u64 },
}

pub(super) fn put_ids(out: &mut Vec<u8>, ids: &[BlobFileId]) {
    put_varint(out, ids.len() as u64);
    out.extend(ids.iter().flat_map(|id| id.0));
}

pub(super) fn read_ids(reader: &mut Reader<'_>) -> Result<Vec<BlobFileId>, Truncated> {
    (0..reader.varint()?).map(|_| reader.array().map(BlobFileId)).collect()
}

/// Encodes numbers without their count.
pub(super) fn numbers(numbers: impl IntoIterator<Item = u64>) -> Vec<u8> {
    let mut out = Vec::new();
    for number in numbers {
        put_varint(&mut out, number);
    }
    out
}

/// Reads numbers up to the end.
pub(super) fn read_numbers(reader: &mut Reader<'_>) -> Result<Vec<u64>, Truncated> {
    std::iter::from_fn(|| (!reader.is_empty()).then(|| reader.varint())).collect()
}

impl Request {
    fn encode(&self) -> Vec<u8> {
        let with_ids = |kind, ids: &[BlobFileId]| {
            let mut out = vec![kind];
            put_ids(&mut out, ids);
            out
        };
        let with_id =
            |kind, id: &BlobFileId, rest: &[u64]| [&[kind][..], &id.0, &numbers(rest.iter().copied())].concat();
        match self {
            Request::Stat { enters } => vec![1, u8::from(*enters)],
            Request::List { first } => vec![2, *first],
            Request::Probe(ids) => with_ids(3, ids),
            Request::Confirm(ids) => with_ids(4, ids),
            Request::Fetch { id, sources } => with_id(5, id, sources),
            Request::Trim { id, keepers } => with_id(6, id, keepers),
            Request::Delete(ids) => with_ids(7, ids),
            Request::Link { source, id } => [&[8][..], &source.0, &id.0].concat(),
            Request::Read { id, first_block, block_count } => with_id(9, id, &[*first_block, *block_count]),
            Request::Hold { token, seconds } => numbers([10, *token, *seconds]),
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Request, Truncated> {
        let reader = &mut Reader::new(bytes);
        Ok(match reader.u8()? {
            1 => Request::Stat { enters: reader.u8()? == 1 },
            2 => Request::List { first: reader.u8()? },
            3 => Request::Probe(read_ids(reader)?),
            4 => Request::Confirm(read_ids(reader)?),
            5 => Request::Fetch { id: BlobFileId(reader.array()?), sources: read_numbers(reader)? },
            6 => Request::Trim { id: BlobFileId(reader.array()?), keepers: read_numbers(reader)? },
            7 => Request::Delete(read_ids(reader)?),
            8 => Request::Link { source: BlobFileId(reader.array()?), id: BlobFileId(reader.array()?) },
            9 => Request::Read {
                id: BlobFileId(reader.array()?),
                first_block: reader.varint()?,
                block_count: reader.varint()?,
            },
            10 => Request::Hold { token: reader.varint()?, seconds: reader.varint()? },
            _ => return Err(Truncated),
        })
    }

    /// The longest wait for the reply.
    fn time_max(&self) -> Duration {
        match self {
            Request::Stat { .. } | Request::Hold { .. } => Duration::from_secs(3),
            Request::Read { .. } | Request::Probe(_) | Request::Confirm(_) | Request::Link { .. } => {
                Duration::from_secs(10)
            }
            Request::List { .. } | Request::Trim { .. } | Request::Delete(_) => Duration::from_secs(30),
            // The transfer has its own timeout, and the leader stops waiting for a member that falls silent.
            Request::Fetch { .. } => Duration::from_hours(24),
        }
    }
}

/// What a member reports about itself. Later releases may add fields at the end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeStat {
    /// Its seed on the ring. `None` if it stores every file.
    pub(super) seed: Option<u64>,
    pub(crate) weight: u32,
    pub(crate) zone: String,
    pub(crate) capacity_bytes: u64,
    pub(crate) free_bytes: u64,
    /// What it may still store, given `blob-free-min`.
    pub(super) room_bytes: u64,
    /// Changes when it may have lost files: at a restart, and when it finds damage.
    pub(super) incarnation: u64,
}

impl NodeStat {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = numbers([
            u64::from(self.seed.is_some()),
            self.seed.unwrap_or_default(),
            u64::from(self.weight),
            self.capacity_bytes,
            self.free_bytes,
            self.room_bytes,
            self.incarnation,
        ]);
        put_bytes(&mut out, self.zone.as_bytes());
        out
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<NodeStat, Truncated> {
        let (is_placed, seed) = (reader.varint()? == 1, reader.varint()?);
        Ok(NodeStat {
            seed: is_placed.then_some(seed),
            weight: u32::try_from(reader.varint()?).map_err(|_| Truncated)?,
            capacity_bytes: reader.varint()?,
            free_bytes: reader.varint()?,
            room_bytes: reader.varint()?,
            incarnation: reader.varint()?,
            zone: String::from_utf8_lossy(reader.bytes()?).into_owned(),
        })
    }
}

/// Reads a length and that many bytes.
pub(super) async fn read_message(stream: &mut Stream) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    if MESSAGE_BYTES_MAX < length {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length as usize];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

async fn exchange(coordinator: &Arc<Coordinator>, node: NodeId, request: Request) -> io::Result<Vec<u8>> {
    let cluster = coordinator.cluster();
    if node == cluster.me().0 {
        return holder::answer(Arc::clone(coordinator), request).await;
    }
    let member = cluster.members().get(MemberId(node)).cloned().ok_or(io::ErrorKind::NotConnected)?;
    let body = request.encode();
    let framed = [&[PLACED][..], &(body.len() as u32).to_be_bytes(), &body].concat();
    let (mut stream, accepted) = send_request(coordinator, &member, &framed).await?;
    if accepted != DONE {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    let (has_failed, reply) = (stream.read_u8().await? != 0, read_message(&mut stream).await?);
    FilePools::of(&coordinator.server).put_back(member.id, stream);
    if has_failed { Err(io::Error::other(String::from_utf8_lossy(&reply).into_owned())) } else { Ok(reply) }
}

/// Sends a request to a member, and decodes its reply. An error names the member.
pub(super) async fn call<T>(
    coordinator: &Arc<Coordinator>,
    node: NodeId,
    request: Request,
    decode: impl FnOnce(&mut Reader<'_>) -> Result<T, Truncated>,
) -> io::Result<T> {
    let reply = tokio::time::timeout(request.time_max(), exchange(coordinator, node, request)).await;
    let reply = reply.unwrap_or_else(|_| {
        // Its idle connections may lead nowhere, too.
        FilePools::of(&coordinator.server).forget(MemberId(node));
        Err(io::ErrorKind::TimedOut.into())
    });
    let decoded =
        reply.and_then(|reply| decode(&mut Reader::new(&reply)).map_err(|_| io::ErrorKind::InvalidData.into()));
    decoded.map_err(|error| io::Error::other(format!("member {node}: {error}")))
}

/// Sends a request to several members at once.
pub(super) fn call_each<T: Send + 'static>(
    coordinator: &Arc<Coordinator>,
    nodes: impl IntoIterator<Item = NodeId>,
    request: &Request,
    decode: fn(&mut Reader<'_>) -> Result<T, Truncated>,
) -> JoinSet<(NodeId, io::Result<T>)> {
    let ask = |node| {
        let (coordinator, request) = (Arc::clone(coordinator), request.clone());
        async move { (node, call(&coordinator, node, request, decode).await) }
    };
    nodes.into_iter().map(ask).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_reads_back() {
        let (id, other) = (BlobFileId([7; 16]), BlobFileId([200; 16]));
        for request in [
            Request::Stat { enters: true },
            Request::List { first: 255 },
            Request::Probe(vec![id, other]),
            Request::Confirm(vec![id]),
            Request::Fetch { id, sources: vec![1, 300] },
            Request::Trim { id, keepers: vec![2, 3, 4] },
            Request::Delete(Vec::new()),
            Request::Link { source: other, id },
            Request::Read { id, first_block: 80_000, block_count: 8 },
            Request::Hold { token: u64::MAX, seconds: 30 },
        ] {
            assert_eq!(Request::decode(&request.encode()), Ok(request));
        }
    }
}
