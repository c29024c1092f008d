//! A connection that runs commands for another protocol, such as HTTP. Commands run as on a RESP connection; the owner
//! translates the replies.
//!
//! ```text
//! parse request ─► call(arguments) ─► as on a RESP connection ─► reply in RESP3, kept ─► translate ─► settle ─► send
//! ```
//!
//! Permissions, reading spilled values, waiting for memory, pauses, busy scripts, statistics, the slow log, MONITOR and
//! blocking commands work as described in `connection.rs`, because this *is* such a connection.
//!
//! Deliberately not: a session that commands change. Behind a proxy, requests of many people share one connection. So
//! commands that act on the connection itself are refused (`Flags::OF_CONNECTION`), and user and database are set again
//! for each request.
//!
//! Invariants: nothing is sent before [`Connection::settle`]. No transaction is open between two requests.

use super::input::poll_read_into;
use super::output::TURN_BYTES_MAX;
use super::{Connection, End, IDLE_BUFFER_BYTES_MAX, Stream};
use crate::clients::Client;
use crate::renamed_commands;
use crate::serve::Server;
use crate::statistics::Timer;
use base::SharedBytes;
use commands::engine::level::Level;
use commands::engine::run::Resolved;
use commands::{Flags, Session};
use node::gate::GateError;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::time::Instant;
use wire::args::{Args, ArgsQueue, Ranges};
use wire::reply::{Protocol, Reply};

/// The result of waiting for bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// This many bytes arrived; never 0.
    Bytes(usize),
    /// The deadline passed.
    TimedOut,
}

impl<S: Stream> Connection<S, true> {
    /// A connection for another protocol. CLIENT LIST shows `door` as `lib-name`.
    pub fn of_door(server: Arc<Server>, client: Arc<Client>, stream: S, door: &str) -> Self {
        let mut caller = Self::accepted(server, client, stream);
        caller.session.protocol = Protocol::Resp3;
        caller.session.lib_name = door.as_bytes().to_vec();
        caller.tell_registry();
        caller
    }

    /// The state that all connections share.
    pub fn server(&self) -> &Arc<Server> {
        &self.server
    }

    /// The connection as others see it.
    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Where the client connects from.
    pub fn peer(&self) -> Option<std::net::IpAddr> {
        self.client.address().parse::<std::net::SocketAddr>().ok().map(|address| address.ip().to_canonical())
    }

    /// The address at which the client reaches this server.
    pub fn local_ip(&self) -> std::net::IpAddr {
        let local = self.client.local_address().parse::<std::net::SocketAddr>();
        local.map_or(std::net::Ipv4Addr::LOCALHOST.into(), |address| address.ip().to_canonical())
    }

    /// The session: user, selected database and protocol of the replies, for the owner to set. After changing the user,
    /// call [`Connection::tell_registry`].
    pub fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    /// Makes CLIENT LIST show the session as it is now.
    pub fn tell_registry(&self) {
        use commands::engine::host::Clients;
        self.server.clients.update(&self.session);
    }

    /// Begins a new group of requests. Call it only if no answer waits for [`Connection::settle`].
    #[inline]
    pub fn begin_turn(&mut self) {
        self.reign = self.server.node.reign();
    }

    /// Begins a new request: drops the replies to the last one.
    pub fn begin(&mut self) {
        self.timer = Timer::default();
        self.out.clear();
        self.keep_apart(false);
        self.scratch.source = None;
        self.session.level = Level::Quorum;
        if IDLE_BUFFER_BYTES_MAX < self.out.capacity() {
            self.out = Vec::new();
        }
    }

    /// Swaps the buffer of replies, with its contents, for `replies`.
    #[inline]
    pub fn exchange_replies(&mut self, replies: &mut Vec<u8>) {
        std::mem::swap(&mut self.out, replies);
    }

    /// The time, as [`env::monotonic_ns`] gives it, at which the last command of this request finished; or now, if none
    /// has run.
    pub fn clock_ns(&self) -> u64 {
        self.timer.read_ns().unwrap_or_else(env::monotonic_ns)
    }

