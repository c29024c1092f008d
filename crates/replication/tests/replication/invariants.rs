//! One test for each invariant of replication, on three nodes whose network, disks and time the test controls.

use crate::cluster::node::{ELECTION_MS, Node};
use crate::cluster::plant::Plant;
use base::{PartitionId, TimeMs, Version};
use bytes::Bytes;
use env::Clock;
use journal::{Journal, Options, Position, Record, RecordHead, RecordKind, Reserve, SegmentId, SyncMode};
use replication::{
    ADDRESS_BYTES_MAX, Change, ClusterId, Driver, Entries, Event, FrameError, LogEnd, LogFault, Member, MemberId,
    Members, Outcome, Refused, Role, Vote,
};
use sim::{SimClock, SimDisk};
use std::sync::Arc;

const CLUSTER: ClusterId = ClusterId([1; 16]);
const STEP_MS: u64 = 10;
const ELECTION_STEPS: usize = (ELECTION_MS / STEP_MS) as usize;

fn member(id: u64, role: Role) -> Member {
    Member { id: MemberId(id), role, address: String::new() }
}

/// Nodes 1 to 3, as `nodes[0]` to `nodes[2]`.
struct Trio {
    nodes: Vec<Node>,
    is_up: [bool; 3],
    is_synced: [bool; 3],
    /// Who neither sends nor hears.
    isolated: Option<usize>,
    /// Who does not get on with loading its state.
    loading: Option<usize>,
    calls: usize,
}

impl Trio {
    fn new() -> Trio {
        Trio::with_roles([Role::Voter; 3])
    }

    fn with_roles(roles: [Role; 3]) -> Trio {
        let members = Members::new(CLUSTER, 0, (1..).zip(roles).map(|(id, role)| member(id, role)).collect());
        let node = |id| Node::create(Vote::new(CLUSTER, MemberId(id)), &members, id, Plant::Nothing);
        let mut trio = Trio {
            nodes: (1..=3).map(node).collect(),
            is_up: [true; 3],
            is_synced: [true; 3],
            isolated: None,
            loading: None,
            calls: 0,
        };
        trio.run_until("a first leader serves", |trio| trio.leader().is_some());
        trio
    }

    fn step(&mut self) {
        let mut frames: Vec<(usize, usize, Bytes)> = Vec::new();
        for place in 0..3 {
            self.nodes[place].pass_ms(STEP_MS);
            if !self.is_up[place] {
                continue;
            }
            let node = &mut self.nodes[place];
            node.tell(Event::Time).expect("time passes");
            while node.has_work() && self.loading != Some(place) {
                node.work();
            }
            node.journaled();
            if self.is_synced[place] && !node.hangs {
                node.sync();
            }
            node.resolve();
            frames.extend(node.outbox.drain(..).map(|(to, bytes)| (place, to.0 as usize - 1, bytes)));
        }
        for (from, to, bytes) in frames {
            if self.is_up[to] && self.isolated.is_none_or(|isolated| from != isolated && to != isolated) {
                let _ = self.nodes[to].tell(Event::Frame(bytes));
            }
        }
        for place in 0..3 {
            for to in std::mem::take(&mut self.nodes[place].needy) {
                self.copy_files(place, to.0 as usize - 1);
            }
        }
    }

    fn copy_files(&mut self, from: usize, to: usize) {
        let is_ahead = self.nodes[to].driver.last() <= self.nodes[from].driver.last();
        if self.is_up[to] && self.isolated.is_none() && is_ahead {
            let files = self.nodes[from].give_files();
            self.nodes[to].take_files(files, 7);
        }
    }

    fn run(&mut self, steps: usize) {
        (0..steps).for_each(|_| self.step());
    }

    fn run_until(&mut self, what: &str, is_so: impl Fn(&Trio) -> bool) {
        for _ in 0..40 * ELECTION_STEPS {
            if is_so(self) {
                return;
            }
            self.step();
        }
        panic!("it never came that {what}");
    }

    /// Who serves, of those that others can reach.
    fn leader(&self) -> Option<usize> {
        (0..3).find(|place| self.is_up[*place] && self.isolated != Some(*place) && self.nodes[*place].serves())
    }

    /// Writes at `place`, and returns the number of the call.
    fn push(&mut self, place: usize) -> usize {
        self.calls += 1;
        let pushed = self.nodes[place].push(&[b"list"], self.calls as u64);
        self.nodes[place].hold_write(self.calls, pushed.revealed);
        self.calls
    }

    fn read(&mut self, place: usize) -> usize {
        self.calls += 1;
        let (_, revealed) = self.nodes[place].read(b"list");
        self.nodes[place].hold_read(self.calls, revealed);
        self.calls
    }

    fn checkpoint(&mut self, place: usize) {
        (0..4).for_each(|_| self.nodes[place].checkpoint_some());
    }

    fn list(&self, place: usize) -> Vec<u64> {
        self.nodes[place].read(b"list").0
    }

