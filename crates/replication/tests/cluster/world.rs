//! A run: machines, clients, an operator and bad luck, all from one seed.
//!
//! A step is 10 ms of real time. Three machines begin as members, or five; two others join with empty disks, each time as a
//! new member, and members leave for good.

#[path = "world_moves.rs"]
mod moves;

use super::dice::Dice;
use super::judge::{Call, KEYS, Op, Verdict, judge};
use super::net::Net;
use super::node::{Counts, Node};
use super::pieces::{FIRSTS, Naming, named_in, piece_of};
use super::plant::Plant;
use base::BlobFileId;
use journal::Position;
use keyspace::record::names::BlobFileChanges;
use replication::{Change, ClusterId, Event, Member, MemberId, Members, Role, Vote};
use std::collections::{BTreeMap, BTreeSet};

/// Machines that do not begin as members.
const SPARE_MACHINES: u64 = 2;
const STEP_MS: u64 = 10;
/// Steps at the end in which nothing goes wrong any more.
const HEALTHY_STEPS: u64 = 1500;
/// Speeds of clocks, in hundredths. The fastest runs less than a third faster than the slowest: leases allow no more.
const SPEEDS: [u64; 3] = [100, 88, 77];
const CLUSTER: ClusterId = ClusterId([7; 16]);

/// What many runs came to.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    pub acknowledged: u64,
    pub reads: u64,
    pub refused: u64,
    pub unknown: u64,
    pub kills: u64,
    pub power_cuts: u64,
    pub joins: u64,
    pub removals: u64,
    pub transfers: u64,
    pub entries: u64,
    pub loads: u64,
    pub stops: u64,
    pub checkpoints: u64,
    pub copies: u64,
    pub segments_removed: u64,
    pub leased_reads: u64,
    pub confirmed_reads: u64,
    pub uploads: u64,
    pub fetched: u64,
    pub destroyed: u64,
    pub damaged: u64,
    pub deleted_logs: u64,
}

struct Machine {
    node: Option<Node>,
    /// Steps until the process is started again.
    down: u64,
    /// Steps until a sleeping process goes on.
    asleep: u64,
    /// Hundredths of a millisecond that its clock has not shown yet.
    clock: u64,
    speed: u64,
}

struct World {
    seed: u64,
    /// Voters that the operator wants.
    founders: u64,
    now: u64,
    dice: Dice,
    /// Decides which files of blobs are damaged.
    damages: Dice,
    net: Net,
    plant: Plant,
    machines: Vec<Machine>,
    calls: Vec<Call>,
    next_element: u64,
    /// Which content a version of a key named, on any leader, committed or not.
    named: BTreeMap<(usize, u64), Vec<u64>>,
    /// Elements that name files of blobs.
    namings: BTreeMap<u64, Naming>,
    next_change: u64,
    /// The spare machines are storage members, and nobody uploads.
    has_storage: bool,
    snapshots: Vec<moves::Snapshot>,
    slow_disk: usize,
    is_healthy: bool,
    /// Mixes everything that was sent: equal for equal runs.
    trace: u64,
    totals: Totals,
}

fn founders(count: u64, storage_count: u64) -> Members {
    let role = |id| if id <= count { Role::Voter } else { Role::Storage };
    Members::new(CLUSTER, 0, (1..=count + storage_count).map(|id| member(id, role(id))).collect())
}

fn member(id: u64, role: Role) -> Member {
    Member { id: MemberId(id), role, address: format!("machine-{id}") }
}

/// Runs one seed. Returns what tells this run from any other.
///
/// # Errors
/// What a client was told that is not true, or which replicas differ. Broken invariants panic.
pub fn run(seed: u64, steps: u64, plant: Plant, totals: &mut Totals) -> Result<u64, String> {
    run_world(World::new(seed, plant, plant == Plant::StaleSnapshot), steps, totals)
}

