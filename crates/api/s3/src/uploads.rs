//! Multipart uploads. They are in the journal, so they survive a restart.
//!
//! ```text
//! create ─► BLOB BEGIN      part ─► file, synced ─► BLOB PART      complete ─► BLOB PARTS, checks ─► BLOB COMMIT
//! ```
//!
//! No bytes move when an upload is completed: its files become those of the object.
//!
//! Deliberately not here: removing abandoned uploads (`idle_uploads.rs`).

use crate::access::RequiredAccess;
use crate::api::{Api, ArgsBuilder, no_such_file};
use crate::checksums::{Algorithm, StoredChecksum, combine, multipart_etag, part_checksums_text};
use crate::errors::WithDetail;
use crate::listing::{Encoding, count_of, delimiter, owner_named, text};
use crate::objects::{NamingError, checksum_type, put_conditions, set_checksum, strong_etag, timestamp};
use crate::properties::{checksum_of, properties};
use crate::receive::{IncomingBody, Reader, Stored, algorithm_of_trailer, expected_checksums, requested_algorithm};
use crate::versions::Target;
use crate::workarounds::echoed;
use s3s::dto::{
    AbortMultipartUploadInput, AbortMultipartUploadOutput, ChecksumAlgorithm, ChecksumType,
    CompleteMultipartUploadInput, CompleteMultipartUploadOutput, CompletedPart, CreateMultipartUploadInput,
    CreateMultipartUploadOutput, ETag, Initiator, ListMultipartUploadsInput, ListMultipartUploadsOutput,
    ListPartsInput, ListPartsOutput, MultipartUpload, StorageClass, UploadPartInput, UploadPartOutput,
};
use s3s::{S3Request, S3Response, S3Result, s3_error};
use service::blob_io::Unnamed;
use service::blob_io::blob_info::pairs;
use service::executor::root;
use wire::value::Value;

/// Smallest part except the last, as in S3.
const PART_BYTES_MIN: u64 = 5 << 20;
/// An object with more bytes of tags and other properties does not keep the checksums of its parts.
const PROPERTY_BYTES_MAX: usize = 3 << 10;
/// Highest number of a part, as in S3.
const PART_NUMBER_MAX: i32 = 10_000;

pub async fn create(
    api: &Api,
    request: S3Request<CreateMultipartUploadInput>,
) -> S3Result<S3Response<CreateMultipartUploadOutput>> {
    let input = request.input;
    let mut args = ArgsBuilder::blob("BEGIN", &input.bucket, &input.key);
    properties!(input, request.extensions).put(&mut args)?;
    let algorithm = requested_algorithm(&request.headers);
    let kind = input.checksum_type.as_ref().map(ChecksumType::as_str);
    if kind.is_some() && algorithm.is_none() {
        return Err(s3_error!(InvalidRequest, "x-amz-checksum-type needs x-amz-checksum-algorithm"));
    }
    let is_composite = algorithm.is_some_and(|algorithm| match kind {
        Some(kind) => kind == ChecksumType::COMPOSITE,
        None => algorithm != Algorithm::Crc64Nvme,
    });
    if algorithm.is_some_and(|algorithm| {
        (!is_composite && !algorithm.is_combinable()) || (is_composite && algorithm == Algorithm::Crc64Nvme)
    }) {
        return Err(s3_error!(InvalidRequest, "this checksum cannot be computed in this way"));
    }
    let kind = if is_composite { ChecksumType::COMPOSITE } else { ChecksumType::FULL_OBJECT };
    args.meta("::owner", Some(api.requester().name()));
    args.meta("::sum", algorithm.map(|algorithm| format!("{} {kind}", algorithm.name())));
    let id = api.run(RequiredAccess::Write(&input.bucket), &args.slices()).await?;
    Ok(S3Response::new(CreateMultipartUploadOutput {
        bucket: Some(input.bucket),
        key: Some(echoed(&input.key)),
        upload_id: Some(text(&id)),
        checksum_algorithm: algorithm.map(|algorithm| ChecksumAlgorithm::from_static(algorithm.name())),
        checksum_type: algorithm.map(|_| ChecksumType::from_static(kind)),
        ..CreateMultipartUploadOutput::default()
    }))
}

