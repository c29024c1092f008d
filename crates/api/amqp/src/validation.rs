//! Validates declarations, in the same way for AMQP and for the management API.

use crate::access::{Access, Permission, Resource};
use crate::broker::Vhost;
use crate::changes::Changes;
use crate::names::{Name, is_reserved, text};
use crate::pattern::MatchBudget;
use crate::refusal::{MethodError, Refusal};
use crate::topology::consistent_hash::{HashSource, weight};
use crate::topology::delayed;
use crate::topology::named_policies::NamedPolicy;
use crate::topology::policy::{Policy, is_at_least_once, is_unlimited};
use crate::topology::rows::{self, StoredQueue};
use crate::topology::{Binding, Exchange, ExchangeKind, Queue, Topology};
use wire::amqp::fields::put_entry;
use wire::amqp::{FieldValue, Table};

/// Longest name of a queue or an exchange.
const NAME_BYTES_MAX: usize = 255;

/// The error for a missing queue.
pub fn no_queue(name: &[u8], vhost: &Vhost) -> Refusal {
    Refusal::not_found(format_args!("no queue '{}' in vhost '{}'", text(name), vhost.name))
}

/// The error for a queue that is exclusive to another connection, or whose declaration differs in that flag.
pub fn locked_queue(name: &[u8], vhost: &Vhost) -> Refusal {
    Refusal::resource_locked(format_args!(
        "cannot obtain exclusive access to locked queue '{}' in vhost '{}'. It could be originally declared on another \
         connection or the exclusive property value does not match that of the original declaration.",
        text(name),
        vhost.name
    ))
}

/// The error for a missing exchange.
pub fn no_exchange(name: &[u8], vhost: &Vhost) -> Refusal {
    Refusal::not_found(format_args!("no exchange '{}' in vhost '{}'", text(name), vhost.name))
}

/// Describes the value of an argument as RabbitMQ's errors do.
fn describe(value: Option<FieldValue<'_>>) -> String {
    match value {
        None => "none".to_owned(),
        Some(FieldValue::Text(value)) => format!("the value '{}' of type 'longstr'", text(value)),
        Some(FieldValue::Int(letter, value)) => {
            let kind = match letter {
                b'b' => "byte",
                b'B' => "unsignedbyte",
                b's' => "short",
                b'u' => "unsignedshort",
                b'I' => "signedint",
                b'i' => "unsignedint",
                _ => "long",
            };
            format!("the value '{value}' of type '{kind}'")
        }
        Some(FieldValue::Bool(value)) => format!("the value '{value}' of type 'bool'"),
        Some(_) => "another value".to_owned(),
    }
}

/// Compares a repeated declaration with the existing queue or exchange.
struct Comparison<'c> {
    what: &'static str,
    name: &'c [u8],
    vhost: &'c Vhost,
}

impl Comparison<'_> {
    fn refuse(&self, argument: &str, received: &str, current: &str) -> Refusal {
        let Comparison { what, name, vhost } = self;
        Refusal::precondition_failed(format_args!(
            "inequivalent arg '{argument}' for {what} '{}' in vhost '{}': received {received} but current is {current}",
            text(name),
            vhost.name
        ))
    }

    fn values(&self, argument: &str, received: &str, current: &str) -> Result<(), Refusal> {
        if received == current {
            return Ok(());
        }
        Err(self.refuse(argument, &format!("'{received}'"), &format!("'{current}'")))
    }

    fn flag(&self, argument: &str, received: bool, current: bool) -> Result<(), Refusal> {
        self.values(argument, &received.to_string(), &current.to_string())
    }

    /// Compares the arguments in `names`.
    fn arguments(&self, names: &[&str], received: &Table<'_>, current: &Table<'_>) -> Result<(), Refusal> {
        for name in names {
            let (received, current) = (received.find(name.as_bytes()), current.find(name.as_bytes()));
            let is_same = match (&received, &current) {
                (Some(received), Some(current)) => received.is_same(current),
                (None, None) => true,
                (Some(only), None) | (None, Some(only)) => *name == QUEUE_TYPE && only.as_text() == Some(b"classic"),
            };
            if !is_same {
                // If both values exist, RabbitMQ leaves out their types.
                let plain = |value: Option<FieldValue<'_>>| match value? {
                    FieldValue::Text(value) => Some(format!("'{}'", text(value))),
                    FieldValue::Int(_, value) => Some(format!("'{value}'")),
                    FieldValue::Bool(value) => Some(format!("'{value}'")),
                    _ => None,
                };
                if let Some((received, current)) = plain(received).zip(plain(current)) {
                    return Err(self.refuse(name, &received, &current));
                }
                return Err(self.refuse(name, &describe(received), &describe(current)));
            }
        }
        Ok(())
    }
}

