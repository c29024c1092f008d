//! Verifies each file of a snapshot before it is sent.
//!
//! A snapshot is a plain copy of files. If the sender did not verify them, it would spread its damage to new members.
//!
//! Deliberately not here: repairing the damage (`repair.rs`).

use super::files::CopiedFile;
use crate::directory::open::CHECKPOINT_DIR;
use crate::node::Node;

impl Node {
    /// Describes the damage if a file of [`Node::copy_files`] has a wrong checksum. The node then repairs it.
    ///
    /// # Cost
    /// Reads the whole file.
    pub fn damage_in(&self, copied: &CopiedFile) -> Option<String> {
        if copied.path.starts_with(CHECKPOINT_DIR) {
            return self.verify_checkpoint(&copied.path, &copied.file);
        }
        let mut ids = self.journal.segments().into_iter().map(|segment| segment.id);
        let Some(id) = ids.find(|id| journal::segment_path(*id) == copied.path) else {
            // The open file of a removed segment is still sent, but can no longer be verified.
            let was_damaged = self.repairs.has_removed(&copied.path);
            return was_damaged.then(|| format!("{} was damaged", copied.path));
        };
        let error = self.journal.scan_segment(id, &mut |_, _| Ok(())).err()?;
        error.damaged_at().map(|_| error.to_string())
    }
}
