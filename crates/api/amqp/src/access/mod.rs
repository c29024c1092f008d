//! Permissions of AMQP and management API clients. A user may do what its ACL rules allow, and what its *grant* allows: RabbitMQ's
//! three regular expressions for the virtual host. With `amqp-strict-permissions`, a grant replaces the rules.
//!
//! The name of an exchange or a queue, after the prefix of its virtual host, is matched against the user's key patterns.
//! Each permission is that of a command with that key, so categories, selectors and database rules apply as they do over RESP.
//!
//! | permission | grant | command | pattern |
//! |---|---|---|---|
//! | create | configure | AMQP PUBLISH | `%W~` |
//! | write (publish, bind to) | write | AMQP PUBLISH | `%W~` |
//! | delete; purge | configure; read | QPURGE | `%W~` |
//! | read (bind from) | read | AMQP READ or AMQP TAKE | `%R~` |
//! | consume | read | AMQP TAKE | `~` |
//!
//! Invariants:
//! - Every check reads the user's current rules.
//! - A grant counts only over AMQP, and in the management API for a user with a tag for it.
//! - Without a grant, a message reaches a queue through the default exchange only if the user that chose its routing key may
//!   write to that queue. A binding needs no check when it is used, because its creator was checked.
//!
//! Source: RabbitMQ's guide "Authentication, Authorisation, Access Control".
//!
//! | file | what it does |
//! |---|---|
//! | `grants.rs` | matches RabbitMQ's regular expressions |
//! | `login.rs` | authentication |

pub mod grants;
pub mod login;

use crate::access::grants::{DEFAULT_EXCHANGE, matches, matches_topic};
use crate::broker::Vhost;
use crate::names::text;
use crate::refusal::Refusal;
use crate::topology::policy::Policy;
use crate::topology::rows;
use crate::topology::{Binding, ExchangeKind, Routed, Target, Topology};
use config::SettingId;
use engine::Session;
use engine::acl::{AmqpGrants, Tag, TopicGrant, VhostGrant, may_run, pattern_in_vhost, permit};
use engine::run::resolve;
use engine::table;
use service::Server;
use service::executor::may;
use std::sync::Arc;
use wire::amqp::Properties;
use wire::args::Ranges;

/// What a name refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// An exchange.
    Exchange,
    /// A queue.
    Queue,
}

/// What a user does with an exchange or a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Create it.
    Create,
    /// Repeat its declaration.
    Redeclare,
    /// Send messages to it.
    Write,
    /// Delete it.
    Delete,
    /// Delete all of its messages.
    Purge,
    /// Route its messages elsewhere.
    Read,
    /// Take its messages.
    Consume,
    /// See it in listings.
    List,
    /// Learn that it exists and how it was declared. Every other permission implies this one.
    Inspect,
}

/// The API through which a user acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    /// AMQP.
    Amqp,
    /// The management API.
    Management,
    /// Any other. Only ACL rules count there.
    Other,
}

/// Whether `amqp-strict-permissions` is set.
pub fn is_strict(server: &Server) -> bool {
    server.settings.number(const { SettingId::of("amqp-strict-permissions") }) != 0
}

/// The permissions of one user in one virtual host.
pub struct Access {
    api: Api,
    server: Arc<Server>,
    vhost: Arc<Vhost>,
    session: Session,
}

impl Access {
    /// The permissions of the session's user in `vhost`.
    pub fn new(server: &Arc<Server>, session: &Session, vhost: &Arc<Vhost>, api: Api) -> Access {
        let mut session = session.clone();
        session.db = vhost.db;
        Access { api, server: Arc::clone(server), vhost: Arc::clone(vhost), session }
    }

    /// The virtual host.
    pub fn vhost(&self) -> &Arc<Vhost> {
        &self.vhost
    }

    /// Whether the user lacks any permission.
    pub fn is_limited(&self) -> bool {
        self.session.user.is_limited()
    }

    /// Whether the user may open the virtual host.
    pub fn allows_vhost(&self) -> bool {
        self.is_granted(Permission::Inspect, b"")
            || self.session.user.user().allows_vhost(self.vhost.db, &self.vhost.prefix)
    }

