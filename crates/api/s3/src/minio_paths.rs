//! MinIO's own paths: its health checks, and a clear refusal of the parts of its admin API that `admin/` lacks.
//!
//! | path under `/minio/health/` | status 200 if |
//! |---|---|
//! | `live` | the process answers |
//! | `ready` | this node's disk has room, and it would serve with a quorum |
//! | `cluster` | writes succeed; `mc ready` asks this |
//! | `cluster/read` | reads succeed, which they also do with a full disk |
//!
//! A health check is unsigned and path-style. Any other request for these paths addresses the bucket `minio`.
//!
//! Invariant: a follower answers a health check itself if it is the first request of its connection.

use crate::admin;
use crate::api::Api;
use crate::query::Query;
use crate::signature::Signing;
use crate::startup::StartupBuckets;
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use s3s::Body;
use service::alarms::write_refusal;
use service::readiness::Health;

const HEALTH: &str = "/minio/health/";
/// The error in the format of the admin API, which `mc admin` prints.
const NO_ADMIN_API: &str = r#"{"Code":"NotImplemented","Message":"of MinIO's admin API, Larder has only users, policies, quotas and info; see docs/s3-users.md"}"#;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    Live,
    Ready,
    Writes,
    Reads,
}

/// Whether the first bytes of a connection look like a health check.
pub fn begins_health_check(start: &[u8]) -> bool {
    let target = start.strip_prefix(b"GET ").or_else(|| start.strip_prefix(b"HEAD "));
    target.is_some_and(|target| target.starts_with(HEALTH.as_bytes()))
}

/// The response to a request for one of MinIO's paths. `None` for any other request.
pub async fn respond(api: &Api, buckets: &StartupBuckets, parts: &Parts) -> Option<Response<Body>> {
    let path = parts.uri.path();
    if !path.starts_with("/minio/") || api.is_virtual_hosted(&parts.headers) {
        return None;
    }
    if admin::is_unsupported(api, parts).await {
        return Some(response(StatusCode::NOT_IMPLEMENTED, "application/json", NO_ADMIN_API));
    }
    let check = match path.strip_prefix(HEALTH)? {
        "live" => Check::Live,
        "ready" => Check::Ready,
        "cluster" => Check::Writes,
        "cluster/read" => Check::Reads,
        _ => return None,
    };
    let query = Query::of(&parts.uri).ok()?;
    if Signing::of(&parts.headers, &query, false) != Signing::Unsigned {
        return None;
    }
    if !matches!(parts.method, Method::GET | Method::HEAD) {
        let mut refusal = text(StatusCode::METHOD_NOT_ALLOWED, "a health check uses GET or HEAD\n");
        refusal.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return Some(refusal);
    }
    if query.get("maintenance") == Some("true") {
        return Some(text(
            StatusCode::NOT_IMPLEMENTED,
            "`maintenance` is not supported; see `larder cluster status`\n",
        ));
    }
    Some(match problem(api, buckets, check).await {
        Some(problem) => text(StatusCode::SERVICE_UNAVAILABLE, &format!("{problem}\n")),
        None => text(StatusCode::OK, ""),
    })
}

/// Why a check fails, if it does.
async fn problem(api: &Api, buckets: &StartupBuckets, check: Check) -> Option<String> {
    let server = &api.server;
    match (check, server.main_readiness()) {
        (Check::Live, _) | (Check::Ready, Health::NoQuorum | Health::Joining | Health::CatchingUp) => None,
        (Check::Reads, Health::NotReady(_)) if server.has_quorum() => None,
        (_, Health::NotReady(why)) => Some(why),
        (_, Health::NoQuorum) => Some("this node is not in contact with a leader".to_owned()),
        (_, Health::Joining) => Some("this node is still joining its cluster".to_owned()),
        (_, Health::CatchingUp) => Some("this node is catching up after its start".to_owned()),
        (Check::Writes, Health::Ready) if let Some(why) = write_refusal(server) => Some(why.to_owned()),
        (_, Health::Ready) if server.must_forward() || buckets.ensure(server).await => None,
        (_, Health::Ready) => Some("the buckets of `s3-buckets` cannot be created; see the server's log".to_owned()),
    }
}

fn text(status: StatusCode, body: &str) -> Response<Body> {
    response(status, "text/plain; charset=utf-8", body)
}

fn response(status: StatusCode, content_type: &'static str, body: &str) -> Response<Body> {
    let mut response = Response::new(Body::from(body.to_owned()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
