//! Serves requests with headers that HTTP allows but `s3s` refuses.
//!
//! | header | effect |
//! |---|---|
//! | `Content-Disposition` and other stored headers that are not ASCII | stored as UTF-8; other bytes are read as Latin-1 |
//! | `Expires` or `response-expires` that is not a date, such as `0` | stored and returned as it is |
//! | `If-Modified-Since` that is not a date, `Range` with several ranges | ignored, as RFC 9110 §13.1.3 and §14.2 allow |
//! | `If-Unmodified-Since`, or a date condition of a copy, without a time, such as `Invalid Date` | ignored, as in MinIO |
//!
//! `s3s` would accept one `Expires` with any ASCII text, but neither other bytes nor a repeated header.
//!
//! The signature may cover these headers, and `s3s` has no hook between verifying and parsing. So it sees the request twice:
//!
//! ```text
//! request ─► s3s: signature ─► SecondPass: remove the signature and these headers ─► s3s: route ─► admission ─► operation
//! ```
//!
//! Invariant: the second pass has the requester, and the verified body, of the first.

use crate::query::Query;
use crate::workarounds::add_last_elements;
use crate::xml_response;
use hyper::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_TYPE, EXPIRES,
    HeaderName, HeaderValue, IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE, RANGE,
};
use hyper::http::Extensions;
use hyper::{HeaderMap, Method, Request, Uri};
use s3s::auth::Credentials;
use s3s::dto::{Range, Timestamp, TimestampFormat};
use s3s::route::S3Route;
use s3s::service::S3Service;
use s3s::{Body, S3Request, S3Response, S3Result, TrailingHeaders};

const RESPONSE_EXPIRES: &str = "response-expires";
const COPY_SOURCE_DATES: [&str; 2] = ["x-amz-copy-source-if-modified-since", "x-amz-copy-source-if-unmodified-since"];

/// Whether `s3s` can parse this text as a date.
pub fn is_date(text: &str) -> bool {
    Timestamp::parse(TimestampFormat::HttpDate, text).is_ok()
}

fn must_withhold(method: &Method, name: &HeaderName, value: &HeaderValue) -> bool {
    let is_not = |parses: fn(&str) -> bool| !value.is_empty() && !value.to_str().is_ok_and(parses);
    match *name {
        CACHE_CONTROL | CONTENT_DISPOSITION | CONTENT_ENCODING | CONTENT_LANGUAGE | CONTENT_TYPE => is_not(|_| true),
        EXPIRES => is_not(is_date),
        IF_MODIFIED_SINCE if method.is_safe() => is_not(is_date),
        // A time in another format stays an error, because the client relies on this condition.
        IF_UNMODIFIED_SINCE if method.is_safe() => is_not(|text| text.contains(':')),
        _ if COPY_SOURCE_DATES.contains(&name.as_str()) => is_not(|text| text.contains(':')),
        RANGE if method.is_safe() => is_not(|text| Range::parse(text).is_ok()),
        _ => false,
    }
}

fn withheld_expires(query: &Query) -> Option<&str> {
    query.get(RESPONSE_EXPIRES).filter(|expires| !is_date(expires))
}

/// Whether a request needs the second pass.
pub fn is_needed(method: &Method, headers: &HeaderMap, query: &Query) -> bool {
    headers.iter().any(|(name, value)| must_withhold(method, name, value)) || withheld_expires(query).is_some()
}

/// What the first pass found and the second does not see. It is an extension of the request.
#[derive(Clone)]
pub struct Withheld {
    /// `Some` if it has a valid signature.
    pub credentials: Option<Credentials>,
    /// The query parameter `response-expires`.
    pub response_expires: Option<String>,
    trailers: Option<TrailingHeaders>,
    headers: HeaderMap,
}

impl Withheld {
    /// The text of a header that was withheld.
    pub fn header(&self, name: &str) -> Option<String> {
        let bytes = self.headers.get(name)?.as_bytes();
        Some(std::str::from_utf8(bytes).map_or_else(|_| bytes.iter().copied().map(char::from).collect(), str::to_owned))
    }
}

/// Gives a request of the second pass the results of its signature check.
pub fn restore<T>(request: &mut S3Request<T>) {
    if let Some(withheld) = request.extensions.get::<Withheld>() {
        request.credentials.clone_from(&withheld.credentials);
        request.trailing_headers.clone_from(&withheld.trailers);
    }
}

/// The route that takes every request after the first pass, and gives it to this service.
pub struct SecondPass(pub S3Service);

#[async_trait::async_trait]
impl S3Route for SecondPass {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, _: &mut Extensions) -> bool {
        true
    }

    /// The second pass checks permissions, also those of an unsigned request.
    async fn check_access(&self, _: &mut S3Request<Body>) -> S3Result<()> {
        Ok(())
    }

    async fn call(&self, first: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let mut query = Query::of(&first.uri)?;
        let mut withheld = Withheld {
            credentials: first.credentials,
            response_expires: withheld_expires(&query).map(str::to_owned),
            trailers: first.trailing_headers,
            headers: HeaderMap::new(),
        };
        let (mut second, ()) = Request::new(()).into_parts();
        for (name, value) in first.headers.iter().filter(|(name, _)| *name != AUTHORIZATION) {
            let is_withheld = must_withhold(&first.method, name, value);
            if is_withheld { &mut withheld.headers } else { &mut second.headers }.append(name, value.clone());
        }
        let expires = withheld.response_expires.as_ref().map(|_| RESPONSE_EXPIRES);
        for name in ["Signature", "X-Amz-Signature"].into_iter().chain(expires) {
            query.remove(name);
        }
        (second.method, second.uri, second.extensions) = (first.method, query.uri(&first.uri)?, first.extensions);
        second.extensions.insert(withheld);
        let mut response = xml_response::call(&self.0, Request::from_parts(second, first.input)).await?;
        add_last_elements(&mut response);
        let (head, body) = response.into_parts();
        let mut response = S3Response::with_status(body, head.status);
        response.headers = head.headers;
        Ok(response)
    }
}
