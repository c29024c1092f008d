//! Long replies: a large collection is written slice by slice. Between two slices its partition is unlocked, so that
//! other commands can run.
//!
//! ```text
//! handler: header, the key's version ─► unlocked ─► next_slice: still that version? a slice ─► unlocked ─► next_slice … ─► Last
//!                                                      └ no: all taken back, Changed ─► the command runs anew, whole
//! ```
//!
//! *The reply shows one moment*: the moment it began. If the key still has the same version, it has not changed, so
//! every slice shows the same value. Fields of hashes that expire in between are still shown. A slice begins at a rank,
//! or at a cursor into a hash table. The version does not cover the table's layout: if the value was spilled and read
//! back, its members are in other places, and the cursor may meet some of them twice, but misses none. Members are
//! therefore counted, and a wrong count is treated like a change.
//!
//! A paged collection is read from an [`Excerpt`] instead, which needs no lock, and does not change. Such a reply is never taken back
//! for a change, so its slices may be sent while later ones are read. Before the first is sent, the remaining pages are checked, because
//! an error cannot replace a reply that has begun to leave.
//!
//! Deliberately not here: what runs between two slices (the server). Inside MULTI and scripts replies are written
//! whole, since all of their commands show one moment.
//!
//! Invariant: a finished reply has as many elements as its header announced.

use crate::context::call::{Call, Flow};
use crate::context::engine::{Engine, Scratch};
use crate::run::Moment;
use crate::types::attributes::Flags;
use base::{DbId, TimeMs, Version};
use journal::Position;
use keyspace::database::has_expired;
use keyspace::index::entry::Stored;
use keyspace::tx::excerpt::{Excerpt, Item};
use keyspace::{Begin, Needs, Str, Tx};
use std::ops::{ControlFlow, Range};
use values::error::ReadError;
use values::hash::{Field, Hash};
use values::list::{End, List};
use values::pages::catch_unreadable;
use values::set::Set;
use values::sorted_set::{Direction, Scored, SortedSet};
use values::stream::StreamEntry;
use values::value::Value;
use wire::reply::{Mark, Protocol, Reply};

/// A collection is sliced if the part that is shown takes at least this much memory. Anything smaller is written within
/// a millisecond.
const SHOWN_BYTES_MIN: usize = 128 << 10;
/// A shorter part of a paged string is copied, which keeps its pages in memory.
const STRING_BYTES_MIN: usize = 4 << 20;
/// Elements in a full slice. Each of them probably costs a cache miss.
const SLICE_COUNT_MAX: usize = 512;
/// Bytes of reply in a full slice. The last element may exceed this; for sets and hashes, the last chain of about six
/// elements.
const SLICE_BYTES_MAX: usize = 256 << 10;
/// Pages in a full slice of an excerpt.
const SLICE_PAGES_MAX: usize = 16;
/// Once this many bytes are written, they are moved out of the reply buffer, which thus does not grow with the
/// collection.
const ASIDE_BYTES_MIN: usize = 256 << 10;

/// How a field of a hash is shown.
pub type PutField = fn(&mut Reply<'_>, &Field<'_>);

/// What is shown of a collection, and where the next slice of it begins.
#[derive(Clone, Debug)]
pub enum SliceCursor {
    /// All members of a set.
    Set {
        /// A scan cursor.
        cursor: u64,
    },
    /// All fields of a hash.
    Hash {
        /// A scan cursor.
        cursor: u64,
        /// Writes a field.
        put: PutField,
    },
    /// Elements of a list.
    List {
        /// The index of the next element.
        next: usize,
    },
    /// Members of a sorted set.
    SortedSet {
        /// The ranks that are left.
        ranks: Range<usize>,
        /// In which order.
        direction: Direction,
        /// Whether scores are included.
        with_scores: bool,
    },
    /// Paged entries of a stream.
    Stream {
        /// Their ranks.
        ranks: Range<usize>,
        /// Whether the newest is first.
        is_reverse: bool,
        /// Writes an entry.
        put: fn(&mut Reply<'_>, &StreamEntry<'_>),
        /// The rest of the reply, after them.
        rest: Vec<u8>,
    },
    /// A paged string.
    String {
        /// Which of its bytes.
        bytes: Range<usize>,
    },
}

