//! The files that keep a data directory from being opened again: its member was removed from the cluster, or was fenced.

use std::fs;
use std::io;
use std::path::Path;

const MARKER_FILE: &str = "REMOVED";
/// What a user reads.
pub const ADVICE: &str =
    "this member was removed from its cluster; to use the machine again, join with an empty data directory";

/// Notes in the data directory that its member was removed.
pub fn write_marker(data_dir: &Path) -> io::Result<()> {
    fs::File::create(data_dir.join(MARKER_FILE))?.sync_all()
}

/// Whether the member with this data directory was removed.
pub fn is_marked(data_dir: &Path) -> bool {
    data_dir.join(MARKER_FILE).exists()
}

/// The file that says why a directory is fenced.
pub const FENCE_FILE: &str = "FENCED";

/// Why the directory must not be opened, and what to do. `None` if it is not fenced.
pub fn reason(data_dir: &Path) -> Option<String> {
    let text = fs::read(data_dir.join(FENCE_FILE)).ok()?;
    Some(String::from_utf8_lossy(&text).trim().to_owned())
}

/// Why the directory must never be opened again, if so.
pub fn exclusion(data_dir: &Path) -> Option<String> {
    if crate::offline::is_replica(data_dir) {
        return Some(crate::offline::NOT_A_NODE.to_owned());
    }
    is_marked(data_dir).then(|| ADVICE.to_owned()).or_else(|| reason(data_dir))
}
