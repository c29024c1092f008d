//! Snowball uploads: a PUT with `x-amz-meta-snowball-auto-extract: true` stores the files of a tar archive as objects.
//!
//! ```text
//! body ─► files, verified ─► first pass: BLOB CHECK for each entry ─► second pass: store each entry
//! ```
//!
//! Each object gets the conditions, metadata, tags, ACL, lock and storage class of the request, and the headers in its PAX records
//! `minio.metadata.NAME`. A record with a checksum or a condition is refused. So is one with an ACL or tags if the URL is
//! presigned, because its body is not signed. The archive itself is not stored, but the requester needs the permission to store it.
//!
//! Invariant: nothing is stored if the archive is damaged, or if an object is refused in the first pass. The second pass
//! checks each object again, and is not atomic.

use crate::access::RequiredAccess;
use crate::api::{Api, ArgsBuilder};
use crate::archive::{self, Entry, Kind};
use crate::checksums::ExpectedChecksums;
use crate::options;
use crate::properties::Properties;
use crate::receive::{IncomingBody, Reader, Received, Stored};
use crate::signature::Signing;
use clients::fair_slots::FairSlots;
use futures_util::future::join_all;
use hyper::header::{HeaderName, HeaderValue};
use s3s::dto::Metadata;
use s3s::{S3Error, S3Result, s3_error};
use service::blob_io::Unnamed;

/// The name of the metadata that asks for unpacking.
const EXTRACT: &str = "snowball-auto-extract";
/// Begins the names of the metadata that are options.
const OPTIONS: &str = "minio-snowball-";
/// Small objects that are stored with one wait for the commit.
const BATCH_COUNT_MAX: usize = 100;
/// Archives that are unpacked at a time. Each takes a thread. Others wait.
const CONCURRENT_MAX: usize = 8;

static UNPACKING: FairSlots = FairSlots::new(CONCURRENT_MAX);

fn is_set(metadata: Option<&Metadata>, name: &str) -> bool {
    metadata.and_then(|metadata| metadata.get(name)).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Whether a request with these properties is a snowball upload.
pub fn is_requested(properties: &Properties) -> bool {
    is_set(properties.metadata.as_ref(), EXTRACT)
}

/// Whether an archive has the name that minio-go gives its own. It writes no end-of-archive block.
fn is_from_minio_go(key: &str) -> bool {
    let id = key.strip_prefix("snowball-upload-").and_then(|rest| rest.strip_suffix(".tar"));
    id.is_some_and(|id| u64::from_str_radix(id, 16).is_ok())
}

/// A path without empty segments, `.` and `..`.
fn cleaned(path: &str) -> Vec<&str> {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    segments
}

/// Sets the property that a header stands for. Other headers are ignored.
fn set_header(properties: &mut Properties, name: &str, value: String) {
    match (name, name.strip_prefix("x-amz-meta-")) {
        ("content-type", _) => properties.content_type = Some(value),
        ("x-amz-acl", _) => properties.acl = Some(value),
        ("x-amz-tagging", _) => properties.tagging = Some(value),
        (_, Some("")) => {}
        (_, Some(name)) => _ = properties.metadata.get_or_insert_default().insert(name.to_owned(), value),
        (_, None) => {
            let property = match name {
                "x-amz-storage-class" => "storage-class",
                "x-amz-website-redirect-location" => "redirect",
                _ => name,
            };
            if let Some((_, stored)) = properties.headers.iter_mut().find(|(known, _)| *known == property) {
                *stored = Some(value).filter(|value| property != "storage-class" || value != "STANDARD");
            }
        }
    }
}

/// An object of the archive.
struct Object {
    key: String,
    /// The arguments of the command after the name and the body.
    options: ArgsBuilder,
}

/// A snowball upload.
pub struct Snowball<'r> {
    api: &'r Api,
    bucket: &'r str,
    conditions: &'r ArgsBuilder,
    /// What all objects get.
    shared: Properties,
    prefix: String,
    ignores_directories: bool,
    ignores_errors: bool,
    signing: Signing,
}

