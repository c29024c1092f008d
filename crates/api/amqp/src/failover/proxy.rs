//! The part of a connection that stays on the client's node: the socket, the heartbeats, and the search for a leader.
//!
//! ```text
//! reach the leader ─► open ─► first report ─► input and reports … ─► end
//!        ▲──────────── the link fails, or another node leads ────┘
//! ```
//!
//! Invariant: a session gets no input before its first report. So the mirror has the ticket of every write.

use crate::closing::{self, CloseMode, linger};
use crate::failover::backlog::Backlog;
use crate::failover::link::{Link, Message, Opening, PING_INTERVAL, Progress, Report, Settings};
use crate::failover::mirror::Mirror;
use base::Truncated;
use budget::Reservation;
use clients::failures::Failure;
use config::Port;
use service::Server;
use service::executor::BoxFuture;
use service::protocol::{Leader, LinkStream, Proxied};
use service::server::forwarded_client::ForwardedClient;
use service::socket::{Socket, Unsent, has_left_in_freeze};
use std::future::pending;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep, timeout};
use wire::amqp;

/// A connection is closed if it has had no report for this long, and no link to a known leader for [`LEADERLESS_TIME_MAX`].
const UNREPORTED_TIME_MAX: Duration = Duration::from_secs(12);
/// This is shorter, because a node needs up to five seconds to notice that a shard's leader is gone.
const LEADERLESS_TIME_MAX: Duration = Duration::from_secs(7);
/// The pause after a failed attempt to begin a session.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The longest time between two checks of the deadlines.
const TICK_MAX: Duration = Duration::from_secs(1);
/// The least room for a read.
const READ_BYTES_MIN: usize = 4 << 10;
/// The buffer of a link within this node.
const LOCAL_LINK_BYTES: usize = 64 << 10;
/// The session's estimate of the unread output may be wrong by this much.
const PROGRESS_BYTES_MAX: u64 = 64 << 10;

/// What a proxy knows about its present link.
#[derive(Default)]
struct LinkState {
    /// A report has arrived.
    is_established: bool,
    received_bytes: u64,
    /// The progress that the session knows.
    told: Progress,
    owes_progress: bool,
    /// The time since the last ping.
    unpinged: Duration,
    has_sent_close: bool,
}

/// Connects one client to its successive sessions.
pub struct Proxy {
    /// The server of shard 0.
    server: Arc<Server>,
    socket: Socket,
    login: ForwardedClient,
    settings: Settings,
    backlog: Backlog,
    mirror: Mirror,
    unsent: Unsent,
    input_memory: Reservation,
    /// Counts the mirror, too.
    output_memory: Reservation,
    link: LinkState,
    /// The session whose ticket is in the mirror may have written after its last report.
    may_have_written: bool,
    /// No other session may continue the connection.
    is_closing: bool,
    /// The client has disconnected, was killed, or has missed its heartbeats.
    is_client_gone: bool,
    heartbeat: Duration,
    ticks: Interval,
    /// The times without input and without output. They count ticks, so a freeze of this node is not the client's silence.
    unheard: Duration,
    unspoken: Duration,
    /// When the last input arrived.
    heard_at: Instant,
    give_up_at: Instant,
}

impl Proxy {
    /// A proxy for a client that has sent connection.open, and after it `input`.
    pub fn new(
        server: Arc<Server>,
        socket: Socket,
        login: ForwardedClient,
        settings: Settings,
        heartbeat: Duration,
        input: Vec<u8>,
    ) -> Proxy {
        let tick = if heartbeat.is_zero() { TICK_MAX } else { TICK_MAX.min(heartbeat / 4) };
        let mut ticks = interval_at(Instant::now() + tick, tick);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Proxy {
            input_memory: socket.client().memory().reservation(),
            output_memory: socket.client().memory().reservation(),
            backlog: Backlog::new(input, settings.frame_bytes_max),
            server,
            socket,
            login,
            settings,
            mirror: Mirror::default(),
            unsent: Unsent::default(),
            link: LinkState::default(),
            may_have_written: false,
            is_closing: false,
            is_client_gone: false,
            heartbeat,
            ticks,
            unheard: Duration::ZERO,
            unspoken: Duration::ZERO,
            heard_at: Instant::now(),
            give_up_at: Instant::now() + UNREPORTED_TIME_MAX,
        }
    }

