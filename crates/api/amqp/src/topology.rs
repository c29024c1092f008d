//! The exchanges, queues and bindings of a virtual host, and where a message goes.
//!
//! ```text
//! publish ─► exchange ─► bindings that match its key ─► queues
//!                   ▲             └─► other exchanges ─┐
//!                   └──────────────────────────────────┘ each one once
//! ```
//!
//! Routes are remembered by exchange and key until anything changes. What a headers exchange decides depends on the
//! message, so routes through one are not.
//!
//! Deliberately not here: messages, which are in queues of the same name; and the rows that keep all this (`rows.rs`).

use crate::broker::{Mailbox, Note};
use crate::policy::Policy;
use crate::rows::KeptQueue;
use crate::rules::Rules;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;
use wire::amqp::{FieldValue, Table};

/// The name of a queue or an exchange, or a routing key.
pub type Name = Arc<[u8]>;

/// Routes that an exchange remembers.
const ROUTES_MAX: usize = 10_000;
/// Messages that a consumer without a limit takes at a time, if the queue has others.
const PART_MESSAGES_SHARED: u32 = 10;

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
}

impl ExchangeKind {
    /// All of them.
    pub const ALL: [ExchangeKind; 4] =
        [ExchangeKind::Direct, ExchangeKind::Fanout, ExchangeKind::Topic, ExchangeKind::Headers];

    /// Its name in the protocol.
    pub fn name(self) -> &'static str {
        match self {
            ExchangeKind::Direct => "direct",
            ExchangeKind::Fanout => "fanout",
            ExchangeKind::Topic => "topic",
            ExchangeKind::Headers => "headers",
        }
    }

    /// The kind with this name.
    pub fn of(name: &[u8]) -> Option<ExchangeKind> {
        Self::ALL.into_iter().find(|kind| kind.name().as_bytes() == name)
    }
}

/// What a binding leads to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// A queue.
    Queue(Name),
    /// Another exchange.
    Exchange(Name),
}

/// A binding of an exchange.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Binding {
    /// The key or the pattern.
    pub key: Name,
    /// Where messages go.
    pub target: Target,
    /// Its arguments, as the bytes of a table.
    pub arguments: Box<[u8]>,
}

/// An exchange.
#[derive(Clone, Debug)]
pub struct Exchange {
    /// How it chooses.
    pub kind: ExchangeKind,
    /// It is there after a restart.
    pub is_durable: bool,
    /// It goes with its last binding.
    pub is_auto_delete: bool,
    /// Only other exchanges send to it.
    pub is_internal: bool,
    /// Its arguments, as the bytes of a table.
    pub arguments: Box<[u8]>,
    /// Its bindings.
    pub bindings: BTreeSet<Binding>,
    /// Routes that it remembers, by key.
    pub routes: HashMap<Box<[u8]>, Route>,
}

impl Exchange {
    /// An exchange without bindings.
    pub fn new(kind: ExchangeKind, arguments: &[u8]) -> Exchange {
        let (bindings, routes) = Default::default();
        let (is_durable, is_auto_delete, is_internal) = (true, false, false);
        Exchange { kind, is_durable, is_auto_delete, is_internal, arguments: arguments.into(), bindings, routes }
    }

    /// The exchange that gets what no binding wants.
    fn alternate(&self) -> Option<&[u8]> {
        // Through the default exchange, messages would reach queues of others.
        Table::of(&self.arguments).ok()?.find(b"alternate-exchange")?.as_text().filter(|name| !name.is_empty())
    }
}

/// A consumer of a queue.
#[derive(Clone)]
pub struct Consumer {
    /// The connection.
    pub client: u64,
    /// Its channel.
    pub channel: u16,
    /// The name of the consumer there.
    pub tag: Name,
    /// Nobody else may consume.
    pub is_exclusive: bool,
    /// Its messages need no acknowledgement.
    pub no_ack: bool,
    /// How many messages it takes before it acknowledges one.
    pub prefetch: u32,
    /// While consumers with a higher priority may have messages, it gets none.
    pub priority: i32,
    /// It may have messages now.
    pub has_credit: bool,
    /// Reaches the connection.
    pub mailbox: Arc<Mailbox>,
}

