//! basic.publish, confirms and transactions.
//!
//! ```text
//! message ─► route ─► the queues that have room ─► gate, sync ─► basic.ack for all until here, or basic.nack for one
//!              └─► unroutable ─► basic.return if it is mandatory
//! ```
//!
//! Deliberately not here: storing a message (`store.rs`).

use crate::access::{Access, Resource};
use crate::broker::{Broker, Mailbox, Notification, ReplyOrigin, Vhost};
use crate::channel::{Incoming, Transaction};
use crate::connection::AmqpConnection;
use crate::dead_letters::{self, DeadLetterRouter};
use crate::failover::state::Loss;
use crate::failover::uplink::refusal_number;
use crate::message::{Envelope, cc_keys, visible_properties};
use crate::policy::Policy;
use crate::refusal::{MethodError, Refusal};
use crate::store::{Publication, needs_sync};
use crate::topology::{Name, Route, Routed};
use crate::version::RabbitmqVersion;
use crate::vhosts::KeptQueues;
use base::Reader;
use base::codec::put_bytes;
use base::number::parse_u64;
use engine::acl::Tag;
use service::executor::{CallError, ErrorCode, Executor, root};
use smallvec::SmallVec;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};
use values::queue::BATCH_JOBS_MAX;
use wire::amqp::{self, FieldValue, Method, Properties};

/// The pseudo-queue for direct reply-to, and the prefix of its routing keys.
pub const REPLY_TO: &[u8] = b"amq.rabbitmq.reply-to";

/// A message with a shorter TTL could expire before an available consumer has taken it, so the queue's own timer must not
/// remove it.
const SHORT_TTL_MS: u64 = 100;
/// The `delivery_mode` of a persistent message.
const PERSISTENT: u8 = 2;

/// A queue that receives a message, with the options for storing it there.
pub struct Destination {
    routed: Routed,
    terms: String,
    /// The time after which the queue needs maintenance: the message expires, or its delay ends.
    ttl: Option<Duration>,
    is_persistent: bool,
}

/// Computes the options with which a message is added to a queue.
pub fn address(
    broker: &Broker,
    routed: &Routed,
    properties: &Properties<'_>,
    expiration_ms: Option<u64>,
) -> Destination {
    // A quorum queue treats every message as persistent.
    let is_persistent = routed.is_durable && (properties.delivery_mode == Some(PERSISTENT) || routed.policy.is_quorum);
    if let Some(delay_ms) = routed.delay_ms {
        // Its TTL begins after the delay.
        let (terms, ttl) = (format!("0 - - 0 - {delay_ms}"), Some(Duration::from_millis(delay_ms)));
        return Destination { routed: routed.clone(), terms, ttl, is_persistent };
    }
    let policy = &routed.policy;
    let version = RabbitmqVersion::of(&broker.server);
    let priority = version.priority(policy, properties.priority);
    let ttl_ms = policy.ttl_ms.into_iter().chain(expiration_ms).min();
    // What removes the expired message, in the notation of AMQP PUBLISH.
    let expiry = match ttl_ms {
        Some(_) if policy.dead_letter_exchange.is_some() => 1,
        Some(..SHORT_TTL_MS) => 2,
        _ => 0,
    };
    let ttl = ttl_ms.map_or_else(|| "-".to_owned(), |ms| ms.to_string());
    // With a TTL of 0 no message waits, so those that are about to expire must not fill the queue.
    let stays_empty = policy.ttl_ms == Some(0) && !policy.holds_dead_letters();
    let length = policy.length_max.filter(|limit| policy.refuses && (*limit == 0 || !stays_empty));
    let length = length.map_or_else(|| "-".to_owned(), |limit| limit.to_string());
    let mut terms = format!("{priority} {ttl} {length} {expiry}");
    if let Some(bytes_max) = policy.length_bytes_max {
        // The queue counts bytes even if it drops messages instead of refusing them.
        terms = if policy.refuses { format!("{terms} {bytes_max} - 1") } else { terms + " 0" };
    } else if version.records_sizes() {
        terms += " 0";
    }
    let ttl = ttl_ms.filter(|_| expiry != 0).map(Duration::from_millis);
    Destination { routed: routed.clone(), terms, ttl, is_persistent }
}

