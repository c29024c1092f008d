//! Reports: each node tells all others which replicas it has, and describes the shards that it leads.
//!
//! So every node can find a leader and show all shards, even while shard 0 has no leader. A report is sent when a leader or a
//! member list changes, and otherwise twice a second, or less often in a large cluster.
//!
//! The fields are varints in the order of the structs; a list or a string has its length in front.
//!
//! Invariant: a report is a hint. Only its member lists are relied on, and only for what can never change: that a member was
//! removed.

use crate::{era_of, node_of};
use base::codec::{put_bytes, put_varint};
use base::{DbId, Reader, Truncated};
use engine::shards::TrialCount;
use keyspace::shard::stats::DbStats;
use placement::NodeId;
use replication::{MemberId, Members, Role};
use std::collections::BTreeMap;
use std::time::Duration;

/// A node whose last report is older counts as silent.
pub const AGE_MAX: Duration = Duration::from_secs(5);
/// A shard without a leader for this long fails its commands at once.
pub const DOWN_AFTER: Duration = Duration::from_secs(10);

/// The members of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Each member, and whether it votes.
    pub list: Vec<(MemberId, bool)>,
    /// All members that there ever were have lower numbers.
    pub next: u64,
}

/// What only the leader of a shard knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lead {
    /// Its Raft term.
    pub term: u64,
    /// The members, as it has applied them.
    pub members: Membership,
    /// The nodes of the learners that have caught up.
    pub caught_up: Vec<NodeId>,
    /// The size of its replica.
    pub sizes: Sizes,
}

/// How much a replica holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Its memory.
    pub used_bytes: u64,
    /// The databases that have keys. Of their time left, only the average is sent.
    pub dbs: Vec<(DbId, DbStats)>,
}

impl Sizes {
    /// The keys of all databases.
    pub fn key_count(&self) -> u64 {
        self.dbs.iter().map(|(_, figures)| figures.key_count).sum()
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.used_bytes);
        put_list(out, &self.dbs, |out, (db, figures)| {
            put_numbers(out, [db.0.into(), figures.key_count, figures.expiring_count]);
            put_numbers(
                out,
                [figures.average_left_ms().unsigned_abs(), figures.expiring_fields_count, figures.table_bytes],
            );
        });
    }

    fn read(reader: &mut Reader<'_>) -> Result<Sizes, Truncated> {
        let database = |reader: &mut Reader<'_>| {
            let (db, key_count, expiring_count) = (DbId(reader.varint()? as u8), reader.varint()?, reader.varint()?);
            let time_left_ms = i128::from(reader.varint()?).saturating_mul(expiring_count.into());
            let (expiring_fields_count, table_bytes) = (reader.varint()?, reader.varint()?);
            Ok((db, DbStats { key_count, expiring_count, time_left_ms, expiring_fields_count, table_bytes }))
        };
        Ok(Sizes { used_bytes: reader.varint()?, dbs: read_list(reader, database)? })
    }
}

/// One replica of the node that reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    /// The number of its shard.
    pub shard: u32,
    /// Its member number in that shard.
    pub member: MemberId,
    /// Its part of the node's `maxmemory`; 0 is no limit.
    pub budget_bytes: u64,
    /// Present if it leads the shard.
    pub lead: Option<Lead>,
}

/// The last result of the controller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The version of the catalog that it was made for.
    pub version: u64,
    /// Every shard has a leader and its replicas, and no split or move is due.
    pub is_settled: bool,
    /// What is happening to each shard that is not at rest, for operators.
    pub activities: Vec<(u32, String)>,
}

/// What one node reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The sender.
    pub node: NodeId,
    /// Its replicas, including that of shard 0.
    pub replicas: Vec<ReplicaReport>,
    /// It has clients that need invalidations.
    pub has_trackers: bool,
    /// The counts of the trials in the shards that it leads.
    pub trials: Vec<(DbId, TrialCount)>,
    /// Present if it runs the controller.
    pub plan: Option<Plan>,
    /// The disk is full for any of its replicas. Earlier releases do not send this.
    pub is_full: bool,
    /// The shards that it leads and that [should be split](crate::load), each with the end of its slots. Earlier releases do not
    /// send this.
    pub overloaded: Vec<(u32, u16)>,
    /// The node is shutting down, so it must not be given a replica or a leadership. Earlier releases do not send this.
    pub is_stopping: bool,
}

/// The last report of a shard's leader.
#[derive(Clone, Debug)]
pub struct Led {
    /// The leader's node.
    pub node: NodeId,
    /// What it has reported.
    pub lead: Lead,
    at: Duration,
    /// The node has not reported since that it no longer leads.
    is_current: bool,
}

