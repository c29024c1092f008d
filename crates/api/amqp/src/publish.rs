//! basic.publish, confirms and transactions.
//!
//! ```text
//! message ─► route ─► AMQP PUBLISH: all queues or none ─► gate ─► basic.ack for all until here, or basic.nack for one
//!              └─► nobody wants it ─► basic.return if it is mandatory
//! ```
//!
//! Invariant: a message of a queue that refuses it is in no other queue either.

use crate::access::{Permission, Resource};
use crate::broker::{Broker, Note, Vhost};
use crate::changes;
use crate::channel::Incoming;
use crate::connection::AmqpConnection;
use crate::dead_letters::{self, Reason, Undertaker};
use crate::message::{Given, Kept};
use crate::refusal::{Refusal, Stop};
use crate::topology::{Name, Route, Routed};
use base::codec::put_bytes;
use base::number::parse_u64;
use keyspace::queue::BATCH_JOBS_MAX;
use service::executor::{CallError, ErrorCode};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use wire::amqp::{self, FieldValue, Method, Properties};

/// What an answer to a request over `amq.rabbitmq.reply-to` begins with.
pub const REPLY_TO: &[u8] = b"amq.rabbitmq.reply-to";

/// A queue that gets a message, and how.
pub struct Addressed {
    routed: Routed,
    terms: String,
    /// When it is to be looked for again, because it expires.
    ttl: Option<Duration>,
}

/// How a message is added to a queue.
pub fn address(routed: &Routed, properties: &Properties<'_>, expiration_ms: Option<u64>) -> Addressed {
    let policy = &routed.policy;
    let priority = properties.priority.unwrap_or(0).min(policy.priority_max);
    let ttl_ms = policy.ttl_ms.into_iter().chain(expiration_ms).min();
    let stays = ttl_ms.is_some() && policy.dead_letters_to.is_some();
    let ttl = ttl_ms.map_or_else(|| "-".to_owned(), |ms| ms.to_string());
    let length = policy.length_max.filter(|_| policy.refuses).map_or_else(|| "-".to_owned(), |limit| limit.to_string());
    let mut terms = format!("{priority} {ttl} {length} {}", u8::from(stays));
    if let Some(bytes_max) = policy.length_bytes_max {
        // The queue counts bytes even if it drops messages instead of refusing them. No limit at all is 0 here.
        terms.push(' ');
        terms.push_str(&if policy.refuses { bytes_max.max(1) } else { 0 }.to_string());
    }
    Addressed { routed: routed.clone(), terms, ttl: ttl_ms.filter(|_| stays).map(Duration::from_millis) }
}

impl Addressed {
    /// The queue.
    pub fn queue(&self) -> &Name {
        &self.routed.queue
    }

    /// How the message is added: see AMQP PUBLISH.
    pub fn terms(&self) -> &str {
        &self.terms
    }

    /// Adds the arguments of AMQP PUBLISH for this queue.
    pub fn add_words<'a>(&'a self, words: &mut Vec<&'a [u8]>) {
        words.extend([&self.routed.queue[..], b"ADD", self.terms.as_bytes()]);
    }

    /// Does what the message's arrival makes necessary.
    pub async fn follow_up(&self, broker: &Arc<Broker>, vhost: &Vhost, is_dead_letter: bool) {
        let Routed { queue, policy } = &self.routed;
        if let Some(ttl) = self.ttl {
            broker.look_at(vhost, queue, Instant::now() + ttl);
        }
        if policy.drops() {
            if is_dead_letter {
                // Not at once: one full queue may send its messages to another one.
                broker.look_at(vhost, queue, Instant::now());
            } else {
                Box::pin(dead_letters::cut(broker, vhost, queue, policy)).await;
            }
        }
    }

    /// Whether the message's arrival makes anything necessary.
    pub fn has_follow_up(&self) -> bool {
        self.ttl.is_some() || self.routed.policy.drops()
    }
}

