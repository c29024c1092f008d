//! The options that each operation accepts: headers, query parameters, form fields and XML elements.
//!
//! `s3s` ignores what it does not know, and takes an unknown subresource for a plain read, write or delete. So everything that is
//! not listed here is answered with 501, including options that S3 gains later.
//!
//! Not checked: headers outside `x-amz-*` other than [`CONDITIONS`], and query parameters that begin with `x-`, which S3 reserves
//! for logs. The URL of an object may also have other parameters, such as `?v=2`, which web pages add to defeat caches.
//!
//! A list has names separated by spaces. `name*` is a prefix, and `name=a|b` accepts only these values.
//!
//! Invariant: a listed option is implemented, or has no effect on a server without versions, locks, annotations and billing.

use crate::query::Query;
use crate::signature::{self, Signing};
use hyper::header::HeaderName;
use hyper::{HeaderMap, Method};
use s3s::{S3Error, S3Result, s3_error};

/// Standard headers that change what a write does.
const CONDITIONS: [&str; 4] = ["if-match", "if-none-match", "if-unmodified-since", "content-range"];
/// Subresources of an object. With one of them, a GET does not ask for the object's bytes.
const SUBRESOURCES: &str = "acl annotation attributes encryption legal-hold part renameObject restore retention select \
                            tagging torrent uploadId uploads";

/// Accepted by every operation. SDKs send `x-amz-api-version`, `x-amz-te` and `x-amz-user-agent` by themselves.
const COMMON: &str = "x-amz-api-version x-amz-cf-id x-amz-content-sha256 x-amz-date x-amz-expected-bucket-owner \
                      x-amz-request-payer x-amz-security-token x-amz-te x-amz-user-agent";
const ACL: &str = "x-amz-acl=private|public-read|public-read-write|authenticated-read|bucket-owner-read|\
                   bucket-owner-full-control";
const PROPERTIES: &str = "x-amz-meta-* x-amz-storage-class x-amz-tagging x-amz-website-redirect-location \
                          x-amz-server-side-encryption-bucket-key-enabled=false";
const ALGORITHM: &str = "x-amz-checksum-algorithm=CRC32|CRC32C|CRC64NVME|SHA1|SHA256 \
                         x-amz-sdk-checksum-algorithm=CRC32|CRC32C|CRC64NVME|SHA1|SHA256";
const CHECKSUM: &str =
    "x-amz-checksum-crc32 x-amz-checksum-crc32c x-amz-checksum-crc64nvme x-amz-checksum-sha1 x-amz-checksum-sha256";
const CHECKSUM_TYPE: &str = "x-amz-checksum-type=COMPOSITE|FULL_OBJECT";
const CHUNKS: &str = "x-amz-decoded-content-length x-amz-trailer=x-amz-checksum-crc32|x-amz-checksum-crc32c|\
                      x-amz-checksum-crc64nvme|x-amz-checksum-sha1|x-amz-checksum-sha256";
const IF_ETAG: &str = "if-match if-none-match";
const SOURCE: &str = "x-amz-copy-source x-amz-copy-source-if-match x-amz-copy-source-if-modified-since \
                      x-amz-copy-source-if-none-match x-amz-copy-source-if-unmodified-since \
                      x-amz-source-expected-bucket-owner";
const DIRECTIVES: &str = "x-amz-metadata-directive=COPY|REPLACE x-amz-tagging-directive=COPY|REPLACE \
                          x-amz-object-annotation-directive=COPY|EXCLUDE";
const DELETION: &str = "x-amz-bypass-governance-retention x-amz-mfa";
const LISTING: &str = "x-amz-optional-object-attributes";
const BUCKET: &str = "x-amz-bucket-namespace=global x-amz-bucket-object-lock-enabled=false \
                      x-amz-object-ownership=BucketOwnerEnforced|BucketOwnerPreferred|ObjectWriter";
const FORM_SIGNATURE: &str = "x-amz-algorithm x-amz-credential x-amz-signature";
const XML_BODY: &[&str] = &[ALGORITHM, CHECKSUM];

