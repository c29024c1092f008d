//! What the session of a proxied connection needs from its leader (ADR 0074): the client's login, and receipts for its writes.
//!
//! A session is one long call. Each of its receipts has pairs of replies: a number that the session has chosen for the write,
//! and its result.
//!
//! Deliberately not here: fencing. The protocol stops a session before it reads that session's receipts.

use crate::Server;
use crate::executor::{CallError, Executor, Transport};
use crate::protocol::Proxied;
use crate::socket::End;
use engine::receipts::Receipts;
use routing::call::{Answer, Outcome};
use routing::ticket::Question;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use wire::reply::{Protocol, Reply};
use wire::value::Value;

pub use routing::ticket::Ticket;

/// Why the writes of an earlier session cannot be listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResolveError {
    /// No leader of the shard has answered.
    NotLeader,
    /// The log no longer has them, or a receipt lacks its replies.
    Unknown,
}

impl Server {
    /// The reply of each write that [`write_with_receipt`] has committed after the ticket's horizon, by its number.
    ///
    /// The ticket is of `shard`. If the database has moved here since, its receipts have stayed in that shard's log.
    pub async fn writes_of(self: &Arc<Self>, shard: u32, ticket: Ticket) -> Result<BTreeMap<u64, i64>, ResolveError> {
        let question = Question::Resolve(ticket);
        let bytes = if shard == self.shard() {
            self.answer_about_ticket(question).await
        } else {
            self.router().ask_about_ticket(shard, question).await
        };
        let bytes = bytes.ok_or(ResolveError::NotLeader)?;
        let answer = Answer::decode(bytes, 0).ok().filter(|answer| answer.outcome != Outcome::Unknown);
        let answer = answer.ok_or(ResolveError::Unknown)?;
        let mut start = 0;
        let mut integer = |end| Value::of_reply(&answer.replies[std::mem::replace(&mut start, end)..end]).integer();
        let (pairs, _) = answer.ends.as_chunks::<2>();
        Ok(pairs.iter().map(|[number, reply]| (integer(*number) as u64, integer(*reply))).collect())
    }
}

impl Proxied {
    /// A pinned executor with the user that the first node has authenticated. It is logged out if that user is missing here.
    pub fn executor(&self, protocol: &'static str) -> Executor {
        let mut executor = Executor::new(Arc::clone(&self.server), Arc::clone(&self.client), protocol).pinned();
        self.login.apply_login(&self.server, executor.session());
        executor.session().client_node.clone_from(&self.login.node);
        executor.update_registry();
        executor
    }
}

/// Waits until this node's leadership in `epoch` has ended.
pub async fn await_epoch_end(server: &Server, epoch: node::cluster::LeaderEpoch) {
    match &server.node.cluster {
        Some(cluster) => cluster.await_epoch_end(epoch).await,
        None => std::future::pending().await,
    }
}

/// Runs a command whose reply is an integer. If it changes anything, it leaves a receipt with `number`.
pub async fn write_with_receipt(
    executor: &mut Executor,
    ticket: Ticket,
    number: u64,
    args: &[&[u8]],
) -> Result<i64, CallError> {
    write_after(executor, ticket, &[number as i64], args).await
}

/// As [`write_with_receipt`], but the receipt has `result` for `number`. The command's own reply gets the number 0.
pub async fn write_with_result(
    executor: &mut Executor,
    ticket: Ticket,
    (number, result): (u64, i64),
    args: &[&[u8]],
) -> Result<(), CallError> {
    write_after(executor, ticket, &[number as i64, result, 0], args).await.map(drop)
}

/// Runs a command whose receipt begins with `integers`.
async fn write_after(
    executor: &mut Executor,
    ticket: Ticket,
    integers: &[i64],
    args: &[&[u8]],
) -> Result<i64, CallError> {
    executor.begin();
    let mut receipts = Receipts::new(ticket.call, ticket.horizon.term, Arc::default());
    for integer in integers {
        Reply::new(&mut executor.out, Protocol::Resp3).integer(*integer);
        receipts.add_reply(executor.out.len());
    }
    executor.session.receipts = Some(Box::new(receipts));
    let reply = executor.execute_own(args, &mut Unwatched).await;
    executor.session.receipts = None;
    Ok(Value::of_reply(&executor.out[reply?]).integer())
}

/// A write that waits for the end of a pause runs even if its client has disconnected.
struct Unwatched;

impl Transport for Unwatched {
    fn poll_disconnect(&mut self, _: &mut Context<'_>) -> Poll<End> {
        Poll::Pending
    }
}
