//! One connection of gearman's protocol. It may be a client, a worker and an administrator at once.
//!
//! ```text
//! every whole packet or line ─► answers ─► gate ─► socket ─► listen: bytes │ packets of others │ a job │ the clock
//! ```
//!
//! Deliberately not here: what packets do (`client.rs`, `worker.rs`, `text.rs`).
//!
//! Invariant: answers leave in the order of their packets, and none before the gate.

use super::hub::Mailbox;
use super::worker::{Duties, Offer};
use crate::clients::Client;
use crate::cluster::{ClientProtocol, HandOver, Handed};
use crate::connection::caller::{Pace, Received};
use crate::connection::{Caller, Connection, End, Stream, serves_waiting};
use crate::errand::{Errand, may, root};
use crate::http::v1::reply::value_of;
use crate::serve::Server;
use commands::engine::waiting::Outcome;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep_until;
use wire::gearman::{self, Kind, Request};
use wire::value::Value;

const READ_BYTES: usize = 16 << 10;
/// Once answers have this many bytes, they are sent, even if further packets are already there.
const ANSWERS_BYTES_MAX: usize = 256 << 10;
/// Memory that an idle connection keeps for each of its two buffers.
const IDLE_BUFFER_BYTES_MAX: usize = 64 << 10;
const PACE: Pace = Pace { grace: Duration::from_secs(30), bytes_per_second_min: 4 << 10 };

/// See the module's text.
pub struct GearmanConnection<S> {
    pub(super) caller: Caller<S>,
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
    Job(Option<Outcome>),
}

impl<S: Stream> GearmanConnection<S> {
    /// A connection that was just accepted.
    pub fn new(server: Arc<Server>, client: Arc<Client>, stream: S) -> Self {
        let mailbox = Mailbox::new(&client);
        let caller = Connection::of_door(server, client, stream, "gearman");
        let (duties, out) = (Duties::default(), Vec::new());
        GearmanConnection { caller, mailbox, wants_exceptions: false, duties, out, has_begun: false }
    }

    /// Continues with a client that another node accepted. `input` is what the client has sent so far.
    #[must_use]
    pub fn resume(mut self, handed: &Handed, input: &[u8]) -> Self {
        handed.resume_before_login(self.caller.session());
        self.caller.give_back(input);
        self
    }

    /// Serves until the connection ends. Returns its stream.
    pub async fn serve(mut self) -> S {
        let (client, address) = (self.caller.client().id(), self.caller.client().address().to_owned());
        self.caller.server().gearman.change_worker(client, |worker| worker.address = address);
        let mut input = Vec::new();
        let end = loop {
            match self.turn(&mut input).await {
                Ok(()) => {}
                Err(End::HandedOver) if !self.has_begun => {
                    let speaks = ClientProtocol::Gearman;
                    if Box::pin(self.caller.hand_over_request(speaks, &mut input)).await != HandOver::Stays {
                        break End::HandedOver;
                    }
                }
                Err(end) => break end,
            }
        };
        tracing::debug!(?end, "gearman connection closed");
        self.give_up_jobs().await;
        self.give_up_waiting(&end).await;
        self.caller.server().gearman.forget_worker(client);
        self.caller.into_stream()
    }

    async fn turn(&mut self, input: &mut Vec<u8>) -> Result<(), End> {
        let bytes_max = self.caller.server().settings.bulk_bytes_max();
        let mut done = 0;
        if self.out.is_empty() {
            self.caller.begin_turn();
        }
        if !input.is_empty() && !self.caller.session().is_authenticated {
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
            if !self.has_begun && self.caller.server().node.is_away() {
                return Err(End::HandedOver);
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

    /// Runs a command. Returns its reply.
    pub(super) async fn ask(&mut self, words: &[&[u8]]) -> Result<Value, End> {
        self.caller.begin();
        let reply = self.caller.call_own(words).await?;
        Ok(value_of(&self.caller.replies()[reply]))
    }

    /// Runs commands that do not need the connection.
    pub(super) fn errand(&mut self) -> Errand {
        let server = Arc::clone(self.caller.server());
        Errand::new(&server, self.caller.session())
    }

    /// Runs commands that return this connection's jobs to their queues. The user may have lost its permission for them.
    pub(super) fn system_errand(&mut self) -> Errand {
        let mut session = self.caller.session().clone();
        session.user = Arc::clone(root());
        Errand::new(self.caller.server(), &session)
    }

    /// Whether the user may run a command.
    pub(super) fn may(&mut self, words: &[&[u8]]) -> bool {
        may(self.caller.session(), words)
    }

    /// The next answers reveal what an errand or another connection saw.
    pub(super) fn reveal(&mut self, revealed: journal::Position) {
        let session = self.caller.session();
        session.revealed = session.revealed.max(revealed);
    }

    /// Waits for the gate, then sends the answers.
    pub(super) async fn flush(&mut self) -> Result<(), End> {
        if self.out.is_empty() {
            return Ok(());
        }
        // Otherwise the client cannot know what has happened, and connects again.
        self.caller.settle().await.map_err(|_| End::Io)?;
        self.caller.send(&self.out, PACE).await?;
        self.out.clear();
        if IDLE_BUFFER_BYTES_MAX < self.out.capacity() {
            self.out = Vec::new();
        }
        self.caller.begin_turn();
        Ok(())
    }

    /// Waits until there is something to do, and does it.
    async fn listen(&mut self, input: &mut Vec<u8>) -> Result<(), End> {
        let (client, node) = (Arc::clone(self.caller.client()), Arc::clone(&self.caller.server().node));
        let (mailbox, next_time) = (Arc::clone(&self.mailbox), self.duties.next_time());
        // Such a connection is not idle, however long it is silent.
        let waits = self.duties.has_any() || mailbox.awaits_jobs();
        let (caller, sleep) = (&mut self.caller, self.duties.sleep.as_ref());
        let listening = async {
            if waits && !serves_waiting(&node) {
                return Err(End::Killed);
            }
            let job = async {
                match sleep {
                    Some(sleep) => sleep.served().await,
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
                received = caller.read_more(input, READ_BYTES, None) => match received? {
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
                let revealed = mailbox.empty_into(&mut self.out);
                self.reveal(revealed);
            }
            Heard::Job(outcome) => {
                self.duties.sleep = None;
                let outcome = outcome.ok_or(End::Killed)?;
                self.reveal(outcome.revealed);
                self.wake_worker(Offer::read(&outcome.reply));
            }
        }
        self.keep_time().await
    }
}
