//! hustdb's HTTP API, `/hustdb/*`: converts parameters to HUSTDB commands, and replies to statuses and headers.
//!
//! | file            | what it is                                          |
//! |-----------------|-----------------------------------------------------|
//! | `parameters.rs` | parameters in a query                               |
//! | `listing.rs`    | pages of tables and files, and counts               |
//! | `exports.rs`    | snapshots of listings                               |
//! | `binlog.rs`     | writes that another server has missed               |
//! | `shards.rs`     | what needs several databases in one shard           |
//! | `ha.rs`         | the API of hustdb's HA module, on a port of its own |
//!
//! Checks run in hustdb's order: address, password, method, missing parameters (404), invalid parameters (400).
//!
//! Source: hustdb's published API; `docs/adr/0017-versions-of-elements.md`.

pub mod binlog;
pub mod bookmarks;
pub mod exports;
pub mod ha;
mod listing;
pub mod parameters;
pub mod shards;

use crate::hust_context::HustContext;
use api_http::arguments::Arguments;
use api_http::auth::AuthResult;
use api_http::context::Admission;
use api_http::request::Method;
use api_http::response::Response;
use base::DbId;
use config::SettingId;
use parameters::Parameters;
use service::executor::{CallError, ErrorCode, ErrorReply};
use service::socket::End;
use std::net::IpAddr;
use std::ops::Range;
use tokio::time::Instant;
use wire::reply::Protocol;

/// A parameter is invalid.
pub const BAD_REQUEST: u16 = 400;
/// A parameter or the value is missing.
pub const NOT_FOUND: u16 = 404;
/// Largest body; hustdb's default.
pub const BODY_BYTES_MAX: usize = 33_554_432;

/// zlib's compression level.
const DEFLATE_LEVEL: u8 = 6;

/// Which parameter the body replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyTo {
    /// None: POST is not allowed.
    Nothing,
    /// `val`.
    Value,
    /// `key`.
    Key,
}

/// An argument of a command, and the parameter that provides it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Arg {
    Key,
    /// A key that is used without decoding.
    RawKey,
    Table,
    Value,
    /// `val`, an integer.
    Increment,
    Score,
    Opt,
    Ttl,
    Ver,
}

/// What a response has in addition to status and version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResponseFields {
    Version,
    Body,
    /// Whether the versions conflict.
    Conflict,
    ConflictAndBody,
}

/// An endpoint that runs one command on one pair or element.
#[derive(Debug)]
pub struct Item {
    name: &'static str,
    command: &'static str,
    args: &'static [Arg],
    body: BodyTo,
    fields: ResponseFields,
}

const fn item(
    name: &'static str,
    command: &'static str,
    args: &'static [Arg],
    body: BodyTo,
    fields: ResponseFields,
) -> Item {
    Item { name, command, args, body, fields }
}

/// The endpoints, sorted by name.
static ITEMS: &[Item] = {
    use Arg::{Increment, Key, Opt, RawKey, Score, Table, Ttl, Value, Ver};
    use ResponseFields::{Body, Conflict, ConflictAndBody, Version};
    &[
        item("del", "DEL", &[Key, Ver], BodyTo::Nothing, Conflict),
        item("exist", "GET", &[Key], BodyTo::Nothing, Version),
        item("get", "GET", &[Key], BodyTo::Nothing, Body),
        item("hdel", "HDEL", &[Table, Key, Ver], BodyTo::Nothing, Conflict),
        item("hexist", "HGET", &[Table, Key], BodyTo::Nothing, Version),
        item("hget", "HGET", &[Table, Key], BodyTo::Nothing, Body),
        item("hincrby", "HINCRBY", &[Table, Key, Increment, Ttl, Ver], BodyTo::Nothing, ConflictAndBody),
        item("hset", "HSET", &[Table, Key, Value, Ttl, Ver], BodyTo::Value, Conflict),
        item("put", "PUT", &[Key, Value, Ttl, Ver], BodyTo::Value, Conflict),
        item("sadd", "SADD", &[Table, RawKey, Ttl, Ver], BodyTo::Key, Conflict),
        item("sismember", "SGET", &[Table, RawKey], BodyTo::Key, Version),
        item("srem", "SREM", &[Table, RawKey, Ver], BodyTo::Key, Conflict),
        item("zadd", "ZADD", &[Table, Score, Key, Opt, Ttl, Ver], BodyTo::Key, ConflictAndBody),
        item("zismember", "ZGET", &[Table, Key], BodyTo::Key, Version),
        item("zrem", "ZREM", &[Table, Key, Ver], BodyTo::Key, Conflict),
        item("zscore", "ZGET", &[Table, Key], BodyTo::Key, Body),
    ]
};

