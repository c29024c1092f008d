//! The exchanges, queues and bindings of a virtual host, and message routing.
//!
//! ```text
//! publish ─► exchange ─► bindings that match its key ─► queues
//!                   ▲             └─► other exchanges ─┐
//!                   └──────────────────────────────────┘ each one once
//! ```
//!
//! Routes are cached by exchange and key until the topology changes. Routes that depend on the properties of the
//! message are not cached.
//!
//! Deliberately not here: messages, which are in job queues of the same name.
//!
//! | file | what it does |
//! |---|---|
//! | `bindings.rs`, `topics.rs` | the bindings of an exchange; the patterns of a topic exchange |
//! | `consistent_hash.rs`, `delayed.rs` | the exchange types of RabbitMQ's plugins |
//! | `policy.rs`, `named_policies.rs` | queue arguments; policies of the management API |
//! | `version.rs` | what depends on `amqp-rabbitmq-version` |
//! | `rows.rs` | the stored format |
//! | `memory.rs` | counts the memory |

pub mod bindings;
pub(crate) mod consistent_hash;
pub(crate) mod delayed;
mod memory;
pub mod named_policies;
pub mod policy;
pub(crate) mod rows;
mod topics;
pub mod version;

use crate::mailbox::{ConsumerId, Mailbox};
pub use crate::names::Name;
use crate::topology::bindings::Bindings;
pub use crate::topology::bindings::{Binding, Target};
use crate::topology::consistent_hash::{HashSource, choose};
use crate::topology::memory::TopologyMemory;
use crate::topology::named_policies::NamedPolicies;
use crate::topology::policy::Policy;
use crate::topology::rows::StoredQueue;
use base::TimeMs;
use clients::statistics::flows::{FlowWatch, Meter};
use engine::credit::Credit;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use wire::amqp::{FieldValue, Properties, Table};

/// Batch size for a consumer that shares its queue with others.
pub(crate) const BATCH_MESSAGES_SHARED: u32 = 10;

/// Distinguishes a queue or an exchange from others that have had its name. It is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeclarationId(u64);

impl DeclarationId {
    fn next() -> DeclarationId {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        DeclarationId(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// How an exchange chooses among its bindings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ExchangeKind {
    /// By the same key.
    Direct = 0,
    /// All of them.
    Fanout = 1,
    /// By a pattern of words.
    Topic = 2,
    /// By the message's headers.
    Headers = 3,
    /// One of them, by a hash of the message and by their weights.
    ConsistentHash = 4,
    /// As the kind in its argument `x-delayed-type`, after the delay that the message asks for.
    Delayed = 5,
}

impl ExchangeKind {
    /// All of them.
    pub const ALL: [ExchangeKind; 6] = [
        ExchangeKind::Direct,
        ExchangeKind::Fanout,
        ExchangeKind::Topic,
        ExchangeKind::Headers,
        ExchangeKind::ConsistentHash,
        ExchangeKind::Delayed,
    ];

    /// Its name in the protocol.
    pub fn name(self) -> &'static str {
        match self {
            ExchangeKind::Direct => "direct",
            ExchangeKind::Fanout => "fanout",
            ExchangeKind::Topic => "topic",
            ExchangeKind::Headers => "headers",
            ExchangeKind::ConsistentHash => "x-consistent-hash",
            ExchangeKind::Delayed => "x-delayed-message",
        }
    }

    /// The kind with this name.
    pub fn of(name: &[u8]) -> Option<ExchangeKind> {
        Self::ALL.into_iter().find(|kind| kind.name().as_bytes() == name)
    }
}

/// The messages that clients have published to an exchange.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExchangeFlow {
    /// Each message once.
    pub published: Meter,
    /// Each message once for each queue that it was routed to.
    pub routed: Meter,
}

/// An exchange.
#[derive(Clone, Debug)]
pub struct Exchange {
    /// Its identity.
    pub id: DeclarationId,
    /// Its type.
    pub kind: ExchangeKind,
    /// The type by which it chooses bindings. It is `Delayed` only if `x-delayed-type` is invalid.
    pub routes_as: ExchangeKind,
    /// It survives a restart.
    pub is_durable: bool,
    /// It is deleted with its last binding.
    pub is_auto_delete: bool,
    /// Only other exchanges send to it.
    pub is_internal: bool,
    /// Its arguments, as an encoded field table.
    pub arguments: Box<[u8]>,
    /// Its bindings.
    pub bindings: Bindings,
    /// Cached routes, by routing key.
    pub routes: HashMap<Box<[u8]>, Route>,
    /// The totals and rates of its messages.
    pub flow: ExchangeFlow,
}

