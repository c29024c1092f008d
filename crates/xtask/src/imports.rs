//! Finds which files of a crate import which.
//!
//! A file imports another if its code names an item that is defined there, in a `use` or in a path. Re-exports are
//! followed to the file that defines the item, and `pub use` alone imports nothing. Neither does naming a module, as
//! `mod x;` and `use super::x;` do.
//!
//! Deliberately not seen: comments, tests, and what only the compiler knows, such as the file of a method. A glob imports
//! the file of its module and nothing else.

use crate::sources::Source;
use crate::tokens::{self, is_word};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Each file, and the other files that it imports. The paths are relative to the crate's `src`.
pub type Graph<'s> = BTreeMap<&'s Path, BTreeSet<&'s Path>>;

/// The segments of a path. A module is identified by its path below the crate's root.
type Segments<'s> = Vec<&'s str>;

/// Most `use` declarations that one path is followed through. `use x::x;` would otherwise be followed for ever.
const HOPS_MAX: usize = 16;

/// A file, or a module that is written inside one.
struct Module<'s> {
    file: &'s Path,
    /// The names that `use` declares, and what they stand for.
    aliases: BTreeMap<&'s str, Segments<'s>>,
    /// Every path in the code, including those of one word.
    paths: BTreeSet<Segments<'s>>,
}

type Modules<'s> = BTreeMap<Segments<'s>, Module<'s>>;

/// What a path names.
enum Target<'s> {
    Module(Segments<'s>),
    /// An item of this file.
    Item(&'s Path),
}

/// Returns the imports between the files in `src`, the source folder of a crate. Files of tests are left out.
pub fn graph<'s>(sources: &'s [Source], src: &Path) -> Graph<'s> {
    let mut files: BTreeMap<Segments<'s>, (&Path, &str)> = sources
        .iter()
        .filter_map(|source| Some((source.path.strip_prefix(src).ok()?, source.text.as_str())))
        .map(|(file, text)| (module_of(file), (file, text)))
        .collect();
    // In a crate without `lib.rs`, the root is `main.rs`.
    if let Some(main) = files.remove(&vec!["main"]) {
        files.entry(Segments::new()).or_insert(main);
    }
    let (mut modules, mut declared) = (Modules::new(), vec![Segments::new()]);
    while let Some(name) = declared.pop() {
        if let Some((file, text)) = files.get(&name) {
            read_module(&mut tokens::of_code(text).as_slice(), name, file, &mut modules, &mut declared);
        }
    }
    let mut graph = Graph::new();
    for (name, module) in &modules {
        let imported = module.paths.iter().filter_map(|path| match resolve(&modules, name, path, true, HOPS_MAX)? {
            Target::Item(file) if file != module.file => Some(file),
            _ => None,
        });
        graph.entry(module.file).or_default().extend(imported);
    }
    graph
}

fn module_of(file: &Path) -> Segments<'_> {
    let names = file.iter().filter_map(|name| name.to_str()).filter(|name| !["lib.rs", "mod.rs"].contains(name));
    names.map(|name| name.trim_end_matches(".rs")).collect()
}

/// Reads a module up to its closing brace into `modules`. Adds the children that have their own files to `declared`.
fn read_module<'s>(
    tokens: &mut &[&'s str],
    name: Segments<'s>,
    file: &'s Path,
    modules: &mut Modules<'s>,
    declared: &mut Vec<Segments<'s>>,
) {
    let (mut module, mut depth) = (Module { file, aliases: BTreeMap::new(), paths: BTreeSet::new() }, 0);
    while let Some(token) = tokens.split_off_first() {
        match (*token, *tokens) {
            ("mod", [child, ";", ..]) => declared.push([&name[..], &[*child]].concat()),
            ("mod", [child, "{", rest @ ..]) => {
                *tokens = rest;
                read_module(tokens, [&name[..], &[*child]].concat(), file, modules, declared);
            }
            ("use", _) => read_use(tokens, Segments::new(), true, &mut module),
            ("pub" | ")", ["use", rest @ ..]) => {
                *tokens = rest;
                read_use(tokens, Segments::new(), false, &mut module);
            }
            // A field or a method.
            (".", [member, rest @ ..]) if is_word(member) && !rest.starts_with(&["::"]) => *tokens = rest,
            ("{", _) => depth += 1,
            ("}", _) if depth == 0 => break,
            ("}", _) => depth -= 1,
            (first, _) if is_word(first) => {
                let mut path = vec![first];
                while let ["::", next, rest @ ..] = *tokens
                    && is_word(next)
                {
                    path.push(next);
                    *tokens = rest;
                }
                module.paths.insert(path);
            }
            _ => {}
        }
    }
    modules.insert(name, module);
}

