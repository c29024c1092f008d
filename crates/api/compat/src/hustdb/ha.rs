//! The API of hustdb's HA module, on `hustdb-ha-port`. The original is a proxy that stores each item on two servers.
//!
//! | file | what it does |
//! |---|---|
//! | `ha/standalone.rs` | serves requests from this server or its cluster, whose shards are the peers |
//! | `ha/paired.rs` | serves requests from the master pairs of an HA table |
//! | `ha/placement.rs` | the HA table |
//! | `ha/set_table.rs` | `set_table`, with the one-time ids of its clients |
//! | `ha/pairing.rs` | the state of each master pair, and its leader |
//! | `ha/leader.rs` | the leader's write path |
//! | `ha/resync.rs` | resynchronization after an outage |
//! | `ha/peer.rs` | the internal API between servers |
//! | `ha/peer_client.rs` | connections to other servers |
//!
//! A client sees 200 or 404: every error of a server is 404 with `Version: 0`. Where the module closed the connection without
//! a response (an unknown path, a missing argument), the response is 404, too. The module asked its servers by GET, whatever the
//! client's method was, and with the client's body. So a body has the same meaning with each method.
//!
//! Source: the module's published API and source.

mod leader;
mod paired;
pub(crate) mod pairing;
pub mod peer;
pub(crate) mod peer_client;
mod placement;
mod resync;
mod set_table;
mod standalone;

pub use self::pairing::CurrentPairing;
pub use self::set_table::TableIds;

use self::paired::Hops;
use self::pairing::Pairing;
use self::placement::Placement;
use super::listing::Listing;
use super::{NOT_FOUND, ensure_address, is_logged_in};
use crate::endpoints::{self, GET_PUT_POST as ANY, POST};
use crate::hust_context::{HustContext, HustState};
use api_http::context::Admission;
use api_http::request::Method;
use base::DbId;
use config::SettingId;
use service::Server;
use service::executor::CallError;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use wire::reply::Protocol;

/// Largest body, as the module's default has it.
const BODY_BYTES_MAX: usize = 64 << 20;

/// What the response to a request for one item has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResponseKind {
    /// The version.
    Version,
    /// The version and the value.
    Value,
    /// The version of what was written.
    Written,
    /// Only the new value.
    Sum,
}

/// What an endpoint does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    /// As the endpoint of hustdb with this name.
    Item(&'static str, ResponseKind),
    /// As this one, on both servers that keep the item, and compares.
    Both(&'static str, ResponseKind),
    /// As hustdb, on the server that `peer` names.
    List(Listing),
    /// As hustdb, on a server that keeps the table.
    ListTable(Listing),
    /// As the endpoint of hustcache with this name.
    Cache(&'static str),
    PeerCount,
    GetTable,
    SetTable,
    SyncAlive,
    SyncStatus,
    Version,
}

/// A row of the table of endpoints.
#[derive(Debug)]
pub struct Endpoint {
    name: &'static str,
    methods: &'static [Method],
    operation: Operation,
}

impl endpoints::Endpoint for Endpoint {
    fn name(&self) -> &'static str {
        self.name
    }

    fn methods(&self) -> &'static [Method] {
        self.methods
    }
}

const fn endpoint(name: &'static str, methods: &'static [Method], operation: Operation) -> Endpoint {
    Endpoint { name, methods, operation }
}

