//! Writes `definitions.json`. As in RabbitMQ, it has neither exclusive queues nor the predeclared exchanges.

use super::access_of;
use super::globs::{self, Glob};
use crate::rabbitmq::Context;
use crate::rabbitmq::users::accounts;
use crate::rabbitmq::{bindings, exchanges, object, policies, text, vhosts};
use api_amqp::access::{Access, Permission};
use api_amqp::broker::Vhost;
use base::{base64, hex};
use engine::Session;
use engine::acl::{Account, TopicGrant, User, VhostGrant};
use serde_json::{Value as Json, json};
use service::executor::root;
use std::sync::Arc;

/// The definitions of one virtual host, or those of the whole server with its users. `None` if there is no such host.
pub fn export(ctx: &mut Context<'_>, only: Option<&str>) -> Option<Json> {
    let mut hosts = match only {
        Some(name) => vec![ctx.broker.vhost(name.as_bytes())?],
        None => ctx.broker.vhosts(),
    };
    hosts.retain(|vhost| only.is_some() || vhosts::is_listed(vhost));
    let mut file = json!({"rabbit_version": "3.10.8", "rabbitmq_version": "3.10.8", "parameters": []});
    let accesses: Vec<Access> = hosts.iter().map(|vhost| access_of(ctx, root(), vhost)).collect();
    let mut add = |section: &str, list: fn(&Access) -> Vec<Json>| {
        let mut items: Vec<Json> = accesses.iter().flat_map(list).collect();
        for item in items.iter_mut().filter_map(Json::as_object_mut) {
            item.retain(|field, _| {
                !matches!(&field[..], "policy" | "properties_key") && (field != "vhost" || only.is_none())
            });
        }
        file[section] = Json::Array(items);
    };
    add("policies", policies);
    add("exchanges", declared_exchanges);
    add("queues", shared_queues);
    add("bindings", explicit_bindings);
    if only.is_none() {
        file["vhosts"] = hosts.iter().map(|vhost| vhosts::describe(vhost)).collect();
        (file["users"], file["permissions"]) = users(ctx, &hosts);
        let mut topics: Vec<Json> = accounts(ctx).iter().flat_map(|account| topic_permissions_of(account)).collect();
        let is_unlisted = |item: &Json| {
            let vhost = item["vhost"].as_str().and_then(|name| ctx.broker.vhost(name.as_bytes()));
            vhost.is_some_and(|vhost| !vhosts::is_listed(&vhost))
        };
        topics.retain(|item| !is_unlisted(item));
        (file["topic_permissions"], file["global_parameters"]) = (Json::Array(topics), json!([]));
    }
    Some(file)
}

fn declared_exchanges(access: &Access) -> Vec<Json> {
    let is_declared =
        |one: &Json| one["name"].as_str().is_some_and(|name| !name.is_empty() && !name.starts_with("amq."));
    exchanges(access).into_iter().filter(is_declared).collect()
}

fn shared_queues(access: &Access) -> Vec<Json> {
    let (vhost, topology) = (access.vhost(), access.vhost().topology.lock());
    let mut queues: Vec<_> = topology.queues.iter().filter(|(_, queue)| queue.owner.is_none()).collect();
    queues.sort_by_key(|(name, _)| *name);
    let rows = queues.into_iter().map(|(name, queue)| {
        json!({
            "name": text(name),
            "vhost": vhost.name,
            "durable": queue.is_durable,
            "auto_delete": queue.is_auto_delete,
            "arguments": object(&queue.arguments),
        })
    });
    rows.collect()
}

fn explicit_bindings(access: &Access) -> Vec<Json> {
    let mut all = bindings(access);
    let topology = access.vhost().topology.lock();
    let is_exclusive = |name: &str| topology.queues.get(name.as_bytes()).is_some_and(|queue| queue.owner.is_some());
    all.retain(|one| {
        one["source"] != ""
            && !(one["destination_type"] == "queue" && one["destination"].as_str().is_some_and(is_exclusive))
    });
    all
}

/// The sections `users` and `permissions`.
fn users(ctx: &mut Context<'_>, hosts: &[Arc<Vhost>]) -> (Json, Json) {
    let (mut users, mut permissions) = (Vec::new(), Vec::new());
    for account in accounts(ctx).iter().filter(|account| account.name() != b"default") {
        users.push(describe_user(ctx, account));
        permissions.extend(hosts.iter().filter_map(|vhost| permission_of(ctx, account, vhost)));
    }
    (Json::Array(users), Json::Array(permissions))
}

/// An account as an item of `users`.
pub fn describe_user(ctx: &mut Context<'_>, account: &Arc<Account>) -> Json {
    let mut session = ctx.executor.session().clone();
    session.user = Arc::clone(account);
    json!({
        "name": text(account.name()),
        "password_hash": password_hash(&account.user()).unwrap_or_default(),
        "hashing_algorithm": "rabbit_password_hashing_sha256",
        "tags": tags_of_user(&session),
    })
}

/// The stored tags of a session's user, or else the one that its rules amount to.
pub fn tags_of_user(session: &Session) -> Json {
    match &session.user.user().amqp().tags {
        _ if Access::is_administrator(session) => json!(["administrator"]),
        Some(tags) => json!(tags),
        None => json!(["management"]),
    }
}

/// The topic permissions of an account, as items of `topic_permissions`.
pub fn topic_permissions_of(account: &Account) -> Vec<Json> {
    let (user, name, mut all) = (account.user(), text(account.name()), Vec::new());
    for (vhost, topics) in &user.amqp().topics {
        for (exchange, TopicGrant { write, read }) in topics {
            all.push(json!({"user": name, "vhost": vhost, "exchange": exchange, "write": write, "read": read}));
        }
    }
    all
}

/// A password in RabbitMQ's format, which needs a salt. Without one, the user cannot log in there.
fn password_hash(user: &User) -> Option<String> {
    let salted = user.password_hashes().find(|hash| user.is_enabled() && hash.contains(':'))?;
    Some(base64::encode(&hex::decode(salted.replace(':', "").as_bytes())?))
}

/// What an account may do in a virtual host, as an item of `permissions`. `None` if that is nothing.
pub fn permission_of(ctx: &mut Context<'_>, account: &Arc<Account>, vhost: &Arc<Vhost>) -> Option<Json> {
    if let Some(VhostGrant { configure, write, read }) = account.user().amqp().permissions.get(&vhost.name) {
        let user = text(account.name());
        return Some(json!({"user": user, "vhost": vhost.name, "configure": configure, "write": write, "read": read}));
    }
    let access = Some(access_of(ctx, account, vhost)).filter(Access::allows_vhost)?;
    let globs = |permission| access.patterns(permission).iter().filter_map(|one| Glob::parse(one)).collect::<Vec<_>>();
    let (write, read) = (globs(Permission::Write), globs(Permission::Consume));
    if write.is_empty() && read.is_empty() {
        return None;
    }
    let configure = globs::intersection(&write, &globs(Permission::Delete));
    // In RabbitMQ, writing to the default exchange reaches every queue.
    let reaches_all = write.iter().any(|glob| glob.matches(b"amq.default")) && !write.iter().any(Glob::is_everything);
    let exception = if reaches_all { r"(?!amq\.default$)" } else { "" };
    Some(json!({
        "user": text(account.name()),
        "vhost": access.vhost().name,
        "configure": globs::to_regex(&configure),
        "write": exception.to_owned() + &globs::to_regex(&write),
        "read": globs::to_regex(&read),
    }))
}
