//! The executor's API for protocols other than RESP, which translate the replies.
//!
//! ```text
//! parse a request ─► begin ─► execute ─► a reply in RESP3, or a typed error ─► translate ─► wait_committed ─► send
//! ```
//!
//! Deliberately not: a session that clients change. Behind a proxy, requests of many users share one connection. So
//! [`Executor::execute`] refuses commands that act on the connection (`Flags::OF_CONNECTION`).
//!
//! Invariant: no transaction is open between two requests.

use super::resolve::{resolve_composed, resolve_request};
use super::waits::NoSocket;
use super::{CallError, ErrorReply, Executor, IDLE_BUFFER_BYTES_MAX, Progress, Transport};
use crate::socket::End;
use base::SharedBytes;
use clients::statistics::Timer;
use engine::Flags;
use engine::level::Level;
use engine::run::Resolved;
use net::future::BoxFuture;
use std::ops::Range;
use std::sync::Arc;
use wire::args::{Args, ArgsQueue, Ranges};
use wire::value::Value;

/// Most commands of a request that share a call and a commit.
const TOGETHER_COUNT_MAX: usize = 1000;

pub(super) fn ranges_of(args: &[&[u8]]) -> Ranges {
    let mut ranges = Ranges::new();
    ranges.begin_own();
    for arg in args {
        ranges.add(arg);
    }
    ranges
}

impl Executor {
    /// Begins a new request, and discards the replies to the last one.
    #[inline]
    pub fn begin(&mut self) {
        self.command.timer = Timer::default();
        if !self.request.redo.is_clean() {
            self.request.redo.abandon();
        }
        self.out.clear();
        self.scratch.memory.release();
        self.share_large_replies(false);
        self.scratch.source = None;
        self.session.level = Level::Quorum;
        if let Some(routing) = &mut self.routing {
            routing.limit = None;
        }
        if IDLE_BUFFER_BYTES_MAX < self.out.capacity() {
            self.out = Vec::new();
        }
    }

    /// Swaps the buffer of replies, with its contents, for `replies`.
    #[inline]
    pub fn exchange_replies(&mut self, replies: &mut Vec<u8>) {
        std::mem::swap(&mut self.out, replies);
        self.scratch.memory.release();
    }

    /// The time, as [`env::monotonic_ns`] gives it, at which the last command of this request finished; or now, if none
    /// has run.
    #[inline]
    pub fn clock_ns(&self) -> u64 {
        self.command.timer.read_ns().unwrap_or_else(env::monotonic_ns)
    }

    /// The replies to this request's commands, errors included, in the session's protocol.
    #[inline]
    pub fn replies(&self) -> &[u8] {
        &self.out
    }

    /// Sets the buffer that holds large arguments of the following commands, until it is set to `None`. Keys then refer
    /// to that buffer instead of copying the values.
    pub fn lend(&mut self, source: Option<&Arc<Vec<u8>>>) {
        self.scratch.source = source.map(Arc::clone);
    }

    /// Sets whether large strings are left out of the following replies, for [`Executor::take_shared_reply`].
    #[inline]
    pub fn share_large_replies(&mut self, keeps: bool) {
        self.scratch.apart.want(keeps);
        self.scratch.apart.truncate(0);
    }

    /// The first large string that was left out of [`Executor::replies`].
    pub fn take_shared_reply(&mut self) -> Option<SharedBytes> {
        self.scratch.apart.take().into_iter().next().map(|(_, bytes)| bytes)
    }

    /// Runs a command to completion. Returns where its reply is in [`Executor::replies`], so that a large value can be
    /// sent without a copy. While the command waits, `transport` is watched for a disconnect.
    #[inline]
    pub async fn execute(&mut self, args: Args<'_>, transport: &mut dyn Transport) -> Result<Range<usize>, CallError> {
        let resolved = self.resolve(&args)?;
        self.execute_resolved(args, resolved, transport).await
    }

    /// Looks a command up, and refuses it if it acts on the connection.
    fn resolve(&mut self, args: &Args<'_>) -> Result<Resolved, ErrorReply> {
        match resolve_request(args) {
            Ok(resolved) if !resolved.spec.flags.has(Flags::OF_CONNECTION) => Ok(resolved),
            Ok(_) => {
                let name = String::from_utf8_lossy(args.at(0)).to_ascii_lowercase();
                Err(self.reject(args, &format!("ERR '{name}' acts on a connection, which a request does not have")))
            }
            Err(error) => Err(self.reject(args, error.reply())),
        }
    }

    #[cold]
    fn reject(&mut self, args: &Args<'_>, error: &str) -> ErrorReply {
        let start = self.out.len();
        self.refuse(args, error);
        ErrorReply::check(&self.out[start..]).expect_err("a refusal is an error")
    }

    /// As [`Executor::execute`], for a command that was looked up before.
    #[inline]
    pub async fn execute_resolved(
        &mut self,
        args: Args<'_>,
        resolved: Resolved,
        transport: &mut dyn Transport,
    ) -> Result<Range<usize>, CallError> {
        let (start, resolved, mut moment) = (self.out.len(), Ok(resolved), self.moment());
        self.command.timer = self.server.statistics.timer();
        let progress = self.try_execute(&args, &resolved, &mut moment);
        if !matches!(progress, Progress::Finished)
            && let Some(end) = self.finish_boxed(progress, args, &resolved, &mut moment, transport).await?
        {
            return Err(end.into());
        }
        if !self.request.redo.entries.is_empty() {
            Box::pin(self.settle_request(transport)).await?;
        }
        ErrorReply::check(&self.out[start..])?;
        Ok(start..self.out.len())
    }