impl Consumer {
    /// Has the connection look again what the consumer may have.
    fn awake(&self) {
        self.mailbox.put(Note::Awake { channel: self.channel });
    }
}

/// A queue that was declared.
#[derive(Clone)]
pub struct Queue {
    /// It is there after a restart.
    pub is_durable: bool,
    /// It goes with its last consumer.
    pub is_auto_delete: bool,
    /// The connection that has it for itself, and with which it goes.
    pub owner: Option<u64>,
    /// Its arguments, as the bytes of a table.
    pub arguments: Box<[u8]>,
    /// What the arguments mean.
    pub policy: Arc<Policy>,
    /// Its consumers, in the order in which they came.
    pub consumers: Vec<Consumer>,
    /// When somebody last wanted something of it.
    pub used_at: Instant,
    /// A consumer with a priority was there.
    has_priorities: bool,
}

impl Queue {
    /// A queue without consumers.
    pub fn new(kept: KeptQueue, owner: Option<u64>, policy: Policy) -> Queue {
        let KeptQueue { is_durable, is_auto_delete, arguments, .. } = kept;
        let (policy, consumers, used_at) = (Arc::new(policy), Vec::new(), Instant::now());
        Queue { is_durable, is_auto_delete, owner, arguments, policy, consumers, used_at, has_priorities: false }
    }

    /// When it is deleted, unless somebody uses it before. `None` if it may stay, or has consumers.
    pub fn unused_until(&self) -> Option<Instant> {
        self.policy.expires.filter(|_| self.consumers.is_empty()).map(|limit| self.used_at + limit)
    }

    /// Adds a consumer.
    pub fn add_consumer(&mut self, consumer: Consumer) {
        self.used_at = Instant::now();
        self.has_priorities |= consumer.priority != 0;
        self.consumers.push(consumer);
        if self.has_priorities {
            self.consumers.iter().for_each(Consumer::awake);
        }
    }

    /// Removes a consumer. Returns whether it was the last one.
    pub fn remove_consumer(&mut self, is_it: impl Fn(&Consumer) -> bool) -> bool {
        let before = self.consumers.len();
        self.consumers.retain(|one| !is_it(one));
        self.used_at = Instant::now();
        if self.has_priorities {
            self.consumers.iter().for_each(Consumer::awake);
        } else if self.policy.has_single_consumer
            && let Some(next) = self.consumers.first()
        {
            next.awake();
        }
        self.consumers.is_empty() && before != 0
    }

    /// Notes whether a consumer may have messages. If that is new, those with a lower priority look again.
    pub fn note_credit(&mut self, has_credit: bool, is_it: impl Fn(&Consumer) -> bool) {
        if !self.has_priorities {
            return;
        }
        let Some(consumer) = self.consumers.iter_mut().find(|one| is_it(one) && one.has_credit != has_credit) else {
            return;
        };
        consumer.has_credit = has_credit;
        let priority = consumer.priority;
        self.consumers.iter().filter(|other| other.priority < priority).for_each(Consumer::awake);
    }

    /// How many messages a consumer may take at a time.
    pub fn part_max(&self, is_it: impl Fn(&Consumer) -> bool) -> u32 {
        if self.policy.has_single_consumer && !self.consumers.first().is_some_and(&is_it) {
            return 0;
        }
        if self.has_priorities {
            let Some(own) = self.consumers.iter().find(|one| is_it(one)) else { return 0 };
            if self.consumers.iter().any(|other| own.priority < other.priority && other.has_credit) {
                return 0;
            }
        }
        if self.consumers.len() < 2 { u32::MAX } else { PART_MESSAGES_SHARED }
    }
}

/// A queue that gets a message.
#[derive(Clone, Debug)]
pub struct Routed {
    /// Its name.
    pub queue: Name,
    /// What its arguments mean.
    pub policy: Arc<Policy>,
}

/// The queues that get a message.
pub type Route = Arc<[Routed]>;

