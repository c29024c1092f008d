//! The value of `proto-max-bulk-len` that applies to a request. On a follower, it is the higher of its own and the leader's, so that the
//! follower refuses nothing that the leader would accept.

use crate::context::RequestContext;
use base::number::parse_u64;
use config::SettingId;
use std::sync::Arc;

/// The largest body of a request. Its database must be selected.
#[inline]
pub async fn of_body(ctx: &mut RequestContext<'_>) -> usize {
    let own = ctx.executor.server().settings.bulk_bytes_max();
    if !follows_leader(ctx) {
        return own;
    }
    let announced = ctx.request.header("content-length").and_then(parse_u64).unwrap_or(0);
    if announced <= own as u64 && ctx.request.header("transfer-encoding").is_none() {
        return own;
    }
    own.max(Box::pin(of_leader(ctx, announced)).await)
}

/// The most bytes of replies after which a pipeline continues.
pub(crate) async fn of_replies(ctx: &mut RequestContext<'_>) -> usize {
    let own = ctx.executor.server().settings.bulk_bytes_max();
    if follows_leader(ctx) { own.max(Box::pin(of_leader(ctx, 0)).await) } else { own }
}

#[inline]
fn follows_leader(ctx: &RequestContext<'_>) -> bool {
    ctx.executor.server().follows_leader_settings(ctx.executor.session.db)
}

async fn of_leader(ctx: &mut RequestContext<'_>, needed_bytes: u64) -> usize {
    let server = Arc::clone(ctx.executor.server());
    let since_ns = env::monotonic_ns();
    let id = const { SettingId::of("proto-max-bulk-len") };
    let bytes_max = server.leader_limit(ctx.executor.session.db, id, needed_bytes).await;
    ctx.executor.note_wait(since_ns, ctx.socket).await;
    bytes_max
}