    /// Replaces the leader by cutting it off.
    fn depose(&mut self) -> (usize, usize) {
        let old = (0..3).find(|place| self.nodes[*place].serves()).expect("somebody serves");
        self.isolated = Some(old);
        self.run_until("another one serves", |trio| trio.leader().is_some());
        (old, self.leader().expect("somebody serves"))
    }
}

#[test]
fn invariant_1_no_reply_leaves_before_what_it_reveals_is_committed() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    trio.run(5);
    trio.isolated = Some(leader);
    let (write, read) = (trio.push(leader), trio.read(leader));
    trio.run(ELECTION_STEPS / 4);
    assert_eq!(trio.nodes[leader].answers, [], "the leader alone has it");
    trio.isolated = None;
    trio.run(10);
    assert_eq!(trio.nodes[leader].answers, [(write, true), (read, true)]);
}

#[test]
fn invariant_2_when_leadership_ends_replies_are_settled_by_entry_and_never_by_position() {
    let mut trio = Trio::new();
    trio.run(5);
    let old = trio.leader().unwrap();
    trio.isolated = Some(old);
    let proposed = trio.push(old);
    trio.run(2);
    let (_, new) = trio.depose();
    for _ in 0..50 {
        trio.push(new);
    }
    trio.isolated = None;
    trio.run_until("the old leader has everything", |trio| trio.list(old).len() == 50 && !trio.nodes[old].has_work());
    trio.run(5);
    // Its journal is long past the place of the write, which was superseded.
    assert_eq!(trio.nodes[old].answers, [(proposed, false)]);
    assert!(!trio.list(new).contains(&(proposed as u64)));
}

#[test]
fn invariant_2_a_write_is_refused_only_once_what_took_its_place_is_committed() {
    let journal = journal();
    let begin = journal.tail();
    for (index, term, commit) in [(1, 1, 0), (2, 3, 1)] {
        append(&journal, RecordKind::Entry, index, term, &entry_body(begin, begin, commit, 1));
    }
    let driver = driver(&journal, begin, None);
    assert_eq!([driver.outcome(1, 1), driver.outcome(1, 2)], [Outcome::Committed, Outcome::Superseded]);
    // Entry 2 of term 3 may itself give way to that of term 2, which another member may still have.
    assert_eq!([driver.outcome(2, 2), driver.outcome(2, 3), driver.outcome(3, 3)], [Outcome::Pending; 3]);
}

#[test]
fn invariant_3_a_checkpoint_takes_effect_only_when_everything_it_shows_is_committed() {
    let mut trio = Trio::new();
    trio.run(5);
    let leader = trio.leader().unwrap();
    trio.isolated = Some(leader);
    trio.push(leader);
    trio.checkpoint(leader);
    trio.run(ELECTION_STEPS / 4);
    assert_eq!(trio.nodes[leader].counts.checkpoints, 0);
    trio.isolated = None;
    trio.run(10);
    assert_eq!(trio.nodes[leader].counts.checkpoints, 1);
    // On a follower it begins behind what is applied, and nothing is lost that comes later.
    let follower = (leader + 1) % 3;
    trio.checkpoint(follower);
    trio.push(leader);
    trio.run(10);
    assert_eq!(trio.nodes[follower].counts.checkpoints, 1);
    trio.nodes[follower].crash(Some(1));
    trio.nodes[follower].restart(2);
    trio.run(10);
    assert_eq!(trio.nodes[follower].dump(), trio.nodes[leader].dump());
}

/// A journal of its own, and a function that appends to it.
fn journal() -> Arc<Journal> {
    let options = Options {
        segment_bytes: 64 << 10,
        sync: SyncMode::Os,
        salt: 1,
        clock: Arc::new(SimClock::new()) as Arc<dyn Clock>,
        fatal: Box::new(|error| panic!("{error}")),
    };
    let mut ignore = |_: Position, _: &Record<'_>| Ok(());
    Journal::open(Arc::new(SimDisk::new()), options, None, &mut ignore).expect("opens").0
}

fn append(journal: &Journal, kind: RecordKind, version: u64, term: u64, body: &[u8]) -> journal::Appended {
    let head = RecordHead { kind, partition: PartitionId(0), version: Version(version), time: TimeMs(0), term };
    journal.append(&head, body, Reserve::Keep).expect("there is room")
}

/// The body of a record of kind `Entry`, as docs/format.md has it.
fn entry_body(start: Position, end: Position, commit: u64, previous_term: u64) -> Vec<u8> {
    let numbers = [start.to_raw(), end.to_raw(), commit, previous_term];
    numbers.iter().flat_map(|number| number.to_le_bytes()).chain([0]).collect()
}

