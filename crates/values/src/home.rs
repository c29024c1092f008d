//! Where the journal holds a value or a page.

use journal::Position;

/// The record of the journal that holds a value, as a packed position; or none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Home(pub u64);

impl Home {
    /// The journal does not hold the value: it was changed in place since it was last written whole.
    pub const NONE: Home = Home(0);
    /// The batch in progress holds the value. Its position is known after the commit.
    pub const PENDING: Home = Home(1);

    /// Whether the journal holds the value.
    pub fn is_known(self) -> bool {
        self.0 > Home::PENDING.0
    }
}

/// The segment of a home.
#[inline]
pub fn segment_of(home: Home) -> u32 {
    Position::unpack(home.0).segment.0
}
