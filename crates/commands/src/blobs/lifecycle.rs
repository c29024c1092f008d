//! The lifecycle rules of a bucket: which blobs, versions and uploads expire, and when.
//!
//! As in S3, an age in days is rounded up to the next midnight UTC. So nothing new expires during a day unless the rules or
//! the tags change.
//!
//! Deliberately not here: removing what has expired (`expire.rs`).
//!
//! Source: Amazon S3 User Guide, "Lifecycle configuration elements".

use super::access;
use super::config::{Cache, ConfigKind, parse_cached};
use super::document::{self, Invalid, Object};
use super::versioning::Versioning;
use base::TimeMs;
use engine::call::Call;
use engine::error::Error;
use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The most rules of a bucket, as in S3.
const RULES_MAX: usize = 1_000;
const DAY_MS: i64 = 24 * 3600 * 1000;
const DAYS: RangeInclusive<i64> = 1..=i32::MAX as i64;
const SIZES: RangeInclusive<i64> = 0..=i64::MAX;
const RULE_MEMBERS: &[&str] = &[
    "ID",
    "Status",
    "Prefix",
    "Filter",
    "Expiration",
    "NoncurrentVersionExpiration",
    "AbortIncompleteMultipartUpload",
];

thread_local! {
    static CACHE: RefCell<Cache<Lifecycle>> = RefCell::default();
}

/// A blob, as far as rules look at it.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'b> {
    /// Its name.
    pub name: &'b [u8],
    /// Its size.
    pub bytes: u64,
    /// When it was stored.
    pub modified: TimeMs,
    /// Its tags, in the format of `x-amz-tagging`.
    pub tags: &'b [u8],
}

#[derive(Clone, Copy, Debug)]
enum Expiration {
    Days(i64),
    Date(TimeMs),
}

/// When an earlier version expires. Both conditions must hold.
#[derive(Clone, Copy, Debug)]
struct Noncurrent {
    /// The days since it was superseded.
    days: Option<i64>,
    /// The earlier versions of its name that are newer.
    newer_count: usize,
}

/// The conditions of a rule, all of which must hold.
#[derive(Debug, Default)]
struct Filter {
    prefix: Vec<u8>,
    tags: Vec<(Vec<u8>, Vec<u8>)>,
    larger_than: Option<i64>,
    smaller_than: Option<i64>,
}

#[derive(Debug)]
struct Rule {
    id: String,
    is_enabled: bool,
    filter: Filter,
    expiration: Option<Expiration>,
    noncurrent: Option<Noncurrent>,
    /// It removes a delete marker at once if that is the only version of its name.
    removes_markers: bool,
    abort_days: Option<i64>,
}

/// The enabled rules of a bucket.
#[derive(Debug)]
pub struct Lifecycle {
    rules: Vec<Rule>,
}

impl Filter {
    /// Adds the conditions of `Filter` or `And`.
    fn add(&mut self, conditions: Object<'_>) -> Result<(), Invalid> {
        let prefix = conditions.text("Prefix")?.unwrap_or_default().as_bytes();
        if prefix.starts_with(&self.prefix) {
            self.prefix = prefix.to_vec();
        } else if !self.prefix.starts_with(prefix) {
            return Err("a rule has two prefixes that exclude each other".to_owned());
        }
        let members = ["Key", "Value"];
        for tag in conditions.object("Tag", &members)?.into_iter().chain(conditions.objects("Tags", &members)?) {
            let (key, value) = (tag.required_text("Key")?, tag.text("Value")?.unwrap_or_default());
            if key.is_empty() || self.tags.iter().any(|(known, _)| known == key.as_bytes()) {
                return Err("the key of a tag is empty or repeated".to_owned());
            }
            self.tags.push((key.into(), value.into()));
        }
        self.larger_than = self.larger_than.max(conditions.number("ObjectSizeGreaterThan", SIZES)?);
        self.smaller_than = self.smaller_than.into_iter().chain(conditions.number("ObjectSizeLessThan", SIZES)?).min();
        if self.smaller_than.is_some_and(|limit| limit <= self.larger_than.unwrap_or(0)) {
            return Err("ObjectSizeLessThan must be greater than ObjectSizeGreaterThan".to_owned());
        }
        Ok(())
    }

    fn parse(rule: Object<'_>) -> Result<Filter, Invalid> {
        let mut filter = Filter::default();
        filter.add(rule)?;
        let members = ["Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan", "And"];
        if let Some(conditions) = rule.object("Filter", &members)? {
            filter.add(conditions)?;
            let members = ["Prefix", "Tags", "ObjectSizeGreaterThan", "ObjectSizeLessThan"];
            conditions.object("And", &members)?.map(|more| filter.add(more)).transpose()?;
        }
        Ok(filter)
    }

    fn matches(&self, blob: Candidate<'_>) -> bool {
        blob.name.starts_with(&self.prefix)
            && self.larger_than.is_none_or(|limit| (limit as u64) < blob.bytes)
            && self.smaller_than.is_none_or(|limit| blob.bytes < limit as u64)
            && self.tags.iter().all(|(key, value)| has_tag(blob.tags, key, value))
    }
}

