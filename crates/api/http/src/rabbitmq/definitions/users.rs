//! Imports RabbitMQ's users and permissions as ACL users. Each gets up to three selectors for each virtual host:
//!
//! | RabbitMQ's permissions for a name | selector | what it allows |
//! |---|---|---|
//! | read | `~name +amqp\|take +amqp\|read +qstat` | consume, bind from |
//! | configure and read | `%W~name +qpurge` | delete, purge |
//! | configure, write and read | `%W~name +amqp\|publish` | declare, publish, bind to |
//!
//! The last needs all three, because one command rule allows publishing, declaring, and binding an exchange to the queue
//! of the same name.
//!
//! Invariants:
//! - An imported user can run only these commands, in every protocol.
//! - A user with other rules is never changed, so the file cannot give it a password.

use super::globs::{self, Glob};
use super::import::{Hosts, Report, items, required};
use crate::rabbitmq::Context;
use crate::rabbitmq::text;
use crate::rabbitmq::vhosts::tags_of;
use api_amqp::refusal::MethodError;
use api_amqp::vhosts::Vhost;
use base::{base64, hex};
use commands::acl::{TOPOLOGY_KEY, User, VHOST_PREFIX, print_users, split_vhost};
use config::SettingId;
use serde_json::{Value as Json, json};
use service::executor::{OrEnded, may};
use std::collections::BTreeMap;

/// The rules of an imported user outside its selectors.
const NOTHING: [&str; 3] = ["resetchannels", "resetdbs", "-@all"];
const CONSUME: &str = "-@all +amqp|take +amqp|read +qstat";
const DELETE: &str = "-@all +qpurge";
const WRITE: &str = "-@all +amqp|publish";
/// Bytes of the salt, and of the whole hash, of `rabbit_password_hashing_sha256`.
const SALT_BYTES: usize = 4;
const HASH_BYTES: usize = SALT_BYTES + 32;

/// What a file says about one user.
#[derive(Default)]
struct Entries<'f> {
    user: Option<&'f Json>,
    permissions: Vec<&'f Json>,
    topic_permissions: Vec<&'f Json>,
}

/// Imports the users of a file. Returns where they are stored, or null if there were none.
pub async fn import(
    ctx: &mut Context<'_>,
    file: &Json,
    hosts: &Hosts,
    report: &mut Report,
) -> Result<Json, MethodError> {
    let mut by_name: BTreeMap<&str, Entries<'_>> = BTreeMap::new();
    for (section, field) in [("users", "name"), ("permissions", "user"), ("topic_permissions", "user")] {
        for item in items(file, section) {
            match (required(item, field), section) {
                (Ok(name), "users") => by_name.entry(name).or_default().user = Some(item),
                (Ok(name), "permissions") => by_name.entry(name).or_default().permissions.push(item),
                (Ok(name), _) => by_name.entry(name).or_default().topic_permissions.push(item),
                (Err(refusal), _) => report.skip(section, item, refusal.text),
            }
        }
    }
    let mut has_changed = false;
    for (name, entries) in &by_name {
        let result = match rules_of(ctx, name, entries, hosts, report) {
            Ok(rules) => {
                let mut args: Vec<&[u8]> = vec![b"ACL", b"SETUSER", name.as_bytes()];
                args.extend(rules.iter().map(String::as_bytes));
                ctx.executor.call(&args).await.or_ended()?.map(|_| ()).map_err(|error| error.to_string())
            }
            Err(reason) => Err(reason.to_owned()),
        };
        match result {
            Ok(()) => {
                has_changed = true;
                report.count("users");
            }
            Err(reason) => report.skip("users", &json!({"name": name}), reason),
        }
    }
    Ok(if has_changed { store(ctx) } else { Json::Null })
}

