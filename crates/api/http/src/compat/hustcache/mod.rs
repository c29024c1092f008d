//! hustcache's HTTP API, `/hustcache/*`, over a store of its own in memory ([`store`]).
//!
//! `hustcache-maxmemory 0` switches it off: then every answer is 500, as with hustdb. Deliberately without versions and
//! without the journal: a restart loses all values. A user needs the same permissions as for a hustdb key of that name.

pub mod store;

use super::endpoints::{self, GET, GET_POST};
use super::hustdb::parameters::Parameters;
use super::hustdb::{BODY_BYTES_MAX, NOT_FOUND, ensure_address, is_logged_in, unauthorized};
use crate::apis::{Admitted, Api, Visit};
use crate::request::Method;
use base::TimeMs;
use base::number::parse_i64;
use commands::Session;
use config::SettingId;
use service::clients;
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
/// The connection must end.
pub async fn admit(name: &str, visit: &mut Visit<'_>) -> Result<Admitted, CallError> {
    ensure_address(visit)?;
    if bytes_max(visit) == 0 {
        visit.answer.status(500);
        return Ok(Admitted::No);
    }
    if !is_logged_in(visit).await? {
        return Ok(Admitted::No);
    }
    let endpoint = match endpoints::find(ENDPOINTS, name, visit.request.method) {
        Ok(endpoint) => *endpoint,
        Err(status) => {
            visit.answer.status(status);
            return Ok(Admitted::No);
        }
    };
    Ok(Admitted::Yes { api: Api::Hustcache(endpoint), body_bytes_max: BODY_BYTES_MAX, may_wait: false })
}

/// Memory for the store; 0 switches it off.
pub fn bytes_max(visit: &Visit<'_>) -> usize {
    visit.executor.server().settings.number(const { SettingId::of("hustcache-maxmemory") }) as usize
}

/// Answers a request.
pub fn answer(endpoint: Endpoint, visit: &mut Visit<'_>) {
    let now = TimeMs(clients::wall_us() / 1000);
    let bytes_max = bytes_max(visit);
    let limited = Some(visit.executor.session()).filter(|session| session.user.is_limited()).cloned();
    let answered = match asked(endpoint, visit) {
        Ok(asked) if limited.as_ref().is_some_and(|session| !is_permitted(endpoint, &asked, session)) => {
            return unauthorized(visit.answer);
        }
        Ok(asked) => {
            let mut store = visit.compat.cache.lock();
            let answered = run(endpoint, &asked, &mut store, now);
            let gone = store.settle(bytes_max);
            drop(store);
            if let Some(gone) = gone {
                tokio::task::spawn_blocking(move || drop(gone));
            }
            answered
        }
        Err(status) => Err(status),
    };
    match answered {
        Ok(None) => {}
        Ok(Some(body)) => *visit.answer.header("Content-Type", "text/plain").body() = body,
        Err(status) => _ = visit.answer.status(status),
    }
}

/// Whether the user may do the same with hustdb's pair or table of this name.
fn is_permitted(endpoint: Endpoint, asked: &CacheRequest<'_>, session: &Session) -> bool {
    let CacheRequest { key, table, .. } = asked;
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
fn asked<'v>(endpoint: Endpoint, visit: &'v Visit<'_>) -> Result<CacheRequest<'v>, u16> {
    let (parameters, body) = (Parameters(visit.request.query), visit.arguments.body());
    if visit.request.method == Method::Post && body.is_empty() {
        return Err(NOT_FOUND);
    }
    let required = |is_asked: bool, value: Option<&'v [u8]>| match value {
        Some(value) => Ok(value),
        None if is_asked => Err(NOT_FOUND),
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

/// Runs the request. Returns the body of the answer, if it has one.
///
/// # Errors
/// The status of the error.
fn run(endpoint: Endpoint, asked: &CacheRequest<'_>, store: &mut Store, now: TimeMs) -> Result<Option<Vec<u8>>, u16> {
    let CacheRequest { key, table, value, ttl } = asked;
    let expires = ttl.map(|seconds| TimeMs(now.0 + seconds * 1000));
    let there = |is_there: bool| if is_there { Ok(None) } else { Err(NOT_FOUND) };
    let found = |body: Option<&[u8]>| body.map(|body| Some(body.to_vec())).ok_or(NOT_FOUND);
    match endpoint.name {
        "append" => store.append(key, value, now).map(|()| None).map_err(status_of),
        "del" => there(store.remove(key, now)),
        "exist" => there(store.has(key, now)),
        "expire" => there(store.set_expires(key, expires, now)),
        "get" => found(store.value(key, now)),
        "hdel" => there(store.remove_field(table, key, now)),
        "hexist" => there(store.field(table, key, now).is_some()),
        "hget" => found(store.field(table, key, now)),
        "hincrby" => store.increment(table, key, value, now).map(Some).map_err(status_of),
        "hincrbyfloat" => store.increment_decimal(table, key, value, now).map(Some).map_err(status_of),
        "hset" => store.put_field(table, key, value, now).map(|()| None).map_err(status_of),
        "persist" => there(store.set_expires(key, None, now)),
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
            let (mut store, asked) =
                (Store::default(), CacheRequest { key: b"k".to_vec(), table: b"t", value: b"1", ttl: None });
            let is_write = endpoint.has_value;
            assert_eq!(run(*endpoint, &asked, &mut store, TimeMs(0)).is_ok(), is_write, "{}", endpoint.name);
        }
    }
}
