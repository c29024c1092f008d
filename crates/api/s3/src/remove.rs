//! `DeleteObject` and `DeleteObjects`, with their conditions.

use crate::access::RequiredAccess;
use crate::api::{Api, ArgsBuilder};
use crate::objects::{ensure_version, etag_matches, put_conditions, timestamp};
use crate::properties::http_date;
use crate::workarounds::echoed;
use futures_util::future::join_all;
use s3s::dto::{
    DeleteObjectInput, DeleteObjectOutput, DeleteObjectsInput, DeleteObjectsOutput, DeletedObject, ETagCondition,
    Error, ObjectIdentifier, Timestamp,
};
use s3s::{S3ErrorCode, S3Request, S3Response, S3Result, s3_error};

/// Maximum objects that one request deletes, as in S3.
const REMOVED_MAX: usize = 1000;
/// The deletions that share a commit in a cluster.
const CONCURRENT_MAX: usize = 250;

/// The conditions under which an object is deleted.
struct DeleteConditions {
    version: Option<String>,
    etag: Option<ETagCondition>,
    bytes: Option<i64>,
    modified: Option<Timestamp>,
}

/// Deletes an object. A missing object is not an error, whatever the conditions.
async fn remove(api: &Api, bucket: &str, key: &str, conditions: &DeleteConditions) -> S3Result<()> {
    ensure_version(conditions.version.as_deref())?;
    let mut args = ArgsBuilder::blob("DEL", bucket, key);
    if conditions.bytes.is_some() || conditions.modified.is_some() {
        api.authorize(RequiredAccess::Write(bucket), &args.slices()).await?;
        let found = match api.open(bucket, key).await {
            Err(error) if *error.code() == S3ErrorCode::NoSuchKey => return Ok(()),
            found => found?,
        };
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
    match api.run(RequiredAccess::Write(bucket), &args.slices()).await {
        Err(error) if *error.code() == S3ErrorCode::PreconditionFailed => {
            match api.precondition_error(bucket, key, error).await {
                absent if *absent.code() == S3ErrorCode::NoSuchKey => Ok(()),
                error => Err(error),
            }
        }
        removed => removed.map(drop),
    }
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
    };
    remove(api, &input.bucket, &input.key, &conditions).await?;
    Ok(S3Response::with_status(DeleteObjectOutput::default(), hyper::StatusCode::NO_CONTENT))
}

pub async fn delete_objects(
    api: &Api,
    request: S3Request<DeleteObjectsInput>,
) -> S3Result<S3Response<DeleteObjectsOutput>> {
    api.pipelined(delete_each(api, request.input)).await
}

async fn remove_listed(api: &Api, bucket: &str, object: &ObjectIdentifier) -> S3Result<()> {
    let condition = |etag: s3s::dto::ETag| match etag.value() {
        "*" => ETagCondition::Any,
        _ => ETagCondition::ETag(etag),
    };
    let conditions = DeleteConditions {
        version: object.version_id.clone(),
        etag: object.e_tag.clone().map(condition),
        bytes: object.size,
        modified: object.last_modified_time.clone(),
    };
    remove(api, bucket, &object.key, &conditions).await
}

async fn delete_each(api: &Api, input: DeleteObjectsInput) -> S3Result<S3Response<DeleteObjectsOutput>> {
    let DeleteObjectsInput { bucket, delete, .. } = input;
    if REMOVED_MAX < delete.objects.len() {
        return Err(s3_error!(MalformedXML, "a request removes at most {REMOVED_MAX} objects"));
    }
    let (mut deleted, mut errors) = (Vec::new(), Vec::new());
    let mut results = Vec::new();
    for group in delete.objects.chunks(if api.calls_leader { CONCURRENT_MAX } else { 1 }) {
        results.extend(join_all(group.iter().map(|object| remove_listed(api, &bucket, object))).await);
    }
    for (object, result) in delete.objects.into_iter().zip(results) {
        match result {
            Ok(()) => {
                deleted.push(DeletedObject {
                    key: Some(echoed(&object.key)),
                    version_id: object.version_id,
                    ..Default::default()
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
    let deleted = Some(deleted).filter(|_| !delete.quiet.unwrap_or_default());
    Ok(S3Response::new(DeleteObjectsOutput { deleted, errors: Some(errors), request_charged: None }))
}
