//! The licence texts of the libraries in the program, which their licences require every package to carry.
//!
//! The texts are the files that each crate ships, also in its subfolders, where the licences of bundled C code are.
//! Build dependencies count, because some of them hold such code, as `lua-src` does. A text that several libraries share
//! appears once.
//!
//! Deliberately not here: which licences are acceptable (`deny.toml`).

use super::files::{io, output};
use crate::step::{Failure, at, cargo};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

/// The name of the file in every package.
pub const FILE_NAME: &str = "THIRD-PARTY-NOTICES";

const INTRODUCTION: &str = "\
Larder is built from the libraries below, and from the Rust standard library, which is used under the Apache License 2.0.
Each section names libraries, and reproduces a licence file of theirs. Some libraries are used only during the build.
";

/// How the names of licence files begin, in lowercase.
const PREFIXES: &[&str] = &["licence", "license", "copying", "copyright", "notice"];
/// zstd offers the GPL as an alternative to its BSD licence. Larder uses the BSD licence.
const UNUSED: &str = "zstd/COPYING";
/// The libraries that are not crates, with their licence files in this repository.
const VENDORED: &[(&str, &str)] = &[
    ("uPlot, in the web console", "crates/api/http/src/console/vendor/uPlot.txt"),
    ("the fonts of the web console", "crates/api/http/src/console/fonts.txt"),
];

/// The contents of [`FILE_NAME`], for the program as it is built for this processor.
pub fn text() -> Result<String, Failure> {
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let printed = output(&mut cargo(&["metadata", "--format-version=1", "--locked", "--filter-platform", &platform]))?;
    let metadata: Value =
        serde_json::from_str(&printed).map_err(|error| Failure::Metadata { what: error.to_string() })?;

    let mut users: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for library in libraries(&metadata)? {
        let name = format!("{} {}", field(library, "name"), field(library, "version"));
        for licence in licences(library)? {
            users.entry(licence).or_default().insert(name.clone());
        }
    }
    for (name, path) in VENDORED {
        users.entry(read(&at(path))?).or_default().insert((*name).to_owned());
    }

    let mut sections: Vec<_> = users.into_iter().map(|(licence, names)| (names, licence)).collect();
    sections.sort();
    let rule = "=".repeat(80);
    Ok(sections.iter().fold(INTRODUCTION.to_owned(), |mut text, (names, licence)| {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let _ = writeln!(text, "\n{rule}\n{}\n{rule}\n\n{licence}", names.join("\n"));
        text
    }))
}

/// The packages from outside the workspace that `larder` depends on, directly or not, other than for tests.
fn libraries(metadata: &Value) -> Result<Vec<&Value>, Failure> {
    let packages = elements(&metadata["packages"]);
    let nodes: BTreeMap<&str, &Value> =
        elements(&metadata["resolve"]["nodes"]).iter().map(|node| (field(node, "id"), node)).collect();
    let missing = |name: &str| Failure::Metadata { what: format!("no package {name}") };
    let program = packages.iter().find(|package| package["name"] == "larder").ok_or_else(|| missing("larder"))?;

    let mut reached = BTreeSet::new();
    let mut pending = vec![field(program, "id")];
    while let Some(id) = pending.pop() {
        if reached.insert(id) {
            let edges = elements(&nodes.get(id).ok_or_else(|| missing(id))?["deps"]).iter();
            let built = edges.filter(|edge| elements(&edge["dep_kinds"]).iter().any(|kind| kind["kind"] != "dev"));
            pending.extend(built.map(|edge| field(edge, "pkg")));
        }
    }
    let is_library = |package: &&Value| !package["source"].is_null() && reached.contains(field(package, "id"));
    Ok(packages.iter().filter(is_library).collect())
}

/// The texts of a crate's licence files. If it ships none, what its manifest says.
fn licences(library: &Value) -> Result<Vec<String>, Failure> {
    let mut paths = Vec::new();
    find_licences(&Path::new(field(library, "manifest_path")).with_file_name(""), &mut paths)?;
    if !paths.is_empty() {
        return paths.iter().map(|path| read(path)).collect();
    }
    let authors: Vec<&str> = elements(&library["authors"]).iter().filter_map(Value::as_str).collect();
    let authors = if authors.is_empty() { "its authors".to_owned() } else { authors.join(", ") };
    Ok(vec![format!(
        "Copyright (c) {authors}\nSource code: {}\nLicence: {}\n\
         The library ships no licence file. Other sections have the text of that licence.",
        field(library, "repository"),
        field(library, "license"),
    )])
}

fn find_licences(folder: &Path, found: &mut Vec<PathBuf>) -> Result<(), Failure> {
    for entry in fs::read_dir(folder).map_err(io(folder))? {
        let entry = entry.map_err(io(folder))?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        let path = entry.path();
        if path.is_dir() {
            find_licences(&path, found)?;
        } else if PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && !path.ends_with(UNUSED) {
            found.push(path);
        }
    }
    Ok(())
}

fn read(path: &Path) -> Result<String, Failure> {
    let bytes = fs::read(path).map_err(io(path))?;
    Ok(String::from_utf8_lossy(&bytes).replace('\r', "").trim_matches('\n').to_owned())
}

fn elements(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn field<'v>(object: &'v Value, name: &str) -> &'v str {
    object[name].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notices_cover_the_crates_and_the_c_code_of_the_program() {
        let text = text().expect("the sources of the dependencies can be read");
        let names =
            |name: &str| text.lines().any(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(' ')));
        for library in ["tokio", "foca", "ring", "raft", "mlua-sys", "lua-src", "zstd-sys"] {
            assert!(names(library), "{library}");
        }
        for holder in
            ["Lua.org, PUC-Rio", "Tokio Contributors", "For Zstandard software", "Microsoft Corporation", "uPlot"]
        {
            assert!(text.contains(holder), "{holder}");
        }
        for other in ["proptest", "keyspace", "windows-sys"] {
            assert!(!names(other), "{other} is only for tests, a part of Larder, or for another system");
        }
        assert!(!text.contains("GNU GENERAL PUBLIC LICENSE"));
    }
}
