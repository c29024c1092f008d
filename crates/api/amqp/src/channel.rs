//! What a connection remembers of a channel.
//!
//! Invariant: each message that a client has and has not settled is in `held`, and its job is leased for it.

use crate::access::Resource;
use crate::publish::Addressed;
use crate::topology::Name;
use service::executor::Pending;
use std::collections::{BTreeMap, BTreeSet};

/// Messages that one consumer without a limit gets at a time.
const PART_MESSAGES_MAX: u32 = 1000;

/// A message whose frames are arriving.
#[derive(Clone, Debug, Default)]
pub struct Incoming {
    /// The exchange that it is for.
    pub exchange: Vec<u8>,
    /// Its routing key.
    pub key: Vec<u8>,
    /// It comes back if no queue wants it.
    pub is_mandatory: bool,
    /// Its properties, once their frame has come.
    pub properties: Vec<u8>,
    /// The size of its body; `None` until then.
    pub body_bytes: Option<usize>,
    /// What has come of its body.
    pub body: Vec<u8>,
}

/// A consumer.
pub struct OwnConsumer {
    /// Tells it from an earlier one with the same name, whose messages the client may still have.
    pub number: u64,
    /// Its name.
    pub tag: Name,
    /// Its queue.
    pub queue: Name,
    /// Its messages need no acknowledgement.
    pub no_ack: bool,
    /// How many messages it may have; 0 is any number.
    pub prefetch: u32,
    /// How many it has.
    pub held: u32,
    /// How many it may get at a time, beside the other consumers of its queue.
    pub part_max: u32,
}

impl OwnConsumer {
    /// How many messages it may have now.
    pub fn credit(&self) -> u32 {
        match self.prefetch {
            _ if self.no_ack => PART_MESSAGES_MAX,
            0 => PART_MESSAGES_MAX,
            limit => limit.saturating_sub(self.held),
        }
    }
}

/// A message that a client has.
pub struct Held {
    /// The id of its job.
    pub id: Vec<u8>,
    /// The number of the consumer that got it; `None` for basic.get.
    pub consumer: Option<u64>,
    /// How often it was given out before.
    pub attempts: u64,
}

/// Messages that a client wants to be told about.
#[derive(Debug, Default)]
pub struct Confirms {
    /// The number of the last message.
    pub last: u64,
    /// Messages up to this one are in their queues.
    pub done: u64,
    /// The client was told of messages up to this one.
    pub told: u64,
}

/// What a client says about a message that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    /// It is done.
    Done,
    /// Another consumer may have it.
    Returned,
    /// Nobody shall have it.
    Rejected,
}

/// What tx.commit does.
#[derive(Default)]
pub struct Transaction {
    /// The messages, as AMQP COMMIT reads them.
    pub messages: Vec<u8>,
    /// How many there are.
    pub message_count: usize,
    /// Their queues, each with the index of the message.
    pub addressed: Vec<(usize, Addressed)>,
    /// The exchanges and queues to which the user must still be allowed to write when it commits.
    pub destinations: BTreeSet<(Resource, Name)>,
    /// Replies over direct reply-to.
    pub replies: Vec<Incoming>,
    /// The memory that these replies take.
    pub reply_bytes: usize,
    /// How many queues had been deleted when the first of them was chosen.
    pub deletions: u64,
    /// What the client has said about messages that it has, by their tags.
    pub settled: Vec<(u64, Held, Settled)>,
}

/// See the module's text.
#[derive(Default)]
pub struct Channel {
    /// The server has closed it, and the client has not answered yet.
    pub is_closing: bool,
    /// The client wants no messages now.
    pub is_stopped: bool,
    /// The message that is arriving.
    pub incoming: Option<Incoming>,
    /// Set by confirm.select.
    pub confirms: Option<Confirms>,
    /// Set by tx.select.
    pub transaction: Option<Transaction>,
    /// Its consumers.
    pub consumers: Vec<OwnConsumer>,
    /// The number of the last one.
    pub consumer_last: u64,
    /// The consumer of answers over `amq.rabbitmq.reply-to`.
    pub reply_consumer: Option<Name>,
    /// How many messages a new consumer may have.
    pub prefetch: u32,
    /// How many messages all consumers together may have.
    pub prefetch_all: u32,
    /// The messages that the client has, by their tags.
    pub held: BTreeMap<u64, Held>,
    /// The tag of the last message.
    pub tag_last: u64,
    /// How many of `held` consumers have.
    pub held_by_consumers: u32,
    /// Waits for messages.
    pub waits: Option<Pending>,
    /// What it waits for is no longer what its consumers may have.
    pub is_stale: bool,
    /// Counts turns, so that all queues and consumers have theirs.
    pub turn: usize,
    /// The queue that was declared last.
    pub queue_last: Option<Name>,
}

