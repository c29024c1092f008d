//! The state of a channel.
//!
//! Invariants:
//! - Each delivered message that is not settled is in `unacked`, and its job is leased.
//! - No tag is used twice, or exceeds `tag_last`.
//! - A consumer's `unacked` counts its deliveries in `unacked` and in the open transaction, and no delivery exceeds its prefetch limit.
//! - A consumer in the state [`ConsumerState::Queued`] is in exactly one of `ready`, `starved` and `paused`.
//!
//! Assertions check the second and the third. A channel that was restored from a peer's bytes must first pass [`Channel::is_consistent`].

use crate::access::Resource;
use crate::broker::ChannelInfo;
use crate::failover::mirror::{KeptRoutes, Mirrored};
use crate::message::Settlement;
use crate::names::Name;
use crate::queues::destination::Destination;
use base::TimeMs;
use clients::statistics::flows::FlowWatch;
use engine::credit::{Allowance, Credit};
use service::executor::Pending;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;
use std::task::Waker;
use tokio::time::Instant;

/// Batch size for a consumer without a prefetch limit.
const BATCH_MESSAGES_MAX: u32 = 1000;

/// A message whose frames are arriving.
#[derive(Clone, Debug, Default)]
pub struct Incoming {
    /// The exchange that it is published to.
    pub exchange: Vec<u8>,
    /// Its routing key.
    pub key: Vec<u8>,
    /// Whether it is returned to the publisher if it is unroutable.
    pub is_mandatory: bool,
    /// Its properties, once the content header has arrived.
    pub properties: Vec<u8>,
    /// The size of its body; `None` until the content header has arrived.
    pub body_bytes: Option<usize>,
    /// The part of the body that has arrived.
    pub body: Vec<u8>,
    /// The offset in the client's input after its basic.publish.
    pub offset: u64,
    /// It was routed before, and then had to wait for memory or disk space.
    pub was_routed: bool,
}

/// What a consumer waits for.
pub enum ConsumerState {
    /// An acknowledgement, channel.flow, or a change among the other consumers of its queue.
    Parked,
    /// Its turn to take messages.
    Queued,
    /// A message: its AMQP TAKE is blocked.
    Waiting(Pending),
}

/// A consumer, as its channel tracks it.
pub struct ChannelConsumer {
    /// The consumer tag.
    pub tag: Name,
    /// Its queue.
    pub queue: Name,
    /// The row of its queue says that it has had a consumer.
    pub is_queue_marked: bool,
    /// Its messages need no acknowledgement.
    pub no_ack: bool,
    /// No other consumer may use its queue.
    pub is_exclusive: bool,
    /// It is the single active consumer of its queue.
    pub is_active: bool,
    /// When it has subscribed, in microseconds of the wall clock.
    pub since_us: i64,
    /// Its prefetch limit; 0 is unlimited.
    pub prefetch: u32,
    /// Its argument `x-priority`.
    pub priority: i32,
    /// The number of its unacknowledged messages.
    pub unacked: u32,
    /// Its redelivered messages get the header `x-delivery-count`.
    pub counts_deliveries: bool,
    /// The statistics of its queue, from its first turn on.
    pub flow: Option<Arc<FlowWatch>>,
    /// The limits that it shares with other consumers.
    pub credit: Arc<Credit>,
    /// Reports the end of its blocked AMQP TAKE to the connection.
    pub waker: Waker,
    /// What it waits for.
    pub state: ConsumerState,
}

impl ChannelConsumer {
    /// How many more messages its own prefetch limit allows.
    pub fn room(&self) -> u32 {
        match self.prefetch {
            _ if self.no_ack => BATCH_MESSAGES_MAX,
            0 => BATCH_MESSAGES_MAX,
            limit => limit.saturating_sub(self.unacked),
        }
    }

    /// Returns its blocked AMQP TAKE, if it has one, and parks it.
    pub fn take_wait(&mut self) -> Option<Pending> {
        match std::mem::replace(&mut self.state, ConsumerState::Parked) {
            ConsumerState::Waiting(pending) => Some(pending),
            other => {
                self.state = other;
                None
            }
        }
    }
}

