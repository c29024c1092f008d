//! Object lock over S3: the configuration of a bucket, and the retention and the legal hold of a version.
//!
//! Deliberately not here: enforcing a lock, which the commands do for every protocol and every user.

use crate::access::RequiredAccess;
use crate::api::{Api, ArgsBuilder, bad_request};
use crate::documents::{compact, text};
use crate::objects::timestamp;
use crate::versions::Target;
use commands::blobs::config::ConfigKind;
use engine::blob_version::{Lock, RetentionMode};
use s3s::dto::{
    DefaultRetention, GetObjectLegalHoldInput, GetObjectLegalHoldOutput, GetObjectLockConfigurationInput,
    GetObjectLockConfigurationOutput, GetObjectRetentionInput, GetObjectRetentionOutput, ObjectLockConfiguration,
    ObjectLockEnabled, ObjectLockLegalHold, ObjectLockLegalHoldStatus, ObjectLockRetention, ObjectLockRetentionMode,
    ObjectLockRule, PutObjectLegalHoldInput, PutObjectLegalHoldOutput, PutObjectLockConfigurationInput,
    PutObjectLockConfigurationOutput, PutObjectRetentionInput, PutObjectRetentionOutput, Timestamp, TimestampFormat,
};
use s3s::{S3ErrorCode, S3Request, S3Response, S3Result, s3_error};
use serde_json::json;
use wire::value::Value;

/// The lock that the headers of a write ask for.
#[derive(Clone, Default)]
pub struct RequestedLock {
    pub mode: Option<String>,
    pub until: Option<Timestamp>,
    pub hold: Option<String>,
}

impl RequestedLock {
    /// Adds the options to a command that stores an object.
    ///
    /// # Errors
    /// A value is invalid or missing.
    pub fn put(&self, args: &mut ArgsBuilder) -> S3Result<()> {
        match (self.mode.as_deref(), &self.until) {
            (None, None) => {}
            (Some(mode), Some(until)) if is_mode(mode) => _ = args.add("RETAIN").add(mode).add(ms_text(until)),
            _ => return Err(s3_error!(InvalidArgument, "a retention needs a date, and GOVERNANCE or COMPLIANCE")),
        }
        match self.hold.as_deref() {
            // Clients also send this to buckets without object lock.
            None | Some("OFF") => {}
            Some("ON") => _ = args.add("HOLD").add("ON"),
            Some(_) => return Err(s3_error!(InvalidArgument, "a legal hold is ON or OFF")),
        }
        Ok(())
    }
}

fn is_mode(name: &str) -> bool {
    RetentionMode::named(name.as_bytes()).is_some()
}

/// A time as commands take it. They refuse 0.
fn ms_text(time: &Timestamp) -> String {
    let mut text = Vec::new();
    _ = time.format(TimestampFormat::EpochSeconds, &mut text);
    format!("{:.0}", String::from_utf8_lossy(&text).parse::<f64>().map_or(0.0, |seconds| seconds * 1000.0))
}

/// The state of a legal hold.
pub fn hold_status(is_on: bool) -> ObjectLockLegalHoldStatus {
    ObjectLockLegalHoldStatus::from_static(if is_on { "ON" } else { "OFF" })
}

impl Api {
    /// Runs DELVERSION or RETAIN. If that is refused and the request asks for it, tries again with BLOB BYPASS.
    pub(super) async fn run_or_bypass(&self, bucket: &str, args: &ArgsBuilder, bypasses: bool) -> S3Result<Value> {
        let mut args = args.slices();
        match self.run(RequiredAccess::Owner(bucket), &args).await {
            Err(error) if bypasses && *error.code() == S3ErrorCode::AccessDenied => {
                let subcommand = std::mem::replace(&mut args[1], b"BYPASS");
                args.insert(4, subcommand);
                self.run(RequiredAccess::Owner(bucket), &args).await
            }
            done => done,
        }
    }

    /// Removes the parts of an object's lock that the requester could not read with their own operations.
    pub(super) async fn hide_forbidden_lock(&self, target: Target<'_>, lock: &mut Lock) -> S3Result<()> {
        if lock.retention.is_some() && !Box::pin(self.may_read_as("GetObjectRetention", target)).await? {
            lock.retention = None;
        }
        if lock.hold.is_some() && !Box::pin(self.may_read_as("GetObjectLegalHold", target)).await? {
            lock.hold = None;
        }
        Ok(())
    }

    async fn lock_of(&self, bucket: &str, key: &str, version: Option<&str>) -> S3Result<Lock> {
        let blob = self.open(self.target(bucket, key, version).await?).await?;
        if !self.known_settings(bucket).await?.contains_key(ConfigKind::ObjectLock.row()) {
            return Err(s3_error!(InvalidRequest, "the bucket does not have object lock"));
        }
        Ok(blob.version.lock)
    }

    /// What a request that changes a lock is about.
    async fn lock_target<'r>(&self, bucket: &'r str, key: &'r str, version: Option<&'r str>) -> S3Result<Target<'r>> {
        self.ensure_versions_available()?;
        self.target(bucket, key, version).await
    }
}

