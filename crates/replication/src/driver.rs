//! The state machine of one member: its state, and how it handles each event.
//!
//! Deliberately not here: turning the `raft` crate's output into actions (`turn`), and what only a leader does
//! (`leading`).
//!
//! # Invariants
//! - The same events give the same actions: the time and the random seed are arguments.
//! - The live state contains the entries up to `visible`, committed or not. While this node serves, it also contains
//!   everything journaled since. If one of these entries is superseded, or journaled batches never become an entry, the
//!   live state is reloaded before any client reads it.
//! - After a heartbeat, and after a restart, a member ignores vote requests for one election timeout on its own clock.
//!   The leader lease depends on this (see `lease`). Vote requests of a leadership transfer are exempt.
//! - A member ignores a `TimeoutNow` that was sent before the newest heartbeat it has received, because the leader may
//!   have aborted that transfer.

use crate::action::Action;
use crate::append::NewEntry;
use crate::catch_up::CatchUp;
use crate::checkpoints::Draft;
use crate::device::Device;
use crate::entries::{Entries, Entry, InconsistentLog, LogEnd};
use crate::event::{Event, Refused};
use crate::frame::{self, FrameError, MEMBER_LIST, MEMBER_LIST_RESPONSE, Metadata};
use crate::leading::{Transfer, WriteState};
use crate::lease::{self, Lease};
use crate::members::{ADDRESS_BYTES_MAX, Change, Member, MemberId, Members, Role};
use crate::recent::Compacted;
use crate::storage::Store;
use crate::storage_members::MemberLists;
use crate::timeout::Timeout;
use crate::turn::{PendingReady, Unsynced};
use crate::vote::Vote;
use bytes::Bytes;
use journal::Position;
use raft::prelude::{ConfChange, ConfChangeType, HardState, Message, MessageType};
use raft::{Config, RawNode, StateRole};
use std::collections::{BTreeMap, VecDeque};

/// Ticks in an election timeout. The `raft` crate is configured with one more, because the first tick may be partial.
const ELECTION_TICKS: u64 = 10;
pub(crate) const HEARTBEAT_TICKS: usize = 2;
/// Most ticks that one event catches up on. After a longer pause, this node must not conclude that the others were
/// silent.
const TICKS_AT_ONCE_MAX: u64 = 2;
/// Most messages with entries in flight to one member.
const INFLIGHT_COUNT_MAX: usize = 64;
/// The context with which the `raft` crate marks the vote requests of a leadership transfer.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// The parameters of a driver. Deliberately not `Default`.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The base election timeout. A follower that hears from no leader starts an election after a random time between one
    /// and two timeouts. It must be the same on all members; [`Driver::set_election_timeout`] sets another one.
    pub election_ns: u64,
    /// Seeds the randomized election timeouts, which make split votes rare.
    pub seed: u64,
}

/// The outcome of a proposed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The entry is committed: its writes took effect.
    Committed,
    /// Another entry was committed at its index: its writes certainly did not take effect.
    Superseded,
    /// The commit index has not reached its index yet.
    Pending,
    /// Its index was compacted away.
    Unknown,
}

/// The state of one member, as this node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its ID, role and address.
    pub member: Member,
    /// The last entry that it is known to have on disk (Raft's match index). 0 unless this node is the leader.
    pub stored: u64,
    /// The time since its last frame. `None` if none has arrived since this node started.
    pub silent_ns: Option<u64>,
    /// Whether its disk is full, according to its last frame.
    pub is_full: bool,
    /// Whether it lacks blob files that other members have, according to its last frame.
    pub lacks_blob_files: bool,
    /// Whether its node lacks log that was committed before its start, according to its last response.
    pub is_catching_up: bool,
}

/// The Raft state machine of one member: it takes [`Event`]s and returns [`Action`]s, and does no I/O.
pub struct Driver {
    pub(crate) raw: RawNode<Store>,
    pub(crate) me: MemberId,
    pub(crate) vote: Vote,
    pub(crate) members: Members,
    pub(crate) timeout: Timeout,
    pub(crate) now_ns: u64,
    ticked_ns: u64,
    random_state: u64,
    pub(crate) lease: lease::LeaseTracker,
    /// Vote requests are ignored until this time, because the leader's lease may rely on this member.
    no_vote_before_ns: u64,
    pub(crate) heartbeat: lease::NewestHeartbeat,
    /// When the last frame from each member arrived.
    pub(crate) last_heard_ns: BTreeMap<u64, u64>,
    /// The last entry that all members have, according to the leader's last heartbeat.
    pub(crate) matched_min: u64,

