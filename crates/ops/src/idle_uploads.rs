//! Removes multipart uploads that have been idle for [`UPLOAD_IDLE_MS_MAX`], with their files.
//!
//! Deliberately not a setting: S3 clients abort the uploads that they abandon, and a week is long enough for any other.

use base::DbId;
use commands::blobs::uploads::UPLOAD_IDLE_MS_MAX;
use service::Server;
use service::executor::{CallError, ErrorCode, Executor};
use std::sync::{Arc, Weak};
use std::time::Duration;
use wire::value::Value;

const POLL_INTERVAL: Duration = Duration::from_hours(1);

/// Looks for such uploads as long as the server runs.
pub async fn follow(server: Weak<Server>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(server) = server.upgrade() else { return };
        // In a cluster, the leader does it.
        if !server.must_forward()
            && let Err(error) = sweep(&server, server.now().0 - UPLOAD_IDLE_MS_MAX).await
        {
            tracing::warn!(%error, "cannot remove idle uploads; will retry");
        }
    }
}

/// Removes the uploads without a new part since `before_ms`.
async fn sweep(server: &Arc<Server>, before_ms: i64) -> Result<(), CallError> {
    let mut executor = Executor::maintenance(server, DbId(0));
    for bucket in executor.query(&[b"BLOB", b"BUCKETS"]).await?.elements() {
        match sweep_bucket(&mut executor, &bucket.to_bytes(), before_ms).await {
            // The bucket was removed meanwhile.
            Err(CallError::Reply(error)) if error.code() == ErrorCode::NoBucket => {}
            swept => swept?,
        }
    }
    Ok(())
}

async fn sweep_bucket(executor: &mut Executor, bucket: &[u8], before_ms: i64) -> Result<(), CallError> {
    let mut after = Some((Vec::new(), Vec::new()));
    while let Some((name, upload)) = after {
        let args: [&[u8]; 8] = [b"BLOB", b"UPLOADS", bucket, b"", b"AFTER", &name, b"UPLOAD", &upload];
        let page = executor.query(if name.is_empty() { &args[..4] } else { &args[..] }).await?;
        let [uploads, _, next, next_upload] = page.elements() else { break };
        for upload in uploads.elements().iter().map(Value::elements).filter(|upload| upload[2].integer() < before_ms) {
            executor.call(&[b"BLOB", b"ABORT", bucket, &upload[0].to_bytes(), &upload[1].to_bytes()]).await?;
        }
        after = (*next != Value::Null).then(|| (next.to_bytes(), next_upload.to_bytes()));
    }
    Ok(())
}
