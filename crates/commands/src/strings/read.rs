//! Reads strings: GET, GETVER, MGET, GETRANGE (SUBSTR), STRLEN.

use crate::repetition::RepetitionGuard;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::room::{NO_MEMORY, UNCHECKED_BYTES_MAX};
use keyspace::{ReplyString, Stop, Str, Tx};
use wire::reply::Reply;

/// Writes a string, or null if there is none.
#[inline]
pub(crate) fn put(reply: &mut Reply<'_>, string: Option<ReplyString<'_>>) {
    match string {
        None => reply.null(),
        Some(ReplyString::Str(Str::Bytes(bytes))) => reply.bulk(bytes),
        Some(ReplyString::Str(Str::Int(number))) => reply.bulk_integer(number),
        Some(ReplyString::Shared(bytes)) => reply.bulk_shared(bytes),
    }
}

/// Calls `look` with each string. If a value must first be read from disk, continues with the others, so that all
/// missing values are requested together.
pub(crate) fn each<'k>(
    tx: &mut Tx<'_>,
    keys: impl Iterator<Item = &'k [u8]>,
    mut look: impl FnMut(Result<Option<Str<'_>>, Stop>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut is_missing = false;
    for key in keys {
        match tx.string(key) {
            Err(Stop::Spilled) => is_missing = true,
            seen => look(seen)?,
        }
    }
    if is_missing { Err(Error::Spilled) } else { Ok(()) }
}

/// The part of `start..=end` that is inside `total` elements; `None` if it is empty. Negative positions count from the
/// end.
pub(crate) fn clamp(start: i64, end: i64, total: usize) -> Option<(usize, usize)> {
    let total = total as i64;
    let from_front = |index: i64| if index < 0 { (total + index).max(0) } else { index };
    let (start, end) = (from_front(start), from_front(end).min(total - 1));
    (start <= end).then_some((start as usize, end as usize))
}

/// As [`clamp`], but a range whose end is before its start is always empty, even if both are before the first element.
pub(crate) fn clamp_ordered(start: i64, end: i64, total: usize) -> Option<(usize, usize)> {
    let is_backwards = start < 0 && end < 0 && end < start;
    if is_backwards { None } else { clamp(start, end, total) }
}

/// GET key
pub(crate) fn get(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.args.at(1);
    if call.tx.has_pages()
        && let Some(flow) = call.begin_string_slices(key, 0..usize::MAX)
    {
        call.tx.string_length(key)?; // This counts the access.
        return Ok(flow);
    }
    call.tx.with_string(key, |string| put(&mut call.reply, string))?;
    Ok(Flow::Done)
}

/// `GETVER key [MEDIATYPE]`
pub(crate) fn getver(call: &mut Call<'_>) -> Result<Flow, Error> {
    let tells_type = call.arg_count() == 3 && call.is_word(2, "MEDIATYPE");
    if call.arg_count() != 2 && !tells_type {
        return Err(Error::Syntax);
    }
    let key = call.args.at(1);
    let Some((string, version)) = call.tx.string_and_version(key)? else {
        call.reply.null_array();
        return Ok(Flow::Done);
    };
    call.reply.array(if tells_type { 3 } else { 2 });
    put(&mut call.reply, Some(string));
    call.reply.integer(version.0 as i64);
    if tells_type {
        match call.tx.media_type(key)? {
            Some(media_type) => call.reply.bulk(media_type),
            None => call.reply.null(),
        }
    }
    Ok(Flow::Done)
}

/// Refuses a reply that is too large before its values are read or copied.
#[cold]
fn announce<'k>(reply: &mut Reply<'_>, tx: &Tx<'_>, keys: impl Iterator<Item = &'k [u8]>) -> Result<(), Error> {
    /// The sums are checked after this many keys, so that a hopeless command releases its locks early.
    const CHECKED_COUNT: usize = 256;
    let entries = keys.filter_map(|key| tx.peek_resident(key)).map(|found| tx.entry(found));
    let (mut bytes, mut copied_bytes) = (0, 0);
    for (index, entry) in entries.filter(|entry| entry.kind() == keyspace::Kind::String).enumerate() {
        let value_bytes = entry.value_bytes();
        bytes += value_bytes;
        copied_bytes += if value_bytes < keyspace::SHARED_BYTES_MIN { value_bytes } else { 0 };
        if index % CHECKED_COUNT == 0 && !reply.could_fit(copied_bytes) {
            break;
        }
    }
    if reply.announce(bytes, copied_bytes) { Ok(()) } else { Err(NO_MEMORY) }
}

/// MGET key [key ...]
pub(crate) fn mget(call: &mut Call<'_>) -> Result<Flow, Error> {
    let Call { args, reply, tx, .. } = call;
    reply.array(args.count() - 1);
    let (mut is_missing, mut guard) = (false, RepetitionGuard::new(reply));
    let (start, mut is_announced) = (reply.mark(), false);
    for (index, key) in args.iter().enumerate().skip(1) {
        if !is_announced && (is_missing || UNCHECKED_BYTES_MAX < reply.since(start).len() + tx.read_bytes()) {
            announce(reply, tx, args.skip(index).iter())?;
            is_announced = true;
        }
        if reply.is_refused() {
            return Err(NO_MEMORY);
        }
        tx.make_room();
        guard.check(reply, args.skip(1).iter())?;
        match tx.with_string(key, |string| put(reply, string)) {
            Ok(()) => {}
            Err(Stop::Spilled) => is_missing = true,
            Err(stop @ (Stop::Unreadable | Stop::NoMemory)) => return Err(stop.into()),
            Err(Stop::WrongType) => put(reply, None),
        }
    }
    if is_missing { Err(Error::Spilled) } else { Ok(Flow::Done) }
}

/// GETRANGE key start end
pub(crate) fn getrange(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (start, end) = (call.integer(2)?, call.integer(3)?);
    let key = call.args.at(1);
    match call.tx.string_length(key)?.and_then(|length| clamp_ordered(start, end, length)) {
        Some((first, last)) => match call.begin_string_slices(key, first..last + 1) {
            Some(flow) => return Ok(flow),
            None => call.reply.bulk(&call.tx.string_range(key, first..last + 1)?),
        },
        None => call.reply.bulk(b""),
    }
    Ok(Flow::Done)
}

/// STRLEN key
pub(crate) fn strlen(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.count(call.tx.string_length(call.args.at(1))?.unwrap_or(0));
    Ok(Flow::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_stay_within_what_there_is() {
        for total in 0..5usize {
            for (start, end) in (-7..7).flat_map(|start| (-7..7).map(move |end| (start, end))) {
                let inside = |index: i64| if index < 0 { (total as i64 + index).max(0) } else { index };
                let picked: Vec<usize> =
                    (0..total).filter(|at| (inside(start)..=inside(end)).contains(&(*at as i64))).collect();
                let expected = picked.first().copied().zip(picked.last().copied());
                assert_eq!(clamp(start, end, total), expected, "{start}..={end} of {total}");
            }
        }
        assert_eq!(clamp(i64::MIN, i64::MAX, 3), Some((0, 2)));
        assert_eq!((clamp(-9, -10, 3), clamp_ordered(-9, -10, 3)), (Some((0, 0)), None));
    }
}
