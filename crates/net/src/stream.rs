//! A connection: TCP with or without TLS, or a Unix socket.
//!
//! It is an enum and not a type parameter, so that each protocol is compiled once and not once for each kind of stream.

use crate::forwarded::ForwardedStream;
use crate::freeze::has_closed;
use crate::multiplex::Channel;
use crate::routes::{Breaker, Half, Routes};
use replication::MemberId;
use std::io;
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsStream;

/// A connection to a client or to another node.
#[derive(Debug)]
pub enum Stream {
    /// Without TLS.
    Plain(TcpStream),
    /// With TLS.
    Tls(Box<TlsStream<TcpStream>>),
    /// A client of the Unix socket.
    Unix(UnixStream),
    /// A client's bytes, which another node forwards in frames.
    Forwarded(Box<ForwardedStream>),
    /// One of many streams over a connection between two nodes.
    Channel(Channel),
    /// A connection with another member.
    Routed(Box<RoutedStream>),
}

/// A TCP or TLS connection with a member, which fails when the route to that member changes.
#[derive(Debug)]
pub struct RoutedStream {
    stream: Stream,
    breaker: Arc<Breaker>,
}

impl RoutedStream {
    /// Not inlined, so that the methods of [`Stream`] are not recursive for clients.
    #[inline(never)]
    fn poll<T>(
        &mut self,
        half: Half,
        ctx: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut Stream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        self.breaker.poll(half, ctx, |ctx| operation(Pin::new(&mut self.stream), ctx))
    }
}

impl Drop for RoutedStream {
    fn drop(&mut self) {
        if self.breaker.is_tripped() {
            // Otherwise the system would deliver the unsent requests when the link works again.
            drop(socket2::SockRef::from(self.stream.tcp()).set_linger(Some(Duration::ZERO)));
        }
    }
}

impl Stream {
    /// Counts the buffers of a stream between nodes toward the memory of a client.
    pub fn charge_to(&mut self, memory: budget::Reservation) {
        match self {
            Stream::Channel(channel) => channel.charge_to(memory),
            Stream::Forwarded(forwarded) => forwarded.link.charge_to(memory),
            _ => {}
        }
    }

    pub(crate) fn with_breaker(self, breaker: Arc<Breaker>) -> Stream {
        Stream::Routed(Box::new(RoutedStream { stream: self, breaker }))
    }

    /// Makes a connection that `member` has opened directly fail when this node finds that link broken.
    #[must_use]
    pub fn on_link_to(self, member: MemberId, routes: &Routes) -> Stream {
        match routes.enter(member) {
            (None, breaker) => self.with_breaker(breaker),
            (Some(_), _) => self,
        }
    }

    /// Whether it is TCP without TLS or frames.
    pub fn is_plain(&self) -> bool {
        match self {
            Stream::Routed(routed) => routed.stream.is_plain(),
            _ => matches!(self, Stream::Plain(_)),
        }
    }

    /// The TCP connection of a stream between two nodes.
    pub fn tcp(&self) -> &TcpStream {
        match self {
            Stream::Plain(stream) => stream,
            Stream::Tls(stream) => stream.get_ref().0,
            Stream::Forwarded(stream) => stream.tcp(),
            Stream::Routed(routed) => routed.stream.tcp(),
            Stream::Unix(_) => unreachable!("nodes connect to each other over TCP"),
            Stream::Channel(_) => unreachable!("the users of channels need no TCP options"),
        }
    }

    /// The connection to the client's first node, if that is another node and it uses frames.
    #[inline]
    pub fn forwarded(&mut self) -> Option<&mut ForwardedStream> {
        match self {
            Stream::Forwarded(stream) => Some(stream),
            Stream::Plain(_) | Stream::Tls(_) | Stream::Unix(_) | Stream::Channel(_) | Stream::Routed(_) => None,
        }
    }

    /// Copies the bytes that the next read returns, without consuming them. Only a TCP client's stream has any.
    pub fn poll_peek(&mut self, ctx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self {
            Stream::Plain(stream) => stream.poll_peek(ctx, buffer).map_ok(drop),
            Stream::Tls(stream) => Pin::new(&mut **stream)
                .poll_fill_buf(ctx)
                .map_ok(|bytes| buffer.put_slice(&bytes[..bytes.len().min(buffer.remaining())])),
            Stream::Routed(routed) => {
                routed.poll(Half::Read, ctx, |stream, ctx| stream.get_mut().poll_peek(ctx, buffer))
            }
            Stream::Unix(_) | Stream::Forwarded(_) | Stream::Channel(_) => Poll::Ready(Ok(())),
        }
    }

    /// Whether the other side has closed the connection or its sending side, even if bytes are still unread. It consumes none.
    pub fn has_peer_closed(&mut self, ctx: &mut Context<'_>) -> bool {
        match self {
            Stream::Plain(stream) => has_closed(stream.as_raw_fd()),
            Stream::Tls(stream) => has_closed(stream.get_ref().0.as_raw_fd()),
            Stream::Unix(stream) => has_closed(stream.as_raw_fd()),
            Stream::Forwarded(stream) => stream.has_client_closed(ctx),
            Stream::Routed(routed) => routed.stream.has_peer_closed(ctx),
            // A client's bytes on a channel are in frames, which `Forwarded` reads.
            Stream::Channel(_) => false,
        }
    }

