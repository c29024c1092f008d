//! Versioning over S3: the state of a bucket, the version that a request names, and `ListObjectVersions`.
//!
//! Invariant: in a bucket whose versioning was never set, a request runs the same commands as in a release without versions. So
//! it needs the same permissions, and a leader of that release can serve it.

use crate::api::{Api, ArgsBuilder};
use crate::listing::{Encoding, count_of, delimiter, text};
use crate::objects::{strong_etag, timestamp};
use crate::properties::http_date;
use crate::workarounds::{LastElements, echoed};
use commands::blobs::config::ConfigKind;
use commands::blobs::versioning::Versioning;
use hyper::HeaderMap;
use hyper::header::{ALLOW, HeaderName, HeaderValue, LAST_MODIFIED};
use s3s::dto::{
    BucketVersioningStatus, DeleteMarkerEntry, GetBucketVersioningInput, GetBucketVersioningOutput,
    ListObjectVersionsInput, ListObjectVersionsOutput, MFADelete, ObjectVersion, ObjectVersionStorageClass, Owner,
    PutBucketVersioningInput, PutBucketVersioningOutput,
};
use s3s::xml::Serializer;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result, s3_error};
use service::blob_io::blob_info::BlobInfo;
use service::executor::root;
use wire::value::Value;

/// The header with the ID of a version.
pub const VERSION_ID: HeaderName = HeaderName::from_static("x-amz-version-id");
const DELETE_MARKER: HeaderName = HeaderName::from_static("x-amz-delete-marker");

/// The entries that the server reads at a time for itself.
const PAGE_COUNT: &str = "1000";

/// The name and the version with which a page ends.
pub struct Place {
    name: Vec<u8>,
    id: Option<String>,
}

/// An object, or one of its versions.
#[derive(Clone, Copy)]
pub struct Target<'r> {
    pub bucket: &'r str,
    pub key: &'r str,
    /// `None` for the current version.
    pub version: Option<&'r str>,
}

impl<'r> Target<'r> {
    /// The current version of an object.
    pub fn current(bucket: &'r str, key: &'r str) -> Target<'r> {
        Target { bucket, key, version: None }
    }

    /// A command about it, with these arguments between the name and the version.
    pub fn command(self, subcommand: &str, arguments: &[&str]) -> ArgsBuilder {
        let mut args = ArgsBuilder::blob(subcommand, self.bucket, self.key);
        for argument in arguments.iter().copied().chain(self.version.into_iter().flat_map(|id| ["VERSION", id])) {
            args.add(argument);
        }
        args
    }
}

/// What a command that stores an object has returned.
pub struct Written {
    pub etag: String,
    /// Only if versioning is enabled.
    pub version: Option<String>,
}

impl Written {
    /// Reads the reply, with or without WITHVERSION.
    pub fn of(reply: &Value) -> Written {
        match reply.elements() {
            [etag, id] => Written { etag: text(etag), version: Some(text(id)).filter(|id| id != "null") },
            _ => Written { etag: text(reply), version: None },
        }
    }
}

/// Whether the operation can name a version in its query.
pub fn takes_version(operation: &str) -> bool {
    let is_on_object = ["GetObject", "DeleteObject", "PutObject"].iter().any(|verb| operation.starts_with(verb));
    operation == "HeadObject" || (is_on_object && operation != "PutObject")
}

/// Refuses any version but `null`.
pub fn ensure_no_version(version: Option<&str>) -> S3Result<()> {
    match version {
        None | Some("" | "null") => Ok(()),
        Some(_) => Err(s3_error!(NoSuchVersion, "there is no such version")),
    }
}

/// Whether an error says that there is no such object or version, or that it is a delete marker.
pub fn is_absence(error: &S3Error) -> bool {
    matches!(error.code(), S3ErrorCode::NoSuchKey | S3ErrorCode::NoSuchVersion | S3ErrorCode::MethodNotAllowed)
}

impl Api {
    /// Whether the versioning of a bucket has been set. Checks no permission.
    pub(super) async fn is_versioned(&self, bucket: &str) -> S3Result<bool> {
        Ok(self.known_settings(bucket).await?.contains_key(ConfigKind::Versioning.row()))
    }

    /// Refuses versioning and object lock until the cluster is upgraded.
    pub(super) fn ensure_versions_available(&self) -> S3Result<()> {
        if self.server.host().has_blob_versions() {
            return Ok(());
        }
        Err(s3_error!(NotImplemented, "versioning and object lock are available after `larder cluster upgrade`"))
    }

