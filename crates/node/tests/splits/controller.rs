//! A model of the controller, the map and the supervisor of `service::cluster::shards`.
//!
//! The map is not stored in shard 0 here: a change is durable at once, and reaches each machine later. The controller's steps are
//! lost, delayed and repeated, and also go to deposed leaders.

use crate::cluster::node::Node;
use crate::cluster::plant::Plant;
use crate::world::{MACHINE_COUNT, VOTER_COUNT, World, machine_of, member};
use base::DbId;
use base::slot::SLOT_COUNT;
use keyspace::Share;
use replication::{Change, Event, Member, MemberId, Role, Vote};
use std::collections::BTreeMap;

/// A lost voter is removed after five election timeouts, as in the real controller. The split relies on this being longer than a
/// lease: otherwise the parent could shrink to two voters while a child of two, one of them lost, still seems to commit.
const LOST_AFTER_STEPS: u64 = 100;

/// A shard that is being split off by the leader of its parent in `term`.
#[derive(Clone, Copy, Debug)]
pub struct Pending {
    pub share: Share,
    pub parent: u32,
    pub term: u64,
}

/// Which shard has which keys.
#[derive(Clone, Debug)]
pub struct Map {
    pub active: BTreeMap<u32, Share>,
    pub pending: BTreeMap<u32, Pending>,
    last: u32,
}

#[derive(Clone, Copy)]
pub enum Step {
    Split { is_wanted: bool },
    Activate,
}

/// A step on its way to a machine, or its answer on the way back.
#[derive(Clone, Copy)]
pub struct Message {
    pub child: u32,
    pub pending: Pending,
    pub step: Step,
    pub due: u64,
    to: usize,
}

#[derive(Default)]
pub struct Controller {
    pub map: Map,
    /// It does nothing before this step, as during an election in shard 0.
    pub absent_until: u64,
    /// The operator wants no split before this step.
    pub withdrawn_until: u64,
    /// The step at which a machine was lost.
    pub lost_at: u64,
    steps: Vec<Message>,
    /// Each with whether the step is done. Otherwise the split is canceled.
    answers: Vec<(Message, bool)>,
}

impl Default for Map {
    fn default() -> Map {
        Map { active: [(0, Share::WHOLE)].into(), pending: BTreeMap::new(), last: 0 }
    }
}

impl Map {
    /// The splits that are due: each parent, and the share of its child.
    fn due(&self) -> Vec<(u32, Share)> {
        let next = |(shard, share): (&u32, &Share)| match shard {
            0 => share.has_db(DbId(0)).then(|| (0, Share::of_database(DbId(0), true))),
            _ => (SLOT_COUNT / 4 < share.end - share.first).then(|| (*shard, share.upper_half())),
        };
        self.active.iter().filter_map(next).collect()
    }

    pub fn is_complete(&self) -> bool {
        self.pending.is_empty() && self.due().is_empty()
    }

    fn is_canceled(&self, shard: u32) -> bool {
        shard <= self.last && !self.pending.contains_key(&shard) && !self.active.contains_key(&shard)
    }
}

impl Message {
    /// The shard whose leader takes the step.
    pub fn shard(&self) -> u32 {
        if matches!(self.step, Step::Activate) { self.child } else { self.pending.parent }
    }
}

impl Controller {
    /// Takes the steps that have arrived at a machine, the newest first. Each has a task of its own, so they can overtake.
    pub fn receive(&mut self, now: u64, place: usize) -> Vec<Message> {
        let mut arrived: Vec<_> =
            self.steps.extract_if(.., |message| message.to == place && message.due <= now).collect();
        arrived.reverse();
        arrived
    }
}

/// Ends the search for blob files that follows a snapshot. There are none here.
fn forget_blobs(node: &mut Node) {
    if node.store.wanted_count().is_none() {
        node.store.begin_comparison();
        node.store.end_comparison().expect("the disk syncs");
        node.tell_pieces();
    }
}

impl World {
    /// The arrival of a message that is sent now. `None` if it is lost.
    fn arrival(&mut self) -> Option<u64> {
        let delay_max = if self.is_due(950) { 3 } else { 150 };
        self.is_due(950).then(|| self.now + 1 + self.dice.below(delay_max))
    }

    fn any_leader(&mut self, shard: u32) -> Option<usize> {
        let leaders = self.leaders(shard);
        leaders.get(self.dice.below(leaders.len().max(1) as u64) as usize).copied()
    }

    fn send_step(&mut self, child: u32, pending: Pending, step: Step) {
        let message = Message { child, pending, step, due: 0, to: 0 };
        if let (Some(to), Some(due)) = (self.any_leader(message.shard()), self.arrival()) {
            self.controller.steps.push(Message { due, to, ..message });
        }
    }

    pub fn answer(&mut self, message: Message, is_done: bool) {
        let due = self.arrival();
        self.controller.answers.extend(due.map(|due| (Message { due, ..message }, is_done)));
    }

