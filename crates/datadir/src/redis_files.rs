//! Recognizes the files that Redis and Valkey save, so that the server never serves their directory as an empty one.
//!
//! Deliberately not here: reading these files (`larder import`).

use std::io::Read;
use std::path::{Path, PathBuf};

/// Suffix of the name of an append-only file's manifest.
pub const MANIFEST_SUFFIX: &str = ".manifest";
/// Bytes that identify a file of Redis.
const HEAD_BYTES: u64 = 32;

/// A part of an append-only file, recognised by its name: `appendonly.aof.3.incr.aof`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Numbered<'p> {
    /// The common start of their names: `appendonly.aof`.
    pub family: &'p str,
    /// Whether it has commands that follow the base.
    pub is_increment: bool,
    /// Its place in the sequence.
    pub number: u64,
    /// The whole name.
    pub name: &'p str,
}

/// Parses the name of `path`; `None` if it is not such a part.
pub fn numbered(path: &Path) -> Option<Numbered<'_>> {
    let name = path.file_name()?.to_str()?;
    let ends = [(".base.rdb", false), (".base.aof", false), (".incr.aof", true)];
    let (rest, is_increment) =
        ends.iter().find_map(|(end, is_increment)| Some((name.strip_suffix(end)?, *is_increment)))?;
    let (family, number) = rest.rsplit_once('.')?;
    Some(Numbered { family, is_increment, number: number.parse().ok()?, name })
}

/// The paths in `dir`, sorted.
pub fn paths_in(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut paths: Vec<PathBuf> = std::fs::read_dir(dir)?.filter_map(|entry| Some(entry.ok()?.path())).collect();
    paths.sort();
    Ok(paths)
}

/// Files in `dir` that Redis or Valkey have saved: an RDB file, an append-only file, or the directory of one, which may
/// be `dir` itself.
pub fn saved_in(dir: &Path) -> Vec<PathBuf> {
    let paths = paths_in(dir).unwrap_or_default();
    if paths.iter().any(|path| numbered(path).is_some()) {
        return vec![dir.to_owned()];
    }
    paths.into_iter().filter(|path| is_saved(path)).collect()
}

/// Whether Redis or Valkey saved this file or directory. The contents decide, because `dbfilename`, `appendfilename` and
/// `appenddirname` allow any name. If they cannot be read, the name decides.
pub fn is_saved(path: &Path) -> bool {
    let found = if path.is_dir() {
        paths_in(path).map(|paths| has_usual_name(path) || paths.iter().any(|path| belongs_to_aof(path)))
    } else {
        head_of(path).map(|head| has_redis_signature(&head))
    };
    found.unwrap_or_else(|_| has_usual_name(path))
}

/// Whether this is a part or the manifest of an append-only file of Redis 7 or later.
fn belongs_to_aof(path: &Path) -> bool {
    let is_manifest = path.to_string_lossy().ends_with(MANIFEST_SUFFIX);
    numbered(path).is_some() || (is_manifest && head_of(path).is_ok_and(|head| head.starts_with(b"file ")))
}

/// The first bytes of a regular file. Other files are not opened, because reading a pipe could block.
fn head_of(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut head = Vec::new();
    if path.is_file() {
        std::fs::File::open(path)?.take(HEAD_BYTES).read_to_end(&mut head)?;
    }
    Ok(head)
}

/// Whether these are the first bytes of an RDB file, or of an append-only file: a command or a timestamp.
fn has_redis_signature(head: &[u8]) -> bool {
    let after_number = |prefix: &[u8]| {
        let rest = head.strip_prefix(prefix)?;
        let digit_count = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        (0 < digit_count).then(|| &rest[digit_count..])
    };
    let is_rdb = after_number(b"REDIS").or_else(|| after_number(b"VALKEY")).is_some();
    is_rdb || after_number(b"*").or_else(|| after_number(b"#TS:")).is_some_and(|rest| rest.starts_with(b"\r\n"))
}

/// Whether the name is one that Redis uses by default.
pub fn has_usual_name(path: &Path) -> bool {
    match path.extension() {
        Some(extension) => path.is_file() && (extension == "rdb" || extension == "aof"),
        None => path.ends_with("appendonlydir"),
    }
}
