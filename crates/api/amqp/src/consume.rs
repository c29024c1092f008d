//! Consumers, deliveries and acknowledgements.
//!
//! ```text
//! consumers of a channel ─► AMQP TAKE with what they may have ─► messages, or a wait that the next message ends
//!          ▲                                                         │
//!          └────────── basic.ack, nack, reject ◄── client ◄──────────┘
//! ```
//!
//! A channel waits for the queues of all its consumers at once, so that it can enforce a shared prefetch limit.
//!
//! Invariant: a message that was taken for a channel is in `unacked`, acknowledged, or requeued.

use crate::access::{Permission, Resource};
use crate::broker::Vhost;
use crate::channel::{ChannelConsumer, Delivery, Settlement};
use crate::connection::AmqpConnection;
use crate::dead_letters::{DeadLetterRouter, Reason};
use crate::message::{MessageReader, QueuedMessage, visible_properties};
use crate::publish::REPLY_TO;
use crate::refusal::{MethodError, Refusal, logged};
use crate::topology::{Consumer, Name};
use crate::{changes, names};
use keyspace::queue::parse_id;
use service::executor::{Completed, ErrorCode, OrEnded, Started};
use service::socket::End;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;
use wire::amqp::{self, Method};

/// Body bytes that a channel takes at a time.
const BATCH_BYTES: &[u8] = b"1048576";
/// Maximum unacknowledged messages of a connection. At this limit, deliveries stop.
const UNACKED_MAX: usize = 100_000;
/// Maximum ids in one command.
const IDS_MAX: usize = 1000;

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

impl AmqpConnection {
    /// basic.consume. Returns the consumer tag.
    pub(super) async fn consume(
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
        let is_taken =
            channel.consumers.iter().any(|one| one.tag == tag) || channel.reply_consumer.as_ref() == Some(&tag);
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
        self.stop_waiting(number).await?;
        let name: Name = queue.into();
        {
            let vhost = self.vhost();
            let mut topology = vhost.topology.lock();
            let declared = self.declared(&mut topology, &vhost, queue)?;
            if declared.consumers.iter().any(|one| one.is_exclusive)
                || (options.is_exclusive && !declared.consumers.is_empty())
            {
                let queue = String::from_utf8_lossy(queue);
                return Err(Refusal::access_refused(format_args!(
                    "queue '{queue}' in vhost '{}' in exclusive use",
                    vhost.name
                ))
                .into());
            }
            declared.add_consumer(Consumer {
                client: self.executor.client().id(),
                channel: number,
                tag: Arc::clone(&tag),
                is_exclusive: options.is_exclusive,
                no_ack: options.no_ack,
                prefetch,
                priority: options.priority,
                has_credit: true,
                mailbox: Arc::clone(&self.mailbox),
            });
        }
        let channel = self.channel(number);
        channel.consumer_last += 1;
        let (own_tag, no_ack) = (Arc::clone(&tag), options.no_ack);
        let consumer = ChannelConsumer {
            number: channel.consumer_last,
            tag: own_tag,
            queue: name,
            no_ack,
            prefetch,
            unacked: 0,
            batch_max: 0,
        };
        channel.consumers.push(consumer);
        Ok(tag)
    }

    /// Removes a consumer. Its deliveries stay unacknowledged.
    pub(super) async fn cancel(&mut self, number: u16, tag: &[u8]) -> Result<(), End> {
        self.stop_waiting(number).await?;
        if self.channel(number).reply_consumer.as_deref() == Some(tag) {
            self.set_reply_consumer(number, None);
        }
        let channel = self.channel(number);
        let Some(at) = channel.consumers.iter().position(|one| *one.tag == *tag) else { return Ok(()) };
        let consumer = channel.consumers.remove(at);
        self.leave_queue(number, &consumer).await
    }

