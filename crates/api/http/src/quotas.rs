//! Applies the quotas of users to the requests of every HTTP API.

use crate::context::{RequestContext, is_v1};
use crate::problem::refuse_error;
use crate::request::{Method, Request};
use crate::v1::cors;
use config::Port;
use std::sync::Arc;

/// Whether a request that an API has accepted must be counted.
#[inline]
pub(crate) fn apply_to(ctx: &mut RequestContext<'_>) -> bool {
    let session = ctx.executor.session();
    // The slot may be that of an earlier request's user.
    let counts = (session.user.meter().has_quota() || session.slot.is_taken()) && session.is_authenticated;
    counts && !only_deletes(ctx.port, ctx.request)
}

/// Counts such a request, and its connection. If it is refused, the response is set.
pub(crate) async fn refuse(ctx: &mut RequestContext<'_>, is_for_leader: bool) -> bool {
    let admitted = if is_for_leader {
        ctx.executor.admit_request_on_leader(ctx.socket).await
    } else {
        let user = Arc::clone(&ctx.executor.session().user);
        ctx.executor.admit_request(&user)
    };
    let Err(error) = admitted else { return false };
    refuse_error(ctx.response, &error);
    if is_v1(ctx.port, ctx.request.path) {
        cors::allow(ctx);
    }
    true
}

fn only_deletes(port: Port, request: &Request<'_>) -> bool {
    // The APIs of huststore delete with GET and POST.
    let (api, name) = request.path.rsplit_once('/').unwrap_or_default();
    let is_hust =
        matches!(port, Port::HustdbHa | Port::HustmqHa) || matches!(api, "/hustdb" | "/hustmq" | "/hustcache");
    request.method == Method::Delete || (is_hust && matches!(name, "del" | "hdel" | "srem" | "zrem" | "ack" | "purge"))
}
