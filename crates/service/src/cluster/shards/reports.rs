//! Reports: each node tells all others which replicas it has, and describes the shards that it leads.
//!
//! So every node can find a leader and show all shards, even while shard 0 has no leader. A report is sent when a leader or a
//! member list changes, and otherwise twice a second, or less often in a large cluster.
//!
//! The fields are varints in the order of the structs; a list or a string has its length in front.
//!
//! Invariant: a report is a hint. Only its member lists are relied on, and only for what can never change: that a member was
//! removed.

use super::link::Kind;
use super::{Shards, events, node_of};
use crate::Server;
use base::codec::{put_bytes, put_varint};
use base::{DbId, Reader, Truncated};
use commands::engine::shards::TrialCount;
use keyspace::figures::DbFigures;
use placement::NodeId;
use replication::{MemberId, Members, Role};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// A node whose last report is older counts as silent.
pub(super) const AGE_MAX: Duration = Duration::from_secs(5);
/// A shard without a leader for this long fails its commands at once.
pub(super) const DOWN_AFTER: Duration = Duration::from_secs(10);

/// The members of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Membership {
    /// Each member, and whether it votes.
    pub(super) list: Vec<(MemberId, bool)>,
    /// All members that there ever were have lower numbers.
    pub(super) next: u64,
}

/// What only the leader of a shard knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lead {
    pub(super) term: u64,
    pub(super) members: Membership,
    /// The nodes of the learners that have caught up.
    pub(super) caught_up: Vec<NodeId>,
    pub(super) sizes: Sizes,
}

/// How much a replica holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sizes {
    pub(super) used_bytes: u64,
    /// The databases that have keys. Of their time left, only the average is sent.
    pub(super) dbs: Vec<(DbId, DbFigures)>,
}

impl Sizes {
    pub(super) fn key_count(&self) -> u64 {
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
            Ok((db, DbFigures { key_count, expiring_count, time_left_ms, expiring_fields_count, table_bytes }))
        };
        Ok(Sizes { used_bytes: reader.varint()?, dbs: read_list(reader, database)? })
    }
}

/// One replica of the node that reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReplicaReport {
    pub(super) shard: u32,
    pub(super) member: MemberId,
    /// Its part of the node's `maxmemory`; 0 is no limit.
    pub(super) budget_bytes: u64,
    pub(super) lead: Option<Lead>,
}

/// The last result of the controller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The version of the catalog that it was made for.
    pub(super) version: u64,
    pub(super) is_settled: bool,
    pub(super) activities: Vec<(u32, String)>,
}

/// What one node reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) node: NodeId,
    pub(super) replicas: Vec<ReplicaReport>,
    /// It has clients that need invalidations.
    pub(super) has_trackers: bool,
    pub(super) trials: Vec<(DbId, TrialCount)>,
    pub(super) plan: Option<Plan>,
}

/// The last report of a shard's leader.
#[derive(Clone, Debug)]
pub(super) struct Led {
    pub(super) node: NodeId,
    pub(super) lead: Lead,
    at: Instant,
    /// The node has not reported since that it no longer leads.
    is_current: bool,
}

/// The reports that this node has received.
pub(super) struct Reports {
    begun: Instant,
    nodes: BTreeMap<NodeId, (Report, Instant)>,
    pub(super) groups: BTreeMap<u32, Led>,
}

impl Default for Reports {
    fn default() -> Reports {
        Reports { begun: Instant::now(), nodes: BTreeMap::new(), groups: BTreeMap::new() }
    }
}

impl Membership {
    pub(super) fn of(members: &Members) -> Membership {
        let list = members.replicas().map(|member| (member.id, member.role == Role::Voter)).collect();
        Membership { list, next: members.next_id().0 }
    }

    /// The nodes of the voters, or of the learners.
    pub(super) fn nodes(&self, votes: bool) -> Vec<NodeId> {
        self.list.iter().filter(|(_, is_voter)| *is_voter == votes).map(|(member, _)| node_of(*member)).collect()
    }

