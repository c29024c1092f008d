//! CLIENT: information about this connection and others, and control of them.
//!
//! Deliberately not here: selecting connections for CLIENT LIST and CLIENT KILL (`client_filter.rs`), and tracking
//! (`client_tracking.rs`).

use crate::context::audit::Audit;
use crate::context::call::{Await, Call, Flow};
use crate::context::client_line::put_line;
use crate::context::elements::Elements;
use crate::context::help::{HELP, help};
use crate::context::host::{PauseMode, Unblock};
use crate::context::session::ReplyMode;
use crate::context::spec::Spec;
use crate::context::touches::Touches;
use crate::handlers::{client_filter, client_tracking};
use crate::types::attributes::{Arity, Flags, Group, Keys, Scope};
use crate::types::error::{Error, refuse};
use crate::types::route::{Placement, Route, State};
use base::number::parse_i64;

/// Default values for the rows here.
const ROW: Spec = Spec {
    name: "",
    arity: Arity::Exactly(2),
    flags: Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE).and(Flags::RUNS_WHEN_BUSY),
    keys: Keys::None,
    scope: Scope::Nothing,
    group: Group::Connection,
    since: "2.4.0",
    complexity: "O(1)",
    summary: "",
    syntax: "",
    handler: id,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route { state: State::Clients, ..Route::ANYWHERE },
    elements: Elements::Unknown,
};

const ADMIN: Flags = ROW.flags.and(Flags::ADMIN).and(Flags::DANGEROUS);

const FILTERS: &str = "[<ID | NOT-ID> client-id [client-id ...]] \
                       [<TYPE | NOT-TYPE> <NORMAL | MASTER | REPLICA | PUBSUB>] [<USER | NOT-USER> username] \
                       [<ADDR | NOT-ADDR> ip:port] [<LADDR | NOT-LADDR> ip:port] [<IP | NOT-IP> ip] \
                       [<NAME | NOT-NAME> name] [<LIB-NAME | NOT-LIB-NAME> libname] \
                       [<LIB-VER | NOT-LIB-VER> libver] [<DB | NOT-DB> index] [<FLAGS | NOT-FLAGS> letters] \
                       [<CAPA | NOT-CAPA> letters] [SKIPME <YES | NO>] [MAXAGE seconds] [IDLE seconds]";

/// The row of CLIENT.
pub const CLIENT: Spec = Spec {
    name: "client",
    arity: Arity::AtLeast(2),
    complexity: "Depends on subcommand.",
    summary: "A container for commands about connections.",
    syntax: "subcommand [arg [arg ...]]",
    handler: help,
    subcommands: SUBCOMMANDS,
    ..ROW
};

const SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "caching",
        flags: ROW.flags.and(Flags::OF_CONNECTION),
        arity: Arity::Exactly(3),
        since: "6.0.0",
        summary: "Sets whether the next command's keys are tracked, after CLIENT TRACKING OPTIN or OPTOUT.",
        syntax: "<YES | NO>",
        handler: client_tracking::caching,
        ..ROW
    },
    Spec {
        name: "capa",
        flags: ROW.flags.and(Flags::OF_CONNECTION),
        arity: Arity::AtLeast(3),
        since: "larder 0.1",
        summary: "Stores the capabilities of the client.",
        syntax: "capability [capability ...]",
        handler: capa,
        ..ROW
    },
    Spec { name: "getname", since: "2.6.9", summary: "Returns the name of the connection.", handler: getname, ..ROW },
    Spec {
        name: "getredir",
        since: "6.0.0",
        summary: "Returns the connection that receives the invalidations; -1 if tracking is off.",
        handler: client_tracking::getredir,
        ..ROW
    },
    Spec { route: ROW.route, ..HELP },
    Spec { name: "id", since: "5.0.0", summary: "Returns the id of the connection.", ..ROW },
    Spec {
        name: "import-source",
        arity: Arity::Exactly(3),
        flags: ADMIN.and(Flags::OF_CONNECTION),
        since: "8.1.0",
        summary: "Sets whether the connection imports data. While `import-mode` is on, it then sees expired keys.",
        syntax: "<ON | OFF>",
        handler: import_source,
        ..ROW
    },
    Spec {
        name: "info",
        since: "6.2.0",
        summary: "Returns the connection's line of CLIENT LIST.",
        handler: info,
        ..ROW
    },
    Spec {
        name: "kill",
        arity: Arity::AtLeast(3),
        flags: ADMIN,
        complexity: "O(N) where N is the number of connections",
        summary: "Closes connections.",
        syntax: FILTERS,
        handler: kill,
        route: Route { node: Placement::NodeChange, ..ROW.route },
        touches: Touches::audit(Audit::AllArgs),
        ..ROW
    },
    Spec {
        name: "list",
        arity: Arity::AtLeast(2),
        flags: ADMIN,
        complexity: "O(N) where N is the number of connections",
        summary: "Lists connections.",
        syntax: FILTERS,
        handler: list,
        route: Route { node: Placement::NodeReport, ..ROW.route },
        ..ROW
    },
    Spec {
        name: "no-evict",
        arity: Arity::Exactly(3),
        flags: ADMIN.and(Flags::OF_CONNECTION),
        since: "7.0.0",
        summary: "Marks the connection in CLIENT LIST. Larder never closes connections to free memory.",
        syntax: "<ON | OFF>",
        handler: no_evict,
        ..ROW
    },
    Spec {
        name: "no-touch",
        flags: ROW.flags.and(Flags::OF_CONNECTION),
        arity: Arity::Exactly(3),
        since: "7.2.0",
        summary: "Keeps the connection's reads from counting as uses of keys.",
        syntax: "<ON | OFF>",
        handler: no_touch,
        ..ROW
    },
    Spec {
        name: "pause",
        arity: Arity::AtLeast(3),
        flags: ADMIN,
        since: "3.0.0",
        summary: "Makes the commands of all clients wait for a time.",
        syntax: "timeout [WRITE | ALL]",
        handler: pause,
        route: Route { node: Placement::NodeChange, ..ROW.route },
        touches: Touches::audit(Audit::AllArgs),
        ..ROW
    },
    Spec {
        name: "reply",
        arity: Arity::Exactly(3),
        flags: ROW.flags.and(Flags::NO_MULTI).and(Flags::OF_CONNECTION),
        since: "3.2.0",
        summary: "Selects the replies that the connection receives.",
        syntax: "<ON | OFF | SKIP>",
        handler: reply,
        ..ROW
    },
    Spec {
        name: "setinfo",
        flags: ROW.flags.and(Flags::OF_CONNECTION),
        arity: Arity::Exactly(4),
        since: "7.2.0",
        summary: "Stores the name and version of the client library.",
        syntax: "<LIB-NAME libname | LIB-VER libver>",
        handler: setinfo,
        ..ROW
    },
    Spec {
        name: "setname",
        flags: ROW.flags.and(Flags::OF_CONNECTION),
        arity: Arity::Exactly(3),
        since: "2.6.9",
        summary: "Names the connection.",
        syntax: "connection-name",
        handler: setname,
        ..ROW
    },
    Spec {
        name: "tracking",
        flags: ROW.flags.and(Flags::OF_CONNECTION),
        arity: Arity::AtLeast(3),
        since: "6.0.0",
        complexity: "O(N) where N is the number of prefixes",
        summary: "Sets whether the connection is informed when keys that it has read change.",
        syntax: "<ON | OFF> [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
        handler: client_tracking::tracking,
        route: Route { node: Placement::Leader, state: State::Tracking, ..ROW.route },
        ..ROW
    },
    Spec {
        name: "trackinginfo",
        since: "6.2.0",
        summary: "Returns how the connection tracks keys.",
        handler: client_tracking::trackinginfo,
        ..ROW
    },
    Spec {
        name: "unblock",
        arity: Arity::AtLeast(3),
        flags: ADMIN,
        since: "5.0.0",
        summary: "Ends the blocking command of another connection.",
        syntax: "client-id [TIMEOUT | ERROR]",
        handler: unblock,
        route: Route { node: Placement::Leader, ..ROW.route },
        touches: Touches::audit(Audit::Never),
        ..ROW
    },
    Spec {
        name: "unpause",
        flags: ADMIN,
        since: "6.2.0",
        summary: "Ends CLIENT PAUSE.",
        handler: unpause,
        route: Route { node: Placement::NodeChange, ..ROW.route },
        ..ROW
    },
];

