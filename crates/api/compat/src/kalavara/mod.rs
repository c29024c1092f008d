//! kalavara's API, on two ports of its own: a master that knows where each value is, and a volume that has values.
//!
//! ```text
//! PUT master/store/key ─► 307 ─► PUT volume/key ─► blob `key` in the bucket `kalavara`
//! GET master/store/key ─► 307 ─► GET volume/key
//! ```
//! A key is the path as it was sent, without `/store/`, the query, and decoding. The master sends new keys to our
//! volume, if it has a port, or to one of those that have registered (`volumes.rs`).
//!
//! | file | what it does |
//! |---|---|
//! | `master.rs` | serves `kalavara-port` |
//! | `volume.rs` | serves `kalavara-volume-port`, and registers there |
//! | `volumes.rs` | the volumes that have registered, and who may register |
//!
//! Deliberately not here: kalavara's errors. Its volume answered 500 for an absent key.
//!
//! Source: kalavara's published source and tests.

pub mod master;
pub mod volume;
pub mod volumes;

use self::volumes::VolumesLock;
use api_http::auth::AuthResult;
use api_http::context::{Admission, RequestContext};
use base::DbId;
use config::Port;
use service::executor::CallError;
use wire::reply::Protocol;

/// The bucket with all values.
pub const BUCKET: &[u8] = b"kalavara";
const PREFIX: &str = "/store/";
const NOT_FOUND: (u16, &str) = (404, "Key not found");
/// As kalavara spells it.
const NOT_ALLOWED: (u16, &str) = (405, "Method not allowd");

/// What a request without a value does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// GET at the master.
    Find,
    /// DELETE at the master.
    Delete,
    /// A volume registers at the master.
    AddVolume,
    /// GET at the volume.
    Read,
    /// DELETE at the volume.
    Remove,
}

fn respond(ctx: &mut RequestContext<'_>, (status, text): (u16, &str)) {
    let response = ctx.response.status(status).header("Content-Type", "text/plain; charset=UTF-8");
    response.body().extend_from_slice(text.as_bytes());
}

/// Decides whether to accept a request.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn admit(ctx: &mut RequestContext<'_>) -> Result<Admission<Endpoint>, CallError> {
    if ctx.login.check(ctx.executor, ctx.request.header("authorization")).await? != AuthResult::Yes {
        respond(ctx, (401, "A user and a password are needed"));
        ctx.response.header("WWW-Authenticate", "Basic realm=\"larder\"");
        return Ok(Admission::No);
    }
    let session = ctx.executor.session();
    (session.protocol, session.db) = (Protocol::Resp3, DbId(0));
    Ok(if ctx.port == Port::KalavaraVolume { volume::admit(ctx) } else { master::admit(ctx) })
}

/// Handles a request without a value.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn handle(endpoint: Endpoint, ctx: &mut RequestContext<'_>, lock: &VolumesLock) -> Result<(), CallError> {
    match endpoint {
        Endpoint::Find => master::find(ctx).await,
        Endpoint::Delete => Box::pin(master::delete(ctx, lock)).await,
        Endpoint::AddVolume => Box::pin(master::add_volume(ctx, lock)).await,
        Endpoint::Read => Box::pin(volume::read(ctx)).await,
        Endpoint::Remove => Box::pin(volume::remove(ctx)).await,
    }
}

/// The key that a path names.
pub(super) fn key_of(path: &str) -> &[u8] {
    path.strip_prefix(PREFIX).or_else(|| path.strip_prefix('/')).unwrap_or(path).as_bytes()
}
