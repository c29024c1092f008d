//! ACL and its subcommands.
//!
//! Invariant: if a command removes a user, or a channel to which a connection has subscribed, it closes these
//! connections.

use crate::acl::catalog::{affected_clients, rule_refusal, shown, submit, user_row};
use crate::acl::check::check;
use crate::acl::text::{is_name, parse_users, print_users};
use crate::catalog::deletions::Cause;
use crate::catalog::edit::{Changes, Edit};
use crate::context::audit::Audit;
use crate::context::call::{Await, Call, Flow};
use crate::context::categories::Categories;
use crate::context::help::{HELP, help};
use crate::context::host::UsersChange;
use crate::context::resolve::resolve;
use crate::context::spec::{ADMIN, ROW, Spec};
use crate::context::touches::{Secrets, Touches};
use crate::context::users::log::Reason;
use crate::context::users::selector::Selector;
use crate::context::users::user::Defaults;
use crate::context::users::{Affected, DEFAULT};
use crate::handlers::client::kill_all;
use crate::types::attributes::{Arity, Flags, Scope};
use crate::types::error::{Error, refuse};
use crate::types::route::Route;
use base::TimeMs;
use std::collections::BTreeSet;

/// Default and largest number of bits of GENPASS.
const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;

/// Default number of entries of ACL LOG.
const LOG_SHOWN_COUNT: usize = 10;

/// Default values for the subcommands that every user may need.
const OPEN: Spec = Spec { flags: ROW.flags.and(Flags::NOSCRIPT), since: "6.0.0", ..ROW };
/// Default values for administrative subcommands.
const USERS: Spec = Spec { flags: ADMIN, since: "6.0.0", ..ROW };

/// The row of ACL.
pub const ACL: Spec = Spec {
    name: "acl",
    arity: Arity::AtLeast(2),
    since: "6.0.0",
    complexity: "Depends on subcommand.",
    summary: "A container for commands about users.",
    syntax: "subcommand [arg [arg ...]]",
    handler: help,
    subcommands: &[
        Spec {
            name: "cat",
            arity: Arity::AtLeast(2),
            complexity: "O(N) where N is the number of commands",
            summary: "Lists the categories of commands, or the commands of one.",
            syntax: "[category]",
            handler: cat,
            route: Route::NODE_REPORT,
            ..OPEN
        },
        Spec {
            name: "deluser",
            arity: Arity::AtLeast(3),
            complexity: "O(N) where N is the number of connections",
            summary: "Removes users, closes their connections, and revokes their access keys.",
            syntax: "username [username ...]",
            scope: Scope::Each,
            handler: deluser,
            touches: Touches::audit(Audit::AllArgs),
            ..USERS
        },
        Spec {
            name: "dryrun",
            arity: Arity::AtLeast(4),
            since: "7.0.0",
            summary: "Returns whether a user may run a command, without running it.",
            syntax: "username command [arg [arg ...]]",
            handler: dryrun,
            touches: Touches::secrets(Secrets::OfCommandAt(3)),
            route: Route::NODE_REPORT,
            ..USERS
        },
        Spec {
            name: "genpass",
            arity: Arity::AtLeast(2),
            summary: "Returns a random password.",
            syntax: "[bits]",
            handler: genpass,
            route: Route::NODE_REPORT,
            ..OPEN
        },
        Spec {
            name: "getuser",
            arity: Arity::Exactly(3),
            complexity: "O(N) where N is the number of rules",
            summary: "Returns the rules of a user.",
            syntax: "username",
            handler: getuser,
            route: Route::NODE_REPORT,
            ..USERS
        },
        HELP,
        Spec {
            name: "list",
            arity: Arity::Exactly(2),
            complexity: "O(N) where N is the number of users",
            summary: "Lists the rules of every user.",
            handler: list,
            route: Route::NODE_REPORT,
            ..USERS
        },
        Spec {
            name: "load",
            arity: Arity::Exactly(2),
            complexity: "O(N) where N is the number of users and connections",
            summary: "Reads the users from the file in `aclfile`: all or none.",
            scope: Scope::Each,
            handler: load,
            ..USERS
        },
        Spec {
            name: "log",
            arity: Arity::AtLeast(2),
            complexity: "O(N) where N is the number of entries",
            summary: "Returns the commands that were refused lately, or clears that list.",
            syntax: "[count | RESET]",
            handler: log,
            touches: Touches::audit(Audit::IfReset),
            ..USERS
        },
        Spec {
            name: "save",
            arity: Arity::Exactly(2),
            complexity: "O(N) where N is the number of users",
            summary: "Writes the users to the file in `aclfile`.",
            handler: save,
            ..USERS
        },
        Spec {
            name: "setuser",
            touches: Touches::secrets(Secrets::From(3)).audited(Audit::Rules),
            arity: Arity::AtLeast(3),
            complexity: "O(N) where N is the number of rules",
            summary: "Applies rules to a user, and creates it if necessary.",
            syntax: "username [rule [rule ...]]",
            scope: Scope::Each,
            handler: setuser,
            ..USERS
        },
        Spec {
            name: "users",
            arity: Arity::Exactly(2),
            complexity: "O(N) where N is the number of users",
            summary: "Lists the users.",
            handler: users,
            route: Route::NODE_REPORT,
            ..USERS
        },
        Spec {
            name: "whoami",
            arity: Arity::Exactly(2),
            summary: "Returns the user of the connection.",
            handler: whoami,
            route: Route::NODE_REPORT,
            ..OPEN
        },
    ],
    ..ROW
};

