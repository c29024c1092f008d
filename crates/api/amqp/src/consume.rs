//! Consumers: who gets messages, and what becomes of them.
//!
//! ```text
//! consumers of a channel ─► AMQP TAKE with what they may have ─► messages, or a wait that the next message ends
//!          ▲                                                         │
//!          └────────── basic.ack, nack, reject ◄── client ◄──────────┘
//! ```
//!
//! A channel waits for the queues of all its consumers at once, so that a limit for all of them holds.
//!
//! Invariant: a message that was taken for a channel is in `held`, done, or back in line.

use crate::access::{Permission, Resource};
use crate::broker::Vhost;
use crate::channel::{Held, OwnConsumer, Settled};
use crate::connection::AmqpConnection;
use crate::dead_letters::{Reason, Undertaker};
use crate::message::{Given, Replied};
use crate::publish::REPLY_TO;
use crate::refusal::{Refusal, Stop, logged};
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
const PART_BYTES: &[u8] = b"1048576";
/// Messages that a client may have without an acknowledgement. Then its consumers get no more.
const HELD_MAX: usize = 100_000;
/// Ids in one command.
const IDS_MAX: usize = 1000;

/// What basic.consume asks for.
pub struct Wish<'w> {
    /// The name of the consumer; empty for one that the server chooses.
    pub tag: &'w [u8],
    /// Its messages need no acknowledgement.
    pub no_ack: bool,
    /// Nobody else may consume.
    pub is_exclusive: bool,
    /// Consumers with a lower one get messages only when this one may have no more.
    pub priority: i32,
}

