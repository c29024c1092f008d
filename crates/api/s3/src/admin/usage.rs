//! `mc admin info`, `mc quota`, and the sizes that `mc stat` shows.
//!
//! Deliberately not here: drives and erasure sets, which Larder does not have.

use super::request::{AdminRequest, INVALID, now};
use crate::api::bad_request;
use crate::listing::text;
use s3s::S3Result;
use serde_json::{Map, Value as Json, json};
use service::executor::root;
use wire::value::Value;

const QUOTA_KIND: &str = "bucket-bytes";

/// The size of a bucket.
struct Usage {
    name: String,
    object_count: i64,
    bytes: i64,
}

async fn usages(request: &AdminRequest<'_>) -> S3Result<Vec<Usage>> {
    let mut all = Vec::new();
    for name in request.api.call_as(root(), &[b"BLOB", b"BUCKETS"]).await?.elements().iter().map(text) {
        // A bucket that was deleted meanwhile is left out.
        let Ok(stat) = request.api.call_as(root(), &[b"BLOB", b"STAT", name.as_bytes()]).await else { continue };
        let number = |field| stat.field(field).map_or(0, Value::integer);
        all.push(Usage { object_count: number("blobs"), bytes: number("bytes"), name });
    }
    Ok(all)
}

/// The number of objects, and their size.
fn totals(usages: &[Usage]) -> (i64, i64) {
    (usages.iter().map(|one| one.object_count).sum(), usages.iter().map(|one| one.bytes).sum())
}

/// Describes the data, and the node that answers.
pub(super) async fn info(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let usages = usages(request).await?;
    let (object_count, bytes) = totals(&usages);
    let server = json!({
        "state": "online",
        "endpoint": request.host,
        "uptime": request.api.server.statistics.uptime_seconds() as u64,
        "version": concat!("larder-", env!("CARGO_PKG_VERSION")),
    });
    let info = json!({
        "mode": "online",
        "buckets": {"count": usages.len()},
        "objects": {"count": object_count},
        "usage": {"size": bytes},
        "backend": {"backendType": "FS"},
        "servers": [server],
    });
    Ok(info.to_string().into_bytes())
}

pub(super) async fn data_usage(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let usages = usages(request).await?;
    let (object_count, bytes) = totals(&usages);
    let describe = |one: &Usage| (one.name.clone(), json!({"objectsCount": one.object_count, "size": one.bytes}));
    let usage = json!({
        "lastUpdate": now(),
        "bucketsCount": usages.len(),
        "objectsCount": object_count,
        "objectsTotalSize": bytes,
        "bucketsUsageInfo": usages.iter().map(describe).collect::<Map<_, _>>(),
    });
    Ok(usage.to_string().into_bytes())
}

/// The bucket that a request names, which must exist.
async fn bucket<'r>(request: &'r AdminRequest<'_>) -> S3Result<&'r str> {
    let bucket = request.parameter("bucket")?;
    request.api.settings(bucket).await.map(|_| bucket)
}

pub(super) async fn quota(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let (bucket, quotas) = (bucket(request).await?, request.api.call_as(root(), &[b"QUOTA", b"LIST"]).await?);
    let has =
        |quota: &Value, field, wanted: &str| quota.field(field).and_then(Value::as_bytes) == Some(wanted.as_bytes());
    let own = quotas.elements().iter().find(|quota| has(quota, "kind", QUOTA_KIND) && has(quota, "name", bucket));
    let quota = match own.and_then(|quota| quota.field("limit")).map(Value::integer) {
        Some(bytes) => json!({"quota": bytes, "size": bytes, "quotatype": "hard"}),
        None => json!({"quota": 0, "size": 0}),
    };
    Ok(quota.to_string().into_bytes())
}

/// A size of 0 removes the quota.
pub(super) async fn set_quota(request: &AdminRequest<'_>) -> S3Result<Vec<u8>> {
    let bucket = bucket(request).await?;
    let quota: Json =
        serde_json::from_slice(&request.body).map_err(|_| bad_request(INVALID, "the quota is not JSON"))?;
    let number = |name| match &quota[name] {
        Json::Null => Ok(0),
        value => value.as_u64().ok_or_else(|| bad_request(INVALID, format!("{name} must be a number of bytes"))),
    };
    if !matches!(quota["quotatype"].as_str(), None | Some("" | "hard"))
        || 0 < number("rate")?
        || 0 < number("requests")?
    {
        return Err(bad_request(INVALID, "a bucket can have only a hard quota on its size"));
    }
    // Earlier clients call the size `quota`.
    match [number("size")?, number("quota")?].into_iter().find(|bytes| *bytes != 0) {
        Some(bytes) => request.run(&["QUOTA", "SET", QUOTA_KIND, bucket, &bytes.to_string()]).await,
        None => request.run(&["QUOTA", "DEL", QUOTA_KIND, bucket]).await,
    }
}