/// The reports that a node has received.
#[derive(Default)]
pub struct Reports {
    begun: Duration,
    nodes: BTreeMap<NodeId, (Report, Duration)>,
    /// The last leader of each shard, which may no longer lead.
    pub groups: BTreeMap<u32, Led>,
}

impl Membership {
    /// The replicas in a member list.
    pub fn of(members: &Members) -> Membership {
        let list = members.replicas().map(|member| (member.id, member.role == Role::Voter)).collect();
        Membership { list, next: members.next_id().0 }
    }

    /// The nodes of the voters, or of the learners.
    pub fn nodes(&self, votes: bool) -> Vec<NodeId> {
        self.list.iter().filter(|(_, is_voter)| *is_voter == votes).map(|(member, _)| node_of(*member)).collect()
    }

    /// Whether a replica was a member, and never will be again.
    pub fn has_removed(&self, member: MemberId) -> bool {
        member.0 < self.next && self.list.iter().all(|(id, _)| *id != member)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_list(out, &self.list, |out, (member, votes)| put_numbers(out, [member.0, u64::from(*votes)]));
        put_varint(out, self.next);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Membership, Truncated> {
        let list = read_list(reader, |reader| Ok((MemberId(reader.varint()?), reader.varint()? != 0)))?;
        Ok(Membership { list, next: reader.varint()? })
    }
}

/// Appends varints.
pub fn put_numbers(out: &mut Vec<u8>, numbers: impl IntoIterator<Item = u64>) {
    for number in numbers {
        put_varint(out, number);
    }
}

pub(crate) fn put_list<T>(out: &mut Vec<u8>, items: &[T], mut put: impl FnMut(&mut Vec<u8>, &T)) {
    put_varint(out, items.len() as u64);
    for item in items {
        put(out, item);
    }
}

pub(crate) fn read_list<'r, T>(
    reader: &mut Reader<'r>,
    mut read: impl FnMut(&mut Reader<'r>) -> Result<T, Truncated>,
) -> Result<Vec<T>, Truncated> {
    (0..reader.varint()?).map(|_| read(reader)).collect()
}

fn read_text(reader: &mut Reader<'_>) -> Result<String, Truncated> {
    Ok(String::from_utf8_lossy(reader.bytes()?).into_owned())
}

impl Report {
    /// Encodes the report for another node.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.node);
        put_list(&mut out, &self.replicas, |out, replica| {
            put_numbers(out, [replica.shard.into(), replica.member.0, replica.budget_bytes]);
            put_list(out, replica.lead.as_slice(), |out, lead| {
                put_varint(out, lead.term);
                lead.members.put(out);
                put_list(out, &lead.caught_up, |out, node| put_varint(out, *node));
                lead.sizes.put(out);
            });
        });
        put_varint(&mut out, self.has_trackers.into());
        put_list(&mut out, &self.trials, |out, (db, count)| {
            put_numbers(out, [db.0.into(), count.seconds, count.refused_count]);
            put_bytes(out, count.last_error.as_bytes());
        });
        put_list(&mut out, self.plan.as_slice(), |out, plan| {
            put_numbers(out, [plan.version, plan.is_settled.into()]);
            put_list(out, &plan.activities, |out, (shard, text)| {
                put_varint(out, (*shard).into());
                put_bytes(out, text.as_bytes());
            });
        });
        put_varint(&mut out, self.is_full.into());
        put_list(&mut out, &self.overloaded, |out, (shard, end)| put_numbers(out, [(*shard).into(), (*end).into()]));
        put_numbers(&mut out, self.trials.iter().map(|(_, count)| count.reordered_count));
        put_varint(&mut out, self.is_stopping.into());
        out
    }

