//! One RESP connection: it receives commands, runs them and sends their replies.
//!
//! ```text
//! read ─► every whole command in the buffer: resolve, run ─► gate ─► write ─► read …
//! ```
//!
//! Each connection is one task. Commands run on that task, under the locks of their partitions; nothing is passed to another
//! thread. While a client does not read its replies, the connection runs no further commands: at most
//! `REPLIES_BYTES_MAX` and one more reply wait in memory. It still receives them (`socket/read_ahead.rs`).
//!
//! | file | what it does |
//! |---|---|
//! | `resp/batch.rs` | parses several commands at once |
//! | `resp/input.rs`, `resp/output.rs` | receives bytes, sends replies |
//! | `resp/login.rs` | admits a connection beyond `maxclients` |
//! | `resp/forward.rs` | forwards the connection to the leader, or hands it back |
//! | `resp/handoff.rs` | what goes along if the connection has state |
//! | `resp/stop.rs` | ends the connection after a pipeline, when the node stops |
//! | `resp/debugger.rs` | connects the client to the script debugger |
//!
//! Deliberately not here: running commands (`executor.rs`), accepting connections (`listener.rs`).
//!
//! Invariants: replies leave in the order of their commands. No reply leaves before it has passed the gate.

mod batch;
mod debugger;
mod forward;
mod handoff;
mod input;
mod login;
mod output;
mod stop;

use self::batch::Batch;
use crate::executor::{Executor, Progress, Transport};
use crate::protocol::Accepted;
use crate::socket::{End, Socket};
use clients::statistics::Counter;
use config::SettingId;
use engine::Debugging;
use net::forwarded::ForwardedStream;
use net::future::BoxFuture;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use wire::request::{Limits, Login, Parsed, ProtocolError, RequestParser};

/// Once replies have this many bytes, they are sent, even if further commands are already in the buffer.
const REPLIES_BYTES_MAX: usize = 256 << 10;

/// One RESP connection.
struct Connection {
    executor: Executor,
    link: RespTransport,
    input: Vec<u8>,
    /// The memory of `input`, of the positions of its arguments, and of the transaction.
    input_memory: budget::Reservation,
    /// Bytes of `input` that are processed.
    done: usize,
    parser: RequestParser,
    /// The leader's `proto-max-bulk-len`, while the input has an argument above this node's. Otherwise 0.
    leader_bulk_bytes_max: usize,
    /// How long replies have been held because the node stops.
    held_time: Duration,
}

/// The socket of a RESP connection. Unlike those of other protocols, it takes replies as the executor writes them.
struct RespTransport(Socket);

impl Transport for RespTransport {
    fn poll_disconnect(&mut self, ctx: &mut Context<'_>) -> Poll<End> {
        self.0.poll_disconnect(ctx)
    }

    fn has_closed(&mut self, ctx: &mut Context<'_>) -> bool {
        self.0.has_given_up(ctx)
    }

    fn first_node(&mut self) -> Option<&mut ForwardedStream> {
        self.0.stream.forwarded()
    }

    fn flush<'f>(&'f mut self, executor: &'f mut Executor) -> BoxFuture<'f, Result<(), End>> {
        Box::pin(output::flush(executor, &mut self.0))
    }

    fn take_input<'f>(&'f mut self, input: &'f mut Vec<u8>) -> BoxFuture<'f, Result<(), End>> {
        Box::pin(std::future::poll_fn(|ctx| {
            let polled = self.0.poll_disconnect(ctx);
            self.0.take_read_ahead(input, usize::MAX);
            Poll::Ready(if let Poll::Ready(end) = polled { Err(end) } else { Ok(()) })
        }))
    }

    fn debug<'f>(
        &'f mut self,
        executor: &'f mut Executor,
        debugging: &'f Debugging,
    ) -> BoxFuture<'f, Result<Option<End>, End>> {
        Box::pin(debugger::debug(executor, &mut self.0, debugging))
    }
}

/// What to do when no command in the buffer can run any more.
enum Next {
    /// More bytes are needed.
    NeedsInput {
        /// At least this many.
        bytes_missing: usize,
    },
    /// Send the replies first.
    Flush,
    /// Send the replies, then close.
    Close(End),
}

