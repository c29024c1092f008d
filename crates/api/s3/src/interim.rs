//! Sends `100 Continue` for a request with an empty body, which `hyper` does only when a body is read.
//!
//! If botocore gets the final response instead, it misreads the next response on that connection and waits for its timeout.
//!
//! Invariant: the bytes are written when `hyper` flushes, so all earlier responses are complete, and the final response waits.

use hyper::body::{Body, Incoming};
use hyper::header::EXPECT;
use hyper::{Request, Version};
use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;
use tokio::sync::oneshot;

const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// The interim response that a connection still has to send.
#[derive(Default)]
pub struct Interim(Mutex<Option<Unsent>>);

struct Unsent {
    rest: &'static [u8],
    /// Dropped when all is sent.
    _sent: oneshot::Sender<()>,
}

/// Whether a request asks for `100 Continue`. Then `hyper` reads nothing of its body until that is polled.
pub fn is_expected(request: &Request<Incoming>) -> bool {
    let expectation = request.headers().get_all(EXPECT).iter().next_back();
    request.version() == Version::HTTP_11
        && expectation.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

impl Interim {
    /// Schedules `100 Continue` if the request needs it. The receiver completes when it is sent.
    pub fn schedule(&self, request: &Request<Incoming>) -> Option<oneshot::Receiver<()>> {
        (is_expected(request) && request.body().is_end_stream()).then(|| {
            let (sender, receiver) = oneshot::channel();
            *self.0.lock() = Some(Unsent { rest: CONTINUE, _sent: sender });
            receiver
        })
    }

    /// Writes what is scheduled.
    pub fn poll_send(&self, stream: &mut (impl AsyncWrite + Unpin), ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut scheduled = self.0.lock();
        while let Some(unsent) = scheduled.as_mut().filter(|unsent| !unsent.rest.is_empty()) {
            match ready!(Pin::new(&mut *stream).poll_write(ctx, unsent.rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => unsent.rest = &unsent.rest[written..],
            }
        }
        *scheduled = None;
        Poll::Ready(Ok(()))
    }
}
