//! minikeyvalue's master: finds, stores, hides and removes keys.

use super::parts;
use super::placement::{path_of, volumes_of};
use super::{BUCKET, UNLINKED_BUCKET, is_permitted, listing, xml};
use crate::apis::Visit;
use crate::incoming::Incoming;
use crate::problem::unless_absent;
use crate::request::Method;
use crate::v1::blobs::{self, BlobPlace, MD5_FIELD, begin, ensure_bucket};
use service::executor::CallError;
use wire::value::Value;

/// The headers that tell a signed request of a client of S3. Such clients do not follow redirects.
const S3_HEADERS: [&str; 3] = ["x-amz-date", "x-amz-content-sha256", "amz-sdk-invocation-id"];

pub(super) async fn answer(key: &[u8], visit: &mut Visit<'_>) -> Result<(), CallError> {
    let method = visit.request.method;
    match method {
        Method::Get if !visit.request.query.is_empty() => return Box::pin(listing::answer(key, visit)).await,
        Method::Get | Method::Head | Method::Rebalance if !is_permitted(visit, b"HEAD", BUCKET, key) => {}
        Method::Unlink if !is_permitted(visit, b"DEL", BUCKET, key) => {}
        Method::Get | Method::Head => return find(key, visit).await,
        Method::Post => Box::pin(post(key, visit)).await?,
        Method::Delete => _ = remove(key, visit).await?,
        Method::Unlink => Box::pin(unlink(key, visit)).await?,
        // Every volume has every key.
        Method::Rebalance => {
            let is_there = md5_of(key, visit).await?.is_some();
            visit.answer.status(if is_there { 204 } else { 404 });
        }
        _ => {}
    }
    Ok(())
}

/// The MD5 of a key's value; empty if it is not known. `None` if there is no such key.
async fn md5_of(key: &[u8], visit: &mut Visit<'_>) -> Result<Option<Vec<u8>>, CallError> {
    begin(BlobPlace::named(BUCKET, key), visit, b"HEAD");
    let Some(reply) = unless_absent(visit.execute().await)? else { return Ok(None) };
    let Value::Map(facts) = Value::of_reply(&visit.executor.replies()[reply]) else { return Ok(None) };
    let fields = facts.into_iter().find_map(|(name, value)| match value {
        Value::Map(fields) if name.as_bytes() == Some(b"meta") => Some(fields),
        _ => None,
    });
    let md5 = fields.into_iter().flatten().find(|(name, _)| name.as_bytes() == Some(MD5_FIELD));
    Ok(Some(md5.and_then(|(_, value)| value.as_bytes().map(<[u8]>::to_vec)).unwrap_or_default()))
}

/// GET and HEAD.
async fn find(key: &[u8], visit: &mut Visit<'_>) -> Result<(), CallError> {
    let Some(md5) = md5_of(key, visit).await? else {
        visit.answer.status(404);
        return Ok(());
    };
    let host = visit.request.host_name();
    let ports = visit.executor.server().settings.minikeyvalue_volume_ports();
    let volumes: Vec<String> = ports.into_iter().map(|port| format!("{host}:{port}")).collect();
    let volumes = volumes_of(key, &volumes);
    let is_signed = S3_HEADERS.iter().any(|name| visit.request.header(name).is_some());
    match volumes.first().filter(|_| !is_signed) {
        None => Box::pin(blobs::get(BlobPlace::named(BUCKET, key), visit)).await?,
        Some(first) => _ = visit.answer.status(302).header("Location", format!("http://{first}{}", path_of(key))),
    }
    if !md5.is_empty() {
        visit.answer.header("Content-Md5", md5);
    }
    visit.answer.header("Key-Balance", "balanced").header("Key-Volumes", volumes.join(","));
    Ok(())
}

/// Leaves only the status of an answer, and makes it that of minikeyvalue.
fn bare(visit: &mut Visit<'_>) {
    let status = match visit.answer.status_now() {
        // It was stored. Nothing is ever replaced.
        204 => 201,
        412 => 403,
        status => status,
    };
    visit.answer.status(status);
}

