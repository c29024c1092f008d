//! Checks permissions: before a command runs or is queued, again when EXEC runs it, and when a script calls it.
//! Refusals are counted and logged only here.
//!
//! Source: `processCommand`, `execCommand` and `scriptCall` of Valkey 9.1, for the texts.

use super::check::{Denied, check, check_reading_all};
use crate::context::call::Call;
use crate::context::client_line::line_of;
use crate::context::host::Host;
use crate::context::resolve::resolve_internal;
use crate::context::session::Session;
use crate::context::table::Resolved;
use crate::context::users::log::{Entry, Reason};
use crate::context::users::user::User;
use crate::context::users::{Account, Rules};
use crate::types::attributes::Group;
use crate::types::error::{Error, refuse};
use base::DbId;
use std::sync::Arc;
use wire::args::Args;

/// Default length of the log.
const LOG_COUNT: usize = 128;

/// Where a command comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Context {
    /// The client.
    Toplevel,
    /// The client, inside MULTI.
    Multi,
    /// A script.
    Script,
}

impl Context {
    fn name(self) -> &'static str {
        match self {
            Context::Toplevel => "toplevel",
            Context::Multi => "multi",
            Context::Script => "lua",
        }
    }

    /// The context of a command that a client sends now.
    pub fn of(session: &Session) -> Context {
        let is_open = session.transaction.as_ref().is_some_and(|transaction| transaction.is_open());
        if is_open { Context::Multi } else { Context::Toplevel }
    }
}

/// Whether the session's user may run this command, which the client has just sent.
///
/// # Errors
/// NOPERM. The refusal is recorded in ACL LOG.
///
/// # Cost
/// Reads one flag if the user may do everything.
#[inline]
pub fn permit(host: &dyn Host, session: &Session, resolved: Resolved, args: &Args<'_>) -> Result<(), Error> {
    let Rules::Limited(user) = session.user.rules() else { return Ok(()) };
    permit_limited(host, (session, &user), resolved, args)
}

#[cold]
fn permit_limited(
    host: &dyn Host,
    (session, user): (&Session, &User),
    resolved: Resolved,
    args: &Args<'_>,
) -> Result<(), Error> {
    if !session.is_authenticated {
        return Ok(()); // It will be refused, or it logs in.
    }
    // A bucket's policy may replace a key pattern. Not inside MULTI, where a refusal must discard the transaction.
    let context = Context::of(session);
    if context == Context::Toplevel
        && is_checked_by_handler(session, resolved)
        && may_run_with_other_keys(session, resolved, args)
    {
        return Ok(());
    }
    let denied = ensure(host, (session, user), resolved, args, context);
    denied.map_err(|denied| refuse!("NOPERM {}", refusal(&session.user, denied, resolved)))
}

/// Whether the handler of a command checks the key patterns, so that a policy can replace them.
fn is_checked_by_handler(session: &Session, resolved: Resolved) -> bool {
    resolved.spec.group == Group::Blob && resolved.spec.name != "create" && session.s3_request.is_none()
}

/// Checks the key patterns for a running command for which [`permit`] has left that to the handler.
pub fn permit_keys(call: &Call<'_>) -> Result<(), Error> {
    let Rules::Limited(user) = rules_of(call) else { return Ok(()) };
    let resolved = resolve_internal(call.table, &call.args)?;
    let denied = ensure(call.host, (call.session, &user), resolved, &call.args, Context::Toplevel);
    denied.map_err(|denied| refuse!("NOPERM {}", refusal(&call.session.user, denied, resolved)))
}

/// Counts and logs that the policy of a bucket has denied a request of the session's user.
pub fn note_policy_denial(host: &dyn Host, session: &Session, bucket: &[u8]) {
    log_refusal(host, session, Reason::Key, Context::Toplevel, bucket.to_vec(), session.user.name());
}

/// Why a user may not run a command in a database, or `None` if it may. Logs nothing.
pub fn refusal_of(account: &Account, resolved: Resolved, args: &Args<'_>, db: DbId) -> Option<Reason> {
    check(&account.user(), resolved, args, db).err().map(|denied| denied.reason)
}

