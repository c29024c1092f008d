//! `CopyObject` and `UploadPartCopy`.
//!
//! The bytes of large objects are not copied: both objects link to the same files. A range that does not cover whole
//! files is read and written again.
//!
//! Only the leader that has made a link may name it. So if the leader changes before that, the copy begins again.

use crate::access::RequiredAccess;
use crate::api::{Api, ArgsBuilder};
use crate::checksums::{Algorithm, BodyHasher, ExpectedChecksums, StoredChecksum};
use crate::errors::{WithDetail, precondition_failed};
use crate::objects::{ATTEMPTS_MAX, NamingError, parts_count, put_conditions, set_checksum, strong_etag, timestamp};
use crate::properties::{Properties, checksum_of, properties};
use crate::receive::{requested_algorithm, write_error};
use crate::uploads::{Part, put_part};
use crate::versions::{Target, Written};
use s3s::dto::{
    CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopyPartResult, CopySource, ETagCondition, Timestamp,
    UploadPartCopyInput, UploadPartCopyOutput,
};
use s3s::{S3ErrorCode, S3Request, S3Response, S3Result, s3_error};
use service::blob_io::blob_info::BlobInfo;
use service::blob_io::download::BlobReader;
use service::blob_io::upload::{self, BlobWriter, Checksummer};
use service::blob_io::{ReadError, Unnamed};
use service::tasks::run_blocking;
use std::ops::Range;

async fn source_of<'s>(api: &Api, source: &'s CopySource) -> S3Result<Target<'s>> {
    match source {
        CopySource::Bucket { bucket, key, version_id } => api.target(bucket, key, version_id.as_deref()).await,
        _ => Err(s3_error!(NotImplemented, "a source is a bucket and a key")),
    }
}

/// Opens the source. An error names it instead of the target.
async fn open_source(api: &Api, source: Target<'_>) -> S3Result<BlobInfo> {
    api.open(source).await.map_err(|mut error| {
        if *error.code() == S3ErrorCode::MethodNotAllowed {
            error.set_code(S3ErrorCode::InvalidRequest);
        }
        error.with("BucketName", source.bucket).with("Key", source.key)
    })
}

/// Conditions on the source.
struct Conditions<'i> {
    is: Option<&'i ETagCondition>,
    is_not: Option<&'i ETagCondition>,
    modified_since: Option<&'i Timestamp>,
    unmodified_since: Option<&'i Timestamp>,
}

macro_rules! conditions {
    ($input:expr) => {
        Conditions {
            is: $input.copy_source_if_match.as_ref(),
            is_not: $input.copy_source_if_none_match.as_ref(),
            modified_since: $input.copy_source_if_modified_since.as_ref(),
            unmodified_since: $input.copy_source_if_unmodified_since.as_ref(),
        }
    };
}

impl Conditions<'_> {
    fn check_conditions(&self, blob: &BlobInfo) -> S3Result<()> {
        let is = |wanted: &ETagCondition| {
            wanted.is_any() || wanted.as_etag().is_some_and(|etag| etag.value() == blob.etag.trim_matches('"'))
        };
        let modified = timestamp(blob.modified_ms.div_euclid(1000) * 1000);
        // A condition on the ETag replaces the one on the time (RFC 9110 §13.2.2).
        let modified_since = self.modified_since.filter(|_| self.is_not.is_none());
        let unmodified_since = self.unmodified_since.filter(|_| self.is.is_none());
        let conditions = [
            ("x-amz-copy-source-If-Match", self.is.is_none_or(is)),
            ("x-amz-copy-source-If-None-Match", !self.is_not.is_some_and(is)),
            ("x-amz-copy-source-If-Modified-Since", modified_since.is_none_or(|since| *since < modified)),
            ("x-amz-copy-source-If-Unmodified-Since", unmodified_since.is_none_or(|since| modified <= *since)),
        ];
        conditions.iter().find(|(_, holds)| !holds).map_or(Ok(()), |(header, _)| Err(precondition_failed(header)))
    }
}

/// Links to all files of an object. `None` if it was replaced concurrently.
async fn linked(api: &Api, blob: &BlobInfo) -> S3Result<Option<Vec<Unnamed>>> {
    match api.server.blob_io().link(&blob.blob_files).await {
        Ok(files) => Ok(Some(files)),
        Err(ReadError::Absent(_)) => Ok(None),
        Err(error) => Err(read_error(&error)),
    }
}

/// Maps an error while reading the files of an object.
pub fn read_error(error: &ReadError) -> s3s::S3Error {
    if let ReadError::Io(error) = error {
        return write_error(error);
    }
    tracing::error!(%error, "an object cannot be copied");
    s3_error!(InternalError, "the object cannot be copied; see the server's log")
}