/// The prefetch limit that all consumers of a channel share.
pub struct SharedPrefetch {
    limit: i64,
    /// The limit, less the messages that were taken for consumers and are not settled.
    pub left: Arc<Allowance>,
}

impl SharedPrefetch {
    const UNLIMITED: i64 = u32::MAX as i64;

    /// The limit; 0 is unlimited.
    pub fn limit(&self) -> u16 {
        u16::try_from(self.limit).unwrap_or(0)
    }

    /// Changes the limit; 0 is unlimited.
    pub fn set_limit(&mut self, limit: u16) {
        let limit = if limit == 0 { Self::UNLIMITED } else { i64::from(limit) };
        self.left.add(limit - std::mem::replace(&mut self.limit, limit));
    }
}

impl Default for SharedPrefetch {
    fn default() -> Self {
        let mut prefetch = SharedPrefetch { limit: 0, left: Arc::default() };
        prefetch.set_limit(0);
        prefetch
    }
}

/// A message that was delivered and is not acknowledged yet.
pub struct Delivery {
    /// The id of its job. It is empty if an earlier session has ended the lease, so that settling it changes no job.
    pub id: Vec<u8>,
    /// Its delivery tag.
    pub tag: u64,
    /// The number of the consumer that got it; `None` for basic.get.
    pub consumer: Option<u64>,
    /// The number of earlier deliveries.
    pub attempts: u64,
    /// When it must be settled.
    pub deadline: Option<AckDeadline>,
}

/// When a delivery must be settled.
#[derive(Clone, Copy, Debug)]
pub struct AckDeadline {
    /// The deadline.
    pub at: Instant,
    /// The timeout that has set it.
    pub timeout_ms: NonZeroU64,
}

/// The state of publisher confirms.
#[derive(Debug, Default)]
pub struct Confirms {
    /// The sequence number of the last published message.
    pub last: u64,
    /// Messages up to this sequence number are stored.
    pub done: u64,
    /// Messages up to this sequence number are confirmed to the client.
    pub confirmed: u64,
}

/// The work that is buffered until tx.commit.
#[derive(Default)]
pub struct Transaction {
    /// The messages, as AMQP COMMIT reads them.
    pub messages: Vec<u8>,
    /// The number of messages.
    pub message_count: usize,
    /// Their queues, each with the index of the message.
    pub targets: Vec<(usize, Destination)>,
    /// For each mandatory message, its offset in `messages` and its part of `targets`.
    pub mandatory: Vec<(usize, Range<usize>)>,
    /// The exchanges and queues to which the user must still be allowed to write when it commits.
    pub destinations: BTreeSet<(Resource, Name)>,
    /// Replies over direct reply-to.
    pub replies: Vec<Incoming>,
    /// The memory that these replies take.
    pub reply_bytes: usize,
    /// The [`Incoming::offset`] of the first message.
    pub first_offset: Option<u64>,
    /// The routes of the messages from there on. Only a session has them.
    pub routes: KeptRoutes,
    /// The buffered acknowledgements and rejections, with their delivery tags.
    pub settled: Vec<(u64, Delivery, Settlement)>,
}

/// The consumers, unacknowledged messages and publishing mode of one channel.
#[derive(Default)]
pub struct Channel {
    /// The server has closed it, and the client has not answered yet.
    pub is_closing: bool,
    /// The client has stopped deliveries with channel.flow.
    pub is_stopped: bool,
    /// The message that is arriving.
    pub incoming: Option<Incoming>,
    /// Set by confirm.select.
    pub confirms: Option<Confirms>,
    /// Set by tx.select.
    pub transaction: Option<Transaction>,
    /// Its consumers, by number. The number distinguishes a consumer from an earlier one with the same tag, which may
    /// still have unacknowledged messages.
    pub consumers: BTreeMap<u64, ChannelConsumer>,
    /// The numbers of its consumers, by tag.
    pub consumer_numbers: HashMap<Name, u64>,
    /// How many of its consumers each queue has.
    consumer_counts: HashMap<Name, usize>,
    /// It has had a consumer with a priority.
    has_priorities: bool,
    /// The consumers that may take messages now.
    ready: VecDeque<u64>,
    /// The consumers that wait for the shared prefetch limit.
    starved: VecDeque<u64>,
    /// The consumers that wait for a limit of the connection.
    paused: Vec<u64>,
    /// The tag of the direct reply-to consumer.
    pub reply_consumer: Option<Name>,
    /// How many more requests than direct replies it has had.
    pub awaited_replies: u64,
    /// The prefetch limit for new consumers.
    pub prefetch: u32,
    /// The prefetch limit that all consumers share.
    pub shared_prefetch: SharedPrefetch,
    /// The unacknowledged messages, by delivery tag.
    pub unacked: BTreeMap<u64, Delivery>,
    /// The last delivery tag.
    pub tag_last: u64,
    /// The queue that was declared last.
    pub queue_last: Option<Name>,
    /// Set once a session has reported the channel to its proxy.
    pub mirrored: Option<Box<Mirrored>>,
}

