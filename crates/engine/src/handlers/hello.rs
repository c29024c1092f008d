//! Commands about the connection itself: login, protocol and database.
//!
//! Deliberately not here: CLIENT and its subcommands (`client.rs`).

use crate::acl;
use crate::context::call::{Await, Call, Flow};
use crate::context::elements::Elements;
use crate::context::spec::Spec;
use crate::context::touches::{Dbs, Secrets, Touches};
use crate::types::attributes::{Arity, Flags, Group, Keys, Scope};
use crate::types::error::{Error, refuse};
use crate::types::level::Level;
use crate::types::route::{Data, Route, State};
use base::number::parse_i64;
use base::{DB_COUNT, DbId};
use wire::reply::Protocol;

pub use crate::context::version::{REDIS_VERSION, REDIS_VERSIONS, redis_version};

/// Larder's own release.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The name of the server in INFO.
pub const SERVER_NAME: &str = "larder";

const WRONG_PASSWORD: Error = Error::text("WRONGPASS invalid username-password pair or user is disabled.");

/// Default values for the rows here.
const ROW: Spec = Spec {
    name: "",
    arity: Arity::Exactly(1),
    flags: Flags::FAST.and(Flags::LOADING).and(Flags::STALE),
    keys: Keys::None,
    scope: Scope::Nothing,
    group: Group::Connection,
    since: "1.0.0",
    complexity: "O(1)",
    summary: "",
    syntax: "",
    handler: ping,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::ANYWHERE,
    elements: Elements::Unknown,
};

const BEFORE_AUTH: Flags =
    ROW.flags.and(Flags::OF_CONNECTION).and(Flags::NO_AUTH).and(Flags::NOSCRIPT).and(Flags::RUNS_WHEN_BUSY);

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "asking",
        flags: Flags::FAST,
        since: "3.0.0",
        summary: "Precedes a command that follows an ASK redirection. Has no effect, because a cluster sends none.",
        handler: asking,
        ..ROW
    },
    Spec {
        name: "auth",
        touches: Touches::secrets(Secrets::From(1)),
        arity: Arity::AtLeast(2),
        flags: BEFORE_AUTH,
        summary: "Authenticates the connection.",
        syntax: "[username] password",
        handler: auth,
        route: Route::state(State::Login),
        ..ROW
    },
    crate::handlers::client::CLIENT,
    Spec {
        name: "echo",
        arity: Arity::Exactly(2),
        summary: "Returns the given string.",
        syntax: "message",
        handler: echo,
        ..ROW
    },
    Spec {
        name: "hello",
        touches: Touches::secrets(Secrets::Login),
        arity: Arity::AtLeast(1),
        flags: BEFORE_AUTH,
        since: "6.0.0",
        summary: "Returns facts about the server, and sets the protocol of the connection.",
        syntax: "[protover [AUTH username password] [SETNAME clientname]]",
        handler: hello,
        route: Route::state(State::Handshake),
        ..ROW
    },
    Spec {
        name: "level",
        arity: Arity::AtLeast(1),
        flags: ROW.flags.and(Flags::OF_CONNECTION).and(Flags::NOSCRIPT).and(Flags::NO_MULTI),
        since: "larder 0.1",
        summary: "Sets the consistency level in a cluster, for the connection or for one command. Without arguments, returns it.",
        syntax: "[<ONE | QUORUM | ALL | STRONG> [command [arg [arg ...]]]]",
        handler: level,
        touches: Touches::secrets(Secrets::OfCommandAt(2)),
        ..ROW
    },
    Spec {
        name: "ping",
        arity: Arity::AtLeast(1),
        flags: ROW.flags.and(Flags::SUBSCRIBER),
        summary: "Returns PONG, or the message it was given.",
        syntax: "[message]",
        ..ROW
    },
    Spec {
        name: "quit",
        arity: Arity::AtLeast(1),
        flags: BEFORE_AUTH.and(Flags::SUBSCRIBER).and(Flags::UNQUEUED),
        summary: "Closes the connection.",
        handler: quit,
        ..ROW
    },
    Spec {
        name: "readonly",
        flags: ROW.flags.and(Flags::OF_CONNECTION),
        since: "3.0.0",
        summary: "Allows reads of this connection on a replica.",
        handler: readonly,
        ..ROW
    },
    Spec {
        name: "readwrite",
        flags: ROW.flags.and(Flags::OF_CONNECTION),
        since: "3.0.0",
        summary: "Ends READONLY.",
        handler: readwrite,
        ..ROW
    },
    Spec {
        name: "reset",
        flags: BEFORE_AUTH.and(Flags::SUBSCRIBER).and(Flags::UNQUEUED),
        since: "6.2.0",
        summary: "Resets the connection to its initial state.",
        handler: reset,
        route: Route::state(State::Reset),
        ..ROW
    },
    Spec {
        name: "select",
        touches: Touches::BY_FLAGS.reaching(Dbs::At(&[1])),
        arity: Arity::Exactly(2),
        flags: ROW.flags.and(Flags::RUNS_WHEN_BUSY).and(Flags::OF_CONNECTION),
        summary: "Changes the selected database.",
        syntax: "index",
        handler: select,
        route: Route { data: Data::Nothing, state: State::Select, ..Route::ANYWHERE },
        ..ROW
    },
];

