//! CLUSTER: shows and changes the members, with commands of Larder's own and with those of Redis Cluster.
//!
//! Every member holds all keys. So clients of Redis Cluster see one range of slots, 0 to 16383: the leader is its master,
//! the other members are replicas. Commands that move slots are refused.
//!
//! Deliberately not here: how members agree, and where the state of members comes from
//! ([`Host::cluster`](crate::Host::cluster)).
//!
//! Invariant: a single node replies to every subcommand but HELP as a Redis server without cluster mode does. Clients
//! recognize a single node by that error.

use crate::engine::call::{Await, Call, Flow};
use crate::engine::cluster::DISABLED;
use crate::engine::cluster::{ClusterChange, ClusterView, MemberState, MemberView};
use crate::engine::error::Error;
use crate::engine::help::{HELP, help};
use crate::engine::spec::{ADMIN, Arity, Flags, ROW, Scope, Spec};
use crate::refuse;
use base::PartitionId;
use base::number::parse_i64;
use base::slot::{SLOT_COUNT, slot_of};
use keyspace::partition::has_expired;
use std::fmt::Write;
use std::ops::ControlFlow;
use wire::reply::{Protocol, Reply};

const SLOT_LAST: i64 = SLOT_COUNT as i64 - 1;

const SUB: Spec = Spec { arity: Arity::Exactly(2), flags: Flags::STALE.and(Flags::NOSCRIPT), since: "3.0.0", ..ROW };
const CHANGE: Spec = Spec { flags: ADMIN.and(Flags::NO_MULTI), ..SUB };
/// Commands of Redis that assign slots and connect nodes.
const FOREIGN: Spec = Spec {
    arity: Arity::AtLeast(2),
    flags: ADMIN,
    summary: "Is refused: every member holds all slots. `larder serve --join` adds members.",
    syntax: "[arg [arg ...]]",
    handler: foreign,
    ..SUB
};

/// The row of CLUSTER.
pub const CLUSTER: Spec = Spec {
    name: "cluster",
    arity: Arity::AtLeast(2),
    complexity: "Depends on subcommand.",
    summary: "A container for commands about the cluster.",
    syntax: "subcommand [arg [arg ...]]",
    handler: help,
    subcommands: SUBCOMMANDS,
    ..SUB
};

