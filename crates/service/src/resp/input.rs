//! Receives bytes: makes room for them, and lets keys share the buffer that holds a large argument.
//!
//! ```text
//! read ─► input ─► shared while its commands run ─► taken back, unless a key now refers to it
//! ```
//!
//! Deliberately not here: parsing (`wire::request`), and reading while a command waits (`socket/read_ahead.rs`).
//!
//! Invariant: bytes that a key refers to are never overwritten. Bytes that follow them go to a new buffer.

use super::batch::Batch;
use super::stop::is_in_multi;
use super::{Connection, output};
use crate::executor::IDLE_BUFFER_BYTES_MAX;
use crate::socket::End;
use clients::statistics::Counter;
use config::SettingId;
use engine::room::NO_MEMORY;
use keyspace::SHARED_BYTES_MIN;
use net::stream::READ_BYTES;
use std::future::poll_fn;
use std::ops::Deref;
use std::sync::Arc;
use std::task::Poll;

const QUERY_LIMIT: SettingId = SettingId::of("client-query-buffer-limit");
/// Bytes requested after reads that filled the buffer. More commands at a time share a sync.
const READ_BYTES_MAX: usize = IDLE_BUFFER_BYTES_MAX;
/// Once one eighth of an announced argument has arrived, there is room for all of it.
const PREALLOCATE_DIVISOR: usize = 8;

/// The input while its commands run.
pub(super) enum SharedInput {
    /// Small input: no key can share it.
    Own(Vec<u8>),
    /// Large input: keys may share it.
    Shared(Arc<Vec<u8>>),
}

impl Deref for SharedInput {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            SharedInput::Own(input) => input,
            SharedInput::Shared(input) => input,
        }
    }
}

/// For how many of the missing bytes there must be room.
fn room_for(come: usize, bytes_missing: usize) -> usize {
    if bytes_missing / PREALLOCATE_DIVISOR <= come { bytes_missing } else { bytes_missing.min(come.max(READ_BYTES)) }
}

impl Connection {
    /// Takes the input out before its commands run, and lets keys share it if it may hold a large argument.
    #[inline]
    pub(super) fn share_input(&mut self) -> SharedInput {
        let input = std::mem::take(&mut self.input);
        if input.len() < SHARED_BYTES_MIN {
            return SharedInput::Own(input);
        }
        let input = Arc::new(input);
        self.executor.scratch.source = Some(Arc::clone(&input));
        SharedInput::Shared(input)
    }

    /// Puts the input back after its commands have run. If a key shares it now, only the unprocessed rest is copied
    /// back.
    #[inline]
    pub(super) fn reclaim_input(&mut self, input: SharedInput) -> Vec<u8> {
        match input {
            SharedInput::Own(input) => input,
            SharedInput::Shared(input) => {
                self.executor.scratch.source = None;
                Arc::try_unwrap(input).unwrap_or_else(|shared| {
                    self.input_memory.force(shared.len() - self.done);
                    shared[std::mem::take(&mut self.done)..].to_vec()
                })
            }
        }
    }

    /// Reads what has arrived, after making room for `bytes_missing`. Waiting pushes come first.
    pub(super) async fn read(&mut self, bytes_missing: usize, batch: &mut Batch) -> Result<(), End> {
        let may_be_large = budget::UNCOUNTED_BYTES_MAX < self.input.len() + bytes_missing + self.input_memory.bytes();
        if may_be_large || self.executor.session.transaction.is_some() {
            Box::pin(self.reserve_input(bytes_missing, batch)).await?;
        }
        self.make_room(bytes_missing);
        let (query_bytes, free_bytes) = (self.input.len(), self.input.capacity() - self.input.len());
        self.executor.client.set_buffers(query_bytes, free_bytes, self.executor.out.len());
        let queued_bytes =
            self.executor.session.transaction.as_ref().map_or(0, |transaction| transaction.queued_bytes());
        let bytes = query_bytes + queued_bytes;
        if self.executor.server.settings.query_bytes_max() < bytes
            && Box::pin(self.leader_limit(QUERY_LIMIT, bytes as u64)).await < bytes
        {
            self.executor.server.statistics.count(Counter::QueryLimitReached, 1);
            let client = self.executor.client.id();
            tracing::warn!(client, "connection closed: its commands exceed client-query-buffer-limit");
            return Err(End::OverLimit);
        }
        let (client, socket, input) = (&self.executor.client, &mut self.link.0, &mut self.input);
        let is_between = input.is_empty() && !is_in_multi(&self.executor.session);
        let count = poll_fn(|ctx| {
            // The rest of an overdue pipeline gets errors.
            let told = |is_killed: bool| match (is_killed && !client.is_overdue(), client.feed.is_waiting()) {
                (true, _) => Poll::Ready(Err(End::Killed)),
                (false, true) => Poll::Ready(Ok(None)),
                (false, false) => Poll::Pending,
            };
            if let Poll::Ready(told) = told(client.was_killed()) {
                return Poll::Ready(told);
            }
            match socket.poll_receive(ctx, input) {
                Poll::Ready(read) => Poll::Ready(read.map(Some).map_err(End::from)),
                Poll::Pending if socket.stream.forwarded().is_some_and(|stream| stream.is_recalled()) => {
                    Poll::Ready(Err(End::HandBack))
                }
                Poll::Pending if client.is_quiet() && (is_between || client.was_killed()) => {
                    Poll::Ready(Err(End::Killed))
                }
                // Pushes that arrive from here on wake this task.
                Poll::Pending => told(client.is_killed(ctx)),
            }
        })
        .await?;
        let Some(count) = count else {
            self.executor.take_feed();
            return Ok(());
        };
        if count == 0 {
            return Err(End::Closed);
        }
        Ok(())
    }

