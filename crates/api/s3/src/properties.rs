//! The properties that are stored with an object: content type, response headers, metadata, tags and ACL.
//!
//! Metadata are fields of the blob, so that `Larder-Meta-Owner` and `x-amz-meta-owner` are the same. Everything else is a
//! property, whose name begins with a colon.

use crate::api::ArgsBuilder;
use crate::checksums::StoredChecksum;
use crate::locks::RequestedLock;
use crate::withheld::Withheld;
use percent_encoding::utf8_percent_encode;
use s3s::dto::{Metadata, Tag, Tagging, Timestamp, TimestampFormat};
use s3s::{S3Result, s3_error};
use service::blob_io::blob_info::BlobInfo;
use std::collections::BTreeMap;
use wire::http::ESCAPED;

/// Maximum tags of an object, as in S3.
const TAGS_MAX: usize = 10;
/// Maximum size of metadata, as in S3.
const METADATA_BYTES_MAX: usize = 2 << 10;

/// The properties that a request sets on a new object.
#[derive(Clone, Default)]
pub struct Properties {
    pub content_type: Option<String>,
    /// Names without the colon, and values.
    pub headers: Vec<(&'static str, Option<String>)>,
    pub metadata: Option<Metadata>,
    pub tagging: Option<String>,
    pub acl: Option<String>,
    pub lock: RequestedLock,
}

/// Reads [`Properties`] from the input and the extensions of any request that creates an object.
macro_rules! properties {
    ($input:expr, $extensions:expr) => {{
        let expires = $input.expires.clone().map($crate::properties::normalized_expires);
        let storage_class = $input.storage_class.as_ref().map(|class| class.as_str().to_owned());
        $crate::properties::Properties {
            content_type: $input.content_type.clone(),
            headers: vec![
                ("cache-control", $input.cache_control.clone()),
                ("content-disposition", $input.content_disposition.clone()),
                ("content-encoding", $crate::properties::encoding($input.content_encoding.as_deref())),
                ("content-language", $input.content_language.clone()),
                ("expires", expires),
                ("redirect", $input.website_redirect_location.clone()),
                ("storage-class", storage_class.filter(|class| class != "STANDARD")),
            ],
            metadata: $input.metadata.clone(),
            tagging: $input.tagging.clone(),
            acl: $input.acl.as_ref().map(|acl| acl.as_str().to_owned()),
            lock: $crate::locks::RequestedLock {
                mode: $input.object_lock_mode.as_ref().map(|mode| mode.as_str().to_owned()),
                until: $input.object_lock_retain_until_date.clone(),
                hold: $input.object_lock_legal_hold_status.as_ref().map(|status| status.as_str().to_owned()),
            },
        }
        .with($extensions.get())
    }};
}
pub(super) use properties;

/// `aws-chunked` says how the request was sent, not how the object is encoded.
pub fn encoding(value: Option<&str>) -> Option<String> {
    let kept = value?.split(',').map(str::trim).filter(|coding| !coding.is_empty() && *coding != "aws-chunked");
    Some(kept.collect::<Vec<_>>().join(", ")).filter(|kept| !kept.is_empty())
}

/// A time as HTTP writes it.
pub fn http_date(time: &Timestamp) -> String {
    let mut text = Vec::new();
    time.format(TimestampFormat::HttpDate, &mut text).expect("a vector takes any text");
    String::from_utf8(text).expect("a date is text")
}

/// The value of `Expires`. A date is written anew, which corrects its weekday. Other text stays as it is.
pub fn normalized_expires(text: String) -> String {
    Timestamp::parse(TimestampFormat::HttpDate, &text).map_or(text, |time| http_date(&time))
}

impl Properties {
    /// Adds the headers that `s3s` has not parsed.
    pub fn with(mut self, withheld: Option<&Withheld>) -> Properties {
        let Some(withheld) = withheld else { return self };
        self.content_type = withheld.header("content-type").or(self.content_type);
        for (name, value) in &mut self.headers {
            let text = withheld.header(name);
            let text = if *name == "content-encoding" { encoding(text.as_deref()) } else { text };
            *value = text.or(value.take());
        }
        self
    }

    /// Adds them to a command that stores an object.
    ///
    /// # Errors
    /// Something is too long or invalid.
    pub fn put(&self, args: &mut ArgsBuilder) -> S3Result<()> {
        if let Some(content_type) = &self.content_type {
            args.add("TYPE").add(content_type);
        }
        let mut metadata_bytes = 0;
        for (name, value) in self.metadata.iter().flatten() {
            metadata_bytes += name.len() + value.len();
            args.add("META").add(name).add(value);
        }
        if METADATA_BYTES_MAX < metadata_bytes {
            return Err(s3_error!(MetadataTooLarge, "metadata have at most 2 KiB"));
        }
        for (name, value) in &self.headers {
            args.meta(&format!(":{name}"), value.as_ref());
        }
        if let Some(tagging) = &self.tagging {
            args.meta(":tags", Some(tags_text(&tags_of(tagging))?).filter(|tags| !tags.is_empty()));
        }
        args.meta(":acl", self.acl.as_ref().filter(|acl| *acl != "private"));
        self.lock.put(args)
    }

