//! The checks that run no test.

use crate::failed::Failed;
use crate::step::{Failure, all, cargo, step};
use crate::{ALL, WITHOUT, javascript, python, tidy};

/// Runs the checks that compile nothing, and so fail within seconds.
pub fn check_style() -> Result<(), Failure> {
    step("format", &mut cargo(&["fmt", "--all", "--check"]))?;
    check_tidiness()?;
    python::prepare()?;
    python::lint()
}

/// Runs Clippy, and checks the dependencies and the JavaScript.
pub fn check_code() -> Result<(), Failure> {
    step("lints", &mut cargo(&["clippy", ALL, WITHOUT, "--all-targets", "--", "-D", "warnings"]))?;
    // The advisories would need a database from elsewhere.
    step("dependencies", &mut cargo(&["deny", "check", "bans", "licenses", "sources"]))?;
    javascript::lint()
}

/// Runs the compiler passes that take minutes and rarely fail. A failed one does not prevent the others.
pub fn check_other_builds() -> Result<(), Failure> {
    all([check_server_alone(), check_fuzz_targets(), check_documentation()])
}

/// What is shipped is built alone: with no features but those that it asks for itself.
fn check_server_alone() -> Result<(), Failure> {
    step("server alone", &mut cargo(&["check", "--package", "larder"]))
}

fn check_documentation() -> Result<(), Failure> {
    let mut doc = cargo(&["doc", ALL, WITHOUT, "--no-deps", "--document-private-items"]);
    step("documentation", doc.env("RUSTDOCFLAGS", "-D warnings"))
}

/// Type-checks `fuzz/`, which is a workspace of its own, with the stable compiler.
fn check_fuzz_targets() -> Result<(), Failure> {
    let mut check = cargo(&["check", "--manifest-path", "fuzz/Cargo.toml"]);
    // A check links nothing. Naming a prebuilt libFuzzer saves compiling it, which would need a C++ compiler.
    step("fuzz targets", check.env("CUSTOM_LIBFUZZER_PATH", "unused/libfuzzer.a"))
}

/// Prints each place that breaks a rule of the repository, and fails if there is one.
pub fn check_tidiness() -> Result<(), Failure> {
    let problems = tidy::problems()?;
    for problem in &problems {
        eprintln!("untidy: {problem}");
    }
    if problems.is_empty() {
        return Ok(());
    }
    let what = format!("step `tidy`: {} untidy places", problems.len());
    Err(Failure::Steps(vec![Failed::new(what, &cargo(&["xtask", "tidy"]))]))
}
