//! Decides which writes may use the space that the journal has left on a full disk.
//!
//! ```text
//! active segment  [ records |        free        |         reserve          ]
//!                  refused from here on:  Growth ▲  Batch ▲    Deletion ▲   ▲ Flush
//! ```
//! One command is admitted by an estimate, before its first change. A transaction or a script is judged by the size of its record.
//!
//! If no write commits without a full follower, the same rules apply to the room of that follower. The room that is
//! [promised](Journal::promised_bytes) to prepared transactions counts as used.
//!
//! Deliberately not here: commands that add data, which are all refused ([`crate::Moment::refuse_growth`]).

use crate::tx::moment::Shortage;
use journal::Journal;

/// Bytes of a record beside the arguments it was made from.
pub const RECORD_FRAME_BYTES: usize = 1 << 10;
/// Enough for a record that flushes every database in every partition.
const FLUSH_BYTES: u32 = 16 << 10;

/// A kind of write, by its right to the journal's reserve. A greater one is refused earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// FLUSHALL or FLUSHDB. It may use all of the reserve.
    Flush,
    /// A command, a transaction or a script that only removes data. It leaves room for a flush.
    Deletion,
    /// Any other write that adds no data, such as EXPIRE, or a command that writes much more than its arguments. It leaves half of the
    /// reserve.
    Batch,
    /// A script that has added data. It stays away from the reserve.
    Growth,
}

impl Claim {
    /// `Some` if a disk is full, and `journal`, or that of a follower which commits need, has no room for such a write of `bytes`.
    #[cold]
    pub fn refusal(self, journal: &Journal, bytes: usize) -> Option<Shortage> {
        // If the promised room is gone, these transactions wait for deletes to free some.
        let promised_bytes = Some(journal.promised_bytes()).filter(|bytes| Claim::Flush.fits(journal, *bytes));
        (!self.fits(journal, bytes + promised_bytes.unwrap_or(0))).then(|| Shortage::of_journal(journal))
    }

    fn fits(self, journal: &Journal, bytes: usize) -> bool {
        let fits_here = journal.refusal().is_none()
            || (!(self == Claim::Growth && journal.is_exhausted())
                && journal.has_own_reserve(self.needed_bytes(bytes, journal.reserve_bytes())));
        let fits_follower =
            journal.follower_room().is_none_or(|room| self.needed_bytes(bytes, room.reserve_bytes) <= room.free_bytes);
        fits_here && fits_follower
    }

    /// The room for a write of `bytes`, and for what it must leave of a reserve.
    fn needed_bytes(self, bytes: usize, reserve_bytes: u32) -> u32 {
        let kept_bytes = match self {
            Claim::Flush => 0,
            Claim::Deletion => FLUSH_BYTES.min(reserve_bytes / 4),
            Claim::Batch => reserve_bytes / 2,
            Claim::Growth => reserve_bytes,
        };
        u32::try_from(bytes + RECORD_FRAME_BYTES + kept_bytes as usize).unwrap_or(u32::MAX)
    }
}
