//! One AMQP connection: reads frames, handles them, and waits for events.
//!
//! ```text
//! header ─► start ─► start-ok ─► tune ─► tune-ok ─► open ─► open-ok ─► methods on channels … ─► close ─► close-ok
//!
//! frames ─► responses ─► deliveries ─► commit ─► send ─► wait: socket │ mailbox │ timer
//! ```
//!
//! Sending never blocks. If a client reads slowly, deliveries stop first, and then the server stops reading from it.
//!
//! Invariants: responses are sent in request order, and only after the writes that they reveal are committed. When the
//! connection ends for any reason, its unacknowledged messages are requeued.
//!
//! | file | what it does |
//! |---|---|
//! | `channel.rs` | the state of a channel |
//! | `peer.rs` | the other end: a socket, or a proxy |
//! | `handshake.rs` | the opening and closing handshakes |
//! | `frames.rs` | frame dispatch and message assembly |
//! | `methods.rs` | the basic, confirm and tx methods |
//! | `declare.rs` | declaring, binding and deleting |
//! | `publish.rs` | publishing and publisher confirms |
//! | `consume.rs`, `dispatch.rs` | consumers and acknowledgements; deliveries |
//! | `ack_timeout.rs` | the time limit for acknowledgements |
//! | `stop.rs` | closes a connection whose node stops |
//! | `session.rs` | starts and ends the session of a proxy |
//! | `state.rs` | reports the state of a session, and restores it |

mod ack_timeout;
mod channel;
mod consume;
mod declare;
mod dispatch;
mod frames;
mod handshake;
mod methods;
mod peer;
mod publish;
pub(crate) mod session;
mod state;
mod stop;

use crate::access::Access;
use crate::broker::{Activity, Broker, Vhost};
use crate::changes;
use crate::closing::{CloseMode, HANDSHAKE_TIMEOUT, linger};
use crate::compat;
use crate::connection::channel::{Channel, Incoming};
use crate::connection::peer::Peer;
use crate::failover::backlog::is_harmful_if_late;
use crate::failover::link::Settings;
use crate::failover::proxy::Proxy;
use crate::mailbox::{Mailbox, Notification};
use crate::refusal::Refusal;
use base::DbId;
use budget::Reservation;
use engine::acl::Account;
use engine::credit::Allowance;
use parking_lot::Mutex;
use service::executor::{CallError, ErrorCode, Executor, root};
use service::forwarding::ForwardResult;
use service::protocol::{Accepted, LeaderEpoch};
use service::server::forwarded_client::ForwardedClient;
use service::shards::databases::DepartureGuard;
use service::socket::{End, Unsent};
use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};
use wire::amqp::{self, Method, MethodKind};

/// Maximum frame size, as in RabbitMQ.
pub const FRAME_BYTES_MAX: u32 = 128 << 10;
/// Read sizes for a quiet and for a busy client.
const READ_BYTES_MIN: usize = 4 << 10;
const READ_BYTES_MAX: usize = 64 << 10;
/// Output of this size is flushed, even if more frames have arrived.
const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// Memory that an idle connection keeps for its input.
const IDLE_BUFFER_BYTES_MAX: usize = 16 << 10;
/// With this much unsent output, deliveries stop.
const UNREAD_BYTES: usize = 1 << 20;
/// With this much unsent output, the server stops reading.
const UNREAD_BYTES_MAX: usize = 16 << 20;
/// Delay before a blocked publish, or work that CLIENT PAUSE or a full disk has deferred, is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often a connection whose node stops checks whether it can close.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The stage of a connection's life cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Header,
    Start,
    Tune,
    Open,
    Ready,
    /// The server has sent connection.close, and waits for close-ok.
    Closing,
}

/// The executors of an open connection that work independently of its requests.
pub(super) struct Background {
    /// Takes messages for consumers, as [`AmqpConnection::consuming_user`].
    pub consumer: Executor,
    /// Acknowledges and requeues messages, also after the connection was killed.
    pub system: Executor,
}