/// A reply that has begun.
#[derive(Debug)]
pub struct Begun {
    db: DbId,
    /// The physical database behind `db` at the first slice.
    physical: u8,
    key: Box<[u8]>,
    /// The version of the key at the first slice.
    version: Version,
    /// Fields that expired at or before this time are left out.
    expiry_cutoff: TimeMs,
    protocol: Protocol,
    /// Which nodes the command can run on.
    needs: Needs,
    /// Where the reply begins.
    start: Mark,
    walk: SliceCursor,
    /// Elements that the header announced and that are not written yet.
    left: usize,
    /// The elements of a paged collection, and the position that they reveal.
    excerpt: Option<(Excerpt, Position)>,
    /// Whether the slices so far wait to be sent.
    is_due: bool,
    /// Whether a part has been sent.
    is_sent: bool,
}

/// The result of writing a slice.
#[derive(Debug)]
pub enum Slice {
    /// More slices follow.
    More,
    /// The reply is complete.
    Last {
        /// The reply may be sent once the journal holds everything up to here as safely as promised.
        revealed: Position,
    },
    /// The key may have changed. The whole reply, header included, has been removed from the buffer. The command must
    /// run again without [`Session::takes_slices`](crate::Session::takes_slices), and must keep doing so until it has
    /// finished. Otherwise a value that does not fit memory would be read and begun again for ever.
    Changed,
    /// A page cannot be read. The whole reply has been removed from the buffer. The command may run again after a repair.
    Unreadable(ReadError),
    /// A page has become unreadable since a part of the reply was sent. The connection must be closed.
    Broken(ReadError),
}

impl Call<'_> {
    /// Whether the reply can be written in slices.
    pub fn may_slice(&self) -> bool {
        self.may_wait && self.session.takes_slices
    }

    /// Continues the reply in slices. It begins at `start`, and its header, which announces `count` elements of the
    /// collection at `key`, is already written. The caller that writes the last slice calls
    /// [`forget_caching`](crate::Session::forget_caching).
    pub fn begin_slices(&mut self, key: &[u8], start: Mark, count: usize, walk: SliceCursor) -> Flow {
        let found = self.tx.peek(key).expect("what is shown was just found");
        let partition = self.tx.partitions().next().expect("its partition is locked");
        let (ranks, is_reverse) = match &walk {
            SliceCursor::Set { .. } | SliceCursor::Hash { .. } => (0..usize::MAX, false),
            SliceCursor::List { next } => (*next..next + count, false),
            SliceCursor::SortedSet { ranks, direction, .. } => (ranks.clone(), *direction == Direction::Descending),
            SliceCursor::Stream { ranks, is_reverse, .. } => (ranks.clone(), *is_reverse),
            SliceCursor::String { bytes } => (bytes.clone(), false),
        };
        Flow::Begun(Box::new(Begun {
            db: self.tx.db(),
            physical: partition.physical(self.tx.db()),
            key: key.into(),
            version: self.tx.entry(found).version(),
            expiry_cutoff: self.tx.expiry_cutoff(),
            protocol: self.reply.protocol(),
            needs: self.session.needs_in(self.tx.keyspace(), Flags::READONLY),
            start,
            walk,
            left: count,
            excerpt: self.tx.excerpt(key, ranks, is_reverse).map(|excerpt| (excerpt, partition.revealed)),
            is_due: false,
            is_sent: false,
        }))
    }

    /// Begins to reply with some bytes of the string at `key` in slices, if it is paged and they are many. Bytes beyond its end are left
    /// out.
    #[inline(never)]
    pub fn begin_string_slices(&mut self, key: &[u8], bytes: Range<usize>) -> Option<Flow> {
        let length = (self.may_slice() && self.session.takes_string_slices).then(|| self.tx.paged_length(key))??;
        let bytes = bytes.start..bytes.end.min(length);
        if bytes.len() < STRING_BYTES_MIN {
            return None;
        }
        let start = self.reply.mark();
        self.reply.raw(format!("${}\r\n", bytes.len()).as_bytes());
        Some(self.begin_slices(key, start, 1, SliceCursor::String { bytes }))
    }
}

/// Whether a whole collection of this size is written in slices.
#[inline]
pub fn is_large(bytes: usize) -> bool {
    SHOWN_BYTES_MIN <= bytes
}

/// Whether `count` elements are written in slices, out of a collection of `of_count` elements and `bytes` bytes.
#[inline]
pub fn is_large_part(bytes: usize, count: usize, of_count: usize) -> bool {
    is_large(bytes) && is_large(bytes / of_count * count)
}