/// The settings' defaults for new users.
pub(crate) fn defaults(call: &Call<'_>) -> Defaults {
    let all_channels = call.host.setting("acl-pubsub-default").is_some_and(|value| value == "allchannels");
    Defaults { table: call.table, all_channels }
}

fn whoami(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.bulk(call.session.user.name());
    Ok(Flow::Done)
}

pub(crate) fn users(call: &mut Call<'_>) -> Result<Flow, Error> {
    let users = call.host.users().all();
    call.reply.array(users.len());
    for (name, _) in &users {
        call.reply.bulk(name);
    }
    Ok(Flow::Done)
}

fn list(call: &mut Call<'_>) -> Result<Flow, Error> {
    let users = call.host.users().all();
    call.reply.array(users.len());
    for (name, user) in users {
        call.reply.bulk(&[b"user ", &name[..], b" ", &user.describe()].concat());
    }
    Ok(Flow::Done)
}

fn wrong_subcommand(call: &Call<'_>) -> Error {
    refuse!("ERR unknown subcommand or wrong number of arguments for '{}'. Try ACL HELP.", shown(call.arg(1)))
}

fn cat(call: &mut Call<'_>) -> Result<Flow, Error> {
    let names: Vec<String> = match call.args.nth(2) {
        _ if call.arg_count() > 3 => return Err(wrong_subcommand(call)),
        None => Categories::all_names().iter().map(|name| (*name).to_owned()).collect(),
        Some(name) => {
            let wanted = Categories::named(name).ok_or_else(|| refuse!("ERR Unknown category '{}'", shown(name)))?;
            let is_in = |number: &u16| call.table.categories(*number).overlap(wanted);
            let numbers = (0..call.table.number_count() as u16).filter(is_in);
            numbers.map(|number| call.table.full_name(number)).collect()
        }
    };
    call.reply.array(names.len());
    for name in &names {
        call.reply.bulk(name.as_bytes());
    }
    Ok(Flow::Done)
}

fn setuser(call: &mut Call<'_>) -> Result<Flow, Error> {
    let name = call.arg(2);
    if !is_name(name) {
        return Err(Error::text("ERR Usernames can't contain spaces or null characters"));
    }
    let rules: Vec<&[u8]> = call.args.skip(3).iter().collect();
    if call.host.has_catalog() {
        let (name, rules) = (name.to_vec(), rules.into_iter().map(<[u8]>::to_vec).collect());
        let (all_channels, ignores_repeat) = (defaults(call).all_channels, call.host.cluster().is_some());
        return submit(call, Edit::SetUser { name, rules, all_channels, ignores_repeat });
    }
    let affected = call.host.users().change(name, &rules, defaults(call)).map_err(rule_refusal)?;
    let flow = close_affected(call, &affected);
    call.reply.ok();
    Ok(flow)
}

/// Replies to a command that has written the configuration. A member first lets its cluster record what it has written.
pub fn reply_saved(call: &mut Call<'_>) -> Flow {
    if call.may_wait && call.host.has_catalog() && call.host.cluster().is_some() {
        // The host knows the rows.
        return Flow::Await(Await::Catalog(Box::new(Edit::Saved(Changes::new()))));
    }
    call.reply.ok();
    Flow::Done
}

