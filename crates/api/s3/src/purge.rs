//! MinIO's header `x-minio-force-delete`: destroys a name with everything below it, or the contents of a bucket.
//!
//! Each version is destroyed by its own command, so permissions and locks apply to it as in any other request. A purge is therefore
//! not atomic. It ends soon after a refusal, and can be repeated.

use crate::access::RequiredAccess;
use crate::api::{Api, ArgsBuilder};
use crate::versions::is_absence;
use futures_util::future::join_all;
use hyper::HeaderMap;
use s3s::{S3Result, s3_error};
use wire::value::Value;

/// The deletions that share a commit in a cluster.
pub const CONCURRENT_MAX: usize = 250;

/// Whether a request has the header.
///
/// # Errors
/// Its value is not a boolean.
pub fn is_requested(headers: &HeaderMap) -> S3Result<bool> {
    match headers.get("x-minio-force-delete").map(|value| value.as_bytes().to_ascii_lowercase()).as_deref() {
        None | Some(b"" | b"false" | b"f" | b"0") => Ok(false),
        Some(b"true" | b"t" | b"1") => Ok(true),
        Some(_) => Err(s3_error!(InvalidArgument, "x-minio-force-delete is true or false")),
    }
}

/// The versions that a purge destroys.
#[derive(Clone, Copy)]
enum Scope<'s> {
    Name(&'s str),
    Prefix(&'s str),
}

impl Api {
    /// Destroys all versions of a name, and of the names in the folder of that name.
    pub(super) async fn purge_name(&self, bucket: &str, key: &str) -> S3Result<()> {
        // Otherwise the result would show a client without permissions whether there is anything.
        self.authorize(RequiredAccess::Write(bucket), &ArgsBuilder::blob("DEL", bucket, key).slices()).await?;
        let folder = format!("{}/", key.strip_suffix('/').unwrap_or(key));
        self.purge(bucket, Scope::Prefix(&folder)).await?;
        self.purge(bucket, Scope::Name(key)).await
    }

    /// Destroys all versions in a bucket.
    pub(super) async fn purge_bucket(&self, bucket: &str) -> S3Result<()> {
        self.ensure_user_not_denied("ForceDeleteBucket", bucket, &[b"BLOB", b"DROP", bucket.as_bytes()])?;
        self.purge(bucket, Scope::Prefix("")).await
    }

    async fn purge(&self, bucket: &str, scope: Scope<'_>) -> S3Result<()> {
        // The latest versions go last. Otherwise a refusal would leave an earlier one as the current version.
        if self.is_versioned(bucket).await? {
            self.purge_pass(bucket, scope, true).await?;
        }
        self.purge_pass(bucket, scope, false).await
    }

    async fn purge_pass(&self, bucket: &str, scope: Scope<'_>, keeps_latest: bool) -> S3Result<()> {
        let (Scope::Name(prefix) | Scope::Prefix(prefix)) = scope;
        let mut after = None;
        loop {
            let (mut entries, next) = self.unchecked_versions(bucket, prefix, after).await?;
            let is_outside =
                |entry: &Vec<Value>| matches!(scope, Scope::Name(name) if entry[0].to_bytes() != name.as_bytes());
            after = next.filter(|_| !entries.iter().any(is_outside));
            entries.retain(|entry| !is_outside(entry));
            if matches!(scope, Scope::Prefix(_)) && !entries.is_empty() {
                // A client may delete only the names that it could learn.
                self.authorize(RequiredAccess::List(bucket), &ArgsBuilder::blob("LIST", bucket, prefix).slices())
                    .await?;
            }
            entries.retain(|entry| !keeps_latest || entry.get(5).is_some_and(|is_latest| is_latest.integer() == 0));
            self.pipelined(async {
                for group in entries.chunks(if self.calls_leader { CONCURRENT_MAX } else { 1 }) {
                    join_all(group.iter().map(|entry| self.destroy(bucket, entry)))
                        .await
                        .into_iter()
                        .collect::<S3Result<()>>()?;
                }
                Ok(())
            })
            .await?;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Destroys an entry of a listing: a version, or an object in a bucket without versions.
    async fn destroy(&self, bucket: &str, entry: &[Value]) -> S3Result<()> {
        let (name, id) = (entry[0].to_bytes(), entry.get(4).map(Value::to_bytes));
        let destroyed = match &id {
            Some(id) => {
                self.run(RequiredAccess::Owner(bucket), &[b"BLOB", b"DELVERSION", bucket.as_bytes(), &name, id]).await
            }
            None => self.run(RequiredAccess::Write(bucket), &[b"BLOB", b"DEL", bucket.as_bytes(), &name]).await,
        };
        destroyed.map(drop).or_else(|error| if is_absence(&error) { Ok(()) } else { Err(error) })
    }
}
