//! The contents of a key, in a form that is equal on two servers with the same data.
//!
//! It leaves out what Redis does not replicate exactly, even to its own replicas: the order in hashes and sets, the
//! cached count of a `HyperLogLog`, and in streams the counters, idle consumers, idempotent producers, and times and counts of deliveries.
//!
//! A value is reduced to a digest part by part, so a collection is never in memory as a whole.

use crate::remote::parts::has_changed;
use crate::remote::{Connection, Failure};
use base::TimeMs;
use env::{Clock, RealClock};
use rdb::{Object, StreamId, StreamState};
use std::hash::{BuildHasher, Hash, RandomState};
use std::ops::Range;
use std::sync::LazyLock;
use wire::value::Value;

/// Where a `HyperLogLog` has its cached count.
const HLL_CACHE: Range<usize> = 8..16;
/// A payload of this size is decoded as it arrives.
const LONG_BYTES_MIN: u64 = 16 << 10;

/// The hash function of all digests. Its key is random, so no values collide in every run.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A key on one server.
pub(super) enum Contents {
    /// It does not exist.
    Absent,
    /// Its type exists on only one of the servers.
    Foreign,
    /// It changed between two of its parts.
    Changing,
    /// Its value, and when it expires in Unix milliseconds.
    Present(Digest, Option<i64>),
}

/// Reads keys. `expiry` is PEXPIRETIME or PTTL.
pub(super) fn read(connection: &mut Connection, keys: &[Vec<u8>], expiry: &[u8]) -> Result<Vec<Contents>, Failure> {
    connection.request_values(keys, expiry)?;
    let mut replies = Vec::new();
    for _ in keys {
        let (dump, time) = (read_dump(connection)?, connection.read()?);
        replies.push((dump, time, if expiry == b"PTTL" { RealClock::new().wall_ms().0 } else { 0 }));
    }
    let contents = keys.iter().zip(replies).map(|(key, (dump, time, base_ms))| {
        Ok(match (complete(connection, key, dump)?, time) {
            (Contents::Present(digest, _), Value::Integer(time @ -1..)) => {
                Contents::Present(digest, (0 <= time).then(|| base_ms.saturating_add(time)))
            }
            (_, Value::Error(error)) => return Err(refusal(&error)),
            (Contents::Present(..), _) => Contents::Absent,
            (contents, _) => contents,
        })
    });
    contents.collect()
}

/// The reply to DUMP or DUMPPART.
enum Dump {
    Complete(Contents),
    FirstPart(Value),
    Refused(Failure),
}

fn refusal(error: &[u8]) -> Failure {
    Failure::Refused(String::from_utf8_lossy(error).into_owned())
}

fn read_dump(connection: &mut Connection) -> Result<Dump, Failure> {
    let mut digest = Digest::default();
    if let Some(decoded) =
        connection.read_long(LONG_BYTES_MIN, |payload| rdb::read_dump(payload, |part| digest.add(part)))?
    {
        return Ok(Dump::Complete(decoded.map_or(Contents::Foreign, |()| digest.finish())));
    }
    Ok(match connection.read()? {
        Value::Error(error) if error.ends_with(b"cannot be dumped") => Dump::Complete(Contents::Foreign),
        Value::Error(error) => Dump::Refused(refusal(&error)),
        Value::Bulk(payload) => Dump::Complete(rdb::decode_dump(&payload).map_or(Contents::Foreign, |object| {
            digest.add(object);
            digest.finish()
        })),
        reply @ Value::Array(_) => Dump::FirstPart(reply),
        _ => Dump::Complete(Contents::Absent),
    })
}

/// Reads the rest of a value. If its parts are refused, as by a shard's leader of an earlier release, DUMP reads it at once.
fn complete(connection: &mut Connection, key: &[u8], dump: Dump) -> Result<Contents, Failure> {
    match read_parts(connection, key, dump) {
        Err(Failure::Refused(_)) => {
            connection.send(&[&[b"DUMP", key]])?;
            let whole = read_dump(connection)?;
            read_parts(connection, key, whole)
        }
        contents => contents,
    }
}