/// The driver of a member that has this journal from `begin` on, and checkpoints that begin at `start`.
fn driver(journal: &Journal, begin: Position, start: Option<Position>) -> Driver {
    let mut entries = Entries::new();
    journal.scan_range(begin..journal.tail(), &mut |_, record| Ok(entries.add_record(record)?)).expect("in order");
    entries.finish(start).expect("in order");
    let voters = vec![member(1, Role::Voter), member(2, Role::Voter)];
    let (vote, members) = (Vote::new(CLUSTER, MemberId(1)), Members::new(CLUSTER, 0, voters));
    let settings = replication::Settings { election_ns: 1_000_000, seed: 1 };
    Driver::open(settings, vote, members, entries, journal.tail(), 0).expect("opens")
}

#[test]
fn invariant_4_commitment_is_read_only_from_a_record_that_states_it() {
    let journal = journal();
    let begin = journal.tail();
    for index in 1..=3 {
        let batch = append(&journal, RecordKind::Batch, index, 1, b"x");
        append(&journal, RecordKind::Entry, index, 1, &entry_body(batch.start, batch.end, index / 3, 1));
    }
    // The checkpoints begin behind all of them, which proves nothing.
    let mut driver = driver(&journal, begin, Some(journal.tail()));
    let Some(replication::Action::Load { entries, .. }) = driver.next_action() else { panic!("state is loaded first") };
    assert_eq!(entries.iter().map(|entry| entry.index).collect::<Vec<_>>(), [1], "only entry 1 is stated");
}

#[test]
fn invariant_5_an_entry_without_records_is_where_the_one_before_ends_and_checkpoints_wait_for_it() {
    let mut trio = Trio::new();
    trio.push(trio.leader().unwrap());
    trio.run(10);
    let (_, new) = trio.depose();
    trio.run(10);
    let (mut before, mut empty) = (Position::ZERO, 0);
    for (start, end) in trio.nodes[new].entry_places() {
        assert!(before <= start, "places ascend with indexes");
        empty += usize::from(start == end && start == before);
        before = end;
    }
    assert!(0 < empty, "a new leader's first entry has no records");
    // A change of members has none either.
    trio.isolated = Some(new);
    trio.nodes[new].tell(Event::Change(Change::Set(member(4, Role::Learner)))).unwrap();
    trio.checkpoint(new);
    trio.run(ELECTION_STEPS / 4);
    assert_eq!(trio.nodes[new].counts.checkpoints, 0, "it would forget an entry that the node has acknowledged");
}

#[test]
fn invariant_6_what_a_checkpoint_rests_on_is_durable_before_it_takes_effect() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    trio.push(leader);
    trio.run(10);
    trio.is_synced[leader] = false;
    trio.checkpoint(leader);
    trio.run(10);
    assert_eq!(trio.nodes[leader].counts.checkpoints, 0, "everything is committed, but not stated on this device");
    trio.is_synced[leader] = true;
    trio.run(2);
    assert_eq!(trio.nodes[leader].counts.checkpoints, 1);
    trio.nodes[leader].crash(Some(3));
    trio.nodes[leader].restart(4);
    trio.run_until("somebody serves", |trio| trio.leader().is_some());
    trio.run(10);
    assert_eq!(trio.list(leader), [1]);
}

#[test]
fn invariant_7_an_entry_owns_only_the_records_in_its_span_that_carry_its_term() {
    let journal = journal();
    let start = journal.tail();
    append(&journal, RecordKind::Batch, 1, 1, b"of a leader before");
    append(&journal, RecordKind::Batch, 2, 2, b"its own");
    append(&journal, RecordKind::Image, 2, 0, b"an image");
    let entry = replication::Entry { index: 1, term: 2, start, end: journal.tail() };
    let mut owned = Vec::new();
    let mut visit = |_: Position, record: &Record<'_>| {
        owned.push(record.body.to_vec());
        Ok(())
    };
    entry.each_record(&journal, Position::ZERO, &mut visit).unwrap();
    assert_eq!(owned, [b"its own".to_vec()]);
    // That no command writes while a follower appends, every node of the simulation asserts at each append.
}

#[test]
fn invariant_8_a_new_term_raises_every_version() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    let before = trio.nodes[leader].push(&[b"list"], 1).versions[0];
    trio.run(5);
    let (_, new) = trio.depose();
    let after = trio.nodes[new].push(&[b"list"], 2).versions[0];
    assert!(before.0 + (1 << 24) < after.0, "{before:?} {after:?}");
}

#[test]
fn invariant_9_a_leader_that_cannot_serve_yet_still_hands_out_files() {
    let mut trio = Trio::new();
    trio.run(5);
    let leader = trio.leader().unwrap();
    let (behind, other) = ((leader + 1) % 3, (leader + 2) % 3);
    trio.is_up[behind] = false;
    // The log no longer reaches back to the one that is down.
    for _ in 0..4 {
        for _ in 0..200 {
            trio.push(leader);
            trio.step();
        }
        trio.checkpoint(leader);
        trio.run(5);
    }
    assert!(0 < trio.nodes[leader].counts.checkpoints);
    trio.is_up[other] = false;
    trio.nodes[leader].crash(None);
    trio.nodes[leader].restart(5);
    trio.is_up[behind] = true;
    trio.run_until("the two serve", |trio| trio.leader().is_some());
    assert_eq!(trio.leader(), Some(leader), "the other one's log is too old");
    assert!(0 < trio.nodes[behind].counts.copies, "it was needed for a majority, and needed files for that");
}

