//! One gearman connection. It may be a client, a worker and an administrator at once.
//!
//! ```text
//! packets and lines ─► responses ─► commit ─► send ─► wait: socket │ mailbox │ job │ timer
//! ```
//!
//! Deliberately not here: the handling of requests (`client.rs`, `worker.rs`, `text.rs`).
//!
//! Invariant: responses are sent in request order, and only after the writes that they reveal are committed.

use crate::hub::{Gearman, Mailbox};
use crate::worker::WorkerState;
use base::DbId;
use config::Port;
use service::executor::{Completed, ErrorCode, ErrorReply, Executor, OrEnded, may};
use service::forwarding::{ForwardResult, forward, forward_to_shard};
use service::protocol::Accepted;
use service::shards::databases::DepartureGuard;
use service::socket::{CLIENT_MIN_RATE, End, Received, Socket};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, sleep_until, timeout};
use wire::gearman::{self, Kind, Request};
use wire::value::Value;

/// The database of all functions.
pub const DB: DbId = DbId(0);
const READ_BYTES: usize = 16 << 10;
/// Delay before a command that a slow script has refused is tried again.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Output of this size is flushed, even if more packets have arrived.
const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// Memory that an idle connection keeps for each of its two buffers.
const IDLE_BUFFER_BYTES_MAX: usize = 64 << 10;

/// One gearman connection.
pub struct GearmanConnection {
    pub(super) hub: Arc<Gearman>,
    pub(super) executor: Executor,
    socket: Socket,
    input_memory: budget::Reservation,
    pub(super) mailbox: Arc<Mailbox>,
    /// The client wants WORK_EXCEPTION.
    pub(super) wants_exceptions: bool,
    pub(super) worker: WorkerState,
    pub(super) out: Vec<u8>,
    /// Set once a request has been handled here, so that the connection can no longer be forwarded.
    tie: Option<DepartureGuard>,
}

/// The event that ended a wait.
enum Event {
    /// Input arrived, or a timer expired.
    Nothing,
    Packets,
    /// The sleeping worker got a job; `None` if another node leads by now.
    Job(Option<Completed>),
}

/// An error that ends a connection, as a packet or as a line.
fn first_refusal(is_packet: bool, code: &str, text: &str) -> Vec<u8> {
    if !is_packet {
        return format!("ERR {code} {}\r\n", text.replace(' ', "+")).into_bytes();
    }
    let mut out = Vec::new();
    gearman::write(&mut out, Kind::Error, &[code.as_bytes(), text.as_bytes()]);
    out
}

/// Whether a request may take a job, or undo a later change.
fn is_harmful_if_late(request: &Request<'_>) -> bool {
    matches!(
        request,
        Request::Line(_) | Request::Packet(Kind::PreSleep | Kind::GrabJob | Kind::GrabJobUniq | Kind::GrabJobAll, _)
    )
}

impl GearmanConnection {
    /// A connection that was just accepted.
    pub fn new(hub: Arc<Gearman>, accepted: Accepted) -> Self {
        let (executor, mut socket) = (accepted.executor("gearman").pinned(), accepted.socket);
        // A client need not wait for the response to a job, and a worker gets none to its result.
        socket.keeps_abandoned = true;
        let (mailbox, worker, out) = (Mailbox::new(socket.client()), WorkerState::default(), Vec::new());
        GearmanConnection {
            input_memory: socket.client().memory().reservation(),
            hub,
            executor,
            socket,
            mailbox,
            wants_exceptions: false,
            worker,
            out,
            tie: None,
        }
    }

