//! Dead-lettering of messages that are rejected, expired, over a length limit, or requeued too often. If the queue has
//! a dead-letter exchange, they move there atomically. Otherwise they are deleted.
//!
//! As in RabbitMQ, the header `x-death` lists where a message was dead-lettered, most recent first.
//!
//! By default, a full target misses the message and the other targets get it. With the strategy `at-least-once`, the
//! message moves to all targets or to none. Until it can move, it is *held*: a dead job in its own queue, whose error is
//! the reason.
//!
//! Invariant: a message returns to a queue that dead-lettered it only if a consumer has rejected it since. This
//! prevents endless cycles.

use crate::broker::{Broker, RETRY, Vhost};
use crate::message::{Envelope, MessageReader, QueuedMessage, cc_keys};
use crate::names::Name;
use crate::queues::destination::{Destination, address};
use crate::queues::route::routing_keys;
use crate::refusal::logged;
use crate::topology::Queue;
use crate::topology::policy::Policy;
use crate::topology::version::RabbitmqVersion;
use service::executor::{BoxFuture, CallError, ErrorCode, Executor};
use service::proxied_session::{Ticket, write_with_receipt};
use service::socket::End;
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};
use values::queue::parse_id;
use wire::amqp::fields::put_entry;
use wire::amqp::{FieldValue, Properties, Table};

/// Why a message is dead-lettered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A consumer rejected it.
    Rejected,
    /// Its TTL expired.
    Expired,
    /// The queue is full.
    MaxLength,
    /// It exceeded the delivery limit.
    DeliveryLimit,
}

impl Reason {
    const ALL: [Reason; 4] = [Reason::Rejected, Reason::Expired, Reason::MaxLength, Reason::DeliveryLimit];

    fn name(self) -> &'static [u8] {
        match self {
            Reason::Rejected => b"rejected",
            Reason::Expired => b"expired",
            Reason::MaxLength => b"maxlen",
            Reason::DeliveryLimit => b"delivery_limit",
        }
    }
}

/// Messages in one batch.
pub const BATCH_MESSAGES: &[u8] = b"100";
/// After this many batches, other queues are served first.
const BATCHES_MAX: usize = 10;
/// Maximum ids in one command.
pub const IDS_MAX: usize = 1000;
/// A message that this many queues in a row have refused with `reject-publish-dlx` is dropped.
const REFUSALS_MAX: usize = 16;
/// So is one that has been refused this often in all. Full queues that dead-letter to each other would otherwise refuse it in
/// every possible order.
const REFUSED_COPIES_MAX: usize = 1000;

/// How often queues with `reject-publish-dlx` have refused one message and its copies.
#[derive(Default)]
pub struct Refusals {
    in_a_row: usize,
    total: usize,
    receipt: Option<(Ticket, u64)>,
}

impl Refusals {
    /// The count for a message that a client has published. A session gives the ticket and the number for its receipts.
    pub fn with_receipt(receipt: Option<(Ticket, u64)>) -> Refusals {
        Refusals { receipt, ..Refusals::default() }
    }
}

/// Moves messages from one queue to its dead-letter exchange.
pub struct DeadLetterRouter<'u> {
    /// The state that all connections share.
    broker: &'u Arc<Broker>,
    /// The virtual host.
    vhost: &'u Vhost,
    /// The queue.
    queue: &'u Name,
    /// The queue's effective policy.
    policy: &'u Policy,
    /// Runs the commands.
    executor: Executor,
}

/// An executor that moves dead messages. A move frees what it stores, and without it a rejected message would be
/// redelivered in a loop, so the memory limit does not apply.
pub fn executor(broker: &Broker, vhost: &Vhost) -> Executor {
    broker.executor(vhost).ignoring_memory_limit()
}

/// Dead-letters the expired messages of a queue, and those over its length limit. Returns whether it removed any.
pub async fn cut(broker: &Arc<Broker>, vhost: &Vhost, queue: &Name, policy: &Policy) -> bool {
    let mut router = DeadLetterRouter::new(broker, vhost, queue, policy);
    let mut has_removed = false;
    // The second step removes expired messages, too, which is enough if no dead letter needs the reason.
    if policy.dead_letter_exchange.is_some() || !policy.drops() {
        has_removed |= router.cut(None, None, Reason::Expired).await;
    }
    if policy.drops() {
        has_removed |= router.cut(policy.length_max, policy.length_bytes_max, Reason::MaxLength).await;
    }
    has_removed
}

