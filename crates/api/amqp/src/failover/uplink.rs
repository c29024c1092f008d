//! A session's end of its link: it takes the place of the client's socket.
//!
//! Deliberately not here: the contents of a report (`state.rs`).

use super::link::{Farewell, Link, Message, PING_INTERVAL, Progress, Report};
use clients::Client;
use service::executor::Transport;
use service::shards::sessions::Ticket;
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

/// The number in the receipt for the dead letter of a refused message, whose last frame ends at `offset`. No frame ends there.
pub fn refusal_number(offset: u64) -> u64 {
    offset.saturating_sub(1)
}

/// The link of a session, and what only a session must remember.
pub struct Uplink {
    link: Link,
    client: Arc<Client>,
    /// Changes when another session wants to continue the connection.
    successor: watch::Receiver<u64>,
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
    /// relay has that report.
    in_transit: VecDeque<(u64, Vec<u8>)>,
    /// Names the session's receipts.
    pub ticket: Ticket,
    /// The replies of the writes that earlier sessions have committed, by the offset after their last frame.
    pub written: BTreeMap<u64, i64>,
    /// The channels in the mirror.
    pub channels: Vec<u16>,
    /// The queues in which the session may have leases.
    pub queues: BTreeSet<Arc<[u8]>>,
    /// How the relay must close the client's socket.
    pub farewell: Farewell,
}

impl Uplink {
    /// The link of a session whose input begins at `offset`.
    pub fn new(
        link: Link,
        client: Arc<Client>,
        successor: watch::Receiver<u64>,
        ticket: Ticket,
        offset: u64,
    ) -> Uplink {
        Uplink {
            link,
            client,
            successor,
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
            channels: Vec::new(),
            queues: BTreeSet::new(),
            farewell: Farewell::Abrupt,
        }
    }

    /// The output that the client has not accepted, as far as this node knows.
    pub fn unread_bytes(&self) -> usize {
        self.progress.unread_bytes(self.sent_bytes).min(u32::MAX.into()) as usize
    }

    /// Whether the relay waits for a report, now that the input before `handled` is handled.
    pub fn owes_report(&self, handled: u64) -> bool {
        self.is_report_requested || self.reported < self.wanted.min(handled)
    }

    /// Queues a report.
    pub fn report(&mut self, report: Report<'_>) {
        if std::mem::take(&mut self.is_report_requested) {
            // The relay is silent until the first report, however long that takes.
            self.heard_at = Instant::now();
        }
        self.reported = report.handled;
        self.sent_bytes += report.output.len() as u64;
        self.link.send(&Message::Report(report));
    }

    /// Notes that the next report delivers a message that the client will not acknowledge.
    pub fn add_in_transit(&mut self, id: &[u8]) {
        self.in_transit.push_back((self.sent_bytes, id.to_vec()));
    }

    /// The ids of those messages that the relay has not confirmed.
    pub fn in_transit(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.in_transit.iter().map(|(_, id)| id)
    }

    /// Removes the ids of those messages that the relay has confirmed, or of all if the connection `is_ending`.
    pub fn take_arrived(&mut self, is_ending: bool) -> impl Iterator<Item = Vec<u8>> {
        let count = self.in_transit.partition_point(|(at, _)| is_ending || *at < self.progress.received_bytes);
        self.in_transit.drain(..count).map(|(_, id)| id)
    }

    /// Sends what the link takes at once. Returns how many bytes are left.
    pub async fn send_some(&mut self) -> usize {
        _ = poll_fn(|ctx| Poll::Ready(self.link.poll_send(ctx))).await;
        self.link.queued_bytes()
    }

    /// Sends and receives until something has arrived. Returns how many bytes it has appended to `input`. The relay limits them.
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
        input.extend(std::mem::take(&mut self.input));
        Ok(count)
    }

    fn poll_receive(&mut self, ctx: &mut Context<'_>) -> Poll<Result<(), End>> {
        if self.is_client_gone {
            return Poll::Ready(Err(End::Closed));
        }
        if self.client.is_killed(ctx) {
            return Poll::Ready(Err(End::Killed));
        }
        std::task::ready!(self.link.poll_exchange(ctx))?;
        self.heard_at = Instant::now();
        while let Some(message) = self.link.take().map_err(|_| End::Protocol)? {
            match message {
                Message::Input(bytes) => {
                    self.input.extend_from_slice(bytes);
                    self.received += bytes.len() as u64;
                }
                Message::Progress(progress, wants_report) => {
                    self.progress = progress;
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

    /// Has the relay close the connection, and waits until it has dropped the link. Unread input could otherwise reset the link
    /// before the relay has this message.
    pub async fn end(&mut self) {
        self.link.send(&Message::End(self.farewell));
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
