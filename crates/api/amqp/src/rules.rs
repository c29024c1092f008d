//! Policies of the management API: what holds for all queues whose names match a pattern. (`policy.rs` is what holds for one
//! queue.)
//!
//! Of several that match, the one with the highest priority holds, and nothing of the others.

use crate::policy::Policy;
use crate::refusal::Refusal;
use crate::topology::Name;
use regex::bytes::{Regex, RegexBuilder};
use std::collections::BTreeMap;
use wire::amqp::fields::put_entry;
use wire::amqp::{FieldValue, Table};

/// Memory that one pattern may need.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// What a rule may say.
const KNOWN: [&[u8]; 8] = [
    b"message-ttl",
    b"expires",
    b"max-length",
    b"max-length-bytes",
    b"overflow",
    b"dead-letter-exchange",
    b"dead-letter-routing-key",
    b"delivery-limit",
];

/// To what a rule applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum AppliesTo {
    /// Queues and exchanges.
    All = 0,
    /// Queues.
    Queues = 1,
    /// Exchanges, for which no rule does anything here.
    Exchanges = 2,
}

impl AppliesTo {
    /// All of them.
    pub const ALL: [AppliesTo; 3] = [AppliesTo::All, AppliesTo::Queues, AppliesTo::Exchanges];

    /// Its name in the API.
    pub fn name(self) -> &'static str {
        match self {
            AppliesTo::All => "all",
            AppliesTo::Queues => "queues",
            AppliesTo::Exchanges => "exchanges",
        }
    }
}

/// See the module's text.
#[derive(Clone, Debug)]
pub struct Rule {
    /// What names must match.
    pub pattern: String,
    /// To what it applies.
    pub applies_to: AppliesTo,
    /// Rules with a higher one go first.
    pub priority: i64,
    /// What holds, as the bytes of a table, with the API's names.
    pub definition: Box<[u8]>,
    regex: Regex,
    policy: Policy,
}

impl Rule {
    /// Checks a rule.
    ///
    /// # Errors
    /// The pattern cannot be read, or the definition has something that the server does not do.
    pub fn new(pattern: &str, applies_to: AppliesTo, priority: i64, definition: &Table<'_>) -> Result<Rule, Refusal> {
        let regex = RegexBuilder::new(pattern).unicode(false).size_limit(PATTERN_BYTES_MAX).build();
        let regex = regex.map_err(|error| Refusal::precondition_failed(format_args!("invalid pattern: {error}")))?;
        let mut arguments = Vec::new();
        for (name, value) in definition.iter() {
            if KNOWN.contains(&name) {
                put_entry(&mut arguments, &[b"x-", name].concat(), &value);
            // How RabbitMQ keeps a queue, and on which nodes: here, every node has every queue.
            } else if !name.starts_with(b"ha-") && !name.starts_with(b"queue-") {
                let name = String::from_utf8_lossy(name);
                return Err(Refusal::precondition_failed(format_args!("a policy cannot set '{name}' here")));
            }
        }
        let policy = Policy::read(&Table::of(&arguments).unwrap_or_default(), pattern, "")?;
        let (pattern, definition) = (pattern.to_owned(), definition.as_bytes().into());
        Ok(Rule { pattern, applies_to, priority, definition, regex, policy })
    }
}

/// The rules of a virtual host, by name.
#[derive(Clone, Debug, Default)]
pub struct Rules(pub BTreeMap<Name, Rule>);

impl Rules {
    /// The rule that holds for a queue, and its name.
    pub fn of_queue(&self, queue: &[u8]) -> Option<(&Name, &Rule)> {
        let matches = |rule: &Rule| rule.applies_to != AppliesTo::Exchanges && rule.regex.is_match(queue);
        self.0.iter().filter(|(_, rule)| matches(rule)).max_by_key(|(_, rule)| rule.priority)
    }

    /// What holds for a queue that was declared with these arguments.
    pub fn policy_of(&self, queue: &[u8], arguments: &[u8]) -> Policy {
        let own = Table::of(arguments).ok().and_then(|table| Policy::read(&table, "", "").ok()).unwrap_or_default();
        match self.of_queue(queue) {
            Some((_, rule)) => own.with(&rule.policy),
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

    fn rule(pattern: &str, priority: i64, entries: &[(&str, FieldValue<'_>)]) -> Rule {
        let bytes = definition(entries);
        Rule::new(pattern, AppliesTo::All, priority, &Table::of(&bytes).expect("a table")).expect("a rule")
    }

    #[test]
    fn the_rule_with_the_highest_priority_holds_alone() {
        let mut rules = Rules::default();
        let ttl = |ms| ("message-ttl", FieldValue::Int(b'l', ms));
        rules.0.insert(b"a"[..].into(), rule(".*", 0, &[ttl(5), ("max-length", FieldValue::Int(b'l', 7))]));
        rules.0.insert(b"b"[..].into(), rule("^mail", 1, &[ttl(9), ("ha-mode", FieldValue::Text(b"all"))]));
        let of = |queue: &[u8], arguments: &[u8]| {
            let policy = rules.policy_of(queue, arguments);
            (policy.ttl_ms, policy.length_max)
        };
        assert_eq!(of(b"mail", b""), (Some(9), None));
        assert_eq!(of(b"other", b""), (Some(5), Some(7)));
        // Of both numbers, the smaller one holds.
        let own =
            definition(&[("x-message-ttl", FieldValue::Int(b'l', 3)), ("x-max-length", FieldValue::Int(b'l', 9))]);
        assert_eq!(of(b"other", &own), (Some(3), Some(7)));
        assert!(Rule::new("(", AppliesTo::All, 0, &Table::default()).is_err());
        let unknown = definition(&[("alternate-exchange", FieldValue::Text(b"a"))]);
        assert!(Rule::new("a", AppliesTo::All, 0, &Table::of(&unknown).expect("a table")).is_err());
    }
}
