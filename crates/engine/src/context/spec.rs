//! The command table's rows: everything that is known about a command. The parser, COMMAND and its subcommands, ACL
//! categories, routing, HTTP routes and the reference are computed from them.

use crate::context::call::Handler;
use crate::context::elements::Elements;
use crate::context::help::help;
use crate::context::touches::{KeyUse, Touches};
use crate::types::route::Route;
use wire::args::Args;

pub use crate::types::attributes::{Arity, Flags, Group, Keys, Scope, Share};

/// Default values for the rows of server commands.
pub const ROW: Spec = Spec {
    name: "",
    arity: Arity::Exactly(1),
    flags: Flags::LOADING.and(Flags::STALE),
    keys: Keys::None,
    scope: Scope::Nothing,
    group: Group::Server,
    since: "1.0.0",
    complexity: "O(1)",
    summary: "",
    syntax: "",
    handler: help,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::DEFAULT,
    elements: Elements::Unknown,
};

/// Flags of administration.
pub const ADMIN: Flags = Flags::ADMIN.and(Flags::NOSCRIPT).and(Flags::DANGEROUS).and(ROW.flags);

/// One command: one row.
#[derive(Clone, Copy)]
pub struct Spec {
    /// Its name in lower case; a subcommand's own name, without its parent's.
    pub name: &'static str,
    /// How many arguments it takes.
    pub arity: Arity,
    /// Its properties.
    pub flags: Flags,
    /// Where its keys are.
    pub keys: Keys,
    /// What is locked while it runs.
    pub scope: Scope,
    /// Where it belongs.
    pub group: Group,
    /// Redis version that introduced it (or "larder 0.1").
    pub since: &'static str,
    /// Its time complexity.
    pub complexity: &'static str,
    /// What it does, in one sentence.
    pub summary: &'static str,
    /// What it takes, as the reference shows it: `key [EX seconds] …`; `server/syntax.rs` has the grammar.
    pub syntax: &'static str,
    /// Runs it. For a container of subcommands, answers a call that names none of them.
    pub handler: Handler,
    /// Its subcommands, sorted by name.
    pub subcommands: &'static [Spec],
    /// What it does with its keys, its channels and its databases.
    pub touches: Touches,
    /// How a cluster routes it.
    pub route: Route,
    /// The elements that it uses, if its key has a paged collection.
    pub elements: Elements,
}

impl Spec {
    /// Calls `each` with the position of every key among the arguments and how the command uses it.
    pub fn each_key_use(&self, args: &Args<'_>, mut each: impl FnMut(usize, KeyUse)) {
        let mut ordinal = 0;
        self.keys.each(args, |position| {
            each(position, self.touches.keys.of_key(ordinal, args, self.key_use_by_flags()));
            ordinal += 1;
        });
    }

    /// Whether the command is an administrative change, whose author the server logs.
    #[inline]
    pub fn is_audited(&self, args: &Args<'_>) -> bool {
        self.touches.audit.applies(self.flags, self.route.node, args)
    }

    /// How a command uses its keys, judged by its flags alone.
    pub fn key_use_by_flags(&self) -> KeyUse {
        if self.flags.has(Flags::READONLY) { KeyUse::RO_ACCESS } else { KeyUse::RW_ACCESS_UPDATE }
    }
}
