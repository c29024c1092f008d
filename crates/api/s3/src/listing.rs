//! ListObjects and ListObjectsV2.
//!
//! The continuation token is the last name of the page. A name that XML would change is percent-encoded, after [`ENCODED`].

use crate::access::RequiredAccess;
use crate::api::{Api, ArgsBuilder};
use crate::objects::{strong_etag, timestamp};
use crate::query::Query;
use crate::signature_v4::ESCAPED_IN_PATHS;
use crate::workarounds::{echoed, is_forbidden_in_xml};
use percent_encoding::{percent_decode_str, utf8_percent_encode};
use s3s::dto::{
    CommonPrefix, EncodingType, ListObjectsInput, ListObjectsOutput, ListObjectsV2Input, ListObjectsV2Output, Object,
    ObjectStorageClass, Owner,
};
use s3s::{S3Request, S3Response, S3Result, s3_error};
use std::borrow::Cow;
use wire::http::ESCAPED;

/// Maximum entries of a page, as in S3.
pub const PAGE_COUNT_MAX: i32 = 1000;
/// Begins a continuation token that is percent-encoded.
const ENCODED: &str = "%%";

/// A page as BLOB LIST, UPLOADS and VERSIONS return it.
pub struct Page {
    pub entries: Vec<Vec<wire::value::Value>>,
    pub prefixes: Vec<String>,
    /// The last name or prefix, if there are more.
    pub next: Option<String>,
    /// The upload or the version of that name with which the page ends.
    pub next_id: Option<String>,
}

/// Whether names in a listing are URL-encoded.
#[derive(Clone, Copy)]
pub struct Encoding(bool);

impl Encoding {
    pub fn of(wanted: Option<&EncodingType>) -> S3Result<Encoding> {
        match wanted.map(EncodingType::as_str) {
            None => Ok(Encoding(false)),
            Some("url") => Ok(Encoding(true)),
            Some(_) => Err(s3_error!(InvalidArgument, "the encoding type is `url`")),
        }
    }

    pub fn name(self, name: &str) -> String {
        if self.0 { utf8_percent_encode(name, ESCAPED_IN_PATHS).to_string() } else { name.to_owned() }
    }

    pub fn prefixes(self, prefixes: &[String]) -> Option<Vec<CommonPrefix>> {
        let prefixes = prefixes.iter().map(|prefix| CommonPrefix { prefix: Some(self.name(prefix)) });
        Some(prefixes.collect()).filter(|prefixes: &Vec<_>| !prefixes.is_empty())
    }
}

/// The continuation token of a page that ends with this name.
fn token_of(name: String) -> String {
    // Parsers also normalize line ends, and some trim spaces.
    let is_changed = name.contains(|letter: char| letter.is_whitespace() || is_forbidden_in_xml(letter));
    if is_changed || name.starts_with(ENCODED) {
        format!("{ENCODED}{}", utf8_percent_encode(&name, ESCAPED))
    } else {
        name
    }
}

/// The name after which a continuation token continues.
fn name_of(token: &str) -> Cow<'_, str> {
    token.strip_prefix(ENCODED).map_or(token.into(), |encoded| percent_decode_str(encoded).decode_utf8_lossy())
}

/// Treats an empty delimiter, which restic sends, as absent.
pub fn delimiter(stated: Option<&str>) -> Option<&str> {
    stated.filter(|delimiter| !delimiter.is_empty())
}

/// How many entries a page may have.
pub fn count_of(wanted: Option<i32>) -> S3Result<i32> {
    match wanted {
        Some(count) if count < 0 => Err(s3_error!(InvalidArgument, "a page has at least 0 entries")),
        wanted => Ok(wanted.unwrap_or(PAGE_COUNT_MAX).min(PAGE_COUNT_MAX)),
    }
}

pub fn text(value: &wire::value::Value) -> String {
    String::from_utf8_lossy(&value.to_bytes()).into_owned()
}

impl Api {
    /// Runs a command that returns a page.
    pub(super) async fn page(&self, bucket: &str, args: &mut ArgsBuilder, count: i32) -> S3Result<Page> {
        // Even an empty page must report a missing bucket.
        args.add("COUNT").add(count.max(1).to_string());
        let reply = self.run(RequiredAccess::List(bucket), &args.slices()).await?;
        let [entries, prefixes, next, id @ ..] = reply.elements() else { return Err(s3_error!(InternalError)) };
        if count == 0 {
            return Ok(Page { entries: Vec::new(), prefixes: Vec::new(), next: None, next_id: None });
        }
        Ok(Page {
            entries: entries.elements().iter().map(|entry| entry.elements().to_vec()).collect(),
            prefixes: prefixes.elements().iter().map(text).collect(),
            next: next.as_bytes().map(|name| String::from_utf8_lossy(name).into_owned()),
            next_id: id.first().filter(|id| id.as_bytes().is_some()).map(text),
        })
    }

