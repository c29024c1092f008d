//! The cluster in the terms of Redis Cluster: CLUSTER SLOTS, SHARDS, NODES, REPLICAS, MYSHARDID and INFO.
//!
//! With `cluster-enabled`, each shard of database 0 is a range of slots, and its leader is the master of that range. Otherwise,
//! and while database 0 is in shard 0, there is one range.
//!
//! Invariant: a node is either a master or a replica, although it can lead some shards and follow others. Only CLUSTER SLOTS also
//! lists a master as a replica, and never before it has listed it as a master. Clients keep one role for each address: redis-py
//! takes the first, and leaves replicas out of SCAN and DBSIZE.

use super::cluster::view;
use base::DbId;
use base::slot::SLOT_COUNT;
use engine::call::{Call, Flow};
use engine::cluster::{ClusterView, MemberState, MemberView};
use engine::error::Error;
use engine::refuse;
use engine::shards::ShardView;
use std::fmt::Write;
use std::ops::Range;
use wire::reply::Reply;

/// Added to the number of a master, to name its entry in CLUSTER SHARDS.
const SHARD_NAME_BIT: u64 = 1 << 31;
/// Part of the name of the connection on which ioredis asks for the slots.
const IOREDIS_NAME: &str = "-cluster(refresher)";

/// The slots of one shard.
struct SlotRange {
    slots: Range<u16>,
    /// The leader. During an election it is this node, which keeps the commands until there is a leader. Without a master,
    /// clients would give up.
    master: u64,
    has_leader: bool,
    /// The members that have a replica, and whether READONLY clients can read from each.
    replicas: Vec<(u64, bool)>,
}

impl SlotRange {
    fn of_cluster(view: &ClusterView) -> SlotRange {
        let replicas = view.replicas().map(|member| (member.id, member.votes)).collect();
        let master = view.leading().map_or(view.me, |leader| leader.id);
        SlotRange { slots: 0..SLOT_COUNT, master, has_leader: view.leader.is_some(), replicas }
    }

    fn of_shard(view: &ClusterView, shard: &ShardView) -> SlotRange {
        let leader = shard.leader.filter(|leader| view.member(*leader).is_some());
        SlotRange {
            slots: shard.share.first..shard.share.end,
            master: leader.unwrap_or(view.me),
            has_leader: leader.is_some(),
            replicas: shard
                .replicas
                .iter()
                .map(|replica| (replica.node, replica.votes && replica.is_running))
                .collect(),
        }
    }

    /// Whether a member can be read from. `None` if it has no replica.
    fn is_readable_on(&self, id: u64) -> Option<bool> {
        self.replicas.iter().find(|(member, _)| *member == id).map(|(_, is_readable)| *is_readable)
    }
}

struct Topology {
    view: ClusterView,
    /// Ascending, and never empty.
    ranges: Vec<SlotRange>,
}

impl Topology {
    fn of(call: &Call<'_>) -> Result<Topology, Error> {
        let view = view(call)?;
        let shards = view.has_cluster_mode.then(|| call.host.shards()).flatten();
        let own = shards.iter().flat_map(|shards| shards.of_database(DbId(0))).filter(|shard| shard.number != 0);
        let mut ranges: Vec<SlotRange> = own.map(|shard| SlotRange::of_shard(&view, shard)).collect();
        if ranges.is_empty() {
            ranges.push(SlotRange::of_cluster(&view));
        }
        Ok(Topology { view, ranges })
    }

    fn ranges_of(&self, master: u64) -> impl Iterator<Item = &SlotRange> {
        self.ranges.iter().filter(move |range| range.master == master)
    }

    fn is_master(&self, id: u64) -> bool {
        self.ranges_of(id).next().is_some()
    }

    fn masters(&self) -> impl Iterator<Item = &MemberView> {
        self.view.members.iter().filter(|member| self.is_master(member.id))
    }

    /// The first range of which a member has a replica.
    fn followed_by(&self, id: u64) -> Option<&SlotRange> {
        self.ranges.iter().find(|range| range.is_readable_on(id).is_some())
    }

    /// The one master under which a member is listed. A master is listed under itself.
    fn master_of(&self, id: u64) -> u64 {
        if self.is_master(id) { id } else { self.followed_by(id).unwrap_or(&self.ranges[0]).master }
    }