/// One AMQP connection.
pub struct AmqpConnection {
    pub(super) broker: Arc<Broker>,
    pub(super) executor: Executor,
    pub(super) peer: Peer,
    /// The owner of its exclusive queues: the client id, or the id that its proxy has chosen.
    pub(super) id: u64,
    /// The worker in its leases.
    pub(super) worker: Arc<str>,
    /// The offset in the client's input after the frame that was read last.
    pub(super) offset: u64,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) activity: Arc<Mutex<Activity>>,
    pub(super) out: Vec<u8>,
    pub(super) channels: BTreeMap<u16, Channel>,
    pub(super) frame_bytes_max: usize,
    /// The name with which the client logged in.
    pub(super) user: String,
    /// Ids of messages to acknowledge, and of messages to requeue. A turn leaves some only during a pause or on a full disk.
    pub(super) done: Vec<Vec<u8>>,
    pub(super) returned: Vec<Vec<u8>>,
    /// The round-robin counter for channels.
    pub(super) turn: usize,
    /// The number of the newest consumer.
    pub(super) consumer_last: u64,
    /// The bytes that may still be taken for consumers before the client must read some.
    pub(super) output_allowance: Arc<Allowance>,
    /// The secret part of this connection's direct reply-to addresses.
    pub(super) reply_secret: u64,
    /// The client understands connection.blocked, and basic.cancel from the server.
    pub(super) supports_blocked: bool,
    pub(super) supports_cancel: bool,
    /// The client properties, as an encoded field table.
    pub(super) properties: Vec<u8>,
    pub(super) vhost: Option<Arc<Vhost>>,
    pub(super) access: Option<Access>,
    pub(super) background: Option<Background>,
    /// The leader epoch in which the virtual host was opened. In a later epoch, this connection's messages have been
    /// requeued, and other consumers may have them.
    pub(super) epoch: LeaderEpoch,
    /// The client's methods so far, until it has opened a virtual host. Another shard reads them again.
    pub(super) handshake: Vec<u8>,
    /// Another shard has sent connection.start and connection.tune already.
    pub(super) is_replayed: bool,
    /// The database of the virtual host, if the leader of its shard must open it.
    pub(super) elsewhere: Option<DbId>,
    /// Set if a proxy must continue the connection.
    pub(super) proxy_settings: Option<Box<Settings>>,
    pub(super) tie: Option<DepartureGuard>,
    pub(super) channel_max: u16,
    pub(super) heartbeat: Duration,
    stage: Stage,
    stage_since: Instant,
    /// The memory of unsent output, and that of the channels with their incomplete messages and open transactions.
    output_memory: Reservation,
    input_memory: Reservation,
    /// A message, with its channel, that waits for memory or disk space. No further frames are handled until it is
    /// stored.
    pub(super) blocked_publish: Option<(u16, Incoming)>,
    pub(super) has_sent_blocked: bool,
    /// The node stops, and connection.close follows the last confirms after a pause.
    pub(super) owes_close: bool,
    /// The next output confirms a message that must be on disk first.
    pub(super) awaits_sync: bool,
    /// When the deadlines of unacknowledged messages are checked next.
    pub(super) ack_check_at: Option<Instant>,
    /// Acknowledgements and deliveries wait for the end of CLIENT PAUSE or of a slow script.
    is_deferring: bool,
    read_bytes: usize,
    received_at: Instant,
    sent_at: Instant,
}

/// The event that ended a wait.
enum Event {
    /// This many bytes were read; 0 if bytes were only sent.
    Bytes(usize),
    /// A timer expired, and there was nothing to read.
    Time,
    /// The mailbox has notifications or woken consumers.
    Notifications,
}

impl AmqpConnection {
    /// A connection that was just accepted.
    pub fn new(broker: Arc<Broker>, accepted: Accepted) -> Self {
        let executor = accepted.executor("amqp").pinned();
        let peer = Peer::Client(Box::new(accepted.socket), Unsent::default());
        AmqpConnection { is_replayed: accepted.is_replayed, ..AmqpConnection::with(broker, executor, peer) }
    }

