//! Verifies the files of a running member: a segment after a failed read, and each file of a snapshot.
//!
//! A snapshot is a plain copy of files. If the sender did not verify them, it would spread its damage to new members.
//!
//! Deliberately not here: what a damaged member does (the crate `cluster`), and blob files (`scrub`).

use super::files::CopiedFile;
use crate::node::Node;
use crate::open::{CHECKPOINT_DIR, OpenError, Unloaded};
use env::ReadMode;
use journal::SegmentId;
use keyspace::checkpoint;

impl Node {
    /// Describes the damage if a read of the journal has failed a checksum since the last call, and a second read confirms it.
    ///
    /// # Cost
    /// Reads one segment after a failed read, and nothing otherwise.
    pub fn take_damage(&self) -> Option<String> {
        self.segment_damage(self.journal.take_suspect_segment()?)
    }

    /// Describes the damage if a file of [`Node::copy_files`] has a wrong checksum.
    ///
    /// # Cost
    /// Reads the whole file.
    pub fn damage_in(&self, copied: &CopiedFile) -> Option<String> {
        if copied.path.starts_with(CHECKPOINT_DIR) {
            let read = |offset, out: &mut [u8]| copied.file.read_at(offset, out, ReadMode::Wait).map_err(Unloaded::Io);
            let error = checkpoint::verify(read).err()?.into_open_error(&copied.path);
            return matches!(error, OpenError::Corrupt { .. }).then(|| error.to_string());
        }
        let mut ids = self.journal.segments().into_iter().map(|segment| segment.id);
        self.segment_damage(ids.find(|id| journal::segment_path(*id) == copied.path)?)
    }

    fn segment_damage(&self, id: SegmentId) -> Option<String> {
        let generation = self.journal.generation();
        let error = self.journal.scan_segment(id, &mut |_, _| Ok(())).err()?;
        // The scan has marked the segment as suspect again. Clear the mark.
        self.journal.take_suspect_segment();
        let is_same_file = self.has_keys() && self.journal.generation() == generation;
        (is_same_file && matches!(error, journal::Error::Corrupt { .. })).then(|| error.to_string())
    }
}
