//! Browser-based uploads: an HTML form that is posted to a bucket.
//!
//! ```text
//! body ─► its fields are read here, and written anew ─► s3s: signature, policy ─► `put`
//! ```
//!
//! `s3s` reads forms, but differs from S3. So this file
//!
//! - puts the name of the file where the key has `${filename}`,
//! - accepts any boundary,
//! - accepts a signed form until its policy expires,
//! - answers 403 if the fields are not what the policy demands,
//! - uses the fields `acl` and `tagging`, and writes the ETag with its quotes.
//!
//! Deliberately not here: the file, which `s3s` never sees (`form_file.rs`).
//!
//! Invariant: `s3s` sees exactly the fields that are used here. So the policy covers them.

use crate::api::Api;
use crate::form_file::FileEnd;
use crate::properties::tags_text;
use crate::receive::{OBJECT_BYTES_MAX, Reader, too_large};
use crate::signature_v2::Claim;
use crate::versions::VERSION_ID;
use crate::workarounds::is_forbidden_in_xml;
use crate::{objects, options, xml_response};
use http_body_util::BodyExt;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, ETAG, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Response, StatusCode};
use parking_lot::Mutex;
use ring::digest;
use s3s::dto::{ETag, ObjectCannedACL, PostResponse, PutObjectInput, PutObjectOutput, Tagging};
use s3s::post_policy::{PostPolicy, PostPolicyCondition};
use s3s::xml::{Deserialize, Deserializer};
use s3s::{Body, S3Request, S3Response, S3Result, s3_error};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Maximum size of the fields before the file, as in S3.
const FIELDS_BYTES_MAX: usize = 20 << 10;
/// Timeout for receiving these fields.
const FIELDS_SECONDS_MAX: u64 = 60;

/// The fields before the file, with lowercase names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Form(BTreeMap<String, String>);

/// The multipart boundary. `None` if the request is not a form.
pub fn boundary_of(parts: &Parts) -> Option<String> {
    let kind = parts.headers.get(CONTENT_TYPE).filter(|_| parts.method == hyper::Method::POST)?.to_str().ok()?;
    let mut fields = kind.split(';').map(str::trim);
    if !fields.next()?.eq_ignore_ascii_case("multipart/form-data") {
        return None;
    }
    let boundary = fields.find_map(|field| field.strip_prefix("boundary="))?.trim_matches('"');
    Some(boundary.to_owned()).filter(|boundary| !boundary.is_empty())
}

/// Refuses a request that is no form for [`boundary_of`], but might be one for `s3s`, which would accept its signature.
pub fn ensure_no_form(parts: &Parts) -> S3Result<()> {
    let is_form = |kind: &HeaderValue| {
        let kind = kind.as_bytes().to_ascii_lowercase();
        kind.starts_with(b"multipart/form-data") && kind.windows(8).any(|word| word == b"boundary")
    };
    if parts.method == hyper::Method::POST && parts.headers.get_all(CONTENT_TYPE).iter().any(is_form) {
        return Err(s3_error!(MalformedPOSTRequest, "the Content-Type of the form cannot be read"));
    }
    Ok(())
}

/// The offset after the first match of `pattern` from `from` on.
fn end_of(pattern: &str, text: &[u8], from: usize) -> Option<usize> {
    let found = text[from..].windows(pattern.len()).position(|window| window == pattern.as_bytes())?;
    Some(from + found + pattern.len())
}

/// A parameter of a line such as `Content-Disposition: form-data; name="file"; filename="cat.jpg"`.
fn parameter<'l>(line: &'l str, name: &str) -> Option<&'l str> {
    Some(line.split_once(&format!(" {name}=\""))?.1.split_once('"')?.0)
}

