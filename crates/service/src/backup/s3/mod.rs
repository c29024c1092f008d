//! A prefix in an S3 bucket, with blocking operations.
//!
//! | file | what it does |
//! |---|---|
//! | `http.rs` | the HTTP client |
//! | `upload.rs` | uploads a backup |
//!
//! Invariant: the endpoint and the credentials come from the settings or from the `AWS_*` variables that are named here.
//! The library always gets both, so it never asks an instance metadata service.

mod http;
pub mod upload;

use super::error::{At, Error};
use config::{SettingId, Settings};
use futures_util::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path as Key;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// Begins the URL of a bucket.
pub const SCHEME: &str = "s3://";
/// Larger files use multipart uploads, with parts of this size.
const PART_BYTES: u64 = 16 << 20;
/// A request has this long, and more time for its body at the lowest rate.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(2);
const BYTES_PER_SECOND_MIN: usize = 256 << 10;
const RETRIES_MAX: usize = 3;

/// A prefix in a bucket. Its methods block, so do not call them in an async task.
pub struct Bucket {
    /// `s3://BUCKET/PREFIX`, for messages.
    pub url: PathBuf,
    prefix: Key,
    store: AmazonS3,
    /// Its own runtime, because the last writes are archived after that of the server has stopped.
    runtime: Runtime,
}

/// The first of these environment variables that is not empty.
fn variable(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
}

/// A builder with the endpoint, the region and the credentials.
fn builder(settings: &Settings) -> Result<AmazonS3Builder, String> {
    let setting = |name| Some(settings.text(SettingId::of(name))).filter(|value| !value.is_empty());
    // A key is never combined with the secret or the token of another source.
    let (key, secret, token) = match (setting("backup-s3-access-key"), setting("backup-s3-secret-key")) {
        (None, None) => {
            (variable(&["AWS_ACCESS_KEY_ID"]), variable(&["AWS_SECRET_ACCESS_KEY"]), variable(&["AWS_SESSION_TOKEN"]))
        }
        (key, secret) => (key, secret, None),
    };
    let (key, secret) = key.zip(secret).ok_or(
        "there are no S3 credentials; set both `backup-s3-access-key` and `backup-s3-secret-key`, or both \
         AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    )?;
    let endpoint = setting("backup-s3-endpoint").or_else(|| variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
    let endpoint = endpoint.ok_or(
        "there is no S3 endpoint; set `backup-s3-endpoint` or AWS_ENDPOINT_URL, for Amazon S3 to \
         https://s3.REGION.amazonaws.com",
    )?;
    let region = setting("backup-s3-region").or_else(|| variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]));
    // The library panics if one of these does not fit into a header.
    if [Some(&key), token.as_ref(), region.as_ref()].iter().flatten().any(|text| !is_graphic(text)) {
        return Err("the S3 access key, session token and region must be printable ASCII without spaces".to_owned());
    }
    let builder = AmazonS3Builder::new()
        .with_http_connector(http::Client::new(&endpoint, variable(&["AWS_CA_BUNDLE"]))?)
        .with_endpoint(endpoint)
        .with_region(region.as_deref().unwrap_or("us-east-1"))
        .with_access_key_id(key)
        .with_secret_access_key(secret)
        .with_retry(RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() });
    Ok(token.into_iter().fold(builder, AmazonS3Builder::with_token))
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
        let refused = |why: String| Error::Refused(format!("{url}: {why}"));
        let rest = url.strip_prefix(SCHEME).ok_or_else(|| refused(format!("only {SCHEME} URLs are supported")))?;
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        let prefix = Key::parse(prefix).ok().filter(|_| is_name);
        let prefix = prefix.ok_or_else(|| refused(format!("expected {SCHEME}BUCKET or {SCHEME}BUCKET/PREFIX")))?;
        let store = builder(settings).map_err(refused)?.with_bucket_name(name).build();
        let store = store.map_err(|error| refused(error.to_string()))?;
        let url = PathBuf::from(url.trim_end_matches('/'));
        let runtime = Builder::new_current_thread().enable_all().build().at(&url)?;
        Ok(Bucket { url, prefix, store, runtime })
    }

    fn key(&self, path: &str) -> Key {
        self.prefix.parts().chain(Key::from(path).parts()).collect()
    }

    /// Waits for a request that sends `bytes`.
    fn run<T>(&self, bytes: usize, request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        let timeout = REQUEST_TIMEOUT + Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64);
        self.runtime.block_on(async { tokio::time::timeout(timeout, request).await })?.map_err(|error| {
            let kind = match error {
                object_store::Error::NotFound { .. } => io::ErrorKind::NotFound,
                object_store::Error::AlreadyExists { .. } => io::ErrorKind::AlreadyExists,
                _ => io::ErrorKind::Other,
            };
            io::Error::new(kind, error)
        })
    }

    /// The names of the objects and prefixes directly below `dir`.
    pub fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let found = self.run(0, self.store.list_with_delimiter(Some(&self.key(dir))))?;
        let keys = found.common_prefixes.iter().chain(found.objects.iter().map(|object| &object.location));
        Ok(keys.filter_map(Key::filename).map(str::to_owned).collect())
    }

    /// Whether an object exists.
    pub fn exists(&self, path: &str) -> io::Result<bool> {
        match self.run(0, self.store.head(&self.key(path))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Writes the content of an object to `out`.
    pub fn get(&self, path: &str, out: &mut dyn Write) -> io::Result<()> {
        let mut body = self.run(0, self.store.get(&self.key(path)))?.into_stream();
        while let Some(bytes) = self.run(0, body.try_next())? {
            out.write_all(&bytes)?;
        }
        Ok(())
    }

    /// Stores an object. Unless `may_replace`, it fails with `AlreadyExists` if there is one.
    pub fn put(&self, path: &str, bytes: Vec<u8>, may_replace: bool) -> io::Result<()> {
        let mode = if may_replace { PutMode::Overwrite } else { PutMode::Create };
        self.run(bytes.len(), self.store.put_opts(&self.key(path), bytes.into(), mode.into())).map(drop)
    }

    /// Stores a file as an object.
    pub fn put_file(&self, path: &str, from: &Path) -> io::Result<()> {
        let file = File::open(from)?;
        if file.metadata()?.len() <= PART_BYTES {
            return self.put(path, std::fs::read(from)?, true);
        }
        let mut upload = self.run(0, self.store.put_multipart(&self.key(path)))?;
        let mut send_parts = || loop {
            let mut part = Vec::new();
            if (&file).take(PART_BYTES).read_to_end(&mut part)? == 0 {
                return self.run(0, upload.complete()).map(drop);
            }
            self.run(part.len(), upload.put_part(part.into()))?;
        };
        // The first error is the one to report.
        send_parts().inspect_err(|_| drop(self.run(0, upload.abort())))
    }

    /// Copies an object within the bucket, without transferring it.
    pub fn copy(&self, from: &str, to: &str) -> io::Result<()> {
        self.run(0, self.store.copy(&self.key(from), &self.key(to)))
    }

    /// Removes an object, if it exists.
    pub fn remove(&self, path: &str) -> io::Result<()> {
        self.run(0, self.store.delete(&self.key(path)))
    }

    /// Removes all objects below `dir`.
    pub fn remove_all(&self, dir: &str) -> io::Result<()> {
        let keys = self.store.list(Some(&self.key(dir))).map_ok(|object| object.location);
        let mut removed = self.store.delete_stream(keys.boxed());
        while self.run(0, removed.try_next())?.is_some() {}
        Ok(())
    }
}