    pub(crate) queue: VecDeque<Action>,
    pub(crate) awaited: Awaited,
    pub(crate) pending_ready: Option<PendingReady>,
    pub(crate) unsynced: VecDeque<Unsynced>,
    pub(crate) durable: Position,
    /// The end of the last [`Action::Sync`].
    pub(crate) sync_requested: Position,
    /// End of the last record that the driver had appended.
    pub(crate) appended_end: Position,

    /// The last committed entry that is in the live state, or that the node was asked to load or apply.
    pub(crate) applied: u64,
    /// As `applied`, but also counts this node's own proposals, whose commands ran before they were committed.
    pub(crate) visible: u64,
    /// Whether the live state must be rebuilt from the checkpoints and the committed entries.
    pub(crate) must_load: bool,
    /// The ID of the last [`Action::Load`] or [`Action::Apply`]. `job_done` is that of the last finished one.
    pub(crate) job: u64,
    pub(crate) job_done: u64,

    pub(crate) write_state: WriteState,
    /// The leader of the last [`Action::LeaderChanged`]; 0 for none.
    pub(crate) leader: u64,
    /// The last commit index that was broadcast in a heartbeat of its own.
    pub(crate) commit_broadcast: u64,
    /// Batches before this position have been proposed.
    pub(crate) proposed: Position,
    pub(crate) effects_end: Position,
    /// The end of the last [`Action::Committed`].
    pub(crate) announced: Position,
    pub(crate) transfer: Option<Transfer>,
    pub(crate) snapshot_offered_ns: BTreeMap<u64, u64>,
    pub(crate) draft: Option<Draft>,
    pub(crate) compacted: Compacted,
    pub(crate) device: Device,
    pub(crate) catch_up: CatchUp,
    pub(crate) has_log: bool,
    pub(crate) lists: MemberLists,
    pub(crate) features: u64,
    /// [`Action::Retire`] or [`Action::DeleteLog`] was issued.
    is_withdrawn: bool,
}

/// The reply that the node owes the driver before it may ask for the next action.
#[derive(Clone, Debug)]
pub(crate) enum Awaited {
    Nothing,
    Entry(NewEntry),
    Settled,
    Stopped,
}

