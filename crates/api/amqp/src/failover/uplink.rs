//! A session's end of its link: it takes the place of the client's socket.
//!
//! Deliberately not here: the contents of a report (`connection/state.rs`).

use crate::closing::CloseMode;
use crate::failover::link::{Link, Message, PING_INTERVAL, Progress, Report};
use crate::mailbox::ReplyOrigin;
use crate::names::Name;
use clients::Client;
use service::executor::Transport;
use service::proxied_session::Ticket;
use service::socket::End;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

/// A link has failed if nothing arrives for this long. A node that is frozen or cut off closes no connection.
pub const SILENCE_MAX: Duration = PING_INTERVAL.saturating_mul(3);

/// A session recognizes the repeated direct replies of this many connections. Each report lists them.
const REPLIERS_MAX: usize = 64;

/// The number in the receipts for the copies and dead letters of a refused message, whose last frame ends at `offset`. No frame ends there.
pub fn refusal_number(offset: u64) -> u64 {
    offset.saturating_sub(1)
}

/// The link of a session, and what only a session must remember.
pub struct Uplink {
    link: Link,
    client: Arc<Client>,
    /// Changes when another session wants to continue the connection.
    successor: watch::Receiver<u64>,
    /// No socket on this node counts the client's bytes.
    is_remote: bool,
    /// Input that the connection has not taken yet.
    input: Vec<u8>,
    /// The offsets up to which input has arrived, is wanted in a report, and was reported.
    received: u64,
    wanted: u64,
    reported: u64,
    is_report_requested: bool,
    sent_bytes: u64,
    progress: Progress,
    heard_at: Instant,
    is_client_gone: bool,
    /// The messages that were delivered without acknowledgement, each with a position in its report. They stay leased until the
    /// proxy has that report.
    in_transit: VecDeque<(u64, Vec<u8>)>,
    /// Names the session's receipts.
    pub ticket: Ticket,
    /// The replies of the writes that earlier sessions have committed, by the offset after their last frame.
    pub written: BTreeMap<u64, i64>,
    /// For each channel, the last of those offsets that the input has reached.
    last_written: BTreeMap<u16, u64>,
    /// The last direct reply from each connection, the latest last.
    last_replies: VecDeque<ReplyOrigin>,
    /// The name of the next server-named queue. It is reported in advance, so that a repeated declaration finds its queue.
    pub next_name: Name,
    /// The channels in the mirror.
    pub channels: Vec<u16>,
    /// The queues in which the session may have leases.
    pub queues: BTreeSet<Arc<[u8]>>,
    /// How the proxy must close the client's socket.
    pub close_mode: CloseMode,
}

impl Uplink {
    /// The link of a session whose input begins at `offset`.
    pub fn new(
        link: Link,
        (client, is_remote): (Arc<Client>, bool),
        successor: watch::Receiver<u64>,
        ticket: Ticket,
        offset: u64,
        next_name: Name,
    ) -> Uplink {
        Uplink {
            link,
            client,
            successor,
            is_remote,
            input: Vec::new(),
            received: offset,
            wanted: offset,
            reported: offset,
            is_report_requested: true,
            sent_bytes: 0,
            progress: Progress::default(),
            heard_at: Instant::now(),
            is_client_gone: false,
            in_transit: VecDeque::new(),
            ticket,
            written: BTreeMap::new(),
            last_written: BTreeMap::new(),
            last_replies: VecDeque::new(),
            next_name,
            channels: Vec::new(),
            queues: BTreeSet::new(),
            close_mode: CloseMode::Abrupt,
        }
    }

    /// The output that the client has not accepted, as far as this node knows.
    pub fn unread_bytes(&self) -> usize {
        self.progress.unread_bytes(self.sent_bytes).min(u32::MAX.into()) as usize
    }

    /// Whether the proxy waits for a report, now that the input before `handled` is handled.
    pub fn owes_report(&self, handled: u64) -> bool {
        self.is_report_requested || self.reported < self.wanted.min(handled)
    }

    /// Queues a report.
    pub fn report(&mut self, report: Report<'_>) {
        if std::mem::take(&mut self.is_report_requested) {
            // The proxy is silent until the first report, however long that takes.
            self.heard_at = Instant::now();
        }
        self.reported = report.handled;
        self.sent_bytes += report.output.len() as u64;
        if self.is_remote {
            self.client.count_out(report.output.len());
        }
        self.link.send(&Message::Report(report));
    }

    /// Whether an earlier session has committed a write of this channel after `offset`. So it has handled the frames up to there.
    pub fn has_later_write(&self, channel: u16, offset: u64) -> bool {
        self.last_written.get(&channel).is_some_and(|last| offset < *last)
    }

    /// Finds the channels of the earlier sessions' writes in the input from `start` on.
    fn find_written(&mut self, mut start: usize) {
        while !self.written.is_empty()
            && let Ok(Some((frame, bytes))) = wire::amqp::read(&self.input[start..], u32::MAX as usize)
        {
            start += bytes;
            let end = self.received - (self.input.len() - start) as u64;
            if self.written.range(refusal_number(end)..=end).next().is_some() {
                self.last_written.insert(frame.channel, end);
            }
        }
    }