/// A part that was received.
pub struct Part {
    pub files: Vec<Unnamed>,
    pub md5: String,
    pub sum: Option<StoredChecksum>,
}

fn ensure_number(number: i32) -> S3Result<()> {
    match number {
        1..=PART_NUMBER_MAX => Ok(()),
        _ => Err(s3_error!(InvalidArgument, "the number of a part is 1 to {PART_NUMBER_MAX}")),
    }
}

/// Adds a part to an upload. Returns its ETag.
pub async fn put_part(
    api: &Api,
    bucket: &str,
    key: &str,
    upload: &str,
    number: i32,
    part: Part,
) -> Result<String, NamingError> {
    let mut args = ArgsBuilder::blob("PART", bucket, key);
    args.add(upload).add(number.to_string()).add("ETAG").add(&part.md5);
    args.meta(":checksum", part.sum.as_ref().map(StoredChecksum::text));
    Ok(text(&api.name_files(bucket, part.files, (&args, 6), no_such_file()).await?.elements()[0]))
}

pub async fn part(api: &Api, request: S3Request<UploadPartInput>) -> S3Result<S3Response<UploadPartOutput>> {
    let S3Request { input, headers, trailing_headers, .. } = request;
    // Check first, so that a refused client need not send the body.
    let algorithm = api.check_part(&input.bucket, &input.key, &input.upload_id, input.part_number).await?;
    let (mut wanted, announced) = (expected_checksums!(input, &headers), algorithm_of_trailer(&headers));
    if wanted.value.is_none() && announced.is_none() {
        wanted.algorithm = algorithm.or(wanted.algorithm);
    }
    if algorithm.is_some() && algorithm != wanted.algorithm {
        return Err(s3_error!(InvalidRequest, "the upload was created with another checksum algorithm"));
    }
    let (bytes, reader) = (input.content_length, Reader::of(input.body));
    let incoming = IncomingBody { wanted, bytes, reader, trailers: trailing_headers, announced };
    let received = incoming.receive(api, false).await?;
    let Stored::Files(files) = received.stored else { unreachable!("a part is a file") };
    let (sum, part) = (received.sum.clone(), Part { files, md5: received.md5, sum: received.sum });
    let etag = put_part(api, &input.bucket, &input.key, &input.upload_id, input.part_number, part).await?;
    let mut output = UploadPartOutput { e_tag: Some(strong_etag(&etag)), ..UploadPartOutput::default() };
    set_checksum!(output, &sum);
    Ok(S3Response::new(output))
}

/// A part as BLOB PARTS describes it.
struct ListedPart {
    number: i32,
    bytes: u64,
    etag: String,
    modified_ms: i64,
    sum: Option<StoredChecksum>,
}

/// An upload and some of its parts.
struct Upload {
    parts: Vec<ListedPart>,
    next: Option<i32>,
    /// The checksum that the object gets, and whether it is composite.
    sum: Option<(Algorithm, bool)>,
    storage_class: Option<String>,
    /// Bytes of the properties that the object gets.
    property_bytes: usize,
}

fn property(fields: &[(Vec<u8>, Vec<u8>)], name: &str) -> Option<String> {
    let found = fields.iter().rfind(|(found, _)| found == name.as_bytes());
    found.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
}

fn listed(part: &Value) -> ListedPart {
    let part = part.elements();
    ListedPart {
        number: part[0].integer() as i32,
        bytes: part[1].integer() as u64,
        etag: text(&part[2]),
        modified_ms: part[3].integer(),
        sum: property(&pairs(&part[4]), ":checksum").and_then(|sum| StoredChecksum::read(&sum)),
    }
}

