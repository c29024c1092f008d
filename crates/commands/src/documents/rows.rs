//! The rows of the JSON commands.

use super::{arrays, read, scalars, write};
use engine::help::{HELP, help};
use engine::spec::{Arity, Flags, Group, Keys, ROW, Scope, Spec};

const READS: Spec = Spec {
    flags: Flags::READONLY,
    keys: Keys::ONE,
    scope: Scope::Keys,
    group: Group::Json,
    since: "8.0.0",
    complexity: "O(N) for N bytes of document",
    ..ROW
};
const SHRINKS: Spec = Spec { flags: Flags::WRITE, ..READS };
const WRITES: Spec = Spec { flags: Flags::WRITE.and(Flags::DENYOOM), ..READS };

const DEBUG: &[Spec] = &[
    HELP,
    Spec {
        name: "memory",
        arity: Arity::AtLeast(3),
        keys: Keys::Range { first: 2, last: 2, step: 1 },
        summary: "Returns the sizes of JSON values in bytes.",
        syntax: "key [path]",
        handler: read::memory,
        ..READS
    },
];

/// The rows, sorted by name.
pub(super) static COMMANDS: &[Spec] = &[
    Spec {
        name: "json.arrappend",
        arity: Arity::AtLeast(4),
        summary: "Appends values to JSON arrays.",
        syntax: "key path value [value ...]",
        handler: arrays::arrappend,
        ..WRITES
    },
    Spec {
        name: "json.arrindex",
        arity: Arity::AtLeast(4),
        summary: "Returns the first index of a value in JSON arrays.",
        syntax: "key path value [start [end]]",
        handler: arrays::arrindex,
        ..READS
    },
    Spec {
        name: "json.arrinsert",
        arity: Arity::AtLeast(5),
        summary: "Inserts values into JSON arrays.",
        syntax: "key path index value [value ...]",
        handler: arrays::arrinsert,
        ..WRITES
    },
    Spec {
        name: "json.arrlen",
        arity: Arity::AtLeast(2),
        summary: "Returns the lengths of JSON arrays.",
        syntax: "key [path]",
        handler: read::arrlen,
        ..READS
    },
    Spec {
        name: "json.arrpop",
        arity: Arity::AtLeast(2),
        summary: "Removes and returns an element of JSON arrays, by default the last.",
        syntax: "key [FORMAT STRINGS | EXPAND1 | EXPAND] [path [index]]",
        handler: arrays::arrpop,
        ..SHRINKS
    },
    Spec {
        name: "json.arrtrim",
        arity: Arity::Exactly(5),
        summary: "Keeps only a range of the elements of JSON arrays.",
        syntax: "key path start end",
        handler: arrays::arrtrim,
        ..SHRINKS
    },
    Spec {
        name: "json.clear",
        arity: Arity::AtLeast(2),
        summary: "Empties JSON arrays and objects, and sets numbers to 0.",
        syntax: "key [path]",
        handler: write::clear,
        ..SHRINKS
    },
    Spec {
        name: "json.debug",
        arity: Arity::AtLeast(2),
        summary: "A container for commands that inspect JSON documents.",
        syntax: "subcommand [arg [arg ...]]",
        handler: help,
        flags: Flags::NONE,
        keys: Keys::None,
        scope: Scope::Nothing,
        subcommands: DEBUG,
        ..READS
    },
    Spec {
        name: "json.del",
        arity: Arity::AtLeast(2),
        summary: "Removes JSON values. Removing the root deletes the key.",
        syntax: "key [path]",
        handler: write::del,
        ..SHRINKS
    },
    Spec {
        name: "json.forget",
        arity: Arity::AtLeast(2),
        summary: "The same as JSON.DEL.",
        syntax: "key [path]",
        handler: write::del,
        ..SHRINKS
    },
    Spec {
        name: "json.get",
        arity: Arity::AtLeast(2),
        summary: "Returns JSON values as text.",
        syntax: "key [INDENT indent] [NEWLINE newline] [SPACE space] [FORMAT STRING | EXPAND1 | EXPAND] [path [path ...]]",
        handler: read::get,
        ..READS
    },
    Spec {
        name: "json.getver",
        arity: Arity::AtLeast(2),
        summary: "Returns a JSON value and the version of its key.",
        syntax: "key [path]",
        handler: read::getver,
        since: "larder 0.2",
        ..READS
    },
    Spec {
        name: "json.merge",
        arity: Arity::AtLeast(4),
        summary: "Applies a JSON Merge Patch.",
        syntax: "key path value [NX | XX] [IFVER version]",
        handler: write::merge,
        ..WRITES
    },
    Spec {
        name: "json.mget",
        arity: Arity::AtLeast(3),
        summary: "Returns the JSON values at a path in several keys.",
        syntax: "key [key ...] path",
        handler: read::mget,
        keys: Keys::Range { first: 1, last: -2, step: 1 },
        ..READS
    },
    Spec {
        name: "json.mset",
        arity: Arity::AtLeast(4),
        summary: "Sets JSON values in several keys atomically.",
        syntax: "key path value [key path value ...]",
        handler: write::mset,
        keys: Keys::Range { first: 1, last: -1, step: 3 },
        ..WRITES
    },
    Spec {
        name: "json.numincrby",
        arity: Arity::Exactly(4),
        summary: "Adds to JSON numbers.",
        syntax: "key path value",
        handler: scalars::numincrby,
        ..WRITES
    },
    Spec {
        name: "json.nummultby",
        arity: Arity::Exactly(4),
        summary: "Multiplies JSON numbers.",
        syntax: "key path value",
        handler: scalars::nummultby,
        ..WRITES
    },
    Spec {
        name: "json.numpowby",
        arity: Arity::Exactly(4),
        summary: "Raises JSON numbers to a power.",
        syntax: "key path value",
        handler: scalars::numpowby,
        ..WRITES
    },
    Spec {
        name: "json.objkeys",
        arity: Arity::AtLeast(2),
        summary: "Returns the member names of JSON objects.",
        syntax: "key [path]",
        handler: read::objkeys,
        ..READS
    },
    Spec {
        name: "json.objlen",
        arity: Arity::AtLeast(2),
        summary: "Returns the member counts of JSON objects.",
        syntax: "key [path]",
        handler: read::objlen,
        ..READS
    },
    Spec {
        name: "json.resp",
        arity: Arity::AtLeast(2),
        summary: "Returns JSON values as nested replies.",
        syntax: "key [path]",
        handler: read::resp,
        ..READS
    },
    Spec {
        name: "json.set",
        arity: Arity::AtLeast(4),
        summary: "Sets JSON values, or creates a document.",
        syntax: "key path value [NX | XX] [IFVER version] [FPHA type]",
        handler: write::set,
        ..WRITES
    },
    Spec {
        name: "json.strappend",
        arity: Arity::AtLeast(3),
        summary: "Appends to JSON strings.",
        syntax: "key [path] value",
        handler: scalars::strappend,
        ..WRITES
    },
    Spec {
        name: "json.strlen",
        arity: Arity::AtLeast(2),
        summary: "Returns the lengths of JSON strings in bytes.",
        syntax: "key [path]",
        handler: read::strlen,
        ..READS
    },
    Spec {
        name: "json.toggle",
        arity: Arity::Exactly(3),
        summary: "Negates JSON booleans.",
        syntax: "key path",
        handler: scalars::toggle,
        ..WRITES
    },
    Spec {
        name: "json.type",
        arity: Arity::AtLeast(2),
        summary: "Returns the types of JSON values.",
        syntax: "key [path]",
        handler: read::type_of,
        ..READS
    },
];