impl Exchange {
    /// An exchange without bindings.
    pub fn new(kind: ExchangeKind, arguments: &[u8]) -> Exchange {
        let inner = || ExchangeKind::of(Table::of(arguments).ok()?.find(b"x-delayed-type")?.as_text()?);
        let routes_as = if kind == ExchangeKind::Delayed { inner().unwrap_or(kind) } else { kind };
        let (bindings, routes) = (Bindings::new(routes_as == ExchangeKind::Topic), HashMap::new());
        let (is_durable, is_auto_delete, is_internal) = (true, false, false);
        Exchange {
            id: DeclarationId::next(),
            kind,
            routes_as,
            is_durable,
            is_auto_delete,
            is_internal,
            arguments: arguments.into(),
            bindings,
            routes,
            flow: ExchangeFlow::default(),
        }
    }

    /// The alternate exchange in its arguments, which receives unroutable messages. It takes precedence over a policy.
    fn alternate(&self) -> Option<&[u8]> {
        // Through the default exchange, messages could reach other users' queues.
        Table::of(&self.arguments).ok()?.find(b"alternate-exchange")?.as_text().filter(|name| !name.is_empty())
    }
}

/// A consumer of a queue.
#[derive(Clone)]
pub struct Consumer {
    /// Its id.
    pub id: ConsumerId,
    /// The consumer tag.
    pub tag: Name,
    /// No other consumer may use the queue.
    pub is_exclusive: bool,
    /// Its messages need no acknowledgement.
    pub no_ack: bool,
    /// Its prefetch limit; 0 is unlimited.
    pub prefetch: u32,
    /// It gets no messages while a consumer with a higher priority has credit.
    pub priority: i32,
    /// When it has subscribed, in microseconds of the wall clock. That restores the order after a failover.
    pub since_us: i64,
    /// Consumers with a lower priority must wait for it.
    pub has_credit: bool,
    /// Tells since when it can receive messages.
    pub credit: Arc<Credit>,
    /// The connection's mailbox.
    pub mailbox: Arc<Mailbox>,
}

impl Consumer {
    /// Makes the connection recompute the consumer's credit.
    fn wake(&self) {
        self.mailbox.wake(self.id);
    }
}

/// A queue that was declared.
#[derive(Clone)]
pub struct Queue {
    id: DeclarationId,
    /// It survives a restart.
    pub is_durable: bool,
    /// It is deleted with its last consumer.
    pub is_auto_delete: bool,
    /// The connection that owns an exclusive queue. The queue is deleted when that connection ends.
    pub owner: Option<u64>,
    /// Its arguments, as an encoded field table.
    pub arguments: Box<[u8]>,
    /// Its effective settings.
    pub policy: Arc<Policy>,
    /// Its consumers, oldest first. A single active consumer precedes all others.
    pub consumers: Vec<Consumer>,
    /// The totals and rates of its messages.
    pub flow: Option<Arc<FlowWatch>>,
    /// When a client last used it.
    pub used_at: Instant,
    /// Its lifetime has ended, but it could not be deleted yet. A new consumer or declaration revives it.
    pub(crate) is_overdue: bool,
    /// When its held messages are next offered to the dead-letter exchange.
    pub retry_held_at: Option<Instant>,
    /// It has had a consumer with a priority.
    has_priorities: bool,
    /// Its row says that it has had a consumer.
    pub(crate) was_consumed: bool,
    /// Until then, consumers may return after a failover.
    awaited_until: Option<Instant>,
    /// Its single active consumer may be among them, so no other gets messages.
    awaits_active: bool,
}

impl Queue {
    /// A queue without consumers.
    pub fn new(stored: StoredQueue, owner: Option<u64>, policy: Policy) -> Queue {
        let StoredQueue { is_durable, is_auto_delete, was_consumed, arguments, .. } = stored;
        let (policy, consumers, used_at) = (Arc::new(policy), Vec::new(), Instant::now());
        Queue {
            id: DeclarationId::next(),
            is_durable,
            is_auto_delete,
            owner,
            arguments,
            policy,
            consumers,
            flow: None,
            used_at,
            is_overdue: false,
            retry_held_at: None,
            has_priorities: false,
            was_consumed,
            awaited_until: None,
            awaits_active: false,
        }
    }

