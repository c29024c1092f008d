//! minikeyvalue's API, on ports of its own: a master, and volumes that have the values.
//!
//! ```text
//! PUT master/key ─► 201                                    blob `/key` in the bucket `minikeyvalue`
//! GET master/key ─► 302 ─► GET volume/sv03/d4/1d/L2tleQ==
//! UNLINK master/key ─► hidden: moved to the bucket `minikeyvalue-unlinked`, where DELETE finds it
//! ```
//! A key is the decoded path with its first slash. Every volume port has every value, so the ports only share the load.
//! Which of them a key is said to be on follows minikeyvalue's rule (`placement.rs`).
//!
//! | file | what it does |
//! |---|---|
//! | `master.rs` | answers at `minikeyvalue-port` |
//! | `listing.rs` | pages of keys, as JSON and as XML |
//! | `parts.rs` | uploads in parts |
//! | `volume.rs` | answers at `minikeyvalue-volume-ports` |
//! | `placement.rs` | volumes and paths of a key |
//! | `xml.rs` | reads the few documents that clients send |
//!
//! Deliberately not here: volumes that are other servers, and the directories that `mkv rebuild` reads.
//!
//! Source: minikeyvalue's published source and tests.

mod listing;
mod master;
pub mod parts;
mod placement;
mod volume;
mod xml;

use crate::apis::{Admitted, Api, Uploading, Visit};
use crate::auth::LoggedIn;
use crate::incoming::Incoming;
use crate::request::Method;
use base::DbId;
use config::Port;
use service::executor::{CallError, may};
use wire::http::percent_decode;
use wire::reply::Protocol;

/// The bucket with all values, and the one with those that UNLINK has hidden.
const BUCKET: &[u8] = b"minikeyvalue";
const UNLINKED_BUCKET: &[u8] = b"minikeyvalue-unlinked";
/// Longest document that a client sends: names of keys to delete, or numbers of parts.
const DOCUMENT_BYTES_MAX: usize = 4 << 20;

/// Decides whether to accept a request.
///
/// # Errors
/// The connection must end.
pub async fn admit(visit: &mut Visit<'_>) -> Result<Admitted, CallError> {
    // minikeyvalue has no users. Clients of S3 sign their requests with any key.
    let authorization = visit.request.header("authorization").filter(|header| !header.starts_with(b"AWS"));
    if visit.login.check(visit.executor, authorization).await? != LoggedIn::Yes {
        visit.answer.status(401).header("WWW-Authenticate", "Basic realm=\"larder\"");
        return Ok(Admitted::No);
    }
    let session = visit.executor.session();
    (session.protocol, session.db) = (Protocol::Resp3, DbId(0));
    Ok(match visit.request.method {
        Method::Put => Admitted::Streams(Uploading::Minikeyvalue),
        Method::Post => Admitted::Yes { api: Api::Minikeyvalue, body_bytes_max: DOCUMENT_BYTES_MAX, may_wait: false },
        _ => Admitted::Yes { api: Api::Minikeyvalue, body_bytes_max: 0, may_wait: false },
    })
}

/// Answers a request without a value.
///
/// # Errors
/// The connection must end.
pub async fn answer(visit: &mut Visit<'_>) -> Result<(), CallError> {
    match key(visit) {
        None => Ok(()),
        Some(key) if visit.port == Port::MinikeyvalueVolume => volume::answer(&key, visit).await,
        Some(key) => master::answer(&key, visit).await,
    }
}

/// Answers PUT.
///
/// # Errors
/// The connection must end.
pub async fn receive(visit: &mut Visit<'_>, incoming: &mut Incoming) -> Result<(), CallError> {
    if visit.request.header("x-amz-decoded-content-length").is_some() {
        incoming.unwrap_chunks();
    }
    match key(visit) {
        None => Ok(()),
        Some(key) if visit.port == Port::MinikeyvalueVolume => volume::put(&key, visit, incoming).await,
        Some(key) => master::put(&key, visit, incoming).await,
    }
}

/// Whether the user may run this subcommand of BLOB on a key. If not, answers with 403.
fn is_permitted(visit: &mut Visit<'_>, subcommand: &[u8], bucket: &[u8], key: &[u8]) -> bool {
    let is_permitted = may(visit.executor.session(), &[b"BLOB", subcommand, bucket, key]);
    if !is_permitted {
        visit.answer.status(403);
    }
    is_permitted
}

/// The key in the path. `None` if that names none; the answer says so.
fn key(visit: &mut Visit<'_>) -> Option<Vec<u8>> {
    let mut path = Vec::new();
    if percent_decode(visit.request.path.as_bytes(), &mut path).is_none() {
        visit.answer.status(400);
        return None;
    }
    if visit.port != Port::MinikeyvalueVolume {
        return Some(path);
    }
    let key = placement::key_at(&path);
    if key.is_none() {
        visit.answer.status(404);
    }
    key
}
