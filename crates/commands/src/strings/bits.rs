//! Bits of strings: the rows of all commands for them, and GETBIT, SETBIT, BITCOUNT and BITPOS. The other commands are
//! in `bits_op.rs` and `bitfield.rs`.

use crate::strings::bits_span::{Span, bit_at, count_ones, find};
use crate::strings::read::{clamp, clamp_ordered};
use crate::strings::write::is_length_allowed;
use crate::strings::{bitfield, bits_op};
use base::number::parse_i64;
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::room::ensure_gap_fits;
use engine::route::Route;
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::Event;

const READ: Spec = Spec {
    name: "",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    keys: Keys::ONE,
    scope: Scope::Keys,
    group: Group::Bitmap,
    since: "2.6.0",
    complexity: "O(N)",
    summary: "",
    syntax: "key",
    handler: getbit,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::DEFAULT,
    elements: Elements::Unknown,
};

const WRITE: Spec = Spec { flags: Flags::WRITE.and(Flags::DENYOOM), ..READ };

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "bitcount",
        summary: "Counts the number of set bits (population counting) in a string.",
        syntax: "key [start [end [BYTE | BIT]]]",
        handler: bitcount,
        ..READ
    },
    Spec {
        name: "bitfield",
        touches: Touches::varying(bitfield::key_use),
        since: "3.2.0",
        complexity: "O(1) for each subcommand specified",
        summary: "Performs arbitrary bitfield integer operations on strings.",
        syntax: "key [<GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] <SET encoding offset value | \
                 INCRBY encoding offset increment>> [<GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] \
                 <SET encoding offset value | INCRBY encoding offset increment>> ...]]",
        handler: bitfield::bitfield,
        ..WRITE
    },
    Spec {
        name: "bitfield_ro",
        flags: Flags::READONLY.and(Flags::FAST),
        since: "6.0.0",
        complexity: "O(1) for each subcommand specified",
        summary: "Performs arbitrary read-only bitfield integer operations on strings.",
        syntax: "key [GET encoding offset [GET encoding offset ...]]",
        handler: bitfield::bitfield_ro,
        ..READ
    },
    Spec {
        name: "bitop",
        touches: Touches::keys(&[KeyUse::OW_UPDATE, KeyUse::RO_ACCESS]),
        arity: Arity::AtLeast(4),
        keys: Keys::Range { first: 2, last: -1, step: 1 },
        summary: "Performs bitwise operations on multiple strings, and stores the result.",
        syntax: "<AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE> destkey key [key ...]",
        handler: bits_op::bitop,
        ..WRITE
    },
    Spec {
        name: "bitpos",
        arity: Arity::AtLeast(3),
        since: "2.8.7",
        summary: "Finds the first set (1) or clear (0) bit in a string.",
        syntax: "key bit [start [end [BYTE | BIT]]]",
        handler: bitpos,
        ..READ
    },
    Spec {
        name: "getbit",
        arity: Arity::Exactly(3),
        flags: Flags::READONLY.and(Flags::FAST),
        since: "2.2.0",
        complexity: "O(1)",
        summary: "Returns a bit value by offset.",
        syntax: "key offset",
        handler: getbit,
        ..READ
    },
    Spec {
        name: "setbit",
        arity: Arity::Exactly(4),
        since: "2.2.0",
        complexity: "O(1)",
        summary: "Sets or clears the bit at offset of the string value. Creates the key if it doesn't exist.",
        syntax: "key offset value",
        handler: setbit,
        ..WRITE
    },
];

/// A long range is read in parts of this size, because the string may be paged.
const PART_BITS: u64 = 8 << 20;

/// The number of a bit. It must be below eight times the length of the longest possible string.
pub(crate) fn bit_offset(call: &Call<'_>, offset: Option<i64>) -> Result<u64, Error> {
    let is_within = |offset: &u64| is_length_allowed(call, (*offset >> 3) as usize + 1);
    let offset = offset.and_then(|offset| u64::try_from(offset).ok()).filter(is_within);
    offset.ok_or(Error::text("ERR bit offset is not an integer or out of range"))
}

/// The byte with a bit of the command's string, if the string is long enough.
fn byte_with(call: &mut Call<'_>, at: u64) -> Result<Option<u8>, Error> {
    let (key, byte_at) = (call.args.at(1), (at >> 3) as usize);
    let is_within = call.tx.string_length(key)?.is_some_and(|length| byte_at < length);
    Ok(if is_within { call.tx.string_range(key, byte_at..byte_at + 1)?.first().copied() } else { None })
}

/// Calls `visit` with consecutive parts of `span` in the command's string, until it returns something. It gets the bytes of a part,
/// the span within these, and the number of their first bit.
fn visit_parts<T>(
    call: &mut Call<'_>,
    span: Span,
    mut visit: impl FnMut(&[u8], Span, u64) -> Option<T>,
) -> Result<Option<T>, Error> {
    for start in (span.first & !7..=span.last).step_by(PART_BITS as usize) {
        let last = span.last.min(start + PART_BITS - 1);
        let bytes = call.tx.string_range(call.args.at(1), (start >> 3) as usize..(last >> 3) as usize + 1)?;
        let found = visit(&bytes, Span { first: span.first.saturating_sub(start), last: last - start }, start);
        if found.is_some() {
            return Ok(found);
        }
        // Running again would repeat the earlier parts.
        call.tx.read_in_place();
    }
    Ok(None)
}