    async fn objects(
        &self,
        bucket: &str,
        prefix: Option<&str>,
        delimiter: Option<&str>,
        after: Option<&str>,
        count: i32,
    ) -> S3Result<Page> {
        let mut args = ArgsBuilder::blob("LIST", bucket, prefix.unwrap_or_default());
        self.page(bucket, args.option("DELIMITER", delimiter).option("AFTER", after), count).await
    }

    /// The bucket's owner, which listings report as the owner of every object.
    pub(super) async fn owner_of(&self, bucket: &str) -> S3Result<Owner> {
        let owner = self.settings(bucket).await?.remove("owner");
        Ok(owner_named(&owner.unwrap_or_else(|| "default".to_owned())))
    }
}

/// A user as S3 describes it.
pub fn owner_named(name: &str) -> Owner {
    Owner { display_name: Some(name.to_owned()), id: Some(name.to_owned()) }
}

fn objects_of(page: &Page, encoding: Encoding, owner: Option<&Owner>) -> Vec<Object> {
    let object = |entry: &Vec<wire::value::Value>| Object {
        e_tag: Some(strong_etag(&text(&entry[2]))),
        key: Some(encoding.name(&text(&entry[0]))),
        last_modified: Some(timestamp(entry[3].integer())),
        owner: owner.cloned(),
        size: Some(entry[1].integer()),
        storage_class: Some(ObjectStorageClass::from_static(ObjectStorageClass::STANDARD)),
        ..Object::default()
    };
    page.entries.iter().map(object).collect()
}

pub async fn list_objects(api: &Api, request: S3Request<ListObjectsInput>) -> S3Result<S3Response<ListObjectsOutput>> {
    let input = request.input;
    let (encoding, count) = (Encoding::of(input.encoding_type.as_ref())?, count_of(input.max_keys)?);
    let delimiter = delimiter(input.delimiter.as_deref());
    let page = api.objects(&input.bucket, input.prefix.as_deref(), delimiter, input.marker.as_deref(), count).await?;
    let owner = api.owner_of(&input.bucket).await?;
    Ok(S3Response::new(ListObjectsOutput {
        contents: Some(objects_of(&page, encoding, Some(&owner))),
        common_prefixes: encoding.prefixes(&page.prefixes),
        is_truncated: Some(page.next.is_some()),
        // Without a delimiter, clients continue after the last key.
        next_marker: page.next.as_ref().filter(|_| delimiter.is_some()).map(|next| encoding.name(next)),
        delimiter: delimiter.map(|delimiter| encoding.name(delimiter)),
        marker: Some(encoding.name(input.marker.as_deref().unwrap_or_default())),
        // Clients do not decode this one.
        prefix: Some(echoed(input.prefix.as_deref().unwrap_or_default())),
        max_keys: Some(count),
        name: Some(input.bucket),
        encoding_type: input.encoding_type,
        request_charged: None,
    }))
}

pub async fn list_objects_v2(
    api: &Api,
    request: S3Request<ListObjectsV2Input>,
) -> S3Result<S3Response<ListObjectsV2Output>> {
    let input = request.input;
    let (encoding, count) = (Encoding::of(input.encoding_type.as_ref())?, count_of(input.max_keys)?);
    let delimiter = delimiter(input.delimiter.as_deref());
    let token = input.continuation_token.as_deref().filter(|token| !token.is_empty()).map(name_of);
    let after = token.as_deref().or(input.start_after.as_deref());
    let page = api.objects(&input.bucket, input.prefix.as_deref(), delimiter, after, count).await?;
    let owner = if input.fetch_owner == Some(true) { Some(api.owner_of(&input.bucket).await?) } else { None };
    let (mut contents, mut elements) = (objects_of(&page, encoding, owner.as_ref()), None);
    if Query::of(&request.uri)?.get("metadata") == Some("true") {
        elements = Some(Box::pin(api.with_metadata(&input.bucket, &page, std::mem::take(&mut contents))).await?);
    }
    let mut response = S3Response::new(ListObjectsV2Output {
        key_count: Some((page.entries.len() + page.prefixes.len()) as i32),
        contents: Some(contents),
        common_prefixes: encoding.prefixes(&page.prefixes),
        is_truncated: Some(page.next.is_some()),
        next_continuation_token: page.next.map(token_of),
        continuation_token: input.continuation_token.as_deref().map(echoed),
        delimiter: delimiter.map(|delimiter| encoding.name(delimiter)),
        prefix: Some(encoding.name(input.prefix.as_deref().unwrap_or_default())),
        start_after: input.start_after.map(|after| encoding.name(&after)),
        max_keys: Some(count),
        name: Some(input.bucket),
        encoding_type: input.encoding_type,
        request_charged: None,
    });
    if let Some(elements) = elements {
        response.extensions.insert(elements);
    }
    Ok(response)
}
