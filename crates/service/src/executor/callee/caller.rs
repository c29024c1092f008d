//! The caller of a call, as its callee sees it: it may cancel the call, and it takes the answer.
//!
//! ```text
//! answer: Continues ─► NextPart ─► answer: Continues ─► … ─► NextPart ─► answer: Ran
//! ```
//! A large reply to a remote client is sent in parts, each when the client has read the one before. So neither node holds a copy of it,
//! and a slow client delays no other.

use crate::executor::{Executor, Transport};
use crate::socket::End;
use engine::Session;
use journal::Position;
use net::future::BoxFuture;
use net::rpc::Responder;
use routing::call::{Answer, Call, Outcome};
use std::task::{Context, Poll, Waker};

/// Replies up to this size are sent whole, so that a failover cannot interrupt them.
const WHOLE_BYTES_MAX: usize = 4 << 20;
const PART_BYTES: usize = 1 << 20;

pub(super) struct Caller<'c> {
    pub(super) outcome: Outcome,
    /// Where each reply ends that has not been sent.
    pub(super) ends: Vec<usize>,
    /// `None` once the call is canceled.
    cancel: Option<BoxFuture<'c, ()>>,
    /// `None` for a call of this node, and after the caller has gone.
    responder: Option<Responder>,
    /// The next answer begins with a horizon.
    wants_horizon: bool,
    takes_parts: bool,
    has_sent_parts: bool,
    /// The end of the journal when the call began, and the term, if the caller wants that.
    begun_at: Position,
    first_term: Option<u64>,
}

impl Transport for Caller<'_> {
    fn poll_disconnect(&mut self, ctx: &mut Context<'_>) -> Poll<End> {
        self.cancel.take_if(|canceled| canceled.as_mut().poll(ctx).is_ready());
        if self.cancel.is_none() { Poll::Ready(End::Closed) } else { Poll::Pending }
    }

    fn has_closed(&mut self, ctx: &mut Context<'_>) -> bool {
        self.poll_disconnect(ctx).is_ready()
    }

    fn send_part<'f>(&'f mut self, executor: &'f mut Executor) -> BoxFuture<'f, Result<(), End>> {
        Box::pin(async move {
            executor.pass_gate().await.map_err(|_| End::Io)?;
            // Only a read is sent early, and no command follows it.
            executor.session.receipts = None;
            let rest = self.send_full_parts(executor, PART_BYTES).await?;
            self.send_and_wait(executor, rest).await
        })
    }
}