impl Form {
    /// Reads the fields, and where the bytes of the file begin. `None` if that has not arrived yet.
    fn read(text: &[u8], boundary: &str) -> S3Result<Option<(Form, usize)>> {
        let wrong = || s3_error!(MalformedPOSTRequest, "the form cannot be read");
        let (mut form, line) = (Form::default(), format!("\r\n--{boundary}\r\n"));
        let Some(mut at) = end_of(&line[2..], text, 0) else { return Ok(None) };
        loop {
            let Some(value_at) = end_of("\r\n\r\n", text, at) else { return Ok(None) };
            let head = std::str::from_utf8(&text[at..value_at]).map_err(|_| wrong())?;
            let is_disposition = |line: &&str| line.to_ascii_lowercase().starts_with("content-disposition:");
            let disposition = head.split(['\r', '\n']).find(is_disposition).ok_or_else(wrong)?;
            let name = parameter(disposition, "name").ok_or_else(wrong)?.to_ascii_lowercase();
            if name == "file" {
                let path = parameter(disposition, "filename").unwrap_or_default();
                let file = path.rsplit(['/', '\\']).next().unwrap_or_default();
                if let Some(key) = form.0.get_mut("key") {
                    *key = key.replace("${filename}", file);
                }
                return Ok(Some((form, value_at)));
            }
            let Some(next) = end_of(&line, text, value_at) else { return Ok(None) };
            // For some parsers, this value would be empty, and other fields would follow it.
            if text[value_at..].starts_with(&line.as_bytes()[2..]) {
                return Err(wrong());
            }
            let value = std::str::from_utf8(&text[value_at..next - line.len()]).map_err(|_| wrong())?;
            form.0.insert(name, value.to_owned());
            at = next;
        }
    }

    /// A boundary that `s3s` accepts. It is a hash of the fields, so none of them contains it.
    fn boundary(&self) -> String {
        let mut hash = digest::Context::new(&digest::SHA256);
        self.0.iter().flat_map(|(name, value)| [name, value]).for_each(|text| hash.update(text.as_bytes()));
        base::hex::encode(hash.finish().as_ref())
    }

    /// Writes what comes before the bytes of the file.
    fn text(&self, boundary: &str) -> Vec<u8> {
        let head = |name: &str| format!("--{boundary}\r\nContent-Disposition: form-data; name=\"{name}\"");
        let fields: String = self.0.iter().map(|(name, value)| head(name) + "\r\n\r\n" + value + "\r\n").collect();
        // `s3s` puts the name of the file into the key again. This name leaves the key as it is.
        (fields + &head("file") + "; filename=\"${filename}\"\r\n\r\n").into_bytes()
    }

    /// Returns the body for `s3s`, and sets the headers that describe it.
    ///
    /// The body has no file. `s3s` computes the size of the file from `Content-Length`, and leaves reading it to the operation.
    fn stand_in(&self, headers: &mut HeaderMap, file_bytes: u64) -> Body {
        let boundary = self.boundary();
        let text = [self.text(&boundary), format!("\r\n--{boundary}--\r\n").into()].concat();
        let content_type = HeaderValue::try_from(format!("multipart/form-data; boundary={boundary}"));
        headers.insert(CONTENT_TYPE, content_type.expect("a hash has letters and digits"));
        headers.insert(CONTENT_LENGTH, (text.len() as u64 + file_bytes.min(OBJECT_BYTES_MAX)).into());
        Body::from(text)
    }

    /// Refuses fields that stand for unsupported headers. The others belong to the web page.
    pub fn check_options(&self) -> S3Result<()> {
        let mut fields = self.0.iter().filter(|(name, _)| name.starts_with("x-"));
        fields.try_for_each(|(name, value)| options::check_header("PostObject", name, value))?;
        // Unlike a header, a field can have any name. With a colon it would set a property, such as the checksum.
        let is_invalid =
            |name: &&String| name.starts_with("x-amz-meta-") && HeaderName::try_from(name.as_str()).is_err();
        if let Some(name) = self.0.keys().find(is_invalid) {
            return Err(s3_error!(InvalidArgument, "the field {name:?} does not have the name of an HTTP header"));
        }
        options::check_one_checksum(self.0.keys().map(String::as_str))?;
        options::check_header("PostObject", "x-amz-acl", self.field("acl"))
    }

