//! The leader's part in resolving a call whose answer was lost (ADR 0071): it admits tickets, and finds receipts in the log.
//!
//! ```text
//! fence the call ─► wait for commands that have their locks ─► commit all, as the confirmed leader ─► read the log from its horizon
//! ```
//! Deliberately not here: writing receipts (`engine::receipts`), and the caller's part (`cluster::shards::tickets`).
//!
//! Invariant: once a call is resolved, it writes nothing more. So a command without a receipt can be sent again.

use super::tickets::Admission;
use crate::Server;
use base::Reader;
use engine::receipts::{CallId, Fence, Receipt, Receipts};
use env::Clock;
use journal::{Journal, Position, Record};
use keyspace::record::batch::batches;
#[cfg(debug_assertions)]
use net::faults::{Bug, NO_CLIENT, Step};
use net::tasks::run_blocking;
use node::manifest::Features;
use replication::Recent;
use routing::call::{Answer, Outcome};
use routing::step;
use routing::ticket::{Horizon, Question, Ticket};
use sharding::transactions::Status;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;
use values::effect::read_receipts;

impl Server {
    /// Whether the feature `receipts` is enabled.
    pub fn has_receipts(&self) -> bool {
        self.main().node.features.is_enabled(Features::RECEIPTS)
    }

    /// The horizon for new calls. It is of use only while this node leads.
    pub fn horizon(&self) -> Horizon {
        let index = self.node.cluster.as_ref().map_or(0, node::cluster::Cluster::commit_index);
        Horizon { term: self.node.journal.term(), fence: self.tickets.running.lock().fence, index }
    }

    /// Lets a call run, unless this node does not lead or the ticket is out of date.
    pub fn admit_call(&self, Ticket { call, horizon }: Ticket) -> Option<(Admission<'_>, Box<Receipts>)> {
        #[cfg(debug_assertions)]
        let horizon = match self.planted_bug() {
            Some(Bug::AdmitsResolvedCall) => Horizon { fence: self.horizon().fence, ..horizon },
            Some(Bug::AdmitsInAnyTerm) => Horizon { term: self.horizon().term, ..horizon },
            _ => horizon,
        };
        let (fence, mut running) = (Arc::<Fence>::default(), self.tickets.running.lock());
        if self.must_forward() || (horizon.term, horizon.fence) != (self.node.journal.term(), running.fence) {
            return None;
        }
        running.calls.insert(call, Arc::clone(&fence));
        let admission = Admission { tickets: &self.tickets, call };
        #[cfg(debug_assertions)]
        let (call, fence) = match self.planted_bug() {
            Some(Bug::WritesNoReceipt) => (CallId { number: 0, ..call }, fence),
            Some(Bug::LeavesFenceOpen) => (call, Arc::default()),
            _ => (call, fence),
        };
        Some((admission, Box::new(Receipts::new(call, horizon.term, fence))))
    }

    /// The answer to a question; `None` unless this node leads and can answer it.
    pub async fn answer_about_ticket(self: &Arc<Self>, question: Question) -> Option<Vec<u8>> {
        if self.must_forward() {
            return None;
        }
        // Read first: a receipt that the fence does not show yet is in a later entry.
        let (horizon, mut out) = (self.horizon(), Vec::new());
        match question {
            Question::Horizon => horizon.put(&mut out),
            Question::Renew(ticket) => {
                self.tickets.running.lock().calls.get(&ticket.call).filter(|fence| !fence.has_receipt())?;
                horizon.put(&mut out);
            }
            Question::Resolve(ticket) => out = self.resolve(ticket).await?.encode(None),
            Question::ResolveStep(ticket) => {
                let mut answer = self.resolve(ticket).await?;
                if answer.outcome == Outcome::Ran {
                    let time = self.node.clock.wall_ms();
                    step::Receipt { time, ..step::Receipt::new(Status::Done) }.put(&mut answer.replies);
                    answer.ends.push(answer.replies.len());
                }
                out = answer.encode(None);
            }
        }
        #[cfg(debug_assertions)]
        if matches!(question, Question::Resolve(_) | Question::ResolveStep(_)) {
            self.reach(NO_CLIENT, self.shard(), || Step::Resolve).await;
        }
        Some(out)
    }