impl Destination {
    /// The queue.
    pub fn queue(&self) -> &Name {
        &self.routed.queue
    }

    /// Whether the queue has not been deleted since the message was routed.
    pub fn exists(&self, vhost: &Vhost) -> bool {
        vhost.topology.lock().has(&self.routed)
    }

    /// The key of the queue.
    pub fn key(&self) -> &[u8] {
        &self.routed.key
    }

    /// The effective settings of the queue.
    pub fn policy(&self) -> &Policy {
        &self.routed.policy
    }

    /// Whether RabbitMQ would have the message on disk before it confirms it.
    pub fn is_persistent(&self) -> bool {
        self.is_persistent
    }

    /// The options, in the format of AMQP PUBLISH.
    pub fn terms(&self) -> &str {
        &self.terms
    }

    /// Adds the arguments of AMQP PUBLISH for this queue. With `is_optional`, the command skips it if it is full.
    pub fn add_args<'a>(&'a self, args: &mut Vec<&'a [u8]>, is_optional: bool) {
        args.extend([self.key(), if is_optional { b"TRY" } else { b"ADD" }, self.terms.as_bytes()]);
    }

    /// Whether the queue has `reject-publish` or `reject-publish-dlx`, and no room for this body.
    pub async fn is_full(&self, executor: &mut Executor, body: &[u8]) -> bool {
        let args = [&b"AMQP"[..], b"PUBLISH", b"", body, self.key(), b"CHECK", self.terms.as_bytes()];
        self.routed.policy.refuses
            && matches!(executor.call(&args).await, Err(CallError::Reply(error)) if error.code() == ErrorCode::MaxLen)
    }

    /// A router for the dead letters of the queue.
    pub fn router<'u>(&'u self, broker: &'u Arc<Broker>, vhost: &'u Vhost) -> DeadLetterRouter<'u> {
        DeadLetterRouter::new(broker, vhost, &self.routed.queue, &self.routed.policy)
    }

    /// Schedules expiry and enforces the queue's length limit.
    pub async fn after_publish(&self, broker: &Arc<Broker>, vhost: &Vhost, is_dead_letter: bool) {
        let Routed { queue, policy, .. } = &self.routed;
        if let Some(ttl) = self.ttl.filter(|ttl| !ttl.is_zero()) {
            broker.schedule(vhost, queue, Instant::now() + ttl);
        }
        if policy.drops() || self.ttl == Some(Duration::ZERO) {
            if is_dead_letter {
                // Deferred, because one full queue may dead-letter into another.
                broker.schedule(vhost, queue, Instant::now());
            } else {
                Box::pin(dead_letters::cut_after_adding(broker, vhost, queue, policy)).await;
            }
        }
    }

    /// Whether [`Destination::after_publish`] has anything to do.
    pub fn needs_after_publish(&self) -> bool {
        self.ttl.is_some() || self.routed.policy.drops()
    }
}

/// The routing key of a message, followed by those in its headers `CC` and `BCC`.
pub fn routing_keys<'p>(key: &'p [u8], properties: &Properties<'p>) -> RoutingKeys<'p> {
    std::iter::once(key).chain(cc_keys(properties, b"CC")).chain(cc_keys(properties, b"BCC")).collect()
}

/// The routing keys of a message. Most messages have one.
pub type RoutingKeys<'p> = SmallVec<[&'p [u8]; 1]>;

/// Refuses a header `CC` or `BCC` that is not an array.
fn validate_cc(properties: &Properties<'_>) -> Result<(), Refusal> {
    for name in ["CC", "BCC"] {
        let value = properties.headers.and_then(|headers| headers.find(name.as_bytes()));
        if !matches!(value, None | Some(FieldValue::Void | FieldValue::Array(_))) {
            return Err(Refusal::precondition_failed(format_args!(
                "invalid message: {{unacceptable_type_in_header,\"{name}\"}}: an array is needed"
            )));
        }
    }
    Ok(())
}