/// Whether an object has a checksum of all its bytes with this algorithm.
fn has_checksum(blob: &BlobInfo, algorithm: Algorithm) -> bool {
    checksum_of(blob).is_some_and(|sum| sum.algorithm == algorithm && !sum.is_composite)
}

/// Opens a range of an object that is in files. `None` if it was replaced concurrently.
async fn reader(api: &Api, blob: &BlobInfo, range: Range<u64>) -> S3Result<Option<BlobReader>> {
    let pins = api.server.blob_io().pin(&blob.blob_files).await;
    match api.server.blob_io().read(pins, blob.blob_files.clone(), range).await {
        Ok(source) => Ok(Some(source)),
        Err(ReadError::Absent(_)) => Ok(None),
        Err(error) => Err(read_error(&error)),
    }
}

/// Reads an object to compute its checksum. `None` if it was replaced concurrently.
async fn compute_checksum(api: &Api, blob: &BlobInfo, algorithm: Algorithm) -> S3Result<Option<StoredChecksum>> {
    let wanted = ExpectedChecksums { algorithm: Some(algorithm), ..ExpectedChecksums::default() };
    let mut sums = BodyHasher::new(&wanted);
    if let Some(body) = &blob.body {
        sums.update(body);
    } else {
        let Some(mut source) = reader(api, blob, 0..blob.bytes).await? else { return Ok(None) };
        while let Some(block) = source.next().await.map_err(|error| read_error(&error))? {
            sums = run_blocking(move || {
                sums.update(&block);
                sums
            })
            .await;
        }
    }
    Ok(sums.check(&wanted, None)?.1)
}

pub async fn object(api: &Api, request: S3Request<CopyObjectInput>) -> S3Result<S3Response<CopyObjectOutput>> {
    let input = request.input;
    let source = source_of(api, &input.copy_source).await?;
    let replaces = input.metadata_directive.as_ref().is_some_and(|directive| directive.as_str() == "REPLACE");
    let replaces_tags = input.tagging_directive.as_ref().is_some_and(|directive| directive.as_str() == "REPLACE");
    let algorithm = requested_algorithm(&request.headers);
    let changes = replaces
        || replaces_tags
        || source.version.is_some()
        || algorithm.is_some()
        || input.storage_class.is_some()
        || input.website_redirect_location.is_some();
    if (source.bucket, source.key) == (&*input.bucket, &*input.key) && !changes {
        return Err(s3_error!(InvalidRequest, "an object is copied to itself only to change what is kept with it"));
    }
    api.ensure_owner(source.bucket, input.expected_source_bucket_owner.as_deref()).await?;
    for _ in 0..ATTEMPTS_MAX {
        let blob = open_source(api, source).await?;
        conditions!(input).check_conditions(&blob)?;
        let copy_source_version_id = api.version_id(source.bucket, &blob).await;
        let (stated, mut kept) = (properties!(input, request.extensions), Properties::of(&blob));
        let tagging = if replaces_tags { stated.tagging.clone() } else { kept.tagging.take() };
        if !replaces_tags && tagging.is_some() {
            api.ensure_tags_not_denied(source).await?;
        }
        let properties = if replaces { stated } else { kept.for_copy(stated) };
        let mut options = ArgsBuilder::default();
        put_conditions(&mut options, input.if_match.as_ref(), input.if_none_match.as_ref());
        Properties { tagging, ..properties }.put(&mut options)?;
        let mut check = ArgsBuilder::blob("CHECK", &input.bucket, &input.key);
        match api.run(RequiredAccess::Write(&input.bucket), &check.append(&options).slices()).await {
            Err(error) if input.if_match.is_some() => {
                return Err(api.precondition_error(&input.bucket, &input.key, error).await);
            }
            checked => checked?,
        };
        let mut sum = checksum_of(&blob);
        if let Some(algorithm) = algorithm.filter(|algorithm| !has_checksum(&blob, *algorithm)) {
            let Some(computed) = compute_checksum(api, &blob, algorithm).await? else { continue };
            sum = Some(computed);
        }
        options.meta(":checksum", sum.as_ref().map(StoredChecksum::text)).add("ETAG").add(blob.etag.trim_matches('"'));
        let Written { etag, version: version_id } = if let Some(body) = &blob.body {
            let mut args = ArgsBuilder::blob("PUT", &input.bucket, &input.key);
            api.write(&input.bucket, args.add(body).append(&options)).await?
        } else {
            let Some(files) = linked(api, &blob).await? else { continue };
            let mut args = ArgsBuilder::blob("COMMIT", &input.bucket, &input.key);
            match api.commit_files(&input.bucket, files, args.append(&options)).await {
                Err(NamingError::Lost(_)) if api.server.has_failover() => continue,
                committed => committed?,
            }
        };
        let mut result = CopyObjectResult {
            e_tag: Some(strong_etag(&etag)),
            last_modified: Some(timestamp(api.server.now().0)),
            ..CopyObjectResult::default()
        };
        set_checksum!(result, &sum);
        return Ok(S3Response::new(CopyObjectOutput {
            copy_object_result: Some(result),
            copy_source_version_id,
            version_id,
            expiration: api.expiration_of_stored(&input.bucket, &input.key).await,
            ..CopyObjectOutput::default()
        }));
    }
    Err(s3_error!(SlowDown, "the source is replaced all the time, or there are too many uploads"))
}

