//! One connection of AMQP: reads frames, answers them, listens.
//!
//! ```text
//! header ─► start ─► start-ok ─► tune ─► tune-ok ─► open ─► open-ok ─► methods on channels … ─► close ─► close-ok
//!
//! every whole frame ─► answers ─► messages for consumers ─► gate ─► unsent ─► listen: socket │ messages │ notes │ the clock
//! ```
//!
//! The server never waits until a client has read what was sent to it. A client that reads slowly gets no more messages, and
//! later nothing more is read from it.
//!
//! Deliberately not here: the way to an open connection (`opening.rs`), and what frames and methods do (`frames.rs`,
//! `methods.rs`, `declare.rs`).
//!
//! Invariants: answers leave in the order of their frames, and none before the gate. When the connection ends, however it
//! does, its messages return to their queues.

use crate::access::Access;
use crate::broker::{Broker, Mailbox, Note, Vhost};
use crate::changes;
use crate::channel::{Channel, Incoming};
use crate::refusal::{Refusal, logged};
use config::Port;
use service::cluster::{ForwardResult, forward};
use service::executor::{CallError, Completed, ErrorCode, Executor, root};
use service::protocol::{Accepted, LeaderEpoch};
use service::socket::{End, Socket, Unsent};
use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};
use wire::amqp::{self, Method};

/// Room that is made before reading: for a client that sends little, and for one that sends much.
const READ_BYTES_MIN: usize = 4 << 10;
const READ_BYTES_MAX: usize = 64 << 10;
/// Once answers have this many bytes, they are sent, even if further frames are already there.
const ANSWERS_BYTES_MAX: usize = 256 << 10;
/// Memory that an idle connection keeps for its input.
const IDLE_BUFFER_BYTES_MAX: usize = 16 << 10;
/// A client that has so many bytes to read gets no more messages, …
const UNREAD_BYTES: usize = 1 << 20;
/// … and nothing more is read from a client with so many.
const UNREAD_BYTES_MAX: usize = 16 << 20;
/// How long a client may take to log in, to answer that it closes the connection, or to read the last words.
const SHORT_WAIT: Duration = Duration::from_secs(10);
/// Delay before a blocked publish, or work that CLIENT PAUSE has deferred, is tried again.
const ROOM_PAUSE: Duration = Duration::from_millis(100);

/// How far a connection is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Header,
    Start,
    Tune,
    Open,
    Ready,
    /// The server closes it, and waits for the answer.
    Closing,
}

/// The executors of an open connection that work independently of its requests.
pub(super) struct Background {
    /// Takes messages for consumers, with the user's permissions.
    pub consumer: Executor,
    /// Acknowledges and requeues messages, also after the connection was killed.
    pub system: Executor,
}

/// One AMQP connection.
pub struct AmqpConnection {
    pub(super) broker: Arc<Broker>,
    pub(super) executor: Executor,
    socket: Socket,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) out: Vec<u8>,
    pub(super) channels: BTreeMap<u16, Channel>,
    pub(super) frame_bytes_max: usize,
    /// The name with which the client logged in.
    pub(super) user: String,
    /// Ids of messages that are done, and of those that return. The commands for them run at the end of a turn.
    pub(super) done: Vec<Vec<u8>>,
    pub(super) returned: Vec<Vec<u8>>,
    /// Counts turns of consumers.
    pub(super) turn: usize,
    /// Nobody else knows where answers go.
    pub(super) reply_secret: u64,
    /// The client understands connection.blocked, and basic.cancel from the server.
    pub(super) hears_blocked: bool,
    pub(super) hears_cancel: bool,
    /// What the client said about itself, as the bytes of a table.
    pub(super) properties: Vec<u8>,
    pub(super) vhost: Option<Arc<Vhost>>,
    pub(super) access: Option<Access>,
    pub(super) background: Option<Background>,
    /// When the virtual host was opened. If this node stops leading and leads again, the messages of this connection have
    /// returned to their queues, and others may have them.
    pub(super) reign: LeaderEpoch,
    pub(super) channel_max: u16,
    pub(super) heartbeat: Duration,
    stage: Stage,
    stage_since: Instant,
    /// What has passed the gate, and is not sent.
    unsent: Unsent,
    /// A message and its channel: there is no memory or disk for it now. Until there is, no further frame is answered.
    held_back: Option<(u16, Incoming)>,
    is_told_blocked: bool,
    /// Acknowledgements and deliveries wait for the end of CLIENT PAUSE or of a slow script.
    is_deferring: bool,
    read_bytes: usize,
    heard_at: Instant,
    said_at: Instant,
}