/// Checks a text that CLIENT LIST will show between spaces.
fn is_printable(text: &[u8]) -> bool {
    text.iter().all(u8::is_ascii_graphic)
}

/// Refuses a connection name that would make CLIENT LIST unreadable.
pub fn check_name(name: &[u8]) -> Result<(), Error> {
    if is_printable(name) {
        return Ok(());
    }
    Err(Error::text("ERR Client names cannot contain spaces, newlines or special characters."))
}

/// Shows the connection's new state to others, and replies OK.
fn updated(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.host.clients().update(call.session);
    call.reply.ok();
    Ok(Flow::Done)
}

/// Parses argument `index` as ON or OFF.
fn switch(call: &Call<'_>, index: usize) -> Result<bool, Error> {
    match (call.is_word(index, "ON"), call.is_word(index, "OFF")) {
        (true, _) => Ok(true),
        (_, true) => Ok(false),
        _ => Err(Error::Syntax),
    }
}

pub(crate) fn id(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.integer(call.session.id as i64);
    Ok(Flow::Done)
}

fn capa(call: &mut Call<'_>) -> Result<Flow, Error> {
    if call.args.skip(2).iter().any(|name| name.eq_ignore_ascii_case(b"redirect")) {
        call.session.redirects = true;
    }
    updated(call)
}

fn getname(call: &mut Call<'_>) -> Result<Flow, Error> {
    match &call.session.name[..] {
        b"" => call.reply.null(),
        name => call.reply.bulk(name),
    }
    Ok(Flow::Done)
}

fn setname(call: &mut Call<'_>) -> Result<Flow, Error> {
    let name = call.arg(2);
    check_name(name)?;
    call.session.name = name.to_vec();
    updated(call)
}

fn setinfo(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (attribute, value) = (String::from_utf8_lossy(call.arg(2)), call.arg(3));
    let place = if call.is_word(2, "LIB-NAME") {
        &mut call.session.lib_name
    } else if call.is_word(2, "LIB-VER") {
        &mut call.session.lib_version
    } else {
        return Err(refuse!("ERR Unrecognized option '{attribute}'"));
    };
    if !is_printable(value) {
        return Err(refuse!("ERR {attribute} cannot contain spaces, newlines or special characters."));
    }
    *place = value.to_vec();
    updated(call)
}

fn no_evict(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.session.no_evict = switch(call, 2)?;
    updated(call)
}

fn import_source(call: &mut Call<'_>) -> Result<Flow, Error> {
    if !call.tx.keeps_expired() && !call.is_word(2, "OFF") {
        return Err(Error::text("ERR Server is not in import mode"));
    }
    call.session.imports = switch(call, 2)?;
    updated(call)
}

fn no_touch(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.session.no_touch = switch(call, 2)?;
    updated(call)
}

/// OFF and SKIP have no reply, because they suppress it.
fn reply(call: &mut Call<'_>) -> Result<Flow, Error> {
    if call.is_word(2, "ON") {
        call.session.reply_mode = ReplyMode::On;
        call.reply.ok();
    } else if call.is_word(2, "OFF") {
        call.session.reply_mode = ReplyMode::Off;
    } else if !call.is_word(2, "SKIP") {
        return Err(Error::Syntax);
    } else if call.session.reply_mode != ReplyMode::Off {
        call.session.reply_mode = ReplyMode::SkipNext;
    }
    Ok(Flow::Done)
}