    /// One turn of the controller.
    pub fn control(&mut self) {
        let now = self.now;
        if now < self.controller.absent_until {
            return;
        }
        let answers: Vec<_> = self.controller.answers.extract_if(.., |(message, _)| message.due <= now).collect();
        for (Message { child, pending, step, .. }, is_done) in answers {
            match step {
                Step::Split { .. } if is_done => self.send_step(child, pending, Step::Activate),
                _ => self.end_split(child, is_done),
            }
        }
        let is_wanted = self.controller.withdrawn_until <= now;
        for (child, pending) in self.controller.map.pending.clone() {
            if self.dice.chance(200) {
                self.send_step(child, pending, Step::Split { is_wanted });
            }
        }
        for (parent, share) in self.controller.map.due() {
            let is_busy = self.controller.map.pending.values().any(|pending| pending.parent == parent);
            if let Some(place) = self.any_leader(parent).filter(|_| is_wanted && !is_busy && self.dice.chance(100)) {
                let (term, map) = (self.machines[place].replicas[&parent].journal.term(), &mut self.controller.map);
                map.last += 1;
                map.pending.insert(map.last, Pending { share, parent, term });
                self.aim_pause(place);
            }
        }
        let map = &self.controller.map;
        for shard in map.active.keys().chain(map.pending.keys()).copied().collect::<Vec<_>>() {
            if let Some(place) = self.any_leader(shard).filter(|place| self.machines[*place].runs(now)) {
                self.change_members(place, shard);
            }
        }
    }

    fn end_split(&mut self, child: u32, is_done: bool) {
        let map = &mut self.controller.map;
        let Some(Pending { share, parent, .. }) = map.pending.remove(&child) else { return };
        if is_done {
            map.active.entry(parent).and_modify(|had| *had = had.without(share));
            map.active.insert(child, share);
        }
        self.count(if is_done { "splits" } else { "canceled splits" });
    }

    /// Brings a shard to three voters, one change at a time, and replaces those of a lost machine.
    fn change_members(&mut self, place: usize, shard: u32) {
        let driver = &self.machines[place].replicas[&shard].driver;
        let (status, last) = (driver.status(), driver.last().index);
        let is_missing = |member: &Member| self.place_of(shard, member.id).is_none();
        let lost =
            status.iter().find(|one| is_missing(&one.member) && (one.member.role == Role::Voter || 0 < one.stored));
        let change = if let Some(lost) = lost {
            if self.now < self.controller.lost_at + LOST_AFTER_STEPS {
                return;
            }
            Change::Remove(lost.member.id)
        } else if let Some(learner) = status.iter().find(|one| one.member.role == Role::Learner) {
            if is_missing(&learner.member) {
                return self.send_snapshot(place, shard, learner.member.id);
            } else if learner.stored == 0 || learner.stored + 5 <= last {
                return;
            }
            Change::Set(Member { role: Role::Voter, ..learner.member.clone() })
        } else if status.len() < VOTER_COUNT {
            let (id, target) = (driver.members().next_id(), self.dice.below(MACHINE_COUNT as u64) as usize);
            if !self.machines[target].runs(self.now) || status.iter().any(|one| machine_of(&one.member) == target) {
                return;
            }
            Change::Set(member(id, Role::Learner, target))
        } else {
            return;
        };
        // It is refused while another change is under way.
        let _ = self.replica(place, shard).map(|node| node.tell(Event::Change(change)));
    }

    /// Gives the leader's files to a new learner, or to a replica that is too far behind.
    fn send_snapshot(&mut self, place: usize, shard: u32, to: MemberId) {
        let (seed, is_sent) = (self.dice.roll(), self.is_due(300));
        let giver = &self.machines[place].replicas[&shard];
        let (last, members) = (giver.driver.last(), giver.driver.members().clone());
        let Some(target) = members.get(to).map(machine_of) else { return };
        let machine = &self.machines[target];
        let is_wanted = match machine.replicas.get(&shard) {
            Some(taker) => taker.id == to && taker.driver.last() <= last,
            None => members.role(to) == Some(Role::Learner) && !machine.map.is_canceled(shard),
        };
        if is_sent && is_wanted && machine.runs(self.now) && self.net.joins(place, target) {
            let files = giver.give_files();
            let create = || Node::create(Vote::new(members.cluster, to), &members, seed, Plant::Nothing);
            let taker = self.machines[target].replicas.entry(shard).or_insert_with(create);
            taker.take_files(files, seed);
            taker.keep_bytes = self.dice.below(20_000) as u32;
            self.count("snapshots");
        }
    }

    /// One turn of a machine's supervisor: it sends snapshots, and deletes canceled and removed replicas.
    pub fn supervise(&mut self, place: usize) {
        if self.is_due(100) {
            self.machines[place].map = self.controller.map.clone();
        }
        for shard in self.shards_on(place) {
            let node = self.replica(place, shard).expect("it is there");
            forget_blobs(node);
            let (id, is_empty) = (node.id, node.keyspace.share() == Share::NONE);
            for to in std::mem::take(&mut node.needy) {
                self.send_snapshot(place, shard, to);
            }
            let has_removed = |leader: &usize| self.machines[*leader].replicas[&shard].driver.members().was_removed(id);
            if self.leaders(shard).iter().any(has_removed) || (is_empty && self.machines[place].map.is_canceled(shard))
            {
                self.machines[place].replicas.remove(&shard);
            }
        }
    }
}