    /// What a request with this version ID is about. Without versioning, `null` is the object itself.
    pub(super) async fn target<'r>(&self, bucket: &'r str, key: &'r str, id: Option<&'r str>) -> S3Result<Target<'r>> {
        if id.is_none_or(str::is_empty) || !self.is_versioned(bucket).await? {
            return ensure_no_version(id).map(|()| Target::current(bucket, key));
        }
        Ok(Target { bucket, key, version: id })
    }

    /// Makes a write or a deletion return its version, if the bucket has versions.
    pub(super) async fn ask_for_version(&self, bucket: &str, args: &mut ArgsBuilder) {
        // The command reports a missing bucket, after its permission check.
        if self.is_versioned(bucket).await.unwrap_or(false) {
            args.add("WITHVERSION");
        }
    }

    /// The value of `x-amz-version-id` for an object that was read.
    pub(super) async fn version_id(&self, bucket: &str, blob: &BlobInfo) -> Option<String> {
        (blob.version.has_id || self.is_versioned(bucket).await.ok()?).then(|| blob.version.id().to_string())
    }

    /// The ID of the delete marker that is the latest version of a name. Checks no permission.
    pub(super) async fn latest_marker(&self, bucket: &str, key: &str) -> Option<String> {
        self.is_versioned(bucket).await.ok()?.then_some(())?;
        let mut args = ArgsBuilder::blob("VERSIONS", bucket, key);
        let page = self.call_as(root(), &args.add("COUNT").add("1").slices()).await.ok()?;
        let [name, _, _, _, id, _, is_marker] = page.elements().first()?.elements().first()?.elements() else {
            return None;
        };
        (name.as_bytes() == Some(key.as_bytes()) && is_marker.integer() == 1).then(|| text(id))
    }

    /// One page of the entries of BLOB VERSIONS, or of BLOB LIST in a bucket without versions, and where the next one begins.
    /// Checks no permission.
    pub(super) async fn unchecked_versions(
        &self,
        bucket: &str,
        prefix: &str,
        after: Option<Place>,
    ) -> S3Result<(Vec<Vec<Value>>, Option<Place>)> {
        let mut args =
            ArgsBuilder::blob(if self.is_versioned(bucket).await? { "VERSIONS" } else { "LIST" }, bucket, prefix);
        if let Some(Place { name, id }) = after {
            args.add("AFTER").add(name).option("VERSION", id.as_deref());
        }
        let reply = self.call_as(root(), &args.add("COUNT").add(PAGE_COUNT).slices()).await?;
        let [entries, _, next, id @ ..] = reply.elements() else { return Err(s3_error!(InternalError)) };
        let id = id.first().filter(|id| id.as_bytes().is_some()).map(text);
        let entries = entries.elements().iter().map(|entry| entry.elements().to_vec()).collect();
        Ok((entries, next.as_bytes().map(|name| Place { name: name.to_vec(), id })))
    }

    /// When a version or a delete marker was created. Checks no permission.
    async fn creation_time(&self, Target { bucket, key, version }: Target<'_>) -> Option<i64> {
        let mut after = None;
        loop {
            let (entries, next) = self.unchecked_versions(bucket, key, after).await.ok()?;
            let mut own = entries.iter().take_while(|entry| entry[0].as_bytes() == Some(key.as_bytes()));
            if let Some(entry) = own.find(|entry| entry.get(4).map(text).as_deref() == version) {
                return Some(entry[3].integer());
            }
            after = Some(next.filter(|next| next.name == key.as_bytes())?);
        }
    }

    /// As [`Api::open`], with only as much of the lock as the requester may see. An error has the headers that tell a delete marker
    /// from a missing object.
    pub(super) async fn open_for_read(&self, target: Target<'_>) -> S3Result<BlobInfo> {
        let mut error = match self.open(target).await {
            Err(error) if is_absence(&error) => error,
            Ok(mut blob) => {
                self.hide_forbidden_lock(target, &mut blob.version.lock).await?;
                return Ok(blob);
            }
            failed => return failed,
        };
        let mut headers = HeaderMap::new();
        let marker = match error.code() {
            S3ErrorCode::NoSuchKey => self.latest_marker(target.bucket, target.key).await,
            S3ErrorCode::MethodNotAllowed => {
                headers.insert(ALLOW, HeaderValue::from_static("DELETE"));
                let created = Box::pin(self.creation_time(target)).await.map(|ms| http_date(&timestamp(ms)));
                headers.extend(
                    created.and_then(|date| HeaderValue::try_from(date).ok()).map(|date| (LAST_MODIFIED, date)),
                );
                target.version.map(str::to_owned)
            }
            _ => None,
        };
        headers.insert(DELETE_MARKER, HeaderValue::from_static(if marker.is_some() { "true" } else { "false" }));
        headers.extend(marker.and_then(|id| HeaderValue::try_from(id).ok()).map(|id| (VERSION_ID, id)));
        error.set_headers(headers);
        Err(error)
    }
}

