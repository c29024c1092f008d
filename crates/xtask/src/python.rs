//! Runs the Python tests and their linters. `docs/testing.md` describes the tests.
//!
//! The Python packages are pinned in `tests/requirements.txt` and installed in a virtual environment in Cargo's target
//! directory, not on the machine.

use crate::failed::Failed;
use crate::run::Run;
use crate::step::{Ending, Failure, all, at, root, step, step_with, target};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Programs without which the client tests cannot run.
pub const CLIENT_PROGRAMS: &[&str] = &["python3", "redis-cli", "redis-benchmark"];

/// The files that use real clients. `cargo xtask test` runs their quick tests.
const CLIENT_TESTS: &str = "tests/resp/test_clients*.py";

/// The exit status of pytest if no test is selected.
const NO_TESTS_STATUS: i32 = 5;

/// A part of the tests that are not marked `slow`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suite {
    /// The tests with real clients, which `cargo xtask test` runs.
    Clients,
    /// The other tests of the merge check.
    Quick,
    /// All others.
    Long,
}

/// One run of pytest.
struct Stage {
    name: &'static str,
    /// The markers that its tests have, or lack after `not`.
    markers: &'static [&'static str],
    /// How many files run at a time.
    worker_count: u8,
}

/// A test and its servers use a third of a core on average, so two cores have room for four.
const STAGES: &[Stage] = &[
    Stage { name: "parallel tests", markers: &["not serial"], worker_count: 4 },
    Stage { name: "patient tests", markers: &["serial", "patient"], worker_count: 2 },
    Stage { name: "serial tests", markers: &["serial", "not patient"], worker_count: 1 },
];

impl Suite {
    fn stages(self) -> &'static [Stage] {
        match self {
            Suite::Clients => &[Stage { name: "real clients", markers: &[], worker_count: 1 }],
            Suite::Quick | Suite::Long => STAGES,
        }
    }

    /// Returns the arguments with which pytest selects the tests of a stage.
    fn selection(self, stage: &Stage) -> Vec<String> {
        let own = ["not slow", if self == Suite::Long { "long" } else { "not long" }];
        let mut arguments = vec!["-m".to_owned(), [&own, stage.markers].concat().join(" and ")];
        match self {
            Suite::Clients => arguments.push(format!("--override-ini=python_files={CLIENT_TESTS}")),
            Suite::Quick => arguments.push(format!("--ignore-glob={CLIENT_TESTS}")),
            Suite::Long => {}
        }
        arguments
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
    mypy.args(["--strict", "--exclude", "/test_", "tests/harness", "tests/applications/day"]);
    mypy.args(["examples/shop", "packaging/python", "--cache-dir"]);
    mypy.arg(target().join("mypy"));
    step("Python types", &mut mypy)
}

/// Returns the program that `LARDER_BIN` names, or else the debug build.
fn built_program() -> PathBuf {
    std::env::var_os("LARDER_BIN").map_or_else(|| target().join("debug/larder"), PathBuf::from)
}

/// As [`built_program`], but with a copy of the debug build. The test of `cargo install` replaces the
/// original while other tests run.
fn program_under_test() -> Result<PathBuf, Failure> {
    let built = built_program();
    if std::env::var_os("LARDER_BIN").is_some() {
        return Ok(built);
    }
    let dir = target().join("tested");
    let copy = dir.join("larder");
    // A server from an earlier run may still be executing the old copy, which cannot be overwritten then.
    let _ = fs::remove_file(&copy);
    let copied = fs::create_dir_all(&dir).and_then(|()| fs::copy(&built, &copy));
    copied.map_err(|source| Failure::Io { what: format!("copy {}", built.display()), source })?;
    Ok(copy)
}

/// Returns the command that runs tests against `larder`.
fn pytest(run: &Run, larder: &Path) -> Command {
    let mut command = module("pytest");
    command.env("LARDER_BIN", larder).envs(run.variables());
    command
}

/// Whether a step passes if it selects no test. Most areas have no serial tests, for example.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfEmpty {
    Pass,
    Fail,
}

