//! The Lua library `cjson`: converts JSON to Lua values and back.
//!
//! It behaves like lua-cjson 2.1, which Redis has. Settings belong to the Lua state, not to the script, except those of
//! a module that a script has made with `cjson.new`. Null is a value of its own. A table is an array if its keys are
//! positive integers and few are missing.
//!
//! A Lua error can jump over any function here, so none owns memory while it uses the stack (`stack.rs`).

use crate::codec::{self, Arguments, Library, Row};
use crate::limits::{Budget, DEPTH_MAX};
use crate::native::Problem;
use crate::number::{format_general, parse_prefix};
use crate::stack::{Done, Item, Stack};
use std::ffi::c_int;

#[expect(unsafe_code, reason = "a Lua error can jump over these functions")]
// SAFETY: the functions own only an error while they return it, and text that they append to the buffer at once. They
// enter each table through `Stack::nested`.
pub(crate) static LIBRARY: Library<Settings> = unsafe { Library::new(CONSTANTS, FUNCTIONS) };

const CONSTANTS: &[(&str, Item<'_>)] =
    &[("null", Item::Null), ("_NAME", Item::String(b"cjson")), ("_VERSION", Item::String(b"2.1.0"))];

const FUNCTIONS: &[Row<Settings>] = &[
    ("decode", decode),
    ("decode_invalid_numbers", decode_invalid_numbers),
    ("decode_max_depth", decode_max_depth),
    ("encode", encode),
    ("encode_invalid_numbers", encode_invalid_numbers),
    ("encode_keep_buffer", encode_keep_buffer),
    ("encode_max_depth", encode_max_depth),
    ("encode_number_precision", encode_number_precision),
    ("encode_sparse_array", encode_sparse_array),
    ("new", new),
];

type Call<'c> = codec::Call<'c, Settings>;

/// Settings that scripts can change.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    sparse_converts: bool,
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_depth_max: i64,
    decode_depth_max: i64,
    precision: i64,
    encode_invalid: Invalid,
    decode_invalid: bool,
    keeps_buffer: bool,
}

/// What to do with numbers that JSON cannot represent.
#[derive(Clone, Copy, PartialEq)]
enum Invalid {
    Refused,
    Written,
    Null,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            sparse_converts: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth_max: 1000,
            decode_depth_max: 1000,
            precision: 14,
            encode_invalid: Invalid::Refused,
            decode_invalid: true,
            keeps_buffer: true,
        }
    }
}

/// Makes a module with settings of its own.
#[expect(clippy::unnecessary_wraps, reason = "all functions of a library have one type")]
fn new(stack: &mut Stack, call: &mut Call<'_>) -> Done {
    call.push_module(stack, &LIBRARY);
    Ok(())
}

/// Changes a setting if the argument is given, and pushes the setting.
fn flag(stack: &Stack, arguments: Arguments<'_>, index: c_int, set: &mut bool) -> Done {
    match arguments.given(stack, index) {
        None => {}
        Some(Item::Boolean(value)) => *set = value,
        Some(Item::String(b"on")) => *set = true,
        Some(Item::String(b"off")) => *set = false,
        Some(_) => return Err(arguments.bad(index, "invalid option")),
    }
    stack.push(Item::Boolean(*set));
    Ok(())
}

/// As [`flag`], for an integer from `low` to `high`.
fn bounded(stack: &Stack, arguments: Arguments<'_>, index: c_int, low: i64, high: i64, set: &mut i64) -> Done {
    let value = arguments.integer(stack, index)?.unwrap_or(*set);
    if !(low..=high).contains(&value) {
        return Err(arguments.bad(index, &format!("expected integer between {low} and {high}")));
    }
    *set = value;
    stack.push(Item::Number(value as f64));
    Ok(())
}

const INT_MAX: i64 = i32::MAX as i64;

fn encode_max_depth(stack: &mut Stack, call: &mut Call<'_>) -> Done {
    bounded(stack, call.arguments, 1, 1, INT_MAX, &mut call.settings.encode_depth_max)
}

fn decode_max_depth(stack: &mut Stack, call: &mut Call<'_>) -> Done {
    bounded(stack, call.arguments, 1, 1, INT_MAX, &mut call.settings.decode_depth_max)
}

fn encode_number_precision(stack: &mut Stack, call: &mut Call<'_>) -> Done {
    bounded(stack, call.arguments, 1, 1, 14, &mut call.settings.precision)
}

