//! The npm packages.
//!
//! | file | package | contents |
//! |---|---|---|
//! | `larder-server-VERSION-linux-ARCH.tgz` | `larder-server` | the module and the program, to install from the file |
//! | `npm/larder-server-VERSION.tgz` | `larder-server` | the module, for a registry |
//! | `npm/larder-server-linux-ARCH-VERSION.tgz` | `larder-server-linux-ARCH` | the program, for a registry |
//!
//! A registry has one file for each name and version. So there, the module has the program for each processor as an optional
//! dependency, and npm installs the one that fits. The first package is marked private, which keeps npm from publishing it.

use super::files::{copy, create_parent, io, pack_folder, write};
use crate::step::{Failure, at};
use serde_json::{Map, Value, json};
use std::fs;
use std::path::{Path, PathBuf};

/// The processors that a release has packages for, as npm names them.
const RELEASED: [&str; 2] = ["arm64", "x64"];

/// A file, and its path in the package.
type Member = (PathBuf, String);

/// Writes the packages below `out`, and returns their paths from there. Each has the files `licences`.
pub fn pack(
    program: &Path,
    licences: &[PathBuf],
    out: &Path,
    version: &str,
    arch: &str,
) -> Result<Vec<String>, Failure> {
    let source = at("packaging/npm/package.json");
    let read = fs::read(&source).and_then(|text| Ok(serde_json::from_slice::<Value>(&text)?));
    let mut manifest = read.map_err(io(&source))?;
    manifest["version"] = version.into();

    let own = |name: &str| (at("packaging/npm").join(name), name.to_owned());
    let [module, types, launcher] = ["index.js", "index.d.ts", "larder.sh"].map(own);
    let program = (program.to_owned(), "bin/larder".to_owned());
    let pack_one = |archive: String, manifest: Value, members: &[&Member]| {
        let folder = out.join("package");
        write(&folder.join("package.json"), &format!("{manifest:#}\n"))?;
        for (path, name) in members {
            copy(path, &folder.join(name))?;
        }
        for path in licences {
            copy(path, &folder.join(path.file_name().unwrap_or_default()))?;
        }
        create_parent(&out.join(&archive))?;
        pack_folder(out, "package", &archive).map(|()| archive)
    };
    let whole = format!("larder-server-{version}-linux-{arch}.tgz");
    Ok(vec![
        pack_one(whole, whole_manifest(&manifest, arch), &[&module, &types, &program])?,
        pack_one(
            format!("npm/larder-server-{version}.tgz"),
            module_manifest(&manifest),
            &[&module, &types, &launcher],
        )?,
        pack_one(format!("npm/{}-{version}.tgz", program_name(arch)), program_manifest(&manifest, arch), &[&program])?,
    ])
}

fn program_name(arch: &str) -> String {
    format!("larder-server-linux-{arch}")
}

fn whole_manifest(common: &Value, arch: &str) -> Value {
    let mut manifest = common.clone();
    manifest["cpu"] = json!([arch]);
    manifest["private"] = true.into();
    manifest
}

/// It is the same on every processor.
fn module_manifest(common: &Value) -> Value {
    let programs: Map<_, _> = RELEASED.iter().map(|arch| (program_name(arch), common["version"].clone())).collect();
    let mut manifest = common.clone();
    manifest["bin"]["larder"] = "larder.sh".into();
    manifest["optionalDependencies"] = programs.into();
    manifest
}

fn program_manifest(common: &Value, arch: &str) -> Value {
    json!({
        "name": program_name(arch),
        "version": common["version"],
        "description": format!("The binary of larder-server for Linux on {arch}"),
        "license": common["license"],
        "os": common["os"],
        "libc": common["libc"],
        "cpu": [arch],
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dist::files::{clear, output};
    use crate::step::root;
    use std::process::Command;

    /// The manifest and the list of files of each package for a processor.
    fn packed(arch: &str) -> Vec<(Value, String)> {
        let out = std::env::temp_dir().join(format!("larder-npm-{}-{arch}", std::process::id()));
        clear(&out).expect("a temporary folder");
        let archives = pack(Path::new("/bin/true"), &[root().join("NOTICE")], &out, "1.2.3", arch).expect("packages");
        let tar =
            |arguments: &[&str]| output(Command::new("tar").args(arguments).current_dir(&out)).expect("an archive");
        let read = |archive: &String| {
            let manifest = serde_json::from_str(&tar(&["-xzOf", archive, "package/package.json"])).expect("JSON");
            (manifest, tar(&["-tzf", archive]))
        };
        let packages = archives.iter().map(read).collect();
        fs::remove_dir_all(&out).expect("the folder is ours");
        packages
    }

    #[test]
    fn the_packages_of_both_processors_fit_into_one_registry() {
        let [arm64, x64] = RELEASED.map(packed);
        assert_eq!(arm64[1], x64[1], "the module is published once");
        for (arch, packages) in [("arm64", arm64), ("x64", x64)] {
            let [(whole, whole_files), (module, module_files), (program, program_files)] = &packages[..] else {
                panic!("there are three packages");
            };
            assert_eq!((&whole["name"], &whole["private"]), (&json!("larder-server"), &json!(true)));
            assert_eq!(module["name"], "larder-server");
            assert_eq!((&program["name"], &program["cpu"]), (&json!(program_name(arch)), &json!([arch])));
            assert_eq!(module["optionalDependencies"][program_name(arch)], "1.2.3");
            assert_eq!(program["version"], "1.2.3");
            let files = [whole_files, module_files, program_files];
            assert_eq!(files.map(|list| list.contains("package/bin/larder\n")), [true, false, true]);
            assert_eq!(files.map(|list| list.contains("package/index.js\n")), [true, true, false]);
            assert_eq!(files.map(|list| list.contains("package/NOTICE\n")), [true; 3]);
        }
    }
}
