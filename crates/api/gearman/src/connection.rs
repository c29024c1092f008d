//! One connection of gearman's protocol. It may be a client, a worker and an administrator at once.
//!
//! ```text
//! every whole packet or line ─► answers ─► gate ─► socket ─► listen: bytes │ packets of others │ a job │ the clock
//! ```
//!
//! Deliberately not here: what packets do (`client.rs`, `worker.rs`, `text.rs`).
//!
//! Invariant: answers leave in the order of their packets, and none before the gate.

use crate::hub::{Gearman, Mailbox};
use crate::worker::Duties;
use config::Port;
use service::cluster::{ForwardResult, forward};
use service::executor::{Completed, ErrorCode, ErrorReply, Executor, OrEnded, may};
use service::protocol::Accepted;
use service::socket::{CLIENT_MIN_RATE, End, Received, Socket};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, sleep_until, timeout};
use wire::gearman::{self, Kind, Request};
use wire::value::Value;

const READ_BYTES: usize = 16 << 10;
/// Delay before a command that a slow script has refused is tried again.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Once answers have this many bytes, they are sent, even if further packets are already there.
const ANSWERS_BYTES_MAX: usize = 256 << 10;
/// Memory that an idle connection keeps for each of its two buffers.
const IDLE_BUFFER_BYTES_MAX: usize = 64 << 10;

/// One gearman connection.
pub struct GearmanConnection {
    pub(super) hub: Arc<Gearman>,
    pub(super) executor: Executor,
    socket: Socket,
    pub(super) mailbox: Arc<Mailbox>,
    /// The client wants WORK_EXCEPTION.
    pub(super) wants_exceptions: bool,
    pub(super) duties: Duties,
    pub(super) out: Vec<u8>,
    /// It has answered something, so no other node can take the connection over.
    has_begun: bool,
}

/// What ended the listening.
enum Heard {
    /// More bytes, or it is time for something.
    Nothing,
    Packets,
    /// The sleeping worker got a job; `None` if it cannot get one here.
    Job(Option<Completed>),
}

impl GearmanConnection {
    /// A connection that was just accepted.
    pub fn new(hub: Arc<Gearman>, accepted: Accepted) -> Self {
        let (executor, socket) = (accepted.executor("gearman"), accepted.socket);
        let (mailbox, duties, out) = (Mailbox::new(socket.client()), Duties::default(), Vec::new());
        GearmanConnection { hub, executor, socket, mailbox, wants_exceptions: false, duties, out, has_begun: false }
    }

    /// Serves until the connection ends.
    pub async fn serve(mut self) {
        let (client, address) = (self.executor.client().id(), self.executor.client().address().to_owned());
        self.hub.change_worker(client, |worker| worker.address = address);
        let mut input = Vec::new();
        let end = loop {
            match self.turn(&mut input).await {
                Ok(()) => {}
                Err(End::Forwarded) if !self.has_begun => {
                    if Box::pin(forward(&mut self.executor, &mut self.socket, Port::Gearman, &mut input)).await
                        != ForwardResult::BecameLeader
                    {
                        break End::Forwarded;
                    }
                }
                Err(end) => break end,
            }
        };
        tracing::debug!(?end, "gearman connection closed");
        let server = self.executor.server();
        if server.clients.is_paused(true) || server.scripts().is_busy() {
            // The cleanup waits, too. The client must learn now that its connection has ended.
            _ = timeout(CLIENT_MIN_RATE.grace, self.socket.shut()).await;
        }
        self.give_up_jobs().await;
        self.give_up_waiting(&end).await;
        self.hub.forget_worker(client);
        self.socket.close().await;
    }

    async fn turn(&mut self, input: &mut Vec<u8>) -> Result<(), End> {
        let bytes_max = self.executor.server().settings.bulk_bytes_max();
        let mut done = 0;
        if self.out.is_empty() {
            self.executor.begin_turn();
        }
        if !input.is_empty() && !self.executor.session().is_authenticated {
            self.refuse_stranger(input[0] == 0);
            self.flush().await?;
            return Err(End::Protocol);
        }
        loop {
            let (request, bytes) = match gearman::read(&input[done..], bytes_max) {
                Ok(Some(read)) => read,
                Ok(None) => break,
                Err(invalid) => {
                    self.refuse("INVALID_PACKET", &invalid.to_string());
                    self.flush().await?;
                    return Err(End::Protocol);
                }
            };
            if !self.has_begun && self.executor.server().must_forward() {
                return Err(End::Forwarded);
            }
            match request {
                Request::Packet(kind, data) => Box::pin(self.answer(kind, data)).await?,
                Request::Line(line) => Box::pin(self.answer_line(line)).await?,
            }
            self.has_begun = true;
            done += bytes;
            if ANSWERS_BYTES_MAX <= self.out.len() {
                self.flush().await?;
            }
        }
        input.drain(..done);
        if input.is_empty() && IDLE_BUFFER_BYTES_MAX < input.capacity() {
            *input = Vec::new();
        }
        self.flush().await?;
        self.listen(input).await
    }

    async fn answer(&mut self, kind: Kind, data: &[u8]) -> Result<(), End> {
        match kind {
            Kind::EchoReq => self.say(Kind::EchoRes, &[data]),
            Kind::OptionReq if data == b"exceptions" => {
                self.wants_exceptions = true;
                self.say(Kind::OptionRes, &[data]);
            }
            Kind::OptionReq => self.refuse("UNKNOWN_OPTION", "Server does not recognize given option"),
            // It says that a worker uses no other server, which changes nothing.
            Kind::AllYours => {}
            _ if self.answer_client(kind, data).await? || self.answer_worker(kind, data).await? => {}
            _ => self.refuse("INVALID_COMMAND", "Command not expected"),
        }
        Ok(())
    }

