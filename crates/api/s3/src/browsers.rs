//! Protection against web pages, by the same rules as over HTTP (`service::browser`).
//!
//! While the user `default` needs no password, an unsigned request has its permissions. A request that a foreign page sends
//! through a browser must not have them, so it can only read public objects. A page is not foreign if `http-cors-origins` or a
//! CORS rule of the bucket allows it. A signed request proves its sender, unless it uses a test key of `larder dev`.

use crate::api::Api;
use crate::cors::CorsRequest;
use config::SettingId;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Method, Response, StatusCode};
use s3s::{Body, S3Result, s3_error};
use service::browser::{Sandbox, Sender, is_public};

impl Api {
    /// Under `larder dev`, refuses every request to a public name that is not configured, whatever its credentials.
    pub(super) fn check_development_host(&self, headers: &HeaderMap) -> S3Result<()> {
        if !self.server.settings.is_development() || self.address.lock().is_own_host {
            return Ok(());
        }
        let host = headers.get("host").map_or_default(|host| String::from_utf8_lossy(host.as_bytes()));
        if is_public(&host) {
            return Err(s3_error!(AccessDenied, "`larder dev` does not go by the name {host}; s3-domain may list it"));
        }
        Ok(())
    }

    /// Refuses an unsigned request of a foreign page, or restricts it to public objects.
    pub(super) async fn check_page(&self, operation: &str, method: &Method, headers: &HeaderMap) -> S3Result<()> {
        if !self.requester().has_user() {
            return Ok(());
        }
        let text = |name: &str| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
        let (host, origin) = (text("host").unwrap_or_default(), text("origin"));
        let address = self.address.lock().clone();
        let listed = self.server.settings.text(const { SettingId::of("http-cors-origins") });
        let mut allowed: Vec<&str> = listed.split_whitespace().collect();
        // The rules of one bucket do not allow a copy, which reads another.
        if let Some(cors_request) =
            CorsRequest::of(method, headers).filter(|_| !headers.contains_key("x-amz-copy-source"))
            && (cors_request.response_headers(self, &address.bucket).await.is_some()
                // As for any other key, `s3-cors-origins` is enough.
                || (self.requester().has_test_key()
                    && cors_request.allowing_headers(self, &address.bucket, &HeaderMap::new()).await.is_some()))
        {
            allowed.extend(origin.as_deref());
        }
        let site = text("sec-fetch-site");
        let sender = Sender {
            host: &host,
            origin: origin.as_deref(),
            is_other_site: matches!(site.as_deref(), Some("cross-site" | "same-site")),
            must_use_own_host: self.is_loopback && !address.is_own_host,
        };
        let Some(reason) = sender.refusal(&allowed) else { return Ok(()) };
        let remedy =
            if self.requester().has_test_key() { "use a key of `larder keys add`" } else { "sign the request" };
        let reason = format!("{reason}. Over S3, see also s3-domain and the bucket's CORS rules, or {remedy}");
        if !matches!(operation, "GetObject" | "HeadObject") {
            return Err(s3_error!(AccessDenied, "{reason}"));
        }
        self.requester.lock().restrict_to_public(reason);
        Ok(())
    }
}

/// Keeps a browser from running the content of a response. Looks at the final headers, so it covers overridden types too.
pub fn sandbox(response: &mut Response<Body>) {
    // A cache would apply these headers to the copy that it has.
    if response.status() == StatusCode::NOT_MODIFIED {
        return;
    }
    let headers = response.headers_mut();
    let sandbox = Sandbox::of(headers.get(CONTENT_TYPE).map_or(&[], HeaderValue::as_bytes));
    for (name, value) in sandbox.headers() {
        headers.insert(*name, HeaderValue::from_static(value));
    }
}