/// The headers and the query parameters of an operation. `None` if it is not implemented.
fn accepted(operation: &str) -> Option<(&'static [&'static str], &'static str)> {
    Some(match operation {
        "AbortMultipartUpload" => (&[], "uploadId"),
        // MinIO's SDKs repeat the properties with which they created the upload.
        "CompleteMultipartUpload" => {
            (&[ACL, ALGORITHM, CHECKSUM, CHECKSUM_TYPE, IF_ETAG, PROPERTIES, "x-amz-mp-object-size"], "uploadId")
        }
        "CopyObject" => (&[ACL, ALGORITHM, DIRECTIVES, IF_ETAG, PROPERTIES, SOURCE], ""),
        "CreateBucket" => (&[ACL, ALGORITHM, BUCKET, CHECKSUM], ""),
        "CreateMultipartUpload" => (&[ACL, ALGORITHM, CHECKSUM_TYPE, PROPERTIES], "uploads"),
        "DeleteBucket" | "HeadBucket" => (&[], ""),
        "DeleteBucketCors" | "GetBucketCors" => (&[], "cors"),
        // With `withUpdatedAt`, MinIO's client asks for an extra header. It does without it, as it must with S3.
        "DeleteBucketLifecycle" | "GetBucketLifecycleConfiguration" => (&[], "lifecycle withUpdatedAt"),
        "DeleteBucketPolicy" | "GetBucketPolicy" => (&[], "policy"),
        "DeleteBucketTagging" | "GetBucketTagging" => (&[], "tagging"),
        "DeleteObject" => (&[DELETION, "if-match x-amz-if-match-last-modified-time x-amz-if-match-size"], "versionId"),
        "DeleteObjectTagging" | "GetObjectTagging" => (&[], "tagging versionId"),
        "DeleteObjects" => (&[ALGORITHM, CHECKSUM, DELETION], "delete"),
        "GetBucketAcl" => (&[], "acl"),
        "GetBucketLocation" => (&[], "location"),
        "GetBucketNotificationConfiguration" => (&[], "notification"),
        "GetBucketPolicyStatus" => (&[], "policyStatus"),
        "GetBucketVersioning" => (&[], "versioning"),
        // With the directive, `mc --preserve` asks for the tags, too.
        "GetObject" | "HeadObject" => (
            &["x-amz-checksum-mode=ENABLED x-amz-tagging-directive=ACCESS"],
            "partNumber versionId response-cache-control response-content-disposition response-content-encoding \
             response-content-language response-content-type response-expires",
        ),
        "GetObjectAcl" => (&[], "acl versionId"),
        "GetObjectAttributes" => {
            (&["x-amz-max-parts x-amz-object-attributes x-amz-part-number-marker"], "attributes versionId")
        }
        "ListBuckets" => (&[], "bucket-region continuation-token delimiter=/ max-buckets prefix"),
        "ListMultipartUploads" => {
            (&[], "uploads delimiter encoding-type key-marker max-uploads prefix upload-id-marker")
        }
        "ListObjectVersions" => {
            (&[LISTING], "versions delimiter encoding-type key-marker max-keys metadata prefix version-id-marker")
        }
        "ListObjects" => (&[LISTING], "delimiter encoding-type list-type=1 marker max-keys prefix"),
        // With `metadata`, MinIO's client asks for extra fields. It does without them, as it must with S3.
        "ListObjectsV2" => (
            &[LISTING],
            "list-type continuation-token delimiter encoding-type fetch-owner max-keys metadata prefix start-after",
        ),
        "ListParts" => (&[], "uploadId encoding-type max-parts part-number-marker"),
        "PostObject" => (&[ACL, ALGORITHM, CHECKSUM, FORM_SIGNATURE, PROPERTIES], ""),
        "PutBucketAcl" => (&[ACL, ALGORITHM, CHECKSUM], "acl"),
        "PutBucketCors" => (XML_BODY, "cors"),
        "PutBucketLifecycleConfiguration" => {
            (&[ALGORITHM, CHECKSUM, "x-amz-transition-default-minimum-object-size"], "lifecycle")
        }
        "PutBucketNotificationConfiguration" => {
            (&[ALGORITHM, CHECKSUM, "x-amz-skip-destination-validation=false"], "notification")
        }
        "PutBucketPolicy" => (&[ALGORITHM, CHECKSUM, "x-amz-confirm-remove-self-bucket-access=false"], "policy"),
        "PutBucketTagging" => (XML_BODY, "tagging"),
        "PutObject" => {
            (&[ACL, ALGORITHM, CHECKSUM, CHUNKS, IF_ETAG, PROPERTIES, "x-amz-checksum-type=FULL_OBJECT"], "")
        }
        "PutObjectAcl" => (&[ACL, ALGORITHM, CHECKSUM], "acl versionId"),
        "PutObjectTagging" => (XML_BODY, "tagging versionId"),
        "UploadPart" => (&[ALGORITHM, CHECKSUM, CHECKSUM_TYPE, CHUNKS], "partNumber uploadId"),
        "UploadPartCopy" => (&[SOURCE, "x-amz-copy-source-range"], "partNumber uploadId"),
        _ => return None,
    })
}