/// What ended the listening.
enum Heard {
    /// So many bytes, or some were sent.
    Bytes(usize),
    /// The consumers of a channel got messages.
    Messages(u16, Completed),
    /// It is time for something, and there was nothing to read.
    Time,
    /// There are notes.
    Notes,
}

impl AmqpConnection {
    /// A connection that was just accepted.
    pub fn new(broker: Arc<Broker>, accepted: Accepted) -> Self {
        let now = Instant::now();
        AmqpConnection {
            broker,
            executor: accepted.executor("amqp"),
            socket: accepted.socket,
            mailbox: Arc::default(),
            out: Vec::new(),
            channels: BTreeMap::new(),
            frame_bytes_max: crate::opening::FRAME_BYTES_MAX as usize,
            user: String::new(),
            done: Vec::new(),
            returned: Vec::new(),
            turn: 0,
            reply_secret: 0,
            hears_blocked: false,
            hears_cancel: false,
            properties: Vec::new(),
            vhost: None,
            access: None,
            background: None,
            reign: LeaderEpoch::default(),
            channel_max: 0,
            heartbeat: Duration::ZERO,
            stage: Stage::Header,
            stage_since: now,
            unsent: Unsent::default(),
            held_back: None,
            is_told_blocked: false,
            is_deferring: false,
            read_bytes: READ_BYTES_MIN,
            heard_at: now,
            said_at: now,
        }
    }

    /// Serves until the connection ends.
    pub async fn serve(mut self) {
        let mut input = Vec::new();
        let end = loop {
            match self.turn(&mut input).await {
                Ok(()) => {}
                Err(End::Forwarded) if self.stage == Stage::Start => {
                    if Box::pin(self.hand_over(&mut input)).await != ForwardResult::BecameLeader {
                        break End::Forwarded;
                    }
                }
                Err(end) => break end,
            }
        };
        tracing::debug!(?end, "AMQP connection closed");
        if self.writes_wait() {
            // The cleanup waits, too. The client must learn now that its connection has ended.
            _ = timeout(SHORT_WAIT, self.socket.shut()).await;
        }
        Box::pin(self.clean_up()).await;
        self.socket.close().await;
    }

    /// Forwards a client that has logged in here. The leader receives the opening from its beginning, and checks the
    /// login, too.
    async fn hand_over(&mut self, input: &mut Vec<u8>) -> ForwardResult {
        if self.flush().await.is_err() {
            return ForwardResult::Served;
        }
        if !input.starts_with(amqp::PROTOCOL_HEADER) {
            input.splice(..0, amqp::PROTOCOL_HEADER.iter().copied());
        }
        let outcome = forward(&mut self.executor, &mut self.socket, Port::Amqp, input).await;
        input.drain(..amqp::PROTOCOL_HEADER.len());
        outcome
    }

    /// Returns all messages, and deletes what belongs to this connection alone.
    pub(super) async fn clean_up(&mut self) {
        let id = self.executor.client().id();
        self.broker.connections.lock().remove(&id);
        if !self.is_in_reign() {
            return;
        }
        let numbers: Vec<u16> = self.channels.keys().copied().collect();
        for number in numbers {
            if self.end_channel(number).await.is_err() {
                // Another node leads, and does this when it begins.
                return;
            }
        }
        let Some(vhost) = self.vhost.clone() else { return };
        let broker = Arc::clone(&self.broker);
        let own = vhost.topology.lock().owned_by(id);
        for queue in own {
            let mut changes = changes::begin(&broker, &vhost).await;
            let is_own = vhost.topology.lock().queues.get(&queue).is_some_and(|queue| queue.owner == Some(id));
            if is_own && logged(changes.delete_queue(&queue).await, "delete an exclusive queue").is_err() {
                return;
            }
        }
    }

    /// Whether this node has led since the virtual host was opened.
    fn is_in_reign(&self) -> bool {
        self.executor.server().leader_epoch() == self.reign
    }

    /// How far the connection is.
    pub(super) fn stage(&self) -> Stage {
        self.stage
    }