fn deluser(call: &mut Call<'_>) -> Result<Flow, Error> {
    let names: Vec<&[u8]> = call.args.skip(2).iter().collect();
    if names.contains(&DEFAULT) {
        return Err(Error::text("ERR The 'default' user cannot be removed"));
    }
    if call.host.has_catalog() {
        return submit(call, Edit::DeleteUsers(names.into_iter().map(<[u8]>::to_vec).collect()));
    }
    let removed: BTreeSet<Vec<u8>> =
        names.into_iter().filter(|name| call.host.users().remove(name)).map(<[u8]>::to_vec).collect();
    let count = removed.len();
    revoke_access_keys(call, &removed, UsersChange::Deleted);
    let flow = close_affected(call, &Affected { removed, ..Affected::default() });
    call.reply.count(count);
    Ok(flow)
}

/// Revokes the access keys that these users have now.
fn revoke_access_keys(call: &Call<'_>, removed: &BTreeSet<Vec<u8>>, change: UsersChange) {
    // A key may have been created since this batch took its time.
    let now = call.now().max(TimeMs(call.host.wall_us() / 1_000));
    for name in removed {
        call.host.users().deletions().record(Cause::Deleted, name, now);
    }
    call.host.users_changed(change);
}

/// Closes connections of removed users, and subscribers that are no longer allowed to use their channels.
fn close_affected(call: &Call<'_>, affected: &Affected) -> Flow {
    let (_, includes_self) = kill_all(call, affected_clients(call.host, affected).into_iter());
    if includes_self { Flow::Close } else { Flow::Done }
}

fn getuser(call: &mut Call<'_>) -> Result<Flow, Error> {
    let Some(account) = call.host.users().find(call.arg(2)) else {
        call.reply.null_array();
        return Ok(Flow::Done);
    };
    let user = account.user();
    let reply = &mut call.reply;
    let mut further = vec![("amqp", user.amqp().rules()), ("s3", user.policies().rules())];
    further.retain(|(_, rules)| !rules.is_empty());
    reply.map(7 + further.len());
    reply.bulk(b"flags");
    // RESTORE always checks its payloads.
    let flags = user.flags().chain(["sanitize-payload"]);
    reply.set(flags.clone().count());
    flags.for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(user.password_hashes().len());
    user.password_hashes().for_each(|hash| reply.bulk(hash.as_bytes()));
    put_selector(call, user.root());
    call.reply.bulk(b"selectors");
    call.reply.array(user.more().len());
    for selector in user.more() {
        call.reply.map(4);
        put_selector(call, selector);
    }
    for (field, rules) in further {
        call.reply.bulk(field.as_bytes());
        call.reply.bulk(rules.join(" ").as_bytes());
    }
    Ok(Flow::Done)
}

fn put_selector(call: &mut Call<'_>, selector: &Selector) {
    let mut put = |name: &str, value: &[u8]| {
        call.reply.bulk(name.as_bytes());
        call.reply.bulk(value);
    };
    put("commands", selector.commands.describe().as_bytes());
    put("keys", &selector.describe_keys());
    put("channels", &selector.describe_channels());
    put("databases", selector.describe_dbs().as_bytes());
}

fn dryrun(call: &mut Call<'_>) -> Result<Flow, Error> {
    let name = call.arg(2);
    let account = call.host.users().find(name).ok_or_else(|| refuse!("ERR User '{}' not found", shown(name)))?;
    let args = call.args.skip(3);
    let resolved = resolve(call.table, &args).map_err(|error| match error.reply() {
        text if text.starts_with("ERR unknown") => refuse!("ERR Command '{}' not found", shown(args.at(0))),
        _ => error,
    })?;
    let Err(denied) = check(&account.user(), resolved, &args, call.session.db) else {
        call.reply.ok();
        return Ok(Flow::Done);
    };
    let name = shown(name);
    let command = resolved.full_name();
    let object = if denied.at == 0 { command.clone() } else { shown(args.at(denied.at)).into_owned() };
    let text = match denied.reason {
        Reason::Command => format!("User {name} has no permissions to run the '{command}' command"),
        Reason::Key => format!("User {name} has no permissions to access the '{object}' key"),
        Reason::Channel => format!("User {name} has no permissions to access the '{object}' channel"),
        Reason::Database | Reason::Auth => format!("User {name} has no permissions to access database {object}"),
    };
    call.reply.bulk(text.as_bytes());
    Ok(Flow::Done)
}

