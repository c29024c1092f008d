//! Takes messages from queues and delivers them to consumers.
//!
//! ```text
//! parked ── credit ──► queued ── its turn ──► AMQP TAKE ── messages ──► delivered ─► parked or queued
//!                                                 └─► waiting ── a publisher serves it ──┘
//! ```
//!
//! Each consumer has its own AMQP TAKE, so the cost of a delivery does not depend on the number of consumers. A blocked
//! command stays in place when a shared limit is reached. If a message arrives then, the command ends without it.
//!
//! Invariant: a message that was taken for a consumer is in `unacked`, acknowledged, or requeued.

use crate::connection::AmqpConnection;
use crate::connection::channel::{ConsumerState, Delivery};
use crate::mailbox::ConsumerId;
use crate::message::{MessageReader, QueuedMessage, visible_properties};
use crate::refusal::Refusal;
use crate::topology::BATCH_MESSAGES_SHARED;
use crate::topology::version::RabbitmqVersion;
use clients::statistics::flows::DeliveryKind;
use service::executor::{Completed, ErrorCode, Started};
use service::socket::End;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;
use wire::amqp::{self, Method, MethodKind};

/// Body bytes that are taken at a time.
pub const BATCH_BYTES: &[u8] = b"1048576";
/// Maximum unacknowledged messages of a connection. At this limit, deliveries stop.
const UNACKED_MAX: usize = 100_000;

impl AmqpConnection {
    /// Delivers the results of blocked commands, and reschedules the other consumers that were woken.
    pub(super) async fn handle_woken_consumers(&mut self) -> Result<(), End> {
        for id in self.mailbox.take_woken() {
            if let Some(outcome) = self.stop_waiting(id).await {
                self.deliver_or_refuse(id, &outcome).await?;
            }
            self.schedule(id);
        }
        Ok(())
    }

    /// Gives consumers their turns. Returns whether more messages may be ready once the client has read these.
    pub(super) async fn serve_consumers(&mut self) -> Result<bool, End> {
        let is_paused = self.holds_deliveries();
        let mut numbers = Vec::new();
        for (number, channel) in &mut self.channels {
            if !is_paused {
                channel.resume();
            }
            if channel.due_count() != 0 {
                numbers.push(*number);
            }
        }
        if numbers.is_empty() {
            return Ok(is_paused);
        }
        // Rotate, so that no channel starves if the client reads slowly.
        self.turn = self.turn.wrapping_add(1);
        let first = self.turn % numbers.len();
        numbers.rotate_left(first);
        let unacked = self.channels.values().map(|channel| channel.unacked.len()).sum::<usize>();
        let mut unacked_max = UNACKED_MAX.saturating_sub(unacked) as u32;
        for number in numbers {
            // Each consumer gets about one batch, so that the consumers of other connections get their share.
            let batch = BATCH_MESSAGES_SHARED as usize;
            let mut budget = self.channels.get(&number).map_or(0, |channel| channel.due_count() * batch);
            while budget != 0 {
                if (!is_paused && self.holds_deliveries()) || self.writes_wait() {
                    return Ok(true);
                }
                // A refusal may have closed the channel.
                let Some(channel) = self.channels.get_mut(&number) else { break };
                let Some(consumer) = channel.next_consumer() else { break };
                let has_siblings = channel.shares_queue(&channel.consumers[&consumer].queue);
                budget = budget.saturating_sub(if has_siblings { 1 } else { batch });
                let id = self.consumer_id(number, consumer);
                unacked_max = unacked_max.saturating_sub(self.take(id, has_siblings, unacked_max).await?);
            }
        }
        Ok(is_paused || self.channels.values().any(|channel| channel.due_count() != 0))
    }

    /// The id of one of this connection's consumers.
    pub(super) fn consumer_id(&self, channel: u16, number: u64) -> ConsumerId {
        ConsumerId { client: self.executor.client().id(), channel, number }
    }

    /// Queues a parked consumer for its next turn, if its limits allow that.
    pub(super) fn schedule(&mut self, id: ConsumerId) {
        let Some(channel) = self.channels.get_mut(&id.channel) else { return };
        channel.schedule(id.number, self.broker.server.now());
        if channel.consumers.get(&id.number).is_some_and(|consumer| consumer.credit.available_since().is_none()) {
            self.give_way(id);
        }
    }

