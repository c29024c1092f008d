//! A prefix in an S3 bucket, with blocking operations.
//!
//! | file | what it does |
//! |---|---|
//! | `credentials.rs` | chooses the source of the credentials |
//! | `http.rs` | the HTTP client, and its proxy |
//! | `retry.rs` | repeats requests during an outage |
//! | `upload.rs` | uploads a backup |
//! | `check.rs` | `larder check` |
//!
//! Invariant: the endpoint comes from the settings or from the `AWS_*` variables that are named here. It has no default.

pub(crate) mod check;
mod credentials;
mod http;
pub mod retry;
pub mod upload;

use self::retry::{Failure, Retries};
use super::checksum::{Checksum, Extent, Summer};
use super::error::{At, Error};
use super::file_list::{LABEL_PATH, LIST_PATH};
use config::{SettingId, Settings};
use futures_util::{StreamExt, TryStreamExt};
use object_store::aws::{self, AmazonS3, AmazonS3Builder};
use object_store::multipart::MultipartStore;
use object_store::path::Path as Key;
use object_store::{
    GetOptions, GetRange, MultipartId, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload, RetryConfig,
};
use std::collections::BTreeMap;
use std::fs::File;
use std::future::ready;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// Begins the URL of a bucket.
pub const SCHEME: &str = "s3://";
/// Larger files use multipart uploads, with parts of this size.
const PART_BYTES: u64 = 16 << 20;
/// The limit of Amazon S3. A file that would have more parts gets larger ones.
const PARTS_MAX: u64 = 10_000;
/// An attempt has this long, and more time for its body at the lowest rate.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;
/// The same for a listing, with all its pages.
const LIST_TIMEOUT: Duration = Duration::from_mins(2);

/// A prefix in a bucket. Its methods block, so do not call them in an async task.
pub struct Bucket {
    /// `s3://BUCKET/PREFIX`, for messages.
    pub url: PathBuf,
    /// Repeats its requests.
    pub retries: Retries,
    prefix: Key,
    client: http::Client,
    /// Sends `x-amz-checksum-sha256`, without which a bucket with Object Lock refuses uploads.
    checked_store: AmazonS3,
    /// For a service that refuses that header. The signature has the SHA-256 of the body, too. It deletes objects one by one,
    /// because the library adds the header to every DeleteObjects.
    plain_store: AmazonS3,
    /// Its own runtime, because the last writes are archived after that of the server has stopped.
    runtime: Runtime,
}

/// The first of these environment variables that is not empty.
fn variable(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
}

/// [`Retries`] repeats the requests instead. Unlike the library, it signs each attempt anew, repeats an upload that was damaged
/// on its way, and reports an outage while it lasts.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

/// A builder with the endpoint, the region and the credentials, and the client that it uses.
fn builder(settings: &Settings) -> Result<(AmazonS3Builder, http::Client), String> {
    let setting = |name| Some(settings.text(SettingId::of(name))).filter(|value| !value.is_empty());
    let region = setting("backup-s3-region").or_else(|| variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]));
    let region = region.unwrap_or_else(|| "us-east-1".to_owned());
    // The library panics if it does not fit into a header.
    if !is_graphic(&region) {
        return Err("the S3 region must be printable ASCII without spaces".to_owned());
    }
    // Not HTTPS_PROXY, which is often set for other programs, and would divert the requests to a private endpoint.
    let proxy = variable(&["AWS_PROXY_URL"])
        .map(|url| http::Proxy::parse(&url).ok_or("AWS_PROXY_URL must be a URL such as http://proxy.example.com:3128"))
        .transpose()?;
    let credentials = credentials::provider(settings, &region, proxy.as_ref())?;
    let endpoint = setting("backup-s3-endpoint").or_else(|| variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
    let endpoint = endpoint.ok_or(
        "there is no S3 endpoint; set `backup-s3-endpoint` or AWS_ENDPOINT_URL, for Amazon S3 to \
         https://s3.REGION.amazonaws.com",
    )?;
    let client = http::Client::new("S3", &endpoint, proxy)?;
    let builder = AmazonS3Builder::new()
        .with_http_connector(client.clone())
        .with_endpoint(endpoint)
        .with_region(region)
        .with_credentials(credentials)
        .with_retry(no_retries());
    Ok((builder, client))
}

/// The time for an attempt that moves `bytes`.
fn timeout_for(bytes: u64) -> Duration {
    REQUEST_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
}

fn is_graphic(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}