    /// A connection before its handshake.
    pub(super) fn with(broker: Arc<Broker>, executor: Executor, peer: Peer) -> Self {
        let now = Instant::now();
        AmqpConnection {
            broker,
            output_memory: executor.client().memory().reservation(),
            input_memory: executor.client().memory().reservation(),
            id: executor.client().id(),
            worker: executor.client().address().into(),
            offset: 0,
            executor,
            peer,
            mailbox: Arc::default(),
            activity: Arc::default(),
            out: Vec::new(),
            channels: BTreeMap::new(),
            frame_bytes_max: FRAME_BYTES_MAX as usize,
            user: String::new(),
            done: Vec::new(),
            returned: Vec::new(),
            turn: 0,
            consumer_last: 0,
            output_allowance: Arc::default(),
            reply_secret: 0,
            supports_blocked: false,
            supports_cancel: false,
            properties: Vec::new(),
            vhost: None,
            access: None,
            background: None,
            epoch: LeaderEpoch::default(),
            handshake: Vec::new(),
            is_replayed: false,
            proxy_settings: None,
            elsewhere: None,
            tie: None,
            channel_max: 0,
            heartbeat: Duration::ZERO,
            stage: Stage::Header,
            stage_since: now,
            blocked_publish: None,
            has_sent_blocked: false,
            owes_close: false,
            awaits_sync: false,
            ack_check_at: None,
            is_deferring: false,
            read_bytes: READ_BYTES_MIN,
            received_at: now,
            sent_at: now,
        }
    }

    /// Serves until the connection ends.
    pub async fn serve(mut self) {
        let mut input = Vec::new();
        let end = loop {
            match self.turn(&mut input).await {
                Ok(()) => {}
                Err(End::StartProxy) if let Some(settings) = self.proxy_settings.take() => {
                    return Box::pin(self.continue_as_proxy(*settings, input)).await;
                }
                Err(End::NotLeader) if let Some(db) = self.elsewhere => {
                    return Box::pin(self.continue_in_shard(db, input)).await;
                }
                Err(End::NotLeader) if self.stage == Stage::Start && !self.is_replayed => {
                    if Box::pin(self.hand_over(&mut input)).await != ForwardResult::BecameLeader {
                        break End::Forwarded;
                    }
                }
                Err(end) => break end,
            }
        };
        tracing::debug!(?end, "AMQP connection closed");
        if matches!(end, End::Killed) && self.executor.client().was_aborted() {
            Box::pin(self.close_killed()).await;
        } else if matches!(end, End::Killed) && self.executor.client().is_stopping() {
            Box::pin(self.close_overdue()).await;
        }
        if self.writes_wait()
            && let Peer::Client(socket, _) = &mut self.peer
        {
            // The cleanup waits, too. The client must learn now that its connection has ended.
            _ = timeout(HANDSHAKE_TIMEOUT, socket.shut()).await;
        }
        Box::pin(self.clean_up()).await;
        if let Peer::Client(socket, _) = self.peer {
            socket.close().await;
        }
    }

    /// Has a proxy serve a client that has sent connection.open, and after it `input`.
    async fn continue_as_proxy(mut self, settings: Settings, input: Vec<u8>) {
        if self.flush().await.is_err() || self.peer.unread_bytes() != 0 {
            return;
        }
        let Peer::Client(socket, _) = self.peer else { return };
        let server = Arc::clone(self.executor.server());
        let login = ForwardedClient::new(&server, self.executor.session(), socket.client(), &[]);
        drop((self.executor, self.handshake));
        Box::pin(Proxy::new(server, *socket, login, settings, self.heartbeat, input).serve()).await;
    }

    /// Forwards a client that has logged in here.
    async fn hand_over(&mut self, input: &mut Vec<u8>) -> ForwardResult {
        if self.flush().await.is_err() {
            return ForwardResult::Served;
        }
        let Peer::Client(socket, _) = &mut self.peer else { return ForwardResult::Served };
        compat::forward_to_leader(&mut self.executor, socket, input).await
    }

    /// Has the leader of a database serve a client that has sent connection.open, and after it `input`.
    async fn continue_in_shard(mut self, db: DbId, input: Vec<u8>) {
        if self.flush().await.is_err() || self.peer.unread_bytes() != 0 {
            return;
        }
        let AmqpConnection { mut executor, peer: Peer::Client(socket, _), handshake, .. } = self else { return };
        compat::forward_to_database(&mut executor, *socket, db, [handshake, input].concat()).await;
    }