    /// Adds a packet to the answers.
    pub(super) fn say(&mut self, kind: Kind, arguments: &[&[u8]]) {
        gearman::write(&mut self.out, kind, arguments);
    }

    /// Adds an error to the answers.
    pub(super) fn refuse(&mut self, code: &str, text: &str) {
        self.say(Kind::Error, &[code.as_bytes(), text.as_bytes()]);
    }

    /// Answers the first request of a client that would need a password.
    fn refuse_stranger(&mut self, sends_packets: bool) {
        if sends_packets {
            self.refuse("NOAUTH", "The user default needs a password, which this protocol cannot send");
        } else {
            self.out.extend_from_slice(b"ERR NOAUTH The+user+default+needs+a+password\r\n");
        }
    }

    /// Runs a command. Returns its result or its error reply.
    pub(super) async fn ask(&mut self, words: &[&[u8]]) -> Result<Result<Value, ErrorReply>, End> {
        self.executor.query(words).await.or_ended()
    }

    /// As [`GearmanConnection::ask`], but waits while a slow script runs. For requests that clients do not repeat.
    pub(super) async fn execute_after_script(&mut self, words: &[&[u8]]) -> Result<Result<Value, ErrorReply>, End> {
        loop {
            match self.ask(words).await? {
                Err(error) if error.code() == ErrorCode::Busy => {}
                reply => return Ok(reply),
            }
            while self.executor.server().scripts().is_busy() {
                if self.executor.client().was_killed() {
                    return Err(End::Killed);
                }
                sleep(BUSY_RETRY_DELAY).await;
            }
        }
    }

    /// Runs a command that takes a job. If the worker disconnects while the command waits, it does not run.
    pub(super) async fn execute_unless_disconnected(
        &mut self,
        words: &[&[u8]],
    ) -> Result<Result<&[u8], ErrorReply>, End> {
        self.executor.begin();
        let reply = self.executor.execute_own(words, &mut self.socket).await.or_ended()?;
        Ok(reply.map(|range| &self.executor.replies()[range]))
    }

    /// Runs a command that only reads. What the user may not read is reported as absent, so an error becomes null.
    pub(super) async fn look_up(&mut self, words: &[&[u8]]) -> Result<Value, End> {
        Ok(self.execute_after_script(words).await?.unwrap_or(Value::Null))
    }

    /// Runs commands that return this connection's jobs to their queues. The user may have lost its permission for them.
    pub(super) fn system_executor(&mut self) -> Executor {
        let db = self.executor.session().db;
        Executor::privileged(self.executor.server(), db)
    }

    /// Whether the user may run a command.
    pub(super) fn may(&mut self, words: &[&[u8]]) -> bool {
        may(self.executor.session(), words)
    }

    /// Waits for the gate, then sends the answers.
    pub(super) async fn flush(&mut self) -> Result<(), End> {
        if self.out.is_empty() {
            return Ok(());
        }
        // Otherwise the client cannot know what has happened, and connects again.
        self.executor.wait_committed().await.map_err(|_| End::Io)?;
        self.socket.send(&self.out, CLIENT_MIN_RATE).await?;
        self.out.clear();
        if IDLE_BUFFER_BYTES_MAX < self.out.capacity() {
            self.out = Vec::new();
        }
        self.executor.begin_turn();
        Ok(())
    }

    /// Waits until there is something to do, and does it.
    async fn listen(&mut self, input: &mut Vec<u8>) -> Result<(), End> {
        let (client, server) = (Arc::clone(self.executor.client()), Arc::clone(self.executor.server()));
        let (mailbox, next_time) = (Arc::clone(&self.mailbox), self.duties.next_time());
        // Such a connection is not idle, however long it is silent.
        let waits = self.duties.has_any() || mailbox.awaits_jobs();
        let (socket, sleeping) = (&mut self.socket, self.duties.sleep.as_ref());
        let listening = async {
            if waits && !server.can_serve_waiters() {
                return Err(End::Killed);
            }
            let job = async {
                match sleeping {
                    Some(grab) => grab.completed().await,
                    None => pending().await,
                }
            };
            let clock = async {
                match next_time {
                    Some(at) => sleep_until(at).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                () = mailbox.filled() => Ok(Heard::Packets),
                outcome = job => Ok(Heard::Job(outcome)),
                received = socket.read_more(input, READ_BYTES, None) => match received? {
                    Received::Bytes(_) | Received::TimedOut => Ok(Heard::Nothing),
                },
                () = clock => Ok(Heard::Nothing),
            }
        };
        let heard = if waits {
            // CLIENT UNBLOCK changes nothing: the protocol has no answer for it.
            client.blocked(listening).await.unwrap_or(Ok(Heard::Nothing))?
        } else {
            listening.await?
        };
        match heard {
            Heard::Nothing => {}
            Heard::Packets => {
                let token = mailbox.empty_into(&mut self.out);
                self.executor.depend_on(token);
            }
            Heard::Job(outcome) => {
                self.duties.sleep = None;
                let outcome = outcome.ok_or(End::Killed)?;
                self.wake_worker(outcome);
            }
        }
        self.keep_time().await
    }
}
