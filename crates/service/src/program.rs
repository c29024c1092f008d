//! Runs this program again, even if a package upgrade has replaced or removed its file.

use std::os::unix::process::CommandExt;
use std::process::Command;

/// A command that runs the same release as this process, without arguments.
pub fn command() -> Command {
    // On Linux, the path of a replaced file ends in " (deleted)", but the link in /proc still opens it.
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(path.unwrap_or_else(|| "/proc/self/exe".into()));
    if let Some(name) = std::env::args_os().next() {
        command.arg0(name);
    }
    command
}

/// Replaces this process with a new one that has the same arguments. Returns only if that fails, which it logs.
pub fn restart() {
    let error = command().args(std::env::args_os().skip(1)).exec();
    tracing::error!(%error, "cannot restart automatically; start the server manually");
}
