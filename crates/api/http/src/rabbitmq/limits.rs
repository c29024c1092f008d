//! The management API's limits, which are quotas. A user who may not run QUOTA LIST sees only what its tags show.
//!
//! | request under `/api/` | quota |
//! |---|---|
//! | GET `vhost-limits[/vhost]`; PUT, DELETE `vhost-limits/vhost/max-queues` | `vhost-queues` |
//! | GET `user-limits[/user]`; PUT, DELETE `user-limits/user/max-connections` | `user-connections` |

use super::users::{begin_or_refuse, find_account};
use super::write::{Body, Changed, wrong_type};
use super::{Context, only_reads, tags, text, vhosts};
use crate::request::Method;
use api_amqp::access::Access;
use api_amqp::refusal::{MethodError, Refusal};
use engine::acl::Tag;
use engine::quotas::QuotaKind;
use serde_json::json;
use service::executor::may;
use std::sync::Arc;

/// Handles a request. Returns `None` if there is no such request.
pub async fn handle(ctx: &mut Context<'_>, segments: &[&str]) -> Result<Option<Changed>, MethodError> {
    let (kind, owner, known) = match segments[0] {
        "vhost-limits" => (QuotaKind::VhostQueues, "vhost", "max-queues"),
        _ => (QuotaKind::UserConnections, "user", "max-connections"),
    };
    if only_reads(ctx.request) && segments.len() <= 2 {
        let mut quotas = ctx.executor.server().host().users().quotas().all();
        quotas.retain(|quota| quota.kind == kind && segments.get(1).is_none_or(|name| name.as_bytes() == quota.name));
        if !may(ctx.executor.session(), &[b"QUOTA", b"LIST"]) {
            quotas.retain(|quota| is_shown_by_tag(ctx, kind, &text(&quota.name)));
        }
        let described = quotas.iter().map(|quota| json!({owner: text(&quota.name), "value": {known: quota.limit()}}));
        return Ok(Some(Changed::Answered(described.collect())));
    }
    let (Method::Put | Method::Delete, [resource, name, limit]) = (ctx.request.method, segments) else {
        return Ok(None);
    };
    vhosts::check_administrator(ctx)?;
    if *limit != known {
        return Err(Refusal::precondition_failed(format_args!("Larder has no {resource} other than {known}")).into());
    }
    if kind == QuotaKind::UserConnections
        && !Access::is_administrator(ctx.executor.session())
        && begin_or_refuse(ctx, name)?.is_new
    {
        return Ok(Some(Changed::Missing));
    }
    let (kind, name) = (kind.name().as_bytes(), name.as_bytes());
    // As in RabbitMQ, a negative value means no limit.
    match if ctx.request.method == Method::Put { value_of(ctx.body)? } else { -1 } {
        ..0 => tags::administer(ctx, &[b"QUOTA", b"DEL", kind, name]).await?,
        value => tags::administer(ctx, &[b"QUOTA", b"SET", kind, name, value.to_string().as_bytes()]).await?,
    }
    Ok(Some(Changed::Done))
}

/// Whether the user's tags show the limit of this virtual host or user.
fn is_shown_by_tag(ctx: &mut Context<'_>, kind: QuotaKind, name: &str) -> bool {
    let account = Arc::clone(&ctx.executor.session().user);
    if kind == QuotaKind::VhostQueues {
        let is_own = account.user().amqp().permissions.contains_key(name);
        return tags::has(ctx, if is_own { Tag::Management } else { Tag::Monitoring });
    }
    let is_own = account.name() == name.as_bytes();
    tags::has(ctx, if is_own { Tag::Management } else { Tag::Administrator }) && find_account(ctx, name).is_some()
}

/// The value in a body. `rabbitmqadmin` sends it as a string.
fn value_of(body: &[u8]) -> Result<i64, Refusal> {
    let value = &Body::read(body)?.json["value"];
    value.as_i64().or_else(|| value.as_str()?.parse().ok()).ok_or_else(|| wrong_type("value", "an integer"))
}
