//! Opens the data directory, and explains to the operator why that failed.
//!
//! Deliberately not here: the directory's contents (`node`).
//!
//! Invariants: only `create` creates anything. Every error says what to do next, if anything can be done.

use crate::exit_status::exit_of;
use crate::redis_files;
use config::exit::Exit;
use config::shell_word;
use env::{Disk, LockError, RealDisk};
use node::{OpenError, inspect};
use std::io::{Error, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

/// Default data directory, relative to the directory in which the server was started.
const DEFAULT_NAME: &str = "larder-data";

/// Opens the directory, and creates it if necessary.
///
/// # Errors
/// `Io`: it cannot be created or opened, or it is a file.
pub fn create(data_dir: &Path) -> Result<Arc<dyn Disk>, OpenError> {
    #[cfg(debug_assertions)]
    if let Some(disk) = net::faults::injector().and_then(|injector| injector.disk(data_dir)) {
        return Ok(disk);
    }
    match RealDisk::open(data_dir) {
        Ok(disk) => Ok(Arc::new(disk)),
        Err(error) => Err(cannot_open(data_dir, error)),
    }
}

/// Makes every file and directory that this process creates from now on accessible only to its owner. The journal,
/// checkpoints and their copies contain password hashes and access keys.
pub fn create_private_files() {
    use rustix::fs::Mode;
    let private = Mode::RWXG | Mode::RWXO;
    rustix::process::umask(rustix::process::umask(private) | private);
}

/// Makes the journal segments in a data directory accessible only to their owner. An earlier release has
/// created them for all users, and the last one is still appended to.
pub fn restrict_journal(dir: &Path) {
    for entry in std::fs::read_dir(dir.join(journal::JOURNAL_DIR)).into_iter().flatten().flatten() {
        let mode = entry.metadata().map_or(0, |metadata| metadata.permissions().mode());
        if mode & 0o077 != 0
            && let Err(error) = std::fs::set_permissions(entry.path(), PermissionsExt::from_mode(mode & 0o700))
        {
            tracing::warn!(%error, path = %entry.path().display(), "cannot restrict the permissions of a file");
        }
    }
}

/// Opens the directory, which must exist.
///
/// # Errors
/// As [`create`]; also if it does not exist.
pub fn existing(data_dir: &Path) -> Result<Arc<dyn Disk>, OpenError> {
    std::fs::metadata(data_dir).map_err(|error| cannot_open(data_dir, error))?;
    create(data_dir)
}

/// Checks that this process may write files as long as a journal segment.
///
/// # Errors
/// `Io`: `ulimit -f` is too low.
pub fn ensure_segments_fit(data_dir: &Path, segment_bytes: u32) -> Result<(), OpenError> {
    match env::file_bytes_max() {
        Some(bytes_max) if bytes_max < u64::from(segment_bytes) => {
            let source = Error::other(format!(
                "`ulimit -f` limits files to {bytes_max} bytes, but a journal segment has {segment_bytes}: \
                 raise the limit, or lower --segment-bytes"
            ));
            Err(OpenError::Io { op: "write", file: data_dir.display().to_string(), source })
        }
        _ => Ok(()),
    }
}

/// Locks the directory, which may be empty, against other processes.
///
/// # Errors
/// As [`existing`]; `Lock` if it is in use.
pub fn lock(data_dir: &Path) -> Result<env::DirLock, OpenError> {
    existing(data_dir)?.lock(node::open::LOCK_PATH).map_err(OpenError::Lock)
}

/// The lock error if another process uses the directory; `None` if it is free or missing.
pub fn lock_holder(data_dir: &Path) -> Option<LockError> {
    inspect::holder(&*existing(data_dir).ok()?)
}

/// Why a server must not create a database in this directory: it holds no data of Larder, but files that Redis,
/// Valkey or MinIO have saved. The operator probably expects those to be served.
pub fn foreign_data_warning(data_dir: &Path) -> Option<String> {
    if holds_data(data_dir) {
        return None;
    }
    if data_dir.join(".minio.sys").is_dir() {
        return Some(format!(
            "{} is a data directory of MinIO, which larder cannot serve directly. Use another directory, and copy the \
             objects with `mc mirror --preserve` while both servers run",
            shell_word(data_dir)
        ));
    }
    let saved = redis_files::saved_in(data_dir);
    let (dir, beside) = (shell_word(data_dir), shell_word(Path::new(DEFAULT_NAME)));
    let commands: Vec<String> =
        saved.iter().map(|path| format!("`larder import {} --data-dir {beside}`", shell_word(path))).collect();
    (!saved.is_empty()).then(|| {
        format!(
            "{dir} is a data directory of Redis or Valkey, which larder cannot serve directly. Import it with \
             {}, then serve --data-dir {beside}",
            commands.join(" or ")
        )
    })
}

fn cannot_open(data_dir: &Path, source: Error) -> OpenError {
    let is_file = |path: &&Path| path.exists() && !path.is_dir();
    let source = match data_dir.ancestors().find(is_file) {
        Some(file) if file == data_dir => other("it is a file; --data-dir must name a directory".to_owned()),
        Some(file) => other(format!("{} is a file; --data-dir must name a directory", file.display())),
        None => source,
    };
    OpenError::Io { op: "open", file: data_dir.display().to_string(), source }
}

fn other(what: String) -> Error {
    Error::new(ErrorKind::NotADirectory, what)
}

/// Why the directory could not be opened, and what to do about it.
pub fn describe_error(error: &OpenError, data_dir: &Path) -> String {
    match advice(error, data_dir) {
        Some(advice) => format!("{error}; {advice}"),
        None => error.to_string(),
    }
}

fn advice(error: &OpenError, data_dir: &Path) -> Option<String> {
    let below = data_dir.join(DEFAULT_NAME);
    let dir = shell_word(data_dir);
    match error {
        OpenError::NoData { .. } if holds_data(&below) => Some(format!("try --data-dir {}", shell_word(&below))),
        OpenError::NoData { .. } if foreign_data_warning(data_dir).is_some() => foreign_data_warning(data_dir),
        OpenError::NoData { .. } => Some("specify the data directory with --data-dir".to_owned()),
        OpenError::Io { source, .. } if source.kind() == ErrorKind::NotFound => {
            Some(format!("--data-dir names the data directory, ./{DEFAULT_NAME} by default"))
        }
        OpenError::HasPeers { .. } => Some(
            "start the node instead: a damaged member rejoins with a copy of the cluster's data. If the other \
             members are lost, run `larder cluster rescue` first"
                .to_owned(),
        ),
        error if exit_of(error) == Exit::DataCorrupt => Some(format!(
            "nothing was changed; `larder check --data-dir {dir}` lists all damage, `larder repair --data-dir \
             {dir}` shows what can be discarded to save the rest"
        )),
        _ => None,
    }
}

/// Whether a directory has no files. The root of a new volume counts as empty.
pub fn is_empty(dir: &Path) -> std::io::Result<bool> {
    Ok(std::fs::read_dir(dir)?.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found")))
}

/// Whether there is data of Larder.
pub fn holds_data(data_dir: &Path) -> bool {
    existing(data_dir).is_ok_and(|disk| inspect::holds_data(&*disk).unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_redis_has_saved_is_named_and_other_files_are_not() {
        let dir = tempfile::tempdir().unwrap();
        let put = |name: &str, bytes: &[u8]| std::fs::write(dir.path().join(name), bytes).unwrap();
        let warning = || foreign_data_warning(dir.path()).unwrap_or_default();
        assert_eq!(foreign_data_warning(&dir.path().join("absent")), None);
        put("notes.txt", b"REDIS");
        put("empty.rdb", b"");
        put("other.rdb", b"a rigid database");
        assert_eq!(warning(), "");
        put("dump.rdb", b"REDIS0011");
        assert!(warning().contains("/dump.rdb --data-dir larder-data`"), "{}", warning());
        put("appendonly.aof", b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n");
        assert!(
            warning().contains("/appendonly.aof --data-dir") && warning().contains("/dump.rdb --data-dir"),
            "{}",
            warning()
        );
        put("appendonly.aof.1.incr.aof", b"");
        let itself = format!("`larder import {} --data-dir", shell_word(dir.path()));
        assert!(warning().contains(&itself), "{}", warning());
    }

    #[test]
    fn a_path_is_quoted_where_a_shell_would_take_it_apart() {
        for (path, word) in
            [("/srv/larder-1", "/srv/larder-1"), ("/my data", "'/my data'"), ("/it's;rm", r"'/it'\''s;rm'")]
        {
            assert_eq!(shell_word(Path::new(path)), word);
        }
    }

    #[test]
    fn damage_names_the_commands_for_it_with_the_directory() {
        let damaged = OpenError::Corrupt { file: "MANIFEST".into(), offset: 0, what: "it is bent".into() };
        let text = describe_error(&damaged, Path::new("/my data"));
        for part in ["it is bent", "`larder check --data-dir '/my data'`", "`larder repair --data-dir '/my data'`"] {
            assert!(text.contains(part), "{text}");
        }
        let later = OpenError::Format { file: "MANIFEST".into(), format: 9 };
        assert_eq!(describe_error(&later, Path::new("/d")), later.to_string());
    }
}
