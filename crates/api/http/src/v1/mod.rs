//! The native API, `/v1`: keys and their values as resources, and any command.
//!
//! | file              | what it is                                       |
//! |-------------------|--------------------------------------------------|
//! | `routes.rs`       | the table of all routes                          |
//! | `parameters.rs`   | parameters that several routes share             |
//! | `statuses.rs`     | the statuses that several routes share           |
//! | `route.rs`        | the types of that table                          |
//! | `routing.rs`      | finds the route of a request                     |
//! | `validation.rs`   | refuses options that must not be ignored         |
//! | `digests.rs`      | checks bodies against their checksums            |
//! | `run.rs`          | routes that run one command                      |
//! | `kv.rs`           | strings as raw bytes                             |
//! | `documents.rs`    | JSON documents                                   |
//! | `search.rs`       | searches an index                                |
//! | `jobs.rs`         | adding and taking jobs                           |
//! | `job_stream.rs`   | jobs as a stream                                 |
//! | `broker.rs`       | AMQP declarations, publishing and properties     |
//! | `share.rs`        | presigned URLs of blobs                          |
//! | `blobs.rs`        | blobs, of any size                               |
//! | `blob_page.rs`    | blob listings                                    |
//! | `part_senders.rs` | detects concurrent senders of one upload         |
//! | `cluster.rs`      | the members of a cluster, and their blob files   |
//! | `command.rs`      | any command as a JSON array, and several of them |
//! | `body.rs`         | JSON to arguments                                |
//! | `conditions.rs`   | `If-Match` and `If-None-Match` of reads          |
//! | `reply.rs`        | replies to JSON                                  |
//! | `cors.rs`         | requests of pages from other origins             |
//! | `subscribe.rs`    | messages and changes of keys, as streams         |
//! | `events.rs`       | sends those streams as server-sent events        |
//! | `openapi.rs`      | the API's description, computed from the tables  |
//! | `page.rs`         | the description as a page                        |
//!
//! Deliberately not here: what commands do, and which user may run them.

mod blob_page;
pub(crate) mod blobs;
pub mod body;
mod broker;
mod cluster;
mod command;
pub mod conditions;
pub(crate) mod cors;
mod digests;
mod documents;
pub(crate) mod events;
mod job_stream;
mod jobs;
mod kv;
mod openapi;
mod page;
mod parameters;
mod part_senders;
pub mod reply;
mod route;
pub mod routes;
pub mod routing;
mod run;
mod search;
mod share;
mod statuses;
mod subscribe;
mod validation;

use crate::auth::AuthResult;
use crate::bulk_limit;
use crate::context::{Admission, RequestContext};
use crate::event_stream::Events;
use crate::incoming::Incoming;
use crate::problem::{refuse, refuse_error};
use crate::request::Method;
use base::{DB_COUNT, DbId};
use blobs::BlobRef;
use engine::level::Level;
use routes::Action;
use routing::Match;
pub use routing::{RouteMatch, changes_by_get, only_reads};
use service::executor::{CallError, OrEnded};
use std::pin::pin;
use wire::reply::Protocol;

/// Decides whether to accept a request: checks its path, user and database.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
#[inline]
pub async fn admit(ctx: &mut RequestContext<'_>) -> Result<Admission<RouteMatch>, CallError> {
    let Some(found) = find(ctx) else {
        cors::allow(ctx);
        return Ok(Admission::No);
    };
    let is_authenticated =
        ctx.login.is_known(ctx.executor, ctx.request.header("authorization")) || Box::pin(log_in(ctx)).await?;
    if is_authenticated
        && passes(validation::check_head(found.route(), ctx.request), ctx)
        && select(ctx)
        && check_sync_header(found, ctx)
        && set_level(ctx)
        && check_content_encoding(found, ctx)
    {
        if matches!(found.route().action, Action::BlobPut) {
            return Ok(Admission::Streams);
        }
        let body_bytes_max = bulk_limit::of_body(ctx).await;
        return Ok(Admission::Yes { endpoint: found, body_bytes_max, may_wait: found.route().may_wait });
    }
    cors::allow(ctx);
    Ok(Admission::No)
}