    /// When the queue is deleted unless it is used: by `x-expires`, because it is an auto-delete queue to which no consumer has
    /// returned, or because its deletion has failed. `None` if none of these applies, or if it has consumers.
    pub fn unused_until(&self) -> Option<Instant> {
        let expires_at = self.policy.expires.map(|limit| self.used_at + limit);
        let until = match self.awaited_until {
            Some(until) if self.is_abandoned() => Some(until),
            Some(until) => expires_at.map(|at| at.max(until)),
            None => expires_at,
        };
        self.is_overdue.then_some(self.used_at).or(until).filter(|_| self.consumers.is_empty())
    }

    /// Whether it is an auto-delete queue that remains only because a consumer may return.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_auto_delete && self.was_consumed && self.consumers.is_empty() && self.awaited_until.is_some()
    }

    /// Keeps the queue for consumers that may return by `until`. The caller schedules its maintenance.
    pub(crate) fn await_consumers(&mut self, until: Instant, may_be_active: bool) {
        self.awaited_until = Some(until);
        self.awaits_active |= may_be_active && self.policy.has_single_consumer;
    }

    /// Whether consumers may still return.
    pub(crate) fn awaits_consumers(&self) -> bool {
        self.awaited_until.is_some_and(|until| Instant::now() < until)
    }

    /// Ends the wait for consumers, unless it lasts beyond `until_max`. Returns whether the queue needs maintenance now.
    pub(crate) fn stop_awaiting(&mut self, until_max: Instant) -> bool {
        let stops = self.awaits_consumers() && self.awaited_until <= Some(until_max);
        if stops {
            self.awaited_until = Some(Instant::now());
        }
        stops && (self.awaits_active || self.unused_until().is_some())
    }

    /// Moves the newest consumer to the place that it had before a failover. It displaces no single active consumer.
    pub(crate) fn reinstate_last_consumer(&mut self, was_active: bool) {
        let Some((last, others)) = self.consumers.split_last() else { return };
        let place = if was_active && std::mem::take(&mut self.awaits_active) {
            0
        } else {
            let movable = others.iter().skip(usize::from(self.policy.has_single_consumer && !self.awaits_active));
            others.len() - movable.rev().take_while(|one| last.since_us < one.since_us).count()
        };
        self.consumers[place..].rotate_right(1);
    }

    /// Activates the next consumer if the active one has not returned in time. Returns when to check again.
    pub(crate) fn check_active_consumer(&mut self) -> Option<Instant> {
        if self.awaits_active && !self.awaits_consumers() {
            self.awaits_active = false;
            self.consumers.iter().take(1).for_each(Consumer::wake);
        }
        self.awaited_until.filter(|_| self.awaits_active)
    }

    /// Adds a consumer.
    pub fn add_consumer(&mut self, consumer: Consumer) {
        self.used_at = Instant::now();
        self.is_overdue = false;
        if consumer.priority != 0 && !self.has_priorities {
            self.has_priorities = true;
            // Until now, `set_credit` has recorded nothing.
            for other in &mut self.consumers {
                other.has_credit = other.credit.available_since().is_some();
            }
        }
        self.consumers.push(consumer);
        self.rank_consumers();
    }

    /// Stops the consumers below the highest priority that has credit, and wakes those that may take messages again.
    fn rank_consumers(&self) {
        if !self.has_priorities || self.policy.has_single_consumer {
            return;
        }
        let highest = self.consumers.iter().filter(|one| one.has_credit).map(|one| one.priority).max();
        for consumer in &self.consumers {
            let is_outranked = Some(consumer.priority) < highest;
            if consumer.credit.set_outranked(is_outranked) && !is_outranked {
                consumer.wake();
            }
        }
    }

    /// Removes a consumer. Returns whether it was the last one.
    pub fn remove_consumer(&mut self, id: ConsumerId) -> bool {
        let before = self.consumers.len();
        let was_active = self.policy.has_single_consumer && self.consumers.first().is_some_and(|one| one.id == id);
        self.consumers.retain(|one| one.id != id);
        self.used_at = Instant::now();
        // RabbitMQ's classic queues choose the successor by priority, and its quorum queues by age.
        if was_active
            && !self.policy.is_quorum
            && let Some((next, _)) = self.consumers.iter().enumerate().min_by_key(|(_, one)| Reverse(one.priority))
        {
            self.consumers[..=next].rotate_right(1);
        }
        self.rank_consumers();
        if was_active && let Some(next) = self.consumers.first() {
            next.wake();
        }
        self.consumers.is_empty() && before != 0
    }

    /// Records whether a consumer has credit, which those with a lower priority must respect.
    pub fn set_credit(&mut self, id: ConsumerId, has_credit: bool) {
        if !self.has_priorities {
            return;
        }
        let Some(consumer) = self.consumers.iter_mut().find(|one| one.id == id && one.has_credit != has_credit) else {
            return;
        };
        consumer.has_credit = has_credit;
        self.rank_consumers();
    }

    /// The earliest time since which one of its active consumers has been able to receive messages.
    pub fn available_since(&self) -> Option<TimeMs> {
        let active = self.consumers.iter().take(if self.policy.has_single_consumer { 1 } else { usize::MAX });
        active.filter_map(|consumer| consumer.credit.available_since()).min()
    }

    /// How many messages a consumer may take at a time.
    pub fn batch_max(&self, id: ConsumerId) -> u32 {
        if self.policy.has_single_consumer {
            let is_first = self.consumers.first().is_some_and(|one| one.id == id);
            return if is_first && !self.awaits_active { u32::MAX } else { 0 };
        }
        if self.has_priorities && self.consumers.iter().all(|one| one.id != id || one.credit.is_outranked()) {
            return 0;
        }
        if self.consumers.len() < 2 { u32::MAX } else { BATCH_MESSAGES_SHARED }
    }
}

