//! Writes `VOTE`, even while no file can be created.
//!
//! A member must store each new term before it follows that term's leader. So a leader that hands over because of its
//! disk must write this file at once. Normally the file is replaced. If that is refused, it is overwritten through a
//! descriptor that stays open, which needs no space, no inode and no writable directory.
//!
//! # Invariants
//! - The file has a fixed length within one sector, so a power loss leaves the old vote or the new one.
//! - Only a file that has the name `VOTE` is overwritten.

use env::{Disk, File, WriteFault};
use replication::{VOTE_PATH, Vote};
use std::io;
use std::sync::Arc;

/// The open file, if there is one that may be overwritten.
#[derive(Default)]
pub(crate) struct VoteFile(Option<Arc<dyn File>>);

impl VoteFile {
    pub(crate) fn open(disk: &dyn Disk) -> VoteFile {
        VoteFile(disk.open(VOTE_PATH).ok())
    }

    /// Stores the vote durably.
    pub(crate) fn save(&mut self, disk: &dyn Disk, vote: Vote) -> io::Result<()> {
        let bytes = vote.encode();
        match (env::replace(disk, VOTE_PATH, &bytes), &self.0) {
            (Ok(file), _) => {
                self.0 = None;
                disk.sync_dir("")?;
                self.0 = Some(file);
                Ok(())
            }
            (Err(error), Some(file)) if WriteFault::of(&error).is_some() => {
                file.write_at(0, &bytes)?;
                file.sync_data()
            }
            (Err(error), _) => Err(error),
        }
    }
}