/// As [`run`], with storage members.
///
/// # Errors
/// As [`run`].
pub fn run_moves(seed: u64, steps: u64, totals: &mut Totals) -> Result<u64, String> {
    run_world(World::new(seed, Plant::Nothing, true), steps, totals)
}

fn run_world(mut world: World, steps: u64, totals: &mut Totals) -> Result<u64, String> {
    while world.now < steps + HEALTHY_STEPS {
        world.is_healthy = steps <= world.now;
        world.step()?;
        world.now += 1;
    }
    let result = world.verdict();
    totals.add(&world.totals);
    result.map(|()| world.trace)
}

impl World {
    fn new(seed: u64, plant: Plant, has_storage: bool) -> World {
        let mut dice = Dice(seed);
        let count = if seed % 4 == 3 && !has_storage { 5 } else { 3 };
        let members = founders(count, if has_storage { SPARE_MACHINES } else { 0 });
        let machine = |place: usize| {
            let vote = Vote::new(CLUSTER, MemberId(place as u64 + 1));
            let is_founder = place < members.list().len();
            let node = is_founder.then(|| Node::create(vote, &members, seed ^ place as u64, plant));
            Machine { node, down: 0, asleep: 0, clock: 0, speed: SPEEDS[(seed as usize + place) % SPEEDS.len()] }
        };
        let mut machines: Vec<Machine> = (0..(count + SPARE_MACHINES) as usize).map(machine).collect();
        for node in machines.iter_mut().filter_map(|machine| machine.node.as_mut()) {
            node.keep_bytes = dice.below(40_000) as u32;
        }
        let next_change = 300 + dice.below(600);
        World {
            seed,
            founders: count,
            now: 0,
            dice,
            damages: Dice(!seed),
            net: Net::default(),
            plant,
            machines,
            calls: Vec::new(),
            next_element: 1,
            named: BTreeMap::new(),
            namings: BTreeMap::new(),
            next_change,
            has_storage,
            snapshots: Vec::new(),
            slow_disk: usize::MAX,
            is_healthy: false,
            trace: seed,
            totals: Totals::default(),
        }
    }

    fn step(&mut self) -> Result<(), String> {
        self.spoil();
        self.operate();
        for place in 0..self.machines.len() {
            self.step_machine(place)?;
        }
        for place in (0..self.machines.len()).take(if self.has_storage { 0 } else { usize::MAX }) {
            self.carry_pieces(place)?;
        }
        Ok(())
    }

    /// What happens to files of blobs beside the log.
    fn carry_pieces(&mut self, place: usize) -> Result<(), String> {
        self.damage(place);
        self.compare_with_names(place);
        if !self.is_healthy && self.dice.chance(500) {
            return Ok(());
        }
        let Some(node) = self.awake(place) else { return Ok(()) };
        node.give_up_stale_uploads();
        node.settle_pieces(Position::ZERO);
        node.tell_pieces();
        let (id, serves, wanted) = (node.id, node.serves(), node.store.wanted(4));
        if serves {
            self.upload(place)?;
        }
        let other = self.dice.below(self.machines.len() as u64) as usize;
        if other == place || !self.net.joins(place, other) {
            return Ok(());
        }
        let Some(peer) = self.awake(other) else { return Ok(()) };
        let (peer_id, has_names) = (peer.id, peer.store.wanted_count().is_some());
        let found: Vec<_> = wanted.into_iter().filter(|id| peer.has_piece(*id)).collect();
        if serves && peer.driver.leader() == Some(id) {
            for element in self.awake(place).map_or_default(|node| node.lacked_by(peer_id)) {
                self.awake(other).expect("it is awake").receive_piece(piece_of(element));
                // The answer may get lost.
                if self.dice.chance(900) {
                    self.awake(place).expect("it is awake").note_holder(element, peer_id);
                }
            }
        }
        self.totals.fetched += found.len() as u64;
        let node = self.awake(place).expect("it is awake");
        for id in found {
            if !node.store.place(id).expect("the disk moves it") {
                node.receive_piece(id);
            }
        }
        let (lacks_any, last) = (node.store.wanted_count().is_none(), node.driver.last().index);
        let unnamed = node.store.unnamed().expect("the disk lists files");
        if node.driver.leader() == Some(peer_id) || serves {
            let leader = if serves { place } else { other };
            let leader = self.awake(leader).filter(|leader| leader.serves());
            let nameless = leader.map_or_default(|leader| leader.nameless(unnamed));
            self.awake(place).expect("it is awake").store.remove_unnamed(&nameless).expect("the disk removes them");
        }
        let is_ahead = self.awake(other).is_some_and(|peer| last <= peer.driver.applied());
        if lacks_any && !serves && has_names && is_ahead {
            self.compare_pieces(place, other);
        }
        Ok(())
    }