    /// The value of a field. Empty if there is none.
    pub fn field(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Its version 2 signature, unless `s3s` verifies one of version 4.
    pub fn claim(&self) -> Option<Claim> {
        let signature = self.0.get("signature").filter(|_| !self.0.contains_key("x-amz-signature"))?;
        Some(Claim::new(self.field("policy").to_owned(), signature))
    }

    /// The sizes of the file that the policy allows.
    fn sizes(&self) -> RangeInclusive<u64> {
        let conditions = PostPolicy::from_base64(self.field("policy")).map(|policy| policy.conditions);
        conditions.iter().flatten().fold(0..=OBJECT_BYTES_MAX, |sizes, condition| match condition {
            PostPolicyCondition::ContentLengthRange { min, max } => *sizes.start().max(min)..=*sizes.end().min(max),
            _ => sizes,
        })
    }

    /// `s3s` refuses a policy that cannot be read.
    fn ensure_allowed(&self, bucket: &str) -> S3Result<()> {
        let is_signed = self.0.contains_key("x-amz-signature") || self.0.contains_key("signature");
        if self.0.contains_key("policy") && !is_signed {
            return Err(s3_error!(InvalidArgument, "a form with a policy has a signature"));
        }
        let Ok(policy) = PostPolicy::from_base64(self.field("policy")) else { return Ok(()) };
        let value = |name: &str| if name == "bucket" { bucket } else { self.field(name) };
        let holds = |condition: &PostPolicyCondition| match condition {
            PostPolicyCondition::Eq { field, value: wanted } => value(field) == wanted,
            PostPolicyCondition::StartsWith { field, prefix } => value(field).starts_with(prefix),
            PostPolicyCondition::ContentLengthRange { .. } => true,
        };
        if policy.conditions.iter().all(holds) {
            return Ok(());
        }
        Err(s3_error!(AccessDenied, "the fields of the form are not what its policy demands"))
    }
}

/// The file of a form and the result of storing it, as an extension of its request.
#[derive(Clone)]
pub struct Upload {
    file: Arc<Mutex<Option<Reader>>>,
    /// The response with status 201, if `s3s` cannot write it.
    created: Arc<Mutex<Option<Response<Body>>>>,
}

impl Upload {
    /// The response for a stored object, if `s3s` has failed because the key has a control character.
    pub fn response_instead_of(&self, response: &Response<Body>) -> Option<Response<Body>> {
        self.created.lock().take().filter(|_| response.status() == StatusCode::INTERNAL_SERVER_ERROR)
    }
}

/// The response with status 201. `workarounds::form_location` adds the location.
fn created(bucket: &str, key: &str, etag: &str, headers: &HeaderMap) -> S3Result<Response<Body>> {
    let xml = xml_response::document_of(&PostResponse { location: "", bucket, key, etag })?;
    let mut response = Response::new(Body::from(xml));
    *response.status_mut() = StatusCode::CREATED;
    response.headers_mut().clone_from(headers);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    Ok(response)
}

/// Receives the fields of a form, and returns its body for `s3s`.
pub async fn receive(parts: &mut Parts, mut body: Body, boundary: &str, bucket: &str) -> S3Result<Body> {
    let length = parts.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    if let Some(length) = length.filter(|length| OBJECT_BYTES_MAX + FIELDS_BYTES_MAX as u64 <= *length) {
        return Err(too_large(length));
    }
    let (mut text, deadline) = (Vec::new(), Instant::now() + Duration::from_secs(FIELDS_SECONDS_MAX));
    let (form, file_at) = loop {
        if let Some(read) = Form::read(&text, boundary)? {
            break read;
        }
        if FIELDS_BYTES_MAX < text.len() {
            return Err(s3_error!(MaxPostPreDataLengthExceededError, "the fields before the file are too long"));
        }
        match timeout_at(deadline, body.frame()).await {
            Ok(Some(Ok(frame))) => text.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Ok(Some(Err(_))) => return Err(s3_error!(IncompleteBody, "the form did not arrive whole")),
            Ok(None) => return Err(s3_error!(MalformedPOSTRequest, "the form has no file")),
            Err(_) => return Err(s3_error!(RequestTimeout, "the form did not come in time")),
        }
    };
    form.ensure_allowed(bucket)?;
    let sizes = form.sizes();
    let for_s3s = form.stand_in(&mut parts.headers, length.unwrap_or(u64::MAX).min(*sizes.start()));
    let file = Reader::of_form(body, FileEnd::new(boundary, sizes, text.split_off(file_at)));
    parts.extensions.insert(Upload { file: Arc::new(Mutex::new(Some(file))), created: Arc::default() });
    parts.extensions.insert(form);
    Ok(for_s3s)
}

/// Stores the object of a PUT, or of a form that `s3s` has converted to a PUT.
pub async fn put(api: &Api, mut request: S3Request<PutObjectInput>) -> S3Result<S3Response<PutObjectOutput>> {
    let Some(form) = request.extensions.remove::<Form>() else { return objects::put(api, request, None).await };
    if let Some(acl) = form.0.get("acl") {
        request.input.acl = Some(ObjectCannedACL::from(acl.clone()));
    }
    if let Some(algorithm) = form.0.get("x-amz-checksum-algorithm") {
        request.input.checksum_algorithm = Some(algorithm.clone().into());
    }
    if let Some(xml) = form.0.get("tagging") {
        let tagging = Tagging::deserialize(&mut Deserializer::new(xml.as_bytes()));
        let tagging = tagging.map_err(|_| s3_error!(MalformedXML, "the tags cannot be read"))?;
        request.input.tagging = Some(tags_text(&tagging.tag_set)?);
    }
    let upload: Upload = request.extensions.remove().expect("a form has an upload");
    let file = upload.file.lock().take();
    let bucket = request.input.bucket.clone();
    request.input.content_length = None;
    let mut response = objects::put(api, request, Some(file.expect("a form has a file"))).await?;
    let version = response.output.version_id.take().and_then(|id| HeaderValue::try_from(id).ok());
    response.headers.extend(version.map(|id| (VERSION_ID, id)));
    if let Some(etag) = response.output.e_tag.take() {
        let quoted = format!("\"{}\"", etag.value());
        response.headers.insert(ETAG, HeaderValue::try_from(&quoted).expect("an ETag is text"));
        if form.field("key").contains(is_forbidden_in_xml) {
            *upload.created.lock() = Some(created(&bucket, form.field("key"), &quoted, &response.headers)?);
        }
        // `s3s` copies this value unchanged into the redirect URL or the XML response.
        response.output.e_tag = Some(ETag::Strong(quoted));
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn form(fields: &[(&str, &str)]) -> Form {
        Form(fields.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn a_form_is_read_once_its_file_begins() {
        let text = b"--x\r\nContent-Disposition: form-data; name=\"Key\"\r\n\r\na/${filename}\r\n--x\r\n\
            Other: form-data; name=\"acl\"\r\ncontent-disposition: form-data; name=\"b\"\r\n\r\n1\r\n2\r\n--x\r\n\
            Content-Disposition: form-data; name=\"file\"; filename=\"C:\\d\\cat.jpg\"\r\n\r\nbytes\r\n--x--\r\n";
        let file_at = end_of("cat.jpg\"\r\n\r\n", text, 0).expect("it is there");
        for cut in 0..file_at {
            assert_eq!(Form::read(&text[..cut], "x").expect("a good form"), None, "cut at {cut}");
        }
        let read = form(&[("key", "a/cat.jpg"), ("b", "1\r\n2")]);
        assert_eq!(Form::read(text, "x").expect("a good form"), Some((read.clone(), file_at)));
        let written = read.text("x");
        assert_eq!(Form::read(&written, "x").expect("a good form"), Some((read, written.len())));
        assert!(Form::read(b"--x\r\nContent-Type: a\r\n\r\n", "x").is_err());
    }

    #[test]
    fn a_field_cannot_hide_others() {
        let field = |name: &str| format!("--x\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n");
        let text = format!("{}{}secret\r\n{}", field("submit"), field("policy"), field("file"));
        assert!(Form::read(text.as_bytes(), "x").is_err());
    }

    #[test]
    fn a_policy_demands_fields() {
        let policy = |conditions: &str| {
            let json = format!("{{\"expiration\": \"2099-01-01T00:00:00Z\", \"conditions\": [{conditions}]}}");
            base::base64::encode(json.as_bytes())
        };
        for (conditions, expected) in [
            ("{\"bucket\": \"box\"}, [\"starts-with\", \"$key\", \"a/\"]", true),
            ("{\"bucket\": \"other\"}", false),
            ("[\"eq\", \"$key\", \"a\"]", false),
            ("[\"starts-with\", \"$x-amz-meta-a\", \"b\"]", false),
        ] {
            let policy = policy(conditions);
            let signed = form(&[("key", "a/b"), ("policy", &policy), ("signature", "")]);
            assert_eq!(signed.ensure_allowed("box").is_ok(), expected, "{conditions}");
            assert!(form(&[("key", "a/b"), ("policy", &policy)]).ensure_allowed("box").is_err());
        }
    }
}
