//! Sends replies once they have passed the gate. Large strings are sent from where their keys hold them, without a
//! copy.
//!
//! ```text
//! out      *2\r\n $4\r\n tiny\r\n $268435456\r\n │ \r\n
//! apart                                         └ the value, where its key holds it
//! ```
//!
//! Large replies are sent in turns. Other tasks run after each turn, and values that have been sent are released.
//!
//! Deliberately not here: the format of replies (`wire::reply`).
//!
//! Invariant: a value that is being sent does not change, whatever happens to its key.

use crate::executor::{BoxFuture, Executor, Transport};
use crate::socket::{End, Socket, Stall, TURN_BYTES_MAX};
use base::SharedBytes;
use clients::Client;
use net::stream::Stream;
use node::gate::GateError;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::AsyncWrite;

/// Every connection may keep a buffer of this size.
const SMALL_BYTES_MAX: usize = 4 << 10;

/// Bytes to send, from several buffers.
struct WriteBuffers<'o> {
    out: &'o [u8],
    /// Strings to insert into `out`, with their positions; only those that are not sent yet.
    apart: std::vec::IntoIter<(usize, SharedBytes)>,
    out_done: usize,
    /// Sent bytes of the first of these strings.
    apart_done: usize,
    /// All bytes sent.
    bytes: usize,
}

impl<'o> WriteBuffers<'o> {
    #[inline]
    fn new(out: &'o [u8], apart: Vec<(usize, SharedBytes)>) -> Self {
        WriteBuffers { out, apart: apart.into_iter(), out_done: 0, apart_done: 0, bytes: 0 }
    }

    /// The next bytes to send; empty when everything is sent.
    #[inline]
    fn rest(&self) -> &[u8] {
        match self.apart.as_slice().first() {
            None => &self.out[self.out_done..],
            Some((place, _)) if self.out_done < *place => &self.out[self.out_done..*place],
            Some((_, bytes)) => &bytes[self.apart_done..],
        }
    }

    /// `count` bytes of [`WriteBuffers::rest`] were sent.
    #[inline]
    fn advance(&mut self, count: usize) {
        self.bytes += count;
        match self.apart.as_slice().first() {
            Some((place, bytes)) if self.out_done == *place => {
                self.apart_done += count;
                if self.apart_done == bytes.len() {
                    drop(self.apart.next());
                    self.apart_done = 0;
                }
            }
            _ => self.out_done += count,
        }
    }
}

/// The socket during a flush. After a failover, some replies may have to leave before the others are ready.
struct Flushing<'s>(&'s mut Socket);

impl Transport for Flushing<'_> {
    fn poll_disconnect(&mut self, ctx: &mut Context<'_>) -> Poll<End> {
        self.0.poll_disconnect(ctx)
    }

    fn has_closed(&mut self, ctx: &mut Context<'_>) -> bool {
        self.0.has_given_up(ctx)
    }

    fn flush<'f>(&'f mut self, executor: &'f mut Executor) -> BoxFuture<'f, Result<(), End>> {
        Box::pin(flush(executor, self.0))
    }
}

/// Waits for the gate, then sends the replies.
pub(super) async fn flush(executor: &mut Executor, socket: &mut Socket) -> Result<(), End> {
    if executor.out.is_empty() {
        // CLIENT REPLY may have discarded a reply.
        executor.forget_lock_waits();
        release(executor);
        return Ok(());
    }
    executor.scratch.memory.count(executor.out.len());
    if let Err(error) = executor.pass_gate().await
        && let Err(error) = executor.recover(error, &mut Flushing(socket)).await
    {
        // These replies may claim writes that the journal does not hold. None of them may be sent.
        executor.out.clear();
        executor.scratch.apart.truncate(0);
        let text = match error {
            GateError::Journal(error) => {
                tracing::error!(%error, "replies dropped: their writes could not be committed");
                "MISCONF the journal cannot be written; the outcome of the last commands is unknown"
            }
            // Clients retry when a connection ends, but treat an error as final.
            GateError::Deposed => return Err(End::Io),
        };
        executor.reply_error(text);
        write(executor, socket).await?;
        return Err(End::Io);
    }
    executor.note_gate_wait(socket).await;
    write(executor, socket).await
}

