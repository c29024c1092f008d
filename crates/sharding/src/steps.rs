//! Steps: what the controller asks the leader of a shard to do. Each may arrive late or twice.
//!
//! ```text
//! step     shard kind (number)*3 members       varints; `members` only for changes of them
//! answer   result text
//! ```

use crate::reports::{Membership, put_numbers};
use crate::{PendingShard, member_on, node_of};
use base::{Reader, Truncated};
use keyspace::Share;
use placement::Action;
use replication::{Change, Member, MemberId, Members, Role};

/// A request for the leader of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Changes the members or the leader, if the members are still these.
    Change(Action, Membership),
    /// Begins a split, or asks for its outcome. If it is not `is_wanted`, or cannot begin, it is canceled.
    Split {
        /// The number of the new shard.
        child: u32,
        /// Its row in the map.
        pending: PendingShard,
        /// Whether the goals still ask for it.
        is_wanted: bool,
    },
    /// Lets the child of a split that is done serve its share.
    Activate(Share),
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It has succeeded, or there was nothing to do.
    Done,
    /// It is still running, or has failed for this reason and may be repeated.
    Open(String),
    /// The split will never be done, for this reason.
    Canceled(String),
}

/// One part of a [`Step::Change`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Proposes this change of the members, and waits until it is applied.
    Change(Change),
    /// Transfers the leadership to this member.
    Transfer(MemberId),
}

impl Step {
    /// Encodes a step for the leader of `shard`. The numbers of the kinds are sent between nodes: never reuse one.
    pub fn encode(&self, shard: u32) -> Vec<u8> {
        let (kind, numbers) = match self {
            Step::Change(Action::AddLearner(node), _) => (1, [*node, 0, 0]),
            Step::Change(Action::Promote(node), _) => (2, [*node, 0, 0]),
            Step::Change(Action::Remove(node), _) => (3, [*node, 0, 0]),
            Step::Change(Action::TransferLeadership(node), _) => (4, [*node, 0, 0]),
            Step::Change(Action::Wait(_), _) => unreachable!("waiting is no step"),
            Step::Split { child, pending, is_wanted } => {
                (if *is_wanted { 5 } else { 6 }, [(*child).into(), pending.share.bits(), pending.term])
            }
            Step::Activate(share) => (7, [share.bits(), 0, 0]),
        };
        let mut out = Vec::new();
        put_numbers(&mut out, [shard.into(), kind]);
        put_numbers(&mut out, numbers);
        if let Step::Change(_, members) = self {
            members.put(&mut out);
        }
        out
    }

    /// Decodes a step and the number of its shard.
    pub fn decode(reader: &mut Reader<'_>) -> Result<(u32, Step), Truncated> {
        let (shard, kind) = (reader.varint()? as u32, reader.varint()?);
        let (first, second, term) = (reader.varint()?, reader.varint()?, reader.varint()?);
        let step = match kind {
            1 => Step::Change(Action::AddLearner(first), Membership::read(reader)?),
            2 => Step::Change(Action::Promote(first), Membership::read(reader)?),
            3 => Step::Change(Action::Remove(first), Membership::read(reader)?),
            4 => Step::Change(Action::TransferLeadership(first), Membership::read(reader)?),
            5 | 6 => {
                let pending = PendingShard { share: Share::from_bits(second), parent: shard, term };
                Step::Split { child: first as u32, pending, is_wanted: kind == 5 }
            }
            7 => Step::Activate(Share::from_bits(first)),
            _ => return Err(Truncated),
        };
        Ok((shard, step))
    }
}

impl Progress {
    /// Encodes the answer to a step.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Progress::Done => vec![1],
            Progress::Open(reason) => [&[2], reason.as_bytes()].concat(),
            Progress::Canceled(reason) => [&[3], reason.as_bytes()].concat(),
        }
    }

    /// Decodes the answer to a step. Returns `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Progress> {
        let text = |text| String::from_utf8_lossy(text).into_owned();
        match bytes {
            [1] => Some(Progress::Done),
            [2, reason @ ..] => Some(Progress::Open(text(reason))),
            [3, reason @ ..] => Some(Progress::Canceled(text(reason))),
            _ => None,
        }
    }
}