impl<'c> Caller<'c> {
    pub(super) fn local(cancel: BoxFuture<'c, ()>) -> Caller<'c> {
        Caller {
            outcome: Outcome::Refused,
            ends: Vec::new(),
            cancel: Some(cancel),
            responder: None,
            wants_horizon: false,
            takes_parts: false,
            has_sent_parts: false,
            begun_at: Position::ZERO,
            first_term: None,
        }
    }

    pub(super) fn remote(responder: Responder, wants_horizon: bool, cancel: BoxFuture<'c, ()>) -> Caller<'c> {
        Caller { responder: Some(responder), wants_horizon, ..Caller::local(cancel) }
    }

    /// Whether the caller no longer wants the call to run.
    pub(super) fn is_canceled(&mut self) -> bool {
        self.has_closed(&mut Context::from_waker(Waker::noop()))
    }

    /// Notes the state before the first command.
    pub(super) fn begin(&mut self, call: &Call, executor: &mut Executor) {
        let journal = &executor.server.node.journal;
        // The client's earlier writes end before this position, also those at level ONE. WAIT counts the copies of that.
        self.begun_at = if call.is_quick { Position::ZERO } else { journal.effects_end() };
        executor.session.written = self.begun_at;
        self.first_term = call.wants_term.then(|| journal.term());
        self.takes_parts = call.takes_parts && executor.connection.remote.is_some();
    }

    pub(super) fn has_written(&self, session: &Session) -> bool {
        session.written != self.begun_at
    }

    pub(super) fn has_sent_parts(&self) -> bool {
        self.has_sent_parts
    }

    fn answer(&mut self, executor: &Executor, outcome: Outcome, replies: Vec<u8>) -> Answer {
        debug_assert!(self.ends.is_sorted(), "replies keep the order of their commands");
        let session = &executor.session;
        let version = self.has_written(session).then_some(session.written_version);
        // If the term changes during the call, a write counts as the earlier term's, and a WAIT as the later one's.
        let term =
            self.first_term.map(|first| if version.is_some() { first } else { executor.server.node.journal.term() });
        Answer {
            outcome,
            db: session.db,
            version,
            ends: std::mem::take(&mut self.ends),
            replies,
            term,
            copy_promise: None,
        }
    }

    /// The answer of a call that has passed the gate.
    pub(super) fn take_answer(&mut self, executor: &mut Executor) -> Answer {
        if self.outcome == Outcome::Unknown {
            self.ends.clear();
        }
        let mut replies = std::mem::take(&mut executor.out);
        if self.outcome != Outcome::NoScript {
            replies.truncate(self.ends.last().copied().unwrap_or(0));
        }
        self.answer(executor, self.outcome, replies)
    }

    /// Whether the answer needs [`Caller::send_large`].
    pub(super) fn is_large(&self, executor: &Executor) -> bool {
        let is_large = executor.scratch.apart.bytes() != 0 || WHOLE_BYTES_MAX < executor.out.len();
        is_large && self.takes_parts && self.outcome == Outcome::Ran
    }

    /// Sends an answer to another node.
    pub(super) fn send(&mut self, executor: &Executor, answer: &Answer) {
        let horizon = std::mem::take(&mut self.wants_horizon).then(|| executor.server.horizon());
        if let Some(responder) = self.responder.take() {
            responder.send_with(answer.replies.len(), |out| answer.put(horizon, out));
        }
    }

    /// Tells the caller that its ticket is out of date.
    pub(super) fn send_horizon(&mut self, executor: &Executor) {
        let horizon = executor.server.horizon();
        if let Some(responder) = self.responder.take() {
            responder.send_with(0, |out| horizon.put(out));
        }
    }

    /// Sends the answer of a call whose last reply is large.
    pub(super) async fn send_large(&mut self, executor: &mut Executor) {
        self.ends.pop();
        let is_whole = executor.out.len() + executor.scratch.apart.bytes() <= WHOLE_BYTES_MAX;
        if let Ok(rest) = self.send_full_parts(executor, if is_whole { WHOLE_BYTES_MAX } else { PART_BYTES }).await {
            self.ends.push(rest.len());
            let answer = self.answer(executor, Outcome::Ran, rest);
            self.send(executor, &answer);
        }
    }

    /// Takes the replies, of which `ends` lacks the last one. Sends all parts but the final one, and returns that.
    async fn send_full_parts(&mut self, executor: &mut Executor, part_bytes: usize) -> Result<Vec<u8>, End> {
        let out = std::mem::take(&mut executor.out);
        let apart = executor.scratch.apart.take();
        let mut done = self.ends.last().copied().unwrap_or(0);
        let mut part = out[..done].to_vec();
        let mut room = part_bytes;
        let mut pieces: Vec<&[u8]> = Vec::new();
        for (place, string) in &apart {
            pieces.extend([&out[std::mem::replace(&mut done, *place)..*place], &string[..]]);
        }
        pieces.push(&out[done..]);
        for mut piece in pieces {
            while let Some((head, rest)) = piece.split_at_checked(room).filter(|(_, rest)| !rest.is_empty()) {
                part.extend_from_slice(head);
                self.send_and_wait(executor, std::mem::take(&mut part)).await?;
                piece = rest;
                room = part_bytes;
            }
            part.extend_from_slice(piece);
            room -= piece.len();
        }
        executor.scratch.memory.release();
        Ok(part)
    }

    /// Sends a part, and waits until the next one is asked for.
    async fn send_and_wait(&mut self, executor: &mut Executor, part: Vec<u8>) -> Result<(), End> {
        let request = executor.connection.remote.as_ref().ok_or(End::Io)?.expect_request();
        self.has_sent_parts = true;
        self.ends.push(part.len());
        let answer = self.answer(executor, Outcome::Continues, part);
        self.send(executor, &answer);
        drop(answer);
        self.responder = Some(executor.client.unless_aborted(request).await.ok_or(End::Killed)?.map_err(|_| End::Io)?);
        Ok(())
    }
}
