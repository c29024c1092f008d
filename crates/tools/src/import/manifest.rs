//! The manifest of an append-only file: lists its parts in order. Also explains what to do if the manifest is missing.
//!
//! ```text
//! file appendonly.aof.1.base.rdb seq 1 type b
//! file appendonly.aof.3.incr.aof seq 3 type i        h: history, no longer needed
//! ```
//! Deliberately not here: reading any of the files.
//!
//! Source: behaviour of Redis 7.0 `aof.c`.

use config::shell_word;
use datadir::redis_files::{MANIFEST_SUFFIX, Numbered, numbered};
use std::path::{Path, PathBuf};
use wire::args::Ranges;

/// The files to read: the base first, then the increments in ascending order.
pub(super) fn files_in_order(text: &str) -> Result<Vec<String>, String> {
    let mut files: Vec<(bool, u64, String)> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (name, number, kind) = file_line(line).ok_or_else(|| format!("has an invalid line: {line}"))?;
        match kind {
            b'b' if files.iter().any(|(is_appended, ..)| !is_appended) => return Err("lists two base files".to_owned()),
            b'b' => files.push((false, number, name)),
            b'i' => files.push((true, number, name)),
            _ => {}
        }
    }
    files.sort();
    if files.is_empty() { Err("lists no files".to_owned()) } else { Ok(files.into_iter().map(|file| file.2).collect()) }
}

/// Name, number and type of the file in one line.
fn file_line(line: &str) -> Option<(String, u64, u8)> {
    let mut words = Ranges::new();
    wire::inline::split(line.as_bytes(), &mut words).ok()?;
    let words = words.args(b"");
    let (mut name, mut number, mut kind) = (None, None, None);
    for at in (0..words.count()).step_by(2) {
        let word = std::str::from_utf8(words.nth(at + 1)?).ok()?;
        match words.at(at) {
            b"file" if !word.contains('/') => name = Some(word.to_owned()),
            b"seq" => number = word.parse().ok(),
            b"type" => kind = word.bytes().next().filter(|kind| b"bih".contains(kind)),
            _ => {}
        }
    }
    Some((name?, number?, kind?))
}

/// The error text for a directory that has parts of an append-only file but no manifest; `None` if it has no such
/// parts. `paths` are the files in `dir`.
pub(super) fn missing(dir: &Path, paths: &[PathBuf]) -> Option<String> {
    let mut files: Vec<Numbered<'_>> = paths.iter().filter_map(|path| numbered(path)).collect();
    files.sort();
    let family = files.first()?.family;
    let what = "has no manifest, which lists the base file and the incremental files of an append-only file in order";
    let base_count = files.iter().filter(|file| !file.is_increment).count();
    if base_count == 0 {
        return Some(format!(
            "{what}. The base file (with `.base.` in its name) is also missing, so only the writes made after it \
             remain"
        ));
    }
    if 1 < base_count || files.iter().any(|file| file.family != family) {
        return Some(format!(
            "{what}. The files belong to more than one append-only file: keep only the newest base file and its \
             incremental files, then try again"
        ));
    }
    let line = |file: &Numbered<'_>| {
        let kind = if file.is_increment { 'i' } else { 'b' };
        format!("file {} seq {} type {kind}\\n", file.name, file.number)
    };
    let lines: String = files.iter().map(line).collect();
    let manifest = shell_word(&dir.join(format!("{family}{MANIFEST_SUFFIX}")));
    Some(format!("{what}. If no file is missing, create the manifest with: printf '{lines}' > {manifest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_is_read_base_first_and_without_history() {
        let text = "# a comment\nfile a.aof.4.incr.aof seq 4 type i\nfile a.aof.1.incr.aof seq 1 type h\n\
                    file \"a b.aof.2.base.rdb\" seq 2 type b\nfile a.aof.3.incr.aof seq 3 type i extra word\n";
        let files = files_in_order(text).unwrap();
        assert_eq!(files, ["a b.aof.2.base.rdb", "a.aof.3.incr.aof", "a.aof.4.incr.aof"]);
    }

    #[test]
    fn manifests_that_say_too_little_or_too_much_are_refused() {
        for text in [
            "",
            "file a seq 1",
            "file a seq x type b",
            "file a seq 1 type z",
            "file ../../etc/passwd seq 1 type b",
            "file a seq 1 type b\nfile b seq 2 type b",
            "file \"a seq 1 type b",
            "garbage",
        ] {
            assert!(files_in_order(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn where_it_is_missing_a_line_is_told_that_writes_it() {
        let paths = |names: &[&str]| names.iter().map(|name| Path::new("/d").join(name)).collect::<Vec<_>>();
        let message =
            missing(Path::new("/d"), &paths(&["a.aof.10.incr.aof", "a.aof.2.base.rdb", "a.aof.9.incr.aof", "x"]));
        let message = message.unwrap();
        let (_, command) = message.split_once("printf '").unwrap();
        let (text, file) = command.split_once("' > ").unwrap();
        let files = files_in_order(&text.replace("\\n", "\n")).unwrap();
        assert_eq!((files.len(), &*files[0], &*files[2]), (3, "a.aof.2.base.rdb", "a.aof.10.incr.aof"));
        assert_eq!(file, "/d/a.aof.manifest");
        let two = missing(Path::new("/d"), &paths(&["a.aof.1.base.rdb", "a.aof.2.base.aof"])).unwrap();
        assert!(two.contains("more than one"), "{two}");
        let without = missing(Path::new("/d"), &paths(&["a.aof.2.incr.aof"])).unwrap();
        assert!(without.contains("is also missing") && !without.contains("printf"), "{without}");
        assert_eq!(missing(Path::new("/d"), &paths(&["dump.rdb", "appendonly.aof", "incr.aof"])), None);
    }
}