/// The elements that an XML body with this root element may contain.
fn elements(root: &str) -> &'static str {
    match root {
        "AccessControlPolicy" => "AccessControlList DisplayName EmailAddress Grant Grantee ID Owner Permission URI",
        "CORSConfiguration" => "AllowedHeader AllowedMethod AllowedOrigin CORSRule ExposeHeader ID MaxAgeSeconds",
        "CompleteMultipartUpload" | "MultipartUpload" => {
            "ChecksumCRC32 ChecksumCRC32C ChecksumCRC64NVME ChecksumSHA1 ChecksumSHA256 ETag Part PartNumber"
        }
        // The server has one location, which answers to the name of every region.
        "CreateBucketConfiguration" => "LocationConstraint",
        "Delete" => "ETag Key LastModifiedTime Object Quiet Size VersionId",
        "BucketLifecycleConfiguration" | "LifecycleConfiguration" => {
            "AbortIncompleteMultipartUpload And Date Days DaysAfterInitiation Expiration ExpiredObjectDeleteMarker \
             Filter ID Key NewerNoncurrentVersions NoncurrentDays NoncurrentVersionExpiration ObjectSizeGreaterThan \
             ObjectSizeLessThan Prefix Rule Status Tag Value"
        }
        "NotificationConfiguration" => "Event Filter FilterRule Id Name Queue QueueConfiguration S3Key Value",
        "Tagging" => "Key Tag TagSet Value",
        _ => "",
    }
}

/// Clients spell algorithms and booleans in either case. The operations compare all other values exactly.
fn is_value(name: &str, listed: &str, value: &str) -> bool {
    let ignores_case = name.ends_with("-algorithm") || name == "x-amz-trailer" || listed == "false";
    listed == value || (ignores_case && listed.eq_ignore_ascii_case(value))
}

fn lists(list: &str, name: &str, value: &str) -> bool {
    list.split(' ').filter(|entry| !entry.is_empty()).any(|entry| match entry.split_once('=') {
        Some((listed, values)) => listed == name && values.split('|').any(|listed| is_value(name, listed, value)),
        None => entry.strip_suffix('*').map_or(entry == name, |prefix| name.starts_with(prefix)),
    })
}

fn unsupported(operation: &str, kind: &str, name: &str) -> S3Error {
    s3_error!(NotImplemented, "{operation} does not support the {kind} {name:?}, or not with this value")
}

/// Refuses a header, or the form field that stands for it. An empty one says nothing.
pub fn check_header(operation: &str, name: &str, value: &str) -> S3Result<()> {
    let (headers, _) = accepted(operation).unwrap_or_default();
    if value.is_empty() || headers.iter().chain([&COMMON]).any(|list| lists(list, name, value)) {
        Ok(())
    } else if name == "x-amz-acl" && headers.contains(&ACL) {
        Err(s3_error!(InvalidArgument, "there is no such canned ACL"))
    } else {
        Err(unsupported(operation, "option", name))
    }
}

/// Refuses an element of an XML body.
pub fn check_element(root: &str, name: &str) -> S3Result<()> {
    if lists(elements(root), name, "") { Ok(()) } else { Err(unsupported(root, "element", name)) }
}

/// Refuses a request with a header or a query parameter that its operation does not support.
pub fn check(operation: &str, method: &Method, headers: &HeaderMap, query: &Query, signing: Signing) -> S3Result<()> {
    let Some((_, parameters)) = accepted(operation) else {
        return Err(s3_error!(NotImplemented, "{operation} is not supported"));
    };
    let is_url = matches!(operation, "GetObject" | "HeadObject") && signing != Signing::Header;
    for (name, value) in query.pairs() {
        let is_elsewhere = signature::PARAMETERS.contains(&name) || signing.is_header(name);
        let is_comment = name.starts_with("x-") || (is_url && !lists(SUBRESOURCES, name, value));
        if !is_elsewhere && !is_comment && !lists(parameters, name, value) {
            return Err(unsupported(operation, "query parameter", name));
        }
    }
    for (name, value) in headers {
        let name = name.as_str();
        if name.starts_with("x-amz-") || (!method.is_safe() && CONDITIONS.contains(&name)) {
            check_header(operation, name, &String::from_utf8_lossy(value.as_bytes()))?;
        }
    }
    check_one_checksum(headers.keys().map(HeaderName::as_str))
}

/// Refuses several checksums among these headers or form fields, because only one would be verified.
pub fn check_one_checksum<'n>(names: impl Iterator<Item = &'n str>) -> S3Result<()> {
    if 1 < names.filter(|name| lists(CHECKSUM, name, "")).count() {
        return Err(s3_error!(InvalidRequest, "a request has at most one x-amz-checksum-* value"));
    }
    Ok(())
}
