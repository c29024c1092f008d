//! A link: the connection between the first node and the leader for one client. It carries frames.
//!
//! ```text
//! kind:u8 bytes:u32 payload          big-endian
//! ```
//!
//! Deliberately not here: when each frame is sent (`cluster::forwarding`, `forwarded.rs`).
//!
//! Invariant: the first node stops reading from its client while [`WINDOW_BYTES`] are not credited. So the leader can always
//! read on to a frame that it waits for, in bounded memory.

use crate::stream::{READ_BYTES, Stream, poll_read_into};
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

const HEADER_BYTES: usize = 5;
/// Bytes of requests that may be on their way to the leader. One more read may exceed it.
pub const WINDOW_BYTES: usize = 4 << 20;
/// Largest part of a reply in one frame.
pub const DATA_BYTES_MAX: usize = 64 << 10;
/// Memory that an empty buffer keeps.
pub(crate) const KEPT_BYTES_MAX: usize = 4 * DATA_BYTES_MAX;
/// Memory that is allocated for a frame before its bytes arrive.
const AHEAD_BYTES_MAX: usize = 1 << 20;

crate::tags! {
    /// The kind of a frame. The numbers are sent between nodes: never reuse one.
    pub enum Kind {
        /// Both ways: bytes from or for the client.
        Data = 1,
        /// To the leader: the client sends nothing more.
        End = 2,
        /// To the first node: `bytes:u32` of requests have been read.
        Credit = 3,
        /// To the first node: the client's state, for CLIENT LIST.
        State = 4,
        /// To the first node: a command to run.
        Call = 5,
        /// To the leader: the result of that command.
        Answer = 6,
        /// To a former leader: hand the connection back when it is idle.
        Recall = 7,
        /// To the first node: stop forwarding.
        Stop = 8,
        /// To the leader: no frame follows.
        Stopped = 9,
        /// To the first node: the client's state, with all bytes that were not processed. No frame follows.
        HandBack = 10,
    }
}

/// The error for a frame that is malformed or unexpected.
pub fn invalid() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

/// Appends `bytes:u32 content`.
pub fn put_part(out: &mut Vec<u8>, part: &[u8]) {
    out.extend((part.len() as u32).to_be_bytes());
    out.extend_from_slice(part);
}

/// One end of a link.
#[derive(Debug)]
pub struct Link {
    pub(crate) stream: Stream,
    received: Vec<u8>,
    /// What is left of the current frame in `received`. The next frame follows it.
    payload: Range<usize>,
    unsent: Vec<u8>,
    sent_bytes: usize,
    memory: budget::Reservation,
}

impl Link {
    /// A link with nothing queued.
    pub fn new(stream: Stream) -> Link {
        Link {
            stream,
            received: Vec::new(),
            payload: 0..0,
            unsent: Vec::new(),
            sent_bytes: 0,
            memory: budget::Reservation::default(),
        }
    }

    /// Counts its buffers toward the memory of a client.
    pub fn charge_to(&mut self, memory: budget::Reservation) {
        self.stream.charge_to(memory.sibling());
        self.memory = memory;
    }

    /// Counts the buffers that are in use.
    fn count_memory(&mut self) {
        let buffers = [&self.received, &self.unsent].into_iter().filter(|buffer| READ_BYTES < buffer.len());
        self.memory.force(buffers.map(Vec::capacity).sum());
    }

    /// Adds a frame to those that [`Link::poll_send`] sends.
    pub fn queue(&mut self, kind: Kind, payload: &[u8]) {
        self.unsent.push(kind as u8);
        put_part(&mut self.unsent, payload);
    }

    /// Queues what has arrived from `source` as a data frame. Returns its size, which is 0 at the end of `source`.
    pub fn poll_queue_from(&mut self, source: &mut Stream, ctx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let start = self.unsent.len();
        self.unsent.reserve(READ_BYTES);
        self.queue(Kind::Data, &[]);
        let read = poll_read_into(Pin::new(source), ctx, &mut self.unsent);
        match read {
            Poll::Ready(Ok(bytes @ 1..)) => {
                self.unsent[start + 1..start + HEADER_BYTES].copy_from_slice(&(bytes as u32).to_be_bytes());
            }
            _ => self.unsent.truncate(start),
        }
        read
    }

    /// Bytes of the queued frames.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.unsent.len()
    }

    /// Sends the queued frames.
    pub fn poll_send(&mut self, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unsent.is_empty() {
            return Poll::Ready(Ok(()));
        }
        self.count_memory();
        while self.sent_bytes < self.unsent.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(ctx, &self.unsent[self.sent_bytes..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.sent_bytes += bytes,
            }
        }
        ready!(Pin::new(&mut self.stream).poll_flush(ctx))?;
        self.sent_bytes = 0;
        self.unsent.clear();
        self.unsent.shrink_to(KEPT_BYTES_MAX);
        self.count_memory();
        Poll::Ready(Ok(()))
    }

    /// Discards the current frame and receives the next one. Returns `None` if the other node has closed the link.
    pub fn poll_frame(&mut self, ctx: &mut Context<'_>) -> Poll<io::Result<Option<Kind>>> {
        loop {
            let mut missing_bytes = 0;
            if let Some((&[kind, a, b, c, d], rest)) = self.received[self.payload.end..].split_first_chunk() {
                let bytes = u32::from_be_bytes([a, b, c, d]) as usize;
                // The leader has admitted the input in it, so the connection must not be evicted for that.
                if kind == Kind::HandBack as u8 {
                    self.memory = budget::Reservation::default();
                }
                if bytes <= rest.len() {
                    let start = self.payload.end + HEADER_BYTES;
                    self.payload = start..start + bytes;
                    self.count_memory();
                    return Poll::Ready(Kind::decode(kind).ok_or_else(invalid).map(Some));
                }
                missing_bytes = bytes - rest.len();
            }
            self.received.drain(..std::mem::take(&mut self.payload).end);
            if self.received.is_empty() {
                self.received.shrink_to(KEPT_BYTES_MAX);
            }
            self.count_memory();
            self.received.reserve(missing_bytes.clamp(READ_BYTES, AHEAD_BYTES_MAX));
            if ready!(poll_read_into(Pin::new(&mut self.stream), ctx, &mut self.received))? == 0 {
                return Poll::Ready(Ok(None));
            }
        }
    }

    /// What is left of the current frame's payload.
    pub fn payload(&self) -> &[u8] {
        &self.received[self.payload.clone()]
    }

    /// Removes bytes from the front of [`Link::payload`].
    pub fn consume(&mut self, bytes: usize) {
        self.payload.start += bytes;
    }
}