    /// A damaged file is found and put aside, while enough others have it.
    fn damage(&mut self, place: usize) {
        if self.is_healthy || !self.damages.chance(10) {
            return;
        }
        let first = self.damages.below(u64::from(FIRSTS.end)) as u8;
        let Some(id) = self.awake(place).and_then(|node| node.named_pieces(first).first().copied()) else { return };
        let others = self.machines.iter().enumerate().filter(|(other, _)| *other != place);
        let has_it = |(_, machine): &(usize, &Machine)| machine.node.as_ref().is_some_and(|node| node.has(id));
        if self.founders as usize / 2 < others.filter(has_it).count() {
            let aside = self.awake(place).expect("it is awake").store.quarantine(id);
            self.totals.damaged += u64::from(aside.expect("the disk moves it").is_some());
        }
    }

    /// A leader that does not know its files reads its own names. It may be that no other member knows them either.
    fn compare_with_names(&mut self, place: usize) {
        if self.awake(place).is_none_or(|node| !node.serves() || node.store.wanted_count().is_some()) {
            return;
        }
        let node = self.machines[place].node.as_mut().expect("it serves");
        node.store.begin_comparison();
        // What is not decided yet may never have been.
        if FIRSTS.map(|first| node.decided_pieces(first)).any(|decided| decided.is_none()) {
            return;
        }
        let mine: Vec<BlobFileId> = FIRSTS.flat_map(|first| node.named_pieces(first)).collect();
        let named = KEYS.iter().flat_map(|key| named_in(&node.read(key).0, &self.namings));
        let theirs: Vec<BlobFileId> = named.map(piece_of).collect();
        node.store.compare(&mine, &theirs).expect("the disk moves files");
        node.store.end_comparison().expect("the disk syncs");
    }

    fn compare_pieces(&mut self, place: usize, other: usize) {
        self.awake(place).expect("it is awake").store.begin_comparison();
        for first in FIRSTS {
            let mine = self.awake(place).expect("it is awake").named_pieces(first);
            let Some(theirs) = self.awake(other).expect("it is awake").decided_pieces(first) else { return };
            let node = self.awake(place).expect("it is awake");
            node.store.compare(&mine, &theirs).expect("the disk moves files");
        }
        self.awake(place).expect("it is awake").store.end_comparison().expect("the disk syncs");
    }

    /// The leader begins uploads, gives up some, and names those that a majority has.
    fn upload(&mut self, place: usize) -> Result<(), String> {
        let (is_healthy, early) = (self.is_healthy, self.plant == Plant::NameEarly);
        let [begins, gives_up] = [self.dice.chance(60), self.dice.chance(10)];
        let element = self.next_element;
        let node = self.awake(place).expect("it serves");
        if is_healthy || gives_up {
            node.uploads.clear();
            return Ok(());
        }
        let next = node.next_upload();
        if begins && node.uploads.len() < 3 {
            node.upload(element);
            self.next_element += 1;
            self.totals.uploads += 1;
        }
        match next {
            Some((element, has_majority)) if has_majority || early => self.name(place, element),
            _ => Ok(()),
        }
    }

