//! Finds the keys in which members differ, and decides for each key which members are wrong.
//!
//! The leader has no special weight. A state is right if more than half of all voting members have it.

use super::report::{MemberResult, Report, Verdict};
use base::TimeMs;
use keyspace::checksums::{KeyChecksum, KeyId};
use replication::{MemberId, Members, Role};
use std::collections::{BTreeMap, BTreeSet};

/// A key that not all members have in the same state.
pub(super) struct Difference {
    pub(super) id: KeyId,
    /// The state on each member that has answered; `None` if it lacks the key.
    pub(super) states: Vec<(MemberId, Option<KeyChecksum>)>,
}

/// Compares lists that are ordered by ID, up to the position `end`. The states have the order of the lists.
pub(super) fn differences(lists: &[(MemberId, &[KeyChecksum])], end: u64) -> Vec<Difference> {
    if lists.windows(2).all(|pair| pair[0].1 == pair[1].1) {
        return Vec::new();
    }
    let ids: BTreeSet<KeyId> = lists.iter().flat_map(|(_, keys)| keys.iter().map(|key| key.id)).collect();
    let find = |keys: &[KeyChecksum], id| keys.binary_search_by_key(&id, |key| key.id).ok().map(|index| keys[index]);
    ids.into_iter()
        .filter(|id| id.position() < end)
        .filter(|id| lists.windows(2).any(|pair| find(pair[0].1, *id) != find(pair[1].1, *id)))
        .map(|id| Difference { id, states: lists.iter().map(|(member, keys)| (*member, find(keys, id))).collect() })
        .collect()
}

/// The findings of a comparison so far.
#[derive(Default)]
pub(super) struct Tally {
    members: BTreeMap<MemberId, MemberTally>,
    compared_count: u64,
    skipped_count: u64,
}

#[derive(Default)]
struct MemberTally {
    votes: bool,
    /// Keys in which it differs from the majority.
    diverged_count: u64,
    /// Keys in which it differs from another member, and that have no majority.
    disputed_count: u64,
    /// Why it was not compared to the end.
    exclusion: Option<String>,
}

impl Tally {
    pub(super) fn new(members: &Members) -> Tally {
        let tally = |role| MemberTally { votes: role == Role::Voter, ..MemberTally::default() };
        Tally { members: members.replicas().map(|one| (one.id, tally(one.role))).collect(), ..Tally::default() }
    }

    /// Notes that a member takes no further part.
    pub(super) fn exclude(&mut self, member: MemberId, reason: String) {
        self.members.entry(member).or_default().exclusion = Some(reason);
    }

    pub(super) fn count_keys(&mut self, compared_count: u64, skipped_count: u64) {
        self.compared_count += compared_count;
        self.skipped_count += skipped_count;
    }

    /// Counts a proven difference against the members that are wrong.
    pub(super) fn judge(&mut self, difference: &Difference) {
        let votes = |member: &MemberId| self.members.get(member).is_some_and(|tally| tally.votes);
        let voter_count = self.members.keys().filter(|member| votes(member)).count();
        let support = |state| difference.states.iter().filter(|(member, own)| *own == state && votes(member)).count();
        let majority =
            difference.states.iter().map(|(_, state)| *state).find(|state| voter_count / 2 < support(*state));
        for (member, state) in &difference.states {
            let tally = self.members.entry(*member).or_default();
            match majority {
                Some(right) => tally.diverged_count += u64::from(*state != right),
                None => tally.disputed_count += 1,
            }
        }
    }

    pub(super) fn into_report(self, finished: TimeMs) -> Report {
        let result = |(member, tally): (MemberId, MemberTally)| {
            let (verdict, key_count) = match tally {
                MemberTally { diverged_count: count @ 1.., .. } => (Verdict::Diverged, count),
                MemberTally { disputed_count: count @ 1.., .. } => (Verdict::Disputed, count),
                MemberTally { exclusion: Some(_), .. } => (Verdict::Unchecked, 0),
                MemberTally { .. } => (Verdict::Consistent, 0),
            };
            MemberResult { member, verdict, key_count, exclusion: tally.exclusion.unwrap_or_default() }
        };
        let Tally { members, compared_count, skipped_count } = self;
        Report { finished, compared_count, skipped_count, members: members.into_iter().map(result).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Verdict::{Consistent, Disputed, Diverged};
    use base::Version;

    /// Each member has one key with this checksum, or lacks it. The first `voter_count` members vote.
    fn verdicts(voter_count: u64, checksums: &[Option<u64>]) -> Vec<Verdict> {
        let key = |checksum| KeyChecksum { id: KeyId { db: 0, hash: 7 }, version: Version(1), checksum };
        let keys: Vec<Vec<_>> = checksums.iter().map(|checksum| checksum.map(key).into_iter().collect()).collect();
        let lists: Vec<_> = keys.iter().zip(1..).map(|(keys, id)| (MemberId(id), &keys[..])).collect();
        let member = |id| (MemberId(id), MemberTally { votes: id <= voter_count, ..MemberTally::default() });
        let members = (1..=voter_count.max(lists.len() as u64)).map(member).collect();
        let mut tally = Tally { members, ..Tally::default() };
        for difference in differences(&lists, u64::MAX) {
            tally.judge(&difference);
        }
        tally.into_report(TimeMs(0)).members.iter().take(lists.len()).map(|result| result.verdict).collect()
    }

    #[test]
    fn the_majority_of_all_voters_decides() {
        assert_eq!(verdicts(3, &[Some(1), Some(1), Some(1)]), [Consistent; 3]);
        assert_eq!(verdicts(3, &[Some(1), Some(2), Some(1)]), [Consistent, Diverged, Consistent]);
        assert_eq!(verdicts(3, &[None, Some(1), Some(1)]), [Diverged, Consistent, Consistent]);
        assert_eq!(verdicts(3, &[None, None, Some(1)]), [Consistent, Consistent, Diverged]);
        assert_eq!(verdicts(3, &[Some(1), Some(2), None]), [Disputed; 3]);
        assert_eq!(verdicts(3, &[Some(1), Some(2)]), [Disputed; 2], "one member is down");
        assert_eq!(verdicts(5, &[Some(1), Some(1), Some(2)]), [Disputed; 3], "two members are down");
        assert_eq!(verdicts(2, &[Some(1), Some(2), Some(1)]), [Disputed; 3], "a learner does not vote");
    }
}
