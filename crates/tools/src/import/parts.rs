//! The files of a source: a single file, or those that the manifest of an append-only file lists.
//!
//! Deliberately not here: the contents of these files.

use super::{Failure, hustdb_export, manifest};
use config::text_file;
use datadir::redis_files::{MANIFEST_SUFFIX, has_usual_name, is_saved, numbered, paths_in};
use std::path::{Path, PathBuf};

/// Longest manifest. It has one line per file.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;
/// How many importable files an error message suggests.
const SOURCES_SHOWN: usize = 3;

/// One file of the source, in reading order.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Part {
    /// Where it is.
    pub path: PathBuf,
    /// Its length.
    pub bytes: u64,
    /// Whether it is the last file, which a crash may have cut off.
    pub is_last: bool,
}

/// The files of `source`.
pub(super) fn of(source: &Path) -> Result<Vec<Part>, Failure> {
    let failure = |what: String| Failure::Source { path: source.to_owned(), what };
    let found = std::fs::metadata(source).map_err(|error| failure(format!("cannot be opened: {error}")))?;
    if found.is_file() && is_one_of_several(source) {
        return Err(failure(
            "is only one part of a multi-part append-only file: specify its directory. To import this part alone, \
             copy it to a separate directory under another name"
                .to_owned(),
        ));
    }
    let exported =
        if found.is_dir() { hustdb_export::files_in(&paths_in(source).unwrap_or_default()) } else { Vec::new() };
    let paths = if !exported.is_empty() {
        exported
    } else if found.is_dir() {
        manifest_files(&manifest_in(source)?)?
    } else if source.to_string_lossy().ends_with(MANIFEST_SUFFIX) {
        manifest_files(source)?
    } else {
        vec![source.to_owned()]
    };
    // An append-only file without any commands is empty, but so is a failed copy.
    if found.is_file() && found.len() == 0 {
        return Err(failure("is empty: there is nothing to import".to_owned()));
    }
    let count = paths.len();
    paths.into_iter().enumerate().map(|(at, path)| part(path, at + 1 == count)).collect()
}

fn part(path: PathBuf, is_last: bool) -> Result<Part, Failure> {
    match std::fs::metadata(&path) {
        Ok(found) if found.is_file() && found.len() == 0 && path.extension().is_some_and(|name| name == "rdb") => {
            Err(Failure::Source { path, what: "is empty, so it is not a valid RDB file".to_owned() })
        }
        Ok(found) if found.is_file() => Ok(Part { path, bytes: found.len(), is_last }),
        Ok(_) => Err(Failure::Source { path, what: "is not a file".to_owned() }),
        Err(error) => Err(Failure::Source { path, what: format!("cannot be opened: {error}") }),
    }
}

/// Whether files beside `source` belong to the same append-only file.
fn is_one_of_several(source: &Path) -> bool {
    let beside = source.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let is_other = |path: &PathBuf| path.file_name() != source.file_name() && numbered(path).is_some();
    numbered(source).is_some() && paths_in(beside).is_ok_and(|paths| paths.iter().any(is_other))
}

fn manifest_in(dir: &Path) -> Result<PathBuf, Failure> {
    let failure = |what: &str| Failure::Source { path: dir.to_owned(), what: what.to_owned() };
    let paths = paths_in(dir).map_err(|error| failure(&format!("cannot be listed: {error}")))?;
    let mut manifests = paths.iter().filter(|path| path.to_string_lossy().ends_with(MANIFEST_SUFFIX));
    match (manifests.next(), manifests.next()) {
        (Some(one), None) => Ok(one.clone()),
        (None, _) => Err(failure(&without_manifest(dir, &paths))),
        (Some(_), Some(_)) => Err(failure("contains several manifests; specify one of them")),
    }
}

/// The error text for a directory without a manifest. `paths` are the files in `dir`.
fn without_manifest(dir: &Path, paths: &[PathBuf]) -> String {
    if paths.iter().any(|path| path.ends_with(node::manifest::MANIFEST_PATH)) {
        return "is a data directory of Larder; serve it with --data-dir".to_owned();
    }
    if let Some(what) = manifest::missing(dir, paths) {
        return what;
    }
    let sources = paths.iter().filter(|path| has_usual_name(path) || is_saved(path)).take(SOURCES_SHOWN);
    let sources: Vec<String> = sources.map(|path| path.display().to_string()).collect();
    match sources.as_slice() {
        [] => "contains nothing to import: neither the manifest of an append-only file (as in an appendonlydir) nor an RDB \
         file (dump.rdb)"
            .to_owned(),
        sources => format!("cannot be imported itself; specify {}", sources.join(" or ")),
    }
}

fn manifest_files(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    let failure = |what: String| Failure::Source { path: path.to_owned(), what };
    let bytes = std::fs::metadata(path).map_err(|error| failure(format!("cannot be opened: {error}")))?.len();
    if MANIFEST_BYTES_MAX < bytes {
        return Err(failure("is too large to be a manifest".to_owned()));
    }
    let text = text_file::read(path).map_err(|error| failure(format!("cannot be read: {error}")))?;
    let names = manifest::files_in_order(&text).map_err(failure)?;
    let dir = path.parent().unwrap_or(Path::new("."));
    Ok(names.into_iter().map(|name| dir.join(name)).collect())
}
