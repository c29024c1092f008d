//! The rows of the search commands.

use super::{definitions, queries, settings};
use engine::help::{HELP, help};
use engine::route::{Dispatch, Merge, Route};
use engine::spec::{ADMIN, Arity, Flags, Group, ROW, Scope, Spec};
use search::Verb;

const fn merged(merge: Merge) -> Route {
    Route::dispatch(Dispatch::WholeDatabase(merge))
}

const READS: Spec = Spec {
    flags: Flags::READONLY,
    scope: Scope::Whole,
    group: Group::Search,
    since: "8.0.0",
    complexity: "O(N) for N matching documents",
    route: merged(Merge::Same),
    ..ROW
};
const DESCRIBES: Spec = Spec { complexity: "O(1)", ..READS };
const REMOVES: Spec = Spec { flags: Flags::WRITE, ..DESCRIBES };
const DEFINES: Spec = Spec { flags: Flags::WRITE.and(Flags::DENYOOM), ..DESCRIBES };
const DROPS: Spec =
    Spec { flags: Flags::WRITE.and(Flags::DANGEROUS), complexity: "O(N) for N deleted documents", ..READS };
const OF_CURSOR: Spec = Spec { scope: Scope::Nothing, complexity: "O(N) for N rows", ..READS };
const OF_SETTINGS: Spec = Spec { flags: ADMIN, since: "8.0.0", ..ROW };
const CONTAINER: Spec = Spec { flags: Flags::NONE, group: Group::Search, since: "8.0.0", ..ROW };

const CONFIG: &[Spec] = &[
    Spec {
        name: "get",
        arity: Arity::Exactly(3),
        summary: "Returns the settings for searches.",
        syntax: "pattern",
        handler: settings::get,
        route: Route::NODE_REPORT,
        ..OF_SETTINGS
    },
    HELP,
    Spec {
        name: "set",
        arity: Arity::Exactly(4),
        summary: "Changes a setting for searches.",
        syntax: "option value",
        handler: settings::set,
        ..OF_SETTINGS
    },
];

const CURSOR: &[Spec] = &[
    Spec {
        name: "del",
        arity: Arity::Exactly(4),
        summary: "Closes the cursor of an aggregation.",
        syntax: "index cursor",
        handler: |call| queries::use_cursor(call, false),
        route: merged(Merge::Cursor { is_read: false }),
        ..OF_CURSOR
    },
    HELP,
    Spec {
        name: "read",
        arity: Arity::AtLeast(4),
        summary: "Returns the next rows of an aggregation.",
        syntax: "index cursor [COUNT count]",
        handler: |call| queries::use_cursor(call, true),
        route: merged(Merge::Cursor { is_read: true }),
        ..OF_CURSOR
    },
];

/// The rows, sorted by name.
pub(super) static COMMANDS: &[Spec] = &[
    Spec {
        name: "ft._list",
        arity: Arity::Exactly(1),
        summary: "Returns the names of the search indexes.",
        syntax: "",
        handler: definitions::list,
        ..DESCRIBES
    },
    Spec {
        name: "ft.aggregate",
        arity: Arity::AtLeast(3),
        summary: "Groups, sorts and transforms the documents that match a query.",
        syntax: "index query [option [option ...]]",
        handler: |call| queries::run(call, Verb::Aggregate),
        route: merged(Merge::Search(Verb::Aggregate)),
        ..READS
    },
    Spec {
        name: "ft.aliasadd",
        arity: Arity::Exactly(3),
        summary: "Gives a search index a further name.",
        syntax: "alias index",
        handler: definitions::add_alias,
        ..DEFINES
    },
    Spec {
        name: "ft.aliasdel",
        arity: Arity::Exactly(2),
        summary: "Removes an alias of a search index.",
        syntax: "alias",
        handler: definitions::delete_alias,
        ..REMOVES
    },
    Spec {
        name: "ft.aliasupdate",
        arity: Arity::Exactly(3),
        summary: "Points an alias at a search index.",
        syntax: "alias index",
        handler: definitions::update_alias,
        ..DEFINES
    },
    Spec {
        name: "ft.alter",
        arity: Arity::AtLeast(6),
        summary: "Adds fields to a search index.",
        syntax: "index SCHEMA ADD field type [option [option ...]]",
        handler: definitions::alter,
        ..DEFINES
    },
    Spec {
        name: "ft.config",
        arity: Arity::AtLeast(2),
        summary: "Reads and changes the settings for searches.",
        syntax: "",
        handler: help,
        subcommands: CONFIG,
        ..CONTAINER
    },
    Spec {
        name: "ft.create",
        arity: Arity::AtLeast(5),
        summary: "Creates a search index on hashes or JSON documents.",
        syntax: "index [ON HASH | ON JSON] [PREFIX count prefix [prefix ...]] SCHEMA field type [option [option ...]]",
        handler: definitions::create,
        ..DEFINES
    },
    Spec {
        name: "ft.cursor",
        arity: Arity::AtLeast(2),
        summary: "Reads and closes the cursors of aggregations.",
        syntax: "",
        handler: help,
        subcommands: CURSOR,
        ..CONTAINER
    },
    Spec {
        name: "ft.drop",
        arity: Arity::Between(2, 3),
        summary: "Removes a search index and its documents.",
        syntax: "index [KEEPDOCS]",
        handler: definitions::drop_with_documents,
        ..DROPS
    },
    Spec {
        name: "ft.dropindex",
        arity: Arity::Between(2, 3),
        summary: "Removes a search index, and with DD its documents.",
        syntax: "index [DD]",
        handler: definitions::drop_index,
        ..DROPS
    },
    Spec {
        name: "ft.explain",
        arity: Arity::AtLeast(3),
        summary: "Returns a query as a tree.",
        syntax: "index query [option [option ...]]",
        handler: queries::explain,
        ..DESCRIBES
    },
    Spec {
        name: "ft.explaincli",
        arity: Arity::AtLeast(3),
        summary: "Returns a query as a tree, line by line.",
        syntax: "index query [option [option ...]]",
        handler: queries::explain_in_lines,
        ..DESCRIBES
    },
    Spec {
        name: "ft.info",
        arity: Arity::AtLeast(2),
        summary: "Returns the definition and the size of a search index.",
        syntax: "index",
        handler: |call| queries::run(call, Verb::Info),
        route: merged(Merge::Search(Verb::Info)),
        ..DESCRIBES
    },
    Spec {
        name: "ft.profile",
        arity: Arity::AtLeast(5),
        summary: "Runs a search or an aggregation, and reports its time.",
        syntax: "index <SEARCH | AGGREGATE> [LIMITED] QUERY query [option [option ...]]",
        handler: |call| queries::run(call, Verb::Profile),
        route: merged(Merge::Search(Verb::Profile)),
        ..READS
    },
    Spec {
        name: "ft.search",
        arity: Arity::AtLeast(3),
        summary: "Returns the documents that match a query.",
        syntax: "index query [option [option ...]]",
        handler: |call| queries::run(call, Verb::Search),
        route: merged(Merge::Search(Verb::Search)),
        ..READS
    },
    Spec {
        name: "ft.tagvals",
        arity: Arity::AtLeast(3),
        summary: "Returns the different tags of a field.",
        syntax: "index field",
        handler: |call| queries::run(call, Verb::TagValues),
        route: merged(Merge::Search(Verb::TagValues)),
        ..READS
    },
];