fn ping(call: &mut Call<'_>) -> Result<Flow, Error> {
    if call.session.only_listens() && call.arg_count() <= 2 {
        call.reply.array(2);
        call.reply.bulk(b"pong");
        call.reply.bulk(call.args.nth(1).unwrap_or_default());
        return Ok(Flow::Done);
    }
    match call.arg_count() {
        1 => call.reply.simple("PONG"),
        2 => call.reply.bulk(call.args.at(1)),
        _ => return Err(Error::text("ERR wrong number of arguments for 'ping' command")),
    }
    Ok(Flow::Done)
}

fn echo(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.bulk(call.args.at(1));
    Ok(Flow::Done)
}

fn level(call: &mut Call<'_>) -> Result<Flow, Error> {
    let Some(name) = call.args.nth(1) else {
        call.reply.bulk(call.session.level.name().as_bytes());
        return Ok(Flow::Done);
    };
    let level = Level::named(name).ok_or(Error::text("ERR the levels are ONE, QUORUM, ALL and STRONG"))?;
    match call.args.nth(2) {
        None => call.session.level = level,
        // Each level would need more of the stack.
        Some(command) if command.eq_ignore_ascii_case(b"level") => return Err(Error::Syntax),
        Some(_) => return Ok(Flow::Await(Await::AtLevel(level))),
    }
    call.reply.ok();
    Ok(Flow::Done)
}

fn quit(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.ok();
    Ok(Flow::Close)
}

fn select(call: &mut Call<'_>) -> Result<Flow, Error> {
    let db = call.integer(1)?;
    if i32::try_from(db).is_err() {
        return Err(Error::text("ERR value is out of range, value must between -2147483648 and 2147483647"));
    }
    if !(0..DB_COUNT as i64).contains(&db) {
        return Err(Error::text("ERR DB index is out of range"));
    }
    call.session.db = DbId(db as u8);
    call.session.has_selected = true;
    call.host.clients().update(call.session);
    call.reply.ok();
    Ok(Flow::Done)
}

fn readonly(call: &mut Call<'_>) -> Result<Flow, Error> {
    set_readonly(call, true)
}

fn asking(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.host.cluster().ok_or(crate::views::cluster::DISABLED)?;
    call.reply.ok();
    Ok(Flow::Done)
}

fn readwrite(call: &mut Call<'_>) -> Result<Flow, Error> {
    set_readonly(call, false)
}

fn set_readonly(call: &mut Call<'_>, readonly: bool) -> Result<Flow, Error> {
    call.session.readonly = readonly;
    call.host.clients().update(call.session);
    call.reply.ok();
    Ok(Flow::Done)
}

fn reset(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.host.channels().forget(call.session.id);
    crate::handlers::client_tracking::stop(call);
    call.session.reset(call.host.users());
    call.host.clients().update(call.session);
    call.reply.switch(call.session.protocol);
    call.reply.simple("RESET");
    Ok(Flow::Done)
}

