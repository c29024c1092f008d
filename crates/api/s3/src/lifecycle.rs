//! Lifecycle rules over S3: converts them between XML and the stored JSON, and writes `x-amz-expiration`.
//!
//! Deliberately not here: what the rules mean ([`commands::blobs::lifecycle`]). Transitions are refused by `options.rs`.

use crate::api::Api;
use crate::documents::{compact, elements, text};
use crate::objects::{TIME_MS_MAX, timestamp};
use crate::properties::http_date;
use base::TimeMs;
use commands::blobs::config::ConfigKind;
use commands::blobs::lifecycle::{Candidate, Lifecycle};
use hyper::header::HeaderValue;
use percent_encoding::utf8_percent_encode;
use s3s::dto::{
    AbortIncompleteMultipartUpload, DeleteBucketLifecycleInput, DeleteBucketLifecycleOutput, ExpirationStatus,
    GetBucketLifecycleConfigurationInput, GetBucketLifecycleConfigurationOutput, LifecycleExpiration, LifecycleRule,
    LifecycleRuleAndOperator, LifecycleRuleFilter, NoncurrentVersionExpiration, PutBucketLifecycleConfigurationInput,
    PutBucketLifecycleConfigurationOutput, Tag, Timestamp, TimestampFormat, TransitionDefaultMinimumObjectSize,
};
use s3s::{S3Request, S3Response, S3Result, s3_error};
use serde_json::{Value, json};
use service::blob_io::blob_info::BlobInfo;
use service::executor::root;
use wire::http::ESCAPED;

/// The setting of a bucket whose minimum size for transitions is not the default. Earlier releases would refuse it in the rules.
const MINIMUM_SIZE_SETTING: &str = "transition-minimum-size";
const VARYING_SIZE: &str = TransitionDefaultMinimumObjectSize::VARIES_BY_STORAGE_CLASS;

fn tag_json(tag: Tag) -> Value {
    json!({"Key": tag.key, "Value": tag.value})
}

fn date_text(date: Timestamp) -> String {
    let mut text = Vec::new();
    // The command refuses an incomplete date.
    _ = date.format(TimestampFormat::DateTime, &mut text);
    String::from_utf8_lossy(&text).into_owned()
}

fn filter_json(filter: LifecycleRuleFilter) -> Value {
    let and = filter.and.map(|and| {
        json!({
            "Prefix": and.prefix,
            "Tags": and.tags.map(|tags| tags.into_iter().map(tag_json).collect::<Vec<_>>()),
            "ObjectSizeGreaterThan": and.object_size_greater_than,
            "ObjectSizeLessThan": and.object_size_less_than,
        })
    });
    json!({
        "Prefix": filter.prefix,
        "Tag": filter.tag.map(tag_json),
        "ObjectSizeGreaterThan": filter.object_size_greater_than,
        "ObjectSizeLessThan": filter.object_size_less_than,
        "And": and,
    })
}

fn rule_json(api: &Api, rule: LifecycleRule) -> S3Result<Value> {
    if ![ExpirationStatus::ENABLED, ExpirationStatus::DISABLED].contains(&rule.status.as_str()) {
        return Err(s3_error!(MalformedXML, "Status must be Enabled or Disabled"));
    }
    let expiration = rule.expiration.map(|when| {
        let date = when.date.map(date_text);
        json!({"Days": when.days, "Date": date, "ExpiredObjectDeleteMarker": when.expired_object_delete_marker})
    });
    let noncurrent = rule.noncurrent_version_expiration.map(
        |when| json!({"NoncurrentDays": when.noncurrent_days, "NewerNoncurrentVersions": when.newer_noncurrent_versions}),
    );
    let abort = rule.abort_incomplete_multipart_upload;
    Ok(json!({
        "ID": api.rule_id(rule.id),
        "Status": rule.status.as_str(),
        "Prefix": rule.prefix,
        "Filter": rule.filter.map(filter_json),
        "Expiration": expiration,
        "NoncurrentVersionExpiration": noncurrent,
        "AbortIncompleteMultipartUpload": abort.map(|when| json!({"DaysAfterInitiation": when.days_after_initiation})),
    }))
}

fn days(value: &Value) -> Option<i32> {
    value.as_i64().and_then(|days| days.try_into().ok())
}

fn tag_of(tag: &Value) -> Tag {
    Tag { key: text(&tag["Key"]), value: text(&tag["Value"]) }
}

fn filter_of(filter: &Value) -> LifecycleRuleFilter {
    LifecycleRuleFilter {
        and: filter.get("And").map(|and| LifecycleRuleAndOperator {
            object_size_greater_than: and["ObjectSizeGreaterThan"].as_i64(),
            object_size_less_than: and["ObjectSizeLessThan"].as_i64(),
            prefix: text(&and["Prefix"]),
            tags: and.get("Tags").map(|tags| elements(tags).iter().map(tag_of).collect()),
        }),
        object_size_greater_than: filter["ObjectSizeGreaterThan"].as_i64(),
        object_size_less_than: filter["ObjectSizeLessThan"].as_i64(),
        prefix: text(&filter["Prefix"]),
        tag: filter.get("Tag").map(tag_of),
    }
}

