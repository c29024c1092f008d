//! The driver's outputs: the actions that the node must perform.

use crate::append::Append;
use crate::entries::Entry;
use crate::frame::Frame;
use crate::log_fault::LogFault;
use crate::members::{MemberId, Members};
use crate::vote::Vote;
use journal::Position;

/// An action for the node. Perform actions in the order of [`crate::Driver::next_action`], and finish each before you
/// ask for the next.
#[derive(Clone, Debug)]
pub enum Action {
    /// Write [`Vote::encode`] to [`crate::VOTE_PATH`] atomically and durably ([`env::write_whole`]) before any later
    /// action. A member that forgets its vote can vote twice in one term.
    ///
    /// [`env::write_whole`]: https://docs.rs/env
    SaveVote(Vote),
    /// Write [`Members::encode`] to [`crate::MEMBERS_PATH`] atomically and durably. This is the configuration from now
    /// on.
    SaveMembers(Members),
    /// The cluster has enabled these features. Add them to [`crate::FEATURES_PATH`], whole and synced. After a restart, this
    /// may be repeated.
    EnableFeatures(u64),
    /// Append to the journal with [`Append::write`], and pass the result to [`crate::Driver::appended`] at once.
    Append(Append),
    /// Start a sync of the journal, whatever the sync mode, and do not wait for it. Report its completion with
    /// [`crate::Event::Synced`].
    Sync {
        /// The sync must cover everything before this position.
        end: Position,
    },
    /// Send a frame; [`Frame::write`] adds the batches from the journal. Frames may be lost, delayed, duplicated and
    /// reordered. An urgent frame ([`Frame::is_urgent`]) should not wait behind others. The others should stay in
    /// order, or the leader sends entries more than once.
    Send(Frame),
    /// This node is the leader and may serve. First call [`journal::Journal::set_term`]. Then raise the version of
    /// every partition in one record (a `MultiBatch` of batches without effects). Then let commands write.
    StartServing {
        /// The term for new batches.
        term: u64,
        /// The amount to add to each version, so that no version of an earlier leader's uncommitted writes is reused. 0
        /// after an aborted transfer, when there is nothing to raise.
        raise: u64,
    },
    /// A leadership transfer begins. Make new writes wait, but do not refuse them yet. Lock every partition once, so
    /// that running commands have finished. Then pass [`journal::Journal::effects_end`] to [`crate::Driver::stopped`].
    /// Waiting replies still pass the gate. [`Action::StopServing`] follows, or [`Action::StartServing`] if the
    /// transfer is aborted.
    ///
    /// If a command does not finish soon, let writes continue and call [`crate::Driver::pause_failed`] instead, because
    /// heartbeats must not wait for the command.
    PauseWrites,
    /// This node is no longer the leader. Proceed as for [`Action::PauseWrites`], but waiting replies no longer pass
    /// the gate. Resolve each with [`crate::Driver::entry_of`] and [`crate::Driver::outcome`], or report its outcome as
    /// *unknown*. Never resolve it by journal position, because positions also grow on a follower.
    StopServing,
    /// The leader has changed.
    LeaderChanged {
        /// The leader, which may be this node. `None` during an election.
        leader: Option<MemberId>,
    },
    /// Reset the live state, load the checkpoints, and apply these committed entries from where the checkpoints begin.
    /// Do this on another thread, in order with [`Action::Apply`]. Discard any checkpoint that is not installed yet.
    Load {
        /// The ID to report in [`crate::Event::Applied`].
        job: u64,
        /// Consecutive entries.
        entries: Vec<Entry>,
    },
    /// Apply committed entries to the live state ([`Entry::each_record`]). Do this on another thread, in order.
    Apply {
        /// The ID to report in [`crate::Event::Applied`].
        job: u64,
        /// Consecutive entries that follow those of the previous job.
        entries: Vec<Entry>,
    },
    /// The commit index has advanced. The gate may release replies that reveal nothing after `end`. Issued only while
    /// this node serves, or has paused writes for a transfer.
    Committed {
        /// The journal position of the commit index. It grows from the first [`Action::StartServing`] to
        /// [`Action::StopServing`].
        end: Position,
    },
    /// A majority has confirmed that this node was still the leader at [`crate::Event::ReadIndex`]. The read's reply
    /// may be sent.
    ReadConfirmed {
        /// As in [`crate::Event::ReadIndex`].
        read: u64,
    },
    /// A member needs entries that were compacted away: offer it a snapshot. A leader that does not serve yet also does
    /// this, because it may need that member for a majority. The action repeats while the member is behind.
    OfferSnapshot {
        /// The member that needs the snapshot.
        to: MemberId,
    },
    /// Install the checkpoint of [`crate::Event::CheckpointWritten`] by renaming its temporary files. Then report
    /// [`crate::Event::CheckpointInstalled`].
    InstallCheckpoint,
    /// The log was compacted, and needs no segment that ends before `start`. Values and checkpoints may still need
    /// them.
    LogCompacted {
        /// The earliest position that the log needs.
        start: Position,
    },
    /// A configuration change has removed this node. It takes no further part, and its ID is never reused.
    Removed,
    /// This member's log lacks or contradicts entries that it has acknowledged. The driver ignores all further events. Record
    /// durably that the directory must never be opened under this ID again, and have the member replaced.
    Retire(LogFault),
    /// This member has become a storage member. The driver ignores all further events. Atomically replace the journal and the
    /// checkpoints with empty ones and [`crate::MEMBERS_PATH`] with this list, keep [`crate::VOTE_PATH`], and open again.
    DeleteLog(Members),
}
