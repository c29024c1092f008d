//! The options that each operation refuses: headers, query parameters, form fields and XML elements.
//!
//! An option gets status 501 only if ignoring it would break a promise to the caller: a condition, encryption, retention, a
//! grant, an append or a checksum. Like S3, the server ignores all other headers and query parameters, and the options of one
//! operation when they are sent with another.
//!
//! `s3s` takes a subresource that it does not know for a plain read, write or delete. So these are refused, too: the known
//! subresources, and for a write every other parameter without a value. S3 also refuses unknown XML elements.
//!
//! A list has entries separated by spaces. Of a list of rules, the first whose name matches decides:
//!
//! | rule | meaning |
//! |---|---|
//! | `name`, `prefix*` | refused |
//! | `name=a\|b` | accepted with these values, otherwise refused |
//! | `name=*` | accepted |

use crate::checksums::Algorithm;
use crate::query::Query;
use crate::signature::{self, Signing};
use hyper::header::HeaderName;
use hyper::{HeaderMap, Method};
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};

/// The query parameters that select an operation on an object, in S3 or MinIO. Buckets have some of them, too.
const SUBRESOURCES: &str = "acl annotation attributes encryption lambdaArn legal-hold part partNumber renameObject restore \
                            retention select tagging torrent uploadId uploads";
/// The other parameters that select an operation. They mean nothing in the URL of an object, where web pages add their own.
const OTHER_SUBRESOURCES: &str = "abac accelerate analytics append cors default-storage-class delete events \
                                  intelligent-tiering inventory lifecycle location logging metadataConfiguration \
                                  metadataInventoryTable metadataJournalTable metadataTable metrics notification \
                                  object-lock ownershipControls policy policyStatus publicAccessBlock replication \
                                  replication-check replication-metrics replication-reset replication-reset-status \
                                  requestPayment session versioning versions website";

/// Applies to every write, after the rules of its operation.
const CONDITIONS: &str = "if-match if-none-match if-unmodified-since content-range x-amz-if-* x-amz-object-if-* \
                          x-amz-rename-source* x-amz-write-offset-bytes";
const IF_ETAG: &str = "if-match=* if-none-match=*";
const ACL: &str = "x-amz-acl=private|public-read|public-read-write|authenticated-read|aws-exec-read|\
                   bucket-owner-read|bucket-owner-full-control|log-delivery-write x-amz-grant-*";
const ENCRYPTION: &str = "x-amz-server-side-encryption-bucket-key-enabled=* x-amz-server-side-encryption*";
const CUSTOMER_KEY: &str = "x-amz-server-side-encryption-customer-*";
const SOURCE_KEY: &str = "x-amz-copy-source-server-side-encryption-*";
const LOCK: &str = "x-amz-object-lock-legal-hold=* x-amz-object-lock-mode=* x-amz-object-lock-retain-until-date=* \
                    x-amz-object-lock-*";
const NO_LOCK: &str = "x-amz-object-lock-legal-hold=OFF x-amz-object-lock-*";
const ALGORITHM: &str = "x-amz-checksum-algorithm=CRC32|CRC32C|CRC64NVME|SHA1|SHA256 \
                         x-amz-sdk-checksum-algorithm=CRC32|CRC32C|CRC64NVME|SHA1|SHA256";
const CHECKSUM: &str = "x-amz-checksum-crc32=* x-amz-checksum-crc32c=* x-amz-checksum-crc64nvme=* x-amz-checksum-sha1=* \
                        x-amz-checksum-sha256=* x-amz-checksum-mode=* x-amz-checksum-type=* x-amz-checksum-*";
const CHECKSUM_TYPE: &str = "x-amz-checksum-type=COMPOSITE|FULL_OBJECT";
const TRAILER: &str = "x-amz-trailer=x-amz-checksum-crc32|x-amz-checksum-crc32c|x-amz-checksum-crc64nvme|\
                       x-amz-checksum-sha1|x-amz-checksum-sha256";
const COPY: &str = "x-amz-metadata-directive=COPY|REPLACE x-amz-tagging-directive=COPY|REPLACE x-amz-copy-source-range";
const BUCKET: &str = "x-amz-object-ownership=BucketOwnerEnforced|BucketOwnerPreferred|ObjectWriter";
/// Only PutObject unpacks an archive.
const NO_SNOWBALL: &str = "x-amz-meta-snowball-auto-extract=false";
/// An entry of an archive is not verified by itself.
const NO_CHECKS: &str = "content-md5 x-amz-checksum-* x-amz-content-sha256 x-amz-expected-bucket-owner \
                         x-amz-sdk-checksum-algorithm x-amz-trailer";
/// Stands for an operation in the rules for the PAX records of a snowball upload.
pub const ARCHIVE_ENTRY: &str = "an entry";
const XML_BODY: &[&str] = &[ALGORITHM, CHECKSUM];