const QUEUE_TYPE: &str = "x-queue-type";
const QUEUE_ARGUMENTS: [&str; 12] = [
    "x-expires",
    "x-message-ttl",
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-overflow",
    "x-delivery-limit",
    "x-queue-mode",
    "x-single-active-consumer",
];

/// The flags and arguments with which a client declares a queue or an exchange.
pub struct Declaration<'d> {
    /// It survives a restart.
    pub is_durable: bool,
    /// Only this connection may use it, and it is deleted when the connection ends.
    pub is_exclusive: bool,
    /// It is deleted with its last consumer or binding.
    pub is_auto_delete: bool,
    /// The optional arguments.
    pub arguments: Table<'d>,
}

/// Refuses a declaration that differs from the existing queue. `topology` is that of `vhost`.
pub fn compare_queue(
    vhost: &Vhost,
    topology: &Topology,
    name: &[u8],
    declaration: &Declaration<'_>,
) -> Result<(), Refusal> {
    let queue = topology.queues.get(name).ok_or_else(|| no_queue(name, vhost))?;
    if declaration.is_exclusive != queue.owner.is_some() {
        return Err(locked_queue(name, vhost));
    }
    let comparison = Comparison { what: "queue", name, vhost };
    comparison.flag("durable", declaration.is_durable, queue.is_durable)?;
    comparison.flag("auto_delete", declaration.is_auto_delete, queue.is_auto_delete)?;
    let current = Table::of(&queue.arguments).unwrap_or_default();
    comparison.arguments(&QUEUE_ARGUMENTS, &declaration.arguments, &current)?;
    // The queue may be older than the default type, so either type matches.
    if topology.is_quorum_by_default && declaration.arguments.find(QUEUE_TYPE.as_bytes()).is_none() {
        return Ok(());
    }
    comparison.arguments(&[QUEUE_TYPE], &declaration.arguments, &current)
}

/// Refuses a declaration that differs from the existing exchange.
pub fn compare_exchange(
    vhost: &Vhost,
    name: &[u8],
    (kind, is_internal): (&[u8], bool),
    declaration: &Declaration<'_>,
    exchange: &Exchange,
) -> Result<(), Refusal> {
    let comparison = Comparison { what: "exchange", name, vhost };
    comparison.values("type", &text(kind), exchange.kind.name())?;
    comparison.flag("durable", declaration.is_durable, exchange.is_durable)?;
    comparison.flag("auto_delete", declaration.is_auto_delete, exchange.is_auto_delete)?;
    comparison.flag("internal", is_internal, exchange.is_internal)?;
    let current = Table::of(&exchange.arguments).unwrap_or_default();
    // RabbitMQ does not compare the arguments of plugins, so clients may omit them.
    let plugin_arguments = [
        ("x-delayed-type", exchange.kind == ExchangeKind::Delayed),
        ("hash-header", exchange.routes_as == ExchangeKind::ConsistentHash),
        ("hash-property", exchange.routes_as == ExchangeKind::ConsistentHash),
    ];
    for (argument, applies) in plugin_arguments {
        if applies && declaration.arguments.find(argument.as_bytes()).is_some() {
            comparison.arguments(&[argument], &declaration.arguments, &current)?;
        }
    }
    comparison.arguments(&["alternate-exchange"], &declaration.arguments, &current)
}

/// Checks the permission to declare something.
pub fn check_declare(access: &Access, resource: Resource, name: &[u8], is_passive: bool) -> Result<(), Refusal> {
    let permission = match is_passive {
        true => Permission::Inspect,
        false if exists(access.vhost(), resource, name) => Permission::Redeclare,
        false => Permission::Create,
    };
    access.check(permission, resource, name)
}

/// Whether a queue or an exchange is declared.
fn exists(vhost: &Vhost, resource: Resource, name: &[u8]) -> bool {
    let topology = vhost.topology.lock();
    match resource {
        Resource::Exchange => topology.exchanges.contains_key(name),
        Resource::Queue => topology.queues.contains_key(name),
    }
}

