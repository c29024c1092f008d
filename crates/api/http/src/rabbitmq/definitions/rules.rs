//! Converts RabbitMQ's users and permissions to ACL rules. With the feature `amqp-permissions`, the rules store them unchanged.
//! For other protocols, and without that feature for AMQP too, a user gets up to three selectors for each virtual host:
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
//! A selector that allows nothing records the tag `policymaker`, because permissions can arrive in a later request. Where such
//! a user may write every name, its selectors also have the key that stands for the whole virtual host.
//!
//! Deliberately not here: applying the rules (`users.rs`).
//!
//! Invariants:
//! - A user with these rules can run only these commands, in every protocol.
//! - A user with other rules is never changed, so no request can give it a password.

use super::file::{Report, items, tags_of};
use super::globs::{self, Glob};
use base::{base64, hex};
use engine::acl::{AmqpGrants, TOPOLOGY_KEY, TopicGrant, VHOST_PREFIX, VhostGrant, split_vhost};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

/// The rules of a user outside its selectors. As a selector, they record the tag `policymaker`.
const NOTHING: &str = "resetchannels resetdbs -@all";
const CONSUME: &str = "-@all +amqp|take +amqp|read +qstat";
const DELETE: &str = "-@all +qpurge";
const WRITE: &str = "-@all +amqp|publish";
/// The pattern for every name. `*` would also match the other virtual hosts, or the key for policies.
const EVERY_NAME: &str = "?*";
/// Bytes of the salt, and of the whole hash, of `rabbit_password_hashing_sha256`.
const SALT_BYTES: usize = 4;
const HASH_BYTES: usize = SALT_BYTES + 32;

/// Where the keys of a virtual host are.
pub struct Scope {
    /// Its name.
    pub name: String,
    /// The beginning of each key; empty for a numbered virtual host.
    pub prefix: String,
    /// Their database.
    pub db: u8,
}

/// What a file or a request says about one user.
#[derive(Default)]
pub struct Entries<'f> {
    /// Its item of `users`.
    pub user: Option<&'f Json>,
    /// Its items of `permissions`.
    pub permissions: Vec<&'f Json>,
    /// Its items of `topic_permissions`.
    pub topic_permissions: Vec<&'f Json>,
}

/// Groups the items of a file by user.
pub fn entries_by_user<'f>(file: &'f Json, report: &mut Report) -> BTreeMap<&'f str, Entries<'f>> {
    let mut by_name: BTreeMap<&str, Entries<'_>> = BTreeMap::new();
    for (section, field) in [("users", "name"), ("permissions", "user"), ("topic_permissions", "user")] {
        for item in items(file, section) {
            match (item[field].as_str(), section) {
                (Some(name), "users") => by_name.entry(name).or_default().user = Some(item),
                (Some(name), "permissions") => by_name.entry(name).or_default().permissions.push(item),
                (Some(name), _) => by_name.entry(name).or_default().topic_permissions.push(item),
                (None, _) => report.skip(section, item, format_args!("{field} must be a string")),
            }
        }
    }
    by_name
}

/// A change of one user.
pub struct Change {
    /// The user does not exist yet.
    pub is_new: bool,
    /// The rules for its passwords.
    passwords: Vec<String>,
    /// Its selectors, without their parentheses and without the keys for policies.
    selectors: Vec<String>,
    /// It has the tag `policymaker`.
    pub is_policymaker: bool,
    /// Its tags and permissions; `None` if the server cannot store them.
    pub grants: Option<AmqpGrants>,
}

