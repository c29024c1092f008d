//! `cargo xtask`: the chores of this repository, in Rust so that they need nothing but cargo.
//!
//! Deliberately not here: anything a user of Larder needs. The tests under `tests/` also run directly with pytest;
//! see `docs/testing.md`.

mod areas;
mod compat;
mod cycles;
mod dist;
mod edges;
mod failed;
mod imports;
mod javascript;
mod layers;
mod links;
mod lints;
mod python;
mod run;
mod rust;
mod sources;
mod step;
mod suites;
mod tidy;
mod tokens;

use std::process::ExitCode;
use step::Failure;

const HELP: &str = "\
usage: cargo xtask <chore>

  test    the quick tests of all crates but `bench`, then real clients against the server; says what it skipped;
          `test AREA` runs the quick and long tests of one area, and an unknown area lists them
  style   what the merge check runs before `test`: format, tidiness, and the lints and types of Python
  ci      what it runs after `test`: the other lints, a few seeds of the simulations, the checks of earlier releases,
          and the other tests under tests/ that are marked neither `long` nor `slow`
  long    the long suite: rustdoc, compile checks of the fuzz targets and of the server alone, the whole simulations, the
          timed tests, the tests of `bench`, and the tests marked `long`; `long AREA` runs those of one area, and the
          first three belong to `tooling`. It draws a seed, unless LARDER_SEED sets one
  lint    `style`, and the parts of `ci` and `long` that run no test
  dist    builds a release with LTO and writes what people install to target/dist: an archive, a Debian package, a
          wheel, npm packages and their checksums; `dist PROGRAM` packs that program instead
  notices prints the licence texts of the libraries in the program, which `dist` puts into every package
  tidy    crate edges, layers of folders, import cycles, importers of `compat`, headers, sizes, unfinished code, dead files, links of documents
  cycles  prints the largest import cycle of each crate; `cycles CRATE` adds the imports in it
";

/// The package `larder` has no code of its own: its program is that of `server`, under the same name.
const ALL: &str = "--workspace";
const WITHOUT: &str = "--exclude=larder";

fn main() -> ExitCode {
    let chore = std::env::args().nth(1).unwrap_or_default();
    let done = match chore.as_str() {
        "test" => std::env::args().nth(2).map_or_else(suites::test, |area| suites::test_area(&area)),
        "style" => lints::check_style(),
        "ci" => lints::check_code().and_then(|()| suites::quick()),
        "long" => suites::long(std::env::args().nth(2).as_deref()),
        "lint" => lints::check_style().and_then(|()| lints::check_code()).and_then(|()| lints::check_other_builds()),
        "tidy" => lints::check_tidiness(),
        "cycles" => print_cycles(std::env::args().nth(2).as_deref()),
        "dist" => dist::dist(std::env::args_os().nth(2).map(Into::into)),
        "notices" => dist::notices::text().map(|text| print!("{text}")),
        _ => {
            eprint!("{HELP}");
            return ExitCode::from(2);
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("cargo xtask {chore}: {failure}");
            let logs = run::Run::failures_dir();
            let runs_tests = ["test", "ci", "long"].contains(&chore.as_str());
            if runs_tests && logs.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
                eprintln!("The logs of the failed tests are in {}.", logs.display());
            }
            ExitCode::FAILURE
        }
    }
}

fn print_cycles(crate_name: Option<&str>) -> Result<(), Failure> {
    println!("{}", cycles::report(&sources::all()?, crate_name).join("\n"));
    Ok(())
}
