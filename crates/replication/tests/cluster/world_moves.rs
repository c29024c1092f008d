//! Runs in which the operator keeps moving the log between three voters and two storage members. Files are slow on their way.

use super::{Plant, World, member};
use replication::{Change, Event, MEMBERS_PATH, MemberId, Members, Role};
use std::collections::BTreeMap;

/// A copy of a directory on its way.
pub struct Snapshot {
    arrival: u64,
    to: MemberId,
    last: replication::LogEnd,
    files: BTreeMap<String, Vec<u8>>,
}

impl World {
    /// One change of roles, at a random time.
    pub(super) fn move_replicas(&mut self, leader: usize) {
        let node = self.awake(leader).expect("it serves");
        let (status, last) = (node.driver.status(), node.driver.last().index);
        let with_role = |role| status.iter().filter(|one| one.member.role == role).collect::<Vec<_>>();
        let (voters, learners, storage) = (with_role(Role::Voter), with_role(Role::Learner), with_role(Role::Storage));
        let set = |id: MemberId, role| Change::Set(member(id.0, role));
        let change = if let Some(lost) = status.iter().find(|one| self.place_of(one.member.id).is_none()) {
            Change::Remove(lost.member.id)
        } else if 3 < voters.len() {
            set(voters[self.dice.below(voters.len() as u64) as usize].member.id, Role::Learner)
        } else if let Some(learner) = learners.first() {
            if 0 < learner.stored && last < learner.stored + 5 && self.dice.chance(200) {
                set(learner.member.id, Role::Voter)
            } else if self.dice.chance(if learner.stored == 0 { 10 } else { 200 }) {
                set(learner.member.id, Role::Storage)
            } else {
                return;
            }
        } else if !self.is_healthy && !storage.is_empty() && self.dice.chance(100) {
            set(storage[self.dice.below(storage.len() as u64) as usize].member.id, Role::Learner)
        } else {
            return;
        };
        let _ = self.awake(leader).map(|node| node.tell(Event::Change(change)));
    }

    pub(super) fn send_snapshot(&mut self, from: usize, to: MemberId) {
        let delay_max = if self.dice.chance(200) { 600 } else { 10 };
        let arrival = self.now + if self.is_healthy { 0 } else { self.dice.below(delay_max) };
        let giver = self.awake(from).expect("it has asked");
        let (last, files) = (giver.driver.last(), giver.give_files());
        self.snapshots.push(Snapshot { arrival, to, last, files });
    }

    pub(super) fn deliver_snapshots(&mut self) {
        let (now, seed, takes_any) = (self.now, self.seed ^ self.now, self.plant == Plant::StaleSnapshot);
        let arrived: Vec<Snapshot> = self.snapshots.extract_if(.., |snapshot| snapshot.arrival <= now).collect();
        for Snapshot { to, last, files, .. } in arrived {
            let Some(taker) = self.place_of(to).and_then(|place| self.awake(place)) else { continue };
            let is_current =
                taker.driver.members().accepts_snapshot(to, &Members::decode(&files[MEMBERS_PATH]).expect("whole"));
            if taker.driver.last() <= last && (taker.driver.has_log() || is_current || takes_any) {
                taker.take_files(files, seed);
            }
        }
    }

    /// A member deletes its log. Sometimes the leader is lost for good at that moment, which the other two must survive.
    pub(super) fn delete_log(&mut self, place: usize, members: &Members) {
        let seed = self.seed ^ self.now;
        self.machines[place].node.as_mut().expect("it runs").delete_log(members, seed);
        self.totals.deleted_logs += 1;
        let Some(leader) = (0..self.machines.len()).find(|place| self.awake(*place).is_some_and(|node| node.serves()))
        else {
            return;
        };
        let is_latest = self.awake(leader).is_some_and(|node| node.driver.members() == members);
        let voter_count = members.list().iter().filter(|one| one.role == Role::Voter).count();
        if is_latest && (voter_count, self.totals.destroyed, self.is_healthy) == (3, 0, false) && self.dice.chance(200)
        {
            let node = self.machines[leader].node.take().expect("it serves");
            self.totals.count(&node.counts);
            self.totals.destroyed += 1;
        }
    }
}
