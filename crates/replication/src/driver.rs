//! The state machine of one member: what happens when something happened.
//!
//! Deliberately not here: what follows from Raft's decisions (`turn`), and what only a leader does (`leading`).
//!
//! # Invariants
//! - Same events, same actions: time and the seed of randomness are arguments.
//! - Live state shows the entries up to `shown`, whether or not they are committed, and, while this node serves, what was
//!   journaled since. When an entry that it shows is superseded, or journaled batches never became an entry, it is
//!   loaded anew before it is shown to anybody.
//! - A node that answered a heartbeat votes for nobody else for one election timeout by its own clock; after a restart it
//!   behaves as if it had answered one. Leases rest on this. A vote asked for by a transfer is exempt.
//! - An offer to lead that was sent before the latest heartbeat heard was given up since, and is ignored.

use crate::action::Action;
use crate::append::NewEntry;
use crate::checkpoints::Draft;
use crate::device::Device;
use crate::entries::{InconsistentLog, Entries, Entry, LogEnd};
use crate::event::{Event, Refused};
use crate::frame::{self, FrameError, MEMBER_LIST, MEMBER_LIST_RESPONSE, Metadata};
use crate::leading::{WriteState, Transfer};
use crate::lease::{self, Lease};
use crate::members::{ADDRESS_BYTES_MAX, Change, Member, MemberId, Members, Role};
use crate::storage::Store;
use crate::storage_members::MemberLists;
use crate::turn::{PendingReady, Unsynced};
use crate::vote::Vote;
use bytes::Bytes;
use journal::Position;
use raft::prelude::{ConfChange, ConfChangeType, HardState, Message, MessageType};
use raft::{Config, RawNode, StateRole};
use std::collections::{BTreeMap, VecDeque};

/// Ticks of an election timeout. Raft gets one more, as the first may be cut short.
const ELECTION_TICKS: u64 = 10;
pub(crate) const HEARTBEAT_TICKS: usize = 2;
/// Ticks made up for at once. After a longer sleep this node must not believe that the others were silent.
const TICKS_AT_ONCE_MAX: u64 = 2;
/// Messages with entries on their way to one member.
const INFLIGHT_COUNT_MAX: usize = 64;
/// What the `raft` crate calls a vote that is asked for by a transfer.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// What a driver is opened with. Deliberately not `Default`.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// How long a member waits for a leader's heartbeat before it tries to lead, at least; at most twice as long. The same
    /// for all members.
    pub election_ns: u64,
    /// Random, so that two members seldom try at once.
    pub seed: u64,
}

/// What became of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It is committed: its writes happened.
    Committed,
    /// Another entry took its place: its writes certainly did not happen.
    Superseded,
    /// Not decided yet.
    Pending,
    /// It is no longer in the log.
    Unknown,
}

/// What is known of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its number, role and address.
    pub member: Member,
    /// The last entry it is known to have on its device. At the leader only; 0 elsewhere.
    pub stored: u64,
    /// How long it has been silent. `None`: not heard since this node started.
    pub silent_ns: Option<u64>,
    /// Its device has no room for more journal, as it said last.
    pub is_full: bool,
    /// It lacks files of blobs that others have, as it said last.
    pub lacks_blob_files: bool,
}

/// See the crate's text.
pub struct Driver {
    pub(crate) raw: RawNode<Store>,
    pub(crate) me: MemberId,
    pub(crate) vote: Vote,
    pub(crate) members: Members,
    pub(crate) election_ns: u64,
    pub(crate) now_ns: u64,
    ticked_ns: u64,
    random_state: u64,
    pub(crate) lease: lease::LeaseTracker,
    /// No vote before this time.
    no_vote_before_ns: u64,
    /// The latest heartbeat heard: from whom, and its `sent_ns`.
    pub(crate) heartbeat: (u64, u64),
    pub(crate) last_heard_ns: BTreeMap<u64, u64>,
    /// The last entry that all members have, as the leader says.
    pub(crate) matched_min: u64,

    pub(crate) queue: VecDeque<Action>,
    pub(crate) awaited: Awaited,
    pub(crate) pending_ready: Option<PendingReady>,
    pub(crate) unsynced: VecDeque<Unsynced>,
    pub(crate) durable: Position,
    pub(crate) sync_requested: Position,
    /// End of the last record that the driver had appended.
    pub(crate) appended_end: Position,

    /// The last committed entry that was dealt with.
    pub(crate) applied: u64,
    pub(crate) visible: u64,
    pub(crate) must_load: bool,
    pub(crate) job: u64,
    pub(crate) job_done: u64,

