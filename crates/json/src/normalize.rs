//! Validates JSON and turns it into stored text, in one pass.
//!
//! If an object repeats a name, the member has its first position and its last value, as in JavaScript.

use crate::error::{DEPTH_MAX, DOCUMENT_BYTES_MAX, Error};
use crate::number::number_end;
use crate::string::{next_special, put_char, read_escape};

/// Up to this many names are compared in pairs. More are sorted.
const PAIRWISE_COUNT_MAX: usize = 16;

/// A valid value.
#[derive(Debug)]
pub struct Normalized {
    /// Its stored text.
    pub text: Vec<u8>,
    /// The nesting of its arrays and objects; 0 for any other value.
    pub(crate) depth: usize,
}

/// Offsets in the output.
#[derive(Clone, Copy)]
struct Member {
    start: u32,
    colon: u32,
    end: u32,
}

struct Parser<'a> {
    input: &'a [u8],
    at: usize,
    out: Vec<u8>,
    /// The members of all open objects.
    members: Vec<Member>,
    depth_max: usize,
}

/// Validates `input`.
///
/// # Errors
/// `Syntax`, `TooLarge`, `TooDeep`.
pub fn normalize(input: &[u8]) -> Result<Normalized, Error> {
    if DOCUMENT_BYTES_MAX < input.len() {
        return Err(Error::TooLarge);
    }
    let mut parser = Parser { input, at: 0, out: Vec::with_capacity(input.len()), members: Vec::new(), depth_max: 0 };
    if let Err(error) = std::str::from_utf8(input) {
        parser.at = error.valid_up_to();
        return Err(parser.error("invalid UTF-8"));
    }
    parser.value(0)?;
    if parser.peek().is_some() {
        return Err(parser.error("trailing characters"));
    }
    Ok(Normalized { text: parser.out, depth: parser.depth_max })
}

impl Parser<'_> {
    #[cold]
    fn error(&self, what: &'static str) -> Error {
        let mut lines = self.input[..self.at].rsplit(|byte| *byte == b'\n');
        let column = 1 + lines.next().map_or(0, <[u8]>::len);
        Error::Syntax { what, line: 1 + lines.count(), column }
    }

    /// Skips whitespace.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.input.get(self.at)? {
                b' ' | b'\t' | b'\n' | b'\r' => self.at += 1,
                byte => return Some(byte),
            }
        }
    }

    /// Copies `byte` if it is next.
    #[inline]
    fn accept(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        if is_next {
            self.out.push(byte);
            self.at += 1;
        }
        is_next
    }

    #[inline]
    fn expect(&mut self, byte: u8, what: &'static str) -> Result<(), Error> {
        if self.accept(byte) { Ok(()) } else { Err(self.error(what)) }
    }

    #[inline]
    fn copy_to(&mut self, end: usize) {
        self.out.extend_from_slice(&self.input[self.at..end]);
        self.at = end;
    }

    fn value(&mut self, depth: usize) -> Result<(), Error> {
        let end = match self.peek() {
            Some(b'"') => return self.string(),
            Some(b'[' | b'{') if depth == DEPTH_MAX => return Err(Error::TooDeep),
            Some(open @ (b'[' | b'{')) => {
                self.accept(open);
                self.depth_max = self.depth_max.max(depth + 1);
                return if open == b'[' { self.elements(depth + 1) } else { self.members(depth + 1) };
            }
            Some(b'-' | b'0'..=b'9') => number_end(self.input, self.at).ok_or_else(|| self.error("invalid number"))?,
            _ => match self.input[self.at..] {
                [b't', b'r', b'u', b'e', ..] | [b'n', b'u', b'l', b'l', ..] => self.at + 4,
                [b'f', b'a', b'l', b's', b'e', ..] => self.at + 5,
                _ => return Err(self.error("expected value")),
            },
        };
        self.copy_to(end);
        Ok(())
    }

    fn string(&mut self) -> Result<(), Error> {
        self.expect(b'"', "expected a name in double quotes")?;
        loop {
            self.copy_to(next_special(self.input, self.at));
            match self.input.get(self.at) {
                Some(b'\\') => {
                    let escape = read_escape(&self.input[self.at..], b'"');
                    let (character, bytes) = escape.ok_or_else(|| self.error("invalid escape"))?;
                    put_char(&mut self.out, character);
                    self.at += bytes;
                }
                Some(..0x20) => return Err(self.error("control character in a string")),
                _ => return self.expect(b'"', "unterminated string"),
            }
        }
    }

    fn elements(&mut self, depth: usize) -> Result<(), Error> {
        let mut has_more = self.peek() != Some(b']');
        while has_more {
            self.value(depth)?;
            has_more = self.accept(b',');
        }
        self.expect(b']', "expected `,` or `]`")
    }

    fn members(&mut self, depth: usize) -> Result<(), Error> {
        let (first, mut has_more) = (self.members.len(), self.peek() != Some(b'}'));
        while has_more {
            let start = self.out.len() as u32;
            self.string()?;
            let colon = self.out.len() as u32;
            self.expect(b':', "expected `:`")?;
            self.value(depth)?;
            self.members.push(Member { start, colon, end: self.out.len() as u32 });
            has_more = self.accept(b',');
        }
        remove_duplicates(&mut self.out, &mut self.members[first..]);
        self.members.truncate(first);
        self.expect(b'}', "expected `,` or `}`")
    }
}

/// Rewrites `members`, with which `out` ends, if a name is repeated.
fn remove_duplicates(out: &mut Vec<u8>, members: &mut [Member]) {
    let name = |member: &Member| &out[member.start as usize..member.colon as usize];
    let is_new = |index: usize| members[..index].iter().all(|earlier| name(earlier) != name(&members[index]));
    if members.len() <= PAIRWISE_COUNT_MAX && (1..members.len()).all(is_new) {
        return;
    }
    members.sort_unstable_by_key(|member| (name(member), member.start));
    let runs = || members.chunk_by(|one, next| name(one) == name(next));
    if runs().count() == members.len() {
        return;
    }
    let mut kept: Vec<_> = runs().map(|run| (run[0].start, run[run.len() - 1])).collect();
    kept.sort_unstable_by_key(|(position, _)| *position);
    let texts: Vec<_> = kept.iter().map(|(_, member)| &out[member.start as usize..member.end as usize]).collect();
    let joined = texts.join(&b',');
    out.truncate(kept[0].0 as usize);
    out.extend(joined);
}