    /// Decodes a report. Ignores further bytes, so that fields can be added.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Report, Truncated> {
        let lead = |reader: &mut Reader<'_>| {
            let (term, members, caught_up) =
                (reader.varint()?, Membership::read(reader)?, read_list(reader, Reader::varint)?);
            Ok(Lead { term, members, caught_up, sizes: Sizes::read(reader)? })
        };
        let replica = |reader: &mut Reader<'_>| {
            let (shard, member, budget_bytes) = (reader.varint()? as u32, MemberId(reader.varint()?), reader.varint()?);
            Ok(ReplicaReport { shard, member, budget_bytes, lead: read_list(reader, lead)?.pop() })
        };
        let trial = |reader: &mut Reader<'_>| {
            let (db, seconds, refused_count) = (DbId(reader.varint()? as u8), reader.varint()?, reader.varint()?);
            Ok((db, TrialCount { seconds, refused_count, last_error: read_text(reader)?, reordered_count: 0 }))
        };
        let plan = |reader: &mut Reader<'_>| {
            let (version, is_settled) = (reader.varint()?, reader.varint()? != 0);
            let activities = read_list(reader, |reader| Ok((reader.varint()? as u32, read_text(reader)?)))?;
            Ok(Plan { version, is_settled, activities })
        };
        let overloaded = |reader: &mut Reader<'_>| Ok((reader.varint()? as u32, reader.varint()? as u16));
        let mut report = Report {
            node: reader.varint()?,
            replicas: read_list(reader, replica)?,
            has_trackers: reader.varint()? != 0,
            trials: read_list(reader, trial)?,
            plan: read_list(reader, plan)?.pop(),
            is_full: !reader.is_empty() && reader.varint()? != 0,
            overloaded: if reader.is_empty() { Vec::new() } else { read_list(reader, overloaded)? },
            is_stopping: false,
        };
        for (_, count) in &mut report.trials {
            count.reordered_count = if reader.is_empty() { 0 } else { reader.varint()? };
        }
        report.is_stopping = !reader.is_empty() && reader.varint()? != 0;
        Ok(report)
    }

    /// This report without the figures that change all the time.
    #[must_use]
    pub fn essence(&self) -> Report {
        let mut report = self.clone();
        report.trials.iter_mut().for_each(|(_, count)| *count = TrialCount::default());
        for replica in &mut report.replicas {
            replica.budget_bytes = 0;
            replica.lead.iter_mut().for_each(|lead| lead.sizes = Sizes::default());
        }
        report
    }
}

impl Reports {
    /// The last report of a node that is not silent.
    pub fn of(&self, node: NodeId, now: Duration) -> Option<&Report> {
        self.nodes.get(&node).filter(|(_, at)| now < *at + AGE_MAX).map(|(report, _)| report)
    }

    /// The report of a replica whose node is not silent.
    pub fn replica(&self, shard: u32, member: MemberId, now: Duration) -> Option<&ReplicaReport> {
        self.of(node_of(member), now)?
            .replicas
            .iter()
            .find(|replica| (replica.shard, replica.member) == (shard, member))
    }

    /// Whether a node reports, and does not have this replica.
    pub fn lacks(&self, shard: u32, member: MemberId, now: Duration) -> bool {
        self.of(node_of(member), now).is_some() && self.replica(shard, member, now).is_none()
    }

    /// The report of a shard's present leader.
    pub fn led(&self, shard: u32, now: Duration) -> Option<&Led> {
        self.groups.get(&shard).filter(|led| led.is_current && now < led.at + AGE_MAX)
    }

    /// Whether a shard has had no leader for so long that waiting for one is in vain.
    pub fn is_down(&self, shard: u32, now: Duration) -> bool {
        let last = self.groups.get(&shard).map_or(self.begun, |led| led.at);
        // Without a report of its own, this node has only just learned of the shards.
        last + DOWN_AFTER < now && !self.nodes.is_empty()
    }

    /// The time since a node's last report.
    pub fn silence_of(&self, node: NodeId, now: Duration) -> Duration {
        now.saturating_sub(self.nodes.get(&node).map_or(self.begun, |(_, at)| *at))
    }

    /// Notes that nodes send reports from now on.
    pub fn begin(&mut self, now: Duration) {
        self.begun = now;
    }