/// As [`cut`], right after a client has published or requeued messages. As in RabbitMQ, the length limit applies first.
pub async fn cut_after_adding(broker: &Arc<Broker>, vhost: &Vhost, queue: &Name, policy: &Policy) {
    let mut router = DeadLetterRouter::new(broker, vhost, queue, policy);
    if policy.drops() {
        router.cut(policy.length_max, policy.length_bytes_max, Reason::MaxLength).await;
    }
    if policy.dead_letter_exchange.is_some() || !policy.drops() {
        router.cut(None, None, Reason::Expired).await;
    }
}

/// Removes from `ids` the leased messages that the queue drops when all of them are requeued, and returns those. This is
/// needed only for an empty queue, where a waiting consumer would take them before [`cut_after_adding`] runs.
pub async fn split_off_excess(
    broker: &Broker,
    vhost: &Vhost,
    queue: &Name,
    policy: &Policy,
    ids: &mut Vec<Vec<u8>>,
) -> Vec<Vec<u8>> {
    let (mut executor, key) = (executor(broker, vhost), vhost.key(queue));
    if (policy.length_bytes_max.is_none() && policy.has_room_for(ids.len(), 0))
        || !executor.query(&[b"QLEN", &key]).await.is_ok_and(|length| length.integer() == 0)
    {
        return Vec::new();
    }
    let (mut line, mut unread) = (Vec::new(), &ids[..]);
    while !unread.is_empty() {
        let mut args = vec![b"AMQP", b"READ", &key[..]];
        args.extend(unread.iter().take(IDS_MAX).map(Vec::as_slice));
        let Some(messages) = executor.call(&args).await.ok().and_then(MessageReader::read) else { return Vec::new() };
        unread = &unread[(messages.first.max(1) as usize).min(unread.len())..];
        line.extend(messages.map(|QueuedMessage { id, envelope, body, .. }| {
            let priority = Properties::decode(envelope.properties).unwrap_or_default().priority;
            let number = parse_id(id).map(|(number, _)| number);
            (Reverse(RabbitmqVersion::of(&broker.server).priority(policy, priority)), number, id.to_vec(), body.len())
        }));
    }
    line.sort_unstable();
    let (mut count, mut bytes) = (line.len(), line.iter().map(|(.., bytes)| bytes).sum::<usize>());
    let mut excess = Vec::new();
    ids.clear();
    for (_, _, id, body_bytes) in line {
        if policy.has_room_for(count, bytes) {
            ids.push(id);
        } else {
            (count, bytes) = (count - 1, bytes - body_bytes);
            excess.push(id);
        }
    }
    excess
}

/// Dead-letters leased messages by their ids. Returns the ids of those that could not be read, and are still leased.
pub async fn discard<'i>(
    broker: &Arc<Broker>,
    vhost: &Vhost,
    queue: &Name,
    policy: &Policy,
    mut ids: &'i [Vec<u8>],
    reason: Reason,
) -> Result<&'i [Vec<u8>], End> {
    let mut router = DeadLetterRouter::new(broker, vhost, queue, policy);
    let key = vhost.key(queue);
    while !ids.is_empty() {
        let mut args = vec![b"AMQP", b"READ", &key[..]];
        args.extend(ids.iter().take(IDS_MAX).map(Vec::as_slice));
        let reply = logged(router.executor.call(&args).await, "read rejected messages")?.map(<[u8]>::to_vec);
        let Some(reply) = reply else { break };
        // Without messages, the queue was deleted. Otherwise the reply says how many ids it covers.
        let Some(messages) = MessageReader::read(&reply) else { return Ok(&[]) };
        ids = &ids[(messages.first.max(1) as usize).min(ids.len())..];
        let messages: Vec<QueuedMessage<'_>> = messages.collect();
        router.dead_letter(reason, &messages).await;
    }
    Ok(ids)
}

