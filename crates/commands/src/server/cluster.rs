//! CLUSTER: shows and changes the members, with commands of Larder's own and with those of Redis Cluster.
//!
//! `topology.rs` has the replies that describe the slots. The commands of Redis Cluster that move slots are refused.
//!
//! Deliberately not here: how members agree, and where the state of members comes from
//! ([`Host::cluster`](engine::Host::cluster)).
//!
//! Invariant: a single node replies to every subcommand but HELP as a Redis server without cluster mode does. Clients
//! recognize a single node by that error.

use super::topology::{info, myshardid, nodes, replicas, shards, slots};
use base::PartitionId;
use base::number::parse_i64;
use base::slot::{SLOT_COUNT, slot_of};
use engine::audit::Audit;
use engine::call::{Await, Call, Flow};
use engine::cluster::DISABLED;
use engine::cluster::{ClusterChange, ClusterView};
use engine::error::Error;
use engine::help::{HELP, help};
use engine::refuse;
use engine::route::{Data, Dispatch, Route};
use engine::spec::{ADMIN, Arity, Flags, ROW, Scope, Spec};
use engine::touches::Touches;
use keyspace::database::has_expired;
use std::ops::ControlFlow;
use wire::reply::{Protocol, Reply};

const SLOT_LAST: i64 = SLOT_COUNT as i64 - 1;

const FOR_LEADER: Route = Route { dispatch: Dispatch::ClusterLeader, ..Route::ANYWHERE };
const OF_SLOT: Route = Route { data: Data::Slot { at: 2 }, ..Route::NODE_REPORT };

const SUB: Spec = Spec {
    arity: Arity::Exactly(2),
    flags: Flags::STALE.and(Flags::NOSCRIPT),
    since: "3.0.0",
    route: Route::NODE_REPORT,
    ..ROW
};
const CHANGE: Spec =
    Spec { flags: ADMIN.and(Flags::NO_MULTI), route: FOR_LEADER, touches: Touches::audit(Audit::AllArgs), ..SUB };
/// Commands of Redis that assign slots and connect nodes.
const FOREIGN: Spec = Spec {
    arity: Arity::AtLeast(2),
    flags: ADMIN,
    summary: "Is refused: the cluster assigns the slots itself. `larder serve --join` adds members.",
    syntax: "[arg [arg ...]]",
    handler: foreign,
    touches: Touches::audit(Audit::Never),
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
        route: Route::data(Data::Main),
        touches: Touches::audit(Audit::AllArgs),
        ..SUB
    },
    Spec {
        name: "blobs",
        since: "larder 0.1",
        flags: SUB.flags.and(Flags::NO_MULTI),
        complexity: "O(N) for N members",
        summary: "Returns the redundancy of the blob files, the disk space of each member, and the moves in progress.",
        handler: blobs,
        route: FOR_LEADER,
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
        route: OF_SLOT,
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
        route: Route::DEFAULT,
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
        route: OF_SLOT,
        ..SUB
    },
    Spec {
        name: "groups",
        since: "larder 0.1",
        scope: Scope::Each,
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
        touches: Touches::audit(Audit::Args(0)),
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
        route: Route::ANYWHERE,
        ..SUB
    },
    Spec { name: "myid", summary: "Returns the name of this node.", handler: myid, ..SUB },
    Spec {
        name: "myshardid",
        since: "7.2.0",
        summary: "Returns the name of this node's entry in CLUSTER SHARDS.",
        handler: myshardid,
        ..SUB
    },
    Spec { name: "nodes", summary: "Returns a line for every member, in the format of Redis.", handler: nodes, ..SUB },
    Spec {
        name: "replicas",
        since: "5.0.0",
        arity: Arity::Exactly(3),
        summary: "Returns the replicas of a master, in the format of CLUSTER NODES.",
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
        summary: "Returns each master with its ranges of slots and its replicas.",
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
        summary: "Returns each range of slots with its leader and its replicas.",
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
        touches: Touches::audit(Audit::Never),
        ..CHANGE
    },
];

pub(super) fn view(call: &Call<'_>) -> Result<ClusterView, Error> {
    known(call).ok_or(DISABLED)
}

/// The cluster, with the ports of the client's transport; `None` on a single node. If this node does not know its own address, the
/// address that the client connected to is shown.
pub(super) fn known(call: &Call<'_>) -> Option<ClusterView> {
    let mut view = call.host.cluster()?.for_client(call.session.is_secure);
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
    if call.host.shards().is_some_and(|view| 1 < view.shards.len()) {
        return Err(Error::text("ERR the cluster assigns the slots itself, and `larder serve --join` adds members"));
    }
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
fn each_key(call: &mut Call<'_>, slot: u16, mut show: impl FnMut(&[u8]) -> bool) -> Result<(), Error> {
    let now = call.expiry_cutoff();
    let partition_count = call.tx.keyspace().partition_count();
    // As in `Keyspace::partition_of`: a partition is a range of slots.
    let id = PartitionId((u32::from(slot) * u32::from(partition_count) / u32::from(SLOT_COUNT)) as u16);
    let listed = call.tx.each_partition(id, |partition, db| {
        let mut wants_more = true;
        ControlFlow::Break(partition.db(db).each_entry(|entry| {
            if wants_more && slot_of(entry.key()) == slot && !has_expired(entry.expires(), now) {
                wants_more = show(entry.key());
            }
        }))
    });
    Ok(listed.break_value().unwrap_or(Ok(()))?)
}

fn countkeysinslot(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (slot, mut count) = (slot(call)?, 0);
    each_key(call, slot, |_| {
        count += 1;
        true
    })?;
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
    })?;
    call.reply.array(keys.len());
    for key in &keys {
        call.reply.bulk(key);
    }
    Ok(Flow::Done)
}

fn myid(call: &mut Call<'_>) -> Result<Flow, Error> {
    let view = view(call)?;
    call.reply.bulk(view.name_of(view.me).as_bytes());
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
        let role = view.role_of(member).as_bytes();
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
            [("port", member.shown_port()), ("http-port", member.http_port), ("cluster-port", member.cluster_port)]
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
    let command = call.host.invitation()?;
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
