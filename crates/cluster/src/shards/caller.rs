//! Sends a call to the leader of its shard.
//!
//! Invariant: a call is never repeated here. If its answer is lost, only its receipts can tell what it has done (`tickets.rs`).

use super::ShardManager;
use crate::member::coordinator::Coordinator;
use engine::level::Level;
use futures_util::FutureExt;
use net::future::BoxFuture;
use net::rpc::{Body, Kind, Request};
use placement::NodeId;
use replication::MemberId;
use routing::call::{Answer, Call, Failure, Outcome};
use routing::ticket::Ticket;
use service::Server;
use service::executor;
use service::shards::LEADER_WAIT_MAX;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How often a caller checks whether the node that it waits for still leads.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A former leader that still runs answers within this time.
const FORMER_LEADER_TIME: Duration = Duration::from_millis(20);
/// The time for connecting to a node.
pub(super) const SEND_TIME_MAX: Duration = Duration::from_secs(2);
/// A call is given up if its node has not reported for this long.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Why a call has no answer.
pub(super) enum Lost {
    /// Nothing ran.
    NotSent,
    /// The connection has broken, or another node leads.
    Interrupted,
    /// No leader has been heard from for long.
    Silent,
    /// See [`Failure::NoRoom`].
    NoRoom,
}

impl From<std::io::Error> for Lost {
    fn from(error: std::io::Error) -> Lost {
        if error.kind() == std::io::ErrorKind::OutOfMemory { Lost::NoRoom } else { Lost::Interrupted }
    }
}

impl From<Lost> for Failure {
    fn from(lost: Lost) -> Failure {
        match lost {
            Lost::NotSent => Failure::NotSent,
            Lost::Interrupted => Failure::Unknown,
            Lost::Silent => Failure::Silent,
            Lost::NoRoom => Failure::NoRoom,
        }
    }
}

/// Runs a call on this node. Returns `None` if its ticket is out of date.
async fn run(server: &Arc<Server>, call: &Call, ticket: Option<Ticket>, cancel: BoxFuture<'_, ()>) -> Option<Answer> {
    let (_admission, receipts) = match ticket {
        Some(ticket) => Some(server.admit_call(ticket)?).unzip(),
        None => (None, None),
    };
    Some(executor::run_call(Arc::clone(server), call, receipts, cancel).await)
}

/// The request for a call.
fn body_of(call: &Call, ticket: Option<Ticket>) -> Body {
    match &call.large {
        Some(large) => Body::in_pieces(call.encode(ticket), large.encoded_bytes(), Arc::clone(large).pieces()),
        None => call.encode(ticket).into(),
    }
}

/// The replica that is to run a call.
pub(super) enum Callee {
    Local(Arc<Server>),
    Remote(NodeId),
}

impl ShardManager {
    /// Has a shard run commands: on this node if it can, or else on its leader. Returns that node, too. When `cancel` is
    /// ready, a blocking command stops waiting, and any other is refused unless it has begun.
    pub(crate) async fn call(&self, call: &Call, cancel: BoxFuture<'_, ()>) -> Result<(NodeId, Answer), Failure> {
        let coordinator = self.coordinator().map_err(|_| Failure::NotSent)?;
        #[cfg(debug_assertions)]
        coordinator.server.reach(call.client, call.shard, || net::faults::Step::Send(call.describe())).await;
        let me = coordinator.cluster().me().0;
        let may_run = |server: &Arc<Server>| {
            !server.must_forward()
                || (call.reads_anywhere
                    && server.is_readable()
                    && self.map().share_of(call.shard) == Some(server.node.keyspace.share()))
        };
        let (node, callee) = if let Some(server) = self.server_of(call.shard).filter(may_run) {
            (me, Callee::Local(server))
        } else {
            let node = self.leader_of(call.shard).filter(|node| *node != me).ok_or(Failure::NotSent)?;
            (node, Callee::Remote(node))
        };
        // A write at the level ONE is answered before it is committed, so a receipt would promise nothing more.
        let mut ticket = None;
        if call.leaves_receipts && !call.reads_anywhere && call.level != Level::One && coordinator.server.has_receipts()
        {
            ticket = Some(self.issue_ticket(&coordinator, &callee, call.shard).await.ok_or(Failure::NotSent)?);
        }
        let issued = ticket;
        let answer = self.send(&coordinator, &callee, call, &mut ticket, cancel).await;
        // Otherwise the leader would look for the receipts of another call, and this one could run twice.
        let identity = |ticket: Ticket| (ticket.call, ticket.horizon.term, ticket.horizon.fence);
        assert!(ticket.map(identity) == issued.map(identity), "a renewal changes only the index of a ticket");
        match (answer, ticket) {
            (Ok(Answer { outcome: Outcome::Unknown, .. }) | Err(Lost::Interrupted), Some(ticket)) => {
                let resolved = Box::pin(timeout(LEADER_WAIT_MAX, self.resolve(call, ticket))).await;
                resolved.ok().flatten().ok_or(Failure::Unknown)
            }
            (answer, _) => Ok((node, answer?)),
        }
    }