    /// Marks a consumer as unavailable, so that those with a lower priority get the messages.
    fn give_way(&self, id: ConsumerId) {
        let consumer = &self.channels[&id.channel].consumers[&id.number];
        consumer.credit.set_unavailable();
        if let Some(queue) = self.vhost().topology.lock().queues.get_mut(&consumer.queue) {
            queue.set_credit(id, false);
        }
    }

    /// Takes messages for a parked consumer, or starts a blocking wait. Returns how many need an acknowledgement.
    ///
    /// With `has_siblings`, the channel has other consumers of the same queue, and they alternate message by message.
    async fn take(&mut self, id: ConsumerId, has_siblings: bool, unacked_max: u32) -> Result<u32, End> {
        let channel = &self.channels[&id.channel];
        let consumer = &channel.consumers[&id.number];
        if !channel.has_credit(consumer) {
            self.schedule(id);
            return Ok(0);
        }
        if self.holds_deliveries() || (unacked_max == 0 && !consumer.no_ack) {
            self.give_way(id);
            self.channel(id.channel).pause(id.number);
            return Ok(0);
        }
        let (vhost, now) = (self.vhost(), self.broker.server.now());
        let is_session = self.peer.uplink().is_some();
        let version = RabbitmqVersion::of(&self.broker.server);
        let channel = self.channel(id.channel);
        let consumer = channel.consumers.get_mut(&id.number).expect("it was just found");
        consumer.credit.set_available(now);
        let was_active = consumer.is_active;
        let batch_max = vhost.topology.lock().queues.get_mut(&consumer.queue).map_or(0, |queue| {
            consumer.counts_deliveries = queue.policy.counts_deliveries();
            consumer.credit.set_alternating(version.has_two_priorities(&queue.policy));
            if consumer.flow.is_none() {
                consumer.flow.clone_from(&queue.flow);
            }
            queue.set_credit(id, true);
            let batch_max = queue.batch_max(id);
            consumer.is_active = queue.policy.has_single_consumer && batch_max != 0;
            batch_max
        });
        if consumer.is_active != was_active
            && let Some(mirrored) = &mut channel.mirrored
        {
            mirrored.consumers.push(id.number);
        }
        let count = consumer.room().min(batch_max).min(if has_siblings { 1 } else { u32::MAX });
        if count == 0 {
            // Another consumer has precedence, or the queue is deleted. The mailbox reports the next change.
            return Ok(0);
        }
        let count = i64::from(if consumer.no_ack { count } else { count.min(unacked_max) });
        // A session removes a message only when its proxy has it.
        let count = if consumer.no_ack && !is_session { -count } else { count }.to_string();
        let (queue, credit, waker) =
            (Arc::clone(&consumer.queue), Arc::clone(&consumer.credit), consumer.waker.clone());
        let name = Arc::clone(&self.worker);
        let args = [b"AMQP", b"TAKE", name.as_bytes(), b"1", BATCH_BYTES, &vhost.key(&queue), count.as_bytes()];
        self.update_output_allowance();
        credit.tie_to_rules(&self.executor.session().user);
        let user = self.consuming_user(&queue);
        let executor = &mut self.background().consumer;
        executor.session().user = user;
        executor.session().credit = Some(credit);
        executor.set_fails_during_pause(true);
        let outcome = match executor.start_blocking(&args).await? {
            Started::Done(Completed { reply: Err(error), .. }) if error.code() == ErrorCode::TryAgain => {
                self.schedule(id);
                return Ok(0);
            }
            Started::Done(outcome) => outcome,
            Started::Waiting(pending) => {
                let Poll::Ready(outcome) = pending.poll_completed(&Context::from_waker(&waker)) else {
                    self.channel(id.channel).set_state(id.number, ConsumerState::Waiting(pending));
                    return Ok(0);
                };
                outcome
            }
        };
        if has_siblings {
            // They may have received earlier messages of this queue.
            self.handle_woken_consumers().await?;
        }
        let count = self.deliver_or_refuse(id, &outcome).await?;
        self.schedule(id);
        Ok(count)
    }

    /// Cancels a consumer's blocked AMQP TAKE and parks it. Returns the result if the command has run.
    pub(super) async fn stop_waiting(&mut self, id: ConsumerId) -> Option<Completed> {
        let pending = self.channels.get_mut(&id.channel)?.consumers.get_mut(&id.number)?.take_wait()?;
        pending.cancel().await
    }

