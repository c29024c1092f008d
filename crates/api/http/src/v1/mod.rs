//! The native API, `/v1`: keys and their values as resources, and any command.
//!
//! | file         | what it is                                                |
//! |--------------|-----------------------------------------------------------|
//! | `routes.rs`  | the table of all routes                                   |
//! | `route.rs`   | what a row of it consists of                              |
//! | `routing.rs` | finds the route of a request                              |
//! | `validation.rs` | refuses options that a route would ignore              |
//! | `run.rs`     | routes that run one command                               |
//! | `kv.rs`      | strings as raw bytes                                      |
//! | `jobs.rs`    | adding and taking jobs                                    |
//! | `job_stream.rs` | jobs as a stream                                       |
//! | `blobs.rs`   | blobs, of any size                                        |
//! | `blob_page.rs` | pages of their names                                    |
//! | `part_senders.rs` | who sends parts of uploads now                       |
//! | `command.rs` | any command as a JSON array, and several of them          |
//! | `body.rs`    | JSON to arguments                                         |
//! | `conditions.rs` | `If-Match` and `If-None-Match` of reads                |
//! | `reply.rs`   | replies to JSON                                           |
//! | `cors.rs`    | requests of pages from other origins                      |
//! | `subscribe.rs` | messages and changes of keys, as streams                |
//! | `openapi.rs` | the API's description, computed from the tables           |
//! | `page.rs`    | the description as a page                                 |
//!
//! Deliberately not here: what commands do, and which user may run them.

mod blob_page;
pub mod blobs;
mod body;
mod command;
pub mod conditions;
mod cors;
pub mod job_stream;
mod jobs;
mod kv;
mod openapi;
mod page;
mod part_senders;
pub mod reply;
mod route;
pub mod routes;
pub mod routing;
mod run;
mod subscribe;
mod validation;

use crate::apis::{Admitted, Api, Uploading, Visit};
use crate::auth::LoggedIn;
use crate::events::Events;
use crate::incoming::Incoming;
use crate::problem::{refuse, refuse_error};
use crate::request::Method;
use base::{DB_COUNT, DbId};
use blobs::BlobPlace;
use commands::engine::level::Level;
use routes::Action;
use routing::Match;
pub use routing::{RouteMatch, changes_by_get, only_reads};
use service::executor::{CallError, OrEnded};
use std::pin::pin;
use wire::reply::Protocol;

/// Decides whether to accept a request: checks its path, user and database.
///
/// # Errors
/// The connection must end.
#[inline]
pub async fn admit(visit: &mut Visit<'_>) -> Result<Admitted, CallError> {
    let Some(found) = find(visit) else {
        cors::allow(visit);
        return Ok(Admitted::No);
    };
    let is_let_in =
        visit.login.is_known(visit.executor, visit.request.header("authorization")) || Box::pin(log_in(visit)).await?;
    if is_let_in
        && passes(validation::check_head(found.route(), visit.request), visit)
        && select(visit)
        && understands_sync(found, visit)
        && set_level(visit)
        && takes_body(found, visit)
    {
        if matches!(found.route().action, Action::BlobPut) {
            return Ok(Admitted::Streams(Uploading::V1(found)));
        }
        let body_bytes_max = visit.executor.server().settings.bulk_bytes_max();
        return Ok(Admitted::Yes { api: Api::V1(found), body_bytes_max, may_wait: found.route().may_wait });
    }
    cors::allow(visit);
    Ok(Admitted::No)
}

/// The route of a request. If there is none, the answer says why.
fn find(visit: &mut Visit<'_>) -> Option<RouteMatch> {
    let (method, path) = (visit.request.method, visit.request.path);
    match routing::find(method, path) {
        Match::Found(found) => Some(found),
        Match::OtherMethods(methods) => {
            let names: Vec<&str> = methods.iter().map(|method| method.name()).collect();
            let names = names.join(", ");
            if method == Method::Options {
                visit.answer.status(204).header("allow", &names);
                cors::allow_methods(visit, &names);
                return None;
            }
            let detail = format!("{} is not for this path, which takes {names}", method.name());
            refuse(visit.answer, 405, &detail).header("allow", names);
            None
        }
        Match::Nothing => {
            let hint = if path.starts_with("/v1/blobs/") {
                "a blob is /v1/blobs/BUCKET/NAME"
            } else {
                "a slash within a key is written %2F"
            };
            refuse(visit.answer, 404, &format!("no such path: {path} ({hint})"));
            None
        }
    }
}