fn has_tag(tags: &[u8], key: &[u8], value: &[u8]) -> bool {
    let mut decoded = Vec::new();
    let mut is = |encoded: Option<&[u8]>, wanted: &[u8]| {
        decoded.clear();
        wire::http::query_decode(encoded.unwrap_or_default(), &mut decoded).is_some() && decoded == wanted
    };
    let mut pairs = tags.split(|byte| *byte == b'&').map(|pair| pair.splitn(2, |byte| *byte == b'='));
    pairs.any(|mut pair| is(pair.next(), key) && is(pair.next(), value))
}

fn parse_date(text: &str) -> Result<TimeMs, Invalid> {
    Lifecycle::date_of(text).ok_or_else(|| format!("the date {text:?} is not a midnight UTC in ISO 8601"))
}

/// Returns `None` for `ExpiredObjectDeleteMarker`.
fn parse_expiration(expiration: Object<'_>) -> Result<Option<Expiration>, Invalid> {
    let marker = expiration.member("ExpiredObjectDeleteMarker");
    let marker =
        marker.map(|value| value.as_bool().ok_or("ExpiredObjectDeleteMarker must be a boolean")).transpose()?;
    match (expiration.number("Days", DAYS)?, expiration.text("Date")?, marker) {
        (Some(days), None, None | Some(false)) => Ok(Some(Expiration::Days(days))),
        (None, Some(date), None | Some(false)) => Ok(Some(Expiration::Date(parse_date(date)?))),
        (None, None, Some(_)) => Ok(None),
        _ => Err("Expiration needs exactly one of Days, Date and ExpiredObjectDeleteMarker".to_owned()),
    }
}

impl Rule {
    fn parse(rule: Object<'_>) -> Result<Rule, Invalid> {
        let is_enabled = match rule.required_text("Status")? {
            "Enabled" => true,
            "Disabled" => false,
            _ => return Err("Status must be Enabled or Disabled".to_owned()),
        };
        let filter = Filter::parse(rule)?;
        let expiration = rule.object("Expiration", &["Days", "Date", "ExpiredObjectDeleteMarker"])?;
        let noncurrent = rule.object("NoncurrentVersionExpiration", &["NoncurrentDays", "NewerNoncurrentVersions"])?;
        let number = |name| noncurrent.map_or(Ok(None), |noncurrent| noncurrent.number(name, DAYS));
        let (days, newer_count) = (number("NoncurrentDays")?, number("NewerNoncurrentVersions")?);
        let abort_days = match rule.object("AbortIncompleteMultipartUpload", &["DaysAfterInitiation"])? {
            Some(abort) => Some(abort.number("DaysAfterInitiation", DAYS)?.ok_or("DaysAfterInitiation is missing")?),
            None if expiration.is_none() && noncurrent.is_none() => return Err("a rule has no action".to_owned()),
            None => None,
        };
        if abort_days.is_some() && (!filter.tags.is_empty() || filter.larger_than.or(filter.smaller_than).is_some()) {
            return Err("a rule that aborts uploads can filter only by prefix".to_owned());
        }
        let marker = expiration.and_then(|expiration| expiration.member("ExpiredObjectDeleteMarker"));
        Ok(Rule {
            id: rule.text("ID")?.unwrap_or_default().to_owned(),
            is_enabled,
            filter,
            expiration: expiration.map(parse_expiration).transpose()?.flatten(),
            noncurrent: days
                .or(newer_count)
                .map(|_| Noncurrent { days, newer_count: newer_count.unwrap_or(0) as usize }),
            removes_markers: marker.is_some_and(|value| *value == true),
            abort_days,
        })
    }
}

/// The first midnight at which something from `since` is at least `days` old.
fn after_days(since: TimeMs, days: i64, day_ms: i64) -> TimeMs {
    TimeMs(((since.0 + day_ms - 1).div_euclid(day_ms) + days).saturating_mul(day_ms))
}

impl Lifecycle {
    pub(super) fn parse(text: &[u8]) -> Result<Lifecycle, Invalid> {
        let value = document::parse(text)?;
        let rules = Object::of(&value, "the configuration", &["Rules"])?.objects("Rules", RULE_MEMBERS)?;
        if !(1..=RULES_MAX).contains(&rules.len()) {
            return Err(format!("it needs 1 to {RULES_MAX} rules"));
        }
        let mut rules = rules.into_iter().map(Rule::parse).collect::<Result<Vec<_>, _>>()?;
        document::ensure_distinct(rules.iter().map(|rule| &*rule.id))?;
        rules.retain(|rule| rule.is_enabled);
        Ok(Lifecycle { rules })
    }

