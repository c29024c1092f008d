//! The management API's requests for users and permissions, which need an administrator.
//!
//! | request under `/api/` | |
//! |---|---|
//! | GET `users[/name]`, `users/without-permissions` | every ACL user that the administrator may see (`tags.rs`) |
//! | GET `permissions[/vhost/user]`, `users/name/permissions`, `vhosts/name/permissions` | their permissions, or what their rules allow over AMQP |
//! | PUT, DELETE `users/name`, `permissions/vhost/user`; POST `users/bulk-delete` | changes |
//!
//! The rules of the definitions import apply (`definitions/rules.rs`). If a user gets less than the request asks for, the
//! response and the log list the difference.

use super::definitions::file::{Report, tags_of};
use super::definitions::rules::{Change, password_rule, salted_hash};
use super::definitions::users::{CHANGING, begin, commit, scope_of, store};
use super::definitions::{describe_user, log_skipped, permission_of};
use super::shards::{self, Place};
use super::write::{Body, Changed, wrong_type};
use super::{Answer, Context, only_reads, tags, text, vhosts};
use crate::request::Method;
use api_amqp::access::grants;
use api_amqp::broker::Vhost;
use api_amqp::refusal::{MethodError, Refusal};
use base::DbId;
use engine::acl::{Account, User};
use serde_json::{Value as Json, json};
use service::executor::CallError;
use std::sync::Arc;

/// Handles a request. `None` if there is no such request.
pub async fn handle(ctx: &mut Context<'_>, segments: &[&str]) -> Result<Option<Changed>, MethodError> {
    vhosts::check_administrator(ctx)?;
    let method = ctx.request.method;
    if let (Method::Get | Method::Head | Method::Put | Method::Delete, ["permissions", vhost, user]) =
        (method, segments)
    {
        return match find_vhost(ctx, vhost).await {
            Ok(vhost) => handle_permission(ctx, vhost, user).await.map(Some),
            Err(answer) => Ok(Some(Changed::Responded(answer))),
        };
    }
    if only_reads(ctx.request) {
        return Ok(Some(read(ctx, segments).map_or(Changed::Missing, Changed::Answered)));
    }
    let _one_at_a_time = CHANGING.lock().await;
    Ok(Some(match (method, segments) {
        (Method::Put, ["users", name]) => put_user(ctx, name).await?,
        (Method::Delete, ["users", name]) => delete_users(ctx, &[name]).await?,
        (Method::Post, ["users", "bulk-delete"]) => {
            let body = Body::read(ctx.body)?;
            let names: Option<Vec<&str>> =
                body.json["users"].as_array().and_then(|names| names.iter().map(Json::as_str).collect());
            delete_users(ctx, &names.ok_or_else(|| wrong_type("users", "a list of strings"))?).await?
        }
        _ => return Ok(None),
    }))
}

/// The accounts that an administrator may see, sorted by name.
pub fn accounts(ctx: &mut Context<'_>) -> Vec<Arc<Account>> {
    let users = ctx.executor.server().host().users();
    let mut all: Vec<Arc<Account>> = users.all().iter().filter_map(|(name, _)| users.find(name)).collect();
    all.retain(|account| tags::may_see(ctx, account));
    all
}

/// An account, if an administrator may see it.
pub fn find_account(ctx: &mut Context<'_>, name: &str) -> Option<Arc<Account>> {
    let account = ctx.executor.server().host().users().find(name.as_bytes());
    account.filter(|account| tags::may_see(ctx, account))
}

/// The regular expression in the field `kind` of a permission. Refuses an invalid one.
pub fn regex_of(permission: &Json, kind: &str) -> Result<String, Refusal> {
    let regex = permission[kind].as_str().ok_or_else(|| wrong_type(kind, "a string"))?;
    grants::validate(regex).map_err(|Refusal { code, text }| Refusal { code, text: format!("{text} (in {kind})") })?;
    Ok(regex.to_owned())
}

/// Finds a virtual host in any shard.
pub async fn find_vhost(ctx: &mut Context<'_>, name: &str) -> Result<Option<Arc<Vhost>>, Answer> {
    let is_sharded = ctx.broker.databases() != u16::MAX;
    Ok(match if is_sharded { shards::place_of(ctx.broker, name, None).await? } else { Place::Here } {
        Place::Here => ctx.broker.vhost(name.as_bytes()),
        Place::Detached(db) => Some(Vhost::remote(name, db)),
        Place::Spread(_) => None,
    })
}