/// See the module's text.
#[derive(Default)]
pub struct Topology {
    /// By name. The default exchange, which has none, is not among them.
    pub exchanges: BTreeMap<Name, Exchange>,
    /// By name.
    pub queues: HashMap<Name, Queue>,
    /// What holds for queues by their names. After a change, call [`Topology::apply_rules`].
    pub rules: Rules,
    default_routes: HashMap<Box<[u8]>, Route>,
    /// The queues that belong to one connection, by its number.
    owned: HashMap<u64, HashSet<Name>>,
}

/// The exchanges that are always there.
const GIVEN: [(&str, ExchangeKind); 6] = [
    ("amq.direct", ExchangeKind::Direct),
    ("amq.fanout", ExchangeKind::Fanout),
    ("amq.headers", ExchangeKind::Headers),
    ("amq.match", ExchangeKind::Headers),
    ("amq.rabbitmq.trace", ExchangeKind::Topic),
    ("amq.topic", ExchangeKind::Topic),
];

impl Topology {
    /// What a virtual host has from the beginning.
    pub fn new() -> Topology {
        let given = GIVEN.iter().map(|(name, kind)| {
            let is_internal = *name == "amq.rabbitmq.trace";
            (name.as_bytes().into(), Exchange { is_internal, ..Exchange::new(*kind, b"") })
        });
        Topology { exchanges: given.collect(), ..Topology::default() }
    }

    /// Whether anything was declared.
    pub fn is_used(&self) -> bool {
        !self.queues.is_empty() || self.exchanges.len() != GIVEN.len()
    }

    /// Forgets all routes, because something has changed.
    pub fn forget_routes(&mut self) {
        self.default_routes.clear();
        self.exchanges.values_mut().for_each(|exchange| exchange.routes.clear());
    }

    /// The queues that get a message. `None` if there is no such exchange.
    pub fn route(&mut self, exchange: &[u8], key: &[u8], headers: Option<&Table<'_>>) -> Option<Route> {
        let remembered = if exchange.is_empty() {
            self.default_routes.get(key)
        } else {
            self.exchanges.get(exchange)?.routes.get(key)
        };
        if let Some(route) = remembered {
            return Some(Arc::clone(route));
        }
        let (names, depends) = self.find_queues(exchange, key, headers);
        let routed = |queue: Name| Some(Routed { policy: Arc::clone(&self.queues.get(&queue)?.policy), queue });
        let route: Route = names.into_iter().filter_map(routed).collect();
        if !depends {
            let routes = match self.exchanges.get_mut(exchange) {
                Some(exchange) => &mut exchange.routes,
                None => &mut self.default_routes,
            };
            if ROUTES_MAX <= routes.len() {
                routes.clear();
            }
            routes.insert(key.into(), Arc::clone(&route));
        }
        Some(route)
    }

    /// The queues that get a message, and whether that depends on its headers.
    fn find_queues(&self, exchange: &[u8], key: &[u8], headers: Option<&Table<'_>>) -> (BTreeSet<Name>, bool) {
        let (mut queues, mut depends) = (BTreeSet::new(), false);
        // Not a recursion: clients may bind thousands of exchanges in a row.
        let (mut visited, mut open) = (HashSet::<Name>::new(), vec![Name::from(exchange)]);
        while let Some(name) = open.pop() {
            if name.is_empty() {
                queues.extend(self.queues.get_key_value(key).map(|(name, _)| Arc::clone(name)));
                continue;
            }
            let Some(exchange) = self.exchanges.get(&name) else { continue };
            if !visited.insert(name) {
                continue;
            }
            let mut is_wanted = false;
            let mut follow = |binding: &Binding| {
                is_wanted = true;
                match &binding.target {
                    Target::Queue(queue) => _ = queues.insert(Arc::clone(queue)),
                    Target::Exchange(next) => open.push(Arc::clone(next)),
                }
            };
            match exchange.kind {
                ExchangeKind::Fanout => exchange.bindings.iter().for_each(&mut follow),
                ExchangeKind::Direct => {
                    // Bindings are sorted by their key. No target is less than a queue without a name.
                    let first = Binding { key: key.into(), target: Target::Queue([][..].into()), arguments: [].into() };
                    let same = exchange.bindings.range(first..).take_while(|binding| *binding.key == *key);
                    same.for_each(&mut follow);
                }
                ExchangeKind::Topic => {
                    exchange.bindings.iter().filter(|binding| matches_topic(&binding.key, key)).for_each(&mut follow);
                }
                ExchangeKind::Headers => {
                    let matching = exchange.bindings.iter().filter(|one| matches_headers(&one.arguments, headers));
                    matching.for_each(&mut follow);
                    depends = true;
                }
            }
            if !is_wanted && let Some(alternate) = exchange.alternate() {
                open.push(alternate.into());
            }
        }
        (queues, depends)
    }