    /// channel.flow.
    pub(super) async fn set_flow(&mut self, number: u16, is_active: bool) {
        let channel = self.channel(number);
        channel.is_stopped = !is_active;
        for consumer in channel.consumers.keys().copied().collect::<Vec<u64>>() {
            let id = self.consumer_id(number, consumer);
            if let Some(outcome) = self.stop_waiting(id).await {
                self.deliver(id, &outcome);
            }
            self.schedule(id);
        }
    }

    /// As [`AmqpConnection::deliver`], but closes the channel if the result is an error.
    async fn deliver_or_refuse(&mut self, id: ConsumerId, outcome: &Completed) -> Result<u32, End> {
        if let Some(refusal) = self.refusal_of(id, outcome) {
            Box::pin(self.refuse(id.channel, &refusal, MethodKind::Consume.id())).await?;
        }
        Ok(self.deliver(id, outcome))
    }

    fn refusal_of(&self, id: ConsumerId, outcome: &Completed) -> Option<Refusal> {
        let consumer = self.channels.get(&id.channel).filter(|channel| !channel.is_closing)?.consumers.get(&id.number);
        let error = outcome.reply.as_ref().err()?;
        // The user's permissions have changed while the command was blocked. The next one runs by its grant.
        let has_grant = || consumer.is_some_and(|one| self.access().consumes_by_grant(&one.queue));
        (error.code() != ErrorCode::NoPerm || !has_grant()).then(|| Refusal::of_error(error))
    }

    /// Sends the messages that AMQP TAKE has returned for a consumer. Returns how many need an acknowledgement.
    pub(super) fn deliver(&mut self, id: ConsumerId, outcome: &Completed) -> u32 {
        // These leases end with the server anyway. A session waits for them when it reports.
        self.executor.depend_on(outcome.token.without_leases());
        let Some(messages) = outcome.reply.as_deref().ok().and_then(MessageReader::read) else { return 0 };
        let consumer = self.channels.get(&id.channel).and_then(|channel| channel.consumers.get(&id.number));
        let queue = consumer.filter(|consumer| !consumer.no_ack).map(|consumer| Arc::clone(&consumer.queue));
        let deadline = queue.and_then(|queue| self.ack_deadline(&queue));
        let Some(channel) = self.channels.get_mut(&id.channel).filter(|one| one.consumers.contains_key(&id.number))
        else {
            self.returned.extend(messages.map(|message| message.id.to_vec()));
            return 0;
        };
        let consumer = channel.consumers.get_mut(&id.number).expect("it was just found");
        let mut count = 0;
        let mut redelivered_count = 0;
        let tag_before = channel.tag_last;
        for QueuedMessage { id: job, attempts, envelope, body } in messages {
            redelivered_count += u64::from(attempts != 0);
            channel.tag_last += 1;
            let tag = channel.tag_last;
            if !consumer.no_ack {
                count += 1;
                let delivery = Delivery { id: job.to_vec(), tag, consumer: Some(id.number), attempts, deadline };
                let earlier = channel.unacked.insert(tag, delivery);
                assert!(earlier.is_none(), "a tag names one delivery");
            } else if let Some(uplink) = self.peer.uplink() {
                uplink.add_in_transit(job);
            }
            let method = Method::Deliver {
                consumer: &consumer.tag,
                tag,
                is_redelivered: attempts != 0,
                exchange: envelope.exchange,
                routing_key: envelope.key,
            };
            let delivery_count = (consumer.counts_deliveries && attempts != 0).then_some(attempts);
            let properties = visible_properties(envelope.properties, delivery_count);
            amqp::write_message(&mut self.out, id.channel, &method, &properties, body, self.frame_bytes_max);
        }
        assert!(count <= consumer.room(), "a consumer takes no more than its prefetch limit allows");
        consumer.unacked += count;
        if let Some(flow) = &consumer.flow {
            let kind = if consumer.no_ack { DeliveryKind::DeliverNoAck } else { DeliveryKind::Deliver };
            flow.count_deliveries(kind, channel.tag_last - tag_before, redelivered_count);
        }
        if consumer.credit.take_cut_request() {
            let queue = Arc::clone(&consumer.queue);
            self.broker.schedule(&self.vhost(), &queue, Instant::now());
        }
        count
    }
}
