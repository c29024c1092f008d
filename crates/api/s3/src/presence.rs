//! Tells the task of a request whether its client has given up.
//!
//! That task outlives its connection, and waits in many places. So all the time since the client's last byte counts as one wait.
//! `hyper` does not notice a close behind an unread body, so the task examines the socket itself.
//!
//! Deliberately not here: what happens to the commands of such a request (`service::executor`).

use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use service::executor::Transport;
use service::socket::{End, Stream};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The socket of a client, which its connection shares with the tasks of its requests.
pub struct Presence {
    /// `None` once the connection has ended.
    stream: Mutex<Option<Stream>>,
    received_at: Mutex<Instant>,
    /// Notified when the node stops. A response without an end must end then.
    pub stop: Notify,
    awaits_body: AtomicBool,
}

impl Presence {
    pub fn new(stream: Stream) -> Presence {
        Presence {
            stream: Mutex::new(Some(stream)),
            received_at: Mutex::new(Instant::now()),
            stop: Notify::new(),
            awaits_body: AtomicBool::new(false),
        }
    }

    /// The socket, for the connection. It must not have called [`Presence::take`].
    pub fn stream(&self) -> MappedMutexGuard<'_, Stream> {
        MutexGuard::map(self.stream.lock(), |stream| stream.as_mut().expect("the connection has not ended"))
    }

    /// Takes the socket away, although a request may still run.
    pub fn take(&self) -> Option<Stream> {
        self.stream.lock().take()
    }

    /// Notes that bytes have arrived.
    pub fn note_received(&self) {
        *self.received_at.lock() = Instant::now();
    }

    /// Whether a request is waiting for more of its body.
    pub fn awaits_body(&self) -> bool {
        self.awaits_body.load(Ordering::Acquire)
    }

    /// The time since the last byte arrived.
    pub fn silence(&self) -> Duration {
        self.received_at.lock().elapsed()
    }
}

/// The body of a request, which keeps [`Presence::awaits_body`] current.
pub struct WatchedBody(pub Incoming, pub Arc<Presence>);

impl Body for WatchedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let polled = Pin::new(&mut self.0).poll_frame(ctx);
        self.1.awaits_body.store(polled.is_pending(), Ordering::Release);
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl Transport for &Presence {
    /// No wait is interrupted. The command is dropped after it.
    fn poll_disconnect(&mut self, _: &mut Context<'_>) -> Poll<End> {
        Poll::Pending
    }

    fn has_closed(&mut self, ctx: &mut Context<'_>) -> bool {
        self.stream.lock().as_mut().is_none_or(|stream| stream.has_peer_closed(ctx))
    }
}
