//! The blob handlers of `/v1`, for the APIs of other crates.
//!
//! The futures are boxed, because the body of an `async fn` is compiled again in each crate that awaits it. Each fails
//! only with [`CallError::Ended`], if the connection must close.

pub use crate::v1::blobs::{BlobRef, MD5_FIELD, begin, describe};

use crate::context::RequestContext;
use crate::incoming::Incoming;
use crate::v1::blobs;
use service::blob_io::Unnamed;
use service::executor::{BoxFuture, CallError};

/// Responds to GET or HEAD with a blob.
pub fn get<'f>(blob_ref: BlobRef<'f>, ctx: &'f mut RequestContext<'_>) -> BoxFuture<'f, Result<(), CallError>> {
    Box::pin(blobs::get(blob_ref, ctx))
}

/// Stores the body of the request as a blob, while it arrives.
pub fn put<'f>(
    blob_ref: BlobRef<'f>,
    ctx: &'f mut RequestContext<'_>,
    incoming: &'f mut Incoming,
) -> BoxFuture<'f, Result<(), CallError>> {
    Box::pin(blobs::put(blob_ref, ctx, incoming))
}

/// Deletes a blob, and responds as DELETE does.
pub fn delete<'f>(blob_ref: BlobRef<'f>, ctx: &'f mut RequestContext<'_>) -> BoxFuture<'f, Result<(), CallError>> {
    Box::pin(blobs::delete(blob_ref, ctx))
}

/// Creates a bucket if it does not exist.
pub fn ensure_bucket<'f>(ctx: &'f mut RequestContext<'_>, bucket: &'f [u8]) -> BoxFuture<'f, Result<(), CallError>> {
    Box::pin(blobs::ensure_bucket(ctx, bucket))
}

/// Stores a blob with the bytes and the fields of another one.
pub fn put_copy_of<'f>(
    blob_ref: BlobRef<'f>,
    ctx: &'f mut RequestContext<'_>,
    source: BlobRef<'f>,
) -> BoxFuture<'f, Result<(), CallError>> {
    Box::pin(blobs::put_copy_of(blob_ref, ctx, source))
}

/// Receives a body into files without a name. Returns `None` if that failed; the error response is set.
pub fn receive_files<'f>(
    ctx: &'f mut RequestContext<'_>,
    incoming: &'f mut Incoming,
) -> BoxFuture<'f, Result<Option<Vec<Unnamed>>, CallError>> {
    Box::pin(blobs::receive_files(ctx, incoming))
}

/// Gives these files a name, and responds as PUT does.
pub fn put_files<'f>(
    blob_ref: BlobRef<'f>,
    ctx: &'f mut RequestContext<'_>,
    files: Vec<Unnamed>,
) -> BoxFuture<'f, Result<(), CallError>> {
    Box::pin(blobs::put_files(blob_ref, ctx, files))
}
