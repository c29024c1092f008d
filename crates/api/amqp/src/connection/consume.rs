//! basic.consume, cancel and get, and acknowledgements.
//!
//! Deliberately not here: deliveries to consumers (`dispatch.rs`).

use crate::access::{Permission, Resource};
use crate::broker::RETRY;
use crate::broker::direct_reply::REPLY_TO;
use crate::broker::vhost::queue_of_id;
use crate::changes;
use crate::connection::AmqpConnection;
use crate::connection::channel::{ChannelConsumer, ConsumerState, Delivery};
use crate::connection::dispatch::BATCH_BYTES;
use crate::leader::grace;
use crate::leader::leases;
use crate::mailbox::ConsumerId;
use crate::message::{MessageReader, QueuedMessage, Settlement, visible_properties};
use crate::names::{self, Name};
use crate::queues::dead_letters::{self, IDS_MAX, Reason};
use crate::refusal::{MethodError, Refusal, logged};
use crate::topology::Consumer;
use crate::topology::version::RabbitmqVersion;
use engine::credit::Credit;
use service::executor::{CallError, ErrorCode, OrEnded};
use service::socket::End;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;
use tokio::time::sleep;
use wire::amqp::{self, Method};

/// The options of basic.consume.
pub struct ConsumeOptions<'w> {
    /// The consumer tag. If it is empty, the server generates one.
    pub tag: &'w [u8],
    /// Its messages need no acknowledgement.
    pub no_ack: bool,
    /// No other consumer may use the queue.
    pub is_exclusive: bool,
    /// Consumers with a lower priority get messages only while this one has no credit.
    pub priority: i32,
}

/// The place of a consumer among those of its queue.
#[derive(Clone, Copy)]
pub struct Place {
    /// It is the single active consumer.
    pub is_active: bool,
    /// See [`Consumer::since_us`].
    pub since_us: i64,
}

/// Groups message ids by their queue, and keeps their order.
pub fn by_queue(ids: Vec<Vec<u8>>) -> BTreeMap<Name, Vec<Vec<u8>>> {
    let mut groups: BTreeMap<Name, Vec<Vec<u8>>> = BTreeMap::new();
    for id in ids {
        if let Some(queue) = queue_of_id(&id) {
            groups.entry(queue.into()).or_default().push(id);
        }
    }
    groups
}

impl AmqpConnection {
    /// basic.consume. Returns the consumer tag.
    pub(super) fn consume(
        &mut self,
        number: u16,
        queue: &[u8],
        options: &ConsumeOptions<'_>,
    ) -> Result<Name, MethodError> {
        let tag: Name = if options.tag.is_empty() {
            names::generated(self.executor.server(), "amq.ctag-")
        } else {
            options.tag.into()
        };
        let channel = self.channel(number);
        let is_taken = channel.consumer_numbers.contains_key(&tag) || channel.reply_consumer.as_ref() == Some(&tag);
        if is_taken {
            let tag = String::from_utf8_lossy(&tag);
            return Err(Refusal::not_allowed(format_args!("attempt to reuse consumer tag '{tag}'")).into());
        }
        if queue == REPLY_TO {
            if !options.no_ack {
                return Err(Refusal::precondition_failed("reply consumer cannot acknowledge").into());
            }
            if channel.reply_consumer.is_some() {
                return Err(Refusal::precondition_failed("reply consumer already set").into());
            }
            self.set_reply_consumer(number, Some(Arc::clone(&tag)));
            return Ok(tag);
        }
        let prefetch = channel.prefetch;
        self.access().check(Permission::Consume, Resource::Queue, queue)?;
        self.consumer_last += 1;
        let id = self.consumer_id(number, self.consumer_last);
        self.subscribe(id, queue, &ConsumeOptions { tag: &tag, ..*options }, prefetch, None)?;
        Ok(tag)
    }

