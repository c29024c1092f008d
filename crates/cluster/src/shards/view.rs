//! The shards as commands, INFO and the metrics show them: the map, with the last report of each leader.

use super::ShardManager;
use crate::member::gossip::GossipState;
use engine::acl::catalog::version;
use engine::shards::{DatabaseView, ReplicaView, ShardView, ShardsView};
use keyspace::Share;
use replication::Role;
use sharding::node_of;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// An activity is a reason and a step. While a shard is being split off, the split is the reason of every step.
fn describe(activity: &str, parent: Option<u32>) -> String {
    match (parent, activity.split_once(": ")) {
        (Some(parent), Some((_, step))) => format!("splitting off shard {parent}: {step}"),
        _ => activity.to_owned(),
    }
}

impl ShardManager {
    /// All shards as this node knows them; `None` on a single node. Does not wait.
    pub fn view(&self) -> Option<ShardsView> {
        let coordinator = self.coordinator().ok()?;
        let (map, cluster, host) = (self.map(), coordinator.cluster(), &coordinator.server);
        let members = GossipState::of(host).view(&coordinator.node, &coordinator.server.settings)?;
        let database = |db| DatabaseView {
            db,
            goal: map.goals.get(&db).copied(),
            trial: map.trials.get(&db).map(|goal| (*goal, self.trial_count(db))),
        };
        let named: BTreeSet<_> = map.goals.keys().chain(map.trials.keys()).copied().collect();
        let (databases, catalog_version) = (named.into_iter().map(database).collect(), version(&host.committed_rows()));
        let reports = self.reports.read();
        let plan = cluster.leader().and_then(|leader| reports.of(leader.0)?.plan.as_ref());
        let shard = |number: u32, share: Share, parent: Option<u32>| {
            let lead = reports.groups().get(&number).map_or_default(|led| led.lead.clone());
            let replica = |(member, votes)| ReplicaView {
                node: node_of(member),
                votes,
                is_running: reports.replica(number, member).is_some(),
            };
            let mut replicas: Vec<ReplicaView> = lead.members.list.into_iter().map(replica).collect();
            replicas.sort_by_key(|replica| replica.node);
            let activity = plan.and_then(|plan| plan.activities.iter().find(|(shard, _)| *shard == number));
            ShardView {
                number,
                share,
                parent,
                leader: reports.led(number).map(|led| led.node),
                term: lead.term,
                replicas,
                key_count: reports.groups().contains_key(&number).then(|| lead.sizes.key_count()),
                used_bytes: lead.sizes.used_bytes,
                activity: activity.map(|(_, text)| describe(text, parent)),
            }
        };
        let pending = map.pending.iter().map(|(number, pending)| shard(*number, pending.share, Some(pending.parent)));
        let mut shards: Vec<ShardView> =
            map.active().map(|(number, share)| shard(number, share, None)).chain(pending).collect();
        // Every node knows the members of shard 0 without reports, and a cluster with one shard sends none.
        let replica = |member: &replication::Member| {
            let is_running =
                members.member(member.id.0).is_some_and(|view| view.state == engine::cluster::MemberState::Alive);
            ReplicaView { node: member.id.0, votes: member.role == Role::Voter, is_running }
        };
        (shards[0].leader, shards[0].term) = (members.leader, members.term);
        shards[0].replicas = cluster.members().replicas().map(replica).collect();
        if map.is_empty() {
            shards[0].used_bytes = coordinator.node.memory_used_bytes().0;
        }
        let is_planned = plan.is_some_and(|plan| plan.is_settled && catalog_version <= plan.version);
        let is_due = members.leads() && self.initial_dbs.load(Ordering::Relaxed) != 0;
        let is_settled = !is_due && shards.iter().all(|shard| shard.leader.is_some()) && (map.is_empty() || is_planned);
        Some(ShardsView { me: members.me, shards, databases, is_settled, has_reports: !map.is_empty() })
    }
}
