//! Multipart uploads, as some S3 clients send them to minikeyvalue.
//!
//! Each part is in files without a name. When the upload is completed, its parts are copied into one file after the
//! other, because the MD5 of a value needs all its bytes in their order. A restart forgets uploads, as minikeyvalue's
//! did.

use super::xml::texts_of;
use api_http::blobs::{self, BlobRef};
use api_http::context::RequestContext;
use api_http::incoming::Incoming;
use parking_lot::Mutex;
use service::blob_io::{Md5, Unnamed, random_id};
use service::executor::CallError;
use service::tasks::run_blocking;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Most uploads at a time, and how long one is kept without a new part.
const UPLOADS_MAX: usize = 1_000;
const IDLE_MAX: Duration = Duration::from_hours(24);

/// Uploads that are not complete, by their ids.
#[derive(Default)]
pub struct MultipartUploads(Mutex<BTreeMap<Vec<u8>, Upload>>);

struct Upload {
    /// Permissions are checked for the key of a request, so the upload is found only under its own.
    key: Vec<u8>,
    parts: BTreeMap<u32, Vec<Unnamed>>,
    touched: Instant,
}

impl MultipartUploads {
    /// Whether there is an upload with this id for this key.
    fn has(&self, id: &[u8], key: &[u8]) -> bool {
        self.0.lock().get(id).is_some_and(|upload| upload.key == key)
    }
}

/// POST `?uploads`.
pub(super) fn begin(key: &[u8], ctx: &mut RequestContext<'_>, uploads: &MultipartUploads) {
    let server = ctx.executor.server();
    let id = random_id(server).to_string();
    let mut uploads = uploads.0.lock();
    uploads.retain(|_, upload| upload.touched.elapsed() < IDLE_MAX);
    if UPLOADS_MAX <= uploads.len() {
        ctx.response.status(503);
        return;
    }
    uploads
        .insert(id.clone().into_bytes(), Upload { key: key.to_vec(), parts: BTreeMap::new(), touched: Instant::now() });
    drop(uploads);
    let body = ctx.response.status(200).body();
    body.extend_from_slice(
        format!("<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>").as_bytes(),
    );
}

/// PUT `?partNumber=n&uploadId=u`.
pub(super) async fn put(
    key: &[u8],
    ctx: &mut RequestContext<'_>,
    incoming: &mut Incoming,
    uploads: &MultipartUploads,
) -> Result<(), CallError> {
    let parameter = |name| ctx.request.parameter(name).and_then(Result::ok).unwrap_or_default();
    let (upload, number) = (parameter("uploadId"), parameter("partNumber"));
    let number = str::from_utf8(&number).ok().and_then(|number| number.parse().ok());

    let (Some(number), true) = (number, uploads.has(&upload, key)) else {
        ctx.response.status(403);
        return Ok(());
    };
    let Some(files) = blobs::receive_files(ctx, incoming).await? else { return Ok(()) };
    let replaced = {
        let mut uploads = uploads.0.lock();
        match uploads.get_mut(&upload) {
            Some(upload) => {
                upload.touched = Instant::now();
                upload.parts.insert(number, files)
            }
            // It was completed meanwhile.
            None => Some(files),
        }
    };
    run_blocking(move || drop(replaced)).await;
    ctx.response.status(200);
    Ok(())
}

/// POST `?uploadId=u`. Returns whether the value was received whole. If not, the error response is set.
pub(super) async fn complete(
    key: &[u8],
    blob_ref: BlobRef<'_>,
    ctx: &mut RequestContext<'_>,
    uploads: &MultipartUploads,
    upload: &[u8],
    document: &str,
) -> Result<bool, CallError> {
    let upload = if uploads.has(upload, key) { uploads.0.lock().remove(upload) } else { None };
    let numbers = texts_of(document, "PartNumber");
    let (Some(upload), Some(numbers)) = (upload, &numbers) else {
        ctx.response.status(if numbers.is_some() { 403 } else { 500 });
        return Ok(false);
    };
    let mut parts = upload.parts;
    let numbers = numbers.iter().map(|number| parts.remove(&number.trim().parse::<u32>().ok()?));
    let Some(files) = numbers.collect::<Option<Vec<_>>>() else {
        ctx.response.status(403);
        return Ok(false);
    };
    let files: Vec<Unnamed> = files.into_iter().flatten().collect();
    let joined = ctx.executor.server().blob_io().concatenate(files, Md5::new()).await;
    match joined {
        Ok((joined, md5)) => {
            blobs::put_files(blob_ref.with_md5(base::hex::encode_array::<32>(&md5.finish())), ctx, joined).await?;
            Ok(true)
        }
        Err(error) => {
            tracing::error!(%error, "cannot concatenate the parts of a multipart upload");
            ctx.response.status(500);
            Ok(false)
        }
    }
}