/// Runs pytest with `arguments` as a step, and reads which tests have failed.
fn test_step(run: &Run, larder: &Path, name: &str, arguments: &[String], if_empty: IfEmpty) -> Result<(), Failure> {
    let failures_dir = Run::failures_dir();
    let failed_test = |line: &str| {
        let (id, reason) = line.split_once('\t').unwrap_or((line, ""));
        Failed::new(format!("{id}: {reason}"), pytest(run, &built_program()).arg(id))
    };
    let mut command = pytest(run, larder);
    // As an argument of its own, the folder would count as a path with tests.
    command.args(arguments).arg(format!("--failures-dir={}", failures_dir.display()));
    step_with(name, &mut command, |command| {
        let status = command.status()?;
        if status.success() || (if_empty == IfEmpty::Pass && status.code() == Some(NO_TESTS_STATUS)) {
            return Ok(Ending::Passed);
        }
        // If pytest itself has failed, there is no list.
        let list = failures_dir.join("failed.tsv");
        let lines = fs::read_to_string(&list).unwrap_or_default();
        let _ = fs::remove_file(list);
        Ok(Ending::Failed(status, lines.lines().map(failed_test).collect()))
    })
}

fn paths(folders: &[&str]) -> Vec<String> {
    folders.iter().map(|folder| format!("tests/{folder}")).collect()
}

/// Runs the tests in some folders of `tests/`, one at a time, except the slow ones.
pub fn folder_tests(run: &Run, folders: &[&str]) -> Result<(), Failure> {
    let arguments = [paths(folders), vec!["-m".to_owned(), "not slow".to_owned()]].concat();
    test_step(run, &program_under_test()?, &paths(folders).join(", "), &arguments, IfEmpty::Fail)
}

/// Runs all stages of a suite, also after one has failed. With no `folders`, it runs them in all of `tests/`.
pub fn suite_tests(run: &Run, suite: Suite, folders: &[&str]) -> Result<(), Failure> {
    let larder = program_under_test()?;
    if suite == Suite::Long {
        let listing = ["-m", "slow", "--collect-only", "--quiet"].map(str::to_owned);
        test_step(run, &larder, "slow tests, NOT run", &[paths(folders), listing.into()].concat(), IfEmpty::Pass)?;
    }
    all(suite.stages().iter().map(|stage| {
        let mut arguments = [paths(folders), suite.selection(stage), vec!["--durations=15".to_owned()]].concat();
        if 1 < stage.worker_count {
            arguments.push(format!("--numprocesses={}", stage.worker_count));
            // By default, the files with the fewest tests run last. Those are the crash tests, and one worker would idle meanwhile.
            arguments.extend(["--dist=loadfile", "--no-loadscope-reorder"].map(str::to_owned));
        }
        let if_empty = if suite == Suite::Clients { IfEmpty::Fail } else { IfEmpty::Pass };
        test_step(run, &larder, stage.name, &arguments, if_empty)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_programs_that_do_not_start_are_missing() {
        assert_eq!(missing(&["cargo", "no-such-program"]), ["no-such-program"]);
    }

    /// Whether pytest selects a test that has these markers.
    fn selects(arguments: &[String], markers: &[&str], uses_clients: bool) -> bool {
        let [flag, expression, files @ ..] = arguments else { panic!("no markers in {arguments:?}") };
        assert_eq!(flag, "-m");
        let holds =
            |term: &str| term.strip_prefix("not ").map_or(markers.contains(&term), |not| !markers.contains(&not));
        let has_file = |option: &String| match option.strip_suffix(CLIENT_TESTS) {
            Some("--override-ini=python_files=") => uses_clients,
            Some("--ignore-glob=") => !uses_clients,
            _ => panic!("unknown option {option}"),
        };
        expression.split(" and ").all(holds) && files.iter().all(has_file)
    }

    #[test]
    fn every_test_is_in_one_stage_of_the_merge_check_or_the_long_suite_unless_it_is_slow() {
        let ini = fs::read_to_string(at("pytest.ini")).expect("the repository can be read");
        let (_, declared) = ini.split_once("\nmarkers =\n").expect("the markers come last");
        let declared: Vec<&str> = declared.lines().filter_map(|line| Some(line.trim().split_once(':')?.0)).collect();
        assert!(declared.contains(&"long") && declared.contains(&"slow"), "{declared:?}");
        for bits in 0..1 << declared.len() {
            let markers: Vec<&str> =
                (0..declared.len()).filter(|at| bits >> at & 1 == 1).map(|at| declared[at]).collect();
            for uses_clients in [false, true] {
                let stage_count = |suite: Suite| {
                    suite
                        .stages()
                        .iter()
                        .filter(|stage| selects(&suite.selection(stage), &markers, uses_clients))
                        .count()
                };
                let found = (stage_count(Suite::Clients) + stage_count(Suite::Quick), stage_count(Suite::Long));
                let wanted = match (markers.contains(&"slow"), markers.contains(&"long")) {
                    (true, _) => (0, 0),
                    (false, true) => (0, 1),
                    (false, false) => (1, 0),
                };
                assert_eq!(found, wanted, "{markers:?}, with real clients: {uses_clients}");
            }
        }
    }
}
