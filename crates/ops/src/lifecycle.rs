//! Runs the passes that apply the lifecycle rules of buckets. In a cluster, the leader does that.
//!
//! Ages are rounded up to midnight, so a bucket needs one pass each day, and one after its rules have changed. A pass is a
//! series of BLOB EXPIRE commands. Each is committed before the next begins, so a pass never outruns the disk or the followers.
//!
//! Deliberately not stored: the progress. After a restart or a failover, the pass begins again, and finds less to remove.

use base::DbId;
use config::redact::UserData;
use service::Server;
use service::blob_io::day_ms;
use service::executor::{CallError, ErrorCode, Executor};
use service::socket::End;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use wire::value::Value;

/// How often the rules are looked at, unless a day is very short.
const POLL_INTERVAL_MAX: Duration = Duration::from_mins(1);
/// The pause after each step, in which clients get the bucket's lock.
const STEP_PAUSE: Duration = Duration::from_millis(1);

/// For each bucket, the day on which its last complete pass began, and its rules.
type Passes = HashMap<Vec<u8>, (i64, Vec<u8>)>;

/// Runs the passes that are due, as long as the server runs.
pub async fn follow(server: Weak<Server>) {
    let Some(day_ms) = server.upgrade().map(|server| day_ms(&server)) else { return };
    let mut passes = Passes::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL_MAX.min(Duration::from_millis(day_ms.unsigned_abs() / 10))).await;
        let Some(server) = server.upgrade() else { return };
        if !server.must_forward()
            && let Err(error) = run_due(&server, day_ms, &mut passes).await
        {
            tracing::debug!(%error, "cannot apply lifecycle rules now");
        }
    }
}

async fn run_due(server: &Arc<Server>, day_ms: i64, passes: &mut Passes) -> Result<(), CallError> {
    let mut executor = Executor::maintenance(server, DbId(0));
    let buckets: Vec<Vec<u8>> =
        executor.query(&[b"BLOB", b"BUCKETS"]).await?.elements().iter().map(Value::to_bytes).collect();
    passes.retain(|bucket, _| buckets.binary_search(bucket).is_ok());
    for bucket in buckets {
        match run_if_due(&mut executor, &bucket, day_ms, passes).await {
            // The bucket was removed meanwhile, or this server follows a Redis primary.
            Err(CallError::Reply(error)) if matches!(error.code(), ErrorCode::NoBucket | ErrorCode::ReadOnly) => {}
            Err(CallError::Reply(error)) => {
                let bucket = String::from_utf8_lossy(&bucket);
                tracing::warn!(error = %UserData(&error), bucket = %UserData(&bucket), "cannot apply the lifecycle rules; will retry");
            }
            ran => ran?,
        }
        tokio::task::yield_now().await;
    }
    Ok(())
}

async fn run_if_due(executor: &mut Executor, bucket: &[u8], day_ms: i64, passes: &mut Passes) -> Result<(), CallError> {
    let rules = executor.query(&[b"BLOB", b"GETCONFIG", bucket, b"LIFECYCLE"]).await?;
    let Some(rules) = rules.as_bytes() else {
        passes.remove(bucket);
        return Ok(());
    };
    let pass = (executor.server().now().0 / day_ms, rules.to_vec());
    if passes.get(bucket) != Some(&pass) {
        run_pass(executor, bucket).await?;
        passes.insert(bucket.to_vec(), pass);
    }
    Ok(())
}

async fn run_pass(executor: &mut Executor, bucket: &[u8]) -> Result<(), CallError> {
    let (mut steps, mut examined, mut removed, mut longest_step) = (0u64, 0, 0, Duration::ZERO);
    let (begun, mut cursor) = (Instant::now(), Some(Vec::new()));
    while let Some(from) = cursor {
        executor.begin_turn();
        let step_begun = Instant::now();
        let reply = executor.query(&[b"BLOB", b"EXPIRE", bucket, &from]).await?;
        longest_step = longest_step.max(step_begun.elapsed());
        executor.wait_committed().await.map_err(|_| End::Io)?;
        let [more_examined, more_removed, next] = reply.elements() else { break };
        (steps, examined, removed) = (steps + 1, examined + more_examined.integer(), removed + more_removed.integer());
        cursor = next.as_bytes().map(<[u8]>::to_vec);
        tokio::time::sleep(STEP_PAUSE).await;
    }
    if 0 < removed {
        let (bucket, longest_step_us) = (String::from_utf8_lossy(bucket), longest_step.as_micros() as u64);
        let duration_ms = begun.elapsed().as_millis() as u64;
        tracing::info!(bucket = %UserData(&bucket), examined, removed, steps, longest_step_us, duration_ms, "applied the lifecycle rules");
    }
    Ok(())
}
