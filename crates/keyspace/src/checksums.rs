//! Checksums of keys and their values, by which the members of a cluster compare their data.
//!
//! ```text
//! Partition::list_checksums   a range of keys under one lock; complete for short strings
//! ValueChecksum::advance      any other value, a bounded part under each lock
//! ```
//! A checksum covers what `digest.rs` shows, except for the order in which a queue delivers its jobs. It does not depend on
//! how a value is kept in memory.
//!
//! Ranges and checksums are based on [`hash_bytes`], whose seed the members of a cluster share. Two nodes can compare them
//! only if their [`scheme`] is equal.
//!
//! Deliberately not here: locks, and reading spilled values.

use crate::index::entry::{EntryRef, Stored};
use crate::partition::Partition;
use base::number::format_i64;
use base::{TimeMs, Version};
use std::ops::{ControlFlow, Range};
use values::databases::{PHYSICAL_DB_COUNT, TRANSFERS_DB};
use values::error::ReadError;
use values::hasher::hash_bytes;
use values::list::End;
use values::pages::Reach;
use values::queue::QueueCursor;
use values::sorted_set::Direction;
use values::stream::{Counters, Group, Stream, StreamId};
use values::table::{CURSOR_BITS, point_of};
use values::value::Value;

/// Increment this whenever the checksum of any value changes. Nodes of different formats are not compared.
const FORMAT: u64 = 1;
/// The position after all keys of a partition. A position is a physical database, followed by a scan cursor.
pub const POSITION_END: u64 = (TRANSFERS_DB as u64) << CURSOR_BITS;
/// Longest string that is hashed while keys are listed.
const SHORT_BYTES_MAX: usize = 256;
/// The cold keys that are read at a time while keys are listed.
const COLD_COUNT_MAX: usize = 64;
/// The work of one step, in bytes.
const STEP_BYTES: usize = 64 << 10;
/// The fixed cost of an element, in bytes of work, because each element is probably a cache miss.
const ELEMENT_BYTES: usize = 128;

/// Identifies the way in which this process computes checksums.
pub fn scheme() -> u64 {
    // The hash function has a separate path for each of these lengths.
    let probe: [u8; 600] = std::array::from_fn(|index| index as u8);
    combine(&[FORMAT], &[3, 7, 15, 40, 200, 600].map(|length| &probe[..length]))
}

/// The hash of a sequence of numbers and strings.
pub fn combine(numbers: &[u64], strings: &[&[u8]]) -> u64 {
    let strings = strings.iter().flat_map(|string| [string.len() as u64, hash_bytes(string)]);
    let chain = |state: u64, number: u64| hash_bytes([state.to_le_bytes(), number.to_le_bytes()].as_flattened());
    numbers.iter().copied().chain(strings).fold(0, chain)
}

fn time_bits(time: Option<TimeMs>) -> u64 {
    time.map_or(i64::MIN, |time| time.0) as u64
}

/// Identifies a key within a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId {
    /// Its physical database.
    pub db: u8,
    /// The hash of its name.
    pub hash: u64,
}

impl KeyId {
    /// A pseudo-key for the partition itself: its version and its database map. It is listed at position 0.
    pub const PARTITION: KeyId = KeyId { db: u8::MAX, hash: 0 };

    /// Where the key is listed.
    pub fn position(self) -> u64 {
        if self == KeyId::PARTITION { 0 } else { (u64::from(self.db) << CURSOR_BITS) | point_of(self.hash) }
    }
}

/// The state of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyChecksum {
    /// The key.
    pub id: KeyId,
    /// Its version.
    pub version: Version,
    /// The wrapping sum of the checksums of its properties and of its value.
    pub checksum: u64,
}

/// A key whose checksum may not cover its value yet.
#[derive(Clone, Copy, Debug)]
pub struct Listed {
    /// The key's state.
    pub key: KeyChecksum,
    /// If false, the caller adds a [`ValueChecksum`].
    pub has_value: bool,
}