impl Change {
    /// Begins a change. `description` is the user as ACL LIST shows it, if it exists.
    ///
    /// # Errors
    /// Why this user must not be changed.
    pub fn begin(name: &str, description: Option<&str>) -> Result<Change, &'static str> {
        const OTHER_RULES: &str = "a user of this name exists with other rules, and was not changed";
        match name {
            "guest" => {
                return Err("RabbitMQ accepts `guest` only from localhost, and here it stands for the user `default`");
            }
            "" => return Err("the name is empty"),
            _ => {}
        }
        let mut change = Change {
            is_new: description.is_none(),
            passwords: Vec::new(),
            selectors: Vec::new(),
            is_policymaker: false,
            grants: None,
        };
        let Some(description) = description else { return Ok(change) };
        let mut parts = description.split(" (");
        let root = parts.next().unwrap_or_default();
        if root.split(' ').any(|rule| rule == "nopass") {
            return Err("a user of this name exists and needs no password, and was not changed");
        }
        if name == "default" || !root.ends_with(NOTHING) {
            return Err(OTHER_RULES);
        }
        for part in parts {
            let selector = part.strip_suffix(')').ok_or(OTHER_RULES)?;
            if selector == NOTHING {
                change.is_policymaker = true;
            } else if [CONSUME, DELETE, WRITE].iter().any(|commands| selector.ends_with(commands))
                && scope_of_selector(selector).1.is_some()
            {
                let rules: Vec<&str> = selector.split(' ').filter(|rule| !is_policy_key(rule)).collect();
                change.is_policymaker |= selector.split(' ').any(is_policy_key);
                change.selectors.push(rules.join(" "));
            } else {
                return Err(OTHER_RULES);
            }
        }
        Ok(change)
    }

    /// Applies what a file says about the user. `scope_of` finds the virtual host of a permission. Without `has_salts`, the
    /// server cannot store a salted hash.
    pub fn apply(
        &mut self,
        entries: &Entries<'_>,
        has_salts: bool,
        scope_of: impl Fn(&Json) -> Result<Scope, String>,
        report: &mut Report,
    ) {
        if let Some(user) = entries.user {
            self.set_user(user, has_salts, report);
        }
        let Entries { permissions, topic_permissions, .. } = entries;
        for permission in permissions {
            match scope_of(permission) {
                Ok(scope) => {
                    let topics = topic_permissions.iter().copied().filter(|one| one["vhost"] == permission["vhost"]);
                    self.set_permission(&scope, permission, &topics.collect::<Vec<_>>(), report);
                    report.count("permissions");
                }
                Err(reason) => report.skip("permissions", permission, reason),
            }
        }
        let mut scopes = BTreeMap::new();
        for topic in topic_permissions {
            if self.grants.is_some() {
                // An expression that is missing or invalid allows no routing key.
                let [exchange, write, read] = ["exchange", "write", "read"].map(|field| text_of(topic, field));
                let grant = TopicGrant { write, read };
                let inserted = scope_of(topic).and_then(|scope| {
                    self.insert_topic(&scope, &exchange, grant)?;
                    Ok(scopes.insert(scope.name.clone(), scope))
                });
                match inserted {
                    Ok(_) => report.count("topic_permissions"),
                    Err(reason) => report.skip("topic_permissions", topic, reason),
                }
            } else if permissions.iter().all(|permission| permission["vhost"] != topic["vhost"]) {
                let reason = "the file has no other permission of this user for this virtual host";
                report.skip("topic_permissions", topic, reason);
            }
        }
        for scope in scopes.values() {
            self.derive_selectors(scope);
        }
    }

    /// Replaces the password and the tags with those of an item of `users`.
    pub fn set_user(&mut self, user: &Json, has_salts: bool, report: &mut Report) {
        self.passwords = vec!["resetpass".to_owned()];
        match password_rule(user) {
            Some(rule) if rule.starts_with('#') && !has_salts => {
                report.skip("users", user, "it has no password; import its hash again after `larder cluster upgrade`");
            }
            Some(rule) => self.passwords.push(rule),
            None => {
                let name = user["name"].as_str().unwrap_or_default();
                report.skip(
                    "users",
                    user,
                    format_args!("no usable password; set one with ACL SETUSER {name} >PASSWORD"),
                );
            }
        }
        let tags = tags_of(&user["tags"]).unwrap_or_default();
        self.is_policymaker = tags.iter().any(|tag| tag == "policymaker" || tag == "administrator");
        if let Some(grants) = &mut self.grants {
            grants.tags = Some(tags);
        } else {
            for tag in tags.iter().filter(|tag| *tag != "management" && *tag != "policymaker") {
                report.skip("users", user, format_args!("the tag '{tag}' is available after `larder cluster upgrade`"));
            }
        }
        if user["limits"].as_object().is_some_and(|limits| !limits.is_empty()) {
            report.skip("users", user, "it was created without its limits");
        }
    }

    /// Replaces the permissions in a virtual host with an item of `permissions`. `topics` are the topic permissions of the same file.
    pub fn set_permission(&mut self, scope: &Scope, permission: &Json, topics: &[&Json], report: &mut Report) {
        let Some(grants) = &mut self.grants else { return self.set_selectors(scope, permission, topics, report) };
        let [configure, write, read] = ["configure", "write", "read"].map(|kind| text_of(permission, kind));
        grants.permissions.insert(scope.name.clone(), VhostGrant { configure, write, read });
        self.derive_selectors(scope);
    }

    /// Sets a topic permission. Returns whether the user had one for this exchange.
    ///
    /// # Errors
    /// Why it would not limit the user.
    pub fn set_topic(&mut self, scope: &Scope, exchange: &str, topic: TopicGrant) -> Result<bool, &'static str> {
        self.insert_topic(scope, exchange, topic).inspect(|_| self.derive_selectors(scope))
    }

    /// As [`Change::set_topic`], but the caller derives the selectors.
    fn insert_topic(&mut self, scope: &Scope, exchange: &str, topic: TopicGrant) -> Result<bool, &'static str> {
        let grants = self.grants.as_mut().ok_or("topic permissions are available after `larder cluster upgrade`")?;
        if !grants.permissions.contains_key(&scope.name) && self.selectors.iter().any(|selector| is_in(selector, scope))
        {
            return Err("an earlier release has converted this user's permission to key patterns; set it again first");
        }
        let earlier = grants.topics.entry(scope.name.clone()).or_default().insert(exchange.to_owned(), topic);
        Ok(earlier.is_some())
    }

    /// Removes the topic permissions in a virtual host, or only that for one exchange. Returns whether there were any.
    pub fn remove_topics(&mut self, scope: &Scope, exchange: Option<&str>) -> bool {
        let Some(topics) = self.grants.as_mut().and_then(|grants| grants.topics.get_mut(&scope.name)) else {
            return false;
        };
        let count = topics.len();
        topics.retain(|name, _| exchange.is_some_and(|exchange| exchange != name));
        let has_changed = topics.len() != count;
        self.derive_selectors(scope);
        has_changed
    }

    /// Makes the selectors for a virtual host follow the stored permissions there, if there are any.
    fn derive_selectors(&mut self, scope: &Scope) {
        let Some(grants) = &self.grants else { return };
        let Some(VhostGrant { configure, write, read }) = grants.permissions.get(&scope.name) else { return };
        let permission = json!({"configure": configure, "write": write, "read": read});
        let topics = grants.topics.get(&scope.name).into_iter().flatten();
        let topics: Vec<Json> = topics
            .map(|(exchange, topic)| json!({"exchange": exchange, "write": topic.write, "read": topic.read}))
            .collect();
        // Over AMQP the user has all of it, so nothing is reported as skipped.
        self.set_selectors(scope, &permission, &topics.iter().collect::<Vec<_>>(), &mut Report::default());
    }

    fn set_selectors(&mut self, scope: &Scope, permission: &Json, topics: &[&Json], report: &mut Report) {
        let skipped_count = report.skipped.len();
        let [configure, write, read] =
            ["configure", "write", "read"].map(|kind| globs_of(kind, permission, topics, report));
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
            let reason = "write: the default exchange reaches only queues with that permission";
            report.skip("permissions", permission, reason);
        }
        if self.is_policymaker && !has_everything {
            report.skip("permissions", permission, "setting policies needs all permissions for all names");
        }
        self.selectors.retain(|selector| !is_in(selector, scope));
        let (Scope { prefix, db, .. }, count) = (scope, self.selectors.len());
        for (sign, globs, commands) in [("~", read, CONSUME), ("%W~", deletable, DELETE), ("%W~", writable, WRITE)] {
            let rules: Vec<String> =
                globs.iter().filter_map(name_pattern).map(|pattern| format!("{sign}{prefix}{pattern}")).collect();
            if !rules.is_empty() {
                self.selectors.push(format!("{} resetchannels db={db} {commands}", rules.join(" ")));
            }
        }
        if self.selectors.len() == count && report.skipped.len() == skipped_count {
            report.skip("permissions", permission, "it allows nothing, so it was not stored");
        }
    }

    /// Removes the permissions in a virtual host. Returns whether there were any.
    pub fn remove_permission(&mut self, scope: &Scope) -> bool {
        let count = self.selectors.len();
        self.selectors.retain(|selector| !is_in(selector, scope));
        let stored = self.grants.as_mut().and_then(|grants| grants.permissions.remove(&scope.name));
        stored.is_some() || self.selectors.len() != count
    }

    /// The rules for ACL SETUSER.
    pub fn rules(&self) -> Vec<String> {
        // Another client may have given the user more since `begin`. That must not combine with the password of this change.
        let root = self.is_new.then_some("on").into_iter().chain(NOTHING.split(' ')).map(str::to_owned);
        let selectors = self.selectors.iter().map(|selector| self.with_policy_key(selector));
        let selectors = selectors.chain(self.is_policymaker.then(|| NOTHING.to_owned()));
        let rules = root.chain(self.passwords.iter().cloned()).chain(["clearselectors".to_owned()]);
        let rules = rules.chain(self.grants.iter().flat_map(AmqpGrants::rules));
        rules.chain(selectors.map(|selector| format!("({selector})"))).collect()
    }

    /// Adds the key that stands for the selector's whole virtual host, if the user may set policies there.
    fn with_policy_key(&self, selector: &str) -> String {
        let scope @ (prefix, _) = scope_of_selector(selector);
        let writes_everything = |other: &String| {
            other.ends_with(WRITE)
                && scope_of_selector(other) == scope
                && other.split(' ').any(|rule| rule == format!("%W~{prefix}{EVERY_NAME}"))
        };
        if !self.is_policymaker || selector.ends_with(DELETE) || !self.selectors.iter().any(writes_everything) {
            return selector.to_owned();
        }
        let sign = if selector.ends_with(WRITE) { "%W~" } else { "~" };
        let key = if prefix.is_empty() { String::from_utf8_lossy(TOPOLOGY_KEY) } else { prefix.into() };
        selector.replacen(" resetchannels ", &format!(" {sign}{key} resetchannels "), 1)
    }
}