fn encode_keep_buffer(stack: &mut Stack, call: &mut Call<'_>) -> Done {
    flag(stack, call.arguments, 1, &mut call.settings.keeps_buffer)
}

fn decode_invalid_numbers(stack: &mut Stack, call: &mut Call<'_>) -> Done {
    flag(stack, call.arguments, 1, &mut call.settings.decode_invalid)
}

fn encode_invalid_numbers(stack: &mut Stack, call: &mut Call<'_>) -> Done {
    let invalid = &mut call.settings.encode_invalid;
    if matches!((call.arguments.given(stack, 1), *invalid), (Some(Item::String(b"null")), _) | (None, Invalid::Null)) {
        *invalid = Invalid::Null;
        stack.push(Item::String(b"null"));
        return Ok(());
    }
    let mut is_written = *invalid == Invalid::Written;
    flag(stack, call.arguments, 1, &mut is_written)?;
    *invalid = if is_written { Invalid::Written } else { Invalid::Refused };
    Ok(())
}

fn encode_sparse_array(stack: &mut Stack, call: &mut Call<'_>) -> Done {
    flag(stack, call.arguments, 1, &mut call.settings.sparse_converts)?;
    bounded(stack, call.arguments, 2, 0, INT_MAX, &mut call.settings.sparse_ratio)?;
    bounded(stack, call.arguments, 3, 0, INT_MAX, &mut call.settings.sparse_safe)
}

fn encode(stack: &mut Stack, call: &mut Call<'_>) -> Done {
    if call.arguments.count != 1 {
        return Err(call.arguments.bad(1, "expected 1 argument"));
    }
    Writer { out: call.buffer, budget: stack.budget(), settings: call.settings }.value(stack, 0)?;
    stack.push(Item::String(call.buffer));
    Ok(())
}

fn cannot(what: &str, why: &str) -> Problem {
    Problem::Text(format!("Cannot serialise {what}: {why}"))
}

struct Writer<'w> {
    out: &'w mut Vec<u8>,
    budget: Budget,
    settings: &'w Settings,
}

impl Writer<'_> {
    /// Writes the value on top of the stack.
    fn value(&mut self, stack: &mut Stack, depth: usize) -> Done {
        let item = stack.item(-1);
        self.budget.spend(item.string_bytes())?;
        match item {
            Item::Nil | Item::Null => self.out.extend_from_slice(b"null"),
            Item::Boolean(value) => self.out.extend_from_slice(if value { b"true" } else { b"false" }),
            Item::Number(number) => self.number(number)?,
            Item::String(text) => put_string(self.out, text),
            Item::Table => stack.nested(1, |stack| self.table(stack, depth + 1))?,
            Item::Other(name) => return Err(cannot(name, "type not supported")),
        }
        Ok(())
    }

    fn number(&mut self, number: f64) -> Done {
        let precision = self.settings.precision as u32;
        // An integer with no more digits than the precision is written in full, except negative zero.
        if let Some(integer) = Item::Number(number).integer()
            && integer.unsigned_abs().checked_ilog10().map_or(number.is_sign_positive(), |log| log < precision)
        {
            self.out.extend_from_slice(&base::number::format_i64(integer));
            return Ok(());
        }
        match self.settings.encode_invalid {
            Invalid::Refused if !number.is_finite() => return Err(cannot("number", "must not be NaN or Infinity")),
            Invalid::Null if !number.is_finite() => self.out.extend_from_slice(b"null"),
            _ => self.out.extend_from_slice(format_general(number, precision as usize).as_bytes()),
        }
        Ok(())
    }

    fn table(&mut self, stack: &mut Stack, depth: usize) -> Done {
        if depth > (self.settings.encode_depth_max as usize).min(DEPTH_MAX) {
            return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
        }
        if let Some(count) = array_count(stack, self.settings)? {
            self.out.push(b'[');
            for index in 1..=count {
                if index > 1 {
                    self.out.push(b',');
                }
                stack.push_element(index);
                self.value(stack, depth)?;
                stack.pop(1);
            }
            self.out.push(b']');
            return Ok(());
        }
        self.out.push(b'{');
        let mut is_first = true;
        stack.push(Item::Nil);
        while stack.next_pair() {
            if !std::mem::take(&mut is_first) {
                self.out.push(b',');
            }
            self.key(stack.item(-2))?;
            self.out.push(b':');
            self.value(stack, depth)?;
            stack.pop(1);
        }
        self.out.push(b'}');
        Ok(())
    }

    fn key(&mut self, key: Item<'_>) -> Done {
        self.budget.spend(key.string_bytes())?;
        match key {
            Item::String(text) => put_string(self.out, text),
            Item::Number(number) => {
                self.out.push(b'"');
                self.number(number)?;
                self.out.push(b'"');
            }
            other => return Err(cannot(other.type_name(), "table key must be a number or string")),
        }
        Ok(())
    }
}

fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    out.reserve(text.len() + 2);
    out.push(b'"');
    let mut rest = text;
    while let Some(plain) = rest.iter().position(|byte| matches!(byte, 0..0x20 | b'"' | b'\\' | b'/' | 0x7F)) {
        out.extend_from_slice(&rest[..plain]);
        match rest[plain] {
            b'"' => out.extend_from_slice(b"\\\""),
            b'\\' => out.extend_from_slice(b"\\\\"),
            b'/' => out.extend_from_slice(b"\\/"),
            0x08 => out.extend_from_slice(b"\\b"),
            b'\t' => out.extend_from_slice(b"\\t"),
            b'\n' => out.extend_from_slice(b"\\n"),
            0x0C => out.extend_from_slice(b"\\f"),
            b'\r' => out.extend_from_slice(b"\\r"),
            byte => out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
        }
        rest = &rest[plain + 1..];
    }
    out.extend_from_slice(rest);
    out.push(b'"');
}

/// The length of the table on top of the stack if it is an array; `None` if it is an object.
fn array_count(stack: &mut Stack, settings: &Settings) -> Result<Option<i64>, Problem> {
    let (mut highest, mut count) = (0, 0);
    stack.push(Item::Nil);
    while stack.next_pair() {
        stack.pop(1);
        let Some(key @ 1..) = stack.item(-1).integer() else {
            stack.pop(1);
            return Ok(None);
        };
        highest = highest.max(key);
        count += 1;
    }
    let is_sparse =
        settings.sparse_ratio > 0 && highest > count * settings.sparse_ratio && highest > settings.sparse_safe;
    if is_sparse && !settings.sparse_converts {
        return Err(cannot("table", "excessively sparse array"));
    }
    Ok((highest > 0 && !is_sparse).then_some(highest))
}

fn decode(stack: &mut Stack, call: &mut Call<'_>) -> Done {
    if call.arguments.count != 1 {
        return Err(call.arguments.bad(1, "expected 1 argument"));
    }
    let text = call.arguments.string(stack, 1, call.buffer)?;
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    let mut parser = Parser { settings: call.settings, text, unescaped: call.buffer, at: 0, depth: 0 };
    let (token, start) = parser.token()?;
    parser.value(stack, token, start)?;
    match parser.token()? {
        (Token::End, _) => Ok(()),
        (token, at) => Err(expected("the end", token, at)),
    }
}

#[derive(Clone, Copy)]
enum Token {
    Open,
    Close,
    OpenArray,
    CloseArray,
    Colon,
    Comma,
    End,
    Null,
    Boolean(bool),
    Number(f64),
    Text(Text),
}

/// Where the bytes of a string are.
#[derive(Clone, Copy)]
enum Text {
    /// It has no escapes, and is this range of the input.
    Plain { start: usize, end: usize },
    /// It is in [`Parser::unescaped`].
    Unescaped,
}

impl Token {
    fn name(self) -> &'static str {
        match self {
            Token::Open => "T_OBJ_BEGIN",
            Token::Close => "T_OBJ_END",
            Token::OpenArray => "T_ARR_BEGIN",
            Token::CloseArray => "T_ARR_END",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Null => "T_NULL",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Number(_) => "T_NUMBER",
            Token::Text(_) => "T_STRING",
        }
    }
}

fn expected(what: &str, found: Token, at: usize) -> Problem {
    Problem::Text(format!("Expected {what} but found {} at character {}", found.name(), at + 1))
}

fn invalid(what: &str, at: usize) -> Problem {
    Problem::Text(format!("Expected value but found {what} at character {}", at + 1))
}

struct Parser<'p> {
    settings: &'p Settings,
    text: &'p [u8],
    /// The last string that was read, if it had escapes.
    unescaped: &'p mut Vec<u8>,
    at: usize,
    depth: usize,
}

