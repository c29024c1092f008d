//! Sets `BUILD_VERSION` to the package's version, followed by `+COMMIT` if the source is a Git checkout.
//!
//! Only this crate has it, because a commit rebuilds every crate that does, and all that depend on them.

use std::path::Path;
use std::process::Command;

/// The root of the workspace, from this package.
const ROOT: &str = "../..";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let suffix = commit().map_or_default(|commit| format!("+{commit}"));
    println!("cargo::rustc-env=BUILD_VERSION={}{suffix}", env!("CARGO_PKG_VERSION"));
}

/// The commit that is checked out. Asks cargo to run this script again when that changes.
fn commit() -> Option<String> {
    // An archive may have been unpacked into the root of another repository.
    git(&["ls-files", "--error-unmatch", "crates/server/Cargo.toml"])?;
    for name in [Some("HEAD".to_owned()), git(&["symbolic-ref", "--quiet", "HEAD"])].into_iter().flatten() {
        let path = Path::new(ROOT).join(git(&["rev-parse", "--git-path", &name])?);
        // A packed branch has no file until its next commit, and cargo would take a missing file for a change.
        let watched = path.ancestors().find(|path| path.exists())?;
        println!("cargo::rerun-if-changed={}", watched.display());
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

/// The output of `git`, if it succeeds. `--git-dir` keeps it from finding a repository above the workspace.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(["-C", ROOT, "--git-dir", ".git"]).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