    pub(super) fn has_removed(&self, member: MemberId) -> bool {
        member.0 < self.next && self.list.iter().all(|(id, _)| *id != member)
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_list(out, &self.list, |out, (member, votes)| put_numbers(out, [member.0, u64::from(*votes)]));
        put_varint(out, self.next);
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Membership, Truncated> {
        let list = read_list(reader, |reader| Ok((MemberId(reader.varint()?), reader.varint()? != 0)))?;
        Ok(Membership { list, next: reader.varint()? })
    }
}

pub(super) fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    for number in numbers {
        put_varint(out, number);
    }
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], mut put: impl FnMut(&mut Vec<u8>, &T)) {
    put_varint(out, items.len() as u64);
    for item in items {
        put(out, item);
    }
}

fn read_list<'r, T>(
    reader: &mut Reader<'r>,
    mut read: impl FnMut(&mut Reader<'r>) -> Result<T, Truncated>,
) -> Result<Vec<T>, Truncated> {
    (0..reader.varint()?).map(|_| read(reader)).collect()
}

fn read_text(reader: &mut Reader<'_>) -> Result<String, Truncated> {
    Ok(String::from_utf8_lossy(reader.bytes()?).into_owned())
}

impl Report {
    pub(super) fn encode(&self) -> Vec<u8> {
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
        out
    }

