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
use parking_lot::Mutex;
use std::task::{Context, Poll, Waker};

/// Keeps a body in chunks from `hyper` until this node has decided to serve its request. Once `hyper` has begun to decode the chunks,
/// they could not be restored.
#[derive(Default)]
pub struct BodyGate(Mutex<Phase>);

#[derive(Default)]
enum Phase {
    #[default]
    Open,
    /// A read ends with the first empty line. These are the last two bytes so far.
    InHead([u8; 2]),
    /// The last read has ended with an empty line.
    AfterHead,
    Closed(Option<Waker>),
}

impl BodyGate {
    fn enter(&self, phase: Phase) {
        if let Phase::Closed(Some(waker)) = std::mem::replace(&mut *self.0.lock(), phase) {
            waker.wake();
        }
    }

    /// Call this before a response is sent.
    pub fn await_head(&self) {
        self.enter(Phase::InHead([0; 2]));
    }

    /// Lets `hyper` read the body.
    pub fn open(&self) {
        self.enter(Phase::Open);
    }

    /// Call this as soon as `hyper` has parsed a head. Returns whether [`bytes_of`] can restore the request until [`BodyGate::open`].
    pub fn begin(&self, request: &Request<Incoming>) -> bool {
        let is_expected = interim::is_expected(request);
        let phase = &mut *self.0.lock();
        if is_expected || !request.headers().contains_key(TRANSFER_ENCODING) {
            *phase = Phase::Open;
            // For an empty body, the client would get a second `100 Continue`.
            return !(is_expected && request.body().is_end_stream());
        }
        let is_unread = matches!(phase, Phase::AfterHead);
        *phase = if is_unread { Phase::Closed(None) } else { Phase::Open };
        is_unread
    }

    /// Ready when `hyper` may read.
    pub fn poll_open(&self, ctx: &Context<'_>) -> Poll<()> {
        let Phase::Closed(waker) = &mut *self.0.lock() else { return Poll::Ready(()) };
        *waker = Some(ctx.waker().clone());
        Poll::Pending
    }

    /// How many of the bytes of a read `hyper` gets now.
    pub fn admit(&self, bytes: &[u8]) -> usize {
        let phase = &mut *self.0.lock();
        let mut last = match *phase {
            Phase::InHead(last) => last,
            Phase::AfterHead => [0; 2],
            Phase::Open | Phase::Closed(_) => return bytes.len(),
        };
        for (index, byte) in bytes.iter().enumerate() {
            if *byte == b'\n' && matches!(last, [_, b'\n'] | [b'\n', b'\r']) {
                *phase = Phase::AfterHead;
                return index + 1;
            }
            last = [last[1], *byte];
        }
        *phase = Phase::InHead(last);
        bytes.len()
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