    /// Removes a consumer from its queue, and deletes an auto-delete queue that has no other.
    async fn leave_queue(&mut self, number: u16, consumer: &ChannelConsumer) -> Result<(), End> {
        let (vhost, client) = (self.vhost(), self.executor.client().id());
        let is_over = {
            let mut topology = vhost.topology.lock();
            let Some(queue) = topology.queues.get_mut(&consumer.queue) else { return Ok(()) };
            let was_last =
                queue.remove_consumer(|one| (one.client, one.channel, &one.tag) == (client, number, &consumer.tag));
            if let Some(until) = queue.unused_until() {
                self.broker.schedule(&vhost, &consumer.queue, until);
            }
            queue.is_auto_delete && was_last
        };
        if is_over {
            let broker = Arc::clone(&self.broker);
            let mut changes = changes::begin(&broker, &vhost).await;
            // Another consumer may have subscribed meanwhile.
            let is_free = vhost.topology.lock().queues.get(&consumer.queue).is_some_and(|one| one.consumers.is_empty());
            if is_free {
                logged(changes.delete_queue(&consumer.queue).await, "delete an auto-delete queue")?;
            }
        }
        Ok(())
    }

    /// Takes messages for all channels whose consumers have credit. Returns whether more may be ready once the client
    /// has read these.
    pub(super) async fn serve_consumers(&mut self) -> Result<bool, End> {
        let mut numbers: Vec<u16> =
            self.channels.iter().filter(|(_, one)| !one.consumers.is_empty()).map(|(number, _)| *number).collect();
        if numbers.is_empty() {
            return Ok(false);
        }
        // Rotate, so that no channel starves if the client reads slowly.
        self.turn = self.turn.wrapping_add(1);
        let first = self.turn % numbers.len();
        numbers.rotate_left(first);
        let unacked = self.channels.values().map(|channel| channel.unacked.len()).sum::<usize>();
        let mut unacked_max = UNACKED_MAX.saturating_sub(unacked) as u32;
        let mut has_served = false;
        for number in numbers {
            // A refusal may have closed it.
            let Some(channel) = self.channels.get_mut(&number) else { continue };
            let served = channel.waits.as_ref().map(|waits| waits.poll_completed(&Context::from_waker(Waker::noop())));
            if let Some(Poll::Ready(outcome)) = served {
                channel.waits = None;
                self.deliver_or_refuse(number, &outcome).await?;
            } else if channel.is_stale || self.reads_slowly() {
                // Otherwise messages would wait for this client while others could have them.
                self.stop_waiting(number).await?;
            }
            if self.channels.get(&number).is_some_and(|channel| channel.waits.is_none()) {
                let count = self.take(number, unacked_max).await?;
                has_served |= count != 0;
                unacked_max = unacked_max.saturating_sub(count);
            }
        }
        Ok(has_served || self.reads_slowly())
    }

    /// Takes messages for the consumers of a channel, or starts a blocking wait. Returns the number of messages.
    async fn take(&mut self, number: u16, unacked_max: u32) -> Result<u32, End> {
        let (vhost, client) = (self.vhost(), self.executor.client().id());
        let is_paused = self.reads_slowly() || self.channels[&number].is_stopped;
        let wanted = {
            let mut topology = vhost.topology.lock();
            let channel = self.channels.get_mut(&number).expect("it was just found");
            let credit = channel.credit().min(unacked_max);
            for consumer in &mut channel.consumers {
                let Some(queue) = topology.queues.get_mut(&consumer.queue) else {
                    consumer.batch_max = 0;
                    continue;
                };
                let is_target = |one: &Consumer| (one.client, one.channel, &one.tag) == (client, number, &consumer.tag);
                let may_have = consumer.credit() != 0 && (consumer.no_ack || credit != 0);
                queue.set_credit(may_have && !is_paused, is_target);
                consumer.batch_max = queue.batch_max(is_target);
            }
            if is_paused { Vec::new() } else { channel.wanted(unacked_max) }
        };
        if wanted.is_empty() {
            return Ok(0);
        }
        let counts: Vec<String> = wanted.iter().map(|(_, count)| count.to_string()).collect();
        let name = self.executor.client().address().to_owned();
        let mut args: Vec<&[u8]> = vec![b"AMQP", b"TAKE", name.as_bytes(), b"1", BATCH_BYTES];
        for ((queue, _), count) in wanted.iter().zip(&counts) {
            args.extend([&queue[..], count.as_bytes()]);
        }
        match self.background().consumer.start_blocking(&args).await? {
            Started::Waiting(waits) => {
                self.channel(number).waits = Some(waits);
                Ok(0)
            }
            Started::Done(outcome) => self.deliver_or_refuse(number, &outcome).await,
        }
    }