/// Adds an exchange that does not exist, after [`check_declare`].
pub async fn add_exchange(
    access: &Access,
    changes: &mut Changes<'_>,
    name: &Name,
    (kind, is_internal): (ExchangeKind, bool),
    declaration: &Declaration<'_>,
) -> Result<(), MethodError> {
    refuse_reserved("exchange", name)?;
    if let Some(alternate) =
        declaration.arguments.find(b"alternate-exchange").filter(|value| *value != FieldValue::Void)
    {
        let alternate = alternate.as_text().filter(|name| !name.is_empty()).ok_or_else(|| {
            Refusal::precondition_failed(format_args!(
                "invalid arg 'alternate-exchange' for exchange '{}' in vhost '{}': it must name an exchange other than \
                 the default exchange",
                text(name),
                access.vhost().name
            ))
        })?;
        access.check(Permission::Read, Resource::Exchange, name)?;
        access.check(Permission::Write, Resource::Exchange, alternate)?;
    }
    let exchange = Exchange {
        is_durable: declaration.is_durable,
        is_auto_delete: declaration.is_auto_delete,
        is_internal,
        ..Exchange::new(kind, declaration.arguments.as_bytes())
    };
    if matches!(kind, ExchangeKind::ConsistentHash | ExchangeKind::Delayed) {
        changes.require_extensions(&format!("the exchange type '{}'", kind.name()))?;
    }
    match exchange.routes_as {
        ExchangeKind::ConsistentHash => {
            _ = HashSource::read(&exchange.arguments).map_err(Refusal::precondition_failed)?;
        }
        ExchangeKind::Delayed => {
            let text =
                "Invalid argument, 'x-delayed-type' must be an existing exchange type other than x-delayed-message";
            return Err(Refusal::precondition_failed(text).into());
        }
        _ => {}
    }
    if kind == ExchangeKind::Delayed {
        let queue = delayed::queue_of(name);
        let is_declared = access.vhost().topology.lock().queues.contains_key(&queue);
        if is_declared || changes.length(&queue).await?.is_none() {
            return Err(Refusal::precondition_failed(format_args!("the key '{}' is in use", text(&queue))).into());
        }
    }
    changes.add_exchange(name, exchange).await?;
    Ok(())
}

/// Refuses a binding to a headers exchange whose `x-match` is unknown, and one to a consistent-hash exchange whose key
/// is not a weight.
pub fn validate_binding(source: &Exchange, binding: &Binding) -> Result<(), Refusal> {
    let mode = Table::of(&binding.arguments).unwrap_or_default().find(b"x-match");
    let is_known =
        |mode: FieldValue<'_>| matches!(mode.as_text(), Some(b"all" | b"any" | b"all-with-x" | b"any-with-x"));
    if source.routes_as == ExchangeKind::Headers && !mode.is_none_or(is_known) {
        return Err(Refusal::precondition_failed(
            "Invalid x-match field value; expected all, any, all-with-x, or any-with-x",
        ));
    }
    if source.routes_as == ExchangeKind::ConsistentHash && weight(binding).is_none() {
        let key = text(&binding.key);
        return Err(Refusal::precondition_failed(format_args!("The binding key must be a positive integer: '{key}'")));
    }
    Ok(())
}

/// Refuses arguments of a new queue that would have no effect. [`Policy::read`] accepts them, because stored queues may
/// have them.
fn validate_queue_arguments(vhost: &Vhost, queue: &[u8], arguments: &Table<'_>) -> Result<(), Refusal> {
    for (name, value) in arguments.iter() {
        let problem = match name {
            b"x-single-active-consumer" if !matches!(value, FieldValue::Bool(_)) => "a Boolean is needed",
            b"x-dead-letter-strategy" if is_at_least_once(&value).is_none() => "invalid_dlx_strategy",
            b"x-max-age" => "only streams have it",
            _ => continue,
        };
        let (name, queue, vhost) = (text(name), text(queue), &vhost.name);
        return Err(Refusal::precondition_failed(format_args!(
            "invalid arg '{name}' for queue '{queue}' in vhost '{vhost}': {problem}"
        )));
    }
    Ok(())
}