/// Reads one tree of a `use` declaration, whose paths begin with `path`.
fn read_use<'s>(tokens: &mut &[&'s str], mut path: Segments<'s>, is_private: bool, module: &mut Module<'s>) {
    while let [segment, "::", rest @ ..] = *tokens {
        path.push(segment);
        *tokens = rest;
    }
    match tokens.split_off_first().copied() {
        Some("{") => {
            while tokens.first().is_some_and(|next| *next != "}") {
                read_use(tokens, path.clone(), is_private, module);
                *tokens = tokens.strip_prefix(&[","]).unwrap_or(tokens);
            }
            tokens.split_off_first();
        }
        Some(last) => {
            path.extend((last != "self").then_some(last));
            let mut alias = path.last().copied();
            if let ["as", renamed, rest @ ..] = *tokens {
                (alias, *tokens) = (Some(*renamed), rest);
            }
            module.aliases.extend(alias.filter(|_| last != "*").map(|alias| (alias, path.clone())));
            module.paths.extend(is_private.then_some(path));
        }
        None => {}
    }
}

/// Returns what `path` names in the module `from`, or `None` if that is not in this crate.
///
/// A function and a module can have the same name. `prefers_item` says which of them the last segment means.
fn resolve<'s>(
    modules: &Modules<'s>,
    from: &[&'s str],
    path: &[&'s str],
    prefers_item: bool,
    hops_left: usize,
) -> Option<Target<'s>> {
    let mut name = from.to_vec();
    for (index, segment) in path.iter().enumerate() {
        let (module, child) = (modules.get(&name)?, [&name[..], &[*segment]].concat());
        let prefers_item = prefers_item && index + 1 == path.len();
        let alias = module.aliases.get(segment).filter(|_| prefers_item || !modules.contains_key(&child));
        match (*segment, alias) {
            ("crate", _) => name.clear(),
            ("super", _) => _ = name.pop(),
            ("self", _) => {}
            (_, Some(alias)) => match resolve(modules, &name, alias, prefers_item, hops_left.checked_sub(1)?)? {
                Target::Module(found) => name = found,
                item @ Target::Item(_) => return Some(item),
            },
            _ if modules.contains_key(&child) => name = child,
            _ => return (0 < index).then_some(Target::Item(module.file)),
        }
    }
    Some(Target::Module(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The files that `a/user.rs` imports if it has this code.
    fn imported(code: &str) -> Vec<String> {
        let files = [
            ("lib.rs", "mod a; mod b; pub use b::Shared; pub use std::fs::File; pub struct Root;"),
            ("a/mod.rs", "mod user; mod run; pub use run::run; use crate::Shared as Renamed; struct Parent;"),
            ("a/run.rs", "pub fn run() {}"),
            ("a/user.rs", &format!("mod child; {code}")),
            ("a/user/child.rs", "pub fn f() {}"),
            ("b.rs", "pub struct Shared; pub mod inner { pub fn f() {} }"),
        ];
        let sources = files.map(|(path, text)| Source { path: Path::new("src").join(path), text: text.to_owned() });
        let graph = graph(&sources, Path::new("src"));
        graph[Path::new("a/user.rs")].iter().map(|file| file.display().to_string()).collect()
    }

    #[test]
    fn every_way_to_name_an_item_is_an_import() {
        for (code, file) in [
            ("use crate::Root;", "lib.rs"),
            ("use super::Parent;", "a/mod.rs"),
            ("use super::*;", "a/mod.rs"),
            ("use super::super::b::Shared;", "b.rs"),
            ("fn f() { child::f() }", "a/user/child.rs"),
            ("fn f() { self::child::f::<u8>() }", "a/user/child.rs"),
            ("fn f() { crate::b::inner::f() }", "b.rs"),
            ("use crate::b::{self as c}; fn f() -> c::Shared {}", "b.rs"),
            ("pub(crate) use child::f; fn g() { f() }", "a/user/child.rs"),
            ("mod inline { use super::super::Parent; }", "a/mod.rs"),
        ] {
            assert_eq!(imported(code), [file], "{code}");
        }
        assert_eq!(imported("use crate::{a::{Parent, run::run}, b::Shared,};"), ["a/mod.rs", "a/run.rs", "b.rs"]);
    }

    #[test]
    fn re_exports_are_followed_to_the_definition() {
        assert_eq!(imported("use crate::Shared;"), ["b.rs"]);
        assert_eq!(imported("fn f() { super::Renamed::new() }"), ["b.rs"]);
        assert_eq!(imported("use super::run;"), ["a/run.rs"]);
    }

    #[test]
    fn modules_re_exports_other_crates_comments_and_tests_are_no_imports() {
        for code in [
            "use crate::b; pub(in crate::a) fn f() {}",
            "pub use child::f; pub(super) use crate::Root; fn g() { x.f() }",
            "use crate::File; use other::child::f; use same::same;",
            "/// See [`crate::Root`].\nconst S: &str = \"crate::Root\";",
            "#[cfg(test)]\nmod tests { use crate::Root; }",
        ] {
            assert_eq!(imported(code), [""; 0], "{code}");
        }
    }
}