/// A queue that gets a message.
#[derive(Clone, Debug)]
pub struct Routed {
    /// Its name.
    pub queue: Name,
    /// Its key.
    pub key: Name,
    /// The queue, or the delayed-message exchange, that had this key when the message was routed.
    pub id: DeclarationId,
    /// Its effective settings.
    pub policy: Arc<Policy>,
    /// It survives a restart.
    pub is_durable: bool,
    /// The message's delay, if this is the queue in which a delayed-message exchange keeps it.
    pub delay_ms: Option<u64>,
}

/// The queues that get a message.
pub type Route = Arc<[Routed]>;

/// The exchanges, queues and policies of one virtual host, with a route cache.
#[derive(Default)]
pub struct Topology {
    /// The exchanges by name, without the default exchange.
    pub exchanges: BTreeMap<Name, Exchange>,
    /// The queues by name.
    pub queues: HashMap<Name, Queue>,
    /// The named policies. After a change, call [`Topology::apply_policies`].
    pub policies: NamedPolicies,
    /// A queue that is declared without a type is a quorum queue.
    pub is_quorum_by_default: bool,
    /// The totals and rates of the default exchange.
    pub default_flow: ExchangeFlow,
    default_routes: HashMap<Box<[u8]>, Route>,
    memory: TopologyMemory,
    /// What precedes the name of a queue in its key.
    key_prefix: Box<[u8]>,
    /// The exclusive queues, by the id of their connection.
    owned: HashMap<u64, HashSet<Name>>,
}

/// The predeclared exchanges.
const PREDECLARED: [(&str, ExchangeKind); 6] = [
    ("amq.direct", ExchangeKind::Direct),
    ("amq.fanout", ExchangeKind::Fanout),
    ("amq.headers", ExchangeKind::Headers),
    ("amq.match", ExchangeKind::Headers),
    ("amq.rabbitmq.trace", ExchangeKind::Topic),
    ("amq.topic", ExchangeKind::Topic),
];

impl Topology {
    /// A topology with only the predeclared exchanges.
    pub fn new() -> Topology {
        let predeclared = PREDECLARED.iter().map(|(name, kind)| {
            let is_internal = *name == "amq.rabbitmq.trace";
            (name.as_bytes().into(), Exchange { is_internal, ..Exchange::new(*kind, b"") })
        });
        Topology { exchanges: predeclared.collect(), ..Topology::default() }
    }

    /// This topology for a virtual host whose keys begin with `prefix`.
    #[must_use]
    pub fn with_key_prefix(self, prefix: &[u8]) -> Topology {
        Topology { key_prefix: prefix.into(), ..self }
    }

    /// Whether anything was declared.
    pub fn is_used(&self) -> bool {
        !self.queues.is_empty()
            || self.is_quorum_by_default
            || !self.policies.0.is_empty()
            || self.exchanges.len() != PREDECLARED.len()
            || self.exchanges.values().any(|exchange| !exchange.bindings.is_empty())
    }

    /// Whether there is memory to declare something of this size.
    pub(crate) fn admits(&self, bytes: usize) -> bool {
        self.memory.admits(bytes)
    }

    /// Clears the route cache, and counts the memory again. Call it after every change.
    pub fn clear_route_cache(&mut self) {
        self.default_routes = HashMap::new();
        self.memory.recount(&self.exchanges);
        self.exchanges.values_mut().for_each(|exchange| exchange.routes = HashMap::new());
    }

