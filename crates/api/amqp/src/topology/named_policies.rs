//! Named policies of the management API, which apply to the queues and exchanges whose names match a pattern.
//! `policy.rs` has the effective settings of one queue.
//!
//! If several policies match, only the one with the highest priority applies, even if it has no key for that kind of
//! resource. No policy applies to the default exchange.

use crate::names::Name;
use crate::pattern::{MATCH_TIME, MatchBudget, Pattern};
use crate::refusal::Refusal;
use crate::topology::policy::{Policy, is_at_least_once, is_unlimited};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Instant;
use wire::amqp::fields::put_entry;
use wire::amqp::{FieldValue, Table};

/// The only key of a definition that affects exchanges.
const ALTERNATE_EXCHANGE: &[u8] = b"alternate-exchange";
/// The keys of a definition that affect queues.
const QUEUE_KEYS: [&[u8]; 10] = [
    b"message-ttl",
    b"expires",
    b"max-length",
    b"max-length-bytes",
    b"overflow",
    b"dead-letter-exchange",
    b"dead-letter-routing-key",
    b"dead-letter-strategy",
    b"delivery-limit",
    b"consumer-timeout",
];

/// The kinds of resources to which a policy applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum AppliesTo {
    /// Queues and exchanges.
    All = 0,
    /// Queues.
    Queues = 1,
    /// Exchanges.
    Exchanges = 2,
    /// Queues that were not declared as quorum queues.
    ClassicQueues = 3,
    /// Queues that were declared as quorum queues.
    QuorumQueues = 4,
}

impl AppliesTo {
    /// All of them.
    pub const ALL: [AppliesTo; 5] =
        [AppliesTo::All, AppliesTo::Queues, AppliesTo::Exchanges, AppliesTo::ClassicQueues, AppliesTo::QuorumQueues];

    /// Its name in the API.
    pub fn name(self) -> &'static str {
        match self {
            AppliesTo::All => "all",
            AppliesTo::Queues => "queues",
            AppliesTo::Exchanges => "exchanges",
            AppliesTo::ClassicQueues => "classic_queues",
            AppliesTo::QuorumQueues => "quorum_queues",
        }
    }
}

/// A set of settings, with the pattern that selects the queues and exchanges.
#[derive(Clone, Debug)]
pub struct NamedPolicy {
    /// The regular expression that names must match.
    pub pattern: String,
    /// The kinds of resources to which it applies.
    pub applies_to: AppliesTo,
    /// The policy with the highest priority takes precedence.
    pub priority: i64,
    /// The settings, as an encoded field table with the API's keys.
    pub definition: Box<[u8]>,
    regex: Pattern,
    /// The results for the declared names that were slow to match, so that each of them is matched only once.
    slow_matches: Arc<Mutex<HashMap<Name, bool>>>,
    policy: Policy,
    alternate_exchange: Option<Name>,
}

impl NamedPolicy {
    /// Validates and compiles a policy.
    ///
    /// # Errors
    /// The pattern is invalid, or the definition has an unsupported key.
    pub fn new(
        pattern: &str,
        applies_to: AppliesTo,
        priority: i64,
        definition: &Table<'_>,
    ) -> Result<NamedPolicy, Refusal> {
        let regex = Pattern::new(pattern, false)?;
        let (mut arguments, mut alternate_exchange) = (Vec::new(), None);
        for (name, value) in definition.iter() {
            if QUEUE_KEYS.contains(&name) {
                put_entry(&mut arguments, &[b"x-", name].concat(), &value);
            } else if name == ALTERNATE_EXCHANGE {
                // Through the default exchange, publishers could reach other users' queues.
                let exchange = value.as_text().filter(|name| !name.is_empty()).ok_or_else(|| {
                    Refusal::precondition_failed(
                        "alternate-exchange must name an exchange other than the default exchange",
                    )
                })?;
                alternate_exchange = Some(exchange.into());
            // RabbitMQ's storage and mirroring keys are ignored, because every node has every queue.
            } else if !name.starts_with(b"ha-") && !name.starts_with(b"queue-") {
                let name = String::from_utf8_lossy(name);
                return Err(Refusal::precondition_failed(format_args!("a policy cannot set '{name}' here")));
            }
        }
        if definition.find(b"dead-letter-strategy").is_some_and(|strategy| is_at_least_once(&strategy).is_none()) {
            return Err(Refusal::precondition_failed("dead-letter-strategy must be at-most-once or at-least-once"));
        }
        let policy = Policy::read(&Table::of(&arguments).unwrap_or_default(), pattern, "")?;
        if definition.find(b"consumer-timeout").is_some() && policy.consumer_timeout_ms.is_none() {
            return Err(Refusal::precondition_failed("consumer-timeout must be a positive number of milliseconds"));
        }
        let (pattern, definition) = (pattern.to_owned(), definition.as_bytes().into());
        let slow_matches = Arc::default();
        Ok(NamedPolicy { pattern, applies_to, priority, definition, regex, slow_matches, policy, alternate_exchange })
    }

    /// Refuses a pattern that takes longer for these names than `budget` allows.
    pub fn ensure_affordable(&self, names: &[impl AsRef<[u8]>], budget: &mut MatchBudget) -> Result<(), Refusal> {
        if matches!(self.regex, Pattern::Backtracking(_)) {
            budget::expect_work(names.len(), MATCH_TIME.as_nanos() as usize);
            for name in names {
                budget.is_match(&self.regex, name.as_ref())?;
            }
        }
        Ok(())
    }