/// The rules for ACL SETUSER, or the reason to skip the user with its permissions.
fn rules_of(
    ctx: &Context<'_>,
    name: &str,
    entries: &Entries<'_>,
    hosts: &Hosts,
    report: &mut Report,
) -> Result<Vec<String>, &'static str> {
    match name {
        "guest" => {
            return Err("RabbitMQ accepts `guest` only from localhost, and here it stands for the user `default`");
        }
        "" => return Err("the name is empty"),
        _ => {}
    }
    let existing = ctx.executor.server().host().users().find(name.as_bytes()).map(|account| account.user());
    let (mut rules, mut selectors) = match (&existing, entries.user) {
        (Some(user), _) if user.is_open() => {
            return Err("a user of this name exists and needs no password, and was not changed");
        }
        (Some(user), _) => {
            let selectors = imported_selectors(user).filter(|_| name != "default");
            (Vec::new(), selectors.ok_or("a user of this name exists with other rules, and was not changed")?)
        }
        (None, Some(_)) => (std::iter::once("on").chain(NOTHING).map(str::to_owned).collect(), Vec::new()),
        (None, None) => return Err("the file has permissions for this user, but not the user"),
    };
    let mut is_policymaker = false;
    if let Some(user) = entries.user {
        rules.push("resetpass".to_owned());
        match password_rule(user) {
            // Earlier releases cannot read a salted hash.
            Some(rule) if rule.starts_with('#') && !ctx.executor.server().has_amqp_vhosts() => {
                report.skip("users", user, "it has no password; import its hash again after `larder cluster upgrade`");
            }
            Some(rule) => rules.push(rule),
            None => report.skip(
                "users",
                user,
                format_args!("no usable password; set one with ACL SETUSER {name} >PASSWORD"),
            ),
        }
        for tag in tags_of(&user["tags"]).unwrap_or_default() {
            is_policymaker |= tag == "policymaker" || tag == "administrator";
            if tag != "management" && tag != "policymaker" {
                report.skip("users", user, format_args!("the tag '{tag}' has no equivalent that is limited to AMQP"));
            }
        }
        if user["limits"].as_object().is_some_and(|limits| !limits.is_empty()) {
            report.skip("users", user, "it was created without its limits");
        }
    }
    for permission in &entries.permissions {
        let vhost = match hosts.of(ctx, permission) {
            Ok(vhost) => vhost,
            Err(refusal) => {
                report.skip("permissions", permission, refusal.text);
                continue;
            }
        };
        let topics: Vec<&Json> =
            entries.topic_permissions.iter().copied().filter(|one| one["vhost"] == permission["vhost"]).collect();
        selectors.retain(|selector| !is_for_vhost(selector, &vhost));
        selectors.extend(selectors_of(&vhost, permission, &topics, is_policymaker, report));
        report.count("permissions");
    }
    for topic in entries
        .topic_permissions
        .iter()
        .filter(|one| entries.permissions.iter().all(|other| other["vhost"] != one["vhost"]))
    {
        report.skip("topic_permissions", topic, "the file has no other permission of this user for this virtual host");
    }
    rules.push("clearselectors".to_owned());
    rules.extend(selectors.iter().map(|selector| format!("({selector})")));
    Ok(rules)
}

/// The rule for a user's password, unless it has none or one in another format than salted SHA-256.
fn password_rule(user: &Json) -> Option<String> {
    if user["password_hash"].is_null() {
        return user["password"]
            .as_str()
            .filter(|password| !password.is_empty())
            .map(|password| format!(">{password}"));
    }
    let is_sha256 = user["hashing_algorithm"].as_str().is_none_or(|name| name == "rabbit_password_hashing_sha256");
    let hash = base64::decode(user["password_hash"].as_str()?.as_bytes())?;
    (is_sha256 && hash.len() == HASH_BYTES)
        .then(|| format!("#{}:{}", hex::encode(&hash[..SALT_BYTES]), hex::encode(&hash[SALT_BYTES..])))
}

/// The selectors of a user, without their parentheses, if it has only such rules as an import gives.
fn imported_selectors(user: &User) -> Option<Vec<String>> {
    let description = text(&user.describe());
    let mut parts = description.split(" (");
    let selector = |part: &str| {
        let rules = part.strip_suffix(')')?;
        [CONSUME, DELETE, WRITE].iter().any(|commands| rules.ends_with(commands)).then(|| rules.to_owned())
    };
    parts.next()?.ends_with(&NOTHING.join(" ")).then(|| parts.map(selector).collect())?
}

/// Whether an imported selector is for a virtual host.
fn is_for_vhost(selector: &str, vhost: &Vhost) -> bool {
    let pattern = selector.split(' ').next().and_then(|rule| rule.split_once('~')).map_or("", |(_, pattern)| pattern);
    *split_vhost(pattern.as_bytes()).0 == *vhost.prefix && selector.contains(&format!(" db={} ", vhost.db.0))
}

