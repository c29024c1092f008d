//! The Lua library `cmsgpack`: converts MessagePack to Lua values and back.
//!
//! It behaves like lua-cmsgpack 0.4, which Redis has. A number without a fraction is an integer. A table whose keys are
//! 1, 2, … n is an array. Anything nested deeper than 16 tables becomes nil.
//!
//! A Lua error can jump over any function here, so none owns memory while it uses the stack (`stack.rs`).

use crate::codec::{Call, Library, RESULT_SLOT_COUNT, Row};
use crate::limits::Budget;
use crate::native::Problem;
use crate::stack::{Done, Item, Stack};
use mlua::Error;
use std::ffi::c_int;

#[expect(unsafe_code, reason = "a Lua error can jump over these functions")]
// SAFETY: the functions own only an error, and only while they return it. They enter each table through `Stack::nested`.
pub(crate) const LIBRARY: Library<()> = unsafe { Library::new(CONSTANTS, FUNCTIONS) };

const CONSTANTS: &[(&str, Item<'_>)] = &[
    ("_NAME", Item::String(b"cmsgpack")),
    ("_VERSION", Item::String(b"lua-cmsgpack 0.4.0")),
    ("_DESCRIPTION", Item::String(b"MessagePack C implementation for Lua")),
];

const FUNCTIONS: &[Row<()>] =
    &[("pack", pack), ("unpack", unpack), ("unpack_limit", unpack_limit), ("unpack_one", unpack_one)];

/// Deepest nesting of tables when writing.
const DEPTH_MAX: usize = 16;
/// Deepest nesting of tables when reading.
const UNPACK_DEPTH_MAX: usize = 512;

fn pack(stack: &mut Stack, call: &mut Call<'_, ()>) -> Done {
    if call.arguments.count == 0 {
        return Err("bad argument #0 to 'pack' (MessagePack pack needs input.)".into());
    }
    let mut budget = stack.budget();
    for index in 1..=call.arguments.count {
        stack.push_copy(index);
        put(stack, call.buffer, &mut budget, 0)?;
    }
    if !stack.reserve(RESULT_SLOT_COUNT) {
        return Err(Error::StackError.into());
    }
    stack.push(Item::String(call.buffer));
    Ok(())
}

/// Writes the value on top of the stack, and pops it.
fn put(stack: &mut Stack, out: &mut Vec<u8>, budget: &mut Budget, depth: usize) -> Done {
    let item = stack.item(-1);
    budget.spend(item.string_bytes())?;
    match item {
        Item::String(text) => put_bytes(out, text),
        Item::Boolean(value) => out.push(if value { 0xC3 } else { 0xC2 }),
        Item::Number(number) => put_number(out, number),
        Item::Table if depth < DEPTH_MAX => stack.nested(1, |stack| put_table(stack, out, budget, depth + 1))?,
        _ => out.push(0xC0),
    }
    stack.pop(1);
    Ok(())
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    let count = bytes.len();
    match count {
        0..32 => out.push(0xA0 | count as u8),
        32..0x100 => out.extend([0xD9, count as u8]),
        0x100..0x1_0000 => put_wide(out, 0xDA, &(count as u16).to_be_bytes()),
        _ => put_wide(out, 0xDB, &(count as u32).to_be_bytes()),
    }
    out.extend_from_slice(bytes);
}

fn put_wide(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    out.push(tag);
    out.extend_from_slice(bytes);
}

fn put_integer(out: &mut Vec<u8>, number: i64) {
    match number {
        0..0x80 => out.push(number as u8),
        0x80..0x100 => out.extend([0xCC, number as u8]),
        0x100..0x1_0000 => put_wide(out, 0xCD, &(number as u16).to_be_bytes()),
        0x1_0000..0x1_0000_0000 => put_wide(out, 0xCE, &(number as u32).to_be_bytes()),
        0x1_0000_0000.. => put_wide(out, 0xCF, &number.to_be_bytes()),
        -32..0 => out.push(number as i8 as u8),
        -0x80..-32 => out.extend([0xD0, number as i8 as u8]),
        -0x8000..-0x80 => put_wide(out, 0xD1, &(number as i16).to_be_bytes()),
        -0x8000_0000..-0x8000 => put_wide(out, 0xD2, &(number as i32).to_be_bytes()),
        _ => put_wide(out, 0xD3, &number.to_be_bytes()),
    }
}

fn put_number(out: &mut Vec<u8>, number: f64) {
    if let Some(integer) = Item::Number(number).integer() {
        put_integer(out, integer);
    } else if f64::from(number as f32) == number {
        put_wide(out, 0xCA, &(number as f32).to_be_bytes());
    } else {
        put_wide(out, 0xCB, &number.to_be_bytes());
    }
}

fn put_count(out: &mut Vec<u8>, count: usize, short: u8, long: u8) {
    match count {
        0..16 => out.push(short | count as u8),
        16..0x1_0000 => put_wide(out, long, &(count as u16).to_be_bytes()),
        _ => put_wide(out, long + 1, &(count as u32).to_be_bytes()),
    }
}

/// Writes the table on top of the stack.
fn put_table(stack: &mut Stack, out: &mut Vec<u8>, budget: &mut Budget, depth: usize) -> Done {
    let (mut count, mut highest, mut is_array) = (0, 0, true);
    stack.push(Item::Nil);
    while stack.next_pair() {
        stack.pop(1);
        match stack.item(-1).integer() {
            Some(key @ 1..) => highest = highest.max(key),
            _ => is_array = false,
        }
        count += 1;
    }
    if is_array && highest == count as i64 {
        put_count(out, count, 0x90, 0xDC);
        for index in 1..=highest {
            stack.push_element(index);
            put(stack, out, budget, depth)?;
        }
        return Ok(());
    }
    put_count(out, count, 0x80, 0xDE);
    stack.push(Item::Nil);
    while stack.next_pair() {
        stack.push_copy(-2);
        put(stack, out, budget, depth)?;
        put(stack, out, budget, depth)?;
    }
    Ok(())
}

/// Reads values one after the other.
struct Source<'s> {
    bytes: &'s [u8],
    at: usize,
}