pub async fn configuration(
    api: &Api,
    request: S3Request<GetObjectLockConfigurationInput>,
) -> S3Result<S3Response<GetObjectLockConfigurationOutput>> {
    let Some(document) = api.public_document(&request.input.bucket, ConfigKind::ObjectLock).await? else {
        return Err(s3_error!(ObjectLockConfigurationNotFoundError, "the bucket does not have object lock"));
    };
    let document: serde_json::Value = serde_json::from_str(&document).unwrap_or_default();
    let rule = document["Rule"].get("DefaultRetention").map(|default| {
        let [days, years] = ["Days", "Years"].map(|name| default[name].as_i64().map(|count| count as i32));
        ObjectLockRule {
            default_retention: Some(DefaultRetention { days, mode: text(&default["Mode"]).map(Into::into), years }),
        }
    });
    let object_lock_enabled = Some(ObjectLockEnabled::from_static(ObjectLockEnabled::ENABLED));
    let object_lock_configuration = Some(ObjectLockConfiguration { object_lock_enabled, rule });
    Ok(S3Response::new(GetObjectLockConfigurationOutput { object_lock_configuration }))
}

fn rule_json(rule: ObjectLockRule) -> S3Result<serde_json::Value> {
    let DefaultRetention { days, mode, years } = rule.default_retention.unwrap_or_default();
    let mode = mode.as_ref().map(ObjectLockRetentionMode::as_str).filter(|mode| is_mode(mode));
    match days.xor(years).filter(|_| mode.is_some()) {
        None => {
            Err(s3_error!(MalformedXML, "DefaultRetention needs GOVERNANCE or COMPLIANCE, and either Days or Years"))
        }
        Some(..=0) => Err(bad_request("InvalidRetentionPeriod", "the default retention must be positive")),
        Some(_) => Ok(json!({"DefaultRetention": {"Mode": mode, "Days": days, "Years": years}})),
    }
}

pub async fn put_configuration(
    api: &Api,
    request: S3Request<PutObjectLockConfigurationInput>,
) -> S3Result<S3Response<PutObjectLockConfigurationOutput>> {
    api.ensure_versions_available()?;
    let ObjectLockConfiguration { object_lock_enabled, rule } =
        request.input.object_lock_configuration.unwrap_or_default();
    if object_lock_enabled.is_none_or(|state| state.as_str() != ObjectLockEnabled::ENABLED) {
        return Err(s3_error!(MalformedXML, "ObjectLockEnabled must be Enabled"));
    }
    let document = json!({"ObjectLockEnabled": "Enabled", "Rule": rule.map(rule_json).transpose()?});
    api.set_document(&request.input.bucket, ConfigKind::ObjectLock, &compact(document)).await?;
    Ok(S3Response::new(PutObjectLockConfigurationOutput::default()))
}

pub async fn retention(
    api: &Api,
    request: S3Request<GetObjectRetentionInput>,
) -> S3Result<S3Response<GetObjectRetentionOutput>> {
    let input = request.input;
    let Some(stored) = api.lock_of(&input.bucket, &input.key, input.version_id.as_deref()).await?.retention else {
        return Err(s3_error!(NoSuchObjectLockConfiguration, "the version has no retention"));
    };
    let mode = Some(ObjectLockRetentionMode::from_static(stored.mode.name()));
    let retention = Some(ObjectLockRetention { mode, retain_until_date: Some(timestamp(stored.until.0)) });
    Ok(S3Response::new(GetObjectRetentionOutput { retention }))
}

/// An empty retention removes the stored one.
pub async fn put_retention(
    api: &Api,
    request: S3Request<PutObjectRetentionInput>,
) -> S3Result<S3Response<PutObjectRetentionOutput>> {
    let input = request.input;
    let target = api.lock_target(&input.bucket, &input.key, input.version_id.as_deref()).await?;
    let ObjectLockRetention { mode, retain_until_date } = input.retention.unwrap_or_default();
    let args = match (mode.as_ref().map(ObjectLockRetentionMode::as_str), &retain_until_date) {
        (None | Some(""), None) => target.command("RETAIN", &["NONE"]),
        (Some(mode), Some(until)) if is_mode(mode) => target.command("RETAIN", &[mode, &ms_text(until)]),
        _ => return Err(s3_error!(MalformedXML, "a retention needs a date, and GOVERNANCE or COMPLIANCE")),
    };
    api.run_or_bypass(&input.bucket, &args, input.bypass_governance_retention == Some(true)).await?;
    Ok(S3Response::new(PutObjectRetentionOutput::default()))
}

pub async fn hold(
    api: &Api,
    request: S3Request<GetObjectLegalHoldInput>,
) -> S3Result<S3Response<GetObjectLegalHoldOutput>> {
    let input = request.input;
    let Some(is_on) = api.lock_of(&input.bucket, &input.key, input.version_id.as_deref()).await?.hold else {
        return Err(s3_error!(NoSuchObjectLockConfiguration, "the version has no legal hold"));
    };
    let legal_hold = Some(ObjectLockLegalHold { status: Some(hold_status(is_on)) });
    Ok(S3Response::new(GetObjectLegalHoldOutput { legal_hold }))
}

pub async fn put_hold(
    api: &Api,
    request: S3Request<PutObjectLegalHoldInput>,
) -> S3Result<S3Response<PutObjectLegalHoldOutput>> {
    let input = request.input;
    let target = api.lock_target(&input.bucket, &input.key, input.version_id.as_deref()).await?;
    let status = input.legal_hold.and_then(|hold| hold.status);
    let Some(status @ ("ON" | "OFF")) = status.as_ref().map(ObjectLockLegalHoldStatus::as_str) else {
        return Err(s3_error!(MalformedXML, "a legal hold is ON or OFF"));
    };
    api.run(RequiredAccess::Owner(&input.bucket), &target.command("HOLD", &[status]).slices()).await?;
    Ok(S3Response::new(PutObjectLegalHoldOutput::default()))
}
