//! What the driver is told.

use crate::frame::FrameError;
use crate::members::{ADDRESS_BYTES_MAX, Change, MemberId};
use bytes::Bytes;
use journal::Position;
use std::fmt;

/// Something happened. See [`crate::Driver::step`].
#[derive(Clone, Debug)]
pub enum Event {
    /// Time passed. Needed at least every [`crate::Driver::tick_ns`]; every other event counts as one, too.
    Time,
    /// The journal has effects up to here: [`journal::Journal::effects_end`]. From the leader only; others ignore it.
    /// One event may stand for any number of transactions.
    Journaled {
        /// End of the last record with effects.
        end: Position,
    },
    /// The journal is on the device up to here: [`journal::Journal::durable`].
    Synced {
        /// Everything before this is.
        end: Position,
    },
    /// Bytes from another node, as [`crate::Frame::write`] made them. Foreign: refused when they are not what they should be.
    Frame(Bytes),
    /// The connection for entries to a member has failed, and the frames on it are lost. A leader sends this member no further
    /// batches until it has answered a probe.
    Unreachable {
        /// The receiver of the lost frames.
        member: MemberId,
    },
    /// Add, promote or remove a member. Leader only. Its [`crate::Action::SaveMembers`] tells that it is done.
    Change(Change),
    /// Give leadership to this voter, without losing a write: stops serving, waits until everything is committed, then
    /// hands over. When that fails the driver serves again.
    Transfer {
        /// The next leader.
        to: MemberId,
    },
    /// Ask a majority whether this node still leads, for a read that has run. Leader only.
    /// [`crate::Action::ReadConfirmed`] answers; no answer comes when leadership ends.
    ReadIndex {
        /// Names the read.
        read: u64,
    },
    /// An [`crate::Action::Load`] or [`crate::Action::Apply`] is finished.
    Applied {
        /// Its number.
        job: u64,
    },
    /// The device has no room for more journal, or has it again. The others learn of it ([`crate::MemberStatus::is_full`]).
    DiskSpace {
        /// Whether there is none.
        is_full: bool,
    },
    /// Whether this node lacks files of blobs. The others learn of it ([`crate::MemberStatus::lacks_blob_files`]).
    BlobFiles {
        /// Some are still to be fetched.
        lacks: bool,
    },
    /// The drafts of a checkpoint of all partitions are complete and synced. [`crate::Action::InstallCheckpoint`] answers when they
    /// may take effect. Drafts that an [`crate::Action::Load`] interrupts are void: begin anew.
    CheckpointWritten {
        /// The latest `revealed` of any partition after its part was written: they show nothing behind it.
        shown: Position,
    },
    /// A checkpoint took effect. [`crate::Action::LogCompacted`] answers.
    CheckpointInstalled {
        /// The earliest start of any partition's checkpoint.
        start: Position,
        /// Entries from here on are kept for members that lack them; earlier ones are not: those members get files.
        keep: Position,
    },
}

/// Why an event was refused. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The bytes are no frame for this node.
    Frame(FrameError),
    /// This node does not lead. `leader` does, as far as it knows.
    NotLeader {
        /// Ask this member.
        leader: Option<MemberId>,
    },
    /// Another change of members is not finished.
    ChangePending,
    /// No member has this number.
    NotMember(MemberId),
    /// Only a voter can lead.
    NotVoter(MemberId),
    /// The number was another member's, and is never used again.
    NumberUsed(MemberId),
    /// The last voter cannot be removed.
    LastVoter,
    /// A script or another slow command runs. The driver does not see commands, so the node says this.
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
