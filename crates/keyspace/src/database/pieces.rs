//! Writing large values into a checkpoint in pieces, so that no lock is held for long. Commands may change the value
//! between two pieces.
//!
//! A piece is a sequence of changes, encoded as effects. Applying all pieces in order to an empty value rebuilds the
//! value. Whether the result is exact or fuzzy depends on the type.
//!
//! **Hashes, sets, sorted sets, streams, queues: fuzzy.** The entry has the key's metadata as of the first piece.
//! Replay applies every later effect, and the value is exact once replay reaches the version of the last piece
//! (`until`):
//! - If no effect since the first piece touches an element, the pieces hold its current state, because a scan visits
//!   every element that exists throughout.
//! - If effects touch an element, the last one determines its state, whatever the pieces hold. Effects record results:
//!   HINCRBY is journaled as the field's new value, SPOP as the members removed.
//! - An effect that changes only a field's expiry needs the field. If no other effect touches the field, the pieces
//!   hold it.
//!
//! This is ARIES-style redo for each element instead of each key.
//!
//! *Temporarily empty collections.* Before `until`, replay may produce an empty collection that never existed: x is
//! removed before the scan reaches it, then y is added where the scan has already passed, and removed again. An empty
//! collection would normally be deleted, losing its expiry and revision. So replay keeps such a key up to `until`, even
//! if it is empty. At `until` it is exact and not empty, because the key existed when the last piece was written.
//!
//! *Streams.* Groups, producers and counters are written as of the first piece, and so are entries up to the last
//! id at that time. Replay adds later entries, with the blocks that they opened. A replayed deletion updates the
//! largest deleted id, even if its entry is already gone.
//!
//! *Queues.* The pieces hold the jobs up to the last job number as of the first piece, each in the state that it had
//! when its piece was written. Replay adds later jobs, and later effects set the final state of the others. Counters
//! are written as of the first piece, but last, because loading the jobs would increment them.
//!
//! *Bloom filters* are fuzzy, too. The header and its counters are written as of the first piece. Setting a bit again is harmless.
//!
//! **Lists: exact.** Effects on lists refer to indexes, not elements, so fuzzy pieces would be useless. Instead, the
//! prefix that is already written is kept up to date: each change is clipped to that prefix and added to the next
//! piece. When the writer reaches the end, the pieces rebuild the current list, and the entry has the key's current
//! metadata.
//!
//! **If the key is deleted, replaced, spilled, paged or expired meanwhile,** its pieces are discarded. The key is then written
//! again in its current state, if it exists.
//!
//! Deliberately not here: the file (`checkpoint.rs`), locks, and which values are written in pieces (`PieceLimits`).
//!
//! Invariants: `Database::in_pieces` belongs to a key that was not deleted or replaced since; `written` is at most the length
//! of the list; at most one value of a database is written in pieces at any time.

use super::Database;
use crate::index::entry::{EntryRef, Meta, Stored};
use crate::key_file::INLINE_BYTES_MAX;
use base::Version;
use std::ops::ControlFlow;
use values::bloom_filter::{BLOCK_BYTES, BloomFilter};
use values::effect::stream::ConsumerName;
use values::effect::{self, FilterChange, Gathered, ListChange, NAMELESS, stream as stream_effects};
use values::hash::Hash;
use values::hasher::hash_bytes;
use values::list::{End, List};
use values::location::Location;
use values::queue::QueueCursor;
use values::set::Set;
use values::sorted_set::{Direction, Scored, SortedSet};
use values::stream::{Counters, Stream, StreamId};
use values::value::{Kind, Value};

/// Limit for the list changes that are buffered for the next piece. If it is exceeded, writing the list starts over.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Which values are written in pieces, and how large a piece is.
#[derive(Clone, Copy, Debug)]
pub struct PieceLimits {
    /// Collections of at least this many heap bytes are written in pieces. Compressed data counts with its uncompressed
    /// size.
    pub value_bytes_min: usize,
    /// A piece of this size is full. A single element may be larger.
    pub piece_bytes_max: usize,
    /// A piece of a hash, set or sorted set with this many elements is full, because each element is probably a cache
    /// miss.
    pub element_count_max: usize,
}

impl PieceLimits {
    /// A value below 256 KiB is encoded in less than a millisecond, and then has a location in the journal. A piece takes
    /// some tens of microseconds.
    pub const STANDARD: PieceLimits =
        PieceLimits { value_bytes_min: 256 << 10, piece_bytes_max: 32 << 10, element_count_max: 512 };