impl<'s> Source<'s> {
    #[inline(always)]
    fn take(&mut self, count: usize) -> Result<&'s [u8], Problem> {
        let taken = self.bytes[self.at..].get(..count).ok_or("Missing bytes in input.")?;
        self.at += count;
        Ok(taken)
    }

    #[inline(always)]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Problem> {
        Ok(self.take(N)?.try_into().expect("as many as asked for"))
    }

    fn count(&mut self, bytes: u32) -> Result<usize, Problem> {
        Ok(self.take(bytes as usize)?.iter().fold(0, |count, byte| count << 8 | usize::from(*byte)))
    }

    /// Reads a value, and pushes it.
    fn value(&mut self, stack: &mut Stack, depth: usize) -> Done {
        if depth > UNPACK_DEPTH_MAX {
            return Err("Bad data format in input.".into());
        }
        let [tag] = self.array()?;
        let number = Item::Number;
        let item = match tag {
            0..0x80 => number(f64::from(tag)),
            0xE0.. => number(f64::from(tag as i8)),
            0xC0 => Item::Nil,
            0xC2 | 0xC3 => Item::Boolean(tag == 0xC3),
            0xCA => number(f64::from(f32::from_be_bytes(self.array()?))),
            0xCB => number(f64::from_be_bytes(self.array()?)),
            0xCC => number(f64::from(u8::from_be_bytes(self.array()?))),
            0xCD => number(f64::from(u16::from_be_bytes(self.array()?))),
            0xCE => number(f64::from(u32::from_be_bytes(self.array()?))),
            0xCF => number(u64::from_be_bytes(self.array()?) as f64),
            0xD0 => number(f64::from(i8::from_be_bytes(self.array()?))),
            0xD1 => number(f64::from(i16::from_be_bytes(self.array()?))),
            0xD2 => number(f64::from(i32::from_be_bytes(self.array()?))),
            0xD3 => number(i64::from_be_bytes(self.array()?) as f64),
            0xA0..0xC0 => Item::String(self.take(usize::from(tag & 31))?),
            0xC4..=0xC6 | 0xD9..=0xDB => {
                let width = if tag < 0xD9 { tag - 0xC4 } else { tag - 0xD9 };
                let count = self.count(1 << width)?;
                Item::String(self.take(count)?)
            }
            0x90..0xA0 => return self.list(stack, usize::from(tag & 15), depth),
            0xDC | 0xDD => {
                let count = self.count(2 << (tag - 0xDC))?;
                return self.list(stack, count, depth);
            }
            0x80..0x90 => return self.map(stack, usize::from(tag & 15), depth),
            0xDE | 0xDF => {
                let count = self.count(2 << (tag - 0xDE))?;
                return self.map(stack, count, depth);
            }
            _ => return Err("Bad data format in input.".into()),
        };
        stack.push(item);
        Ok(())
    }

    fn list(&mut self, stack: &mut Stack, count: usize, depth: usize) -> Done {
        stack.nested(0, |stack| {
            stack.push(Item::Table);
            for index in 1..=count {
                self.value(stack, depth + 1)?;
                // Each element takes a byte of the input, which is smaller than the heap.
                stack.set_element(index as c_int);
            }
            Ok(())
        })
    }

    fn map(&mut self, stack: &mut Stack, count: usize, depth: usize) -> Done {
        stack.nested(0, |stack| {
            stack.push(Item::Table);
            for _ in 0..count {
                self.value(stack, depth + 1)?;
                self.value(stack, depth + 1)?;
                let key = stack.item(-2);
                if matches!(key, Item::Nil) || matches!(key, Item::Number(number) if number.is_nan()) {
                    return Err("Bad data format in input.".into());
                }
                stack.set_pair();
            }
            Ok(())
        })
    }
}

