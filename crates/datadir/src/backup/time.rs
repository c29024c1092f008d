//! Timestamps: the names of backups, and the recovery target of `larder restore --until`.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use std::fmt;

/// The name of a backup. It has no colons, which some file systems refuse.
const NAME_FORMAT: &str = "%Y-%m-%dT%H-%M-%SZ";
/// Formats that are accepted in addition to RFC 3339. All are in UTC.
const UTC_FORMATS: [&str; 4] = [NAME_FORMAT, "%Y-%m-%dT%H-%M-%S", "%Y-%m-%dT%H:%M:%S%.f", "%Y-%m-%d %H:%M:%S%.f"];

/// The target of a point-in-time recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// The last write that was archived.
    Latest,
    /// The last write up to and including this millisecond since the Unix epoch.
    Millisecond(i64),
}

impl Until {
    /// Parses `latest`, an RFC 3339 timestamp, or the name of a backup. A time without an offset is in UTC. A time
    /// without a fraction includes its whole second.
    ///
    /// # Errors
    /// The text is none of these. The error says what is expected.
    pub fn parse(text: &str) -> Result<Until, &'static str> {
        if text == "latest" {
            return Ok(Until::Latest);
        }
        let time = parse(text).ok_or("expected `latest`, or an RFC 3339 time such as 2026-12-23T16:20:07Z")?;
        let has_fraction = text.contains(['.', ',']);
        Ok(Until::Millisecond(if has_fraction { time.as_millisecond() } else { end_of(time.as_second()) }))
    }
}

impl fmt::Display for Until {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Until::Latest => f.write_str("the latest archived write"),
            Until::Millisecond(ms) if ms.rem_euclid(1000) == 999 => f.write_str(&name_of(ms.div_euclid(1000))),
            Until::Millisecond(ms) => write!(f, "{:.3}", Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX)),
        }
    }
}

fn parse(text: &str) -> Option<Timestamp> {
    match UTC_FORMATS.iter().find_map(|format| DateTime::strptime(format, text).ok()) {
        Some(time) => Offset::UTC.to_timestamp(time).ok(),
        None => text.parse().ok(),
    }
}

/// The last millisecond of a second.
pub fn end_of(second: i64) -> i64 {
    second * 1000 + 999
}

/// The name of a backup that is taken in this second.
pub fn name_of(second: i64) -> String {
    Timestamp::from_second(second).unwrap_or(Timestamp::MAX).strftime(NAME_FORMAT).to_string()
}

/// The second in the name of a backup. Returns `None` for any other name.
pub fn second_of(name: &str) -> Option<i64> {
    parse(name).map(Timestamp::as_second)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_rfc_3339_times_or_names_of_backups() {
        for (text, ms) in [
            ("1970-01-01T00:01:00Z", 60_999),
            ("1970-01-01t00:01:00z", 60_999),
            ("1970-01-01 00:01:00", 60_999),
            ("1970-01-01T00-01-00Z", 60_999),
            ("1970-01-01T05:31:00+05:30", 60_999),
            ("1969-12-31 16:01:00-08:00", 60_999),
            ("1970-01-01T00:00:60Z", 59_999),
            ("1970-01-01T00:01:00.25Z", 60_250),
            ("1970-01-01T00:01:00.000000001-00:00", 60_000),
        ] {
            assert_eq!(Until::parse(text), Ok(Until::Millisecond(ms)), "{text}");
        }
        for text in ["2026-12-23", "2026-13-23T16:20:07Z", "2026-02-30T00:00:00", "2026-12-23T24:00:00", "today"] {
            assert!(Until::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn names_of_backups_round_trip() {
        assert_eq!(name_of(1_000_000_000), "2001-09-09T01-46-40Z");
        assert_eq!(second_of("2001-09-09T01-46-40Z"), Some(1_000_000_000));
        assert_eq!(second_of("2001-09-09T01-46-40Z.part"), None);
    }
}
