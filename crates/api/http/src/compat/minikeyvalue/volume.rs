//! minikeyvalue's volumes: the values, at the paths where its master would have put them in files.

use super::{BUCKET, UNLINKED_BUCKET};
use crate::apis::Visit;
use crate::incoming::Incoming;
use crate::request::Method;
use crate::v1::blobs::{self, BlobPlace, ensure_bucket};
use service::executor::CallError;

pub(super) async fn answer(key: &[u8], visit: &mut Visit<'_>) -> Result<(), CallError> {
    for bucket in [BUCKET, UNLINKED_BUCKET] {
        let place = BlobPlace::named(bucket, key);
        match visit.request.method {
            Method::Get | Method::Head => Box::pin(blobs::get(place, visit)).await?,
            Method::Delete => Box::pin(blobs::delete(place, visit)).await?,
            _ => _ = visit.answer.status(405),
        }
        if !visit.answer.has_status(404) {
            return Ok(());
        }
    }
    visit.answer.status(404);
    Ok(())
}

/// PUT.
pub(super) async fn put(key: &[u8], visit: &mut Visit<'_>, incoming: &mut Incoming) -> Result<(), CallError> {
    incoming.add_up_md5();
    ensure_bucket(visit, BUCKET).await?;
    blobs::put(BlobPlace::named(BUCKET, key), visit, incoming).await?;
    if visit.answer.has_status(204) {
        visit.answer.status(201);
    }
    Ok(())
}
