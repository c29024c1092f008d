//! The two configurations that make a bucket keep versions, and lock them.
//!
//! ```text
//! VERSIONING   {"Status": "Enabled" | "Suspended"}
//! OBJECTLOCK   {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 30}}}
//! ```
//!
//! Invariants:
//! - Neither is ever removed.
//! - With object lock, versioning is enabled. So no write replaces a locked version.

use super::config::{Cache, ConfigKind, parse_cached};
use super::document::{self, Invalid, Object};
use super::settings;
use base::TimeMs;
use engine::blob_record::Fields;
use engine::blob_version::{Retention, RetentionMode};
use engine::call::Call;
use engine::error::{Error, Limit};
use jiff::{Span, Timestamp, tz::TimeZone};
use std::cell::RefCell;
use std::sync::Arc;

/// The longest default retention, as in S3.
const YEARS_MAX: i64 = 100;
const DAYS_MAX: i64 = 36_500;

thread_local! {
    static CACHE: RefCell<Cache<ObjectLock>> = RefCell::default();
}

/// Refuses a new format until the cluster is upgraded.
pub(super) fn ensure_available(call: &Call<'_>) -> Result<(), Error> {
    const LATER: &str = "ERR versioning and object lock are available after `larder cluster upgrade`";
    if call.host.has_blob_versions() { Ok(()) } else { Err(Error::at(Limit::Feature, LATER)) }
}

/// The state of a bucket whose versioning has been set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Versioning {
    /// Each write adds a version.
    Enabled,
    /// Writes replace the version `null`, and keep the others.
    Suspended,
}

impl Versioning {
    /// Its document, which is always stored in this form.
    pub const fn document(self) -> &'static str {
        match self {
            Versioning::Enabled => r#"{"Status":"Enabled"}"#,
            Versioning::Suspended => r#"{"Status":"Suspended"}"#,
        }
    }

    /// The state that a stored document stands for.
    pub fn of_document(text: &[u8]) -> Versioning {
        if text == Versioning::Suspended.document().as_bytes() { Versioning::Suspended } else { Versioning::Enabled }
    }

    /// The state in the encoded settings of a bucket.
    pub(super) fn stored(rows: &[u8]) -> Option<Versioning> {
        settings::find(rows, ConfigKind::Versioning.row()).map(Versioning::of_document)
    }

    pub(super) fn parse(text: &[u8]) -> Result<Versioning, Invalid> {
        match Object::of(&document::parse(text)?, "the configuration", &["Status"])?.required_text("Status")? {
            "Enabled" => Ok(Versioning::Enabled),
            "Suspended" => Ok(Versioning::Suspended),
            _ => Err("Status must be Enabled or Suspended".to_owned()),
        }
    }

    /// Checks a new state against the settings of its bucket.
    pub(super) fn validate(self, rows: &[u8]) -> Result<(), Error> {
        if self == Versioning::Suspended && has_object_lock(rows) {
            return Err(Error::text("BUCKETSTATE versioning cannot be suspended in a bucket with object lock"));
        }
        Ok(())
    }
}

/// Whether the encoded settings of a bucket enable object lock.
pub(super) fn has_object_lock(rows: &[u8]) -> bool {
    settings::find(rows, ConfigKind::ObjectLock.row()).is_some()
}

/// The settings of a bucket that is created with object lock.
pub(super) fn rows_with_object_lock() -> Fields {
    let lock = (ConfigKind::ObjectLock, r#"{"ObjectLockEnabled":"Enabled"}"#);
    let rows = [(ConfigKind::Versioning, Versioning::Enabled.document()), lock];
    rows.into_iter().map(|(kind, text)| (kind.row().into(), text.into())).collect()
}

/// A parsed configuration of object lock.
pub(super) struct ObjectLock {
    default: Option<(RetentionMode, Span)>,
}

impl ObjectLock {
    pub(super) fn parse(text: &[u8]) -> Result<ObjectLock, Invalid> {
        let value = document::parse(text)?;
        let configuration = Object::of(&value, "the configuration", &["ObjectLockEnabled", "Rule"])?;
        if configuration.required_text("ObjectLockEnabled")? != "Enabled" {
            return Err("ObjectLockEnabled must be Enabled".to_owned());
        }
        let Some(rule) = configuration.object("Rule", &["DefaultRetention"])? else {
            return Ok(ObjectLock { default: None });
        };
        let default =
            rule.object("DefaultRetention", &["Mode", "Days", "Years"])?.ok_or("DefaultRetention is missing")?;
        let mode = RetentionMode::named(default.required_text("Mode")?.as_bytes());
        let period = match (default.number("Days", 1..=DAYS_MAX)?, default.number("Years", 1..=YEARS_MAX)?) {
            (Some(days), None) => Span::new().days(days),
            (None, Some(years)) => Span::new().years(years),
            _ => return Err("DefaultRetention needs either Days or Years".to_owned()),
        };
        Ok(ObjectLock { default: Some((mode.ok_or("Mode must be GOVERNANCE or COMPLIANCE")?, period)) })
    }

    /// The configuration in the encoded settings of a bucket, if there is one.
    pub(super) fn stored(rows: &[u8]) -> Result<Option<Arc<ObjectLock>>, Error> {
        let parse = |text| parse_cached(&CACHE, text, ObjectLock::parse);
        let parsed = settings::find(rows, ConfigKind::ObjectLock.row()).map(parse).transpose();
        parsed.map_err(|reason| ConfigKind::ObjectLock.error(&reason))
    }

    /// Checks that a bucket with these settings can have object lock.
    pub(super) fn validate(rows: &[u8]) -> Result<(), Error> {
        if Versioning::stored(rows) != Some(Versioning::Enabled) {
            return Err(Error::text("BUCKETSTATE object lock needs a bucket whose versioning is enabled"));
        }
        Ok(())
    }

    /// The retention of a version that is stored now. Its days are real ones, whatever `blob-lifecycle-day` says.
    pub(super) fn default_retention(&self, now: TimeMs) -> Option<Retention> {
        let (mode, period) = self.default?;
        let until =
            Timestamp::from_millisecond(now.0).and_then(|now| now.to_zoned_datetime(TimeZone::UTC).checked_add(period));
        Some(Retention {
            mode,
            until: TimeMs(until.map_or(Timestamp::MAX, |until| until.timestamp()).as_millisecond()),
        })
    }
}
