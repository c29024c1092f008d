//! The configuration of a bucket: its policy, lifecycle rules, notifications, versioning and object lock. Each is a JSON document
//! in the format of the AWS command line, stored as a row of the bucket's settings.
//!
//! The names of these rows begin with a capital letter. BLOB SET of every release converts names to lowercase, so it cannot
//! write them.
//!
//! Invariant: a stored document was valid when it was stored.

pub use super::document::ConfigKind;

use super::document::Invalid;
use super::lifecycle::Lifecycle;
use super::notifications::Notifications;
use super::policy::Policy;
use super::versioning::{self, ObjectLock, Versioning};
use super::{access, bucket_of, settings};
use engine::call::{Call, Flow};
use engine::error::{Error, Limit};
use engine::refuse;
use std::cell::RefCell;
use std::sync::Arc;
use std::thread::LocalKey;

/// The row with the time at which the policy was stored, in milliseconds.
pub const POLICY_SINCE_ROW: &str = "Policy-since";
/// The most bytes of documents of one kind that a thread keeps parsed.
const CACHED_BYTES_MAX: usize = 1 << 20;

impl ConfigKind {
    /// How the error about an invalid document begins, after its code.
    pub const fn error_prefix(self) -> &'static str {
        match self {
            ConfigKind::Policy => "invalid policy: ",
            ConfigKind::Lifecycle => "invalid lifecycle configuration: ",
            ConfigKind::Notification => "invalid notification configuration: ",
            ConfigKind::Versioning => "invalid versioning configuration: ",
            ConfigKind::ObjectLock => "invalid object lock configuration: ",
        }
    }

    pub(super) fn error(self, reason: &str) -> Error {
        refuse!("ERR {}{}", self.error_prefix(), reason.replace(char::is_control, " "))
    }

    pub(super) const fn bytes_max(self) -> usize {
        match self {
            ConfigKind::Policy | ConfigKind::Notification => 20 << 10,
            ConfigKind::Lifecycle => 64 << 10,
            ConfigKind::Versioning | ConfigKind::ObjectLock => 1 << 10,
        }
    }
}

/// Parsed documents by their text. A changed document has another text, so no entry is ever stale.
pub(super) struct Cache<T> {
    parsed: foldhash::HashMap<Vec<u8>, Arc<T>>,
    text_bytes: usize,
}

impl<T> Default for Cache<T> {
    fn default() -> Cache<T> {
        Cache { parsed: foldhash::HashMap::default(), text_bytes: 0 }
    }
}

/// Parses a stored document, unless this thread has done that recently.
pub(super) fn parse_cached<T>(
    cache: &'static LocalKey<RefCell<Cache<T>>>,
    text: &[u8],
    parse: fn(&[u8]) -> Result<T, Invalid>,
) -> Result<Arc<T>, Invalid> {
    cache.with_borrow_mut(|cache| {
        if let Some(parsed) = cache.parsed.get(text) {
            return Ok(Arc::clone(parsed));
        }
        let parsed = Arc::new(parse(text)?);
        if CACHED_BYTES_MAX < cache.text_bytes + text.len() {
            *cache = Cache::default();
        }
        cache.text_bytes += text.len();
        cache.parsed.insert(text.to_vec(), Arc::clone(&parsed));
        Ok(parsed)
    })
}

fn kind_of(call: &Call<'_>) -> Result<ConfigKind, Error> {
    ConfigKind::named(call.arg(3))
        .ok_or(Error::text("ERR the configuration is POLICY, LIFECYCLE, NOTIFICATION, VERSIONING or OBJECTLOCK"))
}

/// BLOB GETCONFIG bucket kind
pub(super) fn get(call: &mut Call<'_>) -> Result<Flow, Error> {
    let ((bucket, _), kind) = (bucket_of(call)?, kind_of(call)?);
    match settings::find(&call.tx.bucket_settings(bucket)?, kind.row()) {
        Some(text) => call.reply.bulk(text),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

/// Whether the policy or the lifecycle rules among encoded settings would destroy earlier versions.
fn destroys_versions(rows: &[u8]) -> Result<bool, Error> {
    let rules = settings::find(rows, ConfigKind::Lifecycle.row()).map(Lifecycle::stored).transpose()?;
    let policy = settings::find(rows, ConfigKind::Policy.row()).map(Policy::stored);
    Ok(rules.is_some_and(|rules| rules.destroys_versions()) || policy.is_some_and(|policy| policy.grants_delversion()))
}

/// BLOB SETCONFIG bucket kind document. All partitions are locked.
pub(super) fn set(call: &mut Call<'_>) -> Result<Flow, Error> {
    let ((bucket, _), kind, text) = (bucket_of(call)?, kind_of(call)?, call.arg(4));
    if !call.host.has_bucket_configs() {
        return Err(Error::at(
            Limit::Feature,
            "ERR policies, lifecycle rules and notifications are available after `larder cluster upgrade`",
        ));
    }
    let invalid = |reason: Invalid| kind.error(&reason);
    if kind.bytes_max() < text.len() {
        return Err(invalid(format!("it has more than {} bytes", kind.bytes_max())));
    }
    let stored = call.tx.bucket_settings(bucket)?;
    let mut rows = vec![(kind.row().as_bytes().to_vec(), text.to_vec())];
    match kind {
        ConfigKind::Policy => {
            let since = Policy::parse(text).map_err(invalid)?.validate(call, bucket)?;
            rows.push((POLICY_SINCE_ROW.into(), since.0.to_string().into_bytes()));
        }
        ConfigKind::Lifecycle => Lifecycle::parse(text).map_err(invalid)?.validate(call, bucket)?,
        ConfigKind::Notification => Notifications::parse(text).map_err(invalid)?.validate(call, bucket)?,
        ConfigKind::Versioning => {
            let state = Versioning::parse(text).map_err(invalid)?;
            versioning::ensure_available(call).and(state.validate(&stored))?;
            // These begin to take effect now, and nobody has needed the permission for them yet.
            if Versioning::stored(&stored).is_none() && destroys_versions(&stored)? {
                access::ensure_sender_may(call, "delversion", bucket)?;
            }
            rows[0].1 = state.document().into();
        }
        ConfigKind::ObjectLock => ObjectLock::parse(text).map_err(invalid).and(ObjectLock::validate(&stored))?,
    }
    settings::change(call, bucket, rows)?;
    call.reply.ok();
    Ok(Flow::Done)
}

/// BLOB DELCONFIG bucket kind
pub(super) fn delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    let ((bucket, _), kind) = (bucket_of(call)?, kind_of(call)?);
    if matches!(kind, ConfigKind::Versioning | ConfigKind::ObjectLock) {
        return Err(Error::text("BUCKETSTATE versioning can only be suspended, and object lock cannot be turned off"));
    }
    let exists = settings::find(&call.tx.bucket_settings(bucket)?, kind.row()).is_some();
    if exists {
        let rows = [kind.row()].into_iter().chain((kind == ConfigKind::Policy).then_some(POLICY_SINCE_ROW));
        settings::change(call, bucket, rows.map(|row| (row.into(), Vec::new())).collect())?;
    }
    call.reply.integer(i64::from(exists));
    Ok(Flow::Done)
}
