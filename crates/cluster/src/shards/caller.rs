//! Sends a call to the leader of its shard, and runs the calls that arrive.
//!
//! Invariant: a call is never repeated here. If its answer is lost, only its receipts can tell what it has done (`tickets.rs`).

use super::ShardManager;
use crate::member::coordinator::Coordinator;
use engine::level::Level;
use net::future::BoxFuture;
use net::rpc::Kind;
use placement::NodeId;
use replication::MemberId;
use routing::call::{Answer, Call, Failure};
use routing::ticket::Ticket;
use service::Server;
use service::executor::{self, Link};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// How often a caller checks whether the node that it waits for still leads.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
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
}

impl From<Lost> for Failure {
    fn from(lost: Lost) -> Failure {
        if matches!(lost, Lost::NotSent) { Failure::NotSent } else { Failure::Unknown }
    }
}

/// Runs a call that has arrived on a link.
pub(crate) async fn answer_remote(
    main: &Server,
    (kind, body): (Kind, Vec<u8>),
    link: Link,
    canceled: oneshot::Receiver<()>,
) -> Vec<u8> {
    let Ok((ticket, call)) = Call::decode(body, kind == Kind::TicketedCall) else { return Vec::new() };
    let server = main.shards().server_of(call.shard);
    let answer = match &server {
        Some(server) => run(server, &call, ticket, link, Box::pin(async { _ = canceled.await })).await,
        None => None,
    };
    let horizon = ticket.map(|ticket| server.map_or(ticket.horizon, |server| server.horizon()));
    match (answer, horizon) {
        (None, Some(horizon)) => {
            let mut out = Vec::new();
            horizon.put(&mut out);
            out
        }
        (answer, horizon) => answer.unwrap_or_default().encode(horizon),
    }
}

/// Runs a call on this node. Returns `None` if its ticket is out of date.
async fn run(
    server: &Arc<Server>,
    call: &Call,
    ticket: Option<Ticket>,
    link: Link,
    cancel: BoxFuture<'_, ()>,
) -> Option<Answer> {
    let (_admission, receipts) = match ticket {
        Some(ticket) => Some(server.admit_call(ticket)?).unzip(),
        None => (None, None),
    };
    Some(executor::run_call(Arc::clone(server), call, link, receipts, cancel).await)
}

/// The replica that is to run a call.
pub(super) enum Callee {
    Local(Arc<Server>),
    Remote(NodeId),
}

impl ShardManager {
    /// Has a shard run commands: on this node if it can, or else on its leader. Returns that node, too. A blocking command stops
    /// waiting when `cancel` is ready.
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
        if call.leaves_receipts && !call.reads_anywhere && call.level != Level::One && coordinator.server.has_receipts()
        {
            return self.call_with_ticket(&coordinator, (node, &callee), call, cancel).await;
        }
        Ok((node, self.send(&coordinator, &callee, call, None, cancel).await?))
    }

    /// Sends a call once, and waits for its answer.
    pub(super) async fn send(
        &self,
        coordinator: &Coordinator,
        callee: &Callee,
        call: &Call,
        ticket: Option<Ticket>,
        mut cancel: BoxFuture<'_, ()>,
    ) -> Result<Answer, Lost> {
        let node = match callee {
            Callee::Local(server) => {
                return run(server, call, ticket, Link::default(), cancel).await.ok_or(Lost::NotSent);
            }
            Callee::Remote(node) => *node,
        };
        let kind = if ticket.is_some() { Kind::TicketedCall } else { Kind::Call };
        let sent = timeout(SEND_TIME_MAX, coordinator.send(node, kind, call.encode(ticket))).await;
        let Ok(Ok(mut request)) = sent else { return Err(Lost::NotSent) };
        let (mut is_canceled, mut is_slow, mut was_replaced) = (false, false, false);
        let mut led_at = tokio::time::Instant::now();
        loop {
            tokio::select! {
                biased;
                answer = request.answer() => {
                    let bytes = answer.map_err(|_| Lost::Interrupted)?;
                    let start = if ticket.is_some() { self.horizons.take_from(call.shard, node, &bytes)? } else { 0 };
                    return Answer::decode(bytes, start).map_err(|_| Lost::Interrupted);
                }
                () = &mut cancel, if !is_canceled => {
                    is_canceled = true;
                    request.cancel();
                }
                // The new leader knows what the call has done, or that does not matter.
                () = self.await_successor(call.shard, node), if is_slow && (ticket.is_some() || call.is_repeatable) => {
                    return Err(Lost::Interrupted);
                }
                // A former leader that still runs answers at once.
                () = sleep(CHECK_INTERVAL) => {
                    is_slow = true;
                    let is_replaced = self.leader_of(call.shard).is_some_and(|leader| leader != node);
                    if std::mem::replace(&mut was_replaced, is_replaced) && is_replaced {
                        return Err(Lost::Interrupted);
                    }
                    if self.leader_of(0).is_some() {
                        led_at = tokio::time::Instant::now();
                    }
                    // A cluster with one shard sends no reports.
                    if SILENCE_MAX < if call.shard == 0 { led_at.elapsed() } else { self.silence_of(node) } {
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
