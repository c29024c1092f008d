//! The exchange type `x-consistent-hash`: each message goes to one binding. A binding's key is its weight.
//!
//! It uses weighted rendezvous hashing. The choice depends only on the current bindings, so it is the same after a restart
//! and on every node. Adding or removing a binding moves only the keys that this binding gains or loses.
//!
//! Source: Schindelhauer and Schomaker, "Weighted Distributed Hash Tables" (SPAA 2005), the logarithmic method.

use crate::topology::Binding;
use base::checksum::crc32c;
use wire::amqp::{FieldValue, Properties, Table};

/// The part of a message that is hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashSource<'a> {
    /// The routing key.
    RoutingKey,
    /// The header with this name.
    Header(&'a [u8]),
    /// The property `message_id`.
    MessageId,
    /// The property `correlation_id`.
    CorrelationId,
    /// The property `timestamp`.
    Timestamp,
}

impl<'a> HashSource<'a> {
    /// Reads the arguments of an exchange. The error says why they are invalid.
    pub fn read(arguments: &'a [u8]) -> Result<HashSource<'a>, &'static str> {
        let arguments = Table::of(arguments).unwrap_or_default();
        match (arguments.find(b"hash-header"), arguments.find(b"hash-property")) {
            (None, None) => Ok(HashSource::RoutingKey),
            (Some(_), Some(_)) => Err("hash-header and hash-property are mutually exclusive"),
            (Some(header), None) => header.as_text().map(HashSource::Header).ok_or("hash-header must be a string"),
            (None, Some(property)) => match property.as_text() {
                Some(b"message_id") => Ok(HashSource::MessageId),
                Some(b"correlation_id") => Ok(HashSource::CorrelationId),
                Some(b"timestamp") => Ok(HashSource::Timestamp),
                _ => Err("hash-property must be message_id, correlation_id or timestamp"),
            },
        }
    }

    /// Hashes a message. All messages that lack the header or the property have the same hash.
    pub fn hash(self, key: &[u8], properties: &Properties<'_>) -> u32 {
        match self {
            HashSource::RoutingKey => crc32c(key),
            HashSource::MessageId => crc32c(properties.message_id.unwrap_or_default()),
            HashSource::CorrelationId => crc32c(properties.correlation_id.unwrap_or_default()),
            HashSource::Timestamp => crc32c(&properties.timestamp.unwrap_or(0).to_be_bytes()),
            HashSource::Header(name) => {
                let mut bytes = Vec::new();
                match properties.headers.and_then(|headers| headers.find(name)) {
                    // Clients differ in the size that they choose for a number.
                    Some(FieldValue::Int(_, number)) => FieldValue::Int(b'l', number).encode(&mut bytes),
                    Some(value) => value.encode(&mut bytes),
                    None => {}
                }
                crc32c(&bytes)
            }
        }
    }
}

/// The weight of a binding. Returns `None` if its key is not a positive integer.
pub fn weight(binding: &Binding) -> Option<u64> {
    str::from_utf8(&binding.key).ok()?.parse().ok().filter(|weight| *weight != 0)
}

/// The binding that gets a message with this hash.
pub fn choose<'b>(bindings: impl Iterator<Item = &'b Binding>, hash: u32) -> Option<&'b Binding> {
    let score = |binding: &'b Binding| {
        let mixed = mix(u64::from(hash) << 32 | u64::from(crc32c(binding.target.name())));
        // Strictly between 0 and 1.
        let uniform = ((mixed >> 12) as f64 + 0.5) / (1_u64 << 52) as f64;
        Some((weight(binding)? as f64 / -uniform.ln(), binding))
    };
    bindings.filter_map(score).max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, binding)| binding)
}

/// The finalizer of `SplitMix64`. A CRC alone is linear, so the scores of different bindings would be correlated.
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
