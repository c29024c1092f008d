//! The body of a request that is received in parts, so that its size does not matter.
//!
//! ```text
//! after the head ─┐
//! socket ──────────┴► part ► the API takes it ► the next part replaces it …
//! ```
//!
//! Deliberately not here: bodies that are arguments of commands. They are received whole (`connection.rs`).
//!
//! Invariant: bytes after the body belong to the next request, and are given back to the connection.

use clients::throttle::throttled;
use md5::{Digest, Md5};
use service::blob_io::PART_BYTES_MAX;
use service::socket::{CLIENT_MIN_RATE, End, Received, Socket};
use tokio::time::Instant;
use wire::http::{BodyLength, Chunks};

/// Why the next part cannot be received. The connection must close.
#[derive(Debug)]
pub enum BodyError {
    /// The client disconnected.
    Disconnected(End),
    /// The body did not come in time.
    TooSlow,
    /// The chunked encoding is malformed.
    Syntax,
}

impl From<End> for BodyError {
    fn from(end: End) -> Self {
        BodyError::Disconnected(end)
    }
}

/// A request body that the handler reads in parts.
pub struct Incoming {
    /// Bytes still to come, if the length is known.
    left: Option<u64>,
    chunks: Chunks,
    part: Vec<u8>,
    /// Of a chunked body: what has arrived and is not decoded.
    encoded: Vec<u8>,
    /// How many of the bytes after the head belong to the body.
    taken: usize,
    /// The client waits for `100 Continue` before it sends the body.
    awaits_continue: bool,
    received_bytes: u64,
    has_received: bool,
    /// Since when the client must send. `None` while it has to wait for the server.
    begun: Option<Instant>,
    /// Of all parts so far, if an API needs it.
    md5: Option<Md5>,
    /// S3 clients send chunks within the body. What has arrived of them and is not decoded.
    wrapped: Option<(Chunks, Vec<u8>)>,
}

impl Incoming {
    /// A body of which `after_head` may be the beginning: all bytes that had arrived after the head.
    pub(super) fn new(length: BodyLength, after_head: &[u8], expects_continue: bool) -> Incoming {
        let mut incoming = Incoming {
            left: None,
            chunks: Chunks::default(),
            part: Vec::new(),
            encoded: Vec::new(),
            taken: after_head.len(),
            awaits_continue: expects_continue && after_head.is_empty(),
            received_bytes: 0,
            has_received: false,
            begun: None,
            md5: None,
            wrapped: None,
        };
        match length {
            BodyLength::Chunked => incoming.encoded.extend_from_slice(after_head),
            BodyLength::Bytes(bytes) => {
                incoming.taken = after_head.len().min(usize::try_from(bytes).unwrap_or(usize::MAX));
                incoming.part.extend_from_slice(&after_head[..incoming.taken]);
                incoming.left = Some(bytes - incoming.taken as u64);
            }
        }
        incoming
    }

    /// Computes the MD5 of the body from now on.
    pub fn compute_md5(&mut self) {
        assert_eq!(self.received_bytes, 0, "a sum is of the whole body");
        self.md5 = Some(Md5::new());
    }

    /// The MD5 of what was received, in hexadecimal digits. `None` unless it was asked for.
    pub fn md5(&self) -> Option<[u8; 32]> {
        self.md5.clone().map(|md5| base::hex::encode_array(&md5.finalize()))
    }

    /// The body consists of chunks, as S3 clients send them (`aws-chunked`). Their checksums are left out.
    pub fn unwrap_chunks(&mut self) {
        self.wrapped = Some((Chunks::default(), Vec::new()));
    }

    /// Restarts the read timeout at the next part. Call this after the server made the client wait.
    pub fn restart_timer(&mut self) {
        self.begun = None;
    }

    /// Whether the client sends the body only if it is asked to: [`Incoming::next`] asks.
    pub fn awaits_continue(&self) -> bool {
        self.awaits_continue
    }