/// The route of a request. If there is none, the error response is set.
fn find(ctx: &mut RequestContext<'_>) -> Option<RouteMatch> {
    let (method, path) = (ctx.request.method, ctx.request.path);
    match routing::find(method, path) {
        Match::Found(found) => Some(found),
        Match::OtherMethods(methods) => {
            let names: Vec<&str> = methods.iter().map(|method| method.name()).collect();
            let names = names.join(", ");
            if method == Method::Options {
                ctx.response.status(204).header("allow", &names);
                cors::allow_methods(ctx, &names);
                return None;
            }
            let detail = format!("{} is not for this path, which takes {names}", method.name());
            refuse(ctx.response, 405, &detail).header("allow", names);
            None
        }
        Match::Nothing => {
            let hint = if path.starts_with("/v1/blobs/") {
                "a blob is /v1/blobs/BUCKET/NAME"
            } else {
                "a slash within a key is written %2F"
            };
            refuse(ctx.response, 404, &format!("no such path: {path} ({hint})"));
            None
        }
    }
}

/// Sets the session's user to that of the request. Returns false if that fails; the error response is set.
async fn log_in(ctx: &mut RequestContext<'_>) -> Result<bool, CallError> {
    let detail = match ctx.login.check(ctx.executor, ctx.request.header("authorization")).await? {
        AuthResult::Yes => return Ok(true),
        AuthResult::Missing => "this server asks for a user and a password",
        AuthResult::Invalid => {
            "the Authorization header is not a user's of this server: Basic, or Bearer user:password"
        }
    };
    refuse(ctx.response, 401, detail).header("www-authenticate", "Basic realm=\"larder\", charset=\"UTF-8\"");
    Ok(false)
}

/// Whether a check has passed. If not, the error response is set.
#[inline]
fn passes(checked: Result<(), body::BadRequest>, ctx: &mut RequestContext<'_>) -> bool {
    checked.map_err(|message| _ = refuse(ctx.response, 400, &message)).is_ok()
}

/// The value of `Larder-Sync`.
fn sync<'r>(ctx: &RequestContext<'r>) -> Option<&'r [u8]> {
    ctx.request.header("larder-sync")
}

/// Whether the value of `Larder-Sync` is valid.
fn check_sync_header(found: RouteMatch, ctx: &mut RequestContext<'_>) -> bool {
    let only_reads = || found.route().method == Method::Get && !matches!(found.route().action, Action::PathCommand);
    let is_known = matches!(sync(ctx), None | Some(b"os" | b"disk")) || only_reads();
    if !is_known {
        refuse(ctx.response, 400, "Larder-Sync is os or disk");
    }
    is_known
}

/// Sets the level of replies that the request wants. Returns false if there is no such level.
fn set_level(ctx: &mut RequestContext<'_>) -> bool {
    let Some(name) = ctx.request.header("larder-level") else { return true };
    match Level::named(name) {
        // Only a commit shows that a write is on the disk of another node.
        Some(Level::One) if sync(ctx) == Some(b"disk") && ctx.executor.makes_calls() => {}
        Some(level) => ctx.executor.session().level = level,
        None => _ = refuse(ctx.response, 400, "Larder-Level is one, quorum, all or strong"),
    }
    Level::named(name).is_some()
}

/// Whether the body is unencoded. An encoding would be forgotten.
fn check_content_encoding(found: RouteMatch, ctx: &mut RequestContext<'_>) -> bool {
    if found.route().body.is_none() {
        return true;
    }
    let encoding =
        ctx.request.header("content-encoding").filter(|encoding| !encoding.eq_ignore_ascii_case(b"identity"));
    if let Some(encoding) = encoding {
        let encoding = String::from_utf8_lossy(encoding);
        let detail = format!("a body is stored as it comes, and Content-Encoding: {encoding} is not kept with it");
        refuse(ctx.response, 415, &detail).header("accept-encoding", "identity");
    }
    encoding.is_none()
}

/// Selects the database in `?db=`. Returns false if it does not exist.
fn select(ctx: &mut RequestContext<'_>) -> bool {
    ctx.executor.session().protocol = Protocol::Resp3;
    let db = match ctx.request.parameter("db") {
        None => Some(0),
        Some(text) => text.ok().and_then(|text| base::number::parse_u64(&text)).filter(|db| *db < DB_COUNT as u64),
    };
    match db {
        Some(db) => ctx.executor.session().db = DbId(db as u8),
        None => _ = refuse(ctx.response, 400, "db is the number of a database, 0 to 15"),
    }
    db.is_some()
}