/// Sets the session's user to that of the request. Returns false if that fails; the answer says why.
async fn log_in(visit: &mut Visit<'_>) -> Result<bool, CallError> {
    let detail = match visit.login.check(visit.executor, visit.request.header("authorization")).await? {
        LoggedIn::Yes => return Ok(true),
        LoggedIn::Missing => "this server asks for a user and a password",
        LoggedIn::Wrong => "the Authorization header is not a user's of this server: Basic, or Bearer user:password",
    };
    refuse(visit.answer, 401, detail).header("www-authenticate", "Basic realm=\"larder\", charset=\"UTF-8\"");
    Ok(false)
}

/// Whether a check has passed. If not, the answer says why.
#[inline]
fn passes(checked: Result<(), body::Wrong>, visit: &mut Visit<'_>) -> bool {
    checked.map_err(|wrong| _ = refuse(visit.answer, 400, &wrong)).is_ok()
}

/// The value of `Larder-Sync`.
fn sync<'r>(visit: &Visit<'r>) -> Option<&'r [u8]> {
    visit.request.header("larder-sync")
}

/// Whether the value of `Larder-Sync` is valid.
fn understands_sync(found: RouteMatch, visit: &mut Visit<'_>) -> bool {
    let only_reads = || found.route().method == Method::Get && !matches!(found.route().action, Action::PathCommand);
    let is_known = matches!(sync(visit), None | Some(b"os" | b"disk")) || only_reads();
    if !is_known {
        refuse(visit.answer, 400, "Larder-Sync is os or disk");
    }
    is_known
}

/// Sets the level of replies that the request wants. Returns false if there is no such level.
fn set_level(visit: &mut Visit<'_>) -> bool {
    let Some(name) = visit.request.header("larder-level") else { return true };
    match Level::named(name) {
        Some(level) => visit.executor.session().level = level,
        None => _ = refuse(visit.answer, 400, "Larder-Level is one, quorum, all or strong"),
    }
    Level::named(name).is_some()
}

/// Whether the body is unencoded. An encoding would be forgotten.
fn takes_body(found: RouteMatch, visit: &mut Visit<'_>) -> bool {
    if found.route().body.is_none() {
        return true;
    }
    let encoding =
        visit.request.header("content-encoding").filter(|encoding| !encoding.eq_ignore_ascii_case(b"identity"));
    if let Some(encoding) = encoding {
        let encoding = String::from_utf8_lossy(encoding);
        let detail = format!("a body is stored as it comes, and Content-Encoding: {encoding} is not kept with it");
        refuse(visit.answer, 415, &detail).header("accept-encoding", "identity");
    }
    encoding.is_none()
}

/// Selects the database in `?db=`. Returns false if it does not exist.
fn select(visit: &mut Visit<'_>) -> bool {
    visit.executor.session().protocol = Protocol::Resp3;
    let db = match visit.request.parameter("db") {
        None => Some(0),
        Some(text) => text.ok().and_then(|text| base::number::parse_u64(&text)).filter(|db| *db < DB_COUNT as u64),
    };
    match db {
        Some(db) => visit.executor.session().db = DbId(db as u8),
        None => _ = refuse(visit.answer, 400, "db is the number of a database, 0 to 15"),
    }
    db.is_some()
}