    /// A line of CLUSTER NODES.
    fn line(&self, member: &MemberView) -> String {
        let (MemberView { id, host, port, cluster_port, state, .. }, view) = (member, &self.view);
        let is_master = self.is_master(*id);
        let mut flags = if *id == view.me { String::from("myself,") } else { String::new() };
        flags.push_str(if is_master { "master" } else { "slave" });
        flags.push_str(match state {
            MemberState::Alive | MemberState::Unknown => "",
            MemberState::Suspect => ",fail?",
            MemberState::Dead => ",fail",
        });
        let master = if is_master { "-".to_owned() } else { view.name_of(self.master_of(*id)) };
        let link = if matches!(state, MemberState::Suspect | MemberState::Dead) { "disconnected" } else { "connected" };
        let (name, term) = (view.name_of(*id), view.term);
        let mut line = format!("{name} {host}:{port}@{cluster_port} {flags} {master} 0 0 {term} {link}");
        for range in self.ranges_of(*id) {
            let _ = write!(line, " {}-{}", range.slots.start, range.slots.end - 1);
        }
        line
    }

    /// The master of a range, then the members that READONLY clients can read from. Of the other masters, these include only
    /// those in `masters`.
    fn serving(&self, range: &SlotRange, masters: &[u64]) -> Vec<&MemberView> {
        let is_readable = |member: &&MemberView| {
            range.is_readable_on(member.id) == Some(true)
                && member.id != range.master
                && (!self.is_master(member.id) || masters.contains(&member.id))
                && member.state != MemberState::Dead
                && member.port != 0
        };
        self.view.member(range.master).into_iter().chain(self.view.members.iter().filter(is_readable)).collect()
    }

    /// The rows of CLUSTER SLOTS. A master that would first appear as a replica gets an earlier row for its first slot.
    fn slot_rows(&self) -> Vec<(Range<u16>, Vec<&MemberView>)> {
        let (mut rows, mut masters, mut remaining) = (Vec::new(), Vec::new(), Vec::new());
        for (index, range) in self.ranges.iter().enumerate() {
            let (earlier, mut slots) = (&self.ranges[..index], range.slots.clone());
            if earlier.iter().all(|other| other.master != range.master)
                && earlier.iter().any(|other| other.is_readable_on(range.master) == Some(true))
            {
                slots.start += 1;
                rows.push((range.slots.start..slots.start, self.serving(range, &masters)));
                masters.push(range.master);
            }
            remaining.push((slots, range));
        }
        for (slots, range) in remaining.into_iter().filter(|(slots, _)| !slots.is_empty()) {
            rows.push((slots, self.serving(range, &masters)));
            masters.push(range.master);
        }
        rows
    }

    /// A node in CLUSTER SHARDS. As in Valkey, it has both ports, whichever the client uses.
    fn write_node(&self, reply: &mut Reply<'_>, member: &MemberView) {
        let is_master = self.is_master(member.id);
        let is_readable = self.ranges.iter().any(|range| range.is_readable_on(member.id) == Some(true));
        let health: &[u8] = match member.state {
            MemberState::Dead => b"fail",
            _ if !is_master && !is_readable => b"loading",
            _ => b"online",
        };
        let has_tls = member.tls_port != 0;
        let plain = (member.plain_port != 0 || !has_tls).then_some(("port", member.plain_port));
        let ports = [plain, has_tls.then_some(("tls-port", member.tls_port))];
        reply.map(6 + ports.iter().flatten().count());
        reply.bulk(b"id");
        reply.bulk(self.view.name_of(member.id).as_bytes());
        for (name, port) in ports.into_iter().flatten() {
            reply.bulk(name.as_bytes());
            reply.integer(port.into());
        }
        for name in [b"ip".as_slice(), b"endpoint"] {
            reply.bulk(name);
            reply.bulk(member.host.as_bytes());
        }
        reply.bulk(b"role");
        reply.bulk(if is_master { b"master".as_slice() } else { b"replica" });
        reply.bulk(b"replication-offset");
        reply.integer(member.stored as i64);
        reply.bulk(b"health");
        reply.bulk(health);
    }
}