fn read(ctx: &mut Context<'_>, segments: &[&str]) -> Option<Json> {
    let (accounts, hosts): (Vec<Arc<Account>>, Vec<Arc<Vhost>>) = match *segments {
        ["users"] => return Some(accounts(ctx).iter().map(|account| describe(ctx, account)).collect()),
        ["users", "without-permissions"] => {
            let has_none = |user: &User| !user.has_key_patterns() && user.amqp().permissions.is_empty();
            let without = accounts(ctx).into_iter().filter(|account| has_none(&account.user()));
            return Some(without.map(|account| describe(ctx, &account)).collect());
        }
        ["users", name] => return find_account(ctx, name).map(|account| describe(ctx, &account)),
        ["users", name, "permissions"] => (vec![find_account(ctx, name)?], ctx.broker.vhosts()),
        ["vhosts", name, "permissions"] => (accounts(ctx), vec![ctx.broker.vhost(name.as_bytes())?]),
        ["permissions"] => (accounts(ctx), ctx.broker.vhosts()),
        _ => return None,
    };
    let pairs = accounts.iter().flat_map(|account| hosts.iter().map(move |vhost| (account, vhost)));
    // A user of the ACL commands usually has all databases, which would add every unused one as a virtual host.
    let is_named = matches!(segments, ["vhosts", ..]);
    let pairs = pairs
        .filter(|(account, vhost)| is_named || vhosts::is_listed(vhost) || begin(ctx, &text(account.name())).is_ok());
    let pairs: Vec<_> = pairs.collect();
    Some(pairs.into_iter().filter_map(|(account, vhost)| permission_of(ctx, account, vhost)).collect())
}

/// An account as listings show it. Without stored tags, an export lacks `policymaker`, because it allows more in RabbitMQ.
fn describe(ctx: &mut Context<'_>, account: &Arc<Account>) -> Json {
    let mut described = describe_user(ctx, account);
    let has_tags = account.user().amqp().tags.is_some();
    if !has_tags && begin(ctx, &text(account.name())).is_ok_and(|change| change.is_policymaker) {
        described["tags"] = json!(["policymaker"]);
    }
    described["limits"] = json!({});
    described
}

/// Begins a change of a user. Refuses one that must not be changed.
pub fn begin_or_refuse(ctx: &Context<'_>, name: &str) -> Result<Change, Refusal> {
    begin(ctx, name).map_err(|reason| Refusal::precondition_failed(format_args!("user '{name}': {reason}")))
}

/// Makes and stores a change. `is_new` says whether it creates the resource of the request.
pub async fn finish(
    ctx: &mut Context<'_>,
    name: &str,
    change: &Change,
    is_new: bool,
    report: Report,
) -> Result<Changed, MethodError> {
    commit(ctx, name, change).await?;
    let stored = store(ctx);
    if report.skipped.is_empty() {
        return Ok(if is_new { Changed::Created } else { Changed::Done });
    }
    log_skipped(&report);
    let body = json!({"skipped": report.skipped, "users": stored});
    Ok(Changed::Responded(Answer::new(if is_new { 201 } else { 200 }, body)))
}

async fn put_user(ctx: &mut Context<'_>, name: &str) -> Result<Changed, MethodError> {
    let (mut body, has_salts) = (Body::read(ctx.body)?, ctx.executor.server().has_amqp_vhosts());
    if body.json["tags"].is_null() || tags_of(&body.json["tags"]).is_none() {
        return Err(wrong_type("tags", "a list of strings").into());
    }
    let problem = match (body.text("password")?, body.text("password_hash")?) {
        (Some(_), Some(_)) => Some("password and password_hash exclude each other"),
        (_, None | Some("")) => None,
        _ if password_rule(&body.json).is_none() => Some("password_hash must be of rabbit_password_hashing_sha256"),
        _ => (!has_salts).then_some("password_hash is available after `larder cluster upgrade`"),
    };
    if let Some(problem) = problem {
        return Err(Refusal::precondition_failed(problem).into());
    }
    let (mut change, mut report) = (begin_or_refuse(ctx, name)?, Report::default());
    // Only a salted hash can be shown and exported, and clients send back what they have read.
    let salt = (ctx.executor.server().host().random() as u32).to_le_bytes();
    let password = body.text("password")?.filter(|password| has_salts && !password.is_empty());
    let hash = password.map(|password| salted_hash(salt, password));
    if let Some(fields) = body.json.as_object_mut() {
        if let Some(hash) = hash {
            fields.insert("password_hash".to_owned(), hash.into());
            fields.remove("hashing_algorithm");
        }
        // Otherwise the report would name the virtual host that `rabbitmqadmin` adds to every body.
        fields.remove("vhost");
        fields.insert("name".to_owned(), name.into());
    }
    change.set_user(&body.json, has_salts, &mut report);
    finish(ctx, name, &change, change.is_new, report).await
}

