//! kalavara's master: redirects each client to the volume that has its key.
//!
//! Our own volume has a value before its key is known, because both are one blob. A foreign volume gets the value from
//! the client, which the master cannot see. So the key is known as soon as the client was sent there, as in kalavara,
//! and the volume says whether it has the value. An empty blob that names the volume stands for such a key.
//!
//! Deliberately not here: asking volumes. Their addresses come from clients, and our server never calls them.

use super::volumes::{self, Volume, Volumes, VolumesLock};
use super::{BUCKET, Endpoint, NOT_ALLOWED, NOT_FOUND, PREFIX, key_of, respond};
use crate::direct_reads;
use api_http::blobs::{BlobRef, begin, ensure_bucket};
use api_http::context::{Admission, RequestContext};
use api_http::incoming::{BodyError, Incoming};
use api_http::problem::{refuse, unless_absent};
use api_http::request::Method;
use config::SettingId;
use service::blob_io::blob_info::BlobInfo;
use service::blob_io::volume::VolumeApi;
use service::executor::CallError;
use wire::value::Value;

/// A client sends its value to the master first. So much of it is read, so that the connection can go on.
const DISCARDED_BYTES_MAX: u64 = 1 << 20;
const VOLUME_PATH: &str = "add-volume";

/// The field of a blob that stands for a value on a foreign volume.
const VOLUME_FIELD: &str = "volume";

/// Where a key is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Nowhere,
    /// On our own volume.
    Here,
    /// On this foreign one.
    At(String),
}

pub(super) fn admit(ctx: &mut RequestContext<'_>) -> Admission<Endpoint> {
    let path = ctx.request.path;
    let yes = |endpoint, body_bytes_max| Admission::Yes { endpoint, body_bytes_max, may_wait: false };
    let refusal = match (path.strip_prefix(PREFIX), path.strip_prefix("/admin/"), ctx.request.method) {
        (Some(_), _, Method::Get) => return yes(Endpoint::Find, 0),
        (Some(_), _, Method::Delete) => return yes(Endpoint::Delete, 0),
        (Some(_), _, Method::Put | Method::Post) => return Admission::Streams,
        (_, Some(VOLUME_PATH), Method::Post) => return yes(Endpoint::AddVolume, volumes::URL_BYTES_MAX),
        (Some(_), ..) | (_, Some(VOLUME_PATH), _) => NOT_ALLOWED,
        (_, Some(_), _) => NOT_FOUND,
        _ => (404, "Path not found"),
    };
    respond(ctx, refusal);
    Admission::No
}

/// Looks a key up.
pub(super) async fn locate(ctx: &mut RequestContext<'_>) -> Result<Found, CallError> {
    begin(BlobRef::named(BUCKET, key_of(ctx.request.path)), ctx, b"HEAD");
    let Some(reply) = unless_absent(ctx.execute().await)? else { return Ok(Found::Nowhere) };
    let head = Value::of_reply(&ctx.executor.replies()[reply]);
    let volume = head.field("meta").and_then(|meta| meta.field(VOLUME_FIELD));
    Ok(match volume.and_then(Value::as_bytes) {
        None => Found::Here,
        Some(url) => Found::At(String::from_utf8_lossy(url).into_owned()),
    })
}

/// The address of our own volume, as the client reaches it. `None` if it has no port.
fn own_volume(ctx: &RequestContext<'_>) -> Option<String> {
    let port = ctx.executor.server().settings.number(const { SettingId::of("kalavara-volume-port") });
    (port != 0).then(|| format!("http://{}:{port}", ctx.request.host_name()))
}

/// As [`own_volume`], but in a cluster the volume of a member that stores the value.
async fn volume_for_read(ctx: &mut RequestContext<'_>) -> Result<Option<String>, CallError> {
    let Some(own) = own_volume(ctx) else { return Ok(None) };
    let holder = direct_reads::find_volume(ctx, VolumeApi::Kalavara, BUCKET, key_of(ctx.request.path)).await?;
    Ok(Some(holder.map_or(own, |holder| format!("http://{}:{}", holder.host, holder.ports[0]))))
}

/// Whether a blob only stands for a value on a foreign volume.
pub fn is_on_foreign_volume(blob: &BlobInfo) -> bool {
    blob.fields.iter().any(|(name, _)| name == VOLUME_FIELD.as_bytes())
}

fn redirect(ctx: &mut RequestContext<'_>, volume: &str, query: &str) {
    let key = key_of(ctx.request.path);
    ctx.response.status(307).header("Location", [volume.as_bytes(), b"/", key, query.as_bytes()].concat());
}

/// GET.
pub(super) async fn find(ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let volume = match locate(ctx).await? {
        Found::Nowhere => None,
        Found::Here => Box::pin(volume_for_read(ctx)).await?,
        Found::At(volume) => Some(volume),
    };
    match volume {
        Some(volume) => redirect(ctx, &volume, ""),
        None => respond(ctx, NOT_FOUND),
    }
    Ok(())
}