    /// Whether a checkpoint must write this value in pieces. That applies to a large collection that has no location in the
    /// journal, or that must be resident after a restart. A paged one always has pieces, of another kind.
    pub fn apply_to(&self, entry: &EntryRef<'_>) -> bool {
        match entry.stored() {
            Stored::Inline(_) | Stored::Int(_) | Stored::Spilled => false,
            // A run is split long before it becomes large.
            Stored::Boxed(Value::Bytes(_) | Value::Json(_) | Value::NameBlock(_)) => false,
            Stored::Boxed(value) if value.is_paged() => true,
            Stored::Boxed(value) => {
                let bytes = if let Value::List(list) = value { list.expanded_bytes() } else { value.bytes() };
                (!entry.location().is_known() || stays_resident(entry)) && self.value_bytes_min <= bytes
            }
        }
    }

    /// Whether this value must be appended to the journal first, because a checkpoint will store only its position.
    pub(crate) fn needs_location(&self, entry: &EntryRef<'_>) -> bool {
        let value_bytes = match entry.stored() {
            Stored::Boxed(_) if stays_resident(entry) => 0,
            Stored::Boxed(value) => value.bytes(),
            Stored::Inline(bytes) => bytes.len(),
            Stored::Int(_) | Stored::Spilled => 0,
        };
        !entry.location().is_known() && value_bytes > INLINE_BYTES_MAX && !self.apply_to(entry)
    }
}

/// Whether a checkpoint must hold the value itself. Loading a queue or a hash with expiring fields
/// restores their deadlines.
pub(crate) fn stays_resident(entry: &EntryRef<'_>) -> bool {
    match entry.stored() {
        Stored::Boxed(Value::Hash(hash)) => hash.next_expiry().is_some(),
        Stored::Boxed(Value::Queue(_)) => true,
        _ => false,
    }
}

/// The result of writing a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    /// More pieces follow.
    More,
    /// This was the last piece.
    Last {
        /// The key's metadata for the entry, without a location.
        meta: Meta,
        /// Up to this version, replay keeps the key even if it is empty.
        until: Version,
    },
    /// The earlier pieces must be discarded: the key was deleted, replaced or spilled.
    Aborted,
}

/// A value that is being written in pieces.
pub(crate) struct InPieces {
    key: Box<[u8]>,
    hash: u64,
    meta: Meta,
    next: Next,
}

/// Where the next piece starts.
enum Next {
    /// At this cursor of a scan, in a hash or a set.
    Cursor(u64),
    /// After this member, in a sorted set.
    Member(Option<(f64, Box<[u8]>)>),
    /// After the elements that are written, in a list.
    List(ListWritten),
    /// At this entry, in a stream. Entries above the last id of the first piece are left to replay.
    Stream { from: Option<StreamId>, is_first: bool, counters: Counters },
    /// At this cursor, in a queue.
    Queue(Box<QueueCursor>),
    /// At this block, in a Bloom filter. The first piece takes the header.
    Block(usize, Option<Vec<u8>>),
}

/// The prefix of a list that has been written.
struct ListWritten {
    count: usize,
    /// The length of the whole list when the last piece was written.
    length: usize,
    /// Changes to written elements that are not in a piece yet.
    waiting: Vec<u8>,
}

impl InPieces {
    /// Whether the value belongs to the key with this hash. A hash collision only causes an unnecessary restart.
    #[inline]
    pub(crate) fn is_of_hash(&self, hash: u64) -> bool {
        self.hash == hash
    }
}

impl Database {
    /// Starts writing the unpaged value at `key` in pieces, if it exists and `limits` apply to it. Returns its type.
    pub(crate) fn begin_pieces(&mut self, key: &[u8], limits: &PieceLimits) -> Option<Kind> {
        let entry = self.index.entry(self.find_resident(key)?);
        let Stored::Boxed(value) = entry.stored() else { return None };
        if !limits.apply_to(&entry) {
            return None;
        }
        let kind = value.kind();
        let next = match value {
            Value::Bytes(_) | Value::PagedBytes(_) | Value::Json(_) | Value::NameBlock(_) => return None,
            Value::Hash(_) | Value::Set(_) => Next::Cursor(0),
            Value::Bloom(filter) => Next::Block(0, Some(filter.shape().encode())),
            Value::SortedSet(_) => Next::Member(None),
            Value::List(list) => Next::List(ListWritten { count: 0, length: list.len(), waiting: Vec::new() }),
            Value::Stream(stream) => {
                Next::Stream { from: Some(StreamId::MIN), is_first: true, counters: stream.counters() }
            }
            Value::Queue(queue) => Next::Queue(Box::new(QueueCursor::new(queue))),
        };
        let meta = Meta { location: Location::NONE, ..entry.meta_to_keep() };
        let in_pieces = InPieces { key: key.into(), hash: hash_bytes(key), meta, next };
        self.in_pieces = Some(Box::new(in_pieces));
        Some(kind)
    }