    pub(crate) write_state: WriteState,
    pub(crate) leader: u64,
    /// The last committed entry that a heartbeat was sent for.
    pub(crate) commit_broadcast: u64,
    /// Batches up to here are in entries.
    pub(crate) proposed: Position,
    pub(crate) effects_end: Position,
    pub(crate) announced: Position,
    pub(crate) transfer: Option<Transfer>,
    pub(crate) snapshot_offered_ns: BTreeMap<u64, u64>,
    pub(crate) draft: Option<Draft>,
    pub(crate) device: Device,
    pub(crate) has_log: bool,
    pub(crate) lists: MemberLists,
    pub(crate) features: u16,
    /// [`Action::Retire`] or [`Action::DeleteLog`] was issued.
    is_withdrawn: bool,
}

/// The answer without which there is no next action.
#[derive(Clone, Debug)]
pub(crate) enum Awaited {
    Nothing,
    Entry(NewEntry),
    Settled,
    Stopped,
}

impl Driver {
    /// Opens the log of one member. `entries` took note of every record of the journal, which ends at `tail` and is on the
    /// device. Take the first actions at once: they load the live state.
    ///
    /// # Errors
    /// The files do not belong together.
    pub fn open(
        settings: Settings,
        vote: Vote,
        members: Members,
        entries: Entries,
        tail: Position,
        now_ns: u64,
    ) -> Result<Driver, InconsistentLog> {
        let end = entries.end();
        // Only a change that is committed, and is on this device, gets into MEMBERS. Who has heard of a removal must still know it
        // after a power cut: the others rely on that.
        let commit = entries.commit().max(members.index.min(end.index));
        if vote.cluster != members.cluster {
            return Err(InconsistentLog { index: end.index, what: "VOTE and MEMBERS are of different clusters" });
        }
        // Files may come from a later term than this node has heard of. It has not voted in that one.
        let (term, voted_for) = if vote.term < end.term { (end.term, 0) } else { (vote.term, vote.voted_for) };
        let hard_state = HardState { term, vote: voted_for, commit, ..HardState::default() };
        // Changes that the file does not know are given out again.
        let applied = members.index.min(commit).max(entries.first_sendable() - 1);
        let has_log = 0 < end.index || members.role(vote.member) != Some(Role::Storage);
        let store = Store::new(entries, hard_state, members.ids(Role::Voter), members.ids(Role::Learner));
        let config = config(vote.member, applied);
        let raw = RawNode::new(&config, store, &crate::logger::logger()).expect("the configuration is valid");
        let mut driver = Driver {
            raw,
            me: vote.member,
            vote: Vote { term, voted_for, ..vote },
            members,
            election_ns: settings.election_ns,
            now_ns,
            ticked_ns: now_ns,
            random_state: settings.seed,
            lease: lease::LeaseTracker::new(settings.election_ns),
            no_vote_before_ns: now_ns + settings.election_ns,
            heartbeat: (0, 0),
            last_heard_ns: BTreeMap::new(),
            matched_min: 0,
            queue: VecDeque::new(),
            awaited: Awaited::Nothing,
            pending_ready: None,
            unsynced: VecDeque::new(),
            durable: tail,
            sync_requested: tail,
            appended_end: tail,
            applied: commit,
            visible: commit,
            must_load: has_log,
            job: 0,
            job_done: 0,
            write_state: WriteState::Closed,
            leader: 0,
            commit_broadcast: 0,
            proposed: tail,
            effects_end: tail,
            announced: Position::ZERO,
            transfer: None,
            snapshot_offered_ns: BTreeMap::new(),
            draft: None,
            device: Device::default(),
            has_log,
            lists: MemberLists::default(),
            features: 0,
            is_withdrawn: false,
        };
        driver.randomize_timeout();
        if driver.members.ids(Role::Voter) == [driver.me.0] {
            // Nobody else can lead: there is nothing to wait for.
            let _ = driver.raw.campaign();
        }
        Ok(driver)
    }

    /// The longest time between two events.
    pub fn tick_ns(&self) -> u64 {
        self.election_ns / ELECTION_TICKS
    }

    /// Says that something happened. `now_ns` is a monotonic clock's time. Then take every action ([`Driver::next_action`]).
    ///
    /// # Errors
    /// The event was refused, and nothing changed but the time. Actions may follow all the same.
    /// # Panics
    /// When actions were left.
    pub fn step(&mut self, now_ns: u64, event: Event) -> Result<(), Refused> {
        assert!(self.queue.is_empty() && self.pending_ready.is_none(), "every action is taken before the next event");
        assert!(matches!(self.awaited, Awaited::Nothing), "the last action was not answered");
        if self.is_withdrawn {
            return match event {
                Event::Change(_) | Event::Transfer { .. } => Err(Refused::NotLeader { leader: None }),
                _ => Ok(()),
            };
        }
        self.advance_time(now_ns);
        self.step_down_if_stalled();
        let result = self.handle(event);
        self.randomize_timeout();
        self.fence();
        result
    }

