//! What RabbitMQ's tags allow in the management API, apart from queues, exchanges and policies (`api_amqp::access`).
//!
//! Invariants:
//! - A tag has no effect in `/v1`.
//! - The tag `administrator` neither shows nor changes a user with rules for anything but queues.

use super::definitions::users::begin;
use super::{Context, only_reads};
use api_amqp::access::{Access, Api, is_strict};
use base::DbId;
use engine::acl::{Account, Tag};
use engine::table;
use service::executor::{CallError, Executor};

/// Whether the request's user has a tag.
pub fn has(ctx: &mut Context<'_>, tag: Tag) -> bool {
    ctx.api() == Api::Management && ctx.executor.session().user.user().amqp().has(tag)
}

/// Whether the request's user is an administrator, by its rules or by its tag.
pub fn is_administrator(executor: &mut Executor) -> bool {
    let session = executor.session();
    Access::is_administrator(session) || session.user.user().amqp().has(Tag::Administrator)
}

/// Whether the request's user, an administrator, may see an account.
pub fn may_see(ctx: &mut Context<'_>, account: &Account) -> bool {
    Access::is_administrator(ctx.executor.session())
        || str::from_utf8(account.name()).is_ok_and(|name| begin(ctx, name).is_ok_and(|change| !change.is_new))
}

/// Runs a command about users or quotas. If the user is an administrator only by its tag, the command runs with the server's
/// permissions, so the caller must have checked what it changes.
pub async fn administer(ctx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), CallError> {
    if Access::is_administrator(ctx.executor.session()) || !has(ctx, Tag::Administrator) || table().is_renamed(args[0])
    {
        return ctx.executor.call(args).await.map(drop);
    }
    let mut executor = Executor::privileged(ctx.executor.server(), DbId(0)).pinned().audited_as(ctx.executor);
    executor.call(args).await?;
    ctx.executor.depend_on(executor.commit_token());
    Ok(())
}

/// Whether only RabbitMQ's checks apply to a user: it has tags, even none, and `amqp-strict-permissions` is set.
pub fn are_binding(executor: &mut Executor) -> bool {
    is_strict(executor.server())
        && executor.session().user.user().amqp().tags.is_some()
        && !Access::is_administrator(executor.session())
}

/// Why RabbitMQ would refuse a request for the lack of a tag, where ACL rules need nothing or might allow it.
pub fn refusal(ctx: &mut Context<'_>, segments: &[&str]) -> Option<&'static str> {
    let (tag, reason) = match (segments[0], segments.len()) {
        _ if !has(ctx, Tag::Management) => return Some("Not management user"),
        ("nodes", _) => (Tag::Monitoring, "Not monitor user"),
        ("policies", 3) | ("parameters" | "global-parameters", _) => {
            (Tag::Policymaker, "User not authorised to access object")
        }
        ("vhosts", 2) | ("topic-permissions", _) => (Tag::Administrator, "Not administrator user"),
        ("operator-policies" | "cluster-name", _) if !only_reads(ctx.request) => {
            (Tag::Administrator, "Not administrator user")
        }
        _ => return None,
    };
    (!has(ctx, tag)).then_some(reason)
}