    /// The queues that get a message. `None` if there is no such exchange.
    pub fn route(&mut self, exchange: &[u8], key: &[u8], properties: &Properties<'_>) -> Option<Route> {
        let cached = if exchange.is_empty() {
            self.default_routes.get(key)
        } else {
            self.exchanges.get(exchange)?.routes.get(key)
        };
        if let Some(route) = cached {
            return Some(Arc::clone(route));
        }
        let (route, depends) = self.find_route(exchange, &[key], properties);
        if !depends {
            if self.memory.are_routes_full() {
                self.clear_route_cache();
            }
            self.memory.add_route(key, &route);
            let routes = match self.exchanges.get_mut(exchange) {
                Some(exchange) => &mut exchange.routes,
                None => &mut self.default_routes,
            };
            routes.insert(key.into(), Arc::clone(&route));
        }
        Some(route)
    }

    /// Counts a message that a client has published to an exchange.
    pub(crate) fn count_published(&mut self, exchange: &[u8], route: &Route, now_ns: u64) {
        let flow = self.exchanges.get_mut(exchange).map_or(&mut self.default_flow, |exchange| &mut exchange.flow);
        flow.published.add(1, now_ns);
        flow.routed.add(route.len() as u64, now_ns);
    }

    /// As [`Topology::route`], for a message with one or more routing keys. Each queue appears once.
    pub fn route_all(&mut self, exchange: &[u8], keys: &[&[u8]], properties: &Properties<'_>) -> Option<Route> {
        if let [key] = keys {
            return self.route(exchange, key, properties);
        }
        // All keys together, because an alternate exchange gets the message only if none of them matches.
        (exchange.is_empty() || self.exchanges.contains_key(exchange))
            .then(|| self.find_route(exchange, keys, properties).0)
    }

    /// The queues that get a message, and whether they depend on its properties.
    fn find_route(&self, exchange: &[u8], keys: &[&[u8]], properties: &Properties<'_>) -> (Route, bool) {
        let (mut queues, mut depends, headers) = (BTreeMap::new(), false, properties.headers.as_ref());
        // Not a recursion: clients may bind thousands of exchanges in a row.
        let (mut visited, mut open) = (HashSet::<Name>::new(), vec![Name::from(exchange)]);
        while let Some(name) = open.pop() {
            if name.is_empty() {
                let named = keys.iter().filter_map(|key| self.queues.get_key_value(*key));
                queues.extend(named.map(|(name, _)| (Arc::clone(name), None)));
                continue;
            }
            let Some(exchange) = self.exchanges.get(&name) else { continue };
            if !visited.insert(Arc::clone(&name)) {
                continue;
            }
            if exchange.kind == ExchangeKind::Delayed {
                depends = true;
                if let Some(delay_ms) = delayed::delay_ms(properties) {
                    queues.insert(delayed::queue_of(&name), Some(delay_ms));
                    continue;
                }
            }
            let mut is_wanted = false;
            let mut follow = |binding: &Binding| {
                is_wanted = true;
                match &binding.target {
                    Target::Queue(queue) => _ = queues.insert(Arc::clone(queue), None),
                    Target::Exchange(next) => open.push(Arc::clone(next)),
                }
            };
            match exchange.routes_as {
                ExchangeKind::Fanout => exchange.bindings.iter().for_each(&mut follow),
                ExchangeKind::Direct => {
                    keys.iter().flat_map(|key| exchange.bindings.with_key(key)).for_each(&mut follow);
                }
                ExchangeKind::Topic => {
                    keys.iter().flat_map(|key| exchange.bindings.matching_topic(key)).for_each(&mut follow);
                }
                ExchangeKind::Headers => {
                    budget::expect_work(exchange.bindings.bytes(), 1);
                    let matching = exchange.bindings.iter().filter(|one| matches_headers(&one.arguments, headers));
                    matching.for_each(&mut follow);
                    depends = true;
                }
                ExchangeKind::ConsistentHash => {
                    let source = HashSource::read(&exchange.arguments).unwrap_or(HashSource::RoutingKey);
                    let key = keys.first().copied().unwrap_or_default();
                    choose(exchange.bindings.iter(), source.hash(key, properties)).into_iter().for_each(&mut follow);
                    depends |= source != HashSource::RoutingKey;
                }
                ExchangeKind::Delayed => {}
            }
            if !is_wanted && let Some(alternate) = exchange.alternate().or_else(|| self.policies.alternate_of(&name)) {
                open.push(alternate.into());
            }
        }
        (queues.into_iter().filter_map(|(queue, delay_ms)| self.routed(queue, delay_ms)).collect(), depends)
    }

