//! Requests to another hustdb server, and its responses.
//!
//! Deliberately not here: when a request is sent again (`replay.rs`).

use super::record::{Record, RecordType};
use super::replay::shown;
use crate::client::Connection;
use base::TimeMs;
use base::base64;
use base::number::parse_i64;
use commands::hustdb::TTL_SECONDS_MAX;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Request, header};
use percent_encoding::AsciiSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use wire::http::ESCAPED;
use wire::value::Value;

/// Longest time for a server to accept a connection, and to respond.
pub(super) const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
pub(super) const RESPONSE_TIME_MAX: Duration = Duration::from_secs(30);
/// Longest body of a response. hustdb answers writes with a number or nothing.
pub(super) const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The current value of a pair or an element.
pub(super) struct CurrentValue {
    pub(super) exists: bool,
    pub(super) version: i64,
    /// Expiry time in Unix seconds; 0 is never.
    ends_seconds: i64,
    value: Bytes,
}

impl CurrentValue {
    /// Parses a reply of HUSTDB. The error is text.
    pub(super) fn read(reply: Value) -> Result<CurrentValue, String> {
        let reply = match reply {
            Value::Array(reply) => reply,
            Value::Error(error) => return Err(shown(&error)),
            _ => return Err("no reply of HUSTDB".to_owned()),
        };
        let reply: Result<[Value; 5], _> = reply.try_into();
        let Ok([Value::Integer(status), Value::Integer(version), _, value, Value::Integer(ends_seconds)]) = reply
        else {
            return Err("no reply of HUSTDB".to_owned());
        };
        let value = if let Value::Bulk(value) = value { Bytes::from(value) } else { Bytes::new() };
        Ok(CurrentValue { exists: status == 200, version, ends_seconds, value })
    }
}

/// A request to another server.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PeerRequest {
    target: String,
    /// The request is a GET if this is empty, otherwise a POST.
    body: Bytes,
    pub(super) removes: bool,
}

impl PeerRequest {
    /// The requests that bring the other server to the current value. Returns `None` if hustdb cannot store such a
    /// value.
    pub(super) fn each(
        about: &Record<'_>,
        version: i64,
        state: &CurrentValue,
        now: TimeMs,
    ) -> Option<Vec<PeerRequest>> {
        // If a written value is gone by now, it is removed there, too, unless that server has a newer one.
        let removal = match (about.removed, state.exists) {
            (true, _) => Some(PeerRequest::removal(about, 0)),
            (false, false) if version != 0 => Some(PeerRequest::removal(about, version)),
            (false, _) => None,
        };
        let write = if state.exists { Some(PeerRequest::write(about, state, now)?) } else { None };
        Some(removal.into_iter().chain(write).collect())
    }

    fn removal(about: &Record<'_>, version: i64) -> PeerRequest {
        let (table, key) = (String::from_utf8_lossy(about.table), percent_encode(about.key));
        let (target, body) = match about.kind {
            RecordType::Pair => (format!("del?key={key}&ver={version}"), &b""[..]),
            RecordType::Hash => (format!("hdel?tb={table}&key={key}&ver={version}"), &b""[..]),
            RecordType::Set => (format!("srem?tb={table}&ver={version}"), about.key),
            RecordType::SortedSet => (format!("zrem?tb={table}&ver={version}"), about.key),
        };
        PeerRequest::to(&target, Bytes::copy_from_slice(body), true)
    }

    fn write(about: &Record<'_>, state: &CurrentValue, now: TimeMs) -> Option<PeerRequest> {
        let (table, key) = (String::from_utf8_lossy(about.table), percent_encode(about.key));
        // 0 would mean that it never expires. So a value that expires within this second lives one second longer there.
        // hustdb also has a longest time to live.
        let left_seconds = (state.ends_seconds - now.0.div_euclid(1_000)).clamp(1, TTL_SECONDS_MAX);
        let ttl = if state.ends_seconds == 0 { 0 } else { left_seconds };
        let tail = format!("ver={}&ttl={ttl}", state.version);
        if matches!(about.kind, RecordType::Pair | RecordType::Hash) && state.value.is_empty() {
            return None;
        }
        let (target, body) = match about.kind {
            RecordType::Pair => (format!("put?key={key}&{tail}"), state.value.clone()),
            RecordType::Hash => (format!("hset?tb={table}&key={key}&{tail}"), state.value.clone()),
            RecordType::Set => (format!("sadd?tb={table}&{tail}"), Bytes::copy_from_slice(about.key)),
            RecordType::SortedSet => {
                let score = parse_i64(&state.value)?;
                (format!("zadd?tb={table}&score={score}&opt=0&{tail}"), Bytes::copy_from_slice(about.key))
            }
        };
        Some(PeerRequest::to(&target, body, false))
    }

    fn to(target: &str, body: Bytes, removes: bool) -> PeerRequest {
        PeerRequest { target: format!("/hustdb/{target}&is_dup=true"), body, removes }
    }

