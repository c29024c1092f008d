//! The caller's part in resolving a call whose answer was lost (ADR 0071): it issues tickets, and asks the leader for receipts.
//!
//! Deliberately not here: the leader's part (`service::shards::receipts`), and sending the remaining commands again
//! (`service::executor::route`).

use super::ShardManager;
use super::caller::{Callee, Lost, SEND_TIME_MAX};
use crate::member::coordinator::Coordinator;
use base::Reader;
use engine::receipts::CallId;
use net::rpc::Kind;
use parking_lot::Mutex;
use placement::NodeId;
use routing::call::{Answer, Call};
use routing::ticket::{Horizon, Question, Ticket};
use service::Server;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A horizon is renewed at this age, so that a resolution reads little of the log.
const HORIZON_AGE_MAX: Duration = Duration::from_secs(5);
/// The pause before a question is repeated.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// What this node needs in order to issue tickets.
#[derive(Default)]
pub(super) struct Horizons {
    /// The last horizon of each shard, the node that has sent it, and when that was.
    known: Mutex<BTreeMap<u32, (Horizon, NodeId, Instant)>>,
    /// See [`CallId::run`].
    run: OnceLock<u64>,
    call_count: AtomicU64,
}

impl Horizons {
    fn note(&self, shard: u32, node: NodeId, horizon: Horizon) {
        self.known.lock().insert(shard, (horizon, node, Instant::now()));
    }

    fn has_issued(&self, call: CallId) -> bool {
        self.run.get() == Some(&call.run) && (1..=self.call_count.load(Ordering::Relaxed)).contains(&call.number)
    }

    /// Takes the horizon from the answer to a call with a ticket. Returns where the rest begins.
    pub(super) fn take_from(&self, shard: u32, node: NodeId, answer: &[u8]) -> Result<usize, Lost> {
        let mut reader = Reader::new(answer);
        self.note(shard, node, Horizon::read(&mut reader).map_err(|_| Lost::Interrupted)?);
        if reader.is_empty() { Err(Lost::NotSent) } else { Ok(answer.len() - reader.rest().len()) }
    }
}

/// Answers a question of any node. The answer is empty unless this node leads the shard.
pub(crate) async fn answer(main: &Server, body: &[u8]) -> Vec<u8> {
    let Ok((shard, question)) = Question::decode(body) else { return Vec::new() };
    let Some(server) = main.shards().server_of(shard) else { return Vec::new() };
    server.answer_about_ticket(question).await.unwrap_or_default()
}

impl ShardManager {
    /// The ticket for a new call; `None` if the callee does not answer as the leader.
    pub(super) async fn issue_ticket(&self, coordinator: &Coordinator, callee: &Callee, shard: u32) -> Option<Ticket> {
        let run = *self.horizons.run.get_or_init(|| coordinator.node.random());
        let call = CallId { run, number: self.horizons.call_count.fetch_add(1, Ordering::Relaxed) + 1 };
        Some(Ticket { call, horizon: self.horizon(callee, shard).await? })
    }

    /// Waits for the answer to a call, and keeps its ticket up to date meanwhile.
    pub(super) async fn renewing<T>(
        &self,
        callee: (NodeId, &Callee),
        shard: u32,
        ticket: &mut Option<Ticket>,
        answer: impl Future<Output = T>,
    ) -> T {
        let Some(ticket) = ticket else { return answer.await };
        tokio::select! {
            biased;
            answer = answer => answer,
            never = Box::pin(self.keep_renewing(callee, shard, ticket)) => match never {},
        }
    }

    /// A recent horizon of the callee; `None` if it does not answer as the leader.
    async fn horizon(&self, callee: &Callee, shard: u32) -> Option<Horizon> {
        let node = match callee {
            Callee::Local(server) => return Some(server.horizon()),
            Callee::Remote(node) => *node,
        };
        let known = self.horizons.known.lock().get(&shard).copied();
        if let Some((horizon, ..)) = known.filter(|(_, source, at)| *source == node && at.elapsed() < HORIZON_AGE_MAX) {
            return Some(horizon);
        }
        let horizon = Box::pin(self.ask_for_horizon(node, shard, Question::Horizon)).await?;
        self.horizons.note(shard, node, horizon);
        Some(horizon)
    }

    async fn ask_for_horizon(&self, node: NodeId, shard: u32, question: Question) -> Option<Horizon> {
        let answer = timeout(SEND_TIME_MAX, self.ask_while_leading(node, shard, question)).await.ok()??;
        Horizon::read(&mut Reader::new(&answer)).ok()
    }

    /// The answer of `node`; `None` if it cannot be reached, or another node leads first.
    pub(super) async fn ask_while_leading(&self, node: NodeId, shard: u32, question: Question) -> Option<Vec<u8>> {
        tokio::select! {
            biased;
            answer = self.ask(node, Kind::Ticket, question.encode(shard)) => answer.ok(),
            () = self.await_successor(shard, node) => None,
        }
    }

    /// Advances the horizon of a call that blocks, which could otherwise outlast the log.
    async fn keep_renewing(&self, (node, callee): (NodeId, &Callee), shard: u32, ticket: &mut Ticket) -> Infallible {
        loop {
            sleep(HORIZON_AGE_MAX).await;
            if self.horizon(callee, shard).await.is_some_and(|now| ticket.horizon.index < now.index)
                && let Some(renewed) = Box::pin(self.ask_for_horizon(node, shard, Question::Renew(*ticket))).await
                && renewed.term == ticket.horizon.term
            {
                ticket.horizon.index = renewed.index;
            }
        }
    }

    /// Asks until a leader answers, and returns that node, too. `None` if the outcome stays unknown.
    pub(super) async fn resolve(&self, call: &Call, ticket: Ticket) -> Option<(NodeId, Answer)> {
        // Without receipts, the leader would answer that the call has written nothing.
        assert!(call.leaves_receipts, "only a call that leaves receipts can be resolved");
        assert!(self.horizons.has_issued(ticket.call), "a node resolves only its own calls");
        let question = if call.step.is_some() { Question::ResolveStep(ticket) } else { Question::Resolve(ticket) };
        while call.shard == 0 || !self.is_down(call.shard) {
            if let Some(node) = self.leader_of(call.shard)
                && let Some(bytes) = self.ask_while_leading(node, call.shard, question).await
                && let Ok(answer) = Answer::decode(bytes, 0)
            {
                tracing::debug!(client = call.client, shard = call.shard, outcome = ?answer.outcome, "resolved a call");
                return Some((node, answer));
            }
            sleep(RETRY_AFTER).await;
        }
        None
    }
}
