//! minikeyvalue's API, on ports of its own: a master, and volumes that have the values.
//!
//! ```text
//! PUT master/key ─► 201                                    blob `/key` in the bucket `minikeyvalue`
//! GET master/key ─► 302 ─► GET volume/sv03/d4/1d/L2tleQ==
//! UNLINK master/key ─► hidden: moved to the bucket `minikeyvalue-unlinked`, where DELETE finds it
//! ```
//! A key is the decoded path with its first slash. Every volume port has every value, so the ports only share the load.
//! The master assigns keys to ports with minikeyvalue's algorithm (`placement.rs`).
//!
//! | file | what it does |
//! |---|---|
//! | `master.rs` | serves `minikeyvalue-port` |
//! | `listing.rs` | pages of keys, as JSON and as XML |
//! | `multipart.rs` | multipart uploads |
//! | `volume.rs` | serves `minikeyvalue-volume-ports` |
//! | `placement.rs` | volumes and paths of a key |
//! | `xml.rs` | reads the few documents that clients send |
//!
//! Deliberately not here: volumes that are other servers, and the directories that `mkv rebuild` reads.
//!
//! Source: minikeyvalue's published source and tests.

mod listing;
mod master;
pub mod multipart;
mod placement;
mod volume;
mod xml;

use self::multipart::MultipartUploads;
use api_http::auth::AuthResult;
use api_http::context::{Admission, RequestContext};
use api_http::incoming::Incoming;
use api_http::request::{Method, Request};
use base::DbId;
use config::Port;
use service::executor::{CallError, may};
use wire::http::percent_decode;
use wire::reply::Protocol;

/// The bucket with all values, and the one with those that UNLINK has hidden.
pub(super) const BUCKET: &[u8] = b"minikeyvalue";
const UNLINKED_BUCKET: &[u8] = b"minikeyvalue-unlinked";
/// Longest document that a client sends: names of keys to delete, or numbers of parts.
const DOCUMENT_BYTES_MAX: usize = 4 << 20;

/// The credentials of a request. S3 signatures are ignored: minikeyvalue has no users, so S3 clients sign with any key.
pub(super) fn authorization<'r>(request: &Request<'r>) -> Option<&'r [u8]> {
    request.header("authorization").filter(|header| !header.starts_with(b"AWS"))
}

/// Decides whether to accept a request.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn admit(ctx: &mut RequestContext<'_>) -> Result<Admission<()>, CallError> {
    if ctx.login.check(ctx.executor, authorization(ctx.request)).await? != AuthResult::Yes {
        ctx.response.status(401).header("WWW-Authenticate", "Basic realm=\"larder\"");
        return Ok(Admission::No);
    }
    let session = ctx.executor.session();
    (session.protocol, session.db) = (Protocol::Resp3, DbId(0));
    Ok(match ctx.request.method {
        Method::Put => Admission::Streams,
        Method::Post => Admission::Yes { endpoint: (), body_bytes_max: DOCUMENT_BYTES_MAX, may_wait: false },
        _ => Admission::Yes { endpoint: (), body_bytes_max: 0, may_wait: false },
    })
}

/// Handles a request without a value.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn handle(ctx: &mut RequestContext<'_>, uploads: &MultipartUploads) -> Result<(), CallError> {
    match key(ctx) {
        None => Ok(()),
        Some(key) if ctx.port == Port::MinikeyvalueVolume => volume::handle(&key, ctx).await,
        Some(key) => master::handle(&key, ctx, uploads).await,
    }
}

/// Handles PUT.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn receive(
    ctx: &mut RequestContext<'_>,
    incoming: &mut Incoming,
    uploads: &MultipartUploads,
) -> Result<(), CallError> {
    if ctx.request.header("x-amz-decoded-content-length").is_some() {
        incoming.unwrap_chunks();
    }
    match key(ctx) {
        None => Ok(()),
        Some(key) if ctx.port == Port::MinikeyvalueVolume => volume::put(&key, ctx, incoming).await,
        Some(key) => master::put(&key, ctx, incoming, uploads).await,
    }
}

/// Whether the user may run this subcommand of BLOB on a key. If not, responds with 403.
fn is_permitted(ctx: &mut RequestContext<'_>, subcommand: &[u8], bucket: &[u8], key: &[u8]) -> bool {
    let is_permitted = may(ctx.executor.session(), &[b"BLOB", subcommand, bucket, key]);
    if !is_permitted {
        ctx.response.status(403);
    }
    is_permitted
}

/// The key in the path. `None` if that names none; the error response is set.
pub(super) fn key(ctx: &mut RequestContext<'_>) -> Option<Vec<u8>> {
    let mut path = Vec::new();
    if percent_decode(ctx.request.path.as_bytes(), &mut path).is_none() {
        ctx.response.status(400);
        return None;
    }
    if ctx.port != Port::MinikeyvalueVolume {
        return Some(path);
    }
    let key = placement::key_at(&path);
    if key.is_none() {
        ctx.response.status(404);
    }
    key
}
