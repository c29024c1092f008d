//! Cross-origin requests: `http-cors-origins` lists the origins whose pages may send requests; by default there are
//! none. Credentials are never allowed, so even `*` gives a page no more than any anonymous client has.
//!
//! Source: the Fetch standard, "CORS protocol".

use crate::context::RequestContext;
use config::SettingId;

/// How long a browser may remember these permissions, in seconds.
const MAX_AGE_SECONDS: &str = "600";
/// Headers that a page may send. The second line is for clients of hosted Redis services.
const REQUEST_HEADERS: &str = "authorization, content-type, if-match, if-none-match, if-range, range, larder-sync, \
    larder-level, cache-control, upstash-encoding, upstash-sync-token, upstash-telemetry-platform, upstash-telemetry-retry, \
    upstash-telemetry-runtime, upstash-telemetry-sdk";
/// Headers that a page may read.
const RESPONSE_HEADERS: &str = "etag, content-range, larder-durability";

/// Lets the requesting page read the response, if its origin is allowed.
///
/// # Cost
/// Looks up `Origin`; more only for requests that have it.
#[inline]
pub fn allow(ctx: &mut RequestContext<'_>) {
    if let Some(origin) = ctx.request.header_text("origin") {
        allow_origin(ctx, origin);
    }
}

#[cold]
fn allow_origin(ctx: &mut RequestContext<'_>, origin: &str) {
    let origins = ctx.executor.server().settings.text(const { SettingId::of("http-cors-origins") });
    let allowed = origins.split_whitespace().find(|allowed| *allowed == "*" || *allowed == origin);
    if let Some(allowed) = allowed {
        ctx.response.header("access-control-allow-origin", allowed);
        ctx.response.header("access-control-expose-headers", RESPONSE_HEADERS);
        ctx.response.header("vary", "origin");
    }
}

/// Handles a browser's preflight request: which methods and headers are allowed.
pub fn allow_methods(ctx: &mut RequestContext<'_>, methods: &str) {
    if ctx.request.header("access-control-request-method").is_some() {
        ctx.response.header("access-control-allow-methods", methods);
        ctx.response.header("access-control-allow-headers", REQUEST_HEADERS);
        ctx.response.header("access-control-max-age", MAX_AGE_SECONDS);
    }
}
