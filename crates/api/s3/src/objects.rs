//! Storing and reading objects.
//!
//! ```text
//! PUT   ─► BLOB CHECK ─► body ─► files, synced ─► BLOB COMMIT          (short: body ─► BLOB PUT)
//! GET   ─► BLOB OPEN  ─► files
//! ```
//!
//! Deliberately not here: names and conditions, which the commands check under their lock.

use crate::access::RequiredAccess;
use crate::api::{Api, ArgsBuilder};
use crate::checksums::StoredChecksum;
use crate::errors::{WithDetail, precondition_failed};
use crate::properties::{self, Properties, checksum_of, part_checksum_of, properties};
use crate::receive::{IncomingBody, Reader, Received, Stored, algorithm_of_trailer, expected_checksums};
use crate::send;
use crate::signature::Signing;
use crate::snowball::{self, Snowball};
use crate::utf8_headers;
use crate::versions::{Target, Written};
use crate::withheld::Withheld;
use config::redact::UserData;
use hyper::HeaderMap;
use hyper::header::{ETAG, HeaderName, HeaderValue, IF_RANGE, LAST_MODIFIED};
use s3s::dto::{
    Checksum, ETag, ETagCondition, GetObjectAttributesInput, GetObjectAttributesOutput, GetObjectAttributesParts,
    GetObjectInput, GetObjectOutput, HeadObjectInput, HeadObjectOutput, Metadata, ObjectAttributes, ObjectPart,
    PutObjectInput, PutObjectOutput, Range, StorageClass, Timestamp,
};
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result, s3_error};
use service::blob_io::blob_info::BlobInfo;
use service::blob_io::download::BlobReader;
use service::blob_io::offer::{OFFER_LOST, Offer};
use service::blob_io::{ReadError, Unnamed};
use service::tasks::run_blocking;
use std::time::{Duration, SystemTime};
use wire::value::Value;

/// How often a read is attempted if the object is replaced concurrently.
pub const ATTEMPTS_MAX: usize = 5;

/// Why files got no name.
pub enum NamingError {
    /// No leader took them, so the command has changed nothing.
    Lost(S3Error),
    /// The command has failed, or its outcome is unknown.
    Command(S3Error),
}

impl From<NamingError> for S3Error {
    fn from(error: NamingError) -> S3Error {
        let (NamingError::Lost(error) | NamingError::Command(error)) = error;
        error
    }
}

/// A year after 9999 cannot be written as a date.
pub const TIME_MS_MAX: i64 = 253_402_214_400_000;

/// Converts milliseconds since 1970 to the nearest valid timestamp.
pub fn timestamp(ms: i64) -> Timestamp {
    Timestamp::from(SystemTime::UNIX_EPOCH + Duration::from_millis(ms.clamp(0, TIME_MS_MAX) as u64))
}

/// An ETag without its quotes.
pub fn strong_etag(etag: &str) -> ETag {
    ETag::Strong(etag.trim_matches('"').to_owned())
}

/// Sets the field of an output that belongs to the algorithm of a checksum.
macro_rules! set_checksum {
    ($output:expr, $checksum:expr) => {
        if let Some(checksum) = $checksum {
            use $crate::checksums::Algorithm;
            let value = Some(checksum.value.clone());
            match checksum.algorithm {
                Algorithm::Crc32 => $output.checksum_crc32 = value,
                Algorithm::Crc32c => $output.checksum_crc32c = value,
                Algorithm::Crc64Nvme => $output.checksum_crc64nvme = value,
                Algorithm::Sha1 => $output.checksum_sha1 = value,
                Algorithm::Sha256 => $output.checksum_sha256 = value,
            }
        }
    };
}
pub(super) use set_checksum;

/// Whether a checksum is that of the bytes or that of the parts' checksums.
pub fn checksum_type(checksum: &StoredChecksum) -> s3s::dto::ChecksumType {
    s3s::dto::ChecksumType::from_static(if checksum.is_composite { "COMPOSITE" } else { "FULL_OBJECT" })
}

