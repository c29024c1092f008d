//! hustcache's HTTP API, `/hustcache/*`, over a store of its own in memory ([`store`]).
//!
//! `hustcache-maxmemory 0` switches it off: then every response is 500, as with hustdb. Deliberately without versions and
//! without the journal: a restart loses all values. A user needs the same permissions as for a hustdb key of that name.

pub mod store;

use super::endpoints::{self, GET, GET_POST};
use super::hustdb::parameters::Parameters;
use super::hustdb::{BODY_BYTES_MAX, NOT_FOUND, ensure_address, is_logged_in, unauthorized};
use crate::hust_context::HustContext;
use api_http::context::Admission;
use api_http::request::Method;
use base::TimeMs;
use base::number::parse_i64;
use config::SettingId;
use engine::Session;
use service::executor::{CallError, may};
use store::{Refusal, Store};

/// Longest time to live.
const TTL_SECONDS_MAX: i64 = i64::MAX / 4000;

/// What a path means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Endpoint {
    name: &'static str,
    /// Whether it is about a field of a hash.
    has_table: bool,
    /// Whether it needs `val`.
    has_value: bool,
    /// With POST, the value is sent as the body.
    methods: &'static [Method],
}

impl endpoints::Endpoint for Endpoint {
    fn name(&self) -> &'static str {
        self.name
    }

    fn methods(&self) -> &'static [Method] {
        self.methods
    }
}

const fn endpoint(name: &'static str, has_table: bool, has_value: bool, methods: &'static [Method]) -> Endpoint {
    Endpoint { name, has_table, has_value, methods }
}

static ENDPOINTS: &[Endpoint] = &[
    endpoint("append", false, true, GET_POST),
    endpoint("del", false, false, GET),
    endpoint("exist", false, false, GET),
    endpoint("expire", false, false, GET),
    endpoint("get", false, false, GET),
    endpoint("hdel", true, false, GET),
    endpoint("hexist", true, false, GET),
    endpoint("hget", true, false, GET),
    endpoint("hincrby", true, true, GET),
    endpoint("hincrbyfloat", true, true, GET),
    endpoint("hset", true, true, GET_POST),
    endpoint("persist", false, false, GET),
    endpoint("put", false, true, GET_POST),
    endpoint("ttl", false, false, GET),
];

/// The endpoint with this name.
pub fn find(name: &str) -> Option<Endpoint> {
    ENDPOINTS.binary_search_by_key(&name, |endpoint| endpoint.name).ok().map(|index| ENDPOINTS[index])
}

/// Decides whether to accept a request.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn admit(name: &str, ctx: &mut HustContext<'_>) -> Result<Admission<Endpoint>, CallError> {
    ensure_address(ctx).await?;
    if bytes_max(ctx) == 0 {
        ctx.response.status(500);
        return Ok(Admission::No);
    }
    if !is_logged_in(ctx).await? {
        return Ok(Admission::No);
    }
    let endpoint = match endpoints::find(ENDPOINTS, name, ctx.request.method) {
        Ok(endpoint) => *endpoint,
        Err(status) => {
            ctx.response.status(status);
            return Ok(Admission::No);
        }
    };
    Ok(Admission::Yes { endpoint, body_bytes_max: BODY_BYTES_MAX, may_wait: false })
}

/// Memory for the store; 0 switches it off.
pub fn bytes_max(ctx: &HustContext<'_>) -> usize {
    ctx.executor.server().settings.number(const { SettingId::of("hustcache-maxmemory") }) as usize
}

/// Handles a request.
pub fn handle(endpoint: Endpoint, ctx: &mut HustContext<'_>) {
    let now = ctx.executor.server().now();
    let bytes_max = bytes_max(ctx);
    let limited = Some(ctx.executor.session()).filter(|session| session.user.is_limited()).cloned();
    let handled = match parse_request(endpoint, ctx) {
        Ok(request) if limited.as_ref().is_some_and(|session| !is_permitted(endpoint, &request, session)) => {
            return unauthorized(ctx.response);
        }
        Ok(request) => {
            let mut store = ctx.shared.cache.lock();
            let handled = run(endpoint, &request, &mut store, now);
            let evicted = store.evict(bytes_max);
            drop(store);
            if let Some(evicted) = evicted {
                service::tasks::spawn_blocking(move || drop(evicted));
            }
            handled
        }
        Err(status) => Err(status),
    };
    match handled {
        Ok(None) => {}
        Ok(Some(body)) => *ctx.response.header("Content-Type", "text/plain").body() = body,
        Err(status) => _ = ctx.response.status(status),
    }
}

