//! Removing objects, one or many, each on conditions.

use crate::access::Need;
use crate::api::{Api, Words};
use crate::objects::{ensure_version, is, put_conditions, timestamp};
use crate::properties::http_date;
use s3s::dto::{
    DeleteObjectInput, DeleteObjectOutput, DeleteObjectsInput, DeleteObjectsOutput, DeletedObject, ETagCondition,
    Error, Timestamp,
};
use s3s::{S3ErrorCode, S3Request, S3Response, S3Result, s3_error};

/// Most objects that one request removes, as in S3.
const REMOVED_MAX: usize = 1000;

/// What a client knows about the object that it wants to remove.
struct Known {
    version: Option<String>,
    etag: Option<ETagCondition>,
    bytes: Option<i64>,
    modified: Option<Timestamp>,
}

/// Removes an object. That there is none is no error: then there is nothing that could be another one.
async fn remove(api: &Api, bucket: &str, key: &str, known: &Known) -> S3Result<()> {
    ensure_version(known.version.as_deref())?;
    let mut words = Words::blob("DEL", bucket, key);
    if known.bytes.is_some() || known.modified.is_some() {
        api.authorize(Need::Write(bucket), &words.slices()).await?;
        let found = match api.open(bucket, key).await {
            Err(error) if *error.code() == S3ErrorCode::NoSuchKey => return Ok(()),
            found => found?,
        };
        let modified = http_date(&timestamp(found.modified_ms));
        let fits = known.etag.as_ref().is_none_or(|etag| is(etag, &found))
            && known.bytes.is_none_or(|bytes| bytes == found.bytes as i64)
            && known.modified.as_ref().is_none_or(|time| http_date(time) == modified);
        if !fits {
            return Err(s3_error!(PreconditionFailed));
        }
        // It must still be the one that was looked at.
        words.add("IFMATCH").add(found.etag.trim_matches('"'));
    } else {
        put_conditions(&mut words, known.etag.as_ref(), None);
    }
    match api.run(Need::Write(bucket), &words.slices()).await {
        Err(error) if *error.code() == S3ErrorCode::PreconditionFailed => match api.unfit(bucket, key, error).await {
            absent if *absent.code() == S3ErrorCode::NoSuchKey => Ok(()),
            error => Err(error),
        },
        removed => removed.map(drop),
    }
}

pub async fn one(api: &Api, request: S3Request<DeleteObjectInput>) -> S3Result<S3Response<DeleteObjectOutput>> {
    let input = request.input;
    let known = Known {
        version: input.version_id,
        etag: input.if_match,
        bytes: input.if_match_size,
        modified: input.if_match_last_modified_time,
    };
    remove(api, &input.bucket, &input.key, &known).await?;
    Ok(S3Response::with_status(DeleteObjectOutput::default(), hyper::StatusCode::NO_CONTENT))
}

pub async fn several(api: &Api, request: S3Request<DeleteObjectsInput>) -> S3Result<S3Response<DeleteObjectsOutput>> {
    let DeleteObjectsInput { bucket, delete, .. } = request.input;
    if REMOVED_MAX < delete.objects.len() {
        return Err(s3_error!(MalformedXML, "a request removes at most {REMOVED_MAX} objects"));
    }
    let (mut deleted, mut errors) = (Vec::new(), Vec::new());
    for object in delete.objects {
        let condition = |etag: s3s::dto::ETag| match etag.value() {
            "*" => ETagCondition::Any,
            _ => ETagCondition::ETag(etag),
        };
        let known = Known {
            version: object.version_id.clone(),
            etag: object.e_tag.map(condition),
            bytes: object.size,
            modified: object.last_modified_time,
        };
        match remove(api, &bucket, &object.key, &known).await {
            Ok(()) => {
                deleted.push(DeletedObject {
                    key: Some(object.key),
                    version_id: object.version_id,
                    ..Default::default()
                });
            }
            Err(error) if *error.code() == S3ErrorCode::NoSuchBucket => return Err(error),
            Err(error) => errors.push(Error {
                code: Some(error.code().as_str().to_owned()),
                key: Some(object.key),
                message: error.message().map(str::to_owned),
                version_id: object.version_id,
            }),
        }
    }
    let deleted = Some(deleted).filter(|_| !delete.quiet.unwrap_or_default());
    Ok(S3Response::new(DeleteObjectsOutput { deleted, errors: Some(errors), request_charged: None }))
}