/// What a path means.
#[derive(Clone, Copy, Debug)]
pub enum HustdbPath {
    /// One pair or element.
    Item(&'static Item),
    /// Several items, or counts.
    Listing(listing::Listing),
    /// A record of what another server has missed.
    Binlog,
    /// The internal API between the servers of the HA module.
    Peer(ha::peer::PeerPath),
}

fn find(name: &str) -> Option<HustdbPath> {
    match find_item(name) {
        Some(item) => Some(HustdbPath::Item(item)),
        None if name == "binlog" => Some(HustdbPath::Binlog),
        None => listing::Listing::find(name).map(HustdbPath::Listing),
    }
}

fn find_item(name: &str) -> Option<&'static Item> {
    ITEMS.binary_search_by_key(&name, |item| item.name).ok().map(|index| &ITEMS[index])
}

/// Closes the connection if the client's address is not allowed. If database 0 is whole, the leader's list decides.
pub async fn ensure_address(ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    let id = const { SettingId::of("hustdb-allow") };
    let client = &*ctx.socket;
    let admits = |allowed: &str| {
        allowed.is_empty() || allowed.split_whitespace().any(|address| address.parse::<IpAddr>().ok() == client.peer())
    };
    let server = ctx.executor.server();
    let is_allowed = if server.follows_leader_settings(DbId(0)) {
        let begun = Instant::now();
        let allowed = Box::pin(server.leader_setting(DbId(0), id, admits)).await;
        // Without an answer, only the leader can check the address.
        let is_allowed = admits(&allowed.ok_or(End::NotLeader)?);
        ctx.executor.note_wait_of(begun.elapsed(), ctx.socket).await;
        is_allowed
    } else {
        admits(&server.settings.text(id))
    };
    if is_allowed { Ok(()) } else { Err(End::Closed.into()) }
}

/// Checks the password. If it is missing or wrong, responds and returns false.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn is_logged_in(ctx: &mut HustContext<'_>) -> Result<bool, CallError> {
    let logged_in = ctx.login.check(ctx.executor, ctx.request.header("authorization")).await? == AuthResult::Yes;
    if !logged_in {
        unauthorized(ctx.response);
    }
    Ok(logged_in)
}

/// Responds that the login is missing, or that the user may not do this.
pub fn unauthorized(response: &mut Response) {
    response.status(401).header("WWW-Authenticate", "Basic realm=\"libevhtp\"");
}

/// Decides whether to accept a request.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn admit(name: &str, ctx: &mut HustContext<'_>) -> Result<Admission<HustdbPath>, CallError> {
    ensure_address(ctx).await?;
    if !is_logged_in(ctx).await? {
        return Ok(Admission::No);
    }
    if let Some(name) = name.strip_prefix("ha/") {
        return Ok(ha::peer::admit(name, ctx).map(HustdbPath::Peer));
    }
    let Some(found) = find(name) else {
        ctx.response.status(NOT_FOUND);
        return Ok(Admission::No);
    };
    let takes_post =
        matches!(found, HustdbPath::Item(Item { body: BodyTo::Value | BodyTo::Key, .. }) | HustdbPath::Binlog);
    if ctx.request.method != Method::Get && !(takes_post && ctx.request.method == Method::Post) {
        ctx.response.status(405);
        return Ok(Admission::No);
    }
    let session = ctx.executor.session();
    (session.protocol, session.db) = (Protocol::Resp3, DbId(0));
    Ok(Admission::Yes { endpoint: found, body_bytes_max: BODY_BYTES_MAX, may_wait: false })
}

/// Handles a request.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn handle(found: HustdbPath, ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    match found {
        HustdbPath::Item(item) => handle_item(item, ctx).await,
        // These futures are larger. Boxed, they cost the items nothing.
        HustdbPath::Listing(listing) => Box::pin(listing::handle(listing, ctx)).await,
        HustdbPath::Binlog => Box::pin(binlog::handle(ctx)).await,
        HustdbPath::Peer(path) => Box::pin(ha::peer::handle(path, ctx)).await,
    }
}

