//! What may be declared: the same rules for clients of AMQP and of the management API.

use crate::access::{Access, Permission, Resource};
use crate::broker::Vhost;
use crate::changes::Changes;
use crate::names::is_reserved;
use crate::policy::Policy;
use crate::refusal::{Refusal, Stop};
use crate::rows::{self, KeptQueue};
use crate::topology::{Binding, Exchange, ExchangeKind, Name, Queue};
use wire::amqp::{FieldValue, Table};

/// Longest name of a queue or an exchange.
const NAME_BYTES_MAX: usize = 255;

/// A name for people.
pub fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

/// A queue is not there.
pub fn no_queue(name: &[u8], vhost: &Vhost) -> Refusal {
    Refusal::not_found(format_args!("no queue '{}' in vhost '{}'", text(name), vhost.name))
}

/// An exchange is not there.
pub fn no_exchange(name: &[u8], vhost: &Vhost) -> Refusal {
    Refusal::not_found(format_args!("no exchange '{}' in vhost '{}'", text(name), vhost.name))
}

/// How a value of an argument is told.
fn told(value: Option<FieldValue<'_>>) -> String {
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

/// Compares what is declared again with what is there.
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

    fn words(&self, argument: &str, received: &str, current: &str) -> Result<(), Refusal> {
        if received == current {
            return Ok(());
        }
        Err(self.refuse(argument, &format!("'{received}'"), &format!("'{current}'")))
    }

    fn flag(&self, argument: &str, received: bool, current: bool) -> Result<(), Refusal> {
        self.words(argument, &received.to_string(), &current.to_string())
    }

    /// Compares the arguments that mean something.
    fn arguments(&self, names: &[&str], received: &Table<'_>, current: &Table<'_>) -> Result<(), Refusal> {
        for name in names {
            let (received, current) = (received.find(name.as_bytes()), current.find(name.as_bytes()));
            let is_same = match (&received, &current) {
                (Some(received), Some(current)) => received.is_same(current),
                (None, None) => true,
                _ => false,
            };
            if !is_same {
                return Err(self.refuse(name, &told(received), &told(current)));
            }
        }
        Ok(())
    }
}

const QUEUE_ARGUMENTS: [&str; 12] = [
    "x-expires",
    "x-message-ttl",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-overflow",
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-delivery-limit",
    "x-queue-mode",
    "x-single-active-consumer",
    "x-queue-type",
];

/// What a client declares.
pub struct Declared<'d> {
    /// It is there after a restart.
    pub is_durable: bool,
    /// Only this connection may use it, and it goes with it.
    pub is_exclusive: bool,
    /// It goes with the last one that uses it.
    pub is_auto_delete: bool,
    /// What else is wanted.
    pub arguments: Table<'d>,
}

/// Refuses to declare a queue that is there in another way.
pub fn compare_queue(vhost: &Vhost, name: &[u8], wish: &Declared<'_>, queue: &Queue) -> Result<(), Refusal> {
    let comparison = Comparison { what: "queue", name, vhost };
    comparison.flag("durable", wish.is_durable, queue.is_durable)?;
    comparison.flag("exclusive", wish.is_exclusive, queue.owner.is_some())?;
    comparison.flag("auto_delete", wish.is_auto_delete, queue.is_auto_delete)?;
    let current = Table::of(&queue.arguments).unwrap_or_default();
    comparison.arguments(&QUEUE_ARGUMENTS, &wish.arguments, &current)
}

/// Refuses to declare an exchange that is there in another way.
pub fn compare_exchange(
    vhost: &Vhost,
    name: &[u8],
    (kind, is_internal): (&[u8], bool),
    wish: &Declared<'_>,
    exchange: &Exchange,
) -> Result<(), Refusal> {
    let comparison = Comparison { what: "exchange", name, vhost };
    comparison.words("type", &text(kind), exchange.kind.name())?;
    comparison.flag("durable", wish.is_durable, exchange.is_durable)?;
    comparison.flag("auto_delete", wish.is_auto_delete, exchange.is_auto_delete)?;
    comparison.flag("internal", is_internal, exchange.is_internal)?;
    let current = Table::of(&exchange.arguments).unwrap_or_default();
    comparison.arguments(&["alternate-exchange"], &wish.arguments, &current)
}