/// The bytes `first-last` that a header names, both included.
fn range_of(text: &str, length: u64) -> S3Result<Range<u64>> {
    let wrong = || s3_error!(InvalidArgument, "the range of a source is bytes=first-last");
    let (first, last) = text.strip_prefix("bytes=").and_then(|range| range.split_once('-')).ok_or_else(wrong)?;
    let (first, last): (u64, u64) = (first.parse().map_err(|_| wrong())?, last.parse().map_err(|_| wrong())?);
    if last < first {
        return Err(wrong());
    }
    if length <= last {
        let error = s3_error!(InvalidRange, "the source has {length} bytes");
        return Err(error.with("RangeRequested", text).with("ActualObjectSize", length));
    }
    Ok(first..last + 1)
}

/// Copies bytes into a new file.
async fn copied(api: &Api, blob: &BlobInfo, range: Range<u64>, algorithm: Option<Algorithm>) -> S3Result<Option<Part>> {
    let wanted = ExpectedChecksums { algorithm, ..ExpectedChecksums::default() };
    let _permit = upload::acquire_upload_permit(&api.verified_user()).await;
    let write_error = |error| write_error(&error);
    let mut receiving = BlobWriter::new(&api.server, BodyHasher::new(&wanted));
    receiving.begin(Some(range.end - range.start)).await.map_err(write_error)?;
    if let Some(body) = &blob.body {
        receiving.take(&body[range.start as usize..range.end as usize]).await.map_err(write_error)?;
    } else {
        let Some(mut source) = reader(api, blob, range).await? else { return Ok(None) };
        while let Some(block) = source.next().await.map_err(|error| read_error(&error))? {
            receiving.take(&block).await.map_err(write_error)?;
        }
    }
    receiving.finish().await.map_err(write_error)?;
    let (files, sums) = receiving.into_parts();
    let (md5, sum) = sums.check(&wanted, None)?;
    Ok(Some(Part { files, md5, sum }))
}

pub async fn part(api: &Api, request: S3Request<UploadPartCopyInput>) -> S3Result<S3Response<UploadPartCopyOutput>> {
    let input = request.input;
    let source = source_of(api, &input.copy_source).await?;
    let algorithm = api.check_part(&input.bucket, &input.key, &input.upload_id, input.part_number).await?;
    api.ensure_owner(source.bucket, input.expected_source_bucket_owner.as_deref()).await?;
    for _ in 0..ATTEMPTS_MAX {
        let blob = open_source(api, source).await?;
        conditions!(input).check_conditions(&blob)?;
        let range = match &input.copy_source_range {
            Some(range) => range_of(range, blob.bytes)?,
            None => 0..blob.bytes,
        };
        // The MD5 is known only for an object that was not a multipart upload.
        let is_whole = range == (0..blob.bytes) && blob.blob_files.len() == 1 && parts_count(&blob).is_none();
        let part =
            if is_whole && blob.etag.len() == 34 && algorithm.is_none_or(|algorithm| has_checksum(&blob, algorithm)) {
                let md5 = blob.etag.trim_matches('"').to_owned();
                linked(api, &blob).await?.map(|files| Part { files, md5, sum: checksum_of(&blob) })
            } else {
                copied(api, &blob, range, algorithm).await?
            };
        let Some(part) = part else { continue };
        let mut result =
            CopyPartResult { last_modified: Some(timestamp(api.server.now().0)), ..CopyPartResult::default() };
        set_checksum!(result, &part.sum);
        let etag = match put_part(api, &input.bucket, &input.key, &input.upload_id, input.part_number, part).await {
            Err(NamingError::Lost(_)) if api.server.has_failover() => continue,
            stored => stored?,
        };
        result.e_tag = Some(strong_etag(&etag));
        let (copy_part_result, copy_source_version_id) = (Some(result), api.version_id(source.bucket, &blob).await);
        return Ok(S3Response::new(UploadPartCopyOutput {
            copy_part_result,
            copy_source_version_id,
            ..Default::default()
        }));
    }
    Err(s3_error!(SlowDown, "the source is replaced all the time, or there are too many uploads"))
}