/// The rules for a running command. A transaction or script that may write keeps those of its start.
#[inline]
fn rules_of(call: &Call<'_>) -> Rules {
    let kept = call.state.as_ref().and_then(|state| state.undo.as_ref()?.rules.clone());
    kept.unwrap_or_else(|| call.session.user.rules())
}

/// Whether [`permit_step`] would succeed. Logs nothing.
#[inline]
pub(crate) fn allows_step(call: &Call<'_>, resolved: Resolved, args: &Args<'_>) -> bool {
    let Rules::Limited(user) = rules_of(call) else { return true };
    check(&user, resolved, args, db_of(call.session)).is_ok()
}

/// As [`permit_again`], for a step of the running transaction or script.
#[inline]
pub(crate) fn permit_step(call: &Call<'_>, resolved: Resolved, args: &Args<'_>, context: Context) -> Result<(), Error> {
    permit_again(call.host, (call.session, &rules_of(call)), resolved, args, context)
}

/// As [`permit`], for a command that was permitted when it was queued, or that a script calls. Its keys and channels,
/// or the user's rules, may be different by now.
#[inline]
pub(crate) fn permit_again(
    host: &dyn Host,
    (session, rules): (&Session, &Rules),
    resolved: Resolved,
    args: &Args<'_>,
    context: Context,
) -> Result<(), Error> {
    let Rules::Limited(user) = rules else { return Ok(()) };
    ensure(host, (session, user), resolved, args, context).map_err(|denied| match context {
        Context::Script => refuse!("ERR ACL failure in script: {}", refusal(&session.user, denied, resolved)),
        Context::Toplevel | Context::Multi => refuse!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
             command is no longer allowed for the following reason: {}",
            match denied.reason {
                Reason::Command => "no permission to execute the command or subcommand",
                Reason::Key => "no permission to touch the specified keys",
                Reason::Channel => "no permission to access one of the channels used as arguments",
                Reason::Database | Reason::Auth => "no permission",
            }
        ),
    })
}

/// Checks the command in `args`, which the running command is about to run as a part of itself.
pub fn permit_inner(call: &Call<'_>, args: &Args<'_>) -> Result<(), Error> {
    let Rules::Limited(user) = rules_of(call) else { return Ok(()) };
    permit_limited(call.host, (call.session, &user), resolve_internal(call.table, args)?, args)
}

/// Checks a command, and logs a refusal.
fn ensure(
    host: &dyn Host,
    (session, user): (&Session, &User),
    resolved: Resolved,
    args: &Args<'_>,
    context: Context,
) -> Result<(), Denied> {
    check(user, resolved, args, db_of(session)).inspect_err(|denied| {
        let object = match denied.at {
            0 => resolved.full_name().into_bytes(),
            at => args.at(at).to_vec(),
        };
        log_refusal(host, session, denied.reason, context, object, session.user.name());
    })
}

/// The database in which a command will run. Inside MULTI, the one that was selected last.
fn db_of(session: &Session) -> DbId {
    let selected = session.transaction.as_ref().and_then(|transaction| transaction.selected());
    selected.unwrap_or(session.db)
}

/// Counts and logs a refusal.
fn log_refusal(host: &dyn Host, session: &Session, reason: Reason, context: Context, object: Vec<u8>, username: &[u8]) {
    let now_ms = host.wall_us() / 1_000;
    let count_max = host.setting("acllog-max-len").and_then(|count| count.parse().ok()).unwrap_or(LOG_COUNT);
    let entry = Entry {
        count: 1,
        reason,
        context: context.name(),
        object,
        username: username.to_vec(),
        client_info: line_of(host, session.id),
        id: 0,
        created_ms: now_ms,
        updated_ms: now_ms,
    };
    host.users().count(reason);
    host.users().log().lock().add(entry, count_max);
}

