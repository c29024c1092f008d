//! Rule on every crate with a folder `compat`: only the listed files import it.
//!
//! The folder has the code that serves only clusters which are not upgraded. The list shows what must change when that
//! code is deleted.

use crate::sources::Source;
use crate::{cycles, imports};
use std::path::Path;

/// The `src` folder of each crate that has a folder `compat`, and the files that may import it.
#[rustfmt::skip]
const IMPORTERS: &[(&str, &[&str])] = &[
    ("crates/cluster/src", &["admin/upgrade.rs", "dispatch.rs", "forwarding/mod.rs"]),
    ("crates/api/amqp/src", &["connection/mod.rs"]),
];

/// The forbidden imports and the needless entries of the list, as text.
pub fn problems(sources: &[Source]) -> Vec<String> {
    let listed = |src: &Path| IMPORTERS.iter().find(|(root, _)| src == Path::new(root)).map(|(_, files)| *files);
    let folders = cycles::source_folders(sources).into_iter();
    folders.flat_map(|src| problems_in(sources, src, listed(src).unwrap_or_default())).collect()
}

fn problems_in(sources: &[Source], src: &Path, listed: &[&str]) -> Vec<String> {
    let folder = src.join("compat");
    let has_folder = sources.iter().any(|source| source.path.starts_with(&folder));
    let graph = if has_folder { imports::graph(sources, src) } else { imports::Graph::new() };
    let is_compat = |file: &Path| file.starts_with("compat") || file == Path::new("compat.rs");
    let importers: Vec<&Path> = graph
        .into_iter()
        .filter(|(file, imported)| !is_compat(file) && imported.iter().any(|other| is_compat(other)))
        .map(|(file, _)| file)
        .collect();
    let listed: Vec<&Path> = listed.iter().map(Path::new).collect();
    let problem = |file: &Path, what| format!("{}: {what} ({})", src.join(file).display(), file!());
    let unlisted = importers.iter().filter(|file| !listed.contains(file));
    let needless = listed.iter().filter(|file| !importers.contains(file));
    unlisted
        .map(|file| problem(file, "imports `compat`, but is not in the list of its importers"))
        .chain(needless.map(|file| problem(file, "is in the list of importers of `compat`, but does not import it")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_listed_files_import_compat() {
        let files = [
            ("lib.rs", "mod compat; mod user; mod other; pub use compat::old::Old;"),
            ("compat/mod.rs", "pub mod old; use old::Old;"),
            ("compat/old.rs", "use crate::other::New;"),
            ("user.rs", "use crate::Old;"),
            ("other.rs", ""),
        ];
        let src = Path::new("crates/new/src");
        let sources = files.map(|(file, text)| Source { path: src.join(file), text: text.into() });
        assert_eq!(problems_in(&sources, src, &["user.rs"]), [""; 0]);
        let unlisted = problems(&sources);
        assert_eq!(unlisted.len(), 1, "{unlisted:?}");
        assert!(unlisted[0].starts_with("crates/new/src/user.rs: imports `compat`"));
        let needless = problems_in(&sources, src, &["user.rs", "other.rs"]);
        assert_eq!(needless.len(), 1, "{needless:?}");
        assert!(needless[0].starts_with("crates/new/src/other.rs: is in the list"));
    }
}