    /// Parses a stored configuration.
    pub fn stored(text: &[u8]) -> Result<Arc<Lifecycle>, Error> {
        parse_cached(&CACHE, text, Lifecycle::parse).map_err(|reason| ConfigKind::Lifecycle.error(&reason))
    }

    /// Reads the `Date` of a rule, which must be a midnight UTC.
    pub fn date_of(text: &str) -> Option<TimeMs> {
        let time = text.parse::<jiff::Timestamp>().or_else(|_| format!("{text}T00:00:00Z").parse());
        Some(TimeMs(time.ok()?.as_millisecond())).filter(|time| 0 <= time.0 && time.0 % DAY_MS == 0)
    }

    /// Checks that the author of new rules could remove what they remove.
    pub(super) fn validate(&self, call: &mut Call<'_>, bucket: &[u8]) -> Result<(), Error> {
        if self.blob_prefixes().next().is_some() {
            access::ensure_author_may(call, "del", bucket)?;
        }
        let is_versioned = Versioning::stored(&call.tx.bucket_settings(bucket)?).is_some();
        if is_versioned && self.destroys_versions() {
            access::ensure_author_may(call, "delversion", bucket)?;
        }
        if self.upload_prefixes().next().is_some() {
            access::ensure_author_may(call, "abort", bucket)?;
        }
        Ok(())
    }

    /// Whether a rule removes earlier versions.
    pub(super) fn destroys_versions(&self) -> bool {
        self.rules.iter().any(|rule| rule.noncurrent.is_some())
    }

    /// When a blob expires, and the ID of the rule that says so. `day_ms` is the length of a day.
    pub fn expiry(&self, blob: Candidate<'_>, day_ms: i64) -> Option<(TimeMs, &str)> {
        let times = self.rules.iter().filter(|rule| rule.filter.matches(blob)).filter_map(|rule| {
            let time = match rule.expiration? {
                Expiration::Days(days) => after_days(blob.modified, days, day_ms),
                Expiration::Date(date) => date,
            };
            Some((time, &*rule.id))
        });
        times.min_by_key(|(time, _)| *time)
    }

    /// When an earlier version expires, which has `newer_count` earlier versions after it.
    pub(super) fn version_expiry(
        &self,
        version: Candidate<'_>,
        superseded: TimeMs,
        newer_count: usize,
        day_ms: i64,
    ) -> Option<TimeMs> {
        let rules = self.rules.iter().filter(|rule| rule.filter.matches(version)).filter_map(|rule| rule.noncurrent);
        let rules = rules.filter(|rule| rule.newer_count <= newer_count);
        rules.map(|rule| rule.days.map_or(superseded, |days| after_days(superseded, days, day_ms))).min()
    }

    /// When a delete marker expires that is the only version of its name.
    pub(super) fn marker_expiry(&self, marker: Candidate<'_>, day_ms: i64) -> Option<TimeMs> {
        let times =
            self.rules.iter().filter(|rule| rule.filter.matches(marker)).filter_map(|rule| match rule.expiration {
                Some(Expiration::Days(days)) => Some(after_days(marker.modified, days, day_ms)),
                _ => rule.removes_markers.then_some(marker.modified),
            });
        times.min()
    }

    /// The highest count of newer versions that a rule asks for.
    pub(super) fn newer_count_max(&self) -> usize {
        self.rules.iter().filter_map(|rule| Some(rule.noncurrent?.newer_count)).max().unwrap_or(0)
    }

    /// The prefixes under which earlier versions or delete markers can expire.
    pub(super) fn version_prefixes(&self) -> impl Iterator<Item = &[u8]> {
        let applies = |rule: &&Rule| rule.noncurrent.is_some() || rule.removes_markers || rule.expiration.is_some();
        self.rules.iter().filter(applies).map(|rule| &rule.filter.prefix[..])
    }

    /// When an upload is aborted.
    pub(super) fn upload_expiry(&self, name: &[u8], begun: TimeMs, day_ms: i64) -> Option<TimeMs> {
        let rules = self.rules.iter().filter(|rule| name.starts_with(&rule.filter.prefix));
        rules.filter_map(|rule| rule.abort_days).min().map(|days| after_days(begun, days, day_ms))
    }

    /// The prefixes under which blobs can expire.
    pub(super) fn blob_prefixes(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.rules.iter().filter(|rule| rule.expiration.is_some()).map(|rule| &rule.filter.prefix[..])
    }

    /// The prefixes under which uploads are aborted.
    pub(super) fn upload_prefixes(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.rules.iter().filter(|rule| rule.abort_days.is_some()).map(|rule| &rule.filter.prefix[..])
    }

    /// The number of comparisons that [`Lifecycle::expiry`] makes at most.
    pub(super) fn cost(&self) -> usize {
        self.rules.iter().map(|rule| 1 + rule.filter.tags.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_is_rounded_up_to_midnight() {
        for (since, expected) in [(0, 300), (1, 400), (99, 400), (100, 400)] {
            assert_eq!(after_days(TimeMs(since), 3, 100), TimeMs(expected));
        }
    }
}