    /// Delivers the result of AMQP TAKE, or closes the channel if it is an error. Returns the number of messages.
    pub(super) async fn deliver_or_refuse(&mut self, number: u16, outcome: &Completed) -> Result<u32, End> {
        if let Err(error) = &outcome.reply {
            self.refuse(number, &Refusal::of_error(error), (60, 20)).await?;
            return Ok(0);
        }
        Ok(self.deliver(number, outcome))
    }

    /// Cancels a channel's blocked AMQP TAKE. If it has already taken messages, they are delivered.
    pub(super) async fn stop_waiting(&mut self, number: u16) -> Result<(), End> {
        let channel = self.channel(number);
        channel.is_stale = false;
        let Some(waits) = channel.waits.take() else { return Ok(()) };
        if let Some(outcome) = waits.cancel().await {
            self.deliver(number, &outcome);
        }
        Ok(())
    }

    /// Sends messages that were taken for the consumers of a channel. Returns how many.
    fn deliver(&mut self, number: u16, outcome: &Completed) -> u32 {
        // These leases end with the server anyway.
        self.executor.depend_on(outcome.token.without_leases());
        let Some(messages) = outcome.reply.as_deref().ok().and_then(MessageReader::read) else { return 0 };
        let queue = messages.queue;
        let Some(channel) = self.channels.get_mut(&number) else { return 0 };
        let (is_done, mut count) = (channel.needs_no_ack(queue), 0);
        for QueuedMessage { id, attempts, envelope, body } in messages {
            count += 1;
            let tag = channel.tag_last + 1;
            let Some(consumer) = channel.next_consumer(queue) else {
                self.returned.push(id.to_vec());
                continue;
            };
            let (name, no_ack, consumer_number) = (Arc::clone(&consumer.tag), consumer.no_ack, consumer.number);
            consumer.unacked += u32::from(!no_ack);
            channel.tag_last = tag;
            if !no_ack {
                channel.unacked_by_consumers += 1;
                channel.unacked.insert(tag, Delivery { id: id.to_vec(), consumer: Some(consumer_number), attempts });
            } else if !is_done {
                self.done.push(id.to_vec());
            }
            let method = Method::Deliver {
                consumer: &name,
                tag,
                is_redelivered: attempts != 0,
                exchange: envelope.exchange,
                routing_key: envelope.key,
            };
            let properties = visible_properties(envelope.properties, None);
            amqp::write_message(&mut self.out, number, &method, &properties, body, self.frame_bytes_max);
        }
        count
    }