/// Returns what the leader of `shard`, which has `members`, must do for a [`Step::Change`], in order.
pub fn operations(
    shard: u32,
    members: &Members,
    action: Action,
    expected: &Membership,
) -> Result<Vec<Operation>, &'static str> {
    if Membership::of(members) != *expected {
        return Ok(Vec::new()); // The controller plans again when it has the next report.
    }
    let on = |node| members.list().iter().find(|member| node_of(member.id) == node).ok_or("the node has no replica");
    let set_role = |member: &Member, role| Operation::Change(Change::Set(Member { role, ..member.clone() }));
    Ok(match action {
        Action::AddLearner(node) if on(node).is_err() => {
            let (id, address) = (member_on(node, members.next_id()), format!("node {node}, shard {shard}"));
            vec![Operation::Change(Change::Set(Member { id, role: Role::Learner, address }))]
        }
        Action::AddLearner(_) | Action::Wait(_) => Vec::new(),
        Action::Promote(node) => vec![set_role(on(node)?, Role::Voter)],
        // Once the second change is committed, a majority has stored that the first one is. So no election needs the
        // replica's vote after it is deleted.
        Action::Remove(node) => {
            vec![set_role(on(node)?, Role::Learner), Operation::Change(Change::Remove(on(node)?.id))]
        }
        Action::TransferLeadership(node) => vec![Operation::Transfer(on(node)?.id)],
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use replication::ClusterId;

    fn member(id: MemberId, role: Role) -> Member {
        Member { id, role, address: format!("node {}, shard 4", node_of(id)) }
    }

    fn members() -> Members {
        let list = [(1, Role::Voter), (2, Role::Voter), (3, Role::Learner)];
        Members::new(ClusterId([0; 16]), 0, list.map(|(id, role)| member(MemberId(id), role)).into())
    }

    #[test]
    fn the_encoding_of_each_step_is_fixed_and_every_cut_is_refused() {
        let (share, members) = (Share::from_bits(8), Membership { list: vec![(MemberId(1), true)], next: 2 });
        let change = |action| Step::Change(action, members.clone());
        let split =
            |is_wanted| Step::Split { child: 9, pending: PendingShard { share, parent: 4, term: 3 }, is_wanted };
        let steps: [(Step, &[u8]); 7] = [
            (change(Action::AddLearner(7)), &[4, 1, 7, 0, 0, 1, 1, 1, 2]),
            (change(Action::Promote(7)), &[4, 2, 7, 0, 0, 1, 1, 1, 2]),
            (change(Action::Remove(7)), &[4, 3, 7, 0, 0, 1, 1, 1, 2]),
            (change(Action::TransferLeadership(7)), &[4, 4, 7, 0, 0, 1, 1, 1, 2]),
            (split(true), &[4, 5, 9, 8, 3]),
            (split(false), &[4, 6, 9, 8, 3]),
            (Step::Activate(share), &[4, 7, 8, 0, 0]),
        ];
        for (step, bytes) in steps {
            assert_eq!(step.encode(4), bytes);
            assert_eq!(Step::decode(&mut Reader::new(bytes)), Ok((4, step)));
            assert!((0..bytes.len()).all(|cut| Step::decode(&mut Reader::new(&bytes[..cut])).is_err()));
        }
        assert!(Step::decode(&mut Reader::new(&[4, 8, 0, 0, 0])).is_err(), "an unknown kind");
    }

    #[test]
    fn the_encoding_of_each_answer_is_fixed() {
        let answers: [(Progress, &[u8]); 3] = [
            (Progress::Done, b"\x01"),
            (Progress::Open("x".into()), b"\x02x"),
            (Progress::Canceled(String::new()), b"\x03"),
        ];
        for (progress, bytes) in answers {
            assert_eq!(progress.encode(), bytes);
            assert_eq!(Progress::decode(bytes), Some(progress));
        }
        assert_eq!([&b""[..], b"\x01x", b"\x04"].map(Progress::decode), [None, None, None]);
    }

    #[test]
    fn a_voter_is_demoted_before_it_is_removed_and_a_new_replica_is_a_learner() {
        let planned = |action| operations(4, &members(), action, &Membership::of(&members()));
        let set = |id, role| Operation::Change(Change::Set(member(id, role)));
        let removal = vec![set(MemberId(2), Role::Learner), Operation::Change(Change::Remove(MemberId(2)))];
        assert_eq!(planned(Action::Remove(2)), Ok(removal));
        assert_eq!(planned(Action::AddLearner(7)), Ok(vec![set(member_on(7, MemberId(4)), Role::Learner)]));
        assert_eq!(planned(Action::AddLearner(3)), Ok(vec![]));
        assert_eq!(planned(Action::Promote(3)), Ok(vec![set(MemberId(3), Role::Voter)]));
        assert_eq!(planned(Action::TransferLeadership(2)), Ok(vec![Operation::Transfer(MemberId(2))]));
        assert_eq!(planned(Action::Promote(7)), Err("the node has no replica"));
    }

    #[test]
    fn a_change_that_was_planned_for_other_members_does_nothing() {
        let earlier = Membership { next: 3, ..Membership::of(&members()) };
        assert_eq!(operations(4, &members(), Action::Remove(2), &earlier), Ok(vec![]));
    }
}