    /// A queue as a part of a route. `None` if it does not exist.
    pub(crate) fn routed(&self, queue: Name, delay_ms: Option<u64>) -> Option<Routed> {
        let id = self.user_of_key(&queue)?;
        let (policy, is_durable) = match delay_ms {
            Some(_) => (Arc::default(), true),
            None => self.queues.get(&queue).map(|declared| (Arc::clone(&declared.policy), declared.is_durable))?,
        };
        let key = if self.key_prefix.is_empty() {
            Arc::clone(&queue)
        } else {
            [&self.key_prefix[..], &queue].concat().into()
        };
        Some(Routed { queue, key, id, policy, is_durable, delay_ms })
    }

    /// Whether a message in these queues can be dead-lettered to the default exchange with its own routing keys.
    pub fn dead_letters_to_default(&mut self, route: &[Routed], keys: &[&[u8]], properties: &Properties<'_>) -> bool {
        // A delayed message is routed again, by the exchange that has kept it.
        let keeping_key = |one: &Routed| match one.delay_ms {
            Some(_) => delayed::exchange_of(&one.queue).map(Name::from),
            None => one.policy.dead_letter_exchange.clone().filter(|_| one.policy.dead_letter_key.is_none()),
        };
        let mut headers = Vec::new();
        let properties = &delayed::after_delay(properties, &mut headers);
        let (mut open, mut visited) = (route.iter().filter_map(keeping_key).collect::<Vec<Name>>(), HashSet::new());
        while let Some(exchange) = open.pop() {
            if exchange.is_empty() {
                return true;
            }
            if visited.insert(Arc::clone(&exchange)) {
                open.extend(
                    self.route_all(&exchange, keys, properties).unwrap_or_default().iter().filter_map(keeping_key),
                );
            }
        }
        false
    }

    /// Whether the key `name` is a declared queue, or the queue of a delayed-message exchange.
    pub fn uses_key(&self, name: &[u8]) -> bool {
        self.user_of_key(name).is_some()
    }

    fn user_of_key(&self, name: &[u8]) -> Option<DeclarationId> {
        let delayed =
            || self.exchanges.get(delayed::exchange_of(name)?).filter(|one| one.kind == ExchangeKind::Delayed);
        self.queues.get(name).map(|queue| queue.id).or_else(|| delayed().map(|exchange| exchange.id))
    }

    /// Whether the queue of a route still exists. A later one of the same name does not count.
    pub(crate) fn has(&self, routed: &Routed) -> bool {
        self.user_of_key(&routed.queue) == Some(routed.id)
    }

    /// Adds a queue.
    pub fn add_queue(&mut self, name: &Name, mut queue: Queue) {
        if self.policies.of_queue(name, queue.policy.is_quorum).is_some() {
            queue.policy = Arc::new(self.policies.policy_of(name, &queue.arguments));
        }
        if let Some(owner) = queue.owner {
            self.owned.entry(owner).or_default().insert(Arc::clone(name));
        }
        self.memory.add_queue(name, &queue);
        if let Some(replaced) = self.queues.insert(Arc::clone(name), queue) {
            self.memory.remove_queue(name, &replaced);
        }
        self.clear_route_cache();
    }

    /// Recomputes the effective settings of every queue. Returns the queues whose settings changed.
    pub fn apply_policies(&mut self) -> Vec<Name> {
        let mut changed = Vec::new();
        for (name, queue) in &mut self.queues {
            let policy = self.policies.policy_of(name, &queue.arguments);
            if *queue.policy != policy {
                if queue.policy.expires != policy.expires {
                    // The time before a limit was set does not count.
                    queue.used_at = Instant::now();
                }
                queue.policy = Arc::new(policy);
                changed.push(Arc::clone(name));
            }
        }
        self.memory.set_policies(&self.policies);
        self.clear_route_cache();
        changed
    }

    /// Whether any queue belongs to a connection.
    pub(crate) fn has_owner(&self, id: u64) -> bool {
        self.owned.contains_key(&id)
    }

    /// The queues that belong to a connection.
    pub fn owned_by(&self, client: u64) -> Vec<Name> {
        self.owned.get(&client).into_iter().flatten().cloned().collect()
    }