impl AmqpConnection {
    /// basic.consume. Returns the consumer's name.
    pub(super) async fn consume(&mut self, number: u16, queue: &[u8], wish: &Wish<'_>) -> Result<Name, Stop> {
        let tag: Name =
            if wish.tag.is_empty() { names::generated(self.executor.server(), "amq.ctag-") } else { wish.tag.into() };
        let channel = self.channel(number);
        let is_taken =
            channel.consumers.iter().any(|one| one.tag == tag) || channel.reply_consumer.as_ref() == Some(&tag);
        if is_taken {
            let tag = String::from_utf8_lossy(&tag);
            return Err(Refusal::not_allowed(format_args!("attempt to reuse consumer tag '{tag}'")).into());
        }
        if queue == REPLY_TO {
            if !wish.no_ack {
                return Err(Refusal::precondition_failed("reply consumer cannot acknowledge").into());
            }
            if channel.reply_consumer.is_some() {
                return Err(Refusal::precondition_failed("reply consumer already set").into());
            }
            channel.reply_consumer = Some(Arc::clone(&tag));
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
                || (wish.is_exclusive && !declared.consumers.is_empty())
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
                is_exclusive: wish.is_exclusive,
                no_ack: wish.no_ack,
                prefetch,
                priority: wish.priority,
                has_credit: true,
                mailbox: Arc::clone(&self.mailbox),
            });
        }
        let channel = self.channel(number);
        channel.consumer_last += 1;
        let (own_tag, no_ack) = (Arc::clone(&tag), wish.no_ack);
        let consumer = OwnConsumer {
            number: channel.consumer_last,
            tag: own_tag,
            queue: name,
            no_ack,
            prefetch,
            held: 0,
            part_max: 0,
        };
        channel.consumers.push(consumer);
        Ok(tag)
    }

    /// Removes a consumer. Its messages stay with the client.
    pub(super) async fn cancel(&mut self, number: u16, tag: &[u8]) -> Result<(), End> {
        self.stop_waiting(number).await?;
        let channel = self.channel(number);
        if channel.reply_consumer.as_deref() == Some(tag) {
            channel.reply_consumer = None;
        }
        let Some(at) = channel.consumers.iter().position(|one| *one.tag == *tag) else { return Ok(()) };
        let consumer = channel.consumers.remove(at);
        self.leave_queue(number, &consumer).await
    }

    /// A queue has a consumer less.
    async fn leave_queue(&mut self, number: u16, consumer: &OwnConsumer) -> Result<(), End> {
        let (vhost, client) = (self.vhost(), self.executor.client().id());
        let is_over = {
            let mut topology = vhost.topology.lock();
            let Some(queue) = topology.queues.get_mut(&consumer.queue) else { return Ok(()) };
            let was_last =
                queue.remove_consumer(|one| (one.client, one.channel, &one.tag) == (client, number, &consumer.tag));
            if let Some(until) = queue.unused_until() {
                self.broker.look_at(&vhost, &consumer.queue, until);
            }
            queue.is_auto_delete && was_last
        };
        if is_over {
            let broker = Arc::clone(&self.broker);
            let mut changes = changes::begin(&broker, &vhost).await;
            // Another consumer may have come.
            let is_free = vhost.topology.lock().queues.get(&consumer.queue).is_some_and(|one| one.consumers.is_empty());
            if is_free {
                logged(changes.delete_queue(&consumer.queue).await, "delete an auto-delete queue")?;
            }
        }
        Ok(())
    }

    /// Takes messages for all channels whose consumers may have some. Returns whether there may be more once the client has
    /// read these.
    pub(super) async fn serve_consumers(&mut self) -> Result<bool, End> {
        let mut numbers: Vec<u16> =
            self.channels.iter().filter(|(_, one)| !one.consumers.is_empty()).map(|(number, _)| *number).collect();
        if numbers.is_empty() {
            return Ok(false);
        }
        // If a client reads slowly, each channel has its turn nevertheless.
        self.turn = self.turn.wrapping_add(1);
        let first = self.turn % numbers.len();
        numbers.rotate_left(first);
        let held = self.channels.values().map(|channel| channel.held.len()).sum::<usize>();
        let mut held_max = HELD_MAX.saturating_sub(held) as u32;
        let mut has_served = false;
        for number in numbers {
            // A refusal may have closed it.
            let Some(channel) = self.channels.get_mut(&number) else { continue };
            let served = channel.waits.as_ref().map(|waits| waits.poll_completed(&Context::from_waker(Waker::noop())));
            if let Some(Poll::Ready(outcome)) = served {
                channel.waits = None;
                self.hand_out(number, &outcome).await?;
            } else if channel.is_stale || self.reads_slowly() {
                // Otherwise messages would wait for this client while others could have them.
                self.stop_waiting(number).await?;
            }
            if self.channels.get(&number).is_some_and(|channel| channel.waits.is_none()) {
                let count = self.take(number, held_max).await?;
                has_served |= count != 0;
                held_max = held_max.saturating_sub(count);
            }
        }
        Ok(has_served || self.reads_slowly())
    }

    /// Takes messages for the consumers of a channel, or has them wait. Returns how many there were.
    async fn take(&mut self, number: u16, held_max: u32) -> Result<u32, End> {
        let (vhost, client) = (self.vhost(), self.executor.client().id());
        let is_paused = self.reads_slowly() || self.channels[&number].is_stopped;
        let wanted = {
            let mut topology = vhost.topology.lock();
            let channel = self.channels.get_mut(&number).expect("it was just found");
            let credit = channel.credit().min(held_max);
            for consumer in &mut channel.consumers {
                let Some(queue) = topology.queues.get_mut(&consumer.queue) else {
                    consumer.part_max = 0;
                    continue;
                };
                let is_it = |one: &Consumer| (one.client, one.channel, &one.tag) == (client, number, &consumer.tag);
                let may_have = consumer.credit() != 0 && (consumer.no_ack || credit != 0);
                queue.note_credit(may_have && !is_paused, is_it);
                consumer.part_max = queue.part_max(is_it);
            }
            if is_paused { Vec::new() } else { channel.wanted(held_max) }
        };
        if wanted.is_empty() {
            return Ok(0);
        }
        let counts: Vec<String> = wanted.iter().map(|(_, count)| count.to_string()).collect();
        let name = self.executor.client().address().to_owned();
        let mut words: Vec<&[u8]> = vec![b"AMQP", b"TAKE", name.as_bytes(), b"1", PART_BYTES];
        for ((queue, _), count) in wanted.iter().zip(&counts) {
            words.extend([&queue[..], count.as_bytes()]);
        }
        match self.background().consumer.start_blocking(&words).await? {
            Started::Waiting(waits) => {
                self.channel(number).waits = Some(waits);
                Ok(0)
            }
            Started::Done(outcome) => self.hand_out(number, &outcome).await,
        }
    }

    /// Sends messages that were taken for the consumers of a channel, or closes it if they may have none. Returns how many
    /// there were.
    pub(super) async fn hand_out(&mut self, number: u16, outcome: &Completed) -> Result<u32, End> {
        if let Err(error) = &outcome.reply {
            self.refuse(number, &Refusal::of_error(error), (60, 20)).await?;
            return Ok(0);
        }
        Ok(self.deliver(number, outcome))
    }

    /// Ends the wait of a channel. Messages that came at this moment are delivered.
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
        let Some(messages) = outcome.reply.as_deref().ok().and_then(Replied::read) else { return 0 };
        let queue = messages.queue;
        let Some(channel) = self.channels.get_mut(&number) else { return 0 };
        let (is_done, mut count) = (channel.needs_no_ack(queue), 0);
        for Given { id, attempts, kept, body } in messages {
            count += 1;
            let tag = channel.tag_last + 1;
            let Some(consumer) = channel.next_consumer(queue) else {
                self.returned.push(id.to_vec());
                continue;
            };
            let (name, no_ack, consumer_number) = (Arc::clone(&consumer.tag), consumer.no_ack, consumer.number);
            consumer.held += u32::from(!no_ack);
            channel.tag_last = tag;
            if !no_ack {
                channel.held_by_consumers += 1;
                channel.held.insert(tag, Held { id: id.to_vec(), consumer: Some(consumer_number), attempts });
            } else if !is_done {
                self.done.push(id.to_vec());
            }
            let method = Method::Deliver {
                consumer: &name,
                tag,
                is_redelivered: attempts != 0,
                exchange: kept.exchange,
                routing_key: kept.key,
            };
            amqp::write_message(&mut self.out, number, &method, kept.properties, body, self.frame_bytes_max);
        }
        count
    }

    /// basic.get.
    pub(super) async fn get(&mut self, number: u16, queue: &[u8], no_ack: bool) -> Result<(), Stop> {
        self.access().check(Permission::Consume, Resource::Queue, queue)?;
        {
            let vhost = self.vhost();
            let mut topology = vhost.topology.lock();
            self.declared(&mut topology, &vhost, queue)?.used_at = Instant::now();
        }
        let name = self.executor.client().address().to_owned();
        let count = if no_ack { b"-1" } else { &b"1"[..] };
        let words = [b"AMQP", b"TAKE", name.as_bytes(), b"0", PART_BYTES, queue, count];
        let reply = self.execute_unless_disconnected(&words).await?;
        let Some(mut messages) = Replied::read(&reply) else {
            self.say(number, &Method::GetEmpty { reserved: b"" });
            return Ok(());
        };
        let message_count = u32::try_from(messages.first).unwrap_or(u32::MAX);
        let Some(Given { id, attempts, kept, body }) = messages.next() else { return Ok(()) };
        let channel = self.channel(number);
        channel.tag_last += 1;
        let tag = channel.tag_last;
        if !no_ack {
            channel.held.insert(tag, Held { id: id.to_vec(), consumer: None, attempts });
        }
        let method = Method::GetOk {
            tag,
            is_redelivered: attempts != 0,
            exchange: kept.exchange,
            routing_key: kept.key,
            message_count,
        };
        amqp::write_message(&mut self.out, number, &method, kept.properties, body, self.frame_bytes_max);
        Ok(())
    }

    /// basic.ack, nack and reject.
    pub(super) async fn settle_tag(
        &mut self,
        number: u16,
        tag: u64,
        is_multiple: bool,
        how: Settled,
    ) -> Result<(), Stop> {
        let channel = self.channel(number);
        let settled: Vec<(u64, Held)> = if is_multiple {
            let last = if tag == 0 { u64::MAX } else { tag };
            if channel.tag_last < tag {
                return Err(Refusal::precondition_failed(format_args!("unknown delivery tag {tag}")).into());
            }
            let later = if last == u64::MAX { BTreeMap::new() } else { channel.held.split_off(&(last + 1)) };
            std::mem::replace(&mut channel.held, later).into_iter().collect()
        } else {
            let held = channel.held.remove(&tag);
            let held = held.ok_or_else(|| Refusal::precondition_failed(format_args!("unknown delivery tag {tag}")))?;
            vec![(tag, held)]
        };
        if let Some(transaction) = &mut channel.transaction {
            transaction.settled.extend(settled.into_iter().map(|(tag, held)| (tag, held, how)));
            return Ok(());
        }
        for (_, held) in &settled {
            channel.release(held);
        }
        self.settle(how, settled.into_iter().map(|(_, held)| held)).await?;
        Ok(())
    }

    /// Does what a client has said about messages that it had.
    pub(super) async fn settle(&mut self, how: Settled, messages: impl Iterator<Item = Held>) -> Result<(), End> {
        match how {
            Settled::Done => {
                self.done.extend(messages.map(|held| held.id));
                return Ok(());
            }
            Settled::Returned => {
                let mut worn = Vec::new();
                let vhost = self.vhost();
                for held in messages {
                    let returns_max = parse_id(&held.id).and_then(|(_, queue)| {
                        vhost.topology.lock().queues.get(queue).and_then(|queue| queue.policy.returns_max)
                    });
                    let is_worn = returns_max.is_some_and(|limit| limit <= held.attempts);
                    if is_worn { worn.push(held.id) } else { self.returned.push(held.id) }
                }
                self.give_up(worn, Reason::DeliveryLimit).await?;
            }
            Settled::Rejected => self.give_up(messages.map(|held| held.id).collect(), Reason::Rejected).await?,
        }
        // The next consumer may be this one.
        self.flush_settled().await
    }

    /// Sends messages to the exchange for dead letters of their queue, or deletes them.
    async fn give_up(&mut self, ids: Vec<Vec<u8>>, reason: Reason) -> Result<(), End> {
        let mut by_queue: BTreeMap<Name, Vec<Vec<u8>>> = BTreeMap::new();
        for id in ids {
            if let Some((_, queue)) = parse_id(&id) {
                by_queue.entry(queue.into()).or_default().push(id);
            }
        }
        let (vhost, broker) = (self.vhost(), Arc::clone(&self.broker));
        for (queue, ids) in by_queue {
            let policy = vhost.topology.lock().queues.get(&queue).map(|queue| Arc::clone(&queue.policy));
            let Some(policy) = policy.filter(|policy| policy.dead_letters_to.is_some()) else {
                self.done.extend(ids);
                continue;
            };
            let mut ids = &ids[..];
            while !ids.is_empty() {
                let mut executor = broker.executor(&vhost);
                let mut words = vec![b"AMQP", b"READ", &queue[..]];
                words.extend(ids.iter().take(IDS_MAX).map(Vec::as_slice));
                let reply = logged(executor.call(&words).await, "read rejected messages")?.map(<[u8]>::to_vec);
                let Some(reply) = reply else {
                    // Otherwise they would stay leased until the next restart.
                    self.returned.extend_from_slice(ids);
                    break;
                };
                // The queue is gone, or the reply says for how many ids it is.
                let Some(messages) = Replied::read(&reply) else { break };
                ids = &ids[(messages.first.max(1) as usize).min(ids.len())..];
                let messages: Vec<Given<'_>> = messages.collect();
                let (broker, vhost): (_, &Vhost) = (&broker, &vhost);
                Undertaker { broker, vhost, queue: &queue, policy: &policy, executor }.bury(reason, &messages).await;
            }
        }
        Ok(())
    }

    /// Runs the commands for messages that are done or return. A message belongs to its receiver, so this needs no
    /// right of the user, who may have lost it.
    pub(super) async fn flush_settled(&mut self) -> Result<(), End> {
        if self.done.is_empty() && self.returned.is_empty() {
            return Ok(());
        }

        for (command, ids) in
            [(&b"FASTACK"[..], std::mem::take(&mut self.done)), (b"ENQUEUE", std::mem::take(&mut self.returned))]
        {
            for ids in ids.chunks(IDS_MAX) {
                let mut words = vec![command];
                words.extend(ids.iter().map(Vec::as_slice));
                // Nobody waits for this, so nothing is revealed.
                let Err(error) = self.background().system.call(&words).await.or_ended()? else { continue };
                if error.code() == ErrorCode::Misconf {
                    // The disk is full. They are settled with the next ones.
                    let later = if command == b"FASTACK" { &mut self.done } else { &mut self.returned };
                    later.extend_from_slice(ids);
                } else if 1 < ids.len() {
                    // A key that is no queue any more must not keep the messages of others. Its own are gone.
                    for id in ids {
                        _ = self.background().system.call(&[command, id]).await.or_ended()?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Ends a channel: its messages return to their places, its consumers are gone.
    pub(super) async fn end_channel(&mut self, number: u16) -> Result<(), End> {
        let Some(channel) = self.channels.get_mut(&number) else { return Ok(()) };
        if let Some(waits) = channel.waits.take()
            && let Some(outcome) = waits.cancel().await
            && let Some(messages) = outcome.reply.as_deref().ok().and_then(Replied::read)
        {
            self.returned.extend(messages.map(|message| message.id.to_vec()));
        }
        let Some(mut channel) = self.channels.remove(&number) else { return Ok(()) };
        let settled = channel.transaction.take().into_iter().flat_map(|transaction| transaction.settled);
        let held: Vec<Held> =
            std::mem::take(&mut channel.held).into_values().chain(settled.map(|(_, held, _)| held)).collect();
        self.returned.extend(held.into_iter().map(|held| held.id));
        self.flush_settled().await?;
        for consumer in std::mem::take(&mut channel.consumers) {
            self.leave_queue(number, &consumer).await?;
        }
        Ok(())
    }
}