#[test]
fn invariant_10_a_removed_leader_steps_down_when_the_change_is_applied() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    let id = trio.nodes[leader].id;
    trio.run(5);
    trio.nodes[leader].tell(Event::Change(Change::Remove(id))).unwrap();
    trio.run_until("it is removed", |trio| trio.nodes[leader].is_removed);
    assert!(!trio.nodes[leader].serves());
    trio.run_until("another one serves", |trio| trio.leader().is_some_and(|other| other != leader));
}

#[test]
fn invariant_11_files_are_taken_only_from_a_log_that_reaches_at_least_as_far() {
    let end = |term, index| LogEnd { term, index };
    assert!(end(2, 9) < end(3, 1), "a later term has every committed entry of an earlier one");
    assert!(end(3, 1) < end(3, 2));
    let mut trio = Trio::new();
    let (old, new) = {
        let old = trio.leader().unwrap();
        trio.isolated = Some(old);
        for _ in 0..9 {
            trio.push(old);
            trio.run(1);
        }
        trio.depose()
    };
    // The one that was cut off has the longer log, and is the one behind.
    let (old, new) = (trio.nodes[old].driver.last(), trio.nodes[new].driver.last());
    assert!(new.index < old.index);
    assert!(old < new);
}

/// Commits a write without one follower, and restores the other one to the time before. Returns the leader, the follower that
/// is down, and the restored one.
fn roll_back_a_follower(trio: &mut Trio) -> [usize; 3] {
    trio.run(5);
    let leader = trio.leader().expect("a leader serves");
    let (absent, restored) = ((leader + 1) % 3, (leader + 2) % 3);
    trio.is_up[absent] = false;
    let old_copy = trio.nodes[restored].disk.content();
    for _ in 0..5 {
        trio.push(leader);
        trio.run(5);
    }
    trio.nodes[restored].disk = SimDisk::holding(old_copy);
    trio.nodes[restored].restart(7);
    [leader, absent, restored]
}

#[test]
fn a_member_that_knows_of_its_rollback_never_votes_again() {
    let mut trio = Trio::new();
    let [leader, absent, restored] = roll_back_a_follower(&mut trio);
    trio.run_until("the rollback is noticed", |trio| trio.nodes[restored].fault.is_some());
    (trio.is_up[leader], trio.is_up[absent]) = (false, true);
    trio.run(10 * ELECTION_STEPS);
    assert_eq!(trio.leader(), None, "the only intact copy of the writes is down");
    trio.is_up[leader] = true;
    trio.run_until("the follower has the writes", |trio| trio.nodes[absent].read(b"list").0.len() == 5);
}

#[test]
fn a_member_whose_committed_entries_were_lost_by_the_others_notices_it() {
    let mut trio = Trio::new();
    let [leader, absent, _] = roll_back_a_follower(&mut trio);
    (trio.is_up[leader], trio.is_up[absent]) = (false, true);
    trio.run_until("the others elect a leader", |trio| trio.leader().is_some());
    trio.is_up[leader] = true;
    trio.run_until("it notices", |trio| matches!(trio.nodes[leader].fault, Some(LogFault::Diverged { .. })));
    assert!(!trio.nodes[leader].serves());
}

#[test]
fn invariant_12_an_empty_disk_is_a_new_member_and_its_old_number_is_never_used_again() {
    let mut trio = Trio::new();
    trio.run(5);
    let leader = trio.leader().unwrap();
    let lost = (leader + 1) % 3;
    let id = trio.nodes[lost].id;
    let members = trio.nodes[leader].driver.members().clone();
    // The disk is replaced, and the node comes back under its old number.
    trio.nodes[lost] = Node::create(Vote::new(CLUSTER, id), &members, 9, Plant::Nothing);
    trio.nodes[leader].outbox.clear();
    trio.run(ELECTION_STEPS / 2);
    assert!(matches!(trio.nodes[lost].fault, Some(LogFault::RolledBack { last: 0, .. })));
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    trio.run(5);
    trio.nodes[leader].tell(Event::Change(Change::Remove(id))).unwrap();
    trio.run_until("it is removed", |trio| trio.nodes[leader].driver.members().get(id).is_none());
    let again = trio.nodes[leader].tell(Event::Change(Change::Set(member(id.0, Role::Learner))));
    assert_eq!(again, Err(Refused::NumberUsed(id)));
    assert_eq!(trio.nodes[leader].driver.members().next_id(), MemberId(4));
}