    /// Removes a queue and the bindings to it.
    pub fn remove_queue(&mut self, name: &[u8]) -> Option<Queue> {
        let queue = self.queues.remove(name)?;
        self.memory.remove_queue(name, &queue);
        self.policies.forget(name);
        if let Some(owner) = queue.owner
            && let Some(owned) = self.owned.get_mut(&owner)
        {
            owned.remove(name);
            if owned.is_empty() {
                self.owned.remove(&owner);
            }
        }
        self.remove_bindings_to(&Target::Queue(name.into()));
        Some(queue)
    }

    /// Removes an exchange and the bindings from it and to it.
    pub fn remove_exchange(&mut self, name: &[u8]) {
        self.exchanges.remove(name);
        self.policies.forget(name);
        self.remove_bindings_to(&Target::Exchange(name.into()));
    }

    /// The existing bindings of the exchange `source` that are equivalent to `binding`.
    pub fn equivalent_bindings(&self, source: &[u8], binding: &Binding) -> Vec<Binding> {
        self.exchanges.get(source).into_iter().flat_map(|one| one.bindings.equivalent(binding)).cloned().collect()
    }

    /// The bindings that are removed with a queue or an exchange, each with its source.
    pub fn bindings_of(&self, target: &Target) -> Vec<(Name, Binding)> {
        let mut affected = Vec::new();
        for (source, exchange) in &self.exchanges {
            let with_source = |binding: &Binding| (Arc::clone(source), binding.clone());
            if matches!(target, Target::Exchange(name) if name == source) {
                affected.extend(exchange.bindings.iter().map(with_source));
            } else if !exchange.bindings.is_empty() {
                affected.extend(exchange.bindings.with_target(target).map(with_source));
            }
        }
        affected
    }

    fn remove_bindings_to(&mut self, target: &Target) {
        for exchange in self.exchanges.values_mut().filter(|exchange| !exchange.bindings.is_empty()) {
            exchange.bindings.remove_to(target);
        }
        self.clear_route_cache();
    }
}

