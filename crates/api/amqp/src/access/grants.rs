//! Matches names and routing keys against RabbitMQ's permissions, as RabbitMQ does.
//!
//! Users store the text of their regular expressions (`engine::acl::AmqpGrants`). All of them share one cache of compiled ones, so a
//! connection costs no memory for that.
//!
//! Invariant: an expression that is invalid, or that backtracks too much, matches nothing.
//!
//! Source: RabbitMQ's guide "Authentication, Authorisation, Access Control", and the behaviour of 4.2.5.

use crate::pattern::{MatchBudget, Pattern};
use crate::refusal::Refusal;
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

/// The name of the default exchange in permissions.
pub const DEFAULT_EXCHANGE: &[u8] = b"amq.default";
/// Compiled expressions in the cache.
const COMPILED_MAX: usize = 4096;

/// `None` stands for an invalid expression.
type Compiled = Option<Arc<Pattern>>;

static CACHE: LazyLock<RwLock<HashMap<Box<str>, Compiled>>> = LazyLock::new(RwLock::default);

fn compiled(regex: &str) -> Compiled {
    if let Some(pattern) = CACHE.read().get(regex) {
        return pattern.clone();
    }
    let pattern = Pattern::of_permission(regex).ok().map(Arc::new);
    let mut cache = CACHE.write();
    if COMPILED_MAX <= cache.len() {
        // The order of a hash table is random, so this drops a random half.
        let mut keeps = false;
        cache.retain(|_, _| {
            keeps = !keeps;
            keeps
        });
    }
    cache.insert(regex.into(), pattern.clone());
    pattern
}

/// Refuses the regular expression of a permission if it is invalid.
pub fn validate(regex: &str) -> Result<(), Refusal> {
    Pattern::of_permission(&expanded(regex, "user", "vhost")).map(drop)
}

fn expanded(regex: &str, user: &str, vhost: &str) -> String {
    regex.replace("{username}", &regex::escape(user)).replace("{vhost}", &regex::escape(vhost))
}

/// Whether a permission matches a part of a name. An empty one stands for `^$`.
pub fn matches(regex: &str, name: &[u8]) -> bool {
    match regex {
        ".*" => true,
        "" | "^$" => name.is_empty(),
        _ => compiled(regex).is_some_and(|pattern| pattern.is_match(name)),
    }
}

/// Whether a topic permission matches all of these routing keys. `{username}` and `{vhost}` in it stand for these names.
pub fn matches_topic(regex: &str, user: &str, vhost: &str, keys: &[&[u8]]) -> bool {
    let regex = expanded(if regex.is_empty() { "^$" } else { regex }, user, vhost);
    let mut budget = MatchBudget::default();
    compiled(&regex).is_some_and(|pattern| keys.iter().all(|key| budget.is_match(&pattern, key) == Ok(true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_mean_what_they_mean_in_pcre() {
        for (regex, name, expected) in [
            ("", "q", false),
            ("der", "orders", true),
            ("^(?!secret)", "secret.a", false),
            ("^(?!secret)", "open", true),
            ("^.*+x", "x", false),
            ("(", "(", false),
        ] {
            assert_eq!(matches(regex, name.as_bytes()), expected, "{regex} {name}");
        }
    }

    #[test]
    fn a_name_in_a_topic_permission_is_taken_literally() {
        assert!(matches_topic("^{vhost}-{username}$", "a.b", "/", &[b"/-a.b"]));
        assert!(!matches_topic("^{vhost}-{username}$", "a.b", "/", &[b"/-a.b", b"/-axb"]));
    }
}