/// Serves a RESP client until its connection ends.
pub(crate) async fn serve(Accepted { server, port, mut socket, forwarded, .. }: Accepted) {
    let mut executor = Executor::for_resp(Arc::clone(&server), Arc::clone(socket.client()));
    executor.note_peer(port, forwarded.as_ref());
    if let Some(forwarded) = forwarded {
        forwarded.resume(&server, &mut executor.session);
        executor.session.has_first_node = socket.has_first_node();
        executor.update_registry();
        executor.resume_shard_channels();
    }
    executor.begin_pipeline();
    let input = std::mem::take(&mut socket.read_ahead).into();
    let input_memory = executor.client.memory().reservation();
    let link = RespTransport(socket);
    let parser = RequestParser::new();
    let held_time = Duration::ZERO;
    Connection { executor, link, input, input_memory, done: 0, parser, leader_bulk_bytes_max: 0, held_time }
        .serve()
        .await;
}

impl Connection {
    async fn serve(mut self) {
        if self.accept_handoff().is_err()
            || (self.executor.client.is_provisional() && !Box::pin(self.claim_slot()).await)
        {
            return self.link.0.close().await;
        }
        let mut batch = Batch::default();
        let end = loop {
            match self.run_and_reply(&mut batch).await {
                Ok(()) => {}
                Err(end) if end.moves_connection() => {
                    if !Box::pin(self.forward(&mut batch)).await {
                        break End::Forwarded;
                    }
                }
                Err(end) => break end,
            }
        };
        if self.executor.client.feed.has_overrun() {
            self.executor.server.statistics.count(Counter::OutputLimitReached, 1);
        }
        tracing::debug!(client = self.executor.client.id(), ?end, "connection closed");
        self.link.0.close().await;
    }

    /// Runs what is in the buffer, sends the replies and reads more.
    async fn run_and_reply(&mut self, batch: &mut Batch) -> Result<(), End> {
        let mut next = self.run_buffered(batch).await?;
        if self.executor.client.is_stopping() {
            next = Box::pin(self.next_while_stopping(next)).await;
        }
        self.executor.report_modes(&mut self.link);
        if self.executor.has_outdated_listing() {
            Box::pin(self.executor.update_listing()).await;
        }
        output::flush(&mut self.executor, &mut self.link.0).await?;
        match next {
            Next::Flush => {
                tokio::task::yield_now().await;
                Ok(())
            }
            Next::Close(end) => Err(end),
            Next::NeedsInput { bytes_missing } => {
                if self.input.is_empty() {
                    self.leader_bulk_bytes_max = 0;
                    // A stopping connection goes on only if its pipeline does.
                    if self.held_time.is_zero() {
                        self.executor.begin_pipeline();
                    }
                    if self.executor.session.has_first_node && self.may_return() {
                        return Err(End::HandBack);
                    }
                }
                self.read(bytes_missing, batch).await
            }
        }
    }

    /// Runs every command that has arrived whole.
    async fn run_buffered(&mut self, batch: &mut Batch) -> Result<Next, End> {
        let input = self.share_input();
        let next = self.run_batches(&input, batch).await;
        self.input = self.reclaim_input(input);
        if self.done == self.input.len() {
            self.input.clear();
            self.done = 0;
        }
        next
    }

