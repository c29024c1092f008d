//! RabbitMQ's tags and permissions of a user, as RabbitMQ has them, and the rules that store them.
//!
//! ```text
//! amqp-tags=[TAG,…]
//! amqp-permission=VHOST,CONFIGURE,WRITE,READ      the last three are regular expressions for names
//! amqp-topic=VHOST,EXCHANGE,WRITE,READ            the last two are regular expressions for routing keys
//! ```
//!
//! Each field is percent-encoded, so a rule has no white space, quote or parenthesis. Releases without the feature
//! `amqp-permissions` cannot read these rules.
//!
//! Deliberately not here: matching the expressions (`api_amqp::access::grants`). These rules allow no command.

use std::collections::BTreeMap;

/// The beginning of each of these rules.
pub const AMQP_RULE_PREFIX: &[u8] = b"amqp-";

/// The tags that have an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tag {
    /// Use the management API.
    Management,
    /// Also set policies.
    Policymaker,
    /// Also see all connections, virtual hosts and nodes.
    Monitoring,
    /// All of these, and manage virtual hosts and users.
    Administrator,
    /// Publish with any `user_id`.
    Impersonator,
}

/// The permissions in one virtual host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VhostGrant {
    /// The names that the user may declare and delete.
    pub configure: String,
    /// The names that it may publish and bind to.
    pub write: String,
    /// The names that it may consume, purge and bind from.
    pub read: String,
}

/// The routing keys that a user may use with one topic exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicGrant {
    /// Those of messages.
    pub write: String,
    /// Those of bindings.
    pub read: String,
}

/// What RabbitMQ stores about a user, except its password.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AmqpGrants {
    /// `None` unless the management API has created the user, or replaced its password.
    pub tags: Option<Vec<String>>,
    /// By virtual host.
    pub permissions: BTreeMap<String, VhostGrant>,
    /// By virtual host and exchange.
    pub topics: BTreeMap<String, BTreeMap<String, TopicGrant>>,
}

impl AmqpGrants {
    /// Whether the user has a tag, or one that includes it.
    pub fn has(&self, tag: Tag) -> bool {
        let names: &[&str] = match tag {
            Tag::Management => &["management", "policymaker", "monitoring", "administrator"],
            Tag::Policymaker => &["policymaker", "administrator"],
            Tag::Monitoring => &["monitoring", "administrator"],
            Tag::Administrator => &["administrator"],
            Tag::Impersonator => &["impersonator"],
        };
        self.tags.iter().flatten().any(|own| names.contains(&own.as_str()))
    }

    /// Applies one rule. Returns `None` if it is malformed.
    pub fn apply(&mut self, rule: &[u8]) -> Option<()> {
        let (kind, fields) = str::from_utf8(rule.strip_prefix(AMQP_RULE_PREFIX)?).ok()?.split_once('=')?;
        let mut fields: Vec<String> = fields.split(',').map(decode).collect::<Option<_>>()?;
        if kind == "tags" {
            fields.retain(|tag| !tag.is_empty());
            self.tags = Some(fields);
            return Some(());
        }
        let [vhost, second, write, read]: [String; 4] = fields.try_into().ok()?;
        match kind {
            "permission" => _ = self.permissions.insert(vhost, VhostGrant { configure: second, write, read }),
            "topic" => _ = self.topics.entry(vhost).or_default().insert(second, TopicGrant { write, read }),
            _ => return None,
        }
        Some(())
    }

    /// The rules that give these tags and permissions.
    pub fn rules(&self) -> Vec<String> {
        let mut rules: Vec<String> = self.tags.iter().map(|tags| rule("tags", tags)).collect();
        for (vhost, VhostGrant { configure, write, read }) in &self.permissions {
            rules.push(rule("permission", [vhost, configure, write, read]));
        }
        for (vhost, exchanges) in &self.topics {
            for (exchange, TopicGrant { write, read }) in exchanges {
                rules.push(rule("topic", [vhost, exchange, write, read]));
            }
        }
        rules
    }
}

fn rule<'f>(kind: &str, fields: impl IntoIterator<Item = &'f String>) -> String {
    let fields: Vec<String> = fields.into_iter().map(|field| encode(field)).collect();
    format!("amqp-{kind}={}", fields.join(","))
}

fn encode(field: &str) -> String {
    let mut encoded = String::new();
    for byte in field.bytes() {
        if byte.is_ascii_graphic() && !b"%,()\"'".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push('%');
            encoded.push_str(&base::hex::encode(&[byte]));
        }
    }
    encoded
}

fn decode(field: &str) -> Option<String> {
    let mut parts = field.as_bytes().split(|byte| *byte == b'%');
    let mut decoded = parts.next()?.to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        decoded.extend(base::hex::decode(digits)?);
        decoded.extend_from_slice(rest);
    }
    String::from_utf8(decoded).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_survives_as_single_words() {
        let odd = || "^(a|b) ,%\"ü\n\0$".to_owned();
        let grants = AmqpGrants {
            tags: Some(vec![odd(), "monitoring".to_owned()]),
            permissions: [(odd(), VhostGrant { configure: String::new(), write: odd(), read: ".*".to_owned() })].into(),
            topics: [(odd(), [(odd(), TopicGrant { write: odd(), read: String::new() })].into())].into(),
        };
        let mut read_back = AmqpGrants::default();
        for rule in grants.rules() {
            assert!(rule.bytes().all(|byte| byte.is_ascii_graphic() && !b"()".contains(&byte)), "{rule}");
            assert_eq!(read_back.apply(rule.as_bytes()), Some(()));
        }
        assert_eq!(read_back, grants);
        assert!(grants.has(Tag::Management) && !grants.has(Tag::Policymaker));
    }

    #[test]
    fn a_malformed_rule_changes_nothing() {
        let mut grants = AmqpGrants::default();
        for rule in ["amqp-tags", "amqp-tags=%4", "amqp-tags=%ff", "amqp-permission=/,a,b", "amqp-other=a,b,c,d"] {
            assert_eq!(grants.apply(rule.as_bytes()), None, "{rule}");
        }
        assert_eq!(grants, AmqpGrants::default());
    }
}