impl Parser<'_> {
    /// The next token, and where it begins.
    fn token(&mut self) -> Result<(Token, usize), Problem> {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        let start = self.at;
        let Some(byte) = self.text.get(start) else { return Ok((Token::End, start)) };
        self.at += 1;
        let token = match byte {
            b'{' => Token::Open,
            b'}' => Token::Close,
            b'[' => Token::OpenArray,
            b']' => Token::CloseArray,
            b':' => Token::Colon,
            b',' => Token::Comma,
            b'"' => Token::Text(self.string()?),
            b'-' | b'+' | b'0'..=b'9' | b'.' => self.number(start)?,
            _ => self.word(start)?,
        };
        Ok((token, start))
    }

    fn word(&mut self, start: usize) -> Result<Token, Problem> {
        let words = [(&b"null"[..], Token::Null), (b"true", Token::Boolean(true)), (b"false", Token::Boolean(false))];
        for (word, token) in words {
            if self.text[start..].starts_with(word) {
                self.at = start + word.len();
                return Ok(token);
            }
        }
        if self.settings.decode_invalid && matches!(self.text[start], b'i' | b'I' | b'n' | b'N') {
            return self.number(start);
        }
        Err(invalid("invalid token", start))
    }

    fn number(&mut self, start: usize) -> Result<Token, Problem> {
        let rest = &self.text[start..];
        if !self.settings.decode_invalid && is_invalid_number(rest) {
            return Err(invalid("invalid number", start));
        }
        let (number, bytes) = parse_prefix(rest).ok_or_else(|| invalid("invalid number", start))?;
        self.at = start + bytes;
        Ok(Token::Number(number))
    }

    fn string(&mut self) -> Result<Text, Problem> {
        let start = self.at;
        self.unescaped.clear();
        loop {
            let (from, rest) = (self.at, &self.text[self.at..]);
            let Some(plain) = rest.iter().position(|byte| matches!(byte, b'"' | b'\\')) else {
                return Err(invalid("unexpected end of string", self.text.len()));
            };
            self.at += plain;
            let is_end = rest[plain] == b'"';
            if is_end && from == start {
                self.at += 1;
                return Ok(Text::Plain { start, end: start + plain });
            }
            self.unescaped.extend_from_slice(&rest[..plain]);
            if is_end {
                self.at += 1;
                return Ok(Text::Unescaped);
            }
            let at = self.at;
            self.at += 2;
            let byte = match self.text.get(at + 1) {
                Some(byte @ (b'"' | b'\\' | b'/')) => *byte,
                Some(b'b') => 0x08,
                Some(b'f') => 0x0C,
                Some(b'n') => b'\n',
                Some(b'r') => b'\r',
                Some(b't') => b'\t',
                Some(b'u') => {
                    let letter = self.unicode(at)?;
                    self.unescaped.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                    continue;
                }
                _ => return Err(invalid("invalid escape code", at)),
            };
            self.unescaped.push(byte);
        }
    }

    /// A character written as `\uXXXX`, or as two of them.
    fn unicode(&mut self, at: usize) -> Result<char, Problem> {
        let unit = |from: usize| {
            let digits = self.text.get(from..from + 4).filter(|digits| digits.iter().all(u8::is_ascii_hexdigit))?;
            u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
        };
        let wrong = || invalid("invalid unicode escape code", at);
        let first = unit(at + 2).ok_or_else(wrong)?;
        let (code, bytes) = if (0xD800..0xDC00).contains(&first) {
            let follows = self.text.get(at + 6..at + 8) == Some(b"\\u");
            let second = unit(at + 8).filter(|second| follows && (0xDC00..0xE000).contains(second));
            let second = second.ok_or_else(wrong)?;
            (0x1_0000 + ((first & 0x3FF) << 10 | second & 0x3FF), 12)
        } else {
            (first, 6)
        };
        let letter = char::from_u32(code).ok_or_else(wrong)?;
        self.at = at + bytes;
        Ok(letter)
    }

    fn descend(&mut self) -> Result<(), Problem> {
        self.depth += 1;
        if self.depth > (self.settings.decode_depth_max as usize).min(DEPTH_MAX) {
            let (depth, at) = (self.depth, self.at);
            return Err(format!("Found too many nested data structures ({depth}) at character {at}").into());
        }
        Ok(())
    }

    /// Pushes the value that begins with `token`.
    fn value(&mut self, stack: &mut Stack, token: Token, start: usize) -> Done {
        match token {
            Token::Text(text) => self.push_text(stack, text),
            Token::Number(number) => stack.push(Item::Number(number)),
            Token::Boolean(value) => stack.push(Item::Boolean(value)),
            Token::Null => stack.push(Item::Null),
            Token::Open => stack.nested(0, |stack| self.object(stack))?,
            Token::OpenArray => stack.nested(0, |stack| self.array(stack))?,
            other => return Err(expected("value", other, start)),
        }
        Ok(())
    }

    /// Pushes the last string that was read.
    fn push_text(&self, stack: &Stack, text: Text) {
        stack.push(Item::String(match text {
            Text::Plain { start, end } => &self.text[start..end],
            Text::Unescaped => self.unescaped,
        }));
    }

    fn object(&mut self, stack: &mut Stack) -> Done {
        self.descend()?;
        stack.push(Item::Table);
        let mut next = self.token()?;
        if matches!(next.0, Token::Close) {
            self.depth -= 1;
            return Ok(());
        }
        loop {
            let Token::Text(key) = next.0 else { return Err(expected("object key string", next.0, next.1)) };
            self.push_text(stack, key);
            let (colon, at) = self.token()?;
            if !matches!(colon, Token::Colon) {
                return Err(expected("colon", colon, at));
            }
            let (token, at) = self.token()?;
            self.value(stack, token, at)?;
            stack.set_pair();
            match self.token()? {
                (Token::Close, _) => break,
                (Token::Comma, _) => next = self.token()?,
                (other, at) => return Err(expected("comma or object end", other, at)),
            }
        }
        self.depth -= 1;
        Ok(())
    }

    fn array(&mut self, stack: &mut Stack) -> Done {
        self.descend()?;
        stack.push(Item::Table);
        let (mut token, mut at) = self.token()?;
        if matches!(token, Token::CloseArray) {
            self.depth -= 1;
            return Ok(());
        }
        for index in 1.. {
            self.value(stack, token, at)?;
            stack.set_element(index);
            match self.token()? {
                (Token::CloseArray, _) => break,
                (Token::Comma, _) => (token, at) = self.token()?,
                (other, at) => return Err(expected("comma or array end", other, at)),
            }
        }
        self.depth -= 1;
        Ok(())
    }
}