/// Deletes all of these users, or none.
async fn delete_users(ctx: &mut Context<'_>, names: &[&str]) -> Result<Changed, MethodError> {
    let mut args: Vec<&[u8]> = vec![b"ACL", b"DELUSER"];
    for name in names {
        if begin_or_refuse(ctx, name)?.is_new {
            return Ok(Changed::Missing);
        }
        args.push(name.as_bytes());
    }
    if !names.is_empty() {
        tags::administer(ctx, &args).await?;
        store(ctx);
    }
    Ok(Changed::Done)
}

async fn handle_permission(
    ctx: &mut Context<'_>,
    vhost: Option<Arc<Vhost>>,
    name: &str,
) -> Result<Changed, MethodError> {
    let _one_at_a_time = CHANGING.lock().await;
    let method = ctx.request.method;
    let (Some(vhost), Some(account)) = (vhost, find_account(ctx, name)) else {
        if method != Method::Put {
            return Ok(Changed::Missing);
        }
        begin_or_refuse(ctx, name)?;
        return Ok(Changed::Responded(Answer::error(400, "bad_request", "vhost_or_user_not_found")));
    };
    if only_reads(ctx.request) {
        return Ok(permission_of(ctx, &account, &vhost).map_or(Changed::Missing, Changed::Answered));
    }
    let (mut change, mut report, scope) = (begin_or_refuse(ctx, name)?, Report::default(), scope_of(&vhost));
    let existed = change.remove_permission(&scope);
    if method == Method::Put {
        let (body, mut permission) = (Body::read(ctx.body)?, json!({"user": name, "vhost": vhost.name}));
        for kind in ["configure", "write", "read"] {
            permission[kind] = regex_of(&body.json, kind)?.into();
        }
        change.set_permission(&scope, &permission, &[], &mut report);
    } else if !existed {
        return Ok(Changed::Missing);
    }
    finish(ctx, name, &change, !existed, report).await
}

/// Gives the user that has created a virtual host all permissions there, as RabbitMQ does. A user with other rules than
/// an import gives keeps them unchanged.
pub async fn grant_to_creator(ctx: &mut Context<'_>, vhost: &str) -> Result<(), CallError> {
    let found = find_vhost(ctx, vhost).await;
    let _one_at_a_time = CHANGING.lock().await;
    let name = text(ctx.executor.session().user.name());
    let (Ok(Some(vhost)), Ok(mut change)) = (found, begin(ctx, &name)) else { return Ok(()) };
    // The user has been deleted meanwhile.
    if change.is_new {
        return Ok(());
    }
    let scope = scope_of(&vhost);
    let permission = json!({"user": name, "vhost": vhost.name, "configure": ".*", "write": ".*", "read": ".*"});
    change.remove_permission(&scope);
    change.set_permission(&scope, &permission, &[], &mut Report::default());
    commit(ctx, &name, &change).await?;
    store(ctx);
    Ok(())
}

/// Removes the permissions for a deleted virtual host. Otherwise they would apply to a later one of that name.
pub async fn forget_vhost(ctx: &mut Context<'_>, vhost: &str) -> Result<(), CallError> {
    let _one_at_a_time = CHANGING.lock().await;
    let (scope, mut has_changed) = (scope_of(&Vhost::remote(vhost, DbId(0))), false);
    for account in accounts(ctx) {
        let name = text(account.name());
        if let Ok(mut change) = begin(ctx, &name)
            && (change.remove_permission(&scope) | change.remove_topics(&scope, None))
        {
            commit(ctx, &name, &change).await?;
            has_changed = true;
        }
    }
    if has_changed {
        store(ctx);
    }
    Ok(())
}
