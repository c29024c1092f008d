//! Replication: several nodes agree on one journal (Raft; Ongaro and Ousterhout, ATC '14).
//!
//! ```text
//!                    events                                  actions
//!  clock, flusher ──────────►┌────────┐ save VOTE, append entries ──────────► disk, journal
//!  frames of peers ─────────►│ Driver │ send ───────────────────────────────► peers
//!  client threads' journal ─►└────────┘ serve, stop, load, apply, committed ► keyspace, gate
//! ```
//!
//! [`Driver`] is a state machine: it opens no file or socket, starts no thread and reads no clock. A node performs its
//! actions on real files; tests perform them on simulated ones.
//!
//! # The journal is the Raft log
//! The leader runs commands and journals them as a node alone does. Only then does the driver propose *what was journaled
//! since its last turn* as one **entry**, and writes a small record that says so. Nothing is ever cut out of the journal:
//! a later record with the same index takes the earlier one's place. Positions differ between nodes, so an entry is named
//! by index and term, never by position.
//!
//! # How to use the driver
//! One thread owns it:
//!
//! ```text
//! loop {
//!     while let Some(action) = driver.next_action() { perform(action) }
//!     driver.step(now_ns, next_event())?;
//! }
//! ```
//! [`Driver::next_action`] gives one action at a time, and each must be finished before the next is asked for. Some need an
//! answer at once: [`Action::Append`] ([`Driver::appended`]), [`Action::PauseWrites`] and [`Action::StopServing`] ([`Driver::stopped`]). Three are
//! only handed on and reported later by an event: [`Action::Sync`], [`Action::Load`] and [`Action::Apply`].
//!
//! To open a directory: hand every record of [`journal::Journal::open`] to [`Entries::add_record`], then [`Entries::finish`], then
//! [`Driver::open`], whose first action loads the live state. A new cluster begins with [`Append::bootstrap`]. A node joins when its
//! number is committed as a learner's, with files of a member and a new [`Vote`].
//!
//! `tests/cluster/node.rs` is a whole node in one thread: the shortest example of everything here.
//!
//! | file | what it holds |
//! |---|---|
//! | `event`, `action` | the interface: what the driver is told, and what it asks for |
//! | `driver` | the state machine: events |
//! | `turn` | the state machine: from Raft's decisions to actions |
//! | `leading` | when a leader serves, proposes, hands over and stops |
//! | `flow` | flow control: each entry is sent to each member once |
//! | `checkpoints` | when a checkpoint takes effect, and which entries may go |
//! | `device` | what a leader does when its device is full or hangs |
//! | `entries` | the log's index: where each entry is in this node's journal |
//! | `storage` | the same for the `raft` crate |
//! | `append`, `payload` | writing an entry into a journal; its batches as followers get them |
//! | `archived` | reads and writes entries without a driver, for archives |
//! | `frame` | messages between nodes as bytes |
//! | `members`, `vote` | the files `MEMBERS` and `VOTE` |
//! | `storage_members` | members without a log, and how they get or delete one |
//! | `lease` | until when a leader may answer reads without asking the others |
//! | `log_fault` | detects that this member has lost entries, or has diverged |
//! | `logger` | passes the `raft` crate's warnings to the log |
//!
//! # Duties of the node
//! 1. A reply, message or invalidation leaves when what it reveals is before the end of the last [`Action::Committed`], and,
//!    for a read, [`Lease::is_valid`] *after* the command ran. If the lease does not hold: [`Event::ReadIndex`].
//! 2. Commands that write run only between [`Action::StartServing`] and [`Action::StopServing`].
//! 3. A checkpoint of a node that serves begins at the journal's end, as on a node alone. On any other node it begins at
//!    the end of the last entry that was applied or, until then, at the end of the journal's effects when it last stopped
//!    serving ([`Action::PauseWrites`], [`Action::StopServing`]). It takes effect at [`Action::InstallCheckpoint`], never earlier.
//! 4. Files are given away without `VOTE` and `MANIFEST`, and taken only from a node whose [`Driver::last`] is at least
//!    one's own, and without a log only if [`Members::accepts_snapshot`].
//! 5. An empty, rolled-back or damaged disk is a new member with a new number ([`Members::next_id`]).
//!
//! # Not done, and why
//! - No joint consensus: members change one at a time, which needs no second majority.
//! - No snapshots as messages: a member that is too far behind gets files ([`Action::OfferSnapshot`]).
//! - Members trust each other: a frame that is sound and lies can stop a node. Who may send frames is for the connection.
//! - An entry is sent as a whole, so a frame has at least the size of the largest transaction.

mod action;
mod append;
mod archived;
mod checkpoints;
mod device;
mod driver;
mod entries;
mod event;
mod features;
mod flow;
mod frame;
mod leading;
mod lease;
mod log_fault;
mod logger;
mod members;
mod payload;
mod storage;
mod storage_members;
mod turn;
mod vote;

pub use action::Action;
pub use append::{Append, Appended};
pub use archived::EntryRecord;
pub use driver::{Driver, MemberStatus, Outcome, Settings};
pub use entries::{InconsistentLog, Entries, Entry, LogEnd};
pub use event::{Event, Refused};
pub use features::{FEATURES_PATH, decode_features, encode_features};
pub use frame::{Frame, FrameError};
pub use leading::VERSION_GAP;
pub use lease::Lease;
pub use log_fault::LogFault;
pub use members::{ADDRESS_BYTES_MAX, Change, ClusterId, Damaged, MEMBERS_PATH, Member, MemberId, Members, Role};
pub use vote::{VOTE_PATH, Vote};