    /// Adds a consumer to its queue and its channel. After a failover, it gets its `former` place.
    pub(super) fn subscribe(
        &mut self,
        id: ConsumerId,
        queue: &[u8],
        options: &ConsumeOptions<'_>,
        prefetch: u32,
        former: Option<Place>,
    ) -> Result<(), Refusal> {
        self.record_queue(queue);
        let tag = Name::from(options.tag);
        let Place { is_active, since_us } =
            former.unwrap_or_else(|| Place { is_active: false, since_us: clients::wall_us() });
        // A session also leases the messages that need no acknowledgement, but no prefetch limit counts them.
        let shared = if options.no_ack {
            Credit::unlimited().messages
        } else {
            Arc::clone(&self.channel(id.channel).shared_prefetch.left)
        };
        let credit = Arc::new(Credit::new(&shared, &self.output_allowance));
        let is_queue_marked = {
            let vhost = self.vhost();
            let mut topology = vhost.topology.lock();
            let declared = self.declared(&mut topology, &vhost, queue)?;
            if declared.consumers.iter().any(|one| one.is_exclusive)
                || (options.is_exclusive && (!declared.consumers.is_empty() || declared.policy.has_single_consumer))
            {
                let queue = String::from_utf8_lossy(queue);
                return Err(Refusal::access_refused(format_args!(
                    "queue '{queue}' in vhost '{}' in exclusive use",
                    vhost.name
                )));
            }
            declared.add_consumer(Consumer {
                id,
                tag: Arc::clone(&tag),
                is_exclusive: options.is_exclusive,
                no_ack: options.no_ack,
                prefetch,
                priority: options.priority,
                since_us,
                has_credit: true,
                credit: Arc::clone(&credit),
                mailbox: Arc::clone(&self.mailbox),
            });
            if former.is_some() {
                declared.reinstate_last_consumer(is_active);
            }
            declared.was_consumed
        };
        let consumer = ChannelConsumer {
            tag: Arc::clone(&tag),
            queue: queue.into(),
            is_queue_marked,
            no_ack: options.no_ack,
            prefetch,
            priority: options.priority,
            is_exclusive: options.is_exclusive,
            is_active,
            since_us,
            unacked: 0,
            counts_deliveries: false,
            flow: None,
            credit,
            waker: self.mailbox.waker(id),
            state: ConsumerState::Parked,
        };
        self.channel(id.channel).add_consumer(id.number, consumer);
        self.schedule(id);
        Ok(())
    }

    /// Stores that an auto-delete queue has had a consumer, the last one of channel `number`, so that the next leader deletes it if none returns.
    pub(super) async fn mark_consumed(&mut self, number: u16, queue: &Name) -> Result<(), End> {
        let vhost = self.vhost();
        let is_unmarked =
            || vhost.topology.lock().queues.get(queue).is_some_and(|one| one.is_auto_delete && !one.was_consumed);
        if self.broker.server.has_failover() && is_unmarked() {
            self.wait_for_unpause().await?;
            let mut changes = changes::begin(&self.broker, &vhost).await;
            logged(changes.mark_consumed(queue).await, "mark an auto-delete queue")?;
            drop(changes);
            let last = self.consumer_last;
            if let Some(consumer) = self.channel(number).consumers.get_mut(&last).filter(|one| one.queue == *queue) {
                consumer.is_queue_marked = !is_unmarked();
            }
        }
        Ok(())
    }

    /// Removes a consumer. Its deliveries stay unacknowledged.
    pub(super) async fn cancel(&mut self, number: u16, tag: &[u8]) -> Result<(), End> {
        if self.channel(number).reply_consumer.as_deref() == Some(tag) {
            self.set_reply_consumer(number, None);
        }
        let Some(consumer) = self.channel(number).consumer_numbers.get(tag).copied() else { return Ok(()) };
        let id = self.consumer_id(number, consumer);
        if let Some(outcome) = self.stop_waiting(id).await {
            self.deliver(id, &outcome);
        }
        let Some(consumer) = self.channel(number).remove_consumer(id.number) else { return Ok(()) };
        self.leave_queue(id, &consumer).await
    }