    /// Reserves the memory for the next read. If there is none, it discards the queued commands. If that does not help, it sends an
    /// error and ends the connection.
    #[cold]
    async fn reserve_input(&mut self, bytes_missing: usize, batch: &mut Batch) -> Result<(), End> {
        let may_forward = self.executor.session.is_authenticated && self.executor.may_forward_instead();
        if may_forward && (self.done < self.input.len() || self.executor.is_in_transaction()) {
            return self.reserve_call(bytes_missing, batch);
        }
        if self.try_reserve_input(bytes_missing, batch).await {
            return Ok(());
        }
        let client = self.executor.client.id();
        if let Some(open) = self.executor.session.transaction.as_mut().filter(|open| 0 < open.queued_bytes()) {
            tracing::warn!(client, bytes = open.queued_bytes(), "transaction discarded: no memory for its commands");
            open.abort_for(NO_MEMORY);
            self.executor.client.set_transaction(Some(open));
            if self.try_reserve_input(bytes_missing, batch).await {
                return Ok(());
            }
        }
        tracing::warn!(client, "connection closed: its request needs more memory than maxmemory-clients has left");
        (self.input, self.executor.session.transaction, *batch) = (Vec::new(), None, Batch::default());
        self.input_memory.force(0);
        self.executor.reply_error(budget::NO_MEMORY);
        output::flush(&mut self.executor, &mut self.link.0).await?;
        self.link.0.linger().await?;
        Err(End::OverLimit)
    }

    /// The memory of the unfinished command and of the transaction.
    fn held_bytes(&self, batch: &mut Batch) -> usize {
        let come = self.input.len() - self.done;
        let transaction_bytes = self.executor.session.transaction.as_ref().map_or(0, |open| open.needed_bytes());
        come + batch.positions_bytes(0 < come) + transaction_bytes
    }

    async fn try_reserve_input(&mut self, bytes_missing: usize, batch: &mut Batch) -> bool {
        let come = self.input.len() - self.done;
        let held = self.held_bytes(batch);
        // A command that can never fit is refused before it arrives.
        let ahead = if self.input_memory.could_fit(held + bytes_missing) {
            room_for(come, bytes_missing)
        } else {
            bytes_missing
        };
        let fits = clients::reserve(&mut self.input_memory, held + ahead).await;
        if fits {
            self.shrink_input(come + ahead);
        }
        fits
    }

    /// Reserves the memory for a command that will be sent in a call. If there is none, the leader must receive it itself.
    fn reserve_call(&mut self, bytes_missing: usize, batch: &mut Batch) -> Result<(), End> {
        let come = self.input.len() - self.done;
        let (held, ahead) = (self.held_bytes(batch), room_for(come, bytes_missing));
        if !self.input_memory.could_fit(held + bytes_missing) || !self.input_memory.try_resize(held + ahead) {
            return Err(End::NotLeader);
        }
        self.shrink_input(come + ahead);
        Ok(())
    }

    /// Replaces a buffer that is much larger than `bytes`.
    fn shrink_input(&mut self, bytes: usize) {
        if IDLE_BUFFER_BYTES_MAX.max(bytes) < self.input.capacity() / 4 {
            self.input = self.input[std::mem::take(&mut self.done)..].to_vec();
        }
    }

    /// Moves an unfinished command to the front and grows the buffer. The buffer at most doubles until one eighth of
    /// the announced bytes has arrived, so that an announcement alone costs no memory. Then it grows to its final size
    /// at once, because each step copies.
    fn make_room(&mut self, bytes_missing: usize) {
        let capacity = self.input.capacity();
        let is_full = READ_BYTES <= self.input.len() && self.input.len() == capacity;
        if self.done > 0 {
            self.input.drain(..self.done);
            self.done = 0;
        }
        if self.input.is_empty() && self.executor.frees(&self.input, READ_BYTES) {
            self.input = Vec::new();
            if self.executor.client.is_frugal() {
                self.executor.scratch.free_buffers();
            }
        }
        let come = self.input.len();
        // The last bytes of a large argument must not double its buffer.
        let wanted = room_for(come, bytes_missing).max(if come < SHARED_BYTES_MIN { READ_BYTES / 2 } else { 1 });
        if self.input.capacity() - come < wanted {
            self.input.reserve(wanted.max(READ_BYTES));
        } else if is_full && capacity < READ_BYTES_MAX {
            self.input.reserve_exact(READ_BYTES_MAX - come);
        }
    }
}
