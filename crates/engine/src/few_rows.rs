//! A small command table for the tests of this crate: its own commands, and rows without handlers for some others.

use crate::context::spec::{ADMIN, ROW, Spec};
use crate::context::table::Table;
use crate::handlers;
use crate::scripts;
use crate::types::attributes::{Arity, Flags, Group, Keys};
use std::sync::LazyLock;

const READ: Spec = Spec {
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    keys: Keys::Range { first: 1, last: 1, step: 1 },
    group: Group::String,
    ..ROW
};
const WRITE: Spec = Spec { flags: Flags::WRITE, ..READ };
const SERVER: Spec = Spec { flags: ADMIN, group: Group::Server, ..ROW };

static OTHERS: &[Spec] = &[
    Spec { name: "acl", subcommands: &[Spec { name: "list", ..SERVER }], ..SERVER },
    Spec { name: "config", subcommands: &[Spec { name: "get", ..SERVER }, Spec { name: "set", ..SERVER }], ..SERVER },
    Spec { name: "debug", ..SERVER },
    Spec { name: "del", group: Group::Generic, ..WRITE },
    Spec { name: "get", ..READ },
    Spec { name: "hget", group: Group::Hash, ..READ },
    Spec { name: "hset", group: Group::Hash, ..WRITE },
    Spec { name: "mset", keys: Keys::Range { first: 1, last: -1, step: 2 }, ..WRITE },
    Spec { name: "set", ..WRITE },
];

pub(crate) fn table() -> &'static Table {
    static TABLE: LazyLock<Table> = LazyLock::new(|| {
        let own = [handlers::ROWS, scripts::ROWS].into_iter().flatten().copied().flatten();
        Table::new(own.chain(OTHERS))
    });
    &TABLE
}
