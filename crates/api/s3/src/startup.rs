//! Creates the buckets of `s3-buckets`, once per process, when this node first serves writes.
//!
//! A bucket that exists is left as it is. After a failure, such as a full disk, the next request tries again.
//!
//! Invariant: S3 requests wait for this, so a client that connects right after the start finds its bucket.

use base::DbId;
use config::SettingId;
use config::s3::{AnonymousAccess, startup_buckets};
use service::Server;
use service::executor::{CallError, ErrorCode, Executor};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::OnceCell;
use wire::value::Value;

/// The progress of creating the buckets.
#[derive(Default)]
pub struct StartupBuckets {
    created: OnceCell<()>,
    has_warned: AtomicBool,
}

impl StartupBuckets {
    /// Creates the buckets unless that is done. Returns whether it is done now.
    pub async fn ensure(&self, server: &Arc<Server>) -> bool {
        if server.process.site.role().refusal().is_some() {
            return true;
        }
        let Err(problem) = self.created.get_or_try_init(|| create_all(server)).await else { return true };
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!("cannot create the buckets of `s3-buckets`, will retry: {problem}");
        }
        false
    }

    /// Creates the buckets after they were deleted. Returns whether they exist now.
    pub async fn create_again(&self, server: &Arc<Server>) -> bool {
        // The first attempt may still be running.
        self.ensure(server).await
            && create_all(server)
                .await
                .inspect_err(|problem| tracing::warn!("cannot create the buckets of `s3-buckets`: {problem}"))
                .is_ok()
    }
}

/// Tries every bucket, and returns the first problem.
async fn create_all(server: &Arc<Server>) -> Result<(), String> {
    let listed = server.settings.text(const { SettingId::of("s3-buckets") });
    let mut result = Ok(());
    for (bucket, access) in startup_buckets(&listed) {
        let mut executor = Executor::maintenance(server, DbId(0)).ignoring_memory_limit();
        let created = create(&mut executor, bucket, access).await;
        let committed = executor.wait_committed().await.map_err(|_| "the write was not committed".to_owned());
        result = result.and(created.and(committed).map_err(|problem| format!("{bucket}: {problem}")));
    }
    result
}

/// Creates a bucket and its policy in one transaction, unless the bucket exists.
async fn create(executor: &mut Executor, bucket: &str, access: AnonymousAccess) -> Result<(), String> {
    match executor.call(&[b"BLOB", b"STAT", bucket.as_bytes()]).await {
        Err(CallError::Reply(error)) if error.code() == ErrorCode::NoBucket => {}
        found => return found.map(drop).map_err(|error| error.to_string()),
    }
    let policy = policy_of(bucket, access);
    if policy.is_some() && !executor.server().host().has_bucket_configs() {
        return Err("anonymous access is available after `larder cluster upgrade`".to_owned());
    }
    let mut commands = vec![vec!["MULTI"], vec!["BLOB", "CREATE", bucket]];
    commands.extend(policy.as_deref().map(|policy| vec!["BLOB", "SETCONFIG", bucket, "POLICY", policy]));
    commands.push(vec!["EXEC"]);
    for command in commands {
        let args: Vec<&[u8]> = command.into_iter().map(str::as_bytes).collect();
        for reply in executor.query(&args).await.map_err(|error| error.to_string())?.elements() {
            if let Value::Error(error) = reply {
                return Err(String::from_utf8_lossy(error).into_owned());
            }
        }
    }
    tracing::info!(bucket, "created a bucket of `s3-buckets`");
    Ok(())
}

/// The bucket policy that `mc anonymous set` stores for this access, so that `mc anonymous get` recognizes it.
fn policy_of(bucket: &str, access: AnonymousAccess) -> Option<String> {
    const DOWNLOAD: [&str; 2] = [r#""s3:ListBucket""#, r#""s3:GetObject""#];
    const UPLOAD: [&str; 2] = [
        r#""s3:ListBucketMultipartUploads""#,
        r#""s3:AbortMultipartUpload","s3:DeleteObject","s3:ListMultipartUploadParts","s3:PutObject""#,
    ];
    let [on_bucket, on_objects] = match access {
        AnonymousAccess::None => return None,
        AnonymousAccess::Download => DOWNLOAD.map(str::to_owned),
        AnonymousAccess::Upload => UPLOAD.map(str::to_owned),
        AnonymousAccess::Public => [0, 1].map(|at| format!("{},{}", DOWNLOAD[at], UPLOAD[at])),
    };
    let statement = |actions: &str, path: &str| {
        format!(
            r#"{{"Effect":"Allow","Principal":{{"AWS":["*"]}},"Action":[{actions}],"Resource":["arn:aws:s3:::{bucket}{path}"]}}"#
        )
    };
    let statements = [statement(&format!(r#""s3:GetBucketLocation",{on_bucket}"#), ""), statement(&on_objects, "/*")];
    Some(format!(r#"{{"Version":"2012-10-17","Statement":[{}]}}"#, statements.join(",")))
}
