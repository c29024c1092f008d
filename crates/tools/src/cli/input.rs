//! Reads commands from the standard input: one on each line, and for `--pipe` also in RESP.
//!
//! A line is never skipped or guessed at. If it is invalid, reading ends, because later commands may depend on it.

use super::session::{Error, SETUP, begins};
use config::text_file;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};
use wire::args::{Args, Ranges};
use wire::request::{Limits, Login, Parsed, RequestParser};

const BUFFER_BYTES: usize = 64 << 10;

/// Why a line is not a command.
#[derive(Debug)]
pub(super) enum Invalid {
    Quotes,
    Name,
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Invalid::Quotes => "the quotes do not match",
            Invalid::Name => "the name of the command has an extra character, which may be invisible",
        })
    }
}

/// Splits a line as `redis-cli` does. A line that begins with `#` has no words.
pub(super) fn split(line: &[u8]) -> Result<Ranges, Invalid> {
    let (mut ranges, line) = (Ranges::new(), text_file::without_mark(line).trim_ascii());
    wire::inline::split(if line.starts_with(b"#") { b"" } else { line }, &mut ranges).map_err(|_| Invalid::Quotes)?;
    let is_invalid = ranges.args(b"").nth(0).is_some_and(is_garbled_setup);
    if is_invalid { Err(Invalid::Name) } else { Ok(ranges) }
}

/// Whether `name` looks like SELECT, EXIT or a similar command, but has a character that is not an ASCII letter, as `exit;` does.
/// The server would refuse it as an unknown command, after which the input continues.
fn is_garbled_setup(name: &[u8]) -> bool {
    if name.iter().all(u8::is_ascii_alphabetic) {
        return false;
    }
    let visible: Vec<u8> = name.iter().filter(|byte| byte.is_ascii_graphic()).map(u8::to_ascii_lowercase).collect();
    let mut commands = SETUP.into_iter().chain(["exit", "quit", "reset"]);
    commands.any(|command| {
        if visible.len() < name.len() {
            return memchr::memmem::find(&visible, command.as_bytes()).is_some();
        }
        visible.strip_prefix(command.as_bytes()).is_some_and(|rest| !rest.iter().any(u8::is_ascii_alphabetic))
    })
}

/// The arguments of a command.
pub(super) struct Words(Vec<Vec<u8>>);

impl Words {
    fn of(args: Args<'_>) -> Words {
        Words(args.iter().map(<[u8]>::to_vec).collect())
    }

    pub fn as_slices(&self) -> Vec<&[u8]> {
        self.0.iter().map(Vec::as_slice).collect()
    }
}

/// The commands of the standard input.
pub(super) struct Input {
    reader: BufReader<Box<dyn Read>>,
    accepts_resp: bool,
    /// What was read, up to a LF.
    text: Vec<u8>,
    /// Where the next command begins in `text`.
    start: usize,
    line_number: u64,
}

fn unreadable(error: io::Error) -> Error {
    Error::Input(format!("cannot read the standard input: {error}"))
}

impl Input {
    pub fn open(accepts_resp: bool) -> Result<Input, Error> {
        let reader = BufReader::with_capacity(BUFFER_BYTES, text_file::stream(io::stdin().lock()).map_err(unreadable)?);
        Ok(Input { reader, accepts_resp, text: Vec::new(), start: 0, line_number: 0 })
    }

    /// The next command. `None` at the end of the input, or at `EXIT`.
    pub fn next_command(&mut self) -> Result<Option<Words>, Error> {
        loop {
            if self.start == self.text.len() {
                self.text.clear();
                self.start = 0;
                if !self.read_line()? {
                    return Ok(None);
                }
            }
            self.line_number += 1;
            self.start = self.text.len() - text_file::without_mark(&self.text[self.start..]).len();
            let is_resp = self.accepts_resp && self.text.get(self.start) == Some(&b'*');
            let words = if is_resp { self.parse_resp()? } else { self.parse_line()? };
            match words.0.first() {
                Some(name) if begins(&[name], &["exit"]) => return Ok(None),
                Some(_) => return Ok(Some(words)),
                None => {}
            }
        }
    }

    /// Whether the next command has not begun to arrive, so that reading it may wait.
    pub fn is_idle(&self) -> bool {
        self.start == self.text.len() && self.reader.buffer().trim_ascii_start().is_empty()
    }

    /// The error that ends the input at the line that was read last.
    pub fn stopped(&self, why: impl fmt::Display) -> Error {
        Error::Input(format!("line {}: {why}; the rest of the input was not run", self.line_number))
    }

    /// Appends to `text`. Returns false at the end of the input.
    fn read_line(&mut self) -> Result<bool, Error> {
        self.reader.read_until(b'\n', &mut self.text).map(|bytes| 0 < bytes).map_err(unreadable)
    }

    /// A CR outside quotes also ends a line. Otherwise the next lines would become arguments of this one.
    fn parse_line(&mut self) -> Result<Words, Error> {
        let rest = &self.text[self.start..];
        let ends = memchr::memchr_iter(b'\r', rest).map(|at| at + 1).filter(|end| rest.get(*end) != Some(&b'\n'));
        let (bytes, ranges) = ends
            .map(|end| (end, split(&rest[..end])))
            .find(|(_, ranges)| !matches!(ranges, Err(Invalid::Quotes)))
            .unwrap_or_else(|| (rest.len(), split(rest)));
        self.start += bytes;
        ranges.map(|ranges| Words::of(ranges.args(b""))).map_err(|invalid| self.stopped(invalid))
    }

    /// A command in RESP ends with a LF, so reading whole lines never waits for more than that command.
    fn parse_resp(&mut self) -> Result<Words, Error> {
        let (mut parser, mut ranges) = (RequestParser::new(), Ranges::new());
        // The server has the limit on values.
        let limits = Limits { bulk_bytes_max: u32::MAX as usize, ..Limits::standard(Login::Done) };
        loop {
            let rest = &self.text[self.start..];
            let (bytes, words) = match parser.parse(rest, &limits, &mut ranges).map_err(|error| self.stopped(error))? {
                Parsed::Command { bytes } => (bytes, Words::of(ranges.args(&rest[..bytes]))),
                Parsed::Empty { bytes } => (bytes, Words(Vec::new())),
                Parsed::Incomplete { .. } => {
                    if !self.read_line()? {
                        return Err(self.stopped("the input ends in the middle of a command"));
                    }
                    self.line_number += 1;
                    continue;
                }
            };
            self.start += bytes;
            return Ok(words);
        }
    }
}