    /// Requeues unacknowledged messages, and deletes the connection's exclusive queues.
    pub(super) async fn clean_up(&mut self) {
        let id = self.id;
        self.broker.connections.lock().remove(&self.executor.client().id());
        if !self.is_in_epoch() {
            return;
        }
        self.stop_deliveries();
        if let Some(uplink) = self.peer.uplink() {
            self.done.extend(uplink.take_arrived(true));
        }
        if self.flush_settled().await.is_err() {
            return;
        }
        let numbers: Vec<u16> = self.channels.keys().copied().collect();
        for number in numbers {
            if self.end_channel(number).await.is_err() {
                // Another node leads, and cleans up when it loads the topology.
                return;
            }
        }
        let Some(vhost) = self.vhost.clone() else { return };
        // Those of a session are released at the end of the grace period.
        if self.has_unsettled() && self.peer.uplink().is_none() {
            self.settle_later();
        }
        let broker = Arc::clone(&self.broker);
        let own = vhost.topology.lock().owned_by(id);
        for queue in own {
            let mut changes = changes::begin(&broker, &vhost).await;
            let is_own = vhost.topology.lock().queues.get(&queue).is_some_and(|queue| queue.owner == Some(id));
            if is_own && changes.delete_unused_queue(&queue).await.is_err() {
                return;
            }
        }
    }

    /// Whether this node has led since the virtual host was opened.
    pub(super) fn is_in_epoch(&self) -> bool {
        self.executor.server().leader_epoch() == self.epoch
    }

    /// The current stage.
    pub(super) fn stage(&self) -> Stage {
        self.stage
    }

    /// The time since the current stage began.
    pub(super) fn time_in_stage(&self) -> Duration {
        self.stage_since.elapsed()
    }

    /// The time since the client's last byte.
    pub(super) fn silence(&self) -> Duration {
        self.received_at.elapsed()
    }

    /// Enters a stage. Every stage but `Ready` times out after [`HANDSHAKE_TIMEOUT`].
    pub(super) fn enter(&mut self, stage: Stage) {
        (self.stage, self.stage_since) = (stage, Instant::now());
    }

    /// Handles the input and the notifications, sends the output, and waits for the next event.
    pub(super) async fn turn(&mut self, input: &mut Vec<u8>) -> Result<(), End> {
        if self.out.is_empty() {
            self.executor.begin_turn();
        }
        if (self.stage == Stage::Ready || !self.channels.is_empty()) && !self.is_in_epoch() {
            return Err(End::Killed);
        }
        if self.stage == Stage::Ready && self.vhost.as_ref().is_some_and(|vhost| vhost.is_deleted()) {
            let refusal = Refusal::connection_forced(format!("vhost '{}' was deleted", self.vhost().name));
            self.blocked_publish = None;
            Box::pin(self.refuse(0, &refusal, (0, 0))).await?;
        }
        if self.stage == Stage::Ready && !self.reads_slowly() {
            self.handle_notifications().await?;
        }
        if let Some((number, message)) = self.blocked_publish.take() {
            Box::pin(self.publish_again(number, message)).await?;
        }
        if let Some(uplink) = self.peer.uplink() {
            self.done.extend(uplink.take_arrived(false));
        }
        let has_frames = self.handle_frames(input).await?;
        self.reserve_input().await?;
        if self.stage == Stage::Ready && self.ack_check_at.is_some_and(|at| at <= Instant::now()) {
            Box::pin(self.enforce_ack_deadlines()).await?;
        }
        // A background executor that waits would stop heartbeats, and would notice neither CLIENT KILL nor a disconnect.
        self.is_deferring = if self.stage == Stage::Ready {
            self.flush_settled_unless_paused().await?
        } else {
            self.flush_settled().await?;
            false
        };
        if self.stage == Stage::Ready {
            self.handle_woken_consumers().await?;
        }
        let has_messages = self.stage == Stage::Ready && !self.is_deferring && Box::pin(self.serve_consumers()).await?;
        if !self.returned.is_empty() && self.stage == Stage::Ready {
            // These were taken for a consumer that has been refused since. The client may never cause another turn.
            self.is_deferring = self.flush_settled_unless_paused().await?;
        }
        if self.executor.client().is_stopping() {
            Box::pin(self.continue_stop(!input.is_empty())).await?;
        }
        self.report_activity();
        self.update_stop_order();
        self.flush().await?;
        let is_due = (has_messages && !self.holds_deliveries()) || (has_frames && self.may_read());
        self.wait_for_event(input, is_due).await
    }