    /// The replies to this request's commands, one after the other, in the session's protocol.
    pub fn replies(&self) -> &[u8] {
        &self.out
    }

    /// Sets the buffer that holds large arguments of the following commands, until it is set to `None`. Keys then refer
    /// to that buffer instead of copying the values.
    pub fn lend(&mut self, source: Option<&Arc<Vec<u8>>>) {
        self.scratch.source = source.map(Arc::clone);
    }

    /// Sets whether large strings are left out of the replies from here on, for [`Connection::take_apart`].
    pub fn keep_apart(&mut self, keeps: bool) {
        self.scratch.apart.want(keeps);
        self.scratch.apart.truncate(0);
    }

    /// The first large string that was left out of [`Connection::replies`].
    pub fn take_apart(&mut self) -> Option<SharedBytes> {
        self.scratch.apart.take().into_iter().next().map(|(_, bytes)| bytes)
    }

    /// Runs a command to its end, and waits if it blocks. Returns where its reply is in [`Connection::replies`]. An
    /// error of the command is a reply, too.
    ///
    /// # Errors
    /// The connection must end: it was killed, or the client disconnected.
    pub async fn call(&mut self, args: Args<'_>) -> Result<Range<usize>, End> {
        let resolved = renamed_commands::resolve_request(&args);
        if let Ok(resolved) = &resolved
            && resolved.spec.flags.has(Flags::OF_CONNECTION)
        {
            return Ok(self.refuse_call(&args));
        }
        pin!(self.run_any(args, resolved)).await
    }

    /// As [`Connection::call`], for a command whose row was looked up before and that does not act on the connection.
    ///
    /// # Cost
    /// As [`Connection::call`] without the lookup.
    #[inline]
    pub async fn call_resolved(&mut self, args: Args<'_>, resolved: Resolved) -> Result<Range<usize>, End> {
        debug_assert!(resolved.spec.arity.allows(args.count()) && !resolved.spec.flags.has(Flags::OF_CONNECTION));
        pin!(self.run_any(args, Ok(resolved))).await
    }

    /// As [`Connection::call`], for commands that the server itself sends. They may act on the connection (AUTH).
    pub async fn call_own(&mut self, words: &[&[u8]]) -> Result<Range<usize>, End> {
        let mut ranges = Ranges::new();
        ranges.begin_own();
        for word in words {
            ranges.add(word);
        }
        let args = ranges.args(&[]);
        let resolved = renamed_commands::resolve_composed(&self.session, &args);
        self.run_any(args, resolved).await
    }

    async fn run_any(
        &mut self,
        args: Args<'_>,
        resolved: Result<Resolved, commands::Error>,
    ) -> Result<Range<usize>, End> {
        let start = self.out.len();
        let mut moment = self.server.node.moment();
        self.timer = self.server.statistics.timer();
        let end = pin!(self.execute(args, &resolved, &mut moment)).await?;
        match end {
            Some(end) => Err(end),
            None => Ok(start..self.out.len()),
        }
    }

    #[cold]
    fn refuse_call(&mut self, args: &Args<'_>) -> Range<usize> {
        let start = self.out.len();
        let name = String::from_utf8_lossy(args.at(0)).to_ascii_lowercase();
        let error = format!("ERR '{name}' acts on a connection, which a request does not have");
        self.server.statistics.refused(args, &error);
        self.session.refused();
        self.reply_error(&error);
        start..self.out.len()
    }

