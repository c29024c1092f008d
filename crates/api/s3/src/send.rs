//! Response bodies that are streamed from files.
//!
//! ```text
//! files ─► task: 128 KiB, checksums ─► queue of 2 ─► hyper ─► socket
//! ```
//!
//! Invariant: damage ends the connection before the announced length, so no client takes a damaged object for a whole one.

use hyper::body::{Body, Bytes, Frame, SizeHint};
use s3s::StdError;
use s3s::dto::StreamingBlob;
use service::blob_io::download::BlobReader;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// Blocks that wait for the socket.
const BLOCKS_WAITING_MAX: usize = 2;

struct FileBody {
    blocks: mpsc::Receiver<Result<Vec<u8>, StdError>>,
    left_bytes: u64,
}

impl Body for FileBody {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        self.blocks.poll_recv(ctx).map(|block| {
            block.map(|block| {
                let block = block?;
                self.left_bytes -= block.len() as u64;
                Ok(Frame::data(Bytes::from(block)))
            })
        })
    }

    fn is_end_stream(&self) -> bool {
        self.left_bytes == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left_bytes)
    }
}

/// A body of `bytes` bytes from files.
pub fn from_files(mut outgoing: BlobReader, bytes: u64) -> StreamingBlob {
    let (sender, blocks) = mpsc::channel(BLOCKS_WAITING_MAX);
    tokio::spawn(async move {
        loop {
            let block = match outgoing.next().await {
                Ok(Some(block)) => Ok(block),
                Ok(None) => return,
                Err(error) => {
                    tracing::error!(%error, "cannot read an object; closing the connection");
                    Err(StdError::from(error))
                }
            };
            // The client has disconnected.
            if sender.send(block).await.is_err() {
                return;
            }
        }
    });
    StreamingBlob::from(s3s::Body::http_body(FileBody { blocks, left_bytes: bytes }))
}

/// A body that is in memory.
pub fn from_memory(bytes: Vec<u8>) -> StreamingBlob {
    StreamingBlob::from(s3s::Body::from(bytes))
}