/// Adds the conditions of a write to its command.
pub fn put_conditions(args: &mut ArgsBuilder, if_match: Option<&ETagCondition>, if_none_match: Option<&ETagCondition>) {
    for (arg, condition) in [("IFMATCH", if_match), ("IFNONEMATCH", if_none_match)] {
        match condition {
            Some(ETagCondition::Any) => _ = args.add(arg).add("*"),
            Some(ETagCondition::ETag(etag)) => _ = args.add(arg).add(etag.value()),
            None => {}
        }
    }
}

impl Api {
    /// Runs BLOB COMMIT for these files. If it is refused, they are removed.
    pub(super) async fn commit_files(
        &self,
        bucket: &str,
        files: Vec<Unnamed>,
        args: &mut ArgsBuilder,
    ) -> Result<Written, NamingError> {
        self.ask_for_version(bucket, args).await;
        Ok(Written::of(&self.name_files(bucket, files, (args, 4), S3ErrorCode::NoSuchUpload).await?))
    }

    /// Runs BLOB PUT, or BLOB COMMIT for a multipart upload.
    pub(super) async fn write(&self, bucket: &str, args: &mut ArgsBuilder) -> S3Result<Written> {
        self.ask_for_version(bucket, args).await;
        Ok(Written::of(&self.run(RequiredAccess::Write(bucket), &args.slices()).await?))
    }

    /// Runs a command that takes the ID of these files as its argument `at`, and fails with `lost` if it does not find them.
    pub(super) async fn name_files(
        &self,
        bucket: &str,
        files: Vec<Unnamed>,
        (args, at): (&ArgsBuilder, usize),
        lost: S3ErrorCode,
    ) -> Result<Value, NamingError> {
        let Some(mut offer) = Offer::new(&self.server, files).await else {
            return Err(NamingError::Lost(s3_error!(SlowDown, "there are too many uploads")));
        };
        let stored = loop {
            let mut args = args.slices();
            args.insert(at, offer.id());
            match self.run(RequiredAccess::Write(bucket), &args).await {
                Err(error) if *error.code() == lost => {}
                stored => break stored.map_err(NamingError::Command),
            }
            if !offer.renew().await {
                break Err(NamingError::Lost(s3_error!(ServiceUnavailable, "{OFFER_LOST}")));
            }
        };
        offer.withdraw().await;
        stored
    }

    /// Stores an object that was received. `options` are the command's arguments after the name and the body.
    pub(super) async fn store(
        &self,
        bucket: &str,
        key: &str,
        received: Received,
        options: &ArgsBuilder,
    ) -> S3Result<Written> {
        let Received { stored, md5, .. } = received;
        match stored {
            Stored::Small(body) => {
                let mut args = ArgsBuilder::blob("PUT", bucket, key);
                args.add(&body).append(options).add("ETAG").add(&md5);
                self.write(bucket, &mut args).await
            }
            Stored::Files(files) => {
                let mut args = ArgsBuilder::blob("COMMIT", bucket, key);
                args.append(options).add("ETAG").add(&md5);
                Ok(self.commit_files(bucket, files, &mut args).await?)
            }
        }
    }
}

