//! Accepts signatures whose region `s3s` 0.14 refuses, such as `US`, the default of s3cmd.
//!
//! The signature is verified here, and replaced by one for [`REGION`]. Signed chunks depend on the client's signature, so such a
//! request gets S3's error for a wrong region. SDKs then repeat it with the region that the error names.
//!
//! Invariant: `s3s` verifies the new signature. If it reads the request differently from this file, it refuses the request.

use crate::access::AccessKeys;
use crate::api::Api;
use crate::buckets::REGION;
use crate::query::Query;
use crate::signature::{Signing, signed_headers};
use base::hex;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::http::request::Parts;
use percent_encoding::{AsciiSet, percent_decode_str, percent_encode};
use ring::{digest, hmac};
use s3s::auth::S3Auth;
use s3s::region::Region;
use s3s::{S3Result, s3_error};
use std::sync::Arc;
use wire::http::ESCAPED;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const CREDENTIAL: &str = "X-Amz-Credential";
const SIGNATURE: &str = "X-Amz-Signature";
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
    payload: &'r str,
    signature: &'r str,
}

impl<'r> Signed<'r> {
    /// `None` if the request has no version 4 signature, or a malformed one.
    fn of(parts: &'r Parts, query: &'r Query, signing: Signing) -> Option<Signed<'r>> {
        let header = |name: &str| parts.headers.get(name)?.to_str().ok();
        let (credential, time, headers, payload, signature) = match signing {
            Signing::Header => {
                let authorization = header("authorization")?;
                let credential = authorization.strip_prefix(ALGORITHM)?.trim_start().strip_prefix("Credential=")?;
                let signature = authorization.rsplit_once("Signature=")?.1.trim();
                let (time, payload) = (header("x-amz-date")?, header("x-amz-content-sha256")?);
                (credential.split(',').next()?, time, signed_headers(authorization)?, payload, signature)
            }
            Signing::UrlV4 => {
                let (time, headers) = (query.get("X-Amz-Date")?, query.get("X-Amz-SignedHeaders")?);
                (query.get(CREDENTIAL)?, time, headers, "UNSIGNED-PAYLOAD", query.get(SIGNATURE)?)
            }
            Signing::Unsigned | Signing::Form | Signing::UrlV2 => return None,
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
    fn text(&self, parts: &Parts, path: &str, query: &Query) -> String {
        let mut names: Vec<&str> = self.headers.split(';').collect();
        names.sort_unstable();
        let normalized = |value: &HeaderValue| {
            String::from_utf8_lossy(value.as_bytes()).split_whitespace().collect::<Vec<_>>().join(" ")
        };
        let line = |name: &&str| {
            [name, ":", &parts.headers.get_all(*name).iter().map(normalized).collect::<Vec<_>>().join(","), "\n"]
                .concat()
        };
        let headers: String = names.iter().map(line).collect();
        let request = [parts.method.as_str(), path, &query.canonical(), &headers, &names.join(";"), self.payload];
        let hash = hex::encode(digest::digest(&digest::SHA256, request.join("\n").as_bytes()).as_ref());
        [ALGORITHM, self.time, &self.scope.join("/"), &hash].join("\n")
    }
}

/// Replaces a signature whose region `s3s` would refuse. Leaves all other requests unchanged.
///
/// # Errors
/// The access key is unknown, the signature is wrong, or the body has signed chunks.
pub async fn normalize(api: &Arc<Api>, parts: &mut Parts, query: &Query, signing: Signing) -> S3Result<()> {
    let is_refused = |signed: &Signed<'_>| !signed.scope[1].is_empty() && Region::new(signed.scope[1].into()).is_err();
    let Some(sent) = Signed::of(parts, query, signing).filter(is_refused) else { return Ok(()) };
    if sent.payload.starts_with("STREAMING-AWS4-") {
        let region = sent.scope[1];
        return Err(s3_error!(AuthorizationHeaderMalformed, "the region '{region}' is wrong; expecting '{REGION}'"));
    }
    let secret = AccessKeys(Arc::clone(api)).get_secret_key(sent.key_id).await?;
    let mut query = query.clone();
    query.remove(SIGNATURE);
    // Some clients sign the path as they send it, with reserved characters.
    let decoded: Vec<u8> = percent_decode_str(parts.uri.path()).collect();
    let path = percent_encode(&decoded, ESCAPED_IN_PATHS).to_string();
    let (key, signature) = (sent.key(secret.expose()), hex::decode(sent.signature.as_bytes()).unwrap_or_default());
    let is_valid = |path: &str| hmac::verify(&key, sent.text(parts, path, &query).as_bytes(), &signature).is_ok();
    if !is_valid(&path) && !is_valid(parts.uri.path()) {
        return Err(s3_error!(SignatureDoesNotMatch, "the signature is wrong: is the secret that of the access key?"));
    }
    let mut new = sent;
    new.scope[1] = REGION;
    let credential = format!("{}/{}", new.key_id, new.scope.join("/"));
    if signing == Signing::UrlV4 {
        query.set(CREDENTIAL, &credential);
    }
    let signature =
        hex::encode(hmac::sign(&new.key(secret.expose()), new.text(parts, &path, &query).as_bytes()).as_ref());
    if signing == Signing::UrlV4 {
        query.set(SIGNATURE, &signature);
        parts.uri = query.uri(&parts.uri)?;
    } else {
        let header =
            format!("{ALGORITHM} Credential={credential}, SignedHeaders={}, Signature={signature}", new.headers);
        parts.headers.insert(AUTHORIZATION, HeaderValue::try_from(header).expect("its parts come from a header"));
    }
    Ok(())
}