    pub(super) fn request(&self, host: SocketAddr, login: &str) -> Result<Request<Full<Bytes>>, hyper::http::Error> {
        let method = if self.body.is_empty() { "GET" } else { "POST" };
        let mut request = Request::builder().method(method).uri(&self.target).header(header::HOST, host.to_string());
        if !login.is_empty() {
            let mut credentials = b"Basic ".to_vec();
            base64::encode_into(login.as_bytes(), &mut credentials);
            request = request.header(header::AUTHORIZATION, credentials);
        }
        request.body(Full::new(self.body.clone()))
    }
}

/// Encodes only the characters that a query cannot contain. Encoded names must not be longer than the request that
/// brought them.
fn percent_encode(bytes: &[u8]) -> String {
    const ESCAPED_IN_QUERY: &AsciiSet = &ESCAPED
        .remove(b':')
        .remove(b'/')
        .remove(b'@')
        .remove(b'!')
        .remove(b'$')
        .remove(b'*')
        .remove(b',')
        .remove(b';');
    percent_encoding::percent_encode(bytes, ESCAPED_IN_QUERY).to_string()
}

/// A server's response.
pub(super) struct PeerResponse {
    pub(super) status: u16,
    /// It asks for a password.
    pub(super) requires_auth: bool,
}

/// Why a server has not responded.
pub(super) type RequestError = Box<dyn std::error::Error + Send + Sync>;

pub(super) async fn connect(host: SocketAddr) -> Result<Connection, RequestError> {
    Ok(Connection::new(TcpStream::connect(host).await?).await?)
}

/// Waits for a network operation, for at most `time`.
pub(super) async fn within<T>(
    time: Duration,
    what: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, RequestError> {
    let late = |_| format!("timed out after {} seconds", time.as_secs());
    tokio::time::timeout(time, what).await.map_err(late)?
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::slice::from_ref;

    fn host() -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], 8085))
    }

    #[test]
    fn what_is_there_now_is_sent_behind_the_removal_that_was_missed() {
        let asked = |kind, exists, removed, ends_seconds| {
            let table: &[u8] = if kind == RecordType::Pair { b"" } else { b"t" };
            let about = Record { host: host(), kind, removed, table, key: b"a b" };
            let state = CurrentValue { exists, version: 3, ends_seconds, value: Bytes::from_static(b"7") };
            let asked = PeerRequest::each(&about, 2, &state, TimeMs(1_000_500)).expect("hustdb has this");
            let text = |asked: PeerRequest| (asked.target, String::from_utf8(asked.body.to_vec()).expect("text"));
            asked.into_iter().map(text).collect::<Vec<_>>()
        };
        let to = |target: &str, body: &str| (format!("/hustdb/{target}&is_dup=true"), body.to_owned());
        for (kind, removal, write) in [
            (RecordType::Pair, to("del?key=a%20b&ver=0", ""), to("put?key=a%20b&ver=3&ttl=0", "7")),
            (RecordType::Hash, to("hdel?tb=t&key=a%20b&ver=0", ""), to("hset?tb=t&key=a%20b&ver=3&ttl=0", "7")),
            (RecordType::Set, to("srem?tb=t&ver=0", "a b"), to("sadd?tb=t&ver=3&ttl=0", "a b")),
            (RecordType::SortedSet, to("zrem?tb=t&ver=0", "a b"), to("zadd?tb=t&score=7&opt=0&ver=3&ttl=0", "a b")),
        ] {
            assert_eq!(asked(kind, true, false, 0), from_ref(&write));
            assert_eq!(asked(kind, false, true, 0), from_ref(&removal));
            assert_eq!(asked(kind, true, true, 0), [removal.clone(), write]);
            let gone = (removal.0.replace("ver=0", "ver=2"), removal.1.clone());
            assert_eq!(asked(kind, false, false, 0), [gone]);
        }
        for (ends_seconds, ttl) in [(900, 1), (1_000, 1), (1_010, 10), (1_000 + 2_592_001, TTL_SECONDS_MAX)] {
            let expected = to(&format!("put?key=a%20b&ver=3&ttl={ttl}"), "7");
            assert_eq!(asked(RecordType::Pair, true, false, ends_seconds), [expected]);
        }
    }

    #[test]
    fn requests_say_who_asks_where_that_is_set() {
        let asked = PeerRequest::to("put?key=k&ver=1&ttl=0", Bytes::from_static(b"value"), false);
        let request = asked.request(host(), "a:b").expect("it is HTTP");
        assert_eq!((request.method().as_str(), request.uri().to_string()), ("POST", asked.target.clone()));
        assert_eq!(request.headers()[header::AUTHORIZATION], "Basic YTpi");
        let request = PeerRequest::to("del?key=k&ver=0", Bytes::new(), true).request(host(), "").expect("it is HTTP");
        assert_eq!((request.method().as_str(), request.headers().len()), ("GET", 1));
    }

    #[test]
    fn names_are_encoded_where_they_must_be() {
        assert_eq!(percent_encode(b"user:1/a-b_c.~ &=+%?#\0\xff\""), "user:1/a-b_c.~%20%26%3D%2B%25%3F%23%00%FF%22");
    }
}