    /// Sends a call once, and waits for its answer. The prompt answer to a quick call needs no timer.
    async fn send(
        &self,
        coordinator: &Coordinator,
        callee: &Callee,
        call: &Call,
        ticket: &mut Option<Ticket>,
        mut cancel: BoxFuture<'_, ()>,
    ) -> Result<Answer, Lost> {
        if ticket.is_some() {
            assert!(call.leaves_receipts, "a call with a ticket leaves receipts");
        }
        if !call.may_block && cancel.as_mut().now_or_never().is_some() {
            return Err(Lost::NotSent);
        }
        let node = match callee {
            Callee::Local(server) => {
                assert!(server.shard() == call.shard, "a call runs in a replica of its own shard");
                let ran = pin!(run(server, call, *ticket, cancel));
                let me = coordinator.cluster().me().0;
                return self.renewing((me, callee), call.shard, ticket, ran).await.ok_or(Lost::NotSent);
            }
            Callee::Remote(node) => *node,
        };
        let kind = if ticket.is_some() { Kind::TicketedCall } else { Kind::Call };
        let sent = if let Some(connection) = coordinator.connections.find(node, kind).filter(|_| call.large.is_none()) {
            connection.send(kind, call.commands.len(), |out| call.put(*ticket, out)).ok()
        } else {
            tokio::select! {
                biased;
                () = &mut cancel, if !call.may_block => None,
                sent = Box::pin(self.send_while_leading(coordinator, (call.shard, node), kind, body_of(call, *ticket))) => sent,
            }
        };
        let mut request = sent.ok_or(Lost::NotSent)?;
        let prompt = if call.is_quick { request.prompt_answer().await } else { None };
        let answered = if let Some(answer) = prompt {
            answer.map_err(Lost::from)
        } else {
            let may_leave = ticket.is_some() || call.is_repeatable;
            let answer =
                Box::pin(self.await_answer(&coordinator.server, (call.shard, node), may_leave, &mut request, cancel));
            self.renewing((node, callee), call.shard, ticket, answer).await
        };
        let (bytes, copy_promise) = match request.take_parked().filter(|_| !call.is_repeatable) {
            Some(parked) => {
                let (bytes, copy_promise) = Box::pin(parked.load()).await.ok_or(Lost::Interrupted)?;
                (bytes, Some(copy_promise))
            }
            None if !call.is_repeatable && matches!(answered, Err(Lost::NoRoom)) => return Err(Lost::Interrupted),
            None => (answered?, request.take_copy_promise()),
        };
        let start = if ticket.is_some() { self.horizons.take_from(call.shard, node, &bytes)? } else { 0 };
        let answer = Answer::decode(bytes, start).map_err(|_| Lost::Interrupted)?;
        Ok(Answer { copy_promise: copy_promise.map(Arc::new), ..answer })
    }

    /// Sends a request to the leader of a shard. Returns `None` if it cannot be reached, or another node leads first.
    pub(super) async fn send_while_leading(
        &self,
        coordinator: &Coordinator,
        (shard, node): (u32, NodeId),
        kind: Kind,
        body: Body,
    ) -> Option<Request> {
        tokio::select! {
            biased;
            sent = timeout(SEND_TIME_MAX, coordinator.send(node, kind, body)) => sent.ok()?.ok(),
            () = self.await_successor(shard, node) => None,
        }
    }

    /// Waits for an answer that may take long. With `may_leave`, a new leader knows what the call has done, or that does not matter.
    async fn await_answer(
        &self,
        main: &Server,
        (shard, node): (u32, NodeId),
        may_leave: bool,
        request: &mut Request,
        mut cancel: BoxFuture<'_, ()>,
    ) -> Result<Vec<u8>, Lost> {
        let (mut is_canceled, mut is_slow, mut was_replaced) = (false, false, false);
        let mut led_at = tokio::time::Instant::now();
        loop {
            let answer = async { if is_slow { Some(request.answer().await) } else { request.prompt_answer().await } };
            let replaced = async {
                self.await_successor(shard, node).await;
                sleep(FORMER_LEADER_TIME).await;
            };
            tokio::select! {
                biased;
                answer = answer => match answer {
                    Some(answer) => return answer.map_err(Lost::from),
                    None => is_slow = true,
                },
                () = &mut cancel, if !is_canceled => {
                    is_canceled = true;
                    request.cancel();
                }
                () = replaced, if is_slow && may_leave => return Err(Lost::Interrupted),
                () = async { sleep(CHECK_INTERVAL).await }, if is_slow => {
                    let is_replaced = self.leader_of(shard).is_some_and(|leader| leader != node);
                    if std::mem::replace(&mut was_replaced, is_replaced) && is_replaced {
                        return Err(Lost::Interrupted);
                    }
                    if main.has_quorum() {
                        led_at = tokio::time::Instant::now();
                    }
                    // A cluster with one shard sends no reports.
                    if SILENCE_MAX < if shard == 0 { led_at.elapsed() } else { self.silence_of(node) } {
                        return Err(Lost::Silent);
                    }
                }
            }
        }
    }

    /// Waits until another node than `node` is known to lead a shard.
    pub(super) async fn await_successor(&self, shard: u32, node: NodeId) {
        if let Some(coordinator) = self.coordinator().ok().filter(|_| shard == 0) {
            coordinator.cluster().await_new_leader(MemberId(node)).await;
            return;
        }
        let mut changes = self.subscribe();
        while self.leader_of(shard).is_none_or(|leader| leader == node) {
            changes.changed().await.expect("the sender lives as long as the map");
        }
    }

    /// Has `node` forget the keys that a client watches there.
    pub(crate) fn unwatch(&self, node: NodeId, token: u64) {
        if self.watches.lock().remove(&token).is_none() {
            self.coordinator()
                .iter()
                .for_each(|coordinator| coordinator.connections.notify(node, Kind::Unwatch, token));
        }
    }
}