fn auth(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (user, password): (&[u8], &[u8]) = match call.arg_count() {
        2 if call.host.users().default().user().is_open() => {
            return Err(Error::text(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            ));
        }
        2 => (b"default", call.arg(1)),
        3 => (call.arg(1), call.arg(2)),
        _ => return Err(Error::Syntax),
    };
    log_in(call, user, password)?;
    call.reply.ok();
    Ok(Flow::Done)
}

/// If the login fails, the connection keeps its present user.
fn log_in(call: &mut Call<'_>, user: &[u8], password: &[u8]) -> Result<(), Error> {
    let users = call.host.users();
    let is_barred = call.session.needs_password && user == users.default().name() && users.default_is_open();
    let Some(account) = users.log_in(user, password).filter(|_| !is_barred) else {
        acl::log_failed_login(call, user);
        return Err(WRONG_PASSWORD);
    };
    if call.session.takes_slot_at_login {
        call.session.slot.take(&account).map_err(|quota| quota.refuse())?;
    }
    call.session.user = account;
    call.session.is_authenticated = true;
    call.host.clients().update(call.session);
    Ok(())
}

/// The options of HELLO.
struct Hello<'c> {
    protocol: Option<Protocol>,
    login: Option<(&'c [u8], &'c [u8])>,
    name: Option<&'c [u8]>,
}

fn hello_options<'c>(call: &Call<'c>) -> Result<Hello<'c>, Error> {
    let mut hello = Hello { protocol: None, login: None, name: None };
    if 1 < call.arg_count() {
        let version =
            parse_i64(call.arg(1)).ok_or(Error::text("ERR Protocol version is not an integer or out of range"))?;
        hello.protocol = Some(match version {
            2 => Protocol::Resp2,
            3 => Protocol::Resp3,
            _ => return Err(Error::text("NOPROTO unsupported protocol version")),
        });
    }
    let mut at = 2;
    while at < call.arg_count() {
        let more = call.arg_count() - 1 - at;
        if call.is_word(at, "AUTH") && 2 <= more {
            hello.login = Some((call.arg(at + 1), call.arg(at + 2)));
            at += 3;
        } else if call.is_word(at, "SETNAME") && 1 <= more {
            let name = call.arg(at + 1);
            crate::handlers::client::check_name(name)?;
            hello.name = Some(name);
            at += 2;
        } else {
            return Err(refuse!("ERR Syntax error in HELLO option '{}'", String::from_utf8_lossy(call.arg(at))));
        }
    }
    Ok(hello)
}

fn hello(call: &mut Call<'_>) -> Result<Flow, Error> {
    let Hello { protocol, login, name } = hello_options(call)?;
    if let Some((user, password)) = login {
        log_in(call, user, password)?;
    }
    if !call.session.is_authenticated {
        return Err(Error::text(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
             <user> <pass> option can be used to authenticate the client and select the RESP protocol version at \
             the same time",
        ));
    }
    if let Some(name) = name {
        call.session.name = name.to_vec();
    }
    if let Some(protocol) = protocol {
        call.session.protocol = protocol;
        call.reply.switch(protocol);
    }
    call.host.clients().update(call.session);
    hello_reply(call);
    Ok(Flow::Done)
}

fn hello_reply(call: &mut Call<'_>) {
    let zone = call.host.setting("availability-zone").filter(|zone| !zone.is_empty());
    let version = redis_version(call.host);
    // redis-py enables its client-side cache only for this name. The oldest version is answered as by release 0.3.
    let server = if version == REDIS_VERSIONS[0] { SERVER_NAME } else { "redis" };
    let reply = &mut call.reply;
    reply.map(7 + usize::from(zone.is_some()));
    for (name, value) in [("server", server), ("version", version)] {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(match reply.protocol() {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    });
    reply.bulk(b"id");
    reply.integer(call.session.id as i64);
    let role = if call.host.replication_link().is_some() || call.host.site_role().refusal().is_some() {
        "replica"
    } else {
        "master"
    };
    for (name, value) in [("mode", "standalone"), ("role", role)] {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    reply.array(0);
    if let Some(zone) = zone {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
}