#[test]
fn features_are_enabled_on_every_member_unless_a_node_joined_since_they_were_accepted() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    trio.run(5);
    let enable = |next_id| Event::Change(Change::Enable { features: 256, next_id: MemberId(next_id) });
    let join = || Event::Change(Change::Set(member(4, Role::Learner)));
    let before = trio.nodes[leader].driver.members().list().to_vec();
    trio.nodes[leader].tell(enable(4)).unwrap();
    assert_eq!(trio.nodes[leader].tell(join()), Err(Refused::ChangePending));
    trio.run_until("all have enabled them", |trio| trio.nodes.iter().all(|node| node.features == 256));
    assert_eq!(trio.nodes[leader].driver.members().list(), before);
    trio.nodes[leader].tell(join()).unwrap();
    assert_eq!(trio.nodes[leader].tell(enable(4)), Err(Refused::ChangePending));
    trio.run_until("it has joined", |trio| trio.nodes[leader].driver.members().get(MemberId(4)).is_some());
    assert_eq!(trio.nodes[leader].tell(enable(4)), Err(Refused::MemberJoined));
}

#[test]
fn further_features_are_enabled_on_voters_and_storage_members() {
    let mut trio = Trio::with_roles([Role::Voter, Role::Voter, Role::Storage]);
    let leader = trio.leader().unwrap();
    // Three upgrades: to the features up to 16, to feature 17, and to 18 and 19.
    for (features, enabled) in [(0xff68, 0xff68), (0x1_0000, 0x1_ff68), (0x6_0000, 0x7_ff68)] {
        trio.run(5);
        trio.nodes[leader].tell(Event::Change(Change::Enable { features, next_id: MemberId(4) })).unwrap();
        trio.run_until("all have enabled them", |trio| trio.nodes.iter().all(|node| node.features == enabled));
    }
}

/// A lease survives neither a transfer nor a sleep.
/// Otherwise a member with much data would get copies for ever, as it opens each one for longer than an election takes.
#[test]
fn a_member_that_got_files_is_not_offered_them_again() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    let behind = (leader + 1) % 3;
    trio.is_up[behind] = false;
    while trio.nodes[leader].driver.last().index < 100 || trio.nodes[leader].counts.checkpoints == 0 {
        trio.push(leader);
        trio.step();
        trio.checkpoint(leader);
    }
    trio.is_up[behind] = true;
    trio.run_until("it gets files", |trio| trio.nodes[behind].counts.copies == 1);
    trio.is_up[behind] = false;
    trio.run(2 * ELECTION_STEPS);
    trio.is_up[behind] = true;
    trio.run(2 * ELECTION_STEPS);
    assert_eq!(trio.nodes[behind].driver.last(), trio.nodes[leader].driver.last());
    assert_eq!(trio.nodes[behind].counts.copies, 1);
}

#[test]
fn a_transfer_loses_no_write_and_ends_the_lease_first() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    trio.run(5);
    let to = (leader + 1) % 3;
    let calls: Vec<usize> = (0..5).map(|_| trio.push(leader)).collect();
    trio.nodes[leader].tell(Event::Transfer { to: MemberId(to as u64 + 1) }).unwrap();
    assert!(!trio.nodes[leader].driver.lease().is_valid(0));
    assert!(!trio.nodes[leader].serves(), "nothing new is written");
    let loads = trio.nodes[leader].counts.loads;
    trio.run_until("the other one serves", |trio| trio.leader() == Some(to));
    let told: Vec<(usize, bool)> = calls.iter().map(|call| (*call, true)).collect();
    assert_eq!(trio.nodes[leader].answers, told);
    assert_eq!(trio.nodes[leader].counts.loads, loads, "its state was whole and stays");
}

#[test]
fn a_transfer_that_a_slow_command_prevents_changes_nothing() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    trio.run(20);
    let (term, to) = (trio.nodes[leader].driver.last().term, MemberId((leader as u64 + 1) % 3 + 1));
    let call = trio.push(leader);
    trio.nodes[leader].is_busy = true;
    trio.nodes[leader].tell(Event::Transfer { to }).unwrap();
    assert!(trio.nodes[leader].serves() && trio.nodes[leader].has_lease());
    let later = trio.push(leader);
    trio.run(ELECTION_STEPS * 4);
    assert_eq!(trio.nodes[leader].answers, [(call, true), (later, true)]);
    assert_eq!((trio.leader(), trio.nodes[leader].driver.last().term), (Some(leader), term));
    trio.nodes[leader].is_busy = false;
    trio.nodes[leader].tell(Event::Transfer { to }).unwrap();
    trio.run_until("the other one serves", |trio| trio.leader() == Some(to.0 as usize - 1));
}

#[test]
fn followers_learn_of_the_last_commit_although_no_write_follows() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    trio.push(leader);
    trio.run_until("all members show it", |trio| (0..3).all(|place| trio.list(place) == [1]));
    assert_eq!(trio.leader(), Some(leader));
}