fn pause(call: &mut Call<'_>) -> Result<Flow, Error> {
    let mode = match call.arg_count() {
        3 => PauseMode::All,
        4 if call.is_word(3, "WRITE") => PauseMode::Write,
        4 if call.is_word(3, "ALL") => PauseMode::All,
        4 => return Err(Error::text("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        _ => return Err(Error::Syntax),
    };
    let timeout_ms = timeout_ms(call, 2)?;
    call.now().0.checked_add(timeout_ms).ok_or(Error::text("ERR timeout is out of range"))?;
    call.host.clients().pause(mode, timeout_ms);
    call.reply.ok();
    Ok(Flow::Done)
}

/// Parses argument `index` as a number of milliseconds to wait.
pub fn timeout_ms(call: &Call<'_>, index: usize) -> Result<i64, Error> {
    match parse_i64(call.arg(index)) {
        None => Err(Error::text("ERR timeout is not an integer or out of range")),
        Some(timeout_ms) if timeout_ms < 0 => Err(Error::text("ERR timeout is negative")),
        Some(timeout_ms) => Ok(timeout_ms),
    }
}

fn unpause(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.host.clients().unpause();
    call.host.expire_now();
    call.reply.ok();
    Ok(Flow::Done)
}

fn unblock(call: &mut Call<'_>) -> Result<Flow, Error> {
    let how = match call.arg_count() {
        3 => Unblock::Timeout,
        4 if call.is_word(3, "TIMEOUT") => Unblock::Timeout,
        4 if call.is_word(3, "ERROR") => Unblock::Error,
        4 => return Err(Error::text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => return Err(Error::Syntax),
    };
    let id = call.integer(2)?;
    let unblocked = u64::try_from(id).is_ok_and(|id| call.host.clients().unblock(id, how));
    // A client of another shard than 0 waits on its own node.
    if !unblocked && 0 < id && call.may_wait && call.host.shards().is_some() {
        return Ok(Flow::Await(Await::Unblock(id as u64, how)));
    }
    call.reply.integer(i64::from(unblocked));
    Ok(Flow::Done)
}

fn info(call: &mut Call<'_>) -> Result<Flow, Error> {
    let mut text = Vec::new();
    if let Some(mut view) = call.host.clients().view(call.session.id) {
        if let Some(copied) = &call.session.copied_subscriptions {
            view.subscriptions = copied.current.counts();
        }
        put_line(call.table, &view, &mut text);
    }
    call.reply.verbatim(*b"txt", &text);
    Ok(Flow::Done)
}

fn list(call: &mut Call<'_>) -> Result<Flow, Error> {
    if call.arg_count() == 3 {
        return Err(Error::Syntax);
    }
    let filter = client_filter::parse(call, 2)?;
    let mut text = Vec::new();
    for view in call.host.clients().views() {
        if filter.matches(&view, call.session.id) {
            put_line(call.table, &view, &mut text);
        }
    }
    call.reply.verbatim(*b"txt", &text);
    Ok(Flow::Done)
}

fn kill(call: &mut Call<'_>) -> Result<Flow, Error> {
    let is_old_form = call.arg_count() == 3;
    let filter = if is_old_form {
        client_filter::Filter::address(call.arg(2))
    } else {
        client_filter::parse(call, 2)?.or_skip_self()
    };
    let own = call.session.id;
    let ids = call.host.clients().views().into_iter().filter(|view| filter.matches(view, own)).map(|view| view.id);
    let (killed, includes_self) = kill_all(call, ids);
    match (is_old_form, killed) {
        (true, 0) => return Err(Error::text("ERR No such client")),
        (true, _) => call.reply.ok(),
        (false, _) => call.reply.count(killed),
    }
    Ok(if includes_self { Flow::Close } else { Flow::Done })
}

/// Closes connections, but not this one, which closes after its reply. Returns the number of connections, and whether
/// this one is among them.
pub(crate) fn kill_all(call: &Call<'_>, ids: impl Iterator<Item = u64>) -> (usize, bool) {
    let (mut killed, mut includes_self) = (0, false);
    for id in ids {
        let is_self = id == call.session.id;
        includes_self |= is_self;
        killed += usize::from(is_self || call.host.clients().kill(id));
    }
    (killed, includes_self)
}
