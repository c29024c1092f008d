//! SENTINEL: clients of Redis Sentinel ask any member, on its normal port, for the address of the leader.
//!
//! There are no sentinels to set up, so subcommands for that are refused. SENTINEL MASTERS lists the leader once for each
//! name in `sentinel-master-names`, because some clients search that list. Requests for one master accept any name.
//!
//! Source: `sentinelCommand` and `addReplySentinelRedisInstance` of Redis 7.0, for fields and texts.

use super::cluster::known;
use engine::call::{Call, Flow};
use engine::cluster::{ClusterView, MemberState, MemberView};
use engine::error::Error;
use engine::refuse;
use engine::role::SiteRole;
use engine::route::Route;
use engine::run::unknown_command;
use engine::spec::{Arity, Flags, ROW, Spec};
use wire::reply::Reply;

/// The row. Its subcommands are not in the table, because a single node must reply that it does not know SENTINEL.
pub const SENTINEL: Spec = Spec {
    name: "sentinel",
    arity: Arity::AtLeast(1),
    flags: Flags::STALE.and(Flags::NOSCRIPT),
    since: "2.8.4",
    summary: "Returns the leader and the other members of the cluster in the format of Redis Sentinel. Unknown on a single node.",
    syntax: "<GET-MASTER-ADDR-BY-NAME name | MASTERS | MASTER name | REPLICAS name | SENTINELS name | CKQUORUM name | MYID>",
    handler: sentinel,
    route: Route::NODE_REPORT,
    ..ROW
};

fn sentinel(call: &mut Call<'_>) -> Result<Flow, Error> {
    let Some(mut view) = known(call) else { return Err(unknown_command(&call.args)) };
    // A client that lists both sites then asks the other one.
    view.leader = view.leader.filter(|_| call.host.site_role() == SiteRole::Primary);
    let word = call.args.nth(1).unwrap_or_default().to_ascii_lowercase();
    let (arg_count, reply) = (call.args.count(), &mut call.reply);
    match (&word[..], arg_count) {
        (b"get-master-addr-by-name", 3) => address(&view, reply),
        (b"masters", 2) => {
            let names = call.host.setting("sentinel-master-names").unwrap_or_default();
            let masters: Vec<_> = names.split(' ').filter_map(|name| Some((name, view.leading()?))).collect();
            reply.array(masters.len());
            for (name, leader) in masters {
                master(&view, leader, name, reply);
            }
        }
        (b"master", 3) => match view.leading() {
            Some(leader) => master(&view, leader, &String::from_utf8_lossy(call.args.at(2)), reply),
            None => return Err(Error::text("ERR No such master with that name")),
        },
        (b"replicas" | b"slaves", 3) => {
            let replicas: Vec<&MemberView> = view.replicas().filter(|member| member.votes).collect();
            reply.array(replicas.len());
            for member in replicas {
                replica(&view, member, reply);
            }
        }
        (b"sentinels", 3) => {
            let others: Vec<&MemberView> = view.members.iter().filter(|member| member.id != view.me).collect();
            reply.array(others.len());
            for member in others {
                fields(reply, &instance(&view, member, "sentinel"));
            }
        }
        (b"ckquorum", 3) => return quorum(&view, reply),
        (b"myid", 2) => reply.bulk(view.name_of(view.me).as_bytes()),
        _ => {
            return Err(refuse!(
                "ERR Unknown sentinel subcommand '{}', or wrong number of arguments: the cluster has no sentinels to set up",
                String::from_utf8_lossy(&word)
            ));
        }
    }
    Ok(Flow::Done)
}

fn address(view: &ClusterView, reply: &mut Reply<'_>) {
    let Some(leader) = view.leading() else { return reply.null_array() };
    reply.array(2);
    reply.bulk(leader.host.as_bytes());
    reply.bulk(leader.port.to_string().as_bytes());
}

fn quorum(view: &ClusterView, reply: &mut Reply<'_>) -> Result<Flow, Error> {
    let count = view.live_voter_count();
    if view.leader.is_none() || count <= view.voter_count() / 2 {
        return Err(refuse!(
            "NOQUORUM {count} usable Sentinels. Not enough available Sentinels to reach the majority and authorize a failover"
        ));
    }
    reply.simple(&format!("OK {count} usable Sentinels. Quorum and failover authorization can be reached"));
    Ok(Flow::Done)
}

type Field = (&'static str, String);

fn fields(reply: &mut Reply<'_>, fields: &[Field]) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

/// The fields that masters, replicas and sentinels have in common.
fn instance(view: &ClusterView, member: &MemberView, role: &str) -> Vec<Field> {
    let silent_ms = member.silent_ms.unwrap_or(0).to_string();
    let down = match member.state {
        MemberState::Alive | MemberState::Unknown | MemberState::Suspect => "",
        MemberState::Dead => ",s_down,disconnected",
    };
    vec![
        ("name", format!("{}:{}", member.host, member.port)),
        ("ip", member.host.clone()),
        ("port", member.port.to_string()),
        ("runid", view.name_of(member.id)),
        ("flags", format!("{role}{down}")),
        ("link-pending-commands", "0".to_owned()),
        ("link-refcount", "1".to_owned()),
        ("last-ping-sent", "0".to_owned()),
        ("last-ok-ping-reply", silent_ms.clone()),
        ("last-ping-reply", silent_ms),
        ("down-after-milliseconds", "1000".to_owned()),
    ]
}

fn master(view: &ClusterView, leader: &MemberView, name: &str, reply: &mut Reply<'_>) {
    let mut said = instance(view, leader, "master");
    name.clone_into(&mut said[0].1);
    said.extend([
        ("role-reported", "master".to_owned()),
        ("config-epoch", view.term.to_string()),
        ("num-slaves", view.replicas().count().to_string()),
        ("num-other-sentinels", (view.members.len() - 1).to_string()),
        ("quorum", (view.voter_count() / 2 + 1).to_string()),
        ("failover-timeout", "10000".to_owned()),
        ("parallel-syncs", "1".to_owned()),
    ]);
    fields(reply, &said);
}

fn replica(view: &ClusterView, member: &MemberView, reply: &mut Reply<'_>) {
    let mut said = instance(view, member, "slave");
    let (host, port) = view.leading().map_or(("?", 0), |leader| (leader.host.as_str(), leader.port));
    said.extend([
        ("role-reported", "slave".to_owned()),
        ("master-link-status", if view.leader.is_some() { "ok" } else { "err" }.to_owned()),
        ("master-host", host.to_owned()),
        ("master-port", port.to_string()),
        ("slave-priority", "100".to_owned()),
        ("slave-repl-offset", member.stored.to_string()),
    ]);
    fields(reply, &said);
}
