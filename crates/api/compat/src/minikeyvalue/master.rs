//! minikeyvalue's master: finds, stores, hides and removes keys.

use super::multipart::{self, MultipartUploads};
use super::placement::{path_of, volumes_of};
use super::{BUCKET, UNLINKED_BUCKET, is_permitted, listing, xml};
use crate::direct_reads;
use api_http::blobs::{self, BlobRef, MD5_FIELD, begin, ensure_bucket};
use api_http::context::RequestContext;
use api_http::incoming::Incoming;
use api_http::problem::unless_absent;
use api_http::request::Method;
use service::blob_io::volume::VolumeApi;
use service::executor::CallError;
use wire::value::Value;

/// The headers that identify a signed request of an S3 client. Such clients do not follow redirects.
const S3_HEADERS: [&str; 3] = ["x-amz-date", "x-amz-content-sha256", "amz-sdk-invocation-id"];

pub(super) async fn handle(
    key: &[u8],
    ctx: &mut RequestContext<'_>,
    uploads: &MultipartUploads,
) -> Result<(), CallError> {
    let method = ctx.request.method;
    match method {
        Method::Get if !ctx.request.query.is_empty() => return Box::pin(listing::handle(key, ctx)).await,
        Method::Get | Method::Head | Method::Rebalance if !is_permitted(ctx, b"HEAD", BUCKET, key) => {}
        Method::Unlink if !is_permitted(ctx, b"DEL", BUCKET, key) => {}
        Method::Get | Method::Head => return find(key, ctx).await,
        Method::Post => Box::pin(post(key, ctx, uploads)).await?,
        Method::Delete => _ = remove(key, ctx).await?,
        Method::Unlink => Box::pin(unlink(key, ctx)).await?,
        // Every volume has every key.
        Method::Rebalance => {
            let exists = md5_of(key, ctx).await?.is_some();
            ctx.response.status(if exists { 204 } else { 404 });
        }
        _ => {}
    }
    Ok(())
}

/// The MD5 of a key's value; empty if it is not known. `None` if there is no such key.
async fn md5_of(key: &[u8], ctx: &mut RequestContext<'_>) -> Result<Option<Vec<u8>>, CallError> {
    begin(BlobRef::named(BUCKET, key), ctx, b"HEAD");
    let Some(reply) = unless_absent(ctx.execute().await)? else { return Ok(None) };
    let head @ Value::Map(_) = Value::of_reply(&ctx.executor.replies()[reply]) else { return Ok(None) };
    let md5 = head.field("meta").and_then(|meta| meta.field(MD5_FIELD));
    Ok(Some(md5.map_or_default(Value::to_bytes)))
}

/// GET and HEAD.
async fn find(key: &[u8], ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let Some(md5) = md5_of(key, ctx).await? else {
        ctx.response.status(404);
        return Ok(());
    };
    let is_signed = S3_HEADERS.iter().any(|name| ctx.request.header(name).is_some());
    let mut host = ctx.request.host_name().to_owned();
    let mut ports = ctx.executor.server().settings.minikeyvalue_volume_ports();
    if !is_signed
        && !ports.is_empty()
        && let Some(holder) = Box::pin(direct_reads::find_volume(ctx, VolumeApi::Minikeyvalue, BUCKET, key)).await?
    {
        (host, ports) = (holder.host, holder.ports);
    }
    let volumes: Vec<String> = ports.into_iter().map(|port| format!("{host}:{port}")).collect();
    let volumes = volumes_of(key, &volumes);
    match volumes.first().filter(|_| !is_signed) {
        None => blobs::get(BlobRef::named(BUCKET, key), ctx).await?,
        Some(first) => _ = ctx.response.status(302).header("Location", format!("http://{first}{}", path_of(key))),
    }
    if !md5.is_empty() {
        ctx.response.header("Content-Md5", md5);
    }
    ctx.response.header("Key-Balance", "balanced").header("Key-Volumes", volumes.join(","));
    Ok(())
}

/// Leaves only the status of a response, and makes it that of minikeyvalue.
fn map_status(ctx: &mut RequestContext<'_>) {
    // The body names the quota, or says that the disk is full.
    if ctx.response.has_status(507) {
        return;
    }
    let status = match ctx.response.current_status() {
        // It was stored. Nothing is ever replaced.
        204 => 201,
        412 => 403,
        status => status,
    };
    ctx.response.status(status);
}

