//! A client's socket: counts bytes, notices CLIENT KILL, and keeps what was read ahead while a command waited.
//!
//! | file | contents |
//! |---|---|
//! | `socket/send.rs` | sending with a minimum rate |
//! | `socket/read_ahead.rs` | receiving while a command or a write waits |
//! | `socket/duplex.rs` | sending and receiving at the same time |
//!
//! Deliberately not here: what the bytes mean, and when a response may be sent (`executor/commit.rs`).

mod duplex;
mod read_ahead;
mod send;

pub use self::duplex::Unsent;
pub use self::read_ahead::Stall;
pub(crate) use self::send::TURN_BYTES_MAX;
pub use self::send::{CLIENT_MIN_RATE, MinRate};
pub use net::freeze::await_recovery;
pub use net::stream::Stream;

use clients::Client;
use net::stream::{READ_BYTES, poll_read_into};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::Instant;

/// How long a client may take to accept TLS's `close_notify`.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(1);

/// How long a client may continue to send after its last reply, and how long it may pause meanwhile.
const LINGER_TIME_MAX: Duration = Duration::from_secs(30);
const LINGER_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Why this node stops serving a connection, or a command of it.
#[derive(Debug)]
pub enum End {
    /// The client closed it, or asked for it (QUIT).
    Closed,
    /// CLIENT KILL, idle timeout, or the server stops.
    Killed,
    /// It sent something that is not RESP, and received an error.
    Protocol,
    /// Its replies grew past client-output-buffer-limit, or its query past client-query-buffer-limit.
    OverLimit,
    /// It sends or receives too slowly.
    TooSlow,
    /// The network failed.
    Io,
    /// This replica does not lead the shard that has the keys, and the command has not run. The protocol forwards the
    /// connection, or the caller repeats its call.
    NotLeader,
    /// The client's first node must take its forwarded connection back. The command, if there is one, has not run.
    HandBack,
    /// The handshake is complete. From now on, this node is a proxy for a session that runs on the leader.
    StartProxy,
    /// Another node has served the forwarded connection to its end.
    Forwarded,
    /// The script of a call has [used a key in another slot](engine::run::Retry::Strayed), and has changed nothing.
    Strayed,
    /// The caller has canceled a call before its command ran.
    Canceled,
}

impl End {
    /// Whether the connection continues on another node.
    pub fn moves_connection(&self) -> bool {
        matches!(self, End::NotLeader | End::HandBack)
    }
}

impl From<io::Error> for End {
    fn from(_: io::Error) -> End {
        End::Io
    }
}

/// The result of waiting for bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// This many bytes arrived; never 0.
    Bytes(usize),
    /// The deadline passed.
    TimedOut,
}

/// Whether a client has left while this process was frozen. What it has sent may be older than its writes on other connections.
#[inline]
pub fn has_left_in_freeze(client: &Client) -> bool {
    net::freeze::has_left(client.descriptor(), env::monotonic_ns())
}

/// The connection to one client.
pub struct Socket {
    /// The connection.
    pub stream: Stream,
    /// Its entry in the list of clients.
    pub client: Arc<Client>,
    /// Bytes that were received but not processed. The next read returns them first.
    pub read_ahead: VecDeque<u8>,
    read_ahead_memory: budget::Reservation,
    /// Something was read, and nothing was written since. Only [`Socket::exchange`] uses it.
    owes_ack: bool,
    has_lingered: bool,
    /// [`Socket::read_more`] also returns the bytes of a client that [has left](has_left_in_freeze).
    pub keeps_abandoned: bool,
}

impl Socket {
    /// The socket of a registered client.
    pub fn new(mut stream: Stream, client: Arc<Client>) -> Socket {
        stream.charge_to(client.memory().reservation());
        Socket {
            read_ahead_memory: client.memory().reservation(),
            stream,
            client,
            read_ahead: VecDeque::new(),
            owes_ack: false,
            has_lingered: false,
            keeps_abandoned: false,
        }
    }

    /// The connection as other connections see it.
    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// The address that the client connects from.
    pub fn peer(&self) -> Option<IpAddr> {
        self.client.address().parse::<SocketAddr>().ok().map(|address| address.ip().to_canonical())
    }

    /// The address at which the client reaches this server.
    pub fn local_ip(&self) -> IpAddr {
        let local = self.client.local_address().parse::<SocketAddr>();
        local.map_or(Ipv4Addr::LOCALHOST.into(), |address| address.ip().to_canonical())
    }

    /// Reads more bytes behind those in `input`, which gets space for at least `bytes_wanted`. Bytes that arrived while
    /// a command waited come first.
    ///
    /// # Errors
    /// The connection must end: the client closed it, or it was killed.
    pub async fn read_more(
        &mut self,
        input: &mut Vec<u8>,
        bytes_wanted: usize,
        deadline: Option<Instant>,
    ) -> Result<Received, End> {
        if !self.read_ahead.is_empty() {
            return Ok(Received::Bytes(self.take_read_ahead(input, usize::MAX)));
        }
        input.reserve(bytes_wanted);
        let (client, stream) = (&self.client, &mut self.stream);
        let reading = poll_fn(|ctx| {
            if client.was_killed() {
                return Poll::Ready(Err(End::Killed));
            }
            match poll_read_into(Pin::new(&mut *stream), ctx, input) {
                // If it is killed from here on, this task is woken.
                Poll::Pending if client.is_killed(ctx) => Poll::Ready(Err(End::Killed)),
                read => read.map_err(End::from),
            }
        });
        let count = match deadline {
            None => reading.await?,
            Some(deadline) => match tokio::time::timeout_at(deadline, reading).await {
                Ok(count) => count?,
                Err(_) => return Ok(Received::TimedOut),
            },
        };
        if count == 0 || (!self.keeps_abandoned && has_left_in_freeze(&self.client)) {
            return Err(End::Closed);
        }
        self.client.count_in(count);
        Ok(Received::Bytes(count))
    }