    /// Parses and runs the commands in `input`, batch after batch.
    async fn run_batches(&mut self, input: &[u8], batch: &mut Batch) -> Result<Next, End> {
        let mut moment = self.executor.server.node.moment();
        if self.executor.out.is_empty() {
            self.executor.begin_turn();
            if !self.executor.is_resident() {
                self.executor.set_resident(true);
            }
        }
        let mut timeslice = clients::Timeslice::default();
        loop {
            let stopped_by = self.parse_batch(input, batch);
            let is_diagnosis = batch.is_diagnosis() && self.executor.out.is_empty() && !self.executor.has_pipelined();
            let commands = &batch.commands[..batch.count];
            let (hashed, first_keys) = self.prefetch(input, commands, &mut batch.prefetch);
            self.executor.command.timer = self.executor.server.statistics.timer();
            self.executor.note_freeze();
            let mut has_read_ahead = false;
            for (command, first_key) in commands.iter().zip(first_keys) {
                let args = command.ranges.args(&input[command.start..command.start + command.bytes]);
                self.done = command.start + command.bytes;
                let hashed = hashed.skip(usize::from(*first_key));
                let progress = self.executor.try_execute_hashed(&args, hashed, &command.resolved, &mut moment);
                if !matches!(progress, Progress::Finished) {
                    if progress.needs_disk() && !std::mem::replace(&mut has_read_ahead, true) {
                        self.read_ahead(input, commands);
                    }
                    let ended =
                        pin!(self.executor.finish(progress, args, &command.resolved, &mut moment, &mut self.link))
                            .await;
                    match ended {
                        // The next command may depend on what the first node has kept, such as watched keys.
                        Ok(None) if self.executor.session.has_first_node && self.may_return() => {
                            return Ok(Next::Close(End::HandBack));
                        }
                        Ok(None) => {}
                        Ok(Some(end)) => return Ok(Next::Close(end)),
                        Err(end) if end.moves_connection() => {
                            // The node that goes on with this client begins with this command.
                            self.done = command.start;
                            return Ok(Next::Close(end));
                        }
                        Err(end) => return Err(end),
                    }
                }
                if REPLIES_BYTES_MAX <= self.executor.out.len() + self.executor.scratch.apart.bytes() {
                    debug_assert!(!self.executor.has_pipelined(), "a command with a reply has ended the pipeline");
                    // The commands behind this one are parsed again after the flush.
                    self.parser = RequestParser::new();
                    batch.unfinished = 0;
                    return Ok(Next::Flush);
                }
            }
            self.done = batch.end;
            // A leader whose disk hangs cannot confirm its leadership, but must still report its health.
            if is_diagnosis && self.done == input.len() {
                self.executor.skip_gate();
            }
            if stopped_by.is_some() && self.executor.has_pipelined() {
                self.executor.run_pipelined(&mut self.link).await?;
            }
            match stopped_by {
                None if self.done < input.len() && timeslice.is_over(self.executor.clock_ns()) => {
                    tokio::task::yield_now().await;
                    moment = self.executor.server.node.moment();
                }
                None => {}
                Some(Ok(Parsed::Incomplete { bytes_missing })) => return Ok(Next::NeedsInput { bytes_missing }),
                Some(Ok(Parsed::Command { .. } | Parsed::Empty { .. })) => unreachable!("these do not end a batch"),
                Some(Err(ProtocolError::BulkLength)) if Box::pin(self.adopt_bulk_limit()).await => {
                    self.parser = RequestParser::new();
                    batch.unfinished = 0;
                    return Ok(Next::Flush);
                }
                Some(Err(error)) => {
                    self.executor.reply_error(&format!("ERR {error}"));
                    return Ok(Next::Close(End::Protocol));
                }
            }
        }
    }

    fn limits(&self) -> Limits {
        let login = if self.executor.session.is_authenticated { Login::Done } else { Login::Required };
        let bulk_bytes_max = self.executor.server.settings.bulk_bytes_max().max(self.leader_bulk_bytes_max);
        Limits { bulk_bytes_max, ..Limits::standard(login) }
    }

    /// Adopts the leader's `proto-max-bulk-len`. Returns whether that is higher than the limit so far.
    async fn adopt_bulk_limit(&mut self) -> bool {
        let earlier = self.limits().bulk_bytes_max;
        self.leader_bulk_bytes_max = self.leader_limit(const { SettingId::of("proto-max-bulk-len") }, u64::MAX).await;
        earlier < self.leader_bulk_bytes_max
    }

    /// The leader's value of a limit that the input exceeds on this node; 0 if only this node's value applies.
    async fn leader_limit(&mut self, id: SettingId, needed_bytes: u64) -> usize {
        let Executor { server, session, .. } = &self.executor;
        if !session.is_authenticated || !server.follows_leader_settings(session.db) {
            return 0;
        }
        let since_ns = env::monotonic_ns();
        let bytes_max = server.leader_limit(session.db, id, needed_bytes).await;
        self.executor.note_wait(since_ns, &mut self.link).await;
        bytes_max
    }
}