/// Stores the body of the request, or else the `file` of a form.
pub async fn put(
    api: &Api,
    request: S3Request<PutObjectInput>,
    file: Option<Reader>,
) -> S3Result<S3Response<PutObjectOutput>> {
    let S3Request { input, headers, trailing_headers, extensions, .. } = request;
    let (mut conditions, mut options) = (ArgsBuilder::default(), ArgsBuilder::default());
    put_conditions(&mut conditions, input.if_match.as_ref(), input.if_none_match.as_ref());
    let (bucket, key, properties) = (&input.bucket, &input.key, properties!(input, extensions));
    let is_snowball = snowball::is_requested(&properties);
    if !is_snowball {
        options.append(&conditions);
    }
    properties.put(&mut options)?;
    // Check permissions and conditions first, so that a refused client need not send the body.
    let mut check = ArgsBuilder::blob("CHECK", bucket, key);
    if let Some(bytes) = input.content_length.filter(|_| !is_snowball) {
        check.add("OFFSET").add(bytes.to_string());
    }
    match api.run(RequiredAccess::Write(bucket), &check.append(&options).slices()).await {
        Err(error) if input.if_match.is_some() => return Err(api.precondition_error(bucket, key, error).await),
        checked => checked?,
    };
    let incoming = IncomingBody {
        wanted: expected_checksums!(input, &headers),
        bytes: input.content_length,
        reader: file.unwrap_or_else(|| Reader::of(input.body)),
        trailers: trailing_headers,
        announced: algorithm_of_trailer(&headers),
    };
    let received = incoming.receive(api, !is_snowball).await?;
    let sum = received.sum.clone();
    let mut output = PutObjectOutput { checksum_type: sum.as_ref().map(checksum_type), ..PutObjectOutput::default() };
    set_checksum!(output, &sum);
    if is_snowball {
        let Stored::Files(files) = received.stored else { unreachable!("an archive is received into files") };
        let snowball = Snowball::new(api, bucket, &conditions, properties, Signing::noted_in(&extensions));
        let unpacked = Box::pin(snowball.unpack(key, &files)).await;
        run_blocking(move || drop(files)).await;
        output.e_tag = Some(strong_etag(&received.md5));
        return unpacked.map(|()| S3Response::new(output));
    }
    options.meta(":checksum", sum.as_ref().map(StoredChecksum::text));
    let Written { etag, version } = api.store(bucket, key, received, &options).await?;
    (output.e_tag, output.version_id) = (Some(strong_etag(&etag)), version);
    output.expiration = api.expiration_of_stored(bucket, key).await;
    Ok(S3Response::new(output))
}

/// The conditions and the range of a GET or HEAD.
struct ReadOptions {
    if_match: Option<ETagCondition>,
    if_none_match: Option<ETagCondition>,
    if_modified_since: Option<Timestamp>,
    if_unmodified_since: Option<Timestamp>,
    part_number: Option<i32>,
    range: Option<Range>,
    if_range: Option<HeaderValue>,
}

macro_rules! read_options {
    ($input:expr, $headers:expr) => {
        ReadOptions {
            if_match: $input.if_match.clone(),
            if_none_match: $input.if_none_match.clone(),
            if_modified_since: $input.if_modified_since.clone(),
            if_unmodified_since: $input.if_unmodified_since.clone(),
            part_number: $input.part_number,
            range: $input.range,
            if_range: $headers.get(IF_RANGE).cloned(),
        }
    };
}

/// Whether the ETag of an object is the one that a condition names.
pub fn etag_matches(condition: &ETagCondition, blob: &BlobInfo) -> bool {
    condition.is_any() || condition.as_etag().is_some_and(|etag| etag.value() == blob.etag.trim_matches('"'))
}

/// Headers that a cache needs with 304.
fn not_modified(blob: &BlobInfo) -> S3Error {
    let (mut headers, mut error) = (HeaderMap::new(), S3Error::new(S3ErrorCode::NotModified));
    for (name, value) in
        [(ETAG, blob.etag.clone()), (LAST_MODIFIED, properties::http_date(&timestamp(blob.modified_ms)))]
    {
        headers.insert(name, utf8_headers::value_of(&value).expect("ETags and dates are text"));
    }
    error.set_headers(headers);
    error
}

