//! Sends and receives at the same time, for protocols in which the server sends unsolicited messages.
//!
//! ```text
//! answers, messages ─► gate ─► Unsent ─► as much as the client takes
//!                                        as much as it has sent ─► input
//! ```
//!
//! A client may send much before it reads anything. If the server waited until the client has read, both would wait for
//! ever.
//!
//! Deliberately not here: how much may be unsent. The owner sees [`Unsent::len`], and stops adding or reading.

use super::send::{TURN_BYTES_MAX, poll_send};
use super::{End, Socket};
use clients::Client;
use net::stream::{Stream, poll_read_into};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::AsyncWrite;

/// Memory that is kept once everything is sent.
const KEPT_BYTES_MAX: usize = 16 << 10;

/// Bytes that may leave, and have not.
#[derive(Default)]
pub struct Unsent {
    bytes: Vec<u8>,
    sent: usize,
    /// A TLS stream has taken bytes that it has not sent.
    is_held_back: bool,
}

impl Unsent {
    /// Adds bytes, and leaves `bytes` empty. The gate must have let them pass.
    pub fn add(&mut self, bytes: &mut Vec<u8>) {
        if self.bytes.is_empty() {
            std::mem::swap(&mut self.bytes, bytes);
            return;
        }
        // Moving the rest to the front costs less than what was sent since the last time.
        if self.len() <= self.sent {
            self.bytes.drain(..self.sent);
            self.sent = 0;
        }
        self.bytes.append(bytes);
    }

    /// Number of bytes.
    pub fn len(&self) -> usize {
        self.bytes.len() - self.sent
    }

    /// Whether everything is sent.
    pub fn is_empty(&self) -> bool {
        self.len() == 0 && !self.is_held_back
    }

    /// Sends what the stream takes. Returns whether it took anything.
    fn poll(
        &mut self,
        client: &Client,
        stream: &mut (impl AsyncWrite + Unpin),
        ctx: &mut Context<'_>,
    ) -> Result<bool, End> {
        let mut has_sent = false;
        while !self.is_empty() {
            let turn_end = self.bytes.len().min(self.sent + TURN_BYTES_MAX);
            let Poll::Ready(written) = poll_send(stream, ctx, &self.bytes[self.sent..turn_end]) else { break };
            let (count, is_through) = written?;
            client.count_out(count);
            self.sent += count;
            (self.is_held_back, has_sent) = (!is_through, true);
        }
        if has_sent && self.is_empty() {
            self.sent = 0;
            self.bytes.clear();
            self.bytes.shrink_to(KEPT_BYTES_MAX);
        }
        Ok(has_sent)
    }
}

impl Socket {
    /// Sends what the client takes at once.
    ///
    /// # Errors
    /// The connection must end: the client closed it, or it was killed.
    pub async fn send_some(&mut self, unsent: &mut Unsent) -> Result<(), End> {
        if unsent.is_empty() {
            return Ok(());
        }
        let (client, stream) = (&self.client, &mut self.stream);
        let has_sent = poll_fn(|ctx| Poll::Ready(unsent.poll(client, stream, ctx))).await?;
        self.owes_ack &= !has_sent;
        Ok(())
    }

    /// Sends everything, also if the connection drains.
    ///
    /// # Errors
    /// As [`Socket::send_some`].
    pub async fn send_rest(&mut self, unsent: &mut Unsent) -> Result<(), End> {
        let (client, stream) = (&self.client, &mut self.stream);
        let sending = poll_fn(|ctx| {
            unsent.poll(client, stream, ctx)?;
            if unsent.is_empty() { Poll::Ready(Ok(())) } else { Poll::Pending }
        });
        client.unless_aborted(sending).await.unwrap_or(Err(End::Killed))
    }

    /// Sends and receives until something has arrived, or the client has taken something. Returns how many bytes arrived
    /// behind those in `input`, which gets space for at least `bytes_wanted`. With 0, nothing is read.
    ///
    /// # Errors
    /// As [`Socket::send_some`].
    pub async fn exchange(
        &mut self,
        unsent: &mut Unsent,
        input: &mut Vec<u8>,
        bytes_wanted: usize,
    ) -> Result<usize, End> {
        // Bytes that arrived while a command waited come first.
        if bytes_wanted != 0 && !self.read_ahead.is_empty() {
            return Ok(self.take_read_ahead(input, usize::MAX));
        }
        input.reserve(bytes_wanted);
        let Socket { client, stream, owes_ack, .. } = self;
        poll_fn(|ctx| {
            if client.was_killed() {
                return Poll::Ready(Err(End::Killed));
            }
            let has_sent = unsent.poll(client, stream, ctx)?;
            *owes_ack &= !has_sent;
            if bytes_wanted != 0 {
                if let Poll::Ready(read) = poll_read_into(Pin::new(&mut *stream), ctx, input) {
                    let count = read?;
                    client.count_in(count);
                    *owes_ack = true;
                    return Poll::Ready(if count == 0 { Err(End::Closed) } else { Ok(count) });
                }
                if std::mem::take(owes_ack) {
                    acknowledge(stream);
                }
            }
            if has_sent {
                Poll::Ready(Ok(0))
            } else if client.is_killed(ctx) {
                Poll::Ready(Err(End::Killed))
            } else {
                // If it is killed from here on, this task is woken.
                Poll::Pending
            }
        })
        .await
    }
}

/// Sends a TCP acknowledgement now.
///
/// Some clients (amqplib for Node.js) leave Nagle's algorithm on: they send nothing more until what they sent before is
/// acknowledged. If the server has no response to send, Linux delays that for 40 ms, so such a client would wait after
/// every message that it publishes.
fn acknowledge(stream: &Stream) {
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(stream.tcp()).set_tcp_quickack(true); // Without it, the client only waits.
}

#[cfg(test)]
mod tests {
    use super::*;
    use clients::ClientRegistry;
    use std::io;
    use std::task::Waker;

    /// Takes so many bytes at a time, and nothing each second time.
    struct Slow {
        step: usize,
        is_ready: bool,
        taken: Vec<u8>,
    }

    impl AsyncWrite for Slow {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            self.is_ready = !self.is_ready;
            if !self.is_ready {
                return Poll::Pending;
            }
            let count = self.step.min(bytes.len());
            self.taken.extend_from_slice(&bytes[..count]);
            Poll::Ready(Ok(count))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[test]
    fn a_slow_client_gets_all_bytes_in_order_while_more_are_added() {
        let registry = ClientRegistry::new();
        let client = registry.unregistered(1);
        let (mut stream, mut unsent) = (Slow { step: 7, is_ready: false, taken: Vec::new() }, Unsent::default());
        let mut ctx = Context::from_waker(Waker::noop());
        let mut expected = Vec::new();
        for number in 0..200_u8 {
            let mut bytes = vec![number; usize::from(number % 11)];
            expected.extend_from_slice(&bytes);
            unsent.add(&mut bytes);
            assert!(bytes.is_empty());
            unsent.poll(&client, &mut stream, &mut ctx).expect("it is there");
        }
        while !unsent.is_empty() {
            unsent.poll(&client, &mut stream, &mut ctx).expect("it is there");
        }
        assert_eq!((stream.taken, unsent.len()), (expected, 0));
    }
}