impl Api {
    /// Checks that the requester may add this part. Returns the checksum algorithm of the upload.
    pub(super) async fn check_part(
        &self,
        bucket: &str,
        key: &str,
        upload: &str,
        number: i32,
    ) -> S3Result<Option<Algorithm>> {
        ensure_number(number)?;
        let mut args = ArgsBuilder::blob("PART", bucket, key);
        // The file has no name yet.
        args.add(upload).add(number.to_string()).add("");
        self.authorize(RequiredAccess::Write(bucket), &args.slices()).await?;
        Ok(self.parts(bucket, key, upload, Some((0, 0))).await?.sum.map(|(algorithm, _)| algorithm))
    }

    /// Reads an upload without a permission check: all parts, or a page given as a marker and a count.
    async fn parts(&self, bucket: &str, key: &str, upload: &str, page: Option<(i32, i32)>) -> S3Result<Upload> {
        let mut args = ArgsBuilder::blob("PARTS", bucket, key);
        args.add(upload);
        if let Some((after, count)) = page {
            args.add(after.to_string()).add(count.to_string());
        }
        let reply = self.call_as(root(), &args.slices()).await?;
        let reply = reply.elements();
        let fields = pairs(&reply[1]);
        let sum = property(&fields, "::sum");
        let sum = sum.as_deref().and_then(|sum| sum.split_once(' '));
        Ok(Upload {
            parts: reply[4].elements().iter().map(listed).collect(),
            next: if let Value::Integer(next) = reply[5] { Some(next as i32) } else { None },
            sum: sum.and_then(|(name, kind)| Some((Algorithm::named(name)?, kind == ChecksumType::COMPOSITE))),
            storage_class: property(&fields, ":storage-class"),
            property_bytes: fields.iter().map(|(name, value)| name.len() + value.len()).sum(),
        })
    }
}

/// The parts that the client names. If it names one twice, because it has sent it twice, the later ETag counts.
fn last_of_each(parts: &[CompletedPart]) -> impl Iterator<Item = &CompletedPart> {
    parts.chunk_by(|one, next| one.part_number == next.part_number).filter_map(<[_]>::last)
}

/// The parts that the client names, in its order.
fn chosen<'p>(parts: &'p [ListedPart], wanted: &[CompletedPart]) -> S3Result<Vec<&'p ListedPart>> {
    // Docker's registry stores an empty blob as an upload without parts.
    if wanted.is_empty() && !parts.is_empty() {
        return Err(s3_error!(MalformedXML, "the request lists none of the uploaded parts"));
    }
    let number_of = |part: &CompletedPart| part.part_number.unwrap_or_default();
    if !wanted.is_sorted_by_key(number_of) {
        return Err(s3_error!(InvalidPartOrder, "parts are named in ascending order"));
    }
    let mut chosen = Vec::<&ListedPart>::new();
    for part in last_of_each(wanted) {
        let number = number_of(part);
        let etag = part.e_tag.as_ref().map(ETag::value);
        let found = parts.iter().find(|found| found.number == number && etag.is_none_or(|etag| etag == found.etag));
        let named = |error: s3s::S3Error| error.with("PartNumber", number).with("ETag", etag.unwrap_or_default());
        let found = found.ok_or_else(|| named(s3_error!(InvalidPart, "there is no part {number} with this ETag")))?;
        let stated = [&part.checksum_crc32, &part.checksum_crc32c, &part.checksum_crc64nvme, &part.checksum_sha1];
        let mut stated =
            stated.into_iter().chain([&part.checksum_sha256]).flatten().filter(|stated| !stated.is_empty());
        if stated.any(|stated| found.sum.as_ref().is_none_or(|sum| sum.value != *stated)) {
            return Err(named(s3_error!(InvalidPart, "part {number} has another checksum")));
        }
        chosen.push(found);
    }
    if let Some(part) = chosen.iter().rev().skip(1).rfind(|part| part.bytes < PART_BYTES_MIN) {
        let error = s3_error!(EntityTooSmall, "only the last part may have less than 5 MiB");
        let error = error.with("ProposedSize", part.bytes).with("MinSizeAllowed", PART_BYTES_MIN);
        return Err(error.with("PartNumber", part.number).with("ETag", &part.etag));
    }
    Ok(chosen)
}