    /// Whether a message in these queues can be dead-lettered to the default exchange with `key` as its routing key.
    pub fn dead_letters_to_default(&mut self, route: &[Routed], key: &[u8], headers: Option<&Table<'_>>) -> bool {
        let keeping_key =
            |one: &Routed| one.policy.dead_letters_to.clone().filter(|_| one.policy.dead_letter_key.is_none());
        let (mut open, mut visited) = (route.iter().filter_map(keeping_key).collect::<Vec<Name>>(), HashSet::new());
        while let Some(exchange) = open.pop() {
            if exchange.is_empty() {
                return true;
            }
            if visited.insert(Arc::clone(&exchange)) {
                open.extend(self.route(&exchange, key, headers).unwrap_or_default().iter().filter_map(keeping_key));
            }
        }
        false
    }

    /// Adds a queue.
    pub fn add_queue(&mut self, name: &Name, mut queue: Queue) {
        if self.rules.of_queue(name).is_some() {
            queue.policy = Arc::new(self.rules.policy_of(name, &queue.arguments));
        }
        if let Some(owner) = queue.owner {
            self.owned.entry(owner).or_default().insert(Arc::clone(name));
        }
        self.queues.insert(Arc::clone(name), queue);
        self.forget_routes();
    }

    /// Has each queue follow the rules as they are now. Returns those for which something else holds than before.
    pub fn apply_rules(&mut self) -> Vec<Name> {
        let mut changed = Vec::new();
        for (name, queue) in &mut self.queues {
            let policy = self.rules.policy_of(name, &queue.arguments);
            if *queue.policy != policy {
                queue.policy = Arc::new(policy);
                changed.push(Arc::clone(name));
            }
        }
        self.forget_routes();
        changed
    }

    /// The queues that belong to a connection.
    pub fn owned_by(&self, client: u64) -> Vec<Name> {
        self.owned.get(&client).into_iter().flatten().cloned().collect()
    }

    /// Removes a queue and the bindings to it.
    pub fn remove_queue(&mut self, name: &[u8]) -> Option<Queue> {
        let queue = self.queues.remove(name)?;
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
        self.remove_bindings_to(&Target::Exchange(name.into()));
    }

    /// The bindings that are removed with a queue or an exchange, each with its source.
    pub fn bindings_of(&self, target: &Target) -> Vec<(Name, Binding)> {
        let all =
            self.exchanges.iter().flat_map(|(name, exchange)| exchange.bindings.iter().map(move |one| (name, one)));
        let is_source = |source: &Name| matches!(target, Target::Exchange(name) if name == source);
        let affected = all.filter(|(source, binding)| binding.target == *target || is_source(source));
        affected.map(|(source, binding)| (Arc::clone(source), binding.clone())).collect()
    }

    fn remove_bindings_to(&mut self, target: &Target) {
        for exchange in self.exchanges.values_mut() {
            exchange.bindings.retain(|binding| binding.target != *target);
        }
        self.forget_routes();
    }
}