    /// Records that a direct reply is delivered. Returns false if that has happened before.
    pub fn record_reply(&mut self, origin: ReplyOrigin) -> bool {
        match self.last_replies.iter().position(|last| last.connection == origin.connection) {
            Some(at) if origin.position <= self.last_replies[at].position => return false,
            Some(at) => _ = self.last_replies.remove(at),
            None if self.last_replies.len() == REPLIERS_MAX => _ = self.last_replies.pop_front(),
            None => {}
        }
        self.last_replies.push_back(origin);
        true
    }

    /// What [`Uplink::record_reply`] remembers.
    pub fn last_replies(&self) -> impl Iterator<Item = ReplyOrigin> {
        self.last_replies.iter().copied()
    }

    /// Records that the next report delivers a message that the client will not acknowledge.
    pub fn add_in_transit(&mut self, id: &[u8]) {
        let is_in_order = self.in_transit.back().is_none_or(|(at, _)| *at <= self.sent_bytes);
        assert!(is_in_order, "`take_arrived` ends the leases in the order of their deliveries");
        self.in_transit.push_back((self.sent_bytes, id.to_vec()));
    }

    /// The ids of those messages that the proxy has not confirmed.
    pub fn in_transit(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.in_transit.iter().map(|(_, id)| id)
    }

    /// Removes the ids of those messages that the proxy has confirmed, or of all if the connection `is_ending`.
    pub fn take_arrived(&mut self, is_ending: bool) -> impl Iterator<Item = Vec<u8>> {
        let count = self.in_transit.partition_point(|(at, _)| is_ending || *at < self.progress.received_bytes);
        self.in_transit.drain(..count).map(|(_, id)| id)
    }

    /// Sends what the link takes at once. Returns how many bytes are left.
    pub async fn send_some(&mut self) -> usize {
        _ = poll_fn(|ctx| Poll::Ready(self.link.poll_send(ctx))).await;
        self.link.queued_bytes()
    }

    /// Sends and receives until something has arrived, or all is sent. Returns how many bytes it has appended to `input`. The
    /// proxy limits them.
    pub async fn exchange(&mut self, input: &mut Vec<u8>) -> Result<usize, End> {
        if self.input.is_empty() {
            let mut successor = self.successor.clone();
            let silent_at = self.heard_at + SILENCE_MAX;
            tokio::select! {
                biased;
                _ = successor.changed() => return Err(End::Io),
                received = poll_fn(|ctx| self.poll_receive(ctx)) => received?,
                () = sleep_until(silent_at) => return Err(End::Io),
            }
        }
        let count = self.input.len();
        if input.is_empty() {
            *input = std::mem::take(&mut self.input);
        } else {
            input.extend(std::mem::take(&mut self.input));
        }
        Ok(count)
    }

    fn poll_receive(&mut self, ctx: &mut Context<'_>) -> Poll<Result<(), End>> {
        if self.is_client_gone {
            return Poll::Ready(Err(End::Closed));
        }
        if self.client.is_killed(ctx) {
            return Poll::Ready(Err(End::Killed));
        }
        let was_sending = self.link.queued_bytes() != 0;
        if self.link.poll_exchange(ctx)?.is_pending() {
            // The connection must stop counting the output, because the proxy counts it now.
            return if was_sending && self.link.queued_bytes() == 0 { Poll::Ready(Ok(())) } else { Poll::Pending };
        }
        self.heard_at = Instant::now();
        while let Some(message) = self.link.take().map_err(|_| End::Protocol)? {
            match message {
                Message::Input(bytes) => {
                    let start = self.input.len();
                    self.input.extend_from_slice(bytes);
                    self.received += bytes.len() as u64;
                    if self.is_remote {
                        self.client.count_in(bytes.len());
                    }
                    self.find_written(start);
                }
                Message::Progress(progress, wants_report) => {
                    self.progress = progress;
                    if progress.is_stopping {
                        self.client.stop();
                    }
                    if wants_report {
                        self.is_report_requested = true;
                        self.wanted = self.received;
                    }
                }
                Message::Close => self.is_client_gone = true,
                _ => return Poll::Ready(Err(End::Protocol)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// See [`Progress::is_idle`].
    pub fn is_client_idle(&self) -> bool {
        self.progress.is_idle
    }

    /// Has the proxy close the connection, and waits until it has dropped the link. Unread input could otherwise reset the link
    /// before the proxy has this message.
    pub async fn end(&mut self) {
        self.link.send(&Message::End(self.close_mode));
        _ = timeout(PING_INTERVAL, async { while self.link.exchange().await.is_ok() {} }).await;
    }
}

impl Transport for Uplink {
    fn poll_disconnect(&mut self, ctx: &mut Context<'_>) -> Poll<End> {
        loop {
            if let Err(end) = std::task::ready!(self.poll_receive(ctx)) {
                return Poll::Ready(end);
            }
        }
    }
}
