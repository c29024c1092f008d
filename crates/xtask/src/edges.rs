//! Rule on dependencies: a crate uses only crates of lower rows, and none that it must not know.
//!
//! ```text
//! server > api-compat > api-http > api-amqp, api-gearman, api-s3, tools > service
//! server > ops > cluster > service > clients, datadir > net > config > node
//! node, routing > sharding > commands > replication > keyspace, rdb, script > values > blobs, gossip, journal, placement, search > bloom, json, wire > env > base, budget
//! sim, bench, xtask: may use any crate; none uses them, except tests, which may use sim
//! ```
//!
//! Deliberately not here: single functions; clippy's `disallowed-methods` keeps clocks and files in their crates.
//!
//! Source: `cargo metadata`, so the rule is checked on what is built.

use crate::step::{Failure, cargo};
use serde_json::Value;

/// The crates of the product, the topmost first. Crates in the same row do not use each other.
const ROWS: &[&[&str]] = &[
    &["larder"],
    &["server"],
    &["ops"],
    &["cluster"],
    &["api-compat"],
    &["api-http"],
    &["api-amqp", "api-gearman", "api-s3", "tools"],
    &["service"],
    &["clients", "datadir"],
    &["net"],
    &["config"],
    &["node", "routing"],
    &["sharding"],
    &["commands"],
    &["engine"],
    &["replication"],
    &["keyspace", "rdb", "script"],
    &["values"],
    &["blobs", "gossip", "journal", "placement", "search"],
    &["bloom", "json", "wire"],
    &["env"],
    &["base", "budget"],
];
/// Crates for development. They may use any crate, and none uses them.
const TOOLS: &[&str] = &["sim", "bench", "xtask"];
/// What protocols reach only through the executor.
const STORAGE: &[&str] = &["node", "replication", "journal", "blobs"];
/// Crates that a crate must not use, in addition to those above it.
const UNKNOWN: &[(&str, &[&str])] = &[
    ("api-compat", STORAGE),
    ("api-http", STORAGE),
    ("api-amqp", STORAGE),
    ("api-gearman", STORAGE),
    ("api-s3", STORAGE),
    ("routing", &["env", "tokio", "hyper", "socket2", "rustix"]),
    ("sharding", &["env", "tokio", "hyper", "socket2", "rustix"]),
    ("commands", &["env", "tokio", "hyper", "socket2", "rustix"]),
    ("engine", &["env", "tokio", "hyper", "socket2", "rustix"]),
    ("replication", &["env", "tokio", "hyper", "socket2", "rustix"]),
    ("keyspace", &["wire", "tokio", "hyper", "socket2", "rustix"]),
    ("values", &["wire", "tokio", "hyper", "socket2", "rustix"]),
    ("rdb", &["values", "wire", "env", "tokio", "hyper", "socket2", "rustix"]),
    ("script", &["values", "env", "journal", "tokio", "hyper", "socket2", "rustix"]),
    ("blobs", &["wire", "tokio", "hyper", "socket2", "rustix"]),
    ("gossip", &["wire", "env", "tokio", "hyper", "socket2", "rustix"]),
    ("placement", &["wire", "env", "tokio", "hyper", "socket2", "rustix"]),
    ("journal", &["wire", "tokio", "hyper", "socket2", "rustix"]),
    ("search", &["env", "tokio", "hyper", "socket2", "rustix"]),
    ("bloom", &["env", "tokio", "hyper", "socket2", "rustix"]),
    ("json", &["env", "tokio", "hyper", "socket2", "rustix"]),
    ("wire", &["env", "tokio", "hyper", "socket2", "rustix"]),
    ("budget", &["tokio", "hyper", "socket2", "rustix"]),
    ("base", &["tokio", "hyper", "socket2", "rustix"]),
];

/// One crate using another.
#[derive(Debug, PartialEq)]
pub struct Edge {
    /// The crate whose `Cargo.toml` names the other.
    pub user: String,
    /// The crate named.
    pub used: String,
    /// Whether only tests, benches and examples use it.
    pub tests_only: bool,
}