    /// The connection is in another stage, which may last for [`SHORT_WAIT`] unless it is `Ready`.
    pub(super) fn enter(&mut self, stage: Stage) {
        (self.stage, self.stage_since) = (stage, Instant::now());
    }

    async fn turn(&mut self, input: &mut Vec<u8>) -> Result<(), End> {
        if self.out.is_empty() {
            self.executor.begin_turn();
        }
        if self.stage == Stage::Ready && !self.is_in_reign() {
            return Err(End::Killed);
        }
        if self.stage == Stage::Ready && !self.reads_slowly() {
            self.read_notes().await?;
        }
        if let Some((number, message)) = self.held_back.take() {
            Box::pin(self.publish_again(number, message)).await?;
        }
        let has_frames = self.answer_frames(input).await?;
        // A background executor that waits would stop heartbeats, and would notice neither CLIENT KILL nor a disconnect.
        self.is_deferring = self.stage == Stage::Ready && self.writes_wait();
        if !self.is_deferring {
            self.flush_settled().await?;
        }
        let has_messages = self.stage == Stage::Ready && !self.is_deferring && Box::pin(self.serve_consumers()).await?;
        self.flush().await?;
        let is_due = (has_messages && !self.reads_slowly()) || (has_frames && self.may_read());
        self.listen(input, is_due).await
    }

    /// Answers the frames that have arrived. Returns false if it has answered all.
    async fn answer_frames(&mut self, input: &mut Vec<u8>) -> Result<bool, End> {
        let mut done = 0;
        if self.stage == Stage::Header {
            let Some(bytes) = self.answer_header(input).await? else { return Ok(false) };
            done = bytes;
        }
        let has_more = loop {
            if !self.may_read() {
                break true;
            }
            let (frame, bytes) = match amqp::read(&input[done..], self.frame_bytes_max) {
                Ok(Some(read)) => read,
                Ok(None) => break false,
                Err(invalid) => {
                    self.refuse(0, &Refusal::frame_error(invalid), (0, 0)).await?;
                    return Err(self.say_farewell(End::Protocol).await);
                }
            };
            done += bytes;
            self.answer(frame).await?;
            if ANSWERS_BYTES_MAX <= self.out.len() {
                self.flush().await?;
            }
        };
        input.drain(..done);
        if input.is_empty() && self.read_bytes == READ_BYTES_MIN && IDLE_BUFFER_BYTES_MAX < input.capacity() {
            *input = Vec::new();
        }
        Ok(has_more)
    }

    /// Whether the client has so much to read that it gets no more messages.
    pub(super) fn reads_slowly(&self) -> bool {
        UNREAD_BYTES <= self.unsent.len() + self.out.len()
    }

    /// Whether further frames are answered now.
    fn may_read(&self) -> bool {
        self.held_back.is_none() && self.unsent.len() < UNREAD_BYTES_MAX
    }

    /// Keeps a message until there is memory and disk for it, and tells the client.
    pub(super) fn hold_back(&mut self, number: u16, message: Incoming) {
        self.held_back = Some((number, message));
        if self.hears_blocked && !self.is_told_blocked {
            let is_memory = self
                .executor
                .server()
                .growth_refusal()
                .is_some_and(|why| ErrorCode::of(why.as_bytes()) == ErrorCode::Oom);
            let reason = if is_memory { &b"low on memory"[..] } else { b"low on disk" };
            self.say(0, &Method::Blocked { reason });
            self.is_told_blocked = true;
        }
    }

