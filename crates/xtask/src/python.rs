//! Runs the Python tests and their linters. `docs/testing.md` describes the tests.
//!
//! The Python packages are pinned in `tests/requirements.txt` and installed in a virtual environment in Cargo's target
//! directory, not on the machine.

use crate::step::{Failure, at, root, step, target};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Programs without which the client tests cannot run.
pub const CLIENT_PROGRAMS: &[&str] = &["python3", "redis-cli", "redis-benchmark"];

/// The files in `tests/resp` that use real clients. `cargo xtask test` runs them, and `cargo xtask ci` all others.
const CLIENT_TESTS: &str = "test_clients*.py";

/// How many test files CI runs at a time. A test and its servers use a third of a core on average, so two cores have room.
const WORKERS: &str = "4";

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
    step("real clients", pytest(&program_under_test()?, "not slow").args(["tests/resp", "--override-ini", &files]))
}

/// Runs the tests in some folders of `tests/`, one at a time, except the slow ones.
pub fn folder_tests(folders: &[&str]) -> Result<(), Failure> {
    let paths: Vec<String> = folders.iter().map(|folder| format!("tests/{folder}")).collect();
    step(&paths.join(", "), pytest(&program_under_test()?, "not slow").args(&paths))
}

/// The options with which pytest runs so many files at a time.
fn workers(count: &str) -> [&str; 5] {
    // By default, the files with the fewest tests run last. Those are the crash tests, and one worker would idle meanwhile.
    ["--numprocesses", count, "--dist", "loadfile", "--no-loadscope-reorder"]
}

/// All tests except those of [`client_tests`]. pytest lists the skipped ones.
pub struct CiTests {
    larder: PathBuf,
    /// The file in which pytest lists the tests that fail.
    failures: PathBuf,
}

impl CiTests {
    /// Finds the program to test.
    pub fn new() -> Result<CiTests, Failure> {
        let failures = target().join("failures.log");
        fs::write(&failures, "").map_err(|source| Failure::Io { what: failures.display().to_string(), source })?;
        program_under_test().map(|larder| CiTests { larder, failures })
    }

    /// Prints the failed tests of all steps so far, because the output of later steps buries them.
    pub fn print_failures(&self) {
        print!("{}", fs::read_to_string(&self.failures).unwrap_or_default());
    }

    fn select(&self, markers: &str) -> Command {
        let mut command = pytest(&self.larder, &format!("not slow and {markers}"));
        command.arg(format!("--ignore-glob=tests/resp/{CLIENT_TESTS}")).arg("--durations=15");
        command.arg(format!("--list-failures={}", self.failures.display()));
        command
    }

    /// Lists the tests that CI does not run.
    pub fn list_slow(&self) -> Result<(), Failure> {
        step("slow tests, NOT run", pytest(&self.larder, "slow").args(["--collect-only", "--quiet"]))
    }

    /// Runs the serial tests that tolerate one more of their kind, and work at the lowest priority.
    pub fn run_patient(&self) -> Result<(), Failure> {
        step("patient tests", self.select("serial and patient").args(workers("2")))
    }

    /// Runs the tests that tolerate others beside them.
    pub fn run_parallel(&self) -> Result<(), Failure> {
        step("parallel tests", self.select("not serial").args(workers(WORKERS)))
    }

    /// Runs the tests that need the machine to themselves.
    pub fn run_serial(&self) -> Result<(), Failure> {
        step("serial tests", &mut self.select("serial and not patient"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_programs_that_do_not_start_are_missing() {
        assert_eq!(missing(&["cargo", "no-such-program"]), ["no-such-program"]);
    }
}
