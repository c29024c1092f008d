//! A connection: TCP with or without TLS, or a Unix socket.
//!
//! It is an enum and not a type parameter, so that each protocol is compiled once and not once for each kind of stream.

use crate::forwarded::ForwardedStream;
use crate::multiplex::Channel;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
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
}

impl Stream {
    /// The TCP connection of a stream between two nodes.
    pub fn tcp(&self) -> &TcpStream {
        match self {
            Stream::Plain(stream) => stream,
            Stream::Tls(stream) => stream.get_ref().0,
            Stream::Forwarded(stream) => stream.tcp(),
            Stream::Unix(_) => unreachable!("nodes connect to each other over TCP"),
            Stream::Channel(_) => unreachable!("only RESP clients use channels, and they need no TCP options"),
        }
    }

    /// The connection to the client's first node, if that is another node and it uses frames.
    #[inline]
    pub fn forwarded(&mut self) -> Option<&mut ForwardedStream> {
        match self {
            Stream::Forwarded(stream) => Some(stream),
            Stream::Plain(_) | Stream::Tls(_) | Stream::Unix(_) | Stream::Channel(_) => None,
        }
    }

    /// Copies the bytes that the next read returns, without consuming them. Only a TCP client's stream has any.
    pub fn poll_peek(&mut self, ctx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self {
            Stream::Plain(stream) => stream.poll_peek(ctx, buffer).map_ok(drop),
            Stream::Tls(stream) => Pin::new(&mut **stream)
                .poll_fill_buf(ctx)
                .map_ok(|bytes| buffer.put_slice(&bytes[..bytes.len().min(buffer.remaining())])),
            Stream::Unix(_) | Stream::Forwarded(_) | Stream::Channel(_) => Poll::Ready(Ok(())),
        }
    }

    /// Has the current runtime watch the connection. With TLS, the runtime that accepted it continues to do that.
    pub fn move_to_current_runtime(self) -> io::Result<Stream> {
        match self {
            Stream::Plain(stream) => TcpStream::from_std(stream.into_std()?).map(Stream::Plain),
            Stream::Tls(_) | Stream::Unix(_) | Stream::Forwarded(_) | Stream::Channel(_) => Ok(self),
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
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Stream::Plain(stream) => stream.is_write_vectored(),
            Stream::Unix(stream) => stream.is_write_vectored(),
            Stream::Tls(stream) => stream.is_write_vectored(),
            Stream::Forwarded(stream) => stream.is_write_vectored(),
            Stream::Channel(stream) => stream.is_write_vectored(),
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
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(ctx),
            Stream::Unix(stream) => Pin::new(stream).poll_shutdown(ctx),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(ctx),
            Stream::Forwarded(stream) => Pin::new(stream).poll_shutdown(ctx),
            Stream::Channel(stream) => Pin::new(stream).poll_shutdown(ctx),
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