/// Reads up to `limit` values from `offset` on, or all if `limit` is 0. If a part was requested, the first result is
/// the offset behind it, or -1 at the end.
fn unpack_part(stack: &mut Stack, call: &mut Call<'_, ()>, limit: i64, offset: i64, is_part: bool) -> Done {
    let text = call.arguments.string(stack, 1, call.buffer)?;
    if offset < 0 || limit < 0 {
        let problem = format!("Invalid request to unpack with offset of {offset} and limit of {}.", text.len());
        return Err(problem.into());
    }
    if offset as usize > text.len() {
        return Err(format!("Start offset {offset} greater than input length {}.", text.len()).into());
    }
    let mut source = Source { bytes: text, at: offset as usize };
    let (mut count, mut has_room): (c_int, _) = (0, true);
    while source.at < text.len() && (limit == 0 || i64::from(count) < limit) {
        // Values that do not fit are still read, because an error in the input takes precedence.
        has_room = has_room && stack.reserve(RESULT_SLOT_COUNT);
        if !has_room && count > 0 {
            stack.pop(1);
        }
        source.value(stack, 0)?;
        count += 1;
    }
    if !has_room || (is_part && !stack.reserve(RESULT_SLOT_COUNT)) {
        return Err(Error::StackError.into());
    }
    if is_part {
        stack.push(Item::Number(if source.at == text.len() { -1.0 } else { source.at as f64 }));
        stack.insert(call.arguments.count + 1);
    }
    Ok(())
}

fn unpack(stack: &mut Stack, call: &mut Call<'_, ()>) -> Done {
    unpack_part(stack, call, 0, 0, false)
}

fn unpack_one(stack: &mut Stack, call: &mut Call<'_, ()>) -> Done {
    let offset = call.arguments.integer(stack, 2)?.unwrap_or(0);
    unpack_part(stack, call, 1, offset, true)
}

fn unpack_limit(stack: &mut Stack, call: &mut Call<'_, ()>) -> Done {
    let limit = call.arguments.number(stack, 2)? as i64;
    let offset = call.arguments.integer(stack, 3)?.unwrap_or(0);
    unpack_part(stack, call, limit, offset, true)
}