    /// Serves until the connection ends.
    pub async fn serve(mut self) {
        let (client, address) = (self.executor.client().id(), self.executor.client().address().to_owned());
        self.hub.update_worker(client, |worker| worker.address = address);
        let mut input = Vec::new();
        let end = loop {
            match self.turn(&mut input).await {
                Ok(()) => {}
                Err(End::NotLeader) if self.tie.is_none() && self.executor.server().has_other_shards() => {
                    self.hub.remove_worker(client);
                    return Box::pin(self.continue_in_shard(input)).await;
                }
                Err(End::NotLeader) if self.tie.is_none() => {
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
        self.release_jobs().await;
        self.stop_waiting(&end).await;
        self.hub.remove_worker(client);
        self.socket.close().await;
    }

    /// Has the leader of the database's shard serve a connection whose first request is in `input`.
    async fn continue_in_shard(self, input: Vec<u8>) {
        let GearmanConnection { mut executor, socket, .. } = self;
        let sends_packets = input.first() == Some(&0);
        if let Err(refused) = forward_to_shard(&mut executor, socket, (Port::Gearman, DB), input).await {
            let (mut socket, reason) = *refused;
            // The connection ends in either case.
            _ = socket.send(&first_refusal(sends_packets, "SERVER_ERROR", &reason.to_string()), CLIENT_MIN_RATE).await;
            socket.close().await;
        }
    }

    /// Fails unless this node can serve the connection's first request.
    async fn admit(&mut self, sends_packets: bool) -> Result<(), End> {
        let server = self.executor.server();
        if let Some(reason) = server.broker_refusal(DB) {
            self.socket.send(&first_refusal(sends_packets, "SERVER_ERROR", &reason), CLIENT_MIN_RATE).await?;
            return Err(End::Protocol);
        }
        if server.must_forward() || !server.has_whole(DB) {
            return Err(End::NotLeader);
        }
        let session = self.executor.session();
        if let Err(quota) = session.slot.take(&session.user) {
            let refusal = first_refusal(sends_packets, "SERVER_ERROR", quota.refuse().reply());
            self.socket.send(&refusal, CLIENT_MIN_RATE).await?;
            return Err(End::Protocol);
        }
        self.hub.update_worker(self.executor.client().id(), |worker| worker.is_admitted = true);
        Ok(())
    }

    async fn turn(&mut self, input: &mut Vec<u8>) -> Result<(), End> {
        let bytes_max = self.executor.server().settings.bulk_bytes_max();
        let mut done = 0;
        if self.out.is_empty() {
            self.executor.begin_turn();
        }
        if !input.is_empty() && !self.executor.session().is_authenticated {
            self.refuse_unauthenticated(input[0] == 0);
            self.flush().await?;
            return Err(End::Protocol);
        }
        let mut timeslice = clients::Timeslice::default();
        loop {
            timeslice.yield_if_over().await;
            let (request, bytes) = match gearman::read(&input[done..], bytes_max) {
                Ok(Some(read)) => read,
                Ok(None) => break,
                Err(invalid) => {
                    self.refuse("INVALID_PACKET", &invalid.to_string());
                    self.flush().await?;
                    return Err(End::Protocol);
                }
            };
            if is_harmful_if_late(&request) && self.executor.has_left_in_freeze(&mut self.socket).await {
                return self.flush().await.and(Err(End::Closed));
            }
            if self.tie.is_none() {
                self.admit(input[0] == 0).await?;
            }
            match request {
                Request::Packet(Kind::GrabJob | Kind::GrabJobUniq | Kind::GrabJobAll, _)
                    if self.executor.client().is_stopping() =>
                {
                    self.write_frame(Kind::NoJob, &[]);
                }
                Request::Packet(kind, data) => Box::pin(self.handle_packet(kind, data)).await?,
                Request::Line(line) => Box::pin(self.handle_line(line)).await?,
            }
            self.tie.get_or_insert_with(|| self.executor.server().tie_client(self.executor.client(), DB));
            done += bytes;
            if OUTPUT_BYTES_MAX <= self.out.len() {
                self.flush().await?;
            }
        }
        input.drain(..done);
        if input.is_empty() && IDLE_BUFFER_BYTES_MAX < input.capacity() {
            *input = Vec::new();
        }
        // The arguments of the command are a second copy.
        if !clients::reserve(&mut self.input_memory, 2 * input.len()).await {
            *input = Vec::new();
            self.input_memory.force(0);
            self.refuse("SERVER_ERROR", budget::NO_MEMORY);
            self.flush().await?;
            return self.socket.linger().await.and(Err(End::OverLimit));
        }
        self.flush().await?;
        self.wait_for_event(input).await
    }

    async fn handle_packet(&mut self, kind: Kind, data: &[u8]) -> Result<(), End> {
        match kind {
            Kind::EchoReq => self.write_frame(Kind::EchoRes, &[data]),
            Kind::OptionReq if data == b"exceptions" => {
                self.wants_exceptions = true;
                self.write_frame(Kind::OptionRes, &[data]);
            }
            Kind::OptionReq => self.refuse("UNKNOWN_OPTION", "Server does not recognize given option"),
            // It says that a worker uses no other server, which changes nothing.
            Kind::AllYours => {}
            _ if self.handle_client_packet(kind, data).await? || self.handle_worker_packet(kind, data).await? => {}
            _ => self.refuse("INVALID_COMMAND", "Command not expected"),
        }
        Ok(())
    }

    /// Appends a packet to the output.
    pub(super) fn write_frame(&mut self, kind: Kind, arguments: &[&[u8]]) {
        gearman::write(&mut self.out, kind, arguments);
    }

    /// Appends an ERROR packet to the output.
    pub(super) fn refuse(&mut self, code: &str, text: &str) {
        self.write_frame(Kind::Error, &[code.as_bytes(), text.as_bytes()]);
    }

    /// Refuses the first request if the default user needs a password.
    fn refuse_unauthenticated(&mut self, sends_packets: bool) {
        if sends_packets {
            self.refuse("NOAUTH", "The user default needs a password, which this protocol cannot send");
        } else {
            self.out.extend_from_slice(b"ERR NOAUTH The+user+default+needs+a+password\r\n");
        }
    }

    /// Runs a command. Returns its result or its error reply.
    pub(super) async fn execute(&mut self, args: &[&[u8]]) -> Result<Result<Value, ErrorReply>, End> {
        self.executor.query(args).await.or_ended()
    }

    /// As [`GearmanConnection::execute`], but waits while a slow script runs. For requests that clients do not repeat.
    pub(super) async fn execute_after_script(&mut self, args: &[&[u8]]) -> Result<Result<Value, ErrorReply>, End> {
        loop {
            match self.execute(args).await? {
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
        args: &[&[u8]],
    ) -> Result<Result<&[u8], ErrorReply>, End> {
        self.executor.begin();
        let reply = self.executor.execute_own(args, &mut self.socket).await.or_ended()?;
        Ok(reply.map(|range| &self.executor.replies()[range]))
    }

    /// Runs a command that only reads. What the user may not read is reported as absent, so an error becomes null.
    pub(super) async fn look_up(&mut self, args: &[&[u8]]) -> Result<Value, End> {
        Ok(self.execute_after_script(args).await?.unwrap_or(Value::Null))
    }

    /// A privileged executor for requeuing this connection's jobs, because the user may have lost the permission.
    pub(super) fn system_executor(&mut self) -> Executor {
        let db = self.executor.session().db;
        Executor::privileged(self.executor.server(), db).pinned()
    }

    /// Whether the user may run a command.
    pub(super) fn may(&mut self, args: &[&[u8]]) -> bool {
        may(self.executor.session(), args)
    }

    /// Waits for the commit, then sends the output.
    pub(super) async fn flush(&mut self) -> Result<(), End> {
        if self.out.is_empty() {
            return Ok(());
        }
        // The outcome is unknown, so the connection ends and the client reconnects.
        self.executor.wait_committed().await.map_err(|_| End::Io)?;
        self.socket.send(&self.out, CLIENT_MIN_RATE).await?;
        self.out.clear();
        if IDLE_BUFFER_BYTES_MAX < self.out.capacity() {
            self.out = Vec::new();
        }
        self.executor.begin_turn();
        Ok(())
    }

    /// Waits for the next event and handles it.
    async fn wait_for_event(&mut self, input: &mut Vec<u8>) -> Result<(), End> {
        let (client, server) = (Arc::clone(self.executor.client()), Arc::clone(self.executor.server()));
        let (mailbox, next_deadline) = (Arc::clone(&self.mailbox), self.worker.next_deadline());
        // The idle timeout does not apply to such a connection.
        let waits = self.worker.is_active() || mailbox.awaits_jobs();
        let is_between = input.is_empty() && !self.worker.has_jobs();
        let (socket, sleeping) = (&mut self.socket, self.worker.sleep.as_ref());
        let next_event = async {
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
                match next_deadline {
                    Some(at) => sleep_until(at).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                () = mailbox.filled() => Ok(Event::Packets),
                outcome = job => Ok(Event::Job(outcome)),
                received = socket.read_more(input, READ_BYTES, None) => match received? {
                    Received::Bytes(_) | Received::TimedOut => Ok(Event::Nothing),
                },
                () = clock => Ok(Event::Nothing),
                () = client.await_stop(), if is_between => Err(End::Killed),
            }
        };
        let event = if waits {
            // CLIENT UNBLOCK changes nothing: the protocol has no answer for it.
            client.blocked(next_event).await.unwrap_or(Ok(Event::Nothing))?
        } else {
            next_event.await?
        };
        match event {
            Event::Nothing => {}
            Event::Packets => {
                let token = mailbox.drain_into(&mut self.out);
                self.executor.depend_on(token);
            }
            Event::Job(outcome) => {
                self.worker.sleep = None;
                let outcome = outcome.ok_or(End::Killed)?;
                self.wake_worker(outcome);
            }
        }
        self.check_timers().await
    }
}