/// The routing keys in the headers `CC` and `BCC`.
fn further_keys<'p>(properties: &Properties<'p>) -> Result<Vec<&'p [u8]>, Refusal> {
    let mut keys = Vec::new();
    for name in ["CC", "BCC"] {
        match properties.headers.and_then(|headers| headers.find(name.as_bytes())) {
            None | Some(FieldValue::Void) => {}
            Some(array @ FieldValue::Array(_)) => keys.extend(array.elements().filter_map(|key| key.as_text())),
            Some(_) => {
                return Err(Refusal::precondition_failed(format_args!(
                    "invalid message: {{unacceptable_type_in_header,\"{name}\"}}: an array is needed"
                )));
            }
        }
    }
    Ok(keys)
}

/// What became of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Taken,
    Refused,
    /// There is no memory or disk for it now.
    Waits,
}

impl AmqpConnection {
    /// A message is complete.
    pub(super) async fn publish(&mut self, number: u16, message: Incoming) -> Result<(), Stop> {
        let fate = self.send_message(number, &message).await?;
        if fate == Fate::Waits {
            self.hold_back(number, message);
            return Ok(());
        }
        let Some(confirms) = &mut self.channel(number).confirms else { return Ok(()) };
        confirms.last += 1;
        let tag = confirms.last;
        if fate == Fate::Refused {
            self.confirm(number);
            self.say(number, &Method::Nack { tag, multiple: false, requeue: false });
        }
        if let Some(confirms) = &mut self.channel(number).confirms {
            confirms.done = tag;
            confirms.told = if fate == Fate::Refused { tag } else { confirms.told };
        }
        Ok(())
    }

    /// Tells a client which messages the queues have.
    pub(super) fn confirm(&mut self, number: u16) {
        let Some(confirms) = self.channels.get_mut(&number).and_then(|channel| channel.confirms.as_mut()) else {
            return;
        };
        if confirms.told < confirms.done {
            let ack = Method::Ack { tag: confirms.done, multiple: confirms.told + 1 < confirms.done };
            confirms.told = confirms.done;
            self.say(number, &ack);
        }
    }

    async fn send_message(&mut self, number: u16, message: &Incoming) -> Result<Fate, Stop> {
        let Incoming { exchange, key, properties: bytes, body, .. } = message;
        let properties = Properties::decode(bytes).unwrap_or_default();
        let expiration_ms = self.check(&properties)?;
        if exchange.is_empty() && key.starts_with(REPLY_TO) {
            self.reply_directly(number, message)?;
            return Ok(Fate::Taken);
        }
        let (route, deletions) = self.route(message, &properties)?;
        if route.is_empty() {
            if message.is_mandatory {
                self.return_message(number, message);
            }
            return Ok(Fate::Taken);
        }
        let own_key;
        let mut changed = Vec::new();
        let bytes = if properties.reply_to == Some(REPLY_TO) {
            own_key = self.reply_key(number)?;
            Properties { reply_to: Some(&own_key), ..properties }.encode(&mut changed);
            &changed
        } else {
            bytes
        };
        let mut kept = Vec::with_capacity(exchange.len() + key.len() + bytes.len() + 4);
        Kept { exchange, key, properties: bytes }.encode(&mut kept);
        let addressed: Vec<Addressed> = route.iter().map(|one| address(one, &properties, expiration_ms)).collect();
        let is_full = |this: &Self| this.executor.server().growth_refusal().is_some();
        if self.channel(number).transaction.is_some() {
            if is_full(self) {
                return Ok(Fate::Waits);
            }
            self.add_to_transaction(number, exchange, (&kept, body), addressed, deletions)?;
            return Ok(Fate::Taken);
        }
        let mut words: Vec<&[u8]> = vec![b"AMQP", b"PUBLISH", &kept, body];
        for one in &addressed {
            one.add_words(&mut words);
        }
        match self.store_messages(&words).await {
            Ok(()) => {}
            Err(CallError::Reply(error)) if error.is_out_of_space() => return Ok(Fate::Waits),
            Err(CallError::Reply(error)) if matches!(error.code(), ErrorCode::MaxLen | ErrorCode::Paused) => {
                let kept = Kept { exchange, key, properties: bytes };
                self.bury_refused(&addressed, &Given { id: b"", attempts: 0, kept, body }).await;
                return Ok(Fate::Refused);
            }
            Err(error) => return Err(error.into()),
        }
        let (broker, vhost) = (Arc::clone(&self.broker), self.vhost());
        changes::drop_strays(&broker, &vhost, deletions, route.iter().map(|one| &one.queue)).await;
        for one in addressed.iter().filter(|one| one.has_follow_up()) {
            one.follow_up(&broker, &vhost, false).await;
        }
        Ok(Fate::Taken)
    }