/// The error for a range outside an object. Clients take the object's size from it, in its body or its header (RFC 9110 §14.4).
fn invalid_range(range: &str, object_bytes: u64) -> S3Error {
    let mut error = s3_error!(InvalidRange, "the range has none of the object's {object_bytes} bytes");
    let size = HeaderValue::try_from(format!("bytes */{object_bytes}")).expect("it is text");
    error.set_headers(HeaderMap::from_iter([(hyper::header::CONTENT_RANGE, size)]));
    error.with("RangeRequested", range).with("ActualObjectSize", object_bytes)
}

impl ReadOptions {
    /// Whether the conditions hold, in the order of RFC 9110 §13.2.2.
    fn check_conditions(&self, blob: &BlobInfo) -> S3Result<()> {
        let modified = timestamp(blob.modified_ms.div_euclid(1000) * 1000);
        match (&self.if_match, &self.if_unmodified_since) {
            (Some(wanted), _) if !etag_matches(wanted, blob) => return Err(precondition_failed("If-Match")),
            (None, Some(since)) if *since < modified => return Err(precondition_failed("If-Unmodified-Since")),
            _ => {}
        }
        match (&self.if_none_match, &self.if_modified_since) {
            (Some(known), _) if etag_matches(known, blob) => Err(not_modified(blob)),
            (None, Some(since)) if modified <= *since => Err(not_modified(blob)),
            _ => Ok(()),
        }
    }

    /// The bytes that are asked for, and whether that is only a part.
    fn part_of(&self, blob: &BlobInfo) -> S3Result<(std::ops::Range<u64>, bool)> {
        if let Some(number) = self.part_number {
            if self.range.is_some() {
                return Err(s3_error!(InvalidRequest, "a request has a range or a part number, not both"));
            }
            let count = parts_count(blob).unwrap_or(1);
            if number < 1 || count < number {
                return Err(s3_error!(InvalidPart, "the object has {count} parts"));
            }
            if count == 1 {
                return Ok((0..blob.bytes, false));
            }
            let sizes = || blob.blob_files.iter().map(|(_, bytes)| bytes);
            let start: u64 = sizes().take(number as usize - 1).sum();
            return Ok((start..start + sizes().nth(number as usize - 1).copied().unwrap_or_default(), true));
        }
        let is_current = |known: &HeaderValue| {
            *known == *blob.etag || *known == *properties::http_date(&timestamp(blob.modified_ms))
        };
        match self.range.as_ref().filter(|_| self.if_range.as_ref().is_none_or(is_current)) {
            None => Ok((0..blob.bytes, false)),
            Some(range) => match range.check(blob.bytes) {
                Ok(part) if !part.is_empty() => Ok((part, true)),
                _ => Err(invalid_range(&range.to_header_string(), blob.bytes)),
            },
        }
    }
}

/// The number of parts in which an object was uploaded, each of which is a file.
pub fn parts_count(blob: &BlobInfo) -> Option<i32> {
    let count = blob.etag.trim_matches('"').split_once('-')?.1.parse().ok()?;
    (blob.blob_files.len() == count as usize).then_some(count)
}

