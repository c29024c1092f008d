//! Creates and changes ACL users, for an import and for the requests of `../users.rs`.
//!
//! Deliberately not here: which rules a user gets (`rules.rs`).

use super::file::Report;
use super::import::Hosts;
use super::rules::{Change, Scope, entries_by_user};
use crate::rabbitmq::users::regex_of;
use crate::rabbitmq::{Context, tags, text};
use api_amqp::broker::Vhost;
use api_amqp::refusal::MethodError;
use config::SettingId;
use engine::acl::{Tag, print_users};
use serde_json::{Value as Json, json};
use service::executor::{CallError, OrEnded, may};

/// Held from [`begin`] to [`commit`]. A change replaces all selectors of its user, so it would undo a concurrent one.
pub static CHANGING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Imports the users of a file. Returns where they are stored, or null if there were none.
pub async fn import(
    ctx: &mut Context<'_>,
    file: &Json,
    hosts: &Hosts,
    report: &mut Report,
) -> Result<Json, MethodError> {
    let mut has_changed = false;
    for (name, mut entries) in entries_by_user(file, report) {
        entries.permissions.retain(|item| is_valid("permissions", item, &["configure", "write", "read"], report));
        // An invalid one stays and matches nothing, because without it the user could use every routing key.
        for item in &entries.topic_permissions {
            is_valid("topic_permissions", item, &["write", "read"], report);
        }
        let _one_at_a_time = CHANGING.lock().await;
        let result = match begin(ctx, name) {
            Ok(change) if change.is_new && entries.user.is_none() => {
                Err("the file has permissions for this user, but not the user".to_owned())
            }
            Ok(mut change) => {
                let has_salts = ctx.executor.server().has_amqp_vhosts();
                let find =
                    |item: &Json| hosts.of(ctx, item).map(|vhost| scope_of(&vhost)).map_err(|refusal| refusal.text);
                change.apply(&entries, has_salts, find, report);
                commit(ctx, name, &change).await.or_ended()?.map_err(|error| error.to_string())
            }
            Err(reason) => Err(reason.to_owned()),
        };
        match result {
            Ok(()) => {
                has_changed = true;
                report.count("users");
            }
            Err(reason) => report.skip("users", &json!({"name": name}), reason),
        }
    }
    Ok(if has_changed { store(ctx) } else { Json::Null })
}

/// Whether these fields of an item are regular expressions. Otherwise lists the item.
fn is_valid(section: &str, item: &Json, fields: &[&str], report: &mut Report) -> bool {
    let checked = fields.iter().try_for_each(|field| regex_of(item, field).map(drop));
    checked.map_err(|refusal| report.skip(section, item, refusal.text)).is_ok()
}

/// Begins a change of a user, or says why it must not be changed.
pub fn begin(ctx: &Context<'_>, name: &str) -> Result<Change, &'static str> {
    let server = ctx.executor.server();
    let user = server.host().users().find(name.as_bytes()).map(|account| account.user());
    let mut change = Change::begin(name, user.as_ref().map(|user| text(&user.describe())).as_deref())?;
    change.grants = server.has_amqp_permissions().then(|| user.map_or_default(|user| user.amqp().clone()));
    Ok(change)
}

/// Makes a change, if the request's user is an administrator.
pub async fn commit(ctx: &mut Context<'_>, name: &str, change: &Change) -> Result<(), CallError> {
    let rules = change.rules();
    let mut args: Vec<&[u8]> = vec![b"ACL", b"SETUSER", name.as_bytes()];
    args.extend(rules.iter().map(String::as_bytes));
    tags::administer(ctx, &args).await
}

/// Where the keys of a virtual host are.
pub fn scope_of(vhost: &Vhost) -> Scope {
    Scope { name: vhost.name.clone(), prefix: text(&vhost.prefix), db: vhost.db.0 }
}

/// As ACL SAVE, but without the users that only reflect a setting. In the file, they would override a later value.
fn save(ctx: &mut Context<'_>) -> Result<(), String> {
    if !may(ctx.executor.session(), &[b"ACL", b"SAVE"]) && !tags::has(ctx, Tag::Administrator) {
        return Err("this user may not run ACL SAVE".to_owned());
    }
    // Otherwise a concurrent import could replace the file with an older list.
    static SAVING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let (_one_at_a_time, server) = (SAVING.lock(), ctx.executor.server());
    server.host().users().ensure_savable()?;
    let users = service::users::explicit_users(server.host().users(), &server.settings);
    let lines = print_users(users.iter().map(|(name, user)| (&name[..], user)));
    server.host().write_users_file(&lines).map_err(|_| "cannot write `aclfile`; see the server's log".to_owned())
}

/// Saves the users if there is an ACL file, and says where they are.
pub fn store(ctx: &mut Context<'_>) -> Json {
    let file = ctx.executor.server().settings.text(const { SettingId::of("aclfile") });
    let mut warnings = Vec::new();
    let has_catalog = ctx.executor.server().host().has_catalog();
    let saved = if file.is_empty() {
        Err("there is no `aclfile`; with a configuration file, run CONFIG REWRITE".to_owned())
    } else {
        save(ctx).map(|()| file)
    };
    if let Some(reason) = saved.as_ref().err().filter(|_| !has_catalog) {
        warnings.push(format!("the users are only in memory, and a restart loses them: {reason}"));
    }
    let server = ctx.executor.server();
    let member = server.host().cluster().map(|cluster| {
        if has_catalog {
            return "all members".to_owned();
        }
        warnings.push("users are not replicated until `larder cluster upgrade`".to_owned());
        let address = cluster.member(cluster.me).map(|member| format!(" ({}:{})", member.host, member.shown_port()));
        format!("member {}{}", cluster.me, address.unwrap_or_default())
    });
    if server.host().users().default_is_open() {
        warnings.push("the user `default` needs no password, so permissions protect nothing yet".to_owned());
    }
    let stored = json!({"node": member.as_deref().unwrap_or("this server"), "file": saved.ok(), "warnings": warnings});
    tracing::warn!("management API: users were stored: {stored}");
    stored
}
