//! The values of result rows, their order and their text.

use base::codec::put_bytes;
use base::number::parse_f64;
use base::{Reader, Truncated};
use std::borrow::Cow;
use std::cmp::Ordering;

/// The significant digits of a number that is not an integer.
const DIGIT_COUNT: i32 = 12;

/// A value in a row.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Value {
    /// The document lacks the field. A reply leaves it out.
    #[default]
    Absent,
    Null,
    Number(f64),
    Text(Box<[u8]>),
    List(Box<[Value]>),
}

/// A borrowed value, by which rows are sorted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rank<'a> {
    Number(f64),
    Text(&'a [u8]),
    List(&'a [Value]),
    Missing,
}

impl Rank<'_> {
    /// A total order. Numbers precede texts, and missing values come last in either direction.
    #[inline]
    pub fn compare(self, other: Rank<'_>, is_descending: bool) -> Ordering {
        let ascending = match (self, other) {
            (Rank::Number(one), Rank::Number(other)) => {
                one.partial_cmp(&other).unwrap_or_else(|| one.is_nan().cmp(&other.is_nan()))
            }
            (Rank::Text(one), Rank::Text(other)) => one.cmp(other),
            (Rank::List(one), Rank::List(other)) => compare_lists(one, other),
            (Rank::Missing, _) | (_, Rank::Missing) => return self.type_order().cmp(&other.type_order()),
            _ => self.type_order().cmp(&other.type_order()),
        };
        if is_descending { ascending.reverse() } else { ascending }
    }

    fn type_order(self) -> u8 {
        match self {
            Rank::Number(_) => 0,
            Rank::Text(_) => 1,
            Rank::List(_) => 2,
            Rank::Missing => 3,
        }
    }

    pub fn to_value(self) -> Value {
        match self {
            Rank::Number(number) => Value::Number(number),
            Rank::Text(text) => Value::text(text),
            Rank::List(values) => Value::List(values.into()),
            Rank::Missing => Value::Absent,
        }
    }
}

pub(crate) fn compare_lists(one: &[Value], other: &[Value]) -> Ordering {
    let mut orders = one.iter().zip(other).map(|(one, other)| one.compare(other));
    orders.find(|order| order.is_ne()).unwrap_or_else(|| one.len().cmp(&other.len()))
}

impl Value {
    pub fn text(text: impl Into<Box<[u8]>>) -> Value {
        Value::Text(text.into())
    }

    pub fn boolean(is_true: bool) -> Value {
        Value::Number(f64::from(u8::from(is_true)))
    }

    #[inline]
    pub fn rank(&self) -> Rank<'_> {
        match self {
            Value::Absent | Value::Null => Rank::Missing,
            Value::Number(number) => Rank::Number(*number),
            Value::Text(text) => Rank::Text(text),
            Value::List(values) => Rank::List(values),
        }
    }

    /// The ascending order.
    pub fn compare(&self, other: &Value) -> Ordering {
        self.rank().compare(other.rank(), false)
    }

    pub fn is_missing(&self) -> bool {
        matches!(self, Value::Absent | Value::Null)
    }

    pub fn is_true(&self) -> bool {
        match self {
            Value::Absent | Value::Null => false,
            Value::Number(number) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::List(values) => !values.is_empty(),
        }
    }

    /// Its number, or the one that its text spells. The empty text counts as 0.
    pub fn to_number(&self) -> Option<f64> {
        match self {
            Value::Number(number) => Some(*number),
            Value::Text(text) if text.is_empty() => Some(0.0),
            Value::Text(text) => parse_f64(text),
            Value::Absent | Value::Null | Value::List(_) => None,
        }
    }

    /// Its text, or that of its number.
    pub fn to_text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Value::Number(number) => Some(Cow::Owned(format_number(*number).into_bytes())),
            Value::Text(text) => Some(Cow::Borrowed(text)),
            Value::Absent | Value::Null | Value::List(_) => None,
        }
    }

    /// The elements of a list. Any other value is its own only element.
    pub fn elements(&self) -> &[Value] {
        if let Value::List(values) = self { values } else { std::slice::from_ref(self) }
    }

    /// About its memory.
    pub fn bytes(&self) -> usize {
        size_of::<Value>()
            + match self {
                Value::Text(text) => text.len().next_multiple_of(16),
                Value::List(values) => values.iter().map(Value::bytes).sum(),
                Value::Absent | Value::Null | Value::Number(_) => 0,
            }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            // Only a step makes a list, and the steps run after the shards have answered.
            Value::Absent | Value::List(_) => out.push(0),
            Value::Null => out.push(1),
            Value::Number(number) => {
                out.push(2);
                out.extend(number.to_le_bytes());
            }
            Value::Text(text) => {
                out.push(3);
                put_bytes(out, text);
            }
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Value, Truncated> {
        Ok(match reader.u8()? {
            0 => Value::Absent,
            1 => Value::Null,
            2 => Value::Number(f64::from_bits(reader.u64()?)),
            3 => Value::text(reader.bytes()?),
            _ => return Err(Truncated),
        })
    }
}

/// An integer with all its digits, and any other number as `%.12g` prints it.
pub(crate) fn format_number(number: f64) -> String {
    if !number.is_finite() {
        return number.to_string().to_lowercase();
    }
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    let trim = |digits: &str| {
        if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }.to_owned()
    };
    let scientific = format!("{number:.*e}", DIGIT_COUNT as usize - 1);
    let (digits, exponent) = scientific.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    if (-4..DIGIT_COUNT).contains(&exponent) {
        trim(&format!("{number:.*}", (DIGIT_COUNT - 1 - exponent) as usize))
    } else {
        format!("{}e{exponent:+03}", trim(digits))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_twelve_digits_unless_they_are_integers() {
        for (number, text) in [
            (-0.0, "0"),
            (6373878785249699840.0, "6373878785249699840"),
            (2.0 / 3.0, "0.666666666667"),
            (-2.384185791015625e-7, "-2.38418579102e-07"),
            (0.0001, "0.0001"),
            (1e30, "1e+30"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
        ] {
            assert_eq!(format_number(number), text);
        }
    }

    #[test]
    fn missing_values_come_last_in_both_directions() {
        for is_descending in [false, true] {
            assert!(Rank::Number(1.0).compare(Rank::Missing, is_descending).is_lt());
            assert!(Rank::Missing.compare(Rank::Text(b"a"), is_descending).is_gt());
        }
    }
}
