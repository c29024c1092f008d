//! `POST /dev/reset`, which only `larder dev` serves: deletes all blobs, AMQP declarations, queues and keys between tests.
//!
//! ```text
//! buckets ─► queues, exchanges and policies ─► FLUSHALL ─► the buckets and definitions of the settings
//! ```
//!
//! Deliberately not: atomic. It also keeps what a test suite sets up once: connections, users, access keys, virtual hosts,
//! scripts, functions and settings. It overrides the locks that an administrator can override, and fails at one in compliance mode.

use crate::auth::AuthResult;
use crate::context::{RequestContext, has_v1};
use crate::problem::refuse;
use crate::request::Method;
use api_amqp::Broker;
use api_amqp::access::Access;
use base::DbId;
use service::executor::{CallError, Executor, may};
use std::sync::Arc;
use wire::value::Value;

const PATH: &str = "/dev/reset";

/// Whether a request is for this file.
#[inline]
pub fn is_requested(ctx: &RequestContext<'_>) -> bool {
    ctx.request.path == PATH && has_v1(ctx.port) && ctx.executor.server().settings.is_development()
}

/// Serves the request.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn serve(ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    if ctx.request.method != Method::Post {
        refuse(ctx.response, 405, "a reset needs POST").header("Allow", "POST");
    } else if ctx.login.check(ctx.executor, ctx.request.header("authorization")).await? != AuthResult::Yes {
        refuse(ctx.response, 401, "a user and a password are needed")
            .header("WWW-Authenticate", "Basic realm=\"larder\"");
    } else if !Access::is_administrator(ctx.executor.session()) || !may(ctx.executor.session(), &[b"FLUSHALL"]) {
        refuse(ctx.response, 403, "a reset needs permission for ACL SETUSER and FLUSHALL");
    } else if !ctx.broker.load().await {
        refuse(ctx.response, 503, "another node leads");
    } else if ctx.broker.databases() | ctx.broker.server().database_kinds().spread != u16::MAX {
        refuse(ctx.response, 409, "a cluster with detached databases cannot be reset");
    } else if reset(ctx.broker).await? {
        ctx.response.status(204);
    } else {
        refuse(ctx.response, 503, "the reset is incomplete; see the server's log");
    }
    Ok(())
}

/// Returns whether everything is committed.
async fn reset(broker: &Arc<Broker>) -> Result<bool, CallError> {
    static RESETTING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _one_at_a_time = RESETTING.lock().await;
    let mut executor = Executor::maintenance(broker.server(), DbId(0)).ignoring_memory_limit();
    for bucket in executor.query(&[b"BLOB", b"BUCKETS"]).await?.elements().iter().filter_map(Value::as_bytes) {
        drop_bucket(&mut executor, bucket).await?;
    }
    for vhost in broker.vhosts() {
        executor.depend_on(broker.clear_vhost(&vhost).await?);
    }
    executor.call(&[b"FLUSHALL"]).await?;
    let mut is_complete = executor.wait_committed().await.is_ok();
    for protocol in broker.server().protocols() {
        is_complete &= protocol.on_reset().await;
    }
    Ok(is_complete)
}

async fn drop_bucket(executor: &mut Executor, bucket: &[u8]) -> Result<(), CallError> {
    // A queue that refuses the notifications would refuse the deletions.
    executor.call(&[b"BLOB", b"DELCONFIG", bucket, b"NOTIFICATION"]).await?;
    let has_lock = executor.query(&[b"BLOB", b"GETCONFIG", bucket, b"OBJECTLOCK"]).await?.as_bytes().is_some();
    loop {
        let page = executor.query(&[b"BLOB", b"VERSIONS", bucket, b""]).await?;
        let versions = page.elements().first().map_or(&[][..], Value::elements);
        if versions.is_empty() {
            return executor.call(&[b"BLOB", b"DROP", bucket]).await.map(drop);
        }
        for version in versions.iter().map(Value::elements) {
            let (name, id, is_marker) = (version[0].to_bytes(), version[4].to_bytes(), version[6].integer() == 1);
            if has_lock && !is_marker {
                executor.call(&[b"BLOB", b"HOLD", bucket, &name, b"OFF", b"VERSION", &id]).await?;
            }
            executor.call(&[b"BLOB", b"BYPASS", bucket, &name, b"DELVERSION", &id]).await?;
        }
    }
}