/// Handles a request.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
#[inline]
pub async fn handle(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    if !passes(validation::check_body(found.route(), ctx.request, ctx.arguments.body()), ctx) {
        cors::allow(ctx);
        return Ok(());
    }
    let written = ctx.executor.last_write();
    let handled = match found.route().action {
        // Pinned in place, because `await` alone would move each future twice.
        Action::KvGet => pin!(kv::get(found, ctx)).await,
        Action::KvPut => pin!(kv::put(found, ctx)).await,
        Action::KvDelete => pin!(kv::delete(found, ctx)).await,
        // These futures are larger. Boxed, they cost the others nothing.
        Action::JsonGet => Box::pin(documents::get(found, ctx)).await,
        Action::JsonWrite => Box::pin(documents::write(found, ctx)).await,
        Action::Keys => Box::pin(run::keys(ctx)).await,
        Action::Search => Box::pin(search::get(found, ctx)).await,
        Action::ListPush => Box::pin(run::list_push(found, ctx)).await,
        Action::ListPop => Box::pin(run::list_pop(found, ctx)).await,
        Action::JobAdd => Box::pin(jobs::add(found, ctx)).await,
        Action::JobTake => Box::pin(jobs::take(found, ctx)).await,
        Action::JobStream => Box::pin(job_stream::open(found, ctx)).await,
        Action::JobFail => Box::pin(jobs::fail(found, ctx)).await,
        Action::JobResult => Box::pin(jobs::result(found, ctx)).await,
        Action::JobProperties => Box::pin(broker::properties(found, ctx)).await,
        Action::Topology | Action::MessagePublish => Box::pin(crate::rabbitmq::native::handle(ctx)).await,
        Action::BlobShare => Box::pin(share::create(found, ctx)).await,
        Action::BlobGet => Box::pin(blobs::get(BlobRef::of(found, ctx.request.path), ctx)).await,
        Action::BlobPut => unreachable!("it receives its body itself"),
        Action::BlobPost => Box::pin(blobs::post(BlobRef::of(found, ctx.request.path), ctx)).await,
        Action::BlobDelete => Box::pin(blobs::delete(BlobRef::of(found, ctx.request.path), ctx)).await,
        Action::BlobList => Box::pin(blob_page::list(found, ctx)).await,
        Action::Cluster => Box::pin(cluster::get(ctx)).await,
        Action::Command => Box::pin(command::one(ctx)).await,
        Action::PathCommand => Box::pin(command::of_path(found, ctx)).await,
        Action::Pipeline => Box::pin(command::pipeline(ctx)).await,
        Action::MultiExec => Box::pin(command::multi_exec(ctx)).await,
        Action::Batch => Box::pin(command::batch(ctx)).await,
        Action::Allowed => {
            command::allowed(ctx);
            Ok(())
        }
        Action::Document => {
            openapi::document(ctx);
            Ok(())
        }
        Action::Reference => {
            openapi::reference(ctx);
            Ok(())
        }
        Action::Subscribe => Box::pin(subscribe::messages(found, ctx, Events::Messages)).await,
        Action::SubscribeHosted => Box::pin(subscribe::messages(found, ctx, Events::Hosted)).await,
        Action::Changes => Box::pin(subscribe::changes(ctx)).await,
        Action::Run(args, format) => pin!(run::run(found, ctx, args, format)).await,
    };
    // Here and not in `dispatch.rs`, so that the response gets its CORS headers.
    if let Err(error) = handled.or_ended()? {
        refuse_error(ctx.response, &error);
    }
    if written != ctx.executor.last_write() {
        report_durability(ctx).await?;
    }
    cors::allow(ctx);
    Ok(())
}

/// Handles a request that receives its body in parts.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn receive(ctx: &mut RequestContext<'_>, incoming: &mut Incoming) -> Result<(), CallError> {
    let found = find(ctx).expect("an admitted request has a route");
    let written = ctx.executor.last_write();
    blobs::put(BlobRef::of(found, ctx.request.path), ctx, incoming).await?;
    if written != ctx.executor.last_write() {
        report_durability(ctx).await?;
    }
    cors::allow(ctx);
    Ok(())
}

/// Waits for the disk if the request wants it, and reports how durable its writes are.
async fn report_durability(ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    if sync(ctx) == Some(b"disk") {
        Box::pin(ctx.executor.wait_durable(ctx.socket)).await?;
    }
    let is_member = ctx.executor.server().is_cluster_member();
    let level = ctx.executor.session().level;
    // `set_level` may have raised it. With one shard, a follower responds as the leader does.
    let wants_one = || ctx.request.header("larder-level").and_then(Level::named) == Some(Level::One);
    let reached = match level {
        Level::Quorum if is_member && wants_one() && !ctx.executor.server().shards().is_sharded() => "disk",
        Level::All if is_member => "all",
        Level::Quorum | Level::Strong if is_member => "majority",
        _ if ctx.executor.is_durable() => "disk",
        _ => "os",
    };
    ctx.response.header("larder-durability", reached);
    Ok(())
}