impl Bucket {
    /// Prepares to use `s3://BUCKET/PREFIX`. Sends no request.
    ///
    /// # Errors
    /// `Refused`: the URL is invalid, or the endpoint or the credentials are missing.
    pub fn open(url: &str, settings: &Settings) -> Result<Bucket, Error> {
        let refused = |why: String| Error::Refused(format!("{}: {why}", config::redact::without_credentials(url)));
        let rest = url.strip_prefix(SCHEME).ok_or_else(|| refused(format!("only {SCHEME} URLs are supported")))?;
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        let prefix = Key::parse(prefix).ok().filter(|_| is_name);
        let prefix = prefix.ok_or_else(|| refused(format!("expected {SCHEME}BUCKET or {SCHEME}BUCKET/PREFIX")))?;
        let (builder, client) = builder(settings).map_err(refused)?;
        let build = |builder: AmazonS3Builder| {
            builder.with_bucket_name(name).build().map_err(|error| refused(error.to_string()))
        };
        let checked_store = build(builder.clone().with_checksum_algorithm(aws::Checksum::SHA256))?;
        let plain_store = build(builder.with_disable_bulk_delete(true))?;
        let url = PathBuf::from(url.trim_end_matches('/'));
        let runtime = Builder::new_current_thread().enable_all().build().at(&url)?;
        Ok(Bucket { url, retries: Retries::default(), prefix, client, checked_store, plain_store, runtime })
    }

    fn store(&self) -> &AmazonS3 {
        if self.client.refuses_checksums() { &self.plain_store } else { &self.checked_store }
    }

    fn key(&self, path: &str) -> Key {
        self.prefix.parts().chain(Key::from(path).parts()).collect()
    }

    /// Waits for one attempt.
    fn attempt<T>(
        &self,
        timeout: Duration,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Failure> {
        let silent = |_| Failure::silence();
        Ok(self.runtime.block_on(async { tokio::time::timeout(timeout, request).await }).map_err(silent)??)
    }

    /// Sends a request, and repeats it during an outage.
    fn run<T, F>(&self, timeout: Duration, request: impl Fn() -> F) -> io::Result<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        self.retries.run(|| self.attempt(timeout, request()))
    }

