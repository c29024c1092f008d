//! Where the replicas of the shards other than 0 are in a data directory, and how their members are numbered.

use crate::incoming::INCOMING;
use replication::{MemberId, VOTE_PATH, Vote};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The directory with a subdirectory for each replica.
pub const SHARDS_DIR: &str = "shards";

/// The file with the cluster's secret.
pub const SECRET_FILE: &str = "CLUSTER-SECRET";

/// The directory of a shard.
pub fn dir_of(data_dir: &Path, shard: u32) -> PathBuf {
    data_dir.join(format!("{SHARDS_DIR}/{shard:04}"))
}

/// The directories of the replicas in a data directory, by shard.
pub fn replica_dirs(data_dir: &Path) -> BTreeMap<u32, PathBuf> {
    let entries = std::fs::read_dir(data_dir.join(SHARDS_DIR)).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path()))).collect()
}

/// The replica in a directory, or in the complete snapshot that waits there.
pub fn member_in(dir: &Path) -> Option<MemberId> {
    let read = |dir: &Path| Some(Vote::decode(&std::fs::read(dir.join(VOTE_PATH)).ok()?).ok()?.member);
    let waiting = || crate::incoming::is_complete(dir).then(|| read(&dir.join(INCOMING))).flatten();
    // The file may move in between.
    read(dir).or_else(waiting).or_else(|| read(dir))
}

/// A file that marks a replica whose data cannot be trusted. It says why.
pub const RETIRED_PATH: &str = "RETIRED";
