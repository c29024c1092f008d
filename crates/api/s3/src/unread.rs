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
use parking_lot::Mutex;
use std::task::{Context, Poll, Waker};

/// Keeps a body in chunks from `hyper` until this node has decided to serve its request. Once `hyper` has begun to decode the chunks,
/// they could not be restored. So a read ends with each head, which the gate finds by following the bodies in between.
#[derive(Default)]
pub struct BodyGate(Mutex<Phase>);

/// Where the next byte belongs.
#[derive(Default)]
enum Phase {
    /// The gate is not used.
    #[default]
    Open,
    /// A read ends with the first empty line. These are the last two bytes so far.
    InHead([u8; 2]),
    /// The last read has ended with an empty line.
    AfterHead,
    /// A body in chunks follows.
    Closed(Option<Waker>),
    /// This many bytes of a body are missing.
    InBody(u64),
    /// The size of a chunk so far, and whether all its digits have arrived.
    InSize(u64, bool),
    /// This many bytes of a chunk and of its line break are missing.
    InChunk(u64),
    /// The last two bytes so far.
    InTrailers([u8; 2]),
}

const HEAD: Phase = Phase::InHead([0; 2]);
const SIZE: Phase = Phase::InSize(0, false);

impl Phase {
    /// Moves past the first bytes, which must exist. Returns their number.
    fn advance(&mut self, bytes: &[u8]) -> usize {
        let byte = bytes[0];
        let ends_empty_line = |last: [u8; 2]| byte == b'\n' && matches!(last, [_, b'\n'] | [b'\n', b'\r']);
        let part_of = |missing: u64| missing.min(bytes.len() as u64);
        let (next, count) = match *self {
            Phase::Open | Phase::Closed(_) => return bytes.len(),
            Phase::InHead(last) if ends_empty_line(last) => (Phase::AfterHead, 1),
            Phase::InHead(last) => (Phase::InHead([last[1], byte]), 1),
            // Empty lines may precede a request.
            Phase::AfterHead => (HEAD, 0),
            Phase::InBody(0) => (HEAD, 0),
            Phase::InBody(missing) => (Phase::InBody(missing - part_of(missing)), part_of(missing)),
            Phase::InSize(0, _) if byte == b'\n' => (Phase::InTrailers([0, byte]), 1),
            Phase::InSize(size, _) if byte == b'\n' => (Phase::InChunk(size.saturating_add(2)), 1),
            Phase::InSize(size, is_complete) => match char::from(byte).to_digit(16).filter(|_| !is_complete) {
                Some(digit) => (Phase::InSize(size.saturating_mul(16) | u64::from(digit), false), 1),
                None => (Phase::InSize(size, true), 1),
            },
            Phase::InChunk(0) => (SIZE, 0),
            Phase::InChunk(missing) => (Phase::InChunk(missing - part_of(missing)), part_of(missing)),
            Phase::InTrailers(last) if ends_empty_line(last) => (HEAD, 1),
            Phase::InTrailers(last) => (Phase::InTrailers([last[1], byte]), 1),
        };
        *self = next;
        count as usize
    }
}

impl BodyGate {
    /// Call this before the first read. Otherwise the gate remains open.
    pub fn follow_requests(&self) {
        *self.0.lock() = HEAD;
    }

    /// Lets `hyper` read the body.
    pub fn open(&self) {
        let phase = &mut *self.0.lock();
        if let Phase::Closed(waker) = phase {
            waker.take().into_iter().for_each(Waker::wake);
            *phase = SIZE;
        }
    }

    /// Call this as soon as `hyper` has parsed a head. Returns whether [`bytes_of`] can restore the request until [`BodyGate::open`].
    pub fn begin(&self, request: &Request<Incoming>) -> bool {
        let (is_expected, length) = (interim::is_expected(request), request.body().size_hint().exact());
        let phase = &mut *self.0.lock();
        *phase = match length {
            _ if !matches!(phase, Phase::AfterHead) => Phase::Open,
            Some(length) => Phase::InBody(length),
            None if is_expected => SIZE,
            None => Phase::Closed(None),
        };
        // For an empty body, the client would get a second `100 Continue`.
        if is_expected { length != Some(0) } else { length.is_some() || matches!(phase, Phase::Closed(_)) }
    }

    /// Ready when `hyper` may read.
    pub fn poll_open(&self, ctx: &Context<'_>) -> Poll<()> {
        let Phase::Closed(waker) = &mut *self.0.lock() else { return Poll::Ready(()) };
        *waker = Some(ctx.waker().clone());
        Poll::Pending
    }

    /// How many of the bytes of a read `hyper` gets now.
    pub fn admit(&self, bytes: &[u8]) -> usize {
        let (phase, mut count) = (&mut *self.0.lock(), 0);
        while count < bytes.len() && (count == 0 || !matches!(phase, Phase::AfterHead)) {
            count += phase.advance(&bytes[count..]);
        }
        count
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_ends_with_the_head_that_follows_a_body() {
        let bodies = [
            (Some(4), "\r\n\r\n"),
            (None, "0\r\n\r\n"),
            (None, "A;a=1\r\n\r\n0\r\n\r\n...\r\n01\r\n\n\r\n00\r\nsum: 1\r\n\r\n"),
        ];
        for (length, body) in bodies {
            let admitted = format!("{body}PUT / HTTP/1.1\r\nhost: a\r\n\r\n");
            let bytes = format!("{admitted}0\r\n\r\n").into_bytes();
            for cut in 0..admitted.len() {
                let gate = BodyGate(Mutex::new(length.map_or(SIZE, Phase::InBody)));
                assert_eq!(gate.admit(&bytes[..cut]) + gate.admit(&bytes[cut..]), admitted.len(), "{body:?}");
            }
        }
    }
}
