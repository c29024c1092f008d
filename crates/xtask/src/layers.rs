//! Rules on the folders of two crates.
//!
//! In `crates/cluster/src`, a folder imports only the folders below it in [`CLUSTER_LAYERS`].
//!
//! In `crates/commands/src`, the machinery imports no folder of commands, and no file imports the list of all rows.
//!
//! ```text
//! groups.rs ─► strings, hashes, lists, …, server: the commands ─► engine, acl, connection, messages, quotas, scripts: the machinery
//! ```
//!
//! Any folder of that crate that is not named here has commands. So a new folder needs no change of this file.
//!
//! Deliberately not checked: tests, which may import anything, and `lib.rs`, which declares the folders. The rule on
//! commands is about the folder that a path names, so it does not follow re-exports as [`crate::imports`] does.

use crate::sources::Source;
use std::collections::BTreeSet;
use std::path::Path;

/// The folders and files of [`CLUSTER_ROOT`], the topmost first.
const CLUSTER_LAYERS: &[&str] = &[
    "lib",
    "start",
    "dispatch",
    "node_hooks",
    "admin",
    "verify",
    "membership",
    "shards",
    "replicas",
    "blobs",
    "forwarding",
    "member",
];
const CLUSTER_ROOT: &str = "crates/cluster/src";

const COMMANDS_ROOT: &str = "crates/commands/src";
/// Folders that every command needs.
const MACHINERY: &[&str] = &["acl", "connection", "engine", "messages", "quotas", "scripts"];
/// The list of all rows.
const LIST: &str = "groups";

/// The forbidden imports, as text.
pub fn problems(sources: &[Source]) -> Vec<String> {
    [cluster_problems(sources), commands_problems(sources)].concat()
}

fn cluster_problems(sources: &[Source]) -> Vec<String> {
    let layer = |file: &Path| CLUSTER_LAYERS.iter().position(|name| *name == module(file));
    let mut problems = Vec::new();
    for (file, imported) in crate::imports::graph(sources, Path::new(CLUSTER_ROOT)) {
        let path = format!("{CLUSTER_ROOT}/{}", file.display());
        let Some(own) = layer(file) else {
            problems.push(format!("{path}: `{}` is not in the list of layers ({})", module(file), file!()));
            continue;
        };
        let above = imported.into_iter().filter(|other| layer(other).is_some_and(|other| other < own));
        problems.extend(above.map(|other| format!("{path}: imports {}, which is in a higher layer", other.display())));
    }
    problems
}

fn commands_problems(sources: &[Source]) -> Vec<String> {
    let inside = |source: &Source| source.path.strip_prefix(COMMANDS_ROOT).ok().map(Path::to_owned);
    let files: Vec<(String, &Source)> =
        sources.iter().filter_map(|source| Some((module(&inside(source)?), source))).collect();
    let modules: BTreeSet<&str> = files.iter().map(|(module, _)| module.as_str()).collect();
    let mut problems = Vec::new();
    for (module, source) in files.iter().filter(|(module, _)| module != "lib") {
        for imported in imports(&source.text).into_iter().filter(|name| modules.contains(name.as_str())) {
            let path = source.path.display();
            if imported == LIST {
                problems.push(format!("{path}: imports `{LIST}`; take the table from `Engine` or `Call` instead"));
            } else if MACHINERY.contains(&module.as_str()) && !MACHINERY.contains(&imported.as_str()) {
                problems.push(format!("{path}: `{module}` is machinery and imports the commands of `{imported}`"));
            }
        }
    }
    problems
}

/// The folder of a file, or the file's own name if it is in none.
fn module(path: &Path) -> String {
    let first = path.components().next().map(|part| part.as_os_str().to_string_lossy().into_owned());
    first.unwrap_or_default().trim_end_matches(".rs").to_owned()
}

/// The names after `crate::` or `super::` in a file's code, without its tests.
fn imports(text: &str) -> BTreeSet<String> {
    let code = text.split("#[cfg(test)]\nmod ").next().unwrap_or_default();
    let code: Vec<&str> = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let code = code.join("\n");
    let behind = ["crate::", "super::"].into_iter().flat_map(|root| code.split(root).skip(1));
    behind.flat_map(names).collect()
}

/// The first name of a path, or of each path in braces.
fn names(path: &str) -> Vec<String> {
    let name = |text: &str| text.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    let Some(list) = path.strip_prefix('{') else { return vec![name(path)] };
    let (mut names, mut depth) = (vec![name(list)], 0);
    for (at, c) in list.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => names.push(name(&list[at + 1..])),
            _ => {}
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The problems that are found in a crate with this file.
    fn said(path: &str, text: &str) -> Vec<String> {
        let mut sources = crate::sources::all().expect("the repository can be read");
        let planted = sources.iter_mut().find(|source| source.path.ends_with(path)).expect("a file there is");
        planted.text = format!("{text}\n{}", planted.text);
        commands_problems(&sources)
    }

    #[test]
    fn a_folder_of_the_cluster_imports_only_downwards_and_must_be_listed() {
        let said = |file: &str, text: &str| {
            let root = "mod admin; mod member; mod shards; mod unlisted; pub use admin::View;";
            let files = [("lib.rs", root), ("admin/mod.rs", ""), ("member/mod.rs", ""), (file, text)];
            problems(&files.map(|(file, text)| Source { path: Path::new(CLUSTER_ROOT).join(file), text: text.into() }))
        };
        assert_eq!(said("shards/mod.rs", "use crate::member::State;"), [""; 0]);
        for planted in ["use crate::admin::View;", "use crate::View;"] {
            let expected = "crates/cluster/src/shards/mod.rs: imports admin/mod.rs, which is in a higher layer";
            assert_eq!(said("shards/mod.rs", planted), [expected]);
        }
        assert!(said("unlisted.rs", "")[0].contains("`unlisted` is not in the list"));
    }

    #[test]
    fn machinery_that_imports_a_type_of_value_is_refused() {
        for planted in [
            "use crate::lists::push_pop::take;",
            "use crate::{acl, lists};",
            "use crate::{\n    acl::{Users, User},\n    lists::push_pop,\n};",
            "fn f() { crate::lists::push_pop::take() }",
            "use super::super::lists;",
        ] {
            let said = said("commands/src/engine/slices.rs", planted);
            assert_eq!(said.len(), 1, "{planted}: {said:?}");
            assert!(said[0].contains("engine/slices.rs") && said[0].contains("`lists`"), "{said:?}");
        }
    }

    #[test]
    fn the_list_of_all_rows_is_imported_by_nobody() {
        for path in ["commands/src/engine/run.rs", "commands/src/hashes/fields.rs"] {
            assert_eq!(said(path, "use crate::groups::table;").len(), 1, "{path}");
        }
    }

    #[test]
    fn commands_import_machinery_and_each_other_and_tests_import_anything() {
        assert_eq!(said("commands/src/hashes/fields.rs", "use crate::{engine, sets};"), [""; 0]);
        assert_eq!(said("commands/src/engine/run.rs", "// See crate::lists.\nuse crate::{engine, acl};"), [""; 0]);
        assert!(imports("#[cfg(test)]\nmod tests {\n    use crate::lists;\n}").is_empty());
    }
}
