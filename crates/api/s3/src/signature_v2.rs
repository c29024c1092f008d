//! Checks version 2 signatures, and replaces the valid ones that `s3s` refuses.
//!
//! - The time of a request is at most 15 minutes off. A presigned URL has no such time, and may expire at any date.
//! - `Content-Type` and `Content-MD5` are signed. `s3s` leaves out a header that is repeated or not UTF-8.
//! - A request for `/bucket` may be signed as `/bucket/`, as botocore does.
//! - The signature is compared in constant time. `s3s` compares it again, but only sees a valid one.
//! - `s3s` reads `Date` only in GMT, `x-amz-date` only in the format of version 4, and `Expires` only up to 30 December 9999.
//!   It also refuses a signature that a client has escaped twice. Such a request is verified here, and signed anew.
//!
//! As in S3, the signature covers neither the body nor query parameters other than [`SIGNED`].
//!
//! Invariant: a presigned URL runs an operation only if everything that selects the operation is signed. So version 2 cannot
//! presign the operations that are newer than it, such as PutObjectRetention: their signature is that of another operation.
//!
//! Source: Amazon S3 API Reference, "Signing and authenticating REST requests".

use crate::access::AccessKeys;
use crate::address::Address;
use crate::api::Api;
use crate::options;
use crate::query::Query;
use crate::signature::Signing;
use crate::withheld::is_date;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Uri};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use percent_encoding::percent_decode_str;
use ring::hmac;
use s3s::auth::{S3Auth, SecretKey};
use s3s::{S3Error, S3Result, s3_error};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How far the signer's clock may be off.
pub const SKEW_SECONDS_MAX: i64 = 15 * 60;
/// The latest expiry of a presigned URL: the end of the year 9999.
const EXPIRES_SECONDS_MAX: i64 = 253_402_300_799;
/// The query parameters that are part of the string to sign, sorted.
const SIGNED: &str = "accelerate acl analytics cors defaultObjectAcl delete inventory lifecycle location logging metrics \
                      notification object-lock partNumber policy replication requestPayment response-cache-control \
                      response-content-disposition response-content-encoding response-content-language \
                      response-content-type response-expires restore select select-type storageClass tagging torrent \
                      uploadId uploads versionId versioning versions website";

/// A signature that is not verified yet, with the text that it must sign.
pub struct Claim {
    text: String,
    signature: Vec<u8>,
}

impl Claim {
    /// `signature` is in base64.
    pub fn new(text: String, signature: &str) -> Claim {
        Claim { text, signature: base::base64::decode(signature.as_bytes()).unwrap_or_default() }
    }

    /// Takes the same time wherever the signature differs.
    fn is_valid(&self, secret: &SecretKey) -> bool {
        hmac::verify(&key_of(secret), self.text.as_bytes(), &self.signature).is_ok()
    }

    fn verify(&self, secret: &SecretKey) -> S3Result<()> {
        if self.is_valid(secret) {
            return Ok(());
        }
        Err(s3_error!(SignatureDoesNotMatch, "the version 2 signature is wrong: is the secret that of the access key?"))
    }
}

fn key_of(secret: &SecretKey) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.expose().as_bytes())
}

/// The access keys for `s3s`. It gets a secret only if the request's [`Claim`] is valid, or if there is none.
///
/// Verifying before `s3s` is called would look the key up twice, and a follower asks the leader for each lookup.
pub struct VerifyingKeys(pub AccessKeys);

#[async_trait::async_trait]
impl S3Auth for VerifyingKeys {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        let VerifyingKeys(keys @ AccessKeys(api)) = self;
        let secret = keys.get_secret_key(id).await?;
        api.claim.lock().as_ref().map_or(Ok(()), |claim| claim.verify(&secret))?;
        Ok(secret)
    }
}

fn header<'p>(parts: &'p Parts, name: &str) -> Option<&'p str> {
    std::str::from_utf8(parts.headers.get(name)?.as_bytes()).ok()
}

/// The access key and the signature of a request.
fn credential<'r>(parts: &'r Parts, query: &'r Query, signing: Signing) -> Option<(&'r str, &'r str)> {
    if signing == Signing::UrlV2 {
        return query.get("AWSAccessKeyId").zip(query.get("Signature"));
    }
    parts.headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("AWS ")?.split_once(':')
}