impl Begun {
    /// If the slices so far may be sent, returns the position that the journal must hold first. For an excerpt, the following calls of
    /// [`Begun::next_slice`] otherwise check its pages, and write nothing.
    pub fn ask_to_send(&mut self) -> Option<Position> {
        self.is_due = true;
        self.excerpt.as_ref().filter(|(excerpt, _)| excerpt.is_checked()).map(|(_, revealed)| *revealed)
    }

    /// Records that the buffer has been sent, and is empty.
    pub fn note_sent(&mut self) {
        (self.start, self.is_sent) = (Reply::new(&mut Vec::new(), self.protocol).mark(), true);
    }

    /// Appends the next slice to the reply in `out`. Nothing else may have been appended in between.
    ///
    /// # Cost
    /// One lock, one lookup, and 512 elements or 256 KiB. If a list is read by several clients at once, also a walk
    /// over its chunks up to where the slice begins; a chunk holds about 4 KiB.
    pub fn next_slice(
        &mut self,
        engine: Engine<'_>,
        moment: &Moment,
        out: &mut Vec<u8>,
        scratch: &mut Scratch,
    ) -> Slice {
        let _promise = budget::PromiseScope;
        let Scratch { effects, garbage, apart, memory, .. } = scratch;
        let mut reply = Reply::with_apart(out, self.protocol, apart).limited(memory, !self.is_sent);
        let written = if let Some((_, revealed)) = self.excerpt {
            match self.write_excerpt(&mut reply) {
                Err(error) if self.is_sent => return Slice::Broken(error),
                Err(error @ ReadError::Journal(_)) => {
                    reply.rewind(self.start);
                    return Slice::Unreadable(error);
                }
                // A snapshot has replaced the journal.
                written => written.ok().map(|is_last| (is_last, revealed)),
            }
        } else {
            let partition = engine.keyspace.partition_of(&self.key);
            let begin = Begin { db: self.db, now: moment.now, clock: moment.clock, no_touch: true };
            let tx = Tx::begin_command(engine.keyspace, engine.journal, &[partition], || self.needs, begin, effects);
            tx.ok().and_then(|tx| {
                let is_last = catch_unreadable(|| self.write(&tx, &mut reply)).ok()??;
                Some((is_last, tx.commit(garbage).revealed))
            })
        };
        if matches!(written, Some((false, _))) && ASIDE_BYTES_MIN <= reply.since(self.start).len() {
            reply.put_aside(self.start);
        }
        match written {
            Some((_, revealed)) if reply.is_refused() => {
                reply.rewind(self.start);
                reply.error(budget::NO_MEMORY);
                Slice::Last { revealed }
            }
            None => {
                reply.rewind(self.start);
                Slice::Changed
            }
            Some((true, revealed)) => Slice::Last { revealed },
            Some((false, _)) => Slice::More,
        }
    }

    /// Returns whether that was the last slice.
    fn write_excerpt(&mut self, reply: &mut Reply<'_>) -> Result<bool, ReadError> {
        let (excerpt, _) = self.excerpt.as_mut().expect("the caller has checked it");
        if self.is_due && !excerpt.is_checked() {
            return excerpt.check_some().map(|()| false);
        }
        for _ in 0..SLICE_PAGES_MAX {
            excerpt.read_next(|item| match (item, &self.walk) {
                (Item::Field(field), _) if has_expired(field.expires, self.expiry_cutoff) => {}
                (Item::Field(field), SliceCursor::Hash { put, .. }) => put(reply, &field),
                (Item::Scored(scored), SliceCursor::SortedSet { with_scores, .. }) => {
                    put_scored(reply, scored, *with_scores);
                }
                (Item::Entry(entry), SliceCursor::Stream { put, .. }) => put(reply, &entry),
                (Item::Bytes(bytes), SliceCursor::String { .. }) => reply.raw(bytes),
                (Item::Bytes(bytes), _) => reply.bulk(bytes),
                _ => unreachable!("the cursor is one for the type of the key"),
            })?;
        }
        match &self.walk {
            SliceCursor::Stream { rest, .. } if excerpt.is_empty() => reply.raw(rest),
            SliceCursor::String { .. } if excerpt.is_empty() => reply.raw(b"\r\n"),
            _ => {}
        }
        Ok(excerpt.is_empty())
    }