    fn name(&mut self, place: usize, element: u64) -> Result<(), String> {
        let key = self.dice.below(KEYS.len() as u64) as usize;
        let node = self.awake(place).expect("it serves");
        let named = named_in(&node.read(KEYS[key]).0, &self.namings);
        let drops = self.dice.chance(500);
        let dropped = named.first().copied().filter(|_| drops);
        let node = self.awake(place).expect("it serves");
        let pieces = BlobFileChanges {
            kept: vec![node.take_upload(element)],
            dropped: dropped.map(piece_of).into_iter().collect(),
        };
        self.namings.insert(element, Naming { dropped });
        self.push_element(place, vec![key], element, &pieces)
    }

    /// The leader's disk is lost for good, right after it has answered. No other one may be missing, and earlier files must be
    /// on a majority again, after any change of members.
    fn destroy(&mut self, place: usize, answered: u64) {
        let node = self.machines[place].node.as_ref().expect("it answered");
        let voters: Vec<MemberId> = {
            let members = node.driver.members().list().iter().filter(|member| member.role == Role::Voter);
            members.map(|member| member.id).collect()
        };
        let nodes: Vec<&Node> = self.machines.iter().filter_map(|machine| machine.node.as_ref()).collect();
        let holders = |element: u64| {
            let has = |node: &&&Node| voters.contains(&node.id) && node.has(piece_of(element));
            nodes.iter().filter(has).count()
        };
        let are_all_there = voters.iter().all(|voter| self.place_of(*voter).is_some());
        let named = KEYS.iter().flat_map(|key| named_in(&node.read(key).0, &self.namings));
        let is_safe = named.filter(|element| *element != answered).all(|element| voters.len() / 2 < holders(element));
        if voters.len() as u64 == self.founders && are_all_there && is_safe && self.totals.destroyed == 0 {
            let node = self.machines[place].node.take().expect("it answered");
            self.totals.count(&node.counts);
            self.totals.destroyed += 1;
        }
    }

    /// Networks and disks.
    fn spoil(&mut self) {
        if self.is_healthy {
            self.net.heal();
            self.slow_disk = usize::MAX;
        } else {
            match self.dice.below(125) {
                0 => self.net.cut_some(self.machines.len(), &mut self.dice),
                1 => self.net.heal(),
                _ => {}
            }
        }
        if !self.is_healthy && self.dice.chance(2) {
            self.slow_disk = self.dice.below(self.machines.len() as u64 + 1) as usize;
        }
    }

    /// The node of a machine that is up.
    fn awake(&mut self, place: usize) -> Option<&mut Node> {
        let machine = &mut self.machines[place];
        machine.node.as_mut().filter(|_| machine.down == 0 && machine.asleep == 0)
    }

    fn place_of(&self, id: MemberId) -> Option<usize> {
        self.machines.iter().position(|machine| machine.node.as_ref().is_some_and(|node| node.id == id))
    }

    /// What the operator and the nodes' transport do: files for members that were left behind, members that come and go.
    fn operate(&mut self) {
        for place in 0..self.machines.len() {
            let Some(node) = self.awake(place) else { continue };
            for id in std::mem::take(&mut node.needy) {
                if self.has_storage { self.send_snapshot(place, id) } else { self.copy_files(place, id) }
            }
        }
        self.deliver_snapshots();
        if let Some(leader) =
            (0..self.machines.len()).find(|place| self.awake(*place).is_some_and(|node| node.serves()))
        {
            if self.has_storage {
                self.move_replicas(leader);
            } else {
                self.change_members(leader);
            }
            if !self.is_healthy && self.dice.chance(3) {
                let to = MemberId(1 + self.dice.below(self.totals.joins + self.founders));
                let told = self.awake(leader).map(|node| node.tell(Event::Transfer { to }));
                self.totals.transfers += u64::from(told.is_some_and(|told| told.is_ok()));
            }
        }
    }