/// Reads a time in the format of HTTP with any time zone, or in that of version 4.
fn time_of(text: &str) -> Option<Timestamp> {
    DateTimeParser::new().relaxed_weekday(true).parse_timestamp(text).or_else(|_| text.parse()).ok()
}

/// Returns the time of the request.
fn check_time(parts: &Parts) -> S3Result<Timestamp> {
    let now = clients::wall_us() / 1_000_000;
    // If there are both, only the first is signed.
    let time = header(parts, "x-amz-date").or_else(|| header(parts, "date")).and_then(time_of);
    match time.filter(|time| 0 <= time.as_second()) {
        None => Err(s3_error!(AccessDenied, "a signed request needs a valid Date or x-amz-date header")),
        Some(time) if SKEW_SECONDS_MAX < (now - time.as_second()).abs() => {
            Err(s3_error!(RequestTimeTooSkewed, "the time of the request is more than 15 minutes off"))
        }
        Some(time) => Ok(time),
    }
}

/// Adds an `x-amz-date` that `s3s` can read, if it cannot read the time of the request. Returns whether it did.
fn restate_time(parts: &mut Parts, time: Timestamp) -> bool {
    let text = time.strftime("%Y%m%dT%H%M%SZ").to_string();
    let is_readable = match header(parts, "x-amz-date") {
        Some(sent) => sent == text,
        None => header(parts, "date").is_some_and(is_date),
    };
    if !is_readable {
        parts.headers.insert("x-amz-date", HeaderValue::try_from(text).expect("it has letters and digits"));
    }
    !is_readable
}

/// The query of a presigned URL with an expiry that `s3s` can read. `None` if it can read the URL as it is.
fn restated_query(query: &Query) -> Option<Query> {
    let readable_max = Timestamp::MAX.as_second();
    let expires = query.get("Expires")?.parse().ok().filter(|expires| *expires <= EXPIRES_SECONDS_MAX)?;
    (readable_max < expires || query.get("Signature")?.contains('%')).then(|| {
        let mut query = query.clone();
        query.set("Expires", &readable_max.min(expires).to_string());
        query
    })
}

/// The error for a presigned URL with a parameter that its holder could have added.
pub fn not_signed(name: &str) -> S3Error {
    s3_error!(AccessDenied, "a version 2 URL does not sign the parameter {name}; use version 4")
}

/// Refuses a presigned URL whose signature could be that of a request for another operation or another version.
pub fn check_url(operation: &str, headers: &HeaderMap, query: &Query) -> S3Result<()> {
    let is_signed = |name: &str| options::lists(SIGNED, name);
    // This header is signed, so it can vouch for the parameter `attributes`, but then the parameter must not be removed.
    let has_attributes = headers.contains_key("x-amz-object-attributes");
    if has_attributes != (operation == "GetObjectAttributes") {
        return Err(not_signed("attributes"));
    }
    if let Some(name) = options::subresources_of(operation).find(|name| !has_attributes && !is_signed(name)) {
        return Err(not_signed(name));
    }
    // With it, a listing also needs the permission to read the objects.
    if operation == "ListObjectsV2" && query.get("metadata") == Some("true") {
        return Err(not_signed("metadata"));
    }
    // Values are signed without escapes. So `a=1&b=2` has the signature of `a=1%26b%3D2`, which lacks `b`.
    let inner = query.pairs().filter(|(name, _)| is_signed(name)).flat_map(|(_, value)| value.split('&').skip(1));
    match inner.filter_map(|pair| pair.split('=').next()).find(|name| is_signed(name)) {
        Some(name) => Err(s3_error!(AccessDenied, "in a version 2 URL, a value cannot contain &{name}; use version 4")),
        None => Ok(()),
    }
}

