//! Converts values between Lua and RESP in both directions, as Redis does.
//!
//! | RESP | Lua |
//! |---|---|
//! | integer | number |
//! | bulk string | string |
//! | array | table 1, 2, … |
//! | simple string, error | `{ok=…}`, `{err=…}` |
//! | null of RESP2; of RESP3 | false; nil |
//! | boolean, double, map, set, big number, verbatim | boolean, `{double=…}`, `{map=…}`, `{set={v=true}}`, `{big_number=…}`, `{verbatim_string={format=…, string=…}}` |
//!
//! In the other direction a number is truncated to an integer, and a nil ends an array.
//!
//! Deliberately not for foreign bytes: the replies read here were written by this server.

use crate::engine::Outcome;
use crate::limits::Budget;
use crate::native;
use mlua::{Lua, LuaString, Result as LuaResult, Table, Value};
use wire::args::Ranges;
use wire::reply::{Protocol, Reply};

/// Deepest nesting of tables in a reply. Anything deeper is replaced by an error.
pub const REPLY_DEPTH_MAX: usize = 256;
const _: () = assert!(REPLY_DEPTH_MAX < wire::value::DEPTH_MAX, "the reply of a script inside EXEC must be decodable");
/// Memory of the reply buffer that is kept from one call to the next.
const REPLY_KEPT_BYTES_MAX: usize = 1 << 20;

/// Memory kept from one call to the next.
#[derive(Default)]
pub(crate) struct Replies {
    pub args: Ranges,
    pub bytes: Vec<u8>,
}

impl Replies {
    /// Frees the memory that a large reply needed.
    pub fn shrink(&mut self) {
        if self.bytes.capacity() > REPLY_KEPT_BYTES_MAX {
            self.bytes = Vec::new();
        }
    }
}

/// Field names as Lua strings, created once.
pub(crate) struct Names {
    pub err: LuaString,
    ok: LuaString,
    double: LuaString,
    big_number: LuaString,
    verbatim: LuaString,
    map: LuaString,
    set: LuaString,
    format: LuaString,
    string: LuaString,
    pub source: LuaString,
    pub line: LuaString,
    pub counted: LuaString,
}

/// Complete replies, read one after the other.
pub(crate) struct Source<'s> {
    rest: &'s [u8],
}

impl<'s> Source<'s> {
    pub fn of(replies: &'s [u8]) -> Self {
        Source { rest: replies }
    }

    /// The marker and the rest of the next line.
    pub fn line(&mut self) -> (u8, &'s [u8]) {
        let end = self.rest.iter().position(|byte| *byte == b'\n').expect("a reply of our own is whole");
        let line = (self.rest[0], &self.rest[1..end - 1]);
        self.rest = &self.rest[end + 1..];
        line
    }

    /// The next `count` bytes, which a line end follows.
    pub fn bytes(&mut self, count: usize) -> &'s [u8] {
        let (bytes, rest) = self.rest.split_at(count);
        self.rest = &rest[2..];
        bytes
    }
}

/// Whether the process has memory for the Lua value of a reply, beside the reply itself, which the limit of the heap does not count.
pub(crate) fn has_room_for_value(reply: &[u8]) -> bool {
    /// A value's slot in its table.
    const SLOT_BYTES: usize = 16;
    /// A string's header, its padding, and its slots in Lua's table of strings while that doubles.
    const STRING_BYTES: usize = 48;
    /// A table with one field.
    const TABLE_BYTES: usize = 104;
    /// An entry of a map or a set, in the old and the new array while its table doubles.
    const ENTRY_BYTES: usize = 120;
    if reply.len() <= REPLY_KEPT_BYTES_MAX {
        return true;
    }
    let (mut source, mut bytes, mut previous) = (Source::of(reply), 0, &b""[..]);
    while !source.rest.is_empty() {
        bytes += SLOT_BYTES
            + match source.line() {
                (b':' | b'_' | b'#', _) | (b'$' | b'*', b"-1") => 0,
                (b'$' | b'=', length) => {
                    // Lua stores equal strings once.
                    let text = source.bytes(number(length) as usize);
                    if std::mem::replace(&mut previous, text) == text { 0 } else { STRING_BYTES + text.len() }
                }
                (b'%' | b'~', count) => 2 * TABLE_BYTES + number(count) as usize * ENTRY_BYTES,
                _ => TABLE_BYTES,
            };
    }
    budget::has_room(bytes)
}

/// The number in a header.
pub(crate) fn number(line: &[u8]) -> i64 {
    base::number::parse_i64(line).expect("a header of our own is a number")
}

impl Names {
    pub fn new(lua: &Lua) -> LuaResult<Names> {
        Ok(Names {
            err: lua.create_string("err")?,
            ok: lua.create_string("ok")?,
            double: lua.create_string("double")?,
            big_number: lua.create_string("big_number")?,
            verbatim: lua.create_string("verbatim_string")?,
            map: lua.create_string("map")?,
            set: lua.create_string("set")?,
            format: lua.create_string("format")?,
            string: lua.create_string("string")?,
            source: lua.create_string("source")?,
            line: lua.create_string("line")?,
            counted: lua.create_string("ignore_error_stats_update")?,
        })
    }
}

