//! DUMPPART: returns a large collection as a sequence of payloads of bounded size, and any other value as DUMP does.
//!
//! ```text
//! DUMPPART key cursor ─► [next cursor, payload]       0 begins and ends; the payload is null if the part has nothing
//! cursor                 version-database-form-order/count/place
//! ```
//! The server keeps nothing between two calls. Only the last part of a stream has its consumer groups.
//!
//! Invariant: if no call fails, the parts have each element of one version of the key exactly once.

use super::dump::{QUEUE, ensure_payload_fits, payload};
use crate::streams::dump::{dump_state, given};
use base::TimeMs;
use engine::call::{Call, Flow};
use engine::error::Error;
use keyspace::Value;
use keyspace::database::has_expired;
use keyspace::index::entry::Stored;
use rdb::{Object, PART_BYTES};
use std::ops::ControlFlow;
use values::hasher::hash_bytes;
use values::list::End;
use values::pages::Reach;
use values::stream::{Stream, StreamId};

/// What an element counts beside its strings. This limits the elements of a part.
const ELEMENT_BYTES: usize = 16;
/// The elements of one step of a scan.
const STEP_COUNT: usize = 4;

const CHANGED: Error = Error::text("CHANGED the key has changed since its first part was read");

/// Marks a call that has waited for its pages once. It reads those that are missing again under its lock.
struct HasReadAhead;

/// The position in a collection.
#[derive(Default)]
struct Walk {
    /// The elements that have been passed.
    count: usize,
    /// The cursor of a scan, or the ID of the last stream entry.
    place: u128,
    /// The size of the current part.
    bytes: usize,
}

/// Differs between processes whose hash tables have different orders.
pub(crate) fn order_tag() -> u16 {
    hash_bytes(b"the order of tables") as u16
}

