//! Divides the tests between the merge check and the long suite. `docs/testing.md` gives the rule.
//!
//! Invariants: a test that [`test()`] and [`quick`] leave out runs in [`long`], unless it is marked `slow`. The steps run one after the
//! other, so the compiler takes no CPU time from a test.

use crate::areas::{self, Area, FEATURES};
use crate::python::{self, Suite};
use crate::run::Run;
use crate::step::{Failure, all, cargo, step};
use crate::{ALL, lints, rust};
use std::process::Command;

/// Parts of the names of the simulations and randomized tests that take longest.
const SIMULATIONS: &[&str] = &[
    "a_queue_whose_bodies_come_and_go",
    "a_replayed_journal_gives",
    "a_segment_goes_only_when",
    "aborts::",
    "clients_are_told_the_truth",
    "damage::after_a_kill",
    "every_planted_bug",
    "keeps_every_acknowledged_write",
    "paged_collections_reply",
    "splits_lose_nothing",
    "undo_costs::long::",
    "while_commands_change_them",
    "while_commands_run",
];
/// Those of [`SIMULATIONS`] that read the number of their seeds from `LARDER_SEEDS`.
const SEEDED_SIMULATIONS: &[&str] = &["clients_are_told_the_truth_while", "splits_lose_nothing"];
/// That number in the merge check. The simulation of splits needs so many to meet each of its events.
const QUICK_SEED_COUNT: &str = "30";
/// The tests of the in-process cluster, which wait for real elections and leases.
const CLUSTER_ROUNDS: &[&str] = &["a_round_detects_each", "at_any_step", "many_of_its_clients_wait"];
/// Other tests that bound wall time.
const TIMED_TESTS: &[&str] = &["is_read_in_no_time", "nobody_leads_does_not_wait"];
/// Lets a test that bounds time run alone.
const ALONE: &str = "--test-threads=1";

/// A step of the long suite.
struct LongStep {
    name: &'static str,
    /// Parts of the names of its tests.
    tests: &'static [&'static [&'static str]],
    /// Options for the programs of tests.
    options: &'static [&'static str],
}

/// The merge check skips exactly the tests of these steps.
const LONG_STEPS: &[LongStep] = &[
    LongStep { name: "simulations", tests: &[SIMULATIONS], options: &[] },
    LongStep { name: "timed tests", tests: &[CLUSTER_ROUNDS, TIMED_TESTS], options: &[ALONE] },
];

/// Returns the command that runs the unit and integration tests of some crates, or else of all but `bench`.
fn rust_tests(crates: Option<&[&str]>) -> Command {
    let mut command = cargo_test(crates);
    command.arg("--tests");
    command
}

/// All steps select their crates here. Another selection could change the features, and compile the crates again.
fn cargo_test(crates: Option<&[&str]>) -> Command {
    let mut command = cargo(&["test", "--no-fail-fast"]);
    match crates {
        Some(crates) => command.args(areas::packages(crates)),
        None => command.args([ALL, "--exclude=bench"]),
    };
    command
}

/// Builds `debug/larder` from the same compiled crates as the tests, unless `LARDER_BIN` names another program.
fn build_server() -> Result<(), Failure> {
    if std::env::var_os("LARDER_BIN").is_some() {
        return Ok(());
    }
    // There are no examples. Asking for them adds the features of the development dependencies.
    step("server", &mut cargo(&["build", FEATURES, "--bins", "--examples"]))
}

/// What `test` will do and how long that takes. It is printed first, because much of that time passes without a word.
fn test_plan(missing: &[&str]) -> String {
    let clients = if missing.is_empty() {
        "redis-cli, redis-benchmark, redis-py and node's `redis` use the server, as far as they are installed"
            .to_owned()
    } else {
        format!("SKIPPED: real clients would use the server, but these programs are missing: {}", missing.join(", "))
    };
    format!(
        "\
This takes three steps. On two cores they need about 20 minutes the first time, and about six from then on.
  1. Cargo compiles the server and the tests. The first time, it downloads what they depend on.
  2. The tests of all crates but `bench` run.
  3. {clients}."
    )
}

/// Runs the quick tests that need only cargo, and the clients whose programs exist.
pub fn test() -> Result<(), Failure> {
    let run = Run::with_fixed_seed()?;
    let missing = python::missing(python::CLIENT_PROGRAMS);
    println!("{}", test_plan(&missing));
    step("build", rust_tests(None).arg("--no-run"))?;
    build_server()?;
    let skipped = LONG_STEPS.iter().flat_map(|step| step.tests.concat()).flat_map(|name| ["--skip", name]);
    rust::test_step(&run, "tests of all crates", rust_tests(None).arg("--").args(skipped))?;
    println!("SKIPPED: the long simulations, the timed tests and the tests of `bench`; `cargo xtask long` runs them");
    if !missing.is_empty() {
        println!("SKIPPED: the tests with real clients, because these programs are missing: {}", missing.join(", "));
        return Ok(());
    }
    python::prepare()?;
    python::suite_tests(&run, Suite::Clients, &[])
}

/// Runs the quick and the long tests of the area `name`.
pub fn test_area(name: &str) -> Result<(), Failure> {
    let area = areas::find(name)?;
    let run = Run::with_fixed_seed()?;
    if !area.crates.is_empty() {
        rust::test_step(&run, &format!("tests of {}", area.crates.join(", ")), &mut cargo_test(Some(area.crates)))?;
    }
    if area.folders.is_empty() {
        return Ok(());
    }
    build_server()?;
    python::prepare()?;
    python::folder_tests(&run, area.folders)
}

/// Runs the tests that the merge check adds to [`test()`].
pub fn quick() -> Result<(), Failure> {
    let run = Run::with_fixed_seed()?;
    rust::test_step(&run, "examples in comments", cargo_test(None).arg("--doc"))?;
    let mut seeded = rust_tests(None);
    seeded.arg("--").args(SEEDED_SIMULATIONS).env("LARDER_SEEDS", QUICK_SEED_COUNT);
    rust::test_step(&run, "simulations", &mut seeded)?;
    python_tests(&run, Suite::Quick, &[])
}

/// Runs the long suite, or its part in one area. A failed step does not prevent the others, so one run shows all failures.
pub fn long(area: Option<&str>) -> Result<(), Failure> {
    let area = area.map(areas::find).transpose()?;
    let run = Run::with_new_seed()?;
    let builds = if area.is_none_or(Area::has_other_builds) { lints::check_other_builds() } else { Ok(()) };
    let rust = all([builds, long_rust_tests(&run, area.map(|area| area.crates))]);
    match area.map(|area| area.folders) {
        Some([]) => rust,
        folders => all([rust, python_tests(&run, Suite::Long, folders.unwrap_or_default())]),
    }
}

fn long_rust_tests(run: &Run, crates: Option<&[&str]>) -> Result<(), Failure> {
    let includes = |name| crates.is_none_or(|crates| crates.contains(&name));
    let mut results = Vec::new();
    if includes("bench") {
        results.push(rust::test_step(run, "tests of bench", &mut cargo_test(Some(&["bench"]))));
    }
    if crates.is_none_or(|crates| !crates.is_empty()) {
        for LongStep { name, tests, options } in LONG_STEPS {
            results.push(rust::test_step(run, name, rust_tests(crates).arg("--").args(tests.concat()).args(*options)));
        }
    }
    all(results)
}

fn python_tests(run: &Run, suite: Suite, folders: &[&str]) -> Result<(), Failure> {
    build_server()?;
    python::prepare()?;
    python::suite_tests(run, suite, folders)
}
