//! Checks of an XML request body that `s3s` omits: it verifies no checksum, and skips unknown children of the root element.
//!
//! `s3s` passes on only the parsed body, so the bytes are recorded while it reads them. Its size limit bounds the copy.

use crate::address::Address;
use crate::checksums::{Algorithm, BodyHasher, ExpectedChecksums};
use crate::options;
use crate::query::Query;
use http_body_util::BodyExt;
use hyper::body::Body as _;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Response, StatusCode};
use parking_lot::Mutex;
use quick_xml::events::Event;
use s3s::{Body, S3Error, S3ErrorCode, S3Request, S3Result, s3_error};
use service::blob_io::upload::Checksummer;
use std::sync::Arc;

/// The bytes that `s3s` has read.
#[derive(Clone, Default)]
pub struct Recorded(Arc<Mutex<Vec<u8>>>);

impl Recorded {
    /// Explains a response with which `s3s` has refused the body, if an element is the reason. `s3s` does not name it.
    pub fn explain(&self, response: &Response<Body>) -> Option<S3Error> {
        let body = response.body().bytes().filter(|_| response.status() == StatusCode::BAD_REQUEST)?;
        String::from_utf8_lossy(&body).contains("<Code>MalformedXML</Code>").then_some(())?;
        let message = check_elements(&self.0.lock()).err()?.message()?.to_owned();
        Some(S3Error::with_message(S3ErrorCode::MalformedXML, message))
    }
}

/// Returns the body for `s3s`, and records it if it is XML. It then passes through `count`.
pub fn record(
    parts: &mut Parts,
    body: Body,
    address: &Address,
    query: &Query,
    count: impl FnOnce(Body) -> Body,
) -> Body {
    let is_xml = match parts.method {
        Method::PUT => {
            address.key.is_empty() || ["acl", "legal-hold", "retention", "tagging"].iter().any(|name| query.has(name))
        }
        Method::POST => query.has("delete") || query.has("uploadId"),
        _ => false,
    };
    if !is_xml {
        return body;
    }
    let recorded = Recorded::default();
    parts.extensions.insert(recorded.clone());
    // `map_frame` hides the length, which `s3s` needs if there is no Content-Length.
    if body.is_end_stream() {
        return body;
    }
    Body::http_body(count(body).map_frame(move |frame| {
        if let Some(data) = frame.data_ref() {
            recorded.0.lock().extend_from_slice(data);
        }
        frame
    }))
}

/// Refuses a recorded body that is damaged or has an unsupported element.
pub fn check<T>(request: &S3Request<T>, query: &Query) -> S3Result<()> {
    let Some(recorded) = request.extensions.get::<Recorded>() else { return Ok(()) };
    let xml = recorded.0.lock();
    // The checksum with which an upload is completed is that of the object.
    let wanted = wanted_of(&request.headers, !query.has("uploadId"));
    let mut sums = BodyHasher::new(&wanted);
    sums.update(&xml);
    sums.check(&wanted, None)?;
    // A policy is JSON.
    if query.has("policy") { Ok(()) } else { check_elements(&xml) }
}

fn wanted_of(headers: &HeaderMap, has_checksum: bool) -> ExpectedChecksums {
    let text = |value: &hyper::header::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let mut sums = headers.iter().filter_map(|(name, value)| Some((Algorithm::of_header(name.as_str())?, text(value))));
    let (algorithm, value) = sums.next().filter(|_| has_checksum).unzip();
    ExpectedChecksums { md5: headers.get("content-md5").map(text), algorithm, value }
}

fn check_elements(xml: &[u8]) -> S3Result<()> {
    let (mut reader, mut root) = (quick_xml::Reader::from_reader(xml), None::<String>);
    loop {
        match reader.read_event().map_err(|_| s3_error!(MalformedXML))? {
            Event::Start(element) | Event::Empty(element) => {
                let name = element.name().as_ref().to_owned();
                match &root {
                    Some(root) => options::check_element(root, &name)?,
                    None => root = Some(name),
                }
            }
            // `s3s` would leave its text out.
            Event::CData(_) => return Err(s3_error!(NotImplemented, "CDATA sections are not supported")),
            Event::Eof => return Ok(()),
            _ => {}
        }
    }
}