    /// The names of the objects and prefixes directly below `dir`.
    pub fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let key = self.key(dir);
        let found = self.run(LIST_TIMEOUT, || self.store().list_with_delimiter(Some(&key)))?;
        let keys = found.common_prefixes.iter().chain(found.objects.iter().map(|object| &object.location));
        Ok(keys.filter_map(Key::filename).map(str::to_owned).collect())
    }

    /// All objects below `dir`, by their paths in it.
    pub(super) fn objects(&self, dir: &str) -> io::Result<BTreeMap<String, ObjectMeta>> {
        let key = self.key(dir);
        self.retries.run(|| {
            let mut listing = self.store().list(Some(&key));
            let mut objects = BTreeMap::new();
            while let Some(object) = self.attempt(LIST_TIMEOUT, listing.try_next())? {
                let path: Key = object.location.prefix_match(&key).into_iter().flatten().collect();
                objects.insert(path.to_string(), object);
            }
            Ok(objects)
        })
    }

    /// Whether an object exists.
    pub fn exists(&self, path: &str) -> io::Result<bool> {
        let key = self.key(path);
        match self.run(REQUEST_TIMEOUT, || self.store().head(&key)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Writes the content of an object to `out`. An interrupted download continues where it has ended.
    pub fn get(&self, path: &str, out: &mut dyn Write) -> io::Result<()> {
        let (key, mut offset, mut e_tag) = (self.key(path), 0, None);
        self.retries.run(|| {
            let mut options = GetOptions::default();
            if 0 < offset {
                (options.range, options.if_match) = (Some(GetRange::Offset(offset)), e_tag.clone());
            }
            let found = self.attempt(REQUEST_TIMEOUT, self.store().get_opts(&key, options))?;
            e_tag.clone_from(&found.meta.e_tag);
            let mut body = found.into_stream();
            while let Some(bytes) = self.attempt(REQUEST_TIMEOUT, body.try_next())? {
                out.write_all(&bytes)?;
                offset += bytes.len() as u64;
                self.retries.note_progress();
            }
            Ok(())
        })
    }

    /// Reads an object, and returns its checksum.
    pub fn checksum(&self, path: &str) -> io::Result<Checksum> {
        Summer::sum(|out| self.get(path, out))
    }

    /// Stores an object. Unless `may_replace`, it fails with `AlreadyExists` if there is one. That may be the object of an
    /// earlier attempt, whose response was lost.
    pub fn put(&self, path: &str, bytes: Vec<u8>, may_replace: bool) -> io::Result<()> {
        let mode = if may_replace { PutMode::Overwrite } else { PutMode::Create };
        let (key, timeout, payload) = (self.key(path), timeout_for(bytes.len() as u64), PutPayload::from(bytes));
        let mut is_retry = false;
        self.retries.run(|| {
            // A service may refuse a large body by closing the connection, so that its status never arrives.
            if std::mem::replace(&mut is_retry, true)
                && !may_replace
                && self.attempt(REQUEST_TIMEOUT, self.store().head(&key)).is_ok()
            {
                return Err(Failure::Permanent(io::ErrorKind::AlreadyExists.into()));
            }
            self.attempt(timeout, self.store().put_opts(&key, payload.clone(), mode.clone().into())).map(drop)
        })
    }

    /// Stores a file as an object.
    pub fn put_file(&self, path: &str, from: &Path) -> io::Result<()> {
        let file = File::open(from)?;
        if file.metadata()?.len() <= PART_BYTES {
            return self.put(path, std::fs::read(from)?, true);
        }
        let key = self.key(path);
        let id = self.run(REQUEST_TIMEOUT, || self.store().create_multipart(&key))?;
        let Err(error) = self.put_parts(&key, &id, &file) else { return Ok(()) };
        // If the response to the completion was lost, the next attempt finds no upload.
        if error.kind() == io::ErrorKind::NotFound
            && self.checksum(path).is_ok_and(|found| found.verify(from, Extent::Whole, None).is_ok())
        {
            return Ok(());
        }
        // The first error is the one to report.
        drop(self.run(REQUEST_TIMEOUT, || self.store().abort_multipart(&key, &id)));
        Err(error)
    }

    fn put_parts(&self, key: &Key, id: &MultipartId, file: &File) -> io::Result<()> {
        let part_bytes = PART_BYTES.max(file.metadata()?.len().div_ceil(PARTS_MAX));
        let mut parts = Vec::new();
        loop {
            let mut part = Vec::new();
            if file.take(part_bytes).read_to_end(&mut part)? == 0 {
                let timeout = timeout_for(file.metadata()?.len());
                return self.run(timeout, || self.store().complete_multipart(key, id, parts.clone())).map(drop);
            }
            let (index, payload) = (parts.len(), PutPayload::from(part));
            parts.push(self.run(timeout_for(part_bytes), || self.store().put_part(key, id, index, payload.clone()))?);
        }
    }

    /// Copies an object of that size within the bucket, without transferring it.
    pub fn copy(&self, from: &str, to: &str, bytes: u64) -> io::Result<()> {
        let (from, to) = (self.key(from), self.key(to));
        self.run(timeout_for(bytes), || self.store().copy(&from, &to))
    }

    /// Removes an object, if it exists.
    pub fn remove(&self, path: &str) -> io::Result<()> {
        let key = self.key(path);
        match self.run(REQUEST_TIMEOUT, || self.store().delete(&key)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Removes all objects below `dir`.
    pub fn remove_all(&self, dir: &str) -> io::Result<()> {
        self.remove_all_except(dir, None)
    }

    /// Removes a complete backup. Its file list goes first, so that an interruption leaves no damaged backup. Its label goes
    /// last, so that retention finds the rest.
    pub fn remove_backup(&self, name: &str) -> io::Result<()> {
        let label = format!("{name}/{LABEL_PATH}");
        self.remove(&format!("{name}/{LIST_PATH}"))?;
        self.remove_all_except(name, Some(&label))?;
        self.remove(&label)
    }

    fn remove_all_except(&self, dir: &str, kept_path: Option<&str>) -> io::Result<()> {
        self.retries.run(|| {
            let kept = kept_path.map(|path| self.key(path));
            let keys = self.store().list(Some(&self.key(dir))).map_ok(|object| object.location);
            let keys = keys.try_filter(move |key| ready(Some(key) != kept.as_ref()));
            let removed = self.store().delete_stream(keys.boxed());
            // Some services answer 404 for an object that an earlier attempt has removed.
            let mut removed = removed.filter(|key| ready(!matches!(key, Err(object_store::Error::NotFound { .. }))));
            while self.attempt(LIST_TIMEOUT, removed.try_next())?.is_some() {
                self.retries.note_progress();
            }
            Ok(())
        })
    }
}