#[test]
fn an_offer_that_was_given_up_is_ignored_when_it_comes_at_last() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    trio.run(20);
    let to = (leader + 1) % 3;
    trio.nodes[leader].tell(Event::Transfer { to: MemberId(to as u64 + 1) }).unwrap();
    let offer: Vec<(MemberId, Bytes)> = std::mem::take(&mut trio.nodes[leader].outbox);
    assert_eq!(offer.len(), 1);
    trio.run_until("the leader serves again", |trio| trio.leader() == Some(leader));
    trio.run(20);
    assert!(trio.nodes[leader].has_lease(), "the other one has answered since");
    for (id, bytes) in offer {
        let _ = trio.nodes[id.0 as usize - 1].tell(Event::Frame(bytes));
    }
    trio.run(2 * ELECTION_STEPS);
    assert_eq!(trio.leader(), Some(leader));
}

#[test]
fn a_rescue_ignores_a_pending_change_that_names_a_lost_voter() {
    let mut trio = Trio::new();
    let survivor = trio.leader().unwrap();
    let lost = (survivor + 1) % 3;
    (trio.is_up[lost], trio.is_up[(survivor + 2) % 3]) = (false, false);
    let moved = Member { address: "elsewhere".to_owned(), ..member(lost as u64 + 1, Role::Voter) };
    trio.nodes[survivor].tell(Event::Change(Change::Set(moved))).unwrap();
    trio.run(5 * ELECTION_STEPS);
    trio.nodes[survivor].rescue(ClusterId([2; 16]));
    trio.run(5 * ELECTION_STEPS);
    assert_eq!(trio.leader(), Some(survivor));
    assert_eq!(trio.nodes[survivor].driver.members().list().len(), 1);
}

#[test]
fn the_last_survivor_is_rescued_as_a_cluster_of_its_own() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    trio.push(leader);
    trio.run(10);
    let survivor = (leader + 1) % 3;
    (trio.is_up[leader], trio.is_up[(leader + 2) % 3]) = (false, false);
    trio.run(5 * ELECTION_STEPS);
    assert_eq!(trio.leader(), None, "one of three is no majority");
    trio.nodes[survivor].rescue(ClusterId([2; 16]));
    trio.run(5);
    assert_eq!(trio.leader(), Some(survivor));
    assert_eq!(trio.list(survivor), [1]);
    assert_eq!(trio.nodes[survivor].driver.members().next_id(), MemberId(4), "numbers go on");
    // One that was thought dead comes back, and still believes that it leads.
    trio.nodes[leader].pass_ms(ELECTION_MS / 2);
    trio.nodes[leader].tell(Event::Time).unwrap();
    let heartbeats = std::mem::take(&mut trio.nodes[leader].outbox);
    assert!(!heartbeats.is_empty());
    for (_, bytes) in heartbeats.into_iter().filter(|(to, _)| *to == MemberId(survivor as u64 + 1)) {
        let refused = trio.nodes[survivor].tell(Event::Frame(bytes));
        assert_eq!(refused, Err(Refused::Frame(FrameError::Cluster(CLUSTER))));
    }
}

#[test]
fn a_directory_with_data_founds_a_cluster_and_others_join_with_its_files() {
    let members = Members::new(CLUSTER, 0, vec![member(1, Role::Voter)]);
    let mut founder = Node::found(Vote::new(CLUSTER, MemberId(1)), &members, &[7, 8]);
    let alone = |node: &mut Node| {
        node.pass_ms(STEP_MS);
        node.tell(Event::Time).unwrap();
        while node.has_work() {
            node.work();
        }
        node.journaled();
        node.sync();
    };
    (0..3).for_each(|_| alone(&mut founder));
    assert!(founder.serves(), "the only voter waits for nobody");
    assert_eq!(founder.read(b"list").0, [7, 8]);
    founder.tell(Event::Change(Change::Set(member(2, Role::Learner)))).unwrap();
    let revealed = founder.push(&[b"list"], 9).revealed;
    (0..3).for_each(|_| alone(&mut founder));
    assert_eq!(founder.driver.copies_of(revealed), 1);
    assert!(founder.needy.is_empty(), "it has heard nothing from the other one");
    let joined = Vote::new(CLUSTER, MemberId(2));
    let mut other = Node::create(joined, founder.driver.members(), 2, Plant::Nothing);
    for _ in 0..20 {
        for (_, bytes) in std::mem::take(&mut founder.outbox) {
            other.tell(Event::Frame(bytes)).unwrap();
        }
        alone(&mut other);
        for (_, bytes) in std::mem::take(&mut other.outbox) {
            founder.tell(Event::Frame(bytes)).unwrap();
        }
        alone(&mut founder);
        if !std::mem::take(&mut founder.needy).is_empty() {
            other.take_files(founder.give_files(), 3);
        }
    }
    assert_eq!(other.counts.copies, 1, "an empty log does not reach back to what was there before");
    assert_eq!(other.read(b"list").0, [7, 8, 9]);
    assert_eq!(other.dump(), founder.dump());
}

