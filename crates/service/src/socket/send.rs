//! Sends bytes to a client that must read them at a minimum rate.

use super::End;
use clients::Client;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::AsyncWrite;
use tokio::time::Instant;

/// Bytes sent before other tasks run. The kernel copies them, and a fast reader could otherwise keep the thread busy.
pub(crate) const TURN_BYTES_MAX: usize = 256 << 10;

/// How slowly an HTTP or S3 client may send and receive.
pub const CLIENT_MIN_RATE: MinRate = MinRate { grace: Duration::from_secs(30), bytes_per_second_min: 4 << 10 };

/// How slowly a client may send or receive.
#[derive(Clone, Copy, Debug)]
pub struct MinRate {
    /// Time before the rate counts, and the longest time without any byte.
    pub grace: Duration,
    /// The lowest average rate after that time, in bytes per second.
    pub bytes_per_second_min: u64,
}

impl MinRate {
    /// By when a transfer that began at `begun` and has reached `bytes` must continue. A fast start, for example into
    /// the system's buffers, does not allow a longer pause later.
    pub fn deadline(self, begun: Instant, bytes: usize) -> Instant {
        let on_average = begun + self.grace + Duration::from_secs(bytes as u64 / self.bytes_per_second_min);
        on_average.min(Instant::now() + self.grace)
    }
}

pub(super) async fn send_bytes(
    client: &Client,
    stream: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
    min_rate: MinRate,
) -> Result<(), End> {
    let (mut sent, mut is_flushed) = (0, false);
    let mut turn_end = TURN_BYTES_MAX;
    let mut begun = None;
    while sent < bytes.len() || !is_flushed {
        let turn = &bytes[sent..bytes.len().min(turn_end)];
        let writing = poll_fn(|ctx| {
            if client.was_aborted() {
                return Poll::Ready(Err(End::Killed));
            }
            match poll_send(stream, ctx, turn) {
                // If it is killed from here on, this task is woken.
                Poll::Pending if client.is_aborted(ctx) => Poll::Ready(Err(End::Killed)),
                written => written,
            }
        });
        let written = match begun {
            // Nearly always the socket takes everything at once. Then no clock is read.
            None => {
                let mut writing = std::pin::pin!(writing);
                let first = poll_fn(|ctx| Poll::Ready(writing.as_mut().poll(ctx))).await;
                match first {
                    Poll::Ready(written) => written,
                    Poll::Pending => {
                        begun = Some(Instant::now());
                        continue;
                    }
                }
            }
            Some(begun) => match tokio::time::timeout_at(min_rate.deadline(begun, sent), writing).await {
                Ok(written) => written,
                Err(_) => return Err(End::TooSlow),
            },
        };
        let (count, is_through) = written?;
        (sent, is_flushed) = (sent + count, is_through);
        client.count_out(count);
        if turn_end <= sent {
            turn_end = sent + TURN_BYTES_MAX;
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

/// Writes as much of `turn` as the stream takes. Returns the number of bytes, and whether all of them were flushed. A
/// TLS stream may still hold some back.
pub(super) fn poll_send(
    stream: &mut (impl AsyncWrite + Unpin),
    ctx: &mut Context<'_>,
    turn: &[u8],
) -> Poll<Result<(usize, bool), End>> {
    let mut count = 0;
    if !turn.is_empty() {
        count = ready!(Pin::new(&mut *stream).poll_write(ctx, turn))?;
        if count == 0 {
            return Poll::Ready(Err(End::Closed));
        }
    }
    if count < turn.len() {
        return Poll::Ready(Ok((count, false)));
    }
    match Pin::new(stream).poll_flush(ctx) {
        Poll::Ready(Ok(())) => Poll::Ready(Ok((count, true))),
        // Count what was taken before flushing again.
        _ if count != 0 => Poll::Ready(Ok((count, false))),
        flushed => flushed.map_ok(|()| (0, true)).map_err(End::from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clients::ClientRegistry;
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Wake, Waker};

    /// Takes this many bytes and holds all of them back.
    struct HoldsBack(usize);

    impl AsyncWrite for HoldsBack {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<std::io::Result<usize>> {
            let count = self.0.min(bytes.len());
            self.get_mut().0 -= count;
            if count == 0 { Poll::Pending } else { Poll::Ready(Ok(count)) }
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
            Poll::Pending
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
            Poll::Pending
        }
    }

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    #[tokio::test]
    async fn a_killed_client_ends_a_blocked_send() {
        let min_rate = MinRate { grace: Duration::from_hours(1), bytes_per_second_min: 1 };
        // Either everything was taken but held back, or only a part was taken.
        for room in [3, 2] {
            let registry = ClientRegistry::new();
            let address = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
            let client = registry.register(address, address, &std::io::stdin(), 1).expect("there is room");
            let (mut stream, woken) = (HoldsBack(room), Arc::new(Woken::default()));
            let waker = Waker::from(Arc::clone(&woken));
            let mut ctx = Context::from_waker(&waker);
            let mut sending = pin!(send_bytes(&client, &mut stream, b"abc", min_rate));
            assert!(sending.as_mut().poll(&mut ctx).is_pending());
            assert!(!woken.0.load(Ordering::SeqCst) && client.kill() && woken.0.load(Ordering::SeqCst), "{room}");
            assert!(matches!(sending.as_mut().poll(&mut ctx), Poll::Ready(Err(End::Killed))), "{room}");
            registry.unregister(client.id());
            assert_eq!(registry.totals().sent_bytes, room as u64);
        }
    }

    #[test]
    fn a_fast_start_allows_no_longer_pause() {
        let min_rate = MinRate { grace: Duration::from_secs(30), bytes_per_second_min: 4096 };
        let begun = Instant::now();
        let still = min_rate.deadline(begun, 64 << 20);
        assert!(still <= Instant::now() + min_rate.grace && begun + min_rate.grace <= still);
        let long_ago = begun.checked_sub(Duration::from_mins(1)).expect("the machine runs for that long");
        assert_eq!(min_rate.deadline(long_ago, 31 * 4096), long_ago + Duration::from_secs(61));
    }
}