/// The outcome of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PublishResult {
    Accepted,
    Refused,
    /// There is no memory or disk space for the message now.
    Blocked,
}

/// Validates the properties that the server interprets. Returns the message's TTL.
pub fn validate_properties(access: &Access, login: &str, properties: &Properties<'_>) -> Result<Option<u64>, Refusal> {
    if let Some(user) = properties.user_id
        && user != login.as_bytes()
        && !access.has_tag(Tag::Impersonator)
    {
        let claimed = String::from_utf8_lossy(user);
        return Err(Refusal::precondition_failed(format_args!(
            "user_id property set to '{claimed}' but authenticated user was '{login}'"
        )));
    }
    let Some(expiration) = properties.expiration else { return Ok(None) };
    parse_u64(expiration).map(Some).ok_or_else(|| {
        let text = String::from_utf8_lossy(expiration);
        Refusal::precondition_failed(format_args!("invalid expiration '{text}': {{leftover_string,\"{text}\"}}"))
    })
}

/// The queues that get a message: by its routing key, and by those in its headers `CC` and `BCC`.
/// Refuses a message that the user may not send. The statistics of the exchange count it, unless it `was_routed` before.
pub fn route(
    access: &Access,
    exchange: &[u8],
    key: &[u8],
    properties: &Properties<'_>,
    was_routed: bool,
) -> Result<Route, Refusal> {
    validate_cc(properties)?;
    let keys = routing_keys(key, properties);
    let is_granted = access.grants_publish(exchange, &keys);
    if !is_granted {
        access.check_publish(exchange, &keys)?;
    }
    let vhost = access.vhost();
    let now_ns = env::monotonic_ns();
    let mut topology = vhost.topology.lock();
    let name = || String::from_utf8_lossy(exchange).into_owned();
    if topology.exchanges.get(exchange).is_some_and(|exchange| exchange.is_internal) {
        return Err(Refusal::access_refused(format_args!(
            "cannot publish to internal exchange '{}' in vhost '{}'",
            name(),
            vhost.name
        )));
    }
    let route = topology.route_all(exchange, &keys, properties);
    let route =
        route.ok_or_else(|| Refusal::not_found(format_args!("no exchange '{}' in vhost '{}'", name(), vhost.name)))?;
    if !is_granted {
        access.check_dead_letter_route(&mut topology, &route, &keys, properties)?;
    }
    if !was_routed {
        topology.count_published(exchange, &route, now_ns);
    }
    Ok(route)
}

impl AmqpConnection {
    /// Publishes a complete message, and records its confirm.
    pub(super) async fn publish(&mut self, number: u16, message: Incoming) -> Result<(), MethodError> {
        if crate::quotas::throttles(self.executor.session()) && !self.is_overtaken(number) {
            self.block_publish_for(number, message, crate::quotas::THROTTLED);
            return Ok(());
        }
        let result = self.send_message(number, &message).await?;
        if result == PublishResult::Blocked {
            self.block_publish(number, Incoming { was_routed: true, ..message });
            return Ok(());
        }
        let Some(confirms) = &mut self.channel(number).confirms else { return Ok(()) };
        confirms.last += 1;
        let tag = confirms.last;
        if result == PublishResult::Refused {
            self.confirm(number);
            self.write_frame(number, &Method::Nack { tag, multiple: false, requeue: false });
        }
        if let Some(confirms) = &mut self.channel(number).confirms {
            confirms.done = tag;
            confirms.confirmed = if result == PublishResult::Refused { tag } else { confirms.confirmed };
        }
        Ok(())
    }

    /// Writes basic.ack for the messages that were stored since the last confirm.
    pub(super) fn confirm(&mut self, number: u16) {
        let Some(confirms) = self.channels.get_mut(&number).and_then(|channel| channel.confirms.as_mut()) else {
            return;
        };
        if confirms.confirmed < confirms.done {
            let ack = Method::Ack { tag: confirms.done, multiple: confirms.confirmed + 1 < confirms.done };
            confirms.confirmed = confirms.done;
            self.write_frame(number, &ack);
        }
    }

