//! Removes the members in a range of ranks from a sorted set, with as few copies of them as possible.
//!
//! | the range has | the record has |
//! |---|---|
//! | all members | a deletion |
//! | most of a large set | the image of the other members |
//! | anything else | the names of its members |
//!
//! Deliberately not here: replies and events.

use crate::sorted_sets::gathered::Gathered;
use base::codec::VARINT_BYTES_MAX;
use engine::call::Call;
use engine::error::Error;
use engine::room::MEMBER_BYTES;
use keyspace::Kind;
use std::ops::{ControlFlow, Range};
use values::sorted_set::{Direction, Scored, SortedSet, encode_image};

/// Names are copied in parts of this size, so that only the record has all of them.
const PART_BYTES_MAX: usize = 1 << 20;
/// A set is replaced by its other members only if it is at least this large, and this many times as large as they are.
const REPLACED_BYTES_MIN: usize = 4 << 20;
const REPLACED_RATIO_MIN: usize = 5;

/// The members that are about to be removed.
pub(crate) struct Removal {
    ranks: Range<usize>,
    /// Their copies, as long as they are few.
    gathered: Gathered,
    effect_bytes: usize,
    gathered_bytes_max: usize,
}

impl Removal {
    /// Calls `each` with the members of `set` that have these ranks. If it is paged, the caller has checked that it may hold them.
    #[inline]
    pub(crate) fn of(
        set: &SortedSet,
        ranks: Range<usize>,
        direction: Direction,
        mut each: impl FnMut(Scored<'_>),
    ) -> Removal {
        let gathered_bytes_max = match set.paged() {
            _ if ranks.len() == set.len() => 0,
            // One effect writes each page once.
            Some(_) => usize::MAX,
            None => PART_BYTES_MAX,
        };
        let (mut gathered, mut effect_bytes) = (Gathered::default(), 0);
        set.each(ranks.clone(), direction, |scored| {
            each(scored);
            effect_bytes += scored.member.len() + VARINT_BYTES_MAX;
            if effect_bytes <= gathered_bytes_max {
                gathered.push(scored);
            }
        });
        Removal { ranks, gathered, effect_bytes, gathered_bytes_max }
    }

    /// Removes them from the set at `key`, which has `len` members.
    ///
    /// # Errors
    /// The record does not fit, and nothing was changed.
    pub(crate) fn apply(self, call: &mut Call<'_>, key: &[u8], len: usize) -> Result<(), Error> {
        let Removal { mut ranks, gathered, effect_bytes, gathered_bytes_max } = self;
        if ranks.len() == len {
            call.tx.take_all(key, len);
            return Ok(());
        }
        if effect_bytes <= gathered_bytes_max {
            call.ensure_room(effect_bytes)?;
            call.tx.sorted_set_remove(key, gathered.names())?;
            return Ok(());
        }
        if try_replace(call, key, &ranks)? {
            return Ok(());
        }
        // The undo log checks its memory only for a large effect. Otherwise, each part repeats the key.
        let part_bytes = if call.is_undoable() { effect_bytes } else { PART_BYTES_MAX.max(16 * key.len()) };
        let record_bytes = effect_bytes + effect_bytes.div_ceil(part_bytes) * (key.len() + 2 * VARINT_BYTES_MAX);
        call.ensure_room(record_bytes)?;
        call.ensure_memory(record_bytes + part_bytes)?;
        while !ranks.is_empty() {
            let mut part = Gathered::default();
            let _ = call.tx.sorted_set(key)?.expect("some members stay").visit(ranks.clone(), |scored| {
                part.push(scored);
                if part.effect_bytes() < part_bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            ranks.end -= part.names().len();
            call.tx.sorted_set_remove(key, part.names())?;
        }
        Ok(())
    }
}

/// Replaces the set at `key` with its members outside `ranks`, if these are a small part of a large set. Returns whether it did.
///
/// # Errors
/// Nothing was changed.
pub(crate) fn try_replace(call: &mut Call<'_>, key: &[u8], ranks: &Range<usize>) -> Result<bool, Error> {
    // A new value would lose the versions of its members.
    if call.tx.keyspace().interests().follows_annotations() {
        return Ok(false);
    }
    let mut limit = call.result_limit();
    let Some(set) = call.tx.sorted_set_loaded(key) else { return Ok(false) };
    let (kept_count, set_bytes) = (set.len() - ranks.len(), set.expanded_bytes());
    if set_bytes < REPLACED_BYTES_MIN || set.len() < kept_count * REPLACED_RATIO_MIN {
        return Ok(false);
    }
    let kept = [0..ranks.start, ranks.end..set.len()];
    let mut kept_bytes = kept_count * MEMBER_BYTES;
    for ranks in kept.clone() {
        set.each(ranks, Direction::Ascending, |scored| kept_bytes += scored.member.len());
    }
    // The members are copied into the image, the record and the new set.
    if set_bytes < kept_bytes * REPLACED_RATIO_MIN
        || limit.ensure(kept_bytes).and_then(|()| limit.ensure_memory(3 * kept_bytes)).is_err()
    {
        return Ok(false);
    }
    let mut members = Gathered::default();
    for ranks in kept {
        set.each(ranks, Direction::Ascending, |scored| _ = members.push(scored));
    }
    let mut image = Vec::with_capacity(kept_bytes);
    encode_image(&mut image, kept_count, members.iter());
    drop(members);
    call.ensure_room(key.len() + image.len())?;
    let expires = call.tx.peek(key).and_then(|found| call.tx.entry(found).expires());
    call.tx.put_image(key, Kind::SortedSet, &image, expires);
    call.tx.count_taken(ranks.len() as u64);
    Ok(true)
}