    /// Sends a reply over direct reply-to, or keeps it for tx.commit.
    fn reply_directly(&mut self, number: u16, message: &Incoming) -> Result<(), Refusal> {
        self.access().check_direct_reply()?;
        let Incoming { key, properties, body, .. } = message;
        if self.channel(number).transaction.is_some() {
            let bytes = size_of::<Incoming>() + key.len() + properties.len() + body.len();
            self.ensure_transactions_fit(bytes)?;
            let transaction = self.channel(number).transaction.get_or_insert_default();
            transaction.replies.push(message.clone());
            transaction.reply_bytes += bytes;
        } else {
            self.send_reply(number, message);
        }
        Ok(())
    }

    /// Sends a reply over direct reply-to now.
    pub(super) fn send_reply(&mut self, number: u16, message: &Incoming) {
        if !self.answer_directly(&message.key, &message.properties, &message.body) && message.is_mandatory {
            self.return_message(number, message);
        }
    }

    /// Refuses to add `bytes` to the open transactions if they would become too large.
    fn ensure_transactions_fit(&self, bytes: usize) -> Result<(), Refusal> {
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
        exchange: &[u8],
        (kept, body): (&[u8], &[u8]),
        addressed: Vec<Addressed>,
        deletions: u64,
    ) -> Result<(), Refusal> {
        self.ensure_transactions_fit(kept.len() + body.len())?;
        let transaction = self.channel(number).transaction.get_or_insert_default();
        if BATCH_JOBS_MAX < (transaction.addressed.len() + addressed.len()) as u64 {
            return Err(Refusal::precondition_failed(format_args!(
                "a transaction may add at most {BATCH_JOBS_MAX} messages to queues"
            )));
        }
        if transaction.message_count == 0 {
            transaction.deletions = deletions;
        }
        if exchange.is_empty() {
            transaction.destinations.extend(addressed.iter().map(|one| (Resource::Queue, Arc::clone(one.queue()))));
        } else {
            transaction.destinations.insert((Resource::Exchange, exchange.into()));
        }
        put_bytes(&mut transaction.messages, kept);
        put_bytes(&mut transaction.messages, body);
        let index = transaction.message_count;
        transaction.message_count += 1;
        transaction.addressed.extend(addressed.into_iter().map(|one| (index, one)));
        Ok(())
    }

    /// Sends a refused message to the exchanges for dead letters of those queues that are full and want that.
    async fn bury_refused(&mut self, route: &[Addressed], message: &Given<'_>) {
        let (broker, vhost) = (Arc::clone(&self.broker), self.vhost());
        for one in route.iter().filter(|one| one.routed.policy.buries_refused) {
            let Routed { queue, policy } = &one.routed;
            let mut executor = broker.executor(&vhost);
            let Ok(length) = executor.query(&[b"QLEN", queue]).await else { continue };
            let length = length.integer() as u64;
            let has_many = policy.length_max.is_some_and(|limit| limit <= length);
            // Its bytes are not asked for: another queue of the message may be the one that is full.
            if has_many || (policy.length_bytes_max.is_some() && length != 0) {
                let (broker, vhost): (_, &Vhost) = (&broker, &vhost);
                Undertaker { broker, vhost, queue, policy, executor }.copy(Reason::MaxLength, message).await;
            }
        }
    }