/// The selectors for one item of `permissions`. `topics` are the user's topic permissions in that virtual host.
fn selectors_of(
    vhost: &Vhost,
    permission: &Json,
    topics: &[&Json],
    is_policymaker: bool,
    report: &mut Report,
) -> Vec<String> {
    let [configure, write, read] = ["configure", "write", "read"].map(|kind| {
        let (mut globs, is_exact) = permission[kind].as_str().map_or((Vec::new(), false), globs::from_regex);
        let count = globs.len();
        globs.retain(|glob| key_pattern(vhost, glob).is_some());
        if !is_exact || globs.len() != count {
            let reason =
                format!("{kind}: no key patterns equal {}; imported as {}", permission[kind], globs::to_regex(&globs));
            report.skip("permissions", permission, reason);
        }
        // Larder does not check routing keys, so the user gets no permission for such an exchange.
        for topic in topics.iter().filter(|_| kind != "configure") {
            if !topic[kind].as_str().is_some_and(|regex| globs::from_regex(regex).0.iter().any(Glob::is_everything)) {
                globs.retain(|glob| !glob.matches(topic["exchange"].as_str().unwrap_or_default().as_bytes()));
                let reason =
                    format!("{kind}: routing keys cannot be restricted; imported as {}", globs::to_regex(&globs));
                report.skip("topic_permissions", topic, reason);
            }
        }
        globs
    });
    let deletable = globs::intersection(&configure, &read);
    let writable = globs::intersection(&deletable, &write);
    for (kind, wanted) in [("configure", &configure), ("write", &write)] {
        if !globs::cover(&writable, wanted) {
            let regex = globs::to_regex(&writable);
            let reason =
                format!("{kind}: declaring and publishing need configure, write and read; imported as {regex}");
            report.skip("permissions", permission, reason);
        }
    }
    let has_everything = writable.iter().any(Glob::is_everything);
    if !has_everything && writable.iter().any(|glob| glob.matches(b"amq.default")) {
        report.skip("permissions", permission, "write: the default exchange reaches only queues with that permission");
    }
    if is_policymaker && !has_everything {
        report.skip("permissions", permission, "setting policies needs all permissions for all names");
    }
    // The key that stands for a whole virtual host.
    let whole = text(if vhost.is_named() { &vhost.prefix } else { TOPOLOGY_KEY });
    let selector = |sign: &str, globs: &[Glob], commands: &str| {
        let for_policies = (is_policymaker && has_everything && commands != DELETE).then(|| whole.clone());
        let patterns = globs.iter().filter_map(|glob| key_pattern(vhost, glob)).chain(for_policies);
        let rules: Vec<String> = patterns.map(|pattern| format!("{sign}{pattern}")).collect();
        (!rules.is_empty()).then(|| format!("{} resetchannels db={} {commands}", rules.join(" "), vhost.db.0))
    };
    let selectors =
        [selector("~", &read, CONSUME), selector("%W~", &deletable, DELETE), selector("%W~", &writable, WRITE)];
    selectors.into_iter().flatten().collect()
}

/// The key pattern for names in a virtual host. `None` if there is none that matches only these.
fn key_pattern(vhost: &Vhost, glob: &Glob) -> Option<String> {
    // `*` would also match the other virtual hosts, or the key for policies.
    let pattern = if glob.is_everything() { "?*".to_owned() } else { glob.to_pattern()? };
    let is_special = pattern.as_bytes().starts_with(VHOST_PREFIX) || pattern.as_bytes() == TOPOLOGY_KEY;
    // Over RESP, `a*` would reach the waiting messages of every delayed-message exchange.
    let reaches_delayed = glob.depends_on_prefix(b"amqp:delayed:");
    (!is_special && !reaches_delayed).then(|| text(&vhost.prefix) + &pattern)
}

/// As ACL SAVE, but without the users that only reflect a setting. In the file, they would override a later value.
fn save(ctx: &mut Context<'_>) -> Result<(), String> {
    if !may(ctx.executor.session(), &[b"ACL", b"SAVE"]) {
        return Err("this user may not run ACL SAVE".to_owned());
    }
    // Otherwise a concurrent import could replace the file with an older list.
    static SAVING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let (_one_at_a_time, server) = (SAVING.lock(), ctx.executor.server());
    let users = service::users::explicit_users(server.host().users(), &server.settings);
    let lines = print_users(users.iter().map(|(name, user)| (&name[..], user)));
    server.host().write_users_file(&lines).map_err(|_| "cannot write `aclfile`; see the server's log".to_owned())
}

/// Saves the users if there is an ACL file, and says where they are.
fn store(ctx: &mut Context<'_>) -> Json {
    let file = ctx.executor.server().settings.text(const { SettingId::of("aclfile") });
    let mut warnings = Vec::new();
    let has_catalog = ctx.executor.server().host().has_catalog();
    let saved = if file.is_empty() {
        Err("there is no `aclfile`; with a configuration file, run CONFIG REWRITE".to_owned())
    } else {
        save(ctx).map(|()| file)
    };
    if let Some(reason) = saved.as_ref().err().filter(|_| !has_catalog) {
        warnings.push(format!("the users are only in memory, and a restart loses them: {reason}"));
    }
    let server = ctx.executor.server();
    let member = server.host().cluster().map(|cluster| {
        if has_catalog {
            return "all members".to_owned();
        }
        warnings.push("users are not replicated until `larder cluster upgrade`".to_owned());
        let address = cluster.member(cluster.me).map(|member| format!(" ({}:{})", member.host, member.port));
        format!("member {}{}", cluster.me, address.unwrap_or_default())
    });
    if server.host().users().default_is_open() {
        warnings.push("the user `default` needs no password, so permissions protect nothing yet".to_owned());
    }
    let stored = json!({"node": member.as_deref().unwrap_or("this server"), "file": saved.ok(), "warnings": warnings});
    tracing::warn!("definitions: users were stored: {stored}");
    stored
}
