//! Copies of members, for results that outlive the pages from which they were read.

use values::sorted_set::Scored;

/// Members with their scores, in two allocations.
#[derive(Default)]
pub(crate) struct Gathered {
    names: Vec<u8>,
    members: Vec<Member>,
}

struct Member {
    start: usize,
    end: usize,
    score: f64,
}

impl Member {
    fn scored<'n>(&self, names: &'n [u8]) -> Scored<'n> {
        Scored { member: &names[self.start..self.end], score: self.score }
    }
}

impl Gathered {
    /// Adds a member. Returns its index.
    pub(crate) fn push(&mut self, Scored { member, score }: Scored<'_>) -> usize {
        let start = self.names.len();
        self.names.extend_from_slice(member);
        self.members.push(Member { start, end: self.names.len(), score });
        self.members.len() - 1
    }

    pub(crate) fn name(&self, index: usize) -> &[u8] {
        self.members[index].scored(&self.names).member
    }

    pub(crate) fn score_mut(&mut self, index: usize) -> &mut f64 {
        &mut self.members[index].score
    }

    /// The largest size of an effect that has all the names.
    pub(crate) fn effect_bytes(&self) -> usize {
        self.names.len() + self.members.len() * base::codec::VARINT_BYTES_MAX
    }

    /// Puts them in the order of a sorted set.
    pub(crate) fn sort(&mut self) {
        self.members.sort_unstable_by(|one, other| one.scored(&self.names).order(&other.scored(&self.names)));
    }

    /// The members in the order in which they were added, unless they were sorted.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = Scored<'_>> {
        self.members.iter().map(|member| member.scored(&self.names))
    }

    pub(crate) fn names(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.iter().map(|scored| scored.member)
    }
}