const SUBCOMMANDS: &[Spec] = &[
    Spec { name: "addslots", ..FOREIGN },
    Spec { name: "addslotsrange", since: "7.0.0", ..FOREIGN },
    Spec {
        name: "blobcopies",
        since: "larder 0.1",
        arity: Arity::Exactly(3),
        flags: ADMIN.and(Flags::WRITE),
        scope: Scope::Whole,
        summary: "Sets how many members store each blob file. Files are then copied or removed in the background.",
        syntax: "<count | ALL>",
        handler: blobcopies,
        ..SUB
    },
    Spec {
        name: "blobs",
        since: "larder 0.1",
        flags: SUB.flags.and(Flags::NO_MULTI),
        complexity: "O(N) for N members",
        summary: "Returns the redundancy of the blob files, the disk space of each member, and the moves in progress.",
        handler: blobs,
        ..SUB
    },
    Spec { name: "bumpepoch", ..FOREIGN },
    Spec { name: "count-failure-reports", ..FOREIGN },
    Spec {
        name: "countkeysinslot",
        arity: Arity::Exactly(3),
        scope: Scope::Each,
        complexity: "O(N) for N keys in the slot's partition",
        summary: "Returns how many keys a slot has.",
        syntax: "slot",
        handler: countkeysinslot,
        ..SUB
    },
    Spec { name: "delslots", ..FOREIGN },
    Spec { name: "delslotsrange", since: "7.0.0", ..FOREIGN },
    Spec {
        name: "detach",
        since: "larder 0.1",
        arity: Arity::AtLeast(3),
        summary: "Moves a database to a shard of its own, in the background. TRY only counts the commands that would be refused afterwards.",
        syntax: "database [TRY | FORCE | CANCEL]",
        handler: super::shards::detach,
        ..CHANGE
    },
    Spec {
        name: "failover",
        arity: Arity::AtLeast(2),
        summary: "Makes this follower the leader. On the leader, promotes the follower with the longest log. No write is lost. With FORCE or TAKEOVER, a follower also does so if the leader has failed, but still needs a majority.",
        syntax: "[TO member | FORCE | TAKEOVER]",
        handler: failover,
        ..CHANGE
    },
    Spec {
        name: "features",
        since: "larder 0.1",
        flags: SUB.flags.and(Flags::NO_MULTI),
        complexity: "O(N) for N members",
        summary: "Returns the enabled features, those that await CLUSTER UPGRADE, and the members that block it.",
        handler: features,
        ..SUB
    },
    Spec { name: "flushslots", ..FOREIGN },
    Spec {
        name: "forget",
        arity: Arity::AtLeast(3),
        summary: "Removes a member permanently. With LOSEBLOBS, also if only this one has some files of blobs.",
        syntax: "member [LOSEBLOBS]",
        handler: forget,
        ..CHANGE
    },
    Spec {
        name: "getkeysinslot",
        arity: Arity::Exactly(4),
        scope: Scope::Each,
        complexity: "O(N) for N keys in the slot's partition",
        summary: "Returns names of keys in a slot.",
        syntax: "slot count",
        handler: getkeysinslot,
        ..SUB
    },
    Spec {
        name: "groups",
        since: "larder 0.1",
        complexity: "O(N) for N shards",
        summary: "Returns every shard with its keys, its replicas, its leader and its moves, and the goals and trials of databases.",
        handler: super::shards::groups,
        ..SUB
    },
    HELP,
    Spec { name: "info", summary: "Returns the state of the cluster in figures.", handler: info, ..SUB },
    Spec {
        name: "invite",
        since: "larder 0.1",
        flags: ADMIN,
        summary: "Returns the command that starts a new member. It contains the cluster's secret.",
        handler: invite,
        ..SUB
    },
    Spec {
        name: "keyslot",
        arity: Arity::Exactly(3),
        complexity: "O(N) for N bytes of the key",
        summary: "Returns the slot of a key.",
        syntax: "key",
        handler: keyslot,
        ..SUB
    },
    Spec {
        name: "lastverify",
        since: "larder 0.1",
        flags: SUB.flags.and(Flags::NO_MULTI),
        complexity: "O(N) for N members",
        summary: "Returns the result of the last comparison of the members' data, or null.",
        handler: lastverify,
        ..SUB
    },
    Spec { name: "links", since: "7.0.0", ..FOREIGN },
    Spec { name: "meet", ..FOREIGN },
    Spec {
        name: "members",
        since: "larder 0.1",
        summary: "Returns every member with its role, its state (ALIVE, SUSPECT, DEAD) and its address.",
        handler: members,
        ..SUB
    },
    Spec { name: "myid", summary: "Returns the name of this node.", handler: myid, ..SUB },
    Spec {
        name: "myshardid",
        since: "7.2.0",
        summary: "Returns the name of the shard, which is the whole cluster.",
        handler: myshardid,
        ..SUB
    },
    Spec { name: "nodes", summary: "Returns a line for every member, in the format of Redis.", handler: nodes, ..SUB },
    Spec {
        name: "replicas",
        since: "5.0.0",
        arity: Arity::Exactly(3),
        summary: "Returns the replicas of the leader, in the format of CLUSTER NODES.",
        syntax: "node-id",
        handler: replicas,
        ..SUB
    },
    Spec { name: "replicate", ..FOREIGN },
    Spec { name: "reset", ..FOREIGN },
    Spec { name: "saveconfig", ..FOREIGN },
    Spec { name: "set-config-epoch", ..FOREIGN },
    Spec { name: "setslot", ..FOREIGN },
    Spec {
        name: "shards",
        since: "7.0.0",
        summary: "Returns the range of slots and all members.",
        handler: shards,
        ..SUB
    },
    Spec {
        name: "slaves",
        arity: Arity::Exactly(3),
        summary: "As CLUSTER REPLICAS.",
        syntax: "node-id",
        handler: replicas,
        ..SUB
    },
    Spec {
        name: "slots",
        summary: "Returns the one range of slots, its leader and its replicas.",
        handler: slots,
        ..SUB
    },
    Spec {
        name: "spread",
        since: "larder 0.1",
        arity: Arity::AtLeast(3),
        summary: "Spreads a database over many shards, in the background. TRY only counts the commands that would be refused afterwards.",
        syntax: "database [SHARDS count] [TRY | FORCE | CANCEL]",
        handler: super::shards::spread,
        ..CHANGE
    },
    Spec {
        name: "upgrade",
        since: "larder 0.1",
        complexity: "O(N) for N members",
        summary: "Enables the features of this release. Afterwards, no member can run an earlier release.",
        arity: Arity::AtLeast(2),
        syntax: "[FROM member]",
        handler: upgrade,
        ..CHANGE
    },
    Spec {
        name: "verify",
        since: "larder 0.1",
        complexity: "O(N) for N bytes of data",
        summary: "Compares the data of all members and returns which of them differ. Other commands keep running.",
        handler: verify,
        ..CHANGE
    },
];

