//! The operations on files that all kinds of packages need.

use crate::failed::Failed;
use crate::step::{Failure, step};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

/// Runs a program, and returns what it prints.
pub fn output(command: &mut Command) -> Result<String, Failure> {
    let what = format!("{command:?}");
    let ran = command.output().map_err(|source| Failure::Io { what: what.clone(), source })?;
    if !ran.status.success() {
        return Err(Failure::Steps(vec![Failed::step(&what, ran.status, command)]));
    }
    Ok(String::from_utf8_lossy(&ran.stdout).into_owned())
}

/// Turns an error of the operating system into a failure that names `path`.
pub fn io(path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
    let what = path.display().to_string();
    move |source| Failure::Io { what, source }
}

/// Makes `folder` an empty folder.
pub fn clear(folder: &Path) -> Result<(), Failure> {
    if folder.exists() {
        fs::remove_dir_all(folder).map_err(io(folder))?;
    }
    fs::create_dir_all(folder).map_err(io(folder))
}

/// Creates the folder of `path`.
pub fn create_parent(path: &Path) -> Result<(), Failure> {
    path.parent().map_or(Ok(()), |folder| fs::create_dir_all(folder).map_err(io(folder)))
}

/// Writes a file that everyone can read.
pub fn write(path: &Path, text: &str) -> Result<(), Failure> {
    create_parent(path)?;
    fs::write(path, text).map_err(io(path))?;
    // Whatever the umask here says: others must be able to read it where it is installed.
    fs::set_permissions(path, fs::Permissions::from_mode(0o644)).map_err(io(path))
}

/// Copies a file with its permissions.
pub fn copy(from: &Path, to: &Path) -> Result<(), Failure> {
    create_parent(to)?;
    fs::copy(from, to).map(drop).map_err(io(from))
}

/// Replaces the folder `name` in `out` with an archive of it.
pub fn pack_folder(out: &Path, name: &str, archive: &str) -> Result<(), Failure> {
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "-czf", archive, name]);
    step(archive, tar.current_dir(out))?;
    let folder = out.join(name);
    fs::remove_dir_all(&folder).map_err(io(&folder))
}