    /// Has the current runtime watch the connection. With TLS, the runtime that accepted it continues to do that.
    pub fn move_to_current_runtime(self) -> io::Result<Stream> {
        match self {
            Stream::Plain(stream) => TcpStream::from_std(stream.into_std()?).map(Stream::Plain),
            Stream::Tls(_) | Stream::Unix(_) | Stream::Forwarded(_) | Stream::Channel(_) | Stream::Routed(_) => {
                Ok(self)
            }
        }
    }
}

impl AsyncRead for Stream {
    #[inline]
    fn poll_read(self: Pin<&mut Self>, ctx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_read(ctx, buffer),
            Stream::Unix(stream) => Pin::new(stream).poll_read(ctx, buffer),
            Stream::Forwarded(stream) => Pin::new(stream).poll_read(ctx, buffer),
            Stream::Channel(stream) => Pin::new(stream).poll_read(ctx, buffer),
            Stream::Routed(routed) => routed.poll(Half::Read, ctx, |stream, ctx| stream.poll_read(ctx, buffer)),
            Stream::Tls(stream) => {
                // TLS may hold back the end of a request. Its answer would never come.
                if let Poll::Ready(Err(error)) = Pin::new(&mut *stream).poll_flush(ctx) {
                    return Poll::Ready(Err(error));
                }
                Pin::new(stream).poll_read(ctx, buffer)
            }
        }
    }
}

impl AsyncWrite for Stream {
    #[inline]
    fn poll_write(self: Pin<&mut Self>, ctx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_write(ctx, bytes),
            Stream::Unix(stream) => Pin::new(stream).poll_write(ctx, bytes),
            Stream::Tls(stream) => Pin::new(stream).poll_write(ctx, bytes),
            Stream::Forwarded(stream) => Pin::new(stream).poll_write(ctx, bytes),
            Stream::Channel(stream) => Pin::new(stream).poll_write(ctx, bytes),
            Stream::Routed(routed) => routed.poll(Half::Write, ctx, |stream, ctx| stream.poll_write(ctx, bytes)),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        ctx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_write_vectored(ctx, parts),
            Stream::Unix(stream) => Pin::new(stream).poll_write_vectored(ctx, parts),
            Stream::Tls(stream) => Pin::new(stream).poll_write_vectored(ctx, parts),
            Stream::Forwarded(stream) => Pin::new(stream).poll_write_vectored(ctx, parts),
            Stream::Channel(stream) => Pin::new(stream).poll_write_vectored(ctx, parts),
            Stream::Routed(routed) => {
                routed.poll(Half::Write, ctx, |stream, ctx| stream.poll_write_vectored(ctx, parts))
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Stream::Plain(stream) => stream.is_write_vectored(),
            Stream::Unix(stream) => stream.is_write_vectored(),
            Stream::Tls(stream) => stream.is_write_vectored(),
            Stream::Forwarded(stream) => stream.is_write_vectored(),
            Stream::Channel(stream) => stream.is_write_vectored(),
            Stream::Routed(routed) => routed.stream.is_write_vectored(),
        }
    }

    #[inline]
    fn poll_flush(self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(ctx),
            Stream::Unix(stream) => Pin::new(stream).poll_flush(ctx),
            Stream::Tls(stream) => Pin::new(stream).poll_flush(ctx),
            Stream::Forwarded(stream) => Pin::new(stream).poll_flush(ctx),
            Stream::Channel(stream) => Pin::new(stream).poll_flush(ctx),
            Stream::Routed(routed) => routed.poll(Half::Write, ctx, Stream::poll_flush),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(ctx),
            Stream::Unix(stream) => Pin::new(stream).poll_shutdown(ctx),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(ctx),
            Stream::Forwarded(stream) => Pin::new(stream).poll_shutdown(ctx),
            Stream::Channel(stream) => Pin::new(stream).poll_shutdown(ctx),
            Stream::Routed(routed) => routed.poll(Half::Write, ctx, Stream::poll_shutdown),
        }
    }
}

/// Bytes requested in one read.
pub const READ_BYTES: usize = 16 << 10;

/// Reads into the spare capacity of `input`.
pub fn poll_read_into(
    stream: Pin<&mut impl AsyncRead>,
    ctx: &mut Context<'_>,
    input: &mut Vec<u8>,
) -> Poll<io::Result<usize>> {
    let before = input.len();
    let mut buffer = ReadBuf::uninit(input.spare_capacity_mut());
    match stream.poll_read(ctx, &mut buffer) {
        Poll::Ready(Ok(())) => {
            let count = buffer.filled().len();
            set_len(input, before + count);
            Poll::Ready(Ok(count))
        }
        Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
        Poll::Pending => Poll::Pending,
    }
}

#[expect(unsafe_code, reason = "zeroing 16 KiB before each read would cost more than parsing it")]
fn set_len(input: &mut Vec<u8>, bytes: usize) {
    assert!(bytes <= input.capacity(), "a read fills no more than the spare capacity");
    // SAFETY: the bytes up to the old length were initialised, and `ReadBuf` vouches for those behind it.
    unsafe { input.set_len(bytes) }
}
