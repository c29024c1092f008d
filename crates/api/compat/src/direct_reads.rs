//! Spreads the reads of kalavara and minikeyvalue clients over the members that store the blob files.
//!
//! ```text
//! GET master ─► leader: a member that has the files ─► redirect ─► GET its volume port ─► bytes from its disk
//! ```
//! A follower serves only what the leader has allowed (`service::blob_io::direct`). For anything else, including all
//! refusals, it forwards the connection to the leader.

use super::{kalavara, minikeyvalue};
use api_http::auth::{AuthResult, credentials};
use api_http::blobs::{self, BlobRef};
use api_http::context::RequestContext;
use api_http::request::{Method, Request};
use config::Port;
use service::Server;
use service::blob_io::blob_info::BlobInfo;
use service::blob_io::volume::{MemberVolume, VolumeApi};
use service::executor::{CallError, OrEnded, may};
use service::socket::End;
use std::sync::Arc;
use wire::value::Value;

/// Whether this is a follower that may be able to serve the request from its own disk.
#[inline]
pub fn applies(server: &Server, port: Port, request: &Request<'_>) -> bool {
    let is_read = match port {
        Port::KalavaraVolume => request.method == Method::Get,
        Port::MinikeyvalueVolume => matches!(request.method, Method::Get | Method::Head),
        _ => false,
    };
    is_read && server.must_forward() && server.direct_reads().is_some()
}

/// Serves a request for which [`applies`] is true.
///
/// # Errors
/// `NotLeader` if the leader must serve it.
pub async fn serve(ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    try_serve(ctx).await.ok_or_else(|| End::NotLeader.into())
}

async fn try_serve(ctx: &mut RequestContext<'_>) -> Option<()> {
    let (bucket, name, authorization) = if ctx.port == Port::KalavaraVolume {
        (kalavara::BUCKET, kalavara::key_of(ctx.request.path).to_vec(), ctx.request.header("authorization"))
    } else {
        (minikeyvalue::BUCKET, minikeyvalue::key(ctx)?, minikeyvalue::authorization(ctx.request))
    };
    let login = match authorization {
        Some(header) => Some(credentials(header)?),
        // As on a forwarded connection, both nodes must allow anonymous clients.
        None if ctx.login.check(ctx.executor, None).await.ok()? == AuthResult::Yes => None,
        None => return None,
    };
    let (server, login) = (Arc::clone(ctx.executor.server()), login.as_ref());
    let login = login.map(|(user, password)| [&user[..], &password[..]]);
    let (blob, pins) = server.direct_reads()?.open(ctx.executor.client().address(), login, bucket, &name).await?;
    if ctx.port == Port::KalavaraVolume && kalavara::master::is_on_foreign_volume(&blob) {
        return None;
    }
    if let Some(part) = blobs::describe(ctx, &blob) {
        let reader = server.blob_io().read(pins, blob.blob_files, part.clone()).await.ok()?;
        ctx.response.announce(part.end - part.start).stream_blob(reader);
    }
    Some(())
}

/// The member to which a master redirects a read. Returns `None` if no member is better than any other.
pub(super) async fn find_volume(
    ctx: &mut RequestContext<'_>,
    api: VolumeApi,
    bucket: &[u8],
    name: &[u8],
) -> Result<Option<MemberVolume>, CallError> {
    let server = Arc::clone(ctx.executor.server());
    let Some(direct_reads) = server.direct_reads() else { return Ok(None) };
    if !may(ctx.executor.session(), &[b"BLOB", b"OPEN", bucket, name]) {
        return Ok(None);
    }
    blobs::begin(BlobRef::named(bucket, name), ctx, b"OPEN");
    let Ok(reply) = ctx.execute().await.or_ended()? else { return Ok(None) };
    let blob = BlobInfo::of(&Value::of_reply(&ctx.executor.replies()[reply]));
    Ok(direct_reads.find_volume(api, &blob).await)
}

/// Closes a forwarded connection to a volume port after this response, if it sends blob files. The connection would stay
/// on the leader, and so would all further reads.
pub fn end_forwarding(ctx: &mut RequestContext<'_>) {
    let is_volume = matches!(ctx.port, Port::KalavaraVolume | Port::MinikeyvalueVolume);
    if is_volume
        && ctx.response.streams_blob()
        && ctx.executor.session().hops != 0
        && ctx.executor.server().direct_reads().is_some()
    {
        ctx.response.close();
    }
}
