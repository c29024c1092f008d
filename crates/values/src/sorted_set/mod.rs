//! The sorted-set data type: unique members, ordered by score and then by their bytes.
//!
//! A sorted set has three forms that behave alike. A small one is `compact`: one byte vector in order. Past a limit it
//! becomes `large`, a counted B+tree in order and a table by member, and stays so. When memory is short, it becomes
//! `paged`. A command for a range (by rank,
//! score or member) finds the ranks of its ends and walks from one to the other.
//!
//! Invariants: members are unique; no score is NaN; `bytes` counts the bytes allocated; ranks count from 0 at the
//! lowest score.
//!
//! Not done, and why: a large set that shrinks does not become compact again. A set that hovers around the limit would
//! be rebuilt each time. When its image is read the next time, it is compact.

mod compact;
mod element;
mod image;
mod large;
mod paged;
#[cfg(test)]
mod tests;
mod tree;

pub use image::{SortedSetImageError, encode_image};
pub use paged::{Paged, scored_of};

use crate::table::Within;
use compact::Compact;
use large::Large;
use std::cmp::Ordering;
use std::fmt;
use std::ops::{ControlFlow, Range};

/// Most members of a compact sorted set.
pub const MEMBER_COMPACT_COUNT_MAX: usize = 128;
/// Longest member of a compact sorted set.
pub const MEMBER_COMPACT_BYTES_MAX: usize = 64;

/// A member of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Scored<'a> {
    /// Its name, unique in the set.
    pub member: &'a [u8],
    /// What the set is ordered by. Never NaN.
    pub score: f64,
}

impl Scored<'_> {
    /// The order of sorted sets: by score, then by the bytes of the member. Zero equals minus zero.
    ///
    /// # Panics
    /// When a score is NaN.
    #[inline]
    pub fn order(&self, other: &Scored<'_>) -> Ordering {
        let by_score = self.score.partial_cmp(&other.score).expect("no score is NaN");
        by_score.then_with(|| self.member.cmp(other.member))
    }
}

/// The direction of a walk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From low scores to high ones.
    Ascending,
    /// From high scores to low ones.
    Descending,
}

/// A sorted set: unique members, ordered by score and then by their bytes.
#[derive(Default)]
pub struct SortedSet {
    form: Form,
}

enum Form {
    Compact(Compact),
    Large(Box<Large>),
    Paged(Box<Paged>),
}

impl Default for Form {
    fn default() -> Self {
        Form::Compact(Compact::default())
    }
}

const _: () = assert!(size_of::<SortedSet>() <= 24, "a sorted set must not outgrow the other values");