fn rule_of(rule: &Value) -> LifecycleRule {
    let abort =
        |when: &Value| AbortIncompleteMultipartUpload { days_after_initiation: days(&when["DaysAfterInitiation"]) };
    LifecycleRule {
        abort_incomplete_multipart_upload: rule.get("AbortIncompleteMultipartUpload").map(abort),
        expiration: rule.get("Expiration").map(|when| LifecycleExpiration {
            date: when["Date"].as_str().and_then(Lifecycle::date_of).map(|date| timestamp(date.0)),
            days: days(&when["Days"]),
            expired_object_delete_marker: when["ExpiredObjectDeleteMarker"].as_bool(),
        }),
        filter: rule.get("Filter").map(filter_of),
        id: text(&rule["ID"]),
        noncurrent_version_expiration: rule.get("NoncurrentVersionExpiration").map(|when| {
            NoncurrentVersionExpiration {
                newer_noncurrent_versions: days(&when["NewerNoncurrentVersions"]),
                noncurrent_days: days(&when["NoncurrentDays"]),
            }
        }),
        noncurrent_version_transitions: None,
        prefix: text(&rule["Prefix"]),
        status: text(&rule["Status"]).unwrap_or_default().into(),
        transitions: None,
    }
}

impl Api {
    /// The value of `x-amz-expiration` for an object, if a rule applies to it.
    pub(super) async fn expiration(&self, bucket: &str, key: &str, blob: &BlobInfo) -> Option<String> {
        let settings = self.known_settings(bucket).await.ok().filter(|_| blob.version.is_current())?;
        let rules = Lifecycle::stored(settings.get(ConfigKind::Lifecycle.row())?.as_bytes()).ok()?;
        let (tags, modified) = (blob.property("tags").unwrap_or_default(), TimeMs(blob.modified_ms));
        let blob = Candidate { name: key.as_bytes(), bytes: blob.bytes, modified, tags: tags.as_bytes() };
        let expiry = rules.expiry(blob, service::blob_io::day_ms(&self.server));
        let (time, id) = expiry.filter(|(time, _)| time.0 <= TIME_MS_MAX)?;
        let (date, id) = (http_date(&timestamp(time.0)), utf8_percent_encode(id, ESCAPED));
        Some(format!("expiry-date=\"{date}\", rule-id=\"{id}\""))
    }

    /// As [`Api::expiration`], for an object that the request has stored.
    pub(super) async fn expiration_of_stored(&self, bucket: &str, key: &str) -> Option<String> {
        self.known_settings(bucket).await.ok()?.get(ConfigKind::Lifecycle.row())?;
        let reply = self.call_as(root(), &[b"BLOB", b"OPEN", bucket.as_bytes(), key.as_bytes()]).await.ok()?;
        self.expiration(bucket, key, &BlobInfo::of(&reply)).await
    }
}

/// The minimum size for transitions. It has no effect here, but Terraform waits until a bucket reports the one that it has set.
fn minimum_size(varies: bool) -> TransitionDefaultMinimumObjectSize {
    TransitionDefaultMinimumObjectSize::from_static(if varies {
        VARYING_SIZE
    } else {
        TransitionDefaultMinimumObjectSize::ALL_STORAGE_CLASSES_128K
    })
}

async fn has_varying_size(api: &Api, bucket: &str) -> S3Result<bool> {
    Ok(api.settings(bucket).await?.get(MINIMUM_SIZE_SETTING).is_some_and(|size| size == VARYING_SIZE))
}

pub async fn get(
    api: &Api,
    request: S3Request<GetBucketLifecycleConfigurationInput>,
) -> S3Result<S3Response<GetBucketLifecycleConfigurationOutput>> {
    let Some(document) = api.parsed_document(&request.input.bucket, ConfigKind::Lifecycle).await? else {
        return Err(s3_error!(NoSuchLifecycleConfiguration, "the bucket has no lifecycle rules"));
    };
    let rules = Some(elements(&document["Rules"]).iter().map(rule_of).collect());
    let size = minimum_size(has_varying_size(api, &request.input.bucket).await?);
    let mut response = S3Response::new(GetBucketLifecycleConfigurationOutput { rules, ..Default::default() });
    let size = HeaderValue::from_str(size.as_str()).expect("it is one of two names");
    response.headers.insert(s3s::header::X_AMZ_TRANSITION_DEFAULT_MINIMUM_OBJECT_SIZE, size);
    Ok(response)
}

pub async fn put(
    api: &Api,
    request: S3Request<PutBucketLifecycleConfigurationInput>,
) -> S3Result<S3Response<PutBucketLifecycleConfigurationOutput>> {
    let input = request.input;
    let rules = input.lifecycle_configuration.ok_or_else(|| s3_error!(MalformedXML, "the request has no rules"))?.rules;
    let rules = rules.into_iter().map(|rule| rule_json(api, rule)).collect::<S3Result<Vec<_>>>()?;
    api.set_document(&input.bucket, ConfigKind::Lifecycle, &compact(json!({"Rules": rules}))).await?;
    let varies = input.transition_default_minimum_object_size.is_some_and(|size| size.as_str() == VARYING_SIZE);
    if varies != has_varying_size(api, &input.bucket).await? {
        let value = if varies { VARYING_SIZE } else { "" };
        // The permission to store the rules covers this setting.
        let args = ["BLOB", "SET", &input.bucket, MINIMUM_SIZE_SETTING, value].map(str::as_bytes);
        api.call_as(root(), &args).await?;
    }
    let transition_default_minimum_object_size = Some(minimum_size(varies));
    Ok(S3Response::new(PutBucketLifecycleConfigurationOutput { transition_default_minimum_object_size }))
}

pub async fn delete(
    api: &Api,
    request: S3Request<DeleteBucketLifecycleInput>,
) -> S3Result<S3Response<DeleteBucketLifecycleOutput>> {
    api.delete_document(&request.input.bucket, ConfigKind::Lifecycle).await?;
    Ok(S3Response::new(DeleteBucketLifecycleOutput::default()))
}