/// Answers a request.
///
/// # Errors
/// The connection must end.
#[inline]
pub async fn answer(found: RouteMatch, visit: &mut Visit<'_>) -> Result<(), CallError> {
    if !passes(validation::check_body(found.route(), visit.request, visit.arguments.body()), visit) {
        cors::allow(visit);
        return Ok(());
    }
    let written = visit.executor.last_write();
    let answered = match found.route().action {
        // Pinned in place, because `await` alone would move each future twice.
        Action::KvGet => pin!(kv::get(found, visit)).await,
        Action::KvPut => pin!(kv::put(found, visit)).await,
        Action::KvDelete => pin!(kv::delete(found, visit)).await,
        // These futures are larger. Boxed, they cost the others nothing.
        Action::Keys => Box::pin(run::keys(visit)).await,
        Action::ListPush => Box::pin(run::list_push(found, visit)).await,
        Action::ListPop => Box::pin(run::list_pop(found, visit)).await,
        Action::JobAdd => Box::pin(jobs::add(found, visit)).await,
        Action::JobTake => Box::pin(jobs::take(found, visit)).await,
        Action::JobStream => Box::pin(job_stream::open(found, visit)).await,
        Action::JobFail => Box::pin(jobs::fail(found, visit)).await,
        Action::JobResult => Box::pin(jobs::result(found, visit)).await,
        Action::BlobGet => Box::pin(blobs::get(BlobPlace::of(found, visit.request.path), visit)).await,
        Action::BlobPut => unreachable!("it receives its body itself"),
        Action::BlobPost => Box::pin(blobs::post(BlobPlace::of(found, visit.request.path), visit)).await,
        Action::BlobDelete => Box::pin(blobs::delete(BlobPlace::of(found, visit.request.path), visit)).await,
        Action::BlobList => Box::pin(blob_page::list(found, visit)).await,
        Action::Command => Box::pin(command::one(visit)).await,
        Action::PathCommand => Box::pin(command::of_path(found, visit)).await,
        Action::Pipeline => Box::pin(command::pipeline(visit)).await,
        Action::MultiExec => Box::pin(command::multi_exec(visit)).await,
        Action::Batch => Box::pin(command::batch(visit)).await,
        Action::Allowed => {
            command::allowed(visit);
            Ok(())
        }
        Action::Document => {
            openapi::document(visit);
            Ok(())
        }
        Action::Reference => {
            openapi::reference(visit);
            Ok(())
        }
        Action::Subscribe => Box::pin(subscribe::messages(found, visit, Events::Messages)).await,
        Action::SubscribeHosted => Box::pin(subscribe::messages(found, visit, Events::Hosted)).await,
        Action::Changes => Box::pin(subscribe::changes(visit)).await,
        Action::Run(words, shape) => pin!(run::run(found, visit, words, shape)).await,
    };
    // Here and not in `apis.rs`, so that the response gets its CORS headers.
    if let Err(error) = answered.or_ended()? {
        refuse_error(visit.answer, &error);
    }
    if written != visit.executor.last_write() {
        tell_durability(visit).await?;
    }
    cors::allow(visit);
    Ok(())
}

/// Answers a request that receives its body in parts.
///
/// # Errors
/// The connection must end.
pub async fn receive(found: RouteMatch, visit: &mut Visit<'_>, incoming: &mut Incoming) -> Result<(), CallError> {
    let written = visit.executor.last_write();
    blobs::put(BlobPlace::of(found, visit.request.path), visit, incoming).await?;
    if written != visit.executor.last_write() {
        tell_durability(visit).await?;
    }
    cors::allow(visit);
    Ok(())
}

/// Waits for the disk if the request wants it, and reports how durable its writes are.
async fn tell_durability(visit: &mut Visit<'_>) -> Result<(), CallError> {
    if sync(visit) == Some(b"disk") {
        Box::pin(visit.executor.wait_durable(visit.socket)).await?;
    }
    let is_member = visit.executor.server().is_cluster_member();
    let level = visit.executor.session().level;
    let reached = match level {
        Level::All if is_member => "all",
        Level::Quorum | Level::Strong if is_member => "majority",
        _ if visit.executor.is_durable() => "disk",
        _ => "os",
    };
    visit.answer.header("larder-durability", reached);
    Ok(())
}
