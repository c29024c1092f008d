//! minikeyvalue's volumes: the values, at the paths where its master would have put them in files.

use super::{BUCKET, UNLINKED_BUCKET};
use api_http::blobs::{self, BlobRef, ensure_bucket};
use api_http::context::RequestContext;
use api_http::incoming::Incoming;
use api_http::request::Method;
use service::executor::CallError;

pub(super) async fn handle(key: &[u8], ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    for bucket in [BUCKET, UNLINKED_BUCKET] {
        let blob_ref = BlobRef::named(bucket, key);
        match ctx.request.method {
            Method::Get | Method::Head => blobs::get(blob_ref, ctx).await?,
            Method::Delete => blobs::delete(blob_ref, ctx).await?,
            _ => _ = ctx.response.status(405),
        }
        if !ctx.response.has_status(404) {
            return Ok(());
        }
    }
    ctx.response.status(404);
    Ok(())
}

/// PUT.
pub(super) async fn put(key: &[u8], ctx: &mut RequestContext<'_>, incoming: &mut Incoming) -> Result<(), CallError> {
    incoming.compute_md5();
    ensure_bucket(ctx, BUCKET).await?;
    blobs::put(BlobRef::named(BUCKET, key), ctx, incoming).await?;
    if ctx.response.has_status(204) {
        ctx.response.status(201);
    }
    Ok(())
}
