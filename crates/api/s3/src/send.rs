//! Bodies that are streamed from files, or from a channel.
//!
//! ```text
//! files ─► 128 KiB, checksums ─► hyper ─► socket
//! ```
//!
//! The connection's task reads the next bytes when `hyper` asks for them, so they are still in the processor's cache when
//! they are sent, and their buffer can be reused.
//!
//! Invariant: damage ends the connection before the announced length, so no client takes a damaged object for a whole one.

use futures_util::stream::{Stream, try_unfold};
use hyper::body::{Body, Bytes, Frame, SizeHint};
use parking_lot::Mutex;
use s3s::StdError;
use s3s::dto::StreamingBlob;
use service::blob_io::ReadError;
use service::blob_io::download::BlobReader;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::mpsc;

type Chunks = Pin<Box<dyn Stream<Item = Result<Bytes, ReadError>> + Send>>;

struct FileBody {
    /// Never locked: `s3s` requires a body that is `Sync`.
    chunks: Mutex<Chunks>,
    left_bytes: u64,
}

impl Body for FileBody {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        let chunk = ready!(self.chunks.get_mut().as_mut().poll_next(ctx));
        Poll::Ready(chunk.map(|chunk| {
            let chunk =
                chunk.inspect_err(|error| tracing::error!(%error, "cannot read an object; closing the connection"))?;
            self.left_bytes -= chunk.len() as u64;
            Ok(Frame::data(chunk))
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.left_bytes == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left_bytes)
    }
}

/// A body of `bytes` bytes from files.
pub fn from_files(reader: BlobReader, bytes: u64) -> StreamingBlob {
    let chunks = try_unfold((Box::new(reader), true), |(mut reader, is_first)| async move {
        if !is_first {
            // A client that reads fast would otherwise keep this thread from the other connections.
            tokio::task::yield_now().await;
        }
        Ok(reader.next().await?.map(|chunk| (chunk, (reader, false))))
    });
    StreamingBlob::from(s3s::Body::http_body(FileBody { chunks: Mutex::new(Box::pin(chunks)), left_bytes: bytes }))
}

struct ChannelBody(mpsc::Receiver<Result<Bytes, StdError>>);

impl Body for ChannelBody {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        self.0.poll_recv(ctx).map_ok(Frame::data)
    }
}

/// A body that ends when the sender is dropped.
pub fn from_channel(chunks: mpsc::Receiver<Result<Bytes, StdError>>) -> s3s::Body {
    s3s::Body::http_body(ChannelBody(chunks))
}

/// A body that is in memory.
pub fn from_memory(bytes: Vec<u8>) -> StreamingBlob {
    StreamingBlob::from(s3s::Body::from(bytes))
}