/// The checksum of the completed object, verified against the one that the client states.
fn object_checksum(
    input: &CompleteMultipartUploadInput,
    upload: &Upload,
    parts: &[&ListedPart],
) -> S3Result<Option<StoredChecksum>> {
    let stated = [
        (Algorithm::Crc32, &input.checksum_crc32),
        (Algorithm::Crc32c, &input.checksum_crc32c),
        (Algorithm::Crc64Nvme, &input.checksum_crc64nvme),
        (Algorithm::Sha1, &input.checksum_sha1),
        (Algorithm::Sha256, &input.checksum_sha256),
    ];
    let stated = stated.into_iter().find_map(|(algorithm, value)| Some((algorithm, value.as_deref()?)));
    let stated_composite = input.checksum_type.as_ref().map(|kind| kind.as_str() == ChecksumType::COMPOSITE);
    if upload.sum.zip(stated_composite).is_some_and(|((_, is_composite), stated)| is_composite != stated) {
        return Err(s3_error!(InvalidRequest, "the upload was created with another checksum type"));
    }
    let compute = |(algorithm, is_composite): (Algorithm, bool)| {
        let sums = parts.iter().map(|part| (part.sum.as_ref(), part.bytes));
        (is_composite || algorithm.is_combinable()).then(|| combine(algorithm, is_composite, sums)).flatten()
    };
    let Some((algorithm, value)) = stated else { return Ok(upload.sum.and_then(compute)) };
    // If the upload was created without an algorithm, its parts may still have the stated one, of either type.
    let kinds = [(algorithm, false), (algorithm, true)].into_iter().filter(|kind| {
        upload.sum.is_none_or(|created| created == *kind) && stated_composite.is_none_or(|stated| stated == kind.1)
    });
    let sums: Vec<StoredChecksum> = kinds.filter_map(compute).collect();
    if sums.is_empty() {
        return Err(s3_error!(InvalidRequest, "this checksum cannot be computed from those of the parts"));
    }
    // Clients state a composite checksum with or without the number of parts.
    let found = sums.into_iter().find(|sum| sum.value == value || sum.value.split('-').next() == Some(value));
    found.map(Some).ok_or_else(|| s3_error!(BadDigest, "the object has another checksum"))
}