/// Adds a queue that does not exist, after [`check_declare`].
pub async fn add_queue(
    access: &Access,
    changes: &mut Changes<'_>,
    name: &Name,
    declaration: &Declaration<'_>,
    owner: Option<u64>,
) -> Result<(), MethodError> {
    let vhost = access.vhost();
    let mut arguments = declaration.arguments.as_bytes().to_vec();
    // As in RabbitMQ, a queue that cannot be a quorum queue is a classic one.
    let may_be_quorum = declaration.is_durable && !declaration.is_exclusive && !declaration.is_auto_delete;
    if may_be_quorum
        && vhost.topology.lock().is_quorum_by_default
        && declaration.arguments.find(QUEUE_TYPE.as_bytes()).is_none()
    {
        put_entry(&mut arguments, QUEUE_TYPE.as_bytes(), &FieldValue::Text(b"quorum"));
    }
    let declaration =
        &Declaration { arguments: Table::of(&arguments).unwrap_or(declaration.arguments), ..*declaration };
    validate_queue_arguments(vhost, name, &declaration.arguments)?;
    let policy = Policy::read(&declaration.arguments, &text(name), &vhost.name)?;
    access.check_dead_letter_exchange(name, &policy)?;
    if declaration.arguments.iter().any(|(name, value)| name == b"x-delivery-limit" && is_unlimited(&value)) {
        changes.require_permissions("a negative x-delivery-limit")?;
    }
    let forbidden = [
        ("durable", !declaration.is_durable),
        ("exclusive", declaration.is_exclusive),
        ("auto-delete", declaration.is_auto_delete),
    ];
    if policy.is_quorum
        && let Some((argument, _)) = forbidden.into_iter().find(|(_, is_so)| *is_so)
    {
        let (name, vhost) = (text(name), &vhost.name);
        let text = format!("invalid property '{argument}' for queue '{name}' in vhost '{vhost}'");
        return Err(Refusal::precondition_failed(text).into());
    }
    if delayed::exchange_of(name).is_some() {
        let text = format!("the name '{}' is reserved for delayed messages", text(name));
        return Err(Refusal::precondition_failed(text).into());
    }
    if **name == *rows::KEY || changes.length(name).await?.is_none() {
        let text = format!("the key '{}' has another type than a queue", text(name));
        return Err(Refusal::precondition_failed(text).into());
    }
    let stored = StoredQueue {
        is_durable: declaration.is_durable,
        is_auto_delete: declaration.is_auto_delete,
        is_exclusive: declaration.is_exclusive,
        arguments: declaration.arguments.as_bytes().into(),
        ..StoredQueue::default()
    };
    changes.add_queue(name, Queue::new(stored, owner, policy)).await?;
    Ok(())
}

/// Adds or replaces a named policy. Returns whether it existed before.
pub async fn set_policy(
    access: &Access,
    changes: &mut Changes<'_>,
    name: &Name,
    policy: NamedPolicy,
    budget: &mut MatchBudget,
) -> Result<bool, MethodError> {
    access.check_policies()?;
    if policy.reroutes() {
        access.check_rerouting_policy()?;
    }
    require_policy_features(changes, &policy)?;
    let names: Vec<Name> = {
        let topology = access.vhost().topology.lock();
        topology.queues.keys().chain(topology.exchanges.keys()).cloned().collect()
    };
    policy.ensure_affordable(&names, budget)?;
    Ok(changes.set_policy(name, Some(policy)).await?)
}

/// Refuses a policy that earlier releases would ignore, until the cluster is upgraded.
pub fn require_policy_features(changes: &Changes<'_>, policy: &NamedPolicy) -> Result<(), Refusal> {
    if policy.needs_extensions() {
        changes.require_extensions("this policy")?;
    }
    if policy.needs_permissions() {
        changes.require_permissions("a policy with consumer-timeout or a negative delivery-limit")?;
    }
    if policy.needs_vhosts() {
        changes.require_vhosts("a policy with alternate-exchange or for one queue type")?;
    }
    Ok(())
}

/// Refuses names that are reserved or too long.
pub fn refuse_reserved(what: &str, name: &[u8]) -> Result<(), Refusal> {
    if name.is_empty() && what == "exchange" {
        return Err(Refusal::access_refused("operation not permitted on the default exchange"));
    }
    if NAME_BYTES_MAX < name.len() {
        return Err(Refusal::precondition_failed("the name is too long"));
    }
    if is_reserved(name) {
        return Err(Refusal::access_refused(format_args!(
            "{what} name '{}' contains reserved prefix 'amq.*'",
            text(name)
        )));
    }
    Ok(())
}