/// Whether a pattern of words matches a key: `*` is one word, `#` any number of them.
fn matches_topic(pattern: &[u8], key: &[u8]) -> bool {
    fn words(text: &[u8]) -> Vec<&[u8]> {
        if text.is_empty() { Vec::new() } else { text.split(|byte| *byte == b'.').collect() }
    }
    let (pattern, key) = (words(pattern), words(key));
    // As with `*` in file names: the last `#` may take one more word whenever the rest does not fit.
    let (mut at, mut word, mut again) = (0, 0, None);
    while word < key.len() {
        match pattern.get(at) {
            Some(&b"#") => {
                again = Some((at, word));
                at += 1;
            }
            Some(&part) if part == b"*" || part == key[word] => (at, word) = (at + 1, word + 1),
            _ => {
                let Some((hash, taken)) = again else { return false };
                again = Some((hash, taken + 1));
                (at, word) = (hash + 1, taken + 1);
            }
        }
    }
    pattern[at..].iter().all(|part| *part == b"#")
}

/// Whether a message has the headers that a binding asks for.
fn matches_headers(arguments: &[u8], headers: Option<&Table<'_>>) -> bool {
    let Ok(arguments) = Table::of(arguments) else { return false };
    let how = arguments.find(b"x-match").and_then(|value| value.as_text()).unwrap_or(b"all");
    let counts_x = how.ends_with(b"-with-x");
    let mut wanted = arguments.iter().filter(|(name, _)| *name != b"x-match" && (counts_x || !name.starts_with(b"x-")));
    let has = |(name, value): (&[u8], FieldValue<'_>)| {
        let found = headers.and_then(|headers| headers.find(name));
        found.is_some_and(|found| value == FieldValue::Void || value.is_same(&found))
    };
    if how.starts_with(b"any") { wanted.any(has) } else { wanted.all(has) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::amqp::fields::put_entry;

    #[test]
    fn topics_match_words() {
        for (pattern, key, expected) in [
            ("a.b", "a.b", true),
            ("a.*", "a.b", true),
            ("a.*", "a", false),
            ("a.*", "a.b.c", false),
            ("#", "", true),
            ("#", "a.b.c", true),
            ("a.#", "a", true),
            ("a.#.c", "a.b.c.c", true),
            ("a.#.c", "a.b.c.d", false),
            ("#.b.#", "a.b.c", true),
            ("*.#.*", "a", false),
            ("*.#.*", "a.b", true),
            ("*", "", false),
            ("", "", true),
            ("a..b", "a..b", true),
            ("a.*.b", "a..b", true),
        ] {
            assert_eq!(matches_topic(pattern.as_bytes(), key.as_bytes()), expected, "{pattern} {key}");
        }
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
        let kept = KeptQueue { is_durable, is_auto_delete, is_exclusive, arguments: [].into() };
        Queue::new(kept, owner, Policy::default())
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
        assert_eq!(names(topology.route(&name(99_999), b"", None)), ["q"]);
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
        let is = |client: u64| move |one: &Consumer| one.client == client;
        for (client, priority) in [(1, 0), (2, 10), (3, -1)] {
            queue.add_consumer(Consumer {
                client,
                channel: 1,
                tag: b"c"[..].into(),
                is_exclusive: false,
                no_ack: false,
                prefetch: 1,
                priority,
                has_credit: true,
                mailbox: Arc::default(),
            });
        }
        let may = |queue: &Queue| [1, 2, 3].map(|client| queue.part_max(is(client)) != 0);
        assert_eq!(may(&queue), [false, true, false]);
        queue.note_credit(false, is(2));
        assert_eq!(may(&queue), [true, true, false]);
        queue.note_credit(false, is(1));
        assert_eq!(may(&queue), [true, true, true]);
        queue.note_credit(true, is(2));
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
        assert_eq!(names(topology.route(b"amq.direct", b"k", None)), ["p", "q"]);
        assert!(names(topology.route(b"amq.direct", b"other", None)).is_empty());
        assert_eq!(names(topology.route(b"", b"p", None)), ["p"]);
        assert!(topology.route(b"none", b"k", None).is_none());
        assert_eq!(topology.bindings_of(&Target::Queue(b"q"[..].into())).len(), 2);
        assert!(topology.remove_queue(b"q").is_some());
        assert_eq!(names(topology.route(b"amq.direct", b"k", None)), ["p"]);
    }
}