    async fn resolve(self: &Arc<Self>, ticket: Ticket) -> Option<Answer> {
        let (cluster, epoch) = (self.node.cluster.as_ref()?, self.leader_epoch());
        let term = self.node.journal.term();
        if !epoch.leads() || term < ticket.horizon.term {
            return None;
        }
        if term == ticket.horizon.term {
            self.fence(ticket).await;
        }
        cluster.settle(epoch, self.node.journal.effects_end()).await.ok()?;
        #[cfg(debug_assertions)]
        let ticket = match self.planted_bug() {
            Some(Bug::MissesReceipts) => Ticket { horizon: self.horizon(), ..ticket },
            _ => ticket,
        };
        let (sender, answer) = oneshot::channel();
        self.tickets.unread.lock().push((ticket, sender));
        let _reading = self.tickets.reading.lock().await;
        let (tickets, senders): (Vec<_>, Vec<_>) = std::mem::take(&mut *self.tickets.unread.lock()).into_iter().unzip();
        let horizons = || tickets.iter().map(|ticket| ticket.horizon);
        if let Some(after) = horizons().map(|horizon| horizon.index).min() {
            let terms = horizons().map(|horizon| horizon.term);
            let (recent, server) =
                (cluster.recent(after, terms.clone().min()?..=terms.max()?).await?, Arc::clone(self));
            let answers = run_blocking(move || read_answers(&server.node.journal, &recent, &tickets)).await;
            assert_eq!(answers.len(), senders.len(), "each caller gets the answer to its own ticket");
            // A caller may have given up.
            senders.into_iter().zip(answers).for_each(|(sender, answer)| drop(sender.send(answer)));
        }
        // A snapshot may have replaced the journal of a former leader.
        answer.await.ok().filter(|_| self.leader_epoch() == epoch)
    }

    /// Returns when a call of this term can write no more, whether it is running or has yet to arrive.
    async fn fence(self: &Arc<Self>, Ticket { call, horizon }: Ticket) {
        {
            let mut running = self.tickets.running.lock();
            running.fence += u64::from(running.fence == horizon.fence);
            let Some(fence) = running.calls.get(&call) else { return };
            fence.close();
        }
        let node = Arc::clone(&self.node);
        run_blocking(move || node.keyspace.ids().for_each(|id| drop(node.keyspace.lock(id)))).await;
    }
}

/// The answer to each call, as its receipts in these entries give it. Blocks.
fn read_answers(journal: &Journal, recent: &Recent, tickets: &[Ticket]) -> Vec<Answer> {
    let mut answers: BTreeMap<CallId, Answer> = tickets.iter().map(|ticket| (ticket.call, Answer::default())).collect();
    let mut read_after = recent.after;
    for entry in &recent.entries {
        let read = entry.each_record(journal, Position::ZERO, &mut |_, record| {
            add_receipt(&mut answers, record).map_err(|_| "a receipt is malformed".into())
        });
        if let Err(error) = read {
            tracing::debug!(%error, index = entry.index, "cannot read the receipts of an entry");
            read_after = entry.index;
        }
    }
    let answer_of = |ticket: &Ticket| {
        if ticket.horizon.index < read_after {
            let (needed_after, listed_after) = (ticket.horizon.index, recent.after);
            tracing::warn!(
                needed_after,
                listed_after,
                read_after,
                "the outcome of a request is unknown: its log entries are gone"
            );
            Answer { outcome: Outcome::Unknown, ..Answer::default() }
        } else {
            let answer = &answers[&ticket.call];
            assert_eq!(answer.ends.last().copied().unwrap_or(0), answer.replies.len(), "an answer has whole replies");
            answer.clone()
        }
    };
    tickets.iter().map(answer_of).collect()
}

/// Adds the receipt of a record to the answer of its call, if that is among `answers`.
fn add_receipt(answers: &mut BTreeMap<CallId, Answer>, record: &Record<'_>) -> Result<(), base::Truncated> {
    let batches = batches(&record.head, record.body)?;
    // The commit can change an earlier partition after the receipt was added.
    let mut receipts = batches.iter().flat_map(|batch| read_receipts(batch.effects).map(move |bytes| (batch, bytes)));
    let is_of_call = |bytes| CallId::read(&mut Reader::new(bytes)) != Ok(CallId::NOTICES);
    let Some((batch, bytes)) = receipts.find(|(_, bytes)| is_of_call(bytes)) else { return Ok(()) };
    let answer = answers.get_mut(&CallId::read(&mut Reader::new(bytes))?);
    let Some(answer) = answer.filter(|answer| answer.outcome != Outcome::Unknown) else { return Ok(()) };
    let Receipt { db, replies, .. } = Receipt::decode(bytes)?;
    (answer.db, answer.version) = (db, Some(batch.version));
    answer.outcome = if replies.is_some() { Outcome::Ran } else { Outcome::Unknown };
    for reply in replies.into_iter().flatten() {
        answer.replies.extend_from_slice(reply);
        answer.ends.push(answer.replies.len());
    }
    Ok(())
}