#[test]
fn a_leader_whose_device_hangs_gives_way_and_follows_when_it_goes_on() {
    let mut trio = Trio::new();
    let old = trio.leader().unwrap();
    trio.push(old);
    trio.run(10);
    trio.nodes[old].hangs = true;
    trio.push(old);
    trio.run_until("another one serves", |trio| trio.leader().is_some_and(|leader| leader != old));
    let new = trio.leader().unwrap();
    trio.push(new);
    trio.run(3 * ELECTION_STEPS);
    assert_eq!(trio.leader(), Some(new), "it does not try to lead while it cannot store a vote");
    trio.nodes[old].hangs = false;
    trio.run(ELECTION_STEPS);
    assert_eq!(trio.list(old), [1, 3], "what the others never got is taken back");
}

#[test]
fn a_member_that_is_still_loading_does_not_lead_while_another_can() {
    let mut trio = Trio::new();
    for seed in 0..10 {
        let slow = (trio.leader().unwrap() + 1) % 3;
        trio.loading = Some(slow);
        trio.nodes[slow].crash(None);
        trio.nodes[slow].restart(seed);
        trio.run(2 * ELECTION_STEPS);
        trio.depose();
        (trio.loading, trio.isolated) = (None, None);
        trio.run(2 * ELECTION_STEPS);
    }
}

#[test]
fn a_leader_whose_device_is_only_slow_to_sync_leads_on() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    trio.is_synced[leader] = false;
    for _ in 0..20 * ELECTION_STEPS {
        trio.push(leader);
        trio.step();
    }
    assert_eq!(trio.leader(), Some(leader), "the others store what is written");
}

#[test]
fn members_know_of_each_other_who_has_no_room() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    let other = (leader + 1) % 3;
    let full =
        |trio: &Trio| -> Vec<bool> { trio.nodes[leader].driver.status().iter().map(|member| member.is_full).collect() };
    for is_full in [true, false] {
        trio.nodes[other].tell(Event::DiskSpace { is_full }).unwrap();
        trio.run(ELECTION_STEPS);
        let expected: Vec<bool> = (0..3).map(|place| is_full && place == other).collect();
        assert_eq!(full(&trio), expected);
    }
}

#[test]
fn a_new_leader_does_not_rely_on_a_full_member_before_the_others_could_answer() {
    let mut trio = Trio::new();
    let full = trio.leader().unwrap();
    let (next, slow) = ((full + 1) % 3, (full + 2) % 3);
    trio.nodes[full].tell(Event::DiskSpace { is_full: true }).unwrap();
    trio.run(4 * ELECTION_STEPS);
    trio.isolated = Some(slow);
    trio.nodes[full].tell(Event::Transfer { to: MemberId(next as u64 + 1) }).unwrap();
    trio.run_until("the next member serves", |trio| trio.leader() == Some(next));
    assert!(trio.nodes[next].driver.follower_room(|_| 0).is_none());
    trio.run(ELECTION_STEPS);
    assert!(trio.nodes[next].driver.follower_room(|_| 0).is_some(), "the slow member counts as down");
}

#[test]
fn an_address_that_members_could_not_read_back_is_refused_before_it_is_in_the_log() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    let at = |bytes| Event::Change(Change::Set(Member { address: "h".repeat(bytes), ..member(2, Role::Voter) }));
    let last = trio.nodes[leader].driver.last();
    assert_eq!(trio.nodes[leader].tell(at(ADDRESS_BYTES_MAX + 1)), Err(Refused::AddressTooLong));
    assert_eq!(trio.nodes[leader].driver.last(), last);
    assert_eq!(trio.nodes[leader].tell(at(ADDRESS_BYTES_MAX)), Ok(()));
    trio.run(ELECTION_STEPS);
    let address_bytes = |node: &Node| node.driver.members().get(MemberId(2)).map(|member| member.address.len());
    assert!(trio.nodes.iter().all(|node| address_bytes(node) == Some(ADDRESS_BYTES_MAX)));
}

#[test]
fn an_entry_ends_with_its_segment_however_much_was_journaled_at_once() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    let begun = trio.nodes[leader].journal_end().segment;
    while trio.nodes[leader].journal_end().segment.0 < begun.0 + 3 {
        trio.push(leader);
    }
    trio.run(ELECTION_STEPS);
    let Position { segment, .. } = trio.nodes[leader].journal_end();
    for segment in begun.0..segment.0 {
        let end = Position { segment: SegmentId(segment + 1), offset: journal::HEADER_BYTES };
        let entry = trio.nodes[leader].driver.entry_of(end).expect("everything is in an entry");
        assert_eq!(entry.end, end, "{entry:?}");
    }
    let list = trio.list(leader);
    assert_eq!(list.len(), trio.calls);
    assert!((0..3).all(|place| trio.list(place) == list));
}

#[test]
fn reads_need_no_round_trip_while_the_lease_holds() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    trio.run(20);
    trio.read(leader);
    trio.nodes[leader].resolve();
    let counts = trio.nodes[leader].counts;
    assert_eq!((counts.leased_reads, counts.confirmed_reads), (1, 0));
    // The process sleeps. What it read before may be old by the time it goes on.
    trio.read(leader);
    trio.nodes[leader].pass_ms(ELECTION_MS);
    trio.nodes[leader].resolve();
    assert_eq!(trio.nodes[leader].counts.leased_reads, 1);
    trio.run(10);
    assert_eq!(trio.nodes[leader].counts.confirmed_reads, 1);
}