    fn copy_files(&mut self, from: usize, to: MemberId) {
        let Some(place) = self.place_of(to) else { return };
        let Some(giver) = self.awake(from) else { return };
        let (last, files) = (giver.driver.last(), giver.give_files());
        let seed = self.seed ^ self.now;
        if let Some(taker) = self.awake(place)
            && taker.driver.last() <= last
        {
            taker.take_files(files, seed);
        }
    }

    fn change_members(&mut self, leader: usize) {
        let (now, is_healthy) = (self.now, self.is_healthy);
        let Some(node) = self.awake(leader) else { return };
        let status = node.driver.status();
        let last = node.driver.last().index;
        let voters = status.iter().filter(|status| status.member.role == Role::Voter).count();
        let lost =
            status.iter().find(|status| status.member.role == Role::Voter && self.place_of(status.member.id).is_none());
        // Nobody goes whose files another one still needs.
        let lacks = |gone: MemberId| status.iter().any(|status| status.member.id != gone && status.lacks_blob_files);
        if let Some(lost) = lost {
            if !lacks(lost.member.id) {
                let gone = Event::Change(Change::Remove(lost.member.id));
                let _ = self.awake(leader).map(|node| node.tell(gone));
            }
        } else if let Some(learner) = status.iter().find(|status| status.member.role == Role::Learner) {
            if self.place_of(learner.member.id).is_none() {
                self.join(leader, learner.member.id);
            } else if last < learner.stored + 5
                && !learner.lacks_blob_files
                && let Some(node) = self.awake(leader)
            {
                let promoted = Member { role: Role::Voter, ..learner.member.clone() };
                let _ = node.tell(Event::Change(Change::Set(promoted)));
            }
        } else if self.founders < voters as u64 {
            // The leader itself goes, too.
            let gone = status[self.dice.below(status.len() as u64) as usize].member.id;
            if !lacks(gone) {
                let _ = self.awake(leader).map(|node| node.tell(Event::Change(Change::Remove(gone))));
            }
        } else if self.next_change <= now && !is_healthy {
            self.next_change = now + 300 + self.dice.below(700);
            if self.machines.iter().any(|machine| machine.node.is_none())
                && let Some(node) = self.awake(leader)
            {
                let id = node.driver.members().next_id();
                let _ = node.tell(Event::Change(Change::Set(member(id.0, Role::Learner))));
            }
        }
    }

    /// An empty disk becomes the member whose number is committed, with the leader's files.
    fn join(&mut self, leader: usize, id: MemberId) {
        let Some(place) = self.machines.iter().position(|machine| machine.node.is_none()) else { return };
        let (seed, plant) = (self.seed ^ self.now, self.plant);
        let Some(node) = self.awake(leader) else { return };
        let (files, members) = (node.give_files(), node.driver.members().clone());
        let mut new = Node::create(Vote::new(CLUSTER, id), &members, seed, plant);
        new.take_files(files, seed);
        new.keep_bytes = self.dice.below(40_000) as u32;
        self.machines[place].node = Some(new);
        self.totals.joins += 1;
    }

    fn step_machine(&mut self, place: usize) -> Result<(), String> {
        let machine = &mut self.machines[place];
        machine.clock += STEP_MS * machine.speed;
        let passed = machine.clock / 100;
        machine.clock %= 100;
        let Some(node) = &mut machine.node else { return Ok(()) };
        node.pass_ms(passed);
        if 0 < machine.down {
            machine.down = if self.is_healthy { 0 } else { machine.down - 1 };
            if machine.down == 0 {
                node.restart(self.seed ^ self.now);
            }
            return Ok(());
        }
        if 0 < machine.asleep {
            machine.asleep = if self.is_healthy { 0 } else { machine.asleep - 1 };
            return Ok(());
        }
        if self.is_gone(place) {
            let node = self.machines[place].node.take().expect("it was there");
            self.totals.count(&node.counts);
            self.totals.removals += 1;
            return Ok(());
        }
        if !self.is_healthy && self.dice.chance(1) {
            self.crash(place);
            return Ok(());
        }
        if !self.is_healthy && self.dice.chance(2) {
            self.machines[place].asleep = 1 + self.dice.below(100);
            return Ok(());
        }
        self.run_node(place)
    }