    /// Reserves the memory of the messages that have not been stored. If there is none, it closes the connection.
    async fn reserve_input(&mut self) -> Result<(), End> {
        let blocked_bytes = self.blocked_publish.as_ref().map_or(0, |(_, message)| message.body.len());
        let bytes = blocked_bytes + self.channels.values().map(Channel::needed_bytes).sum::<usize>();
        if clients::reserve(&mut self.input_memory, bytes).await || self.stage != Stage::Ready {
            return Ok(());
        }
        self.blocked_publish = None;
        Box::pin(self.refuse(0, &Refusal::resource_error(budget::NO_MEMORY), MethodKind::Publish.id())).await
    }

    /// Updates what the management API shows of this connection.
    fn report_activity(&self) {
        let open = self.channels.iter().filter(|(_, channel)| !channel.is_closing);
        let mut activity = self.activity.lock();
        activity.is_blocked = self.blocked_publish.is_some();
        activity.channels.clear();
        activity.channels.extend(open.map(|(number, channel)| channel.info(*number)));
    }

    /// Handles the frames that have arrived. Returns whether some may be left.
    async fn handle_frames(&mut self, input: &mut Vec<u8>) -> Result<bool, End> {
        let mut done = 0;
        if self.stage == Stage::Header {
            let Some(bytes) = self.handle_header(input).await? else { return Ok(false) };
            done = bytes;
        }
        let mut timeslice = clients::Timeslice::default();
        let has_more = loop {
            timeslice.yield_if_over().await;
            if !self.may_read() {
                break true;
            }
            let (frame, bytes) = match amqp::read(&input[done..], self.frame_bytes_max) {
                Ok(Some(read)) => read,
                Ok(None) => break false,
                Err(invalid) => {
                    self.refuse(0, &Refusal::frame_error(invalid), (0, 0)).await?;
                    return Err(self.close_gracefully(End::Protocol).await);
                }
            };
            // A proxy examines the socket itself.
            if is_harmful_if_late(&frame)
                && let Peer::Client(socket, _) = &mut self.peer
                && self.executor.has_left_in_freeze(&mut **socket).await
            {
                return Err(End::Closed);
            }
            done += bytes;
            self.offset += bytes as u64;
            if let Err(end) = self.handle_frame(frame).await {
                if self.elsewhere.is_some() || self.proxy_settings.is_some() {
                    input.drain(..done);
                }
                return Err(end);
            }
            if self.executor.client().is_stopping() && done < input.len() {
                // A busy publisher is never between two messages at the end of its input.
                Box::pin(self.close_if_between_messages()).await?;
            }
            if OUTPUT_BYTES_MAX <= self.out.len() {
                self.flush().await?;
            }
        };
        input.drain(..done);
        if input.is_empty() && self.read_bytes == READ_BYTES_MIN && IDLE_BUFFER_BYTES_MAX < input.capacity() {
            *input = Vec::new();
        }
        Ok(has_more)
    }

    /// Whether consumers get no messages now.
    pub(super) fn holds_deliveries(&self) -> bool {
        self.reads_slowly() || self.executor.client().is_stopping()
    }

    /// Whether so much output is unsent that deliveries stop.
    fn reads_slowly(&self) -> bool {
        UNREAD_BYTES <= self.peer.unread_bytes() + self.out.len()
    }

    /// Tells blocked commands how much more output there may be.
    pub(super) fn update_output_allowance(&self) {
        if self.executor.client().is_stopping() {
            return self.stop_deliveries();
        }
        self.output_allowance.set(UNREAD_BYTES as i64 - (self.peer.unread_bytes() + self.out.len()) as i64);
    }

    /// Keeps the channels of a closing connection from taking each other's messages, which would count as deliveries.
    pub(super) fn stop_deliveries(&self) {
        self.output_allowance.set(0);
    }

