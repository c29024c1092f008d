//! Accepts version 4 signatures that `s3s` refuses. They are verified here, and replaced by one that it accepts.
//!
//! - The region has other characters than those of AWS's regions, as `US`, the default of s3cmd. Signed chunks depend on the
//!   client's signature, so such a request gets S3's error for a wrong region. SDKs repeat it with the region in the error.
//! - curl before 8.3 signs the query as it sends it, unsorted.
//! - The Authorization header lists the signed headers unsorted. Sorting the list is enough.
//! - curl before 8.0 sends no `x-amz-content-sha256`. With `--data`, it signs the hash of the body, which is then received into
//!   memory. With `--upload-file`, it signs the hash of no bytes; as in MinIO, the body of such a PUT is unsigned.
//!
//! Invariant: `s3s` verifies the new signature. If it reads the request differently from this file, it refuses the request.

use crate::access::AccessKeys;
use crate::api::Api;
use crate::buckets::REGION;
use crate::buffered::BodyMemory;
use crate::query::Query;
use crate::receive::Reader;
use crate::signature::{Signing, signed_headers};
use base::hex;
use hyper::Method;
use hyper::body::Body as _;
use hyper::header::{AUTHORIZATION, HeaderValue, USER_AGENT};
use hyper::http::request::Parts;
use percent_encoding::{AsciiSet, percent_decode_str, percent_encode};
use ring::{digest, hmac};
use s3s::auth::S3Auth;
use s3s::region::Region;
use s3s::{Body, S3Result, s3_error};
use std::sync::Arc;
use wire::http::ESCAPED;

/// The largest body that is collected to compute its hash.
const HASHED_BYTES_MAX: u64 = 64 << 20;
const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const CREDENTIAL: &str = "X-Amz-Credential";
const SIGNATURE: &str = "X-Amz-Signature";
const PAYLOAD: &str = "x-amz-content-sha256";
const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
/// The bytes that are percent-encoded in a path.
pub const ESCAPED_IN_PATHS: &AsciiSet = &ESCAPED.remove(b'/');

/// The parts of a version 4 signature.
#[derive(Clone, Copy)]
struct Signed<'r> {
    key_id: &'r str,
    /// The date, region, service and `aws4_request`.
    scope: [&'r str; 4],
    time: &'r str,
    headers: &'r str,
    /// The hash of the body, or what stands for it. Empty if the request does not state it.
    payload: &'r str,
    signature: &'r str,
}

impl<'r> Signed<'r> {
    /// `None` if the request has no version 4 signature, or a malformed one.
    fn of(parts: &'r Parts, query: &'r Query, signing: Signing) -> Option<Signed<'r>> {
        let header = |name: &str| parts.headers.get(name)?.to_str().ok();
        let (credential, time, headers, payload, signature) = match signing {
            Signing::HeaderV4 => {
                let authorization = header("authorization")?;
                let credential = authorization.strip_prefix(ALGORITHM)?.trim_start().strip_prefix("Credential=")?;
                let signature = authorization.rsplit_once("Signature=")?.1.trim();
                let (time, payload) = (header("x-amz-date")?, header(PAYLOAD).unwrap_or_default());
                (credential.split(',').next()?, time, signed_headers(authorization)?, payload, signature)
            }
            Signing::UrlV4 => {
                let (time, headers) = (query.get("X-Amz-Date")?, query.get("X-Amz-SignedHeaders")?);
                (query.get(CREDENTIAL)?, time, headers, UNSIGNED, query.get(SIGNATURE)?)
            }
            Signing::Unsigned | Signing::Form | Signing::HeaderV2 | Signing::UrlV2 => return None,
        };
        let (key_id, scope) = credential.split_once('/')?;
        let scope = scope.split('/').collect::<Vec<_>>().try_into().ok()?;
        Some(Signed { key_id, scope, time, headers, payload, signature })
    }

    /// The signing key of this scope.
    fn key(&self, secret: &str) -> hmac::Key {
        let first = hmac::Key::new(hmac::HMAC_SHA256, format!("AWS4{secret}").as_bytes());
        self.scope
            .iter()
            .fold(first, |key, part| hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref()))
    }

    /// The string to sign, as the documentation of Signature Version 4 defines it.
    fn text(&self, parts: &Parts, path: &str, query: &str, sorts_headers: bool) -> String {
        let mut names: Vec<&str> = self.headers.split(';').collect();
        if sorts_headers {
            names.sort_unstable();
        }
        let normalized = |value: &HeaderValue| {
            String::from_utf8_lossy(value.as_bytes()).split_whitespace().collect::<Vec<_>>().join(" ")
        };
        let line = |name: &&str| {
            [name, ":", &parts.headers.get_all(*name).iter().map(normalized).collect::<Vec<_>>().join(","), "\n"]
                .concat()
        };
        let headers: String = names.iter().map(line).collect();
        let request = [parts.method.as_str(), path, query, &headers, &names.join(";"), self.payload];
        let hash = hex::encode(digest::digest(&digest::SHA256, request.join("\n").as_bytes()).as_ref());
        [ALGORITHM, self.time, &self.scope.join("/"), &hash].join("\n")
    }

    /// Whether the signature is valid for the canonical request, or for the request as it was sent.
    fn is_valid(&self, secret: &str, parts: &Parts, query: &Query) -> bool {
        let (key, signature) = (self.key(secret), hex::decode(self.signature.as_bytes()).unwrap_or_default());
        let canonical = query.canonical();
        let queries = [(&*canonical, true), (parts.uri.query().unwrap_or_default(), false)];
        [&*canonical_path(parts), parts.uri.path()].into_iter().any(|path| {
            let mut texts = queries.iter().map(|(query, sorts)| self.text(parts, path, query, *sorts));
            texts.any(|text| hmac::verify(&key, text.as_bytes(), &signature).is_ok())
        })
    }
}