    fn handle(&mut self, event: Event) -> Result<(), Refused> {
        match event {
            Event::Time => {}
            Event::Journaled { end } => self.journaled(end),
            Event::Synced { end } => self.synced(end),
            Event::Frame(bytes) => return self.receive(&bytes),
            Event::Unreachable { member } => self.raw.report_unreachable(member.0),
            Event::Change(change) => return self.propose_change(&change),
            Event::Transfer { to } => return self.begin_transfer(to),
            Event::ReadIndex { read } => {
                self.leads_or_refuse()?;
                self.raw.read_index(read.to_le_bytes().to_vec());
            }
            Event::Applied { job } => {
                assert!(job <= self.job, "only what was asked for is finished");
                self.job_done = self.job_done.max(job);
            }
            Event::DiskSpace { is_full } => self.device.is_full = is_full,
            Event::BlobFiles { lacks } => self.device.lacks_blob_files = lacks,
            Event::CheckpointWritten { shown } => self.checkpoint_written(shown),
            Event::CheckpointInstalled { start, keep } => self.checkpoint_installed(start, keep),
        }
        Ok(())
    }

    fn advance_time(&mut self, now_ns: u64) {
        self.now_ns = self.now_ns.max(now_ns);
        let ticks = (self.now_ns - self.ticked_ns) / self.tick_ns();
        self.ticked_ns = if ticks <= TICKS_AT_ONCE_MAX { self.ticked_ns + ticks * self.tick_ns() } else { self.now_ns };
        // Only a leader needs its ticks while its device hangs: others would try to lead.
        let ticks = if self.leads() || !self.is_stalled() { ticks } else { 0 };
        for _ in 0..ticks.min(TICKS_AT_ONCE_MAX) {
            self.raw.tick();
            self.randomize_timeout();
        }
        if 0 < ticks {
            self.broadcast_commit();
            if !self.has_log {
                self.forget_silent_leader();
            }
        }
        self.renew_lease();
    }

