//! `cargo xtask dist`: what people install, written to `dist` in cargo's target folder.
//!
//! | file | what it is |
//! |---|---|
//! | `larder-VERSION-ARCH-linux.tar.gz` | program, manual, completions, settings and service unit, in one folder |
//! | `larder_VERSION_ARCH.deb` | the same as a Debian package |
//! | `larder_server-VERSION-py3-none-manylinux_2_N_ARCH.whl` | the program, with a Python module and a pytest fixture |
//! | `larder-server-VERSION-linux-ARCH.tgz` | the program, with a module for Node.js |
//! | `SHA256SUMS` | the checksums of all |
//!
//! The files that are written by hand are in `packaging/`. Manual, completions and settings are what the program itself
//! prints. `tests/operations/test_install.py` installs the result.

use crate::failed::Failed;
use crate::python;
use crate::step::{Failure, at, cargo, step, target};
use std::fmt::Write;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Where the program prints a file that is installed: arguments, and the file below `/usr/share`.
const PRINTED: &[(&[&str], &str)] = &[
    (&["manual"], "man/man1/larder.1"),
    (&["completions", "bash"], "bash-completion/completions/larder"),
    (&["completions", "zsh"], "zsh/vendor-completions/_larder"),
    (&["completions", "fish"], "fish/vendor_completions.d/larder.fish"),
];

/// The names of processors for cargo, Debian and npm.
const ARCHITECTURES: &[[&str; 3]] = &[["x86_64", "amd64", "x64"], ["aarch64", "arm64", "arm64"]];

/// Packs `program`, or else a release with LTO that is built first.
pub fn dist(program: Option<PathBuf>) -> Result<(), Failure> {
    let built = if let Some(program) = program {
        program
    } else {
        step("program", &mut cargo(&["build", "--locked", "--package", "larder", "--profile=release-lto"]))?;
        target().join("release-lto/larder")
    };
    let out = target().join("dist");
    clear(&out)?;
    let version = output(Command::new(&built).arg("version"))?;
    // Without the commit: Debian orders packages by their versions, and commits have no order.
    let version = version.trim().trim_start_matches("larder ").split('+').next().unwrap_or_default();
    let [arch, debian_arch, npm_arch] = architecture();

    let tree = out.join("tree");
    install_program(&built, &tree)?;
    let stripped = tree.join("usr/bin/larder");
    let bytes = fs::read(&stripped).map_err(io(&stripped))?;
    let libc = newest_libc(&bytes);
    let archive = pack_archive(&tree, &out, &format!("larder-{version}-{arch}-linux"))?;
    let package = format!("larder_{version}_{debian_arch}.deb");
    pack_debian(&tree, &out, &package, &control(version, debian_arch, libc, bytes.len()))?;
    let mut names = vec![archive, package, pack_npm(&stripped, &out, version, npm_arch)?];
    if python::missing(&["python3"]).is_empty() {
        let wheel = format!("larder_server-{version}-py3-none-manylinux_2_{libc}_{arch}.whl");
        step(
            "wheel",
            Command::new("python3").arg(at("packaging/python/build_wheel.py")).arg(&stripped).arg(out.join(&wheel)),
        )?;
        names.push(wheel);
    } else {
        println!("SKIPPED: the wheel, because python3 is missing");
    }

    let sums = output(Command::new("sha256sum").args(names).current_dir(&out))?;
    write(&out.join("SHA256SUMS"), &sums)?;
    fs::remove_dir_all(&tree).map_err(io(&tree))?;
    print!("{}:\n{sums}", out.display());
    Ok(())
}

/// This processor's names, as in [`ARCHITECTURES`].
fn architecture() -> [&'static str; 3] {
    let arch = std::env::consts::ARCH;
    ARCHITECTURES.iter().copied().find(|names| names[0] == arch).unwrap_or([arch; 3])
}

/// Writes everything below `tree` as it lies below `/`.
fn install_program(built: &Path, tree: &Path) -> Result<(), Failure> {
    let program = tree.join("usr/bin/larder");
    create_parent(&program)?;
    step("strip", Command::new("strip").arg("-o").arg(&program).arg(built))?;
    // Not in `/usr/bin`, so that the package can be installed together with Redis and kalavara.
    for name in ["redis-server", "valkey-server", "master", "volume"] {
        let link = tree.join("usr/lib/larder").join(name);
        create_parent(&link)?;
        symlink("../../bin/larder", &link).map_err(io(&link))?;
    }
    for (arguments, path) in PRINTED {
        write(&tree.join("usr/share").join(path), &output(Command::new(&program).args(*arguments))?)?;
    }
    let sample = output(Command::new(&program).args(["config", "--sample"]))?;
    let settings: String = sample.lines().fold(String::new(), |mut text, line| {
        let line = if line.starts_with("#data-dir = ") { "data-dir = \"/var/lib/larder\"" } else { line };
        let _ = writeln!(text, "{line}");
        text
    });
    write(&tree.join("etc/larder/larder.toml"), &settings)?;
    copy(&at("packaging/larder.service"), &tree.join("usr/lib/systemd/system/larder.service"))?;
    for name in ["README.md", "CHANGELOG.md", "NOTICE"] {
        copy(&at(name), &tree.join("usr/share/doc/larder").join(name))?;
    }
    copy(&at("LICENSE"), &tree.join("usr/share/doc/larder/copyright"))
}