    /// Returns whether that was the last slice; `None` when the key may have changed.
    fn write(&mut self, tx: &Tx<'_>, reply: &mut Reply<'_>) -> Option<bool> {
        let is_same_db = tx.partitions().all(|partition| partition.physical(self.db) == self.physical);
        let entry = tx.entry(tx.peek_resident(&self.key).filter(|_| is_same_db)?);
        if entry.version() != self.version {
            return None;
        }
        let Stored::Boxed(value) = entry.stored() else { return None };
        let full_bytes = reply.since(self.start).len() + SLICE_BYTES_MAX;
        let is_full =
            |reply: &Reply<'_>, count| SLICE_COUNT_MAX <= count || full_bytes <= reply.since(self.start).len();
        let (written, is_last) = match (value, &mut self.walk) {
            (Value::Set(set), SliceCursor::Set { cursor }) => {
                let written = put_members(set, cursor, reply, is_full);
                (written, *cursor == 0)
            }
            (Value::Hash(hash), SliceCursor::Hash { cursor, put }) => {
                let written = put_fields(hash, cursor, self.expiry_cutoff, *put, reply, is_full);
                (written, *cursor == 0)
            }
            (Value::List(list), SliceCursor::List { next }) => {
                let written = put_elements(list, next, self.left, reply, is_full);
                (written, written == self.left)
            }
            (Value::SortedSet(set), SliceCursor::SortedSet { ranks, direction, with_scores }) => {
                let written = put_ranks(set, ranks, *direction, *with_scores, reply, is_full);
                (written, written == self.left)
            }
            _ => return None,
        };
        self.left = self.left.checked_sub(written)?;
        (!is_last || self.left == 0).then_some(is_last)
    }
}

/// Writes members from a cursor on until the slice is full. Returns their number.
fn put_members(
    set: &Set,
    cursor: &mut u64,
    reply: &mut Reply<'_>,
    is_full: impl Fn(&Reply<'_>, usize) -> bool,
) -> usize {
    let mut count = 0;
    loop {
        *cursor = set.scan(*cursor, 1, |member| {
            reply.bulk(&member);
            count += 1;
        });
        if *cursor == 0 || is_full(reply, count) {
            return count;
        }
    }
}

/// As [`put_members`], for the fields that have not expired.
fn put_fields(
    hash: &Hash,
    cursor: &mut u64,
    expiry_cutoff: TimeMs,
    put: PutField,
    reply: &mut Reply<'_>,
    is_full: impl Fn(&Reply<'_>, usize) -> bool,
) -> usize {
    let (mut count, mut seen_count) = (0, 0);
    loop {
        *cursor = hash.scan(*cursor, 1, |field| {
            seen_count += 1;
            if !has_expired(field.expires, expiry_cutoff) {
                put(reply, &field);
                count += 1;
            }
        });
        if *cursor == 0 || is_full(reply, seen_count) {
            return count;
        }
    }
}

/// Writes an element of a list as a bulk string.
#[inline]
pub fn put_element(reply: &mut Reply<'_>, element: Str<'_>) {
    match element {
        Str::Bytes(bytes) => reply.bulk(bytes),
        Str::Int(number) => reply.bulk_integer(number),
    }
}

/// Writes a member of a sorted set, and its score if asked for.
pub fn put_scored(reply: &mut Reply<'_>, Scored { member, score }: Scored<'_>, with_scores: bool) {
    if with_scores && reply.protocol() == Protocol::Resp3 {
        reply.array(2);
    }
    reply.bulk(member);
    if with_scores {
        reply.double(score);
    }
}

/// Writes up to `left` elements from an index on until the slice is full. Returns their number.
fn put_elements(
    list: &List,
    next: &mut usize,
    left: usize,
    reply: &mut Reply<'_>,
    is_full: impl Fn(&Reply<'_>, usize) -> bool,
) -> usize {
    let mut count = 0;
    list.walk(End::Front, *next..*next + left, |element| {
        put_element(reply, element);
        count += 1;
        if is_full(reply, count) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    *next += count;
    count
}

/// Writes the members at `ranks` until the slice is full. Returns their number.
fn put_ranks(
    set: &SortedSet,
    ranks: &mut Range<usize>,
    direction: Direction,
    with_scores: bool,
    reply: &mut Reply<'_>,
    is_full: impl Fn(&Reply<'_>, usize) -> bool,
) -> usize {
    let mut count = 0;
    for scored in set.walk(ranks.clone(), direction) {
        put_scored(reply, scored, with_scores);
        count += 1;
        if is_full(reply, count) {
            break;
        }
    }
    match direction {
        Direction::Ascending => ranks.start += count,
        Direction::Descending => ranks.end -= count,
    }
    count
}
