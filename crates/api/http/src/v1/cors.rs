//! Cross-origin requests: `http-cors-origins` lists the origins whose pages may send requests; by default there are
//! none. Credentials are never allowed, so even `*` gives a page no more than any anonymous client has.
//!
//! Source: the Fetch standard, "CORS protocol".

use crate::apis::Visit;
use config::SettingId;

/// How long a browser may remember these permissions, in seconds.
const MAX_AGE_SECONDS: &str = "600";
/// Headers that a page may send. The second line is for clients of hosted Redis services.
const REQUEST_HEADERS: &str = "authorization, content-type, if-match, if-none-match, if-range, range, larder-sync, \
    larder-level, cache-control, upstash-encoding, upstash-sync-token, upstash-telemetry-platform, upstash-telemetry-retry, \
    upstash-telemetry-runtime, upstash-telemetry-sdk";
/// Headers that a page may read.
const RESPONSE_HEADERS: &str = "etag, content-range, larder-durability";

/// Lets the requesting page read the answer, if its origin is allowed.
///
/// # Cost
/// Looks up `Origin`; more only for requests that have it.
#[inline]
pub fn allow(visit: &mut Visit<'_>) {
    if let Some(origin) = visit.request.header_text("origin") {
        allow_origin(visit, origin);
    }
}

#[cold]
fn allow_origin(visit: &mut Visit<'_>, origin: &str) {
    let origins = visit.executor.server().settings.text(const { SettingId::of("http-cors-origins") });
    let allowed = origins.split_whitespace().find(|allowed| *allowed == "*" || *allowed == origin);
    if let Some(allowed) = allowed {
        visit.answer.header("access-control-allow-origin", allowed);
        visit.answer.header("access-control-expose-headers", RESPONSE_HEADERS);
        visit.answer.header("vary", "origin");
    }
}

/// Answers a browser's preflight request: which methods and headers are allowed.
pub fn allow_methods(visit: &mut Visit<'_>, methods: &str) {
    if visit.request.header("access-control-request-method").is_some() {
        visit.answer.header("access-control-allow-methods", methods);
        visit.answer.header("access-control-allow-headers", REQUEST_HEADERS);
        visit.answer.header("access-control-max-age", MAX_AGE_SECONDS);
    }
}