fn read_parts(connection: &mut Connection, key: &[u8], dump: Dump) -> Result<Contents, Failure> {
    let (first, mut digest) = match dump {
        Dump::Complete(contents) => return Ok(contents),
        Dump::Refused(failure) => return Err(failure),
        Dump::FirstPart(first) => (first, Digest::default()),
    };
    let read = connection.each_part(key, first, |payload| {
        rdb::decode_dump(payload).map(|part| digest.add(part)).map_err(|error| Failure::Refused(error.to_string()))
    });
    match read {
        Err(Failure::Refused(why)) if has_changed(&why) => Ok(Contents::Changing),
        read => read.map(|()| digest.finish()),
    }
}

impl Contents {
    /// How the key in Larder differs from this one on the source.
    pub(super) fn difference(&self, found: &Contents, tolerance_ms: u64) -> Option<&'static str> {
        match (self, found) {
            (Contents::Absent, Contents::Absent) => None,
            (Contents::Foreign, _) => Some("Larder does not have its type"),
            (_, Contents::Absent) => Some("missing in Larder"),
            (Contents::Absent, _) => Some("exists only in Larder"),
            (Contents::Changing, _) | (_, Contents::Changing) => Some("it changes while it is read"),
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

/// The sum of the hashes of a value's elements. It does not depend on how the value was divided into parts.
#[derive(Default, PartialEq)]
pub(super) struct Digest {
    sum: u64,
    count: u64,
    /// The state of a stream, from its last part.
    state: Option<StreamState>,
}

impl Digest {
    fn add(&mut self, part: Object) {
        match part {
            Object::String(mut bytes) => {
                if bytes.starts_with(b"HYLL") && HLL_CACHE.end <= bytes.len() {
                    bytes[HLL_CACHE].fill(0);
                }
                self.extend("string", std::iter::once(bytes));
            }
            // Servers differ in the order of members and in the spelling of numbers.
            Object::Json(text) => {
                let parsed = serde_json::from_slice::<serde_json::Value>(&text);
                self.extend("json", std::iter::once(parsed.map_err(|_| text)));
            }
            Object::Bloom(filter) => self.extend("bloom", std::iter::once((filter.shape.item_count(), filter.bits))),
            Object::List(items) => self.extend("list", (self.count..).zip(items)),
            Object::Set(members) => self.extend("set", members.iter()),
            Object::Hash(fields) => {
                let now = RealClock::new().wall_ms();
                let live = fields.iter().filter(|(_, _, expires)| expires.is_none_or(|at| now < at));
                self.extend("hash", live.map(|(name, value, expires)| (name, value, expires.map(|at| at.0))));
            }
            // Adding 0 makes -0 equal to 0.
            Object::SortedSet(members) => {
                self.extend("zset", members.iter().map(|(member, score)| (member, (score + 0.0).to_bits())));
            }
            Object::Stream(stream) => {
                self.extend(
                    "stream",
                    stream.entries.iter().map(|entry| (entry.id.ms, entry.id.seq, &entry.names, &entry.values)),
                );
                normalize_stream(self.state.insert(stream.state));
            }
        }
    }

    fn extend(&mut self, kind: &str, elements: impl Iterator<Item = impl Hash>) {
        for element in elements {
            (self.sum, self.count) = (self.sum.wrapping_add(HASHER.hash_one((kind, element))), self.count + 1);
        }
    }

    /// A hash whose fields have all expired is absent.
    fn finish(self) -> Contents {
        if self == Digest::default() { Contents::Absent } else { Contents::Present(self, None) }
    }
}

fn normalize_stream(state: &mut StreamState) {
    (state.max_deleted_id, state.entries_added) = (StreamId::default(), 0);
    state.producers = None;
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