    /// Serves until the connection ends.
    pub async fn serve(mut self) {
        self.socket.client().set_forwarded(true);
        loop {
            let flow = match self.reach_leader().await {
                Ok(Leader::Local(server)) => self.serve_locally(server).await,
                Ok(Leader::Remote { link, replaced }) => self.serve_link(link, replaced).await,
                Err(close_mode) => self.close(close_mode).await,
            };
            if flow.is_break() {
                return;
            }
            if std::mem::take(&mut self.link).is_established {
                self.may_have_written = self.backlog.has_sent_writes();
            } else {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn reach_leader(&mut self) -> Result<Leader, CloseMode> {
        let server = Arc::clone(&self.server);
        let login = self.login.clone();
        let db = self.settings.db;
        let is_new = self.mirror.is_empty();
        let mut search = pin!(async {
            loop {
                match server.router().reach_leader(&server, db, &login).await {
                    Err(_) if !is_new && !server.database_kinds().is_spread(db) => sleep(RETRY_DELAY).await,
                    reached => return reached,
                }
            }
        });
        loop {
            tokio::select! {
                reached = &mut search => return reached.map_err(|reason| self.give_up(&reason.to_string())),
                tended = self.tend_client() => tended?,
            }
        }
    }

    /// Runs a session on this node. It shares the client's entry in the list of connections, which can wake only one task.
    async fn serve_locally(&mut self, server: Arc<Server>) -> ControlFlow<()> {
        let client = Arc::clone(self.socket.client());
        if client.was_killed() {
            return self.close(CloseMode::Abrupt).await;
        }
        let Some(protocol) = server.protocol_of(Port::Amqp) else { return ControlFlow::Continue(()) };
        let (near, far) = tokio::io::duplex(LOCAL_LINK_BYTES);
        let epoch = server.leader_epoch();
        let proxied =
            Proxied { server, epoch, client, is_remote: false, login: self.login.clone(), link: Box::new(far) };
        tokio::join!(self.serve_link(Box::new(near), Box::pin(pending())), protocol.serve_proxied(proxied)).0
    }

    /// Uses a link until it fails, or the connection is closed.
    async fn serve_link(&mut self, stream: Box<dyn LinkStream>, replaced: BoxFuture<'static, ()>) -> ControlFlow<()> {
        match self.exchange(Link::new(stream), replaced).await {
            Ok(()) if self.is_closing => self.close(CloseMode::ByServer).await,
            Ok(()) if !self.backlog.is_whole() => {
                let close_mode = self
                    .give_up("the connection cannot continue after a failover: its node had no memory for a message");
                self.close(close_mode).await
            }
            Ok(()) => ControlFlow::Continue(()),
            Err(close_mode) => self.close(close_mode).await,
        }
    }

    /// Returns when the link is of no more use. The error ends the connection.
    async fn exchange(&mut self, mut link: Link, mut replaced: BoxFuture<'static, ()>) -> Result<(), CloseMode> {
        self.settings.attempt += 1;
        link.send(&Message::Open(Box::new(Opening {
            settings: self.settings.clone(),
            offset: self.backlog.rewind(),
            may_have_written: self.may_have_written,
            entries: self.mirror.encode(),
        })));
        loop {
            tokio::select! {
                exchanged = link.exchange() => if exchanged.is_err() {
                    return Ok(());
                },
                tended = self.tend_client() => tended?,
                () = &mut replaced => return Ok(()),
            }
            while let Some(message) = link.take().map_err(|_| CloseMode::Abrupt)? {
                match message {
                    Message::Report(report) => self.apply(report).map_err(|_| CloseMode::Abrupt)?,
                    Message::End(close_mode) => return Err(close_mode),
                    _ => return Err(CloseMode::Abrupt),
                }
            }
            self.is_client_gone |= self.socket.send_some(&mut self.unsent).await.is_err();
            self.output_memory.force(self.unsent.len() + self.mirror.bytes());
            self.reserve_backlog();
            if self.link.is_established && !self.link.has_sent_close {
                self.feed(&mut link);
            }
        }
    }

    /// Counts the memory of the backlog. A lack of it must not refuse a message that the leader accepts.
    fn reserve_backlog(&mut self) {
        // A session on this node has reserved room for a second copy of its unstored messages.
        let own_bytes = self.input_memory.bytes() + self.output_memory.bytes();
        let shared_bytes = self.socket.client().memory().bytes().saturating_sub(own_bytes);
        if !self.input_memory.try_resize(self.backlog.bytes().saturating_sub(shared_bytes)) {
            self.backlog.forget_kept();
            self.input_memory.force(self.backlog.bytes().saturating_sub(shared_bytes));
        }
    }

    fn apply(&mut self, report: Report<'_>) -> Result<(), Truncated> {
        self.backlog.advance(report.handled, report.unstored)?;
        if self.mirror.is_empty() {
            self.server.shards().amqp_proxies.lock().insert(self.settings.id, self.settings.db);
        } else if self.is_client_gone && !self.link.is_established {
            // The client has left during the pause. A late purge or deletion could undo what it has done elsewhere since.
            self.backlog.drop_from_first_change();
        }
        self.mirror.apply(report.entries)?;
        self.is_closing |= report.is_closing;
        self.socket.client().set_stop_order(closing::order(!self.is_closing, self.mirror.is_consuming()));
        self.link.is_established = true;
        self.link.owes_progress |= report.wants_progress;
        self.link.received_bytes += report.output.len() as u64;
        self.give_up_at = Instant::now() + UNREPORTED_TIME_MAX;
        if !report.output.is_empty() {
            self.unsent.add(&mut report.output.to_vec());
            self.unspoken = Duration::ZERO;
        }
        Ok(())
    }

    /// Queues the input and the progress that are due.
    fn feed(&mut self, link: &mut Link) {
        let frames = self.backlog.take_sendable();
        if !frames.is_empty() {
            link.send(&Message::Input(frames));
        }
        let state = &mut self.link;
        let is_ping_due = PING_INTERVAL <= state.unpinged && link.queued_bytes() == 0;
        let wants_report = self.backlog.take_request() || is_ping_due;
        let is_stopping = self.socket.client().is_stopping();
        let is_idle = is_stopping && closing::PUBLISHER_QUIET_TIME <= self.heard_at.elapsed();
        let progress = Progress {
            received_bytes: state.received_bytes,
            unsent_bytes: self.unsent.len() as u64,
            is_stopping,
            is_idle,
        };
        state.owes_progress |= is_stopping != state.told.is_stopping || is_idle != state.told.is_idle;
        let error_bytes = state.told.unread_bytes(state.received_bytes).abs_diff(progress.unsent_bytes);
        if std::mem::take(&mut state.owes_progress) || wants_report || PROGRESS_BYTES_MAX <= error_bytes {
            link.send(&Message::Progress(progress, wants_report));
            state.told = progress;
        }
        if wants_report {
            state.unpinged = Duration::ZERO;
        }
        if self.is_client_gone {
            if !self.socket.client().was_aborted() {
                link.send(&Message::Input(self.backlog.take_rest()));
            }
            link.send(&Message::Close);
            state.has_sent_close = true;
            self.is_closing = true;
        }
    }

    /// Waits for the client's socket or the next tick, and handles that. It can be cancelled.
    async fn tend_client(&mut self) -> Result<(), CloseMode> {
        let bytes_wanted = if self.backlog.has_room() { READ_BYTES_MIN } else { 0 };
        let client = Arc::clone(self.socket.client());
        let may_tell_stop = self.link.is_established && !self.link.has_sent_close && !self.link.told.is_stopping;
        let exchanging = self.socket.exchange(&mut self.unsent, &mut self.backlog.input, bytes_wanted);
        let exchanged = tokio::select! {
            exchanged = exchanging, if !self.is_client_gone => Some(exchanged),
            _ = self.ticks.tick() => None,
            () = client.await_stop(), if may_tell_stop => return Ok(()),
        };
        match exchanged {
            None => return self.tick(),
            Some(Ok(0)) => {}
            Some(Ok(_)) => {
                self.unheard = Duration::ZERO;
                self.heard_at = Instant::now();
                self.is_client_gone |=
                    has_left_in_freeze(self.socket.client()) && self.backlog.drop_from_first_change();
            }
            Some(Err(_)) => self.is_client_gone = true,
        }
        Ok(())
    }

    fn tick(&mut self) -> Result<(), CloseMode> {
        self.link.unpinged += self.ticks.period();
        let db = self.settings.db;
        let shard = self.server.shards().map().locate(db, 0);
        let has_leader =
            if shard == 0 { self.server.has_quorum() } else { self.server.router().leader_of(shard).is_some() };
        if self.is_client_gone {
            // Otherwise a session should still handle the last input, and requeue the client's messages.
            let client = self.socket.client();
            let is_over = client.was_aborted() || (client.was_killed() && !has_leader);
            return if is_over || self.give_up_at <= Instant::now() { Err(CloseMode::Abrupt) } else { Ok(()) };
        }
        if has_leader && self.link.is_established {
            // A session sends no reports while it waits, as for the end of CLIENT PAUSE.
            self.give_up_at = self.give_up_at.max(Instant::now() + LEADERLESS_TIME_MAX);
        } else if self.give_up_at <= Instant::now() {
            return Err(self.give_up(&format!("shard {shard} (database {}) has no leader", db.0)));
        }
        if !self.heartbeat.is_zero() {
            self.tick_heartbeats();
        }
        Ok(())
    }

    fn tick_heartbeats(&mut self) {
        self.unspoken += self.ticks.period();
        if self.heartbeat / 2 <= self.unspoken && self.unsent.is_empty() {
            let mut out = Vec::new();
            amqp::write_heartbeat(&mut out);
            self.unsent.add(&mut out);
            self.unspoken = Duration::ZERO;
        }
        // The client's heartbeats cannot arrive while the proxy does not read. Some clients begin only after open-ok.
        if self.backlog.has_room() && !self.mirror.is_empty() {
            self.unheard += self.ticks.period();
        }
        if self.heartbeat * 2 < self.unheard {
            tracing::info!(client = self.socket.client().address(), "an AMQP client has missed its heartbeats");
            self.is_client_gone = true;
        }
    }

    /// Queues connection.close, because no session can continue.
    fn give_up(&mut self, reason: &str) -> CloseMode {
        self.server.statistics.failures.note(Failure::Unavailable, reason);
        self.add_close(reason);
        CloseMode::ByServer
    }

    fn add_close(&mut self, reason: &str) {
        let mut out = Vec::new();
        closing::write_forced_close(&mut out, reason);
        self.unsent.add(&mut out);
    }

    /// Lets a poll of all members show that no session will continue the connection.
    fn unlist(&self) {
        self.server.shards().amqp_proxies.lock().remove(&self.settings.id);
    }

    /// Ends the client's stream. Errors are ignored, because the connection ends in any case.
    async fn close(&mut self, close_mode: CloseMode) -> ControlFlow<()> {
        self.unlist();
        // It was killed here, or its session was.
        let is_killed = self.socket.client().was_aborted() || !self.is_client_gone;
        if self.socket.client().is_overdue() {
            let mut out = Vec::new();
            closing::write_close(&mut out);
            self.unsent.add(&mut out);
            _ = self.socket.send_rest(&mut self.unsent).await;
        } else if close_mode == CloseMode::Abrupt && is_killed && !self.socket.client().is_stopping() {
            self.add_close(closing::KILLED);
        }
        _ = self.socket.send_some(&mut self.unsent).await;
        if close_mode != CloseMode::Abrupt {
            _ = linger(&mut self.socket, &mut self.unsent, close_mode).await;
        }
        if self.socket.client().is_stopping() {
            _ = self.socket.linger().await;
        } else {
            _ = timeout(TICK_MAX, self.socket.shut()).await;
        }
        ControlFlow::Break(())
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.unlist();
    }
}