/// The archive has short paths, since people unpack it anywhere.
fn pack_archive(tree: &Path, out: &Path, name: &str) -> Result<String, Failure> {
    let folder = out.join(name);
    for (from, to) in [
        ("usr/bin/larder", "bin/larder"),
        ("usr/lib/larder", "lib/larder"),
        ("usr/share", "share"),
        ("etc/larder/larder.toml", "larder.toml"),
        ("usr/lib/systemd/system/larder.service", "larder.service"),
    ] {
        let to = folder.join(to);
        create_parent(&to)?;
        step(from, Command::new("cp").args(["-a", "-T"]).arg(tree.join(from)).arg(to))?;
    }
    // People who only try it get their data in the archive's folder, too.
    let settings = folder.join("larder.toml");
    let text = fs::read_to_string(&settings).map_err(io(&settings))?;
    write(&settings, &text.replace("data-dir = \"/var/lib/larder\"", "#data-dir = \"./larder-data\""))?;
    let archive = format!("{name}.tar.gz");
    pack_folder(out, name, &archive)?;
    Ok(archive)
}

/// An npm package is an archive of a folder named `package`.
fn pack_npm(program: &Path, out: &Path, version: &str, arch: &str) -> Result<String, Failure> {
    let (folder, source) = (out.join("package"), at("packaging/npm/package.json"));
    let read = fs::read(&source).and_then(|text| Ok(serde_json::from_slice::<serde_json::Value>(&text)?));
    let mut manifest = read.map_err(io(&source))?;
    (manifest["version"], manifest["cpu"]) = (version.into(), vec![arch].into());
    write(&folder.join("package.json"), &format!("{manifest:#}\n"))?;
    copy(program, &folder.join("bin/larder"))?;
    for (from, name) in
        [("packaging/npm", "index.js"), ("packaging/npm", "index.d.ts"), ("", "LICENSE"), ("", "NOTICE")]
    {
        copy(&at(from).join(name), &folder.join(name))?;
    }
    let archive = format!("larder-server-{version}-linux-{arch}.tgz");
    pack_folder(out, "package", &archive)?;
    Ok(archive)
}

/// Replaces the folder `name` in `out` with an archive of it.
fn pack_folder(out: &Path, name: &str, archive: &str) -> Result<(), Failure> {
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "-czf", archive, name]);
    step(archive, tar.current_dir(out))?;
    let folder = out.join(name);
    fs::remove_dir_all(&folder).map_err(io(&folder))
}

fn pack_debian(tree: &Path, out: &Path, package: &str, control: &str) -> Result<(), Failure> {
    let manual = tree.join("usr/share/man/man1/larder.1");
    step("manual", Command::new("gzip").args(["-9", "--no-name"]).arg(manual))?;
    write(&tree.join("DEBIAN/control"), control)?;
    write(&tree.join("DEBIAN/conffiles"), "/etc/larder/larder.toml\n")?;
    for script in ["postinst", "prerm", "postrm"] {
        copy(&at("packaging/debian").join(script), &tree.join("DEBIAN").join(script))?;
    }
    let mut build = Command::new("dpkg-deb");
    step("Debian package", build.args(["--root-owner-group", "--build"]).arg(tree).arg(package).current_dir(out))
}

fn control(version: &str, arch: &str, libc: u32, program_bytes: usize) -> String {
    format!(
        "\
Package: larder
Version: {version}
Architecture: {arch}
Maintainer: The Larder developers <larder@localhost>
Installed-Size: {}
Depends: adduser, ca-certificates, libc6 (>= 2.{libc}), libgcc-s1
Section: database
Priority: optional
Description: durable database and job queue that speaks the Redis protocol
 Any Redis client can use it, and HTTP. Every change is a record of one
 checksummed journal. Several nodes form one replicated database.
",
        program_bytes / 1024
    )
}

/// The newest version `2.N` of the C library whose functions a program names.
fn newest_libc(program: &[u8]) -> u32 {
    const MARK: &[u8] = b"GLIBC_2.";
    let number = |rest: &[u8]| {
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        std::str::from_utf8(&rest[..digits]).ok()?.parse().ok()
    };
    let marks = program.windows(MARK.len()).enumerate().filter(|(_, window)| *window == MARK);
    marks.filter_map(|(at, _)| number(&program[at + MARK.len()..])).max().unwrap_or_default()
}

fn output(command: &mut Command) -> Result<String, Failure> {
    let what = format!("{command:?}");
    let ran = command.output().map_err(|source| Failure::Io { what: what.clone(), source })?;
    if !ran.status.success() {
        return Err(Failure::Steps(vec![Failed::step(&what, ran.status, command)]));
    }
    Ok(String::from_utf8_lossy(&ran.stdout).into_owned())
}

fn io(path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
    let what = path.display().to_string();
    move |source| Failure::Io { what, source }
}

fn clear(folder: &PathBuf) -> Result<(), Failure> {
    if folder.exists() {
        fs::remove_dir_all(folder).map_err(io(folder))?;
    }
    fs::create_dir_all(folder).map_err(io(folder))
}

fn create_parent(path: &Path) -> Result<(), Failure> {
    path.parent().map_or(Ok(()), |folder| fs::create_dir_all(folder).map_err(io(folder)))
}

fn write(path: &Path, text: &str) -> Result<(), Failure> {
    create_parent(path)?;
    fs::write(path, text).map_err(io(path))?;
    // Whatever the umask here says: others must be able to read it where it is installed.
    fs::set_permissions(path, fs::Permissions::from_mode(0o644)).map_err(io(path))
}

fn copy(from: &Path, to: &Path) -> Result<(), Failure> {
    create_parent(to)?;
    fs::copy(from, to).map(drop).map_err(io(from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_needs_the_newest_c_library_that_its_program_names() {
        assert_eq!(newest_libc(b"..GLIBC_2.4\0GLIBC_2.35\0GLIBC_2.17\0GLIBC_PRIVATE"), 35);
        assert_eq!(newest_libc(b"no library"), 0);
    }
}
