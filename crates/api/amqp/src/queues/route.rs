//! Validates and routes a message that a client publishes, over AMQP or the management API.

use crate::access::Access;
use crate::message::cc_keys;
use crate::refusal::Refusal;
use crate::topology::Route;
use base::number::parse_u64;
use engine::acl::Tag;
use smallvec::SmallVec;
use wire::amqp::{FieldValue, Properties};

/// The routing key of a message, followed by those in its headers `CC` and `BCC`.
pub fn routing_keys<'p>(key: &'p [u8], properties: &Properties<'p>) -> RoutingKeys<'p> {
    std::iter::once(key).chain(cc_keys(properties, b"CC")).chain(cc_keys(properties, b"BCC")).collect()
}

/// The routing keys of a message. Most messages have one.
pub type RoutingKeys<'p> = SmallVec<&'p [u8], 1>;

/// Refuses a header `CC` or `BCC` that is not an array.
fn validate_cc(properties: &Properties<'_>) -> Result<(), Refusal> {
    for name in ["CC", "BCC"] {
        let value = properties.headers.and_then(|headers| headers.find(name.as_bytes()));
        if !matches!(value, None | Some(FieldValue::Void | FieldValue::Array(_))) {
            return Err(Refusal::precondition_failed(format_args!(
                "invalid message: {{unacceptable_type_in_header,\"{name}\"}}: an array is needed"
            )));
        }
    }
    Ok(())
}

/// Validates the properties that the server interprets. Returns the message's TTL.
pub fn validate_properties(access: &Access, login: &str, properties: &Properties<'_>) -> Result<Option<u64>, Refusal> {
    if let Some(user) = properties.user_id
        && user != login.as_bytes()
        && !access.has_tag(Tag::Impersonator)
    {
        let claimed = String::from_utf8_lossy(user);
        return Err(Refusal::precondition_failed(format_args!(
            "user_id property set to '{claimed}' but authenticated user was '{login}'"
        )));
    }
    let Some(expiration) = properties.expiration else { return Ok(None) };
    parse_u64(expiration).map(Some).ok_or_else(|| {
        let text = String::from_utf8_lossy(expiration);
        Refusal::precondition_failed(format_args!("invalid expiration '{text}': {{leftover_string,\"{text}\"}}"))
    })
}

/// The queues that get a message: by its routing key, and by those in its headers `CC` and `BCC`.
/// Refuses a message that the user may not send. The statistics of the exchange count it, unless it `was_routed` before.
pub fn route(
    access: &Access,
    exchange: &[u8],
    key: &[u8],
    properties: &Properties<'_>,
    was_routed: bool,
) -> Result<Route, Refusal> {
    validate_cc(properties)?;
    let keys = routing_keys(key, properties);
    let is_granted = access.grants_publish(exchange, &keys);
    if !is_granted {
        access.check_publish(exchange, &keys)?;
    }
    let vhost = access.vhost();
    let now_ns = env::monotonic_ns();
    let mut topology = vhost.topology.lock();
    let name = || String::from_utf8_lossy(exchange).into_owned();
    if topology.exchanges.get(exchange).is_some_and(|exchange| exchange.is_internal) {
        return Err(Refusal::access_refused(format_args!(
            "cannot publish to internal exchange '{}' in vhost '{}'",
            name(),
            vhost.name
        )));
    }
    let route = topology.route_all(exchange, &keys, properties);
    let route =
        route.ok_or_else(|| Refusal::not_found(format_args!("no exchange '{}' in vhost '{}'", name(), vhost.name)))?;
    if !is_granted {
        access.check_dead_letter_route(&mut topology, &route, &keys, properties)?;
    }
    if !was_routed {
        topology.count_published(exchange, &route, now_ns);
    }
    Ok(route)
}