/// The rule for a user's password, unless it has none or one in another format than salted SHA-256.
pub fn password_rule(user: &Json) -> Option<String> {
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

/// A password as `rabbit_password_hashing_sha256` stores it.
pub fn salted_hash(salt: [u8; SALT_BYTES], password: &str) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, &[&salt, password.as_bytes()].concat());
    base64::encode(&[&salt, hash.as_ref()].concat())
}

/// Splits the pattern of a rule into the prefix of its virtual host and the rest. `None` if it is not a rule for keys.
fn split_rule(rule: &str) -> Option<(&str, &str)> {
    let (_, pattern) = rule.split_once('~')?;
    pattern.split_at_checked(split_vhost(pattern.as_bytes()).0.len())
}

/// Whether a rule is for the key that stands for a whole virtual host.
fn is_policy_key(rule: &str) -> bool {
    split_rule(rule)
        .is_some_and(|(prefix, name)| if prefix.is_empty() { name.as_bytes() == TOPOLOGY_KEY } else { name.is_empty() })
}

/// Whether a selector is for this virtual host. The name of a named one identifies it, in whichever database it is.
fn is_in(selector: &str, scope: &Scope) -> bool {
    let (prefix, db) = scope_of_selector(selector);
    prefix == scope.prefix && (!prefix.is_empty() || db == Some(scope.db))
}