/// Whether the request has everything that the endpoint needs: each parameter, and for POST a body.
fn has_all(item: &Item, ctx: &HustContext<'_>) -> bool {
    let (parameters, has_body) = (Parameters(ctx.request.query), !ctx.arguments.body().is_empty());
    let has = |arg: &Arg| match arg {
        Arg::Key | Arg::RawKey => (item.body == BodyTo::Key && has_body) || parameters.raw("key").is_some(),
        Arg::Value => has_body || parameters.raw("val").is_some(),
        Arg::Increment => parameters.raw("val").is_some(),
        Arg::Table => parameters.raw("tb").is_some(),
        Arg::Score => parameters.raw("score").is_some(),
        Arg::Opt | Arg::Ttl | Arg::Ver => true,
    };
    (has_body || ctx.request.method != Method::Post) && item.args.iter().all(has)
}

/// Adds the subcommand and its arguments to HUSTDB, which has begun. Only if `may_repeat` is set can the request be a write
/// that another server has made already.
///
/// # Errors
/// 400: a parameter is invalid.
fn put_args(item: &Item, ctx: &mut HustContext<'_>, may_repeat: bool) -> Result<(), u16> {
    let (parameters, has_body) = (Parameters(ctx.request.query), !ctx.arguments.body().is_empty());
    let is_post = ctx.request.method == Method::Post;
    ctx.arguments.add(item.command.as_bytes());
    for arg in item.args {
        match arg {
            Arg::Key | Arg::RawKey if item.body == BodyTo::Key && has_body => ctx.arguments.add_body(),
            // Keys of sets are not decoded. Neither are those of sorted sets in a POST.
            Arg::Key if item.body == BodyTo::Key && is_post => add(ctx, parameters.raw("key")),
            Arg::RawKey => add(ctx, parameters.raw("key")),
            Arg::Key => {
                let key = parameters.decoded("key")?.unwrap_or_default();
                ctx.arguments.add(&key)
            }
            Arg::Value if has_body => ctx.arguments.add_body(),
            Arg::Value => add(ctx, parameters.raw("val")),
            Arg::Table => {
                let name = parameters.name("tb")?;
                add(ctx, name)
            }
            Arg::Increment => ctx.arguments.add_number(parameters.number("val", 0)),
            Arg::Score => ctx.arguments.add_number(parameters.number("score", 0)),
            Arg::Opt => ctx.arguments.add_number(parameters.number("opt", 0)),
            Arg::Ttl => ctx.arguments.add_number(parameters.number("ttl", 0)),
            Arg::Ver => {
                let version = parameters.bounded("ver", 0, i64::from(u32::MAX) - 1)?;
                ctx.arguments.add_number(version);
                if may_repeat && parameters.flag("is_dup", false) {
                    ctx.arguments.add(b"DUP");
                }
                &mut *ctx.arguments
            }
        };
    }
    Ok(())
}

fn add<'v>(ctx: &'v mut HustContext<'_>, arg: Option<&[u8]>) -> &'v mut Arguments {
    ctx.arguments.add(arg.unwrap_or_default())
}

async fn handle_item(item: &Item, ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    if !has_all(item, ctx) {
        ctx.response.status(NOT_FOUND);
        return Ok(());
    }
    let left = if item.name == "hincrby" { Box::pin(record_missed_increment(ctx)).await? } else { Ok(None) };
    let Ok(_guard) = left else { return Ok(()) };
    ctx.arguments.begin(b"HUSTDB");
    if let Err(status) = put_args(item, ctx, true) {
        ctx.response.status(status);
        return Ok(());
    }
    let reply = ctx.execute().await?;
    let Some(outcome) = Outcome::read(ctx.executor.replies(), reply) else {
        ctx.response.status(500);
        return Ok(());
    };
    ctx.response.status(outcome.status).header("Version", itoa::Buffer::new().format(outcome.version));
    if matches!(item.fields, ResponseFields::Conflict | ResponseFields::ConflictAndBody) {
        ctx.response.header("VerError", if outcome.is_conflict { "true" } else { "false" });
    }
    if let (200, ResponseFields::Body | ResponseFields::ConflictAndBody, Some(body)) =
        (outcome.status, item.fields, outcome.body)
    {
        put_value(ctx, body, matches!(item.name, "get" | "hget"));
    }
    Ok(())
}