/// The rules for the headers of an operation, and its subresources. `None` if it is not implemented.
fn rules_of(operation: &str) -> Option<(&'static [&'static str], &'static str)> {
    Some(match operation {
        ARCHIVE_ENTRY => (&[ACL, ENCRYPTION, NO_LOCK, NO_CHECKS], ""),
        "AbortMultipartUpload" | "ListParts" => (&[], "uploadId"),
        "CompleteMultipartUpload" => (&[ALGORITHM, CHECKSUM_TYPE, CHECKSUM, CUSTOMER_KEY, IF_ETAG], "uploadId"),
        "CopyObject" => (&[ACL, ALGORITHM, COPY, ENCRYPTION, IF_ETAG, LOCK, SOURCE_KEY], ""),
        "CreateBucket" => (&[ACL, ALGORITHM, BUCKET, CHECKSUM], ""),
        "CreateMultipartUpload" => (&[ACL, ALGORITHM, CHECKSUM_TYPE, ENCRYPTION, LOCK, NO_SNOWBALL], "uploads"),
        "DeleteBucket" | "HeadBucket" | "ListBuckets" | "ListObjects" | "ListObjectsV2" => (&[], ""),
        "DeleteBucketCors" | "GetBucketCors" => (&[], "cors"),
        "DeleteBucketLifecycle" | "GetBucketLifecycleConfiguration" => (&[], "lifecycle"),
        "DeleteBucketPolicy" | "GetBucketPolicy" => (&[], "policy"),
        "DeleteBucketTagging" | "DeleteObjectTagging" | "GetBucketTagging" | "GetObjectTagging" => (&[], "tagging"),
        "DeleteObject" => (&["if-match=* x-amz-if-match-last-modified-time=* x-amz-if-match-size=*"], ""),
        "DeleteObjects" => (XML_BODY, "delete"),
        "GetBucketAccelerateConfiguration" => (&[], "accelerate"),
        "GetBucketAcl" | "GetObjectAcl" => (&[], "acl"),
        "GetBucketEncryption" => (&[], "encryption"),
        "GetBucketLocation" => (&[], "location"),
        "GetBucketLogging" => (&[], "logging"),
        "GetBucketNotificationConfiguration" => (&[], "notification"),
        "GetBucketPolicyStatus" => (&[], "policyStatus"),
        "GetBucketReplication" => (&[], "replication"),
        "GetBucketRequestPayment" => (&[], "requestPayment"),
        "GetBucketVersioning" => (&[], "versioning"),
        "GetBucketWebsite" => (&[], "website"),
        "GetObject" | "HeadObject" => (&[CUSTOMER_KEY], "partNumber"),
        "GetObjectAttributes" => (&[CUSTOMER_KEY], "attributes"),
        "GetObjectLegalHold" => (&[], "legal-hold"),
        "GetObjectLockConfiguration" => (&[], "object-lock"),
        "GetObjectRetention" => (&[], "retention"),
        "ListMultipartUploads" => (&[], "uploads"),
        "ListObjectVersions" => (&[], "versions"),
        "PostObject" => (&[ACL, ALGORITHM, CHECKSUM, ENCRYPTION, LOCK, NO_SNOWBALL, "x-minio-fanout-list"], ""),
        "PutBucketAcl" | "PutObjectAcl" => (&[ACL, ALGORITHM, CHECKSUM], "acl"),
        "PutBucketCors" => (XML_BODY, "cors"),
        "PutBucketLifecycleConfiguration" => (XML_BODY, "lifecycle"),
        "PutBucketNotificationConfiguration" => (XML_BODY, "notification"),
        "PutBucketPolicy" => (XML_BODY, "policy"),
        "PutBucketTagging" | "PutObjectTagging" => (XML_BODY, "tagging"),
        "PutBucketVersioning" => (XML_BODY, "versioning"),
        "PutObject" => (&[ACL, ALGORITHM, CHECKSUM, ENCRYPTION, IF_ETAG, LOCK, TRAILER], ""),
        "PutObjectLegalHold" => (XML_BODY, "legal-hold"),
        "PutObjectLockConfiguration" => (XML_BODY, "object-lock"),
        "PutObjectRetention" => (XML_BODY, "retention"),
        "UploadPart" => (&[ALGORITHM, CHECKSUM, CUSTOMER_KEY, TRAILER], "partNumber uploadId"),
        "UploadPartCopy" => (&[CUSTOMER_KEY, SOURCE_KEY], "partNumber uploadId"),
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
        "CreateBucketConfiguration" => "Key LocationConstraint Tag Tags Value",
        "Delete" => "ETag Key LastModifiedTime Object Quiet Size VersionId",
        "BucketLifecycleConfiguration" | "LifecycleConfiguration" => {
            "AbortIncompleteMultipartUpload And Date Days DaysAfterInitiation Expiration ExpiredObjectDeleteMarker \
             ExpiryUpdatedAt Filter ID Key NewerNoncurrentVersions NoncurrentDays NoncurrentVersionExpiration \
             ObjectSizeGreaterThan ObjectSizeLessThan Prefix Rule Status Tag Value"
        }
        "LegalHold" => "Status",
        "NotificationConfiguration" => "Event Filter FilterRule Id Name Queue QueueConfiguration S3Key Value",
        "ObjectLockConfiguration" => "Days DefaultRetention Mode ObjectLockEnabled Rule Years",
        "Retention" => "Mode RetainUntilDate",
        "Tagging" => "Key Tag TagSet Value",
        "VersioningConfiguration" => "MfaDelete Status",
        _ => "",
    }
}