/// PUT.
pub(super) async fn put(
    key: &[u8],
    ctx: &mut RequestContext<'_>,
    incoming: &mut Incoming,
    uploads: &MultipartUploads,
) -> Result<(), CallError> {
    if incoming.length() == Some(0) {
        ctx.response.status(411);
        return Ok(());
    }
    if ctx.request.parameter("partNumber").is_some() {
        let is_permitted = is_permitted(ctx, b"CHECK", BUCKET, key);
        return if is_permitted { Box::pin(multipart::put(key, ctx, incoming, uploads)).await } else { Ok(()) };
    }
    incoming.compute_md5();
    let blob_ref = BlobRef::named(BUCKET, key).new_only();
    blobs::put(blob_ref, ctx, incoming).await?;
    if ctx.response.has_status(404) {
        // Nothing of the body was read for that.
        ensure_bucket(ctx, BUCKET).await?;
        blobs::put(blob_ref, ctx, incoming).await?;
    }
    stored(key, ctx).await
}

/// Responds after a value was stored or refused. What UNLINK has kept of the key goes.
async fn stored(key: &[u8], ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    map_status(ctx);
    if ctx.response.has_status(201) {
        delete(UNLINKED_BUCKET, key, ctx).await?;
    }
    Ok(())
}

/// Removes a blob. Returns whether it was there.
async fn delete(bucket: &[u8], key: &[u8], ctx: &mut RequestContext<'_>) -> Result<bool, CallError> {
    begin(BlobRef::named(bucket, key), ctx, b"DEL");
    let reply = unless_absent(ctx.execute().await)?;
    Ok(reply.is_some_and(|reply| ctx.executor.replies()[reply] == *b":1\r\n"))
}

/// DELETE. Returns the status.
async fn remove(key: &[u8], ctx: &mut RequestContext<'_>) -> Result<u16, CallError> {
    if !is_permitted(ctx, b"DEL", BUCKET, key) {
        return Ok(403);
    }
    let exists = delete(BUCKET, key, ctx).await? | delete(UNLINKED_BUCKET, key, ctx).await?;
    let status = if exists { 204 } else { 404 };
    ctx.response.status(status);
    Ok(status)
}

/// UNLINK: hides a key and keeps its value.
async fn unlink(key: &[u8], ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    if md5_of(key, ctx).await?.is_none() {
        ctx.response.status(404);
        return Ok(());
    }
    ensure_bucket(ctx, UNLINKED_BUCKET).await?;
    blobs::put_copy_of(BlobRef::named(UNLINKED_BUCKET, key), ctx, BlobRef::named(BUCKET, key)).await?;
    let status = ctx.response.current_status();
    if status == 204 {
        delete(BUCKET, key, ctx).await?;
    }
    ctx.response.status(status);
    Ok(())
}

/// POST: parts of uploads, and the removal of several keys.
async fn post(key: &[u8], ctx: &mut RequestContext<'_>, uploads: &MultipartUploads) -> Result<(), CallError> {
    if md5_of(key, ctx).await?.is_some() {
        ctx.response.status(403);
        return Ok(());
    }
    if ctx.request.query != "delete" && !is_permitted(ctx, b"CHECK", BUCKET, key) {
        return Ok(());
    }
    if ctx.request.query == "uploads" {
        multipart::begin(key, ctx, uploads);
        return Ok(());
    }
    let document = String::from_utf8_lossy(ctx.arguments.body()).into_owned();
    if ctx.request.query == "delete" {
        let Some(names) = xml::texts_of(&document, "Key") else {
            ctx.response.status(500);
            return Ok(());
        };
        ctx.response.status(204);
        for name in names {
            if remove(&[key, b"/", name.as_bytes()].concat(), ctx).await? != 204 {
                break;
            }
        }
        return Ok(());
    }
    let Some(Ok(upload)) = ctx.request.parameter("uploadId") else { return Ok(()) };
    let blob_ref = BlobRef::named(BUCKET, key).new_only();
    ensure_bucket(ctx, BUCKET).await?;
    if multipart::complete(key, blob_ref, ctx, uploads, &upload, &document).await? {
        stored(key, ctx).await?;
        ctx.response.body().extend_from_slice(b"<CompleteMultipartUploadResult></CompleteMultipartUploadResult>");
    }
    Ok(())
}