    /// Adds a report that has just arrived. Returns whether any shard has a new leader.
    pub fn add(&mut self, report: Report, now: Duration) -> bool {
        let (node, at, mut has_new_leader) = (report.node, now, false);
        let leads: BTreeMap<u32, &Lead> =
            report.replicas.iter().filter_map(|one| Some((one.shard, one.lead.as_ref()?))).collect();
        for (shard, lead) in &leads {
            // A rescued group supersedes the former one, whatever their terms.
            let rank = |lead: &Lead| (era_of(lead.members.next), lead.term);
            let known = self.led(*shard, now).map(|led| rank(&led.lead));
            if known.is_none_or(|known| known <= rank(lead)) {
                has_new_leader |= known != Some(rank(lead));
                self.groups.insert(*shard, Led { node, lead: (*lead).clone(), at, is_current: true });
            }
        }
        for (_, led) in self.groups.iter_mut().filter(|(shard, led)| led.node == node && !leads.contains_key(shard)) {
            led.is_current = false;
        }
        self.nodes.insert(node, (report, at));
        has_new_leader
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leading(node: NodeId, term: u64) -> Report {
        let members = Membership { list: vec![(MemberId(5), true), (MemberId(7), false)], next: 8 };
        let figures =
            DbStats { key_count: 9, expiring_count: 2, time_left_ms: 600, expiring_fields_count: 1, table_bytes: 64 };
        let sizes = Sizes { used_bytes: 500, dbs: vec![(DbId(3), figures)] };
        let lead = Lead { term, members, caught_up: vec![7], sizes };
        let replica = ReplicaReport { shard: 1, member: MemberId(node), budget_bytes: 9, lead: Some(lead) };
        let plan = Plan { version: 4, is_settled: false, activities: vec![(1, "moving".to_owned())] };
        let trials = vec![(DbId(3), TrialCount::default())];
        Report {
            node,
            replicas: vec![replica],
            has_trackers: true,
            trials,
            plan: Some(plan),
            is_full: true,
            overloaded: vec![(1, 64)],
            is_stopping: true,
        }
    }

    #[test]
    fn a_report_reads_back_and_every_cut_is_refused() {
        let bytes = leading(5, 2).encode();
        assert_eq!(Report::decode(&mut Reader::new(&bytes)), Ok(leading(5, 2)));
        let earlier = &bytes[..bytes.len() - 6];
        assert_eq!(
            Report::decode(&mut Reader::new(earlier)),
            Ok(Report { is_full: false, overloaded: vec![], is_stopping: false, ..leading(5, 2) })
        );
        assert!((0..earlier.len()).all(|cut| Report::decode(&mut Reader::new(&bytes[..cut])).is_err()));
    }

    #[test]
    fn the_encoding_of_a_report_is_fixed_and_later_fields_are_ignored() {
        let lead: &[u8] = &[2, 2, 5, 1, 7, 0, 8, 1, 7, 0xf4, 3, 1, 3, 9, 2, 0xac, 2, 1, 64];
        let bytes = [&[5, 1, 1, 5, 9, 1], lead, &[1, 1, 3, 0, 0, 0, 1, 4, 0, 1, 1, 6], b"moving", &[1, 1, 1, 64, 0, 1]]
            .concat();
        assert_eq!(leading(5, 2).encode(), bytes);
        assert_eq!(Report::decode(&mut Reader::new(&[&bytes[..], b"more"].concat())), Ok(leading(5, 2)));
    }

    #[test]
    fn a_late_report_of_a_former_leader_does_not_replace_the_new_one() {
        let (mut reports, now) = (Reports::default(), Duration::ZERO);
        assert_eq!(
            [(5, 2), (6, 3), (5, 2)].map(|(node, term)| reports.add(leading(node, term), now)),
            [true, true, false]
        );
        assert_eq!(reports.led(1, now).map(|led| led.node), Some(6));
        reports.add(Report { node: 6, ..Report::default() }, now);
        assert!(
            reports.led(1, now).is_none() && reports.lacks(1, MemberId(6), now) && !reports.lacks(1, MemberId(7), now)
        );
    }

    #[test]
    fn a_rescued_group_supersedes_the_former_one_whatever_their_terms() {
        let (mut reports, mut rescued, now) = (Reports::default(), leading(6, 1), Duration::ZERO);
        rescued.replicas[0].lead.as_mut().unwrap().members.next = 1 << crate::ERA_SHIFT;
        assert_eq!(
            [leading(5, 9), rescued, leading(5, 10)].map(|report| reports.add(report, now)),
            [true, true, false]
        );
    }

    #[test]
    fn a_silent_node_leads_nothing_and_lacks_nothing_and_later_its_shard_is_down() {
        let (mut reports, at, tick) = (Reports::default(), Duration::from_mins(1), Duration::from_millis(1));
        assert!(!reports.is_down(1, at), "no report has arrived yet");
        reports.add(leading(5, 2), at);
        let known = |now| (reports.led(1, now).is_some(), reports.lacks(2, MemberId(5), now));
        assert_eq!([known(at + AGE_MAX.saturating_sub(tick)), known(at + AGE_MAX)], [(true, true), (false, false)]);
        assert!(!reports.is_down(1, at + DOWN_AFTER) && reports.is_down(1, at + DOWN_AFTER + tick));
        assert_eq!(reports.silence_of(5, at + tick), tick);
    }

    #[test]
    fn a_member_that_a_list_does_not_know_yet_is_not_removed() {
        let members = Membership { list: vec![(MemberId(5), true), (MemberId(7), false)], next: 8 };
        assert_eq!([5, 6, 7, 8].map(|id| members.has_removed(MemberId(id))), [false, true, false, false]);
    }
}
