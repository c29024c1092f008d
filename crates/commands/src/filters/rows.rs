//! The rows of the Bloom filter commands.

use super::{items, whole};
use engine::elements::Elements;
use engine::spec::{Arity, Flags, Group, Keys, ROW, Scope, Spec};

const READS: Spec = Spec {
    flags: Flags::READONLY.and(Flags::FAST),
    keys: Keys::ONE,
    scope: Scope::Keys,
    group: Group::Bloom,
    since: "8.0.0",
    ..ROW
};
const WRITES: Spec = Spec { flags: Flags::WRITE.and(Flags::DENYOOM), complexity: "O(N) for N bytes", ..READS };
const LOOKS_UP: Spec =
    Spec { elements: Elements::Names, complexity: "O(K) per item, for K hashes in all layers", ..READS };
const ADDS: Spec = Spec { flags: WRITES.flags.and(Flags::FAST), elements: Elements::Ranks, ..LOOKS_UP };

/// The rows, sorted by name.
pub(super) static COMMANDS: &[Spec] = &[
    Spec {
        name: "bf.add",
        arity: Arity::Exactly(3),
        summary: "Adds an item to a Bloom filter, which is created if absent.",
        syntax: "key item",
        handler: items::add,
        ..ADDS
    },
    Spec {
        name: "bf.card",
        arity: Arity::Exactly(2),
        summary: "Returns the number of items in a Bloom filter.",
        syntax: "key",
        handler: whole::card,
        ..READS
    },
    Spec {
        name: "bf.debug",
        arity: Arity::Exactly(2),
        summary: "Describes the layers of a Bloom filter.",
        syntax: "key",
        handler: whole::debug,
        ..READS
    },
    Spec {
        name: "bf.exists",
        arity: Arity::Exactly(3),
        summary: "Returns whether a Bloom filter probably has an item.",
        syntax: "key item",
        handler: items::exists,
        ..LOOKS_UP
    },
    Spec {
        name: "bf.info",
        arity: Arity::AtLeast(2),
        summary: "Describes a Bloom filter.",
        syntax: "key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]",
        handler: whole::info,
        ..READS
    },
    Spec {
        name: "bf.insert",
        arity: Arity::AtLeast(4),
        summary: "Adds items to a Bloom filter, which is created with these options if absent.",
        syntax: "key [CAPACITY capacity] [ERROR error-rate] [EXPANSION expansion] [NOCREATE] [NONSCALING] \
                 ITEMS item [item ...]",
        handler: items::insert,
        ..ADDS
    },
    Spec {
        name: "bf.loadchunk",
        arity: Arity::Exactly(4),
        summary: "Restores a part of a Bloom filter from BF.SCANDUMP.",
        syntax: "key cursor data",
        handler: whole::loadchunk,
        ..WRITES
    },
    Spec {
        name: "bf.madd",
        arity: Arity::AtLeast(3),
        summary: "Adds items to a Bloom filter, which is created if absent.",
        syntax: "key item [item ...]",
        handler: items::madd,
        ..ADDS
    },
    Spec {
        name: "bf.mexists",
        arity: Arity::AtLeast(3),
        summary: "Returns for each item whether a Bloom filter probably has it.",
        syntax: "key item [item ...]",
        handler: items::mexists,
        ..LOOKS_UP
    },
    Spec {
        name: "bf.reserve",
        arity: Arity::AtLeast(4),
        summary: "Creates an empty Bloom filter.",
        syntax: "key error-rate capacity [EXPANSION expansion] [NONSCALING]",
        handler: items::reserve,
        ..WRITES
    },
    Spec {
        name: "bf.scandump",
        arity: Arity::Exactly(3),
        summary: "Returns the next part of a Bloom filter.",
        syntax: "key cursor",
        handler: whole::scandump,
        flags: Flags::READONLY,
        elements: Elements::Unknown,
        ..WRITES
    },
];
