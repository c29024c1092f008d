//! The areas of `cargo xtask test AREA` and `cargo xtask long AREA`.
//!
//! Cargo chooses the features of a dependency by the packages that a command names. So each command also names
//! `larder`, which has no tests and asks for the features of the whole workspace. Then an area and the full run share all
//! that they compile.

use crate::step::Failure;

/// A part of the product, and its tests.
pub struct Area {
    name: &'static str,
    /// Names of packages.
    pub crates: &'static [&'static str],
    /// Folders in `tests/`.
    pub folders: &'static [&'static str],
}

/// Every crate, and every folder with tests, is in at least one area.
const AREAS: &[Area] = &[
    Area { name: "storage", crates: &["base", "env", "journal", "keyspace", "node", "sim", "values"], folders: &[] },
    Area {
        name: "commands",
        crates: &["bloom", "budget", "clients", "commands", "engine", "json", "rdb", "script", "service", "wire"],
        folders: &["resp"],
    },
    Area { name: "search", crates: &["search"], folders: &["search"] },
    Area { name: "queues", crates: &["api-gearman"], folders: &["queues"] },
    Area { name: "blobs", crates: &["blobs"], folders: &["blobs"] },
    Area { name: "http", crates: &["api-http"], folders: &["http"] },
    Area { name: "console", crates: &[], folders: &["console"] },
    Area { name: "compat", crates: &["api-compat"], folders: &["compat"] },
    Area { name: "amqp", crates: &["api-amqp"], folders: &["amqp"] },
    Area { name: "s3", crates: &["api-s3"], folders: &["s3"] },
    Area { name: "permissions", crates: &[], folders: &["permissions"] },
    Area { name: "cluster", crates: &["cluster", "gossip", "net", "placement", "replication"], folders: &["cluster"] },
    Area {
        name: "shards",
        crates: &["cluster", "node", "placement", "routing", "server", "service", "sharding"],
        folders: &["shards"],
    },
    Area {
        name: "operations",
        crates: &["config", "datadir", "ops", "server", "tools"],
        folders: &["operations", "replica"],
    },
    Area { name: "crash", crates: &[], folders: &["crash"] },
    Area { name: "clients", crates: &[], folders: &["applications", "differential"] },
    Area { name: "tooling", crates: &["bench", "xtask"], folders: &["harness"] },
];

impl Area {
    /// Whether its long suite also compiles the server alone, the fuzz targets and the documentation.
    pub fn has_other_builds(&self) -> bool {
        self.crates.contains(&"xtask")
    }
}

/// The package that selects the features.
pub const FEATURES: &str = "--package=larder";

/// Returns the options with which cargo selects `crates`.
pub fn packages(crates: &[&str]) -> Vec<String> {
    crates.iter().map(|name| format!("--package={name}")).chain([FEATURES.to_owned()]).collect()
}

/// Returns the area `name`. The error lists all areas.
pub fn find(name: &str) -> Result<&'static Area, Failure> {
    let describe = |area: &Area| {
        let crates = area.crates.iter().map(|name| (*name).to_owned());
        let parts: Vec<String> = crates.chain(area.folders.iter().map(|folder| format!("tests/{folder}"))).collect();
        format!("  {:<12} {}", area.name, parts.join(", "))
    };
    let unknown = || Failure::UnknownArea { name: name.to_owned(), areas: AREAS.iter().map(describe).collect() };
    AREAS.iter().find(|area| area.name == name).ok_or_else(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::step::{at, cargo};
    use std::collections::{BTreeMap, BTreeSet};

    fn listed(column: fn(&Area) -> &'static [&'static str]) -> BTreeSet<String> {
        AREAS.iter().flat_map(column).map(|name| (*name).to_owned()).collect()
    }

    /// The lines of `cargo tree`, each with a package and its features.
    fn tree(arguments: &[&str]) -> BTreeSet<String> {
        // Not `--offline`: the tree includes the dependencies of `bench`, which no build may have downloaded yet.
        let mut tree = cargo(&["tree", "--locked", "--prefix=none", "--format={p} [{f}]"]);
        let output = tree.args(arguments).output().expect("cargo runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let lines = String::from_utf8_lossy(&output.stdout).replace(" (*)", "");
        lines.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect()
    }

    #[test]
    fn the_areas_have_every_crate_and_no_other() {
        let packages = tree(&[crate::ALL, crate::WITHOUT, "--depth=0"]);
        let names = packages.iter().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect();
        assert_eq!(listed(|area| area.crates), names);
    }

    #[test]
    fn the_areas_have_every_folder_with_tests_and_no_other() {
        let mut files = Vec::new();
        crate::sources::collect(&at("tests"), "py", &mut files).expect("the repository can be read");
        let tests = files.iter().filter(|file| file.path.to_string_lossy().contains("/test_"));
        let folders = tests.filter_map(|file| file.path.iter().nth(1)?.to_str());
        // pytest does not collect these. A test in `operations` runs them.
        let folders = folders.filter(|folder| *folder != "promises").map(str::to_owned).collect();
        assert_eq!(listed(|area| area.folders), folders);
    }

    #[test]
    fn larder_asks_for_the_features_of_the_whole_workspace() {
        // A package that build scripts also use has two lines.
        let by_package = |lines: BTreeSet<String>| {
            let mut features: BTreeMap<String, Vec<String>> = BTreeMap::new();
            for (package, list) in lines.iter().filter_map(|line| line.rsplit_once(" [")) {
                features.entry(package.to_owned()).or_default().push(list.to_owned());
            }
            features
        };
        let whole = by_package(tree(&[crate::ALL, crate::WITHOUT]));
        for (package, features) in by_package(tree(&[FEATURES])).iter().filter(|(name, _)| !name.starts_with("larder "))
        {
            assert_eq!(Some(features), whole.get(package), "{package}: adjust crates/larder/Cargo.toml");
        }
    }

    #[test]
    fn an_unknown_area_lists_the_areas() {
        let error = find("shard").err().expect("it is unknown").to_string();
        assert!(error.starts_with("there is no area `shard`") && error.contains("sharding, tests/shards"), "{error}");
        assert_eq!(error.lines().count(), 1 + AREAS.len());
    }
}
