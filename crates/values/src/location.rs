//! Where the journal holds a value or a page.

use journal::Position;

/// The record of the journal that holds a value, as a packed position; or none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Location(pub u64);

impl Location {
    /// The journal does not hold the value: it was changed in place since it was last written whole.
    pub const NONE: Location = Location(0);
    /// The batch in progress holds the value. Its position is known after the commit.
    pub const PENDING: Location = Location(1);

    /// Whether the journal holds the value.
    pub fn is_known(self) -> bool {
        self.0 > Location::PENDING.0
    }
}

/// The segment of a location.
#[inline]
pub fn segment_of(location: Location) -> u32 {
    Position::unpack(location.0).segment.0
}