    /// Takes over what a copy request sets even if it keeps the source's metadata.
    pub fn for_copy(mut self, stated: Properties) -> Properties {
        for (name, value) in stated.headers {
            if matches!(name, "redirect" | "storage-class") && value.is_some() {
                self.headers.retain(|(kept, _)| *kept != name);
                self.headers.push((name, value));
            }
        }
        Properties { acl: stated.acl, lock: stated.lock, ..self }
    }

    /// The properties of an existing object, for a copy.
    pub fn of(blob: &BlobInfo) -> Properties {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let names =
            ["cache-control", "content-disposition", "content-encoding", "content-language", "expires", "redirect"];
        let metadata = blob.fields.iter().filter(|(name, _)| !name.starts_with(b":"));
        Properties {
            content_type: Some(text(&blob.media_type)).filter(|value| !value.is_empty()),
            headers: names.map(|name| (name, blob.property(name))).to_vec(),
            metadata: Some(metadata.map(|(name, value)| (text(name), text(value))).collect()),
            tagging: blob.property("tags"),
            acl: None,
            lock: RequestedLock::default(),
        }
    }
}

/// The checksum that is kept with an object.
pub fn checksum_of(blob: &BlobInfo) -> Option<StoredChecksum> {
    StoredChecksum::read(&blob.property("checksum")?)
}

/// The checksum of a part of an object, if it is kept. Parts are counted from 1.
pub fn part_checksum_of(blob: &BlobInfo, part: i32) -> Option<StoredChecksum> {
    let value = blob.property("part-checksums")?.split(' ').nth(usize::try_from(part - 1).ok()?)?.to_owned();
    Some(StoredChecksum { value, ..checksum_of(blob)? })
}

/// Parses tags in the format of `x-amz-tagging`.
pub fn tags_of(text: &str) -> Vec<Tag> {
    let decoded = |text: &str| {
        let (mut out, text) = (Vec::new(), text.replace('+', " "));
        match wire::http::percent_decode(text.as_bytes(), &mut out) {
            Some(()) => String::from_utf8_lossy(&out).into_owned(),
            None => text,
        }
    };
    let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.map(|(key, value)| Tag { key: Some(decoded(key)), value: Some(decoded(value)) }).collect()
}

/// Formats tags as in `x-amz-tagging`.
///
/// # Errors
/// There are too many tags, or a tag is too long or repeated.
pub fn tags_text(tags: &[Tag]) -> S3Result<String> {
    if TAGS_MAX < tags.len() {
        return Err(s3_error!(InvalidTag, "an object has at most {TAGS_MAX} tags"));
    }
    let mut pairs = BTreeMap::new();
    for tag in tags {
        let (key, value) = (tag.key.as_deref().unwrap_or_default(), tag.value.as_deref().unwrap_or_default());
        if key.is_empty() || 128 < key.chars().count() || 256 < value.chars().count() {
            return Err(s3_error!(InvalidTag, "the key of a tag has 1 to 128 characters, its value at most 256"));
        }
        if pairs.insert(key, value).is_some() {
            return Err(s3_error!(InvalidTag, "each key of a tag is there once"));
        }
    }
    let pairs = pairs
        .iter()
        .map(|(key, value)| format!("{}={}", utf8_percent_encode(key, ESCAPED), utf8_percent_encode(value, ESCAPED)));
    Ok(pairs.collect::<Vec<_>>().join("&"))
}

/// The tags of an object or a bucket, for a response.
pub fn tagging(text: Option<&str>) -> Tagging {
    Tagging { tag_set: text.map_or_default(tags_of) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aws_chunked_is_no_encoding_of_an_object() {
        for (stated, kept) in
            [("aws-chunked", None), ("gzip,aws-chunked", Some("gzip")), ("aws-chunked, br", Some("br"))]
        {
            assert_eq!(encoding(Some(stated)).as_deref(), kept);
        }
    }

    #[test]
    fn tags_read_back() {
        let text = "a%26b=c%20d&e=&e2=";
        assert_eq!(tags_text(&tags_of(text)).expect("good tags"), text);
        assert_eq!(tags_of("a=b+c")[0].value.as_deref(), Some("b c"));
        assert!(tags_text(&tags_of("a=1&a=2")).is_err());
        assert!(tags_text(&tags_of(&"x".repeat(129))).is_err());
    }
}