    /// Whether further frames may be handled now.
    fn may_read(&self) -> bool {
        self.blocked_publish.is_none() && self.peer.unread_bytes() < UNREAD_BYTES_MAX
    }

    /// Keeps a message until there is memory and disk space for it, and sends connection.blocked.
    pub(super) fn block_publish(&mut self, number: u16, message: Incoming) {
        let refusal = self.executor.server().growth_refusal();
        let is_memory = refusal.is_some_and(|why| ErrorCode::of(why.as_bytes()) == ErrorCode::Oom);
        self.block_publish_for(number, message, if is_memory { b"low on memory" } else { b"low on disk" });
    }

    /// Keeps a message for another attempt, and sends connection.blocked with this reason.
    pub(super) fn block_publish_for(&mut self, number: u16, message: Incoming, reason: &[u8]) {
        self.blocked_publish = Some((number, message));
        if self.supports_blocked && !self.has_sent_blocked {
            self.write_frame(0, &Method::Blocked { reason });
            self.has_sent_blocked = true;
        }
    }

    async fn publish_again(&mut self, number: u16, message: Incoming) -> Result<(), End> {
        if self.executor.server().growth_refusal().is_some() {
            self.blocked_publish = Some((number, message));
            return Ok(());
        }
        // The channel may have been closed meanwhile.
        if self.channels.get(&number).is_some_and(|channel| !channel.is_closing) {
            let published = self.publish(number, message).await;
            self.refuse_if_failed(published, number, MethodKind::Publish.id()).await?;
        }
        if self.blocked_publish.is_none() && std::mem::take(&mut self.has_sent_blocked) {
            self.write_frame(0, &Method::Unblocked {});
        }
        Ok(())
    }

    /// An open channel.
    pub(super) fn channel(&mut self, number: u16) -> &mut Channel {
        self.channels.get_mut(&number).expect("methods reach only open channels")
    }

    /// The virtual host that was opened.
    pub(super) fn vhost(&self) -> Arc<Vhost> {
        Arc::clone(self.vhost.as_ref().expect("methods of channels come after connection.open"))
    }

    /// The user's permissions in the virtual host.
    pub(super) fn access(&self) -> &Access {
        self.access.as_ref().expect("methods of channels come after connection.open")
    }

    /// As [`AmqpConnection::write_once`], without key checks, for a write that [`Access`] has allowed.
    pub(super) async fn write_allowed(&mut self, args: &[&[u8]]) -> Result<i64, CallError> {
        let user = std::mem::replace(&mut self.executor.session().user, Arc::clone(root()));
        let reply = self.write_once(args).await;
        self.executor.session().user = user;
        reply
    }

    /// Whether CLIENT PAUSE or a slow script delays writes.
    pub(super) fn writes_wait(&self) -> bool {
        let server = self.executor.server();
        server.clients.is_paused(true) || server.scripts().is_busy()
    }

    /// Waits until CLIENT PAUSE allows writes, or the connection is killed.
    pub(super) async fn wait_for_unpause(&mut self) -> Result<(), End> {
        let (clients, client) = (&self.executor.server().clients, self.executor.client());
        if !clients.is_paused(true) {
            return Ok(());
        }
        tokio::select! {
            biased;
            () = poll_fn(|ctx| if client.is_killed(ctx) { Poll::Ready(()) } else { Poll::Pending }) => Err(End::Killed),
            () = clients.unpaused(client, true) => Ok(()),
        }
    }

    /// The user that takes messages from a queue. Where its own rules allow that, they also stop a blocked command when they change.
    pub(super) fn consuming_user(&mut self, queue: &[u8]) -> Arc<Account> {
        if self.access().consumes_by_grant(queue) {
            Arc::clone(root())
        } else {
            Arc::clone(&self.executor.session().user)
        }
    }

    /// Runs a command that takes messages from `queue`. If the client disconnects while the command waits, it does not run.
    pub(super) async fn execute_unless_disconnected(
        &mut self,
        queue: &[u8],
        args: &[&[u8]],
    ) -> Result<Vec<u8>, CallError> {
        self.executor.begin();
        let user = self.consuming_user(queue);
        let user = std::mem::replace(&mut self.executor.session().user, user);
        let reply = self.executor.execute_own(args, self.peer.transport()).await;
        self.executor.session().user = user;
        let reply = self.executor.replies()[reply?].to_vec();
        self.executor.begin();
        Ok(reply)
    }