/// Checks the permission to declare something. Declaring what exists changes nothing, so any permission is enough.
pub fn check_declare(access: &Access, resource: Resource, name: &[u8], is_passive: bool) -> Result<(), Refusal> {
    let exists = {
        let topology = access.vhost().topology.lock();
        match resource {
            Resource::Exchange => topology.exchanges.contains_key(name),
            Resource::Queue => topology.queues.contains_key(name),
        }
    };
    access.check(if exists || is_passive { Permission::Inspect } else { Permission::Write }, resource, name)
}

/// Adds an exchange that does not exist, after [`check_declare`].
pub async fn add_exchange(
    access: &Access,
    changes: &mut Changes<'_>,
    name: &Name,
    (kind, is_internal): (ExchangeKind, bool),
    wish: &Declared<'_>,
) -> Result<(), Stop> {
    refuse_reserved("exchange", name)?;
    if let Some(alternate) = wish.arguments.find(b"alternate-exchange").filter(|value| *value != FieldValue::Void) {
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
        is_durable: wish.is_durable,
        is_auto_delete: wish.is_auto_delete,
        is_internal,
        ..Exchange::new(kind, wish.arguments.as_bytes())
    };
    changes.add_exchange(name, exchange).await?;
    Ok(())
}

/// Refuses a binding to a headers exchange whose `x-match` is unknown.
pub fn validate_binding(source: &Exchange, binding: &Binding) -> Result<(), Refusal> {
    let mode = Table::of(&binding.arguments).unwrap_or_default().find(b"x-match");
    let is_known =
        |mode: FieldValue<'_>| matches!(mode.as_text(), Some(b"all" | b"any" | b"all-with-x" | b"any-with-x"));
    if source.kind == ExchangeKind::Headers && !mode.is_none_or(is_known) {
        return Err(Refusal::precondition_failed(
            "Invalid x-match field value; expected all, any, all-with-x, or any-with-x",
        ));
    }
    Ok(())
}

/// Refuses arguments of a new queue that would have no effect. [`Policy::read`] accepts them, because stored queues may
/// have them.
fn validate_queue_arguments(vhost: &Vhost, queue: &[u8], arguments: &Table<'_>) -> Result<(), Refusal> {
    for (name, value) in arguments.iter() {
        let problem = match name {
            b"x-single-active-consumer" if !matches!(value, FieldValue::Bool(_)) => "a Boolean is needed",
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
    wish: &Declared<'_>,
    owner: Option<u64>,
) -> Result<(), Stop> {
    let vhost = access.vhost();
    validate_queue_arguments(vhost, name, &wish.arguments)?;
    let policy = Policy::read(&wish.arguments, &text(name), &vhost.name)?;
    access.check_dead_letter_exchange(name, &policy)?;
    let forbidden =
        [("durable", !wish.is_durable), ("exclusive", wish.is_exclusive), ("auto-delete", wish.is_auto_delete)];
    if policy.is_quorum
        && let Some((argument, _)) = forbidden.into_iter().find(|(_, is_so)| *is_so)
    {
        let (name, vhost) = (text(name), &vhost.name);
        let text = format!("invalid property '{argument}' for queue '{name}' in vhost '{vhost}'");
        return Err(Refusal::precondition_failed(text).into());
    }
    if **name == *rows::KEY || changes.length(name).await?.is_none() {
        let text = format!("the key '{}' has another type than a queue", text(name));
        return Err(Refusal::precondition_failed(text).into());
    }
    let kept = KeptQueue {
        is_durable: wish.is_durable,
        is_auto_delete: wish.is_auto_delete,
        is_exclusive: wish.is_exclusive,
        arguments: wish.arguments.as_bytes().into(),
    };
    changes.add_queue(name, Queue::new(kept, owner, policy)).await?;
    Ok(())
}

/// Refuses names that are the server's own, or too long.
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