pub(super) fn dump_part(call: &mut Call<'_>) -> Result<Flow, Error> {
    let mut limit = call.result_limit();
    let (key, cursor, now) = (call.arg(1), call.arg(2), call.expiry_cutoff());
    let has_read_ahead = call.state().take_kept::<HasReadAhead>().is_some();
    let mut walk = if cursor == b"0" { Walk::default() } else { Walk::parse(cursor, &identity(call, key))? };
    let is_spilled = call.tx.find(key).is_some_and(|found| matches!(call.tx.entry(found).stored(), Stored::Spilled));
    // Until a cluster has enabled pages, each part could read the whole value again.
    if is_spilled && cursor != b"0" {
        return Err(Error::text("ERR the value has left memory since its first part was read; use DUMP"));
    }
    let mut paged_bytes = call.tx.paged_bytes(key, usize::MAX);
    let bytes = match call.tx.peek_value(key)? {
        Some(Stored::Boxed(Value::Queue(_))) => return Err(QUEUE),
        Some(Stored::Boxed(Value::Bloom(filter))) => {
            // Its payload cannot be divided.
            limit.ensure(filter.shape().bytes() as usize)?;
            paged_bytes = 0;
            0
        }
        Some(Stored::Boxed(Value::PagedBytes(_))) => {
            paged_bytes = 0;
            0
        }
        Some(Stored::Boxed(Value::List(list))) => list.expanded_bytes(),
        Some(Stored::Boxed(Value::Stream(stream))) => {
            limit.ensure(stream.groups().map(|(_, group)| 2 * group.paged_bytes(usize::MAX)).sum())?;
            stream.bytes()
        }
        Some(Stored::Boxed(value)) if !matches!(value, Value::Bytes(_) | Value::Json(_)) => value.bytes(),
        _ => 0,
    };
    if bytes + paged_bytes == 0 {
        ensure_payload_fits(call, key)?;
    }
    if 0 < paged_bytes && !has_read_ahead {
        call.tx.read_ahead(key, Reach::Indexes(walk.count as i64, -1));
        call.tx.read_ahead(key, Reach::FromId(walk.last_id()));
        if 0 < call.tx.missing_count() {
            call.state().keep(HasReadAhead);
            return Err(Error::Spilled);
        }
    }
    let (payload, is_last) = match call.tx.peek_value(key)? {
        Some(Stored::Boxed(value)) if cursor != b"0" || PART_BYTES < bytes + paged_bytes => walk.part(value, now)?,
        value => (value.and_then(|value| payload(value, now)), true),
    };
    let next = if is_last { "0".to_owned() } else { format!("{}/{}/{}", identity(call, key), walk.count, walk.place) };
    call.reply.array(2);
    call.reply.bulk(next.as_bytes());
    match payload {
        Some(payload) => call.reply.bulk(&payload),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

/// What determines the elements at `key` and their order. After SWAPDB, another key may have the same version.
fn identity(call: &Call<'_>, key: &[u8]) -> String {
    let tx = &call.tx;
    let version = tx.peek_resident(key).map_or(0, |found| tx.entry(found).version().0);
    let partition = tx.partition(tx.keyspace().partition_of(key)).expect("the row names the key");
    format!("{version}-{}-{}-{}", partition.physical(tx.db()), u8::from(tx.is_paged(key)), order_tag())
}

impl Walk {
    fn parse(cursor: &[u8], identity: &str) -> Result<Walk, Error> {
        let parse = || {
            let (named, rest) = std::str::from_utf8(cursor).ok()?.split_once('/')?;
            let (count, place) = rest.split_once('/')?;
            let count = usize::try_from(count.parse::<i64>().ok()?).ok()?;
            Some((named, Walk { count, place: place.parse().ok()?, bytes: 0 }))
        };
        let (named, walk) = parse().ok_or(Error::text("ERR invalid cursor"))?;
        if named == identity { Ok(walk) } else { Err(CHANGED) }
    }

    fn last_id(&self) -> StreamId {
        StreamId { ms: (self.place >> 64) as u64, seq: self.place as u64 }
    }

    /// Counts an element. Breaks if the part is full.
    fn pass(&mut self, bytes: usize) -> ControlFlow<()> {
        (self.count, self.bytes) = (self.count + 1, self.bytes + bytes + ELEMENT_BYTES);
        if self.bytes < PART_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    /// Scans a collection of `total` elements until the part is full. Returns whether the scan has ended.
    fn scan(&mut self, total: usize, mut step: impl FnMut(u64, &mut Walk) -> u64) -> Result<bool, Error> {
        while self.bytes < PART_BYTES {
            self.place = step(self.place as u64, self).into();
            if self.place == 0 {
                // A scan misses nothing, but it may repeat elements if the value was spilled and read back meanwhile.
                return if self.count == total { Ok(true) } else { Err(CHANGED) };
            }
        }
        Ok(false)
    }

    /// The payload of the next part, and whether it is the last.
    fn part(&mut self, value: &Value, now: TimeMs) -> Result<(Option<Vec<u8>>, bool), Error> {
        let (object, is_last) = match value {
            Value::Hash(hash) => {
                let mut fields = Vec::new();
                let is_last = self.scan(hash.len(), |cursor, walk| {
                    hash.scan(cursor, STEP_COUNT, |field| {
                        _ = walk.pass(field.name.len() + field.value.len());
                        if !has_expired(field.expires, now) {
                            fields.push((field.name.to_vec(), field.value.to_vec(), field.expires));
                        }
                    })
                })?;
                (Object::Hash(fields), is_last)
            }
            Value::Set(set) => {
                let mut members = Vec::new();
                let is_last = self.scan(set.len(), |cursor, walk| {
                    set.scan(cursor, STEP_COUNT, |member| {
                        _ = walk.pass(member.len());
                        members.push(member.to_vec());
                    })
                })?;
                (Object::Set(members), is_last)
            }
            Value::SortedSet(set) if self.count < set.len() => {
                let mut members = Vec::new();
                _ = set.visit(self.count..set.len(), |scored| {
                    members.push((scored.member.to_vec(), scored.score));
                    self.pass(scored.member.len())
                });
                (Object::SortedSet(members), self.count == set.len())
            }
            Value::List(list) if self.count < list.len() => {
                let mut items = Vec::new();
                list.walk(End::Front, self.count..list.len(), |item| {
                    let item = item.bytes();
                    items.push(item.to_vec());
                    self.pass(item.len())
                });
                (Object::List(items), self.count == list.len())
            }
            Value::Stream(stream) => return self.stream_part(stream),
            _ => return Err(CHANGED),
        };
        let payload = (!object.is_empty_collection()).then(|| {
            let mut out = Vec::new();
            rdb::encode_dump(&object, &mut out);
            out
        });
        Ok((payload, is_last))
    }

    fn stream_part(&mut self, stream: &Stream) -> Result<(Option<Vec<u8>>, bool), Error> {
        let (mut entries, mut out) = (Vec::new(), Vec::new());
        let walked = stream.range(self.last_id().next().ok_or(CHANGED)?, StreamId::MAX).try_for_each(|entry| {
            self.place = u128::from(entry.id.ms) << 64 | u128::from(entry.id.seq);
            entries.push((given(entry.id), entry.fields()));
            self.pass(entry.fields().map(|(name, value)| name.len() + value.len() + ELEMENT_BYTES).sum())
        });
        let is_last = walked.is_continue() || self.count as u64 == stream.len();
        rdb::dump_stream(&mut out, entries.into_iter(), &dump_state(stream, is_last));
        Ok((Some(out), is_last))
    }
}