    /// Bytes of the body, if that is known.
    pub fn length(&self) -> Option<u64> {
        self.left.map(|left| left + self.received_bytes + self.part.len() as u64)
    }

    /// How many of the bytes after the head belong to the body.
    pub(super) fn taken(&self) -> usize {
        self.taken
    }

    /// Whether bytes were received that had not arrived with the head.
    pub(super) fn has_received(&self) -> bool {
        self.has_received
    }

    /// Whether the whole body was received.
    pub fn is_done(&self) -> bool {
        self.part.is_empty() && if self.left.is_some() { self.left == Some(0) } else { self.chunks.is_done() }
    }

    /// Receives the next part into `part`, whatever was there. It is empty when the body is complete.
    ///
    /// # Errors
    /// See [`BodyError`].
    pub async fn next(&mut self, socket: &mut Socket, part: &mut Vec<u8>) -> Result<(), BodyError> {
        loop {
            self.next_sent(socket, part).await?;
            let Some((chunks, encoded)) = &mut self.wrapped else { break };
            let is_end = part.is_empty();
            encoded.append(part);
            let decoded = chunks.decode(encoded, part, usize::MAX).map_err(|_| BodyError::Syntax)?;
            encoded.drain(..decoded);
            if is_end && !chunks.is_done() {
                return Err(BodyError::Syntax);
            }
            if is_end || !part.is_empty() {
                break;
            }
        }
        if let Some(md5) = &mut self.md5 {
            md5.update(&part);
        }
        Ok(())
    }

    /// As [`Incoming::next`], of the body as it was sent.
    async fn next_sent(&mut self, socket: &mut Socket, part: &mut Vec<u8>) -> Result<(), BodyError> {
        part.clear();
        let begun = *self.begun.get_or_insert_with(Instant::now);
        while self.part.is_empty() && !self.is_done() {
            if std::mem::take(&mut self.awaits_continue) {
                socket.send(b"HTTP/1.1 100 Continue\r\n\r\n", CLIENT_MIN_RATE).await?;
            }
            self.has_received = true;
            match self.left {
                Some(left) => self.receive(socket, left, begun).await?,
                None => self.receive_chunks(socket, begun).await?,
            }
        }
        std::mem::swap(&mut self.part, part);
        self.received_bytes += part.len() as u64;
        Ok(())
    }

    async fn receive(&mut self, socket: &mut Socket, left: u64, begun: Instant) -> Result<(), BodyError> {
        let wanted = usize::try_from(left).unwrap_or(usize::MAX).min(PART_BYTES_MAX);
        read(socket, &mut self.part, wanted, begun, self.received_bytes).await?;
        if left < self.part.len() as u64 {
            socket.unread(&self.part.split_off(left as usize));
        }
        self.left = Some(left - self.part.len() as u64);
        Ok(())
    }

    async fn receive_chunks(&mut self, socket: &mut Socket, begun: Instant) -> Result<(), BodyError> {
        let decoded = self.chunks.decode(&self.encoded, &mut self.part, usize::MAX).map_err(|_| BodyError::Syntax)?;
        self.encoded.drain(..decoded);
        if self.chunks.is_done() {
            // What had arrived after the head was taken whole.
            socket.unread(&std::mem::take(&mut self.encoded));
        } else if self.part.is_empty() {
            read(socket, &mut self.encoded, PART_BYTES_MAX, begun, self.received_bytes).await?;
        }
        Ok(())
    }
}

async fn read(
    socket: &mut Socket,
    input: &mut Vec<u8>,
    wanted: usize,
    begun: Instant,
    received_bytes: u64,
) -> Result<(), BodyError> {
    let received = usize::try_from(received_bytes).unwrap_or(usize::MAX);
    let part = async { socket.read_more(input, wanted, Some(CLIENT_MIN_RATE.deadline(begun, received))).await };
    match throttled(part).await? {
        Received::Bytes(_) => Ok(()),
        Received::TimedOut => Err(BodyError::TooSlow),
    }
}
