//! Runs the linters of the web console's scripts. `tests/jslint` pins them and selects the files.

use crate::step::{Failure, at, step};
use std::process::Command;

/// Installs the locked packages, then runs ESLint and the TypeScript compiler.
pub fn lint() -> Result<(), Failure> {
    let folder = at("tests/jslint");
    let install = ["ci", "--no-audit", "--no-fund", "--ignore-scripts"];
    step("JavaScript packages", Command::new("npm").args(install).current_dir(&folder))?;
    step("JavaScript lints and types", Command::new("node").arg(folder.join("check.js")))
}