    /// Removes a consumer from its queue, and deletes an auto-delete queue that has no other.
    async fn leave_queue(&mut self, id: ConsumerId, consumer: &ChannelConsumer) -> Result<(), End> {
        let vhost = self.vhost();
        let is_over = {
            let mut topology = vhost.topology.lock();
            let Some(queue) = topology.queues.get_mut(&consumer.queue) else { return Ok(()) };
            let was_last = queue.remove_consumer(id);
            if let Some(until) = queue.unused_until() {
                self.broker.schedule(&vhost, &consumer.queue, until);
            }
            // Otherwise its maintenance deletes it, unless a consumer returns.
            queue.is_auto_delete && was_last && !queue.awaits_consumers()
        };
        if is_over {
            let broker = Arc::clone(&self.broker);
            let mut changes = changes::begin(&broker, &vhost).await;
            // Another consumer may have subscribed meanwhile.
            let is_free = vhost.topology.lock().queues.get(&consumer.queue).is_some_and(|one| one.consumers.is_empty());
            if is_free {
                changes.delete_unused_queue(&consumer.queue).await?;
            }
        }
        Ok(())
    }

    /// basic.get.
    pub(super) async fn get(&mut self, number: u16, queue: &[u8], no_ack: bool) -> Result<(), MethodError> {
        self.access().check(Permission::Consume, Resource::Queue, queue)?;
        let vhost = self.vhost();
        let policy = {
            let mut topology = vhost.topology.lock();
            let declared = self.declared(&mut topology, &vhost, queue)?;
            declared.used_at = Instant::now();
            Arc::clone(&declared.policy)
        };
        self.record_queue(queue);
        let name = Arc::clone(&self.worker);
        let count = if no_ack && self.peer.uplink().is_none() { b"-1" } else { &b"1"[..] };
        let args = [b"AMQP", b"TAKE", name.as_bytes(), b"0", BATCH_BYTES, &vhost.key(queue), count];
        let credit = Arc::new(Credit::unlimited());
        credit.set_alternating(RabbitmqVersion::of(&self.broker.server).has_two_priorities(&policy));
        self.executor.session().credit = Some(Arc::clone(&credit));
        let mut reply = self.execute_unless_disconnected(queue, &args).await?;
        // AMQP TAKE skips only a limited number of expired messages.
        while MessageReader::read(&reply).is_none()
            && policy.dead_letter_exchange.is_some()
            && Box::pin(dead_letters::cut(&self.broker, &vhost, &queue.into(), &policy)).await
        {
            reply = self.execute_unless_disconnected(queue, &args).await?;
        }
        let Some(mut messages) = MessageReader::read(&reply) else {
            self.write_frame(number, &Method::GetEmpty { reserved: b"" });
            return Ok(());
        };
        let message_count = u32::try_from(messages.first).unwrap_or(u32::MAX);
        let Some(QueuedMessage { id, attempts, envelope, body }) = messages.next() else { return Ok(()) };
        vhost.count_gets(queue, no_ack, 1, u64::from(attempts != 0));
        let deadline = if no_ack { None } else { self.ack_deadline(queue) };
        let channel = self.channel(number);
        channel.tag_last += 1;
        let tag = channel.tag_last;
        if !no_ack {
            channel.add_unacked(Delivery { id: id.to_vec(), tag, consumer: None, attempts, deadline });
        } else if let Some(uplink) = self.peer.uplink() {
            uplink.add_in_transit(id);
        }
        let method = Method::GetOk {
            tag,
            is_redelivered: attempts != 0,
            exchange: envelope.exchange,
            routing_key: envelope.key,
            message_count,
        };
        let properties = visible_properties(envelope.properties, policy.counts_deliveries().then_some(attempts));
        amqp::write_message(&mut self.out, number, &method, &properties, body, self.frame_bytes_max);
        if credit.take_cut_request() {
            Box::pin(dead_letters::cut(&self.broker, &vhost, &queue.into(), &policy)).await;
        }
        Ok(())
    }