/// Tries again to dead-letter the oldest held messages of a queue, if that is due. Only the timer task may call this,
/// because it does not lease the messages.
pub async fn retry_held(broker: &Arc<Broker>, vhost: &Vhost, queue: &Name, policy: &Policy) {
    {
        let mut topology = vhost.topology.lock();
        let Some(retry_at) = topology.queues.get_mut(queue).map(|queue| &mut queue.retry_held_at) else { return };
        match *retry_at {
            Some(at) if at <= Instant::now() => *retry_at = None,
            Some(at) => return broker.schedule(vhost, queue, at),
            None => return,
        }
    }
    let mut router = DeadLetterRouter::new(broker, vhost, queue, policy);
    let mut delay = None;
    for reason in Reason::ALL {
        let args = [&b"AMQP"[..], b"HELD", &vhost.key(queue), reason.name(), BATCH_MESSAGES];
        // After an error, the key is no longer a queue, or another node leads.
        let Ok(reply) = router.executor.call(&args).await.map(<[u8]>::to_vec) else { return };
        for message in MessageReader::read(&reply).into_iter().flatten() {
            let is_gone = match router.republish(reason, &message, &mut Refusals::default()).await {
                MoveResult::Moved => true,
                // A named policy has changed the strategy.
                MoveResult::Unroutable if !policy.holds_dead_letters() => {
                    router.executor.call(&[b"DELJOB", message.id]).await.is_ok()
                }
                MoveResult::Unroutable | MoveResult::RetryLater => false,
            };
            delay = Some(if is_gone { Duration::ZERO } else { delay.unwrap_or(RETRY) });
        }
    }
    if let Some(delay) = delay {
        router.schedule_retry(delay);
    }
}

impl<'u> DeadLetterRouter<'u> {
    /// A router for `queue`, whose effective policy is `policy`.
    pub fn new(broker: &'u Arc<Broker>, vhost: &'u Vhost, queue: &'u Name, policy: &'u Policy) -> Self {
        DeadLetterRouter { broker, vhost, queue, policy, executor: executor(broker, vhost) }
    }

    async fn cut(&mut self, length_max: Option<u64>, bytes_max: Option<u64>, reason: Reason) -> bool {
        let length_max = length_max.map_or_else(|| "-1".to_owned(), |limit| limit.to_string());
        let bytes_max = bytes_max.unwrap_or(i64::MAX as u64).to_string();
        // Without a dead-letter exchange, the queue's own timer removes what this misses.
        let watches = if self.policy.dead_letter_exchange.is_some() { b"1" } else { b"0" };
        let (mut has_removed, mut delay) = (false, Duration::ZERO);
        for _ in 0..BATCHES_MAX {
            let since = self.vhost.topology.lock().queues.get(self.queue).and_then(Queue::available_since);
            let since = since.map_or(0, |at| at.0).to_string();
            let (length, bytes, since) = (length_max.as_bytes(), bytes_max.as_bytes(), since.as_bytes());
            let args =
                [&b"AMQP"[..], b"CUT", &self.vhost.key(self.queue), length, BATCH_MESSAGES, bytes, since, watches];
            let reply = match self.executor.call(&args).await {
                Ok(reply) => reply.to_vec(),
                Err(CallError::Reply(error)) if error.is_out_of_space() => {
                    delay = RETRY;
                    break;
                }
                // The key is no longer a queue, or another node leads.
                Err(_) => return has_removed,
            };
            let Some(messages) = MessageReader::read(&reply) else { return has_removed };
            let next_ms = messages.first;
            let messages: Vec<QueuedMessage<'_>> = messages.collect();
            if !messages.is_empty() && !self.dead_letter(reason, &messages).await {
                delay = RETRY;
                break;
            }
            has_removed |= !messages.is_empty();
            if next_ms == 0 {
                return has_removed;
            }
            let left_ms = next_ms - self.broker.server.now().0;
            if 0 < left_ms || messages.is_empty() {
                delay = Duration::from_millis(left_ms.max(1).unsigned_abs());
                break;
            }
        }
        self.broker.schedule(self.vhost, self.queue, Instant::now() + delay);
        has_removed
    }