pub(super) fn view(call: &Call<'_>) -> Result<ClusterView, Error> {
    known(call).ok_or(DISABLED)
}

/// The cluster; `None` on a single node. If this node does not know its own address, the address that the client connected
/// to is shown.
pub(super) fn known(call: &Call<'_>) -> Option<ClusterView> {
    let mut view = call.host.cluster()?;
    let me = view.me;
    if let Some(member) = view.members.iter_mut().find(|member| member.id == me && member.host.is_empty())
        && let Some(client) = call.host.clients().view(call.session.id)
        && let Some((host, _)) = client.local_address.rsplit_once(':')
    {
        host.trim_matches(['[', ']']).clone_into(&mut member.host);
    }
    Some(view)
}

fn foreign(call: &mut Call<'_>) -> Result<Flow, Error> {
    view(call)?;
    Err(Error::text("ERR every member holds all slots, and `larder serve --join` adds members; see CLUSTER HELP"))
}

fn keyslot(call: &mut Call<'_>) -> Result<Flow, Error> {
    view(call)?;
    call.reply.integer(i64::from(slot_of(call.arg(2))));
    Ok(Flow::Done)
}

/// Argument 2 as a slot.
fn slot(call: &Call<'_>) -> Result<u16, Error> {
    view(call)?;
    let slot = parse_i64(call.arg(2)).filter(|slot| (0..=SLOT_LAST).contains(slot));
    slot.map(|slot| slot as u16).ok_or(Error::text("ERR Invalid slot"))
}

/// Passes every key in `slot` to `show` until that returns false.
fn each_key(call: &mut Call<'_>, slot: u16, mut show: impl FnMut(&[u8]) -> bool) {
    let now = call.horizon();
    let partition_count = call.tx.keyspace().partition_count();
    // As in `Keyspace::partition_of`: a partition is a range of slots.
    let id = PartitionId((u32::from(slot) * u32::from(partition_count) / u32::from(SLOT_COUNT)) as u16);
    let _ = call.tx.each_partition(id, |partition, db| {
        let mut wants_more = true;
        partition.index(db).each(|entry| {
            if wants_more && slot_of(entry.key()) == slot && !has_expired(entry.expires(), now) {
                wants_more = show(entry.key());
            }
        });
        ControlFlow::Break(())
    });
}

fn countkeysinslot(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (slot, mut count) = (slot(call)?, 0);
    each_key(call, slot, |_| {
        count += 1;
        true
    });
    call.reply.count(count);
    Ok(Flow::Done)
}

fn getkeysinslot(call: &mut Call<'_>) -> Result<Flow, Error> {
    let slot = slot(call)?;
    let wanted = usize::try_from(call.integer(3)?).map_err(|_| Error::text("ERR Invalid number of keys"))?;
    let mut keys: Vec<Vec<u8>> = Vec::new();
    each_key(call, slot, |key| {
        if keys.len() < wanted {
            keys.push(key.to_vec());
        }
        keys.len() < wanted
    });
    call.reply.array(keys.len());
    for key in &keys {
        call.reply.bulk(key);
    }
    Ok(Flow::Done)
}