static ENDPOINTS: &[Endpoint] = {
    use Operation::{Both, Cache, Item, List, ListTable};
    use ResponseKind::{Sum, Value, Version, Written};
    &[
        endpoint("cache/append", ANY, Cache("append")),
        endpoint("cache/del", ANY, Cache("del")),
        endpoint("cache/exist", ANY, Cache("exist")),
        endpoint("cache/expire", ANY, Cache("expire")),
        endpoint("cache/get", ANY, Cache("get")),
        endpoint("cache/hdel", ANY, Cache("hdel")),
        endpoint("cache/hexist", ANY, Cache("hexist")),
        endpoint("cache/hget", ANY, Cache("hget")),
        endpoint("cache/hincrby", ANY, Cache("hincrby")),
        endpoint("cache/hincrbyfloat", ANY, Cache("hincrbyfloat")),
        endpoint("cache/hset", ANY, Cache("hset")),
        endpoint("cache/persist", ANY, Cache("persist")),
        endpoint("cache/put", ANY, Cache("put")),
        endpoint("cache/ttl", ANY, Cache("ttl")),
        endpoint("del", ANY, Item("del", Written)),
        endpoint("exist", ANY, Item("exist", Version)),
        endpoint("file_count", ANY, List(Listing::FileCount)),
        endpoint("get", ANY, Item("get", Value)),
        endpoint("get2", ANY, Both("get", Value)),
        endpoint("get_table", ANY, Operation::GetTable),
        endpoint("hdel", ANY, Item("hdel", Written)),
        endpoint("hexist", ANY, Item("hexist", Version)),
        endpoint("hget", ANY, Item("hget", Value)),
        endpoint("hget2", ANY, Both("hget", Value)),
        endpoint("hincrby", ANY, Item("hincrby", Sum)),
        endpoint("hkeys", ANY, List(Listing::Hash)),
        endpoint("hset", ANY, Item("hset", Written)),
        endpoint("keys", ANY, List(Listing::Keys)),
        endpoint("peer_count", ANY, Operation::PeerCount),
        endpoint("put", ANY, Item("put", Written)),
        endpoint("sadd", POST, Item("sadd", Written)),
        endpoint("set_table", POST, Operation::SetTable),
        endpoint("sismember", POST, Item("sismember", Version)),
        endpoint("sismember2", POST, Both("sismember", Version)),
        endpoint("smembers", ANY, List(Listing::Set)),
        endpoint("srem", POST, Item("srem", Written)),
        endpoint("stat", ANY, List(Listing::Stat)),
        endpoint("stat_all", ANY, List(Listing::StatAll)),
        endpoint("sync_alive", ANY, Operation::SyncAlive),
        endpoint("sync_status", ANY, Operation::SyncStatus),
        endpoint("version", ANY, Operation::Version),
        endpoint("zadd", ANY, Item("zadd", Written)),
        endpoint("zismember", ANY, Item("zismember", Version)),
        endpoint("zrangebyrank", ANY, ListTable(Listing::ByRank)),
        endpoint("zrangebyscore", ANY, ListTable(Listing::ByScore)),
        endpoint("zrem", ANY, Item("zrem", Written)),
        endpoint("zscore", ANY, Item("zscore", Value)),
        endpoint("zscore2", ANY, Both("zscore", Value)),
    ]
};

/// The endpoint with this name.
fn find(name: &str) -> Option<&'static Endpoint> {
    ENDPOINTS.binary_search_by_key(&name, |endpoint| endpoint.name).ok().map(|index| &ENDPOINTS[index])
}

/// Begins to work with the other servers of `hustdb-ha-table`, if it names a file. The error is a sentence for the operator.
///
/// # Errors
/// The file cannot be read, or its table is not one that this server can work with.
pub fn begin(server: &Arc<Server>, shared: &Arc<HustState>) -> Result<(), String> {
    let Some(path) = table_path(server) else { return Ok(()) };
    if server.is_cluster_member() {
        return Err("a cluster places its data itself: leave out `hustdb-ha-table`".to_owned());
    }
    let refused = |reason: &dyn std::fmt::Display| format!("`hustdb-ha-table` {}: {reason}", path.display());
    let text = config::text_file::read(&path).map_err(|error| refused(&error))?;
    let placement = Placement::read(&text).map_err(|error| refused(&error))?;
    let me = own_address(server, &placement)?;
    shared.pairing.replace(Pairing::begin(server, shared, placement, me));
    Ok(())
}

/// The file with the table.
fn table_path(server: &Server) -> Option<PathBuf> {
    let path = server.settings.text(const { SettingId::of("hustdb-ha-table") });
    (!path.is_empty()).then(|| PathBuf::from(path))
}

/// This server's address in a table; `None` if it only forwards requests.
fn own_address(server: &Server, placement: &Placement) -> Result<Option<SocketAddr>, String> {
    let text = server.settings.text(const { SettingId::of("hustdb-ha-address") });
    match text.parse() {
        _ if text.is_empty() => Ok(None),
        Ok(address) if placement.hosts.contains(&address) => Ok(Some(address)),
        _ => Err(format!("`hustdb-ha-address` {text} is no server of the table")),
    }
}

