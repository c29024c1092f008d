//! Completes the body of each error response. `s3s` writes only a code and a message, but clients read other elements, too.
//!
//! ```text
//! error.with(name, value) ─► Api::annotate_error keeps the details ─► s3s writes the XML ─► Api::complete_error
//! ```
//! Deliberately not here: `HostId`, and the elements that only repeat an invalid argument or help to debug a signature.
//!
//! Invariant: the elements reveal only what the request has said, or what its sender may read.
//!
//! Sources: "Error responses" in the Amazon S3 API Reference, and the responses of MinIO, which names the bucket and the key in
//! every error.

use crate::api::Api;
use crate::buckets::REGION;
use crate::query::Query;
use crate::signature_v2::SKEW_SECONDS_MAX;
use crate::workarounds::{echoed, is_forbidden_in_xml};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Response, Uri};
use s3s::{Body, S3Error, S3ErrorCode};
use std::fmt::{self, Display, Write};

/// The limit of `s3s` and of Amazon S3.
const KEY_BYTES_MAX: usize = 1024;
/// The headers that can make a write fail with `PreconditionFailed`.
const WRITE_CONDITIONS: [&str; 4] =
    ["If-Match", "If-None-Match", "x-amz-if-match-size", "x-amz-if-match-last-modified-time"];

/// Further elements of an error's body, with their names.
#[derive(Clone, Debug, Default)]
pub struct Details(Vec<(&'static str, String)>);

impl Details {
    fn of(error: &S3Error) -> Details {
        error.source().and_then(|source| source.downcast_ref::<Details>()).cloned().unwrap_or_default()
    }

    /// Adds an element, unless it exists or its value is empty.
    fn add(&mut self, name: &'static str, value: impl Display) {
        let value = value.to_string();
        if !value.is_empty() && self.0.iter().all(|(known, _)| *known != name) {
            self.0.push((name, value));
        }
    }
}

impl Display for Details {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, value) in &self.0 {
            // A parser would read a literal carriage return as a line feed.
            write!(out, "<{name}>{}</{name}>", quick_xml::escape::escape(value.as_str()).replace('\r', "&#13;"))?;
        }
        Ok(())
    }
}

/// An `S3Error` has no other room for them than its source.
impl std::error::Error for Details {}

/// Adds details to an error.
pub trait WithDetail {
    /// Adds an element to the error's body.
    fn with(self, name: &'static str, value: impl Display) -> S3Error;
}

impl WithDetail for S3Error {
    fn with(mut self, name: &'static str, value: impl Display) -> S3Error {
        let mut details = Details::of(&self);
        details.add(name, value);
        self.set_source(Box::new(details));
        self
    }
}

/// The error for a condition in this header that does not hold.
pub fn precondition_failed(header: &str) -> S3Error {
    S3Error::new(S3ErrorCode::PreconditionFailed).with("Condition", header)
}

/// Replaces the characters of a message that XML forbids. `s3s` would not write the error.
pub fn with_valid_message(mut error: S3Error) -> S3Error {
    if let Some(message) = error.message().filter(|message| message.contains(is_forbidden_in_xml)) {
        error.set_message(echoed(message));
    }
    error
}

/// What an error repeats of its request, besides the address.
pub struct RequestSummary {
    uri: Uri,
    /// The header with the request's condition, if it has exactly one.
    condition: Option<&'static str>,
}

impl RequestSummary {
    pub fn of(parts: &Parts) -> RequestSummary {
        let mut conditions = WRITE_CONDITIONS.into_iter().filter(|name| parts.headers.contains_key(*name));
        let condition = conditions.next().filter(|_| conditions.next().is_none());
        RequestSummary { uri: parts.uri.clone(), condition }
    }

