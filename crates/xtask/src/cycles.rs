//! Rule on every crate: none has a large import cycle.
//!
//! A cycle is a set of files of which each imports all the others, directly or not: a strongly connected component.
//! Such files can only be understood and moved together. [`crate::imports`] defines what an import is.
//!
//! Deliberately not here: cycles between crates, which Cargo refuses.

use crate::imports::{self, Graph};
use crate::sources::Source;
use std::collections::BTreeSet;
use std::path::Path;

/// Most files in an import cycle.
const CYCLE_FILES_MAX: usize = 35;

/// The broken rules, as text.
pub fn problems(sources: &[Source]) -> Vec<String> {
    let mut problems = Vec::new();
    for src in source_folders(sources) {
        for cycle in cycles(&imports::graph(sources, src)).iter().filter(|cycle| CYCLE_FILES_MAX < cycle.len()) {
            let (src, count, files) = (src.display(), cycle.len(), list(cycle));
            problems.push(format!("{src}: an import cycle of {count} files, more than {CYCLE_FILES_MAX}: {files}"));
        }
    }
    problems
}

/// Describes the size and the largest cycle of each crate. With `crate_name`, describes only the crate in the folder of
/// that name, and adds what each file of the cycle imports from it.
pub fn report(sources: &[Source], crate_name: Option<&str>) -> Vec<String> {
    let is_wanted = |src: &&Path| crate_name.is_none_or(|name| src.ends_with(Path::new(name).join("src")));
    let mut lines = Vec::new();
    for src in source_folders(sources).into_iter().filter(is_wanted) {
        let graph = imports::graph(sources, src);
        let cycle = cycles(&graph).into_iter().max_by_key(BTreeSet::len).unwrap_or_default();
        let size = format!("{} lines in {} files", lines_count(sources, src), graph.len());
        lines.push(format!("{}: {size}; the largest import cycle has {} files", src.display(), cycle.len()));
        if crate_name.is_some() {
            lines
                .extend(cycle.iter().map(|file| format!("  {} -> {}", file.display(), list(&(&graph[file] & &cycle)))));
        } else if !cycle.is_empty() {
            lines.push(format!("  {}", list(&cycle)));
        }
    }
    lines
}

/// The `src` folders of all crates.
pub fn source_folders(sources: &[Source]) -> BTreeSet<&Path> {
    let is_root = |path: &&Path| path.ends_with("src/lib.rs") || path.ends_with("src/main.rs");
    sources.iter().map(|source| source.path.as_path()).filter(is_root).filter_map(Path::parent).collect()
}

fn lines_count(sources: &[Source], src: &Path) -> usize {
    sources.iter().filter(|source| source.path.starts_with(src)).map(|source| source.text.lines().count()).sum()
}

fn list(files: &BTreeSet<&Path>) -> String {
    files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(" ")
}

/// All cycles. A crate has too few files to need Tarjan's algorithm.
fn cycles<'s>(graph: &Graph<'s>) -> BTreeSet<BTreeSet<&'s Path>> {
    let reached: Graph<'s> = graph.keys().map(|file| (*file, reached_from(graph, file))).collect();
    let cycle_of = |file| reached[file].iter().copied().filter(|other| reached[other].contains(file)).collect();
    graph.keys().map(cycle_of).filter(|cycle: &BTreeSet<_>| !cycle.is_empty()).collect()
}

/// The files that `start` imports, directly or not.
fn reached_from<'s>(graph: &Graph<'s>, start: &'s Path) -> BTreeSet<&'s Path> {
    let (mut reached, mut open) = (BTreeSet::new(), vec![start]);
    while let Some(file) = open.pop() {
        open.extend(graph[file].iter().filter(|imported| reached.insert(**imported)));
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A crate in which each of `count` files imports the next, and the last imports the file numbered `closing`.
    fn chain(folder: &str, count: usize, closing: usize) -> Vec<Source> {
        let source = |name: &str, text| Source { path: format!("{folder}/src/{name}.rs").into(), text };
        let next = |index| if index + 1 == count { closing } else { index + 1 };
        let files =
            (0..count).map(|index| source(&format!("f{index}"), format!("fn f() {{ crate::f{}::f() }}", next(index))));
        let root = (0..count).map(|index| format!("mod f{index};")).collect::<Vec<_>>().join(" ");
        files.chain([source("lib", root)]).collect()
    }

    #[test]
    fn the_largest_cycle_is_allowed_and_one_file_more_is_not() {
        assert_eq!(problems(&chain("crates/net", CYCLE_FILES_MAX, 0)), [""; 0]);
        for folder in ["crates/new", "crates/api/new"] {
            let said = problems(&chain(folder, CYCLE_FILES_MAX + 1, 0));
            assert_eq!(said.len(), 1, "{said:?}");
            assert!(said[0].starts_with(folder) && said[0].contains("36 files") && said[0].contains(" f35.rs"));
        }
    }

    #[test]
    fn a_program_without_a_library_is_checked() {
        let mut sources = chain("crates/new", CYCLE_FILES_MAX + 1, 0);
        sources.last_mut().expect("the chain has a root").path.set_file_name("main.rs");
        assert_eq!(problems(&sources).len(), 1);
    }

    #[test]
    fn files_that_only_import_a_cycle_are_not_part_of_it() {
        let sources = chain("crates/ops", 50, 48);
        assert_eq!(problems(&sources), [""; 0]);
        let summary = "crates/ops/src: 51 lines in 51 files; the largest import cycle has 2 files";
        assert_eq!(report(&sources, None), [summary, "  f48.rs f49.rs"]);
        assert_eq!(report(&sources, Some("ops")), [summary, "  f48.rs -> f49.rs", "  f49.rs -> f48.rs"]);
    }
}
