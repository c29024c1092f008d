//! The management API's requests for topic permissions, which limit the routing keys of a user's messages and bindings.
//!
//! | request under `/api/` | |
//! |---|---|
//! | GET `topic-permissions[/vhost[/user]]`, `users/name/topic-permissions`, `vhosts/name/topic-permissions` | listings |
//! | PUT, DELETE `topic-permissions/vhost/user`; DELETE the same with `/exchange` | changes |

use super::definitions::file::Report;
use super::definitions::topic_permissions_of;
use super::definitions::users::{CHANGING, scope_of};
use super::users::{accounts, begin_or_refuse, find_account, find_vhost, finish, regex_of};
use super::write::{Body, Changed, wrong_type};
use super::{Answer, Context, only_reads, tags, vhosts};
use crate::request::Method;
use api_amqp::broker::Vhost;
use api_amqp::refusal::{MethodError, Refusal};
use engine::acl::TopicGrant;
use serde_json::Value as Json;

/// Handles a request. `None` if there is no such request.
pub async fn handle(ctx: &mut Context<'_>, segments: &[&str]) -> Result<Option<Changed>, MethodError> {
    // Earlier releases gave this listing, which was empty, to every user.
    if only_reads(ctx.request)
        && segments[0] == "topic-permissions"
        && segments.len() <= 2
        && !tags::is_administrator(ctx.executor)
    {
        return Ok(Some(Changed::Answered(Json::Array(Vec::new()))));
    }
    vhosts::check_administrator(ctx)?;
    let vhost = match segments {
        [resource, name, ..] if *resource != "users" => match find_vhost(ctx, name).await {
            Ok(vhost) => vhost,
            Err(answer) => return Ok(Some(Changed::Responded(answer))),
        },
        _ => None,
    };
    let vhost = vhost.as_deref();
    if only_reads(ctx.request) {
        return Ok(Some(read(ctx, segments, vhost).map_or(Changed::Missing, Changed::Answered)));
    }
    let _one_at_a_time = CHANGING.lock().await;
    Ok(Some(match (ctx.request.method, segments) {
        (Method::Put, ["topic-permissions", _, user]) => put(ctx, vhost, user).await?,
        (Method::Delete, ["topic-permissions", _, user]) => delete(ctx, vhost, user, None).await?,
        (Method::Delete, ["topic-permissions", _, user, exchange]) => delete(ctx, vhost, user, Some(exchange)).await?,
        _ => return Ok(None),
    }))
}

/// `vhost` is the one that the request names, if it exists.
fn read(ctx: &mut Context<'_>, segments: &[&str], vhost: Option<&Vhost>) -> Option<Json> {
    let (accounts, vhost) = match *segments {
        ["topic-permissions"] => (accounts(ctx), None),
        ["topic-permissions", _] => (if vhost.is_some() { accounts(ctx) } else { Vec::new() }, vhost),
        ["topic-permissions", _, user] => (vec![find_account(ctx, user)?], Some(vhost?)),
        ["users", user, "topic-permissions"] => (vec![find_account(ctx, user)?], None),
        ["vhosts", _, "topic-permissions"] => (accounts(ctx), Some(vhost?)),
        _ => return None,
    };
    let mut all: Vec<Json> = accounts.iter().flat_map(|account| topic_permissions_of(account)).collect();
    all.retain(|item| vhost.is_none_or(|vhost| item["vhost"] == vhost.name));
    let is_one_pair = segments[0] == "topic-permissions" && segments.len() == 3;
    (!is_one_pair || !all.is_empty()).then_some(Json::Array(all))
}

async fn put(ctx: &mut Context<'_>, vhost: Option<&Vhost>, user: &str) -> Result<Changed, MethodError> {
    let mut change = begin_or_refuse(ctx, user)?;
    let Some(vhost) = vhost.filter(|_| !change.is_new) else {
        return Ok(Changed::Responded(Answer::error(400, "bad_request", "vhost_or_user_not_found")));
    };
    let body = Body::read(ctx.body)?;
    let exchange = body.text("exchange")?.ok_or_else(|| wrong_type("exchange", "given"))?;
    let topic = TopicGrant { write: regex_of(&body.json, "write")?, read: regex_of(&body.json, "read")? };
    let existed = change.set_topic(&scope_of(vhost), exchange, topic).map_err(Refusal::precondition_failed)?;
    finish(ctx, user, &change, !existed, Report::default()).await
}

async fn delete(
    ctx: &mut Context<'_>,
    vhost: Option<&Vhost>,
    user: &str,
    exchange: Option<&str>,
) -> Result<Changed, MethodError> {
    let mut change = begin_or_refuse(ctx, user)?;
    if !vhost.is_some_and(|vhost| change.remove_topics(&scope_of(vhost), exchange)) {
        return Ok(Changed::Missing);
    }
    finish(ctx, user, &change, false, Report::default()).await
}