impl Channel {
    /// How many more messages all consumers together may have that need an acknowledgement.
    pub fn credit(&self) -> u32 {
        match self.prefetch_all {
            0 => PART_MESSAGES_MAX,
            limit => limit.saturating_sub(self.held_by_consumers),
        }
    }

    /// How many messages the consumers of each queue may have now. A negative number needs no acknowledgement. `held_max` is
    /// how many the client may have further that need one.
    pub fn wanted(&self, held_max: u32) -> Vec<(Name, i64)> {
        let left = self.credit().min(held_max);
        let mut wanted: Vec<(Name, i64)> = Vec::new();
        let start = self.turn % self.consumers.len().max(1);
        for consumer in self.consumers[start..].iter().chain(&self.consumers[..start]) {
            let credit = if consumer.no_ack { consumer.credit() } else { consumer.credit().min(left) };
            let credit = i64::from(credit.min(consumer.part_max));
            match wanted.iter_mut().find(|(queue, _)| *queue == consumer.queue) {
                Some((_, count)) => *count += credit,
                None => wanted.push((consumer.queue.clone(), credit)),
            }
        }
        for (queue, count) in &mut wanted {
            *count = if self.needs_no_ack(queue) { -*count } else { (*count).min(i64::from(left)) };
        }
        wanted.retain(|(_, count)| *count != 0);
        wanted
    }

    /// Whether messages of a queue are done once this channel has them.
    pub fn needs_no_ack(&self, queue: &[u8]) -> bool {
        self.consumers.iter().filter(|consumer| *consumer.queue == *queue).all(|consumer| consumer.no_ack)
    }

    /// The consumer that gets the next message of a queue.
    pub fn next_consumer(&mut self, queue: &[u8]) -> Option<&mut OwnConsumer> {
        self.turn += 1;
        let count = self.consumers.len();
        let order = (0..count).map(|step| (self.turn + step) % count);
        let may = |index: &usize| {
            let consumer = &self.consumers[*index];
            *consumer.queue == *queue && consumer.part_max != 0 && consumer.credit() != 0
        };
        let index = order.into_iter().find(may)?;
        self.consumers.get_mut(index)
    }

    /// A client no longer has a message.
    pub fn release(&mut self, held: &Held) {
        let Some(number) = held.consumer else { return };
        self.held_by_consumers -= 1;
        let was_full = self.prefetch_all != 0 && self.held_by_consumers + 1 == self.prefetch_all;
        if let Some(consumer) = self.consumers.iter_mut().find(|consumer| consumer.number == number) {
            self.is_stale |= was_full || (consumer.prefetch != 0 && consumer.held == consumer.prefetch);
            consumer.held -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn consumer(number: u64, queue: &[u8], no_ack: bool, prefetch: u32, held: u32) -> OwnConsumer {
        OwnConsumer { number, tag: b"c"[..].into(), queue: queue.into(), no_ack, prefetch, held, part_max: u32::MAX }
    }

    #[test]
    fn a_consumer_does_not_answer_for_messages_of_an_earlier_one_with_its_name() {
        let mut channel = Channel { held_by_consumers: 1, ..Channel::default() };
        channel.consumers.push(consumer(2, b"q", false, 5, 0));
        channel.release(&Held { id: Vec::new(), consumer: Some(1), attempts: 0 });
        assert_eq!((channel.held_by_consumers, channel.consumers[0].held), (0, 0));
    }

    #[test]
    fn a_consumer_without_a_share_is_passed_over() {
        let mut channel = Channel::default();
        channel.consumers.extend([consumer(1, b"q", false, 0, 0), consumer(2, b"q", false, 0, 0)]);
        channel.consumers[0].part_max = 0;
        let next = |channel: &mut Channel| channel.next_consumer(b"q").map(|consumer| consumer.number);
        assert_eq!([next(&mut channel), next(&mut channel), next(&mut channel)], [Some(2); 3]);
        channel.consumers[1].part_max = 0;
        assert!(next(&mut channel).is_none() && channel.wanted(9).is_empty());
    }

    #[test]
    fn only_messages_that_need_an_acknowledgement_count_towards_limits() {
        let mut channel = Channel { prefetch_all: 3, held_by_consumers: 3, ..Channel::default() };
        channel.consumers.push(consumer(1, b"with", false, 0, 3));
        channel.consumers.push(consumer(2, b"without", true, 0, 0));
        let wanted = |channel: &Channel, held_max| -> Vec<(Vec<u8>, i64)> {
            channel.wanted(held_max).iter().map(|(name, count)| (name.to_vec(), *count)).collect()
        };
        assert_eq!(wanted(&channel, u32::MAX), [(b"without".to_vec(), -1000)]);
        channel.held_by_consumers = 1;
        assert_eq!(wanted(&channel, u32::MAX), [(b"with".to_vec(), 2), (b"without".to_vec(), -1000)]);
        assert_eq!(wanted(&channel, 1), [(b"with".to_vec(), 1), (b"without".to_vec(), -1000)]);
    }
}
