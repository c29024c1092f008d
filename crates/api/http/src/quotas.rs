//! Applies the quotas of users to the requests of every HTTP API.

use crate::context::{RequestContext, is_v1};
use crate::problem::refuse_error;
use crate::request::{Method, Request};
use crate::v1::cors;
use config::Port;
use std::sync::Arc;

/// Counts a request that an API has accepted, and its connection. If it is refused, the response is set.
#[inline]
pub(crate) fn refuses(ctx: &mut RequestContext<'_>) -> bool {
    let session = ctx.executor.session();
    // The slot may be that of an earlier request's user.
    let counts = (session.user.meter().has_quota() || session.slot.is_taken()) && session.is_authenticated;
    if !counts || only_deletes(ctx.port, ctx.request) {
        return false;
    }
    let user = Arc::clone(&session.user);
    let Err(error) = ctx.executor.admit_request(&user) else { return false };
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