/// Whether the user may do the same with hustdb's pair or table of this name.
fn is_permitted(endpoint: Endpoint, request: &CacheRequest<'_>, session: &Session) -> bool {
    let CacheRequest { key, table, .. } = request;
    let command: &[&[u8]] = match endpoint.name {
        "exist" | "get" | "ttl" => &[b"HUSTDB", b"GET", key],
        "del" => &[b"HUSTDB", b"DEL", key, b"0"],
        "hexist" | "hget" => &[b"HUSTDB", b"HGET", table, key],
        "hdel" => &[b"HUSTDB", b"HDEL", table, key, b"0"],
        _ if endpoint.has_table => &[b"HUSTDB", b"HSET", table, key, b"", b"0", b"0"],
        _ => &[b"HUSTDB", b"PUT", key, b"", b"0", b"0"],
    };
    may(session, command)
}

/// The arguments of a request.
struct CacheRequest<'v> {
    key: Vec<u8>,
    table: &'v [u8],
    value: &'v [u8],
    ttl: Option<i64>,
}

/// # Errors
/// The status: a parameter is missing or invalid.
fn parse_request<'v>(endpoint: Endpoint, ctx: &'v HustContext<'_>) -> Result<CacheRequest<'v>, u16> {
    let (parameters, body) = (Parameters(ctx.request.query), ctx.arguments.body());
    if ctx.request.method == Method::Post && body.is_empty() {
        return Err(NOT_FOUND);
    }
    let required = |is_required: bool, value: Option<&'v [u8]>| match value {
        Some(value) => Ok(value),
        None if is_required => Err(NOT_FOUND),
        None => Ok(&[][..]),
    };
    let key = parameters.decoded("key")?.ok_or(NOT_FOUND)?;
    let table = required(endpoint.has_table, parameters.raw("tb"))?;
    let posted = Some(body).filter(|body| endpoint.methods.contains(&Method::Post) && !body.is_empty());
    let value = required(endpoint.has_value, posted.or(parameters.raw("val")))?;
    let ttl = match parameters.raw("ttl") {
        None if endpoint.name == "expire" => return Err(NOT_FOUND),
        None => None,
        Some(text) => Some(parse_i64(text).filter(|seconds| (1..=TTL_SECONDS_MAX).contains(seconds)).ok_or(NOT_FOUND)?),
    };
    Ok(CacheRequest { key, table, value, ttl })
}

/// Runs the request. Returns the body of the response, if it has one.
///
/// # Errors
/// The status of the error.
fn run(endpoint: Endpoint, request: &CacheRequest<'_>, store: &mut Store, now: TimeMs) -> Result<Option<Vec<u8>>, u16> {
    let CacheRequest { key, table, value, ttl } = request;
    let expires = ttl.map(|seconds| TimeMs(now.0 + seconds * 1000));
    let found_if = |exists: bool| if exists { Ok(None) } else { Err(NOT_FOUND) };
    let found = |body: Option<&[u8]>| body.map(|body| Some(body.to_vec())).ok_or(NOT_FOUND);
    match endpoint.name {
        "append" => store.append(key, value, now).map(|()| None).map_err(status_of),
        "del" => found_if(store.remove(key, now)),
        "exist" => found_if(store.has(key, now)),
        "expire" => found_if(store.set_expires(key, expires, now)),
        "get" => found(store.value(key, now)),
        "hdel" => found_if(store.remove_field(table, key, now)),
        "hexist" => found_if(store.field(table, key, now).is_some()),
        "hget" => found(store.field(table, key, now)),
        "hincrby" => store.increment(table, key, value, now).map(Some).map_err(status_of),
        "hincrbyfloat" => store.increment_decimal(table, key, value, now).map(Some).map_err(status_of),
        "hset" => store.put_field(table, key, value, now).map(|()| None).map_err(status_of),
        "persist" => found_if(store.set_expires(key, None, now)),
        "put" => store.put(key, value, expires).map(|()| None).map_err(status_of),
        "ttl" => found(store.seconds_left(key, now).map(|left| left.to_string()).as_deref().map(str::as_bytes)),
        name => unreachable!("{name} is in the table"),
    }
}

fn status_of(refusal: Refusal) -> u16 {
    match refusal {
        Refusal::Absent => NOT_FOUND,
        Refusal::TooLarge => 401,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_endpoint_is_found_and_runs() {
        assert!(ENDPOINTS.is_sorted_by(|one, other| one.name < other.name));
        for endpoint in ENDPOINTS {
            let (mut store, request) =
                (Store::default(), CacheRequest { key: b"k".to_vec(), table: b"t", value: b"1", ttl: None });
            let is_write = endpoint.has_value;
            assert_eq!(run(*endpoint, &request, &mut store, TimeMs(0)).is_ok(), is_write, "{}", endpoint.name);
        }
    }
}