    /// Runs commands as one transaction: all of them with nothing in between, or none. Returns where the reply is: an
    /// array with one element for each command, or an error if none has run.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub async fn call_atomically(&mut self, commands: &ArgsQueue) -> Result<Range<usize>, End> {
        let start = self.out.len();
        let reply = self.call_in_transaction(commands).await;
        // The user may be allowed MULTI but not EXEC or DISCARD. The next request may come from another user.
        self.session.transaction = None;
        self.client.set_transaction(None);
        if matches!(reply, Err(End::HandedOver)) {
            // No command has run, though some were queued.
            self.out.truncate(start);
        }
        reply
    }

    async fn call_in_transaction(&mut self, commands: &ArgsQueue) -> Result<Range<usize>, End> {
        let start = self.out.len();
        let opened = self.call_own(&[b"MULTI"]).await?;
        if self.out[opened.start] == b'-' {
            return Ok(opened);
        }
        let mut refusal = None;
        for index in 0..commands.count() {
            let reply = self.call(commands.args(index)).await?;
            if self.out[reply.start] == b'-' {
                refusal = Some(reply);
                break;
            }
        }
        // The replies of queueing are dropped, unless a command was refused.
        if let Some(reply) = refusal {
            self.out.truncate(reply.end);
            self.out.drain(start..reply.start);
            return Ok(start..self.out.len());
        }
        self.out.truncate(start);
        self.call_own(&[b"EXEC"]).await
    }

    /// Appends an error to the replies, as if a command had failed.
    pub fn say_error(&mut self, message: &str) -> Range<usize> {
        let start = self.out.len();
        Reply::new(&mut self.out, self.session.protocol).error(message);
        start..self.out.len()
    }

    /// Waits until the answers may be sent: the journal then holds what they reveal as safely as promised.
    ///
    /// # Errors
    /// The journal cannot be written: no answer may be sent, and it is unknown whether the writes survive.
    pub async fn settle(&mut self) -> Result<(), GateError> {
        self.settled().await
    }

    /// Waits until everything this connection wrote is on disk.
    ///
    /// # Errors
    /// The connection must end. If the disk fails, the process stops.
    pub async fn durable(&mut self) -> Result<(), End> {
        let (node, written) = (Arc::clone(&self.server.node), self.session.written);
        let settled = self.unless_killed(async move { node.durable(written).await }).await?;
        settled.map_err(|_| End::Io)
    }

    /// Whether everything this connection wrote is on disk, or will be once [`Connection::settle`] returns.
    pub fn is_durable(&self) -> bool {
        let journal = &self.server.node.journal;
        let waits =
            || journal.sync_mode() == journal::SyncMode::Always && self.session.written <= self.session.revealed;
        self.session.written <= journal.durable() || waits()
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
        if !self.input.is_empty() {
            let bytes = self.input.len();
            input.append(&mut self.input);
            return Ok(Received::Bytes(bytes));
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
        if count == 0 {
            return Err(End::Closed);
        }
        self.client.count_in(count);
        Ok(Received::Bytes(count))
    }

    /// Takes back bytes that follow a request's body. The next read returns them again.
    pub fn give_back(&mut self, bytes: &[u8]) {
        let late = std::mem::take(&mut self.input);
        self.input.extend_from_slice(bytes);
        self.input.extend_from_slice(&late);
    }

    /// Closes the sending side.
    ///
    /// # Errors
    /// The client has disconnected.
    pub async fn shut(&mut self) -> Result<(), End> {
        let stream = &mut self.stream;
        poll_fn(|ctx| Pin::new(&mut *stream).poll_shutdown(ctx)).await.map_err(End::from)
    }

    /// Restores the user that new connections have.
    pub fn log_out(&mut self) {
        let users = self.server.host().users();
        let changed = self.session.user.name() != users.default().name();
        self.session.is_authenticated = self.session.may_skip_login(users);
        self.session.user = Arc::clone(users.default());
        if changed {
            self.tell_registry();
        }
    }

    /// Returns the stream when the connection has ended.
    pub fn into_stream(self) -> S {
        self.stream
    }

    /// Sets the buffer sizes that CLIENT LIST shows.
    pub fn show_buffers(&self, input: &Vec<u8>, output_bytes: usize) {
        self.client.set_buffers(input.len(), input.capacity() - input.len(), output_bytes);
    }

    /// Sends bytes of an answer. Call [`Connection::settle`] before.
    ///
    /// # Errors
    /// As [`Connection::read_more`]. Also if the client takes nothing for `grace`, or after that time less than
    /// `bytes_per_second_min` on average.
    pub async fn send(&mut self, bytes: &[u8], pace: Pace) -> Result<(), End> {
        send_bytes(&self.client, &mut self.stream, bytes, pace).await
    }

    /// As [`Connection::send`], for a part of the replies.
    pub async fn send_reply(&mut self, place: Range<usize>, pace: Pace) -> Result<(), End> {
        send_bytes(&self.client, &mut self.stream, &self.out[place], pace).await
    }
}