/// Every edge that starts in a crate of this workspace.
pub fn workspace() -> Result<Vec<Edge>, Failure> {
    let mut command = cargo(&["metadata", "--format-version", "1", "--no-deps", "--offline"]);
    let output = command.output().map_err(|source| Failure::Io { what: format!("{command:?}"), source })?;
    let metadata: Value =
        serde_json::from_slice(&output.stdout).map_err(|error| Failure::Metadata { what: error.to_string() })?;
    let packages = list(&metadata, "packages")?;
    let mut edges = Vec::new();
    for package in packages {
        for dependency in list(package, "dependencies")? {
            edges.push(Edge {
                user: text(package, "name")?,
                used: text(dependency, "name")?,
                tests_only: dependency["kind"] == "dev",
            });
        }
    }
    assert!(!edges.is_empty(), "a workspace of crates has edges");
    Ok(edges)
}

fn list<'a>(value: &'a Value, key: &str) -> Result<&'a Vec<Value>, Failure> {
    value[key].as_array().ok_or_else(|| Failure::Metadata { what: format!("no list of {key}") })
}

fn text(value: &Value, key: &str) -> Result<String, Failure> {
    value[key].as_str().map(str::to_owned).ok_or_else(|| Failure::Metadata { what: format!("no {key}") })
}

/// The forbidden edges, as text.
pub fn problems(edges: &[Edge]) -> Vec<String> {
    edges.iter().filter_map(problem).collect()
}

fn problem(edge: &Edge) -> Option<String> {
    let Edge { user, used, tests_only } = edge;
    if TOOLS.contains(&user.as_str()) {
        return None;
    }
    if TOOLS.contains(&used.as_str()) {
        let allowed = used == "sim" && *tests_only;
        return (!allowed).then(|| format!("{user} uses {used}, which is for development only"));
    }
    let Some(user_row) = row(user) else {
        return Some(format!("{user} has no row in the drawing of crates (crates/xtask/src/edges.rs)"));
    };
    if row(used).is_some_and(|used_row| used_row <= user_row) {
        return Some(format!("{user} uses {used}: arrows point down only"));
    }
    let unknown = UNKNOWN.iter().any(|(name, strangers)| name == user && strangers.contains(&used.as_str()));
    (unknown && !tests_only).then(|| format!("{user} uses {used}, which it must not know"))
}

fn row(name: &str) -> Option<usize> {
    ROWS.iter().position(|row| row.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(user: &str, used: &str, tests_only: bool) -> Option<String> {
        problem(&Edge { user: user.to_owned(), used: used.to_owned(), tests_only })
    }

    #[test]
    fn every_edge_up_or_sideways_is_refused_and_every_other_down_is_allowed() {
        let names: Vec<&str> = ROWS.iter().flat_map(|row| row.iter().copied()).collect();
        for user in &names {
            for used in &names {
                let down = row(user) < row(used);
                let known = !UNKNOWN.iter().any(|(name, strangers)| name == user && strangers.contains(used));
                assert_eq!(said(user, used, false).is_none(), down && known, "{user} -> {used}");
            }
        }
    }

    #[test]
    fn what_a_crate_must_not_know_is_refused() {
        assert!(said("keyspace", "tokio", false).is_some());
        assert!(said("wire", "env", false).is_some());
        assert!(said("commands", "env", false).is_some());
        assert!(said("server", "tokio", false).is_none());
    }

    #[test]
    fn development_crates_are_used_by_tests_only_and_only_sim() {
        assert!(said("node", "sim", false).is_some());
        assert!(said("node", "sim", true).is_none());
        assert!(said("node", "bench", true).is_some());
        assert!(said("bench", "server", false).is_none());
    }

    #[test]
    fn a_crate_without_a_row_is_refused() {
        assert!(said("newcomer", "base", false).is_some());
    }
}
