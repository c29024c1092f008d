//! The functions on times, which are seconds since 1970 in UTC. A value that is no such time gives null.

use crate::value::Value;
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::fmt::strtime::{self, BrokenDownTime};
use jiff::tz::{Offset, TimeZone};

fn timestamp(value: &Value) -> Option<Timestamp> {
    Timestamp::from_second(value.to_number().filter(|seconds| seconds.is_finite())? as i64).ok()
}

fn since_1970(value: &Value) -> Option<Timestamp> {
    timestamp(value).filter(|_| value.to_number().is_some_and(|seconds| 0.0 <= seconds))
}

pub(super) fn round_down(value: &Value, step_seconds: i64) -> Value {
    since_1970(value).map_or(Value::Null, |time| Value::Number((time.as_second() / step_seconds * step_seconds) as f64))
}

pub(super) fn of_date(value: &Value, read: fn(Date) -> Option<i64>) -> Value {
    let number = since_1970(value).and_then(|time| read(Offset::UTC.to_datetime(time).date()));
    number.map_or(Value::Null, |number| Value::Number(number as f64))
}

pub(super) fn start_of(date: Date) -> Option<i64> {
    Offset::UTC.to_timestamp(date.at(0, 0, 0, 0)).ok().map(Timestamp::as_second)
}

/// Formats a time as `strftime` does.
pub(super) fn format(value: &Value, format: &[u8]) -> Option<Value> {
    let text = strtime::format(format, &timestamp(value)?.to_zoned_datetime(TimeZone::UTC)).ok()?;
    (!text.is_empty()).then(|| Value::text(text.into_bytes()))
}

/// Parses the beginning of a text as `strptime` does.
pub(super) fn parse(text: &[u8], format: &[u8]) -> Option<Value> {
    let (time, _) = BrokenDownTime::parse_prefix(format, text).ok()?;
    let partial = || Date::new(time.year().unwrap_or(1900), time.month().unwrap_or(1), time.day().unwrap_or(1));
    let date = time.to_date().or_else(|_| partial()).ok()?.to_datetime(time.to_time().ok()?);
    let seconds =
        time.timestamp().or_else(|| time.offset().unwrap_or(Offset::UTC).to_timestamp(date).ok())?.as_second();
    Some(Value::Number(seconds as f64))
}
