//! Runs another program as one step of a task, and has the errors of tasks.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Instant;

/// Why a task stopped.
#[derive(Debug)]
pub enum Failure {
    /// The operating system refused: a program is missing, or a file cannot be read.
    Io {
        /// What was attempted, and on what.
        what: String,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// A step ran and failed.
    Step {
        /// The step's name.
        name: String,
        /// How its program ended.
        status: ExitStatus,
    },
    /// The output of `cargo metadata` is not its documented JSON.
    Metadata {
        /// What was wrong with it.
        what: String,
    },
    /// The command line names an area of tests that does not exist.
    UnknownArea {
        /// The name.
        name: String,
        /// A description of each area that exists.
        areas: Vec<String>,
    },
    /// The repository breaks some of its own rules. Each one was printed.
    Untidy {
        /// How many.
        count: usize,
    },
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Io { what, source } => write!(f, "{what}: {source}"),
            Failure::Step { name, status } => write!(f, "{name} failed with {status}"),
            Failure::Metadata { what } => write!(f, "cargo metadata is not understood: {what}"),
            Failure::UnknownArea { name, areas } => {
                write!(f, "there is no area `{name}`. The areas are:\n{}", areas.join("\n"))
            }
            Failure::Untidy { count } => write!(f, "{count} untidy places"),
        }
    }
}

/// The repository's root: where the workspace's `Cargo.toml` is.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate lies two folders below the root")
}

/// The file or folder at `relative` below the root.
pub fn at(relative: &str) -> PathBuf {
    root().join(relative)
}

/// Where cargo puts what it builds: `target` at the root, unless CARGO_TARGET_DIR names another folder. Cargo has built
/// this program there, too, in the folder `debug`.
pub fn target() -> PathBuf {
    let program = std::env::current_exe().expect("the system knows where this program is");
    program.ancestors().nth(2).expect("cargo builds this program two folders below").to_owned()
}

/// The cargo that runs this, with `arguments`, at the root.
pub fn cargo(arguments: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // A relative CARGO_TARGET_DIR would mean another folder at the root than where this was called.
    command.args(arguments).current_dir(root()).env("CARGO_TARGET_DIR", target());
    command
}

/// Runs one step. Prints its name before, and its duration afterwards.
pub fn step(name: &str, command: &mut Command) -> Result<(), Failure> {
    step_accepting(name, command, |status| status.success())
}

/// As [`step`], for a program that has several statuses for success.
pub fn step_accepting(name: &str, command: &mut Command, is_ok: fn(ExitStatus) -> bool) -> Result<(), Failure> {
    println!("== {name}");
    // `cargo run` has described this package in the environment. The build script of `ring` watches these variables, so
    // with them cargo would compile it and most of the server again after every build that was started by hand.
    let is_of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (variable, _) in std::env::vars_os().filter(|(variable, _)| variable.to_str().is_some_and(is_of_package)) {
        command.env_remove(variable);
    }
    let begun = Instant::now();
    let status = command.status().map_err(|source| Failure::Io { what: format!("{name}: {command:?}"), source })?;
    println!("== {name}: {} after {:.1} s", if is_ok(status) { "ok" } else { "FAILED" }, begun.elapsed().as_secs_f64());
    if is_ok(status) { Ok(()) } else { Err(Failure::Step { name: name.to_owned(), status }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_does_not_inherit_the_variables_of_this_package() {
        assert!(std::env::var_os("CARGO_PKG_NAME").is_some(), "cargo sets it for a test, too");
        let script = r#"test -z "$CARGO_PKG_NAME$CARGO_PKG_VERSION_MAJOR$CARGO_MANIFEST_DIR" && test -n "$CARGO""#;
        step("environment", Command::new("sh").args(["-c", script])).expect("only the package's variables are removed");
    }
}