impl Driver {
    /// Opens the log of one member. `entries` has seen every record of the journal, which is durable and ends at
    /// `tail`. Perform the first actions at once: they load the live state.
    ///
    /// # Errors
    /// `VOTE` and `MEMBERS` are from different clusters.
    pub fn open(
        settings: Settings,
        vote: Vote,
        members: Members,
        entries: Entries,
        tail: Position,
        now_ns: u64,
    ) -> Result<Driver, InconsistentLog> {
        let end = entries.end();
        // `MEMBERS` contains only configuration changes that are committed and on this disk. A member that has applied
        // a removal must still know it after a power failure, because the others rely on that.
        let commit = entries.commit().max(members.index.min(end.index));
        if vote.cluster != members.cluster {
            return Err(InconsistentLog { index: end.index, what: "VOTE and MEMBERS are of different clusters" });
        }
        // A snapshot may come from a later term than `VOTE` has. This node has not voted in that term.
        let (term, voted_for) = if vote.term < end.term { (end.term, 0) } else { (vote.term, vote.voted_for) };
        let hard_state = HardState { term, vote: voted_for, commit, ..HardState::default() };
        // Raft delivers the configuration changes after those in `MEMBERS` again.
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
            timeout: Timeout::new(settings.election_ns, settings.election_ns),
            now_ns,
            ticked_ns: now_ns,
            random_state: settings.seed,
            lease: lease::LeaseTracker::new(settings.election_ns),
            no_vote_before_ns: now_ns + settings.election_ns,
            heartbeat: lease::NewestHeartbeat::default(),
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
            compacted: Compacted::default(),
            device: Device::default(),
            catch_up: CatchUp::default(),
            has_log,
            lists: MemberLists::default(),
            features: 0,
            is_withdrawn: false,
        };
        driver.randomize_timeout();
        if driver.members.ids(Role::Voter) == [driver.me.0] {
            // The only voter need not wait for an election timeout.
            let _ = driver.raw.campaign();
        }
        Ok(driver)
    }

    /// The longest time between two events.
    pub fn tick_ns(&self) -> u64 {
        self.timeout.shorter_ns() / ELECTION_TICKS
    }

    /// Changes this member's election timeout. The other members need not have the same one.
    ///
    /// # Panics
    /// If it is too short to be divided into ticks.
    pub fn set_election_timeout(&mut self, timeout_ns: u64) {
        assert!(ELECTION_TICKS <= timeout_ns, "a tick takes time");
        self.timeout = Timeout::new(self.timeout.base_ns, timeout_ns);
        // The response to an earlier heartbeat may be sent under the new timeout.
        self.withhold_votes();
    }

    /// Helps to elect no other leader for one timeout. An earlier promise stays in force.
    fn withhold_votes(&mut self) {
        self.no_vote_before_ns = self.no_vote_before_ns.max(self.now_ns + self.timeout.shorter_ns());
    }

    /// Handles one event. `now_ns` comes from a monotonic clock. Afterwards, perform all actions
    /// ([`Driver::next_action`]).
    ///
    /// # Errors
    /// The event was refused, and only the time has advanced. Actions may still follow.
    /// # Panics
    /// If actions of the previous event are outstanding.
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
        self.step_down_if_declined();
        if !self.leads() {
            self.device.elected_ns = self.now_ns;
        }
        let result = self.handle(event);
        self.randomize_timeout();
        self.fence();
        result
    }

    fn handle(&mut self, event: Event) -> Result<(), Refused> {
        match event {
            Event::Time => self.compacted.expire(self.now_ns),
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
            Event::Reload => self.must_load |= self.job_done < self.job,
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
        // A member whose disk hangs must not start an election, so it gets no ticks. A leader still needs them for its
        // heartbeats.
        let ticks = if self.leads() || !self.is_stalled() { ticks } else { 0 };
        for _ in 0..ticks.min(TICKS_AT_ONCE_MAX) {
            self.tick();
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

    /// Advances the heartbeat timer, and the election timer unless that must wait.
    fn tick(&mut self) {
        let elapsed = self.raw.raft.election_elapsed;
        // A candidate votes for itself.
        let campaign_ns = self.no_vote_before_ns.max(self.device.no_campaign_before_ns);
        let is_early = !self.leads() && election_ticks() <= elapsed + 1 && self.now_ns < campaign_ns;
        if self.timeout.count_tick() && !is_early {
            self.raw.tick();
        } else {
            self.raw.raft.election_elapsed = 0;
            self.raw.tick();
            self.raw.raft.election_elapsed = elapsed;
        }
    }

    /// Sets the randomized election timeout. The `raft` crate would use the thread's random generator; with this one,
    /// the same seed gives the same run.
    fn randomize_timeout(&mut self) {
        if self.raw.raft.election_elapsed == 0 {
            self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mixed = (self.random_state ^ (self.random_state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let drawn = election_ticks() + (mixed >> 33) as usize % ELECTION_TICKS as usize;
            // A leader serves only after it has applied its whole log. So a member that is still loading gets the
            // longest timeout.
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

    /// The leader, as far as this node knows.
    pub fn leader(&self) -> Option<MemberId> {
        Some(MemberId(self.raw.raft.leader_id)).filter(|id| id.0 != 0)
    }

    /// The current term.
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// All members, as of the last applied change.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The end of this node's log. Accept a snapshot only from a node whose log is at least as up to date.
    pub fn last(&self) -> LogEnd {
        self.entries().end()
    }

    /// The last entry that is certainly in the live state; 0 while entries are being loaded or applied.
    pub fn applied(&self) -> u64 {
        if self.job_done == self.job && !self.must_load { self.applied } else { 0 }
    }

    /// The lease, for the threads that serve clients.
    pub fn lease(&self) -> Lease {
        self.lease.handle()
    }

    /// Publishes the lease through the handle of this member's previous driver. Call it before the first event.
    pub fn continue_lease(&mut self, lease: Lease) {
        self.lease.adopt(lease);
    }

    /// The state of every member, as this node knows it.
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
            let is_catching_up = self.is_catching_up(member.id.0);
            MemberStatus { member: member.clone(), stored, silent_ns, is_full, lacks_blob_files, is_catching_up }
        };
        self.members.list().iter().map(status).collect()
    }

    /// The number of voters, this node included, that have everything up to `end` on disk, as WAITAOF counts them.
    /// Leader only; `end` is the end of a batch.
    pub fn copies_of(&self, end: Position) -> usize {
        let Some(entry) = self.entry_of(end) else { return 0 };
        let stored =
            |voter: &u64| self.raw.raft.prs().get(*voter).is_some_and(|progress| entry.index <= progress.matched);
        self.members.ids(Role::Voter).iter().filter(|voter| stored(voter)).count()
    }

    /// The index up to which a member needs the log to have all batches before `end`. `None` if the last of these
    /// batches has not been proposed yet.
    pub fn covering(&self, end: Position) -> Option<u64> {
        let entries = self.entries();
        let first = entries.first_where(|entry| end <= entry.end);
        match entries.get(first) {
            Some(entry) if end <= entry.start => Some(first - 1),
            Some(_) => Some(first),
            None => (end == Position::ZERO).then_some(0),
        }
    }

    /// The entry that contains the batch that ends at `end`. Call this for each waiting reply while performing
    /// [`Action::StopServing`]. `None` if the batch was never proposed, so that it certainly did not take effect.
    pub fn entry_of(&self, end: Position) -> Option<Entry> {
        let entries = self.entries();
        entries.get(entries.first_where(|entry| end <= entry.end)).filter(|entry| entry.start < end)
    }

    /// The outcome of the entry that was proposed with this index and term.
    pub fn outcome(&self, index: u64, term: u64) -> Outcome {
        // Until this index is committed, a later leader may restore an entry that was superseded here.
        if self.raw.raft.raft_log.committed < index {
            return Outcome::Pending;
        }
        match self.entries().term(index) {
            None => Outcome::Unknown,
            Some(committed) if committed == term => Outcome::Committed,
            Some(_) => Outcome::Superseded,
        }
    }

    /// Disables the quorum check, so that an isolated leader never steps down. Tests use this to prove that they detect
    /// the bug.
    #[doc(hidden)]
    pub fn plant_deaf_leader(&mut self) {
        self.raw.raft.set_check_quorum(false);
    }

    fn receive(&mut self, bytes: &Bytes) -> Result<(), Refused> {
        let (message, metadata) = frame::decode(bytes, self.members.cluster, self.me)?;
        let (from, kind, term) = (message.from, message.get_msg_type(), message.term);
        let asks_vote = matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        // A member that asks the leader for its vote does not receive that leader's messages, so it does not count as
        // reachable.
        if !(asks_vote && self.leads()) {
            self.last_heard_ns.insert(from, self.now_ns);
        }
        self.device.update_peer(from, kind, metadata);
        self.note_progress(&message);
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
        // The leader's lease depends on these two checks; see `lease`.
        if asks_vote && self.now_ns < self.no_vote_before_ns && message.context != CAMPAIGN_TRANSFER {
            return Ok(());
        }
        if kind == MessageType::MsgTimeoutNow && self.heartbeat.supersedes(from, metadata.sent_ns) {
            return Ok(());
        }
        self.step_raft(message);
        if term != self.raw.raft.term {
            return Ok(());
        }
        match kind {
            MessageType::MsgHeartbeat if self.raw.raft.leader_id == from => {
                self.heartbeat.receive(from, term, metadata.sent_ns);
                self.withhold_votes();
                self.matched_min = metadata.last;
            }
            MessageType::MsgHeartbeatResponse if self.leads() => self.heartbeat_acknowledged(from, metadata),
            _ => {}
        }
        Ok(())
    }

    /// Steps down, issues `last`, and ignores all further events.
    pub(crate) fn withdraw(&mut self, last: Action) {
        self.is_withdrawn = true;
        self.step_down();
        self.queue.push_back(last);
    }

    /// Whether a member acknowledges an entry that this leader does not have. The `raft` crate would panic on that.
    fn is_impossible(&self, message: &Message) -> bool {
        let is_acknowledgement = message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject;
        let is_for_this_leader = self.leads() && self.raw.raft.term <= message.term;
        is_acknowledgement && is_for_this_leader && self.raw.raft.raft_log.last_index() < message.index
    }

    fn heartbeat_acknowledged(&mut self, from: u64, Metadata { last, sent_ns, .. }: Metadata) {
        self.lease.acknowledge(from, sent_ns);
        self.renew_lease();
        // After a member has installed a snapshot, replication resumes at the end of its log. That end is only a hint,
        // which the next probe verifies.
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

    /// Renews the lease, but only while this node serves: before that, its live state may lack committed writes.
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

/// Converts a configuration change to the `raft` crate's type.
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
        // Followers learn of a commit with the next entry: see `broadcast_commit`.
        skip_bcast_commit: true,
        ..Config::default()
    }
}
