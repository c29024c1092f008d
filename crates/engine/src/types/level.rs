//! Levels: what a reply promises in a cluster.
//!
//! Deliberately not here: keeping the promise (`server`). A single node has no levels; there, `sync` decides.

/// What must be true before a reply is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Level {
    /// What it reveals is on the disks of a majority.
    #[default]
    Quorum = 0,
    /// It is in the leader's journal. A new leader may not have it. Any member answers reads.
    One = 1,
    /// It is on the disks of all voting members.
    All = 2,
    /// As [`Level::Quorum`], and a majority has confirmed the leader after the command ran. So even a leader with a wrong
    /// clock shows no old data.
    Strong = 3,
}

impl Level {
    /// All levels, by number.
    pub const EVERY: [Level; 4] = [Level::Quorum, Level::One, Level::All, Level::Strong];

    /// The name in commands and headers.
    pub fn name(self) -> &'static str {
        match self {
            Level::Quorum => "QUORUM",
            Level::One => "ONE",
            Level::All => "ALL",
            Level::Strong => "STRONG",
        }
    }

    /// The level with this name, in any case.
    pub fn named(name: &[u8]) -> Option<Level> {
        Level::EVERY.into_iter().find(|level| level.name().as_bytes().eq_ignore_ascii_case(name))
    }
}