    async fn publish_again(&mut self, number: u16, message: Incoming) -> Result<(), End> {
        if self.executor.server().growth_refusal().is_some() {
            self.held_back = Some((number, message));
            return Ok(());
        }
        // The channel may have been closed meanwhile.
        if self.channels.get(&number).is_some_and(|channel| !channel.is_closing) {
            let published = self.publish(number, message).await;
            self.refuse_if_stopped(published, number, (60, 40)).await?;
        }
        if self.held_back.is_none() && std::mem::take(&mut self.is_told_blocked) {
            self.say(0, &Method::Unblocked {});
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

    /// Runs AMQP PUBLISH or AMQP COMMIT for messages that [`Access`] has allowed. The user needs no permission for the
    /// queues that are bound to an exchange, so the command runs without key checks.
    pub(super) async fn store_messages(&mut self, words: &[&[u8]]) -> Result<(), CallError> {
        let session = self.executor.session();
        let user = session.user.is_limited().then(|| std::mem::replace(&mut session.user, Arc::clone(root())));
        let reply = self.executor.call(words).await.map(|_| ());
        if let Some(user) = user {
            self.executor.session().user = user;
        }
        reply
    }

    /// Whether CLIENT PAUSE or a slow script delays writes.
    fn writes_wait(&self) -> bool {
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

    /// Runs a command that takes messages. If the client disconnects while the command waits, it does not run.
    pub(super) async fn execute_unless_disconnected(&mut self, words: &[&[u8]]) -> Result<Vec<u8>, CallError> {
        self.executor.begin();
        let reply = self.executor.execute_own(words, &mut self.socket).await?;
        Ok(self.executor.replies()[reply].to_vec())
    }

    /// Adds a method to the answers.
    pub(super) fn say(&mut self, number: u16, method: &Method<'_>) {
        amqp::write_method(&mut self.out, number, method);
    }

    /// The executors for consumers and acknowledgements.
    pub(super) fn background(&mut self) -> &mut Background {
        self.background.as_mut().expect("consumers come after connection.open")
    }

    /// Waits for the gate, then sends the answers as far as the client takes them.
    pub(super) async fn flush(&mut self) -> Result<(), End> {
        let numbers: Vec<u16> =
            self.channels.iter().filter(|(_, one)| one.confirms.is_some()).map(|(number, _)| *number).collect();
        for number in numbers {
            self.confirm(number);
        }
        if !self.out.is_empty() {
            // Otherwise the client cannot know what has happened, and connects again.
            self.executor.wait_committed().await.map_err(|_| End::Io)?;
            self.unsent.add(&mut self.out);
            self.said_at = Instant::now();
            self.executor.begin_turn();
        }
        self.socket.send_some(&mut self.unsent).await
    }

    /// Sends the last answers, then drops what the client still sends, until the client disconnects. Both may take
    /// [`SHORT_WAIT`] together. Returns `end`, or why that failed.
    ///
    /// Some clients go on with messages that they had begun to send before connection.close. If the connection closed at
    /// once, the system would drop the last answers, and the client would see an error instead of connection.close-ok.
    pub(super) async fn say_farewell(&mut self, end: End) -> End {
        if let Err(end) = self.flush().await {
            return end;
        }
        let (socket, unsent) = (&mut self.socket, &mut self.unsent);
        let parting = async {
            while !unsent.is_empty() {
                socket.exchange(unsent, &mut Vec::new(), 0).await?;
            }
            if !matches!(end, End::Closed) {
                // The client has not closed the connection, and so waits for this.
                socket.shut().await?;
            }
            let mut dropped = Vec::new();
            while socket.exchange(unsent, &mut dropped, READ_BYTES_MAX).await.is_ok() {
                dropped.clear();
            }
            Ok(end)
        };
        timeout(SHORT_WAIT, parting).await.unwrap_or(Err(End::TooSlow)).unwrap_or_else(|end| end)
    }

    /// Adds a heartbeat if it is time. Returns when it is time for the next look.
    fn keep_time(&mut self) -> Result<Option<Instant>, End> {
        let now = Instant::now();
        if self.stage != Stage::Ready {
            let until = self.stage_since + SHORT_WAIT;
            return if until <= now { Err(End::TooSlow) } else { Ok(Some(until)) };
        }
        let room_at = (self.held_back.is_some() || self.is_deferring).then(|| now + ROOM_PAUSE);
        if self.heartbeat.is_zero() {
            return Ok(room_at);
        }
        if self.said_at + self.heartbeat / 2 <= now {
            if self.unsent.is_empty() {
                amqp::write_heartbeat(&mut self.out);
            }
            self.said_at = now;
        }
        // What a client says is not heard while nothing is read.
        let silent_until = if self.may_read() { self.heard_at + self.heartbeat * 2 } else { now + self.heartbeat };
        let next = silent_until.min(self.said_at + self.heartbeat / 2);
        Ok(Some(room_at.map_or(next, |at| at.min(next))))
    }

    /// Ends a connection that has missed two heartbeats. There was nothing to read just now.
    fn ensure_alive(&self) -> Result<(), End> {
        let is_silent = self.heard_at + self.heartbeat * 2 <= Instant::now();
        if self.stage == Stage::Ready && !self.heartbeat.is_zero() && self.may_read() && is_silent {
            tracing::info!(client = self.executor.client().address(), "an AMQP client has missed its heartbeats");
            return Err(End::TooSlow);
        }
        Ok(())
    }

    /// Waits until there is something to do. With `is_due`, there is, and it only looks at the socket.
    async fn listen(&mut self, input: &mut Vec<u8>, is_due: bool) -> Result<(), End> {
        let next_time = self.keep_time()?;
        if !self.out.is_empty() {
            self.flush().await?;
        }
        let bytes_wanted = if self.may_read() {
            self.read_bytes
        } else if self.held_back.is_some() && input.len() < READ_BYTES_MAX {
            // Some more is read, so that a disconnect is noticed.
            READ_BYTES_MIN
        } else {
            0
        };
        let (client, server) = (Arc::clone(self.executor.client()), Arc::clone(self.executor.server()));
        // Another node may serve it yet.
        let is_new = matches!(self.stage, Stage::Header | Stage::Start);
        let reign = (self.stage == Stage::Ready).then_some(self.reign);
        let mailbox = Arc::clone(&self.mailbox);
        let (socket, channels, unsent) = (&mut self.socket, &self.channels, &mut self.unsent);
        if is_due {
            // Other connections have their turns, too.
            tokio::task::yield_now().await;
            let exchanged = {
                let mut exchanging = pin!(socket.exchange(unsent, input, bytes_wanted));
                poll_fn(|ctx| Poll::Ready(exchanging.as_mut().poll(ctx))).await
            };
            if let Poll::Ready(count) = exchanged {
                self.note_heard(count?, input);
            }
            return Ok(());
        }
        let listening = async {
            if !is_new && (!server.can_serve_waiters() || reign.is_some_and(|reign| reign != server.leader_epoch())) {
                return Err(End::Killed);
            }
            let messages = poll_fn(|ctx| {
                for (number, waits) in channels.iter().filter_map(|(number, one)| Some((number, one.waits.as_ref()?))) {
                    if let Poll::Ready(outcome) = waits.poll_completed(ctx) {
                        return Poll::Ready((*number, outcome));
                    }
                }
                Poll::Pending
            });
            let clock = async {
                match next_time {
                    Some(at) => sleep_until(at).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                count = socket.exchange(unsent, input, bytes_wanted) => count.map(Heard::Bytes),
                (number, outcome) = messages => Ok(Heard::Messages(number, outcome)),
                () = mailbox.filled() => Ok(Heard::Notes),
                () = clock => Ok(Heard::Time),
            }
        };
        // Such a connection is never idle. It ends when another node leads, which has the queues then.
        let heard =
            if is_new { listening.await? } else { client.blocked(listening).await.unwrap_or(Ok(Heard::Notes))? };
        match heard {
            Heard::Bytes(count) => self.note_heard(count, input),
            Heard::Messages(number, outcome) => {
                self.channel(number).waits = None;
                self.hand_out(number, &outcome).await?;
            }
            Heard::Time => self.ensure_alive()?,
            Heard::Notes => {}
        }
        Ok(())
    }

    /// So many bytes were read.
    fn note_heard(&mut self, count: usize, input: &Vec<u8>) {
        if count != 0 {
            self.heard_at = Instant::now();
        }
        if input.len() == input.capacity() {
            self.read_bytes = READ_BYTES_MAX;
        } else if count < READ_BYTES_MIN {
            self.read_bytes = READ_BYTES_MIN;
        }
    }

    async fn read_notes(&mut self) -> Result<(), End> {
        for note in self.mailbox.empty() {
            match note {
                Note::Cancelled { channel: number, tag } => {
                    let has_it = |one: &Channel| one.consumers.iter().any(|one| one.tag == tag);
                    if self.channels.get(&number).is_some_and(has_it) {
                        self.cancel(number, &tag).await?;
                        if self.hears_cancel {
                            self.say(number, &Method::Cancel { tag: &tag, no_wait: true });
                        }
                    }
                }
                Note::Awake { channel } => {
                    if let Some(channel) = self.channels.get_mut(&channel) {
                        channel.is_stale = true;
                    }
                }
                Note::Answer { channel: number, key, properties, body } => {
                    let Some(channel) = self.channels.get_mut(&number) else { continue };
                    let Some(consumer) = channel.reply_consumer.clone() else { continue };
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