/// PUT.
pub(super) async fn put(key: &[u8], visit: &mut Visit<'_>, incoming: &mut Incoming) -> Result<(), CallError> {
    if incoming.length() == Some(0) {
        visit.answer.status(411);
        return Ok(());
    }
    if visit.request.parameter("partNumber").is_some() {
        let is_permitted = is_permitted(visit, b"CHECK", BUCKET, key);
        return if is_permitted { Box::pin(parts::put(key, visit, incoming)).await } else { Ok(()) };
    }
    incoming.add_up_md5();
    let place = BlobPlace::named(BUCKET, key).new_only();
    blobs::put(place, visit, incoming).await?;
    if visit.answer.has_status(404) {
        // Nothing of the body was read for that.
        ensure_bucket(visit, BUCKET).await?;
        blobs::put(place, visit, incoming).await?;
    }
    stored(key, visit).await
}

/// Answers after a value was stored or refused. What UNLINK has kept of the key goes.
async fn stored(key: &[u8], visit: &mut Visit<'_>) -> Result<(), CallError> {
    bare(visit);
    if visit.answer.has_status(201) {
        delete(UNLINKED_BUCKET, key, visit).await?;
    }
    Ok(())
}

/// Removes a blob. Returns whether it was there.
async fn delete(bucket: &[u8], key: &[u8], visit: &mut Visit<'_>) -> Result<bool, CallError> {
    begin(BlobPlace::named(bucket, key), visit, b"DEL");
    let reply = unless_absent(visit.execute().await)?;
    Ok(reply.is_some_and(|reply| visit.executor.replies()[reply] == *b":1\r\n"))
}

/// DELETE. Returns the status.
async fn remove(key: &[u8], visit: &mut Visit<'_>) -> Result<u16, CallError> {
    if !is_permitted(visit, b"DEL", BUCKET, key) {
        return Ok(403);
    }
    let is_there = delete(BUCKET, key, visit).await? | delete(UNLINKED_BUCKET, key, visit).await?;
    let status = if is_there { 204 } else { 404 };
    visit.answer.status(status);
    Ok(status)
}

/// UNLINK: hides a key and keeps its value.
async fn unlink(key: &[u8], visit: &mut Visit<'_>) -> Result<(), CallError> {
    if md5_of(key, visit).await?.is_none() {
        visit.answer.status(404);
        return Ok(());
    }
    ensure_bucket(visit, UNLINKED_BUCKET).await?;
    blobs::put_copy_of(BlobPlace::named(UNLINKED_BUCKET, key), visit, BlobPlace::named(BUCKET, key)).await?;
    let status = visit.answer.status_now();
    if status == 204 {
        delete(BUCKET, key, visit).await?;
    }
    visit.answer.status(status);
    Ok(())
}

/// POST: parts of uploads, and the removal of several keys.
async fn post(key: &[u8], visit: &mut Visit<'_>) -> Result<(), CallError> {
    if md5_of(key, visit).await?.is_some() {
        visit.answer.status(403);
        return Ok(());
    }
    if visit.request.query != "delete" && !is_permitted(visit, b"CHECK", BUCKET, key) {
        return Ok(());
    }
    if visit.request.query == "uploads" {
        parts::begin(key, visit);
        return Ok(());
    }
    let document = String::from_utf8_lossy(visit.arguments.body()).into_owned();
    if visit.request.query == "delete" {
        let Some(names) = xml::texts_of(&document, "Key") else {
            visit.answer.status(500);
            return Ok(());
        };
        visit.answer.status(204);
        for name in names {
            if remove(&[key, b"/", name.as_bytes()].concat(), visit).await? != 204 {
                break;
            }
        }
        return Ok(());
    }
    let Some(Ok(upload)) = visit.request.parameter("uploadId") else { return Ok(()) };
    let place = BlobPlace::named(BUCKET, key).new_only();
    ensure_bucket(visit, BUCKET).await?;
    if parts::complete(key, place, visit, &upload, &document).await? {
        stored(key, visit).await?;
        visit.answer.body().extend_from_slice(b"<CompleteMultipartUploadResult></CompleteMultipartUploadResult>");
    }
    Ok(())
}