/// The state is `ok` while any slot is served, as with `cluster-require-full-coverage no`.
pub(super) fn info(call: &mut Call<'_>) -> Result<Flow, Error> {
    let topology = Topology::of(call)?;
    let served = topology.ranges.iter().filter(|range| range.has_leader);
    let (ok_count, view) = (served.map(|range| range.slots.end - range.slots.start).sum::<u16>(), &topology.view);
    let text = format!(
        "cluster_enabled:1\r\ncluster_state:{}\r\ncluster_slots_assigned:{SLOT_COUNT}\r\ncluster_slots_ok:{ok_count}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:{}\r\ncluster_known_nodes:{}\r\ncluster_size:{}\r\n\
         cluster_current_epoch:{term}\r\ncluster_my_epoch:{term}\r\ncluster_log_term:{term}\r\ncluster_log_entry:{}\r\n",
        if ok_count == 0 { "fail" } else { "ok" },
        SLOT_COUNT - ok_count,
        view.members.len(),
        topology.masters().count(),
        view.last,
        term = view.term,
    );
    call.reply.verbatim(*b"txt", text.as_bytes());
    Ok(Flow::Done)
}

pub(super) fn myshardid(call: &mut Call<'_>) -> Result<Flow, Error> {
    let topology = Topology::of(call)?;
    let number = if topology.ranges.len() == 1 { 0 } else { SHARD_NAME_BIT | topology.master_of(topology.view.me) };
    call.reply.bulk(topology.view.name_of(number).as_bytes());
    Ok(Flow::Done)
}

pub(super) fn nodes(call: &mut Call<'_>) -> Result<Flow, Error> {
    let topology = Topology::of(call)?;
    let text: String = topology.view.members.iter().map(|member| topology.line(member) + "\n").collect();
    call.reply.verbatim(*b"txt", text.as_bytes());
    Ok(Flow::Done)
}

pub(super) fn replicas(call: &mut Call<'_>) -> Result<Flow, Error> {
    let topology = Topology::of(call)?;
    let Some(id) = topology.view.named(call.arg(2)) else {
        return Err(refuse!("ERR Unknown node {}", String::from_utf8_lossy(call.arg(2))));
    };
    if !topology.is_master(id) {
        return Err(Error::text("ERR The specified node is not a master"));
    }
    let listed = topology.view.members.iter().filter(|member| member.id != id && topology.master_of(member.id) == id);
    let lines: Vec<String> = listed.map(|member| topology.line(member)).collect();
    call.reply.array(lines.len());
    for line in &lines {
        call.reply.bulk(line.as_bytes());
    }
    Ok(Flow::Done)
}

pub(super) fn slots(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (topology, reply) = (Topology::of(call)?, &mut call.reply);
    // ioredis sends no READONLY to a master, so with `scaleReads` it would be redirected until it gives up.
    let rows = if String::from_utf8_lossy(&call.session.name).contains(IOREDIS_NAME) {
        topology.ranges.iter().map(|range| (range.slots.clone(), topology.serving(range, &[]))).collect()
    } else {
        topology.slot_rows()
    };
    reply.array(rows.len());
    for (slots, serving) in rows {
        reply.array(2 + serving.len());
        reply.integer(slots.start.into());
        reply.integer(i64::from(slots.end) - 1);
        for member in serving {
            reply.array(4);
            reply.bulk(member.host.as_bytes());
            reply.integer(i64::from(member.port));
            reply.bulk(topology.view.name_of(member.id).as_bytes());
            reply.array(0);
        }
    }
    Ok(Flow::Done)
}

pub(super) fn shards(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (topology, reply) = (Topology::of(call)?, &mut call.reply);
    reply.array(topology.masters().count());
    for master in topology.masters() {
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(2 * topology.ranges_of(master.id).count());
        for range in topology.ranges_of(master.id) {
            reply.integer(range.slots.start.into());
            reply.integer(i64::from(range.slots.end) - 1);
        }
        let is_listed = |member: &&MemberView| {
            member.id == master.id
                || (topology.master_of(member.id) == master.id && topology.followed_by(member.id).is_some())
        };
        reply.bulk(b"nodes");
        reply.array(topology.view.members.iter().filter(is_listed).count());
        for member in topology.view.members.iter().filter(is_listed) {
            topology.write_node(reply, member);
        }
    }
    Ok(Flow::Done)
}
