//! Reads the arguments of a command from left to right.

use crate::error::{Error, invalid, shown};
use base::number::{parse_f64, parse_u64};

/// The arguments that have not been read yet.
pub(crate) struct Arguments<'a>(pub &'a [&'a [u8]]);

impl<'a> Arguments<'a> {
    pub fn peek(&self) -> Option<&'a [u8]> {
        self.0.first().copied()
    }

    pub fn next(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    /// Reads the next argument in upper case.
    pub fn keyword(&mut self) -> Option<String> {
        self.next().map(|word| shown(word).to_ascii_uppercase())
    }

    /// Reads the next argument if it is this keyword.
    pub fn take(&mut self, keyword: &str) -> bool {
        self.peek().is_some_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes())) && self.next().is_some()
    }

    /// Reads the operand of an option.
    pub fn operand(&mut self, option: &str) -> Result<&'a [u8], Error> {
        self.next().ok_or_else(|| invalid!("Bad arguments for {option}: expected an argument"))
    }

    /// Reads an operand that is not negative.
    pub fn count(&mut self, option: &str) -> Result<usize, Error> {
        let text = self.operand(option)?;
        let count = parse_u64(text).and_then(|count| usize::try_from(count).ok());
        count.ok_or_else(|| {
            invalid!("Bad arguments for {option}: `{}` is not a whole number of at least 0", shown(text))
        })
    }

    pub fn number(&mut self, option: &str) -> Result<f64, Error> {
        let text = self.operand(option)?;
        parse_f64(text).ok_or_else(|| invalid!("Bad arguments for {option}: `{}` is not a number", shown(text)))
    }

    /// Reads a count, and that many operands.
    pub fn list(&mut self, option: &str) -> Result<&'a [&'a [u8]], Error> {
        let count = self.count(option)?;
        self.0.split_off(..count).ok_or_else(|| invalid!("Bad arguments for {option}: expected {count} arguments"))
    }

    /// Reads `AS name`, if that follows.
    pub fn alias(&mut self) -> Result<Option<&'a [u8]>, Error> {
        self.take("AS").then(|| self.operand("AS")).transpose()
    }
}

pub(crate) fn unknown_argument(word: &str) -> Error {
    invalid!("Unknown argument `{word}`")
}