fn genpass(call: &mut Call<'_>) -> Result<Flow, Error> {
    let bits = match call.args.nth(2) {
        None => PASSWORD_BITS,
        Some(_) if call.arg_count() > 3 => return Err(wrong_subcommand(call)),
        Some(_) => call.integer(2)?,
    };
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(refuse!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {PASSWORD_BITS_MAX}"
        ));
    }
    let digit_count = (bits as usize).div_ceil(4);
    let mut bytes = vec![0; digit_count.div_ceil(2)];
    call.host.fill_secret(&mut bytes);
    let digits = base::hex::encode(&bytes);
    call.reply.bulk(&digits.as_bytes()[..digit_count]);
    Ok(Flow::Done)
}

fn log(call: &mut Call<'_>) -> Result<Flow, Error> {
    let mut count = LOG_SHOWN_COUNT;
    match call.args.nth(2) {
        _ if call.arg_count() > 3 => return Err(wrong_subcommand(call)),
        None => {}
        Some(word) if word.eq_ignore_ascii_case(b"RESET") => {
            call.host.users().log().lock().clear();
            call.reply.ok();
            return Ok(Flow::Done);
        }
        Some(_) => count = usize::try_from(call.integer(2)?).unwrap_or(0),
    }
    let now_ms = call.host.wall_us() / 1_000;
    let log = call.host.users().log().lock();
    let entries = log.newest(count);
    let reply = &mut call.reply;
    reply.array(entries.len());
    for entry in entries {
        reply.map(10);
        reply.bulk(b"count");
        reply.integer(entry.count as i64);
        let texts: [(&str, &[u8]); 4] = [
            ("reason", entry.reason.name().as_bytes()),
            ("context", entry.context.as_bytes()),
            ("object", &entry.object),
            ("username", &entry.username),
        ];
        for (name, value) in texts {
            reply.bulk(name.as_bytes());
            reply.bulk(value);
        }
        reply.bulk(b"age-seconds");
        reply.double((now_ms - entry.updated_ms) as f64 / 1_000.0);
        reply.bulk(b"client-info");
        reply.bulk(&entry.client_info);
        let numbers = [
            ("entry-id", entry.id as i64),
            ("timestamp-created", entry.created_ms),
            ("timestamp-last-updated", entry.updated_ms),
        ];
        for (name, value) in numbers {
            reply.bulk(name.as_bytes());
            reply.integer(value);
        }
    }
    Ok(Flow::Done)
}

const NO_FILE: Error = Error::text(
    "ERR This instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command \
     and then issue a CONFIG REWRITE (assuming you have a configuration file set) in order to store users in the \
     configuration.",
);

fn file_name(call: &Call<'_>) -> Result<String, Error> {
    call.host.setting("aclfile").filter(|name| !name.is_empty()).ok_or(NO_FILE)
}

fn load(call: &mut Call<'_>) -> Result<Flow, Error> {
    let name = file_name(call)?;
    // A file with many users takes a while.
    call.host.scripts().step_aside();
    let users = call
        .host
        .read_users_file()
        .map_err(|error| error.to_string())
        .and_then(|text| parse_users(&name, &text, defaults(call)));
    let users = users.map_err(|problem| {
        refuse!(
            "ERR {problem}. WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
        )
    })?;
    if call.host.has_catalog() {
        return submit(call, Edit::Load(users.iter().map(|(name, user)| user_row(name, user)).collect()));
    }
    let password = call.host.setting("requirepass").unwrap_or_default();
    let affected = call.host.users().replace(users, password.as_bytes());
    revoke_access_keys(call, &affected.removed, UsersChange::Loaded);
    let flow = close_affected(call, &affected);
    call.reply.ok();
    Ok(flow)
}

fn save(call: &mut Call<'_>) -> Result<Flow, Error> {
    file_name(call)?;
    call.host.users().ensure_savable().map_err(|reason| refuse!("ERR {reason}"))?;
    let users = call.host.users().all();
    let text = print_users(users.iter().map(|(name, user)| (&name[..], &**user)));
    call.host.write_users_file(&text).map_err(|_| {
        Error::text("ERR There was an error trying to save the ACLs. Please check the server logs for more information")
    })?;
    Ok(reply_saved(call))
}
