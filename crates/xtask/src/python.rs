//! Runs the Python tests and their linters. `docs/testing.md` describes the tests.
//!
//! The Python packages are pinned in `tests/requirements.txt` and installed in a virtual environment in Cargo's target
//! directory, not on the machine.

use crate::step::{Failure, at, root, step, step_accepting, target};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Programs without which the client tests cannot run.
pub const CLIENT_PROGRAMS: &[&str] = &["python3", "redis-cli", "redis-benchmark"];

/// The files in `tests/resp` that use real clients. `cargo xtask test` runs their quick tests.
const CLIENT_TESTS: &str = "test_clients*.py";

/// The steps of a suite: a name, a marker expression, and how many files run at a time. A test and its servers use a third of a
/// core on average, so two cores have room for four.
const STAGES: [(&str, &str, u8); 3] = [
    ("parallel tests", "not serial", 4),
    ("patient tests", "serial and patient", 2),
    ("serial tests", "serial and not patient", 1),
];
/// The exit status of pytest if no test is selected.
const NO_TESTS_STATUS: i32 = 5;

/// A part of the tests that are not marked `slow`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Suite {
    /// The tests of the merge check.
    Quick,
    /// All others.
    Long,
}

impl Suite {
    fn markers(self) -> &'static str {
        match self {
            Suite::Quick => "not slow and not long",
            Suite::Long => "not slow and long",
        }
    }
}

/// Those of `programs` that cannot be started here.
pub fn missing<'a>(programs: &[&'a str]) -> Vec<&'a str> {
    programs.iter().copied().filter(|program| !starts(program)).collect()
}

fn starts(program: &str) -> bool {
    Command::new(program).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok()
}

fn python() -> PathBuf {
    target().join("venv/bin/python")
}

/// Makes the virtual environment hold exactly what `requirements.txt` pins; free when it already does.
pub fn prepare() -> Result<(), Failure> {
    let pins_path = at("tests/requirements.txt");
    let io = |what: &PathBuf| {
        let what = what.display().to_string();
        move |source| Failure::Io { what, source }
    };
    let pins = fs::read(&pins_path).map_err(io(&pins_path))?;
    let installed_path = target().join("venv/installed");
    if fs::read(&installed_path).is_ok_and(|installed| installed == pins) {
        return Ok(());
    }
    step("virtual environment", Command::new("python3").args(["-m", "venv", "--clear"]).arg(target().join("venv")))?;
    let mut install = Command::new(python());
    install.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--requirement"]).arg(&pins_path);
    step("python packages", &mut install)?;
    fs::write(&installed_path, pins).map_err(io(&installed_path))
}

/// Returns the command that runs a Python module in the virtual environment.
fn module(name: &str) -> Command {
    let mut command = Command::new(python());
    command.args(["-m", name]).current_dir(root());
    // Container images often set it. Each worker and each child process would then compile all tests again.
    command.env_remove("PYTHONDONTWRITEBYTECODE");
    command
}

/// Lints all Python files, and checks the types of the harness, the example and the wheel.
pub fn lint() -> Result<(), Failure> {
    step("Python lints", module("ruff").arg("check"))?;
    let mut mypy = module("mypy");
    mypy.args(["--strict", "--exclude", "/test_", "tests/harness", "examples/shop", "packaging/python", "--cache-dir"]);
    mypy.arg(target().join("mypy"));
    step("Python types", &mut mypy)
}

/// Returns the program that `LARDER_BIN` names, or else a copy of the debug build. The test of `cargo install` replaces the
/// original while other tests run.
fn program_under_test() -> Result<PathBuf, Failure> {
    if let Some(named) = std::env::var_os("LARDER_BIN") {
        return Ok(named.into());
    }
    let (built, dir) = (target().join("debug/larder"), target().join("tested"));
    let copy = dir.join("larder");
    // A server from an earlier run may still be executing the old copy, which cannot be overwritten then.
    let _ = fs::remove_file(&copy);
    let copied = fs::create_dir_all(&dir).and_then(|()| fs::copy(&built, &copy));
    copied.map_err(|source| Failure::Io { what: format!("copy {}", built.display()), source })?;
    Ok(copy)
}

/// Returns the command that runs the tests that match a marker expression against `larder`.
fn pytest(larder: &Path, markers: &str) -> Command {
    let mut command = module("pytest");
    command.args(["-m", markers]).env("LARDER_BIN", larder);
    command
}

/// Runs the tests with real clients.
pub fn client_tests() -> Result<(), Failure> {
    let files = format!("python_files={CLIENT_TESTS}");
    let mut command = pytest(&program_under_test()?, Suite::Quick.markers());
    step("real clients", command.args(["tests/resp", "--override-ini", &files]))
}

/// Runs the tests in some folders of `tests/`, one at a time, except the slow ones.
pub fn folder_tests(folders: &[&str]) -> Result<(), Failure> {
    let paths: Vec<String> = folders.iter().map(|folder| format!("tests/{folder}")).collect();
    step(&paths.join(", "), pytest(&program_under_test()?, "not slow").args(&paths))
}

/// Runs the tests of a suite, except those of [`client_tests`]. With no `folders`, it runs them in all of `tests/`.
pub fn suite_tests(suite: Suite, folders: &[&str]) -> Result<(), Failure> {
    let larder = program_under_test()?;
    let failures = target().join("failures.log");
    fs::write(&failures, "").map_err(|source| Failure::Io { what: failures.display().to_string(), source })?;
    let select = |markers: &str| {
        let mut command = pytest(&larder, markers);
        command.args(folders.iter().map(|folder| format!("tests/{folder}")));
        command
    };
    if suite == Suite::Long {
        step_if_any("slow tests, NOT run", select("slow").args(["--collect-only", "--quiet"]))?;
    }
    let results = STAGES.map(|(name, markers, worker_count)| {
        let mut command = select(&format!("{} and {markers}", suite.markers()));
        command.arg("--durations=15").arg(format!("--list-failures={}", failures.display()));
        if suite == Suite::Quick {
            command.arg(format!("--ignore-glob=tests/resp/{CLIENT_TESTS}"));
        }
        if 1 < worker_count {
            // By default, the files with the fewest tests run last. Those are the crash tests, and one worker would idle meanwhile.
            command.arg(format!("--numprocesses={worker_count}")).args(["--dist=loadfile", "--no-loadscope-reorder"]);
        }
        step_if_any(name, &mut command)
    });
    // The output of a later step buries the failures of an earlier one.
    print!("{}", fs::read_to_string(&failures).unwrap_or_default());
    results.into_iter().collect()
}

/// Runs pytest as a step that may have no tests. Most areas have no serial ones, for example.
fn step_if_any(name: &str, pytest: &mut Command) -> Result<(), Failure> {
    step_accepting(name, pytest, |status| status.success() || status.code() == Some(NO_TESTS_STATUS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_programs_that_do_not_start_are_missing() {
        assert_eq!(missing(&["cargo", "no-such-program"]), ["no-such-program"]);
    }
}
