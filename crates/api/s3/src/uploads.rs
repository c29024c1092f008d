//! Uploads in parts. They are in the journal, so they go on after a restart of the server.
//!
//! ```text
//! create ─► BLOB BEGIN      part ─► file, synced ─► BLOB PART      complete ─► BLOB PARTS, checks ─► BLOB COMMIT
//! ```
//!
//! No bytes move when an upload is completed: its files become those of the object.
//!
//! Deliberately not here: removing uploads that nobody continues (`idle_uploads.rs`).

use crate::access::Need;
use crate::api::{Api, Words};
use crate::listing::{Encoding, count_of, delimiter, owner_named, text};
use crate::objects::{checksum_type, put_conditions, put_sum, strong, timestamp};
use crate::properties::{properties, sum_of};
use crate::receive::{Arriving, Stored, algorithm_of_trailer, requested_algorithm, wanted};
use crate::sums::{Algorithm, Kept, joined, joined_etag, sums_text};
use s3s::dto::{
    AbortMultipartUploadInput, AbortMultipartUploadOutput, ChecksumAlgorithm, ChecksumType,
    CompleteMultipartUploadInput, CompleteMultipartUploadOutput, CompletedPart, CreateMultipartUploadInput,
    CreateMultipartUploadOutput, ETag, Initiator, ListMultipartUploadsInput, ListMultipartUploadsOutput,
    ListPartsInput, ListPartsOutput, MultipartUpload, StorageClass, UploadPartInput, UploadPartOutput,
};
use s3s::{S3Request, S3Response, S3Result, s3_error};
use service::blob_io::Unnamed;
use service::blob_io::blob_info::{elements, number, pairs};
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
    let mut words = Words::blob("BEGIN", &input.bucket, &input.key);
    properties!(input).put(&mut words)?;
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
        (!is_composite && !algorithm.is_joined()) || (is_composite && algorithm == Algorithm::Crc64Nvme)
    }) {
        return Err(s3_error!(InvalidRequest, "this checksum cannot be computed in this way"));
    }
    let kind = if is_composite { ChecksumType::COMPOSITE } else { ChecksumType::FULL_OBJECT };
    words.meta("::owner", Some(api.visitor().name()));
    words.meta("::sum", algorithm.map(|algorithm| format!("{} {kind}", algorithm.name())));
    let id = api.run(Need::Write(&input.bucket), &words.slices()).await?;
    Ok(S3Response::new(CreateMultipartUploadOutput {
        bucket: Some(input.bucket),
        key: Some(input.key),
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
    pub sum: Option<Kept>,
}

fn ensure_number(number: i32) -> S3Result<()> {
    match number {
        1..=PART_NUMBER_MAX => Ok(()),
        _ => Err(s3_error!(InvalidArgument, "the number of a part is 1 to {PART_NUMBER_MAX}")),
    }
}

/// Adds a part to an upload. Returns its ETag.
pub async fn put_part(api: &Api, bucket: &str, key: &str, upload: &str, number: i32, part: Part) -> S3Result<String> {
    let Some(file) = api.server.blob_io().offer(part.files).await else {
        return Err(s3_error!(SlowDown, "there are too many uploads"));
    };
    let mut words = Words::blob("PART", bucket, key);
    words.add(upload).add(number.to_string()).add(&file).add("ETAG").add(&part.md5);
    words.meta(":checksum", part.sum.as_ref().map(Kept::text));
    let stored = api.run(Need::Write(bucket), &words.slices()).await;
    api.server.blob_io().withdraw(&file).await;
    Ok(text(&elements(&stored?)[0]))
}

pub async fn part(api: &Api, request: S3Request<UploadPartInput>) -> S3Result<S3Response<UploadPartOutput>> {
    let S3Request { input, headers, trailing_headers, .. } = request;
    // A client that may not add it need not send it.
    let algorithm = api.check_part(&input.bucket, &input.key, &input.upload_id, input.part_number).await?;
    let (mut wanted, announced) = (wanted!(input, &headers), algorithm_of_trailer(&headers));
    if wanted.value.is_none() && announced.is_none() {
        wanted.algorithm = algorithm.or(wanted.algorithm);
    }
    if algorithm.is_some() && algorithm != wanted.algorithm {
        return Err(s3_error!(InvalidRequest, "the upload was created with another checksum algorithm"));
    }
    let (bytes, body) = (input.content_length, input.body);
    let arriving = Arriving { wanted, bytes, body, trailers: trailing_headers, announced };
    let received = arriving.receive(api, false).await?;
    let Stored::Files(files) = received.stored else { unreachable!("a part is a file") };
    let (sum, part) = (received.sum.clone(), Part { files, md5: received.md5, sum: received.sum });
    let etag = put_part(api, &input.bucket, &input.key, &input.upload_id, input.part_number, part).await?;
    let mut output = UploadPartOutput { e_tag: Some(strong(&etag)), ..UploadPartOutput::default() };
    put_sum!(output, &sum);
    Ok(S3Response::new(output))
}

/// A part as BLOB PARTS describes it.
struct Listed {
    number: i32,
    bytes: u64,
    etag: String,
    modified_ms: i64,
    sum: Option<Kept>,
}

/// An upload and some of its parts.
struct Upload {
    parts: Vec<Listed>,
    next: Option<i32>,
    /// The checksum that the object gets, and whether it is composite.
    sum: Option<(Algorithm, bool)>,
    storage_class: Option<String>,
    /// Bytes of the properties that the object gets.
    property_bytes: usize,
}

fn property(fields: &[(Vec<u8>, Vec<u8>)], name: &str) -> Option<String> {
    let found = fields.iter().find(|(found, _)| found == name.as_bytes());
    found.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
}

fn listed(part: &Value) -> Listed {
    let part = elements(part);
    Listed {
        number: number(&part[0]) as i32,
        bytes: number(&part[1]) as u64,
        etag: text(&part[2]),
        modified_ms: number(&part[3]),
        sum: property(&pairs(&part[4]), ":checksum").and_then(|sum| Kept::read(&sum)),
    }
}

impl Api {
    /// Checks that the visitor may add this part. Returns the checksum algorithm of the upload.
    pub(super) async fn check_part(
        &self,
        bucket: &str,
        key: &str,
        upload: &str,
        number: i32,
    ) -> S3Result<Option<Algorithm>> {
        ensure_number(number)?;
        let mut words = Words::blob("PART", bucket, key);
        // The file has no name yet.
        words.add(upload).add(number.to_string()).add("");
        self.authorize(Need::Write(bucket), &words.slices()).await?;
        Ok(self.parts(bucket, key, upload, Some((0, 0))).await?.sum.map(|(algorithm, _)| algorithm))
    }

    /// Looks at an upload without a permission check: all parts, or so many after a number.
    async fn parts(&self, bucket: &str, key: &str, upload: &str, page: Option<(i32, i32)>) -> S3Result<Upload> {
        let mut words = Words::blob("PARTS", bucket, key);
        words.add(upload);
        if let Some((after, count)) = page {
            words.add(after.to_string()).add(count.to_string());
        }
        let reply = self.call_as(root(), &words.slices()).await?;
        let reply = elements(&reply);
        let fields = pairs(&reply[1]);
        let sum = property(&fields, "::sum");
        let sum = sum.as_deref().and_then(|sum| sum.split_once(' '));
        Ok(Upload {
            parts: elements(&reply[4]).iter().map(listed).collect(),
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
fn chosen<'p>(parts: &'p [Listed], wanted: &[CompletedPart]) -> S3Result<Vec<&'p Listed>> {
    if wanted.is_empty() {
        return Err(s3_error!(MalformedXML, "an object has at least one part"));
    }
    let number_of = |part: &CompletedPart| part.part_number.unwrap_or_default();
    if !wanted.is_sorted_by_key(number_of) {
        return Err(s3_error!(InvalidPartOrder, "parts are named in ascending order"));
    }
    let mut chosen = Vec::<&Listed>::new();
    for part in last_of_each(wanted) {
        let number = number_of(part);
        let etag = part.e_tag.as_ref().map(ETag::value);
        let found = parts.iter().find(|found| found.number == number && etag.is_none_or(|etag| etag == found.etag));
        let found = found.ok_or_else(|| s3_error!(InvalidPart, "there is no part {number} with this ETag"))?;
        let said = [&part.checksum_crc32, &part.checksum_crc32c, &part.checksum_crc64nvme, &part.checksum_sha1];
        let mut said = said.into_iter().chain([&part.checksum_sha256]).flatten().filter(|said| !said.is_empty());
        if said.any(|said| found.sum.as_ref().is_none_or(|sum| sum.value != *said)) {
            return Err(s3_error!(InvalidPart, "part {number} has another checksum"));
        }
        chosen.push(found);
    }
    if chosen[..chosen.len() - 1].iter().any(|part| part.bytes < PART_BYTES_MIN) {
        return Err(s3_error!(EntityTooSmall, "only the last part may have less than 5 MiB"));
    }
    Ok(chosen)
}

/// The checksum of the completed object, verified against the one that the client states.
fn object_sum(input: &CompleteMultipartUploadInput, upload: &Upload, parts: &[&Listed]) -> S3Result<Option<Kept>> {
    let said = [
        (Algorithm::Crc32, &input.checksum_crc32),
        (Algorithm::Crc32c, &input.checksum_crc32c),
        (Algorithm::Crc64Nvme, &input.checksum_crc64nvme),
        (Algorithm::Sha1, &input.checksum_sha1),
        (Algorithm::Sha256, &input.checksum_sha256),
    ];
    let said = said.into_iter().find_map(|(algorithm, value)| Some((algorithm, value.as_deref()?)));
    let said_composite = input.checksum_type.as_ref().map(|kind| kind.as_str() == ChecksumType::COMPOSITE);
    if upload.sum.zip(said_composite).is_some_and(|((_, is_composite), said)| is_composite != said) {
        return Err(s3_error!(InvalidRequest, "the upload was created with another checksum type"));
    }
    // If the upload was created without an algorithm, its parts may still have the stated one.
    let implied = said.map(|(algorithm, value)| (algorithm, said_composite.unwrap_or(value.contains('-'))));
    let kind = upload.sum.or(implied).filter(|(algorithm, is_composite)| *is_composite || algorithm.is_joined());
    let sums = parts.iter().map(|part| (part.sum.as_ref(), part.bytes));
    let sum = kind.and_then(|(algorithm, is_composite)| joined(algorithm, is_composite, sums));
    let Some((algorithm, value)) = said else { return Ok(sum) };
    match sum.filter(|sum| sum.algorithm == algorithm) {
        // Clients state a composite checksum with or without the number of parts.
        Some(sum) if sum.value == value || sum.value.split('-').next() == Some(value) => Ok(Some(sum)),
        Some(_) => Err(s3_error!(BadDigest, "the object has another checksum")),
        None => Err(s3_error!(InvalidRequest, "this checksum cannot be computed from those of the parts")),
    }
}

/// The path of an object, relative to the host that the request addresses.
fn location(api: &Api, bucket: &str, key: &str) -> String {
    if api.address.lock().is_virtual { format!("/{key}") } else { format!("/{bucket}/{key}") }
}

pub async fn complete(
    api: &Api,
    request: S3Request<CompleteMultipartUploadInput>,
) -> S3Result<S3Response<CompleteMultipartUploadOutput>> {
    let input = request.input;
    let (bucket, key) = (&input.bucket, &input.key);
    let mut words = Words::blob("COMMIT", bucket, key);
    api.authorize(Need::Write(bucket), &words.add(&input.upload_id).slices()).await?;
    let upload = match api.parts(bucket, key, &input.upload_id, None).await {
        Ok(upload) => upload,
        Err(error) => return completed_before(api, &input).await.ok_or(error),
    };
    let wanted = input.multipart_upload.as_ref().and_then(|upload| upload.parts.as_deref()).unwrap_or_default();
    let parts = chosen(&upload.parts, wanted)?;
    let etag = joined_etag(parts.iter().map(|part| &*part.etag));
    let etag = etag.ok_or_else(|| s3_error!(InvalidPart, "a part was uploaded over another API"))?;
    let bytes: u64 = parts.iter().map(|part| part.bytes).sum();
    if input.mpu_object_size.is_some_and(|said| u64::try_from(said) != Ok(bytes)) {
        return Err(s3_error!(InvalidRequest, "the parts have {bytes} bytes, not those of x-amz-mp-object-size"));
    }
    let sum = object_sum(&input, &upload, &parts)?;
    words.add("ETAG").add(&etag);
    put_conditions(&mut words, input.if_match.as_ref(), input.if_none_match.as_ref());
    words.meta(":checksum", sum.as_ref().map(Kept::text));
    let part_sums = sum.as_ref().and_then(|_| sums_text(parts.iter().map(|part| part.sum.as_ref())));
    // Long tags are more important.
    let has_room = upload.property_bytes <= PROPERTY_BYTES_MAX;
    words.meta(":part-checksums", part_sums.filter(|_| has_room));
    for part in parts {
        words.add("PART").add(part.number.to_string()).add(&part.etag);
    }
    match api.run(Need::Write(bucket), &words.slices()).await {
        Err(error) if input.if_match.is_some() => return Err(api.unfit(bucket, key, error).await),
        stored => _ = stored?,
    }
    let mut output = CompleteMultipartUploadOutput {
        location: Some(location(api, bucket, key)),
        e_tag: Some(strong(&etag)),
        checksum_type: sum.as_ref().map(checksum_type),
        ..CompleteMultipartUploadOutput::default()
    };
    put_sum!(output, &sum);
    (output.bucket, output.key) = (Some(input.bucket), Some(input.key));
    Ok(S3Response::new(output))
}

/// A client that did not get the answer sends the request again. If the object is what it would become, that is an answer.
async fn completed_before(
    api: &Api,
    input: &CompleteMultipartUploadInput,
) -> Option<S3Response<CompleteMultipartUploadOutput>> {
    let parts = input.multipart_upload.as_ref()?.parts.as_ref()?;
    let etags: Option<Vec<&str>> = last_of_each(parts).map(|part| part.e_tag.as_ref().map(ETag::value)).collect();
    let etag = joined_etag(etags?.into_iter())?;
    let found = api.open(&input.bucket, &input.key).await.ok()?;
    if found.etag.trim_matches('"') != etag {
        return None;
    }
    let sum = sum_of(&found);
    let mut output = CompleteMultipartUploadOutput {
        bucket: Some(input.bucket.clone()),
        key: Some(input.key.clone()),
        location: Some(location(api, &input.bucket, &input.key)),
        e_tag: Some(strong(&etag)),
        checksum_type: sum.as_ref().map(checksum_type),
        ..CompleteMultipartUploadOutput::default()
    };
    put_sum!(output, &sum);
    Some(S3Response::new(output))
}

pub async fn abort(
    api: &Api,
    request: S3Request<AbortMultipartUploadInput>,
) -> S3Result<S3Response<AbortMultipartUploadOutput>> {
    let input = request.input;
    let mut words = Words::blob("ABORT", &input.bucket, &input.key);
    let removed = api.run(Need::Write(&input.bucket), &words.add(&input.upload_id).slices()).await?;
    if number(&removed) == 0 {
        return Err(s3_error!(NoSuchUpload));
    }
    Ok(S3Response::with_status(AbortMultipartUploadOutput::default(), hyper::StatusCode::NO_CONTENT))
}

pub async fn list_parts(api: &Api, request: S3Request<ListPartsInput>) -> S3Result<S3Response<ListPartsOutput>> {
    let input = request.input;
    let (after, count) = (input.part_number_marker.unwrap_or_default(), count_of(input.max_parts)?);
    let mut words = Words::blob("PARTS", &input.bucket, &input.key);
    api.authorize(Need::Write(&input.bucket), &words.add(&input.upload_id).slices()).await?;
    let upload = api.parts(&input.bucket, &input.key, &input.upload_id, Some((after, count))).await?;
    let parts = upload.parts.iter().map(|part| {
        let mut listed = s3s::dto::Part {
            e_tag: Some(strong(&part.etag)),
            last_modified: Some(timestamp(part.modified_ms)),
            part_number: Some(part.number),
            size: Some(part.bytes as i64),
            ..s3s::dto::Part::default()
        };
        put_sum!(listed, &part.sum);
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
        key: Some(input.key),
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
    let mut words = Words::blob("UPLOADS", &input.bucket, input.prefix.as_deref().unwrap_or_default());
    let options = [
        ("DELIMITER", delimiter),
        ("AFTER", input.key_marker.as_deref()),
        // Without a key, S3 ignores the upload.
        ("UPLOAD", input.upload_id_marker.as_deref().filter(|_| input.key_marker.is_some())),
    ];
    for (word, value) in options {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            words.add(word).add(value);
        }
    }
    let page = api.page(&input.bucket, &mut words, count).await?;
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
        key_marker: input.key_marker,
        upload_id_marker: input.upload_id_marker,
        prefix: input.prefix.map(|prefix| encoding.name(&prefix)),
        max_uploads: Some(count),
        bucket: Some(input.bucket),
        encoding_type: input.encoding_type,
        request_charged: None,
    }))
}