    /// Dead-letters leased messages. Returns false if some are still in the queue, and neither held nor deleted.
    async fn dead_letter(&mut self, reason: Reason, messages: &[QueuedMessage<'_>]) -> bool {
        let (mut stuck, mut unroutable) = (Vec::new(), Vec::new());
        for message in messages {
            // RabbitMQ would have dropped it on arrival, before it could expire.
            let never_fits = self.policy.drops() && !self.policy.has_room_for(1, message.body.len());
            let reason = if reason == Reason::Expired && never_fits { Reason::MaxLength } else { reason };
            match self.republish(reason, message, &mut Refusals::default()).await {
                MoveResult::Moved => {}
                MoveResult::Unroutable => unroutable.push(message.id),
                MoveResult::RetryLater => stuck.push(message.id),
            }
        }
        if self.policy.holds_dead_letters() {
            stuck.append(&mut unroutable);
            let hold = [&b"AMQP"[..], b"HOLD", &self.vhost.key(self.queue), reason.name()];
            if !stuck.is_empty() && self.run_for_ids(&hold, &stuck, "hold dead messages").await {
                self.schedule_retry(RETRY);
                return true;
            }
        }
        // If another node leads by now, it requeues these messages.
        let is_deleted = self.run_for_ids(&[b"DELJOB"], &unroutable, "delete dead messages").await;
        self.run_for_ids(&[b"ENQUEUE"], &stuck, "requeue messages that cannot be dead-lettered yet").await;
        is_deleted && stuck.is_empty()
    }

    /// Runs a command with `ids` as its last arguments, unless there are none. Returns false if it fails.
    async fn run_for_ids(&mut self, command: &[&[u8]], ids: &[&[u8]], work: &str) -> bool {
        ids.is_empty() || matches!(logged(self.executor.call(&[command, ids].concat()).await, work), Ok(Some(_)))
    }

    /// Schedules [`retry_held`].
    fn schedule_retry(&self, delay: Duration) {
        let at = Instant::now() + delay;
        if let Some(queue) = self.vhost.topology.lock().queues.get_mut(self.queue) {
            queue.retry_held_at = Some(queue.retry_held_at.map_or(at, |earlier| earlier.min(at)));
        }
        self.broker.schedule(self.vhost, self.queue, at);
    }

    /// Dead-letters a message that the queue has refused, and therefore does not contain.
    pub fn copy_refused<'f>(
        &'f mut self,
        message: &'f QueuedMessage<'_>,
        refusals: &'f mut Refusals,
    ) -> BoxFuture<'f, ()> {
        Box::pin(async move {
            if refusals.in_a_row < REFUSALS_MAX && refusals.total < REFUSED_COPIES_MAX {
                refusals.in_a_row += 1;
                refusals.total += 1;
                self.republish(Reason::MaxLength, &QueuedMessage { id: b"", ..*message }, refusals).await;
                refusals.in_a_row -= 1;
            }
        })
    }

    async fn republish(&mut self, reason: Reason, message: &QueuedMessage<'_>, refusals: &mut Refusals) -> MoveResult {
        let Some(exchange) = &self.policy.dead_letter_exchange else { return MoveResult::Unroutable };
        let key = self.policy.dead_letter_key.as_deref().unwrap_or(message.envelope.key);
        let old = Properties::decode(message.envelope.properties).unwrap_or_default();
        let now_ms = self.broker.server.now().0;
        let mut headers = headers_of(&old, message, self.queue, reason, now_ms.max(0) as u64 / 1000);
        if RabbitmqVersion::of(&self.broker.server).names_last_death() {
            headers = with_last_death(&headers, message.envelope.exchange, self.queue, reason);
        }
        if self.policy.dead_letter_key.is_some() {
            headers = without_cc(&headers);
        }
        let table = Table::of(&headers).expect("it was written here");
        let properties = Properties { headers: Some(table), expiration: None, ..old };
        let kept = self.vhost.keep_queues().await;
        let route = self.vhost.topology.lock().route_all(exchange, &routing_keys(key, &properties), &properties);
        let routed = route.iter().flat_map(|route| route.iter()).filter(|one| !is_cycle(&table, &one.queue));
        let targets: Vec<Destination> = routed.map(|routed| address(self.broker, routed, &properties, None)).collect();
        let mut bytes = Vec::new();
        properties.encode(&mut bytes);
        let moved = QueuedMessage { envelope: Envelope { exchange, key, properties: &bytes }, ..*message };
        let skips_full = message.id.is_empty() || !self.policy.holds_dead_letters();
        let mut full = Vec::new();
        for one in &targets {
            if skips_full && one.policy().dead_letters_refused && one.is_full(&mut self.executor, moved.body).await {
                full.push(one);
            }
        }
        let result = move_message(
            &mut self.executor,
            &self.vhost.key(self.queue),
            &moved,
            &targets,
            skips_full,
            refusals.receipt,
        )
        .await;
        drop(kept);
        if matches!(result, MoveResult::Moved) {
            after_move(self.broker, self.vhost, &targets).await;
            for one in full {
                one.router(self.broker, self.vhost).copy_refused(&moved, refusals).await;
            }
        }
        result
    }
}