    /// Whether the client connected to another node, to which [`crate::forwarding::forward`] can hand it back.
    #[inline]
    pub fn has_first_node(&self) -> bool {
        matches!(self.stream, Stream::Forwarded(_))
    }

    /// If the client has a first node, waits until there is something to read. Call it between two requests.
    ///
    /// # Errors
    /// `HandBack`: the first node has recalled the connection. Otherwise as [`Socket::read_more`].
    pub async fn await_request(&mut self) -> Result<(), End> {
        let Some(stream) = self.stream.forwarded().filter(|_| self.read_ahead.is_empty()) else { return Ok(()) };
        poll_fn(|ctx| match stream.poll_readable(ctx) {
            Poll::Pending if self.client.is_killed(ctx) || (self.client.is_quiet() && !stream.is_recalled()) => {
                Poll::Ready(Err(End::Killed))
            }
            Poll::Pending if stream.is_recalled() => Poll::Ready(Err(End::HandBack)),
            readable => readable.map_err(End::from),
        })
        .await
    }

    /// Whether the client has closed the connection or its sending side, or the node can wait no longer for its commands.
    pub(crate) fn has_given_up(&mut self, ctx: &mut Context<'_>) -> bool {
        self.stream.has_peer_closed(ctx) || self.client.is_overdue()
    }

    /// Takes back bytes that follow a request's body. The next read returns them again.
    pub fn unread(&mut self, bytes: &[u8]) {
        let late = std::mem::take(&mut self.read_ahead);
        self.read_ahead.extend(bytes);
        self.read_ahead.extend(late);
    }

    /// Closes the sending side.
    ///
    /// # Errors
    /// The client has disconnected.
    pub async fn shut(&mut self) -> Result<(), End> {
        let stream = &mut self.stream;
        poll_fn(|ctx| Pin::new(&mut *stream).poll_shutdown(ctx)).await.map_err(End::from)
    }

    /// Closes the sending side, and discards what the client still sends. Otherwise the system would reset the connection, and the
    /// client could lose the last reply, such as the refusal of an upload.
    pub async fn linger(&mut self) -> Result<(), End> {
        let (last, mut input) = (Instant::now() + LINGER_TIME_MAX, Vec::with_capacity(READ_BYTES));
        self.read_ahead = VecDeque::new();
        self.read_ahead_memory.force(0);
        tokio::time::timeout(LINGER_PAUSE_MAX, self.shut()).await.map_err(|_| End::TooSlow)??;
        let (client, stream) = (&self.client, &mut self.stream);
        while Instant::now() < last {
            input.clear();
            let reading = poll_fn(|ctx| match poll_read_into(Pin::new(&mut *stream), ctx, &mut input) {
                _ if client.is_aborted(ctx) => Poll::Ready(Err(End::Killed)),
                Poll::Pending if client.was_killed() && !client.is_stopping() => Poll::Ready(Err(End::Killed)),
                // An idle client must not delay the stop.
                Poll::Pending if client.is_stopping() && !client.was_active_while_stopping() => Poll::Ready(Ok(0)),
                read => read.map_err(End::from),
            });
            match tokio::time::timeout(LINGER_PAUSE_MAX, reading).await.unwrap_or(Ok(0))? {
                0 => break,
                count => client.count_in(count),
            }
        }
        self.has_lingered = true;
        Ok(())
    }

    /// Sends bytes of a response, after `Executor::wait_committed`.
    ///
    /// # Errors
    /// As [`Socket::read_more`]. Also if the client reads more slowly than `min_rate` allows.
    pub async fn send(&mut self, bytes: &[u8], min_rate: MinRate) -> Result<(), End> {
        send::send_bytes(&self.client, &mut self.stream, bytes, min_rate).await
    }

    /// Sets the buffer sizes that CLIENT LIST shows.
    pub fn report_buffers(&self, input: &Vec<u8>, output_bytes: usize) {
        self.client.set_buffers(input.len(), input.capacity() - input.len(), output_bytes);
    }

    /// Waits for the first bytes of a connection, and copies some without consuming them. Returns how many.
    ///
    /// # Errors
    /// The network failed, or the client was killed.
    pub async fn peek(&mut self, start: &mut [u8]) -> Result<usize, End> {
        let mut buffer = ReadBuf::new(start);
        poll_fn(|ctx| match self.stream.poll_peek(ctx, &mut buffer) {
            Poll::Pending if self.client.is_killed(ctx) => Poll::Ready(Err(End::Killed)),
            peeked => peeked.map_err(End::from),
        })
        .await?;
        Ok(buffer.filled().len())
    }

    /// The stream, for a library that reads and writes it itself. Nothing must have been read from it before.
    pub fn into_stream(self) -> Stream {
        self.stream
    }

    /// Closes the connection. A TLS client is told that this is intended.
    pub async fn close(mut self) {
        if self.client.is_stopping() && !self.has_lingered {
            // A client that is sending its next request must still get its replies.
            _ = Box::pin(self.linger()).await;
        } else if !self.stream.is_plain() {
            // If the client has disconnected or does not read, nothing is lost.
            let _ = tokio::time::timeout(CLOSE_TIME_MAX, self.stream.shutdown()).await;
        }
    }
}
