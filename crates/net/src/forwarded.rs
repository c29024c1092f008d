//! The leader's end of a link. Protocols read and write it like the client's own connection.
//!
//! ```text
//! leader ── Stop ─► first node ── Stopped ─► leader ── HandBack ─► first node
//! ```
//!
//! Invariant: every byte of the client is either processed here or handed back, never both.

use crate::link::{DATA_BYTES_MAX, KEPT_BYTES_MAX, Kind, Link, WINDOW_BYTES, invalid};
use crate::stream::Stream;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The first node is credited whenever this many bytes have been read.
const CREDIT_BYTES: usize = WINDOW_BYTES / 4;

/// The bytes of a client that another node forwards in frames.
#[derive(Debug)]
pub struct ForwardedStream {
    pub(crate) link: Link,
    /// Bytes of the client that have not been read yet.
    input: VecDeque<u8>,
    uncredited_bytes: usize,
    /// No more input arrives.
    has_ended: bool,
    is_recalled: bool,
}

impl ForwardedStream {
    /// Reads and writes the frames of one client on `stream`.
    pub fn new(stream: Stream) -> ForwardedStream {
        let link = Link::new(stream);
        ForwardedStream { link, input: VecDeque::new(), uncredited_bytes: 0, has_ended: false, is_recalled: false }
    }

    /// The TCP connection to the first node.
    pub(crate) fn tcp(&self) -> &TcpStream {
        self.link.stream.tcp()
    }

    /// Whether the first node wants the connection back, because another node leads.
    pub fn is_recalled(&self) -> bool {
        self.is_recalled
    }

    /// Sends the client's state with the next reply or read.
    pub fn report(&mut self, state: &[u8]) {
        self.link.queue(Kind::State, state);
    }

    /// Has the first node run a command. Returns its encoded answer.
    pub async fn call(&mut self, call: &[u8]) -> io::Result<&[u8]> {
        self.link.queue(Kind::Call, call);
        self.await_frame(Kind::Answer).await?;
        Ok(self.link.payload())
    }

    /// Returns the connection to the first node. `input` was read but not processed. `state` adds the session to all input.
    pub async fn hand_back(&mut self, input: &mut Vec<u8>, state: impl FnOnce(&[u8]) -> Vec<u8>) -> io::Result<()> {
        self.link.queue(Kind::Stop, &[]);
        self.await_frame(Kind::Stopped).await?;
        input.extend(self.input.drain(..));
        self.link.queue(Kind::HandBack, &state(input));
        poll_fn(|ctx| self.link.poll_send(ctx)).await
    }

    /// Keeps the client's input until a frame of this kind arrives.
    async fn await_frame(&mut self, awaited: Kind) -> io::Result<()> {
        loop {
            match poll_fn(|ctx| self.poll_receive(ctx)).await? {
                Some(kind) if kind == awaited => return Ok(()),
                Some(_) => {}
                None => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
    }

    /// Receives one frame, and sends queued ones meanwhile. Returns `None` if the first node has closed the link.
    fn poll_receive(&mut self, ctx: &mut Context<'_>) -> Poll<io::Result<Option<Kind>>> {
        let _ = self.link.poll_send(ctx)?;
        let kind = ready!(self.link.poll_frame(ctx))?;
        match kind {
            Some(Kind::Data) if self.input.len() < 2 * WINDOW_BYTES => self.input.extend(self.link.payload()),
            Some(Kind::End) | None => self.has_ended = true,
            Some(Kind::Recall) => self.is_recalled = true,
            Some(Kind::Answer | Kind::Stopped) => {}
            Some(_) => return Poll::Ready(Err(invalid())),
        }
        Poll::Ready(Ok(kind))
    }

    /// Whether the end of the client's input has arrived. The window limits the input that is kept meanwhile.
    pub(crate) fn has_client_closed(&mut self, ctx: &mut Context<'_>) -> bool {
        while !self.has_ended {
            match self.poll_receive(ctx) {
                Poll::Ready(Ok(_)) => {}
                Poll::Ready(Err(_)) => return true,
                Poll::Pending => return false,
            }
        }
        true
    }

    /// Returns when there is input, or when it has ended.
    pub fn poll_readable(&mut self, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.input.is_empty() && !self.has_ended {
            ready!(self.poll_receive(ctx))?;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for ForwardedStream {
    fn poll_read(mut self: Pin<&mut Self>, ctx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_readable(ctx))?;
        let (front, _) = self.input.as_slices();
        let bytes = front.len().min(buffer.remaining());
        buffer.put_slice(&front[..bytes]);
        self.input.drain(..bytes);
        if self.input.is_empty() {
            // The next frame then starts at the front, so that one read returns all of it.
            self.input.clear();
            self.input.shrink_to(KEPT_BYTES_MAX);
        }
        self.uncredited_bytes += bytes;
        if CREDIT_BYTES <= self.uncredited_bytes {
            let credit = std::mem::take(&mut self.uncredited_bytes) as u32;
            self.link.queue(Kind::Credit, &credit.to_be_bytes());
            // The next read or write sends the rest, and reports an error.
            let _ = self.link.poll_send(ctx);
        }
        Poll::Ready(Ok(()))
    }
}

/// As with TLS, bytes are held back until they are flushed.
impl AsyncWrite for ForwardedStream {
    fn poll_write(mut self: Pin<&mut Self>, ctx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if DATA_BYTES_MAX <= self.link.queued_bytes() {
            ready!(self.link.poll_send(ctx))?;
        }
        let count = bytes.len().min(DATA_BYTES_MAX);
        self.link.queue(Kind::Data, &bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.link.poll_send(ctx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.link.poll_send(ctx))?;
        Pin::new(&mut self.link.stream).poll_shutdown(ctx)
    }
}
