//! The keys of named AMQP virtual hosts, and how key patterns match them.
//!
//! ```text
//! amq.vhost:HOST:NAME    the queue or exchange NAME; HOST contains no colon
//! ```
//!
//! Invariant: only `*` and the patterns that begin with `amq.vhost:` match such a key. Otherwise `amq.*` or `*.pidbox`,
//! which are meant for the virtual host `/`, would apply to every virtual host.

use base::glob::{Case, glob_matches};

/// The beginning of every key of a named virtual host. AMQP clients cannot declare names that begin with `amq.`.
pub const VHOST_PREFIX: &[u8] = b"amq.vhost:";

/// Splits a key after the colon that ends the name of its virtual host. For any other key, the first part is empty.
pub fn split_vhost(key: &[u8]) -> (&[u8], &[u8]) {
    let colon = key.strip_prefix(VHOST_PREFIX).and_then(|rest| rest.iter().position(|byte| *byte == b':'));
    key.split_at(colon.map_or(0, |colon| VHOST_PREFIX.len() + colon + 1))
}

/// Whether a key pattern matches a key.
pub(crate) fn pattern_matches(glob: &[u8], key: &[u8]) -> bool {
    glob_matches(glob, key, Case::Sensitive)
        && (!key.starts_with(VHOST_PREFIX) || glob == b"*" || glob.starts_with(VHOST_PREFIX))
}

/// The pattern for the names in one virtual host that a key pattern amounts to, if any. `prefix` begins the keys of
/// that host, and is empty for a numbered one.
pub fn pattern_in_vhost<'g>(glob: &'g [u8], prefix: &[u8]) -> Option<&'g [u8]> {
    if !glob.starts_with(VHOST_PREFIX) {
        return (prefix.is_empty() || glob == b"*").then_some(glob);
    }
    match split_vhost(glob) {
        (b"", _) => (glob.ends_with(b"*") && glob_matches(glob, prefix, Case::Sensitive)).then_some(b"*"),
        (hosts, names) => glob_matches(hosts, prefix, Case::Sensitive).then_some(names),
    }
}

/// The hash that stores the AMQP exchanges, queues, bindings and policies of a database. Key patterns treat it specially.
pub const TOPOLOGY_KEY: &[u8] = values::databases::TOPOLOGY_KEY;