    /// A removed member is switched off, whether or not it has heard of its removal, once a majority of the voters has: of these,
    /// one is left if others are lost for ever, and tells the rest. Before, all could still count on the removed one.
    fn is_gone(&self, place: usize) -> bool {
        let Some(id) = self.machines[place].node.as_ref().map(|node| node.id) else { return false };
        let nodes = || self.machines.iter().filter_map(|machine| machine.node.as_ref());
        let knows = |node: &&Node| node.driver.members().was_removed(id);
        let is_widely_known = |leader: &Node| {
            let voters = || leader.driver.members().list().iter().filter(|member| member.role == Role::Voter);
            let is_voter = |node: &&Node| voters().any(|voter| voter.id == node.id);
            voters().count() / 2 < nodes().filter(is_voter).filter(knows).count()
        };
        nodes().filter(|node| node.serves()).filter(knows).any(is_widely_known)
    }

    fn crash(&mut self, place: usize) {
        let power = self.dice.chance(500).then(|| self.dice.roll());
        let down = 1 + self.dice.below(120);
        let machine = &mut self.machines[place];
        machine.down = down;
        machine.node.as_mut().expect("it runs").crash(power);
        if power.is_some() { self.totals.power_cuts += 1 } else { self.totals.kills += 1 }
    }

    fn run_node(&mut self, place: usize) -> Result<(), String> {
        // Commands may run, and be answered, before the driver hears what happened while the process slept.
        let clients_first = self.dice.chance(500);
        if clients_first {
            self.run_clients(place)?;
            self.machines[place].node.as_mut().expect("it runs").resolve();
        }
        let (frames, is_healthy) = (self.net.deliver(self.now, place), self.is_healthy);
        let node = self.machines[place].node.as_mut().expect("it runs");
        node.tell(Event::Time).expect("time passes");
        for frame in frames {
            // Frames for a member that this machine was before are refused.
            let _ = node.tell(Event::Frame(frame));
        }
        if let Some(fault) = node.fault {
            return Err(format!("member {} retired although its disk is intact: {fault}", node.id));
        }
        if let Some(members) = node.demoted.take() {
            self.delete_log(place, &members);
            return Ok(());
        }
        if !clients_first {
            self.run_clients(place)?;
        }
        let dice = &mut self.dice;
        let node = self.machines[place].node.as_mut().expect("it runs");
        if dice.chance(50) {
            node.spill(KEYS[dice.below(KEYS.len() as u64) as usize]);
        }
        if dice.chance(100) {
            node.checkpoint_some();
        }
        while node.has_work() && (is_healthy || dice.chance(600)) {
            node.work();
        }
        if dice.chance(700) {
            node.journaled();
        }
        if is_healthy || dice.chance(if self.slow_disk == place { 20 } else { 400 }) {
            node.sync();
        }
        node.resolve();
        self.collect(place);
        Ok(())
    }