impl Channel {
    /// Its memory, with that of the messages that are not stored yet. The arguments of their command are a second copy.
    pub fn needed_bytes(&self) -> usize {
        let incoming = self.incoming.as_ref().map_or(0, |message| message.properties.len() + message.body.len());
        let transaction = self
            .transaction
            .as_ref()
            .map_or(0, |open| open.messages.len() + open.reply_bytes + size_of_val(&open.targets[..]));
        let routes = self.transaction.as_ref().map_or(0, |open| open.routes.bytes());
        size_of::<Channel>() + 2 * (incoming + transaction) + routes
    }

    /// A channel that waits for channel.close-ok.
    pub fn closing() -> Channel {
        Channel { is_closing: true, ..Channel::default() }
    }

    /// The channel as the management API lists it.
    pub fn info(&self, number: u16) -> ChannelInfo {
        let transaction = self.transaction.as_ref();
        ChannelInfo {
            number,
            has_confirms: self.confirms.is_some(),
            is_transactional: transaction.is_some(),
            consumer_count: self.consumers.len() + usize::from(self.reply_consumer.is_some()),
            prefetch: self.prefetch,
            shared_prefetch: self.shared_prefetch.limit(),
            unacked_count: self.unacked.len(),
            uncommitted_message_count: transaction.map_or(0, |one| one.message_count + one.replies.len()),
            uncommitted_ack_count: transaction.map_or(0, |one| one.settled.len()),
        }
    }

    /// Records that the proxy's copy of a consumer is out of date.
    fn mark_consumer_changed(&mut self, number: u64) {
        if let Some(mirrored) = &mut self.mirrored {
            mirrored.consumers.push(number);
        }
    }

    /// Adds a parked consumer.
    pub fn add_consumer(&mut self, number: u64, consumer: ChannelConsumer) {
        self.has_priorities |= consumer.priority != 0;
        self.consumer_numbers.insert(Arc::clone(&consumer.tag), number);
        *self.consumer_counts.entry(Arc::clone(&consumer.queue)).or_default() += 1;
        self.consumers.insert(number, consumer);
        self.mark_consumer_changed(number);
    }

    /// Removes a consumer.
    pub fn remove_consumer(&mut self, number: u64) -> Option<ChannelConsumer> {
        let consumer = self.consumers.remove(&number)?;
        self.mark_consumer_changed(number);
        self.consumer_numbers.remove(&consumer.tag);
        match self.consumer_counts.get_mut(&consumer.queue) {
            Some(count) if 1 < *count => *count -= 1,
            _ => _ = self.consumer_counts.remove(&consumer.queue),
        }
        if matches!(consumer.state, ConsumerState::Queued) {
            self.ready.retain(|one| *one != number);
            self.starved.retain(|one| *one != number);
            self.paused.retain(|one| *one != number);
        }
        Some(consumer)
    }

    /// Whether several of its consumers use this queue.
    pub fn shares_queue(&self, queue: &[u8]) -> bool {
        self.consumer_counts.get(queue).is_some_and(|count| 1 < *count)
    }

    /// Whether a consumer's own limit, the shared limit and channel.flow allow it a message.
    pub fn has_credit(&self, consumer: &ChannelConsumer) -> bool {
        !self.is_stopped && consumer.room() != 0 && (consumer.no_ack || 0 < self.shared_prefetch.left.get())
    }

