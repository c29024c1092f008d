//! `DeleteObject` and `DeleteObjects`, with their conditions.

use crate::access::RequiredAccess;
use crate::api::{Api, ArgsBuilder};
use crate::listing::text;
use crate::objects::{etag_matches, put_conditions, timestamp};
use crate::properties::http_date;
use crate::purge::{self, CONCURRENT_MAX};
use crate::versions::{Target, is_absence};
use crate::workarounds::echoed;
use engine::blob_version::VersionId;
use futures_util::future::join_all;
use s3s::dto::{
    DeleteObjectInput, DeleteObjectOutput, DeleteObjectsInput, DeleteObjectsOutput, DeletedObject, ETagCondition,
    Error, ObjectIdentifier, Timestamp,
};
use s3s::{S3ErrorCode, S3Request, S3Response, S3Result, s3_error};

/// Maximum objects that one request deletes, as in S3.
const REMOVED_MAX: usize = 1000;

/// The conditions under which an object is deleted.
struct DeleteConditions {
    version: Option<String>,
    etag: Option<ETagCondition>,
    bytes: Option<i64>,
    modified: Option<Timestamp>,
    /// The request asks to override a retention in governance mode.
    bypasses: bool,
}

impl DeleteConditions {
    /// Whether they describe one object, which a delete marker never is.
    fn are_specific(&self) -> bool {
        self.bytes.is_some() || self.modified.is_some() || self.etag.as_ref().is_some_and(|etag| !etag.is_any())
    }
}

/// Deletes an object or a version. A missing one is an error only with `If-Match: *`, which asks whether it exists. Returns the ID
/// of the delete marker that was added or destroyed.
async fn remove(api: &Api, bucket: &str, key: &str, conditions: &DeleteConditions) -> S3Result<Option<String>> {
    let target = api.target(bucket, key, conditions.version.as_deref()).await?;
    let must_exist = target.version.is_none() && conditions.etag.as_ref().is_some_and(ETagCondition::is_any);
    let error = match try_remove(api, target, conditions).await {
        // A client that may only delete gets this answer, too.
        Err(error) if *error.code() == S3ErrorCode::PreconditionFailed && must_exist && !conditions.are_specific() => {
            return Err(if api.latest_marker(bucket, key).await.is_some() { error } else { s3_error!(NoSuchKey) });
        }
        Err(error) if *error.code() == S3ErrorCode::PreconditionFailed => api.open(target).await.err().unwrap_or(error),
        Err(error) if conditions.are_specific() && is_absence(&error) => error,
        done => return done,
    };
    let is_marker = match error.code() {
        S3ErrorCode::NoSuchKey => api.latest_marker(bucket, key).await.is_some(),
        S3ErrorCode::NoSuchVersion => false,
        S3ErrorCode::MethodNotAllowed => return Err(s3_error!(PreconditionFailed)),
        _ => return Err(error),
    };
    match (is_marker && conditions.are_specific(), must_exist) {
        (true, _) => Err(s3_error!(PreconditionFailed)),
        (false, true) => Err(error),
        (false, false) => Ok(None),
    }
}

async fn try_remove(api: &Api, target: Target<'_>, conditions: &DeleteConditions) -> S3Result<Option<String>> {
    let Target { bucket, key, version } = target;
    let mut args = ArgsBuilder::blob(if version.is_some() { "DELVERSION" } else { "DEL" }, bucket, key);
    // No canned ACL lets others destroy a version.
    let need = version.map_or(RequiredAccess::Write(bucket), |id| {
        args.add(id);
        RequiredAccess::Owner(bucket)
    });
    if conditions.bytes.is_some() || conditions.modified.is_some() {
        api.authorize(need, &args.slices()).await?;
        let found = api.open(target).await?;
        let modified = http_date(&timestamp(found.modified_ms));
        let matches = conditions.etag.as_ref().is_none_or(|etag| etag_matches(etag, &found))
            && conditions.bytes.is_none_or(|bytes| bytes == found.bytes as i64)
            && conditions.modified.as_ref().is_none_or(|time| http_date(time) == modified);
        if !matches {
            return Err(s3_error!(PreconditionFailed));
        }
        // The object must not have changed since the check.
        args.add("IFMATCH").add(found.etag.trim_matches('"'));
    } else {
        put_conditions(&mut args, conditions.etag.as_ref(), None);
    }
    if let Some(id) = version {
        let destroyed = api.run_or_bypass(bucket, &args, conditions.bypasses).await?;
        return Ok((destroyed.as_bytes() == Some(b"marker")).then(|| id.to_owned()));
    }
    api.ask_for_version(bucket, &mut args).await;
    let reply = api.run(need, &args.slices()).await?;
    Ok(reply.elements().get(1).filter(|id| id.as_bytes().is_some()).map(text))
}

