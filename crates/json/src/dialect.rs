//! Where servers disagree about JSON: the spelling of numbers, and which numbers all of them store alike.
//!
//! Larder and Valkey keep a number's digits. Redis 8.8 keeps an integer of 64 bits or a double, which it may parse inexactly beyond
//! 15 digits. In an array it may keep a smaller float, and then prints fewer digits.

use crate::error::{DOCUMENT_BYTES_MAX, Error};
use crate::normalize::Normalized;
use crate::number::{Number, number_end};
use crate::string::string_end;
use std::ops::Range;

/// Doubles hold all integers up to this one.
const EXACT_INTEGER_MAX: i128 = 1 << 53;
/// Every parser finds the nearest double for this many digits.
const DOUBLE_DIGITS_MAX: usize = 15;
/// A float of 16 bits is printed with the digits that it was given, if they were no more than these.
const HALF_DIGITS_MAX: usize = 3;

/// Whose results a path or a calculation has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// RFC 9535, and exact integers.
    Larder,
    /// Redis 8.8.
    Redis,
}

/// The place of each number in stored text, and whether it is an element of an array. `is_element` says that of the text itself.
fn numbers(text: &[u8], is_element: bool) -> impl Iterator<Item = (Range<usize>, bool)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        loop {
            let start = at;
            match text.get(at)? {
                b'"' => at = string_end(text, at),
                b'-' | b'0'..=b'9' => {
                    at = number_end(text, at)?;
                    return Some((start..at, text[..start].last().map_or(is_element, |before| *before != b':')));
                }
                _ => at += 1,
            }
        }
    })
}

impl Number {
    /// Whether all servers hold it as the same integer, and calculate exactly with it.
    pub fn is_portable_integer(self) -> bool {
        matches!(self, Number::Integer(integer) if integer.unsigned_abs() < EXACT_INTEGER_MAX as u128)
    }

    /// Whether Redis holds it as an integer.
    pub fn is_redis_integer(self) -> bool {
        matches!(self, Number::Integer(integer) if (i64::MIN.into()..=u64::MAX.into()).contains(&integer))
    }
}

fn is_portable_number(text: &[u8], is_element: bool) -> bool {
    match Number::parse(text).filter(|number| number.to_text() == text) {
        Some(Number::Float(float)) => {
            let digits = text.iter().filter(|byte| byte.is_ascii_digit()).skip_while(|digit| **digit == b'0');
            let may_shrink = is_element && f64::from(float as f32).to_bits() == float.to_bits();
            !text.contains(&b'e') && digits.count() <= if may_shrink { HALF_DIGITS_MAX } else { DOUBLE_DIGITS_MAX }
        }
        number => number.is_some_and(Number::is_portable_integer),
    }
}

impl Normalized {
    /// Whether Redis and Valkey return this value with the same numbers. `is_element` is whether it goes into an array.
    pub fn is_portable(&self, is_element: bool) -> bool {
        numbers(&self.text, is_element).all(|(range, is_element)| is_portable_number(&self.text[range], is_element))
    }

    /// The value with its numbers spelled as `dialect` does.
    ///
    /// # Errors
    /// `TooLarge`.
    pub fn spelled_in(self, dialect: Dialect) -> Result<Normalized, Error> {
        if dialect == Dialect::Larder {
            return Ok(self);
        }
        let (mut text, mut at) = (Vec::with_capacity(self.text.len()), 0);
        for (range, _) in numbers(&self.text, false) {
            let digits = &self.text[range.clone()];
            let float = match Number::parse(digits) {
                _ if digits == b"-0" => -0.0,
                Some(number) if !number.is_redis_integer() => number.to_f64(),
                _ => continue,
            };
            text.extend_from_slice(&self.text[at..range.start]);
            text.extend(Number::Float(float).to_text());
            at = range.end;
            if DOCUMENT_BYTES_MAX < text.len() + self.text.len() - at {
                return Err(Error::TooLarge);
            }
        }
        text.extend_from_slice(&self.text[at..]);
        Ok(Normalized { text, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::normalize;

    #[test]
    fn redis_spells_floats_in_their_shortest_form() {
        let value = normalize(br#"{"1.10":[1.10,1e2,-0,7,18446744073709551615,18446744073709551616]}"#).unwrap();
        let spelled = br#"{"1.10":[1.1,100.0,-0.0,7,18446744073709551615,1.8446744073709552e19]}"#;
        assert_eq!(value.spelled_in(Dialect::Redis).unwrap().text, spelled);
    }

    #[test]
    fn only_plain_numbers_are_portable() {
        let is_portable = |text: &str| normalize(text.as_bytes()).unwrap().is_portable(false);
        for text in ["-7", "200.25", r#"{"a":[0.125,1.0,19.99,"1e2"],"b":200.25}"#, "0.123456789012345"] {
            assert!(is_portable(text), "{text}");
        }
        for text in ["-0", "1.10", "1e2", "1e300", "9007199254740993", "[200.25]", "[1,0.10000000149011612]"] {
            assert!(!is_portable(text), "{text}");
        }
    }
}