    /// Appends the next piece of the value that was started. Anything but [`Piece::More`] is the end. `version` is that of
    /// the partition.
    ///
    /// # Cost
    /// Bounded by `limits`, with two exceptions: an element is never split, and the groups and producers of a stream are one piece.
    pub(crate) fn next_piece(&mut self, version: Version, limits: &PieceLimits, out: &mut Vec<u8>) -> Piece {
        let Some(mut pending) = self.in_pieces.take() else { return Piece::Aborted };
        let place = self.index.find(pending.hash, &pending.key).expect("a key that goes takes its row along");
        let entry = self.index.entry(place);
        let Stored::Boxed(value) = entry.stored() else { unreachable!("a value that is spilled takes its row along") };
        let is_last = match (value, &mut pending.next) {
            (Value::Hash(hash), Next::Cursor(cursor)) => put_hash(hash, cursor, limits, out),
            (Value::Set(set), Next::Cursor(cursor)) => put_set(set, cursor, limits, out),
            (Value::SortedSet(set), Next::Member(last)) => put_sorted_set(set, last, limits, out),
            (Value::List(list), Next::List(written)) => {
                pending.meta = Meta { location: Location::NONE, ..entry.meta_to_keep() };
                put_list(list, written, limits, out)
            }
            (Value::Stream(stream), Next::Stream { from, is_first, counters }) => {
                if std::mem::take(is_first) {
                    put_groups(stream, out);
                    put_producers(stream, out);
                }
                put_stream(stream, from, *counters, limits, out)
            }
            (Value::Bloom(filter), Next::Block(index, header)) => {
                if let Some(header) = header.take() {
                    FilterChange::Shape(&header).put(out, 0, NAMELESS);
                }
                put_blocks(filter, index, limits, out)
            }
            (Value::Queue(queue), Next::Queue(cursor)) => cursor.put_piece(queue, limits.piece_bytes_max, out),
            _ => unreachable!("a value that is replaced takes its row along"),
        };
        if is_last {
            return Piece::Last { meta: pending.meta, until: version };
        }
        self.in_pieces = Some(pending);
        Piece::More
    }

    /// Stops writing in pieces.
    pub(crate) fn forget_pieces(&mut self) {
        self.in_pieces = None;
    }

    #[cfg(test)]
    pub(crate) fn is_writing_pieces(&self) -> bool {
        self.in_pieces.is_some()
    }

    /// Records how an upcoming change affects the written prefix of a list.
    #[inline]
    pub(crate) fn note_list_change(&mut self, key: &[u8], change: &ListChange<'_>) {
        if self.in_pieces.is_some() {
            self.note_change_of_written(key, change);
        }
    }

    #[cold]
    fn note_change_of_written(&mut self, key: &[u8], change: &ListChange<'_>) {
        let Some(place) = self.find_resident(key) else { return };
        let Some(pending) = self.in_pieces.as_mut().filter(|pending| *pending.key == *key) else { return };
        let entry = self.index.entry(place);
        let (Stored::Boxed(Value::List(list)), Next::List(written)) = (entry.stored(), &mut pending.next) else {
            return;
        };
        written.note(list.len(), change);
        if WAITING_BYTES_MAX < written.waiting.len() {
            self.in_pieces = None;
        }
    }
}

impl ListWritten {
    /// Notes an upcoming change to a list of `length` elements.
    fn note(&mut self, length: usize, change: &ListChange<'_>) {
        let (out, count) = (&mut self.waiting, self.count);
        match change {
            ListChange::Push { end: End::Back, .. } => {}
            ListChange::Push { end: End::Front, elements } => {
                if 0 < count {
                    let elements: Vec<&[u8]> = elements.names().collect();
                    self.count += elements.len();
                    effect::put_list_push(out, 0, NAMELESS, End::Front, elements.into_iter());
                }
            }
            ListChange::Trim { front, back } => {
                let at_front = length.min(*front as usize);
                let left = (length - at_front).saturating_sub(*back as usize);
                let front = count.min(at_front);
                self.count = (count - front).min(left);
                if self.count < count {
                    effect::put_list_trim(out, 0, NAMELESS, front, count - front - self.count);
                }
            }
            ListChange::Set { index, element } => {
                if (*index as usize) < count {
                    effect::put_list_set(out, 0, NAMELESS, *index as usize, element);
                }
            }
            ListChange::Insert { index, element } => {
                if (*index as usize) < count {
                    effect::put_list_insert(out, 0, NAMELESS, *index as usize, element);
                    self.count += 1;
                }
            }
            ListChange::Remove { indexes } => {
                let gone: Vec<usize> = indexes.indexes().take_while(|index| *index < count).collect();
                if !gone.is_empty() {
                    effect::put_list_remove(out, 0, NAMELESS, &gone);
                }
                self.count -= gone.len();
            }
        }
    }
}

