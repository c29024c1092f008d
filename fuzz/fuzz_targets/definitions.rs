//! Any bytes are RabbitMQ definitions or are refused. The ACL rules that an import plans for a user allow only AMQP commands,
//! only in the virtual hosts that the file names, and a second import changes nothing.
//!
//! The source files are included directly, because their crates would take minutes to compile.
#![no_main]
#![allow(dead_code, reason = "the included files have more than this target needs")]

extern crate self as engine;

#[path = "../../crates/engine/src"]
mod acl {
    #[path = "catalog/amqp.rs"]
    mod amqp;
    #[path = "formats/vhosts.rs"]
    mod vhosts;

    pub use amqp::{AmqpGrants, TopicGrant, VhostGrant};
    pub use values::databases::TOPOLOGY_KEY;
    pub use vhosts::{VHOST_PREFIX, split_vhost};
}

#[path = "../../crates/api/http/src/rabbitmq/definitions"]
mod definitions {
    pub mod file;
    pub mod globs;
    pub mod rules;
}

use definitions::file::{self, Report};
use definitions::globs::{self, Glob};
use definitions::rules::{self, Change, Entries, Scope};
use libfuzzer_sys::fuzz_target;
use serde_json::Value as Json;

const COMMANDS: [&str; 6] = ["-@all", "+amqp|take", "+amqp|read", "+amqp|publish", "+qstat", "+qpurge"];

fn scope_of(permission: &Json) -> Result<Scope, String> {
    let name = permission["vhost"].as_str().unwrap_or_default();
    let (prefix, db) = match name {
        "/" => (String::new(), 0),
        "1" => (String::new(), 1),
        "shop" | "mail" => (format!("amq.vhost:{name}:"), 0),
        _ => return Err("no such vhost".to_owned()),
    };
    Ok(Scope { name: name.to_owned(), prefix, db })
}

/// The selectors after an import, sorted. `None` if the user is skipped.
fn plan(name: &str, description: Option<&str>, entries: &Entries<'_>) -> Option<Vec<String>> {
    let mut change = Change::begin(name, description).ok()?;
    change.grants = Some(acl::AmqpGrants::default());
    change.apply(entries, true, scope_of, &mut Report::default());
    let mut selectors: Vec<String> = change.rules().into_iter().filter(|rule| rule.starts_with('(')).collect();
    selectors.sort();
    Some(selectors)
}

fn check_selector(selector: &str, scopes: &[Scope]) {
    let inside = &selector[1..selector.len() - 1];
    assert!(inside.bytes().all(|byte| byte == b' ' || (byte.is_ascii_graphic() && !b"()".contains(&byte))));
    for rule in inside.split(' ') {
        let Some(pattern) = rule.strip_prefix('~').or_else(|| rule.strip_prefix("%W~")) else {
            assert!(COMMANDS.contains(&rule) || ["resetchannels", "resetdbs", "db=0", "db=1"].contains(&rule));
            continue;
        };
        let (prefix, names) = acl::split_vhost(pattern.as_bytes());
        let is_its =
            |scope: &Scope| scope.prefix.as_bytes() == prefix && inside.contains(&format!(" db={} ", scope.db));
        assert!(pattern != "*" && scopes.iter().any(is_its), "{selector}");
        // The export converts it back.
        globs::to_regex(Glob::parse(names).as_slice());
    }
}

fuzz_target!(|input: &[u8]| {
    let Ok(json) = serde_json::from_slice::<Json>(input) else { return };
    if file::validate(&json).is_err() {
        return;
    }
    for (name, entries) in rules::entries_by_user(&json, &mut Report::default()) {
        let Some(selectors) = plan(name, None, &entries) else { continue };
        let scopes: Vec<Scope> = entries.permissions.iter().filter_map(|one| scope_of(one).ok()).collect();
        for selector in &selectors {
            check_selector(selector, &scopes);
        }
        let description = [&["on resetchannels resetdbs -@all".to_owned()], &selectors[..]].concat().join(" ");
        assert_eq!(plan(name, Some(&description), &entries), Some(selectors));
    }
});
