//! Runs another program as one step of a task, and has the errors of tasks.

use crate::failed::{self, Failed};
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
    /// These steps and tests have run and failed.
    Steps(Vec<Failed>),
    /// The output of `cargo metadata` is not its documented JSON.
    Metadata {
        /// What was wrong with it.
        what: String,
    },
    /// The program to pack needs a newer glibc than the supported systems have.
    Libc {
        /// The `N` of the version `2.N` that it needs.
        needed: u32,
        /// The same for the oldest supported system.
        needed_max: u32,
    },
    /// `LARDER_SEED` is not a number of 32 bits.
    Seed {
        /// Its value.
        text: String,
    },
    /// The command line names an area of tests that does not exist.
    UnknownArea {
        /// The name.
        name: String,
        /// A description of each area that exists.
        areas: Vec<String>,
    },
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Io { what, source } => write!(f, "{what}: {source}"),
            Failure::Steps(failed) => f.write_str(&failed::report(failed)),
            Failure::Metadata { what } => write!(f, "cargo metadata is not understood: {what}"),
            Failure::Libc { needed, needed_max } => write!(
                f,
                "the program needs glibc 2.{needed}, but must run with 2.{needed_max}. \
                 `objdump -T PROGRAM | grep GLIBC_2.{needed}` lists the functions to avoid"
            ),
            Failure::Seed { text } => write!(f, "LARDER_SEED must be a number from 0 to {}, not `{text}`", u32::MAX),
            Failure::UnknownArea { name, areas } => {
                write!(f, "there is no area `{name}`. The areas are:\n{}", areas.join("\n"))
            }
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
    step_with(name, command, |command| command.status().map(Ending::of))
}

/// How the program of a step has ended.
pub enum Ending {
    Passed,
    /// With this status, and with the failed tests that it has named.
    Failed(ExitStatus, Vec<Failed>),
}

impl Ending {
    /// The ending of a program that names no tests.
    fn of(status: ExitStatus) -> Ending {
        if status.success() { Ending::Passed } else { Ending::Failed(status, Vec::new()) }
    }
}

/// As [`step`], but `run` runs the program.
pub fn step_with(
    name: &str,
    command: &mut Command,
    run: impl FnOnce(&mut Command) -> std::io::Result<Ending>,
) -> Result<(), Failure> {
    println!("== {name}");
    // `cargo run` has described this package in the environment. The build script of `ring` watches these variables, so
    // with them cargo would compile it and most of the server again after every build that was started by hand.
    let is_of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (variable, _) in std::env::vars_os().filter(|(variable, _)| variable.to_str().is_some_and(is_of_package)) {
        command.env_remove(variable);
    }
    let begun = Instant::now();
    let ending = run(command).map_err(|source| Failure::Io { what: format!("{name}: {command:?}"), source })?;
    let verdict = if matches!(ending, Ending::Passed) { "ok" } else { "FAILED" };
    println!("== {name}: {verdict} after {:.1} s", begun.elapsed().as_secs_f64());
    match ending {
        Ending::Passed => Ok(()),
        Ending::Failed(status, tests) => {
            Err(Failure::Steps([Failed::step(name, status, command)].into_iter().chain(tests).collect()))
        }
    }
}

/// Joins the results of steps that have all run.
pub fn all(results: impl IntoIterator<Item = Result<(), Failure>>) -> Result<(), Failure> {
    let mut failed = Vec::new();
    for failure in results.into_iter().filter_map(Result::err) {
        match failure {
            Failure::Steps(more) => failed.extend(more),
            other => failed.push(Failed { what: other.to_string(), command: None }),
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(Failure::Steps(failed)) }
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

    #[test]
    fn each_failed_step_is_reported_with_its_command() {
        let exit = |name, status| step(name, Command::new("sh").args(["-c", status]).env("LARDER_SEED", "7"));
        let report = all([exit("one", "exit 3"), exit("two", "true"), exit("three", "false")]).expect_err("two fail");
        let report = report.to_string();
        assert!(report.contains("FAILED step `one`: exit status: 3\n    LARDER_SEED=7 sh -c 'exit 3'\n"), "{report}");
        assert!(report.ends_with("FAILED step `three`: exit status: 1\n    LARDER_SEED=7 sh -c false"), "{report}");
        assert!(!report.contains("two"), "{report}");
    }
}
