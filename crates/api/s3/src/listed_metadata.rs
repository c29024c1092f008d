//! MinIO's extension of `ListObjectsV2`: with `metadata=true`, each object has its metadata and its tags.
//!
//! Invariant: a listing shows of an object only what the requester could read from it.

use crate::api::Api;
use crate::listing::{Page, text};
use crate::properties::Properties;
use crate::versions::Target;
use crate::workarounds::{LastElements, echoed};
use futures_util::future::join_all;
use s3s::S3Result;
use s3s::dto::Object;
use s3s::xml::{SerResult, SerializeContent, Serializer};

/// The objects that are opened at a time. Each may bring a small body.
const CONCURRENT_MAX: usize = 32;

/// `Owner-Id` for `owner-id`, as MinIO writes it. `None` if an XML element cannot have this name.
fn element_name(name: &str) -> Option<String> {
    let capitalized = |word: &str| word.get(..1).map_or_else(String::new, |first| first.to_uppercase() + &word[1..]);
    let is_valid = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    is_valid.then(|| format!("X-Amz-Meta-{}", name.split('-').map(capitalized).collect::<Vec<_>>().join("-")))
}

fn put_metadata(out: &mut Serializer<&mut Vec<u8>>, properties: Properties) -> SerResult {
    let headers = properties.headers.into_iter().filter(|(name, _)| *name != "redirect");
    let headers = headers.chain([("content-type", properties.content_type)]);
    let headers = headers.filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let own = properties.metadata.into_iter().flatten().filter_map(|(name, value)| Some((element_name(&name)?, value)));
    out.element("UserMetadata", |out| {
        headers.chain(own).try_for_each(|(name, value)| out.content(&name, &echoed(&value)))
    })?;
    properties.tagging.map_or(Ok(()), |tags| out.content("UserTags", &echoed(&tags)))
}

impl Api {
    /// What the requester may read of an object, apart from a refusal of its tags. `None` also if it was deleted meanwhile.
    async fn readable_properties(&self, target: Target<'_>) -> S3Result<Option<Properties>> {
        match self.open(target).await {
            Err(error) if error.status_code().is_some_and(|status| status.is_client_error()) => Ok(None),
            opened => opened.map(|blob| Some(Properties::of(&blob))),
        }
    }

    /// The elements for the `objects` of a page, with their metadata.
    pub(super) async fn with_metadata(
        &self,
        bucket: &str,
        page: &Page,
        objects: Vec<Object>,
    ) -> S3Result<LastElements> {
        let (keys, mut found) = (page.entries.iter().map(|entry| text(&entry[0])).collect::<Vec<_>>(), Vec::new());
        let open_all = async {
            for group in keys.chunks(if self.calls_leader { CONCURRENT_MAX } else { 1 }) {
                found.extend(
                    join_all(group.iter().map(|key| self.readable_properties(Target::current(bucket, key)))).await,
                );
            }
            Ok(())
        };
        self.pipelined(open_all).await?;
        let mut xml = Vec::new();
        for ((key, object), properties) in keys.iter().zip(objects).zip(found) {
            let mut properties = properties?;
            if let Some(tagged) = properties.as_mut().filter(|properties| properties.tagging.is_some())
                && self.ensure_tags_not_denied(Target::current(bucket, key)).await.is_err()
            {
                tagged.tagging = None;
            }
            let written = Serializer::new(&mut xml).element("Contents", |out| {
                object.serialize_content(out)?;
                properties.map_or(Ok(()), |properties| put_metadata(out, properties))
            });
            written.expect("a vector takes any text");
        }
        Ok(LastElements(xml))
    }
}