    /// Whether the user has a tag that counts in this API.
    pub fn has_tag(&self, tag: Tag) -> bool {
        self.test_grants(|grants| grants.has(tag))
    }

    /// Whether the user is an administrator: one that could give itself every permission.
    pub fn is_administrator(session: &Session) -> bool {
        may(session, &[b"ACL", b"SETUSER", b""])
    }

    /// A name that only the patterns for everything in the virtual host match.
    fn name_of_all(&self) -> &'static [u8] {
        if self.vhost.is_named() { b"" } else { rows::KEY }
    }

    /// Whether the user may see a queue with its numbers of messages.
    pub fn allows_statistics(&self, queue: &[u8]) -> bool {
        self.allows_everything()
            || self.is_granted(Permission::List, queue)
            || self.test(&[b"QSTAT", &self.vhost.key(queue)], false)
    }

    /// Whether only a grant lets the user take messages from a queue, so that the command must run with the server's permissions.
    pub fn consumes_by_grant(&self, queue: &[u8]) -> bool {
        self.is_limited()
            && self.is_granted(Permission::Consume, queue)
            && !self.rules_allow(&[b"AMQP", b"TAKE", b"", b"0", b"0", &self.vhost.key(queue), b"1"], false)
    }

    /// Whether the user has a permission for a name. Logs nothing.
    pub fn allows(&self, permission: Permission, name: &[u8]) -> bool {
        self.allows_everything() || self.is_granted(permission, name) || self.test_permission(permission, name, false)
    }

    /// The patterns of the names for which the user has the permission to write, to delete, or otherwise to consume.
    pub fn patterns(&self, permission: Permission) -> Vec<Vec<u8>> {
        let ranges = ranges_of(match permission {
            Permission::Write => &[b"AMQP", b"PUBLISH", b"", b"", b"", b"ADD", b"0"],
            Permission::Delete => &[b"QPURGE", b""],
            _ => &[b"AMQP", b"TAKE", b"", b"0", b"0", b"", b"1"],
        });
        let args = ranges.args(&[]);
        let Ok(resolved) = resolve(table(), &args) else { return Vec::new() };
        let patterns = self.session.user.user().key_patterns(resolved, &args, self.vhost.db);
        let patterns = patterns.iter().filter(|pattern| *pattern != rows::KEY);
        patterns.filter_map(|pattern| pattern_in_vhost(pattern, &self.vhost.prefix)).map(<[u8]>::to_vec).collect()
    }

    /// Whether the user may see every exchange and queue.
    pub fn allows_listing_all(&self) -> bool {
        self.allows(Permission::List, self.name_of_all())
    }

    /// Refuses a name for which the user lacks a permission, and records that in ACL LOG.
    pub fn check(&self, permission: Permission, resource: Resource, name: &[u8]) -> Result<(), Refusal> {
        let is_granted = |permission| self.is_limited() && self.is_granted(permission, name);
        // Since 4.2.7, RabbitMQ needs some permission on a name to show it.
        let has_grant = if permission == Permission::Inspect && is_strict(&self.server) {
            [Permission::Create, Permission::Write, Permission::Read].into_iter().any(is_granted)
        } else {
            is_granted(permission)
        };
        if has_grant { Ok(()) } else { self.check_rules(permission, resource, name) }
    }

    /// As [`Access::check`], without the user's grant.
    fn check_rules(&self, permission: Permission, resource: Resource, name: &[u8]) -> Result<(), Refusal> {
        if self.allows_everything() || self.test_permission(permission, name, true) {
            return Ok(());
        }
        let resource = match resource {
            Resource::Exchange => "exchange",
            Resource::Queue => "queue",
        };
        Err(self.refusal(format_args!("{resource} '{}'", text(name))))
    }

    /// Refuses a user whose patterns do not cover the whole virtual host. `what` names the request in the refusal.
    fn check_all_keys(&self, what: &str) -> Result<(), Refusal> {
        // As for the topology's key, a pattern for everything must allow reading, too.
        if self.vhost.is_named() {
            self.check_rules(Permission::List, Resource::Queue, self.name_of_all()).map_err(|_| self.refusal(what))?;
        }
        self.check_rules(Permission::Write, Resource::Queue, self.name_of_all()).map_err(|_| self.refusal(what))
    }

    /// Checks a change of policies, which may concern every queue and exchange, including later ones.
    pub fn check_policies(&self) -> Result<(), Refusal> {
        if self.is_policymaker() { Ok(()) } else { self.check_all_keys("policies") }
    }

    /// Checks a policy that sends messages to another exchange, after [`Access::check_policies`].
    pub fn check_rerouting_policy(&self) -> Result<(), Refusal> {
        if self.is_policymaker() || self.check_rules(Permission::Read, Resource::Queue, self.name_of_all()).is_ok() {
            return Ok(());
        }
        Err(self.refusal("policies that reroute messages"))
    }

    fn is_policymaker(&self) -> bool {
        self.has_tag(Tag::Policymaker) && self.is_granted(Permission::List, b"")
    }

    /// Whether the user's grant allows a message with these routing keys. If so, it needs no further check.
    pub fn grants_publish(&self, exchange: &[u8], keys: &[&[u8]]) -> bool {
        self.is_limited()
            && self.is_granted(Permission::Write, exchange)
            && self.allows_topic(exchange, |topic| &topic.write, keys)
    }

    /// Checks a message by the user's rules.
    pub fn check_publish(&self, exchange: &[u8], keys: &[&[u8]]) -> Result<(), Refusal> {
        if exchange.is_empty() {
            // The default exchange has no bindings that anyone has authorized: each routing key names a queue.
            let checked = keys.iter().try_for_each(|queue| self.check_rules(Permission::Write, Resource::Queue, queue));
            let has_grant = || self.is_granted(Permission::Inspect, b"");
            return checked
                .map_err(|refusal| if has_grant() { self.refusal("exchange 'amq.default'") } else { refusal });
        }
        self.check_topic(Permission::Write, exchange, keys, |topic| &topic.write)?;
        self.check_rules(Permission::Write, Resource::Exchange, exchange)
    }

    /// Checks again, at tx.commit, an exchange or a queue behind the default exchange to which the user has published.
    pub fn check_commit(&self, resource: Resource, name: &[u8]) -> Result<(), Refusal> {
        let exchange = if resource == Resource::Queue { b"" } else { name };
        if self.is_granted(Permission::Write, exchange) {
            Ok(())
        } else {
            self.check_rules(Permission::Write, resource, name)
        }
    }

    /// Checks a reply over direct reply-to. Its address is a secret, so no key pattern is needed.
    pub fn check_direct_reply(&self) -> Result<(), Refusal> {
        if self.allows_everything()
            || self.is_granted(Permission::Write, b"")
            || self.test(&[b"AMQP", b"PUBLISH", b"", b""], true)
        {
            return Ok(());
        }
        Err(self.refusal("exchange 'amq.default'"))
    }

    fn grants_binding(&self, source: &[u8], binding: &Binding) -> bool {
        self.is_granted(Permission::Write, binding.target.name())
            && self.is_granted(Permission::Read, source)
            && self.allows_topic(source, |topic| &topic.read, &[&binding.key])
    }

    /// Checks the removal of a binding: write permission for its destination and read permission for its source.
    pub fn check_unbind(&self, source: &[u8], binding: &Binding) -> Result<(), Refusal> {
        if self.grants_binding(source, binding) {
            return Ok(());
        }
        let (resource, name) = resource_of(&binding.target);
        if self.is_granted(Permission::Write, name) {
            self.check_topic(Permission::Read, source, &[&binding.key], |topic| &topic.read)?;
        }
        let mut checked = self.check_rules(Permission::Write, resource, name);
        // A producer with only `%W~celery` binds the queue `celery` to the exchange `celery`. This discloses nothing,
        // because the same pattern governs reading both.
        if checked.is_ok() && name != source {
            checked = self.check_rules(Permission::Read, Resource::Exchange, source);
        }
        checked.map_err(|refusal| {
            let is_for_source = self.is_granted(Permission::Write, name);
            if is_for_source { self.refusal(format_args!("exchange '{}'", text(source))) } else { refusal }
        })
    }

    /// Checks a new binding as [`Access::check_unbind`] does. Repeating an existing one changes nothing, so rules need less.
    pub fn check_bind(&self, source: &[u8], binding: &Binding) -> Result<(), Refusal> {
        let is_new = self.vhost.topology.lock().equivalent_bindings(source, binding).is_empty();
        if is_new || self.grants_binding(source, binding) {
            return self.check_unbind(source, binding);
        }
        let (resource, name) = resource_of(&binding.target);
        self.check_rules(Permission::Inspect, resource, name)?;
        self.check_rules(Permission::Inspect, Resource::Exchange, source)
    }

    /// Checks the dead-letter exchange of a new queue. The server moves dead letters on behalf of the queue's creator.
    pub fn check_dead_letter_exchange(&self, queue: &[u8], policy: &Policy) -> Result<(), Refusal> {
        let Some(exchange) = &policy.dead_letter_exchange else { return Ok(()) };
        self.check(Permission::Read, Resource::Queue, queue)?;
        if self.is_granted(Permission::Write, exchange) {
            return Ok(());
        }
        let writes_every_name =
            || !self.ignores_rules() && self.patterns(Permission::Write).iter().any(|one| one == b"?*");
        match (&exchange[..], &policy.dead_letter_key) {
            (b"", Some(key)) => self.check_rules(Permission::Write, Resource::Queue, key)?,
            (b"", None) if writes_every_name() => {}
            (b"", None) => self.check_all_keys("every queue (the default exchange without a routing key)")?,
            _ => self.check_rules(Permission::Write, Resource::Exchange, exchange)?,
        }
        let Some(key) = &policy.dead_letter_key else { return Ok(()) };
        let mut topology = self.vhost.topology.lock();
        let route = topology.route(exchange, key, &Properties::default()).unwrap_or_default();
        self.check_dead_letter_route(&mut topology, &route, &[key], &Properties::default())
    }

    /// Checks a message that goes to `route`. If dead-lettering can pass its routing keys to the default exchange, the
    /// sender needs write permission for the queues of those names.
    pub fn check_dead_letter_route(
        &self,
        topology: &mut Topology,
        route: &[Routed],
        keys: &[&[u8]],
        properties: &Properties<'_>,
    ) -> Result<(), Refusal> {
        if !self.is_limited() {
            return Ok(());
        }
        let is_other_queue =
            |key: &&[u8]| topology.queues.contains_key(*key) && route.iter().all(|one| *one.queue != **key);
        let others: Vec<&[u8]> = keys.iter().copied().filter(is_other_queue).collect();
        if !others.is_empty() && topology.dead_letters_to_default(route, keys, properties) {
            for queue in others {
                self.check_rules(Permission::Write, Resource::Queue, queue)?;
            }
        }
        Ok(())
    }

    /// Tests the user's tags and permissions, if they count in this API.
    fn test_grants(&self, test: impl FnOnce(&AmqpGrants) -> bool) -> bool {
        let user = self.session.user.user();
        let counts = match self.api {
            Api::Amqp => true,
            Api::Management => user.amqp().has(Tag::Management),
            Api::Other => false,
        };
        counts && test(user.amqp()) && !table().is_renamed(b"AMQP")
    }

    /// Whether the user's grant gives a permission. An empty name is that of the default exchange.
    fn is_granted(&self, permission: Permission, name: &[u8]) -> bool {
        let name = if name.is_empty() { DEFAULT_EXCHANGE } else { name };
        self.test_grants(|grants| {
            if permission == Permission::List && self.api == Api::Management && grants.has(Tag::Administrator) {
                return true;
            }
            let Some(VhostGrant { configure, write, read }) = grants.permissions.get(&self.vhost.name) else {
                return false;
            };
            match permission {
                Permission::Delete | Permission::Purge if table().is_renamed(b"QPURGE") => false,
                Permission::Create | Permission::Redeclare | Permission::Delete => matches(configure, name),
                Permission::Write => matches(write, name),
                Permission::Purge | Permission::Read | Permission::Consume => matches(read, name),
                Permission::List | Permission::Inspect => true,
            }
        })
    }

    /// Whether the user's topic permission for an exchange, if it has one, allows these routing keys.
    fn allows_topic(&self, exchange: &[u8], regex_of: fn(&TopicGrant) -> &String, keys: &[&[u8]]) -> bool {
        let (user, vhost) = (self.session.user.user(), &self.vhost.name);
        let topic = user.amqp().topics.get(vhost).and_then(|topics| topics.get(str::from_utf8(exchange).ok()?));
        let Some(topic) = topic else { return true };
        let is_topic =
            self.vhost.topology.lock().exchanges.get(exchange).is_some_and(|one| one.kind == ExchangeKind::Topic);
        !is_topic || matches_topic(regex_of(topic), &text(self.session.user.name()), vhost, keys)
    }

    /// Refuses routing keys if only a topic permission keeps the user's grant from allowing them. Its rules cannot override that.
    fn check_topic(
        &self,
        permission: Permission,
        exchange: &[u8],
        keys: &[&[u8]],
        regex_of: fn(&TopicGrant) -> &String,
    ) -> Result<(), Refusal> {
        let is_refused =
            self.is_limited() && self.is_granted(permission, exchange) && !self.allows_topic(exchange, regex_of, keys);
        let Some(key) = keys.first().filter(|_| is_refused) else { return Ok(()) };
        Err(self.refusal(format_args!("topic '{}' in exchange '{}'", text(key), text(exchange))))
    }

    fn ignores_rules(&self) -> bool {
        is_strict(&self.server) && self.is_limited() && self.is_granted(Permission::Inspect, b"")
    }

    fn test_permission(&self, permission: Permission, name: &[u8], logs: bool) -> bool {
        let key = &*self.vhost.key(name);
        let has = |other| self.test_permission(other, name, false);
        match permission {
            Permission::Create | Permission::Write => {
                self.test(&[b"AMQP", b"PUBLISH", b"", b"", key, b"ADD", b"0"], logs)
            }
            Permission::Delete | Permission::Purge => self.test(&[b"QPURGE", key], logs),
            Permission::Consume => self.test(&[b"AMQP", b"TAKE", b"", b"0", b"0", key, b"1"], logs),
            Permission::Read => has(Permission::Consume) || self.test(&[b"AMQP", b"READ", key, b""], logs),
            Permission::List => has(Permission::Read) || self.test(&[b"QSTAT", key], logs),
            Permission::Redeclare | Permission::Inspect => {
                has(Permission::Write) || has(Permission::Delete) || self.test_permission(Permission::List, name, logs)
            }
        }
    }

    fn allows_everything(&self) -> bool {
        !self.is_limited() && !config::renamed_commands::are_any()
    }

    fn test(&self, command: &[&[u8]], logs: bool) -> bool {
        self.rules_allow(command, logs) && !self.ignores_rules()
    }

    fn rules_allow(&self, command: &[&[u8]], logs: bool) -> bool {
        // Without the command AMQP, the protocol is disabled as a whole.
        if table().is_renamed(b"AMQP") {
            return false;
        }
        let ranges = ranges_of(command);
        let args = ranges.args(&[]);
        // No user may run a command that is renamed or disabled.
        let Ok(resolved) = resolve(table(), &args) else { return false };
        let is_allowed = may_run(&self.session, resolved, &args);
        if !is_allowed && logs {
            // Called only for the entry in ACL LOG. The client gets RabbitMQ's text.
            _ = permit(self.server.host(), &self.session, resolved, &args);
        }
        is_allowed
    }

    fn refusal(&self, what: impl std::fmt::Display) -> Refusal {
        let (vhost, user) = (&self.vhost.name, text(self.session.user.name()));
        Refusal::access_refused(format_args!("access to {what} in vhost '{vhost}' refused for user '{user}'"))
    }
}

fn ranges_of(command: &[&[u8]]) -> Ranges {
    let mut ranges = Ranges::new();
    ranges.begin_own();
    for argument in command {
        ranges.add(argument);
    }
    ranges
}

/// The kind and the name of a binding's destination.
pub fn resource_of(target: &Target) -> (Resource, &[u8]) {
    match target {
        Target::Queue(name) => (Resource::Queue, name),
        Target::Exchange(name) => (Resource::Exchange, name),
    }
}
