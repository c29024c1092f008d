//! The version of a blob and its lock, which are the end of its [record](crate::formats::blob_record).
//!
//! ```text
//! version  flags:u8 number:varint [superseded_ms:varint] [retained_until_ms:varint]
//! flags    1 has an ID, 2 delete marker, 4 superseded, 8 governance, 16 compliance, 32 hold is on, 64 hold is off
//! ```
//!
//! The default is the version of every blob in a bucket without versioning. It is not stored.

use base::codec::put_varint;
use base::{Reader, TimeMs, Truncated};

const HAS_ID: u8 = 1;
const MARKER: u8 = 2;
const SUPERSEDED: u8 = 4;
const GOVERNANCE: u8 = 8;
const COMPLIANCE: u8 = 16;
const HOLD_ON: u8 = 32;
const HOLD_OFF: u8 = 64;

/// How clients name a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionId {
    /// The one version of a name that was written while versioning was not enabled.
    Null,
    /// Any other, by its number.
    Number(u64),
}

impl VersionId {
    /// Reads `null`, or 16 hexadecimal digits.
    pub fn parse(text: &[u8]) -> Option<VersionId> {
        if text == b"null" {
            return Some(VersionId::Null);
        }
        base::hex::decode_array(text).map(|bytes| VersionId::Number(u64::from_be_bytes(bytes)))
    }
}

impl std::fmt::Display for VersionId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            VersionId::Null => f.write_str("null"),
            VersionId::Number(number) => write!(f, "{number:016x}"),
        }
    }
}

/// Who can end a retention early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetentionMode {
    /// Users who may run BLOB BYPASS.
    Governance,
    /// Nobody.
    Compliance,
}

impl RetentionMode {
    /// Its name in commands and in S3.
    pub const fn name(self) -> &'static str {
        match self {
            RetentionMode::Governance => "GOVERNANCE",
            RetentionMode::Compliance => "COMPLIANCE",
        }
    }

    /// The mode with exactly this name.
    pub fn named(name: &[u8]) -> Option<RetentionMode> {
        [RetentionMode::Governance, RetentionMode::Compliance].into_iter().find(|mode| mode.name().as_bytes() == name)
    }
}

/// The time before which a version cannot be destroyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Who can end it early.
    pub mode: RetentionMode,
    /// When it ends.
    pub until: TimeMs,
}

/// What protects a version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lock {
    /// Its retention, which may have ended.
    pub retention: Option<Retention>,
    /// Whether its legal hold is on; `None` if it never had one.
    pub hold: Option<bool>,
}

/// The place of a blob in the history of its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// A later version of a name has a higher number.
    pub number: u64,
    /// Whether the number is its ID. Otherwise that is `null`.
    pub has_id: bool,
    /// Whether it stands for a deletion, and has no bytes.
    pub is_marker: bool,
    /// Since when there is a later version; `None` for the latest.
    pub superseded: Option<TimeMs>,
    /// Its lock.
    pub lock: Lock,
}

impl Version {
    /// Its ID.
    pub fn id(&self) -> VersionId {
        if self.has_id { VersionId::Number(self.number) } else { VersionId::Null }
    }

    /// Whether it is what a read without an ID returns.
    pub fn is_current(&self) -> bool {
        !self.is_marker && self.superseded.is_none()
    }

    /// Appends the stored bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if *self == Version::default() {
            return;
        }
        let Lock { retention, hold } = self.lock;
        let mode = retention.map(|retention| retention.mode);
        let flags = [
            (HAS_ID, self.has_id),
            (MARKER, self.is_marker),
            (SUPERSEDED, self.superseded.is_some()),
            (GOVERNANCE, mode == Some(RetentionMode::Governance)),
            (COMPLIANCE, mode == Some(RetentionMode::Compliance)),
            (HOLD_ON, hold == Some(true)),
            (HOLD_OFF, hold == Some(false)),
        ];
        out.push(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum());
        put_varint(out, self.number);
        for time in self.superseded.into_iter().chain(retention.map(|retention| retention.until)) {
            put_varint(out, time.0.max(0) as u64);
        }
    }

    /// Reads what [`Version::encode`] wrote.
    pub fn read(reader: &mut Reader<'_>) -> Result<Version, Truncated> {
        if reader.is_empty() {
            return Ok(Version::default());
        }
        let (flags, number) = (reader.u8()?, reader.varint()?);
        let has = |flag: u8| flags & flag != 0;
        let mut time_if = |flag| has(flag).then(|| reader.varint().map(|ms| TimeMs(ms as i64))).transpose();
        let (superseded, until) = (time_if(SUPERSEDED)?, time_if(GOVERNANCE | COMPLIANCE)?);
        let mode = if has(COMPLIANCE) { RetentionMode::Compliance } else { RetentionMode::Governance };
        let retention = until.map(|until| Retention { mode, until });
        let lock = Lock { retention, hold: has(HOLD_ON | HOLD_OFF).then_some(has(HOLD_ON)) };
        Ok(Version { number, has_id: has(HAS_ID), is_marker: has(MARKER), superseded, lock })
    }
}