impl<'r> Snowball<'r> {
    /// `properties` are those of the request.
    pub fn new(
        api: &'r Api,
        bucket: &'r str,
        conditions: &'r ArgsBuilder,
        properties: Properties,
        signing: Signing,
    ) -> Snowball<'r> {
        let mut metadata = properties.metadata.unwrap_or_default();
        let prefix = metadata.get(&format!("{OPTIONS}prefix")).cloned().unwrap_or_default();
        let [ignores_directories, ignores_errors] =
            ["ignore-dirs", "ignore-errors"].map(|name| is_set(Some(&metadata), &format!("{OPTIONS}{name}")));
        metadata.retain(|name, _| name != EXTRACT && !name.starts_with(OPTIONS));
        // The other headers describe the archive.
        let headers = properties.headers.into_iter();
        let headers = headers.map(|(name, value)| (name, value.filter(|_| name == "storage-class"))).collect();
        let shared = Properties { content_type: None, headers, metadata: Some(metadata), ..properties };
        Snowball { api, bucket, conditions, shared, prefix, ignores_directories, ignores_errors, signing }
    }

    /// The object for an entry. `None` if the entry is left out.
    async fn object_of(&self, entry: &Entry) -> S3Result<Option<Object>> {
        let end = match entry.kind {
            Kind::File => "",
            Kind::Directory if !self.ignores_directories => "/",
            Kind::Directory | Kind::Other => return Ok(None),
            Kind::Indirect => return Err(s3_error!(NotImplemented, "hard links and sparse files are not supported")),
        };
        let path = std::str::from_utf8(&entry.path).map_err(|_| s3_error!(InvalidArgument, "its name is not UTF-8"))?;
        let segments = cleaned(path);
        if segments.is_empty() {
            return if entry.kind == Kind::File { Err(s3_error!(InvalidArgument, "it has no name")) } else { Ok(None) };
        }
        let mut properties = self.shared.clone();
        for (name, value) in &entry.records {
            let Some(name) = name.strip_prefix("minio.metadata.") else { continue };
            let (Ok(name), Ok(_)) = (HeaderName::try_from(name), HeaderValue::from_bytes(value)) else {
                return Err(s3_error!(InvalidArgument, "its record {name:?} is not a valid header"));
            };
            let value = String::from_utf8_lossy(value).into_owned();
            options::check_header(options::ARCHIVE_ENTRY, name.as_str(), &value)?;
            if self.signing.is_presigned()
                && matches!(name.as_str(), "x-amz-acl" | "x-amz-tagging")
                && !value.is_empty()
            {
                return Err(s3_error!(AccessDenied, "a presigned URL does not sign its record {name}"));
            }
            if name == "x-amz-acl" {
                self.api.ensure_acl_applies(self.bucket, &value).await?;
            }
            if !value.is_empty() {
                set_header(&mut properties, name.as_str(), value);
            }
        }
        let mut options = ArgsBuilder::default();
        properties.put(options.append(self.conditions))?;
        Ok(Some(Object { key: [cleaned(&self.prefix), segments].concat().join("/") + end, options }))
    }

    /// Drops the refusal of an object if the client has asked for that. Otherwise adds the name to the error.
    fn tolerate<T: Default>(&self, path: &[u8], result: S3Result<T>) -> S3Result<T> {
        let is_refusal = |error: &S3Error| {
            error.status_code().is_some_and(|status| status.is_client_error() || status.as_u16() == 501)
        };
        match result {
            Err(error) if self.ignores_errors && is_refusal(&error) => Ok(T::default()),
            Err(mut error) => {
                let path = String::from_utf8_lossy(&path[..path.len().min(1024)]);
                let reason = crate::errors::stated_message(&error).unwrap_or(error.code().as_str());
                error.set_message(format!("cannot store {path:?} of the archive: {reason}"));
                Err(error)
            }
            done => done,
        }
    }

    async fn check_all(&self, files: &[Unnamed], needs_end: bool) -> S3Result<()> {
        let mut entries = archive::entries(self.api, files, needs_end).await?;
        while let Some(entry) = entries.recv().await {
            let entry = entry?;
            let checked = async {
                let Some(Object { key, options }) = self.object_of(&entry).await? else { return Ok(()) };
                let mut check = ArgsBuilder::blob("CHECK", self.bucket, &key);
                self.api.run(RequiredAccess::Write(self.bucket), &check.append(&options).slices()).await.map(drop)
            };
            self.tolerate(&entry.path, checked.await)?;
        }
        Ok(())
    }

    async fn store(&self, object: Object, received: Received) -> S3Result<()> {
        let stored = self.api.store(self.bucket, &object.key, received, &object.options).await;
        self.tolerate(object.key.as_bytes(), stored.map(drop))
    }

    async fn store_batch(&self, batch: &mut Vec<(Object, Received)>) -> S3Result<()> {
        let batch = std::mem::take(batch);
        let work = async {
            let stores: Vec<_> = batch.into_iter().map(|(object, received)| self.store(object, received)).collect();
            if self.api.calls_leader {
                // Each then waits for its commit, which only concurrent commands share.
                return join_all(stores).await.into_iter().collect();
            }
            for store in stores {
                store.await?;
            }
            Ok(())
        };
        Box::pin(self.api.pipelined(work)).await
    }

    /// Of two entries with one name, the later counts.
    async fn store_all(&self, files: &[Unnamed], needs_end: bool) -> S3Result<()> {
        let (mut entries, mut batch) = (archive::entries(self.api, files, needs_end).await?, Vec::new());
        while let Some(entry) = entries.recv().await {
            let entry = entry?;
            let Some(object) = self.tolerate(&entry.path, self.object_of(&entry).await)? else { continue };
            let (reader, bytes, wanted) =
                (Reader::of(Some(entry.body)), Some(entry.bytes as i64), ExpectedChecksums::default());
            let incoming = IncomingBody { reader, bytes, wanted, trailers: None, announced: None };
            let received = incoming.receive(self.api, true).await?;
            if matches!(received.stored, Stored::Small(_)) {
                if batch.iter().any(|(other, _): &(Object, _)| other.key == object.key) {
                    self.store_batch(&mut batch).await?;
                }
                batch.push((object, received));
                if batch.len() == BATCH_COUNT_MAX {
                    self.store_batch(&mut batch).await?;
                }
            } else {
                self.store_batch(&mut batch).await?;
                self.store(object, received).await?;
            }
        }
        self.store_batch(&mut batch).await
    }

    /// Stores the objects of the archive in these files, which was sent as `key`.
    pub async fn unpack(&self, key: &str, files: &[Unnamed]) -> S3Result<()> {
        let needs_end = !is_from_minio_go(key);
        let _permit = UNPACKING.acquire(&self.api.verified_user()).await;
        self.api.pipelined(self.check_all(files, needs_end)).await?;
        Box::pin(self.store_all(files, needs_end)).await
    }
}
