//! The first node's end of a link: copies bytes between the client and the leader, and runs the commands that the leader sends.
//!
//! Invariant: a frame is handled only after all replies before it have been written to the client. So SHUTDOWN loses none of
//! them, and replies stay in order when the connection is handed back.

use super::SILENCE_MAX;
use net::link::{DATA_BYTES_MAX, Kind, Link, WINDOW_BYTES, invalid};
use net::stream::Stream;
use service::executor::Executor;
use service::executor::first_node_call::{Answer, Call};
use service::server::forwarded_client::ForwardedClient;
use service::socket::{End, Socket, Stall, has_left_in_freeze};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;
use tokio::time::sleep;

/// What the first node still sends to the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    Everything,
    /// The client's input has ended.
    NoRequests,
    /// The leader is handing the connection back, or the link is broken.
    Nothing,
}

struct LinkEnd {
    link: Link,
    sending: Sending,
    /// Bytes of requests that the leader has not credited yet.
    in_flight_bytes: usize,
    /// The link's current frame is a reply that has not been written and flushed yet.
    is_writing: bool,
    /// Frames that have arrived.
    frames_count: u64,
    has_replied: bool,
    stall: Stall,
}

/// Lets the leader serve a client until `recall` is ready. Returns the client's state if the connection is handed back, and `None` if it has ended.
/// With `reads_ahead`, it also receives requests while the client accepts no replies.
pub(super) async fn forward(
    recall: impl Future<Output = ()>,
    executor: &mut Executor,
    socket: &mut Socket,
    upstream: Stream,
    reads_ahead: bool,
) -> Result<Option<ForwardedClient>, End> {
    let (mut link, sending) = (Link::new(upstream), Sending::Everything);
    link.charge_to(socket.client.memory().reservation());
    // Any reply may be that of a write.
    let _protected = socket.client.memory().protected();
    let mut end = LinkEnd {
        link,
        sending,
        in_flight_bytes: 0,
        is_writing: false,
        frames_count: 0,
        has_replied: false,
        stall: Stall::default(),
    };
    let mut recall = pin!(recall);
    let mut is_recalled = false;
    loop {
        let frames_before = end.frames_count;
        let ahead_bytes_max = if reads_ahead { executor.read_ahead_bytes_max() } else { 0 };
        let kind = tokio::select! {
            biased;
            kind = poll_fn(|ctx| end.poll(socket, ctx, ahead_bytes_max)) => kind?,
            () = &mut recall, if !is_recalled => {
                is_recalled = true;
                if end.sending != Sending::Nothing {
                    end.link.queue(Kind::Recall, &[]);
                }
                continue;
            }
            // The former leader may have crashed, and many clients would wait for it forever.
            () = async { sleep(SILENCE_MAX).await }, if is_recalled => {
                // While the client is slow to read, the link is not read either.
                if end.frames_count == frames_before && !end.is_writing {
                    return Ok(None);
                }
                continue;
            }
        };
        assert!(!end.is_writing, "a frame is handled only after the replies before it are written");
        match kind {
            Some(Kind::State) => {
                ForwardedClient::from_payload(end.link.payload()).await?.apply_modes(&mut executor.session);
                executor.update_registry();
            }
            Some(Kind::Call) => {
                let answer = executor.answer_call(Call::decode(end.link.payload()).await?).await?;
                end.link.queue(Kind::Answer, &Answer::encode(answer.as_ref()));
            }
            Some(Kind::Stop) => {
                end.link.queue(Kind::Stopped, &[]);
                end.sending = Sending::Nothing;
            }
            Some(Kind::HandBack) => {
                executor.bounces_count = if end.has_replied { 0 } else { executor.bounces_count + 1 };
                return Ok(Some(ForwardedClient::from_payload(end.link.payload()).await?));
            }
            Some(_) => return Err(invalid().into()),
            None => {
                drop(end);
                return socket.linger().await.map(|()| None);
            }
        }
    }
}

impl LinkEnd {
    /// Copies bytes in both directions. Returns when a frame for the first node itself has arrived, or `None` when the leader has
    /// closed the link.
    fn poll(
        &mut self,
        socket: &mut Socket,
        ctx: &mut Context<'_>,
        ahead_bytes_max: usize,
    ) -> Poll<Result<Option<Kind>, End>> {
        if socket.client.is_aborted(ctx) {
            return Poll::Ready(Err(End::Killed));
        }
        self.send_requests(socket, ctx)?;
        loop {
            if self.poll_write_reply(socket, ctx)?.is_pending() {
                socket.read_while_blocked(&mut self.stall, ctx, ahead_bytes_max);
                return Poll::Pending;
            }
            let Ok(kind) = ready!(self.link.poll_frame(ctx)) else { return Poll::Ready(Ok(None)) };
            self.frames_count += 1;
            match kind {
                Some(Kind::Data) => (self.is_writing, self.has_replied) = (true, true),
                Some(Kind::Credit) => {
                    let bytes = u32::from_be_bytes(self.link.payload().try_into().map_err(|_| invalid())?);
                    self.in_flight_bytes = self.in_flight_bytes.saturating_sub(bytes as usize);
                    self.send_requests(socket, ctx)?;
                }
                kind => return Poll::Ready(Ok(kind)),
            }
        }
    }

    /// Sends the queued frames and the client's requests, as far as that is possible without waiting.
    fn send_requests(&mut self, socket: &mut Socket, ctx: &mut Context<'_>) -> io::Result<()> {
        loop {
            match self.link.poll_send(ctx) {
                Poll::Ready(Ok(())) => {}
                // The last replies may still be readable.
                Poll::Ready(Err(_)) => self.sending = Sending::Nothing,
                Poll::Pending => return Ok(()),
            }
            if self.sending != Sending::Everything || WINDOW_BYTES <= self.in_flight_bytes {
                return Ok(());
            }
            // If the connection drains, the leader replies to what it has received, and then closes the link.
            let bytes = if socket.client.was_killed() || has_left_in_freeze(&socket.client) {
                0
            } else if socket.read_ahead.is_empty() {
                let Poll::Ready(read) = self.link.poll_queue_from(&mut socket.stream, ctx) else { return Ok(()) };
                read.inspect(|bytes| socket.client.count_in(*bytes))?
            } else {
                let mut requests = Vec::new();
                socket.take_read_ahead(&mut requests, DATA_BYTES_MAX);
                self.link.queue(Kind::Data, &requests);
                requests.len()
            };
            if bytes == 0 {
                self.link.queue(Kind::End, &[]);
                self.sending = Sending::NoRequests;
            } else {
                self.in_flight_bytes += bytes;
                socket.client.wait_in_command(env::monotonic_ns());
            }
        }
    }

    fn poll_write_reply(&mut self, socket: &mut Socket, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_writing {
            return Poll::Ready(Ok(()));
        }
        while !self.link.payload().is_empty() {
            let bytes = ready!(Pin::new(&mut socket.stream).poll_write(ctx, self.link.payload()))?;
            if bytes == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.link.consume(bytes);
            self.stall = Stall::default();
            socket.client.count_out(bytes);
        }
        ready!(Pin::new(&mut socket.stream).poll_flush(ctx))?;
        self.is_writing = false;
        Poll::Ready(Ok(()))
    }
}