/// Decides whether to accept a request.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn admit(name: &str, ctx: &mut HustContext<'_>) -> Result<Admission<&'static Endpoint>, CallError> {
    ensure_address(ctx).await?;
    if !is_logged_in(ctx).await? {
        return Ok(Admission::No);
    }
    let endpoint = match endpoints::find(ENDPOINTS, name, ctx.request.method) {
        Ok(endpoint) => endpoint,
        Err(status) => {
            ctx.response.status(status);
            return Ok(Admission::No);
        }
    };
    let session = ctx.executor.session();
    (session.protocol, session.db) = (Protocol::Resp3, DbId(0));
    Ok(Admission::Yes { endpoint, body_bytes_max: BODY_BYTES_MAX, may_wait: false })
}

/// Handles a request.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn handle(endpoint: &Endpoint, ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    handle_forwarded(endpoint, Hops::None, ctx).await
}

/// As [`handle`], for a client of this server or of another one.
async fn handle_forwarded(endpoint: &Endpoint, hops: Hops, ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    if endpoint.methods == POST && endpoint.operation != Operation::SetTable && ctx.arguments.body().is_empty() {
        refuse(ctx);
        return Ok(());
    }
    let request = ctx.request.as_get();
    let ctx = &mut HustContext {
        request: &request,
        executor: &mut *ctx.executor,
        socket: &mut *ctx.socket,
        shared: ctx.shared,
        arguments: &mut *ctx.arguments,
        response: &mut *ctx.response,
        port: ctx.port,
        login: &mut *ctx.login,
    };
    let pairing = ctx.shared.pairing.get();
    match (&pairing, endpoint.operation) {
        (Some(pairing), Operation::Item(name, kind)) => {
            paired::item(pairing, endpoint, (name, kind, false), hops, ctx).await?;
        }
        (Some(pairing), Operation::Both(name, kind)) => {
            paired::item(pairing, endpoint, (name, kind, true), hops, ctx).await?;
        }
        (Some(pairing), Operation::List(listing)) => paired::list(pairing, endpoint, listing, ctx).await?,
        (Some(pairing), Operation::ListTable(listing)) => paired::list_table(pairing, endpoint, listing, ctx).await?,
        (Some(pairing), Operation::Cache(name)) => paired::cache(pairing, name, ctx).await?,
        (Some(pairing), Operation::PeerCount) => respond(ctx, &pairing.peers.len().to_string()),
        (Some(pairing), Operation::GetTable) => respond(ctx, &pairing.placement.text),
        (Some(pairing), Operation::SyncStatus) => respond(ctx, &paired::sync_status(pairing)),
        (None, Operation::Item(name, kind) | Operation::Both(name, kind)) => standalone::item(name, kind, ctx).await?,
        (None, Operation::List(listing)) => standalone::list(listing, ctx).await?,
        (None, Operation::ListTable(listing)) => standalone::list_table(listing, ctx).await?,
        (None, Operation::Cache(name)) => standalone::cache(name, ctx),
        (None, Operation::PeerCount) => {
            let count = ctx.executor.server().shard_count(DbId(0));
            respond(ctx, &count.to_string());
        }
        (None, Operation::GetTable) => {
            let table = standalone::table(ctx);
            respond(ctx, &table);
        }
        (None, Operation::SyncStatus) => {
            let status = standalone::sync_status(ctx);
            respond(ctx, &status);
        }
        (_, Operation::SetTable) => set_table::handle(ctx),
        (_, Operation::SyncAlive) => respond(ctx, "ok\n"),
        (_, Operation::Version) => respond(ctx, "hustdbha 1.7\n"),
    }
    Ok(())
}

fn respond(ctx: &mut HustContext<'_>, text: &str) {
    ctx.response.header("Content-Type", "text/plain").body().extend_from_slice(text.as_bytes());
}

/// Responds with 404 and version 0, as for every error of a server.
fn refuse(ctx: &mut HustContext<'_>) {
    ctx.response.status(NOT_FOUND).header("Version", "0");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_sorted_and_exist_in_hustdb() {
        assert!(ENDPOINTS.is_sorted_by(|standalone, other| standalone.name < other.name));
        for endpoint in ENDPOINTS {
            match endpoint.operation {
                Operation::Item(name, _) | Operation::Both(name, _) => {
                    assert!(super::super::find_item(name).is_some(), "{name}");
                }
                Operation::Cache(name) => assert!(crate::hustcache::find(name).is_some(), "{name}"),
                _ => {}
            }
        }
    }
}