fn info(call: &mut Call<'_>) -> Result<Flow, Error> {
    let view = view(call)?;
    let is_served = view.leader.is_some();
    let ok_count = if is_served { SLOT_COUNT } else { 0 };
    let text = format!(
        "cluster_enabled:1\r\ncluster_state:{}\r\ncluster_slots_assigned:{SLOT_COUNT}\r\ncluster_slots_ok:{ok_count}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:{}\r\ncluster_known_nodes:{}\r\ncluster_size:1\r\n\
         cluster_current_epoch:{}\r\ncluster_my_epoch:{}\r\ncluster_log_term:{}\r\ncluster_log_entry:{}\r\n",
        if is_served { "ok" } else { "fail" },
        SLOT_COUNT - ok_count,
        view.members.len(),
        view.term,
        view.term,
        view.term,
        view.last,
    );
    call.reply.verbatim(*b"txt", text.as_bytes());
    Ok(Flow::Done)
}

fn myid(call: &mut Call<'_>) -> Result<Flow, Error> {
    let view = view(call)?;
    call.reply.bulk(view.name_of(view.me).as_bytes());
    Ok(Flow::Done)
}

fn myshardid(call: &mut Call<'_>) -> Result<Flow, Error> {
    let view = view(call)?;
    call.reply.bulk(view.name_of(0).as_bytes());
    Ok(Flow::Done)
}

/// The member that clients of Redis Cluster send their commands to: the leader. During an election it is this node, which
/// keeps the commands until there is a leader. Without a master, clients would give up.
fn master(view: &ClusterView) -> u64 {
    view.leading().map_or(view.me, |leader| leader.id)
}

/// A line of CLUSTER NODES.
fn line(view: &ClusterView, member: &MemberView) -> String {
    let MemberView { id, host, port, cluster_port, state, .. } = member;
    let is_master = master(view) == *id;
    let mut flags = if *id == view.me { String::from("myself,") } else { String::new() };
    flags.push_str(if is_master { "master" } else { "slave" });
    flags.push_str(match state {
        MemberState::Alive | MemberState::Unknown => "",
        MemberState::Suspect => ",fail?",
        MemberState::Dead => ",fail",
    });
    let master = if is_master { "-".to_owned() } else { view.name_of(master(view)) };
    let link = if matches!(state, MemberState::Suspect | MemberState::Dead) { "disconnected" } else { "connected" };
    let (name, term) = (view.name_of(*id), view.term);
    let mut line = format!("{name} {host}:{port}@{cluster_port} {flags} {master} 0 0 {term} {link}");
    if is_master {
        let _ = write!(line, " 0-{SLOT_LAST}");
    }
    line
}

fn nodes(call: &mut Call<'_>) -> Result<Flow, Error> {
    let view = view(call)?;
    let text: String = view.members.iter().map(|member| line(&view, member) + "\n").collect();
    call.reply.verbatim(*b"txt", text.as_bytes());
    Ok(Flow::Done)
}

fn replicas(call: &mut Call<'_>) -> Result<Flow, Error> {
    let view = view(call)?;
    let Some(id) = view.named(call.arg(2)) else {
        return Err(refuse!("ERR Unknown node {}", String::from_utf8_lossy(call.arg(2))));
    };
    if master(&view) != id {
        return Err(Error::text("ERR The specified node is not a master"));
    }
    let lines: Vec<String> =
        view.members.iter().filter(|member| member.id != id).map(|member| line(&view, member)).collect();
    call.reply.array(lines.len());
    for line in &lines {
        call.reply.bulk(line.as_bytes());
    }
    Ok(Flow::Done)
}

/// The master, then the members that READONLY clients can read from.
fn serving(view: &ClusterView) -> Vec<&MemberView> {
    let master = master(view);
    let is_reachable = |member: &&MemberView| {
        member.id != master && member.votes && member.state != MemberState::Dead && member.port != 0
    };
    view.member(master).into_iter().chain(view.members.iter().filter(is_reachable)).collect()
}

fn slots(call: &mut Call<'_>) -> Result<Flow, Error> {
    let view = view(call)?;
    let (serving, reply) = (serving(&view), &mut call.reply);
    reply.array(1);
    reply.array(2 + serving.len());
    reply.integer(0);
    reply.integer(SLOT_LAST);
    for member in serving {
        reply.array(4);
        reply.bulk(member.host.as_bytes());
        reply.integer(i64::from(member.port));
        reply.bulk(view.name_of(member.id).as_bytes());
        reply.array(0);
    }
    Ok(Flow::Done)
}

