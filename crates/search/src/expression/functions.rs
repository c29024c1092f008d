//! The functions of expressions.

use super::time;
use crate::error::{Error, invalid};
use crate::place::Place;
use crate::text::lowercase;
use crate::value::Value;
use std::ops::RangeInclusive;

/// The longest result of `format`. Without a limit, each call could multiply the size of a text.
const FORMATTED_BYTES_MAX: usize = 1 << 20;

/// A function, which gets the values of its arguments. It returns `None` if their types are wrong.
#[derive(Debug)]
pub(crate) struct Function {
    name: &'static str,
    argument_counts: RangeInclusive<usize>,
    run: fn(&[Value]) -> Option<Value>,
}

const fn function(
    name: &'static str,
    argument_counts: RangeInclusive<usize>,
    run: fn(&[Value]) -> Option<Value>,
) -> Function {
    Function { name, argument_counts, run }
}

static FUNCTIONS: &[Function] = &[
    function("abs", 1..=1, |values| Some(calculate(values, f64::abs))),
    function("ceil", 1..=1, |values| Some(calculate(values, f64::ceil))),
    function("contains", 2..=2, |values| {
        Some(Value::Number(occurrence_count(text(&values[0])?, text(&values[1])?) as f64))
    }),
    function("day", 1..=1, |values| Some(time::round_down(&values[0], 86_400))),
    function("dayofmonth", 1..=1, |values| Some(time::of_date(&values[0], |date| Some(date.day().into())))),
    function("dayofweek", 1..=1, |values| {
        Some(time::of_date(&values[0], |date| Some(date.weekday().to_sunday_zero_offset().into())))
    }),
    function("dayofyear", 1..=1, |values| {
        Some(time::of_date(&values[0], |date| Some(i64::from(date.day_of_year()) - 1)))
    }),
    function("exp", 1..=1, |values| Some(calculate(values, f64::exp))),
    function("floor", 1..=1, |values| Some(calculate(values, f64::floor))),
    function("format", 1..=usize::MAX, |values| format(text(&values[0])?, &values[1..])),
    function("geodistance", 2..=4, |values| Some(Value::Number(distance(values).unwrap_or(f64::NAN)))),
    function("hour", 1..=1, |values| Some(time::round_down(&values[0], 3_600))),
    function("log", 1..=1, |values| Some(calculate(values, f64::ln))),
    function("log2", 1..=1, |values| Some(calculate(values, f64::log2))),
    function("lower", 1..=1, |values| Some(text(&values[0]).map_or(Value::Null, |text| Value::text(lowercase(text))))),
    function("minute", 1..=1, |values| Some(time::round_down(&values[0], 60))),
    function("month", 1..=1, |values| Some(time::of_date(&values[0], |date| time::start_of(date.first_of_month())))),
    function("monthofyear", 1..=1, |values| Some(time::of_date(&values[0], |date| Some(i64::from(date.month()) - 1)))),
    function("parsetime", 2..=2, |values| {
        Some(time::parse(text(&values[0])?, text(&values[1])?).unwrap_or(Value::Null))
    }),
    function("split", 1..=3, split),
    function("sqrt", 1..=1, |values| Some(calculate(values, f64::sqrt))),
    function("startswith", 2..=2, |values| Some(Value::boolean(text(&values[0])?.starts_with(text(&values[1])?)))),
    function("strlen", 1..=1, |values| Some(Value::Number(text(&values[0])?.len() as f64))),
    function("substr", 3..=3, substring),
    function("timefmt", 1..=2, |values| {
        Some(time::format(&values[0], text_or(values, 1, b"%FT%TZ")?).unwrap_or(Value::Null))
    }),
    function("to_number", 1..=1, |values| values[0].to_number().map(Value::Number)),
    function("to_str", 1..=1, |values| Some(Value::text(values[0].to_text().unwrap_or_default()))),
    function("upper", 1..=1, |values| Some(text(&values[0]).map_or(Value::Null, uppercase))),
    function("year", 1..=1, |values| Some(time::of_date(&values[0], |date| Some(date.year().into())))),
];

