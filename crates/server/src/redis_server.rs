//! Standing in for `redis-server`: recognizes its command line, and implements `daemonize`, `logfile` and `pidfile`.
//!
//! Deliberately not here: the meaning of the other directives (`config::RedisCommandLine`).
//!
//! Invariant: a command line that is valid for `larder` keeps its meaning, unless the program has the name of Redis's.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use config::exit::Exit;
use config::{RedisCommandLine, RedisProcess, Settings};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

const PROGRAM_NAMES: [&str; 2] = ["redis-server", "valkey-server"];

fn is_redis_name(program: &OsStr) -> bool {
    Path::new(program).file_name().is_some_and(|name| PROGRAM_NAMES.iter().any(|known| name == *known))
}

/// The arguments after `redis-server`, if that is the program's name or, as in a container, its first argument.
pub fn named_arguments(arguments: &[OsString]) -> Option<&[OsString]> {
    let name_at = arguments.iter().take(2).rposition(|argument| is_redis_name(argument))?;
    Some(&arguments[name_at + 1..])
}

/// Whether `arguments`, which Larder's own parser refused with `error`, are meant for `redis-server`.
pub fn is_meant(arguments: &[OsString], error: &clap::Error) -> bool {
    let Some(first) = arguments.first().map(|first| first.to_string_lossy()) else { return false };
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return false;
    }
    if !first.starts_with('-') {
        return first.contains(['.', '/']);
    }
    // A further value of a flag, as in `--bind 127.0.0.1 ::1`.
    let refused =
        [ContextKind::InvalidSubcommand, ContextKind::InvalidArg].into_iter().find_map(|kind| error.get(kind));
    let has_stray_value = matches!(refused, Some(ContextValue::String(word)) if !word.starts_with("--"));
    let has_redis_flag = arguments.iter().filter_map(|argument| argument.to_str()).any(RedisCommandLine::is_redis_flag);
    first.starts_with("--") && (has_stray_value || has_redis_flag)
}

/// Whether `arguments` have a flag that forms a Larder cluster, but is refused or ignored as a directive of `redis-server`.
pub fn has_cluster_flag(arguments: &[OsString]) -> bool {
    let mut names = arguments.iter().filter_map(|argument| argument.to_str()?.split('=').next());
    names.any(|name| matches!(name, "--cluster-enabled" | "--cluster-port"))
}

/// Starts this program again in the background, or with its log in a file, if `process` asks for that. Returns `None`
/// if this process is the one that serves.
pub fn relaunch(process: &RedisProcess, settings: &Settings) -> Option<Exit> {
    if !process.daemonize && process.log_file.is_none() {
        return None;
    }
    if settings.file().is_some_and(|file| file.starts_with("/dev") || !file.is_file()) {
        eprintln!("larder: `daemonize` and `logfile` need a regular configuration file, because it is read again");
        return Some(Exit::Usage);
    }
    let mut command = datadir::program::command();
    command.args(std::env::args_os().skip(1)).args(["--daemonize", "no", "--logfile", ""]);
    match &process.log_file {
        Some(path) => match fs::File::options().create(true).append(true).open(path) {
            Ok(log) => command.stderr(log),
            Err(error) => {
                eprintln!("larder: cannot open the log file {}: {error}", path.display());
                return Some(Exit::Usage);
            }
        },
        None => command.stderr(Stdio::null()),
    };
    let error = if process.daemonize {
        match command.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0).spawn() {
            Ok(_) => return Some(Exit::Success),
            Err(error) => error,
        }
    } else {
        command.exec()
    };
    eprintln!("larder: cannot start the server: {error}");
    Some(Exit::Failed)
}

/// The file with the ID of this process. Dropping it removes the file.
pub struct PidFile(PathBuf);

impl PidFile {
    /// Writes the file, if `process` names one. As in Redis, a failure is only a warning.
    pub fn write(process: &RedisProcess) -> Option<PidFile> {
        let path = process.pid_file.clone()?;
        let written = fs::write(&path, format!("{}\n", std::process::id()))
            .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o644)));
        written.inspect_err(|error| tracing::warn!(%error, "cannot write the PID file {}", path.display())).ok()?;
        Some(PidFile(path))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // The next start overwrites a file that stays.
        let _ = fs::remove_file(&self.0);
    }
}