pub async fn complete(
    api: &Api,
    request: S3Request<CompleteMultipartUploadInput>,
) -> S3Result<S3Response<CompleteMultipartUploadOutput>> {
    let input = request.input;
    let (bucket, key) = (&input.bucket, &input.key);
    let location = api.object_url(&request.headers, bucket, key);
    let mut args = ArgsBuilder::blob("COMMIT", bucket, key);
    api.authorize(RequiredAccess::Write(bucket), &args.add(&input.upload_id).slices()).await?;
    let upload = match api.parts(bucket, key, &input.upload_id, None).await {
        Ok(upload) => upload,
        Err(error) => return completed_before(api, &input, location).await.ok_or(error),
    };
    let wanted =
        input.multipart_upload.as_ref().ok_or_else(|| s3_error!(MalformedXML, "the request lists no parts"))?;
    let parts = chosen(&upload.parts, wanted.parts.as_deref().unwrap_or_default())?;
    let etag = multipart_etag(parts.iter().map(|part| &*part.etag));
    let etag = etag.ok_or_else(|| s3_error!(InvalidPart, "a part was uploaded over another API"))?;
    let bytes: u64 = parts.iter().map(|part| part.bytes).sum();
    if input.mpu_object_size.is_some_and(|stated| u64::try_from(stated) != Ok(bytes)) {
        return Err(s3_error!(InvalidRequest, "the parts have {bytes} bytes, not those of x-amz-mp-object-size"));
    }
    let sum = object_checksum(&input, &upload, &parts)?;
    args.add("ETAG").add(&etag);
    put_conditions(&mut args, input.if_match.as_ref(), input.if_none_match.as_ref());
    args.meta(":checksum", sum.as_ref().map(StoredChecksum::text));
    let part_sums = sum.as_ref().and_then(|_| part_checksums_text(parts.iter().map(|part| part.sum.as_ref())));
    // Long tags are more important.
    let has_room = upload.property_bytes <= PROPERTY_BYTES_MAX;
    args.meta(":part-checksums", part_sums.filter(|_| has_room));
    for part in parts {
        args.add("PART").add(part.number.to_string()).add(&part.etag);
    }
    let version_id = match api.write(bucket, &mut args).await {
        Err(error) if input.if_match.is_some() => return Err(api.precondition_error(bucket, key, error).await),
        stored => stored?.version,
    };
    let mut output = CompleteMultipartUploadOutput {
        expiration: api.expiration_of_stored(bucket, key).await,
        version_id,
        location: Some(location),
        e_tag: Some(strong_etag(&etag)),
        checksum_type: sum.as_ref().map(checksum_type),
        ..CompleteMultipartUploadOutput::default()
    };
    set_checksum!(output, &sum);
    (output.bucket, output.key) = (Some(input.bucket), Some(echoed(&input.key)));
    Ok(S3Response::new(output))
}

/// Answers a repeated `CompleteMultipartUpload`, whose first response was lost. Succeeds if the object has the expected
/// ETag.
async fn completed_before(
    api: &Api,
    input: &CompleteMultipartUploadInput,
    location: String,
) -> Option<S3Response<CompleteMultipartUploadOutput>> {
    let parts = input.multipart_upload.as_ref()?.parts.as_ref()?;
    let etags: Option<Vec<&str>> = last_of_each(parts).map(|part| part.e_tag.as_ref().map(ETag::value)).collect();
    let etag = multipart_etag(etags?.into_iter())?;
    let found = api.open(Target::current(&input.bucket, &input.key)).await.ok()?;
    if found.etag.trim_matches('"') != etag {
        return None;
    }
    let sum = checksum_of(&found);
    let mut output = CompleteMultipartUploadOutput {
        version_id: found.version.has_id.then(|| found.version.id().to_string()),
        bucket: Some(input.bucket.clone()),
        key: Some(echoed(&input.key)),
        location: Some(location),
        e_tag: Some(strong_etag(&etag)),
        checksum_type: sum.as_ref().map(checksum_type),
        ..CompleteMultipartUploadOutput::default()
    };
    set_checksum!(output, &sum);
    Some(S3Response::new(output))
}

pub async fn abort(
    api: &Api,
    request: S3Request<AbortMultipartUploadInput>,
) -> S3Result<S3Response<AbortMultipartUploadOutput>> {
    let input = request.input;
    let mut args = ArgsBuilder::blob("ABORT", &input.bucket, &input.key);
    let removed = api.run(RequiredAccess::Write(&input.bucket), &args.add(&input.upload_id).slices()).await?;
    if removed.integer() == 0 {
        return Err(s3_error!(NoSuchUpload));
    }
    Ok(S3Response::with_status(AbortMultipartUploadOutput::default(), hyper::StatusCode::NO_CONTENT))
}

