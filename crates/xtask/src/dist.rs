//! `cargo xtask dist`: what people install, written to `dist` in cargo's target folder.
//!
//! | file | what it is |
//! |---|---|
//! | `larder-VERSION-ARCH-linux.tar.gz` | program, manual, completions, settings and service unit, in one folder |
//! | `larder_VERSION_ARCH.deb` | the same as a Debian package |
//! | `larder_server-VERSION-py3-none-manylinux_2_N_ARCH.whl` | the program, with a Python module and a pytest fixture |
//! | `larder-server-VERSION-linux-ARCH.tgz` | the program, with a module for Node.js |
//! | `npm/*.tgz` | the same as two packages, for a registry |
//! | `SHA256SUMS` | the checksums of all |
//!
//! The files that are written by hand are in `packaging/`. Manual, completions and settings are what the program itself
//! prints. `tests/operations/test_install.py` installs the result.

mod files;
mod libc;
pub mod notices;
mod npm;

use crate::python;
use crate::step::{Failure, at, cargo, step, target};
use files::{clear, copy, create_parent, io, output, pack_folder, write};
use std::fmt::Write;
use std::fs;
use std::os::unix::fs::symlink;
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
    let libc = libc::check(&bytes)?;
    let notices = tree.join("usr/share/doc/larder").join(notices::FILE_NAME);
    write(&notices, &notices::text()?)?;
    let licences = [at("LICENSE"), at("NOTICE"), notices];
    let archive = pack_archive(&tree, &out, &format!("larder-{version}-{arch}-linux"))?;
    let package = format!("larder_{version}_{debian_arch}.deb");
    pack_debian(&tree, &out, &package, &control(version, debian_arch, libc, bytes.len()))?;
    let mut names = vec![archive, package];
    names.extend(npm::pack(&stripped, &licences, &out, version, npm_arch)?);
    if python::missing(&["python3"]).is_empty() {
        let wheel = format!("larder_server-{version}-py3-none-manylinux_2_{libc}_{arch}.whl");
        let mut build = Command::new("python3");
        build.arg(at("packaging/python/build_wheel.py")).arg(&stripped).arg(out.join(&wheel)).args(&licences);
        step("wheel", &mut build)?;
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