/// A field that is a string, or else an empty one.
fn text_of(item: &Json, field: &str) -> String {
    item[field].as_str().unwrap_or_default().to_owned()
}

/// The prefix and the database of a selector's virtual host.
fn scope_of_selector(selector: &str) -> (&str, Option<u8>) {
    let prefix = selector.split(' ').find_map(split_rule).map_or("", |(prefix, _)| prefix);
    (prefix, selector.split(' ').find_map(|rule| rule.strip_prefix("db=")?.parse().ok()))
}

/// The names for which an item of `permissions` gives the permission `kind`.
fn globs_of(kind: &str, permission: &Json, topics: &[&Json], report: &mut Report) -> Vec<Glob> {
    let (mut globs, is_exact) = permission[kind].as_str().map_or((Vec::new(), false), globs::from_regex);
    let count = globs.len();
    globs.retain(|glob| name_pattern(glob).is_some());
    if !is_exact || globs.len() != count {
        let reason =
            format!("{kind}: no key patterns equal {}; imported as {}", permission[kind], globs::to_regex(&globs));
        report.skip("permissions", permission, reason);
    }
    // Key patterns cannot limit routing keys, so the user gets no permission for such an exchange.
    for topic in topics.iter().filter(|_| kind != "configure") {
        if !topic[kind].as_str().is_some_and(|regex| globs::from_regex(regex).0.iter().any(Glob::is_everything)) {
            globs.retain(|glob| !glob.matches(topic["exchange"].as_str().unwrap_or_default().as_bytes()));
            let reason = format!("{kind}: routing keys cannot be restricted; imported as {}", globs::to_regex(&globs));
            report.skip("topic_permissions", topic, reason);
        }
    }
    globs
}

/// The key pattern for names, without the prefix of their virtual host. `None` if there is none that matches only these.
fn name_pattern(glob: &Glob) -> Option<String> {
    let pattern = if glob.is_everything() { EVERY_NAME.to_owned() } else { glob.to_pattern()? };
    let is_special = pattern.as_bytes().starts_with(VHOST_PREFIX) || pattern.as_bytes() == TOPOLOGY_KEY;
    // Over RESP, `a*` would reach the waiting messages of every delayed-message exchange.
    let reaches_delayed = glob.depends_on_prefix(b"amqp:delayed:");
    (!is_special && !reaches_delayed).then_some(pattern)
}