    /// Queues a parked consumer for its next turn, unless its own limit or channel.flow stops it.
    pub fn schedule(&mut self, number: u64, now: TimeMs) {
        let Some(consumer) = self.consumers.get(&number) else { return };
        let has_credit = self.has_credit(consumer);
        if !matches!(consumer.state, ConsumerState::Parked) {
            return;
        }
        if has_credit {
            consumer.credit.set_available(now);
            self.ready.push_back(number);
        } else {
            consumer.credit.set_unavailable();
            if self.is_stopped || consumer.room() == 0 {
                return;
            }
            self.starved.push_back(number);
        }
        self.set_state(number, ConsumerState::Queued);
    }

    /// Queues a parked consumer until [`Channel::resume`].
    pub fn pause(&mut self, number: u64) {
        self.paused.push(number);
        self.set_state(number, ConsumerState::Queued);
    }

    /// Gives the paused consumers their turns.
    pub fn resume(&mut self) {
        self.ready.extend(self.paused.drain(..));
    }

    /// Sets the state of a consumer.
    pub fn set_state(&mut self, number: u64, state: ConsumerState) {
        if let Some(consumer) = self.consumers.get_mut(&number) {
            consumer.state = state;
        }
    }

    /// How many consumers could have a turn now.
    pub fn due_count(&self) -> usize {
        self.ready.len() + if 0 < self.shared_prefetch.left.get() { self.starved.len() } else { 0 }
    }

    /// Parks and returns the consumer whose turn it is. Starved consumers go first, because they have waited longest.
    pub fn next_consumer(&mut self) -> Option<u64> {
        let starved = if 0 < self.shared_prefetch.left.get() { self.pop_starved() } else { None };
        let number = starved.or_else(|| self.ready.pop_front())?;
        self.set_state(number, ConsumerState::Parked);
        Some(number)
    }

    /// Removes the first starved consumer, or else the one of the same queue that has the highest priority.
    fn pop_starved(&mut self) -> Option<u64> {
        if self.has_priorities {
            let queue = &self.consumers.get(self.starved.front()?)?.queue;
            let starved = self.starved.iter().enumerate().filter_map(|(at, one)| Some((at, self.consumers.get(one)?)));
            let (at, _) =
                starved.filter(|(_, one)| one.queue == *queue).min_by_key(|(_, one)| Reverse(one.priority))?;
            self.starved.swap(0, at);
        }
        self.starved.pop_front()
    }

    /// Adds a delivery that awaits its settlement.
    pub fn add_unacked(&mut self, delivery: Delivery) {
        assert!(delivery.tag <= self.tag_last, "a delivery has a tag that was handed out");
        let earlier = self.unacked.insert(delivery.tag, delivery);
        assert!(earlier.is_none(), "a tag names one delivery");
    }

    /// Whether its deliveries agree with its counters. `consumer_last` is the number of the connection's newest consumer.
    pub fn is_consistent(&self, consumer_last: u64) -> bool {
        let settled = || self.transaction.iter().flat_map(|open| &open.settled).map(|(_, delivery, _)| delivery);
        let mut tags = BTreeSet::new();
        if !settled().all(|one| !self.unacked.contains_key(&one.tag) && tags.insert(one.tag)) {
            return false;
        }
        let mut counts = BTreeMap::<u64, u32>::new();
        for delivery in self.unacked.values().chain(settled()) {
            if self.tag_last < delivery.tag {
                return false;
            }
            if let Some(number) = delivery.consumer {
                *counts.entry(number).or_default() += 1;
            }
        }
        counts.keys().chain(self.consumers.keys()).all(|number| *number <= consumer_last)
            && self.consumers.iter().all(|(number, one)| one.unacked == counts.get(number).copied().unwrap_or(0))
    }

