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
//! | `master.rs` | answers at `kalavara-port` |
//! | `volume.rs` | answers at `kalavara-volume-port`, and registers there |
//! | `volumes.rs` | the volumes that have registered, and who may register |
//!
//! Deliberately not here: kalavara's errors. Its volume answered 500 for an absent key.
//!
//! Source: kalavara's published source and tests.

pub mod master;
pub mod volume;
pub mod volumes;

use crate::apis::{Admitted, Visit};
use crate::auth::LoggedIn;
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
    Forget,
    /// A volume registers at the master.
    AddVolume,
    /// GET at the volume.
    Read,
    /// DELETE at the volume.
    Remove,
}

fn say(visit: &mut Visit<'_>, (status, text): (u16, &str)) {
    let answer = visit.answer.status(status).header("Content-Type", "text/plain; charset=UTF-8");
    answer.body().extend_from_slice(text.as_bytes());
}

/// Decides whether to accept a request.
///
/// # Errors
/// The connection must end.
pub async fn admit(visit: &mut Visit<'_>) -> Result<Admitted, CallError> {
    if visit.login.check(visit.executor, visit.request.header("authorization")).await? != LoggedIn::Yes {
        say(visit, (401, "A user and a password are needed"));
        visit.answer.header("WWW-Authenticate", "Basic realm=\"larder\"");
        return Ok(Admitted::No);
    }
    let session = visit.executor.session();
    (session.protocol, session.db) = (Protocol::Resp3, DbId(0));
    Ok(if visit.port == Port::KalavaraVolume { volume::admit(visit) } else { master::admit(visit) })
}

/// Answers a request without a value.
///
/// # Errors
/// The connection must end.
pub async fn answer(endpoint: Endpoint, visit: &mut Visit<'_>) -> Result<(), CallError> {
    match endpoint {
        Endpoint::Find => master::find(visit).await,
        Endpoint::Forget => Box::pin(master::forget(visit)).await,
        Endpoint::AddVolume => Box::pin(master::add_volume(visit)).await,
        Endpoint::Read => Box::pin(volume::read(visit)).await,
        Endpoint::Remove => Box::pin(volume::remove(visit)).await,
    }
}

/// The key that a path names.
fn key_of(path: &str) -> &[u8] {
    path.strip_prefix(PREFIX).or_else(|| path.strip_prefix('/')).unwrap_or(path).as_bytes()
}
