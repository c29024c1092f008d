//! Decides from a survey which shards need a rescue, and with which log each continues.
//!
//! A *straggler* is a survivor that is still in a former cluster: it was down during a rescue, or the command was interrupted.
//!
//! Deliberately not here: any input or output.
//!
//! Invariants: a shard with a leader or a majority is left alone. If a survivor may have a longer log than the one that
//! continues, the plan has an objection.

use super::survey::{Survey, Survivor};
use datadir::rescue::{Former, Log, Order};
use net::address::{Address, Endpoint};
use replication::{ClusterId, LogEnd, Member, Role};
use sharding::{era_of, node_of};
use std::collections::{BTreeMap, BTreeSet};

/// A replica on a survivor.
#[derive(Clone, Copy)]
pub(super) struct Replica<'s> {
    pub(super) on: &'s Survivor,
    pub(super) log: &'s Log,
}

/// What a shard needs.
#[derive(Clone, Copy)]
pub(super) enum Verdict<'s> {
    /// A majority of its voters has survived.
    Majority,
    /// It has a leader, although the survey has found no majority.
    Led,
    /// It continues with this replica.
    Rescue(Replica<'s>),
    /// No usable replica has survived.
    Lost,
}

/// The state of one shard.
pub(super) struct Shard<'s> {
    /// The replicas of its latest group, the longest log first.
    pub(super) replicas: Vec<Replica<'s>>,
    /// The nodes of the voters that the survey has not found.
    pub(super) missing: Vec<u64>,
    pub(super) verdict: Verdict<'s>,
}

/// What a rescue would do.
pub(super) struct Plan<'s> {
    pub(super) survey: &'s Survey,
    /// The member of the latest cluster that has the longest log of shard 0.
    pub(super) latest: &'s Survivor,
    pub(super) shards: BTreeMap<u32, Shard<'s>>,
}

/// The end of a log, in words.
pub(super) fn position(end: Option<LogEnd>) -> String {
    end.map_or_else(|| "unreadable".to_owned(), |end| format!("entry {} of term {}", end.index, end.term))
}

impl Replica<'_> {
    fn is_intact(self) -> bool {
        self.log.end.is_some() && !self.log.is_retired && !self.on.inventory.is_rejoining
    }

    /// A node that has rejoined under a new number does not open its former replicas.
    fn can_vote(self) -> bool {
        self.is_intact() && node_of(self.log.member) == self.on.node().0
    }
}

impl Shard<'_> {
    /// A sentence for each replica that may have writes that `chosen` lacks.
    pub(super) fn objections_to(&self, chosen: Replica<'_>) -> Vec<String> {
        let others = self.replicas.iter().filter(|other| !other.on.is(&chosen.on.inventory));
        let describe = |other: &Replica<'_>| {
            format!(
                "shard {}: member {} {} a longer log ({}{}) than member {} ({})",
                chosen.log.shard,
                other.on.node(),
                if other.log.end.is_some() { "has" } else { "may have" },
                position(other.log.end),
                if other.is_intact() { "" } else { ", damaged or rolled back" },
                chosen.on.node(),
                position(chosen.log.end),
            )
        };
        others.filter(|other| other.log.end.is_none() || chosen.log.end < other.log.end).map(describe).collect()
    }
}