fn shards(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (view, reply) = (view(call)?, &mut call.reply);
    reply.array(1);
    reply.map(2);
    reply.bulk(b"slots");
    reply.array(2);
    reply.integer(0);
    reply.integer(SLOT_LAST);
    reply.bulk(b"nodes");
    let is_listed = |member: &&MemberView| !member.is_storage || member.id == master(&view);
    reply.array(view.members.iter().filter(is_listed).count());
    for member in view.members.iter().filter(is_listed) {
        let role: &[u8] = if master(&view) == member.id { b"master" } else { b"replica" };
        let health: &[u8] = match member.state {
            MemberState::Dead => b"fail",
            _ if !member.votes => b"loading",
            _ => b"online",
        };
        reply.map(7);
        reply.bulk(b"id");
        reply.bulk(view.name_of(member.id).as_bytes());
        reply.bulk(b"port");
        reply.integer(i64::from(member.port));
        for name in [b"ip".as_slice(), b"endpoint"] {
            reply.bulk(name);
            reply.bulk(member.host.as_bytes());
        }
        reply.bulk(b"role");
        reply.bulk(role);
        reply.bulk(b"replication-offset");
        reply.integer(member.stored as i64);
        reply.bulk(b"health");
        reply.bulk(health);
    }
    Ok(Flow::Done)
}

/// Passes the client on to the leader, if there is one: only the leader hears from all members.
pub(super) fn for_leader(call: &Call<'_>, view: &ClusterView) -> Option<Flow> {
    let is_elsewhere = call.may_wait && view.leader.is_some() && !view.leads();
    is_elsewhere.then_some(Flow::Await(Await::Leader))
}

fn members(call: &mut Call<'_>) -> Result<Flow, Error> {
    let view = view(call)?;
    if let Some(flow) = for_leader(call, &view) {
        return Ok(flow);
    }
    let reply = &mut call.reply;
    reply.array(view.members.len());
    for member in &view.members {
        let role: &[u8] = match member.votes {
            _ if view.leader == Some(member.id) => b"leader",
            true => b"follower",
            false if member.is_storage => b"storage",
            false => b"joining",
        };
        reply.map(11);
        reply.bulk(b"member");
        reply.integer(member.id as i64);
        reply.bulk(b"role");
        reply.bulk(role);
        reply.bulk(b"state");
        reply.bulk(member.state.name().as_bytes());
        reply.bulk(b"host");
        reply.bulk(member.host.as_bytes());
        for (name, port) in
            [("port", member.port), ("http-port", member.http_port), ("cluster-port", member.cluster_port)]
        {
            reply.bulk(name.as_bytes());
            reply.integer(i64::from(port));
        }
        reply.bulk(b"entries-behind");
        // A leader that has not heard from a member since its election does not know.
        if view.leads() && !member.is_storage && (0 < member.stored || member.is_heard()) {
            reply.integer(view.last.saturating_sub(member.stored) as i64);
        } else {
            reply.null();
        }
        reply.bulk(b"lacks-blobs");
        reply.boolean(member.lacks_blobs);
        reply.bulk(b"old-catalog");
        reply.boolean(call.host.has_old_catalog(member.id));
        reply.bulk(b"silent-ms");
        match member.silent_ms {
            Some(silent_ms) => reply.integer(silent_ms as i64),
            None => reply.null(),
        }
    }
    Ok(Flow::Done)
}

fn invite(call: &mut Call<'_>) -> Result<Flow, Error> {
    view(call)?;
    let command = call.host.invitation().map_err(|error| refuse!("ERR {error}"))?;
    call.reply.bulk(command.as_bytes());
    Ok(Flow::Done)
}

/// Argument `index` as the number of a member.
fn member(call: &Call<'_>, view: &ClusterView, index: usize) -> Result<u64, Error> {
    let name = call.arg(index);
    view.named(name).ok_or_else(|| refuse!("ERR there is no member {}", String::from_utf8_lossy(name)))
}