    /// The outcome, if an earlier session has stored or dead-lettered the message that the current frame completes.
    fn earlier_result(&mut self, number: u16) -> Option<PublishResult> {
        let was_refused = self.peer.uplink()?.written.contains_key(&refusal_number(self.offset));
        let result =
            if was_refused { PublishResult::Refused } else { self.earlier_reply().map(|_| PublishResult::Accepted)? };
        // The messages of a transaction arrive again at other offsets, and have no receipts of their own.
        self.channel(number).transaction.is_none().then_some(result)
    }

    /// As [`route`], but breaks with the outcome of a message that is neither stored now nor added to a transaction.
    fn route_message(
        &mut self,
        number: u16,
        message: &Incoming,
        properties: &Properties<'_>,
    ) -> Result<ControlFlow<PublishResult, Route>, MethodError> {
        let is_overtaken = self.is_overtaken(number);
        let found = match self.kept_route(number)? {
            Some(kept) => Ok(kept),
            None => route(self.access(), &message.exchange, &message.key, properties, message.was_routed),
        };
        let is_unroutable = found.as_ref().is_ok_and(|route| route.is_empty());
        let channel = self.channel(number);
        if channel.transaction.is_none() {
            if !is_unroutable && !is_overtaken {
                return Ok(ControlFlow::Continue(found?));
            }
            // The earlier session has not stored an overtaken message. Now it would follow later ones.
            if !is_unroutable && channel.confirms.is_some() {
                return Ok(ControlFlow::Break(PublishResult::Refused));
            }
            if message.is_mandatory {
                self.return_message(number, message);
            }
            return Ok(ControlFlow::Break(PublishResult::Accepted));
        }
        // A transaction returns a mandatory message when it commits. One that has committed already cannot fail any more.
        if (is_unroutable && !message.is_mandatory) || (is_overtaken && found.is_err()) {
            if is_overtaken && properties.reply_to == Some(REPLY_TO) {
                return Err(Loss::DirectReply.into());
            }
            self.keep_route(number, message.offset, &[]);
            return Ok(ControlFlow::Break(PublishResult::Accepted));
        }
        let found = found?;
        if !is_overtaken && self.executor.server().growth_refusal().is_some() {
            return Ok(ControlFlow::Break(PublishResult::Blocked));
        }
        self.keep_route(number, message.offset, &found);
        Ok(ControlFlow::Continue(found))
    }

    async fn send_message(&mut self, number: u16, message: &Incoming) -> Result<PublishResult, MethodError> {
        let Incoming { exchange, key, properties: bytes, body, .. } = message;
        let properties = Properties::decode(bytes).unwrap_or_default();
        if let Some(result) = self.earlier_result(number) {
            // Its reply may have gone to the earlier session.
            return if properties.reply_to == Some(REPLY_TO) { Err(Loss::DirectReply.into()) } else { Ok(result) };
        }
        let expiration_ms = validate_properties(self.access(), &self.user, &properties)?;
        if exchange.is_empty() && key.starts_with(REPLY_TO) {
            self.reply_directly(number, message)?;
            return Ok(PublishResult::Accepted);
        }
        let vhost = self.vhost();
        let kept = vhost.keep_queues().await;
        let route = match self.route_message(number, message, &properties)? {
            ControlFlow::Continue(found) => found,
            ControlFlow::Break(result) => return Ok(result),
        };
        let own_key;
        let mut changed = Vec::new();
        let bytes = if properties.reply_to == Some(REPLY_TO) {
            own_key = self.reply_key(number)?;
            Properties { reply_to: Some(&own_key), ..properties }.encode(&mut changed);
            &changed
        } else {
            bytes
        };
        let mut envelope = Vec::with_capacity(exchange.len() + key.len() + bytes.len() + 4);
        Envelope { exchange, key, properties: bytes }.encode(&mut envelope);
        let targets: Vec<Destination> =
            route.iter().map(|one| address(&self.broker, one, &properties, expiration_ms)).collect();
        if self.channel(number).transaction.is_some() {
            self.add_to_transaction(number, message, &envelope, targets)?;
            return Ok(PublishResult::Accepted);
        }
        let receipt = self.peer.uplink().map(|uplink| (uplink.ticket, self.offset));
        let (headers, envelope) = (&envelope, Envelope { exchange, key, properties: bytes });
        self.store(number, &vhost, kept, &Publication { envelope, headers, body, targets: &targets, receipt }).await
    }

