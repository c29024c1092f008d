//! `larder cluster rescue` for the shards other than 0.

use super::{failed, print};
use config::exit::Exit;
use config::shell_word;
use datadir::data_dir;
use datadir::layout::replica_dirs;
use datadir::offline;
use datadir::open::exit_of;
use std::fmt::Write as _;
use std::io::Write;
use std::path::Path;

/// What remains to be done for the other shards after shard 0 was rescued. Empty if the cluster has none.
pub(super) fn advice(data_dir: &Path) -> String {
    let (replicas, gaps) = (replica_dirs(data_dir), offline::gaps(data_dir).unwrap_or_default());
    if replicas.is_empty() && gaps.is_empty() {
        return String::new();
    }
    let mut text =
        "Only shard 0 was rescued. Rescue each other shard once, on the survivor with its longest log, with \
                    `--shard N` or `--shard all`. Other survivors must join first.\n"
            .to_owned();
    // Writing to a string cannot fail.
    for (shard, dir) in replicas {
        let _ = writeln!(
            text,
            "  shard {shard}: {}",
            offline::describe_log(&dir).unwrap_or_else(|error| error.to_string())
        );
    }
    if !gaps.is_empty() {
        let _ = writeln!(text, "This node has no replica of {}.", offline::describe_gaps(&gaps));
    }
    text
}

/// Makes this node's replica of `shard`, or else each of its replicas other than that of shard 0, a group of one.
pub(super) fn rescue_shards(data_dir: &Path, shard: Option<u32>, out: &mut dyn Write) -> Exit {
    let dir = shell_word(data_dir);
    if let Some(reason) = datadir::exclusion::exclusion(data_dir) {
        return failed(&format!("{dir}: {reason}"));
    }
    let mut replicas = replica_dirs(data_dir);
    replicas.retain(|number, _| shard.is_none_or(|shard| shard == *number));
    let Some(node) = offline::node_in(data_dir).filter(|_| !replicas.is_empty()) else {
        let wanted = shard.map_or("a shard other than 0".to_owned(), |shard| format!("shard {shard}"));
        return failed(&format!("{dir} has no replica of {wanted}"));
    };
    let rescued = datadir::backup::adopt(data_dir).and_then(|_| {
        let _lock = data_dir::lock(data_dir)?;
        replicas.iter().try_for_each(|(shard, dir)| offline::rescue(dir, *shard, node))?;
        replicas.values().try_for_each(|dir| datadir::backup::raise_versions(dir))
    });
    if let Err(error) = rescued {
        eprintln!("larder: {}", data_dir::describe_error(&error, data_dir));
        return exit_of(&error);
    }
    let numbers = replicas.keys().map(u32::to_string).collect::<Vec<_>>().join(", ");
    let text = format!(
        "Member {node} now has the only replica of these shards: {numbers}.\nStart it as before. The cluster adds replicas, \
         and other nodes move their former ones to `set-aside`.\nNever rescue a shard on a second node.\n"
    );
    print(out, &text)
}