    /// Checks the properties that the server reads. Returns how long the message may wait.
    fn check(&self, properties: &Properties<'_>) -> Result<Option<u64>, Refusal> {
        if let Some(user) = properties.user_id
            && user != self.user.as_bytes()
        {
            let (claimed, user) = (String::from_utf8_lossy(user), &self.user);
            return Err(Refusal::precondition_failed(format_args!(
                "user_id property set to '{claimed}' but authenticated user was '{user}'"
            )));
        }
        let Some(expiration) = properties.expiration else { return Ok(None) };
        parse_u64(expiration).map(Some).ok_or_else(|| {
            let text = String::from_utf8_lossy(expiration);
            Refusal::precondition_failed(format_args!("invalid expiration '{text}': {{leftover_string,\"{text}\"}}"))
        })
    }

    /// The queues that get a message: by its routing key, and by those in its headers `CC` and `BCC`.
    /// Also returns how many queues had been deleted by then. Refuses a message that the user may not send.
    fn route(&self, message: &Incoming, properties: &Properties<'_>) -> Result<(Route, u64), Refusal> {
        let (access, exchange, headers) = (self.access(), &message.exchange, properties.headers.as_ref());
        let further = further_keys(properties)?;
        if exchange.is_empty() {
            // The default exchange has no bindings that anyone has authorized: each routing key names a queue.
            for queue in std::iter::once(&message.key[..]).chain(further.iter().copied()) {
                access.check(Permission::Write, Resource::Queue, queue)?;
            }
        } else {
            access.check(Permission::Write, Resource::Exchange, exchange)?;
        }
        let vhost = access.vhost();
        let mut topology = vhost.topology.lock();
        let deletions = vhost.deletions.load(Ordering::SeqCst);
        let name = || String::from_utf8_lossy(exchange).into_owned();
        if topology.exchanges.get(&exchange[..]).is_some_and(|exchange| exchange.is_internal) {
            return Err(Refusal::access_refused(format_args!(
                "cannot publish to internal exchange '{}' in vhost '{}'",
                name(),
                vhost.name
            )));
        }
        let route = topology.route(exchange, &message.key, headers);
        let mut route = route
            .ok_or_else(|| Refusal::not_found(format_args!("no exchange '{}' in vhost '{}'", name(), vhost.name)))?;
        if !further.is_empty() {
            let mut all = route.to_vec();
            for key in further {
                for routed in topology.route(exchange, key, headers).unwrap_or_default().iter() {
                    if all.iter().all(|one| one.queue != routed.queue) {
                        all.push(routed.clone());
                    }
                }
            }
            route = all.into();
        }
        access.check_dead_letter_route(&mut topology, &route, &message.key, headers)?;
        Ok((route, deletions))
    }

    /// Gives a message back that no queue wants.
    fn return_message(&mut self, number: u16, message: &Incoming) {
        let Incoming { exchange, key, properties, body, .. } = message;
        let method = Method::Return { code: 312, text: b"NO_ROUTE", exchange, routing_key: key };
        amqp::write_message(&mut self.out, number, &method, properties, body, self.frame_bytes_max);
    }

    /// The routing key at which a channel gets its answers.
    fn reply_key(&mut self, number: u16) -> Result<Vec<u8>, Refusal> {
        let client = self.executor.client().id();
        if self.channel(number).reply_consumer.is_none() {
            return Err(Refusal::precondition_failed("fast reply consumer does not exist"));
        }
        Ok([REPLY_TO, format!(".{client}.{number}.{}", self.reply_secret).as_bytes()].concat())
    }

    /// Sends an answer to the connection that waits for it. Returns false if there is none.
    fn answer_directly(&self, key: &[u8], properties: &[u8], body: &[u8]) -> bool {
        let mut words = key[REPLY_TO.len()..].split(|byte| *byte == b'.').skip(1);
        let mut number = || parse_u64(words.next()?);
        let (Some(client), Some(channel)) = (number(), number().and_then(|number| u16::try_from(number).ok())) else {
            return false;
        };
        let secret = number();
        let connections = self.broker.connections.lock();
        let Some(shown) = connections.get(&client).filter(|shown| Some(shown.reply_secret) == secret) else {
            return false;
        };
        let (key, properties, body) = (key.to_vec(), properties.to_vec(), body.to_vec());
        shown.mailbox.put(Note::Answer { channel, key, properties, body })
    }
}
