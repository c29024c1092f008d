//! The contents of a key, in a form that is equal on two servers with the same data.
//!
//! It leaves out what Redis does not replicate exactly, even to its own replicas: the order in hashes and sets, the
//! cached count of a `HyperLogLog`, and in streams the counters, idle consumers, and times and counts of deliveries.

use base::TimeMs;
use env::{Clock, RealClock};
use rdb::{Object, Stream, StreamId};
use std::ops::Range;
use wire::value::Value;

/// Where a `HyperLogLog` has its cached count.
const HLL_CACHE: Range<usize> = 8..16;

/// A key on one server.
pub(super) enum Contents {
    /// It does not exist.
    Absent,
    /// Its type exists on only one of the servers.
    Foreign,
    /// Its value, and when it expires in Unix milliseconds.
    Present(Object, Option<i64>),
}

impl Contents {
    /// Decodes the replies to DUMP and PEXPIRETIME, or to PTTL if `is_relative`. The error is an error reply.
    pub(super) fn of(dump: &Value, expiry: &Value, is_relative: bool) -> Result<Contents, String> {
        let now = RealClock::new().wall_ms();
        let (payload, expires) = match (dump, expiry) {
            (Value::Error(error), _) if error.ends_with(b"cannot be dumped") => return Ok(Contents::Foreign),
            (Value::Error(error), _) | (_, Value::Error(error)) => {
                return Err(String::from_utf8_lossy(error).into_owned());
            }
            (Value::Bulk(payload), Value::Integer(-1)) => (payload, None),
            (Value::Bulk(payload), Value::Integer(time @ 0..)) => {
                (payload, Some(if is_relative { now.0.saturating_add(*time) } else { *time }))
            }
            _ => return Ok(Contents::Absent),
        };
        let Ok(object) = rdb::decode_dump(payload) else { return Ok(Contents::Foreign) };
        Ok(normalized(object, now).map_or(Contents::Absent, |object| Contents::Present(object, expires)))
    }

    /// How the key in Larder differs from this one on the source.
    pub(super) fn difference(&self, found: &Contents, tolerance_ms: u64) -> Option<&'static str> {
        match (self, found) {
            (Contents::Absent, Contents::Absent) => None,
            (Contents::Foreign, _) => Some("Larder does not have its type"),
            (_, Contents::Absent) => Some("missing in Larder"),
            (Contents::Absent, _) => Some("exists only in Larder"),
            (Contents::Present(one, at), Contents::Present(other, other_at)) if one == other => {
                let is_near = at.zip(*other_at).is_some_and(|(at, other_at)| at.abs_diff(other_at) <= tolerance_ms);
                (at != other_at && !is_near).then_some("the expiry times differ")
            }
            (Contents::Present(..), _) => Some("the values differ"),
        }
    }

    /// Whether a later read from the same server has found the same.
    pub(super) fn is_unchanged(&self, later: &Contents, tolerance_ms: u64) -> bool {
        matches!((self, later), (Contents::Foreign, Contents::Foreign))
            || self.difference(later, tolerance_ms).is_none()
    }
}

/// Returns `None` for a hash whose fields have all expired.
fn normalized(mut object: Object, now: TimeMs) -> Option<Object> {
    match &mut object {
        Object::String(bytes) if bytes.starts_with(b"HYLL") && HLL_CACHE.end <= bytes.len() => bytes[HLL_CACHE].fill(0),
        Object::Set(members) => members.sort_unstable(),
        Object::Hash(fields) => {
            fields.retain(|(_, _, expires)| expires.is_none_or(|at| now < at));
            fields.sort_unstable();
            fields.first()?;
        }
        Object::Stream(stream) => normalize_stream(stream),
        Object::String(_) | Object::List(_) | Object::SortedSet(_) => {}
    }
    Some(object)
}

fn normalize_stream(Stream { state, .. }: &mut Stream) {
    (state.max_deleted_id, state.entries_added) = (StreamId::default(), 0);
    state.groups.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    for group in &mut state.groups {
        group.entries_read = None;
        group.consumers.retain(|consumer| !consumer.pending.is_empty());
        group.consumers.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        for consumer in &mut group.consumers {
            (consumer.seen_at, consumer.active_at) = (TimeMs(0), None);
            for pending in &mut consumer.pending {
                (pending.delivered_at, pending.delivery_count) = (TimeMs(0), 0);
            }
        }
    }
}