    /// Appends a method frame to the output.
    pub(super) fn write_frame(&mut self, number: u16, method: &Method<'_>) {
        amqp::write_method(&mut self.out, number, method);
    }

    /// The executors for consumers and acknowledgements.
    pub(super) fn background(&mut self) -> &mut Background {
        self.background.as_mut().expect("consumers come after connection.open")
    }

    /// Waits for the commit, then sends as much output as the socket accepts.
    pub(super) async fn flush(&mut self) -> Result<(), End> {
        let numbers: Vec<u16> =
            self.channels.iter().filter(|(_, one)| one.confirms.is_some()).map(|(number, _)| *number).collect();
        for number in numbers {
            self.confirm(number);
        }
        let unsent_bytes = if let Peer::Client(socket, unsent) = &mut self.peer {
            if !self.out.is_empty() {
                // The outcome is unknown, so the connection ends and the client reconnects.
                if std::mem::take(&mut self.awaits_sync) {
                    self.executor.wait_synced().await.map_err(|_| End::Io)?;
                }
                self.executor.wait_committed().await.map_err(|_| End::Io)?;
                unsent.add(&mut self.out);
                self.sent_at = Instant::now();
                self.executor.begin_turn();
            }
            socket.send_some(unsent).await?;
            unsent.len()
        } else {
            Box::pin(self.report()).await?;
            self.uplink().send_some().await
        };
        self.output_memory.force(unsent_bytes);
        self.update_output_allowance();
        Ok(())
    }

    /// Ends the connection with [`linger`]. Returns `end`, or the reason for a failure.
    pub(super) async fn close_gracefully(&mut self, end: End) -> End {
        self.enter(Stage::Closing);
        if let Err(end) = self.flush().await {
            return end;
        }
        let close_mode = if matches!(end, End::Closed) { CloseMode::ByClient } else { CloseMode::ByServer };
        match &mut self.peer {
            Peer::Client(socket, unsent) => linger(socket, unsent, close_mode).await.err().unwrap_or(end),
            Peer::Proxy(uplink) => {
                uplink.close_mode = close_mode;
                end
            }
        }
    }

    /// Checks the handshake timeout, and appends a heartbeat if one is due. Returns the next deadline.
    fn check_timers(&mut self) -> Result<Option<Instant>, End> {
        let now = Instant::now();
        if self.stage != Stage::Ready {
            let until = self.stage_since + HANDSHAKE_TIMEOUT;
            return if until <= now { Err(End::TooSlow) } else { Ok(Some(until)) };
        }
        let must_retry = self.blocked_publish.is_some() || self.is_deferring || self.has_unsettled();
        let retry_at = must_retry.then(|| now + RETRY_DELAY);
        let work_at = retry_at.into_iter().chain(self.ack_check_at).min();
        if self.heartbeat.is_zero() {
            return Ok(work_at);
        }
        if self.sent_at + self.heartbeat / 2 <= now {
            if self.peer.unread_bytes() == 0 {
                amqp::write_heartbeat(&mut self.out);
            }
            self.sent_at = now;
        }
        // The client's heartbeats cannot arrive while the server does not read.
        let silent_until = if self.may_read() { self.received_at + self.heartbeat * 2 } else { now + self.heartbeat };
        let next = silent_until.min(self.sent_at + self.heartbeat / 2);
        Ok(Some(work_at.map_or(next, |at| at.min(next))))
    }

    /// Ends a connection that has missed two heartbeats. Call it only after a read has found nothing.
    fn ensure_alive(&self) -> Result<(), End> {
        let is_silent = self.received_at + self.heartbeat * 2 <= Instant::now();
        if self.stage == Stage::Ready && !self.heartbeat.is_zero() && self.may_read() && is_silent {
            tracing::info!(client = self.executor.client().address(), "an AMQP client has missed its heartbeats");
            return Err(End::TooSlow);
        }
        Ok(())
    }

