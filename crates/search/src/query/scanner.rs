//! Reads the text of a query: its words, its operators and its parameters.

use crate::error::{Error, invalid, shown};
use crate::text::{is_escapable, is_word_byte};

/// The bytes that have a meaning outside brackets. Other punctuation only separates words.
const OPERATORS: &[u8] = b"(){}[]|-~@%*\"$:;";

/// Each use of a parameter is copied, so a short query could otherwise take any amount of memory.
const PARAMETER_BYTES_MAX: usize = 16 << 20;

pub(super) struct Scanner<'a> {
    pub text: &'a [u8],
    pub at: usize,
    pub dialect: u8,
    parameters: foldhash::HashMap<&'a [u8], &'a [u8]>,
    /// The lengths of the parameters that were read, once for each use.
    parameter_bytes: usize,
}

/// Removes the backslashes before punctuation and whitespace.
pub(super) fn unescape(mut text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    while !text.is_empty() {
        let skipped = usize::from(matches!(text, [b'\\', escaped, ..] if is_escapable(*escaped)));
        plain.push(text[skipped]);
        text = &text[skipped + 1..];
    }
    plain
}

impl<'a> Scanner<'a> {
    /// `parameters` are names and values, in turn.
    pub fn new(text: &'a [u8], dialect: u8, parameters: &[&'a [u8]]) -> Scanner<'a> {
        let parameters = parameters.as_chunks().0.iter().rev().map(|[name, value]| (*name, *value)).collect();
        Scanner { text, at: 0, dialect, parameters, parameter_bytes: 0 }
    }

    pub fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    pub fn error(&self) -> Error {
        self.error_at(self.at)
    }

    pub fn error_at(&self, offset: usize) -> Error {
        Error::at("Syntax error", self.text, offset)
    }

    pub fn skip_whitespace(&mut self) {
        self.at = self.text.len() - self.rest().trim_ascii_start().len();
    }

    /// Skips what separates words, and returns the next byte.
    pub fn peek(&mut self) -> Option<u8> {
        loop {
            let byte = *self.rest().first()?;
            let has_meaning = match byte {
                b'-' => !self.is_at_negative_number(),
                b'\'' => self.is_at_single_quote(),
                b'=' => self.rest().starts_with(b"=>"),
                _ => OPERATORS.contains(&byte) || self.is_at_word(),
            };
            if has_meaning {
                return Some(byte);
            }
            self.at += 1;
        }
    }

    /// The minus in `covid-19` negates nothing.
    fn is_at_negative_number(&self) -> bool {
        let digit_count = self.rest()[1..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        0 < digit_count && !self.rest().get(1 + digit_count).is_some_and(|byte| is_word_byte(*byte))
    }

    /// An apostrophe begins no phrase.
    fn is_at_single_quote(&self) -> bool {
        let follows_word = self.text[..self.at].last().is_some_and(|byte| is_word_byte(*byte));
        1 < self.dialect && !follows_word && self.rest()[1..].contains(&b'\'')
    }

    pub fn is_at_word(&self) -> bool {
        match self.rest() {
            [b'\\', escaped, ..] => is_escapable(*escaped),
            rest => rest.first().is_some_and(|byte| is_word_byte(*byte)),
        }
    }

    /// Reads a token that follows directly.
    pub fn take_adjacent(&mut self, token: &str) -> bool {
        let is_next = self.rest().get(..token.len()).is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()));
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    /// Reads a token that follows after any whitespace.
    pub fn take(&mut self, token: &str) -> bool {
        self.skip_whitespace();
        self.take_adjacent(token)
    }

    /// Reads several tokens, or none.
    pub fn take_all(&mut self, tokens: &[&str]) -> bool {
        let start = self.at;
        let are_next = tokens.iter().all(|token| self.take(token));
        self.at = if are_next { self.at } else { start };
        are_next
    }

    pub fn expect(&mut self, token: &str) -> Result<(), Error> {
        if self.take(token) { Ok(()) } else { Err(self.error()) }
    }

    /// Reads up to the first unescaped byte that `is_end`, and keeps the escapes.
    pub fn until(&mut self, is_end: impl Fn(u8) -> bool) -> &'a [u8] {
        let start = self.at;
        loop {
            match self.rest() {
                [b'\\', escaped, ..] if is_escapable(*escaped) => self.at += 2,
                [byte, ..] if !is_end(*byte) => self.at += 1,
                _ => return &self.text[start..self.at],
            }
        }
    }

    /// Reads a word without its escapes.
    pub fn word(&mut self) -> Result<Vec<u8>, Error> {
        if self.is_at_word() { Ok(unescape(self.until(|byte| !is_word_byte(byte)))) } else { Err(self.error()) }
    }

    /// Reads a word, or a parameter.
    pub fn term(&mut self) -> Result<Vec<u8>, Error> {
        if self.rest().starts_with(b"$") { self.parameter().map(<[u8]>::to_vec) } else { self.word() }
    }

    /// Reads `$name`, and returns its value.
    pub fn parameter(&mut self) -> Result<&'a [u8], Error> {
        let start = self.at;
        self.expect("$")?;
        let name = self.word()?;
        let value = self.parameters.get(&name[..]).copied();
        self.parameter_bytes += value.map_or(0, <[u8]>::len);
        match value {
            _ if PARAMETER_BYTES_MAX < self.parameter_bytes => {
                Err(invalid!("The parameters in a query have at most {PARAMETER_BYTES_MAX} bytes, counting each use"))
            }
            Some(value) => Ok(value),
            None if self.dialect == 1 => Err(self.error_at(start)),
            None => Err(invalid!("No such parameter `{}`", shown(&name))),
        }
    }

    /// Reads a text between quotes, and keeps its escapes.
    pub fn quoted(&mut self) -> Result<&'a [u8], Error> {
        let start = self.at;
        let quote = self.text[start];
        self.at += 1;
        let text = self.until(|byte| byte == quote);
        if self.rest().is_empty() {
            return Err(self.error_at(start));
        }
        self.at += 1;
        Ok(text)
    }

    /// Reads a parameter, or a text up to whitespace or punctuation that ends a value in brackets.
    pub fn value(&mut self) -> Result<&'a [u8], Error> {
        self.skip_whitespace();
        if self.rest().starts_with(b"$") {
            return self.parameter();
        }
        let value = self.until(|byte| byte.is_ascii_whitespace() || b",;|)]}".contains(&byte));
        if value.is_empty() { Err(self.error()) } else { Ok(value) }
    }

    /// Reads a value, and converts it.
    pub fn parsed<T>(&mut self, parse: impl FnOnce(&'a [u8]) -> Option<T>) -> Result<T, Error> {
        self.skip_whitespace();
        let start = self.at;
        parse(self.value()?).ok_or_else(|| Error::at("Syntax error: invalid value", self.text, start))
    }
}