    /// Takes what a node sends, to others and to clients.
    fn collect(&mut self, place: usize) {
        let node = self.machines[place].node.as_mut().expect("it runs");
        let (frames, answers) = (std::mem::take(&mut node.outbox), std::mem::take(&mut node.answers));
        for (to, bytes) in frames {
            self.trace = Dice(self.trace ^ u64::from(base::checksum::crc32c(&bytes))).roll();
            if let Some(target) = self.place_of(to) {
                self.net.send(self.now, &mut self.dice, place, target, bytes, self.is_healthy);
                if !self.net.joins(place, target) {
                    let node = self.machines[place].node.as_mut().expect("it runs");
                    node.tell(Event::Unreachable { member: to }).expect("own events are not refused");
                }
            }
        }
        for (call, happened) in answers {
            if happened {
                self.calls[call].returned = Some(self.now);
            } else {
                self.calls[call].is_refused = true;
            }
            if let Op::Push { element, .. } = self.calls[call].op
                && happened
                && self.namings.contains_key(&element)
                && !self.is_healthy
                && self.dice.chance(100)
                && self.machines[place].node.as_ref().is_some_and(Node::serves)
            {
                self.destroy(place, element);
            }
        }
    }

    /// Several transactions between two turns of the driver.
    fn run_clients(&mut self, place: usize) -> Result<(), String> {
        // Now and then a node is only read from: nothing of its own holds replies back then.
        let is_calm = (self.now / 100 + place as u64).is_multiple_of(3);
        for _ in 0..self.dice.below(5) {
            let node = self.machines[place].node.as_ref().expect("it runs");
            if self.is_healthy || !node.serves() {
                break;
            }
            if !is_calm && self.dice.chance(700) { self.push(place)? } else { self.read(place) }
        }
        Ok(())
    }

    fn push(&mut self, place: usize) -> Result<(), String> {
        let count = KEYS.len() as u64;
        let mut keys = vec![self.dice.below(count) as usize];
        if self.dice.chance(300) {
            let other = self.dice.below(count) as usize;
            if !keys.contains(&other) {
                keys.push(other);
            }
        }
        let element = self.next_element;
        self.next_element += 1;
        self.push_element(place, keys, element, &BlobFileChanges::default())
    }

    fn push_element(
        &mut self,
        place: usize,
        keys: Vec<usize>,
        element: u64,
        pieces: &BlobFileChanges,
    ) -> Result<(), String> {
        let call = self.calls.len();
        let names: Vec<&[u8]> = keys.iter().map(|key| KEYS[*key]).collect();
        let node = self.machines[place].node.as_mut().expect("it runs");
        let pushed = node.push_with(&names, element, pieces);
        node.hold_write(call, pushed.revealed);
        for (key, version) in keys.iter().zip(&pushed.versions) {
            let content = node.read(KEYS[*key]).0;
            let named = self.named.entry((*key, version.0)).or_insert_with(|| content.clone());
            if *named != content {
                return Err(format!("version {version:?} names both {named:?} and {content:?}"));
            }
        }
        let saw = pushed.lengths.iter().map(|length| vec![*length as u64]).collect();
        self.note(Op::Push { keys, element }, saw);
        Ok(())
    }

    fn read(&mut self, place: usize) {
        let (call, key) = (self.calls.len(), self.dice.below(KEYS.len() as u64) as usize);
        let node = self.machines[place].node.as_mut().expect("it runs");
        let (elements, revealed) = node.read(KEYS[key]);
        node.hold_read(call, revealed);
        self.note(Op::Read { key }, vec![elements]);
    }

    fn note(&mut self, op: Op, saw: Vec<Vec<u64>>) {
        self.calls.push(Call { op, invoked: self.now, saw, returned: None, is_refused: false });
    }