/// If the request names a server that has missed an increment, leaves a record for it. The record is written before the
/// increment and stays until the returned guard is dropped. If the increment then fails, the record only sends what
/// that server already has. `Err` means that leaving the record failed; the request has been answered.
async fn record_missed_increment(
    ctx: &mut HustContext<'_>,
) -> Result<Result<Option<binlog::RecordGuard>, ()>, CallError> {
    let parameters = Parameters(ctx.request.query);
    let Some(host) = parameters.raw("host") else { return Ok(Ok(None)) };
    let listed = binlog::hosts(ctx.executor.server(), ctx.shared);
    let read = || Ok((binlog::read_host(host, &listed)?, parameters.name("tb")?, parameters.decoded("key")?));
    match read() {
        Ok((host, table, key)) => {
            let key = key.unwrap_or_default();
            let record = binlog::Record::of_hash(host, table.unwrap_or_default(), &key);
            Ok(binlog::add_record(ctx, &record, true).await?.map(Some).ok_or(()))
        }
        Err(status) => {
            ctx.response.status(status);
            Ok(Err(()))
        }
    }
}

/// Sends a part of the replies as the body. It is compressed with zlib if the client asks for that and `may_deflate` is
/// set.
fn put_value(ctx: &mut HustContext<'_>, part: Range<usize>, may_deflate: bool) {
    ctx.response.header("Content-Type", "text/plain");
    if !may_deflate || ctx.request.header("accept-encoding") != Some(b"deflate") {
        ctx.response.body_is_reply(part);
        return;
    }
    ctx.response.header("Content-Encoding", "deflate");
    let deflated = miniz_oxide::deflate::compress_to_vec_zlib(&ctx.executor.replies()[part], DEFLATE_LEVEL);
    *ctx.response.body() = deflated;
}

/// Responds with the error of a command.
pub fn refuse_error(response: &mut Response, error: &ErrorReply) {
    match error.code() {
        ErrorCode::NoPerm | ErrorCode::NoAuth => unauthorized(response),
        ErrorCode::Oom | ErrorCode::Misconf => _ = response.status(403),
        ErrorCode::ClusterDown | ErrorCode::CrossShard | ErrorCode::CrossSlot | ErrorCode::Quota => {
            _ = api_http::problem::refuse_error(response, error);
        }
        _ => _ = response.status(500),
    }
}

/// HUSTDB's reply for a pair or an element.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    status: u16,
    version: u32,
    is_conflict: bool,
    body: Option<Range<usize>>,
}

impl Outcome {
    /// Parses `[status, version, conflict, body]` without copying; `None` if the reply is an error.
    fn read(replies: &[u8], reply: Range<usize>) -> Option<Outcome> {
        let mut at = reply.start;
        let mut line = |marker: u8| {
            let rest = replies.get(at..reply.end)?;
            let end = memchr::memchr(b'\r', rest)?;
            (rest.first() == Some(&marker)).then(|| at += end + 2)?;
            base::number::parse_u64(&rest[1..end])
        };
        line(b'*').filter(|count| matches!(count, 4 | 5))?;
        let (status, version, conflict) = (line(b':')?, line(b':')?, line(b':')?);
        let body = line(b'$').map(|bytes| at..at + bytes as usize);
        Some(Outcome { status: status as u16, version: version as u32, is_conflict: conflict == 1, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_are_read_where_they_lie() {
        let replies = b"+OK\r\n*4\r\n:200\r\n:7\r\n:0\r\n$5\r\nvalue\r\n";
        let outcome = Outcome::read(replies, 5..replies.len());
        assert_eq!(outcome, Some(Outcome { status: 200, version: 7, is_conflict: false, body: Some(27..32) }));
        assert_eq!(&replies[27..32], b"value");
        let replies = b"*4\r\n:401\r\n:7\r\n:1\r\n_\r\n";
        let outcome = Outcome::read(replies, 0..replies.len());
        assert_eq!(outcome, Some(Outcome { status: 401, version: 7, is_conflict: true, body: None }));
        assert_eq!(Outcome::read(b"-ERR no\r\n", 0..9), None);
    }

    #[test]
    fn endpoints_are_sorted() {
        assert!(ITEMS.is_sorted_by(|one, other| one.name < other.name));
    }
}