/// Sets the fields that responses to GET and HEAD have in common.
macro_rules! describe {
    ($output:expr, $blob:expr, $part:expr, $is_part:expr, $read_options:expr, $wants_checksum:expr) => {{
        let (blob, part) = (&$blob, &$part);
        let sum = match $read_options.part_number.filter(|_| parts_count(blob).is_some()) {
            Some(number) => part_checksum_of(blob, number),
            None => checksum_of(blob).filter(|_| !$is_part),
        };
        let property = |name: &str| blob.property(name);
        $output.accept_ranges = Some("bytes".to_owned());
        $output.cache_control = property("cache-control");
        $output.content_disposition = property("content-disposition");
        $output.content_encoding = property("content-encoding");
        $output.content_language = property("content-language");
        $output.content_length = Some((part.end - part.start) as i64);
        $output.content_range =
            $is_part.then(|| format!("bytes {}-{}/{}", part.start, part.end.saturating_sub(1), blob.bytes));
        let media_type = String::from_utf8_lossy(&blob.media_type).into_owned();
        $output.content_type = Some(if media_type.is_empty() { "binary/octet-stream".to_owned() } else { media_type });
        $output.e_tag = Some(strong_etag(&blob.etag));
        $output.last_modified = Some(timestamp(blob.modified_ms));
        $output.metadata = Some(metadata_of(blob));
        $output.parts_count = $read_options.part_number.and(parts_count(blob));
        $output.storage_class = property("storage-class").map(StorageClass::from);
        $output.website_redirect_location = property("redirect");
        $output.object_lock_legal_hold_status = blob.version.lock.hold.map($crate::locks::hold_status);
        if let Some(retention) = blob.version.lock.retention {
            $output.object_lock_mode = Some(s3s::dto::ObjectLockMode::from_static(retention.mode.name()));
            $output.object_lock_retain_until_date = Some(timestamp(retention.until.0));
        }
        if $wants_checksum {
            $output.checksum_type = sum.as_ref().map(checksum_type);
            set_checksum!($output, &sum);
        }
    }};
}

/// Applies the `response-*` parameters of a GET or HEAD to its output. Returns the headers that `s3s` cannot write.
macro_rules! apply_overrides {
    ($output:expr, $input:expr, $blob:expr, $extensions:expr) => {{
        let expires = $input.response_expires.as_ref().map(properties::http_date);
        $output.expires = expires.or_else(|| expires_of(&$blob, $extensions.get()));
        let mut headers = HeaderMap::new();
        for (name, field, wanted) in [
            ("cache-control", &mut $output.cache_control, $input.response_cache_control),
            ("content-disposition", &mut $output.content_disposition, $input.response_content_disposition),
            ("content-encoding", &mut $output.content_encoding, $input.response_content_encoding),
            ("content-language", &mut $output.content_language, $input.response_content_language),
            ("content-type", &mut $output.content_type, $input.response_content_type),
            ("expires", &mut $output.expires, None),
            ("x-amz-website-redirect-location", &mut $output.website_redirect_location, None),
        ] {
            *field = wanted.or(field.take());
            utf8_headers::take(&mut headers, name, field, String::as_str);
        }
        utf8_headers::take(&mut headers, "x-amz-storage-class", &mut $output.storage_class, StorageClass::as_str);
        headers
    }};
}

/// The metadata that headers can carry. BLOB commands can store any bytes as a name.
fn metadata_of(blob: &BlobInfo) -> Metadata {
    let mut metadata = Properties::of(blob).metadata.unwrap_or_default();
    metadata.retain(|name, _| name.is_empty() || HeaderName::from_bytes(name.as_bytes()).is_ok());
    metadata
}

/// The header `Expires`, unless the request overrides it with a date. BLOB commands can store text that no header can carry.
fn expires_of(blob: &BlobInfo, withheld: Option<&Withheld>) -> Option<String> {
    let wanted = withheld.and_then(|withheld| withheld.response_expires.clone());
    let stored = blob.property("expires").map(properties::normalized_expires);
    wanted.into_iter().chain(stored).find(|text| utf8_headers::value_of(text).is_some())
}

/// Whether a read asks for the object's tags, as MinIO allows.
///
/// # Errors
/// The requester may not read them.
async fn asks_for_tags(api: &Api, operation: &str, headers: &HeaderMap, target: Target<'_>) -> S3Result<bool> {
    if headers.get("x-amz-tagging-directive").is_none_or(|directive| directive != "ACCESS") {
        return Ok(false);
    }
    api.begin_operation("GetObjectTagging").await;
    api.open(target).await?;
    api.begin_operation(operation).await;
    Ok(true)
}

/// The header `x-amz-tagging`, if it is wanted and the object has tags.
fn tags_header(blob: &BlobInfo, is_wanted: bool) -> Option<(HeaderName, HeaderValue)> {
    let tags = blob.property("tags").filter(|_| is_wanted)?;
    Some((HeaderName::from_static("x-amz-tagging"), utf8_headers::value_of(&tags)?))
}