impl<'s> Plan<'s> {
    /// Returns `None` if there is no survivor.
    pub(super) fn new(survey: &'s Survey) -> Option<Plan<'s>> {
        let inventories = || survey.survivors.iter().map(|one| &one.inventory);
        let latest = survey.survivors.iter().max_by_key(|one| {
            let is_former = inventories().any(|other| other.history.former(one.cluster()).is_some());
            (!is_former, !one.inventory.is_rejoining, one.inventory.log(0).map(|log| log.end))
        })?;
        let numbers =
            inventories().flat_map(|one| one.logs.iter().map(|log| log.shard).chain(one.shards.iter().copied()));
        let unidentified = inventories().flat_map(|one| one.unidentified.iter().copied());
        let numbers: BTreeSet<u32> = numbers.chain(unidentified).chain([0]).collect();
        let mut plan = Plan { survey, latest, shards: BTreeMap::new() };
        plan.shards = numbers.into_iter().map(|number| (number, plan.assess(number))).collect();
        Some(plan)
    }

    fn assess(&self, number: u32) -> Shard<'s> {
        let survivors = self.survey.survivors.iter().filter(|one| number != 0 || !self.is_straggler(one));
        let mut replicas: Vec<_> =
            survivors.filter_map(|on| Some(Replica { on, log: on.inventory.log(number)? })).collect();
        let era = |replica: &Replica<'_>| era_of(replica.log.members.next_id().0);
        let last_era = replicas.iter().map(era).max();
        replicas.retain(|replica| Some(era(replica)) == last_era);
        replicas.sort_by_key(|replica| std::cmp::Reverse((replica.log.end, self.keeps_number(replica.on))));
        let members = replicas.first().map_or(&[][..], |longest| longest.log.members.list());
        let voters = || members.iter().filter(|member| member.role == Role::Voter).map(|member| member.id);
        // Replicas reach each other only within one cluster.
        let has_majority_among = |counts: &dyn Fn(&Survivor) -> bool| {
            let votes = |id: &_| replicas.iter().any(|one| one.log.member == *id && one.can_vote() && counts(one.on));
            voters().count() / 2 < voters().filter(votes).count()
        };
        let verdict =
            if has_majority_among(&|one| self.keeps_number(one)) || has_majority_among(&|one| self.is_straggler(one)) {
                Verdict::Majority
            } else if replicas.iter().any(|replica| replica.log.has_leader) {
                Verdict::Led
            } else {
                replicas.iter().copied().find(|replica| replica.is_intact()).map_or(Verdict::Lost, Verdict::Rescue)
            };
        let missing = voters().filter(|id| replicas.iter().all(|one| one.log.member != *id)).map(node_of).collect();
        Shard { replicas, missing, verdict }
    }

    pub(super) fn is_straggler(&self, survivor: &Survivor) -> bool {
        survivor.cluster() != self.latest.cluster()
    }

    /// Whether the latest cluster has this survivor as a member, or expects it as one.
    pub(super) fn keeps_number(&self, survivor: &Survivor) -> bool {
        let listed = self.latest.inventory.members.get(survivor.node());
        let endpoint = as_member(survivor, Role::Storage).as_ref().and_then(Endpoint::of);
        let is_expected = |member: &Member| member.role == Role::Storage && Endpoint::of(member) == endpoint;
        !self.is_straggler(survivor) || listed.is_some_and(is_expected)
    }

    /// The survivors that take orders.
    pub(super) fn participants(&self) -> impl Iterator<Item = &'s Survivor> + use<'s> {
        self.survey.survivors.iter().filter(|one| !one.inventory.is_rejoining)
    }

