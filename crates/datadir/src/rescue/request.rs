//! The requests of `larder cluster rescue` to a running survivor, on a connection for discovery.
//!
//! ```text
//! command ─► 3 bytes:u64 kind:u8 value ─► bytes:u64 kind:u8 value       big-endian lengths; `codec` has the values
//! ```
//! Release fa9fc56 closes the connection instead of answering.

use super::codec::Field;
use super::inventory::Inventory;
use super::order::Order;
use base::{BlobFileId, Reader};
use net::stream::Stream;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Tells these requests from the others of discovery.
pub const REQUEST_TAG: u8 = 3;
/// Longest message: a list of 268 million blob files.
const MESSAGE_BYTES_MAX: u64 = 4 << 30;

/// What the command asks of a survivor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Describe yourself.
    Inventory,
    /// List the blob files that your shard 0 refers to.
    NeededFiles,
    /// List the blob files that you have.
    StoredFiles,
    /// Make your replica of this shard, which is not 0, a group of one.
    RescueShard(u32),
    /// Continue in the rescued cluster.
    Continue(Order),
}

/// What a survivor answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The change is durable.
    Done,
    /// The request has failed for this reason.
    Failed(String),
    /// `None` if the node has no member's data.
    Inventory(Option<Inventory>),
    /// Blob files, in any order.
    Files(Vec<BlobFileId>),
}

fn put_kind(out: &mut Vec<u8>, kind: u8, value: &impl Field) {
    out.push(kind);
    value.put(out);
}

impl Field for Request {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Request::Inventory => out.push(1),
            Request::NeededFiles => out.push(2),
            Request::StoredFiles => out.push(3),
            Request::RescueShard(shard) => put_kind(out, 4, shard),
            Request::Continue(order) => put_kind(out, 5, order),
        }
    }

    fn take(reader: &mut Reader<'_>) -> Option<Request> {
        match reader.u8().ok()? {
            1 => Some(Request::Inventory),
            2 => Some(Request::NeededFiles),
            3 => Some(Request::StoredFiles),
            4 => Field::take(reader).map(Request::RescueShard),
            5 => Field::take(reader).map(Request::Continue),
            _ => None,
        }
    }
}

impl Field for Answer {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Answer::Done => out.push(1),
            Answer::Failed(reason) => put_kind(out, 2, reason),
            Answer::Inventory(inventory) => put_kind(out, 3, inventory),
            Answer::Files(ids) => put_kind(out, 4, ids),
        }
    }

    fn take(reader: &mut Reader<'_>) -> Option<Answer> {
        match reader.u8().ok()? {
            1 => Some(Answer::Done),
            2 => Field::take(reader).map(Answer::Failed),
            3 => Field::take(reader).map(Answer::Inventory),
            4 => Field::take(reader).map(Answer::Files),
            _ => None,
        }
    }
}

/// Sends a request or an answer.
pub async fn send(stream: &mut Stream, message: &impl Field) -> io::Result<()> {
    let mut bytes = Vec::new();
    message.put(&mut bytes);
    stream.write_u64(bytes.len() as u64).await?;
    stream.write_all(&bytes).await?;
    stream.flush().await
}

/// Receives a request or an answer.
pub async fn receive<T: Field>(stream: &mut Stream) -> io::Result<T> {
    let (length, mut bytes) = (stream.read_u64().await?, Vec::new());
    stream.take(length.min(MESSAGE_BYTES_MAX)).read_to_end(&mut bytes).await?;
    T::take(&mut Reader::new(&bytes)).ok_or_else(|| io::ErrorKind::InvalidData.into())
}