    fn matches(&self, name: &[u8]) -> bool {
        if matches!(self.regex, Pattern::Linear(_)) {
            return self.regex.is_match(name);
        }
        if let Some(is_match) = self.slow_matches.lock().get(name) {
            return *is_match;
        }
        let begun = Instant::now();
        let is_match = self.regex.is_match(name);
        if MATCH_TIME < begun.elapsed() {
            self.slow_matches.lock().insert(name.into(), is_match);
        }
        is_match
    }

    /// Whether releases without the feature `amqp-permissions` would ignore the stored policy.
    pub fn needs_permissions(&self) -> bool {
        let delivery_limit = Table::of(&self.definition).unwrap_or_default().find(b"delivery-limit");
        self.policy.consumer_timeout_ms.is_some() || delivery_limit.is_some_and(|limit| is_unlimited(&limit))
    }

    /// Whether releases without the feature `amqp-extensions` would ignore the stored policy.
    pub fn needs_extensions(&self) -> bool {
        matches!(self.regex, Pattern::Backtracking(_)) || self.policy.is_at_least_once.is_some()
    }

    /// Whether releases without the feature `amqp-vhosts` would ignore the stored policy.
    pub fn needs_vhosts(&self) -> bool {
        self.alternate_exchange.is_some()
            || matches!(self.applies_to, AppliesTo::ClassicQueues | AppliesTo::QuorumQueues)
    }

    /// Whether it sends messages to another exchange.
    pub fn reroutes(&self) -> bool {
        self.alternate_exchange.is_some() || self.policy.dead_letter_exchange.is_some()
    }
}

/// The policies of a virtual host, by name.
#[derive(Clone, Debug, Default)]
pub struct NamedPolicies(pub BTreeMap<Name, NamedPolicy>);

impl NamedPolicies {
    /// The policy that applies to a queue, and its name.
    pub fn of_queue(&self, queue: &[u8], is_quorum: bool) -> Option<(&Name, &NamedPolicy)> {
        let of_type = if is_quorum { AppliesTo::QuorumQueues } else { AppliesTo::ClassicQueues };
        self.find(&[AppliesTo::All, AppliesTo::Queues, of_type], queue)
    }

    /// The policy that applies to an exchange, and its name.
    pub fn of_exchange(&self, exchange: &[u8]) -> Option<(&Name, &NamedPolicy)> {
        if exchange.is_empty() { None } else { self.find(&[AppliesTo::All, AppliesTo::Exchanges], exchange) }
    }

    /// The alternate exchange that a policy gives to an exchange.
    pub fn alternate_of(&self, exchange: &[u8]) -> Option<&[u8]> {
        self.of_exchange(exchange)?.1.alternate_exchange.as_deref()
    }

    /// Forgets the results for the name of a deleted queue or exchange.
    pub fn forget(&self, name: &[u8]) {
        for named_policy in self.0.values() {
            named_policy.slow_matches.lock().remove(name);
        }
    }

    fn find(&self, kinds: &[AppliesTo], name: &[u8]) -> Option<(&Name, &NamedPolicy)> {
        let matches =
            |named_policy: &NamedPolicy| kinds.contains(&named_policy.applies_to) && named_policy.matches(name);
        self.0
            .iter()
            .filter(|(_, named_policy)| matches(named_policy))
            .max_by_key(|(_, named_policy)| named_policy.priority)
    }

    /// The effective settings of a queue that was declared with these arguments.
    pub fn policy_of(&self, queue: &[u8], arguments: &[u8]) -> Policy {
        let own = Table::of(arguments).ok().and_then(|table| Policy::read(&table, "", "").ok()).unwrap_or_default();
        match self.of_queue(queue, own.is_quorum) {
            Some((_, named_policy)) => own.with(&named_policy.policy),
            None => own,
        }
    }
}

/// A definition from its names and values.
pub fn definition(entries: &[(&str, FieldValue<'_>)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (name, value) in entries {
        put_entry(&mut bytes, name.as_bytes(), value);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named_policy(pattern: &str, priority: i64, entries: &[(&str, FieldValue<'_>)]) -> NamedPolicy {
        let bytes = definition(entries);
        NamedPolicy::new(pattern, AppliesTo::All, priority, &Table::of(&bytes).expect("a table")).expect("a rule")
    }

    #[test]
    fn only_the_policy_with_the_highest_priority_applies() {
        let mut policies = NamedPolicies::default();
        let ttl = |ms| ("message-ttl", FieldValue::Int(b'l', ms));
        policies.0.insert(b"a"[..].into(), named_policy(".*", 0, &[ttl(5), ("max-length", FieldValue::Int(b'l', 7))]));
        policies.0.insert(b"b"[..].into(), named_policy("^mail", 1, &[ttl(9), ("ha-mode", FieldValue::Text(b"all"))]));
        let of = |queue: &[u8], arguments: &[u8]| {
            let policy = policies.policy_of(queue, arguments);
            (policy.ttl_ms, policy.length_max)
        };
        assert_eq!(of(b"mail", b""), (Some(9), None));
        assert_eq!(of(b"other", b""), (Some(5), Some(7)));
        // The smaller of two limits applies.
        let own =
            definition(&[("x-message-ttl", FieldValue::Int(b'l', 3)), ("x-max-length", FieldValue::Int(b'l', 9))]);
        assert_eq!(of(b"other", &own), (Some(3), Some(7)));
        assert!(NamedPolicy::new("(", AppliesTo::All, 0, &Table::default()).is_err());
        let unknown = definition(&[("federation-upstream", FieldValue::Text(b"a"))]);
        assert!(NamedPolicy::new("a", AppliesTo::All, 0, &Table::of(&unknown).expect("a table")).is_err());
    }
}