/// Clients spell algorithms and booleans in either case. The operations compare all other values exactly.
fn is_value(name: &str, listed: &str, value: &str) -> bool {
    let ignores_case = name.ends_with("-algorithm") || name == "x-amz-trailer" || listed == "false";
    listed == "*" || listed == value || (ignores_case && listed.eq_ignore_ascii_case(value))
}

/// Whether a rule accepts a header. `None` if it is about another.
fn verdict(rule: &str, name: &str, value: &str) -> Option<bool> {
    match rule.split_once('=') {
        Some((listed, values)) => {
            (listed == name).then(|| values.split('|').any(|listed| is_value(name, listed, value)))
        }
        None => rule.strip_suffix('*').map_or(rule == name, |prefix| name.starts_with(prefix)).then_some(false),
    }
}

/// Whether a list has this entry.
pub fn lists(list: &str, name: &str) -> bool {
    // The search is far quicker, and rules out most names.
    list.contains(name) && list.split_ascii_whitespace().any(|entry| entry == name)
}

/// The query parameters that select this operation. [`check`] refuses those of all others.
pub fn subresources_of(operation: &str) -> impl Iterator<Item = &'static str> {
    rules_of(operation).unwrap_or_default().1.split_ascii_whitespace()
}

/// Whether a query parameter selects an operation.
pub fn is_subresource(name: &str) -> bool {
    lists(SUBRESOURCES, name) || lists(OTHER_SUBRESOURCES, name)
}

fn unsupported(operation: &str, kind: &str, name: &str) -> S3Error {
    s3_error!(NotImplemented, "{operation} does not support the {kind} {name:?}, or not with this value")
}

/// Refuses a header, or the form field that stands for it. An empty one says nothing.
pub fn check_header(operation: &str, name: &str, value: &str) -> S3Result<()> {
    let (rules, _) = rules_of(operation).unwrap_or_default();
    let is_read = ["Get", "Head", "List"].iter().any(|verb| operation.starts_with(verb));
    let mut rules = rules.iter().copied().chain((!is_read).then_some(CONDITIONS)).flat_map(str::split_ascii_whitespace);
    match rules.find_map(|rule| verdict(rule, name, value)).filter(|_| !value.is_empty()) {
        None | Some(true) => Ok(()),
        Some(false) if name == "x-amz-acl" => Err(s3_error!(InvalidArgument, "there is no such canned ACL")),
        Some(false) => Err(unsupported(operation, "option", name)),
    }
}

/// Refuses an element of an XML body.
pub fn check_element(root: &str, name: &str) -> S3Result<()> {
    if lists(elements(root), name) {
        return Ok(());
    }
    let mut error = unsupported(root, "element", name);
    // `s3s` reads the checksums of more algorithms in a part. They get the code of all other unknown elements of a part.
    if root.ends_with("MultipartUpload") && name.starts_with("Checksum") {
        error.set_code(S3ErrorCode::MalformedXML);
    }
    Err(error)
}

/// Refuses a request with a header or a query parameter that its operation can neither honor nor ignore.
pub fn check(operation: &str, method: &Method, headers: &HeaderMap, query: &Query, signing: Signing) -> S3Result<()> {
    let Some((rules, subresources)) = rules_of(operation) else {
        return Err(s3_error!(NotImplemented, "{operation} is not supported"));
    };
    let reads_object = matches!(operation, "GetObject" | "HeadObject");
    for (name, value) in query.pairs().filter(|(name, _)| !lists(subresources, name)) {
        // S3 reserves the names that begin with `x-` for logs.
        let is_known = signature::PARAMETERS.contains(&name) || signing.is_header(name) || name == "versionId";
        let looks_like_subresource = value.is_empty() && !is_known && !name.starts_with("x-");
        let is_listed = if reads_object { lists(SUBRESOURCES, name) } else { is_subresource(name) };
        if is_listed || (looks_like_subresource && !method.is_safe()) {
            return Err(unsupported(operation, "query parameter", name));
        }
    }
    for (name, value) in headers.iter().filter(|(name, _)| may_have_rule(name.as_str())) {
        check_header(operation, name.as_str(), &String::from_utf8_lossy(value.as_bytes()))?;
    }
    if rules.contains(&CHECKSUM) { check_one_checksum(headers.keys().map(HeaderName::as_str)) } else { Ok(()) }
}

fn may_have_rule(header: &str) -> bool {
    header.starts_with("x-amz-") || header.starts_with("if-") || header == "content-range"
}

/// Refuses several checksums among these headers or form fields, because only one would be verified.
pub fn check_one_checksum<'n>(names: impl Iterator<Item = &'n str>) -> S3Result<()> {
    if 1 < names.filter_map(Algorithm::of_header).count() {
        return Err(s3_error!(InvalidRequest, "a request has at most one x-amz-checksum-* value"));
    }
    Ok(())
}