    /// basic.get.
    pub(super) async fn get(&mut self, number: u16, queue: &[u8], no_ack: bool) -> Result<(), MethodError> {
        self.access().check(Permission::Consume, Resource::Queue, queue)?;
        {
            let vhost = self.vhost();
            let mut topology = vhost.topology.lock();
            self.declared(&mut topology, &vhost, queue)?.used_at = Instant::now();
        }
        let name = self.executor.client().address().to_owned();
        let count = if no_ack { b"-1" } else { &b"1"[..] };
        let args = [b"AMQP", b"TAKE", name.as_bytes(), b"0", BATCH_BYTES, queue, count];
        let reply = self.execute_unless_disconnected(&args).await?;
        let Some(mut messages) = MessageReader::read(&reply) else {
            self.write_frame(number, &Method::GetEmpty { reserved: b"" });
            return Ok(());
        };
        let message_count = u32::try_from(messages.first).unwrap_or(u32::MAX);
        let Some(QueuedMessage { id, attempts, envelope, body }) = messages.next() else { return Ok(()) };
        let channel = self.channel(number);
        channel.tag_last += 1;
        let tag = channel.tag_last;
        if !no_ack {
            channel.unacked.insert(tag, Delivery { id: id.to_vec(), consumer: None, attempts });
        }
        let method = Method::GetOk {
            tag,
            is_redelivered: attempts != 0,
            exchange: envelope.exchange,
            routing_key: envelope.key,
            message_count,
        };
        let properties = visible_properties(envelope.properties, None);
        amqp::write_message(&mut self.out, number, &method, &properties, body, self.frame_bytes_max);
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
            if channel.tag_last < tag {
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
        for (_, delivery) in &settled {
            channel.release(delivery);
        }
        self.settle(how, settled.into_iter().map(|(_, delivery)| delivery)).await?;
        Ok(())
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
                let mut over_limit = Vec::new();
                let vhost = self.vhost();
                for delivery in messages {
                    let delivery_limit = parse_id(&delivery.id).and_then(|(_, queue)| {
                        vhost.topology.lock().queues.get(queue).and_then(|queue| queue.policy.delivery_limit)
                    });
                    let is_over_limit = delivery_limit.is_some_and(|limit| limit <= delivery.attempts);
                    if is_over_limit { over_limit.push(delivery.id) } else { self.returned.push(delivery.id) }
                }
                self.discard(over_limit, Reason::DeliveryLimit).await?;
            }
            Settlement::Reject => {
                self.discard(messages.map(|delivery| delivery.id).collect(), Reason::Rejected).await?;
            }
        }
        // Flush now, because the next consumer may be this one. During a pause, a later turn does it.
        if self.writes_wait() { Ok(()) } else { self.flush_settled().await }
    }

    /// Dead-letters messages, or deletes them if their queue has no dead-letter exchange.
    async fn discard(&mut self, ids: Vec<Vec<u8>>, reason: Reason) -> Result<(), End> {
        let mut by_queue: BTreeMap<Name, Vec<Vec<u8>>> = BTreeMap::new();
        for id in ids {
            if let Some((_, queue)) = parse_id(&id) {
                by_queue.entry(queue.into()).or_default().push(id);
            }
        }
        let (vhost, broker) = (self.vhost(), Arc::clone(&self.broker));
        for (queue, ids) in by_queue {
            let policy = vhost.topology.lock().queues.get(&queue).map(|queue| Arc::clone(&queue.policy));
            let Some(policy) = policy.filter(|policy| policy.dead_letter_exchange.is_some()) else {
                self.done.extend(ids);
                continue;
            };
            let mut ids = &ids[..];
            while !ids.is_empty() {
                let mut executor = crate::dead_letters::executor(&broker, &vhost);
                let mut args = vec![b"AMQP", b"READ", &queue[..]];
                args.extend(ids.iter().take(IDS_MAX).map(Vec::as_slice));
                let reply = logged(executor.call(&args).await, "read rejected messages")?.map(<[u8]>::to_vec);
                let Some(reply) = reply else {
                    // Otherwise they would stay leased until the next restart.
                    self.returned.extend_from_slice(ids);
                    break;
                };
                // Without messages, the queue was deleted. Otherwise the reply says how many ids it covers.
                let Some(messages) = MessageReader::read(&reply) else { break };
                ids = &ids[(messages.first.max(1) as usize).min(ids.len())..];
                let messages: Vec<QueuedMessage<'_>> = messages.collect();
                let (broker, vhost): (_, &Vhost) = (&broker, &vhost);
                DeadLetterRouter { broker, vhost, queue: &queue, policy: &policy, executor }
                    .dead_letter(reason, &messages)
                    .await;
            }
        }
        Ok(())
    }

    /// Runs the buffered acknowledgements and requeues. They need no permission, because the user may have lost it
    /// since the delivery.
    pub(super) async fn flush_settled(&mut self) -> Result<(), End> {
        if self.done.is_empty() && self.returned.is_empty() {
            return Ok(());
        }

        for (command, ids) in
            [(&b"FASTACK"[..], std::mem::take(&mut self.done)), (b"ENQUEUE", std::mem::take(&mut self.returned))]
        {
            for ids in ids.chunks(IDS_MAX) {
                let mut args = vec![command];
                args.extend(ids.iter().map(Vec::as_slice));
                // These methods have no response, so there is no commit to wait for.
                let Err(error) = self.background().system.call(&args).await.or_ended()? else { continue };
                if error.code() == ErrorCode::Misconf {
                    // The disk is full. Retry with the next batch.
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
        Ok(())
    }

    /// Closes a channel: requeues its unacknowledged messages, and cancels its consumers.
    pub(super) async fn end_channel(&mut self, number: u16) -> Result<(), End> {
        let Some(channel) = self.channels.get_mut(&number) else { return Ok(()) };
        if let Some(waits) = channel.waits.take()
            && let Some(outcome) = waits.cancel().await
            && let Some(messages) = outcome.reply.as_deref().ok().and_then(MessageReader::read)
        {
            self.returned.extend(messages.map(|message| message.id.to_vec()));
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
        self.returned.extend(deliveries.into_iter().map(|delivery| delivery.id));
        self.flush_settled().await?;
        for consumer in std::mem::take(&mut channel.consumers) {
            self.leave_queue(number, &consumer).await?;
        }
        Ok(())
    }
}