/// How slowly a client may send or receive.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// Time before the rate counts, and the longest time without any byte.
    pub grace: std::time::Duration,
    /// The lowest average rate after that time, in bytes per second.
    pub bytes_per_second_min: u64,
}

impl Pace {
    /// By when a transfer that began at `begun` and has reached `bytes` must continue. A fast start, for example into
    /// the system's buffers, does not allow a longer pause later.
    pub fn deadline(self, begun: Instant, bytes: usize) -> Instant {
        let on_average = begun + self.grace + std::time::Duration::from_secs(bytes as u64 / self.bytes_per_second_min);
        on_average.min(Instant::now() + self.grace)
    }
}

async fn send_bytes<S: Stream>(client: &Client, stream: &mut S, bytes: &[u8], pace: Pace) -> Result<(), End> {
    let (mut sent, mut is_flushed) = (0, false);
    let mut turn_end = TURN_BYTES_MAX;
    let mut begun = None;
    while sent < bytes.len() || !is_flushed {
        let turn = &bytes[sent..bytes.len().min(turn_end)];
        let writing = poll_fn(|ctx| {
            if client.was_killed() {
                return Poll::Ready(Err(End::Killed));
            }
            match poll_send(stream, ctx, turn) {
                // If it is killed from here on, this task is woken.
                Poll::Pending if client.is_killed(ctx) => Poll::Ready(Err(End::Killed)),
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
            Some(begun) => match tokio::time::timeout_at(pace.deadline(begun, sent), writing).await {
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
    stream: &mut impl Stream,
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
    use crate::clients::{self, ClientRegistry};
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Wake, Waker};
    use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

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

    impl AsyncRead for HoldsBack {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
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
    async fn who_is_killed_while_nothing_more_goes_out_ends_at_once() {
        let pace = Pace { grace: std::time::Duration::from_hours(1), bytes_per_second_min: 1 };
        // Either everything was taken but held back, or only a part was taken.
        for room in [3, 2] {
            let registry = ClientRegistry::new();
            let client = clients::tests::connect(&registry, 1);
            let (mut stream, woken) = (HoldsBack(room), Arc::new(Woken::default()));
            let waker = Waker::from(Arc::clone(&woken));
            let mut ctx = Context::from_waker(&waker);
            let mut sending = pin!(send_bytes(&client, &mut stream, b"abc", pace));
            assert!(sending.as_mut().poll(&mut ctx).is_pending());
            assert!(!woken.0.load(Ordering::SeqCst) && client.kill() && woken.0.load(Ordering::SeqCst), "{room}");
            assert!(matches!(sending.as_mut().poll(&mut ctx), Poll::Ready(Err(End::Killed))), "{room}");
            registry.unregister(client.id());
            assert_eq!(registry.totals().sent_bytes, room as u64);
        }
    }

    #[test]
    fn what_came_at_once_buys_no_time_to_stand_still_in() {
        let pace = Pace { grace: std::time::Duration::from_secs(30), bytes_per_second_min: 4096 };
        let begun = Instant::now();
        let still = pace.deadline(begun, 64 << 20);
        assert!(still <= Instant::now() + pace.grace && begun + pace.grace <= still);
        let long_ago = begun.checked_sub(std::time::Duration::from_mins(1)).expect("the machine runs for that long");
        assert_eq!(pace.deadline(long_ago, 31 * 4096), long_ago + std::time::Duration::from_secs(61));
    }
}
