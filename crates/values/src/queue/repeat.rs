//! Cron jobs: jobs that are added on a schedule in crontab syntax.
//!
//! Deliberately not here: adding them (`overdue.rs`). The journal records the time of the next run, so a replay never
//! evaluates a schedule or a time zone.

use super::JobOptions;
use base::{Reader, TimeMs};
use croner::parser::{CronParser, Seconds};
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// A cron job: a schedule, and the job that it adds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repeat {
    /// The time of the next run.
    pub next: TimeMs,
    /// The schedule: minute, hour, day of the month, month and day of the week; seconds may come first.
    pub line: Box<[u8]>,
    /// The name of the time zone, as in the IANA database.
    pub zone: Box<[u8]>,
    /// The priority of the jobs.
    pub priority: u8,
    /// Their encoded options. Here `expires` is a TTL, not a point in time.
    pub options: Box<[u8]>,
    /// The payload for workers.
    pub body: Box<[u8]>,
}

impl Repeat {
    pub(super) fn heap_bytes(&self) -> usize {
        [&self.line, &self.zone, &self.options, &self.body].iter().map(|part| part.len()).sum()
    }

    /// The options of the job that is added at `now`.
    pub(super) fn options_at(&self, now: TimeMs) -> JobOptions<'_> {
        let options = JobOptions::decode(&mut Reader::new(&self.options)).expect("they were checked when they came");
        let expires = options.expires.map(|ttl| TimeMs(now.0.saturating_add(ttl.0)));
        JobOptions { expires, ..options }
    }
}

/// The first run of the schedule `line` after the given time; `None` if there is none.
///
/// # Errors
/// Says what is wrong with the line or the zone.
pub fn next_run(line: &[u8], zone: &[u8], after: TimeMs) -> Result<Option<TimeMs>, String> {
    let text = |bytes| std::str::from_utf8(bytes).map_err(|_| "not text".to_owned());
    let parser = CronParser::builder().seconds(Seconds::Optional).build();
    let line = parser.parse(text(line)?).map_err(|error| error.to_string())?;
    let zone = TimeZone::get(text(zone)?).map_err(|error| error.to_string())?;
    let after = Timestamp::from_millisecond(after.0).map_err(|error| error.to_string())?;
    let next = line.find_next_occurrence(&after.to_zoned_datetime(zone), false);
    Ok(next.ok().map(|next| TimeMs(next.timestamp().as_millisecond())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(line: &str, zone: &str, from: &str, count: usize) -> Vec<String> {
        let mut at = TimeMs(from.parse::<Timestamp>().expect("a time").as_millisecond());
        let mut next = || {
            at = next_run(line.as_bytes(), zone.as_bytes(), at).expect("a line").expect("it runs again");
            Timestamp::from_millisecond(at.0).expect("a time").to_string()
        };
        (0..count).map(|_| next()).collect()
    }

    #[test]
    fn a_line_runs_by_the_clock_on_the_wall_of_its_zone() {
        let utc = runs("30 2 * * *", "UTC", "2026-03-28T02:30:00Z", 2);
        assert_eq!(utc, ["2026-03-29T02:30:00Z", "2026-03-30T02:30:00Z"]);
        // On March 29, clocks in Berlin go from 2 to 3. On October 25, they show 2:30 twice.
        let spring = runs("30 2 * * *", "Europe/Berlin", "2026-03-28T00:00:00Z", 3);
        assert_eq!(spring, ["2026-03-28T01:30:00Z", "2026-03-29T01:00:00Z", "2026-03-30T00:30:00Z"]);
        let autumn = runs("30 2 * * *", "Europe/Berlin", "2026-10-24T12:00:00Z", 2);
        assert_eq!(autumn, ["2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"]);
        let often = runs("*/20 * * * * *", "UTC", "2026-01-01T00:00:05.5Z", 2);
        assert_eq!(often, ["2026-01-01T00:00:20Z", "2026-01-01T00:00:40Z"]);
    }

    #[test]
    fn a_line_that_is_wrong_is_refused_and_one_without_a_day_never_runs() {
        for (line, zone) in [("* * *", "UTC"), ("61 * * * *", "UTC"), ("* * * * *", "Moon/Crater"), ("", "UTC")] {
            assert!(next_run(line.as_bytes(), zone.as_bytes(), TimeMs(0)).is_err(), "{line} {zone}");
        }
        assert!(next_run(b"\xff", b"UTC", TimeMs(0)).is_err());
        assert_eq!(next_run(b"0 0 30 2 *", b"UTC", TimeMs(0)), Ok(None));
    }
}