/// The string to sign. `path` begins with the bucket.
fn text(parts: &Parts, query: &Query, signing: Signing, path: &str) -> String {
    let time = match signing {
        Signing::UrlV2 => query.get("Expires"),
        _ => header(parts, "date").filter(|_| !parts.headers.contains_key("x-amz-date")),
    };
    let standard = [Some(parts.method.as_str()), header(parts, "content-md5"), header(parts, "content-type"), time];
    let mut lines = standard.map(|line| line.unwrap_or_default().to_owned()).to_vec();
    let mut amz = BTreeMap::<&str, Vec<String>>::new();
    for (name, value) in parts.headers.iter().filter(|(name, _)| name.as_str().starts_with("x-amz-")) {
        amz.entry(name.as_str()).or_default().push(String::from_utf8_lossy(value.as_bytes()).trim().to_owned());
    }
    lines.extend(amz.iter().map(|(name, values)| format!("{name}:{}", values.join(","))));
    let pair = |name: &str| {
        query.get(name).map(|value| if value.is_empty() { name.to_owned() } else { format!("{name}={value}") })
    };
    let subresources = SIGNED.split_ascii_whitespace().filter_map(pair).collect::<Vec<_>>().join("&");
    lines.push(if subresources.is_empty() { path.to_owned() } else { format!("{path}?{subresources}") });
    lines.join("\n")
}

/// Checks a request with a version 2 signature, puts it into a form that `s3s` accepts, and returns its claim. Leaves all other
/// requests unchanged.
pub async fn normalize(
    api: &Arc<Api>,
    parts: &mut Parts,
    query: &Query,
    signing: Signing,
    address: &Address,
) -> S3Result<Option<Claim>> {
    if !matches!(signing, Signing::HeaderV2 | Signing::UrlV2) {
        return Ok(None);
    }
    let Some((key_id, signature)) = credential(parts, query, signing) else {
        return Err(s3_error!(InvalidArgument, "a version 2 signature needs an access key and a signature"));
    };
    for name in ["content-md5", "content-type", "date", "x-amz-date"] {
        if parts.headers.get_all(name).iter().count() != usize::from(header(parts, name).is_some()) {
            return Err(s3_error!(InvalidArgument, "the header {name} is repeated, or is not UTF-8"));
        }
    }
    let time = (signing == Signing::HeaderV2).then(|| check_time(parts)).transpose()?;
    let key_id = key_id.to_owned();
    // Some clients escape the signature of a URL twice.
    let signature = percent_decode_str(signature).decode_utf8_lossy();
    let claim_for = |path: &str| Claim::new(text(parts, query, signing, path), &signature);
    let bucket = if address.is_virtual { format!("/{}", address.bucket) } else { String::new() };
    let mut path = [&bucket, parts.uri.path()].concat();
    let (mut claim, mut secret) = (claim_for(&path), None);
    if !address.is_virtual && address.key.is_empty() && !path.ends_with('/') {
        let with_slash = claim_for(&format!("{path}/"));
        if with_slash.is_valid(secret.insert(secret_of(api, &key_id).await?)) {
            claim = with_slash;
            path.push('/');
            let target = parts.uri.query().map_or_else(|| path.clone(), |query| format!("{path}?{query}"));
            parts.uri = Uri::try_from(target).map_err(|_| s3_error!(InvalidURI))?;
        }
    }
    let restated = match time {
        Some(time) => restate_time(parts, time).then(|| query.clone()),
        None => restated_query(query),
    };
    let Some(mut query) = restated else { return Ok(Some(claim)) };
    let secret = match secret {
        Some(secret) => secret,
        None => secret_of(api, &key_id).await?,
    };
    claim.verify(&secret)?;
    let signature = hmac::sign(&key_of(&secret), text(parts, &query, signing, &path).as_bytes());
    let signature = base::base64::encode(signature.as_ref());
    if signing == Signing::UrlV2 {
        query.set("Signature", &signature);
        parts.uri = query.uri(&parts.uri)?;
    } else {
        let header = HeaderValue::try_from(format!("AWS {key_id}:{signature}"));
        parts.headers.insert(AUTHORIZATION, header.expect("the access key comes from a header"));
    }
    Ok(Some(claim))
}

async fn secret_of(api: &Arc<Api>, key_id: &str) -> S3Result<SecretKey> {
    let secret = AccessKeys(Arc::clone(api)).get_secret_key(key_id).await?;
    // Only `s3s` decides whether the request is that of the key's user.
    api.refresh_unsigned_requester();
    Ok(secret)
}
