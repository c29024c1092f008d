//! The markers of the members that do not reach a cluster's archive.
//!
//! ```text
//! TARGET/log/unshared/STREAM.MEMBER     an empty file
//! ```

use super::Backup;
use super::LOG_DIR;
use crate::backup::error::Error;
use crate::backup::storage::Storage;
use std::collections::BTreeSet;

fn markers_dir() -> String {
    format!("{LOG_DIR}/unshared")
}

/// The marker of one member.
pub fn marker_path(stream: u128, member: u64) -> String {
    format!("{}/{stream:032x}.{member}", markers_dir())
}

/// The members that are known not to reach the archive.
pub fn marked(storage: &Storage, stream: u128) -> Result<BTreeSet<u64>, Error> {
    let prefix = format!("{stream:032x}.");
    Ok(storage.list(&markers_dir())?.iter().filter_map(|name| name.strip_prefix(&prefix)?.parse().ok()).collect())
}

/// Names these members in a sentence.
pub fn describe(members: &BTreeSet<u64>) -> String {
    let numbers: Vec<String> = members.iter().map(u64::to_string).collect();
    format!("the archive is not shared with member {}", numbers.join(" and member "))
}

/// Why the backups and the archive of the cluster that wrote `backup` may be in other places, too.
pub fn problem(storage: &Storage, backup: &Backup) -> Result<Option<String>, Error> {
    let members = backup.head.map(|head| marked(storage, head.stream)).transpose()?.unwrap_or_default();
    let root = storage.root().display();
    Ok((!members.is_empty())
        .then(|| format!("{root}: {}, so later writes may be only on other disks", describe(&members))))
}