/// GETBIT key offset
fn getbit(call: &mut Call<'_>) -> Result<Flow, Error> {
    let at = bit_offset(call, parse_i64(call.arg(2)))?;
    let bit = byte_with(call, at)?.is_some_and(|byte| bit_at(&[byte], at & 7));
    call.reply.integer(i64::from(bit));
    Ok(Flow::Done)
}

/// SETBIT key offset value
fn setbit(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(1);
    let at = bit_offset(call, parse_i64(call.arg(2)))?;
    let bit = match call.arg(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(Error::text("ERR bit is not an integer or out of range")),
    };
    let byte_at = (at >> 3) as usize;
    let byte = byte_with(call, at)?;
    let (old, byte) = (byte.map(|byte| bit_at(&[byte], at & 7)), byte.unwrap_or(0));
    if old != Some(bit) {
        let mask = 0x80 >> (at & 7);
        let byte = if bit { byte | mask } else { byte & !mask };
        ensure_gap_fits(&call.reply, &mut call.tx, key, byte_at)?;
        call.tx.patch_string(key, byte_at, &[byte])?;
        call.notify(Event::String, "setbit", key);
    }
    call.reply.integer(i64::from(old.unwrap_or(false)));
    Ok(Flow::Done)
}

/// A range of bytes or bits as the client wrote it.
#[derive(Clone, Copy, Debug)]
struct Asked {
    start: i64,
    /// `None` means the end of the string.
    end: Option<i64>,
    in_bits: bool,
}

impl Asked {
    /// Parses the range from argument `at` on: nothing, `start`, `start end`, or `start end BYTE|BIT`.
    fn parse(call: &Call<'_>, at: usize) -> Result<Asked, Error> {
        let mut asked = Asked { start: 0, end: None, in_bits: false };
        let given = call.arg_count() - at;
        if given == 0 {
            return Ok(asked);
        }
        asked.start = call.integer(at)?;
        match given {
            3 if call.is_word(at + 2, "BIT") => asked.in_bits = true,
            1..=2 => {}
            3 if call.is_word(at + 2, "BYTE") => {}
            _ => return Err(Error::Syntax),
        }
        if given > 1 {
            asked.end = Some(call.integer(at + 1)?);
        }
        Ok(asked)
    }

    /// The part of the range that is inside a string of `bytes` bytes, as computed by `clamp`.
    fn within(self, bytes: usize, clamp: impl Fn(i64, i64, usize) -> Option<(usize, usize)>) -> Option<Span> {
        let total = if self.in_bits { bytes * 8 } else { bytes };
        // Without an end, the range reaches to the end of the string.
        let end = self.end.unwrap_or(total as i64 - 1);
        let (first, last) = clamp(self.start, end, total)?;
        Some(if self.in_bits { Span { first: first as u64, last: last as u64 } } else { Span::of_bytes(first, last) })
    }
}

/// BITCOUNT key [start [end [BYTE | BIT]]]
fn bitcount(call: &mut Call<'_>) -> Result<Flow, Error> {
    let asked = Asked::parse(call, 2)?;
    let mut count = 0;
    if let Some(span) = call.tx.string_length(call.args.at(1))?.and_then(|length| asked.within(length, clamp_ordered)) {
        visit_parts::<()>(call, span, |bytes, span, _| {
            count += count_ones(bytes, span);
            None
        })?;
    }
    call.reply.integer(count as i64);
    Ok(Flow::Done)
}

/// BITPOS key bit [start [end [BYTE | BIT]]]
fn bitpos(call: &mut Call<'_>) -> Result<Flow, Error> {
    let wanted = match call.integer(2)? {
        0 => false,
        1 => true,
        _ => return Err(Error::text("ERR The bit argument must be 1 or 0.")),
    };
    let asked = Asked::parse(call, 3)?;
    let found = match call.tx.string_length(call.args.at(1))? {
        // An absent key counts as zeros without end.
        None => (!wanted).then_some(0),
        Some(length) => position(call, length, wanted, asked)?,
    };
    call.reply.integer(found.map_or(-1, |at| at as i64));
    Ok(Flow::Done)
}

/// The position of the first bit equal to `wanted`. Without an end, the string counts as followed by zeros.
fn position(call: &mut Call<'_>, length: usize, wanted: bool, asked: Asked) -> Result<Option<u64>, Error> {
    let Some(span) = asked.within(length, clamp) else { return Ok(None) };
    let beyond = (!wanted && asked.end.is_none()).then_some(span.last + 1);
    Ok(visit_parts(call, span, |bytes, span, start| Some(start + find(bytes, wanted, span)?))?.or(beyond))
}
