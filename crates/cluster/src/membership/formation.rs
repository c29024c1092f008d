//! Decides when the nodes in `cluster-peers` form a new cluster.
//!
//! ```text
//! all peers answer and are empty ─► the first in the sorted list syncs a plan: cluster ID and members
//!                                ─► each other peer copies the plan and syncs it
//! all peers have the plan, or one is already a member of its cluster ─► this node becomes its member
//! ```
//! The plan is in the file `FORMING`, so a node resumes after a crash: its `VOTE`, followed by the `MEMBERS` of the cluster.
//!
//! Deliberately not here: asking the peers, and joining a cluster that exists (`enrollment`).
//!
//! # Invariants
//! - A node copies a plan only while all peers answer and none is a member. So a peer that was wiped after it had voted never
//!   gets its number again: the member that it voted for, or that voted for it, would answer.
//! - No node becomes a member before every peer has synced the plan. So no peer is left that could start another cluster.

use super::discovery::{Answers, Founder, State, Status};
use env::{Entropy, RealDisk, RealEntropy};
use net::address::{Address, Endpoint};
use net::identity::InstanceId;
use replication::{ClusterId, Member, MemberId, Members, Role, Vote};
use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io;
use std::path::Path;

const PLAN_FILE: &str = "FORMING";
const VOTE_BYTES: usize = 60;

/// A cluster that this node has agreed to form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) me: MemberId,
    pub(crate) members: Members,
}

impl Plan {
    /// Reads the plan in a data directory, if it has one.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub(crate) fn read(data_dir: &Path) -> io::Result<Option<Plan>> {
        let path = data_dir.join(PLAN_FILE);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let decode = || {
            let (vote, members) = bytes.split_at_checked(VOTE_BYTES)?;
            Some(Plan { me: Vote::decode(vote).ok()?.member, members: Members::decode(members).ok()? })
        };
        let damaged = || io::Error::other(format!("{} is damaged; empty the data directory", path.display()));
        decode().map(Some).ok_or_else(damaged)
    }

    /// Writes the plan durably.
    pub(crate) fn write(&self, data_dir: &Path) -> io::Result<()> {
        let bytes = [Vote::new(self.members.cluster, self.me).encode(), self.members.encode()].concat();
        env::write_whole(&RealDisk::open(data_dir)?, PLAN_FILE, &bytes)
    }

    /// Writes `MEMBERS`, before the node is first opened. It then uses the cluster's hash seed, and does not trust its clock.
    pub(crate) fn write_members(&self, data_dir: &Path) -> io::Result<()> {
        env::write_whole(&RealDisk::open(data_dir)?, replication::MEMBERS_PATH, &self.members.encode())
    }

    /// Removes the plan durably. Call this before the node takes part in any cluster.
    pub(crate) fn remove(data_dir: &Path) -> io::Result<()> {
        datadir::retirement::remove_durably(data_dir, PLAN_FILE)
    }
}

/// What a node does next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Ask again later, for this reason.
    Wait(String),
    /// Sync this plan, and ask again.
    Agree(Plan),
    /// Become a member of the cluster in this node's plan.
    Form,
    /// Form a cluster from this node's data. The other peers will join it.
    FormAlone,
}

/// Decides from one round of answers, in which no node is a member. `peers` is sorted, and `answers` has each of them.
/// The first `voter_count` peers get the keys.
///
/// # Errors
/// The system has no random numbers.
pub(crate) fn decide(peers: &[Endpoint], answers: &Answers, own: InstanceId, voter_count: usize) -> io::Result<Step> {
    let statuses = match complete(peers, answers) {
        Ok(statuses) => statuses,
        Err(reason) => return Ok(Step::Wait(reason.to_string())),
    };
    let Some(position) = statuses.iter().position(|status| status.instance == own) else {
        return Ok(Step::Wait(
            "this node is not in `cluster-peers`, and will join when those nodes have formed a cluster".into(),
        ));
    };
    let mut founders = Vec::new();
    for (index, (peer, status)) in peers.iter().zip(&statuses).enumerate() {
        match &status.state {
            State::Empty(founder) => founders.push((peer, founder)),
            State::Standalone if index == position => {}
            State::Standalone if statuses[position].state == State::Standalone => {
                return Ok(Step::Wait(format!("both this node and {peer} have data; empty the data directory of one")));
            }
            State::Standalone => return Ok(Step::Wait(format!("{peer} has data, and will be the first member"))),
            State::Joining | State::Member(_) => {
                return Ok(Step::Wait(format!("{peer} has files of an earlier cluster, or was started with `join`")));
            }
        }
    }
    if founders.len() < peers.len() {
        return Ok(match founders.iter().find(|(_, founder)| founder.plan.is_some()) {
            Some((peer, _)) => {
                Step::Wait(format!("{peer} has agreed to form another cluster; empty its data directory"))
            }
            None => Step::FormAlone,
        });
    }
    agree(&founders, position, voter_count)
}

/// Why the statuses of the peers are not all known.
#[derive(Debug)]
enum Incomplete<'a> {
    SameNode(&'a Endpoint, &'a Endpoint),
    /// Each peer that has not answered, with the cause.
    Silent(Vec<String>),
}

impl fmt::Display for Incomplete<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Incomplete::SameNode(one, other) => write!(f, "{one} and {other} in `cluster-peers` are the same node"),
            Incomplete::Silent(peers) => write!(f, "no answer from {}", peers.join(", ")),
        }
    }
}

impl std::error::Error for Incomplete<'_> {}