    /// basic.ack, nack and reject.
    pub(super) async fn settle_tag(
        &mut self,
        number: u16,
        tag: u64,
        is_multiple: bool,
        how: Settlement,
    ) -> Result<(), MethodError> {
        let channel = self.channel(number);
        let settled: Vec<(u64, Delivery)> = if is_multiple {
            let last = if tag == 0 { u64::MAX } else { tag };
            if tag != 0 && !channel.unacked.contains_key(&tag) {
                return Err(Refusal::precondition_failed(format_args!("unknown delivery tag {tag}")).into());
            }
            let later = if last == u64::MAX { BTreeMap::new() } else { channel.unacked.split_off(&(last + 1)) };
            std::mem::replace(&mut channel.unacked, later).into_iter().collect()
        } else {
            let delivery = channel.unacked.remove(&tag);
            let delivery =
                delivery.ok_or_else(|| Refusal::precondition_failed(format_args!("unknown delivery tag {tag}")))?;
            vec![(tag, delivery)]
        };
        if let Some(transaction) = &mut channel.transaction {
            transaction.settled.extend(settled.into_iter().map(|(tag, delivery)| (tag, delivery, how)));
            return Ok(());
        }
        self.release(number, settled.iter().map(|(_, delivery)| delivery));
        self.settle(how, settled.into_iter().map(|(_, delivery)| delivery)).await?;
        Ok(())
    }