pub async fn delete_object(
    api: &Api,
    request: S3Request<DeleteObjectInput>,
) -> S3Result<S3Response<DeleteObjectOutput>> {
    let input = request.input;
    let conditions = DeleteConditions {
        version: input.version_id,
        etag: input.if_match,
        bytes: input.if_match_size,
        modified: input.if_match_last_modified_time,
        bypasses: input.bypass_governance_retention == Some(true),
    };
    // With a version or a condition, the request is about one object.
    let is_general = conditions.version.is_none() && conditions.etag.is_none() && !conditions.are_specific();
    let marker = if purge::is_requested(&request.headers)? && is_general {
        Box::pin(api.purge_name(&input.bucket, &input.key)).await.map(|()| None)?
    } else {
        remove(api, &input.bucket, &input.key, &conditions).await?
    };
    let delete_marker = marker.is_some().then_some(true);
    let version_id = marker.or(conditions.version).filter(|id| VersionId::parse(id.as_bytes()).is_some());
    let output = DeleteObjectOutput { delete_marker, version_id, request_charged: None };
    Ok(S3Response::with_status(output, hyper::StatusCode::NO_CONTENT))
}

pub async fn delete_objects(
    api: &Api,
    request: S3Request<DeleteObjectsInput>,
) -> S3Result<S3Response<DeleteObjectsOutput>> {
    api.pipelined(delete_each(api, request.input)).await
}

async fn remove_listed(api: &Api, bucket: &str, object: &ObjectIdentifier, bypasses: bool) -> S3Result<Option<String>> {
    let condition = |etag: s3s::dto::ETag| match etag.value() {
        "*" => ETagCondition::Any,
        _ => ETagCondition::ETag(etag),
    };
    let conditions = DeleteConditions {
        version: object.version_id.clone(),
        etag: object.e_tag.clone().map(condition),
        bytes: object.size,
        modified: object.last_modified_time.clone(),
        bypasses,
    };
    remove(api, bucket, &object.key, &conditions).await
}

async fn delete_each(api: &Api, input: DeleteObjectsInput) -> S3Result<S3Response<DeleteObjectsOutput>> {
    let DeleteObjectsInput { bucket, delete, bypass_governance_retention, .. } = input;
    let bypasses = bypass_governance_retention == Some(true);
    if REMOVED_MAX < delete.objects.len() {
        return Err(s3_error!(MalformedXML, "a request removes at most {REMOVED_MAX} objects"));
    }
    let (mut deleted, mut errors) = (Vec::new(), Vec::new());
    let mut results = Vec::new();
    for group in delete.objects.chunks(if api.calls_leader { CONCURRENT_MAX } else { 1 }) {
        results.extend(join_all(group.iter().map(|object| remove_listed(api, &bucket, object, bypasses))).await);
    }
    for (object, result) in delete.objects.into_iter().zip(results) {
        match result {
            Ok(marker) => {
                deleted.push(DeletedObject {
                    key: Some(echoed(&object.key)),
                    version_id: object.version_id,
                    delete_marker: marker.is_some().then_some(true),
                    delete_marker_version_id: marker,
                });
            }
            Err(error) if *error.code() == S3ErrorCode::NoSuchBucket => return Err(error),
            Err(error) => errors.push(Error {
                code: Some(error.code().as_str().to_owned()),
                key: Some(echoed(&object.key)),
                message: error.message().map(str::to_owned),
                version_id: object.version_id,
            }),
        }
    }
    let deleted = (!delete.quiet.unwrap_or_default()).then_some(deleted);
    Ok(S3Response::new(DeleteObjectsOutput { deleted, errors: Some(errors), request_charged: None }))
}