impl SortedSet {
    /// Where its members are, for prefetching.
    #[inline]
    pub(crate) fn within(&self) -> Within<'_> {
        match &self.form {
            Form::Compact(compact) => Within::Bytes(compact.as_bytes()),
            Form::Large(large) => Within::Table(large.table()),
            Form::Paged(_) => Within::Elsewhere,
        }
    }

    /// An empty set; allocates nothing.
    pub fn new() -> Self {
        SortedSet::default()
    }

    /// A sorted set in pages.
    pub fn of_pages(paged: Paged) -> Self {
        Self { form: Form::Paged(Box::new(paged)) }
    }

    /// A copy, if it is small or paged.
    pub(crate) fn cheap_copy(&self) -> Option<Self> {
        match &self.form {
            Form::Compact(compact) => Some(Self { form: Form::Compact(compact.clone()) }),
            Form::Large(_) => None,
            Form::Paged(paged) => Some(Self { form: Form::Paged(paged.clone()) }),
        }
    }

    /// Its paged form, if it has that.
    pub fn paged(&self) -> Option<&Paged> {
        if let Form::Paged(paged) = &self.form { Some(paged) } else { None }
    }

    /// About the bytes that `count` consecutive members take in pages; 0 unless it is paged.
    #[inline]
    pub fn paged_bytes(&self, count: usize) -> usize {
        self.paged().map_or(0, |paged| paged.order.bytes_of(count))
    }

    /// As [`SortedSet::paged`], for a change.
    pub fn paged_mut(&mut self) -> Option<&mut Paged> {
        if let Form::Paged(paged) = &mut self.form { Some(paged) } else { None }
    }

    /// The bytes that it would take if all its pages were resident: a measure of the work to read all of it.
    pub fn expanded_bytes(&self) -> usize {
        self.bytes() + self.paged().map_or(0, |paged| paged.order.data_bytes())
    }

    /// Number of members.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.form {
            Form::Compact(compact) => compact.len(),
            Form::Large(large) => large.len(),
            Form::Paged(paged) => paged.len(),
        }
    }

    /// Whether there are no members.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Heap bytes, without the allocator's own overhead, and without pages.
    ///
    /// # Cost
    /// Constant: each change updates the number. For a large set the table is exact to a thousandth of its members.
    #[inline]
    pub fn bytes(&self) -> usize {
        match &self.form {
            Form::Compact(compact) => compact.bytes(),
            Form::Large(large) => large.bytes(),
            Form::Paged(paged) => paged.bytes(),
        }
    }

    /// Whether the set is in its small form, which OBJECT ENCODING calls `listpack`.
    pub fn is_compact(&self) -> bool {
        matches!(self.form, Form::Compact(_))
    }

    /// The score of a member.
    ///
    /// # Cost
    /// A search in at most 128 members, or two cache lines. No allocation.
    #[inline]
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.form {
            Form::Compact(compact) => compact.score(member),
            Form::Large(large) => large.score(member),
            Form::Paged(paged) => paged.score(member),
        }
    }

    /// Sets the score of a member, which is added if absent. Returns the old score.
    ///
    /// # Cost
    /// As [`SortedSet::score`], and a search in the tree; an allocation for a new member of a large set. The call that
    /// crosses a limit of the compact form moves 128 members.
    ///
    /// # Panics
    /// When the score is NaN, or the member is 4 GiB or longer. Callers refuse such lengths earlier.
    pub fn set(&mut self, member: &[u8], score: f64) -> Option<f64> {
        assert!(!score.is_nan(), "no score is NaN");
        if let Form::Compact(compact) = &mut self.form {
            let old = compact.remove(member);
            if compact.has_room_for(member) {
                compact.insert(member, score);
                return old;
            }
        }
        match self.paged_mut() {
            Some(paged) => paged.set(member, score),
            None => self.enlarge().set(member, score),
        }
    }

    /// The large form. Converts the set if it is compact.
    fn enlarge(&mut self) -> &mut Large {
        if let Form::Compact(compact) = &self.form {
            let mut large = Box::<Large>::default();
            for Scored { member, score } in compact.members() {
                let old = large.set(member, score);
                assert!(old.is_none(), "members are unique in a compact set");
            }
            self.form = Form::Large(large);
        }
        match &mut self.form {
            Form::Large(large) => large,
            Form::Compact(_) | Form::Paged(_) => unreachable!("the form was just made large"),
        }
    }

    /// Removes a member. Returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match &mut self.form {
            Form::Compact(compact) => compact.remove(member),
            Form::Large(large) => large.remove(member),
            Form::Paged(paged) => paged.remove(member),
        }
    }

    /// Number of members whose score satisfies `is_before`, which must be true up to some score and false beyond.
    ///
    /// # Cost
    /// O(log n) calls, O(n) in a compact set.
    pub fn partition_by_score(&self, is_before: impl Fn(f64) -> bool) -> usize {
        match &self.form {
            Form::Compact(compact) => compact.members().take_while(|scored| is_before(scored.score)).count(),
            Form::Large(large) => large.partition_by_score(is_before),
            Form::Paged(paged) => paged.partition_point(&|scored| is_before(scored.score)),
        }
    }

    /// As [`SortedSet::partition_by_score`], by member. Only for sets whose scores are all equal; otherwise the result
    /// is meaningless.
    pub fn partition_by_member(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        match &self.form {
            Form::Compact(compact) => compact.members().take_while(|scored| is_before(scored.member)).count(),
            Form::Large(large) => large.partition_by_member(is_before),
            Form::Paged(paged) => paged.partition_point(&|scored| is_before(scored.member)),
        }
    }

    /// Number of members before this one, if it exists.
    ///
    /// # Cost
    /// As [`SortedSet::score`], and a search in the tree.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        match &self.form {
            Form::Compact(compact) => compact.members().position(|scored| scored.member == member),
            Form::Large(large) => large.score(member).map(|score| large.count_before(&Scored { member, score })),
            Form::Paged(paged) => paged
                .score(member)
                .map(|score| paged.partition_point(&|other| other.order(&Scored { member, score }).is_lt())),
        }
    }

    /// Number of members up to and including this one, which need not exist.
    ///
    /// # Cost
    /// As [`SortedSet::at`]; O(n) in a compact set.
    pub fn count_through(&self, last: &Scored<'_>) -> usize {
        match &self.form {
            Form::Compact(compact) => compact.members().take_while(|scored| scored.order(last).is_le()).count(),
            Form::Paged(paged) => paged.partition_point(&|scored| scored.order(last).is_le()),
            Form::Large(large) => {
                let before = large.count_before(last);
                before + usize::from(large.at(before).is_some_and(|scored| scored.order(last).is_eq()))
            }
        }
    }

    /// The member with this rank.
    ///
    /// # Cost
    /// O(log n).
    pub fn at(&self, rank: usize) -> Option<Scored<'_>> {
        match &self.form {
            Form::Compact(compact) => compact.members().nth(rank),
            Form::Large(large) => large.at(rank),
            Form::Paged(paged) => paged.at(rank),
        }
    }

    /// The members with these ranks. Ranks past the end are left out.
    ///
    /// # Cost
    /// O(log n) for the first, constant for each further one on average. An allocation for a compact set in reverse
    /// order.
    pub fn walk(&self, ranks: Range<usize>, direction: Direction) -> impl Iterator<Item = Scored<'_>> {
        let ranks = ranks.start.min(self.len())..ranks.end.min(self.len());
        match (&self.form, direction) {
            (Form::Compact(compact), Direction::Ascending) => {
                Walk::Ascending(compact.members().skip(ranks.start).take(ranks.len()))
            }
            (Form::Compact(compact), Direction::Descending) => Walk::Descending(compact.members_back(ranks)),
            (Form::Large(large), _) => Walk::Large(large.walk(ranks, direction)),
            (Form::Paged(paged), _) => Walk::Paged(paged.walk(ranks, direction)),
        }
    }

    /// The members with these ranks, which must exist, until `visit` breaks. A paged set keeps only a few pages.
    pub fn visit<B>(&self, ranks: Range<usize>, visit: impl FnMut(Scored<'_>) -> ControlFlow<B>) -> ControlFlow<B> {
        match self.paged() {
            Some(paged) => paged.visit(ranks, Direction::Ascending, visit),
            None => self.walk(ranks, Direction::Ascending).try_for_each(visit),
        }
    }

    /// As [`SortedSet::visit`], in either direction and to the end.
    #[inline]
    pub fn each(&self, ranks: Range<usize>, direction: Direction, mut each: impl FnMut(Scored<'_>)) {
        let Some(paged) = self.paged() else { return self.walk(ranks, direction).for_each(each) };
        let _ = paged.visit::<()>(ranks, direction, |scored| {
            each(scored);
            ControlFlow::Continue(())
        });
    }

    /// All members in order.
    pub fn iter(&self) -> impl Iterator<Item = Scored<'_>> {
        self.walk(0..self.len(), Direction::Ascending)
    }

    /// One step of a scan: calls `each` with about `count` members and returns the next cursor. 0 starts and ends a
    /// scan.
    ///
    /// A member that exists from the first call to the last is visited at least once. A compact set is visited whole in
    /// one step, whatever the cursor, so this holds even if the form changes.
    pub fn scan(&self, cursor: u64, count: usize, mut each: impl FnMut(Scored<'_>)) -> u64 {
        match &self.form {
            Form::Compact(compact) => {
                compact.members().for_each(each);
                0
            }
            Form::Large(large) => large.scan(cursor, count, each),
            Form::Paged(paged) => paged.scan(cursor, count, &mut each),
        }
    }
}

enum Walk<'a, A, D, L> {
    Ascending(A),
    Descending(D),
    Large(L),
    Paged(Box<dyn Iterator<Item = Scored<'a>> + 'a>),
}

impl<'a, A, D, L> Iterator for Walk<'a, A, D, L>
where
    A: Iterator<Item = Scored<'a>>,
    D: Iterator<Item = Scored<'a>>,
    L: Iterator<Item = Scored<'a>>,
{
    type Item = Scored<'a>;

    #[inline]
    fn next(&mut self) -> Option<Scored<'a>> {
        match self {
            Walk::Ascending(members) => members.next(),
            Walk::Descending(members) => members.next(),
            Walk::Large(members) => members.next(),
            Walk::Paged(members) => members.next(),
        }
    }
}

/// Compares members and scores, whatever the form.
impl PartialEq for SortedSet {
    fn eq(&self, other: &SortedSet) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

/// Prints the members in order.
impl fmt::Debug for SortedSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entry = |scored: Scored<'_>| (scored.member.escape_ascii().to_string(), scored.score);
        f.debug_map().entries(self.iter().map(entry)).finish()
    }
}