    /// The `raft` crate draws election timeouts from the thread's randomness: ours take their place, so that the same seed
    /// gives the same run.
    fn randomize_timeout(&mut self) {
        if self.raw.raft.election_elapsed == 0 {
            self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mixed = (self.random_state ^ (self.random_state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let drawn = election_ticks() + (mixed >> 33) as usize % ELECTION_TICKS as usize;
            // A leader serves only once everything is applied. So a member that still loads its state stands last.
            let is_loading = self.job_done < self.job;
            let ticks = if is_loading { election_ticks() + ELECTION_TICKS as usize } else { drawn };
            self.raw.raft.set_randomized_election_timeout(ticks);
        }
    }

    pub(crate) fn entries(&self) -> &Entries {
        &self.raw.raft.store().entries
    }

    pub(crate) fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    pub(crate) fn leads_or_refuse(&self) -> Result<(), Refused> {
        if self.leads() { Ok(()) } else { Err(Refused::NotLeader { leader: self.leader() }) }
    }

    /// Who leads, as far as this node knows.
    pub fn leader(&self) -> Option<MemberId> {
        Some(MemberId(self.raw.raft.leader_id)).filter(|id| id.0 != 0)
    }

    /// All members, as of the last applied change.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The end of this node's log. Take files only from a node whose end is at least that.
    pub fn last(&self) -> LogEnd {
        self.entries().end()
    }

    /// The last entry that the live state certainly shows; 0 while entries are being loaded or applied.
    pub fn applied(&self) -> u64 {
        if self.job_done == self.job && !self.must_load { self.applied } else { 0 }
    }

    /// The lease, for the threads that serve clients.
    pub fn lease(&self) -> Lease {
        self.lease.handle()
    }

    /// Every member and what is known of it.
    pub fn status(&self) -> Vec<MemberStatus> {
        let status = |member: &Member| {
            let progress = self.raw.raft.prs().get(member.id.0).filter(|_| self.leads());
            let silent_ns = match self.last_heard_ns.get(&member.id.0) {
                _ if member.id == self.me => Some(0),
                heard => heard.map(|heard_ns| self.now_ns - heard_ns),
            };
            let stored = progress.map_or(0, |progress| progress.matched);
            let Device { is_full, full_peers, lacks_blob_files, lacking_peers, .. } = &self.device;
            let (is_full, lacks_blob_files) = match member.id {
                me if me == self.me => (*is_full, *lacks_blob_files),
                MemberId(id) => (full_peers.contains(&id), lacking_peers.contains(&id)),
            };
            MemberStatus { member: member.clone(), stored, silent_ns, is_full, lacks_blob_files }
        };
        self.members.list().iter().map(status).collect()
    }

    /// How many voters have everything up to `end` on their devices, this node included, as WAITAOF counts. At the leader, for
    /// the end of a batch.
    pub fn copies_of(&self, end: Position) -> usize {
        let Some(entry) = self.entry_of(end) else { return 0 };
        let stored =
            |voter: &u64| self.raw.raft.prs().get(*voter).is_some_and(|progress| entry.index <= progress.matched);
        self.members.ids(Role::Voter).iter().filter(|voter| stored(voter)).count()
    }

    /// The last entry that a member must have to have all batches before `end`. `None`: the last of them is in no entry yet.
    pub fn covering(&self, end: Position) -> Option<u64> {
        let entries = self.entries();
        let first = entries.first_where(|entry| end <= entry.end);
        match entries.get(first) {
            Some(entry) if end <= entry.start => Some(first - 1),
            Some(_) => Some(first),
            None => (end == Position::ZERO).then_some(0),
        }
    }

    /// The entry that a batch which ends at `end` belongs to. Ask it when performing [`Action::StopServing`], for each reply
    /// that is held. `None`: the batch never left this node and certainly did not happen.
    pub fn entry_of(&self, end: Position) -> Option<Entry> {
        let entries = self.entries();
        entries.get(entries.first_where(|entry| end <= entry.end)).filter(|entry| entry.start < end)
    }

    /// What became of an entry, which had this term.
    pub fn outcome(&self, index: u64, term: u64) -> Outcome {
        // What took its place may give way to it again, until that is committed.
        if self.raw.raft.raft_log.committed < index {
            return Outcome::Pending;
        }
        match self.entries().term(index) {
            None => Outcome::Unknown,
            Some(committed) if committed == term => Outcome::Committed,
            Some(_) => Outcome::Superseded,
        }
    }

    /// Lets a leader lead on that hears from nobody. Only to see that tests notice it.
    #[doc(hidden)]
    pub fn plant_deaf_leader(&mut self) {
        self.raw.raft.set_check_quorum(false);
    }

    fn receive(&mut self, bytes: &Bytes) -> Result<(), Refused> {
        let (message, metadata) = frame::decode(bytes, self.members.cluster, self.me)?;
        let (from, kind, term) = (message.from, message.get_msg_type(), message.term);
        let asks_vote = matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        // A member that asks a leader for its vote does not hear that leader, so it is of no use to the cluster.
        if !(asks_vote && self.leads()) {
            self.last_heard_ns.insert(from, self.now_ns);
        }
        self.device.update_peer(from, metadata);
        match kind {
            _ if !self.has_log => return self.receive_without_log(&message),
            MEMBER_LIST => return self.receive_list(&message),
            MEMBER_LIST_RESPONSE => {
                self.receive_list_response(&message);
                return Ok(());
            }
            _ => {}
        }
        if let Some(fault) = self.log_fault(&message) {
            self.withdraw(Action::Retire(fault));
            return Ok(());
        }
        if self.is_impossible(&message) {
            return Err(FrameError::Damaged.into());
        }
        if asks_vote && self.now_ns < self.no_vote_before_ns && message.context != CAMPAIGN_TRANSFER {
            return Ok(());
        }
        let is_stale = self.heartbeat.0 != from || metadata.sent_ns < self.heartbeat.1;
        if kind == MessageType::MsgTimeoutNow && is_stale {
            return Ok(());
        }
        self.step_raft(message);
        if term != self.raw.raft.term {
            return Ok(());
        }
        match kind {
            MessageType::MsgHeartbeat if self.raw.raft.leader_id == from => {
                self.heartbeat = (from, metadata.sent_ns);
                self.no_vote_before_ns = self.now_ns + self.election_ns;
                self.matched_min = metadata.last;
            }
            MessageType::MsgHeartbeatResponse if self.leads() => self.heartbeat_acknowledged(from, metadata),
            _ => {}
        }
        Ok(())
    }

    /// Ignores all further events, after a last action.
    pub(crate) fn withdraw(&mut self, last: Action) {
        self.is_withdrawn = true;
        self.step_down();
        self.queue.push_back(last);
    }

    /// Whether a member acknowledges an entry that this leader does not have. Raft would stop the process for that.
    fn is_impossible(&self, message: &Message) -> bool {
        let is_acknowledgement = message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject;
        let is_for_this_leader = self.leads() && self.raw.raft.term <= message.term;
        is_acknowledgement && is_for_this_leader && self.raw.raft.raft_log.last_index() < message.index
    }

    fn heartbeat_acknowledged(&mut self, from: u64, Metadata { last, sent_ns, .. }: Metadata) {
        self.lease.acknowledge(from, sent_ns);
        self.renew_lease();
        // A member that was given files goes on where they end. It is a hint: the next message proves it or not.
        let (first_sendable, own_last) = (self.entries().first_sendable(), self.entries().last());
        let next = last.min(own_last) + 1;
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(from)
            && progress.next_idx < first_sendable
            && first_sendable <= next
        {
            progress.become_probe();
            progress.next_idx = next;
        }
    }

    pub(crate) fn renew_lease(&mut self) {
        if self.write_state == WriteState::Open && self.leads() {
            self.lease.renew(&self.members.ids(Role::Voter), self.me.0, self.now_ns);
        }
    }

    fn propose_change(&mut self, change: &Change) -> Result<(), Refused> {
        self.leads_or_refuse()?;
        self.validate_change(change)?;
        if self.raw.raft.has_pending_conf() || self.transfer.is_some() {
            return Err(Refused::ChangePending);
        }
        self.raw.propose_conf_change(change.encode(), conf_change(change)).map_err(|_| Refused::ChangePending)
    }

    fn validate_change(&self, change: &Change) -> Result<(), Refused> {
        match change {
            Change::Set(member) if ADDRESS_BYTES_MAX < member.address.len() => Err(Refused::AddressTooLong),
            Change::Set(member) if self.members.was_removed(member.id) => Err(Refused::NumberUsed(member.id)),
            Change::Set(Member { id, role, .. }) => match (self.members.role(*id), role) {
                (Some(Role::Voter), Role::Storage) | (Some(Role::Storage), Role::Voter) => {
                    Err(Refused::RoleSkipped(*id))
                }
                (Some(Role::Storage), Role::Learner) if !self.has_confirmed_list(id.0) => Err(Refused::ChangePending),
                (Some(Role::Learner), Role::Voter) if !self.has_stored_list(id.0) => Err(Refused::ChangePending),
                (_, Role::Learner) if self.members.ids(Role::Voter) == [id.0] => Err(Refused::LastVoter),
                _ => Ok(()),
            },
            Change::Remove(id) if self.members.get(*id).is_none() => Err(Refused::NotMember(*id)),
            Change::Remove(id) if self.members.ids(Role::Voter) == [id.0] => Err(Refused::LastVoter),
            Change::Enable { next_id, .. } if *next_id != self.members.next_id() => Err(Refused::MemberJoined),
            Change::Remove(_) | Change::Enable { .. } => Ok(()),
        }
    }
}

const _: () = {
    const fn moves_between_threads<T: Send>() {}
    moves_between_threads::<Driver>();
};

/// The change as the `raft` crate names it.
pub(crate) fn conf_change(change: &Change) -> ConfChange {
    let (kind, node_id) = match change {
        Change::Set(Member { role: Role::Voter, id, .. }) => (ConfChangeType::AddNode, id.0),
        Change::Set(Member { role: Role::Learner, id, .. }) => (ConfChangeType::AddLearnerNode, id.0),
        Change::Set(Member { role: Role::Storage, id, .. }) | Change::Remove(id) => (ConfChangeType::RemoveNode, id.0),
        // Node 0 changes nothing, but no other change can be proposed until this one is applied.
        Change::Enable { .. } => (ConfChangeType::AddNode, 0),
    };
    let mut request = ConfChange { node_id, ..ConfChange::default() };
    request.set_change_type(kind);
    request
}

fn election_ticks() -> usize {
    ELECTION_TICKS as usize + 1
}

fn config(me: MemberId, applied: u64) -> Config {
    Config {
        id: me.0,
        election_tick: election_ticks(),
        heartbeat_tick: HEARTBEAT_TICKS,
        applied,
        max_size_per_msg: u64::MAX,
        max_inflight_msgs: INFLIGHT_COUNT_MAX,
        check_quorum: true,
        pre_vote: true,
        batch_append: false,
        // Followers learn of a commit with the next entry: see `tell_commit`.
        skip_bcast_commit: true,
        ..Config::default()
    }
}