impl Listed {
    fn of(id: KeyId, entry: &EntryRef<'_>) -> Listed {
        let properties = [entry.kind() as u64, u64::from(entry.revision()), time_bits(entry.expires())];
        let value = match entry.stored() {
            Stored::Inline(bytes) if SHORT_BYTES_MAX < bytes.len() => None,
            stored @ (Stored::Inline(_) | Stored::Int(_)) => ValueChecksum::default().advance(stored),
            Stored::Boxed(_) | Stored::Spilled => None,
        };
        let checksum = combine(&properties, &[]).wrapping_add(value.unwrap_or(0));
        Listed { key: KeyChecksum { id, version: entry.version(), checksum }, has_value: value.is_some() }
    }
}

impl Partition {
    /// Lists keys from the start of `range`, until their number reaches `count_max` or their size reaches `bytes_max`.
    /// Returns them and the position where the listing stopped, which is always after the start.
    ///
    /// # Errors
    /// A key file cannot be read.
    pub fn list_checksums(
        &self,
        range: Range<u64>,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<(Vec<Listed>, u64), ReadError> {
        let mut keys = Vec::new();
        if range.start == 0 {
            keys.extend(self.find_checksum(KeyId::PARTITION));
        }
        let (mut position, mut bytes, mut bucket_count) = (range.start, 0, 0);
        while position < range.end.min(POSITION_END) {
            let db = (position >> CURSOR_BITS) as u8;
            let first = u64::from(db) << CURSOR_BITS;
            let next = self.db(db).scan(position - first, count_max.min(COLD_COUNT_MAX), |entry| {
                let id = KeyId { db, hash: hash_bytes(entry.key()) };
                // The range may come from a table with smaller buckets.
                if range.contains(&id.position()) {
                    bytes += entry.heap_bytes().max(entry.value_bytes());
                    keys.push(Listed::of(id, &entry));
                }
            })?;
            position = first + if next == 0 { 1 << CURSOR_BITS } else { next };
            bucket_count += 1;
            if count_max <= keys.len().max(bucket_count) || bytes_max <= bytes {
                break;
            }
        }
        Ok((keys, position.min(range.end)))
    }

    /// Lists one key, if it exists and is not [cold](Partition::load_by_hash).
    pub fn find_checksum(&self, id: KeyId) -> Option<Listed> {
        if id == KeyId::PARTITION {
            let key = KeyChecksum { id, version: self.version(), checksum: combine(&[], &[&self.db_map()]) };
            return Some(Listed { key, has_value: true });
        }
        self.find_by_id(id).map(|entry| Listed::of(id, &entry))
    }

    /// The entry of such a key.
    pub fn find_by_id(&self, id: KeyId) -> Option<EntryRef<'_>> {
        let index = (id.db < PHYSICAL_DB_COUNT).then(|| self.index(id.db))?;
        index.find_where(id.hash, |_| true).map(|place| index.entry(place))
    }
}

/// Computes the checksum of a value in steps. The key must keep its version meanwhile.
///
/// The checksum is the sum of the hashes of the elements. Where their order matters, a hash covers the element's index.
#[derive(Default)]
pub struct ValueChecksum {
    sum: u64,
    /// The elements that were added. A string or a queue counts one for each step.
    count: usize,
    /// The work done in this step.
    step_bytes: usize,
    /// In a hash or a set.
    cursor: u64,
    stream: Option<StreamCursor>,
    queue: Option<QueueCursor>,
}

#[derive(Clone, Copy)]
enum StreamCursor {
    /// At this entry.
    Entries(StreamId),
    /// At the group with this index: at its consumers, or at a pending entry.
    Group(usize, Option<StreamId>),
}

impl ValueChecksum {
    /// The checksum of a whole value.
    pub fn of(value: &Value) -> u64 {
        let mut checksum = ValueChecksum::default();
        loop {
            if let Some(sum) = checksum.advance(Stored::Boxed(value)) {
                return sum;
            }
        }
    }

