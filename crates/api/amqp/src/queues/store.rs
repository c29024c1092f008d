//! Stores a published message in the queues of its route, for AMQP and for the management API.
//!
//! ```text
//! AMQP PUBLISH to all queues ─► stored
//!        └─► one is full ─► find the full ones ─► AMQP PUBLISH to the others ─► dead letters of the full ones ─► refused
//! ```
//!
//! Deliberately not here: transactions, which stay atomic (`connection/methods.rs`).
//!
//! Invariants:
//! - A message counts as stored only if every queue has it.
//! - No queue both stores a message and dead-letters it as refused.

use crate::broker::vhost::KeptQueues;
use crate::broker::{Broker, Vhost};
use crate::failover::uplink::refusal_number;
use crate::message::{Envelope, QueuedMessage};
use crate::queues::dead_letters::Refusals;
use crate::queues::destination::Destination;
use config::SettingId;
use service::executor::{CallError, ErrorCode, Executor};
use service::proxied_session::{Ticket, write_with_receipt};
use std::sync::Arc;

/// Other clients can fill and drain the queues between two attempts. The attempt with this number skips whichever is full.
const ATTEMPTS_MAX: usize = 8;

/// A message with its route.
pub struct Publication<'p> {
    /// Its exchange, routing key and properties.
    pub envelope: Envelope<'p>,
    /// The same, encoded.
    pub headers: &'p [u8],
    /// Its body.
    pub body: &'p [u8],
    /// Its queues.
    pub targets: &'p [Destination],
    /// In a session, the ticket and the offset after the message's last frame.
    pub receipt: Option<(Ticket, u64)>,
}

/// Whether confirming a message to these queues must wait for a sync.
pub fn needs_sync<'d>(broker: &Broker, mut targets: impl Iterator<Item = &'d Destination>) -> bool {
    targets.any(Destination::is_persistent)
        && broker.server.settings.number(const { SettingId::of("amqp-sync-confirms") }) != 0
}

/// Counts a refused message as published to each queue. Autoscalers read that rate, so it must not fall when a queue is full.
pub fn count_refused<'d>(vhost: &Vhost, targets: impl Iterator<Item = &'d Destination>) {
    for one in targets {
        let topology = vhost.topology.lock();
        topology.queues.get(one.queue()).and_then(|queue| queue.flow.as_ref()).inspect(|flow| flow.count_refused());
    }
}

impl Publication<'_> {
    /// Stores the message in each queue that has room, with a privileged `executor`. Returns whether all of them had room. If a
    /// queue is paused, none gets the message. `kept` was taken before the message was routed.
    ///
    /// # Errors
    /// No queue has the message, unless the connection has ended.
    pub async fn store(
        &self,
        broker: &Arc<Broker>,
        vhost: &Vhost,
        kept: KeptQueues<'_>,
        executor: &mut Executor,
    ) -> Result<bool, CallError> {
        let (mut open, mut full): (Vec<&Destination>, Vec<&Destination>) = (self.targets.iter().collect(), Vec::new());
        let mut is_complete = true;
        for attempt in 1..=ATTEMPTS_MAX {
            is_complete &= attempt < ATTEMPTS_MAX;
            let code = match self.add(executor, &open, is_complete, attempt == ATTEMPTS_MAX).await {
                Ok(()) => break,
                Err(CallError::Reply(error)) if matches!(error.code(), ErrorCode::MaxLen | ErrorCode::Paused) => {
                    error.code()
                }
                Err(error) => return Err(error),
            };
            Box::pin(self.move_full(&mut broker.executor(vhost), &mut open, &mut full)).await;
            if code == ErrorCode::Paused {
                open.clear();
            }
            is_complete = open.len() == self.targets.len();
            if open.is_empty() {
                break;
            }
        }
        drop(kept);
        for one in open.iter().filter(|one| one.needs_after_publish()) {
            one.after_publish(broker, vhost, false).await;
        }
        count_refused(vhost, full.iter().copied());
        let message = QueuedMessage { id: b"", attempts: 0, envelope: self.envelope, body: self.body };
        for one in full.iter().filter(|one| one.policy().dead_letters_refused) {
            one.router(broker, vhost).copy_refused(&message, &mut Refusals::with_receipt(self.receipt_of(false))).await;
        }
        Ok(is_complete)
    }

    /// Moves the queues that have no room for the message from `open` to `full`.
    async fn move_full<'d>(
        &self,
        executor: &mut Executor,
        open: &mut Vec<&'d Destination>,
        full: &mut Vec<&'d Destination>,
    ) {
        for one in std::mem::take(open) {
            if one.is_full(executor, self.body).await { full.push(one) } else { open.push(one) }
        }
    }

    /// The number of a receipt tells the next session whether to confirm the message or to refuse it.
    fn receipt_of(&self, is_complete: bool) -> Option<(Ticket, u64)> {
        self.receipt.map(|(ticket, offset)| (ticket, if is_complete { offset } else { refusal_number(offset) }))
    }

    async fn add(
        &self,
        executor: &mut Executor,
        targets: &[&Destination],
        is_complete: bool,
        skips_full: bool,
    ) -> Result<(), CallError> {
        let mut args: Vec<&[u8]> = vec![b"AMQP", b"PUBLISH", self.headers, self.body];
        for one in targets {
            one.add_args(&mut args, skips_full);
        }
        match self.receipt_of(is_complete) {
            Some((ticket, number)) => write_with_receipt(executor, ticket, number, &args).await.map(drop),
            None => executor.call(&args).await.map(drop),
        }
    }
}
