//! What the driver asks for.

use crate::append::Append;
use crate::entries::Entry;
use crate::frame::Frame;
use crate::log_fault::LogFault;
use crate::members::{MemberId, Members};
use crate::vote::Vote;
use journal::Position;

/// Something to be done, in the order in which [`crate::Driver::next_action`] gives it, each before the next is asked for.
#[derive(Clone, Debug)]
pub enum Action {
    /// Write [`Vote::encode`] to [`crate::VOTE_PATH`], whole and synced ([`env::write_whole`]), before anything after it: a vote
    /// that is forgotten can be given twice.
    ///
    /// [`env::write_whole`]: https://docs.rs/env
    SaveVote(Vote),
    /// Write [`Members::encode`] to [`crate::MEMBERS_PATH`], whole and synced. These are the members from now on.
    SaveMembers(Members),
    /// The cluster has enabled these features. Add them to [`crate::FEATURES_PATH`], whole and synced. After a restart, this
    /// may be repeated.
    EnableFeatures(u16),
    /// Append to the journal: [`Append::write`]. Give its result to [`crate::Driver::appended`] at once.
    Append(Append),
    /// Have the journal synced up to here soon, whatever the sync mode. [`crate::Event::Synced`] reports it. Do not wait.
    Sync {
        /// At least everything before this.
        end: Position,
    },
    /// Send a frame: [`Frame::write`] adds the batches from the journal. Frames may be lost, late, doubled and reordered.
    /// Those with [`Frame::is_urgent`] should not wait behind others. The others should stay in order, or entries are
    /// sent more than once.
    Send(Frame),
    /// This node leads and may serve. In this order: [`journal::Journal::set_term`]; raise the version of every partition in
    /// one record (a `MultiBatch` of batches without effects); let commands write.
    StartServing {
        /// The term for new batches.
        term: u64,
        /// By how much versions are raised, so that none names what another leader wrote and lost. 0 after a transfer that
        /// nobody took up: there is nothing to raise then.
        raise: u64,
    },
    /// Leadership is about to be handed over: let no further command write, and do not refuse it yet; lock every partition
    /// once, so that those under way have ended; give [`journal::Journal::effects_end`] to [`crate::Driver::stopped`].
    /// Replies that are held still pass the gate. [`Action::StopServing`] follows, or [`Action::StartServing`] if nobody took over.
    /// If a command does not end soon, let commands write on and call [`crate::Driver::pause_failed`] instead: heartbeats must not
    /// wait for it.
    PauseWrites,
    /// Leadership is lost: as [`Action::PauseWrites`], but replies that are held no longer pass the gate. Each is settled by
    /// [`crate::Driver::entry_of`] and [`crate::Driver::outcome`], or given up as *unknown*, never by position: positions grow
    /// on followers, too.
    StopServing,
    /// Who leads now. `None` during an election.
    LeaderChanged {
        /// The leader, perhaps this node.
        leader: Option<MemberId>,
    },
    /// Reset the live state, load the checkpoints, and apply these entries, from where the checkpoints begin. All are
    /// committed. Off this thread; in order with [`Action::Apply`]. Drafts of a checkpoint are void.
    Load {
        /// For [`crate::Event::Applied`].
        job: u64,
        /// Without gaps.
        entries: Vec<Entry>,
    },
    /// Apply committed entries to the live state ([`Entry::each_record`]). Off this thread; in order.
    Apply {
        /// For [`crate::Event::Applied`].
        job: u64,
        /// Without gaps, following those before.
        entries: Vec<Entry>,
    },
    /// The gate's frontier: replies that reveal nothing behind `end` may leave. Only while this node serves.
    Committed {
        /// Grows from the first [`Action::StartServing`] to [`Action::StopServing`].
        end: Position,
    },
    /// This node led when the read was asked about: its reply may leave.
    ReadConfirmed {
        /// As in [`crate::Event::ReadIndex`].
        read: u64,
    },
    /// The log no longer reaches back to where this member is: offer it a copy of the directory. Also from a leader that
    /// does not serve yet: it may need that member for a majority. Asked for again while it lasts.
    OfferSnapshot {
        /// Who lacks entries.
        to: MemberId,
    },
    /// The drafts of [`crate::Event::CheckpointWritten`] may take effect: rename them. [`crate::Event::CheckpointInstalled`] reports it.
    InstallCheckpoint,
    /// The log needs no segment that ends before this. Values and checkpoints may.
    LogCompacted {
        /// The earliest place that is needed.
        start: Position,
    },
    /// The others removed this node. It takes no further part; its number is never used again.
    Removed,
    /// This member's log lacks or contradicts entries that it has acknowledged. The driver ignores all further events. Record
    /// durably that the directory must never be opened under this number again, and have the member replaced.
    Retire(LogFault),
    /// This member has become a storage member. The driver ignores all further events. Atomically replace the journal and the
    /// checkpoints with empty ones and [`crate::MEMBERS_PATH`] with this list, keep [`crate::VOTE_PATH`], and open again.
    DeleteLog(Members),
}