/// Only the leader makes changes.
pub(super) fn change(call: &Call<'_>, view: &ClusterView, change: ClusterChange) -> Result<Flow, Error> {
    match view.leader {
        None => Err(Error::text(
            "CLUSTERDOWN no member leads: a majority of the voting members must run and reach each other",
        )),
        Some(_) => Ok(for_leader(call, view).unwrap_or(Flow::Await(Await::Cluster(change)))),
    }
}

fn blobs(call: &mut Call<'_>) -> Result<Flow, Error> {
    let view = view(call)?;
    if view.leader.is_none() {
        return Err(Error::text("CLUSTERDOWN no member leads, so the placement of the blob files is unknown"));
    }
    Ok(for_leader(call, &view).unwrap_or(Flow::Await(Await::ClusterBlobs)))
}

fn blobcopies(call: &mut Call<'_>) -> Result<Flow, Error> {
    view(call)?;
    let count =
        if call.is_word(2, "ALL") { Some(0) } else { parse_i64(call.arg(2)).filter(|count| (2..=100).contains(count)) };
    let count = count.ok_or(Error::text("ERR the number of copies must be from 2 to 100, or ALL"))?;
    if count != 0 && !call.host.has_blob_placement() {
        return Err(Error::text("ERR every member stores every blob file until `larder cluster upgrade`"));
    }
    call.tx.put_blob_copies(count.unsigned_abs());
    call.reply.ok();
    Ok(Flow::Done)
}

fn features(call: &mut Call<'_>) -> Result<Flow, Error> {
    view(call)?;
    Ok(Flow::Await(Await::ClusterFeatures))
}

/// A follower checks the members before it forwards the client, because a leader of an earlier release lacks this command.
fn upgrade(call: &mut Call<'_>) -> Result<Flow, Error> {
    view(call)?;
    let from = match call.arg_count() {
        2 => None,
        4 if call.is_word(2, "FROM") => Some(u64::try_from(call.integer(3)?).map_err(|_| Error::Syntax)?),
        _ => return Err(Error::Syntax),
    };
    Ok(Flow::Await(Await::Cluster(ClusterChange::Upgrade { from })))
}

fn verify(call: &mut Call<'_>) -> Result<Flow, Error> {
    let view = view(call)?;
    if view.leader.is_none() {
        return Err(Error::text("CLUSTERDOWN no member leads, so the members cannot be compared"));
    }
    Ok(for_leader(call, &view).unwrap_or(Flow::Await(Await::ClusterVerify { runs_now: true })))
}

fn lastverify(call: &mut Call<'_>) -> Result<Flow, Error> {
    view(call)?;
    Ok(Flow::Await(Await::ClusterVerify { runs_now: false }))
}

fn forget(call: &mut Call<'_>) -> Result<Flow, Error> {
    let view = view(call)?;
    let may_lose_blobs = match call.arg_count() {
        3 => false,
        4 if call.is_word(3, "LOSEBLOBS") => true,
        _ => return Err(Error::Syntax),
    };
    let id = member(call, &view, 2)?;
    change(call, &view, ClusterChange::Remove { id, may_lose_blobs })
}

fn failover(call: &mut Call<'_>) -> Result<Flow, Error> {
    let view = view(call)?;
    let to = match call.arg_count() {
        2 => None,
        3 if call.is_word(2, "FORCE") || call.is_word(2, "TAKEOVER") => None,
        4 if call.is_word(2, "TO") => Some(member(call, &view, 3)?),
        _ => return Err(Error::Syntax),
    };
    let is_forced = call.arg_count() == 3;
    // A forwarded client has dialed another node, so it does not mean this one.
    let is_asked_follower =
        call.may_wait && call.session.hops == 0 && (is_forced || view.leader.is_some()) && !view.leads();
    if to.is_none() && is_asked_follower {
        // The client's name for CLUSTER is repeated, because the command may be renamed.
        let (mut request, me) = (Vec::new(), view.me.to_string());
        let mut writer = Reply::new(&mut request, Protocol::Resp2);
        writer.array(4);
        for word in [call.arg(0), b"FAILOVER", b"TO", me.as_bytes()] {
            writer.bulk(word);
        }
        return Ok(Flow::Await(Await::Promotion { request, is_forced }));
    }
    change(call, &view, ClusterChange::HandOver(to))
}
