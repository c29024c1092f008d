//! Rewrites a payload for a server that reads only an older RDB version.
//!
//! | attribute | Redis | Valkey |
//! |---|---|---|
//! | the time at which a stream consumer last received an entry | version 11 | version 11 |
//! | expiry times of hash fields | version 12 | version 80, in another encoding |
//!
//! Version 10 holds everything else that this crate writes. A value loses only the attribute that the target cannot
//! hold.

use crate::decode::{REDIS_EXPIRE_MS_MAX, decode_dump_within};
use crate::encode::encode_dump;
use crate::format::{Encoding, VERSION_REDIS_7_2, VERSION_REDIS_7_4, Versions, put_payload};
use crate::format::{VERSION_REDIS_8_6, VERSION_REDIS_8_8, VERSIONS_VALKEY};
use crate::object::{NO_CONSUMER, StreamConsumer, StreamState};
use crate::string::{put_length, put_string};
use crate::{DumpError, HashField, Object};
use base::TimeMs;

/// The consumer with which released entries are pending, for a reader that cannot release them.
pub const RELEASED_CONSUMER: &[u8] = b"xnack";

/// A part of a value that older versions cannot hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attribute {
    /// The expiry time of a hash field. The field stays, and no longer expires.
    FieldExpiry,
    /// When a stream consumer last received an entry. Readers use the time of its last command instead.
    ConsumerActiveTime,
    /// The messages by which a stream recognizes duplicates of idempotent producers.
    Producers,
    /// That a pending entry belongs to no consumer. It is pending with the consumer `xnack` instead.
    Release,
    /// Both of those.
    ProducersAndRelease,
}

/// A value in an older version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Downgraded {
    /// The new payload.
    pub payload: Vec<u8>,
    /// What it lacks.
    pub dropped: Option<Attribute>,
}

/// Rewrites `payload` for a reader of `version_max`, which is at least 10 and cannot read the payload.
///
/// Fields that expired before `now` are removed, because without their expiry time they would exist again. Returns
/// `None` if no field remains.
///
/// # Errors
/// It is not a payload that DUMP returns.
pub fn downgrade(payload: &[u8], version_max: u16, now: TimeMs) -> Result<Option<Downgraded>, DumpError> {
    let mut object = decode_dump_within(payload, usize::MAX, Versions::Known)?;
    let (mut payload, mut dropped) = (Vec::new(), None);
    match &mut object {
        Object::Hash(fields) => {
            fields.retain(|(_, _, expires)| expires.is_none_or(|at| now <= at));
            if fields.is_empty() {
                return Ok(None);
            }
            let fits = |at: TimeMs| VERSION_REDIS_7_4 <= version_max && at.0 as u64 <= REDIS_EXPIRE_MS_MAX;
            for (_, _, expires) in fields.iter_mut() {
                if expires.take_if(|at| !fits(*at)).is_some() {
                    dropped = Some(Attribute::FieldExpiry);
                }
            }
            if let Some(earliest) = fields.iter().filter_map(|(_, _, expires)| *expires).min() {
                dump_hash_metadata(&mut payload, fields, earliest);
                return Ok(Some(Downgraded { payload, dropped }));
            }
        }
        Object::Stream(stream) => dropped = downgrade_stream(&mut stream.state, version_max),
        _ => {}
    }
    encode_dump(&object, &mut payload);
    Ok(Some(Downgraded { payload, dropped }))
}

impl StreamState {
    /// Removes what Redis 7 lacks: idempotent producers are dropped, and released entries go to the consumer `xnack`.
    pub fn downgrade_to_redis_7(&mut self) {
        downgrade_stream(self, VERSION_REDIS_7_2);
    }
}

/// Returns the most important loss.
fn downgrade_stream(state: &mut StreamState, version_max: u16) -> Option<Attribute> {
    let lacks = |version| version_max < version || VERSIONS_VALKEY.contains(&version_max);
    let mut dropped = None;
    if version_max < VERSION_REDIS_7_2 {
        for consumer in state.groups.iter_mut().flat_map(|group| &mut group.consumers) {
            if consumer.active_at.replace(consumer.seen_at) != Some(consumer.seen_at) {
                dropped = Some(Attribute::ConsumerActiveTime);
            }
        }
    }
    for group in state.groups.iter_mut().filter(|_| lacks(VERSION_REDIS_8_8)) {
        let Some(at) = group.consumers.iter().position(|consumer| consumer.name == NO_CONSUMER) else { continue };
        let released = StreamConsumer { name: RELEASED_CONSUMER.to_vec(), ..group.consumers.remove(at) };
        if let Some(same) = group.consumers.iter_mut().find(|consumer| consumer.name == released.name) {
            same.pending.extend(released.pending);
            same.pending.sort_unstable_by_key(|entry| entry.id);
        } else {
            group.consumers.push(released);
        }
        dropped = Some(Attribute::Release);
    }
    let lost = if dropped == Some(Attribute::Release) { Attribute::ProducersAndRelease } else { Attribute::Producers };
    state.producers.take_if(|_| lacks(VERSION_REDIS_8_6)).map(|_| lost).or(dropped)
}

/// Redis 7.4: `earliest:i64 count (ttl name value)…`. `ttl` is 0 for no expiry, otherwise 1 more than the time after
/// `earliest`.
fn dump_hash_metadata(out: &mut Vec<u8>, fields: &[HashField], earliest: TimeMs) {
    put_payload(out, Encoding::HashMetadata, |out| {
        out.extend_from_slice(&earliest.0.to_le_bytes());
        put_length(out, fields.len() as u64);
        for field in fields {
            put_field_relative(out, field, earliest);
        }
    });
}

pub(crate) fn put_field_relative(out: &mut Vec<u8>, (name, value, expires): &HashField, earliest: TimeMs) {
    put_length(out, expires.map_or(0, |at| at.0.abs_diff(earliest.0) + 1));
    put_string(out, name);
    put_string(out, value);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{decode_dump, payload_version};

    fn hash(expiries: &[Option<i64>]) -> Object {
        let field = |(at, name): (&Option<i64>, u8)| (vec![name], b"v".to_vec(), at.map(TimeMs));
        Object::Hash(expiries.iter().zip(b'a'..).map(field).collect())
    }

    /// The value, its version and its loss after a downgrade at time 100.
    fn downgraded(object: &Object, version_max: u16) -> Option<(Object, u16, Option<Attribute>)> {
        let mut payload = Vec::new();
        encode_dump(object, &mut payload);
        let Downgraded { payload, dropped } = downgrade(&payload, version_max, TimeMs(100)).unwrap()?;
        Some((decode_dump(&payload).unwrap(), payload_version(&payload).unwrap(), dropped))
    }

    #[test]
    fn a_hash_keeps_the_expiry_times_that_the_target_can_hold() {
        let lost = Some(Attribute::FieldExpiry);
        let expiring = hash(&[Some(900), None, Some(500)]);
        for version in [10, 11] {
            assert_eq!(downgraded(&expiring, version), Some((hash(&[None; 3]), 10, lost)));
        }
        assert_eq!(downgraded(&expiring, 12), Some((expiring, 12, None)));
        assert_eq!(downgraded(&hash(&[Some(500), Some(1 << 48)]), 12), Some((hash(&[Some(500), None]), 12, lost)));
    }

    #[test]
    fn expired_fields_do_not_return() {
        assert_eq!(downgraded(&hash(&[None, Some(99)]), 10), Some((hash(&[None]), 10, None)));
        assert_eq!(downgraded(&hash(&[Some(99)]), 10), None);
    }
}
