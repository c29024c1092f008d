//! The arguments of a search command, separated by zero bytes: nothing panics, and a stored definition loads again.
//!
//! The first byte chooses the command, the dialect and the type of the keys.
#![no_main]

use libfuzzer_sys::fuzz_target;
use search::{Command, Defaults, Definition, Verb};
use std::sync::{Arc, LazyLock};

/// Each has a field of every type.
const SCHEMAS: [&str; 2] = [
    "i SCHEMA t TEXT SORTABLE u TEXT NOSTEM INDEXEMPTY g TAG INDEXMISSING n NUMERIC p GEO \
     v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
    "i ON JSON SCHEMA $.t AS t TEXT $.g[*] AS g TAG CASESENSITIVE $.n AS n NUMERIC SORTABLE $.p AS p GEO \
     $.v AS v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC COSINE",
];
/// The other commands are FT.CREATE and FT.ALTER.
const VERBS: [Verb; 4] = [Verb::Search, Verb::Aggregate, Verb::Profile, Verb::TagValues];

static DEFINITIONS: LazyLock<[Arc<Definition>; 2]> = LazyLock::new(|| {
    SCHEMAS.map(|schema| {
        let arguments: Vec<&[u8]> = schema.split(' ').map(str::as_bytes).collect();
        Arc::new(Definition::parse(&arguments).expect("the schema is valid"))
    })
});

fuzz_target!(|input: &[u8]| {
    let Some((choice, text)) = input.split_first() else { return };
    let arguments: Vec<&[u8]> = text.split(|byte| *byte == 0).collect();
    let definition = &DEFINITIONS[usize::from(choice & 1)];
    let defaults = Defaults { dialect: 1 + (choice >> 1 & 3), ..Defaults::STANDARD };
    let kind = usize::from(choice >> 3) % (VERBS.len() + 2);
    let parsed = match VERBS.get(kind) {
        Some(verb) => Command::parse(*verb, definition, &arguments, defaults).map(|command| {
            if let Command::Query(request) = command {
                request.explain();
            }
        }),
        None if kind == VERBS.len() => Definition::parse(&arguments).map(|created| assert_loads(&created)),
        None => definition.with_fields(&arguments).map(|altered| assert_loads(&altered)),
    };
    if let Err(error) = parsed {
        assert!(!error.to_string().contains(['\r', '\n']), "an error reply is one line");
    }
});

fn assert_loads(definition: &Definition) {
    let loaded = Definition::load(definition.stored()).expect("a stored definition loads");
    assert_eq!(loaded.arguments(), definition.arguments());
}
