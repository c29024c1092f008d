//! Bugs planted to see that the judge notices them.

/// What a node does wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    Nothing,
    /// Replies leave when the leader alone has the write.
    EarlyAck,
    /// A leader that stops keeps the state that nobody else has.
    KeepLoose,
    /// A checkpoint takes effect although it shows what is not committed.
    EarlyCheckpoint,
    /// Followers acknowledge what is not synced.
    UnsyncedAck,
    /// Reads are answered without a lease.
    BlindReads,
    /// And a leader that hears from nobody leads on.
    DeafReads,
    /// The lease is looked at before the command runs.
    LeaseBefore,
    /// A new leader goes on with the versions of the one before.
    ReuseVersions,
    /// A new leader raises versions alike, however many terms have passed.
    RaiseAlike,
    /// A blob gets its name when only the leader has its file.
    NameEarly,
    /// A checkpoint takes effect although nobody looked whether the files of blobs are there that it shows.
    BlindCheckpoint,
    /// A member without a log takes a snapshot from before it deleted its log.
    StaleSnapshot,
}

impl Plant {
    pub const ALL: [Plant; 12] = [
        Plant::EarlyAck,
        Plant::KeepLoose,
        Plant::EarlyCheckpoint,
        Plant::UnsyncedAck,
        Plant::BlindReads,
        Plant::DeafReads,
        Plant::LeaseBefore,
        Plant::ReuseVersions,
        Plant::RaiseAlike,
        Plant::NameEarly,
        Plant::BlindCheckpoint,
        Plant::StaleSnapshot,
    ];
}