fn ensure_may_override(overrides: bool, is_signed: bool) -> S3Result<()> {
    if overrides && !is_signed {
        return Err(s3_error!(InvalidRequest, "only signed requests may change the headers of an answer"));
    }
    Ok(())
}

pub async fn head(api: &Api, request: S3Request<HeadObjectInput>) -> S3Result<S3Response<HeadObjectOutput>> {
    let input = request.input;
    let overrides = input.response_content_type.is_some() || input.response_content_disposition.is_some();
    ensure_may_override(overrides, request.credentials.is_some())?;
    let target = api.target(&input.bucket, &input.key, input.version_id.as_deref()).await?;
    let wants_tags = asks_for_tags(api, "HeadObject", &request.headers, target).await?;
    let (blob, read_options) = (api.open_for_read(target).await?, read_options!(input, request.headers));
    read_options.check_conditions(&blob)?;
    let (part, is_part) = read_options.part_of(&blob)?;
    let (mut output, wants_checksum) = (HeadObjectOutput::default(), input.checksum_mode.is_some());
    describe!(output, blob, part, is_part, read_options, wants_checksum);
    output.expiration = api.expiration(&input.bucket, &input.key, &blob).await;
    output.version_id = api.version_id(&input.bucket, &blob).await;
    api.report_read(target, "HEAD").await;
    let headers = apply_overrides!(output, input, blob, request.extensions);
    let mut response = S3Response::with_headers(output, headers);
    response.headers.extend(tags_header(&blob, wants_tags));
    if is_part {
        response.status = Some(hyper::StatusCode::PARTIAL_CONTENT);
    }
    if let Some(tags) = blob.property("tags") {
        let count = properties::tags_of(&tags).len();
        response.headers.insert("x-amz-tagging-count", HeaderValue::from(count));
    }
    Ok(response)
}

pub async fn get(api: &Api, mut request: S3Request<GetObjectInput>) -> S3Result<S3Response<GetObjectOutput>> {
    utf8_headers::restore_overrides(&mut request);
    let input = request.input;
    let overrides = input.response_content_type.is_some() || input.response_content_disposition.is_some();
    ensure_may_override(overrides, request.credentials.is_some())?;
    let read_options = read_options!(input, request.headers);
    let target = api.target(&input.bucket, &input.key, input.version_id.as_deref()).await?;
    let wants_tags = asks_for_tags(api, "GetObject", &request.headers, target).await?;
    let mut missing = Vec::new();
    for _ in 0..ATTEMPTS_MAX {
        let blob = api.open_for_read(target).await?;
        read_options.check_conditions(&blob)?;
        let (part, is_part) = read_options.part_of(&blob)?;
        let (mut output, wants_checksum) = (GetObjectOutput::default(), input.checksum_mode.is_some());
        describe!(output, blob, part, is_part, read_options, wants_checksum);
        output.expiration = api.expiration(&input.bucket, &input.key, &blob).await;
        output.version_id = api.version_id(&input.bucket, &blob).await;
        output.tag_count = blob.property("tags").map(|tags| properties::tags_of(&tags).len() as i32);
        output.body = if let Some(body) = &blob.body {
            Some(send::from_memory(body[part.start as usize..part.end as usize].to_vec()))
        } else if let Some(outgoing) = open_files(api, target, &blob, part.clone()).await? {
            Some(send::from_files(outgoing, part.end - part.start))
        } else {
            missing = blob.blob_files;
            continue;
        };
        api.report_read(target, "GET").await;
        let mut headers = apply_overrides!(output, input, blob, request.extensions);
        headers.extend(tags_header(&blob, wants_tags));
        return Ok(S3Response::with_headers(output, headers));
    }
    api.server.blob_io().note_missing(&missing);
    Err(s3_error!(InternalError, "the bytes of the object are missing; see the server's log"))
}

