//! HELP of commands with subcommands, computed from the table.

use crate::context::call::{Call, Flow};
use crate::context::elements::Elements;
use crate::context::spec::Spec;
use crate::context::touches::Touches;
use crate::types::attributes::{Arity, Flags, Group, Keys, Scope};
use crate::types::error::Error;
use crate::types::route::Route;

/// The HELP subcommand, which every command with subcommands has.
pub const HELP: Spec = Spec {
    name: "help",
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.and(Flags::STALE),
    keys: Keys::None,
    scope: Scope::Nothing,
    group: Group::Server,
    since: "5.0.0",
    complexity: "O(1)",
    summary: "Print this help.",
    syntax: "",
    handler: help,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::ANYWHERE,
    elements: Elements::Unknown,
};

/// A subcommand as HELP shows it: its name in capitals and what it takes.
fn usage(spec: &Spec) -> String {
    format!("{} {}", spec.name.to_ascii_uppercase(), spec.syntax).trim_end().to_owned()
}

/// Lists the subcommands of the command that was called. It is also the handler of commands that do nothing without a
/// subcommand; their arity keeps it from being called.
pub fn help(call: &mut Call<'_>) -> Result<Flow, Error> {
    let top = call.table.find(call.arg(0)).expect("the command was found by this name").spec;
    let shown = top.subcommands.iter().filter(|spec| spec.name != HELP.name).chain([&HELP]);
    call.reply.array(1 + 2 * (1 + top.subcommands.iter().filter(|spec| spec.name != HELP.name).count()));
    let name = top.name.to_ascii_uppercase();
    call.reply.simple(&format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for spec in shown {
        call.reply.simple(&usage(spec));
        call.reply.simple(&format!("    {}", spec.summary));
    }
    Ok(Flow::Done)
}