    /// Waits for the next event and handles it. With `is_due`, work is pending, so it only polls the socket.
    async fn wait_for_event(&mut self, input: &mut Vec<u8>, is_due: bool) -> Result<(), End> {
        let was_stopping = self.executor.client().is_stopping();
        let next_time = self.check_timers()?;
        let next_time = if was_stopping { Some(Instant::now() + STOP_POLL_INTERVAL) } else { next_time };
        if !self.out.is_empty() {
            self.flush().await?;
        }
        let bytes_wanted = if self.may_read() {
            self.read_bytes
        } else if self.blocked_publish.is_some() && input.len() < READ_BYTES_MAX {
            // Some more is read, so that a disconnect is noticed.
            READ_BYTES_MIN
        } else {
            0
        };
        let (client, server) = (Arc::clone(self.executor.client()), Arc::clone(self.executor.server()));
        // The connection can still be forwarded to the leader.
        let is_new = self.vhost.is_none();
        let epoch = (self.stage == Stage::Ready).then_some(self.epoch);
        let mailbox = Arc::clone(&self.mailbox);
        let peer = &mut self.peer;
        if is_due {
            // Let other connections run.
            tokio::task::yield_now().await;
            let exchanged = {
                let mut exchanging = pin!(peer.exchange(input, bytes_wanted));
                poll_fn(|ctx| Poll::Ready(exchanging.as_mut().poll(ctx))).await
            };
            if let Poll::Ready(count) = exchanged {
                self.record_read(count?, input);
            }
            return Ok(());
        }
        let next_event = async {
            if !is_new && (!server.can_serve_waiters() || epoch.is_some_and(|epoch| epoch != server.leader_epoch())) {
                return Err(End::Killed);
            }
            let clock = async {
                match next_time {
                    Some(at) => sleep_until(at).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                count = peer.exchange(input, bytes_wanted) => count.map(Event::Bytes),
                () = mailbox.filled() => Ok(Event::Notifications),
                () = clock => Ok(Event::Time),
                () = client.await_stop(), if !was_stopping => Ok(Event::Notifications),
            }
        };
        // The idle timeout does not apply to an open connection. It ends when another node becomes the leader.
        let event = if is_new {
            next_event.await?
        } else {
            client.blocked(next_event).await.unwrap_or(Ok(Event::Notifications))?
        };
        match event {
            Event::Bytes(count) => self.record_read(count, input),
            Event::Time => self.ensure_alive()?,
            Event::Notifications => {}
        }
        Ok(())
    }

    /// Records a read of `count` bytes, and adapts the read size.
    fn record_read(&mut self, count: usize, input: &Vec<u8>) {
        if count != 0 {
            self.received_at = Instant::now();
        }
        if input.len() == input.capacity() {
            self.read_bytes = READ_BYTES_MAX;
        } else if count < READ_BYTES_MIN {
            self.read_bytes = READ_BYTES_MIN;
        }
    }

    async fn handle_notifications(&mut self) -> Result<(), End> {
        for notification in self.mailbox.take_all() {
            match notification {
                Notification::Cancelled { channel: number, tag } => {
                    let has_it = |one: &Channel| one.consumer_numbers.contains_key(&tag);
                    if self.channels.get(&number).is_some_and(has_it) {
                        self.cancel(number, &tag).await?;
                        if self.supports_cancel {
                            self.write_frame(number, &Method::Cancel { tag: &tag, no_wait: true });
                        }
                    }
                }
                Notification::DirectReply { channel: number, origin, key, properties, body } => {
                    if self.peer.uplink().zip(origin).is_some_and(|(uplink, origin)| !uplink.record_reply(origin)) {
                        continue;
                    }
                    let Some(channel) = self.channels.get_mut(&number) else { continue };
                    let Some(consumer) = channel.reply_consumer.clone() else { continue };
                    channel.awaited_replies = channel.awaited_replies.saturating_sub(1);
                    channel.tag_last += 1;
                    let (tag, is_redelivered) = (channel.tag_last, false);
                    let method =
                        Method::Deliver { consumer: &consumer, tag, is_redelivered, exchange: b"", routing_key: &key };
                    amqp::write_message(&mut self.out, number, &method, &properties, &body, self.frame_bytes_max);
                }
            }
        }
        Ok(())
    }
}