    /// Returns the credit of a settled message.
    pub fn release(&mut self, delivery: &Delivery, now: TimeMs) {
        if let Some(mirrored) = &mut self.mirrored {
            mirrored.settled.push(delivery.tag);
        }
        assert!(!self.unacked.contains_key(&delivery.tag), "a settled delivery has left `unacked`");
        let Some(number) = delivery.consumer else { return };
        self.shared_prefetch.left.add(1);
        if let Some(consumer) = self.consumers.get_mut(&number) {
            assert!(0 < consumer.unacked, "a delivery is settled once");
            let was_full = consumer.room() == 0;
            consumer.unacked -= 1;
            if was_full {
                self.schedule(number, now);
            }
        }
        // The client's next frame may already publish a message for that consumer.
        if let Some(next) = self.starved.front().and_then(|next| self.consumers.get(next))
            && self.has_credit(next)
        {
            next.credit.set_available(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: TimeMs = TimeMs(1);

    fn add_consumer(channel: &mut Channel, number: u64, no_ack: bool, prefetch: u32) {
        let consumer = ChannelConsumer {
            tag: b"c"[..].into(),
            queue: b"q"[..].into(),
            is_queue_marked: false,
            no_ack,
            prefetch,
            is_exclusive: false,
            is_active: false,
            since_us: 0,
            priority: 0,
            unacked: 0,
            counts_deliveries: false,
            flow: None,
            credit: Arc::default(),
            waker: Waker::noop().clone(),
            state: ConsumerState::Parked,
        };
        channel.add_consumer(number, consumer);
        channel.schedule(number, NOW);
    }

    /// Gives the next consumer one message.
    fn deliver(channel: &mut Channel) -> Option<Delivery> {
        let number = channel.next_consumer()?;
        assert_eq!(channel.shared_prefetch.left.reserve(1), 1);
        channel.consumers.get_mut(&number).expect("a consumer").unacked += 1;
        channel.schedule(number, NOW);
        Some(Delivery { id: Vec::new(), tag: 0, consumer: Some(number), attempts: 0, deadline: None })
    }

    #[test]
    fn a_reused_tag_does_not_inherit_deliveries() {
        let mut channel = Channel::default();
        add_consumer(&mut channel, 1, false, 5);
        let delivery = deliver(&mut channel).expect("it has credit");
        channel.remove_consumer(1);
        add_consumer(&mut channel, 2, false, 5);
        channel.release(&delivery, NOW);
        assert_eq!((channel.shared_prefetch.left.get(), channel.consumers[&2].room()), (SharedPrefetch::UNLIMITED, 5));
    }

    #[test]
    fn deliveries_that_contradict_the_counters_are_inconsistent() {
        let delivery = |tag, consumer| Delivery { id: Vec::new(), tag, consumer, attempts: 0, deadline: None };
        let mut channel = Channel { tag_last: 2, ..Channel::default() };
        add_consumer(&mut channel, 1, false, 5);
        let first = deliver(&mut channel).expect("it has credit");
        assert!(!channel.is_consistent(1), "the consumer counts a missing delivery");
        channel.add_unacked(Delivery { tag: 1, ..first });
        assert!(channel.is_consistent(1));
        assert!(!channel.is_consistent(0), "a later consumer would get the same number");
        for (tag, is_consistent) in [(1, false), (2, true), (3, false)] {
            let settled = vec![(tag, delivery(tag, None), Settlement::Ack)];
            channel.transaction = Some(Transaction { settled, ..Transaction::default() });
            assert_eq!(channel.is_consistent(1), is_consistent, "{tag}");
        }
    }

    #[test]
    fn consumers_take_turns_at_a_shared_limit() {
        let mut channel = Channel::default();
        channel.shared_prefetch.set_limit(1);
        add_consumer(&mut channel, 1, false, 0);
        let mut delivery = deliver(&mut channel).expect("it has credit");
        add_consumer(&mut channel, 2, false, 0);
        add_consumer(&mut channel, 3, false, 0);
        for expected in [1, 2, 3, 1, 2, 3] {
            assert_eq!(channel.due_count(), 0);
            channel.release(&delivery, NOW);
            delivery = deliver(&mut channel).expect("there is credit");
            assert_eq!(delivery.consumer, Some(expected));
        }
    }

    #[test]
    fn only_messages_that_need_an_acknowledgement_count_towards_limits() {
        let mut channel = Channel::default();
        channel.shared_prefetch.set_limit(1);
        add_consumer(&mut channel, 1, false, 0);
        assert!(deliver(&mut channel).is_some());
        add_consumer(&mut channel, 2, true, 0);
        assert_eq!([channel.next_consumer(), channel.next_consumer()], [Some(2), None]);
    }
}