    fn parameter(&self, name: &str) -> String {
        Query::of(&self.uri).unwrap_or_default().get(name).unwrap_or_default().to_owned()
    }
}

/// The message of an error, unless it is only the general one that `s3s` has for the code.
pub fn stated_message(error: &S3Error) -> Option<&str> {
    error.message().filter(|message| Some(*message) != error.code().default_message())
}

/// The XML element with the general message that `s3s` has for a code.
fn default_element(code: &str) -> Option<String> {
    let message = S3ErrorCode::from_bytes(code.as_bytes())?.default_message()?;
    Some(format!("<Message>{}</Message>", quick_xml::escape::escape(message)))
}

/// The message for an error that states none.
fn message_of(code: &str) -> Option<&'static str> {
    Some(match code {
        "AccessDenied" => "the user may not do this",
        "InvalidBucketName" => {
            "a bucket has 3 to 63 lowercase letters, digits, dots and hyphens, with no dot beside a hyphen"
        }
        "InvalidDigest" => "Content-MD5 must be an MD5 digest in Base64",
        "InvalidURI" => "the URI cannot be parsed",
        "KeyTooLongError" => "the name of an object has at most 1024 bytes",
        "MalformedXML" => "the XML is not well-formed, or does not match the schema",
        "MethodNotAllowed" => "this cannot be done to a bucket or an object",
        "NoSuchBucket" => "there is no such bucket",
        "NoSuchUpload" => "there is no such upload",
        "PreconditionFailed" => "a condition of the request does not hold",
        "RequestTimeTooSkewed" => "the time of the request differs from the server's by more than 15 minutes",
        "SignatureDoesNotMatch" => "the signature is wrong: is the secret that of the access key?",
        _ => return None,
    })
}

impl Api {
    /// Keeps the details of an error for its response, and adds a hint if the host name was taken for a bucket.
    pub(super) fn annotate_error(&self, mut error: S3Error) -> S3Error {
        if *error.code() == S3ErrorCode::NoSuchBucket && self.address.lock().is_virtual {
            error.set_message(
                "there is no such bucket; the host name was read as a bucket's, so add it to s3-domain if it is the server's",
            );
        }
        *self.error_details.lock() = Details::of(&error);
        with_valid_message(error)
    }

    /// Adds the missing elements to an S3 error. Leaves other responses as they are.
    pub(super) fn complete_error(&self, request: &RequestSummary, response: &mut Response<Body>) {
        let (mut details, status) = (std::mem::take(&mut *self.error_details.lock()), response.status());
        if status.as_u16() < 400 {
            return;
        }
        let Some(body) = response.body().bytes() else { return };
        let xml = String::from_utf8_lossy(&body);
        let Some(start) = xml.strip_suffix("</Error>") else { return };
        let Some((code, _)) = start.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>")) else {
            return;
        };
        let default = message_of(code).and_then(|_| default_element(code)).unwrap_or_default();
        let start = start.strip_suffix(&default).unwrap_or(start);
        let mut xml = start.to_owned();
        if !start.contains("<Message>") {
            let message = message_of(code).or(status.canonical_reason()).unwrap_or(code);
            // Writing to a string cannot fail.
            _ = write!(xml, "<Message>{message}</Message>");
        }
        self.add_from_request(&mut details, code, request);
        *response.body_mut() = Body::from(echoed(&format!("{xml}{details}</Error>")));
        response.headers_mut().remove(CONTENT_LENGTH);
        // `s3s` drops it from an error that has headers of its own.
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    }

    fn add_from_request(&self, details: &mut Details, code: &str, request: &RequestSummary) {
        let address = self.address.lock().clone();
        match code {
            // Clients repeat the request with this region.
            "AuthorizationHeaderMalformed" => details.add("Region", REGION),
            "InvalidPart" | "InvalidPartOrder" | "NoSuchUpload" => {
                details.add("UploadId", request.parameter("uploadId"));
            }
            "KeyTooLongError" if KEY_BYTES_MAX < address.key.len() => {
                details.add("Size", address.key.len());
                details.add("MaxSizeAllowed", KEY_BYTES_MAX);
            }
            "NoSuchVersion" => details.add("VersionId", request.parameter("versionId")),
            "PreconditionFailed" => details.add("Condition", request.condition.unwrap_or_default()),
            "RequestTimeTooSkewed" => {
                details.add("ServerTime", format_args!("{:.0}", jiff::Timestamp::now()));
                details.add("MaxAllowedSkewMilliseconds", SKEW_SECONDS_MAX * 1000);
            }
            _ => {}
        }
        details.add("BucketName", &address.bucket);
        details.add("Key", &address.key);
        match (address.bucket.as_str(), address.key.as_str()) {
            ("", _) => details.add("Resource", request.uri.path()),
            (bucket, "") => details.add("Resource", format_args!("/{bucket}")),
            (bucket, key) => details.add("Resource", format_args!("/{bucket}/{key}")),
        }
        details.add("RequestId", self.request_id.lock().as_str());
    }
}
