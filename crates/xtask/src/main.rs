//! `cargo xtask`: the chores of this repository, in Rust so that they need nothing but cargo.
//!
//! Deliberately not here: anything a user of Larder needs. The tests under `tests/` also run directly with pytest;
//! see `docs/testing.md`.

mod areas;
mod cycles;
mod dist;
mod edges;
mod imports;
mod javascript;
mod layers;
mod links;
mod python;
mod sources;
mod step;
mod tidy;
mod tokens;

use std::process::ExitCode;
use std::thread;
use step::{Failure, cargo, step, step_in_idle_time};

const HELP: &str = "\
usage: cargo xtask <chore>

  test    the tests of all crates but `bench`, then real clients against the server; says what it skipped;
          `test AREA` runs the Rust and Python tests of one area, and an unknown area lists them
  ci      what CI runs after `test`: the long simulations, the tests of `bench`, format, lints, tidiness,
          documentation, licences, a check of fuzz/, and all other tests under tests/ that are not marked `slow`
  lint    the part of `ci` that runs no test
  dist    builds a release with LTO and writes what people install to target/dist: an archive, a Debian package, a
          wheel, an npm package and their checksums; `dist PROGRAM` packs that program instead
  tidy    crate edges, layers of folders, import cycles, headers, sizes, unfinished code, dead files, links of documents
  cycles  prints the largest import cycle of each crate that `tidy` limits; `cycles CRATE` adds the imports in it
";

/// The package `larder` has no code of its own: its program is that of `server`, under the same name.
const ALL: &str = "--workspace";
const WITHOUT: &str = "--exclude=larder";

/// Runs the unit and integration tests of all crates but `bench`. It includes `larder` for its features; see `areas.rs`.
const RUST_TESTS: &[&str] = &["test", ALL, "--exclude=bench", "--tests"];

/// Parts of the names of the simulations and randomized tests that take longest. `ci` runs them, and `test` all others. These
/// wait for no real time, so they can run at the lowest priority.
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
    "while_commands_change_them",
    "while_commands_run",
];
/// The same for those that wait for real elections and leases.
const TIMED_SIMULATIONS: &[&str] = &["at_any_step", "many_of_its_clients_wait"];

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
This takes three steps. On two cores they need about ten minutes the first time, and about two from then on.
  1. Cargo compiles the server and the tests. The first time, it downloads what they depend on.
  2. The tests of all crates but `bench` run.
  3. {clients}."
    )
}

fn main() -> ExitCode {
    let chore = std::env::args().nth(1).unwrap_or_default();
    let done = match chore.as_str() {
        "test" => std::env::args().nth(2).map_or_else(test, |area| areas::test(&area)),
        "ci" => ci(),
        "lint" => lint(),
        "tidy" => tidy_step(),
        "cycles" => print_cycles(std::env::args().nth(2).as_deref()),
        "dist" => dist::dist(std::env::args_os().nth(2).map(Into::into)),
        _ => {
            eprint!("{HELP}");
            return ExitCode::from(2);
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("cargo xtask {chore}: {failure}");
            ExitCode::FAILURE
        }
    }
}

/// Everything a change must pass that any machine with cargo can run, and the clients where their programs exist.
fn test() -> Result<(), Failure> {
    let missing = python::missing(python::CLIENT_PROGRAMS);
    println!("{}", test_plan(&missing));
    step("build", cargo(RUST_TESTS).arg("--no-run"))?;
    areas::build_server()?;
    let skipped = SIMULATIONS.iter().chain(TIMED_SIMULATIONS).flat_map(|name| ["--skip", name]);
    step("tests of all crates", cargo(RUST_TESTS).arg("--").args(skipped))?;
    println!(
        "SKIPPED: the long simulations; `cargo xtask test` runs them in the areas storage, commands, cluster and shards"
    );
    println!("SKIPPED: the tests of `bench`; `cargo xtask test tooling` runs them");
    if !missing.is_empty() {
        println!("SKIPPED: the tests with real clients, because these programs are missing: {}", missing.join(", "));
        return Ok(());
    }
    python::prepare()?;
    python::client_tests()
}

/// What only CI adds to `test`, which ran before and built the server and the tests.
///
/// ```text
/// timed simulations ─► patient tests ─► parallel tests ─┬─► other serial tests
/// lints ─► other simulations, at the lowest priority ───┘
/// ```
/// The first line mostly waits, and the second one only computes. A failure in one of these steps does not prevent the others,
/// so that one run shows all failures.
fn ci() -> Result<(), Failure> {
    step("tests of bench", &mut cargo(&["test", areas::FEATURES, "--package=bench"]))?;
    step("examples in comments", &mut cargo(&["test", ALL, WITHOUT, "--doc"]))?;
    python::prepare()?;
    let tests = python::CiTests::new()?;
    let shared = thread::scope(|scope| {
        let computed = scope.spawn(|| {
            // The lints come first, because they lock the build directory, which the tests of the installation need later.
            let linted = step_in_idle_time("lint", &cargo(&["xtask", "lint"]));
            linted.and(step_in_idle_time("simulations", cargo(RUST_TESTS).arg("--").args(SIMULATIONS)))
        });
        let timed = step("timed simulations", cargo(RUST_TESTS).arg("--").args(TIMED_SIMULATIONS));
        let waited = timed.and(tests.list_slow()).and(tests.run_patient()).and(tests.run_parallel());
        waited.and(computed.join().expect("a step returns its failure"))
    });
    let serial = tests.run_serial();
    tests.print_failures();
    shared.and(serial)
}

/// The checks that run no test.
fn lint() -> Result<(), Failure> {
    step("format", &mut cargo(&["fmt", "--all", "--check"]))?;
    let clippy = ["clippy", ALL, WITHOUT, "--all-targets", "--", "-D", "warnings"];
    step("lints", &mut cargo(&clippy))?;
    // What is shipped is built alone: with no features but those that it asks for itself.
    step("server alone", &mut cargo(&["check", "--package", "larder"]))?;
    check_fuzz_targets()?;
    tidy_step()?;
    let mut doc = cargo(&["doc", ALL, WITHOUT, "--no-deps", "--document-private-items"]);
    step("documentation", doc.env("RUSTDOCFLAGS", "-D warnings"))?;
    // The advisories would need a database from elsewhere.
    step("dependencies", &mut cargo(&["deny", "check", "bans", "licenses", "sources"]))?;
    javascript::lint()?;
    python::prepare()?;
    python::lint()
}

/// Type-checks `fuzz/`, which is a workspace of its own, with the stable compiler.
fn check_fuzz_targets() -> Result<(), Failure> {
    let mut check = cargo(&["check", "--manifest-path", "fuzz/Cargo.toml"]);
    // A check links nothing. Naming a prebuilt libFuzzer saves compiling it, which would need a C++ compiler.
    step("fuzz targets", check.env("CUSTOM_LIBFUZZER_PATH", "unused/libfuzzer.a"))
}

fn print_cycles(crate_name: Option<&str>) -> Result<(), Failure> {
    println!("{}", cycles::report(&sources::all()?, crate_name).join("\n"));
    Ok(())
}

fn tidy_step() -> Result<(), Failure> {
    let problems = tidy::problems()?;
    for problem in &problems {
        eprintln!("untidy: {problem}");
    }
    if problems.is_empty() { Ok(()) } else { Err(Failure::Untidy { count: problems.len() }) }
}