impl Function {
    pub fn named(name: &[u8]) -> Option<&'static Function> {
        FUNCTIONS.iter().find(|function| function.name.as_bytes() == name)
    }

    pub fn takes(&self, argument_count: usize) -> bool {
        self.argument_counts.contains(&argument_count)
    }

    pub fn call(&self, arguments: impl Iterator<Item = Result<Value, Error>>) -> Result<Value, Error> {
        let refusal = || invalid!("Invalid arguments for the function `{}`", self.name);
        let (mut values, mut bytes) = (Vec::new(), 0);
        for argument in arguments {
            bytes += values.push_mut(argument?).bytes();
            // Only `format` takes any number of arguments, and it could not use so much.
            if *self.argument_counts.end() == usize::MAX && 4 * FORMATTED_BYTES_MAX < bytes {
                return Err(refusal());
            }
        }
        (self.run)(&values).ok_or_else(refusal)
    }
}

fn text(value: &Value) -> Option<&[u8]> {
    if let Value::Text(text) = value { Some(text) } else { None }
}

/// The text of an optional argument.
fn text_or<'a>(values: &'a [Value], index: usize, default: &'a [u8]) -> Option<&'a [u8]> {
    values.get(index).map_or(Some(default), text)
}

fn calculate(values: &[Value], function: fn(f64) -> f64) -> Value {
    Value::Number(values[0].to_number().map_or(f64::NAN, function))
}

fn uppercase(text: &[u8]) -> Value {
    Value::text(
        std::str::from_utf8(text).map_or_else(|_| text.to_ascii_uppercase(), |text| text.to_uppercase().into_bytes()),
    )
}

/// Counts overlapping occurrences, too.
fn occurrence_count(text: &[u8], part: &[u8]) -> usize {
    let finder = memchr::memmem::Finder::new(part);
    let next_from = |from: usize| Some(from + finder.find(text.get(from..)?)?);
    let Some(mut last) = next_from(0) else { return 0 };
    let mut count = 1;
    while let Some(next) = next_from(last + 1) {
        let period = next - last;
        (last, count) = (next, count + 1);
        // After two that overlap, the end of `part` proves the next one. Comparing all of it each time would take quadratic time.
        while period < part.len() && text[last + part.len()..].starts_with(&part[part.len() - period..]) {
            (last, count) = (last + period, count + 1);
        }
    }
    count
}

/// A negative offset counts from the end. A negative length leaves out that many bytes at the end.
fn substring(values: &[Value]) -> Option<Value> {
    let [Value::Text(text), Value::Number(offset), Value::Number(length)] = values else { return None };
    let within =
        |number: f64, count: usize| (if number < 0.0 { count as f64 + number } else { number } as usize).min(count);
    if *offset < -(text.len() as f64) {
        return Some(Value::text(&text[..0]));
    }
    let rest = &text[within(*offset, text.len())..];
    Some(Value::text(&rest[..within(*length, rest.len())]))
}

fn format(mut template: &[u8], values: &[Value]) -> Option<Value> {
    let mut values = values.iter();
    let mut out = Vec::new();
    while let Some(byte) = template.split_off_first() {
        match *byte {
            b'%' => match template.split_off_first()? {
                b'%' => out.push(b'%'),
                b's' => out.extend_from_slice(values.next()?.to_text().as_deref().unwrap_or(b"(null)")),
                _ => return None,
            },
            byte => out.push(byte),
        }
        if FORMATTED_BYTES_MAX < out.len() {
            return None;
        }
    }
    Some(Value::text(out))
}

fn split(values: &[Value]) -> Option<Value> {
    let separators = text_or(values, 1, b",")?;
    let stripped = text_or(values, 2, b" ")?;
    let strip = |part: &[u8]| {
        let is_kept = |byte: &u8| !stripped.contains(byte);
        Some(Value::text(&part[part.iter().position(is_kept)?..=part.iter().rposition(is_kept)?]))
    };
    Some(Value::List(text(&values[0])?.split(|byte| separators.contains(byte)).filter_map(strip).collect()))
}

/// The meters between two places, each of which is a text or two numbers.
fn distance(values: &[Value]) -> Option<f64> {
    let mut values = values.iter();
    let mut place = || {
        let first = values.next()?;
        text(first).and_then(Place::parse).or_else(|| Place::new(first.to_number()?, values.next()?.to_number()?))
    };
    Some((place()?.meters_to(place()?) * 100.0).round() / 100.0)
}
