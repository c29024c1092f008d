//! Forwards a connection without frames: after the client's state, both nodes only copy bytes.
//!
//! This is for gearman and S3, and for the other protocols until the cluster has the feature that gives them frames.
//! The connection never returns to its first node. A former leader forwards it again.

use super::SILENCE_MAX;
use clients::Client;
use net::stream::Stream;
use service::server::forwarded_client::ClientProtocol;
use service::socket::{Socket, has_left_in_freeze};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Copies bytes in both directions, until the client or the leader disconnects. `replaced` is ready when another node leads.
pub(crate) async fn forward(
    replaced: impl Future<Output = ()>,
    socket: &mut Socket,
    upstream: Stream,
    protocol: ClientProtocol,
) {
    let Socket { stream, client, .. } = socket;
    let killed = poll_fn(|ctx| if client.is_aborted(ctx) { Poll::Ready(()) } else { Poll::Pending });
    let activity = Activity::default();
    let mut upstream = Upstream { stream: upstream, activity: &activity };
    let (reader, writer) = tokio::io::split(stream);
    // The clients of these need not wait for replies.
    let keeps_abandoned = matches!(protocol, ClientProtocol::Amqp | ClientProtocol::Gearman);
    let mut downstream = tokio::io::join(Requests { reader, client, activity: &activity, keeps_abandoned }, writer);
    tokio::select! {
        _ = tokio::io::copy_bidirectional(&mut downstream, &mut upstream) => {}
        () = killed => {}
        () = await_silent_ex_leader(replaced, &activity) => {}
    }
}

/// Returns when another member leads and `leader` has stopped sending. It may have crashed, and many clients would
/// wait for it forever. If it is alive, it forwards its clients itself.
async fn await_silent_ex_leader(replaced: impl Future<Output = ()>, activity: &Activity) {
    replaced.await;
    let mut before = None;
    loop {
        let now = activity.reads_count.load(Ordering::Relaxed);
        if before.replace(now) == Some(now) && activity.is_awaited.load(Ordering::Relaxed) {
            return;
        }
        tokio::time::sleep(SILENCE_MAX).await;
    }
}

/// The bytes that a client sends. They end when its connection drains: the leader then replies to what it has received, and
/// closes the connection. A stopping node does not wait for a client to notice that.
struct Requests<'c, R> {
    reader: R,
    client: &'c Client,
    activity: &'c Activity,
    /// They do not end if the client has left while this node was frozen.
    keeps_abandoned: bool,
}

impl<R: AsyncRead + Unpin> AsyncRead for Requests<'_, R> {
    fn poll_read(mut self: Pin<&mut Self>, ctx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let has_ended = self.client.is_killed(ctx) || (!self.keeps_abandoned && has_left_in_freeze(self.client));
        if has_ended || (self.client.is_stopping() && self.activity.has_ended.load(Ordering::Relaxed)) {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.reader).poll_read(ctx, buf).map_ok(|()| self.client.wait_in_command(env::monotonic_ns()))
    }
}

/// A connection to the leader that counts what comes from there.
struct Upstream<'h> {
    stream: Stream,
    activity: &'h Activity,
}

#[derive(Default)]
struct Activity {
    reads_count: AtomicU64,
    /// The last read found nothing. While the client is slow to read, the leader's connection is not read either.
    is_awaited: AtomicBool,
    /// The leader has closed the connection.
    has_ended: AtomicBool,
}

impl AsyncRead for Upstream<'_> {
    fn poll_read(mut self: Pin<&mut Self>, ctx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let room = buf.remaining();
        let read = Pin::new(&mut self.stream).poll_read(ctx, buf);
        self.activity.has_ended.store(read.is_ready() && buf.remaining() == room, Ordering::Relaxed);
        self.activity.reads_count.fetch_add(u64::from(read.is_ready()), Ordering::Relaxed);
        self.activity.is_awaited.store(read.is_pending(), Ordering::Relaxed);
        read
    }
}

impl AsyncWrite for Upstream<'_> {
    fn poll_write(mut self: Pin<&mut Self>, ctx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(ctx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(ctx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(ctx)
    }
}
