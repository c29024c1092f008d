//! Replication: several nodes agree on one journal by Raft (Ongaro and Ousterhout, ATC '14).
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
//! The leader runs commands and journals their batches as a single node does. Afterwards the driver proposes
//! *everything journaled since its last proposal* as one **log entry**, and appends a small `Entry` record with its
//! index, term and range. The journal is never truncated: a later `Entry` record with the same index supersedes the
//! earlier one. Journal positions differ between nodes, so an entry is identified by index and term, never by position.
//!
//! A **snapshot** is a copy of the checkpoints and the journal. The **live state** is Raft's state machine: the keys in
//! memory. A leader **serves** while it lets commands write.
//!
//! # How to use the driver
//! Only one thread may use it at a time:
//!
//! ```text
//! loop {
//!     while let Some(action) = driver.next_action() { perform(action) }
//!     driver.step(now_ns, next_event())?;
//! }
//! ```
//! [`Driver::next_action`] returns one action at a time. Finish each before you ask for the next. Three actions need an
//! immediate reply: [`Action::Append`] ([`Driver::appended`]), and [`Action::PauseWrites`] and [`Action::StopServing`]
//! ([`Driver::stopped`]). Three run in the background, and an event reports their completion: [`Action::Sync`],
//! [`Action::Load`] and [`Action::Apply`].
//!
//! To open a directory, pass every record of [`journal::Journal::open`] to [`Entries::add_record`]. Then call
//! [`Entries::finish`] and [`Driver::open`], whose first action loads the live state. A new cluster begins with
//! [`Append::bootstrap`]. A node joins with a snapshot from a member and a new [`Vote`], once the configuration change
//! that adds it as a learner is committed.
//!
//! `tests/cluster/node.rs` is a whole node in one thread: the shortest example of everything here.
//!
//! | file | contents |
//! |---|---|
//! | `event`, `action` | the interface: the driver's inputs and outputs |
//! | `driver` | the state machine: handles events |
//! | `turn` | the state machine: turns the `raft` crate's `Ready` into actions |
//! | `leading` | when a leader serves, proposes, transfers leadership and steps down |
//! | `flow` | flow control: each entry is sent to each member once |
//! | `catch_up` | whether a member has the log that was committed before its start |
//! | `checkpoints` | when a checkpoint is installed; log compaction |
//! | `device` | what a leader does when its device is full or hangs |
//! | `entries` | the log's index: where each entry is in this node's journal |
//! | `storage` | that index as the `raft` crate's `Storage` |
//! | `append`, `payload` | writes an entry to the journal; encodes its batches for followers |
//! | `archived` | reads and writes entries without a driver, for archives |
//! | `frame` | the wire format of messages between members |
//! | `members`, `vote` | the files `MEMBERS` and `VOTE` |
//! | `storage_members` | members without a log, and how they get or delete one |
//! | `lease` | the leader lease, which lets a leader answer reads without a round trip |
//! | `timeout` | the election timeout, and why changing it is safe |
//! | `log_fault` | detects that this member has lost entries, or has diverged |
//! | `logger` | passes the `raft` crate's warnings to the log |
//!
//! # Duties of the node
//! 1. Send a reply, message or invalidation only when everything that it reveals is before the end of the last
//!    [`Action::Committed`]. For a read, [`Lease::is_valid`] must also be true *after* the command has run. If it is
//!    false, use [`Event::ReadIndex`].
//! 2. Run commands that write only between [`Action::StartServing`] and [`Action::StopServing`].
//! 3. While the node serves, begin a checkpoint at the journal's end, as a single node does. Otherwise begin it at the
//!    end of the last applied entry. If no entry was applied since the node stopped serving ([`Action::PauseWrites`],
//!    [`Action::StopServing`]), begin it where the journal's effects ended then. Install it at
//!    [`Action::InstallCheckpoint`], never earlier.
//! 4. Leave `VOTE` and `MANIFEST` out of a snapshot. Accept a snapshot only from a node whose [`Driver::last`] is at
//!    least this node's. A member without a log also checks [`Members::accepts_snapshot`].
//! 5. If the disk is empty, rolled back or damaged, join as a new member with a new ID ([`Members::next_id`]).
//!
//! # Not done, and why
//! - No joint consensus: a configuration change affects one member, so the old and the new majority always overlap.
//! - No `InstallSnapshot` message: a member that is too far behind gets its snapshot outside of Raft
//!   ([`Action::OfferSnapshot`]).
//! - Members trust each other: a well-formed frame with false contents can stop a node. The connection authenticates
//!   the sender.
//! - An entry is never split across frames, so a frame can be as large as the largest transaction.

mod action;
mod append;
mod archived;
mod catch_up;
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
mod recent;
mod storage;
mod storage_members;
mod timeout;
mod turn;
mod vote;

pub use action::Action;
pub use append::{Append, Appended};
pub use archived::EntryRecord;
pub use driver::{Driver, MemberStatus, Outcome, Settings};
pub use entries::{Entries, Entry, InconsistentLog, LogEnd};
pub use event::{Event, Refused};
pub use features::{FEATURES_PATH, decode_features, encode_features, pack_features, unpack_features};
pub use frame::{Frame, FrameError};
pub use leading::VERSION_GAP;
pub use lease::Lease;
pub use log_fault::LogFault;
pub use members::{ADDRESS_BYTES_MAX, Change, ClusterId, Damaged, MEMBERS_PATH, Member, MemberId, Members, Role};
pub use recent::Recent;
pub use vote::{VOTE_PATH, Vote};
