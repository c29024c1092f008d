//! Reserves the memory of a request body that is collected before it is used: XML, or a body that is signed as a whole.
//!
//! A large body also needs a slot, so that concurrent ones wait instead of being refused. It takes the slot only when it has
//! become large. By then `s3s` has verified the signature of XML.

use budget::Reservation;
use clients::fair_slots::{FairSlots, Slot};
use hyper::body::{Body as _, Bytes, Frame, SizeHint};
use parking_lot::Mutex;
use s3s::{Body, S3Error, StdError, s3_error};
use service::executor::BoxFuture;
use service::socket::CLIENT_MIN_RATE;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::time::{Instant, timeout_at};

/// A body of this size needs no slot.
const SMALL_BYTES_MAX: usize = 1 << 20;

static LARGE_BODIES: FairSlots = FairSlots::new(12);

/// What the body of one request holds until the request ends.
pub struct BodyMemory {
    held: tokio::sync::Mutex<(Reservation, Option<Slot>)>,
    refusal: Mutex<Option<S3Error>>,
}

struct Source {
    body: Body,
    memory: Arc<BodyMemory>,
    user: Box<dyn Fn() -> Vec<u8> + Send>,
    copy_count: usize,
    since: Instant,
    bytes: usize,
}

type Received = Option<Result<Frame<Bytes>, StdError>>;

impl Source {
    async fn next(mut self) -> (Source, Received) {
        let received = self.receive().await.unwrap_or_else(|refusal| {
            *self.memory.refusal.lock() = Some(refusal);
            Some(Err("the body is refused".into()))
        });
        (self, received)
    }

    async fn receive(&mut self) -> Result<Received, S3Error> {
        let deadline = CLIENT_MIN_RATE.deadline(self.since, self.bytes);
        if budget::UNCOUNTED_BYTES_MAX < self.bytes {
            tokio::task::yield_now().await;
        }
        let received = timeout_at(deadline, poll_fn(|ctx| Pin::new(&mut self.body).poll_frame(ctx))).await;
        let received = received.map_err(|_| s3_error!(RequestTimeout, "the body did not come in time"))?;
        if let Some(Ok(frame)) = &received {
            self.bytes += frame.data_ref().map_or(0, Bytes::len);
        }
        let (reservation, slot) = &mut *self.memory.held.lock().await;
        let user = (self.user)();
        if SMALL_BYTES_MAX < self.bytes && slot.is_none() {
            *slot = Some(LARGE_BODIES.acquire(&user).await);
            self.since = Instant::now();
        }
        if clients::reserve(reservation, reservation.bytes().max(self.bytes * self.copy_count)).await {
            return Ok(received);
        }
        Err(s3_error!(SlowDown, "{}", budget::NO_MEMORY))
    }
}

struct Counted {
    /// `s3s` needs a body that is `Sync`.
    next: Mutex<BoxFuture<'static, (Source, Received)>>,
    size: SizeHint,
}

impl hyper::body::Body for Counted {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<Received> {
        let (source, received) = ready!(self.next.get_mut().as_mut().poll(ctx));
        self.size = source.body.size_hint();
        *self.next.get_mut() = Box::pin(source.next());
        Poll::Ready(received)
    }

    fn size_hint(&self) -> SizeHint {
        self.size
    }
}

impl BodyMemory {
    /// Nothing is reserved yet.
    pub fn new(reservation: Reservation) -> Arc<BodyMemory> {
        Arc::new(BodyMemory { held: tokio::sync::Mutex::new((reservation, None)), refusal: Mutex::default() })
    }

    /// Returns `body`, which reserves `copy_count` times its bytes as they arrive. `user` names the requester at that time.
    pub fn count(self: &Arc<Self>, body: Body, copy_count: usize, user: impl Fn() -> Vec<u8> + Send + 'static) -> Body {
        if body.is_end_stream() {
            return body;
        }
        let (size, memory) = (body.size_hint(), Arc::clone(self));
        let source = Source { body, memory, user: Box::new(user), copy_count, since: Instant::now(), bytes: 0 };
        Body::http_body(Counted { next: Mutex::new(Box::pin(source.next())), size })
    }

    /// Why the body was refused. `s3s` reports only that it could not be read.
    pub fn take_refusal(&self) -> Option<S3Error> {
        self.refusal.lock().take()
    }
}