    /// The elements that the next step reads, at most.
    pub fn reach(&self, value: &Value) -> Reach<'static> {
        match (value, self.stream) {
            (Value::PagedBytes(_), _) => {
                Reach::Indexes((self.count * STEP_BYTES) as i64, ((self.count + 1) * STEP_BYTES) as i64)
            }
            (Value::Stream(_), None) => Reach::FromId(StreamId::MIN),
            (_, Some(StreamCursor::Entries(from))) => Reach::FromId(from),
            _ => Reach::Indexes(self.count as i64, (self.count + STEP_BYTES / ELEMENT_BYTES + 1) as i64),
        }
    }

    /// Hashes the next part of the value. Returns the checksum after the last part.
    ///
    /// # Cost
    /// Some tens of microseconds. An element of a collection is never split, and neither are the consumers of a group.
    ///
    /// # Panics
    /// When the value is spilled.
    pub fn advance(&mut self, stored: Stored<'_>) -> Option<u64> {
        self.step_bytes = 0;
        let is_done = match stored {
            Stored::Inline(bytes) => self.add_string(bytes),
            Stored::Int(number) => self.add_string(&format_i64(number)),
            Stored::Boxed(value) => self.add_value(value),
            Stored::Spilled => unreachable!("the caller reads a spilled value"),
        };
        is_done.then_some(self.sum)
    }

    /// Adds an element. Breaks if the step has done its work.
    fn add(&mut self, numbers: &[u64], strings: &[&[u8]]) -> ControlFlow<()> {
        self.sum = self.sum.wrapping_add(combine(numbers, strings));
        self.count += 1;
        self.step_bytes += ELEMENT_BYTES + strings.iter().map(|string| string.len()).sum::<usize>();
        if self.step_bytes < STEP_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    fn add_indexed(&mut self, strings: &[&[u8]]) -> ControlFlow<()> {
        self.add(&[self.count as u64], strings)
    }

    fn add_string(&mut self, bytes: &[u8]) -> bool {
        let rest = bytes.get(self.count * STEP_BYTES..).unwrap_or_default();
        _ = self.add_indexed(&[&rest[..rest.len().min(STEP_BYTES)]]);
        rest.len() <= STEP_BYTES
    }

    fn add_value(&mut self, value: &Value) -> bool {
        match value {
            Value::Bytes(bytes) => self.add_string(bytes),
            Value::PagedBytes(string) => {
                let (start, mut part) = (self.count * STEP_BYTES, Vec::new());
                string.append_to(start..start + STEP_BYTES, &mut part);
                _ = self.add_indexed(&[&part]);
                string.length() <= start + STEP_BYTES
            }
            Value::Hash(hash) => self.add_scanned(hash.len(), |this, cursor| {
                hash.scan(cursor, 1, |field| _ = this.add(&[time_bits(field.expires)], &[field.name, field.value]))
            }),
            Value::Set(set) => {
                self.add_scanned(set.len(), |this, cursor| set.scan(cursor, 1, |member| _ = this.add(&[], &[&member])))
            }
            Value::List(list) => {
                list.walk(End::Front, self.count..list.len(), |element| self.add_indexed(&[&element.bytes()]));
                self.count == list.len()
            }
            Value::SortedSet(set) => {
                let mut rest = set.walk(self.count..set.len(), Direction::Ascending);
                // Adding zero turns -0 into 0.
                _ = rest.try_for_each(|scored| self.add(&[(scored.score + 0.0).to_bits()], &[scored.member]));
                self.count == set.len()
            }
            Value::NameBlock(block) => {
                let mut rest = (self.count..block.count()).map(|index| block.at(index));
                _ = rest.try_for_each(|(name, record)| self.add(&[], &[name, record]));
                self.count == block.count()
            }
            Value::Json(text) => self.add_string(text),
            Value::Bloom(filter) => {
                filter.walk(self.count, |block| self.add_indexed(&[block]));
                let is_done = self.count == filter.block_count();
                if is_done {
                    _ = self.add(&[], &[&filter.shape().encode()]);
                }
                is_done
            }
            Value::Stream(stream) => self.add_stream(stream),
            Value::Queue(queue) => {
                let (cursor, mut piece) = (self.queue.get_or_insert_with(|| QueueCursor::new(queue)), Vec::new());
                let is_last = cursor.put_piece(queue, STEP_BYTES / 4, &mut piece);
                _ = self.add_indexed(&[&piece]);
                is_last
            }
        }
    }

    /// Continues the scan of a hash or a set with `length` elements.
    fn add_scanned(&mut self, length: usize, scan: impl Fn(&mut ValueChecksum, u64) -> u64) -> bool {
        while self.step_bytes < STEP_BYTES {
            self.cursor = scan(self, self.cursor);
            if self.cursor == 0 {
                if self.count == length {
                    return true;
                }
                // The value was spilled and read back into another table, so the scan has repeated elements.
                *self = ValueChecksum::default();
                break;
            }
        }
        false
    }

    fn add_stream(&mut self, stream: &Stream) -> bool {
        self.stream = Some(match self.stream.unwrap_or(StreamCursor::Entries(StreamId::MIN)) {
            StreamCursor::Entries(from) => {
                self.add_entries(stream, from).map_or(StreamCursor::Group(0, None), StreamCursor::Entries)
            }
            StreamCursor::Group(index, from) => {
                let Some((name, group)) = stream.groups().nth(index) else {
                    let Counters { last_id: last, max_deleted_id: deleted, entries_added } = stream.counters();
                    _ = self.add(&[last.ms, last.seq, deleted.ms, deleted.seq, entries_added], &[]);
                    stream.producers().into_iter().for_each(|producers| self.add_producers(producers));
                    return true;
                };
                let next = self.add_group(name, group, from);
                StreamCursor::Group(index + usize::from(next.is_none()), next)
            }
        });
        false
    }

    fn add_producers(&mut self, producers: &values::stream::Producers) {
        let state = producers.state();
        _ = self.add(&[state.window.seconds, state.window.count_max, state.added_count, state.duplicate_count], &[]);
        for (name, entry) in producers.messages() {
            _ = self.add(&[entry.ms, entry.seq], &[name.producer, name.message]);
        }
    }

    /// Returns the first entry that was not added.
    fn add_entries(&mut self, stream: &Stream, from: StreamId) -> Option<StreamId> {
        for entry in stream.range(from, StreamId::MAX) {
            if STEP_BYTES <= self.step_bytes {
                return Some(entry.id);
            }
            for (name, value) in entry.fields() {
                _ = self.add(&[self.count as u64, entry.id.ms, entry.id.seq], &[name, value]);
            }
        }
        None
    }

    /// Returns the first pending entry that was not added.
    fn add_group(&mut self, name: &[u8], group: &Group, from: Option<StreamId>) -> Option<StreamId> {
        if from.is_none() {
            let progress = group.progress();
            let entries_read = progress.entries_read.unwrap_or(u64::MAX);
            _ = self.add(&[progress.last_id.ms, progress.last_id.seq, entries_read], &[name]);
            for consumer in group.consumers() {
                _ = self.add(&[consumer.seen_at().0 as u64, time_bits(consumer.active_at())], &[name, consumer.name()]);
            }
        }
        for pending in group.pending(from.unwrap_or(StreamId::MIN), StreamId::MAX) {
            if STEP_BYTES <= self.step_bytes {
                return Some(pending.id);
            }
            let numbers = [pending.id.ms, pending.id.seq, pending.delivered_at.0 as u64, pending.delivery_count];
            _ = self.add(&numbers, &[name, pending.consumer]);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::entry::{Meta, Payload};
    use base::{PartitionId, SharedBytes};
    use values::list::List;
    use values::location::Location;
    use values::set::Set;
    use values::string::Str;

    fn names(numbers: Range<u32>) -> impl DoubleEndedIterator<Item = Vec<u8>> {
        numbers.map(|number| format!("name:{number}").into_bytes())
    }

    fn set_of(members: impl Iterator<Item = Vec<u8>>) -> Value {
        let mut set = Set::new();
        members.for_each(|member| _ = set.add(&member));
        Value::Set(set)
    }

    fn list_of(elements: impl Iterator<Item = Vec<u8>>) -> Value {
        let mut list = List::new();
        elements.for_each(|element| list.push(End::Back, Str::of(&element)));
        Value::List(list)
    }

    fn partition_of(keys: impl Iterator<Item = Vec<u8>>) -> Partition {
        let mut partition = Partition::new(PartitionId(0));
        let meta = Meta {
            version: Version(1),
            location: Location::NONE,
            expires: None,
            revision: 1,
            access: 0,
            size: crate::index::size::KeptSize::NONE,
        };
        keys.for_each(|key| _ = partition.restore(key[key.len() - 1] % 3, &key, Payload::Inline(b"value"), &meta));
        partition
    }

    #[test]
    fn order_matters_in_a_list_and_not_in_a_set() {
        let (up, down) = (|| names(0..5000), || names(0..5000).rev());
        assert_eq!(ValueChecksum::of(&set_of(up())), ValueChecksum::of(&set_of(down())));
        assert_ne!(ValueChecksum::of(&set_of(up())), ValueChecksum::of(&set_of(names(1..5001))));
        assert_ne!(ValueChecksum::of(&list_of(up())), ValueChecksum::of(&list_of(down())));
    }

    #[test]
    fn a_string_has_one_checksum_in_every_form() {
        let boxed = |bytes: &[u8]| ValueChecksum::of(&Value::Bytes(SharedBytes::from(bytes.to_vec())));
        assert_eq!(ValueChecksum::default().advance(Stored::Int(-12)), Some(boxed(b"-12")));
        assert_eq!(ValueChecksum::default().advance(Stored::Inline(b"-12")), Some(boxed(b"-12")));
        let mut long = vec![0; 3 * STEP_BYTES + 1];
        let before = boxed(&long);
        long[3 * STEP_BYTES] = 1;
        assert_ne!(boxed(&long), before);
    }

    #[test]
    fn a_step_hashes_a_bounded_part_of_a_collection() {
        for value in [set_of(names(0..20_000)), list_of(names(0..20_000))] {
            let mut checksum = ValueChecksum::default();
            assert_eq!(checksum.advance(Stored::Boxed(&value)), None);
            assert!((1..=600).contains(&checksum.count), "{}", checksum.count);
        }
    }

    #[test]
    fn a_scan_that_repeats_elements_starts_again() {
        let value = set_of(names(0..5000));
        let mut checksum = ValueChecksum::default();
        assert_eq!(checksum.advance(Stored::Boxed(&value)), None);
        checksum.cursor = 0;
        let sum = std::iter::repeat_with(|| checksum.advance(Stored::Boxed(&value))).flatten().next();
        assert_eq!(sum, Some(ValueChecksum::of(&value)));
    }

    #[test]
    fn ranges_of_one_table_list_each_key_of_a_smaller_table_once() {
        let (large, small) = (partition_of(names(0..20_000)), partition_of(names(0..500)));
        let (mut start, mut counts) = (0, (0, 0));
        while start < POSITION_END {
            let (keys, end) = large.list_checksums(start..POSITION_END, 100, usize::MAX).unwrap();
            let (fewer, fewer_end) = small.list_checksums(start..end, 1000, usize::MAX).unwrap();
            assert!(keys.len() < 150 && start < end && fewer_end == end);
            assert!(fewer.iter().all(|one| keys.iter().any(|other| other.key == one.key)));
            (start, counts) = (end, (counts.0 + keys.len(), counts.1 + fewer.len()));
        }
        assert_eq!(counts, (20_001, 501));
    }
}
