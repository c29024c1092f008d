//! Numbers: their syntax, their order, and calculations. Only a calculation changes a number's digits.

use crate::error::Error;
use std::cmp::Ordering;

/// The value of a number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// It has neither a fraction nor an exponent, and fits.
    Integer(i128),
    /// Any other.
    Float(f64),
}

/// The offset after the number at `start`; `None` if there is none, or if it is beyond the range of a double.
#[inline]
pub(crate) fn number_end(text: &[u8], start: usize) -> Option<usize> {
    let digits = |at: usize| {
        let count = text[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        (0 < count).then_some(at + count)
    };
    let mut at = start + usize::from(text.get(start) == Some(&b'-'));
    at = if text.get(at) == Some(&b'0') { at + 1 } else { digits(at)? };
    if text.get(at) == Some(&b'.') {
        at = digits(at + 1)?;
    }
    if matches!(text.get(at), Some(b'e' | b'E')) {
        at = digits(at + 1 + usize::from(matches!(text.get(at + 1), Some(b'+' | b'-'))))?;
    } else if at - start <= f64::MAX_10_EXP as usize {
        return Some(at);
    }
    Number::parse(&text[start..at]).map(|_| at)
}

impl Number {
    /// The number with this stored text; `None` for another type.
    pub fn parse(text: &[u8]) -> Option<Number> {
        text.first().filter(|byte| matches!(byte, b'-' | b'0'..=b'9'))?;
        let text = std::str::from_utf8(text).ok()?;
        let float = || text.parse().ok().filter(|float: &f64| float.is_finite()).map(Number::Float);
        text.parse().ok().map(Number::Integer).or_else(float)
    }

    /// The nearest double.
    pub fn to_f64(self) -> f64 {
        match self {
            Number::Integer(integer) => integer as f64,
            Number::Float(float) => float,
        }
    }

    /// Its value, if it is an integer of 64 bits.
    pub fn to_i64(self) -> Option<i64> {
        if let Number::Integer(integer) = self { integer.try_into().ok() } else { None }
    }

    /// Its stored text.
    pub fn to_text(self) -> Vec<u8> {
        match self {
            Number::Integer(integer) => integer.to_string().into(),
            Number::Float(float) => ryu::Buffer::new().format_finite(float).into(),
        }
    }

    pub(crate) fn compare(self, other: Number) -> Option<Ordering> {
        match (self, other) {
            (Number::Integer(one), Number::Integer(other)) => Some(one.cmp(&other)),
            _ => self.to_f64().partial_cmp(&other.to_f64()),
        }
    }

    /// The sum.
    pub fn plus(self, other: Number) -> Result<Number, Error> {
        self.calculate(other, i128::checked_add, |one, other| one + other)
    }

    /// The product.
    pub fn times(self, other: Number) -> Result<Number, Error> {
        self.calculate(other, i128::checked_mul, |one, other| one * other)
    }

    /// The power.
    pub fn power(self, exponent: Number) -> Result<Number, Error> {
        self.calculate(exponent, |base, exponent| base.checked_pow(exponent.try_into().ok()?), f64::powf)
    }

    fn calculate(
        self,
        other: Number,
        exact: fn(i128, i128) -> Option<i128>,
        rounded: fn(f64, f64) -> f64,
    ) -> Result<Number, Error> {
        if let (Number::Integer(one), Number::Integer(other)) = (self, other)
            && let Some(result) = exact(one, other)
        {
            return Ok(Number::Integer(result));
        }
        let result = rounded(self.to_f64(), other.to_f64());
        if result.is_finite() { Ok(Number::Float(result)) } else { Err(Error::NotFinite) }
    }
}