/// Adds a message to its targets, and atomically removes it from the key `source` unless its id is empty. The caller has held
/// [`Vhost::keep_queues`] since it routed the message.
pub async fn move_message(
    executor: &mut Executor,
    source: &[u8],
    message: &QueuedMessage<'_>,
    targets: &[Destination],
    skips_full: bool,
    receipt: Option<(Ticket, u64)>,
) -> MoveResult {
    if targets.is_empty() {
        return MoveResult::Unroutable;
    }
    let mut envelope = Vec::new();
    message.envelope.encode(&mut envelope);
    let mut args: Vec<&[u8]> = vec![b"AMQP", b"PUBLISH", &envelope, message.body];
    for one in targets {
        one.add_args(&mut args, skips_full);
    }
    if !message.id.is_empty() {
        args.extend([source, b"DROP", message.id]);
    }
    let moved = match receipt {
        Some((ticket, number)) => write_with_receipt(executor, ticket, number, &args).await.map(drop),
        None => executor.call(&args).await.map(drop),
    };
    match moved {
        Ok(()) => MoveResult::Moved,
        Err(CallError::Reply(error)) if error.code() == ErrorCode::MaxLen => MoveResult::Unroutable,
        Err(_) => MoveResult::RetryLater,
    }
}

/// Completes [`move_message`].
pub async fn after_move(broker: &Arc<Broker>, vhost: &Vhost, targets: &[Destination]) {
    for one in targets {
        one.after_publish(broker, vhost, true).await;
    }
}

/// The result of [`move_message`].
pub enum MoveResult {
    /// The message has left its queue.
    Moved,
    /// The message has no target, or one that it must reach is full.
    Unroutable,
    /// A temporary error occurred.
    RetryLater,
}