fn canonical_path(parts: &Parts) -> String {
    let decoded: Vec<u8> = percent_decode_str(parts.uri.path()).collect();
    percent_encode(&decoded, ESCAPED_IN_PATHS).to_string()
}

/// Receives a body into memory. Returns its hash.
async fn buffer(body: &mut Body) -> S3Result<String> {
    let too_large = || {
        let mib = HASHED_BYTES_MAX >> 20;
        s3_error!(EntityTooLarge, "the signature is wrong, or the body has more than {mib} MiB and needs {PAYLOAD}")
    };
    if HASHED_BYTES_MAX < body.size_hint().lower() {
        return Err(too_large());
    }
    let (mut reader, mut all) = (Reader::new(std::mem::take(body)), Vec::new());
    let mut hash = digest::Context::new(&digest::SHA256);
    while let Some(part) = reader.next().await? {
        if HASHED_BYTES_MAX < (all.len() + part.len()) as u64 {
            return Err(too_large());
        }
        hash.update(&part);
        all.extend_from_slice(&part);
    }
    *body = Body::from(all);
    Ok(hex::encode(hash.finish().as_ref()))
}

/// Sorts the list of signed headers in the Authorization header. `s3s` takes them in the order of that list.
pub fn sort_signed_headers(parts: &mut Parts, signing: Signing) {
    let sent = parts.headers.get(AUTHORIZATION).filter(|_| signing == Signing::HeaderV4);
    let Some(sent) = sent.and_then(|value| std::str::from_utf8(value.as_bytes()).ok()) else { return };
    let Some(list) = signed_headers(sent).filter(|list| !list.split(';').is_sorted()) else { return };
    let mut names: Vec<&str> = list.split(';').collect();
    names.sort_unstable();
    let place = sent.substr_range(list).expect("the list is part of the header");
    let sorted = [&sent[..place.start], &names.join(";"), &sent[place.end..]].concat();
    parts
        .headers
        .insert(AUTHORIZATION, HeaderValue::from_bytes(sorted.as_bytes()).expect("its parts come from a header"));
}

/// Replaces a signature that `s3s` might refuse. Leaves all other requests unchanged.
///
/// # Errors
/// The access key is unknown, the signature is wrong, or the body has signed chunks.
pub async fn normalize(
    api: &Arc<Api>,
    parts: &mut Parts,
    (body, memory): (&mut Body, &Arc<BodyMemory>),
    query: &Query,
    signing: Signing,
) -> S3Result<()> {
    let Some(mut sent) = Signed::of(parts, query, signing) else { return Ok(()) };
    let (region, has_signed_chunks) = (sent.scope[1], sent.payload.starts_with("STREAMING-AWS4-"));
    let has_odd_region = !region.is_empty() && Region::new(region.into()).is_err();
    if has_odd_region && has_signed_chunks {
        return Err(s3_error!(AuthorizationHeaderMalformed, "the region '{region}' is wrong; expecting '{REGION}'"));
    }
    let is_curl = parts.headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"curl/"));
    let has_payload = !sent.payload.is_empty();
    let may_be_unsorted = is_curl && signing == Signing::HeaderV4 && !has_signed_chunks;
    if has_payload && !has_odd_region && !may_be_unsorted {
        return Ok(());
    }
    let secret = AccessKeys(Arc::clone(api)).get_secret_key(sent.key_id).await?;
    let (secret, mut query) = (secret.expose(), query.clone());
    query.remove(SIGNATURE);
    let mut new = Signed { payload: if has_payload { sent.payload } else { UNSIGNED }, ..sent };
    let empty_hash = hex::encode(digest::digest(&digest::SHA256, b"").as_ref());
    let body_hash;
    if !has_payload {
        sent.payload = &empty_hash;
        let is_unsigned = parts.method == Method::PUT && sent.is_valid(secret, parts, &query);
        if !is_unsigned && !body.is_end_stream() {
            // The signature can be verified only afterwards, so the request has no user yet.
            *body = memory.count(std::mem::take(body), 1, Vec::new);
            body_hash = buffer(body).await?;
            sent.payload = &body_hash;
        }
    }
    if !sent.is_valid(secret, parts, &query) {
        return Err(s3_error!(SignatureDoesNotMatch, "the signature is wrong: is the secret that of the access key?"));
    }
    new.scope[1] = REGION;
    let credential = format!("{}/{}", new.key_id, new.scope.join("/"));
    if signing == Signing::UrlV4 {
        query.set(CREDENTIAL, &credential);
    }
    let text = new.text(parts, &canonical_path(parts), &query.canonical(), true);
    let signature = hex::encode(hmac::sign(&new.key(secret), text.as_bytes()).as_ref());
    if signing == Signing::UrlV4 {
        query.set(SIGNATURE, &signature);
        parts.uri = query.uri(&parts.uri)?;
        return Ok(());
    }
    let header = format!("{ALGORITHM} Credential={credential}, SignedHeaders={}, Signature={signature}", new.headers);
    parts
        .headers
        .insert(AUTHORIZATION, HeaderValue::try_from(header.into_bytes()).expect("its parts come from a header"));
    if !has_payload {
        parts.headers.insert(PAYLOAD, HeaderValue::from_static(UNSIGNED));
    }
    Ok(())
}
