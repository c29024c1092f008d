//! Refuses requests that `s3s` would misread, or for which it would need too much memory.
//!
//! - An empty Content-MD5 is invalid.
//! - A chunked body must be signed as one, in the Authorization header. Otherwise `s3s` would store the chunk sizes as data.
//! - A chunk has at most 16 MiB, because `s3s` keeps a signed chunk in memory until it has checked it.

use crate::signature::Signing;
use hyper::HeaderMap;
use hyper::body::{Body, Bytes, Frame, SizeHint};
use hyper::header::HeaderValue;
use s3s::{S3Result, StdError, s3_error};
use std::pin::Pin;
use std::task::{Context, Poll};

/// Largest chunk of a signed body.
const CHUNK_BYTES_MAX: u64 = 16 << 20;

/// Whether the body has the encoding `aws-chunked`.
pub fn is_chunked(headers: &HeaderMap) -> bool {
    headers.get("x-amz-content-sha256").is_some_and(|sum| sum.as_bytes().starts_with(b"STREAMING-"))
}

/// Checks the headers that describe the body.
pub fn check(headers: &HeaderMap, signing: Signing) -> S3Result<()> {
    let has_chunks = is_chunked(headers) || headers.contains_key("x-amz-decoded-content-length");
    if has_chunks && !(is_chunked(headers) && signing == Signing::HeaderV4) {
        return Err(s3_error!(InvalidRequest, "a body in chunks needs a signature for chunks"));
    }
    if headers.get("content-md5").is_some_and(HeaderValue::is_empty) {
        return Err(s3_error!(InvalidDigest, "Content-MD5 is empty"));
    }
    Ok(())
}

/// A body in signed chunks, `size;chunk-signature=…\r\n data \r\n …`, whose sizes are checked as it streams.
pub struct Chunked<B> {
    body: B,
    /// Bytes of data and line ends to pass before the next size.
    left_bytes: u64,
    size: u64,
    state: State,
    /// The memory of the current chunk.
    pub memory: budget::Reservation,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Size,
    Signature,
    /// The last chunk has passed.
    Trailer,
}

impl<B> Chunked<B> {
    pub fn new(body: B) -> Chunked<B> {
        Chunked { body, left_bytes: 0, size: 0, state: State::Size, memory: budget::Reservation::default() }
    }

    /// Returns false if a chunk is too long.
    fn pass(&mut self, mut bytes: &[u8]) -> bool {
        while !bytes.is_empty() && self.state != State::Trailer {
            if 0 < self.left_bytes {
                let passed = self.left_bytes.min(bytes.len() as u64);
                self.left_bytes -= passed;
                bytes = &bytes[passed as usize..];
                continue;
            }
            let byte = bytes[0];
            bytes = &bytes[1..];
            match (self.state, char::from(byte).to_digit(16)) {
                (State::Size, Some(digit)) => self.size = self.size.saturating_mul(16).saturating_add(digit.into()),
                (_, _) if byte == b'\n' => {
                    if CHUNK_BYTES_MAX < self.size || !self.memory.resize_or_evict(self.size as usize) {
                        return false;
                    }
                    self.state = if self.size == 0 { State::Trailer } else { State::Size };
                    // The data end with a line end of two bytes.
                    self.left_bytes = self.size + 2;
                    self.size = 0;
                }
                _ => self.state = State::Signature,
            }
        }
        true
    }
}

impl<B: Body<Data = Bytes, Error = StdError> + Unpin> Body for Chunked<B> {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(ctx));
        Poll::Ready(frame.map(|frame| {
            let frame = frame?;
            if frame.data_ref().is_none_or(|data| self.pass(data)) {
                Ok(frame)
            } else {
                Err("a chunk of the body is longer than 16 MiB".into())
            }
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::Request;

    fn refused(request: hyper::http::request::Builder, signing: Signing) -> bool {
        check(request.headers_ref().expect("a request"), signing).is_err()
    }

    #[test]
    fn chunks_need_a_signature_for_chunks() {
        let chunked = || Request::put("/b/k").header("x-amz-decoded-content-length", "5");
        let streaming = || chunked().header("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER");
        assert!(refused(chunked(), Signing::HeaderV4));
        assert!(refused(chunked().header("x-amz-content-sha256", "UNSIGNED-PAYLOAD"), Signing::HeaderV4));
        assert!(!refused(streaming(), Signing::HeaderV4) && refused(streaming(), Signing::Unsigned));
        assert!(refused(Request::put("/b/k").header("content-md5", ""), Signing::HeaderV4));
    }

    #[test]
    fn a_chunk_that_would_fill_the_memory_is_refused() {
        let body = b"5;chunk-signature=ab\r\nhello\r\n3\r\nabc\r\n0;chunk-signature=cd\r\nx-amz-trailer:ffffffff\r\n";
        for cut in 0..body.len() {
            let mut chunked = Chunked::new(());
            assert!(chunked.pass(&body[..cut]) && chunked.pass(&body[cut..]), "cut at {cut}");
            assert!(chunked.state == State::Trailer);
        }
        let mut chunked = Chunked::new(());
        assert!(!chunked.pass(b"5\r\nhello\r\n1000001;chunk-signature=ab\r\n"));
    }
}
