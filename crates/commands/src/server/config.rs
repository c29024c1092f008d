//! CONFIG: the server's settings.
//!
//! Deliberately not here: what settings there are, which the server knows.

use engine::acl;
use engine::audit::Audit;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::help::{HELP, help};
use engine::route::Route;
use engine::spec::{ADMIN, Arity, ROW, Scope, Spec};
use engine::touches::{Secrets, Touches};

/// The row of CONFIG.
pub const CONFIG: Spec = Spec {
    name: "config",
    arity: Arity::AtLeast(2),
    since: "2.0.0",
    complexity: "Depends on subcommand.",
    summary: "A container for commands about the server's settings.",
    syntax: "subcommand [arg [arg ...]]",
    handler: help,
    subcommands: &[
        Spec {
            name: "get",
            arity: Arity::AtLeast(3),
            flags: ADMIN,
            since: "2.0.0",
            complexity: "O(N) where N is the number of settings",
            summary: "Returns settings.",
            syntax: "parameter [parameter ...]",
            handler: get,
            route: Route::NODE_REPORT,
            ..ROW
        },
        HELP,
        Spec {
            name: "resetstat",
            arity: Arity::Exactly(2),
            scope: Scope::Each,
            flags: ADMIN,
            since: "2.0.0",
            summary: "Starts the counters of INFO anew.",
            handler: resetstat,
            ..ROW
        },
        Spec {
            name: "rewrite",
            arity: Arity::Exactly(2),
            flags: ADMIN,
            since: "2.8.0",
            summary: "Writes the settings as they are to the configuration file.",
            handler: rewrite,
            ..ROW
        },
        Spec {
            name: "set",
            touches: Touches::secrets(Secrets::Settings).audited(Audit::Settings),
            arity: Arity::AtLeast(4),
            flags: ADMIN,
            since: "2.0.0",
            complexity: "O(N) where N is the number of settings given",
            summary: "Changes settings, all or none.",
            syntax: "parameter value [parameter value ...]",
            scope: Scope::Each,
            handler: set,
            ..ROW
        },
    ],
    ..ROW
};

fn get(call: &mut Call<'_>) -> Result<Flow, Error> {
    let patterns: Vec<&[u8]> = call.args.skip(2).iter().collect();
    let found = call.host.settings_matching(&patterns);
    call.reply.map(found.len());
    for (name, value) in found {
        call.reply.bulk(name.as_bytes());
        call.reply.bulk(value.as_bytes());
    }
    Ok(Flow::Done)
}

fn set(call: &mut Call<'_>) -> Result<Flow, Error> {
    if !call.arg_count().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    let pairs: Vec<(&[u8], &[u8])> =
        (2..call.arg_count()).step_by(2).map(|at| (call.arg(at), call.arg(at + 1))).collect();
    if let Some(edit) = call.host.set_node_settings(&pairs)? {
        return acl::submit(call, edit);
    }
    call.reply.ok();
    Ok(Flow::Done)
}

fn rewrite(call: &mut Call<'_>) -> Result<Flow, Error> {
    if call.host.setting("aclfile").unwrap_or_default().is_empty() {
        call.host.users().ensure_savable().map_err(|reason| Error::Reply(format!("ERR {reason}").into()))?;
    }
    call.host.rewrite_settings()?;
    Ok(engine::handlers::acl::reply_saved(call))
}

fn resetstat(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.host.reset_statistics(&call.tx.stats());
    call.reply.ok();
    Ok(Flow::Done)
}