    /// Passes the gate before the protocol translates the replies, because a failover can replace them.
    async fn settle_request(&mut self, transport: &mut dyn Transport) -> Result<(), End> {
        self.settle(transport).await.map_err(|_| End::Io)?;
        self.mark_settled();
        Ok(())
    }

    /// Runs the commands from `first` on for as long as they can share a call and a commit, and returns their replies, which may
    /// be none. No further call is made once [`Executor::replies`] exceeds `bytes_max`.
    pub async fn execute_together(
        &mut self,
        commands: &ArgsQueue,
        first: usize,
        bytes_max: usize,
        transport: &mut dyn Transport,
    ) -> Result<Vec<Value>, End> {
        if !self.uses_whole_database() {
            return Ok(Vec::new());
        }
        let start = self.out.len();
        let mut moment = self.moment();
        for args in (first..commands.count()).take(TOGETHER_COUNT_MAX).map(|index| commands.args(index)) {
            let resolved = resolve_request(&args);
            if bytes_max < self.out.len() || !resolved.as_ref().is_ok_and(super::route::shares_call) {
                break;
            }
            self.command.timer = self.server.statistics.timer();
            self.request.collects = true;
            let progress = self.try_execute(&args, &resolved, &mut moment);
            self.request.collects = false;
            match progress {
                Progress::Finished => {}
                Progress::NotBegun if self.has_pipelined() => break,
                _ => self.finish_boxed(progress, args, &resolved, &mut moment, transport).await?.map_or(Ok(()), Err)?,
            }
        }
        if self.has_pipelined() {
            self.run_pipelined_up_to(bytes_max, transport).await?;
        } else if !self.request.redo.entries.is_empty() {
            self.settle_request(transport).await?;
        }
        let mut rest = &self.out[start..];
        let mut replies = Vec::new();
        while !rest.is_empty() {
            let bytes = super::route::reply_bytes(rest).ok_or(End::Io)?;
            replies.push(Value::of_reply(&rest[..bytes]));
            rest = &rest[bytes..];
        }
        Ok(replies)
    }

    /// As [`Executor::execute`], for a command that the server has put together. It may act on the connection, as AUTH
    /// does.
    pub fn execute_own<'f>(
        &'f mut self,
        args: &'f [&[u8]],
        transport: &'f mut dyn Transport,
    ) -> BoxFuture<'f, Result<Range<usize>, CallError>> {
        Box::pin(async move {
            let ranges = ranges_of(args);
            let args = ranges.args(&[]);
            let resolved = resolve_composed(&self.session, &args).map_err(|error| self.reject(&args, error.reply()))?;
            self.execute_resolved(args, resolved, transport).await
        })
    }

    /// Runs a command that the server has put together, as a request of its own. Returns the reply in RESP3.
    ///
    /// No socket is watched: a command that waits for the end of a pause runs even if its client has disconnected.
    pub async fn call(&mut self, args: &[&[u8]]) -> Result<&[u8], CallError> {
        self.begin();
        let reply = self.execute_own(args, &mut NoSocket).await?;
        Ok(&self.out[reply])
    }

    /// As [`Executor::call`], but decodes the reply.
    pub async fn query(&mut self, args: &[&[u8]]) -> Result<Value, CallError> {
        self.query_for(args, &mut NoSocket).await
    }

    /// As [`Executor::query`], for the client of `transport`.
    pub async fn query_for(&mut self, args: &[&[u8]], transport: &mut dyn Transport) -> Result<Value, CallError> {
        self.begin();
        let reply = self.execute_own(args, transport).await.map(|reply| Value::of_reply(&self.out[reply]));
        self.scratch.memory.release();
        reply
    }

    /// Runs the commands of a request as one transaction, once the user's quota allows them. Returns where the reply is: an array with
    /// one element for each command.
    ///
    /// # Errors
    /// After an error reply, nothing has changed.
    pub async fn execute_atomic(
        &mut self,
        commands: &ArgsQueue,
        transport: &mut dyn Transport,
    ) -> Result<Range<usize>, CallError> {
        self.await_turns(commands, transport).await?;
        let start = self.out.len();
        let reply = self.execute_transaction(commands, transport).await;
        // The user may be allowed MULTI but not EXEC or DISCARD. The next request may come from another user.
        self.session.transaction = None;
        self.client.set_transaction(None);
        if matches!(&reply, Err(CallError::Ended(end)) if end.moves_connection()) {
            // No command has run, though some were queued.
            self.out.truncate(start);
        }
        reply
    }

    async fn execute_transaction(
        &mut self,
        commands: &ArgsQueue,
        transport: &mut dyn Transport,
    ) -> Result<Range<usize>, CallError> {
        let start = self.out.len();
        self.execute_own(&[b"MULTI"], transport).await?;
        for index in 0..commands.count() {
            self.execute(commands.args(index), transport).await?;
        }
        self.out.truncate(start);
        self.execute_own(&[b"EXEC"], transport).await
    }
}