pub async fn get(
    api: &Api,
    request: S3Request<GetBucketVersioningInput>,
) -> S3Result<S3Response<GetBucketVersioningOutput>> {
    let status = api.public_document(&request.input.bucket, ConfigKind::Versioning).await?.map(|document| {
        BucketVersioningStatus::from_static(match Versioning::of_document(document.as_bytes()) {
            Versioning::Enabled => BucketVersioningStatus::ENABLED,
            Versioning::Suspended => BucketVersioningStatus::SUSPENDED,
        })
    });
    Ok(S3Response::new(GetBucketVersioningOutput { status, mfa_delete: None }))
}

pub async fn put(
    api: &Api,
    request: S3Request<PutBucketVersioningInput>,
) -> S3Result<S3Response<PutBucketVersioningOutput>> {
    api.ensure_versions_available()?;
    let PutBucketVersioningInput { bucket, versioning_configuration: configuration, .. } = request.input;
    if configuration.mfa_delete.is_some_and(|state| state.as_str() != MFADelete::DISABLED) {
        return Err(s3_error!(NotImplemented, "MfaDelete is not supported; use object lock"));
    }
    let state = match configuration.status.as_ref().map(BucketVersioningStatus::as_str) {
        Some(BucketVersioningStatus::ENABLED) => Versioning::Enabled,
        Some(BucketVersioningStatus::SUSPENDED) => Versioning::Suspended,
        _ => return Err(s3_error!(MalformedXML, "Status must be Enabled or Suspended")),
    };
    api.set_document(&bucket, ConfigKind::Versioning, state.document()).await?;
    Ok(S3Response::new(PutBucketVersioningOutput::default()))
}

/// The elements for the entries of BLOB VERSIONS or BLOB LIST. `s3s` would put the delete markers first, but clients rely on the
/// order.
fn elements_of(entries: &[Vec<Value>], encoding: Encoding, owner: &Owner) -> LastElements {
    let mut xml = Vec::new();
    let mut out = Serializer::new(&mut xml);
    for entry in entries {
        let (key, last_modified) = (Some(encoding.name(&text(&entry[0]))), Some(timestamp(entry[3].integer())));
        let (version_id, owner) = (Some(entry.get(4).map_or_else(|| "null".to_owned(), text)), Some(owner.clone()));
        let is_latest = Some(entry.get(5).is_none_or(|flag| flag.integer() == 1));
        let written = if entry.get(6).is_some_and(|flag| flag.integer() == 1) {
            out.content("DeleteMarker", &DeleteMarkerEntry { is_latest, key, last_modified, owner, version_id })
        } else {
            let version = ObjectVersion {
                e_tag: Some(strong_etag(&text(&entry[2]))),
                is_latest,
                key,
                last_modified,
                owner,
                size: Some(entry[1].integer()),
                storage_class: Some(ObjectVersionStorageClass::from_static(ObjectVersionStorageClass::STANDARD)),
                version_id,
                ..ObjectVersion::default()
            };
            out.content("Version", &version)
        };
        written.expect("a vector takes any text");
    }
    LastElements(xml)
}

pub async fn list(
    api: &Api,
    request: S3Request<ListObjectVersionsInput>,
) -> S3Result<S3Response<ListObjectVersionsOutput>> {
    let input = request.input;
    let (encoding, count) = (Encoding::of(input.encoding_type.as_ref())?, count_of(input.max_keys)?);
    let (delimiter, prefix) = (delimiter(input.delimiter.as_deref()), input.prefix.as_deref().unwrap_or_default());
    let (after, is_versioned) = (input.key_marker.as_deref(), api.is_versioned(&input.bucket).await.unwrap_or(false));
    let mut args = ArgsBuilder::blob(if is_versioned { "VERSIONS" } else { "LIST" }, &input.bucket, prefix);
    args.option("DELIMITER", delimiter).option("AFTER", after);
    args.option("VERSION", input.version_id_marker.as_deref().filter(|_| is_versioned));
    let page = api.page(&input.bucket, &mut args, count).await?;
    let elements = elements_of(&page.entries, encoding, &api.owner_of(&input.bucket).await?);
    let mut response = S3Response::new(ListObjectVersionsOutput {
        common_prefixes: encoding.prefixes(&page.prefixes),
        is_truncated: Some(page.next.is_some()),
        next_version_id_marker: page.next.as_ref().map(|_| page.next_id.unwrap_or_else(|| "null".to_owned())),
        next_key_marker: page.next.map(|next| encoding.name(&next)),
        delimiter: delimiter.map(|delimiter| encoding.name(delimiter)),
        key_marker: Some(encoding.name(after.unwrap_or_default())),
        prefix: Some(encoding.name(prefix)),
        version_id_marker: input.version_id_marker.as_deref().map(echoed),
        max_keys: Some(count),
        name: Some(input.bucket),
        encoding_type: input.encoding_type,
        ..ListObjectVersionsOutput::default()
    });
    response.extensions.insert(elements);
    Ok(response)
}