/// The statuses of all peers.
fn complete<'a>(peers: &'a [Endpoint], answers: &'a Answers) -> Result<Vec<&'a Status>, Incomplete<'a>> {
    let (mut statuses, mut missing, mut instances) = (Vec::new(), Vec::new(), BTreeMap::new());
    for peer in peers {
        match &answers[peer] {
            Err(error) => missing.push(format!("{peer} ({error})")),
            Ok(status) => {
                if let Some(other) = instances.insert(status.instance, peer) {
                    return Err(Incomplete::SameNode(other, peer));
                }
                statuses.push(status);
            }
        }
    }
    if missing.is_empty() { Ok(statuses) } else { Err(Incomplete::Silent(missing)) }
}

/// Decides among peers that are all empty. This node is the one at `position`.
fn agree(founders: &[(&Endpoint, &Founder)], position: usize, voter_count: usize) -> io::Result<Step> {
    let ((first_peer, first), (_, own)) = (founders[0], founders[position]);
    for (peer, founder) in founders {
        if founder.settings != own.settings {
            return Ok(Step::Wait(format!("{peer} has `{}`, but this node has `{}`", founder.settings, own.settings)));
        }
        if founder.address.port != peer.port {
            return Ok(Step::Wait(format!(
                "{peer} must have the same `cluster-port`, but has {}",
                founder.address.port
            )));
        }
        if founder.plan.as_ref().is_some_and(|plan| plan.list().len() != founders.len()) {
            return Ok(Step::Wait(format!("{peer} has agreed to other `cluster-peers`; empty its data directory")));
        }
    }
    let members = match &first.plan {
        Some(members) => members.clone(),
        None if position != 0 => return Ok(Step::Wait(format!("{first_peer} has yet to propose the cluster"))),
        // If the first peer was wiped, the others may have its earlier plan.
        None => match founders.iter().find_map(|(_, founder)| founder.plan.clone()) {
            Some(members) => members,
            None => propose(founders, voter_count)?,
        },
    };
    if own.plan.as_ref() != Some(&members) {
        return Ok(Step::Agree(Plan { me: MemberId(position as u64 + 1), members }));
    }
    Ok(match founders.iter().find(|(_, founder)| founder.plan.as_ref() != Some(&members)) {
        Some((peer, _)) => Step::Wait(format!("{peer} has yet to agree to the cluster")),
        None => Step::Form,
    })
}

fn propose(founders: &[(&Endpoint, &Founder)], voter_count: usize) -> io::Result<Members> {
    let member = |(index, (peer, founder)): (usize, &(&Endpoint, &Founder))| {
        let host = if founder.address.host.is_empty() { &peer.host } else { &founder.address.host };
        Member {
            id: MemberId(index as u64 + 1),
            role: if index < voter_count { Role::Voter } else { Role::Storage },
            address: Address { host: host.clone(), ..founder.address.clone() }.to_string(),
        }
    };
    let mut cluster = [0; 16];
    RealEntropy.fill(&mut cluster)?;
    Ok(Members::new(ClusterId(cluster), RealEntropy.random_u64()?, founders.iter().enumerate().map(member).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty(plan: Option<Members>) -> State {
        State::Empty(Founder { settings: String::new(), address: ":7379 resp=1".parse().unwrap(), plan })
    }

    /// What the peer at `position` does if the three peers are in these states. `None` does not answer.
    fn step(states: &[Option<State>; 3], position: u8) -> Step {
        let peers = Endpoint::parse_list("a,b,c").unwrap();
        let status = |(state, number): (&Option<State>, u8)| {
            let state = state.clone().ok_or(io::ErrorKind::ConnectionRefused)?;
            Ok(Status { instance: InstanceId([number; 16]), uptime_ms: 0, state })
        };
        let answers = peers.iter().cloned().zip(states.iter().zip(0..).map(status)).collect();
        decide(&peers, &answers, InstanceId([position; 16]), 3).unwrap()
    }

    #[test]
    fn a_cluster_forms_only_from_one_plan_that_all_have_whatever_the_order_and_whichever_peer_is_wiped() {
        // Each turn lets a peer decide, or wipes it.
        const TURNS: u32 = 5;
        for mut schedule in 0..6u32.pow(TURNS) {
            let mut plans: [Option<Members>; 3] = [None, None, None];
            let turns = std::iter::repeat_with(|| (schedule % 6, schedule /= 6).0).take(TURNS as usize);
            let formed = turns.chain([0, 1, 2, 0]).any(|turn| {
                let position = turn as usize % 3;
                match step(&plans.clone().map(|plan| Some(empty(plan))), position as u8) {
                    _ if 3 <= turn => plans[position] = None,
                    Step::Agree(plan) => {
                        assert_eq!(plan.members.get(plan.me).unwrap().address[..1], ["a", "b", "c"][position][..]);
                        plans[position] = Some(plan.members);
                    }
                    Step::Wait(_) => {}
                    decided => return decided == Step::Form,
                }
                false
            });
            assert!(formed && plans.iter().all(|plan| plan.is_some() && *plan == plans[0]));
        }
    }

    #[test]
    fn nothing_is_agreed_unless_all_peers_answer_and_are_empty_and_alike() {
        let State::Empty(founder) = empty(None) else { unreachable!() };
        let other = State::Empty(Founder { settings: "partitions=8".to_owned(), ..founder });
        for third in [None, Some(State::Joining), Some(State::Standalone), Some(other)] {
            let states = [Some(empty(None)), Some(empty(None)), third];
            assert!(matches!(step(&states, 0), Step::Wait(reason) if reason.contains("c:7379")), "{states:?}");
        }
    }

    #[test]
    fn a_node_with_data_is_the_first_member_if_no_other_has_any() {
        assert_eq!(step(&[Some(empty(None)), Some(State::Standalone), Some(empty(None))], 1), Step::FormAlone);
        assert!(matches!(
            step(&[Some(empty(None)), Some(State::Standalone), Some(State::Standalone)], 1),
            Step::Wait(_)
        ));
    }
}
