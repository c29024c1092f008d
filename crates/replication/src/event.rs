//! The driver's inputs, and the reasons for which it refuses one.

use crate::frame::FrameError;
use crate::members::{ADDRESS_BYTES_MAX, Change, MemberId};
use bytes::Bytes;
use journal::Position;
use std::fmt;

/// An input to [`crate::Driver::step`].
#[derive(Clone, Debug)]
pub enum Event {
    /// Time has passed. The driver needs an event at least every [`crate::Driver::tick_ns`]; any other event serves as
    /// well.
    Time,
    /// Commands have journaled effects up to `end` ([`journal::Journal::effects_end`]). Only a leader acts on this. One
    /// event may cover any number of transactions.
    Journaled {
        /// End of the last record with effects.
        end: Position,
    },
    /// The journal is durable up to `end` ([`journal::Journal::durable`]).
    Synced {
        /// Everything before this position is durable.
        end: Position,
    },
    /// A frame from another member, as [`crate::Frame::write`] encoded it. The driver validates it, and refuses a
    /// malformed one.
    Frame(Bytes),
    /// The connection for entries to a member has failed, and the frames on it are lost. A leader sends this member no further
    /// batches until it has answered a probe.
    Unreachable {
        /// The receiver of the lost frames.
        member: MemberId,
    },
    /// Propose a configuration change: add, promote or remove a member. Leader only. [`crate::Action::SaveMembers`]
    /// follows when the change is committed.
    Change(Change),
    /// Transfer leadership to a voter, without losing a write. The leader pauses writes, waits until its whole log is
    /// committed, and then tells the target to start an election. If the transfer is aborted, it serves again.
    Transfer {
        /// The target of the transfer.
        to: MemberId,
    },
    /// Ask a majority whether this node is still the leader, for a read that has already run. Leader only.
    /// [`crate::Action::ReadConfirmed`] follows, unless this node steps down first.
    ReadIndex {
        /// Identifies the read.
        read: u64,
    },
    /// An [`crate::Action::Load`] or [`crate::Action::Apply`] is finished.
    Applied {
        /// The ID of the job.
        job: u64,
    },
    /// A job has failed, and later ones were not begun. The driver answers with [`crate::Action::Load`].
    Reload,
    /// The disk has become full, or has space again. Frames report this to the other members
    /// ([`crate::MemberStatus::is_full`]).
    DiskSpace {
        /// Whether the journal has no space to grow.
        is_full: bool,
    },
    /// This node has begun or ceased to lack blob files. Frames report this to the other members
    /// ([`crate::MemberStatus::lacks_blob_files`]).
    BlobFiles {
        /// Whether any blob file is still to be fetched.
        lacks: bool,
    },
    /// The temporary files of a checkpoint of all partitions are complete and synced.
    /// [`crate::Action::InstallCheckpoint`] follows when they may be installed. If an [`crate::Action::Load`] comes
    /// first, discard them and start again.
    CheckpointWritten {
        /// The checkpoint contains no write after this position. It is the greatest `revealed` of any partition after
        /// its file was written.
        shown: Position,
    },
    /// A checkpoint was installed. [`crate::Action::LogCompacted`] follows.
    CheckpointInstalled {
        /// The earliest start of any partition's checkpoint.
        start: Position,
        /// Entries from this position on are kept for members that lack them. A member that needs earlier ones gets a
        /// snapshot.
        keep: Position,
    },
}

/// Why an event was refused. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The bytes are not a valid frame for this node.
    Frame(FrameError),
    /// This node is not the leader.
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<MemberId>,
    },
    /// A configuration change or a leadership transfer is in progress, or the member has not acknowledged the last
    /// change yet.
    ChangePending,
    /// No member has this ID.
    NotMember(MemberId),
    /// Only a voter can lead.
    NotVoter(MemberId),
    /// The ID belonged to a removed member, and is never reused.
    NumberUsed(MemberId),
    /// The last voter cannot be removed.
    LastVoter,
    /// A script or another slow command is running. The node reports this itself, because the driver does not see
    /// commands.
    Busy,
    /// The address of a member is longer than [`crate::ADDRESS_BYTES_MAX`].
    AddressTooLong,
    /// A node has joined since the members accepted the features.
    MemberJoined,
    /// Only a learner can become a voter, and a voter can only become a learner.
    RoleSkipped(MemberId),
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refused::Frame(error) => error.fmt(f),
            Refused::NotLeader { leader: Some(leader) } => write!(f, "this node does not lead; member {leader} does"),
            Refused::NotLeader { leader: None } => f.write_str("no leader is known"),
            Refused::ChangePending => f.write_str("another change of members is not finished"),
            Refused::NotMember(id) => write!(f, "there is no member {id}"),
            Refused::NotVoter(id) => write!(f, "member {id} cannot lead: it is still catching up, or stores no keys"),
            Refused::RoleSkipped(id) => write!(f, "the role of member {id} has changed; try again"),
            Refused::NumberUsed(id) => write!(f, "number {id} belonged to a member before and is never used again"),
            Refused::LastVoter => f.write_str("the last voting member cannot be removed"),
            Refused::MemberJoined => f.write_str("a node has joined during the upgrade; try again"),
            Refused::Busy => {
                f.write_str("a script or another slow command is running; leadership can move when it has ended")
            }
            Refused::AddressTooLong => write!(f, "the address of a member has at most {ADDRESS_BYTES_MAX} bytes"),
        }
    }
}

impl std::error::Error for Refused {}

impl From<FrameError> for Refused {
    fn from(error: FrameError) -> Self {
        Refused::Frame(error)
    }
}