#[test]
fn bent_and_foreign_frames_are_refused_and_change_nothing() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    trio.push(leader);
    trio.nodes[leader].journaled();
    let (to, frame) = trio.nodes[leader].outbox.pop().expect("the write goes to the others");
    let taker = &mut trio.nodes[to.0 as usize - 1];
    let last = taker.driver.last();
    for bit in 0..frame.len() * 8 {
        let mut bent = frame.to_vec();
        bent[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(taker.tell(Event::Frame(bent.into())), Err(Refused::Frame(FrameError::Damaged)));
    }
    for cut in 0..frame.len() {
        assert!(taker.tell(Event::Frame(frame.slice(..cut))).is_err());
    }
    assert_eq!(taker.driver.last(), last);
    let stranger = trio.nodes[leader].tell(Event::Frame(frame.clone()));
    assert_eq!(stranger, Err(Refused::Frame(FrameError::NotForMe(to))));
    assert!(trio.nodes[to.0 as usize - 1].tell(Event::Frame(frame)).is_ok());
    assert!(last < trio.nodes[to.0 as usize - 1].driver.last());
}

/// Writes more entries than fit into the window, while the link to one follower delivers less than one of them per heartbeat.
/// If `breaks`, the link first loses a full window. Returns how many frames with entries it has carried beyond one per write.
fn repeats_on_a_slow_link(breaks: bool, is_reported: bool) -> usize {
    const WRITES: usize = 100;
    const WINDOW: usize = 64;
    let mut trio = Trio::new();
    trio.run(ELECTION_STEPS);
    let leader = trio.leader().expect("there is one");
    let slow = (leader + 1) % 3;
    let member = MemberId(slow as u64 + 1);
    trio.nodes[leader].slow_member = Some(member);
    let waiting = |trio: &Trio| trio.nodes[leader].slow_frames.iter().filter(|(frame, _)| frame.has_entries()).count();
    for _ in 0..WRITES {
        trio.push(leader);
        trio.step();
    }
    if breaks {
        trio.nodes[leader].slow_frames.clear();
    }
    if is_reported {
        trio.nodes[leader].tell(Event::Unreachable { member }).expect("the driver accepts it");
        trio.run(ELECTION_STEPS);
        assert_eq!(waiting(&trio), 0, "probes carry no batches");
    }
    let mut repeats = 0;
    for _ in 0..2 * WRITES {
        trio.run(ELECTION_STEPS / 2);
        assert!(waiting(&trio) <= WINDOW, "heartbeats do not widen the window");
        while let Some((frame, bytes)) = trio.nodes[leader].slow_frames.pop_front() {
            let before = trio.nodes[slow].driver.last();
            trio.nodes[slow].tell(Event::Frame(bytes)).expect("the driver accepts it");
            if frame.has_entries() {
                repeats += usize::from(trio.nodes[slow].driver.last() == before);
                break;
            }
        }
    }
    assert_eq!(trio.list(slow).len(), WRITES);
    repeats
}

#[test]
fn a_slow_link_carries_each_entry_once() {
    assert_eq!(repeats_on_a_slow_link(false, false), 0);
}

#[test]
fn lost_entries_are_sent_once_more_whether_or_not_the_loss_is_reported() {
    assert_eq!(repeats_on_a_slow_link(true, true), 0);
    assert_eq!(repeats_on_a_slow_link(true, false), 0);
}

#[test]
fn no_lease_outlasts_an_election_whatever_the_timeouts_are_and_however_they_change() {
    const TIMEOUTS_MS: [u64; 3] = [ELECTION_MS / 4, ELECTION_MS, 4 * ELECTION_MS];
    for case in 0..54 {
        let [of_leader, before, after] = [1, 3, 9].map(|digit| TIMEOUTS_MS[case / digit % 3]);
        let mut trio = Trio::new();
        let first = trio.leader().unwrap();
        for (place, node) in trio.nodes.iter_mut().enumerate() {
            node.driver.set_election_timeout(1_000_000 * if place == first { of_leader } else { before });
        }
        trio.run(2 * ELECTION_STEPS);
        trio.run_until("it has a lease", |trio| trio.nodes[first].has_lease());
        trio.isolated = Some(first);
        for place in [(first + 1) % 3, (first + 2) % 3] {
            if 27 <= case {
                trio.nodes[place].crash(None);
                trio.nodes[place].restart(place as u64);
            }
            trio.nodes[place].driver.set_election_timeout(1_000_000 * after);
        }
        trio.run((3 * after / 4 / STEP_MS) as usize);
        assert_eq!(trio.leader(), None, "case {case}: the timeout has not passed");
        trio.run_until("another one serves", |trio| trio.leader().is_some());
        assert!(!trio.nodes[first].has_lease(), "case {case}");
    }
}