pub async fn list_parts(api: &Api, request: S3Request<ListPartsInput>) -> S3Result<S3Response<ListPartsOutput>> {
    let input = request.input;
    let (after, count) = (input.part_number_marker.unwrap_or_default(), count_of(input.max_parts)?);
    let mut args = ArgsBuilder::blob("PARTS", &input.bucket, &input.key);
    api.authorize(RequiredAccess::Write(&input.bucket), &args.add(&input.upload_id).slices()).await?;
    let upload = api.parts(&input.bucket, &input.key, &input.upload_id, Some((after, count))).await?;
    let parts = upload.parts.iter().map(|part| {
        let mut listed = s3s::dto::Part {
            e_tag: Some(strong_etag(&part.etag)),
            last_modified: Some(timestamp(part.modified_ms)),
            part_number: Some(part.number),
            size: Some(part.bytes as i64),
            ..s3s::dto::Part::default()
        };
        set_checksum!(listed, &part.sum);
        listed
    });
    let owner = api.owner_of(&input.bucket).await?;
    Ok(S3Response::new(ListPartsOutput {
        parts: Some(parts.collect()),
        is_truncated: Some(upload.next.is_some()),
        next_part_number_marker: upload.next,
        part_number_marker: Some(after),
        max_parts: Some(count),
        initiator: Some(Initiator { display_name: owner.display_name.clone(), id: owner.id.clone() }),
        owner: Some(owner),
        storage_class: Some(upload.storage_class.map_or(StorageClass::from_static("STANDARD"), StorageClass::from)),
        checksum_algorithm: upload.sum.map(|(algorithm, _)| ChecksumAlgorithm::from_static(algorithm.name())),
        bucket: Some(input.bucket),
        key: Some(echoed(&input.key)),
        upload_id: Some(input.upload_id),
        ..ListPartsOutput::default()
    }))
}

pub async fn list(
    api: &Api,
    request: S3Request<ListMultipartUploadsInput>,
) -> S3Result<S3Response<ListMultipartUploadsOutput>> {
    let input = request.input;
    let (encoding, count) = (Encoding::of(input.encoding_type.as_ref())?, count_of(input.max_uploads)?);
    let delimiter = delimiter(input.delimiter.as_deref());
    let mut args = ArgsBuilder::blob("UPLOADS", &input.bucket, input.prefix.as_deref().unwrap_or_default());
    args.option("DELIMITER", delimiter).option("AFTER", input.key_marker.as_deref());
    // Without a key, S3 ignores the upload.
    args.option("UPLOAD", input.upload_id_marker.as_deref().filter(|_| input.key_marker.is_some()));
    let page = api.page(&input.bucket, &mut args, count).await?;
    let upload = |entry: &Vec<Value>| {
        let fields = pairs(&entry[3]);
        let owner = owner_named(&property(&fields, "::owner").unwrap_or_else(|| "default".to_owned()));
        MultipartUpload {
            key: Some(encoding.name(&text(&entry[0]))),
            upload_id: Some(text(&entry[1])),
            initiated: property(&fields, "::begun").and_then(|ms| Some(timestamp(ms.parse().ok()?))),
            initiator: Some(Initiator { display_name: owner.display_name.clone(), id: owner.id.clone() }),
            owner: Some(owner),
            storage_class: Some(StorageClass::from_static("STANDARD")),
            ..MultipartUpload::default()
        }
    };
    let uploads: Vec<MultipartUpload> = page.entries.iter().map(upload).collect();
    let last = uploads.last().and_then(|upload| upload.upload_id.clone());
    Ok(S3Response::new(ListMultipartUploadsOutput {
        uploads: Some(uploads),
        common_prefixes: encoding.prefixes(&page.prefixes),
        is_truncated: Some(page.next.is_some()),
        next_upload_id_marker: last.filter(|_| page.next.is_some()),
        next_key_marker: page.next.map(|next| encoding.name(&next)),
        delimiter: delimiter.map(|delimiter| encoding.name(delimiter)),
        key_marker: input.key_marker.map(|marker| encoding.name(&marker)),
        upload_id_marker: input.upload_id_marker,
        prefix: input.prefix.map(|prefix| encoding.name(&prefix)),
        max_uploads: Some(count),
        bucket: Some(input.bucket),
        encoding_type: input.encoding_type,
        request_charged: None,
    }))
}