/// The number in a RESP3 line for a double.
pub(crate) fn double(text: &[u8]) -> f64 {
    base::number::parse_f64(text).unwrap_or(f64::NAN)
}

/// Writes what a script returned. `protocol` is the version that the script has chosen for itself; the reply uses the
/// client's version.
pub(crate) fn write_reply(
    lua: &Lua,
    names: &Names,
    value: &Value,
    protocol: Protocol,
    reply: &mut Reply<'_>,
) -> LuaResult<Outcome> {
    let mut outcome = Outcome { is_error: false, is_raised: false, was_counted: false, has_lacked_memory: false };
    if let Value::Table(table) = value
        && matches!(table.raw_get(&names.err)?, Value::String(_))
    {
        outcome.is_error = true;
        outcome.was_counted = matches!(table.raw_get(&names.counted)?, Value::Boolean(true));
    }
    Writer { names, protocol, reply, budget: Budget::new(lua) }.value(value, 0)?;
    Ok(outcome)
}

fn truncated(value: f64) -> i64 {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    if (-LIMIT..LIMIT).contains(&value) { value as i64 } else { i64::MIN }
}

/// Writes one Lua value as a reply.
struct Writer<'w, 'r> {
    names: &'w Names,
    protocol: Protocol,
    reply: &'w mut Reply<'r>,
    budget: Budget,
}

impl Writer<'_, '_> {
    fn value(&mut self, value: &Value, depth: usize) -> LuaResult<()> {
        self.budget.spend_on(value)?;
        match value {
            Value::String(text) => self.reply.bulk(&text.as_bytes()),
            Value::Boolean(value) if self.protocol == Protocol::Resp3 => self.reply.boolean(*value),
            Value::Boolean(true) => self.reply.integer(1),
            Value::Boolean(false) => self.reply.null(),
            Value::Integer(value) => self.reply.integer(*value),
            Value::Number(value) => self.reply.integer(truncated(*value)),
            Value::Table(_) if depth == REPLY_DEPTH_MAX => self.reply.error("ERR reached lua stack limit"),
            Value::Table(table) => {
                if !self.scalar(table)? {
                    self.aggregate(table, depth + 1)?;
                }
            }
            _ => self.reply.null(),
        }
        Ok(())
    }

    /// The field of a table, if it is a string.
    fn string(&mut self, table: &Table, name: &LuaString) -> LuaResult<Option<LuaString>> {
        let Value::String(text) = table.raw_get(name)? else { return Ok(None) };
        self.budget.spend(text.as_bytes().len())?;
        Ok(Some(text))
    }

    /// Writes a table that stands for a single value. Returns false for any other table.
    fn scalar(&mut self, table: &Table) -> LuaResult<bool> {
        let names = self.names;
        let number = |value: Value| value.as_number().or(value.as_integer().map(|integer| integer as f64));
        if let Some(text) = self.string(table, &names.err)? {
            self.reply.error(text.as_bytes());
        } else if let Some(text) = self.string(table, &names.ok)? {
            self.reply.simple_bytes(&text.as_bytes());
        } else if let Some(value) = number(table.raw_get(&names.double)?) {
            self.reply.double(value);
        } else if let Some(digits) = self.string(table, &names.big_number)? {
            let digits: Vec<u8> =
                digits.as_bytes().iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }).collect();
            self.reply.big_number(&digits);
        } else if let Value::Table(verbatim) = table.raw_get(&names.verbatim)?
            && let Some(format) = self.string(&verbatim, &names.format)?
            && let Some(text) = self.string(&verbatim, &names.string)?
        {
            let mut letters = [b' '; 3];
            letters.iter_mut().zip(format.as_bytes().iter()).for_each(|(letter, given)| *letter = *given);
            self.reply.verbatim(letters, &text.as_bytes());
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Writes a map, a set or an array.
    fn aggregate(&mut self, table: &Table, depth: usize) -> LuaResult<()> {
        let start = self.reply.mark();
        let mut count = 0;
        if let Value::Table(map) = table.raw_get(&self.names.map)? {
            each(&map, |key, value| {
                count += 1;
                self.value(key, depth)?;
                self.value(value, depth)
            })?;
            self.reply.map_since(start, count);
            return Ok(());
        }
        if let Value::Table(set) = table.raw_get(&self.names.set)? {
            each(&set, |key, _| {
                count += 1;
                self.value(key, depth)
            })?;
            self.reply.set_since(start, count);
            return Ok(());
        }
        loop {
            let value: Value = table.raw_get(count + 1)?;
            if value.is_nil() {
                break;
            }
            count += 1;
            self.value(&value, depth)?;
        }
        self.reply.array_since(start, count);
        Ok(())
    }
}

fn each(table: &Table, mut each: impl FnMut(&Value, &Value) -> LuaResult<()>) -> LuaResult<()> {
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        each(&key, &value)?;
    }
    Ok(())
}

/// The text of a value that should be a string.
pub(crate) fn lossy(value: &Value) -> String {
    String::from_utf8_lossy(&native::bytes_of_value(value)).into_owned()
}