fn put_hash(hash: &Hash, cursor: &mut u64, limits: &PieceLimits, out: &mut Vec<u8>) -> bool {
    let mut piece = Gathered::default();
    loop {
        *cursor = hash.scan(*cursor, 1, |field| piece.add_field(field.name, field.value, field.expires));
        if *cursor == 0 || is_full(&piece, limits) {
            break;
        }
    }
    piece.put(out, Kind::Hash, 0, NAMELESS);
    *cursor == 0
}

fn put_set(set: &Set, cursor: &mut u64, limits: &PieceLimits, out: &mut Vec<u8>) -> bool {
    let mut piece = Gathered::default();
    loop {
        *cursor = set.scan(*cursor, 1, |member| piece.add(&member));
        if *cursor == 0 || is_full(&piece, limits) {
            break;
        }
    }
    piece.put(out, Kind::Set, 0, NAMELESS);
    *cursor == 0
}

fn put_blocks(filter: &BloomFilter, index: &mut usize, limits: &PieceLimits, out: &mut Vec<u8>) -> bool {
    let start_bytes = out.len();
    filter.walk(*index, |block| {
        FilterChange::Write((*index * BLOCK_BYTES) as u64, block).put(out, 0, NAMELESS);
        *index += 1;
        if out.len() - start_bytes < limits.piece_bytes_max {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    *index == filter.block_count()
}

fn is_full(piece: &Gathered, limits: &PieceLimits) -> bool {
    limits.piece_bytes_max <= piece.bytes() || limits.element_count_max <= piece.count()
}

fn put_sorted_set(
    set: &SortedSet,
    last: &mut Option<(f64, Box<[u8]>)>,
    limits: &PieceLimits,
    out: &mut Vec<u8>,
) -> bool {
    let mut piece = Gathered::default();
    let from = last.as_ref().map_or(0, |(score, member)| set.count_through(&Scored { member, score: *score }));
    let (mut rank, mut written) = (from, None);
    for scored in set.walk(from..set.len(), Direction::Ascending) {
        piece.add_scored(scored.member, scored.score);
        rank += 1;
        written = Some(scored);
        if is_full(&piece, limits) {
            break;
        }
    }
    if let Some(Scored { member, score }) = written {
        *last = Some((score, member.into()));
    }
    piece.put(out, Kind::SortedSet, 0, NAMELESS);
    rank == set.len()
}

/// Writes the next piece of a list. If the list has grown, the piece is enlarged so that the writer catches up.
fn put_list(list: &List, written: &mut ListWritten, limits: &PieceLimits, out: &mut Vec<u8>) -> bool {
    out.append(&mut written.waiting);
    let count_min = list.len().saturating_sub(written.length) * 2;
    let mut piece = Gathered::default();
    list.walk(End::Front, written.count..list.len(), |element| {
        piece.add(&element.bytes());
        let is_full = limits.piece_bytes_max <= piece.bytes() && count_min <= piece.count();
        if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    written.count += piece.count();
    written.length = list.len();
    piece.put(out, Kind::List, 0, NAMELESS);
    written.count == list.len()
}

fn put_groups(stream: &Stream, out: &mut Vec<u8>) {
    for (name, group) in stream.groups() {
        stream_effects::put_stream_group(out, 0, NAMELESS, name, group.progress());
        for consumer in group.consumers() {
            let who = ConsumerName { group: name, consumer: consumer.name() };
            stream_effects::put_stream_see(out, 0, NAMELESS, who, consumer.seen_at(), consumer.active_at());
            let pending = group.pending_with(consumer, StreamId::MIN, StreamId::MAX);
            let held: Vec<_> = pending.map(|one| (one.id, one.delivered_at, one.delivery_count)).collect();
            stream_effects::put_stream_claim(out, 0, NAMELESS, who, &held);
        }
    }
}

fn put_producers(stream: &Stream, out: &mut Vec<u8>) {
    let Some(producers) = stream.producers() else { return };
    stream_effects::put_stream_producers(out, 0, NAMELESS, producers.state());
    for (name, entry) in producers.messages() {
        stream_effects::put_stream_message(out, 0, NAMELESS, name, Some(entry));
    }
}

/// Writes the next piece of a stream. The counters come last, because a stream rejects entries that are not above its
/// last id.
fn put_stream(
    stream: &Stream,
    from: &mut Option<StreamId>,
    counters: Counters,
    limits: &PieceLimits,
    out: &mut Vec<u8>,
) -> bool {
    let start_bytes = out.len();
    let entries = from.take().into_iter().flat_map(|from| stream.range_opening(from, counters.last_id));
    for (opens, entry) in entries {
        if limits.piece_bytes_max <= out.len() - start_bytes {
            *from = Some(entry.id);
            return false;
        }
        stream_effects::put_stream_add(out, 0, NAMELESS, entry.id, opens, entry.fields());
    }
    stream_effects::put_stream_counters(out, 0, NAMELESS, counters);
    true
}
