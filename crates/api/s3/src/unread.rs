//! Takes a request back from `hyper`, so that a follower can forward a connection that it has served so far.
//!
//! ```text
//! the head, encoded again ─ what `hyper` has passed on of the body ─ the rest of its buffer
//! ```
//! A signature stays valid, because only the case and the order of header names change.

use crate::interim;
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::Request;
use hyper::body::{Body, Incoming};
use hyper::header::TRANSFER_ENCODING;

/// Whether [`bytes_of`] can restore a request whose body has not been polled.
pub fn is_possible(request: &Request<Incoming>) -> bool {
    if interim::is_expected(request) {
        // For an empty body, the client would get a second `100 Continue`.
        !request.body().is_end_stream()
    } else {
        // `hyper` has begun to decode the chunks.
        !request.headers().contains_key(TRANSFER_ENCODING)
    }
}

/// All that the client has sent from the start of this request on. `buffered` is the read buffer of its connection, which has ended.
pub fn bytes_of(request: Request<Incoming>, buffered: &[u8]) -> Vec<u8> {
    let (parts, mut body) = request.into_parts();
    let mut bytes = format!("{} {} {:?}\r\n", parts.method, parts.uri, parts.version).into_bytes();
    for (name, value) in &parts.headers {
        bytes.extend([name.as_str().as_bytes(), b":", value.as_bytes(), b"\r\n"].concat());
    }
    bytes.extend_from_slice(b"\r\n");
    while let Some(Some(Ok(frame))) = body.frame().now_or_never() {
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    bytes.extend_from_slice(buffered);
    bytes
}