    /// Stores a message that [`route`] has allowed. The user needs no permission for the queues that are bound to an exchange.
    async fn store(
        &mut self,
        number: u16,
        vhost: &Vhost,
        kept: KeptQueues<'_>,
        publication: &Publication<'_>,
    ) -> Result<PublishResult, MethodError> {
        let session = self.executor.session();
        let user = session.user.is_limited().then(|| std::mem::replace(&mut session.user, Arc::clone(root())));
        let stored = publication.store(&self.broker, vhost, kept, &mut self.executor).await;
        if let Some(user) = user {
            self.executor.session().user = user;
        }
        match stored {
            Ok(true) => {
                let is_confirmed = self.channel(number).confirms.is_some();
                self.awaits_sync |= is_confirmed && needs_sync(&self.broker, publication.targets.iter());
                Ok(PublishResult::Accepted)
            }
            Ok(false) => Ok(PublishResult::Refused),
            Err(CallError::Reply(error))
                if error.is_out_of_space() && error.message() != budget::NO_MEMORY.as_bytes() =>
            {
                Ok(PublishResult::Blocked)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Sends a reply over direct reply-to, or keeps it for tx.commit.
    fn reply_directly(&mut self, number: u16, message: &Incoming) -> Result<(), Refusal> {
        self.access().check_direct_reply()?;
        let Incoming { key, properties, body, .. } = message;
        if self.channel(number).transaction.is_some() {
            let bytes = size_of::<Incoming>() + key.len() + properties.len() + body.len();
            self.check_transaction_size(bytes)?;
            let transaction = self.channel(number).transaction.get_or_insert_default();
            transaction.replies.push(message.clone());
            transaction.reply_bytes += bytes;
            transaction.first_offset.get_or_insert(message.offset);
        } else {
            self.send_reply(number, message, 0);
        }
        Ok(())
    }

    /// Sends a reply over direct reply-to now. `index` is its place in a transaction.
    pub(super) fn send_reply(&mut self, number: u16, message: &Incoming, index: u64) {
        let origin = self.peer.uplink().map(|_| ReplyOrigin { connection: self.id, position: (self.offset, index) });
        if !self.broker.deliver_direct_reply(&self.vhost(), &message.key, &message.properties, &message.body, origin)
            && message.is_mandatory
        {
            self.return_message(number, message);
        }
    }

    /// Refuses to add `bytes` to the open transactions if they would become too large.
    fn check_transaction_size(&self, bytes: usize) -> Result<(), Refusal> {
        let bytes_max = self.executor.server().settings.bulk_bytes_max();
        let open = self.channels.values().filter_map(|channel| channel.transaction.as_ref());
        if bytes_max < open.map(|one| one.messages.len() + one.reply_bytes).sum::<usize>() + bytes {
            return Err(Refusal::precondition_failed(format_args!(
                "open transactions are larger than {bytes_max} bytes"
            )));
        }
        Ok(())
    }

    /// Keeps a message for tx.commit.
    fn add_to_transaction(
        &mut self,
        number: u16,
        Incoming { exchange, body, is_mandatory, .. }: &Incoming,
        envelope: &[u8],
        targets: Vec<Destination>,
    ) -> Result<(), Refusal> {
        self.check_transaction_size(envelope.len() + body.len())?;
        let transaction = self.channel(number).transaction.get_or_insert_default();
        if BATCH_JOBS_MAX < (transaction.targets.len() + targets.len()) as u64 {
            return Err(Refusal::precondition_failed(format_args!(
                "a transaction may add at most {BATCH_JOBS_MAX} messages to queues"
            )));
        }
        if exchange.is_empty() {
            transaction.destinations.extend(targets.iter().map(|one| (Resource::Queue, Arc::clone(one.queue()))));
        } else {
            transaction.destinations.insert((Resource::Exchange, exchange[..].into()));
        }
        if *is_mandatory {
            let first = transaction.targets.len();
            transaction.mandatory.push((transaction.messages.len(), first..first + targets.len()));
        }
        put_bytes(&mut transaction.messages, envelope);
        put_bytes(&mut transaction.messages, body);
        let index = transaction.message_count;
        transaction.message_count += 1;
        transaction.targets.extend(targets.into_iter().map(|one| (index, one)));
        Ok(())
    }

    /// Returns the mandatory messages of a committed transaction that had no route, or whose queues were deleted since.
    pub(super) fn return_unroutable(&mut self, number: u16, transaction: &Transaction) {
        let vhost = self.vhost();
        for (offset, targets) in &transaction.mandatory {
            if transaction.targets[targets.clone()].iter().any(|(_, one)| one.exists(&vhost)) {
                continue;
            }
            let mut reader = Reader::new(&transaction.messages[*offset..]);
            if let (Ok(envelope), Ok(body)) = (reader.bytes(), reader.bytes()) {
                self.write_return(number, Envelope::decode(envelope, b""), body);
            }
        }
    }

    /// Returns an unroutable message to its publisher.
    fn return_message(&mut self, number: u16, message: &Incoming) {
        let Incoming { exchange, key, properties, body, .. } = message;
        self.write_return(number, Envelope { exchange, key, properties }, body);
    }

    fn write_return(&mut self, number: u16, Envelope { exchange, key, properties }: Envelope<'_>, body: &[u8]) {
        let method = Method::Return { code: 312, text: b"NO_ROUTE", exchange, routing_key: key };
        let properties = visible_properties(properties, None);
        amqp::write_message(&mut self.out, number, &method, &properties, body, self.frame_bytes_max);
    }

    /// The routing key at which a channel receives direct replies.
    fn reply_key(&mut self, number: u16) -> Result<Vec<u8>, Refusal> {
        if self.channel(number).reply_consumer.is_none() {
            return Err(Refusal::precondition_failed("fast reply consumer does not exist"));
        }
        self.channel(number).awaited_replies += 1;
        Ok([REPLY_TO, format!(".{}.{number}.{}", self.id, self.reply_secret).as_bytes()].concat())
    }

    /// Sets or removes the direct reply-to consumer of a channel.
    pub(super) fn set_reply_consumer(&mut self, number: u16, tag: Option<Name>) {
        if let Some(info) = self.broker.connections.lock().get_mut(&self.executor.client().id()) {
            _ = if tag.is_some() { info.reply_channels.insert(number) } else { info.reply_channels.remove(&number) };
        }
        self.channel(number).awaited_replies = 0;
        self.channel(number).reply_consumer = tag;
    }
}

impl Broker {
    /// The mailbox and the channel of the consumer that a direct reply-to address names, if it still exists in `vhost`.
    pub(super) fn find_reply_consumer(&self, vhost: &Vhost, key: &[u8]) -> Option<(Arc<Mailbox>, u16)> {
        let mut fields = key.strip_prefix(REPLY_TO)?.strip_prefix(b".")?.split(|byte| *byte == b'.');
        let mut number = || parse_u64(fields.next()?);
        let (id, channel, secret) = (number()?, u16::try_from(number()?).ok()?, number()?);
        let client = self.seats.client_of(id)?;
        let connections = self.connections.lock();
        let info = connections.get(&client)?;
        (info.reply_secret == secret && info.vhost == vhost.name && info.reply_channels.contains(&channel))
            .then(|| (Arc::clone(&info.mailbox), channel))
    }

    /// Puts a direct reply into the requester's mailbox. Returns false if the requester is gone or its mailbox is full.
    pub(super) fn deliver_direct_reply(
        &self,
        vhost: &Vhost,
        key: &[u8],
        properties: &[u8],
        body: &[u8],
        origin: Option<ReplyOrigin>,
    ) -> bool {
        let Some((mailbox, channel)) = self.find_reply_consumer(vhost, key) else { return false };
        let (key, properties, body) = (key.to_vec(), visible_properties(properties, None).into_owned(), body.to_vec());
        mailbox.put(Notification::DirectReply { channel, origin, key, properties, body })
    }
}