    /// The replicas with which shards continue.
    pub(super) fn rescues(&self) -> impl Iterator<Item = Replica<'s>> {
        self.shards
            .values()
            .filter_map(|shard| if let Verdict::Rescue(chosen) = shard.verdict { Some(chosen) } else { None })
    }

    /// The members of the latest cluster that have not answered.
    pub(super) fn absent(&self) -> impl Iterator<Item = &'s Member> {
        let has_answered =
            |member: &Member| self.survey.survivors.iter().any(|one| one.node() == member.id && self.keeps_number(one));
        self.latest.inventory.members.list().iter().filter(move |member| !has_answered(member))
    }

    /// Whether some survivors get new numbers. Their replicas cannot be rescued before that.
    pub(super) fn needs_second_plan(&self) -> bool {
        1 < self.shards.len() && self.participants().any(|one| !self.keeps_number(one))
    }

    /// The shards that cannot be rescued yet, because a survivor still knows a leader.
    pub(super) fn still_led(&self) -> Vec<u32> {
        self.shards
            .iter()
            .filter(|(_, shard)| matches!(shard.verdict, Verdict::Led))
            .map(|(number, _)| *number)
            .collect()
    }

    pub(super) fn has_changes(&self) -> bool {
        self.rescues().next().is_some() || self.participants().any(|one| self.is_straggler(one))
    }

    /// A member of the latest cluster that knows its whole history. One that has joined later does not.
    fn historian(&self) -> &'s Survivor {
        let members = self.survey.survivors.iter().filter(|one| !self.is_straggler(one));
        members.max_by_key(|one| one.inventory.history.formers.len()).unwrap_or(self.latest)
    }

    /// A sentence for each reason why the plan may discard writes that a survivor has.
    pub(super) fn objections(&self) -> Vec<String> {
        let mut objections = self.survey.unknown.clone();
        objections.extend(self.rescues().flat_map(|chosen| self.shards[&chosen.log.shard].objections_to(chosen)));
        for (&number, shard) in &self.shards {
            for one in &self.survey.survivors {
                if !matches!(shard.verdict, Verdict::Majority) {
                    objections.extend(one.unknown_log(number));
                }
                let is_replaced = number != 0 && !shard.replicas.iter().any(|replica| replica.on.is(&one.inventory));
                if is_replaced && one.inventory.log(number).is_some_and(|log| log.has_leader) {
                    objections.push(format!("shard {number}: the former group of member {} has a leader", one.node()));
                }
            }
        }
        for straggler in self.participants().filter(|one| self.is_straggler(one)) {
            let (node, former) = (straggler.node(), self.historian().inventory.history.former(straggler.cluster()));
            objections.extend(match (former, straggler.inventory.log(0)) {
                (None, _) => Some(format!("member {node} was rescued separately, and serves another database")),
                (_, Some(log)) if log.has_leader => Some(format!("the former cluster of member {node} has a leader")),
                (Some(former), Some(log)) if log.end.is_none() || former.end < log.end => Some(format!(
                    "shard 0: member {node} has a longer log ({}) than the one that was rescued ({})",
                    position(log.end),
                    position(former.end)
                )),
                _ => None,
            });
        }
        objections
    }

    /// The order for each survivor that must change its cluster, that for the new leader first. If shard 0 is rescued, its
    /// cluster gets the ID `new`.
    pub(super) fn orders(&self, new: ClusterId) -> Vec<(&'s Survivor, Order)> {
        let mut history = self.historian().inventory.history.clone();
        let Verdict::Rescue(Replica { on: leader, log }) = self.shards[&0].verdict else {
            let members = &self.latest.inventory.members;
            let order =
                |one| Order { members: members.clone(), history: history.clone(), is_listed: self.keeps_number(one) };
            return self.participants().filter(|one| self.is_straggler(one)).map(|one| (one, order(one))).collect();
        };
        let contacts = log.members.list().iter().filter_map(Endpoint::of).collect();
        history.formers.push(Former { cluster: leader.cluster(), end: log.end, contacts, is_left_together: true });
        let listed = |one: &Survivor| {
            let role = if one.is(&leader.inventory) { Role::Voter } else { Role::Storage };
            let can_store = [one, leader].iter().all(|each| each.inventory.allows_storage_members);
            (role == Role::Voter || can_store && self.keeps_number(one)).then(|| as_member(one, role)).flatten()
        };
        if listed(leader).is_none() {
            return Vec::new();
        }
        let list: BTreeMap<_, _> = self.participants().filter_map(listed).map(|member| (member.id, member)).collect();
        let members = log.members.rescue_all(list.into_values().collect(), new, log.end.map_or(0, |end| end.index));
        let order =
            |one| Order { members: members.clone(), history: history.clone(), is_listed: listed(one).is_some() };
        let others = self.participants().filter(|one| !one.is(&leader.inventory));
        std::iter::once(leader).chain(others).map(|one| (one, order(one))).collect()
    }
}

/// A survivor as a member, at the address at which it has answered. Without a leader, it could not record a new one.
fn as_member(survivor: &Survivor, role: Role) -> Option<Member> {
    let mut address: Address = survivor.inventory.members.get(survivor.node())?.address.parse().ok()?;
    if let Some(Endpoint { host, port }) = survivor.endpoint.clone().filter(|_| !address.host.is_empty()) {
        address = Address { host, port, ..address };
    }
    Some(Member { id: survivor.node(), role, address: address.to_string() })
}