    /// Returns the credit of settled messages. Their consumers regain precedence over those with a lower priority at
    /// once, because the messages may be requeued before their next turn.
    pub(super) fn release<'d>(&mut self, number: u16, deliveries: impl Iterator<Item = &'d Delivery>) {
        let (vhost, now, mut consumers) = (self.vhost(), self.broker.server.now(), BTreeSet::new());
        for delivery in deliveries {
            self.channel(number).release(delivery, now);
            consumers.extend(delivery.consumer);
        }
        let channel = &self.channels[&number];
        for id in consumers.into_iter().map(|consumer| self.consumer_id(number, consumer)) {
            if let Some(consumer) = channel.consumers.get(&id.number).filter(|one| channel.has_credit(one))
                && let Some(queue) = vhost.topology.lock().queues.get_mut(&consumer.queue)
            {
                queue.set_credit(id, true);
            }
        }
    }

    /// Acknowledges, requeues or dead-letters delivered messages.
    pub(super) async fn settle(
        &mut self,
        how: Settlement,
        messages: impl Iterator<Item = Delivery>,
    ) -> Result<(), End> {
        match how {
            Settlement::Ack => {
                self.done.extend(messages.map(|delivery| delivery.id));
                return Ok(());
            }
            Settlement::Requeue => {
                let others = self.requeue_at_back(messages).await?;
                self.requeue_within_limit(others).await?;
            }
            Settlement::Reject => {
                self.discard(messages.map(|delivery| delivery.id).collect(), Reason::Rejected).await?;
            }
        }
        // Flush now, because the next consumer may be this one. During a pause, a later turn does it.
        self.flush_settled_unless_paused().await.map(drop)
    }

    /// Moves messages to the back of the queues that ask for that, and returns the others. A message also keeps its place if it cannot
    /// be written again now, as on a full disk.
    async fn requeue_at_back(&mut self, messages: impl Iterator<Item = Delivery>) -> Result<Vec<Delivery>, End> {
        let (vhost, broker) = (self.vhost(), Arc::clone(&self.broker));
        let version = RabbitmqVersion::of(&broker.server);
        let mut others = Vec::new();
        for delivery in messages {
            let queue = Name::from(queue_of_id(&delivery.id).unwrap_or_default());
            let policy = vhost.topology.lock().queues.get(&queue).map(|queue| Arc::clone(&queue.policy));
            if policy.is_some_and(|policy| version.requeues_at_back(&policy)) && !self.writes_wait() {
                let args = [&b"AMQP"[..], b"RECOVER", &vhost.key(&queue), b"LAST", &delivery.id];
                if self.background().system.call(&args).await.or_ended()?.is_ok() {
                    // It may have expired, or may exceed the length limit.
                    broker.schedule(&vhost, &queue, Instant::now());
                    continue;
                }
            }
            others.push(delivery);
        }
        Ok(others)
    }

    /// Requeues messages in their old places, and dead-letters those that exceed the delivery limit.
    async fn requeue_within_limit(&mut self, messages: Vec<Delivery>) -> Result<(), End> {
        let (mut over_limit, mut returned) = (Vec::new(), Vec::new());
        let (vhost, version) = (self.vhost(), RabbitmqVersion::of(&self.broker.server));
        for delivery in messages {
            let delivery_limit = queue_of_id(&delivery.id).and_then(|queue| {
                vhost.topology.lock().queues.get(queue).and_then(|queue| version.delivery_limit(&queue.policy))
            });
            let is_over_limit = delivery_limit.is_some_and(|limit| limit <= delivery.attempts);
            if is_over_limit { over_limit.push(delivery.id) } else { returned.push(delivery.id) }
        }
        self.discard(over_limit, Reason::DeliveryLimit).await?;
        self.requeue(returned).await
    }

    /// Buffers messages for requeueing, except those that exceed the length limit of their queue.
    async fn requeue(&mut self, ids: Vec<Vec<u8>>) -> Result<(), End> {
        let (vhost, broker) = (self.vhost(), Arc::clone(&self.broker));
        for (queue, mut ids) in by_queue(ids) {
            let policy = vhost.topology.lock().queues.get(&queue).map(|queue| Arc::clone(&queue.policy));
            if let Some(policy) = policy.filter(|policy| policy.drops() && !self.writes_wait()) {
                let excess = Box::pin(dead_letters::split_off_excess(&broker, &vhost, &queue, &policy, &mut ids)).await;
                self.discard(excess, Reason::MaxLength).await?;
            }
            self.returned.append(&mut ids);
        }
        Ok(())
    }

    /// Dead-letters messages, or deletes them if their queue has no dead-letter exchange.
    async fn discard(&mut self, ids: Vec<Vec<u8>>, reason: Reason) -> Result<(), End> {
        let (vhost, broker) = (self.vhost(), Arc::clone(&self.broker));
        for (queue, ids) in by_queue(ids) {
            let policy = vhost.topology.lock().queues.get(&queue).map(|queue| Arc::clone(&queue.policy));
            let Some(policy) = policy.filter(|policy| policy.dead_letter_exchange.is_some()) else {
                self.done.extend(ids);
                continue;
            };
            let unread = dead_letters::discard(&broker, &vhost, &queue, &policy, &ids, reason).await?;
            // Otherwise they would stay leased until the next restart.
            self.returned.extend_from_slice(unread);
        }
        Ok(())
    }

    /// As [`AmqpConnection::flush_settled`], but does not wait for the end of CLIENT PAUSE. Returns whether the caller
    /// must try again later.
    pub(super) async fn flush_settled_unless_paused(&mut self) -> Result<bool, End> {
        if self.writes_wait() {
            return Ok(true);
        }
        self.run_settled(true).await
    }

    /// Runs the buffered acknowledgements and requeues. They need no permission, because the user may have lost it
    /// since the delivery.
    pub(super) async fn flush_settled(&mut self) -> Result<(), End> {
        self.run_settled(false).await.map(drop)
    }

    /// Whether acknowledgements or requeues are buffered.
    pub(super) fn has_unsettled(&self) -> bool {
        !self.done.is_empty() || !self.returned.is_empty()
    }

    /// Leaves the acknowledgements and requeues that a full disk has refused to a task that outlives the connection.
    pub(super) fn settle_later(&mut self) {
        let (broker, vhost) = (Arc::clone(&self.broker), self.vhost());
        let (done, returned) = (std::mem::take(&mut self.done), std::mem::take(&mut self.returned));
        grace::spawn_in_epoch(Arc::clone(&broker), self.epoch, async move {
            for (command, ids) in [(&b"FASTACK"[..], done), (b"ENQUEUE", returned)] {
                for (queue, ids) in by_queue(ids) {
                    // A batch that has run must not be repeated, because another consumer may have its messages.
                    for ids in ids.chunks(IDS_MAX) {
                        while let Err(CallError::Reply(error)) =
                            leases::run_for_ids(&broker, &vhost, &[command], ids).await
                            && matches!(error.code(), ErrorCode::Misconf | ErrorCode::TryAgain)
                        {
                            sleep(RETRY).await;
                        }
                    }
                    broker.schedule(&vhost, &queue, Instant::now());
                }
            }
        });
    }

    /// Returns whether a pause has kept some in the buffers.
    async fn run_settled(&mut self, fails_during_pause: bool) -> Result<bool, End> {
        if !self.has_unsettled() {
            return Ok(false);
        }
        self.done.retain(|id| !id.is_empty());
        let mut is_paused = false;
        let queues: BTreeSet<&[u8]> = self.returned.iter().filter_map(|id| queue_of_id(id)).collect();
        let queues: Vec<Name> = queues.into_iter().map(Name::from).collect();
        for (command, ids) in
            [(&b"FASTACK"[..], std::mem::take(&mut self.done)), (b"ENQUEUE", std::mem::take(&mut self.returned))]
        {
            for ids in ids.chunks(IDS_MAX) {
                let mut args = vec![command];
                args.extend(ids.iter().map(Vec::as_slice));
                // These methods have no response, so there is no commit to wait for.
                let system = &mut self.background().system;
                system.set_fails_during_pause(fails_during_pause);
                let reply = system.call(&args).await.map(drop);
                system.set_fails_during_pause(false);
                let Err(error) = reply.or_ended()? else { continue };
                is_paused |= error.code() == ErrorCode::TryAgain;
                if matches!(error.code(), ErrorCode::Misconf | ErrorCode::TryAgain) {
                    // The disk is full, or a pause has begun. A later turn tries again.
                    let later = if command == b"FASTACK" { &mut self.done } else { &mut self.returned };
                    later.extend_from_slice(ids);
                } else if 1 < ids.len() {
                    // One key that is no longer a queue fails the whole command, so retry each id. That key's messages
                    // are gone.
                    for id in ids {
                        _ = self.background().system.call(&[command, id]).await.or_ended()?;
                    }
                }
            }
        }
        // A requeued message may have expired, or may exceed the length limit.
        let (broker, vhost) = (Arc::clone(&self.broker), self.vhost());
        for queue in queues {
            let policy = vhost.topology.lock().queues.get(&queue).map(|queue| Arc::clone(&queue.policy));
            match policy {
                Some(policy) if policy.drops() && !is_paused => {
                    Box::pin(dead_letters::cut_after_adding(&broker, &vhost, &queue, &policy)).await;
                }
                Some(_) => broker.schedule(&vhost, &queue, Instant::now()),
                None => {}
            }
        }
        Ok(is_paused)
    }

    /// Closes a channel: requeues its unacknowledged messages, and cancels its consumers.
    pub(super) async fn end_channel(&mut self, number: u16) -> Result<(), End> {
        let Some(channel) = self.channels.get_mut(&number) else { return Ok(()) };
        let waits: Vec<_> = channel.consumers.values_mut().filter_map(ChannelConsumer::take_wait).collect();
        for pending in waits {
            if let Some(outcome) = pending.cancel().await
                && let Some(messages) = outcome.reply.as_deref().ok().and_then(MessageReader::read)
            {
                self.returned.extend(messages.map(|message| message.id.to_vec()));
            }
        }
        if self.channel(number).reply_consumer.is_some() {
            self.set_reply_consumer(number, None);
        }
        let Some(mut channel) = self.channels.remove(&number) else { return Ok(()) };
        let settled = channel.transaction.take().into_iter().flat_map(|transaction| transaction.settled);
        let deliveries: Vec<Delivery> = std::mem::take(&mut channel.unacked)
            .into_values()
            .chain(settled.map(|(_, delivery, _)| delivery))
            .collect();
        for consumer in channel.consumers.values() {
            consumer.credit.set_unavailable();
        }
        // This counts towards the delivery limit: the message may be what has crashed the client.
        Box::pin(self.requeue_within_limit(deliveries)).await?;
        self.flush_settled().await?;
        for (consumer_number, consumer) in std::mem::take(&mut channel.consumers) {
            self.leave_queue(self.consumer_id(number, consumer_number), &consumer).await?;
        }
        Ok(())
    }
}