    /// Ignores further bytes, so that fields can be added.
    fn decode(reader: &mut Reader<'_>) -> Result<Report, Truncated> {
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
            Ok((db, TrialCount { seconds, refused_count, last_error: read_text(reader)? }))
        };
        let plan = |reader: &mut Reader<'_>| {
            let (version, is_settled) = (reader.varint()?, reader.varint()? != 0);
            let activities = read_list(reader, |reader| Ok((reader.varint()? as u32, read_text(reader)?)))?;
            Ok(Plan { version, is_settled, activities })
        };
        Ok(Report {
            node: reader.varint()?,
            replicas: read_list(reader, replica)?,
            has_trackers: reader.varint()? != 0,
            trials: read_list(reader, trial)?,
            plan: read_list(reader, plan)?.pop(),
        })
    }

    /// This report without the figures that change all the time.
    pub(super) fn essence(&self) -> Report {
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
    pub(super) fn of(&self, node: NodeId) -> Option<&Report> {
        self.nodes.get(&node).filter(|(_, at)| at.elapsed() < AGE_MAX).map(|(report, _)| report)
    }

    /// The report of a replica whose node is not silent.
    pub(super) fn replica(&self, shard: u32, member: MemberId) -> Option<&ReplicaReport> {
        self.of(node_of(member))?.replicas.iter().find(|replica| (replica.shard, replica.member) == (shard, member))
    }

    /// Whether a node reports, and does not have this replica.
    pub(super) fn lacks(&self, shard: u32, member: MemberId) -> bool {
        self.of(node_of(member)).is_some() && self.replica(shard, member).is_none()
    }

    /// The report of a shard's present leader.
    pub(super) fn led(&self, shard: u32) -> Option<&Led> {
        self.groups.get(&shard).filter(|led| led.is_current && led.at.elapsed() < AGE_MAX)
    }

    /// Returns whether any shard has a new leader.
    fn add(&mut self, report: Report) -> bool {
        let (node, at, mut has_new_leader) = (report.node, Instant::now(), false);
        let leads: BTreeMap<u32, &Lead> =
            report.replicas.iter().filter_map(|one| Some((one.shard, one.lead.as_ref()?))).collect();
        for (shard, lead) in &leads {
            // A rescued group supersedes the former one, whatever their terms.
            let rank = |lead: &Lead| (super::offline::era_of(lead.members.next), lead.term);
            let known = self.led(*shard).map(|led| rank(&led.lead));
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

/// Takes a report of any node.
pub(super) fn accept(server: &Server, report: Report) {
    let shards = server.shards();
    if shards.reports.write().add(report) {
        shards.changes.send_replace(());
        // The former leader may not have relayed its last changes.
        events::invalidate_all(server);
    }
}

/// Takes a report that has arrived on a link.
pub(super) fn receive(server: &Server, body: &[u8]) -> Result<(), Truncated> {
    Report::decode(&mut Reader::new(body)).map(|report| accept(server, report))
}

/// Sends this node's newest report to another node, one at a time, until the task is aborted.
pub(super) async fn send_to(shards: Arc<Shards>, node: NodeId, mut reports: watch::Receiver<Vec<u8>>) {
    loop {
        let report = reports.borrow_and_update().clone();
        drop(timeout(AGE_MAX, shards.ask(node, Kind::Report, report)).await); // The next one follows soon.
        if reports.changed().await.is_err() {
            return;
        }
    }
}

impl Shards {
    /// The node that leads a shard, as far as this one knows.
    pub(crate) fn leader_of(&self, shard: u32) -> Option<NodeId> {
        match shard {
            0 => self.coordinator().ok()?.cluster().leader().map(|leader| leader.0),
            _ => self.reports.read().led(shard).map(|led| led.node),
        }
    }

    /// Whether a shard has had no leader for so long that waiting for one is in vain.
    pub(crate) fn is_down(&self, shard: u32) -> bool {
        let reports = self.reports.read();
        let last = reports.groups.get(&shard).map_or(reports.begun, |led| led.at);
        // Without a report of its own, this node has only just learned of the shards.
        DOWN_AFTER < last.elapsed() && !reports.nodes.is_empty()
    }

    /// The time since a node's last report.
    pub(super) fn silence_of(&self, node: NodeId) -> Duration {
        let reports = self.reports.read();
        reports.nodes.get(&node).map_or(reports.begun, |(_, at)| *at).elapsed()
    }

    /// Notes that nodes send reports from now on.
    pub(super) fn begin_reports(&self) {
        self.reports.write().begun = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leading(node: NodeId, term: u64) -> Report {
        let members = Membership { list: vec![(MemberId(5), true), (MemberId(7), false)], next: 8 };
        let figures =
            DbFigures { key_count: 9, expiring_count: 2, time_left_ms: 600, expiring_fields_count: 1, table_bytes: 64 };
        let sizes = Sizes { used_bytes: 500, dbs: vec![(DbId(3), figures)] };
        let lead = Lead { term, members, caught_up: vec![7], sizes };
        let replica = ReplicaReport { shard: 1, member: MemberId(node), budget_bytes: 9, lead: Some(lead) };
        let plan = Plan { version: 4, is_settled: false, activities: vec![(1, "moving".to_owned())] };
        let trials = vec![(DbId(3), TrialCount::default())];
        Report { node, replicas: vec![replica], has_trackers: true, trials, plan: Some(plan) }
    }

    #[test]
    fn a_report_reads_back_and_every_cut_is_refused() {
        let bytes = leading(5, 2).encode();
        assert_eq!(Report::decode(&mut Reader::new(&bytes)), Ok(leading(5, 2)));
        assert!((0..bytes.len()).all(|cut| Report::decode(&mut Reader::new(&bytes[..cut])).is_err()));
    }

    #[test]
    fn a_late_report_of_a_former_leader_does_not_replace_the_new_one() {
        let mut reports = Reports::default();
        assert!(reports.add(leading(5, 2)) && reports.add(leading(6, 3)) && !reports.add(leading(5, 2)));
        assert_eq!(reports.led(1).map(|led| led.node), Some(6));
        reports.add(Report { node: 6, ..Report::default() });
        assert!(reports.led(1).is_none() && reports.lacks(1, MemberId(6)) && !reports.lacks(1, MemberId(7)));
    }
}
