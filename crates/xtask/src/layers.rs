//! Rule on the crates that have layers: a folder imports only the folders below it in the list of its crate.

use crate::sources::Source;
use std::path::Path;

/// The `src` folder of each crate that has layers, and its folders and files, the topmost first.
#[rustfmt::skip]
const LAYERS: &[(&str, &[&str])] = &[
    ("crates/api/amqp/src", &[
        "lib", "protocol", "connection", "management", "leader", "queues", "validation", "vhosts", "changes", "quotas",
        "access", "broker", "topology", "failover", "compat", "closing", "mailbox", "pattern", "pcre", "message", "names",
        "refusal",
    ]),
    ("crates/cluster/src", &[
        "lib", "start", "dispatch", "node_hooks", "admin", "verify", "membership", "shards", "replicas", "blobs",
        "forwarding", "compat", "member",
    ]),
    ("crates/engine/src", &[
        "lib", "handlers", "run", "scripts", "runner", "acl", "context", "script_cache", "messages", "catalog",
        "formats", "views", "types",
    ]),
    ("crates/keyspace/src", &[
        "lib", "checksums", "digest", "checkpoint", "replay", "read_ahead", "prefetch", "eviction", "tx", "shard",
        "partition", "database", "key_file", "record", "index",
    ]),
    ("crates/node/src", &[
        "lib", "lifecycle", "cluster", "maintenance", "node", "state", "offline", "directory", "memory", "clock", "pool",
    ]),
    ("crates/search/src", &[
        "lib", "recorded", "shards", "reply", "run", "request", "aggregate", "query", "index", "document", "definition",
        "expression", "vector", "text", "place", "value", "guard", "arguments", "error",
    ]),
    ("crates/service/src", &[
        "lib", "live_settings", "unix_socket", "listener", "accepted", "resp", "forwarding", "proxied_session",
        "deleted_users", "executor", "audit", "host", "alarms", "stats", "catalog", "users", "memory", "blob_io",
        "server", "memory_limit", "allowance", "user_record", "role", "browser", "signals", "error", "socket",
    ]),
];

/// The forbidden imports, as text.
pub fn problems(sources: &[Source]) -> Vec<String> {
    LAYERS.iter().flat_map(|(root, layers)| problems_in(sources, root, layers)).collect()
}

fn problems_in(sources: &[Source], root: &str, layers: &[&str]) -> Vec<String> {
    let layer = |file: &Path| layers.iter().position(|name| *name == module(file));
    let mut problems = Vec::new();
    for (file, imported) in crate::imports::graph(sources, Path::new(root)) {
        let path = format!("{root}/{}", file.display());
        let Some(own) = layer(file) else {
            problems.push(format!("{path}: `{}` is not in the list of layers ({})", module(file), file!()));
            continue;
        };
        let above = imported.into_iter().filter(|other| layer(other).is_some_and(|other| other < own));
        problems.extend(above.map(|other| format!("{path}: imports {}, which is in a higher layer", other.display())));
    }
    problems
}

/// The folder of a file, or the file's own name if it is in none.
fn module(path: &Path) -> String {
    let first = path.components().next().map(|part| part.as_os_str().to_string_lossy().into_owned());
    first.unwrap_or_default().trim_end_matches(".rs").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_of_the_cluster_imports_only_downwards_and_must_be_listed() {
        let said = |file: &str, text: &str| {
            let root = "mod admin; mod member; mod shards; mod unlisted; pub use admin::View;";
            let files = [("lib.rs", root), ("admin/mod.rs", ""), ("member/mod.rs", ""), (file, text)];
            problems(
                &files
                    .map(|(file, text)| Source { path: Path::new("crates/cluster/src").join(file), text: text.into() }),
            )
        };
        assert_eq!(said("shards/mod.rs", "use crate::member::State;"), [""; 0]);
        for planted in ["use crate::admin::View;", "use crate::View;"] {
            let expected = "crates/cluster/src/shards/mod.rs: imports admin/mod.rs, which is in a higher layer";
            assert_eq!(said("shards/mod.rs", planted), [expected]);
        }
        assert!(said("unlisted.rs", "")[0].contains("`unlisted` is not in the list"));
    }

    #[test]
    fn a_key_file_knows_no_partition() {
        let files = [
            ("lib.rs", "mod key_file; mod partition;"),
            ("partition.rs", "use crate::key_file::KeyFile;"),
            ("key_file/mod.rs", "use crate::partition::Partition;"),
        ];
        let sources =
            files.map(|(file, text)| Source { path: Path::new("crates/keyspace/src").join(file), text: text.into() });
        let expected = "crates/keyspace/src/key_file/mod.rs: imports partition.rs, which is in a higher layer";
        assert_eq!(problems(&sources), [expected]);
    }
}