/// Opens the files of an object. `None` if it was replaced concurrently.
async fn open_files(
    api: &Api,
    target @ Target { bucket, key, .. }: Target<'_>,
    blob: &BlobInfo,
    part: std::ops::Range<u64>,
) -> S3Result<Option<BlobReader>> {
    let pins = api.server.blob_io().pin(&blob.blob_files).await;
    if pins.need_check(&blob.blob_files) && api.open(target).await?.blob_files != blob.blob_files {
        return Ok(None);
    }
    match api.server.blob_io().read(pins, blob.blob_files.clone(), part).await {
        Ok(outgoing) => Ok(Some(outgoing)),
        Err(ReadError::Absent(_)) => Ok(None),
        Err(ReadError::Io(error)) if error.kind() == std::io::ErrorKind::NotConnected => {
            Err(s3_error!(ServiceUnavailable, "no member that stores this object answers"))
        }
        Err(error) => {
            tracing::error!(%error, bucket = %UserData(&bucket), key = %UserData(&key), "an object cannot be read");
            Err(s3_error!(InternalError, "the object is damaged or cannot be read; see the server's log"))
        }
    }
}

pub async fn attributes(
    api: &Api,
    request: S3Request<GetObjectAttributesInput>,
) -> S3Result<S3Response<GetObjectAttributesOutput>> {
    let input = request.input;
    let blob = api.open_for_read(api.target(&input.bucket, &input.key, input.version_id.as_deref()).await?).await?;
    let wants = |name: &str| {
        input.object_attributes.iter().any(|wanted| wanted.as_str().split(',').any(|wanted| wanted.trim() == name))
    };
    let sum = checksum_of(&blob).filter(|_| wants(ObjectAttributes::CHECKSUM));
    let checksum = sum.as_ref().map(|sum| {
        let mut checksum = Checksum { checksum_type: Some(checksum_type(sum)), ..Checksum::default() };
        set_checksum!(checksum, &Some(sum));
        checksum
    });
    let parts = parts_count(&blob).filter(|_| wants(ObjectAttributes::OBJECT_PARTS)).map(|count| {
        let (after, count_max) = (input.part_number_marker.unwrap_or_default(), input.max_parts.unwrap_or(1000));
        let numbered = (1..).zip(&blob.blob_files).skip(after.max(0) as usize).take(count_max.max(0) as usize);
        let part = |(number, (_, bytes)): (i32, &(base::BlobFileId, u64))| {
            let mut part = ObjectPart { part_number: Some(number), size: Some(*bytes as i64), ..ObjectPart::default() };
            set_checksum!(part, &part_checksum_of(&blob, number));
            part
        };
        let parts: Vec<ObjectPart> = numbered.map(part).collect();
        let last = parts.last().and_then(|part| part.part_number).unwrap_or(after);
        GetObjectAttributesParts {
            is_truncated: Some(last < count),
            max_parts: Some(count_max),
            next_part_number_marker: Some(last),
            part_number_marker: Some(after),
            parts: Some(parts),
            total_parts_count: Some(count),
        }
    });
    let class = blob.property("storage-class").unwrap_or_else(|| "STANDARD".to_owned());
    Ok(S3Response::new(GetObjectAttributesOutput {
        checksum,
        e_tag: wants(ObjectAttributes::ETAG).then(|| strong_etag(&blob.etag)),
        last_modified: Some(timestamp(blob.modified_ms)),
        object_parts: parts,
        object_size: wants(ObjectAttributes::OBJECT_SIZE).then_some(blob.bytes as i64),
        storage_class: wants(ObjectAttributes::STORAGE_CLASS).then(|| StorageClass::from(class)),
        version_id: api.version_id(&input.bucket, &blob).await,
        ..GetObjectAttributesOutput::default()
    }))
}