/// Whether a message has the headers that a binding asks for.
fn matches_headers(arguments: &[u8], headers: Option<&Table<'_>>) -> bool {
    let Ok(arguments) = Table::of(arguments) else { return false };
    let how = arguments.find(b"x-match").and_then(|value| value.as_text()).unwrap_or(b"all");
    let counts_x = how.ends_with(b"-with-x");
    let mut wanted = arguments.iter().filter(|(name, _)| *name != b"x-match" && (counts_x || !name.starts_with(b"x-")));
    let has = |(name, value): (&[u8], FieldValue<'_>)| {
        let found = headers.filter(|_| name != b"BCC").and_then(|headers| headers.find(name));
        found.is_some_and(|found| value == FieldValue::Void || value.is_same(&found))
    };
    if how.starts_with(b"any") { wanted.any(has) } else { wanted.all(has) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::amqp::fields::put_entry;

    #[test]
    fn the_route_cache_is_limited_by_its_bytes() {
        let mut topology = Topology::default();
        for number in 0..5000 {
            topology.route(b"", format!("{number:04096}").as_bytes(), &Properties::default()).unwrap();
        }
        assert!((1..=crate::topology::memory::ROUTES_BYTES_MAX / 4096).contains(&topology.default_routes.len()));
    }

    #[test]
    fn headers_match_all_or_any() {
        let table = |entries: &[(&str, FieldValue<'_>)]| {
            let mut bytes = Vec::new();
            for (name, value) in entries {
                put_entry(&mut bytes, name.as_bytes(), value);
            }
            bytes
        };
        let (one, two) = (("a", FieldValue::Int(b'I', 1)), ("b", FieldValue::Text(b"x")));
        let message = table(&[("a", FieldValue::Int(b'l', 1))]);
        let message = Table::of(&message).expect("a table");
        for (how, expected) in [("all", false), ("any", true)] {
            let binding = table(&[("x-match", FieldValue::Text(how.as_bytes())), one, two]);
            assert_eq!(matches_headers(&binding, Some(&message)), expected);
            assert!(!matches_headers(&binding, None));
        }
        assert!(matches_headers(&table(&[one]), Some(&message)));
        assert!(matches_headers(&table(&[]), None));
        assert!(matches_headers(&table(&[("a", FieldValue::Void)]), Some(&message)));
    }

    fn names(route: Option<Route>) -> Vec<String> {
        let name = |routed: &Routed| String::from_utf8_lossy(&routed.queue).into_owned();
        route.expect("the exchange is there").iter().map(name).collect()
    }

    fn queue(owner: Option<u64>) -> Queue {
        let (is_durable, is_auto_delete, is_exclusive) = (true, false, owner.is_some());
        let stored = StoredQueue { is_durable, is_auto_delete, is_exclusive, ..StoredQueue::default() };
        Queue::new(stored, owner, Policy::default())
    }

    #[test]
    fn a_message_passes_any_number_of_exchanges_in_a_row() {
        let mut topology = Topology::new();
        topology.add_queue(&b"q"[..].into(), queue(None));
        let name = |number: usize| Name::from(number.to_string().as_bytes());
        for number in 0..100_000 {
            let mut exchange = Exchange::new(ExchangeKind::Fanout, b"");
            let target = if number == 0 { Target::Queue(b"q"[..].into()) } else { Target::Exchange(name(number - 1)) };
            exchange.bindings.insert(Binding { key: b""[..].into(), target, arguments: [].into() });
            topology.exchanges.insert(name(number), exchange);
        }
        assert_eq!(names(topology.route(&name(99_999), b"", &Properties::default())), ["q"]);
    }

    #[test]
    fn a_connection_has_only_the_queues_that_are_still_there() {
        let mut topology = Topology::new();
        for (name, owner) in [("a", Some(1)), ("b", Some(1)), ("c", Some(2)), ("d", None)] {
            topology.add_queue(&name.as_bytes().into(), queue(owner));
        }
        topology.remove_queue(b"a");
        assert_eq!(topology.owned_by(1), [Name::from(&b"b"[..])]);
        topology.remove_queue(b"b");
        assert!(topology.owned_by(1).is_empty() && topology.owned.len() == 1);
    }

    #[test]
    fn a_consumer_waits_while_one_with_a_higher_priority_may_have_messages() {
        let mut queue = queue(None);
        let is = |client| ConsumerId { client, channel: 1, number: 1 };
        for (client, priority) in [(1, 0), (2, 10), (3, -1)] {
            let credit = Arc::new(Credit::default());
            credit.set_available(TimeMs(1));
            queue.add_consumer(Consumer {
                id: is(client),
                tag: b"c"[..].into(),
                is_exclusive: false,
                no_ack: false,
                prefetch: 1,
                priority,
                since_us: 0,
                has_credit: true,
                credit,
                mailbox: Arc::default(),
            });
        }
        let may = |queue: &Queue| [1, 2, 3].map(|client| queue.batch_max(is(client)) != 0);
        assert_eq!(may(&queue), [false, true, false]);
        queue.set_credit(is(2), false);
        assert_eq!(may(&queue), [true, true, false]);
        queue.set_credit(is(1), false);
        assert_eq!(may(&queue), [true, true, true]);
        queue.set_credit(is(2), true);
        assert_eq!(may(&queue), [false, true, false]);
        assert!(!queue.remove_consumer(is(2)) && !queue.remove_consumer(is(1)));
        assert_eq!(may(&queue), [false, false, true]);
    }

    #[test]
    fn each_exchange_is_visited_once_and_each_queue_gets_a_message_once() {
        let mut topology = Topology::new();
        for name in ["p", "q"] {
            topology.add_queue(&name.as_bytes().into(), queue(None));
        }
        let mut bind = |from: &str, key: &str, target: Target| {
            let binding = Binding { key: key.as_bytes().into(), target, arguments: [].into() };
            topology.exchanges.get_mut(from.as_bytes()).expect("given").bindings.insert(binding);
        };
        bind("amq.direct", "k", Target::Exchange(b"amq.fanout"[..].into()));
        bind("amq.direct", "k", Target::Queue(b"q"[..].into()));
        bind("amq.fanout", "", Target::Queue(b"q"[..].into()));
        bind("amq.fanout", "", Target::Queue(b"p"[..].into()));
        bind("amq.fanout", "", Target::Exchange(b"amq.direct"[..].into()));
        assert_eq!(names(topology.route(b"amq.direct", b"k", &Properties::default())), ["p", "q"]);
        assert!(names(topology.route(b"amq.direct", b"other", &Properties::default())).is_empty());
        assert_eq!(names(topology.route(b"", b"p", &Properties::default())), ["p"]);
        assert!(topology.route(b"none", b"k", &Properties::default()).is_none());
        assert_eq!(topology.bindings_of(&Target::Queue(b"q"[..].into())).len(), 2);
        assert!(topology.remove_queue(b"q").is_some());
        assert_eq!(names(topology.route(b"amq.direct", b"k", &Properties::default())), ["p"]);
    }
}