/// Numbers that C accepts but JSON does not have.
fn is_invalid_number(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    matches!(digits, [b'+' | b'i' | b'I' | b'n' | b'N', ..] | [b'0', b'x' | b'X' | b'0'..=b'9', ..])
}

#[cfg(test)]
mod tests {
    use crate::{Engine, Kind, Options};

    /// Decodes and encodes `text`. Returns the result, or the error.
    fn round_trip(text: &str) -> String {
        let engine = Engine::new(&Options { kind: Kind::Script, insecure: false, version: "7.2.4", seed: 1 });
        let code = "local ok, value = pcall(cjson.decode, ...) return ok and cjson.encode(value) or value";
        crate::limits::with_stack(|| engine.lua().load(code).call(text)).expect("errors are caught")
    }

    #[test]
    fn json_is_read_and_written_as_it_was() {
        for text in ["[1,2.5,-3]", "\"a\\n\\u0001\\/\"", "{\"a\":[true,false,null]}", "{}", "1e+20", "\"\u{20ac}\""] {
            assert_eq!(round_trip(text), text);
        }
        assert_eq!(round_trip("[]"), "{}", "an empty table is an object");
        assert_eq!(round_trip("\"\\ud83d\\ude00\""), "\"\u{1F600}\"");
        assert_eq!(round_trip(" [ 0x10 , 1.50 ] "), "[16,1.5]");
    }

    #[test]
    fn mistakes_are_named_with_their_place() {
        for (text, error) in [
            ("", "Expected value but found T_END at character 1"),
            ("[1", "Expected comma or array end but found T_END at character 3"),
            ("{\"a\" 1}", "Expected colon but found T_NUMBER at character 6"),
            ("{1:2}", "Expected object key string but found T_NUMBER at character 2"),
            ("hello", "Expected value but found invalid token at character 1"),
            ("\"\\q\"", "Expected value but found invalid escape code at character 2"),
            ("\"\\ud800\"", "Expected value but found invalid unicode escape code at character 2"),
        ] {
            assert_eq!(round_trip(text), error);
        }
        let nested = "[".repeat(1001);
        assert_eq!(round_trip(&nested), "Found too many nested data structures (1001) at character 1001");
    }
}