async fn write(executor: &mut Executor, socket: &mut Socket) -> Result<(), End> {
    let (apart, bytes_max) = (executor.scratch.apart.take(), executor.read_ahead_bytes_max());
    let mut buffers = WriteBuffers::new(&executor.out, apart);
    while !write_slice(socket, &mut buffers, bytes_max).await? {
        tokio::task::yield_now().await;
    }
    executor.client.count_out(buffers.bytes);
    executor.out.clear();
    if std::mem::take(&mut executor.request.has_pushes) {
        executor.client.feed.written();
        executor.scratch.memory.has_output_limit = true;
    }
    release(executor);
    Ok(())
}

#[inline]
fn release(executor: &mut Executor) {
    if executor.frees(&executor.out, SMALL_BYTES_MAX) {
        executor.out = Vec::new();
    }
    executor.scratch.memory.release();
}

/// Writes until the stream has taken everything or the turn is over. Returns whether everything was sent. While it is blocked,
/// up to `bytes_max` are read ahead.
async fn write_slice(socket: &mut Socket, buffers: &mut WriteBuffers<'_>, bytes_max: usize) -> Result<bool, End> {
    let (turn_end, mut stall) = (buffers.bytes + TURN_BYTES_MAX, Stall::default());
    poll_fn(|ctx| {
        let bytes_before = buffers.bytes;
        let written = poll_write(&socket.client, &mut socket.stream, buffers, turn_end, ctx);
        // The first node of a forwarded client reads ahead itself.
        if written.is_pending() && !socket.has_first_node() {
            if bytes_before < buffers.bytes {
                stall = Stall::default();
            }
            socket.read_while_blocked(&mut stall, ctx, bytes_max);
        }
        written
    })
    .await
}

#[inline]
fn poll_write(
    client: &Client,
    stream: &mut Stream,
    buffers: &mut WriteBuffers<'_>,
    turn_end: usize,
    ctx: &mut Context<'_>,
) -> Poll<Result<bool, End>> {
    while !buffers.rest().is_empty() && !client.was_aborted() {
        if turn_end <= buffers.bytes {
            return Poll::Ready(Ok(false));
        }
        let rest = buffers.rest();
        match Pin::new(&mut *stream).poll_write(ctx, &rest[..rest.len().min(TURN_BYTES_MAX)]) {
            Poll::Ready(Ok(0)) => return Poll::Ready(Err(End::Closed)),
            Poll::Ready(Ok(count)) => buffers.advance(count),
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error.into())),
            Poll::Pending if client.is_aborted(ctx) => break,
            Poll::Pending => return Poll::Pending,
        }
    }
    if !buffers.rest().is_empty() {
        return Poll::Ready(Err(End::Killed));
    }
    // A stream may hold bytes back, as TLS does.
    match Pin::new(&mut *stream).poll_flush(ctx) {
        Poll::Pending if client.is_aborted(ctx) => Poll::Ready(Err(End::Killed)),
        flushed => flushed.map_ok(|()| true).map_err(End::from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_values_are_sent_in_order_despite_partial_writes() {
        let shared = |bytes: &[u8]| SharedBytes::from(bytes.to_vec());
        let out = b"*2\r\n$3\r\n\r\n$2\r\n\r\n+OK\r\n";
        let apart = [(8, shared(b"abc")), (14, shared(b"de"))];
        let whole = b"*2\r\n$3\r\nabc\r\n$2\r\nde\r\n+OK\r\n";
        for step in 1..=whole.len() {
            let (mut buffers, mut sent) = (WriteBuffers::new(out, apart.to_vec()), Vec::new());
            while !buffers.rest().is_empty() {
                let count = buffers.rest().len().min(step);
                sent.extend_from_slice(&buffers.rest()[..count]);
                buffers.advance(count);
            }
            assert_eq!((&sent[..], buffers.bytes), (&whole[..], whole.len()), "{step}");
        }
    }
}