/// PUT and POST. The value goes to the volume, so what comes of it here is not kept.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn receive(
    ctx: &mut RequestContext<'_>,
    incoming: &mut Incoming,
    lock: &VolumesLock,
) -> Result<(), CallError> {
    let volume = match locate(ctx).await? {
        Found::Nowhere => choose(ctx, lock).await?,
        Found::Here => own_volume(ctx),
        Found::At(volume) => Some(volume),
    };
    let (mut part, mut bytes) = (Vec::new(), 0);
    while !incoming.awaits_continue() && !incoming.is_done() && bytes <= DISCARDED_BYTES_MAX {
        match incoming.next(ctx.socket, &mut part).await {
            Ok(()) => bytes += part.len() as u64,
            Err(BodyError::Disconnected(end)) => return Err(end.into()),
            Err(BodyError::TooSlow | BodyError::Syntax) => break,
        }
    }
    match volume {
        Some(volume) => redirect(ctx, &volume, ""),
        None if ctx.response.has_status(200) => respond(ctx, (503, "Service unavailable")),
        None => {}
    }
    Ok(())
}

/// The volume for a new key: a random one, of which those with fewer keys are likelier. `None` if there is none.
async fn choose(ctx: &mut RequestContext<'_>, lock: &VolumesLock) -> Result<Option<String>, CallError> {
    let _turn = lock.lock().await;
    let own = own_volume(ctx);
    let mut volumes = Volumes::read(ctx).await?;
    if volumes.0.is_empty() {
        return Ok(own);
    }
    // The counts are in a blob, which clients can write.
    let foreign_count = volumes.0.iter().map(|volume| volume.key_count).fold(0, u64::saturating_add);
    if let Some(url) = own.clone() {
        let key_count = bucket_count(ctx).await?.saturating_sub(foreign_count);
        volumes.0.push(Volume { url, key_count });
    }
    let mut random = [0; 8];
    ctx.executor.server().host().fill_secret(&mut random);
    let index = volumes.draw(u64::from_le_bytes(random));
    let url = volumes.0[index].url.clone();
    if own.is_some() {
        let last = volumes.0.pop();
        if last.is_some_and(|last| last.url == url) {
            return Ok(own);
        }
    }
    volumes.0[index].key_count = volumes.0[index].key_count.saturating_add(1);
    ensure_bucket(ctx, BUCKET).await?;
    begin(BlobRef::named(BUCKET, key_of(ctx.request.path)), ctx, b"PUT");
    ctx.arguments.add(b"").add(b"META").add(VOLUME_FIELD.as_bytes()).add(url.as_bytes());
    ctx.execute().await?;
    volumes.write_counts(ctx).await?;
    Ok(Some(url))
}

async fn bucket_count(ctx: &mut RequestContext<'_>) -> Result<u64, CallError> {
    ctx.arguments.begin(b"BLOB").add(b"STAT").add(BUCKET);
    let Some(reply) = unless_absent(ctx.execute().await)? else { return Ok(0) };
    Ok(Value::of_reply(&ctx.executor.replies()[reply]).field("blobs").map_or(0, Value::integer) as u64)
}

/// DELETE.
pub(super) async fn delete(ctx: &mut RequestContext<'_>, lock: &VolumesLock) -> Result<(), CallError> {
    let _turn = lock.lock().await;
    let (volume, query) = match locate(ctx).await? {
        Found::Nowhere => (None, ""),
        // Our volume only confirms it.
        Found::Here => (own_volume(ctx), "?gone"),
        Found::At(volume) => {
            let mut volumes = Volumes::read(ctx).await?;
            if let Some(known) = volumes.0.iter_mut().find(|known| known.url == volume) {
                known.key_count = known.key_count.saturating_sub(1);
                volumes.write_counts(ctx).await?;
            }
            (Some(volume), "")
        }
    };
    let Some(volume) = volume else {
        respond(ctx, NOT_FOUND);
        return Ok(());
    };
    begin(BlobRef::named(BUCKET, key_of(ctx.request.path)), ctx, b"DEL");
    unless_absent(ctx.execute().await)?;
    redirect(ctx, &volume, query);
    Ok(())
}

/// POST `/admin/add-volume`.
pub(super) async fn add_volume(ctx: &mut RequestContext<'_>, lock: &VolumesLock) -> Result<(), CallError> {
    let url = String::from_utf8_lossy(ctx.arguments.body()).trim().trim_end_matches('/').to_owned();
    let hosts = ctx.executor.server().settings.text(const { SettingId::of("kalavara-volume-hosts") });
    let is_forwarded = ["forwarded", "x-forwarded-for", "via"].iter().any(|name| ctx.request.header(name).is_some());
    let sender = ctx.socket.peer().filter(|_| !is_forwarded);
    if let Err(why) = volumes::ensure_allowed(&url, sender, &hosts) {
        refuse(ctx.response, 403, why);
        return Ok(());
    }
    let _turn = lock.lock().await;
    let mut volumes = Volumes::read(ctx).await?;
    if own_volume(ctx).as_ref() == Some(&url) || volumes.0.iter().any(|known| known.url == url) {
        respond(ctx, (200, "Skipping duplicate volume server"));
        return Ok(());
    }
    if volumes::VOLUMES_MAX <= volumes.0.len() {
        refuse(ctx.response, 403, "there are too many volumes");
        return Ok(());
    }
    volumes.0.push(Volume { url, key_count: 0 });
    ensure_bucket(ctx, volumes::BUCKET).await?;
    volumes.write(ctx).await?;
    respond(ctx, (200, "Volume added"));
    Ok(())
}