/// Treats `CONFIG SET requirepass` from a client that has not logged in as AUTH with that password. A program that
/// protects each node of a cluster in turn sends it to nodes that already have the password.
#[cold]
pub(crate) fn log_in_by_config_set(host: &dyn Host, session: &mut Session, resolved: Resolved, args: &Args<'_>) {
    let is_config_set = (resolved.row.spec.name, resolved.spec.name) == ("config", "set") && args.iter().count() == 4;
    let is_attempt = is_config_set && args.at(2).eq_ignore_ascii_case(b"requirepass");
    if !is_attempt || !host.has_catalog() || host.cluster().is_none() {
        return;
    }
    let account = host.users().default();
    let user = account.user();
    if user.is_open() || !user.may_log_in(args.at(3)) {
        log_refusal(host, session, Reason::Auth, Context::Toplevel, args.at(0).to_vec(), account.name());
    } else if check(&user, resolved, args, session.db).is_ok() {
        (session.user, session.is_authenticated) = (Arc::clone(account), true);
        host.clients().update(session);
    }
}

/// The user with these credentials, without logging in. Counts and logs a failure.
pub fn check_login(host: &dyn Host, session: &Session, user: &[u8], password: &[u8]) -> Option<Arc<Account>> {
    let account = host.users().log_in(user, password);
    if account.is_none() {
        log_refusal(host, session, Reason::Auth, Context::Toplevel, b"AUTH".to_vec(), user);
    }
    account
}

/// Counts and logs a failed login.
pub(crate) fn log_failed_login(call: &Call<'_>, username: &[u8]) {
    let context = if call.may_wait { Context::of(call.session) } else { Context::Multi };
    log_refusal(call.host, call.session, Reason::Auth, context, call.arg(0).to_vec(), username);
}

fn refusal(account: &Account, denied: Denied, resolved: Resolved) -> String {
    match denied.reason {
        Reason::Command => format!(
            "User {} has no permissions to run the '{}' command",
            String::from_utf8_lossy(account.name()),
            resolved.full_name()
        ),
        Reason::Key => "No permissions to access a key".to_owned(),
        Reason::Channel => "No permissions to access a channel".to_owned(),
        Reason::Database | Reason::Auth => "No permissions to access database".to_owned(),
    }
}

/// Whether the user may run this command and let it read any key, as BY and GET of SORT need.
pub fn may_read_any_key(call: &Call<'_>) -> bool {
    let Rules::Limited(user) = rules_of(call) else { return true };
    let resolved = resolve_internal(call.table, &call.args).expect("the command runs");
    check_reading_all(&user, resolved, &call.args, call.session.db)
}

/// Whether the user may still run the current command. Logs nothing.
pub(crate) fn is_permitted(call: &Call<'_>) -> bool {
    !call.session.user.is_limited()
        || resolve_internal(call.table, &call.args).is_ok_and(|resolved| may_run(call.session, resolved, &call.args))
}

/// Whether the session's user could run this command if its key patterns matched. Logs nothing.
pub fn may_run_with_other_keys(session: &Session, resolved: Resolved, args: &Args<'_>) -> bool {
    check(&session.user.user(), resolved, args, session.db).err().is_none_or(|denied| denied.reason == Reason::Key)
}

/// Whether a user may connect beyond `maxclients`: it has a password, and may raise the limit or close connections.
pub fn has_reserved_slot(account: &Account, users: &crate::context::users::Users) -> bool {
    let (user, mut commands) = (account.user(), wire::args::ArgsQueue::default());
    commands.push([&b"CONFIG"[..], b"SET", b"maxclients", b"1"]);
    commands.push([&b"CLIENT"[..], b"KILL", b"ID", b"1"]);
    let may = |args: Args<'_>| {
        resolve_internal(users.table(), &args).is_ok_and(|resolved| check(&user, resolved, &args, DbId(0)).is_ok())
    };
    !user.is_open() && (may(commands.args(0)) || may(commands.args(1)))
}

/// Whether the session's user may run this command. Logs nothing.
pub fn may_run(session: &Session, resolved: Resolved, args: &Args<'_>) -> bool {
    !session.user.is_limited() || check(&session.user.user(), resolved, args, session.db).is_ok()
}
