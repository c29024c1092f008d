//! The exchange type `x-delayed-message`: a message with the header `x-delay` is routed that many milliseconds later.
//!
//! ```text
//! publish ─► exchange ─► delayed job in amqp:delayed:EXCHANGE ─► timer ─► the exchange's bindings at that time
//! ```
//!
//! As with RabbitMQ's plugin, the header is negated then, so a message is delayed only once.
//!
//! Deliberately not here: routing the messages that are due (`queues/due.rs`).

use crate::names::Name;
use base::number::parse_i64;
use wire::amqp::fields::put_entry;
use wire::amqp::{FieldValue, Properties, Table};

const QUEUE_PREFIX: &[u8] = b"amqp:delayed:";
const HEADER: &[u8] = b"x-delay";

/// The queue in which an exchange keeps its messages.
pub fn queue_of(exchange: &[u8]) -> Name {
    [QUEUE_PREFIX, exchange].concat().into()
}

/// The inverse of [`queue_of`].
pub fn exchange_of(queue: &[u8]) -> Option<&[u8]> {
    queue.strip_prefix(QUEUE_PREFIX)
}

/// The delay that a message asks for. As in RabbitMQ, a value that is not between 1 and 2^32 - 1 means none.
pub fn delay_ms(properties: &Properties<'_>) -> Option<u64> {
    let ms = match properties.headers?.find(HEADER)? {
        FieldValue::Int(_, ms) => ms,
        FieldValue::Float(ms) => ms as i64,
        FieldValue::Double(ms) => ms as i64,
        FieldValue::Text(digits) => parse_i64(digits)?,
        _ => return None,
    };
    u32::try_from(ms).ok().filter(|ms| *ms != 0).map(u64::from)
}

/// The properties of a message whose delay has passed. `buffer` receives its headers.
pub fn after_delay<'p>(properties: &Properties<'p>, buffer: &'p mut Vec<u8>) -> Properties<'p> {
    let Some(ms) = delay_ms(properties) else { return *properties };
    // The plugin writes 32 bits, which Java clients read as an `Integer`.
    let negated = FieldValue::Int(if i32::try_from(ms).is_ok() { b'I' } else { b'l' }, -ms.cast_signed());
    for (name, value) in properties.headers.unwrap_or_default().iter() {
        put_entry(buffer, name, if name == HEADER { &negated } else { &value });
    }
    Properties { headers: Some(Table::of(buffer).expect("it was written here")), ..*properties }
}