    /// Everything converges, is the same byte for byte, and is what clients were told.
    fn verdict(&mut self) -> Result<(), String> {
        let Some(leader) = (0..self.machines.len()).find(|place| self.awake(*place).is_some_and(|node| node.serves()))
        else {
            let state = |machine: &Machine| {
                machine.node.as_ref().map(|node| (node.id, node.driver.leader(), node.driver.last()))
            };
            return Err(format!("nobody serves in the end: {:?}", self.machines.iter().map(state).collect::<Vec<_>>()));
        };
        let node = self.machines[leader].node.as_ref().expect("it serves");
        let (dump, members) = (node.dump(), node.driver.members().clone());
        for member in members.list() {
            let place = self.place_of(member.id).ok_or_else(|| format!("member {} is nowhere", member.id))?;
            let other = self.machines[place].node.as_ref().expect("it is there");
            if member.role == Role::Storage {
                let found = (other.driver.has_log(), other.driver.leader(), other.driver.members());
                if found != (false, Some(node.id), &members) {
                    return Err(format!("storage member {} is out of date: {found:?}", member.id));
                }
                continue;
            }
            let other = other.dump();
            if other != dump {
                let lines = other.lines().zip(dump.lines()).find(|(one, other)| one != other);
                return Err(format!("members {} and {} differ: {lines:?}", member.id, node.id));
            }
        }
        let finals: Vec<Vec<u64>> = KEYS.iter().map(|key| node.read(key).0).collect();
        for member in members.list().iter().filter(|_| !self.has_storage) {
            let place = self.place_of(member.id).expect("it was compared");
            self.judge_pieces(self.machines[place].node.as_ref().expect("it is there"), &finals)?;
        }
        self.totals.entries += node.driver.last().index;
        let Verdict { acknowledged, reads, refused, unknown } = judge(&self.calls, &finals)?;
        let totals = &mut self.totals;
        (totals.acknowledged, totals.reads, totals.refused, totals.unknown) = (acknowledged, reads, refused, unknown);
        for node in self.machines.iter().filter_map(|machine| machine.node.as_ref()) {
            totals.count(&node.counts);
        }
        Ok(())
    }
}

impl World {
    /// A member has the files that have a name, whole, and no others.
    fn judge_pieces(&self, node: &Node, finals: &[Vec<u64>]) -> Result<(), String> {
        let named = finals.iter().flat_map(|list| named_in(list, &self.namings));
        let expected: BTreeSet<BlobFileId> = named.map(piece_of).collect();
        let found: BTreeSet<BlobFileId> = FIRSTS.flat_map(|first| node.named_pieces(first)).collect();
        let unnamed = node.store.unnamed().expect("the disk lists files");
        if let Some(lost) = expected.iter().find(|id| !node.has_piece(**id)) {
            return Err(format!("member {} does not have the piece {lost}", node.id));
        }
        let (wanted, left) = (node.store.wanted_count(), found.difference(&expected).chain(&unnamed).next());
        match left {
            None if wanted == Some(0) => Ok(()),
            _ => Err(format!("member {} wants {wanted:?} pieces, and has {left:?}, which has no name", node.id)),
        }
    }
}

impl Totals {
    fn count(&mut self, counts: &Counts) {
        self.loads += counts.loads;
        self.stops += counts.stops;
        self.checkpoints += counts.checkpoints;
        self.copies += counts.copies;
        self.segments_removed += counts.segments_removed;
        self.leased_reads += counts.leased_reads;
        self.confirmed_reads += counts.confirmed_reads;
    }

    fn numbers(&mut self) -> [&mut u64; 22] {
        [
            &mut self.acknowledged,
            &mut self.reads,
            &mut self.refused,
            &mut self.unknown,
            &mut self.kills,
            &mut self.power_cuts,
            &mut self.joins,
            &mut self.removals,
            &mut self.transfers,
            &mut self.entries,
            &mut self.loads,
            &mut self.stops,
            &mut self.checkpoints,
            &mut self.copies,
            &mut self.segments_removed,
            &mut self.leased_reads,
            &mut self.confirmed_reads,
            &mut self.uploads,
            &mut self.fetched,
            &mut self.destroyed,
            &mut self.damaged,
            &mut self.deleted_logs,
        ]
    }

    fn add(&mut self, other: &Totals) {
        let mut other = *other;
        for (sum, number) in self.numbers().into_iter().zip(other.numbers()) {
            *sum += *number;
        }
    }
}