fn as_table(value: FieldValue<'_>) -> Option<Table<'_>> {
    if let FieldValue::Table(table) = value { Some(table) } else { None }
}

/// Whether `queue` has dead-lettered a message with these headers since a consumer last rejected it.
fn is_cycle(headers: &Table<'_>, queue: &[u8]) -> bool {
    let has =
        |death: &Table<'_>, name: &[u8], text: &[u8]| death.find(name).and_then(|one| one.as_text()) == Some(text);
    let deaths = headers.find(b"x-death");
    let deaths = deaths.iter().flat_map(FieldValue::elements).filter_map(as_table);
    deaths.take_while(|death| !has(death, b"reason", b"rejected")).any(|death| has(&death, b"queue", queue))
}

/// Removes the additional routing keys from headers.
fn without_cc(headers: &[u8]) -> Vec<u8> {
    let mut kept = Vec::new();
    for (name, value) in Table::of(headers).unwrap_or_default().iter() {
        if name != b"CC" && name != b"BCC" {
            put_entry(&mut kept, name, &value);
        }
    }
    kept
}

/// Sets the headers `x-last-death-*`.
fn with_last_death(old: &[u8], exchange: &[u8], queue: &[u8], reason: Reason) -> Vec<u8> {
    let last = [
        (&b"x-last-death-exchange"[..], exchange),
        (b"x-last-death-queue", queue),
        (b"x-last-death-reason", reason.name()),
    ];
    let mut headers = Vec::new();
    for (name, value) in Table::of(old).unwrap_or_default().iter() {
        if last.iter().all(|(replaced, _)| *replaced != name) {
            put_entry(&mut headers, name, &value);
        }
    }
    for (name, text) in last {
        put_entry(&mut headers, name, &FieldValue::Text(text));
    }
    headers
}

/// The headers of a message that is dead-lettered at `now`, in seconds since 1970.
fn headers_of(old: &Properties<'_>, message: &QueuedMessage<'_>, queue: &[u8], reason: Reason, now: u64) -> Vec<u8> {
    let before = old.headers.unwrap_or_default();
    let deaths = before.find(b"x-death");
    let first = [
        (&b"x-first-death-exchange"[..], message.envelope.exchange),
        (b"x-first-death-queue", queue),
        (b"x-first-death-reason", reason.name()),
    ];
    let first = if deaths.is_none() { &first[..] } else { &[] };
    let mut headers = Vec::new();
    for (name, value) in before.iter().filter(|(name, _)| *name != b"x-death") {
        if first.iter().all(|(replaced, _)| *replaced != name) {
            put_entry(&mut headers, name, &value);
        }
    }
    for (name, text) in first {
        put_entry(&mut headers, name, &FieldValue::Text(text));
    }
    let deaths: Vec<Table<'_>> = deaths.iter().flat_map(FieldValue::elements).filter_map(as_table).collect();
    let is_same = |death: &&Table<'_>| {
        let text = |name: &[u8]| death.find(name).and_then(|value| value.as_text());
        text(b"queue") == Some(queue) && text(b"reason") == Some(reason.name())
    };
    let same = deaths.iter().find(is_same);
    // A client may have sent any number.
    let count = same.and_then(|death| death.find(b"count")?.as_int()).unwrap_or(0).saturating_add(1);
    let mut death = Vec::new();
    put_entry(&mut death, b"count", &FieldValue::Int(b'l', count));
    if let Some(same) = same {
        // As in RabbitMQ, the entry keeps describing the first time.
        for (name, value) in same.iter().filter(|(name, _)| *name != b"count") {
            put_entry(&mut death, name, &value);
        }
    } else {
        let mut keys = Vec::new();
        for key in std::iter::once(message.envelope.key).chain(cc_keys(old, b"CC")) {
            FieldValue::Text(key).encode(&mut keys);
        }
        put_entry(&mut death, b"reason", &FieldValue::Text(reason.name()));
        put_entry(&mut death, b"queue", &FieldValue::Text(queue));
        put_entry(&mut death, b"time", &FieldValue::Time(now));
        put_entry(&mut death, b"exchange", &FieldValue::Text(message.envelope.exchange));
        put_entry(&mut death, b"routing-keys", &FieldValue::Array(&keys));
        if let Some(expiration) = old.expiration {
            put_entry(&mut death, b"original-expiration", &FieldValue::Text(expiration));
        }
    }
    let mut all = Vec::new();
    FieldValue::Table(Table::of(&death).expect("it was written here")).encode(&mut all);
    for death in deaths.iter().filter(|death| !is_same(death)) {
        FieldValue::Table(*death).encode(&mut all);
    }
    put_entry(&mut headers, b"x-death", &FieldValue::Array(&all));
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deaths_are_counted_by_queue_and_reason_and_the_last_comes_first() {
        let envelope = Envelope { exchange: b"e", key: b"k", properties: b"" };
        let message = QueuedMessage { id: b"", attempts: 0, envelope, body: b"" };
        let first = headers_of(&Properties::default(), &message, b"q", Reason::Expired, 7);
        let again = |headers: &[u8], queue: &[u8], reason| {
            let headers = Some(Table::of(headers).expect("a table"));
            headers_of(&Properties { headers, ..Properties::default() }, &message, queue, reason, 8)
        };
        let third = again(&again(&first, b"other", Reason::Rejected), b"q", Reason::Expired);
        let table = Table::of(&third).expect("a table");
        assert_eq!(table.find(b"x-first-death-reason"), Some(FieldValue::Text(b"expired")));
        let deaths = table.find(b"x-death").expect("it died");
        let deaths: Vec<Table<'_>> = deaths.elements().filter_map(as_table).collect();
        let counts: Vec<_> = deaths.iter().map(|death| (death.find(b"queue"), death.find(b"count"))).collect();
        let [text, count] = [FieldValue::Text(b"q"), FieldValue::Int(b'l', 2)];
        assert_eq!(counts[0], (Some(text), Some(count)));
        assert_eq!(counts[1], (Some(FieldValue::Text(b"other")), Some(FieldValue::Int(b'l', 1))));
        assert_eq!(counts.len(), 2);
    }

    #[test]
    fn a_count_of_deaths_that_a_client_sent_may_be_the_largest_number() {
        let (mut death, mut all, mut headers) = (Vec::new(), Vec::new(), Vec::new());
        put_entry(&mut death, b"count", &FieldValue::Int(b'l', i64::MAX));
        put_entry(&mut death, b"queue", &FieldValue::Text(b"q"));
        put_entry(&mut death, b"reason", &FieldValue::Text(b"expired"));
        FieldValue::Table(Table::of(&death).expect("a table")).encode(&mut all);
        put_entry(&mut headers, b"x-death", &FieldValue::Array(&all));
        let headers = Some(Table::of(&headers).expect("a table"));
        let envelope = Envelope { exchange: b"e", key: b"k", properties: b"" };
        let message = QueuedMessage { id: b"", attempts: 0, envelope, body: b"" };
        let old = Properties { headers, ..Properties::default() };
        let now = headers_of(&old, &message, b"q", Reason::Expired, 7);
        let deaths = Table::of(&now).expect("a table").find(b"x-death").expect("it died");
        let count = deaths.elements().find_map(as_table).and_then(|death| death.find(b"count")?.as_int());
        assert_eq!(count, Some(i64::MAX));
    }
}
