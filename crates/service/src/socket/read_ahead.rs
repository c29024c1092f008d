//! Reads from a client before its bytes are needed: while a command waits, and while the client accepts no replies.
//!
//! Many clients send a whole pipeline before they read a reply. If the server only waited for them to read, both sides would
//! wait forever once the system's buffers are full.

use super::{End, Socket, TURN_BYTES_MAX};
use net::stream::{READ_BYTES, poll_read_into};
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Sleep, sleep, timeout};

/// Most bytes that are read ahead while a command waits.
const WAITING_BYTES_MAX: usize = 64 << 10;
/// Reading begins when a write has been blocked for this long. A client that only reads slowly is still slowed down.
const STALL_TIME: Duration = Duration::from_millis(100);

/// The timer of a blocked write. Replace it with the default whenever the write makes progress.
#[derive(Default)]
pub struct Stall(Option<Pin<Box<Sleep>>>);

impl Socket {
    /// Reads ahead, and returns when the client has disconnected. Beyond `WAITING_BYTES_MAX`, a disconnect is noticed only
    /// later.
    pub(crate) fn poll_disconnect(&mut self, ctx: &mut Context<'_>) -> Poll<End> {
        self.poll_read_ahead(ctx, WAITING_BYTES_MAX)
    }

    /// Waits for the client's next bytes, and keeps them for the next read. Returns false if none arrive within `time`.
    pub(crate) async fn has_input_within(&mut self, time: Duration) -> bool {
        let arrival = poll_fn(|ctx| match self.poll_read_ahead(ctx, 1) {
            Poll::Pending if self.read_ahead.is_empty() => Poll::Pending,
            polled => Poll::Ready(polled.is_pending()),
        });
        timeout(time, arrival).await.unwrap_or(false)
    }

    /// Call this whenever a write is pending. After `STALL_TIME`, it reads ahead up to `bytes_max`.
    #[cold]
    pub fn read_while_blocked(&mut self, stall: &mut Stall, ctx: &mut Context<'_>, bytes_max: usize) {
        if self.read_ahead.len() < bytes_max
            && stall.0.get_or_insert_with(|| Box::pin(sleep(STALL_TIME))).as_mut().poll(ctx).is_ready()
        {
            // A client that has closed only its sending side still gets its replies. The write notices other ends.
            let _ = self.poll_read_ahead(ctx, bytes_max);
        }
    }

    fn poll_read_ahead(&mut self, ctx: &mut Context<'_>, bytes_max: usize) -> Poll<End> {
        let mut space = [MaybeUninit::uninit(); READ_BYTES];
        let turn_end = self.read_ahead.len() + TURN_BYTES_MAX / 2;
        while self.read_ahead.len() < bytes_max {
            if turn_end <= self.read_ahead.len() {
                // This wakes the task again after the other sockets have been polled.
                _ = pin!(tokio::task::yield_now()).poll(ctx);
                break;
            }
            // Waiting would not help: the client reads only after it has sent everything.
            if !self.read_ahead_memory.resize_or_evict(self.read_ahead_memory.bytes().max(self.read_ahead.len())) {
                return Poll::Ready(End::OverLimit);
            }
            let mut buffer = ReadBuf::uninit(&mut space);
            match ready!(Pin::new(&mut self.stream).poll_read(ctx, &mut buffer)) {
                Ok(()) if buffer.filled().is_empty() => return Poll::Ready(End::Closed),
                Ok(()) => self.read_ahead.extend(buffer.filled()),
                Err(error) => return Poll::Ready(error.into()),
            }
            self.client.count_in(buffer.filled().len());
            self.client.set_read_ahead_bytes(self.read_ahead.len());
        }
        Poll::Pending
    }

    /// Reads into the spare capacity of `input`, first what was read ahead. Returns 0 at the end of the client's input.
    #[inline]
    pub(crate) fn poll_receive(&mut self, ctx: &mut Context<'_>, input: &mut Vec<u8>) -> Poll<io::Result<usize>> {
        if !self.read_ahead.is_empty() {
            return Poll::Ready(Ok(self.take_read_ahead(input, input.capacity() - input.len())));
        }
        let count = ready!(poll_read_into(Pin::new(&mut self.stream), ctx, input))?;
        self.client.count_in(count);
        Poll::Ready(Ok(count))
    }

    /// Moves at most `bytes_max` of the bytes that were read ahead to the end of `input`. Returns how many.
    pub fn take_read_ahead(&mut self, input: &mut Vec<u8>, bytes_max: usize) -> usize {
        let (count, (front, back)) = (self.read_ahead.len().min(bytes_max), self.read_ahead.as_slices());
        input.extend_from_slice(&front[..count.min(front.len())]);
        input.extend_from_slice(&back[..count.saturating_sub(front.len())]);
        self.read_ahead.drain(..count);
        self.client.set_read_ahead_bytes(self.read_ahead.len());
        if self.read_ahead.is_empty() {
            self.read_ahead.shrink_to(READ_BYTES);
            self.read_ahead_memory.force(0);
        }
        count
    }
}
